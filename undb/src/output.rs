//! Writing to stdout and stderr: a closed pipe changes neither what a command does nor its exit code; tables align; JSON and YAML are exact.
//!
//! Text from users and servers can contain terminal control sequences, so everything is escaped here. The exceptions are
//! [`data`] when stdout is not a terminal, and [`offer`].

use crate::exit::{Failure, Outcome};
use serde_json::Value;
use std::io::{ErrorKind, IsTerminal, Write};

pub use undb_terminal::output::{note, printable};

/// How objects are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Aligned columns
    Table,
    /// Aligned columns, with additional fields
    Wide,
    /// One JSON document
    Json,
    /// YAML documents that `undb apply` accepts
    Yaml,
}

/// Writes text to stdout, [`printable`], and flushes it. The command goes on when nobody reads any more: else `apply | head -1`
/// would apply a part, and `backup verify | head -1` would miss damage, both with exit code 0.
pub fn bytes(bytes: &[u8]) -> Outcome<()> {
    offer(printable(bytes).as_bytes()).map(|_is_read| ())
}

/// Writes stored bytes: unchanged to a file or a pipe, and escaped to a terminal.
pub fn data(data: &[u8]) -> Outcome<()> {
    if is_terminal() { bytes(data) } else { offer(data).map(|_is_read| ()) }
}

/// Escapes line feeds and tabs too, so that a value cannot pass for another line or column.
pub fn one_line(text: &str) -> String {
    printable(text.as_bytes()).replace('\n', "\\n").replace('\t', "\\t")
}

/// Writes bytes as they are, for a command that does nothing but print. False: whoever read us has seen enough.
pub fn offer(bytes: &[u8]) -> Outcome<bool> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::local(format!("cannot write to stdout: {error}"))),
    }
}

/// Writes one line to stdout.
pub fn line(text: impl AsRef<str>) -> Outcome<()> {
    let mut text = text.as_ref().to_owned();
    text.push('\n');
    bytes(text.as_bytes())
}

/// True when a person looks at stdout.
pub fn is_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// Prints objects in the chosen form.
pub fn objects(objects: &[Value], format: Format, columns: &[Column]) -> Outcome<()> {
    match format {
        Format::Json => {
            // One object alone, several as a list: what kubectl does, so that jq scripts carry over.
            let value = match objects {
                [one] => one.clone(),
                many => {
                    serde_json::json!({"apiVersion": undb_spec::API_VERSION, "kind": "List", "items": many})
                }
            };
            line(serde_json::to_string_pretty(&value).map_err(Failure::internal)?)
        }
        Format::Yaml => {
            let documents: Result<Vec<String>, _> = objects.iter().map(serde_yaml::to_string).collect();
            data(documents.map_err(Failure::internal)?.join("---\n").as_bytes())
        }
        Format::Table | Format::Wide => {
            let shown: Vec<&Column> =
                columns.iter().filter(|c| !c.wide_only || format == Format::Wide).collect();
            let mut rows = vec![shown.iter().map(|c| c.title.to_owned()).collect()];
            rows.extend(objects.iter().map(|o| shown.iter().map(|c| (c.cell)(o)).collect::<Vec<String>>()));
            bytes(aligned(&rows).as_bytes())
        }
    }
}

/// One column of a listing.
pub struct Column {
    pub title: &'static str,
    pub wide_only: bool,
    pub cell: fn(&Value) -> String,
}

/// Rows with every column as wide as its widest cell; the last one as it is.
pub fn aligned(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| one_line(cell)).collect()).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |c: usize| rows.iter().filter_map(|r| r.get(c)).map(|s| s.chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut out = String::new();
    for row in &rows {
        for (c, cell) in row.iter().enumerate() {
            out.push_str(cell);
            if c + 1 < row.len() {
                let pad = widths[c].saturating_sub(cell.chars().count()) + 2;
                out.extend(std::iter::repeat_n(' ', pad));
            }
        }
        out.push('\n');
    }
    out
}

/// A field by JSON pointer as a short text; `-` when it is not there.
pub fn field(object: &Value, pointer: &str) -> String {
    match object.pointer(pointer) {
        None | Some(Value::Null) => "-".into(),
        Some(Value::String(text)) if text.is_empty() => "-".into(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_and_the_last_has_no_padding() {
        let rows = vec![vec!["NAME".into(), "READY".into()], vec!["default".into(), "yes".into()]];
        assert_eq!(aligned(&rows), "NAME     READY\ndefault  yes\n");
    }

    #[test]
    fn control_characters_are_escaped_and_json_keeps_its_meaning() {
        assert_eq!(printable(b"a\x1b[31m\r\xff\n\t\\"), "a\\x1b[31m\\r\\xff\n\t\\");
        let value = Value::from("\u{1b}\u{7f}\u{9b}\u{202e}\\grün");
        let json = printable(value.to_string().as_bytes()).into_owned();
        assert_eq!(json, r#""\u001b\u007f\u009b\u202e\\grün""#);
        assert_eq!(serde_json::from_str::<Value>(&json).expect("JSON"), value);
        assert_eq!(aligned(&[vec!["a\nb\x07".into(), "c".into()]]), "a\\nb\\x07  c\n");
    }

    #[test]
    fn a_missing_field_is_a_dash() {
        let object = serde_json::json!({"a": {"b": 3, "c": ""}});
        assert_eq!(
            (field(&object, "/a/b"), field(&object, "/a/c"), field(&object, "/x")),
            ("3".into(), "-".into(), "-".into())
        );
    }
}
