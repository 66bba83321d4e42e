//! A process that stops before one of its writes, and then dies or goes on.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use undb_graph::{GraphTable, Transport};
use undb_sdk::{Batch, Commit, CommitOutcome, Table, WriteOutcome};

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

/// Runs `work` until it has made so many writes and is about to send the next.
pub async fn before<T, F>(graph: &GraphTable, writes: usize, work: impl FnOnce(GraphTable) -> F) -> Run<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (reached, woken) = (CancellationToken::new(), CancellationToken::new());
    let gate = Arc::new(Gate { writes_left: Mutex::new(writes), reached: reached.clone(), woken });
    let mut task = tokio::spawn(work(graph.clone().through(gate.clone())));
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
