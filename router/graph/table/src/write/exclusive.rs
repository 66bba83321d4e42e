//! Commits under the lock of the whole graph, for transactions that exceed the stores' limits or keep losing.
//!
//! Every other commit checks that the lock is absent. Its holder therefore sees a graph that does not change, and needs
//! no checks. The lock expires unless it is renewed, and the holder's commit is conditional on still having it.
//!
//! Writes that do not fit one transaction are *staged*:
//!
//! 1. The holder writes the new index entries, which mean nothing without their vertices.
//! 2. One transaction stores the writes next to the lock, and makes the lock permanent. This is the commit point.
//! 3. Anybody applies them, in small transactions that check the lock. A late one thus cannot undo a later write.
//! 4. One batch removes the lock and the stored writes.
//!
//! A reader whose snapshot has the permanent lock waits and runs again (`read/runs.rs`).
//!
//! ## Why a graph has a lock
//!
//! A graph transaction can exceed a transaction of the stores: it may read two million vertices, write many index entries for
//! each changed vertex, and use more than 256 shards. Raising the stores' limits would make one log entry's work and locks as
//! large. Such a commit locks the whole graph instead, and then needs no checks. The cost is that other writers wait for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use undb_graph_model::{Changes, Error, ReadSet, Result};
use undb_sdk::{Batch, Check, Commit, Expect, Expiry, Mutation, PutOptions, Record};

use super::requests::{Piece, groups, put, side_by_side};
use super::resolve::Resolved;
use super::transaction::{Outcome, Plan};
use super::{check, pauses};
use crate::GraphTable;
use crate::error::{cause, damaged, from_sdk, unwritten};
use crate::layout::catalog::{STAGED, lock_key, staged_key};
use crate::layout::intent::{Effect, Intent, Stale};
use crate::read::Checks;

const TOKEN_BYTES: usize = 8;
const LEASE_MIN: Duration = Duration::from_secs(2);
const PIECE_BYTES: usize = 4 << 20;
const PIECES_MAX: u8 = undb_types::VALUE_BYTES_MAX.div_ceil(PIECE_BYTES) as u8;
const COMMITS_AT_ONCE: usize = 8;

enum Decision {
    Applied,
    /// With the new value of the lock.
    Staged(Bytes),
    Violation(Error),
    /// The lock has expired, or the catalog has changed.
    Lost,
}

impl GraphTable {
    pub(super) async fn commit_exclusively(
        &self,
        changes: &Changes,
        reads: &ReadSet,
        first: Instant,
    ) -> Result<()> {
        loop {
            let token = self.lock(first).await.map_err(unwritten)?;
            metrics::counter!("undb_graph_exclusive_commits_total").increment(1);
            let decision = tokio::select! {
                decision = self.decide_exclusively(changes, reads, &token) => decision,
                never = self.renew(&token) => match never {},
            };
            match decision {
                Ok(Decision::Applied) => return Ok(()),
                Ok(Decision::Staged(lock)) => return self.finish_staged(&lock).await.map_err(unfinished),
                Ok(Decision::Violation(violation)) => {
                    if self.unlock(&token).await {
                        return Err(violation);
                    }
                }
                Ok(Decision::Lost) => _ = self.unlock(&token).await,
                Err(error) => {
                    self.unlock(&token).await;
                    return Err(error);
                }
            }
            self.check_time(first)?;
        }
    }

    fn lease(&self) -> Duration {
        self.settings.replay_after.max(LEASE_MIN)
    }

    async fn lock(&self, first: Instant) -> Result<Bytes> {
        let token = Bytes::copy_from_slice(&rand::random::<[u8; TOKEN_BYTES]>());
        loop {
            let options = PutOptions::new().expiry(Expiry::After(self.lease())).when(Expect::Absent);
            let lock = Mutation::put_with(lock_key(), token.clone(), options).overdrawing();
            if self.write_batch(Batch::new().and(lock)).await?.is_applied() {
                return Ok(token);
            }
            self.outwait_lock(first).await?;
            self.check_time(first)?;
        }
    }

    async fn renew(&self, token: &Bytes) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(self.lease() / 4).await;
            let renewal = Mutation::set_expiry(lock_key(), Expiry::After(self.lease()));
            let renewal = renewal.when(Expect::Value(token.clone())).overdrawing();
            if let Err(error) = self.write_batch(Batch::new().and(renewal)).await {
                tracing::warn!(%error, "failed to renew the lock of a graph");
            }
        }
    }

    /// Returns true if the lock was held until now. After a failure, it expires.
    async fn unlock(&self, token: &Bytes) -> bool {
        self.write_batch(Batch::new().and(release(token))).await.is_ok_and(|outcome| outcome.is_applied())
    }

    async fn decide_exclusively(
        &self,
        changes: &Changes,
        reads: &ReadSet,
        token: &Bytes,
    ) -> Result<Decision> {
        let checks = Arc::new(Checks::default());
        let view = self.checking(checks.clone()).transactional_view().await?;
        let commit = self.commit_with(checks.take().expect("the check of one key is within the limits"));
        let Plan { resolved, violation } =
            self.plan(changes, reads, &view, super::resolve::fresh(changes, &view)).await?;
        if let Some(violation) = violation {
            return Ok(Decision::Violation(violation));
        }
        match self.write_resolved(commit.clone().write(&self.table, release(token)), &resolved).await? {
            Outcome::Committed => Ok(Decision::Applied),
            Outcome::TooLarge => self.stage(commit, resolved, token).await,
            Outcome::Conflict | Outcome::Locked => Ok(Decision::Lost),
        }
    }

    /// Steps 1 and 2. `commit` checks the catalog.
    async fn stage(&self, commit: Commit, resolved: Resolved, token: &Bytes) -> Result<Decision> {
        let stale = resolved.stale_entries.into_iter().map(|key| Stale {
            hash: key.hash,
            sort: key.sort,
            version: 0,
        });
        let staged = check::intent(&Intent { units: resolved.units, stale: stale.collect() })?;
        self.write_entries(resolved.new_entries).await.map_err(unwritten)?;

        let lock = Bytes::from([&token[..], &self.now_ms().to_be_bytes()[..]].concat());
        let options =
            PutOptions::new().expiry(Expiry::Forever).kind(STAGED).when(Expect::Value(token.clone()));
        let mut commit =
            commit.write(&self.table, Mutation::put_with(lock_key(), lock.clone(), options).overdrawing());
        for (number, piece) in (0..).zip(staged.chunks(PIECE_BYTES)) {
            let piece = put(staged_key(number), staged.slice_ref(piece));
            commit =
                commit.write(&self.table, if resolved.only_removes { piece.overdrawing() } else { piece });
        }
        let is_committed = self.send_commit(commit).await.map_err(from_sdk)?.is_committed();
        Ok(if is_committed { Decision::Staged(lock) } else { Decision::Lost })
    }

    /// Steps 3 and 4, for the staged commit whose lock has this value.
    async fn finish_staged(&self, lock: &Bytes) -> Result<()> {
        loop {
            let found = self.table.get_checked([lock_key()]).await.map_err(from_sdk)?.pop();
            let Some((Some(record), check)) = found else { return Ok(()) };
            if record.value != lock {
                return Ok(());
            }
            let Some(staged) = self.read_staged(lock).await? else { return Ok(()) };
            if self.apply_staged(&staged, &check).await? {
                let pieces = (0..PIECES_MAX).map(|number| Mutation::delete(staged_key(number)));
                let end: Batch = pieces.chain([release(lock)]).collect();
                return self.write_batch(end).await.map(drop);
            }
        }
    }

    /// Returns `None` if another process has finished the commit.
    async fn read_staged(&self, lock: &Bytes) -> Result<Option<Intent>> {
        let mut value = Vec::new();
        for number in 0..PIECES_MAX {
            let Some(piece) = self.table.get(staged_key(number)).await.map_err(from_sdk)? else { break };
            value.extend_from_slice(&piece.value);
        }
        let is_current = self.read_lock().await?.is_some_and(|record| record.value == lock);
        is_current.then(|| Intent::decode(&value)).transpose()
    }

    /// Returns false if the check of the lock has failed.
    async fn apply_staged(&self, staged: &Intent, lock: &Check) -> Result<bool> {
        let records = staged.units.iter().filter(|unit| unit.effect != Effect::Nothing).map(Piece::of_effect);
        let stale = staged.stale.iter().map(|stale| Piece::of(Mutation::delete(stale.key())));
        // The staged commit holds these values already, and is removed once they are written.
        let pieces = records.chain(stale).map(Piece::overdrawing).collect();
        let mut commits = Vec::new();
        for group in groups(&self.table, pieces) {
            let mut commit = self.commit_with(vec![lock.clone()]);
            for mutation in group.into_iter().flat_map(|(_, piece)| piece.mutations) {
                commit = commit.write(&self.table, mutation);
            }
            commits.push(async move { self.send_commit(commit).await.map_err(from_sdk) });
        }
        Ok(side_by_side(commits, COMMITS_AT_ONCE).await?.iter().all(|outcome| outcome.is_committed()))
    }

    async fn read_lock(&self) -> Result<Option<Record>> {
        self.table.get(lock_key()).await.map_err(from_sdk)
    }

    /// Returns when the present holder of the lock, if there is one, has applied all of its commit or never will.
    pub(super) async fn outwait_lock(&self, first: Instant) -> Result<()> {
        let (mut holder, mut backoff) = (None, pauses());
        while let Some(lock) = self.read_lock().await? {
            let token = lock.value.slice(..TOKEN_BYTES.min(lock.value.len()));
            if *holder.get_or_insert_with(|| token.clone()) != token
                || self.finish_abandoned(&lock).await.map_err(unwritten)?
            {
                break;
            }
            self.check_time(first)?;
            tokio::time::sleep(backoff.next_delay()).await;
        }
        Ok(())
    }

    /// Returns true if it has finished a staged commit.
    pub(super) async fn sweep_lock(&self) -> Result<bool> {
        match self.read_lock().await? {
            Some(lock) => self.finish_abandoned(&lock).await,
            None => Ok(false),
        }
    }

    async fn finish_abandoned(&self, lock: &Record) -> Result<bool> {
        if lock.kind != STAGED {
            return Ok(false);
        }
        let decided_ms = lock.value.last_chunk().ok_or_else(|| damaged("a lock"))?;
        // A time in the future is that of a wrong clock.
        let age = Duration::from_millis(self.now_ms().abs_diff(u64::from_be_bytes(*decided_ms)));
        if age < self.settings.replay_after {
            return Ok(false);
        }
        let Ok(_finishing) = self.known.finishing.try_lock() else { return Ok(false) };
        self.finish_staged(&lock.value).await?;
        metrics::counter!("undb_graph_intents_swept_total").increment(1);
        Ok(true)
    }
}

fn release(value: &Bytes) -> Mutation {
    Mutation::delete(lock_key()).when(Expect::Value(value.clone()))
}

fn unfinished(error: Error) -> Error {
    Error::Ambiguous(format!(
        "the transaction is committed, but not all of it is readable yet; a proxy will finish applying it ({})",
        cause(&error)
    ))
}
