//! Objects that the control plane takes as `undb apply` gives them: shown, applied, withdrawn.

use crate::apply::Object;
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::read::Newer;
use kube::ResourceExt;
use kube::runtime::events::EventType;
use serde_json::Value;
use undb_sdk::{ApplyOutcome, ErrorCode};

/// Kinds, as the control plane is asked for them.
pub const TENANTS: &str = "tenants";
pub const POLICIES: &str = "accesspolicies";
pub const LINKS: &str = "links";
pub const USERS: &str = "users";
pub const ROUTER_GROUPS: &str = "routergroups";
pub const BACKUP_REPORTS: &str = "backupreports";

/// What only a newer control plane knows. It is handed on, or that would take its absence for a change.
pub fn handed_on(mut newer: Newer) -> Newer {
    newer.retain(|(path, _)| path.get(1).is_none_or(|part| part != "controlPlaneRef"));
    newer
}

/// With its status. None: there is no such object.
pub async fn shown(control: &dyn ControlApi, kind: &str, name: &str) -> Result<Option<Value>> {
    match control.get(kind, name, "").await {
        Err(error) if is_absent(&error) => Ok(None),
        found => Ok(found?.first().and_then(|json| serde_json::from_str(json).ok())),
    }
}

/// What is the same is not applied: each apply is a line of the audit log.
pub fn is_same(wanted: &str, shown: Option<&Value>) -> bool {
    let (Ok(wanted), Some(shown)) = (serde_json::from_str::<Value>(wanted), shown) else { return false };
    ["/spec", "/metadata/labels"].iter().all(|part| wanted.pointer(part) == shown.pointer(part))
}

/// Applies it, and tells in events of `about` what the control plane says, and which settings of `old_spec` are removed.
pub async fn apply<K: Object>(
    ctx: &Ctx,
    control: &dyn ControlApi,
    about: &K,
    wanted: &str,
    old_spec: Option<&Value>,
) -> Result<()> {
    let outcome = control.apply(wanted.to_owned()).await?;
    report(ctx, about, &outcome).await;
    if let Some(removed) =
        old_spec.filter(|_| outcome.result == "configured").and_then(|old| removals(old, wanted))
    {
        ctx.event(about, EventType::Warning, "SettingsRemoved", removed).await;
    }
    Ok(())
}

/// Describes the TTL, quotas, limits and change retention that `old_spec` has and the object `wanted` lacks, if there are any.
fn removals(old_spec: &Value, wanted: &str) -> Option<String> {
    let mut old: Value = serde_json::from_str(wanted).ok()?;
    old["spec"] = old_spec.clone();
    let (old, new) = (undb_spec::parse_stored(&old.to_string()).ok()?, undb_spec::parse_stored(wanted).ok()?);
    let removed = undb_spec::differences(&old, &new).into_iter().filter(undb_spec::Change::is_removal);
    let removed: Vec<String> = removed.map(|change| change.to_string()).collect();
    (!removed.is_empty())
        .then(|| format!("removed, because the spec does not have them: {}", removed.join(", ")))
}

/// Records the control plane's answer to an apply as events of `about`.
pub async fn report<K: Object>(ctx: &Ctx, about: &K, outcome: &ApplyOutcome) {
    if outcome.result == "unchanged" {
        return;
    }
    tracing::info!(kind = %K::kind(&()), object = about.name_any(), result = outcome.result, "applied");
    let note = format!("applied to the control plane: {}", outcome.result);
    ctx.event(about, EventType::Normal, "Applied", note).await;
    // Also that a deleted table of this name is still kept: the new one is empty, and who did not mean to
    // delete it has some days to notice.
    for warning in &outcome.warnings {
        ctx.event(about, EventType::Warning, "ControlPlaneWarns", warning.as_str()).await;
    }
}

/// Afterwards the control plane has no such object.
pub async fn withdraw(control: &dyn ControlApi, kind: &str, name: &str) -> Result<()> {
    match control.delete(kind, name, false).await {
        Err(error) if !is_absent(&error) => Err(error),
        _ => Ok(()),
    }
}

fn is_absent(error: &Error) -> bool {
    matches!(error, Error::Control(error) if error.code() == ErrorCode::NotFound)
}
