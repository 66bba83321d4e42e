//! Finds out whether the StoreClusters and Routers of a ControlPlane run the image of its upgrade.
//!
//! An upgrade also waits until they are ready. A rollback does not, because the new version may be what keeps them
//! from being ready.

use super::upgrade::{self, Pending};
use crate::apply::{Object, api};
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::Result;
use crate::read;
use crate::workload::{CONTAINER, LABEL_COMPONENT, LABEL_CONTROL_PLANE, progress};
use k8s_openapi::api::apps::v1::Deployment;
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::{Api, ResourceExt};
use undb_crd::{ControlPlane, Router, StoreCluster, UpgradeStatus};

/// Fills in what the StoreClusters and the Routers lack. Reads nothing unless images are changing.
pub(super) async fn observe(
    ctx: &Ctx,
    subject: &Subject<ControlPlane>,
    state: Option<&UpgradeStatus>,
) -> Result<Pending> {
    let Some(state) = state.filter(|state| upgrade::is_rolling(state)) else { return Ok(Pending::default()) };
    let unnamed = read::control_plane(ctx, &subject.namespace, None).await?.name_any();
    let store_clusters = list::<StoreCluster>(ctx, subject, &unnamed).await?;
    let routers = list::<Router>(ctx, subject, &unnamed).await?;
    let selector = format!(
        "{LABEL_CONTROL_PLANE}={},{LABEL_COMPONENT} in (routing, routing-group, proxy, graph)",
        subject.name
    );
    let deployments =
        api::<Deployment>(ctx, &subject.namespace).list(&ListParams::default().labels(&selector)).await?;
    Ok(Pending {
        store_clusters: store_clusters.iter().find_map(|cluster| of_store_cluster(cluster, state)),
        routers: (routers.iter().find_map(|router| of_resource(upgrade::ROUTER, router, state)))
            .or_else(|| deployments.iter().find_map(|deployment| of_deployment(deployment, state))),
        ..Pending::default()
    })
}

/// Reads them as plain JSON, because a newer version may have written them. `unnamed` is the default ControlPlane.
pub(super) async fn list<K: Object>(
    ctx: &Ctx,
    subject: &Subject<ControlPlane>,
    unnamed: &str,
) -> Result<Vec<DynamicObject>> {
    let kind = ApiResource::erase::<K>(&());
    let objects: Api<DynamicObject> = Api::namespaced_with(ctx.client.clone(), &subject.namespace, &kind);
    let mut all = objects.list(&ListParams::default()).await?.items;
    all.retain(|object| {
        object.data["spec"]["controlPlaneRef"]["name"].as_str().unwrap_or(unnamed) == subject.name
            && object.metadata.deletion_timestamp.is_none()
    });
    Ok(all)
}

/// Explains that a resource does not follow the upgrade, if it names another image.
pub(super) fn pinned(
    kind: &str,
    name: &str,
    own_image: Option<&str>,
    state: &UpgradeStatus,
) -> Option<String> {
    let own = own_image.filter(|own| *own != state.image)?;
    Some(format!("{kind} {name} keeps {own} because of its spec.image; remove that field to continue"))
}

fn of_resource(kind: &str, object: &DynamicObject, state: &UpgradeStatus) -> Option<String> {
    let (name, spec) = (object.name_any(), &object.data["spec"]);
    pinned(kind, &name, spec["image"].as_str(), state).or_else(|| {
        let why = if spec["paused"] == true { "; it is paused" } else { "" };
        (object.data["status"]["image"] != state.image)
            .then(|| format!("{kind} {name} has not started its update{why}"))
    })
}

fn of_store_cluster(cluster: &DynamicObject, state: &UpgradeStatus) -> Option<String> {
    of_resource(upgrade::STORE_CLUSTER, cluster, state).or_else(|| {
        let count = |part: &str, field: &str| cluster.data[part][field].as_u64().unwrap_or(0);
        let (wanted, updated) = (count("spec", "replicas"), count("status", "updatedReplicas"));
        let ready = count("status", "readyReplicas");
        (updated < wanted || ready < wanted && !upgrade::is_rollback(state)).then(|| {
            format!(
                "StoreCluster {} has {updated} updated and {ready} ready stores of {wanted}",
                cluster.name_any()
            )
        })
    })
}

fn of_deployment(deployment: &Deployment, state: &UpgradeStatus) -> Option<String> {
    let pod = deployment.spec.as_ref()?.template.spec.as_ref()?;
    let has_image =
        pod.containers.iter().any(|own| own.name == CONTAINER && own.image.as_ref() == Some(&state.image));
    let has_no_old_pod = deployment.status.as_ref().is_some_and(|status| {
        status.observed_generation >= deployment.metadata.generation
            && status.updated_replicas == status.replicas
    });
    let is_done = if upgrade::is_rollback(state) { has_no_old_pod } else { progress(deployment).is_done };
    (!(has_image && is_done)).then(|| format!("Deployment {} is being updated", deployment.name_any()))
}
