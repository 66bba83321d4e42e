//! The edges that a search for shortest paths has read. They stay plain values, and only those on a path become
//! elements of rows.

use std::ops::Range;

use foldhash::HashMap;
use futures::future::try_join_all;
use undb_graph_model::{Direction, Edge, Graph, Step, VertexId};

use super::charge::{Charge, released_after};
use super::context::Context;
use super::elements::Element;
use super::expand;
use super::row::ELEMENT_BYTES;
use crate::plan::Hop;
use crate::{Result, Value};

/// An early read stops at this many edges of a vertex, since the search may never need those of a supernode.
const EARLY_EDGES_MAX: u32 = 256;

pub struct Adjacency<'r> {
    hop: &'r Hop,
    /// The edges, each with its value once a path has used it.
    edges: Vec<(Edge, Option<Value>)>,
    /// The numbers of each vertex's edges, along the hop and against it. A hop without a direction uses only the first.
    numbers: [HashMap<VertexId, Range<usize>>; 2],
    charge: Charge<'r>,
}

impl<'r> Adjacency<'r> {
    pub fn new(hop: &'r Hop, charge: Charge<'r>) -> Self {
        Adjacency { hop, edges: Vec::new(), numbers: Default::default(), charge }
    }

    fn table(&self, side: usize) -> usize {
        if self.hop.direction == Direction::Both { 0 } else { side }
    }

    pub fn has(&self, side: usize, vertex: &VertexId) -> bool {
        self.numbers[self.table(side)].contains_key(vertex)
    }

    /// Side 0 searches along the hop, and side 1 against it.
    pub fn numbers(&self, side: usize, vertex: &VertexId) -> Range<usize> {
        self.numbers[self.table(side)].get(vertex).cloned().unwrap_or_default()
    }

    pub fn edge(&self, number: usize) -> &Edge {
        &self.edges[number].0
    }

    pub fn value(&mut self, number: usize, cx: &mut Context<'_>, bytes: &mut usize) -> Value {
        let (edge, value) = &mut self.edges[number];
        value.get_or_insert_with(|| Value::Edge(expand::keep_edge(edge.clone(), self.hop, cx, bytes))).clone()
    }

    /// Reads the edges that it lacks of the `needed` vertices of both sides. In the same round trip, it reads those of
    /// the `early` vertices, which may be needed next.
    pub async fn read(
        &mut self,
        needed: [Vec<VertexId>; 2],
        early: [Vec<VertexId>; 2],
        cx: &mut Context<'_>,
    ) -> Result<()> {
        let Some(along) = expand::step(self.hop, cx).await? else { return Ok(()) };
        let against = match along.direction {
            Direction::Out => Direction::In,
            Direction::In => Direction::Out,
            Direction::Both => Direction::Both,
        };
        // The limit does not bound the edges that a filter examines, and a needless read could make a write conflict.
        let early = if along.filter.is_none() && !cx.plan.writes { early } else { Default::default() };
        let mut requests = Vec::new();
        for ([mut first, mut second], limit) in [(needed, None), (early, Some(EARLY_EDGES_MAX))] {
            if self.table(1) == 0 {
                first.append(&mut second);
            }
            for (side, mut from, direction) in [(0, first, along.direction), (1, second, against)] {
                from.retain(|id| !self.has(side, id));
                from.sort_unstable();
                from.dedup();
                if !from.is_empty() {
                    requests.push((side, from, Step { direction, limit, ..along.clone() }));
                }
            }
        }
        let graph = cx.graph;
        let reads: Vec<_> = requests.iter().map(|(_, from, step)| graph.edges(from, step)).collect();
        let found = released_after(&graph, try_join_all(reads)).await?;
        for ((side, from, step), found) in requests.into_iter().zip(found) {
            self.edges.reserve(found.iter().map(Vec::len).sum());
            for (id, edges) in from.into_iter().zip(found) {
                let may_be_cut = step.limit.is_some_and(|limit| edges.len() >= limit as usize);
                if may_be_cut || self.has(side, &id) {
                    continue;
                }
                cx.tick(1 + edges.len() / 4).await?;
                let bytes = |edge: &Edge| size_of::<(Edge, Option<Value>)>() + edge.heap_bytes();
                self.charge.add(ELEMENT_BYTES + edges.iter().map(bytes).sum::<usize>())?;
                let first = self.edges.len();
                self.edges.extend(edges.into_iter().map(|edge| (edge, None)));
                self.numbers[side].insert(id, first..self.edges.len());
            }
        }
        Ok(())
    }
}
