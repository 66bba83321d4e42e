//! Checksums of what a reader sees in a slice of a shard: keys, values, versions, expiries, kinds.
//!
//! Nothing else counts: not the engine, not where or how a value is kept, not whether what has expired was swept. Nor do
//! remembered request ids, which two builds may keep differently without any harm.

use super::{Result, Shard};
use crate::tree::{RecordMeta, SinglePass};
use bytes::Bytes;
use std::ops::ControlFlow;
use undb_types::{KeyRange, LogId};
use undb_vfs::RowYielder;
use xxhash_rust::xxh3::Xxh3;

/// Only sums of one version can be compared. Whatever changes a [`Sum`] of the same records needs a new one.
pub const SUM_FORMAT_VERSION: u32 = 1;

/// What a record counts for beside its key and value: many small ones cost time too.
const ROW_BYTES: u64 = 64;

/// Some records as of one entry. Garbage collection deletes no file until this is dropped: keep it for seconds at most.
pub struct Slice {
    /// The last entry that it reflects.
    pub log_id: Option<LogId>,
    now_ms: u64,
    rows: Box<dyn SinglePass>,
}

/// Equal where the records are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// Of the live records, in key order.
    pub hash: u64,
    /// How many they are.
    pub records: u64,
    /// The first one that was left out because there were too many.
    pub next: Option<Bytes>,
}

/// How much a slice holds, or may hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SliceSize {
    /// The keys and values, and a fixed amount for each row.
    pub bytes: u64,
    /// The rows, whether they are live or not.
    pub rows: u64,
}

impl Shard {
    /// The range from `start` on that holds about `max` now, and how much it holds. Reads only the index.
    ///
    /// Only the leader applies the bound on rows, by choosing the range. So replicas of any release sum the same records.
    pub fn next_slice(&self, start: Bytes, max: SliceSize) -> Result<(KeyRange, SliceSize)> {
        let (mut range, mut size) = (KeyRange { start, end: Bytes::new() }, SliceSize::default());
        let (rows, mut yielder) = (self.tree.scan_once(&range, true)?, RowYielder::default());
        rows.visit(&mut |key, meta, _| {
            if size.bytes > max.bytes || size.rows >= max.rows.max(1) {
                range.end = Bytes::copy_from_slice(key);
                return ControlFlow::Break(());
            }
            size.bytes += bytes_of(key, meta);
            size.rows += 1;
            yielder.count_row(key.len());
            ControlFlow::Continue(())
        })?;
        Ok((range, size))
    }

    /// Freezes a range as of the last entry applied. Reads no values and flushes nothing, so the writer may call it between
    /// two entries.
    pub fn slice(&self, range: &KeyRange) -> Result<Slice> {
        let inner = self.inner.lock();
        let rows = self.tree.scan_once(range, false)?;
        Ok(Slice { log_id: self.tree.applied().log_id, now_ms: inner.state.now_ms, rows })
    }
}

impl Slice {
    /// Reads it, up to about `bytes_max` of live records: there may be far more here than where the range was chosen.
    pub fn sum(self, bytes_max: u64) -> Result<Sum> {
        let (mut sum, mut hasher, mut bytes) = (Sum::default(), Xxh3::new(), 0);
        let (Slice { rows, now_ms, .. }, mut yielder) = (self, RowYielder::default());
        rows.visit(&mut |key, meta, value| {
            let RecordMeta { version, expire_at_ms, kind, value_len, .. } = *meta;
            yielder.count_row(key.len() + value_len as usize);
            if !meta.is_live(now_ms) {
                return ControlFlow::Continue(());
            }
            if bytes > bytes_max {
                sum.next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            let numbers = [key.len() as u64, value_len.into(), version, expire_at_ms, kind.into()];
            hasher.update(numbers.map(u64::to_le_bytes).as_flattened());
            hasher.update(key);
            hasher.update(value);
            sum.records += 1;
            bytes += bytes_of(key, meta);
            ControlFlow::Continue(())
        })?;
        Ok(Sum { hash: hasher.digest(), ..sum })
    }
}

fn bytes_of(key: &[u8], meta: &RecordMeta) -> u64 {
    ROW_BYTES + key.len() as u64 + u64::from(meta.value_len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Row;

    fn row(key: &'static str, expire_at_ms: u64) -> Row {
        let meta = RecordMeta { version: 7, expire_at_ms, kind: 1, value_len: 5, ..Default::default() };
        Row { key: key.into(), meta, value: Some("value".into()) }
    }

    fn sum(rows: Vec<Row>) -> Sum {
        let slice = Slice { log_id: None, now_ms: 50, rows: Box::new(rows.into_iter().map(Ok)) };
        slice.sum(100).expect("in memory")
    }

    #[test]
    fn a_sum_of_version_1_never_changes_and_is_the_same_before_and_after_a_sweep() {
        let swept = sum(vec![row("b", 0), row("c", 51), row("e", 0)]);
        assert_eq!(swept, Sum { hash: 0xb7f7_d9cd_8336_b597, records: 2, next: Some("e".into()) });
        assert_eq!(swept, sum(vec![row("a", 50), row("b", 0), row("c", 51), row("d", 1), row("e", 0)]));
    }

    #[test]
    fn all_that_a_reader_sees_counts() {
        let changes: [fn(&mut Row); 5] = [
            |row| row.key = "b".into(),
            |row| row.value = Some("other".into()),
            |row| row.meta.version += 1,
            |row| row.meta.expire_at_ms = 99,
            |row| row.meta.kind = 0,
        ];
        for change in changes {
            let mut changed = row("a", 0);
            change(&mut changed);
            assert_ne!(sum(vec![changed]), sum(vec![row("a", 0)]));
        }
    }
}
