//! One line or row to a key and a value. Pure.

use super::reader::{Cells, Sheet, Wanted, json};
use super::template::{Piece, Template};
use bytes::Bytes;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::borrow::Cow;
use undb_sdk::{Key, PutOptions};
use undb_terminal::bytes_text::{self, to_base64};
use undb_types::VALUE_BYTES_MAX;

/// Holds the largest value even if each of its bytes is a doubled quote.
pub const CSV_ROW_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + (8 << 20);
/// JSON takes up to six bytes for one: \u0000.
pub const JSON_ROW_BYTES_MAX: usize = 7 * VALUE_BYTES_MAX;
/// The file of rejected rows keeps this much of a row.
const REJECTED_BYTES_MAX: usize = 1 << 20;

/// What the rows of a file are.
#[derive(Clone, Debug)]
pub enum Rows {
    /// Records, as `undb kv scan --json` prints them.
    Records,
    /// Somebody else's.
    Mapped(Mapping),
}

/// How rows become records.
#[derive(Clone, Debug)]
pub struct Mapping {
    key: Template,
    sort_key: Option<Template>,
    value: Option<String>,
    /// The columns that the key, the sort key and the value use, each once.
    columns: Vec<String>,
    /// `columns`, followed by each of them with the suffix `_base64`.
    json_fields: Vec<String>,
}

/// Where one CSV file has the columns of a [`Mapping`].
pub struct CsvColumns {
    width: usize,
    /// The position of each of the mapping's columns.
    positions: Vec<usize>,
    /// The fields of the JSON object, in the order of their names. Empty with `--value`.
    fields: Vec<ObjectField>,
}

struct ObjectField {
    at: usize,
    /// The name as a JSON string, without its closing quote.
    name: String,
    is_unnamed: bool,
}

/// A record to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub line: u64,
    pub key: Key,
    pub value: Bytes,
    pub options: PutOptions,
}

/// A row that cannot be one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejected {
    pub line: u64,
    pub reason: String,
    /// As it was read, or what would have been written.
    pub row: Vec<u8>,
}

impl Rejected {
    /// Copies only as much of a long row as [`Self::to_json`] needs.
    pub fn new(line: u64, reason: String, row: &[u8]) -> Self {
        Self { line, reason, row: row[..row.len().min(REJECTED_BYTES_MAX + 1)].to_vec() }
    }

    /// As one line of the file of rejected rows. `file` is given if the import has several.
    pub fn to_json(&self, file: Option<&str>) -> String {
        let mut object = Map::new();
        object.extend(file.map(|file| ("file".to_owned(), file.into())));
        object.insert("line".into(), self.line.into());
        object.insert("reason".into(), self.reason.clone().into());
        let start = &self.row[..self.row.len().min(REJECTED_BYTES_MAX)];
        let kept = match std::str::from_utf8(start) {
            // The cut has split a character.
            Err(error) if error.error_len().is_none() && start.len() < self.row.len() => error.valid_up_to(),
            _ => start.len(),
        };
        bytes_text::put_bytes(&mut object, "row", &self.row[..kept]);
        if kept < self.row.len() {
            object.insert("truncated".into(), true.into());
        }
        Value::Object(object).to_string()
    }
}

impl Rows {
    /// Names them in a checkpoint: others must not go on with it.
    pub fn describe(&self) -> String {
        let Self::Mapped(mapping) = self else { return "records".into() };
        format!(
            "key={} sort_key={} value={}",
            mapping.key,
            mapping.sort_key.as_ref().map_or(String::new(), ToString::to_string),
            mapping.value.as_deref().unwrap_or("(row)"),
        )
    }
}

impl Mapping {
    pub fn new(key: Template, sort_key: Option<Template>, value: Option<String>) -> Self {
        let pieces = std::iter::once(&key).chain(&sort_key).flat_map(|template| &template.pieces);
        let named =
            pieces.filter_map(|piece| if let Piece::Column(name) = piece { Some(name) } else { None });
        let mut columns: Vec<String> = named.chain(&value).cloned().collect();
        columns.sort();
        columns.dedup();
        let encoded = columns.iter().map(|name| format!("{name}_base64"));
        let json_fields = columns.iter().cloned().chain(encoded).collect();
        Self { key, sort_key, value, columns, json_fields }
    }

    /// What a CSV file must have.
    pub fn wanted(&self) -> Wanted {
        Wanted {
            columns: self.columns.clone(),
            is_whole_row: self.value.is_none(),
            row_bytes_max: CSV_ROW_BYTES_MAX,
        }
    }

    /// Finds the columns once, because a missing one would reject every row.
    pub fn csv_columns(&self, sheet: &Sheet) -> Result<CsvColumns, String> {
        let positions = self.columns.iter().map(|name| sheet.column(name)).collect::<Result<Vec<_>, _>>()?;
        let (names, mut order) = (sheet.names(), Vec::new());
        if let Some(beyond) = positions.iter().find(|at| !names.is_empty() && **at >= names.len()) {
            let (file, width) = (sheet.text().name(), names.len());
            return Err(format!("{file} has no column {}; its first row has {width}", beyond + 1));
        }
        if self.value.is_none() {
            sheet.check_unique_names()?;
            order.extend(0..names.len());
            order.sort_by_key(|at| &names[*at]);
        }
        let field = |at: usize| {
            let mut name = Value::from(names[at].as_str()).to_string();
            name.pop();
            ObjectField { at, name, is_unnamed: sheet.is_unnamed(at) }
        };
        Ok(CsvColumns { width: names.len(), positions, fields: order.into_iter().map(field).collect() })
    }

    /// A JSON object.
    pub fn json_row(&self, line: u64, text: &[u8]) -> Result<Row, String> {
        let mut fields = json::fields(text, &self.json_fields)?;
        for (index, name) in self.columns.iter().enumerate() {
            if name.contains('.') && fields[index].or(fields[self.columns.len() + index]).is_none() {
                fields[index] = json::at_path(text, name)?;
            }
            if is_array(fields[index]) && self.is_in_key(name) {
                return Err(format!(
                    "field `{name}` is an array, which cannot be a key; name an item of it, such as `{name}.0`"
                ));
            }
            if let Some(object) = fields[index].map(RawValue::get).filter(|json| json.starts_with('{'))
                && self.is_in_key(name)
            {
                let inner = object.split('"').nth(1).unwrap_or("FIELD");
                return Err(format!(
                    "field `{name}` is an object, which cannot be a key; name a field inside it, such as `{name}.{inner:.60}`"
                ));
            }
        }
        let column = |index: usize| {
            json_column(&self.columns[index], fields[index], fields[self.columns.len() + index])
        };
        self.row(line, column, || text.to_vec())
    }

    fn is_in_key(&self, name: &str) -> bool {
        self.key.pieces.iter().any(|piece| matches!(piece, Piece::Column(column) if column == name))
    }

    /// A row of CSV.
    pub fn csv_row(&self, columns: &CsvColumns, row: &Cells) -> Result<Row, String> {
        row.check_width(columns.width)?;
        let column = |index: usize| match columns.positions[index] {
            at if row.is_null(at) => Err(format!("column `{}` is null", self.columns[index])),
            at => Ok(Cow::Borrowed(row.get(at).unwrap_or_default())),
        };
        self.row(row.line(), column, || csv_object(&columns.fields, row))
    }

    /// `column` takes an index into `self.columns`.
    fn row<'a>(
        &self,
        line: u64,
        column: impl Fn(usize) -> Result<Cow<'a, [u8]>, String>,
        whole_row: impl FnOnce() -> Vec<u8>,
    ) -> Result<Row, String> {
        let column = |name: &String| column(self.columns.partition_point(|other| other < name));
        let (hash, has_content) = filled(&self.key, column)?;
        if !has_content {
            return Err("the key is empty".into());
        }
        let sort = self.sort_key.as_ref().map(|template| filled(template, column)).transpose()?;
        let value = match &self.value {
            Some(name) => column(name)?.into_owned(),
            None => whole_row(),
        };
        let key = Key::new(hash, sort.unwrap_or_default().0);
        Ok(Row { line, key, value: value.into(), options: PutOptions::new() })
    }
}

fn is_array(field: Option<&RawValue>) -> bool {
    field.is_some_and(|json| json.get().starts_with('['))
}

/// Returns the filled template, and whether any of its columns has content.
fn filled<'a>(
    template: &Template,
    column: impl Fn(&String) -> Result<Cow<'a, [u8]>, String>,
) -> Result<(Vec<u8>, bool), String> {
    let (mut out, mut has_content) = (Vec::new(), false);
    for piece in &template.pieces {
        match piece {
            Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
            Piece::Column(name) => {
                let content = column(name)?;
                has_content |= !content.is_empty();
                out.extend_from_slice(&content);
            }
        }
    }
    Ok((out, has_content))
}

/// A field as bytes: a string without its quotes, `NAME_base64` decoded, and anything else as it is written.
fn json_column<'a>(
    name: &str,
    field: Option<&'a RawValue>,
    encoded: Option<&RawValue>,
) -> Result<Cow<'a, [u8]>, String> {
    let string =
        |json: &str| serde_json::from_str::<String>(json).map_err(|e| format!("field `{name}`: {e}"));
    match (field.map(RawValue::get), encoded.map(RawValue::get)) {
        (Some("null"), _) => Err(format!("field `{name}` is null")),
        (Some(json), _) if json.starts_with('"') => Ok(string(json)?.into_bytes().into()),
        (Some(json), _) => Ok(json.as_bytes().into()),
        (None, Some(json)) if json.starts_with('"') => bytes_text::from_base64(&string(json)?)
            .map(Cow::from)
            .map_err(|e| format!("field `{name}_base64`: {e}")),
        (None, _) => Err(format!("no field `{name}`")),
    }
}

fn csv_object(fields: &[ObjectField], row: &Cells) -> Vec<u8> {
    let names_len: usize = fields.iter().map(|field| field.name.len() + 4).sum();
    let mut object = Vec::with_capacity(names_len + row.raw().len() + 2);
    object.push(b'{');
    for field in fields {
        let cell = row.get(field.at).unwrap_or_default();
        if field.is_unnamed && cell.is_empty() {
            continue;
        }
        if object.len() > 1 {
            object.push(b',');
        }
        object.extend_from_slice(field.name.as_bytes());
        let (suffix, text) = match std::str::from_utf8(cell) {
            Ok(text) => ("\":", Cow::from(text)),
            Err(_) => ("_base64\":", Cow::from(to_base64(cell))),
        };
        object.extend_from_slice(suffix.as_bytes());
        let value = (!row.is_null(field.at)).then_some(text);
        serde_json::to_writer(&mut object, &value).expect("text can be written to a Vec");
    }
    object.push(b'}');
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(key: &str, value: Option<&str>) -> Mapping {
        Mapping::new(key.parse().expect("template"), None, value.map(Into::into))
    }

    #[test]
    fn a_json_line_is_a_value_as_a_whole_or_by_column() {
        let line = br#"{"p": "vim", "v": 9, "s": "text\n"}"#;
        let row = mapping("{p}/{v}", None).json_row(3, line).expect("fits");
        assert_eq!((row.key, &row.value[..]), (Key::new("vim/9", ""), &line[..]));
        let row = mapping("p", Some("s")).json_row(3, line).expect("fits");
        assert_eq!(&row.value[..], b"text\n");
        let row = mapping("k", Some("b"));
        let row = row.json_row(1, br#"{"k_base64": "/w==", "b_base64": "AAE="}"#).expect("fits");
        assert_eq!((row.key, &row.value[..]), (Key::new(&b"\xff"[..], ""), &b"\x00\x01"[..]));
    }

    #[test]
    fn json_numbers_keep_their_text() {
        let nested = r#"{"z":123456789012345678901,"a":19.90}"#;
        for text in ["100000000000000000001", "1.10", "1e3", "1E+400", "-0", nested] {
            let line = format!(r#"{{"n": {text} , "other": 1e999}}"#);
            let row = mapping("other", Some("n")).json_row(1, line.as_bytes()).expect("fits");
            assert_eq!(row.value, text.as_bytes());
            let key = mapping("n", None).json_row(1, line.as_bytes()).map(|row| row.key.hash);
            assert_eq!(key.ok(), (text != nested).then(|| Bytes::from(text)));
        }
    }

    #[test]
    fn a_path_reaches_into_objects_and_arrays() {
        let line = br#"{"Item":{"id":{"S":"a"},"x.y":[7,{"z":1.10}]},"a.b":"flat","a":{"b":"deep"},"_id":{"$oid":"65a"}}"#;
        let key = |template: &str| mapping(template, None).json_row(1, line).map(|row| row.key.hash);
        assert_eq!(key("Item.id.S"), Ok("a".into()));
        assert_eq!(key("{_id.$oid}/{Item.x.y.0}/{Item.x.y.1.z}/{a.b}"), Ok("65a/7/1.10/flat".into()));
        for missing in ["Item.id.N", "Item.id.S.more", "Item.x.y.2", "Item.", ".Item"] {
            assert_eq!(key(missing), Err(format!("no field `{missing}`")));
        }
        assert!(key("user/{_id}").expect_err("an object").contains("such as `_id.$oid`"));
        assert!(key("Item.x.y").expect_err("an array").contains("such as `Item.x.y.0`"));
    }

    #[test]
    fn a_row_that_does_not_fit_says_why() {
        let mapping = mapping("x/{p}", None);
        for (line, want) in [
            (&b"[1]"[..], "not a JSON object"),
            (b"{", "not a JSON object"),
            (b"// exported", "JSON has no comments"),
            (b"{\"p\": -Infinity}", "JSON has no NaN or Infinity"),
            (b"{\"p\": NaN}", "JSON has no NaN or Infinity"),
            (b"{\"p\": 1}{\"p\": 2}", "not a JSON object"),
            (b"{\"q\": 1}", "no field `p`"),
            (b"{\"p\": [1]}", "such as `p.0`"),
            (b"{\"p\": null}", "field `p` is null"),
            (b"{\"p\": \"\"}", "the key is empty"),
            (b"{\"p\": 1, \"p\": 2}", "field `p` occurs twice"),
            (b"{\"p\": \"K\xf6ln\"}", "--encoding"),
        ] {
            let reason = mapping.json_row(7, line).expect_err("does not fit");
            assert!(reason.contains(want), "{reason}");
        }
    }

    #[test]
    fn a_huge_rejected_row_is_truncated() {
        let rejected = Rejected::new(2, "r".into(), "€".repeat(REJECTED_BYTES_MAX).as_bytes());
        let json = rejected.to_json(None);
        assert!(json.len() < REJECTED_BYTES_MAX + 100 && json.ends_with("€\",\"truncated\":true}"));
    }
}
