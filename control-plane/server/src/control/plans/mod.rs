//! The admin calls for capacity plans. Cluster control only validates and stores plans, and never acts on them.

use super::shared::Control;
use serde_json::{Value, json};
use undb_meta::plan::View;
use undb_planner::{Action, Plan, STEPS_MAX, StoredPlan};
use undb_proto::v1::{self, ErrorCode, change_plan_request::Change, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{API_VERSION, Object, TableMigration};

impl Control {
    /// Returns false if the change had already been made.
    pub(super) async fn record_plan_change(&self, request: v1::ChangePlanRequest) -> Result<bool, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        if let Some(Change::Propose(proposal)) = &request.change {
            validate(&request.name, &proposal.proposal_json)
                .map_err(|problem| wire_error(ErrorCode::InvalidArgument, problem))?;
        }
        let name = request.name.clone();
        let before = self.0.meta.state().plan_named(&name).cloned();
        let change = request.change.clone();
        self.0.meta.propose(epoch, Op::ChangePlan(request)).await.map_err(v1::Error::from)?;
        Ok(has_made(change.as_ref(), before.as_ref(), self.0.meta.state().plan_named(&name)))
    }
}

/// Returns whether an accepted change had an effect. A plan that is being carried out also changes by itself, so a difference
/// between its records does not show that.
fn has_made(
    change: Option<&Change>,
    before: Option<&v1::PlanRecord>,
    after: Option<&v1::PlanRecord>,
) -> bool {
    match change {
        Some(Change::Propose(_)) => before.is_none(),
        Some(Change::Approve(_)) => !before.is_some_and(|plan| plan.is_approved),
        _ => before != after,
    }
}

/// Refuses a plan that could not be read or carried out later.
fn validate(name: &str, proposal_json: &str) -> Result<(), String> {
    let plan: Plan =
        serde_json::from_str(proposal_json).map_err(|error| format!("the plan cannot be read: {error}"))?;
    if !(1..=STEPS_MAX).contains(&plan.steps.len()) {
        return Err(format!("the plan has {} steps, but must have 1 to {STEPS_MAX}", plan.steps.len()));
    }
    // The name must leave room for the number of a step.
    undb_spec::check_name(name).and(undb_spec::check_name(&format!("{name}-{STEPS_MAX}")))?;
    for (at, step) in plan.steps.iter().enumerate() {
        let problem = match &step.action {
            Action::Scale(scale) => undb_spec::check_name(&scale.store_cluster).err(),
            Action::Move(change) => {
                let migration = TableMigration::new(TableMigration::KIND, name, change.migration());
                Object::TableMigration(migration).violations().first().map(ToString::to_string)
            }
        };
        if let Some(problem) = problem {
            return Err(format!("step {} is invalid: {problem}", at + 1));
        }
    }
    Ok(())
}

/// Returns the plan of this name, or all plans with the oldest first.
pub(super) fn objects(view: &View<'_>, name: &str) -> Result<Vec<Value>, v1::Error> {
    let object = |record: &v1::PlanRecord| {
        let plan = StoredPlan::from_record(record, view.now.wall_ms).map_err(|error| {
            wire_error(ErrorCode::Internal, format!("this version cannot read plan {}: {error}", record.name))
        })?;
        let mut object = json!(plan);
        (object["apiVersion"], object["kind"]) = (API_VERSION.into(), "Plan".into());
        object["status"]["ready"] = (!plan.status.phase.is_active()).into();
        object["status"]["summary"] = plan.spec.proposal.summary().into();
        Ok(object)
    };
    view.state.plans().filter(|plan| name.is_empty() || plan.name == name).map(object).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_during_a_repeated_request_is_not_its_effect() {
        let proposed = v1::PlanRecord::default();
        let approved = v1::PlanRecord { is_approved: true, ..proposed.clone() };
        let running = v1::PlanRecord { steps_started: 1, ..approved.clone() };
        let (approve, propose) = (Change::Approve(v1::Empty {}), Change::Propose(v1::ProposePlan::default()));
        assert!(has_made(Some(&approve), Some(&proposed), Some(&running)));
        assert!(!has_made(Some(&approve), Some(&approved), Some(&running)));
        assert!(has_made(Some(&propose), None, Some(&approved)));
        assert!(!has_made(Some(&propose), Some(&proposed), Some(&approved)));
    }

    #[test]
    fn a_plan_that_could_not_be_carried_out_is_refused() {
        let plan = |window: &str| {
            let change = json!({"table": "t", "tableId": 1, "from": "a", "to": "b", "window": window, "bytesPerSecond": 1});
            let step = json!({"action": {"move": change}, "reason": "", "bytes": 0, "durationSeconds": 0, "effects": []});
            json!({"steps": [step]}).to_string()
        };
        assert_eq!(validate("p", &plan("22:00-04:00")), Ok(()));
        for (name, proposal, cause) in [
            ("p", plan("night"), "step 1 is invalid"),
            ("p", "{}".into(), "0 steps"),
            ("p", "[".into(), "cannot be read"),
            ("P", plan("22:00-04:00"), "`P`"),
            (&"p".repeat(62), plan("22:00-04:00"), "name"),
        ] {
            let problem = validate(name, &proposal).expect_err(cause);
            assert!(problem.contains(cause), "{problem}");
        }
    }
}
