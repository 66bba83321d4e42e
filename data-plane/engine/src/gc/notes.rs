//! Keys that a scan of the index has found in the files that are likely to be the next victims, so that their jobs need no scan. Pure.
//!
//! Only hints: the index is asked for each key. A file that is finished gets no new values, so its notes grow stale but not short.
//!
//! ## Invariants
//! - A tree's keys in a file are noted wholly or not at all. Where memory ends, the files that are last in line are forgotten.

use crate::tree::SegmentRef;
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_types::GroupId;

const BYTES_MAX: usize = 4 << 20;
/// Beside the bytes of a key: its place in a list that may be half empty, and what the allocator takes.
const KEY_OVERHEAD_BYTES: usize = 96;

type Keys = BTreeMap<GroupId, Vec<Bytes>>;

#[derive(Debug, Default)]
pub(super) struct Notes {
    /// The next victim first.
    line: Vec<SegmentRef>,
    /// Of the same files.
    files: BTreeMap<SegmentRef, Keys>,
    bytes: usize,
}

impl Notes {
    /// Keys are noted for these files from now on, and for no others.
    pub fn keep_for(&mut self, line: Vec<SegmentRef>) {
        let mut old = std::mem::take(&mut self.files);
        self.files = line.iter().map(|file| (*file, old.remove(file).unwrap_or_default())).collect();
        self.bytes -= old.values().flat_map(Keys::values).map(|keys| bytes_of(keys)).sum::<usize>();
        self.line = line;
    }

    /// A scan of a tree begins, and takes the place of the last. Gives the files that it is to look for.
    pub fn begin(&mut self, group: GroupId) -> impl Iterator<Item = SegmentRef> {
        let old = self.files.values_mut().filter_map(|keys| keys.remove(&group));
        self.bytes -= old.map(|keys| bytes_of(&keys)).sum::<usize>();
        self.line.iter().copied()
    }

    pub fn note(&mut self, file: SegmentRef, group: GroupId, key: Bytes) {
        let Some(keys) = self.files.get_mut(&file) else { return };
        self.bytes += bytes_of(std::slice::from_ref(&key));
        keys.entry(group).or_default().push(key);
        while self.bytes > BYTES_MAX
            && let Some(last) = self.line.pop().and_then(|last| self.files.remove(&last))
        {
            self.bytes -= last.values().map(|keys| bytes_of(keys)).sum::<usize>();
        }
    }

    /// None: the tree had none there, or nobody has looked.
    pub fn keys(&self, file: SegmentRef, group: GroupId) -> Option<&Vec<Bytes>> {
        self.files.get(&file)?.get(&group)
    }
}

fn bytes_of(keys: &[Bytes]) -> usize {
    keys.iter().map(|key| key.len() + KEY_OVERHEAD_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Origin;
    use undb_types::{ReplicaId, ShardId};

    const GROUP: GroupId = GroupId { shard: ShardId(1), replica: ReplicaId(1) };

    #[test]
    fn where_memory_ends_the_files_that_are_next_keep_all_their_keys() {
        let line = [7, 3, 5].map(|id| SegmentRef { origin: Origin::Log, id });
        let (mut notes, key) = (Notes::default(), Bytes::from(vec![0; BYTES_MAX / 25]));
        let counts = |notes: &Notes| line.map(|file| notes.keys(file, GROUP).map(Vec::len));
        for _scan in 0..2 {
            notes.keep_for(line.into());
            assert!(notes.begin(GROUP).eq(line));
            line.iter().cycle().take(30).for_each(|file| notes.note(*file, GROUP, key.clone()));
            assert_eq!(counts(&notes), [Some(10), Some(10), None]);
        }
        notes.keep_for(line[1..].into());
        assert_eq!(counts(&notes), [None, Some(10), None]);
        notes.keep_for(Vec::new());
        assert_eq!(notes.bytes, 0);
    }
}
