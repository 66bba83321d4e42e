//! One pass over one Table.

use super::place;
use super::quiet::Note;
use super::status::{self, Shown};
use super::{FINALIZER, Tables};
use crate::apply::api;
use crate::conditions;
use crate::control::ControlApi;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Reconcile, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::read::{self, Named, Newer};
use crate::scope::Scope;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::EventType;
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_sdk::ErrorCode;
use undb_spec::k8s::{ControlPlane, Table, TableSpec, TableStatus};
use undb_spec::{ControlPlaneRef, DeletionPolicy};

/// What is next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// It is made, and kept, as it is written here. `hold`: it gets its finalizer first.
    Keep { hold: bool },
    /// The control plane is told that it goes, and how; then its finalizer is taken off.
    Delete { now: bool },
    /// There is no control plane to be told, or none for long.
    LetGo,
}

impl Reconcile for Tables {
    type Kind = Table;
    type Status = TableStatus;
    /// As the control plane takes it.
    type Desired = String;
    /// Whether its namespace goes.
    type Observed = bool;
    type Plan = Step;
    /// What the control plane shows of it.
    type Done = Option<Shown>;

    /// There may be thousands.
    const CONCURRENCY: u16 = 16;
    const BUSY: Duration = Duration::from_secs(3);
    const IDLE: Duration = Duration::from_secs(30);
    const KNOWN_BY_CONTROL_PLANE: &'static [&'static str] = &["Ready", "FullyReplicated"];

    fn watch(controller: Watched<Table>, scope: &Scope) -> Watched<Table> {
        let known = controller.store();
        // Only what goes: a control plane's own changes would wake every table at once.
        let of_control_plane = move |parent: Named<ControlPlane>| {
            let here = known.state();
            let is_leaving = parent.metadata.deletion_timestamp.is_some();
            let waiting = here.iter().filter(|table| {
                table.namespace() == parent.namespace()
                    && (is_leaving || table.metadata.deletion_timestamp.is_some())
            });
            waiting.map(|table| ObjectRef::from_obj(table.as_ref())).collect::<Vec<_>>()
        };
        controller.watches(scope.named::<ControlPlane>(), watcher::Config::default(), of_control_plane)
    }

    fn control_plane_ref(table: &Table) -> Option<Option<&ControlPlaneRef>> {
        Some(table.spec.control_plane_ref.as_ref())
    }

    fn outlives_deletion(table: &Table) -> bool {
        is_held(table)
    }

    async fn unchanged(ctx: &Ctx, named: &Named<Table>) -> Option<Duration> {
        let uid = named.uid()?;
        let note = ctx.quiet.take(&uid, &named.resource_version()?, ctx.clock.now_ms())?;
        let shown = shown_by(note.control.as_ref(), &named.name_any()).await.ok()??;
        let pause = (shown == note.shown).then_some(note.pause)?;
        ctx.quiet.note(uid, note);
        Some(pause)
    }

    fn resolve(subject: &Subject<Table>, _: &Settings) -> Result<String> {
        Ok(object_json(&subject.object, subject.newer.clone()))
    }

    async fn observe(ctx: &Ctx, subject: &Subject<Table>, _: &String) -> Result<bool> {
        let is_kept = is_held(&subject.object) && subject.object.metadata.deletion_timestamp.is_none();
        Ok(!is_kept && is_terminating(ctx, &subject.namespace).await?)
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Step> {
        let (table, is_namespace_leaving) = (&seen.subject.object, *seen.observed);
        let control_plane = seen.subject.control_plane.as_ref();
        let is_alone = control_plane.is_none_or(|found| found.metadata.deletion_timestamp.is_some());
        Ok(match table.metadata.deletion_timestamp {
            // A finalizer that nobody takes off would hold up what goes anyway.
            None => Step::Keep { hold: !is_held(table) && !is_alone && !is_namespace_leaving },
            Some(_) if is_alone || is_namespace_leaving => Step::LetGo,
            Some(_) => Step::Delete { now: table.spec.deletion_policy == DeletionPolicy::Delete },
        })
    }

    fn first(seen: &Seen<'_, Self>, status: &mut TableStatus) {
        status.last_place = place::agreed(&seen.subject.object).cloned();
        if let Ok(Step::Delete { now }) = Self::plan(seen) {
            status::leaving(leaving(now), status, seen.subject.object.metadata.generation, seen.now_ms);
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, step: &Step) -> Result<Acted<Option<Shown>>> {
        let Subject { object: table, namespace, name, .. } = seen.subject;
        match step {
            Step::Keep { hold } => {
                if *hold {
                    // Before the control plane has it: deleted in between, it would leave its data for ever.
                    let mut finalizers = table.finalizers().to_vec();
                    finalizers.push(FINALIZER.into());
                    set_finalizers(ctx, namespace, table, &finalizers).await?;
                }
                let control =
                    ctx.control.connect(namespace, &seen.subject.control_plane()?.name_any()).await?;
                let shown = keep(ctx, seen, control.as_ref()).await?;
                note_if_quiet(ctx, seen, control, shown.as_ref());
                Ok(Acted::new(shown))
            }
            Step::Delete { now } => {
                let control_plane = seen.subject.control_plane()?.name_any();
                let control = ctx.control.connect(namespace, &control_plane).await?;
                let known = table.status.as_ref().and_then(|status| status.table_id);
                let found = shown_by(control.as_ref(), name).await?.and_then(|shown| shown.table_id);
                // IMPORTANT: only the table that this object became. One of the same name may have been made by
                // `undb apply`, and the object refused; it must outlive the object.
                if found.is_some() && found == known {
                    match control.delete("table", name, *now).await {
                        Err(error) if !is_no_table(&error) => return Err(error),
                        _ => ctx.event(table, EventType::Normal, "Deleted", leaving(*now)).await,
                    }
                } else if found.is_some() {
                    let note = format!(
                        "the table {name} was never this object's, and stays; `undb delete table {name}`"
                    );
                    ctx.event(table, EventType::Warning, "TableKept", note).await;
                }
                let_go(ctx, namespace, table).await?;
                Ok(Acted { is_gone: true, ..Acted::new(None) })
            }
            Step::LetGo => {
                let_go(ctx, namespace, table).await?;
                Ok(Acted { is_gone: true, ..Acted::new(None) })
            }
        }
    }

    fn status(seen: &Seen<'_, Self>, _: &Step, acted: &Acted<Option<Shown>>, status: &mut TableStatus) {
        let generation = seen.subject.object.metadata.generation;
        status::of_table(acted.done.as_ref(), status, generation, seen.now_ms);
    }

    fn is_settled(_: &Seen<'_, Self>, _: &Step, _: &Acted<Option<Shown>>, status: &TableStatus) -> bool {
        is_whole(status)
    }
}

fn is_whole(status: &TableStatus) -> bool {
    conditions::is_true(&status.conditions, "FullyReplicated") && status.migration.is_none()
}

/// Only where the status says so already: a write that fails must be made again.
fn note_if_quiet(ctx: &Ctx, seen: &Seen<'_, Tables>, control: Arc<dyn ControlApi>, shown: Option<&Shown>) {
    let table = &seen.subject.object;
    let (Some(shown), Some(read), Some(uid)) = (shown, &table.status, table.uid()) else { return };
    let mut status = read.clone();
    status::of_table(Some(shown), &mut status, table.metadata.generation, seen.now_ms);
    if status == *read && is_held(table) {
        let resource_version = table.resource_version().unwrap_or_default();
        let pause = if is_whole(&status) { Tables::IDLE } else { Tables::BUSY };
        ctx.quiet.note(
            uid,
            Note { resource_version, shown: shown.clone(), control, read_at_ms: seen.now_ms, pause },
        );
    }
}

fn is_held(table: &impl ResourceExt) -> bool {
    table.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

fn leaving(now: bool) -> &'static str {
    match now {
        true => "its data goes at once, as deletionPolicy says",
        false => "its data is kept for seven days and can be brought back by `undb undelete table`",
    }
}

/// The object as the control plane takes it: without what only Kubernetes has, and with what only a newer
/// control plane knows, which would take its absence for a change.
pub(super) fn object_json(table: &Table, newer: Newer) -> String {
    let spec = TableSpec { control_plane_ref: None, ..table.spec.clone() };
    let mut object = undb_spec::Table::new(undb_spec::Table::KIND, &table.name_any(), spec);
    object.newer = newer;
    object.newer.retain(|(path, _)| path.get(1).is_none_or(|part| part != "controlPlaneRef"));
    undb_spec::Object::Table(object).to_json()
}

/// What the control plane shows of it, once it has it as it is written here.
async fn keep(ctx: &Ctx, seen: &Seen<'_, Tables>, control: &dyn ControlApi) -> Result<Option<Shown>> {
    let Subject { object: table, namespace, name, .. } = seen.subject;
    if let Some(shown) = shown_by(control, name).await? {
        if let Some(there) = place::moved_by_another(table, &shown) {
            place::edit(ctx, table, &there, None).await?;
            let note = format!(
                "the control plane was told to move it to {}; the spec says so now",
                there.store_cluster
            );
            ctx.event(table, EventType::Normal, "Followed", note).await;
            return Ok(Some(shown));
        }
        if let Some(migration) = place::mark_of(table) {
            crate::migration::hand_over(ctx, control, namespace, migration, table).await?;
        } else if serde_json::from_str(seen.desired).is_ok_and(|desired: Value| desired["spec"] == shown.spec)
        {
            // Not applied for nothing: that would call off a move that has begun since it was read.
            return Ok(Some(shown));
        }
    }
    let outcome = control.apply(seen.desired.clone()).await?;
    if outcome.result != "unchanged" {
        tracing::info!(table = name, result = outcome.result, "table applied");
        let note = format!("the control plane says: {}", outcome.result);
        ctx.event(table, EventType::Normal, "Applied", note).await;
        // Also that a deleted table of this name is still kept: the new one is empty, and who did not mean to
        // delete it has some days to notice.
        for warning in &outcome.warnings {
            ctx.event(table, EventType::Warning, "ControlPlaneWarns", warning.as_str()).await;
        }
    }
    shown_by(control, name).await
}

/// None: there is no such table.
async fn shown_by(control: &dyn ControlApi, name: &str) -> Result<Option<Shown>> {
    match control.get("tables", name, "").await {
        Err(error) if is_no_table(&error) => Ok(None),
        found => Ok(found?.first().and_then(|json| status::shown(json))),
    }
}

fn is_no_table(error: &Error) -> bool {
    matches!(error, Error::Control(error) if error.code() == ErrorCode::TableNotFound)
}

async fn let_go(ctx: &Ctx, namespace: &str, table: &impl ResourceExt) -> Result<()> {
    // Its status was written since it was read, which is another version.
    let api: Api<Named<Table>> = Api::namespaced(ctx.client.clone(), namespace);
    let now = api.get_opt(&table.name_any()).await?;
    let Some(table) = now.filter(|now| now.uid() == table.uid()) else { return Ok(()) };
    let others: Vec<String> = table.finalizers().iter().filter(|f| *f != FINALIZER).cloned().collect();
    match set_finalizers(ctx, namespace, &table, &others).await {
        Err(error) if error.is_not_found() => Ok(()),
        outcome => outcome,
    }
}

/// At the end of this process: when its own namespace goes, Pods go first and Tables after them, and nobody
/// would be there to let them go.
pub async fn release(ctx: &Ctx) -> Result<()> {
    let namespace = &ctx.settings.namespace;
    if !is_terminating(ctx, namespace).await? {
        return Ok(());
    }
    for table in read::named::<Table>(ctx, namespace).await?.iter().filter(|table| is_held(*table)) {
        let_go(ctx, namespace, table).await?;
    }
    Ok(())
}

/// With the version that was read, so that a finalizer of somebody else is not lost.
async fn set_finalizers(
    ctx: &Ctx,
    namespace: &str,
    table: &impl ResourceExt,
    finalizers: &[String],
) -> Result<()> {
    let body = json!({"metadata": {
        "uid": table.uid(),
        "resourceVersion": table.resource_version(),
        "finalizers": finalizers,
    }});
    let api = api::<Table>(ctx, namespace);
    api.patch(&table.name_any(), &PatchParams::default(), &Patch::Merge(&body)).await?;
    Ok(())
}

/// A namespace that goes takes its control plane with it. One that cannot be read is taken to stay.
async fn is_terminating(ctx: &Ctx, namespace: &str) -> Result<bool> {
    let namespaces: Api<Namespace> = Api::all(ctx.client.clone());
    match namespaces.get_opt(namespace).await.map_err(Error::from) {
        Ok(found) => Ok(found.is_none_or(|found| found.metadata.deletion_timestamp.is_some())),
        Err(error) if error.code() == Some(403) => Ok(false),
        Err(error) => Err(error),
    }
}
