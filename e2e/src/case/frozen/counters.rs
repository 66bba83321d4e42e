//! A counter in each shard, with a client that increments it and reads it, through the SDK.

use super::PATIENCE;
use crate::case::Failure;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::task::JoinSet;
use undb_sdk::Table;

const PAUSE: Duration = Duration::from_millis(10);

/// What is known of all of them.
pub(super) struct Counters {
    keys: Vec<String>,
    /// The highest number of each that was acknowledged.
    acknowledged: Vec<AtomicI64>,
    /// Of each; an increment that failed may have counted too.
    increments: Vec<AtomicU64>,
    reads: AtomicU64,
    /// What a client found wrong.
    found: Mutex<Option<String>>,
    /// Clients hold it to read for each operation.
    work: RwLock<()>,
}

/// A read: of which counter, and the least that it may see.
#[derive(Clone, Copy)]
pub(super) struct Asked {
    counter: usize,
    least: i64,
}

impl Asked {
    /// No value: there is no record.
    pub fn judge(self, value: Option<&[u8]>, who: &str) -> Result<(), String> {
        let Self { counter, least } = self;
        let text = value.map_or("0".into(), String::from_utf8_lossy);
        match text.parse::<i64>() {
            Ok(seen) if seen >= least => Ok(()),
            _ => Err(format!(
                "a STALE read: {who} says {text} of counter {counter}, after {least} was acknowledged"
            )),
        }
    }
}

impl Counters {
    /// The clients end when the set is dropped.
    pub fn start(table: &Table) -> (Arc<Self>, JoinSet<()>) {
        let keys = undb_load::key_of_each_shard(table, "counter-");
        let counters = Arc::new(Self {
            acknowledged: keys.iter().map(|_| AtomicI64::new(0)).collect(),
            increments: keys.iter().map(|_| AtomicU64::new(0)).collect(),
            keys,
            reads: AtomicU64::new(0),
            found: Mutex::default(),
            work: RwLock::new(()),
        });
        let mut clients = JoinSet::new();
        for counter in 0..counters.keys.len() {
            clients.spawn(counters.clone().write(table.clone(), counter));
            clients.spawn(counters.clone().read(table.clone(), counter));
        }
        (counters, clients)
    }

    pub fn keys(&self) -> &[String] {
        &self.keys
    }

    /// Those of the clients that were answered.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// IMPORTANT: before the read is sent.
    pub fn ask(&self, counter: usize) -> Asked {
        Asked { counter, least: self.acknowledged[counter].load(Ordering::SeqCst) }
    }

    /// No client works until this is dropped.
    pub async fn rest(&self) -> RwLockWriteGuard<'_, ()> {
        self.work.write().await
    }

    /// Until each shard has acknowledged a write that began after this call. Also says what clients have found.
    pub async fn wait_for_writes(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + PATIENCE;
        let before: Vec<u64> = self.increments.iter().map(|count| count.load(Ordering::SeqCst)).collect();
        for (counter, before) in before.into_iter().enumerate() {
            // One may be under way.
            while self.increments[counter].load(Ordering::SeqCst) < before + 2 {
                if Instant::now() >= deadline {
                    return Err(Failure::Found(format!("counter {counter} took no write for {PATIENCE:?}")));
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
        self.found.lock().take().map_or(Ok(()), |found| Err(Failure::Found(found)))
    }

    /// Without a pause, so that a freeze finds a write under way.
    async fn write(self: Arc<Self>, table: Table, counter: usize) {
        loop {
            let _works = self.work.read().await;
            let Ok(number) = table.increment(&self.keys[counter], 1).await else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let before = self.acknowledged[counter].swap(number, Ordering::SeqCst);
            if number <= before {
                *self.found.lock() = Some(format!("counter {counter} went from {before} back to {number}"));
            }
            self.increments[counter].fetch_add(1, Ordering::SeqCst);
        }
    }

    async fn read(self: Arc<Self>, table: Table, counter: usize) {
        loop {
            tokio::time::sleep(PAUSE).await;
            let _works = self.work.read().await;
            let asked = self.ask(counter);
            let Ok(record) = table.get(&self.keys[counter]).await else { continue };
            self.reads.fetch_add(1, Ordering::Relaxed);
            if let Err(stale) = asked.judge(record.as_ref().map(|record| &record.value[..]), "the SDK") {
                *self.found.lock() = Some(stale);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_than_was_acknowledged_is_stale_and_so_is_no_record() {
        let judge =
            |least, value: Option<&str>| Asked { counter: 0, least }.judge(value.map(str::as_bytes), "");
        assert!([judge(7, Some("7")), judge(7, Some("8")), judge(0, None)].iter().all(Result::is_ok));
        assert!([judge(7, Some("6")), judge(7, None), judge(7, Some("x"))].iter().all(Result::is_err));
    }
}
