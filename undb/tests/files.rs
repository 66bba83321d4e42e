//! Exports and imports report a replaced table, a truncated file, and what other tools cannot read.

use crate::harness::{Poll, command, must, shared, until};
use crate::import_redis::redis_server::{call, run};
use redis::Value;
use std::io::{Read, Write};
use std::process::{Child, Stdio};
use undb_graph::{GraphTable, Settings};
use undb_graph_model::{Vertex, VertexId};
use undb_sdk::Client;

/// Deletes a table, and creates another with its name.
pub async fn replace_table(client: Client, name: &str) {
    let old_id = must(client.table(name).await).id();
    must(client.delete_table(name).await);
    let poll = Poll::new("the route of the new table");
    while shared::create_table(&client, name, shared::hash_spec(1)).await.id() == old_id {
        must(poll.pause("the router has the old table").await);
    }
}

fn spawn(table: &str, args: &[&str]) -> Child {
    let mut command = command();
    command.args(args).args(["--table", table, "--endpoint", &shared::dev().api]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs")
}

fn redis_connection(address: &str, table: &str) -> redis::Connection {
    let client = redis::Client::open(format!("redis://{address}")).expect("a valid URL");
    let mut connection = client.get_connection().expect("the proxy");
    until("the proxy knows the table", || call(&mut connection, &["SELECT", table]) == Value::Okay);
    connection
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_a_replaced_table_is_complete_or_fails() {
    const TABLE: &str = "files-replaced";
    let graph = must(GraphTable::open(shared::table(TABLE, 1).await, Settings::default()).await);
    let vertex = |id| Vertex {
        id: VertexId::Int(id),
        labels: Default::default(),
        properties: [("text".into(), undb_graph_model::Value::Text("x".repeat(2000).into()))].into(),
    };
    must(graph.put_all(&(0..1500).map(vertex).collect::<Vec<_>>(), &[]).await);
    let commands: [&[&str]; 4] =
        [&["export"], &["export", "--format", "csv"], &["export", "graph"], &["kv", "scan"]];
    let readers = commands.map(|args| {
        let whole = shared::dev().good(&[args, &["--table", TABLE]].concat());
        let mut child = spawn(TABLE, args);
        // After its first output, the full pipe holds the command back.
        child.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("output");
        (args, child, whole.lines().count())
    });
    replace_table(shared::client().await, TABLE).await;
    for (args, child, line_count) in readers {
        let output = child.wait_with_output().expect("it ends");
        let text = String::from_utf8_lossy(&output.stdout);
        if output.status.success() {
            assert_eq!(text.lines().count(), line_count, "{args:?}");
        } else {
            assert!(!text.contains(r#"{"end":"#), "{args:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_into_a_replaced_table_fails() {
    const TABLE: &str = "files-import";
    shared::table(TABLE, 1).await;
    let dir = tempfile::tempdir().expect("temp dir");
    let rejected = dir.path().join("rejected").display().to_string();
    let mut child =
        spawn(TABLE, &["import", "--key", "id", "--format", "jsonl", "--rejected", &rejected, "-"]);
    let rows: String = (0..1200).map(|n| format!("{{\"id\":\"k{n}\"}}\n")).collect();
    let has_rows = || shared::dev().run(&["kv", "get", "--table", TABLE, "k0"]).code == 0;
    let mut stdin = child.stdin.take().expect("piped");
    stdin.write_all(rows.as_bytes()).expect("the import reads");
    until("the first batch is written", has_rows);
    replace_table(shared::client().await, TABLE).await;
    until("the import stops, or reaches the new table", || {
        stdin.write_all(rows.as_bytes()).is_err() || has_rows()
    });
    drop(stdin);
    let output = child.wait_with_output().expect("it ends");
    assert!(!output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_export_is_not_imported_as_complete() {
    let (dev, dir) = (shared::dev(), tempfile::tempdir().expect("temp dir"));
    let (source, _target) = tokio::join!(shared::table("files-whole", 1), shared::table("files-cut", 1));
    let export = |format| dev.run(&["export", "--table", "files-whole", "--format", format]).stdout;
    let import = |format: &str, content: &[u8], flags: &[&str]| {
        let file = dir.path().join(format!("cut.{format}")).display().to_string();
        std::fs::write(&file, content).expect("written");
        dev.run(&[&["import", "--table", "files-cut", &file], flags].concat())
    };
    must(source.put("photo", vec![0xff_u8, 0xd8]).await);
    for format in ["csv", "jsonl", "rdb"] {
        let whole = export(format);
        let ran = import(format, &whole[..whole.len() - "value\n".len()], &[]);
        assert_eq!(ran.code, 6, "{format}: {ran}");
    }
    must(source.put("second", "two\nlines").await);
    must(source.put("third", "").await);
    for format in ["csv", "jsonl"] {
        let whole = export(format);
        let ends = (1..whole.len()).filter(|len| whole[len - 1] == b'\n');
        for len in ends {
            let ran = import(format, &whole[..len], &[]);
            assert_eq!(ran.code, 6, "{format}, {len} bytes: {ran}");
        }
    }
    let [csv, jsonl] = ["csv", "jsonl"].map(export);
    let first_line = jsonl.split_inclusive(|byte| *byte == b'\n').next().expect("a line");
    for incomplete in [&jsonl[first_line.len()..], &[first_line, &jsonl].concat()] {
        let ran = import("jsonl", incomplete, &[]);
        assert!(ran.code == 6 && ran.says("--allow-incomplete"), "{ran}");
    }
    for key in ["photo", "second", "third"] {
        must(source.delete(key).await);
    }
    let fields: String = (0..1500).map(|n| format!(" field{n} {n:040}")).collect();
    run(&mut redis_connection(&dev.resp, "files-whole"), &format!("HSET large{fields}"));
    let whole = export("jsonl");
    let cut: Vec<&[u8]> = whole.split_inclusive(|byte| *byte == b'\n').take(3).collect();
    for flags in [&["--allow-incomplete"][..], &["--allow-incomplete", "--bulk"]] {
        let ran = import("jsonl", &cut.concat(), flags);
        assert!(ran.code != 0 && ran.says("Redis value `large`"), "{ran}");
    }
    assert_eq!(dev.good(&["kv", "scan", "--count", "--table", "files-cut"]).trim(), "0");
    let ran = import("jsonl", &whole, &["--bulk"]);
    assert_eq!(ran.code, 0, "{ran}");

    // Exports can be concatenated, also with those of earlier releases, which have no marks.
    let old_csv = b"key,sort_key,value,expire_at_ms,kind,base64\n\"old\",,\"v\",,0,\n";
    for (format, content, flags) in [
        ("csv", [&csv[..], old_csv, &csv].concat(), &[][..]),
        ("jsonl", [&jsonl[..], b"{\"key\":\"old\",\"value\":\"v\",\"version\":1}\n", &jsonl].concat(), &[]),
        ("jsonl", first_line.to_vec(), &["--allow-incomplete"]),
    ] {
        let ran = import(format, &content, flags);
        assert_eq!(ran.code, 0, "{format}: {ran}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_refuses_streams_that_depend_on_the_server() {
    const TABLE: &str = "files-notes";
    const PADDED: &[u8] = b"xxx\x00\xff\xff";
    const COMPACT: &[u8] = b"xxx\x7f\xff";
    shared::table(TABLE, 1).await;
    let dev = shared::dev();
    let mut redis = redis_connection(&dev.resp, TABLE);
    for (key, len) in [("shorter", 16_377), ("events", 16_378), ("longer", 16_379)] {
        run(&mut redis, &format!("XADD {key} 1-1 body {}", "x".repeat(len)));
    }
    let export = |flags: &[&str]| dev.run(&[&["export", "--table", TABLE, "--format"], flags].concat());
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    let ran = export(&["rdb"]);
    assert!(ran.code == 6 && ran.says("`events`") && ran.says("--stream-encoding compact"), "{}", ran.stderr);
    assert!(!has(&ran.stdout, PADDED));
    for (form, bytes) in [("padded", PADDED), ("compact", COMPACT)] {
        let ran = export(&["rdb", "--stream-encoding", form]);
        assert!(ran.code == 0 && has(&ran.stdout, bytes), "{form}: {}", ran.stderr);
    }

    let config = undb_proxy::Config {
        resp: "127.0.0.1:0".into(),
        http: "127.0.0.1:0".into(),
        endpoints: vec![dev.api.clone()],
        tables: vec![TABLE.into()],
        dump_stream_encoding: Some(undb_proxy::DumpStreamEncoding::Compact),
        ..Default::default()
    };
    let proxy = must(undb_proxy::start(config, Default::default(), crate::harness::store::shutdown()).await);
    let refusal = redis::cmd("DUMP").arg("events").exec(&mut redis).expect_err("no encoding is named");
    assert!(refusal.to_string().contains("dump_stream_encoding"), "{refusal}");
    let reply = call(&mut redis_connection(&proxy.resp, TABLE), &["DUMP", "events"]);
    let payload: Vec<u8> = redis::from_redis_value(reply).expect("a payload");
    assert!(has(&payload, COMPACT));
    assert_eq!(call(&mut redis, &[&b"RESTORE"[..], b"copy", b"0", &payload, b"REPLACE"]), Value::Okay);
}
