//! Writes the batches of several tables' transactions in one commit.
//!
//! Each transaction hands in its batch when it would write it. The last one to arrive runs the commit for all. If one ends without
//! a batch, the others fail as if they had lost a conflict.

use super::Staged;
use crate::Failure;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::sync::Arc;
use undb_sdk::{Batch, Check, Commit, CommitOutcome, Table, WriteOutcome};

/// One transaction's share in a commit. Dropping it without a write ends the commit for all.
pub struct JointCommit(Arc<Mutex<Gathered>>);

type Part = (Table, Batch, Vec<Check>, oneshot::Sender<Result<WriteOutcome, Failure>>);

struct Gathered {
    /// It is `None` once the commit has begun or was given up.
    parts: Option<Vec<Part>>,
    expected: usize,
}

impl Drop for JointCommit {
    fn drop(&mut self) {
        self.0.lock().parts = None;
    }
}

impl JointCommit {
    /// Returns the shares of a commit of this many transactions.
    pub fn shares(count: usize) -> Vec<Self> {
        let gathered = Arc::new(Mutex::new(Gathered { parts: Some(Vec::new()), expected: count }));
        (0..count).map(|_| Self(gathered.clone())).collect()
    }

    async fn write(self, table: Table, batch: Batch, checks: Vec<Check>) -> Result<WriteOutcome, Failure> {
        let lost = WriteOutcome::ConditionFailed { index: batch.len(), current: None };
        let (answer, answered) = oneshot::channel();
        let all = {
            let Gathered { parts, expected } = &mut *self.0.lock();
            let part = (table, batch, checks, answer);
            if let Some(parts) = parts {
                parts.push(part);
            }
            parts.take_if(|parts| parts.len() == *expected)
        };
        if let Some(parts) = all {
            commit_all(parts).await;
        }
        answered.await.unwrap_or(Ok(lost))
    }
}

/// Answers the parts. Dropping the answer of a part tells it that it has lost.
async fn commit_all(parts: Vec<Part>) {
    let (mut commit, mut answers, mut start) = (Commit::new().with_results(), Vec::new(), 0);
    for (table, batch, checks, answer) in parts {
        answers.push((start..start + batch.len(), answer));
        start += batch.len();
        commit = checks.into_iter().fold(commit, |commit, check| commit.check(&table, check));
        commit = batch.into_iter().fold(commit, |commit, mutation| commit.write(&table, mutation));
    }
    let outcome = commit.run().await.map_err(Failure::from);
    for (own, answer) in answers {
        let _is_gone = answer.send(match &outcome {
            Ok(CommitOutcome::Committed { changes, .. }) => {
                Ok(WriteOutcome::Applied(changes.get(own).unwrap_or_default().to_vec()))
            }
            Ok(CommitOutcome::ConditionFailed { index, current }) if own.contains(index) => {
                Ok(WriteOutcome::ConditionFailed { index: index - own.start, current: current.clone() })
            }
            Ok(_) => continue,
            Err(failure) => Err(failure.clone()),
        });
    }
}

impl Staged {
    /// Makes its commit a part of a larger one. It then checks everything that it has read, even if it writes nothing.
    pub fn committing_with(self, share: JointCommit) -> Self {
        self.state.lock().joint = Some(share);
        self
    }

    /// Must be called when the transaction has ended, so that the others do not wait for it.
    pub fn leave_joint_commit(&self) {
        self.state.lock().joint = None;
    }

    /// Writes the batch that commits the transaction.
    pub(super) async fn write_commit(
        &self,
        batch: Batch,
        checks: Vec<Check>,
    ) -> Result<WriteOutcome, Failure> {
        let Some(share) = self.state.lock().joint.take() else {
            return self.table.write_atomic(batch, checks).await;
        };
        let (table, batch) = self.table.stored_batch(batch).await?;
        Box::pin(share.write(table, batch, checks)).await
    }
}
