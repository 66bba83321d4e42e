//! Holds on automatic splits in real clusters: what they stop, what `undb status` says, and where they follow the table.

use crate::backup::world::{World, memory, named};
use crate::harness::store::{eventually, healthy, start_tuned};
use serde_json::{Value, json};
use undb_sdk::{Admin, Batch, Client, Mutation, Options, Table};
use undb_server::control::Tuning;

async fn apply(admin: &Admin, name: &str, spec: Value) {
    let table =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec});
    eventually("an apply", async || admin.apply(table.to_string(), false).await.map_err(|e| e.to_string()))
        .await;
}

async fn status_of(admin: &Admin, name: &str) -> Value {
    let found = admin.get("tables", name, "").await.expect("a table");
    found[0].parse::<Value>().expect("JSON")["status"].take()
}

async fn await_status(admin: &Admin, name: &str, holds: impl Fn(&Value) -> bool) {
    eventually(name, async || {
        let status = status_of(admin, name).await;
        if holds(&status) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

/// Writes the first and the last key of the table in one batch.
async fn write_both_ends(table: &Table) {
    table.hold_splits().await.expect("held");
    let batch = Batch::new().and(Mutation::increment("a", 1)).and(Mutation::increment("z", 1));
    assert!(table.write(batch).await.expect("the keys share a shard").is_applied());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_table_outgrows_the_split_size_in_one_shard_until_its_owner_decides() {
    let dir = tempfile::tempdir().expect("a directory");
    let tuning = Tuning { split_bytes: Some(1 << 20), stores_expected: 1, ..Tuning::default() };
    let (control, admin, _stores) = start_tuned(dir.path(), tuning, 1).await;
    healthy(&admin).await;
    apply(&admin, "free", json!({"replication": {"factor": 1}})).await;
    let client = Client::connect(Options::new([control.address.to_string()])).await.expect("connected");
    let open =
        async |name| eventually(name, async || client.table(name).await.map_err(|e| e.to_string())).await;
    let (held, free) = (open("default").await, open("free").await);
    assert_eq!((held.shard_count(), free.shard_count()), (1, 1));

    write_both_ends(&held).await;
    assert_eq!(status_of(&admin, "default").await["splits"]["state"], "Held", "it is durable on return");
    for n in 0..24 {
        for table in [&held, &free] {
            table.put(format!("k{n:02}"), vec![1; 64 << 10]).await.expect("written");
        }
    }
    await_status(&admin, "default", |status| status["splits"]["overdueShards"] == 1).await;
    await_status(&admin, "free", |status| status["shards"] == 2).await;
    write_both_ends(&held).await;
    let notes = healthy(&admin).await.notes.join("\n");
    for words in ["table default: automatic splits are on hold", "large or busy enough", "Never", "Always"] {
        assert!(notes.contains(words), "{notes}");
    }

    apply(&admin, "default", json!({"replication": {"factor": 1}, "splitPolicy": "Always"})).await;
    await_status(&admin, "default", |status| status["shards"] == 2 && status["splits"].is_null()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hold_and_a_policy_are_restored_from_a_backup_and_a_new_table_needs_a_new_hold() {
    let world = World::start().await;
    let (admin, place) = (world.client.admin(), memory().1);
    let held = world.table("held", json!({})).await;
    write_both_ends(&held).await;
    world.table("never", json!({"splitPolicy": "Never"})).await;
    let refused = world.dev.run(&["split", "shard", &world.shards("never").await[0], "--at", "m"]);
    assert!(refused.code != 0 && refused.stderr.contains("spec.splitPolicy is Never"), "{}", refused.stderr);
    // A change of the TTL rewrites the table's record as a move does.
    apply(&admin, "held", json!({"ttlSeconds": 86_400})).await;

    for (name, state) in [("held", "Held"), ("never", "Never")] {
        let (backup, copy) = (world.back_up(&place, name).await.expect("a backup"), format!("{name}-copy"));
        world.restore(&place, &backup.id, &named(&copy)).await.expect("restored");
        assert_eq!(status_of(&admin, &copy).await["splits"]["state"], state);
    }

    let old_id = held.id();
    admin.delete("tables", "held", true).await.expect("deleted");
    apply(&admin, "held", json!({})).await;
    let new = eventually("the new table", async || match world.client.table("held").await {
        Ok(table) if table.get("a").await.is_ok() && table.id() != old_id => Ok(table),
        _ => Err("the route is still the old one".into()),
    })
    .await;
    assert!(status_of(&admin, "held").await["splits"].is_null());
    write_both_ends(&new).await;
    assert_eq!(status_of(&admin, "held").await["splits"]["state"], "Held");
}
