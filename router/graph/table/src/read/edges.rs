//! One hop. The first round reads the home of each vertex, and learns in the same requests which are spread; only
//! those cost a second round, for their parts.

use bytes::Bytes;
use undb_graph_model::{
    Answer, Direction, Edge, EdgeId, Fields, Name, Result, Step, VertexId, fields_bytes, id_heap_bytes,
};
use undb_rows::{Column, Plan, Source};
use undb_sdk::{Keys, QueryRange, Row, Span};

use super::Reader;
use super::pages::{Ranges, Records, Take, answer, is_marker};
use super::vertices::{plan_of, wanted};
use crate::layout::{self, Side};

/// The columns of an edge's key are its type, its rank and this.
const FAR_END: usize = 2;
/// The plans before it are those of the two sides.
const MARKER_PLAN: usize = 2;

/// How a step is asked of the stores.
struct Hop {
    plans: Vec<Plan>,
    /// Of each hash key: the plan, and how the sort keys begin.
    prefixes: Vec<(usize, Bytes)>,
    /// A range of one type does not begin with the marker, so that is asked for beside it.
    asks_for_marker: bool,
    limit: Option<u32>,
}

impl Hop {
    fn new(step: &Step) -> Self {
        let plan = |side: Side| {
            let mut plan = plan_of(side.kind());
            (plan.layout.columns, plan.layout.has_head) = (vec![Name::from(""); FAR_END + 1], true);
            plan
        };
        let sample = step.limit.and(step.sample);
        let of_edges = |side| Plan {
            filter: step.filter.clone(),
            wanted: wanted(&step.properties),
            sample,
            ..plan(side)
        };
        let mut types: Vec<Option<&str>> = step.types.iter().map(|name| Some(&**name)).collect();
        types.sort_unstable();
        types.dedup();
        if types.is_empty() {
            types.push(None);
        }
        let sides: &[(usize, Side)] = match step.direction {
            Direction::Out => &[(0, Side::Out)],
            Direction::In => &[(1, Side::In)],
            Direction::Both => &[(0, Side::Out), (1, Side::In)],
        };
        let mut prefixes = Vec::new();
        for &(plan, side) in sides {
            prefixes.extend(types.iter().map(|&name| (plan, layout::edges_prefix(side, name))));
        }
        let plans = vec![of_edges(Side::Out), of_edges(Side::In), plan(Side::Out)];
        Self { plans, prefixes, asks_for_marker: !step.types.is_empty(), limit: step.limit }
    }

    fn range(&self, hash: Bytes, prefix: usize) -> QueryRange {
        let (plan, prefix) = self.prefixes[prefix].clone();
        QueryRange::new(plan, Keys::Span(Span::Within(hash, prefix))).limit(self.limit)
    }
}

impl Reader {
    pub(super) async fn read_edges(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<Vec<Edge>>>> {
        let mut found: Vec<Vec<Edge>> = vec![Vec::new(); from.len()];
        if step.limit == Some(0) || from.is_empty() {
            return answer(found, Ok(()));
        }
        let (hop, mut decoder, mut spread) = (Hop::new(step), Decoder::default(), Vec::new());
        let mut draws: Vec<Vec<u64>> =
            vec![Vec::new(); step.limit.and(step.sample).map_or(0, |_| from.len())];
        let mut take = |at: usize, row: Row| -> Result<()> {
            let (edge_type, rank, far) =
                decoder.decode(&from[at], &row.key.sort).ok_or_else(|| self.damaged())?;
            let (edge_type, near, is_out) =
                (edge_type.clone(), from[at].clone(), row.key.sort[0] == layout::OUT);
            if !is_out && step.direction == Direction::Both && far == near {
                return Ok(());
            }
            let properties =
                if row.value.is_empty() { Fields::new() } else { layout::decode_properties(&row.value)? };
            self.meter.keep(edge_bytes(&far, &properties))?;
            let (from, to) = if is_out { (near, far) } else { (far, near) };
            found[at].push(Edge { id: EdgeId { from, edge_type, rank, to }, properties });
            if let Some(draws) = draws.get_mut(at) {
                draws.push(row.draw);
            }
            Ok(())
        };
        let ended = self.read_hop(from, &hop, &mut spread, &mut take).await;
        // Each range has kept to the limit, but a vertex has several.
        let limit = step.limit.map_or(usize::MAX, |limit| limit as usize);
        found.iter_mut().zip(draws).for_each(|(edges, draws)| keep_lowest(edges, draws, limit));
        for &at in &spread {
            // An edge that was deleted and made again between the two rounds is in both.
            found[at].sort_unstable_by(|a, b| a.id.cmp(&b.id));
            found[at].dedup_by(|a, b| a.id == b.id);
        }
        found.iter_mut().for_each(|edges| edges.truncate(limit));
        answer(found, ended)
    }

    /// Gives `found` each far end with the place of its near end in `from`. With `is_distinct`, the stores leave out most
    /// duplicates. The step has no limit.
    pub(super) async fn read_far_ends(
        &self,
        from: &[VertexId],
        step: &Step,
        is_distinct: bool,
        found: &mut (dyn FnMut(usize, VertexId) + Send),
    ) -> Result<()> {
        if from.is_empty() {
            return Ok(());
        }
        let (mut hop, mut decoder) = (Hop::new(step), Decoder::default());
        for plan in &mut hop.plans[..MARKER_PLAN] {
            plan.wanted = undb_rows::Wanted::Keys;
            plan.distinct.extend(is_distinct.then_some(Source::Column(FAR_END)));
        }
        let mut take = |at: usize, row: Row| -> Result<()> {
            let (_, _, far) = decoder.decode(&from[at], &row.key.sort).ok_or_else(|| self.damaged())?;
            self.meter.keep(id_bytes(&far))?;
            found(at, far);
            Ok(())
        };
        self.read_hop(from, &hop, &mut Vec::new(), &mut take).await
    }

    /// `take` gets each half of an edge, with the place of its vertex in `from`; `spread` the places of spread ones.
    async fn read_hop(
        &self,
        from: &[VertexId],
        hop: &Hop,
        spread: &mut Vec<usize>,
        take: &mut Take<'_>,
    ) -> Result<()> {
        let (plans, of, prefixes) = (&hop.plans[..], Records::Edges, hop.prefixes.len());
        let may_be_spread = self.run.as_ref().is_none_or(|run| run.may_have_supernodes());
        let each = prefixes + usize::from(hop.asks_for_marker && may_be_spread);
        let of_home = |range: usize| match (&from[range / each], range % each) {
            (id, prefix) if prefix < prefixes => hop.range(layout::home(id), prefix),
            (id, _) => QueryRange::new(MARKER_PLAN, Keys::One(layout::marker_key(id, Side::Out))),
        };
        let mut take_home = |range: usize, row: Row| -> Result<()> {
            if !is_marker(&row) {
                return take(range / each, row);
            }
            spread.push(range / each);
            Ok(())
        };
        self.read(Ranges { plans, len: from.len() * each, make: &of_home, of }, &mut take_home).await?;
        spread.sort_unstable();
        spread.dedup();

        let mut parts: Vec<(usize, Bytes)> = Vec::new();
        for &at in spread.iter() {
            self.meter.keep(usize::from(layout::PARTS) * (64 + id_heap_bytes(&from[at])))?;
            parts.extend(layout::parts(&from[at]).map(|hash| (at, hash)));
        }
        let of_part = |range: usize| hop.range(parts[range / prefixes].1.clone(), range % prefixes);
        let mut take_part = |range: usize, row: Row| take(parts[range / prefixes].0, row);
        self.read(Ranges { plans, len: parts.len() * prefixes, make: &of_part, of }, &mut take_part).await
    }
}

/// The lowest draws of the samples of several ranges are a fair sample of all of them.
fn keep_lowest(edges: &mut Vec<Edge>, draws: Vec<u64>, limit: usize) {
    if edges.len() > limit {
        let mut drawn: Vec<(u64, Edge)> = draws.into_iter().zip(std::mem::take(edges)).collect();
        drawn.sort_unstable_by_key(|(draw, _)| *draw);
        edges.extend(drawn.into_iter().take(limit).map(|(_, edge)| edge));
    }
}

pub(super) fn edge_bytes(far: &VertexId, properties: &Fields) -> usize {
    size_of::<Edge>() + id_heap_bytes(far) + fields_bytes(properties)
}

pub(super) fn id_bytes(id: &VertexId) -> usize {
    size_of::<VertexId>() + id_heap_bytes(id)
}

/// Neighbouring edges mostly have one type; this makes its name once for all of them.
#[derive(Default)]
struct Decoder {
    last: Option<(Bytes, Name)>,
}

impl Decoder {
    /// Type, rank and far end.
    fn decode(&mut self, near: &VertexId, sort: &[u8]) -> Option<(&Name, i64, VertexId)> {
        if !self.last.as_ref().is_some_and(|(prefix, _)| sort.starts_with(prefix)) {
            let edge_type = layout::edge_of(near, sort).ok()?.edge_type;
            let side = if sort[0] == layout::OUT { Side::Out } else { Side::In };
            self.last = Some((layout::edges_prefix(side, Some(&edge_type)), edge_type));
        }
        let (prefix, edge_type) = self.last.as_ref()?;
        let mut rest = sort.get(prefix.len()..)?;
        let Column::Int(rank) = Column::take(&mut rest).ok()? else { return None };
        let far = match Column::take(&mut rest).ok()? {
            Column::Int(int) => VertexId::Int(int),
            Column::Text(text) => VertexId::Text(text),
        };
        rest.is_empty().then_some((edge_type, rank, far))
    }
}
