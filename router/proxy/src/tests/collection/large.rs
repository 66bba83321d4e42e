//! Commands that exceed an ordinary batch.

use super::{call, collect_everything, context};
use crate::keyspace::{Keyspace, Walk};
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::{Batch, Expect, Expiry, Mutation, PutOptions};

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(|n| format!(" {}", word(n))).collect()
}

#[tokio::test]
async fn a_large_command_of_any_type_that_stops_at_any_write_leaves_a_whole_value_and_no_garbage() {
    let long = |n: usize| format!("{n:0>3000}");
    let hash = format!("HSET k{}", words(1100, |n| format!("f{n} old")));
    let keys = words(1100, |n| format!("{{k}}{n}"));
    let huge = words(9, |n| format!("f{n} {}", "x".repeat(1 << 20)));
    let bitmap = format!("SET k {}", "x".repeat(100_000));
    let cases = [
        ("DEL k".to_owned(), format!("HSET k{huge}"), "HGETALL k".to_owned()),
        ("HSET k f0 old other old".to_owned(), format!("HSET k{huge}"), "HGETALL k".to_owned()),
        ("HSET k f v".to_owned(), hash.clone(), "HGETALL k".to_owned()),
        ("HSET k f v".to_owned(), "SET k v".to_owned(), "DUMP k".to_owned()),
        (hash.clone(), "SET k v".to_owned(), "DUMP k".to_owned()),
        (bitmap.clone(), "SETBIT k 9000000 1".to_owned(), "GET k".to_owned()),
        (bitmap, format!("SETRANGE k 50000 {}", "y".repeat(5 << 20)), "GET k".to_owned()),
        (hash.clone(), "DEL k".to_owned(), "HGETALL k".to_owned()),
        (
            hash.clone(),
            "EVAL redis.call('del','k')redis.call('hset','k','f','new') 0".to_owned(),
            "HGETALL k".to_owned(),
        ),
        ("HSET k f v g v".to_owned(), "DEL k".to_owned(), "HGETALL k".to_owned()),
        (
            hash.clone(),
            format!("HSET k{}", words(1100, |n| format!("f{} new", n + 500))),
            "HGETALL k".to_owned(),
        ),
        (hash.clone(), format!("HDEL k{}", words(1050, |n| format!("f{n}"))), "HGETALL k".to_owned()),
        (hash.clone(), "EXPIRE k 100000".to_owned(), "HGETALL k".to_owned()),
        (
            "SET k v".to_owned(),
            format!("MSET{}", words(1100, |n| format!("{{k}}{n} v"))),
            format!("MGET{keys}"),
        ),
        ("RPUSH k a".to_owned(), format!("RPUSH k{}", words(20, long)), "LRANGE k 0 -1".to_owned()),
        ("SADD k a".to_owned(), format!("SADD k{}", words(20, long)), "SMEMBERS k".to_owned()),
        (
            "ZADD k 0 a".to_owned(),
            format!("ZADD k{}", words(20, |n| format!("1 {}", long(n)))),
            "ZRANGE k 0 -1".to_owned(),
        ),
        ("XADD k 1 f v".to_owned(), format!("XADD k 2{}", words(20, long)), "XRANGE k - +".to_owned()),
    ];
    for (prepare, line, read) in cases {
        let name = &line[..line.len().min(20)];
        let mut seen = Vec::new();
        for writes in 0.. {
            let client = Client::new(None);
            call(context(&client), &prepare).await.expect("a write");
            if writes == 0 {
                seen.push(call(context(&client), &read).await.expect("a read"));
            }
            *client.memory.writes_left.lock() = Some(writes);
            let is_acknowledged = call(context(&client), &line).await.is_ok();
            let has_finished = client.memory.writes_left.lock().take() > Some(0);
            collect_everything(&client).await;
            let value = call(context(&client), &read).await.expect("a read");
            if is_acknowledged && seen.len() == 1 {
                seen.push(value.clone());
            }
            assert!(value == seen[usize::from(is_acknowledged)], "{name} after {writes} writes");
            call(context(&client), &format!("DEL k{keys}")).await.expect("a write");
            collect_everything(&client).await;
            assert_eq!(client.memory.live_len(), 0, "{name} after {writes} writes");
            if has_finished {
                assert!(is_acknowledged, "{name}");
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_of_a_large_hash_never_mixes_two_states() {
    let client = Client::at_level_5();
    call(context(&client), &format!("HSET k{}", words(1001, |n| format!("f{n:04} 0"))))
        .await
        .expect("a write");
    let (records, _) = client.memory.walk(Walk::keys(None), 2000).await.expect("a table in memory");
    let change_both_ends = |n: usize| -> Batch {
        let put = |at: usize| Mutation::put_with(&records[at].key, n.to_string(), PutOptions::new().kind(2));
        [1, 1001].map(put).into_iter().collect()
    };
    *client.memory.others.lock() = (1..70).map(change_both_ends).collect();
    let Ok(Reply::Array(values)) = call(context(&client), "HVALS k").await else { panic!("no values") };
    assert_eq!(values[0], values[1000]);
}

#[tokio::test]
async fn a_small_hash_is_deleted_with_its_fields_in_one_write() {
    let mut client = Client::new(None);
    client.ask("HSET h f v g v").await;
    assert_eq!(client.ask("DEL h").await, ":1");
    assert_eq!((client.memory.writes(), client.memory.len()), (2, 0));
    client.ask("HSET h f v").await;
    assert_eq!(client.ask("DEL h h missing").await, ":1");
}

#[tokio::test]
async fn a_large_hash_outlives_the_expiry_that_a_proxy_of_level_3_gave_its_fields() {
    for len in [100, 1000] {
        let mut client = Client::new(None);
        let line = format!("HSET k{}", words(len, |n| format!("f{n} v")));
        call(context(&client), &line).await.expect("a write");
        let (records, _) = client.memory.walk(Walk::keys(None), usize::MAX).await.expect("a table in memory");
        let expiry = Expiry::AtMs(client.memory.now_ms.load(Relaxed) + 10_000);
        for part in records.chunks(600) {
            let changes = part.iter().filter(|found| found.record.kind <= 2).map(|found| {
                Mutation::set_expiry(&found.key, expiry).when(Expect::Version(found.record.version))
            });
            assert!(client.memory.write(changes.collect()).await.expect("a table in memory").is_applied());
        }
        assert_eq!([client.ask("HSET k a v").await, client.ask("EXPIRE k 100").await], [":1", ":1"]);
        client.memory.now_ms.fetch_add(99_000, Relaxed);
        let names = call(context(&client), "HKEYS k").await;
        assert!(matches!(names, Ok(Reply::Array(names)) if names.len() == len + 1));
    }
}
