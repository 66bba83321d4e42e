//! What the operator reports of a Table.

use super::{Condition, ShardCounts};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TableStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Its id in the control plane.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table_id: Option<u64>,
    /// Pending, Creating, Available, Degraded, Unavailable, Deleting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Its shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<ShardCounts>,
    /// How it stands with `spec.quota`: Within, Throttled (requests are told to wait), OverSoft, Full (it takes deletes and no
    /// other writes), NotEnforced (an upgrade is not over).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<String>,
    /// The last generation of the spec that the control plane has taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// Where the control plane keeps it, or moves it to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_cluster: Option<String>,
    /// The place that the control plane showed last; unset while it is being told another one. A move that is begun there
    /// afterwards is written into the spec. In every other case the spec wins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_place: Option<LastPlace>,
    /// Its move, while one is under way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<TableMove>,
    /// Ready, FullyReplicated, Placed, ThreeTwoOne, Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// Where the control plane had a table, and since when.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LastPlace {
    /// Its StoreCluster.
    pub store_cluster: String,
    /// Its number of copies.
    pub factor: u32,
    /// Of metadata, when it was sent there; 0: it has never moved.
    pub revision: u64,
}

/// A move of a table, in short.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TableMove {
    /// Of its TableMigration, or the one that the control plane gave it.
    pub name: String,
    /// The StoreCluster where it began.
    pub from: String,
    /// Moving, Paused, Halted, Returning.
    pub phase: String,
    /// Of the bytes, 0 to 100.
    pub percent: u32,
    /// What it waits for; empty: nothing.
    pub reason: String,
}
