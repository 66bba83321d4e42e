//! Redis commands on keys without hash tags, in a table with eight shards.

use crate::harness::shared::create_table;
use crate::harness::{RedisClient, TempDev, connect, eventually, must};
use futures::future::{LocalBoxFuture, join, join_all};
use serde_json::json;
use std::cell::Cell;
use undb_sdk::{Client, Table};

/// A command is given as words that are separated by spaces, so the script has none.
const TRANSFER: &str = "redis.call('SET',KEYS[1],redis.call('GET',KEYS[1])-1);\
    redis.call('SET',KEYS[2],redis.call('GET',KEYS[2])+1)";
const ROUNDS: i64 = 6;

/// A cluster with one table. Each test has its own, because another test's load could make a command time out.
struct World {
    dev: TempDev,
    client: Client,
    table: Table,
}

impl World {
    async fn start(shards: u32) -> Self {
        let dev = must(TempDev::start().await);
        let client = connect(dev.endpoint()).await;
        let spec = json!({"partitioning": {"type": "hash", "shards": shards}});
        let table = create_table(&client, "redis", spec).await;
        Self { dev, client, table }
    }

    async fn connect(&self) -> RedisClient {
        must(RedisClient::connect(self.dev.resp(), self.table.name()).await)
    }
}

/// In the gate, the proxy's `collection::shards::` tests and the `MSET`s of `chaos` check that these commands are atomic.
#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn commands_on_several_keys_are_atomic_across_shards_and_hold_no_splits() {
    let world = World::start(8).await;
    let keys = |prefix: &str| {
        let keys = undb_load::key_of_each_shard(&world.table, prefix);
        assert_eq!(keys.len(), 8);
        keys
    };
    mget_never_sees_part_of_an_mset(&world, &keys("set-")).await;
    multi_and_scripts_keep_the_total(&world, &keys("account-")).await;
    a_watched_key_of_another_shard_aborts_exec(&world, &keys("watched-")).await;
    rename_moves_every_type(&world, &keys("renamed-")).await;
    blocking_pops_wait_for_every_shard(&world, &keys("queue-")).await;
    let found = world.client.admin().get("tables", world.table.name(), "").await.expect("the table");
    let object: serde_json::Value = found[0].parse().expect("JSON");
    assert!(object["status"]["splits"].is_null(), "{object}");
}

/// Runs `check` on the numbers that MGET returns, again and again until `writes` has ended.
async fn read_during(world: &World, keys: &[String], writes: impl Future, check: impl Fn(&[i64])) {
    let (reader, is_over) = (world.connect().await, Cell::new(false));
    let read = async {
        while !is_over.get() {
            check(&must(reader.query_patiently::<Vec<i64>>(&format!("MGET {}", keys.join(" "))).await));
        }
    };
    let write = async {
        writes.await;
        is_over.set(true);
    };
    join(read, write).await;
}

fn mset(keys: &[String], value: i64) -> String {
    keys.iter().fold("MSET".into(), |line, key| format!("{line} {key} {value}"))
}

async fn mget_never_sees_part_of_an_mset(world: &World, keys: &[String]) {
    let redis = world.connect().await;
    must(redis.run(&mset(keys, 0)).await);
    let writer = async |first: i64| {
        let redis = world.connect().await;
        for value in first..first + ROUNDS {
            must(redis.query_patiently::<()>(&mset(keys, value)).await);
        }
    };
    let check = |seen: &[i64]| assert!(seen.iter().all(|value| *value == seen[0]), "MGET returns {seen:?}");
    read_during(world, keys, join_all([100, 200].map(writer)), check).await;
    assert_eq!(must(redis.query::<i64>(&format!("MSETNX absent 1 {} 1", keys[7])).await), 0);
    assert_eq!(must(redis.query::<i64>(&format!("DEL absent {}", keys.join(" "))).await), 8);
}

async fn multi_and_scripts_keep_the_total(world: &World, keys: &[String]) {
    let keys = &keys[..3];
    let redis = world.connect().await;
    must(redis.run(&mset(keys, 0)).await);
    // An attempt with an ambiguous outcome is repeated, so its transfer may be applied twice.
    let transfer = async |lines: &[String], ambiguous: &Cell<i64>| {
        let redis = world.connect().await;
        for _ in 0..ROUNDS {
            ambiguous.set(ambiguous.get() + must(redis.write_patiently(lines).await));
        }
    };
    let multi = [format!("DECRBY {} 10", keys[0]), format!("INCRBY {} 10", keys[1])];
    let script = [format!("EVAL {TRANSFER} 2 {} {}", keys[1], keys[2])];
    let (ambiguous_multis, ambiguous_scripts) = (Cell::new(0), Cell::new(0));
    let writes = join(transfer(&multi, &ambiguous_multis), transfer(&script, &ambiguous_scripts));
    let check = |seen: &[i64]| assert_eq!(seen.iter().sum::<i64>(), 0, "MGET returns {seen:?}");
    read_during(world, keys, writes, check).await;
    let balances: Vec<i64> = must(redis.query_patiently(&format!("MGET {}", keys.join(" "))).await);
    let (multis, scripts) = (-balances[0] / 10, balances[2]);
    assert_eq!(balances, [-10 * multis, 10 * multis - scripts, scripts]);
    for (applied, ambiguous) in [(multis, ambiguous_multis.get()), (scripts, ambiguous_scripts.get())] {
        assert!(
            (ROUNDS..=ROUNDS + ambiguous).contains(&applied),
            "{balances:?} after {ambiguous} ambiguous attempts"
        );
    }
}

async fn a_watched_key_of_another_shard_aborts_exec(world: &World, keys: &[String]) {
    let (redis, other) = join(world.connect(), world.connect()).await;
    for is_disturbed in [true, false] {
        must(redis.run(&format!("WATCH {}", keys[7])).await);
        if is_disturbed {
            must(other.run(&format!("SET {} changed", keys[7])).await);
        }
        must(redis.run("MULTI").await);
        must(redis.run(&mset(&keys[..2], 1)).await);
        let replies: Option<Vec<String>> = must(redis.query("EXEC").await);
        let written: usize = must(other.query(&format!("EXISTS {} {}", keys[0], keys[1])).await);
        assert_eq!((replies.is_none(), written), (is_disturbed, if is_disturbed { 0 } else { 2 }));
    }
}

async fn rename_moves_every_type(world: &World, keys: &[String]) {
    let redis = world.connect().await;
    // Each value replaces the one before it, which has another type.
    for (kind, source) in crate::harness::REDIS_TYPES.into_iter().zip(keys) {
        must(redis.grow(kind, source, 40, 500).await);
        let value = must(redis.value(source).await);
        must(redis.run(&format!("RENAME {source} {}", keys[7])).await);
        let (left, moved) = (must(redis.value(source).await), must(redis.value(&keys[7]).await));
        assert!(
            value.is_some() && left.is_none() && moved == value,
            "{value:?} became {left:?} and {moved:?}"
        );
    }
}

async fn blocking_pops_wait_for_every_shard(world: &World, keys: &[String]) {
    let (consumer, producer) = join(world.connect(), world.connect()).await;
    let pop = format!("BLPOP {} 60", keys.join(" "));
    let push = async {
        // Either order is valid, but the pause makes it likely that BLPOP has to wait.
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        must(producer.run(&format!("RPUSH {} first second third", keys[5])).await);
    };
    let (popped, ()) = join(consumer.query::<(String, String)>(&pop), push).await;
    assert_eq!(must(popped), (keys[5].clone(), "first".into()));
    let moved: String = must(consumer.query(&format!("BLMOVE {} {} LEFT RIGHT 60", keys[5], keys[2])).await);
    assert_eq!(moved, "second");
    // The first key that has an element is served first.
    assert_eq!(must(consumer.query::<(String, String)>(&pop).await), (keys[2].clone(), "second".into()));
    assert_eq!(must(consumer.query::<(String, String)>(&pop).await), (keys[5].clone(), "third".into()));
}

#[tokio::test]
async fn watch_notices_an_absent_key_that_any_client_has_created_and_deleted() {
    let world = World::start(1).await;
    let (watcher, other) = (world.connect().await, world.connect().await);
    let commits_after = async |change: LocalBoxFuture<'_, ()>| {
        must(watcher.run("WATCH k").await);
        change.await;
        must(watcher.run("MULTI").await);
        must(watcher.run("INCR done").await);
        must(watcher.query::<Option<Vec<i64>>>("EXEC").await).is_some()
    };
    let through_sdk = async |key: &'static str| {
        world.table.put(key, "v").await.expect("a put");
        world.table.delete(key).await.expect("a delete");
    };
    assert!(!commits_after(Box::pin(through_sdk("k"))).await);
    let in_one_commit = async { must(other.transaction(&["SET k v".into(), "DEL k".into()]).await) };
    assert!(!commits_after(Box::pin(in_one_commit)).await);
    // A change of leader also aborts the transaction.
    eventually("commits while the key stays absent", async || {
        let has_committed = commits_after(Box::pin(through_sdk("other"))).await
            && commits_after(Box::pin(async { must(other.run("DEL k").await) })).await;
        has_committed.then_some(()).ok_or_else(|| "EXEC has aborted".to_owned())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_script_that_lists_keys_and_creates_one_commits_on_a_busy_table() {
    let (world, is_over) = (World::start(2).await, Cell::new(false));
    let write = async |number: usize| {
        let redis = world.connect().await;
        while !is_over.get() {
            must(redis.query_patiently::<()>(&format!("SET busy-{number} v")).await);
        }
    };
    // The hash is large enough for an entry in the collector's registry, which the script's own turn covers.
    let script = "redis.call('KEYS','*');redis.call('HSET',KEYS[1],unpack(ARGV))";
    let create = async {
        let redis = world.connect().await;
        let fields: String = (0..70).map(|n| format!(" {n} {n:0500}")).collect();
        for round in 0..3 {
            must(redis.query_patiently::<()>(&format!("EVAL {script} 1 new-{round}{fields}")).await);
            assert_eq!(must(redis.query::<usize>(&format!("HLEN new-{round}")).await), 70);
        }
        is_over.set(true);
    };
    join(join_all((0..8).map(&write)), create).await;
}

#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_hash_of_thirty_thousand_fields_replaces_another() {
    let world = World::start(2).await;
    let redis = world.connect().await;
    must(redis.grow("hash", "prices:new", 30_000, 4).await);
    must(redis.run("HSET prices old 1").await);
    let expected = must(redis.value("prices:new").await);
    must(redis.run("RENAME prices:new prices").await);
    assert!(must(redis.value("prices").await) == expected);
    assert!(must(redis.value("prices:new").await).is_none());
}

#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn past_the_limits_a_write_is_refused_and_an_exists_reads_a_snapshot() {
    let world = World::start(2).await;
    let redis = world.connect().await;
    must(redis.query_patiently::<()>("MSET 0 v 7 v 250000 v").await);
    let keys: String = (0..=undb_types::TRANSACTION_RECORDS_MAX).map(|n| format!(" {n}")).collect();
    let pairs: String = (0..36).map(|n| format!(" {n} {}", "x".repeat(1 << 20))).collect();
    for line in [format!("DEL{keys}"), format!("MSET{pairs}")] {
        let refusal = redis.run(&line).await.expect_err("it exceeds a transaction");
        assert!(format!("{refusal:#}").contains("split it into commands"));
    }
    assert_eq!(must(redis.query_patiently::<i64>(&format!("EXISTS{keys}")).await), 3);
}
