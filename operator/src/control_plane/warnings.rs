//! Adds the dangers that only Kubernetes knows to the warnings of the health verdict.

use super::followers;
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::Result;
use crate::read;
use crate::store_cluster::plan::CLAIM_DELETING;
use crate::workload::{LABEL_COMPONENT, Role};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod};
use kube::api::{DynamicObject, ListParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use undb_crd::{ControlPlane, StoreCluster};

/// Tells these warnings from the verdict's others.
const PREFIX: &str = "Kubernetes: ";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Applies the current warnings, unless they are those among `shown`. `claims` are those of the metadata members.
pub(super) async fn report(
    ctx: &Ctx,
    subject: &Subject<ControlPlane>,
    control: &dyn ControlApi,
    shown: &[String],
    pods: &[Pod],
    claims: &[PersistentVolumeClaim],
) -> Result<()> {
    let unnamed = read::control_plane(ctx, &subject.namespace, None).await?.name_any();
    let clusters = followers::list::<StoreCluster>(ctx, subject, &unnamed).await?;
    let found = [deleted_claims(subject, &clusters, claims), metadata_zone(ctx, pods).await?];
    let warnings: Vec<String> = found.into_iter().flatten().map(|text| format!("{PREFIX}{text}")).collect();
    if shown.iter().filter(|line| line.starts_with(PREFIX)).eq(warnings.iter()) {
        return Ok(());
    }
    let object = json!({"kind": "PlatformReport", "metadata": {"name": "kubernetes"}, "warnings": warnings});
    control.apply(object.to_string()).await.map(drop)
}

fn deleted_claims(
    subject: &Subject<ControlPlane>,
    clusters: &[DynamicObject],
    claims: &[PersistentVolumeClaim],
) -> Option<String> {
    let mut owners = Vec::new();
    if claims.iter().any(|claim| claim.metadata.deletion_timestamp.is_some()) {
        owners.push(format!("ControlPlane {}", subject.name));
    }
    for cluster in clusters {
        let mut conditions = cluster.data["status"]["conditions"].as_array().into_iter().flatten();
        if conditions.any(|found| found["type"] == "VolumesReady" && found["reason"] == CLAIM_DELETING) {
            owners.push(format!("StoreCluster {}", cluster.name_any()));
        }
    }
    let others = if owners.len() > 1 { " and of other resources" } else { "" };
    owners.first().map(|owner| {
        format!(
            "a volume claim of {owner}{others} is being deleted, and its data is lost when its Pod stops; \
             `kubectl get undb -o wide` says what to do"
        )
    })
}

/// Reads one Node for each member, and one more if a zone has a majority.
async fn metadata_zone(ctx: &Ctx, pods: &[Pod]) -> Result<Option<String>> {
    let is_member =
        |pod: &&Pod| pod.labels().get(LABEL_COMPONENT).is_some_and(|of| of == Role::Meta.component());
    let members: Vec<&Pod> = pods.iter().filter(is_member).collect();
    let nodes: Api<Node> = Api::all(ctx.client.clone());
    let mut zones: Vec<String> = Vec::new();
    for pod in &members {
        // While a member has no node, the placement is about to change.
        let Some(name) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) else {
            return Ok(None);
        };
        zones.extend(nodes.get_opt(name).await?.and_then(|node| node.labels().get(ZONE_LABEL).cloned()));
    }
    let needed = (members.len() / 2 + 1).max(2);
    let Some(zone) = zones.iter().find(|zone| zones.iter().filter(|other| other == zone).count() >= needed)
    else {
        return Ok(None);
    };
    let elsewhere = ListParams::default().labels(&format!("{ZONE_LABEL},{ZONE_LABEL}!={zone}")).limit(1);
    let has_other_zones = !nodes.list_metadata(&elsewhere).await?.items.is_empty();
    Ok(has_other_zones.then(|| {
        format!(
            "zone {zone} runs a majority of the metadata members, so nothing could be repaired without it; \
             spread the members over 3 zones"
        )
    }))
}
