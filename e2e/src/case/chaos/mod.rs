//! One test that combines the features: a seed chooses the sites, workloads, operations and faults (see README.md).
//!
//! ```text
//! plan.rs            what a seed chooses; no I/O
//! site.rs            the processes and the command line of one site
//! fast_path.rs       which stores use the Raft fast path
//! wan.rs             the network between the sites
//! tls.rs             the certificates and tokens of a run with TLS
//! world.rs           all sites, their tables and links
//! workload/          the clients, and the model of what each value held at which time
//! mirror.rs          a copy of the table that a change stream maintains
//! operation/         what an administrator does, and what each operation promises
//! fault.rs           what goes wrong meanwhile
//! disaster.rs        the faults of disks and clocks
//! partial.rs         damaged links and disks, and the two rules that hold while they last
//! pipelines.rs       a step that checks the order of Redis pipelines
//! large_commands.rs  the last step, which kills a proxy during large Redis commands
//! check.rs           the comparisons of the product with the model
//! transactions.rs    the case `transactions`, which runs one workload with a fixed schedule
//! journal.rs         what happened when, and which operations and faults overlapped
//! ```
//! A run is a series of rounds. Each round runs one operation under load and faults, waits until the product reports health, and
//! then checks every value and every copy. Unavailability is retried, but a wrong result is never read again.
//!
//! Everything runs in one task, so shared state needs no locks.

mod check;
mod disaster;
mod fast_path;
mod fault;
mod journal;
mod large_commands;
mod mirror;
mod operation;
mod partial;
mod pipelines;
mod plan;
mod site;
mod tls;
pub mod transactions;
mod wan;
mod workload;
mod world;

use super::upgrade::before;
use super::{Failure, Run, ask_until};
use crate::harness::LATEST_RELEASE;
use clap::builder::PossibleValuesParser;
use fast_path::FastPath;
use futures::FutureExt;
use futures::future::try_join_all;
use plan::{Plan, Round, TRANSACTIONS};
use site::Site;
use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};
use world::World;

const CASE: &str = "chaos";
/// How long anything may stay unavailable. It allows for debug builds on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(300);
/// A run has at least one round for this much of its duration, so that a slow machine tests no less than a fast one.
const SECONDS_PER_ROUND: u64 = 30;
/// Added to the number of a round that is repeated, so that its tables get new names.
const REPEATED_ROUND: usize = 1000;

type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// The flags that only this case takes.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Options of chaos")]
pub struct Options {
    /// Leave out these workloads, operations or faults. The seed's other choices stay the same
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = PossibleValuesParser::new(plan::names()))]
    without: Vec<String>,
    /// Make these occasional choices in the first round, whatever the seed and --without say
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = PossibleValuesParser::new(plan::occasional_names()))]
    with: Vec<String>,
    /// Start with this older `undb` binary of level 5 or above, and upgrade one site after the other
    #[arg(long, value_name = "FILE")]
    upgrade_from: Option<PathBuf>,
    /// Like --upgrade-from, with the latest release, which is built from the repository's history
    #[arg(long, conflicts_with = "upgrade_from")]
    upgrade: bool,
    /// Kill the proxy during commands on values of 10 MB, and wait until the collector has freed them. Adds about 15 minutes
    #[arg(long)]
    full_size: bool,
    /// Set UNDB_FAST_PATH for the stores; with `mixed`, the seed chooses for each store [default: the inherited
    /// UNDB_FAST_PATH if it is set, otherwise mixed]
    #[arg(long, value_name = "MODE", value_enum)]
    fast_path: Option<FastPath>,
    /// Print what the seed chooses, without running it
    #[arg(long)]
    plan: bool,
}

/// Runs the case.
pub async fn run(run: Run, options: &Options) -> Result<String> {
    let mut options = options.clone();
    options.fast_path = options.fast_path.or_else(fast_path::default_choice);
    if options.upgrade {
        options.upgrade_from =
            Some(if options.plan { PathBuf::new() } else { before::program(LATEST_RELEASE)? });
    }
    let plan = Plan::new(run.seed, options.clone());
    let rounds_min = run.duration.as_secs().div_ceil(SECONDS_PER_ROUND) as usize + plan.upgrade_rounds();
    if options.plan {
        let rounds = (0..rounds_min)
            .flat_map(|number| [plan.round(number)].into_iter().chain(plan.extra_rounds(number)));
        return Ok(rounds.fold(plan.to_string(), |text, round| format!("{text}\n  {round}")));
    }
    supervise(plan, async |world| rounds(world, rounds_min, run.duration).await).await
}

/// Starts the sites and their clients, and runs `schedule` until it ends or something is found.
async fn supervise(plan: Plan, schedule: impl AsyncFnOnce(&World) -> Result<String>) -> Result<String> {
    let mut world = World::new(plan)?;
    let found = async {
        world.start().boxed_local().await?;
        tokio::select! {
            failure = world.load.run(&world).boxed_local() => Err(failure),
            failure = world.mirror.run(&world).boxed_local() => Err(failure),
            failure = world.watchers.run(&world).boxed_local() => Err(failure),
            failure = world.snapshots.run(&world).boxed_local() => Err(failure),
            failure = check::watch_processes(&world).boxed_local() => Err(failure),
            figure = schedule(&world).boxed_local() => figure,
        }
    };
    let found = found.await;
    world.end(found)
}

async fn rounds(world: &World, rounds_min: usize, duration: Duration) -> Result<String> {
    let (began, mut count) = (Instant::now(), 0);
    let has_large_commands = world.plan.has_step(large_commands::NAME);
    let reserved = if has_large_commands { large_commands::TYPICAL_DURATION } else { Duration::ZERO };
    world.load.await_progress().await?;
    check::everything(world).boxed_local().await?;
    start_transactions(world).await?;
    while count < rounds_min || began.elapsed() + reserved < duration {
        let round = world.plan.round(count);
        if world.plan.has_overload(count) {
            fault::overload(world).boxed_local().await?;
        }
        count += 1;
        world.journal.note(format_args!("round {count}: {round}"));
        world.tls.iter().try_for_each(|tls| tls.renew())?;
        play(world, &round).await?;
        world.load.await_progress().await?;
        check::everything(world).boxed_local().await?;
        if world.owes_cut.take() {
            world
                .journal
                .note("the backup was not a consistent cut, so the round is repeated without faults");
            let (number, faults, prelude) = (round.number + REPEATED_ROUND, Vec::new(), Vec::new());
            play(world, &Round { number, faults, prelude, ..round }).await?;
            check::everything(world).boxed_local().await?;
        }
        for extra in world.plan.extra_rounds(round.number) {
            world.journal.note(format_args!("after round {count}: {extra}"));
            play(world, &extra).await?;
            world.load.await_progress().await?;
            check::everything(world).boxed_local().await?;
        }
        if let Some(tls) = &world.tls {
            try_join_all(world.sites.iter().map(|site| tls.await_renewal(site))).await?;
        }
    }
    conclude_transactions(world).boxed_local().await?;
    if world.plan.has_step(pipelines::NAME) {
        world.journal.note(pipelines::NAME);
        pipelines::run(world).boxed_local().await?;
    }
    if has_large_commands {
        world.journal.note(large_commands::NAME);
        large_commands::run(world, world.plan.options.full_size).boxed_local().await?;
        world.sites.iter().try_for_each(check::no_panics)?;
    }
    world.journal.note(format_args!("acknowledged writes: {:?}", world.load.progress()));
    Ok(format!(
        "{count} rounds, {} acknowledged writes, {} pairs of operation and fault; the model agrees{}",
        world.load.progress().values().sum::<u64>(),
        world.journal.overlaps().len(),
        world.snapshots.report()
    ))
}

/// Starts the workload of the transactions, if the plan has it.
async fn start_transactions(world: &World) -> Result {
    if !world.plan.workloads.contains(&TRANSACTIONS) {
        return Ok(());
    }
    world.journal.note("transactions begin");
    world.load.start_transactions();
    world.load.await_progress().await
}

/// Fails unless every interface has committed a transaction and read a snapshot, so that a run cannot pass by refusing them.
async fn conclude_transactions(world: &World) -> Result {
    let (plan, ledger) = (&world.plan, &world.load.ledger);
    if !plan.workloads.contains(&TRANSACTIONS) {
        return Ok(());
    }
    // Only the transactions go on, so that the last history is checked quickly.
    let _others = world.load.pause(|subject| subject.table != world::LEDGER).await;
    ledger.await_every_interface(&Default::default()).await?;
    world.snapshots.conclude(world).await?;
    check::transactions(world).await?;
    world.journal.note(format_args!("commits: {:?}", ledger.commits()));
    Ok(())
}

/// Runs the operation, and one fault after the other for as long as it lasts.
async fn play(world: &World, round: &Round) -> Result {
    for fault in &round.prelude {
        fault::inject(world, fault, &tokio::sync::Notify::new()).boxed_local().await?;
        try_join_all(world.sites.iter().map(Site::await_health)).await?;
        world.load.await_progress().await?;
    }
    let _paused = world.load.pause(|subject| !operation::tolerates(world, round, subject)).await;
    let (has_begun, is_over) = (tokio::sync::Notify::new(), Cell::new(false));
    let operate = async {
        if let Some(lead) = round.fault_lead.filter(|_| !round.faults.is_empty()) {
            has_begun.notified().await;
            tokio::time::sleep(lead).await;
        }
        let done = operation::run(world, round).await;
        is_over.set(true);
        done
    };
    let disturb = async {
        let Some((first, later)) = round.faults.split_first() else { return Ok(()) };
        tokio::time::sleep(first.delay).await;
        fault::inject(world, first, &has_begun).boxed_local().await?;
        // The later faults occur twice, and wait for a step of the operation, so that its preparation does not use them up.
        for fault in later.iter().chain(later) {
            let due = Instant::now() + fault.delay;
            while !is_over.get() && (Instant::now() < due || !world.journal.is_operating()) {
                tokio::time::sleep(POLL / 5).await;
            }
            if !is_over.get() {
                fault::inject(world, fault, &has_begun).boxed_local().await?;
            }
        }
        Ok(())
    };
    tokio::try_join!(operate, disturb).map(drop)
}

/// Repeats a call until it succeeds.
async fn eventually<T, E: ToString>(what: &str, mut call: impl AsyncFnMut() -> Result<T, E>) -> Result<T> {
    ask_until(what, PATIENCE, POLL, async || call().await.map_err(|error| error.to_string())).await
}

fn ensure(holds: bool, finding: impl FnOnce() -> String) -> Result {
    if holds { Ok(()) } else { Err(Failure::Found(finding())) }
}

/// The model uses the wall clock, because the product states watermarks and losses in it.
fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}
