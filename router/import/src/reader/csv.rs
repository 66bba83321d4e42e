//! Splits text into rows and cells.
//!
//! The `csv` crate is not used here because it accepts every input by design: it reports neither an unclosed quote nor
//! text after a closing quote, and both merge rows. It also does not say which cells were quoted, which null markers need.

use super::dialect::Escape;
use super::text::{BYTE_ORDER_MARK, Line, Text, without_ending};
use crate::failure::Failure;
use undb_terminal::bytes_text::counted;

pub const COLUMNS_MAX: usize = 100_000;

/// How cells are delimited.
#[derive(Clone, Debug)]
pub struct Syntax {
    pub delimiter: u8,
    pub quote: Option<u8>,
    pub escape: Escape,
    /// Removes spaces around unquoted cells.
    pub trims: bool,
    pub comment: Option<String>,
    pub row_bytes_max: usize,
}

/// One row. Its buffers are reused for the next row.
#[derive(Clone, Debug, Default)]
pub struct Cells {
    line: u64,
    raw: Vec<u8>,
    content: Vec<u8>,
    cells: Vec<Cell>,
    lacks_line_ending: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Cell {
    start: usize,
    end: usize,
    /// The cell was quoted or escaped, so it cannot be a null marker.
    is_literal: bool,
    is_indented: bool,
    is_null: bool,
}

/// Why no further row can be read.
#[derive(Debug)]
pub enum Fault {
    Read(Failure),
    /// The quote was opened on this line.
    Unclosed(u64),
    /// The quote was opened on this line, and closed on the last line that was read.
    TextAfterQuote(u64),
    TooLong,
    TooWide,
}

impl Cells {
    /// The line on which the row starts.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// The row as it is written in the file, without its line ending.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Returns true if the input ends in this row, without a line ending.
    pub fn lacks_line_ending(&self) -> bool {
        self.lacks_line_ending
    }

    pub fn len(&self) -> usize {
        self.cells.len()
    }

    /// The content of a cell. That of a null is empty.
    pub fn get(&self, at: usize) -> Option<&[u8]> {
        self.cells.get(at).map(|cell| &self.content[cell.start..cell.end])
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.cells.iter().map(|cell| &self.content[cell.start..cell.end])
    }

    pub fn is_null(&self, at: usize) -> bool {
        self.cells.get(at).is_some_and(|cell| cell.is_null)
    }

    /// Checks that the row has `width` cells, apart from empty cells at its end.
    pub fn check_width(&self, width: usize) -> Result<(), String> {
        if self.len() < width || !self.is_blank_from(width) {
            return Err(format!("{}, but the header has {width}", counted(self.len(), "column")));
        }
        Ok(())
    }

    pub(super) fn is_blank_from(&self, first: usize) -> bool {
        (first..self.len()).filter_map(|at| self.get(at)).all(|cell| cell.trim_ascii().is_empty())
    }

    /// The content of a cell that was neither quoted nor escaped.
    pub(super) fn bare(&self, at: usize) -> Option<&[u8]> {
        self.cells.get(at).filter(|cell| !cell.is_literal).map(|cell| &self.content[cell.start..cell.end])
    }

    pub(super) fn set_null(&mut self, at: usize) {
        let cell = &mut self.cells[at];
        (cell.end, cell.is_null) = (cell.start, true);
    }

    /// True if a space follows each delimiter that is followed by anything, or precedes each delimiter.
    pub(super) fn is_spaced(&self) -> bool {
        let rest = || self.cells.iter().skip(1);
        let is_padded = |at: usize| self.bare(at - 1).is_some_and(|cell| cell.ends_with(b" "));
        (rest().any(|cell| cell.is_indented) && rest().all(|cell| cell.is_indented || cell.start == cell.end))
            || (self.len() > 1 && (1..self.len()).all(is_padded))
    }

    /// Reads the next row that is neither blank nor a comment. Returns false at the end of the input.
    pub(super) fn read(&mut self, text: &mut Text, syntax: &Syntax) -> Result<bool, Fault> {
        loop {
            self.raw.clear();
            self.content.clear();
            self.cells.clear();
            self.line = text.lines() + 1;
            if !self.append_line(text, syntax)? {
                return Ok(false);
            }
            // Concatenated files have byte order marks in the middle.
            if self.raw.starts_with(BYTE_ORDER_MARK) {
                self.raw.drain(..BYTE_ORDER_MARK.len());
            }
            let is_comment =
                syntax.comment.as_ref().is_some_and(|mark| self.raw.starts_with(mark.as_bytes()));
            // Some DOS and Windows programs end a file with Ctrl-Z.
            if is_comment || self.raw == b"\x1a" {
                continue;
            }
            self.split(text, syntax)?;
            if !self.is_blank_from(0) {
                return Ok(true);
            }
        }
    }

    fn split(&mut self, text: &mut Text, syntax: &Syntax) -> Result<(), Fault> {
        let mut at = 0;
        loop {
            let (first, opened) = (self.skip_spaces(at, syntax), text.lines());
            let mut cell = Cell { start: self.content.len(), is_indented: first > at, ..Cell::default() };
            at = match syntax.quote.filter(|quote| self.raw.get(first) == Some(quote)) {
                Some(quote) => {
                    cell.is_literal = true;
                    let end = self.quoted(first + 1, quote, text, syntax)?;
                    self.skip_spaces(end, syntax)
                }
                None => self.unquoted(if syntax.trims { first } else { at }, &mut cell, text, syntax)?,
            };
            cell.end = self.content.len();
            self.cells.push(cell);
            match self.raw.get(at) {
                None | Some(b'\r' | b'\n') => {
                    self.lacks_line_ending = at >= self.raw.len();
                    self.raw.truncate(at);
                    return Ok(());
                }
                Some(byte) if *byte != syntax.delimiter => return Err(Fault::TextAfterQuote(opened)),
                Some(_) if self.cells.len() == COLUMNS_MAX => return Err(Fault::TooWide),
                Some(_) => at += 1,
            }
        }
    }

    /// Returns the position after the closing quote.
    fn quoted(&mut self, mut at: usize, quote: u8, text: &mut Text, syntax: &Syntax) -> Result<usize, Fault> {
        let (opened, escape) = (text.lines(), if syntax.escape == Escape::None { quote } else { b'\\' });
        loop {
            let found = memchr::memchr2(quote, escape, &self.raw[at..]).map(|len| at + len);
            self.content.extend_from_slice(&self.raw[at..found.unwrap_or(self.raw.len())]);
            at = match found {
                None => {
                    let end = self.raw.len();
                    if !self.append_line(text, syntax)? {
                        return Err(Fault::Unclosed(opened));
                    }
                    end
                }
                Some(found) if self.raw[found] != quote && syntax.escape == Escape::Spark => {
                    let escaped = self.raw.get(found + 1).filter(|next| [quote, escape].contains(next));
                    self.content.push(escaped.copied().unwrap_or(escape));
                    found + 1 + usize::from(escaped.is_some())
                }
                Some(found) if self.raw[found] != quote => self.unescape(found + 1),
                Some(found) if self.raw.get(found + 1) == Some(&quote) => {
                    self.content.push(quote);
                    found + 2
                }
                Some(found) => return Ok(found + 1),
            };
        }
    }

    /// Returns the position of the delimiter or the line ending after the cell.
    fn unquoted(
        &mut self,
        mut at: usize,
        cell: &mut Cell,
        text: &mut Text,
        syntax: &Syntax,
    ) -> Result<usize, Fault> {
        let escape = if syntax.escape == Escape::Backslash { b'\\' } else { syntax.delimiter };
        loop {
            let rest = without_ending(&self.raw[at..]);
            let found = memchr::memchr2(syntax.delimiter, escape, rest);
            let part = &rest[..found.unwrap_or(rest.len())];
            at += part.len();
            if found.is_none_or(|found| rest[found] == syntax.delimiter) {
                self.content.extend_from_slice(if syntax.trims { part.trim_ascii_end() } else { part });
                return Ok(at);
            }
            self.content.extend_from_slice(part);
            cell.is_literal |= self.raw.get(at + 1) != Some(&b'N');
            if let Some(b'\r' | b'\n') = self.raw.get(at + 1) {
                self.content.extend_from_slice(&self.raw[at + 1..]);
                at = self.raw.len();
                self.append_line(text, syntax)?;
            } else {
                at = self.unescape(at + 1);
            }
        }
    }

    /// Decodes the byte after a backslash as MySQL and PostgreSQL write it, and returns the next position.
    fn unescape(&mut self, at: usize) -> usize {
        let Some(&byte) = self.raw.get(at) else {
            self.content.push(b'\\');
            return at;
        };
        self.content.extend_from_slice(match byte {
            b'n' => b"\n",
            b'r' => b"\r",
            b't' => b"\t",
            b'0' => b"\0",
            b'b' => b"\x08",
            b'f' => b"\x0c",
            b'v' => b"\x0b",
            b'Z' => b"\x1a",
            // This is the null marker, not an escape.
            b'N' => b"\\N",
            _ => std::slice::from_ref(&byte),
        });
        at + 1
    }

    fn skip_spaces(&self, mut at: usize, syntax: &Syntax) -> usize {
        while matches!(self.raw.get(at), Some(&byte @ (b' ' | b'\t')) if byte != syntax.delimiter) {
            at += 1;
        }
        at
    }

    fn append_line(&mut self, text: &mut Text, syntax: &Syntax) -> Result<bool, Fault> {
        match text.read_line(&mut self.raw, syntax.row_bytes_max).map_err(Fault::Read)? {
            Line::Read => Ok(true),
            Line::EndOfInput => Ok(false),
            Line::TooLong => Err(Fault::TooLong),
        }
    }
}

#[cfg(test)]
impl From<&[&str]> for Cells {
    fn from(cells: &[&str]) -> Self {
        let mut row = Self { raw: cells.join(",").into(), ..Self::default() };
        for cell in cells {
            let start = row.content.len();
            row.content.extend_from_slice(cell.as_bytes());
            row.cells.push(Cell { start, end: row.content.len(), ..Cell::default() });
        }
        row
    }
}
