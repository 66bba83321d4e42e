//! `undb bench graph`: makes a social network, and times queries on it.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_load::TargetError;
use undb_load::graph::{
    Asked, Bolt, BoltOptions, Direct, Events, Mix, Over, Plan, Query, Question, Report, Returns, Social,
    check, measure,
};

/// Not `default`, which has keys of other kinds.
const TABLE: &str = "bench-graph";
const SHARDS: u32 = 8;

const EXAMPLES: &str = "\
Examples:
  undb bench graph --load --persons 10000 --data data2     load the table bench-graph
  undb bench graph --check                                 check that it is balanced and compacted
  undb compact --all                                       compact it
  undb bench graph --persons 10000 --query go1,go2,go3 --returns small
  undb bench graph --persons 10000 --query match --bolt 127.0.0.1:7687 --concurrency 16 --json
  undb bench graph --scan --load --bolt 127.0.0.1:7687     count and sort two million vertices
  undb bench graph --csv social --persons 10000            write files for `undb import graph`

--persons, --data and --seed determine the network, so use the same values to load and to measure.
Each person adds 10 posts and comments, and about 36 edges.
Without --bolt, this process reads the stores directly, like a graph proxy without a cache. With
--bolt, it sends openCypher to any server that holds the network and has indexes on the property
`id` of Person, Post and Comment. Two servers returned the same results if `digest` in the --json
output is equal for the same --count. Each worker sends its next query as soon as it has a result.
docs/benchmarks/graph.md describes the queries.";

/// Benchmark graph queries on a generated social network
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group = clap::ArgGroup::new("work").required(true).multiple(true).args(["query", "scan", "load", "csv", "check"]))]
#[command(group = clap::ArgGroup::new("measured").args(["query", "scan"]))]
pub struct Args {
    /// Comma-separated queries to measure, one after another
    #[arg(long, value_enum, value_delimiter = ',')]
    query: Vec<Query>,
    /// Instead of the network, measure a count and a top-10 query over N vertices [default: 2000000]
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "2000000", requires = "bolt")]
    #[arg(conflicts_with_all = ["csv", "check"], value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    scan: Option<u64>,
    /// Properties that the queries return
    #[arg(long, value_enum, default_value = "ids")]
    returns: Returns,
    /// Edge type to traverse [default: reply-of for large properties, otherwise knows]
    #[arg(long, value_enum)]
    over: Option<Over>,
    /// Load the network first, creating the table if necessary
    #[arg(long)]
    load: bool,
    /// Number of shards of a table that --load creates [default: 8]
    #[arg(long, requires = "load", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// Write the network as CSV files with a mapping; needs no cluster
    #[arg(long, value_name = "DIR", conflicts_with_all = ["query", "load", "check"])]
    csv: Option<PathBuf>,
    /// Exit with code 13, instead of warning, unless the table is balanced and compacted
    #[arg(long)]
    check: bool,
    /// Number of persons in the network
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = clap::value_parser!(u64).range(2..=1_000_000_000))]
    persons: u64,
    /// Data set, which determines the value sizes
    #[arg(long, value_enum, default_value = "data1")]
    data: Mix,
    /// Random seed for the network and the queries
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// Number of concurrent queries, from 1 to 10,000
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    concurrency: u16,
    /// Warm-up time before each measurement
    #[arg(long, default_value_t = 3, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=86_400))]
    warm_up: u64,
    /// Duration of each measurement [default: 10, or until --count is reached]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    duration: Option<u64>,
    /// End each measurement after N queries
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    count: Option<u64>,
    /// Send openCypher queries to this Bolt server, without TLS
    #[arg(long, value_name = "HOST:PORT", requires = "measured")]
    bolt: Option<String>,
    /// Bolt user name; the token (--token-file, UNDB_TOKEN) is the password
    #[arg(long, value_name = "NAME", requires = "bolt")]
    bolt_user: Option<String>,
    /// Table name; with --bolt, the database name (neo4j for Neo4j)
    #[arg(long, default_value = TABLE, value_name = "NAME")]
    table: String,
    /// Print one JSON object per query
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Does what is asked for, in the order load, check, measure.
pub async fn run(args: Args) -> Outcome {
    let social = Social { persons: args.persons, mix: args.data, seed: args.seed };
    if let Some(dir) = &args.csv {
        let written = social.write_csv(dir).map_err(|error| Failure::file(dir, &error))?;
        let (vertices, edges, mapping) = (written.vertices, written.edges, written.mapping.display());
        output::note(format_args!(
            "{vertices} vertices, {edges} edges; next: undb import graph --mapping {mapping}"
        ));
        return Ok(Exit::Ok);
    }
    if let (Some(vertices), Some(address)) = (args.scan, &args.bolt) {
        return scan(&args, address, Events { vertices }).await;
    }
    if args.query.contains(&Query::Insert) && args.returns == Returns::Edge {
        return Err(Failure::usage("insert writes vertices; give --returns small or large"));
    }
    if args.load {
        load(&args, social).await?;
    }
    // A server of Bolt need not be ours.
    let doubts = if args.check || args.bolt.is_none() { doubts(&args).await? } else { Vec::new() };
    if args.query.is_empty() {
        return Ok(Exit::Ok);
    }
    let asked = asked(&args, social).await?;
    if !args.json {
        output::line(Report::header())?;
    }
    let mut failed = None;
    for query in &args.query {
        let plan = plan(&args, social, *query);
        let report = measure(asked.clone(), &plan).await.report(&plan);
        let mut object = serde_json::to_value(&report).map_err(Failure::internal)?;
        object["doubts"] = doubts.clone().into();
        output::line(if args.json { object.to_string() } else { report.row() })?;
        let said =
            |error| format!("{} of the {} queries failed, for example: {error}", report.errors, report.query);
        failed = report.error.as_ref().map(said).or(failed);
    }
    failed.map_or(Ok(Exit::Ok), |why| Err(Failure::new(Exit::Partial, why)))
}

async fn scan(args: &Args, address: &str, events: Events) -> Outcome {
    if args.load {
        ensure_table(args).await?;
    }
    let bolt = connect_bolt(args, address).await?;
    if args.load {
        output::note(format_args!("creating {} vertices", events.vertices));
        events.load(&bolt, args.concurrency.into()).await.map_err(unavailable)?;
    }
    for report in events.measure(&bolt).await.map_err(unavailable)? {
        let object = serde_json::to_value(&report).map_err(Failure::internal)?;
        output::line(if args.json { object.to_string() } else { report.row() })?;
    }
    Ok(Exit::Ok)
}

async fn ensure_table(args: &Args) -> Outcome<undb_sdk::Table> {
    let client = args.connect.client().await?;
    match client.table(&args.table).await.map_err(Failure::from) {
        Err(failure) if failure.exit == Exit::NotFound => {
            undb_load::make_table(&client.admin(), &args.table, args.shards.unwrap_or(SHARDS)).await?;
        }
        there => drop(there?),
    }
    Ok(client.table(&args.table).await?)
}

async fn load(args: &Args, social: Social) -> Outcome<()> {
    let graph = Direct::open(ensure_table(args).await?).await.map_err(unavailable)?;
    graph.index().await.map_err(unavailable)?;
    let ((bar, progress), began) = (super::progress(), Instant::now());
    let loaded = graph.load(social, progress).await;
    bar.finish_and_clear();
    let (rows, table) = (loaded.map_err(unavailable)?, &args.table);
    output::note(format_args!(
        "loaded {rows} vertices and edges in {:.1} s; `undb delete table {table} --now` removes them",
        began.elapsed().as_secs_f64()
    ));
    Ok(())
}

/// Says what keeps the table from being at rest.
async fn doubts(args: &Args) -> Outcome<Vec<String>> {
    let client = args.connect.client().await?;
    match client.table(&args.table).await.map_err(Failure::from) {
        Err(failure) if failure.exit == Exit::NotFound => {
            let why = format!("table {} does not exist; --load creates it", args.table);
            return Err(Failure::new(Exit::NotFound, why));
        }
        there => drop(there?),
    }
    let doubts: Vec<String> = match check(&client.admin(), &args.table).await {
        Ok(doubts) => doubts.iter().map(ToString::to_string).collect(),
        Err(error) if args.check => return Err(error.into()),
        Err(error) => vec![format!("cannot check balance and compaction: {error}")],
    };
    doubts.iter().for_each(|doubt| output::note(format_args!("not in a steady state: {doubt}")));
    if doubts.is_empty() {
        output::note(format_args!("table {} is balanced and compacted", args.table));
    } else if args.check {
        return Err(Failure::new(
            Exit::Unhealthy,
            "the table is not balanced and compacted, so results would not be representative",
        ));
    }
    Ok(doubts)
}

async fn connect_bolt(args: &Args, address: &str) -> Outcome<Bolt> {
    let token = args.connect.credentials.token()?.unwrap_or_default();
    let user = args.bolt_user.clone().map(|name| (name, token));
    let bolt = Bolt::new(BoltOptions { address: address.into(), database: Some(args.table.clone()), user });
    if let Err(error) = bolt.ping().await {
        let lacks_user = args.bolt_user.is_none() && error.is_unauthorized();
        let hint = if lacks_user { "; the token is sent only with --bolt-user, such as neo4j" } else { "" };
        return Err(Failure::new(Exit::Unavailable, format!("{error}{hint}")));
    }
    Ok(bolt)
}

async fn asked(args: &Args, social: Social) -> Outcome<Arc<dyn Asked>> {
    if let Some(address) = &args.bolt {
        return Ok(Arc::new(connect_bolt(args, address).await?));
    }
    let table = args.connect.client().await?.table(&args.table).await?;
    let graph = Direct::open(table).await.map_err(unavailable)?;
    if !graph.has(social).await.map_err(unavailable)? {
        let (table, persons) = (&args.table, social.persons);
        let why = format!(
            "table {table} has no network of {persons} persons; use the same --persons as with --load"
        );
        return Err(Failure::invalid(why));
    }
    Ok(Arc::new(graph))
}

fn plan(args: &Args, social: Social, query: Query) -> Plan {
    let question = Question::new(query, args.returns);
    let seconds = args.duration.unwrap_or(if args.count.is_some() { u64::MAX } else { 10 });
    Plan {
        social,
        question: Question { over: args.over.unwrap_or(question.over), ..question },
        concurrency: args.concurrency.into(),
        warm_up: Duration::from_secs(args.warm_up),
        duration: Duration::from_secs(seconds),
        draws: 0..args.count.unwrap_or(u64::MAX),
    }
}

fn unavailable(error: TargetError) -> Failure {
    Failure::new(Exit::Unavailable, error)
}
