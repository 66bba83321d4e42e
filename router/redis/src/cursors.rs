//! Positions of SCANs under way: a Redis cursor is a number, ours are keys.
//!
//! Each proxy keeps a limited number of its own cursors, and the connection that has the most loses its oldest. It also
//! shares them through the table's relay, so that a scan can continue on another proxy. A cursor that neither of them
//! has is invalid.

use crate::Failure;
use crate::bus::Bus;
use bytes::Bytes;
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

const CURSORS_MAX: usize = 10_000;
/// JavaScript clients keep a cursor in a double.
const CURSOR_BITS: u32 = f64::MANTISSA_DIGITS;

/// Numbered positions. Cursors stay valid when taken, so that a repeated call finds the same page. Any connection
/// may go on with one: pools of clients do.
#[derive(Default)]
pub struct Cursors {
    connection: u64,
    /// A position counts only in its table. It may be the key of somebody else, which a user could spell out by comparing
    /// it with the keys of a table of its own.
    table: Arc<str>,
    bus: Arc<Bus>,
    // Leaf lock.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    at: HashMap<u64, (Arc<str>, Bytes)>,
    /// By connection, oldest first: when it was given, and the cursor. No entry is empty.
    given: HashMap<u64, VecDeque<(u64, u64)>>,
    /// The cursors of SCAN that were given while their table stored keys under hash tags.
    among_tags: HashSet<u64>,
    next: u64,
}

impl Cursors {
    /// The same positions, for what another connection adds in a table.
    pub fn of(&self, connection: u64, bus: Arc<Bus>) -> Self {
        Self { connection, table: bus.table().into(), bus, state: self.state.clone() }
    }

    /// A number for a position.
    pub async fn put(&self, position: Bytes) -> u64 {
        // A slice would keep all of the page that it came with.
        let position = Bytes::copy_from_slice(&position);
        let cursor = self.put_here(position.clone());
        self.bus.share_cursor(cursor, position).await;
        cursor
    }

    fn put_here(&self, position: Bytes) -> u64 {
        let cursor = rand::random_range(1..1 << CURSOR_BITS);
        let mut state = self.state.lock();
        if state.at.len() >= CURSORS_MAX {
            state.forget_one();
        }
        state.next += 1;
        let given = (state.next, cursor);
        state.given.entry(self.connection).or_default().push_back(given);
        state.at.insert(cursor, (self.table.clone(), position));
        cursor
    }

    /// The position of a number; 0 is the beginning.
    pub async fn take(&self, cursor: u64) -> Result<Option<Bytes>, Failure> {
        if cursor == 0 {
            return Ok(None);
        }
        let position = match self.take_here(cursor) {
            None if cursor >> CURSOR_BITS == 0 => self.bus.look_up_cursor(cursor).await?,
            position => position,
        };
        position.map(Some).ok_or(Failure::new("ERR invalid cursor"))
    }

    /// Notes that the keys before a cursor's position were read while the table used hash tags.
    pub fn note_tags(&self, cursor: u64) {
        self.state.lock().among_tags.extend(Some(cursor).filter(|cursor| *cursor != 0));
    }

    /// Returns true if [`Self::note_tags`] was called for the cursor.
    pub fn is_among_tags(&self, cursor: u64) -> bool {
        self.state.lock().among_tags.contains(&cursor)
    }

    fn take_here(&self, cursor: u64) -> Option<Bytes> {
        let (table, position) = self.state.lock().at.get(&cursor).cloned()?;
        (table == self.table).then_some(position)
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
            self.among_tags.remove(&cursor);
        }
        if given.is_empty() {
            self.given.remove(&connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bus::tests::{TestRelay, bus_of};
    use crate::bus::{Buses, Connector};

    #[tokio::test(start_paused = true)]
    async fn a_cursor_counts_only_in_its_table() {
        let (all, buses) = (Cursors::default(), Buses::new(Connector::in_process()));
        let cursor = all.of(1, bus_of(&buses, "shared")).put("secret".into()).await;
        assert!(all.of(2, bus_of(&buses, "shared")).take(cursor).await.is_ok());
        assert!(all.of(1, bus_of(&buses, "own")).take(cursor).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_cursor_fits_a_double_and_survives_its_proxy_or_the_relay() {
        let relay = TestRelay::default();
        let (first, second) = (relay.proxy(), relay.proxy());
        let [issuer, other] = [&first, &second].map(|proxy| Cursors::default().of(1, bus_of(proxy, "t")));
        let cursor = issuer.put("here".into()).await;
        assert_eq!(cursor as f64 as u64, cursor);
        assert_eq!(other.take(cursor).await, Ok(Some("here".into())));
        relay.replace();
        assert_eq!(other.take(cursor).await, Ok(Some("here".into())));
        drop(first);
        assert_eq!(other.take(cursor).await, Ok(Some("here".into())));
        assert_eq!(other.take(cursor ^ 2).await, Err(Failure::new("ERR invalid cursor")));
    }

    #[test]
    fn who_begins_scans_without_end_ends_only_their_own() {
        let all = Cursors::default();
        let (busy, patient) = (all.of(1, Arc::default()), all.of(2, Arc::default()));
        let kept = patient.put_here("here".into());
        let first = busy.put_here("a".into());
        for _ in 0..2 * CURSORS_MAX {
            assert!(busy.put_here("b".into()) < 1 << 53);
        }
        assert_eq!(busy.take_here(kept), Some("here".into()));
        assert_eq!(busy.take_here(first), None);
        assert_eq!(all.state.lock().at.len(), CURSORS_MAX);
    }
}
