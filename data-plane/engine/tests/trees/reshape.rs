//! Splits and merges of shards on every kind of tree, with crashes.

use crate::trees::world::{Case, Failed, THRESHOLD, World, fast_dir, group, log_id, noise, options};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Barrier, mpsc};
use undb_engine::EngineOptions;
use undb_engine::command::{
    Command, EntryHeader, Expiry, Mutation, Op, Outcome, RejectCode, RequestId, decode_outcomes, encode,
};
use undb_engine::shard::{
    AppliedEntry, Change, Payload, Reshape, ScanRequest, Shard, ShardError, ShardOptions, ShardSnapshot,
};
use undb_engine::tree::EngineKind::{self, Lsm, Separated, Sled};
use undb_log::Entry;
use undb_types::KeyRange;
use undb_vfs::{OpKind, SimFs};

const NOW_MS: u64 = 1_000_000;

pub struct Replica<'a> {
    pub world: &'a World,
    pub id: u64,
    pub shard: Shard,
}

pub fn range(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange { start: start.into(), end: end.into() }
}

pub fn key(n: u64) -> String {
    format!("k{n:02}")
}

fn once(seq: u64, mutation: Mutation) -> Command {
    let request = Some(RequestId { client: 7, seq, first_attempt_ms: NOW_MS });
    Command { request, ..Command::write(vec![mutation]) }
}

fn increment(key: &'static str) -> Mutation {
    Mutation::new(key, Op::Increment { by: 1, initial: 0, ttl_ms: 0 })
}

fn timed(key: &'static str) -> Mutation {
    Mutation::new(key, Op::Put { value: "v".into(), kind: 0, expiry: Expiry::TtlMs(5) })
}

impl<'a> Replica<'a> {
    pub fn open(world: &'a World, id: u64, kind: EngineKind) -> Result<Self, Failed> {
        let tree = world.engine.open_tree(group(id), kind, THRESHOLD)?;
        Ok(Replica { world, id, shard: Shard::open(tree, ShardOptions::default())? })
    }

    pub fn index(&self) -> u64 {
        self.shard.applied().log_id.map_or(0, |id| id.index)
    }

    pub fn append(&self, payload: Bytes) -> Result<u64, Failed> {
        let (index, (sender, done)) = (self.index() + 1, mpsc::channel());
        if index > 1 && self.world.log.state(group(self.id)).last.is_none() {
            self.world.purge(self.id, index - 1)?;
        }
        let entry = Entry { id: log_id(index), kind: 0, payload };
        self.world.log.append(group(self.id), vec![entry], Box::new(move |result| drop(sender.send(result))));
        done.recv()??;
        Ok(index)
    }

    pub fn run_at(&self, now_ms: u64, commands: &[Command]) -> Result<Vec<Outcome>, Failed> {
        let payload = encode(EntryHeader { now_ms, ..Default::default() }, commands);
        let index = self.append(payload.clone())?;
        let at = self.world.log.locate(group(self.id), index);
        let answer =
            self.shard.apply(AppliedEntry { id: log_id(index), body: Payload::Commands(payload), at })?;
        Ok(decode_outcomes(&answer)?.outcomes)
    }

    fn run(&self, command: Command) -> Outcome {
        self.run_at(NOW_MS, &[command]).expect("applied").remove(0)
    }

    /// Keys `keys`, with values on both sides of the threshold.
    fn fill(&self, keys: std::ops::Range<u64>, seed: u64) -> Result<(), Failed> {
        let put = |n| Command::write(vec![Mutation::put(key(n), noise(seed + n, 20 + 40 * n as usize))]);
        self.run_at(NOW_MS, &keys.map(put).collect::<Vec<_>>()).map(drop)
    }

    pub fn reshape(&self, from: u64, range: KeyRange, change: Change) -> Result<(), Failed> {
        let index = self.append(Bytes::from_static(b"reshape"))?;
        Ok(self.shard.reshape(log_id(index), &Reshape { from, to: from + 1, range, change })?)
    }

    /// At `k20`; the heir is shard 2.
    fn split(&self, heir: Option<EngineKind>) -> Result<(), Failed> {
        self.reshape(1, range("", "k20"), split_to(self.world, heir)?)
    }

    pub fn install(&self, snapshot: &mut ShardSnapshot) -> Result<(), Failed> {
        let log_id = snapshot.log_id();
        let mut chunks = std::iter::from_fn(|| snapshot.next_chunk(999).expect("read").map(Ok));
        Ok(self.shard.install(log_id, Bytes::new(), &mut chunks)?)
    }

    fn contents(&self) -> BTreeMap<Bytes, (u64, Bytes)> {
        let range = self.shard.shape().map_or(KeyRange::all(), |shape| shape.range.clone());
        let rows = self.shard.scan(&ScanRequest { range, ..Default::default() }, NOW_MS).expect("scan").rows;
        let bytes: usize = rows.iter().map(|row| row.key.len() + row.meta.value_len as usize).sum();
        let (stats, tree) = (self.shard.stats(), self.shard.tree().stats());
        assert_eq!((stats.keys, stats.bytes), (rows.len() as u64, bytes as u64));
        assert_eq!((tree.keys, tree.live_bytes), (stats.keys, stats.bytes));
        rows.into_iter().map(|row| (row.key, (row.meta.version, row.value.expect("value")))).collect()
    }
}

pub fn split_to(world: &World, heir: Option<EngineKind>) -> Result<Change, Failed> {
    let heir = heir.map(|kind| world.engine.open_tree(group(2), kind, THRESHOLD)).transpose()?;
    Ok(Change::Split { end: Bytes::new(), membership: "members".into(), heir })
}

fn version(outcome: Outcome) -> u64 {
    match outcome {
        Outcome::Applied { results } => results[0].version,
        other => panic!("{other:?}"),
    }
}

fn is_refused(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Rejected { code: RejectCode::Reshaped, .. })
}

#[test]
fn after_a_split_each_half_has_its_keys_and_only_those() -> Result<(), Failed> {
    for (kind, heirs) in [(Separated, Separated), (Lsm, Lsm), (Sled, Sled), (Separated, Sled)] {
        let world = World::new();
        let left = Replica::open(&world, 1, kind)?;
        left.fill(0..40, 0)?;
        let mut before = left.contents();
        left.split(Some(heirs))?;
        let theirs = before.split_off(&b"k20"[..]);
        let check = |world: &World| -> Result<(), Failed> {
            assert_eq!(Replica::open(world, 1, kind)?.contents(), before);
            assert_eq!(Replica::open(world, 2, heirs)?.contents(), theirs);
            world.check();
            Ok(())
        };
        check(&world)?;
        assert!(matches!(left.shard.get(&["k30".into()], NOW_MS, false), Err(ShardError::Reshaped)));
        assert!(matches!(left.shard.scan(&ScanRequest::default(), NOW_MS), Err(ShardError::Reshaped)));
        assert!(is_refused(left.run(Command::write(vec![Mutation::put("k30", "late")]))));
        let to_the_end = Mutation::new("k10", Op::DeleteRange { end: Bytes::new() });
        assert!(is_refused(left.run(Command::write(vec![to_the_end]))));
        world.engine.flush_all()?;
        drop(left);
        check(&world.reopen(options()))?;
    }
    Ok(())
}

#[test]
fn a_split_copies_neither_values_nor_their_entries() -> Result<(), Failed> {
    let world = World::new();
    let left = Replica::open(&world, 1, Separated)?;
    let put = |n| Command::write(vec![Mutation::put(format!("k{n:05}"), noise(n, 100))]);
    for from in (19_000..21_000).step_by(500) {
        left.run_at(NOW_MS, &(from..from + 500).map(put).collect::<Vec<_>>())?;
    }
    world.engine.flush_all()?;
    left.split(Some(Separated))?;
    assert_eq!(Replica::open(&world, 2, Separated)?.shard.stats().keys, 1000);
    let stats = world.engine.stats();
    assert!(stats.memtable_bytes < 1000 && stats.data_bytes == 0, "{stats:?}");
    Ok(())
}

#[test]
fn an_expected_split_reads_no_entries_and_writes_go_on_while_they_are_counted() -> Result<(), Failed> {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), EngineOptions { block_cache_bytes: 0, ..options() });
    let left = Replica::open(&world, 1, Lsm)?;
    left.fill(0..300, 0)?;
    world.engine.flush_all()?;
    let (reads, first_read) = (Arc::new(AtomicU64::new(0)), Arc::new(Barrier::new(2)));
    let watched = (Arc::clone(&reads), Arc::clone(&first_read));
    fs.watch(move |kind, _| {
        if kind == OpKind::Read && watched.0.fetch_add(1, Relaxed) == 0 {
            watched.1.wait();
            watched.1.wait();
        }
    });
    let tree = Arc::clone(left.shard.tree());
    let pass = std::thread::spawn(move || tree.expect_split(Some(&"k20".into())));
    first_read.wait();
    left.run(Command::write(vec![Mutation::put("k10", "short"), timed("k99"), increment("n")]));
    first_read.wait();
    pass.join().expect("no panic")?;
    let ahead = reads.load(Relaxed);
    left.shard.tree().expect_split(Some(&"k20".into()))?;
    left.split(Some(Lsm))?;
    let later = reads.load(Relaxed) - ahead;
    assert!(later * 4 < ahead, "{ahead} reads ahead, {later} later");
    assert_eq!(Replica::open(&world, 2, Lsm)?.shard.stats().timed_keys, 1);
    world.check();
    Ok(())
}

#[test]
fn the_counts_of_a_split_are_exact_whatever_has_happened_since_it_was_expected() -> Result<(), Failed> {
    for (at, heir, installs) in [
        ("k20", Some(Separated), false),
        ("k20", None, false),
        ("k10", Some(Separated), false),
        ("k20", Some(Separated), true),
    ] {
        let (_case, world) = (Case(format!("{at}, {heir:?}, {installs}")), World::new());
        let left = Replica::open(&world, 1, Separated)?;
        left.fill(5..90, 0)?;
        left.shard.tree().expect_split(Some(&at.into()))?;
        for n in 0..40 {
            left.fill(15..35, n)?;
            left.fill(n..n + 1, 0)?;
        }
        left.run(Command::write(vec![Mutation::new("k18", Op::DeleteRange { end: "k23".into() })]));
        assert!(world.settle(1, left.shard.tree().as_ref()) > 0, "nothing was moved");
        if installs {
            left.install(&mut left.shard.snapshot()?)?;
        }
        left.split(heir)?;
        assert_eq!(left.contents().len(), 18);
        world.check();
        world.engine.flush_all()?;
        drop(left);
        world.reopen(options()).check();
    }
    Ok(())
}

#[test]
fn an_heir_keeps_its_keys_when_its_parent_goes_and_its_log_is_collected() -> Result<(), Failed> {
    let world = World::new();
    let left = Replica::open(&world, 1, Separated)?;
    // What the heir gets lies scattered among garbage.
    for n in 20..40 {
        left.fill(0..20, n)?;
        left.fill(n..n + 1, 0)?;
    }
    left.split(Some(Separated))?;
    let theirs = Replica::open(&world, 2, Separated)?.contents();
    world.engine.flush_all()?;
    world.purge(1, left.index())?;
    drop(left);
    world.engine.drop_tree(group(1))?;
    let other = Replica::open(&world, 3, Separated)?;
    (0..3).try_for_each(|seed| other.fill(0..40, seed))?;
    assert!(world.settle(3, other.shard.tree().as_ref()) > 0, "nothing was moved");
    drop(other);
    let world = world.reopen(options());
    assert_eq!(Replica::open(&world, 2, Separated)?.contents(), theirs);
    world.check();
    Ok(())
}

#[test]
fn what_an_heir_has_inherited_is_collected_without_a_pass_over_its_keys() -> Result<(), Failed> {
    let world = World::new();
    let left = Replica::open(&world, 1, Separated)?;
    for n in 20..40 {
        let small = |m| Command::write(vec![Mutation::put(format!("x{n}-{m}"), "")]);
        left.run_at(NOW_MS, &(0..300).map(small).collect::<Vec<_>>())?;
        left.fill(0..20, n)?;
        left.fill(n..n + 1, 0)?;
    }
    left.split(Some(Separated))?;
    world.engine.flush_all()?;
    world.purge(1, left.index())?;
    let report = world.engine.gc_step(NOW_MS)?;
    assert!(report.moved_values > 0 && report.scanned_keys == 0, "{report:?}");
    world.check();
    Ok(())
}

#[test]
fn collection_asks_one_heir_for_each_key_and_reads_no_counts_of_other_trees() -> Result<(), Failed> {
    const HEIRS: u64 = 10;
    const KEYS: u64 = 40 + 20 * 300;
    for (is_parent_dropped, other_trees) in [(false, 0), (true, 0), (false, 520)] {
        let world = World::new();
        let parent = Replica::open(&world, 1, Separated)?;
        for n in 20..40 {
            let small = |m| Command::write(vec![Mutation::put(format!("{}-{m}", key(n)), "")]);
            parent.run_at(NOW_MS, &(0..300).map(small).collect::<Vec<_>>())?;
            parent.fill(0..20, n)?;
            parent.fill(n..n + 1, 0)?;
        }
        let (tree, applied) = (parent.shard.tree(), parent.shard.tree().applied());
        for nth in (0..HEIRS).rev() {
            tree.split(undb_engine::tree::Split {
                at: &key(20 + 2 * nth).into(),
                heir: Some(&*world.tree(2 + nth, Separated)),
                system: &mut std::iter::empty(),
                applied: &|_, _| (applied.clone(), applied.clone()),
            })?;
        }
        (0..other_trees).for_each(|n| drop(world.tree(100 + n, Separated)));
        world.engine.flush_all()?;
        world.purge(1, parent.index())?;
        drop(parent);
        if is_parent_dropped {
            world.engine.drop_tree(group(1))?;
        }
        let world = world.reopen(options());
        let before = world.engine.stats().count_reads;
        let report = world.engine.gc_step(NOW_MS)?;
        assert!(report.moved_values > 0 && report.scanned_keys == 0, "{report:?}");
        assert!((report.moved_values..=KEYS).contains(&report.asked_keys), "{report:?}");
        if other_trees > 0 {
            assert!(world.engine.stats().count_reads - before <= report.moved_values, "{report:?}");
        }
        world.check();
    }
    Ok(())
}

#[test]
fn a_snapshot_from_before_a_split_has_both_halves_also_when_the_heir_is_dropped() -> Result<(), Failed> {
    let world = World::new();
    let left = Replica::open(&world, 1, Separated)?;
    left.fill(0..40, 0)?;
    let before = left.contents();
    left.shard.flush()?;
    left.split(Some(Separated))?;
    let mut snapshot = left.shard.snapshot()?;
    world.engine.drop_tree(group(2))?;
    world.engine.flush_all()?;
    let copy = Replica::open(&world, 3, Lsm)?;
    copy.install(&mut snapshot)?;
    assert_eq!(copy.contents(), before);
    // It was no member then, so it has no heir.
    copy.split(None)?;
    assert_eq!(copy.contents(), left.contents());
    world.check();
    Ok(())
}

#[test]
fn versions_request_ids_and_expiries_go_on_in_the_heir() -> Result<(), Failed> {
    let world = World::new();
    let left = Replica::open(&world, 1, Separated)?;
    left.run(Command::write(vec![timed("k10"), timed("k31")]));
    let first = left.run(once(1, increment("k30")));
    left.split(Some(Separated))?;
    assert!(is_refused(left.run(once(2, increment("k30")))));
    let right = Replica::open(&world, 2, Separated)?;
    assert_eq!(right.run(once(1, increment("k30"))), first);
    assert!(version(right.run(once(2, increment("k30")))) > version(first));
    assert_eq!(right.contents()[&b"k30"[..]].1, "2");
    for half in [&left, &right] {
        assert_eq!(half.shard.stats().timed_keys, 1);
        let swept = half.run_at(NOW_MS + 10, &[Command::sweep()])?;
        assert_eq!(swept, [Outcome::Swept { removed: 1, more: false }]);
        assert!(!half.shard.sweep_due(NOW_MS + 10)?);
    }
    Ok(())
}

#[test]
fn a_merge_brings_the_keys_back_and_neither_a_version_nor_a_write() -> Result<(), Failed> {
    for kind in [Separated, Sled] {
        let world = World::new();
        let left = Replica::open(&world, 1, kind)?;
        left.fill(0..40, 0)?;
        left.split(Some(kind))?;
        let right = Replica::open(&world, 2, kind)?;
        (0..9).try_for_each(|seed| right.fill(25..30, seed))?;
        let last = version(right.run(once(1, increment("n"))));
        let mut both = left.contents();
        both.extend(right.contents());
        assert_eq!(right.shard.export(2, u64::MAX)?, None, "it is not frozen");
        right.reshape(2, range("k20", ""), Change::Freeze)?;
        assert!(is_refused(right.run(once(2, increment("n")))));
        assert!(matches!(right.shard.get(&["n".into()], NOW_MS, false), Err(ShardError::Reshaped)));
        assert_eq!(right.shard.export(3, 100)?, None, "it is too large");
        let export = right.shard.export(3, u64::MAX)?.expect("frozen");
        left.reshape(2, KeyRange::all(), Change::Merge { export })?;
        assert_eq!(left.contents(), both);
        assert!(matches!(left.run(once(1, increment("n"))), Outcome::TooOld { .. }));
        assert!(version(left.run(Command::write(vec![increment("n")]))) > last);
        let merged = left.contents();
        drop(right);
        world.engine.drop_tree(group(2))?;
        assert_eq!(left.contents(), merged);
        world.check();
    }
    Ok(())
}

#[test]
fn an_expiry_that_ended_while_its_key_was_away_is_not_inherited() -> Result<(), Failed> {
    let world = World::new();
    let left = Replica::open(&world, 1, Lsm)?;
    left.fill(0..40, 0)?;
    left.run(Command::write(vec![timed("k10"), timed("k30"), timed("k31")]));
    left.split(Some(Lsm))?;
    let right = Replica::open(&world, 2, Lsm)?;
    right.fill(30..31, 0)?;
    right.reshape(2, range("k20", ""), Change::Freeze)?;
    let export = right.shard.export(3, u64::MAX)?.expect("frozen");
    left.reshape(2, KeyRange::all(), Change::Merge { export })?;
    let heir = Some(world.tree(3, Lsm));
    left.reshape(3, range("", "k20"), Change::Split { end: Bytes::new(), membership: Bytes::new(), heir })?;
    assert_eq!([&left, &Replica::open(&world, 3, Lsm)?].map(|half| half.shard.stats().timed_keys), [1, 1]);
    Ok(())
}

/// tikv#6460: a slow replica took the first attempt of a merge for the second.
#[test]
fn what_was_meant_for_an_earlier_version_does_nothing() -> Result<(), Failed> {
    let world = World::new();
    let shard = Replica::open(&world, 1, Separated)?;
    shard.fill(0..40, 0)?;
    let before = shard.contents();
    shard.reshape(1, KeyRange::all(), Change::Freeze)?;
    shard.reshape(2, KeyRange::all(), Change::Settle)?;
    shard.reshape(1, KeyRange::all(), Change::Freeze)?;
    shard.split(Some(Separated))?;
    assert_eq!((shard.contents(), shard.index()), (before, 5));
    assert_eq!(Replica::open(&world, 2, Separated)?.index(), 0);
    Ok(())
}

#[test]
fn the_middle_is_by_bytes_and_never_inside_a_hash_key() -> Result<(), Failed> {
    let world = World::new();
    let shard = Replica::open(&world, 1, Separated)?;
    shard.fill(0..40, 0)?;
    let middle = |len: usize| {
        shard
            .shard
            .middle(|key| Some(key.slice(..len)), |_, right| Bytes::copy_from_slice(right))
            .expect("read")
    };
    assert_eq!((middle(3), middle(2), middle(1)), (Some("k28".into()), Some("k3".into()), None));

    let shard = Replica::open(&world, 2, Separated)?;
    shard.fill(0..42, 0)?;
    let shortest = |left: &[u8], right: &[u8]| {
        undb_types::shortest_separator(undb_types::Partitioning::Range, left, right)
    };
    assert_eq!(shard.shard.middle(|key| Some(key.clone()), shortest).expect("read"), Some("k3".into()));
    Ok(())
}

/// Returns what was there before the split, once that is durable.
fn script(
    world: &World,
    kind: EngineKind,
    before: &mut Option<BTreeMap<Bytes, (u64, Bytes)>>,
) -> Result<(), Failed> {
    let left = Replica::open(world, 1, kind)?;
    left.fill(10..30, 0)?;
    left.run_at(NOW_MS, &[once(1, increment("k35"))])?;
    let contents = left.contents();
    left.shard.flush()?;
    *before = Some(contents);
    left.split(Some(kind))?;
    world.engine.flush_all()?;
    *before = before.take().map(|mut before| before.split_off(&b"k20"[..]));
    drop(left);
    world.engine.drop_tree(group(1))?;
    Ok(world.engine.flush_all()?)
}

#[test]
fn a_split_and_the_end_of_its_parent_survive_a_crash_at_every_operation() -> Result<(), Failed> {
    for (kind, stride) in [(Separated, 1), (Sled, 7)] {
        for n in (0..).step_by(stride) {
            let (_case, dir) = (Case(format!("{kind:?}, operation {n}")), fast_dir());
            let (fs, mut before) = (SimFs::new(dir.path()), None);
            fs.crash_at(n);
            let opened = World::open(Arc::new(fs.clone()), dir.path(), options());
            let outcome = opened.and_then(|world| script(&world, kind, &mut before));
            let has_crashed = fs.crashed();
            fs.crash(n);
            let (_, world) = World::simulated(dir.path(), options());
            if let Some(before) = before {
                let mut found = BTreeMap::new();
                if before.contains_key(&b"k10"[..]) {
                    // As Raft would: entry 3 comes again.
                    let left = Replica::open(&world, 1, kind)?;
                    let change = split_to(&world, Some(kind))?;
                    left.shard
                        .reshape(log_id(3), &Reshape { from: 1, to: 2, range: range("", "k20"), change })?;
                    found = left.contents();
                }
                let right = Replica::open(&world, 2, kind)?;
                found.extend(right.contents());
                assert_eq!((found, right.shard.stats().clients), (before, 1));
            }
            world.check();
            if !has_crashed {
                outcome?;
                break;
            }
        }
    }
    Ok(())
}
