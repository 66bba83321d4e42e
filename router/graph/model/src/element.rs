//! Vertices and edges.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::{Fields, Name, Value};

/// Chosen by who imports a vertex, or given by [`crate::Graph::fresh_id`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum VertexId {
    Int(i64),
    Text(Arc<str>),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Vertex {
    pub id: VertexId,
    pub labels: BTreeSet<Name>,
    pub properties: Fields,
}

/// The rank tells apart edges of one type between the same two vertices.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EdgeId {
    pub from: VertexId,
    pub edge_type: Name,
    pub rank: i64,
    pub to: VertexId,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Edge {
    pub id: EdgeId,
    pub properties: Fields,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElementId {
    Vertex(VertexId),
    Edge(EdgeId),
}

/// Of an edge, seen from one of its ends. `Both` gives a loop once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Direction {
    #[default]
    Out,
    In,
    Both,
}

impl fmt::Display for VertexId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VertexId::Int(number) => write!(formatter, "{number}"),
            VertexId::Text(text) => write!(formatter, "{text:?}"),
        }
    }
}

impl EdgeId {
    /// The end that is not `end`; of a loop, `end`.
    pub fn other(&self, end: &VertexId) -> &VertexId {
        if self.from == *end { &self.to } else { &self.from }
    }
}

/// About the memory that an ID points to.
pub fn id_heap_bytes(id: &VertexId) -> usize {
    if let VertexId::Text(text) = id { 16 + text.len() } else { 0 }
}

/// About the memory that labels take, for budgets.
pub fn labels_bytes(labels: &BTreeSet<Name>) -> usize {
    // A set takes room for 11 names at once.
    let node = if labels.is_empty() { 0 } else { 192 };
    node + labels.iter().map(|label| 16 + label.len()).sum::<usize>()
}

/// About the memory that a value points to.
pub fn value_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => 16 + text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Temporal(bytes) => 16 + bytes.len(),
        Value::List(items) => size_of_val(&items[..]) + items.iter().map(value_bytes).sum::<usize>(),
        _ => 0,
    }
}

/// About the memory that properties take, for budgets.
pub fn fields_bytes(fields: &Fields) -> usize {
    // A map takes room for 11 entries at once, and may leave half of it empty.
    let nodes = fields.len().div_ceil(8) * 11 * size_of::<(Name, Value)>();
    nodes + fields.iter().map(|(name, value)| 16 + name.len() + value_bytes(value)).sum::<usize>()
}
