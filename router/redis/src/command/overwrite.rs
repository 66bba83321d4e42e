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
use futures::future::{BoxFuture, join, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use undb_sdk::{Change, ErrorCode, Key, Mutation, Partitioning, SiteSession, WriteOutcome};
use undb_types::Feature;

/// Makes a batch fail with `Failure::WRONG_TYPE` if the mutation's key holds a hash. It needs `Feature::KindGuards`.
pub fn unless_hash(mutation: Mutation) -> Mutation {
    mutation.unless_kinds(1 << KIND_HASH)
}

/// Returns one mutation for each key of a write. It is called again only if the write must be repeated, which saves a copy.
pub type Mutations<'a> = &'a (dyn Fn() -> Vec<Mutation> + Sync);

fn names(mutations: &[Mutation]) -> Vec<Bytes> {
    mutations.iter().map(|mutation| mutation.key().hash.clone()).collect()
}

/// Counts the keys that a command has written while it runs in parts.
#[derive(Default)]
pub struct WrittenKeys(AtomicUsize);

impl WrittenKeys {
    pub fn add(&self, keys: usize) {
        self.0.fetch_add(keys, Ordering::Relaxed);
    }

    /// Makes the error of a command with `total` keys say that it was, or may have been, applied in part.
    pub fn explain(&self, failure: Failure, total: usize) -> Failure {
        let effect = match self.0.load(Ordering::Relaxed) {
            0 if failure.1 == ErrorCode::Ambiguous && total > 1 => "may have been applied in part".into(),
            0 => return failure,
            written => format!("was applied in part, to at least {written} of its {total} keys"),
        };
        let Failure(text, code, retry_after) = failure;
        // Clients go by the first word.
        let (word, cause) = text.split_once(' ').unwrap_or((&*text, ""));
        let text = format!(
            "{word} the command could not run as one transaction, and {effect}; a part failed: {cause}"
        );
        Failure(text.into(), code, retry_after)
    }
}

impl Context {
    /// Atomically replaces or deletes distinct keys, whatever they hold. Below cluster level 4, they must be in one shard.
    pub async fn overwrite(&self, mutations: Vec<Mutation>) -> Result<WriteOutcome, Failure> {
        self.overwrite_keys(&names(&mutations), &|| mutations.clone()).await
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
        let mut guarded = None;
        if self.allows(Feature::KindGuards).await {
            let batch = mutations().into_iter().map(unless_hash).collect();
            let write = match keys.len() > 1 && !self.is_at_secondary_site() {
                true => self.keys.write_atomic(batch, Vec::new()),
                false => self.keys.write(batch),
            };
            guarded = self.collections.level.unless_refused(Feature::KindGuards, write.await);
        }
        let written = match guarded {
            Some(Err(Failure(_, ErrorCode::WrongKind, _))) => {
                Box::pin(self.overwrite_hashes(keys, mutations())).await
            }
            Some(written) => written,
            None => Box::pin(self.overwrite_unguarded(keys, mutations())).await,
        };
        // A key may have held a stream with blocked readers. Telling the other proxies would cost every SET a message, so
        // their readers find out at their periodic check.
        self.bus.wake_locally(keys);
        written
    }

    /// Like `overwrite_keys` for unconditional writes. Returns `None`, and changes nothing, if they are only possible in parts
    /// and the proxy allows that.
    pub async fn overwrite_together(
        &self,
        keys: &[Bytes],
        mutations: Mutations<'_>,
    ) -> Result<Option<Vec<Change>>, Failure> {
        match self.overwrite_keys(keys, mutations).await {
            Ok(WriteOutcome::Applied(changes)) => Ok(Some(changes)),
            Ok(WriteOutcome::ConditionFailed { .. }) => Err(Failure::CONTENDED),
            Err(cause @ Failure(_, ErrorCode::TooLarge | ErrorCode::InvalidArgument, _)) => {
                // A key or value that no part could hold must not leave the other parts written.
                for mutation in mutations() {
                    mutation.map_key(placed).encode(Partitioning::Hash)?;
                }
                if self.refuses_parts(keys) { Err(Failure::not_atomic(&cause)) } else { Ok(None) }
            }
            Err(failure) => Err(failure),
        }
    }

    /// Like `overwrite` for unconditional writes in any shards, which are not atomic together. Returns the keys that existed.
    pub async fn overwrite_each(&self, mutations: Vec<Mutation>) -> Result<Vec<Bytes>, Failure> {
        self.overwrite_in_parts(mutations, &WrittenKeys::default()).await
    }

    /// Like `overwrite_each`, and counts the keys of every part that succeeds.
    pub fn overwrite_in_parts<'a>(
        &'a self,
        mutations: Vec<Mutation>,
        written: &'a WrittenKeys,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, Failure>> {
        Box::pin(async move {
            if mutations.is_empty() {
                return Ok(Vec::new());
            }
            let keys: Vec<Key> = mutations.iter().map(Mutation::key).cloned().collect();
            let mut groups = self.keys.shards(&keys);
            let is_one_shard = groups.iter().all(|shard| *shard == groups[0]);
            // For a user, even an attempt that spans shards checks the rights to all keys before any is written.
            if is_one_shard || self.is_staged() || self.keys.scope().1 != 0 {
                match self.overwrite(mutations.clone()).await {
                    Ok(WriteOutcome::Applied(changes)) => {
                        written.add(if self.is_staged() { 0 } else { keys.len() });
                        let existing = keys.into_iter().zip(changes).filter(|(_, change)| change.existed);
                        return Ok(existing.map(|(key, _)| key.hash).collect());
                    }
                    Ok(WriteOutcome::ConditionFailed { .. }) => return Err(Failure::CONTENDED),
                    Err(failure) if keys.len() == 1 || self.is_staged() => return Err(failure),
                    Err(Failure(_, ErrorCode::InvalidArgument | ErrorCode::TooLarge, _)) if is_one_shard => {
                        groups = (0..keys.len()).map(|index| 2 * index / keys.len()).collect();
                    }
                    Err(Failure(_, ErrorCode::InvalidArgument | ErrorCode::TooLarge, _)) => {}
                    Err(failure) => return Err(failure),
                }
            }
            let mut parts = BTreeMap::<usize, Vec<Mutation>>::new();
            for (group, mutation) in groups.into_iter().zip(mutations) {
                parts.entry(group).or_default().push(mutation);
            }
            let writes: Vec<_> =
                parts.into_values().map(|part| self.overwrite_in_parts(part, written)).collect();
            Ok(join_all(writes).await.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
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

    /// Below cluster level 4, a concurrent read looks for hashes. What it misses is removed when the key next holds a hash.
    async fn overwrite_unguarded(
        &self,
        keys: &[Bytes],
        mutations: Vec<Mutation>,
    ) -> Result<WriteOutcome, Failure> {
        // The read belongs to no session, so that a plain write never waits for the primary site.
        let read = SiteSession::union([]).scope(self.hashes_at(keys));
        let (hashes, written) = join(read, self.keys.write(mutations.into_iter().collect())).await;
        let written = written?;
        for (key, hash) in hashes.unwrap_or_default() {
            self.drop_generation(&key, hash).await;
        }
        Ok(written)
    }
}

impl Job {
    /// Runs the job in a transaction that no other job shares.
    pub async fn run_alone(self) -> super::Outcome {
        self.run_watching(BTreeMap::new()).await
    }
}
