//! Reads JSON objects: one per line, in an array, or indented over several lines. Numbers keep the text they have in the file.

use super::sheet::too_long;
use super::text::{BYTE_ORDER_MARK, Line, Text};
use crate::failure::Outcome;
use serde::de::{Deserializer as _, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::collections::VecDeque;

/// A file that is read object by object.
pub struct Objects {
    text: Text,
    /// In JSON Lines, a damaged line does not affect the next one. In other layouts it hides where objects end.
    is_lines: bool,
    /// The line of the `[` whose array is being read.
    array_line: Option<u64>,
    bytes_max: usize,
    object: Vec<u8>,
    line: u64,
    /// The path of the array that has the rows, if each object of the file wraps one.
    rows_path: Option<String>,
    /// The rows of that array that have not been returned.
    rows: VecDeque<Vec<u8>>,
}

/// True if a text starts like an object or an array of objects.
pub fn is_json(sample: &[u8]) -> bool {
    let mut tokens = sample.iter().filter(|byte| !byte.is_ascii_whitespace());
    matches!(
        (tokens.next(), tokens.next()),
        (Some(b'{'), Some(b'"' | b'}')) | (Some(b'['), Some(b'{' | b']'))
    )
}

impl Objects {
    pub fn open(mut text: Text, bytes_max: usize) -> Outcome<Self> {
        let sample = text.sample()?.trim_ascii();
        let first_line = sample.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
        let mut values = serde_json::Deserializer::from_slice(sample).into_iter::<IgnoredAny>();
        let spans_lines = match values.next() {
            Some(Ok(_)) => values.byte_offset() > first_line.len(),
            Some(Err(error)) => first_line == b"{" || (error.is_eof() && sample.len() > first_line.len()),
            None => false,
        };
        let is_lines = !sample.starts_with(b"[") && !spans_lines;
        if text.ahead()?.starts_with(BYTE_ORDER_MARK) {
            text.consume(BYTE_ORDER_MARK.len());
        }
        Ok(Self {
            text,
            is_lines,
            array_line: None,
            bytes_max,
            object: Vec::new(),
            line: 0,
            rows_path: None,
            rows: VecDeque::new(),
        })
    }

    /// Returns the items of the array at this path of each object, instead of the object.
    pub fn with_rows_at(self, rows_path: Option<String>) -> Self {
        Self { rows_path, ..self }
    }

    pub fn text(&self) -> &Text {
        &self.text
    }

    /// The line on which the current object starts.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The text of the current object. It is not necessarily valid JSON.
    pub fn object(&self) -> &[u8] {
        let object = self.object.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.object).trim_ascii();
        object.strip_suffix(b",").filter(|object| object.ends_with(b"}")).unwrap_or(object)
    }

    /// Moves to the next object. Returns false at the end of the file.
    pub fn advance(&mut self) -> Outcome<bool> {
        let Some(path) = self.rows_path.clone() else { return self.advance_at_top() };
        loop {
            if let Some(row) = self.rows.pop_front() {
                self.object = row;
                return Ok(true);
            }
            if !self.advance_at_top()? {
                return Ok(false);
            }
            let array = at_path(self.object(), &path).map_err(|why| self.text.invalid(self.line, why))?;
            let items = array.and_then(|array| serde_json::from_str::<Vec<&RawValue>>(array.get()).ok());
            let items = items.ok_or_else(|| {
                self.text.invalid(self.line, format!("the object has no array at `{path}`; check --rows"))
            })?;
            self.rows = items.into_iter().map(|item| item.get().into()).collect();
        }
    }

    fn advance_at_top(&mut self) -> Outcome<bool> {
        self.object.clear();
        if !self.is_lines {
            return Ok(self.find_object()? && self.read_object()?);
        }
        while self.object().is_empty() {
            self.object.clear();
            self.line = self.text.lines() + 1;
            match self.text.read_line(&mut self.object, self.bytes_max)? {
                Line::Read => {}
                Line::EndOfInput => return Ok(false),
                Line::TooLong => return Err(self.text.invalid(self.line, too_long(self.bytes_max))),
            }
        }
        Ok(true)
    }

    fn find_object(&mut self) -> Outcome<bool> {
        loop {
            self.line = self.text.lines() + 1;
            match (self.text.ahead()?.first().copied(), self.array_line) {
                (Some(b'{'), _) => return Ok(true),
                (Some(b'['), None) => self.array_line = Some(self.line),
                (Some(b']'), Some(_)) => self.array_line = None,
                (Some(b',' | b' ' | b'\t' | b'\r' | b'\n'), _) => {}
                (Some(_), _) => {
                    return Err(self.text.invalid(self.line, "expected a JSON object; each row must be one"));
                }
                (None, Some(line)) => {
                    return Err(self
                        .text
                        .invalid(line, "the JSON array is never closed; the file may be truncated"));
                }
                (None, None) => return Ok(false),
            }
            self.text.consume(1);
        }
    }

    /// Reads from `{` to the matching `}`.
    fn read_object(&mut self) -> Outcome<bool> {
        let (mut strings, mut depth) = (Strings::default(), 0_usize);
        loop {
            let ahead = self.text.ahead()?;
            let end = ahead.iter().position(|byte| {
                match (strings.contains(*byte), byte) {
                    (false, b'{') => depth += 1,
                    (false, b'}') => depth -= 1,
                    _ => {}
                }
                depth == 0
            });
            let len = end.map_or(ahead.len(), |at| at + 1);
            if len == 0 {
                return Err(self
                    .text
                    .invalid(self.line, "the JSON object is never closed; check its quotes and braces"));
            }
            if self.object.len() + len > self.bytes_max {
                return Err(self.text.invalid(self.line, too_long(self.bytes_max)));
            }
            self.object.extend_from_slice(&ahead[..len]);
            self.text.consume(len);
            if end.is_some() {
                break;
            }
        }
        if self.text.lines() >= self.line {
            // With a missing quote or brace, the object would hide the rows that follow it.
            if let Err(error) = serde_json::from_slice::<IgnoredAny>(&self.object) {
                let line = self.line + (error.line() as u64).saturating_sub(1);
                return Err(self.text.invalid(line, format!("invalid JSON: {}", cause(&error))));
            }
            self.object.retain(|byte| strings.contains(*byte) || !byte.is_ascii_whitespace());
        }
        Ok(true)
    }
}

/// Tracks which bytes of a JSON text belong to strings.
#[derive(Default)]
struct Strings {
    is_inside: bool,
    is_escaped: bool,
}

impl Strings {
    /// Takes the next byte, and returns true if a string is open after it.
    fn contains(&mut self, byte: u8) -> bool {
        match (std::mem::take(&mut self.is_escaped), byte) {
            (false, b'"') => self.is_inside = !self.is_inside,
            (false, b'\\') => self.is_escaped = self.is_inside,
            _ => {}
        }
        self.is_inside
    }
}

/// Validates an object, and returns the text of each field in `names`.
pub fn fields<'a>(object: &'a [u8], names: &[String]) -> Result<Vec<Option<&'a RawValue>>, String> {
    let object = std::str::from_utf8(object)
        .map_err(|_| "the text is not UTF-8; give the file's encoding, such as `--encoding windows-1252`")?;
    let mut parser = serde_json::Deserializer::from_str(object);
    let fields = parser.deserialize_map(Fields(names)).and_then(|fields| parser.end().map(|()| fields));
    fields.map_err(|error| {
        let rest = object.get(error.column().saturating_sub(1)..).unwrap_or_default();
        let hint = match rest.as_bytes() {
            [b'N', b'a', b'N', ..] | [b'I', b'n', b'f', ..] => "; JSON has no NaN or Infinity, so write null",
            [b'/' | b'#' | b'`', ..] => "; JSON has no comments or code fences",
            _ => "",
        };
        format!("not a JSON object: {} at column {}{hint}", cause(&error), error.column())
    })
}

/// Follows a path such as `Item.tags.0` through objects and arrays. A name that contains dots wins over a path.
pub fn at_path<'a>(json: &'a [u8], path: &str) -> Result<Option<&'a RawValue>, String> {
    let ends = path.match_indices('.').map(|(at, _)| at).chain([path.len()]);
    let names: Vec<String> = ends.rev().map(|end| path[..end].to_owned()).collect();
    let found = if json.starts_with(b"[") {
        let items: Vec<&RawValue> = serde_json::from_slice(json).map_err(|error| cause(&error))?;
        names.iter().map(|name| items.get(name.parse::<usize>().ok()?).copied()).collect()
    } else {
        fields(json, &names)?
    };
    for (name, value) in names.iter().zip(found) {
        match (value, path.get(name.len() + 1..)) {
            (Some(value), None) => return Ok(Some(value)),
            (Some(value), Some(rest)) if value.get().starts_with(['{', '[']) => {
                if let Some(inner) = at_path(value.get().as_bytes(), rest)? {
                    return Ok(Some(inner));
                }
            }
            _ => {}
        }
    }
    Ok(None)
}

/// The library's message without its position, which is relative to the object.
fn cause(error: &serde_json::Error) -> String {
    let message = error.to_string();
    format!("{:.200}", message.rsplit_once(" at line ").map_or(&message[..], |(cause, _)| cause))
}

struct Fields<'a>(&'a [String]);

impl<'de> Visitor<'de> for Fields<'_> {
    type Value = Vec<Option<&'de RawValue>>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut fields = vec![None; self.0.len()];
        while let Some((name, value)) = object.next_entry::<String, &RawValue>()? {
            if let Some(at) = self.0.iter().position(|wanted| *wanted == name)
                && fields[at].replace(value).is_some()
            {
                return Err(A::Error::custom(format!("field `{name}` occurs twice")));
            }
        }
        Ok(fields)
    }
}
