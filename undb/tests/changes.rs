//! Change streams on real clusters, through the SDK, the command line and HTTP.

use crate::backup::world::{PATIENCE, World, key};
use crate::harness::store::{healthy, start_cluster, stop};
use crate::harness::{Dev, until};
use bytes::Bytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use undb_sdk::{
    BulkRecord, ChangeKind, ChangeStream, ChangesFrom, Client, ErrorCode, Key, Options, Span, Table,
};

/// A copy of a table whose values are counters, made from its change stream.
#[derive(Default)]
struct Counters {
    values: BTreeMap<Key, i64>,
    coalesced: usize,
    watermark_ms: Option<u64>,
}

impl Counters {
    /// Checks that no increment is repeated or out of order, and that none is missing unless the stream says so.
    async fn read_batch(&mut self, stream: &mut ChangeStream) {
        let batch =
            tokio::time::timeout(PATIENCE, stream.next()).await.expect("a batch in time").expect("a batch");
        self.coalesced += usize::from(batch.coalesced);
        for event in batch.events {
            let value: i64 = String::from_utf8_lossy(&event.record.value).trim().parse().expect("a number");
            let before = self.values.insert(event.key.clone(), value).unwrap_or(0);
            assert!(value == before + 1 || (batch.coalesced && value > before), "{event:?} after {before}");
        }
        assert!(stream.watermark_ms() >= self.watermark_ms || stream.watermark_ms().is_none());
        self.watermark_ms = self.watermark_ms.max(stream.watermark_ms());
    }

    /// Increments counters and reads their changes while `meanwhile` runs. Each watermark must cover the acknowledged writes.
    async fn read_during(
        &mut self,
        table: &Table,
        stream: &mut ChangeStream,
        meanwhile: impl Future<Output = ()>,
    ) {
        let (acknowledged, is_over) = (std::sync::Mutex::new(Vec::new()), AtomicBool::new(false));
        let now_ms = || undb_runtime::Clock::real().now_ms();
        let write = async {
            for n in (0..).take_while(|n| *n < 20 || !is_over.load(Ordering::Relaxed)) {
                let value = table.increment(key(n * 7 % 20), 1).await.expect("incremented");
                acknowledged.lock().expect("a lock").push((now_ms(), key(n * 7 % 20), value));
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let disturb = async {
            meanwhile.await;
            is_over.store(true, Ordering::Relaxed);
        };
        let end_ms = std::sync::OnceLock::new();
        let read = async {
            while end_ms.get().is_none_or(|end_ms| self.watermark_ms <= Some(*end_ms)) {
                self.read_batch(stream).await;
                for (at_ms, key, value) in acknowledged.lock().expect("a lock").iter() {
                    // The stores agree on the time only to within a few milliseconds.
                    let is_due = Some(at_ms + 100) < self.watermark_ms;
                    assert!(!is_due || self.values.get(key) >= Some(value), "{key:?} = {value} is missing");
                }
            }
        };
        let run = async {
            tokio::join!(write, disturb);
            end_ms.get_or_init(|| now_ms() + 100);
        };
        tokio::join!(run, read);
    }
}

async fn last_error(stream: &mut ChangeStream) -> undb_sdk::Error {
    let read = async {
        loop {
            if let Err(error) = stream.next().await {
                return error;
            }
        }
    };
    tokio::time::timeout(PATIENCE, read).await.expect("the stream ends")
}

/// A watermark once stuck after a merge in TiCDC (pingcap/tiflow#10157).
/// In the gate, the engine's `trees::changes::` tests and the mirror of `chaos` cover these events.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_stream_continues_across_a_bulk_load_splits_merges_a_pause_and_a_crash() {
    let mut world = World::start().await;
    let table = world.table("t", json!({"changes": {}, "partitioning": {"splitKeys": ["x"]}})).await;
    let (mut stream, mut copy) =
        (table.changes(Span::All, ChangesFrom::Now).await.expect("a stream"), Counters::default());
    let loaded = Key::new("x1", "").encode(table.partitioning()).expect("a key");
    let load = async {
        let mut loader = table.loader(&loaded).await?;
        loader.add(BulkRecord { key: loaded.clone(), value: "41".into(), kind: 0, expire_at_ms: 0 }).await?;
        loader.commit(None).await
    };
    load.await.expect("loaded");
    let reshape = async {
        let before = world.shards("t").await;
        world.reshape(&["split", "shard", &before[0], "--at", "k00010"]).await;
        world.reshape(&["merge", "shard", &before[1]]).await;
    };
    copy.read_during(&table, &mut stream, reshape).await;
    assert_eq!(copy.values[&Key::new("x1", "")], 41);

    // More than all buffers between a store and a reader hold. The writes must not wait for the reader.
    for value in 1..=60 {
        table.put("y", format!("{value}{}", " ".repeat(200_000))).await.expect("written");
    }
    let cursor = stream.cursor().to_string();
    let (dev, dir) = (world.dev, world.dir.path().join("data"));
    world.dev = tokio::task::spawn_blocking(move || dev.kill_and_restart(&dir)).await.expect("restarted");
    let mut resumed = table
        .changes(Span::All, ChangesFrom::Cursor(cursor.parse().expect("a cursor")))
        .await
        .expect("a stream");
    let mut second = Counters { values: copy.values.clone(), ..Counters::default() };
    copy.read_during(&table, &mut stream, tokio::time::sleep(Duration::from_millis(200))).await;
    while second.watermark_ms < copy.watermark_ms {
        second.read_batch(&mut resumed).await;
    }
    let stored = world.content("t").await.into_iter();
    let stored = stored
        .map(|(key, (value, ..))| (key, String::from_utf8_lossy(&value).trim().parse().expect("a number")));
    assert_eq!((&copy.values, &second.values), (&stored.collect(), &copy.values));

    world.table("t", json!({"partitioning": {"splitKeys": ["x"]}})).await;
    let error = last_error(&mut stream).await;
    assert!(error.to_string().contains("does not record its changes"), "{error}");
}

/// An old leader's watermark once passed the new leader's first write in TiKV (tikv/migration#193).
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_continues_a_stream_without_a_gap() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (control, admin, mut stores) = start_cluster(dir.path(), 600_000, 3).await;
    let api = control.address.to_string();
    let spec = json!({"changes": {}, "partitioning": {"type": "hash", "shards": 6}});
    healthy(&admin).await;
    let object =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "t"}, "spec": spec});
    admin.apply(object.to_string(), false).await.expect("applied");
    let timeouts =
        undb_sdk::Timeouts { connect: PATIENCE, read: PATIENCE, write: PATIENCE, ..Default::default() };
    let client = Client::connect(Options::new([api.clone()]).timeouts(timeouts)).await.expect("connected");
    let table = crate::harness::store::eventually("the table", async || {
        client.table("t").await.map_err(|e| e.to_string())
    })
    .await;
    let (mut stream, mut copy) =
        (table.changes(Span::All, ChangesFrom::Now).await.expect("a stream"), Counters::default());
    let failover = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        stop(stores.remove(0)).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    copy.read_during(&table, &mut stream, failover).await;
    assert_eq!((copy.values.len(), copy.coalesced), (20, 0));

    let one = Span::Within(key(7).hash, Bytes::new());
    let mut narrow = table.changes(one.clone(), ChangesFrom::Now).await.expect("a stream");
    table.delete_range(Span::All).await.expect("deleted");
    let event = loop {
        if let [event] = &narrow.next().await.expect("a batch").events[..] {
            break event.clone();
        }
    };
    assert_eq!((event.kind, event.key), (ChangeKind::Delete, key(7)));
    let refusal =
        table.changes(one, ChangesFrom::Cursor(stream.cursor().clone())).await.expect_err("another span");
    assert_eq!(refusal.code(), ErrorCode::InvalidArgument);

    // The stores retain a deleted table, and would keep sending its watermarks.
    let ran = tokio::task::spawn_blocking(move || {
        crate::harness::undb(&["delete", "table", "t", "--endpoint", &api])
    });
    assert_eq!(ran.await.expect("it ran").code, 0);
    assert_eq!(last_error(&mut narrow).await.code(), ErrorCode::TableNotFound);
}

/// Returns the status and the lines of the body, as they arrive.
fn http(dev: &Dev, token: &str, request: &str, body: &str) -> (u16, impl Iterator<Item = Value> + use<>) {
    let mut socket = TcpStream::connect(&dev.http).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let head =
        format!("{request} HTTP/1.0\r\nauthorization: Bearer {token}\r\ncontent-length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).expect("sent");
    let mut lines = BufReader::new(socket).lines().map(|line| line.expect("a line"));
    let status = lines.next().and_then(|line| line.split(' ').nth(1)?.parse().ok()).expect("a status");
    (
        status,
        lines
            .skip_while(|line| !line.is_empty())
            .skip(1)
            .map(|line| serde_json::from_str(&line).expect("JSON")),
    )
}

#[test]
fn the_command_line_and_http_resume_from_a_cursor_and_respect_rights() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).expect("written");
        dir.path().join(name).to_string_lossy().into_owned()
    };
    let (clients, admins) = (file("clients", "token-of-clients"), file("admins", "token-of-admins"));
    let tokens = ["--token-file", &clients, "--admin-token-file", &admins];
    let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &tokens);
    let run_as = |token: &str, args: &[&str]| dev.run(&[args, &["--token-file", token]].concat());
    let good = |args: &[&str]| dev.good(&[args, &["--token-file", &admins]].concat());
    let kv = |args: &[&str]| good(&[&["kv"], args, &["--table", "shop-carts"]].concat());
    let shop = include_str!("../../examples/access/shop.yaml")
        .replace("    - {tables: [\"*\"], allKeys: true, role: read}\n", "");
    until("the level allows tenants", || {
        run_as(&admins, &["apply", "-f", &file("shop.yaml", &shop)]).code == 0
    });
    kv(&["put", "ann/old", "written before"]);
    let refused = |args: &[&str], code: i32, text: &str| {
        let ran = run_as(&admins, &[&["kv", "watch", "--table", "shop-carts", "--no-follow"], args].concat());
        assert!(ran.code == code && ran.stderr.contains(text), "{args:?}: {} {}", ran.code, ran.stderr);
    };
    refused(&[], 6, "set `spec.changes: {}`");
    let with = |changes: &str| {
        file("shop.yaml", &shop.replace("{type: range}", &format!("{{type: range}}\n  changes: {changes}")))
    };
    assert!(run_as(&admins, &["apply", "-f", &with("{retentionSeconds: 60}")]).stderr.contains("one hour"));
    good(&["apply", "-f", &with("{}")]);

    let cursor = dir.path().join("cursor").to_string_lossy().into_owned();
    let watch = || kv(&["watch", "--from", "start", "--cursor", &cursor, "--no-follow"]);
    until("the route says that the table is tracked", || {
        run_as(&admins, &["kv", "watch", "--table", "shop-carts", "--no-follow"]).code == 0
    });
    assert_eq!(watch(), "put\tann/old\twritten before\n");
    kv(&["incr", "bob/n"]);
    kv(&["incr", "bob/n"]);
    kv(&["del", "ann/old"]);
    kv(&["put", "ann/new", "\x1b[2J", "--ttl", "1h"]);
    kv(&["ttl", "ann/new", "--set", "1s"]);
    let mut seen = String::new();
    until("the expiry", || {
        seen += &watch();
        seen.contains("expire\t")
    });
    let expected = "put\tbob/n\t1\nput\tbob/n\t2\ndelete\tann/old\nput\tann/new\t\\x1b[2J\nset_expiry\tann/new\nexpire\tann/new\n";
    assert_eq!((&*seen, &*kv(&["scan"])), (expected, "bob/n\t2\n"));
    refused(&["--from", "2001-01-01T00:00:00Z"], 6, "not from 2001-01-01T00:00:00.000Z");
    refused(&["--cursor", "nowhere/cursor"], 6, "its directory does not exist");
    refused(&["--from", "2099-01-01T00:00:00Z"], 6, "in the future");
    refused(&["--cursor", &cursor, "--prefix", "a"], 6, "other keys");
    refused(&["--cursor", &admins], 6, "incomplete or corrupt");

    good(&["access", "add-user", "ann", "--tenant", "shop"]);
    let ann = good(&["access", "token", "ann"]).trim().to_owned();
    let as_ann = ["kv", "watch", "--table", "shop-carts", "--from", "start", "--no-follow", "--prefix"];
    assert_eq!(run_as(&file("ann", &ann), &[&as_ann[..], &["bob/"]].concat()).code, 4);
    assert_eq!(
        run_as(&file("ann", &ann), &[&as_ann[..], &["ann/"]].concat()).text(),
        "expire\tann/new\ndelete\tann/old\n"
    );
    let path = "/v1/tables/shop-carts/changes?prefix=ann/";
    for (query, status) in
        [("&from=1", 410), ("&from=soon", 400), ("&from=now&cursor=x", 400), ("&cursor=x", 400)]
    {
        assert_eq!(http(&dev, &ann, &format!("GET {path}{query}"), "").0, status, "{query}");
    }
    assert_eq!(http(&dev, &ann, "GET /v1/tables/shop-carts/changes", "").0, 403);
    let (_, mut lines) = http(&dev, &ann, &format!("GET {path}"), "");
    let first = lines.next().expect("a first cursor");
    assert_eq!(http(&dev, &ann, "PUT /v1/tables/shop-carts/kv/ann%2F1", "one").0, 204);
    let put = lines.find(|line| line["type"] != "progress").expect("a change");
    assert_eq!([&put["type"], &put["key"], &put["value"]], ["put", "ann/1", "one"]);
    let (_, again) =
        http(&dev, &ann, &format!("POST {path}&follow=false"), first["cursor"].as_str().expect("text"));
    assert_eq!(again.filter(|line| line["type"] != "progress").collect::<Vec<_>>(), [put]);

    // Revoking a token ends the streams that it has opened.
    let mut command = crate::harness::command();
    command.args(["kv", "watch", "--table", "shop-carts", "--prefix", "ann/1", "--from", "start"]);
    command.args(["--endpoint", &dev.api, "--token-file", &file("ann", &ann)]);
    let mut watching = command.stdout(std::process::Stdio::piped()).spawn().expect("started");
    watching.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("the first change");
    good(&["access", "revoke", "ann", &ann]);
    assert_eq!(lines.find(|line| line["type"] != "progress").expect("an end")["code"], "UNAUTHENTICATED");
    until("the command ends", || watching.try_wait().expect("a status").is_some());
    assert_eq!(watching.wait().expect("a status").code(), Some(4));

    // Only tombstones are left, which a bulk load cannot replace.
    kv(&["del", "ann/1"]);
    kv(&["del", "bob/n"]);
    let rows = file("rows.csv", "k,v\nann/1,again\n");
    good(&["import", "--table", "shop-carts", "--bulk", "--key", "k", "--value", "v", &rows]);
    assert_eq!(kv(&["scan"]), "ann/1\tagain\n");

    // A key with a hash tag is selected by its name alone.
    assert_eq!(http(&dev, "token-of-clients", "PUT /v1/tables/shop-carts/kv/%7Bt%7Ds", "v").0, 204);
    assert_eq!(kv(&["watch", "--key", "t", "--from", "start", "--no-follow"]), "");
    for command in [&["watch", "--from", "start", "--no-follow", "--key"][..], &["scan", "--prefix"]] {
        let ran = run_as(&admins, &[&["kv"], command, &["{t}s", "--table", "shop-carts"]].concat());
        assert!(ran.code == 0 && ran.text().ends_with("{t}s\tv\n"), "{command:?}: {}", ran.stderr);
    }
}
