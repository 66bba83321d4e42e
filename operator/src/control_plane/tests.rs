//! A ControlPlane against a scripted API server and a fake control plane, pass by pass.

mod certificates;
mod cold;
mod planner;
mod recover;
mod replace;
mod tokens;
mod upgrade;
mod warnings;

use super::ControlPlanes;
use super::desired::{GateOff, resolve};
use super::roll::{Answers, Member, MemberPod, Step, next};
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::reconcile;
use crate::read::by_name;
use crate::testing::{ApiServer, Link, pod};
use crate::workload::{ANNOTATION_TEMPLATE_HASH, Role};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_crd::ControlPlane;
use undb_proto::v1;

const NS: &str = "ns";
const CRD: &str = "controlplanes.undb.io";

struct World {
    server: ApiServer,
    link: Link,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn world(spec: Value) -> World {
    let server = ApiServer::default();
    let (client, link) = server.client(NS);
    let control = FakeControl::default();
    control.with(|state| {
        let meta = v1::MetaStatusResponse { leader_member_id: 3, ..Default::default() };
        state.status = v1::StatusResponse {
            meta: Some(meta),
            level: undb_types::MIN_SERVING_LEVEL,
            ..Default::default()
        };
    });
    let settings = Settings { image: "undb:1".into(), namespace: "ops".into(), ..Settings::default() };
    let ctx = Ctx::new(client, settings, Arc::new(control.clone()));
    let world = World { server, link, control, ctx };
    world.make(spec);
    world
}

impl World {
    fn make(&self, spec: Value) {
        self.server.put(
            CRD,
            json!({"apiVersion": "undb.io/v1alpha1", "kind": "ControlPlane",
                   "metadata": {"name": "undb", "namespace": NS}, "spec": spec}),
        );
    }

    fn parent(&self) -> ControlPlane {
        serde_json::from_value(self.server.get(CRD, NS, "undb").expect("there")).expect("a ControlPlane")
    }

    async fn pass(&self) {
        reconcile::<ControlPlanes>(by_name(&self.parent()), self.ctx.clone()).await.expect("a pass");
    }

    fn condition(&self, type_: &str) -> (String, String) {
        let status = self.parent().status.expect("a status");
        let found = status.conditions.into_iter().find(|c| c.type_ == type_).expect(type_);
        (found.status, found.reason)
    }

    /// What StatefulSet and Deployment controllers, scheduler and kubelet would do.
    fn everything_runs(&self) {
        for (kind, name) in [("statefulsets.apps", "undb-meta"), ("statefulsets.apps", "undb-control")] {
            self.server.change(kind, NS, name, |set| {
                let count = set["spec"]["replicas"].clone();
                set["status"] = json!({"replicas": count, "readyReplicas": count, "updatedReplicas": count,
                    "observedGeneration": set["metadata"]["generation"],
                    "currentRevision": "a", "updateRevision": "a"});
            });
        }
        self.server.change("deployments.apps", NS, "undb-access", |object| {
            let count = object["spec"]["replicas"].clone();
            object["status"] = json!({"replicas": count, "readyReplicas": count, "updatedReplicas": count,
                "availableReplicas": count, "observedGeneration": object["metadata"]["generation"]});
        });
        self.members_run();
    }

    fn members_run(&self) {
        let set = self.server.get("statefulsets.apps", NS, "undb-meta").expect("there");
        let template = &set["spec"]["template"];
        for ordinal in 0..set["spec"]["replicas"].as_u64().expect("a number") {
            let name = format!("undb-meta-{ordinal}");
            if self.server.get("pods", NS, &name).is_some() {
                continue;
            }
            let labels: BTreeMap<String, String> =
                serde_json::from_value(template["metadata"]["labels"].clone()).expect("labels");
            let mut made = pod(NS, &name, &labels, true);
            made["metadata"]["annotations"] = template["metadata"]["annotations"].clone();
            made["spec"]["containers"] = template["spec"]["containers"].clone();
            self.server.put("pods", made);
        }
    }

    fn hash_of(&self, pod: &str) -> String {
        let found = self.server.get("pods", NS, pod).expect("there");
        found["metadata"]["annotations"][ANNOTATION_TEMPLATE_HASH].as_str().unwrap_or_default().into()
    }

    fn image_of(&self, kind: &str, name: &str) -> String {
        let found = self.server.get(kind, NS, name).expect("there");
        found["spec"]["template"]["spec"]["containers"][0]["image"].as_str().unwrap_or_default().into()
    }

    fn set_image(&self, image: &str) {
        self.server.change(CRD, NS, "undb", |object| object["spec"]["image"] = json!(image));
    }
}

#[tokio::test]
async fn a_control_plane_comes_up_and_then_nothing_more_is_written() {
    let world = world(json!({}));
    world.pass().await;
    assert_eq!(world.condition("Ready").0, "False");
    assert_eq!(world.condition("Reconciling").0, "True");
    world.everything_runs();
    world.pass().await;
    assert_eq!(world.condition("Ready"), ("True".into(), "Reconciled".into()));
    assert_eq!(world.condition("Reconciling").0, "False");
    let status = world.parent().status.expect("a status");
    assert_eq!(status.endpoint.as_deref(), Some("undb-access.ns.svc:7380"));
    assert_eq!((status.ready_members, status.client_secret.as_deref()), (3, Some("undb-client")));
    assert_eq!(status.version.as_deref(), Some("1"));
    assert!(status.members[2].leader && status.members[0].image.as_deref() == Some("undb:1"));
    world.link.clear();
    world.pass().await;
    assert_eq!(world.link.writes(), Vec::<String>::new());
}

#[tokio::test]
async fn certificates_and_identity_are_there_before_any_pod() {
    let world = world(json!({}));
    world.pass().await;
    let writes = world.link.writes();
    let at = |what: &str| {
        writes.iter().position(|line| line.contains(what)).unwrap_or_else(|| panic!("{what}: {writes:?}"))
    };
    assert!(at("Create configmaps") < at("statefulsets"), "{writes:?}");
    let secrets = world.server.names("secrets", NS);
    assert_eq!(secrets, ["undb-admin", "undb-ca", "undb-client", "undb-tls", "undb-token"]);
    let last_secret = writes.iter().rposition(|line| line.contains("secrets")).expect("a Secret");
    let first_set = at("statefulsets");
    assert!(last_secret < first_set, "{writes:?}");
}

#[tokio::test]
async fn an_upgrade_of_the_operator_changes_no_image_and_restarts_nothing() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    let mut newer = (*world.ctx).clone();
    newer.settings.image = "undb:2".into();
    reconcile::<ControlPlanes>(by_name(&world.parent()), Arc::new(newer)).await.expect("a pass");
    assert_eq!(world.image_of("statefulsets.apps", "undb-meta"), "undb:1");
    assert_eq!(world.server.names("pods", NS).len(), 3);
}

#[tokio::test]
async fn a_new_image_reaches_members_one_by_one_with_the_leader_last_and_others_after_them() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    world.pass().await;
    world.set_image("undb:2");
    let mut gone = Vec::new();
    for _round in 0..3 {
        let before = world.server.names("pods", NS);
        // The template first, then the Pod.
        world.pass().await;
        let after = world.server.names("pods", NS);
        let missing: Vec<_> = before.into_iter().filter(|name| !after.contains(name)).collect();
        gone.extend(missing);
        assert_eq!(world.condition("Ready").0, "True", "a majority serves");
        assert_eq!(world.image_of("statefulsets.apps", "undb-control"), "undb:1");
        world.everything_runs();
    }
    assert_eq!(gone, ["undb-meta-1", "undb-meta-0", "undb-meta-2"]);
    world.pass().await;
    assert_eq!(world.image_of("statefulsets.apps", "undb-control"), "undb:2");
    assert_eq!(world.image_of("deployments.apps", "undb-access"), "undb:1");
    world.everything_runs();
    world.pass().await;
    assert_eq!(world.image_of("deployments.apps", "undb-access"), "undb:2");
    assert_eq!(world.hash_of("undb-meta-0"), world.hash_of("undb-meta-2"));
}

#[tokio::test]
async fn no_member_is_restarted_while_a_store_is_down_on_purpose_or_nobody_can_tell() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    world.set_image("undb:2");
    let lease = |expires_at_ms| v1::DisruptionLease { expires_at_ms, ..Default::default() };
    world.control.with(|state| state.leases = vec![lease(u64::MAX)]);
    world.pass().await;
    assert_eq!(world.condition("Reconciling").1, "WaitingForStores");
    world.control.with(|state| state.down = true);
    world.pass().await;
    assert_eq!(world.condition("Reconciling").1, "ControlPlaneUnreachable");
    assert_eq!(world.server.names("pods", NS).len(), 3);
}

/// A StoreCluster was deleted while it rolled: nobody is left to end its lease.
#[tokio::test]
async fn a_lease_that_has_lapsed_keeps_no_member_from_its_new_image() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    world.set_image("undb:2");
    let lapsed = v1::DisruptionLease { expires_at_ms: 1, ..Default::default() };
    world.control.with(|state| state.leases = vec![lapsed]);
    world.pass().await;
    assert_eq!(world.server.names("pods", NS).len(), 2);
}

#[tokio::test]
async fn one_that_is_made_again_over_the_same_volumes_is_the_same_cluster() {
    let world = world(json!({}));
    world.pass().await;
    let id = world.parent().status.and_then(|status| status.cluster_id).expect("an id");
    let ca = world.server.get("secrets", NS, "undb-ca").expect("there")["data"].clone();
    let old = world.parent().metadata.uid;
    let api: kube::Api<ControlPlane> = kube::Api::namespaced(world.ctx.client.clone(), NS);
    api.delete("undb", &Default::default()).await.expect("deleted");
    assert!(world.server.get("statefulsets.apps", NS, "undb-meta").is_none(), "it has an owner");
    world.make(json!({}));
    assert_ne!(world.parent().metadata.uid, old);
    world.pass().await;
    assert_eq!(world.parent().status.and_then(|status| status.cluster_id), Some(id));
    assert_eq!(world.server.get("secrets", NS, "undb-ca").expect("there")["data"], ca);
}

#[tokio::test]
async fn keys_go_with_the_object_only_where_data_does() {
    let world = world(json!({"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}));
    world.pass().await;
    let set = world.server.get("statefulsets.apps", NS, "undb-meta").expect("there");
    assert_eq!(set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"], "Delete");
    let api: kube::Api<ControlPlane> = kube::Api::namespaced(world.ctx.client.clone(), NS);
    api.delete("undb", &Default::default()).await.expect("deleted");
    assert!(world.server.names("secrets", NS).is_empty());
    assert!(world.server.get("configmaps", NS, "undb-identity").is_none());
}

#[tokio::test]
async fn what_is_kept_beside_the_data_follows_a_change_of_when_it_goes() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    world.pass().await;
    assert!(world.server.get("configmaps", NS, "undb-begun").is_some());
    let api: kube::Api<ControlPlane> = kube::Api::namespaced(world.ctx.client.clone(), NS);
    let body = json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"}}});
    api.patch("undb", &Default::default(), &kube::api::Patch::Merge(&body)).await.expect("patched");
    world.pass().await;
    api.delete("undb", &Default::default()).await.expect("deleted");
    for name in ["undb-begun", "undb-identity"] {
        assert!(
            world.server.get("configmaps", NS, name).is_none(),
            "{name} would keep the next one from beginning"
        );
    }
}

#[tokio::test]
async fn a_paused_one_is_looked_at_and_not_changed() {
    let world = world(json!({"paused": true}));
    world.pass().await;
    assert!(world.server.names("secrets", NS).is_empty());
    assert_eq!(world.condition("Reconciling"), ("False".into(), "ReconcilePaused".into()));
}

#[tokio::test]
async fn drift_is_undone() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    let api: kube::Api<k8s_openapi::api::policy::v1::PodDisruptionBudget> =
        kube::Api::namespaced(world.ctx.client.clone(), NS);
    api.delete("undb-meta", &Default::default()).await.expect("deleted");
    world.pass().await;
    let budget = world.server.get("poddisruptionbudgets.policy", NS, "undb-meta").expect("made again");
    assert_eq!(budget["spec"]["maxUnavailable"], 1);
}

#[tokio::test]
async fn a_class_of_stores_goes_with_its_store_cluster() {
    let world = world(json!({}));
    world.server.put(
        "storeclusters.undb.io",
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster",
               "metadata": {"name": "kept", "namespace": NS}, "spec": {"replicas": 3}}),
    );
    let ours = json!({"app.kubernetes.io/managed-by": "undb-operator"});
    let class =
        |name: &str, labels: &Value| json!({"metadata": {"name": name, "labels": labels}}).to_string();
    let known = [class("kept", &ours), class("gone", &ours), class("by-hand", &json!({}))];
    world.control.with(|state| state.objects = known.into());
    world.pass().await;
    let calls = world.control.with(|state| state.calls.clone());
    let deleted: Vec<&String> = calls.iter().filter(|call| call.starts_with("delete")).collect();
    assert_eq!(deleted, ["delete storecluster gone now=false"]);
}

#[tokio::test]
async fn the_verdict_degrades_a_control_plane_and_a_removed_role_is_retired() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    for (cause, subject, managed_role, degraded) in [
        ("maintenance", "store 1", "", "False"),
        ("access", "role access", "access", "True"),
        ("proxy", "role proxy", "", "True"),
        ("graph", "role graph", "graph", "True"),
    ] {
        let (cause, managed_role) = (cause.into(), managed_role.into());
        let problem =
            v1::HealthProblem { cause, subject: subject.into(), managed_role, ..Default::default() };
        world.control.with(|state| state.status.causes = vec![problem]);
        world.pass().await;
        assert_eq!(world.condition("Degraded").0, degraded, "{subject}");
    }
    let mut calls = world.control.with(|state| state.calls.clone());
    calls.retain(|call| call.starts_with("delete roles"));
    assert_eq!(calls, ["delete roles graph now=false"], "the proxies ran outside the operator");

    world.control.with(|state| state.down = true);
    world.pass().await;
    assert_eq!(world.condition("Degraded"), ("Unknown".into(), "ControlPlaneUnreachable".into()));
}

#[tokio::test]
async fn a_member_whose_data_is_damaged_is_degraded_with_what_to_do() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    world.pass().await;
    assert_eq!(world.condition("Degraded").0, "False");
    world.server.change("pods", NS, "undb-meta-1", |pod| {
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
        pod["status"]["containerStatuses"] = json!([{"name": "undb", "ready": false, "restartCount": 3,
            "image": "i", "imageID": "i",
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 12}}}]);
    });
    world.pass().await;
    assert_eq!(world.condition("Degraded"), ("True".into(), "MemberDamaged".into()));
    let conditions = world.parent().status.expect("a status").conditions;
    let degraded = conditions.into_iter().find(|c| c.type_ == "Degraded").expect("said");
    assert!(degraded.message.contains("data-undb-meta-1"), "{}", degraded.message);
    assert!(degraded.message.contains("2 of 3 members are serving"), "{}", degraded.message);
}

#[tokio::test]
async fn what_a_user_must_mend_is_stalled() {
    let world = world(json!({"podTemplate": {"metadata": {}, "spec": {"hostNetwork": true}}}));
    world.pass().await;
    assert_eq!(world.condition("Stalled"), ("True".into(), "InvalidSpec".into()));
    let conditions = world.parent().status.expect("a status").conditions;
    let message = &conditions.iter().find(|c| c.type_ == "Stalled").expect("said").message;
    assert!(message.contains("spec.podTemplate.spec.hostNetwork"), "{message}");
}

fn member(name: &str, hash: &str, is_ready: bool) -> Member {
    let pod = MemberPod {
        uid: format!("uid-{name}"),
        template_hash: hash.into(),
        is_ready,
        is_ending: false,
        is_running: true,
        is_stopped: false,
        trouble: None,
        exit_code: None,
        unschedulable: None,
        is_disk_gone: false,
    };
    Member { name: name.into(), pod: Some(pod) }
}

fn calm(leader: usize) -> Result<Answers, String> {
    Ok(Answers { leader: Some(leader), leases: 0 })
}

#[test]
fn nobody_goes_while_somebody_is_behind() {
    let mut members =
        vec![member("m-0", "old", true), member("m-1", "new", false), member("m-2", "old", true)];
    assert!(matches!(next(&members, "new", &calm(0)), Step::Wait { reason: "WaitingForMember", .. }));
    members[1].pod = None;
    assert!(matches!(next(&members, "new", &calm(0)), Step::Wait { reason: "WaitingForMember", .. }));
    members[1] = member("m-1", "new", true);
    assert_eq!(next(&members, "new", &calm(0)), Step::Evict { name: "m-2".into(), uid: "uid-m-2".into() });
}

#[test]
fn a_member_that_cannot_run_is_let_go_first_without_asking() {
    let mut members =
        vec![member("m-0", "old", false), member("m-1", "old", true), member("m-2", "old", true)];
    assert_eq!(
        next(&members, "new", &Err("down".into())),
        Step::Evict { name: "m-0".into(), uid: "uid-m-0".into() }
    );
    if let Some(pod) = &mut members[0].pod {
        pod.is_stopped = true;
    }
    assert_eq!(
        next(&members, "new", &Err("down".into())),
        Step::Delete { name: "m-0".into(), uid: "uid-m-0".into() }
    );
}

#[test]
fn the_pods_of_metadata_are_as_they_were_agreed_on() {
    let parent: ControlPlane = serde_json::from_value(json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "ControlPlane",
        "metadata": {"name": "undb", "namespace": NS, "uid": "u"},
        "spec": {"podTemplate": {"metadata": {"labels": {"team": "a"}},
            "spec": {"tolerations": [{"key": "mine", "operator": "Exists"}]}}},
    }))
    .expect("a ControlPlane");
    let desired = resolve(&parent, "undb:1", GateOff::No).expect("resolved");
    let template =
        super::build::template(&desired, Role::Meta, "id", "undb-meta-config-1").expect("a template");
    let set = super::build::metadata(&parent, &desired, template).expect("a set");
    let text = serde_yaml::to_string(&set).expect("plain data");
    let golden = include_str!("golden_meta.yaml");
    if std::env::var_os("UPDATE").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/control_plane/golden_meta.yaml");
        std::fs::write(path, &text).expect("written");
        return;
    }
    assert_eq!(text, golden, "UPDATE=1 writes what is now");
}

#[tokio::test]
async fn three_processes_of_control_share_the_tables_unless_they_are_told_otherwise() {
    let of = |spec: Value| {
        let parent = world(spec).parent();
        let desired = resolve(&parent, "undb:1", GateOff::No).expect("resolved");
        let shares = desired.config(Role::Control, "id").contains("shares_work = true");
        (shares, desired.template_hash(Role::Control, "id"))
    };
    let (two, three) = (of(json!({})), of(json!({"control": {"replicas": 3}})));
    assert!(!two.0 && three.0 && two.1 != three.1, "those that run are restarted for it");
    assert_eq!(of(json!({"control": {"replicas": 3}, "tuning": {"sharesWork": false}})), two);
    assert_eq!(of(json!({"tuning": {"sharesWork": true}})), three);
}

#[tokio::test]
async fn only_access_gets_a_token_of_the_api_server_and_only_for_token_reviews() {
    for reviewer in [None, Some("undb-access")] {
        let world = world(json!({"tokenReview": reviewer.map(|name| json!({"serviceAccountName": name}))}));
        world.pass().await;
        let identity = |resource: &str, name: &str| {
            let found = world.server.get(resource, NS, name).expect("there");
            let pod = &found["spec"]["template"]["spec"];
            json!([pod["serviceAccountName"], pod["automountServiceAccountToken"]])
        };
        assert_eq!(identity("deployments.apps", "undb-access"), json!([reviewer, reviewer.is_some()]));
        assert_eq!(identity("statefulsets.apps", "undb-control"), json!([null, false]));
    }
}

#[tokio::test]
async fn a_new_restart_annotation_restarts_the_members_one_at_a_time_and_then_the_others() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    let template = |kind, name| world.server.get(kind, NS, name).expect("there")["spec"]["template"].clone();
    let (old, access) = (world.hash_of("undb-meta-0"), template("deployments.apps", "undb-access"));
    world.server.change(CRD, NS, "undb", |object| {
        object["metadata"]["annotations"] = json!({"undb.io/restartedAt": "now"});
    });
    for left in [2, 2, 2, 3, 3] {
        world.pass().await;
        assert_eq!(world.server.names("pods", NS).len(), left);
        world.everything_runs();
    }
    assert!((0..3).all(|ordinal| world.hash_of(&format!("undb-meta-{ordinal}")) != old));
    assert_ne!(template("deployments.apps", "undb-access"), access);
}

#[tokio::test]
async fn platform_settings_reach_new_pods_and_objects_but_no_selector_and_restart_no_member() {
    let mut world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    let mut ctx = Ctx::clone(&world.ctx);
    ctx.settings.platform = crate::workload::Platform {
        priority_class: Some("high".into()),
        common_labels: [("team".to_owned(), "a".to_owned())].into(),
        assigns_user_ids: true,
        ..Default::default()
    };
    world.ctx = Arc::new(ctx);
    world.pass().await;
    assert_eq!(world.server.names("pods", NS).len(), 3);
    for (name, class) in [("undb-meta", json!("high")), ("undb-control", Value::Null)] {
        let set = world.server.get("statefulsets.apps", NS, name).expect("there");
        let template = &set["spec"]["template"];
        assert_eq!(template["spec"]["priorityClassName"], class);
        assert_eq!(template["metadata"]["labels"]["team"], "a");
        assert_eq!(set["spec"]["selector"]["matchLabels"]["team"], Value::Null);
        let context = template["spec"]["securityContext"].as_object().expect("a security context");
        assert_eq!(Vec::from_iter(context.keys()), ["fsGroupChangePolicy", "runAsNonRoot", "seccompProfile"]);
    }
    for (kind, name) in
        [("statefulsets.apps", "undb-meta"), ("services", "undb-access"), ("secrets", "undb-tls")]
    {
        assert_eq!(
            world.server.get(kind, NS, name).expect("there")["metadata"]["labels"]["team"],
            "a",
            "{name}"
        );
    }
}

#[tokio::test]
async fn only_metadata_members_that_are_not_ready_can_block_a_drain() {
    let world = world(json!({}));
    world.pass().await;
    let policy = |name| {
        let budget = world.server.get("poddisruptionbudgets.policy", NS, name).expect("there");
        budget["spec"]["unhealthyPodEvictionPolicy"].clone()
    };
    assert_eq!(
        ["undb-meta", "undb-control", "undb-access"].map(policy),
        ["IfHealthyBudget", "AlwaysAllow", "AlwaysAllow"]
    );
}

#[tokio::test]
async fn only_the_stopped_and_empty_stores_of_a_deleted_store_cluster_are_removed() {
    let world = world(json!({}));
    let store = |store_id: u64, class: &str, alive: bool, replicas| {
        let address = crate::workload::names::store_address(&format!("{class}-{store_id}"), class, NS);
        let record = v1::StoreRecord { store_id, address, store_cluster: class.into(), ..Default::default() };
        v1::StoreStatus { store: Some(record), alive, replicas, ..Default::default() }
    };
    let class =
        json!({"metadata": {"name": "gone", "labels": {"app.kubernetes.io/managed-by": "undb-operator"}}});
    world.control.with(|state| {
        state.objects = vec![class.to_string()];
        state.status.stores = vec![
            store(1, "gone", false, 0),
            store(2, "gone", true, 0),
            store(3, "gone", false, 1),
            store(4, "other", false, 0),
        ];
    });
    let removals = async || {
        world.pass().await;
        let calls = world.control.with(|state| std::mem::take(&mut state.calls));
        Vec::from_iter(calls.into_iter().filter(|call| call.starts_with("set_store")))
    };
    assert_eq!(removals().await, ["set_store 1 StoreRemove lost=true"]);
    let orphan =
        json!({"name": "gone-1", "namespace": NS, "labels": {crate::workload::LABEL_STORE_CLUSTER: "gone"}});
    world.server.put(
        "stores.undb.io",
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "Store", "metadata": orphan}),
    );
    assert_eq!(removals().await, [""; 0], "orphaned Stores wait for a new StoreCluster");
}

#[tokio::test]
async fn a_setting_restarts_only_its_role_and_a_wrong_one_restarts_nothing() {
    let world = world(json!({}));
    world.pass().await;
    world.everything_runs();
    let template = |kind, name| world.server.get(kind, NS, name).expect("there")["spec"]["template"].clone();
    let templates =
        || (template("statefulsets.apps", "undb-control"), template("deployments.apps", "undb-access"));
    let before = templates();
    let set = async |seconds: u32| {
        let access = json!({"settings": {"ticket_seconds": seconds}});
        world.server.change(CRD, NS, "undb", |object| object["spec"]["access"] = access);
        world.pass().await;
    };
    set(1).await;
    assert_eq!(world.condition("Stalled"), ("True".into(), "InvalidSpec".into()));
    assert_eq!(templates(), before);
    set(60).await;
    assert!(
        templates().0 == before.0 && templates().1 != before.1 && world.server.names("pods", NS).len() == 3
    );
    let has_setting = |name: &String| {
        json!(world.server.get("configmaps", NS, name)).to_string().contains("ticket_seconds = 60")
    };
    assert!(world.server.names("configmaps", NS).iter().any(has_setting));
}
