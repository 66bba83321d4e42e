//! Values between Cypher and PackStream. Rows are written as they are, not by way of boltr's values, each of which has
//! 170 bytes.

use super::temporal;
use crate::error::{Code, Result};
use crate::room::Buffer;
use boltr::BoltValue;
use boltr::message::sig;
use boltr::packstream::encode::{
    encode_bool, encode_bytes, encode_float, encode_int, encode_null, encode_string, encode_struct_header,
};
use boltr::types::{BoltDict, tag};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use undb_cypher::{Parameters, Path, Value, edge_element_id, edge_number, vertex_element_id};
use undb_graph_model::{Edge, Fields, Vertex, VertexId};

/// The markers of a short list and of a short map, and those of the ones whose length has a byte.
const LIST: (u8, u8) = (0x90, 0xD4);
const MAP: (u8, u8) = (0xA0, 0xD8);

pub fn parameters(given: BoltDict) -> Result<Parameters> {
    given.into_iter().map(|(name, value)| Ok((name.into(), parameter(value)?))).collect()
}

/// As deep as the decoder allows.
fn parameter(value: BoltValue) -> Result<Value> {
    Ok(match value {
        BoltValue::Null => Value::Null,
        BoltValue::Boolean(truth) => Value::Bool(truth),
        BoltValue::Integer(int) => Value::Int(int),
        BoltValue::Float(float) => Value::Float(float),
        BoltValue::String(text) => Value::Text(text.into()),
        BoltValue::Bytes(bytes) => Value::Bytes(bytes.into()),
        BoltValue::List(items) => Value::list(items.into_iter().map(parameter).collect::<Result<_>>()?)?,
        BoltValue::Dict(entries) => Value::map(parameters(entries)?)?,
        other => {
            let refusal =
                "point and graph element parameters are not supported; send numbers or an element ID";
            let temporal = temporal::read(&other).ok_or_else(|| Code::ARGUMENT.says(refusal))?;
            Value::temporal(
                temporal.map_err(|error| Code::ARGUMENT.says(format!("a parameter is invalid: {error}")))?,
            )
        }
    })
}

/// RECORD messages, each behind its length.
pub fn render(rows: &[Vec<Value>], out: &mut Buffer) -> Result<()> {
    for row in rows {
        let at = out.bytes.len();
        out.bytes.put_u64(0);
        encode_struct_header(&mut out.bytes, sig::RECORD, 1);
        list(row, out)?;
        let len = (out.bytes.len() - at - 8) as u64;
        out.bytes[at..at + 8].copy_from_slice(&len.to_be_bytes());
    }
    Ok(())
}

/// Takes the first of those that `render` wrote.
pub fn next_record(records: &mut Bytes) -> Option<Bytes> {
    let len = records.try_get_u64().ok()?;
    Some(records.split_to(len as usize))
}

fn header((short, long): (u8, u8), len: usize, out: &mut BytesMut) {
    match len {
        0..16 => out.put_u8(short | len as u8),
        16..256 => out.put_slice(&[long, len as u8]),
        256..65_536 => {
            out.put_u8(long + 1);
            out.put_u16(len as u16);
        }
        _ => {
            out.put_u8(long + 2);
            out.put_u32(len as u32);
        }
    }
}

fn list(items: &[Value], out: &mut Buffer) -> Result<()> {
    header(LIST, items.len(), &mut out.bytes);
    items.iter().try_for_each(|item| write(item, out))
}

fn write(value: &Value, out: &mut Buffer) -> Result<()> {
    match value {
        Value::Null => encode_null(&mut out.bytes),
        Value::Bool(truth) => encode_bool(&mut out.bytes, *truth),
        Value::Int(int) => encode_int(&mut out.bytes, *int),
        Value::Float(float) => encode_float(&mut out.bytes, *float),
        Value::Text(text) => encode_string(&mut out.bytes, text),
        Value::Bytes(bytes) => encode_bytes(&mut out.bytes, bytes),
        Value::Temporal(value) => temporal::write(value, &mut out.bytes),
        Value::List(items) => list(items, out)?,
        Value::Map(entries) => {
            header(MAP, entries.len(), &mut out.bytes);
            for (name, value) in entries.iter() {
                encode_string(&mut out.bytes, name);
                write(value, out)?;
            }
        }
        Value::Vertex(vertex) => node(vertex, out)?,
        Value::Edge(edge) => relationship(edge, out)?,
        Value::Path(found) => path(found, out)?,
    }
    out.account()
}

fn properties(fields: &Fields, out: &mut Buffer) -> Result<()> {
    header(MAP, fields.len(), &mut out.bytes);
    for (name, value) in fields {
        encode_string(&mut out.bytes, name);
        write(&Value::from_property(value)?, out)?;
    }
    Ok(())
}

/// Bolt wants a number beside the element id, which is what drivers go by.
fn number(id: &VertexId) -> i64 {
    match id {
        VertexId::Int(int) => *int,
        VertexId::Text(text) => -1 - (xxhash_rust::xxh3::xxh3_64(text.as_bytes()) >> 11) as i64,
    }
}

fn node(vertex: &Vertex, out: &mut Buffer) -> Result<()> {
    encode_struct_header(&mut out.bytes, tag::NODE, 4);
    encode_int(&mut out.bytes, number(&vertex.id));
    header(LIST, vertex.labels.len(), &mut out.bytes);
    vertex.labels.iter().for_each(|label| encode_string(&mut out.bytes, label));
    properties(&vertex.properties, out)?;
    encode_string(&mut out.bytes, &vertex_element_id(&vertex.id));
    out.account()
}

fn relationship(edge: &Edge, out: &mut Buffer) -> Result<()> {
    let id = &edge.id;
    encode_struct_header(&mut out.bytes, tag::RELATIONSHIP, 8);
    [edge_number(id), number(&id.from), number(&id.to)]
        .into_iter()
        .for_each(|int| encode_int(&mut out.bytes, int));
    without_ends(edge, out)?;
    [&id.from, &id.to].into_iter().for_each(|end| encode_string(&mut out.bytes, &vertex_element_id(end)));
    Ok(())
}

fn without_ends(edge: &Edge, out: &mut Buffer) -> Result<()> {
    encode_string(&mut out.bytes, &edge.id.edge_type);
    properties(&edge.properties, out)?;
    encode_string(&mut out.bytes, &edge_element_id(&edge.id));
    out.account()
}

fn path(path: &Path, out: &mut Buffer) -> Result<()> {
    encode_struct_header(&mut out.bytes, tag::PATH, 3);
    header(LIST, path.vertices.len(), &mut out.bytes);
    path.vertices.iter().try_for_each(|vertex| node(vertex, out))?;
    header(LIST, path.edges.len(), &mut out.bytes);
    for edge in &path.edges {
        encode_struct_header(&mut out.bytes, tag::UNBOUND_RELATIONSHIP, 4);
        encode_int(&mut out.bytes, edge_number(&edge.id));
        without_ends(edge, out)?;
    }
    // For each step its edge, from 1 and negative against its direction, and the vertex behind it, from 0.
    header(LIST, 2 * path.edges.len(), &mut out.bytes);
    for (step, (edge, before)) in (1..).zip(path.edges.iter().zip(&path.vertices)) {
        encode_int(&mut out.bytes, if edge.id.from == before.id { step } else { -step });
        encode_int(&mut out.bytes, step);
    }
    Ok(())
}
