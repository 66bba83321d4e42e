//! Upgrades by `spec.databaseImage`, pass by pass. The test plays the controllers of the StoreCluster and the Router.

use super::*;
use crate::control_plane::upgrade::{ROUTER, STORE_CLUSTER, due_image};

const STORES: &str = "storeclusters.undb.io";
const ROUTERS: &str = "routers.undb.io";

impl World {
    /// A database that runs `undb:1`.
    async fn with_database() -> Self {
        let world = world(json!({}));
        for (resource, kind) in [(STORES, STORE_CLUSTER), (ROUTERS, ROUTER)] {
            let status = json!({"image": "undb:1", "updatedReplicas": 3, "readyReplicas": 3});
            world.server.put(
                resource,
                json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": "a", "namespace": NS},
                    "spec": {"replicas": 3}, "status": status}),
            );
        }
        world.pass().await;
        world.everything_runs();
        world
    }

    fn images(&self) -> [(&'static str, String); 5] {
        let reported =
            |resource| self.server.get(resource, NS, "a").expect("there")["status"]["image"].to_string();
        [
            ("meta", self.image_of("statefulsets.apps", "undb-meta")),
            ("control", self.image_of("statefulsets.apps", "undb-control")),
            ("access", self.image_of("deployments.apps", "undb-access")),
            ("stores", reported(STORES)),
            ("routers", reported(ROUTERS)),
        ]
    }

    fn holds_level(&self) -> bool {
        json!(self.server.get("statefulsets.apps", NS, "undb-control"))
            .to_string()
            .contains("UNDB_HOLD_LEVEL")
    }

    fn upgrade(&self) -> undb_crd::UpgradeStatus {
        self.parent().status.and_then(|status| status.upgrade).expect("an upgrade")
    }

    /// Sets a field and lets everything settle. Returns the parts in the order in which their image changed.
    async fn set(&self, field: &str, image: &str) -> Vec<&'static str> {
        self.server.change(CRD, NS, "undb", |object| object["spec"][field] = json!(image));
        let mut order = Vec::new();
        for _ in 0..14 {
            let before = self.images();
            self.pass().await;
            self.everything_runs();
            for (resource, kind) in [(STORES, STORE_CLUSTER), (ROUTERS, ROUTER)] {
                if let Some(image) = due_image(&self.parent(), kind) {
                    self.server.change(resource, NS, "a", |object| object["status"]["image"] = json!(image));
                }
            }
            let changed = Vec::from_iter(self.images().into_iter().filter(|part| !before.contains(part)));
            assert!(changed.len() <= 1, "{changed:?} change together");
            order.extend(changed.into_iter().map(|(name, _)| name));
            let is_control_new = self.images()[1].1 != "undb:1";
            assert!(!is_control_new || self.holds_level() || !self.upgrade().retired_images.is_empty());
        }
        order
    }
}

#[tokio::test]
async fn an_upgrade_goes_role_by_role_and_a_rollback_goes_back() {
    let world = World::with_database().await;
    assert_eq!(world.set("databaseImage", "undb:1").await, [""; 0]);
    assert_eq!((world.upgrade().phase.as_str(), world.holds_level()), ("Complete", false));
    assert_eq!(
        world.set("databaseImage", "undb:2").await,
        ["meta", "control", "access", "stores", "routers"]
    );
    assert_eq!((world.upgrade().phase.as_str(), world.holds_level()), ("AwaitingFinalization", true));
    assert_eq!(
        world.set("databaseImage", "undb:1").await,
        ["routers", "stores", "meta", "control", "access"]
    );
    assert_eq!((world.upgrade().phase.as_str(), world.holds_level()), ("Complete", false));
}

#[tokio::test]
async fn finalizing_releases_the_level_and_ends_the_rollback() {
    let world = World::with_database().await;
    world.set("databaseImage", "undb:2").await;
    world.control.with(|state| state.status.level_wanted = undb_types::LEVEL);
    world.set("finalizedImage", "undb:2").await;
    assert_eq!((world.upgrade().phase.as_str(), world.holds_level()), ("Finalizing", false));
    world.control.with(|state| state.status.level = undb_types::LEVEL);
    world.pass().await;
    assert_eq!(world.upgrade().phase, "Complete");
    world.server.restore(CRD, NS, false);
    assert_eq!(world.set("databaseImage", "undb:1").await, [""; 0]);
    assert_eq!(world.condition("Stalled"), ("True".into(), "InvalidSpec".into()));
}

#[tokio::test]
async fn a_cluster_below_the_serving_level_is_not_rolled_but_continues_after_a_full_stop() {
    let world = World::with_database().await;
    world.control.with(|state| state.status.level = undb_types::MIN_SERVING_LEVEL - 1);
    let member_image = || {
        world.server.get("pods", NS, "undb-meta-0").expect("there")["spec"]["containers"][0]["image"].clone()
    };
    // Only the members' template changes, which restarts nothing.
    assert_eq!(world.set("databaseImage", "undb:2").await, ["meta"]);
    assert_eq!((member_image(), world.condition("Reconciling").1), (json!("undb:1"), "LevelTooLow".into()));
    let message = world.upgrade().message;
    assert!(message.contains("version 0.1.2") && message.contains("full stop"), "{message}");
    world.set("databaseImage", "undb:1").await;
    assert_eq!(world.upgrade().phase, "Complete");

    world.set("databaseImage", "undb:2").await;
    for member in 0..3 {
        let name = format!("undb-meta-{member}");
        world.server.change("pods", NS, &name, |pod| {
            pod["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        });
        world.server.with(|cluster| cluster.finish_pod(NS, &name));
    }
    world.everything_runs();
    assert_eq!(world.set("databaseImage", "undb:2").await, ["control", "access", "stores", "routers"]);
}

#[tokio::test]
async fn a_lost_status_neither_finalizes_nor_prevents_a_rollback() {
    let world = World::with_database().await;
    world.set("databaseImage", "undb:2").await;
    world.server.restore(CRD, NS, false);
    assert_eq!(world.set("databaseImage", "undb:2").await, [""; 0]);
    assert_eq!(world.upgrade().phase, "AwaitingFinalization");
    assert_eq!(world.set("databaseImage", "undb:1").await[0], "routers");
}

#[tokio::test]
async fn an_upgrade_waits_for_stores_that_are_not_ready_but_a_rollback_does_not() {
    let world = World::with_database().await;
    world.server.change(STORES, NS, "a", |cluster| cluster["status"]["readyReplicas"] = json!(2));
    world.server.change(CRD, NS, "undb", |object| object["spec"]["finalizedImage"] = json!("undb:2"));
    assert_eq!(world.set("databaseImage", "undb:2").await, ["meta", "control", "access", "stores"]);
    assert!(
        world.holds_level() && world.upgrade().message.contains("StoreCluster a has 3 updated and 2 ready")
    );
    assert_eq!(world.set("databaseImage", "undb:1").await, ["stores", "meta", "control", "access"]);
}

#[tokio::test]
async fn an_upgrade_names_a_resource_that_has_its_own_image() {
    let world = World::with_database().await;
    world.set_image("undb:1");
    assert_eq!(world.set("databaseImage", "undb:2").await, [""; 0]);
    assert!(world.upgrade().message.contains("ControlPlane undb keeps undb:1 because of its spec.image"));
}

#[tokio::test]
async fn an_upgrade_waits_for_schedules_that_back_up_encrypted_tables_without_a_key() {
    const SCHEDULES: &str = "backupschedules.undb.io";
    let world = World::with_database().await;
    world
        .server
        .change(STORES, NS, "a", |cluster| cluster["spec"]["encryption"] = json!({"secretName": "keys"}));
    world.server.put(
        SCHEDULES,
        json!({"apiVersion": "undb.io/v1alpha1", "kind": "BackupSchedule", "metadata": {"name": "nightly", "namespace": NS},
            "spec": {"schedule": "@daily", "keep": {"last": 1}, "backup": {"to": {"claimName": "backups"}}}}),
    );
    assert_eq!(world.set("databaseImage", "undb:2").await, [""; 0]);
    assert_eq!(world.condition("Stalled").0, "True");
    assert!(json!(world.parent().status).to_string().contains("allowUnencrypted: nightly"));
    world.server.change(SCHEDULES, NS, "nightly", |schedule| {
        schedule["spec"]["backup"]["allowUnencrypted"] = json!(true)
    });
    assert_eq!(world.set("databaseImage", "undb:2").await.len(), 5);
}
