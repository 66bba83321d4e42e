//! The workload on collections, scripts and transactions without hash tags. It has a database of its own.

use super::resp::Reply;
use super::script::{self, Command, words};
use super::templates::{Generator, KEYS};
use super::{Failure, Pair, Run, SHOWN_MAX, Tally};
use crate::harness::HarnessError;
use rand::RngExt;
use std::time::Instant;

const ROUNDS_BETWEEN_STATES: usize = 150;

pub(super) async fn work(pair: &mut Pair, run: Run) -> Result<Tally, Failure> {
    let (mut generator, mut tally) = (Generator::new(run.seed), Tally::default());
    let end = Instant::now() + run.duration;
    let mut rounds = 0;
    while Instant::now() < end && tally.unknown.len() < SHOWN_MAX {
        let differs = round(pair, &mut generator, &mut tally).await?;
        rounds += 1;
        // After a difference in the states, every later reply would differ too.
        let is_due = differs || rounds % ROUNDS_BETWEEN_STATES == 0;
        if is_due && compare_state(pair, &mut tally).await? {
            pair.send(&[words(["FLUSHDB"])]).await?;
        }
    }
    compare_state(pair, &mut tally).await?;
    Ok(tally)
}

/// Returns true if a reply differs.
async fn round(pair: &mut Pair, generator: &mut Generator, tally: &mut Tally) -> Result<bool, Failure> {
    let commands = match generator.rng.random_range(0..100) {
        0..7 => generator.fill(),
        7..17 => generator.transaction(),
        17..27 => (0..generator.rng.random_range(2..20)).map(|_| generator.command()).collect(),
        27..29 => vec![generator.expand("HELLO 2|3")],
        29..31 => return pop_random_members(pair, generator, tally).await,
        31..33 => return dump_and_restore(pair, generator, tally).await,
        _ => vec![generator.command()],
    };
    pair.compare(&commands, tally).await
}

/// The proxy chooses the members, and redis-server must be able to remove as many as it would have popped.
async fn pop_random_members(
    pair: &mut Pair,
    generator: &mut Generator,
    tally: &mut Tally,
) -> Result<bool, Failure> {
    let pop = generator.expand("SPOP set1|set2|set3 1|3|100");
    let sample = [words(["SRANDMEMBER"]), pop[1..].to_vec()].concat();
    let expected = pair.redis.ask(sample).await.map_err(HarnessError::io("asking redis-server"))?;
    let popped = pair.undb.ask(pop.clone()).await.map_err(HarnessError::io("asking the proxy"))?;
    let (Some(expected), Some(members)) = (expected.items(), popped.items()) else {
        return Ok(tally.judge(&pop, &expected, &popped));
    };
    let mut removed = Reply::Int(0);
    if !members.is_empty() {
        let members = members.iter().map(|member| member.bytes().unwrap_or_default().to_vec());
        let remove = [b"SREM".to_vec(), pop[1].clone()].into_iter().chain(members).collect();
        removed = pair.redis.ask(remove).await.map_err(HarnessError::io("asking redis-server"))?;
    }
    let count = |items: &[Reply]| Reply::Int(items.len() as i64);
    Ok(tally.judge(&pop, &count(expected), &count(members)) || tally.judge(&pop, &count(expected), &removed))
}

/// Both servers restore the payload of one of them.
async fn dump_and_restore(
    pair: &mut Pair,
    generator: &mut Generator,
    tally: &mut Tally,
) -> Result<bool, Failure> {
    let keys = generator.expand("$list,$list|$set,$set|$zset,$zset|$stream,$stream|$bits,$bits|h1,h2");
    let dump = vec![b"DUMP".to_vec(), keys[0].clone()];
    let (redis, undb) = pair.send(std::slice::from_ref(&dump)).await?.remove(0);
    let (Some(of_redis), Some(of_undb)) = (redis.bytes(), undb.bytes()) else {
        return Ok(tally.judge(&dump, &redis, &undb));
    };
    let payload = if generator.rng.random() { of_redis } else { of_undb };
    let restore =
        vec![b"RESTORE".to_vec(), keys[1].clone(), b"0".to_vec(), payload.to_vec(), b"REPLACE".to_vec()];
    pair.compare(&[restore], tally).await
}

/// Reads every key completely, also with a cursor. Returns true if the states differ.
async fn compare_state(pair: &mut Pair, tally: &mut Tally) -> Result<bool, Failure> {
    let keys: Vec<&str> = KEYS.into_iter().chain(script::KEYS).collect();
    let types: Vec<Command> = keys.iter().map(|key| words(["TYPE", key])).collect();
    let mut differs = false;
    for ((key, command), (redis, undb)) in keys.into_iter().zip(&types).zip(pair.send(&types).await?) {
        differs |= tally.judge(command, &redis, &undb);
        let (read, scan) = match redis.to_string().as_str() {
            "string" if key.starts_with("hll") => (words(["PFCOUNT", key]), None),
            "string" => (words(["GET", key]), None),
            "hash" => (words(["HGETALL", key]), None),
            "list" => (words(["LRANGE", key, "0", "-1"]), None),
            "set" => (words(["SMEMBERS", key]), Some("SSCAN")),
            "zset" => (words(["ZRANGE", key, "0", "-1", "WITHSCORES"]), Some("ZSCAN")),
            "stream" => (words(["XINFO", "STREAM", key, "FULL", "COUNT", "0"]), None),
            _ => continue,
        };
        differs |= pair.compare(&[read, words(["PTTL", key])], tally).await?;
        if let Some(scan) = scan {
            differs |= pair.compare_scan(&words([scan, key]), "200", tally).await?;
        }
    }
    differs |= pair.compare_scan(&words(["SCAN"]), "10", tally).await?;
    Ok(pair.compare(&[words(["DBSIZE"])], tally).await? || differs)
}
