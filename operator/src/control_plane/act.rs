//! Does what `replace`, `resize` and `roll` have decided about a member of metadata, and says what is reported of the members.

use super::observe::claim_name;
use super::replace::Replace;
use super::resize::Resize;
use super::roll::Step;
use crate::apply::api;
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::fence;
use crate::workload::{Role, names};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{DeleteParams, EvictParams, PostParams, Preconditions};
use kube::runtime::events::EventType;
use undb_crd::ControlPlane;

/// What is reported while a member is replaced.
pub(super) const REPLACING: &str = "ReplacingMember";
/// What is reported while the number of members changes.
pub(super) const RESIZING: &str = "ResizingMetadata";

/// The first that is not refused; the answer is what is reported of the members.
pub(super) async fn replace_one(
    ctx: &Ctx,
    subject: &Subject<ControlPlane>,
    control: Option<&dyn ControlApi>,
    candidates: &[Replace],
) -> Result<Step> {
    let mut refused = Vec::new();
    for next in candidates {
        let message = next.message();
        match next {
            Replace::Change { remove, add, .. } => {
                let control = control.ok_or_else(|| {
                    Error::Fatal(
                        "internal error: a membership change was planned without a connection to the \
                         control plane"
                            .into(),
                    )
                })?;
                if let Err(error) = control.change_meta_members(*remove, add).await {
                    refused.push(format!("{message}: {error}"));
                    if error.needs_a_person() {
                        continue;
                    }
                    // It may be under way, and there is one at a time.
                    break;
                }
            }
            Replace::Discard { name, pod_uid } => discard(ctx, &subject.namespace, name, pod_uid).await?,
        }
        ctx.event(&subject.object, EventType::Warning, REPLACING, message.clone()).await;
        return Ok(Step::Wait { reason: REPLACING, message });
    }
    Ok(Step::Wait { reason: REPLACING, message: refused.join("; ") })
}

/// Takes a step of `resize`, and returns what is reported of the members.
pub(super) async fn resize_once(
    ctx: &Ctx,
    subject: &Subject<ControlPlane>,
    control: Option<&dyn ControlApi>,
    step: &Resize,
) -> Result<Step> {
    let message = step.message();
    match (step, control) {
        (Resize::AwaitGroup, _) | (Resize::Remove { .. }, None) => {
            return Ok(Step::Wait { reason: RESIZING, message });
        }
        (Resize::Remove { member_id, .. }, Some(control)) => {
            if let Err(error) = control.change_meta_members(*member_id, "").await {
                return Ok(Step::Wait { reason: RESIZING, message: format!("{message}: {error}") });
            }
        }
        (Resize::DeleteClaim { name, uid }, _) => {
            let claims = api::<PersistentVolumeClaim>(ctx, &subject.namespace);
            ignore_gone(claims.delete(name, &this_one(uid.clone())).await)?;
        }
        (Resize::BeginShrink(_) | Resize::Scale(_) | Resize::EndShrink, _) => {}
    }
    ctx.event(&subject.object, EventType::Normal, RESIZING, message.clone()).await;
    Ok(Step::Wait { reason: RESIZING, message })
}

/// The claim stays until its Pod is gone, and the StatefulSet makes both anew.
async fn discard(ctx: &Ctx, namespace: &str, name: &str, pod_uid: &str) -> Result<()> {
    let claims = api::<PersistentVolumeClaim>(ctx, namespace);
    if let Some(claim) = claims.get_opt(&claim_name(name)).await? {
        ignore_gone(claims.delete(&claim_name(name), &this_one(claim.uid())).await)?;
    }
    ignore_gone(api::<Pod>(ctx, namespace).delete(name, &this_one(Some(pod_uid.into()))).await)
}

/// One member at most; the answer is what is reported: the step, or why it was refused.
pub(super) async fn restart_one(ctx: &Ctx, subject: &Subject<ControlPlane>, step: &Step) -> Result<Step> {
    let Subject { object: parent, namespace, .. } = subject;
    let pods = api::<Pod>(ctx, namespace);
    let delete = |uid: &str| this_one(Some(uid.into()));
    let (name, done) = match step {
        Step::Done | Step::Wait { .. } => return Ok(step.clone()),
        Step::Evict { name, uid } => {
            let params =
                EvictParams { delete_options: Some(delete(uid)), post_options: PostParams::default() };
            (name, pods.evict(name, &params).await.map(|_| ()))
        }
        Step::Delete { name, uid } => (name, pods.delete(name, &delete(uid)).await.map(|_| ())),
    };
    match done.map_err(Error::from) {
        Ok(()) => {
            let note = format!("restarting {name} with the new Pod template");
            ctx.event(parent, EventType::Normal, "RollingMetadata", note).await;
        }
        Err(error) if error.is_not_found() || error.is_conflict() => {}
        Err(error) if error.is_too_many_requests() => {
            let message =
                format!("the metadata PodDisruptionBudget does not allow evicting {name} now: {error}");
            return Ok(Step::Wait { reason: "WaitingForBudget", message });
        }
        // So it answers while two budgets select a Pod, and for troubles of its own.
        Err(error) if error.code() == Some(500) => {
            let labels = pods.get_opt(name).await?.map(|pod| pod.labels().clone()).unwrap_or_default();
            let own = names::service_name(&parent.name_any(), Role::Meta);
            let second = fence::second_now(ctx, namespace, &own, &labels).await?.ok_or(error)?;
            let message = format!("{name}: {}", fence::two_budgets(&second));
            return Ok(Step::Wait { reason: fence::TWO_BUDGETS, message });
        }
        Err(error) => return Err(error),
    }
    Ok(step.clone())
}

fn this_one(uid: Option<String>) -> DeleteParams {
    DeleteParams {
        preconditions: Some(Preconditions { uid, resource_version: None }),
        ..DeleteParams::default()
    }
}

fn ignore_gone<T>(deleted: Result<T, kube::Error>) -> Result<()> {
    match deleted.map_err(Error::from) {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        outcome => outcome.map(|_| ()),
    }
}
