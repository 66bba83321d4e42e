//! Finds out whether Kubernetes would admit a store's next Pod, while the current one still runs.
//!
//! The next Pod is created as a dry run under its real name. The API server notices that the name is taken only after
//! admission, so a conflict means that the Pod was admitted. Quotas are the last step of admission, and they still
//! count the current Pod. An exceeded quota is therefore evaluated again without that Pod.
//!
//! Before the operator stops a store for an update or a node drain, it creates the store's next Pod as a dry run. If a quota,
//! Pod Security or a policy refuses that Pod, the store keeps running. A quota needs no spare room unless the new Pod
//! requests more.

use super::StoreClusters;
use super::build::{self, Spread};
use super::quota::{Exceeded, Exchange};
use crate::apply::{self, api};
use crate::ctx::Ctx;
use crate::driver::{Reconcile, Subject};
use crate::error::{Error, Result};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use kube::ResourceExt;
use kube::api::ListParams;
use tokio::sync::OnceCell;
use undb_crd::{Store, StoreCluster};

/// The API server's answers for one Pod template. All stores of a pass share them.
#[derive(Default)]
pub struct Admission {
    /// The cause, if the dry run was refused.
    refusal: OnceCell<Option<String>>,
    /// None if the operator may not list them.
    quotas: OnceCell<Option<Vec<ResourceQuota>>>,
}

impl Admission {
    /// Fails with [`Error::Refused`] if `new` could not replace `old`. `ahead` other Pods are replaced first.
    pub async fn check(&self, ctx: &Ctx, old: &Pod, new: &Pod, ahead: usize) -> Result<()> {
        let namespace = apply::namespace(new)?;
        let refused = |cause: String| Err(Error::Refused { kind: "Pod".into(), name: new.name_any(), cause });
        let refusal = self.refusal.get_or_try_init(|| dry_run(ctx, new)).await?;
        let exceeded = refusal.as_deref().and_then(Exceeded::parse);
        match refusal {
            None if ahead == 0 => return Ok(()),
            Some(cause) if exceeded.is_none() => return refused(cause.clone()),
            _ => {}
        }
        let quotas = self.quotas.get_or_try_init(|| quotas(ctx, &namespace)).await?;
        let shortage = match (quotas, &old.spec, &new.spec) {
            (Some(quotas), Some(old), Some(new)) => {
                let exchange = Exchange { old, new, exceeded: exceeded.as_ref(), ahead };
                quotas.iter().find_map(|quota| exchange.shortage(quota))
            }
            _ => refusal.clone(),
        };
        shortage.map_or(Ok(()), refused)
    }
}

async fn dry_run(ctx: &Ctx, pod: &Pod) -> Result<Option<String>> {
    match crate::admission::check(ctx, pod, None).await {
        Err(Error::Refused { cause, .. }) => Ok(Some(cause)),
        outcome => outcome.map(|()| None),
    }
}

async fn quotas(ctx: &Ctx, namespace: &str) -> Result<Option<Vec<ResourceQuota>>> {
    match api::<ResourceQuota>(ctx, namespace).list(&ListParams::default()).await.map_err(Error::from) {
        Err(error) if error.code() == Some(403) => Ok(None),
        listed => Ok(Some(listed?.items)),
    }
}

/// The same check for a Pod that somebody else wants to evict. A store that is being removed needs no next Pod.
pub async fn check_eviction(ctx: &Ctx, cluster: &StoreCluster, pod: &Pod) -> Result<()> {
    let namespace = apply::namespace(pod)?;
    let store = api::<Store>(ctx, &namespace).get_opt(&pod.name_any()).await?;
    let Some(store) = store.filter(|store| !store.spec.offline) else { return Ok(()) };
    let reference = cluster.spec.control_plane_ref.as_ref().map(|named| named.name.as_str());
    let control_plane = Some(crate::read::control_plane(ctx, &namespace, reference).await?);
    let (object, name) = (cluster.clone(), cluster.name_any());
    let subject = Subject { object, namespace, name, newer: Vec::new(), control_plane };
    let desired = StoreClusters::resolve(&subject, &ctx.settings)?;
    let config_map = build::config_maps_of(pod).into_iter().next().unwrap_or_default();
    let spread = Spread { label: &cluster.spec.topology.spread, is_strict: false };
    let next = build::pod(&store, &desired, &config_map, spread)?;
    Admission::default().check(ctx, pod, &next, 0).await
}
