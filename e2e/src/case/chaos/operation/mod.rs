//! What an administrator does. Each operation follows the manual, and checks what the product has promised about it.

mod backup;
mod forced;
mod planned;
mod rejoin;
mod tables;
mod tenant;

pub use planned::{settled_shards, stores_of};

use super::Result;
use super::plan::{Operation, Round, name};
use super::workload::Subject;
use super::world::{GRAPH, World};
use futures::FutureExt;
use rand::SeedableRng;
use rand::rngs::StdRng;

pub async fn run(world: &World, round: &Round) -> Result {
    let Some(operation) = round.operation else { return Ok(()) };
    let (site, rng) = (round.site, &mut StdRng::seed_from_u64(round.seed));
    let work = match operation {
        // The schedule expects another primary if `--without` has removed a switchover or a failover.
        Operation::Switchover | Operation::Verify | Operation::Failover if site == world.primary.get() => {
            return Ok(());
        }
        Operation::Split => planned::split(world, site, rng).boxed_local(),
        Operation::Merge => planned::merge(world, site, rng).boxed_local(),
        Operation::Move => planned::move_replica(world, site, rng).boxed_local(),
        Operation::Switchover => planned::switchover(world, site).boxed_local(),
        Operation::Verify => planned::verify(world, site).boxed_local(),
        Operation::Upgrade => planned::upgrade(world, site).boxed_local(),
        Operation::MetadataRecovery => forced::recover_metadata(world, site).boxed_local(),
        Operation::TableMove => tables::move_tables(world, round).boxed_local(),
        Operation::Recreate => tables::recreate(world, round, rng).boxed_local(),
        Operation::TenantLimits => tenant::limit_tenant(world, round).boxed_local(),
        // These record their steps in the journal themselves.
        Operation::Failover => return forced::failover(world, round, rng).boxed_local().await,
        Operation::ShardRecovery => return forced::recover_shards(world, round, rng).boxed_local().await,
        Operation::Backup => return backup::back_up_and_restore(world, round, rng).boxed_local().await,
        Operation::RestoreAt => return backup::restore_at(world, round, rng).boxed_local().await,
    };
    world.journal.operation(&name(&operation), work).await
}

/// Returns false if the manual promises too little about a subject that is written during this round.
pub fn tolerates(world: &World, round: &Round, subject: &Subject) -> bool {
    let is_written_elsewhere = world.plan.is_active && subject.home.is_some();
    match round.operation {
        // Plain writes at two sites of an active link are not ordered.
        Some(Operation::Switchover) => subject.runs_at_primary || !world.plan.is_active,
        Some(Operation::Failover) => !is_written_elsewhere,
        // Shards are recovered at different moments, which can divide a transaction of a graph.
        Some(Operation::ShardRecovery) => {
            !is_written_elsewhere && (subject.table != GRAPH || round.site != world.primary.get())
        }
        Some(Operation::Backup) => subject.table != GRAPH || backup::promises_cut(world, round),
        _ => true,
    }
}
