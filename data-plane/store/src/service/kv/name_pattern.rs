//! Reduces a page of a scan to the Redis keys whose names match a pattern, so that the others stay in the store.

use crate::admission::audience::skip_other_parts;
use undb_proto::v1;
use undb_relay::glob::Glob;
use undb_types::{Partitioning, decode_key, redis_kind};

/// Matching such a pattern costs one step for each byte of a name, so a page holds up no other request.
const PATTERN_BYTES_MAX: usize = 63;

/// Returns the size of the records that it has removed.
pub(super) fn keep_matches(
    page: &mut v1::ScanResponse,
    partitioning: Partitioning,
    scan: &v1::ScanRequest,
) -> u64 {
    let pattern = scan.name_pattern.as_ref().filter(|pattern| pattern.len() <= PATTERN_BYTES_MAX);
    let Some(Ok(glob)) = pattern.map(|pattern| Glob::new(pattern)) else { return 0 };
    skip_other_parts(page, partitioning, scan.reverse);
    let matches = |key: &[u8]| {
        let (hash, sort) = decode_key(partitioning, key).ok()?;
        // A key with a hash tag has its name in its sort key, after one byte.
        let name = if sort.is_empty() { hash } else { decode_key(Partitioning::Range, &sort[1..]).ok()?.0 };
        Some(glob.matches(&name))
    };
    let others = page.records.extract_if(.., |record| {
        !redis_kind::is_name(partitioning, &record.key) || matches(&record.key) != Some(true)
    });
    others.map(|record| (record.key.len() + record.value.len()) as u64).sum()
}
