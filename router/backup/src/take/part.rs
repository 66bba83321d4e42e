//! One range of a table, from the view of its shard into chunks. An attempt that fails leaves only objects that nothing names.

use super::Taking;
use crate::chunk::{Cut, Cutter, bytes_of};
use crate::format::{Body, Chunk, LinkCopy, List, Part, Size, TableHead, hex};
use crate::pace::{Pacer, on_thread};
use crate::patch::Patch;
use crate::place::parts_path;
use crate::read::{self, CHUNKS_MAX};
use crate::{Error, Result};
use futures::{TryStreamExt, stream};
use std::sync::Once;
use std::time::{Duration, Instant};
use undb_sdk::{BulkRecord, ErrorCode, Export, Table};
use undb_types::KeyRange;

/// A patch has all changes since its base, so it grows with each backup. Beyond this part of its chunk, that becomes the base.
const PATCH_PART_MAX: usize = 4;
/// How long one request waits in a store's queue of exports.
const QUEUE_REQUEST_MS: u32 = 120_000;
/// A store ends every view within eight hours, so a queue that has not moved for this long is a failure.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(9 * 3600);
/// Stores of older releases have no queue, and refuse at once.
const QUEUE_PAUSE: Duration = Duration::from_millis(200);

/// One table of a backup that runs.
pub(super) struct Reading<'a> {
    taking: &'a Taking<'a>,
    wanted: &'a TableHead,
    table: &'a Table,
    parent: &'a [Part],
    link_copy: Option<LinkCopy>,
    warns: Once,
}

impl<'a> Reading<'a> {
    pub fn new(
        taking: &'a Taking<'a>,
        wanted: &'a TableHead,
        table: &'a Table,
        parent: &'a [Part],
        link_copy: Option<LinkCopy>,
    ) -> Self {
        Self { taking, wanted, table, parent, link_copy, warns: Once::new() }
    }

    /// Parts that have these keys: several where the shard has been split.
    pub async fn all_of(&self, mut rest: KeyRange) -> Result<Vec<Part>> {
        let pacer = &self.taking.pacer;
        let (_turn, mut parts) = (pacer.turn().await, Vec::new());
        loop {
            let part = pacer.patiently(|| self.attempt(&rest)).await?;
            let (name, shard, records) = (&self.wanted.name, part.shard_id, part.size.records);
            pacer.say(format!("table {name}, shard {shard}: {records} records are backed up"));
            rest.start = part.end.clone();
            parts.push(part);
            if rest.start == rest.end {
                return Ok(parts);
            }
        }
    }

    /// Waits while other exports have all of the store's views. That wait does not count as a failure.
    async fn export(&self, wanted: &KeyRange) -> undb_sdk::Result<Export> {
        let (began, mut wait_ms) = (Instant::now(), 0);
        loop {
            match self.table.export_queued(wanted, wait_ms).await {
                Err(error) if error.code() == ErrorCode::ServerBusy && began.elapsed() < QUEUE_WAIT_MAX => {
                    if std::mem::replace(&mut wait_ms, QUEUE_REQUEST_MS) == 0 {
                        self.taking.pacer.say(format!("table {} is queued: {error}", self.wanted.name));
                    }
                    tokio::time::sleep(QUEUE_PAUSE).await;
                }
                other => return other,
            }
        }
    }

    async fn attempt(&self, wanted: &KeyRange) -> Result<Part> {
        let Taking { place, head, pacer, .. } = self.taking;
        // Before the view, which should live no longer than it must.
        let earlier = read::chunks_in(place, self.parent, wanted).await;
        let earlier = self.taking.unless_damaged(earlier)?.unwrap_or_default();
        let export = self.taking.explained(self.wanted, self.export(wanted).await).await?;
        // After it: the name may have gone to a new table at any time before.
        if self.table.id() != self.wanted.table_id {
            return Err(Error::Cluster(undb_sdk::Error::TableNotFound { table: self.wanted.name.clone() }));
        }
        if export.is_encrypted && head.key.is_none() {
            let name = &self.wanted.name;
            self.warns.call_once(|| {
                pacer.warn(format!(
                    "table {name} is backed up IN THE CLEAR (unencrypted), although its stores are \
                     encrypted: see --encryption-key-file"
                ))
            });
        }
        let (range, shard_id, moment_ms) = (export.range.clone(), export.shard_id, export.moment_ms);
        let position = export.position;
        let source =
            Source { export, pacer, cutter: Cutter::new(head.chunk_bytes), page: Vec::new().into_iter() };
        let written = stream::try_unfold(source, Source::next_cut).map_ok(|cut| self.write(cut, &earlier));
        let chunks: Vec<Chunk> = written.try_buffered(CHUNKS_MAX).try_collect().await?;
        let size: Size = chunks.iter().map(|chunk| chunk.size).sum();
        let (list, bytes) = place.add(head, Body::of(&List { chunks })).await?;
        let size = Size { written_bytes: size.written_bytes + bytes, ..size };
        let part = Part {
            start: range.start,
            end: range.end,
            shard_id,
            moment_ms,
            size,
            list,
            position,
            link_copy: self.link_copy,
        };
        let body = Body::of(&part);
        place.write(head, &parts_path(&head.id, self.wanted.table_id).join(hex(&body.sum)), body).await?;
        Ok(part)
    }

    /// Which earlier chunk it is compared with decides only how much is written.
    async fn write(&self, cut: Cut, earlier: &[Chunk]) -> Result<Chunk> {
        let Cut { bytes, first_key, last_key, size } = cut;
        let before = earlier.get(earlier.partition_point(|chunk| chunk.last_key < first_key));
        let before = before.filter(|chunk| chunk.first_key <= last_key);
        let body = on_thread(move || Body::new(bytes)).await;
        let mut chunk = Chunk { first_key, last_key, size, sum: body.sum.clone(), ..Chunk::default() };
        let Taking { place, head, .. } = self.taking;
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
        let records = read::records(self.taking.place, before.clone()).await;
        Ok(self.taking.unless_damaged(records)?.is_some())
    }

    /// On the base of an earlier chunk; none: it is not worth it.
    async fn patch(&self, before: &Chunk, body: &Body) -> Result<Option<Body>> {
        let base = self.taking.place.object(&before.base).await;
        let Some(base) = self.taking.unless_damaged(base)? else { return Ok(None) };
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

/// Pages in, chunks out.
struct Source<'a> {
    export: Export,
    pacer: &'a Pacer<'a>,
    cutter: Cutter,
    page: std::vec::IntoIter<BulkRecord>,
}

impl Source<'_> {
    async fn next_cut(mut self) -> Result<Option<(Cut, Self)>> {
        loop {
            if let Some(cut) = self.page.find_map(|record| self.cutter.add(&record)) {
                return Ok(Some((cut, self)));
            }
            let Some(page) = self.export.next_page().await? else {
                let rest = self.cutter.rest();
                return Ok(rest.map(|cut| (cut, self)));
            };
            self.pacer.pass(page.iter().map(bytes_of).sum()).await;
            self.page = page.into_iter();
        }
    }
}
