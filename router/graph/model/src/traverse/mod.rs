//! Traversals over any [`Graph`]: neighbours, k hops, shortest paths, sub-graphs.
//!
//! **Invariants.** A hop is one call of the graph, however many vertices it begins at. A spent budget is no error here:
//! the answer says so, and all that it has is true. Nothing recurses, and what grows is charged.

mod hops;
mod paths;
mod shortest;

use crate::{Answer, Edge, Error, Filter, Graph, Limit, Name, Properties, Result, Step, Vertex, VertexId};

pub use hops::{Hops, Subgraph, hop_edges, hop_ids, hop_vertices, subgraph};
pub use paths::hop_paths;
pub use shortest::{Search, shortest_paths};

/// It has one vertex more than edges. An edge keeps its own direction, whichever way it was walked.
#[derive(Clone, Debug, PartialEq)]
pub struct Path {
    pub vertices: Vec<VertexId>,
    pub edges: Vec<Edge>,
}

/// Which vertices count. The default takes all without reading any, also those that only an edge names.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Wanted {
    /// All of them.
    pub labels: Vec<Name>,
    pub filter: Option<Filter>,
}

/// The edges of each of `from`, in its order.
pub async fn neighbours(graph: &dyn Graph, from: &[VertexId], step: &Step) -> Result<Answer<Vec<Vec<Edge>>>> {
    graph.some_edges(from, step).await
}

/// What a traversal may still make of its last reads once a budget is spent; without it they would be lost.
const GRACE_BYTES: usize = 256 << 10;
/// Charges are collected up to this, since each looks at a clock.
const CHARGE_BYTES: usize = 4 << 10;

/// One traversal's use of a graph.
struct Run<'a> {
    graph: &'a dyn Graph,
    spent: Option<Limit>,
    uncharged_bytes: usize,
    overdrawn_bytes: usize,
}

impl<'a> Run<'a> {
    fn new(graph: &'a dyn Graph) -> Self {
        Self { graph, spent: None, uncharged_bytes: 0, overdrawn_bytes: 0 }
    }

    fn answer<T>(&self, found: T) -> Answer<T> {
        Answer { found, spent: self.spent }
    }

    fn take<T>(&mut self, answer: Answer<T>) -> T {
        self.spent = self.spent.or(answer.spent);
        answer.found
    }

    /// False: make nothing more.
    fn charge(&mut self, bytes: usize) -> Result<bool> {
        self.uncharged_bytes += bytes;
        if self.uncharged_bytes >= CHARGE_BYTES {
            let bytes = std::mem::take(&mut self.uncharged_bytes);
            match self.graph.charge(bytes) {
                Err(Error::Spent(limit)) => {
                    self.spent = self.spent.or(Some(limit));
                    self.overdrawn_bytes += bytes;
                }
                other => other?,
            }
        }
        Ok(self.overdrawn_bytes <= GRACE_BYTES)
    }

    /// True when another hop may begin at `frontier`.
    fn goes_on(&mut self, frontier: &[VertexId]) -> Result<bool> {
        if frontier.is_empty() {
            return Ok(false);
        }
        // Also the smallest hop counts, so that any number of them ends.
        self.charge(size_of_val(frontier) + 64)?;
        Ok(self.spent.is_none())
    }

    async fn edges(&mut self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        let answer = self.graph.some_edges(from, step).await?;
        Ok(self.take(answer))
    }

    /// Those that are there.
    async fn vertices(&mut self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Vertex>> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        let answer = self.graph.some_vertices(ids, properties).await?;
        Ok(self.take(answer).into_iter().flatten().collect())
    }

    /// Those of `ids` that are wanted, in their order.
    async fn keep(&mut self, ids: Vec<VertexId>, wanted: &Wanted) -> Result<Vec<VertexId>> {
        if wanted.takes_all() {
            return Ok(ids);
        }
        let vertices = self.vertices(&ids, &wanted.properties()).await?;
        Ok(vertices.into_iter().filter(|vertex| wanted.takes(vertex)).map(|vertex| vertex.id).collect())
    }
}

impl Wanted {
    pub fn takes_all(&self) -> bool {
        self.labels.is_empty() && self.filter.is_none()
    }

    pub fn takes(&self, vertex: &Vertex) -> bool {
        self.labels.iter().all(|label| vertex.labels.contains(label))
            && self.filter.as_ref().is_none_or(|filter| filter.passes(&vertex.properties))
    }

    /// What must be read of a vertex to judge it.
    pub fn properties(&self) -> Properties {
        let mut names = Vec::new();
        let mut filters: Vec<&Filter> = self.filter.iter().collect();
        while let Some(filter) = filters.pop() {
            match filter {
                Filter::Compare(name, ..) | Filter::IsNull(name) => names.push(name.clone()),
                Filter::Not(inner) => filters.push(inner),
                Filter::All(parts) | Filter::Any(parts) => filters.extend(parts),
            }
        }
        if names.is_empty() { Properties::None } else { Properties::Named(distinct(names)) }
    }
}

fn distinct<T: Ord>(mut all: Vec<T>) -> Vec<T> {
    all.sort_unstable();
    all.dedup();
    all
}

/// Where `edges`, which are those of `from`, lead; sorted, each once.
pub(crate) fn far_ends(from: &[VertexId], edges: &[Vec<Edge>]) -> Vec<VertexId> {
    let of_each = from.iter().zip(edges);
    distinct(
        of_each.flat_map(|(from, edges)| edges.iter().map(move |edge| edge.id.other(from).clone())).collect(),
    )
}

/// The same edges, and none of their properties.
fn bare(step: &Step) -> Step {
    Step { properties: Properties::None, ..step.clone() }
}

/// About what a path of these edges takes. Texts are shared, so they do not count.
fn path_bytes<'a>(edges: impl Iterator<Item = &'a Edge>) -> usize {
    let edge_bytes = |edge: &Edge| size_of::<(Edge, VertexId)>() + crate::fields_bytes(&edge.properties);
    size_of::<(Path, VertexId)>() + edges.map(edge_bytes).sum::<usize>()
}
