//! The flags of `undb import` that describe how a file is written.

use super::reader::{Encoding, Escape, Options, Quote, Spelling, parse_delimiter};

/// How the input is written.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "File format")]
#[command(group = clap::ArgGroup::new("first_row").args(["header", "no_header"]))]
pub struct FormatFlags {
    /// Text encoding, such as windows-1252 or shift_jis, or binary for CSV cells of arbitrary bytes [default: UTF-8 or
    /// UTF-16]
    #[arg(long, value_name = "NAME")]
    encoding: Option<Encoding>,
    /// CSV column delimiter [default: detected]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// Quotes that enclose CSV cells; with none, quotes are ordinary text
    #[arg(long, value_enum, default_value = "double")]
    quote: Quote,
    /// Backslash escapes in CSV: backslash for the text formats of MySQL and PostgreSQL, or spark for Spark, which escapes
    /// only in quoted cells
    #[arg(long, value_enum, default_value = "none")]
    escape: Escape,
    /// The first CSV row is a header, even if it looks like data
    #[arg(long)]
    header: bool,
    /// The first CSV row is data; columns are named 1, 2 and so on
    #[arg(long)]
    no_header: bool,
    /// Names of all CSV columns; needs --header or --no-header
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', requires = "first_row")]
    columns: Vec<String>,
    /// Skip this many lines, such as a title, at the start of each CSV file
    #[arg(long, default_value_t = 0, value_name = "N")]
    skip_lines: u64,
    /// Skip CSV lines that start with this text
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    comment: Option<String>,
    /// An unquoted CSV cell with this text is null; may be repeated
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    null: Vec<String>,
    /// No CSV cell is null; \N and NULL are text
    #[arg(long, conflicts_with = "null")]
    no_null: bool,
    /// Remove spaces around unquoted CSV cells [default: if the first row has a space at each delimiter]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    trim: Option<bool>,
    /// Import rows that look like a header, a total, joined or shifted rows, or exported records, as they are
    #[arg(long)]
    allow_doubtful_rows: bool,
}

impl FormatFlags {
    pub fn options(&self) -> Options {
        Options {
            encoding: self.encoding,
            delimiter: self.delimiter,
            quote: self.quote,
            escape: self.escape,
            header: (self.header || self.no_header).then_some(self.header),
            columns: self.columns.clone(),
            skip_lines: self.skip_lines,
            comment: self.comment.clone(),
            nulls: (self.no_null || !self.null.is_empty()).then(|| self.null.clone()),
            trim: self.trim,
            allows_doubtful_rows: self.allow_doubtful_rows,
            spelling: Spelling::Flags,
        }
    }
}
