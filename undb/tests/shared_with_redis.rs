//! The Rust SDK neither misreads nor removes the values of Redis clients that share its table.

use crate::harness::{Dev, RedisClient, http_response, must, patient_timeouts, put_old_hash};
use futures::TryStreamExt;
use undb_rows::{Plan, Wanted};
use undb_sdk::{
    Batch, ChangeKind, ChangeStream, ChangesFrom, Client, Commit, CommitOutcome, Error, ErrorCode, Expect,
    Expiry, Key, Keys, Mutation, Options, PutOptions, Query, QueryRange, Record, ScanOptions, Span, Table,
    TableOptions, Transaction,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sdk_leaves_the_values_of_redis_clients_intact() {
    let dir = tempfile::tempdir().expect("temp dir");
    let gateway = undb_runtime::listen::unused_address().expect("a port").to_string();
    let dev =
        Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &["--stores", "1", "--grpc", &gateway]);
    let direct = must(Client::connect(Options::new([&dev.api]).timeouts(patient_timeouts())).await);
    let table = must(
        direct
            .create_table(
                "shop",
                TableOptions::new()
                    .replicas(1)
                    .changes(std::time::Duration::from_secs(3600))
                    .split_keys(["user:5"]),
            )
            .await,
    );
    let client = must(Client::connect(Options::gateway([gateway]).timeouts(patient_timeouts())).await);
    let through_gateway = must(client.create_table("shop", TableOptions::new().if_not_exists()).await);
    let redis = must(RedisClient::connect(&dev.resp, "shop").await);

    for table in [&table, &through_gateway] {
        a_range_delete_selects_keys_by_their_names(table, &redis).await;
    }
    for handle in [&table, &through_gateway] {
        for name in ["cart", "wish:{x}"] {
            an_old_hash_changes_only_as_a_whole(handle, &table.reading_raw(), name, &redis).await;
        }
    }
    for (client, table) in [(&direct, &table), (&client, &through_gateway)] {
        a_collection_has_a_type_but_no_value(client, table, &redis).await;
        a_stream_reports_a_hash_under_its_name(table, &redis).await;
    }
    http_shows_no_stored_form(&dev, &redis).await;
    records_that_an_application_writes_with_kinds_are_its_own(&table, &redis).await;
    a_get_of_a_paged_string_is_refused(&direct, &table, &redis).await;
    assert_eq!(must(through_gateway.get("paged").await).expect("a string").value.len(), 40_003);
    for handle in [&table, &through_gateway] {
        pages_are_hidden_and_protected(handle, &table.reading_raw()).await;
    }
    a_range_delete_keeps_the_registry_of_other_values(&table).await;
    a_query_reads_no_internal_record(&table).await;
    the_gateway_scans_paged_strings(&through_gateway, &redis).await;
}

async fn scan(table: &Table, options: ScanOptions) -> Result<Vec<(Key, Record)>, Error> {
    table.scan(options)?.into_stream().try_collect().await
}

#[track_caller]
fn assert_wrong_kind<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert!(result.as_ref().is_err_and(|error| error.code() == ErrorCode::WrongKind), "{result:?}");
}

/// Commits a mutation together with writes to both shards.
async fn commit(table: &Table, mutation: Mutation) -> Result<CommitOutcome, Error> {
    let mutations = [Mutation::delete("a"), Mutation::delete("z"), mutation];
    mutations.into_iter().fold(Commit::new(), |commit, one| commit.write(table, one)).run().await
}

async fn an_old_hash_changes_only_as_a_whole(
    table: &Table,
    raw: &Table,
    name: &'static str,
    redis: &RedisClient,
) {
    let stored = async || must(scan(raw, ScanOptions::over(Span::Within(name.into(), "".into()))).await);
    let create = async || {
        must(redis.run(&format!("DEL {name}")).await);
        put_old_hash(raw, name, &["a", "b"].map(|field| (field.into(), "1".into()))).await;
        stored().await
    };
    let records = create().await;
    let expire = |(key, record): &(Key, Record)| {
        Mutation::set_expiry(key, Expiry::AtMs(1)).when(Expect::Version(record.version))
    };
    for damaging in [Mutation::delete(&records[1].0), expire(&records[0]), expire(&records[1])] {
        assert_wrong_kind(table.write(Batch::new().and(damaging.clone())).await);
        assert_wrong_kind(commit(table, damaging).await);
    }
    // A deletion that scans does not see the fields, and the stores refuse any other.
    match table.delete_range(Span::Within(name.into(), "\x01".into())).await {
        Ok(deleted) => assert_eq!(deleted, 0),
        refused => assert_wrong_kind(refused),
    }
    assert_eq!(stored().await, records);

    must(table.write(records.iter().rev().map(|(key, _)| Mutation::delete(key)).collect()).await);
    for (key, _) in create().await {
        must(table.delete(key).await);
    }
    for (replacing, left) in [(Mutation::put(name, "text"), 1), (Mutation::delete(name), 0)] {
        create().await;
        must(table.write(Batch::new().and(replacing.clone())).await);
        assert_eq!(stored().await.len(), left, "{replacing:?}");
        create().await;
        must(commit(table, replacing.clone()).await);
        assert_eq!(stored().await.len(), left, "a commit of {replacing:?}");
    }
    create().await;
    must(table.delete_range(Span::SortBetween(name.into(), "".into(), Some("\x01".into()))).await);
    assert_eq!(stored().await, []);
    create().await;
    must(table.delete_prefix(&name[..3]).await);
    assert_eq!(stored().await, []);
}

async fn a_collection_has_a_type_but_no_value(client: &Client, table: &Table, redis: &RedisClient) {
    let collections = [
        ("c:hash", 1, "HSET c:hash name Ada city Delft"),
        ("c:list", 3, "RPUSH c:list first second"),
        ("c:set", 4, "SADD c:set member"),
        ("c:stream", 6, "XADD c:stream * field value"),
        ("c:zset", 5, "ZADD c:zset 1 member"),
    ];
    for (_, _, command) in collections {
        must(redis.run(command).await);
    }
    let snapshot = must(client.snapshot(&[table]).await);
    for (name, kind, _) in collections {
        let get_in_transaction = |scans_first: bool| {
            client.transact::<_, Error, _, _>(move |tx: Transaction| async move {
                if scans_first {
                    tx.scan(table, ScanOptions::prefix("c:"), 100).await?;
                }
                tx.get(table, name).await.map(drop)
            })
        };
        let results = [
            table.get(name).await.map(drop),
            table.get_many(["a", name]).await.map(drop),
            table.get_each([name, "a"]).await.remove(0).map(drop),
            table.get_checked([name]).await.map(drop),
            table.get_atomic([name, "z"], true).await.map(drop),
            snapshot.get(table, name).await.map(drop),
            get_in_transaction(false).await,
            get_in_transaction(true).await,
        ];
        for (index, result) in results.into_iter().enumerate() {
            let is_refusal =
                |error: &Error| error.code() == ErrorCode::WrongKind && error.to_string().contains(name);
            assert!(result.as_ref().is_err_and(is_refusal), "read {index} of {name}: {result:?}");
        }
        let heads =
            [must(table.meta(name).await), must(table.get_atomic([name, "z"], false).await).remove(0)];
        assert_eq!(heads.map(|head| head.map(|record| record.kind)), [Some(kind); 2]);
        assert_wrong_kind(table.put_with("copy", "", PutOptions::new().kind(kind)).await);
    }

    let expected = collections.map(|(name, kind, _)| (Key::from(name), kind, 0));
    let options = || ScanOptions::prefix("c:");
    let scans = [
        scan(table, options()).await,
        scan(table, options().page_len(2)).await,
        must(must(snapshot.table(table)).scan(options())).into_stream().try_collect().await,
        client.transact(|tx: Transaction| async move { tx.scan(table, options(), 100).await }).await,
    ];
    for records in scans {
        let shown = must(records).into_iter().map(|(key, record)| (key, record.kind, record.value.len()));
        assert_eq!(shown.collect::<Vec<_>>(), expected);
    }
    must(snapshot.close().await);

    // A transaction that acts on a refusal runs again if the key changes before its commit.
    let saw_collection = client.transact::<_, Error, _, _>(|tx: Transaction| async move {
        let is_refused = tx.get_many(table, ["a", "c:zset"]).await.is_err();
        if is_refused {
            table.put("c:zset", "text").await?;
        }
        tx.delete(table, "a")?;
        Ok(is_refused)
    });
    assert!(!must(saw_collection.await));

    let replace = |name| Mutation::put_with(name, "text", PutOptions::new().return_previous());
    let previous =
        must(table.write(Batch::new().and(replace("c:list"))).await).change().and_then(|it| it.previous);
    assert_eq!(previous.map(|record| (record.kind, record.value.len())), Some((3, 0)));
    let committed = must(Commit::new().write(table, replace("c:set")).with_results().run().await);
    let CommitOutcome::Committed { changes, .. } = committed else { panic!("{committed:?}") };
    assert_eq!(changes[0].previous.as_ref().map(|record| (record.kind, record.value.len())), Some((4, 0)));
    assert_eq!(must(table.delete_prefix("c:").await), 5);
}

/// Writes a marker, and returns the type, the kind and the value's length of each event of the key `w` before it.
async fn events_before_marker(table: &Table, stream: &mut ChangeStream) -> Vec<(ChangeKind, u32, usize)> {
    let (version, mut events) = (must(table.put("w-marker", "v").await).version, Vec::new());
    loop {
        for event in must(stream.next().await).events {
            if event.key != Key::from("w-marker") {
                assert_eq!(event.key, Key::from("w"));
                events.push((event.kind, event.record.kind, event.record.value.len()));
            } else if event.record.version == version {
                return events;
            }
        }
    }
}

async fn a_stream_reports_a_hash_under_its_name(table: &Table, redis: &RedisClient) {
    let mut stream = must(table.changes(Span::Prefix("w".into()), ChangesFrom::Now).await);
    for command in ["HSET w a 1 b 2", "HSET w a 3", "HDEL w b"] {
        must(redis.run(command).await);
        assert_eq!(events_before_marker(table, &mut stream).await, [(ChangeKind::Put, 1, 0)], "{command}");
    }

    // The field of another generation is unused, and must not make a reader take the key for a hash.
    must(table.put("w", "text").await);
    let unused = Key::new("w", [&[1; 9][..], b"a"].concat());
    must(table.put_with(&unused, "1", PutOptions::new().kind(2)).await);
    assert_eq!(events_before_marker(table, &mut stream).await, [(ChangeKind::Put, 0, 4)]);
    for key in [unused, "w".into(), "w-marker".into()] {
        must(table.delete(key).await);
    }
}

async fn http_shows_no_stored_form(dev: &Dev, redis: &RedisClient) {
    for command in ["HSET http:hash a 1 b 2", "HSET http:hash a 3", "RPUSH http:list first"] {
        must(redis.run(command).await);
    }
    let ask = async |path: &str| {
        let request = format!("GET /v1/tables/shop/{path}&prefix=http:&tagged=none");
        must(http_response(&dev.http, &request, "", None).await).body
    };
    let page: serde_json::Value = must(serde_json::from_str(&ask("scan?encoding=base64").await));
    let records = page["records"].as_array().expect("records").iter();
    let shown: Vec<_> = records.map(|record| (record["type"].as_str(), record.get("value"))).collect();
    assert_eq!(shown, [(Some("hash"), None), (Some("list"), None)]);
    let changes = ask("changes?from=start&follow=false").await;
    assert!(changes.contains(r#""redis_type":"hash""#), "{changes}");
    assert!(!changes.contains("value") && !changes.contains("sort_key"), "{changes}");
    must(redis.run("DEL http:hash http:list").await);
}

async fn records_that_an_application_writes_with_kinds_are_its_own(table: &Table, redis: &RedisClient) {
    let span = || Span::Within("kinds".into(), "".into());
    for kind in [1, 2, 3, 7] {
        must(table.put_with("kinds", "v", PutOptions::new().kind(kind)).await);
        assert_eq!(must(table.get("kinds").await).expect("a record").value, "v");
        assert_eq!(must(table.delete_range(span()).await), 1);
    }

    must(redis.run("HSET kinds a 1 b 2").await);
    let query = |wanted| Query {
        plans: vec![Plan { wanted, ..Plan::default() }],
        ranges: vec![QueryRange::new(0, Keys::Span(span()))],
        ..Query::default()
    };
    assert_wrong_kind(table.query(&query(Wanted::Value)).await);
    assert_eq!(must(table.query(&query(Wanted::Keys)).await).ranges[0].rows.len(), 1);

    let saved = must(scan(&table.reading_raw(), ScanOptions::over(span())).await).into_iter();
    let puts = saved.map(|(key, it)| Mutation::put_with(key, it.value, PutOptions::new().kind(it.kind)));
    must(table.write([Mutation::delete("kinds")].into_iter().chain(puts).collect()).await);
    assert_eq!(must(redis.query::<Vec<String>>("HGETALL kinds").await), ["a", "1", "b", "2"]);
    must(redis.run("DEL kinds").await);
}

/// Returns true for the registry's entry of the string `paged`. The collector can remove the entries of replaced values at any time.
fn is_live_entry(record: &Record) -> bool {
    record.kind == 8 && record.value.ends_with(b"paged")
}

async fn pages_are_hidden_and_protected(table: &Table, raw: &Table) {
    let stored = must(scan(raw, ScanOptions::all()).await);
    let is_internal = |record: &Record| matches!(record.kind, 2 | 7 | 8);
    let visible = stored.iter().filter(|(_, record)| !is_internal(record)).count();
    for options in
        [ScanOptions::all(), ScanOptions::all().page_len(1), ScanOptions::all().page_len(2).reverse()]
    {
        let found = must(scan(table, options.keys_only()).await);
        assert!(found.len() == visible && !found.iter().any(|(_, record)| is_internal(record)), "{found:?}");
    }
    let first = |kind| stored.iter().find(|(_, record)| record.kind == kind).expect("a record of this kind");
    assert_wrong_kind(table.delete(&first(7).0).await);
    let entry = stored.iter().find(|(_, record)| is_live_entry(record)).expect("an entry of the registry");
    assert_wrong_kind(table.delete(&entry.0).await);
    let header = must(raw.get("paged").await).expect("a record").value;
    assert_wrong_kind(table.put_with("copy", header, PutOptions::new().kind(9)).await);
    let replace = Mutation::put_with("paged", "text", PutOptions::new().return_previous());
    assert_wrong_kind(table.write(Batch::new().and(replace.clone())).await);
    assert_wrong_kind(commit(table, replace).await);
    let compare = Mutation::check("paged", Expect::Value(("x".repeat(40_000) + "end").into()));
    assert_wrong_kind(table.write(Batch::new().and(compare.clone())).await);
    assert!(!must(raw.write(Batch::new().and(compare.clone())).await).is_applied());
    assert_wrong_kind(commit(table, compare).await);
    assert!(!must(table.compare_and_set("paged", Expect::Value("short".into()), "v").await).is_applied());
    assert!(!must(table.compare_and_set("own", Expect::Value("other".into()), "v").await).is_applied());

    let mut stream = must(table.changes(Span::Prefix("paged".into()), ChangesFrom::Start).await);
    let mut events = Vec::new();
    while stream.watermark_ms().is_none() {
        events.extend(must(stream.next().await).events);
    }
    let last = &events.last().expect("an event").record;
    assert_eq!((last.kind, last.value.len()), (9, 0));
    assert!(events.iter().all(|event| ["paged", "paged:{7}"].map(Key::from).contains(&event.key)));
}

async fn a_range_delete_keeps_the_registry_of_other_values(table: &Table) {
    let raw = table.reading_raw();
    let live_keys = async || -> Vec<Key> {
        let records = must(scan(&raw, ScanOptions::all()).await).into_iter();
        records.filter(|(_, record)| record.kind != 8 || is_live_entry(record)).map(|(key, _)| key).collect()
    };
    let stored = live_keys().await;
    assert!(stored.iter().any(|key| key.hash == undb_types::redis_kind::REGISTRY));
    // The registry is stored between these keys.
    for key in [Key::from("zz"), Key::new(vec![0xff_u8, 0xff], "")] {
        must(table.put(key, "v").await);
    }
    // This is what `delete_range` does in a table with literal keys.
    assert_eq!(must(table.delete_stored_range(Span::Between("zz".into(), None)).await), 2);
    assert_eq!(live_keys().await, stored);
}

async fn a_query_reads_no_internal_record(table: &Table) {
    let query = |plan| Query {
        plans: vec![plan],
        ranges: vec![QueryRange::new(0, Keys::Span(Span::Prefix("paged".into())))],
        ..Query::default()
    };
    assert_wrong_kind(table.query(&query(Plan { wanted: Wanted::Value, ..Plan::default() })).await);
    assert_eq!(must(table.query(&query(Plan::default())).await).ranges[0].rows.len(), 2);
}

async fn the_gateway_scans_paged_strings(table: &Table, redis: &RedisClient) {
    // This string fills a page of the scan.
    must(redis.run("SETRANGE paged-large 1100000 end").await);
    must(table.put("paged-not", "text").await);
    let lengths = async |options| -> Vec<usize> {
        must(scan(table, options).await).iter().map(|(_, record)| record.value.len()).collect()
    };
    assert_eq!(lengths(ScanOptions::prefix("paged")).await, [40_003, 1_100_003, 4, 40_003]);
    assert_eq!(lengths(ScanOptions::prefix("paged").reverse()).await, [40_003, 4, 1_100_003, 40_003]);
}

/// Returns the visible names of all records, sorted.
async fn names(table: &Table) -> Vec<String> {
    let (mut scan, mut names) = (must(table.scan(ScanOptions::all())), Vec::new());
    while let Some((name, _)) = must(scan.next().await) {
        names.push(String::from_utf8_lossy(&name.hash).into_owned());
    }
    names.sort();
    names
}

async fn a_range_delete_selects_keys_by_their_names(table: &Table, redis: &RedisClient) {
    const ALL: [&str; 5] = ["invoice:{user:42}", "user:42", "user:7", "user:{42}:cart", "user:{user:9}"];
    let (in_range, one_key) =
        (&["user:42", "user:7", "user:{42}:cart", "user:{user:9}"][..], &["user:42"][..]);
    for (span, deleted) in [
        (Span::Prefix("user:".into()), in_range),
        (Span::Between("u".into(), Some("v".into())), in_range),
        (Span::Within("user:42".into(), "".into()), one_key),
        (Span::SortBetween("user:42".into(), "".into(), None), one_key),
        (Span::All, &ALL[..]),
    ] {
        must(redis.run(&format!("MSET {} 1", ALL.join(" 1 "))).await);
        assert_eq!(must(table.delete_range(span.clone()).await), deleted.len() as u64, "{span:?}");
        let left: Vec<&str> = ALL.into_iter().filter(|name| !deleted.contains(name)).collect();
        assert_eq!(names(table).await, left, "{span:?}");
    }

    must(redis.run(&format!("MSET {} 1", ALL.join(" 1 "))).await);
    let refusals = [
        table.delete_prefix("").await,
        table.delete_range(Span::Prefix("".into())).await,
        table.delete_range(Span::Between("".into(), None)).await,
    ];
    assert_eq!(
        refusals.map(|result| result.map_err(|error| error.code())),
        [Err(ErrorCode::InvalidArgument); 3]
    );
    assert_eq!(must(table.delete_prefix("user:").await), 4);
    assert_eq!(names(table).await, ["invoice:{user:42}"]);
}

async fn a_get_of_a_paged_string_is_refused(client: &Client, table: &Table, redis: &RedisClient) {
    for name in ["paged", "paged:{7}"] {
        must(redis.run(&format!("SET {name} {}", "x".repeat(40_000))).await);
        must(redis.run(&format!("SETRANGE {name} 40000 end")).await);
        let get_in_transaction = |scans_first: bool| {
            client.transact::<_, Error, _, _>(move |tx: Transaction| async move {
                if scans_first {
                    tx.scan(table, ScanOptions::all().keys_only(), 100).await?;
                }
                tx.get(table, name).await.map(drop)
            })
        };
        let results = [
            table.get(name).await.map(drop),
            table.get_many(["a", name]).await.map(drop),
            table.get_each([name]).await.remove(0).map(drop),
            table.view_many([name]).await.map(drop),
            table.get_checked([name]).await.map(drop),
            table.get_atomic([name, "z"], true).await.map(drop),
            table.get_whole([name], true).await.map(drop),
            scan(table, ScanOptions::prefix(name)).await.map(drop),
            client
                .transact(|tx: Transaction| async move {
                    tx.scan(table, ScanOptions::prefix(name), 1).await.map(drop)
                })
                .await,
            get_in_transaction(false).await,
            get_in_transaction(true).await,
        ];
        for (index, result) in results.into_iter().enumerate() {
            let is_refusal =
                |error: &Error| error.code() == ErrorCode::WrongKind && error.to_string().contains(name);
            assert!(result.as_ref().is_err_and(is_refusal), "read {index} of {name}: {result:?}");
        }
        assert_eq!(must(table.meta(name).await).expect("a record").kind, 9);
    }

    assert_wrong_kind(scan(table, ScanOptions::prefix("paged:")).await);
    must(table.put_with("own", "an application's value", PutOptions::new().kind(9)).await);
    assert_eq!(must(table.get("own").await).expect("a record").value, "an application's value");
}
