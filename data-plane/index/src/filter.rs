//! Filters that say of most keys that a table does not have them: Bloom filters in lines of a processor's cache.
//!
//! Ten bits a key let one absent key in about eighty pass.

use xxhash_rust::xxh3::xxh3_64;

const LINE_BYTES: usize = 64;
const BITS_PER_KEY: u64 = 10;
const PROBES: u32 = 6;

/// What a key is known by. Part of the table format.
pub(crate) fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

/// The line of a key, and the bits in it.
fn places(hash: u64, lines: usize) -> (usize, impl Iterator<Item = usize>) {
    let line = ((hash >> 32) * lines as u64) >> 32;
    let mixed = hash.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (line as usize, (0..PROBES).map(move |probe| (mixed >> (10 + 9 * probe)) as usize & 511))
}

/// The size of a filter for this many keys.
pub(crate) fn bytes_for(keys: u64) -> u64 {
    let line_bytes = LINE_BYTES as u64;
    keys.saturating_mul(BITS_PER_KEY).div_ceil(8 * line_bytes).max(1) * line_bytes
}

/// Adds a key to a filter whose size is that of [`bytes_for`].
pub(crate) fn insert(filter: &mut [u8], hash: u64) {
    let (line, bits) = places(hash, filter.len() / LINE_BYTES);
    bits.for_each(|bit| filter[line * LINE_BYTES + bit / 8] |= 1 << (bit % 8));
}

/// Appends the filter of these keys.
pub(crate) fn build(hashes: &[u64], out: &mut Vec<u8>) {
    let begin = out.len();
    out.resize(begin + bytes_for(hashes.len() as u64) as usize, 0);
    let filter = &mut out[begin..];
    hashes.iter().for_each(|hash| insert(filter, *hash));
}

/// False: the key is not there. A filter without bytes lets every key pass.
pub(crate) fn may_contain(filter: &[u8], hash: u64) -> bool {
    let (line, mut bits) = places(hash, filter.len() / LINE_BYTES);
    match filter.get(line * LINE_BYTES..(line + 1) * LINE_BYTES) {
        Some(line) => bits.all(|bit| line[bit / 8] & 1 << (bit % 8) != 0),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_passes_and_few_others_do() {
        for keys in [1u32, 50, 3_000] {
            let hashes: Vec<u64> = (0..keys).map(|n| hash(&n.to_le_bytes())).collect();
            let mut filter = Vec::new();
            build(&hashes, &mut filter);
            assert!(hashes.iter().all(|h| may_contain(&filter, *h)));
            let others =
                (keys..keys + 20_000).filter(|n| may_contain(&filter, hash(&n.to_le_bytes()))).count();
            assert!(others < 500, "{others} of 20,000 absent keys pass a filter of {keys}");
        }
        assert!(may_contain(&[], 7));
    }
}
