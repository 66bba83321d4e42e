//! Checks the order of Redis pipelines across shards, while a store is killed and returns.

use super::site::{STORE_CLUSTER, manifest};
use super::world::World;
use super::{Result, eventually};
use crate::case::redis_order::{Pipelines, check_round};
use crate::harness::RedisClient;
use serde_json::json;

/// The name of this step for `--without`, and of its table.
pub const NAME: &str = "pipelines";
const ROUNDS: usize = 45;

pub async fn run(world: &World) -> Result {
    let _paused = world.load.pause(|_| true).await;
    let (site, factor) = (&world.sites[world.primary.get()], world.plan.sites[world.primary.get()].factor);
    let spec = json!({
        "storeCluster": STORE_CLUSTER, "replication": {"factor": factor}, "partitioning": {"type": "hash", "shards": 4},
    });
    let (object, address) = (manifest("Table", NAME, spec), site.redis_address());
    eventually("a new table", async || site.admin.apply(&object, false).await).await?;
    RedisClient::connect(&address, NAME).await?.fill("ready:", 20, 1).await?;
    let (writer, reader) =
        (Pipelines::connect(&address, NAME).await?, Pipelines::connect(&address, NAME).await?);
    let rounds = async |range: std::ops::Range<usize>| -> Result<usize> {
        let mut reads = 0;
        for round in range {
            reads += check_round(&writer, &reader, round).await?;
        }
        Ok(reads)
    };
    let mut reads = rounds(0..ROUNDS).await?;
    let stores = site.processes("store");
    let victim = std::slice::from_ref(&stores[world.plan.seed as usize % stores.len()]);
    let restart = async {
        tokio::task::yield_now().await;
        site.kill(victim).await;
        site.revive(victim).await
    };
    reads += tokio::try_join!(rounds(ROUNDS..2 * ROUNDS), restart)?.0;
    world.journal.note(format_args!("{reads} pipelined reads have met {} pipelines in order", 2 * ROUNDS));
    site.await_health().await
}
