//! Tables and shards that only stores know, because those stores were down when metadata was rebuilt or restored.
//!
//! A found table is described by the same rules as in a rebuild. Adopting it destroys nothing, but the table may have been
//! deleted before the loss. So it is adopted automatically only if nothing speaks against that.

use super::{HOLE, Sources, UNKNOWN_KEY_LAYOUT, ranges, tables};
use crate::State;
use crate::apply::keys_of;
use crate::plan::View;
use crate::state::{epoch_of, shard_of};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// A table that stores have, and metadata does not.
#[derive(Clone, Debug)]
pub struct FoundTable {
    /// Its name differs from the one that the stores know if another table uses that name.
    pub table: v1::TableRecord,
    pub shards: Vec<v1::ShardRecord>,
    pub store_ids: BTreeSet<u64>,
    /// No replica records whether the table uses hash tags, so an administrator must say.
    pub lacks_key_layout: bool,
    /// Why it is not adopted automatically.
    pub obstacle: Option<String>,
}

/// Returns true if metadata knows neither this replica's shard nor its table, and has not purged it.
pub fn is_of_unknown_table(state: &State, report: &v1::ReplicaReport) -> bool {
    report.shard.as_ref().is_some_and(|shard| {
        !report.is_unborn
            && state.table(shard.table_id).is_none()
            && state.shard(shard.shard_id).is_none()
            && !state.is_purged(shard.shard_id)
    })
}

/// Returns the tables that these inventories have and `state` lacks.
pub fn found_tables(state: &State, mut stocks: Vec<v1::Stock>) -> Vec<FoundTable> {
    let cluster_id = state.cluster().cluster_id.clone();
    stocks.retain(|stock| {
        stock.cluster_id == cluster_id
            && state.store(stock.store_id).is_some_and(|store| store.uuid == stock.uuid)
    });
    let mut holders: BTreeMap<u64, (BTreeSet<u64>, String)> = BTreeMap::new();
    for stock in &mut stocks {
        stock
            .replicas
            .retain(|replica| replica.report.iter().any(|report| is_of_unknown_table(state, report)));
        for replica in &stock.replicas {
            let shard = replica.report.as_ref().and_then(|report| report.shard.as_ref());
            let (store_ids, name) = holders.entry(shard.map_or(0, |shard| shard.table_id)).or_default();
            store_ids.insert(stock.store_id);
            *name = replica.options.as_ref().map(|options| options.name.clone()).unwrap_or_default();
        }
    }
    let sources = Sources { cluster_id, stocks, now_ms: state.now_ms(), ..Default::default() };
    let (stocks, stores) = (Vec::from_iter(&sources.stocks), Vec::from_iter(state.stores().cloned()));
    let (claims, mut findings) = (ranges::claims(&sources, &stocks), Vec::new());
    let names = state.tables().map(|table| table.name.clone()).collect();
    // Metadata gives the holes their ids when it adopts the table.
    let (tables, shards) = tables::Known::new(&sources, &stocks, &stores, 0).tables(
        Vec::new(),
        names,
        claims,
        &mut 0,
        &mut findings,
    );
    let mut by_table: BTreeMap<u64, Vec<v1::ShardRecord>> = BTreeMap::new();
    for record in shards {
        by_table.entry(shard_of(&record).table_id).or_default().push(record);
    }
    let found = |table: v1::TableRecord| {
        let has = |kind: &str| findings.iter().any(|found| found.table == table.name && found.kind == kind);
        let (store_ids, own_name) = holders.remove(&table.table_id).unwrap_or_default();
        let obstacle = match () {
            () if has(UNKNOWN_KEY_LAYOUT) => Some("no store records whether it uses Redis hash tags".into()),
            () if own_name != table.name => Some(format!("another table uses its name `{own_name}`")),
            () if has(HOLE) || has("NoQuorum") => Some("some of its stores are still missing".into()),
            () if state.cluster().history != 0 => {
                Some("the SQL copy lacks it, so it may have been deleted".into())
            }
            () if state.mode() == v1::Mode::Frozen => Some("the cluster is frozen".into()),
            () => None,
        };
        let (shards, lacks_key_layout) =
            (by_table.remove(&table.table_id).unwrap_or_default(), has(UNKNOWN_KEY_LAYOUT));
        FoundTable { table, shards, store_ids, lacks_key_layout, obstacle }
    };
    tables.into_iter().map(found).collect()
}

/// Returns why an administrator may not delete this replica of a shard, if so.
pub fn refuse_deletion(view: &View<'_>, report: &v1::ReplicaReport) -> Option<String> {
    let stray = report.shard.as_ref()?;
    let (id, table) = (stray.shard_id, view.state.table(stray.table_id)?);
    let records = view.table_shards(table.table_id);
    let heirs = records.iter().filter_map(|record| record.split.as_ref()?.heir.as_ref());
    if view.state.shard(id).is_some() || heirs.into_iter().any(|heir| heir.shard_id == id) {
        return Some(format!("shard {id} is a part of table {}, and is deleted with it", table.name));
    }
    // IMPORTANT: each of its keys must be served by a newer shard, or this replica may be the only one that has them.
    let is_newer = |shard: &v1::Shard| {
        let actual = view.serving_leader(shard.shard_id).and_then(|leader| leader.shard());
        actual.is_some_and(|actual| actual.range == shard.range)
            && (report.is_unborn || epoch_of(shard).version > epoch_of(stray).version)
    };
    let overlaps = |shard: &&v1::Shard| !keys_of(shard).intersect(&keys_of(stray)).is_empty();
    records.iter().map(|record| shard_of(record)).filter(overlaps).any(|shard| !is_newer(shard)).then(|| {
        format!(
            "shard {id} has keys of table {} that no newer shard serves now; resolve the table's problems in \
             `undb status` first",
            table.name
        )
    })
}
