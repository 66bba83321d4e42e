//! Decides whether an unapproved plan stays, so that an administrator has time to read it.

use super::Progress;
use super::observe::{StepState, observe};
use crate::model::{Cluster, Model, STORES_MAX};
use crate::{Action, History, Plan, Specs, Usage, propose};
use serde::{Deserialize, Serialize};

const AGE_MS_MAX: u64 = 24 * 3_600_000;

/// The verdict on an unapproved plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state")]
pub enum Review {
    /// The plan is still good.
    Keep,
    /// A new proposal replaces the plan.
    Supersede {
        /// What has changed.
        reason: String,
    },
}

/// Keeps an unapproved plan for a day, as long as its steps are possible and would meet the capacity rule. A shortfall that
/// the plan has reported does not count against it, unless a new plan would solve it.
pub fn review(plan: &Plan, usage: &Usage, history: &History, specs: &Specs, now_ms: u64) -> Review {
    objection(plan, usage, history, specs, now_ms).map_or(Review::Keep, |reason| Review::Supersede { reason })
}

fn objection(plan: &Plan, usage: &Usage, history: &History, specs: &Specs, now_ms: u64) -> Option<String> {
    if plan.steps.is_empty() {
        return Some("the plan has no steps".into());
    }
    if now_ms.abs_diff(plan.created_ms) >= AGE_MS_MAX {
        return Some("the plan was not approved within a day".into());
    }
    let mut model = Model::new(usage, history, specs, now_ms);
    // These StoreClusters must meet the rule, whatever the plan has reported.
    let mut burdened = Vec::new();
    for (at, step) in plan.steps.iter().enumerate() {
        match observe(&step.action, at, &Progress::default(), usage, specs) {
            StepState::NotStarted => burdened.extend(apply(&mut model, &step.action)),
            StepState::Diverged(reason) => return Some(reason),
            StepState::Running | StepState::Finished => {
                return Some(format!("the step to {} has been made by other means", step.action));
            }
        }
    }
    let has_shortfall =
        |plan: &Plan, cluster: &Cluster<'_>| plan.shortfalls.iter().any(|s| s.store_cluster == cluster.name);
    let mut new_plan = None;
    for (index, cluster) in
        model.clusters.iter().enumerate().filter(|(_, cluster)| cluster.rule_excess() > 0.0)
    {
        // A retirement does not set out to solve the problems of other StoreClusters.
        let is_tolerated = !burdened.contains(&index)
            && (plan.retires.is_some()
                || has_shortfall(plan, cluster)
                    && has_shortfall(
                        new_plan.get_or_insert_with(|| propose(usage, history, specs, now_ms)),
                        cluster,
                    ));
        if !is_tolerated {
            let excess = cluster.describe_excess(&cluster.demand.need(), cluster.stores);
            return Some(format!("after the plan, StoreCluster {} {excess}", cluster.name));
        }
    }
    None
}

/// Returns the StoreCluster whose use the action raises, if there is one.
fn apply(model: &mut Model<'_>, action: &Action) -> Option<usize> {
    match action {
        Action::Scale(scale) => {
            let cluster = model.cluster_named(&scale.store_cluster)?;
            model.clusters[cluster].stores = scale.to.min(STORES_MAX);
            (scale.to < scale.from).then_some(cluster)
        }
        Action::Move(change) => {
            let target = model.cluster_named(&change.to)?;
            model.move_table(model.table_with_id(change.table_id)?, target);
            Some(target)
        }
    }
}
