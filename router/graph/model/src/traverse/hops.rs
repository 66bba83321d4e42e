//! k hops, as in Nebula's `GO min TO max STEPS`: by walks, in which vertices and edges may repeat. So a vertex is two
//! hops from itself if an edge leads back, and one that is a neighbour may be three hops away as well.

use std::collections::{BTreeSet, HashSet};

use super::{Run, Wanted, bare, distinct, far_ends};
use crate::{Answer, Edge, Error, Graph, Properties, Result, Step, Vertex, VertexId};

#[derive(Clone, Debug, PartialEq)]
pub struct Hops {
    /// Of each hop. Its properties are read only for edges that an answer has.
    pub step: Step,
    /// 0: where it begins counts too.
    pub min: u32,
    pub max: u32,
    /// Of each vertex that a hop reaches; no walk comes to others.
    pub through: Wanted,
    /// Of the last vertex of a walk.
    pub ends: Wanted,
    /// The answer has at most so many, those of fewer hops first. That does not make it partial.
    pub limit: Option<usize>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Subgraph {
    pub vertices: Vec<Vertex>,
    pub edges: Vec<Edge>,
}

impl Hops {
    pub fn exactly(k: u32, step: Step) -> Self {
        Self::between(k, k, step)
    }

    pub fn between(min: u32, max: u32, step: Step) -> Self {
        Self { step, min, max, through: Wanted::default(), ends: Wanted::default(), limit: None }
    }

    /// How many an answer may have.
    pub(super) fn checked_limit(&self) -> Result<usize> {
        let Self { min, max, .. } = self;
        if min > max {
            return Err(Error::Invalid(format!(
                "at least {min} hops and at most {max}: the minimum must not exceed the maximum"
            )));
        }
        Ok(self.limit.unwrap_or(usize::MAX))
    }
}

/// The ends of the walks; sorted, each once.
pub async fn hop_ids(graph: &dyn Graph, from: &[VertexId], hops: &Hops) -> Result<Answer<Vec<VertexId>>> {
    let limit = hops.checked_limit()?;
    let (mut run, step) = (Run::new(graph), bare(&hops.step));
    let mut frontier = advance(&mut run, from, hops, hops.min).await?;
    let (mut found, mut seen) = (Vec::new(), HashSet::new());
    for hop in hops.min..=hops.max {
        if hop == hops.max {
            found.append(&mut run.keep(frontier, &hops.ends).await?);
            break;
        }
        found.append(&mut run.keep(frontier.clone(), &hops.ends).await?);
        if found.len() >= limit || !run.goes_on(&frontier)? {
            break;
        }
        // From `min` on, a second visit finds nothing that the first did not.
        seen.extend(frontier.iter().cloned());
        let mut reached = run.take(graph.far_ends(&frontier, &step).await?);
        reached.retain(|id| !seen.contains(id));
        frontier = run.keep(reached, &hops.through).await?;
    }
    found.truncate(limit);
    found.sort_unstable();
    Ok(run.answer(found))
}

/// Those of [`hop_ids`] that are there.
pub async fn hop_vertices(
    graph: &dyn Graph,
    from: &[VertexId],
    hops: &Hops,
    properties: &Properties,
) -> Result<Answer<Vec<Vertex>>> {
    let mut run = Run::new(graph);
    let ids = run.take(hop_ids(graph, from, hops).await?);
    let vertices = run.vertices(&ids, properties).await?;
    Ok(run.answer(vertices))
}

/// The last edges of the walks; sorted, each once.
pub async fn hop_edges(graph: &dyn Graph, from: &[VertexId], hops: &Hops) -> Result<Answer<Vec<Edge>>> {
    let limit = hops.checked_limit()?;
    let (mut run, first) = (Run::new(graph), hops.min.max(1));
    let mut frontier = advance(&mut run, from, hops, first - 1).await?;
    let (mut found, mut seen) = (Vec::new(), HashSet::new());
    for hop in first..=hops.max {
        if found.len() >= limit || !run.goes_on(&frontier)? {
            break;
        }
        let edges = run.edges(&frontier, &hops.step).await?;
        let takes_all = hops.through.takes_all() && hops.ends.takes_all();
        let reached = if takes_all && hop == hops.max { Vec::new() } else { far_ends(&frontier, &edges) };
        let mut reached = run.keep(reached, &hops.through).await?;
        let ends = run.keep(reached.clone(), &hops.ends).await?;
        let mut new = Vec::new();
        for (from, edges) in frontier.iter().zip(edges) {
            let counts = |edge: &Edge| takes_all || ends.binary_search(edge.id.other(from)).is_ok();
            new.extend(edges.into_iter().filter(counts));
        }
        add_edges(&mut found, new, limit);
        seen.extend(frontier);
        reached.retain(|id| !seen.contains(id));
        frontier = reached;
    }
    Ok(run.answer(found))
}

/// The vertices within `hops.max` hops, the nearest first, and the edges of the step between them. `min` is not looked at.
pub async fn subgraph(
    graph: &dyn Graph,
    from: &[VertexId],
    hops: &Hops,
    properties: &Properties,
) -> Result<Answer<Subgraph>> {
    let limit = hops.checked_limit()?;
    let (mut run, mut found, mut edges) = (Run::new(graph), Subgraph::default(), Vec::new());
    let mut frontier = distinct(from.to_vec());
    let mut seen: HashSet<VertexId> = frontier.iter().cloned().collect();
    for hop in 0..=hops.max {
        let mut inside = run.keep(frontier.clone(), &hops.ends).await?;
        inside.truncate(limit - found.vertices.len());
        found.vertices.append(&mut run.vertices(&inside, properties).await?);
        let is_last = hop == hops.max || found.vertices.len() == limit;
        if is_last {
            frontier = inside;
        }
        if !run.goes_on(&frontier)? {
            break;
        }
        let of_frontier = run.edges(&frontier, &hops.step).await?;
        let mut reached = if is_last { Vec::new() } else { far_ends(&frontier, &of_frontier) };
        edges.extend(of_frontier.into_iter().flatten());
        reached.retain(|id| seen.insert(id.clone()));
        frontier = run.keep(reached, &hops.through).await?;
    }
    let inside: BTreeSet<&VertexId> = found.vertices.iter().map(|vertex| &vertex.id).collect();
    edges.retain(|edge| inside.contains(&edge.id.from) && inside.contains(&edge.id.to));
    add_edges(&mut found.edges, edges, usize::MAX);
    Ok(run.answer(found))
}

/// The ends of walks of exactly `k` hops; none, if a budget ends before the last hop begins.
async fn advance(run: &mut Run<'_>, from: &[VertexId], hops: &Hops, k: u32) -> Result<Vec<VertexId>> {
    let (mut frontier, step) = (distinct(from.to_vec()), bare(&hops.step));
    for _ in 0..k {
        if !run.goes_on(&frontier)? {
            return Ok(Vec::new());
        }
        let answer = run.graph.far_ends(&frontier, &step).await?;
        let reached = run.take(answer);
        frontier = run.keep(reached, &hops.through).await?;
    }
    Ok(frontier)
}

/// `found` stays sorted. Walking both ways comes to an edge from each of its ends.
fn add_edges(found: &mut Vec<Edge>, mut new: Vec<Edge>, limit: usize) {
    new.sort_unstable_by(|a, b| a.id.cmp(&b.id));
    new.dedup_by(|a, b| a.id == b.id);
    new.retain(|edge| found.binary_search_by(|known| known.id.cmp(&edge.id)).is_err());
    new.truncate(limit - found.len());
    found.append(&mut new);
    found.sort_by(|a, b| a.id.cmp(&b.id));
}
