//! The planner against a real cluster: its history, its system table, and `undb forecast`.

use crate::harness::roles::Roles;
use crate::harness::{Dev, undb, until};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::time::Duration;
use tokio::runtime::Runtime;
use undb_console::usage::{Metric, Subject, Usage};
use undb_console::{Config, Running};
use undb_runtime::Shutdown;

const HISTORY: &str = "undb-usage";

/// A planner in this process, which samples and saves every second. `undb dev` has its own, which saves too late to matter.
struct Planner {
    running: Running,
    runtime: Runtime,
}

impl Planner {
    fn start(dev: &Dev, history_table: &str) -> Self {
        let config = Config {
            listen: undb_runtime::listen::unused_address().expect("a free port").to_string(),
            endpoints: vec![dev.api.clone()],
            history_table: history_table.into(),
            sample_seconds: 1,
            save_seconds: 1,
            ..Config::default()
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let started = undb_console::start(config, Default::default(), Shutdown::new(Duration::from_secs(10)));
        Self { running: runtime.block_on(started).expect("the planner starts"), runtime }
    }

    fn usage(&self) -> &Usage {
        &self.running.usage
    }

    /// Returns the number of keys of a table over a time range, in the finest steps.
    fn keys(&self, table_id: u64, from_ms: u64, to_ms: u64) -> Vec<Option<f64>> {
        let subject = Subject::Table(table_id);
        self.runtime.block_on(self.usage().history(&subject, from_ms, to_ms, 10_000)).values(Metric::LiveKeys)
    }

    /// Waits for a sample in which all shards of the table have reported, and returns the time of that sample.
    fn sampled(&self, table_id: u64, shards: u64, keys: u64) -> u64 {
        let mut at_ms = None;
        until("a sample of the table", || {
            let Some(sample) = self.usage().latest().sample else { return false };
            let found =
                sample.table(table_id).map(|table| (table.shards, table.shards_reported, table.live_keys));
            at_ms = (found == Some((shards, shards, keys))).then_some(sample.at_ms);
            at_ms.is_some()
        });
        at_ms.expect("a time")
    }

    fn stop(self) {
        self.runtime.block_on(self.running.stop()).expect("an orderly end");
    }
}

fn get(dev: &Dev, args: &[&str]) -> Value {
    let ran = dev.run(&[args, &["-o", "json"]].concat());
    serde_json::from_slice(&ran.stdout).unwrap_or_default()
}

fn apply(dev: &Dev, object: &Value) -> crate::harness::Ran {
    dev.run_fed(&["apply", "-f", "-"], object.to_string().as_bytes())
}

fn table(name: &str, factor: u32) -> Value {
    let spec = json!({"replication": {"factor": factor}, "quota": {"bytes": "1Gi"}});
    json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec})
}

/// Creates a table, and returns its id when it is ready.
fn create(dev: &Dev, name: &str, factor: u32) -> u64 {
    let ran = apply(dev, &table(name, factor));
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    until("the table", || get(dev, &["get", "table", name])["status"]["ready"] == true);
    get(dev, &["get", "table", name])["status"]["tableId"].as_u64().expect("an id")
}

pub fn http_get(address: &str, path: &str) -> String {
    let Ok(mut stream) = std::net::TcpStream::connect(address) else { return String::new() };
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[test]
fn history_follows_a_table_through_a_split_an_outage_and_a_restart() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let planner = Planner::start(&dev, HISTORY);
    let orders = create(&dev, "orders", 1);
    for key in ["a", "z"] {
        dev.good(&["kv", "put", "--table", "orders", key, "value"]);
    }
    let first_ms = planner.sampled(orders, 1, 2);
    until("a whole step with one shard", || planner.sampled(orders, 1, 2) >= first_ms + 1000);
    let shard = get(&dev, &["get", "shards", "--table", "orders"]);
    dev.good(&["split", "shard", shard["metadata"]["name"].as_str().expect("an id"), "--at", "m"]);
    let split_ms = planner.sampled(orders, 2, 2);
    let map = planner.runtime.block_on(planner.usage().heat(orders, first_ms, split_ms, 10_000));
    let ranges: Vec<usize> = map.columns.iter().flatten().map(|column| column.ranges.len()).collect();
    assert_eq!((ranges.iter().min(), ranges.iter().max()), (Some(&1), Some(&2)), "{ranges:?}");
    until("a save", || {
        dev.run(&["kv", "scan", "--table", HISTORY, "--count"])
            .text()
            .trim()
            .parse::<u64>()
            .is_ok_and(|n| n > 0)
    });

    let addresses = [dev.api.clone(), dev.resp.clone(), dev.http.clone()];
    dev.stop();
    until("a failed sample", || planner.usage().latest().error.is_some());
    let stopped_ms = planner.usage().latest().sample.expect("the last sample stays").at_ms;
    until("an outage of two steps", || planner.usage().latest().age > Duration::from_secs(2));
    let dev = Dev::start_at(dir.path(), [&addresses[0], &addresses[1], &addresses[2]], &[]);
    until("a new sample", || planner.usage().latest().error.is_none());
    let back_ms = planner.sampled(orders, 2, 2);
    let keys = planner.keys(orders, split_ms, back_ms);
    assert!(keys[0].is_some() && keys[keys.len() - 1].is_some(), "{keys:?}");
    assert_eq!(planner.keys(orders, stopped_ms + 1000, stopped_ms + 1000), [None], "{keys:?}");
    planner.stop();

    // The new process never samples the first table, so all that it knows of it is stored.
    dev.good(&["delete", "table", "orders", "--now"]);
    let second = create(&dev, "orders", 1);
    let planner = Planner::start(&dev, HISTORY);
    let now_ms = planner.sampled(second, 1, 0);
    let day = |table_id| planner.keys(table_id, now_ms - 86_400_000, now_ms).into_iter().flatten();
    until("the stored history", || day(orders).any(|keys| keys > 0.0));
    assert_eq!(day(second).reduce(f64::max), Some(0.0));
    let record = dev.good(&["kv", "scan", "--table", HISTORY, "--json", "--limit", "1"]);
    let record: Value = serde_json::from_str(&record).expect("JSON");
    assert!(record["expire_at_ms"].as_u64().is_some_and(|at_ms| at_ms > now_ms), "{record}");
    planner.stop();

    let ran = dev.run(&["forecast"]);
    assert_eq!((ran.code, &ran.stderr[..]), (0, ""));
    assert_eq!(ran.text().matches("too little history").count(), 2, "{}", ran.text());
    let forecast = get(&dev, &["forecast", "table", "orders"]);
    assert_eq!((&forecast["tables"][0]["tableId"], &forecast["storeClusters"]), (&json!(second), &json!([])));
    assert_eq!(dev.run(&["forecast", "table", "absent"]).code, 5);
    assert_eq!(dev.run(&["forecast", "--history-table", "orders"]).code, 6);

    let planner = Planner::start(&dev, "orders");
    until("the refusal", || {
        planner.usage().latest().history_error.is_some_and(|e| e.contains("history_table"))
    });
    planner.stop();
    assert_eq!(dev.good(&["kv", "scan", "--table", "orders", "--count"]), "0\n");
}

#[test]
fn the_history_table_is_hidden_and_gives_way_without_a_planner() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let gauge = "undb_planner_days_until_full{store_cluster=\"default\"} NaN";
    until("the planner of undb dev", || http_get(&dev.admin, "/metrics").contains(gauge));
    for address in [&dev.console, &dev.http, &dev.graph_http] {
        assert!(!http_get(address, "/metrics").contains("# TYPE"), "{address} serves metrics");
        assert!(http_get(address, "/healthz").contains("ok"), "{address}");
    }
    assert!(dev.run(&["forecast"]).stderr.contains("no usage history"));

    let mut roles = Roles::new();
    let listen = undb_runtime::listen::unused_address().expect("a free port");
    roles.write(
        "planner.toml",
        &format!("listen = \"{listen}\"\nendpoints = [\"{}\"]\nsave_seconds = 1", dev.api),
    );
    roles.start("planner");
    let history = || get(&dev, &["get", "table", HISTORY])["status"].clone();
    until("the history table", || {
        roles.all_run();
        history()["ready"] == true
    });
    roles.kill("planner");
    assert_eq!(history()["replication"], 3);

    let backups = dir.path().join("backups").to_string_lossy().into_owned();
    dev.good(&["backup", "create", &backups, "--all"]);
    let backed_up = undb(&["backup", "list", &backups]).text();
    for listed in [dev.good(&["get", "tables"]), dev.good(&["get", "shards"]), backed_up] {
        assert!(listed.contains("default") && !listed.contains(HISTORY), "{listed}");
    }
    let status = || serde_json::from_slice::<Value>(&dev.run(&["status", "--json"]).stdout).expect("JSON");
    assert_eq!((&status()["tables"], &status()["shards"]), (&json!(1), &json!(1)));
    let refused = apply(&dev, &table(HISTORY, 3));
    assert!(refused.code != 0 && refused.stderr.contains("system table"), "{}", refused.stderr);

    // Only the history table needs three stores now.
    dev.good(&["delete", "table", "default", "--now"]);
    for store in ["3", "2"] {
        dev.good(&["drain", "store", store, "--wait"]);
    }
    assert_eq!((&history()["replication"], &status()["healthy"]), (&json!(1), &json!(true)));
    until("the history on the last store", || history()["ready"] == true);
    dev.good(&["drain", "store", "1", "--wait"]);
    assert_eq!(dev.run(&["get", "table", HISTORY]).code, 5);
}
