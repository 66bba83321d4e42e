//! What callers rely on, one claim a test.

use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::*;
use undb_index::{Batch, FullCompaction, Index, IndexOptions, IndexShared};

fn put(index: &Index, key: &[u8], value: &[u8]) {
    let mut batch = Batch::default();
    batch.put(key, value);
    index.write(batch);
}

/// How many files below a directory this process has open.
/// A run of its own.
fn write_run(index: &Index, keys: std::ops::Range<u32>) {
    let mut batch = Batch::default();
    keys.for_each(|n| batch.put(&n.to_be_bytes(), &[7; 50]));
    index.write(batch);
    flush(index);
}

fn open_files(dir: &std::path::Path) -> usize {
    let links = std::fs::read_dir("/proc/self/fd").expect("a Linux").flatten();
    let open = links.filter_map(|link| std::fs::read_link(link.path()).ok());
    open.filter(|path| path.starts_with(dir)).count()
}

fn open_large(dir: &std::path::Path, shared: &IndexShared) -> Index {
    Index::open(os(), dir, shared, IndexOptions::default()).expect("opens")
}

#[test]
fn an_open_view_keeps_no_memtable() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    put(&index, b"a", b"old");
    let view = index.view();
    let mut scan = view.range(Bound::Unbounded, Bound::Unbounded);
    put(&index, b"a", b"new");
    assert!(index.memtable_bytes() > 0);
    flush(&index);
    assert_eq!(index.memtable_bytes(), 0);
    drop(index.view());
    settle(&index);
    assert_eq!(view.get(b"a").expect("get").as_deref(), Some(&b"old"[..]));
    assert_eq!(&scan.next().expect("one").expect("a pair").1[..], b"old");
    assert_eq!(index.get(b"a").expect("get").as_deref(), Some(&b"new"[..]));
}

#[test]
fn a_deleted_range_gives_its_space_back_unread() {
    let dir = fast_dir();
    let shared = IndexShared::new(1 << 20, 8);
    let options = IndexOptions { table_bytes: 64 << 10, ..IndexOptions::default() };
    let index = Index::open(os(), dir.path(), &shared, options).expect("opens");
    for _ in 0..4 {
        for range in 0..10u8 {
            let mut batch = Batch::default();
            (0..4_000u32).for_each(|n| batch.put(&[&[range][..], &n.to_be_bytes()].concat(), &[7; 40]));
            index.write(batch);
        }
        flush(&index);
    }
    settle(&index);
    let (full, written) = (index.disk_bytes(), shared.written_bytes());
    index.delete_range(&[2], &[9]);
    flush(&index);
    settle(&index);
    assert!(index.disk_bytes() < full / 2, "{} of {full} bytes are left", index.disk_bytes());
    assert!(shared.written_bytes() < written + 10_000, "tables were rewritten");
    let left = index.range(Bound::Unbounded, Bound::Unbounded).count();
    assert_eq!(left, 12_000);
}

#[test]
fn overwritten_and_deleted_keys_go_when_the_last_view_does() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let fill = |value: u8| {
        let mut batch = Batch::default();
        (0..500u32).for_each(|n| batch.put(&n.to_be_bytes(), &[value; 50]));
        index.write(batch);
        flush(&index);
    };
    fill(0);
    let view = index.view();
    (1..5).for_each(fill);
    settle(&index);
    let with_view = index.disk_bytes();
    assert_eq!(view.get(&7u32.to_be_bytes()).expect("get").as_deref(), Some(&[0; 50][..]));
    drop(view);
    settle(&index);
    assert!(index.disk_bytes() < with_view * 2 / 3, "{} of {with_view} bytes", index.disk_bytes());
    let mut batch = Batch::default();
    (0..500u32).for_each(|n| batch.delete(&n.to_be_bytes()));
    index.write(batch);
    (0..3).for_each(|_| {
        flush(&index);
        index.delete_range(b"x", b"y");
    });
    flush(&index);
    settle(&index);
    assert!(index.disk_bytes() < 1000, "{} bytes are left of nothing", index.disk_bytes());
}

#[test]
fn the_longest_keys_and_large_values_work() {
    let dir = fast_dir();
    let shared = IndexShared::new(1 << 20, 8);
    let index = open_large(dir.path(), &shared);
    let mut model = Model::new();
    for n in 0..24 {
        let key = [vec![b'k'; 65_535 - 4 - n % 2 * 30_000], format!("{n:04}").into_bytes()].concat();
        let change = Change::Put(key, vec![n as u8; n % 4 * 1_000_000]);
        apply(&index, &mut model, &[change]);
        if n % 4 == 0 {
            flush(&index);
            index.compact().expect("compact");
        }
    }
    assert_holds(&index.view(), &model);
    flush(&index);
    settle(&index);
    assert_holds(&index.view(), &model);
    drop(index);
    assert_holds(&open_large(dir.path(), &shared).view(), &model);
}

#[test]
fn a_point_read_loads_a_small_part_of_a_table_with_long_or_many_keys() {
    for (key_len, keys, loaded_max) in [(60_000, 100, 200_000), (16, 40_000, 20_000)] {
        let dir = fast_dir();
        let index = open_large(dir.path(), &IndexShared::new(1 << 20, 8));
        let key_of = |n: usize| format!("{n:0key_len$}").into_bytes();
        let mut batch = Batch::default();
        (0..keys).for_each(|n| batch.put(&key_of(n), &[1]));
        index.write(batch);
        flush(&index);
        let shared = IndexShared::new(1 << 30, 8);
        let index = open_large(dir.path(), &shared);
        assert_eq!(index.get(&key_of(keys / 2)).expect("get").as_deref(), Some(&[1][..]));
        let loaded = shared.cached_bytes();
        assert!(loaded < loaded_max, "{loaded} bytes of {} were loaded", index.disk_bytes());
    }
}

#[test]
fn readers_see_all_of_a_batch_or_nothing_while_tables_come_and_go() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let (index, done) = (&index, &AtomicBool::new(false));
    let write = |n: u32| {
        let mut batch = Batch::default();
        (0..20u32).for_each(|key| batch.put(&key.to_be_bytes(), &n.to_be_bytes()));
        index.write(batch);
    };
    write(0);
    std::thread::scope(|scope| {
        for reader in 0..2 {
            scope.spawn(move || {
                let mut last = 0;
                while !done.load(Ordering::Relaxed) {
                    let view = index.view();
                    let all = view.range(Bound::Unbounded, Bound::Unbounded);
                    let values = if reader == 0 { pairs(all) } else { backwards(all) };
                    assert_eq!(values.len(), 20);
                    assert!(values.iter().all(|(_, value)| *value == values[0].1), "half a batch");
                    let found = index.get(&3u32.to_be_bytes()).expect("get").expect("there");
                    let found = u32::from_be_bytes((*found).try_into().expect("four bytes"));
                    assert!(found >= last, "{found} after {last}");
                    last = found;
                }
            });
        }
        scope.spawn(move || {
            while !done.load(Ordering::Relaxed) {
                index.compact().expect("compact");
            }
        });
        for n in 1..3_000 {
            write(n);
            if n % 10 == 0 {
                flush(index);
            }
        }
        done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn thousands_of_ranges_come_and_go_in_one_index() {
    const RANGES: u32 = 3_000;
    let dir = fast_dir();
    let options = IndexOptions { table_bytes: 64 << 10, ..IndexOptions::default() };
    let index = Index::open(os(), dir.path(), &IndexShared::new(1 << 20, 8), options).expect("opens");
    let mut model = Model::new();
    let key = |range: u32, n: u32| [range.to_be_bytes(), n.to_be_bytes()].concat();
    for round in 0..3 {
        for range in 0..RANGES {
            let put = |n| Change::Put(key(range, n), vec![round; 20]);
            apply(&index, &mut model, &(0..4).map(put).collect::<Vec<_>>());
        }
        flush(&index);
        for range in (0..RANGES).filter(|range| range % 3 != u32::from(round)) {
            index.delete_range(&range.to_be_bytes(), &(range + 1).to_be_bytes());
        }
        model.retain(|key, _| u32::from_be_bytes(key[..4].try_into().expect("four")) % 3 == u32::from(round));
        assert_holds(&index.view(), &model);
        flush(&index);
        index.compact().expect("compact");
        assert_holds(&index.view(), &model);
    }
    settle(&index);
    assert_holds(&index.view(), &model);
}

#[test]
fn only_so_many_files_are_open() {
    let dir = fast_dir();
    let shared = IndexShared::new(1 << 10, 8);
    let options = IndexOptions { table_bytes: 1 << 10, ..IndexOptions::default() };
    let index = Index::open(os(), dir.path(), &shared, options).expect("opens");
    let mut model = Model::new();
    let put = |n: u32| Change::Put(n.to_be_bytes().to_vec(), vec![7; 50]);
    apply(&index, &mut model, &(0..5_000).map(put).collect::<Vec<_>>());
    flush(&index);
    assert_holds(&index.view(), &model);
    let open = open_files(dir.path());
    assert!(
        std::fs::read_dir(dir.path()).expect("tables").count() > 40 && open <= 8,
        "{open} files are open"
    );
}

#[test]
fn a_closed_index_has_no_file_open() {
    let dir = fast_dir();
    let shared = IndexShared::new(1 << 20, 100);
    let index = open_large(dir.path(), &shared);
    put(&index, b"a", b"1");
    flush(&index);
    assert!(index.get(b"a").expect("get").is_some());
    assert_eq!(open_files(dir.path()), 1);
    drop(index);
    assert_eq!(open_files(dir.path()), 0);
}

#[test]
fn runs_stay_few_while_a_long_merge_goes_on() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let write = |keys| write_run(&index, keys);
    // A merge of some 150 steps.
    (0..4).for_each(|run| write(run * 5_000..(run + 1) * 5_000));
    let mut most = 0;
    for n in 0..150 {
        assert!(index.compact().expect("compact"), "it was over after {n} steps");
        write(n..n + 5);
        most = most.max(index.runs());
    }
    assert!(most <= 20, "{most} runs");
    settle(&index);
    assert_eq!(index.range(Bound::Unbounded, Bound::Unbounded).count(), 20_000);
}

/// nebula#1357: reads were ten times slower after a second import, until a person had the store compacted.
#[test]
fn importing_the_same_keys_again_and_again_leaves_a_read_little_more_to_pass() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let import = || {
        for part in 0..8 {
            write_run(&index, part * 250..(part + 1) * 250);
        }
        // What a store does by itself, and no full compaction.
        while index.compact().expect("merges") {}
        (index.runs(), index.disk_bytes())
    };
    let (_, first_bytes) = import();
    for again in 1..=12 {
        let (runs, bytes) = import();
        assert!(
            runs <= 8 && bytes <= 3 * first_bytes,
            "import {again}: {runs} runs, {bytes} of {first_bytes} bytes"
        );
    }
}

#[test]
fn a_scan_loads_nothing_of_runs_outside_of_its_range() {
    let dir = fast_dir();
    let index = open_large(dir.path(), &IndexShared::new(1 << 20, 8));
    for (key, value) in [(b"a", vec![1u8]), (b"z", vec![2; 10_000])] {
        put(&index, key, &value);
        flush(&index);
    }
    drop(index);
    let shared = IndexShared::new(1 << 20, 8);
    let index = open_large(dir.path(), &shared);
    for backward in [false, true] {
        let range = index.range(Bound::Unbounded, Bound::Excluded(&b"b"[..]));
        assert_eq!(if backward { backwards(range) } else { pairs(range) }, [(b"a".to_vec(), vec![1u8])]);
    }
    assert!(shared.cached_bytes() < 3_000, "{} bytes were loaded", shared.cached_bytes());
}

#[test]
fn a_step_ends_before_it_has_read_all_runs_that_overwrite_the_same_keys() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let mut model = Model::new();
    // What is left of them fits into one step.
    for value in 0..40u8 {
        let put = |n: u32| Change::Put(n.to_be_bytes().to_vec(), vec![value; 50]);
        apply(&index, &mut model, &(0..100).map(put).collect::<Vec<_>>());
        flush(&index);
    }
    let mut steps = 0;
    while index.compact().expect("compact") {
        steps += 1;
        assert_holds(&index.view(), &model);
    }
    assert!(steps > 5, "{steps} steps");
}

#[test]
fn the_oldest_merge_comes_to_its_end_while_others_begin_all_the_time() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let write = |keys| write_run(&index, keys);
    (0..4).for_each(|_| write(0..500));
    let full = index.disk_bytes();
    assert!(index.compact().expect("compact"));
    for _ in 0..40 {
        // Enough for a merge of their own.
        (0..3).for_each(|_| write(600..601));
        assert!(index.compact().expect("compact"));
    }
    assert!(index.disk_bytes() < full / 2, "{} of {full} bytes are left", index.disk_bytes());
}

#[test]
fn a_merge_that_a_range_delete_emptied_does_not_mix_up_the_older_one() {
    let dir = fast_dir();
    let index = open(os(), dir.path()).expect("opens");
    let mut model = Model::new();
    let mut write = |part: &str, keys: std::ops::Range<u32>, value: u8| {
        let put = |n: u32| Change::Put(format!("{part}{n:04}").into_bytes(), vec![value; 50]);
        apply(&index, &mut model, &keys.map(put).collect::<Vec<_>>());
        flush(&index);
    };
    // The older one: the newest run is small, so that another merge would take the large ones without it.
    (1..4).for_each(|value| write("a", 0..1_000, value));
    write("a", 990..1_000, 4);
    assert!(index.compact().expect("compact"));
    (0..3).for_each(|run| write("b", run * 200..(run + 1) * 200, 5));
    assert!(index.compact().expect("compact"));
    apply(&index, &mut model, &[Change::DeleteRange(b"b".to_vec(), b"c".to_vec())]);
    flush(&index);
    settle(&index);
    assert_holds(&index.view(), &model);
}

#[test]
fn a_full_compaction_goes_at_its_callers_pace_and_ends_though_flushes_go_on() {
    let dir = fast_dir();
    let (index, mut model) = (open(os(), dir.path()).expect("opens"), Model::new());
    let mut write = |round: usize, len: usize| {
        let put = |n: usize| Change::Put(format!("{n:04}").into(), format!("{round:040}").into());
        apply(&index, &mut model, &(0..len).map(put).collect::<Vec<_>>());
        flush(&index);
        settle(&index);
    };
    write(0, 2000);
    write(1, 1000);
    assert_eq!(index.outline().runs, 2, "by itself it leaves them alone");
    let (mut progress, mut steps) = (index.begin_full(), 0);
    while matches!(progress, FullCompaction::Merging { .. }) {
        steps += 1;
        write(1 + steps, 10);
        assert!(index.outline().is_merging && index.runs() < 12 && steps < 100, "{:?}", index.outline());
        progress = index.step_full().expect("a step");
    }
    assert!(progress == FullCompaction::Done && steps > 5, "{progress:?} after {steps} steps");
    assert_eq!(compact_fully(&index).expect("what came meanwhile"), FullCompaction::Done);
    let outline = index.outline();
    assert_eq!((outline.runs, outline.is_merging, outline.bytes), (1, false, index.disk_bytes()));
    assert_holds(&index.view(), &model);
}
