//! One query's reads of a graph in a table.
//!
//! ```text
//! edges.rs, vertices.rs, find.rs ── ranges ──> pages.rs ── Table::query ──> one request a store
//!    │                                            └ meter.rs (this query) ── shared.rs (all of the process)
//! cached.rs (reads what the cache lacks) ── cache.rs (the answers)
//! summary.rs (aggregates and top vertices, which the stores compute)
//! runs.rs (repeats a query) ── run.rs (the snapshot of one run) ── generation.rs (which answers that run may use)
//! ```
//!
//! **Invariants.** Room for an answer of the stores is taken before they are asked, and they are told to keep within
//! it. What is kept of an answer is charged row by row. No task reads for it: a query that is dropped has ended, and its
//! memory is free once its [`Reader`] is dropped too.

mod cache;
mod cached;
mod checks;
mod edges;
mod find;
mod generation;
mod meter;
mod pages;
mod run;
mod runs;
mod shared;
mod summary;
mod vertices;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use undb_graph_model::{
    Aggregate, Answer, Cursor, Edge, Filter, Found, Graph, Limit, Lookup, Properties, Result, Step, Top,
    Value, Vertex, VertexId,
};

use crate::GraphTable;
use meter::Meter;
use vertices::VertexParts;

pub(crate) use checks::{CHECKED_RECORDS_MAX, Checks};
pub(crate) use find::{entry_spans, is_served_by};
pub use meter::{Budget, Statistics};
pub use runs::QueryRuns;
pub use shared::{Shared, SharedOptions};

/// A graph as one query sees it: each read shows the table as it is then, unless the reader comes from [`QueryRuns`].
/// Only such a reader uses the cache.
pub struct Reader {
    graph: GraphTable,
    meter: Meter,
    run: Option<Arc<run::Run>>,
    /// The average size of the properties that the last page of a lookup read for each of its entries.
    bytes_per_entry: AtomicU64,
    /// The entries of a lookup's next page, which were read together with the vertices of its last one. Leaf lock.
    read_ahead: parking_lot::Mutex<Option<find::ReadAhead>>,
}

impl GraphTable {
    /// Its queries take their memory and their cache from `shared`. It sees nothing that others have cached.
    pub fn sharing(mut self, shared: &Shared) -> Self {
        self.shared = shared.apart();
        self
    }

    /// For one query, whose time begins now.
    pub fn reader(&self, budget: Budget) -> Reader {
        self.reader_for(None, budget)
    }

    /// Like [`reader`](Self::reader), but a tenant's query takes its memory from that tenant's share.
    pub fn reader_for(&self, tenant: Option<&str>, budget: Budget) -> Reader {
        Reader {
            graph: self.clone(),
            meter: Meter::new(budget, self.shared.memory(tenant)),
            run: None,
            bytes_per_entry: AtomicU64::new(0),
            read_ahead: Default::default(),
        }
    }
}

impl Reader {
    pub fn statistics(&self) -> Statistics {
        self.meter.statistics()
    }

    /// Its time is over now. That ends also a query that only computes, and so cannot be dropped.
    pub fn stop(&self) {
        self.meter.stop();
    }

    /// Ends a read when the query's time is over.
    async fn in_time<T>(&self, read: impl Future<Output = Result<T>>) -> Result<T> {
        let ended = tokio::time::timeout_at(self.meter.until.into(), read).await;
        ended.map_err(|_| self.meter.spent(Limit::Time))?
    }
}

#[async_trait]
impl Graph for Reader {
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>> {
        self.some_vertices(ids, properties).await?.whole()
    }

    async fn unlabeled_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> Result<Vec<Option<Vertex>>> {
        self.cached_vertices(ids, VertexParts { has_labels: false, properties, filter: None }).await?.whole()
    }

    async fn passing(&self, ids: &[VertexId], properties: &Properties, filter: &Filter) -> Result<Vec<bool>> {
        self.cached_passing(ids, properties, filter).await?.whole()
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        self.some_edges(from, step).await?.whole()
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        self.find_page(lookup, from).await
    }

    async fn aggregate(&self, lookup: &Lookup, aggregates: &[Aggregate]) -> Result<Option<Vec<Value>>> {
        self.aggregate_in_stores(lookup, aggregates).await
    }

    async fn top(&self, lookup: &Lookup, top: &Top) -> Result<Option<Vec<Vertex>>> {
        self.top_in_stores(lookup, top).await
    }

    async fn is_indexed(&self, lookup: &Lookup) -> Result<bool> {
        self.has_index(lookup).await
    }

    fn tie_rank(&self, id: &VertexId) -> u64 {
        summary::tie_rank(id)
    }

    async fn fresh_id(&self) -> Result<i64> {
        self.graph.fresh_id().await
    }

    fn charge(&self, bytes: usize) -> Result<()> {
        self.meter.check_time()?;
        self.meter.keep(bytes)
    }

    fn release(&self, bytes: usize) {
        self.meter.release(bytes);
    }

    fn bytes_left(&self) -> usize {
        usize::try_from(self.meter.bytes_left()).unwrap_or(usize::MAX)
    }

    async fn some_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> Result<Answer<Vec<Option<Vertex>>>> {
        self.cached_vertices(ids, VertexParts { has_labels: true, properties, filter: None }).await
    }

    async fn some_edges(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<Vec<Edge>>>> {
        self.cached_edges(from, step).await
    }

    async fn far_ends(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<VertexId>>> {
        // A limit is for each vertex, so it needs to know whose an edge is.
        let mut answer = if step.limit.is_none() {
            self.cached_far_ends(from, step).await?
        } else {
            let Answer { found, spent } = self.some_edges(from, step).await?;
            let mut ends = Vec::new();
            for (from, edges) in from.iter().zip(found) {
                ends.extend(edges.iter().map(|edge| edge.id.other(from).clone()));
            }
            Answer { found: ends, spent }
        };
        answer.found.sort_unstable();
        answer.found.dedup();
        Ok(answer)
    }
}
