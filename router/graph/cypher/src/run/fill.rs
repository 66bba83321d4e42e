//! Before a row leaves, the elements in it get their labels and properties.

use std::sync::Arc;

use undb_graph_model::Properties;

use super::context::{Context, Wants};
use super::elements::{Element, Elements, Table};
use crate::{Path, Result, Value};

pub async fn load(rows: &[Vec<Value>], cx: &mut Context<'_>) -> Result<()> {
    let mut wants = Wants::default();
    for value in rows.iter().flatten().filter(|value| value.has_elements()) {
        want(value, &cx.elements, &mut wants);
        cx.tick(value.weight() / 256).await?;
    }
    cx.fetch(wants).await
}

fn want(value: &Value, known: &Elements, wants: &mut Wants) {
    let all = &Properties::All;
    match value {
        _ if !value.has_elements() => {}
        Value::Vertex(vertex) => known.vertices.want(&vertex.id, all, &mut wants.vertices),
        Value::Edge(edge) => known.edges.want(&edge.id, all, &mut wants.edges),
        Value::Path(path) => {
            path.vertices.iter().for_each(|vertex| known.vertices.want(&vertex.id, all, &mut wants.vertices));
            path.edges.iter().for_each(|edge| known.edges.want(&edge.id, all, &mut wants.edges));
        }
        Value::List(items) => items.iter().for_each(|item| want(item, known, wants)),
        Value::Map(entries) => entries.values().for_each(|item| want(item, known, wants)),
        _ => {}
    }
}

pub fn filled(value: Value, known: &Elements) -> Result<Value> {
    fn now<T: Element>(element: &Arc<T>, table: &Table<T>) -> Arc<T> {
        table.get(element.id()).map_or(element, |known| &known.element).clone()
    }
    Ok(match &value {
        _ if !value.has_elements() => value,
        Value::Vertex(vertex) => Value::Vertex(now(vertex, &known.vertices)),
        Value::Edge(edge) => Value::Edge(now(edge, &known.edges)),
        Value::Path(path) => Value::Path(Arc::new(Path {
            vertices: path.vertices.iter().map(|vertex| now(vertex, &known.vertices)).collect(),
            edges: path.edges.iter().map(|edge| now(edge, &known.edges)).collect(),
        })),
        Value::List(items) => {
            Value::list(items.iter().map(|it| filled(it.clone(), known)).collect::<Result<_>>()?)?
        }
        Value::Map(entries) => {
            let entries = entries.iter().map(|(key, item)| Ok((key.clone(), filled(item.clone(), known)?)));
            Value::map(entries.collect::<Result<_>>()?)?
        }
        _ => value,
    })
}
