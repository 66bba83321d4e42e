//! The project's log and engine, driven as a store drives them: one replica of each of eight shards. A write becomes
//! an entry, several are under way at once, each is synced and then applied, and upkeep runs beside that in threads of its own.
//!
//! What a store has on top is not here: consensus, sessions, the network.

use super::{Engine, Job, Peer, undb_disks};
use crate::Result;
use crate::engines::clock::{now, now_ms};
use crate::engines::flash::Recorder;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use undb_engine::EngineOptions;
use undb_engine::command::{Command, EntryHeader, Mutation, encode};
use undb_engine::gc::Throttle;
use undb_engine::shard::{AppliedEntry, Payload, SCAN_BYTES_MAX, ScanRequest, Shard, ShardOptions};
use undb_engine::tree::EngineKind;
use undb_load::starts;
use undb_log::{Done, Entry, Log, LogOptions};
use undb_types::{GroupId, KeyRange, LogId, ReplicaId, ShardId};
use undb_vfs::Fs;

const SHARDS: u64 = 8;
/// The pause between two rounds of upkeep: the default of a store.
const UPKEEP_EVERY: Duration = Duration::from_millis(200);
/// Of each kind. The data is cut into some 400 small files here, which the peers keep open too.
const OPEN_FILES: usize = 448;

pub struct Undb {
    fs: Arc<dyn Fs>,
    recorder: Option<Recorder>,
    store: Arc<Store>,
    upkeep: Vec<JoinHandle<()>>,
}

struct Store {
    log: Log,
    engine: Arc<undb_engine::Engine>,
    /// In the order of their keys.
    shards: Vec<Replica>,
    /// What the log keeps of one shard.
    retained_bytes: u64,
    throttle: Throttle,
    is_ending: AtomicBool,
}

struct Replica {
    id: GroupId,
    start: Bytes,
    shard: Shard,
    appended: Mutex<Appended>,
    applying: Mutex<()>,
}

#[derive(Default)]
struct Appended {
    last: u64,
    /// Those that are not applied yet.
    entries: VecDeque<(LogId, Bytes)>,
}

impl Undb {
    pub fn open(job: &Job) -> Result<Self> {
        let mut fs = undb_disks::open(job)?;
        let recorder = (!job.erase_units.is_empty()).then(Recorder::default);
        if let Some(recorder) = &recorder {
            fs = recorder.wrap(fs);
        }
        let options = LogOptions {
            segment_bytes: job.file_bytes(),
            // It serves followers, and there are none.
            cache_bytes: 0,
            // A quarter of a segment, as with the defaults of both.
            reserve_bytes: job.file_bytes() / 4,
            open_files_max: OPEN_FILES,
            now_ms,
            ..LogOptions::default()
        };
        let log = Log::open(fs.clone(), &undb_disks::log_dir(job), options)?;
        let options = EngineOptions {
            data_file_bytes: job.file_bytes(),
            data_files_open_max: OPEN_FILES,
            memtable_bytes: job.file_bytes(),
            log_tail_bytes_max: 8 * job.file_bytes(),
            value_cache_bytes: job.cache_bytes() / 2,
            block_cache_bytes: job.cache_bytes() / 2,
            space_amplification_max: job.space_cap,
            ..EngineOptions::within_memory(job.cache_bytes())
        };
        let engine = undb_engine::Engine::open(fs.clone(), &job.dir.join("engine"), log.clone(), options)?;
        engine.keep_cold_apart();
        if job.log_tier_bytes() > 0 {
            engine.set_log_room_bytes(job.log_tier_bytes());
        }
        let kind = if job.engine == Peer::Lsm { EngineKind::Lsm } else { EngineKind::Separated };
        let replica = |(start, number): (Bytes, u64)| -> Result<Replica> {
            let id = GroupId { shard: ShardId(number), replica: ReplicaId(number) };
            let tree = engine.open_tree(id, kind, job.threshold_bytes)?;
            let shard = Shard::open(tree, ShardOptions::default())?;
            Ok(Replica { id, start, shard, appended: Mutex::default(), applying: Mutex::default() })
        };
        let shards = starts(SHARDS).into_iter().zip(1..).map(replica).collect::<Result<_>>()?;
        let is_ending = AtomicBool::new(false);
        // Smaller files are full sooner.
        let pause =
            UPKEEP_EVERY.mul_f64(job.file_bytes() as f64 / LogOptions::default().segment_bytes as f64);
        let (retained_bytes, throttle) = (job.file_bytes(), Throttle::default());
        let store = Arc::new(Store { log, engine, shards, retained_bytes, throttle, is_ending });
        let rounds = [("undb-index", Store::maintain as fn(&Store) -> _), ("undb-gc", Store::collect)];
        let upkeep = rounds.map(|(name, round)| {
            let store = store.clone();
            std::thread::Builder::new().name(name.into()).spawn(move || {
                while !store.is_ending.load(Ordering::Relaxed) {
                    if !round(&store).unwrap_or_else(|error| panic!("upkeep failed: {error}")) {
                        std::thread::sleep(pause);
                    }
                }
            })
        });
        Ok(Self { fs, recorder, store, upkeep: upkeep.into_iter().collect::<std::io::Result<_>>()? })
    }
}

impl Drop for Undb {
    fn drop(&mut self) {
        self.store.is_ending.store(true, Ordering::Relaxed);
        for upkeep in self.upkeep.drain(..) {
            // A panic there was reported when it happened.
            let _ = upkeep.join();
        }
    }
}

impl Engine for Undb {
    fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.store.write(self.store.replica(&key), Mutation::put(key, value))
    }

    fn get(&self, key: &Bytes) -> Result<Option<usize>> {
        let reading = self.store.replica(key).shard.get(std::slice::from_ref(key), now_ms(), false)?;
        let row = reading.rows.into_iter().next().flatten();
        Ok(row.and_then(|row| row.value).map(|value| value.len()))
    }

    fn scan(&self, from: &Bytes, records: usize) -> Result<usize> {
        let range = KeyRange { start: from.clone(), end: Bytes::new() };
        let request =
            ScanRequest { range, limit: records, bytes_max: SCAN_BYTES_MAX, ..ScanRequest::default() };
        let page = self.store.replica(from).shard.scan(&request, now_ms())?;
        Ok(std::hint::black_box(page.rows).len())
    }

    fn disk_bytes(&self, job: &Job) -> u64 {
        undb_disks::used_bytes(job, &*self.fs)
    }

    fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_ref()
    }
}

impl Store {
    fn replica(&self, key: &Bytes) -> &Replica {
        let behind = self.shards.partition_point(|replica| replica.start <= *key);
        &self.shards[behind.saturating_sub(1)]
    }

    fn durably(&self, call: impl FnOnce(&Log, Done)) -> Result<()> {
        // As in a store. A channel of std yields the processor several times before it sleeps, a millisecond each under load.
        let (sender, receiver) = futures::channel::oneshot::channel();
        call(&self.log, Box::new(move |result| drop(sender.send(result))));
        Ok(futures::executor::block_on(receiver)??)
    }

    /// Synced first, then applied: the index points to where the log has the values.
    fn write(&self, replica: &Replica, mutation: Mutation) -> Result<()> {
        let header = EntryHeader { now_ms: now_ms(), ..Default::default() };
        let payload = encode(header, &[Command::write(vec![mutation])]);
        std::thread::sleep(self.throttle.reserve(payload.len() as u64, now()));
        let mut id = LogId { term: 1, leader: replica.id.replica.0, index: 0 };
        self.durably(|log, done| {
            let mut appended = replica.appended.lock();
            appended.last += 1;
            id.index = appended.last;
            appended.entries.push_back((id, payload.clone()));
            log.append(replica.id, vec![Entry { id, kind: 1, payload }], done);
        })?;
        // Entries are applied in their order, so whoever wakes first applies those before his own.
        let _one = replica.applying.lock();
        let next = || replica.appended.lock().entries.pop_front_if(|(next, _)| next.index <= id.index);
        while let Some((id, payload)) = next() {
            let at = self.log.locate(replica.id, id.index);
            replica.shard.apply(AppliedEntry { id, body: Payload::Commands(payload), at })?;
        }
        Ok(())
    }

    /// A round of flushes and merges; true when there is more to do at once.
    fn maintain(&self) -> Result<bool> {
        self.release_log()?;
        Ok(self.engine.maintain()?)
    }

    /// The same for garbage collection.
    fn collect(&self) -> Result<bool> {
        let began = now();
        let report = self.engine.gc_step(now_ms())?;
        self.throttle.collected(&report, now() - began);
        for replica in self.shards.iter().filter(|_| report.wants_purge) {
            let Some(durable) = replica.shard.durable() else { continue };
            // A failure here fails the next write too.
            self.log.purge(replica.id, durable, Box::new(drop));
        }
        Ok(report.has_more())
    }

    /// The log of a shard is cut when it is long. As in a store, only what needs a flush makes one due.
    fn release_log(&self) -> Result<()> {
        let is_long = |replica: &&Replica| self.log.retained_bytes(replica.id) > self.retained_bytes;
        for replica in self.shards.iter().filter(is_long) {
            if replica.shard.durable() == self.log.state(replica.id).purged {
                replica.shard.flush()?;
            }
            if let Some(durable) = replica.shard.durable() {
                self.durably(|log, done| log.purge(replica.id, durable, done))?;
            }
        }
        Ok(())
    }
}
