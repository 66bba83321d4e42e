//! `undb import`: the help, the connection flags and the exit codes of `undb_import`.

use crate::connect::{Connect, OnTable};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use undb_import::{Cause, FailureKind};

const EXAMPLES: &str = "\
Examples:
  undb import --table users --key id users.jsonl                   the whole line is the value
  undb import --key '{package}/{version}' --value stanza packages.jsonl
  undb import --key user --sort-key date --value amount sales.csv  one column is the value
  undb import --key id part-*.csv.gz                               several files, gzip or zstd
  undb import --no-header --columns id,name --key id names.tsv
  curl -s \"$URL\" | undb import --key id -
  undb import --bulk --table empty --key id big.jsonl              bulk load, bypassing the log
  undb export | undb import --table copy -                         copy a table
  undb import dump.rdb                                             a snapshot of Redis or Valkey
  undb import redis://cache:6379/0                                 a running Redis or Valkey
  undb import graph --mapping social.yaml                          vertices and edges

--key and --sort-key take a column name, or a template with {column} placeholders. In JSON, a column
can be a path such as Item.id.S. Without --value, a CSV row is stored as a JSON object.
Compression, UTF-16 and the CSV delimiter are detected. A file that could be read in two ways is
refused, and the error names the flag that settles it.
Without --key, the input must come from Redis, `undb export` or `undb kv scan --json`. Each
record keeps its sort key, value, expiry time and kind (Redis type, HTTP content type), and gets a
new version. In a table with ttlSeconds, records without an expiry time get the table's TTL.
To resume an interrupted import, run the same command again. Rejected rows are written to
FILE.rejected.jsonl with the reason, and the exit code is 10, or 6 if every row is rejected.
Of rows with the same key, the last one is kept, and the exit code is 10 without --last-wins.";

const GRAPH_EXAMPLES: &str = "\
Examples:
  undb import graph --mapping examples/graph/mapping.yaml --create-table
  undb import graph --create-table social.jsonl          a file of `undb export graph`
  undb import graph --mapping social.yaml --table social --rate-limit 20000     limit the load

Example mapping; paths are relative to the mapping file (all fields: docs/develop/import-graphs.md):
  indexes: [{label: Person, property: name}]
  vertices:
    - file: people.csv
      labels: [Person]
      id: {column: id}
      properties: [{name: name}, {name: born, type: int}]
  edges:
    - {file: knows.csv, type: KNOWS, from: {column: from}, to: {column: to}}

Concurrency and batch size adapt to what the cluster can handle; the flags set upper bounds.

To resume an interrupted import, run the same command again. Rejected rows are written to a file
with their line number and the reason, and the exit code is 10, or 6 if every row is rejected.
Of rows with the same ID, the last one is kept, and the exit code is 10 without --last-wins.";

/// Load CSV, JSON or Redis data into a table, or vertices and edges into a graph
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    model: Option<Model>,
    #[command(flatten)]
    import: undb_import::Args,
    #[command(flatten)]
    on: OnTable,
}

/// What is more than records.
#[derive(Debug, clap::Subcommand)]
enum Model {
    Graph(GraphArgs),
}

/// Load vertices and edges from CSV files or an export into a graph
#[derive(Debug, clap::Args)]
#[command(after_help = GRAPH_EXAMPLES)]
struct GraphArgs {
    #[command(flatten)]
    import: undb_import::graph::Args,
    /// Print the import's statistics as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Imports records or a graph.
pub async fn run(args: Args) -> Outcome {
    // Rejected rows and sorted runs are the user's data.
    undb_runtime::make_files_private();
    match args.model {
        Some(Model::Graph(args)) => {
            let cluster = args.connect.options()?;
            let loaded = undb_import::graph::import(args.import, cluster, |admin, name, shards| {
                undb_load::make_table(admin, name, shards)
            })
            .await?;
            if args.json {
                output::line(loaded.statistics.to_string())?;
            }
            loaded.finish()?;
        }
        None => undb_import::import(args.import, args.on.connect.options()?, &args.on.table).await?,
    }
    Ok(Exit::Ok)
}

impl From<undb_import::Failure> for Failure {
    fn from(undb_import::Failure { before, cause, after }: undb_import::Failure) -> Self {
        let Self { exit, message } = match *cause {
            Cause::Import(kind, message) => Self::new(exit_of(kind), message),
            Cause::Table(error) => error.into(),
            Cause::Redis(error) => error.into(),
            Cause::Graph(error) => error.into(),
            Cause::Tls(error) => error.into(),
        };
        Self::new(exit, format!("{before}{message}{after}"))
    }
}

fn exit_of(kind: FailureKind) -> Exit {
    match kind {
        FailureKind::Usage => Exit::Usage,
        FailureKind::Unavailable => Exit::Unavailable,
        FailureKind::Denied => Exit::Denied,
        FailureKind::NotFound => Exit::NotFound,
        FailureKind::Invalid => Exit::Invalid,
        FailureKind::Unsupported => Exit::Unsupported,
        FailureKind::Partial => Exit::Partial,
        FailureKind::Local => Exit::Local,
        FailureKind::Internal => Exit::Internal,
        FailureKind::Interrupted => Exit::Interrupted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_the_cluster_keeps_its_exit_code_and_next_step() {
        let error = || undb_sdk::Error::TableNotFound { table: "orders".into() };
        let alone = Failure::from(error());
        let placed = Failure::from(undb_import::Failure::from(error()).at("a.csv").with_state("after row 7"));
        assert_eq!(placed.exit, Exit::NotFound);
        assert_eq!(placed.message, format!("a.csv: {} (after row 7)", alone.message));
    }
}
