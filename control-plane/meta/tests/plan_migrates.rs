//! A table moves from three stores with `sled` to four with `separated`, and arrives whatever happens at whatever step. No
//! old copy goes before its successor was compared, and each goes to the trash.

mod whole_shards;

use crate::world::run::Run;
use std::collections::BTreeSet;
use undb_meta::migration::{TRASH_MS, class_of, under_way};
use undb_meta::plan::{Action, Observations, Progress, Task, View, first_shards, plan, progress};
use undb_meta::{Reject, State};
use undb_proto::v1::{self, MigrationState, Role, meta_command::Op};

const COPY_BYTES: u64 = 1000;
const HOUR_MS: u64 = 3_600_000;

/// What befalls whom, just as a task is to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The store that the replica under way leaves; the one that it goes to.
    Source(Mishap),
    Target(Mishap),
    /// The store of another learner, and that of another old replica.
    OtherTarget(Mishap),
    OtherSource(Mishap),
    ControlDiesBefore,
    /// The task is done, and nobody learns of it.
    ControlDiesAfter,
    /// The task is done seconds later, when another control has gone on.
    ControlFreezes,
    /// Nothing is written for a while; then the next leader has the state from an image.
    MetadataDies,
    /// The command is written, its answer is lost, and it is proposed again.
    MetadataAnswersNot,
    Cancel,
    Shrink,
    /// As soon as metadata allows it.
    Split,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    Restarts,
    /// For longer than it takes to be disconnected.
    Freezes,
    /// From control, while its groups go on.
    IsCutOff,
    DiesForEver,
}

const MISHAPS: [Mishap; 4] = [Mishap::Restarts, Mishap::Freezes, Mishap::IsCutOff, Mishap::DiesForEver];

struct Moving {
    run: Run,
    old: Vec<u64>,
    new: Vec<u64>,
    /// Tasks so far, and what befalls which.
    steps: usize,
    fault: Option<(usize, Fault)>,
    /// Stores and until when.
    down: Option<(u64, u64)>,
    cut_off: Option<(u64, u64)>,
    metadata_back_ms: u64,
    late: Option<(u64, Task)>,
    wants_split: bool,
    /// This store makes no replica.
    refusing: Option<u64>,
    /// Replicas that were destroyed with a stay in the trash.
    trashed: BTreeSet<u64>,
    /// The replicas of each comparison that was requested.
    comparisons: Vec<Vec<u64>>,
}

impl Moving {
    fn new(shards: u32, replication: u32) -> Self {
        let mut run = Run::new(1);
        run.copy_bytes = COPY_BYTES;
        // Or replicas would go on moving behind the migration.
        run.settings.balance_moves_per_store_max = 0;
        let old = add_class(&mut run, "old", &["a", "b", "c"]);
        let new = add_class(&mut run, "new", &["a", "a", "b", "c"]);
        let first_id = run.apply(Op::AllocateIds(v1::AllocateIds { count: shards + 1 })).first_id;
        let table = v1::TableRecord { table_id: first_id, name: "t".into(), ..Default::default() };
        let table = Some(placed(&table, "old", replication));
        let shards = first_shards(first_id, first_id + 1, &undb_types::hash_split_points(shards));
        run.apply(Op::CreateTable(v1::CreateTable { table, shards }));
        run.settle(10);
        let trashed = BTreeSet::new();
        Self {
            run,
            old,
            new,
            steps: 0,
            fault: None,
            down: None,
            cut_off: None,
            metadata_back_ms: 0,
            late: None,
            wants_split: false,
            refusing: None,
            trashed,
            comparisons: Vec::new(),
        }
    }

    fn table(&self) -> &v1::TableRecord {
        self.run.state.live_table("t").expect("created")
    }

    fn migration(&self) -> &v1::Migration {
        self.table().migrations.last().expect("begun")
    }

    fn write(
        &mut self,
        table: v1::TableRecord,
        pace: Option<v1::MigrationPace>,
    ) -> Result<v1::MetaResult, Reject> {
        let name = pace.map_or(String::new(), |_| "m".into());
        let op = v1::MoveTable {
            expected_revision: table.revision,
            table: Some(table),
            name,
            pace,
            begins: false,
        };
        self.run.try_apply(Op::MoveTable(op))
    }

    /// The Table is edited.
    fn send(&mut self, class: &str, replication: u32) {
        self.write(placed(self.table(), class, replication), None).expect("accepted");
    }

    fn pace(&mut self, pace: v1::MigrationPace) {
        self.write(self.table().clone(), Some(pace)).expect("accepted");
    }

    fn progress(&self) -> Progress {
        let run = &self.run;
        progress(&View::new(&run.state, &run.seen, &run.settings, run.now()), self.table(), self.migration())
    }

    fn is_away(&self, store_id: u64) -> bool {
        [self.down, self.cut_off]
            .iter()
            .flatten()
            .any(|(id, until_ms)| *id == store_id && self.run.now_ms < *until_ms)
    }

    /// One second.
    fn round(&mut self) {
        self.run.now_ms += 1000;
        let now_ms = self.run.now_ms;
        if let Some((store_id, until_ms)) = self.down {
            self.run.store(store_id).up = now_ms >= until_ms;
        }
        self.run.world.tick();
        for id in
            self.old.iter().chain(&self.new).copied().filter(|id| !self.is_away(*id)).collect::<Vec<_>>()
        {
            let mut reports = self.run.world.reports(id);
            reports.iter_mut().for_each(|report| report.live_bytes = self.run.copy_bytes);
            self.run.seen.note_report(id, now_ms, self.run.settings.disconnected_ms, reports).clock_ms =
                now_ms;
        }
        if let Some((_, task)) = self.late.take_if(|(at_ms, _)| *at_ms <= now_ms) {
            self.execute(task);
        }
        self.wants_split = self.wants_split && !self.split();
        for task in plan(&self.run.state, &self.run.seen, &self.run.settings, self.run.now()) {
            self.steps += 1;
            match self.fault.take_if(|(step, _)| *step == self.steps) {
                Some((_, fault)) => return self.befall(fault, task),
                None => self.execute(task),
            }
        }
    }

    fn rounds(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.round());
    }

    fn befall(&mut self, fault: Fault, task: Task) {
        let now_ms = self.run.now_ms;
        let under_way = self.run.state.replica_moves().next().map(|m| (m.from_store_id, m.to_store_id));
        let (source, target) = under_way.unwrap_or((self.old[0], self.new[0]));
        match fault {
            Fault::Source(mishap) => self.hit(source, mishap),
            Fault::Target(mishap) => self.hit(target, mishap),
            Fault::OtherTarget(mishap) => self.hit(self.other_holder(&self.new, target), mishap),
            Fault::OtherSource(mishap) => self.hit(self.other_holder(&self.old, source), mishap),
            Fault::ControlDiesBefore => return self.run.seen = Observations::new(now_ms),
            Fault::ControlDiesAfter => self.run.seen = Observations::new(now_ms),
            Fault::ControlFreezes => {
                self.run.seen = Observations::new(now_ms);
                return self.late = Some((now_ms + 4000, task));
            }
            Fault::MetadataDies => {
                self.metadata_back_ms = now_ms + 5000;
                self.run.state = State::decode(&self.run.state.encode()).expect("an image");
            }
            Fault::MetadataAnswersNot => self.execute(task.clone()),
            Fault::Cancel => self.send("old", 3),
            Fault::Shrink => self.send("new", 1),
            Fault::Split => self.wants_split = !self.split(),
        }
        self.execute(task);
    }

    /// Returns one of these stores other than `except`, if possible one that has a replica.
    fn other_holder(&self, stores: &[u64], except: u64) -> u64 {
        let others = stores.iter().copied().filter(|id| *id != except);
        others.max_by_key(|id| self.run.state.replica_count(*id)).expect("several")
    }

    fn split(&mut self) -> bool {
        let record = self.run.state.shards().next().expect("one");
        let (shard_id, expected_revision) = (record.shard.as_ref().expect("whole").shard_id, record.revision);
        let step = Some(v1::reshape_shard::Step::BeginSplit("m".into()));
        let op = v1::ReshapeShard { shard_id, expected_revision, by_hand: true, step };
        self.run.try_apply(Op::ReshapeShard(op)).is_ok()
    }

    fn hit(&mut self, store_id: u64, mishap: Mishap) {
        let until = |seconds: u64| Some((store_id, self.run.now_ms + seconds * 1000));
        match mishap {
            Mishap::Restarts => self.down = until(3),
            Mishap::Freezes => self.down = until(25),
            Mishap::DiesForEver => self.down = until(1 << 30),
            Mishap::IsCutOff => return self.cut_off = until(25),
        }
        self.run.store(store_id).up = false;
    }

    /// As the real ones do, metadata refuses what is out of date, and a store that is away hears nothing.
    fn execute(&mut self, task: Task) {
        let state = &self.run.state;
        let is_written = self.run.now_ms >= self.metadata_back_ms;
        let is_done = match &task.action {
            Action::PlaceReplicas { record, .. } | Action::PutShard { record } => {
                let shard_id = record.shard.as_ref().expect("whole").shard_id;
                is_written && state.shard(shard_id).is_some_and(|now| now.revision == record.revision)
            }
            Action::SetTable { expected_revision, .. } => {
                is_written && self.table().revision == *expected_revision
            }
            Action::CreateReplica { store_id, .. } if self.refusing == Some(*store_id) => {
                return self.run.seen.note_creation(*store_id, false, self.run.now_ms);
            }
            Action::CompareReplicas { store_id, request } => {
                self.comparisons.push(request.replica_ids.clone());
                !self.is_away(*store_id)
            }
            Action::CreateReplica { store_id, .. } | Action::TransferLeader { store_id, .. } => {
                !self.is_away(*store_id)
            }
            Action::ChangeMembers { store_id, shard_id, expected, replicas } => {
                let is_now = self.run.world.groups[shard_id].shard.epoch == Some((*expected).into());
                let is_heard = is_now && !self.is_away(*store_id);
                is_heard && self.check_change(*shard_id, replicas)
            }
            Action::DestroyReplica { store_id, shard_id, replica_id, .. } => {
                let is_kept = state.trash_ms(*store_id, *shard_id, *replica_id) == TRASH_MS;
                self.trashed.extend(is_kept.then_some(*replica_id));
                !self.is_away(*store_id)
            }
            _ => is_written,
        };
        if is_done {
            self.run.execute(task);
        }
    }

    fn check_change(&mut self, shard_id: u64, wanted: &[v1::Replica]) -> bool {
        let voters = |all: &[v1::Replica]| -> Vec<v1::Replica> {
            all.iter().filter(|r| r.role() == Role::Voter).copied().collect()
        };
        let (before, after) = (voters(&self.run.world.groups[&shard_id].shard.replicas), voters(wanted));
        let leaves = |r: &v1::Replica| !after.contains(r) && !self.is_away(r.store_id);
        if before.iter().any(leaves) && under_way(self.table()).is_some() {
            let compared = &self.run.world.compared;
            let is_proven =
                |r: &v1::Replica| compared.contains(&r.replica_id) || before.contains(r) && after.len() > 1;
            assert!(after.iter().all(is_proven), "{before:?} became {after:?} without a comparison");
        }
        true
    }

    /// Until it is over and all is quiet; then every replica is in this class.
    fn arrive(&mut self, class: &str, case: &str) {
        for second in 0.. {
            self.round();
            assert!(second < 400, "{case}: {:?}", self.migration());
            let is_whole = self.run.state.shards().all(|record| {
                let replicas = &record.shard.as_ref().expect("whole").replicas;
                replicas.iter().all(|r| r.role() == Role::Voter && !self.is_away(r.store_id))
            });
            let is_back = self
                .cut_off
                .iter()
                .chain(&self.down)
                .all(|(_, until_ms)| !(self.run.now_ms..self.run.now_ms + HOUR_MS).contains(until_ms));
            assert!(!self.run.world.has_two_owners(), "{case}");
            let is_whole =
                is_whole && !self.wants_split && !self.run.state.shards().any(undb_meta::is_reshaping);
            if under_way(self.table()).is_none() && is_whole && is_back && self.late.is_none() {
                break;
            }
        }
        self.rounds(5);
        assert_eq!(self.run.world.violations, Vec::<String>::new(), "{case}");
        let (table, mut listed) = (self.table(), BTreeSet::new());
        for record in self.run.state.shards() {
            let shard = record.shard.as_ref().expect("whole");
            assert_eq!(&self.run.world.groups[&shard.shard_id].shard, shard, "{case}");
            let voters = shard.replicas.iter().filter(|r| r.role() == Role::Voter);
            assert_eq!(voters.count(), table.replication as usize, "{case}");
            for replica in &shard.replicas {
                let is = class_of(table, record, replica.store_id);
                assert_eq!((&is.store_cluster[..], &is.engine[..]), (class, engine_of(class)), "{case}");
                assert_eq!(
                    self.run.state.store(replica.store_id).expect("known").store_cluster,
                    class,
                    "{case}"
                );
                listed.insert(replica.replica_id);
            }
        }
        for store in self.run.world.stores.values().filter(|store| store.up) {
            assert!(store.replicas.keys().all(|id| listed.contains(id)), "{case}: {:?} stay", store.replicas);
        }
    }

    fn replicas_on(&self, stores: &[u64]) -> usize {
        stores.iter().map(|id| self.run.world.stores[id].replicas.len()).sum()
    }

    fn assert_old_copies_are_in_the_trash(&self, case: &str) {
        let destroyed = self.old.iter().flat_map(|id| &self.run.world.stores[id].destroyed);
        assert!(
            destroyed.clone().count() > 0 && destroyed.into_iter().all(|id| self.trashed.contains(id)),
            "{case}"
        );
    }
}

fn engine_of(class: &str) -> &'static str {
    if class == "old" { "sled" } else { "separated" }
}

fn placed(table: &v1::TableRecord, class: &str, replication: u32) -> v1::TableRecord {
    let options = Some(v1::TableOptions { engine: engine_of(class).into(), ..Default::default() });
    v1::TableRecord { store_cluster: class.into(), replication, options, ..table.clone() }
}

/// A store in each of these zones.
fn add_class(run: &mut Run, name: &str, zones: &[&str]) -> Vec<u64> {
    let store_cluster = Some(v1::StoreClusterRecord { name: name.into(), ..Default::default() });
    run.apply(Op::PutStoreCluster(v1::PutStoreCluster { store_cluster }));
    zones.iter().enumerate().map(|(number, zone)| add_store(run, name, number, zone)).collect()
}

fn add_store(run: &mut Run, class: &str, number: usize, zone: &str) -> u64 {
    let op = v1::RegisterStore {
        uuid: format!("{class}{number}"),
        address: format!("{class}{number}:1"),
        zone: zone.into(),
        store_cluster: class.into(),
        empty: true,
        gated: true,
        ..Default::default()
    };
    let store_id = run.apply(Op::RegisterStore(op)).store.expect("registered").store_id;
    run.world.add_store(store_id);
    store_id
}

/// Runs the move once for each of its steps, with the fault at that step.
fn at_each_step(fault: Fault, check: impl Fn(&mut Moving, &str)) {
    let mut undisturbed = Moving::new(1, 3);
    undisturbed.send("new", 3);
    while under_way(undisturbed.table()).is_some() {
        undisturbed.round();
    }
    assert!(undisturbed.steps > 20, "three replicas take {} steps", undisturbed.steps);
    for step in 1..=undisturbed.steps {
        let mut moving = Moving::new(1, 3);
        moving.fault = Some((step, fault));
        moving.send("new", 3);
        while moving.fault.is_some() {
            moving.round();
        }
        check(&mut moving, &format!("{fault:?} at step {step}"));
    }
}

fn arrives_once(moving: &mut Moving, case: &str) {
    moving.arrive("new", case);
    assert_eq!(
        (moving.table().migrations.len(), moving.migration().state()),
        (1, MigrationState::MigrationDone),
        "{case}"
    );
    moving.assert_old_copies_are_in_the_trash(case);
}

/// Scenario 7 (apache/kvrocks#3147): the members have changed, and the answer is lost.
#[test]
fn a_lost_answer_at_any_step_of_a_migration_leaves_one_owner_and_one_outcome() {
    for fault in [Fault::ControlDiesAfter, Fault::MetadataAnswersNot] {
        at_each_step(fault, |moving, case| {
            arrives_once(moving, case);
            assert_eq!(moving.migration().compared_replicas, 3, "{case}: each is counted once");
        });
    }
}

/// Scenario 8 (valkey-io/valkey#2724): a failover of source or target gives the data to both, or to nobody.
#[test]
fn a_table_arrives_when_source_or_target_fails_at_any_step() {
    for mishap in MISHAPS {
        at_each_step(Fault::Source(mishap), arrives_once);
        at_each_step(Fault::Target(mishap), arrives_once);
    }
}

/// Scenario 8, the other parties.
#[test]
fn a_table_arrives_when_control_or_the_leader_of_metadata_fails_at_any_step() {
    for fault in [Fault::ControlDiesBefore, Fault::ControlFreezes, Fault::MetadataDies] {
        at_each_step(fault, arrives_once);
    }
}

#[test]
fn a_table_arrives_when_the_store_of_any_other_replica_fails_at_any_step() {
    for mishap in MISHAPS {
        at_each_step(Fault::OtherTarget(mishap), arrives_once);
        at_each_step(Fault::OtherSource(mishap), arrives_once);
    }
}

#[test]
fn a_move_that_is_paused_or_stalled_shows_neither_rate_nor_time_left() {
    let mut moving = Moving::new(4, 3);
    let shown = |moving: &Moving| {
        let far = moving.progress();
        (far.bytes_per_s > 0, far.seconds_left.is_some(), far.stalled_s.is_some())
    };
    moving.send("new", 3);
    let pace = v1::MigrationPace { concurrency: 1, ..Default::default() };
    moving.pace(pace);
    while moving.migration().compared_replicas == 0 {
        moving.round();
    }
    assert_eq!(shown(&moving), (true, true, false));
    moving.pace(v1::MigrationPace { paused: true, ..pace });
    moving.rounds(150);
    assert_eq!(shown(&moving), (false, false, false));
    let set_all =
        |moving: &mut Moving, state| moving.new.clone().into_iter().for_each(|id| moving.run.set(id, state));
    set_all(&mut moving, v1::StoreState::StoreCordoned);
    moving.pace(pace);
    moving.rounds(5);
    assert_eq!(shown(&moving), (false, false, true), "no store takes a copy");
    set_all(&mut moving, v1::StoreState::StoreUp);
    moving.rounds(2);
    assert_eq!(shown(&moving), (true, true, false));
    // Nothing that is planned is done.
    moving.metadata_back_ms = u64::MAX;
    moving.rounds(130);
    moving.run.apply(Op::AllocateIds(v1::AllocateIds { count: 1 }));
    assert_eq!(shown(&moving), (false, false, true), "a copy does not end");
}

#[test]
fn a_cancel_at_any_step_brings_every_replica_back() {
    at_each_step(Fault::Cancel, |moving, case| {
        moving.arrive("old", case);
        assert_eq!(
            (moving.table().migrations.len(), moving.migration().state()),
            (1, MigrationState::MigrationCancelled),
            "{case}"
        );
    });
}

#[test]
fn both_halves_of_a_shard_that_splits_at_any_step_arrive() {
    at_each_step(Fault::Split, |moving, case| {
        arrives_once(moving, case);
        assert_eq!(moving.run.state.shards().count(), 2, "{case}");
    });
}

#[test]
fn a_factor_that_is_lowered_at_any_step_takes_no_copy_away_uncompared() {
    at_each_step(Fault::Shrink, |moving, case| moving.arrive("new", case));
}

#[test]
fn one_group_has_two_engines_on_the_way_and_three_zones_in_the_end() {
    let mut moving = Moving::new(8, 3);
    moving.send("new", 3);
    let (mut has_mixed, mut percent) = (false, 0);
    while under_way(moving.table()).is_some() {
        assert!(
            moving.run.state.replica_moves().filter(|m| m.of_migration).count() <= 4
                && moving.progress().percent >= percent
        );
        percent = moving.progress().percent;
        for shard in moving.run.state.shards().filter_map(|record| record.shard.as_ref()) {
            let engine = |r: &v1::Replica| {
                moving.run.state.replica_options(shard.shard_id, r.store_id).expect("known").engine
            };
            let is_right = |r: &v1::Replica| (engine(r) == "sled") == moving.old.contains(&r.store_id);
            assert!(shard.replicas.iter().all(is_right), "{shard:?}");
            has_mixed |= shard.replicas.iter().any(|r| engine(r) != engine(&shard.replicas[0]));
        }
        moving.round();
    }
    assert!(has_mixed && percent == 99 && moving.progress().percent == 100);
    for shard in moving.run.state.shards().filter_map(|record| record.shard.as_ref()) {
        let zone = |r: &v1::Replica| &moving.run.state.store(r.store_id).expect("known").zone;
        assert_eq!(shard.replicas.iter().map(zone).collect::<BTreeSet<_>>().len(), 3, "{shard:?}");
    }
    assert_eq!(
        (moving.migration().compared_replicas, moving.migration().compared_bytes),
        (24, 24 * COPY_BYTES)
    );
}

#[test]
fn checksums_that_differ_halt_the_move_and_no_old_copy_goes_until_a_person_resumes() {
    let mut moving = Moving::new(2, 3);
    moving.run.world.corrupting.extend(&moving.new);
    moving.send("new", 3);
    moving.rounds(30);
    assert!(moving.migration().halted.contains("differ"), "{:?}", moving.migration());
    assert_eq!((moving.replicas_on(&moving.old), moving.replicas_on(&moving.new)), (6, 0));
    moving.run.world.corrupting.clear();
    moving.pace(v1::MigrationPace::default());
    moving.rounds(30);
    assert_eq!(moving.replicas_on(&moving.new), 0, "the same TableMigration again is no resume");
    moving.pace(v1::MigrationPace { paused: true, ..Default::default() });
    moving.pace(v1::MigrationPace::default());
    arrives_once(&mut moving, "resumed");
}

#[test]
fn a_pause_begins_nothing_and_holds_up_no_repair() {
    let mut moving = Moving::new(2, 3);
    moving.send("new", 3);
    moving.pace(v1::MigrationPace { paused: true, ..Default::default() });
    moving.rounds(30);
    assert_eq!((moving.replicas_on(&moving.new), moving.progress().seconds_left), (0, None));
    moving.hit(moving.old[0], Mishap::DiesForEver);
    moving.rounds(100);
    assert_eq!(moving.replicas_on(&moving.new), 2, "what was lost is made where the table belongs");
    moving.pace(v1::MigrationPace::default());
    arrives_once(&mut moving, "resumed");
}

#[test]
fn copies_begin_only_within_the_window() {
    let mut moving = Moving::new(1, 3);
    let minute = (moving.run.now_ms / 60_000) as u32;
    moving.send("new", 3);
    moving.pace(v1::MigrationPace {
        window_from_minute: minute + 3,
        window_until_minute: minute + 9,
        ..Default::default()
    });
    moving.rounds(110);
    assert_eq!(moving.replicas_on(&moving.new), 0);
    assert!(matches!(moving.progress().window_opens_in, Some(1 | 2)), "{:?}", moving.progress());
    arrives_once(&mut moving, "within");
}

#[test]
fn the_bandwidth_is_kept_and_the_time_left_follows_from_it() {
    let mut moving = Moving::new(4, 3);
    moving.send("new", 3);
    moving.pace(v1::MigrationPace { bytes_per_s: COPY_BYTES / 20, ..Default::default() });
    assert_eq!(moving.progress().seconds_left, Some(12 * 20));
    arrives_once(&mut moving, "slowly");
    let seconds = (moving.migration().ended_at_ms - moving.migration().started_at_ms) / 1000;
    assert!((11 * 20..=13 * 20).contains(&seconds), "{seconds} s");
}

#[test]
fn no_time_left_is_said_that_nothing_bears_out() {
    let mut moving = Moving::new(4, 3);
    moving.send("new", 3);
    moving.pace(v1::MigrationPace { bytes_per_s: COPY_BYTES * 1000, concurrency: 1, ..Default::default() });
    assert_eq!(moving.progress().seconds_left, None, "so high a limit is not what it waits for");
    while moving.migration().compared_replicas == 0 {
        moving.rounds(1);
    }
    assert!(moving.progress().seconds_left.is_some(), "{:?}", moving.progress());
    moving.run.copy_bytes = COPY_BYTES * 1000;
    moving.rounds(1);
    assert_eq!(moving.progress().seconds_left, None, "the time of small copies says nothing of large ones");
}

#[test]
fn the_part_that_is_done_stays_while_a_new_control_has_heard_of_some_shards_only() {
    let mut moving = Moving::new(4, 3);
    moving.send("new", 3);
    moving.pace(v1::MigrationPace { concurrency: 1, ..Default::default() });
    while moving.progress().shards_done == 0 {
        moving.rounds(1);
    }
    let (before, all) = (moving.progress().percent, moving.run.seen.clone());
    for store_id in moving.run.state.stores().map(|store| store.store_id).collect::<Vec<_>>() {
        let (run, reports) = (&mut moving.run, all.store(store_id).expect("heard").replicas.values());
        run.seen = undb_meta::plan::Observations::new(run.now_ms);
        run.seen.note_report(store_id, run.now_ms, run.settings.disconnected_ms, reports.cloned().collect());
        assert!(moving.progress().percent.abs_diff(before) <= 1, "{before} %, then {:?}", moving.progress());
    }
}

#[test]
fn a_copy_whose_target_has_no_room_any_more_is_given_up_and_waits_not_for_ever() {
    let mut moving = Moving::new(1, 3);
    moving.send("new", 3);
    let run = &mut moving.run;
    let planned = |run: &Run| plan(&run.state, &run.seen, &run.settings, run.now());
    let begin = planned(run).into_iter().find(|task| matches!(task.action, Action::StepMigration { .. }));
    run.execute(begin.expect("a copy begins"));
    let is_given_up =
        |run: &Run| planned(run).iter().any(|task| matches!(task.action, Action::EndMove { .. }));
    assert!(run.state.replica_moves().count() == 1 && !is_given_up(run));
    (run.disk_bytes, run.copy_bytes) = (100 << 30, 200 << 30);
    run.hear();
    assert!(is_given_up(run), "{:?}", planned(run));
}

#[test]
fn copies_that_begin_in_different_plans_go_to_different_stores() {
    let mut moving = Moving::new(4, 1);
    moving.send("new", 1);
    let run = &mut moving.run;
    // Nothing else is done: none of them has its learner yet when the next one begins.
    for _ in 0..4 {
        let mut tasks = plan(&run.state, &run.seen, &run.settings, run.now()).into_iter();
        run.execute(tasks.find(|task| matches!(task.action, Action::StepMigration { .. })).expect("begins"));
    }
    let targets: BTreeSet<u64> = run.state.replica_moves().map(|moved| moved.to_store_id).collect();
    assert_eq!(targets.len(), 4);
}

#[test]
fn a_move_that_began_before_the_migration_changes_no_engine_uncompared() {
    let mut moving = Moving::new(1, 3);
    let shard = moving.run.state.shards().next().and_then(|record| record.shard.clone()).expect("one");
    let (shard_id, from_store_id) = (shard.shard_id, shard.replicas[0].store_id);
    let to_store_id = add_store(&mut moving.run, "old", 3, "a");
    moving.old.push(to_store_id);
    moving.rounds(2);
    moving.run.apply(Op::StartMove(v1::StartMove { shard_id, from_store_id, to_store_id }));
    moving.send("new", 3);
    moving.arrive("new", "after a move by hand");
}

#[test]
fn a_copy_that_its_store_refuses_goes_to_another_one_in_a_move_and_in_a_repair() {
    let mut moving = Moving::new(1, 3);
    // The first choice of the two in its zone.
    moving.refusing = Some(moving.new[0]);
    moving.send("new", 3);
    moving.arrive("new", "a move");
    moving.new.push(add_store(&mut moving.run, "new", 4, "a"));
    moving.rounds(120);
    moving.run.set(moving.new[1], v1::StoreState::StoreDraining);
    moving.rounds(40);
    assert_eq!([0, 1, 4].map(|at| moving.replicas_on(&moving.new[at..=at])), [0, 0, 1]);
}

#[test]
fn the_last_leader_of_a_drained_store_is_asked_for_by_two_rules_and_the_plan_does_not_panic() {
    let mut run = Run::new(1);
    for _ in 0..4 {
        run.add_store();
    }
    run.create_table("t", 1);
    run.settle(10);
    let group = run.world.groups.values().next().expect("one");
    let leader = group.shard.replicas.iter().find(|r| r.replica_id == group.leader).expect("led").store_id;
    run.set(leader, v1::StoreState::StoreDraining);
    let mut transfers = Vec::new();
    for _ in 0..20 {
        run.hear();
        let tasks = plan(&run.state, &run.seen, &run.settings, run.now());
        let others: Vec<Task>;
        (transfers, others) =
            tasks.into_iter().partition(|task| matches!(task.action, Action::TransferLeader { .. }));
        others.into_iter().for_each(|task| run.execute(task));
    }
    assert_eq!(transfers.len(), 2, "{transfers:?}");
}

#[test]
fn a_lost_replica_takes_no_other_one_along_while_a_lower_factor_is_paused() {
    let mut moving = Moving::new(1, 3);
    moving.send("old", 1);
    moving.pace(v1::MigrationPace { paused: true, ..Default::default() });
    let group = moving.run.world.groups.values().next().expect("one");
    let follower =
        group.shard.replicas.iter().find(|r| r.replica_id != group.leader).expect("three").store_id;
    moving.run.set(follower, v1::StoreState::StoreDraining);
    moving.run.settle(15);
    assert_eq!(moving.replicas_on(&moving.old), 2);
}

#[test]
fn the_factor_grows_and_shrinks_with_a_move_and_without_one() {
    for (from, class, to) in [(1, "new", 1), (1, "new", 3), (3, "new", 1), (1, "old", 3), (3, "old", 1)] {
        let (mut moving, case) = (Moving::new(2, from), format!("{from} to {to} in {class}"));
        moving.send(class, to);
        moving.pace(v1::MigrationPace { paused: true, ..Default::default() });
        moving.rounds(15);
        assert_eq!(
            moving.replicas_on(&moving.old) + moving.replicas_on(&moving.new),
            2 * from as usize,
            "{case}"
        );
        moving.pace(v1::MigrationPace::default());
        moving.arrive(class, &case);
        if class == "new" || to < from {
            moving.assert_old_copies_are_in_the_trash(&case);
        }
    }
}

#[test]
fn a_replica_that_moves_for_another_reason_is_not_kept_in_the_trash() {
    let mut moving = Moving::new(1, 3);
    moving.send("new", 3);
    moving.arrive("new", "first");
    let shard = moving.run.state.shards().find_map(|record| record.shard.clone()).expect("one");
    let holder = shard.replicas[0];
    moving.run.set(holder.store_id, v1::StoreState::StoreDraining);
    moving.rounds(20);
    assert!(moving.run.world.stores[&holder.store_id].destroyed.contains(&holder.replica_id));
    assert!(!moving.trashed.contains(&holder.replica_id));
}

#[test]
fn a_table_that_is_sent_elsewhere_on_its_way_arrives_there_and_keeps_the_class_that_it_leaves() {
    let mut moving = Moving::new(2, 3);
    let third = add_class(&mut moving.run, "third", &["a", "b", "c"]);
    moving.new.extend(third);
    moving.send("new", 3);
    moving.rounds(14);
    moving.send("third", 3);
    let delete = Op::DeleteStoreCluster(v1::DeleteStoreCluster { name: "new".into() });
    assert!(
        moving
            .run
            .try_apply(delete)
            .expect_err("a cancel needs it")
            .message
            .contains("holds table t; it is moving")
    );
    moving.arrive("third", "superseded");
    let states: Vec<_> = moving.table().migrations.iter().map(v1::Migration::state).collect();
    assert_eq!(states, [MigrationState::MigrationSuperseded, MigrationState::MigrationDone]);
}

#[test]
fn changed_options_reach_every_shard_also_one_that_had_no_leader_then() {
    let mut moving = Moving::new(3, 1);
    let mut table = moving.table().clone();
    table.options.as_mut().expect("set").ttl_ms = 5000;
    moving.hit(moving.old[0], Mishap::Freezes);
    moving.write(table, None).expect("accepted");
    let revision = moving.table().options_revision;
    let told =
        |moving: &Moving| moving.run.world.groups.values().filter(|g| g.options_revision == revision).count();
    moving.rounds(5);
    assert_eq!((told(&moving), moving.table().migrations.len()), (2, 0));
    moving.rounds(25);
    assert_eq!(told(&moving), 3);
}
