//! Batches and multi-gets that are atomic across the shards of one table.

use crate::invoke::Unanswered;
use crate::table::{ValueWanted, unfit};
use crate::{
    Batch, Check, Client, Commit, CommitOutcome, Error, ErrorCode, Key, Mutation, Record, Result, Table,
    VIEW_KEYS_MAX, WriteOutcome,
};
use futures::future::BoxFuture;
use undb_proto::v1::SiteRule;
use undb_types::BATCH_LEN_MAX;

impl Commit {
    pub(crate) fn with_batch(self, table: &Table, batch: Batch) -> Self {
        batch.into_iter().fold(self.with_results(), |commit, mutation| commit.write(table, mutation))
    }
}

impl CommitOutcome {
    /// Returns the outcome of a commit that has only the mutations of a batch.
    pub(crate) fn of_batch(self) -> Result<WriteOutcome> {
        match self {
            Self::Committed { changes, .. } => Ok(WriteOutcome::Applied(changes)),
            Self::ConditionFailed { index, current } => Ok(WriteOutcome::ConditionFailed { index, current }),
            Self::Conflict => Err(unfit()),
        }
    }
}

impl Table {
    /// Like [`Table::write`], up to the limits of a transaction. A batch that fits one log entry of
    /// one shard is an ordinary write.
    pub async fn write_atomic(&self, batch: Batch) -> Result<WriteOutcome> {
        self.write_across_shards(batch).await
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
                (Ok(_), Some(gateway)) if batch.len() <= BATCH_LEN_MAX && !batch.has_several_hash_keys() => {
                    return gateway.write(batch).await;
                }
                _ => {}
            }
            self.commit_batch(Commit::new(), batch).await
        })
    }

    /// Commits a batch whose keys are in several shards. Like a single put, plain puts and deletes at a secondary site need the
    /// primary only if they replace a Redis collection, or must follow the session's writes there.
    pub(crate) fn write_divided(&self, batch: Batch) -> BoxFuture<'_, Result<WriteOutcome>> {
        Box::pin(async move {
            let is_plain = batch.mutations.iter().all(Mutation::is_plain);
            if !is_plain || !self.is_at_secondary_site() || self.needs_move(batch.keys()) {
                return self.commit_batch(Commit::new(), batch).await;
            }
            let encode = |mutation: &Mutation| mutation.clone().encode(self.partitioning());
            let mutations: Vec<_> = batch.mutations.iter().map(encode).collect::<Result<_>>()?;
            let sites = match self.own_writes(self.core.options.timeouts.write) {
                Some(own) => own.prepare_write(&mutations, false).await?,
                None => self.sites,
            };
            if sites != SiteRule::Primary {
                let local = batch.mutations.iter().cloned().map(Mutation::locally).collect();
                match self.commit_batch(Commit { is_local: true, ..Commit::new() }, local).await {
                    Err(error) if error.code() == ErrorCode::NotPrimary => {}
                    result => return result,
                }
            }
            self.commit_batch(Commit::new(), batch).await
        })
    }

    async fn commit_batch(&self, commit: Commit, batch: Batch) -> Result<WriteOutcome> {
        commit.with_batch(self, batch).run().await?.of_batch()
    }

    /// Returns the records at `keys` at one moment, in their order. Up to [`VIEW_KEYS_MAX`] keys of one shard take one ordinary
    /// read. Any others are read linearizably at the primary site: with marks, and in a transaction if one has just changed.
    pub async fn get_atomic<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        with_values: bool,
    ) -> Result<Vec<Option<Record>>> {
        let wanted = if with_values { ValueWanted::Yes } else { ValueWanted::No };
        let keys = keys.into_iter().map(Into::into).collect();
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
            if self.has_two_forms(&keys) {
                return self.read_names(&keys, wanted, false).await;
            }
            // Without values, no number of keys makes a store's answer too large.
            let is_small = matches!(wanted, ValueWanted::No) && self.through_gateway().is_none();
            let len_max = if is_small { BATCH_LEN_MAX } else { VIEW_KEYS_MAX };
            if keys.len() <= len_max
                && keys.iter().skip(1).all(|key| self.same_shard(&keys[0], key))
                && let (records, true) = self.read_in_groups(keys.clone(), wanted, len_max).await?
            {
                return Ok(records);
            }
            if self.through_gateway().is_some() {
                // Without values, a Redis collection is no error.
                let table = &if matches!(wanted, ValueWanted::No) { self.with_tops() } else { self.clone() };
                let read = |tx: crate::Transaction| {
                    let keys = keys.clone();
                    async move { tx.get_many(table, keys).await }
                };
                return Client { core: self.core.clone() }.transact::<_, Error, _, _>(read).await;
            }
            if let Some(records) = self.read_unchanged(&keys, wanted).await? {
                return Ok(records);
            }
            let (checked, is_one_view) = self.read_checked(keys.clone(), wanted).await?;
            let (records, checks): (Vec<Option<Record>>, Vec<Check>) = checked.into_iter().unzip();
            if is_one_view || self.unchanged(&checks).await? == Some(true) {
                return Ok(records);
            }
            // A commit reads under locks, so it cannot lose against writers.
            let raw = self.reading_raw();
            let commit =
                keys.iter().fold(Commit::new(), |commit, key| commit.write(&raw, Mutation::read(key)));
            match commit.with_results().run().await? {
                CommitOutcome::Committed { changes, .. } => {
                    if matches!(wanted, ValueWanted::Yes) {
                        for (key, change) in keys.iter().zip(&changes) {
                            self.refuse_redis_value(
                                &key.encode(self.partitioning())?,
                                change.previous.as_ref(),
                            )?;
                        }
                    }
                    Ok(changes.into_iter().map(|change| change.previous).collect())
                }
                CommitOutcome::Conflict | CommitOutcome::ConditionFailed { .. } => Err(unfit()),
            }
        })
    }
}
