//! `undb status`: what is where, is it fine, and if not why and what to do.

use super::describe::{
    ELECTS, Health, health, is_full, lease_words, short_words, store_condition, store_counts,
};
use crate::error::CallError;
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::plan::View;
use undb_proto::v1::{self, TableState};

const PROBLEMS_MAX: usize = 50;
/// Stores that one line names.
const SILENT_MAX: usize = 20;
/// Many heartbeats of a leader, also of one that has just begun.
const MEMBER_SILENT_MS: u64 = 5_000;

/// All of it, from what metadata and stores say.
pub(super) fn answer(
    view: &View<'_>,
    meta: Result<v1::MetaStatusResponse, CallError>,
    members: &v1::MetaMembersResponse,
) -> v1::StatusResponse {
    let mut problems = Vec::new();
    meta_problems(&meta, &mut problems);
    for lost in members.members.iter().filter(|m| m.lost) {
        problems.push(format!(
            "metadata member {} at {} lost its disk; `undb meta replace {}` puts the empty one in its place",
            lost.member_id, lost.address, lost.member_id
        ));
    }
    for silent in members.members.iter().filter(|m| !m.lost && m.silent_ms >= MEMBER_SILENT_MS) {
        problems.push(format!(
            "metadata member {} at {} does not answer; start it again, or put another in its place with `undb meta replace`",
            silent.member_id, silent.address
        ));
    }
    for lease in view.state.disruption_leases().filter(|l| l.expires_at_ms <= view.now.wall_ms) {
        problems.push(format!(
            "disruption lease {} ({}) has expired, and its stores {:?} get neither leaders nor replicas; if its holder is \
             gone, `undb release lease {}`",
            lease.lease_id,
            lease_words(lease),
            lease.stores,
            lease.lease_id
        ));
    }
    let mut status = status_of(view, &mut problems);
    if problems.len() > PROBLEMS_MAX {
        let more = problems.len() - PROBLEMS_MAX;
        problems.truncate(PROBLEMS_MAX);
        problems.push(format!("... and {more} more; `undb get shards` lists them"));
    }
    status.cluster_id = view.state.cluster().cluster_id.clone();
    status.healthy = problems.is_empty();
    status.problems = problems;
    status.notes = super::usage::notes(view);
    (status.level, status.level_wanted) = (view.state.cluster().level, undb_types::LEVEL);
    status.level_holders = super::level::holders(view, members, meta.as_ref().ok().map(|meta| meta.level));
    status.meta = meta.ok();
    status
}

fn meta_problems(meta: &Result<v1::MetaStatusResponse, CallError>, problems: &mut Vec<String>) {
    match meta {
        Ok(meta) if meta.leader_member_id == 0 => {
            problems.push(format!("metadata has no leader; {}", crate::meta::NO_MAJORITY));
        }
        Ok(_) => {}
        Err(error) => problems.push(format!("metadata does not answer: {error}; check its processes")),
    }
}

fn status_of(view: &View<'_>, problems: &mut Vec<String>) -> v1::StatusResponse {
    let mut status = v1::StatusResponse::default();
    let mut of_class: BTreeMap<&String, v1::StoreClusterStatus> = BTreeMap::new();
    if view.part().next().is_none() {
        problems.push("no store has come yet; start some with `undb run store`".into());
    }
    for store in view.part() {
        let (condition, reason) = store_condition(view, store);
        let (replicas, leaders) = store_counts(view, store.store_id);
        let stats = view.observations.store(store.store_id).map(|s| s.stats);
        // Cordoned and drained is what somebody wants; where it cannot go on, the table says so.
        if !matches!(condition, "Up" | "Cordoned" | "Draining") {
            let next = match condition {
                "Down" => "its replicas are made again elsewhere where there is a store for them",
                "Disconnected" => "start it again; its replicas are made elsewhere once it counts as down",
                _ => "this passes by itself",
            };
            problems.push(format!(
                "store {} at {}: {condition}, {reason}; {next}",
                store.store_id, store.address
            ));
        } else if is_full(view, store.store_id) {
            problems.push(format!("store {} at {}: {condition}, {reason}", store.store_id, store.address));
        }
        status.stores.push(v1::StoreStatus {
            store: Some(store.clone()),
            alive: matches!(condition, "Up" | "Cordoned" | "Stopping" | "Draining"),
            silent_ms: view.silent_ms(store.store_id),
            stats,
            replicas,
            leaders,
        });
    }
    for table in view.state.tables().filter(|t| t.state() != TableState::TableDeleted) {
        let health = health(view, table);
        status.tables += 1;
        status.shards += health.shards;
        status.shards_available += health.available;
        status.shards_under_replicated += health.under_replicated;
        let class = of_class.entry(&table.store_cluster).or_default();
        class.tables += 1;
        class.shards += health.shards;
        class.shards_available += health.available;
        class.shards_under_replicated += health.under_replicated;
        for left in classes_left(view.state, table) {
            of_class.entry(left).or_default().tables_leaving += 1;
        }
        table_problems(view, table, &health, problems);
    }
    let named = |(name, class): (&String, v1::StoreClusterStatus)| v1::StoreClusterStatus {
        name: name.clone(),
        ..class
    };
    status.store_clusters = of_class.into_iter().map(named).collect();
    replica_problems(view, problems);
    status
}

/// The other classes whose stores still hold a table that moves.
fn classes_left<'a>(
    state: &'a undb_meta::State,
    table: &v1::TableRecord,
) -> std::collections::BTreeSet<&'a String> {
    let shards = undb_meta::migration::under_way(table).map(|_| state.table_shards(table.table_id));
    let replicas =
        shards.into_iter().flatten().flat_map(|record| &record.shard).flat_map(|shard| &shard.replicas);
    let classes =
        replicas.filter_map(|replica| state.store(replica.store_id)).map(|store| &store.store_cluster);
    classes.filter(|class| **class != table.store_cluster).collect()
}

fn table_problems(view: &View<'_>, table: &v1::TableRecord, health: &Health, problems: &mut Vec<String>) {
    let name = &table.name;
    if !table.condition.is_empty() {
        problems.push(format!("table {name}: {}", short_words(&table.condition)));
    } else if table.state() == TableState::TableCreating {
        problems.push(format!("table {name} is being created; this passes by itself"));
    } else if health.available < health.shards {
        let unled = health.shards - health.available;
        let silent = silent_stores(view, table);
        let next = match silent.is_empty() {
            true => ELECTS.to_owned(),
            false => format!("start what is silent of their stores: {}", silent.join(", ")),
        };
        let shards = health.shards;
        problems
            .push(format!("table {name}: {unled} of {shards} shards have no leader with a majority; {next}"));
    } else if health.under_replicated > 0 {
        problems.push(format!(
            "table {name}: {} of {} shards lack a replica; they are made again, or wait for their stores",
            health.under_replicated, health.shards
        ));
    }
}

/// Of the shards of a table that are not led.
fn silent_stores(view: &View<'_>, table: &v1::TableRecord) -> Vec<String> {
    let shards = view.table_shards(table.table_id).iter().filter_map(|r| r.shard.as_ref());
    let unled = shards.filter(|s| view.serving_leader(s.shard_id).is_none());
    let stores: BTreeSet<u64> = unled.flat_map(|s| &s.replicas).map(|r| r.store_id).collect();
    let silent = stores.into_iter().filter(|id| !view.is_fresh(*id));
    silent.take(SILENT_MAX).map(|id| id.to_string()).collect()
}

/// Replicas that do not serve, and those that nobody knows: never deleted because a record is missing.
fn replica_problems(view: &View<'_>, problems: &mut Vec<String>) {
    for store in view.state.stores() {
        let Some(seen) = view.fresh(store.store_id) else { continue };
        for report in seen.replicas.values() {
            let shard_id = report.shard.as_ref().map_or(0, |s| s.shard_id);
            let replica = report.replica_id;
            if !report.fault.is_empty() {
                problems.push(format!(
                    "store {}: replica {replica} of shard {shard_id} does not serve: {}",
                    store.store_id, report.fault
                ));
            }
            if view.state.shard(shard_id).is_none() && !view.state.is_purged(shard_id) {
                problems.push(format!(
                    "store {}: replica {replica} belongs to shard {shard_id}, which metadata does not know; \
                     it is kept, look at it with `undb inspect`",
                    store.store_id
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_meta::State;
    use undb_meta::plan::{Now, Observations, Settings};

    #[test]
    fn a_store_whose_disk_is_full_is_a_problem_with_a_reason() {
        let store = v1::StoreRecord {
            store_id: 3,
            address: "s:7400".into(),
            state: v1::StoreState::StoreUp as i32,
            ..Default::default()
        };
        let image = v1::MetaImage { format_version: 1, stores: vec![store.clone()], ..Default::default() };
        let state = State::from_image(image).expect("whole");
        let mut observations = Observations::new(0);
        let settings = Settings::default();
        let reported = |observations: &Observations| {
            let view = View::new(&state, observations, &settings, Now { monotonic_ms: 1, wall_ms: 1 });
            let mut problems = Vec::new();
            status_of(&view, &mut problems);
            (store_condition(&view, &store).1, problems)
        };
        observations.note_report(3, 1, settings.disconnected_ms, Vec::new());
        assert_eq!(reported(&observations), (String::new(), Vec::new()));
        observations.note_report(3, 1, settings.disconnected_ms, Vec::new()).stats.disk_full = true;
        let (reason, problems) = reported(&observations);
        assert!(reason.starts_with("DiskFull: "), "{reason}");
        assert_eq!(problems, [format!("store 3 at s:7400: Up, {reason}")]);
    }

    #[test]
    fn a_silent_metadata_member_and_an_expired_lease_are_problems_with_a_next_step() {
        let lease = v1::DisruptionLease {
            lease_id: 9,
            stores: vec![2],
            holder: "gone".into(),
            expires_at_ms: 50,
            ..Default::default()
        };
        let image =
            |disruption_leases| v1::MetaImage { format_version: 1, disruption_leases, ..Default::default() };
        let member = |member_id, silent_ms| v1::MetaMember { member_id, silent_ms, ..Default::default() };
        let problems = |silent_ms, wall_ms| {
            let state = State::from_image(image(vec![lease.clone()])).expect("whole");
            let (observations, settings) = (Observations::new(0), Settings::default());
            let view = View::new(&state, &observations, &settings, Now { monotonic_ms: 1, wall_ms });
            let members = vec![member(1, 0), member(2, silent_ms)];
            let members = v1::MetaMembersResponse { members, ..Default::default() };
            let meta = v1::MetaStatusResponse { leader_member_id: 1, ..Default::default() };
            answer(&view, Ok(meta), &members).problems
        };
        assert_eq!(problems(100, 49), ["no store has come yet; start some with `undb run store`"]);
        let found = problems(u64::MAX, 50);
        assert!(found.len() == 3 && found[0].contains("metadata member 2"), "{found:?}");
        assert!(found[1].contains("undb release lease 9"), "{found:?}");
    }

    #[test]
    fn a_shard_whose_leader_has_lost_its_followers_is_not_available() {
        let replica = |id| v1::Replica { replica_id: id, store_id: id, role: v1::Role::Voter as i32 };
        let shard = v1::Shard {
            shard_id: 5,
            table_id: 4,
            replicas: (1..=3).map(replica).collect(),
            ..Default::default()
        };
        let table = v1::TableRecord { table_id: 4, replication: 3, ..Default::default() };
        let record = v1::ShardRecord { shard: Some(shard.clone()), ..Default::default() };
        let image = v1::MetaImage {
            format_version: 1,
            tables: vec![table.clone()],
            shards: vec![record],
            stores: vec![v1::StoreRecord { store_id: 1, ..Default::default() }],
            ..Default::default()
        };
        let state = State::from_image(image).expect("whole");
        let available = |last_ack_ms_ago| {
            let peer = |replica_id| v1::PeerProgress {
                replica_id,
                match_index: 1,
                last_ack_ms_ago,
                ..Default::default()
            };
            let report = v1::ReplicaReport {
                shard: Some(shard.clone()),
                replica_id: 1,
                is_leader: true,
                peers: vec![peer(2), peer(3)],
                ..Default::default()
            };
            let (mut observations, settings) = (Observations::new(0), Settings::default());
            observations.note_report(1, 1, settings.disconnected_ms, vec![report]);
            let view = View::new(&state, &observations, &settings, Now { monotonic_ms: 1, wall_ms: 1 });
            health(&view, &table).available
        };
        assert_eq!((available(1_000), available(60_000)), (1, 0));
    }
}
