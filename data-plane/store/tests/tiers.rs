//! Whole stores with tiers and on a device, and tiers that are not theirs.

use crate::support::Cluster;
use crate::support::caller::mutation;
use rand::{Rng, SeedableRng};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use undb_proto::v1::{self, ErrorCode};
use undb_store::directory::Directory;
use undb_store::{CacheMode, Config, StorageConfig, StoreError};
use undb_vfs::{Fault, Fs, OpKind, OsFs, OsOptions, SimFs};

const MIB: u64 = 1 << 20;
const VALUES_IN_MIB: u64 = 64;

fn beside(dir: &Path) -> StorageConfig {
    let at = |tier| Some(dir.with_extension(tier));
    StorageConfig { log: at("log"), values: at("values"), ..StorageConfig::default() }
}

fn tiered(config: &mut Config) {
    let cache = Some(config.dir.with_extension("cache"));
    config.storage = StorageConfig {
        log_bytes: 8 * MIB,
        values_bytes: 20 * MIB,
        cache,
        cache_bytes: 4 * MIB,
        ..beside(&config.dir)
    };
    config.engine.cache = CacheMode::Page;
}

/// It does not compress.
fn value(key: u64) -> Vec<u8> {
    let mut value = vec![0; (MIB / VALUES_IN_MIB) as usize];
    rand::rngs::StdRng::seed_from_u64(key).fill_bytes(&mut value);
    value
}

async fn write(cluster: &Cluster, keys: Range<u64>) {
    cluster.write_patiently(keys, |key| (format!("k{key}"), value(key))).await;
}

async fn assert_values(cluster: &Cluster, keys: Range<u64>) {
    let caller = cluster.caller();
    for key in keys {
        assert!(caller.get(&format!("k{key}")).await.expect("acknowledged").value == value(key), "key {key}");
    }
}

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_holds_more_than_its_log_tier_and_starts_again_without_its_cache() {
    let mut cluster = Cluster::start_real(1, tiered).await;
    let (dir, keys) = (cluster.nodes[0].dir.clone(), 0..16 * VALUES_IN_MIB);
    write(&cluster, keys.clone()).await;
    assert_values(&cluster, keys.clone()).await;
    cluster.down(0).await;
    assert!((MIB..=8 * MIB).contains(&bytes_in(&dir.with_extension("log").join("log"))));
    assert!(bytes_in(&dir.with_extension("values").join("data")) > 8 * MIB);
    assert_eq!(bytes_in(&dir.join("log")) + bytes_in(&dir.join("engine/data")), 0);
    let cache = dir.with_extension("cache");
    assert!((3 * MIB..=4 * MIB).contains(&bytes_in(&cache)));
    std::fs::remove_dir_all(&cache).and_then(|()| std::fs::write(&cache, "no directory")).expect("spoilt");
    cluster.up_on(0, None).await.expect("it starts again");
    assert_values(&cluster, keys).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_values_tier_refuses_writes_until_something_is_deleted() {
    let cluster = Cluster::start_real(1, |config| {
        tiered(config);
        config.storage.values_bytes = 4 * MIB;
    })
    .await;
    let (caller, mut written) = (cluster.caller(), 6 * VALUES_IN_MIB);
    write(&cluster, 0..written).await;
    let refusal = loop {
        match caller.put(&format!("k{written}"), value(written)).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 12 * VALUES_IN_MIB, "more than both tiers hold");
    };
    assert_eq!(refusal.code(), ErrorCode::DiskFull);
    assert!(bytes_in(&cluster.nodes[0].dir.with_extension("values").join("data")) <= 4 * MIB);
    let delete = |key| mutation(&format!("k{key}"), v1::mutation::Op::Delete(Default::default()));
    caller.write((0..written).filter(|key| key % 4 != 0).map(delete).collect(), None).await.expect("deleted");
    write(&cluster, written..written + 3 * VALUES_IN_MIB).await;
    assert_values(&cluster, 0..1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_on_a_device_starts_again_with_it_and_not_with_a_blank_one() {
    let mut cluster = Cluster::start_real(1, |config| {
        config.storage.device = Some(config.dir.with_extension("device"));
        config.storage.device_bytes = 64 * MIB;
    })
    .await;
    let (dir, keys) = (cluster.nodes[0].dir.clone(), 0..6 * VALUES_IN_MIB);
    write(&cluster, keys.clone()).await;
    cluster.down(0).await;
    assert_eq!(bytes_in(&dir.join("log")) + bytes_in(&dir.join("engine")), 0);
    let (device, aside) = (dir.with_extension("device"), dir.with_extension("aside"));
    std::fs::rename(&device, &aside).expect("rename");
    assert_refused(cluster.up_on(0, None).await, "name the device that this store had");
    std::fs::File::create_new(&device).and_then(|blank| blank.set_len(64 * MIB)).expect("none was made");
    assert_refused(cluster.up_on(0, None).await, "name the device that this store had");
    std::fs::rename(&aside, &device).expect("rename");
    cluster.up_on(0, None).await.expect("it starts again");
    assert_values(&cluster, keys).await;

    (cluster.shard.shard_id, cluster.table.engine) = (12, "sled".into());
    assert!(cluster.create(0, 102, false).await.expect_err("refused").message.contains("file system"));
    cluster.table.engine = "device".into();
    cluster.create(0, 102, false).await.expect("created");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_device_takes_writes_again_when_something_is_deleted() {
    let cluster = Cluster::start_real(1, |config| {
        config.storage.device = Some(config.dir.with_extension("device"));
        config.storage.device_bytes = 64 * MIB;
        config.log = undb_store::LogConfig::default();
    })
    .await;
    let (caller, mut written) = (cluster.caller(), 48 * VALUES_IN_MIB);
    write(&cluster, 0..written).await;
    while !caller
        .put(&format!("k{written}"), value(written))
        .await
        .is_err_and(|e| e.code() == ErrorCode::DiskFull)
    {
        written += 1;
        assert!(written < 64 * VALUES_IN_MIB, "more than it holds");
    }
    let delete = |key: &u64| mutation(&format!("k{key}"), v1::mutation::Op::Delete(Default::default()));
    for keys in (0..written).filter(|key| key % 3 != 0).collect::<Vec<_>>().chunks(256) {
        caller.write(keys.iter().map(delete).collect(), None).await.expect("deleted");
    }
    write(&cluster, written..written + 8 * VALUES_IN_MIB).await;
    assert_values(&cluster, 0..1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_without_a_device_takes_no_table_that_asks_for_one() {
    let mut cluster = Cluster::start(1).await;
    (cluster.shard.shard_id, cluster.table.engine) = (12, "device".into());
    assert!(cluster.create(0, 102, false).await.expect_err("refused").message.contains("storage.device"));
}

/// What a start does to its directories.
fn start_on(fs: impl Fs, dir: &Path, storage: &StorageConfig) -> Result<(), StoreError> {
    let mut directory = Directory::open(Arc::new(fs), dir)?;
    directory.attach(storage, OsOptions::default())?;
    if directory.identity.registered() {
        return Ok(());
    }
    let path = directory.log().join("1.seg");
    undb_vfs::write_file_atomic(&*directory.fs, &path, b"x")
        .map_err(|source| StoreError::Io { path, source })?;
    directory.adopt("c", 1, "here:1")
}

fn start(dir: &Path, storage: &StorageConfig) -> Result<(), StoreError> {
    start_on(OsFs::default(), dir, storage)
}

#[track_caller]
fn assert_refused(started: Result<(), StoreError>, words: &str) {
    let error = started.expect_err("refused");
    assert!(matches!(error, StoreError::WrongTier { .. }) && error.to_string().contains(words), "{error}");
}

#[test]
fn a_tier_that_is_missing_empty_swapped_or_of_another_store_is_refused() {
    let root = tempfile::tempdir().expect("tempdir");
    let [a, b, plain, new, other] = ["a", "b", "plain", "new", "other"].map(|name| root.path().join(name));
    start(&a, &beside(&a)).and(start(&b, &beside(&b))).expect("new");
    start(&plain, &StorageConfig::default()).expect("new");
    let with_log = |log| StorageConfig { log, ..beside(&a) };
    assert_refused(start(&a, &with_log(None)), "set it again");
    assert_refused(start(&a, &with_log(Some(other.clone()))), "mount its disk");
    std::fs::create_dir(&other).expect("the refusal has made nothing");
    assert_refused(start(&a, &with_log(Some(other.clone()))), "mount its disk");
    assert_refused(
        start(&a, &StorageConfig { values: beside(&a).log, ..with_log(beside(&a).values) }),
        "swapped",
    );
    assert_refused(start(&a, &with_log(beside(&b).log)), "another store");
    assert_refused(start(&new, &beside(&a)), "another store");
    assert_refused(start(&new, &StorageConfig { values: Some(b), ..beside(&new) }), "holds other files");
    assert_refused(start(&plain, &beside(&plain)), "was created without it");

    std::fs::rename(a.with_extension("log"), &other).expect("rename");
    start(&a, &with_log(Some(other.clone()))).expect("a tier may move");
    std::fs::remove_file(other.join("log/1.seg")).expect("remove");
    assert_refused(
        start(&a, &with_log(Some(other))),
        "does not contain the data that this store wrote there",
    );
}

#[test]
fn half_a_copy_of_a_tier_is_refused_while_the_original_is_still_good() {
    let root = tempfile::tempdir().expect("tempdir");
    let [dir, from, to] = ["a", "a.values", "copy"].map(|name| root.path().join(name));
    let moved = StorageConfig { values: Some(to.clone()), ..beside(&dir) };
    let copy = |name| std::fs::copy(from.join(name), to.join(name)).expect("copy");
    start(&dir, &beside(&dir)).expect("new");
    std::fs::write(from.join("data/1"), "values").expect("write");
    std::fs::create_dir_all(to.join("data")).expect("made");
    copy("tier.json");
    assert_refused(start(&dir, &moved), "data/1 is missing or truncated");
    std::fs::write(to.join("data/1"), "val").expect("write");
    assert_refused(start(&dir, &moved), "data/1 is missing or truncated");
    start(&dir, &beside(&dir)).expect("the way back");
    copy("data/1");
    copy("tier.json");
    start(&dir, &moved).expect("whole");
    assert_refused(start(&dir, &beside(&dir)), "old copy");
}

#[test]
fn sizes_without_a_place_or_not_in_bytes_and_a_tier_in_the_directory_are_refused() {
    let inside = std::path::absolute("a/trash").ok();
    for (log, log_bytes, words) in
        [(None, MIB, "set both or neither"), (Some("b".into()), 20, "in bytes"), (inside, 0, "overlaps")]
    {
        let mut config = Config::new(std::path::PathBuf::from("a"), vec!["here:1".into()]);
        config.storage = StorageConfig { log, log_bytes, ..StorageConfig::default() };
        let error = config.validate().expect_err("refused").to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_part_that_was_restored_alone_is_refused() {
    for part in ["a/identity.json", "a.log/tier.json"] {
        let root = tempfile::tempdir().expect("tempdir");
        let (dir, part) = (root.path().join("a"), root.path().join(part));
        start(&dir, &beside(&dir)).expect("new");
        let old = std::fs::read(&part).expect("read");
        start(&dir, &beside(&dir)).expect("again");
        std::fs::write(&part, old).expect("write");
        assert_refused(start(&dir, &beside(&dir)), "old copy");
    }
}

#[test]
fn a_store_knows_its_tiers_after_a_power_failure_at_any_step_of_two_starts() {
    for step in 0.. {
        let root = tempfile::tempdir().expect("tempdir");
        let (dir, fs) = (root.path().join("a"), SimFs::new(root.path()));
        fs.crash_at(step);
        if (0..2).all(|_| start_on(fs.clone(), &dir, &beside(&dir)).is_ok()) {
            assert!(step > 80, "only {step} steps");
            return;
        }
        assert!(fs.crashed(), "it fails by itself");
        fs.crash(step);
        start_on(SimFs::new(root.path()), &dir, &beside(&dir))
            .unwrap_or_else(|error| panic!("step {step}: {error}"));
    }
}

#[test]
fn a_store_starts_on_a_full_tier_again_and_again() {
    let root = tempfile::tempdir().expect("tempdir");
    let (dir, fs) = (root.path().join("a"), SimFs::new(root.path()));
    for _ in 0..4 {
        start_on(fs.clone(), &dir, &beside(&dir)).expect("it starts");
        fs.inject(Fault::new(OpKind::Write, std::io::ErrorKind::StorageFull).on("a.values"));
    }
}
