//! Reads the Pods of a ControlPlane: who is there, in what state, and what keeps it from running.

use super::desired::Desired;
use super::roll::{Member, MemberPod};
use crate::apply::api;
use crate::conditions;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::read::Named;
use crate::workload::{
    ANNOTATION_TEMPLATE_HASH, CONTAINER, DATA_VOLUME, LABEL_COMPONENT, LABEL_CONTROL_PLANE, Role,
    kubelet_trouble, names,
};
use k8s_openapi::api::core::v1::{Node, NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use undb_crd::ControlPlane;

/// Of metadata, cluster control and access.
pub(super) async fn pods(ctx: &Ctx, namespace: &str, parent: &ControlPlane) -> Result<Vec<Pod>> {
    let selector =
        format!("{LABEL_CONTROL_PLANE}={},{LABEL_COMPONENT} in (meta, control, access)", parent.name_any());
    Ok(api::<Pod>(ctx, namespace).list(&ListParams::default().labels(&selector)).await?.items)
}

pub(super) fn member_name(desired: &Desired, ordinal: u32) -> String {
    format!("{}-{ordinal}", names::service_name(&desired.instance.name, Role::Meta))
}

/// One for each ordinal, with or without a Pod.
pub(super) fn members(desired: &Desired, pods: &[Pod]) -> Vec<Member> {
    (0..desired.members)
        .map(|ordinal| {
            let name = member_name(desired, ordinal);
            let pod = pods.iter().find(|pod| pod.name_any() == name).map(member_pod);
            Member { name, pod }
        })
        .collect()
}

fn member_pod(pod: &Pod) -> MemberPod {
    let status = pod.status.clone().unwrap_or_default();
    let ready = status.conditions.iter().flatten().any(|c| c.type_ == "Ready" && c.status == "True");
    let containers = status.container_statuses.unwrap_or_default();
    let own = containers.iter().find(|container| container.name == CONTAINER);
    let state = own.and_then(|container| container.state.as_ref());
    // In a crash loop a container waits most of the time: how it ended stands in its last state only.
    let last = own.and_then(|container| container.last_state.as_ref());
    let ended = [state, last].into_iter().flatten().find_map(|state| state.terminated.as_ref());
    let is_running = state.is_some_and(|state| state.running.is_some());
    let exit_code = ended.filter(|_| !is_running).map(|ended| ended.exit_code);
    let scheduled = status.conditions.iter().flatten().find(|c| c.type_ == "PodScheduled");
    MemberPod {
        uid: pod.uid().unwrap_or_default(),
        template_hash: pod.annotations().get(ANNOTATION_TEMPLATE_HASH).cloned().unwrap_or_default(),
        is_ready: ready,
        is_ending: pod.metadata.deletion_timestamp.is_some(),
        is_running,
        is_stopped: state.is_some_and(|state| state.running.is_none() && state.waiting.is_some()),
        trouble: kubelet_trouble(pod).map(|(reason, _)| reason),
        is_disk_gone: exit_code == Some(EXIT_DAMAGED),
        exit_code,
        unschedulable: scheduled
            .filter(|c| c.status == "False")
            .map(|c| c.message.clone().unwrap_or_else(|| "the Pod cannot be scheduled".into())),
    }
}

/// How a role says that what is on its disk is damaged.
pub(super) const EXIT_DAMAGED: i32 = 12;

/// A node that is away may come back with its disk; it is waited for as for the node of a store.
const NODE_GONE_MS: u64 = 1800 * 1000;

/// Finds out whose volume went with its node: only of Pods that have waited long for a node.
pub(super) async fn find_gone_disks(
    ctx: &Ctx,
    namespace: &str,
    members: &mut [Member],
    pods: &[Pod],
) -> Result<()> {
    for member in members {
        let waits = pods.iter().find(|pod| pod.name_any() == member.name).and_then(waits_since_ms);
        let is_long = waits.is_some_and(|since_ms| ctx.clock.now_ms() >= since_ms + NODE_GONE_MS);
        let Some(pod) = member.pod.as_mut().filter(|_| is_long) else { continue };
        let claims = api::<PersistentVolumeClaim>(ctx, namespace);
        let claim = claims.get_opt(&claim_name(&member.name)).await?;
        // What is not found proves no loss: a disk is given up only when its volume names the nodes that it
        // can be used on, and none of them is left.
        let Some(name) = claim.and_then(|claim| claim.spec?.volume_name) else { continue };
        let volumes: Api<PersistentVolume> = Api::all(ctx.client.clone());
        let Some(volume) = volumes.get_opt(&name).await? else { continue };
        let nodes: Api<Node> = Api::all(ctx.client.clone());
        pod.is_disk_gone = !is_reachable(&volume, &nodes.list_metadata(&ListParams::default()).await?.items);
    }
    Ok(())
}

/// The volume claim of a member.
pub(super) fn claim_name(member: &str) -> String {
    format!("{DATA_VOLUME}-{member}")
}

fn waits_since_ms(pod: &Pod) -> Option<u64> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let scheduled = conditions.iter().find(|c| c.type_ == "PodScheduled" && c.status == "False")?;
    scheduled.last_transition_time.as_ref().map(conditions::time_ms)
}

/// Some node that there is, in whatever state, could use it. What is written in another way than that of
/// volumes on a node is taken to be reachable.
fn is_reachable(volume: &PersistentVolume, nodes: &[Named<Node>]) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let Some(affinity) = affinity else { return true };
    let fits = |term: &NodeSelectorTerm, node: &Named<Node>| {
        term.match_fields.as_ref().is_none_or(Vec::is_empty)
            && term.match_expressions.iter().flatten().all(|one| {
                let value = node.labels().get(&one.key);
                one.operator != "In" || value.is_some_and(|v| one.values.iter().flatten().any(|w| w == v))
            })
    };
    let has_fields =
        affinity.node_selector_terms.iter().any(|t| t.match_fields.iter().flatten().next().is_some());
    has_fields || affinity.node_selector_terms.iter().any(|term| nodes.iter().any(|node| fits(term, node)))
}

/// Of the members, by ordinal.
pub(super) fn images(desired: &Desired, pods: &[Pod]) -> Vec<Option<String>> {
    let image = |pod: &Pod| {
        let containers = &pod.spec.as_ref()?.containers;
        containers.iter().find(|container| container.name == CONTAINER)?.image.clone()
    };
    (0..desired.members)
        .map(|ordinal| {
            pods.iter().find(|pod| pod.name_any() == member_name(desired, ordinal)).and_then(image)
        })
        .collect()
}
