//! One range of a table, from the view of its shard into chunks. An attempt that fails leaves only objects that nothing names.
//!
//! ## Reading from stores
//!
//! Each shard leader streams a snapshot that writes, splits, merges and elections do not affect. If the stream breaks, the
//! shard is read again from a newer snapshot. A backup records key ranges, not shards, and covers each key exactly once. At its
//! end, it applies the changes since each snapshot, up to a consistent cut.
//!
//! An open snapshot stops the store from deleting garbage. It also holds index memory (with `sled`, overwritten values too)
//! outside the memory budgets. A store therefore allows four snapshots, which any client can take; the log says who did.
//! Further backups wait for them in a queue. The store ends a snapshot after two idle minutes, when the disk fills up, or after
//! an hour (five minutes if the disk was already full). The last two periods apply to each 512 MiB of the shard, up to 4 GiB.

use super::Taking;
use crate::chunk::{Cut, Cutter, bytes_of};
use crate::format::{Body, Chunk, LinkCopy, List, Part, Size, TableHead, hex};
use crate::pace::Pacer;
use crate::place::parts_path;
use crate::read::{self, CHUNKS_MAX};
use crate::{Error, Result};
use futures::{TryStreamExt, stream};
use std::time::{Duration, Instant};
use undb_sdk::{BulkRecord, ErrorCode, Export, Table};
use undb_types::KeyRange;

/// How long one request waits in a store's queue of exports.
const QUEUE_REQUEST_MS: u32 = 120_000;
/// A store ends every view within eight hours, so a queue that has not moved for this long is a failure.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(9 * 3600);
/// The pause after a store has refused an export.
const QUEUE_PAUSE: Duration = Duration::from_millis(200);

/// One table of a backup that runs.
pub(super) struct Reading<'a> {
    taking: &'a Taking<'a>,
    wanted: &'a TableHead,
    table: &'a Table,
    parent: &'a [Part],
    link_copy: Option<LinkCopy>,
}

impl<'a> Reading<'a> {
    pub fn new(
        taking: &'a Taking<'a>,
        wanted: &'a TableHead,
        table: &'a Table,
        parent: &'a [Part],
        link_copy: Option<LinkCopy>,
    ) -> Self {
        Self { taking, wanted, table, parent, link_copy }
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
        let earlier = pacer.unless_damaged(earlier)?.unwrap_or_default();
        let mut export = self.taking.explained(self.wanted, self.export(wanted).await).await?;
        // A backup of a single shard needs no lease, unless that shard has been split or has unfinished transactions.
        let needs_changes = self.link_copy.is_none() && (export.has_locks || export.range != KeyRange::all());
        if needs_changes && !self.taking.leases.has(self.table) {
            drop(export);
            self.taking.leases.start(self.table).await;
            export = self.taking.explained(self.wanted, self.export(wanted).await).await?;
        }
        // After it: the name may have gone to a new table at any time before.
        if self.table.id() != self.wanted.table_id {
            return Err(Error::Cluster(undb_sdk::Error::TableNotFound { table: self.wanted.name.clone() }));
        }
        // The table may have moved since the backup began, or only some of its stores are encrypted.
        if export.is_encrypted {
            place.admit_encrypted_table(&self.wanted.name)?;
        }
        let (range, shard_id, moment_ms) = (export.range.clone(), export.shard_id, export.moment_ms);
        let (position, leased_position) =
            if export.is_leased { (0, export.position) } else { (export.position, 0) };
        let (is_unlocked, writer) = (!export.has_locks, self.taking.chunk_writer());
        let source =
            Source { export, pacer, cutter: Cutter::new(head.chunk_bytes), page: Vec::new().into_iter() };
        let written = stream::try_unfold(source, Source::next_cut).map_ok(|cut| writer.write(cut, &earlier));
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
            leased_position,
            is_unlocked,
        };
        let body = Body::of(&part);
        place.write(head, &parts_path(&head.id, self.wanted.table_id).join(hex(&body.sum)), body).await?;
        Ok(part)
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
