//! The rows of one entry of a mapping or of an exported graph, as vertices or edges.

use super::super::checkpoint::{Checkpoint, Position};
use super::super::reader::json::Objects;
use super::super::reader::{Sheet, Text};
use super::super::row::Rejected;
use super::audit::Audit;
use super::cells::{Element, Rows};
use super::mapping::Part;
use crate::export::graph::Line;
use crate::failure::Outcome;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The audit of an import, which the reader of each file continues.
#[derive(Clone, Default)]
pub struct SharedAudit(Arc<Mutex<Audit>>);

impl SharedAudit {
    pub fn new(audit: Audit) -> Self {
        Self(Arc::new(Mutex::new(audit)))
    }

    pub fn lock(&self) -> MutexGuard<'_, Audit> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An element with the hash of its ID, or the reason why a row is none.
pub type Parsed = Result<(Element, u64), Rejected>;

/// A file that is read element by element.
pub struct Elements {
    reader: Reader,
    position: Position,
    audit: SharedAudit,
}

enum Reader {
    Csv(Box<Sheet>, Box<Rows>),
    /// Returns either the edges or the vertices of the file.
    Exported {
        objects: Box<Objects>,
        wants_edges: bool,
    },
}

impl Reader {
    /// Moves to the next row, and returns its element or the reason why it has none.
    fn advance(&mut self) -> Outcome<Option<Result<Element, String>>> {
        match self {
            Self::Csv(sheet, rows) => Ok(sheet.advance()?.then(|| rows.element(sheet.row()))),
            Self::Exported { objects, wants_edges } => {
                while objects.advance()? {
                    match Line::decode(objects.object())
                        .map_err(|why| objects.text().invalid(objects.line(), why))?
                    {
                        Line::Vertex(vertex) if !*wants_edges => {
                            return Ok(Some(Ok(Element::Vertex(vertex))));
                        }
                        Line::Edge(edge) if *wants_edges => return Ok(Some(Ok(Element::Edge(edge)))),
                        _ => {}
                    }
                }
                Ok(None)
            }
        }
    }

    /// Returns the file, and the line and the text of the current row.
    fn current(&self) -> (&Text, u64, &[u8]) {
        match self {
            Self::Csv(sheet, _) => (sheet.text(), sheet.row().line(), sheet.row().raw()),
            Self::Exported { objects, .. } => (objects.text(), objects.line(), objects.object()),
        }
    }
}

impl Elements {
    pub fn open(part: &Part, audit: SharedAudit) -> Outcome<Self> {
        let (sheet, mut position) = (part.file.open()?, Position::default());
        position.include(0, sheet.signature().as_bytes());
        Ok(Self { reader: Reader::Csv(Box::new(sheet), Box::new(part.rows.clone())), position, audit })
    }

    /// Opens the edges or the vertices of a file of `undb export graph`.
    pub fn open_exported(path: &Path, wants_edges: bool, audit: SharedAudit) -> Outcome<Self> {
        let reader = Reader::Exported { objects: Box::new(super::exported::open(path)?), wants_edges };
        Ok(Self { reader, position: Position::default(), audit })
    }

    /// The length of the file, if it is known.
    pub fn total_bytes(&self) -> Option<u64> {
        self.reader.current().0.total_bytes()
    }

    /// Reads the rows that a checkpoint covers. Returns false if they are not the rows that it was written for.
    pub fn skip_to(&mut self, checkpoint: &Checkpoint) -> Outcome<bool> {
        for _ in 0..checkpoint.rows {
            if self.read()?.is_none() {
                return Ok(false);
            }
        }
        Ok(checkpoint.rows == 0 || self.position.digest == checkpoint.digest)
    }

    pub fn read(&mut self) -> Outcome<Option<Parsed>> {
        let Some(element) = self.reader.advance()? else { return Ok(None) };
        let (text, line, raw) = self.reader.current();
        self.position.include(line, raw);
        self.position.offset = text.offset();
        Ok(Some(match element.and_then(checked) {
            Ok(element) => {
                let hash = self.audit.lock().record(&element, line)?;
                Ok((element, hash))
            }
            Err(reason) => Err(Rejected::new(line, reason, raw)),
        }))
    }

    /// The length of the last row that was read, and its end.
    pub fn last(&self) -> (usize, Position) {
        (self.reader.current().2.len(), self.position)
    }
}

/// What the graph would refuse must not fail its whole batch.
fn checked(element: Element) -> Result<Element, String> {
    let verdict = match &element {
        Element::Vertex(vertex) => undb_graph::check_vertex(vertex),
        Element::Edge(edge) => undb_graph::check_edge(edge),
    };
    verdict.map(|()| element).map_err(|error| error.to_string())
}
