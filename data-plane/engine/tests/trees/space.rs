//! What a store takes of its disk, and what it costs to keep it so. Entries are real commands here, as a store writes them.

use crate::trees::world::*;
use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_engine::command::{self, Command, EntryHeader, Mutation};
use undb_engine::gc::Throttle;
use undb_engine::shard::{AppliedEntry, Payload, ScanRequest, Shard, ShardOptions};
use undb_engine::tree::{EngineKind, Item, Origin};
use undb_engine::{EngineOptions, GcReport};
use undb_log::Entry;
use undb_types::KeyRange;
use undb_vfs::{Fault, SimFs};

pub const VALUE_BYTES: usize = 2000;

/// One shard, and what it should hold.
pub struct Store {
    pub shard: Shard,
    pub model: Model,
    pub world: World,
}

impl Store {
    pub fn new(world: World) -> Store {
        let shard = Shard::open(world.tree(1, EngineKind::Separated), ShardOptions::default()).expect("open");
        Store { shard, model: Model::new(), world }
    }

    /// One entry for each three keys.
    pub fn put(&mut self, keys: impl IntoIterator<Item = u64>) {
        for keys in keys.into_iter().collect::<Vec<_>>().chunks(3) {
            let version = self.shard.applied().log_id.map_or(0, |id| id.index);
            self.commit(
                keys.iter()
                    .map(|n| change(&format!("k{n:05}"), noise(version << 20 | n, VALUE_BYTES)))
                    .collect(),
            );
        }
    }

    pub fn commit(&mut self, changes: Vec<Change>) {
        let put = |(key, value): Change| Command::write(vec![Mutation::put(key, value.expect("a put"))]);
        let commands: Vec<_> = changes.iter().cloned().map(put).collect();
        let index = self.run(1, &commands);
        step_model(&mut self.model, index, &changes);
    }

    /// Applies one entry without waiting for the log, as when others make the quorum. Returns its index.
    pub fn run(&self, now_ms: u64, commands: &[Command]) -> u64 {
        let id = log_id(self.shard.applied().log_id.map_or(1, |id| id.index + 1));
        let payload = command::encode(EntryHeader { now_ms, ..Default::default() }, commands);
        self.world.log.append(
            group(1),
            vec![Entry { id, kind: 1, payload: payload.clone() }],
            Box::new(drop),
        );
        let at = self.world.log.locate(group(1), id.index);
        self.shard.apply(AppliedEntry { id, body: Payload::Commands(payload), at }).expect("apply");
        id.index
    }

    /// All upkeep there is; the report of the last step, with the sums of all.
    pub fn settle(&self, now_ms: u64) -> GcReport {
        self.shard.flush().expect("flush");
        self.world.purge_to_durable(1, &**self.shard.tree()).expect("purge");
        let (mut moved_bytes, mut scanned_keys) = (0, 0);
        loop {
            while self.world.engine.maintain().expect("maintain") {}
            let report = self.world.engine.gc_step(now_ms).expect("gc");
            moved_bytes += report.moved_bytes;
            scanned_keys += report.scanned_keys;
            if !report.has_more() {
                return GcReport { moved_bytes, scanned_keys, ..report };
            }
        }
    }

    /// As somebody sees it who looks at the directory.
    pub fn amplification(&self) -> f64 {
        bytes_below(&self.world.root) as f64 / self.shard.stats().bytes as f64
    }

    pub fn check(&self) {
        assert_holds(&**self.shard.tree(), &self.model);
        self.world.check();
    }
}

#[test]
fn log_tail_index_and_spare_files_together_stay_below_the_cap() {
    let (mut store, mut rng) = (Store::new(World::new()), rand::rngs::StdRng::seed_from_u64(1));
    store.put(0..2000);
    let (mut peak, mut spare_bytes) = (0f64, 0);
    for round in 0..80 {
        store.put((0..30).map(|_| rng.random_range(0..2000)));
        store.settle(round);
        peak = peak.max(store.amplification());
        spare_bytes += store.world.log.spare_bytes();
    }
    assert!((1.5..1.6).contains(&peak), "space amplification peaked at {peak}");
    assert!(spare_bytes > 0);
    store.check();
}

#[test]
fn cold_values_that_are_written_apart_are_not_copied_out_of_the_log() {
    let [together, apart] = [u64::MAX, 1].map(|cold_bytes_min| {
        let (dir, log) = (fast_dir(), undb_log::LogOptions { cold_bytes_min, ..log_options() });
        let world = World::open_with(Arc::new(undb_vfs::OsFs::default()), dir.path(), options(), log);
        let (mut store, mut moved_bytes) = (Store::new(world.expect("open")), 0);
        store.world.engine.keep_cold_apart();
        store.put(0..600);
        for round in 0..30 {
            // Three writes in four go to three keys; the others are written once.
            (0..16).flat_map(|n| [0, 1, 2, 3 + 16 * round + n]).for_each(|key| store.put([key]));
            moved_bytes += store.settle(0).moved_bytes;
        }
        store.check();
        moved_bytes
    });
    assert!(apart < together / 4, "{apart} bytes were moved, and {together} without cold segments");
}

#[test]
fn a_job_reads_its_victims_and_not_the_keys_of_the_whole_tree() {
    // A low cap: beside all the small values, which live too, the garbage is little.
    let mut store = Store::new(World::with(EngineOptions { space_amplification_max: 1.4, ..options() }));
    for part in 0..40 {
        store.commit((0..250).map(|n| change(&format!("small {part} {n}"), "v")).collect());
    }
    store.put(0..90);
    // First out of the log, then out of the data files that this made.
    for kept_every in [3, 9] {
        store.put((0..90).filter(|n| n % kept_every != 0));
        let before = store.shard.tree().live_by_segment().expect("counts");
        let report = store.settle(1);
        assert!(report.moved_bytes > 0 && report.scanned_keys == 0, "{report:?}");
        let after = store.shard.tree().live_by_segment().expect("counts");
        let origin = if kept_every == 3 { Origin::Log } else { Origin::Data };
        assert!(
            before.keys().any(|file| file.origin == origin && !after.contains_key(file)),
            "{before:?} {after:?}"
        );
    }
    store.check();
}

#[test]
fn one_scan_of_the_index_serves_several_jobs_whatever_is_overwritten_between_them() {
    let mut store = Store::new(World::with(EngineOptions { relocate_bytes_max: 64 << 10, ..options() }));
    store.put(0..300);
    store.put((0..300).filter(|n| n % 3 != 0));
    store.put((0..300).filter(|n| n % 3 != 0));
    store.shard.flush().expect("flush");
    store.world.purge_to_durable(1, &**store.shard.tree()).expect("purge");
    store.world.engine.set_free_bytes(100_000);
    let scans = [0, 1, 2].map(|job| {
        let report = store.world.engine.gc_step(1).expect("gc");
        assert!(report.moved_values > 0 && report.outdated_values == 0, "{report:?}");
        store.put((0..300).filter(|n| n % 60 == 3 * job));
        report.scanned_keys
    });
    assert_eq!(scans, [300, 0, 0]);
    store.check();
}

#[test]
fn garbage_that_a_busy_store_keeps_goes_when_it_is_idle_or_its_disk_nearly_full() {
    for is_idle in [true, false] {
        let mut store = Store::new(World::new());
        store.put(0..1000);
        store.put((0..1000).filter(|n| n % 5 < 2));
        assert_eq!(store.settle(0).moved_bytes, 0);
        if !is_idle {
            store.world.engine.set_free_bytes(100_000);
        }
        assert!(store.settle(if is_idle { 3_600_000 } else { 1 }).moved_bytes > 0);
        assert!(store.amplification() < 1.3, "{}", store.amplification());
        assert_eq!(store.world.log.spare_bytes(), 0);
        store.check();
    }
}

#[test]
fn the_space_that_is_reported_is_that_on_the_disk_after_installs_and_drops_rocksdb_10296() {
    let mut store = Store::new(World::new());
    store.put(0..1500);
    let (other, snapshot) = (
        store.world.tree(2, EngineKind::Separated),
        store.shard.tree().flushed_snapshot().expect("snapshot"),
    );
    for _ in 0..2 {
        let rows = snapshot.rows(None).expect("rows").take(100);
        other.install(snapshot.applied(), &mut rows.map(|row| row.map(Item::Row))).expect("install");
    }
    drop(snapshot);
    store.world.engine.drop_tree(group(2)).expect("drop");
    store.put((0..1500).step_by(3));
    let reported = store.settle(1).space_amplification;
    assert_eq!(store.world.engine.stats().data_bytes, 0);
    let found = bytes_below(&store.world.root.join("log")) as f64 / store.shard.stats().bytes as f64;
    assert!((reported / found - 1.0).abs() < 0.02, "{reported} reported, {found} found");
}

#[test]
fn a_scan_reads_neighbours_together_and_a_bad_sector_costs_the_values_on_it() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let mut store = Store::new(World::open(Arc::new(fs.clone()), dir.path(), options()).expect("open"));
    store.put(0..30);
    // A snapshot's values lie in a data file, in the order of their keys.
    let (tree, snapshot) = (store.shard.tree(), store.shard.tree().flushed_snapshot().expect("snapshot"));
    tree.install(snapshot.applied(), &mut snapshot.rows(None).expect("rows").map(|row| row.map(Item::Row)))
        .expect("install");
    let page =
        |limit| store.shard.scan(&ScanRequest { range: KeyRange::all(), limit, ..Default::default() }, 0);
    page(1).expect("the file is open now");
    // A second read would fail.
    fs.inject(Fault::unreadable().on(".data").skip(1));
    assert_eq!(page(20).expect("scan").next, Some(Bytes::from("k00020")));
    assert!(page(20).is_err());
    fs.heal();
    fs.spoil(&dir.path().join("engine/data/0000000000000001.data"), 30_000).expect("spoil");
    let bad = tree.scan(&KeyRange::all(), false, false).expect("scan").filter(Result::is_err).count();
    assert!((2..=4).contains(&bad), "{bad} values on one sector");
}

#[test]
fn on_a_full_disk_copies_wait_for_a_snapshot_that_keeps_their_victims() {
    let mut store = Store::new(World::new());
    store.put(0..300);
    store.put((0..300).step_by(2));
    let snapshot = store.shard.tree().flushed_snapshot().expect("snapshot");
    store.world.engine.set_free_bytes(0);
    assert!(store.settle(1).moved_bytes < store.world.log.segment_bytes());
    drop(snapshot);
    assert!(store.settle(2).moved_bytes > 4 * store.world.log.segment_bytes());
    store.check();
}

/// Time is simulated: a job takes as long as its copies do, and meanwhile writers write what they can or may.
#[test]
fn writers_that_outrun_the_collector_are_slowed_and_the_cap_holds_rocksdb_11603() {
    const COPY_BYTES_PER_S: u64 = 100 << 20;
    const WRITE_BYTES_PER_S: u64 = 3 * COPY_BYTES_PER_S;
    let mut store = Store::new(World::with(EngineOptions { data_file_bytes: 16 << 10, ..options() }));
    let (throttle, mut rng) = (Throttle::default(), rand::rngs::StdRng::seed_from_u64(1));
    store.put(0..3000);
    store.put((0..1400).map(|_| rng.random_range(0..3000)));
    throttle.collected(&store.settle(0), Duration::ZERO);
    let mut limit = WRITE_BYTES_PER_S;
    let mut round = |least: u64| {
        store.world.purge_to_durable(1, &**store.shard.tree()).expect("purge");
        while store.world.engine.maintain().expect("maintain") {}
        let report = store.world.engine.gc_step(1).expect("gc");
        let (amplification, seconds) =
            (store.amplification(), report.moved_bytes as f64 / COPY_BYTES_PER_S as f64);
        let values = ((limit.max(least) as f64 * seconds) as usize / VALUE_BYTES).max(6);
        // The throttle takes off what was yielded, which is real time.
        limit = match throttle.collected(&report, Duration::from_secs_f64(seconds) + report.yielded) {
            0 => WRITE_BYTES_PER_S,
            limit => limit.min(WRITE_BYTES_PER_S),
        };
        throttle.reserve((values * VALUE_BYTES) as u64, Instant::now());
        store.put((0..values).map(|_| rng.random_range(0..3000)));
        store.world.log.flush().expect("flush");
        amplification
    };
    let peak = (0..40).map(|_| round(0)).fold(0.0, f64::max);
    assert!(peak < 1.6, "space amplification peaked at {peak}");
    assert!((0..20).any(|_| round(WRITE_BYTES_PER_S) > 1.6), "writers that ignore the limit pass the cap");
}

/// The segment that is written cannot be collected, so here the bound is a number of files and no factor.
#[test]
fn data_smaller_than_a_segment_keeps_a_few_files_however_often_it_is_overwritten_surrealdb_6462() {
    let mut store = Store::new(World::new());
    store.put(0..6);
    for round in 0..60 {
        store.put(0..3);
        store.settle(round);
        let bytes = bytes_below(&store.world.root);
        assert!(bytes < 5 * store.world.log.segment_bytes(), "{bytes} bytes in round {round}");
    }
    store.check();
}

#[test]
fn values_in_the_index_are_no_garbage_and_cost_no_follower_its_log() {
    let world = World::new();
    let tree = world.tree(1, EngineKind::Lsm);
    let put = |n: u64| world.put(1, &*tree, &[change(&format!("k{n:05}"), noise(n, VALUE_BYTES))]);
    let in_a_segment = world.log.segment_bytes() / VALUE_BYTES as u64;
    for n in 0..42 * in_a_segment {
        put(n);
        if n == 40 * in_a_segment {
            tree.flush().expect("flush");
            world.purge_to_durable(1, &*tree).expect("purge");
        }
    }
    assert!(!world.engine.gc_step(1).expect("gc").wants_purge, "two segments are little beside forty");
    for n in 0..30 * in_a_segment {
        put(n);
    }
    assert!(world.engine.gc_step(2).expect("gc").wants_purge);
}

#[test]
fn a_full_disk_keeps_no_garbage_for_the_sake_of_values_in_the_index() {
    let mut store = Store::new(World::new());
    let inline = store.world.tree(2, EngineKind::Lsm);
    for n in 0..1000 {
        store.world.put(2, &*inline, &[change(&format!("k{n:05}"), noise(n, 4 * VALUE_BYTES))]);
    }
    inline.flush().expect("flush");
    store.world.purge_to_durable(2, &*inline).expect("purge");
    store.put(0..120);
    store.put((0..120).step_by(2));
    assert_eq!(store.settle(1).moved_bytes, 0);
    store.world.engine.set_free_bytes(0);
    assert!(store.settle(2).moved_bytes > 0);
}
