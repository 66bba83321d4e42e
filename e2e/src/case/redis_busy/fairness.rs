//! Operations that read before they write must succeed while other clients write the same keys, and must lose no write.

use super::stage::{Stage, during_writes, eval, exec, fields};
use crate::case::redis_parts;
use crate::harness::{HarnessError, Poll, RedisClient, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use undb_sdk::{Span, Table};

const WRITERS: usize = 8;
/// An operation is repeated, because it could win once by chance.
const REPEATS: u64 = 3;
const LARGE_HASH_LEN: u64 = 5000;

/// Reads and deletes a counter in one transaction, and returns its value.
async fn drain(client: &RedisClient, key: &str) -> Result<u64> {
    let (value, _): (Option<u64>, u64) =
        exec(client, &[&format!("GET {key}"), &format!("DEL {key}")]).await?;
    Ok(value.unwrap_or(0))
}

/// Drains a counter that the writers increment. Every increment must be counted once.
async fn drain_during<W>(
    client: &RedisClient,
    key: &str,
    writers: &[W],
    increment: impl AsyncFn(&W, u64) -> Result<()>,
) -> Result<String> {
    let drains = async {
        let mut sum = 0;
        for _ in 0..REPEATS {
            sum += drain(client, key).await?;
        }
        Ok(sum)
    };
    let (drained, writes) = during_writes(writers, increment, drains).await?;
    let counted = drained + drain(client, key).await?;
    ensure!(counted == writes, "{writes} increments were acknowledged, and {counted} were counted");
    Ok(format!("{writes} increments were counted"))
}

pub async fn counter_drain(stage: &Stage<'_>) -> Result<String> {
    let ((client, _), writers) = (stage.pair().await?, stage.clients(WRITERS).await?);
    let increment = async |writer: &RedisClient, _: u64| writer.run("INCR drained").await;
    drain_during(&client, "drained", &writers, increment).await
}

pub async fn sdk_writer(stage: &Stage<'_>) -> Result<String> {
    let ((client, _), writers) = (stage.pair().await?, stage.sdk_clients(4).await?);
    let increment = async |table: &Table, _: u64| {
        table.increment("drained-sdk", 1).await.map(drop).map_err(HarnessError::client("an increment"))
    };
    drain_during(&client, "drained-sdk", &writers, increment).await
}

pub async fn expire(stage: &Stage<'_>) -> Result<String> {
    let ((client, _), writers) = (stage.pair().await?, stage.clients(WRITERS).await?);
    let set = async |writer: &RedisClient, n: u64| writer.run(&format!("SET overwritten {n}")).await;
    let expires = async {
        // Unlike the plain form, a form with a flag has to read the key.
        for flag in ["", " LT"].repeat(REPEATS as usize) {
            let is_set: bool = client.query(&format!("PEXPIRE overwritten 600000{flag}")).await?;
            ensure!(is_set || !flag.is_empty(), "PEXPIRE has not found the key");
        }
        Ok(())
    };
    let ((), writes) = during_writes(&writers, set, expires).await?;
    Ok(format!("PEXPIRE has succeeded during {writes} writes"))
}

/// A transaction on unused keys must succeed while another transaction of its proxy contends for a busy key.
pub async fn bystander(stage: &Stage<'_>) -> Result<String> {
    let ((client, _), (contender, _)) = (stage.pair().await?, stage.pair().await?);
    let (writers, contenders) = (stage.clients(WRITERS).await?, [contender]);
    let increment = async |writer: &RedisClient, _: u64| writer.run("INCR contended").await;
    let contend = async |contender: &RedisClient, _: u64| {
        exec::<()>(contender, &["GET contended", "DEL contended", "INCR contended-drains"]).await
    };
    let stand_by = async {
        for expected in 1..=REPEATS {
            let found: (u64, u64) = exec(&client, &["INCR unused-1", "INCR unused-2"]).await?;
            ensure!(found == (expected, expected), "transaction {expected} has returned {found:?}");
        }
        Ok(())
    };
    let contention = during_writes(&contenders, contend, stand_by);
    let (((), drains), writes) = during_writes(&writers, increment, contention).await?;
    Ok(format!("it has succeeded during {drains} other transactions and {writes} writes"))
}

pub async fn queue_script(stage: &Stage<'_>) -> Result<String> {
    const ENQUEUE: &str = "for job = 1, 100 do local name = KEYS[1] .. ':' .. ARGV[1] .. ':' .. job \
        redis.call('HSET', name, 'attempts', 0) redis.call('RPUSH', KEYS[1], name) end";
    let (client, producer) = stage.pair().await?;
    let push = async |producer: &RedisClient, n: u64| producer.run(&format!("RPUSH {{jobs}} {n}")).await;
    let scripts = async {
        for round in 0..REPEATS {
            client.run(&format!("{} {round}", eval(ENQUEUE, "{jobs}"))).await?;
        }
        Ok(())
    };
    let ((), pushes) = during_writes(&[producer], push, scripts).await?;
    let (len, expected): (u64, u64) = (client.query("LLEN {jobs}").await?, pushes + 100 * REPEATS);
    ensure!(len == expected, "the queue has {len} jobs instead of {expected}");
    Ok(format!("the scripts have succeeded during {pushes} pushes"))
}

pub async fn rename(stage: &Stage<'_>) -> Result<String> {
    const LINES: u64 = 20_000;
    let (client, logger) = stage.pair().await?;
    client.grow("list", "{log}", LINES as usize, 100).await?;
    let push = async |logger: &RedisClient, n: u64| logger.run(&format!("RPUSH {{log}} {n}")).await;
    let ((), pushes) = during_writes(&[logger], push, client.run("RENAME {log} {log}:old")).await?;
    let (old, new): (u64, u64) = exec(&client, &["LLEN {log}:old", "LLEN {log}"]).await?;
    ensure!(
        old > LINES && old + new == LINES + pushes,
        "the lists have {old} and {new} elements after {pushes} pushes to a list of {LINES}"
    );
    Ok(format!("RENAME has succeeded during {pushes} pushes"))
}

/// Each write changes the first and the last field together, so they are equal in every snapshot.
pub async fn large_hgetall(stage: &Stage<'_>) -> Result<String> {
    let (client, writer) = stage.pair().await?;
    client.run(&format!("HSET snapshot{}", fields(0..LARGE_HASH_LEN, 0))).await?;
    let write = async |writer: &RedisClient, n: u64| {
        writer.run(&format!("HSET snapshot 00000 {n} {:05} {n}", LARGE_HASH_LEN - 1)).await
    };
    let reads = async {
        for _ in 0..REPEATS {
            let hash: BTreeMap<String, u64> = client.query("HGETALL snapshot").await?;
            let (len, first, last) = (hash.len() as u64, hash.values().next(), hash.values().next_back());
            ensure!(len == LARGE_HASH_LEN, "HGETALL has returned {len} of {LARGE_HASH_LEN} fields");
            ensure!(first == last, "HGETALL is not a snapshot: it has returned {first:?} and {last:?}");
        }
        Ok(())
    };
    let ((), writes) = during_writes(&[writer], write, reads).await?;
    Ok(format!("HGETALL has returned snapshots during {writes} writes"))
}

pub async fn large_hset(stage: &Stage<'_>) -> Result<String> {
    let (client, writer) = stage.pair().await?;
    let increment = async |writer: &RedisClient, _: u64| writer.run("HINCRBY replaced count 1").await;
    let large_writes = async {
        // The first write adds the fields, and the second overwrites them.
        for (value, expected) in [(1, LARGE_HASH_LEN), (2, 0)] {
            let added: u64 =
                client.query(&format!("HSET replaced{}", fields(0..LARGE_HASH_LEN, value))).await?;
            ensure!(added == expected, "HSET has added {added} fields instead of {expected}");
        }
        Ok(())
    };
    let ((), writes) = during_writes(&[writer], increment, large_writes).await?;
    let mut hash: BTreeMap<String, u64> = client.query("HGETALL replaced").await?;
    let count = hash.remove("count");
    ensure!(count == Some(writes), "the counter is {count:?} after {writes} increments");
    let written = hash.values().filter(|value| **value == 2).count() as u64;
    let len: u64 = client.query("HLEN replaced").await?;
    ensure!(
        written == LARGE_HASH_LEN && len == written + 1,
        "{written} fields are current, and HLEN is {len}"
    );
    Ok(format!("HSET has succeeded during {writes} increments"))
}

/// Sixty-four clients of both proxies compete for a fixed number of writes to one key.
pub async fn hot_keys(stage: &Stage<'_>) -> Result<String> {
    const WRITES: u64 = 1500;
    /// Half would be fair. The margin allows for a debug build on a busy machine; `undb-bench hot-keys` measures the share.
    const SHARE_MIN: u64 = WRITES / 6;
    const LIMITER: &str = "local used = tonumber(redis.call('HGET', KEYS[1], 'used') or 0) \
        redis.call('HSET', KEYS[1], 'used', used + 1) redis.call('EXPIRE', KEYS[1], 600)";
    let (clients, limiter) = (stage.clients(64).await?, eval(LIMITER, "hot-limiter"));
    let mut shares = Vec::new();
    for (write, count) in [
        ("LPUSH hot-list job", Some("LLEN hot-list")),
        ("ZINCRBY hot-zset 1 member", Some("ZSCORE hot-zset member")),
        (limiter.as_str(), Some("HGET hot-limiter used")),
        ("HINCRBY hot-hash field 1", Some("HGET hot-hash field")),
        ("INCR hot-counter", Some("GET hot-counter")),
        ("SET hot-string value", None),
    ] {
        let (name, left) = (write.split(' ').next().unwrap_or(write), &Cell::new(WRITES));
        let compete = async |client: &RedisClient| {
            let mut done = 0_u64;
            while left.replace(left.get().saturating_sub(1)) > 0 {
                client.run(write).await?;
                done += 1;
            }
            Ok::<u64, HarnessError>(done)
        };
        let done = try_join_all(clients.iter().map(compete)).await?;
        let first: u64 = done.iter().step_by(2).sum();
        let share = first.min(WRITES - first);
        ensure!(share >= SHARE_MIN, "one proxy has run only {share} of {WRITES} {name} commands");
        if let Some(count) = count {
            let counted: u64 = clients[0].query(count).await?;
            ensure!(counted == WRITES, "{count} returns {counted} after {WRITES} writes");
        }
        shares.push(format!("{name} {}%", 100 * share / WRITES));
    }
    Ok(format!("the slower proxy's shares are {}", shares.join(", ")))
}

/// A proxy is killed as soon as the longer TTL that it gives a hash is visible, while another proxy overwrites fields.
/// No field may keep the shorter TTL.
pub async fn killed_expire(stage: &mut Stage<'_>) -> Result<String> {
    const KEY: &str = "extended";
    let ((client, victim), (writer, _)) = (stage.pair().await?, stage.pair().await?);
    client.run(&format!("HSET {KEY}{}", fields(0..LARGE_HASH_LEN, 0))).await?;
    client.run(&format!("EXPIRE {KEY} 1000")).await?;
    let overwrite = async |writer: &RedisClient, n: u64| {
        writer.run(&format!("HSET {KEY} {:05} 1", n % LARGE_HASH_LEN)).await
    };
    let proxy = stage.second_proxy()?;
    let kill = async {
        let poll = Poll::new("the longer TTL").every(Duration::from_millis(1));
        while client.query::<i64>(&format!("TTL {KEY}")).await? <= 1000 {
            poll.pause("the TTL is unchanged").await?;
        }
        proxy.kill();
        Ok(())
    };
    let extend = format!("EXPIRE {KEY} 9000");
    let extend_and_kill = async {
        // The reply may be lost with the proxy. It matters only if the TTL has not changed.
        let (reply, killed): (Result<()>, Result<()>) = tokio::join!(victim.run(&extend), kill);
        killed.map_err(|error| reply.err().unwrap_or(error))
    };
    let ((), writes) = during_writes(&[writer], overwrite, extend_and_kill).await?;
    let parts = redis_parts::check(&stage.table, Span::Within(KEY.into(), Bytes::new())).await?;
    let hash: BTreeMap<String, u64> = client.query(&format!("HGETALL {KEY}")).await?;
    let (len, overwritten) = (hash.len() as u64, hash.values().sum::<u64>());
    ensure!(
        len == LARGE_HASH_LEN && overwritten == writes.min(len) && parts > 0,
        "the hash has {len} fields in {parts} records, and {overwritten} of {writes} writes"
    );
    Ok(format!("all {len} fields outlive the old TTL, including {writes} that were overwritten"))
}
