//! From heartbeats to observations, at the cost of what a heartbeat names: a quiet store costs the same with three
//! replicas and with three thousand.
//!
//! ## Invariants
//! - Changes are laid on the very heartbeat that they follow, or on none: then the store sends a whole one.
//! - No age is kept. In a report that is not said again, a sleeping follower acknowledges for as long as its store
//!   answers the leader's; any other follower does not.
//! - A heartbeat that leaves out other partitions than this worker does is not taken: replicas would look missing.
//! - A store that waits for the cluster's level sends heartbeats that leave out every partition and have no number. They show that
//!   it lives and which level it has, and say nothing about its replicas.

use super::{Observations, Settings};
use crate::state::{epoch_of, shard_of};
use crate::{IdMap, State};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// All that one worker has been told since it began with its partitions.
#[derive(Debug, Default)]
pub struct Heard {
    pub observations: Observations,
    /// By shard, as leaders say and as their followers do: one may know the new leader on a store that cannot reach us.
    pub leaders: IdMap<v1::LeaderInfo>,
    chains: BTreeMap<u64, Chain>,
}

/// Of the heartbeats of one store.
#[derive(Debug, Default)]
struct Chain {
    number: u64,
    /// Leaders whose reports still have the ages that they came with.
    recent: Vec<u64>,
    /// The stores that answer it.
    answering: BTreeSet<u64>,
}

impl Heard {
    pub fn new(observations: Observations) -> Self {
        Self { observations, ..Self::default() }
    }

    /// A store registered: a whole heartbeat must follow.
    pub fn registered(&mut self, store_id: u64, now_ms: u64, settings: &Settings) {
        self.chains.remove(&store_id);
        self.observations.registered(store_id, now_ms, settings.disconnected_ms);
    }

    /// A whole heartbeat; false: it is not taken.
    pub fn whole(&mut self, mut beat: v1::HeartbeatRequest, now_ms: u64, settings: &Settings) -> bool {
        self.chains.remove(&beat.store_id);
        if beat.partitions_left_out == u64::MAX && beat.number == 0 {
            self.note_store(&beat, now_ms, settings);
            return true;
        }
        if beat.partitions_left_out != self.observations.left_out {
            return false;
        }
        let replicas = std::mem::take(&mut beat.replicas);
        if beat.number != 0 {
            let chain = Chain { number: beat.number, recent: leading(&replicas), ..Chain::default() };
            self.chains.insert(beat.store_id, chain);
        }
        self.note_leaders(&replicas);
        let now_ms = self.not_before_last(beat.store_id, now_ms);
        self.observations.note_report(beat.store_id, now_ms, settings.disconnected_ms, replicas);
        self.note_store(&beat, now_ms, settings);
        true
    }

    /// A heartbeat with what has changed; false: the one before it is not here.
    pub fn changes(
        &mut self,
        changes: v1::HeartbeatChangesRequest,
        now_ms: u64,
        settings: &Settings,
    ) -> bool {
        let Some(mut beat) = changes.heartbeat else { return false };
        let (store_id, is_ours) = (beat.store_id, beat.partitions_left_out == self.observations.left_out);
        let Some(chain) =
            self.chains.get_mut(&store_id).filter(|c| is_ours && c.number == changes.since_number)
        else {
            return false;
        };
        let answers =
            changes.pair_ms_ago.iter().map(|(id, ms)| (*id, *id != 0 && *ms <= settings.fresh_ms()));
        let is_turned = match changes.pairs_as_before {
            true => answers.filter(|(id, does)| chain.note_pair(*id, *does)).count() > 0,
            false => {
                let answering: BTreeSet<u64> = answers.filter(|(_, does)| *does).map(|(id, _)| id).collect();
                std::mem::replace(&mut chain.answering, answering) != chain.answering
            }
        };
        let replicas = std::mem::take(&mut beat.replicas);
        let said: BTreeSet<u64> = replicas.iter().map(|r| r.replica_id).collect();
        let mut old = std::mem::replace(&mut chain.recent, leading(&replicas));
        if let Some(seen) = self.observations.store(store_id).filter(|_| is_turned) {
            old = seen.replicas.values().filter(|r| !r.peers.is_empty()).map(|r| r.replica_id).collect();
        }
        for replica_id in old.into_iter().filter(|id| !said.contains(id)) {
            age(&mut self.observations, store_id, replica_id, &chain.answering);
        }
        chain.number = beat.number;
        self.note_leaders(&replicas);
        self.observations.note_changes(store_id, &changes.gone_shard_ids, replicas);
        self.note_store(&beat, now_ms, settings);
        true
    }

    /// A store's answer to ListReplicas, asked for at `asked_ms`.
    pub fn listed(
        &mut self,
        store_id: u64,
        mut answer: v1::ListReplicasResponse,
        asked_ms: u64,
        settings: &Settings,
    ) {
        answer.replicas.retain(|r| self.observations.is_ours(r.shard.as_ref().map_or(0, |s| s.table_id)));
        self.note_leaders(&answer.replicas);
        if let Some(chain) = self.chains.get_mut(&store_id) {
            // A heartbeat of the same moment may be the newer one, and what it said is not said again.
            if self.observations.silent_ms(store_id, asked_ms) == 0 {
                return;
            }
            chain.recent.extend(leading(&answer.replicas));
        }
        match answer.shard_id {
            0 => drop(self.observations.note_report(
                store_id,
                asked_ms,
                settings.disconnected_ms,
                answer.replicas,
            )),
            shard_id => self.observations.note_shard(store_id, shard_id, asked_ms, answer.replicas),
        }
    }

    /// The time was read before the lock was taken, and a heartbeat that is kept must not count as overtaken.
    fn not_before_last(&self, store_id: u64, now_ms: u64) -> u64 {
        self.observations.store(store_id).map_or(now_ms, |seen| seen.last_ms.max(now_ms))
    }

    fn note_store(&mut self, beat: &v1::HeartbeatRequest, now_ms: u64, settings: &Settings) {
        let seen = self.observations.touch(beat.store_id, now_ms, settings.disconnected_ms);
        (seen.stopping, seen.clock_ms) = (beat.stopping, beat.clock_ms);
        (seen.stats, seen.replicas_left_out) = (beat.stats.unwrap_or_default(), beat.replicas_left_out);
        seen.full_ms = seen.stats.disk_full.then_some(now_ms).or(seen.full_ms);
        self.observations.note_unreachable(beat.store_id, &beat.unreachable_store_ids, now_ms, settings);
    }

    /// A leader of a higher term replaces one; within a term only its epoch moves.
    fn note_leaders(&mut self, replicas: &[v1::ReplicaReport]) {
        let rank = |l: &v1::LeaderInfo| (l.term, l.epoch.map(|epoch| (epoch.version, epoch.conf)));
        for report in replicas.iter().filter(|r| r.leader_replica_id != 0 || r.is_leader) {
            let Some(v1::Shard { shard_id, epoch, .. }) = report.shard else { continue };
            let replica_id = if report.is_leader { report.replica_id } else { report.leader_replica_id };
            let leader = v1::LeaderInfo { shard_id, replica_id, term: report.term, epoch };
            if self.leaders.get(&shard_id).is_none_or(|known| rank(&leader) > rank(known)) {
                self.leaders.insert(shard_id, leader);
            }
        }
    }
}

impl Chain {
    /// True when that is news.
    fn note_pair(&mut self, store_id: u64, answers: bool) -> bool {
        if answers { self.answering.insert(store_id) } else { self.answering.remove(&store_id) }
    }
}

/// A leader says what was true before a split, a merge or a purge. For counting only: no record is made from a report
/// that is not newer than it.
pub fn is_stale(state: &State, report: &v1::ReplicaReport) -> bool {
    let Some(said) = report.shard.as_ref().filter(|_| report.is_leader) else { return false };
    let is_newer = |record| epoch_of(shard_of(record)).version > epoch_of(said).version;
    state.is_purged(said.shard_id) || state.shard(said.shard_id).is_some_and(is_newer)
}

fn leading(replicas: &[v1::ReplicaReport]) -> Vec<u64> {
    replicas.iter().filter(|r| !r.peers.is_empty()).map(|r| r.replica_id).collect()
}

fn age(observations: &mut Observations, store_id: u64, replica_id: u64, answering: &BTreeSet<u64>) {
    let Some(report) = observations.store(store_id).and_then(|seen| seen.replicas.get(&replica_id)) else {
        return;
    };
    let ms_ago =
        |peer: &v1::PeerProgress| if answering.contains(&peer.asleep_on_store_id) { 0 } else { u64::MAX };
    if report.peers.iter().any(|peer| peer.last_ack_ms_ago != ms_ago(peer)) {
        let mut report = report.clone();
        report.peers.iter_mut().for_each(|peer| peer.last_ack_ms_ago = ms_ago(peer));
        observations.put(store_id, report);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(shard_id: u64, term: u64) -> v1::ReplicaReport {
        let shard = Some(v1::Shard { shard_id, ..Default::default() });
        v1::ReplicaReport { shard, term, replica_id: 10 * shard_id, ..Default::default() }
    }

    fn beat(number: u64, replicas: Vec<v1::ReplicaReport>) -> v1::HeartbeatRequest {
        v1::HeartbeatRequest { store_id: 1, number, replicas, ..Default::default() }
    }

    fn changes(since_number: u64, replicas: Vec<v1::ReplicaReport>) -> v1::HeartbeatChangesRequest {
        let heartbeat = Some(beat(since_number + 1, replicas));
        v1::HeartbeatChangesRequest { heartbeat, since_number, ..Default::default() }
    }

    fn after(whole: v1::HeartbeatRequest) -> Heard {
        let mut heard = Heard::default();
        assert!(heard.whole(whole, 1, &Settings::default()));
        heard
    }

    fn takes(heard: &mut Heard, changes: v1::HeartbeatChangesRequest) -> bool {
        heard.changes(changes, 2, &Settings::default())
    }

    fn reports(heard: &Heard) -> Vec<v1::ReplicaReport> {
        heard.observations.store(1).expect("heard").replicas.values().cloned().collect()
    }

    #[test]
    fn what_is_not_named_stays_and_what_is_named_is_replaced_or_goes() {
        let mut heard = after(beat(5, vec![report(1, 1), report(2, 1), report(3, 1)]));
        let before = heard.observations.clone();
        let said = changes(5, vec![v1::ReplicaReport { replica_id: 21, ..report(2, 2) }, report(4, 1)]);
        assert!(takes(&mut heard, v1::HeartbeatChangesRequest { gone_shard_ids: vec![3], ..said }));
        let found: Vec<_> = reports(&heard).iter().map(|r| (r.replica_id, r.term)).collect();
        assert_eq!(found, [(10, 1), (21, 2), (40, 1)]);
        assert_eq!(heard.observations.shards_changed_since(&before), [2, 3, 4]);
    }

    #[test]
    fn changes_behind_a_heartbeat_that_was_lost_or_overtaken_are_not_taken() {
        assert!(!takes(&mut Heard::default(), changes(5, Vec::new())), "another owner has it");
        let mut heard = after(beat(5, vec![report(1, 1)]));
        assert!(!takes(&mut heard, changes(6, Vec::new())), "one is missing");
        assert!(!takes(&mut heard, changes(4, Vec::new())), "it is late");
        assert!(heard.whole(beat(0, Vec::new()), 2, &Settings::default()));
        assert!(!takes(&mut heard, changes(5, Vec::new())), "an older build runs there now");
    }

    #[test]
    fn a_heartbeat_for_other_partitions_makes_no_replica_missing() {
        let mut heard = after(beat(5, vec![report(1, 1)]));
        let other = v1::HeartbeatRequest { partitions_left_out: 0xff, ..beat(6, Vec::new()) };
        assert!(!heard.whole(other, 2, &Settings::default()));
        assert_eq!(reports(&heard), [report(1, 1)]);
    }

    #[test]
    fn only_a_sleeping_follower_on_a_store_that_answers_goes_on_acknowledging() {
        const NEVER: u64 = u64::MAX;
        let peer = |asleep_on_store_id| v1::PeerProgress {
            asleep_on_store_id,
            last_ack_ms_ago: 7,
            ..Default::default()
        };
        let leader =
            |shard_id| v1::ReplicaReport { peers: vec![peer(2), peer(3), peer(0)], ..report(shard_id, 1) };
        let mut heard = after(beat(5, vec![leader(1)]));
        let mut ages_after = |since, said, pairs: &[(u64, u64)], pairs_as_before| {
            let pair_ms_ago = pairs.iter().copied().collect();
            assert!(takes(
                &mut heard,
                v1::HeartbeatChangesRequest { pair_ms_ago, pairs_as_before, ..changes(since, said) }
            ));
            let ages = |report: &v1::ReplicaReport| report.peers.iter().map(|p| p.last_ack_ms_ago).collect();
            reports(&heard).iter().map(ages).collect::<Vec<Vec<u64>>>()
        };
        assert_eq!(
            ages_after(5, vec![leader(2)], &[(2, 300), (0, 1)], false),
            [[0, NEVER, NEVER], [7, 7, 7]]
        );
        assert_eq!(ages_after(6, vec![], &[(3, 300)], true), [[0, 0, NEVER]; 2]);
        assert_eq!(ages_after(7, vec![], &[(2, 60_000)], true), [[NEVER, 0, NEVER]; 2]);
        assert_eq!(ages_after(8, vec![], &[], false), [[NEVER; 3]; 2]);
    }
}
