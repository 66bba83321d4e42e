//! A shard's part in transactions (docs/internals/transactions.md).
//!
//! ```text
//! apply.rs      Prepare, Decide, Finish and Ask
//! conflicts.rs  whether a command meets a lock, and whether its checks hold
//! stored.rs     locks and commit records as system records
//! locks.rs      their mirror in memory, and the locks that a read's view had
//! passed.rs     the keys that a query has read
//! pinned_locks.rs  the locks that a snapshot keeps
//! waiters.rs    waiting until locks change
//! checks.rs     checks of reads, and their validation without a log entry
//! removals.rs   the evidence that no record has come and gone
//! ```
//! ## Invariants
//! - A lock is in the mirror before its entry is in the tree, and stays there until its Finish is in the tree and in the history.
//! - A receipt is above every version in its shard, a commit's stamp is above all its receipts, and Finish raises the clock above
//!   that stamp. So the version and the position of a key only grow.
//! - While a shard has locks or commit records, it is not split, frozen or merged into.

mod apply;
mod checks;
mod conflicts;
mod locks;
mod passed;
mod pinned_locks;
mod removals;
mod stored;
mod waiters;

use super::Shard;
use crate::command::{Attempt, LockHolder, LockId};
use crate::transaction::CommitRecord;
use std::sync::Arc;

pub(super) use apply::remembered_outcome;
pub(crate) use apply::{can_remember_results, remembered_refusal};
pub use checks::{CheckBasis, Validation, Validity};
pub(super) use locks::{LockChanges, LockWatch, Locks};
pub(super) use passed::NotingReader;
pub(super) use pinned_locks::PinnedLocks;
pub(super) use removals::Removals;
pub use waiters::LockWait;

/// A prepared part that awaits its Finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockInfo {
    /// Its id.
    pub id: LockId,
    /// Its attempt, which says whom to ask.
    pub attempt: Attempt,
    /// The stamp of its Prepare. Its commit, if any, has a higher one.
    pub receipt: u64,
    /// The replicated time of its Prepare, in ms since 1970.
    pub prepared_ms: u64,
    /// The number of keys that it locks exclusively.
    pub exclusive_keys: usize,
    /// The number of keys and ranges on which it has shared locks.
    pub shared_spans: usize,
    /// The bytes of the keys and values that its Finish will write.
    pub bytes: u64,
}

/// What a shard holds of unfinished transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionStats {
    /// The number of prepared parts.
    pub locks: usize,
    /// The number of commit records.
    pub commit_records: usize,
    /// The sum of [`LockInfo::bytes`], for quotas.
    pub prepared_bytes: u64,
}

/// How far the change stream is complete by version, for watermarks, cuts and seals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resolved {
    /// Every local write whose version is at most this is in the stream at or before `position`.
    pub stamp: u64,
    /// The shard's clock.
    pub position: u64,
    /// The receipt of the oldest lock. While there is one, a seal is not complete and a stream is not caught up.
    pub oldest_receipt: Option<u64>,
}

/// None of these methods waits for an apply or reads the disk.
impl Shard {
    /// Returns the clock reading for the id of a new attempt whose home is this shard. It is above the fence.
    pub fn attempt_clock(&self) -> u64 {
        self.history.clock().max(self.locks.fence().saturating_add(1))
    }

    /// Returns true if it has locks or commit records. Splits, freezes and merges then do nothing, and leave the shape's version
    /// as it is. It costs one atomic load.
    pub fn has_transactions(&self) -> bool {
        self.locks.has_transactions()
    }

    /// Returns its counts of locks and commit records.
    pub fn transaction_stats(&self) -> TransactionStats {
        self.locks.stats()
    }

    /// Returns all prepared parts, in the order of their ids.
    pub fn locks(&self) -> Vec<LockInfo> {
        self.locks.list()
    }

    /// Returns all commit records, in the order of their ids.
    pub fn commit_records(&self) -> Vec<Arc<CommitRecord>> {
        self.locks.records()
    }

    /// Returns a future that is ready once this lock is not held, a snapshot has been installed, or the shard is dropped.
    pub fn released(&self, holder: &LockHolder) -> LockWait {
        self.locks.released(holder.lock)
    }

    /// Returns a future that is ready at the first change of the locks or commit records after this call, or when the shard is
    /// dropped. Call it before you look at them.
    pub fn transactions_changed(&self) -> LockWait {
        self.locks.changed()
    }

    /// Returns how far the change stream is complete. To close a cut at T, log `RaiseClock` above T, wait until `stamp` is at
    /// least T, and read the stream up to `position`. Select changes by [`RecordMeta::commit_stamp`](crate::tree::RecordMeta).
    pub fn resolved(&self) -> Resolved {
        // A lock that is acquired after the first reading has a higher receipt. One that is released before the second is in the stream.
        let clock = self.history.clock();
        let oldest_receipt = self.locks.oldest_receipt();
        Resolved {
            stamp: clock.min(oldest_receipt.unwrap_or(clock)),
            position: self.history.clock(),
            oldest_receipt,
        }
    }
}
