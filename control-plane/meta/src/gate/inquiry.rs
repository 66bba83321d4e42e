//! The evidence for one question, collected when it is asked: whom to call, and what their answers come to.
//!
//! ```text
//! first calls    the stores asked for: all their replicas;  their peers: the replicas of the shards concerned
//! second calls   those that said that they lead: these shards again
//! ```
//! A peer is called though it may lead nothing: only it knows that it ends, or still applies what it has acknowledged.
//! So nothing depends on heartbeats, or on who is thought to lead, and any process of cluster control can decide.
//!
//! An answer is dated by when it was asked for, which is never later than it was said. A store that does not answer
//! says nothing; that its process does not run is believed only of who sees it.
//!
//! Cost: with 300 replicas a store, 900 reports and 300 more for one store, whatever the size of the cluster. Only
//! a REMOVE that has something to move calls every store, for its room.

use super::{LeaderReport, Observations, Progress, Question, Settings, Step, StoreSeen};
use crate::State;
use crate::apply::replicas;
use crate::concerned::shards_on;
use crate::state::shard_of;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, DisruptionKind, Role, StoreState};
use undb_types::Epoch;

/// One `ListReplicas`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub store_id: u64,
    /// None: all that it has.
    pub shards: Option<BTreeSet<u64>>,
    pub with_room: bool,
}

/// What has been heard for one question.
#[derive(Clone, Debug)]
pub struct Inquiry {
    question: Question,
    seen: Observations,
    /// The shards that each store has said that it leads.
    led: BTreeMap<u64, BTreeSet<u64>>,
}

impl Inquiry {
    /// Nothing is known yet.
    pub fn new(question: &Question, now_ms: u64) -> Self {
        Self { question: question.clone(), seen: Observations::new(now_ms), led: BTreeMap::new() }
    }

    /// One for each store at most; they may be made at once.
    pub fn first_calls(&self, state: &State) -> Vec<Call> {
        let Question { kind, stores, step } = &self.question;
        let mut held = holders(shards_on(state, stores).into_values());
        let with_room = *kind == DisruptionKind::Remove && *step == Step::Acquire && !held.is_empty();
        let targets = with_room.then(|| state.stores().filter(|s| s.state() == StoreState::StoreUp));
        for store_id in targets.into_iter().flatten().map(|s| s.store_id).chain(stores.iter().copied()) {
            held.entry(store_id).or_default();
        }
        let call = |(store_id, shards)| Call {
            store_id,
            shards: (!stores.contains(&store_id)).then_some(shards),
            with_room,
        };
        held.into_iter().map(call).filter(|call| is_part(state, call.store_id)).collect()
    }

    /// Once the first are over. Also for the leaders of shards that a store asked for has, and metadata does not list
    /// there: they know whether it is a member.
    pub fn second_calls(&self, state: &State) -> Vec<Call> {
        let stores = &self.question.stores;
        let reported = stores.iter().filter_map(|id| self.seen.store(*id)).flat_map(|s| s.tables.keys());
        let is_unlisted = |r: &&v1::ShardRecord| !replicas(r).iter().any(|r| stores.contains(&r.store_id));
        let mut held = holders(reported.filter_map(|id| state.shard(*id)).filter(is_unlisted));
        for (store_id, shards) in &self.led {
            held.entry(*store_id).or_default().extend(shards);
        }
        let call = |(store_id, shards)| Call { store_id, shards: Some(shards), with_room: false };
        held.into_iter().map(call).filter(|call| is_part(state, call.store_id)).collect()
    }

    /// The answer to a call that was made at `asked_ms`.
    pub fn note(
        &mut self,
        state: &State,
        settings: &Settings,
        call: &Call,
        asked_ms: u64,
        answer: &v1::ListReplicasResponse,
    ) {
        // Older builds answer with all that they have.
        let is_asked = |id: &u64| call.shards.as_ref().is_none_or(|only| only.contains(id));
        let reports: BTreeMap<u64, &v1::ReplicaReport> = (answer.replicas.iter())
            .filter_map(|report| Some((report.shard.as_ref()?.shard_id, report)))
            .filter(|(shard_id, _)| is_asked(shard_id))
            .collect();
        for (shard_id, report) in &reports {
            // What campaigns and is not listed is no part of the shard.
            if listed(state, *shard_id, call.store_id) == Some(report.replica_id) {
                self.seen.note_term(*shard_id, report.term);
            }
            if let Some(report) = leader_report(report, asked_ms) {
                self.seen.note_leader(*shard_id, report, settings);
                self.led.entry(call.store_id).or_default().insert(*shard_id);
            }
        }
        let mut said = store_seen(&reports, answer.store.unwrap_or_default(), asked_ms);
        said.unreachable.extend(&answer.unreachable_store_ids);
        let wanted = call.shards.iter().flatten().filter_map(|id| listed(state, *id, call.store_id));
        said.faulty.extend(wanted.filter(|replica_id| !said.held.contains(replica_id)));
        // The second answer is about some replicas only: it adds what is wrong, and makes nothing newer.
        if let Some(first) = self.seen.store(call.store_id) {
            let (mut faulty, mut behind) = (said.faulty, said.behind);
            faulty.extend(&first.faulty);
            faulty.extend(first.held.iter().filter(|_| answer.store.is_some_and(|word| word.stopping)));
            behind.extend(&first.behind);
            said = StoreSeen { faulty, behind, ..first.clone() };
        }
        self.seen.note_store(call.store_id, said);
    }

    /// Somebody sees that the process of a store asked for does not run. Not believed of one that has answered.
    pub fn note_stopped(&mut self, store_id: u64, now_ms: u64) {
        let has_served = self.seen.store(store_id).is_some_and(|s| s.serving);
        if self.question.stores.contains(&store_id) && !has_served {
            self.seen.note_store(store_id, StoreSeen { at_ms: now_ms, ..StoreSeen::default() });
        }
    }

    /// What the gate is told.
    pub fn observations(&self) -> &Observations {
        &self.seen
    }

    /// Shards that the stores asked for lead, as far as anybody has said.
    pub fn leaders_left(&self) -> usize {
        let leaders = self.seen.shards().filter_map(|(_, seen)| seen.leader.as_ref()?.store_id());
        leaders.filter(|store_id| self.question.stores.contains(store_id)).count()
    }
}

/// Of these shards, those that each store has.
fn holders<'a>(records: impl Iterator<Item = &'a v1::ShardRecord>) -> BTreeMap<u64, BTreeSet<u64>> {
    let mut held = BTreeMap::<u64, BTreeSet<u64>>::new();
    for shard in records.map(shard_of) {
        for replica in &shard.replicas {
            held.entry(replica.store_id).or_default().insert(shard.shard_id);
        }
    }
    held
}

fn is_part(state: &State, store_id: u64) -> bool {
    state.store(store_id).is_some_and(|s| s.state() != StoreState::StoreRemoved)
}

/// The replica of a shard that metadata lists on a store.
fn listed(state: &State, shard_id: u64, store_id: u64) -> Option<u64> {
    replicas(state.shard(shard_id)?).iter().find(|r| r.store_id == store_id).map(|r| r.replica_id)
}

fn store_seen(reports: &BTreeMap<u64, &v1::ReplicaReport>, word: v1::StoreWord, at_ms: u64) -> StoreSeen {
    let ids = |wanted: &dyn Fn(&v1::ReplicaReport) -> bool| {
        reports.values().filter(|r| wanted(r)).map(|r| r.replica_id).collect()
    };
    let shards = reports.values().filter_map(|r| r.shard.as_ref());
    StoreSeen {
        at_ms,
        serving: true,
        since_ms: at_ms,
        faulty: ids(&|r| word.stopping || !r.fault.is_empty()),
        behind: ids(&|r| r.catching_up || r.is_unborn || r.is_frozen),
        held: ids(&|_| true),
        tables: shards.map(|shard| (shard.shard_id, shard.table_id)).collect(),
        capacity_bytes: word.capacity_bytes,
        free_bytes: word.free_bytes,
        is_disk_stalled: word.is_disk_stalled,
        unreachable: BTreeSet::new(),
    }
}

/// What a replica says as the leader of its shard.
pub(super) fn leader_report(report: &v1::ReplicaReport, at_ms: u64) -> Option<LeaderReport> {
    if !report.is_leader || !report.fault.is_empty() {
        return None;
    }
    let shard = report.shard.as_ref()?;
    let voters = shard.replicas.iter().filter(|r| r.role() == Role::Voter).map(|r| r.replica_id);
    let halves = !report.voters_outgoing.is_empty() && !report.voters_incoming.is_empty();
    // Without its halves a joint configuration cannot be judged: it counts as a change, which blocks.
    let (voters, incoming) = match report.joint && halves {
        true => {
            let half = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
            (half(&report.voters_outgoing), Some(half(&report.voters_incoming)))
        }
        false => (voters.collect(), None),
    };
    let progress = |p: &v1::PeerProgress| {
        (p.replica_id, Progress { match_index: p.match_index, ack_ms_ago: p.last_ack_ms_ago })
    };
    Some(LeaderReport {
        at_ms,
        replica_id: report.replica_id,
        term: report.term,
        epoch: shard.epoch.map(Epoch::from).unwrap_or_default(),
        last_index: report.last_index,
        stores: shard.replicas.iter().map(|r| (r.replica_id, r.store_id)).collect(),
        voters,
        incoming,
        changing: report.change_pending || report.joint && !halves,
        live_bytes: report.live_bytes,
        peers: report.peers.iter().map(progress).collect(),
        stalled: report.peers.iter().filter(|peer| peer.is_stalled).map(|peer| peer.replica_id).collect(),
    })
}
