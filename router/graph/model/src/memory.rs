//! A graph in memory, as plain as can be: what tests compare the others with.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};

use async_trait::async_trait;

use crate::meaning::{changed_edge, changed_vertex, cut, is_found, is_on_step, keep, passes};
use crate::{Changes, Cursor, Edge, EdgeId, Error, Found, Graph, Limit, Lookup, Properties, Result, Step};
use crate::{Vertex, VertexId};

/// Small, so that tests meet more than one page.
const PAGE_LEN: usize = 64;

#[derive(Debug, Default)]
pub struct MemoryGraph {
    vertices: BTreeMap<VertexId, Vertex>,
    edges: BTreeMap<EdgeId, Edge>,
    edges_at: BTreeMap<VertexId, BTreeSet<EdgeId>>,
    ids_given: AtomicI64,
    charged: AtomicUsize,
    budget: Option<usize>,
}

impl MemoryGraph {
    pub fn apply(&mut self, changes: &Changes) {
        for (id, change) in &changes.vertices {
            if let Some(vertex) = changed_vertex(id, self.vertices.remove(id), change) {
                self.vertices.insert(id.clone(), vertex);
            }
        }
        for (id, change) in &changes.edges {
            let after = changed_edge(id, self.edges.remove(id), change);
            for end in [&id.from, &id.to] {
                let at = self.edges_at.entry(end.clone()).or_default();
                match after {
                    Some(_) => at.insert(id.clone()),
                    None => at.remove(id),
                };
            }
            self.edges.extend(after.map(|edge| (id.clone(), edge)));
        }
    }

    /// What [`Graph::charge`] allows from now on. Without this it allows all.
    pub fn set_budget(&mut self, bytes: usize) {
        self.budget = Some(bytes);
        self.charged = AtomicUsize::new(0);
    }

    pub fn all_vertices(&self) -> impl Iterator<Item = &Vertex> {
        self.vertices.values()
    }

    pub fn all_edges(&self) -> impl Iterator<Item = &Edge> {
        self.edges.values()
    }

    fn edges_of(&self, from: &VertexId, step: &Step) -> Vec<Edge> {
        let ids = self.edges_at.get(from).into_iter().flatten().filter(|id| is_on_step(id, from, step));
        let edges = ids.filter_map(|id| self.edges.get(id));
        let mut edges = edges.filter(|edge| passes(&step.filter, &edge.properties)).cloned().collect();
        cut(&mut edges, step);
        edges
    }
}

impl Clone for MemoryGraph {
    fn clone(&self) -> Self {
        MemoryGraph {
            vertices: self.vertices.clone(),
            edges: self.edges.clone(),
            edges_at: self.edges_at.clone(),
            ids_given: self.ids_given.load(Relaxed).into(),
            charged: self.charged.load(Relaxed).into(),
            budget: self.budget,
        }
    }
}

#[async_trait]
impl Graph for MemoryGraph {
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>> {
        Ok(ids.iter().map(|id| self.vertices.get(id).map(|vertex| with(vertex, properties))).collect())
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        Ok(from.iter().map(|from| self.edges_of(from, step)).collect())
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        let after = from.as_deref().map(id_of).transpose()?.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = self.vertices.range((after, Bound::Unbounded)).map(|(_, vertex)| vertex);
        let found = rest.filter(|vertex| is_found(vertex, lookup)).take(PAGE_LEN);
        let vertices: Vec<_> = found.map(|vertex| with(vertex, &lookup.properties)).collect();
        let next = vertices.get(PAGE_LEN - 1).map(|last| cursor_of(&last.id));
        Ok(Found { vertices, next })
    }

    async fn fresh_id(&self) -> Result<i64> {
        Ok((1 << 52) + self.ids_given.fetch_add(1, Relaxed))
    }

    fn charge(&self, bytes: usize) -> Result<()> {
        let Some(budget) = self.budget else { return Ok(()) };
        let charged = self.charged.load(Relaxed).saturating_add(bytes);
        self.charged.store(charged, Relaxed);
        if charged > budget { Err(Error::Spent(Limit::Bytes)) } else { Ok(()) }
    }

    fn release(&self, bytes: usize) {
        if self.budget.is_some() {
            let charged = self.charged.fetch_sub(bytes, Relaxed);
            assert!(bytes <= charged, "{bytes} bytes were released, but only {charged} were charged");
        }
    }

    fn bytes_left(&self) -> usize {
        self.budget.map_or(usize::MAX, |budget| budget.saturating_sub(self.charged.load(Relaxed)))
    }
}

fn with(vertex: &Vertex, properties: &Properties) -> Vertex {
    let mut vertex = vertex.clone();
    keep(&mut vertex.properties, properties);
    vertex
}

fn cursor_of(id: &VertexId) -> Cursor {
    match id {
        VertexId::Int(number) => format!("i{number}").into_bytes(),
        VertexId::Text(text) => format!("t{text}").into_bytes(),
    }
}

fn id_of(cursor: &[u8]) -> Result<VertexId> {
    let id = match str::from_utf8(cursor).ok().and_then(|cursor| cursor.split_at_checked(1)) {
        Some(("i", number)) => number.parse().ok().map(VertexId::Int),
        Some(("t", text)) => Some(VertexId::Text(text.into())),
        _ => None,
    };
    id.ok_or_else(|| Error::Invalid("the cursor is not from this graph; start the lookup again".into()))
}
