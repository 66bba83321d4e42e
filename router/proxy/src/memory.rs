//! A table in memory, for tests of the commands: three shards whose semantics are those of kv.proto.

mod turns;

use crate::Failure;
use crate::keyspace::{Answer, CheckedKeys, Fields, Found, Keyspace, Marks, Turn, Walk, Walked};
use crate::semantics::{changed, holds};
use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use turns::Writer;
use undb_proto::v1::{self, mutation::Op};
use undb_sdk::{
    Batch, Change, Check, ErrorCode, Key, Mutation, Partitioning, Record, TurnExtent, TurnMode, WriteOutcome,
};
use undb_types::{
    KeyPrefixes, TRANSACTION_BYTES_MAX, TRANSACTION_RECORDS_MAX, decode_key, encode_key, redis_kind,
};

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
    /// The table has reached its quota of bytes.
    pub is_full: AtomicBool,
    /// Writes of this key never end, as when its store pauses.
    pub stuck: Mutex<Option<Bytes>>,
    /// How many more writes succeed, as if the proxy then crashed. `None` means all.
    pub writes_left: Mutex<Option<usize>>,
    /// It grants no turns, like a leader whose queue of turns is full.
    pub lacks_turns: AtomicBool,
    /// How many turns it has granted.
    pub granted_turns: AtomicUsize,
    /// How many pages of `fields` it has returned.
    pub scans: AtomicUsize,
    /// Reads of this key fail, as when its shard is unavailable.
    pub unavailable: Mutex<Option<Bytes>>,
    /// How many long turns were requested.
    pub long_turns: AtomicUsize,
    /// It can pin snapshots.
    pub keeps_snapshots: AtomicBool,
    /// What its long turns leave out, as they would for a user with few rights.
    pub long_turns_omit_keys: AtomicBool,
    /// Writers must use the stored forms of level 5.
    pub is_at_level_5: AtomicBool,
    /// The bytes of all values that were put.
    pub written_bytes: AtomicUsize,
    is_snapshot: bool,
    turns: turns::Locks,
    marks: Mutex<BTreeMap<Bytes, u32>>,
}

/// Keys that begin with one of these are in a shard of their own.
const FAR: [&[u8]; 2] = [b"far:", b"remote:"];

fn shard_of(hash: &[u8]) -> usize {
    FAR.iter().position(|prefix| hash.starts_with(prefix)).map_or(0, |index| index + 1)
}

fn spans_shards<'a>(mut hashes: impl Iterator<Item = &'a Bytes>) -> bool {
    let first = hashes.next().map(|hash| shard_of(hash));
    hashes.any(|hash| Some(shard_of(hash)) != first)
}

fn encode_transaction(batch: Batch) -> Result<Vec<v1::Mutation>, Failure> {
    let encoded = batch.into_iter().map(|mutation| mutation.encode(Partitioning::Range));
    let mutations = encoded.collect::<Result<Vec<_>, _>>()?;
    let value_len = |one: &v1::Mutation| if let Some(Op::Put(put)) = &one.op { put.value.len() } else { 0 };
    let bytes: usize = mutations.iter().map(|one| one.key.len() + value_len(one)).sum();
    if mutations.len() > TRANSACTION_RECORDS_MAX || bytes > TRANSACTION_BYTES_MAX {
        return Err(Failure("ERR the transaction is too large".into(), ErrorCode::TooLarge, None));
    }
    Ok(mutations)
}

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
        self.apply_encoded(batch.encode_large(Partitioning::Range)?)
    }

    fn apply_encoded(&self, mutations: Vec<v1::Mutation>) -> Result<WriteOutcome, Failure> {
        self.count_write()?;
        let grows = |op: &Op| matches!(op, Op::Increment(_)) || matches!(op, Op::Put(put) if !put.overdraws);
        if self.is_full.load(Ordering::Relaxed) && mutations.iter().filter_map(|m| m.op.as_ref()).any(grows) {
            return Err(Failure("TABLE_FULL the table is full".into(), ErrorCode::TableFull, None));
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
        let (mut writes, mut fields_gone) = (Vec::new(), Vec::new());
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
            let is_put = new.as_ref().is_some_and(|new| new.version == version);
            self.written_bytes
                .fetch_add(new.iter().filter(|_| is_put).map(|new| new.value.len()).sum(), Ordering::Relaxed);
            // Like a store, it removes the fields of an unregistered hash whose header is replaced.
            let fields = |record: &Record| redis_kind::parts_prefix(record.kind, &record.value);
            if let Some(old) = old.filter(|old| old.kind == redis_kind::HASH && old.value.len() == 17)
                && let Some(prefix) =
                    fields(&old).filter(|prefix| new.as_ref().and_then(fields).as_ref() != Some(prefix))
            {
                let prefix = [&m.key[..], &prefix].concat();
                fields_gone.extend(
                    state.1.keys().filter(|key| key.starts_with(&prefix)).map(|key| (key.clone(), None)),
                );
            }
            writes.push((m.key, new));
        }
        state.0 = version;
        for (key, new) in writes.into_iter().chain(fields_gone) {
            if new.is_some() {
                self.marks.lock().remove(&key);
            }
            match new {
                Some(record) => state.1.insert(key, record),
                None => state.1.remove(&key),
            };
        }
        Ok(WriteOutcome::Applied(changes))
    }

    /// Returns the keys of a range, whose end may be empty, and its check.
    fn read_range(&self, start: Bytes, end: Bytes) -> (Vec<Key>, v1::Check) {
        let state = self.records.lock();
        let inside = state.1.range(start.clone()..).take_while(|(key, _)| end.is_empty() || **key < end);
        let (keys, versions): (Vec<Key>, Vec<u64>) =
            inside.filter_map(|(key, record)| Some((decoded(key), self.live(Some(record))?.version))).unzip();
        let (count, position) = (keys.len() as u64, versions.into_iter().max().unwrap_or(0));
        (keys, v1::Check { start, end, count, position, ..Default::default() })
    }

    /// With `checks`, the write is a transaction.
    async fn write_as(
        &self,
        batch: Batch,
        checks: Option<Vec<Check>>,
        writer: Writer,
    ) -> Result<WriteOutcome, Failure> {
        let keys: Vec<Bytes> =
            batch.clone().into_iter().map(|mutation| mutation.key().hash.clone()).collect();
        if spans_shards(keys.iter()) && checks.is_none() {
            return Err(Failure::new("ERR the keys of a batch must be in one shard"));
        }
        let is_stuck = self.stuck.lock().as_ref().is_some_and(|stuck| keys.contains(stuck));
        if is_stuck {
            return std::future::pending().await;
        }
        // Others come between a read and the write that follows.
        tokio::task::yield_now().await;
        let _admitted = self.turns.admit(keys, writer).await;
        let Some(checks) = checks else { return self.apply(batch) };
        self.keys_max.fetch_max(batch.len(), Ordering::Relaxed);
        let has_changed =
            |check: &v1::Check| self.read_range(check.start.clone(), check.end.clone()).1 != *check;
        if checks.iter().map(Check::wire).any(has_changed) {
            return Ok(WriteOutcome::ConditionFailed { index: batch.len(), current: None });
        }
        self.apply_encoded(encode_transaction(batch)?)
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

    pub fn in_prefix(&self, hash: &Bytes, prefix: &[u8]) -> Vec<Found> {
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

    fn format_level(&self) -> u32 {
        if self.is_at_level_5.load(Ordering::Relaxed) { 0 } else { undb_types::FORMAT_LEVEL }
    }

    fn marks(&self, keys: Vec<Key>, action: Marks) -> Answer<'_, Vec<u32>> {
        let mut marks = self.marks.lock();
        let mark = |key: &Key| match action {
            Marks::Discard => marks.remove(&encoded(key)).unwrap_or(0),
            _ => *marks.entry(encoded(key)).or_insert(rand::random_range(1..=u32::MAX)),
        };
        Box::pin(ready(Ok(keys.iter().map(mark).collect())))
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        // Like the SDK's table, it numbers only the shards of these keys.
        let shards: BTreeSet<usize> = keys.iter().map(|key| shard_of(&key.hash)).collect();
        keys.iter().map(|key| shards.range(..shard_of(&key.hash)).count()).collect()
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        if self.unavailable.lock().as_ref().is_some_and(|lost| keys.iter().any(|key| key.hash == *lost)) {
            return Box::pin(ready(Err(Failure(
                "UNAVAILABLE no leader".into(),
                ErrorCode::Unavailable,
                None,
            ))));
        }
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
            if !spans_shards(keys.iter().map(|key| &key.hash)) {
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
        Box::pin(self.write_as(batch, None, Writer::Other))
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        Box::pin(async move { self.get(keys, values).await })
    }

    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        Box::pin(self.write_as(batch, Some(checks), Writer::Other))
    }

    fn walk_checked(
        &self,
        from: Option<Bytes>,
        until: Option<Bytes>,
        _filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys> {
        let (keys, check) = self.read_range(from.unwrap_or_default(), until.unwrap_or_default());
        self.let_others_write();
        Box::pin(ready(Ok((keys, vec![Check::from_wire(0, check)]))))
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        Box::pin(self.write_each_as(mutations, Writer::Other))
    }

    fn take_turn(
        self: Arc<Self>,
        keys: Vec<Key>,
        mode: TurnMode,
        extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        self.long_turns.fetch_add(extent.is_long.into(), Ordering::Relaxed);
        Box::pin(turns::take(self, keys, mode, extent))
    }

    fn pin(&self, _keys: Vec<Key>) -> Answer<'_, Arc<dyn Keyspace>> {
        if !self.keeps_snapshots.load(Ordering::Relaxed) {
            return Box::pin(ready(Err(Failure::CANNOT_PIN)));
        }
        let (records, now_ms) = (self.records.lock().clone(), self.now_ms.load(Ordering::Relaxed));
        let snapshot =
            Self { records: records.into(), now_ms: now_ms.into(), is_snapshot: true, ..Self::default() };
        self.let_others_write();
        Box::pin(ready(Ok(Arc::new(snapshot) as Arc<dyn Keyspace>)))
    }

    fn is_at_snapshot(&self) -> bool {
        self.is_snapshot
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        self.scans.fetch_add(1, Ordering::Relaxed);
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
