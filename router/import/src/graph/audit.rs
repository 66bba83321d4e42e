//! Finds the vertices and edges of an import that replace an earlier row.

use super::cells::Element;
use crate::failure::Outcome;
use crate::repeats::{Occurrence, RepeatFinder, Repeats};
use std::hash::Hash;
use undb_graph_model::{Edge, Vertex};
use xxhash_rust::xxh3::Xxh3Default;

/// Sees every element of an import, vertices first.
#[derive(Default)]
pub struct Audit {
    /// It is absent if later rows are meant to win.
    finder: Option<RepeatFinder>,
    /// The index of the part that is being read.
    pub part: usize,
}

impl Audit {
    pub fn new(finder: Option<RepeatFinder>) -> Self {
        Self { finder, part: 0 }
    }

    /// Returns the hash of the element's ID.
    pub fn record(&mut self, element: &Element, line: u64) -> Outcome<u64> {
        let mut hasher = Xxh3Default::new();
        match element {
            Element::Vertex(vertex) => (0_u8, &vertex.id).hash(&mut hasher),
            Element::Edge(edge) => (1_u8, &edge.id).hash(&mut hasher),
        }
        let hash = hasher.digest128();
        if let Some(finder) = &mut self.finder {
            let name = match element {
                Element::Vertex(Vertex { id, .. }) => format!("vertex {id}"),
                Element::Edge(Edge { id, .. }) => {
                    format!("edge {} from {} to {}", id.edge_type, id.from, id.to)
                }
            };
            finder.add(&Occurrence { hash, name: name.as_bytes(), content: None, input: self.part, line })?;
        }
        Ok(hash as u64)
    }

    /// Returns the repeats after the last element, unless they were not looked for.
    pub fn finish(&mut self) -> Outcome<Option<Repeats>> {
        self.finder.take().map(RepeatFinder::finish).transpose()
    }
}
