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

use crate::bytes_text::{counted, size, span};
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
  undb import --bulk --table empty --key id big.jsonl              bulk load, bypassing the log
  undb kv scan --json > table.jsonl; undb import --table copy table.jsonl      copy a table
  undb import graph --mapping social.yaml                          vertices and edges

--key and --sort-key take a column name, or a template with {column} placeholders. Without --value,
a CSV row is stored as a JSON object.
Without --key, the file must be the output of `undb kv scan --json`. Each record keeps its sort key,
value, expiry time and kind (Redis hash, HTTP content type), and gets a new version. In a table with
ttlSeconds, records without an expiry time get the table's TTL.
To resume an interrupted import, run the same command again. Rejected rows are written to
FILE.rejected.jsonl with the reason, and the exit code is 10.";

/// Load a CSV or JSONL file into a table, or CSV files into a graph
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    model: Option<Model>,
    /// Input file, or - for stdin
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// Key column, or a template such as '{package}/{version}'; omit it for the output of `undb kv scan
    /// --json`
    #[arg(long, value_name = "COLUMN|TEMPLATE")]
    key: Option<Template>,
    /// Sort key column or template
    #[arg(long, value_name = "COLUMN|TEMPLATE", requires = "key")]
    sort_key: Option<Template>,
    /// Value column [default: the whole row]
    #[arg(long, value_name = "COLUMN", requires = "key")]
    value: Option<String>,
    /// Input format [default: from the file extension]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// CSV column delimiter
    #[arg(long, default_value = ",", value_name = "CHAR")]
    delimiter: String,
    /// Time to live of the records, such as 30s, 10m, 2h or 7d
    #[arg(long, value_parser = duration, value_name = "TIME", requires = "key")]
    ttl: Option<Duration>,
    /// Maximum number of concurrent batches; reduced automatically when stores are busy
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    concurrency: u32,
    /// Give up when no write has succeeded for this long
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    retry_for: u64,
    /// Checkpoint file for resuming [default: FILE.undb-checkpoint]
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    /// File for rejected rows [default: FILE.rejected.jsonl]
    #[arg(long, value_name = "FILE")]
    rejected: Option<PathBuf>,
    /// Ignore the checkpoint and start from the first row
    #[arg(long)]
    restart: bool,
    /// Bulk-load empty shards: sort all rows, then install each shard's data, bypassing the log
    #[arg(long, conflicts_with_all = ["checkpoint", "restart", "concurrency"])]
    bulk: bool,
    /// Directory in which --bulk sorts; needs twice the size of the data [default: FILE's directory]
    #[arg(long, value_name = "DIR", requires = "bulk")]
    sort_dir: Option<PathBuf>,
    /// Do not show progress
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
    /// Comma-separated values with a header line
    Csv,
    /// One JSON object per line
    Jsonl,
}

/// Loads, or goes on loading.
pub async fn run(args: Args) -> Outcome {
    if let Some(Model::Graph(args)) = args.model {
        return graph::run(args).await;
    }
    let file = args.file.clone().ok_or_else(|| Failure::usage("missing input: give FILE, or - for stdin"))?;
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
        output::note(format_args!("resuming after row {done} ({bytes}); use --restart to start over"));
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
    let again = if ledger.can_resume() { "; run the same command again to resume" } else { "" };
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
            format!("{} rejected; see {}", counted(state.rejected, "row"), ledger.rejected_path().display()),
        ));
    }
    ledger.done()?;
    Ok(Exit::Ok)
}

/// `now`: of them, in this run, which read so many bytes.
fn summary(imported: u64, now: u64, bytes: u64, elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64();
    let a_second = |n: u64| n as f64 / seconds.max(0.001);
    let earlier = if now == imported { String::new() } else { format!("{now} in this run, ") };
    format!(
        "{} imported ({earlier}{} in {}, {:.0} rows/s, {}/s)",
        counted(imported, "row"),
        size(bytes),
        span(seconds),
        a_second(now),
        size(a_second(bytes) as u64)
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
        (Some(_), None) => Err(Failure::usage(
            "cannot infer the format from the file name; give --format csv or --format jsonl",
        )),
        (None, Some(Format::Csv)) => {
            Err(Failure::usage("a CSV import needs a key column; give --key COLUMN"))
        }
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
        assert!(resumed.starts_with("11 rows imported (4 in this run, 2.0 KiB"), "{resumed}");
    }
}
