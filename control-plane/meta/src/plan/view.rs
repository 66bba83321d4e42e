//! Metadata and observations put side by side, as the planner and `status` ask about them.

use super::{Lost, Now, Observations, Settings, StoreSeen};
use crate::State;
use crate::clock::majority_ms;
use crate::destruction::is_superseded;
use crate::state::shard_of;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, DisruptionKind, Role, StoreState};

/// So many times `down_ms` must stores be silent that fell silent together.
const BLIND_TIMES: u64 = 4;

/// Whoever gives a store up has listened for it himself for this part of `down_ms`.
const LISTENS_PART: u64 = 6;

/// Where a shard is led, as its leader says itself.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView<'a> {
    pub store_id: u64,
    pub report: &'a v1::ReplicaReport,
}

impl<'a> LeaderView<'a> {
    /// The shard as the leader has applied it.
    pub fn shard(&self) -> Option<&'a v1::Shard> {
        self.report.shard.as_ref()
    }

    /// True when a majority of the voters answered lately, of both halves while they change. A leader that has lost its
    /// followers goes on reporting, and serves nothing.
    pub fn has_quorum(&self, ack_ms_max: u64) -> bool {
        let answers = |id: &u64| {
            let peer = self.report.peers.iter().find(|p| p.replica_id == *id);
            *id == self.report.replica_id || peer.is_some_and(|p| p.last_ack_ms_ago <= ack_ms_max)
        };
        let most = |half: &[u64]| half.iter().filter(|id| answers(id)).count() > half.len() / 2;
        let (outgoing, incoming) = (&self.report.voters_outgoing, &self.report.voters_incoming);
        if !incoming.is_empty() {
            return most(outgoing) && most(incoming);
        }
        let voters = self.shard().into_iter().flat_map(|s| &s.replicas).filter(|r| r.role() == Role::Voter);
        most(&voters.map(|r| r.replica_id).collect::<Vec<_>>())
    }

    /// True when a replica has all but `lag_max` of the leader's entries, and answered lately.
    pub fn has_caught_up(&self, replica_id: u64, lag_max: u64, ack_ms_max: u64) -> bool {
        if replica_id == self.report.replica_id {
            return true;
        }
        self.report.peers.iter().any(|p| {
            p.replica_id == replica_id
                && p.last_ack_ms_ago <= ack_ms_max
                && p.match_index.saturating_add(lag_max) >= self.report.last_index
        })
    }
}

/// Both sides at one time.
pub struct View<'a> {
    pub state: &'a State,
    pub observations: &'a Observations,
    pub settings: &'a Settings,
    pub now: Now,
    /// By store. An expired lease is one: its store counts as down until it is gone.
    leases: BTreeMap<u64, &'a v1::DisruptionLease>,
    /// So many stores fell silent at once that the fault is more likely ours.
    blind: bool,
    /// Sorted when somebody asks.
    by_table: Memo<Vec<&'a v1::ShardRecord>>,
    pub(super) broken_links: OnceCell<BTreeMap<u64, BTreeSet<u64>>>,
}

impl<'a> View<'a> {
    pub fn new(state: &'a State, observations: &'a Observations, settings: &'a Settings, now: Now) -> Self {
        let leases =
            state.disruption_leases().flat_map(|l| l.stores.iter().map(move |id| (*id, l))).collect();
        let mut view = Self {
            state,
            observations,
            settings,
            now,
            leases,
            blind: false,
            by_table: Memo(OnceCell::new()),
            broken_links: OnceCell::new(),
        };
        let part: Vec<u64> = view.part().map(|s| s.store_id).collect();
        // A store under a lease is expected to be silent, and says nothing about us.
        let free: Vec<u64> = part.iter().copied().filter(|id| view.lease(*id).is_none()).collect();
        let silent = free.iter().filter(|id| view.silent_ms(**id) >= settings.disconnected_ms).count();
        view.blind = silent * 100 > free.len() * 35 && !state.is_lifted(v1::Rule::ManySilent, now.wall_ms);
        view
    }

    /// Stores that belong to the cluster now.
    pub fn part(&self) -> impl Iterator<Item = &'a v1::StoreRecord> + use<'a> {
        self.state.stores().filter(|s| is_part(s))
    }

    /// False: it is of another worker's partition, and nothing is known here of its replicas.
    pub fn is_ours(&self, shard_id: u64) -> bool {
        let is_ours = |record| self.observations.is_ours(shard_of(record).table_id);
        self.observations.left_out == 0 || self.state.shard(shard_id).is_none_or(is_ours)
    }

    /// The shards of a table, in the order of their keys.
    pub fn table_shards(&self, table_id: u64) -> &[&'a v1::ShardRecord] {
        self.by_table.get(table_id, || self.state.table_shards(table_id)).as_slice()
    }

    /// The replicas that a store says now that it holds. None also when it tells other workers of some.
    pub fn held(&self, store_id: u64) -> Option<BTreeSet<u64>> {
        let seen = self.fresh(store_id).filter(|seen| seen.reported && seen.replicas_left_out == 0)?;
        Some(seen.replicas.keys().copied().collect())
    }

    /// Why a shard without replicas must not be made: metadata was restored from before it was placed, and its data may be on
    /// a store that has not spoken yet. Made again it would be empty, and win an election against what there was.
    /// The caller puts the subject before these words.
    pub fn may_exist(&self, record: &v1::ShardRecord) -> Option<String> {
        // Else nobody can have it, and nothing is looked for.
        if !self.state.is_from_before(record.revision) {
            return None;
        }
        let (id, table_id) = (shard_of(record).shard_id, shard_of(record).table_id);
        let is_it =
            |report: &v1::ReplicaReport| report.shard.as_ref().is_some_and(|s| s.table_id == table_id);
        if let Some((store_id, _)) = self.reports_of(id).filter(|(_, report)| is_it(report)).last() {
            return Some(format!("is on store {store_id} and has no leader yet"));
        }
        let has_spoken = |id: u64| self.fresh(id).is_some_and(|seen| seen.reported);
        let silent = self.part().map(|s| s.store_id).find(|id| !has_spoken(*id));
        silent.map(|store_id| {
            format!(
                "may be on store {store_id}, which has not reported since metadata was restored from an \
                 older copy; start it, or run `undb remove store {store_id} --lost`"
            )
        })
    }

    /// What the stores of the cluster say now of a shard, by store.
    pub fn reports_of(&self, shard_id: u64) -> impl Iterator<Item = (u64, &'a v1::ReplicaReport)> + '_ {
        let counts = |id: u64| self.is_fresh(id) && self.state.store(id).is_some_and(is_part);
        self.observations.reports_of(shard_id).filter(move |(store_id, _)| counts(*store_id))
    }

    /// What the clocks of most stores say now; 0: too few do.
    pub fn clock_ms(&self) -> u64 {
        let clocks = self.part().filter_map(|s| {
            let seen = self.fresh(s.store_id).filter(|seen| seen.clock_ms > 0)?;
            Some(seen.clock_ms.saturating_add(self.silent_ms(s.store_id)))
        });
        majority_ms(clocks, self.part().count()).unwrap_or(0)
    }

    /// The leader of a shard, from a fresh report.
    pub fn leader(&self, shard_id: u64) -> Option<LeaderView<'a>> {
        let leaders = self.reports_of(shard_id).filter(|(_, report)| report.is_leader);
        let newest = leaders.min_by_key(|(store_id, report)| (std::cmp::Reverse(report.term), *store_id));
        newest.map(|(store_id, report)| LeaderView { store_id, report })
    }

    /// The same, if a majority follows it.
    pub fn serving_leader(&self, shard_id: u64) -> Option<LeaderView<'a>> {
        self.leader(shard_id).filter(|leader| leader.has_quorum(self.settings.fresh_ms()))
    }

    /// The shards that a store leads, by a pass over its replicas.
    pub fn led_by(&self, store_id: u64) -> impl Iterator<Item = (u64, LeaderView<'a>)> + '_ {
        let reports = self.fresh(store_id).into_iter().flat_map(|seen| seen.replicas.values());
        let shard_ids = reports.filter(|r| r.is_leader).filter_map(|r| Some(r.shard.as_ref()?.shard_id));
        shard_ids.filter_map(move |id| Some((id, self.leader(id).filter(|l| l.store_id == store_id)?)))
    }

    /// How many shards a store says that it leads, at no cost. One that was deposed a moment ago may be among them.
    pub fn led_count(&self, store_id: u64) -> u64 {
        self.fresh(store_id).map_or(0, |seen| seen.led)
    }

    /// How long a store has been silent.
    pub fn silent_ms(&self, store_id: u64) -> u64 {
        self.observations.silent_ms(store_id, self.now.monotonic_ms)
    }

    /// For how long a store was listened for in vain, earlier owners of the control lease included. Each has measured by
    /// its own monotonic clock, and time in which nobody listened does not count: neither a wrong clock nor an outage of
    /// control makes a store lost early.
    pub fn waited_ms(&self, store_id: u64) -> u64 {
        let before_ms = self.observations.silent_before_ms(store_id).min(self.silence_noted_max());
        self.silent_ms(store_id).saturating_add(before_ms)
    }

    fn listens_ms(&self) -> u64 {
        (self.settings.down_ms / LISTENS_PART).max(1)
    }

    fn silence_noted_max(&self) -> u64 {
        self.settings.down_ms.saturating_sub(self.listens_ms())
    }

    /// What metadata should say of a store's silence, if it says something else: a few steps while it lasts, and 0 once
    /// it is over.
    pub fn silence_to_note(&self, store: &v1::StoreRecord) -> Option<u64> {
        let id = store.store_id;
        if self.is_fresh(id) {
            return (store.silent_ms > 0).then_some(0);
        }
        // One that is stopped is expected to be silent; and if many are, the fault may be ours.
        let says_nothing = self.silent_ms(id) < self.settings.disconnected_ms || self.blind;
        if says_nothing || self.lease(id).is_some() {
            return None;
        }
        let steps = self.waited_ms(id) / self.listens_ms();
        let noted_ms = (steps * self.listens_ms()).min(self.silence_noted_max());
        (noted_ms > store.silent_ms).then_some(noted_ms)
    }

    /// True when what a store said last is about now.
    pub fn is_fresh(&self, store_id: u64) -> bool {
        self.observations.store(store_id).is_some() && self.silent_ms(store_id) <= self.settings.fresh_ms()
    }

    /// What a store says now.
    pub fn fresh(&self, store_id: u64) -> Option<&'a StoreSeen> {
        self.observations.store(store_id).filter(|_| self.is_fresh(store_id))
    }

    /// A replica's report, when its store is fresh.
    pub fn report(&self, store_id: u64, replica_id: u64) -> Option<&'a v1::ReplicaReport> {
        self.fresh(store_id)?.replicas.get(&replica_id)
    }

    /// The lease under which a store may be down, an expired one included.
    pub fn lease(&self, store_id: u64) -> Option<&'a v1::DisruptionLease> {
        self.leases.get(&store_id).copied()
    }

    /// True when new replicas may go to a store.
    pub fn takes_more(&self, store_id: u64) -> bool {
        let is_sound = |seen: &StoreSeen| !self.is_suspect(seen) && !seen.stats.disk_slow;
        self.may_lead(store_id) && self.fresh(store_id).is_some_and(is_sound) && !self.is_isolated(store_id)
    }

    /// Returns true if leaders may be balanced to a store. A disk that has been full lately may soon be full again.
    pub fn takes_leaders(&self, store_id: u64) -> bool {
        let is_recent = |at_ms: u64| self.now.monotonic_ms.saturating_sub(at_ms) < self.settings.suspect_ms;
        let is_full = |seen: &StoreSeen| seen.stats.disk_full || seen.full_ms.is_some_and(is_recent);
        self.takes_more(store_id) && !self.fresh(store_id).is_some_and(is_full)
    }

    /// True for a while after a store has refused copies again and again.
    pub fn refuses_copies(&self, store_id: u64) -> bool {
        self.fresh(store_id).is_some_and(|seen| seen.refuses_copies(self.now.monotonic_ms))
    }

    /// True when leaders may go to a store where they must go somewhere: one that is just back will do.
    pub fn may_lead(&self, store_id: u64) -> bool {
        let up = self.state.store(store_id).is_some_and(|s| s.state() == StoreState::StoreUp);
        up && self.lease(store_id).is_none() && self.fresh(store_id).is_some_and(|seen| !seen.stopping)
    }

    /// A store that has just come back may be about to go again.
    fn is_suspect(&self, seen: &StoreSeen) -> bool {
        seen.returned && self.now.monotonic_ms.saturating_sub(seen.since_ms) < self.settings.suspect_ms
    }

    /// Why a store's replicas must be made again elsewhere, if so.
    pub fn lost(&self, store_id: u64) -> Option<Lost> {
        let silent_ms = self.silent_ms(store_id);
        match (self.state.store(store_id).map(v1::StoreRecord::state), self.lease(store_id)) {
            (None | Some(StoreState::StoreRemoved), _) => Some(Lost::Removed),
            _ if self.state.store(store_id).is_some_and(is_superseded) => Some(Lost::Superseded),
            (Some(StoreState::StoreDraining), _) => Some(Lost::Drained),
            (_, Some(lease)) if lease.kind() == DisruptionKind::Remove => Some(Lost::ToRemove),
            (_, Some(lease)) => {
                let patience_ms = if self.blind { self.patience_ms() } else { self.settings.disconnected_ms };
                (self.is_overdue(lease) && silent_ms >= patience_ms).then_some(Lost::Overdue)
            }
            (_, None) => (self.waited_ms(store_id) >= self.patience_ms()).then_some(Lost::Down),
        }
    }

    /// How long a silent store is waited for. Never for ever: where two of five are gone for good, one more loss
    /// would take data with it.
    pub fn patience_ms(&self) -> u64 {
        self.settings.down_ms.saturating_mul(if self.blind { BLIND_TIMES } else { 1 })
    }

    /// A store that is stopped under this lease is waited for no longer.
    pub fn is_overdue(&self, lease: &v1::DisruptionLease) -> bool {
        self.now.wall_ms >= lease.granted_at_ms.saturating_add(lease.max_duration_ms)
    }

    /// Why a replica must be made again elsewhere, if so.
    pub fn lost_replica(&self, replica: &v1::Replica) -> Option<Lost> {
        let faulty = || {
            let report = self.report(replica.store_id, replica.replica_id)?;
            (!report.fault.is_empty()).then_some(Lost::Faulty)
        };
        // Learners are listed before they are made, and so are voters of a shard that is being made.
        let missing = || {
            let seen =
                self.fresh(replica.store_id).filter(|seen| seen.reported && replica.role() == Role::Voter)?;
            let is_ours =
                || self.state.shard_of_replica(replica.replica_id).is_none_or(|id| self.is_ours(id));
            (!seen.replicas.contains_key(&replica.replica_id) && is_ours()).then_some(Lost::Missing)
        };
        let moving = || {
            let replica_move = self.state.replica_move(self.state.shard_of_replica(replica.replica_id)?)?;
            (replica_move.from_replica_id == replica.replica_id).then_some(Lost::Moved)
        };
        self.lost(replica.store_id).or_else(missing).or_else(faulty).or_else(moving)
    }

    /// Another copy must be made, and no lease makes that wait.
    pub fn is_urgent(&self, table: &v1::TableRecord, shard: &v1::Shard) -> bool {
        let voters = shard.replicas.iter().filter(|r| r.role() == Role::Voter).count();
        let gone = |r: &v1::Replica| self.lost_replica(r).is_some_and(|why| !why.is_planned());
        voters < table.replication as usize || shard.replicas.iter().any(gone)
    }

    /// The lease that keeps a shard's members as they are: of a store that it is to come back to.
    pub fn held_by(&self, shard: &v1::Shard) -> Option<(u64, &'a v1::DisruptionLease)> {
        let stays = |r: &&v1::Replica| self.lost(r.store_id).is_none();
        shard.replicas.iter().filter(stays).find_map(|r| Some((r.store_id, self.lease(r.store_id)?)))
    }

    /// Voters whose stores are heard of, and that can vote and acknowledge writes.
    pub fn live_voters(&self, record: &v1::ShardRecord) -> usize {
        let leader = self.leader(shard_of(record).shard_id);
        self.running_voters(record).filter(|r| self.impairment_of(r, leader).is_none()).count()
    }

    /// Returns the voters that run and have their data. They count unless they are impaired.
    pub fn running_voters<'r>(&self, record: &'r v1::ShardRecord) -> impl Iterator<Item = &'r v1::Replica> {
        let can_vote = |r: &v1::ReplicaReport| r.fault.is_empty() && !r.has_forgotten && !r.has_diverged;
        let voters = shard_of(record).replicas.iter().filter(|r| r.role() == Role::Voter);
        voters.filter(move |r| self.report(r.store_id, r.replica_id).is_some_and(can_vote))
    }
}

fn is_part(store: &v1::StoreRecord) -> bool {
    store.state() != StoreState::StoreRemoved && !is_superseded(store)
}

/// Values by id that are made once and then lent: a search tree over the bits of the ids, which only grows.
struct Memo<V>(OnceCell<Box<MemoNode<V>>>);

/// An id, its value, and the others by their next bit.
type MemoNode<V> = (u64, V, [Memo<V>; 2]);

impl<V> Memo<V> {
    fn get(&self, id: u64, make: impl Fn() -> V) -> &V {
        let (mut memo, mut bits) = (self, id);
        loop {
            let node = memo.0.get_or_init(|| Box::new((id, make(), [(); 2].map(|()| Memo(OnceCell::new())))));
            if node.0 == id {
                return &node.1;
            }
            (memo, bits) = (&node.2[(bits % 2) as usize], bits / 2);
        }
    }
}
