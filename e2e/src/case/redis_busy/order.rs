//! Pipelines across shards: their order when the reader uses another proxy than the writer, and their errors.

use super::stage::Stage;
use crate::case::redis_order::{Pipelines, check_round, is_error};
use crate::harness::{HarnessError, RedisClient, Result, ensure};
use redis::Value;
use undb_sdk::TableOptions;

const TABLE: &str = "ordered";
const FRAGILE_TABLE: &str = "fragile";
const ROUNDS: usize = 900;
const KEYS: usize = 40;

async fn create_table(stage: &Stage<'_>, name: &str, replicas: u32) -> Result<()> {
    let options = TableOptions::new().hashed().shards(8).replicas(replicas);
    let created = stage.client().await?.create_table(name, options).await;
    created.map(drop).map_err(HarnessError::client("creating a table"))
}

pub async fn pipelines(stage: &Stage<'_>) -> Result<String> {
    create_table(stage, TABLE, 3).await?;
    let mut connections = Vec::new();
    for proxy in &stage.proxies {
        RedisClient::connect(proxy, TABLE).await?.fill("ready:", 50, 1).await?;
        connections.push(Pipelines::connect(proxy, TABLE).await?);
    }
    let mut reads = 0;
    for round in 0..ROUNDS {
        reads += check_round(&connections[0], &connections[1], round).await?;
    }
    Ok(format!("{reads} pipelined reads have met {ROUNDS} pipelines in order"))
}

/// Kills the only replica of some shards. The commands of the other shards must succeed, and those that fail must have no effect.
pub async fn unavailable_shard(stage: &mut Stage<'_>) -> Result<String> {
    create_table(stage, FRAGILE_TABLE, 1).await?;
    RedisClient::connect(&stage.proxies[0], FRAGILE_TABLE).await?.fill("ready:", 50, 1).await?;
    let connection = Pipelines::connect(&stage.proxies[0], FRAGILE_TABLE).await?;
    let send = async |form: &str| {
        let lines: Vec<String> = (0..KEYS).map(|nth| form.replace('_', &format!("key:{nth}"))).collect();
        connection.send(&lines).await
    };
    send("SET _ old").await?;
    stage.kill_a_store();
    let failed: Vec<bool> = send("GET _").await?.iter().map(is_error).collect();
    let count = failed.iter().filter(|has_failed| **has_failed).count();
    ensure!((1..KEYS).contains(&count), "{count} of {KEYS} reads have failed");
    for form in ["SET _ new", "APPEND _ er"] {
        let replies = send(form).await?;
        ensure!(
            replies.iter().map(is_error).eq(failed.iter().copied()),
            "{form} has replied {replies:?}, but the reads that failed are {failed:?}"
        );
    }
    stage.restart_killed_processes().await?;
    let values = send("GET _").await?;
    let expected = |has_failed: &bool| Value::BulkString(if *has_failed { "old" } else { "newer" }.into());
    ensure!(
        values == failed.iter().map(expected).collect::<Vec<_>>(),
        "the values are {values:?}, but the writes that failed are {failed:?}"
    );
    Ok(format!("only the {count} of {KEYS} commands in unavailable shards have failed"))
}
