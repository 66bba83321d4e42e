//! A CSV file as a table: finds the header and the columns, recognizes nulls, and explains what cannot be read.

use super::bytes::Encoding;
use super::csv::{COLUMNS_MAX, Cells, Fault, Syntax};
use super::dialect::{self, DELIMITERS, Detected, Escape, Options, is_named};
use super::text::{Line, Text};
use crate::failure::{Failure, Outcome};
use std::collections::{HashMap, HashSet};
use undb_terminal::bytes_text::{counted, escaped, size};

/// Database exports write these for a null, but they could also be text.
const NULL_MARKERS: [&[u8]; 2] = [b"\\N", b"NULL"];
const TOTAL_LABELS: [&[u8]; 4] = [b"total", b"totals", b"grand total", b"sum"];
/// A longer cell is not compared with the names in the header.
const NAME_BYTES_MAX: usize = 256;

/// What an import needs from a file.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// Names or numbers of columns.
    pub columns: Vec<String>,
    /// The other columns are imported too.
    pub is_whole_row: bool,
    pub row_bytes_max: usize,
}

/// A file that is read row by row.
pub struct Sheet {
    text: Text,
    options: Options,
    syntax: Syntax,
    /// The first lines, from line `sample_line` on, in which errors look for a misplaced header.
    sample: Vec<u8>,
    sample_line: u64,
    /// The cells of the header row, if there is one.
    header: Vec<String>,
    /// The same cells in lower case, without the empty ones.
    header_names: HashSet<Vec<u8>>,
    names: Vec<String>,
    /// False if the first row could be data.
    is_header_certain: bool,
    /// The columns in which nulls are recognized.
    used: Vec<usize>,
    /// The number of cells in a regular row, including empty ones at the end.
    regular_len: usize,
    row: Cells,
    /// `row` was read by `open` and has not been returned yet.
    is_row_pending: bool,
    /// The line of the last row, if that row starts with a word such as "Total".
    total_line: Option<u64>,
}

impl Sheet {
    /// Reads up to the first row of data.
    pub fn open(mut text: Text, options: &Options, wanted: &Wanted) -> Outcome<Self> {
        let declared = dialect::declared_delimiter(text.sample()?);
        while text.lines() < options.skip_lines.max(declared.is_some().into()) {
            match text.read_line(&mut Vec::new(), wanted.row_bytes_max)? {
                Line::Read => {}
                Line::EndOfInput => break,
                Line::TooLong => return Err(text.invalid(text.lines() + 1, too_long(wanted.row_bytes_max))),
            }
        }
        let options = Options { delimiter: options.delimiter.or(declared), ..options.clone() };
        let has_header = options.header != Some(false);
        let named = wanted
            .columns
            .iter()
            .map(String::as_str)
            .filter(|name| has_header && !is_number(name.as_bytes()));
        let named: Vec<&str> = named.collect();
        let lowercase = text.name().to_lowercase();
        let is_tsv =
            [".tsv", ".tab"].iter().any(|end| super::super::without_compression(&lowercase).ends_with(end));
        let sample = text.sample()?.to_vec();
        let Detected { syntax, rows, rival } =
            dialect::detect(&sample, &options, &named, is_tsv, wanted.row_bytes_max);
        let shortest = rows.iter().skip(1).map(Cells::len).min().unwrap_or(0);
        let mut sheet = Self {
            sample_line: text.lines() + 1,
            is_header_certain: options.header.is_some() || !named.is_empty(),
            text,
            options,
            syntax,
            sample,
            header: Vec::new(),
            header_names: HashSet::new(),
            names: Vec::new(),
            used: Vec::new(),
            regular_len: 0,
            row: Cells::default(),
            is_row_pending: false,
            total_line: None,
        };
        sheet.read_header(has_header)?;
        sheet.regular_len = shortest.max(sheet.row.len());
        sheet.used = match wanted.is_whole_row {
            true => (0..sheet.names.len()).collect(),
            false => wanted.columns.iter().filter_map(|name| sheet.column(name).ok()).collect(),
        };
        if let Some(rival) = rival {
            let [chosen, rival] = [sheet.syntax.delimiter, rival].map(|delimiter| escaped(&[delimiter]));
            let option = sheet.options.spell("--delimiter", "delimiter");
            let cause = format!("the delimiter could be `{chosen}` or `{rival}`; set {option}");
            return Err(sheet.text.invalid(sheet.row.line(), cause));
        }
        Ok(sheet)
    }

    fn read_header(&mut self, has_header: bool) -> Outcome<()> {
        let has_row = self.read()?;
        if has_header && !has_row {
            return Err(Failure::invalid(format!("{} is empty and has no header", self.text.name())));
        }
        if has_header && self.row.raw().contains(&0) {
            let option = self.options.spell("--encoding utf-16le", "encoding: utf-16le");
            let cause = format!("the header contains NUL bytes; if the file is UTF-16 text, use {option}");
            return Err(self.text.invalid(self.row.line(), cause));
        }
        self.is_row_pending = has_row && !has_header;
        if has_header {
            self.header = self.row.iter().map(|cell| String::from_utf8_lossy(cell).trim().into()).collect();
            while self.header.last().is_some_and(String::is_empty) {
                self.header.pop();
            }
            let named = self.header.iter().filter(|name| !name.is_empty());
            self.header_names = named.map(|name| name.as_bytes().to_ascii_lowercase()).collect();
        }
        let width = if has_header { self.header.len() } else { self.row.len() };
        let name = |at: usize| self.header.get(at).filter(|name| !name.is_empty()).cloned();
        self.names = match self.options.columns.is_empty() {
            true => (0..width).map(|at| name(at).unwrap_or_else(|| (at + 1).to_string())).collect(),
            false => self.options.columns.iter().map(|name| name.trim().into()).collect(),
        };
        Ok(())
    }

    pub fn text(&self) -> &Text {
        &self.text
    }

    /// The name of each column. A column without a name is called by its number.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// True for a column that the header leaves without a name.
    pub fn is_unnamed(&self, at: usize) -> bool {
        self.options.columns.is_empty() && self.header.get(at).is_some_and(String::is_empty)
    }

    /// Everything besides the text of a row that decides what the row means.
    pub fn signature(&self) -> String {
        format!("{:?} {:?} {:?}", self.options, self.syntax, self.names)
    }

    /// Finds a column by its name, or else by its number from 1.
    pub fn column(&self, name: &str) -> Result<usize, String> {
        let (file, spell) = (self.text.name(), |flag: &str, field: &str| self.options.spell(flag, field));
        if !self.is_header_certain {
            let (header, none) = (spell("--header", "header: true"), spell("--no-header", "header: false"));
            return Err(format!(
                "{file}:{}: the first row could be a header or data; use {header} or {none}",
                self.row.line()
            ));
        }
        let matching = |is_match: &dyn Fn(&str) -> bool| -> Vec<usize> {
            (0..self.names.len()).filter(|at| is_match(&self.names[*at])).collect()
        };
        let mut found = matching(&|other| other == name.trim());
        if found.is_empty() {
            found = matching(&|other| is_named(other.as_bytes(), name));
        }
        let is_numbered = self.header.is_empty() && self.options.columns.is_empty();
        match (&found[..], name.trim().parse::<usize>()) {
            ([at], _) => Ok(*at),
            ([first, second, ..], _) => Err(self.duplicate(*first, *second, "give the number of the column")),
            ([], Ok(number @ 1..)) if is_numbered || number <= self.names.len() => Ok(number - 1),
            ([], _) if is_numbered => Err(format!(
                "{file} has no header, so a column must be a number, counted from 1, and not `{name}`"
            )),
            ([], _) => Err(format!(
                "{file} has no column `{name}`; its header has `{:.500}`; {}",
                escaped(self.names[..self.names.len().min(100)].join("`, `").as_bytes()),
                self.missing_column_hint(name)
            )),
        }
    }

    /// Checks that no two columns have the same name.
    pub fn check_unique_names(&self) -> Result<(), String> {
        let mut seen = HashMap::new();
        let twice = self.names.iter().enumerate().find_map(|(at, name)| Some((seen.insert(name, at)?, at)));
        twice.map_or(Ok(()), |(first, second)| {
            Err(self.duplicate(first, second, "name all columns with `--header --columns NAME,...`"))
        })
    }

    fn duplicate(&self, first: usize, second: usize, remedy: &str) -> String {
        format!(
            "{}:{}: more than one column is named `{:.100}` (columns {} and {}); rename one, or {remedy}",
            self.text.name(),
            self.row.line(),
            escaped(self.names[first].as_bytes()),
            first + 1,
            second + 1
        )
    }

    fn missing_column_hint(&self, name: &str) -> String {
        let spell = |flag: &str, field: &str| self.options.spell(flag, field);
        let sample = String::from_utf8_lossy(&self.sample).replace("\r\n", "\n");
        let is_delimiter = |c: char| DELIMITERS.iter().any(|delimiter| char::from(*delimiter) == c);
        let has_name = |line: &str| {
            line.split(is_delimiter).any(|cell| is_named(cell.trim().trim_matches('"').as_bytes(), name))
        };
        let mut lines = sample.split(['\n', '\r']).zip(self.sample_line..);
        match lines.find(|(line, number)| *number > self.row.line() && has_name(line)) {
            Some((_, line)) => {
                let option =
                    spell(&format!("--skip-lines {}", line - 1), &format!("skipLines: {}", line - 1));
                format!("if the header is on line {line}, use {option}")
            }
            None if self.names.len() == 1 => {
                format!("if the columns are not split correctly, set {}", spell("--delimiter", "delimiter"))
            }
            None => format!(
                "if the file has no header, use {} and give columns by number",
                spell("--no-header", "header: false")
            ),
        }
    }

    /// Moves to the next row of data. Returns false at the end of the file.
    pub fn advance(&mut self) -> Outcome<bool> {
        loop {
            if !std::mem::take(&mut self.is_row_pending) && !self.read()? {
                return match self.total_line {
                    Some(line) => Err(self.doubtful(line, "the last row looks like a total; remove it")),
                    None => Ok(false),
                };
            }
            // In a single column, a value can well be equal to the name.
            if self.header.len() < 2 || !self.repeats_header() {
                break;
            }
        }
        self.find_nulls()?;
        if !self.options.allows_doubtful_rows {
            self.check_row()?;
        }
        Ok(true)
    }

    /// The row that [`Self::advance`] has moved to.
    pub fn row(&self) -> &Cells {
        &self.row
    }

    fn read(&mut self) -> Outcome<bool> {
        let has_row = self.row.read(&mut self.text, &self.syntax).map_err(|fault| self.explain(fault))?;
        if self.options.encoding != Some(Encoding::Binary) && std::str::from_utf8(self.row.raw()).is_err() {
            let option = self.options.spell("--encoding windows-1252", "encoding: windows-1252");
            let cause = format!(
                "the text is not UTF-8; save the file as UTF-8, or give its encoding, such as {option}"
            );
            return Err(self.text.invalid(self.row.line(), cause));
        }
        Ok(has_row)
    }

    fn explain(&self, fault: Fault) -> Failure {
        let spell = |flag: &str, field: &str| self.options.spell(flag, field);
        let has_backslash = self.syntax.quote.is_some_and(|quote| {
            self.syntax.escape == Escape::None
                && memchr::memmem::find(self.row.raw(), &[b'\\', quote]).is_some()
        });
        let remedy = match has_backslash {
            true => format!(
                "if backslashes escape quotes, use {} for a file of Spark, or {} for one of MySQL or PostgreSQL",
                spell("--escape spark", "escape: spark"),
                spell("--escape backslash", "escape: backslash")
            ),
            false => format!(
                "if quotes are ordinary text in this file, use {}",
                spell("--quote none", "quote: none")
            ),
        };
        let (first, last) = (self.row.line(), self.text.lines());
        let (line, cause) = match fault {
            Fault::Read(failure) => return failure,
            Fault::Unclosed(line) => {
                (line, format!("a quote is never closed; add the closing quote or, {remedy}"))
            }
            Fault::TextAfterQuote(line) if line == last => {
                (line, format!("text follows a closing quote; {remedy}"))
            }
            Fault::TextAfterQuote(line) => {
                (line, format!("a quote is not closed until line {last}, where text follows it; {remedy}"))
            }
            Fault::TooLong => {
                (first, format!("{}; check for an unclosed quote", too_long(self.syntax.row_bytes_max)))
            }
            Fault::TooWide => {
                (first, format!("the row has more than {COLUMNS_MAX} columns, which is the limit"))
            }
        };
        self.text.invalid(line, cause)
    }

    fn repeats_header(&self) -> bool {
        let is_name = |(name, cell): (&String, &[u8])| name.as_bytes() == cell.trim_ascii();
        self.header.iter().zip(self.row.iter()).all(is_name)
            && self.row.check_width(self.header.len()).is_ok()
    }

    /// Returns true if the row has more than half of the header's names, in any order, and no other number.
    fn resembles_header(&self) -> bool {
        let (mut lowercase, mut found) = (Vec::new(), HashSet::new());
        for cell in self.row.iter().map(<[u8]>::trim_ascii).filter(|cell| cell.len() <= NAME_BYTES_MAX) {
            cell.clone_into(&mut lowercase);
            lowercase.make_ascii_lowercase();
            match self.header_names.get(&lowercase) {
                None if is_number(cell) => return false,
                name => found.extend(name),
            }
        }
        2 * found.len() > self.header_names.len()
    }

    fn find_nulls(&mut self) -> Outcome<()> {
        for &at in &self.used {
            let Some(cell) = self.row.bare(at) else { continue };
            match &self.options.nulls {
                Some(markers) if markers.iter().any(|marker| marker.as_bytes() == cell) => {
                    self.row.set_null(at)
                }
                None if NULL_MARKERS.contains(&cell) => {
                    let marker = String::from_utf8_lossy(cell);
                    let null =
                        self.options.spell(&format!("--null '{marker}'"), &format!("nulls: ['{marker}']"));
                    let text = self.options.spell("--no-null", "nulls: []");
                    let cause = format!(
                        "`{marker}` in column {} could be a null or text; use {null} for a null, or {text} for text",
                        at + 1
                    );
                    return Err(self.text.invalid(self.row.line(), cause));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Refuses a valid row that is probably not the data that it was meant to be.
    fn check_row(&mut self) -> Outcome<()> {
        let (line, width) = (self.row.line(), self.header.len());
        let first = self.row.get(0).unwrap_or_default().trim_ascii();
        let is_total =
            self.row.len() > 1 && TOTAL_LABELS.iter().any(|label| label.eq_ignore_ascii_case(first));
        self.total_line = is_total.then_some(line);
        if self.resembles_header() {
            let cause = "the row looks like the header of another file; if files were joined, import them as separate files";
            return Err(self.doubtful(line, cause));
        }
        // An unquoted delimiter in a cell shifts the other cells. If the last column is empty, this is the only sign.
        if width > 0 && self.row.len() > self.regular_len && self.row.is_blank_from(width) {
            let cause = "the row has more cells than the others, so its cells may be shifted; quote the cell that contains a delimiter";
            return Err(self.doubtful(line, cause));
        }
        // Two stray quotes can form a valid cell that swallows the rows between them.
        let (lines, len) = (self.text.lines() + 1 - line, self.row.len());
        let is_like_row = |line: &[u8]| memchr::memchr_iter(self.syntax.delimiter, line).count() + 1 == len;
        let parts = self.row.raw().split(|byte| matches!(byte, b'\r' | b'\n'));
        if lines > 1 && len > 1 && parts.filter(|line| !line.is_empty()).all(is_like_row) {
            let option = self.options.spell("--quote none", "quote: none");
            let cause = format!(
                "quotes join {} that look like rows; if they are, use {option}",
                counted(lines, "line")
            );
            return Err(self.doubtful(line, &cause));
        }
        Ok(())
    }

    fn doubtful(&self, line: u64, cause: &str) -> Failure {
        let option = self.options.spell("--allow-doubtful-rows", "allowDoubtfulRows: true");
        self.text.invalid(line, format!("{cause}. To import the row as it is, use {option}"))
    }
}

pub(super) fn too_long(bytes_max: usize) -> String {
    format!("the row is longer than the limit of {}", size(bytes_max as u64))
}

fn is_number(cell: &[u8]) -> bool {
    let cell = cell.trim_ascii();
    cell.iter().any(u8::is_ascii_digit) && cell.iter().all(|byte| b"0123456789+-.,".contains(byte))
}
