//! When the tables of real clusters split: a batch does not stop that, and `spec.splitPolicy` does.

use crate::backup::world::{World, memory, named};
use crate::harness::must;
use crate::harness::store::{eventually, healthy, start_tuned};
use serde_json::{Value, json};
use undb_proto::v1::RequestId;
use undb_sdk::{Admin, Batch, Client, Mutation, Options, WriteOutcome};
use undb_server::control::Tuning;

fn manifest(name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec})
        .to_string()
}

async fn apply(admin: &Admin, name: &str, spec: Value) {
    let table = manifest(name, spec);
    eventually("an apply", async || admin.apply(&table, false).await.map_err(|e| e.to_string())).await;
}

async fn object(admin: &Admin, name: &str) -> Value {
    must(admin.get("tables", name, "").await)[0].parse().expect("JSON")
}

async fn await_status(admin: &Admin, name: &str, holds: impl Fn(&Value) -> bool) {
    eventually(name, async || {
        let status = object(admin, name).await["status"].take();
        if holds(&status) { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
}

fn both_ends() -> Batch {
    Batch::new().and(Mutation::increment("a", 1)).and(Mutation::increment("z", 1))
}

fn sums(outcome: WriteOutcome) -> Vec<i64> {
    let WriteOutcome::Applied(changes) = outcome else { panic!("{outcome:?}") };
    changes.iter().map(|change| change.number).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_stays_atomic_and_exactly_once_when_its_table_splits() {
    let dir = tempfile::tempdir().expect("a directory");
    let tuning = Tuning { split_bytes: Some(1 << 20), stores_expected: 1, ..Tuning::default() };
    let (control, admin, _stores) = start_tuned(dir.path(), tuning, 1).await;
    healthy(&admin).await;
    apply(&admin, "never", json!({"replication": {"factor": 1}, "splitPolicy": "Never"})).await;
    let client = must(Client::connect(Options::new([control.address.to_string()])).await);
    let open =
        async |name| eventually(name, async || client.table(name).await.map_err(|e| e.to_string())).await;
    let (table, never) = (open("default").await, open("never").await);

    assert_eq!(sums(must(table.write(both_ends()).await)), [1, 1]);
    let first_attempt_ms = table.now_ms().expect("a store has answered");
    let once = async |seq| {
        let id = RequestId { client: 7, seq, first_attempt_ms };
        sums(table.write_once(both_ends(), id, None).await.expect("written"))
    };
    assert_eq!(once(1).await, [2, 2]);
    for n in 0..24 {
        for table in [&table, &never] {
            must(table.put(format!("k{n:02}"), vec![1; 64 << 10]).await);
        }
    }
    await_status(&admin, "default", |status| status["shards"] == 2).await;
    // The first of these requests has run before the split, and the second runs as a transaction.
    assert_eq!([once(1).await, once(2).await, once(2).await], [[2, 2], [3, 3], [3, 3]]);
    assert_eq!(sums(must(table.write(both_ends()).await)), [4, 4]);

    await_status(&admin, "never", |status| status["splits"]["overdueShards"] == 1).await;
    let notes = healthy(&admin).await.notes.join("\n");
    assert!(
        notes.contains("table never: it never splits") && notes.contains("large or busy enough"),
        "{notes}"
    );
    apply(&admin, "never", json!({"replication": {"factor": 1}})).await;
    await_status(&admin, "never", |status| status["shards"] == 2 && status["splits"].is_null()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hash_table_begins_with_one_shard_unless_it_cannot_split() {
    let world = World::single_store().await;
    let (admin, place) = (world.client.admin(), memory().1);
    let spec = |shards: Option<u32>, policy: Option<&str>| json!({"partitioning": {"type": "hash", "shards": shards}, "splitPolicy": policy, "replication": {"factor": 1}});
    for (name, shards, policy, expected) in
        [("one", None, None, 1), ("three", Some(3), None, 3), ("never", None, Some("Never"), 8)]
    {
        assert_eq!(world.table(name, spec(shards, policy)).await.shard_count(), expected);
        let mut changed = spec(None, policy);
        changed["ttlSeconds"] = 60.into();
        apply(&admin, name, changed).await;
        assert_eq!(object(&admin, name).await["spec"]["partitioning"]["shards"], expected);
        admin.apply(manifest(name, spec(Some(2), policy)), true).await.expect_err("the number is fixed");
    }

    let refused = world.dev.run(&["split", "shard", &world.shards("never").await[0], "--at", "m"]);
    assert!(refused.code != 0, "{}", refused.stderr);
    let backup = must(world.back_up(&place, "never").await);
    must(world.restore(&place, &backup.id, &named("copy")).await);
    assert_eq!(object(&admin, "copy").await["status"]["splits"]["state"], "Never");
}
