//! Which stores there are. One that answers says who it is; whether it is cordoned, drained or removed only the backup knows.
//! One that only others name gets a record without a uuid, which it takes over when it comes back.

use super::ranges::Claims;
use super::{Sources, finding, is_id};
use crate::DEFAULT_NAME;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, StoreState};

/// True for the record of a store that was only heard of.
pub fn is_nameless(store: &v1::StoreRecord) -> bool {
    store.uuid == no_uuid(store.store_id)
}

fn no_uuid(store_id: u64) -> String {
    format!("unknown-{store_id}")
}

/// The stores whose word counts, each once.
pub(super) fn counted<'a>(
    sources: &'a Sources,
    kept: &[v1::StoreRecord],
    findings: &mut Vec<v1::Finding>,
) -> Vec<&'a v1::Stock> {
    let removed = kept.iter().filter(|store| store.state() == StoreState::StoreRemoved);
    let removed: BTreeSet<u64> = removed.map(|store| store.store_id).collect();
    let mut counted: BTreeMap<u64, &v1::Stock> = BTreeMap::new();
    for stock in &sources.stocks {
        let (id, address) = (stock.store_id, &stock.address);
        let why = match counted.get(&id) {
            _ if stock.cluster_id != sources.cluster_id => {
                format!("it belongs to cluster {}", stock.cluster_id)
            }
            _ if !is_id(id) || stock.uuid.is_empty() => "it did not report a valid identity".into(),
            _ if removed.contains(&id) => "it was permanently removed".into(),
            // Asked under two names.
            Some(first) if first.address == *address => continue,
            Some(first) => format!("it is also running at {}; stop the duplicate", first.address),
            None => {
                counted.insert(id, stock);
                continue;
            }
        };
        let message = format!("store {id} at {address} is ignored: {why}");
        findings.push(v1::Finding { store_ids: vec![id], ..finding("Ignored", message) });
    }
    counted.into_values().collect()
}

/// `Err`: the backup has another store under the id of one that answers. Then it may be of an earlier cluster of the same id,
/// whose tables had the same ids too: data would be served under another's name, or purged as another's.
pub(super) fn refuse_other_history(stocks: &[&v1::Stock], kept: &[v1::StoreRecord]) -> Result<(), String> {
    let named = kept.iter().filter(|store| !is_nameless(store));
    let uuids: BTreeMap<u64, &String> = named.map(|store| (store.store_id, &store.uuid)).collect();
    let other =
        stocks.iter().find(|stock| uuids.get(&stock.store_id).is_some_and(|uuid| **uuid != stock.uuid));
    other.map_or(Ok(()), |stock| {
        Err(format!(
            "store {} at {} is not the store that the cold backup has under this id: one of the two \
             belongs to an earlier cluster with the same id. Stop that store, or start this member with a \
             begun_file and an empty database",
            stock.store_id, stock.address
        ))
    })
}

/// Of every store that any source names.
pub(super) fn records(
    sources: &Sources,
    stocks: &[&v1::Stock],
    kept: Vec<v1::StoreRecord>,
    claims: &Claims,
    findings: &mut Vec<v1::Finding>,
) -> Vec<v1::StoreRecord> {
    let mut all: BTreeMap<u64, v1::StoreRecord> = kept.into_iter().map(|s| (s.store_id, s)).collect();
    let members = claims.values().flatten().flat_map(|claim| &claim.shard.replicas).map(|r| (r.store_id, ""));
    let routed = sources.routes().flat_map(|route| &route.stores).map(|s| (s.store_id, &s.address[..]));
    let mut by_age = stocks.to_vec();
    by_age.sort_by_key(|stock| stock.seen_revision);
    let heard =
        by_age.into_iter().flat_map(|stock| &stock.addresses).map(|(id, address)| (*id, &address[..]));
    // The last word on each stays.
    let named: BTreeMap<u64, &str> = members.chain(routed).chain(heard).collect();
    for (id, address) in named.into_iter().filter(|(id, _)| is_id(*id)) {
        all.entry(id).or_insert_with(|| v1::StoreRecord { address: address.into(), ..nameless(id) });
    }
    for stock in stocks {
        let record = all.entry(stock.store_id).or_insert_with(|| nameless(stock.store_id));
        (record.uuid, record.address) = (stock.uuid.clone(), stock.address.clone());
        (record.zone, record.superseded_by) = (stock.zone.clone(), String::new());
        if !stock.store_cluster.is_empty() {
            record.store_cluster = stock.store_cluster.clone();
        }
    }
    let answers: BTreeSet<u64> = stocks.iter().map(|stock| stock.store_id).collect();
    let mut taken: BTreeSet<String> = stocks.iter().map(|stock| stock.address.clone()).collect();
    // Of two that were at one address the later one keeps it.
    for record in all.values_mut().rev().filter(|record| record.state() != StoreState::StoreRemoved) {
        // It may have been given replicas since.
        (record.emptied, record.silent_ms) = (false, 0);
        if !answers.contains(&record.store_id) {
            findings.push(missing(record));
            if !taken.insert(record.address.clone()) {
                record.address.clear();
            }
        }
    }
    all.into_values().collect()
}

pub(crate) fn nameless(store_id: u64) -> v1::StoreRecord {
    let (uuid, store_cluster) = (no_uuid(store_id), DEFAULT_NAME.into());
    v1::StoreRecord { store_id, uuid, store_cluster, state: StoreState::StoreUp as i32, ..Default::default() }
}

fn missing(store: &v1::StoreRecord) -> v1::Finding {
    let id = store.store_id;
    let place = if store.address.is_empty() { "an unknown address" } else { &store.address };
    let message = format!(
        "store {id} at {place} does not answer; if its disk exists, start it. It may also come back later"
    );
    v1::Finding { store_ids: vec![id], ..finding("MissingStore", message) }
}
