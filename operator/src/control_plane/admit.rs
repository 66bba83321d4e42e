//! Whether the API server admits the Pods of the two StatefulSets.

use crate::admission;
use crate::apply;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, Volume};
use kube::ResourceExt;

/// The names of the Pods that a StatefulSet should have.
fn pod_names(set: &StatefulSet) -> impl Iterator<Item = String> {
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0);
    (0..replicas).map(|ordinal| format!("{}-{ordinal}", set.name_any()))
}

/// The Pod that `existing` would create if it had the spec of `wanted`.
fn pod(existing: &StatefulSet, wanted: &StatefulSet, name: &str) -> Result<Pod> {
    let set = wanted.spec.clone().unwrap_or_default();
    let mut pod = admission::pod_of(existing, &set.template, name)?;
    let spec = pod.spec.get_or_insert_default();
    (spec.hostname, spec.subdomain) = (Some(name.into()), set.service_name);
    for template in set.volume_claim_templates.iter().flatten() {
        let claim_name = format!("{}-{name}", template.name_any());
        spec.volumes.get_or_insert_default().push(Volume {
            name: template.name_any(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource { claim_name, read_only: None }),
            ..Volume::default()
        });
    }
    Ok(pod)
}

/// Fails if the successor of the Pod `name` would be refused.
pub(super) async fn successor(
    ctx: &Ctx,
    existing: Option<&StatefulSet>,
    wanted: &StatefulSet,
    pods: &[Pod],
    name: &str,
) -> Result<()> {
    let Some(existing) = existing else { return Ok(()) };
    admission::check(ctx, &pod(existing, wanted, name)?, pods.iter().find(|pod| pod.name_any() == name)).await
}

/// Fails if `wanted` is a change whose Pods would be refused. A StatefulSet that keeps its old template can still
/// replace a Pod. One that lacks a Pod may always change, since the change may be the cure.
pub(super) async fn change(
    ctx: &Ctx,
    existing: Option<&StatefulSet>,
    wanted: &StatefulSet,
    pods: &[Pod],
) -> Result<()> {
    let Some(found) = existing.filter(|_| apply::stamped(wanted.clone(), existing).1) else { return Ok(()) };
    let is_complete = pod_names(found).all(|name| pods.iter().any(|pod| pod.name_any() == name));
    match pod_names(found).last().filter(|_| is_complete) {
        Some(name) => successor(ctx, existing, wanted, pods, &name).await,
        None => Ok(()),
    }
}

/// Fails if the StatefulSet lacks a Pod because that is refused, or because another Pod has its name.
pub(super) async fn missing(
    ctx: &Ctx,
    existing: Option<&StatefulSet>,
    wanted: &StatefulSet,
    pods: &[Pod],
) -> Result<()> {
    let Some(found) = existing.filter(|_| !apply::stamped(wanted.clone(), existing).1) else { return Ok(()) };
    let created = found.status.as_ref().map(|status| status.replicas);
    if created >= wanted.spec.as_ref().and_then(|spec| spec.replicas) {
        return Ok(());
    }
    let Some(name) = pod_names(wanted).find(|name| pods.iter().all(|pod| pod.name_any() != *name)) else {
        return Ok(());
    };
    let pod = pod(found, wanted, &name)?;
    let admitted = admission::check(ctx, &pod, None).await;
    // The Pod may have been created in the meantime, and have used up the quota.
    match (apply::get_ours(ctx, &pod).await?, admitted) {
        (Some(_), Err(Error::Refused { .. })) => Ok(()),
        (_, admitted) => admitted,
    }
}
