//! Modes and the rules of the control plane (docs/concepts/safety-checks.md).
//!
//! What would happen without a rule is shown on a twin: a mirror takes any change unchecked.

use crate::world::run::Run;
use undb_meta::State;
use undb_meta::intercept::{PASS_MS, TableChange, UNFORCED_MIN, begin_frozen};
use undb_meta::plan::{Action, Agenda, Observations, Plan, plan_and_waits};
use undb_proto::v1::{self, Mode, Rule, StoreState, intercept::Step, meta_command::Op};

const DOWN_S: u64 = 60;

fn cluster(stores: usize, shards: u32) -> (Run, Vec<u64>) {
    let mut run = Run::new(1);
    let ids = (0..stores).map(|_| run.add_store()).collect();
    run.create_table("t", shards);
    run.settle(30);
    (run, ids)
}

fn edit(run: &mut Run, change: impl FnOnce(&mut v1::MetaImage)) {
    let mut image = run.state.image();
    change(&mut image);
    run.state = State::from_image(image).expect("whole");
}

fn set_up(run: &mut Run, stores: &[u64], up: bool) {
    stores.iter().for_each(|id| run.store(*id).up = up);
}

fn word(step: Step, excused: &[u64]) -> Op {
    let (who, reason) = ("ada".into(), "she knows".into());
    Op::Intercept(v1::Intercept {
        who,
        reason,
        excused_stores: excused.into(),
        step: Some(step),
        expected_revision: 0,
    })
}

fn set_mode(run: &mut Run, mode: Mode) {
    run.apply(word(Step::SetMode(mode as i32), &[]));
}

fn plan(run: &Run) -> Plan {
    plan_and_waits(&run.state, &run.seen, &run.settings, run.now())
}

fn holds(run: &Run, rule: Rule) -> bool {
    plan(run).held.iter().any(|held| held.rule == rule)
}

fn history(run: &Run) -> Vec<&str> {
    run.state.interception().history.iter().map(|word| &word.what[..]).collect()
}

fn copies(run: &Run) -> usize {
    run.world.stores.values().map(|store| store.replicas.len()).sum()
}

#[test]
fn more_than_a_third_gone_freezes_until_they_are_back_and_nothing_is_destroyed_meanwhile() {
    let (mut run, ids) = cluster(5, 10);
    set_up(&mut run, &ids[..2], false);
    run.settle(25);
    let before = copies(&run);
    run.delete_now("t".into());
    run.settle(10);
    assert_eq!((copies(&run), run.state.mode()), (before, Mode::Frozen));
    assert!(holds(&run, Rule::ManyGone) && holds(&run, Rule::Frozen));
    assert!(run.state.why_not_lively().is_some_and(|why| why.contains("2 of 5")));
    // Another control process has not missed anybody yet.
    run.seen = Observations::following(&run.state, run.now_ms);
    run.settle(25);
    assert_eq!(history(&run), ["froze the cluster"]);
    set_up(&mut run, &ids[..2], true);
    run.settle(10);
    assert_eq!((run.state.mode(), copies(&run)), (Mode::Lively, 0));
    assert_eq!(history(&run), ["froze the cluster", "ended its freeze"]);
}

#[test]
fn one_of_three_a_zone_of_three_and_stores_that_die_one_by_one_freeze_nothing() {
    for (stores, at_once, times) in [(3, 1, 1), (9, 3, 1), (7, 1, 3)] {
        let (mut run, ids) = cluster(stores, 12);
        for lost in ids.chunks(at_once).take(times) {
            set_up(&mut run, lost, false);
            run.settle(3 * DOWN_S);
        }
        assert_eq!(history(&run), Vec::<&str>::new(), "{stores} stores");
    }
}

#[test]
fn stores_under_a_lease_are_not_gone() {
    let (mut run, ids) = cluster(5, 10);
    let decision = v1::GateDecision { revision: run.state.revision(), at_ms: run.now_ms, scoped: false };
    run.apply(Op::AcquireDisruption(v1::AcquireDisruption {
        kind: v1::DisruptionKind::Restart as i32,
        stores: ids[..2].to_vec(),
        holder: "a roll".into(),
        ttl_ms: 600_000,
        max_duration_ms: 600_000,
        decision: Some(decision),
    }));
    set_up(&mut run, &ids[..2], false);
    run.settle(DOWN_S);
    assert_eq!(history(&run), Vec::<&str>::new());
}

#[test]
fn stores_that_go_after_their_tables_were_deleted_freeze_nothing() {
    let (mut run, ids) = cluster(5, 10);
    run.apply(Op::DeleteTable(v1::DeleteTable { name: "t".into(), ..Default::default() }));
    set_up(&mut run, &ids, false);
    run.settle(25);
    assert!(ids.iter().all(|id| run.state.replica_count(*id) > 0), "the table is kept");
    assert_eq!(history(&run), Vec::<&str>::new());
}

#[test]
fn a_cold_start_in_which_control_comes_first_needs_no_person() {
    let (mut run, ids) = cluster(3, 4);
    set_mode(&mut run, Mode::Steady);
    set_up(&mut run, &ids, false);
    run.seen = Observations::following(&run.state, run.now_ms);
    run.settle(DOWN_S);
    assert_eq!(run.state.mode(), Mode::Frozen);
    set_up(&mut run, &ids, true);
    run.settle(3);
    assert_eq!(run.state.mode(), Mode::Steady, "what a person has set holds again");
    run.assert_settled(1);
}

#[test]
fn no_mode_delays_a_repair_and_a_freeze_ends_when_its_stores_are_given_up() {
    // Seconds until no shard that has a majority left has a replica on a lost store.
    let repaired_after = |lost: usize, prepare: fn(&mut Run)| {
        let (mut run, ids) = cluster(7, 14);
        prepare(&mut run);
        set_up(&mut run, &ids[..lost], false);
        let lacks_one = |record: &v1::ShardRecord| {
            let replicas = record.shard.iter().flat_map(|shard| &shard.replicas);
            replicas.filter(|r| ids[..lost].contains(&r.store_id)).count() == 1
        };
        assert!(run.state.shards().any(lacks_one));
        let mut was_patient = false;
        let seconds = (0..10 * DOWN_S).find(|_| {
            run.settle(1);
            was_patient |= holds(&run, Rule::ManySilent);
            !run.state.shards().any(lacks_one)
        });
        (seconds.expect("repaired"), was_patient, run.state.interception().self_freeze)
    };
    let one = repaired_after(1, |_| {});
    assert!(!one.1 && one.0 < 2 * DOWN_S, "{one:?}");
    assert!(repaired_after(1, |run| set_mode(run, Mode::Frozen)).0 <= one.0);
    let many = repaired_after(3, |_| {});
    assert!(many.1 && many.2.is_none(), "{many:?}");
}

#[test]
fn a_store_that_lost_its_disk_is_replaced_in_a_frozen_cluster() {
    let (mut run, ids) = cluster(3, 4);
    edit(&mut run, |image| image.interception = Some(begin_frozen("a recovery", "it was rebuilt", 0)));
    let address = run.state.store(ids[0]).expect("known").address.clone();
    set_up(&mut run, &ids[..1], false);
    run.store(ids[0]).replicas.clear();
    run.settle(25);
    run.register(address);
    run.settle(30);
    run.assert_settled(1);
    assert_eq!(run.state.mode(), Mode::Frozen, "only a person ends that");
}

#[test]
fn a_freeze_lets_a_move_end_and_its_old_copy_makes_way_when_a_dead_store_is_drained() {
    let (mut run, ids) = cluster(4, 1);
    let shard_id = run.world.groups.keys().copied().next().expect("a shard");
    let (has, spare): (Vec<u64>, Vec<u64>) = ids.iter().partition(|id| run.state.replica_count(**id) > 0);
    run.apply(Op::StartMove(v1::StartMove { shard_id, from_store_id: has[0], to_store_id: spare[0] }));
    set_mode(&mut run, Mode::Frozen);
    run.settle(30);
    assert_eq!([has[0], spare[0]].map(|id| run.state.replica_count(id)), [0, 1], "it has moved");
    let old = run.store(has[0]).replicas.keys().copied().next().expect("its old copy waits");
    set_up(&mut run, &has[1..2], false);
    run.set(has[1], StoreState::StoreDraining);
    run.settle(30);
    assert!(!run.store(has[0]).replicas.contains_key(&old), "a real store would take no second");
    assert_eq!([has[0], has[1]].map(|id| run.state.replica_count(id)), [1, 0]);
}

#[test]
fn a_person_ends_a_freeze_and_the_same_stores_cause_no_other_until_they_were_back() {
    let (mut run, ids) = cluster(5, 10);
    set_up(&mut run, &ids[..2], false);
    run.settle(25);
    let late = v1::Intercept {
        expected_revision: run.state.interception().revision,
        step: Some(Step::Freeze(Default::default())),
        ..Default::default()
    };
    let silent = v1::Intercept { step: Some(Step::SetMode(Mode::Lively as i32)), ..Default::default() };
    run.try_apply(Op::Intercept(silent)).expect_err("no reason");
    run.apply(word(Step::SetMode(Mode::Lively as i32), &ids[..2]));
    run.try_apply(Op::Intercept(late)).expect_err("from before the person's word");
    run.settle(30);
    assert_eq!(run.state.mode(), Mode::Lively);
    let kept = State::decode(&run.state.encode()).expect("whole").interception().history.last().cloned();
    assert_eq!(kept.map(|word| (word.who, word.reason)), Some(("ada".into(), "she knows".into())));
    set_up(&mut run, &ids[..2], true);
    run.settle(3);
    set_up(&mut run, &ids[..2], false);
    run.settle(25);
    assert_eq!(run.state.mode(), Mode::Frozen);
}

#[test]
fn steady_holds_balance_and_frozen_a_drain_too_and_an_agenda_takes_both_up_again() {
    for (mode, is_drained) in [(Mode::Steady, false), (Mode::Frozen, true)] {
        let (mut run, ids) = cluster(3, 12);
        set_mode(&mut run, mode);
        let new = run.add_store();
        if is_drained {
            run.set(ids[0], StoreState::StoreDraining);
        }
        let mut agenda = Agenda::default();
        let mut arrived = |run: &mut Run| {
            for _ in 0..600 {
                run.hear();
                let tasks = agenda.plan(&run.state, &run.seen, &run.settings, run.now()).tasks;
                tasks.into_iter().for_each(|task| run.execute(task));
            }
            run.state.replica_count(new)
        };
        assert_eq!(arrived(&mut run), 0, "{mode:?}");
        assert_eq!(holds(&run, Rule::Frozen), is_drained);
        let shard_id = run.world.groups.keys().copied().next().expect("a shard");
        let by_hand = v1::StartMove { shard_id, from_store_id: ids[1], to_store_id: new };
        let command =
            v1::MetaCommand { control_lease: 1, op: Some(Op::StartMove(by_hand)), ..Default::default() };
        let refused = run.state.clone().apply(command).err().map(|reject| reject.rule);
        assert_eq!(refused, is_drained.then_some(Rule::Frozen));
        set_mode(&mut run, Mode::Lively);
        assert!(arrived(&mut run) > 1, "{mode:?}");
    }
}

#[test]
fn control_begins_only_so_much_in_a_minute_that_nothing_forces() {
    let (mut run, _) = cluster(3, 12);
    run.settle(400);
    run.add_store();
    let mut wanted = None;
    while wanted.is_none() {
        run.hear();
        wanted = plan(&run).tasks.into_iter().find_map(|task| match task.action {
            Action::Balance(op) => Some(op),
            _ => None,
        });
        assert!(run.now_ms < 3_000_000, "balance wants nothing");
    }
    let (balance, now_ms) = (|| Op::Balance(wanted.expect("found")), run.now_ms);
    let begins =
        |run: &Run| plan(run).tasks.iter().filter(|task| matches!(task.action, Action::Balance(_))).count();
    assert!(begins(&run) > 1, "with all of the budget");
    edit(&mut run, |image| {
        let cluster = image.cluster.as_mut().expect("begun");
        (cluster.unforced_since_ms, cluster.unforced) = (now_ms, UNFORCED_MIN as u32 - 1);
    });
    assert_eq!(begins(&run), 1);
    run.apply(balance());
    assert!(begins(&run) == 0 && holds(&run, Rule::TooLarge));
    assert_eq!(run.try_apply(balance()).expect_err("of another worker").rule, Rule::TooLarge);

    let before = run.state.clone();
    let pass = |rule: Rule, table: &str| {
        word(Step::Allow(v1::Pass { rule: rule as i32, route_of: table.into(), ..Default::default() }), &[])
    };
    run.try_apply(pass(Rule::Hole, "t")).expect_err("that is never right");
    run.try_apply(pass(Rule::EmptiesTable, "")).expect_err("not for all tables at once");
    run.apply(pass(Rule::TooLarge, "t"));
    assert!(holds(&run, Rule::TooLarge), "that one is for routers");
    run.apply(pass(Rule::TooLarge, ""));
    assert!(
        begins(&run) > 0 && !holds(&run, Rule::TooLarge),
        "without the rule it goes on beyond the budget"
    );
    assert_eq!(history(&run).last(), Some(&"let cluster control pass the rule too_large"));
    run.state = before;

    let new = wanted.expect("found").to_store_id;
    run.settle(55);
    assert_eq!(run.state.replica_count(new), 1);
    run.settle(30);
    assert!(run.state.replica_count(new) > 1, "the next minute needs no person");
}

#[test]
fn a_persons_freeze_lets_no_store_stop_that_runs() {
    let (mut run, ids) = cluster(3, 1);
    let may = |run: &Run, kind: v1::DisruptionKind, stopped: &[u64]| {
        let (stores, stopped_stores) = (ids[..1].to_vec(), stopped.to_vec());
        let request =
            v1::AcquireDisruptionRequest { kind: kind as i32, stores, stopped_stores, ..Default::default() };
        run.state.check_disruption(&request).is_ok()
    };
    run.apply(word(Step::Freeze(Default::default()), &[]));
    assert!(may(&run, v1::DisruptionKind::Restart, &[]), "control's own freeze leaves it to the gate");
    set_mode(&mut run, Mode::Frozen);
    assert!(!may(&run, v1::DisruptionKind::Restart, &[]));
    assert!(may(&run, v1::DisruptionKind::Restart, &ids) && may(&run, v1::DisruptionKind::Replace, &[]));
}

#[test]
fn one_copy_and_a_quota_below_use_are_held_until_a_person_allows_them_for_that_table() {
    let (mut run, ids) = cluster(3, 2);
    let table = run.state.live_table("t").expect("made").clone();
    let one = TableChange { replication: 1, ..Default::default() };
    let full = TableChange { replication: 3, lower_quota_bytes: Some(99), live_bytes: 100 };
    let held = |run: &Run, change, later_ms: u64| {
        run.state.check_table_change(&table, change, run.now_ms + later_ms).err().map(|reject| reject.rule)
    };
    assert_eq!(
        [one, full].map(|change| held(&run, change, 0)),
        [Some(Rule::OneCopy), Some(Rule::QuotaBelowUse)]
    );
    assert_eq!(held(&run, TableChange { live_bytes: 99, ..full }, 0), None);
    let pass = v1::Pass {
        rule: Rule::OneCopy as i32,
        table_id: table.table_id,
        until_ms: u64::MAX,
        ..Default::default()
    };
    run.apply(word(Step::Allow(pass), &[]));
    assert_eq!([one, full].map(|change| held(&run, change, 0)), [None, Some(Rule::QuotaBelowUse)]);
    assert_eq!(held(&run, one, PASS_MS), Some(Rule::OneCopy));
    assert_eq!(history(&run), ["let table t pass the rule one_copy"]);

    // What was held: afterwards one disk takes a shard with it.
    let (expected_revision, table) =
        (table.revision, Some(v1::TableRecord { replication: 1, ..table.clone() }));
    run.apply(Op::MoveTable(v1::MoveTable { table, expected_revision, ..Default::default() }));
    run.settle(60);
    let is_only_on =
        |id: &u64| run.world.groups.values().any(|g| g.shard.replicas.iter().all(|r| r.store_id == *id));
    assert!(ids.iter().any(is_only_on));
}

#[test]
fn many_silent_stores_that_come_back_have_cost_no_copy() {
    let copies_made = |passes: &[Rule]| {
        let (mut run, ids) = cluster(7, 14);
        run.settings.down_ms = DOWN_S * 1000;
        for rule in passes {
            run.apply(word(Step::Allow(v1::Pass { rule: *rule as i32, ..Default::default() }), &[]));
        }
        set_up(&mut run, &ids[..3], false);
        let before = copies(&run);
        run.settle(2 * DOWN_S);
        copies(&run) - before
    };
    assert_eq!(copies_made(&[]), 0);
    assert!(
        copies_made(&[Rule::ManySilent]) > 0,
        "when a person lifts the rule the four that are left are filled"
    );
}

#[test]
fn a_record_that_goes_back_leaves_a_hole_or_has_no_copy_is_refused_by_its_rule() {
    let (mut run, ids) = cluster(4, 4);
    let early = run.state.shards_on(ids[0]).next().expect("it has one").shard.clone().expect("whole");
    run.set(ids[0], StoreState::StoreDraining);
    run.settle(30);
    let now = run.state.shard(early.shard_id).expect("kept").clone();
    let changed = |change: fn(&mut v1::Shard)| {
        let mut record = now.clone();
        record.shard.iter_mut().for_each(change);
        record
    };
    let hole = changed(|shard| {
        shard.epoch.iter_mut().for_each(|epoch| epoch.version += 1);
        shard.range.iter_mut().for_each(|range| range.start = [&range.start[..], b"x"].concat().into());
    });
    let no_copy = changed(|shard| shard.replicas.clear());
    let back = v1::ShardRecord { shard: Some(early), ..now.clone() };
    let anew = v1::ShardRecord { bootstrapping: true, ..no_copy.clone() };
    let unchecked = |record: &v1::ShardRecord| {
        let mut twin = run.state.clone();
        twin.absorb(twin.revision(), v1::MetaChange { shards: vec![record.clone()], ..Default::default() });
        twin
    };
    assert!(!unchecked(&hole).check().is_empty(), "keys would have no shard");
    let listed = unchecked(&back).replica_count(ids[0]);
    assert!(listed > run.world.stores[&ids[0]].replicas.len(), "a copy would count that is destroyed");
    // While its leader is silent nothing else would stand in the way.
    let mut seen = Observations::new(run.now_ms);
    for id in &ids {
        seen.note_report(*id, run.now_ms, run.settings.disconnected_ms, Vec::new());
    }
    let tasks = plan_and_waits(&unchecked(&anew), &seen, &run.settings, run.now()).tasks;
    let begins_empty =
        |action: &Action| matches!(action, Action::PlaceReplicas { role: v1::Role::Voter, .. });
    assert!(tasks.iter().any(|task| begins_empty(&task.action)), "a shard with data would begin empty");
    let refusals =
        [(hole, Rule::Hole), (no_copy, Rule::LastCopy), (back, Rule::GoesBack), (anew, Rule::EmptiesTable)];
    for (record, rule) in refusals {
        let refused =
            run.try_apply(Op::PutShards(v1::PutShards { shards: vec![record] })).expect_err("refused");
        assert_eq!(v1::Error::from(refused).rule(), rule);
    }
}

#[test]
fn neither_a_deposed_control_nor_a_store_at_a_taken_address_changes_anything() {
    let (mut run, ids) = cluster(3, 1);
    let lease = v1::AcquireControlLease { owner: "next".into(), address: "b".into(), ttl_ms: 1000 };
    run.apply(Op::AcquireControlLease(lease));
    let tried = |control_lease, op| {
        let mut state = run.state.clone();
        let applied = state.apply(v1::MetaCommand { control_lease, op: Some(op), ..Default::default() });
        applied.map(|_| state).map_err(|reject| reject.rule)
    };
    let delete = || Op::DeleteTable(v1::DeleteTable { name: "t".into(), now: true, ..Default::default() });
    assert_eq!(tried(1, delete()).err(), Some(Rule::OldOrder));
    assert!(tried(2, delete()).expect("if it were believed").live_table("t").is_none());
    let living = run.state.store(ids[0]).expect("known");
    let register = |disconnected: &[u64]| {
        Op::RegisterStore(v1::RegisterStore {
            uuid: "new".into(),
            address: living.address.clone(),
            store_cluster: living.store_cluster.clone(),
            empty: true,
            disconnected: disconnected.into(),
            ..Default::default()
        })
    };
    assert_eq!(tried(2, register(&[])).err(), Some(Rule::TakenAddress));
    let after = tried(2, register(&ids)).expect("if nobody asked whether the other lives");
    assert_eq!(after.store(ids[0]).map(v1::StoreRecord::state), Some(StoreState::StoreRemoved));
}

#[test]
fn a_lease_that_was_decided_before_a_persons_freeze_is_refused() {
    let (mut run, ids) = cluster(3, 1);
    let decided_now = |run: &Run| {
        Op::AcquireDisruption(v1::AcquireDisruption {
            kind: v1::DisruptionKind::Restart as i32,
            stores: ids[..1].to_vec(),
            holder: "a roll".into(),
            ttl_ms: 600_000,
            max_duration_ms: 600_000,
            decision: Some(v1::GateDecision {
                revision: run.state.revision(),
                at_ms: run.now_ms,
                scoped: true,
            }),
        })
    };
    let before = decided_now(&run);
    set_mode(&mut run, Mode::Frozen);
    assert!(run.try_apply(before).expect_err("it has not seen the freeze").message.contains("frozen"));
    // As for a store that is stopped already.
    run.apply(decided_now(&run));
}
