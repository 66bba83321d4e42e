//! Asks the API server, with a dry run, whether it would admit a Pod that a StatefulSet or a Job is to create.
//!
//! These controllers report a refusal only in events, and a StatefulSet meets it only after the old Pod has gone.

use crate::apply::{self, FIELD_MANAGER, Object, api, owner_reference};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::workload::amount;
use k8s_openapi::api::core::v1::{Container, Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use kube::api::PostParams;

/// The Pod that the controller of `owner` would create from `template`.
pub fn pod_of<K: Object>(owner: &K, template: &PodTemplateSpec, name: &str) -> Result<Pod> {
    let mut metadata = template.metadata.clone().unwrap_or_default();
    (metadata.name, metadata.namespace) = (Some(name.into()), owner.namespace());
    let mut reference = owner_reference(owner)?;
    // Setting it would need a permission on the owner's finalizers.
    reference.block_owner_deletion = None;
    metadata.owner_references = Some(vec![reference]);
    Ok(Pod { metadata, spec: template.spec.clone(), status: None })
}

/// Fails with [`Error::Refused`] if `pod` would be refused once the Pod that it `replaces` has gone.
pub async fn check(ctx: &Ctx, pod: &Pod, replaces: Option<&Pod>) -> Result<()> {
    let params = PostParams { dry_run: true, field_manager: Some(FIELD_MANAGER.into()) };
    let created = api::<Pod>(ctx, &apply::namespace(pod)?).create(&params, pod).await;
    match created.map_err(|error| Error::of_write::<Pod>(&pod.name_any(), error)) {
        // The API server looks at the name only after admission.
        Err(error) if error.is_conflict() => Ok(()),
        // Quotas are checked last, so all other checks have passed.
        Err(Error::Refused { cause, .. })
            if replaces.and_then(|old| fits_without(&cause, old)) == Some(true) =>
        {
            Ok(())
        }
        outcome => outcome.map(|_| ()),
    }
}

/// Whether the quota that `cause` names has room once `old` has gone. None if `cause` is about something else.
///
/// The API server gives the amounts only in its message:
/// `exceeded quota: NAME, requested: pods=1,limits.cpu=2, used: pods=3,limits.cpu=6, limited: pods=3,limits.cpu=6`.
fn fits_without(cause: &str, old: &Pod) -> Option<bool> {
    let (_, amounts) = cause.split_once("exceeded quota: ")?.1.split_once(", requested: ")?;
    let (requested, amounts) = amounts.split_once(", used: ")?;
    let (used, limited) = amounts.split_once(", limited: ")?;
    let of = |list: &str, resource: &str| {
        let (_, text) =
            list.split(',').filter_map(|pair| pair.split_once('=')).find(|(name, _)| *name == resource)?;
        amount(&Quantity(text.into()))
    };
    let mut fits = true;
    for pair in requested.split(',') {
        let (resource, _) = pair.split_once('=')?;
        let needed = of(used, resource)? - usage(old, resource) + of(requested, resource)?;
        // Amounts have a precision of a thousandth.
        fits &= needed < of(limited, resource)? + 0.0005;
    }
    Some(fits)
}

/// What a quota charges a Pod for one resource.
fn usage(pod: &Pod, resource: &str) -> f64 {
    if resource == "pods" || resource == "count/pods" {
        return 1.0;
    }
    let Some(spec) = &pod.spec else { return 0.0 };
    let limit = resource.strip_prefix("limits.");
    let name = limit.or_else(|| resource.strip_prefix("requests.")).unwrap_or(resource);
    let of = |container: &Container| {
        let resources = container.resources.as_ref()?;
        let amounts = if limit.is_some() { &resources.limits } else { &resources.requests };
        amount(amounts.as_ref()?.get(name)?)
    };
    // Sidecars keep running. Each other init container runs alone with the sidecars that precede it.
    let (mut sidecars, mut starting) = (0.0, 0.0_f64);
    for container in spec.init_containers.iter().flatten() {
        let own = of(container).unwrap_or(0.0);
        starting = starting.max(sidecars + own);
        if container.restart_policy.as_deref() == Some("Always") {
            sidecars += own;
        }
    }
    let overhead = spec.overhead.as_ref().and_then(|overhead| amount(overhead.get(name)?)).unwrap_or(0.0);
    starting.max(sidecars + spec.containers.iter().filter_map(of).sum::<f64>()) + overhead
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_usage_of_the_old_pod_is_subtracted_from_the_quota() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
        let old = json!({"spec": {
            "containers": [{"name": "a", "resources": cpu("100m")}],
            "initContainers": [
                {"name": "b", "resources": cpu("250m")},
                {"name": "c", "resources": cpu("200m"), "restartPolicy": "Always"},
            ],
        }});
        let old: Pod = serde_json::from_value(old).expect("a Pod");
        let fits = |requested: &str| {
            let amounts =
                format!("requested: cpu={requested},pods=1, used: cpu=900m,pods=3, limited: cpu=1,pods=3");
            fits_without(&format!("pods \"a\" is forbidden: exceeded quota: q, {amounts}"), &old)
        };
        assert_eq!((fits("400m"), fits("401m")), (Some(true), Some(false)));
        assert_eq!(fits_without("failed quota: q: must specify limits.memory", &old), None);
    }
}
