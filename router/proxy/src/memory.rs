//! A table in memory, for tests of the commands: one shard whose semantics are those of kv.proto.

mod turns;

use crate::Failure;
use crate::keyspace::{Answer, Fields, Found, Keyspace, Turn, Walk, Walked};
use crate::semantics::{changed, holds};
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use turns::Writer;
use undb_proto::v1::mutation::Op;
use undb_sdk::{Batch, Change, Key, Mutation, Partitioning, Record, TurnMode, WriteOutcome};
use undb_types::{decode_key, encode_key};

#[derive(Default)]
pub struct Memory {
    records: Mutex<(u64, BTreeMap<Bytes, Record>)>,
    /// The store's clock; 0: it does not say what time it is.
    pub now_ms: AtomicU64,
    /// The table's own expiry for what is put without one; 0: none.
    pub default_ttl_ms: AtomicU64,
    /// What others write, one batch after each read.
    pub others: Mutex<VecDeque<Batch>>,
    /// How many calls of `get` it has answered.
    pub gets: AtomicUsize,
    /// Most keys of one call.
    pub keys_max: AtomicUsize,
    /// A split has parted all keys: each is read by itself.
    pub is_split: AtomicBool,
    /// The table has reached its quota of bytes.
    pub is_full: AtomicBool,
    /// Writes of this key never end, as when its store pauses.
    pub stuck: Mutex<Option<Bytes>>,
    /// How many more writes succeed, as if the proxy then crashed. `None` means all.
    pub writes_left: Mutex<Option<usize>>,
    /// It grants no turns, like a store of an older release.
    pub lacks_turns: AtomicBool,
    /// How many turns it has granted.
    pub granted_turns: AtomicUsize,
    turns: turns::Locks,
}

/// Keys that begin so lie in another shard.
const FAR: &[u8] = b"far:";

fn encoded(key: &Key) -> Bytes {
    encode_key(Partitioning::Range, &key.hash, &key.sort)
}

fn decoded(key: &[u8]) -> Key {
    let (hash, sort) = decode_key(Partitioning::Range, key).expect("our own key");
    Key::new(hash, sort)
}

impl Memory {
    fn live(&self, record: Option<&Record>) -> Option<Record> {
        let now = self.now_ms.load(Ordering::Relaxed);
        record.filter(|r| r.expire_at_ms == 0 || r.expire_at_ms > now).cloned()
    }

    fn count_write(&self) -> Result<(), Failure> {
        if let Some(left) = &mut *self.writes_left.lock() {
            *left = left.checked_sub(1).ok_or(Failure::INTERRUPTED)?;
        }
        Ok(())
    }

    fn apply(&self, batch: Batch) -> Result<WriteOutcome, Failure> {
        self.count_write()?;
        let mutations = batch.encode_large(Partitioning::Range)?;
        let grows = |op: &Op| matches!(op, Op::Increment(_)) || matches!(op, Op::Put(put) if !put.overdraws);
        if self.is_full.load(Ordering::Relaxed) && mutations.iter().filter_map(|m| m.op.as_ref()).any(grows) {
            return Err(Failure("TABLE_FULL the table is full".into(), undb_sdk::ErrorCode::TableFull));
        }
        let mut state = self.records.lock();
        let mut seen = std::collections::HashSet::new();
        assert!(mutations.iter().all(|m| seen.insert(m.key.clone())), "a batch names a key once");
        for m in &mutations {
            let kind = self.live(state.1.get(&m.key)).map_or(0, |record| record.kind);
            if (1..16).contains(&kind) && m.unless_kinds & (1 << kind) != 0 {
                return Err(Failure::WRONG_TYPE);
            }
        }
        for (index, m) in mutations.iter().enumerate() {
            let current = self.live(state.1.get(&m.key));
            if !holds(m.condition.as_ref(), current.as_ref()) {
                return Ok(WriteOutcome::ConditionFailed { index, current });
            }
        }
        let version = state.0 + 1;
        let mut changes = Vec::new();
        let mut writes = Vec::new();
        for m in mutations {
            let old = self.live(state.1.get(&m.key));
            let mut op = m.op.expect("an op");
            if let Op::Put(put) = &mut op
                && (put.ttl_ms, put.expire_at_ms, put.never) == (0, 0, false)
                && !(put.keep_ttl && old.is_some())
            {
                put.ttl_ms = self.default_ttl_ms.load(Ordering::Relaxed);
                put.keep_ttl = false;
            }
            let (new, number) = changed(op, old.as_ref(), version, self.now_ms.load(Ordering::Relaxed))?;
            changes.push(Change { version, existed: old.is_some(), previous: None, number });
            writes.push((m.key, new));
        }
        state.0 = version;
        for (key, new) in writes {
            match new {
                Some(record) => state.1.insert(key, record),
                None => state.1.remove(&key),
            };
        }
        Ok(WriteOutcome::Applied(changes))
    }

    async fn write_as(&self, batch: Batch, writer: Writer) -> Result<WriteOutcome, Failure> {
        let keys: Vec<Bytes> =
            batch.clone().into_iter().map(|mutation| mutation.key().hash.clone()).collect();
        if keys.iter().any(|key| key.starts_with(FAR)) && !keys.iter().all(|key| key.starts_with(FAR)) {
            return Err(Failure::new("ERR the keys of a batch must be in one shard"));
        }
        let is_stuck = self.stuck.lock().as_ref().is_some_and(|stuck| keys.contains(stuck));
        if is_stuck {
            return std::future::pending().await;
        }
        // Others come between a read and the write that follows.
        tokio::task::yield_now().await;
        let _admitted = self.turns.admit(keys, writer).await;
        self.apply(batch)
    }

    async fn write_each_as(
        &self,
        mutations: Vec<Mutation>,
        writer: Writer,
    ) -> Result<Vec<WriteOutcome>, Failure> {
        self.keys_max.fetch_max(mutations.len(), Ordering::Relaxed);
        let keys = mutations.iter().map(|mutation| mutation.key().hash.clone()).collect();
        let _admitted = self.turns.admit(keys, writer).await;
        mutations.into_iter().map(|m| self.apply(Batch::new().and(m))).collect()
    }

    fn in_prefix(&self, hash: &Bytes, prefix: &[u8]) -> Vec<Found> {
        let state = self.records.lock();
        let all = state.1.iter().filter_map(|(key, record)| {
            let key = decoded(key);
            let record = self.live(Some(record))?;
            (key.hash == *hash && key.sort.starts_with(prefix)).then_some(Found { key, record })
        });
        all.collect()
    }

    fn let_others_write(&self) {
        let next = self.others.lock().pop_front();
        if let Some(batch) = next {
            self.apply(batch).expect("a good batch");
        }
    }

    /// Records of any kind that have not expired.
    pub fn live_len(&self) -> usize {
        self.records.lock().1.values().filter(|record| self.live(Some(record)).is_some()).count()
    }

    /// How many writes there were.
    pub fn writes(&self) -> u64 {
        self.records.lock().0
    }

    /// Records of any kind, expired ones included.
    pub fn len(&self) -> usize {
        self.records.lock().1.len()
    }
}

impl Keyspace for Memory {
    fn now_ms(&self) -> Option<u64> {
        Some(self.now_ms.load(Ordering::Relaxed)).filter(|now_ms| *now_ms != 0)
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        keys.iter().map(|key| usize::from(key.hash.starts_with(FAR))).collect()
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.gets.fetch_add(1, Ordering::Relaxed);
        self.keys_max.fetch_max(keys.len(), Ordering::Relaxed);
        let state = self.records.lock();
        let found = keys.iter().map(|key| self.live(state.1.get(&encoded(key)))).map(|r| shown(r?, values));
        let found = found.collect();
        drop(state);
        self.let_others_write();
        Box::pin(ready(Ok(found)))
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        Box::pin(async move {
            if !self.is_split.load(Ordering::Relaxed) {
                return Ok((self.get(keys, true).await?, true));
            }
            let mut found = Vec::new();
            for key in keys {
                found.extend(self.get(vec![key], true).await?);
            }
            Ok((found, false))
        })
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        Box::pin(self.write_as(batch, Writer::Other))
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        Box::pin(self.write_each_as(mutations, Writer::Other))
    }

    fn take_turn(self: Arc<Self>, keys: Vec<Key>, _mode: TurnMode) -> BoxFuture<'static, Option<Turn>> {
        Box::pin(turns::take(self, keys))
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        let mut found = self.in_prefix(&fields.hash, &fields.prefix);
        found.retain(|f| fields.from.as_ref().is_none_or(|from| f.key.sort >= *from));
        let next = found.get(limit).map(|found| found.key.sort.clone());
        found.truncate(limit);
        self.let_others_write();
        Box::pin(ready(Ok((found, next))))
    }

    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()> {
        if let Err(failure) = self.count_write() {
            return Box::pin(ready(Err(failure)));
        }
        for found in self.in_prefix(&hash, &prefix) {
            self.records.lock().1.remove(&encoded(&found.key));
        }
        Box::pin(ready(Ok(())))
    }

    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        let state = self.records.lock();
        let behind = state.1.iter().filter(|(key, _)| walk.from.as_ref().is_none_or(|from| *key >= from));
        let live = behind.filter_map(|(key, r)| self.live(Some(r)).map(|record| (key.clone(), record)));
        let mut live = live.filter(|(key, _)| decoded(key).hash.starts_with(&walk.prefix));
        let page: Vec<_> =
            live.by_ref().take(limit).map(|(key, record)| Found { key: decoded(&key), record }).collect();
        let next = live.next().map(|(key, _)| key);
        Box::pin(ready(Ok((page, next))))
    }

    fn clear(&self) -> Answer<'_, ()> {
        self.records.lock().1.clear();
        Box::pin(ready(Ok(())))
    }
}

/// Without its value, unless that was asked for.
fn shown(record: Record, values: bool) -> Option<Record> {
    let value = if values { record.value.clone() } else { Bytes::new() };
    Some(Record { value, ..record })
}
