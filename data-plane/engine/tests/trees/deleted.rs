//! Reads over many deleted keys are bounded and charged, and have those keys compacted away.

use crate::trees::world::*;
use bytes::Bytes;
use undb_engine::EngineOptions;
use undb_engine::shard::{Page, ScanRequest, Shard, ShardOptions};
use undb_engine::tree::{DELETED_KEY_BYTES, DELETED_KEYS_MAX, EngineKind, RecordMeta, TreeBatch, TreeOp};

fn key(n: usize) -> Bytes {
    format!("{n:06}").into()
}

fn open() -> (World, Shard) {
    let world = World::with(EngineOptions { memtable_bytes: 64 << 20, ..options() });
    let shard = Shard::open(world.tree(1, EngineKind::Lsm), ShardOptions::default()).expect("open");
    (world, shard)
}

/// Writes the keys below `count`, and then deletes all but `kept`.
fn churn(shard: &Shard, count: usize, kept: &[usize]) {
    let write = |ops| shard.tree().write(TreeBatch { ops, ..TreeBatch::default() }).expect("write");
    let put = |n| TreeOp::Put { key: key(n), meta: RecordMeta::default(), value: "v".into(), at: None };
    write((0..count).map(put).collect());
    write((0..count).filter(|n| !kept.contains(n)).map(|n| TreeOp::Delete { key: key(n) }).collect());
}

/// Reads all pages as a client does, and checks what each of them skips and is charged.
fn pages(world: &World, shard: &Shard, mut request: ScanRequest) -> Vec<Page> {
    let mut pages = Vec::new();
    loop {
        let before = world.engine.stats().skipped_keys;
        let page = shard.scan(&request, 0).expect("scan");
        let skipped = (world.engine.stats().skipped_keys - before) as usize;
        assert!(skipped <= DELETED_KEYS_MAX, "{skipped} keys");
        assert_eq!(page.skipped_bytes, skipped * DELETED_KEY_BYTES);
        let next = page.next.clone();
        pages.push(page);
        match next {
            Some(next) if request.reverse => request.range.end = next,
            Some(next) => request.range.start = next,
            None => return pages,
        }
    }
}

#[test]
fn a_page_ends_after_a_bounded_number_of_deleted_keys_and_a_later_one_skips_none() {
    let (world, shard) = open();
    let kept = [DELETED_KEYS_MAX, DELETED_KEYS_MAX + 300];
    churn(&shard, DELETED_KEYS_MAX + 900, &kept);
    let keys = |pages: Vec<Page>| -> Vec<Vec<Bytes>> {
        pages.into_iter().map(|page| page.rows.into_iter().map(|row| row.key).collect()).collect()
    };
    let [first, second] = kept.map(key);
    let read = |reverse, keys_only, limit| {
        keys(pages(&world, &shard, ScanRequest { reverse, keys_only, limit, ..ScanRequest::default() }))
    };
    assert_eq!(read(false, false, 0), [vec![], vec![first.clone(), second.clone()]]);
    assert_eq!(read(true, true, 1), [vec![second.clone()], vec![first.clone()], vec![]]);
    assert_eq!(shard.bytes_ahead(&ScanRequest::default()), 0);

    let mut view = shard.view(&Default::default(), 0).expect("view");
    assert_eq!(view.next_page(1 << 20).expect("page"), Some(Vec::new()));
    assert!((1 << 19..=1 << 20).contains(&view.skipped_bytes), "{} bytes", view.skipped_bytes);
    let rest = std::iter::from_fn(|| view.next_page(1 << 20).expect("page")).flatten();
    assert_eq!(rest.map(|row| row.key).collect::<Vec<_>>(), kept.map(key));
    drop(view);

    assert!(world.engine.compact_skipped(0).expect("compacts"));
    let skipped = world.engine.stats().skipped_keys;
    assert_eq!(read(false, false, 0), [vec![first, second]]);
    assert_eq!(world.engine.stats().skipped_keys, skipped);
    world.check();
}

#[test]
fn only_reads_for_clients_cause_compactions_and_these_are_rate_limited() {
    let (world, shard) = open();
    let compacts = |now_ms| world.engine.compact_skipped(now_ms).expect("compacts");
    churn(&shard, 5000, &[]);
    world.check();
    assert!(!compacts(1000));
    assert_eq!(world.engine.stats().index_written_bytes, 0);
    pages(&world, &shard, ScanRequest::default());
    assert!(compacts(1000));

    churn(&shard, 5000, &[]);
    pages(&world, &shard, ScanRequest::default());
    assert!(!compacts(5999));
    assert!(compacts(6000));
    pages(&world, &shard, ScanRequest::default());
    assert!(!compacts(60_000), "nothing is left to skip");
}
