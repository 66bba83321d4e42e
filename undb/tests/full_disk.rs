//! A whole cluster on a file system that fills up: a small one, mounted from a file.
//!
//! Needs root, mkfs.ext4 and loop devices. Without them it says aloud that it is skipped; where
//! UNDB_REQUIRE_ALL is set (the gate) it fails instead.

use crate::harness::{Dev, SmallDisk, until};
use std::path::Path;

const DISK_BYTES: u64 = 768 << 20;
const VALUE_BYTES: usize = 4_000_000;
const PUTS_MAX: usize = 200;
const EXIT_REFUSED: i32 = 6;
const EXIT_UNHEALTHY: i32 = 13;

/// The value of a key, unlike that of any other.
fn value(n: usize) -> Vec<u8> {
    let mut state = n as u64 + 1;
    let mut value = Vec::with_capacity(VALUE_BYTES);
    while value.len() < VALUE_BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
    value
}

fn put(dev: &Dev, n: usize) -> i32 {
    dev.run_fed(&["kv", "put", &format!("key-{n}")], &value(n)).code
}

fn is_there(dev: &Dev, n: usize) -> bool {
    dev.run(&["kv", "get", &format!("key-{n}")]).stdout == value(n)
}

/// With the next heartbeat of the store.
fn named_by_status_and_stores(dev: &Dev) {
    until("the status and the list of stores to name the full disk", || {
        let (status, stores) = (dev.run(&["status"]), dev.good(&["get", "stores"]));
        status.code == EXIT_UNHEALTHY && status.text().contains("DiskFull") && stores.contains("DiskFull")
    });
}

fn cypher(dev: &Dev, query: &str) -> (u16, serde_json::Value) {
    let body = serde_json::json!({"query": query}).to_string();
    crate::graph::doors::client::post(
        &dev.graph_http,
        "graph/cypher",
        "content-type: application/json\r\n",
        &body,
    )
}

/// Fills the disk until even small writes are refused. Deleting from a graph must then still write its intent.
fn graph_deletes_use_the_reserve(dev: &Dev, disk: &Path) {
    let mut ballast = tempfile::tempfile_in(disk).expect("a file");
    crate::harness::until("small writes to be refused", || {
        std::io::Write::write_all(&mut ballast, &vec![1; 512 << 10]).expect("the reserve is free");
        dev.run(&["kv", "put", "small", "1"]).code == EXIT_REFUSED
    });
    crate::harness::until("a full graph", || cypher(dev, "CREATE (:New)").1.to_string().contains("full"));
    let (status, deleted) = cypher(dev, "MATCH (n:Old) DETACH DELETE n");
    assert_eq!(status, 200, "{deleted}");
    assert_eq!(cypher(dev, "MATCH (n:Old) RETURN count(n)").1["rows"][0][0], 0);
}

/// In the gate, the store's `durability::` and `tiers::` tests fill disks.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_full_disk_refuses_writes_in_words_loses_nothing_and_is_over_when_there_is_room() {
    let dir = tempfile::tempdir().expect("temp dir");
    let disk = match SmallDisk::mount(dir.path(), DISK_BYTES) {
        Ok(disk) => disk,
        Err(why) if std::env::var_os("UNDB_REQUIRE_ALL").is_none() => {
            eprintln!("SKIPPED: full disk: {why}; run as root where loop devices can be mounted");
            return;
        }
        Err(why) => panic!("the gate wants this test: {why}"),
    };
    let data = disk.at.join("data");
    let dev = Dev::start(&data);
    assert_eq!(cypher(&dev, "UNWIND range(1, 20) AS i CREATE (:Old {i: i})-[:TO]->(:Old)").0, 200);

    let written = (0..PUTS_MAX).find(|n| put(&dev, *n) != 0).expect("the disk fills up");
    assert!(written >= 3, "only {written} values fit");
    let refused = dev.run_fed(&["kv", "put", "one-more"], &value(written));
    assert_eq!(refused.code, EXIT_REFUSED, "{}", refused.stderr);
    assert!(refused.stderr.contains("full") && refused.stderr.contains("delete data"), "{}", refused.stderr);
    named_by_status_and_stores(&dev);
    assert!((0..written).all(|n| is_there(&dev, n)), "reads go on");
    graph_deletes_use_the_reserve(&dev, data.parent().expect("the disk"));
    assert_eq!(dev.run(&["kv", "del", "key-0"]).code, 0, "deletes go on");

    // Killed and started again on the full disk.
    let dev = dev.kill_and_restart(&data);
    assert!((1..written).all(|n| is_there(&dev, n)), "nothing acknowledged is lost");
    assert_eq!(dev.run(&["kv", "get", "key-0"]).code, 1, "what was deleted stays deleted");

    for n in 2..written {
        assert_eq!(dev.run(&["kv", "del", &format!("key-{n}")]).code, 0);
    }
    until("a write after space was freed", || put(&dev, written) == 0);
    assert!(is_there(&dev, 1) && is_there(&dev, written));
    dev.stop();
    drop(disk);
}
