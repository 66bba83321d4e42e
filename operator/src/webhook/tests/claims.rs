//! Evictions of Pods whose volume claim is being deleted.

use super::*;

fn with_deleted_claim() -> World {
    let world = world();
    let metadata =
        json!({"name": "data-main-0", "namespace": NS, "deletionTimestamp": "2026-01-01T00:00:00Z"});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata});
    world.server.put("persistentvolumeclaims", claim);
    world.server.change("pods", NS, POD, |pod| {
        pod["spec"]["volumes"] =
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data-main-0"}}]);
    });
    world
}

async fn assert_refused(world: &World) {
    let answer = ask(world, json!({})).await;
    assert_eq!(answer["status"]["code"], 429, "{answer}");
    let message = answer["status"]["message"].as_str().expect("a message");
    assert!(message.contains("data-main-0 is being deleted"), "{message}");
    assert!(!is_open(world) && world.control.with(|control| control.calls.is_empty()));
}

#[tokio::test]
async fn no_store_or_member_is_evicted_while_its_claim_is_being_deleted() {
    for (component, phase) in [("store", "Running"), ("store", "Failed"), ("meta", "Running")] {
        let world = with_deleted_claim();
        world.server.change("pods", NS, POD, |pod| {
            pod["metadata"]["labels"]["undb.io/component"] = json!(component);
            pod["status"]["phase"] = json!(phase);
        });
        assert_refused(&world).await;
    }
}

#[tokio::test]
async fn an_offline_store_with_a_deleted_claim_is_evicted_once_it_is_empty() {
    let world = with_deleted_claim();
    let report = |shards: Option<u32>| {
        let store = json!({
            "apiVersion": "undb.io/v1alpha1", "kind": "Store", "metadata": {"name": POD, "namespace": NS},
            "spec": {"storeCluster": "main", "ordinal": 0, "offline": true}, "status": {"shards": shards},
        });
        world.server.put("stores.undb.io", store);
    };
    for shards in [Some(1), None] {
        report(shards);
        assert_refused(&world).await;
    }
    report(Some(0));
    let safe = granted(true, v1::DisruptionPhase::SafeToStop, 0);
    world.control.with(|control| control.disruptions.extend([safe.clone(), safe]));
    let answer = ask(&world, json!({})).await;
    assert_eq!(answer["allowed"], true, "{answer}");
}
