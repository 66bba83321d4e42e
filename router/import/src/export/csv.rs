//! A record as a row of CSV, and back.
//!
//! A cell that a spreadsheet could take for a formula, a number, a date or a truth value begins with an apostrophe, which is
//! removed on import. The column `base64` names the columns that are in base64.

use super::{NAMING, ends};
use undb_sdk::{Key, Record};
use undb_terminal::bytes_text::{from_base64, to_base64};

pub const COLUMNS: [&str; 6] = ["key", "sort_key", "value", "expire_at_ms", "kind", "base64"];
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// The optional columns of an export, which follow [`COLUMNS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub has_naming: bool,
    pub has_marks: bool,
}

impl Header {
    /// Returns the header that has exactly these cells, if there is one.
    pub fn parse<'a>(cells: impl Iterator<Item = &'a [u8]> + Clone) -> Option<Self> {
        let all = [(false, true), (true, true), (false, false), (true, false)];
        let mut all = all.into_iter().map(|(has_naming, has_marks)| Self { has_naming, has_marks });
        all.find(|header| header.names().map(str::as_bytes).eq(cells.clone()))
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let optional = [self.has_naming.then_some(NAMING), self.has_marks.then_some(ends::FIELD)];
        COLUMNS.into_iter().chain(optional.into_iter().flatten())
    }
}

/// Returns true if a text begins with the header of an export, possibly as a spreadsheet has saved it.
pub fn has_header(text: &[u8]) -> bool {
    let line = text.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let names = line.trim_start_matches('\u{feff}').split([',', ';', '\t']);
    Header::parse(names.map(|name| name.trim_matches('"').as_bytes())).is_some()
}

/// Returns true if a spreadsheet shows this text as it is.
fn stays_text(text: &str) -> bool {
    let starts_with =
        |word: &&str| text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    let could_be_date = MONTHS.iter().any(starts_with) && text.contains(|c: char| c.is_ascii_digit());
    text.starts_with(|c: char| c.is_alphabetic() || "{[_/".contains(c))
        && !could_be_date
        && !["true", "false"].iter().any(|word| text.trim_end().eq_ignore_ascii_case(word))
}

fn push_cell(row: &mut String, text: &str) {
    if !text.is_empty() {
        row.push_str(if stays_text(text) { "\"" } else { "\"'" });
        row.push_str(&text.replace('"', "\"\""));
        row.push('"');
    }
    row.push(',');
}

/// Returns the row of a record, without the optional columns and the line feed.
pub fn encode(key: &Key, record: &Record) -> String {
    let (mut row, mut encoded) = (String::new(), Vec::new());
    let is_unsafe = |c: char| c.is_control() && c != '\n' && c != '\t';
    for (name, bytes) in COLUMNS.into_iter().zip([&key.hash, &key.sort, &record.value]) {
        match std::str::from_utf8(bytes).ok().filter(|text| !text.contains(is_unsafe)) {
            Some(text) => push_cell(&mut row, text),
            None => {
                push_cell(&mut row, &to_base64(bytes));
                encoded.push(name);
            }
        }
    }
    push_cell(
        &mut row,
        &if record.expire_at_ms == 0 { String::new() } else { record.expire_at_ms.to_string() },
    );
    row.push_str(&format!("{},{}", record.kind, encoded.join(" ")));
    row
}

/// Returns the record of a row's cells.
pub fn decode<'a>(cells: impl Iterator<Item = &'a [u8]>) -> Result<(Key, Record), String> {
    let cells: Vec<&[u8]> = cells.map(|cell| cell.strip_prefix(b"'").unwrap_or(cell)).collect();
    let [_, _, _, expire_at_ms, kind, encoded, ..] = cells[..] else {
        return Err(format!("the row has fewer than {} columns", COLUMNS.len()));
    };
    let encoded = String::from_utf8_lossy(encoded);
    if let Some(other) = encoded.split_whitespace().find(|name| !COLUMNS[..3].contains(name)) {
        return Err(format!("column `base64` has `{other:.40}`, but can name only key, sort_key and value"));
    }
    let bytes = |at: usize| match encoded.split_whitespace().any(|name| name == COLUMNS[at]) {
        true => from_base64(&String::from_utf8_lossy(cells[at]))
            .map_err(|why| format!("column `{}`: {why}", COLUMNS[at])),
        false => Ok(cells[at].to_vec()),
    };
    let (expire_at_ms, kind) = (number("expire_at_ms", expire_at_ms)?, number("kind", kind)?);
    Ok((
        Key::new(bytes(0)?, bytes(1)?),
        Record { value: bytes(2)?.into(), expire_at_ms, kind, ..Record::default() },
    ))
}

fn number<T: std::str::FromStr + Default>(name: &str, cell: &[u8]) -> Result<T, String> {
    match String::from_utf8_lossy(cell).trim() {
        "" => Ok(T::default()),
        text => text.parse().map_err(|_| format!("column `{name}`: `{text:.40}` is not a whole number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_spreadsheet_would_interpret_gets_an_apostrophe() {
        let row = |text: &'static str| {
            encode(&Key::new("k", ""), &Record { value: text.into(), ..Record::default() })
        };
        for text in [
            "=1+1", "+1", "-1", "@a", "\t=1", " =1", "007", "1e5", "'a", "TRUE", "MARCH1", "Sep 2", "＝1",
            "(1)",
        ] {
            assert_eq!(row(text), format!("\"k\",,\"'{text}\",,0,"));
        }
        for text in ["user:1", "Mary", "{}", "Köln"] {
            assert_eq!(row(text), format!("\"k\",,\"{text}\",,0,"));
        }
        assert_eq!(row("\r=1"), "\"k\",,\"DT0x\",,0,value");
    }
}
