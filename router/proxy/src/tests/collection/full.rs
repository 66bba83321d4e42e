//! What works at a table that has reached its quota, and how soon its space is freed.

use super::{call, context};
use crate::collection::{REGISTRY, collect};
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::ErrorCode;

/// Returns a client of a full table that has a value of each type. Those of many elements are stored in pages.
async fn full_table(len: usize) -> Client {
    let mut client = Client::new(None);
    let words = |word: fn(usize) -> String| (1..=len).map(word).collect::<String>();
    let mut lines = vec![
        format!("RPUSH l{}", words(|n| format!(" {n} {n:0>100}"))),
        format!("SADD s{}", words(|n| format!(" {n} {n:0>100}"))),
        format!("ZADD z{}", words(|n| format!(" {n} {n} {n} {n:0>100}"))),
        format!("HSET h{}", words(|n| format!(" {n} v"))),
        format!("SETRANGE t 0 {}", "x".repeat(500 * len)),
    ];
    lines.extend((1..=len).map(|n| format!("XADD x {n} f {n:0>100}")));
    lines.extend(["XGROUP CREATE x g 0", "XREADGROUP GROUP g c COUNT 2 STREAMS x >"].map(String::from));
    for line in lines {
        call(context(&client), &line).await.expect("a write");
    }
    client.memory.is_full.store(true, Relaxed);
    assert!(client.ask("SET new v").await.starts_with("-TABLE_FULL"));
    client
}

/// Each of these removes something, changes nothing, or lets a worker take entries in order to remove them.
const ACCEPTED: &str = "LPOP l; RPOP l 2; LPOP l 0; LMPOP 1 l LEFT; BLMPOP 1 1 l RIGHT; LREM l 0 5; LREM l 0 none; LTRIM l 1 -1; \
    LTRIM l 0 -1; SREM s 1; SREM s none; SPOP s; SPOP s 2; SPOP s 0; ZREM z 1; ZREM z none; ZPOPMIN z; ZPOPMAX z 2; ZPOPMIN z 0; \
    ZMPOP 1 z MIN; ZREMRANGEBYRANK z 0 0; ZREMRANGEBYSCORE z 5 5; ZREMRANGEBYSCORE z -9 -8; ZREMRANGEBYLEX z [a [b; HDEL h 1; \
    HDEL h none; XACK x g 1; XACK x g 1; XREADGROUP GROUP g new COUNT 90 STREAMS x >; XREADGROUP GROUP g c STREAMS x 0; \
    XCLAIM x g other 0 2; XAUTOCLAIM x g third 0 0; XDEL x 3; XTRIM x MINID 2; XTRIM x MAXLEN 999; XTRIM x MAXLEN 4; \
    XGROUP DELCONSUMER x g third; XGROUP DESTROY x g; EXPIRE l 99; PEXPIRE h 99000; PERSIST h; EXPIREAT s 1; GETEX t EX 99; \
    GETDEL t; UNLINK z; DEL l h x";

#[tokio::test]
async fn whatever_only_removes_data_works_alone_in_multi_and_in_a_script() {
    for len in [10, 100] {
        let lines = || ACCEPTED.split("; ");
        let (mut alone, mut queued, mut scripted) =
            (full_table(len).await, full_table(len).await, full_table(len).await);
        for line in lines() {
            let script = format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {line}");
            queued.expect(&[("MULTI", "+OK"), (line, "+QUEUED")]).await;
            for reply in [alone.ask(line).await, queued.ask("EXEC").await, scripted.ask(&script).await] {
                assert!(!reply.trim_start_matches("*1 ").starts_with('-'), "{line}: {reply}");
            }
        }
        // All of them but the last form one transaction.
        let mut together = full_table(len).await;
        for line in ["MULTI"].into_iter().chain(lines().filter(|line| !line.starts_with("DEL"))) {
            together.ask(line).await;
        }
        assert!(together.ask("EXEC").await.starts_with('*'));
        assert_eq!(together.ask("DEL l h x").await, ":3");
        for client in [alone, queued, scripted, together] {
            collect(&*client.memory, None).await.expect("a table in memory");
            assert_eq!(client.memory.live_len(), 0, "the next visit frees everything");
        }
    }
}

#[tokio::test]
async fn whatever_adds_data_is_refused() {
    let client = full_table(10).await;
    for line in
        ["RPUSH l a", "LSET l 0 longer", "SADD s a", "ZADD z 1 a", "HSET h a v", "XADD x MAXLEN 10 * f v"]
    {
        let refusal = call(context(&client), line).await.expect_err(line);
        assert_eq!(refusal.1, ErrorCode::TableFull, "{line}");
    }
}

#[tokio::test]
async fn a_copy_of_a_large_hash_is_freed_at_the_next_visit_after_it_has_expired() {
    let mut client = Client::new(None);
    let fields: String = (0..1000).map(|n| format!(" {n} v")).collect();
    let huge: String = (0..9).map(|n| format!(" {n} {}", "x".repeat(1 << 20))).collect();
    for line in [format!("HSET a{fields}"), "COPY a b".into(), format!("HSET c{huge}")] {
        call(context(&client), &line).await.expect("a write");
    }
    client.expect(&[("PEXPIRE a 1", ":1"), ("PEXPIRE b 1", ":1"), ("PEXPIRE c 1", ":1")]).await;
    client.memory.now_ms.fetch_add(1, Relaxed);
    collect(&*client.memory, None).await.expect("a table in memory");
    assert_eq!(client.memory.live_len(), 0);
}

#[tokio::test]
async fn one_visit_searches_the_whole_registry_only_if_the_table_is_full() {
    let mut client = Client::new(None);
    for n in 0..300 {
        call(context(&client), &format!("RPUSH l{n} {}", "x".repeat(5000))).await.expect("a write");
    }
    let entries = client.memory.in_prefix(&REGISTRY, b"");
    for (index, from) in [(299, None), (0, Some(entries[10].key.sort.clone()))] {
        let len = client.memory.in_prefix(&REGISTRY, b"").len();
        client.ask(&format!("DEL {}", String::from_utf8_lossy(&entries[index].record.value[8..]))).await;
        for is_full in [false, true] {
            client.memory.is_full.store(is_full, Relaxed);
            collect(&*client.memory, from.clone()).await.expect("a table in memory");
            assert_eq!(client.memory.in_prefix(&REGISTRY, b"").len(), len - usize::from(is_full));
        }
    }
}

#[tokio::test]
async fn the_collector_spares_the_pages_of_a_write_that_has_yet_to_commit() {
    let client = Client::new(None);
    let mut write = Box::pin(super::push(&client, 1500));
    while client.memory.len() < 100 {
        assert!(futures::poll!(&mut write).is_pending());
        tokio::task::yield_now().await;
    }
    let len = client.memory.len();
    collect(&*client.memory, None).await.expect("a table in memory");
    assert_eq!(client.memory.len(), len);
    write.await.expect("a commit");
}
