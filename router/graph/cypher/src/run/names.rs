//! The labels, types or keys of properties that are in use, for `db.labels` and its like.

use std::collections::BTreeSet;

use undb_graph_model::{Graph, Lookup, Name, Properties, Step};

use super::charge::released_after;
use super::context::Context;
use super::row::ELEMENT_BYTES;
use crate::procedure::Names;
use crate::{Result, Value};

/// Sorted, each once.
pub async fn read(names: Names, cx: &mut Context<'_>) -> Result<Vec<Value>> {
    let properties = if names == Names::Keys { Properties::All } else { Properties::None };
    let step = Step { properties: properties.clone(), ..Step::default() };
    let lookup = Lookup { properties, ..Lookup::default() };
    let (mut found, mut cursor) = (BTreeSet::<Name>::new(), None);
    loop {
        let (graph, before, from) = (cx.graph, found.len(), cursor.take());
        let reads = async {
            let page = graph.find(&lookup, from).await?;
            let ids: Vec<_> = page.vertices.iter().map(|vertex| vertex.id.clone()).collect();
            let needs_edges = names != Names::Labels && !ids.is_empty();
            let edges = if needs_edges { graph.edges(&ids, &step).await? } else { Vec::new() };
            Ok::<_, crate::Error>((page, edges))
        };
        let (page, edges) = released_after(&graph, reads).await?;
        let (vertices, edges) = (page.vertices.iter(), edges.iter().flatten());
        match names {
            Names::Labels => found.extend(vertices.flat_map(|vertex| &vertex.labels).cloned()),
            Names::Types => found.extend(edges.map(|edge| edge.id.edge_type.clone())),
            Names::Keys => {
                found.extend(vertices.flat_map(|vertex| vertex.properties.keys()).cloned());
                found.extend(edges.flat_map(|edge| edge.properties.keys()).cloned());
            }
        }
        cx.charge((found.len() - before) * ELEMENT_BYTES)?;
        cx.tick(1 + page.vertices.len()).await?;
        cursor = page.next;
        if cursor.is_none() {
            return Ok(found.into_iter().map(Value::Text).collect());
        }
    }
}
