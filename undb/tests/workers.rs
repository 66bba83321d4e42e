//! Cluster control as three processes that share the work, over real stores: what people and clients see is whole, and when
//! workers are killed the others go on with their tables.

use crate::harness::roles::Roles;
use crate::harness::store::{eventually, healthy};
use serde_json::{Value, json};
use std::ops::Range;
use undb_proto::v1::{self, StoreAction, router_client::RouterClient};
use undb_sdk::{Admin, Client, Options};

const WORKERS: [&str; 3] = ["control-1", "control-2", "control-3"];

struct Cluster {
    roles: Roles,
    router: String,
    options: Options,
    admin: Admin,
    /// Where each worker listens, and the rest of its configuration.
    workers: [String; 3],
    worker: String,
}

impl Cluster {
    /// With so many workers. The first holds the control lease.
    async fn start(count: usize, more_tuning: &str) -> Self {
        let address = |()| undb_runtime::listen::unused_address().expect("a free port").to_string();
        let ([meta, router, access], workers) = ([(); 3].map(address), [(); 3].map(address));
        let options = Options::new([access.clone()]);
        let admin = Admin::new(&options).expect("an address");
        let tuning = "shares_work = true\nlease_ttl_ms = 3000\nsuspect_ms = 0";
        let worker = format!("meta = [{meta:?}]\n[tuning]\n{tuning}\n{more_tuning}");
        let mut cluster = Self {
            roles: Roles::new(),
            router: router.clone(),
            options,
            admin,
            workers: workers.clone(),
            worker: worker.clone(),
        };
        cluster.run("meta", &meta, "dir = \"${TEST_DIR}/meta\"");
        cluster.run(WORKERS[0], &workers[0], &worker);
        cluster.run("router", &router, &format!("meta = [{meta:?}]"));
        cluster.run("access", &access, &format!("meta = [{meta:?}]\nrouters = [{router:?}]"));
        for name in ["store-1", "store-2", "store-3", "store-4"] {
            let config = format!("control = {workers:?}\ndir = \"${{TEST_DIR}}/{name}\"\nheartbeat_ms = 300");
            cluster.run(name, &address(()), &config);
        }
        healthy(&cluster.admin).await;
        (1..count).for_each(|at| cluster.run(WORKERS[at], &workers[at], &worker));
        for worker in &WORKERS[1..count] {
            cluster.until_logged(worker, "control partitions changed").await;
        }
        cluster
    }

    fn run(&mut self, name: &str, listen: &str, config: &str) {
        self.roles.write(&format!("{name}.toml"), &format!("listen = {listen:?}\n{config}\n"));
        self.roles.start(name);
    }

    async fn until_logged(&self, worker: &str, words: &str) {
        let has =
            async || Some(self.roles.log(worker)).filter(|log| !log.contains(words)).map_or(Ok(()), Err);
        eventually(&format!("`{words}` in the log of {worker}"), has).await;
    }

    /// Each holds its name. Status and routing know the leaders of all.
    async fn make_tables(&self, numbers: Range<u64>) {
        let names = || numbers.clone().map(|n| format!("t{n}"));
        for name in names() {
            self.apply("Table", &name, json!({})).await;
        }
        assert_eq!(healthy(&self.admin).await.tables, numbers.end + 1);
        let client = Client::connect(self.options.clone()).await.expect("the cluster is there");
        for name in names() {
            eventually("a route with its leaders", async || self.is_led(&name).await).await;
            let put = async || client.table(&name).await?.put("name", name.clone()).await;
            eventually("a write", async || put().await.map_err(|e| e.to_string())).await;
        }
    }

    async fn apply(&self, kind: &str, name: &str, spec: Value) {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        eventually(kind, async || {
            self.admin.apply(object.to_string(), false).await.map_err(|e| e.to_string())
        })
        .await;
    }

    /// The objects of a kind that belong to a table, once they are as wanted.
    async fn until(&self, kind: &str, table: &str, holds: impl Fn(&[Value]) -> bool) -> Vec<Value> {
        let (name, of) = if kind == "tables" { (table, "") } else { ("", table) };
        eventually(&format!("{kind} of {table}"), async || {
            let found = self.admin.get(kind, name, of).await.map_err(|e| e.to_string())?;
            let objects: Vec<Value> = found.iter().map(|json| json.parse().expect("JSON")).collect();
            if holds(&objects) { Ok(objects) } else { Err(found.join("\n")) }
        })
        .await
    }

    /// New tables, until each of two workers has one: that of the holder of the lease first.
    async fn table_of_each(&self) -> [String; 2] {
        let mut found = [None, None];
        for n in 0.. {
            self.make_tables(n..n + 1).await;
            let name = format!("t{n}");
            let shard = self.shard_ids(&name, 1).await[0];
            let has_made = |worker: &&str| {
                let log = self.roles.log(worker);
                log.lines().any(|line| line.contains(&format!("shard {shard} is new")))
            };
            found[WORKERS.iter().position(has_made).expect("one has placed it")] = Some(name);
            if found.iter().all(Option::is_some) {
                break;
            }
        }
        found.map(|name| name.expect("found"))
    }

    async fn shard_ids(&self, table: &str, count: usize) -> Vec<u64> {
        let shards = self.until("shards", table, |shards| shards.len() == count).await;
        shards.iter().filter_map(|shard| shard["metadata"]["name"].as_str()?.parse().ok()).collect()
    }

    /// Until its last move is done, with both shards of the table on this engine.
    async fn until_moved(&self, table: &str, engine: &str) {
        let is_done = |all: &[Value]| all.last().is_some_and(|last| last["status"]["phase"] == "Done");
        let moves = self.until("migrations", table, is_done).await;
        assert!(
            moves.last().and_then(|last| last["status"]["replicasCompared"].as_u64()) >= Some(6),
            "{moves:?}"
        );
        let copies = |shards: &[Value]| json!(shards).to_string().matches(&format!("{engine:?}")).count();
        self.until("shards", table, |shards| copies(shards) == 6).await;
    }

    /// Gives the table a quota that it is over, or none, and waits until both shards refuse writes, or take them.
    async fn hold_to(&self, client: &Client, table: &str, store_cluster: &str, quota: Value) {
        if !quota.is_null() {
            let admin = client.admin();
            admin.allow(v1::Rule::QuotaBelowUse, table, "a test", "to see it full").await.expect("allowed");
        }
        self.apply("Table", table, json!({"storeCluster": store_cluster, "quota": quota})).await;
        for key in ["a", "z"] {
            eventually(&format!("{table} with the quota {quota}"), async || {
                let put = async { client.table(table).await?.put(key, vec![7; 4000]).await }.await;
                match &put {
                    Err(error) if !quota.is_null() && error.code() == v1::ErrorCode::TableFull => Ok(()),
                    Ok(_) if quota.is_null() => Ok(()),
                    _ => Err(format!("{put:?}")),
                }
            })
            .await;
        }
        let state = if quota.is_null() { Value::Null } else { json!("Full") };
        self.until("tables", table, |found| found[0]["status"]["quota"]["state"] == state).await;
    }

    async fn is_led(&self, table: &str) -> Result<(), String> {
        let mut router = RouterClient::new(undb_runtime::rpc::channel(&self.router).expect("an address"));
        let request = v1::ResolveRequest { table: table.into(), ..Default::default() };
        let answer = router.resolve(request).await.map_err(|e| e.to_string())?.into_inner();
        let is_led =
            answer.route.as_ref().is_some_and(|route| route.shards.iter().all(|s| s.leader_replica_id != 0));
        is_led.then_some(()).ok_or_else(|| format!("{answer:?}"))
    }

    async fn set_store(&self, id: u64, action: StoreAction) -> Result<v1::SetStoreResponse, String> {
        self.admin.set_store(id, action, false).await.map_err(|e| e.to_string())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_share_the_tables_and_finish_the_work_of_those_that_are_killed() {
    let mut cluster = Cluster::start(3, "").await;
    cluster.make_tables(0..16).await;
    for worker in WORKERS {
        cluster.until_logged(worker, "create_replica").await;
    }

    cluster.roles.kill(WORKERS[1]);
    cluster.make_tables(16..22).await;

    let stores = healthy(&cluster.admin).await.stores;
    assert!(stores.iter().map(|store| store.leaders).sum::<u64>() >= 23, "{stores:?}");
    let leaving = stores[0].store.as_ref().expect("a record").store_id;
    eventually("a drain", async || cluster.set_store(leaving, StoreAction::StoreDrain).await).await;
    cluster.roles.kill(WORKERS[0]);
    eventually("the removal of the drained store", async || {
        let answer = cluster.set_store(leaving, StoreAction::StoreRemove).await?;
        let is_removed =
            answer.store.as_ref().is_some_and(|store| store.state() == v1::StoreState::StoreRemoved);
        is_removed.then_some(()).ok_or_else(|| format!("{answer:?}"))
    })
    .await;
    assert_eq!(healthy(&cluster.admin).await.stores.len(), 3);
    let client = Client::connect(cluster.options.clone()).await.expect("the cluster is there");
    for name in (0..22).map(|n| format!("t{n}")) {
        let record = client.table(&name).await.expect("a route").get("name").await.expect("an answer");
        assert_eq!(record.expect("it was written").value, name.as_bytes());
    }
}

/// In the gate, the other tests of this file kill workers, and `moving.rs` moves a table.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn tables_of_two_workers_split_keep_to_quotas_and_move_also_when_one_is_killed_on_the_way() {
    // A copy for balance that is under way when a move begins gets the new engine, and is not compared.
    let mut cluster = Cluster::start(2, "share_default_stores = true\nbalance_moves_per_store_max = 0").await;
    cluster.apply("StoreCluster", "small", json!({"engine": {"type": "lsm"}})).await;
    let tables = cluster.table_of_each().await;
    let client = Client::connect(cluster.options.clone()).await.expect("the cluster is there");
    for table in &tables {
        cluster.hold_to(&client, table, "default", Value::Null).await;
        let shard = cluster.shard_ids(table, 1).await[0];
        let split = async || cluster.admin.split_shard(shard, None).await.map_err(|e| e.to_string());
        eventually("a split in the middle", split).await;
        cluster.shard_ids(table, 2).await;
        cluster.hold_to(&client, table, "default", json!({"bytes": "2Ki"})).await;
        cluster.hold_to(&client, table, "small", Value::Null).await;
    }
    for table in &tables {
        cluster.until_moved(table, "lsm").await;
        let shown = cluster.until("tables", table, |_| true).await;
        assert!(
            shown[0]["status"]["placedAtRevision"].as_u64() > Some(0),
            "the operator goes by it: {shown:?}"
        );
    }

    // At one byte a second only the first copy is made, so neither move can end before the kill.
    let back = async |cluster: &Cluster, pace: Value| {
        for table in &tables {
            let spec = json!({"table": table, "to": "default", "bytesPerSecond": pace});
            cluster.apply("TableMigration", &format!("{table}-back"), spec).await;
        }
    };
    back(&cluster, json!("1")).await;
    let has_begun = |all: &[Value]| {
        let status = &all[all.len() - 1]["status"];
        status["shardsMoving"] != 0 || status["replicasCompared"] != 0
    };
    cluster.until("migrations", &tables[1], has_begun).await;
    cluster.roles.kill(WORKERS[1]);
    back(&cluster, Value::Null).await;
    for table in &tables {
        cluster.until_moved(table, "separated").await;
        cluster.hold_to(&client, table, "default", json!({"bytes": "2Ki"})).await;
        let table = client.table(table).await.expect("a route");
        for key in ["a", "z"] {
            assert_eq!(
                table.get(key).await.expect("an answer").expect("it was written").value,
                vec![7; 4000]
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_stores_cannot_reach_gives_its_partitions_up() {
    let mut cluster = Cluster::start(1, "disconnected_ms = 5000").await;
    let [_, listen, nobody] = cluster.workers.clone();
    cluster.run(WORKERS[1], &listen, &format!("advertise = {nobody:?}\n{}", cluster.worker));
    cluster.until_logged(WORKERS[1], "control partitions changed").await;
    cluster.make_tables(0..8).await;
    assert!(cluster.roles.log(WORKERS[1]).contains("released its control partitions"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_lists_what_another_worker_holds() {
    let cluster = Cluster::start(2, "balance_moves_per_store_max = 0").await;
    let [_, of_other] = cluster.table_of_each().await;
    cluster.admin.set_mode(v1::Mode::Frozen, "a test", "to see a purge held").await.expect("set");
    cluster.admin.delete("tables", &of_other, true).await.expect("deleted");
    eventually("the held purge in the status", async || {
        let lines = cluster.admin.status().await.map_err(|e| e.to_string())?.intercepted;
        let is_listed =
            lines.iter().any(|line| line.starts_with("frozen (control") && line.contains("purge"));
        is_listed.then_some(()).ok_or_else(|| format!("{lines:?}"))
    })
    .await;
}
