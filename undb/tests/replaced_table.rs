//! Work that has begun in one table does not continue in a later table with the same name.

use crate::harness::{Dev, connect, eventually, http, must, patient_timeouts, unused_address};
use futures::StreamExt;
use serde_json::Value;
use std::time::Duration;
use undb_sdk::{
    ChangesFrom, Client, Commit, ErrorCode, LockOptions, Mutation, Options, ScanOptions, Span, Table,
    TableOptions,
};

const NAME: &str = "replaced";

async fn create(client: &Client, keys: &[&'static str]) {
    let options = TableOptions::new().replicas(1).changes(Duration::from_secs(3600));
    let table = must(client.create_table(NAME, options).await);
    for key in keys {
        must(table.put(*key, "value").await);
    }
}

#[track_caller]
fn assert_gone<T>(result: undb_sdk::Result<T>) {
    let error = result.map(drop).expect_err("the table has been replaced");
    assert_eq!(error.code(), ErrorCode::TableNotFound, "{error}");
}

/// Begins each kind of work, and returns a check to run after the table has been replaced.
async fn begin(client: Client, lock_key: &'static str) -> impl Future<Output = ()> {
    let open = async |client: &Client| client.table(NAME).await.map_err(|error| error.to_string());
    let table: Table = eventually("the table", async || open(&client).await).await;
    let (old_id, mut scans) = (table.id(), Vec::new());
    for options in [ScanOptions::prefix("k"), ScanOptions::prefix("k").reverse()] {
        let mut scan = must(table.scan(options.clone().page_len(1)));
        must(scan.next_page().await).expect("a page");
        scans.push((table.clone(), options.resume(scan.cursor().expect("more records")), scan));
    }
    let mut changes = must(table.changes(Span::All, ChangesFrom::Now).await);
    let (_, check) = must(table.get_checked(["absent"]).await).remove(0);
    let lock = must(table.lock(lock_key, LockOptions::new().ttl(Duration::from_secs(3600))).await);
    let mut leaders = table.election(lock_key).observe();
    assert!(must(leaders.next().await.expect("an item")).is_some());
    async move {
        let read_new = async || {
            let new = open(&client).await?;
            new.get("k9").await.ok().flatten().map(|_| new).ok_or_else(|| "it is not there".to_owned())
        };
        let new = eventually("the new table", read_new).await;
        for (old, resumed, mut scan) in scans {
            assert_gone(scan.next_page().await);
            assert_gone(must(old.scan(resumed.clone())).next_page().await);
            assert_gone(must(new.scan(resumed)).next_page().await);
        }
        // A range delete by keys sends these writes after it has scanned a page.
        assert_gone(new.pinned_to(old_id).mutate_many([Mutation::delete("k9")]).await.remove(0));
        assert_gone(leaders.next().await.expect("an item"));
        while let Ok(batch) = changes.next().await {
            assert!(batch.events.iter().all(|event| event.key.hash != "k9"), "{batch:?}");
        }
        let commit = Commit::new().check(&new, check).write(&new, Mutation::put("k8", "stale"));
        assert!(commit.run().await.expect_err("refused").to_string().contains("created again"));
        lock.release().await.expect_err("the lock is lost");
        assert_eq!(must(new.count(Span::All).await), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn scans_cursors_watches_commits_and_locks_stay_with_their_table() {
    let (dir, gateway) = (tempfile::tempdir().expect("temp dir"), must(unused_address()));
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--stores", "1", "--grpc", &gateway]);
    let get = async |path: &str| http(&dev.http, &format!("GET /v1/tables/{NAME}/{path}"), "").await;
    let owner = connect(&dev.api).await;
    create(&owner, &["k1", "k2", "k3", "t{z}1", "t{z}2"]).await;
    let old_id = must(owner.table(NAME).await).id();
    let proxied = must(Client::connect(Options::gateway([&gateway]).timeouts(patient_timeouts())).await);
    let checks = [begin(connect(&dev.api).await, "direct").await, begin(proxied, "proxied").await];
    let mut resumed_scans = Vec::new();
    // All but the first prefix need a search for hash tags: in the whole table, among some tags, and within one tag.
    for (prefix, second) in [("k", "k2"), ("t", "t{z}2"), ("t%7Bz", "t{z}2"), ("t%7Bz%7D", "t{z}2")] {
        let scan = format!("scan?prefix={prefix}&encoding=text");
        let page: Value = must(serde_json::from_str(&must(get(&format!("{scan}&limit=1")).await)));
        let resumed = format!("{scan}&cursor={}", page["cursor"].as_str().expect("a cursor"));
        let rest: Value = must(serde_json::from_str(&must(get(&resumed).await)));
        assert_eq!(rest["records"][0]["key"], second);
        resumed_scans.push(resumed);
    }

    let witness = must(owner.table(NAME).await);
    must(owner.delete_table(NAME).await);
    let fails = async || witness.get("k1").await.err().ok_or_else(|| "it still answers".to_owned());
    assert_gone::<()>(Err(eventually("a handle to see the deletion", fails).await));
    create(&owner, &["k9"]).await;
    let follows = async || witness.get("k9").await.ok().flatten().ok_or_else(|| "it is not there".to_owned());
    eventually("a handle that has seen the deletion to follow the name", follows).await;
    // This is the handle of an import whose route has followed the name.
    let importing = must(owner.table(NAME).await).pinned_to(old_id);
    assert_gone(Commit::new().write(&importing, Mutation::put("k7", "stale")).run().await);
    assert_gone(importing.loader(b"k7").await);
    for check in checks {
        Box::pin(check).await;
    }
    for resumed in resumed_scans {
        let refusal = get(&resumed).await.expect_err("refused").to_string();
        assert!(refusal.contains("TABLE_NOT_FOUND") && refusal.contains("created again"), "{refusal}");
    }
    let changes = must(get("changes?from=start&follow=false").await);
    let ends: Vec<_> = changes.lines().map(|line| line.contains(r#""end":true"#)).collect();
    assert_eq!(ends.iter().position(|is_end| *is_end), Some(ends.len() - 1), "{changes}");
}

/// The stores serve a deleted table while its data is retained, so only the routers can tell a client of the deletion.
#[tokio::test]
async fn handles_that_have_followed_a_name_notice_every_later_deletion() {
    const NAME: &str = "replaced-often";
    let (owner, client) = (crate::harness::shared::client().await, crate::harness::shared::client().await);
    let mut handles: Vec<Table> = Vec::new();
    for round in 0..3 {
        let id = must(owner.create_table(NAME, TableOptions::new().replicas(1)).await).id();
        let follow = async |table: &Table| match table.get("k").await {
            Ok(_) if table.id() == id => Ok(table.clone()),
            other => Err(format!("{other:?}")),
        };
        // The name is opened again before the earlier handles follow it, and in the next round only after that.
        if round == 2 {
            eventually("the first handle to follow", async || follow(&handles[0]).await).await;
        }
        let open = async || follow(&client.table(NAME).await.map_err(|error| error.to_string())?).await;
        handles.push(eventually("the table", open).await);
        for handle in &handles {
            eventually("a handle to follow the name", async || follow(handle).await).await;
        }
        must(owner.delete_table(NAME).await);
        for handle in &handles {
            let fails = async || handle.get("k").await.err().ok_or_else(|| "it still answers".to_owned());
            assert_gone::<()>(Err(eventually("a handle to see the deletion", fails).await));
        }
    }
}
