//! Writes a graph as JSON Lines: its indexes, its vertices and edges in the table's order, and an end mark.
//!
//! It scans the table's records instead of querying the graph, so a vertex with any number of edges takes no more memory than another.

mod line;
mod snapshot;

pub use line::Line;

use super::{Error, OnProgress, stored_bytes};
use futures::future::LocalBoxFuture;
use std::io::Write;
use undb_graph::{GraphTable, IndexState, Settings, layout};
use undb_graph_model::{Edge, Fields, Vertex};
use undb_sdk::{ScanOptions, Table};

/// What an export has written.
#[derive(Debug, Default)]
pub struct Summary {
    pub vertices: u64,
    pub edges: u64,
}

/// Writes the graph of a table. With `is_snapshot`, all of it is of one moment.
pub fn write_graph<'a>(
    table: &'a Table,
    is_snapshot: bool,
    to: &'a mut dyn Write,
    on_progress: OnProgress<'a>,
) -> LocalBoxFuture<'a, Result<Summary, Error>> {
    Box::pin(async move {
        let live = table.pinned();
        if !is_snapshot {
            return export_graph(&live, to, on_progress).await;
        }
        let pinned = snapshot::pin_graph(&live).await?;
        let summary = export_graph(&pinned.table, to, on_progress).await;
        pinned.close().await;
        summary
    })
}

async fn export_graph(
    table: &Table,
    to: &mut dyn Write,
    on_progress: OnProgress<'_>,
) -> Result<Summary, Error> {
    let graph = GraphTable::open(table.clone(), Settings::default()).await?;
    let mut write =
        |line: Line| -> Result<(), Error> { Ok(to.write_all(format!("{}\n", line.encode()?).as_bytes())?) };
    for index in graph.indexes().await?.into_iter().filter(|index| index.state == IndexState::Ready) {
        write(Line::Index {
            name: index.name,
            label: index.label,
            property: index.property,
            is_unique: index.is_unique,
        })?;
    }
    let (mut scan, mut summary, mut bytes) = (table.scan(ScanOptions::all())?, Summary::default(), 0);
    // The labels of a vertex are stored just before its properties.
    let mut labelled = None;
    while let Some(page) = scan.next_page().await? {
        for (key, record) in &page {
            // The other records are index entries and the graph's catalog.
            let Ok(id) = layout::vertex_of(&key.hash) else { continue };
            let properties = || {
                if record.value.is_empty() {
                    Ok(Fields::new())
                } else {
                    layout::decode_properties(&record.value)
                }
            };
            match key.sort[..] {
                [layout::LABELS] => labelled = Some((id, layout::decode_labels(&record.value)?)),
                [layout::PROPERTIES] => {
                    if let Some((id, labels)) = labelled.take().filter(|(other, _)| *other == id) {
                        write(Line::Vertex(Vertex { id, labels, properties: properties()? }))?;
                        summary.vertices += 1;
                    }
                }
                [layout::OUT, _, ..] => {
                    write(Line::Edge(Edge {
                        id: layout::edge_of(&id, &key.sort)?,
                        properties: properties()?,
                    }))?;
                    summary.edges += 1;
                }
                _ => {}
            }
        }
        bytes += page.iter().map(stored_bytes).sum::<u64>();
        on_progress(bytes, summary.vertices + summary.edges);
    }
    write(Line::End)?;
    Ok(summary)
}
