//! Positions of SCANs under way: a Redis cursor is a number, ours are keys.
//!
//! Kept in this process only, and only so many: the connection that has most of them loses its oldest. Who comes
//! back later than that, or to another proxy, is told that its cursor is invalid and begins again.

use crate::Failure;
use bytes::Bytes;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

const CURSORS_MAX: usize = 10_000;

/// Numbered positions. Cursors stay valid when taken, so that a repeated call finds the same page. Any connection
/// may go on with one: pools of clients do.
#[derive(Debug, Default)]
pub struct Cursors {
    connection: u64,
    /// A position counts only in its table. It may be the key of somebody else, which a user could spell out by comparing
    /// it with the keys of a table of its own.
    table: Arc<str>,
    // Leaf lock.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    at: HashMap<u64, (Arc<str>, Bytes)>,
    /// By connection, oldest first: when it was given, and the cursor. No entry is empty.
    given: HashMap<u64, VecDeque<(u64, u64)>>,
    next: u64,
}

impl Cursors {
    /// The same positions, for what another connection adds in a table.
    pub fn of(&self, connection: u64, table: &str) -> Self {
        Self { connection, table: table.into(), state: self.state.clone() }
    }

    /// A number for a position.
    pub fn put(&self, position: Bytes) -> u64 {
        let cursor = rand::random::<u64>() >> 1 | 1; // positive as an i64, never 0
        let mut state = self.state.lock();
        if state.at.len() >= CURSORS_MAX {
            state.forget_one();
        }
        state.next += 1;
        let given = (state.next, cursor);
        state.given.entry(self.connection).or_default().push_back(given);
        // A slice would keep all of the page that it came with.
        state.at.insert(cursor, (self.table.clone(), Bytes::copy_from_slice(&position)));
        cursor
    }

    /// The position of a number; 0 is the beginning.
    pub fn take(&self, cursor: u64) -> Result<Option<Bytes>, Failure> {
        if cursor == 0 {
            return Ok(None);
        }
        let found = self.state.lock().at.get(&cursor).cloned();
        let found = found.filter(|(table, _)| *table == self.table);
        found.map(|(_, position)| Some(position)).ok_or(Failure::new("ERR invalid cursor"))
    }
}

impl State {
    /// The oldest of the connection that has most: whoever begins SCANs without end ends their own.
    fn forget_one(&mut self) {
        let age = |given: &VecDeque<(u64, u64)>| Reverse(given.front().copied());
        let most = self.given.iter().max_by_key(|(_, given)| (given.len(), age(given)));
        let Some(connection) = most.map(|(connection, _)| *connection) else { return };
        let Some(given) = self.given.get_mut(&connection) else { return };
        if let Some((_, cursor)) = given.pop_front() {
            self.at.remove(&cursor);
        }
        if given.is_empty() {
            self.given.remove(&connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_counts_only_in_its_table() {
        let all = Cursors::default();
        let cursor = all.of(1, "shared").put("secret".into());
        assert!(all.of(2, "shared").take(cursor).is_ok());
        assert!(all.of(1, "own").take(cursor).is_err());
    }

    #[test]
    fn who_begins_scans_without_end_ends_only_their_own() {
        let all = Cursors::default();
        let (busy, patient) = (all.of(1, "t"), all.of(2, "t"));
        let kept = patient.put("here".into());
        let first = busy.put("a".into());
        for _ in 0..2 * CURSORS_MAX {
            busy.put("b".into());
        }
        assert_eq!(busy.take(kept), Ok(Some("here".into())));
        assert!(busy.take(first).is_err());
        assert_eq!(all.state.lock().at.len(), CURSORS_MAX);
    }
}
