//! Serves the change streams of tracked tables (docs/internals/change-streams.md).
//!
//! ```text
//! mod.rs           what all readers of a store share, and the bounds of a shard's stream
//! lease.rs         makes a shard record its changes while a backup needs them
//! server.rs        the service `Changes`: one call for each reader
//! stream.rs        the flow control of each stream in a shared call
//! subscription.rs  one reader's subscription to one shard
//! ```
//! ## Invariants
//! - Readers together hold at most a quarter of the memory for requests, so they cannot block writes.
//! - A reader that does not take its messages holds no view of the data, and soon loses its connection.

pub(crate) mod lease;
mod redis_events;
pub(crate) mod server;
mod stream;
mod subscription;

use crate::admission::budget::{Budget, Permit};
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::Meters;
use crate::common::names::Names;
use crate::protocol::wire::raft_error;
use crate::replica::apply::options::is_leased;
use crate::replica::clock_bound::ClockBound;
use crate::replica::load::LoadMonitor;
use crate::replica::mend::ValueRepair;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::router::ReplicaRouter;
use crate::replica::{Open, Replica};
use lease::BackupLeases;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use undb_engine::command::{Command, TransactionCommand};
use undb_engine::shard::{HistoryBudget, ShardError};
use undb_guard::Guard;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_runtime::Clock;
use undb_types::{BATCH_LEN_MAX, KeyRange, LinkMarks, LinkRole, stamp_time_ms};

const READERS_MAX: usize = 128;
const SCANS_MAX: usize = 2;
/// The histories get this fraction of the memory limit, up to `HISTORY_BYTES_MAX`.
const HISTORY_SHARE: u64 = 16;
const HISTORY_BYTES_MAX: u64 = 256 << 20;

type Outcome<T = ()> = Result<T, v1::Error>;

/// What all readers of changes share.
pub struct Readers {
    /// The memory for the latest changes of all tracked replicas.
    pub history: Arc<HistoryBudget>,
    places: Semaphore,
    scans: Semaphore,
    /// The memory for subscriptions and their messages.
    memory: Budget,
    /// The part of `memory` that subscriptions hold.
    subscribed: Budget,
}

impl Readers {
    /// Creates the limits within the store's memory for requests.
    pub fn new(requests: &Budget) -> Self {
        let history = Arc::<HistoryBudget>::default();
        history.set_limit(history_bytes(undb_runtime::memory_bytes()));
        let (places, scans) = (Semaphore::new(READERS_MAX), Semaphore::new(SCANS_MAX));
        Self { history, places, scans, memory: requests.part(0), subscribed: Budget::new(0) }
    }

    /// Takes the memory of a subscription. Subscriptions get only half of it, because they wait for the memory of messages.
    fn admit(&self, bytes: u64) -> Option<[Permit; 2]> {
        self.subscribed.set_limit(self.memory.limit() / 2);
        Some([self.subscribed.take(bytes)?, self.memory.take(bytes)?])
    }
}

fn history_bytes(limit_bytes: u64) -> u64 {
    (limit_bytes / HISTORY_SHARE).min(HISTORY_BYTES_MAX)
}

/// Reports the bounds of a shard's change stream, and closes consistent cuts.
pub struct ChangeBoundsReader {
    pub readers: Arc<Readers>,
    pub repair: Arc<ValueRepair>,
    pub clock_bound: Arc<ClockBound>,
    pub leases: Arc<BackupLeases>,
}

impl ChangeBoundsReader {
    /// Answers which positions a shard's stream has. Only a leader succeeds.
    pub async fn change_bounds(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        open: &Arc<Open>,
        asked: v1::ChangeBoundsRequest,
        deadline: Instant,
    ) -> Outcome<v1::ChangeBounds> {
        let (range, keys) = (KeyRange::from(asked.range.unwrap_or_default()), asked.keys);
        if keys.len() > BATCH_LEN_MAX {
            return Err(wire_error(
                ErrorCode::TooLarge,
                format!("ask for at most {BATCH_LEN_MAX} versions at a time"),
            ));
        }
        keys.iter().try_for_each(|key| crate::protocol::wire::check_key(key, &range))?;
        if asked.is_opening {
            advance_clock(open, deadline).await?;
        } else {
            pass_barrier(open, deadline).await?;
        }
        self.leases.serve_backup_lease(open, asked.backup_lease, asked.ends_backup_lease, deadline).await?;
        let machine = open.machine.clone();
        let marks = asked.wants_marks.then(|| machine.shard().link_marks(&range)).transpose();
        let marks = marks.map_err(|error| self.repair.shard_failed(replica, error))?.unwrap_or_default();
        let versions = match keys.is_empty() {
            true => Vec::new(),
            false => {
                self.repair
                    .read_on_thread(replica, open, move || machine.shard().last_versions(&keys))
                    .await?
            }
        };
        if asked.close_cut != 0 {
            self.close_cut(replica, open, &range, asked.close_cut, asked.keeps_clock, deadline).await?;
        }
        let mut tracking = open.machine.shard().tracking().unwrap_or_default();
        // A seal is complete only when the transactions that were prepared before it have finished.
        if !tracking.link.access.is_primary() {
            open.locks.await_none_below(tracking.clock.saturating_add(1), deadline).await?;
            tracking = open.machine.shard().tracking().unwrap_or_default();
        }
        let is_one_key = range.end.strip_suffix(&[0]) == Some(&range.start[..]);
        let settled_state =
            asked.wants_settled_state.then(|| settled_state(open, &range, is_one_key)).transpose();
        Ok(v1::ChangeBounds {
            settled_state: settled_state.map_err(|error| self.repair.shard_failed(replica, error))?.flatten(),
            closed_cut: asked.close_cut,
            marks,
            versions,
            discarded: tracking.discarded,
            is_tracked: tracking.is_on() && !is_leased(&tracking),
            is_leased: is_leased(&tracking),
            floor: tracking.floor,
            clock: tracking.clock,
            is_full: self.readers.places.available_permits() == 0,
            link: Some(LinkRole { fence: 0, ..tracking.link }.into()),
            changed: tracking.changed,
            keys: open.machine.shard().stats().keys,
        })
    }

    /// Raises the shard's clock above a cut unless it `keeps_clock`, and waits for the transactions that may still commit below it.
    async fn close_cut(
        &self,
        replica: &Replica,
        open: &Open,
        range: &KeyRange,
        cut: u64,
        keeps_clock: bool,
        deadline: Instant,
    ) -> Outcome {
        if !keeps_clock && open.machine.shard().resolved().position <= cut {
            self.clock_bound.admit_time(open, stamp_time_ms(cut), "the cut")?;
            open.writer.write(TransactionCommand::RaiseClock { above: cut }.into(), deadline).await?;
        }
        open.locks.await_none_below(cut, deadline).await?;
        // Keys that a split or a merge has taken meanwhile have another clock.
        let shape = replica.shape();
        if shape.is_frozen || !shape.range.covers(range) {
            Err(crate::protocol::wire::reshaping())
        } else {
            Ok(())
        }
    }
}

/// The parts that all change streams of a store use.
pub struct ChangeFeeds {
    pub names: Arc<Names>,
    pub clock: Clock,
    pub meters: Arc<Meters>,
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub guard: Arc<Guard>,
    pub readers: Arc<Readers>,
    pub replicas: Arc<ReplicaRegistry>,
    pub router: Arc<ReplicaRouter>,
    pub repair: Arc<ValueRepair>,
    pub load: Arc<LoadMonitor>,
}

impl ChangeFeeds {
    /// Drops old changes from memory, and returns the bytes to reserve for the histories. It blocks.
    pub fn trim_histories(&self) -> u64 {
        let (now_ms, has_history) = (self.host.now_ms(), self.readers.history.used() > 0);
        if has_history {
            for open in self.replicas.all().iter().filter_map(|replica| replica.serving().ok()) {
                open.machine.shard().trim_history(now_ms);
            }
        }
        let (labels, readers) = ([("store", self.names.label.clone())], &self.readers);
        metrics::gauge!("undb_store_change_history_bytes", &labels).set(readers.history.used() as f64);
        metrics::gauge!("undb_store_change_readers", &labels)
            .set((READERS_MAX - readers.places.available_permits()) as f64);
        if has_history { readers.history.limit() } else { 0 }
    }
}

/// Returns `None` while the shard may hold a part of a transaction, of this site or of another. A whole read asks about one key.
/// At a secondary site it compares its records to exclude that site's own transactions, so locks on other keys do not delay it.
fn settled_state(open: &Open, range: &KeyRange, is_one_key: bool) -> Result<Option<u64>, ShardError> {
    let shard = open.machine.shard();
    // IMPORTANT: the locks before the latest change, which then covers a transaction that has just finished.
    let ignores_locks = is_one_key && shard.link().access == undb_types::SiteAccess::ActiveSecondary;
    let has_locks = !ignores_locks && shard.resolved().oldest_receipt.is_some();
    let marks = LinkMarks::decode(&shard.link_marks(range)?).filter(|_| !has_locks);
    Ok(marks.and_then(|marks| marks.settled_state(shard.link(), shard.latest_change())))
}

/// Works as a read barrier, and also moves the clock of a tracked shard to the present.
pub(crate) async fn advance_clock(open: &Open, deadline: Instant) -> Outcome {
    match open.machine.shard().tracking().filter(|tracking| !is_leased(tracking)) {
        Some(_) => open.writer.write(Command::tick(), deadline).await.map(drop),
        None => pass_barrier(open, deadline).await,
    }
}

async fn pass_barrier(open: &Open, deadline: Instant) -> Outcome {
    let late = |_| wire_error(ErrorCode::Unavailable, "the shard's leader cannot reach a quorum");
    timeout_at(deadline, open.barrier.pass()).await.map_err(late)?.map_err(raft_error)
}

#[cfg(test)]
mod tests {
    use super::server;
    use super::*;

    #[test]
    fn subscriptions_leave_memory_for_messages() {
        let readers = Readers::new(&Budget::new(16 << 20));
        let admitted: Vec<_> = std::iter::from_fn(|| readers.admit(2048)).collect();
        assert_eq!(admitted.len(), 1024);
        assert!(readers.memory.take(server::PAGE_BYTES as u64).is_some());
    }
}
