//! The options that describe a CSV file, and the detection of those that were not given.

use super::bytes::Encoding;
use super::csv::{Cells, Syntax};
use super::text::Text;
use serde::Deserialize;

/// In order of preference.
pub const DELIMITERS: [u8; 4] = *b",;\t|";

/// What the user says about a file. `None` leaves a choice to detection.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub encoding: Option<Encoding>,
    pub delimiter: Option<u8>,
    pub quote: Quote,
    pub escape: Escape,
    pub header: Option<bool>,
    /// Replaces the names in the header, unless it is empty.
    pub columns: Vec<String>,
    pub skip_lines: u64,
    pub comment: Option<String>,
    pub nulls: Option<Vec<String>>,
    pub trim: Option<bool>,
    /// Rows that look misplaced or damaged are read as data, instead of being refused.
    pub allows_doubtful_rows: bool,
    pub spelling: Spelling,
}

/// The character that encloses cells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Quote {
    #[default]
    Double,
    Single,
    None,
}

/// Where a backslash escapes the next character.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Escape {
    #[default]
    None,
    Backslash,
    // Only in quoted cells, and only before a quote or another backslash.
    Spark,
}

/// Where the user sets options, which decides how an error names them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Spelling {
    #[default]
    Flags,
    Mapping,
}

impl Options {
    /// Names an option as a flag or as a field of a mapping.
    pub(super) fn spell(&self, flag: &str, field: &str) -> String {
        format!("`{}`", if self.spelling == Spelling::Flags { flag } else { field })
    }
}

/// Parses a delimiter from a flag or a mapping.
pub fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        b"\\t" | b"tab" => Ok(b'\t'),
        _ => Err("expected one character, such as \",\" or \"\\t\"".into()),
    }
}

/// The delimiter in a first line such as `sep=;`, which Excel understands.
pub(super) fn declared_delimiter(sample: &[u8]) -> Option<u8> {
    match sample.split(|byte| matches!(byte, b'\r' | b'\n')).next()? {
        [b's', b'e', b'p', b'=', delimiter] | [b'"', b's', b'e', b'p', b'=', delimiter, b'"'] => {
            Some(*delimiter).filter(u8::is_ascii)
        }
        _ => None,
    }
}

/// What the first lines of a file show.
pub(super) struct Detected {
    pub syntax: Syntax,
    /// The rows of the sample, up to the first that cannot be read.
    pub rows: Vec<Cells>,
    /// Another delimiter that fits equally well.
    pub rival: Option<u8>,
}

/// Chooses the delimiter that finds the most of `names` in the header, and then the one that gives the most rows the
/// width of the first row.
pub(super) fn detect(
    sample: &[u8],
    options: &Options,
    names: &[&str],
    is_tsv: bool,
    row_bytes_max: usize,
) -> Detected {
    let quote = match options.quote {
        Quote::Double => Some(b'"'),
        Quote::Single => Some(b'\''),
        Quote::None => None,
    };
    let (escape, comment) = (options.escape, &options.comment);
    let attempt = |delimiter: u8| {
        let syntax =
            Syntax { delimiter, quote, escape, trims: false, comment: comment.clone(), row_bytes_max };
        let mut text = Text::new(String::new(), Box::new(std::io::Cursor::new(sample.to_vec())));
        let rows = std::iter::from_fn(|| {
            let mut row = Cells::default();
            row.read(&mut text, &syntax).ok()?.then_some(row)
        });
        let rows: Vec<Cells> = rows.collect();
        let width = rows.first().map_or(0, Cells::len);
        let is_in_header =
            |name: &str| rows.iter().take(1).flat_map(Cells::iter).any(|cell| is_named(cell, name));
        let found = names.iter().filter(|name| is_in_header(name)).count();
        let regular = rows.iter().filter(|row| width > 1 && row.len() == width).count();
        ((found, regular, is_tsv && delimiter == b'\t', width), Detected { syntax, rows, rival: None })
    };
    let (mut best_score, mut best) = attempt(options.delimiter.unwrap_or(DELIMITERS[0]));
    for delimiter in DELIMITERS.into_iter().skip(1).filter(|_| options.delimiter.is_none()) {
        let (score, other) = attempt(delimiter);
        if score > best_score {
            (best_score, best) = (score, other);
        } else if score == best_score && score.1 > 0 {
            best.rival = Some(delimiter);
        }
    }
    best.syntax.trims = options.trim.unwrap_or_else(|| best.rows.first().is_some_and(Cells::is_spaced));
    best
}

/// Compares without regard to case and surrounding spaces.
pub(super) fn is_named(cell: &[u8], name: &str) -> bool {
    String::from_utf8_lossy(cell).trim().to_lowercase() == name.trim().to_lowercase()
}
