//! The volumes of a store: their claims, where its Pod has them, and what its configuration says of them. Pure.
//!
//! `data`, `log`, `values` and `device` are claims NAME-STORE, which come and go together. The cache comes and goes with the Pod.

use crate::workload::{CONTAINER, DATA_VOLUME};
use k8s_openapi::api::core::v1::{
    EmptyDirVolumeSource, EphemeralVolumeSource, PersistentVolumeClaimSpec, PersistentVolumeClaimTemplate,
    PersistentVolumeClaimVolumeSource, PodSpec, Volume, VolumeDevice, VolumeMount,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use undb_spec::{ByteSize, CacheTierSpec, StorageSpec};

const SIZE_DEFAULT: ByteSize = ByteSize(10 << 30);
pub const DEVICE: &str = "device";
const DEVICE_PATH: &str = "/dev/undb";
const CACHE: &str = "cache";

/// Bytes by the name of a volume: `data`, `log`, `values` or `device`.
pub type Sizes = BTreeMap<String, u64>;

/// The sizes that a spec states.
pub fn sizes(storage: &StorageSpec) -> Sizes {
    let tiers = storage.tiers().map(|(name, tier)| (name, tier.size));
    let all = storage.size.map(|size| (DATA_VOLUME, size)).into_iter().chain(tiers);
    all.map(|(name, size)| (name.to_owned(), size.bytes())).collect()
}

/// The spec with `limits` as its sizes. To a store, a size that is missing or 0 means the whole file system.
pub fn limited_to(storage: &StorageSpec, limits: &Sizes) -> StorageSpec {
    let limit = |volume: &str| limits.get(volume).copied().map(ByteSize);
    let mut limited = StorageSpec { size: limit(DATA_VOLUME), ..storage.clone() };
    for (name, tier) in [("log", &mut limited.log), ("values", &mut limited.values)] {
        if let Some(tier) = tier {
            tier.size = limit(name).unwrap_or(ByteSize(0));
        }
    }
    limited
}

/// The claims that a store needs, by name.
pub fn claims(storage: &StorageSpec, store: &str) -> Vec<(String, PersistentVolumeClaimSpec)> {
    let data = (DATA_VOLUME, storage.size.unwrap_or(SIZE_DEFAULT), &storage.class);
    let tiers = storage.tiers().map(|(name, tier)| (name, tier.size, &tier.class));
    let all = [data].into_iter().chain(tiers);
    all.map(|(name, size, class)| (claim_name(name, store), claim(name, size, class.clone()))).collect()
}

/// A copy of a claim has its labels too, and is not ours to delete.
pub fn is_claim_of(claim: &str, store: &str) -> bool {
    [DATA_VOLUME].iter().chain(&StorageSpec::TIERS).any(|name| claim == claim_name(name, store))
}

/// Gives a Pod, which has its data volume, the others.
pub fn add_to(spec: &mut PodSpec, storage: &StorageSpec, store: &str) {
    let claimed = storage.tiers().map(|(tier, _)| {
        let source =
            PersistentVolumeClaimVolumeSource { claim_name: claim_name(tier, store), read_only: None };
        (tier, Volume { persistent_volume_claim: Some(source), ..Volume::default() })
    });
    let Some(container) = spec.containers.iter_mut().find(|c| c.name == CONTAINER) else { return };
    for (tier, volume) in claimed.chain(storage.cache.iter().map(|cache| (CACHE, cache_volume(cache)))) {
        // Templates of users may well have a volume `log` or `cache`.
        let name = format!("undb-{tier}");
        spec.volumes.get_or_insert_default().push(Volume { name: name.clone(), ..volume });
        if tier == DEVICE {
            container.volume_devices = Some(vec![VolumeDevice { name, device_path: DEVICE_PATH.into() }]);
        } else {
            let mount = VolumeMount { name, mount_path: mount_path(tier), ..VolumeMount::default() };
            container.volume_mounts.get_or_insert_default().push(mount);
        }
    }
}

/// The table `storage` of a store's configuration; none: it has only its data volume.
pub fn settings(storage: &StorageSpec) -> Option<Value> {
    let sizes = storage.tiers().map(|(name, tier)| (name, tier.size));
    let mut table = Map::new();
    for (tier, size) in sizes.chain(storage.cache.iter().map(|cache| (CACHE, cache.size))) {
        if tier == DEVICE {
            // Without a size: with one, a device that is not there would be made as a file, in the container's memory.
            table.insert(tier.into(), json!(DEVICE_PATH));
            continue;
        }
        // The kubelet evicts a Pod whose volume in memory is over its size, and asks no gate.
        let bytes = if tier == CACHE { size.bytes() / 10 * 9 } else { size.bytes() };
        table.insert(tier.into(), json!(format!("{}/store", mount_path(tier))));
        table.insert(format!("{tier}_bytes"), json!(bytes));
    }
    (!table.is_empty()).then_some(Value::Object(table))
}

fn claim_name(volume: &str, store: &str) -> String {
    format!("{volume}-{store}")
}

fn mount_path(tier: &str) -> String {
    format!("/var/lib/undb-{tier}")
}

fn claim(volume: &str, size: ByteSize, class: Option<String>) -> PersistentVolumeClaimSpec {
    let requests = BTreeMap::from([("storage".to_owned(), Quantity(size.to_string()))]);
    PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".into()]),
        storage_class_name: class,
        volume_mode: (volume == DEVICE).then(|| "Block".into()),
        resources: Some(VolumeResourceRequirements { requests: Some(requests), limits: None }),
        ..PersistentVolumeClaimSpec::default()
    }
}

fn cache_volume(cache: &CacheTierSpec) -> Volume {
    if cache.in_memory {
        let source = EmptyDirVolumeSource {
            medium: Some("Memory".into()),
            size_limit: Some(Quantity(cache.size.to_string())),
        };
        return Volume { empty_dir: Some(source), ..Volume::default() };
    }
    let template =
        PersistentVolumeClaimTemplate { metadata: None, spec: claim(CACHE, cache.size, cache.class.clone()) };
    Volume {
        ephemeral: Some(EphemeralVolumeSource { volume_claim_template: Some(template) }),
        ..Volume::default()
    }
}
