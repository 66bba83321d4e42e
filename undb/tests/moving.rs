//! A table moves by command line and by files, on real stores, and its TTL changes.

use crate::harness::roles::Roles;
use crate::harness::{Dev, until};
use serde_json::Value;
use std::path::Path;

const CLASSES: &str = "apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: small}
spec: {engine: {type: lsm}}
---
apiVersion: undb.io/v1alpha1
kind: StoreCluster
metadata: {name: trial}
spec: {engine: {type: sled}}
";

fn apply(dev: &Dev, dir: &Path, text: &str) -> String {
    let file = dir.join("objects.yaml");
    std::fs::write(&file, text).expect("writable");
    dev.good(&["apply", "-f", &file.to_string_lossy()])
}

fn object(kind: &str, name: &str, spec: &str) -> String {
    format!("apiVersion: undb.io/v1alpha1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n")
}

fn get(dev: &Dev, what: &[&str]) -> Value {
    let found: Value =
        serde_json::from_str(&dev.good(&[&["get"], what, &["-o", "json"]].concat())).expect("JSON");
    found.get(0).or(found["items"].get(0)).unwrap_or(&found).clone()
}

fn engines(dev: &Dev) -> [usize; 3] {
    let shards = dev.good(&["get", "shards", "--table", "t", "-o", "json"]);
    ["\"separated\"", "\"lsm\"", "\"sled\""].map(|engine| shards.matches(engine).count())
}

#[test]
fn a_table_moves_pauses_and_comes_back_and_only_its_spec_says_where_it_belongs() {
    let temp = tempfile::tempdir().expect("temp dir");
    let (dir, table) = (temp.path(), |spec: &str| object("Table", "t", spec));
    let dev = Dev::start_at(&dir.join("data"), ["127.0.0.1:0"; 3], &["--stores", "4"]);
    apply(&dev, dir, &format!("{CLASSES}---\n{}", table("{}")));
    dev.good(&["kv", "put", "--table", "t", "k", "v"]);
    dev.good(&["kv", "put", "--table", "t", "x", &"v".repeat(4000)]);
    assert!(dev.good(&["move", "table", "t", "--to", "default", "--factor", "3"]).contains("nothing moves"));
    for (args, code, text) in [
        (&["--pause"][..], 5, "is not being moved"),
        (&["--to", "nowhere"], 5, "there is no StoreCluster"),
        (&["--to", "small", "--window", "9-5"], 2, "22:00-06:00"),
    ] {
        let ran = dev.run(&[&["move", "table", "t"], args].concat());
        assert!(ran.code == code && ran.stderr.contains(text), "{args:?}: {} {}", ran.code, ran.stderr);
    }

    let ran = dev.run(&["rollout", "plan", "small"]);
    assert!(ran.code == 5 && ran.stderr.contains("no stores of its own"), "{}", ran.stderr);

    // The Table is edited first, also while nothing may move.
    let migration = object("TableMigration", "m", "{table: t, to: small, paused: true}");
    assert!(apply(&dev, dir, &migration).contains("tablemigration/m created"));
    assert_eq!(get(&dev, &["table", "t"])["spec"]["storeCluster"], "small");
    assert!(
        dev.good(&["get", "migrations"]).contains("Paused")
            && dev.good(&["describe", "table", "t"]).contains("percent: 0")
    );
    let ran = dev.run(&["move", "table", "t", "--to", "trial"]);
    assert!(ran.code != 0 && ran.stderr.contains("by migration m"), "{}", ran.stderr);
    std::thread::scope(|scope| {
        scope.spawn(|| dev.good(&["move", "table", "t", "--bandwidth", "1Gi"]));
        scope.spawn(|| dev.good(&["move", "table", "t", "--concurrency", "7"]));
    });
    let pace = &get(&dev, &["migration", "m"])["spec"];
    assert!(pace["bytesPerSecond"] == "1Gi" && pace["concurrency"] == 7, "{pace}");
    let out = dev.good(&["move", "table", "t", "--resume", "--wait"]);
    assert!(out.contains("Done, 3 replicas with equal checksums"), "{out}");
    assert_eq!(engines(&dev), [0, 3, 0]);

    // At one byte a second only the first copy is made, and the shard splits with two engines.
    dev.good(&["move", "table", "t", "--to", "trial", "--bandwidth", "1"]);
    let shard = || get(&dev, &["shards", "--table", "t"]);
    until("a copy", || engines(&dev) == [0, 2, 1] && shard()["status"]["move"].is_null());
    let waits = dev.good(&["explain", "shard", shard()["metadata"]["name"].as_str().expect("a number")]);
    assert!(waits.contains("waits: its turn in migration") && waits.contains("--bandwidth 0"), "{waits}");
    dev.good(&["split", "shard", shard()["metadata"]["name"].as_str().expect("a number"), "--at", "m"]);
    assert_eq!(engines(&dev), [0, 4, 2]);
    assert!(dev.good(&["get", "shards", "--table", "t"]).contains("(min)..m "));
    let out = dev.good(&["move", "table", "t", "--cancel", "--bandwidth", "0", "--wait"]);
    assert!(out.contains("Cancelled"), "{out}");
    assert_eq!(
        (get(&dev, &["table", "t"])["spec"]["storeCluster"].as_str(), engines(&dev)),
        (Some("small"), [0, 6, 0])
    );

    dev.good(&["allow", "one_copy", "--table", "t", "--reason", "a test"]);
    // An edited Table begins a move that a TableMigration takes over, and an old one moves nothing back.
    apply(&dev, dir, &table("{storeCluster: default, ttlSeconds: 3600, replication: {factor: 1}}"));
    assert!(apply(&dev, dir, &migration).contains("unchanged"));
    apply(&dev, dir, &object("TableMigration", "home", "{table: t, to: default}"));
    assert_eq!(get(&dev, &["migration", "home"])["status"]["from"], "small");
    until("its end", || get(&dev, &["migration", "home"])["status"]["phase"] == "Done");
    assert!(dev.good(&["get", "migrations", "home"]).contains("3->1"));
    assert_eq!((engines(&dev), dev.good(&["kv", "get", "--table", "t", "k"])), ([2, 0, 0], "v".into()));
    dev.good(&["kv", "put", "--table", "t", "later", "v"]);
    let ttl = |key| dev.good(&["kv", "ttl", "--table", "t", key]);
    let left = ttl("later");
    assert!(left.starts_with("35") || left.starts_with("36"), "{left}");
    assert!(!ttl("k").starts_with('3'), "{}", ttl("k"));
}

/// In the gate, the test above moves a table, and the engine's `conformance::` tests move a shard between all engines.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_table_moves_onto_devices_splits_there_and_comes_back_to_file_systems() {
    let (temp, mut roles) = (tempfile::tempdir().expect("temp dir"), Roles::new());
    let dev = Dev::start(&temp.path().join("data"));
    let raw = object("StoreCluster", "raw", "{engine: {type: device}, storage: {device: {size: 1Gi}}}");
    apply(&dev, temp.path(), &format!("{raw}---\n{}", object("Table", "t", "{}")));
    for name in ["store-1", "store-2", "store-3"] {
        let (dir, device, control) = (roles.file(name), roles.file(&format!("{name}.device")), &dev.api);
        let own = format!(
            "dir = {dir:?}\nlisten = \"127.0.0.1:0\"\ncontrol = [{control:?}]\nstore_cluster = \"raw\""
        );
        roles.write(
            &format!("{name}.toml"),
            &format!("{own}\n[storage]\ndevice = {device:?}\ndevice_bytes = {}\n", 1 << 30),
        );
        roles.start(name);
    }
    let large = "v".repeat(50_000);
    for key in ["a", "z"] {
        dev.good(&["kv", "put", "--table", "t", key, &large]);
    }
    until("the stores with devices", || {
        roles.all_run();
        dev.good(&["get", "stores", "-o", "json"]).matches("\"raw\"").count() == 3
    });
    let out = dev.good(&["move", "table", "t", "--to", "raw", "--wait"]);
    assert!(out.contains("Done, 3 replicas with equal checksums"), "{out}");
    let shard = get(&dev, &["shards", "--table", "t"]);
    assert_eq!(shard.to_string().matches("\"device\"").count(), 3, "{shard}");
    dev.good(&["split", "shard", shard["metadata"]["name"].as_str().expect("a number"), "--at", "z"]);
    let out = dev.good(&["move", "table", "t", "--to", "default", "--wait"]);
    assert!(out.contains("Done, 6 replicas with equal checksums"), "{out}");
    drop(roles);
    assert_eq!(engines(&dev), [6, 0, 0]);
    for key in ["a", "z"] {
        assert_eq!(dev.good(&["kv", "get", "--table", "t", key]), large);
    }
}
