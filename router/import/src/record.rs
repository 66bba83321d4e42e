//! A line of `undb export` or `undb kv scan --json`, back to the record that it was. Pure.

use super::reader::Cells;
use super::row::{Rejected, Row};
use crate::export::ends::Ends;
use crate::export::{LITERAL, NAMING, csv};
use serde::Deserialize;
use undb_sdk::{Expiry, Key, PutOptions};
use undb_terminal::bytes_text::from_base64;

/// What `kv::io::record_json` prints. A field that a newer build added is refused: left out, it would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object")]
struct Printed {
    key: Option<String>,
    key_base64: Option<String>,
    sort_key: Option<String>,
    sort_key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    /// In place of the value, after a scan with --keys-only.
    value_len: Option<u64>,
    /// The new record gets one of its own.
    version: Option<u64>,
    #[serde(default)]
    expire_at_ms: u64,
    #[serde(default)]
    kind: u32,
    #[serde(default)]
    naming: String,
    #[serde(default)]
    export: String,
}

/// What a record says about the export that it comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    pub has_literal_keys: bool,
    pub ends: Ends,
}

impl Origin {
    fn parse(naming: &[u8], mark: &[u8]) -> Result<Self, String> {
        Ok(Self { has_literal_keys: is_literal(naming)?, ends: Ends::parse(mark)? })
    }
}

/// Returns true for a line that `undb export` or `undb kv scan --json` has printed.
pub fn is_printed(text: &[u8]) -> bool {
    serde_json::from_slice::<Printed>(text).is_ok_and(|printed| printed.version.is_some())
        && parse(0, text).is_ok()
}

/// The record of a line, with everything but its version.
pub fn row(line: u64, text: &[u8]) -> Result<(Row, Origin), Rejected> {
    parse(line, text).map_err(|reason| Rejected { line, reason, row: text.to_vec() })
}

fn parse(line: u64, text: &[u8]) -> Result<(Row, Origin), String> {
    let printed: Printed =
        serde_json::from_slice(text).map_err(|e| format!("not a record from `undb kv scan --json`: {e}"))?;
    if printed.value_len.is_some() {
        return Err("the record has no value; scan without --keys-only".into());
    }
    let hash = bytes("key", printed.key, printed.key_base64)?.ok_or("no field `key`")?;
    let sort = bytes("sort_key", printed.sort_key, printed.sort_key_base64)?.unwrap_or_default();
    let value = bytes("value", printed.value, printed.value_base64)?.ok_or("no field `value`")?;
    let row = stored(line, Key::new(hash, sort), value.into(), printed.expire_at_ms, printed.kind);
    Ok((row, Origin::parse(printed.naming.as_bytes(), printed.export.as_bytes())?))
}

/// The record of a row that `undb export` has written as CSV.
pub fn csv_row(cells: &Cells, header: csv::Header) -> Result<(Row, Origin), String> {
    // A row that is cut in its last column still parses, but its base64 would be imported as text. An export quotes every key
    // and ends every row, whereas a spreadsheet may do neither.
    if cells.lacks_line_ending() && cells.raw().starts_with(b"\"") {
        return Err("the last row has no line ending, so the file may be truncated; export it again, or add the line ending \
                    if the file is complete"
            .into());
    }
    cells.check_width(header.names().count())?;
    let (key, record) = csv::decode(cells.iter())?;
    let row = stored(cells.line(), key, record.value, record.expire_at_ms, record.kind);
    let mut optional = cells.iter().skip(csv::COLUMNS.len());
    let naming = if header.has_naming { optional.next() } else { None };
    Ok((row, Origin::parse(naming.unwrap_or_default(), optional.next().unwrap_or_default())?))
}

fn is_literal(naming: &[u8]) -> Result<bool, String> {
    match String::from_utf8_lossy(naming).trim() {
        "" => Ok(false),
        LITERAL => Ok(true),
        other => Err(format!("`{NAMING}` is `{other:.40}`, but can only be `{LITERAL}` or empty")),
    }
}

fn stored(line: u64, key: Key, value: bytes::Bytes, expire_at_ms: u64, kind: u32) -> Row {
    let expiry = match expire_at_ms {
        // The pages of a Redis collection must not expire before its top record, whose TTL can be extended.
        0 if undb_types::redis_kind::is_internal(kind) => Expiry::Forever,
        0 => Expiry::Never,
        at_ms => Expiry::AtMs(at_ms),
    };
    Row { line, key, value, options: PutOptions::new().expiry(expiry).kind(kind) }
}

/// A field that `bytes_text::put_bytes` wrote; `None`: it is not there.
fn bytes(name: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(Some(text.into_bytes())),
        (None, Some(text)) => from_base64(&text).map(Some).map_err(|e| format!("field `{name}_base64`: {e}")),
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err(format!("both `{name}` and `{name}_base64` are set")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::export::record_json;
    use undb_sdk::Record;

    #[test]
    fn what_a_scan_prints_comes_back_as_it_was() {
        let texts: [&'static [u8]; 4] = [b"plain", "grün\t\"\\\u{0}\n".as_bytes(), b"\xff\x00\x01", b""];
        let mut line = 0;
        for (hash, sort) in texts.iter().flat_map(|hash| texts.iter().map(move |sort| (*hash, *sort))) {
            for (value, expire_at_ms, kind) in
                [(texts[0], 0, 0), (texts[2], 1_790_000_000_123, 1), (sort, 1, 17)]
            {
                line += 1;
                let key = Key::new(hash, sort);
                let value_len = u32::try_from(value.len()).expect("short");
                let record = Record { value: value.into(), version: line, expire_at_ms, kind, value_len };
                let expiry = if expire_at_ms == 0 { Expiry::Never } else { Expiry::AtMs(expire_at_ms) };
                let options = PutOptions::new().expiry(expiry).kind(kind);
                let wanted = Row { line, key: key.clone(), value: record.value.clone(), options };
                assert_eq!(
                    row(line, record_json(&key, &record, true).to_string().as_bytes()),
                    Ok((wanted, Origin::default()))
                );
            }
        }
    }

    #[test]
    fn what_would_come_back_in_part_is_refused() {
        let record = Record { value_len: 7, version: 3, ..Record::default() };
        let without_value = record_json(&Key::new("k", ""), &record, false).to_string();
        for (text, why) in [
            (&without_value[..], "scan without --keys-only"),
            (r#"{"key":"k","value":"v","version":1,"colour":"red"}"#, "unknown field `colour`"),
            (r#"{"key":"k","value":"v","version":1,"naming":"new"}"#, "`naming` is `new`"),
            (r#"{"key":"k","value":"v","export":"middle"}"#, "`export` is `middle`"),
            (r#"{"value":"v","version":1}"#, "no field `key`"),
            (r#"{"key":"k","value":"v","value_base64":"dg==","version":1}"#, "both `value`"),
            (r#"{"key":"k","value_base64":"%","version":1}"#, "not base64"),
            ("{", "not a record from `undb kv scan --json`"),
        ] {
            let rejected = row(9, text.as_bytes()).expect_err(text);
            assert!(rejected.reason.contains(why) && rejected.line == 9, "{text}: {}", rejected.reason);
            assert_eq!(rejected.row, text.as_bytes());
        }
    }
}
