//! Functions of vertices, edges, paths and maps.

use std::sync::Arc;

use undb_graph_model::{EdgeId, Vertex, VertexId};

use super::{Flow, Function, Run, Type};
use crate::expr::{Item, Need};
use crate::value::{Value, edge_element_id, edge_number, vertex_element_id};

const ELEMENT: &[Type] = &[Type::Vertex, Type::Edge];
const WITH_PROPERTIES: &[Type] = &[Type::Vertex, Type::Edge, Type::Map];
const EDGE: &[Type] = &[Type::Edge];
const PATH: &[Type] = &[Type::Path];

pub static ALL: &[Function] = &[
    Function::new("id", &[ELEMENT], Type::Any, |_, of| match &of[0] {
        Value::Vertex(vertex) => Ok(Value::from_id(&vertex.id)),
        other => Ok(edge(other).map(edge_number).into()),
    }),
    Function::new("elementid", &[ELEMENT], Type::Text, |run, of| {
        let id: Value = match &of[0] {
            Value::Vertex(vertex) => vertex_element_id(&vertex.id).into(),
            other => edge(other).map(edge_element_id).into(),
        };
        run.meter.make(id.weight())?;
        Ok(id)
    }),
    Function::new("labels", &[&[Type::Vertex]], Type::List(Item::Text), labels),
    Function::new("type", &[EDGE], Type::Text, |_, of| {
        Ok(edge(&of[0]).map(|id| Value::Text(id.edge_type.clone())).into())
    }),
    Function::new("startnode", &[EDGE], Type::Vertex, |run, of| end(run, edge(&of[0]).map(|id| &id.from))),
    Function::new("endnode", &[EDGE], Type::Vertex, |run, of| end(run, edge(&of[0]).map(|id| &id.to))),
    Function::new("properties", &[WITH_PROPERTIES], Type::Map, |run, of| {
        Ok(Value::map(run.entries(&of[0])?)?)
    }),
    Function::new("keys", &[WITH_PROPERTIES], Type::List(Item::Text), |run, of| {
        Ok(Value::list(run.entries(&of[0])?.into_keys().map(Value::Text).collect())?)
    }),
    Function::new("nodes", &[PATH], Type::List(Item::Vertex), |run, of| match &of[0] {
        Value::Path(path) => run.list(path.vertices.iter().cloned().map(Value::Vertex).collect()),
        _ => Ok(Value::Null),
    }),
    Function::new("relationships", &[PATH], Type::List(Item::Edge), |run, of| match &of[0] {
        Value::Path(path) => run.list(path.edges.iter().cloned().map(Value::Edge).collect()),
        _ => Ok(Value::Null),
    }),
    Function::new("length", &[PATH], Type::Int, |_, of| match &of[0] {
        Value::Path(path) => Ok(Value::Int(path.edges.len() as i64)),
        _ => Ok(Value::Null),
    }),
];

fn labels(run: &mut Run, of: &[Value]) -> Flow<Value> {
    let Value::Vertex(vertex) = &of[0] else { return Ok(Value::Null) };
    let vertex = run.meter.host.vertex(vertex, Need::Labels)?;
    run.list(vertex.labels.iter().cloned().map(Value::Text).collect())
}

fn edge(value: &Value) -> Option<&EdgeId> {
    if let Value::Edge(edge) = value { Some(&edge.id) } else { None }
}

/// Its labels and properties are asked of the host when they are needed.
fn end(run: &mut Run, id: Option<&VertexId>) -> Flow<Value> {
    run.meter.make(size_of::<Vertex>())?;
    let bare = |id| Vertex { id, labels: Default::default(), properties: Default::default() };
    Ok(id.cloned().map(bare).map(Arc::new).map(Value::Vertex).into())
}
