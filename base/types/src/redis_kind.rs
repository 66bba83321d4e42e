//! The record kinds in which proxies store Redis data types, for the tools that show or copy records.
//!
//! A key's *top record* has the kind of its type. The top record of a large list, set, sorted set, stream or paged string
//! refers to immutable *pages* under the same hash key. A tombstone keeps the kind of its record.

/// The top record of a hash.
pub const HASH: u32 = 1;
/// A field of a hash.
pub const FIELD: u32 = 2;
/// The top record of a list.
pub const LIST: u32 = 3;
/// The top record of a set.
pub const SET: u32 = 4;
/// The top record of a sorted set.
pub const SORTED_SET: u32 = 5;
/// The top record of a stream.
pub const STREAM: u32 = 6;
/// A page of a large collection.
pub const PAGE: u32 = 7;
/// What proxies need to remove the pages of deleted collections.
pub const BOOKKEEPING: u32 = 8;
/// The top record of a string that is stored in pages.
pub const PAGED_STRING: u32 = 9;

/// The kinds of the parts of a value, as the mask of a kind guard.
pub const PARTS_MASK: u16 = (1 << FIELD) | (1 << PAGE);
/// The kinds that the stores protect from plain writes, as the mask of a kind guard.
pub const PROTECTED_MASK: u16 = PARTS_MASK | (1 << HASH);

/// Returns the name of the type whose top record has this kind, or `None` for a string of one record or a part of a value.
pub fn type_name(kind: u32) -> Option<&'static str> {
    match kind {
        HASH => Some("hash"),
        LIST => Some("list"),
        SET => Some("set"),
        SORTED_SET => Some("zset"),
        STREAM => Some("stream"),
        PAGED_STRING => Some("string"),
        _ => None,
    }
}

/// Returns true for the top record of a type that can have pages.
pub fn has_pages(kind: u32) -> bool {
    matches!(kind, LIST | SET | SORTED_SET | STREAM | PAGED_STRING)
}

/// Returns true for a record that means nothing to users.
pub fn is_internal(kind: u32) -> bool {
    matches!(kind, PAGE | BOOKKEEPING)
}

/// Returns true for any record of a value that can have several records.
pub fn is_composite(kind: u32) -> bool {
    (1..=15).contains(&kind)
}

/// Where the value of a top record has its generation. The keys of its parts have it at the same place after the top's key.
pub const GENERATION: std::ops::Range<usize> = 1..9;

/// Returns what follows the key of a top record in the keys of its fields or pages, or `None` for a value of one record.
pub fn parts_prefix(kind: u32, value: &[u8]) -> Option<Vec<u8>> {
    let (marker, versions) = if kind == HASH { (1, 1..=2) } else { has_pages(kind).then_some((3, 1..=1))? };
    Some([&[marker], value.get(GENERATION).filter(|_| versions.contains(&value[0]))?].concat())
}

/// Returns the sort key of a hash's top record, given that of one of its fields.
pub fn top_of_field(sort: &[u8]) -> Option<&[u8]> {
    // A key with a hash tag has its name in the sort key.
    let len = if sort.first() == Some(&2) {
        crate::hash_key_start(crate::Partitioning::Range, sort)?.len()
    } else {
        0
    };
    (sort.get(len) == Some(&1)).then(|| &sort[..len])
}
