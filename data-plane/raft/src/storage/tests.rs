//! openraft's own suite, on the shared log.

#[path = "../../tests/support/registers.rs"]
#[allow(dead_code)]
mod registers;

use super::{GroupLog, Queue};
use crate::kinds::Kinds;
use crate::state_machine::{Shared, StateMachine};
use openraft::StorageError;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use parking_lot::{Condvar, Mutex};
use registers::{Disk, Registers};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use undb_log::{Log, LogOptions};
use undb_types::{GroupId, ReplicaId, ShardId};
use undb_vfs::{Counters, File, Fs, OpenHow, OsFs, Space};

struct Builder;

impl StoreBuilder<Kinds, GroupLog, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, GroupLog, StateMachine), StorageError<Kinds>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = Log::open(Arc::new(OsFs::default()), dir.path(), LogOptions::default()).expect("opens");
        let group = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
        let shared = Shared::new(Registers::with_gaps(&Disk::default()), Default::default()).expect("reads");
        Ok((dir, GroupLog::new(log.clone(), Queue::new(&log), group), StateMachine::new(shared, log, group)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shared_log_passes_openrafts_suite() {
    Suite::test_all(Builder).await.expect("the suite passes");
}

#[tokio::test]
async fn entries_in_memory_and_in_files_read_alike() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let group = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
    let open = |cache_bytes| {
        let options = LogOptions { cache_bytes, ..LogOptions::default() };
        Log::open(Arc::new(OsFs::default()), dir.path(), options).expect("opens")
    };
    let entry = |index| undb_log::Entry {
        id: undb_types::LogId { term: 1, leader: 1, index },
        kind: crate::codec::KIND_COMMAND,
        payload: vec![index as u8; 100].into(),
    };
    let log = open(1 << 20);
    super::durable(|done| log.append(group, (0..50).map(entry).collect(), done)).await.expect("appends");
    assert!(log.read_cached(group, 0..50, usize::MAX).is_some_and(|cached| cached.len() == 50));
    let cached =
        GroupLog::new(log.clone(), Queue::new(&log), group).read(0, 50, usize::MAX).await.expect("reads");
    log.close();
    let log = open(0);
    assert!(log.read_cached(group, 0..50, usize::MAX).is_none());
    let cold =
        GroupLog::new(log.clone(), Queue::new(&log), group).read(0, 50, usize::MAX).await.expect("reads");
    assert_eq!(cached, cold);
}

#[tokio::test]
async fn large_commands_stay_in_the_log_and_are_never_filled_from_other_entries() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let group = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
    let log = Log::open(Arc::new(OsFs::default()), dir.path(), LogOptions::default()).expect("opens");
    let entry = |term, index| undb_log::Entry {
        id: undb_types::LogId { term, leader: 1, index },
        kind: crate::codec::KIND_COMMAND,
        payload: vec![index as u8; 100_000].into(),
    };
    super::durable(|done| log.append(group, vec![entry(1, 0), entry(1, 1)], done)).await.expect("appends");
    let mut own = GroupLog::new(log.clone(), Queue::new(&log), group);
    let hollow = openraft::RaftLogReader::try_get_log_entries(&mut own, 0..2).await.expect("reads");
    assert!(hollow.iter().all(super::is_hollow));
    assert_eq!(own.bytes_of(&hollow), 200_000);
    let whole = own.read(0, 2, usize::MAX).await.expect("reads");
    assert_eq!(own.fill(hollow.clone()).await.expect("fills"), whole);
    super::durable(|done| log.append(group, vec![entry(2, 1)], done)).await.expect("replaces");
    assert!(own.fill(hollow).await.is_err());
}

/// Syncs of files wait while this is true.
#[derive(Debug, Default)]
struct Held(Mutex<bool>, Condvar);

impl Held {
    fn set(&self, held: bool) {
        *self.0.lock() = held;
        self.1.notify_all();
    }

    fn pass(&self) {
        self.1.wait_while(&mut self.0.lock(), |held| *held);
    }
}

#[derive(Debug)]
struct SlowFs(OsFs, Arc<Held>);

#[derive(Debug)]
struct SlowFile(Arc<dyn File>, Arc<Held>);

impl Fs for SlowFs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(SlowFile(self.0.open(path, how)?, self.1.clone())))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.0.lock(path)
    }
    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.0.space(dir)
    }
    fn counters(&self) -> Counters {
        self.0.counters()
    }
}

impl File for SlowFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.1.pass();
        self.0.sync_data()
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }
}

/// The runtime has one thread here: were an append to block it, nothing would ever release the disk.
#[tokio::test]
async fn a_disk_that_hangs_lets_appends_wait_and_holds_up_no_thread() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let held = Arc::new(Held::default());
    let fs = Arc::new(SlowFs(OsFs::default(), held.clone()));
    let log = Log::open(fs, dir.path(), LogOptions::default()).expect("opens");
    let queue = Queue::new(&log);
    held.set(true);
    let append = |shard| {
        let group = GroupId { shard: ShardId(shard), replica: ReplicaId(1) };
        let mut log = GroupLog::new(log.clone(), queue.clone(), group);
        let log_id = crate::kinds::to_raft(undb_types::LogId { term: 1, leader: 1, index: 0 });
        let payload = openraft::EntryPayload::Normal(crate::kinds::Command(vec![1; 8 << 20].into()));
        let entry = crate::kinds::Entry { log_id, payload };
        tokio::spawn(async move { log.append([entry], IOFlushed::noop()).await.expect("appended") })
    };
    let appends: Vec<_> = (1..=12).map(append).collect();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    // Six entries fill the queue; the others wait for a place in it.
    assert_eq!(appends.iter().filter(|append| append.is_finished()).count(), 6);
    held.set(false);
    for append in appends {
        tokio::time::timeout(Duration::from_secs(60), append).await.expect("in time").expect("no panic");
    }
}
