//! Lookups: a page of entries, of an index if there is one and else of a label or of all vertices, and then their
//! vertices. An entry proves nothing; the stores judge the vertex's properties, and its labels are judged here.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use undb_graph_model::{
    Compare, Cursor, Error, Fields, Filter, Found, Lookup, Name, Result, Value, Vertex, VertexId,
    fields_bytes,
};
use undb_sdk::{Keys, Query, QueryRange, Span};

use super::Reader;
use super::cache::Cached;
use super::edges::id_bytes;
use super::generation::Topic;
use super::vertices::{VertexParts, plan_of};
use crate::{Index, IndexState, layout};

/// About 1,400 entries, as a query may want only a few; then about 11,000.
const PAGE_BYTES_FIRST: u64 = 512 << 10;
const PAGE_BYTES_LATER: u64 = 4 << 20;
/// The part of a page that one entry takes.
const ENTRY_PAGE_BYTES: u64 = 384;
/// The expected memory of a vertex, in addition to the properties that an earlier page has shown.
const VERTEX_BYTES: u64 = 1 << 10;
/// The vertices of one page should take at most this fraction of the remaining byte budget.
const BUDGET_DIVISOR: u64 = 8;

/// Where a lookup is.
struct Place {
    /// A lookup stays with the entries that it began with.
    index: Option<u32>,
    /// The spans that are not read to their end, by their number. `None`: none is begun.
    left: Option<Left>,
}

/// The spans that are not read to their end, each with its number and where it continues.
type Left = Vec<(usize, Bytes)>;

/// One page of entries.
struct Entries {
    ids: Vec<VertexId>,
    left: Left,
}

/// A page that was read before it was asked for.
pub(super) struct ReadAhead {
    spans: Vec<Span>,
    from: Left,
    entries: Entries,
}

impl Reader {
    pub(super) async fn find_page(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        let dropped =
            || Error::Unavailable("an index was dropped while the query used it; run it again".into());
        if let Some(cursor) = from {
            let place = Place::decode(&cursor).ok_or_else(not_ours)?;
            return self.page_at(lookup, place).await?.ok_or_else(dropped);
        }
        let begin = |index| Place { index, left: None };
        if self.has_index(lookup).await?
            && let Some(found) = self.page_at(lookup, begin(self.index_for(lookup))).await?
        {
            return Ok(found);
        }
        self.page_at(lookup, begin(self.index_for(lookup))).await?.ok_or_else(dropped)
    }

    /// Only a no is worth a request: a wrong yes shows when the index is used.
    pub(super) async fn has_index(&self, lookup: &Lookup) -> Result<bool> {
        if !lookup.labels.is_empty() && !lookup.equal.is_empty() && self.index_for(lookup).is_none() {
            self.learn_indexes().await?;
        }
        Ok(self.index_for(lookup).is_some())
    }

    /// `None`: its index is ready no more.
    async fn page_at(&self, lookup: &Lookup, place: Place) -> Result<Option<Found>> {
        let Some((spans, index)) = self.spans(lookup, place.index) else { return Ok(None) };
        if let Some(run) = self.run.as_ref().filter(|_| index.is_none()) {
            run.expect_long();
        }
        let is_first = place.left.is_none();
        let Entries { ids, left } = match (place.left, &index) {
            (Some(from), _) => self.later_entries(&spans, from).await?,
            (None, Some(index)) => self.first_entries(&spans, lookup, index).await?,
            (None, None) => self.read_entries(&spans, None).await?,
        };
        // A query that wants a second page will probably want all of them.
        let ahead = async {
            if !is_first && !left.is_empty() {
                let entries = self.read_entries(&spans, Some(left.clone())).await?;
                *self.read_ahead.lock() = Some(ReadAhead { spans, from: left.clone(), entries });
            }
            Ok(())
        };
        // A drop removes entries, so the index must be ready *after* they were read. Its id does not tell: a table that
        // is made anew gives the same ids to other indexes.
        let check = async {
            let Some(index) = &index else { return Ok::<_, Error>(true) };
            Ok(self.learn_indexes().await?.contains(index))
        };
        let (is_ready, vertices, ()) =
            futures::future::try_join3(check, self.matches(lookup, &ids), ahead).await?;
        let vertices: Vec<Vertex> = vertices.into_iter().flatten().collect();
        let bytes: usize = vertices.iter().map(|vertex| fields_bytes(&vertex.properties)).sum();
        self.bytes_per_entry.store((bytes / ids.len().max(1)) as u64, Relaxed);
        let next = if left.is_empty() {
            None
        } else {
            Some(Place { index: place.index, left: Some(left) }.encode())
        };
        Ok(is_ready.then_some(Found { vertices, next }))
    }

    /// In the order of `ids`; `None` for a vertex that the lookup does not find.
    pub(crate) async fn matches(&self, lookup: &Lookup, ids: &[VertexId]) -> Result<Vec<Option<Vertex>>> {
        let parts =
            VertexParts { has_labels: true, properties: &lookup.properties, filter: filter_of(lookup) };
        let vertices = self.cached_vertices(ids, parts).await?.whole()?;
        let has_labels = |vertex: &Vertex| lookup.labels.iter().all(|label| vertex.labels.contains(label));
        Ok(vertices.into_iter().map(|vertex| vertex.filter(has_labels)).collect())
    }

    /// Only the entries of a value that fit one page are cached.
    async fn first_entries(&self, spans: &[Span], lookup: &Lookup, index: &Index) -> Result<Entries> {
        let group = layout::value_group_of(index, value_for(lookup, index).ok_or_else(not_ours)?);
        let Some(cache) = self.cached_answers(&("entries", &group)).await? else {
            return self.read_entries(spans, None).await;
        };
        if let Some((Cached::Ids(ids), _)) = cache.get(Topic::Entries(&group)) {
            self.count_lookups(1, 0);
            return Ok(Entries { ids: ids.to_vec(), left: Left::new() });
        }
        self.count_lookups(0, 1);
        let entries = self.read_entries(spans, None).await?;
        if entries.left.is_empty() && self.may_cache() {
            let bytes = entries.ids.iter().map(id_bytes).sum();
            cache.add(Topic::Entries(&group), Cached::Ids(entries.ids[..].into()), bytes);
        }
        Ok(entries)
    }

    async fn later_entries(&self, spans: &[Span], from: Left) -> Result<Entries> {
        let ahead = self.read_ahead.lock().take_if(|ahead| ahead.from == from && ahead.spans == spans);
        match ahead {
            Some(ahead) => Ok(ahead.entries),
            None => self.read_entries(spans, Some(from)).await,
        }
    }

    async fn read_entries(&self, spans: &[Span], left: Option<Left>) -> Result<Entries> {
        let wanted = if left.is_none() { PAGE_BYTES_FIRST } else { PAGE_BYTES_LATER };
        let vertex_bytes = VERTEX_BYTES + self.bytes_per_entry.load(Relaxed);
        let entries_max = self.meter.bytes_left() / BUDGET_DIVISOR / vertex_bytes;
        let page = self.meter.page(wanted.min(entries_max * ENTRY_PAGE_BYTES))?;
        let asked: Vec<(usize, Option<Bytes>)> = match left {
            Some(left) => left.into_iter().map(|(span, next)| (span, Some(next))).collect(),
            None => (0..spans.len()).map(|span| (span, None)).collect(),
        };
        let mut query = Query { plans: vec![plan_of(layout::ENTRY)], ..Query::default() };
        for (span, resume) in &asked {
            let keys = Keys::Span(spans.get(*span).ok_or_else(not_ours)?.clone());
            query.ranges.push(QueryRange { resume: resume.clone(), ..QueryRange::new(0, keys) });
        }
        let answer = self.ask(&mut query, &page).await?;
        let (mut ids, mut left) = (Vec::new(), Vec::new());
        for ((span, _), rows) in asked.into_iter().zip(answer.ranges) {
            for row in &rows.rows {
                ids.push(layout::entry_vertex(&row.key)?);
            }
            left.extend(rows.next.map(|next| (span, next)));
        }
        Ok(Entries { ids, left })
    }

    /// With the index that they are of, which was ready when it was last seen.
    fn spans(&self, lookup: &Lookup, index: Option<u32>) -> Option<(Vec<Span>, Option<Index>)> {
        let Some(id) = index else {
            return Some((layout::label_spans(lookup.labels.first().map(|label| &**label)), None));
        };
        let index = self.find_index(|index| index.id == id)?;
        Some((layout::value_spans(&index, value_for(lookup, &index)?), Some(index)))
    }

    fn index_for(&self, lookup: &Lookup) -> Option<u32> {
        self.find_index(|index| value_for(lookup, index).is_some()).map(|index| index.id)
    }

    /// Searches the indexes of the snapshot if they are known, and otherwise those that the process last saw.
    fn find_index(&self, is_wanted: impl Fn(&Index) -> bool) -> Option<Index> {
        let find = |indexes: &[Index]| indexes.iter().find(|&index| is_wanted(index)).cloned();
        match self.run.as_ref().and_then(|run| run.known_indexes()) {
            Some(indexes) => find(indexes),
            None => find(self.graph.shared.indexes.lock().as_slice()),
        }
    }

    async fn learn_indexes(&self) -> Result<Vec<Index>> {
        if let Some(run) = &self.run {
            return self.in_time(run.indexes()).await;
        }
        self.meter.count(|statistics| statistics.requests += 1);
        let indexes = self.in_time(self.graph.indexes()).await?;
        self.graph.shared.indexes.lock().clone_from(&indexes);
        Ok(indexes)
    }
}

/// The spans whose entries name every vertex that the lookup finds, as long as the catalog has these indexes.
pub(crate) fn entry_spans(lookup: &Lookup, indexes: &[Index]) -> Vec<Span> {
    let by_value =
        indexes.iter().find_map(|index| Some(layout::value_spans(index, value_for(lookup, index)?)));
    by_value.unwrap_or_else(|| layout::label_spans(lookup.labels.first().map(|label| &**label)))
}

/// Returns true if one of the indexes spares the lookup a scan.
pub(crate) fn is_served_by(lookup: &Lookup, indexes: &[Index]) -> bool {
    indexes.iter().any(|index| value_for(lookup, index).is_some())
}

/// The value by which `index` serves `lookup`, if it does.
fn value_for<'a>(lookup: &'a Lookup, index: &Index) -> Option<&'a Value> {
    let serves = index.state == IndexState::Ready && lookup.labels.contains(&index.label);
    lookup.equal.iter().find(|(name, _)| serves && *name == index.property).map(|(_, value)| value)
}

pub(super) fn filter_of(lookup: &Lookup) -> Option<Filter> {
    let equal =
        lookup.equal.iter().map(|(name, value)| Filter::Compare(name.clone(), Compare::Equal, value.clone()));
    let mut parts: Vec<Filter> = equal.chain(lookup.filter.clone()).collect();
    if parts.len() > 1 { Some(Filter::All(parts)) } else { parts.pop() }
}

fn not_ours() -> Error {
    Error::Invalid("this cursor belongs to a different lookup; start again without a cursor".into())
}

impl Place {
    /// As fields: one for the index, and one for each span, named by its number.
    fn encode(self) -> Cursor {
        let index = self.index.map(|id| (Name::from("index"), Value::Int(id.into())));
        let left =
            self.left.into_iter().flatten().map(|(span, next)| (span.to_string().into(), Value::Bytes(next)));
        let fields: Fields = left.chain(index).collect();
        undb_rows::encode_fields(&fields).expect("some dozens of keys, and no lists").to_vec()
    }

    fn decode(cursor: &[u8]) -> Option<Self> {
        let (mut index, mut left) = (None, Vec::new());
        for (name, value) in undb_rows::decode_fields(cursor).ok()? {
            match value {
                Value::Int(id) => index = Some(u32::try_from(id).ok()?),
                Value::Bytes(next) => left.push((name.parse().ok()?, next)),
                _ => return None,
            }
        }
        Some(Self { index, left: Some(left) })
    }
}
