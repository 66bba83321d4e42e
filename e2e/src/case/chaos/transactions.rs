//! The case `transactions`: the workload `ledger` alone at one site, with a fixed schedule of faults.
//!
//! Every store leads shards, so each kill meets the homes of some transactions and the participants of others.

use super::plan::{
    Fault, FaultKind, Layout, OCCASIONAL, Operation, Plan, Round, SitePlan, TRANSACTIONS, rng_for,
};
use super::world::{DATA, LEDGER, World};
use super::{Options, Result, check, ensure, eventually, fault, play, start_transactions, supervise};
use crate::case::{Failure, Run};
use crate::harness::LockLifetime;
use futures::FutureExt;
use rand::RngExt;
use rand::seq::SliceRandom;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// It allows for debug builds on an overloaded machine. `undb-bench transactions` measures the default settings.
const LOCK_LIFETIME_MAX: Duration = Duration::from_secs(45);
/// A kill can miss every lock by chance.
const LOCK_KILLS_MAX: usize = 5;
const CONTROL_PLANE: [&str; 4] = ["meta", "control", "router", "access"];

/// Runs the case.
pub async fn run(run: Run) -> Result<String> {
    let site = SitePlan {
        members: 1,
        stores: 3,
        factor: 3,
        shards: 8,
        engine: "separated",
        reads: "lease",
        is_encrypted: false,
        has_small_log: false,
    };
    let plan = Plan {
        seed: run.seed,
        options: Options { without: vec![OCCASIONAL.into()], ..Options::default() },
        sites: vec![site],
        is_active: false,
        layout: Layout::Hash,
        workloads: vec![TRANSACTIONS],
        fault_kinds: vec![FaultKind::Kill],
    };
    supervise(plan, async |world| schedule(world, run.duration).await).await
}

async fn schedule(world: &World, duration: Duration) -> Result<String> {
    check::everything(world).boxed_local().await?;
    start_transactions(world).await?;
    await_commits(world).await?;
    let kills = kill_in_turn(world, duration / 4).boxed_local().await?;
    without_control_plane(world).boxed_local().await?;
    let LockLifetime { locks, duration } = measure_locks(world).boxed_local().await?;
    ensure(duration <= LOCK_LIFETIME_MAX, || format!("locks outlived their killed home by {duration:.1?}"))?;
    for (number, operation) in [Operation::Backup, Operation::RestoreAt].into_iter().enumerate() {
        let (operation, seed) = (Some(operation), world.plan.seed);
        play(world, &Round { number, operation, seed, ..Round::default() }).await?;
    }
    check::everything(world).boxed_local().await?;
    Ok(format!(
        "strictly serializable with {kills} kills and without the control plane; both restores are cuts; {locks} locks were \
         gone {duration:.1?} after a kill; commits: {:?}",
        world.load.ledger.commits()
    ))
}

async fn await_commits(world: &World) -> Result {
    world.load.ledger.await_every_interface(&world.load.ledger.commits()).await
}

/// Kills each store and the proxy at least once. Returns the number of kills.
async fn kill_in_turn(world: &World, duration: Duration) -> Result<usize> {
    let (site, rng) = (&world.sites[0], &mut rng_for(world.plan.seed, "kills"));
    let (began, mut kills) = (Instant::now(), 0);
    while kills == 0 || began.elapsed() < duration {
        let mut victims = [site.processes("store"), site.processes("proxy")].concat();
        victims.shuffle(rng);
        for process in victims {
            let duration = Duration::from_millis(rng.random_range(0..3000));
            let kill = Fault { kind: FaultKind::Kill, site: 0, process, delay: Duration::ZERO, duration };
            fault::inject(world, &kill, &Notify::new()).await?;
            site.await_health().await?;
            world.load.await_progress().await?;
            kills += 1;
        }
        await_commits(world).await?;
        check::everything(world).await?;
    }
    Ok(kills)
}

/// Commits must go on, and the stores must resolve the locks of a killed store, with no help from the control plane.
async fn without_control_plane(world: &World) -> Result {
    let site = &world.sites[0];
    let mut victims = CONTROL_PLANE.map(|role| site.processes(role)).concat();
    let store = first_leader(world, LEDGER).await?;
    world.journal.note("the control plane is killed");
    site.kill(&victims).await;
    await_commits(world).await?;
    world.journal.note(format_args!("{store} is killed too"));
    site.kill(std::slice::from_ref(&store)).await;
    await_commits(world).await?;
    let paused = world.load.pause(|_| true).await;
    check::no_locks(site).await?;
    drop(paused);
    victims.push(store);
    site.revive(&victims).await?;
    check::everything(world).await
}

/// Returns the store that leads a table's first shard, which is the home of the most transactions.
async fn first_leader(world: &World, table: &str) -> Result<String> {
    let site = &world.sites[0];
    eventually(&format!("the leader of the first shard of table {table}"), async || {
        let shards = site.objects("shards", "", table).await?;
        let leader = shards.first().and_then(|shard| shard["status"]["leader"]["store"].as_u64());
        let is_leader = |name: &String| leader.is_some() && site.store_id(name) == leader;
        site.processes("store").into_iter().find(is_leader).ok_or_else(|| format!("{:?}", shards.first()))
    })
    .await
}

async fn measure_locks(world: &World) -> Result<LockLifetime> {
    let (site, table) = (&world.sites[0], &world.client(0, DATA).table);
    let _paused = world.load.pause(|_| true).await;
    for _ in 0..LOCK_KILLS_MAX {
        let store = first_leader(world, DATA).await?;
        let lifetime = site.cluster.lock().await.kill_during_commits(&store, table).await?;
        world.journal.note(format_args!("{store} was killed during commits: {lifetime:.1?}"));
        site.revive(&[store]).await?;
        site.await_health().await?;
        if lifetime.locks > 0 {
            return Ok(lifetime);
        }
    }
    Err(Failure::Found(format!(
        "none of {LOCK_KILLS_MAX} kills has left a lock, so their lifetime is unknown"
    )))
}
