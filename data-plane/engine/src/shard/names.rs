//! Counts the records that Redis clients see as keys, so that DBSIZE needs no scan.
//!
//! The count is in memory only. A replica follows its changes from the moment at which it is opened, reshaped or replaced. Unless it
//! was empty then, the first question scans a pinned view, from which the count at that moment follows.
//!
//! A shard does not know its table's partitioning, so it counts for both.

use crate::error::Result;
use crate::tree::{RecordMeta, TreeBatch, TreeOp};
use parking_lot::Mutex;
use std::sync::Arc;
use undb_types::{Partitioning, redis_kind};

const PARTITIONINGS: [Partitioning; 2] = [Partitioning::Range, Partitioning::Hash];

/// One number for each partitioning.
pub(super) type Counts = [i64; 2];

/// The number of names as of one entry. A clone keeps that number.
#[derive(Clone)]
pub(super) struct NameCount {
    /// The counts when the replica began to follow them. The lock is held during the scan, and is a leaf lock.
    first: Arc<Mutex<[Option<i64>; 2]>>,
    growth: Counts,
}

impl NameCount {
    /// Begins to follow a tree that has this many records and tombstones.
    pub fn new(records: u64) -> Self {
        Self { first: Arc::new(Mutex::new([(records == 0).then_some(0); 2])), growth: Counts::default() }
    }

    /// Returns how many names a batch adds.
    pub fn growth_by(batch: &TreeBatch) -> Counts {
        let mut growth = Counts::default();
        for (op, old) in batch.ops.iter().zip(&batch.old) {
            let new = match op {
                TreeOp::Put { meta, .. } | TreeOp::SetMeta { meta, .. } => Some(*meta),
                TreeOp::Delete { .. } => None,
            };
            let change = i64::from(exists(new)) - i64::from(exists(old.meta()));
            for (count, partitioning) in growth.iter_mut().zip(PARTITIONINGS).filter(|_| change != 0) {
                *count += change * i64::from(redis_kind::is_name(partitioning, op.key()));
            }
        }
        growth
    }

    /// Must be called when that batch has been written.
    pub fn add(&mut self, growth: Counts) {
        self.growth = [self.growth[0] + growth[0], self.growth[1] + growth[1]];
    }

    /// Returns the number of names. `scan` counts them in the tree as of the same entry.
    pub fn get(&self, partitioning: Partitioning, scan: impl FnOnce() -> Result<i64>) -> Result<i64> {
        let nth = usize::from(partitioning == PARTITIONINGS[1]);
        let first = &mut self.first.lock()[nth];
        let known = first.map_or_else(|| scan().map(|count| count - self.growth[nth]), Ok)?;
        Ok(*first.insert(known) + self.growth[nth])
    }
}

/// Returns true for a record, even if it has expired.
pub(super) fn exists(meta: Option<RecordMeta>) -> bool {
    meta.is_some_and(|meta| !meta.is_tombstone() && meta.deleted_keys().is_none())
}
