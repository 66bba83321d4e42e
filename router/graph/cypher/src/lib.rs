//! Runs openCypher on a property graph.
//!
//! ```text
//!  text ─ syntax (bounds, parse) ─ plan (checks, order of a pattern, push-down) ─ run (batches of rows) ─ dyn Graph
//! ```
//!
//! **What it does.** [`prepare`] makes a statement of a text, without a graph and without parameters, so it can be
//! cached. [`Query::run`] reads in batches, one call for many rows, and leaves its writes in a transaction.
//! **What it never does.** Commits; knows keys, shards or a network; keeps anything from one run to the next.
//!
//! **Invariants.** No text overflows a stack of 2 MiB. What a run holds is charged to the graph's budgets. Every row
//! of a partial answer is a row of the whole one. A clause sees all writes of those before it, and none of those after.

mod error;
mod expr;
mod plan;
mod procedure;
mod run;
mod syntax;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;
use std::sync::Arc;

use undb_graph_model::{Limit, Name, Overlay};

pub use error::{Error, Kind, Result};
pub use expr::{Item, Type};
pub use procedure::{Procedure, Procedures};
pub use syntax::{Listing, Schema};
pub use value::{
    List, Map, Path, Value, edge_element_id, edge_number, vertex_element_id, vertex_of_element_id,
};

pub type Parameters = BTreeMap<Name, Value>;

#[derive(Clone, Debug)]
pub enum Statement {
    Query(Query),
    /// For the caller to carry out: indexes are no part of a transaction.
    Schema(Schema),
}

/// Checked and planned. A clone is cheap.
#[derive(Clone, Debug)]
pub struct Query {
    plan: Arc<plan::Plan>,
    is_explained: bool,
    columns: Arc<[Name]>,
}

#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub columns: Vec<Name>,
    pub rows: Vec<Vec<Value>>,
    pub counters: Counters,
    /// The budget that ended the query. The rows are true, but there may be more.
    pub partial: Option<Limit>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub nodes_created: u64,
    pub nodes_deleted: u64,
    pub relationships_created: u64,
    pub relationships_deleted: u64,
    pub properties_set: u64,
    pub labels_added: u64,
    pub labels_removed: u64,
}

/// With the built-in procedures. Only computes; a hostile text can make that take about a second.
pub fn prepare(text: &str) -> Result<Statement> {
    prepare_with(text, &Procedures::default())
}

pub fn prepare_with(text: &str, procedures: &Procedures) -> Result<Statement> {
    let prepared = syntax::parse(text).and_then(|parsed| match parsed {
        syntax::Parsed::Schema(schema) => Ok(Statement::Schema(schema)),
        syntax::Parsed::Query { branches, is_explained } => {
            let plan = Arc::new(plan::plan(&branches, procedures)?);
            let columns = if is_explained { ["plan".into()].into() } else { plan.columns.as_slice().into() };
            Ok(Statement::Query(Query { plan, is_explained, columns }))
        }
    });
    prepared.map_err(|error| error.located(text))
}

impl Query {
    pub fn writes(&self) -> bool {
        self.plan.writes && !self.is_explained
    }

    /// Returns true if a run with these parameters yields after every short step, so that it can share a thread with other tasks.
    pub fn has_short_steps(&self, parameters: &Parameters) -> bool {
        const PARAMETERS_BYTES_MAX: usize = 64 << 10;
        self.plan.has_short_steps
            && parameters.values().map(Value::weight).sum::<usize>() <= PARAMETERS_BYTES_MAX
    }

    pub fn columns(&self) -> &[Name] {
        &self.columns
    }

    /// The writes stay in the graph's transaction, for the caller to commit. After an error it may hold half a
    /// statement: drop it.
    pub async fn run(&self, graph: &Overlay<'_>, parameters: &Parameters) -> Result<Answer> {
        let plan = self.plan.for_indexes_of(graph).await?;
        if !self.is_explained {
            return run::run(plan, graph, parameters).await;
        }
        let rows = plan.explain().into_iter().map(|line| vec![line.into()]).collect();
        Ok(Answer { columns: self.columns.to_vec(), rows, ..Answer::default() })
    }
}
