//! `undb move replica`: one copy of a shard to a store that a person chose.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

const EXAMPLES: &str = "\
Examples:
  undb get shards -o wide                          show replica placement and moves in progress
  undb move replica --shard 12 --from 1 --to 4
  undb explain shard 12                            show the current step and what it is waiting for
  undb move replica --shard 12 --cancel            possible until the membership change starts";

/// Move a replica of a shard to another store
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Shard ID
    #[arg(long, value_name = "ID")]
    shard: u64,
    /// Source store ID
    #[arg(long, value_name = "STORE", required_unless_present = "cancel")]
    from: Option<u64>,
    /// Destination store ID
    #[arg(long, value_name = "STORE", required_unless_present = "cancel")]
    to: Option<u64>,
    /// Allow a move from an encrypted to an unencrypted store
    #[arg(long)]
    allow_unencrypted: bool,
    /// Cancel this shard's move
    #[arg(long, conflicts_with_all = ["from", "to"])]
    cancel: bool,
    #[command(flatten)]
    connect: Connect,
}

/// A StoreCluster has both kinds of stores while it is being encrypted.
async fn refuse_unencrypted(admin: &undb_sdk::Admin, from: u64, to: u64) -> Outcome<()> {
    let stores = super::get::fetch(admin, super::get::Kind::Stores, "", "").await?;
    let is_encrypted = |id: u64| {
        let name = id.to_string();
        stores.iter().find(|store| store["metadata"]["name"] == name)?["status"]["encrypted"].as_bool()
    };
    if is_encrypted(from) == Some(true) && is_encrypted(to) == Some(false) {
        return Err(Failure::invalid(format!(
            "store {from} is encrypted, but store {to} is not; choose an encrypted store, or add --allow-unencrypted"
        )));
    }
    Ok(())
}

/// Begins the move, or gives it up.
pub async fn run(args: Args) -> Outcome {
    let admin = args.connect.admin()?;
    let message = match (args.cancel, args.from, args.to) {
        (true, ..) => admin.cancel_move(args.shard).await?,
        (false, Some(from), Some(to)) => {
            if !args.allow_unencrypted {
                refuse_unencrypted(&admin, from, to).await?;
            }
            admin.move_replica(args.shard, from, to).await?
        }
        _ => return Err(Failure::usage("specify both stores: --from A --to B")),
    };
    output::line(message)?;
    Ok(Exit::Ok)
}
