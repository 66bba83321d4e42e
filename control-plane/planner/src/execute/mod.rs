//! Decides what happens next to a plan that has been proposed. Its steps never change: they run as they are, or not at all.
//!
//! The caller observes, calls [`next_step`], acts, and records [`Decision::steps_started`]. All other progress is read from
//! the objects that the steps change, so a restart at any point neither repeats nor skips a step.
//!
//! ```text
//! Waiting <--> Start --> Running --> (the next step) ... --> Done
//!    any of these --> Stale or Cancelled
//! ```

mod observe;
mod obstacle;
mod review;

use crate::{Plan, Specs, Usage};
use observe::{StepState, observe};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use review::{Review, review};

/// One plan runs at a time, so a step must not wait for ever. This is longer than replicas stay in the trash.
const WAIT_DAYS_MAX: u64 = 2;

/// What is known about the execution of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    /// Whether the plan may run.
    pub approval: Approval,
    /// The number of steps that have started. It tells a reverted change from a change that has not been made yet.
    pub steps_started: usize,
    /// The TableMigrations that this plan has created, by the index of their step.
    pub migrations: BTreeMap<usize, MigrationState>,
    /// How long the approved plan has been waiting without interruption.
    pub waiting_seconds: u64,
}

/// Whether a plan may run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Approval {
    /// The plan has not been approved.
    #[default]
    Pending,
    /// The plan may run.
    Approved,
    /// No further step starts. A step that has started is not undone.
    Cancelled,
}

/// The state of a step's TableMigration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationState {
    /// The migration exists and has not ended. It may be paused or halted.
    Running,
    /// The table has arrived.
    Done,
    /// The migration was refused, cancelled or superseded.
    Abandoned,
}

/// What the caller does next. `step` is an index into [`Plan::steps`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state")]
pub enum Decision {
    /// Carry out the step's action.
    Start {
        /// The step to start.
        step: usize,
    },
    /// The step has started and has not finished.
    Running {
        /// The step that runs.
        step: usize,
    },
    /// An obstacle that may pass keeps the step from starting.
    Waiting {
        /// The step that waits.
        step: usize,
        /// The obstacle.
        reason: String,
    },
    /// The plan has ended, because it no longer applies.
    Stale {
        /// The first step that no longer applies.
        step: usize,
        /// What has changed.
        reason: String,
    },
    /// The plan has ended, because it was cancelled.
    Cancelled,
    /// The plan has ended, because all of its steps have finished.
    Done,
}

impl Decision {
    /// The least value of [`Progress::steps_started`] once the caller has acted on this decision.
    pub fn steps_started(&self) -> usize {
        match self {
            Self::Start { step } | Self::Running { step } => step + 1,
            _ => 0,
        }
    }
}

/// Decides the next action for a plan.
///
/// Read `progress` first, and `usage` and `specs` afterwards without a cache. An older view makes a step that has started
/// look reverted.
pub fn next_step(plan: &Plan, progress: &Progress, usage: &Usage, specs: &Specs) -> Decision {
    let states: Vec<StepState> = plan
        .steps
        .iter()
        .enumerate()
        .map(|(at, step)| observe(&step.action, at, progress, usage, specs))
        .collect();
    let Some(step) = states.iter().position(|state| *state != StepState::Finished) else {
        return Decision::Done;
    };
    if progress.approval == Approval::Cancelled {
        return Decision::Cancelled;
    }
    if progress.approval == Approval::Approved && states[step] == StepState::Running {
        return Decision::Running { step };
    }
    // A step may only prepare for a later step, so none starts once any step has become impossible.
    for (step, state) in states.into_iter().enumerate() {
        if let StepState::Diverged(reason) = state {
            return Decision::Stale { step, reason };
        }
    }
    if progress.approval == Approval::Pending {
        return Decision::Waiting { step, reason: "the plan has not been approved".into() };
    }
    match obstacle::obstacle(&plan.steps[step].action, usage, specs) {
        None => Decision::Start { step },
        Some(reason) if progress.waiting_seconds < WAIT_DAYS_MAX * 24 * 3600 => {
            Decision::Waiting { step, reason }
        }
        Some(reason) => Decision::Stale {
            step,
            reason: format!("the step could not start for {WAIT_DAYS_MAX} days: {reason}"),
        },
    }
}
