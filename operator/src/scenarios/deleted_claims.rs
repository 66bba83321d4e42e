//! Claims that are deleted while their store runs.

use super::tiers::CLAIMS;
use super::*;

impl World {
    /// Deletes a claim, which Kubernetes keeps while a Pod uses it.
    fn delete_protected(&self, claim: &str) {
        self.server.change(CLAIMS, NS, claim, |claim| {
            claim["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
            claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:01Z");
        });
    }

    fn assert_claim_is_named(&self, type_: &str, status: &str) {
        let condition = self.condition(type_);
        assert_eq!((&condition["status"], &condition["reason"]), (&json!(status), &json!("ClaimDeleting")));
        assert!(condition["message"].to_string().contains("data-main-1"), "{condition}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_whose_claim_is_being_deleted_is_restarted_only_by_an_administrator() {
    use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
    let (mut world, operator) = World::started().await;
    let pod = world.pod_uids()["main-1"].clone();
    world.delete_protected("data-main-1");
    world.change_spec(|spec| spec["image"] = json!("undb:2"));
    world.until("the other stores are updated", |_| operator.evictions() == 2).await;
    world.idle().await;
    assert_eq!((operator.evictions(), &world.pod_uids()["main-1"]), (2, &pod));
    world.assert_claim_is_named("VolumesReady", "False");
    world.assert_claim_is_named("Stalled", "True");
    assert!(world.warnings().contains(&"ClaimDeleting".to_owned()));
    assert!(world.condition("Stalled")["message"].to_string().contains("only copy"));

    world.server.change("pods", NS, "main-1", |pod| pod["status"]["phase"] = json!("Failed"));
    world.idle().await;
    assert_eq!(world.pod_uids()["main-1"], pod, "an ended Pod keeps the volume too");

    let client = world.server.client(NS).0;
    let pods = kube::Api::<Pod>::namespaced(client.clone(), NS);
    pods.delete("main-1", &Default::default()).await.expect("deleted");
    world.idle().await;
    assert_eq!((world.pod_uids().len(), &world.condition("Stalled")["status"]), (2, &json!("False")));
    let release = kube::api::Patch::Merge(json!({"metadata": {"finalizers": []}}));
    let claims = kube::Api::<PersistentVolumeClaim>::namespaced(client, NS);
    claims.patch("data-main-1", &Default::default(), &release).await.expect("released");
    world.until("the store has a new Pod", |w| w.pod_uids().contains_key("main-1")).await;
    assert_eq!(world.server.names(CLAIMS, NS).len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_store_whose_claim_is_being_deleted_can_be_drained_and_replaced() {
    let (mut world, _operator) = World::started().await;
    world.delete_protected("data-main-1");
    world.until("stalled", |w| w.condition("Stalled")["status"] == "True").await;
    world.server.change("stores.undb.io", NS, "main-1", |store| store["spec"]["offline"] = json!(true));
    world.until("replaced", |w| w.is_settled(3, "undb:1") && !w.pod_uids().contains_key("main-1")).await;
    world.idle().await;
    assert_eq!(world.condition("Stalled")["status"], "False");
}
