//! The limits of a commit. Pure. They lie within those of a store, so that none refuses a part of what is committed.

use std::collections::BTreeSet;

use bytes::Bytes;
use undb_graph_model::{
    Changes, Edge, EdgeChange, EdgeId, Error, Fields, Name, ReadSet, Result, Vertex, VertexChange, VertexId,
};

use crate::layout;
use crate::layout::intent::Intent;

/// Most vertices and edges that one commit changes.
pub const CHANGES_LEN_MAX: usize = 50_000;
const INTENT_BYTES_MAX: usize = undb_types::VALUE_BYTES_MAX - (1 << 20);
const PROPERTIES_BYTES_MAX: usize = undb_types::BATCH_BYTES_MAX / 2;
/// Of ids, labels and types: they are parts of keys.
const NAME_BYTES_MAX: usize = 1024;
const LABELS_LEN_MAX: usize = 64;
/// About what a key takes beside its texts.
const KEY_BYTES: usize = 32;

/// Why no commit would take this vertex.
pub fn check_vertex(vertex: &Vertex) -> Result<()> {
    id(&vertex.id)?;
    labels(&vertex.labels)?;
    properties(&vertex.properties).map(drop)
}

/// Why no commit would take this edge.
pub fn check_edge(edge: &Edge) -> Result<()> {
    edge_id(&edge.id)?;
    properties(&edge.properties).map(drop)
}

pub(super) fn changes(changes: &Changes) -> Result<()> {
    // A request that fits the limit must not exceed it through the empty vertices that are created for its edges.
    let is_empty = |change: &VertexChange| matches!(change, VertexChange::Put { labels, properties, is_new: false } if labels.is_empty() && properties.is_empty());
    let empty = changes.vertices.values().filter(|change| is_empty(change)).count();
    let len = changes.vertices.len() - empty.min(2 * changes.edges.len()) + changes.edges.len();
    if len > CHANGES_LEN_MAX {
        return Err(Error::Invalid(format!(
            "the transaction changes {len} vertices and edges, but the limit is {CHANGES_LEN_MAX}; split it \
             into several transactions"
        )));
    }
    let vertices = changes.vertices.iter().map(|(id, change)| vertex(id, change));
    let edges = changes.edges.iter().map(|(id, change)| edge(id, change));
    intent_bytes(vertices.chain(edges).sum::<Result<usize>>()?)
}

pub(super) fn reads(reads: &ReadSet) -> Result<()> {
    if reads.is_too_large {
        return Err(Error::Invalid(format!(
            "the transaction read too much to be checked for conflicts: its read set exceeds {} MiB; nothing \
             was written: split it into several transactions",
            ReadSet::BYTES_MAX >> 20
        )));
    }
    Ok(())
}

/// About the bytes that it writes.
pub(super) fn vertex(vertex: &VertexId, change: &VertexChange) -> Result<usize> {
    let (names, fields): (BTreeSet<Name>, usize) = match change {
        VertexChange::Put { labels: names, properties: fields, .. } => {
            (names.iter().cloned().collect(), properties(fields)?.len())
        }
        VertexChange::Update { labels: names, properties: fields } => {
            let added = names.iter().filter(|(_, is_added)| **is_added).map(|(name, _)| name.clone());
            (added.collect(), properties(fields)?.len())
        }
        VertexChange::Delete => (BTreeSet::new(), 0),
    };
    Ok((KEY_BYTES + id(vertex)?) * (1 + names.len()) + labels(&names)?.len() + fields)
}

/// About the bytes that it writes.
pub(super) fn edge(id: &EdgeId, change: &EdgeChange) -> Result<usize> {
    let fields = match change {
        EdgeChange::Put { properties: fields, .. } | EdgeChange::Update { properties: fields } => {
            properties(fields)?.len()
        }
        EdgeChange::Delete => 0,
    };
    Ok(2 * (KEY_BYTES + edge_id(id)? + fields))
}

pub(super) fn properties(fields: &Fields) -> Result<Bytes> {
    let value = layout::encode_properties(fields)?;
    if value.len() > PROPERTIES_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "the properties of a vertex or an edge would take {} bytes, but the limit is \
             {PROPERTIES_BYTES_MAX}; keep large values elsewhere",
            value.len()
        )));
    }
    Ok(value)
}

pub(super) fn labels(labels: &BTreeSet<Name>) -> Result<Bytes> {
    if labels.len() > LABELS_LEN_MAX {
        return Err(Error::Invalid(format!(
            "a vertex would have {} labels, but the limit is {LABELS_LEN_MAX}; turn some of them into \
             properties",
            labels.len()
        )));
    }
    for label in labels {
        name("a label", label)?;
    }
    layout::encode_labels(labels)
}

pub(super) fn intent(intent: &Intent) -> Result<Bytes> {
    let value = intent.encode();
    intent_bytes(value.len())?;
    Ok(value)
}

pub(super) fn intent_bytes(bytes: usize) -> Result<()> {
    if bytes > INTENT_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "the transaction writes {bytes} bytes or more, but the limit is {INTENT_BYTES_MAX} (an edge \
             counts twice, and an update counts the whole element); split it into several transactions"
        )));
    }
    Ok(())
}

pub(super) fn name(what: &str, text: &str) -> Result<usize> {
    if text.len() > NAME_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "{what} has {} bytes, but the limit is {NAME_BYTES_MAX}; choose a shorter one",
            text.len()
        )));
    }
    Ok(text.len())
}

fn id(id: &VertexId) -> Result<usize> {
    match id {
        VertexId::Int(_) => Ok(0),
        VertexId::Text(text) => name("the id of a vertex", text),
    }
}

fn edge_id(edge: &EdgeId) -> Result<usize> {
    Ok(id(&edge.from)? + id(&edge.to)? + name("the type of an edge", &edge.edge_type)?)
}
