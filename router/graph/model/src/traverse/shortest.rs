//! Shortest paths, searched from both ends: the side with fewer vertices goes on by one hop, until the two meet.
//!
//! Each hop before the meeting was whole, so what the last one finds is shortest even if a budget cuts it.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use super::{Path, Run, Wanted, bare, distinct, path_bytes};
use crate::{Answer, Direction, Edge, EdgeId, Error, Fields, Graph, Properties, Result, Step, VertexId};

#[derive(Clone, Debug, PartialEq)]
pub struct Search {
    /// Of each hop; without a limit. Its properties are read only once the paths are known.
    pub step: Step,
    pub hops_max: u32,
    /// Of the vertices between the two ends.
    pub through: Wanted,
    pub paths_max: usize,
}

impl Search {
    pub fn one(step: Step, hops_max: u32) -> Self {
        Self { step, hops_max, through: Wanted::default(), paths_max: 1 }
    }

    pub fn all(step: Step, hops_max: u32) -> Self {
        Self { paths_max: usize::MAX, ..Self::one(step, hops_max) }
    }
}

/// From a vertex to itself there is one path, without edges.
pub async fn shortest_paths(
    graph: &dyn Graph,
    from: &VertexId,
    to: &VertexId,
    search: &Search,
) -> Result<Answer<Vec<Path>>> {
    if search.step.limit.is_some() {
        let why = "a shortest path must see all edges of a vertex: leave out limit and sample";
        return Err(Error::Invalid(why.into()));
    }
    let mut run = Run::new(graph);
    let back = match search.step.direction {
        Direction::Out => Direction::In,
        Direction::In => Direction::Out,
        Direction::Both => Direction::Both,
    };
    let mut forward = Side::new(from, bare(&search.step));
    let mut backward = Side::new(to, Step { direction: back, ..bare(&search.step) });
    let mut meeting = if from == to { vec![from.clone()] } else { Vec::new() };
    for _ in 0..search.hops_max {
        let (near, far) = match forward.frontier.len() <= backward.frontier.len() {
            true => (&mut forward, &backward),
            false => (&mut backward, &forward),
        };
        if !meeting.is_empty() || !run.goes_on(&near.frontier)? {
            break;
        }
        meeting = near.hop(&mut run, far, search).await?;
    }
    let mut paths = join(&mut run, &forward, &backward, &meeting, search.paths_max)?;
    if search.step.properties != Properties::None && !paths.is_empty() {
        fill(&mut run, &mut paths, &forward, &backward, &search.step.properties).await?;
    }
    if paths.len() == search.paths_max {
        run.spent = None;
    }
    Ok(run.answer(paths))
}

struct Side {
    step: Step,
    depth: usize,
    frontier: Vec<VertexId>,
    /// With its depth and the newest link to it; none leads to where the side begins.
    seen: HashMap<VertexId, (usize, Option<usize>)>,
    /// Not wanted, and not to be asked about again.
    closed: HashSet<VertexId>,
    links: Vec<Link>,
}

struct Link {
    edge: EdgeId,
    /// The end that is nearer to where the side begins.
    nearer: VertexId,
    /// Another link to the same vertex.
    other: Option<usize>,
}

impl Side {
    fn new(start: &VertexId, step: Step) -> Self {
        let (frontier, seen) = (vec![start.clone()], HashMap::from([(start.clone(), (0, None))]));
        Self { step, depth: 0, frontier, seen, closed: HashSet::new(), links: Vec::new() }
    }

    /// Gives the vertices at which it has met the other side.
    async fn hop(&mut self, run: &mut Run<'_>, far: &Side, search: &Search) -> Result<Vec<VertexId>> {
        let frontier = std::mem::take(&mut self.frontier);
        let edges = run.edges(&frontier, &self.step).await?;
        let meets = |from: &VertexId, edge: &Edge| far.seen.contains_key(edge.id.other(from));
        let has_met =
            frontier.iter().zip(&edges).any(|(from, edges)| edges.iter().any(|edge| meets(from, edge)));
        self.depth += 1;
        let (mut reached, links_before) = (Vec::new(), self.links.len());
        for (from, edges) in frontier.iter().zip(edges) {
            // The last hop is the largest, and of it only what meets is needed.
            for edge in edges.into_iter().filter(|edge| !has_met || meets(from, edge)) {
                reached.extend(self.link(from, edge.id, search.paths_max));
            }
        }
        if has_met {
            return Ok(reached);
        }
        run.charge((self.links.len() - links_before) * size_of::<(VertexId, usize, Option<usize>)>())?;
        if !search.through.takes_all() {
            let all = distinct(reached);
            reached = run.keep(all.clone(), &search.through).await?;
            for id in all.into_iter().filter(|id| reached.binary_search(id).is_err()) {
                self.seen.remove(&id);
                self.closed.insert(id);
            }
        }
        self.frontier = reached;
        Ok(Vec::new())
    }

    /// Gives the far end of the edge, if it is new.
    fn link(&mut self, from: &VertexId, edge: EdgeId, paths_max: usize) -> Option<VertexId> {
        let (to, link) = (edge.other(from).clone(), Some(self.links.len()));
        if self.closed.contains(&to) {
            return None;
        }
        let (other, new) = match self.seen.entry(to.clone()) {
            Entry::Vacant(place) => {
                place.insert((self.depth, link));
                (None, Some(to))
            }
            Entry::Occupied(mut place) if paths_max > 1 && place.get().0 == self.depth => {
                (std::mem::replace(&mut place.get_mut().1, link), None)
            }
            Entry::Occupied(_) => return None,
        };
        self.links.push(Link { edge, nearer: from.clone(), other });
        new
    }

    /// Adds to `way` the links of the first way from `at` to where the side begins.
    fn descend<'a>(&'a self, mut at: &'a VertexId, way: &mut Vec<&'a Link>) {
        while let Some(&(_, Some(link))) = self.seen.get(at) {
            way.push(&self.links[link]);
            at = &self.links[link].nearer;
        }
    }

    /// Makes `way` the next one. False: it was the last, and is empty.
    fn next<'a>(&'a self, way: &mut Vec<&'a Link>) -> bool {
        while let Some(link) = way.pop() {
            if let Some(other) = link.other {
                way.push(&self.links[other]);
                self.descend(&self.links[other].nearer, way);
                return true;
            }
        }
        false
    }
}

/// Each way to a meeting with each way from it. They can be more than any memory holds, so they are made one by one.
fn join(
    run: &mut Run<'_>,
    forward: &Side,
    backward: &Side,
    meeting: &[VertexId],
    paths_max: usize,
) -> Result<Vec<Path>> {
    let mut paths = Vec::new();
    for middle in meeting {
        let (mut head, mut tail) = (Vec::new(), Vec::new());
        forward.descend(middle, &mut head);
        loop {
            if tail.is_empty() {
                backward.descend(middle, &mut tail);
            }
            let path = path(&head, middle, &tail);
            if paths.len() == paths_max || !run.charge(path_bytes(path.edges.iter()))? {
                return Ok(paths);
            }
            paths.push(path);
            if !backward.next(&mut tail) && !forward.next(&mut head) {
                break;
            }
        }
    }
    Ok(paths)
}

fn path(head: &[&Link], middle: &VertexId, tail: &[&Link]) -> Path {
    let before = head.iter().rev().map(|link| &link.nearer);
    let vertices = before.chain([middle]).chain(tail.iter().map(|link| &link.nearer)).cloned().collect();
    let edges =
        head.iter().rev().chain(tail).map(|link| Edge { id: link.edge.clone(), properties: Fields::new() });
    Path { vertices, edges: edges.collect() }
}

/// Reads the properties of the edges, each from the end at which the search saw it. A path that a budget leaves
/// without them goes.
async fn fill(
    run: &mut Run<'_>,
    paths: &mut Vec<Path>,
    forward: &Side,
    backward: &Side,
    properties: &Properties,
) -> Result<()> {
    let heads = paths.iter().flat_map(|path| &path.vertices[..forward.depth]).cloned().collect();
    let tails = paths.iter().flat_map(|path| &path.vertices[forward.depth + 1..]).cloned().collect();
    let mut known = HashMap::new();
    for (side, from) in [(forward, distinct(heads)), (backward, distinct(tails))] {
        let step = Step { properties: properties.clone(), ..side.step.clone() };
        let edges = run.edges(&from, &step).await?;
        known.extend(edges.into_iter().flatten().map(|edge| (edge.id, edge.properties)));
    }
    if run.spent.is_some() {
        paths.retain(|path| path.edges.iter().all(|edge| known.contains_key(&edge.id)));
    }
    for at in 0..paths.len() {
        for edge in &mut paths[at].edges {
            edge.properties = known.get(&edge.id).cloned().unwrap_or_default();
        }
        if !run.charge(paths[at].edges.iter().map(|edge| crate::fields_bytes(&edge.properties)).sum())? {
            paths.truncate(at);
            break;
        }
    }
    Ok(())
}
