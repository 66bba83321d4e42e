//! Assembles the answer to `undb status` from metadata, the census and the other problems. It is pure.

use super::census::Census;
use super::describe::{lease_words, store_condition, store_counts};
use super::health::problem::Cause;
use super::health::{placement, shards};
use crate::error::CallError;
use std::collections::BTreeMap;
use undb_meta::plan::View;
use undb_proto::v1;

/// A cluster without tokens refuses new policies, but it can have been restarted without its tokens.
pub(super) const POLICIES_WITHOUT_TOKENS: &str = "AccessPolicies are not enforced, because the cluster has no \
    tokens; set token_file and admin_token_file in its roles, or delete the policies";
const PROBLEMS_MAX: usize = 50;
const NOTES_MAX: usize = 50;
/// Many heartbeats of a leader, also of one that has just begun.
const MEMBER_SILENT_MS: u64 = 5_000;

/// `others` are the problems that follow from neither metadata nor the reports of stores.
pub(super) fn answer(
    view: &View<'_>,
    census: &mut Census,
    meta: Result<v1::MetaStatusResponse, CallError>,
    members: &v1::MetaMembersResponse,
    others: Vec<v1::HealthProblem>,
) -> v1::StatusResponse {
    census.update(view);
    let mut causes = meta_problems(&meta, members);
    causes.extend(others);
    for lease in view.state.disruption_leases().filter(|l| l.expires_at_ms <= view.now.wall_ms) {
        let (id, words, stores) = (lease.lease_id, lease_words(lease), &lease.stores);
        let message = format!(
            "disruption lease {id} ({words}) has expired, and its stores {stores:?} get neither leaders nor \
             replicas; if its holder is no longer running, run `undb release lease {id}`"
        );
        causes.push(Cause::Lease.problem(format!("lease {id}"), message));
    }
    match crate::error::require_serving(view.state) {
        Ok(()) => causes.extend(shards::problems(view, census)),
        // No replica is open, and the other problems follow from that.
        Err(refusal) => causes.insert(0, Cause::Control.outage("cluster level", refusal.message)),
    }
    let lost = view.state.lost_links();
    causes.extend(lost.map(|(table, message)| Cause::Link.problem(format!("table {table}"), message)));
    // The sort is stable, and no outage is cut off.
    causes.sort_by_key(|problem| !problem.is_outage);
    if causes.len() > PROBLEMS_MAX {
        let more = causes.split_off(PROBLEMS_MAX).len();
        causes.push(
            Cause::Table
                .problem("more problems", format!("... and {more} more; `undb get shards` lists them")),
        );
    }
    let mut status = v1::StatusResponse {
        cluster_id: view.state.cluster().cluster_id.clone(),
        version: env!("CARGO_PKG_VERSION").into(),
        commit: undb_runtime::process::commit().into(),
        healthy: causes.is_empty(),
        problems: causes.iter().map(|problem| problem.message.clone()).collect(),
        causes,
        warnings: [
            placement::table_warnings(view, census),
            shards::stopped_class_warnings(view),
            halted_moves(view),
        ]
        .concat(),
        stores: store_statuses(view),
        ..Default::default()
    };
    add_tables(census, &mut status);
    (status.level, status.level_wanted) = (view.state.cluster().level, undb_types::LEVEL);
    status.level_holders = super::level::holders(view, members, meta.as_ref().ok().map(|meta| meta.level));
    status.meta = meta.ok();
    // No problem: nothing that waits for a healthy cluster is to wait for a database.
    let cold = status.meta.iter().map(|meta| meta.cold_backup_problem.clone()).find(|why| !why.is_empty());
    status.notes.extend(cold);
    super::conversions::describe(view.state, view.now.wall_ms, &mut status);
    let was_slow = |store: &&v1::StoreRecord| {
        let stats = view.fresh(store.store_id).map(|seen| seen.stats);
        stats.is_some_and(|stats| stats.disk_slow && stats.disk_trouble() == v1::DiskTrouble::None)
    };
    status.notes.extend(view.part().filter(was_slow).take(NOTES_MAX).map(|store| {
        format!(
            "store {} gets no leaders for up to five minutes, because its disk was slow or stalled",
            store.store_id
        )
    }));
    status.notes.extend(tenant_notes(view));
    status.notes.extend(super::deleted::DeletedTables::find(view, "").summary().map(|deleted| {
        format!("the stores still hold {deleted}; `undb get deletedtables` shows when the data is purged")
    }));
    status
}

/// Returns a note for each limit that a tenant has reached, or that does not bound one of its tables.
fn tenant_notes(view: &View<'_>) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, usage) in view.state.tenant_usages() {
        notes.extend(usage.warnings().into_iter().map(|(_, message)| format!("tenant {name}: {message}")));
    }
    notes.truncate(NOTES_MAX);
    notes
}

/// Returns a warning for each table whose move waits for an administrator.
fn halted_moves(view: &View<'_>) -> Vec<String> {
    let warning = |table: &v1::TableRecord| {
        let migration = undb_meta::migration::under_way(table).filter(|one| !one.halted.is_empty())?;
        Some(format!(
            "the move of table {} is halted: {}; see `undb get migrations`",
            table.name, migration.halted
        ))
    };
    view.state.tables().filter_map(warning).take(NOTES_MAX).collect()
}

fn meta_problems(
    meta: &Result<v1::MetaStatusResponse, CallError>,
    members: &v1::MetaMembersResponse,
) -> Vec<v1::HealthProblem> {
    let mut lines = match meta {
        Ok(meta) if meta.leader_member_id == 0 => {
            vec![format!("metadata has no leader; {}", crate::meta::NO_MAJORITY)]
        }
        Ok(_) => Vec::new(),
        Err(error) => vec![format!("metadata does not answer: {error}; check its processes")],
    };
    let false_start = members.error.iter().filter(|error| error.code() == crate::meta::FALSE_START);
    lines.extend(false_start.map(|error| error.message.clone()));
    let mut problems: Vec<_> = lines.into_iter().map(|line| Cause::Meta.problem("metadata", line)).collect();
    for member in members.members.iter().filter(|m| m.lost || m.silent_ms >= MEMBER_SILENT_MS) {
        let (id, address) = (member.member_id, &member.address);
        let state = match member.lost {
            true => {
                format!("lost its disk; run `undb meta replace {id}` to replace it with the empty process")
            }
            false => "does not answer; restart it, or replace it with `undb meta replace`".to_owned(),
        };
        let subject = format!("metadata member {id}");
        problems.push(Cause::Meta.problem(&subject, format!("{subject} at {address} {state}")));
    }
    problems
}

pub(super) fn store_statuses(view: &View<'_>) -> Vec<v1::StoreStatus> {
    let status = |store: &v1::StoreRecord| {
        let (replicas, leaders) = store_counts(view, store.store_id);
        v1::StoreStatus {
            store: Some(store.clone()),
            alive: matches!(store_condition(view, store).0, "Up" | "Cordoned" | "Stopping" | "Draining"),
            silent_ms: view.silent_ms(store.store_id),
            stats: view.observations.store(store.store_id).map(|s| s.stats),
            replicas,
            leaders,
        }
    };
    view.part().map(status).collect()
}

fn add_tables(census: &Census, status: &mut v1::StatusResponse) {
    let mut of_class: BTreeMap<&String, v1::StoreClusterStatus> = BTreeMap::new();
    for table in census.tables.values() {
        let class = of_class.entry(&table.class).or_default();
        class.tables += 1;
        class.shards += table.health.shards;
        class.shards_available += table.health.available;
        class.shards_under_replicated += table.health.under_replicated;
        for left in &table.classes_left {
            of_class.entry(left).or_default().tables_leaving += 1;
        }
    }
    for (name, class) in of_class {
        status.tables += class.tables;
        status.shards += class.shards;
        status.shards_available += class.shards_available;
        status.shards_under_replicated += class.shards_under_replicated;
        status.store_clusters.push(v1::StoreClusterStatus { name: name.clone(), ..class });
    }
    status.notes = census.tables.values().flat_map(|table| &table.notes).take(NOTES_MAX).cloned().collect();
    // Nothing that waits for a healthy cluster should wait for a system table.
    let unavailable = census.system_tables.values().filter(|table| {
        table.usage.state() == v1::TableState::TableReady && table.health.available < table.health.shards
    });
    status.notes.extend(unavailable.map(|table| {
        let (name, shards) = (&table.usage.name, table.health.shards);
        format!(
            "system table {name}: {} of {shards} shards have no leader with a majority",
            shards - table.health.available
        )
    }));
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
            let problems: Vec<String> =
                shards::problems(&view, &Census::default()).into_iter().map(|p| p.message).collect();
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
    fn a_halted_move_is_a_warning() {
        let warnings = |halted: &str| {
            let state = v1::MigrationState::MigrationRunning as i32;
            let migration = v1::Migration { halted: halted.into(), state, ..Default::default() };
            let table = v1::TableRecord {
                table_id: 4,
                name: "t".into(),
                migrations: vec![migration],
                ..Default::default()
            };
            let image = v1::MetaImage { format_version: 1, tables: vec![table], ..Default::default() };
            let (state, seen, settings) =
                (State::from_image(image).expect("valid"), Observations::new(0), Settings::default());
            halted_moves(&View::new(&state, &seen, &settings, Now { monotonic_ms: 1, wall_ms: 1 }))
        };
        assert_eq!(warnings(""), [""; 0]);
        assert_eq!(
            warnings("replicas differ"),
            ["the move of table t is halted: replicas differ; see `undb get migrations`"]
        );
    }

    #[test]
    fn stopped_stores_that_hold_only_deleted_tables_are_a_warning() {
        let verdict = |table_state: v1::TableState| {
            let (store_cluster, state) = ("old".to_owned(), table_state as i32);
            let store =
                v1::StoreRecord { store_id: 3, store_cluster: store_cluster.clone(), ..Default::default() };
            let table =
                v1::TableRecord { table_id: 4, name: "t".into(), store_cluster, state, ..Default::default() };
            let image = v1::MetaImage {
                format_version: 1,
                stores: vec![store],
                tables: vec![table],
                ..Default::default()
            };
            let state = State::from_image(image).expect("whole");
            let (observations, settings) = (Observations::new(0), Settings::default());
            let view = View::new(&state, &observations, &settings, Now { monotonic_ms: 1, wall_ms: 1 });
            (shards::problems(&view, &Census::default()).len(), shards::stopped_class_warnings(&view).len())
        };
        assert_eq!(verdict(v1::TableState::TableReady), (1, 0));
        assert_eq!(verdict(v1::TableState::TableDeleted), (0, 1));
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
            answer(&view, &mut Census::default(), Ok(meta), &members, Vec::new()).problems
        };
        assert_eq!(problems(100, 49), ["no store has registered yet; start some with `undb run store`"]);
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
            super::super::describe::health(&view, &table).available
        };
        assert_eq!((available(1_000), available(60_000)), (1, 0));
    }

    /// Returns the status of 200 tables on stores 1 to 3. Store N has the Nth place, and sends heartbeats unless it is dead.
    fn status_of(places: &[(&str, &str)], dead: &[u64]) -> v1::StatusResponse {
        let replica = |table_id: u64, id: u64| v1::Replica {
            replica_id: table_id * 10 + id,
            store_id: id,
            role: v1::Role::Voter as i32,
        };
        let shard = |table_id: u64| v1::Shard {
            shard_id: table_id,
            table_id,
            replicas: (1..=3).map(|id| replica(table_id, id)).collect(),
            ..Default::default()
        };
        let table = |table_id: u64| v1::TableRecord {
            table_id,
            name: format!("t{table_id}"),
            replication: 3,
            ..Default::default()
        };
        let store = |(store_id, place): (u64, &(&str, &str))| v1::StoreRecord {
            store_id,
            uuid: store_id.to_string(),
            address: format!("s{store_id}:1"),
            zone: place.0.into(),
            state: v1::StoreState::StoreUp as i32,
            ..Default::default()
        };
        let image = v1::MetaImage {
            format_version: 1,
            tables: (101..=300).map(table).collect(),
            shards: (101..=300)
                .map(|id| v1::ShardRecord { shard: Some(shard(id)), ..Default::default() })
                .collect(),
            stores: (1..).zip(places).map(store).collect(),
            ..Default::default()
        };
        let (state, settings, mut seen) =
            (State::from_image(image).expect("valid"), Settings::default(), Observations::new(0));
        let alive: Vec<u64> = (1..=places.len() as u64).filter(|id| !dead.contains(id)).collect();
        for &id in &alive {
            let report = |table_id: u64| v1::ReplicaReport {
                shard: Some(shard(table_id)),
                replica_id: table_id * 10 + id,
                is_leader: id == 1,
                peers: alive
                    .iter()
                    .map(|peer| v1::PeerProgress { replica_id: table_id * 10 + peer, ..Default::default() })
                    .collect(),
                ..Default::default()
            };
            seen.note_report(
                id,
                30_000,
                settings.disconnected_ms,
                (101..=300).filter(|_| id <= 3).map(report).collect(),
            );
        }
        let view = View::new(&state, &seen, &settings, Now { monotonic_ms: 30_000, wall_ms: 1 });
        let mut census = Census::default();
        census.update(&view);
        census.set_nodes((1..).zip(places.iter().map(|place| place.1)));
        let meta = v1::MetaStatusResponse { leader_member_id: 1, ..Default::default() };
        answer(&view, &mut census, Ok(meta), &v1::MetaMembersResponse::default(), Vec::new())
    }

    #[test]
    fn a_dead_store_is_one_line_that_promises_repair_only_with_a_spare_store() {
        let only_line = |stores: usize| match &status_of(&vec![("", ""); stores], &[2]).problems[..] {
            [line] => line.clone(),
            lines => panic!("{lines:?}"),
        };
        assert_eq!(
            only_line(3),
            "store 2 at s2:1: Disconnected, no heartbeat for 30 s; shards of 200 tables (t101, t102, t103 and \
             197 more) lack a replica; restart it or add a store, because no other store can take the replicas"
        );
        assert!(only_line(4).contains("recreated on other stores after"));
        let causes = status_of(&[("", ""); 3], &[2, 3]).causes;
        assert!(causes.len() == 2 && causes.iter().all(|p| p.is_outage && p.cause == "store"), "{causes:?}");
        assert_eq!(status_of(&[("", ""); 20], &Vec::from_iter(3..=20)).problems.len(), 1);
    }

    #[test]
    fn a_majority_in_one_zone_or_node_is_a_warning_if_the_cluster_has_others() {
        let warnings = |places: &[(&str, &str)]| {
            let status = status_of(places, &[]);
            assert!(status.healthy, "{:?}", status.problems);
            status.warnings.join("\n")
        };
        assert_eq!(warnings(&[("a", "n"); 3]), "");
        assert_eq!(warnings(&[("a", "n1"), ("b", "n2"), ("c", "n3")]), "");
        let of_zone = warnings(&[("a", "n1"), ("a", "n2"), ("a", "n3"), ("b", "n4"), ("c", "n5")]);
        assert!(
            of_zone.starts_with("zone a holds a majority") && of_zone.ends_with("at least 3 zones"),
            "{of_zone}"
        );
        let of_node = warnings(&[("", "n1"), ("", "n2"), ("", "n2")]);
        assert!(of_node.starts_with("node n2 holds") && of_node.contains("a third node"), "{of_node}");
    }
}
