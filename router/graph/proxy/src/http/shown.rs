//! Answers as JSON, written straight into a buffer that is accounted for.

use super::asked::{BYTES, TEMPORAL_TEXT, TEMPORAL_TYPE};
use crate::error::{Code, Failure, Result};
use crate::room::Buffer;
use base64::Engine;
use bytes::Bytes;
use serde::ser::{Error, SerializeMap};
use serde::{Serialize, Serializer};
use std::sync::Arc;
use undb_cypher::Value;
use undb_graph::Statistics;
use undb_graph_model::{Edge, Fields, Limit, Path, Vertex, VertexId};

/// A thing of a graph as clients see it.
pub struct Shown<'a, T>(pub &'a T);

/// One more field of the answer; the first opens it.
pub fn field(name: &str, value: &impl Serialize, out: &mut Buffer) -> Result<()> {
    struct Writer<'a>(&'a mut Buffer, Option<Failure>);
    impl std::io::Write for Writer<'_> {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.bytes.extend_from_slice(bytes);
            self.1 = self.0.account().err();
            if self.1.is_none() { Ok(bytes.len()) } else { Err(std::io::ErrorKind::OutOfMemory.into()) }
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let before = if out.bytes.is_empty() { '{' } else { ',' };
    out.bytes.extend_from_slice(format!("{before}\"{name}\":").as_bytes());
    let mut writer = Writer(out, None);
    let written = serde_json::to_writer(&mut writer, value);
    written.map_err(|error| writer.1.unwrap_or_else(|| Code::INTERNAL.says(error)))
}

pub fn begin_with_rows(rows: &[Vec<Value>], out: &mut Buffer) -> Result<()> {
    field("rows", &rows.iter().map(Shown).collect::<Vec<_>>(), out)
}

pub fn end(partial: Option<Limit>, statistics: Statistics, mut out: Buffer) -> Result<Bytes> {
    field("partial", &partial.map(|limit| limit.to_string()), &mut out)?;
    field("statistics", &statistics, &mut out)?;
    out.bytes.extend_from_slice(b"}\n");
    Ok(out.finish())
}

/// What `Shown` can show. A trait of its own, since the compiler would look for `Shown<Vec<Vec<...>>>` without end.
pub trait Show {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;
}

impl<T: Show> Serialize for Shown<'_, T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.show(to)
    }
}

impl<T: Show> Show for Vec<T> {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(Shown))
    }
}

impl<T: Show> Show for Option<T> {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(Shown).serialize(to)
    }
}

impl<T: Show> Show for Arc<T> {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        T::show(self, to)
    }
}

impl Show for VertexId {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Value::from_id(self).show(to)
    }
}

impl Show for Fields {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        for (name, value) in self {
            map.serialize_entry(name, &Shown(&Value::from_property(value).map_err(S::Error::custom)?))?;
        }
        map.end()
    }
}

impl Show for Vertex {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("id", &Shown(&self.id))?;
        map.serialize_entry("labels", &self.labels)?;
        map.serialize_entry("properties", &Shown(&self.properties))?;
        map.end()
    }
}

impl Show for Edge {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        map.serialize_entry("from", &Shown(&self.id.from))?;
        map.serialize_entry("type", &self.id.edge_type)?;
        map.serialize_entry("rank", &self.id.rank)?;
        map.serialize_entry("to", &Shown(&self.id.to))?;
        map.serialize_entry("properties", &Shown(&self.properties))?;
        map.end()
    }
}

fn path<S: Serializer>(vertices: &impl Show, edges: &impl Show, to: S) -> Result<S::Ok, S::Error> {
    let mut map = to.serialize_map(None)?;
    map.serialize_entry("vertices", &Shown(vertices))?;
    map.serialize_entry("edges", &Shown(edges))?;
    map.end()
}

impl Show for Path {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        path(&self.vertices, &self.edges, to)
    }
}

impl Show for Value {
    fn show<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Null => to.serialize_unit(),
            Value::Bool(truth) => to.serialize_bool(*truth),
            Value::Int(int) => to.serialize_i64(*int),
            Value::Float(float) if float.is_finite() => to.serialize_f64(*float),
            // JSON has no such numbers.
            Value::Float(float) => to.serialize_str(&float.to_string().replace("inf", "Infinity")),
            Value::Text(text) => to.serialize_str(text),
            Value::Bytes(bytes) => {
                to.collect_map([(BYTES, base64::engine::general_purpose::STANDARD.encode(bytes))])
            }
            Value::Temporal(it) => {
                to.collect_map([(TEMPORAL_TYPE, it.kind().to_string()), (TEMPORAL_TEXT, it.to_string())])
            }
            Value::List(items) => to.collect_seq(items.iter().map(Shown)),
            Value::Map(entries) => to.collect_map(entries.iter().map(|(name, value)| (name, Shown(value)))),
            Value::Vertex(vertex) => vertex.show(to),
            Value::Edge(edge) => edge.show(to),
            Value::Path(found) => path(&found.vertices, &found.edges, to),
        }
    }
}
