//! Reads files as people save them, for both record and graph imports.
//!
//! ```text
//! bytes (pipe, gzip, zstd, encoding) -> text (lines) -> csv (cells) -> sheet (header, columns, null markers)
//!                                                   |     ^-- dialect (options, delimiter detection)
//!                                                   `-> json (lines, arrays, indented objects)
//! ```
//! Input is read once, from start to end, and one row is in memory at a time. A form with one possible meaning is
//! accepted. Any other form is an error that names the line and the option that settles it.

pub mod bytes;
mod csv;
mod dialect;
pub mod json;
mod sheet;
#[cfg(test)]
mod tests;
mod text;

pub use bytes::Encoding;
pub use csv::Cells;
pub use dialect::{Escape, Options, Quote, Spelling, parse_delimiter};
pub use sheet::{Sheet, Wanted};
pub use text::Text;
