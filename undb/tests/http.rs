//! The HTTP writes that need a real shard: increments and batches, with their idempotency keys.

use crate::harness::Dev;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;

/// Sends a request such as `GET default/kv/k`, and returns the status, the head and the body.
fn send(dev: &Dev, line: &str, headers: &str, body: &str) -> (u16, String, Value) {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let mut stream = TcpStream::connect(&dev.http).expect("connected");
    write!(stream, "{method} /v1/tables/{path} HTTP/1.1\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n{body}", body.len()).expect("sent");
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
        (json!([{"op": "delete", "key": "a"}, {"op": "delete", "key": "z"}]), "same hash tag"),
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
        records[0]["expire_at_ms"] != 0 && records[0]["expire_at_ms"] == records[1]["expire_at_ms"],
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
