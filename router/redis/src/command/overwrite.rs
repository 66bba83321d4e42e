//! Puts and deletes that do not read their keys first, and yet leave no field of a hash behind.
//!
//! The store refuses such a write if a key holds a hash. The write is then repeated as a transaction, which removes the fields in
//! the same commit or enters them in the collector's registry. The other types need nothing, because their pages are registered.

use super::model::KIND_HASH;
use super::{Context, Job, Work};
use crate::Failure;
use crate::layout::placed;
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_sdk::{Change, ErrorCode, Key, Mutation, Partitioning, WriteOutcome};

/// Makes a batch fail with `Failure::WRONG_TYPE` if the mutation's key holds a hash.
pub fn unless_hash(mutation: Mutation) -> Mutation {
    mutation.unless_kinds(1 << KIND_HASH)
}

/// Returns one mutation for each key of a write. It is called again only if the write must be repeated, which saves a copy.
pub type Mutations<'a> = &'a (dyn Fn() -> Vec<Mutation> + Sync);

fn names(mutations: &[Mutation]) -> Vec<Bytes> {
    mutations.iter().map(|mutation| mutation.key().hash.clone()).collect()
}

impl Context {
    /// Atomically replaces or deletes distinct keys, whatever they hold.
    pub async fn overwrite(&self, mutations: Vec<Mutation>) -> Result<WriteOutcome, Failure> {
        self.overwrite_keys(&names(&mutations), &|| mutations.clone()).await
    }

    /// Like `overwrite` for unconditional puts. Of several values of one key, the last one stays.
    pub async fn put_in_order(&self, mut puts: Vec<Mutation>) -> Result<(), Failure> {
        let (count, mut seen) = (puts.len(), foldhash::HashSet::default());
        puts.reverse();
        puts.retain(|put| seen.insert(put.key().hash.clone()));
        undb_sdk::merged_writes(puts.len() < count, self.overwrite(puts)).await.map(drop)
    }

    /// Like `overwrite`, for a caller that has the keys.
    pub async fn overwrite_keys(
        &self,
        keys: &[Bytes],
        mutations: Mutations<'_>,
    ) -> Result<WriteOutcome, Failure> {
        if self.is_staged() {
            return Box::pin(self.stage_overwrite(keys, mutations())).await;
        }
        let batch = mutations().into_iter().map(unless_hash).collect();
        let write = match keys.len() > 1 && !self.is_at_secondary_site() {
            true => self.keys.write_atomic(batch, Vec::new()),
            false => self.keys.write(batch),
        };
        let written = match write.await {
            Err(Failure(_, ErrorCode::WrongKind, _)) => {
                Box::pin(self.overwrite_hashes(keys, mutations())).await
            }
            written => written,
        };
        // A key may have held a stream with blocked readers. Telling the other proxies would cost every SET a message, so
        // their readers find out at their periodic check.
        self.bus.wake_locally(keys);
        written
    }

    /// Like `overwrite_keys` for the unconditional writes of one command. Past the limits of a transaction, the error says how to
    /// split the command.
    pub async fn overwrite_together(
        &self,
        keys: &[Bytes],
        mutations: Mutations<'_>,
    ) -> Result<Vec<Change>, Failure> {
        match self.overwrite_keys(keys, mutations).await {
            Ok(WriteOutcome::Applied(changes)) => Ok(changes),
            Ok(WriteOutcome::ConditionFailed { .. }) => Err(Failure::CONTENDED),
            Err(cause @ Failure(_, ErrorCode::TooLarge | ErrorCode::InvalidArgument, _))
                if keys.len() > 1 && !self.is_staged() =>
            {
                // Splitting the command would not help if one key or value is too large.
                for mutation in mutations() {
                    mutation.map_key(placed).encode(Partitioning::Hash)?;
                }
                Err(Failure::not_atomic(&cause))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Applies the independent, unconditional writes of an import, with one batch for each shard if that fits.
    pub fn overwrite_each(&self, mutations: Vec<Mutation>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let keys: Vec<Key> = mutations.iter().map(Mutation::key).cloned().collect();
            let mut groups = self.keys.shards(&keys);
            if groups.first().is_some_and(|first| groups.iter().all(|shard| shard == first)) {
                match self.overwrite(mutations.clone()).await {
                    Ok(WriteOutcome::Applied(_)) => return Ok(()),
                    Ok(WriteOutcome::ConditionFailed { .. }) => return Err(Failure::CONTENDED),
                    Err(Failure(_, ErrorCode::InvalidArgument | ErrorCode::TooLarge, _))
                        if keys.len() > 1 =>
                    {
                        groups = (0..keys.len()).map(|index| 2 * index / keys.len()).collect();
                    }
                    Err(failure) => return Err(failure),
                }
            }
            let mut parts = BTreeMap::<usize, Vec<Mutation>>::new();
            for (group, mutation) in groups.into_iter().zip(mutations) {
                parts.entry(group).or_default().push(mutation);
            }
            let writes: Vec<_> = parts.into_values().map(|part| self.overwrite_each(part)).collect();
            join_all(writes).await.into_iter().collect()
        })
    }

    async fn stage_overwrite(
        &self,
        keys: &[Bytes],
        mutations: Vec<Mutation>,
    ) -> Result<WriteOutcome, Failure> {
        let hashes = self.hashes_at(keys).await?;
        let outcome = self.keys.write(mutations.into_iter().collect()).await?;
        for (key, hash) in hashes {
            self.drop_generation(&key, hash).await;
        }
        Ok(outcome)
    }

    /// Repeats a write that has met a hash. The user's right to write has been checked, and no right to read is needed.
    async fn overwrite_hashes(
        &self,
        keys: &[Bytes],
        mutations: Vec<Mutation>,
    ) -> Result<WriteOutcome, Failure> {
        let last_attempt = Arc::new(Mutex::new(None));
        let attempt = last_attempt.clone();
        let work: Work = Box::new(move |cx| {
            let (mutations, attempt) = (mutations.clone(), attempt.clone());
            Box::pin(async move {
                let outcome = cx.stage_overwrite(&names(&mutations), mutations).await?;
                *attempt.lock() = Some((cx.transaction()?, outcome));
                Ok(Reply::OK)
            })
        });
        let cx =
            Context { keys: self.keys.unconfined().unwrap_or_else(|| self.keys.clone()), ..self.clone() };
        Job::new(cx, keys.iter().map(|key| (key.clone(), false)).collect(), work).run_alone().await?;
        let (staged, mut outcome) = last_attempt.lock().take().ok_or(Failure::INTERRUPTED)?;
        if let WriteOutcome::Applied(changes) = &mut outcome {
            for (change, key) in changes.iter_mut().zip(keys) {
                change.version = staged.committed_version(key);
            }
        }
        Ok(outcome)
    }
}

impl Job {
    /// Runs the job in a transaction that no other job shares.
    pub async fn run_alone(self) -> super::Outcome {
        self.run_watching(Arc::default()).await
    }
}
