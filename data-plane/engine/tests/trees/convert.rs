//! Stores of older builds, which had an index for each tree, are converted at their first start.

use crate::trees::world::*;
use lsm_tree::{AbstractTree, Config, SequenceNumberCounter};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_engine::manifest::Manifest;
use undb_engine::tree::EngineKind;
use undb_engine::{Engine, EngineError};
use undb_index::{Batch, Index, IndexShared};
use undb_vfs::{OsFs, SimFs, copy_path};

/// Has an index of the `lsm-tree` crate, the others one of ours.
const OLDEST: u64 = 2;
/// Was never flushed.
const EMPTY: u64 = 3;
const TREES: [(u64, EngineKind); 3] =
    [(1, EngineKind::Separated), (OLDEST, EngineKind::Lsm), (EMPTY, EngineKind::Separated)];

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn open_index(dir: &Path) -> Index {
    let caches = IndexShared::new(1 << 20, 16);
    Index::open(Arc::new(OsFs::default()), dir, &caches, Default::default()).expect("opens")
}

fn tree_dirs(root: &Path) -> Vec<PathBuf> {
    let dirs = std::fs::read_dir(root.join("engine/trees")).expect("trees");
    dirs.map(|dir| dir.expect("entry").path()).filter(|dir| !dir.ends_with("totals")).collect()
}

/// The directory of a store as the build before left it, and what is in its trees.
fn older_store() -> (tempfile::TempDir, BTreeMap<u64, Model>) {
    let dir = fast_dir();
    let world = World::open(Arc::new(OsFs::default()), dir.path(), options()).expect("open");
    let mut models = BTreeMap::new();
    for (shard, kind) in TREES {
        let tree = world.tree(shard, kind);
        let mut model = Model::new();
        for n in 0..if shard == EMPTY { 0 } else { 60u64 } {
            let changes = [change(&format!("k{:02}", n % 40), noise(n, n as usize * 17 % 300))];
            step_model(&mut model, world.put(shard, &*tree, &changes), &changes);
        }
        models.insert(shard, model);
    }
    world.engine.flush_all().expect("flush");
    let World { log, engine, .. } = world;
    drop(engine);
    log.close();
    take_apart(&dir.path().join("engine"));
    (dir, models)
}

/// Gives each tree what it has in the common index, and makes the manifest say so.
fn take_apart(engine: &Path) {
    let path = engine.join("MANIFEST");
    let manifest = Manifest::decode(&path, &std::fs::read(&path).expect("manifest")).expect("whole");
    let bytes = manifest.encode_as(2);
    [copy_path(&path), path].iter().for_each(|path| std::fs::write(path, &bytes).expect("written"));
    let all = open_index(&engine.join("index"));
    for (group, tree) in &manifest.trees {
        let number = u8::try_from(tree.generation).expect("a small one");
        let pairs = all.range(Bound::Included(&[1, number]), Bound::Excluded(&[1, number + 1]));
        let pairs = pairs.map(|pair| pair.expect("a pair"));
        let pairs: Pairs = pairs.map(|(key, value)| (key[2..].to_vec(), value.to_vec())).collect();
        let dir = engine.join(format!("trees/{}-{}-{number}", group.shard, group.replica));
        match group.shard.0 {
            OLDEST => write_oldest(&dir, pairs),
            _ => write_own(&dir, pairs),
        }
    }
    drop(all);
    std::fs::remove_dir_all(engine.join("index")).expect("removed");
}

fn write_own(dir: &Path, pairs: Pairs) {
    let index = open_index(dir);
    let mut batch = Batch::default();
    pairs.iter().for_each(|(key, value)| batch.put(key, value));
    index.write(batch);
    index.rotate();
    index.flush_sealed().expect("flush");
    std::fs::remove_file(dir.join("INDEX.copy")).expect("there were no copies");
}

fn write_oldest(dir: &Path, pairs: Pairs) {
    let numbers = SequenceNumberCounter::new(1);
    let tree = Config::new(dir, numbers.clone(), SequenceNumberCounter::default()).open().expect("opens");
    for (key, value) in pairs {
        tree.insert(key, value, numbers.next());
    }
    tree.rotate_memtable();
    tree.flush(&tree.get_flush_lock(), 0).expect("flush");
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("the directory") {
        let path = entry.expect("an entry").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            std::fs::copy(&path, &target).expect("copied");
        }
    }
}

fn assert_converted(root: &Path, models: &BTreeMap<u64, Model>) {
    let world = World::open(Arc::new(SimFs::new(root)), root, options()).expect("opens");
    assert!(world.engine.damaged().is_empty(), "{:?}", world.engine.damaged());
    for (shard, kind) in TREES {
        let tree = world.tree(shard, kind);
        assert_eq!(tree.applied().log_id.map(|id| id.index), (shard != EMPTY).then_some(60));
        assert_holds(&*tree, &models[&shard]);
    }
    assert_eq!(tree_dirs(root), Vec::<PathBuf>::new());
    world.check();
}

#[test]
fn an_older_store_is_converted_whenever_the_power_fails_and_until_then_it_is_as_it_was() {
    let (template, models) = older_store();
    let old_dirs = tree_dirs(template.path()).len();
    for n in 0.. {
        let dir = fast_dir();
        copy_dir(template.path(), dir.path());
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        drop(World::open(Arc::new(fs.clone()), dir.path(), options()));
        let crashed = fs.crashed();
        fs.crash(n * 31 + 7);
        if std::fs::read(dir.path().join("engine/MANIFEST")).expect("read")[8] == 2 {
            assert_eq!(tree_dirs(dir.path()).len(), old_dirs, "operation {n}: the older build misses a tree");
        }
        assert_converted(dir.path(), &models);
        if !crashed {
            assert!(n > 20, "only {n} operations");
            return;
        }
    }
}

#[test]
fn without_room_for_a_second_index_nothing_changes_and_the_older_build_still_starts() {
    let (dir, models) = older_store();
    let engine_dir = dir.path().join("engine");
    let manifest = std::fs::read(engine_dir.join("MANIFEST")).expect("read");
    let fs = SimFs::new(dir.path());
    let log = undb_log::Log::open(Arc::new(OsFs::default()), &dir.path().join("log"), log_options());
    let log = log.expect("log");
    fs.set_quota(Some(fs.used() + 1_000));
    let refused = Engine::open(Arc::new(fs.clone()), &engine_dir, log.clone(), options());
    let refused = refused.err().expect("there is no room");
    assert!(matches!(&refused, EngineError::DiskFull { what } if what.contains("Nothing was changed")));
    assert_eq!(std::fs::read(engine_dir.join("MANIFEST")).expect("read"), manifest);
    assert_eq!(tree_dirs(dir.path()).len(), TREES.len());
    log.close();
    assert_converted(dir.path(), &models);
}

#[test]
fn a_tree_that_cannot_be_read_stays_damaged_and_the_others_are_converted() {
    let (dir, models) = older_store();
    let bad = tree_dirs(dir.path()).into_iter().find(|dir| dir.join("INDEX").exists() && has_table(dir));
    let bad = bad.expect("the first tree");
    for file in std::fs::read_dir(&bad).expect("its files").map(|file| file.expect("a file").path()) {
        std::fs::write(file, b"rotten").expect("written");
    }
    for _ in 0..2 {
        let world = World::open(Arc::new(OsFs::default()), dir.path(), options()).expect("opens");
        assert!(matches!(&world.engine.damaged()[..], [(id, _)] if *id == group(1)));
        assert_holds(&*world.tree(OLDEST, EngineKind::Lsm), &models[&OLDEST]);
        assert_eq!(tree_dirs(dir.path()), std::slice::from_ref(&bad), "it may still be mended");
    }
    let world = World::open(Arc::new(OsFs::default()), dir.path(), options()).expect("opens");
    world.engine.drop_tree(group(1)).expect("drop");
    assert_eq!(tree_dirs(dir.path()), Vec::<PathBuf>::new());
    assert_holds(&*world.tree(1, EngineKind::Separated), &Model::new());
}

fn has_table(dir: &Path) -> bool {
    let mut files = std::fs::read_dir(dir).expect("its files").map(|file| file.expect("a file").path());
    files.any(|path| path.extension().is_some_and(|ending| ending == "tbl"))
}
