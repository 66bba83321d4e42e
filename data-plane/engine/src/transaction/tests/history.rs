//! What the clients of the simulation saw, and whether a serial order explains it.

use std::collections::{BTreeMap, HashSet};

pub const KEYS: usize = 4;
/// The end of an operation whose outcome is unknown.
pub const NEVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug)]
pub enum Write {
    Put(i64),
    /// A put that may expire at any later moment.
    Timed(i64),
    Add(i64),
    Persist,
    Delete,
}

pub type Writes = BTreeMap<usize, Write>;
/// A value, and whether it expires.
pub type Stored = Option<(i64, bool)>;

impl Write {
    pub fn apply(self, old: Stored) -> Stored {
        match self {
            Write::Put(value) => Some((value, false)),
            Write::Timed(value) => Some((value, true)),
            Write::Add(by) => Some(old.map_or((by, false), |(value, expires)| (value + by, expires))),
            Write::Persist => old.map(|(value, _)| (value, false)),
            Write::Delete => None,
        }
    }
}

#[derive(Debug)]
pub struct Operation {
    pub call: u64,
    pub end: u64,
    pub reads: Vec<(usize, Option<i64>)>,
    pub writes: Writes,
}

/// Searches for a serial order that respects real time.
pub fn is_strictly_serializable(history: &[Operation]) -> bool {
    let (mut stack, mut seen) = (vec![((1u64 << history.len()) - 1, [None; KEYS])], HashSet::new());
    while let Some(node @ (left, state)) = stack.pop() {
        if !seen.insert(node) {
            continue;
        }
        let pending = || history.iter().enumerate().filter(|(nth, _)| left >> nth & 1 == 1);
        let first_end = pending().map(|(_, operation)| operation.end).min().unwrap_or(NEVER);
        if first_end == NEVER {
            return true;
        }
        for key in (0..KEYS).filter(|key| matches!(state[*key], Some((_, true)))) {
            let mut after = state;
            after[key] = None;
            stack.push((left, after));
        }
        for (nth, operation) in pending().filter(|(_, operation)| operation.call < first_end) {
            if operation.reads.iter().all(|(key, value)| state[*key].map(|(value, _)| value) == *value) {
                let mut after = state;
                operation.writes.iter().for_each(|(key, write)| after[*key] = write.apply(state[*key]));
                stack.push((left & !(1 << nth), after));
            }
        }
    }
    false
}

/// A commit, as the shard that decided it has applied it.
pub struct Committed {
    pub stamp: u64,
    pub read: Vec<usize>,
    pub writes: Writes,
}

/// Returns the state at a cut, unless the commits below the cut are not a prefix of a serial order.
pub fn state_at(cut: u64, commits: &[Committed]) -> Option<[Option<i64>; KEYS]> {
    let (mut state, mut read_later, mut written_later) = ([None; KEYS], [false; KEYS], [false; KEYS]);
    for Committed { stamp, read, writes } in commits {
        if *stamp >= cut {
            read.iter().for_each(|key| read_later[*key] = true);
            writes.keys().for_each(|key| written_later[*key] = true);
        } else if read.iter().chain(writes.keys()).any(|key| written_later[*key])
            || writes.keys().any(|key| read_later[*key])
        {
            return None;
        } else {
            writes.iter().for_each(|(key, write)| state[*key] = write.apply(state[*key]));
        }
    }
    Some(state.map(|stored| stored.map(|(value, _)| value)))
}
