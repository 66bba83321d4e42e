//! Writes the records of a table as JSON Lines, CSV or an RDB file.
//!
//! The scan skips the fields and pages of Redis values. Each value is instead read from its top record into a spool, so that it
//! can start over when a write interferes, and so that its length is known before its elements are written.
//!
//! A plain export reads a value from a snapshot of its shard if a write has interfered, or if it is a hash that exceeds the scan's page.
//! Where nothing can be pinned, it reads the value until the reader finds it unchanged, and later attempts take a turn. Marked reads would
//! save the second pass over a hash, but a secondary site refuses them, and writes to other keys of a busy shard can fail them.

use super::snapshot::{PinnedTable, ShardSnapshot};
use super::{Error, LITERAL, NAMING, Omission, OnProgress, csv, record_json, stored_bytes};
use futures::future::LocalBoxFuture;
use std::io::{self, BufWriter, Seek, Write};
use std::path::PathBuf;
use undb_rdb::{FileChecksum, KeyEncoder, StreamEncoding, Value};
use undb_redis::export::{ReadError, ValueReader, read_again, unconfirmed_hashes};
use undb_redis::{RedisPart, Selection, is_redis_top, stored_key};
use undb_sdk::{ErrorCode, Key, Record, Span, Table, Turn, TurnMode};
use undb_terminal::bytes_text::escaped;

const PAGE_LEN: u32 = 1000;
/// A larger Redis value goes through a temporary file.
const SPOOL_MEMORY_BYTES: usize = 8 << 20;
const READ_ATTEMPTS: u32 = 10;
const ATTEMPTS_WITHOUT_TURN: u32 = 2;

/// The format of a file of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Jsonl,
    Csv,
    Rdb,
}

impl Format {
    /// Returns the end of a failed export, which no parser of the format accepts. An RDB file lacks its checksum anyway.
    pub fn failure_mark(self) -> &'static [u8] {
        match self {
            Self::Jsonl => b"{\"error\": \"this export failed and is incomplete\n",
            Self::Csv => b"\"this export failed and is incomplete\n",
            Self::Rdb => b"",
        }
    }
}

/// What is exported, and how.
pub struct Options {
    pub format: Format,
    pub stream_encoding: StreamEncoding,
    pub span: Span,
    pub skips_tagged: bool,
    /// All records are of one moment.
    pub is_snapshot: bool,
    /// An omission is counted, instead of stopping the export.
    pub allows_omissions: bool,
    pub spool_dir: PathBuf,
}

/// What an export has written. A Redis value counts as one key.
#[derive(Debug, Default)]
pub struct Summary {
    pub keys: u64,
    /// The keys that were written as the records of a Redis value.
    pub stored_values: u64,
    /// The keys that were written under their hash tag, and not under their name.
    pub tagged_keys: NotedKeys,
    /// The streams that only servers with the chosen [`StreamEncoding`] can read.
    pub unportable_streams: NotedKeys,
    pub omissions: u64,
    pub first_omission: Option<Omission>,
}

/// The keys that a note in the summary is about.
#[derive(Debug, Default)]
pub struct NotedKeys {
    pub count: u64,
    /// The printable name of the first key.
    pub first: Option<String>,
}

impl NotedKeys {
    fn add(&mut self, name: &Key) {
        self.count += 1;
        self.first.get_or_insert_with(|| format!("{:.200}", escaped(&name.hash)));
    }
}

/// Computes the checksum of an RDB file while it is written.
struct Output<'a> {
    to: &'a mut dyn Write,
    checksum: Option<FileChecksum>,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to.write_all(bytes)?;
        if let Some(checksum) = &mut self.checksum {
            checksum.update(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

struct Export<'a> {
    table: &'a Table,
    shard: ShardSnapshot,
    selection: Selection,
    options: &'a Options,
    out: Output<'a>,
    summary: Summary,
}

/// Why a Redis value was not written.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("the value should be read from a snapshot")]
    NeedsSnapshot,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// Writes the selected records.
pub fn write_records<'a>(
    table: &'a Table,
    options: &'a Options,
    to: &'a mut dyn Write,
    on_progress: OnProgress<'a>,
) -> LocalBoxFuture<'a, Result<Summary, Error>> {
    Box::pin(async move {
        let live = table.pinned();
        if !options.is_snapshot {
            return export_records(&live, options, to, on_progress).await;
        }
        let pinned = PinnedTable::open(&live).await?;
        let summary = export_records(&pinned.table, options, to, on_progress).await;
        pinned.close().await;
        summary
    })
}

async fn export_records(
    table: &Table,
    options: &Options,
    to: &mut dyn Write,
    on_progress: OnProgress<'_>,
) -> Result<Summary, Error> {
    let selection = Selection::new(table.clone(), options.span.clone(), options.skips_tagged)?;
    let out = Output { to, checksum: (options.format == Format::Rdb).then(FileChecksum::default) };
    let shard = ShardSnapshot::new(table);
    let mut export = Export { table, shard, selection, options, out, summary: Summary::default() };
    match options.format {
        Format::Jsonl => {}
        Format::Csv if table.hash_tags() => writeln!(export.out, "{}", csv::COLUMNS.join(","))?,
        Format::Csv => writeln!(export.out, "{},{NAMING}", csv::COLUMNS.join(","))?,
        Format::Rdb => export.out.write_all(undb_rdb::FILE_START)?,
    }
    let scanned = export.write_pages(on_progress).await;
    export.shard.close().await;
    scanned?;
    if let Some(checksum) = export.out.checksum.take() {
        export.out.write_all(&checksum.end())?;
    }
    Ok(export.summary)
}

/// Returns the line of a record in a text format. An RDB file has no stored records.
fn line(format: Format, table: &Table, key: &Key, record: &Record) -> Vec<u8> {
    match format {
        Format::Jsonl => {
            let mut object = record_json(key, record, true);
            if !table.hash_tags() {
                object[NAMING] = LITERAL.into();
            }
            format!("{object}\n").into()
        }
        Format::Csv if table.hash_tags() => csv::encode(key, record).into(),
        Format::Csv => format!("{},{LITERAL}\n", csv::encode(key, record).trim_end_matches('\n')).into(),
        Format::Rdb => Vec::new(),
    }
}

fn expiry(record: &Record) -> Option<u64> {
    Some(record.expire_at_ms).filter(|at_ms| *at_ms != 0)
}

impl Export<'_> {
    fn omit(&mut self, omission: Omission) -> Result<(), Error> {
        if !self.options.allows_omissions {
            return Err(Error::Incomplete(omission));
        }
        self.summary.omissions += 1;
        self.summary.first_omission.get_or_insert(omission);
        Ok(())
    }

    async fn write_pages(&mut self, on_progress: OnProgress<'_>) -> Result<(), Error> {
        let (mut scan, mut bytes) = (self.selection.scan(false, false, PAGE_LEN)?, 0);
        while let Some(page) = scan.next_page().await? {
            self.shard.close_if_old().await;
            let unconfirmed = unconfirmed_hashes(self.table, &page).await?;
            for (at, (key, record)) in page.iter().enumerate() {
                let is_whole = scan.is_page_of_one_moment && !unconfirmed.contains(&key.hash);
                let following = if is_whole { &page[at + 1..] } else { &[] };
                match RedisPart::of(key, record.kind) {
                    None => self.write_key(key, record.clone(), following).await?,
                    // A bulk import loads records as they are, so it needs the registry of collections.
                    Some(RedisPart::Registry) => {
                        self.out.write_all(&line(self.options.format, self.table, key, record))?
                    }
                    Some(RedisPart::Field(_) | RedisPart::Page(_)) => {}
                }
            }
            bytes += page.iter().map(stored_bytes).sum::<u64>();
            on_progress(bytes, self.summary.keys);
        }
        if scan.is_search_denied {
            self.omit(Omission::TaggedKeys)?;
        }
        Ok(())
    }

    async fn write_key(
        &mut self,
        key: &Key,
        record: Record,
        following: &[(Key, Record)],
    ) -> Result<(), Error> {
        let (name, is_rdb) = (self.selection.name(key), self.options.format == Format::Rdb);
        let table = self.table;
        let shown = || format!("{:.200}", escaped(&name.hash));
        if is_rdb && !name.sort.is_empty() {
            return self.omit(Omission::SortKey(shown()));
        }
        // Redis refuses a file that has a name twice.
        if is_rdb && self.table.hash_tags() {
            let tagged = stored_key(name.clone());
            if tagged != *key && self.table.meta(tagged).await?.is_some() {
                return self.omit(Omission::SameName(shown()));
            }
        }
        let mut written = self.write_record(table, key, &name, record, following, None).await;
        for attempt in 1..READ_ATTEMPTS {
            match &written {
                Err(ValueError::NeedsSnapshot | ValueError::Read(ReadError::Changed)) => {}
                Err(ValueError::Read(ReadError::Table(error)))
                    if error.code() == ErrorCode::SnapshotExpired && !table.is_at_snapshot() =>
                {
                    self.shard.close().await;
                }
                // Other clients have all the places for snapshots.
                Err(ValueError::Read(ReadError::Table(error))) if error.code() == ErrorCode::ServerBusy => {}
                _ => break,
            }
            written = self.write_again(key, &name, attempt).await;
        }
        match written {
            Ok(false) => Ok(()),
            Ok(true) => self.omit(Omission::Kind(shown())),
            Err(ValueError::Write(error)) => Err(error.into()),
            Err(ValueError::Read(ReadError::Table(error))) => Err(error.into()),
            Err(ValueError::Read(ReadError::Corrupt)) => self.omit(Omission::Corrupt(shown())),
            Err(ValueError::NeedsSnapshot | ValueError::Read(ReadError::Changed)) => {
                self.omit(Omission::Changing(shown()))
            }
        }
    }

    /// Reads a key again, from a snapshot if the table can be pinned. Otherwise later attempts make its writers wait.
    async fn write_again(&mut self, key: &Key, name: &Key, attempt: u32) -> Result<bool, ValueError> {
        let live = self.table;
        let pinned = self.shard.table_for(live, key).await.map_err(ReadError::Table)?;
        let turn = if pinned.is_none() && attempt >= ATTEMPTS_WITHOUT_TURN && !live.is_at_secondary_site() {
            live.take_turn(std::slice::from_ref(key), TurnMode::Shared).await.ok().flatten()
        } else {
            None
        };
        let table = pinned.as_ref().unwrap_or(live);
        let Some((record, following)) = read_again(table, key).await.map_err(ReadError::Table)? else {
            return Ok(false);
        };
        self.write_record(table, key, name, record, &following, turn).await
    }

    /// Writes a key whose record was read from `table`. Returns true if the format loses its kind.
    async fn write_record(
        &mut self,
        table: &Table,
        key: &Key,
        name: &Key,
        record: Record,
        following: &[(Key, Record)],
        turn: Option<Turn>,
    ) -> Result<bool, ValueError> {
        let is_rdb = self.options.format == Format::Rdb;
        let loses_kind = if is_redis_top(key, record.kind, &record.value) {
            let reader = ValueReader::new(table, key.clone(), record, following)?;
            if reader.needs_second_pass() && self.shard.can_pin {
                return Err(ValueError::NeedsSnapshot);
            }
            self.write_value(key, name, reader, turn).await?
        } else if is_rdb {
            let string = Value::String(record.value.clone());
            let parts = KeyEncoder::default().finish(&name.hash, expiry(&record), &string);
            parts.iter().try_for_each(|part| self.out.write_all(part))?;
            record.kind != 0
        } else {
            self.out.write_all(&line(self.options.format, self.table, key, &record))?;
            false
        };
        self.summary.keys += 1;
        if !is_rdb && name != key {
            self.summary.tagged_keys.add(name);
        }
        Ok(loses_kind)
    }

    /// Writes a Redis value once all of it has been read. Returns true if the format loses its content type.
    async fn write_value(
        &mut self,
        key: &Key,
        name: &Key,
        mut reader: ValueReader,
        turn: Option<Turn>,
    ) -> Result<bool, ValueError> {
        let (format, mut encoder) = (self.options.format, KeyEncoder::new(self.options.stream_encoding));
        let mut is_unportable = false;
        let mut spool =
            BufWriter::new(tempfile::spooled_tempfile_in(SPOOL_MEMORY_BYTES, &self.options.spool_dir));
        while let Some(batch) = reader.next_batch().await? {
            match format {
                Format::Rdb => {
                    is_unportable |= batch.pieces.iter().any(StreamEncoding::matters_for);
                    batch.pieces.iter().try_for_each(|piece| spool.write_all(&encoder.piece(piece)))?
                }
                _ => batch
                    .records
                    .iter()
                    .try_for_each(|(key, record)| spool.write_all(&line(format, self.table, key, record)))?,
            }
        }
        let has_content_type = reader.has_content_type();
        let (top, pieces) = reader.finish().await?;
        // Writers must not wait for a slow destination.
        drop(turn);
        let [before, after] = if format == Format::Rdb {
            let (last, earlier) = pieces.split_last().ok_or(ReadError::Corrupt)?;
            earlier.iter().try_for_each(|piece| spool.write_all(&encoder.piece(piece)))?;
            if is_unportable || pieces.iter().any(StreamEncoding::matters_for) {
                self.summary.unportable_streams.add(name);
            }
            encoder.finish(&name.hash, expiry(&top), last)
        } else {
            self.summary.stored_values += 1;
            [line(format, self.table, key, &top), Vec::new()]
        };
        let mut spool = spool.into_inner().map_err(io::IntoInnerError::into_error)?;
        spool.rewind()?;
        self.out.write_all(&before)?;
        io::copy(&mut spool, &mut self.out)?;
        self.out.write_all(&after)?;
        Ok(has_content_type && format == Format::Rdb)
    }
}
