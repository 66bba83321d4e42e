//! A StoreCluster takes over the running stores of a former StoreCluster with its name.
//!
//! The hash of the Pod template depends on two choices that the status records: the image and the initial volume sizes.
//! A new or restored object has no status, so the stores' Service keeps a copy of these choices. Like the Pods, that
//! Service survives an orphaning deletion and a restore, and is deleted by a normal deletion.

use super::desired::Desired;
use super::observe::Children;
use super::volumes::Sizes;
use crate::adopt::adopt;
use crate::apply::{self, api, owner_reference};
use crate::ctx::Ctx;
use crate::error::Result;
use crate::workload::names;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use undb_crd::StoreCluster;

/// On the stores' Service: [`Choices`] as JSON.
const CHOICES: &str = "undb.io/recorded-status";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Choices {
    image: String,
    initial_volume_bytes: Sizes,
}

/// Writes the choices into the Service that is about to be applied.
pub fn record(service: &mut Service, desired: &Desired) {
    let choices =
        Choices { image: desired.image.clone(), initial_volume_bytes: desired.initial_sizes.clone() };
    service.annotations_mut().insert(CHOICES.into(), serde_json::json!(choices).to_string());
}

/// Copies the recorded choices into a StoreCluster that has made none yet.
pub async fn inherit(ctx: &Ctx, parent: &mut StoreCluster) -> Result<()> {
    if parent.status.as_ref().is_some_and(|status| status.image.is_some()) {
        return Ok(());
    }
    let services = api::<Service>(ctx, &apply::namespace(&*parent)?);
    let service = services.get_opt(&names::stores_service(&parent.name_any())).await?;
    let recorded = service.as_ref().and_then(|service| service.annotations().get(CHOICES));
    if let Some(choices) = recorded.and_then(|json| serde_json::from_str::<Choices>(json).ok()) {
        let status = parent.status.get_or_insert_default();
        status.image = Some(choices.image);
        status.initial_volume_bytes = choices.initial_volume_bytes;
    }
    Ok(())
}

/// Gives each Store, and each Store's Pod and PodDisruptionBudget, its owner.
pub async fn stores(ctx: &Ctx, parent: &StoreCluster, children: &Children) -> Result<()> {
    let cluster = owner_reference(parent)?;
    for store in children.stores.iter().filter(|store| store.metadata.deletion_timestamp.is_none()) {
        adopt(ctx, store, &cluster).await?;
        let (name, owner) = (store.name_any(), owner_reference(store)?);
        if let Some(pod) = children.pods.get(&name) {
            adopt(ctx, pod, &owner).await?;
        }
        if let Some(budget) = children.fences.get(&name) {
            adopt(ctx, budget, &owner).await?;
        }
    }
    Ok(())
}
