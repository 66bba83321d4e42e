//! All sites write the same keys, through partitions and with skewed clocks.

use super::{NAMES, World};
use crate::case::Failure;
use crate::harness::{HarnessError, Process};
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use undb_sdk::Table;

const TABLE: &str = "active";
const KEYS: u32 = 40;
const PARTITION: Duration = Duration::from_secs(3);

/// Returns the acknowledged writes, additions to the counter, and increments at the primary.
async fn write(table: Table, is_over: &AtomicBool, mut rng: StdRng) -> Result<[i64; 3], undb_sdk::Error> {
    let mut counts = [0; 3];
    while !is_over.load(Ordering::Relaxed) {
        let (key, choice) = (format!("k{}", rng.random_range(0..KEYS)), rng.random_range(0..10));
        match choice {
            0..5 => drop(table.put(key, rng.random::<u64>().to_string()).await?),
            5..7 => drop(table.delete(key).await?),
            7 => drop(table.expire(key, Duration::from_secs(3600)).await?),
            8 => table.counter("counter").add(1).await?,
            _ => drop(table.increment("exact", 1).await?),
        }
        counts[choice.max(7) - 7] += 1;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(counts)
}

pub(super) async fn run(world: &mut World, is_short: bool, rng: &mut StdRng) -> Result<String, Failure> {
    world.link(TABLE, "Active").await?;
    let is_over = AtomicBool::new(false);
    let mut writers = Vec::new();
    for site in 0..NAMES.len() {
        writers.push(write(
            world.open(world.following(site), TABLE).await?,
            &is_over,
            StdRng::seed_from_u64(rng.random()),
        ));
    }
    let rounds = if is_short { 2 } else { 10 };
    let disturb = async {
        for round in 0..rounds {
            let site = rng.random_range(0..NAMES.len());
            match round % 2 {
                0 => world.wan.isolate(site, NAMES.len()),
                _ => world.wan.cut([(site, (site + 1) % NAMES.len())]),
            }
            tokio::time::sleep(PARTITION).await;
        }
        is_over.store(true, Ordering::Relaxed);
        world.wan.heal();
    };
    let counts: Result<Vec<[i64; 3]>, _> = tokio::join!(join_all(writers), disturb).0.into_iter().collect();
    let counts = counts.map_err(HarnessError::client("writing at a site"))?;
    let [writes, added, incremented] =
        [0, 1, 2].map(|nth| counts.iter().map(|counts| counts[nth]).sum::<i64>());
    world.identical(TABLE).await?;
    let table = world.open(world.following(2), TABLE).await?;
    let sums = async { Ok((table.counter("counter").get().await?, table.increment("exact", 0).await?)) };
    let sums = sums.await.map_err(HarnessError::client("reading the counters"))?;
    if sums != (added, incremented) {
        return Err(Failure::Found(format!("the counters are {sums:?}, and not ({added}, {incremented})")));
    }

    // A clock that is far ahead stops the link, until a person accepts it.
    world.machines.set_clock(NAMES[2], 600)?;
    // Any process that kept running would give the right time to the others.
    let cluster = &mut world.sites[2].cluster;
    cluster.processes().iter_mut().for_each(Process::kill);
    cluster.wait_ready().await?;
    let ahead = world.open(world.sites[2].options.clone(), TABLE).await?;
    crate::case::ask_until("a write with the new time", super::PATIENCE, super::POLL, async || {
        let version = ahead.put("ahead", "v").await.map_err(|error| error.to_string())?.version;
        let is_ahead = undb_types::stamp_time_ms(version) > undb_runtime::Clock::real().now_ms() + 500_000;
        if is_ahead { Ok(()) } else { Err("the stores still have the old time".into()) }
    })
    .await?;
    for site in 0..2 {
        world.until(site, TABLE, "ClockAhead", |status| status["phase"] == "ClockAhead").await?;
    }
    for site in 0..2 {
        world.edit_link(site, TABLE, json!({"mode": "Active", "maxClockSkewSeconds": 700})).await?;
    }
    world.identical(TABLE).await?;
    Ok(format!(
        "{} active writes through {rounds} partitions, identical sites, exact counters",
        writes + added + incremented
    ))
}
