//! What is missing is made again, and fences that nobody needs open are closed. Harms nobody, so it
//! needs no answer of the control plane.

use super::{Action, Plan, leases};
use crate::store_cluster::model::{NodeState, Observed, Record, State, StoreSeen, has_handed_over};

pub(super) fn plan(observed: &Observed, now_ms: u64, plan: &mut Plan) {
    let cluster = &observed.cluster;
    for store in observed.stores.iter().filter(|s| !s.is_deleting) {
        if store.template_hash != cluster.template_hash && !cluster.is_paused {
            plan.act(Action::SetTemplate { store: store.name.clone() });
        }
        if !store.is_fence_closed() && !leases::is_open_justified(observed, store, now_ms) {
            plan.act(Action::CloseFence { store: store.name.clone() });
        }
        if store.is_state(State::Removed) && !store.is_offline && !observed.is_replaced(store) {
            let message =
                "the store's id was permanently removed; set spec.offline of the Store to have it replaced";
            plan.wait(&store.name, "StoreRemoved", message);
        }
        if let Some(claim) = &store.deleted_claim {
            wait_for_deletion(observed, store, claim, plan);
        }
        if needs_pod(observed, store) {
            make(store, plan);
        }
        // Even a Pod that does not run keeps the volume of a deleted claim.
        let keeps_volume = store.deleted_claim.is_some() && !is_empty(store);
        let ended = store.pod.as_ref().filter(|pod| pod.has_ended && !pod.is_terminating);
        if let Some(pod) = ended.filter(|_| !keeps_volume) {
            plan.act(Action::DeleteEndedPod { store: store.name.clone(), pod_uid: pod.uid.clone() });
            plan.wait(
                &store.name,
                "PodEnded",
                "the kubelet has ended the store's Pod; it is being recreated",
            );
        }
        if let Some(pod) = store.live_pod() {
            if pod.is_overconstrained && pod.is_pending && !cluster.is_paused && !plan.is_taken() {
                plan.disrupt(Action::EvictPending { store: store.name.clone(), pod_uid: pod.uid.clone() });
            }
            // Without the label every machine is a zone of its own.
            let zone = store.node.zone.clone().or_else(|| store.node.name.clone());
            let is_bound = pod.unschedulable.is_none() && store.node.state == NodeState::Ready;
            if let Some(zone) = zone.filter(|z| is_bound && pod.zone.as_ref() != Some(z)) {
                plan.act(Action::WriteZone { store: store.name.clone(), pod_uid: pod.uid.clone(), zone });
            }
            wait_for_pod(store, plan);
        }
    }
}

fn is_empty(store: &StoreSeen) -> bool {
    has_handed_over(
        store.is_state(State::Removed),
        store.is_offline,
        store.known().map(|known| known.replicas),
    )
}

/// Only an administrator may stop a Pod that keeps the volume of a deleted claim.
fn wait_for_deletion(observed: &Observed, store: &StoreSeen, claim: &str, plan: &mut Plan) {
    if is_empty(store) || observed.is_replaced(store) || store.is_offline && store.is_running() {
        return;
    }
    // A Pod without a node does not hold up the deletion.
    if store.pod.as_ref().is_some_and(|pod| !pod.is_terminating && pod.unschedulable.is_none()) {
        let message = format!(
            "claim {claim} is being deleted, and its volume is lost as soon as the Pod stops, so the operator \
             does not restart this store. Set spec.offline of the Store to move its data to other stores, or \
             delete the Pod to restart the store with an empty volume. If the volume has the only copy of any \
             data, first set persistentVolumeReclaimPolicy: Retain on its PersistentVolume"
        );
        plan.wait(&store.name, super::CLAIM_DELETING, message);
    } else {
        plan.wait(
            &store.name,
            "WaitingForClaim",
            format!("claim {claim} is recreated once it has been deleted"),
        );
    }
}

/// The volume, then the fence, then the Pod: no Pod is ever without its fence.
fn make(store: &StoreSeen, plan: &mut Plan) {
    let name = || store.name.clone();
    if !store.has_claim || store.lacks_claim {
        plan.act(Action::CreateClaim { store: name() });
    }
    if store.fence.is_none() {
        plan.act(Action::CreateFence { store: name() });
    }
    if store.pod.is_none() && store.deleted_claim.is_none() {
        plan.act(Action::CreatePod { store: name() });
    }
}

/// A store that still has something to give needs its Pod, also while it leaves.
fn needs_pod(observed: &Observed, store: &StoreSeen) -> bool {
    if observed.is_replaced(store) && !store.is_offline {
        // Its node may be back, and then it leaves in order.
        let is_lost = matches!(store.node.state, NodeState::NotReady { .. } | NodeState::Gone);
        return !is_lost && store.known().is_some_and(|k| k.state != State::Removed);
    }
    match &store.record {
        _ if !store.is_offline => true,
        // Whether it was just taken away for good is what nobody can say.
        Record::Unknown => store.pod.is_some(),
        Record::Absent => false,
        Record::Known(known) => known.state != State::Removed && (known.replicas > 0 || store.pod.is_some()),
    }
}

fn wait_for_pod(store: &StoreSeen, plan: &mut Plan) {
    let Some(pod) = store.live_pod().filter(|p| !p.is_ready) else { return };
    let node = store.node.name.as_deref().unwrap_or("?");
    if let Some(message) = &pod.unschedulable {
        if store.node.is_cordoned || store.node.state == NodeState::Gone {
            let message =
                format!("the store's volume is on node {node}, which is cordoned or deleted: {message}");
            plan.wait(&store.name, "WaitingForNode", message);
        } else {
            // The scheduler's message does not say which claim it waits for.
            let claim = store.claims.iter().find(|claim| !claim.is_bound);
            let claim =
                claim.map(|c| format!(" (claim {} of StorageClass {} is not bound)", c.name, c.class_name()));
            plan.wait(&store.name, "PodUnschedulable", format!("{message}{}", claim.unwrap_or_default()));
        }
    } else if let Some(why) = &pod.waiting {
        plan.wait(&store.name, &why.reason, why.message.clone());
    } else if matches!(store.node.state, NodeState::NotReady { .. } | NodeState::Gone) {
        plan.wait(&store.name, "NodeNotReady", format!("node {node} is not ready"));
    } else {
        plan.wait(&store.name, "Starting", "some of the store's replicas have not caught up yet");
    }
}
