//! One pass over one Table.

use super::quiet::Note;
use super::status::{self, Shown};
use super::team::{self, Grant};
use super::{FINALIZER, Tables, owner, place};
use crate::backup::copies::{self, Held};
use crate::conditions::{self, Condition};
use crate::control::ControlApi;
use crate::ctx::{Ctx, Settings};
use crate::declared;
use crate::driver::{Acted, ControlPlaneAddress, Reconcile, Reported, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::finalizer::{self, Fate, Finalized, is_held};
use crate::read::{Named, Newer};
use crate::scope::Scope;
use kube::ResourceExt;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::events::EventType;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{Table, TableSpec, TableStatus};
use undb_sdk::ErrorCode;
use undb_spec::{DeletionPolicy, TEAM_NAMESPACE};

/// What a pass knows before it asks the control plane.
pub struct Observed {
    fate: Fate,
    /// Set for every team's Table that is kept or deleted.
    grant: Option<Grant>,
}

/// What a pass has learnt.
#[derive(Default)]
pub struct Kept {
    /// By the control plane.
    shown: Option<Shown>,
    held: Option<Held>,
    /// None: unknown, and what was said stays.
    three_two_one: Option<Condition>,
}

impl Finalized for Table {
    const FINALIZER: &'static str = FINALIZER;
}

impl Reconcile for Tables {
    type Kind = Table;
    type Status = TableStatus;
    /// As the control plane takes it.
    type Desired = String;
    type Observed = Observed;
    type Plan = Fate;
    type Done = Kept;

    /// There may be thousands.
    const CONCURRENCY: u16 = 16;
    const BUSY: Duration = Duration::from_secs(3);
    const IDLE: Duration = Duration::from_secs(30);
    const KNOWN_BY_CONTROL_PLANE: &'static [&'static str] = &["Ready", "FullyReplicated"];
    const EXPIRING: &'static [&'static str] = &["ThreeTwoOne"];

    fn watch(controller: Watched<Table>, scope: &Scope) -> Watched<Table> {
        finalizer::watch(controller, scope)
    }

    fn control_plane_address(table: &Table) -> Option<ControlPlaneAddress<'_>> {
        let reference = table.spec.control_plane_ref.as_ref();
        Some(ControlPlaneAddress {
            namespace: reference.and_then(|named| named.namespace.as_deref()),
            name: reference.map(|named| named.name.as_str()),
        })
    }

    fn is_watched_everywhere(settings: &Settings) -> bool {
        settings.has_teams
    }

    async fn unmanaged(ctx: &Ctx, named: &Named<Table>) -> Result<Option<Requeue>> {
        super::scope::unmanaged(ctx, named).await
    }

    fn outlives_deletion(table: &Table) -> bool {
        is_held(table)
    }

    async fn unchanged(ctx: &Ctx, named: &Named<Table>) -> Option<Duration> {
        let uid = named.uid()?;
        let note = ctx.quiet.take(&uid, &named.resource_version()?, ctx.clock.now_ms())?;
        let shown = shown_by(note.control.as_ref(), &named.name_any()).await.ok()??;
        let mut namespace = named.namespace()?;
        if let Some(grant) = &note.grant {
            if !grant.is_current(ctx, &namespace, &named.name_any()).await {
                return None;
            }
            namespace.clone_from(&grant.database.namespace);
        }
        let said = three_two_one(ctx, &namespace, note.held.as_ref()).await;
        let pause = (shown == note.shown && said == note.three_two_one).then_some(note.pause)?;
        ctx.quiet.note(uid, note);
        Some(pause)
    }

    fn resolve(subject: &Subject<Table>, _: &Settings) -> Result<String> {
        Ok(object_json(&subject.object, subject.newer.clone()))
    }

    async fn observe(ctx: &Ctx, subject: &Subject<Table>, _: &String) -> Result<Observed> {
        let fate = finalizer::fate(ctx, subject).await?;
        if fate == Fate::LetGo || team::namespace_of(&subject.object).is_none() {
            return Ok(Observed { fate, grant: None });
        }
        match team::admit(ctx, subject).await {
            // A namespace that has been withdrawn can delete its Tables, but not their data.
            Err(Error::TableRefused { .. }) if fate == Fate::Delete => {
                Ok(Observed { fate: Fate::LetGo, grant: None })
            }
            grant => Ok(Observed { fate, grant: Some(grant?) }),
        }
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Fate> {
        Ok(seen.observed.fate)
    }

    fn first(seen: &Seen<'_, Self>, status: &mut TableStatus) {
        status.last_place = place::agreed(&seen.subject.object).cloned();
        if seen.observed.fate == Fate::Delete {
            let now = goes_at_once(&seen.subject.object);
            status::leaving(leaving(now), status, seen.subject.object.metadata.generation, seen.now_ms);
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, fate: &Fate) -> Result<Acted<Kept>> {
        let Subject { object: table, name, .. } = seen.subject;
        let namespace = team::database_namespace(seen.subject);
        match fate {
            Fate::Keep { hold } => {
                if *hold {
                    finalizer::hold(ctx, table).await?;
                }
                let control =
                    ctx.control.connect(namespace, &seen.subject.control_plane()?.name_any()).await?;
                if let Some(grant) = &seen.observed.grant {
                    grant.publish_connection(ctx, &seen.subject.namespace).await?;
                }
                let mut shown = keep(ctx, seen, control.as_ref()).await?;
                if let Some(shown) = &mut shown {
                    hold_for_restore(ctx, seen.subject, shown).await?;
                }
                let held = shown.as_ref().and_then(|shown| held(seen.subject, shown));
                let three_two_one = three_two_one(ctx, namespace, held.as_ref()).await;
                let kept = Kept { shown, held, three_two_one };
                note_if_quiet(ctx, seen, control, &kept);
                Ok(Acted::new(kept))
            }
            Fate::Delete => {
                let now = goes_at_once(table);
                let control_plane = seen.subject.control_plane()?.name_any();
                let control = ctx.control.connect(namespace, &control_plane).await?;
                let known = table.status.as_ref().and_then(|status| status.table_id);
                let shown = shown_by(control.as_ref(), name).await?;
                let found = shown.as_ref().and_then(|shown| shown.table_id);
                let is_owner = match &shown {
                    Some(shown) => owner::is_owner(ctx, seen.subject, shown).await?,
                    None => false,
                };
                // IMPORTANT: only the table that this object became. One of the same name may have been made by
                // `undb apply`, and the object refused; it must outlive the object.
                if is_owner && found.is_some() && found == known {
                    match control.delete("table", name, now).await {
                        Err(error) if !is_no_table(&error) => return Err(error),
                        _ => ctx.event(table, EventType::Normal, "Deleted", leaving(now)).await,
                    }
                } else if found.is_some() {
                    let note = format!(
                        "table {name} was not deleted, because this object does not manage it; to \
                         delete it, run `undb delete table {name}`"
                    );
                    ctx.event(table, EventType::Warning, "TableKept", note).await;
                }
                finalizer::let_go(ctx, table).await?;
                Ok(Acted { is_gone: true, ..Acted::new(Kept::default()) })
            }
            Fate::LetGo => {
                if team::namespace_of(table).is_some() && seen.subject.control_plane.is_some() {
                    let note =
                        format!("table {name} was not deleted, because this namespace no longer manages it");
                    ctx.event(table, EventType::Warning, "TableKept", note).await;
                }
                finalizer::let_go(ctx, table).await?;
                Ok(Acted { is_gone: true, ..Acted::new(Kept::default()) })
            }
        }
    }

    fn status(seen: &Seen<'_, Self>, _: &Fate, acted: &Acted<Kept>, status: &mut TableStatus) {
        report(seen, &acted.done, status);
    }

    fn is_settled(_: &Seen<'_, Self>, _: &Fate, _: &Acted<Kept>, status: &TableStatus) -> bool {
        is_whole(status)
    }
}

fn report(seen: &Seen<'_, Tables>, kept: &Kept, status: &mut TableStatus) {
    let generation = seen.subject.object.metadata.generation;
    status::of_table(kept.shown.as_ref(), status, generation, seen.now_ms);
    status.set_conditions(kept.three_two_one.clone(), generation, seen.now_ms);
}

/// Keeps a Table from becoming ready while a Restore may still fill it. A Table that is in use stays ready until it is fenced.
async fn hold_for_restore(ctx: &Ctx, subject: &Subject<Table>, shown: &mut Shown) -> Result<()> {
    let status = subject.object.status.as_ref();
    let was_ready = status.is_some_and(|status| conditions::is_true(&status.conditions, "Ready"));
    if shown.is_ready
        && !was_ready
        && let Some(restore) = crate::backup::awaited_restore(ctx, subject).await?
    {
        shown.is_ready = false;
        shown.reason = format!("Restoring: Restore {restore} has not finished");
    }
    Ok(())
}

fn held(subject: &Subject<Table>, shown: &Shown) -> Option<Held> {
    let factor = subject.object.spec.replication.factor;
    let replicas = match (shown.shards.unavailable, shown.shards.degraded) {
        (0, 0) => factor,
        // The factor may be one that it is only on its way to.
        (0, _) if shown.migration.is_some() => 1,
        // A shard that serves has a majority; nobody says how many more.
        (0, _) => factor / 2 + 1,
        _ => 0,
    };
    Some(Held {
        control_plane: subject.control_plane.as_ref()?.name_any(),
        name: subject.name.clone(),
        table_id: shown.table_id?,
        made_ms: conditions::time_ms(&subject.object.creation_timestamp()?).max(shown.filled_ms),
        replicas,
    })
}

async fn three_two_one(ctx: &Ctx, namespace: &str, held: Option<&Held>) -> Option<Condition> {
    let held = held?;
    Some(copies::index(ctx, namespace).await?.condition(held, ctx.clock.now_ms()))
}

fn is_whole(status: &TableStatus) -> bool {
    conditions::is_true(&status.conditions, "FullyReplicated") && status.migration.is_none()
}

/// Only where the status says so already: a write that fails must be made again.
fn note_if_quiet(ctx: &Ctx, seen: &Seen<'_, Tables>, control: Arc<dyn ControlApi>, kept: &Kept) {
    let table = &seen.subject.object;
    let (Some(shown), Some(read), Some(uid)) = (&kept.shown, &table.status, table.uid()) else { return };
    let mut status = read.clone();
    report(seen, kept, &mut status);
    if status == *read && is_held(table) {
        let resource_version = table.resource_version().unwrap_or_default();
        let pause = if is_whole(&status) { Tables::IDLE } else { Tables::BUSY };
        let (shown, held, three_two_one) = (shown.clone(), kept.held.clone(), kept.three_two_one.clone());
        let (grant, read_at_ms) = (seen.observed.grant.clone(), seen.now_ms);
        ctx.quiet.note(
            uid,
            Note { resource_version, shown, held, three_two_one, grant, control, read_at_ms, pause },
        );
    }
}

fn goes_at_once(table: &Table) -> bool {
    table.spec.deletion_policy == DeletionPolicy::Delete
}

fn leaving(now: bool) -> &'static str {
    match now {
        true => "the table's data is deleted immediately (deletionPolicy: Delete)",
        false => "the table's data is kept for seven days and can be recovered with `undb undelete table`",
    }
}

/// The object as the control plane takes it: without what only Kubernetes has, and with what only a newer
/// control plane knows, which would take its absence for a change.
pub(super) fn object_json(table: &Table, newer: Newer) -> String {
    let spec = TableSpec { control_plane_ref: None, ..table.spec.clone() };
    let mut object = undb_spec::Table::new(undb_spec::Table::KIND, &table.name_any(), spec);
    if let Some(namespace) = team::namespace_of(table) {
        object.metadata.labels.insert(TEAM_NAMESPACE.into(), namespace.into());
    }
    object.newer = declared::handed_on(newer);
    undb_spec::Object::Table(object).to_json()
}

/// What the control plane shows of it, once it has it as it is written here.
async fn keep(ctx: &Ctx, seen: &Seen<'_, Tables>, control: &dyn ControlApi) -> Result<Option<Shown>> {
    let Subject { object: table, namespace, name, .. } = seen.subject;
    let found = shown_by(control, name).await?;
    let (grant, is_new) = (seen.observed.grant.as_ref(), found.is_none());
    let old_spec = found.as_ref().map(|shown| shown.spec.clone());
    if let Some(shown) = &found {
        owner::check(ctx, seen.subject, shown).await?;
    }
    if grant.is_some() && table.spec.planning.is_some() {
        let problem = "capacity plans cannot move a Table outside the database's namespace; remove the field";
        return Err(Error::invalid("spec.planning", problem));
    }
    if let Some(shown) = found {
        if let Some(there) = place::moved_by_another(table, &shown) {
            place::edit(ctx, table, &there, None).await?;
            let note = format!(
                "a move to {} was started outside Kubernetes; the spec was updated to match",
                there.store_cluster
            );
            ctx.event(table, EventType::Normal, "Followed", note).await;
            return Ok(Some(shown));
        }
        if let Some(grant) = grant {
            team::refuse_move(table, &shown)?;
            grant.check_quota(table, &shown)?;
        }
        // IMPORTANT: a team can write the mark and a TableMigration, which would be applied with the administrator's token.
        if let Some(migration) = place::mark_of(table).filter(|_| grant.is_none()) {
            crate::migration::hand_over(ctx, control, namespace, migration, table).await?;
        } else if shown.team_namespace.as_deref() == team::namespace_of(table)
            && serde_json::from_str(seen.desired).is_ok_and(|desired: Value| desired["spec"] == shown.spec)
        {
            // Not applied for nothing: that would call off a move that has begun since it was read.
            return Ok(Some(shown));
        }
    } else if table.status.as_ref().is_some_and(|status| status.table_id.is_some()) {
        // The operator cannot tell a deletion from a loss of metadata that it has not observed.
        return Err(Error::TableLost(name.clone()));
    }
    match grant {
        Some(grant) if is_new => grant.create_table(ctx, control, table, seen.desired).await?,
        _ => declared::apply(ctx, control, table, seen.desired, old_spec.as_ref()).await?,
    }
    let shown = shown_by(control, name).await?;
    // Another namespace may have created the table first.
    if let Some(shown) = &shown {
        owner::check(ctx, seen.subject, shown).await?;
    }
    Ok(shown)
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
