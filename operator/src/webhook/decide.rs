//! Whether a Pod may be evicted: looked up, asked of the gate, never waited for.
//!
//! ## Node drains
//!
//! - All stores of a StoreCluster on the node share one disruption lease. Stores that have a shard in common stop one after
//!   the other. When a store serves again, it is removed from the lease and no longer blocks other stores, even if another
//!   store's Pod is still Pending.
//! - A replica that is being copied for rebalancing or for a table move does not delay the drain: the copy is cancelled and
//!   restarted later.

use super::review::{Denied, Review, cause};
use super::{claims, node};
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::fence::{self, Fence};
use crate::gate::{self, Answer, Ask, Denial, Holder};
use crate::permit::{self, FenceApi, Permit};
use crate::store_cluster::admission;
use crate::store_cluster::plan::CLAIM_DELETING;
use crate::telemetry::{Decision, Source, decided};
use crate::workload::{self, names};
use async_trait::async_trait;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, ResourceExt};
use std::collections::BTreeMap;
use std::time::Duration;
use undb_crd::StoreCluster;
use undb_proto::v1::{
    DisruptionKind, DisruptionLease, DisruptionPhase, DisruptionStatusRequest, StatusResponse, StoreState,
};
use undb_spec::EvictionWebhook;

/// The whole conversation with the control plane. One that is cut off has left its lease, and the next goes on.
const CONTROL_PLANE_TIMEOUT: Duration = Duration::from_secs(2);
/// Each read of, and write to, the API server.
const API_TIMEOUT: Duration = Duration::from_secs(2);

/// What is missing when the control plane knows no store at an address.
const NO_RECORD: &str = "store at";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// As far as the webhook goes; budgets still decide. The note says why.
    Allow { note: String },
    /// 429.
    Deny(Denied),
}

fn allow(note: impl Into<String>) -> Verdict {
    Verdict::Allow { note: note.into() }
}

/// A store of ours whose eviction is to be decided.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StorePod {
    namespace: String,
    name: String,
    uid: String,
    store_cluster: String,
    control_plane: String,
    labels: BTreeMap<String, String>,
    /// Its container does not run, as the kubelet says.
    is_stopped: bool,
}

/// What the Pod alone says.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Looked {
    Verdict(Verdict),
    Store(StorePod),
}

/// Decides; every error is a denial with its reason.
pub(super) async fn decide(ctx: &Ctx, request: &Review) -> Verdict {
    // Before anything is read: evictions of others must not wait for us (32 in `scenarios/README.md`).
    if !ctx.settings.watches(&request.namespace) {
        return allow("this operator does not watch the namespace");
    }
    let pods: Api<Pod> = Api::namespaced(ctx.client.clone(), &request.namespace);
    let pod =
        match within(API_TIMEOUT, "the API server", async { Ok(pods.get_opt(&request.pod).await?) }).await {
            Ok(Some(pod)) => pod,
            Ok(None) => return allow("there is no such Pod"),
            Err(error) => return unknown(&error),
        };
    if is_ours(&pod) && pod.metadata.deletion_timestamp.is_none() {
        match within(API_TIMEOUT, "the API server", Box::pin(claims::deleted_claim(ctx, &pod))).await {
            Ok(None) => {}
            Ok(Some(claim)) => return deny_for_claim(&claim),
            Err(error) => return unknown(&error),
        }
    }
    let store = match look(&pod, request.uid.as_deref()) {
        Looked::Verdict(verdict) => return verdict,
        Looked::Store(store) => store,
    };
    match store_verdict(ctx, &pod, &store, request).await {
        Ok(verdict) => verdict,
        Err(error) => unknown(&error),
    }
}

/// Nobody could be asked, or the answer makes no sense: not now.
fn unknown(error: &Error) -> Verdict {
    decided(Source::Eviction, Decision::Unknown, error.reason());
    Verdict::Deny(Denied::because(format!("cannot determine whether the store may stop: {error}")))
}

fn deny_for_claim(claim: &str) -> Verdict {
    decided(Source::Eviction, Decision::Denied, CLAIM_DELETING);
    Verdict::Deny(Denied::because(format!(
        "PersistentVolumeClaim {claim} is being deleted, so its volume would be lost with the Pod; see the \
         condition Stalled of the Pod's StoreCluster or ControlPlane"
    )))
}

fn is_ours(pod: &Pod) -> bool {
    let has = |name: &str, value: &str| pod.labels().get(name).is_some_and(|found| found == value);
    has("app.kubernetes.io/name", "undb") && has(workload::LABEL_MANAGED_BY, workload::FIELD_MANAGER)
}

/// `meant`: the uid that the eviction names, if any.
fn look(pod: &Pod, meant: Option<&str>) -> Looked {
    let labels = pod.labels();
    let label = |name: &str| labels.get(name).map(String::as_str).unwrap_or_default();
    let verdict = |note: &str| Looked::Verdict(allow(note));
    if !is_ours(pod) {
        return verdict("not a UNDB Pod");
    }
    if label(workload::LABEL_COMPONENT) != names::Role::Store.component() {
        return verdict("not a store: its disruption budget decides");
    }
    let uid = pod.uid().unwrap_or_default();
    if meant.is_some_and(|meant| meant != uid) {
        return verdict("the eviction is for another Pod with the same name");
    }
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default();
    // In these cases Kubernetes asks no budget either (`canIgnorePDB`): leaders would leave for nothing.
    if ["Pending", "Succeeded", "Failed"].contains(&phase) || pod.metadata.deletion_timestamp.is_some() {
        return verdict("the Pod is not running");
    }
    Looked::Store(StorePod {
        namespace: pod.namespace().unwrap_or_default(),
        name: pod.name_any(),
        uid,
        store_cluster: label(workload::LABEL_STORE_CLUSTER).into(),
        control_plane: label(workload::LABEL_CONTROL_PLANE).into(),
        labels: labels.clone(),
        is_stopped: is_stopped(pod),
    })
}

/// Every container of it waits or has ended. A status without containers says nothing.
fn is_stopped(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|s| s.container_statuses.as_ref());
    statuses.is_some_and(|all| {
        !all.is_empty()
            && all.iter().all(|c| {
                c.state
                    .as_ref()
                    .is_some_and(|s| s.running.is_none() && (s.waiting.is_some() || s.terminated.is_some()))
            })
    })
}

async fn within<T>(limit: Duration, whom: &str, call: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Error::Fatal(format!("{whom} did not respond within {} s", limit.as_secs()));
    tokio::time::timeout(limit, call).await.map_err(late)?
}

async fn store_verdict(ctx: &Ctx, pod: &Pod, store: &StorePod, request: &Review) -> Result<Verdict> {
    let clusters: Api<StoreCluster> = Api::namespaced(ctx.client.clone(), &store.namespace);
    let read = async { Ok(clusters.get_opt(&store.store_cluster).await?) };
    let cluster = within(API_TIMEOUT, "the API server", read).await?;
    let cluster = cluster.ok_or_else(|| Error::Missing {
        what: "StoreCluster",
        name: store.store_cluster.clone(),
        remedy: "the Pod is orphaned; delete it if its data is not needed".into(),
    })?;
    // A budget stays permissive for a moment after the field has changed, and cannot decide until then.
    let is_delegated = Box::pin(fence::is_delegated(ctx, &store.namespace, &store.name));
    if cluster.spec.disruption_policy.eviction_webhook == EvictionWebhook::Off
        && !within(API_TIMEOUT, "the API server", is_delegated).await?
    {
        return Ok(allow("disruptionPolicy.evictionWebhook is Off: its disruption budget decides"));
    }
    // Before the gate is asked: a drain that cannot end must not begin.
    let second = fence::second_now(ctx, &store.namespace, &store.name, &store.labels);
    if let Some(second) = within(API_TIMEOUT, "the API server", second).await? {
        return Ok(Verdict::Deny(Denied::because(fence::two_budgets(&second))));
    }
    if !store.is_stopped {
        let check = Box::pin(admission::check_eviction(ctx, &cluster, pod));
        match within(API_TIMEOUT, "the API server", check).await {
            Err(error) if error.needs_a_person() => {
                let denied = format!("the store could not start again: {error}");
                return Ok(Verdict::Deny(Denied::because(denied)));
            }
            checked => checked?,
        }
    }
    let on_node = within(API_TIMEOUT, "the API server", node::drained_with(ctx, pod)).await?;
    let serving = |pod: &Pod| match look(pod, None) {
        Looked::Store(store) => Some(store),
        Looked::Verdict(_) => None,
    };
    let on_node: Vec<StorePod> = on_node.iter().filter_map(serving).collect();
    let fence_api = OfStore { ctx, store };
    let asked = permit::ask(&fence_api, async |fence: Fence| {
        let asked =
            within(CONTROL_PLANE_TIMEOUT, "the control plane", ask(ctx, store, &on_node, &fence, request));
        let asked = match asked.await {
            // It never registered, so it keeps nothing; whoever opened its budget has seen that.
            Err(Error::Missing { what: NO_RECORD, .. }) if fence.is_open => Asked::Unregistered,
            asked => asked?,
        };
        let permit = match &asked {
            _ if request.dry_run => Permit::Neither,
            Asked::Safe => Permit::Yes,
            Asked::Wait { .. } => Permit::No,
            Asked::SafeByAnother { .. } | Asked::Unregistered => Permit::Neither,
        };
        Ok((permit, asked))
    });
    let asked = match asked.await {
        Err(error) if error.is_conflict() => {
            let denied =
                "the store's disruption budget changed during the availability check; retry the eviction";
            return Ok(Verdict::Deny(Denied::because(denied)));
        }
        asked => asked?,
    };
    Ok(match asked {
        None => Verdict::Deny(Denied::because(
            "the store's PodDisruptionBudget does not exist yet; the operator will create it",
        )),
        Some(Asked::Safe) if request.dry_run => allow("the availability gate would allow the eviction"),
        Some(Asked::Safe) => {
            decided(Source::Eviction, Decision::Allowed, "");
            allow("the availability gate allows the eviction, and the disruption budget is open")
        }
        Some(Asked::SafeByAnother { holder }) => {
            allow(format!("{holder} already has permission to stop the store"))
        }
        Some(Asked::Unregistered) => allow("the store's disruption budget is open"),
        Some(Asked::Wait { drains, denial }) => deny(drains, &denial),
    })
}

/// The fence of the store whose eviction is asked for; nobody waits long for the API server.
struct OfStore<'a> {
    ctx: &'a Ctx,
    store: &'a StorePod,
}

#[async_trait]
impl FenceApi for OfStore<'_> {
    async fn read(&self) -> Result<Option<Fence>> {
        let reading = fence::state(self.ctx, &self.store.namespace, &self.store.name);
        within(API_TIMEOUT, "the API server", reading).await
    }

    async fn open(&self, resource_version: &str) -> Result<()> {
        let opening = fence::open(self.ctx, &self.store.namespace, &self.store.name, resource_version);
        within(API_TIMEOUT, "the API server", opening).await
    }

    async fn close(&self) -> Result<()> {
        let closing = fence::close(self.ctx, &self.store.namespace, &self.store.name);
        within(API_TIMEOUT, "the API server", closing).await
    }
}

enum Asked {
    Safe,
    /// Nothing was ever on it, and its budget is open.
    Unregistered,
    /// A lease of somebody else says that it may stop.
    SafeByAnother {
        holder: String,
    },
    Wait {
        drains: bool,
        denial: Denial,
    },
}

/// `on_node`: the stores that are drained with it, itself among them.
async fn ask(
    ctx: &Ctx,
    store: &StorePod,
    on_node: &[StorePod],
    fence: &Fence,
    request: &Review,
) -> Result<Asked> {
    let control = ctx.control.connect(&store.namespace, &store.control_plane).await?;
    let control = control.as_ref();
    let (status, leases) = tokio::try_join!(control.status(), control.list())?;
    let id = store_id(&status, &store.address()).ok_or_else(|| Error::Missing {
        what: NO_RECORD,
        name: store.address(),
        remedy: "the store may not have registered with the control plane yet".into(),
    })?;
    let alone = question(&[(id, store)], fence);
    let known: Vec<(u64, &StorePod)> =
        on_node.iter().filter_map(|pod| Some((store_id(&status, &pod.address())?, pod))).collect();
    // A store is under one lease at most: while a roll has it, one of our own would be refused.
    if let Some(lease) = leases.iter().find(|lease| lease.stores.contains(&id)) {
        let is_ours = Holder::parse(&lease.holder).is_some_and(|holder| holder.evicts(&store.uid));
        if is_ours && lease.stores.len() > 1 && !request.dry_run {
            let stopped = question(&known, fence).stopped.into_iter().chain(alone.stopped.clone()).collect();
            return Ok(gate::may_stop_with(control, lease.clone(), &Ask { stopped, ..alone }).await?.into());
        }
        if lease.holder != alone.holder.to_string() && is_safe(lease, ctx.clock.now_ms()) {
            return still_safe(control, lease, &alone.stopped).await;
        }
    }
    if request.dry_run {
        let denial = gate::look(control, &alone).await?;
        return Ok(denial.map_or(Asked::Safe, |denial| Asked::Wait { drains: false, denial }));
    }
    let is_free = |(id, _): &(u64, &StorePod)| !leases.iter().any(|lease| lease.stores.contains(id));
    let together: Vec<(u64, &StorePod)> = known.into_iter().filter(is_free).collect();
    if together.len() > 1 && together.iter().any(|(other, _)| *other == id) {
        match gate::may_stop(control, &question(&together, fence)).await? {
            Answer::Wait { lease: None, denial } if !is_for_a_while(&denial) => {}
            answer => return Ok(answer.into()),
        }
    }
    Ok(gate::may_stop(control, &alone).await?.into())
}

/// For the eviction of these stores.
fn question(stores: &[(u64, &StorePod)], fence: &Fence) -> Ask {
    Ask {
        kind: DisruptionKind::Restart,
        stores: stores.iter().map(|(id, _)| *id).collect(),
        holder: Holder::of_evictions(stores.iter().map(|(_, pod)| pod.uid.as_str())),
        stopped: stores.iter().filter(|(_, pod)| pod.is_stopped).map(|(id, _)| *id).collect(),
        duration_ms: gate::DURATION_MS,
        is_open: fence.is_open,
    }
}

/// Only the leases of others are in the way, as those of another node. Its turn comes when they end.
fn is_for_a_while(denial: &Denial) -> bool {
    !denial.blocking.is_empty() && denial.blocking.iter().all(|shard| shard.reason == "UnderLease")
}

impl StorePod {
    fn address(&self) -> String {
        names::store_address(&self.name, &self.store_cluster, &self.namespace)
    }
}

impl From<Answer> for Asked {
    fn from(answer: Answer) -> Self {
        match answer {
            Answer::Safe(_) => Self::Safe,
            Answer::Wait { lease, denial } => Self::Wait { drains: lease.is_some(), denial },
        }
    }
}

/// The gate's yes to somebody else may be of a while ago: it is judged again, and the lease not prolonged.
async fn still_safe(control: &dyn ControlApi, lease: &DisruptionLease, stopped: &[u64]) -> Result<Asked> {
    let request = DisruptionStatusRequest {
        lease_id: lease.lease_id,
        token: lease.token,
        ttl_ms: 0,
        wanted: DisruptionPhase::SafeToStop as i32,
        stopped_stores: stopped.to_vec(),
    };
    let response = control.disruption_status(request).await?;
    Ok(match response.done {
        true => Asked::SafeByAnother { holder: lease.holder.clone() },
        false => Asked::Wait { drains: false, denial: Denial::of(&response) },
    })
}

/// The newest store at an address that was not removed.
fn store_id(status: &StatusResponse, address: &str) -> Option<u64> {
    let records = status.stores.iter().filter_map(|s| s.store.as_ref());
    let there = records.filter(|s| s.address == address && s.state() != StoreState::StoreRemoved);
    there.map(|s| s.store_id).max()
}

/// It lets its stores stop now.
fn is_safe(lease: &DisruptionLease, now_ms: u64) -> bool {
    lease.phase() == DisruptionPhase::SafeToStop && lease.expires_at_ms > now_ms
}

fn deny(drains: bool, denial: &Denial) -> Verdict {
    let first = denial.blocking.first().map(|shard| shard.reason.as_str());
    let reason = match first {
        Some(reason) => reason,
        None if !denial.refusal.is_empty() => "Refused",
        None => "Draining",
    };
    decided(Source::Eviction, Decision::Denied, reason);
    let message = if drains && denial.refusal.is_empty() {
        let why = if denial.blocking.is_empty() { String::new() } else { format!("; {}", denial.message()) };
        format!("drain started, {} leaders left to transfer{why}", denial.leaders_left)
    } else {
        denial.message()
    };
    Verdict::Deny(Denied { message, causes: denial.blocking.iter().map(cause).collect() })
}
