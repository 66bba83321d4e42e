//! Memory and the cost of a start do not grow with trees times files, and the store's totals stay exact.

use crate::trees::world::*;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_engine::EngineOptions;
use undb_engine::tree::{Applied, EngineKind, Item, RecordMeta, Row};
use undb_vfs::{Fault, OpKind, SimFs};

const KIND: EngineKind = EngineKind::Separated;
const TREES: u64 = 8;

/// Gives each tree one new key in each round. Four rounds fill a segment.
fn fill(world: &World, rounds: std::ops::Range<u64>) {
    for round in rounds {
        for shard in 1..=TREES {
            world.put(shard, &*world.tree(shard, KIND), &[change(&format!("k{round}"), noise(round, 900))]);
        }
    }
    world.engine.flush_all().expect("flush");
}

/// The number of files in which a tree has live bytes.
fn files_of(world: &World, shard: u64) -> u64 {
    world.tree(shard, KIND).live_by_segment().expect("counts").len() as u64
}

fn count_reads(world: &World) -> u64 {
    world.engine.stats().count_reads
}

fn checkpoint(root: &Path) -> PathBuf {
    let mut files = files_below(&root.join("engine/trees/totals"));
    assert_eq!(files.len(), 1, "{files:?}");
    files.remove(0)
}

#[test]
fn counts_are_read_only_for_overwrites_and_leave_memory_with_a_flush() {
    let world = World::new();
    (0..8).for_each(|part| fill(&world, 5 * part..5 * (part + 1)));
    assert_eq!(count_reads(&world), 0, "new keys need no count");
    assert!(files_of(&world, 1) >= 10);
    assert_eq!(world.engine.check().expect("check").counts_in_memory, TREES);
    assert!(bytes_below(&checkpoint(&world.root)) < 100, "a few bytes for each tree and each file");

    let world = world.reopen(options());
    assert!(!world.engine.gc_step(1).expect("gc").has_more());
    assert_eq!(count_reads(&world), 0, "neither a start nor an idle step reads counts");
    let tree = world.tree(1, KIND);
    for key in ["k0", "k1", "k0"] {
        world.put(1, &*tree, &[change(key, noise(7, 900))]);
    }
    assert_eq!(count_reads(&world), 1, "one read for the file of both old values");
    world.check();
}

#[test]
fn a_start_without_a_usable_checkpoint_recounts_once() {
    for case in ["rollback", "damaged", "stale"] {
        let _case = Case(case.into());
        let world = World::new();
        fill(&world, 0..8);
        let stale = std::fs::read(checkpoint(&world.root)).expect("read");
        fill(&world, 4..16);
        let pairs: u64 = (1..=TREES).map(|shard| files_of(&world, shard)).sum();
        let path = checkpoint(&world.root);
        match case {
            // An older build deletes the directory when it starts.
            "rollback" => std::fs::remove_dir_all(world.root.join("engine/trees/totals")),
            "damaged" => std::fs::write(path, b"rotten"),
            _ => std::fs::write(path, stale),
        }
        .expect("spoilt");
        let world = world.reopen(options());
        assert_eq!(count_reads(&world), pairs);
        let world = world.reopen(options());
        assert_eq!(count_reads(&world), 0);
        world.check();
    }
}

#[test]
fn a_small_store_saves_no_checkpoint() {
    let small = EngineOptions { recounted_pairs_max: 1000, ..options() };
    let world = World::with(small.clone());
    fill(&world, 0..8);
    assert!(!world.root.join("engine/trees/totals").exists());
    world.reopen(small).check();
}

#[test]
fn a_full_disk_skips_the_checkpoint_and_not_the_flush() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    fill(&world, 0..4);
    fs.inject(Fault::new(OpKind::Write, std::io::ErrorKind::StorageFull).on("totals"));
    fill(&world, 2..8);
    fs.heal();
    let world = world.reopen(options());
    assert!(count_reads(&world) >= TREES);
    world.check();
}

#[test]
fn after_any_crash_a_start_reads_only_the_counts_of_dropped_and_replaced_trees() {
    for n in 0.. {
        let _case = Case(format!("operation {n}"));
        let dir = fast_dir();
        let (fs, world) = World::simulated(dir.path(), options());
        fill(&world, 0..6);
        // The installed content has one file.
        let reads_max = files_of(&world, 1) + files_of(&world, 2) + 1;
        world.put(3, &*world.tree(3, KIND), &[delete("k0"), change("k5", noise(9, 900))]);
        let replaced = world.tree(2, KIND);
        fs.crash_at(fs.ops() + n);
        let row = Row { key: "new".into(), meta: RecordMeta::default(), value: Some(noise(1, 900).into()) };
        let applied = Applied { log_id: Some(log_id(50)), ..Applied::default() };
        let _cut_short = world
            .engine
            .drop_tree(group(1))
            .and_then(|()| replaced.install(applied, &mut std::iter::once(Ok(Item::Row(row)))))
            .and_then(|()| world.engine.flush_all());
        let crashed = fs.crashed();
        drop((replaced, world));
        fs.crash(n * 31 + 7);
        let world = World::open(Arc::new(SimFs::new(dir.path())), dir.path(), options()).expect("opens");
        assert!(count_reads(&world) <= reads_max, "{} counts were read", count_reads(&world));
        world.check();
        // The next flush uses the batch numbers of the lost one again.
        world.put(4, &*world.tree(4, KIND), &[delete("k1")]);
        world.engine.flush_all().expect("flush");
        world.reopen(options()).check();
        if !crashed {
            assert!(n > 20, "only {n} operations");
            return;
        }
    }
}
