//! How fast long work goes, how long it is tried, and who hears of it.

use crate::{Error, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};
use undb_runtime::Backoff;
use undb_sdk::Kind;
use undb_types::RateLimit;

/// Under a rate fewer shards are read at once, so that each is read at least this fast: its store keeps garbage meanwhile.
const SHARD_BYTES_PER_S_MIN: u64 = 4 << 20;
/// However long each of them took.
const ATTEMPTS_MIN: u32 = 3;

/// What a person may want to know meanwhile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// So many more bytes of keys and values have passed.
    Moved(u64),
    /// One line.
    Said(String),
    /// One line that is also for those who want no progress.
    Warned(String),
}

/// The same for taking, verifying and restoring.
#[derive(Clone)]
pub struct Pace {
    /// Shards at once.
    pub parallel: usize,
    /// Of keys and values, over all shards; 0: no bound.
    pub bytes_per_s: u64,
    /// How long a shard is tried. Once one shard has used up this time, the others get only a few attempts.
    pub retry_for: Duration,
    /// Must not block.
    pub listener: Arc<dyn Fn(Event) + Send + Sync>,
}

impl Default for Pace {
    fn default() -> Self {
        Self { parallel: 4, bytes_per_s: 0, retry_for: Duration::from_secs(300), listener: Arc::new(|_| {}) }
    }
}

/// A pace, and what has been used of it.
pub(crate) struct Pacer<'a> {
    pace: &'a Pace,
    pub parallel: usize,
    turns: Semaphore,
    /// A call of `patiently` has used up `retry_for`.
    is_past_deadline: AtomicBool,
    /// Leaf lock.
    rate: Mutex<RateLimit>,
}

impl<'a> Pacer<'a> {
    pub fn new(pace: &'a Pace) -> Self {
        let by_rate = if pace.bytes_per_s == 0 { u64::MAX } else { pace.bytes_per_s / SHARD_BYTES_PER_S_MIN };
        let parallel = (pace.parallel as u64).min(by_rate).clamp(1, 1024) as usize;
        Self {
            pace,
            parallel,
            turns: Semaphore::new(parallel),
            is_past_deadline: AtomicBool::new(false),
            rate: Mutex::new(RateLimit::new(pace.bytes_per_s)),
        }
    }

    /// Of one shard, among those of all tables.
    pub async fn turn(&self) -> SemaphorePermit<'_> {
        self.turns.acquire().await.expect("nobody closes it")
    }

    /// Returns when so many bytes may pass.
    pub async fn pass(&self, bytes: u64) {
        let wait = self.rate.lock().reserve(bytes, Instant::now());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        (self.pace.listener)(Event::Moved(bytes));
    }

    pub fn say(&self, words: String) {
        (self.pace.listener)(Event::Said(words));
    }

    pub fn warn(&self, words: String) {
        (self.pace.listener)(Event::Warned(words));
    }

    /// What is damaged of earlier work is only not shared. A rotten version number looks like a newer one.
    pub fn unless_damaged<T>(&self, read: Result<T>) -> Result<Option<T>> {
        match read {
            Err(what @ (Error::Damaged(_) | Error::Newer { .. })) => {
                self.warn(format!(
                    "{what}. These records are written again; `undb backup verify` shows which earlier \
                     backups are corrupted"
                ));
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Returns how long an unavailable shard is tried.
    pub fn retry_for(&self) -> Duration {
        self.pace.retry_for
    }

    /// Asks the cluster until it answers, refuses, or has been tried for long enough. Object stores try again by themselves.
    pub async fn patiently<T, F: Future<Output = Result<T>>>(&self, attempt: impl Fn() -> F) -> Result<T> {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
        let mut failing = None;
        loop {
            let error = match attempt().await {
                Err(Error::Cluster(error)) if !matches!(error.kind(), Kind::Reject | Kind::Fatal) => error,
                other => return other,
            };
            let is_late =
                failing.get_or_insert_with(tokio::time::Instant::now).elapsed() >= self.pace.retry_for;
            if (is_late || self.is_past_deadline.load(Relaxed)) && backoff.attempts() + 1 >= ATTEMPTS_MIN {
                self.is_past_deadline.store(true, Relaxed);
                return Err(error.into());
            }
            self.say(format!("{error}; trying again"));
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// Checksums and compression, on a thread that may be kept busy.
pub(crate) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime ends, and its tasks with it.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unreadable_shards_share_one_deadline() {
        let (pace, began) = (Pace::default(), tokio::time::Instant::now());
        let pacer = Pacer::new(&pace);
        for _ in 0..20 {
            let attempt = || async { Err::<(), _>(Error::unavailable("no leader".into())) };
            assert!(pacer.patiently(attempt).await.is_err());
        }
        assert!((pace.retry_for..2 * pace.retry_for).contains(&began.elapsed()), "{:?}", began.elapsed());
    }
}
