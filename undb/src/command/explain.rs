//! `undb explain`: what is, what is wanted, what is done about it and why, and what it waits for.

use super::get::Kind;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

const EXAMPLES: &str = "\
Examples:
  undb explain shard 12
  undb explain store 3
  undb explain table packages";

/// Explain the state of a shard, store or table, and what the cluster will do next
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// shard, store or table
    kind: String,
    /// Shard ID, store ID or table name
    name: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the explanation.
pub async fn run(args: Args) -> Outcome {
    let kind = Kind::parse(&args.kind)?;
    if !matches!(kind, Kind::Shards | Kind::Stores | Kind::Tables) {
        let message = format!("cannot explain {}; specify a shard, a store or a table", kind.as_str());
        return Err(Failure::usage(message));
    }
    let Some(name) = args.name else {
        let (kind, all) = (&args.kind, kind.as_str());
        let message =
            format!("missing name: use `undb explain {kind} NAME`; `undb get {all}` lists the names");
        return Err(Failure::usage(message));
    };
    let lines = args.connect.admin()?.explain(kind.as_str(), &name).await?;
    for line in lines {
        output::line(line)?;
    }
    Ok(Exit::Ok)
}
