//! The records of a graph. Pure. Ids, types and ranks are columns of `undb-rows`, properties its fields, so a
//! store can decode them without knowing a graph.
//!
//! ```text
//! hash key            sort key                       value
//! v ID   (its home)   LABELS                         the labels        both are there, or neither
//!                     PROPERTIES                     the properties
//!                     OUT, and IN                    -                 the markers: it is spread, for ever
//! v ID, or p PART ID  OUT type rank to               the properties    an edge has both halves
//!                     IN  type rank from             the properties
//!                     CLAIM sort-key                 id of an intent   formats 1 and 2
//! l BUCKET label      ENTRY ID                       -                 entries.rs
//! x SLOT index        ENTRY digest ID                -
//! t SLOT              id of an intent                what it writes    intent.rs (formats 1 and 2)
//! g                   0, 1 number, 2, 3 index        catalog, spread vertices, last id, backfills: catalog.rs
//! g                   5, 6 number                    the lock of the whole graph, and the pieces of a staged commit
//! ```

pub(crate) mod catalog;
mod entries;
pub(crate) mod intent;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;
use undb_graph_model::{EdgeId, Error, Fields, Name, Result, Value, VertexId};
use undb_rows::{Column, decode_fields, encode_fields, push_int, push_text};
use undb_sdk::{Key, Span};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::damaged;

pub use catalog::{Index, IndexState};
pub(crate) use entries::{
    digest_spans, index_spans, is_ready_entry, is_value_entry, label_entry, label_turn_key, value_entry,
    value_group, value_group_of,
};
pub use entries::{entry_vertex, label_spans, value_spans};

pub const LABELS: u8 = 1;
pub const PROPERTIES: u8 = 2;
pub const OUT: u8 = 3;
pub const IN: u8 = 4;
pub const CLAIM: u8 = 5;
pub const ENTRY: u8 = 6;

/// The hash keys that a spread vertex has beside its home.
pub const PARTS: u8 = 64;

/// The first byte of every vertex's hash key, which no other hash key has.
pub(crate) const HOME: u8 = b'v';
const PART: u8 = b'p';

/// The half of an edge that lies with its source, or with its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    Out,
    In,
}

impl Side {
    pub fn kind(self) -> u8 {
        match self {
            Side::Out => OUT,
            Side::In => IN,
        }
    }
}

/// The hash key of a vertex.
pub fn home(id: &VertexId) -> Bytes {
    with_id(vec![HOME], id)
}

/// Where the edges of a spread vertex lie that it got after it was spread. Older ones stay at home.
pub fn parts(id: &VertexId) -> impl Iterator<Item = Bytes> + use<> {
    let id = id.clone();
    (0..PARTS).map(move |part| with_id(vec![PART, part], &id))
}

/// Whose home or part this is.
pub fn vertex_of(hash: &[u8]) -> Result<VertexId> {
    match hash {
        [HOME, id @ ..] | [PART, _, id @ ..] => whole_id(id),
        _ => Err(damaged("a hash key")),
    }
}

pub(crate) fn is_home(hash: &[u8]) -> bool {
    hash.first() == Some(&HOME)
}

pub(crate) fn is_part(hash: &[u8]) -> bool {
    hash.first() == Some(&PART)
}

pub fn labels_key(id: &VertexId) -> Key {
    Key::new(home(id), &[LABELS][..])
}

pub fn properties_key(id: &VertexId) -> Key {
    Key::new(home(id), &[PROPERTIES][..])
}

/// Sorts before all edges of its side.
pub fn marker_key(id: &VertexId, side: Side) -> Key {
    Key::new(home(id), vec![side.kind()])
}

/// How the sort keys of these edges begin.
pub fn edges_prefix(side: Side, edge_type: Option<&str>) -> Bytes {
    let mut sort = vec![side.kind()];
    if let Some(edge_type) = edge_type {
        push_text(&mut sort, edge_type);
    }
    sort.into()
}

/// The edges of both sides in a home or a part, and the markers.
pub(crate) fn edges_span(hash: Bytes) -> Span {
    Span::SortBetween(hash, Bytes::from_static(&[OUT]), Some(Bytes::from_static(&[IN + 1])))
}

/// Where a half of an edge lies while its vertex is not spread.
pub(crate) fn half_key(id: &EdgeId, side: Side) -> Key {
    let (end, other) = match side {
        Side::Out => (&id.from, &id.to),
        Side::In => (&id.to, &id.from),
    };
    let mut sort = Vec::with_capacity(id.edge_type.len() + 24);
    sort.push(side.kind());
    push_text(&mut sort, &id.edge_type);
    push_int(&mut sort, id.rank);
    Key::new(home(end), with_id(sort, other))
}

/// The other place of a [`half_key`].
pub(crate) fn in_part(half: &Key) -> Key {
    let part = (xxh3_64(&half.sort) % u64::from(PARTS)) as u8;
    Key::new([&[PART, part][..], &half.hash[1..]].concat(), half.sort.clone())
}

/// The edge of which `end` has a half with this sort key.
pub fn edge_of(end: &VertexId, sort: &[u8]) -> Result<EdgeId> {
    let unfit = || damaged("the key of an edge");
    let (&kind, mut rest) = sort.split_first().ok_or_else(unfit)?;
    let (Ok(Column::Text(edge_type)), Ok(Column::Int(rank))) =
        (Column::take(&mut rest), Column::take(&mut rest))
    else {
        return Err(unfit());
    };
    let other = whole_id(rest)?;
    match kind {
        OUT => Ok(EdgeId { from: end.clone(), edge_type, rank, to: other }),
        IN => Ok(EdgeId { from: other, edge_type, rank, to: end.clone() }),
        _ => Err(unfit()),
    }
}

pub(crate) fn encode_labels(labels: &BTreeSet<Name>) -> Result<Bytes> {
    encode_properties(&labels.iter().map(|label| (label.clone(), Value::Bool(true))).collect())
}

pub fn decode_labels(value: &[u8]) -> Result<BTreeSet<Name>> {
    Ok(decode_fields(value).map_err(|_| damaged("labels"))?.into_keys().collect())
}

pub(crate) fn encode_properties(properties: &Fields) -> Result<Bytes> {
    encode_fields(properties).map_err(|error| Error::Invalid(format!("properties cannot be stored: {error}")))
}

pub fn decode_properties(value: &[u8]) -> Result<Fields> {
    decode_fields(value).map_err(|_| damaged("properties"))
}

fn with_id(mut key: Vec<u8>, id: &VertexId) -> Bytes {
    match id {
        VertexId::Int(int) => push_int(&mut key, *int),
        VertexId::Text(text) => push_text(&mut key, text),
    }
    key.into()
}

fn whole_id(mut bytes: &[u8]) -> Result<VertexId> {
    match (Column::take(&mut bytes), bytes.is_empty()) {
        (Ok(Column::Int(int)), true) => Ok(VertexId::Int(int)),
        (Ok(Column::Text(text)), true) => Ok(VertexId::Text(text)),
        _ => Err(damaged("the id of a vertex")),
    }
}
