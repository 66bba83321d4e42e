//! Repeats a query until one run has read a snapshot that has only whole commits. A read never takes a lock or a turn.
//!
//! The SDK chooses between marked and pinned runs. This file adds what only a graph knows. A query that gets no snapshot fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};
use undb_graph_model::{Error, Result};
use undb_runtime::Backoff;

use super::run::{Fault, Run, SnapshotSource};
use super::{Budget, Reader};
use crate::GraphTable;
use crate::error::from_sdk;
use crate::layout::catalog::{STAGED, catalog_key, lock_key};

/// Bounds the runs that end for reasons that the SDK does not count.
const RUNS_MAX: u32 = 16;
/// A query is repeated by choice only within this fraction of its time, so that it does not fail for lack of time.
const TIME_DIVISOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(3);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The runs of one query. Run it on a [`reader`](Self::reader) until [`conclude`](Self::conclude) returns true.
pub struct QueryRuns {
    graph: GraphTable,
    budget: Budget,
    began: Instant,
    source: SnapshotSource,
    current: Option<Arc<Run>>,
    runs_len: u32,
    /// A run has ended because the store of a view did not answer.
    has_lost_view: bool,
}

impl GraphTable {
    /// Prepares a query that reads one moment, and whose time begins now.
    pub fn query_runs(&self, budget: Budget) -> Result<QueryRuns> {
        Ok(QueryRuns {
            graph: self.clone(),
            budget,
            began: Instant::now(),
            source: SnapshotSource::new(self)?,
            current: None,
            runs_len: 0,
            has_lost_view: false,
        })
    }

    /// Returns when no staged commit is being applied. The sweep finishes one whose process has died.
    async fn await_unstaged(&self) -> Result<()> {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while self.table.meta(lock_key()).await.map_err(from_sdk)?.is_some_and(|lock| lock.kind == STAGED) {
            sleep(backoff.next_delay()).await;
        }
        Ok(())
    }
}

impl QueryRuns {
    /// Returns the reader for the next run, which has the time that earlier runs have left.
    pub fn reader(&mut self, tenant: Option<&str>) -> Reader {
        let repeatable_for = (self.budget.time / TIME_DIVISOR).saturating_sub(self.began.elapsed());
        let cache_age = if self.runs_len == 0 { self.budget.cache_age } else { Duration::ZERO };
        let run = Arc::new(Run::new(&self.graph, self.source.clone(), repeatable_for, cache_age));
        self.current = Some(run.clone());
        self.runs_len += 1;
        let mut reader = self.graph.reader_for(tenant, Budget { time: self.time_left(), ..self.budget });
        reader.run = Some(run);
        reader
    }

    /// Returns true if the run that has ended, with a result or an error, has read one moment. Otherwise its outcome is void, and
    /// the query must run again. If no run can get a snapshot, the error is one that clients may retry.
    pub fn conclude(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let fault = self.current.take().and_then(|run| run.fault());
            match fault {
                None => return Ok(true),
                Some(Fault::TooManyShards) if self.source.has_too_many_shards => return Err(unpinnable()),
                Some(Fault::TooManyShards) => {
                    self.source = SnapshotSource::new(&self.graph)?;
                    self.source.has_too_many_shards = true;
                }
                Some(Fault::Intents) => {
                    let late =
                        || Err(no_snapshot("the graph is still being converted to the current format"));
                    timeout(self.time_left(), self.graph.upgrade()).await.unwrap_or_else(|_| late())?;
                    self.source = SnapshotSource::new(&self.graph)?;
                }
                Some(Fault::Uncached) => {}
                Some(Fault::Long) => self.source.runs.lock().await.expect_long(),
                Some(Fault::Expired) => self.after_expiry().await?,
                Some(Fault::Staged) => {
                    // This releases the snapshot before the wait.
                    self.source = SnapshotSource::new(&self.graph)?;
                    self.after_staged().await?;
                }
                Some(Fault::NotPrimary) => {
                    // An ordinary read waits through a switchover, or says why this site cannot serve the graph.
                    self.graph.table.meta(catalog_key()).await.map_err(from_sdk)?;
                    self.source = SnapshotSource::new(&self.graph)?;
                }
            }
            if self.runs_len >= RUNS_MAX {
                return Err(no_snapshot("large transactions or a switchover kept interrupting it"));
            }
            Ok(false)
        })
    }

    async fn after_expiry(&mut self) -> Result<()> {
        let mut runs = self.source.runs.lock().await;
        let is_due = runs.must_repeat().await;
        match is_due {
            Ok(true) => {}
            Ok(false) if !self.has_lost_view => self.has_lost_view = true,
            Ok(false) => return Err(Error::Unavailable("a store does not answer; try again".into())),
            Err(_) if runs.cannot_pin() => return Err(unpinnable()),
            Err(error) => return Err(no_snapshot(&error.to_string())),
        }
        Ok(())
    }

    async fn after_staged(&self) -> Result<()> {
        let within = self.time_left().min(self.graph.settings.commit_within);
        let late = || Err(no_snapshot("a large transaction is still being applied"));
        timeout(within, self.graph.await_unstaged()).await.unwrap_or_else(|_| late())
    }

    fn time_left(&self) -> Duration {
        self.budget.time.saturating_sub(self.began.elapsed())
    }
}

fn unpinnable() -> Error {
    no_snapshot(
        "writes kept interrupting it, and a table on the engine sled, or with more than 16,384 shards, cannot be pinned; \
         read less, pause the writers, or move the table to another engine with `undb move table`",
    )
}

fn no_snapshot(cause: &str) -> Error {
    Error::Conflict(format!("the read did not get a snapshot of the graph; run it again: {cause}"))
}
