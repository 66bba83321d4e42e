//! Rows, and what they weigh.

use std::sync::Arc;

use undb_graph_model::{Edge, EdgeId, Vertex, VertexId};

use crate::expr::Slot;
use crate::plan::PathOf;
use crate::value::VALUE_BYTES;
use crate::{Error, Path, Result, Value};

/// A slot beyond its end is null.
pub type Row = Vec<Value>;

/// The most rows that go from stage to stage at once, and so into one call.
pub const BATCH_ROWS: usize = 2048;
/// An element without its properties, or its entry in a map.
pub const ELEMENT_BYTES: usize = 128;

pub fn get(row: &[Value], slot: Slot) -> &Value {
    row.get(slot).unwrap_or(&Value::Null)
}

pub fn set(row: &mut Row, slot: Slot, value: Value) {
    if row.len() <= slot {
        row.reserve_exact(slot + 1 - row.len());
        row.resize(slot + 1, Value::Null);
    }
    row[slot] = value;
}

/// A copy with more values.
pub fn with(row: &[Value], slots: &[Slot], values: &[Value]) -> Row {
    let mut copy = Vec::with_capacity(width_with(row, slots));
    copy.extend_from_slice(row);
    extended(copy, slots, values)
}

/// Returns the row with more values.
pub fn extended(mut row: Row, slots: &[Slot], values: &[Value]) -> Row {
    let width = width_with(&row, slots);
    row.reserve_exact(width - row.len());
    row.resize_with(width, || Value::Null);
    slots.iter().zip(values).for_each(|(slot, value)| row[*slot] = value.clone());
    row
}

fn width_with(row: &[Value], slots: &[Slot]) -> usize {
    slots.iter().fold(row.len(), |width, slot| width.max(slot + 1))
}

pub fn values(row: &[Value], slots: &[Slot]) -> Vec<Value> {
    slots.iter().map(|slot| get(row, *slot).clone()).collect()
}

pub fn tagged(mut rows: Vec<Row>, tag: Slot) -> Vec<Row> {
    rows.iter_mut().zip(0..).for_each(|(row, number)| set(row, tag, Value::Int(number)));
    rows
}

pub fn tag(row: &[Value], tag: Slot) -> usize {
    match get(row, tag) {
        Value::Int(number) => *number as usize,
        other => unreachable!("the tag of a row is {other}"),
    }
}

pub fn vertex(id: VertexId) -> Arc<Vertex> {
    Arc::new(Vertex { id, labels: Default::default(), properties: Default::default() })
}

/// `None`: null, which matches nothing.
pub fn vertex_id(row: &[Value], slot: Slot) -> Result<Option<&VertexId>> {
    match get(row, slot) {
        Value::Vertex(vertex) => Ok(Some(&vertex.id)),
        Value::Null => Ok(None),
        other => Err(Error::wrong_type(format!("a pattern needs a node, not {}", other.type_name()))),
    }
}

/// Of a relationship of a pattern, whether it is of variable length or not.
fn edges(value: &Value) -> impl Iterator<Item = &Arc<Edge>> {
    let items = if let Value::List(items) = value { &items[..] } else { std::slice::from_ref(value) };
    items.iter().filter_map(|item| if let Value::Edge(edge) = item { Some(edge) } else { None })
}

pub fn has_edge(row: &[Value], slots: &[Slot], id: &EdgeId) -> bool {
    slots.iter().any(|slot| edges(get(row, *slot)).any(|edge| edge.id == *id))
}

/// Gives the bytes that it has made.
pub fn add_path(row: &mut Row, of: &PathOf) -> usize {
    let Value::Vertex(start) = get(row, of.start) else { return 0 };
    let edges: Vec<_> = of.edges.iter().flat_map(|slot| edges(get(row, *slot))).cloned().collect();
    let mut vertices = vec![start.clone()];
    for (at, edge) in edges.iter().enumerate() {
        vertices.push(vertex(edge.id.other(&vertices[at].id).clone()));
    }
    let bytes = vertices.len() * ELEMENT_BYTES;
    set(row, of.slot, Value::Path(Arc::new(Path { vertices, edges })));
    bytes
}

pub fn weight(values: &[Value]) -> usize {
    size_of::<Row>() + values.iter().map(Value::weight).sum::<usize>()
}

/// Returns true if two large values are the same in memory.
pub fn is_shared(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Text(one), Value::Text(other)) => Arc::ptr_eq(one, other),
        (Value::Bytes(one), Value::Bytes(other)) => std::ptr::eq(&one[..], &other[..]),
        (Value::List(one), Value::List(other)) => std::ptr::eq(&one[..], &other[..]),
        (Value::Map(one), Value::Map(other)) => std::ptr::eq(&**one, &**other),
        (Value::Path(one), Value::Path(other)) => Arc::ptr_eq(one, other),
        _ => false,
    }
}

/// What a row adds to the one before it. Rows that stem from one row are neighbours, and share its values.
pub fn added_bytes(row: &[Value], before: Option<&Row>) -> usize {
    let added = |(slot, value): (Slot, &Value)| match (value, before.and_then(|before| before.get(slot))) {
        (_, Some(other)) if is_shared(value, other) => VALUE_BYTES,
        (Value::Vertex(_) | Value::Edge(_), _) => VALUE_BYTES,
        _ => value.weight(),
    };
    size_of::<Row>() + row.iter().enumerate().map(added).sum::<usize>()
}
