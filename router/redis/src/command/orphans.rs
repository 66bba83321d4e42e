//! Fields whose hash has lost its header, through a put or delete of an SDK or through an interrupted command of an earlier release.

use super::Context;
use super::model::{FIRST_GENERATION_WRITTEN_AHEAD, Hash, KIND_FIELD, KIND_HASH, any_field, generation_in};
use crate::Failure;
use crate::collection::register;
use crate::keyspace::{Fields, Found};
use bytes::Bytes;
use undb_sdk::{Expect, Mutation};

/// Returns the generation of a field, unless only the collector may take the field for garbage.
fn generation_of(found: &Found) -> Option<u64> {
    // Another record is none of ours, because somebody may use the table through an SDK too.
    let is_field = found.record.kind == KIND_FIELD && found.key.sort.starts_with(&any_field());
    generation_in(&found.key.sort)
        .filter(|generation| is_field && *generation < FIRST_GENERATION_WRITTEN_AHEAD)
}

impl Context {
    /// Removes the fields under a key that do not belong to its present hash.
    ///
    /// IMPORTANT: a generation is seen among the fields before the header is read. It is never used again, so if the header does
    /// not name it then, it is dead for ever. The other way round, the fields of a hash made in between would be lost.
    pub async fn drop_unused_fields(&self, key: &Bytes) -> Result<(), Failure> {
        let mut from = None;
        loop {
            let asked = Fields { hash: key.clone(), prefix: any_field(), from, values: false };
            let (found, _) = self.keys.fields(asked, 1).await?;
            let Some(generation) = found.first().and_then(generation_of) else { return Ok(()) };
            let present = self.clone().at_primary_if(true).hash_at(key).await?;
            if present.is_none_or(|hash| hash.generation != generation) {
                self.keys.drop_fields(key.clone(), Hash::empty(generation).prefix()).await?;
            }
            from = Some(Hash::empty(generation + 1).prefix());
        }
    }

    /// Enters the fields that follow no header in a page of a walk in the collector's registry. The walk removes nothing itself,
    /// because a tool that copies records may be about to write the header. The collector waits, and reads the header again.
    pub(super) fn register_orphans(&self, page: &[Found], is_first_page: bool) {
        let first = page.first().filter(|_| is_first_page);
        let later = page.windows(2).filter_map(|pair| {
            let (before, found) = (&pair[0], &pair[1]);
            let is_other_type = before.key.sort.is_empty() && before.record.kind != KIND_HASH;
            (before.key.hash != found.key.hash || is_other_type).then_some(found)
        });
        let entry = |found: &Found| {
            let entry = register(&found.key.hash, generation_of(found)?, self.whole.now_ms()?);
            // An entry that every walk renewed would never become old enough.
            Some(entry.when(Expect::Absent).overdrawing())
        };
        let entries: Vec<Mutation> = first.into_iter().chain(later).filter_map(entry).collect();
        if entries.is_empty() {
            return;
        }
        let Ok(guard) = self.collections.registering_orphans.clone().try_lock_owned() else { return };
        let whole = self.whole.clone();
        // Detached: a read must not wait for a write, and a later walk finds the same fields again.
        tokio::spawn(async move {
            if let Err(failure) = whole.write_each(entries).await {
                tracing::debug!(reason = %failure.0, "failed to tell the collector about fields without a header");
            }
            drop(guard);
        });
    }
}
