//! Computes the cluster's gauges from metadata and the stores' reports.
//!
//! A sample costs one look at each store and each table. Shards are visited only in tables that have changed since the
//! census was last updated, and in tables that are being created.

use super::gauges::Sample;
use crate::control::census::Census;
use crate::control::describe::store_condition;
use crate::control::health::problem::Cause;
use std::collections::BTreeMap;
use std::time::Duration;
use undb_meta::plan::View;
use undb_proto::v1::{self, DisruptionKind, Mode};

/// The conditions that `undb get stores` shows for members of the cluster. Each has a gauge, even if it is 0.
const STORE_CONDITIONS: [&str; 7] =
    ["Up", "Cordoned", "Draining", "Stopping", "Unknown", "Disconnected", "Down"];
const MODES: [(Mode, &str); 3] =
    [(Mode::Lively, "lively"), (Mode::Steady, "steady"), (Mode::Frozen, "frozen")];

/// Returns whether missing reports mean that stores are down, after this process has listened for the given time.
pub(super) fn stores_had_time(view: &View<'_>, listened: Duration) -> bool {
    let fresh = Duration::from_millis(view.settings.fresh_ms());
    let has_reported = |store: &v1::StoreRecord| view.fresh(store.store_id).is_some_and(|seen| seen.reported);
    // The first interval is always waited for, because the stores also report to other workers.
    listened >= fresh * 2 || listened >= fresh && view.part().all(has_reported)
}

/// Updates the census, and returns all gauges.
pub(super) fn take(view: &View<'_>, census: &mut Census) -> Sample {
    census.update(view);
    let mut by_store_cluster: BTreeMap<&str, Totals> =
        view.state.store_clusters().map(|record| (record.name.as_str(), Totals::default())).collect();
    for (table_id, table) in &census.tables {
        let totals = by_store_cluster.entry(&table.class).or_default();
        let (creating, incomplete) = new_shards(view, *table_id);
        totals.available += table.health.available;
        totals.creating += creating;
        totals.unavailable += (table.health.shards - table.health.available).saturating_sub(creating);
        totals.under_replicated += table.health.under_replicated.saturating_sub(incomplete);
        totals.overdue += table.usage.overdue_shards;
    }
    for store in view.part() {
        by_store_cluster.entry(&store.store_cluster).or_default().add_store(view, store);
    }
    let mut sample = Sample::default();
    for (name, totals) in by_store_cluster {
        totals.write(name, &mut sample);
    }
    for (mode, name) in MODES {
        sample.set("undb_control_mode", &[("mode", name)], f64::from(u8::from(view.state.mode() == mode)));
    }
    sample.set("undb_control_cluster_level", &[], f64::from(view.state.cluster().level));
    for (tenant, usage) in view.state.tenant_usages() {
        for (resource, used, limit) in usage.used.against(&usage.limits) {
            let labels = [("tenant", tenant.as_str()), ("resource", resource.field())];
            sample.set("undb_control_tenant_used", &labels, used as f64);
            sample.set("undb_control_tenant_limit", &labels, limit as f64);
        }
    }
    sample
}

/// Adds the verdict of `undb status`. Each cause has a gauge, even if it is 0.
pub(super) fn add_verdict(verdict: &v1::StatusResponse, sample: &mut Sample) {
    sample.set("undb_control_healthy", &[], f64::from(u8::from(verdict.healthy)));
    sample.set("undb_control_warnings", &[], verdict.warnings.len() as f64);
    for (_, cause) in Cause::ALL {
        let count = verdict.causes.iter().filter(|problem| problem.cause == cause).count();
        sample.set("undb_control_problems", &[("cause", cause)], count as f64);
    }
}

/// Counts the shards of a table that have never served, and those of them that lack a replica. A table can wait for
/// stores indefinitely, which is not an outage.
fn new_shards(view: &View<'_>, table_id: u64) -> (u64, u64) {
    let Some(table) = view.state.table(table_id).filter(|_| view.state.has_new_shards(table_id)) else {
        return (0, 0);
    };
    let new = || view.state.shards_of_table(table_id).filter(|record| record.bootstrapping);
    let incomplete = new().filter(|record| view.live_voters(record) < table.replication as usize);
    (new().count() as u64, incomplete.count() as u64)
}

/// The shards and stores of one StoreCluster.
#[derive(Default)]
struct Totals {
    available: u64,
    unavailable: u64,
    creating: u64,
    under_replicated: u64,
    /// Shards that would be split if their table allowed it.
    overdue: u64,
    stores_by_condition: BTreeMap<&'static str, u64>,
    restarting: u64,
    disk_full: u64,
    /// `None` until a store has reported its disk.
    disks: Option<Disks>,
}

#[derive(Default)]
struct Disks {
    capacity_bytes: u64,
    free_bytes: u64,
    usage_max: f64,
}

impl Totals {
    fn add_store(&mut self, view: &View<'_>, store: &v1::StoreRecord) {
        let id = store.store_id;
        *self.stores_by_condition.entry(store_condition(view, store).0).or_default() += 1;
        // An abandoned lease, or one for a removal that takes hours, must not silence the alert for missing replicas.
        let is_restart = |lease: &v1::DisruptionLease| {
            lease.kind() == DisruptionKind::Restart && view.now.wall_ms < lease.expires_at_ms
        };
        self.restarting += u64::from(view.lease(id).is_some_and(is_restart));
        self.disk_full += u64::from(view.fresh(id).is_some_and(|seen| seen.stats.disk_full));
        // The last report counts however old it is, so that capacity does not dip during a restart.
        let stats = view.observations.store(id).map(|seen| &seen.stats);
        if let Some(stats) = stats.filter(|stats| stats.capacity_bytes > 0) {
            let disks = self.disks.get_or_insert_default();
            disks.capacity_bytes = disks.capacity_bytes.saturating_add(stats.capacity_bytes);
            disks.free_bytes = disks.free_bytes.saturating_add(stats.free_bytes);
            disks.usage_max =
                disks.usage_max.max(1.0 - stats.free_bytes as f64 / stats.capacity_bytes as f64);
        }
    }

    fn write(&self, store_cluster: &str, sample: &mut Sample) {
        let label = ("store_cluster", store_cluster);
        let shards =
            [("available", self.available), ("unavailable", self.unavailable), ("creating", self.creating)];
        for (state, count) in shards {
            sample.set("undb_control_shards", &[label, ("state", state)], count as f64);
        }
        for condition in STORE_CONDITIONS {
            let count = self.stores_by_condition.get(condition).copied().unwrap_or(0);
            sample.set("undb_control_stores", &[label, ("state", &condition.to_lowercase())], count as f64);
        }
        sample.set("undb_control_under_replicated_shards", &[label], self.under_replicated as f64);
        sample.set("undb_control_overdue_shards", &[label], self.overdue as f64);
        sample.set("undb_control_restarting_stores", &[label], self.restarting as f64);
        sample.set("undb_control_disk_full_stores", &[label], self.disk_full as f64);
        if let Some(disks) = &self.disks {
            sample.set("undb_control_disk_capacity_bytes", &[label], disks.capacity_bytes as f64);
            sample.set("undb_control_disk_free_bytes", &[label], disks.free_bytes as f64);
            sample.set("undb_control_disk_usage_max_ratio", &[label], disks.usage_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_meta::State;
    use undb_meta::plan::{Now, Observations, Settings};

    const FAST: (&str, &str) = ("store_cluster", "fast");
    const EMPTY: (&str, &str) = ("store_cluster", "empty");

    fn shard(shard_id: u64, stores: &[u64]) -> v1::Shard {
        let role = v1::Role::Voter as i32;
        let replica = |id: &u64| v1::Replica { replica_id: shard_id * 10 + id, store_id: *id, role };
        v1::Shard {
            shard_id,
            table_id: 4,
            replicas: stores.iter().map(replica).collect(),
            ..Default::default()
        }
    }

    /// The StoreCluster `fast` has stores 1 to 3 and one table. Shard 5 is on all stores, and shard 6 is not placed yet.
    fn state(disruption_leases: Vec<v1::DisruptionLease>) -> State {
        let store = |store_id: u64| v1::StoreRecord {
            store_id,
            uuid: store_id.to_string(),
            store_cluster: "fast".into(),
            state: v1::StoreState::StoreUp as i32,
            ..Default::default()
        };
        let record = |shard, bootstrapping| v1::ShardRecord {
            shard: Some(shard),
            bootstrapping,
            ..Default::default()
        };
        let table = v1::TableRecord {
            table_id: 4,
            replication: 3,
            store_cluster: "fast".into(),
            ..Default::default()
        };
        let image = v1::MetaImage {
            format_version: 1,
            store_clusters: vec![v1::StoreClusterRecord { name: "empty".into(), ..Default::default() }],
            stores: (1..=3).map(store).collect(),
            tables: vec![table],
            shards: vec![record(shard(5, &[1, 2, 3]), false), record(shard(6, &[]), true)],
            disruption_leases,
            ..Default::default()
        };
        State::from_image(image).expect("a valid image")
    }

    /// Adds a heartbeat from each given store. Store 1 leads, and store N has N times 100 of 1,000 bytes free.
    fn report(seen: &mut Observations, now_ms: u64, stores: &[u64]) {
        let peer = |id: &u64| v1::PeerProgress { replica_id: 50 + id, ..Default::default() };
        for &id in stores {
            let replica = v1::ReplicaReport {
                shard: Some(shard(5, &[1, 2, 3])),
                replica_id: 50 + id,
                is_leader: id == 1,
                peers: stores.iter().map(peer).collect(),
                ..Default::default()
            };
            let stats = &mut seen.note_report(id, now_ms, 20_000, vec![replica]).stats;
            (stats.capacity_bytes, stats.free_bytes, stats.disk_full) = (1000, id * 100, id == 3);
        }
    }

    fn at<T>(state: &State, seen: &Observations, now_ms: u64, read: impl FnOnce(&View<'_>) -> T) -> T {
        read(&View::new(state, seen, &Settings::default(), Now { monotonic_ms: now_ms, wall_ms: now_ms }))
    }

    #[test]
    fn shards_stores_and_disks_are_counted_as_stores_fail() {
        let (state, mut seen, mut census) = (state(Vec::new()), Observations::new(0), Census::default());
        let mut counts = |now_ms, stores: &[u64]| {
            report(&mut seen, now_ms, stores);
            let sample = at(&state, &seen, now_ms, |view| take(view, &mut census));
            let by_state = |name, state| sample.get(name, &[FAST, ("state", state)]).expect(state);
            let total = |name| sample.get(name, &[FAST]).expect(name);
            assert_eq!(total("undb_control_disk_capacity_bytes"), 3000.0);
            assert_eq!(total("undb_control_disk_free_bytes"), 600.0);
            assert_eq!(total("undb_control_disk_usage_max_ratio"), 0.9);
            (
                ["available", "unavailable", "creating"].map(|state| by_state("undb_control_shards", state)),
                total("undb_control_under_replicated_shards"),
                ["up", "disconnected"].map(|state| by_state("undb_control_stores", state)),
                total("undb_control_disk_full_stores"),
            )
        };
        assert_eq!(counts(0, &[1, 2, 3]), ([1.0, 0.0, 1.0], 0.0, [3.0, 0.0], 1.0));
        assert_eq!(counts(30_000, &[1, 2]), ([1.0, 0.0, 1.0], 1.0, [2.0, 1.0], 0.0));
        assert_eq!(counts(60_000, &[1]), ([0.0, 1.0, 1.0], 1.0, [1.0, 2.0], 0.0));
    }

    #[test]
    fn a_store_cluster_without_stores_has_zero_shards_and_an_unknown_capacity() {
        let sample =
            at(&state(Vec::new()), &Observations::new(0), 0, |view| take(view, &mut Census::default()));
        assert_eq!(sample.get("undb_control_shards", &[EMPTY, ("state", "unavailable")]), Some(0.0));
        assert_eq!(sample.get("undb_control_disk_capacity_bytes", &[EMPTY]), None);
        let modes = MODES.map(|(_, mode)| sample.get("undb_control_mode", &[("mode", mode)]));
        assert_eq!(modes, [Some(1.0), Some(0.0), Some(0.0)]);
    }

    #[test]
    fn only_an_unexpired_lease_for_a_restart_counts_as_restarting() {
        let restarting = |kind: DisruptionKind, now_ms| {
            let lease = v1::DisruptionLease {
                lease_id: 9,
                kind: kind as i32,
                stores: vec![2],
                expires_at_ms: 50,
                ..Default::default()
            };
            let sample = at(&state(vec![lease]), &Observations::new(0), now_ms, |view| {
                take(view, &mut Census::default())
            });
            sample.get("undb_control_restarting_stores", &[FAST])
        };
        assert_eq!(restarting(DisruptionKind::Restart, 49), Some(1.0));
        assert_eq!(restarting(DisruptionKind::Restart, 50), Some(0.0));
        assert_eq!(restarting(DisruptionKind::Remove, 49), Some(0.0));
    }

    #[test]
    fn a_new_holder_waits_for_the_stores_but_not_for_ever() {
        let had_time = |seconds: u64, stores: &[u64]| {
            let mut seen = Observations::new(0);
            report(&mut seen, seconds * 1000, stores);
            at(&state(Vec::new()), &seen, seconds * 1000, |view| {
                stores_had_time(view, Duration::from_secs(seconds))
            })
        };
        assert!(!had_time(4, &[1, 2, 3]) && had_time(5, &[1, 2, 3]));
        assert!(!had_time(9, &[1, 2]) && had_time(10, &[]));
    }
}
