//! What the fixtures have from level 4 on: literal keys, locks and unfinished transactions.

use super::fixtures_with;
use crate::harness::roles::Roles;
use crate::harness::{Dev, connect, until};
use std::path::Path;
use undb_sdk::{LockOptions, Table};

/// Checks the literal keys and the locks of a cluster that has opened or restored a fixture. It changes the table `locks`.
#[tokio::main]
pub async fn assert_keys_and_locks(dev: &Dev, release: &str, fixture: &Path) {
    let Ok(tokens) = std::fs::read_to_string(fixture.join("locks.txt")) else { return };
    let client = connect(&dev.api).await;
    let literal: Table = client.table("literal").await.expect("the table");
    for (key, value) in [("user:{42}:cart", "redis"), ("user:{42}:name", "sdk")] {
        assert_eq!(literal.get(key).await.expect("read").expect("the record").value, value, "{release}");
        assert_eq!(dev.good(&["kv", "get", key, "--table", "literal"]).trim(), value, "{release}");
    }

    let locks = client.table("locks").await.expect("the table");
    let holder = locks.lock_holder("held").await.expect("read").expect("the lock is still held");
    assert_eq!(holder.label, "fixture", "{release}");
    assert!(locks.try_lock("held", LockOptions::new()).await.expect("answered").is_none(), "{release}");
    locks.delete("held").await.expect("deleted");
    assert_eq!(tokens.lines().count(), 3, "{release}");
    for (key, token) in tokens.lines().map(|line| line.split_once(' ').expect("a key and a token")) {
        let lock = locks.try_lock(key, LockOptions::new()).await.expect("answered").expect("it is free");
        assert!(lock.token() > token.parse().expect("a number"), "the token of lock {key} of {release} fell");
    }
}

#[test]
fn the_unfinished_transactions_of_each_release_end_whole_although_their_home_is_purged() {
    for (release, fixture) in fixtures_with("unfinished") {
        let dir = fixture.path().join("unfinished");
        let api = undb_runtime::listen::unused_address().expect("a free port").to_string();
        let mut roles = Roles::new();
        let mut start_stores = || {
            for name in ["second", "third"] {
                let config = format!(
                    "dir = '{}'\nlisten = '127.0.0.1:0'\ncontrol = ['{api}']\nstore_cluster = '{name}'",
                    dir.join(name).display()
                );
                roles.write(&format!("store-{name}.toml"), &config);
                roles.start(&format!("store-{name}"));
            }
        };
        // A cluster of level 4 serves only after all its stores have started.
        let needs_all_stores = release == "868feb2e";
        if needs_all_stores {
            start_stores();
        }
        let dev = Dev::start_at(&dir.join("dev"), [&api, "127.0.0.1:0", "127.0.0.1:0"], &["--stores", "1"]);
        until("the deletion", || dev.run(&["delete", "table", "first", "--now"]).code == 0);
        if !needs_all_stores {
            // The store of the table `second` is still down, and needs the commit record in the table `first`.
            let waits = "has committed a transaction that table second has not finished";
            let is_blocked =
                |text: String| text.contains("the purge of deleted table first") && text.contains(waits);
            until("a blocked purge", || is_blocked(dev.run(&["status"]).text()));
            assert!(is_blocked(dev.good(&["explain", "table", "first"])));
            start_stores();
        }
        for table in ["second", "third"] {
            // A scan waits for the locks in its range.
            let mut keys = Vec::new();
            until(&format!("table {table} of {release}"), || {
                let scan = dev.run(&["kv", "scan", "--json", "--table", table]);
                keys =
                    super::records(&scan.text(), None).iter().map(|record| record["key"].clone()).collect();
                scan.code == 0
            });
            assert_eq!(keys, ["committed", "finished", "ready"], "table {table} of {release}");
            assert_eq!(dev.good(&["kv", "get", "committed", "--table", table]).trim(), "1", "{release}");
        }
        until("the purge", || dev.run(&["explain", "table", "first"]).code == 5);
    }
}
