//! What the operator reports of a StoreCluster.

use super::rules::{Rule, rule};
use super::{Condition, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use undb_spec::ByteSize;

/// A size may be lowered only to one that a volume still has. `$at` is the volume's path below `spec.storage`.
macro_rules! not_shrunk {
    ($volume:literal, $at:literal) => {
        rule(
            "StoreCluster",
            "",
            concat!(
                "!has(self.spec.storage) || !has(oldSelf.spec.storage)",
                " || !has(self.spec.storage", $at, ") || !has(oldSelf.spec.storage", $at, ")",
                " || !isQuantity(string(self.spec.storage", $at, ".size))",
                " || quantity(string(self.spec.storage", $at, ".size))",
                ".compareTo(quantity(string(oldSelf.spec.storage", $at, ".size))) >= 0",
                " || (has(oldSelf.status) && has(oldSelf.status.smallestVolumeSizes)",
                " && '", $volume, "' in oldSelf.status.smallestVolumeSizes",
                " && quantity(string(self.spec.storage", $at, ".size))",
                ".compareTo(quantity(string(oldSelf.status.smallestVolumeSizes['", $volume, "']))) >= 0)",
            ),
            "a volume cannot shrink; keep at least the size in status.smallestVolumeSizes, or create another StoreCluster with smaller volumes",
        )
        .field(concat!(".spec.storage", $at, ".size"))
    };
}

/// The rules that depend on the status. The others are in `rules`.
pub(super) const RULES: &[Rule] = &[
    not_shrunk!("data", ""),
    not_shrunk!("log", ".log"),
    not_shrunk!("values", ".values"),
    not_shrunk!("device", ".device"),
];

/// Observed state of the StoreCluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreClusterStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The image in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Number of stores.
    pub replicas: u32,
    /// Stores whose Pod is Ready: every shard has caught up since it started.
    pub ready_replicas: u32,
    /// Stores whose Pod matches the spec.
    pub updated_replicas: u32,
    /// Stores that are serving and not being drained.
    pub available_replicas: u32,
    /// Stores that are being removed.
    pub offline_replicas: u32,
    /// The ordinal of the next new store.
    pub next_ordinal: u32,
    /// The size in bytes that the spec first gave each volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub initial_volume_bytes: BTreeMap<String, u64>,
    /// The size of the smallest `data`, `log`, `values` and `device` volume, or 0 if none is bound. A size in the spec can be
    /// lowered to this size.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub smallest_volume_sizes: BTreeMap<String, ByteSize>,
    /// Label selector of the store Pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// The Pod template before the current rolling update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current_revision: Option<String>,
    /// The Pod template that stores are updated to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_revision: Option<String>,
    /// Counts of the shards on these stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<ShardCounts>,
    /// The first ten reasons that block the next step.
    pub blocked_by: Vec<BlockedBy>,
    /// Disruption leases (permissions to stop stores) that are currently held.
    pub active_leases: Vec<LeaseStatus>,
    /// Summary of the current state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Ready, Available, Progressing, Degraded, DisruptionAllowed, DisruptionBlocked, VolumesReady, InUse, Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// Shards by state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ShardCounts {
    /// All shards.
    pub total: u32,
    /// Shards with a majority of replicas caught up.
    pub available: u32,
    /// Shards that are missing a replica.
    pub degraded: u32,
    /// Shards without a quorum.
    pub unavailable: u32,
}

/// One reason that blocks the next step.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BlockedBy {
    /// The blocking shard, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u64>,
    /// The shard's table.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// The shard's key range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub range: Option<String>,
    /// Machine-readable reason, such as TooFewVoters.
    pub reason: String,
    /// The current state and what is required.
    pub message: String,
    /// When the block started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
}

/// A disruption lease: a permission to stop stores.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LeaseStatus {
    /// The lease's id in the control plane.
    pub lease_id: u64,
    /// RESTART, REMOVE or REPLACE.
    pub kind: String,
    /// Names of the Stores.
    pub stores: Vec<String>,
    /// The holder of the lease.
    pub holder: String,
    /// Phase of the disruption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// When the lease expires unless renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
}
