//! Selects records by the names that clients see.
//!
//! A key with a hash tag is stored under that tag (see `layout`). The stored range of the prefix `user:` therefore contains
//! `invoice:{user:42}` and lacks `user:{42}:cart`. A selection filters the former out, and searches for the latter.

mod scan;
mod watch;

pub use scan::SelectionScan;
pub use watch::{SelectionWatch, WatchStart};

use crate::layout::{named, placed};
use bytes::Bytes;
use undb_sdk::{Key, Result, Span, Table};
use undb_types::{KeyRange, encode_key};

/// The keys of a table whose names are in a span. A span of one hash key also selects the keys that have it as their tag.
#[derive(Clone)]
pub struct Selection {
    table: Table,
    span: Span,
    range: KeyRange,
    skips_tagged: bool,
}

/// What a prefix says about the tags of the names that begin with it.
pub struct TagPrefix {
    pub bytes: Bytes,
    /// The prefix contains the whole tag.
    pub is_whole: bool,
}

impl TagPrefix {
    /// Returns `None` if the prefix's own range has all keys that begin with it.
    pub fn of(prefix: &Bytes) -> Option<Self> {
        let opened =
            prefix.iter().position(|byte| *byte == b'{').map_or(Bytes::new(), |at| prefix.slice(at + 1..));
        let close = opened.iter().position(|byte| *byte == b'}');
        let bytes = opened.slice(..close.unwrap_or(opened.len()));
        // An empty pair of braces means that the key has no tag.
        (!prefix.is_empty() && close != Some(0)).then_some(Self { bytes, is_whole: close.is_some() })
    }
}

impl Selection {
    /// With `skips_tagged`, keys that are stored under a tag are left out, so that only the span's own range is read.
    pub fn new(table: Table, span: Span, skips_tagged: bool) -> Result<Self> {
        Ok(Self { range: span.encode(table.partitioning())?, table: table.reading_raw(), span, skips_tagged })
    }

    /// Returns the same selection without the stored forms of Redis values, as an application sees it.
    pub fn for_application(self) -> Self {
        Self { table: self.table.for_application(), ..self }
    }

    /// Returns the key that clients see for a stored key.
    pub fn name(&self, stored: &Key) -> Key {
        if self.table.hash_tags() { named(stored.clone()) } else { stored.clone() }
    }

    fn contains(&self, stored: &Key) -> bool {
        let name = self.name(stored);
        let is_one_hash_key = matches!(self.span, Span::Within(..) | Span::SortBetween(..));
        (!self.skips_tagged || name == *stored)
            && (self.is_in_range(&name) || (is_one_hash_key && self.is_in_range(stored)))
    }

    fn is_in_range(&self, key: &Key) -> bool {
        self.range.contains(&encode_key(self.table.partitioning(), &key.hash, &key.sort))
    }

    /// Returns a span of stored keys that covers the selected keys outside the span's own range, if there can be any.
    fn search_span(&self) -> Option<Span> {
        match &self.span {
            _ if self.skips_tagged || !self.table.hash_tags() => None,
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
