//! Faults of disks and clocks. Each leaves the product the means to lose nothing: an up-to-date copy, or a running process.

use super::plan::{Fault, FaultKind};
use super::site::Site;
use super::world::{DATA, World};
use super::{Result, ensure, eventually};
use crate::harness::Process;
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::{Duration, Instant};
use undb_sdk::Span;

/// A disk is put back at least this long after it was copied. A lease renewal writes to the metadata in that time.
const COPY_AGE: Duration = Duration::from_secs(4);
const HOUR_S: i64 = 3600;
/// Every jump is longer than the TTLs of the workload `relative-ttls`.
const JUMPS_S: [i64; 5] = [2 * HOUR_S, 8 * HOUR_S, 365 * 24 * HOUR_S, -2 * HOUR_S, -30 * 24 * HOUR_S];

/// Causes a fault, and ends it after `endure`.
pub async fn inject(
    world: &World,
    fault: &Fault,
    rng: &mut StdRng,
    endure: impl Future<Output = ()>,
) -> Result {
    let site = &world.sites[fault.site];
    match fault.kind {
        FaultKind::OldDisk | FaultKind::OldMetaDisk => {
            put_old_disk_back(world, site, fault, rng, endure).await
        }
        FaultKind::ClonedStore => clone_store(world, site, &fault.process, endure).await,
        FaultKind::FullDisks => crash_on_full_disks(world, fault.site, endure).await,
        FaultKind::PowerCut => cut_power(world, site, endure).await,
        _ => jump_clocks(world, site, fault, rng, endure).await,
    }
}

/// Lets the clients write, and waits until cluster control has heard from a process since then.
async fn outdate_copy(world: &World, site: &Site, name: &str) -> Result {
    tokio::join!(world.load.await_progress(), tokio::time::sleep(COPY_AGE)).0?;
    let (Some(id), written) = (site.store_id(name), Instant::now()) else { return Ok(()) };
    eventually(&format!("a heartbeat of {name}"), async || {
        let since_ms = written.elapsed().as_millis();
        let stores = site.objects("stores", &id.to_string(), "").await?;
        let silent_ms = stores.first().and_then(|store| store["status"]["silentMs"].as_u64());
        if silent_ms.is_some_and(|ms| u128::from(ms) < since_ms) {
            Ok(())
        } else {
            Err(format!("{stores:?}"))
        }
    })
    .await
}

/// A process returns with an older copy of its disk. In half of the cases with a store, another store has missed the same writes,
/// and these two run without the stores that have them.
async fn put_old_disk_back(
    world: &World,
    site: &Site,
    fault: &Fault,
    rng: &mut StdRng,
    endure: impl Future<Output = ()>,
) -> Result {
    let victim = std::slice::from_ref(&fault.process);
    let (mut behind, mut current) = (Vec::new(), Vec::new());
    if fault.kind == FaultKind::OldDisk && rng.random() {
        current.extend(site.processes("store").into_iter().filter(|name| *name != fault.process));
        behind.push(current.remove(rng.random_range(0..current.len())));
    }
    let copy = site.cluster.lock().await.copy_disk(&fault.process).await?;
    site.kill(&behind).await;
    outdate_copy(world, site, &fault.process).await?;
    site.kill(victim).await;
    site.kill(&current).await;
    copy.put_back()?;
    world
        .journal
        .note(format_args!("  {victim:?} has an old disk, {behind:?} is behind, and {current:?} are down"));
    site.revive(victim).await?;
    site.revive(&behind).await?;
    endure.await;
    site.revive(&current).await?;
    // Another fault before the process has noticed its old disk could remove the last witness.
    let is_ready =
        async || site.process(&fault.process).await.is_ready().await.then_some(()).ok_or("it is not");
    eventually(&format!("{} to be ready with its old disk", fault.process), is_ready).await
}

/// A copy of a store starts while the original runs, and again while the original is down. It must exit both times.
async fn clone_store(world: &World, site: &Site, name: &str, endure: impl Future<Output = ()>) -> Result {
    let mut clone = {
        let mut cluster = site.cluster.lock().await;
        let copy = cluster.copy_disk(name).await?;
        cluster.clone_store(name, &copy, &format!("clone-of-{name}"))?
    };
    let (original, program) = ([name.to_owned()], site.program.borrow().clone());
    clone.start_as(&program, site.fast_path.env(name))?;
    await_refusal(&mut clone, "while the original runs").await?;
    world.load.await_progress().await?;
    site.kill(&original).await;
    clone.start_as(&program, site.fast_path.env(name))?;
    endure.await;
    await_refusal(&mut clone, "while the original is down").await?;
    site.revive(&original).await
}

async fn await_refusal(clone: &mut Process, when: &str) -> Result {
    let what = format!("{} to be refused {when}", clone.name);
    let status = eventually(&what, async || clone.exit_status().ok_or_else(|| clone.failed("runs"))).await?;
    ensure(status.code().is_some_and(|code| code != 0) && !clone.log().contains("panicked"), || {
        clone.failed(&format!("has ended with {status} {when}")).to_string()
    })
}

/// Another file fills the disks of all stores, and they crash. They must serve reads and deletes again while the disks stay full.
async fn crash_on_full_disks(world: &World, number: usize, endure: impl Future<Output = ()>) -> Result {
    let (site, stores) = (&world.sites[number], world.sites[number].processes("store"));
    site.disks.values().try_for_each(|disk| disk.fill(0))?;
    endure.await;
    site.kill(&stores).await;
    site.revive(&stores).await?;
    try_join_all(world.tables.iter().map(async |name| {
        let (table, what) =
            (world.client(number, name).table.at_this_site(), format!("a scan of {name} on full disks"));
        eventually(&what, async || table.count(Span::All).await).await
    }))
    .await?;
    if number == world.primary.get() {
        let table = &world.client(number, DATA).primary;
        eventually("a delete on full disks", async || table.delete("absent").await).await?;
    }
    world.journal.note("  the stores serve on their full disks");
    Ok(site.disks.values().try_for_each(|disk| disk.free())?)
}

/// The disks of all stores lose what has not been synced, while many commits are in flight.
async fn cut_power(world: &World, site: &Site, endure: impl Future<Output = ()>) -> Result {
    let stores = site.processes("store");
    world.load.rush(world.load.await_progress()).await?;
    // A process must not outlive its disk.
    for name in &stores {
        site.process(name).await.freeze().await?;
    }
    site.disks.values().try_for_each(|disk| disk.cut_power())?;
    site.kill(&stores).await;
    endure.await;
    site.disks.values().try_for_each(|disk| disk.restore_power())?;
    site.revive(&stores).await
}

/// The wall clock of one process, or of all processes of a site, is wrong for a while. The status must name a store's wrong clock.
async fn jump_clocks(
    world: &World,
    site: &Site,
    fault: &Fault,
    rng: &mut StdRng,
    endure: impl Future<Output = ()>,
) -> Result {
    let machines = site.machines()?;
    let (victims, seconds) = (site.processes(&fault.process), *JUMPS_S.choose(rng).expect("there are jumps"));
    world.journal.note(format_args!("  the clocks of {victims:?} jump by {seconds} s"));
    victims.iter().try_for_each(|name| machines.set_clock(name, seconds))?;
    endure.await;
    if victims.iter().any(|name| name.starts_with("store")) {
        eventually(&format!("the status of site {} to name a wrong clock", site.name), async || {
            let status = site.admin.status().await.map_err(|error| error.to_string())?;
            let lines = [status.problems, status.warnings].concat();
            if lines.iter().any(|line| line.contains("clock")) { Ok(()) } else { Err(format!("{lines:?}")) }
        })
        .await?;
    }
    Ok(machines.set_all_clocks(0)?)
}
