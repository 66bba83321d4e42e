//! The library behind `undb import`: CSV, JSON lines, and what `undb kv scan --json` printed, into a table. `from_redis` imports
//! the keys of Redis, `graph` imports graphs, and `export` writes the formats that they read.
//!
//! ```text
//! reader -> source (a thread) --batches, bounded--> load (window of put_many, AIMD) --> ledger
//!                                                                                        |-> rejected rows
//!                                                                                        `-> checkpoint
//! ```
//! Invariant: every row before the checkpoint is acknowledged or in the file of rejected
//! rows, and nothing behind it is in that file. So an interrupted run goes on without loss, and what
//! is written twice is the same record again.
//!
//! | file | | removed |
//! |---|---|---|
//! | `FILE.undb-checkpoint` | cluster, table, mapping, counts, a hash of the rows so far | when the last row is done |
//! | `FILE.rejected.jsonl` | line, reason, row; cut to the checkpoint when a run goes on | when a run starts over |
//!
//! A run resumes by reading the rows before the checkpoint again. That works for compressed files, detects any change
//! to those rows, and lets `repeats.rs` see every key. `--restart` ignores a checkpoint; `--bulk` has none (`bulk.rs`).

mod bulk;
mod checkpoint;
mod expired;
pub mod export;
mod failure;
mod flags;
mod from_redis;
pub mod graph;
mod identity;
mod ledger;
mod load;
mod naming;
mod overwrite;
mod presplit;
mod reader;
mod record;
mod redis_values;
mod repeats;
mod row;
mod sort;
mod source;
mod staging;
mod stall;
mod tally;
mod template;
mod window;

pub use failure::{Cause, Failure, FailureKind, Outcome};
pub use reader::bytes::read_document;

use checkpoint::{Checkpoint, Print};
use flags::FormatFlags;
use futures::future::LocalBoxFuture;
use identity::TargetIdentity;
use ledger::Ledger;
use load::Writing;
use reader::bytes::is_stream;
use row::{Mapping, Rows};
use source::{Findings, Plan, Source};
use std::path::{Path, PathBuf};
use std::time::Duration;
use template::Template;
use undb_sdk::{Admin, Client};
use undb_terminal::bytes_text::{counted, duration, size, span};
use undb_terminal::output;
use undb_terminal::progress::Progress;

/// What to import, and how.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    /// Input files, read in this order; - for stdin, or redis[s]://[USER:PASSWORD@]HOST[:PORT][/DATABASE]
    #[arg(required = true)]
    file: Vec<PathBuf>,
    /// Key column, or a template such as '{package}/{version}'; omit it for the output of `undb export`
    #[arg(long, value_name = "COLUMN|TEMPLATE")]
    key: Option<Template>,
    /// Sort key column or template
    #[arg(long, value_name = "COLUMN|TEMPLATE", requires = "key")]
    sort_key: Option<Template>,
    /// Value column [default: the whole row]
    #[arg(long, value_name = "COLUMN", requires = "key")]
    value: Option<String>,
    /// Path of the array that has the rows, in JSON such as {"data": [...]}
    #[arg(long, value_name = "FIELD", requires = "key")]
    rows: Option<String>,
    /// Input format [default: from the file extension, or else from the content]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Store keys with a {hash tag} under their names even before an upgrade from version 0.1.2 is finalized
    #[arg(long, requires = "key", hide = true)]
    literal_keys: bool,
    /// Time to live of the records that have no expiry time, such as 30s, 10m, 2h or 7d
    #[arg(long, value_parser = duration, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Let a later row replace an earlier row with the same key, instead of reporting it with exit code 10
    #[arg(long)]
    last_wins: bool,
    /// Accept input that may lack keys, such as a part of an export or of a Redis Cluster
    #[arg(long)]
    allow_incomplete: bool,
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
    /// Directory for sorting the keys; --bulk needs twice the size of the data there [default: FILE's directory]
    #[arg(long, value_name = "DIR")]
    sort_dir: Option<PathBuf>,
    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    format_flags: FormatFlags,
    #[command(flatten)]
    redis: from_redis::Flags,
}

impl Args {
    /// Returns the directory for temporary files.
    fn sort_dir(&self) -> PathBuf {
        let beside_input =
            self.file.first().filter(|first| !is_stream(first)).and_then(|first| first.parent());
        self.sort_dir.clone().unwrap_or_else(|| Path::new(".").join(beside_input.unwrap_or(Path::new(""))))
    }
}

/// What a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Values separated by commas, semicolons, tabs or vertical bars
    #[value(alias = "tsv")]
    Csv,
    /// JSON objects, one per line or in an array
    #[value(alias = "json")]
    Jsonl,
    /// A snapshot of Redis or Valkey
    Rdb,
}

impl Format {
    fn of_name(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        match without_compression(&name).rsplit_once('.')?.1 {
            "csv" | "tsv" | "tab" => Some(Self::Csv),
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            _ => None,
        }
    }
}

/// Imports files or Redis servers into a table, or resumes that import. It connects after it has checked `args`.
pub fn import(args: Args, cluster: undb_sdk::Options, table: &str) -> LocalBoxFuture<'_, Outcome> {
    Box::pin(run(args, cluster, table))
}

async fn run(args: Args, cluster: undb_sdk::Options, table_name: &str) -> Outcome {
    let first =
        args.file.first().ok_or_else(|| Failure::usage("missing input: give FILE, or - for stdin"))?;
    if from_redis::is_wanted(&args)? {
        return from_redis::run(&args, cluster, table_name).await;
    }
    let rows = rows_of(&args)?;
    let (checkpoint_path, rejected_path) = outputs(&args, first)?;
    // Connect first: a wrong table is found out before a large file is looked at.
    let client = Client::connect(cluster.clone()).await?;
    let (table, identity) = TargetIdentity::pin(&client.table(table_name).await?);
    // Redis has no sort keys, and the output of a scan has its keys as they are stored.
    let uses_hash_tags =
        table.hash_tags() && args.key.is_some() && args.sort_key.is_none() && !args.literal_keys;
    let restores_names = !table.hash_tags() && matches!(rows, Rows::Records);
    let mapping = format!("{} hash_tags={uses_hash_tags}", rows.describe());
    let print = Print {
        cluster: client.cluster_id(),
        table: table_name.to_owned(),
        table_id: Some(identity.id),
        mapping,
    };
    let plan = Plan {
        files: args.file.clone(),
        format: args.format,
        options: args.format_flags.options(),
        rows,
        rows_path: args.rows.clone(),
        partitioning: table.partitioning(),
        uses_hash_tags,
        restores_names,
        ttl: args.ttl,
        repeats_dir: (!args.last_wins).then(|| args.sort_dir()),
        allows_incomplete: args.allow_incomplete,
    };
    let checkpoint = match (&checkpoint_path, args.restart) {
        (Some(path), false) => Checkpoint::load(path, &print, "--checkpoint with another file")?,
        _ => None,
    };
    let is_bulk = args.bulk;
    let opening = tokio::task::spawn_blocking(move || {
        // A bulk load reads all rows before it writes any.
        if !is_bulk {
            Source::verify(&plan)?;
        }
        resume(plan, checkpoint)
    });
    let (source, start) = opening.await.map_err(Failure::internal)??;
    presplit::split_for(&client.admin(), &table, &args.file).await;
    let findings = source.findings();
    let progress = Progress::new(source.total_bytes(), start.offset, start.rows, args.quiet);
    let (imported_before, is_resumed) = (start.imported(), start.rows > 0);
    let mut ledger = Ledger::new(start, &args.file, checkpoint_path, rejected_path, print)?;
    if !is_resumed {
        // An old checkpoint must not outlive the rejected rows that it counts.
        ledger.done()?;
    }
    let writing = Writing { concurrency: args.concurrency, retry_for: Duration::from_secs(args.retry_for) };
    if args.bulk {
        let shown = Admin::new(&cluster)?.get("tables", table.name(), "").await.unwrap_or_default();
        let shown = shown.last().and_then(|json| serde_json::from_str::<serde_json::Value>(json).ok());
        let shown = shown.unwrap_or_default();
        let bulk = bulk::Bulk {
            dir: args.sort_dir(),
            ttl: args.ttl,
            spec: serde_json::from_value(shown["spec"].clone()).ok(),
            quota: serde_json::from_value(shown["status"]["quota"]["effective"].clone()).ok(),
            retry_for: writing.retry_for,
            quiet: args.quiet,
        };
        let loaded = identity.guard(bulk.load(source, &table, &mut ledger, &progress)).await;
        progress.finish();
        return loaded.and_then(|()| report(&ledger, &progress, 0, findings.get()));
    }
    let stop = load::stop_on_signal();
    let ended = identity.guard(load::load(source, &table, writing, &mut ledger, &progress, stop)).await;
    progress.finish();
    if matches!(ended, Ok(load::Ended::Complete)) {
        return report(&ledger, &progress, imported_before, findings.get());
    }
    let rows = ledger.state().rows;
    if rows > 0 {
        ledger.save(true)?;
    }
    let again = if ledger.can_resume() { "; run the same command again to resume" } else { "" };
    Err(match ended {
        Ok(_) => Failure::new(FailureKind::Interrupted, format!("stopped after row {rows}{again}")),
        Err(failure) if rows == 0 => failure,
        Err(failure) => failure.with_state(format_args!("after row {rows}{again}")),
    })
}

/// The paths of the checkpoint, if the import can resume, and of the rejected rows.
fn outputs(args: &Args, first: &Path) -> Outcome<(Option<PathBuf>, PathBuf)> {
    let can_resume = !args.bulk && !args.file.iter().any(|file| is_stream(file));
    let checkpoint =
        can_resume.then(|| args.checkpoint.clone().unwrap_or_else(|| beside(first, ".undb-checkpoint")));
    let stem = if is_stream(first) { Path::new("stdin") } else { first };
    let rejected = args.rejected.clone().unwrap_or_else(|| beside(stem, ".rejected.jsonl"));
    overwrite::check_distinct(&args.file, checkpoint.as_deref(), &rejected)?;
    if let Some(path) = &args.rejected {
        overwrite::check_replaceable("--rejected", path, &["line", "reason"])?;
    }
    if let Some(path) = args.checkpoint.as_ref().filter(|_| can_resume) {
        if path.exists() && !path.is_file() {
            return Err(Failure::usage("--checkpoint must name a regular file"));
        }
        for path in [path, &checkpoint::temporary(path)] {
            overwrite::check_replaceable("--checkpoint", path, &["format_version", "print"])?;
        }
    }
    Ok((checkpoint, rejected))
}

/// Opens the input after the rows of the checkpoint, or at its start if those rows have changed.
fn resume(plan: Plan, checkpoint: Option<Checkpoint>) -> Outcome<(Source, Checkpoint)> {
    if let Some(checkpoint) = checkpoint {
        let mut source = Source::open(plan.clone())?;
        if source.skip_to(&checkpoint)? {
            let (done, bytes) = (checkpoint.rows, size(checkpoint.offset));
            output::note(format_args!("resuming after row {done} ({bytes}); use --restart to start over"));
            return Ok((source, checkpoint));
        }
        output::note(format_args!("the input {CHANGED}"));
    }
    Ok((Source::open(plan)?, Checkpoint::default()))
}

const CHANGED: &str =
    "has changed since the checkpoint was written, or is read with other options; starting over";

/// Reports an import that has reached the end of its input.
fn report(
    ledger: &Ledger,
    progress: &Progress,
    imported_before: u64,
    findings: Option<&Findings>,
) -> Outcome {
    let (state, findings) = (ledger.state(), findings.cloned().unwrap_or_default());
    findings.warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    if let Some(tagged) = findings.tagged.sentence("key", "had a Redis hash tag") {
        output::note(format_args!(
            "{tagged}; the SDKs find such keys once the cluster's upgrade is finalized"
        ));
    }
    let imported = state.imported();
    let (_, bytes) = progress.since_start();
    let mut sentences = vec![summary(imported, imported - imported_before, bytes, progress.elapsed())];
    sentences
        .extend((state.expired > 0).then(|| format!("{} skipped", counted(state.expired, "expired row"))));
    output::note(sentences.join("; "));
    ledger.done()?;
    let rejected = (state.rejected > 0).then(|| {
        let (rows, path) = (counted(state.rejected, "row"), ledger.rejected_path().display());
        rejection(&format!("{rows} rejected; see {path}"), ledger.first_rejection(), imported)
    });
    conclude(
        rejected,
        findings.repeats.report("key", "to keep all rows, add a column to --key or --sort-key"),
    )
}

/// Fails if an import that has reached the end of its input has rejected rows, or has any of the other problems.
fn conclude(rejected: Option<Failure>, problems: impl IntoIterator<Item = String>) -> Outcome {
    let problems = problems.into_iter().collect::<Vec<_>>().join("\n");
    match rejected {
        None if problems.is_empty() => Ok(()),
        None => Err(Failure::new(FailureKind::Partial, problems)),
        Some(rejected) if problems.is_empty() => Err(rejected),
        Some(rejected) => Err(Failure { after: format!("\n{problems}"), ..rejected }),
    }
}

/// Returns the failure of an import that has rejected rows. It is a partial success only if it has imported others.
fn rejection(summary: &str, first: Option<String>, imported: u64) -> Failure {
    let first = first.map(|first| format!("\n  {first:.600}")).unwrap_or_default();
    match imported {
        0 => Failure::invalid(format!("nothing was imported: {summary}{first}")),
        _ => Failure::new(FailureKind::Partial, format!("{summary}{first}")),
    }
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

/// A lowercase file name without its `.gz` or `.zst`.
fn without_compression(name: &str) -> &str {
    [".gz", ".gzip", ".zst", ".zstd"].iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}

fn rows_of(args: &Args) -> Outcome<Rows> {
    if args.file.iter().filter(|file| file.as_os_str() == "-").count() > 1 {
        return Err(Failure::usage("stdin can be read only once; give - once"));
    }
    let is_export = |file: &Path| {
        let text = reader::Text::open(file, args.format_flags.options().encoding);
        text.is_ok_and(|mut text| text.sample().is_ok_and(crate::export::csv::has_header))
    };
    for file in &args.file {
        match args.format.or_else(|| Format::of_name(file)) {
            Some(Format::Csv) if args.key.is_none() && !is_stream(file) && !is_export(file) => {
                return Err(Failure::usage(source::NEEDS_KEY));
            }
            // This is more likely a stray word on the command line than a missing file.
            None if args.key.is_some() && !is_stream(file) && matches!(file.try_exists(), Ok(false)) => {
                return Err(Failure::usage(format!(
                    "`{}` is neither a flag nor an existing file",
                    file.display()
                )));
            }
            _ => {}
        }
    }
    let Some(key) = args.key.clone() else { return Ok(Rows::Records) };
    Ok(Rows::Mapped(Mapping::new(key, args.sort_key.clone(), args.value.clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_that_rejects_every_row_is_no_partial_success() {
        let failure =
            |imported| rejection("2 rows rejected", Some("a.csv:2: the key is empty".into()), imported);
        assert_eq!(
            [failure(0).kind(), failure(1).kind()],
            [FailureKind::Invalid, FailureKind::Partial].map(Some)
        );
        assert_eq!(failure(1).to_string(), "2 rows rejected\n  a.csv:2: the key is empty");
    }

    #[test]
    fn rejected_rows_are_not_counted_as_imported() {
        let second = Duration::from_secs(1);
        assert_eq!(summary(0, 0, 2048, second), "0 rows imported (2.0 KiB in 1.0s, 0 rows/s, 2.0 KiB/s)");
        let resumed = summary(11, 4, 2048, second);
        assert!(resumed.starts_with("11 rows imported (4 in this run, 2.0 KiB"), "{resumed}");
    }
}
