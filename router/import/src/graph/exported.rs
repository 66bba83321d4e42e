//! A file of `undb export graph`. It is read three times: to validate it, for its vertices, and for its edges.

use super::super::reader::json::Objects;
use super::super::reader::{Text, bytes};
use super::super::row::JSON_ROW_BYTES_MAX;
use super::cells::FRESH_FROM;
use crate::export::graph::Line;
use crate::failure::{Failure, Outcome};
use std::path::Path;
use undb_graph::GraphTable;
use undb_graph_model::{Name, Result, VertexId};

/// What an import must know before it writes the first element.
#[derive(Debug, Default)]
pub struct Survey {
    /// The name, label and property of each.
    indexes: Vec<[Name; 3]>,
    constraints: Vec<[Name; 3]>,
    /// The highest of the IDs and ranks that the exported graph has generated.
    pub highest_generated: Option<i64>,
}

pub fn open(path: &Path) -> Outcome<Objects> {
    if bytes::is_stream(path) {
        return Err(Failure::local(format!(
            "{} is not a regular file; the import must be able to read it again",
            bytes::name(path)
        )));
    }
    Objects::open(Text::open(path, None)?, JSON_ROW_BYTES_MAX)
}

impl Survey {
    /// Reads a whole file, and refuses one that is invalid or incomplete.
    pub fn of(path: &Path) -> Outcome<Self> {
        let (mut objects, mut survey, mut has_end) = (open(path)?, Self::default(), false);
        while objects.advance()? {
            let line =
                Line::decode(objects.object()).map_err(|why| objects.text().invalid(objects.line(), why))?;
            has_end = line == Line::End;
            match line {
                Line::Index { name, label, property, is_unique: false } => {
                    survey.indexes.push([name, label, property])
                }
                Line::Index { name, label, property, .. } => survey.constraints.push([name, label, property]),
                Line::Vertex(vertex) => survey.include(&[vertex.id]),
                Line::Edge(edge) => survey.include(&[edge.id.from, edge.id.to, VertexId::Int(edge.id.rank)]),
                Line::End => {}
            }
        }
        if !has_end {
            return Err(Failure::invalid(format!(
                "{} is incomplete, because its last line is not {{\"end\":{{}}}}; export the graph again",
                path.display()
            )));
        }
        Ok(survey)
    }

    fn include(&mut self, ids: &[VertexId]) {
        for id in ids {
            if let VertexId::Int(number @ FRESH_FROM..) = id {
                self.highest_generated = self.highest_generated.max(Some(*number));
            }
        }
    }

    /// Reserves the generated IDs, and creates the indexes.
    pub async fn prepare(&self, graph: &GraphTable) -> Result<()> {
        if let Some(highest) = self.highest_generated {
            graph.reserve_ids(highest).await?;
        }
        for [name, label, property] in self.indexes.iter().cloned() {
            graph.create_index(Some(name), label, property).await?;
        }
        Ok(())
    }

    /// Creates the constraints that the graph lacks. They come last, because an export without a snapshot can have duplicates.
    pub async fn constrain(&self, graph: &GraphTable) -> Result<()> {
        let present = graph.indexes().await?;
        for [name, label, property] in self.constraints.iter().cloned() {
            let is_same = |index: &undb_graph::Index| {
                index.is_unique
                    && index.state == undb_graph::IndexState::Ready
                    && index.label == label
                    && index.property == property
            };
            if !present.iter().any(is_same) {
                graph.create_constraint(Some(name), label, property).await?;
            }
        }
        Ok(())
    }
}
