//! Transactions against the scripted cluster: conflicts, lost replies, rerouting and ambiguity.

use crate::cluster::{Cluster, Fault, shard};
use std::cell::Cell;
use std::collections::HashSet;
use std::time::Duration;
use undb_proto::wire_error;
use undb_sdk::{
    Batch, Client, Commit, Error, ErrorCode, Expect, Key, Mutation, Record, ScanOptions, Table, Timeouts,
    WriteOutcome,
};

/// Returns a cluster whose table is split at "m", with 1 at "a" and at "z".
async fn two_shards() -> (Cluster, Client, Table) {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    let client = cluster.client().await;
    let table = client.table("default").await.expect("exists");
    for key in ["a", "z"] {
        table.put(key, "1").await.expect("written");
    }
    (cluster, client, table)
}

fn text(record: Option<Record>) -> String {
    record.map_or("-".into(), |record| String::from_utf8_lossy(&record.value).into_owned())
}

async fn values<const N: usize>(table: &Table, keys: [&str; N]) -> Vec<String> {
    table.get_many(keys).await.expect("read").into_iter().map(text).collect()
}

fn names(records: &[(Key, Record)]) -> String {
    records.iter().map(|(key, _)| String::from_utf8_lossy(&key.hash)).collect()
}

/// Increments "a", "p" and "z" in a transaction that must run only once. `before_commit` runs after its read.
async fn increment_all(client: &Client, table: &Table, before_commit: &dyn Fn()) -> Result<(), Error> {
    let runs = &Cell::new(0);
    let work = |tx: undb_sdk::Transaction| async move {
        assert_eq!(runs.replace(1), 0, "the closure has run again");
        tx.get(table, "z").await?;
        before_commit();
        ["z", "p", "a"].into_iter().try_for_each(|key| tx.write(table, Mutation::increment(key, 1)))
    };
    client.transact(work).await
}

fn request_ids(cluster: &Cluster) -> usize {
    let world = cluster.world.lock();
    world.transactions.attempts.iter().map(|(id, _)| (id.client, id.seq)).collect::<HashSet<_>>().len()
}

#[tokio::test]
async fn a_conflict_runs_the_closure_again_with_its_age_and_then_with_turns() {
    let (cluster, client, table) = two_shards().await;
    cluster.world.lock().turn_log = Some(Vec::new());
    let (table, runs) = (&table, &Cell::new(0));
    let copied = client.transact(|tx| async move {
        let value = text(tx.get(table, "z").await?);
        if runs.replace(runs.get() + 1) < 2 {
            table.increment("z", 1).await?;
        }
        assert_eq!(text(tx.get(table, "z").await?), value, "reads are repeatable");
        tx.put(table, "a", value.clone())?;
        Ok::<_, Error>(value)
    });
    assert_eq!(copied.await.expect("committed"), "3");
    assert_eq!(values(table, ["a", "z"]).await, ["3", "3"]);
    assert_eq!(request_ids(&cluster), 3);
    let world = cluster.world.lock();
    let attempts: Vec<_> = world.transactions.attempts.iter().map(|(_, request)| request).collect();
    assert!(attempts.iter().all(|request| request.began_ms == attempts[0].began_ms && request.began_ms != 0));
    let with_turn = attempts.iter().map(|request| request.parts.iter().filter(|part| part.turn != 0).count());
    assert_eq!(with_turn.collect::<Vec<_>>(), [0, 0, 2]);
    assert_eq!(
        world.turn_log.iter().flatten().filter(|entry| **entry == "grant").count(),
        2,
        "one in each shard"
    );
}

#[tokio::test]
async fn endless_conflicts_end_at_the_deadline_with_nothing_written() {
    let (_cluster, client, table) = two_shards().await;
    let table = &table;
    let lost = client.transact_within(Duration::from_millis(30), |tx| async move {
        tx.get(table, "z").await?;
        table.increment("z", 1).await?;
        tx.delete(table, "a")
    });
    assert!(matches!(lost.await, Err(Error::DeadlineExceeded { .. })));
    assert_eq!(values(table, ["a"]).await, ["1"]);
}

#[tokio::test]
async fn a_lost_reply_and_a_split_leave_one_commit_under_one_id() {
    let (cluster, client, table) = two_shards().await;
    let faults = || {
        cluster.fault(Fault::DropReply);
        cluster.fault(Fault::Ambiguous);
        let mut world = cluster.world.lock();
        let split = vec![shard(1, "", "m", 1), shard(2, "m", "t", 2), shard(3, "t", "", 2)];
        world.stale_route = Some(std::mem::replace(&mut world.shards, split));
    };
    increment_all(&client, &table, &faults).await.expect("committed");
    let replies_are_lost = || {
        cluster.fault(Fault::DropReply);
        cluster.world.lock().transactions.part_errors =
            [None, Some(wire_error(ErrorCode::NotLeader, ""))].into();
    };
    increment_all(&client, &table, &replies_are_lost).await.expect("committed");
    assert_eq!(values(&table, ["a", "p", "z"]).await, ["3", "2", "3"]);
    assert_eq!(request_ids(&cluster), 2);
    let world = cluster.world.lock();
    let parts: Vec<_> = world.transactions.attempts.iter().map(|(_, request)| request.parts.len()).collect();
    // A slow machine can add attempts, and deliver one late.
    assert!(parts[0] == 2 && parts.contains(&3), "the commit was divided again after the split: {parts:?}");
}

#[tokio::test]
async fn a_refusal_is_definite_only_if_no_earlier_attempt_is_in_doubt() {
    let (cluster, client, table) = two_shards().await;
    let script = |codes: &[Option<ErrorCode>]| {
        let errors = codes.iter().map(|code| code.map(|code| wire_error(code, "")));
        cluster.world.lock().transactions.part_errors = errors.collect();
    };
    let codes = [ErrorCode::ServerBusy, ErrorCode::DeadlineExceeded, ErrorCode::Overflow].map(Some);
    let error = increment_all(&client, &table, &|| script(&codes)).await.expect_err("refused");
    assert_eq!(error.code(), ErrorCode::Overflow);
    assert_eq!(values(&table, ["a"]).await, ["1"]);

    let after_a_lost_reply = || {
        cluster.fault(Fault::DropReply);
        script(&[None, Some(ErrorCode::Overflow)]);
    };
    assert!(increment_all(&client, &table, &after_a_lost_reply).await.expect_err("unknown").is_ambiguous());
    let forgotten = increment_all(&client, &table, &|| cluster.fault(Fault::Forget)).await;
    assert!(forgotten.expect_err("unknown").is_ambiguous());
    increment_all(&client, &table, &|| cluster.fault(Fault::TooOld)).await.expect("a new id is safe");
    assert_eq!(values(&table, ["a"]).await, ["4"]);
}

#[tokio::test]
async fn a_commit_without_an_answer_by_its_deadline_is_ambiguous() {
    let (cluster, ..) = two_shards().await;
    let timeouts = Timeouts { write: Duration::from_millis(200), ..Timeouts::default() };
    let client = Client::connect(cluster.options().timeouts(timeouts)).await.expect("connects");
    let table = client.table("default").await.expect("exists");
    let error =
        increment_all(&client, &table, &|| cluster.fault(Fault::Ignore)).await.expect_err("no answer");
    assert!(error.is_ambiguous(), "{error}");
}

#[tokio::test]
async fn a_read_only_transaction_commits_only_if_the_leaders_cannot_tell() {
    let (cluster, client, table) = two_shards().await;
    let table = &table;
    let cost = async |keys: [&str; 2]| {
        client.transact(|tx| async move { tx.get_many(table, keys).await }).await.expect("read");
        let transactions = std::mem::take(&mut cluster.world.lock().transactions);
        (transactions.validations, transactions.attempts.len())
    };
    assert_eq!(cost(["a", "b"]).await, (0, 0));
    assert_eq!(cost(["a", "z"]).await, (2, 0));
    cluster.world.lock().transactions.is_unsure = true;
    assert_eq!(cost(["a", "z"]).await, (2, 1));
}

#[tokio::test]
async fn an_error_is_reported_only_if_its_reads_were_of_one_moment() {
    let (_cluster, client, table) = two_shards().await;
    let table = &table;
    let failed = client.transact(|tx| async move {
        let first = text(tx.get(table, "a").await?);
        if first == "1" {
            table.write_atomic(["a", "z"].map(|key| Mutation::put(key, "2")).into_iter().collect()).await?;
        }
        tx.put(table, "b", "never")?;
        Err::<(), _>(Error::InvalidArgument { message: first + &text(tx.get(table, "z").await?) })
    });
    assert_eq!(failed.await.expect_err("its own error").to_string(), "22");
    assert_eq!(values(table, ["b"]).await, ["-"]);
}

#[tokio::test]
async fn a_scan_sees_own_writes_and_conflicts_only_with_what_it_has_passed() {
    let (_cluster, client, table) = two_shards().await;
    let (table, runs) = (&table, &Cell::new(0));
    for key in ["n", "p", "r"] {
        table.put(key, "1").await.expect("written");
    }
    let seen = client.transact(|tx| async move {
        tx.delete(table, "n")?;
        tx.put(table, "b", "2")?;
        let first = names(&tx.scan(table, ScanOptions::all(), 3).await?);
        // The first key is a phantom, and the second lies beyond the limit.
        table.put(["c", "s"][runs.replace(runs.get() + 1)], "1").await?;
        Ok::<_, Error>(first)
    });
    assert_eq!(seen.await.expect("committed"), "abc");
    let seen = client.transact(|tx| async move {
        tx.delete(table, "z")?;
        tx.put(table, "d", "2")?;
        tx.scan(table, ScanOptions::all().reverse().page_len(2), 5).await
    });
    assert_eq!(names(&seen.await.expect("committed")), "srpdc");
}

#[tokio::test]
async fn atomic_batches_and_gets_become_transactions_only_across_shards() {
    let (cluster, _client, table) = two_shards().await;
    let batch = |second: Mutation| Batch::new().and(Mutation::increment("b", 5)).and(second);
    assert!(table.write_atomic(batch(Mutation::delete("c"))).await.expect("written").is_applied());
    assert_eq!(table.get_atomic(["b", "a", "b"], true).await.expect("read").len(), 3);
    assert_eq!(request_ids(&cluster), 0);

    let refused = table.write_atomic(batch(Mutation::check("z", Expect::Absent))).await.expect("answered");
    assert!(matches!(refused, WriteOutcome::ConditionFailed { index: 1, current: Some(_) }), "{refused:?}");
    let applied = table.write_atomic(batch(Mutation::delete("z"))).await.expect("answered");
    assert_eq!(applied.change().map(|change| change.number), Some(10));

    for (is_unsure, commits) in [(false, 2), (true, 3)] {
        cluster.world.lock().transactions.is_unsure = is_unsure;
        let records = table.get_atomic(["z", "b"], true).await.expect("read");
        assert_eq!(records.into_iter().map(text).collect::<Vec<_>>(), ["-", "10"]);
        assert_eq!(request_ids(&cluster), commits);
    }
}

#[tokio::test]
async fn misuse_and_old_stores_get_clear_errors_before_anything_is_sent() {
    let (cluster, client, table) = two_shards().await;
    let foreign = &cluster.client().await.table("default").await.expect("exists");
    let table = &table;
    let says = |error: Error, text: &str| assert!(error.to_string().contains(text), "{error}");
    let kept = client.transact(|tx| async move {
        says(tx.put(foreign, "a", "2").expect_err("refused"), "another client");
        says(tx.write(table, Mutation::check("a", Expect::Absent)).expect_err("refused"), "condition");
        Ok::<_, Error>(tx)
    });
    says(kept.await.expect("empty").delete(table, "a").expect_err("refused"), "has ended");

    let mixed = Commit::new().write(table, Mutation::delete("a")).write(foreign, Mutation::delete("z"));
    says(mixed.run().await.expect_err("refused"), "another client");
    let value = bytes::Bytes::from(vec![0; 12 << 20]);
    let large = ["a", "b", "z"].map(|key| Mutation::put(key, value.clone())).into_iter().collect();
    says(table.write_atomic(large).await.expect_err("refused"), "in a transaction");
    assert_eq!(request_ids(&cluster), 0);
}
