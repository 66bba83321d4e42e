//! The marks that stores send with every message, and how a marked read fixes them.
//!
//! Any mark from before the first read is safe. An old one only makes a refusal more likely, so a busy client asks for none.

use super::{Proof, Snapshot};
use crate::{Consistency, Table};
use bytes::Bytes;
use foldhash::HashMap;
use futures::future::join_all;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A read waits at most this long for new marks.
const ANSWERED_WITHIN: Duration = Duration::from_millis(100);
/// No read waits for a store that has been silent for this long. It is asked again at the same interval.
const SILENT_AFTER: Duration = Duration::from_millis(500);

/// The latest mark of one store. Its lock is a leaf lock.
#[derive(Debug, Default)]
pub(crate) struct StoreMark(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// It is 0 until a store that has marks has answered.
    mark: u64,
    received: Option<Instant>,
    /// When the store was first and last asked since its last message.
    asked: Option<(Instant, Instant)>,
}

/// What a read does about a store's mark.
#[derive(Debug, PartialEq, Eq)]
enum Refresh {
    None,
    Await,
    InBackground,
}

impl StoreMark {
    pub fn observe(&self, mark: u64) {
        *self.0.lock() = State { mark, received: Some(Instant::now()), asked: None };
    }

    fn plan_refresh(&self, age_max: Duration, now: Instant) -> Refresh {
        let mut state = self.0.lock();
        if state.received.is_some_and(|received| now.saturating_duration_since(received) < age_max) {
            return Refresh::None;
        }
        let (first, last) = state.asked.get_or_insert((now, now));
        let refresh = match (now - *first < SILENT_AFTER, now - *last < SILENT_AFTER) {
            (true, _) => Refresh::Await,
            (false, true) => return Refresh::None,
            (false, false) => Refresh::InBackground,
        };
        *last = now;
        refresh
    }
}

/// Returns a mark for each store that leads a shard of these tables. Marks that are older than `age_max` are asked for again.
pub(super) async fn fix_marks<'a>(
    tables: impl Iterator<Item = &'a Table>,
    age_max: Duration,
) -> HashMap<u64, u64> {
    let (now, mut sessions, mut awaited) = (Instant::now(), HashMap::default(), Vec::new());
    for table in tables {
        let routes = table.route.current();
        for &store in table.route.leader_stores(&routes).iter() {
            let Some(address) = routes.address(store) else { continue };
            let session = table.core.session(store, address);
            if sessions.insert(store, session.clone()).is_some() {
                continue;
            }
            let refresh = session.mark.plan_refresh(age_max, now);
            if refresh != Refresh::None {
                let (table, routes) = (table.clone(), routes.clone());
                // Detached: it ends with its answer or its timeout. A late mark still serves the next read.
                let asking = tokio::spawn(async move { table.ask_for_mark(&routes, store).await });
                awaited.extend((refresh == Refresh::Await).then_some(asking));
            }
        }
    }
    if !awaited.is_empty() {
        let _is_in_time = timeout(ANSWERED_WITHIN, join_all(awaited)).await;
    }
    sessions.into_iter().map(|(store, session)| (store, session.mark.0.lock().mark)).collect()
}

impl Table {
    /// Returns a handle whose reads of these encoded keys fail with `SNAPSHOT_EXPIRED`, unless their answers have held since before
    /// this call. It uses the marks that it has. Returns `None` unless this site serves the reads as the primary.
    pub(crate) fn marked_for(&self, keys: &[Bytes]) -> Option<Table> {
        let routes = self.route.current();
        let is_plain = self.consistency == Consistency::Linearizable
            && self.moment.is_none()
            && self.core.gateway.is_none()
            && routes.link.access.is_primary();
        if !is_plain {
            return None;
        }
        let mut marks = HashMap::default();
        for store in keys.iter().filter_map(|key| routes.locate(key).leader_store()) {
            let latest = |address| self.core.session(store, address).mark.0.lock().mark;
            marks.entry(store).or_insert_with(|| routes.address(store).map_or(0, latest));
        }
        let Snapshot(moment) = Snapshot::new(self.core.clone(), Proof::Marks(marks, Vec::new()), None);
        Some(Table { moment: Some(moment), ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_recent_mark_is_used_and_a_silent_store_delays_no_read() {
        let (mark, start) = (StoreMark::default(), Instant::now());
        let plan = |ms| mark.plan_refresh(Duration::from_millis(100), start + Duration::from_millis(ms));
        assert_eq!(plan(0), Refresh::Await);
        mark.observe(7);
        let expected = [Refresh::None, Refresh::Await, Refresh::Await, Refresh::None, Refresh::InBackground];
        assert_eq!([99, 100, 500, 700, 1000].map(plan), expected);
    }
}
