//! Links across forced shard recoveries at either site, and across full disks at the standby.

use super::{EAST, SitePair, WEST, kill_site};
use crate::case::{Failure, Run, say};
use crate::harness::{
    Cluster, Poll, Result, Site, SmallDisk, TempDev, ensure, roles, temp_dir, unused_address,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

const CASE: &str = "link-recovery";
const TABLE: &str = "orders";
const KEYS: usize = 100;
const DISK_BYTES: u64 = 1 << 30;
/// This is less than the reserve of a store, so the stores refuse new data.
const FREE_BYTES: u64 = 48 << 20;

/// Runs four scenarios, each with new sites. They take a fixed time.
pub async fn run(_: Run) -> Result<String, Failure> {
    let dir = temp_dir(None)?;
    let disk = SmallDisk::mount(dir.path(), DISK_BYTES)
        .map_err(|error| Failure::Missing(format!("{error}; run this case as root, with loop devices")))?;
    let results = [
        play("a forced recovery at the standby", None, recovered_standby).await,
        play("a forced recovery at the primary", None, recovered_primary).await,
        play("a forced recovery at the primary of three active sites", None, recovered_primary_of_three)
            .await,
        play("full disks at the standby", Some(&disk.at), async |pair| full_standby(pair, &disk).await).await,
    ];
    results.into_iter().collect::<Result<(), Failure>>()?;
    Ok("three forced recoveries and a failover with full disks, after which the sites were equal".into())
}

async fn play(
    what: &str,
    west_disk: Option<&Path>,
    scenario: impl AsyncFnOnce(&mut SitePair) -> Result<()>,
) -> Result<(), Failure> {
    say(CASE, what);
    let mut pair = SitePair::start(None, west_disk).await?;
    let result = scenario(&mut pair).await.inspect_err(|error| say(CASE, error));
    pair.end(CASE, result)
}

/// Links a table that has `KEYS` keys. At west, it is in the given StoreCluster.
async fn link([east, west]: &[Site; 2], store_cluster: &str) -> Result<()> {
    east.table(TABLE, json!({"partitioning": {"type": "hash", "shards": 2}})).await?;
    east.redis(TABLE).await?.fill("old", KEYS, 8).await?;
    east.repeat(&format!("link add {TABLE} --to {} --store-cluster {store_cluster}", west.api)).await?;
    west.catch_up(TABLE).await
}

async fn add_stores(cluster: &mut Cluster, numbers: &[u64], store_cluster: &str) -> Result<()> {
    for number in numbers {
        let mut role = roles::store(cluster.addresses(), cluster.dir(), *number)?;
        role.config += &format!("store_cluster = {store_cluster:?}\n");
        cluster.add(&role).await?;
    }
    Ok(())
}

/// The first of three stores misses `writes`. Then the other two are lost, and a forced recovery discards those writes.
async fn roll_back<T>(
    cluster: &mut Cluster,
    site: &Site,
    stores: [u64; 3],
    writes: impl Future<Output = Result<T>>,
) -> Result<T> {
    let [survivor, lost @ ..] = stores.map(|number| format!("store-{number}"));
    let is_lost = |store: &&Value| {
        lost.iter()
            .filter_map(|name| cluster.address_of(name))
            .any(|at| store.to_string().contains(&format!("{at:?}")))
    };
    let known = site.objects("stores", "").await?;
    let ids: Vec<&str> =
        known.iter().filter(is_lost).filter_map(|store| store["metadata"]["name"].as_str()).collect();
    cluster.process(&survivor)?.kill();
    let written = writes.await?;
    for name in &lost {
        cluster.process(name)?.kill();
    }
    cluster.process(&survivor)?.start()?;
    site.repeat(&format!("recover --lost-stores {} --yes", ids.join(","))).await?;
    Ok(written)
}

async fn recovered_standby(SitePair { clusters, sites }: &mut SitePair) -> Result<()> {
    let [east, west] = &*sites;
    // The table gets its own stores, so that the system tables are not rolled back with it. They stay in the default
    // StoreCluster only if a user's table is there.
    west.table("other", json!({})).await?;
    west.apply("StoreCluster", "main", json!({})).await?;
    add_stores(&mut clusters[WEST], &[4, 5, 6], "main").await?;
    link(sites, "main").await?;
    let redis = east.redis(TABLE).await?;
    redis.run("SET deleted 1").await?;
    west.catch_up(TABLE).await?;
    let writes = async {
        redis.fill("new", KEYS, 8).await?;
        redis.run("DEL deleted").await?;
        west.catch_up(TABLE).await
    };
    roll_back(&mut clusters[WEST], west, [4, 5, 6], writes).await?;
    add_stores(&mut clusters[WEST], &[7, 8], "main").await?;

    // The switchover is requested at once, so it must wait for the lost range itself.
    let expected = redis.values("*").await?;
    east.good(&format!("link switch {TABLE} --to west --wait 120")).await?;
    west.redis(TABLE).await?.expect_values("after the switchover", &expected).await?;
    east.expect_copy_of(TABLE, west).await
}

async fn recovered_primary(SitePair { clusters, sites }: &mut SitePair) -> Result<()> {
    let [east, west] = &*sites;
    link(sites, "default").await?;
    let redis = east.redis(TABLE).await?;
    redis.run("SET deleted 1").await?;
    west.catch_up(TABLE).await?;
    let writes = async {
        let mut keys = BTreeSet::from_iter(redis.fill("new", KEYS, 8).await?);
        redis.repeat(&["DEL deleted", "SET old00099 changed"].map(String::from)).await?;
        keys.extend(["deleted", "old00099"].map(String::from));
        west.catch_up(TABLE).await?;
        Ok((keys, redis.values("*").await?))
    };
    let (lost, mut expected) = roll_back(&mut clusters[EAST], east, [1, 2, 3], writes).await?;
    add_stores(&mut clusters[EAST], &[4, 5], "default").await?;

    // The standby's older values of these keys differ too, but are not lost writes.
    redis.fill("old", 10, 8).await?;
    expected.extend(redis.values("old0000?").await?);
    ensure!(redis.values("new*").await?.is_empty(), "the recovery has not discarded the writes");
    west.await_phase(TABLE, "NeedsRepair").await?;
    east.await_problem(TABLE).await?;
    let marked = west.repair(TABLE, east).await?;
    ensure!(
        marked == lost,
        "lost but not marked: {:?}; marked but not lost: {:?}",
        &lost - &marked,
        &marked - &lost
    );
    east.good(&format!("link replay {TABLE} {TABLE}.jsonl")).await?;
    redis.expect_values("after the replay", &expected).await?;
    west.expect_copy_of(TABLE, east).await
}

/// West is repaired first. It must not relay the primary's new writes to south before south has saved its lost ones,
/// although south has not heard of the recovery and cannot reach the primary.
async fn recovered_primary_of_three(SitePair { clusters, sites }: &mut SitePair) -> Result<()> {
    let [east, west] = &*sites;
    let mut dev = TempDev::start_with(&["--link", &unused_address()?]).await?;
    let south = Site::new("south", &dev.api, &dev.resp, dev.dir())?;
    east.table(TABLE, json!({"partitioning": {"type": "hash", "shards": 1}})).await?;
    east.link_active(TABLE, west, &south).await?;
    let redis = east.redis(TABLE).await?;
    let writes = async {
        redis.repeat(&["MSET debit lost credit lost".into()]).await?;
        west.catch_up(TABLE).await?;
        south.catch_up(TABLE).await?;
        dev.process.kill();
        Ok(())
    };
    roll_back(&mut clusters[EAST], east, [1, 2, 3], writes).await?;
    add_stores(&mut clusters[EAST], &[4, 5], "default").await?;
    west.await_phase(TABLE, "NeedsRepair").await?;
    west.repair(TABLE, east).await?;
    redis.repeat(&["SET debit new".into()]).await?;
    west.catch_up(TABLE).await?;
    clusters[EAST].process("link")?.kill();
    dev.process.start()?;
    dev.process.wait_ready().await?;

    let now_ms = undb_runtime::Clock::real().now_ms();
    let has_met_west = |status: &Value| {
        let west = &status["peers"][1];
        west["watermarkMs"].as_u64() > Some(now_ms) || west["reason"].to_string().contains("forced recovery")
    };
    south.await_link(TABLE, "the changes of west to arrive or to wait", has_met_west).await?;
    clusters[EAST].process("link")?.start()?;
    let has_met_east = |status: &Value| status["peers"][0]["state"] == "NeedsRepair";
    south.await_link(TABLE, "the answer of east", has_met_east).await?;
    let marked = south.repair(TABLE, east).await?;
    ensure!(marked.iter().eq(["credit", "debit"]), "south has saved the lost writes of {marked:?}");
    east.refuses(&format!("link replay {TABLE} {}/{TABLE}.jsonl", dev.dir().display()), "debit\tskipped")
        .await?;
    let found: Vec<Option<String>> = redis.query("MGET debit credit").await?;
    ensure!(found == [Some("new".into()), None], "the replay has left {found:?}");
    for site in [west, &south] {
        site.await_phase(TABLE, "Replicating").await?;
        site.good(&format!("link verify {TABLE} --with east")).await?;
    }
    Ok(())
}

async fn full_standby(SitePair { clusters, sites }: &mut SitePair, disk: &SmallDisk) -> Result<()> {
    let [east, west] = &*sites;
    link(sites, "default").await?;
    let redis = east.redis(TABLE).await?;
    let replicated = redis.values("*").await?;
    disk.fill(FREE_BYTES)?;
    let are_full = async || {
        let stores = west.good("get stores").await.map_err(|error| error.to_string())?;
        if stores.matches("DiskFull").count() == 3 { Ok(()) } else { Err(stores) }
    };
    Poll::new("three full stores").every(Duration::from_secs(1)).run(are_full).await?;
    clusters[WEST].process("link")?.kill();
    redis.fill("new", KEYS, 8).await?;
    let expected = redis.values("*").await?;
    clusters[WEST].wait_ready().await?;

    let names_disk = |status: &Value| status["reason"].to_string().to_lowercase().contains("disk");
    west.await_link(TABLE, "a reason that names the disk", names_disk).await?;
    east.await_problem(TABLE).await?;
    kill_site(&mut clusters[EAST]);
    west.good(&format!("link failover {TABLE} --yes")).await?;
    let redis = west.redis(TABLE).await?;
    redis.expect_values("after the failover", &replicated).await?;

    disk.free()?;
    west.repeat("kv put space available").await?;
    clusters[EAST].wait_ready().await?;
    east.await_phase(TABLE, "NeedsRepair").await?;
    east.repair(TABLE, west).await?;
    west.good(&format!("link replay {TABLE} {TABLE}.jsonl")).await?;
    redis.expect_values("after the replay", &expected).await
}
