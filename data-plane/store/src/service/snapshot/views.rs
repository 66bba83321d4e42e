//! The pinned views of this store, their limits and their end.
//!
//! A view keeps garbage collection from deleting the files that existed when it was pinned. So the number of views is
//! limited, they end when nobody reads them, and they give way before the disk fills.

use super::LEASE;
use crate::admission::budget::Permit;
use crate::admission::rights::Authorizer;
use crate::common::names::Names;
use crate::protocol::Answer;
use crate::protocol::wire::{busy, snapshot_expired};
use crate::replica::Replica;
use crate::replica::load::{Load, LoadMonitor, Tally};
use crate::replica::mend::{Failure, ValueRepair, is_unreadable};
use crate::storage::disk_gate::DiskGate;
use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::Engine;
use undb_engine::shard::PinnedShard;
use undb_guard::Caller;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::DiskRoom;
use undb_types::{KeyRange, Partitioning};

const PER_STORE_MAX: usize = 256;
const PER_TABLE_MAX: usize = 64;
/// A renewal reports the reads of this period. It is longer than the time between two renewals.
const RECENT_READ: Duration = LEASE.saturating_mul(2);
/// Younger views never give way to the disk, so that a full disk can still be read. What they retain is freed soon anyway.
const YOUNG: Duration = Duration::from_secs(10);
/// The reasons for this many ends are remembered, for the errors of later reads.
const ENDS_MAX: usize = 1024;

/// One shard of a snapshot.
pub struct PinnedView {
    pub records: PinnedShard,
    pub table_id: u64,
    pub range: KeyRange,
    pub partitioning: Partitioning,
    /// The view outlives its replica, but not that replica's share of the quota.
    pub(super) replica: Weak<Replica>,
    pub(super) load: Arc<Load>,
    /// Pays for the writes of the locks that it keeps.
    pub(super) _memory: Permit,
    /// The shard had its key fence when it was pinned.
    pub(super) had_key_fence: bool,
}

impl PinnedView {
    /// Refuses a read that could miss a record, because the table has begun to move its tagged records.
    pub fn check_keys(&self, access: v1::KeyAccess, op: &v1::kv_request::Op) -> Answer {
        let open = || self.replica.upgrade()?.serving().ok();
        let has_fence = self.had_key_fence || open().is_some_and(|open| open.machine.key_fence.is_raised());
        crate::replica::key_fence::check_view(self.partitioning, (self.had_key_fence, has_fence), access, op)
    }
}

/// What this store has of one snapshot.
struct Entry {
    shards: HashMap<u64, Arc<PinnedView>>,
    table_ids: HashSet<u64>,
    opened: Instant,
    renewed: Instant,
    last_read: Option<Instant>,
    /// How full the disk was at the opening: its room, and whether it was tight.
    first_fill: (DiskRoom, bool),
}

/// Why a store has ended a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Closed,
    Abandoned,
    Age,
    Disk,
}

impl End {
    fn label(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Abandoned => "abandoned",
            Self::Age => "age",
            Self::Disk => "disk",
        }
    }

    fn explanation(self) -> &'static str {
        match self {
            Self::Closed => "the snapshot was closed",
            Self::Abandoned => "the snapshot was not renewed for 30 seconds",
            Self::Age => "the snapshot was not read for one hour",
            Self::Disk => "the snapshot kept a store from freeing disk space that it needs",
        }
    }
}

#[derive(Default)]
pub struct State {
    entries: HashMap<u64, Entry>,
    ends: VecDeque<(u64, End)>,
}

/// The open snapshots of a store, for heartbeats.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotUsage {
    pub count: u64,
    pub oldest: Duration,
    /// The size of the dead files that they keep.
    pub retained_bytes: u64,
}

/// Keeps the views by the id that their coordinator gave them.
pub struct PinnedViews {
    pub names: Arc<Names>,
    pub disk: Arc<DiskGate>,
    pub engine: Arc<Engine>,
    pub authorizer: Arc<Authorizer>,
    pub repair: Arc<ValueRepair>,
    pub load: Arc<LoadMonitor>,
    /// Leaf lock. Views are dropped outside it.
    pub state: Mutex<State>,
}

impl State {
    fn check_room(&self, table_ids: &HashSet<u64>) -> Answer {
        let refusal = |what: &str, limit: usize| {
            let message = format!(
                "{what} already has {limit} open snapshots, including those of exports and long graph queries; \
                 close some, or try again later"
            );
            Err(v1::Error { store_is_overloaded: true, ..busy(&message, 100) })
        };
        if self.entries.len() >= PER_STORE_MAX {
            return refusal("a store", PER_STORE_MAX);
        }
        let count = |id: &u64| self.entries.values().filter(|entry| entry.table_ids.contains(id)).count();
        if table_ids.iter().any(|id| count(id) >= PER_TABLE_MAX) {
            refusal("a table", PER_TABLE_MAX)
        } else {
            Ok(())
        }
    }

    fn expired(&self, view_id: u64) -> v1::Error {
        let end = self.ends.iter().find(|(id, _)| *id == view_id);
        snapshot_expired(
            end.map_or("the snapshot has ended, or a store has restarted", |(_, end)| end.explanation()),
        )
    }
}

impl PinnedViews {
    /// Refuses a further snapshot of these tables if it would exceed a limit.
    pub(super) fn check_room(&self, table_ids: &HashSet<u64>) -> Answer {
        self.state.lock().check_room(table_ids)
    }

    pub(super) fn insert(&self, view_id: u64, shards: HashMap<u64, Arc<PinnedView>>) -> Answer {
        let (now, table_ids) = (Instant::now(), shards.values().map(|view| view.table_id).collect());
        let entry =
            Entry { shards, table_ids, opened: now, renewed: now, last_read: None, first_fill: self.fill() };
        let mut state = self.state.lock();
        state.check_room(&entry.table_ids)?;
        state.entries.insert(view_id, entry);
        Ok(())
    }

    /// Renews a snapshot, and returns true if it was read recently at this store.
    pub(super) fn extend(&self, view_id: u64) -> Answer<bool> {
        let mut state = self.state.lock();
        let Some(entry) = state.entries.get_mut(&view_id) else { return Err(state.expired(view_id)) };
        entry.renewed = Instant::now();
        Ok(entry.last_read.is_some_and(|read| read.elapsed() <= RECENT_READ))
    }

    /// Ends a snapshot that none of its stores has read for too long, and returns the error for its client.
    pub(super) fn end_unread(&self, view_id: u64) -> v1::Error {
        self.end(view_id, End::Age);
        snapshot_expired(End::Age.explanation())
    }

    pub(super) fn discard(&self, view_id: u64) {
        self.end(view_id, End::Closed);
    }

    fn end(&self, view_id: u64, end: End) {
        let mut state = self.state.lock();
        let Some(entry) = state.entries.remove(&view_id) else { return };
        if state.ends.len() >= ENDS_MAX {
            state.ends.pop_front();
        }
        state.ends.push_back((view_id, end));
        drop(state);
        drop(entry);
        let store = self.names.label.clone();
        metrics::counter!("undb_store_ended_snapshots_total", "store" => store, "reason" => end.label())
            .increment(1);
    }

    pub(super) fn clear(&self) {
        let _entries = std::mem::take(&mut self.state.lock().entries);
    }

    /// Returns one shard of a snapshot, if the caller may use its table.
    pub fn find(&self, view_id: u64, shard_id: u64, caller: &Caller) -> Answer<Arc<PinnedView>> {
        let mut state = self.state.lock();
        let Some(entry) = state.entries.get_mut(&view_id) else { return Err(state.expired(view_id)) };
        entry.last_read = Some(Instant::now());
        let view = entry.shards.get(&shard_id).cloned().ok_or_else(outside)?;
        drop(state);
        self.authorizer.allow_table(caller, view.table_id).map(|()| view)
    }

    /// Refuses a read whose keys are not in the view, or that exceeds the table's quota.
    pub fn admit_read(
        &self,
        view: &PinnedView,
        op: &Op,
        fits: impl FnOnce(&KeyRange) -> bool,
    ) -> Answer<Tally> {
        if !fits(&view.range) {
            return Err(outside());
        }
        view.replica.upgrade().inspect(|replica| self.load.watch(replica));
        view.load.admit_pinned(op)
    }

    /// Returns the answer to a read that has failed. A view points at a corrupt value for ever, but the next one finds it repaired.
    pub async fn read_failed(&self, view: &PinnedView, failure: Failure) -> v1::Error {
        let error = match failure {
            Failure::Wire(error) => return error,
            Failure::Shard(error) => error,
        };
        if let Some(replica) = view.replica.upgrade().filter(|_| is_unreadable(&error))
            && let Ok(open) = replica.serving()
        {
            self.repair.scrub(&replica, &open).await;
        }
        snapshot_expired(&format!("a store cannot read its part of the snapshot: {error}"))
    }

    /// Returns the number of snapshots, and what they hold back.
    pub fn usage(&self) -> SnapshotUsage {
        let state = self.state.lock();
        let oldest = state.entries.values().map(|entry| entry.opened.elapsed()).max().unwrap_or_default();
        SnapshotUsage {
            count: state.entries.len() as u64,
            oldest,
            retained_bytes: self.engine.retained_bytes(),
        }
    }

    fn fill(&self) -> (DiskRoom, bool) {
        (self.disk.room(), self.disk.is_tight())
    }

    /// Ends the snapshots that have passed a limit, and updates the metrics.
    pub(super) fn sweep(&self) {
        let (now, fill) = (Instant::now(), self.fill());
        let retains_too_much = self.engine.retained_bytes() > self.disk.room_bytes();
        let state = self.state.lock();
        let oldest = state.entries.values().map(|entry| entry.opened).min();
        let verdict = |(id, entry): (&u64, &Entry)| {
            // The old versions that a view keeps in the index are not counted as retained, so the free space decides too.
            let needs_space = fill > entry.first_fill || (retains_too_much && Some(entry.opened) == oldest);
            Some((*id, end_of(now - entry.opened, now - entry.renewed, needs_space)?))
        };
        let ended: Vec<_> = state.entries.iter().filter_map(verdict).collect();
        drop(state);
        ended.into_iter().for_each(|(id, end)| self.end(id, end));
        let (usage, store) = (self.usage(), || self.names.label.clone());
        metrics::gauge!("undb_store_snapshots", "store" => store()).set(usage.count as f64);
        metrics::gauge!("undb_store_oldest_snapshot_seconds", "store" => store())
            .set(usage.oldest.as_secs_f64());
        metrics::gauge!("undb_store_gc_retained_bytes", "store" => store()).set(usage.retained_bytes as f64);
    }
}

fn end_of(age: Duration, unrenewed: Duration, needs_space: bool) -> Option<End> {
    match () {
        () if unrenewed > LEASE => Some(End::Abandoned),
        () if needs_space && age > YOUNG => Some(End::Disk),
        () => None,
    }
}

fn outside() -> v1::Error {
    wire_error(ErrorCode::InvalidArgument, "the keys of this read are not part of the snapshot")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_ends_without_renewals_and_when_the_disk_needs_its_space() {
        let end = |age, unrenewed, needs_space| {
            end_of(Duration::from_secs(age), Duration::from_secs(unrenewed), needs_space)
        };
        assert_eq!([end(86_400, 30, false), end(10, 0, true)], [None, None]);
        assert_eq!(end(31, 31, false), Some(End::Abandoned));
        assert_eq!(end(11, 0, true), Some(End::Disk));
    }
}
