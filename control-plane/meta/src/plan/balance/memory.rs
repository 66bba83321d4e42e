//! What balance remembers of its own doing. Soft state: without it something moves a little early, once.

use crate::IdMap;
use crate::plan::{Observations, Settings, View};
use crate::state::shard_of;
use undb_proto::v1::{self, Role};

/// A replica costs far more to move than a leader, and rests so many times as long.
const REPLICA_RESTS_TIMES: u64 = 5;
const LOAD_PERIOD_MS: u64 = 10_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::plan) struct Memory {
    /// By replica: when it was last seen as a learner.
    arrived: IdMap<u64>,
    /// By shard: why its leader was last asked to hand over.
    reasons: IdMap<String>,
    /// By store: what it leads and serves once its reports have caught up with the leaders that were moved.
    expected: IdMap<Expected>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Expected {
    led: Option<(u64, u64)>,
    load: Option<(u64, u64)>,
}

/// The least and the most load that a store has reported in the last 10 to 20 s. A burst or noise moves no leader.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct LoadSeen {
    period: u64,
    now: (u64, u64),
    before: (u64, u64),
}

impl LoadSeen {
    pub(in crate::plan) fn note(&mut self, load: u64, now_ms: u64) {
        let period = now_ms / LOAD_PERIOD_MS;
        if period > self.period {
            *self = Self { period, now: (load, load), before: self.now };
        }
        self.now = (self.now.0.min(load), self.now.1.max(load));
    }
}

/// What a store has of something that may be on its way. Who gives is judged by the least and who takes by the most, so
/// what is not known yet never makes too much move.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Bounds {
    pub least: f64,
    pub most: f64,
}

impl Bounds {
    fn between(one: u64, other: u64) -> Self {
        Self { least: one.min(other) as f64, most: one.max(other) as f64 }
    }

    pub fn add(&mut self, amount: f64) {
        (self.least, self.most) = (self.least + amount, self.most + amount);
    }
}

impl Memory {
    pub fn note_report(&mut self, report: &v1::ReplicaReport, now_ms: u64) {
        let members = report.shard.iter().filter(|_| report.is_leader).flat_map(|shard| &shard.replicas);
        for learner in members.filter(|r| r.role() == Role::Learner) {
            self.arrived.insert(learner.replica_id, now_ms);
        }
    }

    pub fn forget_replica(&mut self, replica_id: u64) {
        self.arrived.remove(&replica_id);
    }

    pub fn forget_shard(&mut self, shard_id: u64) {
        self.reasons.remove(&shard_id);
    }
}

/// Requests a second that go with a leader.
pub(super) fn load_of(report: &v1::ReplicaReport) -> u64 {
    report.load.as_ref().map_or(0, |load| load.reads_per_s.saturating_add(load.writes_per_s))
}

fn still(expected: Option<(u64, u64)>, now_ms: u64) -> Option<u64> {
    expected.filter(|(_, until_ms)| now_ms < *until_ms).map(|(amount, _)| amount)
}

impl Observations {
    /// Every worker of control sees the same hot store, and knows only of its own moves. So it counts the load of each
    /// so many times, as if the others did the same.
    pub(super) fn workers(&self) -> f64 {
        undb_types::PARTITIONS as f64 / f64::from(self.partitions().count_ones().max(1))
    }

    /// A leader is being asked to hand over to a replica. Its store's count says so with the next heartbeat; load is
    /// smoothed, and takes up to a cool-down.
    pub fn note_transfer(
        &mut self,
        shard_id: u64,
        to_replica_id: u64,
        reason: &str,
        now_ms: u64,
        settings: &Settings,
    ) {
        self.moved_leader(shard_id, now_ms);
        self.balance.reasons.insert(shard_id, reason.to_owned());
        let from = self.reports_of(shard_id).filter(|(_, r)| r.is_leader).max_by_key(|(_, r)| r.term);
        let to = self.reports_of(shard_id).find(|(_, r)| r.replica_id == to_replica_id);
        let (Some((from, load)), Some((to, _))) = (from.map(|(id, r)| (id, load_of(r))), to) else { return };
        let load = (load as f64 * self.workers()) as i64;
        for (store_id, sign) in [(from, -1), (to, 1)] {
            let Some((led, served)) = self.store(store_id).map(|seen| (seen.led, seen.stats.load_per_s))
            else {
                continue;
            };
            let expected = self.balance.expected.get_or_insert_with(store_id, Expected::default);
            let led = still(expected.led, now_ms).unwrap_or(led).saturating_add_signed(sign);
            expected.led = Some((led, now_ms.saturating_add(settings.fresh_ms())));
            if load > 0 {
                let served =
                    still(expected.load, now_ms).unwrap_or(served).saturating_add_signed(sign * load);
                expected.load = Some((
                    served,
                    now_ms.saturating_add(settings.leader_cooldown_ms.max(settings.fresh_ms())),
                ));
            }
        }
    }
}

impl View<'_> {
    /// `led`: as this plan has it.
    pub(super) fn led_bounds(&self, store_id: u64, led: u64) -> Bounds {
        let expected = self.observations.balance.expected.get(&store_id).and_then(|e| e.led);
        Bounds::between(led, still(expected, self.now.monotonic_ms).unwrap_or(led))
    }

    pub(super) fn load_bounds(&self, store_id: u64) -> Bounds {
        let Some(seen) = self.fresh(store_id) else { return Bounds::default() };
        let (served, LoadSeen { now, before, .. }) = (seen.stats.load_per_s, seen.load);
        let expected = self.observations.balance.expected.get(&store_id).and_then(|e| e.load);
        let expected = still(expected, self.now.monotonic_ms).unwrap_or(served);
        Bounds::between(
            served.min(expected).min(now.0).min(before.0),
            served.max(expected).max(now.1).max(before.1),
        )
    }

    /// How long ago a shard's leader was last asked to hand over, and why.
    pub(super) fn last_transfer(&self, shard_id: u64) -> Option<(u64, &str)> {
        let ago_ms = self.now.monotonic_ms.saturating_sub(*self.observations.moved.get(&shard_id)?);
        Some((ago_ms, self.observations.balance.reasons.get(&shard_id).map_or("", String::as_str)))
    }

    pub(super) fn leader_rests(&self, shard_id: u64) -> bool {
        self.last_transfer(shard_id).is_some_and(|(ago_ms, _)| ago_ms < self.settings.leader_cooldown_ms)
    }

    /// For how long the replica on a store stays there: five cool-downs after it came, and one after another of its
    /// shard has.
    pub(super) fn replica_rest_ms(&self, record: &v1::ShardRecord, store_id: u64) -> u64 {
        let rest_ms = |r: &v1::Replica| {
            let times = if r.store_id == store_id { REPLICA_RESTS_TIMES } else { 1 };
            let arrived_ms = self.observations.balance.arrived.get(&r.replica_id)?;
            let until_ms = arrived_ms.saturating_add(self.settings.leader_cooldown_ms.saturating_mul(times));
            Some(until_ms.saturating_sub(self.now.monotonic_ms))
        };
        shard_of(record).replicas.iter().filter_map(rest_ms).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_two_workers_expects_the_other_to_move_as_much_load() {
        let expected = |partitions| {
            let mut seen = Observations::new(0).of_partitions(partitions);
            for id in [1, 2] {
                let report = v1::ReplicaReport {
                    shard: Some(v1::Shard { shard_id: 5, ..Default::default() }),
                    replica_id: id,
                    is_leader: id == 1,
                    load: Some(v1::ShardLoad { reads_per_s: 100, ..Default::default() }),
                    ..Default::default()
                };
                seen.note_report(id, 1, 1000, vec![report]).stats.load_per_s = 1000;
            }
            seen.note_transfer(5, 2, "why", 1, &Settings::default());
            [1, 2].map(|id| still(seen.balance.expected.get(&id)?.load, 1))
        };
        assert_eq!(expected(u64::MAX), [Some(900), Some(1100)]);
        assert_eq!(expected(u64::from(u32::MAX)), [Some(800), Some(1200)]);
    }
}
