//! `undb cordon store` and `undb uncordon store`: whether a store gets anything new.

use super::store_action::{set, store_id};
use crate::connect::Connect;
use crate::exit::{Exit, Outcome};
use crate::output;
use undb_proto::v1::StoreAction;

const EXAMPLES: &str = "\
Examples:
  undb cordon store 3        the store keeps its replicas, but gets no new replicas or leaders
  undb uncordon store 3      remove the cordon, and cancel a drain";

/// Which store.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `store` and the store ID
    #[arg(required = true, num_args = 1..=2, value_name = "store N")]
    store: Vec<String>,
    #[command(flatten)]
    connect: Connect,
}

/// Cordons, or ends that.
pub async fn run(args: Args, action: StoreAction) -> Outcome {
    let command = if action == StoreAction::StoreCordon { "cordon" } else { "uncordon" };
    let id = store_id(command, &args.store)?;
    let answer = set(&args.connect.admin()?, id, action, false).await?;
    output::line(answer.message)?;
    Ok(Exit::Ok)
}
