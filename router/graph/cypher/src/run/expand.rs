//! One hop from a batch of rows.

use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use futures::future::join;
use undb_graph_model::{self as model, Answer, Edge, Graph, Properties, Step, VertexId};

use super::charge::{STEP_BYTES, released_after};
use super::context::Context;
use super::elements::Wanted;
use super::pipeline::Demand;
use super::row::{self, Row};
use crate::plan::{Hop, widen_by};
use crate::{Result, Value};

/// The properties of up to this many start vertices are read along with their edges. That saves a round trip, but is
/// wasted on vertices whose rows are dropped later, so it is not done before a LIMIT.
const EARLY_VERTICES_MAX: usize = 64;

/// The matches of a batch of rows.
#[derive(Default)]
pub struct Matches {
    /// The edge and the far end of each match. The edge is null if nothing uses it.
    pub values: Vec<Value>,
    /// The part of `values` that belongs to each row.
    pub ranges: Vec<Range<usize>>,
}

pub async fn find(hop: &Hop, rows: &[Row], demand: Demand, cx: &mut Context<'_>) -> Result<Answer<Matches>> {
    // Rows share a list of matches if they have the same near end, and the same far end if that is given.
    let mut numbers: HashMap<(&VertexId, Option<&VertexId>), usize> = HashMap::default();
    numbers.reserve(rows.len());
    let mut numbers_of_rows = Vec::with_capacity(rows.len());
    for row in rows {
        let (from, to, next) = (row::vertex_id(row, hop.from)?, row::vertex_id(row, hop.to)?, numbers.len());
        let from = from.filter(|_| to.is_some() == hop.is_into);
        numbers_of_rows.push(from.map(|from| *numbers.entry((from, to)).or_insert(next)));
    }
    let mut from: Vec<VertexId> = numbers.keys().map(|(from, _)| (*from).clone()).collect();
    from.sort_unstable();
    from.dedup();
    let Answer { found, spent } = read(hop, &from, demand, cx).await?;

    let uses_edge = hop.is_kept || !hop.others.is_empty() || cx.plan.uses[hop.edge].is_some();
    let most = if hop.is_into { 0 } else { found.iter().map(Vec::len).sum() };
    cx.hold(hop, 2 * most * size_of::<Value>())?;
    let (mut values, mut ranges) = (Vec::with_capacity(2 * most), vec![0..0; numbers.len()]);
    let mut far_ends: HashMap<VertexId, Value> = HashMap::default();
    far_ends.reserve(most.min(row::BATCH_ROWS));
    let mut bytes = 0;
    for (from, mut edges) in from.iter().zip(found) {
        cx.tick(edges.len()).await?;
        let only = numbers.get(&(from, None)).copied();
        if only.is_none() {
            // The matches of each list must be neighbours.
            edges.retain(|edge| numbers.contains_key(&(from, Some(edge.id.other(from)))));
            edges.sort_by(|left, right| left.id.other(from).cmp(right.id.other(from)));
        }
        for edge in edges {
            let to = edge.id.other(from);
            let range = &mut ranges[only.unwrap_or_else(|| numbers[&(from, Some(to))])];
            *range = values.len() - range.len()..values.len() + 2;
            let to =
                far_ends.entry(to.clone()).or_insert_with(|| cx.elements.bare_vertex(to.clone(), &mut bytes));
            let edge =
                if uses_edge { Value::Edge(keep_edge(edge, hop, cx, &mut bytes)) } else { Value::Null };
            values.extend([edge, to.clone()]);
        }
        if bytes >= STEP_BYTES {
            cx.charge(std::mem::take(&mut bytes))?;
        }
    }
    cx.charge(bytes)?;
    cx.hold(hop, size_of_val(&values[..]))?;
    let range = |number: Option<usize>| number.map(|number| ranges[number].clone()).unwrap_or_default();
    Ok(Answer { found: Matches { values, ranges: numbers_of_rows.into_iter().map(range).collect() }, spent })
}

async fn read(
    hop: &Hop,
    from: &[VertexId],
    demand: Demand,
    cx: &mut Context<'_>,
) -> Result<Answer<Vec<Vec<Edge>>>> {
    let Some(mut step) = step(hop, cx).await?.filter(|_| !from.is_empty()) else {
        return Ok(Answer::default());
    };
    if !hop.is_into && hop.others.is_empty() {
        step.limit = demand.most().and_then(|most| u32::try_from(most).ok());
    }
    let graph = cx.graph;
    let Some((ids, properties)) = early_vertices(hop, from, cx).filter(|_| matches!(demand, Demand::All))
    else {
        return Ok(released_after(&graph, graph.some_edges(from, &step)).await?);
    };
    let reads = join(graph.some_edges(from, &step), graph.vertices(&ids, &properties));
    let (edges, vertices) = released_after(&graph, reads).await;
    match vertices {
        Ok(vertices) => graph.charge(cx.elements.learn_vertices(ids, vertices, &properties, true))?,
        // The edges may still give a partial answer.
        Err(model::Error::Spent(_)) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(edges?)
}

/// Returns the start vertices of which the statement uses labels or named properties that it has not read yet.
fn early_vertices(hop: &Hop, from: &[VertexId], cx: &Context<'_>) -> Option<(Vec<VertexId>, Properties)> {
    let properties = cx.plan.uses[hop.from].as_ref().filter(|it| **it != Properties::All)?;
    if from.len() > EARLY_VERTICES_MAX {
        return None;
    }
    let mut wanted = Wanted::default();
    from.iter().for_each(|id| cx.elements.vertices.want(id, properties, &mut wanted));
    // In a statement that writes, a needless read could cause a conflict.
    wanted.calls().next().filter(|_| !cx.plan.writes)
}

/// `None`: no edge can pass.
pub async fn step(hop: &Hop, cx: &mut Context<'_>) -> Result<Option<Step>> {
    let mut properties = cx.plan.uses[hop.edge].clone().unwrap_or_default();
    hop.equal.iter().for_each(|(name, _)| widen_by(&mut properties, name));
    let step = |filter| Step {
        direction: hop.direction,
        types: hop.types.clone(),
        filter,
        properties,
        ..Step::default()
    };
    Ok(cx.filter(&hop.pushed).await?.map(step))
}

/// It was read by [`step`].
pub fn keep_edge(edge: Edge, hop: &Hop, cx: &mut Context<'_>, bytes: &mut usize) -> Arc<Edge> {
    let edge = cx.elements.edges.track(edge, bytes);
    if let Some(properties) = &cx.plan.uses[hop.edge] {
        *bytes += cx.elements.edges.learn(&edge, properties);
    }
    edge
}
