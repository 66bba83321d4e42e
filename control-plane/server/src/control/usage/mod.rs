//! The size and load of tables and stores, and the system table in which the planner keeps their history.
//!
//! `table` sums up the reports of one table, `heat` divides its load by key range, `splits` explains why it does not
//! split, and `system` recognizes and places system tables.
//! [`Control::usage`] answers `ReadUsage` from the census, which recounts only tables that have changed.

mod heat;
mod splits;
pub(crate) mod system;
mod table;

pub(super) use table::{Usage, describe};

use super::shared::Control;
use super::status::store_statuses;
use std::cmp::Reverse;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

/// Keeps the response far below the size limit of a message.
const HEAT_TABLES_MAX: u32 = 500;

impl Control {
    pub(super) fn usage(&self, request: &v1::ReadUsageRequest) -> Result<v1::ReadUsageResponse, v1::Error> {
        self.owned().map_err(|(error, _)| error)?;
        if request.heat_tables > HEAT_TABLES_MAX {
            let message =
                format!("heat_tables is {}, but at most {HEAT_TABLES_MAX} is allowed", request.heat_tables);
            return Err(wire_error(ErrorCode::InvalidArgument, message));
        }
        let state = self.0.meta.state();
        Ok(self.settled_view(&state, |view| {
            let mut census = self.0.census.lock();
            census.update(view);
            let counted = census.tables.values().chain(census.system_tables.values());
            let mut tables: Vec<v1::TableUsage> = counted.map(|table| table.usage.clone()).collect();
            drop(census);
            add_heat(view, &mut tables, request.heat_tables as usize);
            v1::ReadUsageResponse {
                error: None,
                cluster_id: state.cluster().cluster_id.clone(),
                now_ms: view.now.wall_ms,
                tables,
                stores: store_statuses(view),
                store_clusters: state.store_clusters().cloned().collect(),
                mode: state.mode() as i32,
            }
        }))
    }
}

/// Adds the load by key range to the `count` tables with the most requests.
fn add_heat(view: &View<'_>, tables: &mut [v1::TableUsage], count: usize) {
    let mut busiest: Vec<&mut v1::TableUsage> = tables.iter_mut().filter(|table| !table.is_system).collect();
    busiest
        .sort_by_key(|table| (Reverse(table.reads_per_s.saturating_add(table.writes_per_s)), table.table_id));
    for table in busiest.into_iter().take(count) {
        table.heat = heat::by_range(view, table.table_id);
    }
}

#[cfg(test)]
mod tests {
    use super::super::census::Census;
    use super::*;
    use undb_meta::State;
    use undb_meta::plan::{Now, Observations, Settings};

    /// Shard `n` of a table begins at the key `n`, and has its only replica on store 1.
    fn shard(table_id: u64, n: u16, count: u16) -> v1::Shard {
        let key = |n: u16| if n == 0 || n == count { Vec::new() } else { n.to_be_bytes().to_vec() };
        let shard_id = 1000 * table_id + u64::from(n);
        v1::Shard {
            shard_id,
            table_id,
            range: Some(v1::KeyRange { start: key(n).into(), end: key(n + 1).into() }),
            replicas: vec![v1::Replica { replica_id: shard_id, store_id: 1, role: v1::Role::Voter as i32 }],
            ..Default::default()
        }
    }

    #[test]
    fn the_busiest_table_is_folded_into_ranges_and_a_missing_report_is_counted() {
        let shards: Vec<v1::Shard> = (0..300).map(|n| shard(2, n, 300)).chain([shard(1, 0, 1)]).collect();
        let table = |table_id: u64| v1::TableRecord {
            table_id,
            name: format!("t{table_id}"),
            replication: 1,
            ..Default::default()
        };
        let record = |shard: &v1::Shard| v1::ShardRecord { shard: Some(shard.clone()), ..Default::default() };
        let image = v1::MetaImage {
            format_version: 1,
            tables: vec![table(1), table(2)],
            shards: shards.iter().map(record).collect(),
            stores: vec![v1::StoreRecord { store_id: 1, ..Default::default() }],
            ..Default::default()
        };
        let report = |shard: &v1::Shard| v1::ReplicaReport {
            shard: Some(shard.clone()),
            replica_id: shard.shard_id,
            is_leader: true,
            live_bytes: 10,
            load: Some(v1::ShardLoad { reads_per_s: 2, writes_per_s: 1, ..Default::default() }),
            ..Default::default()
        };
        let (state, settings) = (State::from_image(image).expect("a valid image"), Settings::default());
        let mut seen = Observations::new(0);
        seen.note_report(1, 1, settings.disconnected_ms, shards[1..].iter().map(report).collect());
        let view = View::new(&state, &seen, &settings, Now { monotonic_ms: 1, wall_ms: 1 });
        let mut census = Census::default();
        census.update(&view);
        let mut tables: Vec<_> = census.tables.values().map(|table| table.usage.clone()).collect();
        add_heat(&view, &mut tables, 1);

        let (quiet, busy) = (&tables[0], &tables[1]);
        assert_eq!((quiet.reads_per_s, quiet.heat.len()), (2, 0));
        assert_eq!(
            (busy.shards, busy.shards_reported, busy.live_bytes, busy.reads_per_s),
            (300, 299, 2990, 598)
        );
        assert_eq!(busy.heat.len(), 100);
        assert_eq!(busy.heat.iter().map(|range| range.reads_per_s).sum::<u64>(), 598);
        assert_eq!(
            (busy.heat[0].first_shard_id, busy.heat[0].shards, busy.heat[0].shards_reported),
            (2000, 3, 2)
        );
        let ranges: Vec<v1::KeyRange> = busy.heat.iter().filter_map(|range| range.range.clone()).collect();
        assert!(ranges[0].start.is_empty() && ranges[99].end.is_empty());
        assert!(ranges.windows(2).all(|pair| pair[0].end == pair[1].start));
    }
}
