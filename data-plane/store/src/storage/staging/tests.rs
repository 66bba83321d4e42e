//! Staging and installing on a simulated disk, without Raft.

use super::{entry, *};
use crate::storage::disk_gate::Measured;
use prost::Message;
use undb_engine::shard::{Shard, ShardOptions};
use undb_engine::tree::{EngineKind, Tree};
use undb_log::{Log, LogOptions};
use undb_types::{LogId, ReplicaId, ShardId, encode_key};
use undb_vfs::{Fault, OpKind, SimFs};

type Failure = Box<dyn std::error::Error>;

const PARTS: u32 = 3;
const PART_LEN: u32 = 4;
const THRESHOLD: u32 = 256;

fn group(shard: u64) -> GroupId {
    GroupId { shard: ShardId(shard), replica: ReplicaId(7) }
}

/// The records of a part. Half of the values are above the threshold.
fn records_of(number: u32, large_bytes: usize) -> impl Iterator<Item = v1::Record> {
    (number * PART_LEN..(number + 1) * PART_LEN).map(move |i| v1::Record {
        key: encode_key(Partitioning::Range, format!("k{i:02}").as_bytes(), b""),
        value: vec![i as u8; if i % 2 == 0 { large_bytes } else { i as usize }].into(),
        expire_at_ms: if i % 3 == 0 { 1 << 50 } else { 0 },
        kind: i,
        ..Default::default()
    })
}

/// The disk of one store.
struct Disk {
    fs: SimFs,
    gate: Arc<DiskGate>,
    log: Log,
    engine: Arc<Engine>,
    staging: Arc<Staging>,
    root: PathBuf,
    large_bytes: usize,
}

impl Disk {
    fn open(root: &Path) -> Disk {
        let sim = SimFs::new(root);
        let fs: Arc<dyn Fs> = Arc::new(sim.clone());
        for dir in ["log", "engine"] {
            undb_vfs::create_dir(&*fs, &root.join(dir)).expect("a directory");
        }
        let options = LogOptions {
            segment_bytes: 32 << 10,
            frame_bytes_max: 16 << 10,
            reserve_bytes: 4096,
            preallocate: false,
            ..LogOptions::default()
        };
        let log = Log::open(fs.clone(), &root.join("log"), options).expect("a log");
        // A load has two data files.
        let options = undb_engine::EngineOptions { data_file_bytes: 3500, ..Default::default() };
        let engine = Engine::open(fs.clone(), &root.join("engine"), log.clone(), options).expect("an engine");
        let gate = Arc::new(DiskGate::default());
        let staging = Arc::new(Staging::open(fs, root, gate.clone(), engine.clone()));
        Disk { fs: sim, gate, log, engine, staging, root: root.into(), large_bytes: 1000 }
    }

    fn after_power_failure(self, seed: u64) -> Disk {
        let root = self.root.clone();
        self.fs.crash(seed);
        self.log.clone().close();
        drop(self);
        Disk::open(&root)
    }

    fn tree(&self, group: GroupId) -> Arc<dyn Tree> {
        self.engine.open_tree(group, EngineKind::Separated, THRESHOLD).expect("a tree")
    }

    fn stage(&self, group: GroupId) -> Answer<v1::StagedLoad> {
        let (name, all) = (Name { shard: group.shard.0, load_id: 1 }, KeyRange::all());
        let to = Destination { group, keys: (&all, Partitioning::Range) };
        for number in 0..PARTS {
            let records = records_of(number, self.large_bytes);
            let part: Vec<u8> = records.flat_map(|record| record.encode_length_delimited_to_vec()).collect();
            self.staging.add(name, (number, &part), &to, |_, _| Ok(()))?;
        }
        Ok(v1::StagedLoad { index: 1, ..self.staging.whole(name, PARTS, &all)? })
    }

    fn pinned(&self, group: GroupId) -> Answer<v1::StagedLoad> {
        let load = self.stage(group)?;
        self.staging.pin(group, &load).map(|()| load)
    }

    fn install(&self, group: GroupId, load: v1::StagedLoad) -> Result<(), Failure> {
        let shard = Shard::open(self.engine.tree(group).ok_or("no tree")?, ShardOptions::default())?;
        let payload = entry::encode(&v1::LoadEntry { load: Some(load), now_ms: 1, expire_at_ms: 0 });
        let id = LogId { term: 1, leader: 1, index: load.index };
        entry::apply(&(self.staging.clone(), group), &shard, id, &payload, |_| {})?;
        Ok(())
    }

    fn remove_all(&self) -> io::Result<()> {
        self.staging.all().into_iter().try_for_each(|(name, kept, _)| self.staging.remove(name, kept))
    }

    fn collect(&self) {
        for now_ms in 1..=3 {
            self.engine.gc_step(now_ms).expect("collected");
        }
    }

    fn count(&self, dir: &str) -> usize {
        self.fs.list(&self.root.join(dir)).map_or(0, |names| names.len())
    }

    fn assert_loaded(&self, group: GroupId) {
        let tree = self.tree(group);
        for record in (0..PARTS).flat_map(|number| records_of(number, self.large_bytes)) {
            let row = tree.get(&record.key).expect("read").expect("there");
            let found = (row.value, row.meta.kind, row.meta.expire_at_ms);
            assert_eq!(found, (Some(record.value), record.kind, record.expire_at_ms));
        }
        let report = self.engine.scrub().expect("checked");
        assert_eq!((report.keys, report.problems), ((PARTS * PART_LEN).into(), vec![]));
    }
}

fn fast_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory")
}

#[test]
fn after_a_power_failure_at_any_operation_a_pinned_load_installs_and_any_other_leaves_nothing() {
    for operation in 0.. {
        let dir = fast_dir();
        let disk = Disk::open(dir.path());
        disk.tree(group(1));
        disk.fs.crash_at(disk.fs.ops() + operation);
        let pinned = disk.pinned(group(1)).ok();
        let is_done =
            pinned.is_some_and(|load| disk.install(group(1), load).is_ok()) && disk.remove_all().is_ok();
        assert!(is_done || disk.fs.crashed(), "operation {operation} fails without a crash");
        let disk = disk.after_power_failure(operation);
        disk.collect();
        // Raft applies the entry again.
        if let Some(load) = pinned {
            disk.install(group(1), load).unwrap_or_else(|error| panic!("operation {operation}: {error}"));
        }
        disk.remove_all().expect("removed");
        disk.collect();
        assert_eq!(disk.count("bulk"), 0, "operation {operation}");
        match pinned {
            Some(_) => disk.assert_loaded(group(1)),
            None => assert_eq!(disk.count("engine/data"), 0, "operation {operation}"),
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn a_load_that_was_pinned_as_parts_installs() {
    let dirs = [fast_dir(), fast_dir()];
    let [current, disk] = dirs.each_ref().map(|dir| Disk::open(dir.path()));
    current.tree(group(1));
    let load = current.stage(group(1)).expect("staged");
    let path = disk.root.join("bulk/1-1");
    undb_vfs::create_dir(&disk.fs, &path).expect("created");
    for number in 0..PARTS {
        let records = records_of(number, disk.large_bytes);
        let part: Vec<u8> = records.flat_map(|record| record.encode_length_delimited_to_vec()).collect();
        write_file_atomic(&disk.fs, &path.join(number.to_string()), &part).expect("written");
    }
    write_file_atomic(&disk.fs, &path.join("pin-1"), &[]).expect("written");
    let disk = disk.after_power_failure(1);
    disk.tree(group(1));
    disk.install(group(1), load).expect("installed");
    disk.assert_loaded(group(1));
}

#[test]
fn large_values_are_written_once_and_are_no_garbage_while_they_wait() {
    let dir = fast_dir();
    let disk = Disk { large_bytes: 1 << 20, ..Disk::open(dir.path()) };
    disk.tree(group(1));
    let written = || disk.fs.counters().total.written_bytes;
    let before = written();
    let load = disk.pinned(group(1)).expect("pinned");
    let report = disk.engine.gc_step(1).expect("collected");
    assert!(report.deleted.is_empty() && report.space_amplification < 2.0, "{report:?}");
    disk.install(group(1), load).expect("installed");
    let bytes = written() - before;
    assert!((load.bytes..load.bytes + load.bytes / 20).contains(&bytes), "{bytes} for {}", load.bytes);
    let installed = disk.fs.counters().total.of(undb_vfs::WriteCause::Install).content_bytes;
    assert!(installed > bytes / 10 * 9, "{installed} of {bytes} bytes count as an install");
    disk.remove_all().expect("removed");
    disk.collect();
    disk.assert_loaded(group(1));
    disk.engine.drop_tree(group(1)).expect("dropped");
    disk.engine.flush_all().expect("flushed");
    disk.collect();
    assert_eq!(disk.count("engine/data"), 0);
}

#[test]
fn a_load_that_is_given_up_or_meets_a_full_disk_frees_its_data_files() {
    let dir = fast_dir();
    let disk = Disk::open(dir.path());
    (1..=3).for_each(|shard| drop(disk.tree(group(shard))));
    disk.stage(group(1)).expect("staged");
    disk.pinned(group(2)).expect("pinned");
    disk.fs.inject(Fault::new(OpKind::Write, io::ErrorKind::StorageFull).on("rows").skip(1).times(1));
    let refusals = [(); 2].map(|()| disk.stage(group(3)).map(drop).map_err(|error| error.code()));
    assert_eq!(refusals, [Err(ErrorCode::DiskFull), Err(ErrorCode::NotFound)]);
    assert_eq!(disk.count("engine/data"), 5);
    disk.remove_all().expect("removed");
    disk.collect();
    assert_eq!((disk.count("engine/data"), disk.count("bulk"), disk.engine.poisoned()), (0, 0, None));
}

#[test]
fn a_load_is_neither_pinned_nor_installed_by_another_replica_of_its_shard() {
    let dir = fast_dir();
    let (disk, successor) = (Disk::open(dir.path()), GroupId { replica: ReplicaId(8), ..group(1) });
    let (_first, tree) = (disk.tree(group(1)), disk.tree(successor));
    let load = disk.pinned(group(1)).expect("pinned");
    assert_eq!(disk.staging.pin(successor, &load).map_err(|error| error.code()), Err(ErrorCode::NotFound));
    assert!(disk.install(successor, load).is_err() && tree.applied().log_id.is_none());
}

#[test]
fn corrupted_files_install_nothing() {
    for (file, offset) in [("rows", 2), ("rows", 20), ("seal", 13)] {
        let dir = fast_dir();
        let disk = Disk::open(dir.path());
        disk.tree(group(1));
        let load = disk.pinned(group(1)).expect("pinned");
        disk.fs.flip(&dir.path().join("bulk/1-1").join(file), offset, 1).expect("flipped");
        let disk = disk.after_power_failure(1);
        assert!(disk.install(group(1), load).is_err(), "{file}");
        assert_eq!(disk.engine.check().expect("checked").keys, 0);
    }
}

/// `UPDATE=1` writes the files. Never do that to a format that was released.
#[test]
fn the_staged_format_is_that_of_the_golden_files() {
    let dir = fast_dir();
    let disk = Disk::open(dir.path());
    disk.tree(group(1));
    disk.pinned(group(1)).expect("pinned");
    for file in ["rows", "seal"] {
        let bytes = undb_vfs::read_file(&disk.fs, &dir.path().join("bulk/1-1").join(file)).expect("read");
        let line = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
        let hex: String = bytes.chunks(32).map(line).collect();
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/staged-{file}-v1.hex"));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&golden, &hex).expect("written");
        }
        assert_eq!(hex, std::fs::read_to_string(golden).expect("a golden file"));
    }
}

#[test]
fn a_load_whose_write_stalls_holds_up_no_other() {
    let dir = fast_dir();
    let disk = Disk::open(dir.path());
    (1..=2).for_each(|shard| drop(disk.tree(group(shard))));
    let stalled = disk.staging.contents_for_part(Name { shard: 1, load_id: 1 }, 0).expect("listed");
    let _writing = stalled.lock();
    let load = disk.pinned(group(2)).expect("pinned");
    disk.install(group(2), load).expect("installed");
    assert_eq!(disk.staging.all().len(), 2);
}

#[test]
fn loads_of_several_shards_are_not_promised_the_same_room() {
    // An install needs 1,632 bytes for the index and the small values.
    let for_one = 2000;
    let dir = fast_dir();
    let disk = Disk::open(dir.path());
    (1..=2).for_each(|shard| drop(disk.tree(group(shard))));
    let pin = |shard| disk.pinned(group(shard)).map(drop).map_err(|error| error.code());
    disk.gate.measured(&[(Measured { capacity: 100_000, free: for_one }, 0)]);
    assert_eq!([pin(1), pin(2), pin(1)], [Ok(()), Err(ErrorCode::ServerBusy), Ok(())]);
    disk.gate.measured(&[(Measured { capacity: 100_000, free: 2 * for_one }, 0)]);
    assert_eq!(pin(2), Ok(()));
}
