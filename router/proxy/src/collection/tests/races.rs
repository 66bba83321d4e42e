//! What other clients and the collector can do in the middle of an operation.

use super::{KEY, call, collect_everything, context, push};
use crate::command::Context;
use crate::keyspace::{Keyspace, Walk};
use crate::resp::Reply;
use crate::tests::Client;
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
