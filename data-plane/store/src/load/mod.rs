//! The load of a replica: how much it is asked, where in its range, and whether one key is hot.
//!
//! ```text
//! request --> a few counters, and now and then its key into a sample --once a second--> Smoother, Shape --if it differs--> heartbeat
//! ```
//! A request takes no lock, but for those that go into the sample: the first 128 of a second, and 90 more whenever their number
//! doubles. The loop knows only replicas that were asked within the last seconds, so its cost does not depend on how many a store
//! has, and an idle one holds no sample.

mod sample;
mod smooth;

use crate::replica::Replica;
use crate::store::Store;
use bytes::Bytes;
use parking_lot::Mutex;
use sample::{SAMPLE_LEN_MIN, Shape};
use smooth::{Counts, Smoother};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_types::{Partitioning, hash_key_start};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Longer hash keys are not sampled: samples and heartbeats stay small.
const SAMPLED_BYTES_MAX: usize = 512;

/// Of one replica.
#[derive(Default)]
pub struct Load {
    reads: AtomicU64,
    writes: AtomicU64,
    read_bytes: AtomicU64,
    written_bytes: AtomicU64,
    refused_reads: AtomicU64,
    refused_writes: AtomicU64,
    refused_write_bytes: AtomicU64,
    /// Keys since the sample was taken last.
    offered: AtomicU64,
    /// Another one for each sample, or requests in a fixed order would always meet the same slots.
    salt: AtomicU64,
    // Leaf lock.
    sample: Mutex<Vec<Bytes>>,
    /// The loop knows of it.
    is_watched: AtomicBool,
    // Leaf lock.
    said: Mutex<Option<Box<v1::ShardLoad>>>,
}

/// One request, until it is answered.
pub struct Tally {
    load: Arc<Load>,
    keys: u64,
    /// Of its keys and values.
    bytes: u64,
    is_write: bool,
}

impl Load {
    /// What heartbeats say; none: next to nothing is asked.
    pub fn said(&self) -> Option<v1::ShardLoad> {
        self.said.lock().as_deref().cloned()
    }

    fn offer(&self, partitioning: Partitioning, key: &[u8]) {
        let Some(slot) = sample::slot(self.offered.fetch_add(1, Relaxed), self.salt.load(Relaxed)) else {
            return;
        };
        let start = hash_key_start(partitioning, key).filter(|start| start.len() <= SAMPLED_BYTES_MAX);
        // A copy: the key is a part of a message that may be large.
        let Some(start) = start.map(Bytes::copy_from_slice) else { return };
        let mut sample = self.sample.lock();
        match sample.get_mut(slot) {
            Some(place) => *place = start,
            None => sample.push(start),
        }
    }

    /// None: it goes on to fill.
    fn take_sample(&self) -> Option<Vec<Bytes>> {
        (self.offered.load(Relaxed) >= SAMPLE_LEN_MIN as u64).then(|| self.begin_sample())
    }

    fn begin_sample(&self) -> Vec<Bytes> {
        let mut sample = self.sample.lock();
        self.offered.store(0, Relaxed);
        self.salt.fetch_add(1 << 32, Relaxed);
        std::mem::take(&mut *sample)
    }

    fn take_counts(&self) -> Counts {
        let take = |count: &AtomicU64| count.swap(0, Relaxed) as f64;
        Counts {
            reads: take(&self.reads),
            writes: take(&self.writes),
            read_bytes: take(&self.read_bytes),
            written_bytes: take(&self.written_bytes),
            refused_reads: take(&self.refused_reads),
            refused_writes: take(&self.refused_writes),
            refused_write_bytes: take(&self.refused_write_bytes),
        }
    }
}

impl Tally {
    /// Counts the request by what became of it. One that is sent elsewhere, or is wrong, is neither load nor demand.
    pub fn answered(self, answer: &Answer) {
        let load = &self.load;
        let add = |count: &AtomicU64, more: u64| _ = count.fetch_add(more, Relaxed);
        match answer {
            Answer::Error(error)
                if !matches!(error.code(), ErrorCode::QuotaExceeded | ErrorCode::ServerBusy) => {}
            Answer::Error(_) if self.is_write => {
                add(&load.refused_writes, self.keys);
                add(&load.refused_write_bytes, self.bytes);
            }
            Answer::Error(_) => add(&load.refused_reads, self.keys),
            Answer::Write(_) => {
                add(&load.writes, self.keys);
                add(&load.written_bytes, self.bytes);
            }
            read => {
                add(&load.reads, self.keys);
                add(&load.read_bytes, self.bytes + bytes_read(read));
            }
        }
    }
}

/// Of the keys and values in an answer.
fn bytes_read(answer: &Answer) -> u64 {
    let bytes = |record: &v1::Record| (record.key.len() + record.value.len()) as u64;
    match answer {
        Answer::Get(get) => get.records.iter().flat_map(|found| &found.record).map(bytes).sum(),
        Answer::Scan(scan) => scan.records.iter().map(bytes).sum(),
        _ => 0,
    }
}

/// The keys of a request, each with the bytes that it writes beside it. A scan counts as its first key.
fn each_key(op: &Op, mut visit: impl FnMut(&[u8], usize)) {
    let value_len = |mutation: &v1::Mutation| match &mutation.op {
        Some(v1::mutation::Op::Put(put)) => put.value.len(),
        _ => 0,
    };
    match op {
        Op::Get(get) => get.keys.iter().for_each(|key| visit(key, 0)),
        Op::Scan(scan) => scan.range.iter().for_each(|range| visit(&range.start, 0)),
        Op::Write(write) => write.mutations.iter().for_each(|m| visit(&m.key, value_len(m))),
    }
}

/// A replica that was asked lately.
struct Watched {
    replica: Arc<Replica>,
    smoother: Smoother,
    shape: Shape,
}

impl Watched {
    /// True when what is said of it has changed.
    fn look(&mut self, took: Duration) -> bool {
        let load = &self.replica.load;
        self.smoother.look(load.take_counts(), took);
        if let Some(sample) = load.take_sample() {
            self.shape.learn(sample);
        }
        let now = self.smoother.load(&self.shape).map(Box::new);
        let mut said = load.said.lock();
        let has_changed = *said != now;
        *said = now;
        has_changed
    }
}

impl Store {
    /// Takes note of a request for a replica.
    pub(crate) fn tally(&self, replica: &Arc<Replica>, op: &Op) -> Tally {
        let load = replica.load.clone();
        if !load.is_watched.load(Relaxed) && !load.is_watched.swap(true, Relaxed) {
            self.shards.asked.lock().push(replica.clone());
        }
        let (mut keys, mut bytes) = (0, 0);
        each_key(op, |key, value_len| {
            load.offer(replica.partitioning, key);
            keys += 1;
            bytes += (key.len() + value_len) as u64;
        });
        Tally { load, keys, bytes, is_write: matches!(op, Op::Write(_)) }
    }

    /// The loop.
    pub(crate) async fn weigh(self: Arc<Self>) {
        let (mut watched, mut looked) = (Vec::<Watched>::new(), Instant::now());
        while self.lifecycle.closing.run_until_cancelled(tokio::time::sleep(LOOK_EVERY)).await.is_some() {
            let took = std::mem::replace(&mut looked, Instant::now()).elapsed();
            let new = |replica| Watched { replica, smoother: Smoother::default(), shape: Shape::default() };
            watched.extend(std::mem::take(&mut *self.shards.asked.lock()).into_iter().map(new));
            watched.retain_mut(|one| {
                if one.look(took) {
                    self.shards.notes.note(one.replica.id.shard.0);
                }
                if one.smoother.is_idle() {
                    one.replica.load.begin_sample();
                    one.replica.load.is_watched.store(false, Relaxed);
                }
                !one.smoother.is_idle()
            });
        }
    }
}
