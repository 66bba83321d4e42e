//! Cluster control as three processes that share the work, over real stores: what people and clients see is whole, and when
//! workers are killed the others go on with their tables.

mod harness;

use harness::roles::Roles;
use harness::store::{eventually, healthy};
use serde_json::json;
use std::ops::Range;
use undb_proto::v1::{self, StoreAction, router_client::RouterClient};
use undb_sdk::{Admin, Client, Options};

const WORKERS: [&str; 3] = ["control-1", "control-2", "control-3"];

struct Cluster {
    roles: Roles,
    router: String,
    options: Options,
    admin: Admin,
}

impl Cluster {
    /// The first worker holds the control lease.
    async fn start() -> Self {
        let address = |()| undb_runtime::listen::unused_address().expect("a free port").to_string();
        let ([meta, router, access], workers) = ([(); 3].map(address), [(); 3].map(address));
        let options = Options::new([access.clone()]);
        let admin = Admin::new(&options).expect("an address");
        let mut cluster = Self { roles: Roles::new(), router: router.clone(), options, admin };
        let worker =
            format!("meta = [{meta:?}]\n[tuning]\nshares_work = true\nlease_ttl_ms = 3000\nsuspect_ms = 0");
        cluster.run("meta", &meta, "dir = \"${TEST_DIR}/meta\"");
        cluster.run(WORKERS[0], &workers[0], &worker);
        cluster.run("router", &router, &format!("meta = [{meta:?}]"));
        cluster.run("access", &access, &format!("meta = [{meta:?}]\nrouters = [{router:?}]"));
        for name in ["store-1", "store-2", "store-3", "store-4"] {
            let config = format!("control = {workers:?}\ndir = \"${{TEST_DIR}}/{name}\"\nheartbeat_ms = 300");
            cluster.run(name, &address(()), &config);
        }
        healthy(&cluster.admin).await;
        (1..3).for_each(|at| cluster.run(WORKERS[at], &workers[at], &worker));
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
            let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": {}});
            eventually("a table", async || {
                self.admin.apply(table.to_string(), false).await.map_err(|e| e.to_string())
            })
            .await;
        }
        assert_eq!(healthy(&self.admin).await.tables, numbers.end + 1);
        let client = Client::connect(self.options.clone()).await.expect("the cluster is there");
        for name in names() {
            eventually("a route with its leaders", async || self.is_led(&name).await).await;
            let put = async || client.table(&name).await?.put("name", name.clone()).await;
            eventually("a write", async || put().await.map_err(|e| e.to_string())).await;
        }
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
    let mut cluster = Cluster::start().await;
    for worker in &WORKERS[1..] {
        cluster.until_logged(worker, "control partitions changed").await;
    }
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
