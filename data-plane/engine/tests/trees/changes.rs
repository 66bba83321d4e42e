//! The change stream of tracked shards: tombstones, the history in memory, scans, and the floor.

use crate::golden::golden;
use crate::trees::reshape::{Replica, key, range};
use crate::trees::world::{Case, Failed, THRESHOLD, World, fast_dir, group, log_id, noise, options};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_engine::command::{Command, Condition, Expiry, Mutation, NewExpiry, Op, Outcome};
use undb_engine::shard::{
    AppliedEntry, Change, Feed, HistoryBudget, Load, Payload, ScanRequest, Shape, Shard, ShardError,
    ShardOptions, TrackingOrder, check_export,
};
use undb_engine::tree::EngineKind::{self, Lsm, Separated, Sled};
use undb_engine::tree::entry::{Entry, Place};
use undb_engine::tree::{Presence, RecordMeta, Row};
use undb_types::{KeyRange, Partitioning, Positions, encode_key};
use undb_vfs::SimFs;

const NOW_MS: u64 = 1_800_000_000_000;
const RETENTION_MS: u64 = 1000;

fn budget(bytes: u64) -> Arc<HistoryBudget> {
    let budget = Arc::<HistoryBudget>::default();
    budget.set_limit(bytes);
    budget
}

fn open<'a>(
    world: &'a World,
    id: u64,
    kind: EngineKind,
    budget: &Arc<HistoryBudget>,
) -> Result<Replica<'a>, Failed> {
    let tree = world.engine.open_tree(group(id), kind, THRESHOLD)?;
    Ok(Replica { world, id, shard: Shard::open_with_history(tree, ShardOptions::default(), budget.clone())? })
}

fn track(replica: &Replica, retention_ms: u64, now_ms: u64) -> Result<(), Failed> {
    let id = log_id(replica.append(Bytes::from_static(b"options"))?);
    let body = Payload::Options(Bytes::new(), TrackingOrder { retention_ms, now_ms, ..Default::default() });
    Ok(replica.shard.apply_unanswered(AppliedEntry { id, body, at: None })?)
}

fn tracked(world: &World, id: u64, history_bytes: u64) -> Result<Replica<'_>, Failed> {
    let replica = open(world, id, Separated, &budget(history_bytes))?;
    track(&replica, RETENTION_MS, NOW_MS)?;
    Ok(replica)
}

/// Returns the shard's clock afterwards.
fn write(replica: &Replica, after_ms: u64, mutation: Mutation) -> Result<u64, Failed> {
    replica.run_at(NOW_MS + after_ms, &[Command::write(vec![mutation])])?;
    Ok(clock(replica))
}

fn clock(replica: &Replica) -> u64 {
    replica.shard.tracking().map_or(0, |tracking| tracking.clock)
}

fn delete(key: &'static str) -> Mutation {
    Mutation::new(key, Op::Delete)
}

fn timed(key: &'static str) -> Mutation {
    Mutation::new(key, Op::Put { value: "v".into(), kind: 3, expiry: Expiry::TtlMs(5) })
}

/// Returns the keys and their states that a reader gets from `position` on.
fn read_from(replica: &Replica, position: u64) -> Result<Vec<(Bytes, Presence)>, ShardError> {
    let range = replica.shard.shape().map_or(KeyRange::all(), |shape| shape.range.clone());
    let (mut feed, mut rows) = (replica.shard.feed(Positions::new(range, position))?, Vec::new());
    loop {
        let followed = replica.shard.follow(&mut feed, 1 << 20);
        rows.extend(followed.rows);
        if !followed.is_behind && !followed.has_more {
            return Ok(rows.into_iter().map(|row| (row.key, row.meta.presence)).collect());
        }
        rows.extend(replica.shard.catch_up(&mut feed, Partitioning::Range, 1 << 20)?);
    }
}

fn is_expired<T>(result: Result<T, ShardError>) -> bool {
    matches!(result, Err(ShardError::CursorExpired { .. }))
}

fn random_command(rng: &mut StdRng, keys: std::ops::Range<u64>) -> Command {
    let n = rng.random_range(keys.clone());
    let (value, ttl_ms) = (noise(rng.random(), rng.random_range(0..200)).into(), rng.random_range(1..300));
    let op = match rng.random_range(0..14) {
        0..4 => Op::Put { value, kind: 0, expiry: Expiry::Keep },
        4..6 => Op::Put { value, kind: 1, expiry: Expiry::TtlMs(ttl_ms) },
        6 => Op::Put { value, kind: 0, expiry: Expiry::AtMs(1) },
        7..9 => Op::Delete,
        9 => Op::Increment { by: 1, initial: 0, ttl_ms: 0 },
        10 => Op::SetExpiry(NewExpiry::TtlMs(ttl_ms)),
        11 => Op::DeleteRange { end: key((n + 4).min(keys.end)).into() },
        _ => return Command::sweep(),
    };
    let condition = [Some(Condition::Absent), Some(Condition::Present), Some(Condition::Version(0))];
    let condition = condition.get(rng.random_range(0..10)).cloned().flatten();
    Command::write(vec![Mutation { condition, ..Mutation::new(key(n), op) }])
}

#[test]
fn tombstones_change_no_outcome_and_no_read() -> Result<(), Failed> {
    let (world, mut rng) = (World::new(), StdRng::seed_from_u64(1));
    let (plain, tracked) = (open(&world, 1, Separated, &budget(0))?, tracked(&world, 2, 0)?);
    let visible = |replica: &Replica, now_ms| -> Result<_, Failed> {
        let strip = |rows: Vec<Row>| rows.into_iter().map(|row| (row.key, row.value, row.meta.expire_at_ms));
        let keys: Vec<Bytes> = (0..12).map(|n| key(n).into()).collect();
        let mut rows = replica.shard.scan(&ScanRequest::default(), now_ms)?.rows;
        rows.extend(replica.shard.get(&keys, now_ms, false)?.rows.into_iter().flatten());
        rows.extend(replica.shard.view(&KeyRange::all(), now_ms)?.next_page(1 << 20)?.unwrap_or_default());
        Ok((strip(rows).collect::<Vec<_>>(), replica.shard.slice(&KeyRange::all())?.sum(1 << 20)?.records))
    };
    for step in 0..400 {
        let (command, now_ms) = ([random_command(&mut rng, 0..12)], NOW_MS + step * 20);
        let [expected, found] = [&plain, &tracked].map(|replica| {
            match replica.run_at(now_ms, &command).expect("applied").remove(0) {
                Outcome::Applied { results } => {
                    format!("{:?}", (results[0].existed, results[0].number, results[0].version > 0))
                }
                Outcome::ConditionFailed { current, .. } => format!("failed: {}", current.is_some()),
                other => format!("{other:?}"),
            }
        });
        assert_eq!(found, expected, "step {step}: {command:?}");
        assert_eq!(visible(&tracked, now_ms)?, visible(&plain, now_ms)?, "step {step}");
    }
    assert_eq!(plain.shard.applied().state[0], 1, "an untracked shard keeps its format");
    Ok(())
}

/// Every state that each key has had, as found by looking at the trees after each entry.
#[derive(Default)]
struct Truth(BTreeMap<Bytes, Vec<Row>>);

impl Truth {
    fn observe(&mut self, replica: &Replica) -> Result<(), Failed> {
        for row in replica.shard.tree().scan(&KeyRange::all(), false, false)? {
            let row = row?;
            let states = self.0.entry(row.key.clone()).or_default();
            if states.last() != Some(&row) {
                assert!(
                    states.last().is_none_or(|last| last.meta.position() < row.meta.position()),
                    "{row:?}"
                );
                states.push(row);
            }
        }
        Ok(())
    }
}

struct Reader {
    positions: Positions,
    feeds: BTreeMap<u64, Feed>,
    copy: BTreeMap<Bytes, Option<Bytes>>,
    /// The rows that were followed, the rows that were scanned, and the cursors that expired.
    counts: [usize; 3],
}

impl Reader {
    /// Takes one step on one shard, and returns true if it has caught up there.
    fn step(&mut self, replica: &Replica, truth: &Truth) -> bool {
        let range = replica.shard.shape().map_or(KeyRange::all(), |shape| shape.range.clone());
        let new = || replica.shard.feed(self.positions.within(&range).expect("keys")).expect("a feed");
        let mut feed = self.feeds.remove(&replica.id).unwrap_or_else(new);
        let followed = replica.shard.follow(&mut feed, 1000);
        self.take(followed.rows, &feed, truth, false);
        if followed.has_ended {
            // Another feed may take over some of these keys, so the rest is read now.
            self.feeds.extend(followed.has_more.then_some((replica.id, feed)));
            return followed.has_more && self.step(replica, truth);
        }
        match replica.shard.catch_up(&mut feed, Partitioning::Range, 500) {
            Ok(rows) => self.take(rows, &feed, truth, true),
            Err(ShardError::CursorExpired { floor }) => {
                assert!(feed.positions().spans().any(|(_, position)| (1..floor).contains(&position)));
                self.counts[2] += 1;
                (self.positions, self.feeds, self.copy) =
                    (Positions::new(KeyRange::all(), 0), BTreeMap::new(), BTreeMap::new());
                return false;
            }
            Err(error) => panic!("{error}"),
        }
        self.feeds.insert(replica.id, feed);
        !followed.has_more && !followed.is_behind
    }

    /// The rows must be exactly the states between the old and the new positions, or the last of them after a scan.
    fn take(&mut self, rows: Vec<Row>, feed: &Feed, truth: &Truth, is_scan: bool) {
        for (key, states) in &truth.0 {
            let (before, after) =
                (self.positions.get(key).expect("a position"), feed.positions().get(key).unwrap_or(0));
            let between =
                states.iter().filter(|row| before < row.meta.position() && row.meta.position() <= after);
            let mut expected: Vec<_> = between.map(|row| row.meta).collect();
            let found: Vec<_> = rows.iter().filter(|row| row.key == key).map(|row| row.meta).collect();
            if is_scan {
                let may_be_gone = before == 0 && found.is_empty();
                expected =
                    expected.pop().filter(|last| !(may_be_gone && last.is_tombstone())).into_iter().collect();
            }
            assert_eq!(found, expected, "{key:?} from {before} to {after}, scanned: {is_scan}");
        }
        self.counts[usize::from(is_scan)] += rows.len();
        for row in rows {
            match row.meta.is_tombstone() {
                true => drop(self.copy.remove(&row.key)),
                false if row.value.is_none() => assert!(self.copy.contains_key(&row.key)),
                false => drop(self.copy.insert(row.key, row.value)),
            }
        }
        feed.positions().spans().for_each(|(range, position)| self.positions.set(&range, position));
    }
}

/// Splits one shard into a new one with this id, or merges two.
fn reshape<'a>(
    shards: &mut Vec<Replica<'a>>,
    id: u64,
    kind: EngineKind,
    budget: &Arc<HistoryBudget>,
) -> Result<(), Failed> {
    let version = |replica: &Replica| replica.shard.shape().map_or(1, |shape| shape.version);
    let world = shards[0].world;
    if let Some(right) = (shards.len() == 2).then(|| shards.remove(1)) {
        right.reshape(version(&right), range("k20", ""), Change::Freeze)?;
        let export = right.shard.export(version(&right), 1 << 20)?.ok_or("frozen")?;
        check_export(&export, &range("k20", ""))?;
        return shards[0].reshape(version(&shards[0]), KeyRange::all(), Change::Merge { export });
    }
    let heir = Some(world.engine.open_tree(group(id), kind, THRESHOLD)?);
    let split = Change::Split { end: Bytes::new(), membership: Bytes::new(), heir };
    shards[0].reshape(version(&shards[0]), range("", "k20"), split)?;
    shards.push(open(world, id, kind, budget)?);
    Ok(())
}

#[test]
fn a_reader_gets_every_change_or_the_latest_state_across_splits_merges_and_moves() -> Result<(), Failed> {
    let mut counts = [0; 3];
    for (seed, kind, history_bytes) in
        [(1, Separated, 1 << 20), (2, Separated, 4000), (3, Lsm, 0), (4, Sled, 8000)]
    {
        let _case = Case(format!("seed {seed}"));
        let (world, budget, mut rng) = (World::new(), budget(history_bytes), StdRng::seed_from_u64(seed));
        let (mut shards, mut truth) = (vec![open(&world, 1, kind, &budget)?], Truth::default());
        write(&shards[0], 0, Mutation::put("k07", "written before tracking"))?;
        track(&shards[0], RETENTION_MS, NOW_MS)?;
        let (positions, feeds, copy) = (Positions::new(KeyRange::all(), 0), BTreeMap::new(), BTreeMap::new());
        let mut reader = Reader { positions, feeds, copy, counts };
        truth.observe(&shards[0])?;
        for step in 2..500 {
            let at = rng.random_range(0..shards.len());
            let keys = if shards.len() == 1 { 0..40 } else { 20 * at as u64..20 * at as u64 + 20 };
            // The clocks of successive leaders differ.
            let now_ms = NOW_MS + step * 10 + rng.random_range(0..100);
            let is_reading = step % 250 < 100 || step % 250 > 230;
            match rng.random_range(0..100) {
                0..3 => {
                    reshape(&mut shards, step, kind, &budget)?;
                    if is_reading {
                        reader.step(&shards[0], &truth);
                    } else {
                        reader.feeds.clear();
                    }
                    reader.feeds.retain(|id, _| *id == shards[0].id);
                }
                3 => {
                    let moved = open(&world, step, kind, &budget)?;
                    shards[at].shard.flush()?;
                    moved.install(&mut shards[at].shard.snapshot()?)?;
                    reader.feeds.remove(&std::mem::replace(&mut shards[at], moved).id);
                }
                _ => drop(shards[at].run_at(now_ms, &[random_command(&mut rng, keys)])?),
            }
            shards.iter().try_for_each(|shard| truth.observe(shard))?;
            if is_reading && rng.random_bool(0.6) {
                reader.step(&shards[rng.random_range(0..shards.len())], &truth);
            }
            assert!(budget.used() <= history_bytes);
        }
        while !shards.iter().all(|shard| reader.step(shard, &truth)) {}
        let live = truth.0.values().flat_map(|states| states.last()).filter(|row| !row.meta.is_tombstone());
        assert_eq!(reader.copy, live.map(|row| (row.key.clone(), row.value.clone())).collect());
        counts = reader.counts;
        drop(shards);
        assert_eq!(budget.used(), 0);
    }
    assert!(counts[0] > 100 && counts[1] > 100 && counts[2] > 0, "{counts:?}");
    Ok(())
}

/// A watch at the point of compaction once missed a delete in etcd (etcd-io/etcd#19179).
#[test]
fn a_cursor_at_the_floor_gets_every_delete_and_one_below_it_expires() -> Result<(), Failed> {
    let world = World::new();
    let replica = tracked(&world, 1, 0)?;
    write(&replica, 0, Mutation::put("a", "1"))?;
    write(&replica, 0, Mutation::put("b", "1"))?;
    let floor = write(&replica, 1, delete("a"))?;
    let last = write(&replica, 500, delete("b"))?;
    assert_eq!(read_from(&replica, floor - 1)?.len(), 2);
    replica.run_at(NOW_MS + 1 + RETENTION_MS, &[Command::sweep()])?;
    assert!(is_expired(read_from(&replica, floor - 1)));
    for position in [0, floor, floor + 1] {
        assert_eq!(read_from(&replica, position)?, [("b".into(), Presence::Deleted)]);
    }
    assert_eq!(read_from(&replica, last)?, []);
    assert!(
        is_expired(read_from(&replica, clock(&replica) + 1)),
        "a cursor from the future has seen lost writes"
    );
    Ok(())
}

#[test]
fn cursors_expire_whenever_changes_may_have_gone_unrecorded() -> Result<(), Failed> {
    let world = World::new();
    let replica = tracked(&world, 1, 1 << 20)?;
    let before = write(&replica, 1, Mutation::put("a", "1"))?;
    track(&replica, 2 * RETENTION_MS, NOW_MS + 2)?;
    assert_eq!(read_from(&replica, before)?, [], "another retention loses nothing");

    track(&replica, 0, 0)?;
    write(&replica, 3, delete("a"))?;
    assert_eq!(replica.shard.stats().keys, 0, "no tombstone is written");
    assert!(matches!(read_from(&replica, before), Err(ShardError::NotTracked)));
    write(&replica, 4, Mutation::put("b", "1"))?;
    assert!(replica.shard.tree().meta(b"b")?.ok_or("a record")?.version > before, "versions never go back");
    track(&replica, RETENTION_MS, NOW_MS + 5)?;
    assert!(is_expired(read_from(&replica, before)));

    let (before, right) = (clock(&replica), open(&world, 2, Separated, &budget(0))?);
    right.reshape(1, range("k20", ""), Change::Freeze)?;
    replica.reshape(
        1,
        KeyRange::all(),
        Change::Merge { export: right.shard.export(2, 1 << 20)?.ok_or("frozen")? },
    )?;
    assert!(is_expired(read_from(&replica, before)), "the neighbour was not tracked yet");

    let (before, shape) = (clock(&replica), Shape::clone(&*replica.shard.shape().ok_or("a shape")?));
    let id = log_id(replica.append(Bytes::from_static(b"recovery"))?);
    replica.shard.recover(id, Bytes::new(), &shape, &shape, NOW_MS + 100)?;
    assert!(is_expired(read_from(&replica, before)), "a forced recovery may have lost writes");
    assert_eq!(read_from(&replica, 0)?, [("b".into(), Presence::Live)]);
    Ok(())
}

#[test]
fn a_bulk_load_replaces_tombstones_once_the_shard_no_longer_records_its_changes() -> Result<(), Failed> {
    let world = World::new();
    let replica = tracked(&world, 1, 0)?;
    let is_loaded = || -> Result<bool, Failed> {
        let is_empty = replica.shard.is_empty_for_load()?;
        let id = log_id(replica.shard.applied().log_id.map_or(1, |id| id.index + 1));
        let load = Load { now_ms: NOW_MS, keys: 1, bytes: 1, timed_keys: 0 };
        let entry = Entry { meta: RecordMeta::default(), place: Place::Inline(Bytes::new()) };
        let rows = &mut std::iter::once(Ok((Bytes::from_static(b"c"), entry)));
        assert_eq!(replica.shard.load(id, load, rows)?, is_empty);
        Ok(is_empty)
    };
    write(&replica, 0, Mutation::put("a", "v"))?;
    write(&replica, 0, delete("a"))?;
    assert!(!is_loaded()?, "a reader may need the tombstone");
    track(&replica, 0, NOW_MS)?;
    write(&replica, 0, Mutation::put("b", "v"))?;
    assert!(!is_loaded()?, "a record follows the tombstone");
    write(&replica, 0, delete("b"))?;
    assert_eq!(replica.shard.stats().keys, 1);
    replica.append("load".into())?;
    assert!(is_loaded()?);
    let tree = replica.shard.tree();
    assert!(tree.meta(b"a")?.is_none() && tree.meta(b"c")?.is_some());
    assert!(tree.scan_system(b"x", None, 1)?.is_empty(), "the expiry index keeps no tombstone");
    Ok(())
}

#[test]
fn a_bulk_load_ends_the_feed_and_is_scanned_in_slices_of_whole_hash_keys() -> Result<(), Failed> {
    let world = World::new();
    let replica = tracked(&world, 1, 1 << 20)?;
    let mut feed = replica.shard.feed(Positions::new(KeyRange::all(), clock(&replica)))?;
    let keys: Vec<Bytes> = (0..9).map(|n| encode_key(Partitioning::Range, &[1 + n / 3], &[n])).collect();
    let row = |key: &Bytes| {
        Ok((key.clone(), Entry { meta: RecordMeta::default(), place: Place::Inline(Bytes::new()) }))
    };
    let load = Load { now_ms: NOW_MS, keys: 9, bytes: 36, timed_keys: 0 };
    assert!(replica.shard.load(log_id(replica.append("load".into())?), load, &mut keys.iter().map(row))?);
    assert!(replica.shard.follow(&mut feed, 1 << 20).has_ended);
    let mut feed = replica.shard.feed(feed.positions().clone())?;
    for expected in keys.chunks(3) {
        let rows = replica.shard.catch_up(&mut feed, Partitioning::Range, 100)?;
        assert_eq!(rows.into_iter().map(|row| row.key).collect::<Vec<_>>(), expected);
        // Finished slices stay finished when the reader starts again (cockroachdb/cockroach#135294).
        feed = replica.shard.feed(feed.positions().clone())?;
    }
    assert!(!replica.shard.follow(&mut feed, 1 << 20).is_behind);
    Ok(())
}

#[test]
fn a_catch_up_reports_the_unchanged_keys_that_it_skipped() -> Result<(), Failed> {
    let world = World::new();
    let replica = tracked(&world, 1, 0)?;
    for key in ["a", "b", "c"] {
        write(&replica, 0, Mutation::put(key, "old"))?;
    }
    let start = clock(&replica);
    write(&replica, 0, Mutation::put("b", "new"))?;
    let mut feed = replica.shard.feed(Positions::new(KeyRange::all(), start))?;
    assert_eq!(replica.shard.catch_up(&mut feed, Partitioning::Range, 1 << 20)?.len(), 1);
    assert_eq!(feed.skipped_bytes(), 2 * 32);
    assert!(replica.shard.catch_up(&mut feed, Partitioning::Range, 1 << 20)?.is_empty());
    assert_eq!(feed.skipped_bytes(), 0);
    Ok(())
}

#[test]
fn a_busy_shard_leaves_a_quiet_one_its_history_until_that_is_old() -> Result<(), Failed> {
    let (world, budget) = (World::new(), budget(20_000));
    let [busy, quiet] = [open(&world, 1, Separated, &budget)?, open(&world, 2, Separated, &budget)?];
    [&busy, &quiet].into_iter().try_for_each(|replica| track(replica, RETENTION_MS, NOW_MS))?;
    let start = clock(&quiet);
    for n in 0..60 {
        write(&busy, n, Mutation::put("k", noise(n, 1000)))?;
        if n % 20 == 0 {
            write(&quiet, n, Mutation::put("k", "v"))?;
        }
    }
    assert_eq!((read_from(&busy, start)?.len(), read_from(&quiet, start)?.len()), (1, 3));
    [&busy, &quiet].iter().for_each(|replica| replica.shard.trim_history(NOW_MS + 11 * 60_000));
    assert_eq!((budget.used(), read_from(&quiet, start)?.len()), (0, 1));
    Ok(())
}

#[test]
fn a_delete_range_continues_after_a_long_run_of_tombstones() -> Result<(), Failed> {
    let world = World::with(undb_engine::EngineOptions::default());
    let replica = tracked(&world, 1, 0)?;
    let row = |n: u32| {
        let presence = if n < 64_005 { Presence::Deleted } else { Presence::Live };
        let meta = RecordMeta { presence, ..Default::default() };
        Ok((Bytes::copy_from_slice(&n.to_be_bytes()), Entry { meta, place: Place::Inline(Bytes::new()) }))
    };
    let load = Load { now_ms: NOW_MS, keys: 64_010, bytes: 4 * 64_010, timed_keys: 0 };
    replica.shard.load(log_id(replica.append("load".into())?), load, &mut (0..64_010).map(row))?;
    let (mut next, mut removed) = (Some(Bytes::new()), Vec::new());
    while let Some(start) = next {
        let command = Command::write(vec![Mutation::new(start, Op::DeleteRange { end: Bytes::new() })]);
        let Outcome::Applied { mut results } = replica.run_at(NOW_MS, &[command])?.remove(0) else {
            panic!("refused")
        };
        removed.push(results[0].number);
        next = results.remove(0).next;
    }
    assert_eq!(removed, [0, 5]);
    Ok(())
}

/// Applies the steps that a shard lacks, and flushes after each.
fn script(replica: &Replica) -> Result<(), Failed> {
    for step in replica.index()..7 {
        if replica.index() < replica.world.log.state(group(1)).last.map_or(0, |last| last.index) {
            let (sender, done) = std::sync::mpsc::channel();
            let applied = replica.shard.applied().log_id;
            replica.world.log.truncate_after(
                group(1),
                applied,
                Box::new(move |result| drop(sender.send(result))),
            );
            done.recv()??;
        }
        match step {
            0 => drop(write(replica, 0, Mutation::put("k21", noise(1, 100)))?),
            1 => track(replica, RETENTION_MS, NOW_MS)?,
            2 => drop(write(replica, 1, timed("k22"))?),
            3 => drop(write(replica, 2, delete("k21"))?),
            4 => drop(replica.run_at(NOW_MS + 500, &[Command::sweep()])?),
            5 => drop(write(replica, 600, Mutation::put("k23", "v"))?),
            _ => drop(replica.run_at(NOW_MS + 1100, &[Command::sweep()])?),
        }
        replica.shard.flush()?;
    }
    Ok(())
}

#[test]
fn tombstones_and_the_floor_survive_a_crash_at_every_operation() -> Result<(), Failed> {
    for n in 0.. {
        let (_case, dir) = (Case(format!("operation {n}")), fast_dir());
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let opened = World::open(Arc::new(fs.clone()), dir.path(), options());
        let outcome = opened.and_then(|world| script(&open(&world, 1, Separated, &budget(0))?));
        let has_crashed = fs.crashed();
        fs.crash(n);
        let (_, world) = World::simulated(dir.path(), options());
        let replica = open(&world, 1, Separated, &budget(0))?;
        script(&replica)?;
        let floor = undb_types::first_stamp_at(NOW_MS + 2);
        assert_eq!(
            read_from(&replica, floor)?,
            [("k22".into(), Presence::Expired), ("k23".into(), Presence::Live)]
        );
        assert!(is_expired(read_from(&replica, floor - 1)));
        if !has_crashed {
            return outcome;
        }
    }
    Ok(())
}

#[test]
fn the_formats_of_tracked_shards_are_stable() -> Result<(), Failed> {
    let world = World::new();
    let replica = open(&world, 1, Separated, &budget(0))?;
    script(&replica)?;
    write(&replica, 1200, delete("k23"))?;
    write(&replica, 1200, Mutation::put("k24", "value"))?;
    replica.reshape(1, range("k20", ""), Change::Freeze)?;
    replica.shard.flush()?;
    let rows: Vec<Row> =
        replica.shard.tree().scan(&KeyRange::all(), false, false)?.collect::<Result<_, _>>()?;
    assert_eq!(
        rows.iter().map(|row| row.meta.presence).collect::<Vec<_>>(),
        [Presence::Expired, Presence::Deleted, Presence::Live]
    );
    assert!(rows[0].meta.version < rows[0].meta.position(), "an expiry keeps the version");
    for (row, name) in rows.iter().zip(["expired", "deleted"]) {
        let entry = Entry { meta: row.meta, place: Place::Inline(Bytes::new()) };
        assert_eq!(Entry::decode(&golden(&format!("tombstone-{name}.hex"), &entry.encode().into()))?, entry);
    }
    check_export(
        &golden("export-v2.hex", &replica.shard.export(2, 1 << 20)?.ok_or("frozen")?),
        &range("k20", ""),
    )?;

    let (mut snapshot, copy) = (replica.shard.snapshot()?, open(&world, 2, Lsm, &budget(0))?);
    let chunks: Vec<Bytes> = std::iter::from_fn(|| snapshot.next_chunk(1 << 20).expect("read")).collect();
    golden("snapshot-tracked.hex", &chunks.concat().into());
    copy.shard.install(snapshot.log_id(), Bytes::new(), &mut chunks.into_iter().map(Ok))?;
    assert_eq!(copy.shard.tracking(), replica.shard.tracking());
    assert_eq!(copy.shard.tree().scan(&KeyRange::all(), false, false)?.collect::<Result<Vec<_>, _>>()?, rows);
    Ok(())
}

#[test]
fn a_change_that_stands_for_several_commands_says_so() -> Result<(), Failed> {
    let world = World::new();
    let replica = tracked(&world, 1, 1 << 20)?;
    let mut feed = replica.shard.feed(Positions::new(KeyRange::all(), clock(&replica)))?;
    let add = |key| Mutation::new(key, Op::Increment { by: 1, initial: 0, ttl_ms: 0 });
    let merged = Mutation { is_merged: true, ..Mutation::put("merged", "v") };
    let commands = [add("twice"), add("once"), add("twice"), merged, Mutation::put("plain", "v")];
    replica.run_at(NOW_MS + 1, &commands.map(|mutation| Command::write(vec![mutation])))?;
    write(&replica, 2, add("twice"))?;
    let followed = replica.shard.follow(&mut feed, 1 << 20);
    let skipping: Vec<_> = followed.skipping.iter().map(|at| followed.rows[*at].key.clone()).collect();
    assert_eq!((followed.rows.len(), skipping), (5, vec![Bytes::from("twice"), Bytes::from("merged")]));
    Ok(())
}
