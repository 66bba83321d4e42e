//! Objects that have lost their owner through an orphaning deletion or a restore.

use super::tiers::CLAIMS;
use super::*;
use k8s_openapi::api::core::v1::Service;

const STORES: &str = "stores.undb.io";
const CONTROL_PLANES: &str = "controlplanes.undb.io";

/// Three stores without an operator. Their image and their initial size no longer follow from the specs.
async fn with_history() -> World {
    let mut world = World::new();
    let set_image = |world: &World, image: &str| {
        world.server.change(CONTROL_PLANES, NS, "undb", |object| object["spec"]["image"] = json!(image));
    };
    set_image(&world, "undb:1");
    world.change_spec(|spec| {
        let retention = json!({"whenDeleted": "Delete"});
        *spec = json!({"replicas": 3, "storage": {"size": "1Gi"}, "persistentVolumeClaimRetentionPolicy": retention});
    });
    let _operator = world.operator();
    world.until("started", |w| w.is_settled(3, "undb:1")).await;
    set_image(&world, "undb:2");
    world.change_spec(|spec| spec["storage"]["size"] = json!("2Gi"));
    world.idle().await;
    world
}

impl World {
    fn uid(&self, resource: &str, name: &str) -> Value {
        self.server.get(resource, NS, name).expect("it exists")["metadata"]["uid"].clone()
    }

    fn owners(&self, resource: &str, name: &str) -> Vec<Value> {
        let object = self.server.get(resource, NS, name).expect("it exists");
        let owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        owners.map(|owner| owner["uid"].clone()).collect()
    }

    /// Returns the addresses of the stores that have a Pod but have not registered.
    pub(super) fn restore_everything(&self, keeps_owners: bool) -> Vec<String> {
        for resource in [CLUSTER, STORES, CLAIMS, PDBS, "pods", "configmaps", "services"] {
            self.server.restore(resource, NS, keeps_owners);
        }
        let mut unregistered = Vec::new();
        // The restored claims have the same data.
        for (address, (claim_uid, _)) in store_pods(&self.server, NS) {
            let mut gate = self.gate.state.lock();
            let store = gate.stores.values_mut().find(|store| store.address == address);
            match store {
                Some(store) => store.claim_uid = claim_uid,
                None => unregistered.push(address),
            }
        }
        unregistered
    }

    async fn assert_everything_is_adopted(&mut self) {
        let pods = self.pod_uids();
        let _operator = self.operator();
        self.idle().await;
        assert_eq!(self.pod_uids(), pods, "no store restarts");
        assert_eq!(self.server.names(STORES, NS), ["main-0", "main-1", "main-2"]);
        assert_eq!(self.condition("Progressing")["reason"], "Reconciled");
        for resource in [STORES, CLAIMS, "configmaps", "services"] {
            for name in self.server.names(resource, NS) {
                assert_eq!(self.owners(resource, &name), [self.uid(CLUSTER, "main")], "{resource} {name}");
            }
        }
        for resource in ["pods", PDBS] {
            for name in self.server.names(resource, NS) {
                assert_eq!(self.owners(resource, &name), [self.uid(STORES, &name)], "{resource} {name}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn orphaned_stores_are_adopted_without_a_restart() {
    let mut world = with_history().await;
    for resource in [STORES, CLAIMS, "configmaps", "services"] {
        for name in world.server.names(resource, NS) {
            world
                .server
                .change(resource, NS, &name, |object| object["metadata"]["ownerReferences"] = json!([]));
        }
    }
    world.server.restore(CLUSTER, NS, false);
    world.assert_everything_is_adopted().await;
}

#[tokio::test(start_paused = true)]
async fn restored_objects_are_adopted_without_a_restart() {
    for keeps_owners in [false, true] {
        let mut world = with_history().await;
        assert_eq!(world.restore_everything(keeps_owners), [""; 0], "every store has registered");
        world.assert_everything_is_adopted().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_being_deleted_or_has_another_owner_is_not_adopted() {
    let mut world = with_history().await;
    let old = world.uid(CLUSTER, "main");
    world.server.restore(CLUSTER, NS, false);
    world.server.change(STORES, NS, "main-0", |store| {
        store["metadata"]["finalizers"] = json!(["foregroundDeletion"]);
        store["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:01Z");
    });
    let set_owners = |world: &World, owners: Value| {
        world.server.change(STORES, NS, "main-1", |store| store["metadata"]["ownerReferences"] = owners);
    };
    set_owners(
        &world,
        json!([{"apiVersion": "example.com/v1", "kind": "Fleet", "name": "main", "uid": "theirs"}]),
    );
    let _operator = world.operator();
    world.idle().await;
    assert_eq!(
        (world.owners(STORES, "main-0"), world.owners(STORES, "main-1")),
        (vec![old], vec![json!("theirs")])
    );
    let stalled = world.condition("Stalled");
    assert!(stalled["message"].to_string().contains("Store main-1 belongs to Fleet main"), "{stalled}");
    assert_eq!(world.server.names(STORES, NS).len(), 3);

    set_owners(&world, json!([]));
    world.until("handed over", |w| w.owners(STORES, "main-1") == [w.uid(CLUSTER, "main")]).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_cluster_that_is_deleted_during_a_pass_adopts_nothing() {
    let world = with_history().await;
    let parent = serde_json::from_value(world.server.get(CLUSTER, NS, "main").expect("it exists"));
    let parent: undb_crd::StoreCluster = parent.expect("a StoreCluster");
    let (client, link) = world.server.client(NS);
    let ctx = Ctx::new(client, Settings::default(), world.gate.connector(&link));
    assert!(crate::adopt::can_adopt(&ctx, &parent).await.expect("an answer"));
    world.server.change(CLUSTER, NS, "main", |cluster| {
        cluster["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:01Z");
    });
    assert!(!crate::adopt::can_adopt(&ctx, &parent).await.expect("an answer"));

    world.server.change("services", NS, "main-stores", |service| {
        service["metadata"]["ownerReferences"] = json!([]);
    });
    let orphan = world.server.get("services", NS, "main-stores").expect("it exists");
    let orphan: Service = serde_json::from_value(orphan).expect("a Service");
    let owner = crate::apply::owner_reference(&parent).expect("a reference");
    assert!(crate::adopt::adopt(&ctx, &orphan, &owner).await.is_err_and(|error| error.is_conflict()));
    let mut wanted = orphan.clone();
    wanted.metadata.owner_references = Some(vec![owner]);
    assert!(crate::apply::keep(&ctx, wanted).await.is_err_and(|error| error.is_conflict()));
    assert!(world.owners("services", "main-stores").is_empty());
}
