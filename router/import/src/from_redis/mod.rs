//! Imports the keys of Redis, from RDB files or from running servers.
//!
//! ```text
//! file (a thread) or server (SCAN, DUMP, PTTL) --batches, bounded--> load --> undb_redis::Importer
//!                                                                      `-> rejected keys
//! ```
//! The proxy's own code writes the keys, so the layout of each type has one implementation. Writing a key replaces it
//! as a whole, so an import is idempotent and needs no checkpoint. One input is finished before the next begins.

mod connection;
mod file;
mod load;
mod pinned;
mod server;
mod slots;

pub use load::is_transient;

use super::load::{Writing, stop_on_signal};
use super::reader::bytes::{is_stream, name, open_binary};
use super::{Args, Format, beside, overwrite};
use crate::failure::{Failure, FailureKind, Outcome};
use crate::identity::TargetIdentity;
use crate::repeats::RepeatFinder;
use bytes::Bytes;
use connection::Endpoint;
use load::Load;
use slots::SlotCoverage;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use undb_redis::ImportedKey;
use undb_sdk::{Client, Table};
use undb_terminal::bytes_text::{counted, span};
use undb_terminal::output;
use undb_terminal::progress::Progress;

/// A batch is sent when it has this many keys, or stands for this many bytes of the input.
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES_MAX: u64 = 1 << 20;

/// The flags that apply only to Redis.
#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Redis")]
#[group(id = "redis_flags")]
pub struct Flags {
    /// Redis database to import [default: the database in the URL, or else 0]
    #[arg(long, value_name = "N")]
    database: Option<u32>,
    /// File that contains the password of Redis; alternatively, set REDISCLI_AUTH to the password itself
    #[arg(long, value_name = "FILE")]
    redis_password_file: Option<PathBuf>,
    /// CA certificate for rediss:// (PEM) [default: the system's certificates]
    #[arg(long, value_name = "FILE")]
    redis_ca_file: Option<PathBuf>,
    /// Client certificate for rediss:// (PEM)
    #[arg(long, value_name = "FILE", requires = "redis_key_file")]
    redis_cert_file: Option<PathBuf>,
    /// Private key of that client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "redis_cert_file")]
    redis_key_file: Option<PathBuf>,
    /// Accept that a running server gets writes during the import, which can then have a part of a transaction
    #[arg(long)]
    allow_inconsistent: bool,
}

/// Keys that were read together.
#[derive(Default)]
struct Batch {
    keys: Vec<ImportedKey>,
    /// Keys that cannot be imported, with the reason.
    rejected: Vec<(Bytes, String)>,
    /// The size of these keys in the input.
    bytes: u64,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.keys.len() + self.rejected.len() >= BATCH_KEYS_MAX || self.bytes >= BATCH_BYTES_MAX
    }
}

/// What an input held besides the keys that were sent.
#[derive(Default)]
struct Remainder {
    expired: u64,
    /// The number of keys in each database that was not selected.
    other_databases: BTreeMap<u64, u64>,
    /// The slots of the keys of a file.
    slots: SlotCoverage,
    /// A server has had writes since the start of the import.
    was_written: bool,
    warnings: Vec<String>,
}

enum Input {
    /// A path, and the length of its content if that is known.
    File(PathBuf, Option<u64>),
    /// A server, and its count of changes at the start of the import.
    Server(Box<Endpoint>, Option<u64>),
}

impl Input {
    fn name(&self) -> String {
        match self {
            Self::File(path, _) => name(path),
            Self::Server(server, _) => server.name.clone(),
        }
    }
}

/// Returns true if the inputs come from Redis, and refuses flags and inputs that do not go with them.
pub fn is_wanted(args: &Args) -> Outcome<bool> {
    let is_redis = |path: &PathBuf| match args.format.or_else(|| Format::of_name(path)) {
        _ if server::is_url(path) => true,
        Some(format) => format == Format::Rdb,
        // Some tab-separated files have the same extension, and their import has a --key.
        None if args.key.is_none() && path.extension().is_some_and(|extension| extension == "rdb") => true,
        None => {
            !is_stream(path) && open_binary(path).is_ok_and(|(start, ..)| undb_rdb::has_signature(&start))
        }
    };
    match args.file.iter().filter(|path| is_redis(path)).count() {
        0 if args.redis == Flags::default() => return Ok(false),
        0 => return Err(Failure::usage("the Redis flags need an RDB file, --format rdb, or a redis:// URL")),
        count if count < args.file.len() => {
            return Err(Failure::usage(
                "Redis data cannot be imported together with other files; use two commands",
            ));
        }
        _ => {}
    }
    let flags = [
        ("--key", args.key.is_some()),
        ("--ttl", args.ttl.is_some()),
        ("--bulk", args.bulk),
        ("--checkpoint", args.checkpoint.is_some()),
    ];
    match flags.iter().find(|(_, is_given)| *is_given) {
        Some((flag, _)) => {
            Err(Failure::usage(format!("{flag} does not apply to an import from Redis; omit it")))
        }
        None => Ok(true),
    }
}

/// Imports all inputs.
pub async fn run(args: &Args, cluster: undb_sdk::Options, table_name: &str) -> Outcome {
    let rejected_path = rejected_path(args)?;
    let client = Client::connect(cluster).await?;
    let (table, identity) = TargetIdentity::pin(&client.table(table_name).await?);
    let (inputs, mut slots) = check_inputs(args).await?;
    crate::presplit::split_for(&client.admin(), &table, &args.file).await;
    let writing = Writing { concurrency: args.concurrency, retry_for: Duration::from_secs(args.retry_for) };
    let mut load = Load::new(table.clone(), writing, rejected_path, stop_on_signal())?;
    if inputs.len() > 1 && !args.last_wins {
        let dir = args.sort_dir.clone().unwrap_or_default();
        load.repeat_finder = Some(RepeatFinder::new(&dir, inputs.iter().map(Input::name).collect()));
    }
    let (started, mut expired, mut has_left_databases) = (Instant::now(), 0, false);
    let (mut has_other_databases, mut problems) = (false, Vec::new());
    for (index, input) in inputs.into_iter().enumerate() {
        let name = input.name();
        let is_selected = match &input {
            Input::File(..) => args.redis.database.is_some(),
            Input::Server(server, _) => server.database.is_some(),
        };
        let remainder = identity.guard(import(input, (index, &name), args, &table, &mut load)).await?;
        slots.merge(remainder.slots);
        if remainder.was_written && !args.redis.allow_inconsistent {
            problems.push(format!(
                "{name} got writes during the import, so the table can lack some, or have a part of a transaction; stop its \
                 writers and import again, import an RDB file, or add --allow-inconsistent"
            ));
        }
        has_other_databases |= !remainder.other_databases.is_empty();
        remainder
            .warnings
            .iter()
            .for_each(|warning| output::note(format_args!("warning: {name}: {warning}")));
        for (database, keys) in &remainder.other_databases {
            let keys = counted(*keys, "key");
            output::note(format_args!(
                "{name}: database {database} has {keys}, which this import leaves out"
            ));
            has_left_databases |= !is_selected;
        }
        expired += remainder.expired;
    }
    let skipped =
        if expired == 0 { String::new() } else { format!("; {} skipped", counted(expired, "expired key")) };
    let elapsed = span(started.elapsed().as_secs_f64());
    output::note(format_args!("{} imported in {elapsed}{skipped}", counted(load.imported, "key")));
    if has_left_databases {
        problems.push(
            "only database 0 was imported; import each other database with --database N --table NAME".into(),
        );
    }
    problems.extend(slots.problem().filter(|_| !args.allow_incomplete));
    if let Some(finder) = load.repeat_finder.take() {
        let repeats = tokio::task::spawn_blocking(|| finder.finish()).await.map_err(Failure::internal)??;
        problems.extend(repeats.report("key", "to keep all keys, import each input into its own table"));
    }
    crate::conclude(load.check_rejected().err(), problems)?;
    if load.imported + expired == 0 && has_other_databases {
        return Err(Failure::new(
            FailureKind::NotFound,
            "the chosen database has no keys; choose one of those listed above",
        ));
    }
    Ok(())
}

/// Finds a corrupt file, a wrong password or a missing node of a cluster before anything is written.
async fn check_inputs(args: &Args) -> Outcome<(Vec<Input>, SlotCoverage)> {
    let (mut inputs, mut slots, mut has_pipe) = (Vec::new(), SlotCoverage::default(), false);
    for path in &args.file {
        inputs.push(if server::is_url(path) {
            let endpoint = Endpoint::parse(path, &args.redis)?;
            // The connection is not kept, because the server could close it while earlier inputs are read.
            let mut connection = endpoint.connect().await?;
            if !args.allow_incomplete {
                slots.merge(server::check_complete(&endpoint.name, &mut connection).await?);
            }
            let changes = connection.changes();
            drop(connection);
            Input::Server(Box::new(endpoint), changes)
        } else if is_stream(path) {
            has_pipe = true;
            Input::File(path.clone(), None)
        } else {
            let (len, of_file) = file::verify(path.clone()).await?;
            slots.merge(of_file);
            Input::File(path.clone(), Some(len))
        });
    }
    // The slots of a pipe are known only at the end.
    match slots.problem().filter(|_| !has_pipe && !args.allow_incomplete) {
        Some(problem) => Err(Failure::invalid(problem).with_state("nothing was imported")),
        None => Ok((inputs, slots)),
    }
}

async fn import(
    input: Input,
    index_and_name: (usize, &str),
    args: &Args,
    table: &Table,
    load: &mut Load,
) -> Outcome<Remainder> {
    let total_bytes = if let Input::File(_, len) = &input { *len } else { None };
    let progress = Progress::new(total_bytes, 0, 0, args.quiet).counting("key");
    // The reader waits while the channel is full, and stops when the channel is closed.
    let (sender, batches) = mpsc::channel(1);
    let read = async {
        Ok(match input {
            Input::File(path, _) => {
                file::read(path, args.redis.database.unwrap_or(0), table.clone(), sender).await
            }
            Input::Server(endpoint, changes) => server::read(&endpoint, changes, table, sender).await,
        })
    };
    // The keys before a failure of the reader are still written, whereas a failure to write stops the reader.
    let ended = tokio::try_join!(read, load.write_all(batches, index_and_name, &progress));
    progress.finish();
    ended.and_then(|(read, ())| read).map_err(|failure| {
        let imported = counted(load.imported, "key");
        failure.with_state(format_args!("{imported} imported; repeating the import is safe"))
    })
}

fn rejected_path(args: &Args) -> Outcome<PathBuf> {
    let stem = match args.file.first() {
        Some(first) if server::is_url(first) => Path::new("redis"),
        Some(first) if !is_stream(first) => first,
        _ => Path::new("stdin"),
    };
    let path = args.rejected.clone().unwrap_or_else(|| beside(stem, ".rejected.jsonl"));
    overwrite::check_distinct(&args.file, None, &path)?;
    if args.rejected.is_some() {
        overwrite::check_replaceable("--rejected", &path, &["reason"])?;
    }
    Ok(path)
}

/// One value is held in memory twice, as it was decoded and as it is written.
fn value_bytes_max() -> u64 {
    undb_runtime::memory_bytes() / 2
}
