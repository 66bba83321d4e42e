//! Stores that are drained, cordoned, removed or under a disruption lease, and replicas that a person
//! moves: the plan does what is wanted and nothing else.

use crate::world::run::Run;
use crate::world::seed_count;
use rand::RngExt;
use std::collections::BTreeSet;
use undb_meta::State;
use undb_meta::destruction::StoreHolds;
use undb_meta::plan::{Action, MoveStep, Now, Observations, View, move_step, plan, plan_and_waits};
use undb_proto::v1::{
    self, DisruptionKind, DisruptionPhase as Phase, StoreState, TableState, meta_command::Op,
};

fn begun(seed: u64, stores: u32, shards: u32) -> Run {
    let mut run = Run::new(seed);
    for _ in 0..stores {
        run.add_store();
    }
    run.create_table("t", shards);
    run.settle(10);
    run.assert_settled(seed);
    run
}

impl Run {
    fn decision(&self) -> Option<v1::GateDecision> {
        Some(v1::GateDecision { revision: self.state.revision(), at_ms: self.now_ms, ..Default::default() })
    }

    fn lease(&mut self, kind: DisruptionKind, store_id: u64, max_duration_ms: u64) -> v1::DisruptionLease {
        let decision = self.decision();
        let op = v1::AcquireDisruption {
            kind: kind as i32,
            stores: vec![store_id],
            holder: "h".into(),
            ttl_ms: 5_000,
            max_duration_ms,
            decision,
        };
        self.apply(Op::AcquireDisruption(op)).disruption_lease.expect("granted")
    }

    fn phase(&mut self, lease: &v1::DisruptionLease, phase: Phase) {
        let decision = self.decision();
        let v1::DisruptionLease { lease_id, token, .. } = *lease;
        let op = v1::RenewDisruption { lease_id, token, ttl_ms: 5_000, phase: phase as i32, decision };
        self.apply(Op::RenewDisruption(op));
    }

    fn move_replica(&mut self, shard_id: u64, from_store_id: u64, to_store_id: u64) {
        self.apply(Op::StartMove(v1::StartMove { shard_id, from_store_id, to_store_id }));
    }

    fn ids(&self) -> Vec<u64> {
        self.world.stores.keys().copied().collect()
    }

    fn shard_ids(&self) -> Vec<u64> {
        self.world.groups.keys().copied().collect()
    }

    fn stores_of(&self, shard_id: u64) -> BTreeSet<u64> {
        let shard = self.state.shard(shard_id).and_then(|s| s.shard.as_ref()).expect("known");
        shard.replicas.iter().map(|r| r.store_id).collect()
    }

    fn leader_store(&self, shard_id: u64) -> u64 {
        let group = &self.world.groups[&shard_id];
        group.shard.replicas.iter().find(|r| r.replica_id == group.leader).map_or(0, |r| r.store_id)
    }

    fn leads(&self, store_id: u64) -> usize {
        self.shard_ids().iter().filter(|id| self.leader_store(**id) == store_id).count()
    }

    /// A shard with a replica on one store and none on the other.
    fn shard_between(&self, from: u64, to: u64) -> Option<u64> {
        let fits = |id: &u64| self.stores_of(*id).contains(&from) && !self.stores_of(*id).contains(&to);
        self.shard_ids().into_iter().find(fits)
    }

    fn members(&self) -> Vec<v1::Shard> {
        self.world.groups.values().map(|g| g.shard.clone()).collect()
    }
}

#[test]
fn leaders_leave_a_store_under_a_lease_at_once_and_its_shards_keep_their_members() {
    for seed in 0..seed_count(4, 20) {
        let mut run = begun(seed, 5, 12);
        let victim = run.ids()[0];
        let before = run.members();
        let lease = run.lease(DisruptionKind::Restart, victim, 600_000);
        run.round(0);
        assert_eq!(run.leads(victim), 0, "seed {seed}: in one round");
        run.phase(&lease, Phase::SafeToStop);
        run.phase(&lease, Phase::Stopped);
        run.store(victim).up = false;
        // Longer than what counts as down, and than its ttl.
        run.settle(200);
        run.store(victim).up = true;
        for _ in 0..100 {
            run.round(5);
            assert_eq!(run.leads(victim), 0, "seed {seed}: nothing goes there while the lease is");
        }
        assert_eq!(before, run.members(), "seed {seed}");
        run.phase(&lease, Phase::CatchingUp);
        let decision = run.decision();
        let v1::DisruptionLease { lease_id, token, .. } = lease;
        let proven_up = vec![victim];
        run.apply(Op::ReleaseDisruption(v1::ReleaseDisruption { lease_id, token, proven_up, decision }));
        run.settle(300);
        run.assert_settled(seed);
        run.assert_leaders_are_even(seed);
    }
}

#[test]
fn a_store_that_stays_stopped_for_longer_than_its_lease_allows_is_replaced() {
    let mut run = begun(1, 4, 6);
    let victim = run.ids()[0];
    let lease = run.lease(DisruptionKind::Restart, victim, 300_000);
    run.settle(3);
    run.phase(&lease, Phase::SafeToStop);
    run.store(victim).up = false;
    run.settle(290);
    assert!(run.shard_ids().iter().any(|id| run.stores_of(*id).contains(&victim)), "not before its time");
    run.settle(100);
    for id in run.shard_ids() {
        assert!(!run.stores_of(id).contains(&victim), "shard {id} has other members by now");
    }
    assert!(run.state.disruption_lease(lease.lease_id).is_some(), "the lease itself never goes by time");
}

#[test]
fn nothing_new_goes_to_a_store_under_a_lease() {
    let mut run = begun(2, 4, 4);
    let victim = run.ids()[3];
    let held = run.shard_ids().iter().filter(|id| run.stores_of(**id).contains(&victim)).count();
    run.lease(DisruptionKind::Restart, victim, 600_000);
    run.create_table("later", 5);
    run.settle(20);
    let now = run.shard_ids().iter().filter(|id| run.stores_of(**id).contains(&victim)).count();
    assert_eq!(held, now);
    let table = run.state.live_table("later").expect("there");
    assert_eq!(table.state(), TableState::TableReady, "three stores are free");
}

#[test]
fn a_lease_to_remove_a_store_moves_its_replicas_away() {
    let mut run = begun(3, 4, 6);
    let victim = run.ids()[1];
    run.lease(DisruptionKind::Remove, victim, 600_000);
    run.settle(60);
    assert!(run.store(victim).replicas.is_empty(), "{:?}", run.store(victim).replicas);
    run.set(victim, StoreState::StoreRemoved);
    assert_eq!(run.world.violations, Vec::<String>::new());
}

/// It may be undeleted for days; until then it must not keep a store from leaving, nor miss copies.
#[test]
fn a_deleted_table_leaves_a_drained_store_and_is_made_whole_after_a_loss_while_it_is_kept() {
    let mut run = begun(4, 5, 6);
    run.apply(Op::DeleteTable(v1::DeleteTable { name: "t".into(), ..Default::default() }));
    let (drained, lost) = (run.ids()[0], run.ids()[1]);
    run.set(drained, StoreState::StoreDraining);
    run.settle(100);
    assert!(run.store(drained).replicas.is_empty(), "{:?}", run.store(drained).replicas);
    run.store(lost).up = false;
    run.settle(200);
    for id in run.shard_ids() {
        assert_eq!(run.stores_of(id).intersection(&BTreeSet::from([drained, lost])).count(), 0, "shard {id}");
        assert_eq!(run.stores_of(id).len(), 3, "shard {id}");
    }
    run.apply(Op::UndeleteTable(v1::UndeleteTable { name: "t".into() }));
    run.settle(20);
    assert_eq!(run.state.live_table("t").map(|t| t.state()), Some(TableState::TableReady));
    assert_eq!(run.world.violations, Vec::<String>::new());
}

/// A full disk takes every replica on it out at once, and a drain may fill several.
#[test]
fn a_drain_stops_before_it_fills_a_disk_and_says_so() {
    for seed in 0..10 {
        let mut run = begun(seed, 4, 8);
        // 24 copies; three stores have room for seven each.
        (run.disk_bytes, run.copy_bytes) = (740, 100);
        run.round(0);
        let victim = run.ids()[0];
        run.set(victim, StoreState::StoreDraining);
        for _ in 0..120 {
            run.round(5);
            for id in run.ids() {
                let count = run.store(id).replicas.len();
                assert!(count <= 7, "seed {seed}: {count} copies of 100 bytes each on store {id}");
            }
        }
        run.settle(5);
        assert!(!run.store(victim).replicas.is_empty(), "seed {seed}: not all of them fit");
        let waits = plan_and_waits(&run.state, &run.seen, &run.settings, run.now()).waits;
        assert!(
            waits.iter().any(|w| w.reason.contains("no other store that can take its replica")),
            "{waits:?}"
        );
        run.disk_bytes = 2_000;
        run.settle(200);
        assert!(run.store(victim).replicas.is_empty(), "seed {seed}: there is room now");
    }
}

#[test]
fn a_drain_empties_a_store_a_few_replicas_at_a_time_whatever_step_control_dies_at() {
    for seed in 0..seed_count(4, 20) {
        let mut run = begun(seed, 4, 16);
        let victim = run.ids()[0];
        run.set(victim, StoreState::StoreDraining);
        run.round(0);
        assert_eq!(run.leads(victim), 0, "seed {seed}: leaders go first");
        for _ in 0..200 {
            run.round(15);
            let learners = run.state.shards().flat_map(|s| &s.shard.as_ref().expect("whole").replicas);
            let count = learners.filter(|r| r.role() == v1::Role::Learner).count();
            assert!(count <= 4, "seed {seed}: {count} replicas leave at a time");
        }
        run.settle(60);
        assert!(run.store(victim).replicas.is_empty(), "seed {seed}");
        run.assert_settled(seed);
        run.set(victim, StoreState::StoreRemoved);
    }
}

#[test]
fn a_cancelled_drain_stops_and_leaves_whole_shards() {
    for seed in 0..seed_count(4, 20) {
        let mut run = begun(seed, 4, 16);
        let victim = run.ids()[0];
        let held = run.store(victim).replicas.len();
        run.set(victim, StoreState::StoreDraining);
        let rounds = run.random.random_range(1..12);
        run.settle(rounds);
        run.set(victim, StoreState::StoreUp);
        run.settle(40);
        let left = run.store(victim).replicas.len();
        run.assert_settled(seed);
        run.settle(200);
        assert_eq!(left, run.store(victim).replicas.len(), "seed {seed}: of {held}");
    }
}

#[test]
fn a_drain_without_a_target_says_so_and_removes_nothing() {
    let mut run = begun(4, 3, 3);
    let victim = run.ids()[0];
    run.set(victim, StoreState::StoreDraining);
    run.settle(100);
    let condition = run.state.live_table("t").expect("there").condition.clone();
    assert!(
        condition.starts_with("InsufficientStores: ") && condition.contains("is being drained"),
        "{condition}"
    );
    assert_eq!(run.store(victim).replicas.len(), 3);
    assert_eq!(run.leads(victim), 0, "its leaders have gone nevertheless");
    let waits = plan_and_waits(&run.state, &run.seen, &run.settings, run.now()).waits;
    assert!(waits.iter().any(|w| w.store_id == victim && w.reason.contains("no other store")), "{waits:?}");
}

#[test]
fn a_cordoned_store_keeps_what_it_has_and_gets_nothing_new() {
    let mut run = begun(5, 4, 8);
    let cordoned = run.ids()[0];
    let (held, led) = (run.store(cordoned).replicas.len(), run.leads(cordoned));
    run.set(cordoned, StoreState::StoreCordoned);
    run.create_table("later", 6);
    run.settle(100);
    assert_eq!((held, led), (run.store(cordoned).replicas.len(), run.leads(cordoned)));
    let other = run.ids()[1];
    run.set(other, StoreState::StoreDraining);
    run.settle(100);
    assert!(run.store(cordoned).replicas.len() <= held && run.leads(cordoned) <= led);
}

#[test]
fn a_store_with_replicas_is_removed_only_on_a_decision_of_now() {
    let mut run = begun(6, 4, 4);
    let victim = run.ids()[0];
    let expected_revision = run.state.store(victim).expect("known").revision;
    let state = StoreState::StoreRemoved as i32;
    let mut op = v1::SetStoreState { store_id: victim, state, expected_revision, ..Default::default() };
    let refused = run.try_apply(Op::SetStoreState(op)).expect_err("it holds replicas");
    assert!(refused.message.contains("drain it first"), "{refused}");
    op.lost = Some(v1::GateDecision { revision: 1, at_ms: run.now_ms, ..Default::default() });
    let refused = run.try_apply(Op::SetStoreState(op)).expect_err("an old decision");
    assert!(refused.message.contains("has changed since the availability gate decided"), "{refused}");
    run.store(victim).up = false;
    op.lost = run.decision();
    run.apply(Op::SetStoreState(op));
    run.settle(60);
    run.assert_settled(6);
    for id in run.shard_ids() {
        assert!(!run.stores_of(id).contains(&victim));
    }
}

#[test]
fn a_move_ends_where_it_was_sent_whatever_step_control_dies_at() {
    for seed in 0..60 {
        let mut run = begun(seed, 4, 5);
        let (from, to) = (run.ids()[0], run.ids()[3]);
        let Some(id) = run.shard_between(from, to) else { continue };
        run.move_replica(id, from, to);
        let mut rest = run.stores_of(id);
        for _ in 0..60 {
            run.round(25);
        }
        run.settle(20);
        assert!(run.state.replica_move(id).is_none(), "seed {seed}: the record goes with the old copy");
        rest.remove(&from);
        rest.insert(to);
        assert_eq!(run.stores_of(id), rest, "seed {seed}: only this replica has moved");
        run.assert_settled(seed);
    }
}

#[test]
fn a_move_goes_through_each_of_its_steps_and_survives_a_crash_after_each() {
    let mut run = begun(7, 4, 3);
    let (from, to) = (run.ids()[0], run.ids()[3]);
    let id = run.shard_between(from, to).expect("one of three");
    run.move_replica(id, from, to);
    let mut steps = Vec::new();
    for _ in 0..60 {
        let Some(found) = run.state.replica_move(id).copied() else { break };
        run.round(100); // Stores are heard; then control dies before its first task.
        let ids = run.ids();
        for store in ids {
            let reports = run.world.reports(store);
            run.seen.note_report(store, run.now_ms, run.settings.disconnected_ms, reports);
        }
        let step = move_step(&View::new(&run.state, &run.seen, &run.settings, run.now()), &found);
        if steps.last() != Some(&step) {
            steps.push(step);
        }
        let tasks = plan(&run.state, &run.seen, &run.settings, run.now());
        if let Some(first) = tasks.into_iter().find(|t| !matches!(t.action, Action::SetTable { .. })) {
            run.execute(first);
        }
    }
    assert!(run.state.replica_move(id).is_none(), "{steps:?}");
    assert_eq!(steps[..3], [MoveStep::Placing, MoveStep::Creating, MoveStep::Joining], "{steps:?}");
    assert!(steps.iter().any(|s| matches!(s, MoveStep::CatchingUp { .. })), "{steps:?}");
    assert_eq!(steps[steps.len() - 2..], [MoveStep::CleaningUp, MoveStep::Over("it has moved")], "{steps:?}");
    run.settle(20);
    run.assert_settled(7);
}

#[test]
fn a_move_that_is_cancelled_on_its_way_leaves_the_shard_where_it_was() {
    for seed in 0..20 {
        let mut run = begun(seed, 4, 5);
        let (from, to) = (run.ids()[0], run.ids()[3]);
        let Some(id) = run.shard_between(from, to) else { continue };
        let before = run.stores_of(id);
        run.move_replica(id, from, to);
        let rounds = run.random.random_range(0..3);
        run.settle(rounds);
        let found = *run.state.replica_move(id).expect("under way");
        let step = move_step(&View::new(&run.state, &run.seen, &run.settings, run.now()), &found);
        assert!(step.is_cancellable(), "seed {seed}: {step}");
        let from_replica_id = found.from_replica_id;
        run.apply(Op::EndMove(v1::EndMove { shard_id: id, from_replica_id }));
        run.settle(30);
        assert_eq!(run.stores_of(id), before, "seed {seed}");
        run.assert_settled(seed);
    }
}

#[test]
fn a_move_is_refused_in_words_and_waits_while_its_target_is_under_a_lease() {
    let mut run = begun(8, 4, 3);
    let (from, to) = (run.ids()[0], run.ids()[3]);
    let id = run.shard_between(from, to).expect("one of three");
    let start = |from_store_id, to_store_id| {
        Op::StartMove(v1::StartMove { shard_id: id, from_store_id, to_store_id })
    };
    for (op, text) in [
        (start(to, from), "already"),
        (start(from, 999), "there is no store 999"),
        (
            Op::StartMove(v1::StartMove { shard_id: 9999, from_store_id: from, to_store_id: to }),
            "no shard 9999",
        ),
    ] {
        let refused = run.try_apply(op).expect_err(text);
        assert!(refused.message.contains(text), "{refused}");
    }
    run.lease(DisruptionKind::Restart, to, 600_000);
    run.move_replica(id, from, to);
    run.move_replica(id, from, to);
    run.settle(30);
    assert!(!run.stores_of(id).contains(&to));
    let waits = plan_and_waits(&run.state, &run.seen, &run.settings, run.now()).waits;
    assert!(waits.iter().any(|w| w.shard_id == id && w.reason.contains("disruption lease")), "{waits:?}");
}

/// The gate lets no store stop while a shard lacks a copy, so a copy must not wait for the store to be back.
#[test]
fn a_lost_copy_is_made_again_while_another_store_of_its_shard_is_under_a_lease() {
    for phase in [Phase::Draining, Phase::SafeToStop] {
        let mut run = begun(9, 5, 6);
        let (leased, lost) = (run.ids()[0], run.ids()[1]);
        let lease = run.lease(DisruptionKind::Restart, leased, 7 * 24 * 3600 * 1000);
        run.settle(3);
        if phase != Phase::Draining {
            run.phase(&lease, phase);
        }
        run.store(lost).up = false;
        run.settle(300);
        for id in run.shard_ids() {
            assert!(!run.stores_of(id).contains(&lost), "{phase:?}: shard {id} waits");
            assert_eq!(run.stores_of(id).len(), 3, "{phase:?}: shard {id}");
        }
        assert_eq!(run.world.violations, Vec::<String>::new());
    }
}

/// A replica whose files somebody deleted: its store lives, and nobody else would ever notice.
#[test]
fn a_copy_that_its_living_store_does_not_have_any_more_is_made_again() {
    // With three stores, only the same store can take the new replica.
    for stores in [3, 4] {
        let mut run = begun(12, stores, 4);
        let gone = run.world.groups[&run.shard_ids()[0]].shard.replicas[0];
        run.store(gone.store_id).replicas.remove(&gone.replica_id);
        run.settle(100);
        run.assert_settled(12);
    }
}

impl Run {
    /// Metadata is what it was, and has heard that it is old.
    fn restore(&mut self, copy: v1::MetaImage) {
        let seen = v1::RaiseIncarnation { seen_id: 1_000, seen_control_lease: 9, ..Default::default() };
        self.state = State::from_image(copy).expect("our own");
        self.apply(Op::RaiseIncarnation(seen));
        self.seen = Observations::new(self.now_ms);
    }

    fn all_up(&mut self, stores: &BTreeSet<u64>, up: bool) {
        for store_id in stores {
            self.store(*store_id).up = up;
        }
    }
}

#[test]
fn a_shard_goes_on_though_metadata_was_restored_from_when_it_was_being_made() {
    let mut run = Run::new(16);
    for _ in 0..4 {
        run.add_store();
    }
    run.create_table("t", 1);
    run.round(0);
    let copy = run.state.image();
    let young = copy.shards[0].shard.as_ref().expect("whole");
    assert!(copy.shards[0].bootstrapping && !young.replicas.is_empty());
    run.settle(10);
    let id = run.shard_ids()[0];
    let from = *run.stores_of(id).first().expect("three");
    let to = run.ids().into_iter().find(|store| !run.stores_of(id).contains(store)).expect("a fourth");
    run.move_replica(id, from, to);
    run.settle(60);
    assert!(!run.stores_of(id).contains(&from));

    run.restore(copy);
    run.settle(60);
    run.assert_settled(16);
}

#[test]
fn a_store_that_registered_after_the_copy_is_itself_again() {
    let mut run = begun(18, 3, 2);
    let copy = run.state.image();
    let late = run.add_store();
    let known = run.state.store(late).expect("registered").clone();
    let (id, from) = (run.shard_ids()[0], run.ids()[0]);
    run.move_replica(id, from, late);
    run.settle(60);
    assert!(run.stores_of(id).contains(&late));

    run.restore(copy);
    let back = |store_id| {
        Op::RegisterStore(v1::RegisterStore {
            uuid: known.uuid.clone(),
            address: known.address.clone(),
            store_cluster: known.store_cluster.clone(),
            gated: true,
            store_id,
            ..Default::default()
        })
    };
    for id in [0, from, u64::MAX] {
        assert!(run.try_apply(back(id)).is_err(), "{id}: not one that it can have been given");
    }
    assert_eq!(run.apply(back(late)).store.expect("registered").store_id, late);
    run.seen.registered(late, run.now_ms, run.settings.disconnected_ms);
    run.settle(60);
    run.assert_settled(18);
    assert!(run.stores_of(id).contains(&late));
}

/// Its first member that went since is destroyed for ever, and would be waited for.
#[test]
fn a_shard_that_had_fewer_members_since_the_copy_goes_on_too() {
    let mut run = Run::new(20);
    for _ in 0..4 {
        run.add_store();
    }
    run.create_table("t", 1);
    run.round(0);
    let copy = run.state.image();
    assert!(copy.shards[0].bootstrapping);
    run.settle(10);
    let id = run.shard_ids()[0];
    let (mut replicas, epoch, leader) = {
        let group = &run.world.groups[&id];
        (group.shard.replicas.clone(), group.shard.epoch.expect("one"), group.leader)
    };
    let at = |replica: u64| replicas.iter().find(|r| r.replica_id == replica).expect("a member").store_id;
    let leader_store = at(leader);
    let gone = replicas.iter().position(|r| r.replica_id != leader).expect("a follower");
    let gone = replicas.remove(gone);
    let changed = run.world.change_members(leader_store, id, (epoch.version, epoch.conf), &replicas);
    changed.expect("two of three are a majority");
    assert!(run.world.destroy_replica(gone.store_id, id, gone.replica_id));

    run.restore(copy);
    run.settle(60);
    run.assert_settled(20);
}

/// It goes on calling itself by the id that it has, and under another one nobody would ever hear it.
#[test]
fn a_store_that_registered_after_the_copy_keeps_its_id_also_when_it_holds_nothing() {
    let mut run = begun(19, 3, 1);
    let copy = run.state.image();
    let late = run.add_store();
    let known = run.state.store(late).expect("registered").clone();
    run.restore(copy);
    let back = v1::RegisterStore {
        uuid: known.uuid,
        address: known.address,
        store_cluster: known.store_cluster,
        empty: true,
        gated: true,
        store_id: late,
        ..Default::default()
    };
    assert_eq!(run.apply(Op::RegisterStore(back)).store.expect("registered").store_id, late);
}

/// Made again it would be empty, on other stores, and what it had would be destroyed as the rest of a former group.
#[test]
fn a_shard_that_exists_is_not_made_again_though_metadata_was_restored_from_before_it_was_placed() {
    for are_away in [false, true] {
        let mut run = Run::new(17);
        for _ in 0..6 {
            run.add_store();
        }
        run.create_table("t", 1);
        let copy = run.state.image();
        assert!(copy.shards[0].shard.as_ref().expect("whole").replicas.is_empty());
        run.settle(10);
        let (id, before) = (run.shard_ids()[0], run.members());
        let holders = run.stores_of(id);

        run.restore(copy);
        run.all_up(&holders, !are_away);
        run.settle(60);
        if are_away {
            let condition = &run.state.live_table("t").expect("there").condition;
            assert!(condition.contains("restored from an older copy"), "{condition}");
            assert_eq!(run.stores_of(id), BTreeSet::new(), "what is not known is not made");
        }
        run.all_up(&holders, true);
        run.settle(60);
        assert_eq!(run.members(), before);
        run.assert_settled(17);
    }
}

#[test]
fn an_answer_that_a_heartbeat_has_overtaken_says_nothing() {
    let mut run = begun(15, 3, 2);
    let store_id = run.ids()[0];
    assert!(!run.store(store_id).replicas.is_empty());
    // Asked for before its replicas were made, and slow to arrive.
    run.seen.note_report(store_id, run.now_ms - 1, run.settings.disconnected_ms, Vec::new());
    run.assert_settled(15);
}

#[test]
fn a_table_becomes_ready_though_a_store_dies_while_its_first_replicas_are_made() {
    let mut run = begun(13, 4, 2);
    run.create_table("young", 4);
    // Placed, and not made yet.
    run.round(0);
    let victim = run.ids()[0];
    run.store(victim).up = false;
    run.settle(200);
    run.assert_settled(13);
}

/// After a power cut a disk may be mounted late: an empty directory is at its place meanwhile.
#[test]
fn a_store_whose_mount_failed_is_itself_again_when_its_disk_is_back() {
    let mut run = begun(10, 3, 4);
    let victim = run.ids()[0];
    let known = run.state.store(victim).expect("known").clone();
    run.store(victim).up = false;
    run.settle(25);
    let empty = run.register(known.address.clone());
    let superseded = run.state.store(victim).expect("known").clone();
    assert_eq!((superseded.state(), &superseded.address[..]), (StoreState::StoreUp, ""), "not fenced");
    // The disk is mounted at last, before any copy was made elsewhere.
    run.store(empty).up = false;
    run.now_ms += run.settings.disconnected_ms;
    let back = v1::RegisterStore {
        uuid: known.uuid.clone(),
        address: known.address.clone(),
        store_cluster: known.store_cluster.clone(),
        disconnected: vec![empty],
        gated: true,
        ..Default::default()
    };
    let back = run.apply(Op::RegisterStore(back)).store.expect("registered");
    assert_eq!((back.store_id, &back.address[..], &back.superseded_by[..]), (victim, &known.address[..], ""));
    run.seen.registered(victim, run.now_ms, run.settings.disconnected_ms);
    run.store(victim).up = true;
    run.settle(60);
    run.assert_settled(10);
    assert!(run.shard_ids().iter().all(|id| run.stores_of(*id).contains(&victim)));
}

#[test]
fn a_store_that_lost_its_disk_is_fenced_once_all_its_copies_are_made_again() {
    let mut run = begun(11, 4, 4);
    let victim = run.ids()[0];
    let address = run.state.store(victim).expect("known").address.clone();
    run.store(victim).up = false;
    run.store(victim).replicas.clear();
    run.settle(25);
    run.register(address);
    assert_eq!(run.state.store(victim).map(|s| s.state()), Some(StoreState::StoreUp));
    run.settle(100);
    assert_eq!(run.state.store(victim).map(|s| s.state()), Some(StoreState::StoreRemoved));
    run.assert_settled(11);
}

/// What metadata does not list may be the only copy: after older metadata was restored, for example.
#[test]
fn a_drained_store_is_emptied_only_by_its_own_word() {
    let mut run = begun(12, 4, 4);
    let victim = run.ids()[0];
    run.store(victim).replicas.insert(9_999, 8_888);
    run.set(victim, StoreState::StoreDraining);
    run.settle(100);
    assert_eq!(run.store(victim).replicas.len(), 1, "all that metadata knows of has left");
    assert!(!run.state.store(victim).expect("known").emptied);
    let reported = View::new(&run.state, &run.seen, &run.settings, run.now()).held(victim);
    assert_eq!(StoreHolds::of(&run.state, victim, reported), StoreHolds::Replicas(1));
    run.store(victim).replicas.clear();
    run.settle(3);
    assert!(run.state.store(victim).expect("known").emptied);
    // Still known when it is stopped and control has begun anew.
    assert_eq!(StoreHolds::of(&run.state, victim, None), StoreHolds::Nothing);
    run.set(victim, StoreState::StoreUp);
    assert!(!run.state.store(victim).expect("known").emptied, "it may get replicas again");
    assert_eq!(StoreHolds::of(&run.state, victim, None), StoreHolds::Unknown);
}

const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;

/// Control's own clock has no say, nor has that of one store; most stores' clocks alone have none either.
#[test]
fn no_wrong_clock_destroys_a_table_that_can_be_undeleted() {
    let mut run = begun(13, 4, 3);
    let clock_ms = run.now_ms;
    run.apply(Op::DeleteTable(v1::DeleteTable { name: "t".into(), clock_ms, ..Default::default() }));
    let table_id = run.state.deleted_table("t").expect("kept").table_id;
    for id in run.ids() {
        let reports = run.world.reports(id);
        let ahead_ms = if id == run.ids()[0] { YEAR_MS } else { 0 };
        run.seen.note_report(id, run.now_ms, run.settings.disconnected_ms, reports).clock_ms =
            run.now_ms + ahead_ms;
    }
    let ahead = Now { monotonic_ms: run.now_ms, wall_ms: run.now_ms + YEAR_MS };
    let tasks = plan(&run.state, &run.seen, &run.settings, ahead);
    assert!(tasks.iter().all(|t| !matches!(t.action, Action::DestroyReplica { .. } | Action::BeginPurge(_))));
    let purge = |clock_ms| Op::BeginPurge(v1::BeginPurge { table_id, clock_ms, only_closes: false });
    run.try_apply(purge(run.now_ms + YEAR_MS)).expect_err("by the time of metadata it is kept");
    run.apply(Op::UndeleteTable(v1::UndeleteTable { name: "t".into() }));
    run.settle(5);
    assert_eq!(run.state.live_table("t").map(|t| t.state()), Some(TableState::TableReady));
    assert!(run.world.stores.values().any(|s| !s.replicas.is_empty()));
}

#[test]
fn a_deleted_table_goes_when_its_time_is_over_by_metadata_and_by_most_stores() {
    let mut run = begun(14, 4, 3);
    let clock_ms = run.now_ms;
    run.apply(Op::DeleteTable(v1::DeleteTable { name: "t".into(), clock_ms, ..Default::default() }));
    run.world.groups.values_mut().for_each(|g| g.doomed = true);
    run.settle(10);
    assert!(run.world.stores.values().any(|s| !s.replicas.is_empty()));
    run.now_ms += undb_meta::TABLE_RETENTION_MS;
    run.settle(40);
    assert!(run.world.stores.values().all(|s| s.replicas.is_empty()));
    assert_eq!(run.state.tables().count(), 0);
}

/// Until its replicas are there, a shard blocks every restart, and the removal of the dead store too.
#[test]
fn a_store_that_dies_while_a_table_is_made_holds_it_up_for_seconds() {
    let mut run = begun(8, 4, 1);
    run.create_table("later", 4);
    run.round(0);
    let placed =
        run.state.shards().filter(|s| s.bootstrapping).flat_map(|s| &s.shard.as_ref().expect("it").replicas);
    let victim = placed.map(|r| r.store_id).next().expect("placed");
    run.store(victim).up = false;
    run.settle(30);
    assert!(run.state.shards().all(|s| !s.bootstrapping), "long before it counts as down");
    assert_eq!(run.state.live_table("later").map(|t| t.state()), Some(TableState::TableReady));
    run.settle(100);
    run.assert_settled(8);
}

#[test]
fn when_many_stores_die_at_once_their_replicas_are_made_again_late_and_not_never() {
    let mut run = begun(9, 5, 10);
    let dead = BTreeSet::from([run.ids()[3], run.ids()[4]]);
    let lost = |run: &Run, id: &u64| run.stores_of(*id).intersection(&dead).count();
    let one_lost: Vec<u64> = run.shard_ids().into_iter().filter(|id| lost(&run, id) == 1).collect();
    assert!(!one_lost.is_empty());
    dead.iter().for_each(|id| run.store(*id).up = false);
    run.settle(200);
    assert!(one_lost.iter().all(|id| lost(&run, id) == 1), "the fault may be ours");
    run.settle(200);
    assert!(one_lost.iter().all(|id| lost(&run, id) == 0 && run.stores_of(*id).len() == 3));
}

#[test]
fn a_dead_store_is_given_up_in_time_though_control_begins_anew_again_and_again() {
    let mut run = begun(15, 4, 6);
    let victim = run.ids()[0];
    run.store(victim).up = false;
    // Each time for less than the minute after which a store is down.
    for _ in 0..6 {
        run.settle(25);
        run.seen = Observations::following(&run.state, run.now_ms);
    }
    run.settle(200);
    run.assert_settled(15);
    run.store(victim).up = true;
    run.settle(2);
    assert_eq!(run.state.store(victim).expect("known").silent_ms, 0, "it was heard of");
}

/// Its silence is nobody's wall clock, and whoever begins listens himself before he gives a store up.
#[test]
fn neither_a_wrong_clock_nor_an_outage_of_control_makes_a_store_lost_early() {
    let mut run = begun(16, 4, 2);
    let victim = run.ids()[0];
    run.store(victim).up = false;
    run.settle(45);
    assert_eq!(run.state.store(victim).expect("known").silent_ms, 40_000);
    let year_ms: u64 = 365 * 24 * 3600 * 1000;
    let is_lost = |run: &Run| {
        let now = Now { wall_ms: run.now_ms + year_ms, ..run.now() };
        View::new(&run.state, &run.seen, &run.settings, now).lost(victim).is_some()
    };
    // Nobody listens for a year, and then all clocks are another year ahead.
    run.now_ms += year_ms;
    run.seen = Observations::following(&run.state, run.now_ms);
    run.settle(19);
    assert!(!is_lost(&run), "it was listened for for 59 s");
    run.settle(2);
    assert!(is_lost(&run));
}

/// It speaks every second. Whoever takes it for gone in between shows a healthy table as unavailable.
#[test]
fn a_healthy_store_is_fresh_from_one_heartbeat_to_the_next_however_short_the_limits_are() {
    let short = undb_meta::plan::Settings { disconnected_ms: 1, ..Default::default() };
    assert!(short.fresh_ms() > 2_000);
}
