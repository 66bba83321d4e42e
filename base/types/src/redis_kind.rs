//! The record kinds in which proxies store Redis data types, for the tools that show or copy records.
//!
//! A key's *top record* has the kind of its type. The top record of a large collection or of a paged string refers to immutable
//! *pages* under the same hash key. A tombstone keeps the kind of its record.
//!
//! Below format level 6, a hash is a *header* and one record for each field. The header has the same kind as the top record of a
//! tree, because programs know a hash by that kind, and the first byte of the value tells them apart.

use crate::{Partitioning, hash_key_start};

/// The top record of a hash.
pub const HASH: u32 = 1;
/// A field of a hash that has a header.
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

/// Every paged string is longer than this. The stores rely on that, also for the strings that earlier proxies have written.
pub const FLAT_BYTES_MAX: usize = 32 << 10;

/// The hash key of the records of the kind [`BOOKKEEPING`].
pub const REGISTRY: &[u8] = b"\xffundb:paged";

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
    type_name(kind).is_some()
}

/// The first byte of a top record with one root for each of its trees. No hash has it.
pub const TREE_VERSION: u8 = 1;
/// The first byte of the top record of a hash that is a tree, or of any collection with runs. It needs format level 6.
pub const RUNS_VERSION: u8 = 3;

/// Returns true for the header of a hash whose fields are separate records, given with its value.
pub fn is_hash_header(kind: u32, value: &[u8]) -> bool {
    kind == HASH && matches!((value.first(), value.len()), (Some(1), 17) | (Some(2), HASH_HEADER_BYTES_MAX))
}

/// Returns true if a top record, given with its value, has the roots of trees in a form that this build reads.
pub fn has_roots(kind: u32, value: &[u8]) -> bool {
    match value.first() {
        Some(&TREE_VERSION) => has_pages(kind) && kind != HASH,
        Some(&RUNS_VERSION) => matches!(kind, HASH | SET | SORTED_SET),
        _ => false,
    }
}

/// Returns true for the top record of a hash, list, set, sorted set or stream, whose value only a Redis client can read.
pub fn is_collection(kind: u32) -> bool {
    matches!(kind, HASH | LIST | SET | SORTED_SET | STREAM)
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
    let marker = if is_hash_header(kind, value) { 1 } else { has_roots(kind, value).then_some(3)? };
    Some([&[marker], value.get(GENERATION)?].concat())
}

/// Returns the sort key of a hash's top record, given that of one of its fields.
pub fn top_of_field(sort: &[u8]) -> Option<&[u8]> {
    let len = name_len(sort);
    (sort.get(len) == Some(&1)).then(|| &sort[..len])
}

/// Returns how many bytes at the start of a sort key are the name of a key with a hash tag.
fn name_len(sort: &[u8]) -> usize {
    match sort.first() {
        Some(2) => hash_key_start(Partitioning::Range, sort).map_or(0, <[u8]>::len),
        _ => 0,
    }
}

/// Returns the encoded key of the top record to which an encoded key would belong.
pub fn top_key(partitioning: Partitioning, key: &[u8]) -> Option<&[u8]> {
    let start = hash_key_start(partitioning, key)?.len();
    Some(&key[..start + name_len(&key[start..])])
}

/// Returns the encoded key of the top record if a record is a field or a page.
///
/// This function and the following ones do not go by the kind alone, because applications can use these kinds too.
pub fn owner(partitioning: Partitioning, key: &[u8], kind: u32) -> Option<&[u8]> {
    let marker = match kind {
        FIELD => 1,
        PAGE => 3,
        _ => return None,
    };
    top_key(partitioning, key)
        .filter(|top| key.len() >= top.len() + GENERATION.end && key[top.len()] == marker)
}

/// Returns true for a page or an entry of the collector's registry. Replicas apply writes by this, so it must never change.
pub fn is_hidden(partitioning: Partitioning, key: &[u8], kind: u32) -> bool {
    match kind {
        PAGE => owner(partitioning, key, kind).is_some(),
        BOOKKEEPING => crate::decode_key(partitioning, key).is_ok_and(|(hash, _)| hash == REGISTRY),
        _ => false,
    }
}

/// Returns true for a field, a page or an entry of the collector's registry, which applications do not see.
pub fn is_part(partitioning: Partitioning, key: &[u8], kind: u32) -> bool {
    is_hidden(partitioning, key, kind) || owner(partitioning, key, kind).is_some()
}

/// Returns true for a record that Redis clients see as a key, unless it has expired.
pub fn is_name(partitioning: Partitioning, key: &[u8]) -> bool {
    top_key(partitioning, key).is_some_and(|top| top.len() == key.len())
}

/// The length of the longest header of a hash. The top record of a tree is longer.
pub const HASH_HEADER_BYTES_MAX: usize = 18;

/// Returns true for the top record of a collection that was read with its value.
pub fn is_collection_top(kind: u32, value: &[u8]) -> bool {
    // The generation is followed by a length of at most 48 bits, and by a flag.
    let is_tree = has_roots(kind, value) && matches!(value.get(GENERATION.end..18), Some([0, 0, .., 0 | 1]));
    is_collection(kind) && (is_tree || is_hash_header(kind, value))
}

/// Where the header of a string begins in its top record.
const STRING_HEADER_START: usize = 19;

/// Returns true for the top record of a paged string that was read with its value.
pub fn is_paged_string(kind: u32, value: &[u8]) -> bool {
    // The generation is followed by a length of at most 48 bits, a flag, and the size of a string's header.
    kind == PAGED_STRING
        && matches!(value.get(GENERATION.end..STRING_HEADER_START), Some([0, 0, .., 0 | 1, 12]))
        && value[0] == 1
}

/// Returns the length of a paged string, given its top record with the value, or `None` for any other record.
pub fn paged_string_len(kind: u32, value: &[u8]) -> Option<u64> {
    let len = value.get(STRING_HEADER_START..)?.first_chunk::<8>()?;
    is_paged_string(kind, value).then_some(u64::from_be_bytes(*len))
}

/// Returns true for the top record of a value that has, or has had, pages.
pub fn refers_to_pages(kind: u32, value: &[u8]) -> bool {
    // The generation is followed by a length of at most 48 bits, and by a flag that the value's first page sets.
    has_roots(kind, value) && matches!(value.get(GENERATION.end..18), Some([0, 0, .., 1]))
}
