//! StoreCluster: a class of stores. On Kubernetes it owns them; elsewhere it is what stores say they
//! belong to, and where tables are placed.

use crate::kubernetes::is_default;
use crate::{
    ByteSize, ControlPlaneRef, DisruptionPolicySpec, Manifest, PodTemplate, ReplacementPolicySpec,
    ResourcesSpec, TopologySpec, UpdateStrategySpec, VolumeRetentionSpec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The object.
pub type StoreCluster = Manifest<StoreClusterSpec>;

impl StoreCluster {
    /// Its kind.
    pub const KIND: &'static str = "StoreCluster";
}

/// Desired state of the StoreCluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreClusterSpec {
    /// Number of stores. Outside Kubernetes you start them yourself, and too few are reported as InsufficientStores.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 1000))]
    pub replicas: u32,
    /// The storage engine.
    #[serde(default)]
    pub engine: EngineSpec,
    /// The volumes of each store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageSpec>,
    /// Lets capacity plans change `replicas`. Default: plans never scale the StoreCluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planning: Option<crate::StoreClusterPlanning>,

    /// Kubernetes only. The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// Kubernetes only. Encrypts all data of the stores. Cannot be added or removed later. Default: no encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionSpec>,
    /// Kubernetes only. Container image. Default: the ControlPlane's image when the first store started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Kubernetes only. CPU and memory of each store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Kubernetes only. Additions to the Pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// Kubernetes only. Settings of the stores, as `undb run store --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: crate::ServerSettings,
    /// Kubernetes only. How Pods are spread across nodes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub topology: TopologySpec,
    /// Kubernetes only. How changes to Pods are rolled out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub update_strategy: UpdateStrategySpec,
    /// Kubernetes only. How evictions are handled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disruption_policy: DisruptionPolicySpec,
    /// Kubernetes only. When a lost store is replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replacement_policy: ReplacementPolicySpec,
    /// Kubernetes only. Retention of the stores' volumes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub persistent_volume_claim_retention_policy: VolumeRetentionSpec,
    /// Kubernetes only. Stops the operator from starting new changes. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
}

fn default_replicas() -> u32 {
    3
}

/// Encryption at rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EncryptionSpec {
    /// A Secret in this namespace whose entry `keys` is a key file from `undb key new`. Changes to its contents need
    /// no restart.
    pub secret_name: String,
}

/// How a store keeps data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EngineSpec {
    /// Immutable. `separated` uses key-value separation, writes values once, and suits values of 1 to 32 KB. `lsm`
    /// suits values of a few bytes. `device` is `separated` on a raw block device. `sled` is experimental.
    #[serde(default, rename = "type")]
    pub kind: EngineType,
    /// Settings of key-value separation.
    #[serde(default)]
    pub separation: SeparationSpec,
    /// Kubernetes only. Memory for each store's caches and write buffers. Default: 40% of its memory limit, or 256Mi
    /// without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// Kubernetes only. Where values are cached: the kernel's page cache (`page`), the engine's memory (`direct`), or
    /// both (`block`, the default).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheMode>,
    /// Kubernetes only. Limit on each store's disk reads plus writes, for shared disks. At least 8Mi. Default: no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_bytes_per_second: Option<ByteSize>,
    /// Kubernetes only. Disk space allowed per live byte. A higher cap reduces wear. Default: 1.6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1.3, max = 3.0))]
    pub space_amplification_max: Option<f64>,
}

/// Where values are cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CacheMode {
    /// In the kernel's page cache only.
    Page,
    /// In the engine's memory, and behind it in the page cache.
    Block,
    /// In the engine's memory only.
    Direct,
}

impl CacheMode {
    /// As it is written.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Block => "block",
            Self::Direct => "direct",
        }
    }
}

/// The engines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EngineType {
    /// Values stay in the log, the index points at them: the least written bytes.
    #[default]
    Separated,
    /// Values in the index tree: the baseline, best for values of a few bytes.
    Lsm,
    /// The sled crate: experimental.
    Sled,
    /// As `separated`, on a block device without a file system.
    Device,
}

impl EngineType {
    /// As it is written.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Separated => "separated",
            Self::Lsm => "lsm",
            Self::Sled => "sled",
            Self::Device => "device",
        }
    }
}

/// Which values are kept apart from the index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SeparationSpec {
    /// Values of at least this size are stored outside the index. At most 1Mi. A change affects only new tables.
    #[serde(default = "default_threshold")]
    pub threshold: ByteSize,
}

impl Default for SeparationSpec {
    fn default() -> Self {
        Self { threshold: default_threshold() }
    }
}

fn default_threshold() -> ByteSize {
    ByteSize(1024)
}

/// Where a store keeps data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StorageSpec {
    /// Kubernetes only. Size of each store's main volume. It can grow but not shrink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<ByteSize>,
    /// Kubernetes only. StorageClass. Default: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Kubernetes only. A volume for the write-ahead log, on a disk with fast syncs. Default: the main volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<TierSpec>,
    /// Kubernetes only. A volume for values that have left the log. Default: the main volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<TierSpec>,
    /// Kubernetes only. The block volume of engine type `device`, which holds the log, index and values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<TierSpec>,
    /// Kubernetes only. A cache of index blocks and values on an ephemeral volume. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheTierSpec>,
}

impl StorageSpec {
    /// The fields that are volumes with data.
    pub const TIERS: [&'static str; 3] = ["log", "values", "device"];

    /// Those of them that are set.
    pub fn tiers(&self) -> impl Iterator<Item = (&'static str, &TierSpec)> {
        let all = Self::TIERS.into_iter().zip([&self.log, &self.values, &self.device]);
        all.filter_map(|(name, tier)| Some((name, tier.as_ref()?)))
    }
}

/// One more volume of each store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TierSpec {
    /// Volume size, at least 256Mi. It can grow but not shrink.
    pub size: ByteSize,
    /// StorageClass. Default: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

/// The cache tier of each store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CacheTierSpec {
    /// Cache size, at least 16Mi.
    pub size: ByteSize,
    /// StorageClass. Default: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Keeps the cache in memory, within the store's memory limit, instead of on a volume. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub in_memory: bool,
}
