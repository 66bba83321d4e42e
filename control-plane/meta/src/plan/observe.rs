//! Soft state: what stores said last, and when. Lost with the process, and built again from
//! heartbeats within seconds. Only how long a store has said nothing takes longer: of that metadata keeps a few steps.
//!
//! A copy costs nothing (`id_map`): plan and status work on one, and heartbeats do not wait for them.

use crate::destruction::is_superseded;
use crate::id_map::IdSet;
use crate::index::{list, unlist};
use crate::{IdMap, State};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, StoreState};

/// Longer than an election takes.
const BLINK_MS_MIN: u64 = 4000;
const FLAPS_WITHIN_MS: u64 = 120_000;
/// A store that has refused replicas for so long is not asked for `SHUNNED_MS`.
const REFUSES_MS_MIN: u64 = 10_000;
const SHUNNED_MS: u64 = 60_000;

/// What is known of one store from itself.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoreSeen {
    /// When it was last heard of.
    pub last_ms: u64,
    /// Since when it has been heard of without a gap.
    pub since_ms: u64,
    /// There was a gap before `since_ms`.
    pub returned: bool,
    /// When it was last back from a gap too short to be disconnected.
    pub blinked_ms: Option<u64>,
    pub load: super::balance::LoadSeen,
    /// It has said what it holds since it last registered.
    pub reported: bool,
    /// It moves its leaders away and will end.
    pub stopping: bool,
    /// Its wall clock when it was last heard of; 0: unknown.
    pub clock_ms: u64,
    pub stats: v1::StoreStats,
    /// Its replicas, by replica id.
    pub replicas: IdMap<v1::ReplicaReport>,
    /// So many of them say that they lead.
    pub led: u64,
    /// So many more it holds, and reports to other workers.
    pub replicas_left_out: u64,
    /// When it first and last refused to make a replica, and not just for now, with none made between.
    pub refused_ms: Option<(u64, u64)>,
    /// Its broken links, by the store at the other end.
    pub link_faults: BTreeMap<u64, super::connectivity::LinkFault>,
    /// When it last said that its disk is full.
    pub full_ms: Option<u64>,
}

impl StoreSeen {
    /// True when copies are better made elsewhere, whatever its free space says.
    pub(super) fn refuses_copies(&self, now_ms: u64) -> bool {
        self.refused_ms
            .is_some_and(|(first, last)| last - first >= REFUSES_MS_MIN && now_ms < last + SHUNNED_MS)
    }
}

/// What cluster control has been told. Times are of its monotonic clock.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observations {
    pub(super) started_ms: u64,
    /// The control partitions of other workers: nothing is known of their shards.
    pub(super) left_out: u64,
    pub(super) stores: IdMap<StoreSeen>,
    /// By shard: the stores and replicas that report it, ascending. Written whenever one of these reports is.
    pub(super) holders: IdMap<Vec<(u64, u64)>>,
    /// The shards of `holders`, by table.
    pub(super) by_table: IdMap<IdSet>,
    /// When a shard's leader was last moved for balance.
    pub(super) moved: IdMap<u64>,
    pub(super) balance: super::balance::Memory,
    /// When a replica of a new shard was last told to begin its group.
    pub(super) founded: IdMap<u64>,
    /// How long stores had been silent before this began. One that is heard of leaves it.
    silent_before_ms: IdMap<u64>,
}

impl Observations {
    /// Nothing is known; silence counts from now.
    pub fn new(now_ms: u64) -> Self {
        Self { started_ms: now_ms, ..Self::default() }
    }

    /// The same for another owner of the control lease, who goes on listening where the one before has ended.
    pub fn following(state: &State, now_ms: u64) -> Self {
        let silent = state.stores().filter(|s| s.silent_ms > 0).map(|s| (s.store_id, s.silent_ms));
        Self { silent_before_ms: silent.collect(), ..Self::new(now_ms) }
    }

    /// Of a worker that has only these control partitions.
    pub fn of_partitions(self, partitions: u64) -> Self {
        Self { left_out: !partitions, ..self }
    }

    /// For a process that has listened all along, and only gets other partitions: who was silent for `disconnected_ms` stays
    /// so. Else a worker that comes and goes would keep a dead store from ever being called down.
    pub fn keep_silences(&mut self, before: &Self, state: &State, disconnected_ms: u64) {
        for id in state.stores().map(|store| store.store_id) {
            let silent_ms = before.silent_ms(id, self.started_ms);
            if silent_ms >= disconnected_ms {
                let last_ms = self.started_ms - silent_ms;
                self.stores.insert(id, StoreSeen { last_ms, since_ms: last_ms, ..StoreSeen::default() });
                self.silent_before_ms.insert(id, before.silent_before_ms(id));
            }
        }
    }

    pub fn partitions(&self) -> u64 {
        !self.left_out
    }

    /// False: another worker hears of this table's shards, and plans for them.
    pub fn is_ours(&self, table_id: u64) -> bool {
        self.left_out & undb_types::partition_of(table_id) == 0
    }

    /// A store registered: it lives, and its replicas are not known yet.
    pub fn registered(&mut self, store_id: u64, now_ms: u64, disconnected_ms: u64) {
        let seen = self.touch(store_id, now_ms, disconnected_ms);
        (seen.stopping, seen.reported) = (false, false);
    }

    /// A store's heartbeat, or its answer to ListReplicas, asked for at `now_ms`. Replaces what it said before, but an
    /// answer that a heartbeat has overtaken says nothing: a replica that was made since would look missing.
    pub fn note_report(
        &mut self,
        store_id: u64,
        now_ms: u64,
        disconnected_ms: u64,
        replicas: Vec<v1::ReplicaReport>,
    ) -> &mut StoreSeen {
        let seen = self.touch(store_id, now_ms, disconnected_ms);
        if now_ms >= seen.last_ms || !seen.reported {
            seen.reported = true;
            let before = seen.replicas.keys().copied().collect();
            self.replace(store_id, before, replicas);
        }
        self.stores.get_or_insert_with(store_id, StoreSeen::default)
    }

    /// A store's answer about one shard, asked for at `now_ms`. It adds to the last whole report, unless that is newer.
    pub fn note_shard(
        &mut self,
        store_id: u64,
        shard_id: u64,
        now_ms: u64,
        replicas: Vec<v1::ReplicaReport>,
    ) {
        if self.stores.get(&store_id).is_some_and(|seen| now_ms >= seen.last_ms) {
            let of_store = self.reports_of(shard_id).filter(|(id, _)| *id == store_id);
            let before: u64 = of_store.map(|(_, report)| report.live_bytes).sum();
            let now = replicas.iter().fold(0, |sum: u64, report| sum.saturating_add(report.live_bytes));
            // Else a copy that has just gone would count until the next heartbeat, and balance would move another.
            let stats = &mut self.stores.get_or_insert_with(store_id, StoreSeen::default).stats;
            stats.live_bytes = stats.live_bytes.saturating_sub(before).saturating_add(now);
            self.replace(store_id, self.replicas_of(store_id, shard_id).collect(), replicas);
        }
    }

    /// What a store says of some shards, which is newer than all that it has said; of others it has no replica any more.
    pub(super) fn note_changes(&mut self, store_id: u64, gone: &[u64], replicas: Vec<v1::ReplicaReport>) {
        let named = replicas.iter().map(shard_id).chain(gone.iter().copied());
        let before = named.flat_map(|shard_id| self.replicas_of(store_id, shard_id)).collect();
        self.replace(store_id, before, replicas);
    }

    /// All reports of a shard, by store, as another worker has them.
    pub(super) fn set_shard(
        &mut self,
        shard_id: u64,
        reports: impl Iterator<Item = (u64, v1::ReplicaReport)>,
    ) {
        for (store_id, replica_id) in self.holders.get(&shard_id).cloned().unwrap_or_default() {
            self.forget(store_id, replica_id);
        }
        for (store_id, report) in reports {
            self.stores.get_or_insert_with(store_id, StoreSeen::default);
            self.put(store_id, report);
        }
    }

    fn replicas_of(&self, store_id: u64, shard_id: u64) -> impl Iterator<Item = u64> + '_ {
        let holders = self.holders.get(&shard_id).into_iter().flatten();
        holders.filter(move |(store, _)| *store == store_id).map(|(_, replica_id)| *replica_id)
    }

    /// These reports take the place of those of the replicas `before`.
    fn replace(&mut self, store_id: u64, mut before: BTreeSet<u64>, reports: Vec<v1::ReplicaReport>) {
        for report in reports {
            before.remove(&report.replica_id);
            self.put(store_id, report);
        }
        before.into_iter().for_each(|replica_id| self.forget(store_id, replica_id));
    }

    /// One that says the same as before is no change.
    pub(super) fn put(&mut self, store_id: u64, report: v1::ReplicaReport) {
        let (replica_id, shard_id) = (report.replica_id, shard_id(&report));
        match self.stores.get(&store_id).and_then(|seen| seen.replicas.get(&replica_id)) {
            Some(known) if *known == report => return,
            Some(known) if self::shard_id(known) != shard_id => self.forget(store_id, replica_id),
            _ => {}
        }
        let Some(seen) = self.stores.get_mut(&store_id) else { return };
        self.balance.note_report(&report, seen.last_ms);
        seen.led -= u64::from(seen.replicas.get(&replica_id).is_some_and(|known| known.is_leader));
        seen.led += u64::from(report.is_leader);
        let table_id = table_id(&report);
        if self.by_table.get(&table_id).is_none_or(|shards| !shards.contains(&shard_id)) {
            list(&mut self.by_table, table_id, shard_id);
        }
        seen.replicas.insert(replica_id, report);
        let holders = self.holders.get_or_insert_with(shard_id, Vec::new);
        if let Err(at) = holders.binary_search(&(store_id, replica_id)) {
            holders.insert(at, (store_id, replica_id));
        }
    }

    fn forget(&mut self, store_id: u64, replica_id: u64) {
        let Some(seen) = self.stores.get_mut(&store_id) else { return };
        let Some(report) = seen.replicas.remove(&replica_id) else { return };
        seen.led -= u64::from(report.is_leader);
        self.balance.forget_replica(replica_id);
        let Some(holders) = self.holders.get_mut(&shard_id(&report)) else { return };
        holders.retain(|holder| *holder != (store_id, replica_id));
        if holders.is_empty() {
            self.holders.remove(&shard_id(&report));
            unlist(&mut self.by_table, table_id(&report), &shard_id(&report));
            self.balance.forget_shard(shard_id(&report));
        }
    }

    /// What stores said last of a shard, however long ago, by store.
    pub fn reports_of(&self, shard_id: u64) -> impl Iterator<Item = (u64, &v1::ReplicaReport)> {
        let holders = self.holders.get(&shard_id).into_iter().flatten();
        holders.filter_map(|(store, replica)| Some((*store, self.stores.get(store)?.replicas.get(replica)?)))
    }

    /// All shards that are reported.
    pub fn shard_ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.holders.keys().copied()
    }

    /// The same of one table; also those that metadata does not know.
    pub fn shards_of_table(&self, table_id: u64) -> impl Iterator<Item = u64> + '_ {
        self.by_table.get(&table_id).into_iter().flat_map(IdSet::iter).copied()
    }

    /// Shards of which something else is reported since `old` was a copy of this.
    pub fn shards_changed_since(&self, old: &Self) -> Vec<u64> {
        self.holders.changed_since(&old.holders)
    }

    pub(super) fn touch(&mut self, store_id: u64, now_ms: u64, disconnected_ms: u64) -> &mut StoreSeen {
        self.silent_before_ms.remove(&store_id);
        let fresh = StoreSeen { last_ms: now_ms, since_ms: now_ms, ..StoreSeen::default() };
        let seen = self.stores.get_or_insert_with(store_id, || fresh);
        seen.load.note(seen.stats.load_per_s, now_ms);
        let gap_ms = now_ms.saturating_sub(seen.last_ms);
        // One short gap is a restart. Two are a store that comes and goes, and loses its leaders each time.
        let blinks = gap_ms > (disconnected_ms / 4).max(BLINK_MS_MIN);
        let flaps = blinks
            && seen.blinked_ms.replace(now_ms).is_some_and(|at| now_ms.saturating_sub(at) < FLAPS_WITHIN_MS);
        if gap_ms >= disconnected_ms || flaps {
            (seen.since_ms, seen.returned) = (now_ms, true);
        }
        seen.last_ms = seen.last_ms.max(now_ms);
        seen
    }

    /// A store has made a replica, or has refused it for a reason that does not pass by itself.
    pub fn note_creation(&mut self, store_id: u64, is_made: bool, now_ms: u64) {
        let before = self.stores.get(&store_id).and_then(|seen| seen.refused_ms);
        let (first, last) = before.filter(|(_, last)| now_ms < last + SHUNNED_MS).unwrap_or((now_ms, now_ms));
        if let Some(seen) = self.stores.get_mut(&store_id) {
            seen.refused_ms = (!is_made).then_some((first, last.max(now_ms)));
        }
    }

    /// A leader was moved for balance.
    pub fn moved_leader(&mut self, shard_id: u64, now_ms: u64) {
        self.moved.insert(shard_id, now_ms);
    }

    /// A replica was told to begin the group of a new shard.
    pub fn founded(&mut self, shard_id: u64, now_ms: u64) {
        self.founded.insert(shard_id, now_ms);
    }

    pub fn store(&self, store_id: u64) -> Option<&StoreSeen> {
        self.stores.get(&store_id)
    }

    /// A store that has not said what it holds, within `patience_ms` of the beginning. It may know of ids that
    /// metadata, restored from an older copy, would give out again.
    pub fn awaited(&self, state: &State, now_ms: u64, patience_ms: u64) -> Option<u64> {
        if now_ms.saturating_sub(self.started_ms) >= patience_ms {
            return None;
        }
        let part = state.stores().filter(|s| s.state() != StoreState::StoreRemoved && !is_superseded(s));
        part.map(|s| s.store_id).find(|id| self.stores.get(id).is_none_or(|seen| !seen.reported))
    }

    /// How long a store has been silent; one that was never heard, since this began.
    pub fn silent_ms(&self, store_id: u64, now_ms: u64) -> u64 {
        let last = self.stores.get(&store_id).map_or(self.started_ms, |s| s.last_ms);
        now_ms.saturating_sub(last)
    }

    /// How long it had been silent when this began, if it was not heard of since.
    pub fn silent_before_ms(&self, store_id: u64) -> u64 {
        self.silent_before_ms.get(&store_id).copied().unwrap_or(0)
    }
}

fn shard_id(report: &v1::ReplicaReport) -> u64 {
    report.shard.as_ref().map_or(0, |shard| shard.shard_id)
}

fn table_id(report: &v1::ReplicaReport) -> u64 {
    report.shard.as_ref().map_or(0, |shard| shard.table_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After the loss of a third of the stores thousands of shards have no leader, and each looks for who has its keys.
    #[test]
    fn the_shards_of_a_table_are_found_without_a_look_at_others_for_as_long_as_they_are_reported() {
        let report = |&(table_id, shard_id): &(u64, u64)| v1::ReplicaReport {
            shard: Some(v1::Shard { shard_id, table_id, ..Default::default() }),
            replica_id: shard_id,
            ..Default::default()
        };
        let mut seen = Observations::new(0);
        let mut of_first_table = |store_id, shards: &[(u64, u64)]| {
            seen.note_report(store_id, 1, 1000, shards.iter().map(report).collect());
            seen.shards_of_table(1).collect::<Vec<_>>()
        };
        assert_eq!(of_first_table(1, &[(1, 10), (1, 11), (2, 20)]), [10, 11]);
        assert_eq!(of_first_table(2, &[(1, 11)]), [10, 11]);
        assert_eq!(of_first_table(1, &[(2, 20)]), [11]);
    }
}
