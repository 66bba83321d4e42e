//! The file that `undb link repair` writes and `undb link replay` reads: one line of JSON for each record.
//!
//! The first line of a lost value has `table`, `seen` and `parts`, which is the number of the following lines that belong to it.
//! Its `group` is shared by the values that are valid only together, and is 0 if those are unknown. Older files have no groups.
//! Its lines have `maybe_lost` instead of `written_here` if it is unknown whether the other site had received it.
//!
//! The first record that a run of the repair saves has `"repair": "begin"`, and a finished run appends [`END`]. A file in which no
//! end follows the last beginning is truncated, or its repair was interrupted. Files of version 0.1.2 have neither mark.

use super::storage::Source;
use crate::bytes_text::{from_base64, put_bytes};
use crate::exit::{Failure, Outcome};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;
use undb_link::{Replaced, SeenVersions};
use undb_proto::v1::SiteRecord;
use undb_redis::StoredValue;
use undb_sdk::{Key, Record};
use undb_types::stamp_time_ms;

/// The last line of a finished repair. Readers that do not know it skip it, because it is no lost write.
pub(super) const END: &[u8] = b"{\"repair\":\"end\",\"written_here\":false}\n";

/// Returns the lines of some records. `is_first` says that this run of the repair has saved nothing before them.
pub(super) fn encode(table: &str, replaced: &[Replaced], is_first: bool) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    for Replaced { key, record, parts, lost_after, group, may_have_arrived, is_graph } in replaced {
        let mut first = line(key, record.as_ref());
        if is_first && out.is_empty() {
            first.insert("repair".into(), "begin".into());
        }
        if let Some(seen) = lost_after {
            let fields = [
                ("table", json!(table)),
                ("seen", json!(seen)),
                ("parts", json!(parts.len())),
                ("group", json!(group)),
            ];
            first.extend(
                fields
                    .into_iter()
                    .chain(is_graph.then(|| ("graph", json!(true))))
                    .map(|(name, value)| (name.into(), value)),
            );
        }
        for mut object in std::iter::once(first).chain(parts.iter().map(|(key, part)| line(key, Some(part))))
        {
            object.insert("written_here".into(), (lost_after.is_some() && !may_have_arrived).into());
            object.extend(may_have_arrived.then(|| ("maybe_lost".into(), true.into())));
            writeln!(out, "{}", Value::Object(object))?;
        }
    }
    Ok(out)
}

fn line(key: &Key, record: Option<&SiteRecord>) -> Map<String, Value> {
    let mut object = Map::new();
    put_bytes(&mut object, "key", &key.hash);
    if !key.sort.is_empty() {
        put_bytes(&mut object, "sort_key", &key.sort);
    }
    if let Some(record) = record {
        put_bytes(&mut object, "value", &record.value);
        let numbers = [
            ("version", record.version),
            ("time_ms", stamp_time_ms(record.version)),
            ("expire_at_ms", record.expire_at_ms),
            ("kind", record.kind.into()),
        ];
        object.extend(numbers.map(|(name, number)| (name.to_owned(), number.into())));
    } else {
        object.insert("deleted".into(), true.into());
    }
    object
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
enum RunMark {
    Begin,
    End,
}

#[derive(Deserialize)]
struct Line {
    repair: Option<RunMark>,
    key: Option<String>,
    key_base64: Option<String>,
    sort_key: Option<String>,
    sort_key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    written_here: bool,
    #[serde(default)]
    maybe_lost: bool,
    #[serde(default)]
    deleted: bool,
    #[serde(default)]
    expire_at_ms: u64,
    #[serde(default)]
    kind: u32,
    table: Option<String>,
    seen: Option<SeenVersions>,
    group: Option<u64>,
    #[serde(default)]
    parts: usize,
    #[serde(default)]
    graph: bool,
}

/// A value with a write that the primary lacks. It can be incomplete if a crash has interrupted the repair.
pub(super) struct LostValue {
    pub value: StoredValue,
    pub seen: SeenVersions,
    pub group: Option<u64>,
    pub is_graph: bool,
}

impl LostValue {
    pub fn bytes(&self) -> usize {
        let StoredValue { key, top, parts } = &self.value;
        let records = top.iter().map(|top| (key, top)).chain(parts.iter().map(|(key, part)| (key, part)));
        records.map(|(key, record)| key.hash.len() + key.sort.len() + record.value.len()).sum()
    }
}

/// Reads the lost values of one table.
pub(super) struct LostValues<'a> {
    path: &'a Path,
    table: &'a str,
    lines: io::Split<BufReader<Box<dyn Read + Send>>>,
    number: u64,
    /// The value that is being read, and the number of its parts.
    open: Option<(LostValue, usize)>,
    /// The numbers of the lines that end in the middle of their record.
    pub cut_off: Vec<u64>,
    /// The number of lost values that belong to other tables.
    pub of_other_tables: u64,
    /// A run of the repair has begun in the lines so far, and has not ended.
    pub lacks_end: bool,
}

impl<'a> LostValues<'a> {
    pub fn open(source: &Source, path: &'a Path, table: &'a str) -> Outcome<Self> {
        let file = source.reader().map_err(|error| Failure::file(path, &error))?;
        Ok(Self {
            path,
            table,
            lines: BufReader::new(file).split(b'\n'),
            number: 0,
            open: None,
            cut_off: Vec::new(),
            of_other_tables: 0,
            lacks_end: false,
        })
    }

    pub fn next(&mut self) -> Outcome<Option<LostValue>> {
        while let Some(mut line) = self.next_line()? {
            let (key, record) = self.record(&mut line)?;
            match (line.seen, &mut self.open, record) {
                (Some(_), _, _) if line.table.as_deref() != Some(self.table) => {
                    self.of_other_tables += 1;
                    (0..line.parts).try_for_each(|_| self.next_line().map(drop))?;
                }
                (Some(seen), open, top) => {
                    let lost = LostValue {
                        value: StoredValue { key, top, parts: Vec::new() },
                        seen,
                        group: line.group,
                        is_graph: line.graph,
                    };
                    if let Some((previous, _)) = open.replace((lost, line.parts)) {
                        return Ok(Some(previous));
                    }
                }
                (None, Some((lost, parts)), Some(record))
                    if lost.value.parts.len() < *parts && key.hash == lost.value.key.hash =>
                {
                    lost.value.parts.push((key, record));
                }
                (None, _, _) => {
                    return Err(self.invalid(
                        "the record has no `seen`, and is no part of the value before it. The file was edited, or is from a \
                         version that did not record which writes were lost; such a file cannot be replayed safely",
                    ));
                }
            }
        }
        Ok(self.open.take().map(|(lost, _)| lost))
    }

    fn invalid(&self, why: impl std::fmt::Display) -> Failure {
        Failure::invalid(format!("{}, line {}: {why}", self.path.display(), self.number))
    }

    /// Returns the next line that is marked as lost, or as possibly lost.
    fn next_line(&mut self) -> Outcome<Option<Line>> {
        const ADVICE: &str = "give the file of `undb link repair --save`";
        while let Some(bytes) = self.lines.next() {
            self.number += 1;
            let bytes = bytes.map_err(|error| Failure::file(self.path, &error))?;
            let text = match std::str::from_utf8(&bytes) {
                Ok(text) => text,
                // The line ends in the middle of a character.
                Err(error) if error.error_len().is_none() => {
                    self.cut_off.push(self.number);
                    continue;
                }
                Err(error) => return Err(self.invalid(format!("{error}; {ADVICE}"))),
            };
            let text = text.trim_start_matches('\u{feff}').trim();
            match serde_json::from_str::<Line>(text) {
                Ok(line) => {
                    self.lacks_end =
                        line.repair.as_ref().map_or(self.lacks_end, |mark| *mark == RunMark::Begin);
                    if line.written_here || line.maybe_lost {
                        return Ok(Some(line));
                    }
                }
                Err(error) if error.is_eof() => {
                    self.cut_off.extend((!text.is_empty()).then_some(self.number))
                }
                Err(error) => return Err(self.invalid(format!("{error}; {ADVICE}"))),
            }
        }
        Ok(None)
    }

    fn record(&self, line: &mut Line) -> Outcome<(Key, Option<Record>)> {
        let bytes = |text: &mut Option<String>, base64: &Option<String>| match base64 {
            Some(base64) => {
                from_base64(base64).map(|bytes| Some(Bytes::from(bytes))).map_err(|why| self.invalid(why))
            }
            None => Ok(text.take().map(Bytes::from)),
        };
        let hash =
            bytes(&mut line.key, &line.key_base64)?.ok_or_else(|| self.invalid("the record has no `key`"))?;
        let sort = bytes(&mut line.sort_key, &line.sort_key_base64)?.unwrap_or_default();
        let value = bytes(&mut line.value, &line.value_base64)?;
        if value.is_some() == line.deleted {
            return Err(self.invalid("the record needs either `value` or `deleted`"));
        }
        let record = value.map(|value| Record {
            value,
            kind: line.kind,
            expire_at_ms: line.expire_at_ms,
            ..Record::default()
        });
        Ok((Key { hash, sort }, record))
    }
}
