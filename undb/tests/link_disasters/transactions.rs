//! Transactions stay whole at a standby, in a forced failover, and in a replay. Change streams say where states are skipped.

use super::{Scenario, Stage};
use crate::harness::{
    Cluster, Poll, RedisClient, Result, Shape, Site, TempDev, connect, must, unused_address,
};
use futures::future::{join_all, try_join_all};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use undb_sdk::{ChangesFrom, Span};

pub const SCENARIOS: &[Scenario] = &[
    ("transfers-in-one-shard", |stage| Box::pin(transfers_are_replayed_whole_or_skipped(stage, 1))),
    ("transfers-across-shards", |stage| Box::pin(transfers_are_replayed_whole_or_skipped(stage, 4))),
    ("active-transaction", |stage| Box::pin(a_transaction_is_not_merged_in_part(stage))),
    ("skipped-states", |stage| Box::pin(streams_mark_every_skipped_state(stage))),
];

const EXIT_SKIPPED: i32 = 10;
const WRITERS: usize = 16;
const KEYS_OF_A_WRITE: usize = 12;

async fn transfer(redis: &RedisClient, payer: &str, payee: &str, amount: u32) -> Result<()> {
    redis.transaction(&[format!("DECRBY {payer} {amount}"), format!("INCRBY {payee} {amount}")]).await
}

/// Replays the saved lines after `edit`, and returns the balances.
async fn replay_edited(stage: &Stage<'_>, edit: impl Fn(&mut Value)) -> Result<Vec<i64>> {
    let Stage { east, west, table, .. } = *stage;
    let mut lines = east.saved(table)?;
    lines.iter_mut().for_each(edit);
    let file = must(tempfile::NamedTempFile::new());
    must(std::fs::write(&file, lines.iter().map(|line| format!("{line}\n")).collect::<String>()));
    let ran = west.run(&format!("link replay {table} {}", file.path().display())).await?;
    assert!(
        ran.code == EXIT_SKIPPED && ran.says("a\tskipped: it may have been written in a transaction"),
        "{ran}"
    );
    west.redis(table).await?.query("MGET a b c d x y").await
}

async fn transfers_are_replayed_whole_or_skipped(stage: &Stage<'_>, shards: u32) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(shards, "").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.repeat(&["a", "b", "c", "d", "x", "y"].map(|key| format!("SET {key} 1000"))).await?;
    west.pause(table).await?;
    // The second transfer overwrites a key of the first, so the last states of `a` and `b` have different versions.
    transfer(&old, "a", "b", 300).await?;
    transfer(&old, "b", "c", 20).await?;
    old.transaction(&["DECRBY x 5", "INCRBY y 5", "RPUSH log x-y", "HSET last payer x"].map(String::from))
        .await?;
    // Concurrent writes share log entries, and a plain write hides that a transaction has changed `c`.
    let singles = ["SET disputed old", "SET plain old", "HSET hash f 1 g 2", "RPUSH list 1", "INCRBY c 0"];
    try_join_all(singles.map(async |command| east.redis(table).await?.run(command).await)).await?;
    stage.fail_over().await?;
    transfer(&new, "c", "d", 1).await?;
    new.run("SET disputed new").await?;
    stage.return_diverged().await?;
    east.repair(table, west).await?;

    let unchanged = [1000, 1000, 999, 1001, 1000, 1000];
    let of_older_release = |line: &mut Value| _ = line.as_object_mut().and_then(|line| line.remove("group"));
    assert_eq!(replay_edited(stage, of_older_release).await?, unchanged);
    assert_eq!(replay_edited(stage, |line| line["group"] = 0.into()).await?, unchanged);

    // The repair knows the groups only if east still had its recent changes after the restart.
    let lines = east.saved(table)?;
    let group = |key: &str| lines.iter().find(|line| line["key"] == key).map(|line| line["group"].clone());
    assert!(group("a") == group("c") && group("x") == group("log"), "{lines:?}");
    assert!(group("a") != group("x") || group("a") == Some(0.into()), "{lines:?}");
    assert_eq!(["disputed", "plain", "hash", "list"].map(group), [1; 4].map(|none| Some(none.into())));
    let unknown = |line: &mut Value| line["group"] = u8::from(line["group"] == 1).into();
    assert_eq!(replay_edited(stage, unknown).await?, unchanged);
    assert_eq!(new.query::<Vec<String>>("MGET disputed plain").await?, ["new", "old"]);
    assert_eq!(new.query::<Vec<String>>("HMGET hash f g").await?, ["1", "2"]);
    let known = |line: &mut Value| {
        if line["group"] != 1 {
            line["group"] = (2 + u8::from(["a", "b", "c"].iter().any(|key| line["key"] == *key))).into();
        }
    };
    assert_eq!(replay_edited(stage, known).await?, [1000, 1000, 999, 1001, 995, 1005]);
    assert_eq!(new.query::<Vec<String>>("LRANGE log 0 -1").await?, ["x-y"]);
    assert_eq!(new.query::<String>("HGET last payer").await?, "x");

    let ran = west.run(&format!("link replay {table} {table}.jsonl --accept-damage")).await?;
    assert_eq!(ran.code, EXIT_SKIPPED, "{ran}");
    assert_eq!(new.query::<Vec<i64>>("MGET a b c d x y").await?, [700, 1280, 999, 1001, 995, 1005]);
    Ok(())
}

async fn a_transaction_is_not_merged_in_part(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "--active").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.run("SET seat free").await?;
    west.pause(table).await?;
    old.transaction(&["SET seat ann", "SET ticket-of-ann seat"].map(String::from)).await?;
    stage.fail_over().await?;
    new.run("SET seat bob").await?;
    stage.return_diverged().await?;
    let names_reason = |status: &Value| status["reason"].to_string().contains("a batch or transaction");
    east.await_link(table, "the reason", names_reason).await?;
    assert_eq!(new.query::<u8>("EXISTS ticket-of-ann").await?, 0);
    Ok(())
}

/// Concurrent commands share commits at the primary, and the link sends the standby only the latest of several states.
async fn streams_mark_every_skipped_state(stage: &Stage<'_>) -> Result<()> {
    const ROUNDS: usize = 5;
    let Stage { east, west, table, .. } = *stage;
    stage.link(4, "").await?;
    let mut streams = Vec::new();
    for site in [east, west] {
        streams.push(must(
            must(connect(&site.api).await.table(table).await).changes(Span::All, ChangesFrom::Now).await,
        ));
    }
    let clients = try_join_all((0..WRITERS).map(|_| east.redis(table))).await?;
    for _ in 0..ROUNDS {
        try_join_all(clients.iter().map(|redis| redis.run("INCR merged"))).await?;
        try_join_all(clients.iter().map(|redis| transfer(redis, "payer", "payee", 1))).await?;
    }
    for mut stream in streams {
        let mut counts = BTreeMap::<_, usize>::new();
        while counts.len() < 3 || counts.values().any(|count| *count < ROUNDS * WRITERS) {
            let batch = must(stream.next().await);
            for event in &batch.events {
                let count = must(
                    String::from_utf8_lossy(&event.record.value).trim_start_matches('-').parse::<usize>(),
                );
                let before = counts.insert(event.key.clone(), count).unwrap_or(0);
                assert!(
                    count == before + 1 || (event.coalesced && batch.coalesced),
                    "{event:?} follows {before}"
                );
            }
        }
    }
    Ok(())
}

fn keys_of(write: usize) -> impl Iterator<Item = String> {
    (0..KEYS_OF_A_WRITE).map(move |part| format!("{write}:{part}"))
}

async fn keep_writing(redis: &RedisClient, next: &Cell<usize>) {
    loop {
        let pairs: Vec<String> = keys_of(next.replace(next.get() + 1)).map(|key| key + " 1").collect();
        let _fails_without_a_store = redis.run(&format!("MSET {}", pairs.join(" "))).await;
    }
}

/// Panics unless each `MSET` has all its keys, and returns the number of writes.
async fn count_whole_writes(redis: &RedisClient) -> Result<usize> {
    let mut sizes = BTreeMap::<String, usize>::new();
    for key in redis.query_patiently::<Vec<String>>("KEYS *").await? {
        *sizes.entry(key.split(':').next().unwrap_or_default().into()).or_default() += 1;
    }
    let count = sizes.len();
    sizes.retain(|_, size| *size != KEYS_OF_A_WRITE);
    assert!(sizes.is_empty(), "these of {count} writes are incomplete: {sizes:?}");
    Ok(count)
}

/// Reads each of the first writes at the standby while it arrives.
async fn read_whole_writes(west: &Site, table: &str, count: usize) -> Result<()> {
    let redis = west.redis(table).await?;
    redis.run("READONLY whole").await?;
    for write in 0..count {
        let (poll, line) =
            (Poll::new("a write to arrive"), format!("EXISTS {}", Vec::from_iter(keys_of(write)).join(" ")));
        loop {
            match redis.query::<usize>(&line).await {
                Ok(KEYS_OF_A_WRITE) => break,
                Ok(found) => assert_eq!(found, 0, "a whole read has a part of write {write}"),
                Err(_refused) => {}
            }
            poll.pause(write).await?;
        }
    }
    Ok(())
}

/// Each shard has one replica, so the changes of one store stop while those of the other continue.
async fn lose_one_store_first(east_cluster: &mut Cluster, dir: &std::path::Path) -> Result<()> {
    const TABLE: &str = "torn";
    let west_dev = TempDev::start_with(&["--stores", "1", "--link", &unused_address()?]).await?;
    let west = Site::new("west", &west_dev.api, &west_dev.resp, dir)?;
    east_cluster.add_link().await?;
    let east = Site::new("east", east_cluster.endpoint(), east_cluster.resp(), dir)?;
    east.table(TABLE, json!({"replication": {"factor": 1}, "partitioning": {"type": "hash", "shards": 6}}))
        .await?;
    east.repeat(&format!("link add {TABLE} --to {} --wait 120", west.api)).await?;
    west.catch_up(TABLE).await?;
    // The first shard is the home of most writes, and must stay, so that it commits those that the lost store has prepared.
    let shards: Value =
        must(serde_json::from_str(&east.good(&format!("get shards --table {TABLE} -o json")).await?));
    let shards = shards.get("items").unwrap_or(&shards).as_array().cloned().unwrap_or_default();
    let stores: Vec<&Value> = shards.iter().map(|shard| &shard["status"]["leader"]["store"]).collect();
    let victim =
        stores.iter().find(|store| **store != stores[0]).expect("the table has shards in two stores");
    let victim = json!(east.objects("stores", victim.to_string().trim_matches('"')).await?).to_string();
    let has_address =
        |name: &&str| east_cluster.address_of(name).is_some_and(|at| victim.contains(&format!("{at:?}")));
    let victim =
        ["store-1", "store-2", "store-3"].into_iter().find(has_address).expect("the store has a process");

    let (next, clients) = (Cell::new(0), try_join_all((0..WRITERS).map(|_| east.redis(TABLE))).await?);
    let lose_store = async {
        read_whole_writes(&west, TABLE, 4 * WRITERS).await?;
        east_cluster.process(victim)?.kill();
        west.await_link(TABLE, "the lag", |status| status["lagMs"].as_u64() > Some(1500)).await.map(drop)
    };
    tokio::select! {
        _ = join_all(clients.iter().map(|redis| keep_writing(redis, &next))) => unreachable!("the writers never end"),
        lost = lose_store => lost?,
    }
    east_cluster.process("link")?.kill();
    west.good(&format!("link failover {TABLE} --yes")).await?;
    assert!(count_whole_writes(&west.redis(TABLE).await?).await? >= 4 * WRITERS);
    Ok(())
}

#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn transactions_stay_whole_when_one_store_of_the_primary_is_lost_first() {
    let dir = tempfile::tempdir().expect("temp dir");
    let shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
    let mut cluster = must(Cluster::start_changed(shape, super::serve_all_tables).await);
    let outcome = lose_one_store_first(&mut cluster, dir.path()).await;
    must(cluster.end("east", outcome));
}
