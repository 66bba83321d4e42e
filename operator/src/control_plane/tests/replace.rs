//! Members of metadata whose disks are lost, pass by pass.

use super::*;
use crate::control::MetaMember;

fn address(ordinal: u32) -> String {
    crate::workload::names::meta_address("undb", NS, ordinal)
}

impl World {
    /// Three members that the group knows, and their volumes.
    async fn grouped() -> Self {
        let world = world(json!({}));
        world.pass().await;
        world.everything_runs();
        let members =
            (0..3).map(|n| MetaMember { id: u64::from(n) + 1, address: address(n), ..Default::default() });
        world.control.with(|state| state.members = members.collect());
        (0..3).for_each(|ordinal| world.put_claim(ordinal));
        world.pass().await;
        assert_eq!(world.changes(), Vec::<String>::new(), "all is well");
        world
    }

    fn put_claim(&self, ordinal: u32) {
        let set = self.server.get("statefulsets.apps", NS, "undb-meta").expect("there");
        let labels = &set["spec"]["volumeClaimTemplates"][0]["metadata"]["labels"];
        let name = format!("data-undb-meta-{ordinal}");
        self.server.put(
            "persistentvolumeclaims",
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": name, "namespace": NS, "labels": labels}, "spec": {"volumeName": name}}),
        );
    }

    /// Changes the number of members, plays the StatefulSet controller, and returns the changes of the group.
    async fn resize(&self, count: u32, passes: u32) -> Vec<String> {
        self.server.change(CRD, NS, "undb", |object| object["spec"]["metadata"] = json!({"replicas": count}));
        for _ in 0..passes {
            self.pass().await;
            self.everything_runs();
            let set = self.server.get("statefulsets.apps", NS, "undb-meta").expect("there");
            for ordinal in 3..5 {
                let is_member =
                    self.control.with(|state| state.members.iter().any(|m| m.address == address(ordinal)));
                if set["spec"]["replicas"] == 5 {
                    if !self.has_claim(ordinal) {
                        self.put_claim(ordinal);
                    }
                    self.set_pod(ordinal, state(is_member, &json!({"running": {}})));
                } else {
                    assert!(!is_member, "member {ordinal} is stopped while it votes");
                    let pods = crate::apply::api::<k8s_openapi::api::core::v1::Pod>(&self.ctx, NS);
                    let _may_be_gone =
                        pods.delete(&format!("undb-meta-{ordinal}"), &Default::default()).await;
                }
            }
        }
        self.changes()
    }

    /// Of the group, since the last time.
    fn changes(&self) -> Vec<String> {
        let calls = self.control.with(|state| std::mem::take(&mut state.calls));
        calls.into_iter().filter(|call| call.starts_with("change members")).collect()
    }

    fn set_pod(&self, ordinal: u32, status: Value) {
        self.server.change("pods", NS, &format!("undb-meta-{ordinal}"), |pod| pod["status"] = status);
    }

    fn has_claim(&self, ordinal: u32) -> bool {
        self.server.get("persistentvolumeclaims", NS, &format!("data-undb-meta-{ordinal}")).is_some()
    }
}

fn state(ready: bool, state: &Value) -> Value {
    json!({"phase": "Running", "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}],
        "containerStatuses": [{"name": "undb", "ready": ready, "restartCount": 3, "image": "i", "imageID": "i",
            "state": state, "lastState": {"terminated": {"exitCode": 12}}}]})
}

#[tokio::test]
async fn a_member_that_lost_its_disk_is_replaced_under_a_new_id() {
    let world = World::grouped().await;
    world.set_pod(1, state(false, &json!({"running": {}})));
    world.control.with(|state| state.members[1].is_lost = true);
    world.set_image("undb:2");
    world.pass().await;
    assert_eq!(world.changes(), [format!("change members -2 +{}", address(1))]);
    assert_eq!(world.condition("Reconciling").1, "ReplacingMember");
    assert_eq!(world.server.names("pods", NS).len(), 3, "nobody is restarted meanwhile");
    world.pass().await;
    let members = world.parent().status.expect("a status").members;
    assert_eq!(members.iter().map(|m| m.member_id).collect::<Vec<_>>(), [1, 4, 3]);
    assert_eq!(world.changes(), Vec::<String>::new());
}

/// It may hold the only copy of something for as long as the group counts on it.
#[tokio::test]
async fn a_disk_is_thrown_away_only_after_the_group_has_let_its_member_go() {
    let world = World::grouped().await;
    let crashed = state(false, &json!({"waiting": {"reason": "CrashLoopBackOff"}}));
    world.set_pod(1, crashed);
    world.pass().await;
    assert_eq!((world.changes(), world.has_claim(1)), (vec!["change members -2 +".to_owned()], true));
    world.pass().await;
    assert!(!world.has_claim(1) && !world.server.names("pods", NS).contains(&"undb-meta-1".to_owned()));
    assert!(world.has_claim(0) && world.has_claim(2) && world.changes().is_empty());
    world.everything_runs();
    world.set_pod(1, state(false, &json!({"running": {}})));
    world.pass().await;
    assert_eq!(world.changes(), [format!("change members -0 +{}", address(1))]);
}

#[tokio::test]
async fn no_member_is_let_go_while_another_is_not_well() {
    let world = World::grouped().await;
    let crashed = state(false, &json!({"waiting": {"reason": "CrashLoopBackOff"}}));
    world.set_pod(1, crashed);
    world.set_pod(2, state(false, &json!({"running": {}})));
    world.pass().await;
    assert!(world.changes().is_empty() && world.has_claim(1));
}

#[tokio::test]
async fn a_disk_that_went_with_its_node_is_given_up_and_one_that_can_move_is_not() {
    for (key, is_lost) in [("kubernetes.io/hostname", true), ("topology.kubernetes.io/zone", false)] {
        let world = World::grouped().await;
        world.server.put(
            "nodes",
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "b", "labels":
                {"kubernetes.io/hostname": "b", "topology.kubernetes.io/zone": "a"}}}),
        );
        world.server.put(
            "persistentvolumes",
            json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "data-undb-meta-1"},
                "spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [
                    {"matchExpressions": [{"key": key, "operator": "In", "values": ["a"]}]}]}}}}),
        );
        world.set_pod(
            1,
            json!({"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False",
                "reason": "Unschedulable", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}),
        );
        world.pass().await;
        assert_eq!(!world.changes().is_empty(), is_lost, "{key}");
    }
}

#[tokio::test]
async fn an_expansion_that_does_not_complete_stalls_the_control_plane() {
    let world = World::grouped().await;
    world.server.change("persistentvolumeclaims", NS, "data-undb-meta-1", |claim| {
        let resizing =
            json!({"type": "Resizing", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"});
        claim["spec"]["resources"] = json!({"requests": {"storage": "1Gi"}});
        claim["status"] =
            json!({"phase": "Bound", "capacity": {"storage": "512Mi"}, "conditions": [resizing]});
    });
    world.pass().await;
    assert_eq!(world.condition("Stalled"), ("True".into(), "VolumeExpansionFailed".into()));
}

/// After metadata was begun anew with the first one.
#[tokio::test]
async fn a_member_with_its_old_disk_keeps_no_other_from_its_place() {
    let world = World::grouped().await;
    world.control.with(|state| {
        state.members.truncate(1);
        state.refuses = vec![address(1)];
    });
    for ordinal in [1, 2] {
        world.set_pod(ordinal, state(false, &json!({"running": {}})));
    }
    let asked = |ordinal| format!("change members -0 +{}", address(ordinal));
    world.pass().await;
    assert_eq!(world.changes(), [asked(1), asked(2)]);
    world.pass().await;
    assert_eq!(world.changes(), [asked(1)], "the other one is a member");
    let conditions = world.parent().status.expect("a status").conditions;
    let message = &conditions.iter().find(|c| c.type_ == "Reconciling").expect("said").message;
    assert!(message.contains("undb-meta-1") && message.contains("old disk"), "{message}");
}

#[tokio::test]
async fn a_member_whose_claim_is_being_deleted_is_named_and_not_restarted() {
    let world = World::grouped().await;
    world.server.change("persistentvolumeclaims", NS, "data-undb-meta-1", |claim| {
        claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:01Z");
    });
    world.set_image("undb:2");
    let may_be_evicted = || {
        world.server.get("poddisruptionbudgets.policy", NS, "undb-meta").expect("there")["spec"]["maxUnavailable"].clone()
    };
    for status in [
        state(true, &json!({"running": {}})),
        json!({"containerStatuses": [{
            "name": "undb", "ready": false, "restartCount": 1, "image": "i", "imageID": "i",
            "state": {"waiting": {"reason": "ContainerCreating"}},
        }]}),
    ] {
        world.set_pod(1, status);
        world.pass().await;
        assert_eq!(world.server.names("pods", NS).len(), 3);
        assert_eq!(world.condition("Stalled"), ("True".into(), "ClaimDeleting".into()));
        assert!(world.stalled_message().contains("data-undb-meta-1"));
        assert_eq!(may_be_evicted(), 0, "the budget holds even without the webhook");
    }
    world.server.change("pods", NS, "undb-meta-1", |pod| {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:02Z");
    });
    world.pass().await;
    assert_eq!(world.condition("Stalled").0, "False", "the administrator has deleted the Pod");
    assert_eq!(may_be_evicted(), 1);
}

#[tokio::test]
async fn the_group_grows_to_five_members_and_shrinks_to_three() {
    let world = World::grouped().await;
    let added = [3, 4].map(|ordinal| format!("change members -0 +{}", address(ordinal)));
    assert_eq!(world.resize(5, 16).await, added);
    assert_eq!(world.parent().status.expect("a status").ready_members, 5);
    assert_eq!(world.condition("Reconciling").0, "False");

    assert_eq!(world.resize(3, 2).await, ["change members -5 +"]);
    // The removal continues even if the status is lost.
    world.server.restore(CRD, NS, false);
    assert_eq!(world.resize(3, 16).await, ["change members -4 +"]);
    assert_eq!((0..5).filter(|ordinal| world.has_claim(*ordinal)).collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(world.condition("Reconciling").0, "False");
    assert_eq!(world.parent().status.expect("a status").ready_members, 3);
}

#[tokio::test]
async fn an_interrupted_addition_is_requested_again() {
    let world = World::grouped().await;
    world.set_pod(2, state(true, &json!({"running": {}})));
    world.control.with(|state| state.members[2].is_learner = true);
    world.pass().await;
    assert_eq!(world.changes(), [format!("change members -0 +{}", address(2))]);
}

#[tokio::test]
async fn no_member_is_removed_while_one_that_stays_is_not_ready() {
    let world = World::grouped().await;
    world.set_pod(0, state(false, &json!({"running": {}})));
    assert_eq!(world.resize(1, 4).await, [""; 0]);
}

#[tokio::test]
async fn a_removal_is_completed_before_the_group_grows_again() {
    let world = World::grouped().await;
    world.resize(5, 16).await;
    world.resize(3, 2).await;
    let added = |ordinal| format!("change members -0 +{}", address(ordinal));
    assert_eq!(world.resize(5, 24).await, ["change members -4 +".into(), added(3), added(4)]);
}
