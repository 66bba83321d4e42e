//! Repeats a transaction after a conflict. Only a transaction that consists of one request can be repeated here: the
//! client has seen none of its results, so it cannot have acted on them.
//!
//! Plain retries would starve, because the winner of a conflict begins its next transaction first. So the losers in one
//! proxy queue for the vertices that they compete for, and a newcomer joins a queue that it finds instead of committing.
//! Between proxies, a repeated transaction takes a turn at the stores and keeps its age. None of this affects correctness.

use crate::error::{Code, Failure, Result};
use crate::work::Terms;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep, timeout};
use undb_graph::{GraphTable, TurnKeys};
use undb_graph_model::{Changes, ReadSet, VertexChange, VertexId};
use undb_sdk::Turn;

const QUEUES_LEN: usize = 4096;
/// A larger transaction does not queue, because it would hold up too many others.
const QUEUED_CHANGES_MAX: usize = 64;
/// The time budget allows for long scans, but a client should learn of a lasting conflict or a busy proxy sooner.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// First-in, first-out locks, which the vertices of all graphs share by their hash. They are taken in ascending order.
pub struct ConflictQueues(Vec<Arc<Mutex<()>>>);

pub struct Retries {
    began: Instant,
    within: Duration,
    attempt_began: Instant,
    is_repeated: bool,
    /// The numbers of the queues that the last attempt needed.
    wanted: BTreeSet<usize>,
    held: Vec<(usize, OwnedMutexGuard<()>)>,
    /// Where the last attempt would have needed a turn.
    turn_keys: Option<(GraphTable, TurnKeys)>,
    turn: Option<Turn>,
}

impl Default for ConflictQueues {
    fn default() -> Self {
        Self((0..QUEUES_LEN).map(|_| Arc::default()).collect())
    }
}

impl Retries {
    /// No attempt starts after the time budget, the transaction's timeout or [`WAIT_MAX`] has passed.
    pub fn new(terms: &Terms) -> Self {
        let began = Instant::now();
        let left = terms.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(began));
        let (within, wanted) = (terms.budget.time.min(left).min(WAIT_MAX), BTreeSet::new());
        Self {
            began,
            within,
            attempt_began: began,
            is_repeated: false,
            wanted,
            held: Vec::new(),
            turn_keys: None,
            turn: None,
        }
    }

    /// Returns the turn that this attempt's commit must carry, and notes where the next attempt would need one.
    pub fn pass_turn(&mut self, graph: &GraphTable, keys: TurnKeys) -> Option<Turn> {
        self.turn_keys = Some((graph.clone(), keys));
        self.turn.take()
    }

    /// Returns the seniority of the commit, or a conflict if a first attempt would overtake a queue.
    pub fn before_commit(
        &mut self,
        queues: &ConflictQueues,
        table: &str,
        changes: &Changes,
        reads: &ReadSet,
    ) -> Result<Duration> {
        self.wanted = contended(changes, reads).into_iter().map(|id| queue_number(table, id)).collect();
        if self.is_repeated {
            return Ok(self.began.elapsed());
        }
        if self.wanted.iter().any(|number| queues.0[*number].try_lock().is_err()) {
            return Err(Code::CONFLICT.says(
                "concurrent transactions are changing the same nodes; nothing was written: run the transaction again",
            ));
        }
        Ok(Duration::ZERO)
    }

    /// Waits until the next attempt is due, or returns the failure if there is to be none.
    pub async fn after(&mut self, queues: &ConflictQueues, failure: Failure) -> Result<()> {
        let left = self.within.saturating_sub(self.began.elapsed());
        if failure.code != Code::CONFLICT || left.is_zero() || timeout(left, self.wait(queues)).await.is_err()
        {
            return Err(failure);
        }
        metrics::counter!("undb_graph_conflict_retries_total").increment(1);
        (self.attempt_began, self.is_repeated) = (Instant::now(), true);
        Ok(())
    }

    async fn wait(&mut self, queues: &ConflictQueues) {
        // The holder of a turn must not wait in a queue, whose head may be waiting for that turn.
        self.turn = None;
        let was_queued = self.held.iter().map(|(number, _)| number).eq(&self.wanted);
        if !was_queued {
            self.held.clear();
            for number in &self.wanted {
                self.held.push((*number, queues.0[*number].clone().lock_owned().await));
            }
        }
        // The competitor is not in our queues. Its transactions take about as long as ours.
        let pause = self.attempt_began.elapsed().min(PAUSE_MAX).mul_f64(rand::random());
        if let Some((graph, keys)) = &self.turn_keys {
            self.turn = graph.take_turn(keys).await;
        }
        if was_queued && self.turn.is_none() {
            sleep(pause).await;
        }
    }
}

/// The existing vertices that the transaction changes, and those whose edges it both reads and changes.
fn contended<'a>(changes: &'a Changes, reads: &ReadSet) -> Vec<&'a VertexId> {
    if reads.is_empty() || changes.vertices.len() + changes.edges.len() > QUEUED_CHANGES_MAX {
        return Vec::new();
    }
    let old = changes
        .vertices
        .iter()
        .filter(|(_, change)| !matches!(change, VertexChange::Put { is_new: true, .. }));
    let ends = changes.edges.keys().flat_map(|id| [&id.from, &id.to]);
    let ends = ends.filter(|id| reads.edges.values().any(|read| read.digests.contains_key(*id)));
    old.map(|(id, _)| id).chain(ends).collect()
}

fn queue_number(table: &str, id: &VertexId) -> usize {
    let mut hasher = DefaultHasher::new();
    (table, id).hash(&mut hasher);
    hasher.finish() as usize % QUEUES_LEN
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use undb_graph_model::{ElementId, Recorder};

    #[tokio::test]
    async fn a_newcomer_waits_behind_a_transaction_that_lost_a_conflict() {
        let (queues, terms) = (ConflictQueues::default(), Terms::new(crate::BudgetConfig::default()));
        let commit = |retries: &mut Retries, id| {
            let recorder = Recorder::default();
            recorder.add_versions([(ElementId::Vertex(VertexId::Int(id)), 1)]);
            let changes = Changes {
                vertices: [(VertexId::Int(id), VertexChange::Delete)].into(),
                ..Changes::default()
            };
            retries.before_commit(&queues, "graph", &changes, &recorder.take())
        };
        let (mut loser, mut newcomer) = (Retries::new(&terms), Retries::new(&terms));
        assert_eq!(commit(&mut loser, 1), Ok(Duration::ZERO));
        assert_eq!(loser.after(&queues, Code::CONFLICT.says("lost")).await, Ok(()));
        assert_eq!(commit(&mut Retries::new(&terms), 2), Ok(Duration::ZERO));
        let conflict = commit(&mut newcomer, 1).expect_err("it must not overtake");
        assert_eq!(newcomer.after(&queues, conflict.clone()).now_or_never(), None);
        assert!(commit(&mut loser, 1).is_ok());
        drop(loser);
        assert_eq!(newcomer.after(&queues, conflict).await, Ok(()));
        assert!(newcomer.after(&queues, Code::AMBIGUOUS.says("unknown")).await.is_err());
    }
}
