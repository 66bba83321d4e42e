//! Writes the records of a table as JSON Lines, CSV or an RDB file.
//!
//! The scan skips the fields and pages of Redis values. Each value is instead read from its top record into a spool, so that it
//! can start over when a write interferes, and so that its length is known before its elements are written.
//!
//! Without a snapshot, a value is read until the reader finds it unchanged, and later attempts take a turn. Marked reads would
//! save the second pass over a hash, but a secondary site refuses them, and writes to other keys of a busy shard can fail them.

use super::ends::{self, Ends};
use super::snapshot::PinnedTable;
use super::{Error, LITERAL, NAMING, Omission, OnProgress, csv, record_json, stored_bytes};
use futures::future::LocalBoxFuture;
use std::io::{self, BufWriter, Seek, Write};
use std::path::PathBuf;
use undb_rdb::{FileChecksum, KeyEncoder, StreamEncoding, Value};
use undb_redis::export::{ReadError, ValueReader, read_again, unconfirmed_hashes};
use undb_redis::{RedisPart, is_redis_top, stored_key};
use undb_sdk::hash_tags::Selection;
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

    /// Returns what completes a line that [`unfinished_line`] has begun.
    fn line_end(self, ends: Ends) -> String {
        match (self, ends.mark()) {
            (Self::Jsonl, "") => "}\n".into(),
            (Self::Jsonl, mark) => format!(",\"{}\":\"{mark}\"}}\n", ends::FIELD),
            (Self::Csv, mark) => format!(",{mark}\n"),
            (Self::Rdb, _) => String::new(),
        }
    }
}

/// What is exported, and how.
pub struct Options {
    pub format: Format,
    /// Without it, a stream whose two encodings differ is an omission.
    pub stream_encoding: Option<StreamEncoding>,
    pub span: Span,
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
    selection: Selection,
    options: &'a Options,
    out: Output<'a>,
    /// The position of the unfinished line. It is finished when it is known whether another record follows.
    open_line: Option<Ends>,
    summary: Summary,
}

/// Why a Redis value was not written.
#[derive(Debug, thiserror::Error)]
enum ValueError {
    #[error("the stream needs a choice of its encoding")]
    NeedsEncoding,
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
        let pinned = PinnedTable::open(&live).await.map_err(Error::Snapshot)?;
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
    let selection = Selection::new(table.clone(), options.span.clone())?;
    let out = Output { to, checksum: (options.format == Format::Rdb).then(FileChecksum::default) };
    let mut export = Export { table, selection, options, out, open_line: None, summary: Summary::default() };
    if options.format == Format::Rdb {
        export.out.write_all(undb_rdb::FILE_START)?;
    }
    export.write_pages(on_progress).await?;
    export.finish_line(true)?;
    if let Some(checksum) = export.out.checksum.take() {
        export.out.write_all(&checksum.end())?;
    }
    Ok(export.summary)
}

/// Returns the line of a record in a text format, up to where a mark would follow. An RDB file has no stored records.
fn unfinished_line(format: Format, table: &Table, key: &Key, record: &Record) -> String {
    match format {
        Format::Jsonl => {
            let mut object = record_json(key, record, true);
            if !table.hash_tags() {
                object[NAMING] = LITERAL.into();
            }
            let mut line = object.to_string();
            let _closing_brace = line.pop();
            line
        }
        Format::Csv if table.hash_tags() => csv::encode(key, record),
        Format::Csv => format!("{},{LITERAL}", csv::encode(key, record)),
        Format::Rdb => String::new(),
    }
}

fn expiry(record: &Record) -> Option<u64> {
    Some(undb_redis::collection::key_expiry(record)).filter(|at_ms| *at_ms != 0)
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

    /// Finishes the open line. Before the first record, it writes the CSV header instead.
    fn finish_line(&mut self, is_last: bool) -> io::Result<()> {
        let (format, open) = (self.options.format, self.open_line);
        self.open_line = Some(Ends { is_first: open.is_none(), is_last: false });
        match open {
            Some(ends) => self.out.write_all(format.line_end(Ends { is_last, ..ends }).as_bytes()),
            None if format == Format::Csv => {
                let header = csv::Header { has_naming: !self.table.hash_tags(), has_marks: !is_last };
                writeln!(self.out, "{}", header.names().collect::<Vec<_>>().join(","))
            }
            None => Ok(()),
        }
    }

    fn write_line(&mut self, key: &Key, record: &Record) -> io::Result<()> {
        self.finish_line(false)?;
        self.out.write_all(unfinished_line(self.options.format, self.table, key, record).as_bytes())
    }

    async fn write_pages(&mut self, on_progress: OnProgress<'_>) -> Result<(), Error> {
        let (mut scan, mut bytes) = (self.selection.scan(false, false, PAGE_LEN)?, 0);
        while let Some(page) = scan.next_page().await? {
            let unconfirmed = unconfirmed_hashes(self.table, &page).await?;
            for (at, (key, record)) in page.iter().enumerate() {
                let is_whole = scan.is_page_of_one_moment && !unconfirmed.contains(&key.hash);
                let following = if is_whole { &page[at + 1..] } else { &[] };
                match RedisPart::of(key, record.kind) {
                    None => self.write_key(key, record.clone(), following).await?,
                    // A bulk import loads records as they are, so it needs the registry of collections.
                    Some(RedisPart::Registry) => self.write_line(key, record)?,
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
        let mut written = self.write_record(key, &name, record, following, None).await;
        for attempt in 1..READ_ATTEMPTS {
            match &written {
                Err(ValueError::Read(ReadError::Changed)) => {}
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
            Err(ValueError::Read(ReadError::Changed)) => self.omit(Omission::Changing(shown())),
            Err(ValueError::NeedsEncoding) => self.omit(Omission::StreamEncoding(shown())),
        }
    }

    /// Reads a key again. Without a snapshot, later attempts make its writers wait.
    async fn write_again(&mut self, key: &Key, name: &Key, attempt: u32) -> Result<bool, ValueError> {
        let table = self.table;
        let turn =
            if attempt >= ATTEMPTS_WITHOUT_TURN && !table.is_at_snapshot() && !table.is_at_secondary_site() {
                table.take_turn(std::slice::from_ref(key), TurnMode::Shared).await.ok().flatten()
            } else {
                None
            };
        let Some((record, following)) = read_again(table, key).await.map_err(ReadError::Table)? else {
            return Ok(false);
        };
        self.write_record(key, name, record, &following, turn).await
    }

    /// Writes a key. Returns true if the format loses its kind.
    async fn write_record(
        &mut self,
        key: &Key,
        name: &Key,
        record: Record,
        following: &[(Key, Record)],
        turn: Option<Turn>,
    ) -> Result<bool, ValueError> {
        let is_rdb = self.options.format == Format::Rdb;
        let loses_kind = if is_redis_top(key, record.kind, &record.value) {
            let reader = ValueReader::new(self.table, key.clone(), record, following)?;
            self.write_value(key, name, reader, turn).await?
        } else if is_rdb {
            let string = Value::String(record.value.clone());
            let parts = KeyEncoder::default().finish(&name.hash, expiry(&record), &string);
            parts.iter().try_for_each(|part| self.out.write_all(part))?;
            record.kind != 0
        } else {
            self.write_line(key, &record)?;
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
        let (format, encoding) = (self.options.format, self.options.stream_encoding);
        let mut encoder = KeyEncoder::new(encoding.unwrap_or_default());
        let check_encoding = |pieces: &[Value]| match encoding {
            None if pieces.iter().any(StreamEncoding::matters_for) => Err(ValueError::NeedsEncoding),
            _ => Ok(()),
        };
        let mut has_parts = false;
        let mut spool =
            BufWriter::new(tempfile::spooled_tempfile_in(SPOOL_MEMORY_BYTES, &self.options.spool_dir));
        while let Some(batch) = reader.next_batch().await? {
            match format {
                Format::Rdb => {
                    check_encoding(&batch.pieces)?;
                    batch.pieces.iter().try_for_each(|piece| spool.write_all(&encoder.piece(piece)))?
                }
                _ => {
                    for (key, record) in &batch.records {
                        if std::mem::replace(&mut has_parts, true) {
                            spool.write_all(format.line_end(Ends::default()).as_bytes())?;
                        }
                        spool.write_all(unfinished_line(format, self.table, key, record).as_bytes())?;
                    }
                }
            }
        }
        let has_content_type = reader.has_content_type();
        let (top, pieces) = reader.finish().await?;
        // Writers must not wait for a slow destination.
        drop(turn);
        let [before, after] = if format == Format::Rdb {
            check_encoding(&pieces)?;
            let (last, earlier) = pieces.split_last().ok_or(ReadError::Corrupt)?;
            earlier.iter().try_for_each(|piece| spool.write_all(&encoder.piece(piece)))?;
            encoder.finish(&name.hash, expiry(&top), last)
        } else {
            self.summary.stored_values += 1;
            self.write_line(key, &top)?;
            if has_parts {
                self.finish_line(false)?;
            }
            Default::default()
        };
        let mut spool = spool.into_inner().map_err(io::IntoInnerError::into_error)?;
        spool.rewind()?;
        self.out.write_all(&before)?;
        io::copy(&mut spool, &mut self.out)?;
        self.out.write_all(&after)?;
        Ok(has_content_type && format == Format::Rdb)
    }
}
