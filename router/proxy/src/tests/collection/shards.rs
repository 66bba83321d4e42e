//! Commands and transactions on keys of several shards.

use super::busy::{drain, keep_writing};
use super::{call, collect_everything, context};
use crate::command::top;
use crate::resp::Reply;
use crate::tests::Client;
use bytes::Bytes;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use undb_sdk::{Batch, ErrorCode, Mutation};

fn puts(keys: &[&'static str], value: &'static str) -> Batch {
    keys.iter().map(|key| Mutation::put(top(&Bytes::from(*key)), value)).collect()
}

#[tokio::test]
async fn a_command_on_several_shards_is_one_write() {
    let mut client = Client::new(None);
    for line in ["RPUSH l a b c", "SADD s 1 2", "ZADD z 1 m", "HSET h f v", "PFADD p x", "XADD far:x 1-1 f v"]
    {
        client.ask(line).await;
    }
    for (line, reply, writes) in [
        ("MSET a 1 far:a 2 remote:a 3", "+OK", 1),
        ("MGET a far:a remote:a far:none", "*4 $1 1 $1 2 $1 3 $-1", 0),
        ("EXISTS a far:a far:a far:none", ":3", 0),
        ("MSETNX b 1 far:a 9", ":0", 0),
        ("MSETNX b 1 far:b 2", ":1", 1),
        ("RENAME h far:h", "+OK", 1),
        ("COPY far:h remote:h", ":1", 1),
        ("LMOVE l far:l LEFT RIGHT", "$1 a", 1),
        ("BRPOP remote:none far:l l 1", "*2 $5 far:l $1 a", 1),
        ("BLMOVE l remote:l LEFT RIGHT 1", "$1 b", 1),
        ("SMOVE s far:s 1", ":1", 1),
        ("SUNIONSTORE remote:s s far:s", ":2", 1),
        ("SINTERCARD 2 s remote:s", ":1", 0),
        ("ZUNIONSTORE far:z 2 z remote:s", ":3", 1),
        ("SORT remote:s BY far:weight-* STORE sorted", ":2", 1),
        ("BITOP OR remote:bits a far:a", ":1", 1),
        ("PFMERGE far:p p", "+OK", 1),
        ("XREAD STREAMS none far:x 0 1-1", "*-1", 0),
        (r#"EVAL "redis.call('incr', 'a') return redis.call('incr', 'far:a')" 0"#, ":3", 1),
        ("DEL a far:a far:none", ":2", 1),
        ("DEL b far:h remote:h", ":3", 1),
    ] {
        let before = client.memory.writes();
        assert_eq!(
            (client.ask(line).await.as_str(), client.memory.writes() - before),
            (reply, writes),
            "{line}"
        );
    }
    assert_eq!(client.ask("RENAME sorted other").await, "+OK");
}

#[tokio::test]
async fn a_watched_key_of_another_shard_guards_writes_and_reads() {
    for (queued, reply) in [("SET k v", "*1 +OK"), ("EXISTS k", "*1 :0")] {
        for (passed_ms, change, is_lost) in
            [(0, "PING", false), (0, "SET far:w 2", true), (100_000, "PING", true)]
        {
            let mut client = Client::new(None);
            client.expect(&[("SET far:w 1 EX 100", "+OK"), ("WATCH far:w", "+OK")]).await;
            client.memory.now_ms.fetch_add(passed_ms, Relaxed);
            client.another().ask(change).await;
            let reply = if is_lost { "*-1" } else { reply };
            client.expect(&[("MULTI", "+OK"), (queued, "+QUEUED"), ("EXEC", reply)]).await;
        }
    }
}

#[tokio::test]
async fn reads_of_different_moments_cause_no_reply_no_error_and_no_endless_loop() {
    let differ = "redis.call('get', 'a') ~= redis.call('get', 'far:a')";
    for reaction in [
        "return 0",
        "redis.call('set', 'damage', 1) error('torn')",
        "redis.call('set', 'damage', 1) local s = 'a' while true do s = s..s..s..s..s..s..s..s end",
        "while true do redis.call('get', 'a') end",
    ] {
        // The keys are either absent or present at first.
        for prepare in ["PING", "MSET a old far:a old"] {
            let mut client = Client::new(None);
            client.ask(prepare).await;
            client.memory.others.lock().push_back(puts(&["a", "far:a"], "new"));
            let script = format!(r#"EVAL "if {differ} then {reaction} end return 1" 0"#);
            client.expect(&[(&script, ":1"), ("EXISTS damage", ":0")]).await;
        }
    }
}

#[tokio::test]
async fn steady_writers_do_not_starve_a_transaction_on_several_shards() {
    let (client, attempts) = (Client::new(None), Arc::default());
    call(context(&client), "MSET k 0 far:k 0").await.expect("a write");
    let _writers = ["INCR k", "INCR far:k"].map(|line| keep_writing(&context(&client), line));
    assert_eq!(drain(&context(&client), &["far:k", "k"], &attempts).run().await, Ok(Reply::Int(2)));
    assert!(attempts.load(Relaxed) <= 2, "{attempts:?} attempts");
}

#[tokio::test]
async fn an_unavailable_shard_fails_only_the_commands_that_use_it() {
    let client = Client::new(None);
    *client.memory.unavailable.lock() = Some("far:lost".into());
    let cx = context(&client);
    call(cx.clone(), "SADD a 1").await.expect("a write");
    let lines = ["SUNIONSTORE b a", "SUNIONSTORE c a", "SUNIONSTORE far:lost a", "SUNIONSTORE d a"];
    let replies = join_all(lines.map(|line| call(cx.clone(), line))).await;
    let codes: Vec<_> = replies.into_iter().map(|reply| reply.err().map(|failure| failure.1)).collect();
    assert_eq!(codes, [None, None, Some(ErrorCode::Unavailable), None]);
}

#[tokio::test]
async fn a_blocked_client_is_served_from_any_shard() {
    let mut client = Client::new(None);
    let mut other = client.another();
    let push = async {
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        other.ask("RPUSH remote:low job").await
    };
    let (popped, _) = tokio::join!(client.ask("BRPOP high far:middle remote:low 10"), push);
    assert_eq!(popped, "*2 $10 remote:low $3 job");
}

#[tokio::test]
async fn a_large_move_between_shards_that_stops_at_any_write_loses_nothing_and_leaves_no_garbage() {
    let elements: String = (0..1100).map(|n| format!(" {n:0>4100}")).collect();
    for writes in 0.. {
        let mut client = Client::new(None);
        call(context(&client), &format!("RPUSH l{elements}")).await.expect("a list");
        *client.memory.writes_left.lock() = Some(writes);
        let script =
            r#"EVAL "redis.call('copy', 'l', 'remote:l') redis.call('rename', 'l', 'far:l') return 1" 0"#;
        let is_applied = client.ask(script).await == ":1";
        *client.memory.writes_left.lock() = None;
        collect_everything(&client).await;
        for (key, exists) in [("l", !is_applied), ("far:l", is_applied), ("remote:l", is_applied)] {
            let Ok(Reply::Array(found)) = call(context(&client), &format!("LRANGE {key} 0 -1")).await else {
                panic!("{key} is damaged after {writes} writes")
            };
            assert_eq!(found.len(), if exists { 1100 } else { 0 }, "{key} after {writes} writes");
        }
        client.ask("DEL l far:l remote:l").await;
        collect_everything(&client).await;
        assert_eq!(client.memory.len(), 0, "after {writes} writes");
        if is_applied {
            return assert!(writes > 4);
        }
    }
}

#[tokio::test]
async fn mset_is_atomic_up_to_the_limits_of_a_transaction() {
    let mset = |count: usize, bytes: usize| -> String {
        (0..count).map(|n| format!(" k{n} {0} far:{n} {0}", "x".repeat(bytes))).collect()
    };
    for (count, bytes) in [(3000, 1), (10, 1 << 20)] {
        let client = Client::new(None);
        assert_eq!(call(context(&client), &format!("MSET{}", mset(count, bytes))).await, Ok(Reply::OK));
        assert_eq!((client.memory.len(), client.memory.writes()), (2 * count, 1));
    }
    let client = Client::new(None);
    assert!(call(context(&client), &format!("MSET a 1 far:{} 2", "k".repeat(70_000))).await.is_err());
    assert_eq!(client.memory.len(), 0);
}

#[tokio::test]
async fn a_script_that_lists_keys_and_creates_one_conflicts_with_a_key_that_appears() {
    let script =
        r#"EVAL "if #redis.call('keys', '*lock*') == 0 then redis.call('set', 'lock:1', 'v') end" 0"#;
    // The other key appears after the listing, and after the listing has been read again for the commit.
    for reads_before in 0..2 {
        let mut client = Client::new(None);
        let nothing = (0..reads_before).map(|_| Batch::new());
        *client.memory.others.lock() = nothing.chain([puts(&["far:lock:2"], "v")]).collect();
        client.expect(&[(script, "$-1"), ("KEYS *", "*1 $10 far:lock:2")]).await;
    }
}

#[tokio::test]
async fn a_script_lists_the_keys_that_it_has_created_and_does_not_conflict_with_its_own_registry_entry() {
    let script =
        r#"EVAL "for n = 1, 100 do redis.call('hset', 'h', n, n) end return redis.call('keys', '*')" 0"#;
    Client::new(None)
        .expect(&[("SET far:a v", "+OK"), (script, "*2 $5 far:a $1 h"), ("HLEN h", ":100")])
        .await;
}
