//! Many keys in one call: split by shard, run side by side, each with its own result.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, HashSet};
use undb_proto::v1::{self, kv_response};
use undb_types::{BATCH_LEN_MAX, KEY_BYTES_MAX, encode_keys};

use crate::invoke::{Anchor, Unanswered};
use crate::op::{Change, mutation_bytes};
use crate::own_writes::{Touched, explained};
use crate::table::{ValueWanted, get_op, unfit};
use crate::{Batch, Error, Key, Mutation, PutOptions, Record, Result, Table, WriteOutcome};

/// Most keys of one request for records. So many that lie in one shard are read at one moment, see
/// [`Table::view_many`].
pub const VIEW_KEYS_MAX: usize = 128;
/// Of one request that carries several independent puts; far below the limit, so that log entries stay small.
const PUT_BYTES_MAX: usize = 1 << 20;
pub(crate) const SPLIT_ROUNDS_MAX: usize = 16;

impl Table {
    /// The records at `keys`, in their order.
    pub async fn get_many<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Record>>> {
        Ok(self.read_many(keys, ValueWanted::Yes).await?.0)
    }

    /// Reads independent keys, with the same results as one [`Table::get`] for each, at a lower cost. Unlike in
    /// [`Table::get_many`], a key that fails does not fail the others.
    pub async fn get_each<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Vec<Result<Option<Record>>> {
        let keys: Vec<Key> = keys.into_iter().map(Into::into).collect();
        let Some(encoded) = self.encode_for_batches(&keys) else {
            let gets = keys.into_iter().map(|key| self.get_one(key, ValueWanted::Yes));
            return futures::future::join_all(gets).await;
        };
        self.get_each_encoded(&encoded).await
    }

    /// Like [`Table::get_each`], but all results are of one moment. A key fails with `SNAPSHOT_EXPIRED` if it may have changed
    /// since then, and all keys do if the table cannot tell.
    #[doc(hidden)] // For proxies.
    pub async fn get_each_unchanged(&self, keys: Vec<Key>) -> Vec<Result<Option<Record>>> {
        let encoded = self.encode_for_batches(&keys);
        if let Some((marked, encoded)) = encoded.and_then(|keys| Some((self.marked_for(&keys)?, keys))) {
            return marked.get_each_encoded(&encoded).await;
        }
        let message = "these keys cannot be read with marks".into();
        vec![Err(Error::Rejected { code: crate::ErrorCode::SnapshotExpired, message }); keys.len()]
    }

    async fn get_each_encoded(&self, keys: &[Bytes]) -> Vec<Result<Option<Record>>> {
        let mut results = self.read("get").get_each(keys).await;
        for (key, result) in keys.iter().zip(&mut results) {
            if let Ok(record) = result
                && let Err(error) = self.refuse_redis_value(key, record.as_ref())
            {
                *result = Err(error);
            }
        }
        results
    }

    /// Reads keys of any shards at one moment, with one request for each shard. Returns `None` if one of them may have changed just
    /// before, or if the values of a shard exceed one response.
    pub(crate) async fn read_unchanged(
        &self,
        keys: &[Key],
        wanted: ValueWanted,
    ) -> Result<Option<Vec<Option<Record>>>> {
        let Some(encoded) = self.encode_for_batches(keys) else { return Ok(None) };
        let Some(marked) = self.marked_for(&encoded) else { return Ok(None) };
        match marked.read_encoded(&encoded, wanted, BATCH_LEN_MAX).await {
            Ok((records, _)) if matches!(wanted, ValueWanted::Yes) => {
                self.refuse_redis_values(&encoded, &records).map(|()| Some(records))
            }
            Ok((records, _)) => Ok(Some(records)),
            Err(error) => {
                use crate::ErrorCode::{NotPrimary, SnapshotExpired, TooLarge};
                if matches!(error.code(), SnapshotExpired | TooLarge | NotPrimary) {
                    Ok(None)
                } else {
                    Err(error)
                }
            }
        }
    }

    /// Returns the encoded keys if there are several, all are valid, and none needs a gateway or must wait for another site.
    fn encode_for_batches(&self, keys: &[Key]) -> Option<Vec<Bytes>> {
        if keys.len() < 2 || self.through_gateway().is_some() || self.has_two_forms(keys) {
            return None;
        }
        let encoded = encode_keys(self.partitioning(), keys.iter().map(|key| (&key.hash[..], &key.sort[..])));
        let own = self.own_writes(self.core.options.timeouts.read);
        let is_independent = own.is_none_or(|own| own.is_independent(&Touched::keys(&encoded)));
        (is_independent && encoded.iter().all(|key| key.len() <= KEY_BYTES_MAX)).then_some(encoded)
    }

    /// Like [`Table::get_many`], without values.
    pub async fn meta_many<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Record>>> {
        Ok(self.read_many(keys, ValueWanted::No).await?.0)
    }

    /// As [`Table::get_many`], and true if these are the records of one moment: a store answers a request from one
    /// view. False where it took several: for more than [`VIEW_KEYS_MAX`] keys, or keys of several shards.
    pub async fn view_many<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<(Vec<Option<Record>>, bool)> {
        self.read_many(keys, ValueWanted::Yes).await
    }

    /// Like [`Table::view_many`], with as many keys in a request as a store accepts. Their values may then exceed its limit.
    #[doc(hidden)] // For proxies.
    pub async fn view_large(&self, keys: Vec<Key>) -> Result<(Vec<Option<Record>>, bool)> {
        self.read_in_groups(keys, ValueWanted::Yes, BATCH_LEN_MAX).await
    }

    pub(crate) async fn read_many<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        wanted: ValueWanted,
    ) -> Result<(Vec<Option<Record>>, bool)> {
        self.read_in_groups(keys, wanted, VIEW_KEYS_MAX).await
    }

    /// Reads with at most `len_max` keys in each request to a store.
    pub(crate) async fn read_in_groups<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        wanted: ValueWanted,
        len_max: usize,
    ) -> Result<(Vec<Option<Record>>, bool)> {
        let keys: Vec<Key> = keys.into_iter().map(Into::into).collect();
        if let Some(gateway) = self.through_gateway() {
            return gateway.multi_get(keys, wanted).await;
        }
        if self.has_two_forms(&keys) {
            let is_one_view = keys.len() <= undb_types::TRANSACTION_RECORDS_MAX / 2;
            return Ok((self.read_names(&keys, wanted, false).await?, is_one_view));
        }
        let partitioning = self.partitioning();
        let keys: Vec<Bytes> = keys.iter().map(|key| key.encode(partitioning)).collect::<Result<_>>()?;
        let redirect = self.redirect_read(|| Touched::keys(&keys)).await?;
        let found = explained(
            &redirect,
            redirect.as_ref().unwrap_or(self).read_encoded(&keys, wanted, len_max).await,
        )?;
        if matches!(wanted, ValueWanted::Yes) {
            self.refuse_redis_values(&keys, &found.0)?;
        }
        Ok(found)
    }

    async fn read_encoded(
        &self,
        keys: &[Bytes],
        wanted: ValueWanted,
        len_max: usize,
    ) -> Result<(Vec<Option<Record>>, bool)> {
        let mut found: Vec<Option<Record>> = vec![None; keys.len()];
        let mut left: Vec<usize> = (0..keys.len()).collect();
        let mut answers = 0;
        for _ in 0..SPLIT_ROUNDS_MAX {
            let groups = self.by_shard(keys, &left, len_max);
            let mut calls: FuturesUnordered<_> =
                groups.into_iter().map(|group| self.get_group(keys, group, wanted)).collect();
            left = Vec::new();
            while let Some((group, result)) = calls.next().await {
                match result {
                    Ok(records) => {
                        answers += 1;
                        for (index, record) in group.into_iter().zip(records) {
                            found[index] = record;
                        }
                    }
                    Err(Unanswered::Regroup) => left.extend(group),
                    Err(other) => return Err(other.into_error()),
                }
            }
            if left.is_empty() {
                // Also where a split came between: then the last round has found them all.
                return Ok((found, answers <= 1));
            }
        }
        Err(splitting())
    }

    async fn get_group(
        &self,
        keys: &[Bytes],
        group: Vec<usize>,
        wanted: ValueWanted,
    ) -> (Vec<usize>, Result<Vec<Option<Record>>, Unanswered>) {
        let ours: Vec<Bytes> = group.iter().map(|i| keys[*i].clone()).collect();
        let anchor = Anchor::At(ours[0].clone());
        let result = self
            .read("get")
            .run(&anchor, &|shard| {
                ours.iter().all(|k| shard.range.contains(k)).then(|| get_op(ours.clone(), wanted))
            })
            .await;
        let result = match result {
            Ok((kv_response::Result::Get(get), _)) if get.records.len() == ours.len() => {
                Ok(get.records.into_iter().map(|r| r.record.map(Into::into)).collect())
            }
            Ok(_) => Err(unfit().into()),
            Err(unanswered) => Err(unanswered),
        };
        (group, result)
    }

    /// Indexes of `left`, grouped by the shard of their key, at most `len_max` in a group.
    pub(crate) fn by_shard(&self, keys: &[Bytes], left: &[usize], len_max: usize) -> Vec<Vec<usize>> {
        let routes = self.serving_routes();
        let mut shards: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for &index in left {
            shards.entry(routes.locate(&keys[index]).id).or_default().push(index);
        }
        shards
            .into_values()
            .flat_map(|all| all.chunks(len_max).map(<[_]>::to_vec).collect::<Vec<_>>())
            .collect()
    }

    /// Many puts, each with its own result and in no particular order: the fast way in for bulk data. Puts
    /// of one shard share requests. Of two puts of one key in one call the later one stays.
    pub async fn put_many(
        &self,
        puts: impl IntoIterator<Item = (Key, Bytes, PutOptions)>,
    ) -> Vec<Result<WriteOutcome>> {
        let mutations = puts.into_iter().map(|(key, value, options)| Mutation::put_with(key, value, options));
        self.mutate_many(mutations).await
    }

    /// Many independent mutations, each with its own result; not atomic, those of one key in order.
    pub async fn mutate_many(
        &self,
        mutations: impl IntoIterator<Item = Mutation>,
    ) -> Vec<Result<WriteOutcome>> {
        let mutations: Vec<Mutation> = mutations.into_iter().collect();
        if let Some(gateway) = self.through_gateway() {
            return gateway.mutate_many(mutations).await;
        }
        let partitioning = self.partitioning();
        let mut results: Vec<Option<Result<WriteOutcome>>> = Vec::new();
        let mut waiting: Vec<(usize, v1::Mutation)> = Vec::new();
        for (index, mutation) in mutations.into_iter().enumerate() {
            match mutation.encode(partitioning) {
                Ok(mutation) => {
                    results.push(None);
                    waiting.push((index, mutation));
                }
                Err(error) => results.push(Some(Err(error))),
            }
        }
        let mut regroups = 0;
        while !waiting.is_empty() {
            let (wave, later) = first_of_each_key(waiting);
            waiting = later;
            let groups = self.write_groups(wave, regroups >= SPLIT_ROUNDS_MAX / 2);
            let mut calls: FuturesUnordered<_> =
                groups.into_iter().map(|group| self.write_group(group)).collect();
            let mut regrouped = false;
            while let Some((group, result)) = calls.next().await {
                match result {
                    // `first_of_each_key` sorts them in: no later write of the same key overtakes them.
                    Err(Unanswered::Regroup) if regroups < SPLIT_ROUNDS_MAX => {
                        regrouped = true;
                        waiting.extend(group);
                    }
                    result => {
                        let result = result.map_err(|u| match u {
                            Unanswered::Regroup => splitting(),
                            other => other.into_error(),
                        });
                        spread(&mut results, group, result);
                    }
                }
            }
            regroups += usize::from(regrouped);
        }
        results.into_iter().map(|r| r.unwrap_or_else(|| Err(splitting()))).collect()
    }

    /// Writes several batches concurrently. Each batch is atomic, and has its own result at the same position.
    pub async fn write_many(&self, batches: impl IntoIterator<Item = Batch>) -> Vec<Result<WriteOutcome>> {
        futures::future::join_all(batches.into_iter().map(|batch| self.write(batch))).await
    }

    async fn write_group(
        &self,
        group: Vec<(usize, v1::Mutation)>,
    ) -> (Vec<(usize, v1::Mutation)>, Result<WriteOutcome, Unanswered>) {
        let result = self.write_encoded(group.iter().map(|(_, m)| m.clone()).collect()).await;
        (group, result)
    }

    /// Groups for one request each: by shard and size; what has a condition goes alone, lest it stop others.
    /// `goes_alone` is the last resort, for a write that another site with other shards must serve.
    fn write_groups(
        &self,
        wave: Vec<(usize, v1::Mutation)>,
        goes_alone: bool,
    ) -> Vec<Vec<(usize, v1::Mutation)>> {
        let routes = self.serving_routes();
        let mut done = Vec::new();
        let mut open: BTreeMap<u64, (usize, Vec<(usize, v1::Mutation)>)> = BTreeMap::new();
        for (index, mutation) in wave {
            // An increment can be refused for the value that is there, and that refuses its whole request.
            // Alone it is also never regrouped, which would give it a new id.
            if goes_alone
                || mutation.condition.is_some()
                || !matches!(mutation.op, Some(v1::mutation::Op::Put(_)))
            {
                done.push(vec![(index, mutation)]);
                continue;
            }
            let size = mutation_bytes(&mutation);
            let (bytes, group) = open.entry(routes.locate(&mutation.key).id).or_default();
            if !group.is_empty() && (*bytes + size > PUT_BYTES_MAX || group.len() == BATCH_LEN_MAX) {
                done.push(std::mem::take(group));
                *bytes = 0;
            }
            *bytes += size;
            group.push((index, mutation));
        }
        done.extend(open.into_values().map(|(_, group)| group));
        done
    }
}

/// Mutations with their places among the results.
type Indexed = Vec<(usize, v1::Mutation)>;

/// Splits off what must wait for an earlier write of the same key.
fn first_of_each_key(mut waiting: Indexed) -> (Indexed, Indexed) {
    waiting.sort_by_key(|(index, _)| *index);
    let mut seen: HashSet<Bytes> = HashSet::with_capacity(waiting.len());
    waiting.into_iter().partition(|(_, m)| seen.insert(m.key.clone()))
}

/// One answer for a group becomes one for each of its members.
fn spread(
    results: &mut [Option<Result<WriteOutcome>>],
    group: Vec<(usize, v1::Mutation)>,
    result: Result<WriteOutcome>,
) {
    match result {
        Ok(WriteOutcome::Applied(changes)) => {
            for ((index, _), change) in group.into_iter().zip::<Vec<Change>>(changes) {
                results[index] = Some(Ok(WriteOutcome::Applied(vec![change])));
            }
        }
        other => {
            for (index, _) in group {
                results[index] = Some(other.clone());
            }
        }
    }
}

pub(crate) fn splitting() -> Error {
    Error::Unavailable {
        code: crate::ErrorCode::Splitting,
        message: "the table's shards keep changing; try again".into(),
    }
}
