//! The record kinds in which proxies store Redis data types, for the tools that show or copy records.
//!
//! A key's *top record* has the kind of its type. The top record of a large list, set, sorted set or stream refers to
//! immutable *pages* under the same hash key. A tombstone keeps the kind of its record.

/// A field of a hash.
pub const FIELD: u32 = 2;
/// A page of a large collection.
pub const PAGE: u32 = 7;
/// What proxies need to remove the pages of deleted collections.
pub const BOOKKEEPING: u32 = 8;

/// Returns the name of the type whose top record has this kind, or `None` for a string or a part of a collection.
pub fn type_name(kind: u32) -> Option<&'static str> {
    match kind {
        1 => Some("hash"),
        3 => Some("list"),
        4 => Some("set"),
        5 => Some("zset"),
        6 => Some("stream"),
        _ => None,
    }
}

/// Returns true for the top record of a type that can have pages.
pub fn has_pages(kind: u32) -> bool {
    (3..=6).contains(&kind)
}

/// Returns true for a record that means nothing to users.
pub fn is_internal(kind: u32) -> bool {
    matches!(kind, PAGE | BOOKKEEPING)
}
