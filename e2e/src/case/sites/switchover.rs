//! Planned switchovers under load, each with one fault, while shards split, merge and move.

use super::{CASE, NAMES, STORES, World};
use crate::case::kill9::Witnesses;
use crate::case::{Failure, say};
use crate::harness::Process;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const TABLE: &str = "switched";
const ROLES: [&str; 6] = ["link", "control", "meta", "store", "router", "access"];
const PARTITION: Duration = Duration::from_secs(4);

/// How far a switchover is when the fault strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// The new primary has recorded the epoch.
    Named,
    /// The old primary has recorded it, and seals its shards.
    Sealing,
    /// The new primary has recorded that it serves, and opens its shards.
    Opening,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    KillAtOld(&'static str, Step),
    KillAtNew(&'static str, Step),
    /// Nothing passes from the old primary to the new one.
    CutTowardsNew,
    CutTowardsOld,
    IsolateOld,
    /// The third site is named in the same epoch.
    Rival,
}

fn faults(is_short: bool, rng: &mut StdRng) -> Vec<Fault> {
    let steps = [Step::Named, Step::Sealing, Step::Opening];
    let kills = ROLES
        .into_iter()
        .flat_map(|role| steps.map(|step| [Fault::KillAtOld(role, step), Fault::KillAtNew(role, step)]));
    let mut kills: Vec<Fault> = kills.flatten().collect();
    let mut others = vec![Fault::CutTowardsNew, Fault::CutTowardsOld, Fault::IsolateOld, Fault::Rival];
    kills.shuffle(rng);
    others.shuffle(rng);
    if is_short {
        kills.truncate(2);
        others.truncate(1);
    }
    [vec![Fault::None], others, kills].concat()
}

pub(super) async fn run(world: &mut World, is_short: bool, rng: &mut StdRng) -> Result<String, Failure> {
    world.link(TABLE, "Standby").await?;
    let options = world.following(1);
    let table = world.open(options.clone(), TABLE).await?;
    let witnesses = Witnesses::start(CASE, &options, TABLE, &table, rng).await?;
    let (faults, mut primary, mut reshapes) = (faults(is_short, rng), 0, 0);
    let switched = async {
        for (epoch, fault) in (2..).zip(&faults) {
            let (began, to) = (Instant::now(), (primary + rng.random_range(1..NAMES.len())) % NAMES.len());
            for site in [primary, to] {
                reshapes += usize::from(reshape(world, site, rng).await);
            }
            let to = switch(world, (primary, to), epoch, *fault, rng).await?;
            say(
                CASE,
                format_args!("{} to {} with {fault:?}: {:.1?}", NAMES[primary], NAMES[to], began.elapsed()),
            );
            primary = to;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok::<_, Failure>(())
    };
    let switched = switched.await;
    let stopped = witnesses.stop().await?;
    switched?;
    let verdict = stopped.judge(&table).await?;
    world.identical(TABLE).await?;
    world.command(1, &["verify", TABLE, "--with", NAMES[0]]).await?;
    Ok(format!("{} switchovers, {reshapes} splits, merges and moves begun, {verdict}", faults.len()))
}

/// Returns the new primary.
async fn switch(
    world: &mut World,
    (old, new): (usize, usize),
    epoch: u32,
    fault: Fault,
    rng: &mut StdRng,
) -> Result<usize, Failure> {
    let name = |site: usize| json!({"primary": {"site": NAMES[site], "epoch": epoch}});
    let rival = NAMES.len() - old - new;
    match fault {
        Fault::CutTowardsNew => world.wan.cut([(old, new)]),
        Fault::CutTowardsOld => world.wan.cut([(new, old)]),
        Fault::IsolateOld => world.wan.isolate(old, NAMES.len()),
        Fault::Rival => {
            world.wan.isolate(rival, NAMES.len());
            world.edit_link(rival, TABLE, name(rival)).await?;
        }
        _ => {}
    }
    world.edit_link(new, TABLE, name(new)).await?;
    match fault {
        Fault::None => {}
        Fault::KillAtOld(role, step) | Fault::KillAtNew(role, step) => {
            if step >= Step::Sealing {
                world.until(old, TABLE, "the new epoch", |status| status["epoch"] == epoch).await?;
            }
            if step >= Step::Opening {
                world.until(new, TABLE, "the new primary", |status| status["role"] == "Primary").await?;
            }
            let cluster =
                &mut world.sites[if matches!(fault, Fault::KillAtOld(..)) { old } else { new }].cluster;
            let mut processes: Vec<&mut Process> =
                cluster.processes().iter_mut().filter(|process| process.name.starts_with(role)).collect();
            processes.swap_remove(rng.random_range(0..processes.len())).kill();
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..1000))).await;
            cluster.wait_ready().await?;
        }
        _ => {
            tokio::time::sleep(PARTITION).await;
            world.wan.heal();
        }
    }
    let winner = if matches!(fault, Fault::Rival) { new.max(rival) } else { new };
    world.settled(TABLE, winner).await?;
    Ok(winner)
}

/// Begins a split, a merge or a move. Returns false if cluster control refuses it for now.
async fn reshape(world: &World, site: usize, rng: &mut StdRng) -> bool {
    let admin = &world.sites[site].admin;
    let shards = admin.get("shards", "", TABLE).await.unwrap_or_default();
    let Some(shard) = shards.choose(rng).and_then(|json| serde_json::from_str::<Value>(json).ok()) else {
        return false;
    };
    let id = shard["metadata"]["name"].as_str().and_then(|id| id.parse().ok()).unwrap_or(0);
    let replicas = shard["status"]["replicas"].as_array().into_iter().flatten();
    let stores: Vec<u64> = replicas.filter_map(|replica| replica["store"].as_u64()).collect();
    match (rng.random_range(0..3), stores.first(), (1..=STORES[site].0).find(|store| !stores.contains(store)))
    {
        (0, Some(from), Some(to)) => admin.move_replica(id, *from, to).await.is_ok(),
        (1, ..) => admin.merge_shard(id).await.is_ok(),
        _ => admin.split_shard(id, None).await.is_ok(),
    }
}
