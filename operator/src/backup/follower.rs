//! The Deployment that saves the changes of a BackupSchedule's tables, by running `undb backup follow`.

use super::{job, schedule};
use crate::apply::{self, api, owner_reference};
use crate::conditions::Condition;
use crate::ctx::{Ctx, Settings};
use crate::driver::Subject;
use crate::error::Result;
use crate::workload::{progress, refusal};
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt;
use kube::api::{DeleteParams, Preconditions};
use serde_json::json;
use undb_crd::BackupSchedule;

/// The type of the schedule's condition.
pub(super) const CONTINUOUS: &str = "Continuous";
const LABEL_FOLLOWER: &str = "undb.io/changes-of";
/// The time that the Pod has for its last file.
const GRACE_SECONDS: i64 = 30;

fn named(subject: &Subject<BackupSchedule>) -> Result<Deployment> {
    let metadata = json!({
        "name": format!("{}-changes", subject.name), "namespace": subject.namespace, "labels": job::labels(),
        "ownerReferences": [owner_reference(&subject.object)?],
    });
    Ok(serde_json::from_value(json!({"metadata": metadata})).map_err(kube::Error::SerdeError)?)
}

/// Reads the Deployment, unless the schedule neither wants one nor has had one.
pub(super) async fn find(ctx: &Ctx, subject: &Subject<BackupSchedule>) -> Result<Option<Deployment>> {
    let conditions = subject.object.status.iter().flat_map(|status| &status.conditions);
    if !subject.object.spec.continuous
        && conditions.into_iter().all(|condition| condition.type_ != CONTINUOUS)
    {
        return Ok(None);
    }
    apply::get_ours(ctx, &named(subject)?).await
}

fn build(subject: &Subject<BackupSchedule>, settings: &Settings) -> Result<Deployment> {
    let (place, backup) = (schedule::place(&subject.object), &subject.object.spec.backup);
    let mut args =
        ["backup", "follow", &job::place_name(&place), "--timeout", "60"].map(String::from).to_vec();
    args.extend(backup.tables.iter().map(|table| format!("--table={table}")));
    args.extend(backup.tables.is_empty().then(|| "--all".into()));
    let wanted = job::WantedPod {
        place: &place,
        is_read_only: false,
        allows_unencrypted: backup.allow_unencrypted,
        bytes_per_second: None,
        resources: backup.resources.as_ref(),
        pod_template: backup.pod_template.as_ref(),
    };
    let mut template = job::template(subject, &wanted, &args, settings)?;
    template
        .metadata
        .get_or_insert_default()
        .labels
        .get_or_insert_default()
        .insert(LABEL_FOLLOWER.into(), subject.name.clone());
    let pod = template.spec.get_or_insert_default();
    (pod.restart_policy, pod.termination_grace_period_seconds) = (Some("Always".into()), Some(GRACE_SECONDS));
    let spec = json!({
        "replicas": 1, "strategy": {"type": "Recreate"}, "minReadySeconds": 10, "revisionHistoryLimit": 2,
        "selector": {"matchLabels": {LABEL_FOLLOWER: subject.name}}, "template": template,
    });
    Ok(Deployment {
        spec: Some(serde_json::from_value(spec).map_err(kube::Error::SerdeError)?),
        ..named(subject)?
    })
}

/// Creates, updates or deletes the Deployment.
pub(super) async fn keep(
    ctx: &Ctx,
    subject: &Subject<BackupSchedule>,
    found: Option<&Deployment>,
) -> Result<()> {
    if subject.object.spec.continuous {
        job::check_admin_secret(ctx, subject).await?;
        return apply::apply_if_changed(ctx, build(subject, &ctx.settings)?, found).await;
    }
    if let Some(found) = found {
        let same = DeleteParams::background()
            .preconditions(Preconditions { uid: found.uid(), resource_version: None });
        api::<Deployment>(ctx, &subject.namespace).delete(&found.name_any(), &same).await?;
    }
    Ok(())
}

/// Says whether changes are being saved.
pub(super) fn condition(subject: &Subject<BackupSchedule>, found: Option<&Deployment>) -> Condition {
    let logs = format!("`kubectl logs deployment/{}-changes`", subject.name);
    match (found.is_some_and(|found| progress(found).is_done), found.and_then(refusal)) {
        (true, _) => {
            Condition::new(CONTINUOUS, true, "Following", format!("changes are being saved; see {logs}"))
        }
        (false, Some(refusal)) => Condition::new(CONTINUOUS, false, refusal.reason(), refusal.to_string()),
        (false, None) => {
            let message = format!("the Pod that saves changes is not running; if this persists, see {logs}");
            Condition::new(CONTINUOUS, false, "NotRunning", message)
        }
    }
}
