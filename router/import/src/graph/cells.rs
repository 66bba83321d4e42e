//! The cells of one row to a vertex or an edge. Pure.

use super::super::reader::Cells;
use serde::Deserialize;
use std::collections::BTreeSet;
use undb_graph_model::{Edge, EdgeId, Fields, Name, Value, Vertex, VertexId};
use undb_temporal::{Kind, Temporal};
use undb_terminal::bytes_text::{counted, from_base64};

/// From here on, numbers are those that the graph gives to what queries create.
pub const FRESH_FROM: i64 = 1 << 52;
const LIST_LEN_MAX: usize = 65_536;

/// What the rows of a file mean.
#[derive(Clone, Debug)]
pub struct Rows {
    /// The columns of the header, if there is one.
    pub width: Option<usize>,
    pub shape: Shape,
    pub properties: Vec<Property>,
}

#[derive(Clone, Debug)]
pub enum Shape {
    Vertex { id: Id, labels: BTreeSet<Name> },
    Edge { edge_type: Name, from: Id, to: Id, rank: Option<Column> },
}

#[derive(Clone, Debug)]
pub struct Column {
    /// From 0.
    pub at: usize,
    /// As the mapping has it.
    pub name: String,
}

#[derive(Clone, Debug)]
pub struct Id {
    pub column: Column,
    pub id_type: IdType,
    pub prefix: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum IdType {
    #[default]
    Int,
    Text,
}

#[derive(Clone, Debug)]
pub struct Property {
    pub name: Name,
    pub column: Column,
    pub value_type: Type,
    /// Between the items of a list.
    pub separator: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Type {
    #[default]
    Text,
    Int,
    Float,
    /// 1,5. Never guessed: 1,234 is a thousand times more in other countries.
    FloatComma,
    Bool,
    Base64,
    Date,
    Time,
    Localtime,
    Datetime,
    Localdatetime,
    Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Element {
    Vertex(Vertex),
    Edge(Edge),
}

impl Rows {
    /// Or why the row is none.
    pub fn element(&self, row: &Cells) -> Result<Element, String> {
        if let Some(width) = self.width {
            row.check_width(width)?;
        }
        let mut properties = Fields::new();
        for property in &self.properties {
            if let Some(value) = property.column.read(row, |cell| property.value(cell))? {
                properties.insert(property.name.clone(), value);
            }
        }
        Ok(match &self.shape {
            Shape::Vertex { id, labels } => {
                Element::Vertex(Vertex { id: id.read(row)?, labels: labels.clone(), properties })
            }
            Shape::Edge { edge_type, from, to, rank } => {
                let rank = rank.as_ref().map_or(Ok(0), |column| column.read(row, own_number))?;
                let id =
                    EdgeId { from: from.read(row)?, edge_type: edge_type.clone(), rank, to: to.read(row)? };
                Element::Edge(Edge { id, properties })
            }
        })
    }
}

impl Column {
    fn read<T>(&self, row: &Cells, parse: impl Fn(&str) -> Result<T, String>) -> Result<T, String> {
        let parsed = match row.get(self.at).map(std::str::from_utf8) {
            Some(Ok(cell)) => parse(cell),
            Some(Err(_)) => Err("not UTF-8; save the file as CSV in UTF-8".into()),
            None => Err(format!("the row has only {}", counted(row.len(), "column"))),
        };
        parsed.map_err(|why| format!("column `{}`: {why}", self.name))
    }
}

impl Id {
    fn read(&self, row: &Cells) -> Result<VertexId, String> {
        self.column.read(row, |cell| match (cell.trim(), self.id_type) {
            ("", _) => Err("the id is empty".into()),
            (cell, IdType::Int) => {
                own_number(cell).map(VertexId::Int).map_err(|why| why + "; use `type: text`")
            }
            (cell, IdType::Text) => Ok(VertexId::Text([self.prefix.as_str(), cell].concat().into())),
        })
    }
}

impl Property {
    /// `None`: the cell is empty.
    fn value(&self, cell: &str) -> Result<Option<Value>, String> {
        if cell.is_empty() || (self.value_type != Type::Text && cell.trim().is_empty()) {
            return Ok(None);
        }
        let Some(separator) = &self.separator else { return self.value_type.value(cell).map(Some) };
        let items = || cell.split(separator.as_str());
        if items().count() > LIST_LEN_MAX {
            return Err(format!("a list of more than {LIST_LEN_MAX} items"));
        }
        let list: Result<_, _> = items().map(|item| self.value_type.value(item.trim())).collect();
        Ok(Some(Value::List(list?)))
    }
}

impl Type {
    fn value(self, cell: &str) -> Result<Value, String> {
        let word = cell.trim();
        let float = |text: &str| text.parse().ok().filter(|float: &f64| float.is_finite()).map(Value::Float);
        let is_any = |words: [&str; 3]| words.iter().any(|one| one.eq_ignore_ascii_case(word));
        let no = |what: &str| format!("`{word:.40}` is not {what}");
        let temporal = |kind| match Temporal::parse(kind, word) {
            Ok(value) => Ok(Value::Temporal(value.encode().into())),
            Err(error) => Err(error.to_string()),
        };
        match self {
            Self::Text => Ok(Value::Text(cell.into())),
            Self::Int => int(word).map(Value::Int),
            Self::Float => float(word).ok_or_else(|| no("a number like 1.5 (for 1,5: `type: float-comma`)")),
            Self::FloatComma => {
                let parsed = float(&word.replace(',', ".")).filter(|_| !word.contains('.'));
                parsed.ok_or_else(|| no("a number like 1,5"))
            }
            Self::Bool if is_any(["true", "yes", "1"]) => Ok(Value::Bool(true)),
            Self::Bool if is_any(["false", "no", "0"]) => Ok(Value::Bool(false)),
            Self::Bool => Err(no("true or false")),
            Self::Base64 => from_base64(word).map(|bytes| Value::Bytes(bytes.into())),
            Self::Date => temporal(Kind::Date),
            Self::Time => temporal(Kind::Time),
            Self::Localtime => temporal(Kind::LocalTime),
            Self::Datetime => temporal(Kind::DateTime),
            Self::Localdatetime => temporal(Kind::LocalDateTime),
            Self::Duration => temporal(Kind::Duration),
        }
    }
}

fn int(cell: &str) -> Result<i64, String> {
    cell.trim().parse().map_err(|_| format!("`{cell:.40}` is not a 64-bit integer"))
}

fn own_number(cell: &str) -> Result<i64, String> {
    match int(cell)? {
        number if number < FRESH_FROM => Ok(number),
        number => Err(format!("{number} is too large: numbers from 2^52 up are reserved for generated IDs")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vertex(value_type: Type, separator: Option<&str>, cells: &[&str]) -> Result<Option<Value>, String> {
        let column = |at: usize| Column { at, name: at.to_string() };
        let id = Id { column: column(0), id_type: IdType::Int, prefix: String::new() };
        let separator = separator.map(Into::into);
        let properties = vec![Property { name: "p".into(), column: column(1), value_type, separator }];
        let shape = Shape::Vertex { id, labels: BTreeSet::new() };
        match (Rows { width: Some(2), shape, properties }).element(&cells.into())? {
            Element::Vertex(mut vertex) => Ok(vertex.properties.remove("p")),
            Element::Edge(edge) => panic!("{edge:?}"),
        }
    }

    #[test]
    fn cells_become_values_of_their_type() {
        for (value_type, cell, value) in [
            (Type::Text, " a ", Some(Value::Text(" a ".into()))),
            (Type::Text, "", None),
            (Type::Int, " -7", Some(Value::Int(-7))),
            (Type::Int, " ", None),
            (Type::Float, "1.5E+3", Some(Value::Float(1500.0))),
            (Type::FloatComma, "1,5", Some(Value::Float(1.5))),
            (Type::Bool, "TRUE", Some(Value::Bool(true))),
            (Type::Base64, "/w==", Some(Value::Bytes(vec![255].into()))),
            (Type::Date, " 1970-01-02", Some(Value::Temporal([3, 128, 0, 0, 0, 0, 0, 0, 1].into()))),
        ] {
            assert_eq!(vertex(value_type, None, &["1", cell, ""]), Ok(value));
        }
        let list = Value::List(vec![Value::Int(1), Value::Int(2)]);
        assert_eq!(vertex(Type::Int, Some(";"), &["1", "1; 2"]), Ok(Some(list)));
    }

    #[test]
    fn nothing_is_guessed() {
        for (value_type, cells, why) in [
            (Type::Int, &["1", "1.23457E+11"][..], "column `1`: `1.23457E+11` is not a 64-bit integer"),
            (Type::Float, &["1", "1,234"], "float-comma"),
            (Type::Float, &["1", "NaN"], "not a number"),
            (Type::FloatComma, &["1", "1.234"], "not a number"),
            (Type::Date, &["1", "01/02/2020"], "'01/02/2020' is not a date: write it in ISO 8601"),
            (Type::Localdatetime, &["1", "2020-01-02T10:00Z"], "is not a localdatetime"),
            (Type::Text, &["", "a"], "the id is empty"),
            (Type::Text, &["4503599627370496", "a"], "2^52"),
            (Type::Text, &["1"], "1 column, but the header has 2"),
            (Type::Text, &["1", "a", "b"], "3 columns"),
        ] {
            let reason = vertex(value_type, None, cells).expect_err(why);
            assert!(reason.contains(why), "{reason}");
        }
    }
}
