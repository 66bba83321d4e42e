//! The network as files for `undb import graph`, or for any other importer.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use undb_graph_model::{Fields, Value, VertexId};

use super::social::{COMMENT, HAS_CREATOR, INDEXED, KNOWS, PERSON, POST, REPLY_OF, Social};

/// Properties with their types in a mapping.
type Columns = &'static [(&'static str, &'static str)];

const OF_PERSON: Columns = &[
    ("id", "int"),
    ("firstName", "text"),
    ("lastName", "text"),
    ("gender", "text"),
    ("birthday", "int"),
    ("creationDate", "int"),
    ("locationIP", "text"),
    ("browserUsed", "text"),
];
const OF_MESSAGE: Columns = &[("id", "int"), ("creationDate", "int"), ("length", "int"), ("content", "text")];
const VERTICES: [(&str, Columns); 3] = [(PERSON, OF_PERSON), (POST, OF_MESSAGE), (COMMENT, OF_MESSAGE)];
const EDGES: [(&str, Columns); 3] =
    [(KNOWS, &[("creationDate", "int")]), (REPLY_OF, &[]), (HAS_CREATOR, &[])];

/// What [`Social::write_csv`] has written.
#[derive(Clone, Debug)]
pub struct Written {
    pub vertices: u64,
    pub edges: u64,
    pub mapping: PathBuf,
}

impl Social {
    /// A file for each label and each type of edges, and `mapping.yaml`. Replaces files of these names.
    pub fn write_csv(self, dir: &Path) -> io::Result<Written> {
        std::fs::create_dir_all(dir)?;
        let mut written = Written { vertices: 0, edges: 0, mapping: dir.join("mapping.yaml") };
        let mut sheets = Vec::new();
        for (label, columns) in VERTICES {
            sheets.push(Sheet::create(dir, label, &[], columns)?);
        }
        for (edge_type, columns) in EDGES {
            sheets.push(Sheet::create(dir, edge_type, &["from", "to"], columns)?);
        }
        for vertex in self.vertices() {
            for sheet in sheets.iter_mut().filter(|sheet| vertex.labels.contains(sheet.name)) {
                sheet.row(&[], &vertex.properties)?;
                written.vertices += 1;
            }
        }
        for edge in self.edges() {
            for sheet in sheets.iter_mut().filter(|sheet| *sheet.name == *edge.id.edge_type) {
                sheet.row(&[&edge.id.from, &edge.id.to], &edge.properties)?;
                written.edges += 1;
            }
        }
        sheets.iter_mut().try_for_each(|sheet| sheet.out.flush())?;
        std::fs::write(&written.mapping, mapping())?;
        Ok(written)
    }
}

/// One file.
struct Sheet {
    /// Its label or type.
    name: &'static str,
    columns: Columns,
    out: BufWriter<File>,
}

impl Sheet {
    fn create(dir: &Path, name: &'static str, ends: &[&str], columns: Columns) -> io::Result<Sheet> {
        let mut out = BufWriter::new(File::create(dir.join(file_name(name)))?);
        let header: Vec<&str> = ends.iter().copied().chain(columns.iter().map(|(name, _)| *name)).collect();
        writeln!(out, "{}", header.join(","))?;
        Ok(Sheet { name, columns, out })
    }

    fn row(&mut self, ends: &[&VertexId], properties: &Fields) -> io::Result<()> {
        let ends = ends.iter().map(|end| match end {
            VertexId::Int(id) => id.to_string(),
            VertexId::Text(id) => id.to_string(),
        });
        let cells = self.columns.iter().map(|(name, _)| match properties.get(*name) {
            Some(Value::Int(number)) => number.to_string(),
            Some(Value::Text(text)) => text.to_string(),
            _ => String::new(),
        });
        writeln!(self.out, "{}", ends.chain(cells).collect::<Vec<_>>().join(","))
    }
}

fn file_name(name: &str) -> String {
    format!("{}.csv", name.to_lowercase())
}

fn mapping() -> String {
    let properties = |columns: Columns| {
        let each = columns.iter().map(|(name, kind)| format!("      - {{name: {name}, type: {kind}}}\n"));
        if columns.is_empty() {
            String::new()
        } else {
            format!("    properties:\n{}", each.collect::<String>())
        }
    };
    let indexes = INDEXED.map(|label| format!("  - {{label: {label}, property: id}}\n"));
    let vertices = VERTICES.map(|(label, columns)| {
        let (file, properties) = (file_name(label), properties(columns));
        format!("  - file: {file}\n    labels: [{label}]\n    id: {{column: id}}\n{properties}")
    });
    let edges = EDGES.map(|(name, columns)| {
        let (file, properties) = (file_name(name), properties(columns));
        format!("  - file: {file}\n    type: {name}\n    from: {{column: from}}\n    to: {{column: to}}\n{properties}")
    });
    format!("indexes:\n{}vertices:\n{}edges:\n{}", indexes.concat(), vertices.concat(), edges.concat())
}
