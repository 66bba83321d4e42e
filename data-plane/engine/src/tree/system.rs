//! Changes of system records, one behind the other in one piece of memory: adding one costs a copy of its bytes and no more.
//!
//! ```text
//! key_len u32 | value_len u32 (all ones: removed) | key | value        in memory only
//! ```

use bytes::Bytes;

const HEAD_LEN: usize = 8;
const REMOVED: u32 = u32::MAX;
/// Room for the record of one request id, which is all that most entries have.
const FIRST_BYTES: usize = 128;
/// What a record will take in a memtable beside its key and value.
const RECORD_OVERHEAD_BYTES: usize = 144;

/// Changes of system records in order: of several to one key the last one counts.
#[derive(Clone, Debug, Default)]
pub struct SystemChanges {
    bytes: Vec<u8>,
    len: usize,
}

impl SystemChanges {
    /// Sets a record.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.put_with(key, |out| out.extend_from_slice(value));
    }

    /// Sets a record to what `value` appends.
    pub fn put_with(&mut self, key: &[u8], value: impl FnOnce(&mut Vec<u8>)) {
        let head = self.bytes.len();
        self.remove(key);
        let begin = self.bytes.len();
        value(&mut self.bytes);
        let value_len = (self.bytes.len() - begin) as u32;
        self.bytes[head + 4..head + HEAD_LEN].copy_from_slice(&value_len.to_le_bytes());
    }

    /// Removes a record.
    pub fn remove(&mut self, key: &[u8]) {
        self.bytes.reserve(FIRST_BYTES);
        self.bytes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(&REMOVED.to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.len += 1;
    }

    /// Keys and values in the order of the changes; none removes.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let mut left = &self.bytes[..];
        std::iter::from_fn(move || {
            let (key_len, rest) = left.split_first_chunk()?;
            let (value_len, rest) = rest.split_first_chunk()?;
            let (key, rest) = rest.split_at(u32::from_le_bytes(*key_len) as usize);
            let value_len = Some(u32::from_le_bytes(*value_len)).filter(|len| *len != REMOVED);
            let (value, rest) = rest.split_at(value_len.unwrap_or(0) as usize);
            left = rest;
            Some((key, value_len.map(|_| value)))
        })
    }

    /// The last change of each key, in key order.
    pub(crate) fn latest(&self) -> Vec<(&[u8], Option<&[u8]>)> {
        let mut changes: Vec<_> = self.iter().collect();
        changes.reverse();
        // IMPORTANT: stable. The first of equals stays.
        changes.sort_by_key(|(key, _)| *key);
        changes.dedup_by_key(|(key, _)| *key);
        changes
    }

    pub(crate) fn append(&mut self, later: &SystemChanges) {
        self.bytes.extend_from_slice(&later.bytes);
        self.len += later.len;
    }

    /// Takes out what it had when `first` was copied from it.
    pub(crate) fn remove_first(&mut self, first: &SystemChanges) {
        self.bytes = self.bytes.split_off(first.bytes.len());
        self.len -= first.len;
    }

    /// The most that they take once they are in a memtable.
    pub(crate) fn memtable_bytes(&self) -> u64 {
        (self.bytes.len() + self.len * RECORD_OVERHEAD_BYTES) as u64
    }
}

impl FromIterator<(Bytes, Option<Bytes>)> for SystemChanges {
    fn from_iter<I: IntoIterator<Item = (Bytes, Option<Bytes>)>>(pairs: I) -> Self {
        let mut changes = SystemChanges::default();
        for (key, value) in pairs {
            match value {
                Some(value) => changes.put(&key, &value),
                None => changes.remove(&key),
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_change_of_a_key_counts_and_an_empty_value_is_no_removal() {
        let (mut changes, mut later) = (SystemChanges::default(), SystemChanges::default());
        changes.put(b"c", b"first");
        changes.remove(b"b");
        changes.put(b"a", b"gone");
        later.put(b"c", b"last");
        later.put(b"b", b"");
        later.remove(b"a");
        changes.append(&later);
        let expected = [(&b"a"[..], None), (b"b", Some(&b""[..])), (b"c", Some(b"last"))];
        assert_eq!(changes.latest(), expected);
        let first = changes.clone();
        changes.put(b"d", b"left");
        changes.remove_first(&first);
        assert_eq!(changes.latest(), [(&b"d"[..], Some(&b"left"[..]))]);
    }
}
