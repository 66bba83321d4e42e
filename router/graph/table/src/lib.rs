//! A property graph in a table: keys, writes that are all or nothing, indexes, traversals.
//!
//! **What it does.** A [`GraphTable`] commits changes, keeps indexes and spreads supernodes (`write/`), and gives a
//! [`Reader`] for each query (`read/`). [`layout`] says which records a graph is made of.
//!
//! **What it never does.** Keeps anything outside the table that matters after a crash; starts a task; relies on a
//! clock, or on a process coming back, to be right; makes a reader wait for more than a store's short locks, or a staged commit.
//!
//! **Invariants** (`write/transaction.rs` and `read/run.rs` say why they hold).
//! - A commit is applied wholly or not at all, and wholly before it is acknowledged.
//! - Each record takes the commits that touch it once each, in one order, which is the same for all records.
//! - A commit succeeds only if its reads still give the same answers at its place in that order.
//! - No two vertices have the same value in a unique index that is ready.
//! - An index may name a vertex that does not fit, but a ready one lacks none that does.
//! - A half of an edge lies in one place, and never moves.

pub mod layout;

mod error;
mod read;
mod write;

use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use undb_graph_model::Result;
use undb_sdk::{Consistency, Table};

pub use layout::{Index, IndexState};
pub use read::{Budget, QueryRuns, Reader, Shared, SharedOptions, Statistics};
pub use write::{CHANGES_LEN_MAX, MissingEndpoints, Transport, TurnKeys, check_edge, check_vertex};

/// How a process writes. Processes on one table need not agree.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// A vertex with more edges is spread over several hash keys. Default 100,000; lower it if edges are large.
    pub spread_edges: u64,
    /// After so long a commit is taken for that of a dead process. Default 10 s. Too short costs work, never data.
    pub replay_after: Duration,
    /// A commit that others keep from its elements for so long ends as `Busy`. Default 60 s.
    pub commit_within: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            spread_edges: 100_000,
            replay_after: Duration::from_secs(10),
            commit_within: Duration::from_secs(60),
        }
    }
}

/// What [`GraphTable::repair`] has changed. Beside writers it may count what they were about to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    pub entries_added: u64,
    pub entries_removed: u64,
    /// Whose halves differed.
    pub edges: u64,
}

/// The graph in one table. Cheap to clone.
#[derive(Clone)]
pub struct GraphTable {
    pub(crate) table: Table,
    pub(crate) shared: Shared,
    settings: Settings,
    known: Arc<write::Known>,
    /// Counts the commits that have ended through any handle of this graph.
    commits: Arc<AtomicU64>,
    transport: Option<Arc<dyn Transport>>,
    seniority: Duration,
    /// Collects the checks of all reads through this handle.
    checks: Option<Arc<read::Checks>>,
}

impl GraphTable {
    /// Only reads. An empty table is an empty graph; one that holds something else is refused. It has no cache without
    /// [`sharing`](Self::sharing).
    ///
    /// A table from `Table::at` gives a read-only graph as of that snapshot. If the snapshot has a part of a staged commit, the error
    /// is `Conflict`, and a later snapshot will do.
    pub fn open(table: Table, settings: Settings) -> BoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            let table = for_graph(&table);
            let graph = Self {
                table,
                shared: Shared::new(SharedOptions { cache_bytes: 0, ..SharedOptions::default() }),
                settings,
                known: Arc::default(),
                commits: Arc::default(),
                transport: None,
                seniority: Duration::ZERO,
                checks: None,
            };
            graph.check_table().await?;
            graph.check_snapshot().await?;
            Ok(graph)
        })
    }

    /// The same graph by another client of the same table, such as a user's.
    pub fn on(&self, table: Table) -> Self {
        let table = for_graph(&table);
        Self { table, shared: self.shared.apart(), ..self.clone() }
    }

    /// The same graph, whose writes go this way: where tests stop a process.
    pub fn through(self, transport: Arc<dyn Transport>) -> Self {
        Self { transport: Some(transport), ..self }
    }

    /// The same graph, whose commits count as this much older when they compete. A transaction that is repeated after a
    /// conflict passes the time since its first attempt, so that it does not keep losing.
    pub fn with_seniority(self, seniority: Duration) -> Self {
        Self { seniority, ..self }
    }

    pub fn table(&self) -> &Table {
        &self.table
    }
}

/// Checks are always read at the primary site, so the reads that they vouch for must be too.
fn for_graph(table: &Table) -> Table {
    table.at_primary().reading(Consistency::Linearizable).in_causal_order()
}
