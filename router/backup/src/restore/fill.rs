//! Puts the records of a backup into a table, whatever shards either has.
//!
//! An empty shard gets its own by a bulk load, all or none. One that is not (the answer to a load was lost, or it was merged with one
//! that had been loaded) is compared, and gets what it lacks through its log, each record only if it is absent. A record that is not
//! the backup's ends everything.

use crate::changes::Sorted;
use crate::chunk::bytes_of;
use crate::format::Part;
use crate::pace::Pacer;
use crate::{Error, Place, Result, read};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use std::pin::pin;
use std::time::Duration;
use undb_sdk::{BulkRecord, ErrorCode, Expiry, Key, Loader, PutOptions, Scan, Table, WriteOutcome};
use undb_types::{KeyRange, decode_key};

/// Under way at once: each has a condition, and so is a request of its own.
const PUTS_MAX: usize = 256;
const HAS_RECORDS: &str = "has records, and a restore overwrites nothing. Restore under another name with \
                           --as, or delete the table first. To continue an interrupted restore of this backup, \
                           add --resume";
const HAS_OTHERS: &str = "has records that are not from this backup; they are kept, and the table is NOT \
                          fully restored. Restore under another name with --as";
const IS_IN_USE: &str = "has records and no unfinished restore, so resuming would bring back records that were \
                         deleted. Restore under another name with --as, or name only the other tables with --table";

/// What has become of the records of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// By this call.
    pub written: u64,
    /// Of the keys and values of these.
    pub written_bytes: u64,
    /// They were there.
    pub found: u64,
    /// Since the backup; they are left out.
    pub expired: u64,
}

impl Tally {
    /// All of them.
    pub fn records(&self) -> u64 {
        self.written + self.found + self.expired
    }

    fn and(self, other: Tally) -> Tally {
        Tally {
            written: self.written + other.written,
            written_bytes: self.written_bytes + other.written_bytes,
            found: self.found + other.found,
            expired: self.expired + other.expired,
        }
    }

    fn count_written(&mut self, record: &BulkRecord) {
        self.written += 1;
        self.written_bytes += bytes_of(record);
    }
}

/// What is still to do.
#[derive(Default)]
pub(super) struct Left {
    ranges: Vec<KeyRange>,
    /// Of all other keys.
    tally: Tally,
}

/// What a walk does about records that the table lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lacking {
    AreCounted,
    AreWritten,
}

/// One table and its backup.
pub(super) struct Filling<'a> {
    pub place: &'a Place,
    pub pacer: &'a Pacer<'a>,
    pub table: &'a Table,
    pub parts: &'a [Part],
    /// The changes that lead from the backup to the wanted time.
    pub changes: Option<&'a Sorted>,
}

impl Filling<'_> {
    /// Refuses a table with any record.
    pub async fn check_empty(&self) -> Result<Left> {
        if !self.pacer.patiently(|| self.is_empty(KeyRange::all())).await? {
            return Err(self.occupied(HAS_RECORDS));
        }
        Ok(Left { ranges: self.table.shard_ranges(), tally: Tally::default() })
    }

    /// Refuses a table with any record that is not the backup's. Changes nothing.
    pub async fn compare(&self) -> Result<Left> {
        let looks = stream::iter(self.table.shard_ranges()).map(|range| self.compare_range(range));
        let (mut looks, mut left) = (looks.buffered(self.pacer.parallel), Left::default());
        while let Some((range, tally)) = looks.try_next().await? {
            match tally {
                Some(tally) => left.tally = left.tally.and(tally),
                None => left.ranges.push(range),
            }
        }
        Ok(left)
    }

    /// Checks a table that has no unfinished restore. Returns the tally if it equals the backup, and `None` if it is empty.
    pub async fn check_empty_or_equal(&self) -> Result<Option<Tally>> {
        if self.pacer.patiently(|| self.is_empty(KeyRange::all())).await? {
            return Ok(None);
        }
        let Left { ranges, mut tally } = self.compare().await?;
        for range in ranges {
            tally = tally.and(self.pacer.patiently(|| self.walk(&range, Lacking::AreCounted)).await?);
            if tally.written > 0 {
                return Err(self.occupied(IS_IN_USE));
            }
        }
        Ok(Some(tally))
    }

    /// With a tally if it lacks nothing.
    async fn compare_range(&self, range: KeyRange) -> Result<(KeyRange, Option<Tally>)> {
        let _turn = self.pacer.turn().await;
        if self.pacer.patiently(|| self.is_empty(range.clone())).await? {
            return Ok((range, None));
        }
        let tally = self.pacer.patiently(|| self.walk(&range, Lacking::AreCounted)).await?;
        Ok((range, (tally.written == 0).then_some(tally)))
    }

    pub async fn fill(&self, left: Left) -> Result<Tally> {
        let tallies = stream::iter(left.ranges).map(|range| self.fill_range(range));
        let tallies: Vec<Tally> = tallies.buffer_unordered(self.pacer.parallel).try_collect().await?;
        Ok(tallies.into_iter().fold(left.tally, Tally::and))
    }

    /// It was one shard, and may be several by now, or a part of one.
    async fn fill_range(&self, mut rest: KeyRange) -> Result<Tally> {
        let (_turn, mut all) = (self.pacer.turn().await, Tally::default());
        loop {
            let (range, tally) = self.pacer.patiently(|| self.attempt(&rest)).await?;
            (all, rest.start) = (all.and(tally), range.end);
            if rest.start == rest.end {
                return Ok(all);
            }
        }
    }

    /// At the shard that has the first key; says how far that reaches.
    async fn attempt(&self, wanted: &KeyRange) -> Result<(KeyRange, Tally)> {
        let loader = self.table.loader(&wanted.start).await?;
        let (shard, range) = (loader.shard_id(), wanted.intersect(loader.range()));
        let is_empty = self.is_empty(loader.range().clone()).await?;
        let loaded = if is_empty { self.load(loader, &range).await? } else { None };
        let tally = match loaded {
            Some(tally) => tally,
            None => self.walk(&range, Lacking::AreWritten).await?,
        };
        let (name, records) = (self.table.name(), tally.written + tally.found);
        self.pacer.say(format!("table {name}, shard {shard}: {records} records are restored"));
        Ok((range, tally))
    }

    /// None: the shard has records after all.
    async fn load(&self, mut loader: Loader, range: &KeyRange) -> Result<Option<Tally>> {
        let (mut chunks, mut tally) = (pin!(self.wanted(range).await?), Tally::default());
        while let Some(records) = chunks.try_next().await? {
            self.pacer.pass(records.iter().map(bytes_of).sum()).await;
            let now_ms = self.table.now_ms();
            for record in records {
                if has_expired(&record, self.parts, now_ms) {
                    tally.expired += 1;
                } else {
                    tally.count_written(&record);
                    loader.add(record).await?;
                }
            }
        }
        // What had no expiry gets none, whatever the table's default says.
        match loader.commit(Some(Duration::MAX)).await {
            Ok(()) => Ok(Some(tally)),
            Err(error) if error.code() == ErrorCode::AlreadyExists => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Through table and backup side by side. What the table lacks counts as written.
    async fn walk(&self, range: &KeyRange, lacking: Lacking) -> Result<Tally> {
        let (mut chunks, mut tally) = (pin!(self.wanted(range).await?), Tally::default());
        let mut scan = self.table.scan_encoded(range.clone());
        let mut there = self.next_of(&mut scan).await?;
        while let Some(records) = chunks.try_next().await? {
            self.pacer.pass(records.iter().map(bytes_of).sum()).await;
            let mut absent = Vec::new();
            for record in records {
                if there.as_ref() == Some(&record) {
                    tally.found += 1;
                    there = self.next_of(&mut scan).await?;
                } else if there.as_ref().is_some_and(|there| there.key <= record.key) {
                    return Err(self.occupied(HAS_OTHERS));
                } else if has_expired(&record, self.parts, self.table.now_ms()) {
                    tally.expired += 1;
                } else {
                    tally.count_written(&record);
                    absent.push(record);
                }
            }
            // They lie before `there`, so the scan does not meet them.
            if lacking == Lacking::AreWritten {
                for records in absent.chunks(PUTS_MAX) {
                    self.write(records).await?;
                }
            }
        }
        if there.is_some() { Err(self.occupied(HAS_OTHERS)) } else { Ok(tally) }
    }

    async fn write(&self, records: &[BulkRecord]) -> Result<()> {
        let mut puts = Vec::new();
        for BulkRecord { key, value, kind, expire_at_ms } in records.iter().cloned() {
            let (hash, sort) = decode_key(self.table.partitioning(), &key)
                .map_err(|error| Error::Damaged(error.to_string()))?;
            let expiry = if expire_at_ms == 0 { Expiry::Forever } else { Expiry::AtMs(expire_at_ms) };
            puts.push((Key::new(hash, sort), value, PutOptions::new().expiry(expiry).kind(kind).if_absent()));
        }
        let outcomes: Vec<WriteOutcome> =
            self.table.put_many(puts).await.into_iter().collect::<Result<_, _>>()?;
        if outcomes.iter().all(WriteOutcome::is_applied) {
            return Ok(());
        }
        // Perhaps by an attempt of ours that had no answer. The next one compares.
        let message = format!("table {} was written to during the restore", self.table.name());
        Err(Error::Cluster(undb_sdk::Error::Unavailable { code: ErrorCode::Unavailable, message }))
    }

    /// The records that the backup has in a range, a chunk at a time.
    async fn wanted(&self, range: &KeyRange) -> Result<impl Stream<Item = Result<Vec<BulkRecord>>>> {
        let (chunks, range) = (read::chunks_in(self.place, self.parts, range).await?, range.clone());
        let inside = range.clone();
        let records = read::records_of(self.place, chunks).map_ok(move |mut records| {
            records.retain(|record| inside.contains(&record.key));
            records
        });
        Ok(match self.changes {
            Some(changes) => changes.apply(range, records)?.left_stream(),
            None => records.right_stream(),
        })
    }

    async fn is_empty(&self, range: KeyRange) -> Result<bool> {
        Ok(self.table.scan_encoded(range).next().await?.is_none())
    }

    async fn next_of(&self, scan: &mut Scan) -> Result<Option<BulkRecord>> {
        let Some((key, record)) = scan.next().await? else { return Ok(None) };
        let key = key.encode(self.table.partitioning())?;
        Ok(Some(BulkRecord {
            key,
            value: record.value,
            kind: record.kind,
            expire_at_ms: record.expire_at_ms,
        }))
    }

    fn occupied(&self, why: &'static str) -> Error {
        Error::Occupied { table: self.table.name().into(), why }
    }
}

/// By the clocks of the stores, never by that of this machine. A part can have records that had expired at its moment, and they
/// stay expired even if the clocks of this cluster are behind.
fn has_expired(record: &BulkRecord, parts: &[Part], now_ms: Option<u64>) -> bool {
    let part = parts[..parts.partition_point(|part| part.start <= record.key)].last();
    let moment_ms = part.map_or(0, |part| part.moment_ms);
    (1..=now_ms.unwrap_or(0).max(moment_ms)).contains(&record.expire_at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_had_expired_at_the_moment_of_its_part_stays_expired() {
        let parts = [
            Part { end: "m".into(), moment_ms: 10, ..Part::default() },
            Part { start: "m".into(), moment_ms: 20, ..Part::default() },
        ];
        let is_expired = |key: &'static str, expire_at_ms: u64, now_ms: Option<u64>| {
            let record = BulkRecord { key: key.into(), value: "v".into(), kind: 0, expire_at_ms };
            has_expired(&record, &parts, now_ms)
        };
        assert!(is_expired("a", 10, None) && is_expired("m", 20, Some(5)) && is_expired("a", 30, Some(30)));
        assert!(!is_expired("a", 11, Some(5)) && !is_expired("m", 0, Some(30)));
    }
}
