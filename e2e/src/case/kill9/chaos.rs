//! Kills a random process with -9 every 1-3 s and starts it again; now and then a store whose groups all sleep.

use super::{CASE, Shared};
use crate::case::{ASLEEP_AFTER, Failure, say};
use crate::harness::{Cluster, Process};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const REPORT_EVERY: Duration = Duration::from_secs(10);
/// One of so many kills hits sleeping groups, beginning with the second: the shortest run has one of each kind.
const ASLEEP_EVERY: u64 = 4;

/// How many there were.
#[derive(Default)]
pub(super) struct Kills {
    all: u64,
    asleep: u64,
}

impl std::fmt::Display for Kills {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} kills ({} with all groups asleep)", self.all, self.asleep)
    }
}

/// Goes on for `duration`. A process that ends without being killed is a find.
pub(super) async fn run(
    cluster: &mut Cluster,
    shared: &Shared,
    duration: Duration,
    rng: &mut StdRng,
) -> Result<Kills, Failure> {
    let end = Instant::now() + duration;
    let mut next_report = Instant::now() + REPORT_EVERY;
    let mut kills = Kills::default();
    let mut by_role: BTreeMap<String, u64> = BTreeMap::new();
    loop {
        // Also after the last kill, so that clients see what it did.
        tokio::time::sleep(Duration::from_millis(rng.random_range(1000..3000))).await;
        look_for_the_dead(cluster)?;
        if Instant::now() >= end && kills.asleep > 0 {
            break;
        }
        let is_asleep = kills.all % ASLEEP_EVERY == 1;
        let victim = match is_asleep {
            true => kill_asleep(cluster, shared, rng).await?,
            false => kill_awake(cluster, rng).await?,
        };
        kills.all += 1;
        kills.asleep += u64::from(is_asleep);
        *by_role.entry(victim).or_default() += 1;
        if Instant::now() >= next_report {
            next_report += REPORT_EVERY;
            let acknowledged = shared.acknowledged.load(Ordering::Relaxed);
            let left = end.saturating_duration_since(Instant::now()).as_secs();
            say(CASE, format_args!("{kills}, {acknowledged} acknowledged writes, {left} s to go"));
        }
    }
    let list: Vec<String> = by_role.iter().map(|(name, count)| format!("{name} {count}")).collect();
    say(CASE, format_args!("killed: {}", list.join(", ")));
    Ok(kills)
}

/// Any process; says which.
async fn kill_awake(cluster: &mut Cluster, rng: &mut StdRng) -> Result<String, Failure> {
    let process = cluster.processes().iter_mut().choose(rng).expect("a cluster has processes");
    process.kill();
    tokio::time::sleep(Duration::from_millis(rng.random_range(0..300))).await;
    process.start()?;
    Ok(process.name.clone())
}

/// A store; says which. It is back before or after the others have noticed, and clients come before or after that.
async fn kill_asleep(cluster: &mut Cluster, shared: &Shared, rng: &mut StdRng) -> Result<String, Failure> {
    // Groups that wait for a store do not sleep.
    cluster.wait_ready().await?;
    let rest = shared.work.write().await;
    tokio::time::sleep(ASLEEP_AFTER).await;
    let is_store = |process: &&mut Process| process.name.starts_with("store");
    let store = cluster.processes().iter_mut().filter(is_store).choose(rng).expect("a cluster has stores");
    store.kill();
    let mut soon_or_late = || {
        let ms_max = if rng.random() { 300 } else { 4000 };
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..ms_max)))
    };
    let (clients_come, store_comes) = (soon_or_late(), soon_or_late());
    let work = async {
        clients_come.await;
        drop(rest);
    };
    let start = async {
        store_comes.await;
        store.start()
    };
    tokio::join!(work, start).1?;
    Ok(store.name.clone())
}

fn look_for_the_dead(cluster: &mut Cluster) -> Result<(), Failure> {
    for process in cluster.processes() {
        if let Some(status) = process.ended() {
            return Err(process.failed(&format!("ended by itself with {status}")).into());
        }
    }
    Ok(())
}
