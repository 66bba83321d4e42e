//! Links between two `undb dev`, as a person sets them up. `e2e/run sites` has the long histories with faults.

use crate::backup::world::{FAR_MS, PATIENCE, World, key, put};
use crate::harness::{Dev, Poll, Ran, must, undb, until};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use undb_runtime::listen::unused_address;
use undb_sdk::{
    Batch, BulkRecord, Client, Consistency, ErrorCode, Expect, Key, LockOptions, Mutation, Options,
    PutOptions, Snapshot, Table, Timeouts,
};

/// Two sites with one store each, whose proxies know each other.
async fn sites() -> [World; 2] {
    sites_with(&[]).await
}

async fn sites_with(flags: &[&str]) -> [World; 2] {
    let apis = [(); 2].map(|()| unused_address().expect("a free port").to_string());
    let start = async |own: &str, other: &str| {
        let dir = tempfile::tempdir().expect("temp dir");
        let dev = Dev::start_at(
            &dir.path().join("data"),
            [own, "127.0.0.1:0", "127.0.0.1:0"],
            &[&["--stores", "1", "--other-site", other], flags].concat(),
        );
        World {
            client: Client::connect(options(&dev).with_raw_records()).await.expect("connected"),
            dev,
            dir,
        }
    };
    [start(&apis[0], &apis[1]).await, start(&apis[1], &apis[0]).await]
}

fn options(dev: &Dev) -> Options {
    Options::new([dev.api.clone()]).timeouts(Timeouts {
        connect: PATIENCE,
        read: PATIENCE,
        write: PATIENCE,
        admin: PATIENCE,
        ..Timeouts::default()
    })
}

/// A client that follows the primary.
async fn following(home: &World, other: &World, table: &str) -> Table {
    let client = Client::connect(options(&home.dev).site(options(&other.dev))).await.expect("connected");
    client.table(table).await.expect("a table")
}

fn link(world: &World, name: &str) -> Value {
    let listed: Value =
        serde_json::from_str(&world.dev.good(&["get", "links", name, "-o", "json"])).expect("JSON");
    listed.pointer("/items/0").or(listed.get(0)).unwrap_or(&listed).clone()
}

fn await_phase(world: &World, name: &str, phase: &str, words: &str) {
    let poll = Poll::new(format!("link {name} to be {phase}: {words}")).every(Duration::from_millis(100));
    must(poll.run_blocking(|| {
        let status = link(world, name)["status"].take();
        let has_words = status["reason"].as_str().is_some_and(|reason| reason.contains(words));
        if status["phase"] == phase && has_words { Ok(()) } else { Err(status) }
    }));
}

async fn await_equal(sites: &[&World; 2], table: &str) {
    let content = async |world: &World| {
        let table = world.client.table(table).await.expect("a table").at_this_site();
        let (mut scan, mut records) = (table.scan(undb_sdk::ScanOptions::all()).expect("a scan"), Vec::new());
        while let Some(record) = scan.next().await.expect("a page") {
            records.push(record);
        }
        records
    };
    let began = std::time::Instant::now();
    while content(sites[0]).await != content(sites[1]).await {
        assert!(began.elapsed() < PATIENCE, "the sites still differ: {}", link(sites[1], table));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn refused(ran: Ran, code: i32, words: &str) {
    assert!(
        ran.code == code && (ran.text() + &ran.stderr).contains(words),
        "{} {} {}",
        ran.code,
        ran.text(),
        ran.stderr
    );
}

fn redis(world: &World, words: &[&str]) -> String {
    let ran = undb(&[&["resp", "--proxy", &world.dev.resp], words].concat());
    ran.text() + &ran.stderr
}

/// Runs a command without blocking the other futures of the test.
async fn beside(world: &World, args: &[&str]) -> String {
    let args: Vec<String> =
        args.iter().chain(&["--endpoint", world.dev.api.as_str()]).map(|arg| arg.to_string()).collect();
    let ran = tokio::task::spawn_blocking(move || undb(&args.iter().map(String::as_str).collect::<Vec<_>>()))
        .await
        .expect("it ran");
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    ran.text()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_never_has_a_top_record_without_its_pages() {
    const PAGES: u64 = 150;
    let [east, west] = sites().await;
    let table = east.table("t", json!({"replication": {"factor": 1}})).await;
    let page = |generation: u64, id: u64| Key::new("jobs", format!("\x03{generation}/{id:03}"));
    // As a proxy stores a list: the top record names the pages, and a write replaces all of them.
    let write_list = async |generation: u64| {
        let put = |key, value: Vec<u8>, kind| Mutation::put_with(key, value, PutOptions::new().kind(kind));
        let mut batch = Batch::new().and(put(Key::from("jobs"), generation.to_string().into(), 3));
        for id in 0..PAGES {
            let value = (0..32 << 10).map(|_| rand::random()).collect();
            batch = batch
                .and(put(page(generation, id), value, 7))
                .and(Mutation::delete(page(generation - 1, id)));
        }
        assert!(table.write(batch).await.expect("written").is_applied());
    };
    beside(&east, &["link", "add", "t", "--to", &west.dev.api, "--rate", "8Mi"]).await;
    write_list(1).await;
    await_equal(&[&east, &west], "t").await;

    // A restart empties the history, so the standby catches up in slices.
    beside(&west, &["link", "pause", "t"]).await;
    await_phase(&west, "t", "Paused", "");
    write_list(2).await;
    let _east = east.dev.restart(&east.dir.path().join("data"));
    beside(&west, &["link", "resume", "t"]).await;
    let standby = west.client.table("t").await.expect("a table").at_this_site();
    let (began, mut generation) = (std::time::Instant::now(), 1);
    while generation == 1 {
        assert!(began.elapsed() < PATIENCE, "{}", link(&west, "t"));
        let mut scan = standby.scan(undb_sdk::ScanOptions::all().keys_only()).expect("a scan");
        let snapshot = scan.next_page().await.expect("read").expect("one page");
        let top = standby.get("jobs").await.expect("read").expect("the top record");
        if top.version == snapshot[0].1.version {
            generation = String::from_utf8_lossy(&top.value).parse().expect("a number");
            let missing =
                (0..PAGES).filter(|id| snapshot.iter().all(|(key, _)| *key != page(generation, *id)));
            assert_eq!(missing.count(), 0, "pages of generation {generation}");
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    until("the old pages are deleted", || {
        west.dev.good(&["kv", "scan", "--table", "t", "--stale-ms", "any", "--count"]).trim() == "151"
    });
    assert_eq!(west.dev.good(&["kv", "scan", "--table", "t", "--stale-ms", "any"]), "jobs\t(list)\n");
    refused(west.dev.run(&["kv", "get", "jobs", "--table", "t", "--stale-ms", "any"]), 6, "is a list");

    let described = west.dev.good(&["describe", "link", "t"]);
    assert!(described.contains("  peers:\n  - ") && described.contains(" site: east\n"), "{described}");
    let deleted = west.dev.run(&["delete", "table", "t"]);
    assert!(deleted.code == 0 && deleted.stderr.contains("`undb link remove t`"), "{}", deleted.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_filled_switched_to_failed_over_to_and_repaired() {
    let [mut east, west] = sites().await;
    let spec = json!({"replication": {"factor": 1}, "partitioning": {"type": "range", "splitKeys": ["k00200", "x"]}});
    let table = east.table("t", spec).await;
    put(&table, 0..400, 0, 2000).await;
    table.expire_at(key(1), FAR_MS).await.expect("set");
    refused(east.dev.run(&["link", "add", "t", "--to", &east.dev.api]), 6, "names this cluster");

    // Both sites split while the records, which predate the link, are copied.
    let add = ["link", "add", "t", "--to", &west.dev.api, "--rate", "256Ki"];
    let split = async {
        while west.object("t").await.is_none_or(|table| table["status"]["ready"] != true) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        west.reshape(&["split", "shard", &west.shards("t").await[0], "--at", "k00050"]).await;
        east.reshape(&["split", "shard", &east.shards("t").await[1], "--at", "k00300"]).await;
    };
    assert!(tokio::join!(beside(&east, &add), split).0.contains("is a standby"));
    let (first_manifest, loaded) =
        (link(&east, "t"), Key::from("x1").encode(table.partitioning()).expect("a key"));
    let mut loader = table.loader(&loaded).await.expect("a loader");
    loader
        .add(BulkRecord { key: loaded, value: "bulk".into(), kind: 0, expire_at_ms: 0 })
        .await
        .expect("added");
    loader.commit(None).await.expect("loaded");
    table.delete(key(2)).await.expect("deleted");
    table.expire_at(key(3), FAR_MS).await.expect("set");
    await_equal(&[&east, &west], "t").await;
    assert!(west.dev.good(&["link", "verify", "t"]).contains("equal to site east: 400 records"));

    assert!(
        west.dev.run(&["status"]).text().contains("linked to other sites: 1; this site is the primary of 0")
    );

    let standby = west.client.table("t").await.expect("a table");
    assert_eq!(standby.put("k", "v").await.expect_err("a standby").code(), ErrorCode::NotPrimary);
    assert_eq!(standby.get("x1").await.expect_err("a standby").code(), ErrorCode::NotPrimary);
    assert!(standby.reading(Consistency::Any).get("x1").await.expect("any staleness").is_some());

    // No increment is lost or repeated, and a version stays valid, across a switchover and back.
    let (client, is_over, token) =
        (following(&east, &west, "t").await, AtomicBool::new(false), table.get(key(4)).await.expect("read"));
    let count = async {
        for n in (1..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            assert_eq!(client.increment("n", 1).await.expect("incremented"), n);
            assert_eq!(client.get("n").await.expect("read").expect("there").value, n.to_string());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    // A proxy that serves a snapshot's token returns its data until the switchover, and then reports that it has expired.
    let proxy = Client::connect(options(&east.dev).site(options(&west.dev))).await.expect("connected");
    let served = proxy.table("t").await.expect("a table");
    let snapshot = proxy.snapshot(&[&served]).await.and_then(Snapshot::into_token).expect("opened");
    let original = table.get(key(4)).await.expect("read").map(|record| record.value);
    let read_by_token = async {
        while !is_over.load(Ordering::Relaxed) {
            match async { served.at(&proxy.attach_snapshot(&snapshot).await?)?.get(key(4)).await }.await {
                Ok(record) => assert_eq!(record.map(|record| record.value), original),
                Err(error) => {
                    assert!(
                        matches!(error.code(), ErrorCode::SnapshotExpired | ErrorCode::NotPrimary),
                        "{error}"
                    )
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let switch = async {
        let long = || LockOptions::new().ttl(Duration::from_secs(3600));
        let lock = client.lock("job", long()).await.expect("acquired");
        assert!(beside(&east, &["link", "switch", "t", "--to", "west"]).await.contains("epoch 2"));
        let swapped =
            client.compare_and_set(key(4), Expect::Version(token.expect("there").version), "swapped").await;
        assert!(swapped.expect("written").is_applied());
        let earlier_token = lock.token();
        lock.release().await.expect("the lock has outlasted the switchover");
        let next = client.lock("job", long()).await.expect("acquired");
        assert!(next.token() > earlier_token);
        next.release().await.expect("released");
        east.client.admin().apply(first_manifest.to_string(), false).await.expect("applied");
        assert_eq!(
            table.put("k", "v").await.expect_err("an old manifest opens nothing").code(),
            ErrorCode::NotPrimary
        );
        assert!(beside(&east, &["link", "switch", "t", "--to", "east"]).await.contains("epoch 3"));
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(count, read_by_token, switch);
    assert_eq!(standby.put("k", "v").await.expect_err("a standby again").code(), ErrorCode::NotPrimary);

    // The standby misses two writes, and then the primary is lost.
    await_equal(&[&east, &west], "t").await;
    let tried = west.dev.good(&["set", "link", "t", "paused=true", "--dry-run"]);
    assert!(tried.contains("configured (dry run)"), "{tried}");
    west.dev.good(&["link", "pause", "t"]);
    await_phase(&west, "t", "Paused", "");
    table.put("lost", "never replicated").await.expect("written");
    table.delete(key(5)).await.expect("deleted");
    until("the pause is known at the primary", || {
        link(&east, "t")["status"]["peers"][0]["peerLagMs"].is_null()
    });
    refused(
        east.dev.run(&["link", "switch", "t", "--to", "west", "--wait", "0"]),
        13,
        "nothing was switched",
    );
    let addresses = [east.dev.api.clone(), east.dev.resp.clone(), east.dev.http.clone()];
    drop(east.dev);
    refused(west.dev.run(&["link", "failover", "t"]), 2, "every write acknowledged before");
    assert!(west.dev.good(&["link", "failover", "t", "--yes"]).contains("later ones may be missing"));
    west.dev.good(&["link", "resume", "t"]);
    client.put("after", "the failover").await.expect("the client has followed");

    east.dev =
        Dev::start_at(&east.dir.path().join("data"), [&addresses[0], &addresses[1], &addresses[2]], &[]);
    await_phase(&east, "t", "NeedsRepair", "forced failover");
    refused(east.dev.run(&["status"]), 13, "link t is in the phase NeedsRepair");
    refused(
        east.dev.run(&["link", "switch", "t", "--to", "east", "--wait", "0"]),
        13,
        "nothing was switched",
    );
    assert!(
        standby.get("lost").await.expect("read").is_none(),
        "nothing of the old primary arrives before a repair"
    );
    let saved = east.dir.path().join("lost.jsonl").display().to_string();
    assert!(
        east.dev
            .good(&["link", "repair", "t", "--from", "west", "--save", &saved])
            .contains("3 keys differed")
    );
    let lines = std::fs::read_to_string(&saved).expect("saved");
    let lost: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(
        (lost.len(), &lost[0]["deleted"], &lost[1]["value"], &lost[2]["repair"]),
        (3, &json!(true), &json!("never replicated"), &json!("end")),
        "{lines}"
    );
    for kept in 1..lost.len() {
        let truncated: String = lines.split_inclusive('\n').take(kept).collect();
        let refused = west.dev.run_fed(&["link", "replay", "t", "-"], truncated.as_bytes());
        assert!(
            refused.code == 6 && refused.stderr.contains("is incomplete"),
            "{kept} lines: {}",
            refused.stderr
        );
    }
    standby.put("after", "the repair").await.expect("written");
    await_equal(&[&east, &west], "t").await;
    await_phase(&west, "t", "Replicating", "");

    assert!(east.dev.good(&["link", "remove", "t"]).contains("stays read-only"));
    assert_eq!(table.put("k", "v").await.expect_err("read-only").code(), ErrorCode::NotPrimary);
    until("a complete copy", || east.dev.run(&["link", "remove", "t", "--writable"]).code == 0);
    until("the table is writable", || east.dev.run(&["kv", "put", "k", "v", "--table", "t"]).code == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn active_sites_converge_and_keep_counters_and_hashes_exact() {
    let [east, west] = sites().await;
    assert!(
        east.dev
            .good(&["link", "add", "default", "--to", &west.dev.api, "--active"])
            .contains("takes writes too")
    );
    let (here, there) = (following(&east, &west, "default").await, following(&west, &east, "default").await);
    let alone = west.client.table("default").await.expect("a table");
    assert_eq!(alone.increment("n", 1).await.expect_err("it knows no primary").code(), ErrorCode::NotPrimary);
    for n in 0..10 {
        let (table, world) = if n % 2 == 0 { (&here, &east) } else { (&there, &west) };
        assert_eq!(table.increment("n", 1).await.expect("incremented"), n + 1);
        assert!(redis(world, &["HINCRBY", "hash", "field", "1"]).contains(&(n + 1).to_string()));
    }

    for world in [&east, &west] {
        world.dev.good(&["link", "pause", "default"]);
        await_phase(world, "default", "Paused", "");
    }
    for (first, second, name) in [(&here, &there, "a"), (&there, &here, "b")] {
        first.put(name, "first").await.expect("written");
        first.put(format!("{name}-deleted"), "first").await.expect("written");
        first.counter("visits").add(20).await.expect("added");
        tokio::time::sleep(Duration::from_millis(50)).await;
        second.put(name, "second").await.expect("written");
        assert!(!second.delete(format!("{name}-deleted")).await.expect("deleted"));
    }
    assert_eq!(there.counter("visits").get().await.expect("read"), 20);
    for world in [&east, &west] {
        world.dev.good(&["link", "resume", "default"]);
    }
    await_equal(&[&east, &west], "default").await;
    let values = there.get_many(["a", "b", "a-deleted", "b-deleted"]).await.expect("read");
    let values: Vec<_> = values.into_iter().map(|record| record.map(|record| record.value)).collect();
    assert_eq!(values, [Some("second".into()), Some("second".into()), None, None]);
    assert_eq!(here.counter("visits").get().await.expect("read"), 40);

    // The stream of the first site ends with a write that is not sent, because it came from the second.
    west.dev.good(&["link", "pause", "default"]);
    await_phase(&west, "default", "Paused", "");
    here.put("c", "sent").await.expect("written");
    there.put("d", "left out").await.expect("written");
    until("it has arrived", || east.dev.run(&["kv", "get", "d"]).code == 0);
    west.dev.good(&["link", "resume", "default"]);
    await_equal(&[&east, &west], "default").await;

    // Nothing is written from here on, and that must not look like lag.
    let idle_from_ms = undb_runtime::Clock::real().now_ms();
    until("the watermark of an idle table advances", || {
        let status = &link(&west, "default")["status"];
        status["peers"][0]["watermarkMs"].as_u64() > Some(idle_from_ms + 5000)
            && status["lagMs"].as_u64() < Some(6000)
    });
    assert_eq!(link(&west, "default")["status"]["peers"][0]["state"], "Replicating");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_endpoint_token_site_id_or_table_is_named_and_changes_nothing() {
    let [east, west] = sites().await;
    let path = |world: &World, name: &str| world.dir.path().join("data").join(name);
    let endpoint = |world: &World| std::fs::read_to_string(path(world, "link-address")).expect("an address");
    for (world, secret, token) in
        [(&east, "east", "right-token"), (&west, "east", "right-token"), (&west, "wrong", "wrong-token")]
    {
        std::fs::create_dir_all(path(world, "link-secrets").join(secret)).expect("made");
        std::fs::write(path(world, "link-secrets").join(secret).join("token"), token).expect("written");
    }
    let manifest = |site: &str| {
        let sites = json!([
            {"name": "east", "id": 1, "endpoint": endpoint(&east), "secretName": "east"},
            {"name": "west", "id": 2, "endpoint": endpoint(&west)},
        ]);
        let spec =
            json!({"table": "t", "site": site, "primary": {"site": "east", "epoch": 1}, "sites": sites});
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "TableLink", "metadata": {"name": "t"}, "spec": spec})
    };
    let apply = |world: &World, object: &Value| {
        world.dev.run_fed(&["apply", "-f", "-"], object.to_string().as_bytes())
    };
    let spec =
        |kind: &str| json!({"replication": {"factor": 1}, "changes": {}, "partitioning": {"type": kind}});
    east.table("t", spec("range")).await;
    let table = west.table("t", spec("range")).await;
    assert_eq!(apply(&east, &manifest("east")).code, 0);
    let wrong = |pointer: &str, value: Value| {
        let mut object = manifest("west");
        *object.pointer_mut(pointer).expect("a field") = value;
        apply(&west, &object)
    };
    refused(wrong("/spec/table", json!("default")), 6, "spec.changes");
    refused(wrong("/spec/sites/1/id", json!(1)), 6, "another site has this id");
    table.put("k", "v").await.expect("written");
    for (pointer, value, words) in [
        ("/spec/sites/0/endpoint", json!(east.dev.api), "not the address of a link process"),
        ("/spec/sites/0/secretName", json!("wrong"), "refused the token"),
        ("/spec/sites/0/secretName", json!("absent"), "the Secret absent needs a `token`"),
        ("/spec/sites/0/id", json!(3), "belongs to site east with id 1"),
        ("/spec/sites/1/id", json!(3), "does not list site west with id 3"),
        ("/spec/site", json!("west"), "has records or tombstones"),
    ] {
        assert_eq!(wrong(pointer, value).code, 0);
        await_phase(&west, "t", "Pending", words);
        table.put("k", words).await.expect("the table is as it was");
    }
    west.dev.good(&["delete", "table", "t", "--now"]);
    west.table("t", spec("hash")).await;
    assert_eq!(apply(&west, &manifest("west")).code, 0);
    await_phase(&west, "t", "Pending", "another type of partitioning");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_falls_far_behind_does_not_fill_the_disks_of_its_primary() {
    let [east, west] = sites_with(&["--storage-device", "128Mi"]).await;
    let table = east.table("t", json!({"replication": {"factor": 1}})).await;
    let add = |rate: &str| east.dev.good(&["link", "add", "t", "--to", &west.dev.api, "--rate", rate]);
    add("64Ki");
    // Together, the rounds are larger than the device.
    for round in 0..10 {
        put(&table, 0..220, round, 64 << 10).await;
    }
    assert!(link(&west, "t")["status"]["peers"][0]["records"].as_u64() < Some(220), "it is behind");
    add("1Gi");
    await_equal(&[&east, &west], "t").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn values_of_the_largest_size_cross_a_link() {
    let [east, west] = sites().await;
    let spec = json!({"replication": {"factor": 1}, "partitioning": {"type": "range", "splitKeys": ["m"]}});
    let (table, large) = (east.table("t", spec).await, vec![7; undb_types::VALUE_BYTES_MAX]);
    must(table.put("copied", large.clone()).await);
    east.dev.good(&["link", "add", "t", "--to", &west.dev.api]);
    must(table.put("streamed", large.clone()).await);
    await_equal(&[&east, &west], "t").await;
    let writes = [Mutation::put("a", "small"), Mutation::put("b", large), Mutation::put("z", "small")];
    let commit =
        writes.into_iter().fold(undb_sdk::Commit::new(), |commit, write| commit.write(&table, write));
    assert!(must(commit.run().await).is_committed());
    await_equal(&[&east, &west], "t").await;
    await_phase(&west, "t", "Replicating", "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_saves_what_a_site_had_before_it_joined_as_its_own_writes() {
    let [east, west] = sites().await;
    east.dev.good(&["link", "add", "default", "--to", &west.dev.api]);
    let manifest = link(&west, "default").to_string();
    assert!(
        west.dev
            .good(&["link", "remove", "default", "--writable"])
            .contains("every write acknowledged before")
    );
    // The write comes at once, while the other site is still reading this one.
    let (table, began) = (west.client.table("default").await.expect("a table"), std::time::Instant::now());
    while table.put("k", "only here").await.is_err() {
        assert!(began.elapsed() < PATIENCE, "the table does not become writable");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    west.client.admin().apply(manifest, false).await.expect("applied");
    await_phase(&west, "default", "Pending", "has records or tombstones");
    let saved = west.dir.path().join("lost.jsonl").display().to_string();
    west.dev.good(&["link", "repair", "default", "--from", "east", "--save", &saved]);
    let lines = std::fs::read_to_string(&saved).expect("saved");
    assert_eq!(lines.lines().count(), 2, "one record and the end: {lines}");
    let lost: Value = serde_json::from_str(lines.lines().next().expect("a line")).expect("JSON");
    assert_eq!((&lost["value"], &lost["written_here"]), (&json!("only here"), &json!(true)));
    assert_eq!(east.dev.run(&["kv", "get", "k"]).code, 1, "the write has reached the primary");
    await_equal(&[&east, &west], "default").await;
}

#[test]
fn the_token_of_one_site_is_not_sent_to_another() {
    // The cluster also plays the other site, so it would accept its own token if that were sent.
    let dir = tempfile::tempdir().expect("temp dir");
    let [token, admin] = ["token", "admin"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&token, "token-of-the-clients").expect("written");
    std::fs::write(&admin, "token-of-the-administrator").expect("written");
    let flags = ["--stores", "1", "--token-file", &token, "--admin-token-file", &admin];
    let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &flags);
    let add = |variable: &str, value: &str, more: &[&str]| {
        let mut add = crate::harness::command();
        add.args(["link", "add", "default", "--with-secrets", "--endpoint", &dev.api, "--to", &dev.api])
            .args(more);
        String::from_utf8_lossy(&add.env(variable, value).output().expect("it ran").stderr).into_owned()
    };
    for said in [add("UNDB_TOKEN_FILE", &admin, &[]), add("UNDB_TOKEN", "token-of-the-administrator", &[])] {
        assert!(said.contains("at the other site") && said.contains("--to-token-file"), "{said}");
    }
    let said = add("UNDB_TOKEN_FILE", &admin, &["--to-token-file", &admin]);
    assert!(said.contains("names this cluster"), "{said}");

    let refused = crate::harness::undb(
        &[
            &[
                "dev",
                "--other-site",
                &dev.api,
                "--api",
                "127.0.0.1:0",
                "--resp",
                "127.0.0.1:0",
                "--http",
                "127.0.0.1:0",
            ],
            &flags[..],
        ]
        .concat(),
    );
    assert!(refused.code == 2 && refused.stderr.contains("--other-site-token-file"), "{}", refused.stderr);
}
