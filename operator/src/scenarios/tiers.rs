//! Stores with more volumes than one.

use super::*;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";

pub(super) async fn started_with(storage: Value) -> (World, Operator) {
    let mut world = World::new();
    world.change_spec(|spec| spec["storage"] = storage);
    let operator = world.operator();
    world.until("started", |w| w.is_settled(3, "undb:1")).await;
    (world, operator)
}

impl World {
    fn spec_of(&self, resource: &str, name: &str) -> Value {
        self.server.get(resource, NS, name).expect("it is there")["spec"].clone()
    }

    /// The volume on which the first store finds what a setting of its configuration names.
    fn volume_behind(&self, setting: &str) -> Value {
        let maps = self.server.with(|c| c.all(&Key::new("configmaps", NS, "")));
        let config: Value =
            toml::from_str(maps[0].1["data"]["config.toml"].as_str().expect("text")).expect("TOML");
        let path = std::path::Path::new(config["storage"][setting].as_str().expect("set"));
        let pod = self.spec_of("pods", "main-0");
        let (list, at) =
            if setting == "device" { ("volumeDevices", "devicePath") } else { ("volumeMounts", "mountPath") };
        let mut mounts = pod["containers"][0][list].as_array().expect("a list").iter();
        let mount =
            mounts.find(|mount| path.starts_with(mount[at].as_str().expect("a path"))).expect("mounted");
        pod["volumes"]
            .as_array()
            .expect("a list")
            .iter()
            .find(|v| v["name"] == mount["name"])
            .expect("a volume")
            .clone()
    }

    fn claim_behind(&self, setting: &str) -> Value {
        self.spec_of(
            CLAIMS,
            self.volume_behind(setting)["persistentVolumeClaim"]["claimName"].as_str().expect("a claim"),
        )
    }
}

#[tokio::test(start_paused = true)]
async fn the_claims_of_tiers_are_made_kept_and_deleted_with_that_of_the_data() {
    let (mut world, _operator) =
        started_with(json!({"log": {"size": "1Gi", "class": "fast"}, "values": {"size": "1Ti"}})).await;
    assert_eq!(world.claim_behind("log")["storageClassName"], "fast");
    assert_eq!(world.claim_behind("values")["resources"]["requests"]["storage"], "1Ti");
    let claims = kube::Api::<PersistentVolumeClaim>::namespaced(world.server.client(NS).0, NS);
    claims.delete("log-main-1", &Default::default()).await.expect("deleted");
    world.until("made again", |w| w.server.names(CLAIMS, NS).len() == 9).await;

    let owned = |w: &World| {
        let all = w.server.with(|c| c.all(&Key::new(CLAIMS, NS, "")));
        all.iter().filter(|(_, claim)| claim["metadata"]["ownerReferences"][0]["name"] == "main").count()
    };
    for (policy, owned_then) in [("Retain", 0), ("Delete", 12)] {
        let both = json!({"whenScaled": policy, "whenDeleted": policy});
        world.change_spec(|spec| spec["persistentVolumeClaimRetentionPolicy"] = both);
        for replicas in [4, 3] {
            world.change_spec(|spec| spec["replicas"] = json!(replicas));
            world.until("scaled", |w| w.is_settled(replicas, "undb:1")).await;
        }
        // The three of the store that left first stay.
        assert_eq!((world.server.names(CLAIMS, NS).len(), owned(&world)), (12, owned_then), "{policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_device_is_a_block_volume_and_another_cache_is_a_roll() {
    let (mut world, operator) =
        started_with(json!({"device": {"size": "1Ti"}, "cache": {"size": "8Gi", "class": "fast"}})).await;
    assert_eq!(world.claim_behind("device")["volumeMode"], "Block");
    assert_eq!(world.spec_of(CLAIMS, "data-main-0")["volumeMode"], Value::Null);
    assert_eq!(
        world.volume_behind("cache")["ephemeral"]["volumeClaimTemplate"]["spec"]["storageClassName"],
        "fast"
    );
    world.change_spec(|spec| spec["storage"]["cache"] = json!({"size": "1Gi", "inMemory": true}));
    world.until("rolled", |w| operator.evictions() == 3 && w.is_settled(3, "undb:1")).await;
    assert_eq!(world.volume_behind("cache")["emptyDir"], json!({"medium": "Memory", "sizeLimit": "1Gi"}));
}

impl World {
    /// Binds every claim, or completes its expansion, as a storage driver would.
    pub(super) fn provision(&self) {
        for name in self.server.names(CLAIMS, NS) {
            self.server.change(CLAIMS, NS, &name, |claim| {
                claim["spec"]["volumeName"] = json!(format!("pv-{name}"));
                claim["status"] =
                    json!({"phase": "Bound", "capacity": claim["spec"]["resources"]["requests"]});
            });
        }
    }

    pub(super) fn config_of(&self, store: &str) -> Value {
        let pod = serde_json::from_value(self.server.get("pods", NS, store).expect("a Pod")).expect("a Pod");
        let name = crate::store_cluster::build::config_maps_of(&pod).remove(0);
        let map = self.server.get("configmaps", NS, &name).expect("its ConfigMap");
        toml::from_str(map["data"]["config.toml"].as_str().expect("text")).expect("TOML")
    }

    fn grow_by_hand(&self, claim: &str, size: &str) {
        self.server
            .change(CLAIMS, NS, claim, |c| c["spec"]["resources"]["requests"]["storage"] = json!(size));
        self.provision();
    }

    pub(super) async fn idle(&mut self) {
        for _ in 0..40 {
            self.tick().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_with_limits_restarts_once_after_all_its_volumes_have_grown() {
    let (mut world, operator) = started_with(json!({"size": "1Gi", "log": {"size": "1Gi"}})).await;
    world.provision();
    world.change_spec(|spec| spec["storage"] = json!({"size": "2Gi", "log": {"size": "3Gi"}}));
    world.idle().await;
    world.server.change(CLAIMS, NS, "data-main-0", |c| c["status"]["capacity"]["storage"] = json!("2Gi"));
    world.idle().await;
    assert_eq!(
        (operator.evictions(), &world.condition("Progressing")["reason"]),
        (0, &json!("ExpandingVolumes"))
    );
    world.provision();
    world.until("restarted", |w| operator.evictions() == 3 && w.is_settled(3, "undb:1")).await;
    world.idle().await;
    let config = world.config_of("main-0");
    assert_eq!(config["capacity_bytes"], 2_u64 << 30);
    assert_eq!(config["storage"]["log_bytes"], 3_u64 << 30);
    assert_eq!((operator.evictions(), world.server.names("configmaps", NS).len()), (3, 1));
    assert_eq!(world.condition("VolumesReady")["status"], "True");
}

#[tokio::test(start_paused = true)]
async fn a_claim_that_was_grown_by_hand_gives_its_store_room() {
    let (mut world, operator) = started_with(json!({"size": "1Gi"})).await;
    world.grow_by_hand("data-main-1", "5Gi");
    world.until("restarted", |w| operator.evictions() == 1 && w.is_settled(3, "undb:1")).await;
    world.idle().await;
    let capacities = ["main-0", "main-1"].map(|store| world.config_of(store)["capacity_bytes"].as_u64());
    assert_eq!((capacities, operator.evictions()), ([Some(1 << 30), Some(5 << 30)], 1));
}

#[tokio::test(start_paused = true)]
async fn pods_of_an_earlier_release_restart_only_when_the_spec_grows() {
    let (mut world, earlier) = started_with(json!({"size": "1Gi"})).await;
    drop(earlier);
    world.server.change(CLUSTER, NS, "main", |c| c["status"]["initialVolumeBytes"] = json!({}));
    let settings =
        json!({"engine": undb_spec::EngineSpec::default(), "capacity": 1 << 30, "control_plane": "undb"});
    let restart = crate::workload::Restart {
        image: "undb:1",
        resources: None,
        pod_template: None,
        tls: false,
        settings,
    };
    let hash = crate::workload::restart_hash(&restart);
    for pod in world.server.names("pods", NS) {
        world.server.change("pods", NS, &pod, |pod| {
            pod["metadata"]["annotations"] = json!({"undb.io/template-hash": hash, "undb.io/zone": "z"});
        });
    }
    world.grow_by_hand("data-main-1", "5Gi");
    let operator = world.operator();
    world.idle().await;
    assert_eq!(operator.evictions(), 0);
    world.change_spec(|spec| spec["storage"]["size"] = json!("2Gi"));
    world.idle().await;
    world.provision();
    world.until("restarted", |w| operator.evictions() == 3 && w.is_settled(3, "undb:1")).await;
    assert_eq!(world.config_of("main-1")["capacity_bytes"], 5_u64 << 30);
}
