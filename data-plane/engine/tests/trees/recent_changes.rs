//! The list of recent changes, by which marked reads are checked. Whatever it does not know exactly, it refuses.

use crate::trees::reshape::{Replica, range, split_to};
use crate::trees::world::{Failed, World};
use bytes::Bytes;
use std::ops::Range;
use undb_engine::command::{Command, Mutation, Op, Outcome};
use undb_engine::shard::new_mark;
use undb_engine::tree::EngineKind::{self, Separated, Sled};

const NOW_MS: u64 = 1_800_000_000_000;
const KEYS: usize = 5000;

fn key(n: usize) -> Bytes {
    format!("k{n:04}").into()
}

fn write(replica: &Replica, mutations: Vec<Mutation>) {
    let outcomes = replica.run_at(NOW_MS, &[Command::write(mutations)]).expect("applied");
    assert!(matches!(outcomes[..], [Outcome::Applied { .. }]), "{outcomes:?}");
}

/// Takes a mark, and then writes some keys in one entry.
fn mark_and_put(replica: &Replica, keys: Range<usize>) -> u64 {
    let mark = new_mark();
    write(replica, keys.map(|n| Mutation::put(key(n), "v")).collect());
    mark
}

/// Returns the keys that have changed since a mark, unless the mark is refused.
fn changed(replica: &Replica, mark: u64) -> Option<Vec<usize>> {
    let changed = replica.shard.changed_since(mark)?;
    Some((0..KEYS).filter(|n| changed.contains(&key(*n))).collect())
}

fn exactly(keys: Range<usize>) -> Option<Vec<usize>> {
    Some(keys.collect())
}

/// Opens a shard that has begun its term, and has had a marked read.
fn listing_shard(world: &World, kind: EngineKind) -> Result<Replica<'_>, Failed> {
    let replica = Replica::open(world, 1, kind)?;
    let mark = mark_and_put(&replica, 0..1);
    assert_eq!(changed(&replica, mark), None);
    Ok(replica)
}

#[test]
fn a_full_list_refuses_the_marks_whose_changes_it_has_dropped() -> Result<(), Failed> {
    let world = World::new();
    let replica = listing_shard(&world, Separated)?;
    let marks = [0, 1000, 2000, 3000].map(|first| mark_and_put(&replica, first..first + 1000));
    assert_eq!(changed(&replica, marks[0]), exactly(0..4000));
    mark_and_put(&replica, 4000..KEYS);
    let expected = [None, exactly(1000..KEYS), exactly(2000..KEYS), exactly(3000..KEYS)];
    assert_eq!(marks.map(|mark| changed(&replica, mark)), expected);

    let mark = mark_and_put(&replica, 0..KEYS);
    assert_eq!(changed(&replica, mark), None, "one entry has more keys than the list");
    let mark = new_mark();
    write(&replica, vec![Mutation::put(vec![b'x'; 2000], "v")]);
    assert_eq!(changed(&replica, mark), None, "the key is too long for the list");
    let mark = mark_and_put(&replica, 7..9);
    assert_eq!(changed(&replica, mark), exactly(7..9));
    Ok(())
}

#[test]
fn old_changes_become_refusals_and_an_idle_shard_accepts_old_marks() -> Result<(), Failed> {
    for kind in [Separated, Sled] {
        let world = World::new();
        let replica = listing_shard(&world, kind)?;
        let first = mark_and_put(&replica, 1..2);
        replica.shard.age_recent_changes();
        let second = mark_and_put(&replica, 2..3);
        assert_eq!([first, second].map(|mark| changed(&replica, mark)), [exactly(1..3), exactly(2..3)]);
        replica.shard.age_recent_changes();
        assert_eq!([first, second].map(|mark| changed(&replica, mark)), [None, exactly(2..3)]);

        let idle = new_mark();
        (0..10).for_each(|_| replica.shard.age_recent_changes());
        assert_eq!([second, idle].map(|mark| changed(&replica, mark)), [None, Some(Vec::new())]);

        // Without marked reads, the shard stops listing its changes.
        (0..10).for_each(|_| replica.shard.age_recent_changes());
        let unlisted = mark_and_put(&replica, 3..4);
        assert_eq!([idle, unlisted].map(|mark| changed(&replica, mark)), [None, None]);
    }
    Ok(())
}

#[test]
fn a_shard_keeps_its_changes_for_a_cache_for_a_minute() -> Result<(), Failed> {
    let world = World::new();
    let replica = listing_shard(&world, Separated)?;
    let age = |seconds| (0..seconds).for_each(|_| replica.shard.age_recent_changes());
    let (mark, unknown) = replica.shard.outdated_since(0);
    assert_eq!(unknown, None);
    age(30);
    mark_and_put(&replica, 1..3);
    age(30);
    let (next, keys) = replica.shard.outdated_since(mark);
    assert_eq!(keys, Some(vec![key(1), key(2)]));
    mark_and_put(&replica, 3..4);
    age(62);
    assert_eq!(replica.shard.outdated_since(next).1, None);
    Ok(())
}

#[test]
fn a_range_delete_is_listed_and_no_mark_outlives_a_split_an_install_or_a_restart() -> Result<(), Failed> {
    let world = World::new();
    let replica = listing_shard(&world, Separated)?;
    mark_and_put(&replica, 0..10);
    let mark = new_mark();
    write(&replica, vec![Mutation::new(key(3), Op::DeleteRange { end: key(6) })]);
    assert_eq!(changed(&replica, mark), exactly(3..6));
    let keys = replica.shard.changed_since(mark).expect("listed");
    let ranges = [range("", "k0003"), range("", "k0004"), range("k0005", ""), range("k00050", "")];
    assert_eq!(ranges.map(|range| keys.has_any_in(&range)), [false, true, true, false]);
    assert_eq!([0, u64::MAX].map(|mark| changed(&replica, mark)), [None, None]);

    let mark = new_mark();
    replica.reshape(1, range("", "k0008"), split_to(&world, Some(Separated))?)?;
    assert_eq!([changed(&replica, mark), changed(&Replica::open(&world, 2, Separated)?, mark)], [None, None]);

    replica.shard.flush()?;
    let mark = new_mark();
    replica.install(&mut replica.shard.snapshot()?)?;
    assert_eq!(changed(&replica, mark), None);

    let mark = new_mark();
    assert_eq!(changed(&replica, mark), Some(Vec::new()));
    drop(replica);
    assert_eq!(changed(&Replica::open(&world, 1, Separated)?, mark), None);
    Ok(())
}
