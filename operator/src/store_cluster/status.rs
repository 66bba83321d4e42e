//! What is reported, from what was observed, planned and refused. Pure; kstatus-clean.
//!
//! | condition | True means |
//! |---|---|
//! | Ready | all shards are available, and each store that is wanted serves or restarts by plan |
//! | Available | all shards have a majority |
//! | Degraded | a store that served does not, and nobody planned it |
//! | Progressing, Reconciling | there is something to do, and it goes on |
//! | Stalled | it does not go on until somebody does something |
//! | DisruptionAllowed | the last store asked for may stop |
//! | DisruptionBlocked | a stop is refused because of a failure, or has been refused for two minutes |
//! | VolumesReady | every claim is bound and has the size in the spec, and its store uses that size |
//! | InUse | tables keep their data here: it cannot be deleted |
//!
//! While the control plane does not answer, what only it knows is Unknown.

use super::act::{Effect, NO_TARGET};
use super::desired::Desired;
use super::model::{ClaimSeen, Observed, Record, State, StoreSeen};
use super::observe::{Answers, TABLES_MAX};
use super::plan::{Action, CLAIM_DELETING, EXPANSION_FAILED, Plan, Wait};
use crate::conditions::{self, Condition, Status};
use crate::fence::{TWO_BUDGETS, two_budgets};
use crate::gate::Denial;
use crate::workload::KUBELET_STALLING;
use undb_crd::{BlockedBy, Condition as ApiCondition, LeaseStatus, ShardCounts, StoreClusterStatus};
use undb_proto::v1;

const BLOCKED_MAX: usize = 10;

/// The condition, and the warning event, of a disruption that does not proceed.
pub(super) const BLOCKED: &str = "DisruptionBlocked";
/// Every healthy restart is refused for a while, until leaders have moved and replicas have caught up.
const ROUTINE_WAIT_MS: u64 = 120_000;
/// Reasons of the gate that are not routine, unless a store is under a lease.
const FAILURES: [&str; 7] = [
    "StoreDown",
    "StoreSilent",
    "DiskStalled",
    "LinkBroken",
    "TooFewVoters",
    "SingleReplicaTable",
    NO_TARGET,
];

/// Reasons of errors that last until an administrator acts.
const STALLING_ERRORS: [&str; 3] = ["InvalidSpec", "NameInUse", "AdmissionRefused"];

/// Reasons that do not go away by waiting, beside those of the kubelet.
const STALLING: [&str; 10] = [
    TWO_BUDGETS,
    CLAIM_DELETING,
    EXPANSION_FAILED,
    "ClaimUnusable",
    "RunContainerError",
    "ContainerEnded",
    "PodUnschedulable",
    "StoreNotFound",
    "StoreRemoved",
    "TooManyStoresLost",
];

pub(super) fn needs_a_person(reason: &str) -> bool {
    KUBELET_STALLING.contains(&reason) || STALLING.contains(&reason)
}

/// What a pass came to.
#[derive(Debug)]
pub struct Pass<'a> {
    pub generation: Option<i64>,
    pub desired: &'a Desired,
    pub observed: &'a Observed,
    pub answers: Option<&'a Answers>,
    /// There is a Table that names it.
    pub table_objects: usize,
    pub plan: &'a Plan,
    pub effects: &'a [Effect],
    /// What failed, as a reason and a sentence.
    pub error: Option<(&'static str, String)>,
    pub now_ms: u64,
}

/// The status of the StoreCluster; `before`: as it was read.
pub fn of_cluster(pass: &Pass<'_>, before: &StoreClusterStatus) -> StoreClusterStatus {
    let observed = pass.observed;
    let count = |is: &dyn Fn(&StoreSeen) -> bool| {
        u32::try_from(observed.stores.iter().filter(|s| is(s)).count()).unwrap_or(u32::MAX)
    };
    let is_updated = |s: &StoreSeen| s.live_pod().is_some_and(|p| observed.cluster.is_current(p));
    let is_ready = |s: &StoreSeen| s.live_pod().is_some_and(|p| p.is_ready);
    let is_all_updated = observed.counted().all(is_updated);
    let revision = observed.cluster.template_hash.clone();
    let mut status = StoreClusterStatus {
        observed_generation: pass.generation,
        image: Some(pass.desired.image.clone()),
        replicas: count(&|_| true),
        ready_replicas: count(&is_ready),
        updated_replicas: count(&is_updated),
        available_replicas: count(&|s| is_ready(s) && !s.is_offline),
        offline_replicas: count(&|s| s.is_offline),
        next_ordinal: next_ordinal(pass, before),
        initial_volume_bytes: pass.desired.initial_sizes.clone(),
        smallest_volume_sizes: super::claims::smallest_sizes(observed, pass.desired),
        selector: Some(super::build::selector_text(pass.desired, None)),
        current_revision: if is_all_updated {
            Some(revision.clone())
        } else {
            before.current_revision.clone().or_else(|| oldest_revision(observed))
        },
        update_revision: Some(revision),
        // While nobody answers the last count stays: zero would look like data that is lost.
        shards: pass.answers.map(|a| shards(&a.status, pass.desired)).or_else(|| before.shards.clone()),
        blocked_by: blocked_by(pass.effects),
        active_leases: active_leases(observed),
        message: None,
        conditions: before.conditions.clone(),
    };
    let mut conditions = conditions_of_cluster(pass);
    conditions.extend([disruption_blocked(pass, before), volumes_ready(pass)]);
    conditions.extend(in_use(pass));
    status.message = conditions.iter().find(|s| s.type_ == "Ready").map(|s| s.message.clone());
    write(&mut status.conditions, conditions, pass.generation, pass.now_ms);
    status
}

pub(super) fn write(
    into: &mut Vec<ApiCondition>,
    conditions: Vec<Condition>,
    generation: Option<i64>,
    now_ms: u64,
) {
    for condition in conditions {
        conditions::set(into, condition, generation, now_ms);
    }
}

/// Also when a Store that was made in this pass is not seen yet.
fn next_ordinal(pass: &Pass<'_>, before: &StoreClusterStatus) -> u32 {
    let made = pass.plan.actions.iter().filter_map(|action| match action {
        Action::CreateStore { ordinal, .. } => Some(*ordinal),
        _ => None,
    });
    let known = pass.observed.stores.iter().map(|s| s.ordinal);
    known.chain(made).map(|ordinal| ordinal + 1).max().unwrap_or(0).max(before.next_ordinal)
}

fn oldest_revision(observed: &Observed) -> Option<String> {
    let hashes = observed.stores.iter().filter_map(|s| s.pod.as_ref()).map(|p| p.template_hash.clone());
    hashes.into_iter().find(|hash| *hash != observed.cluster.template_hash)
}

/// Of the tables that name this StoreCluster, not of its neighbours'.
fn shards(status: &v1::StatusResponse, desired: &Desired) -> ShardCounts {
    let number = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    let own = status.store_clusters.iter().find(|class| class.name == desired.instance.name);
    let own = own.cloned().unwrap_or_default();
    ShardCounts {
        total: number(own.shards),
        available: number(own.shards_available),
        degraded: number(own.shards_under_replicated),
        unavailable: number(own.shards.saturating_sub(own.shards_available)),
    }
}

fn blocked_by(effects: &[Effect]) -> Vec<BlockedBy> {
    let denials = effects.iter().flat_map(|e| &e.denials);
    let entries = denials.flat_map(|(store, denial)| of_denial(store, denial));
    entries.take(BLOCKED_MAX).collect()
}

fn of_denial(store: &str, denial: &Denial) -> Vec<BlockedBy> {
    if denial.blocking.is_empty() {
        let is_moving = denial.refusal.is_empty();
        let reason = if is_moving { "WaitingForShards" } else { "Refused" };
        let message = format!("{store}: {}", denial.message());
        return vec![BlockedBy { reason: reason.into(), message, ..BlockedBy::default() }];
    }
    let of_shard = |b: &v1::BlockingShard| BlockedBy {
        shard: Some(b.shard_id),
        table: Some(b.table.clone()),
        range: b.range.as_ref().map(range_text),
        reason: b.reason.clone(),
        message: format!("{store}: {}", b.message),
        since: (b.since_ms > 0).then(|| conditions::time(b.since_ms)),
    };
    denial.blocking.iter().map(of_shard).collect()
}

fn range_text(range: &v1::KeyRange) -> String {
    let text = |key: &[u8]| String::from_utf8_lossy(key).chars().take(40).collect::<String>();
    let end = if range.end.is_empty() { "end".into() } else { format!("{:?}", text(&range.end)) };
    format!("[{:?}, {end})", text(&range.start))
}

fn active_leases(observed: &Observed) -> Vec<LeaseStatus> {
    let ours = observed.leases().iter().filter(|l| !observed.stores_of(l).is_empty());
    let entry = |lease: &super::model::Lease| LeaseStatus {
        lease_id: lease.raw.lease_id,
        kind: lease.raw.kind().as_str_name().trim_start_matches("DISRUPTION_KIND_").to_owned(),
        stores: observed.stores_of(lease).iter().map(|s| s.name.clone()).collect(),
        holder: lease.raw.holder.clone(),
        phase: Some(lease.phase().as_str_name().trim_start_matches("DISRUPTION_PHASE_").to_owned()),
        // The heartbeat moves it with each pass: written down it would be a write a pass.
        expires_at: None,
    };
    ours.map(entry).collect()
}

/// How the stores that are wanted stand.
struct Standing<'a> {
    serving: usize,
    missing: usize,
    not_up: Vec<&'a StoreSeen>,
    fallen: Vec<&'a StoreSeen>,
    is_settled: bool,
}

fn standing<'a>(pass: &'a Pass<'_>) -> Standing<'a> {
    let observed = pass.observed;
    let is_up = |s: &&StoreSeen| s.live_pod().is_some_and(|p| p.is_ready);
    // Under a lease it is away by plan: neither a roll nor a drain makes Ready fall.
    let is_planned = |s: &&StoreSeen| observed.lease_of(s).is_some();
    let not_up: Vec<&StoreSeen> = observed.counted().filter(|s| !is_up(s) && !is_planned(s)).collect();
    let fallen = not_up.iter().copied().filter(|s| s.known_id.is_some()).collect();
    let counted = observed.counted().count();
    let is_as_wanted = |s: &StoreSeen| {
        s.live_pod().is_some_and(|p| p.is_ready && observed.cluster.is_current(p))
            && !s.claims.iter().any(needs_expansion)
    };
    let is_quiet = !observed.stores.iter().any(|s| s.is_offline || s.is_deleting || observed.is_replaced(s))
        && !observed.leases().iter().any(|l| !observed.stores_of(l).is_empty());
    Standing {
        serving: observed.counted().filter(is_up).count(),
        missing: observed.cluster.replicas.saturating_sub(counted),
        not_up,
        fallen,
        is_settled: is_quiet && counted == observed.cluster.replicas && observed.counted().all(is_as_wanted),
    }
}

fn conditions_of_cluster(pass: &Pass<'_>) -> Vec<Condition> {
    let standing = standing(pass);
    let available = available(pass);
    let stalled = stalled(pass);
    let is_stalled = stalled.status == Status::True;
    let ready = match ready(pass, &standing, &available) {
        // What needs a person is not fine, also while every shard is available.
        ready if ready.status == Status::True && is_stalled => {
            Condition::new("Ready", false, stalled.reason.clone(), stalled.message.clone())
        }
        ready => ready,
    };
    let is_paused = pass.observed.cluster.is_paused;
    let (reason, message) = progress(pass, &standing);
    let is_progressing = !standing.is_settled && !is_paused && !is_stalled;
    vec![
        ready,
        available,
        Condition::new("Progressing", is_progressing, reason.clone(), message.clone()),
        degraded(pass, &standing),
        disruption_allowed(pass),
        // Also while it is paused: what is wanted is not reached.
        Condition::new("Reconciling", !standing.is_settled && !is_stalled, reason, message),
        stalled,
    ]
}

/// Whether tables keep their data here. Admission policies refuse its deletion then: they look at the Tables of
/// the namespace themselves, and here for tables that have no object. Nobody can tell: what was said stays.
fn in_use(pass: &Pass<'_>) -> Option<Condition> {
    let classes = &pass.answers?.status.store_clusters;
    let class = classes.iter().find(|class| class.name == pass.desired.instance.name);
    let (tables, leaving) = class.map_or((0, 0), |class| (class.tables, class.tables_leaving));
    if leaving > 0 {
        let message = format!(
            "{leaving} tables are moving away; the StoreCluster cannot be deleted until they have moved"
        );
        return Some(Condition::new("InUse", true, TABLES_LEAVING, message));
    }
    if tables == 0 {
        return Some(Condition::new("InUse", false, "NoTables", "no table stores data here"));
    }
    // One that has an object must not hide another that has none: admission would not see that one.
    let have_objects = pass.table_objects as u64 >= tables.min(u64::from(TABLES_MAX));
    let reason = if have_objects { "Tables" } else { TABLES_WITHOUT_OBJECT };
    let message = format!(
        "{tables} tables store data here; the StoreCluster cannot be deleted until they are deleted, \
         because its stores would stop"
    );
    Some(Condition::new("InUse", true, reason, message))
}

/// They name another StoreCluster, and still have replicas here. An admission policy of the chart reads this word.
pub const TABLES_LEAVING: &str = "TablesLeaving";
/// They were made by `undb apply`. An admission policy of the chart reads this word.
pub const TABLES_WITHOUT_OBJECT: &str = "TablesWithoutObject";

fn available(pass: &Pass<'_>) -> Condition {
    let Some(answers) = pass.answers else {
        return Condition::new("Available", Status::Unknown, "ControlPlaneUnreachable", unreachable(pass));
    };
    let shards = shards(&answers.status, pass.desired);
    if shards.unavailable > 0 {
        let message = format!("{} of {} shards have no quorum", shards.unavailable, shards.total);
        return Condition::new("Available", false, "ShardsUnavailable", message);
    }
    Condition::new(
        "Available",
        true,
        "AllShardsAvailable",
        format!("every shard is available ({} in total)", shards.total),
    )
}

fn unreachable(pass: &Pass<'_>) -> String {
    pass.error.as_ref().map_or_else(|| "the control plane does not respond".into(), |(_, text)| text.clone())
}

/// The most telling reason first: what nobody can read, what nobody can reach, what is still to come.
fn ready(pass: &Pass<'_>, standing: &Standing<'_>, available: &Condition) -> Condition {
    if let Some((reason, message)) =
        pass.error.as_ref().filter(|(reason, _)| STALLING_ERRORS.contains(reason))
    {
        return Condition::new("Ready", false, *reason, message.clone());
    }
    if available.status != Status::True {
        return Condition { type_: "Ready", ..available.clone() };
    }
    if standing.missing > 0 {
        let message = format!("{} stores have not been created yet", standing.missing);
        return Condition::new("Ready", false, "ScalingOut", message);
    }
    if let Some(store) = standing.not_up.first() {
        let why = wait_of(pass.plan, &store.name);
        let reason = why.map_or("StoreNotReady", |w| w.why.reason.as_str());
        let text = why.map_or("not serving yet", |w| w.why.message.as_str());
        let message =
            format!("{} of the stores are not ready: {}: {text}", standing.not_up.len(), store.name);
        return Condition::new("Ready", false, reason, message);
    }
    let (serving, all) = (standing.serving, pass.observed.counted().count());
    let message = match (serving == all, impairment(pass)) {
        (true, _) => format!("{all} stores are serving"),
        (false, Some(shard)) => format!("{serving} of {all} stores are serving; {}", shard.message),
        (false, None) => {
            format!("{serving} of {all} stores are serving; the others are stopped for planned maintenance")
        }
    };
    if pass.observed.cluster.is_paused && !standing.is_settled {
        let message = format!("{message}; spec.paused is true, so pending changes are not applied");
        return Condition::new("Ready", true, "ReconcilePaused", message);
    }
    Condition::new("Ready", true, "Reconciled", message)
}

/// Returns a shard that waits for a stalled disk or a broken link, which no maintenance explains.
fn impairment<'a>(pass: &'a Pass<'_>) -> Option<&'a v1::BlockingShard> {
    let denials = pass.effects.iter().flat_map(|effect| &effect.denials);
    denials.flat_map(|(_, denial)| &denial.blocking).find(|shard| crate::gate::is_impaired(shard))
}

fn degraded(pass: &Pass<'_>, standing: &Standing<'_>) -> Condition {
    if let Some(store) = standing.fallen.first() {
        let message =
            format!("{} of the stores are not serving, including {}", standing.fallen.len(), store.name);
        return Condition::new("Degraded", true, "StoreDown", message);
    }
    if let Some(shard) = impairment(pass) {
        return Condition::new("Degraded", true, shard.reason.as_str(), shard.message.clone());
    }
    if pass.answers.is_none() {
        return Condition::new("Degraded", Status::Unknown, "ControlPlaneUnreachable", unreachable(pass));
    }
    Condition::new(
        "Degraded",
        false,
        "AsExpected",
        "every store is serving or stopped for planned maintenance",
    )
}

fn disruption_allowed(pass: &Pass<'_>) -> Condition {
    // First of all: while two budgets select a Pod Kubernetes evicts it for nobody, whatever the gate says.
    let second = |s: &StoreSeen| Some((s.name.clone(), s.not_evictable()?.to_owned()));
    if let Some((store, second)) = pass.observed.stores.iter().find_map(second) {
        let message = format!("{store}: {}", two_budgets(&second));
        return Condition::new("DisruptionAllowed", false, TWO_BUDGETS, message);
    }
    if pass.answers.is_none() {
        return Condition::new(
            "DisruptionAllowed",
            Status::Unknown,
            "ControlPlaneUnreachable",
            unreachable(pass),
        );
    }
    if let Some(store) = pass.effects.iter().find_map(|e| e.stopped.as_ref()) {
        return Condition::new("DisruptionAllowed", true, "Granted", format!("{store} may stop"));
    }
    if let Some((store, denial)) = pass.effects.iter().flat_map(|e| &e.denials).next() {
        let reason = denial.blocking.first().map_or("WaitingForShards", |b| b.reason.as_str());
        return Condition::new("DisruptionAllowed", false, reason, format!("{store}: {}", denial.message()));
    }
    Condition::new("DisruptionAllowed", Status::Unknown, "NotAsked", "no store needs to be stopped")
}

fn disruption_blocked(pass: &Pass<'_>, before: &StoreClusterStatus) -> Condition {
    let allowed = disruption_allowed(pass);
    let refused = conditions::find(&before.conditions, "DisruptionAllowed").filter(|c| c.status == "False");
    let since_ms = refused.map_or(pass.now_ms, |c| conditions::time_ms(&c.last_transition_time));
    let is_failure =
        |denial: &Denial| denial.blocking.iter().any(|shard| FAILURES.contains(&shard.reason.as_str()));
    let mut denials = pass.effects.iter().flat_map(|effect| &effect.denials);
    let is_abnormal = conditions::is_true(&before.conditions, BLOCKED)
        || pass.now_ms.saturating_sub(since_ms) >= ROUTINE_WAIT_MS
        || pass.observed.leases().is_empty() && denials.all(|(_, denial)| is_failure(denial));
    if allowed.status == Status::False && is_abnormal {
        return Condition::new(BLOCKED, true, allowed.reason, allowed.message);
    }
    Condition::new(BLOCKED, false, "AsExpected", "no store is waiting unusually long to be stopped")
}

fn needs_expansion(claim: &ClaimSeen) -> bool {
    claim.is_too_small() || claim.is_expanding()
}

/// What waits for an administrator, from the plan and from what Kubernetes refused.
fn obstacles<'a>(pass: &'a Pass<'_>) -> impl Iterator<Item = &'a Wait> {
    let planned = pass.plan.waits.iter().filter(|wait| needs_a_person(&wait.why.reason));
    let mut all: Vec<&Wait> =
        pass.effects.iter().flat_map(|effect| &effect.refusals).chain(planned).collect();
    // An unusable claim explains an unschedulable Pod. A volume that cannot grow is the least urgent.
    all.sort_by_key(|wait| {
        let reason = wait.why.reason.as_str();
        (reason != CLAIM_DELETING, reason != "ClaimUnusable", reason == EXPANSION_FAILED)
    });
    all.into_iter()
}

fn volumes_ready(pass: &Pass<'_>) -> Condition {
    let not_ready = |reason: &str, message: String| Condition::new("VolumesReady", false, reason, message);
    let stores = pass.observed.stores.iter().filter(|store| !store.is_state(State::Removed));
    let deleted: Vec<&str> = stores.filter_map(|store| store.deleted_claim.as_deref()).collect();
    if let Some(claim) = deleted.first() {
        let others = match deleted.len() - 1 {
            0 => String::new(),
            count => format!(", and so are claims of {count} other stores"),
        };
        return not_ready(CLAIM_DELETING, format!("claim {claim} is being deleted{others}"));
    }
    if let Some(wait) = obstacles(pass).find(|wait| wait.why.reason == EXPANSION_FAILED) {
        return not_ready(EXPANSION_FAILED, format!("{}: {}", wait.store, wait.why.message));
    }
    let claims: Vec<&ClaimSeen> = pass.observed.counted().flat_map(|store| &store.claims).collect();
    let expanding: Vec<&ClaimSeen> = claims.iter().copied().filter(|claim| needs_expansion(claim)).collect();
    if let Some(claim) = expanding.first() {
        let note = claim.expansion_note.as_deref().unwrap_or("waiting for the storage driver");
        let (count, all, name) = (expanding.len(), claims.len(), &claim.name);
        return not_ready(EXPANDING, format!("{count} of {all} claims are being expanded; {name}: {note}"));
    }
    let outgrown =
        pass.observed.counted().filter(|s| s.live_pod().is_some_and(|pod| pod.is_outgrown)).count();
    if outgrown > 0 {
        return not_ready(
            "RestartPending",
            format!("{outgrown} stores must restart to use their larger volumes"),
        );
    }
    if let Some(claim) = claims.iter().find(|claim| !claim.is_bound) {
        let message = format!("claim {} of StorageClass {} is not bound", claim.name, claim.class_name());
        return not_ready("ClaimNotBound", message);
    }
    let is_missing = |store: &StoreSeen| store.lacks_claim;
    if pass.observed.counted().count() < pass.observed.cluster.replicas
        || pass.observed.counted().any(is_missing)
    {
        return not_ready("ClaimMissing", "some claims have not been created yet".into());
    }
    if let Some(claim) = claims.iter().find(|claim| claim.has_other_class()) {
        let message = format!("{}; it is kept because it may hold data", claim.other_class());
        return Condition::new("VolumesReady", true, "StorageClassDiffers", message);
    }
    Condition::new(
        "VolumesReady",
        true,
        "AsExpected",
        "every claim is bound and has at least the size in the spec",
    )
}

const EXPANDING: &str = "ExpandingVolumes";

fn stalled(pass: &Pass<'_>) -> Condition {
    if let Some((reason, message)) =
        pass.error.as_ref().filter(|(reason, _)| STALLING_ERRORS.contains(reason))
    {
        return Condition::new("Stalled", true, *reason, message.clone());
    }
    if let Some(wait) = obstacles(pass).next() {
        let message = format!("{}: {}", wait.store, wait.why.message);
        return Condition::new("Stalled", true, wait.why.reason.clone(), message);
    }
    let is_full = |denial: &Denial| denial.blocking.iter().any(|shard| shard.reason == NO_TARGET);
    let mut denials = pass.effects.iter().flat_map(|effect| &effect.denials);
    if let Some((store, denial)) = denials.find(|(_, denial)| is_full(denial)) {
        let message = format!(
            "{store} cannot be drained: {}; start more stores, or cancel its removal",
            denial.message()
        );
        return Condition::new("Stalled", true, NO_TARGET, message);
    }
    Condition::new("Stalled", false, "AsExpected", "no administrator action is needed")
}

fn progress(pass: &Pass<'_>, standing: &Standing<'_>) -> (String, String) {
    let observed = pass.observed;
    if observed.cluster.is_paused {
        return ("ReconcilePaused".into(), "spec.paused is true".into());
    }
    if standing.is_settled {
        return ("Reconciled".into(), "all stores match the spec".into());
    }
    if let Some((reason, message)) = &pass.error {
        return ((*reason).into(), message.clone());
    }
    // Before what the gate refuses: a store that waits for its node is why the gate refuses the others.
    if let Some(wait) = pass.plan.waits.iter().find(|w| w.why.reason == "WaitingForNode") {
        return (wait.why.reason.clone(), format!("{}: {}", wait.store, wait.why.message));
    }
    if let Some((store, denial)) = pass.effects.iter().flat_map(|e| &e.denials).next() {
        return ("WaitingForShards".into(), format!("{store}: {}", denial.message()));
    }
    if let Some(store) = observed.stores.iter().find(|s| s.is_offline) {
        return ("ScalingIn".into(), format!("{} is being drained and removed", store.name));
    }
    if standing.missing > 0 || !standing.not_up.is_empty() {
        let count = standing.missing + standing.not_up.len();
        return ("ScalingOut".into(), format!("{count} stores are starting"));
    }
    let volumes = volumes_ready(pass);
    if volumes.reason == EXPANDING {
        return (volumes.reason, volumes.message);
    }
    let stalled = stalled(pass);
    if stalled.status == Status::True {
        return (stalled.reason, stalled.message);
    }
    ("UpdateInProgress".into(), "a rolling update is in progress".into())
}

pub(super) fn wait_of<'a>(plan: &'a Plan, store: &str) -> Option<&'a Wait> {
    plan.waits.iter().find(|w| w.store == store)
}

/// The word for a store, for a column.
pub(super) fn phase(observed: &Observed, store: &StoreSeen) -> &'static str {
    let is_ready = store.live_pod().is_some_and(|p| p.is_ready);
    match &store.record {
        Record::Known(k) if k.state == State::Removed => "Drained",
        _ if observed.is_replaced(store) => "Lost",
        Record::Known(k) if k.state == State::Draining || store.is_offline => {
            if k.replicas == 0 {
                "Drained"
            } else {
                "Draining"
            }
        }
        _ if store.pod.as_ref().is_some_and(|p| p.is_terminating) => "Stopping",
        Record::Known(k) if is_ready && k.is_alive => "Serving",
        Record::Unknown if is_ready => "Unknown",
        _ if store.live_pod().is_some_and(|p| p.is_running) => "Starting",
        _ => "Pending",
    }
}
