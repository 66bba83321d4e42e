//! The order of pipelines across shards, when the reader uses another proxy than the writer.

use super::stage::Stage;
use crate::case::redis_order::{Pipelines, check_round};
use crate::harness::{HarnessError, RedisClient, Result};
use undb_sdk::TableOptions;

const TABLE: &str = "ordered";
const ROUNDS: usize = 900;

pub async fn pipelines(stage: &Stage<'_>) -> Result<String> {
    let options = TableOptions::new().hashed().shards(8);
    stage
        .client()
        .await?
        .create_table(TABLE, options)
        .await
        .map_err(HarnessError::client("creating a table"))?;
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
