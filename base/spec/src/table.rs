//! Table: records under (hash key, sort key), cut into shards that are replicated over stores.
//!
//! `partitioning` is one flat struct: a tagged enum loses the line of an error, and resource definitions
//! cannot say oneOf.

use crate::{ByteSize, Manifest, TableControlPlaneRef};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The annotation of a table that a restore has begun to fill and not finished; it names the backup.
pub const RESTORING: &str = "undb.io/restoring";
/// The annotation with the time at which the table's last restore finished or was abandoned, in milliseconds since 1970.
pub const RESTORED_AT: &str = "undb.io/restored-at";
/// The annotation that identifies the table's last restore, if that restore finished.
pub const RESTORED_FROM: &str = "undb.io/restored-from";

/// The annotation of a table in which UNDB keeps its own data. Its value says what the table holds.
pub const SYSTEM_TABLE: &str = "undb.io/system";

/// The label of a table that a Table resource outside the database's namespace manages. Its value is that resource's
/// namespace.
pub const TEAM_NAMESPACE: &str = "undb.io/namespace";

/// The object.
pub type Table = Manifest<TableSpec>;

impl Table {
    /// Its kind.
    pub const KIND: &'static str = "Table";

    /// Returns the value of the label [`TEAM_NAMESPACE`].
    pub fn team_namespace(&self) -> Option<&str> {
        self.metadata.labels.get(TEAM_NAMESPACE).map(String::as_str)
    }
}

/// Desired state of the Table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableSpec {
    /// The StoreCluster that stores the table.
    #[serde(default = "default_store_cluster")]
    pub store_cluster: String,
    /// Replication of the table's shards.
    #[serde(default)]
    pub replication: ReplicationSpec,
    /// How keys are distributed across shards. Immutable.
    #[serde(default)]
    pub partitioning: PartitioningSpec,
    /// Has no effect, except that it stores keys with a `{hash tag}` under their names in a table that is created
    /// before an upgrade from version 0.1.2 is finalized. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub literal_keys: Option<bool>,
    /// TTL of records that set none of their own. 0 means that they never expire.
    #[serde(default)]
    pub ttl_seconds: u64,
    /// Limits for the whole table. They can be changed at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<QuotaSpec>,
    /// When the Table is deleted, `Retain` keeps its data recoverable for seven days, and `Delete` removes it
    /// immediately.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
    /// Lets capacity plans move the table. Default: plans never move it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planning: Option<crate::TablePlanning>,
    /// Records the table's changes, so that clients can read them as a stream. Default: changes are not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<ChangesSpec>,
    /// When shards split. `UnlessHeld` (default) splits them automatically until an application uses a batch
    /// over keys without a common hash tag. `Never` also refuses manual splits. `Always` splits regardless, after
    /// which such batches can fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split_policy: Option<SplitPolicy>,

    /// Kubernetes only. The ControlPlane to use. Its `namespace` selects a database whose Tenant lists this Table's
    /// namespace. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<TableControlPlaneRef>,
}

fn default_store_cluster() -> String {
    "default".into()
}

impl Default for TableSpec {
    fn default() -> Self {
        Self {
            store_cluster: default_store_cluster(),
            replication: ReplicationSpec::default(),
            partitioning: PartitioningSpec::default(),
            literal_keys: None,
            ttl_seconds: 0,
            quota: None,
            deletion_policy: DeletionPolicy::default(),
            planning: None,
            changes: None,
            split_policy: None,
            control_plane_ref: None,
        }
    }
}

impl TableSpec {
    /// Returns how long changes are retained, or 0 if they are not recorded.
    pub fn change_retention_ms(&self) -> u64 {
        self.changes.as_ref().map_or(0, |changes| changes.retention_seconds.saturating_mul(1000))
    }
}

/// When the shards of a table split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SplitPolicy {
    /// Automatically, unless a batch of version 0.1.2 or earlier has relied on keys staying in one shard.
    #[default]
    UnlessHeld,
    /// Neither automatically nor manually.
    Never,
    /// Automatically.
    Always,
}

/// Settings of a table's change stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangesSpec {
    /// How long a reader can pause and still resume, from one hour to one year. A deleted record leaves a tombstone
    /// for this long.
    #[serde(default = "default_change_retention_seconds")]
    pub retention_seconds: u64,
}

fn default_change_retention_seconds() -> u64 {
    86_400
}

/// How many copies, and how many must stay while stores are taken away on purpose.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReplicationSpec {
    /// Replicas of each shard, on different stores: 1, 3, 5 or 7.
    #[serde(default = "default_factor")]
    #[schemars(range(min = 1, max = 7))]
    pub factor: u32,
    /// Replicas that must stay available during planned disruptions, at most `factor`. Default: a majority. 0 is
    /// allowed only with factor 1, and lets planned restarts make shards unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_available: Option<u32>,
}

fn default_factor() -> u32 {
    3
}

impl Default for ReplicationSpec {
    fn default() -> Self {
        Self { factor: default_factor(), min_available: None }
    }
}

impl ReplicationSpec {
    /// `minAvailable`, or the majority.
    pub fn min_available(&self) -> u32 {
        self.min_available.unwrap_or(self.factor / 2 + 1)
    }
}

/// How keys are spread over shards.
// One flat struct, not a tagged enum: its errors keep their line, and CRD schemas cannot say oneOf.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitioningSpec {
    /// `range` keeps keys in order, which allows prefix scans. `hash` distributes keys evenly.
    #[serde(default, rename = "type")]
    pub kind: PartitioningType,
    /// For `range`, the hash keys at which shards begin, in ascending order. Default: one shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub split_keys: Vec<String>,
    /// For `hash`, the initial number of equal shards, 1 to 1024. Default: 1 for a new table, or 8 if it cannot split. An
    /// existing table keeps its number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
}

/// The two ways.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PartitioningType {
    /// In key order: prefix scans over keys work.
    #[default]
    Range,
    /// By a hash of the hash key: load spreads by itself.
    Hash,
}

impl PartitioningSpec {
    /// Shards that the table starts with.
    ///
    /// A stored spec omits `shards` only if its table began with eight.
    pub fn shard_count(&self) -> u32 {
        match self.kind {
            PartitioningType::Range => {
                u32::try_from(self.split_keys.len()).unwrap_or(u32::MAX).saturating_add(1)
            }
            PartitioningType::Hash => self.shards.unwrap_or(8),
        }
    }
}

/// Upper bounds for a table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QuotaSpec {
    /// Size of keys and values, counting one replica, at which writes other than deletes are rejected. Default: no
    /// limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<ByteSize>,
    /// Size at which the status shows a warning, at most `bytes`. Default: no warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soft_bytes: Option<ByteSize>,
    /// Reads plus writes per second, counting each key. Excess requests are told how long to wait. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u64>,
    /// Bytes of keys and values read plus written per second. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
}

/// What happens to data when its object is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// It stays for seven days and can be brought back.
    #[default]
    Retain,
    /// It goes with the object.
    Delete,
}
