//! Does what the plan says. A disruptive action asks again, now, what the plan saw a moment ago:
//!
//! ```text
//! `permit`: the fence, the gate (lease, SAFE_TO_STOP), the fence again --> evict by uid
//! ```
//! Stopped between any two calls, the next pass finds in the lease and the fence how far it was.

use super::model::{Lease, Why};
use super::plan::{Action, EXPANSION_FAILED, Target, Wait};
use super::wave;
use super::world::{Offline, World};
use crate::control::ControlApi;
use crate::error::{Error, Result};
use crate::fence::Fence;
use crate::gate::{self, Answer, Ask, Denial, Finished, Holder};
use crate::permit::{self, FenceApi, Permit};
use crate::telemetry::Source;
use async_trait::async_trait;
use undb_proto::v1::{DisruptionKind, DisruptionPhase as Phase, StoreAction, StoreState};
use undb_spec::ByteSize;

/// The gate's word for a shard whose copy finds no other store.
pub const NO_TARGET: &str = "NoTarget";

/// What came of an action, beside its effect.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effect {
    /// The gate said no, of these stores.
    pub denials: Vec<(String, Denial)>,
    /// What Kubernetes refused. It needs an administrator, but does not hold up other steps.
    pub refusals: Vec<Wait>,
    /// To be told: reason and note.
    pub events: Vec<(&'static str, String)>,
    /// This store was stopped; of a wave, the first.
    pub stopped: Option<String>,
    /// What the gate was asked for, and the reason of a no; for metrics.
    pub decisions: Vec<(Source, Option<String>)>,
}

impl Effect {
    pub(super) fn event(reason: &'static str, note: impl Into<String>) -> Self {
        Self { events: vec![(reason, note.into())], ..Self::default() }
    }

    fn refusal(store: &str, reason: &str, message: String) -> Self {
        let why = Why { reason: reason.into(), message };
        Self { refusals: vec![Wait { store: store.into(), why }], ..Self::default() }
    }

    /// With what came of something that was done after it, or beside it.
    pub(super) fn add(&mut self, other: Self) {
        self.denials.extend(other.denials);
        self.refusals.extend(other.refusals);
        self.events.extend(other.events);
        self.decisions.extend(other.decisions);
        self.stopped = self.stopped.take().or(other.stopped);
    }

    pub(super) fn asked_for(mut self, source: Source) -> Self {
        let reason =
            |denial: &Denial| denial.blocking.first().map_or("Refused", |b| b.reason.as_str()).to_owned();
        self.decisions = self.denials.iter().map(|(_, denial)| (source, Some(reason(denial)))).collect();
        if self.denials.is_empty() || self.stopped.is_some() {
            self.decisions.push((source, None));
        }
        self
    }
}

/// Does one thing. `cluster_uid`: of the StoreCluster, which holds the leases of its rolls.
pub async fn perform(world: &dyn World, cluster_uid: &str, action: &Action) -> Result<Effect> {
    match action {
        Action::CreateStore { ordinal, replaces } => {
            world.create_store(*ordinal, replaces.as_deref()).await?;
            let reason = if replaces.is_some() { "StoreReplaced" } else { "StoreCreated" };
            return Ok(Effect::event(reason, format!("created the store with ordinal {ordinal}")));
        }
        Action::SetTemplate { store } => world.set_template(store).await?,
        Action::CreateClaim { store } => world.create_claim(store).await?,
        Action::ExpandClaim { store, claim, bytes } => return expand(world, store, claim, *bytes).await,
        Action::DeleteLeftoverClaim { store, claim } => {
            if world.delete_leftover_claim(store, claim).await? {
                let note = format!(
                    "recreating claim {claim} with the spec's StorageClass and size; it was never bound"
                );
                return Ok(Effect::event("ClaimRecreated", note));
            }
        }
        Action::DeleteEndedPod { store, pod_uid } => {
            world.delete_pod(store, pod_uid).await?;
            return Ok(Effect::event(
                "PodEnded",
                format!("recreating Pod {store}, which the kubelet has ended"),
            ));
        }
        Action::CreateFence { store } => world.create_fence(store).await?,
        Action::CreatePod { store } => world.create_pod(store).await?,
        Action::WriteZone { store, pod_uid, zone } => world.write_zone(store, pod_uid, zone).await?,
        Action::CloseFence { store } => world.close_fence(store).await?,

        Action::MarkStopped { lease } => step(world, lease, Phase::Stopped).await?,
        Action::KeepLease { lease } => step(world, lease, Phase::Unspecified).await?,
        Action::FinishLease { lease, stores } => return finish(world, lease, stores).await,

        Action::TakeOffline { store } => {
            world.set_offline(store, Offline::Take).await?;
            return Ok(Effect::event(
                "DrainStarted",
                format!("draining {store}: its data is moving to other stores"),
            ));
        }
        Action::BringBack { store } => {
            world.set_offline(store, Offline::BringBack).await?;
            return Ok(Effect::event("DrainCancelled", format!("cancelled the drain of {store}")));
        }
        Action::ClearMark { store } => world.set_offline(store, Offline::Forget).await?,
        Action::Drain { store: _, store_id } => set_store(world, *store_id, StoreAction::StoreDrain).await?,
        Action::AskForRoom { store, uid, store_id } => {
            return ask_for_room(world, store, uid, *store_id).await;
        }
        Action::Uncordon { store: _, store_id } => {
            set_store(world, *store_id, StoreAction::StoreUncordon).await?;
        }
        Action::RemoveRecord { store: _, store_id } => {
            set_store(world, *store_id, StoreAction::StoreRemove).await?;
        }
        Action::DeletePod { store, pod_uid } => world.delete_pod(store, pod_uid).await?,
        Action::DeleteClaim { store } => world.delete_claim(store).await?,
        Action::DeleteStore { store } => {
            world.delete_store(store).await?;
            return Ok(Effect::event("DrainCompleted", format!("{store} was drained and removed")));
        }

        Action::Restart { targets, wave_len_max } => {
            return wave::begin(world, cluster_uid, targets, *wave_len_max).await;
        }
        Action::GoOn { wave } => return wave::go_on(world, cluster_uid, wave).await,
        Action::Remove { target } => return Ok(remove(world, target).await?.asked_for(Source::ScaleIn)),
        Action::RemoveLost { store, store_id } => {
            return Ok(remove_lost(world, store, *store_id).await?.asked_for(Source::Replacement));
        }
        Action::FirstOf { alternatives } => return first_of(world, cluster_uid, alternatives).await,
        Action::EvictPending { store, pod_uid } => world.evict(store, pod_uid).await?,
        Action::EvictUnregistered { store, pod_uid } => {
            return evict_unregistered(world, store, pod_uid).await;
        }
    }
    Ok(Effect::default())
}

async fn expand(world: &dyn World, store: &str, claim: &str, bytes: u64) -> Result<Effect> {
    let size = ByteSize(bytes);
    match world.expand_claim(store, claim, bytes).await {
        Ok(true) => Ok(Effect::event("VolumeExpanding", format!("expanding claim {claim} to {size}"))),
        Ok(false) => Ok(Effect::default()),
        Err(Error::Refused { cause, .. }) => {
            let message = format!(
                "claim {claim} cannot be expanded to {size}: {cause}. To withdraw the size, lower it again \
                 in spec.storage. If you need it and the StorageClass cannot have allowVolumeExpansion: true, set \
                 spec.offline of the Store to replace it with a larger one"
            );
            Ok(Effect::refusal(store, EXPANSION_FAILED, message))
        }
        Err(error) => Err(error),
    }
}

/// Leaves a store running because its next Pod could not be created. A lease that it has is given back, or it would
/// block other disruptions until an administrator acts.
pub(super) async fn keep_running(world: &dyn World, target: &Target, cause: &Error) -> Result<Effect> {
    let message = format!("the store keeps running because its next Pod could not be created: {cause}");
    let mut effect = Effect::refusal(&target.store, cause.reason(), message);
    if let Some(lease) = &target.lease {
        world.close_fence(&target.store).await?;
        effect.add(finish(world, lease, std::slice::from_ref(&target.store)).await?);
    }
    Ok(effect)
}

async fn step(world: &dyn World, lease: &Lease, phase: Phase) -> Result<()> {
    gate::step(control(world)?, &lease.raw, phase, &[]).await.map(|_| ())
}

/// Until one of them is done; what is refused is told.
async fn first_of(world: &dyn World, cluster_uid: &str, alternatives: &[Action]) -> Result<Effect> {
    let mut all = Effect::default();
    for action in alternatives {
        // Boxed, because an alternative could be a list again.
        let effect = Box::pin(perform(world, cluster_uid, action)).await?;
        let is_refused = !effect.denials.is_empty() && effect.stopped.is_none();
        all.add(effect);
        if !is_refused {
            break;
        }
    }
    Ok(all)
}

pub(super) fn control(world: &dyn World) -> Result<&dyn ControlApi> {
    world.control().ok_or_else(|| Error::ControlPlaneUnreachable {
        namespace: String::new(),
        control_plane: String::new(),
        cause: "it was unreachable at the start of this reconciliation".into(),
    })
}

async fn set_store(world: &dyn World, store_id: u64, action: StoreAction) -> Result<()> {
    control(world)?.set_store(store_id, action, false).await.map(|_| ())
}

async fn remove(world: &dyn World, target: &Target) -> Result<Effect> {
    let mut effect = Effect::default();
    let holder = Holder::ScaleIn(target.uid.clone());
    match stop(world, target, DisruptionKind::Remove, holder).await? {
        None => effect.stopped = Some(target.store.clone()),
        Some(waiting) => effect.denials.push((target.store.clone(), waiting.denial)),
    }
    Ok(effect)
}

/// Told is only what waiting does not mend: a shard without a store that could take its copy.
async fn ask_for_room(world: &dyn World, store: &str, uid: &str, store_id: u64) -> Result<Effect> {
    let ask = Ask {
        kind: DisruptionKind::Remove,
        stores: vec![store_id],
        holder: Holder::ScaleIn(uid.to_owned()),
        stopped: Vec::new(),
        duration_ms: gate::DURATION_MS,
        is_open: false,
    };
    let Some(mut denial) = gate::look(control(world)?, &ask).await? else { return Ok(Effect::default()) };
    denial.blocking.retain(|shard| shard.reason == NO_TARGET);
    if denial.blocking.is_empty() {
        return Ok(Effect::default());
    }
    denial.blocking_count = u32::try_from(denial.blocking.len()).unwrap_or(u32::MAX);
    Ok(Effect { denials: vec![(store.to_owned(), denial)], ..Effect::default() })
}

pub(super) struct Waiting {
    pub has_lease: bool,
    pub denial: Denial,
}

/// The fence of a store, in a pass.
struct OfStore<'a> {
    world: &'a dyn World,
    store: &'a str,
}

#[async_trait]
impl FenceApi for OfStore<'_> {
    async fn read(&self) -> Result<Option<Fence>> {
        self.world.fence(self.store).await
    }

    async fn open(&self, resource_version: &str) -> Result<()> {
        self.world.open_fence(self.store, resource_version).await
    }

    async fn close(&self) -> Result<()> {
        self.world.close_fence(self.store).await
    }
}

/// None: its Pod is being evicted.
pub(super) async fn stop(
    world: &dyn World,
    target: &Target,
    kind: DisruptionKind,
    holder: Holder,
) -> Result<Option<Waiting>> {
    let fence_api = OfStore { world, store: &target.store };
    let answer = permit::ask(&fence_api, async |fence: Fence| {
        let answer = may_stop(world, target, kind, holder, &fence).await?;
        let permit = if matches!(answer, Answer::Safe(_)) { Permit::Yes } else { Permit::No };
        Ok((permit, answer))
    });
    match answer.await? {
        None => {
            let denial = Denial {
                refusal: "the store's PodDisruptionBudget does not exist yet".into(),
                ..Denial::default()
            };
            Ok(Some(Waiting { has_lease: false, denial }))
        }
        Some(Answer::Wait { lease, denial }) => Ok(Some(Waiting { has_lease: lease.is_some(), denial })),
        Some(Answer::Safe(_)) => {
            // An eviction, not a deletion: it is refused if somebody has closed the fence since.
            world.evict(&target.store, &target.pod_uid).await?;
            Ok(None)
        }
    }
}

async fn may_stop(
    world: &dyn World,
    target: &Target,
    kind: DisruptionKind,
    holder: Holder,
    fence: &Fence,
) -> Result<Answer> {
    let control = control(world)?;
    let lease = || target.lease.as_ref().map(|lease| lease.raw.clone());
    let Some(runs) = world.pod_runs(&target.store, &target.pod_uid).await? else {
        let denial = Denial {
            refusal: "the store's Pod has been replaced in the meantime".into(),
            ..Denial::default()
        };
        return Ok(Answer::Wait { lease: None, denial });
    };
    let stopped = if runs { vec![] } else { vec![target.store_id] };
    let (stores, duration_ms) = (vec![target.store_id], target.duration_ms);
    let ask = Ask { kind, stores, holder, stopped, duration_ms, is_open: fence.is_open };
    let answer = match lease() {
        Some(lease) => gate::may_stop_with(control, lease, &ask).await,
        None => gate::may_stop(control, &ask).await,
    };
    match answer {
        // It answered, and not with yes.
        Err(error @ Error::Control(_)) if !error.is_unreachable() => Ok(Answer::Wait {
            lease: lease(),
            denial: Denial { refusal: error.to_string(), ..Denial::default() },
        }),
        answer => answer,
    }
}

/// Its process does not run and nobody knows its address: nothing is on it.
async fn evict_unregistered(world: &dyn World, store: &str, pod_uid: &str) -> Result<Effect> {
    let fence_api = OfStore { world, store };
    let is_empty = permit::ask(&fence_api, async |_: Fence| {
        let address = world.address(store);
        let status = control(world)?.status().await?;
        let is_known = status.stores.iter().filter_map(|s| s.store.as_ref()).any(|s| s.address == address);
        let is_empty = !is_known && world.pod_runs(store, pod_uid).await? == Some(false);
        Ok((if is_empty { Permit::Yes } else { Permit::Neither }, is_empty))
    });
    if is_empty.await? != Some(true) {
        return Ok(Effect::default());
    }
    world.evict(store, pod_uid).await?;
    Ok(Effect { stopped: Some(store.to_owned()), ..Effect::default() })
}

async fn remove_lost(world: &dyn World, store: &str, store_id: u64) -> Result<Effect> {
    let response = control(world)?.set_store(store_id, StoreAction::StoreRemove, true).await?;
    let is_removed = response.store.as_ref().is_some_and(|s| s.state() == StoreState::StoreRemoved);
    if is_removed {
        let note = format!(
            "removed {store} because its node is lost; its replicas are rebuilt from the remaining ones"
        );
        return Ok(Effect::event("StoreLost", note));
    }
    let blocking_count = u32::try_from(response.blocking.len()).unwrap_or(u32::MAX);
    let denial = Denial {
        refusal: if response.blocking.is_empty() { response.message } else { String::new() },
        blocking: response.blocking,
        blocking_count,
        leaders_left: response.leaders_left,
        replicas_left: response.replicas_left,
    };
    Ok(Effect { denials: vec![(store.to_owned(), denial)], ..Effect::default() })
}

async fn finish(world: &dyn World, lease: &Lease, stores: &[String]) -> Result<Effect> {
    // Seen closed by the plan; somebody with the same lease may have opened one since.
    for store in stores {
        if world.fence(store).await?.is_some_and(|f| f.is_open) {
            return Ok(Effect::default());
        }
    }
    let seal = async |mark: String| {
        for store in stores {
            world.seal_fence(store, &mark).await?;
        }
        Ok(())
    };
    match gate::finish(control(world)?, &lease.raw, seal).await? {
        Finished::Gone => Ok(Effect::default()),
        Finished::NotYet(denial) => {
            let denials = stores.iter().map(|s| (s.clone(), denial.clone())).collect();
            Ok(Effect { denials, ..Effect::default() })
        }
    }
}
