//! The load of a replica: how much it is asked, where in its range, and whether one key is hot.
//!
//! ```text
//! request --> a few counters, and now and then its key into a sample --once a second--> Smoother, Shape --if it differs--> heartbeat
//! ```
//! Without a quota or a hot key a request takes no lock, but for those that go into the sample: the first 128 of a second, and 90 more whenever their number
//! doubles. The loop knows only replicas that were asked within the last seconds, so its cost does not depend on how many a store
//! has, and an idle one holds no sample.

mod sample;
mod smooth;
mod tally;

pub use sample::Shape;
pub use smooth::{Counts, Smoother};
pub use tally::{Tally, only_overdraws, overdraws};

use super::Replica;
use super::registry::ReplicaRegistry;
use crate::admission::quota::throttled::ThrottledTables;
use crate::admission::quota::{Limits, hot};
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use bytes::Bytes;
use parking_lot::Mutex;
use sample::SAMPLE_LEN_MIN;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};
use undb_proto::v1;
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
    as_follower: AtomicU64,
    answered: AtomicU64,
    answer_micros: AtomicU64,
    /// Requests for the hot key, and those of them that were refused.
    hot_asked: AtomicU64,
    hot_refused: AtomicU64,
    /// Requests for other keys that were refused, and those of them that were because the store was busy.
    others_refused: AtomicU64,
    others_busy: AtomicU64,
    /// Of a bulk load that waits for a larger share.
    wanted_bytes: AtomicU64,
    /// True while there are `limits`.
    has_limits: AtomicBool,
    // Leaf lock.
    limits: Mutex<Option<Box<Limits>>>,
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

impl Load {
    /// What heartbeats say; none: next to nothing is asked.
    pub fn said(&self) -> Option<v1::ShardLoad> {
        let (mut said, wanted) = (self.said.lock().as_deref().cloned(), self.wanted_bytes.load(Relaxed));
        if wanted > 0 {
            let asked = &mut said.get_or_insert_default().asked_write_bytes_per_s;
            *asked = wanted.max(*asked);
        }
        said
    }

    /// Says that so many bytes are to be written at once; 0: no more. True when that is news.
    pub fn want_room(&self, bytes: u64) -> bool {
        self.wanted_bytes.swap(bytes, Relaxed) != bytes
    }

    /// Of its table's quota.
    pub fn share(&self) -> Option<v1::ShardShare> {
        self.limits.lock().as_ref()?.share()
    }

    pub fn change_limits(&self, change: impl FnOnce(&mut Limits)) {
        let mut limits = self.limits.lock();
        change(limits.get_or_insert_default());
        limits.take_if(|limits| limits.is_empty());
        self.has_limits.store(limits.is_some(), Relaxed);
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
            as_follower: take(&self.as_follower),
            answered: take(&self.answered),
            answer_seconds: take(&self.answer_micros) / 1e6,
        }
    }
}

/// A replica that was asked lately.
struct Watched {
    replica: Arc<Replica>,
    smoother: Smoother,
    shape: Shape,
    /// Of the last look. What is about the whole store is only its own part.
    second: hot::Second,
    hot_limit_per_s: u64,
}

impl Watched {
    fn new(replica: Arc<Replica>) -> Self {
        let (smoother, shape, second) = Default::default();
        Self { replica, smoother, shape, second, hot_limit_per_s: 0 }
    }

    fn look(&mut self, took: Duration) {
        if let Ok(open) = self.replica.serving() {
            open.machine.shard().age_recent_changes();
        }
        let load = &self.replica.load;
        let counts = load.take_counts();
        self.smoother.look(counts, took);
        if let Some(sample) = load.take_sample() {
            self.shape.learn(self.replica.partitioning, sample);
        }
        let per_s = |count: f64| (count / took.as_secs_f64()).ceil() as u64;
        let take = |count: &AtomicU64| per_s(count.swap(0, Relaxed) as f64);
        let hot_asked = take(&load.hot_asked);
        self.second = hot::Second {
            can_be_split: !self.shape.median.is_empty(),
            hot_asked,
            hot_served: hot_asked.saturating_sub(take(&load.hot_refused)),
            neighbours_refused: take(&load.others_refused),
            store_asked: per_s(counts.asked()),
            store_refused: take(&load.others_busy),
        };
    }

    /// Sets the limit of its hot key, and what heartbeats say; true when that has changed.
    fn conclude(&mut self, store_asked: u64, store_refused: u64) -> bool {
        let load = &self.replica.load;
        let mut now = self.smoother.load(&self.shape).map(Box::new);
        let hot_key = now.as_ref().map(|now| now.hot_key.clone()).unwrap_or_default();
        let mut said = load.said.lock();
        // What was counted is about the key that was hot until now.
        let is_same = !hot_key.is_empty() && said.as_ref().is_some_and(|said| said.hot_key == hot_key);
        let second = hot::Second { store_asked, store_refused, ..self.second };
        self.hot_limit_per_s = if is_same { hot::limit_after(self.hot_limit_per_s, second) } else { 0 };
        now.iter_mut().for_each(|now| now.hot_key_limit_per_s = self.hot_limit_per_s);
        if *said == now {
            return false;
        }
        *said = now;
        drop(said);
        load.change_limits(|limits| limits.set_hot_key(hot_key, self.hot_limit_per_s, Instant::now()));
        true
    }
}

/// Counts the requests of each replica, and derives its load and its hot key once a second.
pub struct LoadMonitor {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub throttled: Arc<ThrottledTables>,
    pub replicas: Arc<ReplicaRegistry>,
    /// Were idle and are asked now; `load` has not looked at them yet.
    pub asked: Mutex<Vec<Arc<Replica>>>,
}

impl LoadMonitor {
    /// The loop.
    pub async fn weigh(self: Arc<Self>) {
        let (mut watched, mut looked) = (Vec::<Watched>::new(), Instant::now());
        let slowed = metrics::gauge!("undb_store_slowed_keys", "store" => self.names.label.clone());
        while self.lifecycle.closing.run_until_cancelled(tokio::time::sleep(LOOK_EVERY)).await.is_some() {
            let took = std::mem::replace(&mut looked, Instant::now()).elapsed();
            watched.extend(std::mem::take(&mut *self.asked.lock()).into_iter().map(Watched::new));
            watched.iter_mut().for_each(|one| one.look(took));
            let asked = watched.iter().map(|one| one.second.store_asked).sum();
            let refused = watched.iter().map(|one| one.second.store_refused).sum();
            watched.retain_mut(|one| {
                if one.conclude(asked, refused) {
                    self.replicas.notes.note(one.replica.id.shard.0);
                }
                if one.smoother.is_idle() {
                    one.replica.load.begin_sample();
                    one.replica.load.is_watched.store(false, Relaxed);
                }
                !one.smoother.is_idle()
            });
            slowed.set(watched.iter().filter(|one| one.hot_limit_per_s > 0).count() as f64);
        }
    }
}

#[cfg(test)]
mod scenario;
