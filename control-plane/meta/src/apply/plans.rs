//! The life cycle of capacity plans. Metadata does not interpret their steps.
//!
//! ## Invariants
//! - The steps of a plan never change, and a plan that has ended stays as it is.
//! - At most one plan has not ended, and it is the newest.

use super::{Done, unchanged};
use crate::{Feature, Reject, State};
use undb_proto::v1::{self, ErrorCode, PlanPhase, change_plan_request::Change};

const KEPT_MAX: usize = 20;
const PROPOSAL_BYTES_MAX: usize = 256 << 10;
const MESSAGE_CHARS_MAX: usize = 1000;

impl State {
    /// Returns the capacity plans, oldest first.
    pub fn plans(&self) -> impl Iterator<Item = &v1::PlanRecord> {
        self.plans.values()
    }

    /// Returns the capacity plan of this name.
    pub fn plan_named(&self, name: &str) -> Option<&v1::PlanRecord> {
        self.plans().find(|plan| plan.name == name)
    }

    pub(super) fn change_plan(&mut self, op: v1::ChangePlanRequest) -> Done {
        self.require(Feature::Plans, "a capacity plan")?;
        let change = match op.change {
            Some(Change::Propose(proposal)) => self.proposed(op.name, proposal)?,
            Some(change) => {
                let known = self.plan_named(&op.name).ok_or_else(|| {
                    let message = format!("there is no plan {:.63}; `undb plan list` lists them", op.name);
                    Reject::new(ErrorCode::NotFound, message)
                })?;
                let plans = Vec::from_iter(self.changed(known, change)?.filter(|plan| plan != known));
                v1::MetaChange { plans, ..Default::default() }
            }
            None => return Err(Reject::invalid("the request names no change that this version knows")),
        };
        if change.plans.is_empty() {
            return unchanged(v1::MetaResult::default());
        }
        self.absorb_plans(change.plans.clone(), &change.deleted_plans);
        Ok((v1::MetaResult::default(), change))
    }

    pub(crate) fn absorb_plans(&mut self, plans: Vec<v1::PlanRecord>, deleted: &[u64]) {
        for plan in plans {
            self.plans.insert(plan.number, plan);
        }
        for number in deleted {
            self.plans.remove(number);
        }
    }

    fn proposed(&self, name: String, proposal: v1::ProposePlan) -> Result<v1::MetaChange, Reject> {
        let v1::ProposePlan { proposal_json, replaces } = proposal;
        if proposal_json.len() > PROPOSAL_BYTES_MAX {
            return Err(Reject::invalid("a plan must not be larger than 256 KiB"));
        }
        if let Some(known) = self.plan_named(&name) {
            return match known.proposal_json == proposal_json {
                true => Ok(v1::MetaChange::default()),
                false => Err(Reject::conflict(format!("plan {name} exists, and its steps cannot change"))),
            };
        }
        let mut plans = Vec::new();
        if let Some(open) = self.plans().find(|plan| !has_ended(plan)) {
            if open.is_approved {
                return Err(Reject::conflict(format!(
                    "plan {0} is being carried out; wait for it, or run `undb plan cancel {0}`",
                    open.name
                )));
            }
            if open.name != replaces {
                return Err(Reject::conflict(format!("plan {} was proposed in the meantime", open.name)));
            }
            plans.push(self.in_phase(open, PlanPhase::PlanSuperseded, &format!("replaced by {name}")));
        }
        let new = v1::PlanRecord { number: self.next_revision(), name, proposal_json, ..Default::default() };
        plans.push(self.in_phase(&new, PlanPhase::PlanProposed, ""));
        let excess = (self.plans.len() + 1).saturating_sub(KEPT_MAX);
        let deleted_plans = self.plans.keys().take(excess).copied().collect();
        Ok(v1::MetaChange { plans, deleted_plans, ..Default::default() })
    }

    /// Returns `None` if the change has already been made.
    fn changed(&self, plan: &v1::PlanRecord, change: Change) -> Result<Option<v1::PlanRecord>, Reject> {
        let refused = |why: &str| Err(Reject::conflict(format!("plan {} {why}", plan.name)));
        let (phase, is_open) = (plan.phase(), !has_ended(plan));
        Ok(Some(match change {
            Change::Approve(_) if plan.is_approved && (is_open || phase == PlanPhase::PlanDone) => {
                return Ok(None);
            }
            Change::Cancel(_) if phase == PlanPhase::PlanCancelled => return Ok(None),
            Change::Supersede(_) if phase == PlanPhase::PlanSuperseded => return Ok(None),
            Change::Progress(progress) if !is_open && progress.phase() == phase => return Ok(None),
            _ if !is_open => {
                let phase = phase.as_str_name().trim_start_matches("PLAN_").to_ascii_lowercase();
                return refused(&format!("is {phase} and cannot change; `undb plan list` shows newer plans"));
            }
            Change::Approve(_) => {
                v1::PlanRecord { is_approved: true, ..self.in_phase(plan, PlanPhase::PlanApproved, "") }
            }
            Change::Cancel(_) => self.in_phase(plan, PlanPhase::PlanCancelled, ""),
            Change::Supersede(reason) if !plan.is_approved => {
                self.in_phase(plan, PlanPhase::PlanSuperseded, &reason)
            }
            Change::Progress(progress) if plan.is_approved => self.progressed(plan, &progress)?,
            Change::Progress(_) => return refused("has not been approved"),
            Change::Supersede(_) | Change::Propose(_) => return refused("has been approved"),
        }))
    }

    fn progressed(
        &self,
        plan: &v1::PlanRecord,
        progress: &v1::PlanProgress,
    ) -> Result<v1::PlanRecord, Reject> {
        use PlanPhase::{PlanDone, PlanRunning, PlanStale, PlanWaiting};
        if ![PlanRunning, PlanWaiting, PlanDone, PlanStale].contains(&progress.phase()) {
            return Err(Reject::invalid("the progress of a plan must be running, waiting, done or stale"));
        }
        // The sender has decided on an older record, for example because its process was paused.
        if progress.steps_started < plan.steps_started {
            return Err(Reject::conflict(format!("plan {} has made progress in the meantime", plan.name)));
        }
        let mut plan = self.in_phase(plan, progress.phase(), &progress.message);
        if progress.steps_started > plan.steps_started {
            (plan.steps_started, plan.phase_since_ms) = (progress.steps_started, self.now_ms);
        }
        Ok(plan)
    }

    fn in_phase(&self, plan: &v1::PlanRecord, phase: PlanPhase, message: &str) -> v1::PlanRecord {
        let phase_since_ms = if plan.phase() == phase { plan.phase_since_ms } else { self.now_ms };
        let message = message.chars().take(MESSAGE_CHARS_MAX).collect();
        v1::PlanRecord { phase: phase as i32, phase_since_ms, message, ..plan.clone() }
    }
}

fn has_ended(plan: &v1::PlanRecord) -> bool {
    use PlanPhase::{PlanCancelled, PlanDone, PlanStale, PlanSuperseded};
    [PlanDone, PlanStale, PlanCancelled, PlanSuperseded].contains(&plan.phase())
}
