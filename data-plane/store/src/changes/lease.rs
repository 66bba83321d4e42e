//! Backup leases, under which a shard records its changes although its table does not (docs/internals/consistent-cuts.md).
//!
//! That a shard is leased is replicated state. Who holds the lease is known only to the leader, so a new leader assumes an
//! unknown holder for one full period. A lease that ends too early is safe: the backup's positions expire, and it says so.
//!
//! ## Leases
//!
//! A leader starts a lease with a log entry that repeats the shard's options and turns tracking on. The control plane is not
//! involved, and the shard does not report the lease as a retention. The entry has the revision of the present options, so any
//! later order of cluster control overrides it. Ordinary readers of changes are still refused. A user needs the right to write
//! in order to take a lease or to close a cut, and a store with a full disk starts no lease.
//!
//! The backups that hold a lease renew it every minute, and it ends when the last of them has finished, or ten minutes after
//! the last renewal. A new leader, also of a shard that a split has created, assumes an unknown holder for ten minutes. A lease
//! that ends too early cannot give a false cut: tracking that starts again raises the floor, and the backup's positions expire.
//!
//! Tombstones from a lease are kept for a day, because a backup needs them until it ends. Once the lease has ended, a bulk load
//! replaces them.

use super::Outcome;
use crate::kv::wire::raft_error;
use crate::replica::Open;
use crate::replica::options::is_leased;
use crate::store::Store;
use futures::{StreamExt, stream};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::DiskRoom;
use undb_types::Feature;

/// A backup that is killed can be resumed for this long without losing its cut.
const LEASE: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const CHECKS_AT_ONCE: usize = 64;
const HOLDERS_MAX: usize = 64;
/// Stands for the holders that an earlier leader knew.
const UNKNOWN_HOLDER: u64 = 0;

/// The backups that need the changes of a shard.
#[derive(Debug, Default)]
pub struct LeaseHolders {
    /// The Raft term in which `expiries` was complete.
    term: u64,
    expiries: HashMap<u64, Instant>,
}

/// What happens to a lease.
#[derive(Clone, Copy, Debug)]
enum LeaseEvent {
    Renewed(u64),
    Ended(u64),
    Checked,
}

impl LeaseHolders {
    /// Returns true if the shard needs to be leased after the event.
    fn update(&mut self, event: LeaseEvent, is_leased: bool, term: u64, now: Instant) -> bool {
        let is_new_leader = std::mem::replace(&mut self.term, term) != term;
        if !is_leased {
            self.expiries.clear();
        } else if is_new_leader || self.expiries.is_empty() {
            self.expiries.insert(UNKNOWN_HOLDER, now + LEASE);
        }
        self.expiries.retain(|_, expiry| *expiry > now);
        match event {
            LeaseEvent::Renewed(holder) => {
                let has_room = self.expiries.len() < HOLDERS_MAX || self.expiries.contains_key(&holder);
                self.expiries.insert(if has_room { holder } else { UNKNOWN_HOLDER }, now + LEASE);
            }
            LeaseEvent::Ended(holder) => _ = self.expiries.remove(&holder),
            LeaseEvent::Checked => {}
        }
        !self.expiries.is_empty()
    }
}

impl Store {
    /// Starts, renews or ends the lease that a request names, if any. The caller has passed the read barrier.
    pub(super) async fn serve_backup_lease(
        &self,
        open: &Open,
        holder: u64,
        ends: bool,
        deadline: Instant,
    ) -> Outcome {
        if holder == UNKNOWN_HOLDER || !self.home.level.allows(Feature::Transactions) {
            return Ok(());
        }
        let event = if ends { LeaseEvent::Ended(holder) } else { LeaseEvent::Renewed(holder) };
        timeout_at(deadline, self.update_lease(open, event)).await.map_err(late)?
    }

    /// Ends the leases that no backup renews.
    pub(crate) async fn expire_backup_leases(self: Arc<Self>) {
        let checks = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                let mut leased: Vec<Arc<Open>> =
                    self.all().iter().filter_map(|replica| replica.serving().ok()).collect();
                leased.retain(|open| {
                    open.machine.shard().tracking().as_ref().is_some_and(is_leased)
                        && open.group.status().is_leader
                });
                let checks: Vec<_> = leased.into_iter().map(|open| self.check_lease(open)).collect();
                stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).count().await;
            }
        };
        self.lifecycle.closing.run_until_cancelled(checks).await;
    }

    async fn check_lease(&self, open: Arc<Open>) {
        let checked = self.update_lease(&open, LeaseEvent::Checked);
        // A lease that could not be ended is found again by a later check.
        let _failed = timeout_at(Instant::now() + CHECK_INTERVAL, checked).await;
    }

    async fn update_lease(&self, open: &Open, event: LeaseEvent) -> Outcome {
        let mut holders = open.lease_holders.lock().await;
        // IMPORTANT: the options are read first. The entry has their revision, so it never overrides a later order of control.
        let options = *open.machine.options.lock();
        let tracking = open.machine.shard().tracking();
        let was_leased = tracking.as_ref().is_some_and(is_leased);
        if tracking.is_some() && !was_leased {
            return Ok(());
        }
        let is_needed = holders.update(event, was_leased, open.group.status().term, Instant::now());
        // A full disk must still be backed up, and its deletes must free space.
        if is_needed == was_leased || (is_needed && self.intake.disk.room() != DiskRoom::Enough) {
            return Ok(());
        }
        let entry = options.lease_entry(is_needed, self.host.now_ms());
        open.group.propose(entry).await.map(drop).map_err(raft_error)
    }
}

fn late(_: tokio::time::error::Elapsed) -> v1::Error {
    wire_error(ErrorCode::Unavailable, "the shard's leader cannot reach a quorum")
}

#[cfg(test)]
mod tests {
    use super::LeaseEvent::{Checked, Ended, Renewed};
    use super::*;

    #[test]
    fn a_lease_lasts_until_its_last_holder_ends_it_or_stops_renewing_it() {
        let (mut holders, now) = (LeaseHolders::default(), Instant::now());
        assert!(holders.update(Renewed(1), false, 5, now) && holders.update(Renewed(2), true, 5, now));
        assert!(holders.update(Ended(1), true, 5, now));
        assert!(!holders.update(Ended(2), true, 5, now));

        assert!(holders.update(Renewed(3), false, 5, now));
        assert!(holders.update(Renewed(3), true, 5, now + LEASE / 2));
        assert!(holders.update(Checked, true, 5, now + LEASE));
        assert!(!holders.update(Checked, true, 5, now + LEASE * 2));
    }

    #[test]
    fn a_new_leader_keeps_a_lease_for_holders_that_it_does_not_know() {
        let now = Instant::now();
        let mut former_leader = LeaseHolders::default();
        assert!(former_leader.update(Renewed(1), false, 5, now));
        for mut holders in [LeaseHolders::default(), former_leader] {
            assert!(holders.update(Ended(1), true, 7, now + LEASE * 2));
            assert!(!holders.update(Checked, true, 7, now + LEASE * 3));
        }
    }

    #[test]
    fn the_number_of_holders_is_bounded() {
        let (mut holders, now) = (LeaseHolders::default(), Instant::now());
        assert!((1..1000).all(|holder| holders.update(Renewed(holder), holder > 1, 5, now)));
        assert_eq!(holders.expiries.len(), HOLDERS_MAX + 1);
        assert!((1..1000).all(|holder| holders.update(Ended(holder), true, 5, now)));
    }
}
