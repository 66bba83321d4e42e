//! Reads the state of a step from the object that it changes.

use super::{MigrationState, Progress};
use crate::{Action, Move, Scale, Specs, StoreState, Usage};

#[derive(Debug, PartialEq)]
pub(super) enum StepState {
    NotStarted,
    Running,
    Finished,
    /// Something else has changed the object or its spec, as the reason says.
    Diverged(String),
}

pub(super) fn observe(
    action: &Action,
    step: usize,
    progress: &Progress,
    usage: &Usage,
    specs: &Specs,
) -> StepState {
    let has_started = step < progress.steps_started;
    let state = match action {
        Action::Scale(scale) => observe_scale(scale, has_started, usage, specs),
        Action::Move(change) => {
            observe_move(change, has_started, progress.migrations.get(&step), usage, specs)
        }
    };
    // A later step has started, so this step had finished. A store that has failed since does not reopen it.
    if state == StepState::Running && step + 1 < progress.steps_started { StepState::Finished } else { state }
}

fn observe_scale(scale: &Scale, has_started: bool, usage: &Usage, specs: &Specs) -> StepState {
    let Scale { store_cluster: name, from, to } = scale;
    let Some(spec) = specs.store_clusters.get(name) else {
        return StepState::Diverged(format!("StoreCluster {name} has been deleted"));
    };
    if spec.replicas == *to {
        let stores = usage.stores.iter().filter(|store| store.store_cluster == *name);
        let is_finished = if to > from {
            stores.filter(|store| store.state == StoreState::Up).count() >= *to as usize
        } else {
            stores.count() <= *to as usize
        };
        return if is_finished { StepState::Finished } else { StepState::Running };
    }
    if has_started || spec.replicas != *from {
        let expected = if has_started { to } else { from };
        let found = spec.replicas;
        return StepState::Diverged(format!(
            "spec.replicas of StoreCluster {name} was changed from {expected} to {found}"
        ));
    }
    if !spec.planning.is_some_and(|bounds| bounds.allows(*to)) {
        return StepState::Diverged(format!(
            "spec.planning of StoreCluster {name} no longer allows {to} as its size"
        ));
    }
    StepState::NotStarted
}

fn observe_move(
    change: &Move,
    has_started: bool,
    migration: Option<&MigrationState>,
    usage: &Usage,
    specs: &Specs,
) -> StepState {
    let Move { table: name, table_id, from, to, .. } = change;
    let Some(table) = usage.tables.iter().find(|table| table.id == *table_id) else {
        let has_arrived = migration == Some(&MigrationState::Done);
        return if has_arrived {
            StepState::Finished
        } else {
            StepState::Diverged(format!("table {name} has been deleted"))
        };
    };
    match migration {
        Some(MigrationState::Abandoned) => {
            return StepState::Diverged(format!(
                "the migration of table {name} was refused, cancelled or superseded"
            ));
        }
        // The Table is edited some time after the TableMigration has been created.
        Some(MigrationState::Running) => return StepState::Running,
        Some(MigrationState::Done) | None => {}
    }
    let found = &table.store_cluster;
    if found == to {
        return if table.is_moving && migration.is_none() { StepState::Running } else { StepState::Finished };
    }
    let has_started = has_started || migration.is_some();
    if has_started || found != from {
        let expected = if has_started { to } else { from };
        return StepState::Diverged(format!(
            "spec.storeCluster of table {name} was changed from {expected} to {found}"
        ));
    }
    if !specs.store_clusters.contains_key(to) {
        return StepState::Diverged(format!("StoreCluster {to} has been deleted"));
    }
    if !specs.tables.get(name).is_some_and(|spec| spec.store_clusters.contains(to)) {
        return StepState::Diverged(format!(
            "spec.planning.storeClusters of table {name} no longer lists {to}"
        ));
    }
    StepState::NotStarted
}
