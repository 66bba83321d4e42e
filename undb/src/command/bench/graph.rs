//! `undb bench graph`: makes a social network, and times queries on it.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_load::TargetError;
use undb_load::graph::{
    Asked, Bolt, BoltOptions, Direct, Mix, Over, Plan, Query, Question, Report, Returns, Social, check,
    measure,
};

/// Not `default`, which has keys of other kinds.
const TABLE: &str = "bench-graph";
const SHARDS: u32 = 8;

const EXAMPLES: &str = "\
Examples:
  undb bench graph --load --persons 10000 --data data2     into the table bench-graph
  undb bench graph --check                                 is it balanced and compacted?
  undb compact --all                                       compacts it
  undb bench graph --persons 10000 --query go1,go2,go3 --returns small
  undb bench graph --persons 10000 --query match --bolt 127.0.0.1:7687 --concurrency 16 --json
  undb bench graph --csv social --persons 10000            for `undb import graph`

The network follows from --persons, --data and --seed: give the same ones when you load and when you
measure. A person comes with 10 posts and comments, and some 36 edges.
Without --bolt this process reads the stores as a proxy does, with no cache. With it the queries
go as openCypher to any server that has the network and indexes on the property id of Person, Post
and Comment. Two servers agree when `digest` in --json is the same for the same --count.
Each of --concurrency workers asks again when it has its answer. docs/graph.md has the queries.";

/// Queries on a social network
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(group = clap::ArgGroup::new("work").required(true).multiple(true).args(["query", "load", "csv", "check"]))]
pub struct Args {
    /// What to measure; several, separated by commas, one after the other
    #[arg(long, value_enum, value_delimiter = ',')]
    query: Vec<Query>,
    /// Which properties an answer has
    #[arg(long, value_enum, default_value = "ids")]
    returns: Returns,
    /// Which edges are followed [default: reply-of for large properties, else knows]
    #[arg(long, value_enum)]
    over: Option<Over>,
    /// Write the network into the table first, which is made if it is not there
    #[arg(long)]
    load: bool,
    /// Shards of a table that --load makes [default: 8]
    #[arg(long, requires = "load", value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    shards: Option<u32>,
    /// Write the network as CSV files with a mapping; needs no cluster
    #[arg(long, value_name = "DIR", conflicts_with_all = ["query", "load", "check"])]
    csv: Option<PathBuf>,
    /// End with code 13 unless the table is balanced and compacted; without it that is only said
    #[arg(long)]
    check: bool,
    /// The size of the network
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = clap::value_parser!(u64).range(2..=1_000_000_000))]
    persons: u64,
    /// The sizes of its values
    #[arg(long, value_enum, default_value = "data1")]
    data: Mix,
    /// The network and the queries follow from it
    #[arg(long, default_value_t = 1, value_name = "N")]
    seed: u64,
    /// Queries under way at once
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    concurrency: u16,
    /// Seconds of queries that do not count, before each measurement
    #[arg(long, default_value_t = 3, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=86_400))]
    warm_up: u64,
    /// Seconds of each measurement [default: 10, or until --count is reached]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    duration: Option<u64>,
    /// End each measurement after so many queries
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    count: Option<u64>,
    /// Ask this server in openCypher, without TLS
    #[arg(long, value_name = "HOST:PORT", requires = "query")]
    bolt: Option<String>,
    /// Log in there as this user; the password is the token (--token-file, UNDB_TOKEN)
    #[arg(long, value_name = "NAME", requires = "bolt")]
    bolt_user: Option<String>,
    /// The table; with --bolt, the database, which Neo4j calls neo4j
    #[arg(long, default_value = TABLE, value_name = "NAME")]
    table: String,
    /// A JSON object for each query, a line each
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
        let said = |error| format!("{} of {} failed, one of them: {error}", report.errors, report.query);
        failed = report.error.as_ref().map(said).or(failed);
    }
    failed.map_or(Ok(Exit::Ok), |why| Err(Failure::new(Exit::Partial, why)))
}

async fn load(args: &Args, social: Social) -> Outcome<()> {
    let client = args.connect.client().await?;
    match client.table(&args.table).await.map_err(Failure::from) {
        Err(failure) if failure.exit == Exit::NotFound => {
            undb_load::make_table(&client.admin(), &args.table, args.shards.unwrap_or(SHARDS)).await?;
        }
        there => drop(there?),
    }
    let graph = Direct::open(client.table(&args.table).await?).await.map_err(unavailable)?;
    graph.index().await.map_err(unavailable)?;
    let ((bar, progress), began) = (super::progress(), Instant::now());
    let loaded = graph.load(social, progress).await;
    bar.finish_and_clear();
    let (rows, table) = (loaded.map_err(unavailable)?, &args.table);
    output::note(format_args!(
        "{rows} vertices and edges in {:.1} s; `undb delete table {table} --now` removes them",
        began.elapsed().as_secs_f64()
    ));
    Ok(())
}

/// Says what keeps the table from being at rest.
async fn doubts(args: &Args) -> Outcome<Vec<String>> {
    let client = args.connect.client().await?;
    match client.table(&args.table).await.map_err(Failure::from) {
        Err(failure) if failure.exit == Exit::NotFound => {
            let why = format!("table {} does not exist; --load makes it", args.table);
            return Err(Failure::new(Exit::NotFound, why));
        }
        there => drop(there?),
    }
    let doubts: Vec<String> = match check(&client.admin(), &args.table).await {
        Ok(doubts) => doubts.iter().map(ToString::to_string).collect(),
        Err(error) if args.check => return Err(error.into()),
        Err(error) => vec![format!("balance and compaction are not known: {error}")],
    };
    doubts.iter().for_each(|doubt| output::note(format_args!("not at rest: {doubt}")));
    if doubts.is_empty() {
        output::note(format_args!("table {} is balanced and compacted", args.table));
    } else if args.check {
        return Err(Failure::new(Exit::Unhealthy, "figures would not be those of a table at rest"));
    }
    Ok(doubts)
}

async fn asked(args: &Args, social: Social) -> Outcome<Arc<dyn Asked>> {
    if let Some(address) = &args.bolt {
        let token = args.connect.credentials.token()?.unwrap_or_default();
        let user = args.bolt_user.clone().map(|name| (name, token));
        let bolt =
            Bolt::new(BoltOptions { address: address.clone(), database: Some(args.table.clone()), user });
        if let Err(error) = bolt.execute("RETURN 1").await {
            let lacks_user = args.bolt_user.is_none() && error.0.contains("Security.Unauthorized");
            let hint =
                if lacks_user { "; the token is sent only with --bolt-user, such as neo4j" } else { "" };
            return Err(Failure::new(Exit::Unavailable, format!("{error}{hint}")));
        }
        return Ok(Arc::new(bolt));
    }
    let table = args.connect.client().await?.table(&args.table).await?;
    let graph = Direct::open(table).await.map_err(unavailable)?;
    if !graph.has(social).await.map_err(unavailable)? {
        let (table, persons) = (&args.table, social.persons);
        let why =
            format!("table {table} has no network of {persons} persons; give the --persons of its --load");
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
