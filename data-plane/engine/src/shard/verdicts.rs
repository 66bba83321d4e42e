//! What commands found when they compared values, for replicas that cannot read theirs.
//!
//! A condition on a value reads the record as it was before the entry. A replica whose copy has rotted can have it from
//! another, unless that has applied the entry already and replaced the record; the leader mostly has. What is left
//! there is what it found: equal or not. Every replica must come to the same, so each keeps what it found last, and one
//! that is stuck asks for it.
//!
//! An entry's verdicts are in the order in which it compares, which is the same everywhere. They are no part of the
//! state. Increments read numbers, and these are so short that they lie in the index, unless a store is set to keep
//! even the shortest values in the log.

use super::Shard;
use parking_lot::Mutex;
use std::collections::VecDeque;

/// Verdicts that are kept. An entry with more is forgotten at once.
const VERDICTS_LEN_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Verdicts(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    /// Of entries that compared something, the oldest first.
    recent: VecDeque<(u64, Vec<bool>)>,
    /// Verdicts in them.
    len: usize,
    /// The entry that cannot be applied, and what others found in it.
    stuck: Option<(u64, Vec<bool>)>,
}

impl Verdicts {
    /// What others found in an entry that is to be applied; empty: nobody was asked.
    pub(super) fn of_peers(&self, index: u64) -> Vec<bool> {
        let kept = self.0.lock();
        let stuck = kept.stuck.as_ref().filter(|(at, _)| *at == index);
        stuck.map(|(_, of_peers)| of_peers.clone()).unwrap_or_default()
    }

    pub(super) fn applied(&self, index: u64, found: Vec<bool>) {
        let mut kept = self.0.lock();
        kept.stuck = None;
        if found.is_empty() {
            return;
        }
        kept.len += found.len();
        kept.recent.push_back((index, found));
        while kept.len > VERDICTS_LEN_MAX {
            let Some((_, oldest)) = kept.recent.pop_front() else { break };
            kept.len -= oldest.len();
        }
    }

    pub(super) fn stuck(&self, index: u64) {
        let mut kept = self.0.lock();
        // What others have said of it stays true.
        if kept.stuck.as_ref().is_none_or(|(at, _)| *at != index) {
            kept.stuck = Some((index, Vec::new()));
        }
    }
}

impl Shard {
    /// What the comparisons of an entry found here; empty: not known, or there were none.
    pub fn verdicts(&self, index: u64) -> Vec<bool> {
        let kept = self.verdicts.0.lock();
        let entry = kept.recent.iter().find(|(at, _)| *at == index);
        entry.map(|(_, found)| found.clone()).unwrap_or_default()
    }

    /// The entry that could not be applied, until one is.
    pub fn stuck_at(&self) -> Option<u64> {
        self.verdicts.0.lock().stuck.as_ref().map(|(index, _)| *index)
    }

    /// Takes what another replica found in the next entry: its next attempt reads no value to compare it.
    pub fn believe(&self, index: u64, verdicts: Vec<bool>) {
        self.verdicts.0.lock().stuck = Some((index, verdicts));
    }
}
