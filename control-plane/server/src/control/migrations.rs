//! Tables that move, as people and the operator ask for it and read it. The table's record is written here; the plan moves.
//!
//! An edited Table and a TableMigration end in the same command, `MoveTable`, which carries the Table as it is to be.

use super::shared::Control;
use super::table_spec::{engine_in, parse_stored, with_spec};
use super::usage::system::is_system;
use serde_json::Value;
use std::collections::BTreeSet;
use undb_meta::State;
use undb_meta::migration::{class_of, is_same_place, place_of, under_way};
use undb_meta::plan::{MoveStep, Progress, View, move_step, progress};
use undb_proto::v1::{self, ErrorCode, MigrationState, TableState, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{ByteSize, MigrationPhase, MigrationProgress, Object, ReplicationSpec, Table};
use undb_spec::{TableMigration, TableMigrationSpec, Window};

/// Each copy that is compared changes the table's record, so a person's command may find it changed.
pub(super) const ATTEMPTS_MAX: usize = 8;

/// What a TableMigration means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Begins,
    /// The table's last migration, which an edited Table began.
    TakesOver,
    /// The last one, which has its name.
    Steers,
    /// It has ended.
    Nothing,
}

impl Control {
    /// Gives `created`, `configured` or `unchanged`.
    pub(super) async fn apply_migration(
        &self,
        epoch: u64,
        object: &TableMigration,
        dry_run: bool,
    ) -> Result<&'static str, v1::Error> {
        let (state, spec) = (self.0.meta.state(), &object.spec);
        let no_table =
            || wire_error(ErrorCode::TableNotFound, format!("spec.table: there is no table {}", spec.table));
        let known = state.live_table(&spec.table).ok_or_else(no_table)?;
        let meaning = meaning(&state, known, object)?;
        let last = known.migrations.last().cloned().unwrap_or_default();
        let place = match meaning {
            Meaning::Nothing => return Ok("unchanged"),
            Meaning::Begins => {
                let replication = spec.replication_factor.unwrap_or(known.replication);
                let keeps_min = replication == known.replication;
                let min_available = if keeps_min { known.min_available } else { replication / 2 + 1 };
                v1::TablePlace { store_cluster: spec.to.clone(), replication, min_available }
            }
            _ if spec.cancel && last.state() == MigrationState::MigrationRunning => {
                last.from.clone().unwrap_or_default()
            }
            _ => place_of(known),
        };
        let (pace, stays) = (pace_of(spec), is_same_place(&place, &place_of(known)));
        if meaning == Meaning::Steers && stays && last.pace == Some(pace) {
            return Ok("unchanged");
        }
        self.check_table_change(known, place.replication, None)?;
        let table = if stays {
            known.clone()
        } else {
            self.moved_record(known, &placed(known, place)?, spec.allow_unencrypted)?
        };
        if !dry_run {
            let op = v1::MoveTable {
                table: Some(table),
                expected_revision: known.revision,
                name: object.name().into(),
                pace: Some(pace),
                begins: meaning == Meaning::Begins,
            };
            self.propose_move(epoch, op).await?;
        }
        Ok(if meaning == Meaning::Steers { "configured" } else { "created" })
    }

    pub(super) async fn propose_move(&self, epoch: u64, op: v1::MoveTable) -> Result<(), v1::Error> {
        if let Some(table) = &op.table
            && self.0.meta.state().table(table.table_id).is_some_and(|known| known.options != table.options)
        {
            self.confirm_options(table.table_id)?;
        }
        self.0.meta.propose(epoch, Op::MoveTable(op)).await.map_err(v1::Error::from)?;
        self.0.reports.stirred.notify_one();
        Ok(())
    }

    /// The record of a table that is to have another StoreCluster, factor or TTL, or why it would never arrive.
    pub(super) fn moved_record(
        &self,
        known: &v1::TableRecord,
        table: &Table,
        allows_unencrypted: bool,
    ) -> Result<v1::TableRecord, v1::Error> {
        let (state, spec) = (self.0.meta.state(), &table.spec);
        let mut record =
            v1::TableRecord { store_cluster: spec.store_cluster.clone(), ..with_spec(known, table) };
        if let Some(options) = record.options.as_mut().filter(|_| spec.store_cluster != known.store_cluster) {
            let engine = engine_in(&state, &spec.store_cluster)?;
            (options.engine, options.threshold_bytes) =
                (engine.kind.as_str().into(), engine.separation.threshold.0);
        }
        // A cancel is never refused.
        let from = under_way(known).and_then(|migration| migration.from.as_ref());
        if from.is_none_or(|from| !is_same_place(from, &place_of(&record))) {
            self.view(&state, |view| check_stores(view, known, &record))?;
            if !allows_unencrypted {
                self.view(&state, |view| super::encryption::check_move(view, known, &record.store_cluster))?;
            }
        }
        Ok(record)
    }
}

/// Copies that can never be made would keep every store of the table from restarting.
fn check_stores(view: &View<'_>, known: &v1::TableRecord, wanted: &v1::TableRecord) -> Result<(), v1::Error> {
    let (to, factor) = (&wanted.store_cluster, wanted.replication as usize);
    let ids = |class: &str| view.stores_of(class).map(|store| store.store_id).collect::<Vec<_>>();
    let (stores, engine) = (ids(to), |t: &v1::TableRecord| t.options.as_ref().map(|o| o.engine.clone()));
    let there = stores.len();
    let message = if *to == known.store_cluster && wanted.replication <= known.replication {
        return Ok(());
    } else if there < factor {
        let field = if *to == known.store_cluster { "spec.replication.factor" } else { "spec.storeCluster" };
        format!(
            "{field}: {factor} replicas need {factor} stores, but StoreCluster `{to}` has {there}; start \
             more stores first"
        )
    } else if there == factor && engine(known) != engine(wanted) && stores == ids(&known.store_cluster) {
        format!(
            "spec.storeCluster: `{to}` shares its {there} stores with `{}`, and changing the engine needs \
             a store for one replica in addition to the existing {factor}; start one more store first",
            known.store_cluster
        )
    } else {
        return Ok(());
    };
    Err(wire_error(ErrorCode::Conflict, message))
}

fn meaning(state: &State, table: &v1::TableRecord, object: &TableMigration) -> Result<Meaning, v1::Error> {
    let (name, spec) = (object.name(), &object.spec);
    let conflict = |message: String| Err(wire_error(ErrorCode::Conflict, message));
    let leads_there = |migration: &v1::Migration| {
        let to = migration.to.clone().unwrap_or_default();
        to.store_cluster == spec.to && spec.replication_factor.is_none_or(|factor| factor == to.replication)
    };
    if let Some((of, known)) = all(state).find(|(_, migration)| migration.name == name) {
        if of.table_id != table.table_id || !leads_there(known) {
            return Err(wire_error(
                ErrorCode::InvalidArgument,
                format!(
                    "spec.table, spec.to and spec.replicationFactor of migration {name} cannot be changed; \
                     apply a new TableMigration under another name"
                ),
            ));
        }
        return Ok(if under_way(table) == Some(known) { Meaning::Steers } else { Meaning::Nothing });
    }
    let is_back = |m: &v1::Migration| {
        matches!(m.state(), MigrationState::MigrationReturning | MigrationState::MigrationCancelled)
    };
    match table.migrations.last() {
        Some(last) if !last.named && leads_there(last) && (spec.cancel || !is_back(last)) => {
            Ok(Meaning::TakesOver)
        }
        _ if spec.cancel => conflict(format!(
            "table {} is not being moved to `{}`: there is nothing to cancel",
            spec.table, spec.to
        )),
        Some(last) if last.named && last.state() == MigrationState::MigrationRunning => conflict(format!(
            "table {} is being moved by migration {}; wait for it, or cancel it",
            spec.table, last.name
        )),
        _ => Ok(Meaning::Begins),
    }
}

/// The Table as it was applied, at another place.
fn placed(known: &v1::TableRecord, place: v1::TablePlace) -> Result<Table, v1::Error> {
    let Object::Table(mut table) = parse_stored(&known.spec_json)? else {
        return Err(wire_error(ErrorCode::Internal, "a Table record contains an object of another kind"));
    };
    table.spec.store_cluster = place.store_cluster;
    if place.replication != known.replication {
        let min_available = Some(place.min_available).filter(|min| *min != place.replication / 2 + 1);
        table.spec.replication = ReplicationSpec { factor: place.replication, min_available };
    }
    Ok(table)
}

fn pace_of(spec: &TableMigrationSpec) -> v1::MigrationPace {
    let window = spec.window.as_deref().and_then(|text| text.parse::<Window>().ok());
    v1::MigrationPace {
        bytes_per_s: spec.bytes_per_second.map_or(0, ByteSize::bytes),
        concurrency: spec.concurrency.unwrap_or(0),
        paused: spec.paused,
        window_from_minute: window.map_or(0, |window| window.from_minute),
        window_until_minute: window.map_or(0, |window| window.until_minute),
    }
}

fn all(state: &State) -> impl Iterator<Item = (&v1::TableRecord, &v1::Migration)> {
    let live = state.tables().filter(|table| table.state() != TableState::TableDeleted);
    live.flat_map(|table| table.migrations.iter().map(move |migration| (table, migration)))
}

/// Those of a name, or of a table, or all; of each table the oldest first. Each can be applied as it is.
pub(super) fn objects(view: &View<'_>, name: &str, table_name: &str) -> Vec<Value> {
    let asked = all(view.state).filter(|(table, migration)| match (name, table_name) {
        ("", "") => !is_system(table),
        _ => {
            (name.is_empty() || migration.name == name) && (table_name.is_empty() || table.name == table_name)
        }
    });
    let object = |(table, migration): (&v1::TableRecord, &v1::Migration)| {
        let mut object =
            TableMigration::new(TableMigration::KIND, &migration.name, spec_of(table, migration));
        object.status = serde_json::to_value(status(view, table, migration)).ok();
        serde_json::to_value(object).unwrap_or_default()
    };
    asked.map(object).collect()
}

/// For the status of a table that moves.
pub(super) fn of_table(view: &View<'_>, table: &v1::TableRecord) -> Option<Value> {
    let migration = under_way(table)?;
    let mut status = serde_json::to_value(status(view, table, migration)).ok()?;
    status["name"] = migration.name.clone().into();
    status.as_object_mut()?.remove("ready");
    Some(status)
}

/// The same for `undb explain`.
pub(super) fn line(view: &View<'_>, table: &v1::TableRecord) -> Option<String> {
    let migration = under_way(table)?;
    let MigrationProgress { phase, percent, reason, .. } = status(view, table, migration);
    let line = format!("migration {}: {phase:?}, {percent} %", migration.name);
    Some(if reason.is_empty() { line } else { format!("{line}; {reason}") })
}

fn spec_of(table: &v1::TableRecord, migration: &v1::Migration) -> TableMigrationSpec {
    let (pace, to) = (migration.pace.unwrap_or_default(), migration.to.clone().unwrap_or_default());
    let keeps_factor = migration.from.as_ref().is_some_and(|from| from.replication == to.replication);
    TableMigrationSpec {
        table: table.name.clone(),
        to: to.store_cluster,
        replication_factor: (!keeps_factor).then_some(to.replication),
        bytes_per_second: (pace.bytes_per_s > 0).then_some(ByteSize(pace.bytes_per_s)),
        window: window_of(&pace).map(|window| window.to_string()),
        concurrency: (pace.concurrency > 0).then_some(pace.concurrency),
        paused: pace.paused,
        allow_unencrypted: false,
        cancel: matches!(
            migration.state(),
            MigrationState::MigrationReturning | MigrationState::MigrationCancelled
        ),
    }
}

fn window_of(pace: &v1::MigrationPace) -> Option<Window> {
    let (from_minute, until_minute) = (pace.window_from_minute, pace.window_until_minute);
    (from_minute != until_minute).then_some(Window { from_minute, until_minute })
}

fn status(view: &View<'_>, table: &v1::TableRecord, migration: &v1::Migration) -> MigrationProgress {
    let (far, from) = (progress(view, table, migration), migration.from.clone().unwrap_or_default());
    let is_over = under_way(table) != Some(migration);
    let is_complete = !is_over && awaits_only_the_thaw(view, table);
    let far = if is_complete {
        Progress { percent: 100, shards_done: far.shards, shards_moving: 0, seconds_left: None, ..far }
    } else {
        far
    };
    let phase = match migration.state() {
        MigrationState::MigrationReturning if is_complete => MigrationPhase::Cancelled,
        _ if is_complete => MigrationPhase::Done,
        MigrationState::MigrationDone => MigrationPhase::Done,
        MigrationState::MigrationCancelled => MigrationPhase::Cancelled,
        MigrationState::MigrationSuperseded => MigrationPhase::Superseded,
        _ if !migration.halted.is_empty() => MigrationPhase::Halted,
        _ if migration.pace.is_some_and(|pace| pace.paused) => MigrationPhase::Paused,
        MigrationState::MigrationReturning => MigrationPhase::Returning,
        MigrationState::MigrationRunning | MigrationState::Unspecified => MigrationPhase::Moving,
    };
    let until_ms = if is_over { migration.ended_at_ms } else { view.now.wall_ms };
    MigrationProgress {
        phase,
        ready: is_over || is_complete,
        reason: match () {
            () if is_over => String::new(),
            () if is_complete => "Frozen: the old replicas are removed when the freeze ends".into(),
            () => reason(table, migration, &far, view.state.mode()),
        },
        from: from.store_cluster,
        from_replication_factor: from.replication,
        percent: far.percent,
        shards: far.shards,
        shards_done: far.shards_done,
        shards_moving: far.shards_moving,
        left_bytes: far.left_bytes,
        replicas_compared: migration.compared_replicas,
        moved_bytes: migration.compared_bytes,
        bytes_per_second: far.bytes_per_s,
        seconds_left: far.seconds_left,
        seconds_elapsed: until_ms.saturating_sub(migration.started_at_ms) / 1000,
    }
}

/// Returns true if every shard has arrived, and only the freeze keeps its old replicas from being removed.
fn awaits_only_the_thaw(view: &View<'_>, table: &v1::TableRecord) -> bool {
    if view.state.mode() != v1::Mode::Frozen {
        return false;
    }
    let stores: BTreeSet<u64> = view.stores_of(&table.store_cluster).map(|store| store.store_id).collect();
    view.table_shards(table.table_id).iter().all(|record| {
        let Some(shard) = &record.shard else { return false };
        let has_arrived = |replica: &v1::Replica| {
            let engine = class_of(table, record, replica.store_id).engine;
            replica.role() == v1::Role::Voter
                && stores.contains(&replica.store_id)
                && table.options.as_ref().is_none_or(|options| options.engine == engine)
        };
        let step = view.state.replica_move(shard.shard_id).map(|found| move_step(view, found));
        !record.bootstrapping
            && shard.replicas.len() == table.replication as usize
            && shard.replicas.iter().all(has_arrived)
            && matches!(step, None | Some(MoveStep::CleaningUp | MoveStep::Over(_)))
    })
}

fn reason(table: &v1::TableRecord, migration: &v1::Migration, far: &Progress, mode: v1::Mode) -> String {
    let (pace, resume) =
        (migration.pace.unwrap_or_default(), format!("`undb move table {} --resume`", table.name));
    match (window_of(&pace), far.window_opens_in) {
        _ if !migration.halted.is_empty() => {
            format!(
                "ChecksumsDiffer: {}; no old replica of the shard was removed; retry with {resume}",
                migration.halted
            )
        }
        _ if pace.paused => format!("Paused: continue with {resume}"),
        (Some(_), None) => {
            "OutsideWindow: too few stores have reported their clocks to determine the time".into()
        }
        (Some(window), Some(minutes @ 1..)) => {
            format!("OutsideWindow: {window} UTC opens in {minutes} minutes")
        }
        _ if table.condition.is_empty() && far.shards_moving == 0 && far.is_held_by_bandwidth => format!(
            "Throttled: the next copy is delayed by the limit of {} bytes per second; `undb move table {} \
             --bandwidth 0` removes the limit",
            pace.bytes_per_s, table.name
        ),
        _ if !table.condition.is_empty() => table.condition.clone(),
        _ if mode == v1::Mode::Frozen => "Frozen: no copy starts until the freeze ends".into(),
        _ => far.stalled_s.map_or(String::new(), |seconds| {
            format!(
                "Stalled: no replica has been verified for {} minutes; `undb explain table {}` shows what the \
                 move is waiting for",
                seconds / 60,
                table.name
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_meta::plan::{Now, Observations, Settings};

    /// The table's only replica is on the given store. Store 2 is in its new StoreCluster, and store 1 has an old replica.
    fn phase(mode: v1::Mode, store_id: u64) -> (MigrationPhase, bool) {
        let migration =
            v1::Migration { state: MigrationState::MigrationRunning as i32, ..Default::default() };
        let table = v1::TableRecord {
            table_id: 4,
            replication: 1,
            store_cluster: "new".into(),
            migrations: vec![migration.clone()],
            ..Default::default()
        };
        let replicas =
            vec![v1::Replica { replica_id: 10 + store_id, store_id, role: v1::Role::Voter as i32 }];
        let shard = v1::Shard { shard_id: 5, table_id: 4, replicas, ..Default::default() };
        let store = |(store_id, class): (u64, &str)| v1::StoreRecord {
            store_id,
            uuid: class.into(),
            store_cluster: class.into(),
            ..Default::default()
        };
        let image = v1::MetaImage {
            format_version: 1,
            tables: vec![table.clone()],
            shards: vec![v1::ShardRecord { shard: Some(shard.clone()), ..Default::default() }],
            stores: [(1, "old"), (2, "new")].map(store).into(),
            replica_moves: vec![v1::ReplicaMove {
                shard_id: 5,
                from_store_id: 1,
                to_store_id: 2,
                from_replica_id: 11,
                of_migration: true,
                ..Default::default()
            }],
            interception: Some(v1::Interception { mode: mode as i32, ..Default::default() }),
            ..Default::default()
        };
        let (state, settings, mut seen) =
            (State::from_image(image).expect("valid"), Settings::default(), Observations::new(0));
        let old = v1::ReplicaReport { shard: Some(shard), replica_id: 11, ..Default::default() };
        seen.note_report(1, 1, settings.disconnected_ms, vec![old]);
        let found = status(
            &View::new(&state, &seen, &settings, Now { monotonic_ms: 1, wall_ms: 1 }),
            &table,
            &migration,
        );
        (found.phase, found.ready)
    }

    #[test]
    fn a_move_whose_old_replicas_wait_for_the_end_of_a_freeze_is_done() {
        assert_eq!(phase(v1::Mode::Frozen, 2), (MigrationPhase::Done, true));
        assert_eq!(phase(v1::Mode::Frozen, 1), (MigrationPhase::Moving, false));
        assert_eq!(phase(v1::Mode::Lively, 2), (MigrationPhase::Moving, false));
    }
}
