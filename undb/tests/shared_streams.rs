//! The change streams of one client share a call to each store, and narrow ones also share subscriptions.

use crate::backup::world::{PATIENCE, World, key, put};
use crate::harness::store::{healthy, start_cluster, stop};
use crate::harness::{Dev, Poll, eventually, http, until};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use undb_sdk::{ChangeStream, ChangesFrom, Client, ErrorCode, Key, Options, Span, Table, Timeouts};

/// Waits until a gauge of the only store has this value.
async fn await_gauge(dev: &Dev, name: &str, expected: &str) {
    let poll = Poll::new(format!("{name} to be {expected}"));
    loop {
        let text = http(&dev.admin, "GET /metrics", "").await.expect("metrics");
        match text.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next()) {
            Some(value) if value == expected => return,
            value => poll.pause(format!("{value:?}")).await.expect("in time"),
        }
    }
}

async fn next_keys(stream: &mut ChangeStream, count: usize) -> Vec<Key> {
    let mut keys = Vec::new();
    let read = async {
        while keys.len() < count {
            keys.extend(stream.next().await.expect("a batch").events.into_iter().map(|event| event.key));
        }
    };
    tokio::time::timeout(PATIENCE, read).await.expect("the changes arrive");
    keys
}

async fn connect(api: &str, token: Option<&str>) -> Client {
    let timeouts = Timeouts {
        connect: PATIENCE,
        read: PATIENCE,
        write: PATIENCE,
        admin: PATIENCE,
        ..Timeouts::default()
    };
    Client::connect(Options::new([api.to_owned()]).timeouts(timeouts).token(token.map(Into::into)))
        .await
        .expect("connected")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_streams_share_a_call_and_a_stalled_stream_delays_no_other() {
    const STREAMS: usize = 1000;
    const RECORDS: u32 = 80;
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let world = World { client: connect(&dev.api, None).await, dev, dir };
    let spec = json!({"replication": {"factor": 1}, "changes": {}, "partitioning": {"type": "range"}});
    let (small, large) = (world.table("small", spec.clone()).await, world.table("large", spec).await);

    let mut stalled = large.changes(Span::All, ChangesFrom::Now).await.expect("opened");
    stalled.next().await.expect("the first watermark");
    for n in 0..RECORDS {
        put(&large, n..n + 1, 0, 128 << 10).await;
    }
    let sent = sent_changes(&world.dev).await;
    assert!(sent < RECORDS as usize / 2, "the stalled stream was sent {sent} records");

    let open = (0..STREAMS).map(|_| small.changes(Span::All, ChangesFrom::Now));
    let mut streams = futures::future::try_join_all(open).await.expect("opened");
    let all_receive = async |streams: &mut Vec<ChangeStream>, key: &'static str| {
        small.put(key, "v").await.expect("written");
        for keys in futures::future::join_all(streams.iter_mut().map(|stream| next_keys(stream, 1))).await {
            assert_eq!(keys, [Key::from(key)]);
        }
    };
    all_receive(&mut streams, "first").await;
    await_gauge(&world.dev, "undb_store_change_readers", "1").await;
    let keys = next_keys(&mut stalled, RECORDS as usize).await;
    assert_eq!(BTreeSet::from_iter(keys).len(), RECORDS as usize, "every change arrives once");

    drop(stalled);
    streams.truncate(150);
    all_receive(&mut streams, "second").await;
    await_gauge(&world.dev, "undb_store_change_subscriptions", "150").await;

    let dev = world.dev.kill_and_restart(world.dir.path());
    all_receive(&mut streams, "third").await;
    await_gauge(&dev, "undb_store_change_readers", "1").await;
    drop(streams);
    await_gauge(&dev, "undb_store_change_readers", "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_reads_several_tables_in_one_call() {
    let dir = tempfile::tempdir().expect("temp dir");
    let token_file = dir.path().join("token").display().to_string();
    std::fs::write(&token_file, "token-of-admins").expect("written");
    let client_token_file = dir.path().join("client-token").display().to_string();
    std::fs::write(&client_token_file, "token-of-clients").expect("written");
    let dev = Dev::start_at(
        &dir.path().join("data"),
        ["127.0.0.1:0"; 3],
        &["--stores", "1", "--token-file", &client_token_file, "--admin-token-file", &token_file],
    );
    let world = World { client: connect(&dev.api, Some("token-of-admins")).await, dev, dir };
    let apply = |kind: &str, name: &str, spec: serde_json::Value| {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        let args = ["apply", "-f", "-", "--token-file", &token_file];
        until(kind, || world.dev.run_fed(&args, object.to_string().as_bytes()).code == 0);
    };
    apply("Tenant", "shop", json!({"tables": ["a", "b"]}));
    let rules = json!([{"tables": ["*"], "allKeys": true, "role": "read"}]);
    apply("AccessPolicy", "staff", json!({"tenant": "shop", "subjects": [{"user": "ann"}], "rules": rules}));
    for name in ["a", "b"] {
        let table = world.table(name, json!({"replication": {"factor": 1}, "changes": {}})).await;
        table.put(name, "v").await.expect("written");
    }
    world.dev.good(&["access", "add-user", "ann", "--tenant", "shop", "--token-file", &token_file]);
    let token = world.dev.good(&["access", "token", "ann", "--token-file", &token_file]);
    let (user, mut streams) = (connect(&world.dev.api, Some(token.trim())).await, Vec::new());
    for name in ["a", "b"] {
        let table = user.table(name).await.expect("a table");
        let mut stream = table.changes(Span::All, ChangesFrom::Start).await.expect("opened");
        assert_eq!(next_keys(&mut stream, 1).await, [Key::from(name)]);
        streams.push(stream);
    }
    await_gauge(&world.dev, "undb_store_change_readers", "1").await;
}

/// The first streams of a client share nothing but the call.
const OWN_READERS: usize = 32;
const COUNTERS: u32 = 60;

fn one_key(name: impl Into<Bytes>) -> Span {
    Span::Within(name.into(), Bytes::new())
}

/// Returns streams that make all further narrow streams of the client share feeds.
async fn use_up_own_readers(table: &Table) -> Vec<ChangeStream> {
    let unread = (0..OWN_READERS).map(|_| table.changes(one_key("unread"), ChangesFrom::Now));
    try_join_all(unread).await.expect("opened")
}

async fn sent_changes(dev: &Dev) -> usize {
    let page = http(&dev.admin, "GET /metrics", "").await.expect("metrics");
    let count = |line: &str| {
        line.strip_prefix("undb_store_sent_changes_total")?.rsplit(' ').next()?.parse::<usize>().ok()
    };
    page.lines().filter_map(count).sum()
}

/// A stream of some counters, which must report every increment once and in order.
struct CounterWatcher {
    span: Span,
    stream: ChangeStream,
    values: BTreeMap<Key, u32>,
}

impl CounterWatcher {
    async fn open(table: &Table, span: Span, counters: Range<u32>) -> Self {
        let stream = table.changes(span.clone(), ChangesFrom::Now).await.expect("opened");
        Self { span, stream, values: counters.map(|n| (key(n), 0)).collect() }
    }

    async fn read_up_to(&mut self, last: u32) {
        while self.values.values().any(|value| *value < last) {
            let before = self.stream.watermark_ms();
            for event in self.stream.next().await.expect("a batch").events {
                let value = self.values.get_mut(&event.key).expect("a watched key");
                *value += 1;
                assert_eq!(event.record.value, value.to_string(), "{:?}", event.key);
            }
            assert!(self.stream.watermark_ms() >= before);
        }
    }
}

/// Two watchers for each counter, and one for the first ten together.
struct Fleet {
    table: Table,
    watchers: Vec<CounterWatcher>,
    value: u32,
}

impl Fleet {
    async fn open(table: &Table) -> Self {
        let singles = (0..2 * COUNTERS).map(|n| n % COUNTERS).map(|n| (one_key(key(n).hash), n..n + 1));
        let spans = singles.chain([(Span::Prefix("k0000".into()), 0..10)]);
        let watchers =
            join_all(spans.map(|(span, counters)| CounterWatcher::open(table, span, counters))).await;
        Self { table: table.clone(), watchers, value: 0 }
    }

    async fn increment(&mut self) {
        self.value += 1;
        try_join_all((0..COUNTERS).map(|n| self.table.increment(key(n), 1))).await.expect("incremented");
    }

    async fn increment_and_read(&mut self) {
        self.increment().await;
        let read = join_all(self.watchers.iter_mut().map(|watcher| watcher.read_up_to(self.value)));
        tokio::time::timeout(PATIENCE, read).await.expect("the changes arrive");
    }

    /// Writes and reads for as long as a disturbance lasts, and once more after it.
    async fn work_during(&mut self, disturbance: impl Future<Output = ()>) {
        let disturbance = disturbance.shared();
        let work = async {
            while disturbance.peek().is_none() {
                self.increment_and_read().await;
            }
            self.increment_and_read().await;
        };
        tokio::join!(work, disturbance.clone());
    }

    /// Closes all streams, and resumes them at once after two further increments.
    async fn resume_through(&mut self, table: &Table) {
        let saved = |one: CounterWatcher| (one.span, one.stream.cursor().to_string(), one.values);
        let saved: Vec<_> = self.watchers.drain(..).map(saved).collect();
        self.increment().await;
        self.increment().await;
        let resumed = saved.into_iter().map(|(span, cursor, values)| async move {
            let from = ChangesFrom::Cursor(cursor.parse().expect("a cursor"));
            CounterWatcher { stream: table.changes(span.clone(), from).await.expect("resumed"), span, values }
        });
        self.watchers = join_all(resumed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn narrow_streams_share_subscriptions_and_each_gets_exactly_its_changes() {
    const LARGE_WRITES: usize = 24;
    const UNWATCHED_WRITES: usize = 40;
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let mut world = World { client: connect(&dev.api, None).await, dev, dir };
    let mut spec = json!({"replication": {"factor": 1}, "changes": {}, "partitioning": {"type": "range"}});
    let table = world.table("t", spec.clone()).await;
    let _unread = use_up_own_readers(&table).await;

    let mut fleet = Fleet::open(&table).await;
    fleet.increment().await;
    fleet.increment_and_read().await;
    let mut slow = table.changes(one_key("large"), ChangesFrom::Now).await.expect("opened");
    slow.next().await.expect("the first watermark");
    await_gauge(&world.dev, "undb_store_change_subscriptions", "1").await;

    // A stream that is not read falls out of its feed, delays nobody, and misses nothing.
    for n in 0..LARGE_WRITES {
        table.put("large", vec![n as u8; 128 << 10]).await.expect("written");
    }
    fleet.increment_and_read().await;
    let mut values = Vec::new();
    while values.len() < LARGE_WRITES {
        let batch = tokio::time::timeout(PATIENCE, slow.next()).await.expect("in time").expect("a batch");
        values.extend(batch.events.iter().map(|event| usize::from(event.record.value[0])));
    }
    assert_eq!(values, Vec::from_iter(0..LARGE_WRITES));
    drop(slow);

    // The client soon stops reading busy keys between the watched ones. They differ, so that even a slow disk takes them at once.
    let poll = Poll::new("the store to send only the watched changes");
    loop {
        let before = sent_changes(&world.dev).await;
        let unwatched =
            (0..UNWATCHED_WRITES).map(|n| table.put(format!("k00030-busy-{n}"), vec![0_u8; 32 << 10]));
        try_join_all(unwatched).await.expect("written");
        fleet.increment_and_read().await;
        match sent_changes(&world.dev).await - before {
            sent if sent < COUNTERS as usize + UNWATCHED_WRITES / 2 => break,
            sent => poll.pause(format!("{sent} were sent")).await.expect("in time"),
        }
    }

    fleet.resume_through(&table).await;
    fleet.increment_and_read().await;
    let mut snapshot = table.changes(Span::Prefix("k0000".into()), ChangesFrom::Start).await.expect("opened");
    assert_eq!(BTreeSet::from_iter(next_keys(&mut snapshot, 10).await).len(), 10);
    let expired = table.changes(one_key("k00001"), ChangesFrom::TimeMs(1)).await.expect_err("too early");
    assert_eq!(expired.code(), ErrorCode::CursorExpired);
    drop(snapshot);

    let shard = world.shards("t").await.remove(0);
    world.reshape(&["split", "shard", &shard, "--at", "k00005"]).await;
    fleet.increment_and_read().await;
    world.reshape(&["merge", "shard", &world.shards("t").await[1]]).await;
    fleet.increment_and_read().await;
    world.dev = world.dev.kill_and_restart(world.dir.path());
    fleet.increment_and_read().await;

    spec.as_object_mut().expect("an object").remove("changes");
    world.table("t", spec).await;
    let fail = fleet.watchers.iter_mut().map(|watcher| async move {
        loop {
            match watcher.stream.next().await {
                Ok(batch) => assert_eq!(batch.events, []),
                Err(error) => return assert!(error.to_string().contains("does not record"), "{error}"),
            }
        }
    });
    tokio::time::timeout(PATIENCE, join_all(fail)).await.expect("all streams end");
    await_gauge(&world.dev, "undb_store_change_readers", "0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_watchers_get_each_change_once_during_a_split_and_a_failover() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (control, _, mut stores) = start_cluster(dir.path(), 600_000, 3).await;
    let spec = json!({"changes": {}, "partitioning": {"type": "range"}});
    let object =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "t"}, "spec": spec});
    let client = connect(&control.address.to_string(), None).await;
    let admin = client.admin();
    healthy(&admin).await;
    admin.apply(object.to_string(), false).await.expect("applied");
    let table = eventually("the table", async || client.table("t").await.map_err(|e| e.to_string())).await;
    let _unread = use_up_own_readers(&table).await;
    let mut fleet = Fleet::open(&table).await;
    fleet.increment_and_read().await;

    let shards = async || -> Result<Vec<serde_json::Value>, String> {
        let found = admin.get("shards", "", "t").await.map_err(|error| error.to_string())?;
        Ok(found.iter().map(|json| serde_json::from_str(json).expect("JSON")).collect())
    };
    // The order is repeated, because an election can make cluster control abandon it.
    let split = eventually("the split", async || match &shards().await?[..] {
        [only] => {
            let id = only["metadata"]["name"].as_str().and_then(|id| id.parse().ok()).expect("an ID");
            Err(format!("{:?}", admin.split_shard(id, Some("k00005".into())).await))
        }
        [] => Err("the table has no shards".into()),
        _ => Ok(()),
    });
    fleet.work_during(split).await;

    healthy(&admin).await;
    let leader = eventually("a leader", async || {
        let shards = shards().await?;
        let leader = shards.last().and_then(|shard| shard["status"]["leader"]["store"].as_u64());
        stores.iter().position(|store| Some(store.store_id) == leader).ok_or(format!("{shards:?}"))
    })
    .await;
    fleet.work_during(stop(stores.remove(leader))).await;

    // Streams that open together share their requests, and must not get the changes from before.
    let mut late = Fleet::open(&table).await;
    late.value = fleet.value;
    late.watchers.iter_mut().flat_map(|one| one.values.values_mut()).for_each(|value| *value = fleet.value);
    late.increment_and_read().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_serves_a_fleet_of_watchers_and_limits_only_wide_ones() {
    const WIDE_MAX: usize = 32;
    let dir = tempfile::tempdir().expect("temp dir");
    let gateway = undb_runtime::listen::unused_address().expect("a free port").to_string();
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--stores", "1", "--grpc", &gateway]);
    let world = World { client: connect(&dev.api, None).await, dev, dir };
    let spec =
        |partitioning| json!({"replication": {"factor": 1}, "changes": {}, "partitioning": partitioning});
    let direct = world.table("t", spec(json!({"type": "range", "splitKeys": ["k00005"]}))).await;
    world.table("wide", spec(json!({"type": "hash", "shards": 17}))).await;
    let timeouts = Timeouts { connect: PATIENCE, read: PATIENCE, write: PATIENCE, ..Timeouts::default() };
    let client = Client::connect(Options::gateway([gateway]).timeouts(timeouts)).await.expect("connected");
    let open =
        async |name| eventually(name, async || client.table(name).await.map_err(|e| e.to_string())).await;
    let (table, wide) = (open("t").await, open("wide").await);

    // These are more calls than one connection carries, and the same client writes.
    let mut fleet = Fleet::open(&table).await;
    let whole = (0..2 * WIDE_MAX).map(|_| CounterWatcher::open(&table, Span::All, 0..COUNTERS));
    fleet.watchers.extend(join_all(whole).await);
    fleet.increment_and_read().await;
    fleet.resume_through(&table).await;
    fleet.increment_and_read().await;
    fleet.resume_through(&direct).await;
    fleet.increment_and_read().await;

    let streams = (0..WIDE_MAX).map(|_| wide.changes(Span::All, ChangesFrom::Now));
    let _streams = try_join_all(streams).await.expect("opened");
    let refused = http(&world.dev.http, "GET /v1/tables/wide/changes?follow=false", "").await;
    let refusal = refused.expect_err("one too many").to_string();
    assert!(refusal.contains("32 change streams that read many shards"), "{refusal}");
    let narrow = (0..2 * WIDE_MAX)
        .map(|_| http(&world.dev.http, "GET /v1/tables/t/changes?prefix=k00007&from=start&follow=false", ""));
    for lines in try_join_all(narrow).await.expect("served") {
        let changes: Vec<_> = lines.lines().filter(|line| line.contains("\"put\"")).collect();
        assert!(changes.iter().all(|line| line.contains("\"k00007\"")), "{lines}");
        let value = format!("\"value\":\"{}\"", fleet.value);
        assert!(changes.last().is_some_and(|line| line.contains(&value)), "{lines}");
    }
}
