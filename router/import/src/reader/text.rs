//! Buffers decoded input, splits it into lines, and counts them. A line ends with LF, CR LF or CR.

use super::bytes::{self, Encoding, Stream};
use crate::failure::{Failure, Outcome};
use std::io::{ErrorKind, Read};
use std::path::Path;

pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const BUFFER_BYTES: usize = 256 << 10;
const SAMPLE_BYTES: usize = 64 << 10;
const SAMPLE_LINES: usize = 100;

/// An input that is being read.
pub struct Text {
    name: String,
    stream: Stream,
    total_bytes: Option<u64>,
    buffer: Vec<u8>,
    /// `buffer[start..end]` has not been consumed.
    start: usize,
    end: usize,
    is_exhausted: bool,
    offset: u64,
    lines: u64,
}

/// The result of reading a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line {
    Read,
    TooLong,
    EndOfInput,
}

impl Text {
    pub fn open(path: &Path, encoding: Option<Encoding>) -> Outcome<Self> {
        let (stream, total_bytes) = bytes::open(path, encoding)?;
        Ok(Self { total_bytes, ..Self::new(bytes::name(path), stream) })
    }

    pub fn new(name: String, stream: Stream) -> Self {
        let buffer = vec![0; BUFFER_BYTES];
        Self {
            name,
            stream,
            total_bytes: None,
            buffer,
            start: 0,
            end: 0,
            is_exhausted: false,
            offset: 0,
            lines: 0,
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The decoded length, which is unknown for a pipe and for a compressed or converted file.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }

    /// The number of decoded bytes consumed.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The number of lines consumed.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// An error in the input at this line.
    pub fn invalid(&self, line: u64, cause: impl std::fmt::Display) -> Failure {
        Failure::invalid(format!("{}:{line}: {cause}", self.name))
    }

    /// Returns the next lines without consuming them. The result does not depend on how a pipe delivers its data.
    pub fn sample(&mut self) -> Outcome<&[u8]> {
        let len = loop {
            let ahead = &self.buffer[self.start..self.end.min(self.start + SAMPLE_BYTES)];
            if let Some(at) = memchr::memchr_iter(b'\n', ahead).nth(SAMPLE_LINES) {
                break at + 1;
            }
            let len = ahead.len();
            if len == SAMPLE_BYTES {
                break memchr::memrchr2(b'\n', b'\r', ahead).map_or(len, |at| at + 1);
            }
            if !self.fill()? {
                break len;
            }
        };
        let sample = &self.buffer[self.start..self.start + len];
        Ok(sample.strip_prefix(BYTE_ORDER_MARK).unwrap_or(sample))
    }

    /// Appends the next line with its ending, unless `into` would then exceed `bytes_max`.
    pub fn read_line(&mut self, into: &mut Vec<u8>, bytes_max: usize) -> Outcome<Line> {
        let before = into.len();
        loop {
            let ahead = self.ahead()?;
            if ahead.is_empty() {
                break;
            }
            let ending = memchr::memchr2(b'\n', b'\r', ahead);
            let len = ending.map_or(ahead.len(), |at| at + 1);
            if into.len() + len > bytes_max {
                return Ok(Line::TooLong);
            }
            into.extend_from_slice(&ahead[..len]);
            self.advance(len);
            if ending.is_some() {
                if into.last() == Some(&b'\r') && self.ahead()?.first() == Some(&b'\n') {
                    into.push(b'\n');
                    self.advance(1);
                }
                break;
            }
        }
        if into.len() == before {
            return Ok(Line::EndOfInput);
        }
        self.lines += 1;
        Ok(Line::Read)
    }

    /// The buffered bytes. They are empty only at the end of the input.
    pub fn ahead(&mut self) -> Outcome<&[u8]> {
        if self.start == self.end {
            self.fill()?;
        }
        Ok(&self.buffer[self.start..self.end])
    }

    /// Consumes bytes that [`Self::ahead`] returned.
    pub fn consume(&mut self, len: usize) {
        self.lines += self.line_feeds(len);
        self.advance(len);
    }

    fn advance(&mut self, len: usize) {
        self.start += len;
        self.offset += len as u64;
    }

    fn line_feeds(&self, len: usize) -> u64 {
        memchr::memchr_iter(b'\n', &self.buffer[self.start..self.start + len]).count() as u64
    }

    /// Reads more into the buffer. Returns false at the end of the input.
    fn fill(&mut self) -> Outcome<bool> {
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        while !self.is_exhausted {
            match self.stream.read(&mut self.buffer[self.end..]) {
                Ok(0) => self.is_exhausted = true,
                Ok(len) => {
                    self.end += len;
                    return Ok(true);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    let line = self.lines + self.line_feeds(self.end) + 1;
                    return Err(bytes::read_failure(&format!("{}:{line}", self.name), &error));
                }
            }
        }
        Ok(false)
    }
}

/// A line without its ending.
pub fn without_ending(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}
