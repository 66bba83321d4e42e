//! The locks that a shard had when it was pinned for a snapshot.

use super::LockInfo;
use super::locks::Held;
use super::stored::PendingChange;
use crate::command::{Commit, LockId};
use crate::rules::enforces;
use crate::shard::overlay::{Current, Value};
use crate::shard::pinned::CommittedWrite;
use crate::tree::RecordMeta;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(in crate::shard) struct PinnedLocks(pub(super) Vec<Arc<Held>>);

impl PinnedLocks {
    pub fn infos(&self) -> impl Iterator<Item = &LockInfo> {
        self.0.iter().map(|held| &held.info)
    }

    /// Returns what Finish will write for the locks that had committed. The other locks had no effect at the pinned moment.
    pub fn committed_writes(
        &self,
        decision: impl Fn(LockId) -> Option<Commit>,
    ) -> BTreeMap<Bytes, CommittedWrite> {
        let mut writes = BTreeMap::new();
        for lock in self.0.iter().map(|held| &held.lock).filter(|_| enforces("overlay_committed")) {
            // A lock with another receipt comes from a late copy of Prepare.
            let matches = |commit: &Commit| commit.receipt == lock.receipt || !enforces("match_receipt");
            let Some(Commit { stamp, .. }) = decision(lock.id()).filter(matches) else { continue };
            let stamped = |meta: &RecordMeta| RecordMeta { version: stamp, is_transactional: true, ..*meta };
            for (key, change) in &lock.writes {
                let write = match change {
                    PendingChange::None => continue,
                    PendingChange::Delete => CommittedWrite::Delete,
                    PendingChange::Set(Current { meta, value: Value::Stored }) => {
                        CommittedWrite::SetMeta(stamped(meta))
                    }
                    PendingChange::Set(Current { meta, value: Value::New(value, _) }) => {
                        CommittedWrite::Put(stamped(meta), value.clone())
                    }
                };
                writes.insert(key.clone(), write);
            }
        }
        writes
    }

    /// Returns the replicated time at which the oldest lock on a key was prepared.
    pub fn oldest_prepared_ms(&self, key: &Bytes) -> Option<u64> {
        let on_key = self.0.iter().map(|held| &held.lock).filter(|lock| {
            lock.writes.binary_search_by(|(written, _)| written.cmp(key)).is_ok()
                || lock.shared_keys.binary_search(key).is_ok()
                || lock.has_range_with(key)
        });
        on_key.map(|lock| lock.prepared_ms).min()
    }
}
