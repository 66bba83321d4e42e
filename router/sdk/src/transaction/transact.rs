//! Runs a closure as a transaction, and again after each conflict.

use super::handle::Work;
use crate::retry::backoff;
use crate::table::unfit;
use crate::{Client, Commit, CommitOutcome, Error, Result, Table, Transaction, Turn, TurnMode};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// From this many conflicts on, a transaction takes turns before it runs again.
const CONFLICTS_BEFORE_TURNS: u32 = 2;
/// With turns, a pause only needs to spread the clients that get none.
const BACKOFF_ROUND_MAX: u32 = 6;

impl Client {
    /// Runs `work` as a strictly serializable transaction over any shards and tables of this client.
    ///
    /// If `work` returns `Ok`, its writes are committed together, exactly once. If it returns `Err`, nothing is written. In both
    /// cases it runs again if something that it read has changed, so it must have no other side effects. Until then it can see
    /// reads of different moments, and must not panic or loop for ever because of them.
    ///
    /// It is never run again after [`Error::Ambiguous`]. If conflicts persist for the write timeout, the error is
    /// [`Error::DeadlineExceeded`].
    pub async fn transact<T, E, F, Fut>(&self, work: F) -> Result<T, E>
    where
        F: FnMut(Transaction) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.transact_within(self.core.options.timeouts.write, work).await
    }

    /// Like [`Client::transact`], but starts no further run after `timeout`. Each read and each commit has its usual timeout.
    pub async fn transact_within<T, E, F, Fut>(&self, timeout: Duration, mut work: F) -> Result<T, E>
    where
        F: FnMut(Transaction) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let began_ms = self.core.time.stamp_ms();
        let mut runs = Runs { started: Instant::now(), timeout, began_ms, conflicts: 0, turns: Vec::new() };
        loop {
            let transaction = Transaction::new(self.core.clone());
            let result = work(transaction.clone()).await;
            if runs.conclude(transaction.finish(), result.is_ok()).await? {
                return result;
            }
        }
    }
}

/// The state of a transaction between the runs of its closure.
struct Runs {
    started: Instant,
    timeout: Duration,
    began_ms: u64,
    conflicts: u32,
    turns: Vec<Turn>,
}

impl Runs {
    /// Commits a run, or only validates it if it has failed. Returns false when the next run is due.
    fn conclude(&mut self, work: Work, has_succeeded: bool) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let writes = has_succeeded && work.has_writes();
            if !writes && !work.needs_validation {
                return Ok(true);
            }
            let mut commit = work.add_checks_to(Commit::new().began_ms(self.began_ms));
            if writes {
                commit = work.add_writes_to(commit);
            }
            let outcome = self.turns.iter().fold(commit, Commit::holding).run().await;
            self.turns.clear();
            match outcome? {
                CommitOutcome::Committed { .. } => Ok(true),
                CommitOutcome::Conflict => self.prepare_next_run(&work).await.map(|()| false),
                CommitOutcome::ConditionFailed { index, .. } => {
                    Err(work.fences.get(index).map_or_else(unfit, |fence| fence.error.clone()))
                }
            }
        })
    }

    async fn prepare_next_run(&mut self, lost: &Work) -> Result<()> {
        self.conflicts += 1;
        metrics::counter!("undb_sdk_retries_total", "reason" => "CONFLICT").increment(1);
        if self.conflicts >= CONFLICTS_BEFORE_TURNS {
            for (table, prefixes) in wanted_turns(lost) {
                let left = self.timeout.saturating_sub(self.started.elapsed());
                let deadline = Instant::now() + left.min(table.core.options.timeouts.write);
                // Turns only provide fairness, so the next run goes ahead without one that it cannot get.
                match timeout_at(deadline, table.take_turn_at(prefixes)).await {
                    Ok(Ok(turn)) => self.turns.extend(turn),
                    Ok(Err(_)) => {}
                    Err(_) => break,
                }
            }
        }
        let pause = match self.turns.is_empty() {
            true => backoff((self.conflicts - 1).min(BACKOFF_ROUND_MAX), rand::random()),
            false => Duration::ZERO,
        };
        if self.started.elapsed() + pause >= self.timeout {
            let last = format!(
                "the transaction conflicted with other writes {} times, and wrote nothing; read fewer keys or allow more time",
                self.conflicts
            );
            return Err(Error::DeadlineExceeded { waited: self.started.elapsed(), last });
        }
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        Ok(())
    }
}

/// Returns what a run has used of each table. All clients take turns in the order of table ids, so they cannot deadlock.
fn wanted_turns(work: &Work) -> Vec<(Table, Vec<(Bytes, TurnMode)>)> {
    let mut turns = Vec::new();
    for used in work.tables.iter().filter(|used| used.table.through_gateway().is_none()) {
        let mode = |is_written| if is_written { TurnMode::Exclusive } else { TurnMode::Shared };
        let keys = used.prefixes.iter().map(|prefix| (prefix, false)).chain(used.overlay.keys());
        turns.push((
            used.table.clone(),
            keys.map(|(key, is_written)| (key.clone(), mode(is_written))).collect(),
        ));
    }
    turns.sort_by_key(|(table, _)| table.id());
    turns
}
