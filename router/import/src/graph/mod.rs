//! `undb import graph`: vertices and edges from CSV files, as a mapping describes them, or from a file of `undb export graph`.
//!
//! ```text
//! mapping -> for each file: reader -> cells -> feed (a thread) --rows, bounded--> load --> ledger
//!                                                    pace (knobs and back-pressure) --^
//! ```
//! Each entry of the mapping has a checkpoint and a file of rejected rows, with the invariant of `undb import`. All
//! checkpoints stay until the last file is in. An element is named by its row alone, so one written twice is there once.

mod audit;
mod cells;
mod elements;
mod exported;
mod feed;
mod input;
mod load;
mod mapping;
mod pace;
#[cfg(test)]
mod tests;

use super::checkpoint::{Checkpoint, Print};
use super::ledger::Ledger;
use super::load::{Ended, stop_on_signal};
use crate::failure::{Cause, Failure, FailureKind, Outcome};
use crate::identity::TargetIdentity;
use crate::repeats::{RepeatFinder, Repeats};
use audit::Audit;
use clap::builder::RangedU64ValueParser;
use elements::{Elements, SharedAudit};
use exported::Survey;
use feed::Feed;
use futures::future::{BoxFuture, LocalBoxFuture};
use input::Input;
use load::{Attempts, Loader, Patience};
use mapping::Mapping;
use pace::{Knobs, Pace};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use undb_graph::{GraphTable, MissingEndpoints, Settings};
use undb_sdk::{Admin, Client, ErrorCode, Table};
use undb_terminal::bytes_text::counted;
use undb_terminal::output;
use undb_terminal::progress::Progress;

/// Which graph to import, and how.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    /// A file of `undb export graph`
    #[arg(required_unless_present = "mapping", conflicts_with = "mapping")]
    file: Option<PathBuf>,
    /// YAML file that maps CSV files to vertices and edges
    #[arg(long, value_name = "FILE")]
    mapping: Option<PathBuf>,
    /// Import FILE into a graph that has been used, although its generated IDs can collide with unrelated ones
    #[arg(long, conflicts_with = "mapping")]
    replace: bool,
    /// Let a later row replace an earlier row with the same ID, instead of reporting it with exit code 10
    #[arg(long)]
    last_wins: bool,
    /// Stop at an edge whose vertex does not exist, which is the default
    #[arg(long, conflicts_with = "create_endpoints")]
    check_endpoints: bool,
    /// Create a missing vertex of an edge, without labels or properties
    #[arg(long)]
    create_endpoints: bool,
    /// Table that stores the graph
    #[arg(long, default_value = "graph", value_name = "NAME")]
    table: String,
    /// Create the table if it does not exist
    #[arg(long)]
    create_table: bool,
    /// Initial number of shards of a newly created table [default: by the size of the input]
    #[arg(long, value_name = "N", requires = "create_table")]
    shards: Option<u32>,
    /// Maximum number of concurrent batches [default: automatic]
    #[arg(long, value_name = "N", value_parser = count(10_000))]
    concurrency: Option<usize>,
    /// Maximum rows per batch [default: automatic]
    #[arg(long, value_name = "ROWS", value_parser = count(1_000_000))]
    batch_size: Option<usize>,
    /// Number of rows to read and parse ahead
    #[arg(long, default_value_t = 20_000, value_name = "ROWS", value_parser = count(10_000_000))]
    channel_buffer: usize,
    /// Maximum consecutive retries of a failed write; waiting for a busy cluster does not count
    #[arg(long, default_value_t = 20, value_name = "N")]
    retry: u32,
    /// Give up when no write has succeeded for this long
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    retry_for: u64,
    /// Maximum rows per second
    #[arg(long, value_name = "ROWS", value_parser = count(1_000_000_000))]
    rate_limit: Option<usize>,
    /// Directory for rejected rows and checkpoints [default: the directory of the mapping or of FILE]
    #[arg(long, value_name = "DIR")]
    fail_data_path: Option<PathBuf>,
    /// Ignore the checkpoints and start from the first row
    #[arg(long)]
    restart: bool,
    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,
}

impl Args {
    /// Returns the mapping or the exported file.
    fn document(&self) -> &Path {
        self.mapping.as_deref().or(self.file.as_deref()).unwrap_or(Path::new(""))
    }

    /// Returns the directory for checkpoints, rejected rows and temporary files.
    fn state_dir(&self) -> &Path {
        self.fail_data_path.as_deref().or(self.document().parent()).unwrap_or(Path::new(""))
    }
}

fn count(max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=max)
}

/// Rows of all files.
#[derive(Default)]
struct Totals {
    vertices: u64,
    edges: u64,
    rejected: u64,
    /// Vertices and edges of this run, and the bytes that it has read.
    now: u64,
    bytes: u64,
    audit: SharedAudit,
}

impl Totals {
    fn new(args: &Args, parts: &[Input<'_>]) -> Self {
        let names = parts.iter().map(|part| part.path().display().to_string()).collect();
        let finder = (!args.last_wins).then(|| RepeatFinder::new(args.state_dir(), names));
        Self { audit: SharedAudit::new(Audit::new(finder)), ..Self::default() }
    }
}

/// Creates a hash table with this name and number of shards, and waits until it is ready.
pub type CreateTable = for<'a> fn(&'a Admin, &'a str, Option<u32>) -> BoxFuture<'a, undb_sdk::Result<()>>;

/// An import that has reached the end of all its files. Its checkpoints remain until [`Loaded::finish`].
pub struct Loaded {
    /// The counts and rates, as a JSON object.
    pub statistics: serde_json::Value,
    ledgers: Vec<Ledger>,
    totals: Totals,
    repeats: Repeats,
}

impl Loaded {
    /// Removes the checkpoints, and fails if rows were rejected or have replaced each other.
    pub fn finish(self) -> Outcome {
        finish(&self.ledgers, &self.totals, &self.repeats)
    }
}

/// Imports a graph, or resumes that import. It connects after it has checked the mapping or the exported file.
pub fn import(
    args: Args,
    cluster: undb_sdk::Options,
    create_table: CreateTable,
) -> LocalBoxFuture<'static, Outcome<Loaded>> {
    Box::pin(run(args, cluster, create_table))
}

async fn run(args: Args, cluster: undb_sdk::Options, create_table: CreateTable) -> Outcome<Loaded> {
    let path = args.document();
    let (mapping, survey) = match args.mapping {
        Some(_) => (mapping::load(path)?, Survey::default()),
        None => (Mapping { indexes: Vec::new(), parts: Vec::new() }, Survey::of(path)?),
    };
    let parts: Vec<Input<'_>> = match args.mapping {
        Some(_) => mapping.parts.iter().map(Input::Mapped).collect(),
        None => [false, true].map(|has_edges| Input::Exported { path, has_edges }).into(),
    };
    let client = Client::connect(cluster).await?;
    let found = match client.table(&args.table).await {
        Err(error) if error.code() == ErrorCode::TableNotFound && args.create_table => None,
        Err(error) if error.code() == ErrorCode::TableNotFound => {
            return Err(Failure::new(FailureKind::NotFound, format!("{error}; --create-table creates it")));
        }
        found => Some(found?),
    };
    // What was noted for an earlier table of this name is not true of a new one.
    let begin = if args.restart || found.is_none() { Begin::Anew } else { Begin::AtCheckpoint };
    let table = match found {
        Some(table) => table,
        None => {
            create_table(&client.admin(), &args.table, args.shards).await?;
            client.table(&args.table).await?
        }
    };
    let (table, identity) = TargetIdentity::pin(&table);
    let inputs = mapping.parts.iter().map(|part| part.file.path.clone()).chain([path.to_owned()]);
    let inputs: Vec<PathBuf> = inputs.collect();
    crate::presplit::split_for(&client.admin(), &table, &inputs).await;
    let ledgers =
        parts.iter().map(|part| ledger(&args, *part, &inputs, client.cluster_id(), identity.id, begin));
    let mut ledgers = ledgers.collect::<Outcome<Vec<_>>>()?;
    if survey.highest_generated.is_some() && !args.replace && ledgers[0].state().rows == 0 {
        refuse_used_graph(&table, &ledgers).await?;
    }
    let patience = Patience { retry: args.retry, retry_for: Duration::from_secs(args.retry_for) };
    let mut attempts = Attempts::new(patience);
    let graph = loop {
        match prepare(&table, &mapping, &survey).await {
            Ok(graph) => break graph,
            Err(error) => attempts.failed(error).await?,
        }
    };
    let (started, mut totals) = (Instant::now(), Totals::new(&args, &parts));
    let bounds = Knobs {
        concurrency: args.concurrency.unwrap_or(pace::MOST.concurrency),
        batch_size: args.batch_size.unwrap_or(pace::MOST.batch_size),
    };
    let pace = Pace::new(bounds, args.rate_limit, started);
    let missing_endpoints = if args.check_endpoints || !args.create_endpoints {
        MissingEndpoints::Refuse
    } else {
        MissingEndpoints::Create
    };
    let mut loader =
        Loader { graph, missing_endpoints, created_endpoints: 0, patience, pace, stop: stop_on_signal() };
    let mut next = 0;
    while let Some(&part) = parts.get(next) {
        totals.audit.lock().part = next;
        if let Some(elements) = resume(part, ledgers[next].state().clone(), totals.audit.clone()).await? {
            let loading = load_part(&args, &mut loader, part, elements, &mut ledgers[next], &mut totals);
            identity.guard(loading).await.map_err(|failure| match *failure.cause {
                // Each edge has been checked, so the graph can refuse only its endpoints.
                Cause::Graph(undb_graph_model::Error::Invalid(_))
                    if part.has_edges() && missing_endpoints == MissingEndpoints::Refuse =>
                {
                    explain_missing_endpoint(failure, &mapping, &ledgers)
                }
                _ => failure,
            })?;
            next += 1;
        } else {
            // All files are written again, because a row of a later file wins over a row of this one.
            output::note(format_args!("{} {}", part.path().display(), super::CHANGED));
            ledgers.iter_mut().rev().try_for_each(Ledger::restart)?;
            (next, totals) = (0, Totals::new(&args, &parts));
        }
    }
    identity.guard(constrain(&survey, &loader)).await?;
    let audit = totals.audit.clone();
    let repeats =
        tokio::task::spawn_blocking(move || audit.lock().finish()).await.map_err(Failure::internal)??;
    let statistics = report(&totals, &loader, repeats.as_ref(), started.elapsed());
    Ok(Loaded { statistics, ledgers, totals, repeats: repeats.unwrap_or_default() })
}

/// Adds the remedy and the likely causes to the failure at an edge whose vertex does not exist.
fn explain_missing_endpoint(mut failure: Failure, mapping: &Mapping, ledgers: &[Ledger]) -> Failure {
    let rejected =
        ledgers.iter().find_map(Ledger::first_rejection).map(|first| format!("a row was rejected: {first}"));
    let remedy = "to create such vertices without labels or properties, add --create-endpoints".to_owned();
    for hint in mapping.unmatched_endpoints().into_iter().chain(rejected).chain([remedy]) {
        failure.after += &format!("\n  {hint:.600}");
    }
    failure
}

async fn constrain(survey: &Survey, loader: &Loader) -> Outcome {
    let mut attempts = Attempts::new(loader.patience);
    while let Err(error) = survey.constrain(&loader.graph).await {
        let place = |failure: Failure| failure.at("the rows are imported, but not all constraints");
        attempts.failed(error).await.map_err(place)?;
    }
    Ok(())
}

/// Every graph generates the same IDs, so those of an export would replace unrelated elements. Graph proxies keep the IDs that
/// they have taken when a graph is emptied, and would give them to new elements.
async fn refuse_used_graph(table: &Table, ledgers: &[Ledger]) -> Outcome<()> {
    let graph = GraphTable::open(table.clone(), Settings::default()).await?;
    let problem = if !graph.ids(None, 1).await?.is_empty() {
        "has vertices, and the generated IDs of this export could replace them"
    } else if graph.has_generated_ids().await? {
        "is empty but has generated IDs before, so new elements could get the IDs of this export"
    } else {
        return Ok(());
    };
    ledgers.iter().try_for_each(Ledger::done)?;
    Err(Failure::invalid(format!(
        "graph {} {problem}; nothing was imported. Import into a new table, or add --replace if the graph is the source of \
         this export or has only been written by importing it",
        table.name()
    )))
}

#[derive(Clone, Copy)]
enum Begin {
    Anew,
    AtCheckpoint,
}

fn ledger(
    args: &Args,
    part: Input<'_>,
    inputs: &[PathBuf],
    cluster: String,
    table_id: u64,
    begin: Begin,
) -> Outcome<Ledger> {
    let dir = args.state_dir();
    std::fs::create_dir_all(dir).map_err(|e| Failure::file(dir, &e))?;
    let at = |suffix: &str| dir.join(format!("{}.{suffix}", part.name()));
    let print =
        Print { cluster, table: args.table.clone(), table_id: Some(table_id), mapping: part.describe() };
    let (path, rejected) = (at("undb-checkpoint"), at("rejected.jsonl"));
    super::overwrite::check_distinct(inputs, Some(&path), &rejected)?;
    let start = match begin {
        Begin::AtCheckpoint => {
            Checkpoint::load(&path, &print, "another --fail-data-path")?.unwrap_or_default()
        }
        Begin::Anew => Checkpoint::default(),
    };
    let mut ledger = Ledger::new(start, &[part.path().to_owned()], Some(path), rejected, print)?;
    // At once: an old checkpoint of a later file must not outlive a run that began anew and was killed.
    ledger.save(true)?;
    Ok(ledger)
}

/// Indexes come before the rows, which then write their own entries.
async fn prepare(table: &Table, mapping: &Mapping, survey: &Survey) -> undb_graph_model::Result<GraphTable> {
    let graph = GraphTable::open(table.clone(), Settings::default()).await?;
    graph.sweep().await?;
    for (label, property) in &mapping.indexes {
        graph.create_index(None, label.clone(), property.clone()).await?;
    }
    survey.prepare(&graph).await?;
    Ok(graph)
}

/// Opens a file after the rows of its checkpoint. Returns `None` if those rows have changed.
async fn resume(part: Input<'_>, checkpoint: Checkpoint, audit: SharedAudit) -> Outcome<Option<Elements>> {
    let mut elements = part.open(audit)?;
    let skipping =
        tokio::task::spawn_blocking(move || Ok(elements.skip_to(&checkpoint)?.then_some(elements)));
    skipping.await.map_err(Failure::internal)?
}

async fn load_part(
    args: &Args,
    loader: &mut Loader,
    part: Input<'_>,
    elements: Elements,
    ledger: &mut Ledger,
    totals: &mut Totals,
) -> Outcome<()> {
    let (before, file) = (ledger.state().clone(), part.path().display());
    let progress = Progress::new(elements.total_bytes(), before.offset, before.rows, args.quiet);
    if before.rows > 0 {
        output::note(format_args!("{file}: resuming after row {}; use --restart to start over", before.rows));
    }
    let ended = loader.load(Feed::start(elements, args.channel_buffer), ledger, &progress).await;
    ledger.save(true)?;
    progress.finish();
    let state = ledger.state();
    let at = format!("after row {} of {file}; run the same command again to resume", state.rows);
    match ended {
        Ok(Ended::Complete) => {}
        Ok(Ended::Stopped) => return Err(Failure::new(FailureKind::Interrupted, format!("stopped {at}"))),
        Err(failure) => return Err(failure.with_state(at)),
    }
    let imported = state.rows - state.rejected;
    let (total, what) = match part.has_edges() {
        false => (&mut totals.vertices, if imported == 1 { "vertex" } else { "vertices" }),
        true => (&mut totals.edges, if imported == 1 { "edge" } else { "edges" }),
    };
    *total += imported;
    totals.rejected += state.rejected;
    totals.now += imported - (before.rows - before.rejected);
    totals.bytes += progress.since_start().1;
    if !args.quiet {
        output::note(format_args!("{file}: {imported} {what}"));
    }
    Ok(())
}

/// Reports the import on stderr, and returns its statistics.
fn report(
    totals: &Totals,
    loader: &Loader,
    repeats: Option<&Repeats>,
    elapsed: Duration,
) -> serde_json::Value {
    let Loader { pace, created_endpoints, .. } = loader;
    let (rows, found, cuts) = (totals.vertices + totals.edges, pace.knobs(), pace.cuts());
    let summary = super::summary(rows, totals.now, totals.bytes, elapsed);
    let backed_off =
        if cuts == 0 { String::new() } else { format!(", backed off {}", counted(cuts, "time")) };
    let knobs = format!("--concurrency {} --batch-size {}", found.concurrency, found.batch_size);
    let created = match *created_endpoints as u64 {
        0 => String::new(),
        count => format!("; {} created", counted(count, "missing endpoint")),
    };
    output::note(format_args!("{summary} with {knobs}{backed_off}{created}"));
    let seconds = elapsed.as_secs_f64().max(0.001);
    serde_json::json!({
        "rows": rows, "vertices": totals.vertices, "edges": totals.edges, "rejected": totals.rejected,
        "replaced": repeats.map(|repeats| repeats.count), "created_endpoints": created_endpoints,
        "seconds": seconds, "rows_per_second": totals.now as f64 / seconds,
        "concurrency": found.concurrency, "batch_size": found.batch_size, "busy": cuts,
    })
}

fn finish(ledgers: &[Ledger], totals: &Totals, repeats: &Repeats) -> Outcome {
    // The last first: were an earlier file written again alone, it would replace what a later one has written.
    ledgers.iter().rev().try_for_each(Ledger::done)?;
    let rejected = (totals.rejected > 0).then(|| {
        let with_rejected = ledgers.iter().filter(|ledger| ledger.state().rejected > 0);
        let files: Vec<_> =
            with_rejected.map(|ledger| ledger.rejected_path().display().to_string()).collect();
        let message = format!("{} rejected; see {}", counted(totals.rejected, "row"), files.join(", "));
        let first = ledgers.iter().find_map(Ledger::first_rejection);
        super::rejection(&message, first, totals.vertices + totals.edges)
    });
    let remedy = "all labels share one ID space, so give each file of vertices `type: text` and its own `prefix`, and give \
                  parallel edges a `rank` column";
    super::conclude(rejected, repeats.report("ID", remedy))
}
