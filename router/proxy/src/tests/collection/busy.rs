//! Keys that many clients write at once.

use super::{call, context};
use crate::Failure;
use crate::command::{Context, Job};
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::task::{JoinSet, yield_now};
use undb_sdk::{Batch, Key, Mutation, PutOptions};

/// Starts eight clients that repeat a command until the result is dropped.
pub(super) fn keep_writing(cx: &Context, line: &'static str) -> JoinSet<()> {
    let write = |_| {
        let cx = cx.clone();
        async move {
            loop {
                call(cx.clone(), line).await.expect(line);
            }
        }
    };
    (0..8).map(write).collect()
}

/// Returns a slow job that reads and then deletes its keys, and counts its attempts.
pub(super) fn drain(cx: &Context, keys: &[&'static str], attempts: &Arc<AtomicU32>) -> Job {
    let (names, attempts) = (keys.join(" "), attempts.clone());
    let work = move |cx: Context| {
        let names = names.clone();
        attempts.fetch_add(1, Relaxed);
        Box::pin(async move {
            call(cx.clone(), &format!("EXISTS {names}")).await?;
            let deleted = call(cx.clone(), &format!("DEL {names}")).await;
            for _ in 0..20 {
                yield_now().await;
            }
            deleted
        }) as _
    };
    Job::new(cx.clone(), keys.iter().map(|key| (Bytes::from(*key), true)).collect(), Box::new(work))
}

#[tokio::test]
async fn writes_that_arrive_together_share_commits() {
    for (line, read, value) in [
        ("INCR k", "GET k", "$2 64"),
        ("SET k v{}", "GET k", "$3 v63"),
        ("HINCRBY k f 1", "HGET k f", "$2 64"),
        ("HSET k f{} v", "HLEN k", ":64"),
        ("INCRBYFLOAT k 0.5", "GET k", "$2 32"),
        ("APPEND k x", "STRLEN k", ":64"),
    ] {
        let mut client = Client::new(None);
        let cx = context(&client);
        let lines: Vec<String> = (0..64).map(|n| line.replace("{}", &n.to_string())).collect();
        let replies = join_all(lines.iter().map(|line| call(cx.clone(), line))).await;
        assert!(replies.iter().all(Result::is_ok), "{line}: {replies:?}");
        if line.contains("INCR ") || line.starts_with("HINCRBY") {
            assert_eq!(replies, (1..=64).map(|n| Ok(Reply::Int(n))).collect::<Vec<_>>(), "{line}");
        }
        assert_eq!(client.memory.writes(), 2, "{line}: the first command, and then all others");
        assert_eq!(client.ask(read).await, value, "{line}");
    }
}

#[tokio::test]
async fn an_uncontended_put_or_increment_reads_nothing() {
    let mut client = Client::new(None);
    client.memory.others.lock().push_back(Batch::new());
    for (line, reply) in [("SET k 1", "+OK"), ("INCR k", ":2"), ("SETEX k 9 v", "+OK")] {
        assert_eq!(client.ask(line).await, reply);
    }
    assert_eq!((client.memory.others.lock().len(), client.memory.writes()), (1, 3));
}

#[tokio::test]
async fn merged_increments_fail_only_where_they_would_alone() {
    let mut client = Client::new(None);
    let cx = context(&client);
    client.ask(&format!("SET k {}", i64::MAX - 3)).await;
    let replies =
        join_all(["INCR k", "INCR k", "INCRBY k 5", "INCR k"].map(|line| call(cx.clone(), line))).await;
    let below_max = |n| Ok(Reply::Int(i64::MAX - n));
    assert_eq!(replies, [below_max(2), below_max(1), Err(Failure::OVERFLOW), below_max(0)]);

    let typed = Mutation::put_with(Key::new("typed", ""), "10", PutOptions::new().kind(16));
    client.memory.write(Batch::new().and(typed)).await.expect("a table in memory");
    let replies = join_all(["DECR typed"; 3].map(|line| call(cx.clone(), line))).await;
    assert_eq!(replies, [9, 8, 7].map(|n| Ok(Reply::Int(n))));
}

#[tokio::test]
async fn a_full_table_accepts_deletions_that_share_a_group_with_refused_writes() {
    let mut client = Client::new(None);
    let cx = context(&client);
    client.ask("HSET k a 1 b 2").await;
    client.memory.is_full.store(true, Relaxed);
    let lines = ["HSET k x 1", "HSET k y 1", "HDEL k a", "HSET k z 1"];
    let replies = join_all(lines.map(|line| call(cx.clone(), line))).await;
    let codes: Vec<_> = replies.into_iter().map(|reply| reply.map_err(|failure| failure.1)).collect();
    let full = || Err(undb_sdk::ErrorCode::TableFull);
    assert_eq!(codes, [full(), full(), Ok(Reply::Int(1)), full()]);
    assert_eq!(client.ask("HLEN k").await, ":1");
}

#[tokio::test]
async fn a_full_table_refuses_merged_writes_in_one_request() {
    for line in ["SET k v", "INCR k"] {
        let client = Client::new(None);
        let cx = context(&client);
        client.memory.is_full.store(true, Relaxed);
        *client.memory.writes_left.lock() = Some(10);
        let replies = join_all([line; 6].map(|line| call(cx.clone(), line))).await;
        assert!(replies.iter().all(Result::is_err), "{line}: {replies:?}");
        assert_eq!(*client.memory.writes_left.lock(), Some(8), "{line}: the first command, then all others");
    }
}

#[tokio::test]
async fn steady_writers_do_not_starve_a_transaction_of_their_proxy() {
    for line in ["INCR k", "SET k v", "MSET k v", "HSET k f v", "SET k v KEEPTTL"] {
        for keys in [&["k"][..], &["k", "second"]] {
            let client = Client::new(None);
            let (cx, attempts) = (context(&client), Arc::default());
            call(cx.clone(), line).await.expect("a write");
            let _writers = keep_writing(&cx, line);
            assert_eq!(drain(&cx, keys, &attempts).run().await, Ok(Reply::Int(1)), "{line}");
            assert!(attempts.load(Relaxed) <= 6, "{line}: {attempts:?} attempts");
        }
    }
}

#[tokio::test]
async fn a_hash_that_replaces_a_busy_string_during_an_expire_keeps_its_fields() {
    for reads_before in 0..5 {
        let mut client = Client::new(None);
        client.ask("SET k v").await;
        let hash = crate::collection::Header {
            generation: 7,
            len: 1,
            state: crate::collection::HeaderState::ExpiringFields,
        };
        let options = |kind| PutOptions::new().kind(kind).ttl(Duration::from_secs(1));
        let replace = Batch::new()
            .and(Mutation::put_with(Key::new("k", ""), hash.encode(), options(1)))
            .and(Mutation::put_with(hash.field(&"k".into(), b"f"), "v", options(2)));
        let overwrite = |_| Batch::new().and(Mutation::put(Key::new("k", ""), "new"));
        *client.memory.others.lock() = (0..reads_before).map(overwrite).chain([replace]).collect();
        assert_eq!(client.ask("EXPIRE k 100").await, ":1");
        client.memory.others.lock().clear();
        client.memory.now_ms.fetch_add(2000, Relaxed);
        if client.ask("TYPE k").await == "+hash" {
            assert_eq!(client.ask("HGET k f").await, "$1 v", "after {reads_before} reads");
        }
    }
}

#[tokio::test]
async fn a_transaction_that_keeps_losing_does_not_stall_unrelated_transactions() {
    let client = Client::new(None);
    client.memory.lacks_turns.store(true, Relaxed);
    let (cx, attempts) = (context(&client), Arc::new(AtomicU32::new(0)));
    let _writers = keep_writing(&context(&client), "INCR k");
    // The first bystander occupies the lane, so that the loser and the second one form a group.
    let first = drain(&cx, &["a", "b"], &Arc::default()).run();
    let loser = drain(&cx, &["k", "other"], &attempts).run();
    let bystanders = async {
        let second = drain(&cx, &["c", "d"], &Arc::default()).run().await;
        (second, drain(&cx, &["e", "f"], &Arc::default()).run().await)
    };
    tokio::select! {
        biased;
        outcomes = async { tokio::join!(biased; first, loser) } => panic!("the loser has ended: {outcomes:?}"),
        outcomes = bystanders => assert_eq!(outcomes, (Ok(Reply::Int(0)), Ok(Reply::Int(0)))),
    }
    assert!((2..10).contains(&attempts.load(Relaxed)), "{attempts:?} attempts");
}

#[tokio::test]
async fn fields_that_share_a_commit_with_their_hash_expire_exactly_when_it_does() {
    let mut client = Client::at_level_5();
    client.memory.default_ttl_ms.store(10_000, Relaxed);
    for line in
        ["MULTI", "HSET {t}a f v", "HSET {t}a g v", "HSET {t}b f v", "EXPIRE {t}b 20", "HSET {t}b g v"]
    {
        client.ask(line).await;
    }
    assert_eq!(client.ask("EXEC").await, "*5 :1 :1 :1 :1 :1");
    for (ms, records) in [(9_999, 6), (1, 3), (10_000, 0)] {
        client.memory.now_ms.fetch_add(ms, Relaxed);
        assert_eq!(client.memory.live_len(), records);
    }
}

#[tokio::test]
async fn a_transaction_reads_the_value_whose_expiry_it_has_changed() {
    let mut client = Client::new(None);
    for line in [
        "SET {t}s 7",
        "HSET {t}h f v",
        "MULTI",
        "EXPIRE {t}s 9",
        "EXPIRE {t}h 9",
        "INCR {t}s",
        "HGETALL {t}h",
    ] {
        client.ask(line).await;
    }
    assert_eq!(client.ask("EXEC").await, "*4 :1 :1 :8 *2 $1 f $1 v");
}
