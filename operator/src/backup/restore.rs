//! One pass over one Restore.
//!
//! It takes two Jobs. The first only checks the tables, so that a refused Restore is known to have changed nothing. The second
//! fences and fills them, and each of its Pods resumes the work of the one before.

use super::job::{self, Found, Progress};
use super::{Restores, schedule, status, take};
use crate::apply::api;
use crate::conditions::time_ms;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Event, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::scope::Scope;
use crate::table::team;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{ApiResource, DynamicObject, ListParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use std::time::Duration;
use undb_crd::{Backup, BackupSchedule, PlaceSpec, Restore, RestoreStatus, RunStatus, Table};
use undb_spec::ControlPlaneRef;
use undb_spec::job::{Order, RESTORED_BY, Target, Work};

const CHECK: &str = "check";
const FILL: &str = "fill";
/// Annotation of a Restore: a new value resumes it after a failure.
const RESUME: &str = "undb.io/resume";
const AFTER_CHECK: &str = "Nothing was changed. Fix the cause, then give the annotation undb.io/resume a new value, \
    or apply a new Restore";
const AFTER_FILL: &str = "Tables that `undb get tables` shows as Restoring are INCOMPLETE; leave all other \
    tables alone. To resume, fix the cause and give the annotation undb.io/resume a new value. To abandon the \
    restore, delete those tables (`undb delete table NAME` if there is no Table object)";

/// What there is.
#[derive(Default)]
pub struct Observed {
    /// That of the step at which it is.
    job: Found,
    /// The one that it names; looked for only where a Job is to be made.
    backup: Option<Backup>,
    /// The location of the schedule that it names, under the same condition.
    scheduled: Option<PlaceSpec>,
}

/// What is next.
pub enum Step {
    Wait,
    /// For its Backup to end.
    AwaitBackup,
    Refuse(String),
    /// With the id of the backup.
    Create(Box<Job>, String),
    /// Its Job has left no report.
    Again,
    /// Its failed Job is deleted, so that a new one continues the work.
    Resume,
    MakeTables,
    DeleteJobs,
}

impl Reconcile for Restores {
    type Kind = Restore;
    type Status = RestoreStatus;
    /// The name of the Job of the step at which it is.
    type Desired = String;
    type Observed = Observed;
    type Plan = Step;
    type Done = ();

    const CONCURRENCY: u16 = 4;
    const BUSY: Duration = Duration::from_secs(5);
    const IDLE: Duration = Duration::from_secs(3600);

    fn watch(controller: Watched<Restore>, scope: &Scope) -> Watched<Restore> {
        job::watch(controller, scope)
    }

    fn control_plane_ref(restore: &Restore) -> Option<Option<&ControlPlaneRef>> {
        (!has_ended(restore)).then_some(restore.spec.control_plane_ref.as_ref())
    }

    fn resolve(subject: &Subject<Restore>, _: &Settings) -> Result<String> {
        Ok(job::name(&subject.object, if is_checked(&subject.object) { FILL } else { CHECK }))
    }

    async fn observe(ctx: &Ctx, subject: &Subject<Restore>, job_name: &String) -> Result<Observed> {
        if has_ended(&subject.object) {
            return Ok(Observed::default());
        }
        let job = job::find(ctx, &subject.namespace, job_name).await?;
        let backup = match (&job.progress, &subject.object.spec.from.backup) {
            (Progress::Absent, Some(name)) => api::<Backup>(ctx, &subject.namespace).get_opt(name).await?,
            _ => None,
        };
        let scheduled = match &job.progress {
            Progress::Absent => place_of_schedule(ctx, &subject.namespace, &subject.object).await?,
            _ => None,
        };
        Ok(Observed { job, backup, scheduled })
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Step> {
        let restore = &seen.subject.object;
        if is_resume_requested(restore) {
            return Ok(Step::Resume);
        }
        if has_ended(restore) {
            return Ok(if run(restore).is_some_and(status::has_data) {
                Step::DeleteJobs
            } else {
                Step::Wait
            });
        }
        match seen.observed.job.progress {
            Progress::Absent => begin(seen),
            Progress::Unreported => Ok(Step::Again),
            Progress::Succeeded(_) if is_checked(restore) => Ok(Step::MakeTables),
            _ => Ok(Step::Wait),
        }
    }

    fn first(seen: &Seen<'_, Self>, status: &mut RestoreStatus) {
        if let Ok(Step::Create(_, id)) = Self::plan(seen) {
            status.run.backup_id = Some(id).filter(|id| !id.is_empty());
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, step: &Step) -> Result<Acted<()>> {
        let Subject { object: restore, namespace, .. } = seen.subject;
        match step {
            Step::Wait | Step::AwaitBackup | Step::Refuse(_) => {}
            Step::Create(job, _) => job::create(ctx, seen.subject, job).await?,
            Step::Again | Step::Resume => job::delete(ctx, namespace, seen.desired).await?,
            Step::MakeTables => make_tables(ctx, seen.subject).await?,
            Step::DeleteJobs => {
                for step in [CHECK, FILL] {
                    job::delete(ctx, namespace, &job::name(restore, step)).await?;
                }
            }
        }
        Ok(Acted::new(()))
    }

    fn status(seen: &Seen<'_, Self>, step: &Step, _: &Acted<()>, status: &mut RestoreStatus) {
        let (job, now_ms) = (&seen.observed.job, seen.now_ms);
        let after_failure = if status.checked { AFTER_FILL } else { AFTER_CHECK };
        status.resumed_for = seen.subject.object.annotations().get(RESUME).cloned();
        match (step, &job.progress) {
            (Step::Resume, _) => {
                status.run.completed_at = None;
                status::say(&mut status.run, status::RUNNING, "resuming after a failure");
            }
            _ if status::has_ended(&status.run) => {}
            (Step::AwaitBackup, _) => {
                status::say(&mut status.run, status::PENDING, "waiting for the Backup to finish")
            }
            (Step::Refuse(why), _) => {
                status::fail(&mut status.run, format!("{why}. {after_failure}"), now_ms)
            }
            (_, Progress::Succeeded(_)) if !status.checked => {
                status.checked = true;
                status::say(&mut status.run, status::RUNNING, "the target tables are absent or empty");
            }
            _ => status::follow(&mut status.run, job, after_failure, now_ms),
        }
        if !status.checked && status::phase(&status.run) == status::RUNNING {
            status.run.phase = Some(status::CHECKING.into());
        }
        let conditions = status::conditions(&status.run, &job.progress);
        status.set_conditions(conditions, seen.subject.object.metadata.generation, now_ms);
    }

    fn is_settled(seen: &Seen<'_, Self>, _: &Step, _: &Acted<()>, _: &RestoreStatus) -> bool {
        has_ended(&seen.subject.object) && !is_resume_requested(&seen.subject.object)
    }

    fn events(seen: &Seen<'_, Self>, status: &RestoreStatus) -> Vec<Event> {
        status::events(run(&seen.subject.object), &status.run)
    }
}

fn run(restore: &Restore) -> Option<&RunStatus> {
    restore.status.as_ref().map(|status| &status.run)
}

fn has_ended(restore: &Restore) -> bool {
    run(restore).is_some_and(status::has_ended)
}

fn is_resume_requested(restore: &Restore) -> bool {
    let (Some(status), Some(request)) = (&restore.status, restore.annotations().get(RESUME)) else {
        return false;
    };
    status::phase(&status.run) == status::FAILED && status.resumed_for.as_ref() != Some(request)
}

fn is_checked(restore: &Restore) -> bool {
    restore.status.as_ref().is_some_and(|status| status.checked)
}

/// True while a Restore that has not ended reads another backup in the place of this Backup, or is about to.
pub(super) async fn is_any_reading(ctx: &Ctx, subject: &Subject<Backup>) -> Result<bool> {
    let Subject { object: own, name: own_name, namespace, .. } = subject;
    let restores = api::<Restore>(ctx, namespace).list(&ListParams::default()).await?.items;
    for restore in restores.into_iter().filter(|restore| !has_ended(restore)) {
        let (scheduled, from) = (place_of_schedule(ctx, namespace, &restore).await?, restore.spec.from);
        let place = match from.backup.filter(|name| name != own_name) {
            Some(name) => api::<Backup>(ctx, namespace).get_opt(&name).await?.map(|backup| backup.spec.to),
            None => from.place.or(scheduled),
        };
        if place.is_some_and(|place| job::is_same_place(&place, &own.spec.to)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the name of an unfinished Restore that may fill this table.
pub async fn awaited_restore(ctx: &Ctx, table: &Subject<Table>) -> Result<Option<String>> {
    let restores =
        match api::<Restore>(ctx, team::database_namespace(table)).list(&ListParams::default()).await {
            // An installation without the kind Restore, or without the right to list it, runs no Restores.
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return Ok(None),
            listed => listed?.items,
        };
    let control_plane = table.control_plane()?.name_any();
    let fills = |restore: &&Restore| {
        let is_here = restore.spec.control_plane_ref.as_ref().is_none_or(|named| named.name == control_plane);
        is_here
            && !has_ended(restore)
            && (targets(restore).is_empty() || targets(restore).contains(&table.name))
    };
    Ok(restores.iter().find(fills).map(ResourceExt::name_any))
}

/// Returns the names of the tables that a Restore fills. There are none if it restores all tables of its backup.
fn targets(restore: &Restore) -> &[String] {
    restore.spec.new_name.as_ref().map_or(&restore.spec.tables[..], std::slice::from_ref)
}

async fn place_of_schedule(ctx: &Ctx, namespace: &str, restore: &Restore) -> Result<Option<PlaceSpec>> {
    let Some(name) = &restore.spec.from.schedule else { return Ok(None) };
    Ok(api::<BackupSchedule>(ctx, namespace).get_opt(name).await?.as_ref().map(schedule::place))
}

/// The step where there is no Job.
fn begin(seen: &Seen<'_, Restores>) -> Result<Step> {
    let (restore, from) = (&seen.subject.object, &seen.subject.object.spec.from);
    if from.time.is_some() {
        let remedy =
            "list them with `kubectl get backupschedules`; if it is gone, restore by spec.from.place".into();
        let missing = Error::Missing {
            what: "BackupSchedule",
            name: from.schedule.clone().unwrap_or_default(),
            remedy,
        };
        return create(
            seen,
            from.place.as_ref().or(seen.observed.scheduled.as_ref()).ok_or(missing)?,
            String::new(),
        );
    }
    let Some(name) = &from.backup else {
        return match (&from.place, &from.id) {
            (Some(place), Some(id)) => create(seen, place, id.clone()),
            _ => Err(Error::invalid("spec.from", "set either backup, or both place and id")),
        };
    };
    let Some(backup) = &seen.observed.backup else {
        let remedy = "list Backups with `kubectl get backups`; if the object is gone, restore by \
             spec.from.place and spec.from.id"
            .into();
        return Err(Error::Missing { what: "Backup", name: name.clone(), remedy });
    };
    let (id, began_with) = (take::id(backup), run(restore).and_then(|run| run.backup_id.as_ref()));
    if began_with.is_some_and(|began_with| *began_with != id) {
        return Ok(Step::Refuse(format!("Backup {name} was replaced after this Restore started")));
    }
    match take::run(backup) {
        Some(run) if status::has_data(run) => create(seen, &backup.spec.to, id),
        Some(run) if status::has_ended(run) => {
            Ok(Step::Refuse(format!("Backup {name} failed; restore from another Backup")))
        }
        _ => Ok(Step::AwaitBackup),
    }
}

fn create(seen: &Seen<'_, Restores>, place: &PlaceSpec, id: String) -> Result<Step> {
    let (restore, spec) = (&seen.subject.object, &seen.subject.object.spec);
    let target = Target {
        name: spec.new_name.clone(),
        shards: spec.shards,
        store_cluster: spec.store_cluster.clone(),
        replication: spec.replication_factor,
        mark: restore.uid().unwrap_or_default(),
        time_ms: spec.from.time.as_ref().map(time_ms),
        as_received: spec.from.as_received,
        allow_inconsistent: spec.allow_inconsistent,
    };
    let work = if is_checked(restore) { Work::Fill(target) } else { Work::Check(target) };
    let wanted = job::Wanted {
        name: seen.desired.clone(),
        order: Order { place: job::place_name(place), id: id.clone(), tables: spec.tables.clone(), work },
        pod: job::WantedPod {
            place,
            // The second Job pins its backup in the location.
            is_read_only: !is_checked(restore),
            allows_unencrypted: spec.allow_unencrypted,
            bytes_per_second: spec.bytes_per_second,
            resources: spec.resources.as_ref(),
            pod_template: spec.pod_template.as_ref(),
        },
    };
    Ok(Step::Create(Box::new(job::build(seen.subject, &wanted, seen.settings)?), id))
}

/// One for each table that it names or has made, with the spec that the control plane has. They have no owner, and a Table that is
/// there stays as it is.
async fn make_tables(ctx: &Ctx, subject: &Subject<Restore>) -> Result<()> {
    let Subject { object: restore, namespace, .. } = subject;
    let control = ctx.control.connect(namespace, &subject.control_plane()?.name_any()).await?;
    let resource = ApiResource::erase::<Table>(&());
    // Not as a `Table`: what only a newer control plane knows must stay in its spec.
    let tables: Api<DynamicObject> = Api::namespaced_with(ctx.client.clone(), namespace, &resource);
    let named = targets(restore);
    let mark = json!(restore.uid().unwrap_or_default());
    for json in control.get("tables", "", "").await? {
        let found: Value = serde_json::from_str(&json).map_err(kube::Error::SerdeError)?;
        let name = found["metadata"]["name"].as_str().unwrap_or_default();
        if found["metadata"]["labels"][RESTORED_BY] != mark && !named.iter().any(|one| one == name) {
            continue;
        }
        // A team's table has its Table in the team's namespace.
        if found["metadata"]["labels"][undb_spec::TEAM_NAMESPACE].is_string() {
            continue;
        }
        let mut spec = found["spec"].as_object().cloned().unwrap_or_default();
        spec.extend(
            restore.spec.control_plane_ref.as_ref().map(|named| ("controlPlaneRef".to_owned(), json!(named))),
        );
        let table = DynamicObject::new(name, &resource).within(namespace).data(json!({"spec": spec}));
        match tables
            .create(&PostParams::default(), &table)
            .await
            .map_err(|e| Error::of_write::<Table>(name, e))
        {
            Err(error) if !error.is_conflict() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
