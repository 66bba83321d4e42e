//! What the operator reports of a TableMigration.

use super::Condition;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::MigrationProgress;

/// Observed state of the TableMigration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TableMigrationStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Pending, Moving, Paused, Halted or Returning; finally Done, Cancelled or Superseded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The Table's spec before the migration changed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<TablePlace>,
    /// Progress as reported by the control plane.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<MigrationProgress>,
    /// Ready (the migration has ended), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// Where a table belongs, and in how many copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TablePlace {
    /// The previous `spec.storeCluster`.
    pub store_cluster: String,
    /// The previous `spec.replication.factor`.
    pub factor: u32,
    /// The previous `spec.replication.minAvailable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_available: Option<u32>,
}
