//! Tables with hash tags are converted while clients use them. The tagged records are written below the finalized level.

use super::names;
use crate::harness::{Dev, REDIS_TYPES, RedisClient, RedisValue, command, connect, eventually, http, must};
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use undb_sdk::hash_tags::{named, placed};
use undb_sdk::{ChangeKind, ChangesFrom, ErrorCode, Key, ScanOptions, Span, Table};

const SHOP: &str = "create table shop --split-keys m --replicas 1 --changes 1h";
const POLICY: &str = "{apiVersion: undb.io/v1alpha1, kind: Tenant, metadata: {name: shop}, spec: {tables: [shop]}}\n---\n\
    {apiVersion: undb.io/v1alpha1, kind: AccessPolicy, metadata: {name: by-tag}, \
    spec: {tenant: shop, subjects: [{user: ann}], rules: [{tables: [shop], prefixes: [ann/], role: write}]}}";

fn start(dir: &Path, is_held: bool, old: Option<Dev>) -> Dev {
    start_with(dir, is_held, old, &[])
}

fn start_with(dir: &Path, is_held: bool, old: Option<Dev>, flags: &[&str]) -> Dev {
    let addresses = old.map(|old| [&old.api, &old.resp, &old.http].map(String::clone));
    let mut program = command();
    program.env("UNDB_HOLD_LEVEL", u8::from(is_held).to_string());
    let addresses =
        addresses.as_ref().map_or(["127.0.0.1:0"; 3], |addresses| addresses.each_ref().map(String::as_str));
    Dev::start_from(program, dir, addresses, &[&["--stores", "1"], flags].concat())
}

/// Runs a command without blocking the other futures of the test. Returns its exit code and all its output.
async fn run(dev: &Dev, line: &str) -> (i32, String) {
    let line = format!("{line} --endpoint {}", dev.api);
    let ran = tokio::task::spawn_blocking(move || crate::harness::undb(&line.split(' ').collect::<Vec<_>>()));
    let ran = ran.await.expect("it ran");
    (ran.code, ran.text() + &ran.stderr)
}

async fn good(dev: &Dev, line: &str) -> String {
    let (code, said) = run(dev, line).await;
    assert_eq!(code, 0, "{line}: {said}");
    said
}

async fn await_words(dev: &Dev, line: &str, holds: impl Fn(&str) -> bool) -> String {
    eventually(line, async || {
        let (_, said) = run(dev, line).await;
        if holds(&said) { Ok(said) } else { Err(said) }
    })
    .await
}

async fn await_conversion(dev: &Dev, table: &str) {
    let is_converted = |said: &str| said.contains("literalKeys: true") && !said.contains("convertingKeys");
    await_words(dev, &format!("describe table {table}"), is_converted).await;
}

async fn open(dev: &Dev, name: &str) -> (Table, RedisClient) {
    let client = connect(&dev.api).await;
    let table =
        eventually("a route", async || client.table(name).await.map_err(|error| error.to_string())).await;
    (table, must(RedisClient::connect(&dev.resp, name).await))
}

/// Writes a small and a large value of every type, and `strings` further keys. Half of them move to another shard.
async fn fill(redis: &RedisClient, strings: usize) -> BTreeMap<String, RedisValue> {
    for kind in REDIS_TYPES {
        must(redis.grow(kind, &format!("user:{{a}}:{kind}"), 3, 10).await);
        must(
            redis
                .grow(kind, &format!("user:{{z}}:{kind}"), if kind == "hash" { 1200 } else { 300 }, 150)
                .await,
        );
        must(redis.run(&format!("EXPIRE user:{{a}}:{kind} 100000")).await);
    }
    let lines: Vec<String> = (0..strings).map(|n| format!("SET user:{{{n}}}:name {n}")).collect();
    must(redis.repeat(&lines).await);
    must(redis.values("user:*").await)
}

async fn assert_values(redis: &RedisClient, expected: &BTreeMap<String, RedisValue>) {
    for (key, value) in expected {
        assert_eq!(must(redis.value(key).await).as_ref(), Some(value), "{key}");
    }
}

async fn tagged_records(table: &Table) -> usize {
    let stored = table.with_stored_keys().reading_raw().at_this_site();
    let (mut scan, mut count) = (must(stored.scan(ScanOptions::all().keys_only())), 0);
    while let Some((key, _)) = must(scan.next().await) {
        count += usize::from(named(key.clone()) != key);
    }
    count
}

/// Changes keys with hash tags in every way until `is_done` is set. No command may fail, and none may be lost or applied twice.
async fn write_until(redis: &RedisClient, writer: &str, is_done: &Cell<bool>) {
    let mut rounds = 0;
    while !is_done.get() {
        rounds += 1;
        let key = |name| format!("work:{{{writer}}}:{name}");
        assert_eq!(must(redis.query::<u64>(&format!("INCR {}", key("count"))).await), rounds);
        assert_eq!(must(redis.query::<u64>(&format!("RPUSH {} {rounds}", key("list"))).await), rounds);
        assert_eq!(must(redis.query::<u64>(&format!("HINCRBY {} n 1", key("hash"))).await), rounds);
        must(redis.run(&format!("MSET {} {rounds} {} {rounds}", key("a"), key("b"))).await);
        assert_eq!(
            must(redis.query::<Vec<u64>>(&format!("MGET {} {}", key("a"), key("b"))).await),
            [rounds; 2]
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn read_until(redis: &RedisClient, expected: &BTreeMap<String, RedisValue>, is_done: &Cell<bool>) {
    for (key, value) in expected.iter().cycle().take_while(|_| !is_done.get()) {
        assert_eq!(must(redis.value(key).await).as_ref(), Some(value), "{key}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn http_names(dev: &Dev, prefix: &str) -> Vec<String> {
    let (mut names, mut cursor) = (Vec::new(), String::new());
    loop {
        let request =
            format!("GET /v1/tables/shop/scan?encoding=text&values=false&limit=7&prefix={prefix}{cursor}");
        let page: Value = must(http(&dev.http, &request, "").await).parse().expect("JSON");
        names.extend(
            page["records"]
                .as_array()
                .expect("records")
                .iter()
                .map(|one| one["key"].as_str().expect("a key").to_owned()),
        );
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = format!("&cursor={next}");
    }
    names.sort();
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_is_converted_under_load_once_its_names_have_one_value() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, path) = (dir.path().join("data"), |name: &str| dir.path().join(name).display().to_string());
    let dev = start(&data, true, None);
    good(&dev, SHOP).await;
    let (shop, redis) = open(&dev, "shop").await;
    let expected = fill(&redis, 20).await;
    must(redis.run("MSET equal:{1} same two:{1} redis other:{user:1} kept").await);
    must(redis.run("SET two:{ttl} sdk EX 100000").await);
    must(redis.grow("list", "two:{list}", 300, 150).await);
    let dropped_list = must(redis.value("two:{list}").await);
    for (name, value) in
        [("equal:{1}", "same"), ("two:{1}", "sdk"), ("two:{list}", "sdk"), ("two:{ttl}", "sdk")]
    {
        must(shop.put(name, value).await);
    }
    must(shop.put(placed(Key::new("row:{1}", "column")), "cell").await);

    // Until the finalization, everything works as in the previous release.
    assert_eq!(http_names(&dev, "user:").await, Vec::from_iter(expected.keys().cloned()));
    assert_eq!(must(shop.delete_prefix("user:1").await), 0);
    assert_eq!(must(redis.query::<String>("GET two:{1}").await), "redis");
    good(&dev, &format!("backup create {} --table shop", path("backup"))).await;

    let dev = start(&data, false, Some(dev));
    let status = await_words(&dev, "status", |said| said.contains("two different values")).await;
    for words in ["3 names", "`two:{ttl}`", "`two:{1}`", "`two:{list}`", "undb resolve-key"] {
        assert!(status.contains(words), "{status}");
    }
    let (shop, redis) = open(&dev, "shop").await;
    assert!(shop.hash_tags(), "the names hold the level");
    let mut changes = must(shop.changes(Span::All, ChangesFrom::Now).await);
    let is_done = Cell::new(false);
    let convert = async {
        assert!(good(&dev, "resolve-key --table shop").await.contains("(a Redis list)"));
        good(&dev, &format!("resolve-key --table shop two:{{1}} --keep tagged --save {}", path("1.jsonl")))
            .await;
        good(&dev, &format!("resolve-key --table shop --keep literal --save {}", path("list.jsonl"))).await;
        await_conversion(&dev, "shop").await;
        is_done.set(true);
    };
    let (first, second) = (open(&dev, "shop").await.1, open(&dev, "shop").await.1);
    tokio::join!(
        convert,
        write_until(&first, "a", &is_done),
        write_until(&second, "z", &is_done),
        read_until(&redis, &expected, &is_done)
    );

    assert_values(&redis, &expected).await;
    assert_eq!(tagged_records(&shop).await, 0);
    assert_eq!(http_names(&dev, "user:").await, Vec::from_iter(expected.keys().cloned()));
    for (key, value) in [
        ("equal:{1}".into(), "same"),
        ("two:{1}".into(), "redis"),
        ("two:{list}".into(), "sdk"),
        (Key::new("row:{1}", "column"), "cell"),
    ] {
        assert_eq!(must(shop.get(key).await).expect("a record").value, value);
    }
    let refused = shop.put(placed("two:{1}".into()), "from an old program").await.expect_err("the fence");
    assert_eq!(refused.code(), ErrorCode::NotSupported, "{refused}");
    a_move_is_no_deletion_in_the_stream(&shop, &mut changes).await;

    good(&dev, &format!("import {}", path("list.jsonl"))).await;
    assert_eq!(must(open(&dev, "default").await.1.value("two:{list}").await), dropped_list);
    an_old_backup_is_converted(&dev, dir.path(), &expected).await;
}

async fn a_move_is_no_deletion_in_the_stream(shop: &Table, changes: &mut undb_sdk::ChangeStream) {
    for end in ["end", "the end"] {
        must(shop.put(end, "").await);
    }
    let (mut last, mut ends) = (BTreeMap::new(), 0);
    while ends < 2 {
        for event in must(changes.next().await).events {
            ends += usize::from(event.key.hash.ends_with(b"end"));
            last.insert(event.key, event.kind);
        }
    }
    assert_eq!(
        last.get(&placed("user:{7}:name".into())),
        Some(&ChangeKind::Delete),
        "a mirror drops the old key"
    );
    assert!(
        last.iter().all(|(key, kind)| named(key.clone()) == *key || *kind == ChangeKind::Delete),
        "{last:?}"
    );
    // This raw client also sees the parts of Redis values.
    last.retain(|key, _| key.hash.starts_with(b"user:") && key.sort.is_empty());
    assert!(last.contains_key(&"user:{7}:name".into()), "{last:?}");
    assert!(last.values().all(|kind| *kind == ChangeKind::Put), "{last:?}");
}

async fn an_old_backup_is_converted(dev: &Dev, dir: &Path, expected: &BTreeMap<String, RedisValue>) {
    good(dev, &format!("restore {} latest --table shop --as copy", dir.join("backup").display())).await;
    let (copy, redis) = open(dev, "copy").await;
    eventually("the route of the conversion", async || copy.key_conversion().ok_or("none".to_owned())).await;
    assert_values(&redis, expected).await;
    for line in ["GET two:{1}", "SET two:{1} third", "DEL two:{1}", "LLEN two:{list}"] {
        let refused = redis.run(line).await.expect_err("it has two values").to_string();
        assert!(refused.contains("two different values"), "{line}: {refused}");
    }
    assert_eq!(copy.get("two:{1}").await.map_err(|error| error.code()), Err(ErrorCode::Conflict));
    assert_eq!(must(copy.count(Span::Prefix("user:{1".into())).await), 11);
    good(dev, &format!("resolve-key --table copy --keep tagged --save {}", dir.join("copy.jsonl").display()))
        .await;
    assert_eq!(must(redis.query::<u64>("LLEN two:{list}").await), 300);
    assert!(must(redis.query::<i64>("TTL two:{ttl}").await) > 0);
    assert!(names(&copy).await.contains(&"other:{user:1}".to_owned()));
}

/// Sends a write with an idempotency key, and returns the response.
fn write_once(dev: &Dev, path: &str, json: &str, (id, created_ms): (&str, u64)) -> String {
    let mut curl = std::process::Command::new("curl");
    curl.args(["-sS", "--fail-with-body", "--json", json, &format!("http://{}/v1/{path}", dev.http)]);
    curl.args([
        "-H",
        &format!("Idempotency-Key: {id}"),
        "-H",
        &format!("Idempotency-Created-Ms: {created_ms}"),
    ]);
    let ran = curl.output().expect("curl runs");
    assert!(ran.status.success(), "{path}: {ran:?}");
    String::from_utf8(ran.stdout).expect("text")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_requests_that_span_the_start_of_a_conversion_stay_right() {
    let dir = tempfile::tempdir().expect("a directory");
    let dev = start(dir.path(), true, None);
    let page = async |dev: &Dev, table: &str, query: &str| {
        let request = format!("GET /v1/tables/{table}/scan?encoding=text&limit=2&{query}");
        http(&dev.http, &request, "").await.map(|page| page.parse::<Value>().expect("JSON"))
    };
    let cursor = |page: &Value| format!("cursor={}", page["cursor"].as_str().expect("a cursor"));
    let mut cursors = Vec::new();
    for (table, moving) in [("shop", "a:{z}"), ("plain", "z")] {
        good(&dev, &SHOP.replace("shop", table)).await;
        must(open(&dev, table).await.1.run(&format!("MSET b 1 c 1 d 1 e 1 f 1 {moving} 1")).await);
        cursors.push(cursor(&must(page(&dev, table, "values=true").await)));
    }
    let checks = must(page(&dev, "shop", "check=true&prefix=a:%7Bz%7D").await)["checks"].to_string();
    let commit = |checks: &str, key: &str| {
        format!(
            r#"{{"checks": {checks}, "mutations": [{{"op": "increment", "table": "shop", "key": "{key}"}}, {{"op": "increment", "table": "plain", "key": "x"}}]}}"#
        )
    };
    let writes = [
        ("tables/shop/increment/n:%7B1%7D", String::new()),
        (
            "tables/shop/batch",
            r#"{"mutations": [{"op": "increment", "key": "n:{2}"}, {"op": "increment", "key": "n:{y}"}]}"#
                .to_owned(),
        ),
        ("commit", commit("[]", "n:{3}")),
        ("commit", commit(&checks, "n")),
    ];
    let created_ms = undb_runtime::Clock::real().now_ms();
    let send = |dev: &Dev, id: &str, count: usize| -> Vec<String> {
        writes[..count].iter().map(|(path, json)| write_once(dev, path, json, (id, created_ms))).collect()
    };
    let counters = async |dev: &Dev| {
        must(open(dev, "shop").await.1.query::<Vec<u64>>("MGET n:{1} n:{2} n:{y} n:{3} n").await)
    };
    let first = send(&dev, "first", 4);

    let dev = start(dir.path(), false, Some(dev));
    for table in ["shop", "plain"] {
        await_conversion(&dev, table).await;
        let (table, _) = open(&dev, table).await;
        eventually("the route", async || table.key_fence_ms().ok_or("none".to_owned())).await;
    }
    assert_eq!(send(&dev, "first", 4), first);
    assert_eq!(counters(&dev).await, [1; 5]);
    assert_eq!(send(&dev, "second", 3), send(&dev, "second", 3));
    assert_eq!(counters(&dev).await, [2, 2, 2, 2, 1]);

    let refused = page(&dev, "shop", &cursors[0]).await.expect_err("a key has moved behind it").to_string();
    assert!(refused.contains("start again"), "{refused}");
    assert_eq!(must(page(&dev, "plain", &cursors[1]).await)["records"][0]["key"], "d");
    let again = must(page(&dev, "shop", "values=true").await);
    assert_eq!(again["records"][0]["key"], "a:{z}");
    assert_eq!(must(page(&dev, "shop", &cursor(&again)).await)["records"][0]["key"], "c");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_policy_that_grants_a_tag_is_reported_and_then_compares_names() {
    const TOKEN: &str = "the-token-of-all-applications";
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).expect("writable");
        dir.path().join(name).display().to_string()
    };
    let (clients, admin) = (file("clients", TOKEN), file("admin", "the-token-of-the-administrators"));
    let (data, flags) = (dir.path().join("data"), ["--token-file", &clients, "--admin-token-file", &admin]);
    let as_admin = |line: &str| format!("{line} --token-file {admin}");
    let log_in = async |dev: &Dev, token: &str| {
        let address = format!(":{token}@{}", dev.resp);
        eventually("a login", async || {
            RedisClient::connect(&address, "shop").await.map_err(|error| error.to_string())
        })
        .await
    };

    let dev = start_with(&data, true, None, &flags);
    for line in
        [SHOP, &format!("apply -f {}", file("policy.yaml", POLICY)), "access add-user ann --tenant shop"]
    {
        good(&dev, &as_admin(line)).await;
    }
    let ann = dev.good(&["access", "token", "ann", "--token-file", &admin]).trim().to_owned();
    must(log_in(&dev, TOKEN).await.run("MSET bob/notes/{ann/1} private ann/{cart} apples").await);

    // The survey of a new table can have ended before those writes, and a new proxy repeats it.
    let dev = start_with(&data, true, Some(dev), &flags);
    await_words(&dev, &as_admin("status"), |said| said.contains("policy by-tag")).await;

    let dev = start_with(&data, false, Some(dev), &flags);
    let redis = log_in(&dev, &ann).await;
    eventually("her own key", async || redis.run("GET ann/{cart}").await.map_err(|error| error.to_string()))
        .await;
    assert_eq!(must(redis.query::<String>("GET ann/{cart}").await), "apples");
    for line in ["GET bob/notes/{ann/1}", "SET bob/orders/{ann/} 1"] {
        let refused = redis.run(line).await.expect_err("the name is outside her prefix").to_string();
        assert!(refused.to_uppercase().contains("NOPERM"), "{line}: {refused}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_conversion_continues_after_each_kill() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut dev = start(dir.path(), true, None);
    good(&dev, SHOP).await;
    let expected = fill(&open(&dev, "shop").await.1, 3000).await;
    let (mut left, mut kills) = (usize::MAX, 0);
    while left > 0 {
        dev = start(dir.path(), false, Some(dev));
        let (shop, redis) = open(&dev, "shop").await;
        let sample =
            expected.iter().rev().take(40).map(|(key, value)| (key.clone(), value.clone())).collect();
        assert_values(&redis, &sample).await;
        let before = tagged_records(&shop).await;
        // A scan moves records too, so the process is killed in the middle of that work.
        let scans = async {
            loop {
                let _refused = shop.count(Span::All).await;
            }
        };
        let progress = async {
            while left > 0 && left >= before {
                left = tagged_records(&shop).await;
            }
        };
        tokio::select! { () = scans => {}, () = progress => {} }
        kills += 1;
    }
    dev = start(dir.path(), false, Some(dev));
    await_conversion(&dev, "shop").await;
    assert!(kills > 2, "only {kills} kills");
    must(open(&dev, "shop").await.1.expect_values("afterwards", &expected).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn linked_tables_are_converted_while_both_sites_are_used() {
    let dir = tempfile::tempdir().expect("a directory");
    let dirs = ["east", "west"].map(|site| dir.path().join(site));
    let [east, west] = dirs.each_ref().map(|dir| start(dir, true, None));
    let mut expected = Vec::new();
    for (table, mode) in [("standby", ""), ("active", " --active")] {
        good(&east, &SHOP.replace("shop", table)).await;
        expected.push(fill(&open(&east, table).await.1, 300).await);
        good(&east, &format!("link add {table} --to {}{mode}", west.api)).await;
    }
    let east = start(&dirs[0], false, Some(east));
    let west = start(&dirs[1], false, Some(west));
    let (standby, active) = (open(&west, "standby").await.1, open(&west, "active").await.1);
    must(standby.run("READONLY any").await);
    let (primary, is_done) = (open(&east, "active").await.1, Cell::new(false));
    let convert = async {
        for (site, table) in [(&east, "standby"), (&east, "active"), (&west, "standby"), (&west, "active")] {
            await_conversion(site, table).await;
        }
        is_done.set(true);
    };
    // These sites serve only reads of strings themselves.
    let read_strings = async |redis: &RedisClient| {
        for n in (0..300).cycle().take_while(|_| !is_done.get()) {
            assert_eq!(must(redis.query::<u32>(&format!("GET user:{{{n}}}:name")).await), n);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::join!(
        convert,
        read_strings(&standby),
        read_strings(&active),
        write_until(&primary, "a", &is_done)
    );
    assert_values(&open(&east, "standby").await.1, &expected[0]).await;
    assert_values(&primary, &expected[1]).await;
    for table in ["standby", "active"] {
        assert_eq!(tagged_records(&open(&west, table).await.0).await, 0);
        good(&east, &format!("link verify {table}")).await;
    }
}
