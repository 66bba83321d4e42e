//! The rows of one entry of a mapping, as vertices or edges.

use super::super::checkpoint::{Checkpoint, Position};
use super::super::reader::{Cells, Sheet};
use super::super::row::Rejected;
use super::audit::Audit;
use super::cells::{Element, Rows};
use super::mapping::Part;
use crate::exit::Outcome;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The audit of an import, which the reader of each file continues.
#[derive(Clone, Default)]
pub struct SharedAudit(Arc<Mutex<Audit>>);

impl SharedAudit {
    pub fn lock(&self) -> MutexGuard<'_, Audit> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An element with the hash of its ID, or the reason why a row is none.
pub type Parsed = Result<(Element, u64), Rejected>;

/// A file that is read element by element.
pub struct Elements {
    sheet: Sheet,
    rows: Rows,
    position: Position,
    audit: SharedAudit,
}

impl Elements {
    pub fn open(part: &Part, audit: SharedAudit) -> Outcome<Self> {
        let (sheet, mut position) = (part.file.open()?, Position::default());
        position.include(0, sheet.signature().as_bytes());
        Ok(Self { sheet, rows: part.rows.clone(), position, audit })
    }

    /// The length of the file, if it is known.
    pub fn total_bytes(&self) -> Option<u64> {
        self.sheet.text().total_bytes()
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
        if !self.sheet.advance()? {
            let mut audit = self.audit.lock();
            for warning in self.sheet.take_warnings() {
                // Several entries can use one file.
                if !audit.file_warnings.contains(&warning) {
                    audit.file_warnings.push(warning);
                }
            }
            return Ok(None);
        }
        let (row, text) = (self.sheet.row(), self.sheet.text());
        self.position.include(row.line(), row.raw());
        self.position.offset = text.offset();
        Ok(Some(match self.rows.element(row).and_then(checked) {
            Ok(element) => {
                let hash = self.audit.lock().record(&element, text.name(), row.line());
                Ok((element, hash))
            }
            Err(reason) => Err(Rejected::new(row.line(), reason, row.raw())),
        }))
    }

    /// The last row that was read, and its end.
    pub fn last(&self) -> (&Cells, Position) {
        (self.sheet.row(), self.position)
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
