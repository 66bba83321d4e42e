//! A process that stops before one of its writes, and then dies or goes on.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use async_trait::async_trait;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use undb_graph::{GraphTable, Transport};
use undb_graph_model::{Changes, Result};
use undb_sdk::{Batch, Commit, CommitOutcome, ErrorCode, Key, Table, WriteOutcome};
use undb_types::graph_catalog::{HASH, LOCK_SORT, STAGED_KIND};

use super::{HASTY, another};

/// The writes of a staged commit on one shard up to its commit point: the lock, the index entries and the decision.
pub const WRITES_TO_DECIDE: usize = 3;

pub enum Run<T> {
    Stalled(Stalled<T>),
    /// It had no more writes.
    Ended(T),
}

pub struct Stalled<T> {
    task: JoinHandle<T>,
    gate: Arc<Gate>,
}

struct Gate {
    /// Locked during a write: when one stalls, those before it are done.
    writes_left: Mutex<usize>,
    reached: CancellationToken,
    woken: CancellationToken,
}

impl Gate {
    async fn pass(&self) -> MutexGuard<'_, usize> {
        let mut left = self.writes_left.lock().await;
        if *left == 0 {
            self.reached.cancel();
            self.woken.cancelled().await;
        }
        *left = left.saturating_sub(1);
        left
    }
}

#[async_trait]
impl Transport for Gate {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        let _passed = self.pass().await;
        table.write(batch).await
    }

    async fn commit(&self, commit: Commit) -> undb_sdk::Result<CommitOutcome> {
        let _passed = self.pass().await;
        commit.run().await
    }
}

/// Refuses the first two transactions as too large, so that a commit takes the graph's lock and is staged.
struct Oversized {
    count: AtomicUsize,
    inner: Arc<dyn Transport>,
}

#[async_trait]
impl Transport for Oversized {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        self.inner.write(table, batch).await
    }

    async fn commit(&self, commit: Commit) -> undb_sdk::Result<CommitOutcome> {
        if self.count.fetch_add(1, SeqCst) < 2 {
            return Err(undb_sdk::Error::Rejected { code: ErrorCode::TooLarge, message: "a test".into() });
        }
        self.inner.commit(commit).await
    }
}

/// Returns the graph with a transport that makes its next commit a staged one.
pub fn staging(graph: GraphTable, inner: Arc<dyn Transport>) -> GraphTable {
    graph.through(Arc::new(Oversized { count: 0.into(), inner }))
}

/// Removes the graph's lock as the end of its lease would. The lock of a decided commit has no lease.
pub async fn expire_lock(graph: &GraphTable) {
    let key = Key::new(HASH, LOCK_SORT);
    if graph.table().get(key.clone()).await.expect("read").is_some_and(|lock| lock.kind != STAGED_KIND) {
        graph.table().delete(key).await.expect("deleted");
    }
}

/// Does what time and a sweep do to an abandoned commit. Returns the number of commits that it has finished.
pub async fn recover(graph: &GraphTable) -> usize {
    expire_lock(graph).await;
    another(graph, HASTY).await.sweep().await.expect("swept")
}

/// Runs `work` until it has made so many writes and is about to send the next.
pub async fn before<T, F>(graph: &GraphTable, writes: usize, work: impl FnOnce(GraphTable) -> F) -> Run<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    through_gate(writes, |gate| work(graph.clone().through(gate))).await
}

/// Like [`before`], for a commit that is staged, and therefore takes several writes.
pub async fn staged_before(graph: &GraphTable, writes: usize, changes: Changes) -> Run<Result<()>> {
    let graph = graph.clone();
    through_gate(writes, |gate| async move { staging(graph, gate).commit(&changes).await }).await
}

/// Like [`before`], but `work` gets the transport that stops it.
pub async fn through_gate<T, F>(writes: usize, work: impl FnOnce(Arc<dyn Transport>) -> F) -> Run<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (reached, woken) = (CancellationToken::new(), CancellationToken::new());
    let gate = Arc::new(Gate { writes_left: Mutex::new(writes), reached: reached.clone(), woken });
    let mut task = tokio::spawn(work(gate.clone()));
    match reached.run_until_cancelled(&mut task).await {
        Some(ended) => Run::Ended(ended.expect("no panic")),
        None => Run::Stalled(Stalled { task, gate }),
    }
}

impl<T> Stalled<T> {
    pub async fn wake(self) -> T {
        self.gate.woken.cancel();
        self.task.await.expect("no panic")
    }

    pub fn kill(self) {
        self.task.abort();
    }
}
