//! Quotas and stale reads as a user meets them: the tool, Redis and HTTP.

use crate::harness::shared::create_table;
use crate::harness::{Dev, RedisClient, Site, TempDev, connect, eventually, must, until};
use serde_json::json;
use std::io::{Read, Write};
use undb_sdk::{Commit, Mutation, Span};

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
    talk(&dev.resp, "SET by-http v\r\nXADD tasks 1 f job\r\nXGROUP CREATE tasks g 0\r\nQUIT\r\n");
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
    // Each replica learns separately that the table is full, and a new cluster still moves leaders.
    until("a refused HTTP put", || http("PUT /v1/tables/default/kv/more").starts_with("HTTP/1.1 507"));
    dev.good(&["kv", "del", "small"]);
    assert!(http("DELETE /v1/tables/default/kv/by-http").starts_with("HTTP/1.1 204"));
    let drain =
        "XREADGROUP GROUP g c STREAMS tasks >\r\nXACK tasks g 1\r\nXGROUP DESTROY tasks g\r\nQUIT\r\n";
    let drained = talk(&dev.resp, drain);
    assert!(drained.ends_with("\r\njob\r\n:1\r\n:1\r\n+OK\r\n"), "{drained}");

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

#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_full_table_accepts_large_removals_and_frees_a_deleted_collection() {
    let dev = must(TempDev::start().await);
    let client = connect(dev.endpoint()).await;
    let spec = json!({"partitioning": {"type": "hash", "shards": 2}, "quota": {"bytes": "16Mi"}});
    let table = create_table(&client, "full", spec).await;
    let redis = must(RedisClient::connect(dev.resp(), "full").await);
    let keys = undb_load::key_of_each_shard(&table, "key-");
    must(redis.run(&format!("MSET {} v range v", keys.join(" v "))).await);
    let members = |step: usize| (0..40_000).step_by(step).map(|n| format!(" {n:0>200}")).collect::<String>();
    must(redis.run(&format!("SADD set{}", members(1))).await);
    let push = format!("RPUSH backlog {}", "j".repeat(500_000));
    eventually("the table is full", async || match redis.run(&push).await {
        Err(error) if format!("{error:#}").contains("TABLE_FULL") => Ok(()),
        _ => Err("a push is not refused".to_owned()),
    })
    .await;

    // This rewrites nearly all pages of the set.
    assert_eq!(must(redis.query::<i64>(&format!("SREM set{}", members(5))).await), 8000);
    let commit =
        keys.iter().fold(Commit::new(), |commit, key| commit.write(&table, Mutation::delete(key.as_str())));
    must(commit.run().await);
    must(table.delete_range(Span::Within("range".into(), Default::default())).await);
    assert!(must(table.delete("backlog").await));
    assert_eq!(must(redis.query::<i64>("DBSIZE").await), 1);
    eventually("the collector has freed the list", async || {
        let count = table.reading_raw().count(Span::Within("backlog".into(), Default::default())).await;
        if matches!(count, Ok(0)) { Ok(()) } else { Err(format!("{count:?} pages")) }
    })
    .await;
    eventually("writes resume", async || redis.run(&push).await.map_err(|error| format!("{error:#}"))).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_standby_at_its_own_quota_receives_removals() {
    let dir = tempfile::tempdir().expect("temp dir");
    let start = |name| Dev::start_at(&dir.path().join(name), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let (east, west) = (start("east"), start("west"));
    let primary = must(Site::new("east", &east.api, &east.resp, dir.path()));
    let standby = must(Site::new("west", &west.api, &west.resp, dir.path()));
    must(primary.table("t", json!({"replication": {"factor": 1}, "changes": {}})).await);
    let spec = json!({"replication": {"factor": 1}, "changes": {}, "quota": {"bytes": "8Ki"}});
    must(standby.table("t", spec).await);
    east.good(&["link", "add", "t", "--to", &west.api]);
    let redis = must(primary.redis("t").await);
    must(redis.run(&format!("RPUSH jobs{}", format!(" {}", "j".repeat(1000)).repeat(20))).await);
    until("the standby is full", || west.good(&["describe", "table", "t"]).contains("state: Full"));
    must(redis.run("LPOP jobs").await);
    must(standby.catch_up("t").await);
    must(standby.expect_copy_of("t", &primary).await);
}
