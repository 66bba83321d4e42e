//! What the operator reads of Nodes, and what it concludes when one fails.

use super::*;

fn node_calls(operator: &Operator) -> Vec<crate::testing::Call> {
    operator.link.calls().into_iter().filter(|call| call.target.key.plural == "nodes").collect()
}

#[tokio::test(start_paused = true)]
async fn nodes_are_listed_in_pages_and_only_for_new_stores() {
    let (mut world, operator) = World::started().await;
    for call in node_calls(&operator) {
        assert!(call.verb == Verb::Get || call.verb == Verb::List && call.query.contains_key("limit"));
    }
    operator.link.clear();
    for _ in 0..60 {
        world.tick().await;
    }
    assert_eq!(node_calls(&operator).len(), 0);
}

/// Loses the node of `main-1`, and returns once `main-3` has been created in its place.
async fn with_replacement() -> (World, Operator) {
    let (mut world, operator) = World::started().await;
    world.change_spec(|spec| spec["replacementPolicy"] = json!({"afterSeconds": 60}));
    world
        .server
        .change("persistentvolumeclaims", NS, "data-main-1", |c| c["spec"]["volumeName"] = json!("pv"));
    let since = crate::conditions::time(world.clock.now_ms());
    let down = json!({"type": "Ready", "status": "Unknown", "lastTransitionTime": since});
    world.server.change("nodes", "", "node-1", |node| node["status"]["conditions"] = json!([down]));
    let before = world.pod_uids();
    world.stuck.push("main-1".into());
    world.server.change("pods", NS, "main-1", |pod| pod["status"] = json!({"phase": "Failed"}));
    world
        .until("recreated", |w| w.pod_uids().get("main-1").is_some_and(|uid| *uid != before["main-1"]))
        .await;
    world.server.change("pods", NS, "main-1", |pod| {
        pod["status"]["conditions"] = json!([{"type": "PodScheduled", "status": "False"}]);
    });
    world.until("replaced", |w| w.server.get("stores.undb.io", NS, "main-3").is_some()).await;
    (world, operator)
}

#[tokio::test(start_paused = true)]
async fn a_store_whose_node_shut_down_with_its_local_volume_is_replaced() {
    with_replacement().await;
}

#[tokio::test(start_paused = true)]
async fn a_replacement_survives_a_restore_of_the_objects() {
    let (mut world, operator) = with_replacement().await;
    drop(operator);
    world.restore_everything(false);
    let _operator = world.operator();
    for _ in 0..120 {
        world.tick().await;
        for name in ["main-0", "main-2", "main-3"] {
            let store = world.server.get("stores.undb.io", NS, name).expect("a healthy store stays");
            assert_ne!(store["spec"]["offline"], true, "{name} is drained");
        }
        assert!(world.server.get("stores.undb.io", NS, "main-4").is_none(), "it is replaced twice");
    }
}
