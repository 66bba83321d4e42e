//! One pass over one Backup.

use super::job::{self, Found, Progress};
use super::{Backups, LABEL_SCHEDULE, restore, schedule, status};
use crate::apply::{self, api};
use crate::conditions::{time, time_ms};
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Event, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::Result;
use crate::scope::Scope;
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use std::time::Duration;
use undb_crd::{Backup, BackupSchedule, BackupStatus, RunStatus};
use undb_spec::ControlPlaneRef;
use undb_spec::job::{Order, Take, Work};

const AFTER_FAILURE: &str = "This backup cannot be restored. Fix the cause, then apply a new Backup";
/// So that the order fits one argument.
const KNOWN_MAX: usize = 2000;

/// What there is.
#[derive(Default)]
pub struct Observed {
    job: Found,
    /// What a new Job is told.
    how: Take,
    /// Its Job will prune, and a Restore has begun since that was ordered.
    must_not_prune: bool,
}

/// What is next.
pub enum Step {
    Wait,
    Create(Box<Job>),
    DeleteJob,
}

impl Reconcile for Backups {
    type Kind = Backup;
    type Status = BackupStatus;
    /// The name of its Job.
    type Desired = String;
    type Observed = Observed;
    type Plan = Step;
    type Done = ();

    const CONCURRENCY: u16 = 4;
    const BUSY: Duration = Duration::from_secs(5);
    const IDLE: Duration = Duration::from_secs(3600);

    fn watch(controller: Watched<Backup>, scope: &Scope) -> Watched<Backup> {
        job::watch(controller, scope)
    }

    /// One that has ended is most needed when its ControlPlane is gone.
    fn control_plane_ref(backup: &Backup) -> Option<Option<&ControlPlaneRef>> {
        (!has_ended(backup)).then_some(backup.spec.control_plane_ref.as_ref())
    }

    fn resolve(subject: &Subject<Backup>, _: &Settings) -> Result<String> {
        Ok(job::name(&subject.object, "take"))
    }

    async fn observe(ctx: &Ctx, subject: &Subject<Backup>, job_name: &String) -> Result<Observed> {
        if has_ended(&subject.object) {
            return Ok(Observed::default());
        }
        let job = job::find(ctx, &subject.namespace, job_name).await?;
        let how =
            if matches!(job.progress, Progress::Absent) { how(ctx, subject).await? } else { Take::default() };
        let prunes = matches!(&job.order, Some(Order { work: Work::Take(Take { keep: Some(_), .. }), .. }));
        let must_not_prune = prunes && restore::is_any_reading(ctx, subject).await?;
        Ok(Observed { job, how, must_not_prune })
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Step> {
        let backup = &seen.subject.object;
        if has_ended(backup) {
            // Only now that the status has its report. That of a failure stays, for its log.
            return Ok(if run(backup).is_some_and(status::has_data) { Step::DeleteJob } else { Step::Wait });
        }
        Ok(match seen.observed.job.progress {
            Progress::Absent => Step::Create(Box::new(job_of(seen)?)),
            Progress::Unreported => Step::DeleteJob,
            // The next goes on with the same backup.
            Progress::Going(_) | Progress::Stuck(..) if seen.observed.must_not_prune => Step::DeleteJob,
            _ => Step::Wait,
        })
    }

    fn first(seen: &Seen<'_, Self>, status: &mut BackupStatus) {
        status.run.backup_id = Some(id(&seen.subject.object));
        if status.control_plane.is_none() {
            status.control_plane = seen.subject.control_plane.as_ref().map(ResourceExt::name_any);
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, step: &Step) -> Result<Acted<()>> {
        match step {
            Step::Wait => {}
            Step::Create(job) => job::create(ctx, seen.subject, job).await?,
            Step::DeleteJob => job::delete(ctx, &seen.subject.namespace, seen.desired).await?,
        }
        Ok(Acted::new(()))
    }

    fn status(seen: &Seen<'_, Self>, _: &Step, _: &Acted<()>, status: &mut BackupStatus) {
        let job = &seen.observed.job;
        if !status::has_ended(&status.run) {
            status::follow(&mut status.run, job, AFTER_FAILURE, seen.now_ms);
        }
        if let Progress::Succeeded(report) = &job.progress {
            if report.no_cut.is_some() && !seen.subject.object.spec.allow_inconsistent {
                status.run.phase = Some(status::PARTIAL.into());
            }
            status.run.started_at = Some(time(report.begun_ms));
            (status.written_bytes, status.written) =
                (Some(report.written_bytes), Some(status::size(report.written_bytes)));
            status.table_id_max = Some(report.table_id_max);
            status.lacking_count = Some(report.lacking_count).filter(|count| *count > 0);
            status.lacking = report.lacking.clone();
            (status.pruned, status.prune_error) = (report.gone.clone(), report.prune_error.clone());
        }
        let conditions = status::conditions(&status.run, &job.progress);
        status.set_conditions(conditions, seen.subject.object.metadata.generation, seen.now_ms);
    }

    fn is_settled(seen: &Seen<'_, Self>, _: &Step, _: &Acted<()>, _: &BackupStatus) -> bool {
        has_ended(&seen.subject.object)
    }

    fn events(seen: &Seen<'_, Self>, status: &BackupStatus) -> Vec<Event> {
        status::events(run(&seen.subject.object), &status.run)
    }
}

pub(super) fn run(backup: &Backup) -> Option<&RunStatus> {
    backup.status.as_ref().map(|status| &status.run)
}

pub(super) fn has_ended(backup: &Backup) -> bool {
    run(backup).is_some_and(status::has_ended)
}

/// Chosen here, so that every Pod goes on with the same backup.
pub(super) fn id(backup: &Backup) -> String {
    run(backup).and_then(|run| run.backup_id.clone()).unwrap_or_else(|| {
        let made_ms = backup.creation_timestamp().map_or(0, |at| time_ms(&at));
        format!("{}-{:.8}", status::stamp(made_ms, "%Y%m%d-%H%M%S"), apply::hash(&backup.uid()))
    })
}

/// With the policy of its schedule, as that is now. While a Restore reads the place, the prune is left to the next Backup.
async fn how(ctx: &Ctx, subject: &Subject<Backup>) -> Result<Take> {
    let Subject { object: backup, namespace, .. } = subject;
    let plain = Take { full: backup.spec.full, ..Take::default() };
    let Some(name) = backup.labels().get(LABEL_SCHEDULE) else { return Ok(plain) };
    let Some(schedule) = api::<BackupSchedule>(ctx, namespace).get_opt(name).await? else { return Ok(plain) };
    // IMPORTANT: a copy of a Backup's YAML has the label too. No place is pruned but the schedule's own.
    let is_there = |other: &Backup| job::is_same_place(&other.spec.to, &schedule::place(&schedule));
    if !is_there(backup) || restore::is_any_reading(ctx, subject).await? {
        return Ok(plain);
    }
    let others = schedule::backups(ctx, namespace, name).await?;
    let known =
        others.iter().filter(|other| has_ended(other) && is_there(other)).map(id).take(KNOWN_MAX).collect();
    Ok(Take { keep: Some(schedule.spec.keep), known, ..plain })
}

fn job_of(seen: &Seen<'_, Backups>) -> Result<Job> {
    let (backup, spec) = (&seen.subject.object, &seen.subject.object.spec);
    let work = Work::Take(seen.observed.how.clone());
    let wanted = job::Wanted {
        name: seen.desired.clone(),
        order: Order { place: job::place_name(&spec.to), id: id(backup), tables: spec.tables.clone(), work },
        pod: job::WantedPod {
            place: &spec.to,
            is_read_only: false,
            allows_unencrypted: spec.allow_unencrypted,
            bytes_per_second: spec.bytes_per_second,
            resources: spec.resources.as_ref(),
            pod_template: spec.pod_template.as_ref(),
        },
    };
    job::build(seen.subject, &wanted, seen.settings)
}
