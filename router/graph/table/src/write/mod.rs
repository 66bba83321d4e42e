//! Commits: all or nothing over many shards, of stores that offer only a conditional batch within one.
//!
//! ```text
//! 1 open     write the intent: which records it will claim
//! 2 claim    beside each of them a claim with the intent's id, if there is none
//! 3 resolve  read the catalog and what is updated; compute the records; write the index entries that they need;
//!            then check unique values (`unique.rs`) and validate the transaction's reads (`validate.rs`)
//! 4 COMMIT   replace the intent by one with these records, if it still has the version of step 1
//! 5 apply    each record in one batch with the removal of its claim, if that claim is still there
//! 6 tidy     remove the index entries that are stale now, then the intent
//! ```
//! Anybody may do 5 and 6 for a committed intent, and may abort an open one by giving it a new version (`settle.rs`).
//!
//! **All or nothing.** Nothing that a reader believes is written before 4, and whatever can be refused is refused before
//! it. Step 4 and an abort are conditional on one version, so only one of them happens. The claims of an intent are
//! removed without their effect only if it can no longer commit, and it is deleted only after its claims.
//!
//! **No replay, and no process that wakes up, undoes a later write.** A claim is written once, by its owner, before 4;
//! another attempt has another id. Applying uses it up, so a record takes an intent's effect once, however many try and
//! however late. A later commit needs the same claim, so it applies or aborts the earlier one there first. An owner that
//! writes claims after it was aborted fails at 4. No clock has a part in this: time only says when to stop waiting.
//!
//! **One order.** At 4 a commit holds all its claims, and has held them since before it read. So commits that share a
//! record are ordered by their step 4, everywhere alike: the halves of an edge end equal, and an update builds on the
//! one before. Of two that wait for each other, the older aborts the younger.
//!
//! **No entry is missing.** Entries are written under the vertex's claim and before the vertex. A stale one is removed
//! only in the version that it had under that claim; whoever needs it again writes it again. For backfills: `index.rs`.
//!
//! **Nothing piles up.** Claims and intent go with their commit, or with the sweep that finds the intent. Claims are left
//! only by a request that arrives after its intent is gone, and whose sender has died or given it up; the next writer there
//! removes them.
//!
//! An update of one vertex that changes no entry needs no intent (`in_place.rs`).

mod catalog;
mod check;
mod commit;
mod in_place;
mod index;
mod requests;
mod resolve;
mod settle;
mod spread;
mod unique;
mod validate;

use futures::future::BoxFuture;
use undb_graph_model::{Changes, Edge, EdgeChange, Error, ReadSet, Result, Vertex, VertexChange};

use crate::GraphTable;

pub(crate) use catalog::Known;
pub use check::{CHANGES_LEN_MAX, check_edge, check_vertex};
pub use requests::Transport;

/// Of one commit of [`GraphTable::put_all`]: enough to fill requests, and far from the limits.
const PUTS_LEN_MAX: usize = 10_000;
const PUTS_BYTES_MAX: usize = 4 << 20;

impl GraphTable {
    /// After `Ok` all of the changes can be read; after [`Error::Ambiguous`] all or none will be; after any other error,
    /// none. If the future is dropped, writers of the same elements may wait for [`crate::Settings::replay_after`].
    pub fn commit<'a>(&'a self, changes: &'a Changes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.commit_if_unchanged(changes, &ReadSet::default()).await })
    }

    /// As [`GraphTable::commit`], but fails with [`Error::Conflict`] if one of the reads would now give another answer.
    pub fn commit_if_unchanged<'a>(
        &'a self,
        changes: &'a Changes,
        reads: &'a ReadSet,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            check::changes(changes)?;
            check::reads(reads)?;
            self.commit_checked(changes, reads).await
        })
    }

    /// Makes or replaces all of these, in as few commits as their size allows. Repeating it changes nothing more.
    pub fn put_all<'a>(&'a self, vertices: &'a [Vertex], edges: &'a [Edge]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut puts = Puts::default();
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
            let reads = ReadSet::default();
            for changes in &puts.full {
                self.commit_checked(changes, &reads).await?;
            }
            self.commit_checked(&puts.last, &reads).await
        })
    }

    async fn commit_checked(&self, changes: &Changes, reads: &ReadSet) -> Result<()> {
        if changes.vertices.is_empty() && changes.edges.is_empty() {
            return Ok(());
        }
        let outcome = self.attempts(changes, reads).await;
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
}

/// Puts, cut into commits.
#[derive(Default)]
struct Puts {
    full: Vec<Changes>,
    last: Changes,
    last_bytes: usize,
}

impl Puts {
    fn with_room(&mut self, bytes: usize) -> &mut Changes {
        let len = self.last.vertices.len() + self.last.edges.len();
        if len == PUTS_LEN_MAX || self.last_bytes + bytes > PUTS_BYTES_MAX {
            self.full.push(std::mem::take(&mut self.last));
            self.last_bytes = 0;
        }
        self.last_bytes += bytes;
        &mut self.last
    }
}
