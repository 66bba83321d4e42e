//! What a capacity plan may do with a StoreCluster or a Table.

use crate::check::{self, Rules};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const STORE_CLUSTERS_MAX: usize = 32;

/// The sizes that a capacity plan may give a StoreCluster.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreClusterPlanning {
    /// The fewest stores.
    #[schemars(range(min = 1, max = 1000))]
    pub min_replicas: u32,
    /// The most stores.
    #[schemars(range(min = 1, max = 1000))]
    pub max_replicas: u32,
    /// The cost of one store, as a whole number in any unit. Tables are moved to save cost only between StoreClusters
    /// that state one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub cost_per_store: Option<u32>,
}

/// Where a capacity plan may move a Table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TablePlanning {
    /// The StoreClusters that suit the table, at most 32.
    #[schemars(length(max = 32))]
    pub store_clusters: Vec<String>,
}

impl StoreClusterPlanning {
    pub(crate) fn check(&self, rules: &mut Rules) {
        let Self { min_replicas: min, max_replicas: max, cost_per_store } = *self;
        rules.require((1..=check::REPLICAS_MAX).contains(&max), "spec.planning.maxReplicas", || {
            format!("{max} is not valid; use 1 to {}", check::REPLICAS_MAX)
        });
        rules.require((1..=max.max(1)).contains(&min), "spec.planning.minReplicas", || {
            format!("{min} is not valid; use a value from 1 to maxReplicas")
        });
        rules.require(cost_per_store != Some(0), "spec.planning.costPerStore", || {
            "0 is not valid; use 1 or more, or omit the field".into()
        });
    }
}

impl TablePlanning {
    pub(crate) fn check(&self, rules: &mut Rules) {
        let (path, count) = ("spec.planning.storeClusters", self.store_clusters.len());
        rules.require(count <= STORE_CLUSTERS_MAX, path, || {
            format!("{count} StoreClusters are too many; list at most {STORE_CLUSTERS_MAX}")
        });
        for (at, name) in self.store_clusters.iter().enumerate().take(STORE_CLUSTERS_MAX) {
            check::name(rules, &format!("{path}[{at}]"), name);
        }
    }
}
