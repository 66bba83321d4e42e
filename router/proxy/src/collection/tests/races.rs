//! What other clients and the collector can do in the middle of an operation.

use super::{KEY, call, collect_everything, context, push};
use crate::command::Context;
use crate::keyspace::{Keyspace, Walk};
use crate::resp::Reply;
use crate::tests::Client;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use undb_sdk::{Batch, Mutation, PutOptions};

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
    let interrupt = blocked.interrupt.clone();
    let leave = async {
        pause().await;
        let _turn = client.shared.turns.take(b"q").await;
        call(Context { turns: Default::default(), ..context(&client) }, "RPUSH q job")
            .await
            .expect("a commit");
        pause().await;
        interrupt.cancel();
    };
    assert_eq!(tokio::join!(call(blocked, "BLPOP q 0"), leave).0, Ok(Reply::NullArray));
    assert_eq!(client.ask("LLEN q").await, ":1");
}
