//! Damaged links and disks, and small machines, in a cluster of real processes with default settings.
//!
//! Most of these tests wait for timeouts of several seconds, so they run on the schedule.

use crate::harness::{
    Cluster, FlippedBit, LinkFault, Machines, Network, PATIENCE, RedisClient, Role, Setup, Shape, SmallDisk,
    Syncs, apply, connect, eventually, http, http_response, must, random_text,
};
use futures::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;
use undb_proto::v1;
use undb_sdk::{Client, Commit, Mutation, Span, Table};

const STORES: [&str; 3] = ["store-1", "store-2", "store-3"];
const KEYS: usize = 24;

struct World {
    cluster: Cluster,
    network: Network,
    machines: Machines,
    client: Client,
    table: Table,
}

impl World {
    async fn start(shards: u32) -> Self {
        Self::start_with(shards, |_, _| ()).await
    }

    async fn start_with(shards: u32, change: impl Fn(&mut Role, &Machines)) -> Self {
        let (network, machines) = (Network::default(), must(Machines::build()));
        let shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
        let prepare = |role: &mut Role| {
            role.config += if role.role == "proxy" { "tables = [\"t\"]\n" } else { "" };
            change(role, &machines);
            network.relay(role).map(|()| Vec::new())
        };
        let cluster = must(
            Cluster::launch(shape, Setup { machines: Some(&machines), ..Setup::default() }, prepare).await,
        );
        let spec = json!({"replication": {"factor": 3}, "partitioning": {"type": "hash", "shards": shards}});
        let object = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "t"}, "spec": spec});
        must(apply(&undb_sdk::Options::new([cluster.endpoint()]), &object.to_string()).await);
        let client = connect(cluster.endpoint()).await;
        let table =
            eventually("the table", async || client.table("t").await.map_err(|error| error.to_string()))
                .await;
        let world = Self { cluster, network, machines, client, table };
        world.await_service().await;
        world.await_health().await;
        world
    }

    fn id(&self, store: &str) -> u64 {
        let identity = must(std::fs::read(self.cluster.dir().join(store).join("identity.json")));
        must(serde_json::from_slice::<Value>(&identity))["store_id"].as_u64().expect("an ID")
    }

    async fn damage(&mut self, caller: &str, called: &str, fault: LinkFault) {
        let id = must(self.cluster.process(caller)).id().expect("it runs");
        self.network.damage_link(id, called, fault).await;
    }

    async fn break_both_ways(&mut self, one: &str, other: &str) {
        self.damage(one, other, LinkFault::Broken).await;
        self.damage(other, one, LinkFault::Broken).await;
    }

    /// Waits until writes to every shard, a transaction across them and a snapshot succeed in a row.
    async fn await_service(&self) {
        let keys = || (0..KEYS).map(|nth| format!("key-{nth}"));
        let attempt = async || {
            join_all(keys().map(|key| self.table.put(key, "single")))
                .await
                .into_iter()
                .try_for_each(|put| put.map(drop))?;
            let write = |commit: Commit, key| commit.write(&self.table, Mutation::put(key, "joint"));
            let is_committed = keys().fold(Commit::new(), write).run().await?.is_committed();
            let snapshot = self.client.snapshot(&[&self.table]).await?;
            let count = snapshot.table(&self.table)?.count(Span::All).await?;
            snapshot.close().await.map(|()| (is_committed, count))
        };
        eventually("writes, a transaction and a snapshot", async || match attempt().await {
            Ok((true, count)) if count >= KEYS as u64 => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
    }

    async fn await_status(&self, what: &str, holds: impl Fn(&v1::StatusResponse) -> bool) {
        eventually(what, async || {
            let status = self.client.admin().status().await.map_err(|error| error.to_string())?;
            if holds(&status) { Ok(()) } else { Err(format!("{:?}", status.problems)) }
        })
        .await;
    }

    async fn await_health(&self) {
        self.await_status("a healthy cluster", |status| {
            status.healthy && status.shards_under_replicated == 0
        })
        .await;
    }

    async fn await_problem(&self, store: &str, words: &str) {
        let name = format!("store {}", self.id(store));
        let names = |line: &String| line.contains(&name) && line.contains(words);
        self.await_status(words, |status| !status.healthy && status.problems.iter().any(names)).await;
    }

    /// Waits until a store leads some shards, or none.
    async fn await_leading(&self, store: &str, leads: bool) {
        eventually("leaders to move", async || {
            let shards =
                self.client.admin().get("shards", "", "t").await.map_err(|error| error.to_string())?;
            let leader = |shard: &String| must(shard.parse::<Value>())["status"]["leader"]["store"].as_u64();
            let leaders: Vec<_> = shards.iter().map(leader).collect();
            let is_done = !leaders.contains(&None) && leaders.contains(&Some(self.id(store))) == leads;
            if is_done { Ok(()) } else { Err(format!("{leaders:?}")) }
        })
        .await;
    }

    /// The availability gate must refuse to restart a store, and give this reason.
    async fn expect_refusal(&self, store: &str, reason: &str) {
        let request = v1::AcquireDisruptionRequest {
            kind: v1::DisruptionKind::Restart as i32,
            stores: vec![self.id(store)],
            holder: "test".into(),
            ttl_ms: 60_000,
            max_duration_ms: 60_000,
            ..Default::default()
        };
        eventually(reason, async || {
            let answer = self.client.admin().acquire_disruption(request.clone()).await;
            let answer = answer.map_err(|error| error.to_string())?;
            assert!(answer.lease.is_none(), "{answer:?}");
            let is_named = answer.blocking.iter().any(|shard| shard.reason == reason);
            if is_named { Ok(()) } else { Err(format!("{answer:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn one_broken_link_stops_nothing_and_is_named() {
    let mut world = World::start(6).await;
    world.break_both_ways("store-1", "store-2").await;
    world.await_problem("store-1", "LinkBroken").await;
    world.await_service().await;
    world.expect_refusal("store-3", "LinkBroken").await;
    world.network.heal();
    world.await_health().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_store_that_is_cut_off_from_its_peers_does_not_count() {
    let mut world = World::start(6).await;
    world.break_both_ways("store-1", "store-2").await;
    world.break_both_ways("store-1", "store-3").await;
    world.await_problem("store-1", "LinkBroken").await;
    world.await_status("under-replicated shards", |status| status.shards_under_replicated >= 6).await;
    world.await_service().await;
    world.expect_refusal("store-2", "LinkBroken").await;
    world.network.heal();
    world.await_health().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_proxy_reaches_a_store_through_another_store() {
    let mut world = World::start(6).await;
    let redis = must(RedisClient::connect(world.cluster.resp(), "t").await);
    world.await_leading("store-1", true).await;
    world.damage("proxy", "store-1", LinkFault::Broken).await;
    must(redis.fill("redis-", KEYS, 10).await);
    world.await_problem("store-1", "forwarding requests").await;
    world.network.heal();
    world.await_health().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_store_whose_syncs_hang_loses_its_leaders_and_does_not_count() {
    let world = World::start(6).await;
    world.await_leading("store-1", true).await;
    must(world.machines.set_syncs("store-1", Syncs::Hung));
    // Nothing is written yet, so the store has to find out by itself.
    world.await_problem("store-1", "DiskStalled").await;
    world.await_leading("store-1", false).await;
    world.await_service().await;
    world.expect_refusal("store-2", "DiskStalled").await;
    must(world.machines.set_syncs("store-1", Syncs::Sound));
    world.await_health().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_large_value_crosses_a_slow_link_once() {
    const VALUE_BYTES: usize = 15 << 20;
    let mut world = World::start(1).await;
    for (caller, called) in STORES.iter().flat_map(|one| STORES.map(|other| (one, other))) {
        world.damage(caller, called, LinkFault::Slow { delay: Duration::ZERO, bytes_per_s: 2_000_000 }).await;
    }
    let value = random_text(VALUE_BYTES);
    must(world.table.put("large", value.clone()).await);
    world.await_service().await;
    world.await_health().await;
    assert!(must(world.table.get("large").await).is_some_and(|record| record.value == value));
    // Each of the two followers needs one copy.
    let carried = world.network.slow_bytes();
    assert!(carried < 3 * VALUE_BYTES as u64, "the links have carried {carried} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn one_full_disk_of_three_refuses_no_writes() {
    let dir = must(tempfile::tempdir());
    let disk = match SmallDisk::mount(dir.path(), 1 << 30) {
        Ok(disk) => disk,
        Err(why) if std::env::var_os("UNDB_REQUIRE_ALL").is_none() => {
            return eprintln!("SKIPPED: one full disk: {why}; run as root where loop devices can be mounted");
        }
        Err(why) => panic!("UNDB_REQUIRE_ALL requires this test: {why}"),
    };
    let world = World::start_with(6, |role, _| {
        if role.name == "store-1" {
            let (_, others) = role.config.split_once('\n').expect("the directory comes first");
            role.config = format!("dir = {:?}\n{others}", disk.at.join("data"));
        }
    })
    .await;
    must(std::os::unix::fs::symlink(disk.at.join("data"), world.cluster.dir().join("store-1")));
    world.await_leading("store-1", true).await;
    must(disk.fill(0));
    world.await_problem("store-1", "DiskFull").await;
    world.await_leading("store-1", false).await;
    world.await_service().await;
    must(disk.free());
    world.await_health().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_replica_with_a_flipped_bit_is_rebuilt_without_a_spare_store() {
    let mut world = World::start(1).await;
    let value = |nth: usize| format!("value-{nth:02}-{}", "x".repeat(3000));
    for nth in 0..20 {
        must(world.table.put(format!("damaged-{nth}"), value(nth)).await);
    }
    let log = world.cluster.dir().join("store-1/log");
    let find =
        |nth: usize, bytes: &[u8]| bytes.windows(9).position(|found| *found == value(nth).as_bytes()[..9]);
    let has_last = |path: &std::path::PathBuf| find(19, &std::fs::read(path).unwrap_or_default()).is_some();
    let segment = eventually("the last value in the log", async || {
        let mut paths = must(std::fs::read_dir(&log)).flatten().map(|file| file.path());
        paths
            .find(|path| path.extension().is_some_and(|it| it == "seg") && has_last(path))
            .ok_or("it is in no segment".into())
    })
    .await;
    must(world.cluster.process("store-1")).kill();
    assert!(must(FlippedBit::flip(&segment, |bytes| Some(find(10, bytes)? + 100))).is_some());
    must(world.cluster.wait_ready().await);
    world.await_service().await;
    world.await_health().await;

    // The shard now has no majority without the repaired replica.
    must(world.cluster.process("store-2")).kill();
    world.await_service().await;
    assert!(must(world.table.get("damaged-10").await).is_some_and(|record| record.value == value(10)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn small_stores_answer_a_multi_get_of_half_the_limit() {
    let small = |role: &mut Role, machines: &Machines| {
        if role.role == "store" {
            must(machines.set_memory(&role.name, 640 << 20));
        }
    };
    let world = World::start_with(1, small).await;
    let keys: Vec<String> = (0..32).map(|nth| format!("large-{nth}")).collect();
    for key in &keys {
        must(world.table.put(key, vec![7; 1 << 20]).await);
    }
    let redis = must(RedisClient::connect(world.cluster.resp(), "t").await);
    let values: Vec<Vec<u8>> = must(redis.query_patiently(&format!("MGET {}", keys.join(" "))).await);
    assert_eq!(Vec::from_iter(values.iter().map(Vec::len)), [1 << 20; 32]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_proxy_refuses_json_that_can_never_fit_before_it_is_built() {
    let small = |role: &mut Role, machines: &Machines| {
        if role.role == "proxy" {
            must(machines.set_memory(&role.name, 512 << 20));
        }
    };
    let mut world = World::start_with(1, small).await;
    let keys: Vec<String> = (0..2000).map(|nth| format!("control-{nth}")).collect();
    for keys in keys.chunks(50) {
        // JSON needs six bytes for each of these characters.
        join_all(keys.iter().map(|key| world.table.put(key, vec![1; 30_000])))
            .await
            .into_iter()
            .for_each(|put| _ = must(put));
    }
    let (address, tables) = (world.cluster.http().to_owned(), json!({"tables": ["t"]}).to_string());
    let open =
        async || http(&address, "POST /v1/snapshots", &tables).await.map_err(|error| error.to_string());
    let opened: Value = must(eventually("a snapshot", open).await.parse());
    let request = format!(
        "POST /v1/snapshots/{}/tables/t/get?encoding=text",
        opened["snapshot"].as_str().expect("a token")
    );
    for body in [json!({"keys": keys}), json!({"keys": vec!["k"; 4_000_000]})] {
        let sent =
            tokio::time::timeout(PATIENCE, http_response(&address, &request, &body.to_string(), None)).await;
        let response = must(must(sent));
        assert!(response.status == 413 && response.body.contains("TOO_LARGE"), "{response:?}");
    }
    let id = must(world.cluster.process("proxy")).id().expect("it runs");
    let status = must(std::fs::read_to_string(format!("/proc/{id}/status")));
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let peak_kib: u64 = must(peak.expect("a peak").parse());
    assert!(peak_kib < 256 << 10, "the proxy has used {peak_kib} KiB");
}
