//! The latest writes of a session at one site, in bounded memory.

use bytes::Bytes;
use std::collections::BTreeMap;
use undb_types::KeyRange;

/// What an entry takes in memory in addition to its key.
const ENTRY_BYTES: usize = 96;

/// When a write happened at its site. It has arrived wherever the link has passed either of the two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WriteMark {
    pub position: u64,
    /// The site's time after the write was acknowledged. Unlike positions, it also advances in idle shards.
    pub time_ms: u64,
    /// The write is a transaction. Shards apply it at positions after `position`, so only the time shows that it has arrived.
    pub is_commit: bool,
}

impl WriteMark {
    /// Returns a mark that is reached only when both marks are.
    pub fn join(self, other: Self) -> Self {
        Self {
            position: self.position.max(other.position),
            time_ms: self.time_ms.max(other.time_ms),
            is_commit: self.is_commit || other.is_commit,
        }
    }
}

/// Keys whose last write may not have reached the other site.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    keys: BTreeMap<Bytes, WriteMark>,
    bytes: usize,
    /// Any key may have been written up to this mark.
    pub any_key: Option<WriteMark>,
}

impl RecentWrites {
    /// Records a write. Beyond `bytes_max`, the older half of the keys is replaced by one mark for all keys.
    pub fn insert(&mut self, key: &[u8], mark: WriteMark, bytes_max: usize) {
        if let Some(known) = self.keys.get_mut(key) {
            *known = known.join(mark);
            return;
        }
        self.keys.insert(Bytes::copy_from_slice(key), mark);
        self.bytes += ENTRY_BYTES + key.len();
        while self.bytes > bytes_max {
            let mut entries: Vec<_> = self.within(&KeyRange::all()).collect();
            entries.sort_by_key(|(_, mark)| mark.time_ms);
            for (key, mark) in &entries[..entries.len().div_ceil(2)] {
                self.remove(key, *mark);
                self.insert_any_key(*mark);
            }
        }
    }

    pub fn insert_any_key(&mut self, mark: WriteMark) {
        self.any_key = Some(self.any_key.map_or(mark, |known| known.join(mark)));
    }

    /// Forgets a write that has arrived, unless its key has been written again.
    pub fn remove(&mut self, key: &[u8], mark: WriteMark) {
        if self.keys.get(key) == Some(&mark) {
            self.keys.remove(key);
            self.bytes -= ENTRY_BYTES + key.len();
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    pub fn within<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (Bytes, WriteMark)> + 'a {
        let entries = self.keys.range(range.start.clone()..).take_while(|(key, _)| range.contains(key));
        entries.map(|(key, mark)| (key.clone(), *mark))
    }

    /// Moves all marks to `time_ms`, because their positions belong to a site that is no longer the primary.
    pub fn postpone(&mut self, time_ms: u64) {
        let mark = WriteMark { position: undb_types::first_stamp_at(time_ms), time_ms, is_commit: false };
        self.keys.values_mut().chain(&mut self.any_key).for_each(|known| *known = known.join(mark));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(n: u64) -> WriteMark {
        WriteMark { position: n, time_ms: n / 7, is_commit: false }
    }

    #[test]
    fn memory_is_bounded_and_every_write_stays_covered() {
        let (mut recent, key) =
            (RecentWrites::default(), |n: u64| format!("{}", n * 7919 % 1000).repeat(n as usize % 90 + 1));
        for n in 0..1000 {
            recent.insert(key(n).as_bytes(), mark(n), 8192);
            assert!(recent.keys.keys().map(|key| ENTRY_BYTES + key.len()).sum::<usize>() <= 8192);
        }
        let any_key = recent.any_key.expect("keys were evicted");
        assert!(any_key.position < 999, "the latest writes are kept by their keys");
        assert!((0..1000).all(|n| recent.contains(key(n).as_bytes()) || any_key.join(mark(n)) == any_key));
    }

    #[test]
    fn the_arrival_of_a_write_does_not_remove_a_later_one() {
        let mut recent = RecentWrites::default();
        recent.insert(b"k", mark(1), 8192);
        recent.insert(b"k", mark(2), 8192);
        recent.remove(b"k", mark(1));
        assert!(recent.contains(b"k"));
        recent.remove(b"k", mark(2));
        assert_eq!((recent.contains(b"k"), recent.bytes), (false, 0));
    }
}
