//! `undb import`: CSV, JSON lines, and what `undb kv scan --json` printed, into a table.
//!
//! ```text
//! source (a thread) --batches, bounded--> load (window of put_many, AIMD) --> ledger
//!                                                                              |-> rejected rows
//!                                                                              `-> checkpoint
//! ```
//! Invariant: everything before the checkpoint's offset is acknowledged or in the file of rejected
//! rows, and nothing behind it is in that file. So an interrupted run goes on without loss, and what
//! is written twice is the same record again.
//!
//! | file | | dies |
//! |---|---|---|
//! | `FILE.undb-checkpoint` | cluster, table, mapping, offset, counts, a hash of FILE | when all are in |
//! | `FILE.rejected.jsonl` | line, reason, row; cut to the checkpoint when a run goes on | never |
//!
//! A checkpoint stays while there are rejected rows; `--restart` ignores it. `--bulk` has none (`bulk.rs`).

mod bulk;
mod checkpoint;
mod graph;
mod ledger;
mod load;
mod progress;
mod record;
mod row;
mod sort;
mod source;
mod stall;
mod template;
mod window;

use crate::bytes_text::{size, span};
use crate::command::kv::io::duration;
use crate::connect::OnTable;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use checkpoint::{Checkpoint, Print};
use ledger::Ledger;
use load::Writing;
use progress::Progress;
use row::{Mapping, Rows};
use source::Source;
use std::path::{Path, PathBuf};
use std::time::Duration;
use template::Template;
use undb_sdk::Expiry;

const EXAMPLES: &str = "\
Examples:
  undb import --table packages --key package packages.jsonl        the whole line is the value
  undb import --key '{package}/{version}' --value stanza packages.jsonl
  undb import --key user --sort-key date --value amount sales.csv  one column is the value
  zcat big.jsonl.gz | undb import --key id --format jsonl -
  undb import --bulk --table empty --key id big.jsonl              sorted, past the log
  undb kv scan --json > table.jsonl; undb import --table copy table.jsonl      a table as it was
  undb import graph --mapping social.yaml                          vertices and edges

--key and --sort-key take a column, or a template with {column}s. Of a CSV file the whole row
becomes a JSON object.

Without --key the file is what `undb kv scan --json` wrote: each record comes back with its sort
key, its value, the time at which it expires, and its kind (hashes of Redis, content types of HTTP).
Versions are new. In a table with ttlSeconds, records without an expiry get that one.

When it is interrupted, the same command goes on where it stopped. Rows that cannot be written go to
FILE.rejected.jsonl with the reason, and the exit code is 10.";

/// Load a CSV or JSONL file into a table, or CSV files into a graph
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    model: Option<Model>,
    /// The file, or - for stdin
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Column of the key, or a template: '{package}/{version}'; leave it out for what `undb kv scan --json` wrote
    #[arg(long, value_name = "COLUMN|TEMPLATE")]
    key: Option<Template>,
    /// Column or template of the sort key
    #[arg(long, value_name = "COLUMN|TEMPLATE", requires = "key")]
    sort_key: Option<Template>,
    /// Column of the value; without it the whole row is
    #[arg(long, value_name = "COLUMN", requires = "key")]
    value: Option<String>,
    /// What the file holds; without it its name decides
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// What separates the columns of a CSV file
    #[arg(long, default_value = ",", value_name = "CHAR")]
    delimiter: String,
    /// Records vanish after this time: 30s, 10m, 2h, 7d
    #[arg(long, value_parser = duration, value_name = "TIME", requires = "key")]
    ttl: Option<Duration>,
    /// Most batches under way at once; fewer when the stores are busy
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    concurrency: u32,
    /// Give up when no write went through for this long; the same command then goes on there
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    retry_for: u64,
    /// Where to note how far it came [default: FILE.undb-checkpoint]
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    /// Where to put rows that cannot be written [default: FILE.rejected.jsonl]
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
    /// Begin at the first row, whatever the checkpoint says
    #[arg(long)]
    restart: bool,
    /// Into empty shards: sort all rows first, and give each shard its own at once, past the log
    #[arg(long, conflicts_with_all = ["checkpoint", "restart", "concurrency"])]
    bulk: bool,
    /// Where --bulk sorts; it needs room for the rows twice [default: beside FILE]
    #[arg(long, value_name = "DIR", requires = "bulk")]
    sort_dir: Option<PathBuf>,
    /// No progress
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    on: OnTable,
}

/// What is more than records.
#[derive(Debug, clap::Subcommand)]
enum Model {
    Graph(graph::Args),
}

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Comma-separated, the first line names the columns
    Csv,
    /// One JSON object a line
    Jsonl,
}

/// Loads, or goes on loading.
pub async fn run(args: Args) -> Outcome {
    if let Some(Model::Graph(args)) = args.model {
        return graph::run(args).await;
    }
    let file = args.file.clone().ok_or_else(|| Failure::usage("which file? give FILE, or - for stdin"))?;
    let stdin = file.as_os_str() == "-";
    let rows = rows_of(&args)?;
    // Connect first: a wrong table is found out before a large file is looked at.
    let client = args.on.connect.client().await?;
    let table = client.table(&args.on.table).await?;
    let print =
        Print { cluster: client.cluster_id(), table: args.on.table.clone(), mapping: rows.describe() };
    let at = |named: &Option<PathBuf>, suffix: &str| {
        named.clone().or_else(|| (!stdin).then(|| beside(&file, suffix)))
    };
    let checkpoint_path = at(&args.checkpoint, ".undb-checkpoint").filter(|_| !stdin && !args.bulk);
    let rejected_path =
        at(&args.rejected, ".rejected.jsonl").unwrap_or_else(|| "stdin.rejected.jsonl".into());

    let start = match (&checkpoint_path, args.restart) {
        (Some(path), false) => Checkpoint::load(path, &file, &print)?.unwrap_or_default(),
        _ => Checkpoint::default(),
    };
    if start.offset > 0 {
        let (done, bytes) = (start.rows, size(start.offset));
        output::note(format_args!("going on after row {done} ({bytes}); --restart begins anew"));
    }
    let source = Source::open(&file, rows, start.offset, start.lines)?;
    let progress = Progress::new(source.total_bytes(), start.offset, start.rows, args.quiet);
    let imported_before = start.rows - start.rejected;
    let mut ledger = Ledger::new(start, &file, checkpoint_path, rejected_path, print)?;
    let writing = Writing { concurrency: args.concurrency, retry_for: Duration::from_secs(args.retry_for) };
    if args.bulk {
        let dir =
            args.sort_dir.unwrap_or_else(|| Path::new(".").join(file.parent().unwrap_or(Path::new(""))));
        let shown =
            super::get::fetch(&args.on.connect.admin()?, super::get::Kind::Tables, table.name(), "").await;
        let spec = shown.ok().and_then(|mut all| serde_json::from_value(all.pop()?["spec"].take()).ok());
        let bulk = bulk::Bulk { dir, ttl: args.ttl, spec, retry_for: writing.retry_for, quiet: args.quiet };
        let loaded = bulk.load(source, &table, &mut ledger, &progress).await;
        progress.finish();
        return loaded.and_then(|()| report(Ok(load::Ended::Complete), &ledger, &progress, 0));
    }
    let stop = load::stop_on_signal();
    let ended = load::load(source, &table, writing, &mut ledger, &progress, stop).await;
    ledger.save(true)?;
    progress.finish();
    report(ended, &ledger, &progress, imported_before)
}

fn report(
    ended: Outcome<load::Ended>,
    ledger: &Ledger,
    progress: &Progress,
    imported_before: u64,
) -> Outcome {
    let state = ledger.state();
    let again = if ledger.can_resume() { "; the same command goes on there" } else { "" };
    let ended = ended.map_err(|failure| match state.rows {
        0 => failure,
        rows => Failure::new(failure.exit, format!("{} (after row {rows}{again})", failure.message)),
    })?;
    if ended == load::Ended::Stopped {
        return Err(Failure::new(Exit::Interrupted, format!("stopped after row {}{again}", state.rows)));
    }
    let imported = state.rows - state.rejected;
    let (_, bytes) = progress.since_start();
    output::note(summary(imported, imported - imported_before, bytes, progress.elapsed()));
    if state.rejected > 0 {
        return Err(Failure::new(
            Exit::Partial,
            format!("{} rows were rejected; see {}", state.rejected, ledger.rejected_path().display()),
        ));
    }
    ledger.done()?;
    Ok(Exit::Ok)
}

/// `now`: of them, in this run, which read so many bytes.
fn summary(imported: u64, now: u64, bytes: u64, elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64();
    let a_second = |n: u64| n as f64 / seconds.max(0.001);
    let earlier = if now == imported { String::new() } else { format!("{now} of them now, ") };
    format!(
        "{imported} rows imported ({earlier}{} in {}, {:.0} rows/s, {}/s)",
        size(bytes),
        span(seconds),
        a_second(now),
        size(a_second(bytes) as u64),
    )
}

fn beside(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn rows_of(args: &Args) -> Outcome<Rows> {
    match (&args.key, format_of(args)) {
        (Some(key), Some(format)) => Ok(Rows::Mapped(Mapping {
            format,
            key: key.clone(),
            sort_key: args.sort_key.clone(),
            value: args.value.clone(),
            delimiter: delimiter(&args.delimiter)?,
            expiry: args.ttl.map_or(Expiry::Never, Expiry::After),
        })),
        (Some(_), None) => {
            Err(Failure::usage("the file's name does not say what it holds; give --format csv or jsonl"))
        }
        (None, Some(Format::Csv)) => Err(Failure::usage("which column is the key? give --key COLUMN")),
        (None, _) => Ok(Rows::Records),
    }
}

fn format_of(args: &Args) -> Option<Format> {
    let extension =
        args.file.as_deref().and_then(Path::extension).and_then(|e| e.to_str()).map(str::to_ascii_lowercase);
    args.format.or(match extension.as_deref() {
        Some("csv" | "tsv") => Some(Format::Csv),
        Some("jsonl" | "ndjson" | "json") => Some(Format::Jsonl),
        _ => None,
    })
}

fn delimiter(text: &str) -> Outcome<u8> {
    match text.as_bytes() {
        [one] => Ok(*one),
        b"\\t" => Ok(b'\t'),
        _ => Err(Failure::usage("--delimiter must be one byte, or \\t")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_rows_are_not_counted_as_imported() {
        let second = Duration::from_secs(1);
        assert_eq!(summary(0, 0, 2048, second), "0 rows imported (2.0 KiB in 1.0s, 0 rows/s, 2.0 KiB/s)");
        let resumed = summary(11, 4, 2048, second);
        assert!(resumed.starts_with("11 rows imported (4 of them now, 2.0 KiB"), "{resumed}");
    }
}
