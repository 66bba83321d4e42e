//! The volume claims of the metadata members: whether they are ours, whether they can be bound, and their growth.
//!
//! The claim template of a StatefulSet is immutable, so it keeps its first size and each claim is expanded directly.
//!
//! Never: deletes a claim.

use super::desired::Desired;
use super::observe::{claim_name, member_name};
use super::roll::{Member, Step};
use super::status::{GROWING_VOLUMES, WAITING_FOR_VOLUME};
use crate::apply::{self, FIELD_MANAGER, api};
use crate::conditions::time_ms;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::store_cluster::claims::{expanding_since_ms, is_overdue};
use crate::workload::{Role, bytes, selector};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim as Claim;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::ops::Range;
use undb_crd::ControlPlane;
use undb_spec::ByteSize;

/// How long a claim that an earlier ControlPlane left unbound is given to be bound.
const LEFTOVER_MS: u64 = 60_000;

/// Reads the claims that exist. Fails if one is not ours, because the StatefulSet would mount it.
pub(super) async fn observe(ctx: &Ctx, desired: &Desired, ordinals: Range<u32>) -> Result<Vec<Claim>> {
    let mut claims = Vec::new();
    for ordinal in ordinals {
        let mut ours = Claim::default();
        ours.metadata.name = Some(claim_name(&member_name(desired, ordinal)));
        ours.metadata.namespace = Some(desired.instance.namespace.clone());
        ours.metadata.labels = Some(selector(&desired.instance, Role::Meta));
        claims.extend(apply::get_ours(ctx, &ours).await?);
    }
    Ok(claims)
}

fn requested(claim: &Claim) -> Option<u64> {
    bytes(claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?)
}

fn capacity(claim: &Claim) -> Option<u64> {
    bytes(claim.status.as_ref()?.capacity.as_ref()?.get("storage")?)
}

fn class(claim: &Claim) -> Option<&str> {
    claim.spec.as_ref()?.storage_class_name.as_deref()
}

fn is_in_phase(claim: &Claim, phase: &str) -> bool {
    claim.metadata.deletion_timestamp.is_none()
        && claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some(phase))
}

/// The smallest size that a claim requests.
pub(super) fn smallest(claims: &[Claim]) -> Option<ByteSize> {
    claims.iter().filter_map(requested).min().map(ByteSize)
}

/// Gives the claim template of `wanted` the size that it has in the existing StatefulSet.
pub(super) fn keep_template_size(wanted: &mut StatefulSet, existing: Option<&StatefulSet>) {
    let found = existing.and_then(|set| set.spec.as_ref()?.volume_claim_templates.as_ref()?.first());
    let template = wanted.spec.as_mut().and_then(|spec| spec.volume_claim_templates.as_mut()?.first_mut());
    if let (Some(template), Some(found)) = (template, found)
        && requested(template) != requested(found)
    {
        template.spec.get_or_insert_default().resources =
            found.spec.as_ref().and_then(|spec| spec.resources.clone());
    }
}

/// Expands the claims that are smaller than the spec, and adds the common labels.
pub(super) async fn update(ctx: &Ctx, parent: &ControlPlane, claims: &[Claim]) -> Result<()> {
    let size = parent.spec.metadata.storage.size;
    // Only a bound claim can be expanded.
    for claim in claims.iter().filter(|claim| is_in_phase(claim, "Bound")) {
        let labelled = apply::labelled(ctx, claim.clone());
        let mut body = json!({"metadata": {"uid": claim.uid(), "labels": labelled.labels()}});
        if requested(claim).is_some_and(|requested| requested < size.bytes()) {
            body["spec"] = json!({"resources": {"requests": {"storage": size}}});
        } else if labelled.labels() == claim.labels() {
            continue;
        }
        let (name, claims) = (claim.name_any(), api::<Claim>(ctx, &apply::namespace(claim)?));
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
        let patched = claims.patch(&name, &params, &Patch::Merge(&body)).await;
        patched.map_err(|error| Error::of_write::<Claim>(&name, error))?;
    }
    Ok(())
}

/// Fails for a claim that was never bound and was not made for this spec, as after a mistyped StorageClass.
/// Also fails for an expansion that does not complete.
pub(super) fn check(parent: &ControlPlane, claims: &[Claim], now_ms: u64) -> Result<()> {
    let is_stuck =
        |claim: &&Claim| capacity(claim) < requested(claim) && is_overdue(expanding_since_ms(claim), now_ms);
    if let Some(claim) = claims.iter().filter(|claim| is_in_phase(claim, "Bound")).find(is_stuck) {
        return Err(Error::ExpansionOverdue(claim.name_any()));
    }
    let created_ms = parent.creation_timestamp().map_or(0, |at| time_ms(&at));
    for claim in claims.iter().filter(|claim| is_in_phase(claim, "Pending")) {
        let is_leftover = claim.creation_timestamp().is_some_and(|at| time_ms(&at) < created_ms);
        let why = match parent.spec.metadata.storage.class.as_deref() {
            Some(wanted) if class(claim) != Some(wanted) => format!("the spec names {wanted}"),
            None if is_leftover && now_ms >= created_ms + LEFTOVER_MS => {
                "it is older than this ControlPlane".into()
            }
            _ => continue,
        };
        let problem = format!(
            "was never bound: it has the StorageClass {}, and {why}. Delete the claim and its Pod, so that both are \
             created again",
            class(claim).unwrap_or("(none)")
        );
        return Err(Error::ClaimUnusable { name: claim.name_any(), problem });
    }
    Ok(())
}

/// Fails if the claim of this member is being deleted.
fn check_not_deleted(claims: &[Claim], member: &str) -> Result<()> {
    let name = claim_name(member);
    match claims.iter().any(|claim| claim.name_any() == name && claim.metadata.deletion_timestamp.is_some()) {
        true => Err(Error::ClaimDeleting { name, pod: member.into() }),
        false => Ok(()),
    }
}

/// Fails if only a member's Pod keeps the volume of a deleted claim.
pub(super) fn check_deletions(claims: &[Claim], members: &[Member]) -> Result<()> {
    let has_pod = |member: &&Member| member.pod.as_ref().is_some_and(|pod| !pod.is_ending);
    members.iter().filter(has_pod).try_for_each(|member| check_not_deleted(claims, &member.name))
}

/// Turns a restart into a wait if the member's volume would be deleted with its Pod.
pub(super) fn unless_deleted(step: Step, claims: &[Claim]) -> Step {
    let (Step::Evict { name, .. } | Step::Delete { name, .. }) = &step else { return step };
    match check_not_deleted(claims, name) {
        Ok(()) => step,
        Err(error) => Step::Wait { reason: error.reason(), message: error.to_string() },
    }
}

/// What a claim is waiting for, if any is.
pub(super) fn waiting(parent: &ControlPlane, claims: &[Claim]) -> Option<Step> {
    if let Some(claim) = claims.iter().find(|claim| claim.metadata.deletion_timestamp.is_some()) {
        let message = format!("PersistentVolumeClaim {} is being deleted", claim.name_any());
        return Some(Step::Wait { reason: WAITING_FOR_VOLUME, message });
    }
    if let Some(claim) = claims.iter().find(|claim| is_in_phase(claim, "Pending")) {
        let (name, class) = (claim.name_any(), class(claim).unwrap_or("(none)"));
        let message = format!("PersistentVolumeClaim {name} of the StorageClass {class} is not bound yet");
        return Some(Step::Wait { reason: WAITING_FOR_VOLUME, message });
    }
    let size = parent.spec.metadata.storage.size;
    let is_small = |claim: &&Claim| capacity(claim).is_some_and(|capacity| capacity < size.bytes());
    let name = claims.iter().filter(|claim| is_in_phase(claim, "Bound")).find(is_small)?.name_any();
    let message =
        format!("PersistentVolumeClaim {name} is growing to {size}; see `kubectl describe pvc {name}`");
    Some(Step::Wait { reason: GROWING_VOLUMES, message })
}
