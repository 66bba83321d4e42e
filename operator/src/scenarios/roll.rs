//! Rolls and scale-ins that meet a store in a bad moment, and changes that must not become a roll.

use super::*;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;

/// Seconds in which a pass has come round many times.
const LONG: usize = 90;

#[tokio::test(start_paused = true)]
async fn what_needs_no_restart_restarts_nobody() {
    let (mut world, operator) = World::started().await;
    let before = world.pod_uids();
    let toleration = json!([{"key": "dedicated", "operator": "Exists", "effect": "NoSchedule"}]);
    let changes = [
        ("podTemplate", json!({"metadata": {"labels": {"example.com/team": "a"}}})),
        ("podTemplate", json!({"metadata": {"annotations": {"prometheus.io/scrape": "true"}}})),
        ("podTemplate", json!({"spec": {"tolerations": toleration, "priorityClassName": "high"}})),
        (
            "podTemplate",
            json!({"spec": {"nodeSelector": {"disk": "ssd"}, "terminationGracePeriodSeconds": 90}}),
        ),
        ("disruptionPolicy", json!({"evictionWebhook": "Off"})),
        ("replacementPolicy", json!({"mode": "Manual"})),
        ("persistentVolumeClaimRetentionPolicy", json!({"whenScaled": "Delete"})),
    ];
    for (field, value) in changes {
        world.change_spec(|spec| spec[field] = value.clone());
        for _ in 0..LONG {
            world.tick().await;
        }
        assert_eq!(world.pod_uids(), before, "{field}: {value}");
        assert!(world.is_settled(3, "undb:1"), "{field}: {value}");
    }
    assert_eq!(operator.evictions(), 0);
    // It would have seen a restart.
    world.change_spec(|spec| spec["resources"] = json!({"requests": {"cpu": "2"}}));
    world.until("rolled", |w| w.is_settled(3, "undb:1") && w.pod_uids() != before).await;
    assert_eq!(operator.evictions(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_next_store_waits_until_others_have_heard_of_the_last_one() {
    let (mut world, operator) = World::started().await;
    world.gate.state.lock().is_return_unnoticed = true;
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    world.until("the first eviction", |_| operator.evictions() == 1).await;
    // Its Pod is ready again within seconds, and says so.
    for _ in 0..LONG {
        world.tick().await;
        world.check();
    }
    assert_eq!(operator.evictions(), 1);
    world.gate.state.lock().is_return_unnoticed = false;
    world.until("rolled", |w| w.is_settled(3, "undb:2")).await;
    assert_eq!(operator.evictions(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_leaves_while_it_still_starts_goes_as_an_empty_one() {
    let (mut world, _operator) = World::started().await;
    world.stuck.push("main-3".into());
    world.change_spec(|spec| spec["replicas"] = json!(4));
    world.until("a fourth Pod", |w| w.pod_uids().contains_key("main-3")).await;
    let others =
        |w: &World| w.pod_uids().into_iter().filter(|(name, _)| name != "main-3").collect::<Vec<_>>();
    let before = others(&world);
    for _ in 0..LONG {
        world.tick().await;
    }
    world.change_spec(|spec| spec["replicas"] = json!(3));
    world.until("three again", |w| w.is_settled(3, "undb:1")).await;
    assert_eq!(others(&world), before);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_leaves_while_it_catches_up_gives_its_data_away_first() {
    let (mut world, operator) = World::started().await;
    world.gate.state.lock().is_return_unnoticed = true;
    world.change_spec(|spec| spec["replicas"] = json!(4));
    world.until("a fourth store", |w| w.gate.state.lock().stores.len() == 4).await;
    world.change_spec(|spec| spec["replicas"] = json!(3));
    let mut restarts = std::collections::BTreeSet::new();
    for _ in 0..LONG {
        world.tick().await;
        restarts.extend(world.pod_uids().remove("main-3"));
    }
    assert!(restarts.len() <= 1, "a restart loop: {restarts:?}");
    world.gate.state.lock().is_return_unnoticed = false;
    // A removal of a store with replicas would be a violation of the gate's.
    world.until("three again", |w| w.is_settled(3, "undb:1")).await;
    assert!(operator.evictions() <= 1);
}

/// The gate waits for the repair of the shards that the dead one had, and their repair for the lease.
#[tokio::test(start_paused = true)]
async fn a_roll_gives_its_lease_back_when_another_store_dies_for_good() {
    let (mut world, _operator) = World::started().await;
    world.gate.state.lock().are_leaders_stuck = true;
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    world.until("one drains", |w| !w.gate.state.lock().leases.is_empty()).await;
    let leased = world.gate.state.lock().leases[0].stores[0];
    let name = {
        let state = world.gate.state.lock();
        let (_, other) = state.stores.iter().find(|(id, _)| **id != leased).expect("another store");
        other.address.split('.').next().unwrap_or_default().to_owned()
    };
    world.server.change("pods", NS, &name, |pod| {
        pod["status"]["conditions"] = json!([{"type": "Ready", "status": "False"}]);
    });
    let is_free = |w: &World| !w.gate.state.lock().leases.iter().any(|lease| lease.stores.contains(&leased));
    world.until("given back", is_free).await;
    // The dead one is outdated too, and mended by its restart.
    world.gate.state.lock().are_leaders_stuck = false;
    world.until("rolled", |w| w.is_settled(3, "undb:2")).await;
}

#[tokio::test(start_paused = true)]
async fn two_budgets_over_one_pod_are_told_before_its_leaders_leave() {
    let (mut world, operator) = World::started().await;
    let budget = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "everybody", "namespace": NS},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app.kubernetes.io/name": "undb"}}},
    });
    world.server.put(PDBS, budget);
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    for _ in 0..LONG {
        world.tick().await;
        assert!(world.gate.state.lock().leases.is_empty(), "leaders leave for nothing");
    }
    assert_eq!(operator.evictions(), 0);
    let stalled = world.condition("Stalled");
    let message = stalled["message"].as_str().unwrap_or_default();
    assert!(stalled["reason"] == "TwoBudgets" && message.contains("delete everybody"), "{stalled}");
    let budgets: kube::Api<PodDisruptionBudget> = kube::Api::namespaced(world.server.client(NS).0, NS);
    budgets.delete("everybody", &Default::default()).await.expect("deleted");
    world.until("rolled", |w| w.is_settled(3, "undb:2")).await;
}

/// It came while a store was draining: the lease goes back, and the leaders with it.
#[tokio::test(start_paused = true)]
async fn a_second_budget_that_comes_during_a_drain_calls_it_off() {
    let (mut world, operator) = World::started().await;
    world.gate.state.lock().are_leaders_stuck = true;
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    world.until("one drains", |w| !w.gate.state.lock().leases.is_empty()).await;
    let budget = json!({
        "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "everybody", "namespace": NS},
        "spec": {"maxUnavailable": 1, "selector": {}},
    });
    world.server.put(PDBS, budget);
    world.until("called off", |w| w.gate.state.lock().leases.is_empty()).await;
    assert_eq!(operator.evictions(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_restart_on_request_stops_each_store_once_and_warns_of_nothing() {
    let (mut world, operator) = World::started().await;
    let before = world.pod_uids();
    world.server.change(CLUSTER, NS, "main", |cluster| {
        cluster["metadata"]["annotations"] = json!({"undb.io/restartedAt": "2027-01-15T08:00:00Z"});
    });
    world.until("restarted", |w| operator.evictions() == 3 && w.is_settled(3, "undb:1")).await;
    assert!(world.pod_uids().iter().all(|(name, uid)| before[name] != *uid));
    for replicas in [4, 3] {
        world.change_spec(|spec| spec["replicas"] = json!(replicas));
        world.until("scaled", |w| w.is_settled(replicas, "undb:1")).await;
    }
    assert_eq!(operator.evictions(), 4);
    assert_eq!(world.warnings(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_roll_that_waits_for_long_warns_once() {
    let (mut world, _operator) = World::started().await;
    world.gate.state.lock().is_return_unnoticed = true;
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    world.until("blocked", |w| w.condition("DisruptionBlocked")["status"] == "True").await;
    world.gate.state.lock().is_return_unnoticed = false;
    world.until("rolled", |w| w.is_settled(3, "undb:2")).await;
    assert_eq!(world.warnings(), ["DisruptionBlocked"]);
    assert_eq!(world.condition("DisruptionBlocked")["status"], "False");
}

#[tokio::test(start_paused = true)]
async fn stores_get_a_space_amplification_cap_only_when_it_is_set_and_by_a_rolling_update() {
    let (mut world, operator) = World::started().await;
    let cap = |world: &World| world.config_of("main-0")["engine"]["space_amplification_max"].as_f64();
    assert_eq!(cap(&world), None);
    world.change_spec(|spec| spec["engine"] = json!({"spaceAmplificationMax": 2}));
    world.until("rolled", |w| operator.evictions() == 3 && w.is_settled(3, "undb:1")).await;
    assert_eq!(cap(&world), Some(2.0));
}
