//! `undb split shard` and `undb merge shard`: both wait until it has happened.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::Value;
use std::time::Duration;
use undb_sdk::Admin;

const SPLIT_EXAMPLES: &str = "\
Examples:
  undb get shards --table orders          list shard IDs, key ranges and sizes
  undb split shard 12                     split into two halves of equal size
  undb split shard 12 --at user-5000      this key and all later keys go to the new shard

Large or busy shards split automatically. Shards that you split are never merged automatically.";

const MERGE_EXAMPLES: &str = "\
Examples:
  undb merge shard 17                     move its keys to the preceding shard

The shard may hold at most 16 MiB, and the preceding shard at most 64 MiB.";

const POLL: Duration = Duration::from_millis(200);
/// Cluster control gives up after one minute, if it can reach the shard.
const PATIENCE: Duration = Duration::from_secs(90);

/// Split a shard in two, without downtime
#[derive(Debug, clap::Args)]
#[command(after_help = SPLIT_EXAMPLES)]
pub struct SplitArgs {
    #[command(flatten)]
    shard: Shard,
    /// First key of the new shard; in a hash table, the split point is this key's hash
    #[arg(long, value_name = "KEY")]
    at: Option<String>,
}

/// Merge a small shard into the preceding shard, without downtime
#[derive(Debug, clap::Args)]
#[command(after_help = MERGE_EXAMPLES)]
pub struct MergeArgs {
    #[command(flatten)]
    shard: Shard,
}

#[derive(Debug, clap::Args)]
struct Shard {
    /// The word `shard`
    #[arg(value_parser = ["shard", "shards"], value_name = "shard", hide_possible_values = true)]
    _kind: String,
    /// Shard ID
    id: u64,
    #[command(flatten)]
    connect: Connect,
}

/// Splits.
pub async fn split(SplitArgs { shard, at }: SplitArgs) -> Outcome {
    let (admin, id) = (shard.connect.admin()?, shard.id);
    let right = admin.split_shard(id, at.map(Into::into)).await?;
    settled(&admin, id).await?;
    let new = find(&admin, right).await?.ok_or_else(|| given_up("split", id))?;
    output::line(format!(
        "shard {id} is split: the new shard {right} has the range {}",
        super::get::shard_range(&new)
    ))?;
    Ok(Exit::Ok)
}

/// Merges.
pub async fn merge(MergeArgs { shard }: MergeArgs) -> Outcome {
    let (admin, id) = (shard.connect.admin()?, shard.id);
    admin.merge_shard(id).await?;
    if settled(&admin, id).await?.is_some() {
        return Err(given_up("merge", id));
    }
    output::line(format!("shard {id} is merged into its left neighbour"))?;
    Ok(Exit::Ok)
}

fn given_up(what: &str, id: u64) -> Failure {
    Failure::new(
        Exit::Unavailable,
        format!(
            "the {what} was aborted and nothing was changed; see `undb explain shard {id}`, then try again"
        ),
    )
}

/// The shard once nothing is planned for it any more; none: it is gone.
async fn settled(admin: &Admin, id: u64) -> Outcome<Option<Value>> {
    let until = tokio::time::Instant::now() + PATIENCE;
    while tokio::time::Instant::now() < until {
        match find(admin, id).await? {
            Some(shard) if shard["status"]["reshaping"] == true => tokio::time::sleep(POLL).await,
            found => return Ok(found),
        }
    }
    Err(Failure::new(
        Exit::Unhealthy,
        format!("the operation is still in progress; `undb explain shard {id}` shows what it is waiting for"),
    ))
}

async fn find(admin: &Admin, id: u64) -> Outcome<Option<Value>> {
    match admin.get("shards", &id.to_string(), "").await {
        Ok(found) => Ok(found.first().and_then(|json| serde_json::from_str(json).ok())),
        Err(error) if error.code() == undb_proto::v1::ErrorCode::NotFound => Ok(None),
        Err(error) => Err(error.into()),
    }
}
