//! The HTTP writes that need a real shard: increments, batches and transactions, with their idempotency keys.

use crate::harness::Dev;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

/// Sends a request such as `GET default/kv/k` or `POST /v1/commit`, and returns the status, the head and the body.
fn send(dev: &Dev, line: &str, headers: &str, body: &str) -> (u16, String, Value) {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/v1/tables/{path}") };
    let mut stream = TcpStream::connect(&dev.http).expect("connected");
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}",
        body.len()
    )
    .expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (
        head[9..12].parse().expect("a status"),
        head.into(),
        serde_json::from_str(body).unwrap_or_else(|_| body.into()),
    )
}

fn ask(dev: &Dev, line: &str) -> (u16, Value) {
    let (status, _, body) = send(dev, line, "", "");
    (status, body)
}

fn batch(dev: &Dev, table: &str, mutations: Value) -> (u16, Value) {
    let (status, _, body) =
        send(dev, &format!("POST {table}/batch"), "", &json!({"mutations": mutations}).to_string());
    (status, body)
}

#[test]
fn increments_batches_ttls_and_binary_keys() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    increments(&dev);
    batches(&dev);
    ttls(&dev);
    binary_keys(&dev);
    transfers(&dev);
    phantoms(&dev);
    commits_of_redis_values(&dev);
}

fn increments(dev: &Dev) {
    assert_eq!(ask(dev, "POST default/increment/n?by=-2&initial=10").1["value"], 8);
    let now_ms = undb_runtime::Clock::real().now_ms();
    let once = format!("idempotency-key: order-1\r\nidempotency-created-ms: {now_ms}\r\n");
    assert_eq!([(); 2].map(|()| send(dev, "POST default/increment/n", &once, "").2["value"].take()), [9, 9]);
    for (headers, body, status, code) in [
        ("idempotency-key: order-2\r\n", "", 400, "INVALID_ARGUMENT"),
        ("idempotency-key: order-2\r\nidempotency-created-ms: 1800000\r\n", "", 409, "TOO_OLD"),
        ("if-match: *\r\n", "", 400, "INVALID_ARGUMENT"),
        ("", r#"{"by": 5}"#, 400, "INVALID_ARGUMENT"),
    ] {
        let (found, _, error) = send(dev, "POST default/increment/n", headers, body);
        assert_eq!((found, &error["code"]), (status, &json!(code)), "{headers}{body}");
    }
    assert_eq!(ask(dev, "POST default/increment/n?by=9223372036854775807").1["code"], "OVERFLOW");
    assert_eq!(ask(dev, "GET default/kv/n").1, 9);
}

fn batches(dev: &Dev) {
    let table = "{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: two}, spec: {replication: {factor: 1}, partitioning: {type: range, splitKeys: [m]}}}";
    assert_eq!(dev.run_fed(&["apply", "-f", "-"], table.as_bytes()).code, 0);
    let mutations = json!([{"op": "put", "key": "a{u}", "value": "Ada", "if_exists": false}, {"op": "increment", "key": "z{u}", "by": 2}]);
    let (status, applied) = batch(dev, "two", mutations.clone());
    assert_eq!((status, &applied["results"][1]["value"]), (200, &json!(2)), "{applied}");
    let (status, failed) = batch(dev, "two", mutations);
    assert_eq!(
        (status, &failed["failed_index"], &failed["current_version"]),
        (412, &json!(0), &applied["results"][0]["version"])
    );
    assert_eq!(
        (ask(dev, "GET two/kv/a%7Bu%7D").1, ask(dev, "GET two/kv/z%7Bu%7D").1),
        (json!("Ada"), json!(2))
    );

    for (mutations, expected) in [
        (json!([{"op": "delete", "key": "a"}, {"op": "put", "key": "a"}]), "mutations[1]: a put needs value"),
        (json!([{"op": "delete", "key": "a", "if_exists": true, "if_version": 1}]), "only one of"),
        (json!([{"op": "delete", "key": "a", "if_match": 1}]), "unknown field `if_match`"),
        (json!([{"op": "increment", "key": "a", "value": "5"}]), "only a put takes a value"),
        (json!([{"op": "delete", "key_base64": "?"}]), "key_base64 is not valid base64"),
    ] {
        let (status, error) = batch(dev, "two", mutations);
        assert!(status == 400 && error["message"].to_string().contains(expected), "{status}: {error}");
    }
}

fn ttls(dev: &Dev) {
    let expires =
        |key: &str| !send(dev, &format!("GET default/kv/{key}"), "", "").1.contains("x-undb-expire-at-ms: 0");
    assert_eq!((ask(dev, "PUT default/ttl/n?ttl=1h").0, expires("n")), (204, true));
    assert_eq!([(); 2].map(|()| (ask(dev, "DELETE default/ttl/n").0, expires("n"))), [(204, false); 2]);
    assert_eq!(
        ["PUT default/ttl/x?ttl=1h", "DELETE default/ttl/x", "PUT default/ttl/n"]
            .map(|line| ask(dev, line).0),
        [404, 404, 400]
    );

    let mut redis = redis::Client::open(format!("redis://{}", dev.resp))
        .and_then(|client| client.get_connection())
        .expect("connected");
    redis::cmd("HSET").arg(&["h", "field", "value"]).exec(&mut redis).expect("a hash");
    assert_eq!(
        batch(dev, "default", json!([{"op": "expire", "key": "h", "ttl_ms": 1000}])).1["code"],
        "WRONG_KIND"
    );
    assert_eq!(ask(dev, "PUT default/ttl/h?ttl=1h").0, 204);
    let records = ask(dev, "GET default/scan?prefix=h").1["records"].take();
    assert!(
        records[0]["expire_at_ms"] != 0 && records[0]["type"] == "hash" && records[1].is_null(),
        "{records}"
    );
}

fn binary_keys(dev: &Dev) {
    assert_eq!(send(dev, "PUT default/kv/%FF%00%2F%FE", "", "binary").0, 204);
    for path in ["kv/%FF%00/%FE", "kv/_wAv_g?key_encoding=base64", "kv/%2FwAv%2Fg%3D%3D?key_encoding=base64"]
    {
        assert_eq!(ask(dev, &format!("GET default/{path}")).1, "binary", "{path}");
    }
    let records = ask(dev, "GET default/scan?prefix_base64=_w&values=false").1["records"].take();
    assert_eq!(
        (&records[0]["key"], &records[0]["value"], &records[0]["value_len"]),
        (&json!("/wAv/g=="), &Value::Null, &json!(6))
    );
    assert_eq!(
        batch(dev, "default", json!([{"op": "delete", "key_base64": "/wAv/g=="}])).1["results"][0]["existed"],
        true
    );
}

fn check_of(dev: &Dev, table: &str, key: &str) -> Value {
    let (_, head, _) = send(dev, &format!("GET {table}/kv/{key}?check=true"), "", "");
    head.lines().find_map(|line| line.strip_prefix("x-undb-check: ")).expect("a check").into()
}

fn commit(dev: &Dev, headers: &str, body: &Value) -> (u16, Value) {
    let (status, _, body) = send(dev, "POST /v1/commit", headers, &body.to_string());
    (status, body)
}

/// It uses the table `two`, which is split at `m`.
fn transfers(dev: &Dev) {
    assert_eq!(send(dev, "PUT two/kv/ada", "", "10").0, 204);
    let transfer = json!({
        "checks": [check_of(dev, "two", "ada"), check_of(dev, "two", "zoe%7Bz%7D")],
        "mutations": [
            {"table": "two", "op": "put", "key": "zoe{z}", "value": "3", "content_type": "application/json"},
            {"table": "default", "op": "increment", "key": "transfers"},
            {"table": "two", "op": "put", "key": "ada", "value": "7"},
        ],
        "return_results": true,
    });
    let once = format!(
        "idempotency-key: transfer\r\nidempotency-created-ms: {}\r\n",
        undb_runtime::Clock::real().now_ms()
    );
    let first = commit(dev, &once, &transfer);
    assert_eq!((first.0, &first.1["results"][1]["value"]), (200, &json!(1)), "{first:?}");
    assert_eq!(commit(dev, &once, &transfer), first, "a repetition is no conflict");
    let (status, conflict) = commit(dev, "", &transfer);
    assert_eq!((status, &conflict["code"]), (409, &json!("CONFLICT")));
    let conditional = json!({"checks": [], "mutations": [
        {"table": "two", "op": "delete", "key": "ada"},
        {"table": "default", "op": "check", "key": "transfers", "if_value": "2"},
    ]});
    let (status, failed) = commit(dev, "", &conditional);
    assert_eq!((status, &failed["failed_index"]), (412, &json!(1)));
    let (_, head, zoe) = send(dev, "GET two/kv/zoe%7Bz%7D", "", "");
    assert!(head.contains("content-type: application/json"), "{head}");
    assert_eq!([ask(dev, "GET two/kv/ada").1, zoe, ask(dev, "GET default/kv/transfers").1], [7, 3, 1]);

    let (status, foreign) = commit(dev, "", &json!({"checks": ["AQAAAAAAB2RlZmF1bHR5SBw7"]}));
    assert!(status == 400 && foreign["message"].to_string().contains("another cluster"), "{foreign}");
}

fn phantoms(dev: &Dev) {
    let checks_of = |query: &str| {
        let (mut checks, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = ask(dev, &format!("GET two/scan?check=true&{query}{cursor}")).1;
            checks.extend(page["checks"].as_array().expect("checks").clone());
            let Some(next) = page["cursor"].as_str() else { return checks };
            cursor = format!("&cursor={next}");
        }
    };
    for (query, inserted, status) in [
        ("prefix=seat:", "other", 200),
        ("prefix=seat:", "seat:1", 409),
        ("prefix=seat:", "seat:%7Bb%7D", 409),
        ("prefix=seat:%7Bc%7D", "seat:%7Bd%7D", 200),
        ("prefix=seat:%7Bc%7D", "seat:%7Bc%7D:1", 409),
    ] {
        let booking = json!({"checks": checks_of(query), "mutations": [{"table": "default", "op": "increment", "key": "booked"}]});
        assert_eq!(send(dev, &format!("PUT two/kv/{inserted}"), "", "taken").0, 204);
        assert_eq!(commit(dev, "", &booking).0, status, "{query}, then {inserted}");
    }
    assert_eq!(ask(dev, "GET default/kv/booked").1, 2);
}

/// It uses the hash `h`, which has one field.
fn commits_of_redis_values(dev: &Dev) {
    let with = |mutation: Value| json!({"checks": [], "mutations": [{"table": "two", "op": "increment", "key": "edits"}, mutation]});
    let records = || ask(dev, "GET default/scan?prefix=h").1["records"].as_array().expect("records").len();
    let expire = with(json!({"table": "default", "op": "expire", "key": "h", "ttl_ms": 1}));
    let refusal = commit(dev, "", &expire).1;
    assert_eq!((&refusal["code"], records()), (&json!("WRONG_KIND"), 1));
    assert!(refusal["message"].to_string().contains("with a Redis client"), "{refusal}");
    let put = with(json!({"table": "default", "op": "put", "key": "h", "value": "plain"}));
    let once = format!(
        "idempotency-key: put\r\nidempotency-created-ms: {}\r\n",
        undb_runtime::Clock::real().now_ms()
    );
    assert_eq!([(); 2].map(|()| commit(dev, &once, &put).0), [200; 2]);
    assert_eq!((records(), ask(dev, "GET two/kv/edits").1), (1, json!(1)));
}
