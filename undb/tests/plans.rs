//! Capacity plans without Kubernetes, on real stores and with a planner process that is killed in every step.

use crate::harness::roles::Roles;
use crate::harness::store::start_cluster;
use crate::harness::{Ran, undb, undb_fed, until};
use serde_json::{Value, json};
use undb_runtime::listen::unused_address;

struct Cluster {
    api: String,
    roles: Roles,
}

impl Cluster {
    fn run(&self, command: &str) -> Ran {
        undb(&command.split(' ').chain(["--endpoint", &self.api]).collect::<Vec<_>>())
    }

    fn good(&self, command: &str) -> String {
        let ran = self.run(command);
        assert_eq!(ran.code, 0, "{command}: {}", ran.stderr);
        ran.text()
    }

    fn json(&self, command: &str) -> Value {
        serde_json::from_slice(&self.run(&format!("{command} -o json")).stdout).unwrap_or_default()
    }

    fn apply(&self, kind: &str, name: &str, spec: Value) -> Ran {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        undb_fed(&["apply", "-f", "-", "--endpoint", &self.api], object.to_string().as_bytes())
    }

    fn resize_target(&self, replicas: u32) {
        let spec = json!({"replicas": replicas, "planning": {"minReplicas": 1, "maxReplicas": 5}});
        assert_eq!(self.apply("StoreCluster", "target", spec).code, 0);
    }

    /// Starts a store of 32 MiB.
    fn start_store(&mut self, number: u32, store_cluster: &str) {
        let (name, listen, api) =
            (format!("store-{number}"), unused_address().expect("a free port"), &self.api);
        let config = format!(
            "dir = '${{TEST_DIR}}/{name}'\nlisten = '{listen}'\ncontrol = ['{api}']\nstore_cluster = '{store_cluster}'\n\
             capacity_bytes = 33554432\nheartbeat_ms = 200\n[log]\nsegment_bytes = 1048576"
        );
        self.roles.write(&format!("{name}.toml"), &config);
        self.roles.start(&name);
    }

    fn start_planner(&mut self, more: &str) {
        let (listen, api) = (unused_address().expect("a free port"), &self.api);
        self.roles.write(
            "planner.toml",
            &format!("listen = '{listen}'\nendpoints = ['{api}']\nplan_seconds = 1\n{more}"),
        );
        self.roles.start("planner");
    }

    /// Waits until the newest plan's phase and reason begin with one of `wanted`, and returns the plan.
    fn plan_in(&mut self, wanted: &[&str]) -> Value {
        let mut plan = Value::Null;
        until(&format!("a plan that is {wanted:?}"), || {
            self.roles.all_run();
            plan = self.json("plan show");
            let state = format!("{}: {}", plan["status"]["phase"], plan["status"]["reason"]).replace('"', "");
            wanted.iter().any(|wanted| state.starts_with(wanted))
        });
        plan
    }
}

/// In the gate, the tests of the planner and the operator run plans, and `moving.rs` moves a table.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_plan_adds_stores_and_moves_a_table_with_exactly_the_approved_steps() {
    let dir = tempfile::tempdir().expect("temp dir");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let (control, ..) = runtime.block_on(start_cluster(dir.path(), 60_000, 0));
    let mut cluster = Cluster { api: control.address.to_string(), roles: Roles::new() };
    let backwards =
        cluster.apply("StoreCluster", "target", json!({"planning": {"minReplicas": 4, "maxReplicas": 2}}));
    assert!(
        backwards.code == 6 && backwards.stderr.contains("spec.planning.minReplicas"),
        "{}",
        backwards.stderr
    );
    assert_eq!(cluster.apply("StoreCluster", "source", json!({"replicas": 1})).code, 0);
    cluster.resize_target(1);
    cluster.start_store(1, "source");
    cluster.start_store(2, "target");
    let table = json!({
        "storeCluster": "source", "replication": {"factor": 1}, "partitioning": {"type": "hash", "shards": 4},
        "planning": {"storeClusters": ["source", "target"]},
    });
    assert_eq!(cluster.apply("Table", "orders", table).code, 0);
    until("the table", || cluster.json("get table orders")["status"]["ready"] == true);
    assert_eq!(cluster.good("plan propose"), "No step is needed.\n");
    assert_eq!(cluster.run("plan show").code, 5);

    // 17 MiB take 85 % of the source. The target needs three stores, because the rule assumes that one is lost.
    let fill = |cluster: &Cluster| {
        cluster.good("bench kv --table orders --workload load --value-size 65536 --keys 272 --threads 4")
    };
    fill(&cluster);
    until("the reports", || {
        cluster.json("plan propose --dry-run")["spec"]["steps"].as_array().is_some_and(|s| !s.is_empty())
    });
    cluster.start_planner("auto_approve = ['ScaleOut']");
    let first = cluster.plan_in(&["Proposed"]);
    assert_eq!(
        first["status"]["summary"],
        "scale target from 1 to 3 stores; move orders from source to target"
    );
    let edits = cluster.good("plan show --edits");
    assert!(edits.contains("replicas: 3") && edits.contains("storeCluster: target"), "{edits}");

    // The planner withdraws a plan once the table has shrunk, and proposes another when it has grown again.
    let keys = cluster.good("kv scan --table orders --keys-only --limit 20");
    for key in keys.lines() {
        cluster.good(&format!("kv del --table orders {key}"));
    }
    cluster.plan_in(&["Superseded: its steps are no longer needed"]);
    fill(&cluster);
    let second = cluster.plan_in(&["Proposed"]);
    let second_name = second["metadata"]["name"].as_str().expect("a name");

    // A plan that has been replaced cannot be approved by somebody who still has it on the screen.
    let shown = cluster.json("plan propose");
    let name = shown["metadata"]["name"].as_str().expect("a name");
    let late = cluster.run(&format!("plan approve {second_name}"));
    assert!(late.code == 6 && late.stderr.contains("superseded"), "{}", late.stderr);
    cluster.good("kv put --table orders late value");
    assert!(cluster.good(&format!("plan show {name}")).contains("1. scale target from 1 to 3 stores\n"));
    cluster.good(&format!("plan approve {name}"));
    assert!(cluster.good(&format!("plan approve {name}")).contains("already"));
    assert!(cluster.run("plan propose").stderr.contains("is being carried out"));

    cluster.plan_in(&["Waiting: step 1 of 2 (scale target from 1 to 3 stores) waits: set spec.replicas"]);
    cluster.roles.kill("planner");
    cluster.resize_target(3);
    cluster.start_store(3, "target");
    cluster.start_store(4, "target");
    cluster.start_planner("");
    cluster.plan_in(&["Running: step 2"]);
    cluster.roles.kill("planner");
    cluster.start_planner("");
    let done = cluster.plan_in(&["Done"]);
    assert_eq!((&done["metadata"], &done["spec"]["steps"]), (&shown["metadata"], &shown["spec"]["steps"]));
    assert_eq!(cluster.json("get migrations")["metadata"]["name"], format!("{name}-2"));
    assert_eq!(cluster.json("get table orders")["spec"]["storeCluster"], "target");
    assert_eq!(cluster.good("kv scan --table orders --count"), "273\n");
    let audit = cluster.good("access audit");
    assert_eq!(audit.matches(&format!("approve plan {name}")).count(), 1, "{audit}");

    let retirement = cluster.good("plan propose --retire target");
    assert!(
        retirement.starts_with("No step is possible") && retirement.contains("Shortfall: "),
        "{retirement}"
    );
    assert_eq!(cluster.run("plan propose --retire absent").code, 5);
    assert_eq!(cluster.run("plan cancel absent").code, 5);

    // The last steps of a retirement, as the manual gives them.
    let stores = || cluster.json("get stores")["items"].as_array().cloned().unwrap_or_default();
    let source =
        || stores().into_iter().find(|store| store["spec"]["storeCluster"] == "source").expect("a store");
    until("an empty source", || source()["status"]["replicas"] == 0);
    let remove = format!("remove store {} --lost", source()["metadata"]["name"].as_str().expect("an id"));
    cluster.roles.kill("store-1");
    until("the removal", || cluster.run(&remove).code == 0);
    cluster.good("delete storecluster source");
    assert_eq!(cluster.good("plan list").lines().count(), 4);
}
