//! Removes the fields of the hashes that a transaction deletes or replaces, so that a crash leaves none behind for ever.
//!
//! Fields that fit into the transaction's batch are deleted by it. The others are deleted after the commit, and their
//! generation is in the collector's registry until then.

use super::Staged;
use super::registration::{Generation, Registration};
use crate::Failure;
use crate::collection::unregister;
use crate::command::generation_in;
use crate::keyspace::Fields;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use undb_sdk::{Batch, Mutation};
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX};

/// How many hashes are read or removed concurrently.
const AT_ONCE: usize = 32;

/// The key of a hash, and what the sort keys of one of its generations begin with.
pub(super) type Dropped = (Bytes, Bytes);

impl Staged {
    /// Stages the deletion of the dropped fields that fit into one ordinary batch, and returns the other generations.
    pub(super) async fn stage_dropped_fields(&self) -> Result<Vec<Dropped>, Failure> {
        let (dropped, mut bytes) = {
            let state = self.state.lock();
            let is_stored = |dropped: &&Dropped| !state.empty.contains(*dropped);
            let mut dropped: Vec<Dropped> = state.dropped.iter().filter(is_stored).cloned().collect();
            dropped.sort_unstable();
            dropped.dedup();
            if dropped.is_empty() || state.is_torn || state.failure.is_some() {
                return Ok(dropped);
            }
            (dropped, state.bytes_written)
        };
        let mut later = Vec::new();
        for part in dropped.chunks(AT_ONCE) {
            let room = BATCH_LEN_MAX.saturating_sub(self.record_count());
            if room == 0 || !later.is_empty() {
                later.extend_from_slice(part);
                continue;
            }
            let mut reads = Vec::with_capacity(part.len());
            for (hash, prefix) in part {
                let asked = Fields { hash: hash.clone(), prefix: prefix.clone(), from: None, values: false };
                reads.push(self.table.fields(asked, room));
            }
            for (one, listed) in part.iter().zip(join_all(reads).await) {
                let Ok((fields, None)) = listed else {
                    later.push(one.clone());
                    continue;
                };
                // A hash tag and zero bytes can each double a key.
                bytes +=
                    fields.iter().map(|field| 4 * field.key.hash.len() + field.key.sort.len()).sum::<usize>();
                if self.record_count() + fields.len() > BATCH_LEN_MAX || bytes > BATCH_BYTES_MAX / 4 {
                    later.push(one.clone());
                    continue;
                }
                let delete = async {
                    let mut batch = Batch::new();
                    for field in fields {
                        batch.push(Mutation::delete(&field.key));
                        self.remember(field.key, Some(field.record), false)?;
                    }
                    self.stage(batch).await
                };
                self.probe(delete).await?;
            }
        }
        Ok(later)
    }

    /// Enters generations in the registry. A failure is ignored, because a deletion must not depend on the registry's shard.
    pub(super) async fn register_dropped(&self, dropped: &[Dropped]) {
        let generations: Vec<Generation> =
            dropped.iter().filter_map(|(key, prefix)| Some((key.clone(), generation_in(prefix)?))).collect();
        if generations.is_empty() {
            return;
        }
        let registered = Registration::new(&self.table, self.registry(), self.own_ms, generations, true);
        if let Err(failure) = registered.await {
            tracing::debug!(reason = %failure.0, "failed to tell the collector about the fields of a deleted hash");
        }
    }

    /// Removes generations after the commit, and then their entries in the registry.
    pub(super) async fn remove_dropped(&self, dropped: Vec<Dropped>) {
        let remove = |(key, prefix): Dropped| async move {
            let entry = generation_in(&prefix).map(unregister);
            let removed = async {
                self.until_applied(vec![key.clone()]).await?;
                self.table.drop_fields(key, prefix).await?;
                self.registry().write_each(entry.into_iter().collect()).await
            };
            if let Err(failure) = removed.await {
                tracing::debug!(reason = %failure.0, "the fields of a deleted hash are left to the collector");
            }
        };
        futures::stream::iter(dropped).for_each_concurrent(AT_ONCE, remove).await;
    }
}
