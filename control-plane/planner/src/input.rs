//! What the planner is told. The order of tables and stores does not matter.

use crate::Series;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The present state of one site.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Usage {
    /// All tables that have not been deleted.
    pub tables: Vec<TableUsage>,
    /// All stores that have not been removed.
    pub stores: Vec<StoreUsage>,
    /// Whether the cluster's mode is `lively`. No step starts in another mode.
    pub is_lively: bool,
}

/// The present size and load of a table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TableUsage {
    /// Identifies the table, since a name can be reused.
    pub id: u64,
    /// The table's name.
    pub name: String,
    /// Where the table belongs. During a move, this is the destination.
    pub store_cluster: String,
    /// The replication factor.
    pub replication: u32,
    /// The keys and values of one replica.
    pub live_bytes: u64,
    /// The number of records.
    pub live_keys: u64,
    /// Reads per second.
    pub reads_per_s: f64,
    /// Writes per second.
    pub writes_per_s: f64,
    /// The hard size quota.
    pub quota_bytes: Option<u64>,
    /// The number of hot keys. The keys themselves are left out, because plans are visible in Kubernetes.
    pub hot_keys: u32,
    /// The shards that cannot serve requests.
    pub shards_unavailable: u64,
    /// Some shards have not reported, so the figures are too low.
    pub is_incomplete: bool,
    /// A move or a change of the replication factor is in progress.
    pub is_moving: bool,
    /// UNDB keeps its own data in this table. It takes space, but is never moved.
    pub is_system: bool,
}

/// The measured capacity and use of a store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreUsage {
    /// The store's StoreCluster.
    pub store_cluster: String,
    /// The store's failure domain, if any.
    pub zone: String,
    /// Whether the store serves.
    pub state: StoreState,
    /// The size of the disk, or 0 if the store has not reported.
    pub capacity_bytes: u64,
    /// The free space on the disk.
    pub free_bytes: u64,
    /// The space that the store's files take, including the trash.
    pub disk_bytes: u64,
    /// The keys and values of the store's replicas.
    pub live_bytes: u64,
    /// The old replicas in the trash.
    pub trash_bytes: u64,
    /// The store's space amplification cap in percent, or 0 if that is unknown.
    pub space_amplification_max_percent: u32,
    /// The CPU in use. Pass a mean of several minutes, since it sizes StoreClusters that have no history.
    pub cpu_cores: f64,
    /// The CPU that the store may use, or 0 if that is unknown.
    pub cpu_limit_cores: f64,
}

impl StoreUsage {
    /// The capacity without the space that other programs take on a shared disk.
    pub fn usable_bytes(&self) -> u64 {
        self.capacity_bytes.min(self.disk_bytes.saturating_add(self.free_bytes))
    }
}

/// Whether a store's capacity can be counted on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreState {
    /// The store serves and accepts replicas.
    #[default]
    Up,
    /// The store is unresponsive or cordoned. Plans assume that it returns or is replaced, but steps do not.
    Down,
    /// The store is being drained.
    Leaving,
}

/// The last 28 days. Anything may be missing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct History {
    /// By table ID.
    pub tables: BTreeMap<u64, TableHistory>,
    /// By name.
    pub store_clusters: BTreeMap<String, StoreClusterHistory>,
}

/// The history of a table, in whichever StoreCluster it was.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TableHistory {
    /// Hourly means of [`table_cpu_cores`](crate::table_cpu_cores).
    pub cpu_cores: Series,
    /// The size of one replica.
    pub live_bytes: Series,
    /// The Unix time at which the table's latest move ended.
    pub moved_at_ms: Option<u64>,
}

/// The history of a StoreCluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreClusterHistory {
    /// The number of stores, in any state. Stores are removed only if this covers 28 days and is constant.
    pub stores: Series,
    /// Samples of [`space_amplification`](crate::space_amplification). The highest of the last week is used, so that
    /// plans do not follow the cycle of garbage collection.
    pub space_amplification: Series,
}

/// What administrators allow.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Specs {
    /// By name.
    pub store_clusters: BTreeMap<String, StoreClusterSpec>,
    /// By name. A table without an entry is never moved.
    pub tables: BTreeMap<String, TableSpec>,
}

/// The parts of a StoreCluster's spec that concern planning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreClusterSpec {
    /// The desired number of stores.
    pub replicas: u32,
    /// A StoreCluster without bounds is never scaled.
    pub planning: Option<Bounds>,
    /// The engine, by its name in the spec, such as `separated` or `lsm`.
    pub engine: String,
    /// No step starts on a paused StoreCluster.
    pub paused: bool,
}

/// The sizes that a plan may give a StoreCluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Bounds {
    /// The fewest stores.
    pub min_replicas: u32,
    /// The most stores.
    pub max_replicas: u32,
    /// The cost of a store, in any unit. Tables move to save cost only between StoreClusters that state a cost.
    pub cost_per_store: Option<f64>,
}

impl Bounds {
    /// Whether a plan may scale to this number of stores.
    pub fn allows(&self, replicas: u32) -> bool {
        (self.min_replicas.max(1)..=self.max_replicas).contains(&replicas)
    }
}

/// The parts of a Table's spec that concern planning.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TableSpec {
    /// The StoreClusters to which a plan may move the table.
    pub store_clusters: Vec<String>,
}
