//! The mapping: which files hold which vertices and edges. What is wrong in it is told with its line and field, before
//! anything is written.

use super::super::reader::{self, Encoding, Escape, Options, Quote, Sheet, Spelling, Wanted};
use super::cells::{Column, Id, IdType, Property, Rows, Shape, Type};
use crate::failure::{Failure, Outcome};
use serde::Deserialize;
use serde_yaml::Spanned;
use std::path::{Path, PathBuf};
use undb_graph_model::Name;

const MAPPING_BYTES_MAX: u64 = 1 << 20;
const ROW_BYTES_MAX: usize = 4 << 20;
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
    pub file: CsvFile,
    pub rows: Rows,
}

/// A file, and how it is read.
#[derive(Debug)]
pub struct CsvFile {
    pub path: PathBuf,
    options: Options,
    wanted: Wanted,
}

impl CsvFile {
    /// Reads up to the first row of data.
    pub fn open(&self) -> Outcome<Sheet> {
        if reader::bytes::is_stream(&self.path) {
            return Err(Failure::local(format!(
                "{} is not a regular file; the import must be able to read it twice",
                self.path.display()
            )));
        }
        Sheet::open(reader::Text::open(&self.path, self.options.encoding)?, &self.options, &self.wanted)
    }
}

impl Mapping {
    /// Names the endpoints whose IDs cannot be those of any vertex in the mapping. They explain a missing endpoint, but are
    /// no error themselves, because the graph may have other vertices already.
    pub fn unmatched_endpoints(&self) -> Vec<String> {
        let (mut vertices, mut found) = (Vec::<&Id>::new(), Vec::new());
        let form = |id: &Id| match (id.id_type, id.prefix.as_str()) {
            (IdType::Int, _) => "`type: int`".to_owned(),
            (IdType::Text, "") => "`type: text`".to_owned(),
            (IdType::Text, prefix) => format!("`type: text` and the prefix `{prefix}`"),
        };
        let can_match = |a: &Id, b: &Id| {
            a.id_type == b.id_type && (a.prefix.starts_with(&b.prefix) || b.prefix.starts_with(&a.prefix))
        };
        for (at, part) in self.parts.iter().enumerate() {
            match &part.rows.shape {
                Shape::Vertex { id, .. } => vertices.push(id),
                Shape::Edge { from, to, .. } => {
                    for (field, end) in [("from", from), ("to", to)] {
                        if let Some(first) =
                            vertices.first().filter(|_| !vertices.iter().any(|id| can_match(id, end)))
                        {
                            found.push(format!(
                                "edges[{}].{field} has {}, which matches no vertex IDs of this mapping (vertices[0] has {})",
                                at - vertices.len(),
                                form(end),
                                form(first)
                            ));
                        }
                    }
                }
            }
        }
        found
    }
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

/// Declares an entry with the fields that describe its file. Serde's `flatten` would lose the line numbers.
macro_rules! entry_with_file {
    (struct $name:ident { $($fields:tt)* }) => {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields, rename_all = "camelCase")]
        struct $name {
            file: Text,
            encoding: Option<Text>,
            delimiter: Option<Text>,
            #[serde(default)]
            quote: Quote,
            #[serde(default)]
            escape: Escape,
            header: Option<bool>,
            #[serde(default)]
            skip_lines: u64,
            comment: Option<Text>,
            nulls: Option<Vec<String>>,
            trim: Option<bool>,
            #[serde(default)]
            allow_doubtful_rows: bool,
            $($fields)*
        }

        impl $name {
            fn options(&self, entry: &Entry<'_>) -> Outcome<Options> {
                let comment = |text: &str| match text {
                    "" => Err("the comment marker is empty; put `#` in quotes".to_owned()),
                    marker => Ok(marker.to_owned()),
                };
                Ok(Options {
                    encoding: entry.parse("encoding", self.encoding.as_ref(), str::parse::<Encoding>)?,
                    delimiter: entry.parse("delimiter", self.delimiter.as_ref(), reader::parse_delimiter)?,
                    quote: self.quote,
                    escape: self.escape,
                    header: self.header,
                    columns: Vec::new(),
                    skip_lines: self.skip_lines,
                    comment: entry.parse("comment", self.comment.as_ref(), comment)?,
                    nulls: self.nulls.clone(),
                    trim: self.trim,
                    allows_doubtful_rows: self.allow_doubtful_rows,
                    spelling: Spelling::Mapping,
                })
            }
        }
    };
}

entry_with_file! {
    struct WrittenVertices {
        #[serde(default)]
        labels: Vec<Text>,
        id: WrittenId,
        #[serde(default)]
        properties: Vec<WrittenProperty>,
    }
}

entry_with_file! {
    struct WrittenEdges {
        #[serde(rename = "type")]
        edge_type: Text,
        from: WrittenId,
        to: WrittenId,
        rank: Option<WrittenRank>,
        #[serde(default)]
        properties: Vec<WrittenProperty>,
    }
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
    let text =
        reader::bytes::read_document(path, MAPPING_BYTES_MAX, "a mapping; --mapping takes the YAML file")?;
    let text = undb_spec::normalize_yaml(&text);
    let written: Written = serde_yaml::from_str_with_options(&text, undb_spec::yaml_options())
        .map_err(|e| unreadable(path, &text, &e))?;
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
    let causes: Vec<_> =
        [undb_spec::yaml_cause(error)].into_iter().chain(undb_spec::paste_hint(text, 1)).collect();
    let line = error.location().map_or(1, |at| at.line().max(1));
    let shown = text.lines().nth(line as usize - 1).unwrap_or_default().trim();
    Failure::invalid(format!("{}:{line}: {}\n  {shown:.200}", path.display(), causes.join("; ")))
}

/// An item of one of the three lists.
struct Entry<'a> {
    mapping: &'a Path,
    list: &'static str,
    at: usize,
}

/// A file whose header has been read.
struct Opened {
    file: CsvFile,
    sheet: Sheet,
}

impl Entry<'_> {
    fn vertices(&self, written: &WrittenVertices) -> Outcome<Part> {
        let file =
            self.open(&written.file, written.options(self)?, &[&written.id.column], &written.properties)?;
        let labels = written.labels.iter().map(|label| self.name("labels", label)).collect::<Outcome<_>>()?;
        let shape = Shape::Vertex { id: self.id(&file, "id", &written.id)?, labels };
        self.part(file, shape, &written.properties)
    }

    fn edges(&self, written: &WrittenEdges) -> Outcome<Part> {
        let mut ids = vec![&written.from.column, &written.to.column];
        ids.extend(written.rank.as_ref().map(|rank| &rank.column));
        let file = self.open(&written.file, written.options(self)?, &ids, &written.properties)?;
        let rank = written.rank.as_ref().map(|rank| self.column(&file, "rank.column", &rank.column));
        let shape = Shape::Edge {
            edge_type: self.name("type", &written.edge_type)?,
            from: self.id(&file, "from", &written.from)?,
            to: self.id(&file, "to", &written.to)?,
            rank: rank.transpose()?,
        };
        self.part(file, shape, &written.properties)
    }

    fn open(
        &self,
        name: &Text,
        options: Options,
        ids: &[&Text],
        properties: &[WrittenProperty],
    ) -> Outcome<Opened> {
        let others = properties.iter().map(|property| property.column.as_ref().unwrap_or(&property.name));
        let columns = ids.iter().copied().chain(others).map(|column| column.value.clone()).collect();
        let wanted = Wanted { columns, is_whole_row: false, row_bytes_max: ROW_BYTES_MAX };
        let path = self.mapping.parent().unwrap_or(Path::new("")).join(&name.value);
        let file = CsvFile { path, options, wanted };
        let placed = |failure: Failure| failure.at(self.place("file", name));
        Ok(Opened { sheet: file.open().map_err(placed)?, file })
    }

    fn parse<T>(
        &self,
        field: &str,
        text: Option<&Text>,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Outcome<Option<T>> {
        text.map(|text| parse(&text.value).map_err(|why| self.wrong(field, text, why))).transpose()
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
        let Opened { file, sheet } = file;
        let name =
            format!("{}.{}-{}", file.path.file_name().unwrap_or_default().display(), self.list, self.at);
        let width = (file.options.header != Some(false)).then_some(sheet.names().len());
        Ok(Part { name, file, rows: Rows { width, shape, properties } })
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
        let at = file.sheet.column(&text.value).map_err(|why| self.wrong(field, text, why))?;
        Ok(Column { at, name: text.value.clone() })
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
        Failure::invalid(why).at(self.place(field, text))
    }

    fn place(&self, field: &str, text: &Text) -> String {
        let (path, line) = (self.mapping.display(), text.referenced.line());
        format!("{path}:{line}: {}[{}].{field}", self.list, self.at)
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
        assert_eq!((named.rows.width, &named.name[..]), (Some(4), "a.csv.vertices-0"));
        let numbered = loaded("id: {column: 2}\nheader: false").expect("fits").parts.remove(0);
        assert_eq!(numbered.rows.width, None);
        for part in [named, numbered] {
            assert!(matches!(part.rows.shape, Shape::Vertex { id, .. } if id.column.at == 1));
        }
    }

    #[test]
    fn what_is_wrong_is_told_with_line_and_field() {
        for (entry, place, why) in [
            ("id: {column: id}\nlabel: [A]", "m.yaml:4: ", "unknown field `label`"),
            ("id: {column: id, type: uuid}", "m.yaml:3: ", "type: uuid"),
            ("labels: [A]", "m.yaml:2: ", "missing field `id`"),
            (
                "id: {column: key}",
                "m.yaml:3: vertices[0].id.column: ",
                "no column `key`; its header has `id`, `n`",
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
            let message = loaded(entry).expect_err(entry).to_string();
            assert!(message.contains(place) && message.contains(why), "{message}");
        }
    }
}
