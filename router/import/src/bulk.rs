//! `undb import --bulk`: all rows are sorted first, then each shard gets its own at once. Several shards are staged
//! concurrently (`staging.rs`), but they are committed in key order.
//!
//! There is no checkpoint: the table says how far it came. A shard is empty, and is loaded; or it has all its rows, from an attempt
//! or a run before, and is passed over; or it ends with a row that is not its last, having been merged with an empty one, and gets the
//! rest through its log; or it has something else, and that is the end.
//!
//! ## Interruptions and quotas
//!
//! After an interruption, the command sorts again, and skips shards that already hold their rows with the same expiry (with
//! `--ttl`, at least half of the TTL must remain), and refuses a different `--ttl`. If a loaded shard has merged with an
//! empty one, the missing rows are written through the log, which is slower and not atomic. Stores free the files of an
//! abandoned load after ten minutes, or after ten seconds if another attempt follows or the disk is nearly full.
//!
//! Quotas apply as follows:
//!
//! - `requestsPerSecond` and `bytesPerSecond` do not slow a bulk load.
//! - Input larger than `bytes` is rejected before anything is loaded, if the client is allowed to read the Table.
//! - A shard that needs more than its share of `bytes` waits a second or two for a larger share, and is rejected if the table
//!   is full. Concurrent loads of many shards can exceed `bytes` by a sixteenth.
//! - In a shard's first three seconds, the load waits to learn whether the table has a quota.

use super::expired::remove_expired;
use super::ledger::{Done, Ledger};
use super::row::{Rejected, Row};
use super::sort::{Cursor, Sorted, Sorter};
use super::source::Source;
use super::staging::{Lookahead, Staged, Stop, has_expired, next_of, stage};
use crate::failure::{Failure, FailureKind, Outcome};
use bytes::Bytes;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use undb_runtime::Backoff;
use undb_sdk::{
    Batch, BulkRecord, ErrorCode, Expiry, Key, Kind, Loader, Mutation, Partitioning, PutOptions, Table,
};
use undb_spec::{QuotaSpec, TableSpec};
use undb_terminal::bytes_text::{counted, size};
use undb_terminal::progress::Progress;
use undb_types::{BATCH_LEN_MAX, FORMAT_LEVEL, decode_key, redis_kind};

const SORT_MEMORY_BYTES: usize = 128 << 20;
/// Between the clock of a shard and the time that routers say.
const CLOCK_SKEW_MS: u64 = 60_000;
/// Of rows that go through the log together; one may be larger.
const BATCH_BYTES: usize = 1 << 20;

/// How it is done.
pub struct Bulk {
    /// Where rows are sorted.
    pub dir: PathBuf,
    pub ttl: Option<Duration>,
    /// None: this client may not read it. The stores keep to it all the same, but refuse only the shard that is too much.
    pub spec: Option<TableSpec>,
    /// The quota in force, which can be the default of a tenant.
    pub quota: Option<QuotaSpec>,
    /// How long one shard is tried.
    pub retry_for: Duration,
    pub quiet: bool,
}

/// What has become of a shard, or of its next rows.
struct Loaded {
    words: String,
    /// Of the last row that the table has.
    last_key: Bytes,
    /// The number of records that were written.
    rows: u64,
}

impl Bulk {
    /// Sorts and loads everything.
    pub async fn load(
        &self,
        source: Source,
        table: &Table,
        ledger: &mut Ledger,
        progress: &Progress,
    ) -> Outcome<()> {
        let (sorter, has_old_hashes) = self.sort(source, table, ledger, progress).await?;
        let loaded = self.load_sorted(sorter, table, progress).await;
        if has_old_hashes && table.format_level() >= FORMAT_LEVEL {
            // Even a load that has failed may have left some.
            table.restart_conversion().await?;
        }
        loaded
    }

    async fn load_sorted(&self, sorter: Sorter, table: &Table, progress: &Progress) -> Outcome<()> {
        let added_bytes = sorter.added_bytes();
        let sorted = sorter.finish().map_err(|e| self.failed(&e))?;
        self.check_shards(table, &sorted).await?;
        self.check_quota(&sorted, added_bytes)?;
        let mut cursor = sorted.cursor(b"").map_err(|e| self.failed(&e))?;
        let (mut lookahead, mut last_key) = (Lookahead::new(table.clone(), sorted), Bytes::new());
        let mut rows = 0;
        loop {
            let Some(key) = cursor.peek().map(|(key, _)| key.clone()) else { return Ok(()) };
            let staged = lookahead.take(&key).await.map_err(|e| self.failed(&e))?;
            let loaded = self.load_shard(table, (&last_key, &key), &mut cursor, staged, progress).await;
            let loaded = loaded.map_err(|failure| after_loading(rows, failure))?;
            rows += loaded.rows;
            if !self.quiet {
                progress.say(&loaded.words);
            }
            last_key = loaded.last_key;
        }
    }

    /// Refuses a shard with other records before any shard is loaded. A shard that an earlier run has loaded has its first row.
    async fn check_shards(&self, table: &Table, sorted: &Sorted) -> Outcome<()> {
        let mut start = Bytes::new();
        loop {
            let mut cursor = sorted.cursor(&start).map_err(|e| self.failed(&e))?;
            let first = loop {
                match cursor.read().map_err(|e| self.failed(&e))? {
                    Some(record) if has_expired(table, &record) => {}
                    Some(record) => break record,
                    None => return Ok(()),
                }
            };
            // The load itself retries a shard that is unavailable.
            let Ok(foreign) = foreign_shard(table, &first.key).await else { return Ok(()) };
            if let Some(shard) = foreign {
                return Err(after_loading(0, not_empty(shard)));
            }
            let next = sorted.shard_of(&first.key).and_then(|shard| sorted.shard_starts().get(shard + 1));
            let Some(next) = next else { return Ok(()) };
            start = next.clone();
        }
    }

    /// Before the first shard: half a table is of use to nobody.
    fn check_quota(&self, sorted: &Sorted, added_bytes: u64) -> Outcome<()> {
        let quota = self.quota.as_ref().and_then(|quota| quota.bytes);
        let Some(quota) = quota.filter(|quota| added_bytes > quota.bytes()) else { return Ok(()) };
        // The rows may still fit, because replaced rows do not count.
        let (mut cursor, mut bytes) = (sorted.cursor(b"").map_err(|e| self.failed(&e))?, 0);
        while let Some(record) = cursor.read().map_err(|e| self.failed(&e))? {
            bytes += (record.key.len() + record.value.len()) as u64;
        }
        if bytes > quota.bytes() {
            let size = size(bytes);
            return Err(Failure::invalid(format!(
                "the rows total {size}, which exceeds the table's quota of {quota}; nothing was loaded. \
                 Raise spec.quota.bytes, or the defaultQuota of the table's tenant"
            )));
        }
        Ok(())
    }

    async fn sort(
        &self,
        source: Source,
        table: &Table,
        ledger: &mut Ledger,
        progress: &Progress,
    ) -> Outcome<(Sorter, bool)> {
        let shard_starts = table.shard_ranges().into_iter().map(|range| range.start).collect();
        let mut sorter = Sorter::new(self.dir.clone(), SORT_MEMORY_BYTES, shard_starts);
        let (keys, mut batches) = (table.partitioning(), source.batches());
        let may_have_ttl = self.ttl.is_some() || self.spec.as_ref().is_none_or(|spec| spec.ttl_seconds != 0);
        let (mut expiring_fields, mut has_old_hashes) = (None, false);
        while let Some(batch) = batches.recv().await {
            let mut batch = batch?;
            let expired = remove_expired(table, &mut batch.rows).await;
            if let Some(key) = crate::redis_values::incomplete_value(&batch.rows) {
                return Err(Failure::invalid(format!(
                    "the input lacks records of the Redis value `{:.200}`; nothing was loaded. Export it again",
                    undb_terminal::bytes_text::escaped(&undb_redis::client_key(key).hash)
                )));
            }
            for mut row in batch.rows {
                has_old_hashes |= redis_kind::is_hash_header(row.options.kind, &row.value);
                if row.value.first() == Some(&redis_kind::RUNS_VERSION)
                    && table.format_level() < FORMAT_LEVEL
                    && undb_redis::is_redis_top(&row.key, row.options.kind, &row.value)
                {
                    return Err(Failure::invalid(format!(
                        "the input has Redis values of format level {FORMAT_LEVEL}; nothing was loaded. Finalize the upgrade of \
                         this cluster, or export the source as an RDB file"
                    )));
                }
                if may_have_ttl {
                    spare_field(&mut row, &mut expiring_fields);
                }
                match record(row, keys) {
                    Ok(record) => sorter.add(&record).map_err(|e| self.failed(&e))?,
                    Err(rejected) => batch.rejected.push(rejected),
                }
            }
            batch.rejected.sort_by_key(|rejected| rejected.line);
            let (seq, row_count, file, end) = (batch.seq, batch.row_count, batch.file, batch.end);
            ledger.record(Done { seq, row_count, rejected: batch.rejected, expired, file, end })?;
            progress.at(end.offset, ledger.state().rows, 0);
        }
        Ok((sorter, has_old_hashes))
    }

    /// The shard of `key`, whose rows begin with that key; leaves `sorted` behind those that it has now.
    async fn load_shard(
        &self,
        table: &Table,
        (last_key, key): (&Bytes, &[u8]),
        sorted: &mut Cursor,
        mut staged: Option<(Staged, Cursor)>,
        progress: &Progress,
    ) -> Outcome<Loaded> {
        let (mut backoff, mut failing) =
            (Backoff::new(Duration::from_millis(200), Duration::from_secs(10)), None);
        loop {
            let attempt = match staged.take() {
                Some((staged, after)) => {
                    *sorted = after;
                    self.commit(table, (last_key.clone(), key), staged, sorted).await
                }
                None => self.attempt(table, (last_key.clone(), key), sorted).await,
            };
            let error = match attempt {
                Ok(loaded) => return Ok(loaded),
                Err(Stop::Final(failure)) => return Err(failure),
                Err(Stop::Sort(error)) => return Err(self.failed(&error)),
                Err(Stop::Table(error)) => error,
            };
            // The next attempt looks at what the shard has.
            let may_pass = error.code() == ErrorCode::AlreadyExists
                || !matches!(error.kind(), Kind::Reject | Kind::Fatal);
            if !may_pass {
                return Err(error.into());
            }
            if failing.get_or_insert_with(Instant::now).elapsed() > self.retry_for {
                let seconds = self.retry_for.as_secs();
                let message = format!(
                    "no progress for {seconds}s: {error}; run the same command again to resume at \
                     this shard"
                );
                return Err(Failure::new(FailureKind::Unavailable, message));
            }
            progress.say(&format!("{error}; trying this shard again"));
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn attempt(
        &self,
        table: &Table,
        (last_key, key): (Bytes, &[u8]),
        sorted: &mut Cursor,
    ) -> Result<Loaded, Stop> {
        sorted.go_to(key)?;
        let loader = table.loader(key).await?;
        if loader.found().next().await?.is_some() {
            return self.compare(table, &loader, sorted, last_key).await;
        }
        let staged = stage(table, loader, sorted).await?;
        self.commit(table, (last_key, key), staged, sorted).await
    }

    async fn commit(
        &self,
        table: &Table,
        (key_before, key): (Bytes, &[u8]),
        Staged { loader, rows, last_key }: Staged,
        sorted: &mut Cursor,
    ) -> Result<Loaded, Stop> {
        let shard = loader.shard_id();
        if let Err(error) = loader.commit(self.ttl).await {
            // A shard with tombstones or expired records looks empty, but refuses a load.
            if error.code() == ErrorCode::AlreadyExists {
                let loader = table.loader(key).await?;
                if loader.found().next().await?.is_none() {
                    sorted.go_to(key)?;
                    let written = self.write_rest(table, &loader, sorted, key_before).await?;
                    let words =
                        format!("shard {shard} has traces of removed records: written through its log");
                    return Ok(Loaded { words, ..written });
                }
            }
            return Err(error.into());
        }
        let last_key = last_key.unwrap_or(key_before);
        Ok(Loaded { words: format!("shard {shard}: {} loaded", counted(rows, "record")), last_key, rows })
    }

    async fn compare(
        &self,
        table: &Table,
        loader: &Loader,
        sorted: &mut Cursor,
        mut last_key: Bytes,
    ) -> Result<Loaded, Stop> {
        let (shard, mut found) = (loader.shard_id(), loader.found());
        let mut there = BulkRecord::default();
        while let Some(wanted) = next_of(loader, sorted)? {
            while there.key < wanted.key
                && let Some((key, record)) = found.next().await?
            {
                let key = key.encode(table.partitioning())?;
                there = BulkRecord {
                    key,
                    value: record.value,
                    kind: record.kind,
                    expire_at_ms: record.expire_at_ms,
                };
            }
            let (now_ms, expire_at_ms) = (table.now_ms().unwrap_or(0), wanted.expire_at_ms);
            if has_expired(table, &wanted) {
                continue;
            }
            if !last_key.is_empty() && there.key == last_key {
                sorted.go_to(&wanted.key)?;
                return self.write_rest(table, loader, sorted, last_key).await;
            }
            if there != (BulkRecord { expire_at_ms: there.expire_at_ms, ..wanted }) {
                return Err(has_others(shard));
            }
            last_key = there.key.clone();
            if !self.expires_as_wanted(there.expire_at_ms, expire_at_ms, now_ms) {
                return Err(Stop::Final(Failure::invalid(format!(
                    "shard {shard} already has these records with another expiry time, which --bulk \
                     cannot change. Use the same --ttl as in the first run, or import without --bulk"
                ))));
            }
        }
        Ok(Loaded { words: format!("shard {shard} is already loaded"), last_key, rows: 0 })
    }

    /// One batch after the other, so that after any interruption the shard again ends with a row, and has all before it.
    async fn write_rest(
        &self,
        table: &Table,
        loader: &Loader,
        sorted: &mut Cursor,
        mut last_key: Bytes,
    ) -> Result<Loaded, Stop> {
        let (shard, mut rows) = (loader.shard_id(), 0);
        loop {
            let records = next_batch(table, loader, sorted)?;
            let puts = records.iter().map(|record| self.put(record, table.partitioning()));
            let puts = puts.collect::<Result<Vec<_>, _>>()?;
            let (Some(first), Some(last)) = (puts.first(), puts.last()) else { break };
            let ends = [first, last].map(|put| put.key().clone());
            match table.write(Batch::from_iter(puts)).await {
                Ok(outcome) if outcome.is_applied() => rows += records.len(),
                // The next attempt looks at what the shard has, and at where it ends.
                _ if rows > 0 || !table.same_shard(&ends[0], &ends[1]) => {
                    sorted.go_to(&records[0].key)?;
                    break;
                }
                Ok(_) => return Err(has_others(shard)),
                Err(error) => return Err(error.into()),
            }
            last_key = records.last().map_or(last_key, |record| record.key.clone());
        }
        let words = format!("shard {shard} was partly loaded: {rows} more written through its log");
        Ok(Loaded { words, last_key, rows: rows as u64 })
    }

    /// What another client has written meanwhile stays, as it does against a load.
    fn put(&self, record: &BulkRecord, partitioning: Partitioning) -> Result<Mutation, Stop> {
        let (hash, sort) = decode_key(partitioning, &record.key).map_err(std::io::Error::other)?;
        let expiry = match record.expire_at_ms {
            0 => self.ttl.map_or(Expiry::Never, Expiry::After),
            at_ms => Expiry::AtMs(at_ms),
        };
        let options = PutOptions::new().expiry(expiry).kind(record.kind).if_absent();
        Ok(Mutation::put_with(Key::new(hash, sort), record.value.clone(), options))
    }

    /// A TTL counts from when a shard was loaded, which nobody knows any more: half of it must be left.
    fn expires_as_wanted(&self, found_ms: u64, of_row_ms: u64, now_ms: u64) -> bool {
        let of_table = self.spec.as_ref().map(|spec| Duration::from_secs(spec.ttl_seconds));
        match self.ttl.or(of_table).filter(|ttl| of_row_ms == 0 && !ttl.is_zero()) {
            Some(ttl) => {
                let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
                (ttl_ms / 2..=ttl_ms.saturating_add(CLOCK_SKEW_MS)).contains(&found_ms.saturating_sub(now_ms))
            }
            None => found_ms == of_row_ms,
        }
    }

    fn failed(&self, error: &std::io::Error) -> Failure {
        Failure::local(format!(
            "cannot sort in {}: {error}; choose another directory with --sort-dir",
            self.dir.display()
        ))
    }
}

/// Empty: the shard has no more rows.
fn next_batch(table: &Table, loader: &Loader, sorted: &mut Cursor) -> Result<Vec<BulkRecord>, Stop> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    while records.len() < BATCH_LEN_MAX
        && let Some((_, next_bytes)) = sorted.peek()
        && (records.is_empty() || bytes + next_bytes <= BATCH_BYTES)
        && let Some(record) = next_of(loader, sorted)?
    {
        if !has_expired(table, &record) {
            bytes += next_bytes;
            records.push(record);
        }
    }
    Ok(records)
}

/// Returns the shard of a key if that shard has records, but not this key.
async fn foreign_shard(table: &Table, key: &[u8]) -> Result<Option<u64>, Stop> {
    let loader = table.loader(key).await?;
    if loader.found().next().await?.is_none() {
        return Ok(None);
    }
    let (hash, sort) = decode_key(table.partitioning(), key).map_err(std::io::Error::other)?;
    Ok(table.meta(Key::new(hash, sort)).await?.is_none().then(|| loader.shard_id()))
}

fn has_others(shard: u64) -> Stop {
    Stop::Final(not_empty(shard))
}

fn not_empty(shard: u64) -> Failure {
    Failure::invalid(format!(
        "the table is not empty: shard {shard} has other records, but --bulk requires empty shards. Import without \
         --bulk, or into a new table"
    ))
}

/// Adds what this run has left in the table. A shard whose load has failed for a passing reason may be loaded all the same.
fn after_loading(rows: u64, failure: Failure) -> Failure {
    let state = match rows {
        0 if !failure.refuses_rows() => return failure,
        0 => "this run loaded no shard".to_owned(),
        _ => format!(
            "the table keeps the {} that this run loaded into earlier shards",
            counted(rows, "record")
        ),
    };
    failure.with_state(state)
}

/// The end of the year 9999. A load gives its TTL to every record without an expiry, so this stands for none.
const DISTANT_EXPIRY_MS: u64 = 253_402_300_799_000;

/// Keeps the table's TTL from a field of a Redis hash, because the TTL of a large hash can later be extended without its fields.
/// `expiring_fields` is the hash key and sort prefix of the last hash whose header says that its fields expire with it.
fn spare_field(row: &mut Row, expiring_fields: &mut Option<(Bytes, Vec<u8>)>) {
    let (key, kind) = (&row.key, row.options.kind);
    if kind == redis_kind::HASH {
        let prefix = redis_kind::parts_prefix(kind, &row.value).filter(|_| row.value[0] == 1);
        *expiring_fields = prefix.map(|prefix| (key.hash.clone(), [&key.sort[..], &prefix].concat()));
    } else if kind == redis_kind::FIELD
        && row.options.expiry == Expiry::Never
        && redis_kind::top_of_field(&key.sort).is_some()
        && !expiring_fields
            .as_ref()
            .is_some_and(|(hash, prefix)| *hash == key.hash && key.sort.starts_with(prefix))
    {
        row.options.expiry = Expiry::Forever;
    }
}

fn record(row: Row, partitioning: Partitioning) -> Result<BulkRecord, Rejected> {
    let rejected = |reason: String| Rejected { line: row.line, reason, row: row.value.to_vec() };
    let key = row.key.encode(partitioning).map_err(|error| rejected(error.to_string()))?;
    // That of --ttl counts from the commit.
    let expire_at_ms = match row.options.expiry {
        Expiry::AtMs(at_ms) => at_ms,
        Expiry::Forever => DISTANT_EXPIRY_MS,
        _ => 0,
    };
    Ok(BulkRecord { key, value: row.value, kind: row.options.kind, expire_at_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fields_of_a_small_hash_get_the_tables_ttl() {
        let row = |sort: &[u8], value: &[u8], kind| Row {
            line: 1,
            key: Key::new("h", sort.to_vec()),
            value: value.to_vec().into(),
            options: PutOptions::new().kind(kind),
        };
        for (version, expiry) in [(1, Expiry::Never), (2, Expiry::Forever)] {
            let (mut expiring_fields, mut field) = (None, row(b"\x01generatif", b"v", redis_kind::FIELD));
            let header = [&[version][..], b"generati", &vec![0; 7 + usize::from(version)]].concat();
            spare_field(&mut row(b"", &header, redis_kind::HASH), &mut expiring_fields);
            spare_field(&mut field, &mut expiring_fields);
            assert_eq!(field.options.expiry, expiry);
        }
    }
}
