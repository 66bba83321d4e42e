//! Relationships of variable length. Paths are listed depth first, so that only one is held; edges are read breadth
//! first, so that there is about one call a level.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use foldhash::{HashMap, HashSet};
use undb_graph_model::{Edge, Graph, VertexId};

use super::charge::{Charge, STEP_BYTES, released_after};
use super::context::Context;
use super::expand;
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, ELEMENT_BYTES, Row};
use crate::expr::Expr;
use crate::plan::{Hop, Length};
use crate::{Result, Value};

/// The edges that a hop can take, of the vertices that were read.
struct Neighbours<'r> {
    hop: Hop,
    edges: HashMap<VertexId, Arc<[Arc<Edge>]>>,
    charge: Charge<'r>,
}

impl<'r> Neighbours<'r> {
    fn new(hop: Hop, charge: Charge<'r>) -> Self {
        Neighbours { hop, edges: HashMap::default(), charge }
    }

    fn of(&self, vertex: &VertexId) -> Option<&Arc<[Arc<Edge>]>> {
        self.edges.get(vertex)
    }

    async fn read(&mut self, mut from: Vec<VertexId>, cx: &mut Context<'_>) -> Result<()> {
        from.retain(|id| !self.edges.contains_key(id));
        from.sort_unstable();
        from.dedup();
        let mut read = Vec::new();
        if let Some(step) = expand::step(&self.hop, cx).await?.filter(|_| !from.is_empty()) {
            read = released_after(&cx.graph, cx.graph.edges(&from, &step)).await?;
        }
        read.resize(from.len(), Vec::new());
        let mut bytes = 0;
        for (id, edges) in from.into_iter().zip(read) {
            cx.tick(edges.len()).await?;
            self.charge.add(ELEMENT_BYTES + edges.len() * size_of::<Value>())?;
            self.edges.insert(
                id,
                edges.into_iter().map(|it| expand::keep_edge(it, &self.hop, cx, &mut bytes)).collect(),
            );
            if bytes >= STEP_BYTES {
                cx.charge(std::mem::take(&mut bytes))?;
            }
        }
        cx.charge(bytes)
    }
}

/// A row, with what it asks of a path.
pub struct Start {
    pub row: Row,
    pub from: VertexId,
    pub to: Option<VertexId>,
    /// The values of `Hop::equal`.
    equal: Vec<Value>,
}

impl Start {
    /// `None` for a row in which an end is null.
    pub async fn all(hop: &Hop, rows: Vec<Row>, cx: &mut Context<'_>) -> Result<Vec<Option<Start>>> {
        let exprs: Vec<&Expr> = hop.equal.iter().map(|(_, value)| value).collect();
        let mut values = cx.evaluate(&exprs, &rows).await?.into_iter();
        let start = |row: Row| {
            let equal = values.by_ref().take(exprs.len()).collect();
            let (from, to) =
                (row::vertex_id(&row, hop.from)?.cloned(), row::vertex_id(&row, hop.to)?.cloned());
            Ok(from.filter(|_| to.is_some() == hop.is_into).map(|from| Start { row, from, to, equal }))
        };
        rows.into_iter().map(start).collect()
    }

    pub fn allows(&self, hop: &Hop, edge: &Edge) -> bool {
        let has = |((name, _), wanted): (&(_, Expr), &Value)| {
            let value = edge.properties.get(name).and_then(|value| Value::from_property(value).ok());
            value.is_some_and(|value| value.equals(wanted) == Some(true))
        };
        hop.equal.iter().zip(&self.equal).all(has) && !row::has_edge(&self.row, &hop.others, &edge.id)
    }
}

pub struct Walking<'r> {
    hop: &'r Hop,
    pub length: Length,
    neighbours: Neighbours<'r>,
    /// Vertices that will be needed, each with how far it is from a start.
    unread: VecDeque<(VertexId, usize)>,
    noted: HashSet<VertexId>,
    starts: VecDeque<Start>,
    /// The path at hand: each vertex, with the number of its next edge.
    stack: Vec<(VertexId, usize)>,
    trail: Vec<Arc<Edge>>,
    /// If pruned: the shortest length so far at which the start at hand has reached each vertex.
    reached: HashMap<VertexId, usize>,
    /// Of all paths that were tried, wherever they end.
    pub longest: usize,
}

impl<'r> Walking<'r> {
    pub fn new(hop: &'r Hop, length: Length, charge: Charge<'r>) -> Self {
        let (unread, noted, starts, stack, trail) = Default::default();
        Walking {
            hop,
            length,
            neighbours: Neighbours::new(hop.clone(), charge),
            unread,
            noted,
            starts,
            stack,
            trail,
            reached: HashMap::default(),
            longest: 0,
        }
    }

    fn note(&mut self, vertex: &VertexId, distance: usize) {
        if distance < self.length.max && self.noted.insert(vertex.clone()) {
            self.unread.push_back((vertex.clone(), distance));
        }
    }

    /// Reads the edges of the last vertex of the path, and of as many others as fit.
    async fn read(&mut self, needed: VertexId, size: usize, cx: &mut Context<'r>) -> Result<()> {
        let mut batch: Vec<_> = self.unread.drain(..size.min(self.unread.len())).collect();
        batch.push((needed, self.trail.len()));
        self.neighbours.read(batch.iter().map(|(id, _)| id.clone()).collect(), cx).await?;
        let before = self.noted.len();
        for (id, distance) in batch {
            let edges = self.neighbours.of(&id).cloned().unwrap_or_default();
            edges.iter().for_each(|edge| self.note(edge.id.other(&id), distance + 1));
        }
        self.neighbours.charge.add((self.noted.len() - before) * ELEMENT_BYTES)
    }

    /// Goes one edge on or back. Whether the path is then a new one.
    fn advance(&mut self) -> bool {
        let Some(start) = self.starts.front() else { return false };
        let Some((vertex, next)) = self.stack.last_mut() else {
            self.stack.push((start.from.clone(), 0));
            self.reached = HashMap::default();
            return true;
        };
        let edges = self.neighbours.of(vertex).filter(|_| self.trail.len() < self.length.max);
        let Some(edge) = edges.and_then(|edges| edges.get(*next)) else {
            self.stack.pop();
            if self.trail.pop().is_none() {
                self.starts.pop_front();
            }
            return false;
        };
        *next += 1;
        // A pruned walk could repeat only its first edge, on its way back to the start: all else is reached already.
        let taken = if self.hop.is_pruned { &self.trail[..self.trail.len().min(1)] } else { &self.trail };
        if taken.iter().any(|taken| taken.id == edge.id) || !start.allows(self.hop, edge) {
            return false;
        }
        let far = edge.id.other(vertex).clone();
        if self.hop.is_pruned {
            // Without a bound on the length, a shorter way leads no further.
            let length = if self.length.max == usize::MAX { 0 } else { self.trail.len() };
            if self.reached.get(&far).is_some_and(|shortest| *shortest <= length) {
                return false;
            }
            self.reached.insert(far.clone(), length);
        }
        let is_end = self.hop.is_pruned && far == start.from;
        self.stack.push((far, if is_end { usize::MAX } else { 0 }));
        self.trail.push(edge.clone());
        self.longest = self.longest.max(self.trail.len());
        true
    }

    /// Of the path at hand, if it is a match.
    fn row(&self) -> Result<Option<Row>> {
        let (Some(start), Some((end, _))) = (self.starts.front(), self.stack.last()) else { return Ok(None) };
        if self.trail.len() < self.length.min || start.to.as_ref().is_some_and(|to| to != end) {
            return Ok(None);
        }
        let mut edges = Value::Null;
        if self.hop.is_kept {
            let mut list: Vec<Value> = self.trail.iter().cloned().map(Value::Edge).collect();
            if self.hop.is_reversed {
                list.reverse();
            }
            edges = Value::list(list)?;
        }
        let values = [edges, Value::Vertex(row::vertex(end.clone()))];
        Ok(Some(row::with(&start.row, &[self.hop.edge, self.hop.to], &values)))
    }
}

#[async_trait]
impl<'r> Stage<'r> for Walking<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        // Earlier batches have filled this cache. Its edges take several times the memory of its entries.
        if self.starts.is_empty() && self.neighbours.charge.bytes() > cx.slack_bytes() / 2 {
            (self.neighbours.edges, self.unread, self.noted) = Default::default();
            self.neighbours.charge.clear();
        }
        for start in Start::all(self.hop, rows, cx).await?.into_iter().flatten() {
            self.note(&start.from, 0);
            self.starts.push_back(start);
        }
        Ok(())
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while rows.len() < size && !self.starts.is_empty() {
            if let Some((vertex, 0)) = self.stack.last()
                && self.trail.len() < self.length.max
                && self.neighbours.of(vertex).is_none()
            {
                // A LIMIT may be content with these.
                if size < BATCH_ROWS && !rows.is_empty() {
                    break;
                }
                self.read(vertex.clone(), size, cx).await?;
            }
            if self.advance()
                && let Some(row) = self.row()?
            {
                rows.push(row);
                bytes += usize::from(self.hop.is_kept) * self.trail.len() * size_of::<Value>();
            }
            if self.hop.is_kept && self.trail.len() >= 64 {
                cx.hold(self.hop, bytes)?;
            }
            cx.tick(if self.hop.is_pruned { 1 } else { 1 + self.trail.len() / 16 }).await?;
        }
        cx.hold(self.hop, bytes + self.reached.len() * ELEMENT_BYTES)?;
        Ok(rows)
    }
}
