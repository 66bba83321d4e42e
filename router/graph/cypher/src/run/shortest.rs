//! shortestPath and allShortestPaths: breadth first from both ends, for many rows in step.
//!
//! Conditions on the path belong to the search: if no shortest path meets them, longer ones are listed, length by
//! length, which can use up a budget.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use undb_graph_model::{Direction, Edge, VertexId};

use super::charge::Charge;
use super::context::Context;
use super::gather;
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, ELEMENT_BYTES, Row};
use super::walk::{Neighbours, Start, Walking};
use crate::plan::{Hop, Length, Shortest};
use crate::{Result, Value};

const SEARCHES_AT_ONCE: usize = 128;

type Trail = Vec<Arc<Edge>>;

/// The search from one end.
struct Side {
    /// Each with its distance, and the last edges of the shortest ways to it.
    reached: HashMap<VertexId, (usize, Vec<Arc<Edge>>)>,
    frontier: Vec<VertexId>,
    distance: usize,
}

struct Search<'r> {
    /// For the paths that it has listed.
    charge: Charge<'r>,
    start: Start,
    sides: [Side; 2],
    /// Where the sides have met.
    middles: Vec<VertexId>,
}

impl Side {
    fn new(end: &VertexId) -> Self {
        Side { reached: [(end.clone(), (0, Vec::new()))].into(), frontier: vec![end.clone()], distance: 0 }
    }

    /// The ways from `middle` back to the end; `most` of them.
    async fn ways(
        &self,
        middle: &VertexId,
        most: usize,
        charge: &Charge<'_>,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Trail>> {
        let (mut ways, mut trail) = (Vec::new(), Trail::new());
        let mut stack = vec![(middle, 0)];
        while ways.len() < most
            && let Some((vertex, next)) = stack.pop()
        {
            let (distance, edges) = &self.reached[vertex];
            if let Some(edge) = edges.get(next) {
                trail.push(edge.clone());
                stack.extend([(vertex, next + 1), (edge.id.other(vertex), 0)]);
                continue;
            }
            if *distance == 0 {
                if most > 1 {
                    charge.add(size_of::<Trail>() + size_of_val(&trail[..]))?;
                }
                ways.push(trail.clone());
            }
            trail.pop();
            cx.tick(1).await?;
        }
        Ok(ways)
    }
}

impl<'r> Search<'r> {
    fn new(start: Start, charge: Charge<'r>) -> Option<Self> {
        let to = start.to.as_ref()?;
        let middles = if start.from == *to { vec![to.clone()] } else { Vec::new() };
        Some(Search { sides: [Side::new(&start.from), Side::new(to)], middles, start, charge })
    }

    fn length(&self) -> usize {
        self.sides[0].distance + self.sides[1].distance
    }

    /// The one with the smaller frontier. `None`: the search is over.
    fn next_side(&self, length: Length) -> Option<usize> {
        let side = usize::from(self.sides[1].frontier.len() < self.sides[0].frontier.len());
        let is_over =
            !self.middles.is_empty() || self.length() >= length.max || self.sides[side].frontier.is_empty();
        (!is_over).then_some(side)
    }

    /// Gives how many edges it looked at, and how many it keeps.
    fn grow(&mut self, number: usize, hop: &Hop, neighbours: &Neighbours<'_>) -> (usize, usize) {
        let (side, mut seen, mut kept) = (&mut self.sides[number], 0, 0);
        side.distance += 1;
        for vertex in std::mem::take(&mut side.frontier) {
            let edges = neighbours.of(&vertex).map_or(&[][..], |edges| edges);
            seen += edges.len();
            for edge in edges.iter().filter(|edge| self.start.allows(hop, edge)) {
                match side.reached.entry(edge.id.other(&vertex).clone()) {
                    Entry::Occupied(known) if known.get().0 < side.distance => continue,
                    Entry::Occupied(known) => known.into_mut().1.push(edge.clone()),
                    Entry::Vacant(new) => {
                        side.frontier.push(new.key().clone());
                        new.insert((side.distance, vec![edge.clone()]));
                    }
                }
                kept += 1;
            }
        }
        let is_met = |vertex: &&VertexId| self.sides[1 - number].reached.contains_key(vertex);
        self.middles = self.sides[number].frontier.iter().filter(is_met).cloned().collect();
        (seen, kept)
    }

    /// A row for each shortest path; `most` of them.
    async fn rows(&self, hop: &Hop, most: usize, cx: &mut Context<'_>) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        for middle in self.middles.iter().take(most) {
            let seconds = self.sides[1].ways(middle, most, &self.charge, cx).await?;
            for first in self.sides[0].ways(middle, most, &self.charge, cx).await? {
                for second in &seconds {
                    let edges =
                        Value::list(first.iter().rev().chain(second).cloned().map(Value::Edge).collect())?;
                    self.charge.add(edges.weight() + size_of_val(&self.start.row[..]))?;
                    rows.push(row::with(&self.start.row, &[hop.edge], &[edges]));
                    cx.tick(1).await?;
                }
            }
        }
        Ok(rows)
    }
}

/// For each row, path after path: its relationships and, if it is named, itself.
pub async fn find<'r>(
    shortest: &'r Shortest,
    rows: &[Row],
    cx: &mut Context<'r>,
) -> Result<Vec<Arc<[Value]>>> {
    let hop = &shortest.hop;
    let direction = match hop.direction {
        Direction::Out => Direction::In,
        Direction::In => Direction::Out,
        Direction::Both => Direction::Both,
    };
    let graph = cx.graph;
    let mut neighbours =
        [hop.clone(), Hop { direction, ..hop.clone() }].map(|hop| Neighbours::new(hop, Charge::new(graph)));
    let (mut found, mut bytes) = (Vec::new(), 0);
    for rows in rows.chunks(SEARCHES_AT_ONCE) {
        // A vertex has no path to itself, but that of length 0.
        let search = |start: Option<Start>| {
            Search::new(start?, Charge::new(graph))
                .filter(|it| it.middles.is_empty() || shortest.length.min == 0)
        };
        let mut searches: Vec<_> =
            Start::all(hop, rows.to_vec(), cx).await?.into_iter().map(search).collect();
        meet(shortest, &mut searches, &mut neighbours, cx).await?;
        for rows in choose(shortest, &searches, cx).await? {
            let slots: Vec<_> =
                [hop.edge].into_iter().chain(shortest.path.as_ref().map(|it| it.slot)).collect();
            let values: Arc<[Value]> = rows.iter().flat_map(|row| row::values(row, &slots)).collect();
            bytes += row::weight(&values);
            found.push(values);
        }
        drop(searches);
        cx.hold(&shortest.path, bytes)?;
    }
    Ok(found)
}

async fn meet(
    shortest: &Shortest,
    searches: &mut [Option<Search<'_>>],
    neighbours: &mut [Neighbours<'_>; 2],
    cx: &mut Context<'_>,
) -> Result<()> {
    let mut bytes = 0;
    loop {
        let (mut turns, mut frontiers) = (Vec::new(), [Vec::new(), Vec::new()]);
        for search in searches.iter_mut().flatten() {
            let Some(side) = search.next_side(shortest.length) else { continue };
            let table = if shortest.hop.direction == Direction::Both { 0 } else { side };
            frontiers[table].extend(search.sides[side].frontier.iter().cloned());
            turns.push((search, side, table));
        }
        if turns.is_empty() {
            return Ok(());
        }
        for (neighbours, frontier) in neighbours.iter_mut().zip(frontiers) {
            neighbours.read(frontier, cx).await?;
        }
        for (search, side, table) in turns {
            let (seen, kept) = search.grow(side, &shortest.hop, &neighbours[table]);
            bytes += kept * ELEMENT_BYTES;
            cx.hold(shortest, bytes)?;
            cx.tick(1 + seen).await?;
        }
    }
}

/// The rows of each search.
async fn choose<'r>(
    shortest: &'r Shortest,
    searches: &[Option<Search<'_>>],
    cx: &mut Context<'r>,
) -> Result<Vec<Vec<Row>>> {
    let mut chosen = Vec::new();
    for search in searches {
        let most = if shortest.wants_all { usize::MAX } else { 1 };
        chosen.push(match search {
            Some(search) => with_paths(shortest, search.rows(&shortest.hop, most, cx).await?, search)?,
            None => Vec::new(),
        });
    }
    let Some(condition) = &shortest.condition else { return Ok(chosen) };
    cx.warm(&[condition], &chosen.concat()).await?;
    for (search, rows) in searches.iter().zip(&mut chosen) {
        let Some(search) = search.as_ref().filter(|_| !rows.is_empty()) else { continue };
        *rows = gather::filter(condition, std::mem::take(rows), cx).await?;
        if rows.is_empty() && !shortest.wants_all {
            let all = with_paths(shortest, search.rows(&shortest.hop, usize::MAX, cx).await?, search)?;
            *rows = gather::filter(condition, all, cx).await?;
        }
        if rows.is_empty() && search.length() > 0 {
            *rows = longer(shortest, search, cx).await?;
        }
        rows.truncate(if shortest.wants_all { usize::MAX } else { 1 });
    }
    Ok(chosen)
}

fn with_paths(shortest: &Shortest, mut rows: Vec<Row>, search: &Search<'_>) -> Result<Vec<Row>> {
    if let Some(path) = &shortest.path {
        rows.iter_mut().try_for_each(|row| search.charge.add(row::add_path(row, path)))?;
    }
    Ok(rows)
}

async fn longer<'r>(shortest: &'r Shortest, search: &Search<'_>, cx: &mut Context<'r>) -> Result<Vec<Row>> {
    let (Some(condition), mut rows) = (&shortest.condition, Vec::new()) else { return Ok(Vec::new()) };
    let mut walking = Walking::new(&shortest.hop, shortest.length, Charge::new(cx.graph));
    for length in (search.length()..shortest.length.max).map(|length| length + 1) {
        walking.length = Length { min: length, max: length };
        walking.feed(vec![search.start.row.clone()], cx).await?;
        while shortest.wants_all || rows.is_empty() {
            let batch = walking.take(BATCH_ROWS, cx).await?;
            if batch.is_empty() {
                break;
            }
            rows.extend(gather::filter(condition, with_paths(shortest, batch, search)?, cx).await?);
            cx.hold(&shortest.length, rows.len() * (length + search.start.row.len()) * size_of::<Value>())?;
        }
        if !rows.is_empty() || walking.longest < length {
            break;
        }
    }
    Ok(rows)
}
