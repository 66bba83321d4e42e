//! The state of a store's volume claims, and how much of each volume its Pod uses. Pure.
//!
//! A store reads its configuration once. If the configuration limits it to the size that a volume had then, the store
//! must restart to use a larger one. Its Pod records these limits.
//!
//! A mistyped size can be lowered again. New stores get the lower size, and claims that were never bound are recreated. A
//! claim whose expansion has failed requests the lower size, if that still exceeds its volume and Kubernetes has the feature
//! `RecoverVolumeExpansionFailure`. If its volume is already large enough, the failed request stays in the claim and is
//! ignored.

use super::desired::Desired;
use super::model::{ClaimSeen, Observed};
use super::volumes::{self, Sizes};
use crate::workload;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod};
use kube::ResourceExt;
use std::collections::BTreeMap;
use undb_crd::Store;
use undb_spec::ByteSize;

/// On a Pod, as JSON: the bytes that its store may use of each volume. It uses all of a volume that is not listed.
pub const LIMITS: &str = "undb.io/volume-limits";
/// On a volume claim: where the scheduler put it.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// How long an expansion may take before it is reported as stalled.
pub const EXPANSION_MINUTES_MAX: u64 = 10;

/// Those of `found` that the store needs and that are not being deleted.
pub fn seen(found: &[PersistentVolumeClaim], store: &Store, desired: &Desired) -> Vec<ClaimSeen> {
    let of = |(name, wanted): (String, PersistentVolumeClaimSpec)| {
        let claim = found.iter().find(|c| c.name_any() == name && c.metadata.deletion_timestamp.is_none())?;
        Some(one(claim, &wanted, store))
    };
    volumes::claims(&desired.storage, &store.name_any()).into_iter().filter_map(of).collect()
}

fn one(claim: &PersistentVolumeClaim, wanted: &PersistentVolumeClaimSpec, store: &Store) -> ClaimSeen {
    let spec = claim.spec.clone().unwrap_or_default();
    let status = claim.status.clone().unwrap_or_default();
    let name = claim.name_any();
    let is_bound = spec.volume_name.as_ref().is_some_and(|volume| !volume.is_empty());
    let capacity = status.capacity.as_ref().and_then(|all| workload::bytes(all.get("storage")?));
    let may_get_data =
        spec.data_source.is_some() || spec.data_source_ref.is_some() || spec.selector.is_some();
    let is_inherited = claim.creation_timestamp() < store.creation_timestamp();
    let is_infeasible = |state: &String| state.ends_with("Infeasible");
    let mut conditions = status.conditions.iter().flatten().filter(|c| c.status == "True");
    let is_unwanted = match is_inherited {
        true => spec.storage_class_name != wanted.storage_class_name,
        false => requested(&spec) > requested(wanted),
    };
    let error = conditions.clone().find(|c| c.type_.ends_with("ResizeError"));
    let progress = error.or_else(|| conditions.find(|c| c.type_.contains("Resiz")));
    ClaimSeen {
        volume: name.split('-').next().unwrap_or_default().to_owned(),
        is_bound,
        is_leftover: is_unwanted && !is_bound && !may_get_data,
        wanted_bytes: requested(wanted),
        requested_bytes: requested(&spec),
        capacity_bytes: capacity.filter(|_| status.phase.as_deref() == Some("Bound")),
        is_expansion_infeasible: status
            .allocated_resource_statuses
            .iter()
            .flatten()
            .any(|(_, s)| is_infeasible(s)),
        has_expansion_error: error.is_some(),
        expanding_since_ms: expanding_since_ms(claim),
        expansion_note: progress.map(|c| c.message.clone().unwrap_or_else(|| c.type_.clone())),
        wanted_class: wanted.storage_class_name.clone(),
        class: spec.storage_class_name,
        name,
    }
}

fn requested(spec: &PersistentVolumeClaimSpec) -> u64 {
    let requests = spec.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    requests.and_then(|all| workload::bytes(all.get("storage")?)).unwrap_or(0)
}

/// Since when the claim has a condition that reports an expansion.
pub fn expanding_since_ms(claim: &PersistentVolumeClaim) -> Option<u64> {
    let all = claim.status.as_ref()?.conditions.as_ref()?;
    let resizing = all.iter().filter(|c| c.status == "True" && c.type_.contains("Resiz"));
    resizing.filter_map(|c| c.last_transition_time.as_ref()).map(crate::conditions::time_ms).min()
}

/// Whether an expansion takes so long that it probably needs an administrator. A claim does not say whether its driver
/// expands only unused volumes; such an expansion simply never completes.
pub fn is_overdue(expanding_since_ms: Option<u64>, now_ms: u64) -> bool {
    expanding_since_ms
        .is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= EXPANSION_MINUTES_MAX * 60_000)
}

/// For each volume of the spec, the size of its smallest bound claim, or 0. Empty while there is no store.
pub fn smallest_sizes(observed: &Observed, desired: &Desired) -> BTreeMap<String, ByteSize> {
    let smallest = |volume: String| {
        let claims = observed.counted().flat_map(|store| &store.claims);
        let bound = claims.filter(|claim| claim.volume == volume && claim.is_bound);
        let bytes = bound.map(ClaimSeen::bytes).min().unwrap_or(0);
        (volume, ByteSize(bytes))
    };
    let volumes = volumes::sizes(&desired.storage).into_keys();
    volumes.filter(|_| !observed.stores.is_empty()).map(smallest).collect()
}

/// The limits that a Pod records. A Pod of an earlier release records none.
pub fn limits_of(pod: &Pod) -> Option<Sizes> {
    serde_json::from_str(pod.annotations().get(LIMITS)?).ok()
}

/// Whether a volume has outgrown the Pod's limit. Other volumes that are still expanding are waited for, so that one
/// restart is enough.
pub fn has_outgrown(claims: &[ClaimSeen], pod: &Pod, desired: &Desired) -> bool {
    let recorded = limits_of(pod);
    let has_grown = |claim: &ClaimSeen| match &recorded {
        Some(limits) => limits.get(&claim.volume).is_some_and(|limit| claim.bytes() > *limit),
        // Only a larger spec restarts a Pod of an earlier release. An upgrade of the operator must not.
        None => {
            let limit = desired.initial_sizes.get(&claim.volume);
            limit.is_some_and(|limit| claim.bytes().min(claim.wanted_bytes) > *limit)
        }
    };
    claims.iter().any(|claim| claim.capacity_bytes.is_some() && has_grown(claim))
        && !claims.iter().any(|claim| claim.is_expanding() && !claim.is_expansion_infeasible)
}
