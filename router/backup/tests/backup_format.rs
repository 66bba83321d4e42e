//! What needs no cluster: files, chunks, patches, covers, policies. The rest is in `undb/tests/backup.rs`.

use bytes::Bytes;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_backup::chunk::{Cut, Cutter, records};
use undb_backup::format::{Body, Done, Head, Lacking, Part, TableHead, is_id, new_id};
use undb_backup::patch::Patch;
use undb_backup::{Error, Place, Policy, cover};
use undb_sdk::BulkRecord;
use undb_types::KeyRange;

fn record(n: u32, value: Vec<u8>) -> BulkRecord {
    BulkRecord {
        key: format!("k{n:06}").into(),
        value: value.into(),
        kind: n % 3,
        expire_at_ms: u64::from(n % 2),
    }
}

fn cut<'a>(records: impl IntoIterator<Item = &'a BulkRecord>, chunk_bytes: u32) -> Vec<Cut> {
    let mut cutter = Cutter::new(chunk_bytes);
    let mut cuts: Vec<Cut> = records.into_iter().filter_map(|record| cutter.add(record)).collect();
    cuts.extend(cutter.rest());
    cuts
}

#[test]
fn a_file_that_is_cut_or_has_any_bit_flipped_never_gives_other_bytes() {
    let body = Body::new("some records, some records, some more records");
    let file = body.seal().expect("small");
    assert_eq!(Body::unseal("f", &file).expect("as written"), body);
    for len in 0..file.len() {
        assert!(matches!(Body::unseal("f", &file[..len]), Err(Error::Damaged(_))), "cut at {len}");
    }
    for bit in 0..file.len() * 8 {
        let mut bad = file.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        // A frame of zstd has bits that say nothing.
        assert!(Body::unseal("f", &bad).ok().is_none_or(|found| found == body && bit >= 48 * 8), "bit {bit}");
    }
}

#[test]
fn a_newer_format_is_refused_with_both_numbers() {
    let mut file = Body::new("x").seal().expect("small");
    file[8] = 7;
    let message = Body::unseal("ID/head", &file).expect_err("newer").to_string();
    assert!(message.contains("ID/head has format version 7") && message.contains("up to 4"), "{message}");
}

#[test]
fn ids_sort_by_time_and_are_told_from_other_names() {
    assert_eq!(new_id(1_700_000_000_255, 0xabcd_e000), "20231114-221320-0ffabcde");
    assert!(new_id(999, u32::MAX) < new_id(1000, 0) && new_id(15, u32::MAX) < new_id(16, 0));
    assert!(is_id(&new_id(u64::MAX, 0)) && is_id("20231114-221320-0ffabcde"));
    for other in
        ["", "photos", "20231114-221320-0ffabcd", "20231114-221320-../../..", "2023111a-221320-0ffabcde"]
    {
        assert!(!is_id(other), "{other}");
    }
}

#[test]
fn chunks_have_every_record_and_end_where_they_did_after_a_split_of_the_shard() {
    let all: Vec<BulkRecord> = (0..5000).map(|n| record(n, vec![n as u8; n as usize % 200])).collect();
    let cuts = cut(&all, 4096);
    let read = cuts.iter().flat_map(|cut| records(&cut.bytes.clone().into()).expect("a chunk"));
    assert!(read.map(|(record, _)| record).eq(all.iter().cloned()));
    assert!(cuts.len() > 60 && cuts.iter().all(|cut| cut.bytes.len() < 4 * 4096 + 300), "{}", cuts.len());
    let halves = [cut(&all[..2345], 4096), cut(&all[2345..], 4096)].concat();
    let new = halves.iter().filter(|half| !cuts.iter().any(|cut| cut.bytes == half.bytes)).count();
    assert!(new <= 4, "{new} chunks are new");
    let chunk = Bytes::from(cuts[0].bytes.clone());
    assert!(records(&chunk.slice(..chunk.len() - 1)).is_none() && records(&vec![0xFF; 40].into()).is_none());
}

#[test]
fn a_patch_gives_the_chunk_after_any_writes_and_deletes_and_is_as_small_as_they_are() {
    let whole =
        |records: &BTreeMap<u32, BulkRecord>| Bytes::from(cut(records.values(), u32::MAX).remove(0).bytes);
    for seed in 0..50 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut now: BTreeMap<u32, BulkRecord> =
            (0..200).map(|n| (2 * n, record(2 * n, vec![1; 100]))).collect();
        let (base, changes) = (whole(&now), seed as usize);
        for _ in 0..changes {
            let n = rng.random_range(0..410);
            match rng.random_range(0..3) {
                0 => now.remove(&n),
                1 => now.insert(n, record(n, vec![2; 100])),
                _ => now.insert(n, BulkRecord { expire_at_ms: 99, ..record(n, vec![1; 100]) }),
            };
        }
        let patch = Patch::between(&base, &whole(&now)).expect("chunks");
        assert_eq!(patch.apply(&base).map(Bytes::from), Some(whole(&now)), "seed {seed}");
        assert!(patch.encoded_len() <= 10 + 145 * changes, "seed {seed}: {}", patch.encoded_len());
        assert_eq!(patch.apply(&base[..100]), None);
    }
}

fn range((start, end): (&'static str, &'static str)) -> KeyRange {
    KeyRange { start: start.into(), end: end.into() }
}

fn parts(ranges: &[(&'static str, &'static str)]) -> Vec<Part> {
    ranges
        .iter()
        .map(|&(start, end)| Part { start: start.into(), end: end.into(), ..Part::default() })
        .collect()
}

#[test]
fn parts_with_a_hole_or_an_overlap_are_no_cover() {
    assert!(cover::is_exact(&parts(&[("", "")])) && cover::is_exact(&parts(&[("", "g"), ("g", "")])));
    let wrong: [&[(&str, &str)]; 7] = [
        &[],
        &[("", "g")],
        &[("g", "")],
        &[("", "g"), ("h", "")],
        &[("", "h"), ("g", "")],
        &[("", ""), ("", "")],
        &[("", "h"), ("h", "g"), ("g", "")],
    ];
    for ranges in wrong {
        assert!(!cover::is_exact(&parts(ranges)), "{ranges:?}");
    }
}

#[test]
fn whatever_parts_were_written_the_rest_is_read_exactly_once_from_whatever_shards_there_are() {
    let points = ["", "b", "c", "d", "e", "f", ""];
    for seed in 0..500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let written: Vec<_> = (0..seed % 5)
            .map(|_| {
                let start = rng.random_range(0..6_usize);
                (points[start], points[rng.random_range(start + 1..7)])
            })
            .collect();
        let ends: Vec<&str> = points.into_iter().filter(|point| point.is_empty() || rng.random()).collect();
        let shards: Vec<KeyRange> = ends.windows(2).map(|pair| range((pair[0], pair[1]))).collect();
        let (mut all, gaps) = cover::sort_out(parts(&written));
        assert_eq!(all.is_empty(), written.is_empty());
        for piece in cover::by_shard(&gaps, &shards) {
            assert!(shards.iter().any(|shard| shard.covers(&piece)));
            all.push(Part { start: piece.start, end: piece.end, ..Part::default() });
        }
        all.sort_by(|a, b| a.start.cmp(&b.start));
        assert!(cover::is_exact(&all), "{written:?} in {shards:?}");
    }
}

#[test]
fn a_policy_keeps_what_any_rule_does_and_the_newest_of_each_series() {
    // Hours since Monday, 5 January 1970.
    let head = |hour: u64, table: &str| Head {
        id: format!("{table}{hour:03}"),
        begun_ms: (96 + hour) * 3_600_000,
        tables: vec![TableHead { name: table.into(), ..TableHead::default() }],
        ..Head::default()
    };
    let mut heads = Vec::from([0, 167, 168, 190, 191, 192, 193].map(|hour| head(hour, "a")));
    heads.push(head(1, "b"));
    heads.push(Head { cluster_id: "other".into(), ..head(2, "a") });
    let kept = |policy: Policy| {
        let unwanted = policy.unwanted(&heads);
        heads
            .iter()
            .map(|head| head.id.as_str())
            .filter(|id| !unwanted.contains(*id))
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(kept(Policy::default()), "a193 b001 a002");
    assert_eq!(kept(Policy { last: 2, ..Policy::default() }), "a192 a193 b001 a002");
    assert_eq!(kept(Policy { hourly: 3, ..Policy::default() }), "a191 a192 a193 b001 a002");
    assert_eq!(kept(Policy { daily: 4, ..Policy::default() }), "a000 a167 a191 a193 b001 a002");
    assert_eq!(kept(Policy { last: 2, weekly: 9, ..Policy::default() }), "a167 a192 a193 b001 a002");
}

#[tokio::test]
async fn a_backup_from_a_machine_with_a_wrong_clock_does_not_push_out_the_newest() {
    let store = Arc::new(InMemory::new());
    // Twice 1970, and 2286.
    for begun_ms in [1000, 2000, 10_000_000_000_000] {
        let id = new_id(begun_ms, 0);
        let head = Body::of(&Head { id: id.clone(), begun_ms, ..Head::default() });
        let done = Body::of(&Done { id: id.clone(), ..Done::default() });
        for (name, body) in [("head", head), ("done", done)] {
            let path = Path::from(format!("{id}/{name}"));
            store.put(&path, body.seal().expect("small").into()).await.expect("written");
        }
    }
    let place = Place::of(store, "memory");
    let unwanted = undb_backup::unwanted(&place, &Policy::default()).await.expect("listed");
    assert_eq!(unwanted, [new_id(1000, 0)]);
}

#[tokio::test]
async fn backups_that_lack_a_table_do_not_push_out_the_last_that_has_it() {
    let store = Arc::new(InMemory::new());
    for (begun_ms, lacks) in [(1000, 0), (2000, 1), (3000, 1)] {
        let id = new_id(begun_ms, 0);
        let tables = vec![TableHead { name: "t".into(), ..TableHead::default() }; lacks];
        let lacking = vec![Lacking { name: "t".into(), why: "no leader".into() }; lacks];
        let head = Body::of(&Head { id: id.clone(), begun_ms, is_of_all: true, tables, ..Head::default() });
        let done = Body::of(&Done { id: id.clone(), lacking, ..Done::default() });
        for (name, body) in [("head", head), ("done", done)] {
            let path = Path::from(format!("{id}/{name}"));
            store.put(&path, body.seal().expect("small").into()).await.expect("written");
        }
    }
    let place = Place::of(store, "memory");
    let unwanted = undb_backup::unwanted(&place, &Policy::default()).await.expect("listed");
    assert_eq!(unwanted, [new_id(2000, 0)]);
}

#[tokio::test]
async fn a_request_that_fails_says_why() {
    undb_runtime::tls::install_default_provider();
    let store = object_store::aws::AmazonS3Builder::new()
        .with_bucket_name("b")
        .with_skip_signature(true)
        .with_endpoint("https://127.0.0.1:1")
        .with_retry(object_store::RetryConfig { max_retries: 0, ..Default::default() });
    let place = Place::of(Arc::new(store.build().expect("a client")), "s3://b");
    let said = undb_backup::list(&place).await.expect_err("nobody listens").to_string();
    assert!(said.contains("Connection refused"), "{said}");
}

#[tokio::test]
async fn a_prune_removes_only_abandoned_temporary_files() {
    let dir = tempfile::tempdir().expect("temp dir");
    let files = [
        ("20270101-000000-00000001/head#1", 7200, false),
        ("20270101-000000-00000002/head#1", 0, true),
        ("20270101-000000-00000003/deleted", 0, false),
        ("20270101-000000-00000003/objects/ab#2", 0, false),
        ("changes/c/1/000000000001-1-2-3-0-0#1", 7200, false),
        ("notes/draft#1", 7200, true),
    ];
    for (name, age_s, _) in files {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        let modified = std::time::SystemTime::now() - std::time::Duration::from_secs(age_s);
        std::fs::File::create(path).and_then(|file| file.set_modified(modified)).expect("created");
    }
    let place = undb_backup::Place::open(&dir.path().display().to_string()).expect("opened");
    undb_backup::prune(&place, &Policy::default()).await.expect("pruned");
    for (name, _, stays) in files {
        assert_eq!(dir.path().join(name).exists(), stays, "{name}");
    }
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 2, "empty folders are removed");
}
