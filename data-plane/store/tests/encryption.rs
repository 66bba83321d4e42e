//! Whole stores that are encrypted: what their disks show, keys that are wrong, and keys that change.

use crate::support::{Cluster, PATIENCE};
use prost::Message;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_proto::v1::{self, bulk_client::BulkClient};
use undb_store::directory::{Directory, KeyFile, read_identity};
use undb_store::{CacheMode, Config, StorageConfig, StoreError};
use undb_types::{Partitioning, encode_key};
use undb_vfs::{Fault, Fs, MasterKeys, OpKind, OsFs, SimFs, read_file, write_file_atomic};

const MIB: u64 = 1 << 20;
/// In every key and every value.
const SECRET: &str = "s3cr3t-of-a-user";

fn key_file(dir: &Path) -> PathBuf {
    dir.with_extension("keys")
}

fn new_key() -> String {
    MasterKeys::generate().expect("random numbers")
}

fn put_keys(dir: &Path, text: &str) {
    write_file_atomic(&OsFs::default(), &key_file(dir), text.as_bytes()).expect("written");
}

fn id_of(text: &str) -> String {
    MasterKeys::parse(text).expect("keys").first().to_string()
}

fn needed_by(dir: &Path) -> String {
    let identity = read_identity(&OsFs::default(), dir).expect("read").expect("a store");
    identity.encryption.expect("encrypted").key_id
}

fn encrypted(config: &mut Config) {
    if !config.dir.exists() {
        put_keys(&config.dir, &new_key());
    }
    config.encryption_key_file = Some(key_file(&config.dir));
}

fn tiered(config: &mut Config) {
    let at = |tier| Some(config.dir.with_extension(tier));
    config.storage = StorageConfig {
        log: at("log"),
        log_bytes: 4 * MIB,
        values: at("values"),
        cache: at("cache"),
        cache_bytes: 2 * MIB,
        ..StorageConfig::default()
    };
    config.engine.cache = CacheMode::Page;
}

fn on_a_device(config: &mut Config) {
    (config.storage.device, config.storage.device_bytes) =
        (Some(config.dir.with_extension("device")), 64 * MIB);
    config.engine.cache = CacheMode::Direct;
}

/// Every fourth stays in the index. None compresses.
fn value(key: u64) -> Vec<u8> {
    let mut noise = vec![0; if key.is_multiple_of(4) { 20 } else { 16_000 }];
    rand::rngs::StdRng::seed_from_u64(key).fill_bytes(&mut noise);
    [SECRET.as_bytes(), &noise].concat()
}

async fn write(cluster: &Cluster, keys: Range<u64>) {
    cluster.write_patiently(keys, |key| (format!("{SECRET}{key}"), value(key))).await;
}

async fn assert_values(cluster: &Cluster, keys: Range<u64>) {
    let caller = cluster.caller();
    for key in keys {
        let found = caller.get(&format!("{SECRET}{key}")).await.expect("acknowledged");
        assert!(found.value == value(key), "key {key}");
    }
}

/// All below a directory, by their paths in it.
fn files(root: &Path) -> BTreeMap<String, Vec<u8>> {
    let (mut found, mut paths) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = paths.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            paths.extend(entries.map(|entry| entry.expect("entry").path()));
        } else {
            let name = path.strip_prefix(root).expect("below it").display().to_string();
            found.insert(name, std::fs::read(&path).expect("read"));
        }
    }
    found
}

/// Brings the secret to every place that a store has, and gives the files in which it can be found.
async fn files_that_tell(tune: fn(&mut Config)) -> Vec<String> {
    let mut cluster = Cluster::start_real(1, tune).await;
    write(&cluster, 0..500).await;
    let key = encode_key(Partitioning::Range, SECRET.as_bytes(), b"");
    let record = v1::Record { key, value: value(1).into(), ..Default::default() };
    let stage = v1::StageRequest {
        header: Some(cluster.caller().header(cluster.nodes[0].store_id)),
        load_id: 1,
        number: 0,
        part: record.encode_length_delimited_to_vec().into(),
    };
    let mut bulk =
        BulkClient::new(undb_runtime::rpc::channel(&cluster.nodes[0].address).expect("an address"));
    // After a burst of writes, a store with a small disk is busy until it has measured its free space again.
    let began = std::time::Instant::now();
    while let Some(error) = bulk.stage(stage.clone()).await.expect("an answer").into_inner().error {
        assert!(error.code() == v1::ErrorCode::ServerBusy && began.elapsed() < PATIENCE, "{error:?}");
        cluster.control.next_heartbeat().await;
    }
    let first = cluster.shard.clone();
    cluster.shard.shard_id = 12;
    cluster.shard.range = Some(v1::KeyRange { start: SECRET.into(), ..Default::default() });
    cluster.create(0, 102, false).await.expect("created");
    cluster.shard = first;
    cluster.down(0).await;
    // A start gives the load up, and only reads fill the cache.
    let root = cluster.nodes[0].dir.parent().expect("that of the cluster").to_owned();
    let mut all = files(&root.join("s0/bulk"));
    all = all.into_iter().map(|(name, bytes)| (format!("s0/bulk/{name}"), bytes)).collect();
    assert_eq!(all.len(), 1);
    cluster.up_on(0, None).await.expect("it starts again");
    assert_values(&cluster, 0..500).await;
    cluster.down(0).await;
    all.append(&mut files(&root));

    // Descriptors have their keys in base 16.
    let hex: String = SECRET.bytes().map(|byte| format!("{byte:02x}")).collect();
    let tells = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        text.contains(SECRET) || text.contains(&hex)
    };
    all.into_iter().filter(|(_, bytes)| tells(bytes)).map(|(name, _)| name).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_and_values_are_found_in_every_part_of_a_plain_store_and_in_none_of_an_encrypted_one() {
    let plain = files_that_tell(tiered).await;
    for place in
        ["s0.log/log/", "s0.values/data/", "s0.cache/", "s0/engine/index/", "s0/bulk/", "s0/replicas/"]
    {
        assert!(plain.iter().any(|name| name.starts_with(place)), "{place}: {plain:?}");
    }
    let tune = |config: &mut Config| {
        tiered(config);
        encrypted(config);
    };
    assert_eq!(files_that_tell(tune).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_on_a_device_and_past_the_page_cache() {
    assert!(files_that_tell(on_a_device).await.contains(&"s0.device".into()));
    let tune = |config: &mut Config| {
        on_a_device(config);
        encrypted(config);
    };
    assert_eq!(files_that_tell(tune).await, [""; 0]);
}

#[track_caller]
fn assert_refused(started: Result<(), StoreError>, words: &str) {
    let error = started.expect_err("refused");
    assert!(matches!(error, StoreError::WrongKey { .. }) && error.to_string().contains(words), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_key_a_store_does_not_start_and_changes_nothing() {
    let mut cluster = Cluster::start_tuned(1, encrypted).await;
    write(&cluster, 0..8).await;
    cluster.crash(0, 1).await;
    let dir = cluster.nodes[0].dir.clone();
    let (right, before) = (std::fs::read_to_string(key_file(&dir)).expect("read"), files(&dir));
    put_keys(&dir, &new_key());
    assert_refused(cluster.up(0).await, &format!("but not key {}", id_of(&right)));
    put_keys(&dir, &right[..right.len() - 3]);
    assert_refused(cluster.up(0).await, "line 2 is not a key");
    std::fs::remove_file(key_file(&dir)).expect("removed");
    assert_refused(cluster.up(0).await, "restore the key file");
    cluster.tune = |_| {};
    assert_refused(cluster.up(0).await, &format!("is encrypted with key {}", id_of(&right)));
    assert!(files(&dir) == before);

    put_keys(&dir, &right);
    cluster.tune = encrypted;
    cluster.up(0).await.expect("it starts");
    assert_values(&cluster, 0..8).await;
    (cluster.shard.shard_id, cluster.table.engine) = (12, "sled".into());
    assert!(cluster.create(0, 102, false).await.expect_err("refused").message.contains("not be encrypted"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_has_begun_plain_takes_no_key_and_its_identity_knows_of_none() {
    let mut cluster = Cluster::start(1).await;
    cluster.down(0).await;
    let dir = cluster.nodes[0].dir.clone();
    put_keys(&dir, &new_key());
    cluster.tune = encrypted;
    assert_refused(cluster.up(0).await, "start a new store with it");
    let identity = std::fs::read_to_string(dir.join("identity.json")).expect("read");
    assert!(!identity.contains("encryption") && !identity.contains("\"format_version\": 4"), "{identity}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_goes_over_to_a_new_key_while_it_serves_and_then_does_without_the_old_one() {
    let mut cluster = Cluster::start_tuned(1, encrypted).await;
    write(&cluster, 0..40).await;
    let (dir, new) = (cluster.nodes[0].dir.clone(), new_key());
    put_keys(&dir, &(new.clone() + &std::fs::read_to_string(key_file(&dir)).expect("read")));
    cluster.control.wait("the new key", |_| (needed_by(&dir) == id_of(&new)).then_some(())).await;
    put_keys(&dir, &new);
    // More than a segment.
    write(&cluster, 40..420).await;
    cluster.crash(0, 7).await;
    cluster.up(0).await.expect("it recovers");
    assert_values(&cluster, 0..420).await;
}

/// What a start does to its directory.
fn unlocked(fs: impl Fs, dir: &Path) -> Result<Directory, StoreError> {
    let mut directory = Directory::open(Arc::new(fs), dir)?;
    directory.unlock(Some(&KeyFile::read(&key_file(dir))?))?;
    Ok(directory)
}

#[test]
fn a_rotation_writes_the_identity_alone_and_an_old_copy_of_that_opens_no_newer_file() {
    let root = tempfile::tempdir().expect("tempdir");
    let (dir, old, new) = (root.path().join("a"), new_key(), new_key());
    let open = || unlocked(OsFs::default(), &dir).expect("it opens");
    put_keys(&dir, &old);
    write_file_atomic(&*open().fs, &dir.join("log/old"), b"old").expect("written");
    let before = files(&dir);
    put_keys(&dir, &(new.clone() + &old));
    open().keep_level(1, 1).expect("written");
    let changed: Vec<String> = files(&dir)
        .into_iter()
        .filter(|(name, bytes)| before.get(name) != Some(bytes))
        .map(|file| file.0)
        .collect();
    assert_eq!(changed, ["identity.json", "identity.json.copy"]);
    assert_eq!(open().identity.format_version, 4, "older builds must not open it");
    write_file_atomic(&*open().fs, &dir.join("log/new"), b"new").expect("written");

    std::fs::write(dir.join("identity.json"), &before["identity.json"]).expect("write");
    put_keys(&dir, &old);
    assert_eq!(read_file(&*open().fs, &dir.join("log/old")).expect("read"), b"old");
    let error = read_file(&*open().fs, &dir.join("log/new")).expect_err("another data key");
    assert!(error.to_string().contains("identity.json is older"), "{error}");
}

#[test]
fn every_file_is_read_after_a_power_failure_at_any_step_of_a_first_start_and_a_rotation() {
    let [old, new] = [new_key(), new_key()];
    for seed in 0..4 {
        for step in 0.. {
            let root = tempfile::tempdir().expect("tempdir");
            let (dir, fs, mut written) = (root.path().join("a"), SimFs::new(root.path()), Vec::new());
            fs.crash_at(step);
            let has_ended =
                [(old.clone(), "log/1"), (new.clone() + &old, "log/2")].iter().all(|(keys, name)| {
                    std::fs::write(key_file(&dir), keys).expect("write");
                    let Ok(directory) = unlocked(fs.clone(), &dir) else { return false };
                    write_file_atomic(&*directory.fs, &dir.join(name), b"x")
                        .map(|()| written.push(*name))
                        .is_ok()
                });
            assert!(has_ended != fs.crashed(), "it fails by itself");
            fs.crash(step * 10 + seed);
            if !written.is_empty() && needed_by(&dir) == id_of(&new) {
                // As a person may, who has seen that. Either copy of the identity must do.
                std::fs::write(key_file(&dir), &new).expect("write");
                std::fs::remove_file(dir.join(["identity.json", "identity.json.copy"][seed as usize % 2]))
                    .expect("removed");
            }
            let directory =
                unlocked(SimFs::new(root.path()), &dir).unwrap_or_else(|e| panic!("step {step}: {e}"));
            for name in
                ["log/1", "log/2"].iter().filter(|name| written.contains(name) || dir.join(name).exists())
            {
                assert_eq!(read_file(&*directory.fs, &dir.join(name)).expect("read"), b"x", "step {step}");
            }
            if has_ended {
                assert!(step > 40, "only {step} steps");
                break;
            }
        }
    }
}

#[test]
fn a_rotation_that_fails_leaves_the_old_key_in_use_and_is_made_good() {
    let root = tempfile::tempdir().expect("tempdir");
    let (dir, fs, old, new) = (root.path().join("a"), SimFs::new(root.path()), new_key(), new_key());
    put_keys(&dir, &old);
    drop(unlocked(fs.clone(), &dir).expect("new"));
    put_keys(&dir, &(new.clone() + &old));
    fs.inject(Fault::new(OpKind::Write, std::io::ErrorKind::StorageFull));
    let mut directory = unlocked(fs.clone(), &dir).expect("it starts on a full disk");
    assert_eq!(directory.key_id(), Some(&*id_of(&old)));
    fs.heal();
    // Behind the rename: the identity has the new key, and nobody is told.
    fs.inject(Fault::new(OpKind::SyncDir, std::io::ErrorKind::Other).skip(1).times(1));
    let mut rotate = || directory.rotate(&KeyFile::read(&key_file(&dir)).expect("keys"));
    rotate().expect_err("the sync fails");
    assert_eq!(needed_by(&dir), id_of(&new));
    put_keys(&dir, &old);
    rotate().expect("the way back");
    assert_eq!(needed_by(&dir), id_of(&old));
    put_keys(&dir, &new);
    assert_refused(rotate(), "which is in use");
    assert_eq!(needed_by(&dir), id_of(&old), "a file of somebody else takes no store over");
    put_keys(&dir, &format!("{new}# replaces {}\n", id_of(&old)));
    rotate().expect("a store that runs does without a key that is said to be lost");
    assert_eq!(needed_by(&dir), id_of(&new));
}
