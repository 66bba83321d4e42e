//! The stores of one wave of a roll, asked for side by side. Each takes the way of a single store (`act::stop`).
//!
//! Cluster control says which could go together; that only saves questions. Safe is what the gate grants, which counts
//! the stores under the other leases of the wave as down.
//!
//! Cost: with 1,000 stores one plan a wave, and in each pass two questions and five calls of the API server for each of
//! its 100 stores.

use super::act::{self, Effect, Waiting};
use super::plan::Target;
use super::world::World;
use crate::error::Result;
use crate::gate::Holder;
use crate::telemetry::Source;
use futures::{StreamExt, stream};
use std::collections::HashMap;
use undb_proto::v1::{self, DisruptionKind};

/// Stores that are asked for at a time.
const AT_ONCE: usize = 16;
/// Waves that a pass tries in vain, at a quarter of a second or more each; then it reports what blocks.
const REFUSED_WAVES_MAX: usize = 32;

/// The first wave of which the gate grants a store; the denials of those before it are told.
pub async fn begin(
    world: &dyn World,
    cluster_uid: &str,
    targets: &[Target],
    len_max: usize,
) -> Result<Effect> {
    let mut all = Effect::default();
    let mut first = waves(world, targets, len_max).await?;
    // Some from all over the rest: they come zone by zone, and one store that is down may block a whole zone.
    let rest = first.split_off(first.len().min(REFUSED_WAVES_MAX / 2));
    let step = rest.len().div_ceil(REFUSED_WAVES_MAX / 2).max(1);
    for wave in first.into_iter().chain(rest.into_iter().step_by(step)) {
        let (effect, has_lease) = restart_all(world, cluster_uid, wave).await?;
        all.add(effect);
        // Leases are worked on until they are gone: no second wave meanwhile.
        if has_lease {
            break;
        }
    }
    Ok(all)
}

/// Stores that have their leases.
pub async fn go_on(world: &dyn World, cluster_uid: &str, wave: &[Target]) -> Result<Effect> {
    Ok(restart_all(world, cluster_uid, wave.to_vec()).await?.0)
}

/// What is down already comes first: there nothing can be lost. Last, and alone, what could not go if all were well.
async fn waves(world: &dyn World, targets: &[Target], len_max: usize) -> Result<Vec<Vec<Target>>> {
    let (down, up): (Vec<Target>, Vec<Target>) = targets.iter().cloned().partition(|t| t.is_stopped);
    let mut waves: Vec<Vec<Target>> = down.chunks(len_max.max(1)).map(<[Target]>::to_vec).collect();
    let mut left: HashMap<u64, &Target> = up.iter().map(|target| (target.store_id, target)).collect();
    for wave in planned(world, &up, len_max).await? {
        waves.push(wave.stores.iter().take(len_max).filter_map(|id| left.remove(id).cloned()).collect());
    }
    waves.extend(up.iter().filter(|t| left.contains_key(&t.store_id)).map(|target| vec![target.clone()]));
    Ok(waves)
}

/// None where there is no choice, or cluster control is of a build that plans none.
async fn planned(world: &dyn World, targets: &[Target], len_max: usize) -> Result<Vec<v1::Wave>> {
    if targets.len() < 2 || len_max < 2 && targets.len() <= REFUSED_WAVES_MAX {
        return Ok(Vec::new());
    }
    let request = v1::PlanRolloutRequest {
        stores: targets.iter().map(|target| target.store_id).collect(),
        wave_stores_max: u32::try_from(len_max).unwrap_or(u32::MAX),
        ..Default::default()
    };
    match act::control(world)?.plan_rollout(request).await {
        Ok(plan) => Ok(plan.waves),
        Err(error @ crate::error::Error::Control(_)) if !error.is_unreachable() => {
            tracing::warn!(%error, "cannot plan restart waves; restarting stores one at a time");
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// True: one of them has a lease. All are brought to their end before a failure is told: none is cut off between the
/// gate's yes and its eviction.
async fn restart_all(world: &dyn World, cluster_uid: &str, wave: Vec<Target>) -> Result<(Effect, bool)> {
    let restarts = stream::iter(wave)
        .enumerate()
        .map(|(position, target)| restart(world, cluster_uid, target, position));
    let outcomes: Vec<Result<(Effect, bool)>> = restarts.buffered(AT_ONCE).collect().await;
    let (mut all, mut has_lease) = (Effect::default(), false);
    for outcome in outcomes {
        let (effect, is_leased) = outcome?;
        all.add(effect);
        has_lease |= is_leased;
    }
    Ok((all, has_lease))
}

async fn restart(
    world: &dyn World,
    cluster_uid: &str,
    target: Target,
    position: usize,
) -> Result<(Effect, bool)> {
    if !target.is_stopped {
        match world.check_next_pod(&target.store, position).await {
            Err(error) if error.needs_a_person() => {
                return Ok((act::keep_running(world, &target, &error).await?, false));
            }
            checked => checked?,
        }
    }
    let holder = Holder::StoreCluster(cluster_uid.to_owned());
    let (effect, has_lease) = match act::stop(world, &target, DisruptionKind::Restart, holder).await? {
        None => {
            let note = format!("restarting {} with the new Pod template", target.store);
            (Effect { stopped: Some(target.store), ..Effect::event("StoreRestarted", note) }, true)
        }
        Some(Waiting { has_lease, denial }) => {
            (Effect { denials: vec![(target.store, denial)], ..Effect::default() }, has_lease)
        }
    };
    Ok((effect.asked_for(Source::Roll), has_lease))
}
