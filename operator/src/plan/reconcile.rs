//! One pass over one Plan.

use super::{Plans, execute, stored};
use crate::apply::{FIELD_MANAGER, api};
use crate::conditions::{self, Condition};
use crate::control::ControlApi;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Event, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::scope::Scope;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{Plan, PlanStatus};
use undb_planner::{PlanPhase, StoredPlan};
use undb_proto::v1::{self, change_plan_request::Change};
use undb_sdk::ErrorCode;
use undb_spec::ControlPlaneRef;

/// The plan as its control plane has it.
pub struct Scene {
    stored: StoredPlan,
    control: Arc<dyn ControlApi>,
}

/// What a pass does.
pub enum Step {
    Nothing,
    /// Passes on an approval or a cancellation.
    Decide(Change),
    Execute,
}

impl Reconcile for Plans {
    type Kind = Plan;
    type Status = PlanStatus;
    type Desired = ();
    type Observed = Scene;
    type Plan = Step;
    /// The plan after the pass.
    type Done = StoredPlan;

    const CONCURRENCY: u16 = 2;
    const BUSY: Duration = Duration::from_secs(3);
    /// Only a plan that has ended is settled.
    const IDLE: Duration = Duration::from_secs(3600);

    fn watch(controller: Watched<Plan>, _: &Scope) -> Watched<Plan> {
        controller
    }

    fn control_plane_ref(plan: &Plan) -> Option<Option<&ControlPlaneRef>> {
        Some(plan.spec.control_plane_ref.as_ref())
    }

    fn resolve(_: &Subject<Plan>, _: &Settings) -> Result<()> {
        Ok(())
    }

    async fn observe(ctx: &Ctx, subject: &Subject<Plan>, (): &()) -> Result<Scene> {
        let control = ctx.control.connect(&subject.namespace, &subject.control_plane()?.name_any()).await?;
        Ok(Scene { stored: find(control.as_ref(), &subject.name).await?, control })
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Step> {
        let (wanted, stored) = (&seen.subject.object.spec, &seen.observed.stored);
        Ok(match () {
            () if stored.status.phase.has_ended() => Step::Nothing,
            () if wanted.cancelled => Step::Decide(Change::Cancel(v1::Empty {})),
            () if stored.spec.approved => Step::Execute,
            // An administrator has approved the steps of this object, so no other steps may run in their place.
            () if wanted.proposal.steps != stored.spec.proposal.steps => {
                let problem = "differs from the control plane's plan of this name; delete this object, and the \
                               operator creates it again";
                return Err(Error::invalid("spec.steps", problem));
            }
            () if wanted.approved => Step::Decide(Change::Approve(v1::Empty {})),
            () => Step::Nothing,
        })
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, step: &Step) -> Result<Acted<StoredPlan>> {
        let (subject, Scene { stored, control }) = (seen.subject, seen.observed);
        let outcome = match step {
            Step::Nothing => Ok(()),
            Step::Decide(change) => control.change_plan(&subject.name, change.clone()).await,
            Step::Execute => execute::advance(ctx, subject, control.as_ref(), stored).await,
        };
        match outcome {
            // The plan was cancelled or superseded after it had been read.
            Err(Error::Control(error)) if error.code() == ErrorCode::Conflict => {}
            outcome => outcome?,
        }
        let now = match step {
            Step::Nothing => stored.clone(),
            _ => find(control.as_ref(), &subject.name).await?,
        };
        show_decisions(ctx, subject, &now).await?;
        Ok(Acted::new(now))
    }

    fn status(seen: &Seen<'_, Self>, _: &Step, acted: &Acted<StoredPlan>, status: &mut PlanStatus) {
        let StoredPlan { spec, status: progress, .. } = &acted.done;
        let (phase, is_active) = (progress.phase.as_str(), progress.phase.is_active());
        let message = match progress.phase {
            PlanPhase::Proposed => "set spec.approved to true to have the steps carried out",
            _ => &progress.reason,
        };
        status.phase = Some(phase.into());
        (status.summary, status.steps_started) = (Some(spec.proposal.summary()), progress.steps_started);
        let conditions = [
            Condition::new("Ready", !is_active, phase, message),
            Condition::new("Reconciling", is_active, phase, message),
            Condition::new("Stalled", false, "NotStalled", ""),
        ];
        status.set_conditions(conditions, seen.subject.object.metadata.generation, seen.now_ms);
    }

    fn is_settled(_: &Seen<'_, Self>, _: &Step, acted: &Acted<StoredPlan>, _: &PlanStatus) -> bool {
        acted.done.status.phase.has_ended()
    }

    fn events(seen: &Seen<'_, Self>, status: &PlanStatus) -> Vec<Event> {
        let before = seen.subject.object.status.as_ref().map(|status| (&status.phase, status.steps_started));
        let has_changed = before != Some((&status.phase, status.steps_started));
        let ready = conditions::find(&status.conditions, "Ready").filter(|_| has_changed);
        let is_stale = status.phase.as_deref() == Some(PlanPhase::Stale.as_str());
        let event = if is_stale { Event::warning } else { Event::normal };
        Vec::from_iter(ready.map(|ready| event(&ready.reason, ready.message.clone())))
    }
}

async fn find(control: &dyn ControlApi, name: &str) -> Result<StoredPlan> {
    let problem = "the control plane has no plan of this name. Plans cannot be written by hand; delete this object, and \
                   run `undb plan propose` for a new one";
    stored(control, name).await?.pop().ok_or_else(|| Error::invalid("metadata.name", problem))
}

/// Copies an approval or a cancellation that was made with the CLI, in the console or by the policy.
async fn show_decisions(ctx: &Ctx, subject: &Subject<Plan>, stored: &StoredPlan) -> Result<()> {
    let shown = &subject.object.spec;
    let decisions = [
        ("approved", stored.spec.approved, shown.approved),
        ("cancelled", stored.spec.cancelled, shown.cancelled),
    ];
    for (field, ..) in decisions.into_iter().filter(|(_, is_made, is_shown)| *is_made && !is_shown) {
        let body = json!({"metadata": {"uid": subject.object.uid()}, "spec": {field: true}});
        let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
        api::<Plan>(ctx, &subject.namespace).patch(&subject.name, &params, &Patch::Merge(&body)).await?;
    }
    Ok(())
}
