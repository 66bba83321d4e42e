//! How long a split stops writes, beside how long an election does. What a split costs grows with the records of its shard, so
//! this one has as many as a shard has when it is split by itself.

use super::{SHAPE, TABLE, is_at_rest, pause};
use crate::case::moving::{FULL_SECONDS, Load, objects};
use crate::case::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, hash_table};
use futures::{StreamExt, TryStreamExt, stream};
use std::time::{Duration, Instant};
use undb_sdk::{Admin, Options, PutOptions, Table};

const CASE: &str = "split-pause";
const FULL_RECORDS: u64 = 1_000_000;
const RECORDS_PER_CALL: u64 = 1000;
/// Clients go on for so long after the split, and after the kill.
const AFTERWARDS: Duration = Duration::from_secs(4);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let mut cluster = Cluster::start(SHAPE).await?;
    let found = work(&mut cluster, run).await;
    cluster.end(CASE, found)
}

async fn work(cluster: &mut Cluster, run: Run) -> Result<String, Failure> {
    let seconds = run.duration.as_secs().min(FULL_SECONDS);
    let records = FULL_RECORDS * seconds / FULL_SECONDS;
    let options = Options::new([cluster.endpoint()]);
    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    let table = hash_table(&options, TABLE, 1).await?;
    say(CASE, format_args!("writing {records} records of 100 B"));
    fill(&table, records).await?;
    let load = Load::fill(table, "k", 1 << 20, run.seed).await?;
    let (quiet, ()) = load.during(tokio::time::sleep(AFTERWARDS)).await?;
    let (splitting, leader) = load.during(split(&admin)).await?;
    let status = admin.status().await.map_err(HarnessError::client("asking for the status"))?;
    let leader = leader?;
    let store = status.stores.iter().filter_map(|store| store.store.as_ref()).find(|s| s.store_id == leader);
    let process = store.and_then(|store| cluster.process_at(&store.address));
    process.ok_or_else(|| Failure::Found(format!("store {leader} leads, and is not known")))?.kill();
    let (electing, ()) = load.during(tokio::time::sleep(AFTERWARDS)).await?;
    load.verify().await?;
    let [quiet, splitting, electing] = [quiet, splitting, electing].map(|took| took.quantile(1.0));
    let figure = format!(
        "{records} records; the slowest request took {quiet:.1?} before, {splitting:.1?} in the split, {electing:.1?} in an election"
    );
    match seconds == FULL_SECONDS && splitting >= electing {
        true => Err(Failure::Found(format!("a split stops writes for as long as an election: {figure}"))),
        false => Ok(figure),
    }
}

async fn fill(table: &Table, records: u64) -> Result<(), Failure> {
    let put = |first: u64| async move {
        let record =
            |n: u64| (format!("small-{n}").into(), format!("{n:0100}").into(), PutOptions::default());
        let outcomes = table.put_many((first..records.min(first + RECORDS_PER_CALL)).map(record)).await;
        let failed = outcomes.into_iter().find_map(Result::err);
        failed.map_or(Ok(()), |error| Err(Failure::Found(format!("a write failed: {error}"))))
    };
    stream::iter((0..records).step_by(RECORDS_PER_CALL as usize))
        .map(Ok)
        .try_for_each_concurrent(4, put)
        .await
}

/// Gives the store that leads the left half afterwards.
async fn split(admin: &Admin) -> Result<u64, Failure> {
    let began = Instant::now();
    loop {
        let shards = objects(admin, "shards", TABLE).await?;
        match &shards[..] {
            [whole] if is_at_rest(whole) => {
                let id = whole["metadata"]["name"].as_str().and_then(|id| id.parse().ok()).unwrap_or(0);
                let _asked_again = admin.split_shard(id, None).await;
            }
            [_, _] if shards.iter().all(is_at_rest) => break,
            _ => {}
        }
        pause(admin, began, "the shard does not split").await?;
    }
    tokio::time::sleep(AFTERWARDS).await;
    let left = objects(admin, "shards", TABLE).await?.into_iter().next().unwrap_or_default();
    Ok(left["status"]["leader"]["store"].as_u64().unwrap_or(0))
}
