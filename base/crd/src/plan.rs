//! What the operator reports of a Plan, and the rules that keep a Plan from changing.

use super::Condition;
use super::rules::{Rule, rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) const RULES: &[Rule] = &[
    rule(
        "Plan",
        "spec.steps",
        "self == oldSelf",
        "the steps of a Plan cannot be changed; set cancelled: true, and the planner proposes a new Plan",
    ),
    rule(
        "Plan",
        "spec.approved",
        "self || !oldSelf",
        "an approval cannot be undone; set cancelled: true to stop the Plan",
    ),
    rule(
        "Plan",
        "spec.cancelled",
        "self || !oldSelf",
        "a cancellation cannot be undone; wait for the next Plan, or run `undb plan propose`",
    ),
    rule(
        "StoreCluster",
        "spec.planning",
        "self.minReplicas <= self.maxReplicas",
        "minReplicas must not exceed maxReplicas",
    )
    .field(".minReplicas"),
];

/// Observed state of the Plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PlanStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Proposed, Approved, Running or Waiting; finally Done, Stale, Cancelled or Superseded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// The first steps in one line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// The number of steps that have started.
    pub steps_started: u32,
    /// Ready (the plan awaits approval or has ended), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}
