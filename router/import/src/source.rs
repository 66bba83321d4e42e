//! The files of an import, read one after the other on a thread of their own and cut into batches.

use super::checkpoint::{Checkpoint, Position};
use super::naming::SeenForms;
use super::reader::json::{self, Objects};
use super::reader::{Options, Sheet, Text, Wanted, bytes};
use super::record::Origin;
use super::repeats::{Occurrence, RepeatFinder, Repeats};
use super::row::{CSV_ROW_BYTES_MAX, CsvColumns, JSON_ROW_BYTES_MAX, Rejected, Row, Rows};
use super::tally::Tally;
use super::{Format, record, redis_values};
use crate::export::csv;
use crate::export::ends::SeenEnds;
use crate::failure::{Failure, Outcome};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use undb_redis::RedisPart;
use undb_sdk::{Expiry, Key, Partitioning};
use undb_types::{KEY_BYTES_MAX, VALUE_BYTES_MAX, redis_kind};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128_with_seed};

const BATCH_ROWS_MAX: usize = 500;
const BATCH_BYTES_MAX: usize = 1 << 20;
const QUEUE_BATCHES: usize = 4;
const MOVED_TO_TAGS: &str = "this table still stores keys with a hash tag under that tag, where Redis and HTTP find them; the \
                             SDKs find them once the cluster's upgrade is finalized";
pub const NEEDS_KEY: &str = "a CSV import needs a key column; give --key COLUMN";

/// What is imported, and how.
#[derive(Clone, Debug)]
pub struct Plan {
    pub files: Vec<PathBuf>,
    pub format: Option<Format>,
    pub options: Options,
    pub rows: Rows,
    /// The path of the array that has the rows of a JSON file.
    pub rows_path: Option<String>,
    pub partitioning: Partitioning,
    /// Keys with a Redis hash tag are stored where proxies look for them.
    pub uses_hash_tags: bool,
    /// The rows have stored keys and the table has literal keys, so a key that was stored under its tag gets its name back.
    pub restores_names: bool,
    /// The time to live of the records that have no expiry time.
    pub ttl: Option<Duration>,
    /// The directory for the check of repeated keys, unless that check is skipped.
    pub repeats_dir: Option<PathBuf>,
    /// An export may lack its first or last record.
    pub allows_incomplete: bool,
}

/// Consecutive rows of one file.
#[derive(Debug, Default)]
pub struct Batch {
    pub seq: u64,
    /// The index of the file in the plan.
    pub file: usize,
    pub rows: Vec<Row>,
    pub rejected: Vec<Rejected>,
    /// The number of rows in both lists.
    pub row_count: u64,
    pub end: Position,
}

/// What the summary says about the input.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    pub repeats: Repeats,
    pub tagged: Tally,
    pub warnings: Vec<String>,
}

impl Findings {
    fn warn_once(&mut self, warning: &str) {
        if !self.warnings.iter().any(|earlier| earlier == warning) {
            self.warnings.push(warning.to_owned());
        }
    }
}

/// Where rows come from.
pub struct Source {
    plan: Plan,
    total_bytes: Option<u64>,
    /// The open file and its index in the plan.
    reader: Reader,
    file: usize,
    is_first_row: bool,
    /// The decoded length of the files before the open one.
    earlier_bytes: u64,
    position: Position,
    repeat_finder: Option<RepeatFinder>,
    ends: SeenEnds,
    forms: SeenForms,
    findings: Findings,
    published: Arc<OnceLock<Findings>>,
}

enum Reader {
    Csv(Box<Sheet>, CsvColumns),
    /// The CSV of `undb export`, with the last header that was read. Concatenated exports can have different headers.
    Exported(Box<Sheet>, csv::Header),
    Json(Objects),
}

impl Source {
    /// Opens the first file, and checks the start of each other file that is not a pipe.
    pub fn open(plan: Plan) -> Outcome<Self> {
        let first =
            plan.files.first().ok_or_else(|| Failure::usage("missing input: give FILE, or - for stdin"))?;
        let reader = Reader::open(&plan, first)?;
        let mut total_bytes = reader.text().total_bytes();
        for path in &plan.files[1..] {
            let len =
                if bytes::is_stream(path) { None } else { Reader::open(&plan, path)?.text().total_bytes() };
            total_bytes = total_bytes.zip(len).map(|(total, len)| total + len);
        }
        let names = plan.files.iter().map(|path| bytes::name(path)).collect();
        let repeat_finder = plan.repeats_dir.as_deref().map(|dir| RepeatFinder::new(dir, names));
        let mut position = Position::default();
        position.include(0, format!("{:?}", plan.ttl).as_bytes());
        Ok(Self {
            plan,
            total_bytes,
            reader,
            file: 0,
            is_first_row: true,
            earlier_bytes: 0,
            position,
            repeat_finder,
            ends: SeenEnds::default(),
            forms: SeenForms::default(),
            findings: Findings::default(),
            published: Arc::default(),
        })
    }

    /// Reads an export with marks to its end, so that a truncated one is refused before anything is written. A pipe is left
    /// unread, and is refused when it ends.
    pub fn verify(plan: &Plan) -> Outcome {
        let is_repeatable = !plan.files.iter().any(|path| bytes::is_stream(path));
        if is_repeatable && matches!(plan.rows, Rows::Records) && !plan.allows_incomplete {
            let mut source = Self::open(Plan { repeats_dir: None, ..plan.clone() })?;
            while source.next_row()?.is_some() && source.ends.has_marks() {}
        }
        Ok(())
    }

    /// The length of all files, if it is known.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }

    /// Returns true if the input is the output of a scan.
    pub fn has_scanned_records(&self) -> bool {
        matches!(self.plan.rows, Rows::Records)
    }

    /// Holds the findings once the last batch has been received.
    pub fn findings(&self) -> Arc<OnceLock<Findings>> {
        self.published.clone()
    }

    /// Reads the rows that a checkpoint covers. Returns false if they are not the rows that it was written for.
    pub fn skip_to(&mut self, checkpoint: &Checkpoint) -> Outcome<bool> {
        for _ in 0..checkpoint.rows {
            if self.next_row()?.is_none() {
                return Ok(false);
            }
        }
        Ok(self.position.digest == checkpoint.digest)
    }

    /// Reads on a thread until the end, an error, or the receiver goes.
    pub fn batches(self) -> mpsc::Receiver<Outcome<Batch>> {
        let (sender, receiver) = mpsc::channel(QUEUE_BATCHES);
        tokio::task::spawn_blocking(move || {
            // A panic must not look like the end of the file.
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.send_all(&sender)));
            if let Err(failure) = result.unwrap_or_else(|_| Err(Failure::internal("the reader has panicked")))
            {
                let _nobody_listens = sender.blocking_send(Err(failure));
            }
        });
        receiver
    }

    fn send_all(mut self, sender: &mpsc::Sender<Outcome<Batch>>) -> Outcome<()> {
        let mut cutter = Cutter { sender, batch: Batch::default(), bytes: 0, open_value: None };
        while let Some(row) = self.next_row()? {
            if !cutter.push(row, self.file, self.position) {
                return Ok(());
            }
        }
        cutter.send();
        let published = self.findings();
        let findings = self.finish()?;
        published.get_or_init(|| findings);
        Ok(())
    }

    /// Returns the findings after the last row.
    fn finish(self) -> Outcome<Findings> {
        let repeats = self.repeat_finder.map(RepeatFinder::finish).transpose()?.unwrap_or_default();
        Ok(Findings { repeats, ..self.findings })
    }

    /// Refuses an input that has ended without a mark of its export.
    fn check_complete(&self) -> Outcome {
        let Some(mark) = self.ends.missing().filter(|_| !self.plan.allows_incomplete) else { return Ok(()) };
        let names: Vec<String> = self.plan.files.iter().map(|path| bytes::name(path)).collect();
        Err(Failure::invalid(format!(
            "{:.300}: the {mark} record of an export is missing, so the input is truncated; export it again, or add \
             --allow-incomplete to import a part of an export",
            names.join(", ")
        )))
    }

    fn next_row(&mut self) -> Outcome<Option<Result<Row, Rejected>>> {
        while !self.reader.advance(&mut self.ends)? {
            let Some(path) = self.plan.files.get(self.file + 1) else {
                return self.check_complete().map(|()| None);
            };
            self.earlier_bytes += self.reader.text().offset();
            (self.reader, self.file, self.is_first_row) =
                (Reader::open(&self.plan, path)?, self.file + 1, true);
        }
        let (line, raw) = self.reader.row();
        let row = match (&self.reader, &self.plan.rows) {
            (Reader::Csv(sheet, columns), Rows::Mapped(mapping)) => {
                mapping.csv_row(columns, sheet.row()).map(|row| (row, Origin::default()))
            }
            (Reader::Exported(sheet, header), _) => record::csv_row(sheet.row(), *header),
            (_, Rows::Mapped(mapping)) => mapping.json_row(line, raw).map(|row| (row, Origin::default())),
            (_, Rows::Records) => record::row(line, raw).map_err(|rejected| rejected.reason),
        };
        let origin = row.as_ref().map(|(_, origin)| *origin).unwrap_or_default();
        let (row, is_from_literal_table) = (row.map(|(row, _)| row), origin.has_literal_keys);
        self.ends.add(origin.ends);
        if std::mem::take(&mut self.is_first_row) {
            self.check_first(&row)?;
            if let Reader::Csv(sheet, _) = &self.reader {
                self.position.include(0, sheet.signature().as_bytes());
            }
        }
        self.position.include(line, raw);
        self.position.offset = self.earlier_bytes + self.reader.text().offset();
        let place = || format!("{}:{line}", self.reader.text().name());
        let row = row.and_then(|mut row| {
            // The fields of a Redis hash expire with its top record.
            if let Some(ttl) = self.plan.ttl
                && row.options.expiry == Expiry::Never
                && row.options.kind != redis_kind::FIELD
            {
                row.options.expiry = Expiry::After(ttl);
            }
            if self.plan.uses_hash_tags {
                row.key = undb_redis::stored_key(row.key);
                if !row.key.sort.is_empty() {
                    self.findings.tagged.add(place);
                }
            } else if self.plan.restores_names && !is_from_literal_table {
                self.forms.admit(&row)?;
                row.key = undb_redis::client_key(row.key);
            } else if is_from_literal_table && !self.plan.restores_names {
                self.forms.admit(&row)?;
                let stored = undb_redis::stored_key(row.key.clone());
                if stored != row.key {
                    self.findings.warn_once(MOVED_TO_TAGS);
                }
                row.key = stored;
            }
            Ok(row)
        });
        let row = row.and_then(|row| check_sizes(&row, self.plan.partitioning).map(|()| row));
        if let (Ok(row), Some(finder)) = (&row, &mut self.repeat_finder) {
            add_occurrence(finder, row, &self.plan, self.file)?;
        }
        Ok(Some(row.map_err(|reason| Rejected::new(line, reason, raw))))
    }

    /// The first row tells a file that was taken for another sort of file; better to say it once than of every row.
    fn check_first(&self, row: &Result<Row, String>) -> Outcome<()> {
        let (line, raw) = self.reader.row();
        let is_export = || match &self.reader {
            Reader::Csv(sheet, _) => csv::has_header(sheet.names().join(",").as_bytes()),
            _ => record::is_printed(raw),
        };
        let cause = match (&self.plan.rows, row) {
            (Rows::Records, Err(reason)) if matches!(self.reader, Reader::Json(_)) => {
                format!("{reason}; for any other file give --key COLUMN")
            }
            (Rows::Mapped(_), _) if !self.plan.options.allows_doubtful_rows && is_export() => {
                "this looks like the output of `undb export` or `undb kv scan --json`, whose expiry times, kinds and encoded \
                 values --key does not restore; omit --key, --sort-key and --value, or add --allow-doubtful-rows"
                    .to_owned()
            }
            _ => return Ok(()),
        };
        Err(self.reader.text().invalid(line, cause))
    }
}

/// Adds a row to the check of repeated keys.
fn add_occurrence(finder: &mut RepeatFinder, row: &Row, plan: &Plan, input: usize) -> Outcome {
    // Each export has the registry of its Redis collections.
    if RedisPart::of(&row.key, row.options.kind) == Some(RedisPart::Registry) {
        return Ok(());
    }
    // Exports that overlap have equal records, whereas equal rows of another file can be separate facts.
    let content = matches!(plan.rows, Rows::Records).then(|| {
        let expire_at_ms = if let Expiry::AtMs(at_ms) = row.options.expiry { at_ms } else { 0 };
        xxh3_64_with_seed(&row.value, expire_at_ms ^ u64::from(row.options.kind).rotate_right(16))
    });
    let name = if plan.uses_hash_tags { undb_redis::client_key(row.key.clone()) } else { row.key.clone() };
    let name =
        if name.sort.is_empty() { name.hash } else { [&name.hash[..], b" / ", &name.sort].concat().into() };
    let hash = xxh3_128_with_seed(&row.key.hash, xxh3_64(&row.key.sort));
    finder.add(&Occurrence { hash, name: &name, content, input, line: row.line })
}

impl Reader {
    fn open(plan: &Plan, path: &Path) -> Outcome<Self> {
        let mut text = Text::open(path, plan.options.encoding)?;
        let is_json = json::is_json(text.sample()?);
        let format = plan.format.or_else(|| Format::of_name(path));
        let is_csv = format.map_or(!is_json, |format| format == Format::Csv);
        if matches!(plan.rows, Rows::Records) && csv::has_header(text.sample()?) {
            // The header is read as a row, because another one can follow.
            let options = Options {
                header: Some(false),
                nulls: Some(Vec::new()),
                allows_doubtful_rows: true,
                ..plan.options.clone()
            };
            let wanted =
                Wanted { columns: Vec::new(), is_whole_row: false, row_bytes_max: CSV_ROW_BYTES_MAX };
            return Ok(Self::Exported(
                Box::new(Sheet::open(text, &options, &wanted)?),
                csv::Header::default(),
            ));
        } else if matches!(plan.rows, Rows::Records) && format == Some(Format::Csv) {
            return Err(Failure::usage(NEEDS_KEY));
        }
        let (Rows::Mapped(mapping), true) = (&plan.rows, is_csv) else {
            let objects = Objects::open(text, JSON_ROW_BYTES_MAX)?;
            return Ok(Self::Json(objects.with_rows_at(plan.rows_path.clone())));
        };
        if plan.rows_path.is_some() {
            return Err(Failure::usage(format!("--rows applies only to JSON, but {} is CSV", text.name())));
        }
        let opened = Sheet::open(text, &plan.options, &mapping.wanted()).and_then(|sheet| {
            let columns = mapping.csv_columns(&sheet).map_err(Failure::invalid)?;
            Ok(Self::Csv(Box::new(sheet), columns))
        });
        opened.map_err(|failure| match is_json {
            true => Failure::invalid(format!(
                "{} looks like JSON, not CSV; use --format jsonl",
                bytes::name(path)
            )),
            false => failure,
        })
    }

    fn text(&self) -> &Text {
        match self {
            Self::Csv(sheet, _) | Self::Exported(sheet, _) => sheet.text(),
            Self::Json(objects) => objects.text(),
        }
    }

    fn advance(&mut self, ends: &mut SeenEnds) -> Outcome<bool> {
        match self {
            Self::Csv(sheet, _) => sheet.advance(),
            Self::Exported(sheet, header) => {
                while sheet.advance()? {
                    // A spreadsheet gives all rows the same number of cells.
                    let cells = sheet.row().iter().filter(|cell| !cell.is_empty());
                    let Some(next) = csv::Header::parse(cells) else { return Ok(true) };
                    (*header, ends.expects_marks) = (next, ends.expects_marks || next.has_marks);
                }
                Ok(false)
            }
            Self::Json(objects) => objects.advance(),
        }
    }

    /// The line and the text of the current row.
    fn row(&self) -> (u64, &[u8]) {
        match self {
            Self::Csv(sheet, _) | Self::Exported(sheet, _) => (sheet.row().line(), sheet.row().raw()),
            Self::Json(objects) => (objects.line(), objects.object()),
        }
    }
}

/// Rejects here what the table would reject, while the text of the row is still available.
fn check_sizes(row: &Row, partitioning: Partitioning) -> Result<(), String> {
    if row.value.len() > VALUE_BYTES_MAX {
        return Err(format!("the value has {} bytes; the limit is {VALUE_BYTES_MAX}", row.value.len()));
    }
    // Encoding at most doubles a key and adds a few bytes, so a short key needs no check.
    if row.key.hash.len() + row.key.sort.len() > KEY_BYTES_MAX / 4 {
        row.key.encode(partitioning).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Collects rows into batches.
struct Cutter<'a> {
    sender: &'a mpsc::Sender<Outcome<Batch>>,
    batch: Batch,
    bytes: usize,
    /// The top record's key of the Redis value whose records are being read. A batch never ends inside a value.
    open_value: Option<Key>,
}

impl Cutter<'_> {
    /// False: nobody listens any more.
    fn push(&mut self, row: Result<Row, Rejected>, file: usize, end: Position) -> bool {
        let mut is_boundary = false;
        if let Ok(row) = &row {
            let is_inside = |top: &Key| row.key.hash == top.hash && row.key.sort.starts_with(&top.sort);
            if !self.open_value.as_ref().is_some_and(is_inside) {
                (is_boundary, self.open_value) = (true, redis_values::top_key(row));
            }
        }
        if (file != self.batch.file || (is_boundary && self.is_full())) && !self.send() {
            return false;
        }
        (self.batch.file, self.batch.end) = (file, end);
        self.batch.row_count += 1;
        match row {
            Ok(row) => {
                self.bytes += row.key.hash.len() + row.key.sort.len() + row.value.len();
                self.batch.rows.push(row);
            }
            Err(rejected) => {
                self.bytes += rejected.row.len();
                self.batch.rejected.push(rejected);
            }
        }
        self.open_value.is_some() || !self.is_full() || self.send()
    }

    fn is_full(&self) -> bool {
        self.batch.row_count as usize >= BATCH_ROWS_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    fn send(&mut self) -> bool {
        if self.batch.row_count == 0 {
            return true;
        }
        let next = Batch { seq: self.batch.seq + 1, ..Batch::default() };
        let batch = std::mem::replace(&mut self.batch, next);
        self.bytes = 0;
        self.sender.blocking_send(Ok(batch)).is_ok()
    }
}

#[cfg(test)]
mod tests;
