//! Routes from metadata and leaders. Pure.
//!
//! The version of a route is a function of what it says, so that all routing processes number alike and a client
//! may change between them: its route number `<< 40`, plus the newest revision of its records, plus twice each
//! shard's term and one for a known leader. A merge takes a shard's term away, so each counts for more than any term.
//! So the sum only grows, and does with each change.

use std::collections::{BTreeMap, BTreeSet};
use undb_meta::{IdMap, State, conversion, route_number, splits};
use undb_proto::v1;
use undb_sdk::probe::ROUTE_NUMBER_SHIFT;
use xxhash_rust::xxh3::Xxh3;

const MERGE_SHIFT: u32 = 24;

pub(super) fn table_route(
    state: &State,
    leaders: &IdMap<v1::LeaderInfo>,
    table: &v1::TableRecord,
    records: &[&v1::ShardRecord],
) -> v1::TableRoute {
    let shards: Vec<v1::RouteShard> =
        records.iter().filter_map(|record| Some(route_shard(record.shard.as_ref()?, leaders))).collect();
    let store_ids: BTreeSet<u64> =
        shards.iter().flat_map(|s| &s.shard).flat_map(|s| &s.replicas).map(|r| r.store_id).collect();
    let stores: Vec<&v1::StoreRecord> = store_ids.iter().filter_map(|id| state.store(*id)).collect();
    let revision = records
        .iter()
        .map(|r| r.revision)
        .chain(stores.iter().map(|s| s.revision))
        .fold(table.revision, u64::max);
    let terms: u64 = shards.iter().map(|s| 2 * s.term + u64::from(s.leader_replica_id != 0)).sum();
    let merges: u64 = records.iter().map(|r| r.merges).sum();
    let version = (route_number(table) << ROUTE_NUMBER_SHIFT)
        .saturating_add(revision)
        .saturating_add(terms)
        .saturating_add(merges.saturating_mul(1 << MERGE_SHIFT));
    let mut route = v1::TableRoute {
        table_id: table.table_id,
        name: table.name.clone(),
        partitioning: table.partitioning,
        version: Some(v1::RouteVersion { incarnation: state.cluster().incarnation, version }),
        shards,
        stores: stores.into_iter().map(route_store).collect(),
        digest: 0,
        stale: false,
        hash_tags: conversion::uses_hash_tags(table),
        key_conversion: conversion::key_conversion(table).map_or(0, |format| format.key_conversion),
        expects_tagged_keys: conversion::expects_tagged_keys(table),
        key_fence_ms: table.format.as_ref().map_or(0, |format| format.key_fence_ms),
        is_tracked: table.options.as_ref().is_some_and(|options| options.change_retention_ms > 0),
        link: table.link.as_ref().and_then(|link| link.role).map(|role| v1::LinkRole { fence: 0, ..role }),
        has_split_hold: true,
        splits_blocked: splits::are_blocked(table),
        format_level: table.format.as_ref().map_or(0, |format| format.level),
        converted_level: table.format.as_ref().map_or(0, |format| format.converted_level),
    };
    route.digest = digest(&route);
    route
}

fn route_shard(shard: &v1::Shard, leaders: &IdMap<v1::LeaderInfo>) -> v1::RouteShard {
    let leader = leaders.get(&shard.shard_id).copied().unwrap_or_default();
    let is_listed = shard.replicas.iter().any(|r| r.replica_id == leader.replica_id);
    v1::RouteShard {
        leader_replica_id: if is_listed { leader.replica_id } else { 0 },
        term: leader.term,
        shard: Some(shard.clone()),
    }
}

fn route_store(store: &v1::StoreRecord) -> v1::RouteStore {
    v1::RouteStore { store_id: store.store_id, address: store.address.clone(), zone: store.zone.clone() }
}

/// `known` with the addresses that `next` has; none: they are no news. It keeps its version, and only its digest differs.
pub(super) fn with_addresses(known: &v1::TableRoute, next: &v1::TableRoute) -> Option<v1::TableRoute> {
    let named = next.stores.iter().filter(|store| !store.address.is_empty());
    let by_id: BTreeMap<u64, &v1::RouteStore> =
        known.stores.iter().chain(named).map(|s| (s.store_id, s)).collect();
    let stores: Vec<v1::RouteStore> = by_id.into_values().cloned().collect();
    if stores == known.stores {
        return None;
    }
    let mut route = v1::TableRoute { stores, ..known.clone() };
    route.digest = digest(&route);
    Some(route)
}

/// 64 bits over all that a client acts on.
fn digest(route: &v1::TableRoute) -> u64 {
    let mut hash = Xxh3::new();
    let mut put = |bytes: &[u8]| {
        hash.update(&(bytes.len() as u64).to_le_bytes());
        hash.update(bytes);
    };
    for shard in &route.shards {
        put(&prost::Message::encode_to_vec(shard));
    }
    for store in &route.stores {
        put(&prost::Message::encode_to_vec(store));
    }
    hash.digest()
}

/// True when the shards follow one another over all keys.
pub(super) fn is_whole(route: &v1::TableRoute) -> bool {
    let mut at: Option<&[u8]> = Some(&[]);
    for range in route.shards.iter().filter_map(|s| s.shard.as_ref()?.range.as_ref()) {
        if at != Some(&range.start[..]) {
            return false;
        }
        at = (!range.end.is_empty()).then_some(&range.end[..]);
    }
    at.is_none() && !route.shards.is_empty()
}

/// What changed between two routes of one table; `None` when a snapshot is the shorter way.
pub(super) fn delta(old: &v1::TableRoute, new: &v1::TableRoute) -> Option<v1::RouteDelta> {
    let same = |r: &v1::TableRoute| {
        let keys = (r.hash_tags, r.key_conversion, r.expects_tagged_keys, r.key_fence_ms);
        (
            r.table_id,
            r.version.map(|v| v.incarnation),
            r.is_tracked,
            r.link,
            r.splits_blocked,
            keys,
            r.format_level,
            r.converted_level,
        )
    };
    if same(old) != same(new) {
        return None;
    }
    let id = |s: &v1::RouteShard| s.shard.as_ref().map_or(0, |s| s.shard_id);
    let before: BTreeMap<u64, &v1::RouteShard> = old.shards.iter().map(|s| (id(s), s)).collect();
    let after: BTreeSet<u64> = new.shards.iter().map(id).collect();
    let upserts: Vec<v1::RouteShard> =
        new.shards.iter().filter(|s| before.get(&id(s)) != Some(s)).cloned().collect();
    // Half of it is nearly as long, and a snapshot also mends what a client has wrong.
    if upserts.len() * 2 > new.shards.len().max(8) {
        return None;
    }
    let known: BTreeMap<u64, &v1::RouteStore> = old.stores.iter().map(|s| (s.store_id, s)).collect();
    Some(v1::RouteDelta {
        table_id: new.table_id,
        name: new.name.clone(),
        base: old.version,
        next: new.version,
        upserts,
        tombstones: before.keys().filter(|id| !after.contains(id)).copied().collect(),
        stores: new.stores.iter().filter(|s| known.get(&s.store_id) != Some(s)).cloned().collect(),
        digest: new.digest,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::v1::{meta_command::Op, reshape_shard::Step};

    #[test]
    fn the_route_after_a_merge_is_newer_however_many_terms_the_merged_shard_had() {
        let mut shards = undb_meta::plan::first_shards(1, 2, &["m".into()]);
        shards
            .iter_mut()
            .for_each(|record| record.merge = Some(v1::PlannedMerge { left_id: 2, right_id: 3 }));
        let table = v1::TableRecord { table_id: 1, ..Default::default() };
        let cluster =
            v1::ClusterRecord { cluster_id: "c".into(), level: undb_types::LEVEL, ..Default::default() };
        let image = v1::MetaImage {
            format_version: 1,
            cluster: Some(cluster),
            control_lease: Some(v1::ControlLease { epoch: 1, ..Default::default() }),
            tables: vec![table.clone()],
            shards,
            ..Default::default()
        };
        let mut state = State::from_image(image).expect("whole");
        let leaders =
            IdMap::from_iter([(3, v1::LeaderInfo { shard_id: 3, term: 5000, ..Default::default() })]);
        let route = |state: &State| table_route(state, &leaders, &table, &state.table_shards(1));
        let before = route(&state);
        let finish =
            v1::ReshapeShard { shard_id: 2, step: Some(Step::Finish(v1::Empty {})), ..Default::default() };
        let command =
            v1::MetaCommand { control_lease: 1, op: Some(Op::ReshapeShard(finish)), ..Default::default() };
        state.apply(command).expect("it was planned");
        let after = route(&state);
        assert!(
            after.shards.len() == 1 && after.version.map(|v| v.version) > before.version.map(|v| v.version)
        );
    }
}
