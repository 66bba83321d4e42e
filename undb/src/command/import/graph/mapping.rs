//! The mapping: which files hold which vertices and edges. What is wrong in it is told with its line and field, before
//! anything is written.

use super::cells::{Column, Id, IdType, Property, Rows, Shape, Type};
use super::sheet::{Place, Sheet};
use crate::exit::{Failure, Outcome};
use serde::Deserialize;
use serde_yaml::Spanned;
use std::io::Read;
use std::path::{Path, PathBuf};
use undb_graph_model::Name;

const MAPPING_BYTES_MAX: u64 = 1 << 20;
const NAME_BYTES_MAX: usize = 255;

/// A mapping that fits its files.
#[derive(Debug)]
pub struct Mapping {
    /// Label and property.
    pub indexes: Vec<(Name, Name)>,
    /// Vertices first.
    pub parts: Vec<Part>,
}

/// One entry of `vertices` or `edges`.
#[derive(Debug)]
pub struct Part {
    /// Like `knows.csv.edges-0`: one file may stand in many entries.
    pub name: String,
    pub path: PathBuf,
    pub total_bytes: u64,
    /// Of the first row behind the header.
    pub start: Place,
    pub rows: Rows,
}

type Text = Spanned<String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    #[serde(default)]
    indexes: Vec<WrittenIndex>,
    #[serde(default)]
    vertices: Vec<WrittenVertices>,
    #[serde(default)]
    edges: Vec<WrittenEdges>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenIndex {
    label: Text,
    property: Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenVertices {
    file: Text,
    delimiter: Option<Text>,
    header: Option<bool>,
    #[serde(default)]
    labels: Vec<Text>,
    id: WrittenId,
    #[serde(default)]
    properties: Vec<WrittenProperty>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenEdges {
    file: Text,
    delimiter: Option<Text>,
    header: Option<bool>,
    #[serde(rename = "type")]
    edge_type: Text,
    from: WrittenId,
    to: WrittenId,
    rank: Option<WrittenRank>,
    #[serde(default)]
    properties: Vec<WrittenProperty>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenId {
    column: Text,
    #[serde(default, rename = "type")]
    id_type: IdType,
    prefix: Option<Text>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenRank {
    column: Text,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenProperty {
    name: Text,
    column: Option<Text>,
    #[serde(default, rename = "type")]
    value_type: Type,
    separator: Option<Text>,
}

/// Reads a mapping, and the first row of each of its files.
pub fn load(path: &Path) -> Outcome<Mapping> {
    let mut text = String::new();
    let read =
        std::fs::File::open(path).and_then(|f| f.take(MAPPING_BYTES_MAX + 1).read_to_string(&mut text));
    if read.map_err(|e| Failure::file(path, &e))? as u64 > MAPPING_BYTES_MAX {
        return Err(Failure::invalid(format!(
            "{} is too large to be a mapping; --mapping takes the YAML file, not the CSV",
            path.display()
        )));
    }
    let written: Written = serde_yaml::from_str(&text).map_err(|e| unreadable(path, &text, &e))?;
    let entry = |list: &'static str, at: usize| Entry { mapping: path, list, at };
    let mut mapping = Mapping { indexes: Vec::new(), parts: Vec::new() };
    for (at, index) in written.indexes.iter().enumerate() {
        let entry = entry("indexes", at);
        mapping.indexes.push((entry.name("label", &index.label)?, entry.name("property", &index.property)?));
    }
    for (at, vertices) in written.vertices.iter().enumerate() {
        mapping.parts.push(entry("vertices", at).vertices(vertices)?);
    }
    for (at, edges) in written.edges.iter().enumerate() {
        mapping.parts.push(entry("edges", at).edges(edges)?);
    }
    if mapping.parts.is_empty() {
        return Err(Failure::invalid(format!(
            "{}: the mapping lists no files; add `vertices` or `edges`",
            path.display()
        )));
    }
    Ok(mapping)
}

/// The library names no field, so the line is shown.
fn unreadable(path: &Path, text: &str, error: &serde_yaml::Error) -> Failure {
    let words = error.without_snippet().to_string();
    let why = words.lines().next().and_then(|line| line.split(" at line ").next()).unwrap_or_default();
    let line = error.location().map_or(1, |at| at.line().max(1));
    let shown = text.lines().nth(line as usize - 1).unwrap_or_default().trim();
    Failure::invalid(format!(
        "{}:{line}: {}\n  {shown:.200}",
        path.display(),
        why.trim_start_matches("error: ")
    ))
}

/// An item of one of the three lists.
struct Entry<'a> {
    mapping: &'a Path,
    list: &'static str,
    at: usize,
}

/// A file whose header has been read.
struct Opened {
    path: PathBuf,
    sheet: Sheet,
    header: Option<Vec<String>>,
}

impl Entry<'_> {
    fn vertices(&self, written: &WrittenVertices) -> Outcome<Part> {
        let file = self.open(&written.file, written.delimiter.as_ref(), written.header)?;
        let labels = written.labels.iter().map(|label| self.name("labels", label)).collect::<Outcome<_>>()?;
        let shape = Shape::Vertex { id: self.id(&file, "id", &written.id)?, labels };
        self.part(file, shape, &written.properties)
    }

    fn edges(&self, written: &WrittenEdges) -> Outcome<Part> {
        let file = self.open(&written.file, written.delimiter.as_ref(), written.header)?;
        let rank = written.rank.as_ref().map(|rank| self.column(&file, "rank.column", &rank.column));
        let shape = Shape::Edge {
            edge_type: self.name("type", &written.edge_type)?,
            from: self.id(&file, "from", &written.from)?,
            to: self.id(&file, "to", &written.to)?,
            rank: rank.transpose()?,
        };
        self.part(file, shape, &written.properties)
    }

    fn open(&self, file: &Text, delimiter: Option<&Text>, header: Option<bool>) -> Outcome<Opened> {
        let delimiter = delimiter.map(|text| match super::super::delimiter(&text.value) {
            Ok(byte) if !b"\"\r\n".contains(&byte) => Ok(byte),
            _ => Err(self.wrong("delimiter", text, "expected one character, such as \",\" or \"\\t\"")),
        });
        let path = self.mapping.parent().unwrap_or(Path::new("")).join(&file.value);
        let placed =
            |failure: Failure| Failure { exit: failure.exit, ..self.wrong("file", file, failure.message) };
        let mut sheet = Sheet::open(&path, delimiter.transpose()?).map_err(placed)?;
        if header == Some(false) {
            return Ok(Opened { path, sheet, header: None });
        }
        let mut row = csv::ByteRecord::new();
        if sheet.read(&mut row).map_err(placed)?.is_none() {
            return Err(self.wrong("file", file, "the file is empty and has no header"));
        }
        let mut names: Vec<String> =
            row.iter().map(|cell| String::from_utf8_lossy(cell).trim().into()).collect();
        while names.last().is_some_and(String::is_empty) {
            names.pop();
        }
        Ok(Opened { path, sheet, header: Some(names) })
    }

    fn part(&self, file: Opened, shape: Shape, written: &[WrittenProperty]) -> Outcome<Part> {
        let mut properties: Vec<Property> = Vec::new();
        for (at, property) in written.iter().enumerate() {
            let field = |name: &str| format!("properties[{at}].{name}");
            let name = self.name(&field("name"), &property.name)?;
            if properties.iter().any(|other| other.name == name) {
                return Err(self.wrong(&field("name"), &property.name, format!("`{name}` is listed twice")));
            }
            if let Some(empty) = property.separator.as_ref().filter(|text| text.value.is_empty()) {
                return Err(self.wrong(
                    &field("separator"),
                    empty,
                    "the separator is empty; remove the field",
                ));
            }
            let column = match &property.column {
                Some(column) => self.column(&file, &field("column"), column)?,
                None => self.column(&file, &field("name"), &property.name)?,
            };
            let separator = property.separator.as_ref().map(|text| text.value.clone());
            properties.push(Property { name, column, value_type: property.value_type, separator });
        }
        let Opened { path, sheet, header } = file;
        let name = format!("{}.{}-{}", path.file_name().unwrap_or_default().display(), self.list, self.at);
        let rows =
            Rows { delimiter: sheet.delimiter(), width: header.map(|names| names.len()), shape, properties };
        Ok(Part { name, path, total_bytes: sheet.total_bytes(), start: sheet.place(), rows })
    }

    fn id(&self, file: &Opened, field: &str, written: &WrittenId) -> Outcome<Id> {
        if let (IdType::Int, Some(prefix)) = (written.id_type, &written.prefix) {
            return Err(self.wrong(
                &format!("{field}.prefix"),
                prefix,
                "an integer ID cannot have a prefix; add `type: text`",
            ));
        }
        Ok(Id {
            column: self.column(file, &format!("{field}.column"), &written.column)?,
            id_type: written.id_type,
            prefix: written.prefix.as_ref().map(|text| text.value.clone()).unwrap_or_default(),
        })
    }

    fn column(&self, file: &Opened, field: &str, text: &Text) -> Outcome<Column> {
        let name = text.value.clone();
        let Some(header) = &file.header else {
            let at = name.parse::<usize>().ok().and_then(|number| number.checked_sub(1));
            let why = "with `header: false`, `column` must be a number, counted from 1";
            return Ok(Column { at: at.ok_or_else(|| self.wrong(field, text, why))?, name });
        };
        let mut found = (0..header.len()).filter(|at| header[*at] == name);
        let has = match (found.next(), found.next()) {
            (Some(at), None) => return Ok(Column { at, name }),
            (Some(_), Some(_)) => "more than one",
            (None, _) => "no",
        };
        let (path, all) = (file.path.display(), header.join("`, `"));
        Err(self.wrong(field, text, format!("{path} has {has} column `{name}`; its header has `{all:.500}`")))
    }

    fn name(&self, field: &str, text: &Text) -> Outcome<Name> {
        if !(1..=NAME_BYTES_MAX).contains(&text.value.len()) || text.value.contains('\0') {
            return Err(self.wrong(
                field,
                text,
                format!("a name must have 1 to {NAME_BYTES_MAX} bytes and no NUL byte"),
            ));
        }
        Ok(text.value.as_str().into())
    }

    fn wrong(&self, field: &str, text: &Text, why: impl std::fmt::Display) -> Failure {
        let (path, line) = (self.mapping.display(), text.referenced.line());
        Failure::invalid(format!("{path}:{line}: {}[{}].{field}: {why}", self.list, self.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loaded(entry: &str) -> Outcome<Mapping> {
        let dir = tempfile::tempdir().expect("temp dir");
        std::fs::write(dir.path().join("a.csv"), "id; n ;x;x;\n1;2;3;4;\n").expect("write");
        let path = dir.path().join("m.yaml");
        std::fs::write(&path, format!("vertices:\n  - file: a.csv\n    {}\n", entry.replace('\n', "\n    ")))
            .expect("write");
        load(&path)
    }

    #[test]
    fn columns_are_found_by_name_or_number() {
        let named = loaded("id: {column: n}").expect("fits").parts.remove(0);
        assert_eq!((named.rows.width, named.start.lines, &named.name[..]), (Some(4), 1, "a.csv.vertices-0"));
        let numbered = loaded("id: {column: 2}\nheader: false").expect("fits").parts.remove(0);
        assert_eq!((numbered.rows.width, numbered.start.offset), (None, 0));
        for part in [named, numbered] {
            assert!(matches!(part.rows.shape, Shape::Vertex { id, .. } if id.column.at == 1));
        }
    }

    #[test]
    fn what_is_wrong_is_told_with_line_and_field() {
        for (entry, place, why) in [
            ("id: {column: id}\nlabel: [A]", "m.yaml:4: ", "unknown field `label`"),
            ("id: {column: id, type: uuid}", "m.yaml:3: ", "type: uuid"),
            ("labels: [A]", "m.yaml:3: ", "missing field `id`"),
            (
                "id: {column: ID}",
                "m.yaml:3: vertices[0].id.column: ",
                "no column `ID`; its header has `id`, `n`",
            ),
            ("id: {column: x}", "m.yaml:3: vertices[0].id.column: ", "more than one"),
            ("id: {column: id, prefix: p}", "m.yaml:3: vertices[0].id.prefix: ", "type: text"),
            ("header: false\nid: {column: 0}", "m.yaml:4: vertices[0].id.column: ", "from 1"),
            ("id: {column: id}\ndelimiter: ab", "m.yaml:4: vertices[0].delimiter: ", "one character"),
            (
                "id: {column: id}\nproperties:\n- name: n\n- name: n",
                ":6: vertices[0].properties[1].name: ",
                "twice",
            ),
        ] {
            let message = loaded(entry).expect_err(entry).message;
            assert!(message.contains(place) && message.contains(why), "{message}");
        }
    }
}
