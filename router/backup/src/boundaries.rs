//! The shard boundaries of a table whose splits are blocked.
//!
//! Applications rely on the keys of such a table staying together. A restore may therefore drop boundaries, but must not
//! choose new ones.

use undb_spec::{PartitioningSpec, PartitioningType};
use undb_types::{KeyRange, Partitioning, decode_key, split_point};

/// What the spec of a Table allows.
const SPLIT_KEYS_MAX: usize = 1023;
const SPLIT_KEY_BYTES_MAX: usize = 256;

/// Returns the boundaries between the shards of a range table that a spec can name.
pub(crate) fn as_split_keys(shards: &[KeyRange]) -> Vec<String> {
    let as_text = |start: &[u8]| {
        // A boundary is a prefix of a hash key, or the first encoded key of a hash key.
        let hash_key = match decode_key(Partitioning::Range, start) {
            Ok((hash_key, sort_key)) if sort_key.is_empty() => hash_key.to_vec(),
            _ if split_point(start) == start => start.to_vec(),
            _ => return None,
        };
        String::from_utf8(hash_key).ok().filter(|text| (1..=SPLIT_KEY_BYTES_MAX).contains(&text.len()))
    };
    let keys: Vec<String> = shards.iter().filter_map(|shard| as_text(&shard.start)).collect();
    let step = keys.len().div_ceil(SPLIT_KEYS_MAX).max(1);
    keys.into_iter().step_by(step).collect()
}

/// Gives a range table the boundaries that it had, unless its spec will do: its owner's manifest then still applies.
pub(crate) fn keep(spec: &mut PartitioningSpec, had: &[String], is_too_large: bool) {
    let cuts_elsewhere = spec.split_keys.iter().any(|key| !had.contains(key));
    if spec.kind == PartitioningType::Range && (is_too_large || cuts_elsewhere) {
        spec.split_keys = had.to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use undb_types::encode_key;

    #[test]
    fn a_restore_cuts_only_where_the_table_was_cut() {
        let starts = [
            Bytes::new(),
            split_point(b"f"),
            encode_key(Partitioning::Range, b"m", b""),
            split_point(b"x\xff"),
        ];
        let had = as_split_keys(&starts.map(|start| KeyRange { start, end: Bytes::new() }));
        assert_eq!(had, ["f", "m"]);
        let restored = |declared: &[&str], is_too_large| {
            let split_keys = declared.iter().map(|key| key.to_string()).collect();
            let mut spec = PartitioningSpec { split_keys, ..Default::default() };
            keep(&mut spec, &had, is_too_large);
            spec.split_keys
        };
        assert_eq!(restored(&["f"], false), ["f"]);
        assert_eq!(restored(&["f"], true), ["f", "m"]);
        assert_eq!(restored(&["c", "f"], false), ["f", "m"], "the boundary at c had been merged away");
    }
}
