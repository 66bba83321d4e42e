//! Many small writes and reads as few requests.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use undb_graph_model::{Error, Result};
use undb_rows::Plan;
use undb_sdk::{
    Batch, Commit, CommitOutcome, Expiry, Key, Keys, Mutation, PutOptions, Query, QueryRange, Record,
    ScanOptions, Span, Table, WriteOutcome,
};
use undb_types::BATCH_LEN_MAX;

use crate::GraphTable;
use crate::error::from_sdk;
use crate::layout::PROPERTIES;
use crate::layout::intent::{Effect, Unit};

/// Keeps the entries of a log small.
const REQUEST_BYTES_MAX: usize = 1 << 20;
const REQUESTS_AT_ONCE: usize = 256;
/// The time of a request runs while it waits at a store behind the others. With all of a large commit sent at once, slow
/// stores would fail its last requests, however steadily they work.
const KEYS_AT_ONCE: usize = 8 * BATCH_LEN_MAX;
/// Well below what a store answers at once.
const PORTION_BYTES_MAX: usize = 8 << 20;
/// So many of the largest values fit an answer.
const UNWEIGHED_LEN_MAX: usize = 4;

/// The way of a graph's batches to the stores.
#[async_trait]
pub trait Transport: Send + Sync {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome>;

    async fn commit(&self, commit: Commit) -> undb_sdk::Result<CommitOutcome> {
        commit.run().await
    }
}

/// Mutations of one hash key that go into the same batch.
pub(super) struct Piece {
    pub mutations: Vec<Mutation>,
    value_bytes: usize,
}

/// The pieces of one batch, with their numbers.
pub(super) type Group = Vec<(usize, Piece)>;

/// What the requests of one [`GraphTable::write_pieces`] share.
struct Sending {
    /// A permit for each mutation.
    window: Semaphore,
    /// With a key of its shard. Leaf lock.
    failures: Mutex<Vec<(Key, Error)>>,
}

impl Sending {
    fn failure_at(&self, table: &Table, key: &Key) -> Option<Error> {
        let failures = self.failures.lock();
        failures.iter().find(|(at, _)| table.same_shard(at, key)).map(|(_, error)| error.clone())
    }
}

/// A put that outlives a default TTL which the table may be given later.
pub(super) fn put(key: Key, value: Bytes) -> Mutation {
    Mutation::put_with(key, value, PutOptions::new().expiry(Expiry::Forever))
}

/// Gives a record, if it is there, a new version: who has read it before can no longer write on that condition.
pub(super) fn touch(key: Key) -> Mutation {
    Mutation::set_expiry(key, Expiry::Forever)
}

impl Piece {
    /// Of a mutation with a small value.
    pub fn of(mutation: Mutation) -> Self {
        Self { mutations: vec![mutation], value_bytes: 0 }
    }

    /// The effect of a unit, which may need no mutation.
    pub fn of_effect(unit: &Unit) -> Self {
        let properties_key = || Key::new(unit.hash.clone(), &[PROPERTIES][..]);
        let (mutations, value_bytes) = match &unit.effect {
            Effect::Nothing => (Vec::new(), 0),
            Effect::PutHalf(value) => (vec![put(unit.key(), value.clone())], value.len()),
            Effect::DeleteHalf => (vec![Mutation::delete(unit.key())], 0),
            Effect::PutVertex { labels, properties } => (
                vec![put(unit.key(), labels.clone()), put(properties_key(), properties.clone())],
                labels.len() + properties.len(),
            ),
            Effect::DeleteVertex => {
                (vec![Mutation::delete(unit.key()), Mutation::delete(properties_key())], 0)
            }
        };
        Self { mutations, value_bytes }
    }

    pub fn overdrawing(self) -> Self {
        Self { mutations: self.mutations.into_iter().map(Mutation::overdrawing).collect(), ..self }
    }

    fn key(&self) -> &Key {
        self.mutations[0].key()
    }

    fn bytes(&self) -> usize {
        let key_bytes = |mutation: &Mutation| mutation.key().hash.len() + mutation.key().sort.len();
        self.value_bytes + self.mutations.iter().map(key_bytes).sum::<usize>()
    }
}

impl GraphTable {
    pub(super) async fn write_batch(&self, batch: Batch) -> Result<WriteOutcome> {
        self.send(batch).await.map_err(from_sdk)
    }

    pub(super) async fn send_commit(&self, commit: Commit) -> undb_sdk::Result<CommitOutcome> {
        match &self.transport {
            Some(transport) => transport.commit(commit).await,
            None => commit.run().await,
        }
    }

    async fn send(&self, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        match &self.transport {
            Some(transport) => transport.write(&self.table, batch).await,
            None => self.table.write(batch).await,
        }
    }

    /// The pieces of a shard share batches. Gives the numbers of those that are not written, because of a condition in
    /// their batch or because their shard was split. Even with an error, it returns only when no request is under way.
    pub(super) async fn write_pieces(&self, pieces: Vec<Piece>) -> Result<Vec<usize>> {
        let sending = Sending { window: Semaphore::new(KEYS_AT_ONCE), failures: Mutex::default() };
        let mut requests = Vec::new();
        for group in groups(&self.table, pieces) {
            requests.push(self.write_group(group, &sending));
        }
        let unwritten = side_by_side(requests, REQUESTS_AT_ONCE).await?;
        Ok(unwritten.concat())
    }

    async fn write_group(&self, group: Group, sending: &Sending) -> Result<Vec<usize>> {
        let (first, last) = (group[0].1.key().clone(), group[group.len() - 1].1.key().clone());
        let (numbers, pieces): (Vec<usize>, Vec<Piece>) = group.into_iter().unzip();
        let batch: Batch = pieces.into_iter().flat_map(|piece| piece.mutations).collect();
        let _turn = sending.window.acquire_many(batch.len() as u32).await;
        // A shard that is down is waited for once, not for each of its batches.
        if let Some(error) = sending.failure_at(&self.table, &first) {
            return Err(error);
        }
        match self.send(batch).await {
            Ok(WriteOutcome::Applied(_)) => Ok(Vec::new()),
            Ok(WriteOutcome::ConditionFailed { .. }) => Ok(numbers),
            Err(undb_sdk::Error::InvalidArgument { .. }) if !self.table.same_shard(&first, &last) => {
                Ok(numbers)
            }
            Err(error) => {
                let error = from_sdk(error);
                sending.failures.lock().push((first, error.clone()));
                Err(error)
            }
        }
    }

    /// Mutations without conditions, and with small values.
    async fn write_all(&self, mut left: Vec<Mutation>) -> Result<()> {
        while !left.is_empty() {
            let pieces: Vec<Piece> = left.iter().cloned().map(Piece::of).collect();
            let unwritten = self.write_pieces(pieces).await?;
            left = pick(&left, &unwritten);
        }
        Ok(())
    }

    pub(super) async fn write_entries(&self, entries: Vec<Key>) -> Result<()> {
        let puts: Vec<Mutation> = entries.into_iter().map(|key| put(key, Bytes::new())).collect();
        self.write_all(puts).await
    }

    /// In the order of `keys`. The values must be small, or one of [`GraphTable::portions`].
    pub(super) async fn records_at(&self, keys: &[Key]) -> Result<Vec<Option<Record>>> {
        in_turns(keys, |some| self.get_many(some, true)).await
    }

    /// The same without values.
    pub(super) async fn metas_at(&self, keys: &[Key]) -> Result<Vec<Option<Record>>> {
        in_turns(keys, |some| self.get_many(some, false)).await
    }

    /// The records among `keys` that are there, without their values.
    pub(super) async fn metas_of(&self, keys: Vec<Key>) -> Result<Vec<(Key, Record)>> {
        let records = self.metas_at(&keys).await?;
        Ok(keys.into_iter().zip(records).filter_map(|(key, record)| Some((key, record?))).collect())
    }

    /// The values that are there. They must be small, or one of [`GraphTable::portions`].
    pub(super) async fn values_of(&self, keys: Vec<Key>) -> Result<Vec<(Key, Bytes)>> {
        let records = self.records_at(&keys).await?;
        Ok(keys.into_iter().zip(records).filter_map(|(key, record)| Some((key, record?.value))).collect())
    }

    /// Cuts keys into portions whose values fit an answer.
    pub(super) async fn portions(&self, keys: Vec<Key>) -> Result<Vec<Vec<Key>>> {
        if keys.len() <= UNWEIGHED_LEN_MAX {
            return Ok(vec![keys]);
        }
        let (mut portions, mut last, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (key, record) in self.metas_of(keys).await? {
            if bytes > PORTION_BYTES_MAX {
                portions.push(std::mem::take(&mut last));
                bytes = 0;
            }
            bytes += record.value_len as usize;
            last.push(key);
        }
        portions.push(last);
        Ok(portions)
    }

    /// Those of the spans that may have records, with their numbers. It takes one request a store, and most are empty.
    pub(super) async fn occupied(&self, spans: Vec<Span>) -> Result<Vec<(usize, Span)>> {
        let mut query = Query { plans: vec![Plan::default()], ..Query::default() };
        for span in &spans {
            query.ranges.push(QueryRange::new(0, Keys::Span(span.clone())).limit(Some(1)));
        }
        let answer = self.table.query(&query).await.map_err(from_sdk)?;
        let all = spans.into_iter().enumerate().zip(answer.ranges);
        Ok(all
            .filter(|(_, found)| !found.rows.is_empty() || found.next.is_some())
            .map(|(span, _)| span)
            .collect())
    }

    /// Returns the spans that must be read. The commit checks that the others are empty, which saves a request for each.
    pub(super) async fn skip_empty(&self, spans: Vec<Span>) -> Result<Vec<Span>> {
        let Some(checks) = self.checks.as_ref().filter(|checks| checks.wants_empty_ranges(spans.len()))
        else {
            return Ok(spans);
        };
        let occupied: BTreeMap<usize, Span> = self.occupied(spans.clone()).await?.into_iter().collect();
        for (number, span) in spans.iter().enumerate() {
            if !occupied.contains_key(&number) {
                checks.add_empty_range(self.table.empty_check(span).map_err(from_sdk)?);
            }
        }
        Ok(occupied.into_values().collect())
    }

    /// The first records of a span, without their values.
    pub(super) async fn first_of(&self, span: Span, len_max: usize) -> Result<Vec<(Key, Record)>> {
        let options = ScanOptions::over(span).keys_only().page_len(len_max.min(10_000) as u32);
        let (mut scan, mut records) = (self.table.scan(options).map_err(from_sdk)?, Vec::new());
        while records.len() < len_max
            && let Some(page) = scan.next_page().await.map_err(from_sdk)?
        {
            records.extend(page);
        }
        records.truncate(len_max);
        Ok(records)
    }
}

/// Lists the keys of many spans in no particular order, with one request to each store for each page.
pub(super) struct KeyPages {
    left: Vec<QueryRange>,
}

impl KeyPages {
    pub fn new(spans: Vec<Span>) -> Self {
        Self { left: spans.into_iter().map(|span| QueryRange::new(0, Keys::Span(span))).collect() }
    }

    /// A page can be empty and still be followed by another.
    pub async fn next(&mut self, graph: &GraphTable) -> Result<Option<Vec<Key>>> {
        if self.left.is_empty() {
            return Ok(None);
        }
        let ranges = self.left.split_off(self.left.len().saturating_sub(KEYS_AT_ONCE));
        let rows_max = Some(KEYS_AT_ONCE as u64);
        let query = Query { plans: vec![Plan::default()], ranges, rows_max, ..Query::default() };
        let (answer, mut keys) = (graph.query(&query).await.map_err(from_sdk)?, Vec::new());
        for (range, found) in query.ranges.into_iter().zip(answer.ranges) {
            keys.extend(found.rows.into_iter().map(|row| row.key));
            if found.next.is_some() {
                self.left.push(QueryRange { resume: found.next, ..range });
            }
        }
        Ok(Some(keys))
    }
}

/// Reads at most [`KEYS_AT_ONCE`] at a time.
async fn in_turns<F: Future<Output = undb_sdk::Result<Vec<Option<Record>>>>>(
    keys: &[Key],
    read: impl Fn(Vec<Key>) -> F,
) -> Result<Vec<Option<Record>>> {
    let mut records = Vec::with_capacity(keys.len());
    for some in keys.chunks(KEYS_AT_ONCE) {
        records.extend(read(some.to_vec()).await.map_err(from_sdk)?);
    }
    Ok(records)
}

/// Runs all to their ends, so many at once; one that fails keeps no other from it. In no particular order.
pub(super) async fn side_by_side<T, F: Future<Output = Result<T>>>(
    all: Vec<F>,
    at_once: usize,
) -> Result<Vec<T>> {
    let results: Vec<Result<T>> = stream::iter(all).buffer_unordered(at_once).collect().await;
    results.into_iter().collect()
}

pub(super) fn pick<T: Clone>(all: &[T], numbers: &[usize]) -> Vec<T> {
    numbers.iter().map(|number| all[*number].clone()).collect()
}

/// The pieces with their numbers, in groups that fit a batch of one shard; none is empty. Shards take turns, so that all
/// have work.
pub(super) fn groups(table: &Table, pieces: Vec<Piece>) -> Vec<Group> {
    let partitioning = table.partitioning();
    let mut left: Vec<(usize, Piece)> = pieces.into_iter().enumerate().collect();
    left.sort_by_cached_key(|(_, piece)| piece.key().encode(partitioning).ok());
    let (mut groups, mut turn) = (Vec::new(), 0usize);
    while let Some((_, last)) = left.last() {
        let others = left.partition_point(|(_, piece)| !table.same_shard(piece.key(), last.key()));
        let (mut len, mut bytes) = (0, 0);
        let fitting = left[others..].iter().rev().take_while(|(_, piece)| {
            len += piece.mutations.len();
            bytes += piece.bytes();
            len <= BATCH_LEN_MAX && bytes <= REQUEST_BYTES_MAX
        });
        let start = left.len() - fitting.count().max(1);
        groups.push((turn, left.split_off(start)));
        turn = if start == others { 0 } else { turn + 1 };
    }
    groups.sort_by_key(|(turn, _)| *turn);
    groups.into_iter().map(|(_, group)| group).collect()
}
