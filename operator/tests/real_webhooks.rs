//! What a real API server does with the chart's webhooks, and with the rules that depend on a status.

use crate::api_server::{Namespace, NoControlPlane, apply, eventually};
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::ResourceExt;
use kube::api::{EvictParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};
use std::time::Duration;
use undb_crd::{ControlPlane, Router, Store, StoreCluster};
use undb_operator::ctx::Ctx;
use undb_operator::router::Routers;
use undb_operator::store_cluster::StoreClusters;
use undb_operator::webhook::{self, Identity, certificate};

/// Returns a webhook of the chart for one namespace. Of `{{ if }}` and `{{ else }}`, it has the first branch.
fn from_chart(name: &str, ns: &Namespace, client_config: &Value) -> Value {
    let template = include_str!("../../charts/undb/templates/webhook.yaml");
    let (_, rest) = template.split_once(&format!("  - name: {name}\n")).expect("the chart has it");
    let mut is_skipped = false;
    let lines = rest.lines().take_while(|line| line.starts_with("    ")).filter(|line| {
        is_skipped = line.contains("{{- else") || is_skipped && !line.contains("{{- end");
        !is_skipped && !line.contains("{{")
    });
    let mut webhook: Value = serde_yaml::from_str(&Vec::from_iter(lines).join("\n")).expect("YAML");
    webhook["name"] = json!(name);
    webhook["clientConfig"] = client_config.clone();
    webhook["namespaceSelector"] = json!({"matchLabels": {"kubernetes.io/metadata.name": ns.name}});
    webhook
}

/// Serves the webhook until the test ends, and returns how the API server reaches it.
async fn serve(ns: &Namespace) -> Value {
    let now = k8s_openapi::jiff::Timestamp::now();
    let material = certificate::issue(&["127.0.0.1".into()], None, now).expect("a certificate");
    let identity = Identity::default();
    identity.load(&material).expect("loaded");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}/evict/{}", listener.local_addr().expect("an address"), material.caller);
    let router = webhook::router(ns.ctx(NoControlPlane), identity.clone());
    tokio::spawn(webhook::serve(listener, identity, router, undb_runtime::Shutdown::new(Duration::ZERO)));
    json!({"url": url, "caBundle": ByteString(material.ca_pem.into_bytes())})
}

#[tokio::test]
async fn a_wrong_setting_is_refused_when_it_is_applied() {
    let Some(ns) = Namespace::new("webhook-settings").await else { return };
    let webhooks = [from_chart("settings.undb.io", &ns, &serve(&ns).await)];
    let configuration = json!({"metadata": {"name": ns.name}, "webhooks": webhooks});
    apply(&ns.all::<ValidatingWebhookConfiguration>(), configuration).await.expect("accepted");
    let with = |name: String, settings: Value| json!({"metadata": {"name": name}, "spec": {"access": {"settings": settings}}});
    let mut tries = 0;
    let refusal = eventually("the setting is refused", async || {
        tries += 1;
        apply(&ns.api::<ControlPlane>(), with(format!("a{tries}"), json!({"ticket_seconds": 1}))).await.err()
    });
    let refusal = refusal.await.to_string();
    assert!(refusal.contains("spec.access.settings.ticket_seconds: is 1, but must be"), "{refusal}");
    let accepted = ns.apply::<ControlPlane>(with("undb".into(), json!({"ticket_seconds": 60}))).await;
    assert_eq!(accepted.spec.access.settings.0["ticket_seconds"], 60);
}

#[tokio::test]
async fn a_proxy_gets_its_zone_together_with_its_node() {
    let Some(ns) = Namespace::new("webhook-zone").await else { return };
    let webhooks = [from_chart("zone.undb.io", &ns, &serve(&ns).await)];
    let configuration = json!({"metadata": {"name": ns.name}, "webhooks": webhooks});
    apply(&ns.all::<MutatingWebhookConfiguration>(), configuration).await.expect("accepted");
    let metadata = json!({"name": ns.name, "labels": {"topology.kubernetes.io/zone": "west"}});
    apply(&ns.all::<Node>(), json!({"metadata": metadata, "spec": {"unschedulable": true}}))
        .await
        .expect("a Node");
    let mut tries = 0;
    let zone = eventually("a proxy has a zone", async || {
        tries += 1;
        let name = format!("undb-proxy-abc-{tries:05}");
        let metadata = json!({"name": name, "labels": {"undb.io/component": "proxy"}});
        let spec = json!({"schedulerName": "this-test", "containers": [{"name": "undb", "image": "a"}]});
        ns.apply::<Pod>(json!({"metadata": metadata, "spec": spec})).await;
        let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"name": ns.name}});
        let (pods, params) = (ns.api::<Pod>(), Default::default());
        pods.create_subresource::<_, Value>("binding", &name, &params, &binding).await.expect("bound");
        pods.get(&name).await.ok()?.annotations().get("undb.io/zone").cloned()
    });
    assert_eq!(zone.await, "west");
    ns.all::<Node>().delete(&ns.name, &Default::default()).await.expect("deleted");
}

#[tokio::test]
async fn budgets_are_permissive_only_while_the_webhook_fails_closed() {
    let Some(ns) = Namespace::new("webhook-budgets").await else { return };
    let mut ctx = Ctx::clone(&ns.ctx(NoControlPlane));
    ns.apply::<ControlPlane>(json!({"metadata": {"name": "undb"}, "spec": {"tls": {"enabled": false}}}))
        .await;
    ns.apply::<StoreCluster>(json!({"metadata": {"name": "main"}, "spec": {"replicas": 1}})).await;
    let pass = async |ctx: &Ctx| {
        Box::pin(ns.reconcile::<StoreClusters>(&std::sync::Arc::new(ctx.clone()), "main")).await;
    };
    let pods = ns.api::<Pod>();
    let running = Patch::Merge(
        json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}),
    );
    let before = eventually("the store runs", async || {
        pass(&ctx).await;
        pods.patch_status("main-0", &PatchParams::default(), &running).await.ok()
    })
    .await;
    ctx.settings.platform.has_permissive_budgets = true;
    let allows = async |disruptions: i32| {
        pass(&ctx).await;
        let status = json!(ns.api::<PodDisruptionBudget>().get("main-0").await.ok()?.status);
        let counts = ["expectedPods", "currentHealthy", "desiredHealthy", "disruptionsAllowed"];
        (counts.map(|name| status[name].clone()) == [1, 1, 1 - disruptions, disruptions]).then_some(())
    };
    let label = async || {
        ns.api::<Store>().get("main-0").await.expect("a Store").labels().get("undb.io/protected-by").cloned()
    };
    eventually("the budget blocks", async || allows(0).await).await;

    // The Service does not exist, as if the operator were down.
    let service = json!({"service": {"name": "missing", "namespace": ns.name}});
    let webhooks = [from_chart("eviction.undb.io", &ns, &service)];
    let (name, configurations) =
        (format!("undb-eviction-{}", ns.name), ns.all::<ValidatingWebhookConfiguration>());
    apply(&configurations, json!({"metadata": {"name": name}, "webhooks": webhooks}))
        .await
        .expect("accepted");
    eventually("the budget allows a disruption", async || allows(1).await).await;
    assert_eq!(label().await.as_ref(), Some(&ns.name));
    let pod = pods.get("main-0").await.expect("a Pod");
    assert_eq!(pod.uid(), before.uid());
    assert_eq!(pod.annotations()["karpenter.sh/do-not-disrupt"], "true");
    let post_options = PostParams { dry_run: true, field_manager: None };
    let dry_run = EvictParams { delete_options: None, post_options };
    let refusal =
        eventually("the eviction is refused", async || pods.evict("main-0", &dry_run).await.err()).await;
    assert!(refusal.to_string().contains("failed calling webhook"), "{refusal}");

    configurations.delete(&name, &Default::default()).await.expect("deleted");
    eventually("the budget blocks again", async || allows(0).await).await;
    assert_eq!(label().await, None);
}

#[tokio::test]
async fn a_rollback_after_finalization_is_refused() {
    let Some(ns) = Namespace::new("finalized").await else { return };
    let with = |image: &str| json!({"metadata": {"name": "undb"}, "spec": {"databaseImage": image}});
    ns.apply::<ControlPlane>(with("undb:2")).await;
    let status = Patch::Merge(json!({"status": {"upgrade": {"retiredImages": ["undb:1"]}}}));
    ns.api::<ControlPlane>().patch_status("undb", &PatchParams::default(), &status).await.expect("written");
    let refusal = apply(&ns.api::<ControlPlane>(), with("undb:1")).await.expect_err("refused").to_string();
    assert!(refusal.contains("was finalized"), "{refusal}");
    ns.apply::<ControlPlane>(with("undb:3")).await;
}

#[tokio::test]
async fn a_service_takes_the_options_of_a_load_balancer_and_gives_them_up() {
    let Some(ns) = Namespace::new("service-options").await else { return };
    let ctx = ns.ctx(NoControlPlane);
    ns.apply::<ControlPlane>(json!({"metadata": {"name": "undb"}, "spec": {}})).await;
    let service = async |proxy: Value| {
        ns.apply::<Router>(json!({"metadata": {"name": "undb"}, "spec": {"proxy": proxy}})).await;
        // The proxies wait until the ControlPlane has added their name to the certificate.
        Box::pin(ns.reconcile::<undb_operator::control_plane::ControlPlanes>(&ctx, "undb")).await;
        Box::pin(ns.reconcile::<Routers>(&ctx, "undb")).await;
        json!(ns.api::<Service>().get("undb-proxy").await.expect("a Service").spec)
    };
    let options = json!({
        "loadBalancerSourceRanges": ["10.0.0.0/8"], "loadBalancerClass": "example.com/lb",
        "externalTrafficPolicy": "Local", "ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv4"],
    });
    let found = service(json!({"serviceType": "LoadBalancer", "service": options})).await;
    for (name, value) in options.as_object().expect("a map") {
        assert_eq!(found[name], *value, "{name}");
    }
    let found = service(json!({})).await;
    assert!(found["type"] == "ClusterIP" && found["loadBalancerSourceRanges"].is_null(), "{found}");
}
