//! Sets of keys that are given by prefixes.

use bytes::Bytes;

/// The encoded keys that have one of some prefixes at a fixed offset.
///
/// In a hash table, an offset that skips the hash selects hash keys by their beginning, although such keys form no range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPrefixes {
    offset: u8,
    /// They are in ascending order, and none begins with another.
    prefixes: Vec<Bytes>,
}

impl KeyPrefixes {
    /// Copies the prefixes, so that the set does not keep the message of a request in memory.
    pub fn new(offset: u8, mut prefixes: Vec<Bytes>) -> Self {
        prefixes.sort_unstable();
        prefixes.dedup_by(|next, kept| next.starts_with(kept));
        Self { offset, prefixes: prefixes.iter().map(|prefix| Bytes::copy_from_slice(prefix)).collect() }
    }

    /// Returns how many bytes of a key precede the prefix.
    pub fn offset(&self) -> u8 {
        self.offset
    }

    /// Returns the prefixes in ascending order.
    pub fn prefixes(&self) -> &[Bytes] {
        &self.prefixes
    }

    /// Returns true if the set has no key.
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Returns true if the set has this key.
    pub fn contains(&self, key: &[u8]) -> bool {
        key.get(self.offset.into()..).is_some_and(|rest| self.has_prefix_of(rest))
    }

    /// Returns true if some key is in both sets.
    pub fn overlaps(&self, other: &Self) -> bool {
        let order = |set: &Self| (set.offset, set.prefixes.len());
        let (first, second) = if order(self) <= order(other) { (self, other) } else { (other, self) };
        first.prefixes.iter().any(|prefix| {
            let rest = prefix.get(usize::from(second.offset - first.offset)..).unwrap_or_default();
            second.has_prefix_of(rest) || second.has_extension_of(rest)
        })
    }

    fn has_prefix_of(&self, longer: &[u8]) -> bool {
        let end = self.prefixes.partition_point(|prefix| prefix <= longer);
        self.prefixes[..end].last().is_some_and(|prefix| longer.starts_with(prefix))
    }

    fn has_extension_of(&self, shorter: &[u8]) -> bool {
        let start = self.prefixes.partition_point(|prefix| prefix < shorter);
        self.prefixes.get(start).is_some_and(|prefix| prefix.starts_with(shorter))
    }
}
