//! What other clients and the collector can do in the middle of an operation.

use super::{KEY, call, collect_everything, context, push};
use crate::Failure;
use crate::keyspace::{Keyspace, Walk};
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use undb_sdk::{Batch, Key, Mutation, PutOptions};

#[tokio::test]
async fn the_collector_spares_a_collection_that_a_restore_loads_after_its_registry_entry() {
    for reads_before in 0..4 {
        let client = Client::new(None);
        push(&client, 10).await.expect("a commit");
        let (records, _) = client.memory.walk(Walk::keys(None), 100).await.expect("a table in memory");
        let shard = records.into_iter().filter(|found| found.key.hash == KEY).map(|found| {
            Mutation::put_with(found.key, found.record.value, PutOptions::new().kind(found.record.kind))
        });
        let shard: Batch = shard.collect();
        client.memory.drop_fields(KEY, Default::default()).await.expect("a table in memory");
        *client.memory.others.lock() = (0..reads_before).map(|_| Batch::new()).chain([shard]).collect();
        collect_everything(&client).await;
        while !client.memory.others.lock().is_empty() {
            client.memory.get(Vec::new(), false).await.expect("a table in memory");
        }
        let found = call(context(&client), "LPOS k missing").await;
        assert_eq!((found, client.memory.len() > 10), (Ok(Reply::Null), true), "after {reads_before} reads");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_a_group_is_unblocked_at_once_by_whatever_removes_its_stream() {
    for line in ["SET s v", "SETEX s 9 v", "MSET s v t v", "DEL s", "PEXPIREAT s 1", "SUNIONSTORE s none"] {
        let mut client = Client::new(None);
        client.memory.now_ms.store(1_000, Relaxed);
        client.ask("XGROUP CREATE s g $ MKSTREAM").await;
        let read = call(context(&client), "XREADGROUP GROUP g c BLOCK 10 STREAMS s >");
        let remove = async {
            tokio::time::sleep(Duration::from_millis(5)).await;
            call(context(&client), line).await.expect("a write");
        };
        let refusal = tokio::join!(read, remove).0.expect_err(line).0;
        assert!(refusal.starts_with("UNBLOCKED"), "{line}: {refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_client_that_leaves_while_its_job_waits_takes_nothing() {
    let mut client = Client::new(None);
    let (blocked, pause) = (context(&client), || tokio::time::sleep(Duration::from_millis(1)));
    let (interrupt, same_proxy) = (blocked.interrupt.clone(), blocked.clone());
    let leave = async {
        pause().await;
        // This job keeps the key's lane busy while the element arrives and the client leaves.
        let work = move |_| {
            let interrupt = interrupt.clone();
            async move {
                pause().await;
                interrupt.cancel();
                Ok(Reply::OK)
            }
        };
        let busy = same_proxy.job(&"q".into(), work).run();
        let (busy, pushed) = tokio::join!(biased; busy, call(context(&client), "RPUSH q job"));
        assert_eq!((busy, pushed), (Ok(Reply::OK), Ok(Reply::Int(1))));
    };
    assert_eq!(tokio::join!(call(blocked, "BLPOP q 0"), leave).0, Ok(Reply::NullArray));
    assert_eq!(client.ask("LLEN q").await, ":1");
}

/// Runs a script while another client overwrites `c:0` after every read.
async fn run_beside_a_writer(key_count: usize, script: &str) -> (Result<Reply, Failure>, usize) {
    let client = Client::new(None);
    let pairs: String = (0..key_count).map(|n| format!(" c:{n} v")).collect();
    call(context(&client), &format!("MSET{pairs}")).await.expect("a write");
    let overwrite = |_| Batch::new().and(Mutation::put(Key::new("c:0", ""), "new"));
    *client.memory.others.lock() = (0..24).map(overwrite).collect();
    let outcome = call(context(&client), &format!("EVAL {} 0", script.replace(' ', "\t"))).await;
    (outcome, client.memory.others.lock().len())
}

#[tokio::test]
async fn only_a_script_that_deletes_unread_keys_commits_while_they_keep_changing() {
    let delete = "return redis.call('del', unpack(redis.call('keys', 'c:*')))";
    let read_and_delete = format!("redis.call('get', 'c:0') {delete}");
    for (key_count, script, must_wait) in
        [(101, delete, false), (3, delete, false), (102, &read_and_delete, true)]
    {
        let (outcome, writes_left) = run_beside_a_writer(key_count, script).await;
        assert_eq!(outcome, Ok(Reply::Int(key_count as i64)), "{key_count} keys");
        assert_eq!(writes_left == 0, must_wait, "{key_count} keys");
    }
}

#[tokio::test]
async fn a_contended_script_does_not_count_a_key_that_another_client_has_deleted() {
    let keys: String = (0..150).map(|n| format!(" c:{n}")).collect();
    for reads_before in 0..6 {
        let client = Client::new(None);
        call(context(&client), &format!("MSET{}", keys.replace(' ', " v ").split_off(2) + " v"))
            .await
            .expect("a write");
        let overwrite = |_| Batch::new().and(Mutation::put(Key::new("c:0", ""), "new"));
        let delete = Batch::new().and(Mutation::delete(Key::new("c:1", "")));
        *client.memory.others.lock() = (0..reads_before).map(overwrite).chain([delete]).collect();
        let reply =
            call(context(&client), &format!("EVAL return(redis.call('del',unpack(ARGV))) 0{keys}")).await;
        let has_lost_one = client.memory.others.lock().is_empty();
        assert_eq!(reply, Ok(Reply::Int(150 - i64::from(has_lost_one))), "after {reads_before} reads");
    }
}
