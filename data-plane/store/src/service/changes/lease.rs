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
use crate::common::lifecycle::Lifecycle;
use crate::protocol::wire::raft_error;
use crate::replica::Open;
use crate::replica::apply::options::is_leased;
use crate::replica::lease_holders::{LeaseEvent, UNKNOWN_HOLDER};
use crate::replica::registry::ReplicaRegistry;
use crate::storage::disk_gate::DiskGate;
use futures::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{DiskRoom, Host};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const CHECKS_AT_ONCE: usize = 64;

/// Grants, renews and expires backup leases.
pub struct BackupLeases {
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub host: Host,
    pub replicas: Arc<ReplicaRegistry>,
}

impl BackupLeases {
    /// Starts, renews or ends the lease that a request names, if any. The caller has passed the read barrier.
    pub(super) async fn serve_backup_lease(
        &self,
        open: &Open,
        holder: u64,
        ends: bool,
        deadline: Instant,
    ) -> Outcome {
        if holder == UNKNOWN_HOLDER {
            return Ok(());
        }
        let event = if ends { LeaseEvent::Ended(holder) } else { LeaseEvent::Renewed(holder) };
        timeout_at(deadline, self.update_lease(open, event)).await.map_err(late)?
    }

    /// Ends the leases that no backup renews.
    pub async fn expire_backup_leases(self: Arc<Self>) {
        let checks = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                let mut leased: Vec<Arc<Open>> =
                    self.replicas.all().iter().filter_map(|replica| replica.serving().ok()).collect();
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
        let tenure = open.group.tenure().unwrap_or_else(|| open.group.status().term);
        let is_needed = holders.update(event, was_leased, tenure, Instant::now());
        // A full disk must still be backed up, and its deletes must free space.
        if is_needed == was_leased || (is_needed && self.disk.room() != DiskRoom::Enough) {
            return Ok(());
        }
        let entry = options.lease_entry(is_needed, self.host.now_ms());
        open.group.propose(entry).await.map(drop).map_err(raft_error)
    }
}

fn late(_: tokio::time::error::Elapsed) -> v1::Error {
    wire_error(ErrorCode::Unavailable, "the shard's leader cannot reach a quorum")
}
