//! Turns at keys: clients of this proxy that read a key and then write it do so one after the other.
//!
//! Only a courtesy, without which many clients of one key would make each other begin again. What is right does not
//! depend on it: each write still names what was read, for there are other proxies too.

use bytes::Bytes;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Keys share so many places; those that share one wait for each other.
const PLACES: usize = 4096;
/// Whoever has waited for so long goes on without: the one in front may be waiting for a shard that is not there.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The turns of all keys.
#[derive(Debug)]
pub struct Turns {
    places: Vec<Mutex<()>>,
    hasher: RandomState,
}

impl Default for Turns {
    fn default() -> Self {
        Self { places: (0..PLACES).map(|_| Mutex::default()).collect(), hasher: RandomState::new() }
    }
}

impl Turns {
    /// Waits for the turns at several keys. They are taken in one order, so two callers cannot block each other.
    pub async fn take_all(&self, keys: &[Bytes]) -> Vec<MutexGuard<'_, ()>> {
        let places: BTreeSet<usize> =
            keys.iter().map(|key| self.hasher.hash_one(&key[..]) as usize % PLACES).collect();
        let (deadline, mut turns) = (Instant::now() + WAIT_MAX, Vec::with_capacity(places.len()));
        for place in places {
            turns.extend(tokio::time::timeout_at(deadline, self.places[place].lock()).await);
        }
        turns
    }

    /// Waits for the turn at a key. It lasts until it is dropped; never ask for two at a time.
    pub async fn take(&self, key: &[u8]) -> Option<MutexGuard<'_, ()>> {
        let place = &self.places[self.hasher.hash_one(key) as usize % PLACES];
        tokio::time::timeout(WAIT_MAX, place.lock()).await.ok()
    }
}
