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

/// What is wanted of a class of stores.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreClusterSpec {
    /// How many stores, 1 to 1000. Outside Kubernetes nobody starts them: fewer show as
    /// InsufficientStores.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 1000))]
    pub replicas: u32,
    /// How they keep data.
    #[serde(default)]
    pub engine: EngineSpec,
    /// Where they keep it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageSpec>,

    /// Kubernetes only: which ControlPlane; unset: the oldest of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// Kubernetes only: encrypts all that the stores keep; it cannot be added or taken away later; unset: nothing is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionSpec>,
    /// Kubernetes only: the container image; unset: that of the ControlPlane when the first store began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Kubernetes only: CPU and memory of each store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Kubernetes only: what else the Pods should have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// Kubernetes only: where Pods may run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub topology: TopologySpec,
    /// Kubernetes only: how a change rolls out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub update_strategy: UpdateStrategySpec,
    /// Kubernetes only: what guards shards while Pods go.
    #[serde(default, skip_serializing_if = "is_default")]
    pub disruption_policy: DisruptionPolicySpec,
    /// Kubernetes only: when a lost store is replaced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replacement_policy: ReplacementPolicySpec,
    /// Kubernetes only: what happens to volumes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub persistent_volume_claim_retention_policy: VolumeRetentionSpec,
    /// Kubernetes only: the operator begins nothing new while it is true; unset: false.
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
    /// A Secret of this namespace whose entry `keys` is a key file, as `undb key new` makes it. Its changes are taken up
    /// without a restart.
    pub secret_name: String,
}

/// How a store keeps data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EngineSpec {
    /// How values are kept; it cannot be changed later. `separated` writes them once and suits 1 to 32 KB; `lsm` suits a
    /// few bytes; `device` is `separated` on a block device, without a file system; `sled` is experimental.
    #[serde(default, rename = "type")]
    pub kind: EngineType,
    /// For `separated`: from which size on.
    #[serde(default)]
    pub separation: SeparationSpec,
    /// Kubernetes only: memory for the caches and write buffers of one store; unset: two fifths of its memory limit,
    /// or 256Mi without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
    /// Kubernetes only: where values are cached. `page`: in the kernel's page cache only; `direct`: in the engine's
    /// memory only; unset or `block`: in both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheMode>,
    /// Kubernetes only: what a store may read from its disk and write to it together, for disks that it shares with
    /// others; at least 8Mi; unset: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_bytes_per_second: Option<ByteSize>,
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
    /// Values of this size and more stay out of the index; at most 1Mi. A change holds for new tables.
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
    /// Kubernetes only: the size of each store's volume; it cannot be changed later yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<ByteSize>,
    /// Kubernetes only: the StorageClass; unset: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Kubernetes only: a volume for the log, on a disk that syncs fast; unset: it lies on the store's volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<TierSpec>,
    /// Kubernetes only: a volume for the values that have left the log; unset: they lie on the store's volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<TierSpec>,
    /// Kubernetes only: the block volume of engine type `device`, for log, index and values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<TierSpec>,
    /// Kubernetes only: a cache of index blocks and values, on a volume that comes and goes with the Pod; unset: none.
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
    /// Its size, 256Mi or more; it cannot be changed later yet.
    pub size: ByteSize,
    /// The StorageClass; unset: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

/// The cache tier of each store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CacheTierSpec {
    /// Its size, 16Mi or more.
    pub size: ByteSize,
    /// The StorageClass; unset: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// True: in memory, as a part of the store's limit, and not on a volume of `class`; unset: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub in_memory: bool,
}
