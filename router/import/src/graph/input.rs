//! One pass of a graph import over one file.

use super::cells::Shape;
use super::elements::{Elements, SharedAudit};
use super::mapping::Part;
use crate::failure::Outcome;
use std::path::Path;

/// A pass yields either vertices or edges, and has its own checkpoint.
#[derive(Clone, Copy)]
pub enum Input<'a> {
    Mapped(&'a Part),
    Exported { path: &'a Path, has_edges: bool },
}

impl<'a> Input<'a> {
    pub fn path(self) -> &'a Path {
        match self {
            Self::Mapped(part) => &part.file.path,
            Self::Exported { path, .. } => path,
        }
    }

    pub fn has_edges(self) -> bool {
        match self {
            Self::Mapped(part) => matches!(part.rows.shape, Shape::Edge { .. }),
            Self::Exported { has_edges, .. } => has_edges,
        }
    }

    /// Returns what the names of its checkpoint and its rejected rows begin with.
    pub fn name(self) -> String {
        match self {
            Self::Mapped(part) => part.name.clone(),
            Self::Exported { path, has_edges } => {
                format!(
                    "{}.{}",
                    path.file_name().unwrap_or_default().display(),
                    if has_edges { "edges" } else { "vertices" }
                )
            }
        }
    }

    /// Returns how its rows are read, which must not change while it has a checkpoint.
    pub fn describe(self) -> String {
        match self {
            Self::Mapped(part) => format!("{:?}", part.rows),
            Self::Exported { .. } => "exported".into(),
        }
    }

    pub fn open(self, audit: SharedAudit) -> Outcome<Elements> {
        match self {
            Self::Mapped(part) => Elements::open(part, audit),
            Self::Exported { path, has_edges } => Elements::open_exported(path, has_edges, audit),
        }
    }
}
