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
fn replicas_move_one_at_a_time_until_an_update_is_finalized_at_any_step() {
    let level = undb_types::Feature::WholeShardMoves.level();
    for seconds in 0..40 {
        let mut moving = Moving::new(1, 3);
        moving.set_level(level - 1);
        moving.send("new", 3);
        for _ in 0..seconds {
            moving.round();
            assert!(moving.run.state.shards().flat_map(|r| &r.shard).all(|shard| shard.replicas.len() <= 4));
        }
        moving.set_level(level);
        arrives_once(&mut moving, &format!("finalized after {seconds} s"));
        assert_eq!(moving.migration().compared_replicas, 3);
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
