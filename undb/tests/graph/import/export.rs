//! `undb export` and back, with `undb create table` and `undb cypher`, on the cluster that the graph tests share.

use crate::graph::world;
use crate::harness::{self, Ran, until};
use crate::import_redis::redis_server::{RedisServer, call, content, keys_of_every_type, run};
use redis::Value;
use std::collections::BTreeSet;
use std::path::Path;

const EXPIRY: &str = "4102444800000";

fn proxy(table: &str) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{}", world::dev().resp)).expect("a valid URL");
    let mut connection = client.get_connection().expect("the proxy");
    until("the proxy knows the table", || call(&mut connection, &["SELECT", table]) == Value::Okay);
    connection
}

/// Returns the content and the expiry of each key.
fn redis_state(mut call: impl FnMut(&[&str]) -> Value) -> Vec<(String, Vec<String>, Value)> {
    let keys: BTreeSet<String> = redis::from_redis_value(call(&["KEYS", "*"])).expect("names");
    let state = |key: String| (key.clone(), content(&key, &mut call), call(&["PEXPIRETIME", &key]));
    keys.into_iter().map(state).collect()
}

/// Returns the records with a prefix, without their versions.
fn records(table: &str, prefix: &str) -> Vec<serde_json::Value> {
    let lines = world::dev().good(&["kv", "scan", "--json", "--table", table, "--prefix", prefix]);
    let parse = |line: &str| {
        let mut record: serde_json::Value = serde_json::from_str(line).expect("JSON");
        record["version"].take();
        record
    };
    lines.lines().map(parse).collect()
}

#[test]
fn records_and_redis_values_come_back_equal_from_each_format() {
    let (dev, dir) = (world::dev(), tempfile::tempdir().expect("temp dir"));
    let path = |name: &str| dir.path().join(name).display().to_string();
    for table in ["export-source", "export-jsonl", "export-csv", "export-rdb"] {
        let ran = harness::undb(&["--endpoint", &dev.api, "create", "table", table, "--split-keys", "m"]);
        assert_eq!(ran.code, 0, "{ran}");
    }
    assert_eq!(dev.run(&["create", "table", "export-source", "--ttl", "1s"]).code, 7);
    let mut source = proxy("export-source");
    let [small, medium, large] = [4, 150, 1500].map(keys_of_every_type);
    // Each entry of a stream takes a command, so the stream with pages is shorter than the other values.
    let paged = large.lines().filter(|line| !line.starts_with('X'));
    let commands = small.lines().chain(paged).chain(medium.lines().filter(|line| line.starts_with('X')));
    run(&mut source, &commands.collect::<Vec<_>>().join("\n"));
    run(
        &mut source,
        "HSET cart:{7} a =1\nSET {7}:name 007\nXADD empty MAXLEN 0 1-1 a b\nSETRANGE sparse 200000 x\nSETBIT sparse 3000000 0",
    );
    // This list is larger than one batch.
    for letter in ["a", "b", "c"] {
        call(&mut source, &["RPUSH", "large", &letter.repeat(1400 << 10), letter]);
    }
    for key in ["string:4", "hash:4", "hash:1500", "zset:1500", "cart:{7}"] {
        run(&mut source, &format!("PEXPIREAT {key} {EXPIRY}"));
    }
    let expected = redis_state(|words| call(&mut source, words));
    let export = |args: &[&str]| dev.run(&[&["export", "--table", "export-source"], args].concat());
    for format in ["jsonl", "csv", "rdb"] {
        let (file, table) = (path(&format!("all.{format}")), format!("export-{format}"));
        let ran = export(&[&file]);
        assert!(ran.code == 0 && ran.says("19 keys exported") && ran.says("from one snapshot"), "{ran}");
        let live = export(&["--allow-inconsistent", "--format", format]);
        assert!(live.code == 0 && live.stderr.contains("19 keys exported"), "{}", live.stderr);
        dev.good(&["import", "--table", &table, &file]);
        let mut copy = proxy(&table);
        assert!(redis_state(|words| call(&mut copy, words)) == expected, "{format}");
    }
    if let Some(mut server) = RedisServer::start(&["--enable-debug-command", "yes"]) {
        std::fs::copy(path("all.rdb"), server.save()).expect("copied");
        server.run("DEBUG RELOAD NOSAVE");
        assert!(redis_state(|words| server.call(words)) == expected);
    }
    assert!(export(&["--prefix", "cart:"]).says("1 key exported"));
    assert_eq!(export(&[&path("all.csv")]).code, 11);

    // These are the keys `raw\xff`, with the sort key `\x00`, and `raw\xfe`.
    dev.good(&[
        "kv",
        "put",
        "--table",
        "export-source",
        "--base64",
        "cmF3/w==",
        "--sort-key",
        "AA==",
        "/w0K",
        "--ttl",
        "1h",
    ]);
    dev.good(&["kv", "put", "--table", "export-source", "--base64", "cmF3/g==", "AP8="]);
    dev.good(&["kv", "put", "--table", "export-source", "raw", "--sort-key", "=1", ""]);
    let raw = records("export-source", "raw");
    assert_eq!(raw.len(), 3);
    for format in ["jsonl", "csv"] {
        let (piped, table) =
            (export(&["--prefix", "raw", "--format", format]).stdout, format!("export-{format}"));
        let ran = dev.run_fed(&["import", "--table", &table, "--rejected", &path("rejected"), "-"], &piped);
        assert!(ran.code == 0 && records(&table, "raw") == raw, "{format}: {ran}");
    }
    let refused = export(&["--prefix", "raw", &path("raw.rdb")]);
    assert!(refused.code == 6 && refused.says("has a sort key"), "{refused}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 3, "no file is left");
    let partial = export(&["--prefix", "raw", "--allow-partial", &path("raw.rdb")]);
    assert!(partial.code == 10 && partial.says("2 omissions"), "{partial}");
    dev.good(&["import", "--table", "export-rdb", &path("raw.rdb")]);
    assert_eq!(records("export-rdb", "raw"), raw[1..2]);

    // A bulk load finds the record in the last shard before it loads the first.
    dev.good(&["create", "table", "export-bulk", "--split-keys", "m"]);
    dev.good(&["kv", "put", "--table", "export-bulk", "z", "theirs"]);
    let bulk = dev.run_fed(
        &["import", "--bulk", "--table", "export-bulk", "--key", "id", "--sort-dir", &path(""), "-"],
        b"id\na\nn\n",
    );
    assert!(bulk.code == 6 && bulk.says("not empty") && bulk.says("loaded no shard"), "{bulk}");
    assert_eq!(records("export-bulk", "a").len(), 0);
}

fn cypher(table: &str, args: &[&str]) -> Ran {
    harness::undb(&[&["cypher", "--graph-proxy", &world::dev().graph_http, "--table", table], args].concat())
}

#[test]
fn cypher_reports_a_port_that_is_not_a_graph_proxy_as_unavailable() {
    let dev = world::dev();
    for address in [&dev.resp, &dev.http, &dev.api, &dev.bolt] {
        let ran = harness::undb(&["cypher", "--graph-proxy", address.as_str(), "RETURN 1"]);
        assert!(ran.code == 3 && ran.says("the HTTP address of a graph proxy"), "{address}: {ran}");
    }
}

fn exported_graph(table: &str, file: &Path) -> BTreeSet<String> {
    world::dev().good(&["export", "graph", "--table", table, &file.display().to_string()]);
    std::fs::read_to_string(file).expect("written").lines().map(str::to_owned).collect()
}

#[test]
fn a_graph_comes_back_equal_and_generates_other_ids() {
    let (dev, dir) = (world::dev(), tempfile::tempdir().expect("temp dir"));
    dev.good(&["create", "table", "export-graph", "--shards", "2"]);
    let create = "CREATE (a:P:Q {name: $name, born: date('1815-12-10'), empty: '', list: [1.0, 2.5]})-[:K {w: 1}]->(b:P {name: 2}), \
                  (a)-[:K]->(b), (b)-[:K]->(b), ()";
    until("the proxy knows the table", || cypher("export-graph", &["RETURN 1"]).code == 0);
    for statement in [
        create,
        "CREATE CONSTRAINT names FOR (p:P) REQUIRE p.name IS UNIQUE",
        "CREATE INDEX dates FOR (q:Q) ON (q.born)",
    ] {
        let ran = cypher("export-graph", &["--param", "name=Ada\u{1b}", statement]);
        assert_eq!(ran.code, 0, "{ran}");
    }
    let file = dir.path().join("graph.jsonl");
    let lines = exported_graph("export-graph", &file);
    assert_eq!(lines.len(), 2 + 3 + 3 + 1, "{lines:?}");
    let live = dev.good(&["export", "graph", "--allow-inconsistent", "--table", "export-graph"]);
    assert_eq!(live.lines().map(str::to_owned).collect::<BTreeSet<_>>(), lines);
    let import = |flags: &[&str]| {
        dev.run(
            &[&["import", "graph", "--table", "export-graph-copy", &file.display().to_string()], flags]
                .concat(),
        )
    };
    for (flags, code) in [(&["--create-table", "--shards", "2"][..], 0), (&[], 6), (&["--replace"], 0)] {
        let ran = import(flags);
        assert_eq!(ran.code, code, "{flags:?}: {ran}");
    }
    assert_eq!(exported_graph("export-graph-copy", &dir.path().join("copy.jsonl")), lines);
    until("the proxy knows the copy", || cypher("export-graph-copy", &["RETURN 1"]).code == 0);
    assert_eq!(cypher("export-graph-copy", &["CREATE (), (), ()"]).code, 0);
    assert_eq!(cypher("export-graph-copy", &["MATCH (n) RETURN count(n) AS n"]).text(), "n\n6\n");
    assert_eq!(cypher("export-graph-copy", &["MATCH (q:Q) RETURN q.name"]).text(), "q.name\nAda\\x1b\n");
    assert_eq!(cypher("export-graph-copy", &["CREATE (:P {name: 2})"]).code, 6);

    let text = std::fs::read_to_string(&file).expect("written");
    std::fs::write(&file, text.replace("{\"end\":{}}\n", "")).expect("written");
    assert!(import(&["--replace"]).says("is incomplete"));
}

#[test]
fn an_export_is_refused_by_an_emptied_graph_whose_proxy_still_holds_ids() {
    let (dev, dir) = (world::dev(), tempfile::tempdir().expect("temp dir"));
    let run = |table: &str, statement: &str| {
        let ran = cypher(table, &[statement]);
        assert_eq!(ran.code, 0, "{ran}");
        ran.text()
    };
    for (table, statement) in [
        ("ids-source", "CREATE (:Customer)-[:PLACED]->(:Order)"),
        ("ids-emptied", "CREATE (:Trial)"),
        ("ids-indexed", "CREATE INDEX names FOR (c:Customer) ON (c.name)"),
    ] {
        dev.good(&["create", "table", table, "--shards", "1"]);
        until("the proxy knows the table", || cypher(table, &["RETURN 1"]).code == 0);
        run(table, statement);
    }
    run("ids-emptied", "MATCH (n) DETACH DELETE n");
    let file = dir.path().join("graph.jsonl");
    exported_graph("ids-source", &file);
    let import = |table: &str| dev.run(&["import", "graph", "--table", table, &file.display().to_string()]);

    let refused = import("ids-emptied");
    assert!(refused.code == 6 && refused.says("has generated IDs") && refused.says("new table"), "{refused}");
    assert_eq!(run("ids-emptied", "MATCH (n) RETURN count(n) AS n"), "n\n0\n");

    // A graph that has only a schema has generated no IDs.
    let accepted = import("ids-indexed");
    assert_eq!(accepted.code, 0, "{accepted}");
    run("ids-indexed", "MATCH (c:Customer), (o:Order) CREATE (c)-[:LIKES]->(o)");
    assert_eq!(run("ids-indexed", "MATCH ()-[r]->() RETURN count(DISTINCT id(r)) AS n"), "n\n2\n");
}
