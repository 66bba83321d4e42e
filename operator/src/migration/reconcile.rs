//! One pass over one TableMigration.

use super::plan::{self, Found, Known, Step};
use super::{Migrations, status};
use crate::apply::api;
use crate::control::ControlApi;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Acted, Event, Reconcile, Seen, Subject, Watched};
use crate::error::{Error, Result};
use crate::read::{self, Named, Newer};
use crate::scope::Scope;
use crate::table::{place, team};
use kube::ResourceExt;
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{Table, TableMigration, TableMigrationStatus};
use undb_sdk::ErrorCode;
use undb_spec::{MigrationProgress, TableMigrationSpec};

/// What was read, and whom to tell.
#[derive(Default)]
pub struct Scene {
    found: Found,
    /// That of its Table.
    control: Option<Arc<dyn ControlApi>>,
}

impl Reconcile for Migrations {
    type Kind = TableMigration;
    type Status = TableMigrationStatus;
    /// As the control plane takes it.
    type Desired = String;
    type Observed = Scene;
    type Plan = Step;
    type Done = Option<MigrationProgress>;

    const CONCURRENCY: u16 = 4;
    const BUSY: Duration = Duration::from_secs(3);
    /// Only of one that has ended.
    const IDLE: Duration = Duration::from_secs(3600);

    fn watch(controller: Watched<TableMigration>, _: &Scope) -> Watched<TableMigration> {
        controller
    }

    fn resolve(subject: &Subject<TableMigration>, _: &Settings) -> Result<String> {
        Ok(object_json(&subject.object, subject.newer.clone()))
    }

    async fn observe(ctx: &Ctx, subject: &Subject<TableMigration>, _: &String) -> Result<Scene> {
        let Subject { object: migration, namespace, name, .. } = subject;
        if migration.status.as_ref().is_some_and(status::has_ended) {
            return Ok(Scene::default());
        }
        let table = api::<Table>(ctx, namespace).get_opt(&migration.spec.table).await?;
        let Some(table) = table.filter(|t| t.metadata.deletion_timestamp.is_none()) else {
            return Ok(Scene::default());
        };
        if team::namespace_of(&table).is_some() {
            let problem = "this Table uses a database in another namespace; ask the database's administrator to \
                 run `undb move table`";
            return Err(Error::invalid("spec.table", problem));
        }
        let reference = table.spec.control_plane_ref.as_ref().map(|named| named.name.as_str());
        let control_plane = read::control_plane(ctx, namespace, reference).await?;
        let control = ctx.control.connect(namespace, &control_plane.name_any()).await?;
        // IMPORTANT: after the Table. Its mark goes only once the control plane has the migration, so one of the two is seen.
        let known = known_by(control.as_ref(), name).await?;
        let migrations: kube::Api<Named<TableMigration>> =
            kube::Api::namespaced(ctx.client.clone(), namespace);
        let rival = match place::mark_of(&table).filter(|mark| mark != name) {
            Some(mark) => migrations.get_opt(mark).await?.map(|rival| rival.name_any()),
            None => None,
        };
        Ok(Scene { found: Found { table: Some(table), known, rival }, control: Some(control) })
    }

    fn plan(seen: &Seen<'_, Self>) -> Result<Step> {
        Ok(plan::plan(&seen.subject.object, &seen.observed.found))
    }

    fn first(seen: &Seen<'_, Self>, status: &mut TableMigrationStatus) {
        if let Ok(Step::Edit(_)) = Self::plan(seen) {
            status.before = seen.observed.found.table.as_ref().map(|table| place::of(&table.spec));
        }
    }

    async fn act(ctx: &Ctx, seen: &Seen<'_, Self>, step: &Step) -> Result<Acted<Option<MigrationProgress>>> {
        let (Some(table), Some(control)) = (&seen.observed.found.table, &seen.observed.control) else {
            return Ok(Acted::new(None));
        };
        let name = &seen.subject.name;
        match step {
            Step::Nothing | Step::Wait { .. } | Step::End { .. } => {}
            Step::Edit(there) => {
                // A Table that the control plane refuses is not Ready any more, for a slip in another object.
                control.check(seen.desired.clone()).await?;
                place::edit(ctx, table, there, Some(name)).await?;
            }
            Step::Unmark(there) => place::edit(ctx, table, there, None).await?,
            Step::Steer => {
                control.apply(seen.desired.clone()).await?;
                return Ok(Acted::new(known_by(control.as_ref(), name).await?.map(|known| known.status)));
            }
        }
        Ok(Acted::new(None))
    }

    fn status(
        seen: &Seen<'_, Self>,
        step: &Step,
        acted: &Acted<Self::Done>,
        status: &mut TableMigrationStatus,
    ) {
        status::report(
            step,
            acted.done.as_ref(),
            status,
            seen.subject.object.metadata.generation,
            seen.now_ms,
        );
    }

    fn is_settled(
        _: &Seen<'_, Self>,
        _: &Step,
        _: &Acted<Self::Done>,
        status: &TableMigrationStatus,
    ) -> bool {
        status::has_ended(status)
    }

    fn events(seen: &Seen<'_, Self>, status: &TableMigrationStatus) -> Vec<Event> {
        let before = seen.subject.object.status.as_ref().and_then(|status| status.phase.as_ref());
        let ready =
            crate::conditions::find(&status.conditions, "Ready").filter(|_| status.phase.as_ref() != before);
        let is_halted = crate::conditions::is_true(&status.conditions, "Stalled");
        let event = if is_halted { Event::warning } else { Event::normal };
        Vec::from_iter(ready.map(|ready| event(&ready.reason, ready.message.clone())))
    }
}

/// For the pass of a Table that carries its mark, before that applies the Table.
pub async fn hand_over(
    ctx: &Ctx,
    control: &dyn ControlApi,
    namespace: &str,
    name: &str,
    table: &Table,
) -> Result<()> {
    let Some(read) = read::read::<TableMigration>(ctx, namespace, name).await? else { return Ok(()) };
    let (spec, has_ended) = (&read.object.spec, read.object.status.as_ref().is_some_and(status::has_ended));
    // A mark may be a person's copy, and the Table may have been edited again.
    let is_sent =
        spec.table == table.name_any() && place::is_same(&plan::target(spec, table), &place::of(&table.spec));
    if is_sent && !has_ended {
        control.apply(object_json(&read.object, read.newer)).await?;
    }
    Ok(())
}

/// Never with `cancel`: that reaches the control plane as the Table that was put back.
fn object_json(migration: &TableMigration, newer: Newer) -> String {
    let spec = TableMigrationSpec { cancel: false, ..migration.spec.clone() };
    let mut object =
        undb_spec::TableMigration::new(undb_spec::TableMigration::KIND, &migration.name_any(), spec);
    object.newer = newer;
    undb_spec::Object::TableMigration(object).to_json()
}

/// None: it has none of this name.
async fn known_by(control: &dyn ControlApi, name: &str) -> Result<Option<Known>> {
    let found = match control.get("migrations", name, "").await {
        Err(Error::Control(error)) if error.code() == ErrorCode::NotFound => return Ok(None),
        found => found?,
    };
    let unreadable = |error| {
        Error::Fatal(format!(
            "cannot parse migration {name} from the control plane: {error}; upgrade the operator"
        ))
    };
    found.first().map(|json| serde_json::from_str(json).map_err(unreadable)).transpose()
}
