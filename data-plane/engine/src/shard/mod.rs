//! The state machine of one shard over a tree: what a replica does with committed entries, and reads.
//!
//! ```text
//! apply(entry): decode -> for each command { seen before? -> conditions -> changes } -> one TreeBatch
//!                                            clients.rs     run.rs, overlay.rs        batch.rs
//! get, scan:    the tree, minus what has expired                                      read.rs
//! snapshot -> chunks -> install                                                       transfer.rs
//! split, freeze, merge                                                                reshape.rs
//! rows from beside the log -> an empty shard                                          load.rs
//! slice -> checksum                                                                   sum.rs
//! view -> pages, for a backup                                                         view.rs
//! pin -> the reads of a snapshot                                                      pinned.rs
//! mark -> the keys that have changed since                                            recent.rs
//! feed -> the changes after a position                                                changes/
//! writes from other sites, and what a site refuses                                    link.rs
//! which values were written together                                                  joint.rs
//! how much it holds of their changes                                                  marks.rs
//! locks, commit records and checks                                                    transaction/
//! ```
//! ## Invariants
//! - Every replica that applied the same entries holds the same records, request ids, expiry index and
//!   counts: nothing here reads a clock, a configuration or the place of a value.
//! - A command is applied as a whole or not at all, and once per request id.
//! - A sweep removes what has expired by the time that its own entry says, not by the replicated time.
//! - The replicated time is the latest that an entry has said, so it never goes back. A record with an expiry
//!   is in the expiry index under it.
//! - `ShardStats::{keys, bytes}` equal what the tree counts, tombstones and expired but unswept records included.
//! - All writes of one entry share its version, version_base + raft index, or its stamp if the shard is tracked.
//!   Records from other sites keep their own, and the commands of transactions take new stamps.
//!   Two commands on one key in it would get the right values, but nobody could tell their versions apart: the store
//!   puts them there only if they are increments whose callers learn no version.
//! - What a replica is told by others about its entry (`verdicts.rs`) is what they found when they applied the same one.
//! - An entry that fails, or that was only tried and would have had to wait, has changed nothing.
//! - An entry that was applied changes nothing, a gap is an error, and one that does not decode is fatal to
//!   the replica, never skipped.

mod batch;
mod changes;
mod clients;
mod error;
mod expiry;
mod joint;
mod key_marks;
mod link;
mod load;
mod marks;
mod names;
mod overlay;
mod pinned;
mod read;
mod recent;
mod reshape;
mod run;
mod shape;
mod staged;
mod state;
mod sum;
mod transaction;
mod transfer;
mod verdicts;
mod view;
mod whole_values;

use crate::command::{self, Decoder, begin_outcomes};
use crate::rules::enforces;
use crate::tree::{Applied, Tree, TreeBatch, TreeOp};
use bytes::Bytes;
use changes::History;
use clients::Clients;
use expiry::FirstExpiry;
pub use key_marks::KeyMarks;
use parking_lot::Mutex;
use recent::RecentChanges;
use run::Run;
use state::State;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use transaction::{LockChanges, Locks, Removals};
use undb_log::LogOffset;
use undb_types::LogId;
use verdicts::Verdicts;

pub use changes::{Feed, Followed, HistoryBudget, Tracking, TrackingOrder};
pub use clients::{
    CLIENT_BYTES, CLIENT_IDLE_MS_MAX, CLIENTS_AHEAD_MAX, CLIENTS_MAX, CLOCK_AHEAD_MS_MAX,
    REQUEST_ID_CACHE_BYTES_DEFAULT, WINDOW_LEN,
};
pub use error::ShardError;
pub use load::Load;
pub use pinned::{PinError, PinnedShard, ShardPin};
pub use read::{
    Caveats, Page, PendingGet, Reading, SCAN_BYTES_DEFAULT, SCAN_BYTES_MAX, SCAN_LIMIT_DEFAULT,
    SCAN_LIMIT_MAX, ScanRequest, Sight,
};
pub use recent::{ChangedKeys, new_mark};
pub use reshape::{Change, Reshape, check_export};
pub use shape::Shape;
pub use staged::{NewRow, RowStager, StagedRows};
pub use sum::{SUM_FORMAT_VERSION, Slice, SliceSize, Sum};
pub use transaction::{CheckBasis, LockInfo, LockWait, Resolved, TransactionStats, Validation, Validity};
pub(crate) use transaction::{can_remember_results, remembered_refusal};
pub use transfer::{SNAPSHOT_FORMAT_VERSION, ShardSnapshot, rows_in_chunk};
pub use view::View;

/// The shard's result.
pub type Result<T, E = ShardError> = std::result::Result<T, E>;

/// Most bytes of values that the answer to one command carries: as many as the answer to a get.
pub const ANSWER_BYTES_MAX: u64 = 32 << 20;

/// What a shard must know that is not in its log. Equal on all replicas, for ever.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardOptions {
    /// Versions are this plus the raft index, until its [`Shape`] says otherwise.
    pub version_base: u64,
}

/// A committed entry.
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    /// Its place in the group's log.
    pub id: LogId,
    /// What it says.
    pub body: Payload,
    /// Where the first byte of its payload lies in this replica's log; none: values are copied.
    pub at: Option<LogOffset>,
}

/// What an entry says.
#[derive(Clone, Debug)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Blank,
    /// The members from here on; opaque.
    Membership(Bytes),
    /// The same, together with a new setting for the change stream.
    Options(Bytes, TrackingOrder),
    /// A payload of `command::encode`.
    Commands(Bytes),
}

/// Counts of a shard, equal on all replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Records, with those that have expired and were not swept yet.
    pub keys: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Of them, records with an expiry.
    pub timed_keys: u64,
    /// The replicated time.
    pub now_ms: u64,
    /// Clients whose request ids are remembered.
    pub clients: u64,
}

/// Whether somebody waits for the answer to an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Awaited,
    Unwanted,
}

impl Answer {
    /// What stands before so many outcomes.
    fn begin(self, now_ms: u64, count: usize) -> Option<Vec<u8>> {
        (self == Answer::Awaited).then(|| begin_outcomes(now_ms, count))
    }

    fn bytes_max(self) -> u64 {
        match self {
            Answer::Awaited => ANSWER_BYTES_MAX,
            Answer::Unwanted => clients::OUTCOME_BYTES_MAX as u64,
        }
    }
}

/// One replica's state machine.
pub struct Shard {
    tree: Arc<dyn Tree>,
    options: ShardOptions,
    /// The replicated time, for readers; written under `inner`.
    now_ms: AtomicU64,
    /// Bytes of keys and values written since this was opened.
    written_bytes: AtomicU64,
    /// The limit for cached request ids. The writer adopts it before each entry.
    request_id_bytes_max: AtomicU64,
    /// Held by the one writer for a whole apply or install, which may last as long as a network does: nobody
    /// else takes it. Rank: before every lock of the tree.
    inner: Mutex<Inner>,
    shape: shape::Shown,
    first_expiry: FirstExpiry,
    verdicts: Verdicts,
    history: History,
    locks: Locks,
    removals: Removals,
    key_marks: KeyMarks,
    recent: RecentChanges,
    /// As of the last apply or install. Leaf lock, held for a copy.
    stats: Mutex<ShardStats>,
    /// A copy of the link marks for readers. Its lock is a leaf lock.
    marks: Mutex<marks::StoredMarks>,
}

struct Inner {
    state: State,
    shape: Option<Arc<Shape>>,
    clients: Clients,
    lock_changes: LockChanges,
    names: names::NameCount,
    /// Why the memory is not that of the tree: nothing more is applied.
    poisoned: Option<String>,
}

impl Shard {
    /// The state machine over what the tree holds.
    pub fn open(tree: Arc<dyn Tree>, options: ShardOptions) -> Result<Shard> {
        Self::open_with_history(tree, options, Arc::default())
    }

    /// Opens a shard that keeps its latest changes in memory, within a budget, whenever it is tracked.
    pub fn open_with_history(
        tree: Arc<dyn Tree>,
        options: ShardOptions,
        budget: Arc<HistoryBudget>,
    ) -> Result<Shard> {
        let inner = Inner::load(tree.as_ref())?;
        let now_ms = AtomicU64::new(inner.state.now_ms);
        let stats = Mutex::new(inner.stats());
        let locks = Locks::default();
        if let Some(fence) = inner.state.fence {
            locks.load(tree.as_ref())?;
            locks.show_fence(fence);
        }
        Ok(Shard {
            locks,
            key_marks: KeyMarks::default(),
            recent: RecentChanges::default(),
            removals: Removals::new(tree.applied().log_id.map_or(0, |id| id.index)),
            tree,
            options,
            now_ms,
            written_bytes: AtomicU64::new(0),
            request_id_bytes_max: AtomicU64::new(REQUEST_ID_CACHE_BYTES_DEFAULT),
            shape: shape::Shown::new(inner.shape.clone()),
            history: History::new(inner.state.tracking, budget),
            marks: Mutex::new(inner.state.marks.clone()),
            inner: Mutex::new(inner),
            first_expiry: FirstExpiry::default(),
            verdicts: Verdicts::default(),
            stats,
        })
    }

    /// Applies a committed entry; answers the encoded outcomes of its commands. Entries come in order:
    /// one that was applied before changes nothing and answers no outcomes; one that leaves a gap, or
    /// that does not decode, is an error and changes nothing.
    ///
    /// A command whose answer would carry more than `ANSWER_BYTES_MAX` of values is applied all the same, as builds
    /// before did; the records that are left have no value in the answer.
    pub fn apply(&self, entry: AppliedEntry) -> Result<Bytes> {
        self.apply_locked(&mut self.inner.lock(), &entry, Answer::Awaited)
    }

    /// The same where nobody waits for the answer: on all replicas but one, and after a restart. The state becomes the
    /// same, but values that would only be answered are not read.
    pub fn apply_unanswered(&self, entry: AppliedEntry) -> Result<()> {
        self.apply_locked(&mut self.inner.lock(), &entry, Answer::Unwanted).map(drop)
    }

    /// Either of the two for a thread that must not wait; the answer that nobody awaits is empty. None: nothing has changed,
    /// since the entry needs a disk, a scan, a flush, or a lock that is held over those. The work is that of the entry's size.
    pub fn try_apply(&self, entry: &AppliedEntry, is_awaited: bool) -> Option<Result<Bytes>> {
        let mut inner = self.inner.try_lock()?;
        let answer = if is_awaited { Answer::Awaited } else { Answer::Unwanted };
        undb_vfs::without_waiting(|| self.apply_locked(&mut inner, entry, answer))
    }

    /// Reads what applying these commands will look up in the index, so that it is in memory then. Blocks, but keeps nobody
    /// waiting. What is wrong here is met again by the apply.
    pub fn prefetch(&self, payload: &Bytes) {
        let commands = command::decode(payload).map(|decoded| decoded.commands).unwrap_or_default();
        for decoded in commands {
            let mutations = decoded.command.action.mutations();
            for mutation in mutations.iter().filter(|mutation| !mutation.key.is_empty()) {
                let _found = self.tree.meta(&mutation.key);
            }
        }
    }

    /// What is applied before this entry; none: the entry is, too.
    fn position_before(&self, inner: &Inner, id: LogId) -> Result<Option<Applied>> {
        if let Some(why) = &inner.poisoned {
            return Err(ShardError::Poisoned(why.clone()));
        }
        let applied = self.tree.applied();
        match applied.log_id {
            Some(last) if id.index <= last.index => Ok(None),
            Some(last) if id.index != last.index + 1 => {
                Err(ShardError::Gap { applied: last.index, got: id.index })
            }
            _ => Ok(Some(applied)),
        }
    }

    fn version_base(&self, inner: &Inner) -> u64 {
        inner.shape.as_ref().map_or(self.options.version_base, |shape| shape.version_base)
    }

    fn apply_locked(&self, inner: &mut Inner, entry: &AppliedEntry, answer: Answer) -> Result<Bytes> {
        let Some(applied) = self.position_before(inner, entry.id)? else {
            return Ok(answer.begin(inner.state.now_ms, 0).unwrap_or_default().into());
        };
        inner.clients.limit_cache(self.request_id_bytes_max.load(Ordering::Relaxed));
        let before = inner.state.clone();
        let result = self.apply_next(inner, applied, entry, answer);
        if result.is_ok() {
            inner.clients.commit();
            self.publish(inner);
        }
        if !inner.lock_changes.is_empty() {
            self.locks.end_entry(std::mem::take(&mut inner.lock_changes), result.is_ok());
        }
        if result.is_ok() {
            return result;
        }
        inner.state = before;
        inner.clients.abort();
        if !undb_vfs::was_refused() {
            self.verdicts.stuck(entry.id.index);
        }
        result
    }

    /// Shows readers what is reflected now.
    fn publish(&self, inner: &Inner) {
        self.now_ms.store(inner.state.now_ms, Ordering::Release);
        *self.stats.lock() = inner.stats();
        if inner.state.tracking.is_some() {
            self.marks.lock().clone_from(&inner.state.marks);
            self.locks.show_fence(inner.state.fence.unwrap_or(0));
        }
    }

    fn apply_next(
        &self,
        inner: &mut Inner,
        applied: Applied,
        entry: &AppliedEntry,
        answer: Answer,
    ) -> Result<Bytes> {
        let mut batch = TreeBatch::default();
        let mut first_expiry_ms = self.first_expiry.get();
        let mut membership = applied.membership;
        let mut outcomes = None;
        let (mut found, mut skipping) = (Vec::new(), Vec::new());
        match &entry.body {
            Payload::Blank => {}
            Payload::Membership(members) => membership = members.clone(),
            Payload::Options(members, order) => {
                membership = members.clone();
                let top = self.version_base(inner) + entry.id.index;
                let before = inner.state.tracking.unwrap_or_default().link;
                inner.state.tracking = Tracking::after(inner.state.tracking, *order, top);
                inner.state.marks.follow_role(before, inner.state.tracking.unwrap_or_default().link);
            }
            Payload::Commands(payload) => {
                let decoder = Decoder::new(payload)?;
                inner.state.now_ms = inner.state.now_ms.max(decoder.header.now_ms);
                outcomes = answer.begin(inner.state.now_ms, decoder.left);
                let unstamped = self.version_base(inner) + entry.id.index;
                let version = inner.state.next_version(unstamped);
                let mut run = Run {
                    tree: self.tree.as_ref(),
                    state: &mut inner.state,
                    clients: &mut inner.clients,
                    shape: inner.shape.as_deref(),
                    locks: &self.locks,
                    lock_changes: &mut inner.lock_changes,
                    index: entry.id.index,
                    version,
                    default_ttl_ms: decoder.header.default_ttl_ms,
                    sets_joint_positions: decoder.header.sets_joint_positions,
                    sweep_ms: decoder.header.now_ms,
                    first_expiry_ms,
                    at: entry.at,
                    answer_bytes_max: answer.bytes_max(),
                    answer_bytes: 0,
                    of_peers: self.verdicts.of_peers(entry.id.index),
                    found: Vec::new(),
                    overlay: overlay::Overlay::with_capacity(decoder.left),
                    results: Vec::new(),
                    system: Default::default(),
                };
                run.commands(decoder, outcomes.as_mut())?;
                first_expiry_ms = run.first_expiry_ms;
                found = std::mem::take(&mut run.found);
                skipping = std::mem::take(&mut run.overlay.skipping);
                batch = run.into_batch()?;
            }
        }
        let recorded = self.history.prepare(&mut inner.state.tracking, &batch.ops, skipping);
        let state = inner.state.encode(inner.shape.as_deref());
        batch.applied = Applied { log_id: Some(entry.id), membership, state };
        let bytes: usize = batch.ops.iter().map(TreeOp::user_bytes).sum();
        let added_ms = expiry::first_added(&batch.system)?;
        self.key_marks.note(&batch, inner.state.now_ms);
        let is_noted = self.removals.note(entry.id.index, &batch, inner.state.now_ms);
        let is_new_term =
            applied.log_id.is_none_or(|last| (last.term, last.leader) != (entry.id.term, entry.id.leader));
        let pending = match entry.body {
            Payload::Options(..) => self.recent.announce_all(),
            _ if is_new_term && enforces("new_term_raises_floor") => self.recent.announce_all(),
            _ if !enforces("note_before_write") => self.recent.announce(&[]),
            _ => self.recent.announce(&batch.ops),
        };
        let late_ops = (!enforces("note_before_write")).then(|| batch.ops.clone());
        let new_names = names::NameCount::growth_by(&batch);
        self.tree.write(batch)?;
        inner.names.add(new_names);
        drop(pending);
        drop(late_ops.map(|ops| self.recent.announce(&ops)));
        self.removals.written(entry.id.index, is_noted);
        if let Some(tracking) = inner.state.tracking {
            self.history.applied(tracking, recorded);
        }
        self.verdicts.applied(entry.id.index, found);
        self.first_expiry.written(first_expiry_ms, added_ms);
        self.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Ok(outcomes.or_else(|| answer.begin(inner.state.now_ms, 0)).unwrap_or_default().into())
    }

    /// What has been applied: the last entry and the members as of it.
    pub fn applied(&self) -> Applied {
        self.tree.applied()
    }

    /// The last entry that survives a crash now. The log must not be purged beyond what this has returned.
    pub fn durable(&self) -> Option<LogId> {
        self.locks.durable(self.tree.as_ref())
    }

    /// Makes what is applied durable.
    pub fn flush(&self) -> Result<Option<LogId>> {
        Ok(self.tree.flush()?)
    }

    /// The replicated time, in ms since 1970.
    pub fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Acquire)
    }

    /// Bytes of keys and values that applied entries have written since this was opened: what write
    /// amplification is measured against.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Limits the memory of cached request ids. Beyond the limit, a write reads an older id from the tree. Never waits.
    pub fn limit_request_id_cache(&self, bytes_max: u64) {
        if self.request_id_bytes_max.swap(bytes_max, Ordering::Relaxed) > bytes_max
            && let Some(mut inner) = self.inner.try_lock()
        {
            inner.clients.limit_cache(bytes_max);
        }
    }

    /// The memory of cached request ids. Waits for an apply or an install.
    pub fn request_id_cache_bytes(&self) -> u64 {
        self.inner.lock().clients.cached_bytes()
    }

    /// The tree below, for what goes round the state machine (garbage collection, inspection).
    pub fn tree(&self) -> &Arc<dyn Tree> {
        &self.tree
    }

    /// Counts. Never waits for an apply or an install.
    pub fn stats(&self) -> ShardStats {
        *self.stats.lock()
    }
}

impl Inner {
    fn load(tree: &dyn Tree) -> Result<Inner> {
        let (state, shape) = State::decode(&tree.applied().state)?;
        let clients = Clients::load(tree)?;
        let names = names::NameCount::new(state.keys);
        Ok(Inner { state, shape, clients, lock_changes: LockChanges::default(), names, poisoned: None })
    }

    fn stats(&self) -> ShardStats {
        let State { now_ms, keys, bytes, timed_keys, .. } = self.state;
        ShardStats { keys, bytes, timed_keys, now_ms, clients: self.clients.len() as u64 }
    }
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("applied", &self.tree.applied().log_id).finish_non_exhaustive()
    }
}
