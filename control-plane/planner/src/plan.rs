//! A plan: ordered steps, what they leave unsolved, and advice. All figures are integers, so that a plan survives any
//! encoding unchanged.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The days for which the capacity rule must hold. A table that has moved also rests for this long.
pub const HORIZON_DAYS: u32 = 14;
/// The most steps in a plan. The next plan continues where a full plan ends.
pub const STEPS_MAX: usize = 32;
/// The most advice in a plan.
pub const ADVICE_MAX: usize = 100;

/// The result of planning. It scales a StoreCluster at most once, and moves a table at most once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Plan {
    /// The Unix time in milliseconds at which the plan was proposed.
    pub created_ms: u64,
    /// The StoreCluster that the plan empties, if that was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retires: Option<String>,
    /// Scale-outs come first, then moves, then scale-ins.
    #[schemars(length(max = 32))]
    pub steps: Vec<Step>,
    /// What remains unsolved after the steps.
    pub shortfalls: Vec<Shortfall>,
    /// Findings that have no step, most urgent kind first.
    pub advice: Vec<Advice>,
    /// The number of findings beyond the first 100.
    pub advice_omitted: u64,
}

/// One change, with its reason and its expected effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// The change.
    pub action: Action,
    /// Why the step is proposed, as a sentence.
    pub reason: String,
    /// The estimated keys and values to copy, summed over all replicas.
    pub bytes: u64,
    /// The estimated time from the first copy to the last at a copy rate of 16 MiB/s, including hours outside the window.
    pub duration_seconds: u64,
    /// The effect on each StoreCluster. A move lists its source first.
    pub effects: Vec<Effect>,
}

/// What a step changes. `Display` gives a phrase for users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Sets a StoreCluster's `spec.replicas`.
    Scale(Scale),
    /// Creates a TableMigration.
    Move(Move),
}

/// A change in the number of stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Scale {
    /// The StoreCluster to scale.
    pub store_cluster: String,
    /// `spec.replicas` before the step.
    pub from: u32,
    /// `spec.replicas` after the step.
    pub to: u32,
}

/// A move of a table to another StoreCluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Move {
    /// The table's name.
    pub table: String,
    /// The table's ID, so that a new table of the same name is not moved.
    pub table_id: u64,
    /// The source StoreCluster.
    pub from: String,
    /// The destination StoreCluster.
    pub to: String,
    /// The daily period in UTC in which copies may start, such as `22:00-04:00`. If absent, they start at any time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// The limit on the average copy rate, summed over all replicas. With 0, only the stores limit it.
    pub bytes_per_second: u64,
}

/// The kinds of step that an approval policy can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum StepKind {
    /// Adds stores.
    ScaleOut,
    /// Moves a table.
    Move,
    /// Removes stores.
    ScaleIn,
}

/// The use of a StoreCluster before and after a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Effect {
    /// The StoreCluster.
    pub store_cluster: String,
    /// The use after all earlier steps.
    pub before: Utilization,
    /// The use after this step.
    pub after: Utilization,
}

/// The use of a StoreCluster as the capacity rule sees it: in 14 days, and with its largest store lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Utilization {
    /// The number of stores.
    pub stores: u32,
    /// The disk need as a percentage of the capacity, or absent if no store has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_percent: Option<u32>,
    /// The peak load as a percentage of the CPU limit, or absent if no store has reported a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
}

/// A StoreCluster that still breaks the capacity rule after the plan, or that a retirement does not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Shortfall {
    /// The StoreCluster.
    pub store_cluster: String,
    /// The disk capacity that is lacking.
    pub disk_bytes: u64,
    /// The CPU that is lacking.
    pub cpu_millicores: u64,
    /// The total number of stores that would meet the rule, if any number does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stores_needed: Option<u32>,
    /// What is lacking and what to do, in sentences.
    pub message: String,
}

/// A finding that no step addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Advice {
    /// The kind of finding.
    pub kind: AdviceKind,
    /// The name of the table or, for `UnknownCapacity`, of the StoreCluster.
    pub subject: String,
    /// The finding and what to do, in sentences.
    pub message: String,
}

/// The kinds of advice, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum AdviceKind {
    /// A StoreCluster has tables, but no store of it has reported.
    UnknownCapacity,
    /// A table has reached its size quota, or will within 14 days.
    Quota,
    /// A table has a hot key, which more stores cannot relieve.
    HotKey,
    /// A table's values would suit another engine.
    Engine,
    /// A table has had no requests for 28 days.
    IdleTable,
}

impl Plan {
    /// Whether the plan has steps, and a policy that approves these kinds covers all of them.
    pub fn is_approved_by(&self, policy: &[StepKind]) -> bool {
        !self.steps.is_empty() && self.steps.iter().all(|step| policy.contains(&step.action.kind()))
    }
}

impl Action {
    /// The kind of step.
    pub fn kind(&self) -> StepKind {
        match self {
            Self::Scale(scale) if scale.to > scale.from => StepKind::ScaleOut,
            Self::Scale(_) => StepKind::ScaleIn,
            Self::Move(_) => StepKind::Move,
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scale(Scale { store_cluster, from, to }) => {
                write!(
                    f,
                    "scale {store_cluster} from {from} to {}",
                    crate::text::count((*to).into(), "store")
                )
            }
            Self::Move(Move { table, from, to, .. }) => write!(f, "move {table} from {from} to {to}"),
        }
    }
}
