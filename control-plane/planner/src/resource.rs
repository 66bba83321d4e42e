//! The Plan resource: a proposal with its name, its approval and its progress.

use crate::{Approval, Decision, MigrationState, Move, Plan, Progress};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use undb_proto::v1;
use undb_spec::{ByteSize, ControlPlaneRef, Metadata, MigrationPhase, TableMigrationSpec};

/// A summary names this many steps.
const SUMMARY_STEPS_MAX: usize = 3;

/// A plan as `Admin::get` returns it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StoredPlan {
    /// The name.
    pub metadata: Metadata,
    /// The proposal and the decisions about it.
    pub spec: PlanSpec,
    /// The progress.
    pub status: PlanStatus,
}

/// The proposal of the Plan, and the decisions about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlanSpec {
    #[serde(flatten)]
    #[allow(missing_docs, reason = "a comment here would replace the description of the whole spec")]
    pub proposal: Plan,
    /// Set this to true to have the steps carried out. Cannot be undone.
    #[serde(default)]
    pub approved: bool,
    /// Set this to true so that no further step starts. Cannot be undone.
    #[serde(default)]
    pub cancelled: bool,
    /// The ControlPlane that the plan belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
}

/// The progress of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlanStatus {
    /// The phase.
    pub phase: PlanPhase,
    /// What the plan does or waits for, or why it has ended.
    pub reason: String,
    /// The number of steps that have started.
    pub steps_started: u32,
    /// The time since `phase` or `steps_started` changed.
    pub phase_seconds: u64,
}

/// The phases of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlanPhase {
    /// The plan awaits approval.
    #[default]
    Proposed,
    /// The plan is approved, but the operator or the planner has not picked it up yet.
    Approved,
    /// A step is in progress.
    Running,
    /// The next step cannot start yet.
    Waiting,
    /// All steps have finished.
    Done,
    /// The plan has ended, because something else changed an object that it depends on.
    Stale,
    /// The plan was cancelled.
    Cancelled,
    /// The plan was withdrawn before anybody approved it.
    Superseded,
}

impl PlanPhase {
    /// Returns the name that the status shows.
    pub fn as_str(self) -> &'static str {
        ["Proposed", "Approved", "Running", "Waiting", "Done", "Stale", "Cancelled", "Superseded"]
            [self as usize]
    }

    /// Returns whether the plan is approved and has not ended.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Approved | Self::Running | Self::Waiting)
    }

    /// Returns whether the plan will never change again.
    pub fn has_ended(self) -> bool {
        self != Self::Proposed && !self.is_active()
    }
}

impl StoredPlan {
    /// Reads a record of metadata. `now_ms` is the time of metadata.
    pub fn from_record(record: &v1::PlanRecord, now_ms: u64) -> Result<Self, serde_json::Error> {
        let phase = match record.phase() {
            v1::PlanPhase::PlanProposed => PlanPhase::Proposed,
            v1::PlanPhase::PlanApproved => PlanPhase::Approved,
            v1::PlanPhase::PlanRunning => PlanPhase::Running,
            v1::PlanPhase::PlanWaiting => PlanPhase::Waiting,
            v1::PlanPhase::PlanDone => PlanPhase::Done,
            v1::PlanPhase::PlanCancelled => PlanPhase::Cancelled,
            v1::PlanPhase::PlanSuperseded => PlanPhase::Superseded,
            v1::PlanPhase::PlanStale | v1::PlanPhase::Unspecified => PlanPhase::Stale,
        };
        Ok(Self {
            metadata: Metadata { name: record.name.clone(), ..Metadata::default() },
            spec: PlanSpec {
                proposal: serde_json::from_str(&record.proposal_json)?,
                approved: record.is_approved,
                cancelled: phase == PlanPhase::Cancelled,
                control_plane_ref: None,
            },
            status: PlanStatus {
                phase,
                reason: record.message.clone(),
                steps_started: record.steps_started,
                phase_seconds: now_ms.saturating_sub(record.phase_since_ms) / 1000,
            },
        })
    }

    /// Returns the plan's name.
    pub fn name(&self) -> &str {
        &self.metadata.name
    }

    /// Returns the name of the TableMigration of a step, so that a repeated attempt finds it.
    pub fn migration_name(&self, step: usize) -> String {
        format!("{}-{}", self.name(), step + 1)
    }

    /// Returns the indexes of the moves that may have a TableMigration. The last of them may not be recorded as started.
    pub fn started_moves(&self) -> impl Iterator<Item = (usize, &Move)> {
        let steps = self.spec.proposal.steps.iter().enumerate();
        let unrecorded = usize::from(self.status.phase.is_active());
        steps.take(self.status.steps_started as usize + unrecorded).filter_map(|(at, step)| {
            match &step.action {
                crate::Action::Move(change) => Some((at, change)),
                crate::Action::Scale(_) => None,
            }
        })
    }

    /// Returns the argument of [`next_step`](crate::next_step).
    pub fn progress(&self, migrations: BTreeMap<usize, MigrationState>) -> Progress {
        let approval = match (self.spec.cancelled, self.spec.approved) {
            (true, _) => Approval::Cancelled,
            (false, true) => Approval::Approved,
            (false, false) => Approval::Pending,
        };
        let is_waiting = self.status.phase == PlanPhase::Waiting;
        Progress {
            approval,
            steps_started: self.status.steps_started as usize,
            migrations,
            waiting_seconds: if is_waiting { self.status.phase_seconds } else { 0 },
        }
    }

    /// Returns what to record in metadata for a decision, or `None` if that is already recorded.
    ///
    /// For [`Decision::Start`], send the report *before* acting: metadata refuses it if the plan has been cancelled. The step
    /// counts as started with the report for [`Decision::Running`].
    pub fn report(&self, decision: &Decision) -> Option<v1::PlanProgress> {
        let steps = &self.spec.proposal.steps;
        let title = |at: usize| {
            let action = steps.get(at).map(|step| step.action.to_string()).unwrap_or_default();
            format!("step {} of {} ({action})", at + 1, steps.len())
        };
        let (phase, started, message) = match decision {
            Decision::Start { step } => {
                (v1::PlanPhase::PlanRunning, *step, format!("{} starts", title(*step)))
            }
            Decision::Running { step } => {
                (v1::PlanPhase::PlanRunning, step + 1, format!("{} is in progress", title(*step)))
            }
            Decision::Waiting { step, reason } => {
                (v1::PlanPhase::PlanWaiting, *step, format!("{} waits: {reason}", title(*step)))
            }
            Decision::Stale { step, reason } => {
                (v1::PlanPhase::PlanStale, 0, format!("{} no longer applies: {reason}", title(*step)))
            }
            Decision::Done => (v1::PlanPhase::PlanDone, steps.len(), "all steps have finished".into()),
            Decision::Cancelled => return None,
        };
        let steps_started = u32::try_from(started).unwrap_or(u32::MAX).max(self.status.steps_started);
        let is_recorded = (steps_started, &message) == (self.status.steps_started, &self.status.reason);
        (!is_recorded || matches!(decision, Decision::Start { .. })).then_some(v1::PlanProgress {
            phase: phase as i32,
            steps_started,
            message,
        })
    }
}

impl Plan {
    /// Returns the first few steps in one line.
    pub fn summary(&self) -> String {
        let mut parts: Vec<String> =
            self.steps.iter().take(SUMMARY_STEPS_MAX).map(|step| step.action.to_string()).collect();
        if self.steps.len() > SUMMARY_STEPS_MAX {
            parts.push(format!("and {} more", self.steps.len() - SUMMARY_STEPS_MAX));
        }
        parts.join("; ")
    }
}

impl Move {
    /// Returns the spec of the TableMigration that carries out the move.
    pub fn migration(&self) -> TableMigrationSpec {
        TableMigrationSpec {
            table: self.table.clone(),
            to: self.to.clone(),
            bytes_per_second: (self.bytes_per_second > 0).then_some(ByteSize(self.bytes_per_second)),
            window: self.window.clone(),
            ..TableMigrationSpec::default()
        }
    }
}

impl From<MigrationPhase> for MigrationState {
    fn from(phase: MigrationPhase) -> Self {
        match phase {
            MigrationPhase::Moving | MigrationPhase::Paused | MigrationPhase::Halted => Self::Running,
            MigrationPhase::Done => Self::Done,
            MigrationPhase::Returning | MigrationPhase::Cancelled | MigrationPhase::Superseded => {
                Self::Abandoned
            }
        }
    }
}
