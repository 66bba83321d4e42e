//! An operator that is older than the definitions, as during an upgrade and after one is taken back: the API
//! server gives it fields, with their defaults, and values that it does not know.

use super::*;

#[tokio::test(start_paused = true)]
async fn fields_of_a_newer_version_stop_nothing_and_restart_nobody() {
    let (mut world, operator) = World::started().await;
    let before = world.pod_uids();
    world.change_spec(|spec| {
        spec["tieringPolicy"] = json!({"mode": "Off"});
        spec["engine"] = json!({"type": "separated", "compaction": {"style": "lazy"}});
    });
    for _ in 0..60 {
        world.tick().await;
    }
    assert_eq!((world.pod_uids(), operator.evictions()), (before.clone(), 0));
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    world.until("rolled", |w| w.is_settled(3, "undb:2")).await;
    let cluster = world.server.get(CLUSTER, NS, "main").expect("the StoreCluster");
    assert_eq!(cluster["spec"]["tieringPolicy"]["mode"], "Off", "it is kept");
    let applied = world.gate.state.lock().applied.clone();
    let is_passed_on = applied.iter().any(|object| object.contains(r#""compaction":{"style":"lazy"}"#));
    assert!(is_passed_on, "a newer control plane knows it: {applied:?}");
}

#[tokio::test(start_paused = true)]
async fn an_object_that_an_older_operator_cannot_read_costs_no_other_object() {
    let mut world = World::new();
    let odd = json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster", "metadata": {"name": "odd", "namespace": NS},
        "spec": {"replicas": 3, "engine": {"type": "tiered"}},
    });
    world.server.put(CLUSTER, odd);
    let _operator = world.operator();
    world.until("started beside it", |w| w.is_settled(3, "undb:1")).await;
    let odd = world.server.get(CLUSTER, NS, "odd").expect("the other one");
    let conditions = odd["status"]["conditions"].as_array().cloned().unwrap_or_default();
    let stalled = conditions.iter().find(|c| c["type"] == "Stalled").cloned().unwrap_or_default();
    let message = stalled["message"].as_str().unwrap_or_default();
    assert!(stalled["status"] == "True" && message.contains("upgrade the operator"), "{odd:#}");
}
