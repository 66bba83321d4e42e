//! The planner of a ControlPlane comes and goes without affecting the other parts.

use super::{CRD, NS, World, world};
use serde_json::json;

const KINDS: [&str; 5] = [
    "deployments.apps",
    "services",
    "networkpolicies.networking.k8s.io",
    "configmaps",
    "poddisruptionbudgets.policy",
];

/// Returns the number of the planner's objects of each of `KINDS`.
fn objects(world: &World) -> [usize; 5] {
    KINDS.map(|kind| {
        world.server.names(kind, NS).iter().filter(|name| name.starts_with("undb-planner")).count()
    })
}

async fn running(spec: serde_json::Value) -> World {
    let world = world(spec);
    world.pass().await;
    world.everything_runs();
    world.pass().await;
    world
}

fn has_certificate(world: &World) -> bool {
    let secret = serde_json::from_value(world.server.get("secrets", NS, "undb-tls").expect("there"))
        .expect("a Secret");
    crate::certs::covers(&secret, "undb-planner.ns.svc")
}

#[tokio::test]
async fn a_planner_is_added_and_removed_without_restarting_anything_or_affecting_readiness() {
    let world = running(json!({"networkPolicy": {"console": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}})).await;
    assert_eq!((objects(&world), has_certificate(&world)), ([0; 5], false));
    world.link.clear();
    world.server.change(CRD, NS, "undb", |object| object["spec"]["planner"] = json!({}));
    world.pass().await;
    assert_eq!((objects(&world), has_certificate(&world)), ([1, 1, 1, 1, 0], true));
    let writes = world.link.writes();
    assert!(
        !writes.iter().any(|line| ["statefulsets", "undb-access"].iter().any(|part| line.contains(part))),
        "{writes:?}"
    );
    let policy = world.server.get(KINDS[2], NS, "undb-planner").expect("there");
    let rule = &policy["spec"]["ingress"][0];
    assert!(rule["ports"][0]["port"] == 7383 && rule["from"].to_string().contains("10.0.0.0/8"), "{rule}");

    let labels = world.server.get(KINDS[0], NS, "undb-planner").expect("there")["spec"]["template"]["metadata"]["labels"].clone();
    let mut pod =
        crate::testing::pod(NS, "undb-planner-x", &serde_json::from_value(labels).expect("labels"), false);
    pod["status"]["containerStatuses"] = json!([{"name": "undb", "image": "undb:1", "imageID": "", "ready": false,
        "restartCount": 9, "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]);
    world.server.put("pods", pod);
    world.link.clear();
    world.pass().await;
    assert_eq!(world.link.writes(), Vec::<String>::new());
    assert_eq!(world.condition("Ready"), ("True".into(), "Reconciled".into()));

    world.server.change(CRD, NS, "undb", |object| object["spec"] = json!({}));
    world.pass().await;
    assert_eq!(objects(&world), [0; 5]);
}

#[tokio::test]
async fn the_planner_gets_a_new_image_last() {
    let world = running(json!({"planner": {}})).await;
    world.set_image("undb:2");
    let image = |name| world.image_of(KINDS[0], name);
    for _ in 0..10 {
        let has_access_rolled = image("undb-access") == "undb:2";
        world.pass().await;
        assert_eq!(image("undb-planner") == "undb:2", has_access_rolled);
        world.everything_runs();
    }
    assert_eq!(image("undb-planner"), "undb:2");
}

#[tokio::test]
async fn a_service_of_somebody_else_with_the_planners_name_stays_and_stalls_nothing() {
    let world = running(json!({})).await;
    let theirs =
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "undb-planner", "namespace": NS}});
    world.server.put("services", theirs);
    for spec in [json!({"planner": {}}), json!({})] {
        world.server.change(CRD, NS, "undb", |object| object["spec"] = spec.clone());
        world.pass().await;
        assert_eq!(objects(&world), [0, 1, 0, 0, 0]);
        assert_eq!(world.condition("Ready"), ("True".into(), "Reconciled".into()));
    }
}
