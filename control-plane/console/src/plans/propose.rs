//! Proposes a plan at intervals, withdraws one that is no longer good, and applies the approval policy.

use crate::Config;
use crate::usage::Usage;
use std::time::Duration;
use undb_planner::{Plan, PlanPhase, Review, StepKind, StoredPlan, propose, review};
use undb_proto::v1::{self, change_plan_request::Change};
use undb_sdk::{Admin, Result};

/// The first proposal waits for this many samples, so that it does not rest on a moment's CPU use.
const FIRST_SAMPLES: u32 = 10;
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// For this long after a plan was cancelled or became stale, the policy approves nothing.
const POLICY_PAUSE_SECONDS: u64 = 24 * 3600;

pub(super) async fn keep_proposing(admin: Admin, usage: Usage, config: Config) {
    let interval = Duration::from_secs(config.plan_seconds.into());
    let mut pause = interval.min(Duration::from_secs((FIRST_SAMPLES * config.sample_seconds).into()));
    loop {
        tokio::time::sleep(pause).await;
        let error =
            propose_once(&admin, &usage, &config.auto_approve).await.err().map(|error| error.to_string());
        if error.is_some() && error != usage.findings().error {
            tracing::warn!(error, "cannot propose a capacity plan");
        }
        pause = if error.is_some() { interval.min(RETRY_INTERVAL_MAX) } else { interval };
        usage.set_plan_error(error);
    }
}

async fn propose_once(admin: &Admin, usage: &Usage, policy: &[StepKind]) -> Result<()> {
    let plans = super::read(admin, "").await?;
    let open = plans.iter().find(|plan| !plan.status.phase.has_ended());
    let unapproved = open.filter(|plan| !plan.spec.approved);
    let reviewed = unapproved.map(|plan| plan.spec.proposal.clone());
    let (proposal, verdict) = usage
        .plan_with(admin.read_usage(0).await?, move |usage, history, specs, now_ms| {
            let verdict = reviewed.map(|plan| review(&plan, usage, history, specs, now_ms));
            (propose(usage, history, specs, now_ms), verdict)
        })
        .await;
    usage.set_proposal(proposal.clone());
    let (name, pending) = match (open, verdict) {
        (Some(_), None) => return Ok(()),
        (Some(plan), Some(Review::Keep))
            if proposal.steps.is_empty() && plan.spec.proposal.retires.is_none() =>
        {
            let reason = "its steps are no longer needed".into();
            return admin.change_plan(plan.name(), Change::Supersede(reason)).await.map(drop);
        }
        (Some(plan), Some(Review::Keep)) => (plan.name().to_owned(), &plan.spec.proposal),
        (Some(plan), Some(Review::Supersede { reason })) if proposal.steps.is_empty() => {
            return admin.change_plan(plan.name(), Change::Supersede(reason)).await.map(drop);
        }
        (None, _) if proposal.steps.is_empty() => return Ok(()),
        _ => {
            let name = super::store(admin, &proposal, unapproved).await?;
            tracing::info!(plan = name, steps = proposal.summary(), "proposed a capacity plan");
            (name, &proposal)
        }
    };
    if needs_no_approval(pending, policy, &plans) {
        admin.change_plan(&name, Change::Approve(v1::Empty {})).await?;
        tracing::info!(plan = name, "approved a capacity plan by policy");
    }
    Ok(())
}

/// The policy must not overrule an administrator who has cancelled a plan, or a GitOps tool that has reverted a step.
fn needs_no_approval(proposal: &Plan, policy: &[StepKind], earlier: &[StoredPlan]) -> bool {
    let was_stopped = |plan: &StoredPlan| {
        matches!(plan.status.phase, PlanPhase::Cancelled | PlanPhase::Stale)
            && plan.status.phase_seconds < POLICY_PAUSE_SECONDS
    };
    proposal.retires.is_none() && proposal.is_approved_by(policy) && !earlier.iter().any(was_stopped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_planner::{Action, PlanStatus, Scale, Step};

    #[test]
    fn the_policy_pauses_for_a_day_after_a_plan_was_stopped_and_never_retires() {
        let action = Action::Scale(Scale { store_cluster: "a".into(), from: 3, to: 4 });
        let step = Step { action, reason: String::new(), bytes: 0, duration_seconds: 0, effects: Vec::new() };
        let proposal = Plan { steps: vec![step], ..Plan::default() };
        let after = |phase, hours: u64| {
            let status = PlanStatus { phase, phase_seconds: hours * 3600, ..PlanStatus::default() };
            needs_no_approval(
                &proposal,
                &[StepKind::ScaleOut],
                &[StoredPlan { status, ..StoredPlan::default() }],
            )
        };
        assert!(
            after(PlanPhase::Done, 0) && after(PlanPhase::Superseded, 0) && after(PlanPhase::Cancelled, 24)
        );
        assert!(!after(PlanPhase::Cancelled, 23) && !after(PlanPhase::Stale, 23));
        assert!(!needs_no_approval(&proposal, &[StepKind::Move, StepKind::ScaleIn], &[]));
        let retirement = Plan { retires: Some("b".into()), ..proposal.clone() };
        assert!(!needs_no_approval(&retirement, &[StepKind::ScaleOut], &[]));
    }
}
