//! ControlPlanes, Routers and Jobs against a real API server: ownership, drift, admission and volumes.

use crate::api_server::{Namespace, NoControlPlane, apply, eventually};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{
    self as core, ConfigMap, PersistentVolume, PersistentVolumeClaim as Claim, Pod, ResourceQuota, Secret,
    Service,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use std::sync::Arc;
use undb_crd::{Backup, ControlPlane, Router, StoreCluster};
use undb_operator::apply::Object;
use undb_operator::backup::Backups;
use undb_operator::control_plane::ControlPlanes;
use undb_operator::ctx::Ctx;
use undb_operator::definitions;
use undb_operator::driver::Reconcile;
use undb_operator::router::Routers;
use undb_operator::store_cluster::StoreClusters;

struct World {
    ns: Namespace,
    ctx: Arc<Ctx>,
}

/// A ControlPlane named shop with one Pod of each role, and a Router. No Pod fits a Node of another test.
async fn world(name: &str, storage: Value) -> Option<World> {
    let ns = Namespace::new(&format!("objects-{name}")).await?;
    let (one, nowhere) = (json!({"replicas": 1}), json!({"spec": {"nodeSelector": {"test": "nowhere"}}}));
    let metadata = json!({"replicas": 1, "storage": storage});
    let spec = json!({"metadata": metadata, "control": one, "access": one, "podTemplate": nowhere});
    ns.apply::<ControlPlane>(json!({"metadata": {"name": "shop"}, "spec": spec})).await;
    // The API server normalizes this quantity.
    let proxy = json!({"replicas": 1, "resources": {"requests": {"memory": "1024Mi"}}});
    let spec = json!({"routing": one, "proxy": proxy, "podTemplate": nowhere});
    ns.apply::<Router>(json!({"metadata": {"name": "shop"}, "spec": spec})).await;
    Some(World { ctx: ns.ctx(NoControlPlane), ns })
}

fn condition(object: &Value, type_: &str) -> String {
    let all = object["status"]["conditions"].as_array().into_iter().flatten();
    let found = all.into_iter().find(|found| found["type"] == type_).unwrap_or(&Value::Null);
    ["status", "reason", "message"].map(|field| found[field].as_str().unwrap_or_default()).join(" ")
}

impl World {
    async fn reconcile<R: Reconcile>(&self) -> Value {
        json!(Box::pin(self.ns.reconcile::<R>(&self.ctx, "shop")).await)
    }

    /// Reconciles until a condition, written as `STATUS REASON MESSAGE`, has all these words.
    async fn until<R: Reconcile>(&self, type_: &str, words: &[&str]) {
        eventually(&format!("{type_} says {words:?}"), async || {
            let found = condition(&self.reconcile::<R>().await, type_);
            words.iter().all(|word| found.contains(word)).then_some(())
        })
        .await;
    }

    async fn get<K: Object>(&self, name: &str) -> Value {
        eventually(&format!("{name} exists"), async || Some(json!(self.ns.api::<K>().get(name).await.ok()?)))
            .await
    }

    async fn try_edit<K: Object>(&self, name: &str, patch: Value) -> kube::Result<K> {
        self.ns.api::<K>().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await
    }

    async fn edit<K: Object>(&self, name: &str, patch: Value) {
        self.try_edit::<K>(name, patch).await.expect("the edit is accepted");
    }

    /// Puts an application's object in the way, checks that it is reported and left alone, and removes it.
    async fn collide<R: Reconcile, K: Object>(&self, name: &str, mut object: Value) {
        object["metadata"] = json!({"name": name, "labels": {"app.kubernetes.io/instance": "shop"}});
        let before = json!(self.ns.apply::<K>(object).await);
        let stalled = condition(&self.reconcile::<R>().await, "Stalled");
        assert!(
            stalled.starts_with(&format!("True NameInUse {} {name} ", K::kind(&()))),
            "{name}: {stalled}"
        );
        let after = self.get::<K>(name).await;
        for part in ["/spec", "/data", "/metadata/labels", "/metadata/ownerReferences"] {
            assert_eq!(after.pointer(part), before.pointer(part), "{name}");
        }
        let api = self.ns.api::<K>();
        api.delete(name, &Default::default()).await.expect("deleted");
        eventually("it is gone", async || api.get_opt(name).await.ok()?.is_none().then_some(())).await;
    }

    /// Deletes a resource and applies its spec again.
    async fn recreate<K: Object>(&self) {
        let spec = self.get::<K>("shop").await["spec"].clone();
        self.ns.api::<K>().delete("shop", &Default::default()).await.expect("deleted");
        self.ns.apply::<K>(json!({"metadata": {"name": "shop"}, "spec": spec})).await;
    }

    async fn quota(&self, hard: Value) {
        self.ns.apply::<ResourceQuota>(json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await;
        let is_counted =
            async || (self.get::<ResourceQuota>("q").await["status"]["hard"] == hard).then_some(());
        eventually("the quota is counted", is_counted).await;
    }
}

fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
}

#[tokio::test]
async fn objects_of_others_are_left_alone_and_named() {
    let Some(world) = world("foreign", json!({"class": "none"})).await else { return };
    let data = json!({"data": {"password": "ZHVtbXk="}});
    let service = json!({"spec": {"ports": [{"port": 8080}]}});
    let labels = json!({"app": "theirs"});
    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let workload =
        json!({"spec": {"replicas": 0, "selector": {"matchLabels": labels}, "template": template}});
    world.collide::<ControlPlanes, Claim>("data-shop-meta-0", json!({"spec": claim_spec()})).await;
    world.collide::<ControlPlanes, StatefulSet>("shop-meta", workload.clone()).await;
    world.collide::<ControlPlanes, Deployment>("shop-access", workload.clone()).await;
    world.collide::<ControlPlanes, ConfigMap>("shop-identity", data.clone()).await;
    world.collide::<Routers, Secret>("shop-token", data.clone()).await;
    for name in ["shop-token", "shop-tls", "shop-admin"] {
        world.collide::<ControlPlanes, Secret>(name, data.clone()).await;
    }
    world.collide::<ControlPlanes, Service>("shop-control", service.clone()).await;
    world
        .collide::<ControlPlanes, PodDisruptionBudget>("shop-meta", json!({"spec": {"minAvailable": 1}}))
        .await;
    world.collide::<ControlPlanes, NetworkPolicy>("shop-meta", json!({"spec": {"podSelector": {}}})).await;
    world.collide::<Routers, Deployment>("shop-proxy", workload).await;
    world.collide::<Routers, Service>("shop-proxy", service).await;
    for object in [world.reconcile::<ControlPlanes>().await, world.reconcile::<Routers>().await] {
        assert!(condition(&object, "Stalled").starts_with("False"), "{object}");
    }
}

#[tokio::test]
async fn drift_is_repaired_and_nothing_else_is_applied_again() {
    let Some(world) = world("drift", json!({"class": "none"})).await else { return };
    let specs = async || {
        world.reconcile::<ControlPlanes>().await;
        world.reconcile::<Routers>().await;
        let objects = [
            world.get::<Deployment>("shop-proxy").await,
            world.get::<Deployment>("shop-access").await,
            world.get::<StatefulSet>("shop-meta").await,
            world.get::<StatefulSet>("shop-control").await,
            world.get::<Service>("shop-routing").await,
            world.get::<Service>("shop-proxy").await,
            world.get::<NetworkPolicy>("shop-meta").await,
            world.get::<PodDisruptionBudget>("shop-proxy").await,
        ];
        objects.map(|object| object["spec"].clone())
    };
    let before = specs().await;
    let none = json!({"spec": {"replicas": 0}});
    let scale = Patch::Merge(&none);
    world
        .ns
        .api::<Deployment>()
        .patch_scale("shop-proxy", &Default::default(), &scale)
        .await
        .expect("scaled");
    let container = json!({"name": "undb", "image": "other"});
    let image = Patch::Strategic(json!({"spec": {"template": {"spec": {"containers": [container]}}}}));
    world.ns.api::<Deployment>().patch("shop-access", &Default::default(), &image).await.expect("patched");
    for name in ["shop-meta", "shop-control"] {
        world.edit::<StatefulSet>(name, none.clone()).await;
    }
    world.edit::<Service>("shop-routing", json!({"spec": {"selector": {"x": "y"}}})).await;
    world.edit::<Service>("shop-proxy", json!({"spec": {"ports": [{"name": "resp", "port": 1}]}})).await;
    world.edit::<NetworkPolicy>("shop-meta", json!({"spec": {"ingress": [{}]}})).await;
    world.edit::<PodDisruptionBudget>("shop-proxy", json!({"spec": {"maxUnavailable": 0}})).await;
    assert_eq!(specs().await, before);

    // With this client, any further apply fails the test.
    let client = world.ns.client.clone();
    let read_only = tower::service_fn(move |request: axum::http::Request<kube::client::Body>| {
        let client = client.clone();
        let is_write = request.method() == "PATCH" && !request.uri().path().ends_with("/status");
        assert!(!is_write, "{} is written again", request.uri());
        async move { client.send(request).await }
    });
    let ctx = Arc::new(Ctx { client: kube::Client::new(read_only, "drift"), ..Ctx::clone(&world.ctx) });
    let quiet = World { ctx, ..world };
    for object in [quiet.reconcile::<ControlPlanes>().await, quiet.reconcile::<Routers>().await] {
        assert!(!condition(&object, "Reconciling").contains("KubernetesError"), "{object}");
    }
}

#[tokio::test]
async fn a_router_is_scaled_through_its_subresource() {
    let Some(world) = world("router-scale", json!({})).await else { return };
    world.reconcile::<Routers>().await;
    let routers = world.ns.api::<Router>();
    let three = Patch::Merge(json!({"spec": {"replicas": 3}}));
    routers.patch_scale("shop", &Default::default(), &three).await.expect("scaled");
    let status = eventually("three proxies are reported", async || {
        world.reconcile::<Routers>().await;
        routers.get_scale("shop").await.ok()?.status.filter(|status| status.replicas == 3)
    })
    .await;
    assert!(status.selector.expect("a selector").contains("undb.io/component=proxy"));
}

#[tokio::test]
async fn refused_pods_stall_a_control_plane_a_router_and_a_backup() {
    let Some(world) = world("refused", json!({"class": "none"})).await else { return };
    world.quota(json!({"pods": "0"})).await;
    let spec = json!({"to": {"claimName": "backups"}});
    world.ns.apply::<Backup>(json!({"metadata": {"name": "shop"}, "spec": spec})).await;
    let refused = ["True AdmissionRefused", "exceeded quota: q"];
    world.until::<ControlPlanes>("Stalled", &[refused[0], refused[1], "Pod shop-meta-0"]).await;
    world.until::<Routers>("Stalled", &refused).await;
    world.until::<Backups>("Stalled", &refused).await;
}

#[tokio::test]
async fn a_member_is_stopped_only_if_its_replacement_would_be_admitted() {
    let Some(world) = world("replacement", json!({"class": "none"})).await else { return };
    let request = async |size: &str| {
        let resources = json!({"requests": {"ephemeral-storage": size}});
        world.edit::<ControlPlane>("shop", json!({"spec": {"metadata": {"resources": resources}}})).await;
    };
    let state = async || {
        let (pod, set) = (world.get::<Pod>("shop-meta-0").await, world.get::<StatefulSet>("shop-meta").await);
        (pod["metadata"]["uid"].clone(), set["spec"]["template"].clone())
    };
    world.quota(json!({"requests.ephemeral-storage": "3Gi"})).await;
    request("2Gi").await;
    world.reconcile::<ControlPlanes>().await;
    let before = state().await;
    request("4Gi").await;
    world.until::<ControlPlanes>("Stalled", &["True AdmissionRefused", "exceeded quota"]).await;
    assert_eq!(state().await, before);

    // This fits only because the old Pod's share is freed.
    request("3Gi").await;
    let restricted =
        json!({"spec": {"podTemplate": {"spec": {"containers": [{"name": "agent", "image": "a"}]}}}});
    world.edit::<ControlPlane>("shop", restricted).await;
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    let namespace = json!({"metadata": {"name": world.ns.name, "labels": labels}});
    apply(&world.ns.all::<core::Namespace>(), namespace).await.expect("labelled");
    let pod = json!({"metadata": {"name": "probe"}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let (pod, dry) = (
        serde_json::from_value(pod).expect("a Pod"),
        kube::api::PostParams { dry_run: true, field_manager: None },
    );
    eventually("Pod Security is enforced", async || world.ns.api::<Pod>().create(&dry, &pod).await.err())
        .await;
    world.until::<ControlPlanes>("Stalled", &["True AdmissionRefused", "violates PodSecurity"]).await;
    assert_eq!(state().await, before);

    world
        .edit::<ControlPlane>("shop", json!({"spec": {"podTemplate": {"spec": {"containers": null}}}}))
        .await;
    eventually("the member is replaced", async || {
        world.reconcile::<ControlPlanes>().await;
        (state().await.0 != before.0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_unbound_claim_of_another_class_is_named() {
    let Some(world) = world("mistyped", json!({"class": "right"})).await else { return };
    let labels = json!({"app.kubernetes.io/instance": "shop", "undb.io/component": "meta"});
    let mut spec = claim_spec();
    spec["storageClassName"] = json!("nosuch");
    world
        .ns
        .apply::<Claim>(json!({"metadata": {"name": "data-shop-meta-0", "labels": labels}, "spec": spec}))
        .await;
    world.until::<ControlPlanes>("Stalled", &["True ClaimUnusable", "data-shop-meta-0", "nosuch"]).await;
    world.ns.api::<Claim>().delete("data-shop-meta-0", &Default::default()).await.expect("deleted");
    world.until::<ControlPlanes>("Stalled", &["False"]).await;
}

#[tokio::test]
async fn metadata_volumes_grow_without_a_restart_and_a_refused_size_can_be_withdrawn() {
    const NAME: &str = "metadata-growth";
    let Some(world) = world(NAME, json!({"class": NAME})).await else { return };
    let class = async |can_grow: bool| {
        let class = json!({"metadata": {"name": NAME}, "provisioner": "example.com/none", "allowVolumeExpansion": can_grow});
        apply(&world.ns.all::<StorageClass>(), class).await.expect("a class");
    };
    let resize = async |size: &str| {
        world
            .try_edit::<ControlPlane>("shop", json!({"spec": {"metadata": {"storage": {"size": size}}}}))
            .await
    };
    class(false).await;
    let spec = json!({
        "storageClassName": NAME, "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "csi": {"driver": "none.example.com", "volumeHandle": NAME},
    });
    let volumes = world.ns.all::<PersistentVolume>();
    apply(&volumes, json!({"metadata": {"name": NAME}, "spec": spec})).await.expect("a volume");
    eventually("the volume is available", async || {
        volumes.get(NAME).await.ok()?.status?.phase.filter(|p| p == "Available")
    })
    .await;
    world.reconcile::<ControlPlanes>().await;
    let pod = world.get::<Pod>("shop-meta-0").await["metadata"]["uid"].clone();

    resize("3Gi").await.expect("growth is accepted");
    world.until::<ControlPlanes>("Stalled", &["True AdmissionRefused", "data-shop-meta-0"]).await;
    resize("512Mi").await.expect_err("smaller than the claim");
    resize("1Gi").await.expect("withdrawn");
    world.until::<ControlPlanes>("Stalled", &["False"]).await;

    class(true).await;
    resize("2Gi").await.expect("growth is accepted");
    eventually("the claim has the new size", async || {
        (world.reconcile::<ControlPlanes>().await["status"]["metadataVolumeSize"] == "2Gi").then_some(())
    })
    .await;
    world.until::<ControlPlanes>("Reconciling", &["True GrowingVolumes", "data-shop-meta-0"]).await;
    resize("1Gi").await.expect_err("the claim has grown");
    assert_eq!(world.get::<Pod>("shop-meta-0").await["metadata"]["uid"], pod);
}

#[tokio::test]
async fn network_policies_are_narrowed_to_the_listed_peers_and_our_own_pods() {
    let Some(world) = world("narrowed", json!({"class": "none"})).await else { return };
    let peer = |name: &str| json!({"namespaceSelector": {"matchLabels": {"team": name}}});
    let allowed = json!({"stores": [], "proxies": [peer("all")], "routing": [peer("sdk")], "metrics": [peer("monitoring")]});
    world.edit::<ControlPlane>("shop", json!({"spec": {"networkPolicy": allowed}})).await;
    world.edit::<Router>("shop", json!({"spec": {"networkPolicy": {"proxies": [peer("web")]}}})).await;
    let spec = json!({"replicas": 1, "podTemplate": {"spec": {"nodeSelector": {"test": "nowhere"}}}});
    world.ns.apply::<StoreCluster>(json!({"metadata": {"name": "shop"}, "spec": spec})).await;
    world.reconcile::<ControlPlanes>().await;
    world.reconcile::<Routers>().await;
    world.reconcile::<StoreClusters>().await;
    for (name, listed) in [
        ("shop-access", None),
        ("shop-stores", Some(vec![])),
        ("shop-routing", Some(vec![peer("sdk")])),
        ("shop-proxy", Some(vec![peer("web")])),
    ] {
        let rules = world.get::<NetworkPolicy>(name).await["spec"]["ingress"].clone();
        assert_eq!(rules[0]["from"].as_array().map(|peers| peers[3..].to_vec()), listed, "{name}");
        assert_eq!(
            rules[1]["from"][0]["podSelector"]["matchLabels"],
            json!({"undb.io/control-plane": "shop"})
        );
        assert_eq!(rules[1]["from"][3], peer("monitoring"), "{name}");
    }
}

#[tokio::test]
async fn an_issuer_without_cert_manager_is_reported() {
    let Some(world) = world("no-cert-manager", json!({})).await else { return };
    world.edit::<ControlPlane>("shop", json!({"spec": {"tls": {"issuerRef": {"name": "corp"}}}})).await;
    let stalled = condition(&world.reconcile::<ControlPlanes>().await, "Stalled");
    assert!(
        stalled.starts_with("True InvalidSpec spec.tls.issuerRef: cert-manager is not installed"),
        "{stalled}"
    );
}

#[tokio::test]
async fn outdated_definitions_are_noticed_by_their_fields_and_newer_ones_pass() {
    let Some(ns) = Namespace::new("definitions").await else { return };
    definitions::check(&ns.client).await.expect("they are current");
    let ours = undb_crd::crds::all().into_iter().find(|crd| crd.name_any() == "routers.undb.io");
    let of_another_operator = async |pointer: &str, value: Value| {
        let mut crd = json!(ours);
        let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties";
        *crd.pointer_mut(&format!("{spec}{pointer}")).expect("in the schema") = value;
        definitions::compare(&ns.client, &[serde_json::from_value(crd).expect("a CRD")]).await
    };
    of_another_operator("/proxy/properties", json!({})).await.expect("an older operator runs");
    for (pointer, value, named) in [
        ("/proxy/properties", json!({"later": {"type": "string"}}), "Router.spec.proxy.later"),
        ("/proxy/properties/serviceType/enum", json!(["Later"]), "Router.spec.proxy.serviceType=\"Later\""),
    ] {
        let message = of_another_operator(pointer, value).await.expect_err("outdated").to_string();
        assert!(message.contains(named) && message.contains("--force-conflicts"), "{message}");
    }
}

#[tokio::test]
async fn a_second_tool_applies_the_same_definitions_without_a_conflict() {
    use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
    let Some(ns) = Namespace::new("second-tool").await else { return };
    let (api, params) = (ns.all::<CustomResourceDefinition>(), PatchParams::apply("helm").dry_run());
    for (file, yaml) in undb_operator::crds::render() {
        let crd: Value = serde_yaml::from_str(&yaml).expect("YAML");
        let name = crd["metadata"]["name"].as_str().expect("a name");
        api.patch(name, &params, &Patch::Apply(&crd)).await.expect(&file);
    }
}

#[tokio::test]
async fn a_control_plane_and_a_router_adopt_their_workloads_and_keep_their_image() {
    let Some(mut world) = world("adoption", json!({"class": "none"})).await else { return };
    let workloads = async |world: &World| {
        let owners = [world.reconcile::<ControlPlanes>().await, world.reconcile::<Routers>().await];
        let objects =
            [world.get::<StatefulSet>("shop-meta").await, world.get::<Deployment>("shop-proxy").await];
        for (object, owner) in objects.iter().zip(&owners) {
            let references = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
            let uids: Vec<&Value> = references.map(|reference| &reference["uid"]).collect();
            assert_eq!(uids, [&owner["metadata"]["uid"]], "{owner}");
        }
        objects.map(|object| (object["metadata"]["uid"].clone(), object["spec"].clone()))
    };
    let before = workloads(&world).await;
    let mut upgraded = Ctx::clone(&world.ctx);
    upgraded.settings.image = "undb:newer".into();
    world.ctx = Arc::new(upgraded);

    for keeps_owners in [false, true] {
        // The garbage collector cannot look up an owner of an unserved version, so it does not race with the test.
        let owned_by = |kind: &str| {
            let old = json!({"apiVersion": "undb.io/v0", "kind": kind, "name": "shop", "uid": "old", "controller": true});
            json!({"metadata": {"ownerReferences": keeps_owners.then_some([old])}})
        };
        world.edit::<StatefulSet>("shop-meta", owned_by("ControlPlane")).await;
        world.edit::<Deployment>("shop-proxy", owned_by("Router")).await;
        world.edit::<Deployment>("shop-routing", owned_by("Router")).await;
        world.recreate::<ControlPlane>().await;
        world.recreate::<Router>().await;
        assert_eq!(workloads(&world).await, before);
    }
}
