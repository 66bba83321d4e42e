//! Classes of stores that the control plane still has, and no StoreCluster asks for any more: they go with their
//! empty stores, as soon as nothing uses them. No finalizer: what the control plane has is compared with what there is.

use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::read;
use crate::workload::{FIELD_MANAGER, LABEL_MANAGED_BY, LABEL_STORE_CLUSTER, names};
use kube::api::ListParams;
use kube::runtime::events::EventType;
use kube::{Api, ResourceExt};
use serde_json::Value;
use undb_crd::{ControlPlane, Store, StoreCluster};
use undb_proto::v1::{Mode, StoreAction, StoreState};

/// One pass. A class that a table or a store uses stays, and an event says so.
pub(super) async fn forget(
    ctx: &Ctx,
    namespace: &str,
    parent: &ControlPlane,
    control: &dyn ControlApi,
) -> Result<()> {
    // IMPORTANT: asked before the list, so that one that was made in between is not taken for an old one.
    let known = control.get("storeclusters", "", "").await?;
    let ours: Vec<String> = known.iter().filter_map(|json| made_by_us(json)).collect();
    if ours.is_empty() {
        return Ok(());
    }
    let wanted = read::named::<StoreCluster>(ctx, namespace).await?;
    for name in ours.into_iter().filter(|name| !wanted.iter().any(|w| w.name_any() == *name)) {
        remove_stores(ctx, namespace, parent, control, &name).await?;
        match control.delete("storecluster", &name, false).await {
            Ok(_) => {
                let note = format!("removed deleted StoreCluster {name} from the control plane");
                ctx.event(parent, EventType::Normal, "StoreClusterForgotten", note).await;
            }
            Err(error @ Error::Control(_)) if !error.is_unreachable() => {
                tracing::debug!(%error, store_cluster = name, "kept");
                let note = format!(
                    "StoreCluster {name} was deleted from Kubernetes, but cannot be removed from the \
                     control plane: {error}"
                );
                ctx.event(parent, EventType::Normal, "StoreClusterKept", note).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Removes the stores of a deleted StoreCluster that have stopped and hold no replica.
async fn remove_stores(
    ctx: &Ctx,
    namespace: &str,
    parent: &ControlPlane,
    control: &dyn ControlApi,
    class: &str,
) -> Result<()> {
    // After an orphaning deletion, the Stores wait for a new StoreCluster.
    let of_class = ListParams::default().labels(&format!("{LABEL_STORE_CLUSTER}={class}")).limit(1);
    let objects: Api<read::Named<Store>> = Api::namespaced(ctx.client.clone(), namespace);
    if !objects.list(&of_class).await?.items.is_empty() {
        return Ok(());
    }
    let status = control.status().await?;
    // After a recovery, a store can hold data that the metadata does not list.
    if status.mode() == Mode::Frozen {
        return Ok(());
    }
    let idle = status.stores.iter().filter(|store| !store.alive && store.replicas == 0);
    for record in idle.filter_map(|store| store.store.as_ref()) {
        let pod = record.address.split('.').next().unwrap_or_default();
        let is_ours =
            record.store_cluster == class && record.address == names::store_address(pod, class, namespace);
        if !is_ours || record.state() == StoreState::StoreRemoved {
            continue;
        }
        // It counts as lost, because it can no longer report that it is empty.
        let refusal = match control.set_store(record.store_id, StoreAction::StoreRemove, true).await {
            Ok(answer)
                if answer.store.as_ref().is_some_and(|store| store.state() == StoreState::StoreRemoved) =>
            {
                let note = format!("removed store {} of deleted StoreCluster {class}", record.store_id);
                ctx.event(parent, EventType::Normal, "StoreRemoved", note).await;
                continue;
            }
            Ok(answer) => answer.message,
            Err(error @ Error::Control(_)) if !error.is_unreachable() => error.to_string(),
            Err(error) => return Err(error),
        };
        tracing::warn!(
            store = record.store_id,
            refusal,
            "cannot remove a store of a deleted StoreCluster yet"
        );
    }
    Ok(())
}

/// Its name, unless a person made it.
fn made_by_us(json: &str) -> Option<String> {
    let object: Value = serde_json::from_str(json).ok()?;
    let metadata = object.get("metadata")?;
    let manager = metadata.get("labels")?.get(LABEL_MANAGED_BY)?.as_str()?;
    (manager == FIELD_MANAGER).then(|| metadata.get("name")?.as_str().map(String::from)).flatten()
}
