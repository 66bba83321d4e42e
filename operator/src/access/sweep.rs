//! Withdraws what we have applied and whose object went without us: its finalizer was taken off by hand, or it went
//! with a ControlPlane that has since come back over the same volumes.

use super::reconcile::Declared;
use crate::apply::Object;
use crate::backup::REPORT_PREFIX;
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::declared::{self, BACKUP_REPORTS, POLICIES, ROUTER_GROUPS, TENANTS};
use crate::error::{Error, Result};
use crate::read;
use crate::workload::{FIELD_MANAGER, LABEL_MANAGED_BY, names};
use kube::ResourceExt;
use kube::runtime::events::EventType;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use undb_crd::{AccessPolicy, BackupSchedule, ControlPlane, Router, Tenant};
use undb_sdk::ErrorCode;

/// A sweep lists everything on both sides, and nearly always finds nothing.
const EVERY_MS: u64 = 5 * 60 * 1000;

/// When each ControlPlane was swept, by its uid and its last recovery. Clones share it.
#[derive(Clone, Default)]
pub struct Swept(
    // Leaf lock.
    Arc<Mutex<HashMap<String, u64>>>,
);

/// At once for a new operator, for a new ControlPlane, and after a recovery: a cold backup that was behind brings back
/// what was withdrawn. Then every few minutes.
pub async fn sweep(ctx: &Ctx, parent: &ControlPlane, control: &dyn ControlApi) -> Result<()> {
    let recovery = parent.status.as_ref().and_then(|status| status.recovery.as_ref()?.id.as_deref());
    let key = format!("{}/{}", parent.uid().unwrap_or_default(), recovery.unwrap_or_default());
    let now_ms = ctx.clock.now_ms();
    let is_due = {
        let mut swept = ctx.swept.0.lock();
        swept.retain(|_, at_ms| now_ms.abs_diff(*at_ms) < EVERY_MS);
        !swept.contains_key(&key)
    };
    if !is_due {
        return Ok(());
    }
    let namespace = parent.namespace().unwrap_or_default();
    let has_label = |object: &Value, _: &str| object["metadata"]["labels"][LABEL_MANAGED_BY] == FIELD_MANAGER;
    for name in orphans::<AccessPolicy>(ctx, control, &namespace, POLICIES, has_label).await? {
        let outcome = AccessPolicy::withdraw(control, &name).await;
        tell(ctx, parent, format!("AccessPolicy {name}"), outcome).await?;
    }
    for name in orphans::<Tenant>(ctx, control, &namespace, TENANTS, has_label).await? {
        let outcome = Tenant::withdraw(control, &name).await;
        tell(ctx, parent, format!("Tenant {name}"), outcome).await?;
    }
    let has_our_address = |object: &Value, name: &str| {
        object["spec"]["routers"] == json!([names::group_endpoint(name, &namespace)])
    };
    for name in orphans::<Router>(ctx, control, &namespace, ROUTER_GROUPS, has_our_address).await? {
        let outcome = declared::withdraw(control, ROUTER_GROUPS, &name).await;
        tell(ctx, parent, format!("Router {name}"), outcome).await?;
    }
    // A BackupSchedule has no finalizer, so this is how its report ends. Older releases do not know the kind.
    let is_of_schedule = |_: &Value, name: &str| name.starts_with(REPORT_PREFIX);
    match orphans::<BackupSchedule>(ctx, control, &namespace, BACKUP_REPORTS, is_of_schedule).await {
        Err(Error::Control(error)) if error.code() == ErrorCode::InvalidArgument => {}
        names => {
            for name in names? {
                declared::withdraw(control, BACKUP_REPORTS, &name).await?;
            }
        }
    }
    ctx.swept.0.lock().insert(key, now_ms);
    Ok(())
}

async fn orphans<K: Object>(
    ctx: &Ctx,
    control: &dyn ControlApi,
    namespace: &str,
    kind: &str,
    is_ours: impl Fn(&Value, &str) -> bool,
) -> Result<Vec<String>> {
    // IMPORTANT: asked before the list, so that one that was made in between is not taken for an old one.
    let known = control.get(kind, "", "").await?;
    let name_if_ours = |json: &String| {
        let object: Value = serde_json::from_str(json).ok()?;
        let name = object["metadata"]["name"].as_str()?;
        is_ours(&object, name).then(|| name.to_owned())
    };
    let mut ours: Vec<String> = known.iter().filter_map(name_if_ours).collect();
    if !ours.is_empty() {
        let wanted = read::named::<K>(ctx, namespace).await?;
        let wanted: BTreeSet<String> = wanted.iter().map(ResourceExt::name_any).collect();
        ours.retain(|name| !wanted.contains(name.strip_prefix(REPORT_PREFIX).unwrap_or(name)));
    }
    Ok(ours)
}

/// One that is refused holds up no other.
async fn tell(ctx: &Ctx, parent: &ControlPlane, what: String, outcome: Result<()>) -> Result<()> {
    let (reason, note) = match outcome {
        Ok(()) => (
            "Withdrawn",
            format!(
                "{what} was deleted without the operator's cleanup, and has now been removed from the \
             control plane"
            ),
        ),
        Err(error) if error.needs_a_person() => (
            "NotWithdrawn",
            format!(
                "{what} was deleted from Kubernetes, but cannot be removed from the control plane: {error}"
            ),
        ),
        Err(error) => return Err(error),
    };
    ctx.event(parent, EventType::Warning, reason, note).await;
    Ok(())
}
