//! Volume sizes that are mistyped, and expansions that do not complete.

use super::tiers::{CLAIMS, started_with};
use super::*;

impl World {
    fn requests(&self) -> Vec<Value> {
        let claims = self.server.with(|c| c.all(&Key::new(CLAIMS, NS, "")));
        claims.iter().map(|(_, claim)| claim["spec"]["resources"]["requests"]["storage"].clone()).collect()
    }

    fn smallest(&self) -> Value {
        self.server.get(CLUSTER, NS, "main").expect("it exists")["status"]["smallestVolumeSizes"].clone()
    }

    async fn resize(&mut self, size: &str) {
        self.change_spec(|spec| spec["storage"]["size"] = json!(size));
        self.idle().await;
    }

    fn report_on_all_claims(&self, field: &str, value: &Value) {
        for name in self.server.names(CLAIMS, NS) {
            self.server.change(CLAIMS, NS, &name, |claim| claim["status"][field] = value.clone());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_size_that_the_driver_refuses_can_be_withdrawn_or_corrected() {
    let (mut world, operator) = started_with(json!({"size": "1Gi"})).await;
    world.provision();
    world.resize("100Ti").await;
    world
        .report_on_all_claims("allocatedResourceStatuses", &json!({"storage": "ControllerResizeInfeasible"}));
    world.idle().await;
    assert_eq!(world.condition("Stalled")["reason"], "VolumeExpansionFailed");
    assert_eq!(world.condition("Progressing")["reason"], "VolumeExpansionFailed");
    assert_eq!(world.smallest(), json!({"data": "1Gi"}));

    world.resize("1Gi").await;
    assert_eq!(world.condition("Stalled")["status"], "False");
    assert_eq!(world.condition("VolumesReady")["status"], "True");
    world.resize("100Gi").await;
    assert_eq!((world.requests(), operator.evictions()), (vec![json!("100Gi"); 3], 0));
}

#[tokio::test(start_paused = true)]
async fn unbound_claims_and_their_pods_are_recreated_with_the_corrected_size() {
    let mut world = World::new();
    world.stuck = ["main-0", "main-1", "main-2"].map(String::from).into();
    world.change_spec(|spec| spec["storage"] = json!({"size": "100Ti"}));
    let _operator = world.operator();
    world.idle().await;
    assert_eq!(world.smallest(), json!({"data": "0"}));
    world.resize("100Gi").await;
    assert_eq!(world.requests(), vec![json!("100Gi"); 3]);
    for store in &world.stuck {
        assert_eq!(world.config_of(store)["capacity_bytes"], 100_u64 << 30);
    }
}

#[tokio::test(start_paused = true)]
async fn an_expansion_that_does_not_complete_stalls_with_a_remedy() {
    let (mut world, _operator) = started_with(json!({"size": "1Gi"})).await;
    world.provision();
    world.resize("2Gi").await;
    let since = crate::conditions::time(world.clock.now_ms());
    world.report_on_all_claims(
        "conditions",
        &json!([{"type": "Resizing", "status": "True", "lastTransitionTime": since}]),
    );
    world.idle().await;
    assert_eq!(world.condition("Stalled")["status"], "False");
    world.clock.advance(Duration::from_secs(600));
    world.idle().await;
    let stalled = world.condition("Stalled");
    assert_eq!(stalled["reason"], "VolumeExpansionFailed");
    assert!(stalled["message"].to_string().contains("spec.offline"), "{stalled}");
    assert!(stalled["message"].to_string().contains("withdraw the size"), "{stalled}");
    world.provision();
    world.until("no longer stalled", |w| w.condition("Stalled")["status"] == "False").await;
}
