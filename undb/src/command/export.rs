//! `undb export`: the flags, the progress bar and the summary of `undb_import::export`.

use super::get::{Kind, fetch};
use crate::bytes_text::{counted, span};
use crate::connect::{Connect, OnTable};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_import::export::{self, Destination, Error, Omission, OnProgress, Options};
use undb_runtime::Shutdown;
use undb_sdk::{ErrorCode, Span, Table};
use undb_terminal::progress::Progress;

const EXAMPLES: &str = "\
Examples:
  undb export --table orders orders.jsonl        `undb import orders.jsonl` reads it again
  undb export --prefix user: users.csv           for a spreadsheet
  undb export dump.rdb                           a file that Redis and Valkey load
  undb export --format csv | gzip > all.csv.gz
  undb export graph social.jsonl                 vertices, edges and indexes

The export has the data of one moment. FILE appears only when the export has succeeded.
The export stops with exit code 6 at a record that the format cannot hold, such as one with a sort
key in an RDB file. In CSV, a cell that a spreadsheet would interpret begins with an apostrophe,
which `undb import` removes.";

/// Write a table as JSON Lines, CSV or a Redis RDB file, or a graph as vertices and edges
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    model: Option<Model>,
    #[command(flatten)]
    target: Target,
    /// Output format [default: from the file extension, or else jsonl]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// How an RDB file encodes the few stream entries on which servers disagree [default: refuse such entries]
    #[arg(long, value_enum, value_name = "FORM")]
    stream_encoding: Option<StreamEncoding>,
    /// Export only keys with this prefix, from a range table
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Leave out what cannot be exported, keep the file, and exit with code 10
    #[arg(long)]
    allow_partial: bool,
    #[command(flatten)]
    on: OnTable,
}

#[derive(Debug, clap::Args)]
struct Target {
    /// Output file, or - for stdout
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Replace FILE if it exists
    #[arg(long)]
    overwrite: bool,
    /// Export everything as of one moment, which is the default
    #[arg(long, conflicts_with = "allow_inconsistent")]
    snapshot: bool,
    /// Read without a snapshot, although the export can then have a part of a transaction
    #[arg(long)]
    allow_inconsistent: bool,
    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Model {
    Graph(GraphArgs),
}

/// Write the vertices, edges and indexes of a graph as JSON Lines, which `undb import graph` reads
#[derive(Debug, clap::Args)]
struct GraphArgs {
    #[command(flatten)]
    target: Target,
    /// Table that stores the graph
    #[arg(long, default_value = "graph", value_name = "NAME")]
    table: String,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Format {
    /// One JSON object per record
    #[value(alias = "json")]
    Jsonl,
    /// One row per record
    Csv,
    /// A snapshot for Redis 7.0 or later, or Valkey
    Rdb,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum StreamEncoding {
    /// The form of Redis 7.0
    Padded,
    /// The form of Redis 8.8, Valkey 9.1 and later versions
    Compact,
}

/// Exports a table or a graph.
pub async fn run(args: Args) -> Outcome {
    if let Some(Model::Graph(args)) = &args.model {
        return graph(args).await;
    }
    if args.target.file.as_os_str() == "graph" {
        return Err(Failure::usage(
            "`graph` must directly follow `export`; for a file of that name, write ./graph",
        ));
    }
    let format = match args.format.or(format_of_name(&args.target.file)?) {
        None | Some(Format::Jsonl) => export::Format::Jsonl,
        Some(Format::Csv) => export::Format::Csv,
        Some(Format::Rdb) => export::Format::Rdb,
    };
    if args.stream_encoding.is_some() && format != export::Format::Rdb {
        return Err(Failure::usage(
            "--stream-encoding applies only to an RDB file; omit it, or add --format rdb",
        ));
    }
    let destination = args.target.open(format)?;
    let options = Options {
        format,
        stream_encoding: args.stream_encoding.map(|encoding| match encoding {
            StreamEncoding::Padded => export::StreamEncoding::Padded,
            StreamEncoding::Compact => export::StreamEncoding::Compact,
        }),
        span: args.prefix.clone().map_or(Span::All, |prefix| Span::Prefix(prefix.into_vec().into())),
        is_snapshot: args.target.is_snapshot(),
        allows_omissions: args.allow_partial,
        spool_dir: destination.spool_dir(),
    };
    let table = args.on.open().await?;
    let total = if args.prefix.is_none() { table_bytes(&args.on.connect, &table).await } else { None };
    let progress = Progress::new(total, 0, 0, args.target.quiet).counting("key");
    let work = async |to: &mut dyn Write, on_progress: OnProgress<'_>| {
        export::write_records(&table, &options, to, on_progress).await
    };
    let summary = args.target.write(destination, format, &progress, work).await?;
    args.target.report(&counted(summary.keys, "key"), &progress);
    report_portability(&summary);
    match summary.first_omission {
        None => Ok(Exit::Ok),
        Some(first) => Err(Failure::new(
            Exit::Partial,
            format!(
                "the export is partial, with {}; the first: {first}",
                counted(summary.omissions, "omission")
            ),
        )),
    }
}

async fn graph(args: &GraphArgs) -> Outcome {
    if let Some(Format::Csv | Format::Rdb) = format_of_name(&args.target.file)? {
        return Err(Failure::usage("a graph is exported as JSON Lines; name a .jsonl file"));
    }
    let destination = args.target.open(export::Format::Jsonl)?;
    let table = args.connect.client().await?.table(&args.table).await?;
    let progress =
        Progress::new(table_bytes(&args.connect, &table).await, 0, 0, args.target.quiet).counting("element");
    let work = async |to: &mut dyn Write, on_progress: OnProgress<'_>| {
        export::graph::write_graph(&table, args.target.is_snapshot(), to, on_progress).await
    };
    let summary = args.target.write(destination, export::Format::Jsonl, &progress, work).await?;
    let vertices = if summary.vertices == 1 { "vertex" } else { "vertices" };
    let what = format!("{} {vertices} and {}", summary.vertices, counted(summary.edges, "edge"));
    args.target.report(&what, &progress);
    Ok(Exit::Ok)
}

/// Names the keys that other tools may not read as the user expects.
fn report_portability(summary: &export::Summary) {
    if summary.stored_values > 0 {
        output::note(format_args!(
            "the export has {} in their stored form, which only `undb import` reads; use --format rdb for other tools",
            counted(summary.stored_values, "Redis collection")
        ));
    }
    if let Some(first) = &summary.tagged_keys.first {
        output::note(format_args!(
            "the export has {} with a hash tag, such as `{first}`, in their stored form: `key` is the tag, and `sort_key` \
             encodes the name. `undb import` restores the names; use --format rdb for other tools",
            counted(summary.tagged_keys.count, "key")
        ));
    }
}

/// Explains why a command that reads a whole table has no snapshot.
pub fn no_snapshot(error: undb_sdk::Error) -> Failure {
    let remedy = match error.code() {
        ErrorCode::NotPrimary => {
            "; connect to the primary site or, at an active secondary site, add --allow-inconsistent"
        }
        ErrorCode::NotSupported | ErrorCode::TooLarge | ErrorCode::ServerBusy => {
            "; to read without one, stop the writers and add --allow-inconsistent"
        }
        _ => "",
    };
    let cause = Failure::from(error);
    Failure::new(cause.exit, format!("cannot open a snapshot: {}{remedy}", cause.message))
}

fn format_of_name(file: &Path) -> Outcome<Option<Format>> {
    match file.extension().unwrap_or_default().to_string_lossy().to_lowercase().as_str() {
        "csv" => Ok(Some(Format::Csv)),
        "rdb" => Ok(Some(Format::Rdb)),
        other @ ("gz" | "gzip" | "zst" | "zstd" | "zip" | "xz" | "bz2" | "tsv" | "tab" | "xlsx"
        | "parquet") => Err(Failure::usage(format!(
            "an export cannot write a .{other} file; name a .jsonl, .csv or .rdb file, or omit FILE and use a pipe"
        ))),
        _ => Ok(None),
    }
}

/// Returns the size of the table for the progress bar, if the client may read it.
async fn table_bytes(connect: &Connect, table: &Table) -> Option<u64> {
    let found = fetch(&connect.admin().ok()?, Kind::Tables, table.name(), "").await.ok()?;
    found.first()?["status"]["liveBytes"].as_u64().filter(|bytes| *bytes > 0)
}

/// Standard output that escapes what a terminal would interpret.
struct Terminal;

impl Write for Terminal {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write_all(output::printable(bytes).as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

impl Target {
    fn is_snapshot(&self) -> bool {
        self.snapshot || !self.allow_inconsistent
    }

    fn is_stdout(&self) -> bool {
        self.file.as_os_str() == "-" || self.file.as_os_str() == "/dev/stdout"
    }

    fn open(&self, format: export::Format) -> Outcome<Destination> {
        match (self.is_stdout(), output::is_terminal()) {
            (false, _) => {
                Destination::file(&self.file, self.overwrite).map_err(|error| self.unwritable(&error))
            }
            (true, false) => Ok(Destination::stream(Box::new(io::stdout()))),
            (true, true) if format == export::Format::Rdb => {
                Err(Failure::usage("an RDB file is binary; give FILE, or use a pipe"))
            }
            (true, true) => Ok(Destination::stream(Box::new(Terminal))),
        }
    }

    /// Runs an export until it ends or is interrupted, and completes or abandons its destination.
    async fn write<T>(
        &self,
        mut destination: Destination,
        format: export::Format,
        progress: &Progress,
        work: impl AsyncFnOnce(&mut dyn Write, OnProgress<'_>) -> Result<T, Error>,
    ) -> Outcome<T> {
        let stop = Shutdown::on_signals(Duration::from_secs(10)).token();
        let on_progress = |bytes, count| progress.at(bytes, count, 0);
        let written = tokio::select! {
            biased;
            () = stop.cancelled() => Err(Failure::new(Exit::Interrupted, "stopped")),
            written = work(destination.writer(), &on_progress) => written.map_err(|error| self.failure(error)),
        };
        progress.finish();
        match written {
            Ok(summary) => destination.complete().map(|()| summary).map_err(|error| self.unwritable(&error)),
            Err(failure) => {
                destination.abandon(format.failure_mark());
                let state = if self.is_stdout() { "the output is incomplete" } else { "no file was written" };
                Err(Failure::new(failure.exit, format!("{} ({state})", failure.message)))
            }
        }
    }

    fn report(&self, what: &str, progress: &Progress) {
        let isolation = if self.is_snapshot() { " from one snapshot" } else { " without a snapshot" };
        output::note(format_args!(
            "{what} exported in {}{isolation}",
            span(progress.elapsed().as_secs_f64())
        ));
    }

    fn unwritable(&self, error: &io::Error) -> Failure {
        match error.kind() {
            _ if self.is_stdout() => {
                Failure::local(format!("cannot write to stdout, or to a temporary file in TMPDIR: {error}"))
            }
            io::ErrorKind::AlreadyExists => {
                Failure::local(format!("{} exists; add --overwrite to replace it", self.file.display()))
            }
            _ => Failure::file(&self.file, error),
        }
    }

    fn failure(&self, error: Error) -> Failure {
        let omission = match error {
            Error::Table(error) if error.code() == ErrorCode::SnapshotExpired => {
                let message = format!(
                    "the export has lost its snapshot: {error}; run it again, or stop the writers and add --allow-inconsistent"
                );
                return Failure::new(Exit::Unavailable, message);
            }
            Error::Table(error) => return error.into(),
            Error::Snapshot(error) => return no_snapshot(error),
            Error::Graph(error) => return error.into(),
            Error::Write(error) => return self.unwritable(&error),
            Error::Incomplete(omission) => omission,
        };
        let (exit, remedy) = match omission {
            Omission::SortKey(_) | Omission::Kind(_) | Omission::SameName(_) => {
                (Exit::Invalid, "use --format jsonl")
            }
            Omission::StreamEncoding(_) => (
                Exit::Invalid,
                "add --stream-encoding compact for Redis 8.8, Valkey 9.1 and later, or --stream-encoding padded for Redis 7.0",
            ),
            Omission::Changing(_) => {
                (Exit::Unavailable, "pause its writers, export a linked table at its primary site")
            }
            Omission::Corrupt(_) => (Exit::Corrupt, "delete or restore the key"),
            Omission::TaggedKeys => {
                (Exit::Denied, "export as a user who may read the whole table, or finalize the upgrade")
            }
        };
        Failure::new(exit, format!("{omission}; {remedy}, or add --allow-partial to export the rest"))
    }
}
