//! One pass over one BackupSchedule.
//!
//! Only the last of its times counts: of those that were missed, however many and why, one Backup is made. That is named after
//! the time, so a pass that is cut off makes no second one.
//!
//! Pruning is postponed while an unfinished Restore names a backup in the folder. A Job that was already told to prune is
//! replaced within five seconds. If that is too late, the Restore fails before it changes anything. Once the Restore's second
//! Job has started, its pin protects the backup, also after a failure and from other clusters.
//!
//! The first Backup starts immediately, and later ones within 20 s of their time. Only one runs at a time, and missed times
//! are made up by a single Backup.

use super::unencrypted::{self, EncryptedStores};
use super::{LABEL_SCHEDULE, Schedules, follower, freshness, status, take};
use crate::apply::{self, api};
use crate::conditions::{self, Condition, time, time_ms};
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::read::Named;
use crate::scope::Scope;
use chrono::{DateTime, Utc};
use croner::Cron;
use croner::parser::CronParser;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use std::collections::BTreeSet;
use std::time::Duration;
use undb_crd::{Backup, BackupSchedule, BackupScheduleStatus, BackupSpec, PlaceSpec};
use undb_runtime::Clock;
use undb_spec::ControlPlaneRef;

/// Objects of failures that stay, until a backup succeeds.
const FAILED_KEPT: usize = 3;

/// What there is.
pub struct Observed {
    /// Oldest first.
    backups: Vec<Backup>,
    follower: Option<Deployment>,
    /// It would write encrypted tables to a location without a key.
    lacks_key: bool,
}

/// What is next.
pub struct Plan {
    /// The last of its times, once that has a Backup.
    served_ms: Option<u64>,
    create: Option<Box<Backup>>,
    /// Names and uids of those that have no data.
    delete: Vec<(String, Option<String>)>,
}

impl Reconcile for Schedules {
    type Kind = BackupSchedule;
    type Status = BackupScheduleStatus;
    type Desired = Cron;
    type Observed = Observed;
    type Plan = Plan;
    type Done = ();

    const CONCURRENCY: u16 = 4;
    const BUSY: Duration = Duration::from_secs(5);
    /// A Backup begins so late at most.
    const IDLE: Duration = Duration::from_secs(20);

    fn watch(controller: Watched<BackupSchedule>, scope: &Scope) -> Watched<BackupSchedule> {
        let of_backup = |backup: Named<Backup>| {
            Some(ObjectRef::new(backup.labels().get(LABEL_SCHEDULE)?).within(&backup.namespace()?))
        };
        controller.watches(
            scope.named::<Backup>(),
            watcher::Config::default().labels(LABEL_SCHEDULE),
            of_backup,
        )
    }

    fn control_plane_ref(schedule: &BackupSchedule) -> Option<Option<&ControlPlaneRef>> {
        schedule.spec.continuous.then_some(schedule.spec.backup.control_plane_ref.as_ref())
    }

    fn resolve(subject: &Subject<BackupSchedule>, _: &Settings) -> Result<Cron> {
        // `measure` would be too late: a schedule whose reconciliations fail is the one whose backups become stale.
        freshness::publish(&subject.object, Clock::real().now_ms());
        let refuse = |why: croner::errors::CronError| {
            Error::invalid("spec.schedule", format!("{why}; use cron syntax, for example 30 2 * * *"))
        };
        // A CronJob accepts steps such as `0/15`.
        let parser = CronParser::builder().sloppy_ranges(true).build();
        let cron = parser.parse(&subject.object.spec.schedule).map_err(refuse)?;
        // The 30th of February is read without complaint.
        cron.find_next_occurrence(&utc(made_ms(&subject.object)), false).map_err(refuse)?;
        Ok(cron)
    }

    async fn observe(ctx: &Ctx, subject: &Subject<BackupSchedule>, _: &Cron) -> Result<Observed> {
        // A backup must start even if the report fails.
        if let Err(error) = freshness::report(ctx, &subject.object).await {
            tracing::debug!(%error, schedule = subject.name, "cannot report to the health verdict");
        }
        let backups = backups(ctx, &subject.namespace, &subject.name).await?;
        // The Job checks this too, so a failure here must not keep a backup from starting.
        let lacks_key = lacks_key(ctx, subject).await.unwrap_or_else(|error| {
            tracing::debug!(%error, schedule = subject.name, "cannot find the encrypted tables");
            false
        });
        Ok(Observed { backups, follower: follower::find(ctx, subject).await?, lacks_key })
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Plan> {
        let (schedule, backups) = (&seen.subject.object, &seen.observed.backups);
        let last = schedule.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
        let mut plan = Plan { served_ms: last.map(time_ms), create: None, delete: without_data(backups) };
        let previous = seen.desired.find_previous_occurrence(&utc(seen.now_ms), true).ok();
        let due_ms = previous.map_or(0, millis).max(made_ms(schedule));
        if plan.served_ms.is_some_and(|served_ms| served_ms >= due_ms) {
            return Ok(plan);
        }
        let backup = backup_of(schedule, due_ms);
        if backups.iter().any(|made| made.metadata.name == backup.metadata.name) {
            plan.served_ms = Some(due_ms);
        } else if !schedule.spec.suspend && backups.iter().all(take::has_ended) {
            (plan.served_ms, plan.create) = (Some(due_ms), Some(Box::new(backup)));
        }
        Ok(plan)
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, plan: &Plan) -> Result<Acted<()>> {
        let backups = api::<Backup>(ctx, &seen.subject.namespace);
        if let Some(backup) = &plan.create {
            apply::create(ctx, backup.as_ref()).await?;
        }
        for (name, uid) in &plan.delete {
            let same = Preconditions { uid: uid.clone(), resource_version: None };
            match backups
                .delete(name, &DeleteParams::background().preconditions(same))
                .await
                .map_err(Error::from)
            {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        let failure = follower::keep(ctx, seen.subject, seen.observed.follower.as_ref()).await.err();
        Ok(Acted { failure, ..Acted::new(()) })
    }

    fn status(seen: &Seen<'_, Self>, plan: &Plan, _: &Acted<()>, status: &mut BackupScheduleStatus) {
        let schedule = &seen.subject.object;
        let stays = |backup: &&Backup| plan.delete.iter().all(|(name, _)| *name != backup.name_any());
        let backups: Vec<&Backup> =
            seen.observed.backups.iter().filter(stays).chain(plan.create.as_deref()).collect();
        let next = seen.desired.find_next_occurrence(&utc(seen.now_ms), false).ok();
        status.last_schedule_time = plan.served_ms.map(time);
        status.next_schedule_time = next.filter(|_| !schedule.spec.suspend).map(|next| time(millis(next)));
        status.active =
            backups.iter().find(|backup| !take::has_ended(backup)).map(|backup| backup.name_any());
        let kept = backups.iter().filter(|backup| take::run(backup).is_some_and(status::has_data));
        status.kept = u32::try_from(kept.count()).unwrap_or(u32::MAX);
        let whole = backups.iter().rfind(|backup| phase(backup) == status::COMPLETED);
        status.last_successful = whole.map(|backup| backup.name_any());
        status.last_successful_time = whole.and_then(|backup| take::run(backup)?.started_at.clone());
        status.set_conditions(
            conditions_of(schedule, &backups, seen.observed.lacks_key),
            schedule.metadata.generation,
            seen.now_ms,
        );
        if schedule.spec.continuous || seen.observed.follower.is_some() {
            let continuous = follower::condition(seen.subject, seen.observed.follower.as_ref());
            status.set_conditions([continuous], schedule.metadata.generation, seen.now_ms);
        } else {
            status.conditions.retain(|condition| condition.type_ != follower::CONTINUOUS);
        }
    }

    /// Its Backups wake it.
    fn is_settled(_: &Seen<'_, Self>, _: &Plan, _: &Acted<()>, _: &BackupScheduleStatus) -> bool {
        true
    }
}

async fn lacks_key(ctx: &Ctx, subject: &Subject<BackupSchedule>) -> Result<bool> {
    match EncryptedStores::find(ctx, &subject.namespace).await? {
        Some(stores) => stores.are_exposed_by(&subject.object.spec.backup).await,
        None => Ok(false),
    }
}

/// Those of a schedule, oldest first.
pub(super) async fn backups(ctx: &Ctx, namespace: &str, schedule: &str) -> Result<Vec<Backup>> {
    let params = ListParams::default().labels(&format!("{LABEL_SCHEDULE}={schedule}"));
    let mut all = api::<Backup>(ctx, namespace).list(&params).await?.items;
    all.sort_by_key(|backup| (backup.creation_timestamp(), backup.name_any()));
    Ok(all)
}

/// A folder of its own: a prune counts all that lies in a place, whoever wrote it.
pub(super) fn place(schedule: &BackupSchedule) -> PlaceSpec {
    let to = &schedule.spec.backup.to;
    let parts = [to.path.clone(), schedule.namespace(), Some(schedule.name_any())];
    PlaceSpec { path: Some(parts.into_iter().flatten().collect::<Vec<_>>().join("/")), ..to.clone() }
}

fn backup_of(schedule: &BackupSchedule, due_ms: u64) -> Backup {
    let name = format!("{}-{}", schedule.name_any(), status::stamp(due_ms, "%Y%m%d-%H%M"));
    let mut backup = Backup::new(&name, BackupSpec { to: place(schedule), ..schedule.spec.backup.clone() });
    backup.metadata.namespace = schedule.namespace();
    backup.labels_mut().insert(LABEL_SCHEDULE.into(), schedule.name_any());
    backup
}

/// IMPORTANT: an object follows its data, never the other way round. It goes when a Job has said that the data has.
fn without_data(backups: &[Backup]) -> Vec<(String, Option<String>)> {
    let statuses = backups.iter().filter_map(|backup| backup.status.as_ref());
    let pruned: BTreeSet<&String> = statuses.flat_map(|status| &status.pruned).collect();
    let failed = backups.iter().rev().filter(|backup| phase(backup) == status::FAILED).skip(FAILED_KEPT);
    let gone = backups.iter().filter(|backup| pruned.contains(&take::id(backup)));
    failed.chain(gone).map(|backup| (backup.name_any(), backup.uid())).collect()
}

fn conditions_of(schedule: &BackupSchedule, backups: &[&Backup], lacks_key: bool) -> [Condition; 3] {
    let last = backups.iter().rfind(|backup| take::has_ended(backup));
    let (is_ready, reason, message) = match (trouble(backups), last) {
        _ if lacks_key => {
            let why = "it backs up tables on encrypted stores to a location without a key, which releases after 0.1.2 refuse";
            (false, "EncryptionRequired", format!("{why}; {}", unencrypted::REMEDY))
        }
        (Some((reason, message)), _) => (false, reason, message),
        _ if schedule.spec.suspend => {
            (true, "Suspended", "no Backup starts while spec.suspend is true".into())
        }
        (None, Some(last)) => (true, "Reconciled", format!("Backup {} is complete", last.name_any())),
        (None, None) => (false, "NoBackupYet", "no Backup of this schedule has finished yet".into()),
    };
    let is_new = reason == "NoBackupYet";
    let stalled = match is_ready || is_new {
        true => Condition::new("Stalled", false, "NotStalled", ""),
        false => Condition::new("Stalled", true, reason, message.clone()),
    };
    [
        Condition::new("Ready", is_ready, reason, message.clone()),
        Condition::new("Reconciling", is_new, reason, message),
        stalled,
    ]
}

/// What a person must look at: a word, and a sentence.
fn trouble(backups: &[&Backup]) -> Option<(&'static str, String)> {
    let stalled = |backup: &Backup| {
        let found = conditions::find(&backup.status.as_ref()?.conditions, "Stalled")?;
        (found.status == "True").then(|| format!("Backup {}: {}", backup.name_any(), found.message))
    };
    let active = backups.iter().find(|backup| !take::has_ended(backup));
    if let Some(why) = active.and_then(|backup| stalled(backup)) {
        return Some((
            "BackupStuck",
            format!("{why}. No other Backup starts until this one finishes or is deleted"),
        ));
    }
    let last = backups.iter().rfind(|backup| take::has_ended(backup))?;
    if let Some(why) = stalled(last) {
        return Some((if phase(last) == status::FAILED { "BackupFailed" } else { "BackupPartial" }, why));
    }
    let why = last.status.as_ref()?.prune_error.as_ref()?;
    Some((
        "PruneFailed",
        format!("Backup {} is complete, but older backups could not be deleted: {why}", last.name_any()),
    ))
}

fn phase(backup: &Backup) -> &str {
    take::run(backup).map_or(status::PENDING, status::phase)
}

fn made_ms(schedule: &BackupSchedule) -> u64 {
    schedule.creation_timestamp().map_or(0, |at| time_ms(&at))
}

/// In whole seconds, as a status keeps times.
pub(super) fn utc(at_ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp(i64::try_from(at_ms / 1000).unwrap_or(0), 0).unwrap_or_default()
}

fn millis(at: DateTime<Utc>) -> u64 {
    u64::try_from(at.timestamp_millis()).unwrap_or(0)
}
