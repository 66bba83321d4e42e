//! Values written as the TCK writes them: `(:Person {name: 'Ann'})`.

use std::fmt::{Display, Formatter, Result, Write};

use undb_graph_model::{Edge, Fields, Name, Vertex};

use super::{Path, Value};

impl Display for Value {
    fn fmt(&self, out: &mut Formatter) -> Result {
        match self {
            Value::Null => out.write_str("null"),
            Value::Bool(truth) => write!(out, "{truth}"),
            Value::Int(number) => write!(out, "{number}"),
            Value::Float(number) => float(out, *number),
            Value::Text(text) => write!(out, "'{}'", text.replace('\\', "\\\\").replace('\'', "\\'")),
            Value::Bytes(bytes) => {
                out.write_str("0x")?;
                bytes.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
            }
            Value::Temporal(temporal) => write!(out, "{temporal}"),
            Value::List(items) => {
                out.write_char('[')?;
                for (place, item) in items.iter().enumerate() {
                    write!(out, "{}{item}", if place == 0 { "" } else { ", " })?;
                }
                out.write_char(']')
            }
            Value::Map(map) => entries(out, map.iter().map(|(key, value)| (key, value.clone()))),
            Value::Vertex(it) => vertex(out, it),
            Value::Edge(it) => edge(out, it),
            Value::Path(it) => path(out, it),
        }
    }
}

/// As Java does, since that is what users of `toString` know.
fn float(out: &mut Formatter, number: f64) -> Result {
    if number.is_infinite() {
        return out.write_str(if number > 0.0 { "Infinity" } else { "-Infinity" });
    }
    if number.is_nan() || number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return write!(out, "{number:?}");
    }
    let text = format!("{number:E}");
    out.write_str(&if text.contains('.') { text } else { text.replace('E', ".0E") })
}

fn entries<'a>(out: &mut Formatter, entries: impl Iterator<Item = (&'a Name, Value)>) -> Result {
    out.write_char('{')?;
    for (place, (key, value)) in entries.enumerate() {
        write!(out, "{}{key}: {value}", if place == 0 { "" } else { ", " })?;
    }
    out.write_char('}')
}

fn properties(out: &mut Formatter, gap: &str, fields: &Fields) -> Result {
    if fields.is_empty() {
        return Ok(());
    }
    out.write_str(gap)?;
    entries(out, fields.iter().map(|(key, value)| (key, Value::from_property(value).unwrap_or_default())))
}

fn vertex(out: &mut Formatter, vertex: &Vertex) -> Result {
    out.write_char('(')?;
    vertex.labels.iter().try_for_each(|label| write!(out, ":{label}"))?;
    properties(out, if vertex.labels.is_empty() { "" } else { " " }, &vertex.properties)?;
    out.write_char(')')
}

fn edge(out: &mut Formatter, edge: &Edge) -> Result {
    write!(out, "[:{}", edge.id.edge_type)?;
    properties(out, " ", &edge.properties)?;
    out.write_char(']')
}

fn path(out: &mut Formatter, path: &Path) -> Result {
    out.write_char('<')?;
    for (place, at) in path.vertices.iter().enumerate() {
        vertex(out, at)?;
        if let Some(onward) = path.edges.get(place) {
            let (before, after) = if onward.id.from == at.id { ("-", "->") } else { ("<-", "-") };
            out.write_str(before)?;
            edge(out, onward)?;
            out.write_str(after)?;
        }
    }
    out.write_char('>')
}
