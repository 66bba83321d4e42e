//! Changes that readers see together.

use crate::deletes::Key;
use crate::memtable::{Packed, len_of};

/// The longest key in bytes: 64 KiB, and room for what callers put before keys of their own.
pub const KEY_BYTES_MAX: usize = (64 << 10) + 64;

/// The largest value in bytes.
pub const VALUE_BYTES_MAX: usize = 256 << 20;

/// Changes that readers see as a whole. Its range deletes come before its other changes, whatever the order of the calls; of
/// several changes of one key the last one counts.
#[derive(Default)]
pub struct Batch {
    pub(crate) changes: Packed,
    pub(crate) ranges: Vec<(Key, Key)>,
}

impl Batch {
    /// An empty batch with room for so many keys.
    pub fn with_capacity(keys: usize) -> Batch {
        Batch { changes: Packed::with_capacity(keys), ..Batch::default() }
    }

    /// Sets a key.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.change(&[key], Some(&[value]));
    }

    /// Removes a key.
    pub fn delete(&mut self, key: &[u8]) {
        self.change(&[key], None);
    }

    /// Sets or removes a key. Key and value are their parts, one behind the other.
    pub fn change(&mut self, key: &[&[u8]], value: Option<&[&[u8]]>) {
        let (key_len, value_len) = (len_of(key), value.map_or(0, len_of));
        assert!(key_len <= KEY_BYTES_MAX, "a key of {key_len} bytes; the index takes {KEY_BYTES_MAX}");
        assert!(
            value_len <= VALUE_BYTES_MAX,
            "a value of {value_len} bytes; the index takes {VALUE_BYTES_MAX}"
        );
        self.changes.push_parts(key, value);
    }

    /// Removes all keys from `low` up to, not including, `high`: one record, however many they are.
    pub fn delete_range(&mut self, low: &[u8], high: &[u8]) {
        if low < high {
            self.ranges.push((low.into(), high.into()));
        }
    }

    /// True when it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.len() == 0 && self.ranges.is_empty()
    }
}
