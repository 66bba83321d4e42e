//! Commits, indexes and supernodes.
//!
//! A commit is one transaction of the stores (`transaction.rs`). One that is too large for that, or that keeps losing,
//! locks the whole graph (`exclusive.rs`). A graph of an earlier format is converted before its first write or snapshot
//! read (`intents.rs`).

mod catalog;
mod check;
mod endpoints;
mod exclusive;
mod index;
mod intents;
mod repair;
mod requests;
mod resolve;
mod spread;
mod transaction;
mod turn;
mod unique;
mod validate;

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::BoxFuture;
use undb_graph_model::{
    Changes, Edge, EdgeChange, Error, Fields, ReadSet, Result, Value, Vertex, VertexChange,
};
use undb_runtime::Backoff;
use undb_sdk::Turn;
use undb_types::TRANSACTION_PARTS_MAX;

use crate::GraphTable;

pub(crate) use catalog::Known;
pub use check::{CHANGES_LEN_MAX, check_edge, check_vertex};
pub use endpoints::MissingEndpoints;
pub use requests::Transport;
pub use turn::TurnKeys;

const PAUSE_MIN: Duration = Duration::from_millis(3);
const PAUSE_MAX: Duration = Duration::from_millis(300);
/// Of one commit of [`GraphTable::put_all`]: enough to fill requests, and far from the limits.
const PUTS_LEN_MAX: usize = 10_000;
/// The same in a table that has more shards than one transaction may use.
const WIDE_PUTS_LEN_MAX: usize = 32;
const PUTS_BYTES_MAX: usize = 4 << 20;

impl GraphTable {
    /// After `Ok` all of the changes can be read; after [`Error::Ambiguous`] all or none will be; after any other error,
    /// none. If the future is dropped, other writers may wait for [`crate::Settings::replay_after`].
    pub fn commit<'a>(&'a self, changes: &'a Changes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.commit_if_unchanged(changes, &ReadSet::default()).await })
    }

    /// As [`GraphTable::commit`], but fails with [`Error::Conflict`] if one of the reads would now give another answer.
    pub fn commit_if_unchanged<'a>(
        &'a self,
        changes: &'a Changes,
        reads: &'a ReadSet,
    ) -> BoxFuture<'a, Result<()>> {
        self.commit_in_turn(changes, reads, None)
    }

    /// As [`GraphTable::commit_if_unchanged`], with a turn from [`GraphTable::take_turn`].
    pub fn commit_in_turn<'a>(
        &'a self,
        changes: &'a Changes,
        reads: &'a ReadSet,
        turn: Option<Turn>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            check::changes(changes)?;
            self.commit_checked(changes, reads, turn).await
        })
    }

    /// Makes or replaces all of these, in as few commits as their size allows. Repeating it changes nothing more.
    pub fn put_all<'a>(&'a self, vertices: &'a [Vertex], edges: &'a [Edge]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.put_with(vertices, edges, MissingEndpoints::Ignore, &mut 0).await })
    }

    /// As [`GraphTable::put_all`], with a policy for the endpoints of edges. Each acknowledged commit adds the number of
    /// endpoints that it created to `created`. After [`Error::Conflict`], repeat the call.
    pub fn put_with<'a>(
        &'a self,
        vertices: &'a [Vertex],
        edges: &'a [Edge],
        policy: MissingEndpoints,
        created: &'a mut usize,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let is_wide = self.table.shard_count() > TRANSACTION_PARTS_MAX;
            let mut puts =
                Puts { len_max: if is_wide { WIDE_PUTS_LEN_MAX } else { PUTS_LEN_MAX }, ..Puts::default() };
            for vertex in vertices {
                let (labels, properties) =
                    (vertex.labels.iter().cloned().collect(), vertex.properties.clone());
                let change = VertexChange::Put { labels, properties, is_new: false };
                puts.with_room(check::vertex(&vertex.id, &change)?)
                    .vertices
                    .insert(vertex.id.clone(), change);
            }
            for edge in edges {
                let change = EdgeChange::Put { properties: edge.properties.clone(), is_new: false };
                puts.with_room(check::edge(&edge.id, &change)?).edges.insert(edge.id.clone(), change);
            }
            for changes in puts.full.into_iter().chain([puts.last]) {
                *created += self.commit_puts(changes, policy).await?;
            }
            Ok(())
        })
    }

    /// Converts a graph of an earlier format. Finishes a staged commit that is older than [`crate::Settings::replay_after`], and
    /// returns the number of such commits.
    pub fn sweep(&self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async move {
            self.upgrade().await?;
            Ok(usize::from(self.sweep_lock().await?))
        })
    }

    async fn commit_checked(&self, changes: &Changes, reads: &ReadSet, turn: Option<Turn>) -> Result<()> {
        // Without changes, a commit only confirms that the reads were of one moment.
        if is_empty(changes) && (reads.is_empty() || !self.has_catalog().await?) {
            return Ok(());
        }
        check::reads(reads)?;
        let outcome = self.commit_in_store(changes, reads, turn).await;
        self.commits.fetch_add(1, SeqCst);
        let result = match &outcome {
            Ok(()) => "ok",
            Err(Error::Ambiguous(_)) => "ambiguous",
            Err(Error::Busy(_)) => "busy",
            Err(Error::Conflict(_)) => "conflict",
            Err(_) => "failed",
        };
        metrics::counter!("undb_graph_commits_total", "result" => result).increment(1);
        outcome?;
        if let Err(error) = self.spread_crowded(changes).await {
            tracing::warn!(%error, "failed to spread a vertex over several shards; this is retried when \
                                    it gets another edge");
        }
        Ok(())
    }

    /// The stores' time where it is known: all processes have about the same.
    fn now_ms(&self) -> u64 {
        let here = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        self.table.now_ms().unwrap_or_else(here)
    }

    fn check_time(&self, first: Instant) -> Result<()> {
        let within = self.settings.commit_within;
        if first.elapsed() > within {
            return Err(Error::Busy(format!(
                "other transactions have held vertices or edges of this transaction for {within:?}; nothing \
                 was written: try again, with fewer concurrent writers of the same elements"
            )));
        }
        Ok(())
    }
}

/// Returns the growing, jittered pauses of a commit that waits for another.
fn pauses() -> Backoff {
    Backoff::new(PAUSE_MIN, PAUSE_MAX)
}

fn is_empty(changes: &Changes) -> bool {
    changes.vertices.is_empty() && changes.edges.is_empty()
}

/// Returns true if the changes only delete elements, or remove labels and properties. A full table accepts them.
fn only_removes(changes: &Changes) -> bool {
    let are_null = |properties: &Fields| properties.values().all(|value| *value == Value::Null);
    let of_vertex = |change: &VertexChange| match change {
        VertexChange::Put { .. } => false,
        VertexChange::Update { labels, properties } => {
            labels.values().all(|is_added| !is_added) && are_null(properties)
        }
        VertexChange::Delete => true,
    };
    let of_edge = |change: &EdgeChange| match change {
        EdgeChange::Put { .. } => false,
        EdgeChange::Update { properties } => are_null(properties),
        EdgeChange::Delete => true,
    };
    changes.vertices.values().all(of_vertex) && changes.edges.values().all(of_edge)
}

/// Puts, cut into commits.
#[derive(Default)]
struct Puts {
    len_max: usize,
    full: Vec<Changes>,
    last: Changes,
    last_bytes: usize,
}

impl Puts {
    fn with_room(&mut self, bytes: usize) -> &mut Changes {
        let len = self.last.vertices.len() + self.last.edges.len();
        if len == self.len_max || self.last_bytes + bytes > PUTS_BYTES_MAX {
            self.full.push(std::mem::take(&mut self.last));
            self.last_bytes = 0;
        }
        self.last_bytes += bytes;
        &mut self.last
    }
}
