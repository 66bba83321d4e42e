//! Changes that are not committed yet, and the graph as it would be with them.
//!
//! A [`Transaction`] owns only its changes, so it outlives the graph of each statement and that graph's budget.
//! **Invariants.** There is one change for each vertex and edge, which does what all writes to it did in turn. A
//! write that is refused changes nothing. A read looks at the changes that can matter to it, not at all.

mod overlay;
mod pending;

use std::sync::OnceLock;
use std::time::SystemTime;

use parking_lot::RwLock;

pub use self::overlay::Overlay;
use self::pending::Pending;
use crate::{Changes, EdgeChange, EdgeId, ElementId, Graph, Result, VertexChange, VertexId};

#[derive(Debug)]
pub struct Transaction {
    pending: RwLock<Pending>,
    started: OnceLock<SystemTime>,
}

impl Transaction {
    pub const BYTES_MAX_DEFAULT: usize = 64 << 20;

    /// `bytes_max`: about how much memory the changes may take.
    pub fn new(bytes_max: usize) -> Self {
        Transaction { pending: RwLock::new(Pending::new(bytes_max)), started: OnceLock::new() }
    }

    /// The time of the transaction's first statement. Each statement passes its own time.
    pub fn started(&self, now: SystemTime) -> SystemTime {
        *self.started.get_or_init(|| now)
    }

    pub fn over<'a>(&'a self, graph: &'a dyn Graph) -> Overlay<'a> {
        Overlay { transaction: self, below: graph }
    }

    pub fn change_vertex(&self, id: VertexId, change: VertexChange) -> Result<()> {
        self.pending.write().change_vertex(id, change)
    }

    pub fn change_edge(&self, id: EdgeId, change: EdgeChange) -> Result<()> {
        self.pending.write().change_edge(id, change)
    }

    pub fn is_empty(&self) -> bool {
        let changes = &self.pending.read().changes;
        changes.vertices.is_empty() && changes.edges.is_empty()
    }

    /// The elements that were changed for the first time since the last call, except those with fresh IDs.
    pub fn take_newly_changed(&self) -> Vec<ElementId> {
        std::mem::take(&mut self.pending.write().newly_changed)
    }

    pub fn bytes(&self) -> usize {
        self.pending.read().bytes
    }

    pub fn changes(&self) -> Changes {
        self.pending.read().changes.clone()
    }

    pub fn into_changes(self) -> Changes {
        self.pending.into_inner().changes
    }
}

impl Default for Transaction {
    fn default() -> Self {
        Transaction::new(Self::BYTES_MAX_DEFAULT)
    }
}

impl Clone for Transaction {
    fn clone(&self) -> Self {
        Transaction { pending: RwLock::new(self.pending.read().clone()), started: self.started.clone() }
    }
}
