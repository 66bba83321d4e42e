//! k hops as paths. No edge is twice in a path, as in Cypher; a vertex may be. The edges of a vertex are read once, and
//! paths share their beginnings until they are answered.

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use super::{Hops, Path, Run, distinct, far_ends, path_bytes};
use crate::{Answer, Edge, Graph, Result, VertexId};

/// The paths of `min` to `max` edges, the shorter first.
pub async fn hop_paths(graph: &dyn Graph, from: &[VertexId], hops: &Hops) -> Result<Answer<Vec<Path>>> {
    let limit = hops.checked_limit()?;
    let (mut run, mut found) = (Run::new(graph), Vec::new());
    let mut tree = Tree { roots: distinct(from.to_vec()), ..Tree::default() };
    tree.tips = (0..tree.roots.len()).map(Tip::Root).collect();
    let mut level = 0..tree.tips.len();
    if hops.min == 0 {
        let roots = run.keep(tree.roots.clone(), &hops.ends).await?;
        found.extend(roots.into_iter().take(limit).map(|id| Path { vertices: vec![id], edges: Vec::new() }));
    }
    for hop in 1..=hops.max {
        let frontier: HashSet<&VertexId> = level.clone().map(|tip| tree.vertex(tip)).collect();
        let frontier = distinct(frontier.into_iter().cloned().collect());
        if found.len() >= limit || !run.goes_on(&frontier)? {
            break;
        }
        tree.read(&mut run, &frontier, hops).await?;
        let counts = hop >= hops.min;
        let ends = match counts && !hops.ends.takes_all() {
            true => Some(run.keep(tree.far_ends(&frontier), &hops.ends).await?),
            false => None,
        };
        let next = tree.tips.len();
        'level: for before in level {
            for edge in tree.edges_of[tree.vertex(before)].clone() {
                if found.len() >= limit || !run.charge(size_of::<Tip>() + hop as usize)? {
                    break 'level;
                }
                if tree.edges_back(before).any(|(_, used)| used.id == tree.edges[edge].1.id) {
                    continue;
                }
                tree.tips.push(Tip::Edge { before, edge });
                let tip = tree.tips.len() - 1;
                if counts && ends.as_ref().is_none_or(|ends| ends.binary_search(tree.vertex(tip)).is_ok()) {
                    run.charge(path_bytes(tree.edges_back(tip).map(|(_, edge)| edge)))?;
                    found.push(tree.path(tip));
                }
            }
        }
        level = next..tree.tips.len();
    }
    Ok(run.answer(found))
}

#[derive(Default)]
struct Tree {
    roots: Vec<VertexId>,
    /// Each with the vertex that it leads to.
    edges: Vec<(VertexId, Edge)>,
    edges_of: HashMap<VertexId, Range<usize>>,
    tips: Vec<Tip>,
}

/// The end of a path.
#[derive(Clone, Copy)]
enum Tip {
    Root(usize),
    Edge { before: usize, edge: usize },
}

impl Tree {
    /// After it, `edges_of` has all of `frontier`.
    async fn read(&mut self, run: &mut Run<'_>, frontier: &[VertexId], hops: &Hops) -> Result<()> {
        let unread: Vec<_> = frontier.iter().filter(|id| !self.edges_of.contains_key(id)).cloned().collect();
        if unread.is_empty() {
            return Ok(());
        }
        let edges = run.edges(&unread, &hops.step).await?;
        let open = match hops.through.takes_all() {
            true => None,
            false => Some(run.keep(far_ends(&unread, &edges), &hops.through).await?),
        };
        let mut edges = edges.into_iter();
        for from in unread {
            let first = self.edges.len();
            let led = edges.next().into_iter().flatten().map(|edge| (edge.id.other(&from).clone(), edge));
            self.edges.extend(
                led.filter(|(to, _)| open.as_ref().is_none_or(|open| open.binary_search(to).is_ok())),
            );
            self.edges_of.insert(from, first..self.edges.len());
        }
        Ok(())
    }

    fn far_ends(&self, frontier: &[VertexId]) -> Vec<VertexId> {
        let edges = frontier.iter().flat_map(|id| &self.edges[self.edges_of[id].clone()]);
        distinct(edges.map(|(to, _)| to.clone()).collect())
    }

    fn vertex(&self, tip: usize) -> &VertexId {
        match self.tips[tip] {
            Tip::Root(root) => &self.roots[root],
            Tip::Edge { edge, .. } => &self.edges[edge].0,
        }
    }

    /// From the last edge of a path to its first, each with the tip before it.
    fn edges_back(&self, mut tip: usize) -> impl Iterator<Item = (usize, &Edge)> {
        std::iter::from_fn(move || {
            let Tip::Edge { before, edge } = self.tips[tip] else { return None };
            tip = before;
            Some((before, &self.edges[edge].1))
        })
    }

    fn path(&self, tip: usize) -> Path {
        let mut path = Path { vertices: vec![self.vertex(tip).clone()], edges: Vec::new() };
        for (before, edge) in self.edges_back(tip) {
            path.vertices.push(self.vertex(before).clone());
            path.edges.push(edge.clone());
        }
        path.vertices.reverse();
        path.edges.reverse();
        path
    }
}
