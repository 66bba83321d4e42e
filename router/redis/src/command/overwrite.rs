//! Puts and deletes that do not read their keys first. The collector removes the pages of the values that they replace.

use super::{Context, top};
use crate::Failure;
use crate::collection::KIND_STREAM;
use crate::layout::placed;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use undb_sdk::{Change, ErrorCode, Key, Mutation, Partitioning, WriteOutcome};

impl Context {
    /// Atomically replaces or deletes distinct keys, whatever they hold.
    pub async fn overwrite(&self, mutations: Vec<Mutation>) -> Result<WriteOutcome, Failure> {
        let keys: Vec<Bytes> = mutations.iter().map(|mutation| mutation.key().hash.clone()).collect();
        let batch = mutations.into_iter().collect();
        if self.is_staged() {
            for (key, head) in keys.iter().zip(self.keys.get(keys.iter().map(top).collect(), false).await?) {
                // A client that is blocked on a stream's consumer group must learn that the group is gone.
                head.iter().filter(|head| head.kind == KIND_STREAM).for_each(|_| self.wake(key));
            }
            return self.keys.write(batch).await;
        }
        let written = match keys.len() > 1 && !self.is_at_secondary_site() {
            true => self.keys.write_atomic(batch, Vec::new()).await,
            false => self.keys.write(batch).await,
        };
        // A key may have held a stream with blocked readers. Telling the other proxies would cost every SET a message, so
        // their readers find out at their periodic check.
        self.bus.wake_locally(&keys);
        written
    }

    /// Like `overwrite` for unconditional puts. Of several values of one key, the last one stays.
    pub async fn put_in_order(&self, mut puts: Vec<Mutation>) -> Result<(), Failure> {
        let (count, mut seen) = (puts.len(), foldhash::HashSet::default());
        puts.reverse();
        puts.retain(|put| seen.insert(put.key().hash.clone()));
        undb_sdk::merged_writes(puts.len() < count, self.overwrite(puts)).await.map(drop)
    }

    /// Like `overwrite` for the unconditional writes of one command. Past the limits of a transaction, the error says how to
    /// split the command. Only then is `mutations` called again.
    pub async fn overwrite_together(
        &self,
        mutations: &(dyn Fn() -> Vec<Mutation> + Sync),
    ) -> Result<Vec<Change>, Failure> {
        match self.overwrite(mutations()).await {
            Ok(WriteOutcome::Applied(changes)) => Ok(changes),
            Ok(WriteOutcome::ConditionFailed { .. }) => Err(Failure::CONTENDED),
            Err(cause @ Failure(_, ErrorCode::TooLarge | ErrorCode::InvalidArgument, _))
                if !self.is_staged() && mutations().len() > 1 =>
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
}
