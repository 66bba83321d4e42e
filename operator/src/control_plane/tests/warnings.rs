//! The warnings that the operator adds to the health verdict.

use super::{NS, World, world};
use serde_json::{Value, json};

fn put_node(world: &World, name: &str, zone: &str) {
    let metadata = json!({"name": name, "labels": {"topology.kubernetes.io/zone": zone}});
    world.server.put("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}));
}

/// Runs a pass, and returns the warnings that it applied, if any. The verdict then shows them.
async fn reported(world: &World) -> Option<Vec<String>> {
    world.pass().await;
    let calls = world.control.with(|state| std::mem::take(&mut state.calls));
    let applied = calls.iter().find(|call| call.contains("PlatformReport"))?.strip_prefix("apply ")?;
    let object: Value = serde_json::from_str(applied).expect("JSON");
    let warnings: Vec<String> = serde_json::from_value(object["warnings"].clone()).expect("lines");
    world.control.with(|state| state.status.warnings.clone_from(&warnings));
    Some(warnings)
}

#[tokio::test]
async fn a_majority_in_one_of_several_zones_and_a_deleted_claim_are_warnings_of_the_verdict() {
    let world = world(json!({}));
    world.control.with(|state| state.status.version = "1".into());
    world.pass().await;
    world.everything_runs();
    for name in ["undb-meta-0", "undb-meta-1", "undb-meta-2"] {
        put_node(&world, name, "a");
        world.server.change("pods", NS, name, |pod| pod["spec"]["nodeName"] = json!(name));
    }
    assert_eq!(reported(&world).await, None, "there is no other zone");

    put_node(&world, "spare", "b");
    let warnings = reported(&world).await.expect("a report");
    assert!(matches!(&warnings[..], [only] if only.contains("zone a runs a majority")), "{warnings:?}");
    assert_eq!(reported(&world).await, None, "the verdict has it already");
    assert_eq!(world.condition("Degraded"), ("False".into(), "HasWarnings".into()));

    for (name, zone) in [("undb-meta-1", "b"), ("undb-meta-2", "c")] {
        world.server.change("nodes", "", name, |node| {
            node["metadata"]["labels"]["topology.kubernetes.io/zone"] = json!(zone);
        });
    }
    assert_eq!(reported(&world).await, Some(Vec::new()));

    let cluster = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster",
        "metadata": {"name": "main", "namespace": NS}, "spec": {}});
    world.server.put("storeclusters.undb.io", cluster);
    world.server.change("storeclusters.undb.io", NS, "main", |cluster| {
        cluster["status"] = json!({"conditions": [{"type": "VolumesReady", "reason": "ClaimDeleting"}]});
    });
    let warnings = reported(&world).await.expect("a report");
    assert!(matches!(&warnings[..], [only] if only.contains("claim of StoreCluster main")), "{warnings:?}");
}
