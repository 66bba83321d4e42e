//! What the operator reports of a TableMigration.

use super::Condition;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::MigrationProgress;

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TableMigrationStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Pending, Moving, Paused, Halted, Returning; at its end Done, Cancelled or Superseded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// What the Table said before it was edited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<TablePlace>,
    /// How far it is, once the control plane has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<MigrationProgress>,
    /// Ready (it has ended), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// Where a table belongs, and in how many copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TablePlace {
    /// Its `spec.storeCluster`.
    pub store_cluster: String,
    /// Its `spec.replication.factor`.
    pub factor: u32,
    /// Its `spec.replication.minAvailable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_available: Option<u32>,
}
