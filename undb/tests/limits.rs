//! Quotas and stale reads as a user meets them: the tool, Redis and HTTP.

use crate::harness::{Dev, until};
use std::io::{Read, Write};

fn apply(dev: &Dev, quota: &str) {
    let yaml = format!(
        "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {{name: default}}\nspec: {{quota: {quota}}}\n"
    );
    let ran = dev.run_fed(&["apply", "-f", "-"], yaml.as_bytes());
    assert_eq!(ran.code, 0, "{}", ran.stderr);
}

/// All that is answered until the other side closes.
fn talk(address: &str, words: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).expect("it listens");
    stream.write_all(words.as_bytes()).expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("text");
    answer
}

#[test]
fn a_quota_refuses_says_why_and_ends_when_it_is_taken_away() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let http = |line: &str| {
        talk(&dev.http, &format!("{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"))
    };
    let large = "x".repeat(100_000);
    dev.good(&["kv", "put", "large", &large]);
    dev.good(&["kv", "put", "small", "v"]);
    assert_eq!(dev.good(&["kv", "get", "small", "--stale-ms", "0"]), "v");
    assert_eq!(talk(&dev.resp, "READONLY 0\r\nGET small\r\nQUIT\r\n"), "+OK\r\n$1\r\nv\r\n+OK\r\n");
    assert!(http("GET /v1/tables/default/kv/small?stale_ms=0").ends_with("\r\n\r\nv"));

    until("the hot key's name", || {
        talk(&dev.resp, &("GET small\r\n".repeat(1000) + "QUIT\r\n"));
        dev.run(&["status"]).text().contains("table default: the hot key `small` gets")
    });

    dev.good(&["allow", "quota_below_use", "--table", "default", "--reason", "to see it full"]);
    apply(&dev, "{bytes: 50k}");
    until("a refused put", || dev.run(&["kv", "put", "more", "v"]).stderr.contains("reached its quota"));
    assert!(dev.good(&["describe", "table", "default"]).contains("state: Full"));
    assert!(dev.run(&["status"]).text().contains("table default: it has reached its quota"));
    assert!(http("PUT /v1/tables/default/kv/more").starts_with("HTTP/1.1 507"));
    dev.good(&["kv", "del", "small"]);

    apply(&dev, "{bytes: null, bytesPerSecond: 100}");
    let mut answer = String::new();
    until("a refused get", || {
        answer = http("GET /v1/tables/default/kv/large");
        answer.starts_with("HTTP/1.1 429")
    });
    assert!(answer.contains("retry-after: "), "{answer}");
    assert!(
        talk(&dev.resp, "GET large\r\nQUIT\r\n")
            .starts_with("-QUOTA_EXCEEDED the table is at its quota of 100 bytes")
    );

    apply(&dev, "null");
    until("a put that passes", || dev.run(&["kv", "put", "more", "v"]).code == 0);
}
