//! Two stores on one node.

use super::*;
use v1::DisruptionPhase::{Draining, SafeToStop};

/// `main-0` (store 7) and `main-1` (8) on the node `n`, `main-2` (6) on another; the holder of the first two together.
fn two_on_a_node(is_cordoned: bool) -> (World, String) {
    let world = world();
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "spec": {"unschedulable": is_cordoned}});
    world.server.put("nodes", node);
    for (name, store_id) in [("main-1", 8), ("main-2", 6)] {
        world.server.put("pods", pod(NS, name, &store_labels(), true));
        let store = v1::StoreRecord { store_id, address: ADDRESS.replace(POD, name), ..Default::default() };
        world
            .control
            .with(|c| c.status.stores.push(v1::StoreStatus { store: Some(store), ..Default::default() }));
    }
    for (name, node) in [(POD, "n"), ("main-1", "n"), ("main-2", "other")] {
        world.server.change("pods", NS, name, |pod| pod["spec"]["nodeName"] = json!(node));
    }
    let pods = [POD, "main-1"].map(|name| world.server.get("pods", NS, name).expect("the Pod"));
    let holder =
        crate::gate::Holder::of_evictions(pods.iter().filter_map(|pod| pod["metadata"]["uid"].as_str()));
    (world, holder.to_string())
}

/// Of each question for a lease, its stores.
async fn asked_for(world: &World, answers: Vec<v1::DisruptionResponse>) -> Vec<String> {
    world.control.with(|c| c.disruptions.extend(answers));
    assert_eq!(ask(world, json!({})).await["allowed"], false);
    let stores =
        |line: &String| Some(line.strip_prefix("acquire Restart ")?.split_once(" eviction/")?.0.to_owned());
    world.control.with(|c| c.calls.iter().filter_map(stores).collect())
}

fn drains() -> Vec<v1::DisruptionResponse> {
    vec![granted(true, Draining, 4), granted(false, Draining, 4)]
}

#[tokio::test]
async fn a_drain_asks_for_all_stores_of_its_node_and_an_eviction_for_one() {
    assert_eq!(asked_for(&two_on_a_node(true).0, drains()).await, ["[7, 8]"]);
    assert_eq!(asked_for(&two_on_a_node(false).0, drains()).await, ["[7]"]);
}

#[tokio::test]
async fn stores_that_may_not_go_together_go_one_by_one_unless_another_drain_is_in_the_way() {
    assert_eq!(
        asked_for(&two_on_a_node(true).0, [vec![blocked()], drains()].concat()).await,
        ["[7, 8]", "[7]"]
    );
    let mut by_another = blocked();
    by_another.blocking[0].reason = "UnderLease".into();
    assert_eq!(asked_for(&two_on_a_node(true).0, vec![by_another]).await, ["[7, 8]"]);
}

#[tokio::test]
async fn the_second_store_goes_under_the_lease_that_the_first_has_asked_for() {
    let (world, holder) = two_on_a_node(true);
    world.control.with(|c| {
        c.leases = vec![v1::DisruptionLease { stores: vec![7, 8], ..lease(SafeToStop, &holder) }];
        c.disruptions.push_back(granted(true, SafeToStop, 0));
    });
    assert_eq!(ask(&world, json!({})).await["allowed"], true);
    assert!(is_open(&world));
    assert!(!world.control.with(|c| c.calls.iter().any(|line| line.starts_with("acquire"))));
}
