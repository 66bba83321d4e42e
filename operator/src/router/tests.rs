//! A Router against a scripted API server, pass by pass.

use super::Routers;
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::reconcile;
use crate::read::by_name;
use crate::testing::{ApiServer, Link};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_crd::Router;
use undb_runtime::Clock;

const NS: &str = "ns";
const CRD: &str = "routers.undb.io";

struct World {
    server: ApiServer,
    link: Link,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn world(control_plane: Option<Value>, spec: Value) -> World {
    let server = ApiServer::default();
    let (client, link) = server.client(NS);
    let object = |kind: &str, name: &str, spec: Value| {
        json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": NS},
               "spec": spec, "status": {"image": "undb:7"}})
    };
    if let Some(spec) = control_plane {
        server.put("controlplanes.undb.io", object("ControlPlane", "undb", spec));
    }
    let mut router = object("Router", "edge", spec);
    router["status"] = Value::Null;
    server.put(CRD, router);
    server.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}}));
    let control = FakeControl::default();
    let ctx = Ctx::new(client, Settings::default(), Arc::new(control.clone()));
    World { server, link, control, ctx: Arc::new(Ctx { clock: Clock::manual(1_000_000), ..(*ctx).clone() }) }
}

impl World {
    fn parent(&self) -> Router {
        serde_json::from_value(self.server.get(CRD, NS, "edge").expect("there")).expect("a Router")
    }

    async fn pass(&self) {
        reconcile::<Routers>(by_name(&self.parent()), self.ctx.clone()).await.expect("a pass");
    }

    fn condition(&self, type_: &str) -> (String, String) {
        let status = self.parent().status.expect("a status");
        let found = status.conditions.into_iter().find(|c| c.type_ == type_).expect(type_);
        (found.status, found.reason)
    }

    fn runs(&self, name: &str) {
        self.server.change("deployments.apps", NS, name, |object| {
            let count = object["spec"]["replicas"].clone();
            object["status"] = json!({"replicas": count, "readyReplicas": count, "updatedReplicas": count,
                "availableReplicas": count, "observedGeneration": object["metadata"]["generation"]});
        });
    }

    fn group(&self) -> Option<Value> {
        let shown = self.control.with(|state| state.declared.get("routergroups", "edge")).pop()?;
        Some(serde_json::from_str::<Value>(&shown).expect("JSON")["spec"].clone())
    }

    async fn delete<K: crate::apply::Object>(&self, name: &str) {
        crate::apply::api::<K>(&self.ctx, NS).delete(name, &Default::default()).await.expect("deleted");
    }

    /// Returns `resp_tls` in the configuration of the proxies.
    fn resp_tls(&self) -> Option<bool> {
        let object = self.server.get("deployments.apps", NS, "edge-proxy").expect("there");
        let source = &object["spec"]["template"]["spec"]["volumes"][0]["projected"]["sources"][0];
        let map = self.server.get("configmaps", NS, source["configMap"]["name"].as_str().expect("a name"));
        let text = map.expect("there")["data"]["config.toml"].as_str().expect("a text").to_owned();
        toml::from_str::<toml::Table>(&text).expect("TOML").get("resp_tls").and_then(toml::Value::as_bool)
    }

    fn image_of(&self, name: &str) -> String {
        let found = self.server.get("deployments.apps", NS, name).expect("there");
        found["spec"]["template"]["spec"]["containers"][0]["image"].as_str().unwrap_or_default().into()
    }
}

#[tokio::test]
async fn a_router_comes_up_with_the_image_of_its_control_plane_and_then_is_still() {
    let world = world(Some(json!({})), json!({"proxy": {"replicas": 3}}));
    world.pass().await;
    assert_eq!(world.image_of("edge-routing"), "undb:7");
    assert_eq!(world.condition("Ready").0, "False");
    world.runs("edge-routing");
    world.runs("edge-proxy");
    world.pass().await;
    assert_eq!(world.condition("Ready"), ("True".into(), "Reconciled".into()));
    let status = world.parent().status.expect("a status");
    assert_eq!((status.ready_replicas, status.proxy_ready_replicas), (5, 3));
    assert_eq!(status.endpoint.as_deref(), Some("edge-proxy.ns.svc:6379"));
    assert!(
        world.parent().metadata.finalizers.is_none() && world.control.with(|state| state.calls.is_empty())
    );
    world.link.clear();
    world.pass().await;
    assert_eq!(world.link.writes(), Vec::<String>::new());
}

#[tokio::test]
async fn routers_and_proxies_keep_their_routes_in_a_volume_and_leave_a_lost_node() {
    let world = world(Some(json!({})), json!({}));
    world.pass().await;
    for (name, setting) in [("edge-routing", "last_good_file"), ("edge-proxy", "cache_dir")] {
        let object = world.server.get("deployments.apps", NS, name).expect("there");
        let pod = &object["spec"]["template"]["spec"];
        let has = |list: &Value, item: Value| list.as_array().is_some_and(|list| list.contains(&item));
        assert!(has(&pod["volumes"], json!({"name": "data", "emptyDir": {}})), "{pod}");
        assert!(has(
            &pod["containers"][0]["volumeMounts"],
            json!({"name": "data", "mountPath": "/var/lib/undb"})
        ));
        assert!(pod["tolerations"].is_null(), "{pod}");
        let map = pod["volumes"][0]["projected"]["sources"][0]["configMap"]["name"].as_str().expect("a name");
        let map = world.server.get("configmaps", NS, map).expect("there");
        let text = map["data"]["config.toml"].as_str().expect("a text");
        assert!(text.contains(&format!("{setting} = \"/var/lib/undb/")), "{text}");
    }
}

#[tokio::test]
async fn a_new_image_reaches_routing_before_proxies() {
    let world = world(Some(json!({})), json!({}));
    world.pass().await;
    world.runs("edge-routing");
    world.runs("edge-proxy");
    world.server.change(CRD, NS, "edge", |object| object["spec"]["image"] = json!("undb:8"));
    world.pass().await;
    assert_eq!(
        (world.image_of("edge-routing"), world.image_of("edge-proxy")),
        ("undb:8".into(), "undb:7".into())
    );
    world.runs("edge-routing");
    world.pass().await;
    assert_eq!(world.image_of("edge-proxy"), "undb:8");
}

#[tokio::test]
async fn without_its_control_plane_it_waits_and_says_so() {
    let world = world(None, json!({}));
    assert!(reconcile::<Routers>(by_name(&world.parent()), world.ctx.clone()).await.is_err());
    assert_eq!(world.condition("Ready"), ("False".into(), "DependencyNotFound".into()));
    assert_eq!(world.condition("Stalled").0, "False");
}

#[tokio::test]
async fn tls_towards_clients_needs_certificates() {
    let world = world(Some(json!({"tls": {"enabled": false}})), json!({"proxy": {"tls": {"enabled": true}}}));
    world.pass().await;
    assert_eq!(world.condition("Stalled"), ("True".into(), "InvalidSpec".into()));
}

#[tokio::test]
async fn new_proxies_require_tls_if_there_are_certificates_and_keep_that_without_their_status() {
    for has_tls in [true, false] {
        let world = world(Some(json!({"tls": {"enabled": has_tls}})), json!({}));
        for _ in 0..2 {
            world.pass().await;
            assert_eq!(world.resp_tls(), Some(has_tls));
            assert_eq!(world.parent().status.expect("a status").proxy_tls, Some(has_tls));
            world.server.change(CRD, NS, "edge", |object| object["status"] = Value::Null);
        }
        let routing = world.server.get("deployments.apps", NS, "edge-routing").expect("there");
        assert_eq!(routing.to_string().contains("UNDB_ALLOW_PLAINTEXT"), !has_tls);
    }
}

#[tokio::test]
async fn plaintext_proxies_of_an_earlier_operator_neither_restart_nor_get_tls() {
    let world = world(Some(json!({})), json!({"proxy": {"tls": {"enabled": false}}}));
    world.pass().await;
    // An earlier operator wrote neither the variable nor the setting, and its status has no mode.
    world.server.change("deployments.apps", NS, "edge-proxy", |object| {
        let env = object["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut().expect("a list");
        env.retain(|variable| variable["name"] != "UNDB_ALLOW_PLAINTEXT");
    });
    world.runs("edge-routing");
    world.pass().await;
    assert_eq!(world.resp_tls(), None);
    world.server.change(CRD, NS, "edge", |object| {
        (object["spec"], object["status"]) = (json!({}), json!({"image": "undb:7"}));
    });
    let template = || world.server.get("deployments.apps", NS, "edge-proxy").expect("there")["spec"].clone();
    let before = template();
    world.pass().await;
    assert_eq!((template(), world.parent().status.expect("a status").proxy_tls), (before, Some(false)));

    // A new image would require TLS by default, so the setting arrives with it. New graph proxies have no clients yet.
    world.server.change(CRD, NS, "edge", |object| object["spec"] = json!({"image": "undb:8", "graph": {}}));
    for _ in 0..3 {
        world.pass().await;
        world.runs("edge-routing");
    }
    assert_eq!((world.image_of("edge-proxy").as_str(), world.resp_tls()), ("undb:8", Some(false)));
    assert_eq!(world.parent().status.expect("a status").graph_tls, Some(true));
}

#[tokio::test]
async fn graph_proxies_come_and_go_with_their_field_and_change_nothing_else() {
    const KINDS: [&str; 5] = [
        "deployments.apps",
        "services",
        "configmaps",
        "poddisruptionbudgets.policy",
        "networkpolicies.networking.k8s.io",
    ];
    let world = world(Some(json!({})), json!({}));
    world.pass().await;
    world.runs("edge-routing");
    world.runs("edge-proxy");
    let objects = |kind| {
        world.server.names(kind, NS).into_iter().map(|name| world.server.get(kind, NS, &name)).collect()
    };
    let before: [Vec<Option<Value>>; 5] = KINDS.map(objects);

    let graph = json!({"replicas": 3, "tables": ["social"], "tls": {"enabled": true}});
    world.server.change(CRD, NS, "edge", |object| object["spec"]["graph"] = graph);
    world.pass().await;
    assert_eq!(world.condition("Ready").0, "False");
    world.runs("edge-graph");
    world.pass().await;
    let status = world.parent().status.expect("a status");
    assert_eq!((status.ready_replicas, status.graph_ready_replicas), (7, Some(3)));
    assert_eq!(status.graph_endpoint.as_deref(), Some("edge-graph.ns.svc:7687"));
    let pods = world.server.get("deployments.apps", NS, "edge-graph").expect("there").to_string();
    assert!(pods.contains(r#"["run","graph","#) && !pods.contains("admin-token"), "{pods}");
    for (with, without) in KINDS.map(objects).iter().zip(&before) {
        assert!(with.len() == without.len() + 1 && without.iter().all(|object| with.contains(object)));
    }

    world.server.change(CRD, NS, "edge", |object| object["spec"] = json!({}));
    world.pass().await;
    assert_eq!(KINDS.map(objects), before);
    assert_eq!(world.parent().status.expect("a status").graph_endpoint, None);
}

#[tokio::test]
async fn a_graph_that_never_had_pods_leaves_no_service_and_takes_nothing_that_only_has_its_name() {
    const POLICIES: &str = "networkpolicies.networking.k8s.io";
    let world = world(Some(json!({})), json!({"graph": {"serviceType": "LoadBalancer"}}));
    world.pass().await;
    world.delete::<k8s_openapi::api::apps::v1::Deployment>("edge-graph").await;
    world
        .server
        .change(POLICIES, NS, "edge-graph", |object| object["metadata"]["ownerReferences"] = json!([]));
    world.server.change(CRD, NS, "edge", |object| object["spec"] = json!({}));
    world.pass().await;
    assert_eq!(world.server.get("services", NS, "edge-graph"), None);
    assert!(world.server.get(POLICIES, NS, "edge-graph").is_some());
}

async fn serving_a_tenant() -> World {
    let spec = json!({"tenants": ["shop"], "limits": {"connections": 50}, "graceSeconds": 7});
    let world = world(Some(json!({"tls": {"enabled": false}})), spec);
    world.pass().await;
    assert_eq!(world.group(), None, "nobody is sent where nobody answers");
    world.runs("edge-routing-group");
    world.pass().await;
    world
}

#[tokio::test]
async fn tenants_get_routing_that_the_service_of_everybody_leaves_out() {
    let world = serving_a_tenant().await;
    let group = json!({"routers": ["edge-routing-group.ns.svc:7392"], "proxies": ["edge-proxy.ns.svc:6379"],
        "tenants": ["shop"], "limits": {"connections": 50}, "graceSeconds": 7});
    assert_eq!((world.group(), world.condition("TenantsServed").0), (Some(group), "True".to_owned()));
    let pods = world.server.get("deployments.apps", NS, "edge-routing-group").expect("there");
    let has = |(key, value): (&String, &Value)| pods["spec"]["template"]["metadata"]["labels"][key] == *value;
    let own = world.server.get("services", NS, "edge-routing-group").expect("there");
    assert!(own["spec"]["selector"].as_object().expect("labels").iter().all(has));
    let of_all = json!(crate::workload::names::routing_of_control_plane("undb"));
    assert!(!of_all.as_object().expect("labels").iter().all(has));

    world.runs("edge-proxy");
    world.control.with(|state| state.down = true);
    assert!(reconcile::<Routers>(by_name(&world.parent()), world.ctx.clone()).await.is_err());
    assert_eq!([world.condition("Ready").0, world.condition("TenantsServed").0], ["True", "Unknown"]);
}

#[tokio::test]
async fn routing_of_tenants_waits_for_its_name_in_the_certificate() {
    let world = world(Some(json!({})), json!({"tenants": ["shop"]}));
    assert!(reconcile::<Routers>(by_name(&world.parent()), world.ctx.clone()).await.is_err());
    assert_eq!(world.server.names("deployments.apps", NS), Vec::<String>::new());
}

#[tokio::test]
async fn pods_of_a_deleted_router_stay_until_its_tenants_are_sent_on() {
    let world = serving_a_tenant().await;
    world.delete::<Router>("edge").await;
    for _ in 0..2 {
        world.pass().await;
    }
    assert_eq!((world.group(), world.server.names("deployments.apps", NS).len()), (None, 2));
    world.ctx.clock.advance(Duration::from_secs(40));
    world.pass().await;
    assert_eq!(
        (world.server.get(CRD, NS, "edge"), world.server.names("deployments.apps", NS).len()),
        (None, 0)
    );
}

#[tokio::test]
async fn a_router_of_tenants_does_not_wait_for_a_control_plane_that_is_gone() {
    let world = serving_a_tenant().await;
    world.delete::<undb_crd::ControlPlane>("undb").await;
    world.delete::<Router>("edge").await;
    world.pass().await;
    assert_eq!(world.server.get(CRD, NS, "edge"), None);
}

#[tokio::test]
async fn a_router_without_proxies_is_not_ready() {
    let world = world(Some(json!({})), json!({}));
    world.pass().await;
    world.server.change("deployments.apps", NS, "edge-proxy", |object| object["spec"]["replicas"] = json!(0));
    for name in ["edge-routing", "edge-proxy"] {
        world.runs(name);
    }
    world.pass().await;
    assert_eq!(world.condition("Ready"), ("False".into(), "Progressing".into()));
}

#[tokio::test]
async fn a_new_restart_annotation_changes_the_pods_of_routing_and_then_of_the_proxies() {
    let world = world(Some(json!({})), json!({}));
    let template =
        |name| world.server.get("deployments.apps", NS, name).expect("there")["spec"]["template"].clone();
    world.pass().await;
    let old = ["edge-routing", "edge-proxy"].map(template);
    world.server.change(CRD, NS, "edge", |router| {
        router["metadata"]["annotations"] = json!({"undb.io/restartedAt": "now"});
    });
    world.pass().await;
    assert!(template("edge-routing") != old[0] && template("edge-proxy") == old[1]);
    world.runs("edge-routing");
    world.pass().await;
    assert_ne!(template("edge-proxy"), old[1]);
}

#[tokio::test]
async fn a_router_takes_the_image_of_an_upgrade_when_its_turn_comes() {
    let world = world(Some(json!({})), json!({}));
    world.pass().await;
    for (due, image) in [("StoreCluster", "undb:7"), ("Router", "undb:8")] {
        world.server.change("controlplanes.undb.io", NS, "undb", |parent| {
            parent["status"] = json!({"image": "undb:8", "upgrade": {"image": "undb:8", "dueKinds": [due]}});
        });
        world.pass().await;
        assert_eq!(world.image_of("edge-routing"), image);
    }
}

#[tokio::test]
async fn proxies_get_a_liveness_probe_requests_their_zone_and_ipv6_by_default() {
    let mut world = world(Some(json!({})), json!({}));
    let mut ctx = Ctx::clone(&world.ctx);
    ctx.settings.platform.has_ipv6 = true;
    world.ctx = Arc::new(ctx);
    let pod = world.proxy_template().await["spec"].clone();
    let container = &pod["containers"][0];
    assert!(
        container["livenessProbe"].is_object() && container["resources"]["requests"]["cpu"] == "50m",
        "{pod}"
    );
    let map = pod["volumes"][0]["projected"]["sources"][0]["configMap"]["name"].as_str().expect("a name");
    let text = world.server.get("configmaps", NS, map).expect("there")["data"].to_string();
    assert!(text.contains("${POD_ZONE}") && text.contains("[::]:"), "{text}");
    assert!(container["env"].to_string().contains("metadata.annotations['undb.io/zone']"), "{pod}");
}

impl World {
    /// Lets both Deployments become ready, and returns the Pod template of the proxies.
    async fn proxy_template(&self) -> Value {
        for _ in 0..3 {
            self.pass().await;
            self.runs("edge-routing");
            self.runs("edge-proxy");
        }
        self.server.get("deployments.apps", NS, "edge-proxy").expect("there")["spec"]["template"].clone()
    }
}

#[tokio::test]
async fn a_shutdown_delay_extends_the_grace_period_and_its_default_restarts_nothing() {
    let world = world(Some(json!({})), json!({}));
    let before = world.proxy_template().await;
    let with = async |spec: Value| {
        world.server.change(CRD, NS, "edge", |object| object["spec"] = spec);
        world.proxy_template().await
    };
    let times = |template: &Value| {
        let pod = &template["spec"];
        json!([
            pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"],
            pod["terminationGracePeriodSeconds"]
        ])
    };
    assert_eq!(times(&before), json!([3, 40]));
    assert_eq!(with(json!({"proxy": {"shutdownDelaySeconds": 3}})).await, before);
    let proxy = json!({"shutdownDelaySeconds": 150});
    assert_eq!(
        times(&with(json!({"proxy": proxy, "graph": {"shutdownDelaySeconds": 60}})).await),
        json!([150, 187])
    );
    for (name, expected) in [("edge-routing", [3, 40]), ("edge-graph", [60, 97])] {
        let found = world.server.get("deployments.apps", NS, name).expect("there");
        assert_eq!(times(&found["spec"]["template"]), json!(expected));
    }
    for (own, expected) in [(60, 187), (300, 300)] {
        let spec = json!({"proxy": proxy, "podTemplate": {"spec": {"terminationGracePeriodSeconds": own}}});
        assert_eq!(times(&with(spec).await), json!([150, expected]));
    }
}

#[tokio::test]
async fn a_proxy_that_was_scheduled_without_the_webhook_gets_its_zone() {
    let world = world(Some(json!({})), json!({}));
    let mut pod = world.proxy_template().await;
    let map =
        pod["spec"]["volumes"][0]["projected"]["sources"][0]["configMap"]["name"].as_str().expect("a name");
    let text = world.server.get("configmaps", NS, map).expect("there")["data"].to_string();
    assert!(text.contains("zone_file"), "{text}");
    let metadata = json!({"name": "n", "labels": {"topology.kubernetes.io/zone": "west"}});
    world.server.put("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
    (pod["apiVersion"], pod["kind"], pod["spec"]["nodeName"]) = (json!("v1"), json!("Pod"), json!("n"));
    (pod["metadata"]["name"], pod["metadata"]["namespace"]) = (json!("late"), json!(NS));
    world.server.put("pods", pod);
    world.pass().await;
    let pod = world.server.get("pods", NS, "late").expect("there");
    assert_eq!(pod["metadata"]["annotations"]["undb.io/zone"], "west");
}

#[tokio::test]
async fn existing_proxies_get_the_zone_file_only_with_their_next_restart() {
    use crate::workload::Role;
    let world = world(Some(json!({})), json!({}));
    let control_plane = world.server.get("controlplanes.undb.io", NS, "undb").expect("there");
    let control_plane = serde_json::from_value(control_plane).expect("a ControlPlane");
    let earlier = super::build::resolve(&world.parent(), &control_plane, "").expect("resolved");
    let config =
        crate::config::config_map(&earlier.instance, Role::Proxy, &earlier.config(Role::Proxy), None);
    let name = config.metadata.name.expect("a name");
    let made =
        json!(super::build::pods(&world.parent(), &earlier, Role::Proxy, &name).expect("a Deployment"));
    assert!(!made.to_string().contains("downwardAPI"));
    world.server.put("deployments.apps", made.clone());
    assert_eq!(world.proxy_template().await, made["spec"]["template"]);
    world.server.change(CRD, NS, "edge", |object| object["spec"]["image"] = json!("undb:8"));
    assert!(world.proxy_template().await.to_string().contains("downwardAPI"));
}
