//! Batches and multi-gets that are atomic across the shards of one table.

use crate::invoke::Unanswered;
use crate::table::{ValueWanted, unfit};
use crate::{
    Batch, Check, Client, Commit, CommitOutcome, Error, Key, Mutation, Record, Result, Table, VIEW_KEYS_MAX,
    WriteOutcome,
};
use futures::future::BoxFuture;
use undb_types::BATCH_LEN_MAX;

impl Table {
    /// Like [`Table::write`], for keys of any shards and up to the limits of a transaction. A batch that fits one log entry of
    /// one shard is an ordinary write.
    pub async fn write_atomic(&self, batch: Batch) -> Result<WriteOutcome> {
        self.write_across_shards(self.stored_batch(batch)).await
    }

    fn write_across_shards(&self, batch: Batch) -> BoxFuture<'_, Result<WriteOutcome>> {
        Box::pin(async move {
            let encoded = batch.clone().encode_large(self.partitioning());
            match (encoded, self.through_gateway()) {
                (Ok(mutations), None) => match self.write_encoded(mutations).await {
                    // No attempt can have been applied.
                    Err(Unanswered::Regroup) => {}
                    result => return result.map_err(Unanswered::into_error),
                },
                (Ok(_), Some(gateway))
                    if batch.len() <= BATCH_LEN_MAX
                        && batch.mutations.windows(2).all(|pair| pair[0].key.hash == pair[1].key.hash) =>
                {
                    return gateway.write(batch).await;
                }
                _ => {}
            }
            let commit =
                batch.into_iter().fold(Commit::new(), |commit, mutation| commit.write(self, mutation));
            match commit.with_results().run().await? {
                CommitOutcome::Committed { changes, .. } => Ok(WriteOutcome::Applied(changes)),
                CommitOutcome::ConditionFailed { index, current } => {
                    Ok(WriteOutcome::ConditionFailed { index, current })
                }
                CommitOutcome::Conflict => Err(unfit()),
            }
        })
    }

    /// Returns the records at `keys` at one moment, in their order. Up to [`VIEW_KEYS_MAX`] keys of one shard take one ordinary
    /// read. Any others are read in a transaction, so linearizably and at the primary site.
    pub async fn get_atomic<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        with_values: bool,
    ) -> Result<Vec<Option<Record>>> {
        let wanted = if with_values { ValueWanted::Yes } else { ValueWanted::No };
        let keys = keys.into_iter().map(|key| self.stored_key(key)).collect();
        let mut records = self.read_across_shards(keys, wanted).await?;
        if !with_values {
            records.iter_mut().flatten().for_each(|record| record.value.clear());
        }
        Ok(records)
    }

    fn read_across_shards(
        &self,
        keys: Vec<Key>,
        wanted: ValueWanted,
    ) -> BoxFuture<'_, Result<Vec<Option<Record>>>> {
        Box::pin(async move {
            super::parts::check_records(keys.len())?;
            if keys.len() <= VIEW_KEYS_MAX
                && keys.iter().skip(1).all(|key| self.same_shard(&keys[0], key))
                && let (records, true) = self.read_many(keys.clone(), wanted).await?
            {
                return Ok(records);
            }
            if self.through_gateway().is_some() {
                let read = |tx: crate::Transaction| {
                    let keys = keys.clone();
                    async move { tx.get_many(self, keys).await }
                };
                return Client { core: self.core.clone() }.transact::<_, Error, _, _>(read).await;
            }
            let (checked, is_one_view) = self.read_checked(keys.clone(), wanted).await?;
            let (records, checks): (Vec<Option<Record>>, Vec<Check>) = checked.into_iter().unzip();
            if is_one_view || self.unchanged(&checks).await? == Some(true) {
                return Ok(records);
            }
            // A commit reads under locks, so it cannot lose against writers.
            let commit =
                keys.into_iter().fold(Commit::new(), |commit, key| commit.write(self, Mutation::read(key)));
            match commit.with_results().run().await? {
                CommitOutcome::Committed { changes, .. } => {
                    Ok(changes.into_iter().map(|change| change.previous).collect())
                }
                CommitOutcome::Conflict | CommitOutcome::ConditionFailed { .. } => Err(unfit()),
            }
        })
    }
}
