//! Store: one store of a StoreCluster. The operator makes it; a person may only take it offline.

use super::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Desired state of the Store.
#[derive(CustomResource, Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "Store",
    plural = "stores",
    shortname = "ust",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "StoreStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct StoreSpec {
    /// The StoreCluster that owns the store.
    pub store_cluster: String,
    /// The store's number in its StoreCluster. Never reused.
    pub ordinal: u32,
    /// Hash of the desired Pod template. A Pod with another hash is restarted gracefully.
    #[serde(default)]
    pub template_hash: String,
    /// Set to true to drain the store, remove it and replace it with a new one.
    #[serde(default)]
    pub offline: bool,
    /// Always 1, so that a PodDisruptionBudget can count the Pod.
    #[serde(default = "one")]
    pub replicas: u32,
}

fn one() -> u32 {
    1
}

impl Default for StoreSpec {
    fn default() -> Self {
        Self {
            store_cluster: String::new(),
            ordinal: 0,
            template_hash: String::new(),
            offline: false,
            replicas: one(),
        }
    }
}

/// Observed state of the Store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The store's id in the control plane, also stored on its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_id: Option<u64>,
    /// Pending, Starting, Serving, Stopping, Draining, Drained, Lost or Unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Machine-readable reason why the store is not Serving.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Human-readable explanation of the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// UID of the store's Pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_uid: Option<String>,
    /// The node that runs the Pod, or that ran it last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// Shards that the store leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leaders: Option<u32>,
    /// Shards with a replica on the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// Progress of a drain, 0 to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_progress_percent: Option<u32>,
    /// Number of Pods: 0 or 1.
    pub replicas: u32,
    /// Label selector of the Pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Ready, Serving, Drained, Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}
