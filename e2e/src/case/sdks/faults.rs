//! What happens to the cluster while the clients work.

use super::adapter::{Config, Programs};
use super::behaviours::tracked_table;
use super::{CASE, object, output_of, workload};
use crate::case::moving::{NEW, OLD, check_arrived, objects, start, status};
use crate::case::{Failure, Run};
use crate::harness::{Cluster, Dev, HarnessError, Process, Shape, apply, binary, unused_address};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::time::sleep;
use undb_sdk::{Admin, Options};

const SHAPE: Shape = Shape { members: 1, stores: 6, tokens: None, descriptors: None };
const TABLE: &str = "shared";
const GATEWAYS: [&str; 2] = ["gateway-1", "gateway-2"];
const SHARDS: usize = 3;
const MOVE_PATIENCE: Duration = Duration::from_secs(300);

pub(super) async fn kills_splits_and_a_move(programs: &Programs, run: Run) -> Result<String, Failure> {
    let (mut cluster, _) = start(SHAPE, None).await?;
    let found = async {
        let options = Options::new([cluster.endpoint()]);
        let gateways = vec![
            cluster.add_gateway(GATEWAYS[0], None).await?,
            cluster.add_gateway(GATEWAYS[1], None).await?,
        ];
        tracked_table(
            &options,
            TABLE,
            json!({"storeCluster": OLD, "partitioning": {"type": "hash", "shards": SHARDS}}),
        )
        .await?;
        let config = Config::new(cluster.endpoint(), gateways);
        workload::during(programs, &config, TABLE, run.seed, disturb(&mut cluster, &options, run)).await
    };
    let found = found.await;
    cluster.end(CASE, found)
}

/// Kills a leader and both proxies in each round, until the time is over and the table has split and moved.
async fn disturb(cluster: &mut Cluster, options: &Options, run: Run) -> Result<String, Failure> {
    let admin = Admin::new(options).map_err(HarnessError::client("reaching the admin API"))?;
    let (began, mut rng, mut rounds, mut is_moving) =
        (Instant::now(), StdRng::seed_from_u64(run.seed), 0, false);
    loop {
        let shards = objects(&admin, "shards", TABLE).await?;
        let splits = shards.len() - SHARDS;
        if is_moving && status(&admin, TABLE).await?["ready"] == true && began.elapsed() >= run.duration {
            check_arrived(&admin, TABLE, NEW).await?;
            return Ok(format!(
                "{rounds} leaders and {} proxies killed, {splits} splits and a table move",
                2 * rounds
            ));
        }
        if began.elapsed() > run.duration + MOVE_PATIENCE {
            return Err(Failure::Found(format!(
                "the table has {splits} splits, and has not moved: {}",
                status(&admin, TABLE).await?
            )));
        }
        let shard = shards.choose(&mut rng).cloned().unwrap_or_default();
        if let Some(id) = shard["metadata"]["name"]
            .as_str()
            .and_then(|id| id.parse().ok())
            .filter(|_| splits < 1 + run.duration.as_secs() as usize / 10)
        {
            // It is refused while the shard moves or has no leader, and a later round tries again.
            let _refused = admin.split_shard(id, None).await;
        }
        if splits > 0 && !std::mem::replace(&mut is_moving, true) {
            apply(options, &object("TableMigration", "e2e", json!({"table": TABLE, "to": NEW}))).await?;
        }
        for name in GATEWAYS {
            sleep(Duration::from_millis(rng.random_range(500..1500))).await;
            restart(cluster.processes().iter_mut().find(|process| process.name == name)).await?;
        }
        let leader = shard["status"]["leader"]["store"].as_u64();
        let stores = admin.status().await.map_err(HarnessError::client("reading the status"))?.stores;
        let mut stores = stores.into_iter().filter_map(|status| status.store);
        let address = stores
            .find(|store| leader.is_none_or(|leader| store.store_id == leader))
            .unwrap_or_default()
            .address;
        restart(cluster.process_at(&address)).await?;
        rounds += 1;
    }
}

async fn restart(process: Option<&mut Process>) -> Result<(), HarnessError> {
    let process = process.ok_or_else(|| HarnessError::Other("the process to kill is unknown".into()))?;
    process.kill();
    process.start()?;
    process.wait_ready().await
}

/// The Rust and Go SDKs follow the primary themselves, and the gateway follows it for the other clients.
pub(super) async fn switchovers(programs: &Programs, run: Run) -> Result<String, Failure> {
    let (west, gateway) = (Dev::start().await?, unused_address()?);
    let east = Dev::start_with(&["--grpc", &gateway, "--other-site", west.endpoint()]).await?;
    tracked_table(
        &Options::new([east.endpoint()]),
        TABLE,
        json!({"partitioning": {"type": "hash", "shards": 2}}),
    )
    .await?;
    let link = async |verb: &str, to: &str| {
        output_of(Command::new(binary()?).args([
            "link",
            verb,
            TABLE,
            "--to",
            to,
            "--endpoint",
            east.endpoint(),
        ]))
        .await
    };
    let count = 2 + run.duration.as_secs() as usize / 20 * 2;
    let switch = async {
        sleep(Duration::from_secs(1)).await;
        link("add", west.endpoint()).await?;
        for site in ["west", "east"].into_iter().cycle().take(count) {
            link("switch", site).await?;
            sleep(Duration::from_millis(1500)).await;
        }
        Ok(format!("{count} switchovers"))
    };
    let config =
        Config { sites: vec![west.endpoint().into()], ..Config::new(east.endpoint(), vec![gateway]) };
    workload::during(programs, &config, TABLE, run.seed, switch).await
}
