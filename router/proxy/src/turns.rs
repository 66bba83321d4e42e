//! Turns at keys. A command that has lost a conflict takes a turn at its keys, and the other writers of this proxy wait for it.
//!
//! Turns only provide fairness. Every commit is still conditional on what it has read, because there are other proxies too.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, timeout_at};

/// After this long a command continues without its turn, because the holder may be waiting for a shard that is unavailable.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The commands that wait for one key, in order of arrival.
type Queue = Arc<tokio::sync::Mutex<()>>;

/// The turns that are held or requested.
#[derive(Debug, Default)]
pub struct Turns {
    /// Maps the hash of a table and key to the number of requests and their queue.
    requested: Mutex<HashMap<u64, (usize, Queue)>>,
    hasher: RandomState,
}

/// A turn at some keys, which lasts until it is dropped.
pub struct Turn {
    turns: Arc<Turns>,
    ids: BTreeSet<u64>,
    guards: Vec<OwnedMutexGuard<()>>,
}

impl Turns {
    /// Waits for a turn at keys of a table. They are taken in one order, so two callers cannot block each other.
    pub async fn take(self: &Arc<Self>, table: usize, keys: &[Bytes]) -> Turn {
        let ids: BTreeSet<u64> = keys.iter().map(|key| self.id(table, key)).collect();
        let queues: Vec<Queue> = {
            let mut requested = self.requested.lock();
            let request = |id: &u64| {
                let (count, queue) = requested.entry(*id).or_default();
                *count += 1;
                queue.clone()
            };
            ids.iter().map(request).collect()
        };
        let mut turn = Turn { turns: self.clone(), ids, guards: Vec::with_capacity(queues.len()) };
        let deadline = Instant::now() + WAIT_MAX;
        for queue in queues {
            turn.guards.extend(timeout_at(deadline, queue.lock_owned()).await);
        }
        turn
    }

    /// Waits until the turns that have been requested at these keys are over.
    pub async fn give_way(&self, table: usize, keys: &[Bytes]) {
        let queues: Vec<Queue> = {
            let requested = self.requested.lock();
            if requested.is_empty() {
                return;
            }
            keys.iter().filter_map(|key| Some(requested.get(&self.id(table, key))?.1.clone())).collect()
        };
        let deadline = Instant::now() + WAIT_MAX;
        for queue in queues {
            drop(timeout_at(deadline, queue.lock()).await);
        }
    }

    fn id(&self, table: usize, key: &[u8]) -> u64 {
        self.hasher.hash_one((table, key))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.guards.clear();
        let mut requested = self.turns.requested.lock();
        for id in &self.ids {
            match requested.get_mut(id) {
                Some((count, _)) if *count > 1 => *count -= 1,
                _ => drop(requested.remove(id)),
            }
        }
    }
}
