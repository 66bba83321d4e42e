//! Each file of the engine is counted under its cause.

use crate::trees::world::*;
use undb_engine::tree::{Applied, EngineKind, Item, RecordMeta, Row};
use undb_engine::{EngineOptions, Result};
use undb_vfs::WriteCause;

fn content_bytes(world: &World, cause: WriteCause) -> u64 {
    world.fs.counters().total.of(cause).content_bytes
}

#[test]
fn moved_values_count_as_garbage_collection_and_tables_as_index() {
    let world = World::with(EngineOptions { space_amplification_max: 1.05, ..options() });
    let tree = world.tree(1, EngineKind::Separated);
    for n in (0..200_u64).chain((0..200).filter(|n| n % 5 < 4)) {
        world.put(1, &*tree, &[change(&format!("k{n:05}"), noise(n, 1000))]);
    }
    let moved_bytes = world.settle(1, &*tree);
    assert!(moved_bytes > 0);
    let collected = content_bytes(&world, WriteCause::GarbageCollection);
    assert!((moved_bytes..2 * moved_bytes).contains(&collected), "{collected} for {moved_bytes}");
    let indexed = content_bytes(&world, WriteCause::Index);
    assert!(indexed > 0 && indexed == world.engine.stats().index_written_bytes, "{indexed}");
    assert_eq!(content_bytes(&world, WriteCause::Install), 0);
}

#[test]
fn the_values_of_a_snapshot_count_as_an_install() {
    let world = World::new();
    let mut rows = (0..20).map(|n| -> Result<Item> {
        let value = Some(noise(n, 1000).into());
        Ok(Item::Row(Row { key: format!("{n:08}").into(), meta: RecordMeta::default(), value }))
    });
    let applied = Applied { log_id: Some(log_id(1)), ..Applied::default() };
    world.tree(1, EngineKind::Separated).install(applied, &mut rows).expect("installed");
    assert_eq!(content_bytes(&world, WriteCause::Install), bytes_below(&world.root.join("engine/data")));
    assert!(content_bytes(&world, WriteCause::Install) > 20 * 1000);
    assert_eq!(content_bytes(&world, WriteCause::GarbageCollection), 0);
}
