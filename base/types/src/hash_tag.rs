//! The form in which earlier releases stored a key with a hash tag (docs/internals/conversions.md).

use crate::{Partitioning, decode_key, hash_key_start};
use bytes::Bytes;

/// The first byte of the sort key of a tagged record.
pub const MARK: u8 = 2;

/// Returns the hash tag of a name, or the whole name if it has none. Redis Cluster chooses a key's slot by this.
pub fn slot(name: &[u8]) -> &[u8] {
    let tag = || {
        let rest = &name[name.iter().position(|byte| *byte == b'{')? + 1..];
        Some(&rest[..rest.iter().position(|byte| *byte == b'}')?])
    };
    tag().filter(|tag| !tag.is_empty()).unwrap_or(name)
}

/// Returns the hash key and the sort key of the name, if a stored key is in the tagged form.
pub fn name_of(hash: &[u8], sort: &[u8]) -> Option<(Bytes, Bytes)> {
    let (name, sort) = decode_key(Partitioning::Range, sort.strip_prefix(&[MARK])?).ok()?;
    (name != hash && slot(&name) == hash).then_some((name, sort))
}

/// Returns true if an encoded key is in the tagged form.
pub fn is_tagged(partitioning: Partitioning, key: &[u8]) -> bool {
    hash_key_start(partitioning, key).is_some_and(|start| key.get(start.len()) == Some(&MARK))
        && decode_key(partitioning, key).is_ok_and(|(hash, sort)| name_of(&hash, &sort).is_some())
}
