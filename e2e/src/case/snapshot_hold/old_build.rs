//! The servers of a build without snapshots must refuse snapshot reads, and never answer them as ordinary reads.
//!
//! A cluster of that build is upgraded in part, opens snapshots, and is rolled back. Its metadata stays old, which holds the level.

use super::{CASE, Result, connect, create_table, ensure, eventually, open_over_http, read_over_http};
use crate::harness::{Cluster, Env, HarnessError, Shape, binary, unused_address};
use serde_json::json;
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_sdk::{Client, ErrorCode, Kind, Options, Snapshot, SnapshotTable, Table};

const SHAPE: Shape = Shape { members: 1, stores: 1, tokens: None, descriptors: None };
const KEY: &str = "record";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns what it has shown.
pub async fn run(old: PathBuf) -> Result<&'static str> {
    let gateway = unused_address()?;
    let mut cluster = Cluster::start_changed(SHAPE, |role| {
        role.program = Some(old.clone());
        if role.role == "proxy" {
            role.config += &format!("tables = [\"*\"]\ngrpc = {gateway:?}\n");
        }
    })
    .await?;
    let found = work(&mut cluster, &old, &gateway).await;
    cluster.end(CASE, found.map(|()| "an old proxy and an old store refuse snapshots"))
}

async fn work(cluster: &mut Cluster, old: &Path, gateway: &str) -> Result {
    let (client, table) = create_table(cluster, json!({"replication": {"factor": 1}}), TIMEOUT).await?;
    let table = &table;
    put(table, "before").await?;
    expect_refusal("an opening at an old store", async || client.snapshot(&[table]).await.map(drop)).await?;
    let get = |snapshot: Snapshot| async move { snapshot.get(table, KEY).await };
    expect_refusal("a marked read at an old store", async || client.read(&[table], get).await).await?;

    for name in ["control", "access", "store-1", "proxy"] {
        restart_as(cluster, name, &binary()?).await?;
    }
    let (gateway_client, gateway_table) = eventually("the gateway", async || {
        connect(Options::gateway([gateway])).await.map_err(|failure| failure.to_string())
    })
    .await?;
    let (direct, proxied) = (open(&client, table).await?, open(&gateway_client, &gateway_table).await?);
    let token = open_over_http(cluster).await?;
    put(table, "after").await?;
    for held in [&direct, &proxied] {
        let record = held.get(KEY).await.map_err(HarnessError::client("reading a snapshot"))?;
        ensure(record.as_ref().is_some_and(|record| record.value == "before"), || {
            format!("a snapshot has {record:?}")
        })?;
    }
    let response = read_over_http(cluster, &token).await?;
    ensure(response.status == 200, || format!("a new proxy answers a token with {response:?}"))?;

    restart_as(cluster, "proxy", old).await?;
    expect_refusal("a token at an old gateway", async || proxied.get(KEY).await).await?;
    let response = read_over_http(cluster, &token).await?;
    ensure(response.status == 404 && response.body.contains("\"INVALID_ARGUMENT\""), || {
        format!("an old proxy answers a token with {response:?}")
    })?;

    restart_as(cluster, "store-1", old).await?;
    put(table, "rolled back").await?;
    expect_refusal("a pinned read at an old store", async || direct.get(KEY).await).await
}

async fn restart_as(cluster: &mut Cluster, name: &str, program: &Path) -> Result {
    let process = cluster.process(name)?;
    process.stop().await?;
    process.start_as(program, Env::new())?;
    Ok(process.wait_ready().await?)
}

async fn put(table: &Table, value: &'static str) -> Result {
    eventually("a write", async || table.put(KEY, value).await.map(drop).map_err(|error| error.to_string()))
        .await
}

async fn open(client: &Client, table: &Table) -> Result<SnapshotTable> {
    eventually("a snapshot at the new build", async || {
        let snapshot = client.snapshot(&[table]).await;
        snapshot.and_then(|snapshot| snapshot.table(table)).map_err(|error| error.to_string())
    })
    .await
}

/// Repeats a call while the cluster is unavailable. Its first other result must be the error `NOT_SUPPORTED`.
async fn expect_refusal<T: Debug>(what: &str, mut call: impl AsyncFnMut() -> undb_sdk::Result<T>) -> Result {
    let result = eventually(what, async || match call().await {
        Err(error) if error.kind() == Kind::Retry => Err(error.to_string()),
        result => Ok(result),
    })
    .await?;
    ensure(result.as_ref().is_err_and(|error| error.code() == ErrorCode::NotSupported), || {
        format!("{what} returns {result:?}")
    })
}
