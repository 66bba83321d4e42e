//! Writes chunks, as references to earlier ones, as patches or in full, and applies later changes to the chunks of a part.
//!
//! ## Incremental backups
//!
//! Records are divided into chunks of about 1 MiB, at boundaries chosen by key hashes. An unchanged chunk is only referenced. A
//! changed chunk is written as one cumulative patch on its base, or in full if the patch would exceed a quarter of it.
//!
//! **An incremental backup saves space and uploads, but not reads**: it reads the whole table and the whole previous backup. In
//! return, there are no backup chains. Each backup lists all its files, at most two per chunk, and can be restored or deleted
//! independently.
//!
//! A backup completes only after all its files, including shared ones, have been read back. It rewrites missing or corrupted
//! files with a warning, but earlier backups stay damaged. `--full` shares no files.

use crate::changes::Sorted;
use crate::chunk::{Cut, Cutter};
use crate::format::{Body, Chunk, Head, List, Part, Size};
use crate::pace::{Pacer, on_thread};
use crate::patch::Patch;
use crate::read::{self, CHUNKS_MAX};
use crate::{Place, Result};
use futures::{StreamExt, TryStreamExt, stream};
use std::pin::pin;
use undb_types::KeyRange;

/// A patch has all changes since its base, so it grows with each backup. Beyond this part of its chunk, that becomes the base.
const PATCH_PART_MAX: usize = 4;

/// Writes into the folder of one backup.
#[derive(Clone, Copy)]
pub(super) struct ChunkWriter<'a> {
    pub place: &'a Place,
    pub head: &'a Head,
    pub pacer: &'a Pacer<'a>,
}

impl ChunkWriter<'_> {
    /// Returns a part as it is after the changes before `cut_ms`. Only the chunks that they touch are read and replaced.
    pub async fn apply(&self, part: Part, changes: &Sorted, cut_ms: u64) -> Result<Part> {
        if !changes.touches(&part.range())? {
            return Ok(part);
        }
        let before = read::chunks(self.place, &part).await?;
        // A chunk takes the new keys up to the next chunk. A part without chunks is one range.
        let rewritten = stream::iter(0..before.len().max(1)).map(|at| {
            let start = if at == 0 { &part.start } else { &before[at].first_key };
            let end = before.get(at + 1).map_or(&part.end, |next| &next.first_key);
            self.apply_to_range(KeyRange { start: start.clone(), end: end.clone() }, before.get(at), changes)
        });
        let chunks: Vec<Chunk> = rewritten.buffered(CHUNKS_MAX).try_concat().await?;
        let size: Size = chunks.iter().map(|chunk| chunk.size).sum();
        let (list, bytes) = self.place.add(self.head, Body::of(&List { chunks })).await?;
        let size = Size { written_bytes: size.written_bytes + bytes, ..size };
        // The position stays: a restore to a later time repeats these changes, which does no harm.
        Ok(Part { size, list, moment_ms: part.moment_ms.max(cut_ms - 1), ..part })
    }

    async fn apply_to_range(
        &self,
        range: KeyRange,
        before: Option<&Chunk>,
        changes: &Sorted,
    ) -> Result<Vec<Chunk>> {
        if !changes.touches(&range)? {
            return Ok(before.cloned().into_iter().collect());
        }
        let earlier = before.map(std::slice::from_ref).unwrap_or_default();
        let mut pages = pin!(changes.apply(range, read::records_of(self.place, earlier.to_vec()))?);
        let (mut cutter, mut chunks) = (Cutter::new(self.head.chunk_bytes), Vec::new());
        while let Some(page) = pages.try_next().await? {
            for cut in page.iter().filter_map(|record| cutter.add(record)) {
                chunks.push(self.write(cut, earlier).await?);
            }
        }
        if let Some(cut) = cutter.rest() {
            chunks.push(self.write(cut, earlier).await?);
        }
        if let (Some(first), Some(before)) = (chunks.first_mut(), before) {
            first.size.written_bytes += before.size.written_bytes;
        }
        Ok(chunks)
    }

    /// Which earlier chunk it is compared with decides only how much is written.
    pub async fn write(&self, cut: Cut, earlier: &[Chunk]) -> Result<Chunk> {
        let Cut { bytes, first_key, last_key, size } = cut;
        let before = earlier.get(earlier.partition_point(|chunk| chunk.last_key < first_key));
        let before = before.filter(|chunk| chunk.first_key <= last_key);
        let body = on_thread(move || Body::new(bytes)).await;
        let mut chunk = Chunk { first_key, last_key, size, sum: body.sum.clone(), ..Chunk::default() };
        let Self { place, head, .. } = self;
        if let Some(before) = before {
            if before.sum == body.sum && self.is_good(before).await? {
                return Ok(Chunk { base: before.base.clone(), patch: before.patch.clone(), ..chunk });
            }
            if let Some(patch) = self.patch(before, &body).await? {
                let (link, bytes) = place.add(head, patch).await?;
                chunk.size.written_bytes = bytes;
                return Ok(Chunk { base: before.base.clone(), patch: Some(link), ..chunk });
            }
        }
        (chunk.base, chunk.size.written_bytes) = place.add(head, body).await?;
        Ok(chunk)
    }

    /// As a restore reads it. Else one rotten file would be in every backup from here on.
    async fn is_good(&self, before: &Chunk) -> Result<bool> {
        let records = read::records(self.place, before.clone()).await;
        Ok(self.pacer.unless_damaged(records)?.is_some())
    }

    /// On the base of an earlier chunk; none: it is not worth it.
    async fn patch(&self, before: &Chunk, body: &Body) -> Result<Option<Body>> {
        let base = self.place.object(&before.base).await;
        let Some(base) = self.pacer.unless_damaged(base)? else { return Ok(None) };
        let bytes = body.bytes.clone();
        let patch = on_thread(move || {
            // Tried at once: a fault here would else show only when the records are needed.
            let gives_chunk =
                |patch: &Patch| patch.apply(&base.bytes).is_some_and(|chunk| chunk[..] == bytes[..]);
            Patch::between(&base.bytes, &bytes).filter(gives_chunk).map(|patch| Body::of(&patch))
        });
        Ok(patch.await.filter(|patch| patch.bytes.len() * PATCH_PART_MAX <= body.bytes.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Pace;
    use crate::changes::sorted_of;
    use bytes::Bytes;
    use object_store::memory::InMemory;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::BTreeMap;
    use std::sync::Arc;

    #[tokio::test]
    async fn a_part_gets_exactly_its_changes_and_keeps_the_chunks_that_they_do_not_touch() {
        let (place, pace) = (Place::of(Arc::new(InMemory::new()), "memory"), Pace::default());
        let head = Head { id: crate::format::new_id(0, 0), chunk_bytes: 512, ..Head::default() };
        let pacer = Pacer::new(&pace);
        let writer = ChunkWriter { place: &place, head: &head, pacer: &pacer };
        let (list, _) = place.add(&head, Body::of(&List::default())).await.expect("written");
        let key = |n: u32| Bytes::from(format!("{n:04}"));
        let mut part = Part { start: key(100), end: key(900), list, ..Part::default() };
        let (mut random, mut model, mut before) = (StdRng::seed_from_u64(1), BTreeMap::new(), Vec::new());
        // The number of changes, and the percentage of deletes among them.
        for (round, (count, deletes)) in
            (1..).zip([(900, 0), (3, 0), (3, 100), (300, 50), (3000, 100), (20, 0)])
        {
            let value = Bytes::from(vec![round as u8; 30]);
            let change = |_| {
                (
                    key(random.random_range(0..1000)),
                    (random.random_range(0..100) >= deletes).then(|| value.clone()),
                )
            };
            let changes: Vec<_> = (0..count).map(change).collect();
            model.extend(changes.iter().filter(|(key, _)| part.range().contains(key)).cloned());
            part = writer.apply(part, &sorted_of(changes), round + 1).await.expect("applied");

            let chunks = read::chunks(&place, &part).await.expect("a valid list");
            let records = read::records_of(&place, chunks.clone()).try_concat().await.expect("valid chunks");
            model.retain(|_, value: &mut Option<Bytes>| value.is_some());
            assert!(
                records.into_iter().map(|record| (record.key, Some(record.value))).eq(model.clone()),
                "round {round}"
            );
            let replaced = before.iter().filter(|chunk| !chunks.contains(chunk)).count();
            assert!(
                replaced <= count && (count < 20 || part.moment_ms == round),
                "round {round}: {replaced}"
            );
            before = chunks;
        }
    }
}
