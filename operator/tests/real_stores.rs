//! StoreClusters against a real API server and scheduler.

mod gate;

use crate::api_server::{Namespace, apply, eventually};
use k8s_openapi::api::core::v1::{
    self as core, ConfigMap, Node, PersistentVolume, PersistentVolumeClaim as Claim, Pod, ResourceQuota,
};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch};
use serde_json::{Value, json};
use std::sync::Arc;
use undb_crd::{Condition, ControlPlane, StoreCluster};
use undb_operator::apply::Object;
use undb_operator::config::Place;
use undb_operator::ctx::Ctx;
use undb_operator::store_cluster::kube_world::KubeWorld;
use undb_operator::store_cluster::pods::Pods;
use undb_operator::store_cluster::world::World;
use undb_operator::store_cluster::{StoreClusters, admission, build, desired};

/// A StoreCluster `web`. Unless its template says otherwise, no scheduler handles its Pods.
struct Web {
    ns: Namespace,
    ctx: Arc<Ctx>,
}

impl Web {
    async fn new(namespace: &str, spec: Value) -> Option<Self> {
        let ns = Namespace::new(namespace).await?;
        let web = Self { ctx: ns.ctx(gate::OpenGate { namespace: namespace.into() }), ns };
        let plain = json!({"metadata": {"name": "undb"}, "spec": {"tls": {"enabled": false}}});
        web.ns.apply::<ControlPlane>(plain).await;
        web.create(spec).await;
        Some(web)
    }

    async fn create(&self, more: Value) {
        let mut spec = json!({"replicas": 1, "podTemplate": {"spec": {"schedulerName": "none"}}});
        more.as_object().into_iter().flatten().for_each(|(field, value)| spec[field] = value.clone());
        self.ns.apply::<StoreCluster>(json!({"metadata": {"name": "web"}, "spec": spec})).await;
    }

    async fn patch<K: Object>(&self, name: &str, patch: Value) -> kube::Result<K> {
        self.ns.api::<K>().patch(name, &Default::default(), &Patch::Merge(patch)).await
    }

    async fn change(&self, spec: Value) {
        self.patch::<StoreCluster>("web", json!({"spec": spec})).await.expect("a valid change");
    }

    async fn set_status<K: Object>(&self, name: &str, status: Value) {
        let patch = Patch::Merge(json!({"status": status}));
        self.ns.api::<K>().patch_status(name, &Default::default(), &patch).await.expect("a valid status");
    }

    async fn get<K: Object>(&self, name: &str) -> Option<K> {
        self.ns.api::<K>().get_opt(name).await.expect("an answer")
    }

    async fn json<K: Object>(&self, name: &str) -> Value {
        json!(self.get::<K>(name).await)
    }

    async fn pass(&self) -> StoreCluster {
        self.ns.reconcile::<StoreClusters>(&self.ctx, "web").await
    }

    /// Reconciles until a condition has this reason.
    async fn until(&self, type_: &str, reason: &str) -> Condition {
        eventually(&format!("{type_} has the reason {reason}"), async || {
            let conditions = self.pass().await.status?.conditions;
            conditions.into_iter().find(|c| c.type_ == type_ && c.reason == reason)
        })
        .await
    }

    /// Reconciles until the first store has a Pod other than `old`.
    async fn next_pod(&self, old: Option<&Pod>) -> Pod {
        eventually("web-0 has a new Pod", async || {
            self.pass().await;
            self.get::<Pod>("web-0").await.filter(|pod| old.is_none_or(|old| old.uid() != pod.uid()))
        })
        .await
    }

    /// The same, and reports that Pod as running.
    async fn run_next_pod(&self, old: Option<&Pod>) -> Pod {
        let pod = self.next_pod(old).await;
        let container = json!({
            "name": "undb", "ready": true, "restartCount": 0, "image": "i", "imageID": "i", "state": {"running": {}},
        });
        let ready = json!({"type": "Ready", "status": "True"});
        let status = json!({"phase": "Running", "containerStatuses": [container], "conditions": [ready]});
        self.set_status::<Pod>("web-0", status).await;
        self.until("Ready", "Reconciled").await;
        pod
    }

    async fn assert_untouched(&self, pod: &Pod) {
        self.pass().await;
        let now = self.get::<Pod>("web-0").await.expect("the Pod");
        assert_eq!((now.uid(), now.metadata.deletion_timestamp), (pod.uid(), None));
    }

    /// Creates a volume of 1Gi for a claim of this class. `more` is added to its spec.
    async fn volume(&self, name: &str, class: &str, more: Value) {
        let mut spec = json!({
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": class,
            "csi": {"driver": "csi.example.com", "volumeHandle": name},
        });
        more.as_object().into_iter().flatten().for_each(|(field, value)| spec[field] = value.clone());
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        apply(&self.ns.all::<PersistentVolume>(), volume).await.expect("a volume");
    }

    async fn class(&self, name: &str, mut class: Value) {
        class["metadata"] = json!({"name": name});
        apply(&self.ns.all::<StorageClass>(), class).await.expect("a class");
    }
}

#[tokio::test]
async fn a_pod_that_has_ended_is_recreated() {
    let Some(web) = Web::new("stores-ended", json!({})).await else { return };
    let mut pod = web.run_next_pod(None).await;
    for phase in ["Failed", "Succeeded"] {
        web.set_status::<Pod>("web-0", json!({"phase": phase})).await;
        pod = web.run_next_pod(Some(&pod)).await;
    }
    web.assert_untouched(&pod).await;
}

#[tokio::test]
async fn an_orphaned_store_is_adopted_and_gets_its_next_pod() {
    let Some(web) = Web::new("stores-orphan", json!({})).await else { return };
    let pod = web.run_next_pod(None).await;
    let before = web.json::<undb_crd::Store>("web-0").await;
    // The garbage collector needs up to 30 seconds to watch a new kind. It orphans only the objects that it has seen, and
    // deletes the others later. Once it has collected a newer Store, it has seen this one.
    let mut owners = before["metadata"]["ownerReferences"].clone();
    owners[0]["name"] = json!("gone");
    owners[0]["uid"] = json!("00000000-0000-0000-0000-000000000000");
    let mut garbage =
        json!({"metadata": {"name": "web-9", "ownerReferences": owners}, "spec": before["spec"]});
    garbage["spec"]["ordinal"] = json!(9);
    web.ns.apply::<undb_crd::Store>(garbage).await;
    eventually("Stores are collected", async || {
        web.get::<undb_crd::Store>("web-9").await.is_none().then_some(())
    })
    .await;
    web.ns.api::<StoreCluster>().delete("web", &DeleteParams::orphan()).await.expect("deleted");
    eventually("the StoreCluster is gone", async || {
        web.get::<StoreCluster>("web").await.is_none().then_some(())
    })
    .await;
    web.create(json!({})).await;
    let cluster = web.pass().await;
    let store = web.json::<undb_crd::Store>("web-0").await;
    assert_eq!(store["metadata"]["uid"], before["metadata"]["uid"]);
    assert_eq!(store["metadata"]["ownerReferences"][0]["uid"], json!(cluster.uid()));
    web.assert_untouched(&pod).await;
    web.ns.api::<Pod>().delete("web-0", &Default::default()).await.expect("deleted");
    web.run_next_pod(Some(&pod)).await;
}

#[tokio::test]
async fn a_late_eviction_or_deletion_spares_the_next_pod() {
    let Some(web) = Web::new("stores-uid", json!({})).await else { return };
    // No budget protects a pending Pod, so only its UID does.
    let pod = web.next_pod(None).await;
    let (ctx, namespace, parent) = (&web.ctx, web.ns.name.as_str(), &web.pass().await);
    let control_plane = web.get("undb").await.expect("the ControlPlane");
    let desired = &desired::resolve(parent, &control_plane, "undb:test").expect("a valid spec");
    let place = Place {
        namespace,
        control_plane: "undb",
        members: 3,
        has_tls: false,
        has_ipv6: false,
        settings: None,
    };
    let children = &Default::default();
    let pods = &Pods { ctx, parent, desired, children, place, cache: Default::default() };
    let world = KubeWorld { ctx, namespace, parent, desired, children, control: None, pods, stopping: 0 };

    assert!(world.evict("web-0", "an-earlier-pod").await.expect_err("another UID").is_conflict());
    world.delete_pod("web-0", "an-earlier-pod").await.expect("nothing to do");
    web.assert_untouched(&pod).await;
    world.evict("web-0", &pod.uid().expect("a UID")).await.expect("evicted");
    assert!(web.get::<Pod>("web-0").await.is_none());
}

const ZONE: &str = "example.com/zone";

async fn add_node(ns: &Namespace, zone: &str) {
    let (nodes, name) = (ns.all::<Node>(), format!("stores-{zone}"));
    let labels = json!({ZONE: zone, "example.com/test": "stores"});
    apply(&nodes, json!({"metadata": {"name": name, "labels": labels}})).await.expect("a Node");
    let room = json!({"pods": "10", "cpu": "64", "memory": "64Gi"});
    let status = json!({"allocatable": room, "conditions": [{"type": "Ready", "status": "True"}]});
    nodes
        .patch_status(&name, &Default::default(), &Patch::Merge(json!({"status": status})))
        .await
        .expect("ready");
    // Admission taints a new Node as not ready. Ours keeps the Pods of other tests away.
    let taints = json!({"spec": {"taints": [{"key": "stores", "effect": "NoSchedule"}]}});
    nodes.patch(&name, &Default::default(), &Patch::Merge(taints)).await.expect("tainted");
}

#[tokio::test]
async fn a_store_returns_to_its_volume_however_uneven_the_zones_are() {
    let placement = json!({"nodeSelector": {"example.com/test": "stores"}, "tolerations": [{"key": "stores", "operator": "Exists"}]});
    let spec = json!({
        "replicas": 4, "storage": {"size": "1Gi", "class": "zonal"}, "topology": {"spread": ZONE},
        "podTemplate": {"spec": placement},
    });
    let Some(web) = Web::new("stores-zones", spec).await else { return };
    web.class(
        "zonal",
        json!({"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}),
    )
    .await;
    for zone in ["a", "b"] {
        add_node(&web.ns, zone).await;
        let term = json!({"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]});
        for index in 0..2 {
            let affinity = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
            web.volume(&format!("zonal-{zone}{index}"), "zonal", affinity).await;
        }
    }
    let node_of = async |name: &str| {
        eventually(&format!("{name} is scheduled"), async || web.get::<Pod>(name).await?.spec?.node_name)
            .await
    };
    let first = web.next_pod(None).await;
    let spread = &json!(first)["spec"]["topologySpreadConstraints"][0];
    assert_eq!(spread["whenUnsatisfiable"], "DoNotSchedule", "new stores are spread strictly");
    for ordinal in 1..4 {
        node_of(&format!("web-{ordinal}")).await;
    }
    let node = node_of("web-0").await;

    add_node(&web.ns, "c").await;
    let (pods, at_once) = (web.ns.api::<Pod>(), DeleteParams::default().grace_period(0));
    pods.delete("web-0", &at_once).await.expect("deleted");
    web.next_pod(Some(&first)).await;
    assert_eq!(node_of("web-0").await, node);

    // An earlier release recreated the Pod with the strict spread, and it is still pending.
    pods.delete("web-0", &at_once).await.expect("deleted");
    let mut strict = first.clone();
    (strict.metadata.uid, strict.metadata.resource_version, strict.status) = (None, None, None);
    strict.spec.as_mut().expect("a spec").node_name = None;
    let strict = pods.create(&Default::default(), &strict).await.expect("created");
    web.next_pod(Some(&strict)).await;
    assert_eq!(node_of("web-0").await, node);
}

#[tokio::test]
async fn objects_of_others_are_neither_mounted_nor_changed() {
    let Some(web) = Web::new("stores-foreign", json!({})).await else { return };
    let named = |name: &str, spec: Value| json!({"metadata": {"name": name}, "spec": spec});
    let size = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    web.ns.apply::<Claim>(named("data-web-0", size)).await;
    let selector = json!({"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}});
    let budget = web.ns.apply::<PodDisruptionBudget>(named("web-0", selector)).await;
    let labelled = json!({"metadata": {"name": "notes", "labels": {"undb.io/store-cluster": "web"}}});
    web.ns.apply::<ConfigMap>(labelled).await;
    let stalled_by = async |object: &str| {
        let stalled = web.until("Stalled", "NameInUse").await;
        assert!(stalled.status == "True" && stalled.message.starts_with(object), "{stalled:?}");
        stalled.message
    };
    let message = stalled_by("PersistentVolumeClaim data-web-0").await;
    assert!(web.get::<Pod>("web-0").await.is_none());
    assert!(web.get::<Claim>("data-web-0").await.expect("the claim").labels().is_empty());

    // The labels that the message lists hand the claim over.
    let pairs = message.split(' ').filter_map(|word| word.split_once('='));
    let labels: std::collections::BTreeMap<&str, &str> = pairs.collect();
    web.patch::<Claim>("data-web-0", json!({"metadata": {"labels": labels}})).await.expect("labelled");
    web.pass().await;
    stalled_by("PodDisruptionBudget web-0").await;
    undb_operator::fence::close(&web.ctx, &web.ns.name, "web-0").await.expect("nothing to close");
    assert_eq!(web.get::<PodDisruptionBudget>("web-0").await.expect("the budget").spec, budget.spec);
    assert!(web.get::<Pod>("web-0").await.is_none());

    web.ns.api::<PodDisruptionBudget>().delete("web-0", &Default::default()).await.expect("deleted");
    let theirs = json!({"schedulerName": "none", "containers": [{"name": "web", "image": "web"}]});
    let theirs = web.ns.apply::<Pod>(named("web-0", theirs)).await;
    stalled_by("Pod web-0").await;
    web.assert_untouched(&theirs).await;
    web.ns.api::<Pod>().delete("web-0", &Default::default()).await.expect("deleted");
    web.run_next_pod(Some(&theirs)).await;
    assert!(web.get::<ConfigMap>("notes").await.is_some());
}

#[tokio::test]
async fn a_store_keeps_running_while_pod_security_would_refuse_its_next_pod() {
    let Some(web) = Web::new("stores-security", json!({})).await else { return };
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    let restricted = json!({"metadata": {"name": web.ns.name, "labels": labels}});
    apply(&web.ns.all::<core::Namespace>(), restricted).await.expect("labelled");
    let pod = web.run_next_pod(None).await;
    let evictable = async || admission::check_eviction(&web.ctx, &web.pass().await, &pod).await;
    evictable().await.expect("its next Pod is admitted");

    web.change(json!({"podTemplate": {"spec": {"containers": [{"name": "agent", "image": "any"}]}}})).await;
    let stalled = web.until("Stalled", "AdmissionRefused").await;
    assert!(stalled.message.contains("violates PodSecurity"), "{stalled:?}");
    assert_eq!(web.until("Ready", "AdmissionRefused").await.status, "False");
    assert_eq!(evictable().await.expect_err("a drain must wait too").reason(), "AdmissionRefused");
    web.assert_untouched(&pod).await;
    let events = web.ns.api::<Event>().list(&Default::default()).await.expect("events");
    assert!(events.iter().any(|event| event.note.as_ref() == Some(&stalled.message)));

    // A Pod that is refused after its predecessor has gone is reported in the same way.
    web.ns.api::<Pod>().delete("web-0", &Default::default()).await.expect("deleted");
    let stalled = web.until("Stalled", "AdmissionRefused").await;
    assert!(stalled.message.starts_with("Kubernetes refused Pod web-0"), "{stalled:?}");
    web.change(json!({"podTemplate": {"spec": {"containers": null}}})).await;
    web.run_next_pod(Some(&pod)).await;
}

#[tokio::test]
async fn a_full_quota_stops_only_an_update_that_needs_more() {
    let memory = |limit: &str| json!({"resources": {"limits": {"memory": limit}}});
    let Some(web) = Web::new("stores-quota", memory("4Gi")).await else { return };
    let pod = web.run_next_pod(None).await;
    for (name, resource, hard) in [("count", "pods", "1"), ("memory", "limits.memory", "6Gi")] {
        web.ns
            .apply::<ResourceQuota>(json!({"metadata": {"name": name}, "spec": {"hard": {resource: hard}}}))
            .await;
        let is_counted =
            async || web.json::<ResourceQuota>(name).await["status"]["used"].is_object().then_some(());
        eventually("the quota has a status", is_counted).await;
    }
    web.change(memory("8Gi")).await;
    let stalled = web.until("Stalled", "AdmissionRefused").await;
    assert!(stalled.message.contains("exceeded quota: memory"), "{stalled:?}");
    web.assert_untouched(&pod).await;
    web.change(memory("6Gi")).await;
    web.run_next_pod(Some(&pod)).await;
}

#[tokio::test]
async fn the_unbound_claim_of_a_mistyped_class_is_named_and_then_replaced() {
    let Some(web) = Web::new("stores-class", json!({"storage": {"class": "nosuch"}})).await else { return };
    let pod = web.next_pod(None).await;
    assert!(
        web.until("VolumesReady", "ClaimNotBound")
            .await
            .message
            .contains("data-web-0 of StorageClass nosuch")
    );
    let created =
        web.get::<Claim>("data-web-0").await.and_then(|claim| claim.creation_timestamp()).expect("a time");
    web.ns.api::<StoreCluster>().delete("web", &Default::default()).await.expect("deleted");
    // The garbage collector may not know the CRDs yet.
    let _collected = web.ns.api::<undb_crd::Store>().delete("web-0", &Default::default()).await;
    let _collected = web.ns.api::<Pod>().delete("web-0", &Default::default()).await;
    // Timestamps have whole seconds.
    let is_later =
        async || (k8s_openapi::jiff::Timestamp::now().as_second() > created.0.as_second()).then_some(());
    eventually("the next second begins", is_later).await;
    web.create(json!({"storage": {"class": "right"}})).await;
    web.next_pod(Some(&pod)).await;
    eventually("the claim has the right class", async || {
        web.pass().await;
        (web.json::<Claim>("data-web-0").await["spec"]["storageClassName"] == "right").then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_expandable_volume_grows_without_a_restart() {
    let storage = |size: &str| json!({"storage": {"size": size, "class": "elastic", "log": {"size": size, "class": "elastic"}}});
    let Some(web) = Web::new("stores-growth", storage("1Gi")).await else { return };
    let class = |expands: bool| json!({"provisioner": "csi.example.com", "allowVolumeExpansion": expands});
    web.class("elastic", class(true)).await;
    let driver = json!({"metadata": {"name": "csi.example.com"}, "spec": {}});
    apply(&web.ns.all::<CSIDriver>(), driver).await.expect("a driver");
    for name in ["elastic-0", "elastic-1"] {
        web.volume(name, "elastic", json!({})).await;
    }
    let pod = web.run_next_pod(None).await;
    let map = web.json::<ConfigMap>(&build::config_maps_of(&pod)[0]).await;
    let config: Value = toml::from_str(map["data"]["config.toml"].as_str().expect("text")).expect("TOML");
    assert_eq!((&config["capacity_bytes"], &config["storage"]["log_bytes"]), (&Value::Null, &json!(0)));
    let is_bound = async |name| web.json::<Claim>(name).await["status"]["phase"] == "Bound";
    eventually("the claims are bound", async || {
        (is_bound("data-web-0").await && is_bound("log-web-0").await).then_some(())
    })
    .await;

    web.class("elastic", class(false)).await;
    web.change(storage("2Gi")).await;
    let stalled = web.until("Stalled", "VolumeExpansionFailed").await;
    assert!(stalled.message.contains("claim data-web-0 cannot be expanded to 2Gi"), "{stalled:?}");
    web.change(storage("1Gi")).await;
    web.until("Stalled", "AsExpected").await;
    web.change(storage("2Gi")).await;
    web.class("elastic", class(true)).await;
    web.until("Progressing", "ExpandingVolumes").await;
    for claim in ["data-web-0", "log-web-0"] {
        assert_eq!(web.json::<Claim>(claim).await["spec"]["resources"]["requests"]["storage"], "2Gi");
        web.set_status::<Claim>(claim, json!({"capacity": {"storage": "2Gi"}})).await;
    }
    web.until("VolumesReady", "AsExpected").await;
    web.until("Progressing", "Reconciled").await;
    web.assert_untouched(&pod).await;

    for smaller in [json!({"size": "1Gi"}), json!({"log": {"size": "1Gi"}})] {
        let refused = web.patch::<StoreCluster>("web", json!({"spec": {"storage": smaller}})).await;
        assert!(refused.expect_err("it cannot shrink").to_string().contains("shr"));
    }
}
