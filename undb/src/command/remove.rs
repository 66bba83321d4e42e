//! `undb remove store`: a store is no part of the cluster any more, for ever.

use super::store_action::{lines, set, store_id};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use undb_proto::v1::{StoreAction, StoreState};

const EXAMPLES: &str = "\
Examples:
  undb remove store 3          refused while it holds replicas; run `undb drain store 3` first
  undb remove store 3 --lost   its process and disk are lost: rebuild its replicas on other stores.
                               Refused if a shard would be left with too few replicas

A refusal changes nothing. It has exit code 7 if a shard would be left with too few replicas, and
exit code 6 for any other reason, such as replicas that have not been drained.";

/// Permanently remove a store from the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `store` and the store ID
    #[arg(required = true, num_args = 1..=2, value_name = "store N")]
    store: Vec<String>,
    /// Declare the store's process and disk lost, and rebuild its replicas on other stores
    #[arg(long)]
    lost: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Removes.
pub async fn run(args: Args) -> Outcome {
    let id = store_id("remove", &args.store)?;
    let answer = set(&args.connect.admin()?, id, StoreAction::StoreRemove, args.lost).await?;
    let removed = answer.store.as_ref().is_some_and(|s| s.state() == StoreState::StoreRemoved);
    if removed {
        output::line(answer.message)?;
        return Ok(Exit::Ok);
    }
    Err(Failure::new(Exit::Condition, answer.message + &lines(&answer.blocking)))
}
