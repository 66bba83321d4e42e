//! A table moves by command line and by files, on real stores, and its TTL changes.

mod harness;

use harness::Dev;
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};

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

fn until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(90), "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_table_moves_pauses_and_comes_back_and_only_its_spec_says_where_it_belongs() {
    let temp = tempfile::tempdir().expect("temp dir");
    let (dir, table) = (temp.path(), |spec: &str| object("Table", "t", spec));
    let dev = Dev::start_at(&dir.join("data"), ["127.0.0.1:0"; 3], &["--stores", "4"]);
    apply(&dev, dir, &format!("{CLASSES}---\n{}", table("{}")));
    dev.good(&["kv", "put", "--table", "t", "k", "v"]);
    dev.good(&["kv", "put", "--table", "t", "x", &"v".repeat(4000)]);
    until("the cluster to allow moves", || {
        dev.run(&["move", "table", "default", "--factor", "3", "--wait"]).code == 0
    });
    for (args, code, text) in [
        (&["--pause"][..], 5, "is not being moved"),
        (&["--to", "nowhere"], 5, "there is no StoreCluster"),
        (&["--to", "small", "--window", "9-5"], 2, "22:00-06:00"),
    ] {
        let ran = dev.run(&[&["move", "table", "t"], args].concat());
        assert!(ran.code == code && ran.stderr.contains(text), "{args:?}: {} {}", ran.code, ran.stderr);
    }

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
    let out = dev.good(&["move", "table", "t", "--resume", "--wait"]);
    assert!(out.contains("Done, 3 copies with equal checksums"), "{out}");
    assert_eq!(engines(&dev), [0, 3, 0]);

    // At one byte a second only the first copy is made, and the shard splits with two engines.
    dev.good(&["move", "table", "t", "--to", "trial", "--bandwidth", "1"]);
    let shard = || get(&dev, &["shards", "--table", "t"]);
    until("a copy", || engines(&dev) == [0, 2, 1] && shard()["status"]["move"].is_null());
    dev.good(&["split", "shard", shard()["metadata"]["name"].as_str().expect("a number"), "--at", "m"]);
    assert_eq!(engines(&dev), [0, 4, 2]);
    let out = dev.good(&["move", "table", "t", "--cancel", "--bandwidth", "0", "--wait"]);
    assert!(out.contains("Cancelled"), "{out}");
    assert_eq!(
        (get(&dev, &["table", "t"])["spec"]["storeCluster"].as_str(), engines(&dev)),
        (Some("small"), [0, 6, 0])
    );

    // An edited Table begins a move that a TableMigration takes over, and an old one moves nothing back.
    apply(&dev, dir, &table("{storeCluster: default, ttlSeconds: 3600, replication: {factor: 1}}"));
    assert!(apply(&dev, dir, &migration).contains("unchanged"));
    apply(&dev, dir, &object("TableMigration", "home", "{table: t, to: default}"));
    assert_eq!(get(&dev, &["migration", "home"])["status"]["from"], "small");
    until("its end", || get(&dev, &["migration", "home"])["status"]["phase"] == "Done");
    assert_eq!((engines(&dev), dev.good(&["kv", "get", "--table", "t", "k"])), ([2, 0, 0], "v".into()));
    dev.good(&["kv", "put", "--table", "t", "later", "v"]);
    let ttl = |key| dev.good(&["kv", "ttl", "--table", "t", key]);
    assert!(ttl("later").starts_with("35") || ttl("later").starts_with("36"), "{}", ttl("later"));
    assert!(!ttl("k").starts_with('3'), "{}", ttl("k"));
}
