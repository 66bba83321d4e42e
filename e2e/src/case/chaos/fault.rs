//! What goes wrong during an operation. No fault alone may lose an acknowledged write.

use super::plan::{Fault, FaultKind, name, rng_for};
use super::wan::Condition;
use super::world::{DATA, World};
use super::{PATIENCE, Result, disaster, eventually, partial};
use crate::case::kill9::value::encode;
use futures::future::join_all;
use std::time::Duration;
use tokio::sync::Notify;
use undb_sdk::PutOptions;

/// Ballast makes a backlog several messages long. It expires, so that it does not slow down later rounds.
const BALLAST_RECORDS: u64 = 24;
const BALLAST_BYTES: usize = 200_000;
const BALLAST_TTL: Duration = Duration::from_secs(120);
/// This part of a backlog arrives before the operation may begin.
const BACKLOG_PART_BYTES: usize = 1_500_000;
const OVERLOAD_WRITES: usize = 10_000;

/// Sends more writes at once than the stores can commit in time, while the workloads go on. Their condition never holds, so they
/// pass through the log and change nothing.
pub async fn overload(world: &World) -> Result {
    let table = &world.client(world.primary.get(), DATA).primary;
    let write = |nth| table.put_with(format!("absent-{nth}"), "overload", PutOptions::new().if_present());
    let results = join_all((0..OVERLOAD_WRITES).map(write)).await;
    let failed = results.iter().filter(|result| result.is_err()).count();
    let ambiguous =
        results.iter().filter(|result| result.as_ref().is_err_and(|error| error.is_ambiguous())).count();
    world.journal.note(format_args!(
        "overload: {failed} of {OVERLOAD_WRITES} writes failed, {ambiguous} as ambiguous"
    ));
    world.load.await_progress().await
}

/// Causes a fault, tells `has_begun`, and ends the fault after its duration.
pub async fn inject(world: &World, fault: &Fault, has_begun: &Notify) -> Result {
    let site = &world.sites[fault.site];
    let victims = site.processes(&fault.process);
    if victims.is_empty() {
        // `--without` has removed the workload that needs this process.
        has_begun.notify_one();
        return Ok(());
    }
    let endure = async |has_effect: bool| {
        has_begun.notify_one();
        if has_effect {
            world.journal.note(format_args!("  fault: {fault} for {:.1?}", fault.duration));
            world.journal.fault(&name(&fault.kind), tokio::time::sleep(fault.duration)).await;
        }
    };
    // The operation may have stopped the process already.
    let process_id = site.process(&victims[0]).await.id();
    let rng = &mut rng_for(world.plan.seed, &format!("{fault:?}"));
    match fault.kind {
        FaultKind::Kill | FaultKind::SiteCrash => {
            site.kill(&victims).await;
            endure(process_id.is_some()).await;
            site.revive(&victims).await?;
        }
        FaultKind::LostDisk => {
            site.destroy(&victims).await?;
            endure(true).await;
            site.revive(&victims).await?;
        }
        FaultKind::Pause => {
            let running =
                async || Some(site.process(&fault.process).await).filter(|process| process.id().is_some());
            if let Some(process) = running().await {
                process.freeze().await?;
            }
            endure(process_id.is_some()).await;
            if let Some(process) = running().await {
                process.thaw()?;
            }
        }
        FaultKind::Partition => {
            if let Some(id) = process_id {
                site.network.cut_off(&fault.process, id);
            }
            endure(process_id.is_some()).await;
            site.network.heal();
        }
        FaultKind::OldDisk
        | FaultKind::OldMetaDisk
        | FaultKind::ClonedStore
        | FaultKind::ClockJump
        | FaultKind::SiteClockJump
        | FaultKind::FullDisks
        | FaultKind::PowerCut => disaster::inject(world, fault, rng, endure(true)).await?,
        FaultKind::BrokenLink
        | FaultKind::OneWayLink
        | FaultKind::ClientLink
        | FaultKind::MetaLink
        | FaultKind::SlowLink
        | FaultKind::HungSyncs
        | FaultKind::SlowSyncs
        | FaultKind::FailingSyncs
        | FaultKind::OneFullDisk
        | FaultKind::FlippedBit => partial::inject(world, fault, rng).await?,
        FaultKind::WanCut => {
            let _cut = world.wan.impair(Condition::Cut(fault.site));
            endure(true).await;
        }
        FaultKind::Backlog => {
            let primary = &world.sites[world.primary.get()];
            site.run("link pause --all").await?;
            world.load.burst().await?;
            let table = &world.client(world.primary.get(), DATA).primary;
            for nth in 0..BALLAST_RECORDS {
                let (key, value) = (format!("filler-{nth}"), encode(nth, BALLAST_BYTES));
                let put =
                    async || table.put_with(&key, value.clone(), PutOptions::new().ttl(BALLAST_TTL)).await;
                eventually("a write of ballast", put).await?;
            }
            // Stores forget their recent changes in a restart, so the link has to scan.
            for name in primary.processes("store") {
                let mut store = primary.process(&name).await;
                store.stop().await?;
                store.start()?;
            }
            world.load.await_progress().await?;
            let _slow = world.wan.impair(Condition::Slow(fault.site));
            site.run("link resume --all").await?;
            // On a very slow machine, the ballast may have expired.
            let _timed_out =
                tokio::time::timeout(PATIENCE / 4, world.wan.await_slow_bytes(BACKLOG_PART_BYTES)).await;
            endure(true).await;
        }
    }
    Ok(())
}
