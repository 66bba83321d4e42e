//! Stores with more volumes than one.

use super::*;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

const CLAIMS: &str = "persistentvolumeclaims";

async fn started_with(storage: Value) -> (World, Operator) {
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
