//! Slices and snapshots are bounded by rows, and installs work in background mode.

use crate::trees::world::*;
use bytes::Bytes;
use undb_engine::EngineOptions;
use undb_engine::shard::{Shard, ShardOptions, SliceSize, rows_in_chunk};
use undb_engine::tree::{EngineKind, RecordMeta, TreeBatch, TreeOp};
use undb_types::KeyRange;

fn key(n: usize) -> Bytes {
    format!("{n:06}").into()
}

fn open(world: &World, replica: u64) -> Shard {
    Shard::open(world.tree(replica, EngineKind::Lsm), ShardOptions::default()).expect("open")
}

/// Returns a shard with this many small rows, which are durable.
fn filled(rows: usize) -> (World, Shard) {
    let world = World::with(EngineOptions { memtable_bytes: 64 << 20, ..options() });
    let shard = open(&world, 1);
    let put = |n| TreeOp::Put { key: key(n), meta: RecordMeta::default(), value: "v".into(), at: None };
    let batch = TreeBatch { ops: (0..rows).map(put).collect(), ..TreeBatch::default() };
    shard.tree().write(batch).expect("write");
    shard.flush().expect("flush");
    (world, shard)
}

#[test]
fn a_slice_ends_at_the_first_of_its_bounds_and_has_at_least_one_row() {
    let (_world, shard) = filled(10);
    let slice = |start, bytes, rows| {
        let (range, size) = shard.next_slice(key(start), SliceSize { bytes, rows }).expect("read");
        // The sum knows no bound on rows, as in older releases.
        let sum = shard.slice(&range).expect("frozen").sum(u64::MAX).expect("read");
        assert_eq!((sum.records, sum.next), (size.rows, None));
        (range.end, size.rows)
    };
    assert_eq!(slice(0, u64::MAX, 4), (key(4), 4));
    assert_eq!(slice(0, 100, 4), (key(2), 2));
    assert_eq!(slice(3, 0, 0), (key(4), 1));
    assert_eq!(slice(6, u64::MAX, 4), (Bytes::new(), 4));
}

#[test]
fn a_snapshot_in_background_mode_has_fewer_rows_in_a_chunk_and_installs_the_same_records() {
    let (world, shard) = filled(5000);
    let read = || -> Vec<Bytes> {
        let mut snapshot = shard.snapshot().expect("snapshot");
        std::iter::from_fn(|| snapshot.next_chunk(1 << 20).expect("read")).collect()
    };
    let rows = |chunks: &[Bytes]| -> Vec<u64> { chunks.iter().map(|chunk| rows_in_chunk(chunk)).collect() };
    assert_eq!(rows(&read()), [0, 5000, 0]);
    let chunks = world.engine.run_transfer(read);
    assert_eq!(rows(&chunks), [0, 4096, 904, 0]);
    assert_eq!([0, 8, 100].map(|len| rows_in_chunk(&chunks[1][..len])), [0, 0, 3], "truncated chunks");

    let copy = open(&world, 2);
    let install = || copy.install(None, Bytes::new(), &mut chunks.into_iter().map(Ok));
    world.engine.run_transfer(install).expect("install");
    let sum = |shard: &Shard| shard.slice(&KeyRange::all()).expect("frozen").sum(u64::MAX).expect("read");
    assert_eq!((sum(&copy), sum(&copy).records), (sum(&shard), 5000));
}
