//! Evidence that no record has come and gone since a log index. It is in memory only, and may err only towards "unknown".
//!
//! A check that holds now has held all the while, unless a record was written after the read, and was then removed or has expired.
//! So the table has, for each bucket of hash keys, the last entry that removed a record, and the last that wrote one with an expiry.

use crate::command::Check;
use crate::tree::{TreeBatch, TreeOp};
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use undb_types::{Partitioning, hash_key_start, prefix_end};

const BUCKETS: usize = 256;
/// How often a reader yields to an entry that is being written. A write that waits for the disk must not stall the reader.
const YIELDS_MAX: usize = 1000;

/// Its lock is a leaf lock.
pub(crate) struct Removals {
    /// The index of an entry that is in the tree.
    applied: AtomicU64,
    /// The index of the last entry whose write has begun.
    begun: AtomicU64,
    is_active: AtomicBool,
    table: Mutex<Option<Box<Table>>>,
}

struct Table {
    /// Entries up to this index may have left no evidence.
    known_from: u64,
    buckets: [LastEntries; BUCKETS],
    /// For ranges that have several hash keys.
    whole_shard: LastEntries,
}

#[derive(Clone, Copy, Default)]
struct LastEntries {
    removal: u64,
    timed_write: u64,
}

impl Removals {
    pub fn new(applied: u64) -> Self {
        Self {
            applied: applied.into(),
            begun: applied.into(),
            is_active: false.into(),
            table: Mutex::default(),
        }
    }

    /// Keeps evidence from now on. Returns the index of an entry that every later view has, and that no earlier view
    /// was ahead of. It returns 0 if the write of an entry takes too long to tell.
    pub fn activate(&self) -> u64 {
        if !self.is_active.load(SeqCst) {
            self.table.lock().get_or_insert_with(|| {
                self.is_active.store(true, SeqCst);
                let none = LastEntries::default();
                Box::new(Table {
                    known_from: self.applied.load(SeqCst),
                    buckets: [none; BUCKETS],
                    whole_shard: none,
                })
            });
        }
        let begun = self.begun.load(SeqCst);
        for _ in 0..YIELDS_MAX {
            let applied = self.applied.load(SeqCst);
            if applied >= begun {
                return applied;
            }
            std::thread::yield_now();
        }
        0
    }

    /// Notes the changes of an entry before they are written. Returns false if no evidence is kept.
    pub fn note(&self, index: u64, batch: &TreeBatch, now_ms: u64) -> bool {
        self.begun.store(index, Release);
        if !self.is_active.load(SeqCst) {
            return false;
        }
        let mut table = self.table.lock();
        let Some(Table { buckets, whole_shard, .. }) = table.as_deref_mut() else { return false };
        for (op, old) in batch.ops.iter().zip(&batch.old) {
            let new = match op {
                TreeOp::Put { meta, .. } | TreeOp::SetMeta { meta, .. } => Some(meta),
                TreeOp::Delete { .. } => None,
            };
            let new = new.filter(|meta| !meta.is_tombstone());
            let removed = old.meta().filter(|meta| new.is_none() && !meta.is_tombstone());
            if removed.is_none() && new.is_none_or(|meta| meta.expire_at_ms == 0) {
                continue;
            }
            for last in [&mut buckets[bucket(op.key())], &mut *whole_shard] {
                match removed {
                    Some(record) if record.is_live(now_ms) => last.removal = index,
                    // A sweep matters only to checks from before the record was written.
                    Some(_) => last.removal = last.removal.max(last.timed_write),
                    None => last.timed_write = index,
                }
            }
        }
        true
    }

    /// Call this when the tree has reached an index. Unless its changes were noted, all earlier checks become unknown.
    pub fn written(&self, index: u64, is_noted: bool) {
        self.applied.store(index, SeqCst);
        if !is_noted
            && self.is_active.load(SeqCst)
            && let Some(table) = self.table.lock().as_deref_mut()
        {
            table.known_from = index;
        }
    }

    /// Returns true if no record has come and gone in the keys of a check. Call it after they were read again, which has shown
    /// whether they have an expired record.
    pub fn has_none_since(&self, check: &Check, has_expired: bool) -> bool {
        let table = self.table.lock();
        let Some(table) = table.as_deref() else { return false };
        let has_one_hash_key = check.is_point
            || hash_key(&check.start)
                .is_some_and(|prefix| !check.end.is_empty() && check.end <= prefix_end(prefix));
        let last = if has_one_hash_key { table.buckets[bucket(&check.start)] } else { table.whole_shard };
        table.known_from.max(last.removal).max(if has_expired { last.timed_write } else { 0 }) <= check.index
    }
}

/// A shard does not know its partitioning. If a key's hash contains the terminator, this is a shorter prefix, which serves as well.
fn hash_key(key: &[u8]) -> Option<&[u8]> {
    hash_key_start(Partitioning::Range, key)
}

fn bucket(key: &[u8]) -> usize {
    xxhash_rust::xxh3::xxh3_64(hash_key(key).unwrap_or(key)) as usize % BUCKETS
}
