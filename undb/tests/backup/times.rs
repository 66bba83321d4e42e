//! Point-in-time restore, with `undb backup follow` as a real process.

use crate::backup::world::{Content, FAR_MS, World, key, put};
use crate::harness::{Ran, command, undb, until};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;
use undb_sdk::Table;

/// An encrypted backup location.
struct Location {
    dir: String,
    keys: String,
}

/// Is killed when it is dropped.
pub struct Follower(pub Child);

impl Drop for Follower {
    fn drop(&mut self) {
        let _ended = (self.0.kill(), self.0.wait());
    }
}

impl Location {
    fn run(&self, world: &World, verb: &[&str], more: &[&str]) -> Ran {
        let args = [verb, &[&self.dir, "--encryption-key-file", &self.keys], more].concat();
        if matches!(verb, ["restore"] | [_, "create" | "follow"]) {
            world.dev.run(&args)
        } else {
            undb(&args)
        }
    }

    fn follow(&self, world: &World) -> Follower {
        let mut follow = command();
        follow.args([
            "backup",
            "follow",
            &self.dir,
            "--all",
            "--interval",
            "1",
            "--endpoint",
            &world.dev.api,
        ]);
        Follower(
            follow.env("UNDB_BACKUP_KEY_FILE", &self.keys).stdin(Stdio::null()).spawn().expect("started"),
        )
    }

    fn await_time(&self, world: &World, time_ms: u64) {
        until("the time can be restored", || {
            let listed = self.run(world, &["backup", "list"], &["--times", "--json"]).text();
            let mut spans = listed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
            spans.any(|span| span["toMs"].as_u64() >= Some(time_ms))
        });
    }

    fn restore(&self, world: &World, time_ms: u64, name: &str, more: &[&str]) -> Ran {
        self.run(
            world,
            &["restore"],
            &[&["--at", &time_ms.to_string(), "--table", "t", "--as", name, "--allow-inconsistent"], more]
                .concat(),
        )
    }

    fn segments(&self, table_id: u64) -> Vec<PathBuf> {
        let below =
            |dir: PathBuf| std::fs::read_dir(dir).expect("a folder").map(|file| file.expect("a file").path());
        let files = below(Path::new(&self.dir).join("changes"))
            .flat_map(|cluster| below(cluster.join(table_id.to_string())));
        let mut files: Vec<_> = files.filter(|file| !file.to_string_lossy().contains('#')).collect();
        files.sort();
        files
    }
}

/// Overwrites, adds and deletes records, and changes expiries. Returns a time after that, and the content at that time.
async fn change(world: &World, table: &Table, round: u32) -> (u64, Content) {
    put(table, (round..300 + 20 * round).step_by(7), round, 200).await;
    for n in (round..300).step_by(31) {
        table.delete(key(n)).await.expect("deleted");
        table.expire_at(key(n + 1), FAR_MS + u64::from(round)).await.expect("an expiry is set");
    }
    // The stores agree on the time only to within some milliseconds.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let moment = (undb_runtime::Clock::real().now_ms(), world.content("t").await);
    tokio::time::sleep(Duration::from_millis(200)).await;
    moment
}

/// In the gate, `cut.rs` restores to times. `chaos` adds faults.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_table_is_restored_to_each_exact_time_and_other_times_are_refused() {
    let mut world = World::start().await;
    let [dir, keys] = ["place", "keys"].map(|name| world.dir.path().join(name).display().to_string());
    let location = Location { dir, keys };
    assert_eq!(undb(&["key", "new", &location.keys]).code, 0);
    let refused = |ran: Ran, code: i32, words: &str| {
        assert!(ran.code == code && ran.stderr.contains(words), "{}", ran.stderr)
    };
    refused(location.run(&world, &["backup", "follow"], &["--table", "default"]), 6, "spec.changes");

    let table = world.table("t", json!({"partitioning": {"type": "hash", "shards": 2}, "changes": {}})).await;
    put(&table, 0..300, 0, 200).await;
    drop(table.changes(undb_sdk::Span::All, Default::default()).await.expect("all shards record changes"));
    let too_early = undb_runtime::Clock::real().now_ms();
    assert_eq!(location.run(&world, &["backup", "create"], &["--all"]).code, 0);

    // The follower begins after the backup, is killed, and for a while has a twin.
    let first = change(&world, &table, 1).await;
    let follower = location.follow(&world);
    location.await_time(&world, first.0);
    world.reshape(&["split", "shard", &world.shards("t").await[0]]).await;
    let second = change(&world, &table, 2).await;
    location.await_time(&world, second.0);
    drop(follower);
    let third = change(&world, &table, 3).await;
    let twins = [location.follow(&world), location.follow(&world)];
    location.await_time(&world, third.0);
    drop(twins);

    // After a restart, the stores no longer have the single changes in memory.
    let lost = change(&world, &table, 4).await;
    let fourth = change(&world, &table, 4).await;
    let data = world.dir.path().join("data");
    world.dev = world.dev.restart(&data);
    let _follower = location.follow(&world);
    location.await_time(&world, fourth.0);

    for (name, (time_ms, content)) in [("a", &first), ("b", &second), ("c", &third), ("d", &fourth)] {
        let ran = location.restore(&world, *time_ms, name, &["--shards", "3"]);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert!(world.content(name).await == *content, "table {name}");
    }
    assert!(location.restore(&world, second.0, "b", &["--resume"]).text().contains("0 records written"));
    refused(location.restore(&world, third.0, "b", &["--resume"]), 6, "not from this backup");
    refused(location.restore(&world, lost.0, "x", &[]), 5, "the nearest exact times are");
    refused(location.restore(&world, too_early, "x", &[]), 5, "the earliest time");
    refused(location.restore(&world, FAR_MS, "x", &[]), 5, "the latest time");
    refused(
        location.run(&world, &["restore"], &["--at", &first.0.to_string()]),
        5,
        "table default cannot be restored",
    );
    refused(
        world.dev.run(&["restore", &location.dir, "--at", &first.0.to_string()]),
        6,
        "is encrypted with key",
    );

    let oldest = location.segments(table.id()).remove(0);
    assert_eq!(location.run(&world, &["backup", "prune"], &["--keep-last", "1"]).code, 0);
    assert!(location.run(&world, &["backup", "verify"], &[]).text().contains("the saved changes are good"));
    let whole = std::fs::read(&oldest).expect("the kept backup needs it");
    std::fs::write(&oldest, &whole[..whole.len() - 1]).expect("written");
    refused(location.run(&world, &["backup", "verify"], &[]), 12, "truncated");
    refused(location.restore(&world, first.0, "x", &[]), 12, "truncated");
    std::fs::remove_file(&oldest).expect("removed");
    assert_ne!(location.restore(&world, second.0, "x", &[]).code, 0);
    assert!(world.object("x").await.is_none(), "a refused restore changes nothing");

    // No backup needs a file from 1970.
    let ancient = oldest.with_file_name("000000000000-1-2-3-0-0");
    std::fs::write(&ancient, whole).expect("written");
    assert!(
        location.run(&world, &["backup", "prune"], &["--keep-last", "1"]).text().contains("removed 1 file")
    );
    assert!(!ancient.exists());
}
