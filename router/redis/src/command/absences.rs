//! Notices when a watched key that did not exist is created and deleted again, which leaves no trace in the stores.
//!
//! It sees only deletions through this proxy. Missing one is safe for isolation, because the key is absent again, as the client
//! has seen it. `Table::unchanged` cannot replace it: that call cannot tell this key's deletion from that of another key.

use crate::staged::Watched;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Marks the version of an absent key, whose other bits are the number of deletions when it was watched.
const ABSENT: u64 = 1 << 63;
/// At least this many of the most recently watched keys are remembered.
const KEYS_MAX: usize = 16 * 1024;

/// The recently watched keys of all tables.
#[derive(Default)]
pub struct Absences(Mutex<State>);

#[derive(Default)]
struct State {
    deletions: u64,
    /// The number of each key's last deletion, by a hash of table and key. The newer half comes first.
    halves: [HashMap<u64, u64>; 2],
}

fn name(table: usize, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, table as u64)
}

impl Absences {
    /// Begins to note deletions of these keys. Returns the version for those of them that turn out to be absent.
    pub fn watch(&self, table: usize, keys: &[Bytes]) -> u64 {
        let State { deletions, halves: [newer, older] } = &mut *self.0.lock();
        if newer.len() >= KEYS_MAX {
            *older = std::mem::take(newer);
        }
        for name in keys.iter().map(|key| name(table, key)) {
            newer.entry(name).or_insert(older.remove(&name).unwrap_or(0));
        }
        ABSENT | *deletions
    }

    pub fn note_deleted(&self, table: usize, key: &[u8]) {
        let State { deletions, halves } = &mut *self.0.lock();
        if let Some(last) = halves.iter_mut().find_map(|half| half.get_mut(&name(table, key))) {
            *deletions += 1;
            *last = *deletions;
        }
    }

    /// Turns the versions of absent keys into those of the stores. Returns false if one of the keys has been deleted since.
    pub fn resolve(&self, table: usize, watched: &mut Watched) -> bool {
        let state = self.0.lock();
        watched.iter_mut().filter(|(_, version)| **version & ABSENT != 0).all(|(key, version)| {
            let since = std::mem::take(version) & !ABSENT;
            state
                .halves
                .iter()
                .all(|half| half.get(&name(table, &key.hash)).is_none_or(|last| *last <= since))
        })
    }
}
