//! What has been measured. It is written to a file after each row, so that a run that was stopped can go on.

use super::mode::Mode;
use super::stage::{CONTROL, SIDES, Shape};
use crate::case::Failure;
use crate::harness::HarnessError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use undb_load::graph::{Mix, Question, Report};

/// What a row is about.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Topic {
    pub mix: Mix,
    pub mode: Mode,
    pub question: Question,
}

impl Topic {
    pub fn name(&self) -> String {
        format!("{:?}, {}, {}", self.mix, self.mode.name(), self.question.name())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    /// In the order of `stage::SEPARATIONS`.
    pub cells: [Cell; SIDES],
    /// Of the first answers.
    pub digests: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cell {
    pub report: Report,
    /// Of each repetition.
    pub means_us: Vec<f64>,
    /// For each query: what the store has read from the disk; for each insert: what it has written.
    pub disk_bytes: f64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Book {
    #[serde(skip)]
    path: PathBuf,
    pub shapes: Vec<Shape>,
    rows: BTreeMap<String, Row>,
}

impl Book {
    /// Beside this program, so that figures of a dev build and of a release build never meet.
    pub fn open(persons: u64) -> Result<Book, Failure> {
        let program = std::env::current_exe().map_err(HarnessError::io("finding this program"))?;
        let path = program.with_file_name(format!("graph-tables-{persons}.json"));
        let book = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(std::io::Error::other),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Book::default()),
            Err(error) => Err(error),
        };
        let book =
            book.map_err(HarnessError::io(format!("reading {}; remove it to begin anew", path.display())))?;
        Ok(Book { path, ..book })
    }

    pub fn row(&self, topic: Topic) -> Option<&Row> {
        self.rows.get(&topic.name())
    }

    /// Without those of the control.
    pub fn cells(&self) -> impl Iterator<Item = &Cell> {
        self.rows.values().flat_map(|row| &row.cells[..CONTROL])
    }

    pub fn note_row(&mut self, topic: Topic, row: Row) -> Result<(), Failure> {
        self.rows.insert(topic.name(), row);
        self.save()
    }

    pub fn note_shapes(&mut self, shapes: Vec<Shape>) -> Result<(), Failure> {
        self.shapes = shapes;
        self.save()
    }

    fn save(&self) -> Result<(), Failure> {
        let next = self.path.with_extension("tmp");
        let saved = serde_json::to_vec(self).map_err(std::io::Error::other).and_then(|json| {
            std::fs::write(&next, json)?;
            std::fs::rename(&next, &self.path)
        });
        Ok(saved.map_err(HarnessError::io(format!("writing {}", self.path.display())))?)
    }

    /// Says where the tables are.
    pub fn publish(&self, markdown: &str) -> Result<PathBuf, Failure> {
        let path = self.path.with_extension("md");
        std::fs::write(&path, markdown).map_err(HarnessError::io(format!("writing {}", path.display())))?;
        Ok(path)
    }

    /// The next run begins anew.
    pub fn close(self) -> Result<(), Failure> {
        let closed = std::fs::rename(&self.path, self.path.with_extension("done.json"));
        Ok(closed.map_err(HarnessError::io(format!("renaming {}", self.path.display())))?)
    }
}
