//! shortestPath and allShortestPaths: breadth first from both ends, for many rows in step.
//!
//! Conditions on the path belong to the search: if no shortest path meets them, longer ones are listed, length by
//! length, which can use up a budget.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use foldhash::HashMap;
use undb_graph_model::VertexId;

use super::adjacency::Adjacency;
use super::charge::Charge;
use super::context::Context;
use super::gather;
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, ELEMENT_BYTES, Row};
use super::walk::{Start, Walking};
use crate::plan::{Hop, Length, Shortest};
use crate::{Result, Value};

const SEARCHES_AT_ONCE: usize = 128;
/// While one side waits for a read, up to this many vertices of the other side's frontier are read too.
const EARLY_FRONTIER_MAX: usize = 32;

/// The numbers of edges in an [`Adjacency`].
type Trail = Vec<usize>;

/// The search from one end.
struct Side {
    reached: HashMap<VertexId, Reached>,
    arrivals: Vec<Arrival>,
    frontier: Vec<VertexId>,
    distance: usize,
}

struct Reached {
    distance: usize,
    /// The first and the last of its list in [`Side::arrivals`]. The end of the path has no list.
    arrivals: Option<(usize, usize)>,
}

/// The last edge of a shortest way to a vertex.
struct Arrival {
    edge: usize,
    /// Another arrival at the same vertex.
    next: Option<usize>,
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
        let reached = [(end.clone(), Reached { distance: 0, arrivals: None })].into_iter().collect();
        Side { reached, arrivals: Vec::new(), frontier: vec![end.clone()], distance: 0 }
    }

    fn first_arrival(&self, vertex: &VertexId) -> Option<usize> {
        self.reached[vertex].arrivals.map(|(first, _)| first)
    }

    /// The ways from `middle` back to the end; `most` of them.
    async fn ways(
        &self,
        middle: &VertexId,
        most: usize,
        adjacency: &Adjacency<'_>,
        charge: &Charge<'_>,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Trail>> {
        let (mut ways, mut trail) = (Vec::new(), Trail::new());
        let mut stack = vec![(middle, self.first_arrival(middle))];
        while ways.len() < most
            && let Some((vertex, next)) = stack.pop()
        {
            if let Some(arrival) = next.map(|next| &self.arrivals[next]) {
                let before = adjacency.edge(arrival.edge).id.other(vertex);
                trail.push(arrival.edge);
                stack.extend([(vertex, arrival.next), (before, self.first_arrival(before))]);
                continue;
            }
            if self.reached[vertex].distance == 0 {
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

    /// The one whose frontier was read early, or else the one with the smaller frontier. `None`: the search is over.
    fn next_side(&self, length: Length, adjacency: &Adjacency<'_>) -> Option<usize> {
        let cost = |side: usize| {
            let frontier = &self.sides[side].frontier;
            let is_read =
                frontier.len() <= EARLY_FRONTIER_MAX && frontier.iter().all(|id| adjacency.has(side, id));
            (!is_read, frontier.len())
        };
        let side = usize::from(cost(1) < cost(0));
        let is_over =
            !self.middles.is_empty() || self.length() >= length.max || self.sides[side].frontier.is_empty();
        (!is_over).then_some(side)
    }

    /// Gives how many edges it looked at, and how many it keeps.
    fn grow(&mut self, number: usize, hop: &Hop, adjacency: &Adjacency<'_>) -> (usize, usize) {
        let (side, mut seen, mut kept) = (&mut self.sides[number], 0, 0);
        side.distance += 1;
        for vertex in std::mem::take(&mut side.frontier) {
            let edges = adjacency.numbers(number, &vertex);
            seen += edges.len();
            for edge in edges.filter(|edge| self.start.allows(hop, adjacency.edge(*edge))) {
                let new = side.arrivals.len();
                match side.reached.entry(adjacency.edge(edge).id.other(&vertex).clone()) {
                    Entry::Occupied(known) => match known.into_mut() {
                        Reached { distance, arrivals: Some((_, last)) } if *distance == side.distance => {
                            side.arrivals[std::mem::replace(last, new)].next = Some(new);
                        }
                        _ => continue,
                    },
                    Entry::Vacant(unknown) => {
                        side.frontier.push(unknown.key().clone());
                        unknown.insert(Reached { distance: side.distance, arrivals: Some((new, new)) });
                    }
                }
                side.arrivals.push(Arrival { edge, next: None });
                kept += 1;
            }
        }
        let is_met = |vertex: &&VertexId| self.sides[1 - number].reached.contains_key(vertex);
        self.middles = self.sides[number].frontier.iter().filter(is_met).cloned().collect();
        (seen, kept)
    }

    /// A row for each shortest path; `most` of them.
    async fn rows(
        &self,
        hop: &Hop,
        most: usize,
        adjacency: &mut Adjacency<'_>,
        cx: &mut Context<'_>,
    ) -> Result<Vec<Row>> {
        let mut rows = Vec::new();
        for middle in self.middles.iter().take(most) {
            let seconds = self.sides[1].ways(middle, most, adjacency, &self.charge, cx).await?;
            let firsts = self.sides[0].ways(middle, most, adjacency, &self.charge, cx).await?;
            for first in firsts {
                for second in &seconds {
                    let (numbers, mut bytes) = (first.iter().rev().chain(second), 0);
                    let edges =
                        Value::list(numbers.map(|it| adjacency.value(*it, cx, &mut bytes)).collect())?;
                    if bytes > 0 {
                        cx.charge(bytes)?;
                    }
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
    let graph = cx.graph;
    let mut adjacency = Adjacency::new(hop, Charge::new(graph));
    let (mut found, mut bytes) = (Vec::new(), 0);
    for rows in rows.chunks(SEARCHES_AT_ONCE) {
        // A vertex has no path to itself, but that of length 0.
        let search = |start: Option<Start>| {
            Search::new(start?, Charge::new(graph))
                .filter(|it| it.middles.is_empty() || shortest.length.min == 0)
        };
        let mut searches: Vec<_> =
            Start::all(hop, rows.to_vec(), cx).await?.into_iter().map(search).collect();
        meet(shortest, &mut searches, &mut adjacency, cx).await?;
        for rows in choose(shortest, &searches, &mut adjacency, cx).await? {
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
    adjacency: &mut Adjacency<'_>,
    cx: &mut Context<'_>,
) -> Result<()> {
    let mut bytes = 0;
    loop {
        let (mut turns, mut frontiers) = (Vec::new(), [Vec::new(), Vec::new()]);
        let mut early = [Vec::new(), Vec::new()];
        for search in searches.iter_mut().flatten() {
            let Some(side) = search.next_side(shortest.length, adjacency) else { continue };
            let (own, other) = (&search.sides[side].frontier, &search.sides[1 - side].frontier);
            let before = frontiers[side].len();
            frontiers[side].extend(own.iter().filter(|id| !adjacency.has(side, id)).cloned());
            let has_another_turn = search.length() + 1 < shortest.length.max;
            let has_room = early[1 - side].len() + other.len() <= EARLY_FRONTIER_MAX;
            if frontiers[side].len() > before && has_another_turn && has_room {
                early[1 - side].extend(other.iter().cloned());
            }
            turns.push((search, side));
        }
        if turns.is_empty() {
            return Ok(());
        }
        adjacency.read(frontiers, early, cx).await?;
        for (search, side) in turns {
            let (seen, kept) = search.grow(side, &shortest.hop, adjacency);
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
    adjacency: &mut Adjacency<'_>,
    cx: &mut Context<'r>,
) -> Result<Vec<Vec<Row>>> {
    let mut chosen = Vec::new();
    for search in searches {
        let most = if shortest.wants_all { usize::MAX } else { 1 };
        chosen.push(match search {
            Some(search) => {
                with_paths(shortest, search.rows(&shortest.hop, most, adjacency, cx).await?, search)?
            }
            None => Vec::new(),
        });
    }
    let Some(condition) = &shortest.condition else { return Ok(chosen) };
    cx.warm(&[condition], &chosen.concat()).await?;
    for (search, rows) in searches.iter().zip(&mut chosen) {
        let Some(search) = search.as_ref().filter(|_| !rows.is_empty()) else { continue };
        *rows = gather::filter(condition, std::mem::take(rows), cx).await?;
        if rows.is_empty() && !shortest.wants_all {
            let all =
                with_paths(shortest, search.rows(&shortest.hop, usize::MAX, adjacency, cx).await?, search)?;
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
