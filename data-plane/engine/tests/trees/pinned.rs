//! Pinned shards on real trees. The protocol of snapshots is tested in `src/transaction/tests`.

use crate::trees::compression::compact;
use crate::trees::reshape::{Replica, key, range, split_to};
use crate::trees::transactions::{part, prepare};
use crate::trees::world::{Case, Failed, World, group, noise, options};
use bytes::Bytes;
use rand::SeedableRng;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BTreeSet};
use undb_engine::command::{Command, Commit, Expiry, Mutation, NewExpiry, Op, Outcome};
use undb_engine::shard::{PinError, PinnedShard, ScanRequest};
use undb_engine::tree::EngineKind::{Lsm, Separated, Sled};
use undb_engine::tree::Row;
use undb_engine::{EngineOptions, FullCompaction};
use undb_types::KeyRange;

const NOW_MS: u64 = 1_800_000_000_000;
const KEYS: u64 = 90;

/// No cache can hide that a file is gone.
fn uncached_world() -> World {
    World::with(EngineOptions { value_cache_bytes: 0, ..options() })
}

/// Writes each key in an entry of its own. Every fourth value is small enough to be stored in the index.
fn fill(replica: &Replica, keys: impl Iterator<Item = u64>, seed: u64) -> Result<(), Failed> {
    for n in keys {
        let value = noise(seed * 1000 + n, if n.is_multiple_of(4) { 20 } else { 2000 });
        replica.run_at(NOW_MS, &[Command::write(vec![Mutation::put(key(n), value)])])?;
    }
    Ok(())
}

fn settle(replica: &Replica) -> u64 {
    replica.world.settle(replica.id, replica.shard.tree().as_ref())
}

/// Reads all pages as a client does, and returns their rows in ascending order.
fn read_pages(pinned: &PinnedShard, mut request: ScanRequest) -> Result<Vec<Row>, Failed> {
    let mut rows = Vec::new();
    loop {
        let page = pinned.scan(&request)?;
        assert!(page.rows.len() <= request.bounds().0 && page.locked.is_none() && !page.needs_tick);
        rows.extend(page.rows);
        match page.next {
            Some(next) if request.reverse => request.range.end = next,
            Some(next) => request.range.start = next,
            None => break,
        }
    }
    if request.reverse {
        rows.reverse();
    }
    Ok(rows)
}

fn get_every_key(pinned: &PinnedShard) -> Result<Vec<Row>, Failed> {
    let keys: Vec<Bytes> = (0..KEYS).map(|n| key(n).into()).collect();
    Ok(pinned.get_where(&keys, |_| true)?.into_iter().flatten().collect())
}

/// A pinned shard without locks, and the rows that an ordinary scan returned at its moment.
struct Moment {
    pinned: PinnedShard,
    rows: Vec<Row>,
}

impl Moment {
    fn of(replica: &Replica) -> Result<Self, Failed> {
        let range = replica.shard.shape().map_or(KeyRange::all(), |shape| shape.range.clone());
        let rows = replica.shard.scan(&ScanRequest { range, ..Default::default() }, NOW_MS)?.rows;
        assert!(!rows.is_empty());
        Ok(Self { pinned: replica.shard.pin().expect("pinned").resolve(|_| None).expect("a view"), rows })
    }

    fn assert_unchanged(&self, after: &str) -> Result<(), Failed> {
        for reverse in [false, true] {
            let rows = read_pages(&self.pinned, ScanRequest { reverse, limit: 25, ..Default::default() })?;
            assert!(rows == self.rows, "a scan differs after {after}; reverse: {reverse}");
        }
        assert!(get_every_key(&self.pinned)? == self.rows, "a get differs after {after}");
        Ok(())
    }
}

#[test]
fn a_pinned_shard_keeps_its_records_whatever_becomes_of_its_tree() -> Result<(), Failed> {
    for kind in [Separated, Lsm] {
        let (_case, world) = (Case(format!("{kind:?}")), uncached_world());
        let replica = Replica::open(&world, 1, kind)?;
        fill(&replica, 0..KEYS - 10, 1)?;
        let mut moments = vec![Moment::of(&replica)?];
        let check =
            |moments: &[Moment], after: &str| moments.iter().try_for_each(|m| m.assert_unchanged(after));

        for seed in 2..4 {
            fill(&replica, (0..KEYS).filter(|n| !n.is_multiple_of(3)), seed)?;
        }
        let removal = Mutation::new("k10", Op::DeleteRange { end: "k15".into() });
        replica.run_at(NOW_MS, &[Command::write(vec![removal])])?;
        check(&moments, "overwrites")?;
        settle(&replica);
        check(&moments, "garbage collection")?;
        assert!(world.engine.retained_bytes() > 0);

        moments.push(Moment::of(&replica)?);
        fill(&replica, 0..KEYS, 4)?;
        assert_eq!(compact(&world.engine)?, FullCompaction::Done);
        settle(&replica);
        check(&moments, "a compaction")?;

        moments.push(Moment::of(&replica)?);
        replica.reshape(1, range("", "k20"), split_to(&world, Some(kind))?)?;
        moments.push(Moment::of(&replica)?);
        fill(&replica, 0..20, 5)?;
        world.engine.drop_tree(group(2))?;
        settle(&replica);
        check(&moments, "a split")?;

        replica.install(&mut replica.shard.snapshot()?)?;
        moments.push(Moment::of(&replica)?);
        fill(&replica, 0..20, 6)?;
        settle(&replica);
        check(&moments, "an install")?;

        drop(replica);
        world.engine.drop_tree(group(1))?;
        world.collect();
        compact(&world.engine)?;
        check(&moments, "the removal of the tree")?;

        drop(moments);
        world.collect();
        assert_eq!((world.engine.retained_bytes(), world.engine.stats().data_bytes), (0, 0));
        world.check();
    }
    Ok(())
}

#[test]
fn a_pin_retains_only_the_files_that_existed() -> Result<(), Failed> {
    let world = uncached_world();
    let segments = || -> BTreeSet<u64> { world.log.segments().iter().map(|segment| segment.id).collect() };
    let replica = Replica::open(&world, 1, Separated)?;
    fill(&replica, 0..KEYS, 1)?;
    let moment = Moment::of(&replica)?;
    // The collector knows a file to be later than the pin only if one of its steps lies between them.
    settle(&replica);
    let existing = segments();

    fill(&replica, 0..KEYS, 2)?;
    let later = &segments() - &existing;
    assert!(later.len() > 1, "{later:?}");
    for seed in 3..7 {
        fill(&replica, 0..KEYS, seed)?;
        settle(&replica);
        let old = world.log.segments().into_iter().filter(|segment| existing.contains(&segment.id));
        let (retained, bound) =
            (world.engine.retained_bytes(), old.map(|segment| segment.bytes).sum::<u64>());
        assert!((1..=bound).contains(&retained), "{retained} of {bound} bytes");
    }
    assert!(later.is_disjoint(&segments()), "{later:?} of {:?}", segments());
    moment.assert_unchanged("the deletion of later files")?;

    drop(moment);
    settle(&replica);
    assert!(world.engine.retained_bytes() == 0 && existing.is_disjoint(&segments()));
    world.check();
    Ok(())
}

/// What a key holds before the transactions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stored {
    Nothing,
    Small,
    Large,
    Expired,
}

/// What a prepared transaction does to a key.
#[derive(Clone, Copy)]
enum Locked {
    Not,
    Put,
    Delete,
    SetExpiry,
    UncommittedPut,
}

/// The version, expiry and value of each live record.
type Records = BTreeMap<Bytes, (u64, u64, Bytes)>;

/// Gives one key each combination of a record and a lock, in a random order. Returns the pinned shard, and what it must show.
fn pin_with_locks(replica: &Replica, seed: u64) -> Result<(PinnedShard, Records), Failed> {
    const PREPARED_MS: u64 = NOW_MS + 10;
    let locks = [Locked::Not, Locked::Put, Locked::Delete, Locked::SetExpiry, Locked::UncommittedPut];
    let records = [Stored::Nothing, Stored::Small, Stored::Large, Stored::Expired];
    let mut cases: Vec<_> = records.into_iter().flat_map(|stored| locks.map(|lock| (stored, lock))).collect();
    cases.shuffle(&mut rand::rngs::StdRng::seed_from_u64(seed));
    let old_value =
        |n: u64, stored: Stored| Bytes::from(noise(n, if stored == Stored::Small { 10 } else { 200 }));
    let new_value = |n: u64| Bytes::from(noise(100 + n, 100));

    let (mut plain, mut committed, mut uncommitted) = (Vec::new(), Vec::new(), Vec::new());
    for (n, (stored, lock)) in (0..).zip(cases.iter().copied()) {
        let expiry = if stored == Stored::Expired { Expiry::TtlMs(5) } else { Expiry::Never };
        if stored != Stored::Nothing {
            plain.push(Mutation::new(key(n), Op::Put { value: old_value(n, stored), kind: 0, expiry }));
        }
        match lock {
            Locked::Not => {}
            Locked::Put => committed.push(Mutation::put(key(n), new_value(n))),
            Locked::Delete => committed.push(Mutation::new(key(n), Op::Delete)),
            Locked::SetExpiry => committed.push(Mutation::new(key(n), Op::SetExpiry(NewExpiry::TtlMs(500)))),
            Locked::UncommittedPut => uncommitted.push(Mutation::put(key(n), new_value(n))),
        }
    }
    let Outcome::Applied { results } = replica.run_at(NOW_MS, &[Command::write(plain)])?.remove(0) else {
        panic!("not written");
    };
    let prepares = [prepare(1, part(Vec::new(), committed)), prepare(2, part(Vec::new(), uncommitted))];
    let outcomes = replica.run_at(PREPARED_MS, &prepares)?;
    let [Outcome::Prepared { receipt, .. }, Outcome::Prepared { .. }] = outcomes[..] else {
        panic!("{outcomes:?}");
    };
    let commit = Commit { stamp: receipt + 1000, receipt };

    let mut model = Records::new();
    for (n, (stored, lock)) in (0..).zip(cases) {
        let old = matches!(stored, Stored::Small | Stored::Large).then(|| old_value(n, stored));
        let record = match lock {
            Locked::Not | Locked::UncommittedPut => old.map(|value| (results[0].version, 0, value)),
            Locked::Put => Some((commit.stamp, 0, new_value(n))),
            Locked::Delete => None,
            Locked::SetExpiry => old.map(|value| (commit.stamp, PREPARED_MS + 500, value)),
        };
        model.extend(record.map(|record| (Bytes::from(key(n)), record)));
    }
    let pin = replica.shard.pin().expect("pinned");
    Ok((pin.resolve(|lock| (lock.attempt.nonce == 1).then_some(commit)).expect("a view"), model))
}

fn assert_shows(rows: Vec<Row>, model: &Records, request: &ScanRequest) {
    let found: Vec<_> =
        rows.into_iter().map(|row| (row.key, row.meta.version, row.meta.expire_at_ms, row.value)).collect();
    let mut expected = Vec::new();
    for (key, (version, expire_at_ms, value)) in model.iter().filter(|(key, _)| request.range.contains(key)) {
        expected.push((key.clone(), *version, *expire_at_ms, (!request.keys_only).then(|| value.clone())));
    }
    assert_eq!(found, expected, "{request:?}");
}

#[test]
fn the_pages_of_a_pinned_scan_have_the_writes_of_committed_locks_and_no_others() -> Result<(), Failed> {
    let world = World::new();
    for (seed, kind) in (1..).zip([Separated, Lsm, Separated, Lsm]) {
        let _case = Case(format!("seed {seed}"));
        let (pinned, model) = pin_with_locks(&Replica::open(&world, seed, kind)?, seed)?;
        assert_shows(get_every_key(&pinned)?, &model, &ScanRequest::default());
        for keys in [range("", ""), range("k03", "k14"), range("k07", "k08"), range("k09", "k09")] {
            for (limit, bytes_max) in [(0, 0), (1, 0), (3, 0), (0, 1), (4, 250)] {
                for (reverse, keys_only) in [(false, false), (true, false), (false, true), (true, true)] {
                    let range = keys.clone();
                    let request =
                        ScanRequest { range, reverse, limit, bytes_max, keys_only, stops_at_limit: false };
                    assert_shows(read_pages(&pinned, request.clone())?, &model, &request);
                }
            }
        }
    }
    Ok(())
}

#[test]
fn sled_keeps_no_view_but_can_be_held_as_a_home() -> Result<(), Failed> {
    let world = World::new();
    let replica = Replica::open(&world, 1, Sled)?;
    fill(&replica, 0..2, 1)?;
    let pin = replica.shard.pin().expect("pinned");
    assert!(!pin.has_view() && replica.shard.is_still_at(&pin));
    fill(&replica, 0..1, 2)?;
    assert!(!replica.shard.is_still_at(&pin));
    assert!(matches!(pin.resolve(|_| None), Err(PinError::Unsupported)));
    Ok(())
}
