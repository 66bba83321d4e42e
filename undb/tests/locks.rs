//! Locks during the operations that change where a table's versions come from. `links.rs` covers a switchover.

use crate::backup::world::{World, memory, named};
use crate::harness::eventually;
use serde_json::json;
use std::time::Duration;
use undb_sdk::{Error, Lock, LockOptions, Table};

async fn acquire(table: &Table) -> Lock {
    table.lock("job", LockOptions::new().ttl(Duration::from_secs(3600))).await.expect("acquired")
}

async fn write_under(world: &World, table: &Table, lock: &Lock) -> undb_sdk::Result<()> {
    let write = world.client.transact(|tx| async move {
        tx.fence(lock)?;
        tx.put(table, "result", "done")
    });
    write.await
}

#[tokio::test(flavor = "multi_thread")]
async fn fences_hold_and_tokens_grow_across_a_move_and_a_restore() {
    let (world, (_, place)) = (World::start().await, memory());
    let table = world.table("t", json!({"replication": {"factor": 1}})).await;
    // These writes put the table's versions ahead of any that a restore could reach by counting from the start.
    for _ in 0..30 {
        table.increment("writes", 1).await.expect("incremented");
    }
    let backup = world.back_up(&place, "t").await.expect("taken").id;

    let first = acquire(&table).await;
    let target = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster", "metadata": {"name": "other"}, "spec": {}});
    world.client.admin().apply(target.to_string(), false).await.expect("applied");
    world.dev.good(&["move", "table", "t", "--to", "other", "--wait"]);
    write_under(&world, &table, &first).await.expect("the lock has moved with its table");
    let first_token = first.token();
    first.release().await.expect("released");
    let second = acquire(&table).await;
    assert!(second.token() > first_token, "{second:?} follows {first_token}");

    world.dev.good(&["delete", "table", "t"]);
    world.restore(&place, &backup, &named("t")).await.expect("restored");
    let table = world.client.table("t").await.expect("a table");
    let third = acquire(&table).await;
    assert!(third.token() > second.token(), "{third:?} follows {second:?}");
    assert!(table.get("writes").await.expect("read").expect("a record").version > second.token());
    // A deleted table can answer for a moment, and a handle can find that it is gone before it finds the new one.
    eventually("the earlier holder to be refused", async || {
        match write_under(&world, &table, &second).await {
            Err(Error::LockLost { .. } | Error::TableNotFound { .. }) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    write_under(&world, &table, &third).await.expect("committed");
}
