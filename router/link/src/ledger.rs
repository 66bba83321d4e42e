//! Writes the changes of another site together with the link's progress.
//!
//! If each shard's part of a group is consistent alone, one command writes it and advances the shard's mark. Otherwise every
//! command makes its shard's mark unsettled, and the marks advance when all commands have been applied. The sequence
//! numbers of the marks count such groups, so that a reader can tell whether one was written during its read.
//!
//! ## Marks
//!
//! Each shard keeps a *mark* for every other site in its replicated state. The mark names that site's history, and has the
//! positions and the watermark up to which the shard holds it. It changes in the same log entry as the records, so a forced
//! recovery rolls back both, and the link reads the lost changes again. Splits, merges and snapshots carry it along.
//!
//! - A stream first *claims* the marks with a random id, and the shards refuse every other writer. A recovery cancels the
//!   claim.
//! - The marks of shards that receive nothing advance every 30 seconds, or every 3 seconds in an active link.
//! - Cluster control records a forced recovery in the link before it begins, so link processes discard what they remember.
//!
//! A link without marks takes its cursor over from the system table of old releases (`bookmarks.rs`).
//!
//! ## Whole reads and restores
//!
//! A link process sets a bit in the sequence of a mark after its first complete group, and a claim clears it. Shards
//! therefore report no state during a copy or a repair. A process that continues the same history sets the bit again at once.
//!
//! Before a backup follower saves a file, it asks all shards twice, and records their latest changes if the states are equal.
//! A restore with `--as-received` ends at the last such positions before its time.

use crate::collections::phases;
use crate::site::{Linked, Site, advance_watermark_ms};
use crate::staging::{Group, Reached};
use crate::{Error, Result, bookmarks};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{LinkBookmark, LinkRecord, SiteRecord};
use undb_sdk::{ChangeCursor, ErrorCode, Table};
use undb_types::{
    KeyRange, LinkMark, LinkMarks, MarkStep, MarkUpdate, RelayedVersions, Replicated, Replication,
};

/// The marks of shards that receive nothing advance this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// At an active site, clients also consult the marks in order to read their own writes.
const ACTIVE_REFRESH_INTERVAL: Duration = Duration::from_secs(3);
const FENCE_RETRY: Duration = Duration::from_millis(100);
/// The shards get a new fence within about this many attempts.
const FENCE_ATTEMPTS: u32 = 50;
/// A large group is written in parts of this size, so that the stores are not flooded.
const WRITE_BYTES: usize = 8 << 20;

pub(crate) const TOO_OLD: &str =
    "it has sent a write that is older than the deletes which this site remembers";

/// Returns what holds for all shards of a table.
pub(crate) async fn table_marks(table: &Table) -> Result<LinkMarks> {
    let mut shards = table.link_marks().await?.into_iter();
    let mut all = shards.next().unwrap_or_default();
    shards.for_each(|marks| all.merge(&marks));
    Ok(all)
}

/// Returns the cursor of a mark. Its history ends with a cursor without positions, which names the other site's table.
pub(crate) fn cursor_of(mark: &LinkMark) -> Option<ChangeCursor> {
    let mut cursor: ChangeCursor = str::from_utf8(&mark.history).ok()?.rsplit('/').next()?.parse().ok()?;
    mark.positions.spans().for_each(|(range, position)| cursor.rewind(&range, position));
    Some(cursor)
}

/// Repeats a write for a while if shards do not have the link's fence yet.
pub(crate) async fn with_fence<T, F: Future<Output = undb_sdk::Result<T>>>(
    write: impl Fn() -> F,
) -> Result<T> {
    let mut attempts = 1;
    loop {
        match write().await {
            Err(error) if error.code() == ErrorCode::Conflict && attempts < FENCE_ATTEMPTS => attempts += 1,
            written => return Ok(written?),
        }
        tokio::time::sleep(FENCE_RETRY).await;
    }
}

/// Becomes the only writer of a site's marks, and returns the update that did so. `joined_ms` is from that site's record, or 0.
pub(crate) async fn claim(table: &Table, site: u8, fence: u64, joined_ms: u64) -> Result<MarkUpdate> {
    let mark =
        LinkMark { writer: rand::random::<u64>().max(1), watermark_ms: joined_ms, ..LinkMark::default() };
    let update = MarkUpdate { site, step: MarkStep::Claim, fence, range: KeyRange::all(), mark };
    with_fence(|| table.mark_shards(table.shard_ranges(), &update)).await?;
    Ok(update)
}

/// Replaces a site's mark in every shard.
pub(crate) async fn replace_mark(table: &Table, site: u8, fence: u64, mark: LinkMark) -> Result<()> {
    let claimed = claim(table, site, fence, 0).await?;
    let mark = LinkMark { writer: claimed.mark.writer, sequence: 1, ..mark };
    Ok(table
        .mark_shards(table.shard_ranges(), &MarkUpdate { step: MarkStep::Advance, mark, ..claimed })
        .await?)
}

/// The record of how much this site holds of one other site's changes.
pub(crate) struct Ledger {
    linked: Arc<Linked>,
    table: Table,
    peer: u8,
    peer_joined_ms: u64,
    /// The last update of the marks.
    update: MarkUpdate,
    /// When the progress was last recorded for all shards. `None` makes the next group do so.
    refreshed: Option<Instant>,
    /// What has been written.
    pub reached: Option<Reached>,
    pub is_unsettled: bool,
}

impl Ledger {
    /// Takes over the record from any other process.
    pub async fn open(site: &Site, linked: Arc<Linked>, table: Table, other: &LinkRecord) -> Result<Self> {
        let (peer, peer_joined_ms) = (other.site as u8, other.joined_ms);
        let is_vouched_for = |marks: &LinkMarks| {
            marks
                .sites
                .get(&peer)
                .is_some_and(|mark| mark.writer != 0 && mark.sequence & LinkMark::COUNTS_GROUPS != 0)
        };
        let was_whole = table.link_marks().await?.iter().all(is_vouched_for);
        let update = claim(&table, peer, linked.record.fence, peer_joined_ms).await?;
        let mut ledger = Self {
            linked,
            table,
            peer,
            peer_joined_ms,
            update,
            refreshed: None,
            reached: None,
            is_unsettled: false,
        };
        ledger.read_marks().await?;
        // The same history continues, so whole reads need not wait for the other site, which may be unreachable.
        if was_whole && ledger.linked.is_ready() && ledger.watermark_ms() > 0 && !ledger.is_unsettled {
            ledger.update.mark.sequence |= LinkMark::COUNTS_GROUPS;
            let update = ledger.next_update(None, false);
            ledger.table.mark_shards(ledger.table.shard_ranges(), &update).await?;
        }
        if ledger.reached.is_none() && ledger.linked.record.recovered_ms == 0 {
            let bookmark = bookmarks::load(site, &ledger.linked, peer).await?;
            let LinkBookmark { cursor, watermark_ms, broken, .. } =
                bookmark.filter(|bookmark| bookmark.peer_joined_ms == peer_joined_ms).unwrap_or_default();
            if !broken.is_empty() {
                return Err(Error::Broken(broken));
            }
            ledger.reached = cursor.parse().ok().map(|cursor| Reached { cursor, watermark_ms });
        }
        Ok(ledger)
    }

    /// Names the history that is being read. A repair at either site begins a new one.
    fn history(&self) -> String {
        format!(
            "{:x}/{}/{}/",
            self.linked.record.origin, self.peer_joined_ms, self.linked.record.read_from_ms
        )
    }

    async fn read_marks(&mut self) -> Result<()> {
        let own = &self.linked.record;
        let mark = table_marks(&self.table).await?.sites.remove(&self.peer).unwrap_or_default();
        let cursor = cursor_of(&mark).filter(|_| mark.history.starts_with(self.history().as_bytes()));
        let is_needed = self.linked.is_ready() && !self.linked.needs_nothing_of(self.peer);
        if is_needed && cursor.is_some() && mark.is_broken {
            return Err(Error::Broken(TOO_OLD.into()));
        }
        if is_needed && cursor.is_none() && own.recovered_ms > own.read_from_ms.max(self.peer_joined_ms) {
            return Err(Error::Broken(
                "a shard at this site was recovered by force, and it is unknown which changes it lacks"
                    .into(),
            ));
        }
        self.reached = cursor.map(|cursor| Reached { cursor, watermark_ms: mark.watermark_ms });
        self.is_unsettled = mark.is_unsettled;
        Ok(())
    }

    pub fn watermark_ms(&self) -> u64 {
        self.reached.as_ref().map_or(0, |reached| reached.watermark_ms)
    }

    /// Returns true until the first copy has been consistent once. Until then the link's stage keeps the site from taking over.
    pub fn is_first_copy(&self) -> bool {
        !self.linked.is_ready() && self.watermark_ms() == 0
    }

    /// Makes the following writes record that they contain relayed records up to these versions.
    pub fn note_relayed(&mut self, relayed: RelayedVersions) {
        self.update.mark.relayed = self.update.mark.relayed.highest(relayed);
    }

    /// Writes a group, of which `latest` has the last change of each key in key order. Returns the version and the outcome of each.
    /// `is_fragile` says that a part of the group would be an inconsistent state. After an error, the same call can be repeated.
    pub async fn write(
        &mut self,
        group: &Group,
        latest: &[SiteRecord],
        is_fragile: bool,
    ) -> Result<Vec<(u64, Replicated)>> {
        let mut reached = group.reached.clone().or_else(|| self.reached.clone());
        if let Some(reached) = &mut reached {
            let is_withheld = !group.is_complete && self.watermark_ms() == 0;
            reached.watermark_ms =
                if is_withheld { 0 } else { advance_watermark_ms(self.watermark_ms(), reached.watermark_ms) };
        }
        let is_fragile = is_fragile && !self.is_first_copy();
        if group.is_complete && (self.is_unsettled || self.watermark_ms() == 0) {
            self.refreshed = None;
        }
        let (outcomes, mut begun) =
            match self.write_at_once(group, latest, reached.as_ref(), is_fragile).await? {
                Some(outcomes) => (outcomes, Vec::new()),
                None => self.write_in_parts(latest, is_fragile).await?,
            };
        let interval = if self.linked.record.is_active { ACTIVE_REFRESH_INTERVAL } else { REFRESH_INTERVAL };
        let is_due = reached.is_some() && self.refreshed.is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            begun = self.table.shard_ranges();
        }
        let is_unsettled = self.is_unsettled && !group.is_complete;
        if !begun.is_empty() && reached.is_some() {
            let update = self.next_update(reached.as_ref(), is_unsettled);
            self.table.mark_shards(begun, &update).await?;
        }
        (self.reached, self.is_unsettled) = (reached, is_unsettled);
        if is_due {
            self.refreshed = Some(Instant::now());
        }
        Ok(outcomes)
    }

    fn rule(&self) -> Replication {
        if self.linked.is_ready() { Replication::Follow } else { Replication::Copy }
    }

    /// Returns `None` if the group needs more than one round of writes.
    async fn write_at_once(
        &mut self,
        group: &Group,
        latest: &[SiteRecord],
        reached: Option<&Reached>,
        is_fragile: bool,
    ) -> Result<Option<Vec<(u64, Replicated)>>> {
        let may_try = !latest.is_empty() && group.is_complete && !self.is_unsettled;
        let Some(reached) = reached.filter(|_| may_try) else { return Ok(None) };
        let Some(commands) = self.table.replication_commands(latest) else { return Ok(None) };
        // The records of one write share their position, and their shard's position in the cursor.
        let mut writes = HashMap::new();
        let stays_together = |record: &SiteRecord| {
            let command = commands.partition_point(|command| latest[command.start].key <= record.key);
            *writes.entry((record.position, reached.cursor.positions().get(&record.key))).or_insert(command)
                == command
        };
        if is_fragile
            && commands.len() > 1
            && !(group.is_divisible && group.records.iter().all(stays_together))
        {
            return Ok(None);
        }
        let update = self.next_update(Some(reached), false);
        match self.replicate(latest, &update).await {
            Err(Error::Cluster(error)) if error.code() == ErrorCode::Splitting => Ok(None),
            written => Ok(Some(written?.0)),
        }
    }

    /// Returns the outcomes, and the shards whose marks have yet to advance.
    async fn write_in_parts(
        &mut self,
        latest: &[SiteRecord],
        is_fragile: bool,
    ) -> Result<(Vec<(u64, Replicated)>, Vec<KeyRange>)> {
        self.is_unsettled |= is_fragile;
        if is_fragile {
            self.update.mark.sequence += LinkMark::GROUP_STEP;
        }
        let (update, mut outcomes, mut begun) =
            (self.next_update(None, self.is_unsettled), Vec::new(), Vec::new());
        for phase in phases(latest.to_vec()) {
            let mut bytes = 0;
            let ends_part = |record: &SiteRecord| {
                bytes = if bytes >= WRITE_BYTES { 0 } else { bytes } + crate::records::bytes_of(record);
                bytes >= WRITE_BYTES
            };
            for part in phase.split_inclusive(ends_part).collect::<Vec<_>>() {
                let written = self.replicate(part, &update).await?;
                outcomes.extend(written.0);
                begun.extend(written.1);
            }
        }
        begun.sort_by(|a: &KeyRange, b| a.start.cmp(&b.start));
        begun.dedup();
        Ok((outcomes, begun))
    }

    async fn replicate(
        &self,
        records: &[SiteRecord],
        update: &MarkUpdate,
    ) -> Result<(Vec<(u64, Replicated)>, Vec<KeyRange>)> {
        // The claim has already waited for the fence.
        let written =
            self.table.replicate_marked(records, self.linked.record.fence, self.rule(), Some(update)).await?;
        Ok((records.iter().map(|record| record.version).zip(written.outcomes).collect(), written.shards))
    }

    /// Returns an update that advances the marks, or without `reached` one that leaves their progress as it is.
    fn next_update(&mut self, reached: Option<&Reached>, is_unsettled: bool) -> MarkUpdate {
        let history = self.history();
        let last = &mut self.update;
        last.mark.sequence += 1;
        if !is_unsettled && reached.is_some_and(|reached| reached.watermark_ms > 0) {
            last.mark.sequence |= LinkMark::COUNTS_GROUPS;
        }
        let mut update = MarkUpdate { step: MarkStep::Begin, ..last.clone() };
        update.mark.is_unsettled = is_unsettled;
        if let Some(Reached { cursor, watermark_ms }) = reached {
            let mut source = cursor.clone();
            source.rewind(&KeyRange::all(), 0);
            (update.step, update.mark.history) = (MarkStep::Advance, format!("{history}{source}").into());
            (update.mark.positions, update.mark.watermark_ms) = (cursor.positions().clone(), *watermark_ms);
        }
        update
    }
}
