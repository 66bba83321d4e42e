//! Selects records by the names that Redis and HTTP clients see. In a table without hash tags, this is an ordinary span.
//!
//! A key with a hash tag is stored under that tag. The stored range of the prefix `user:` therefore contains
//! `invoice:{user:42}` and lacks `user:{42}:cart`. A selection filters the former out, and searches for the latter.

mod scan;
mod watch;

pub use scan::SelectionScan;
pub use watch::{SelectionWatch, WatchStart};

use super::placed;
use crate::{Key, Result, Span, Table};
use bytes::Bytes;
use undb_types::{KeyRange, encode_key};

/// The keys of a table whose names are in a span. A span of one hash key also selects the keys that have it as their tag.
#[derive(Clone)]
pub struct Selection {
    table: Table,
    span: Span,
    range: KeyRange,
}

/// What a prefix says about the tags of the names that begin with it.
struct TagPrefix {
    bytes: Bytes,
    /// The prefix contains the whole tag.
    is_whole: bool,
}

impl TagPrefix {
    /// Returns `None` if the prefix's own range has all keys that begin with it.
    fn of(prefix: &Bytes) -> Option<Self> {
        let opened =
            prefix.iter().position(|byte| *byte == b'{').map_or(Bytes::new(), |at| prefix.slice(at + 1..));
        let close = opened.iter().position(|byte| *byte == b'}');
        let bytes = opened.slice(..close.unwrap_or(opened.len()));
        // An empty pair of braces means that the key has no tag.
        (!prefix.is_empty() && close != Some(0)).then_some(Self { bytes, is_whole: close.is_some() })
    }
}

impl Selection {
    /// Selects the records of a span.
    pub fn new(table: Table, span: Span) -> Result<Self> {
        Ok(Self { range: span.encode(table.partitioning())?, table: table.reading_raw(), span })
    }

    /// Returns the same selection without the stored forms of Redis values, as an application sees it.
    pub fn for_application(self) -> Self {
        Self { table: self.table.for_application(), ..self }
    }

    /// Returns the key that clients see for a stored key.
    pub fn name(&self, stored: &Key) -> Key {
        match super::name_of(stored) {
            // A page may have been read just before the conversion began.
            Some(name) if self.table.hash_tags() || self.table.key_conversion().is_some() => name,
            _ => stored.clone(),
        }
    }

    fn contains(&self, stored: &Key) -> bool {
        let name = self.name(stored);
        let is_one_hash_key = matches!(self.span, Span::Within(..) | Span::SortBetween(..));
        self.is_in_range(&name) || (is_one_hash_key && self.is_in_range(stored))
    }

    fn is_in_range(&self, key: &Key) -> bool {
        self.range.contains(&encode_key(self.table.partitioning(), &key.hash, &key.sort))
    }

    /// Returns a span of stored keys that covers the selected keys outside the span's own range, if there can be any.
    pub fn search_span(&self) -> Option<Span> {
        match &self.span {
            _ if !self.table.hash_tags() => None,
            Span::All => None,
            Span::Prefix(prefix) => TagPrefix::of(prefix).map(|tag| match tag.is_whole {
                true => Span::Within(tag.bytes, Bytes::new()),
                false => Span::Prefix(tag.bytes),
            }),
            Span::Within(name, _) | Span::SortBetween(name, ..) => {
                let stored = placed(Key::new(name.clone(), ""));
                (stored.hash != name).then_some(Span::Within(stored.hash, stored.sort))
            }
            _ => Some(Span::All),
        }
    }
}
