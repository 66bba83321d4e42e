//! CSV as people and spreadsheets save it: a byte order mark, `sep=;`, any line end, empty rows, cells of many lines.
//! One row is in memory at a time, and a quote that is never closed does not change that.

use super::super::source::csv_reader;
use crate::exit::{Failure, Outcome};
use csv::ByteRecord;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

pub const ROW_BYTES_MAX: usize = 4 << 20;
const DELIMITERS: [u8; 4] = *b"|\t;,";
const LOOKED_AT_BYTES: u64 = 64 << 10;

/// Between two rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    pub offset: u64,
    /// Line feeds before it.
    pub lines: u64,
}

/// A file that is read row by row.
pub struct Sheet {
    path: PathBuf,
    csv: csv::Reader<Lines>,
    start: Place,
    len: u64,
    delimiter: u8,
}

impl Sheet {
    /// At the first row. Without a delimiter, the first line tells it.
    pub fn open(path: &Path, delimiter: Option<u8>) -> Outcome<Self> {
        let failed = |e: io::Error| Failure::file(path, &e);
        if !std::fs::metadata(path).map_err(failed)?.is_file() {
            return Err(Failure::local(format!(
                "{} is not a regular file; the import must be able to read it twice",
                path.display()
            )));
        }
        let mut first = Vec::new();
        File::open(path).and_then(|f| f.take(LOOKED_AT_BYTES).read_to_end(&mut first)).map_err(failed)?;
        let (start, told) = beginning(&first).map_err(|why| {
            Failure::invalid(format!("{} is {why}; save it as CSV in UTF-8", path.display()))
        })?;
        Self::at(path, delimiter.unwrap_or(told), start)
    }

    /// At a place that [`Self::place`] gave.
    pub fn at(path: &Path, delimiter: u8, start: Place) -> Outcome<Self> {
        let failed = |e: io::Error| Failure::file(path, &e);
        let mut file = File::open(path).map_err(failed)?;
        let len = file.metadata().map_err(failed)?.len();
        file.seek(SeekFrom::Start(start.offset)).map_err(failed)?;
        let file = BufReader::with_capacity(1 << 18, file);
        let lines = Lines { file, begun: 0, is_inside: false, row_bytes: 0, is_over: false };
        Ok(Self { path: path.into(), csv: csv_reader(lines, delimiter), start, len, delimiter })
    }

    /// Reads the next row that is not empty, and gives the line on which it begins.
    pub fn read(&mut self, row: &mut ByteRecord) -> Outcome<Option<u64>> {
        loop {
            let next_line = self.start.lines + self.csv.get_ref().begun + 1;
            self.csv.get_mut().row_bytes = 0;
            match self.csv.read_byte_record(row) {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(error) => return Err(self.wrong(next_line, error)),
            }
            let lines = self.csv.get_ref();
            let breaks = row.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
            let line = (self.start.lines + lines.begun + u64::from(lines.is_over)).saturating_sub(breaks);
            if lines.is_over {
                return Err(self.wrong(line, "a quote is never closed"));
            }
            if !row.as_slice().trim_ascii().is_empty() {
                return Ok(Some(line));
            }
        }
    }

    /// Behind the last row that was read.
    pub fn place(&self) -> Place {
        let at = self.csv.position();
        Place {
            offset: (self.start.offset + at.byte()).min(self.len),
            lines: self.start.lines + at.line() - 1,
        }
    }

    pub fn delimiter(&self) -> u8 {
        self.delimiter
    }

    pub fn total_bytes(&self) -> u64 {
        self.len
    }

    fn wrong(&self, line: u64, why: impl std::fmt::Display) -> Failure {
        Failure::invalid(format!("{}:{line}: {why}", self.path.display()))
    }
}

/// Where the rows begin, and what seems to stand between their cells.
fn beginning(bytes: &[u8]) -> Result<(Place, u8), &'static str> {
    match bytes {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => return Err("in UTF-16"),
        [b'P', b'K', 3, 4, ..] | [0x1f, 0x8b, ..] => return Err("a workbook or an archive"),
        _ => {}
    }
    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let mark = (bytes.len() - text.len()) as u64;
    if let [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] = text {
        return Ok((Place { offset: mark + 5, lines: 0 }, *delimiter));
    }
    let line = text.trim_ascii_start().split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    let unquoted = || line.split(|byte| *byte == b'"').step_by(2).flatten();
    // Of equals the last wins, which is the comma.
    let most = DELIMITERS.into_iter().max_by_key(|one| unquoted().filter(|byte| *byte == one).count());
    Ok((Place { offset: mark, lines: 0 }, most.unwrap_or(b',')))
}

/// Gives the parser no more than a line at a time, and ends the last one. So it is known on which line a row has ended,
/// which the parser's own count does not tell after CR LF; and only an open quote makes it ask beyond the end.
struct Lines {
    file: BufReader<File>,
    begun: u64,
    is_inside: bool,
    row_bytes: usize,
    is_over: bool,
}

impl Read for Lines {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.row_bytes > ROW_BYTES_MAX {
            let why = format!("a row of more than {ROW_BYTES_MAX} bytes; check for an unclosed quote");
            return Err(io::Error::other(why));
        }
        let ahead = self.file.fill_buf()?;
        if ahead.is_empty() {
            self.is_over = !std::mem::take(&mut self.is_inside);
            return (if self.is_over { &b""[..] } else { &b"\n"[..] }).read(into);
        }
        let ahead = &ahead[..ahead.len().min(into.len())];
        let end = ahead.iter().position(|byte| *byte == b'\n');
        let len = end.map_or(ahead.len(), |at| at + 1);
        into[..len].copy_from_slice(&ahead[..len]);
        self.file.consume(len);
        self.begun += u64::from(!self.is_inside);
        self.is_inside = end.is_none();
        self.row_bytes += len;
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rest(mut sheet: Sheet) -> Outcome<Vec<(String, Place)>> {
        let (mut row, mut rows) = (ByteRecord::new(), Vec::new());
        while let Some(line) = sheet.read(&mut row)? {
            let cells: Vec<_> = row.iter().map(String::from_utf8_lossy).collect();
            rows.push((format!("{line}: {}", cells.join("/")), sheet.place()));
        }
        Ok(rows)
    }

    /// The rows with their lines; checks that it can go on behind each.
    fn rows(text: &[u8]) -> Outcome<Vec<String>> {
        let file = tempfile::NamedTempFile::new().expect("temp file");
        std::fs::write(file.path(), text).expect("write");
        let sheet = Sheet::open(file.path(), None)?;
        let delimiter = sheet.delimiter();
        let all = rest(sheet)?;
        for (at, (_, place)) in all.iter().enumerate() {
            assert_eq!(rest(Sheet::at(file.path(), delimiter, *place)?)?, all[at + 1..]);
        }
        Ok(all.into_iter().map(|(row, _)| row).collect())
    }

    #[test]
    fn what_spreadsheets_save_is_read_with_its_lines_and_goes_on_anywhere() {
        let excel = b"\xef\xbb\xbfsep=;\r\nid;name\r\n1;\"a;\"\"b\"\"\r\nc\"\r\n;\r\n\r\n2;d,e";
        assert_eq!(rows(excel).expect("CSV"), ["2: id/name", "3: 1/a;\"b\"\r\nc", "7: 2/d,e"]);
        assert_eq!(rows(b"\"a,b,c\"\tn\n\n1\t\"x\"").expect("CSV"), ["1: a,b,c/n", "3: 1/x"]);
        assert_eq!(rows(b"id\r1\r2\r").expect("CSV").len(), 3);
        assert!(rows(b"").expect("CSV").is_empty());
    }

    #[test]
    fn an_open_quote_swallows_no_rows_and_no_memory() {
        let long = [&b"id,n\n1,\"a\n"[..], &b"2,b\n".repeat(ROW_BYTES_MAX / 3)].concat();
        for (text, why) in [
            (&b"id,n\n1,\"a\n2,b\n"[..], ":2: a quote is never closed"),
            (b"id,n\r\n1,\"a", ":2: a quote is never closed"),
            (&long, ":2: a row of more than"),
            (b"\xff\xfei\0d\0", "in UTF-16"),
        ] {
            let message = rows(text).expect_err(why).message;
            assert!(message.contains(why), "{message}");
        }
    }
}
