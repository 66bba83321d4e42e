//! The turns of a table in memory. They cover whole hash keys, and each key is a fair lock that writes share.

use super::Memory;
use crate::keyspace::{Answer, CheckedKeys, Fields, Keyspace, Marks, Scope, Turn, Walk, Walked};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::timeout;
use undb_sdk::{Batch, Check, Key, Mutation, Partitioning, Record, TurnExtent, TurnMode, WriteOutcome};
use undb_types::KeyPrefixes;

/// Nobody waits longer, as if the turn of a holder that has stopped had expired.
const LEASE: Duration = Duration::from_secs(1);

/// Whether a write carries a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    Holder,
    Other,
}

#[derive(Default)]
pub struct Locks(Mutex<HashMap<Bytes, Weak<RwLock<()>>>>);

type Held = Mutex<Vec<OwnedRwLockWriteGuard<()>>>;

impl Locks {
    /// Waits for the earlier turns at some keys. Later turns wait until the result is dropped.
    pub async fn admit(&self, mut keys: Vec<Bytes>, writer: Writer) -> Vec<OwnedRwLockReadGuard<()>> {
        keys.sort_unstable();
        keys.dedup();
        let mut guards = Vec::new();
        for key in keys {
            let lock = self.0.lock().get(&key).and_then(Weak::upgrade);
            if let Some(lock) = lock.filter(|_| writer == Writer::Other) {
                guards.extend(timeout(LEASE, lock.read_owned()).await);
            }
        }
        guards
    }

    fn get_or_create(&self, key: Bytes) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        let lock = locks.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key, Arc::downgrade(&lock));
        lock
    }
}

pub async fn take(memory: Arc<Memory>, keys: Vec<Key>, mode: TurnMode, extent: TurnExtent) -> Option<Turn> {
    if memory.lacks_turns.load(Relaxed) {
        return None;
    }
    let keys: BTreeSet<Bytes> = keys.into_iter().map(|key| key.hash).collect();
    let (mut guards, mut was_contended) = (Vec::new(), false);
    for key in keys {
        let lock = memory.turns.get_or_create(key);
        was_contended |= Arc::strong_count(&lock) > 1;
        guards.push(timeout(LEASE, lock.write_owned()).await.ok()?);
    }
    memory.granted_turns.fetch_add(1, Relaxed);
    let held = Arc::new(Mutex::new(guards));
    let omits_read_only_keys = memory.long_turns_omit_keys.load(Relaxed) && extent.is_long;
    let keys = Arc::new(Handle { memory, held: Arc::downgrade(&held) });
    Some(Turn {
        keys,
        was_contended,
        length: Turn::length(mode, &extent),
        omits_read_only_keys,
        _guard: Box::new(held),
    })
}

/// The table as one client sees it.
struct Handle {
    memory: Arc<Memory>,
    /// Its turn.
    held: Weak<Held>,
}

impl Handle {
    fn write_with(&self, batch: Batch, checks: Option<Vec<Check>>) -> Answer<'_, WriteOutcome> {
        Box::pin(async move {
            let mut encoded = batch.clone().into_iter().flat_map(|one| one.encode(Partitioning::Range));
            let is_commit = encoded.any(|one| one.condition.is_some());
            let outcome = self.memory.write_as(batch, checks, self.writer()).await;
            if let Some(held) = self.held.upgrade().filter(|_| is_commit) {
                held.lock().clear();
            }
            outcome
        })
    }

    fn writer(&self) -> Writer {
        if self.held.upgrade().is_some_and(|held| !held.lock().is_empty()) {
            Writer::Holder
        } else {
            Writer::Other
        }
    }
}

impl Keyspace for Handle {
    fn now_ms(&self) -> Option<u64> {
        self.memory.now_ms()
    }

    fn scope(&self) -> Scope {
        self.memory.scope()
    }

    fn marks(&self, keys: Vec<Key>, action: Marks) -> Answer<'_, Vec<u32>> {
        self.memory.marks(keys, action)
    }

    fn format_level(&self) -> u32 {
        self.memory.format_level()
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        self.memory.shards(keys)
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.memory.get(keys, values)
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        self.memory.view(keys)
    }

    fn take_turn(
        self: Arc<Self>,
        keys: Vec<Key>,
        mode: TurnMode,
        extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        self.memory.clone().take_turn(keys, mode, extent)
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        self.write_with(batch, None)
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.memory.get_atomic(keys, values)
    }

    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        self.write_with(batch, Some(checks))
    }

    fn walk_checked(
        &self,
        from: Option<Bytes>,
        until: Option<Bytes>,
        filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys> {
        self.memory.walk_checked(from, until, filter)
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        Box::pin(self.memory.write_each_as(mutations, self.writer()))
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        self.memory.fields(fields, limit)
    }

    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()> {
        self.memory.drop_fields(hash, prefix)
    }

    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        self.memory.walk(walk, limit)
    }

    fn clear(&self) -> Answer<'_, ()> {
        self.memory.clear()
    }
}
