//! Moves that copy all replicas of a shard at once and compare them once.

use super::*;

#[test]
fn a_shard_is_compared_once_with_all_its_replicas_and_changes_its_leader_once() {
    let mut moving = Moving::new(1, 3);
    let term = |moving: &Moving| moving.run.world.groups.values().next().expect("one").term;
    let before = term(&moving);
    moving.send("new", 3);
    arrives_once(&mut moving, "undisturbed");
    assert_eq!(moving.comparisons.iter().map(Vec::len).collect::<Vec<_>>(), [6]);
    assert!(term(&moving) <= before + 2, "one transfer for the move, and at most one for balance");
}

#[test]
fn any_one_replica_that_differs_halts_the_move_before_an_old_one_goes() {
    for at in 0..6 {
        let mut moving = Moving::new(1, 3);
        moving
            .run
            .world
            .corrupting
            .insert([&moving.old[..], &[moving.new[0]], &moving.new[2..]].concat()[at]);
        moving.send("new", 3);
        moving.rounds(30);
        assert!(moving.migration().halted.contains("differ"), "replica {at}");
        assert_eq!((moving.replicas_on(&moving.old), moving.replicas_on(&moving.new)), (3, 0));
    }
}

#[test]
fn concurrency_follows_the_stores_unless_it_is_set_and_leaders_take_turns() {
    for (concurrency, expected) in [(0, 9), (3, 3)] {
        let mut moving = Moving::new(24, 3);
        for number in 4..9 {
            let store_id = add_store(&mut moving.run, "new", number, ["b", "c", "a"][(number - 4) % 3]);
            moving.new.push(store_id);
        }
        // The first eight shards have the same leader.
        for (at, group) in moving.run.world.groups.values_mut().enumerate() {
            let leader = group.shard.replicas.iter().find(|r| r.store_id == moving.old[at / 8]);
            (group.leader, group.term) = (leader.expect("on all three").replica_id, group.term + 1);
        }
        moving.send("new", 3);
        moving.pace(v1::MigrationPace { concurrency, ..Default::default() });
        moving.rounds(2);
        let state = &moving.run.state;
        let sent_by = |id: &u64| state.replica_moves().filter(|m| m.from_store_id == *id).count();
        assert_eq!(moving.old.iter().map(sent_by).collect::<Vec<_>>(), [expected / 3; 3]);
        let received: Vec<usize> = moving.new.iter().map(|id| state.replica_count(*id)).collect();
        assert_eq!(received, [expected / 3; 9], "a place on each store is left for repairs");
    }
}

#[test]
fn a_shard_that_fits_on_no_store_of_the_destination_is_split_unless_those_are_full() {
    const GIB: u64 = 1 << 30;
    // Each store keeps 2 GiB free.
    for (free_bytes, is_split) in [(4 * GIB, true), (6 * GIB, false), (2 * GIB + 1, false)] {
        let mut moving = Moving::new(1, 3);
        // Shards of the sled engine are not split automatically, so this is the move back.
        moving.send("new", 3);
        moving.arrive("new", "the first move");
        moving.send("old", 3);
        let run = &mut moving.run;
        for id in moving.old.iter().chain(&moving.new) {
            let mut reports = run.world.reports(*id);
            reports.iter_mut().for_each(|report| report.live_bytes = 3 * GIB);
            let seen = run.seen.note_report(*id, run.now_ms, run.settings.disconnected_ms, reports);
            (seen.stats.capacity_bytes, seen.stats.free_bytes) = (1000 * GIB, free_bytes);
        }
        let tasks = plan(&run.state, &run.seen, &run.settings, run.now());
        let splits = tasks.iter().any(|task| matches!(task.action, Action::OrderReshape { .. }));
        assert_eq!(splits, is_split, "{free_bytes}: {tasks:?}");
    }
}

#[test]
fn a_drain_leaves_a_place_for_repairs() {
    let mut moving = Moving::new(8, 3);
    let spare = add_store(&mut moving.run, "old", 3, "a");
    moving.run.settle(60);
    let before = moving.run.state.replica_count(spare);
    moving.run.set(moving.old[0], v1::StoreState::StoreDraining);
    moving.run.round(0);
    assert_eq!(moving.run.state.replica_count(spare) - before, 3);
}
