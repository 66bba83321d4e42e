//! What other stores say of themselves with every batch of messages: what time it is, and whether their disk
//! has room and is fast. Nobody's clock is trusted alone, and no leader adds data that a quorum cannot keep.
//!
//! ## Invariants
//! - `now_ms` is a time that a majority of the stores heard from, this one included, says has come. One clock
//!   that jumps, ours or another's, does not move it.
//! - A store that was heard counts until this process ends, however long it is silent: a leader that was cut
//!   off must not fall back to its own clock, since what it proposes then is committed when it is back.
//! - The exception is a step of this store's own time. The clock ignores jumps, so a step is a correction that the cluster has
//!   confirmed, or the end of a suspension. Readings from before it no longer count.
//! - Whoever leads has heard from a quorum since its start: it was elected by answers, and each answer comes
//!   with its sender's time.

use foldhash::HashMap;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use undb_proto::v1::StoreNews;
use undb_runtime::Clock;

/// How much room a store has on its disk, as it judges itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DiskRoom {
    /// There is room.
    Enough = 0,
    /// Its reserve is touched: it takes what it must keep, and leaders that hear of it stop adding data when a
    /// quorum says so.
    Scarce = 1,
    /// Half of the reserve is gone: it refuses entries that add data, and snapshots.
    Exhausted = 2,
}

/// The first `StoreNews::protocol` with heartbeat lists and short addresses, and the one that this build reports.
pub(crate) const PROTOCOL_LISTS: u32 = 1;

/// What this store knows of the others.
pub(crate) struct Neighbours {
    store: u64,
    clock: Clock,
    disk: AtomicU8,
    sync_us: AtomicU64,
    /// Some store has said that its disk is scarce: only then is it worth to look closer.
    any_scarce: AtomicBool,
    // Leaf lock.
    reports: Mutex<HashMap<u64, Report>>,
}

#[derive(Clone, Copy, Debug)]
struct Report {
    /// Its wall clock less our monotonic one, in ms: both go on while it is silent.
    offset_ms: i64,
    /// The same for this store's own time, when the report arrived.
    own_offset_ms: i64,
    disk_scarce: bool,
    sync_us: u64,
    protocol: u32,
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

impl Neighbours {
    pub fn new(store: u64, clock: Clock) -> Self {
        clock.resist_jumps();
        let (disk, any_scarce) = (AtomicU8::new(DiskRoom::Enough as u8), AtomicBool::new(false));
        Self { store, clock, disk, sync_us: AtomicU64::new(0), any_scarce, reports: Mutex::default() }
    }

    fn monotonic_ms(&self) -> i64 {
        i64::try_from(self.clock.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    /// What this store says.
    pub fn say(&self) -> StoreNews {
        let disk_scarce = self.disk() != DiskRoom::Enough;
        let sync_us = self.sync_us.load(Ordering::Relaxed);
        StoreNews {
            store: self.store,
            now_ms: self.clock.now_ms(),
            disk_scarce,
            sync_us,
            protocol: PROTOCOL_LISTS,
        }
    }

    /// Takes what another says; an older build says nothing.
    pub fn hear(&self, news: Option<&StoreNews>) {
        let Some(news) = news.filter(|news| news.store != self.store && news.now_ms != 0) else { return };
        let monotonic_ms = self.monotonic_ms();
        let offset_ms = signed(news.now_ms).saturating_sub(monotonic_ms);
        let own_offset_ms = signed(self.clock.now_ms()).saturating_sub(monotonic_ms);
        let mut reports = self.reports.lock();
        let StoreNews { store, disk_scarce, sync_us, protocol, .. } = *news;
        reports.insert(store, Report { offset_ms, own_offset_ms, disk_scarce, sync_us, protocol });
        self.any_scarce.store(reports.values().any(|store| store.disk_scarce), Ordering::Relaxed);
    }

    /// The time that a majority agrees has come, in ms since 1970.
    pub fn now_ms(&self) -> u64 {
        let monotonic_ms = self.monotonic_ms();
        let own = signed(self.clock.now_ms());
        let mut says: Vec<i64> = {
            let reports = self.reports.lock();
            // A step within the tolerance can go from one end of it to the other.
            let is_current = |store: &&Report| {
                store.own_offset_ms.saturating_add(monotonic_ms).abs_diff(own) <= 2 * Clock::OFFSET_MS_MAX
            };
            let current = reports.values().filter(is_current);
            current.map(|store| store.offset_ms.saturating_add(monotonic_ms)).chain([own]).collect()
        };
        // Descending: so many stores, and one more, say that it is at least as late.
        let majority = says.len() / 2;
        let (_, agreed, _) = says.select_nth_unstable_by(majority, |a, b| b.cmp(a));
        u64::try_from(*agreed).unwrap_or(0)
    }

    pub fn set_sync_us(&self, sync_us: u64) {
        self.sync_us.store(sync_us, Ordering::Relaxed);
    }

    pub fn sync_us_of(&self, store: u64) -> u64 {
        self.reports.lock().get(&store).map_or(0, |report| report.sync_us)
    }

    pub fn is_scarce(&self, store: u64) -> bool {
        self.reports.lock().get(&store).is_some_and(|report| report.disk_scarce)
    }

    /// Returns true if a store has last said that it accepts heartbeat lists.
    pub fn accepts_lists(&self, store: u64) -> bool {
        self.reports.lock().get(&store).is_some_and(|report| report.protocol >= PROTOCOL_LISTS)
    }

    pub fn set_disk(&self, room: DiskRoom) {
        self.disk.store(room as u8, Ordering::Relaxed);
    }

    pub fn disk(&self) -> DiskRoom {
        match self.disk.load(Ordering::Relaxed) {
            0 => DiskRoom::Enough,
            1 => DiskRoom::Scarce,
            _ => DiskRoom::Exhausted,
        }
    }

    /// False when the disks of so many of these stores are scarce that no quorum may take more data.
    /// `stores` is asked only when it matters.
    pub fn quorum_has_room<I: IntoIterator<Item = u64>>(&self, stores: impl FnOnce() -> I) -> bool {
        let is_own_scarce = self.disk() != DiskRoom::Enough;
        if !is_own_scarce && !self.any_scarce.load(Ordering::Relaxed) {
            return true;
        }
        let reports = self.reports.lock();
        let scarce = |store: &u64| match *store == self.store {
            true => is_own_scarce,
            false => reports.get(store).is_some_and(|report| report.disk_scarce),
        };
        let (without, with): (Vec<u64>, Vec<u64>) = stores().into_iter().partition(scarce);
        with.len() > without.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const NOW: u64 = 1_700_000_000_000;
    const YEAR: u64 = 365 * 24 * 3600 * 1000;

    fn news(store: u64, now_ms: u64) -> Option<StoreNews> {
        Some(StoreNews { store, now_ms, ..Default::default() })
    }

    #[test]
    fn one_clock_of_three_that_jumps_a_year_moves_nothing() {
        for (own, other) in [(NOW + YEAR, NOW), (NOW - YEAR, NOW), (NOW, NOW + YEAR), (NOW, NOW - YEAR)] {
            let stores = Neighbours::new(1, Clock::manual(own));
            stores.hear(news(2, other).as_ref());
            stores.hear(news(3, NOW).as_ref());
            assert_eq!(stores.now_ms(), NOW);
        }
    }

    #[test]
    fn of_two_clocks_the_earlier_counts() {
        let clock = Clock::manual(NOW + YEAR);
        let stores = Neighbours::new(1, clock.clone());
        assert_eq!(stores.now_ms(), NOW + YEAR, "nobody else was heard");
        stores.hear(news(2, NOW).as_ref());
        assert_eq!(stores.now_ms(), NOW);
        // Silence does not stop its time.
        clock.advance(Duration::from_secs(3600));
        assert_eq!(stores.now_ms(), NOW + 3_600_000);
    }

    #[test]
    fn a_store_without_peers_ignores_a_jump() {
        let clock = Clock::manual(NOW);
        let stores = Neighbours::new(1, clock.clone());
        clock.set_wall_ms(NOW + YEAR);
        assert_eq!(stores.now_ms(), NOW);
    }

    #[test]
    fn silent_stores_do_not_undo_a_correction_that_the_cluster_has_confirmed() {
        let clock = Clock::manual(NOW + YEAR);
        let stores = Neighbours::new(1, clock.clone());
        stores.hear(news(2, NOW + YEAR).as_ref());
        stores.hear(news(3, NOW + YEAR).as_ref());
        clock.set_wall_ms(NOW);
        assert_eq!(stores.now_ms(), NOW + YEAR);
        clock.confirm(NOW);
        assert_eq!(stores.now_ms(), NOW);
    }

    #[test]
    fn an_older_build_says_nothing_and_changes_nothing() {
        let stores = Neighbours::new(1, Clock::manual(NOW));
        stores.hear(None);
        stores.hear(Some(&StoreNews::default()));
        assert_eq!(stores.now_ms(), NOW);
    }

    #[test]
    fn data_is_added_while_a_quorum_has_room() {
        let stores = Neighbours::new(1, Clock::manual(NOW));
        let scarce = |store, disk_scarce| {
            stores.hear(Some(&StoreNews { store, now_ms: NOW, disk_scarce, ..Default::default() }))
        };
        assert!(stores.quorum_has_room(|| [1, 2, 3]));
        scarce(2, true);
        assert!(stores.quorum_has_room(|| [1, 2, 3]));
        scarce(3, true);
        assert!(!stores.quorum_has_room(|| [1, 2, 3]));
        assert!(stores.quorum_has_room(|| [1, 4, 5]));
        scarce(2, false);
        assert!(stores.quorum_has_room(|| [1, 2, 3]));
    }
}
