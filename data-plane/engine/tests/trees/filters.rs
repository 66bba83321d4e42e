//! Lookups of absent keys are answered by whole filters, without reading the index.

use crate::trees::world::*;
use bytes::Bytes;
use std::io::ErrorKind;
use undb_engine::EngineOptions;
use undb_engine::tree::{Applied, EngineKind, Item, RecordMeta, Row, Tree, TreeBatch, TreeOp};
use undb_vfs::{Fault, OpKind, SimFs};

/// Their whole filter has 25 KB. On the disk they have seven filter blocks.
const KEYS: usize = 20_000;
const VALUE: &[u8] = b"value";

fn key(n: usize) -> Bytes {
    format!("{n:08}").into()
}

/// The keys with even numbers.
fn present_keys() -> impl Iterator<Item = Bytes> {
    (0..KEYS).map(|n| key(2 * n))
}

/// Options with which all keys fit into one flush.
fn large_memtable() -> EngineOptions {
    EngineOptions { memtable_bytes: 64 << 20, ..options() }
}

fn write_keys(tree: &dyn Tree) {
    let put = |key| TreeOp::Put { key, meta: RecordMeta::default(), value: VALUE.into(), at: None };
    tree.write(TreeBatch { ops: present_keys().map(put).collect(), ..TreeBatch::default() }).expect("write");
    tree.flush().expect("flush");
}

fn maintain(world: &World) {
    while world.engine.maintain().expect("maintain") {}
}

/// Returns true if at least nine of ten absent keys are known to be absent while no table can be read.
fn has_whole_filters(fs: &SimFs, tree: &dyn Tree) -> bool {
    fs.inject(Fault::new(OpKind::Read, ErrorKind::Other).on(".tbl"));
    let absent = (0..KEYS).step_by(KEYS / 500).map(|n| key(2 * n + 1));
    let answered = absent.filter(|key| matches!(tree.get(key), Ok(None))).count();
    fs.heal();
    answered >= 450
}

fn assert_keys_are_found(tree: &dyn Tree) {
    for key in present_keys().step_by(7) {
        assert!(tree.get(&key).expect("get").is_some(), "{key:?} is missing");
    }
}

#[test]
fn maintenance_restores_whole_filters_after_a_restart() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), large_memtable());
    write_keys(&*world.tree(1, EngineKind::Lsm));
    assert!(has_whole_filters(&fs, &*world.tree(1, EngineKind::Lsm)));
    let world = world.reopen(large_memtable());
    let tree = world.tree(1, EngineKind::Lsm);
    assert!(!has_whole_filters(&fs, &*tree), "the start must not read whole tables");
    maintain(&world);
    assert!(has_whole_filters(&fs, &*tree));
    assert_keys_are_found(&*tree);
}

#[test]
fn an_installed_snapshot_has_whole_filters() {
    let dir = fast_dir();
    let (fs, world) = World::simulated(dir.path(), options());
    let tree = world.tree(1, EngineKind::Lsm);
    let row = |key| Item::Row(Row { key, meta: RecordMeta::default(), value: Some(VALUE.into()) });
    let applied = Applied { log_id: Some(log_id(50)), ..Applied::default() };
    tree.install(applied, &mut present_keys().map(row).map(Ok)).expect("install");
    assert!(has_whole_filters(&fs, &*tree));
    assert_keys_are_found(&*tree);
}

#[test]
fn filters_use_the_value_cache_while_values_do_not() {
    let dir = fast_dir();
    let options =
        EngineOptions { block_cache_bytes: 32 << 10, value_cache_bytes: 64 << 10, ..large_memtable() };
    let (fs, world) = World::simulated(dir.path(), options);
    let (small, large) = (world.tree(1, EngineKind::Lsm), world.tree(2, EngineKind::Separated));
    write_keys(&*small);
    maintain(&world);
    assert!(has_whole_filters(&fs, &*small));

    let names: Vec<String> = (0..80).map(|n| format!("k{n}")).collect();
    for name in &names {
        world.put(2, &*large, &[change(name, noise(1, 1_000))]);
    }
    // The value cache doubles in each round.
    for _ in 0..6 {
        names.iter().for_each(|name| assert!(large.get(name.as_bytes()).expect("get").is_some()));
        maintain(&world);
    }
    assert!(!has_whole_filters(&fs, &*small), "the filter exceeds the index's own budget");

    world.put(2, &*large, &names.iter().map(|name| delete(name)).collect::<Vec<_>>());
    maintain(&world);
    assert!(has_whole_filters(&fs, &*small));
    assert_keys_are_found(&*small);
}
