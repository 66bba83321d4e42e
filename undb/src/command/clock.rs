//! `undb clock`: the decisions that only an administrator can make after a wrong clock.

use crate::connect::Connect;
use crate::exit::{Exit, Outcome};
use crate::output;
use serde_json::json;

const EXAMPLES: &str = "\
Examples:
  undb clock accept --dry-run          show how far the cluster's time would move
  undb clock accept                    the clocks were corrected, so use their time
  undb clock reset-versions orders     after `undb delete table orders`, before its restore

`undb status` names wrong clocks, and shards that are ahead of the time. See
docs/operate/runbooks/wrong-clock.md.";

/// Accept a correction of the clocks, or reset versions that a wrong clock has left ahead
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Set the cluster's time to that of the machines' clocks; records that are due by then expire
    Accept {
        /// Only show how far the time would move
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Let the next table with the name of a deleted table use lower versions and fencing tokens
    ResetVersions {
        /// Name of the deleted table
        table: String,
        #[command(flatten)]
        connect: Connect,
    },
}

pub async fn run(args: Args) -> Outcome {
    let (kind, name, dry_run, connect) = match args.command {
        Command::Accept { dry_run, connect } => ("ClockCorrection", "cluster".to_owned(), dry_run, connect),
        Command::ResetVersions { table, connect } => ("VersionReset", table, false, connect),
    };
    let object = json!({"apiVersion": undb_spec::API_VERSION, "kind": kind, "metadata": {"name": name}});
    output::line(connect.admin()?.apply(object.to_string(), dry_run).await?.result)?;
    Ok(Exit::Ok)
}
