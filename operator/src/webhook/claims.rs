//! Finds the Pods whose eviction would destroy a volume.
//!
//! Kubernetes keeps a deleted claim for as long as a Pod on a node uses it, even if that Pod does not run.

use crate::apply::{self, api};
use crate::conditions;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::store_cluster::model::has_handed_over;
use crate::store_cluster::volumes::is_claim_of;
use crate::workload::LABEL_STORE;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use undb_crd::Store;

/// Returns the name of a claim that is being deleted and may hold data of this store or metadata member.
pub(super) async fn deleted_claim(ctx: &Ctx, pod: &Pod) -> Result<Option<String>> {
    let (namespace, name) = (apply::namespace(pod)?, pod.name_any());
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    for volume in volumes {
        let Some(source) = &volume.persistent_volume_claim else { continue };
        if !is_claim_of(&source.claim_name, &name) {
            continue;
        }
        let claim = api::<PersistentVolumeClaim>(ctx, &namespace).get_opt(&source.claim_name).await?;
        if claim.is_some_and(|claim| claim.metadata.deletion_timestamp.is_some()) {
            let is_drained =
                pod.labels().contains_key(LABEL_STORE) && is_drained(ctx, &namespace, &name).await?;
            return Ok((!is_drained).then(|| source.claim_name.clone()));
        }
    }
    Ok(None)
}

/// The operator removes a drained store by eviction, so that eviction must pass.
async fn is_drained(ctx: &Ctx, namespace: &str, name: &str) -> Result<bool> {
    let Some(store) = api::<Store>(ctx, namespace).get_opt(name).await? else { return Ok(false) };
    let status = store.status.unwrap_or_default();
    let is_removed = conditions::is_true(&status.conditions, "Drained");
    Ok(has_handed_over(is_removed, store.spec.offline, status.shards.map(u64::from)))
}

/// Leaves out the Pods that have such a claim.
pub(super) async fn evictable(ctx: &Ctx, pods: Vec<Pod>) -> Result<Vec<Pod>> {
    let mut evictable = Vec::new();
    for pod in pods {
        if deleted_claim(ctx, &pod).await?.is_none() {
            evictable.push(pod);
        }
    }
    Ok(evictable)
}
