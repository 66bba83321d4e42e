//! What a leader does for replicas that join its shard.

use super::listing::ReplicaLister;
use super::shard_admin::ShardAdmin;
use crate::replica::Open;
use crate::storage::retained_log;
use std::sync::Arc;
use std::time::Duration;
use undb_raft::GroupStatus;
use undb_types::LogId;

/// Applying less log than this costs a new replica less than a flush costs its leader.
const REPLAYED_BYTES_MAX: u64 = 1 << 20;
/// The end of a copy that takes longer is reported with a regular heartbeat.
const COPY_AWAITED: Duration = Duration::from_secs(60);

impl ShardAdmin {
    /// Makes the next new replica start from a recent snapshot. Applying the log instead would cost it several times the CPU
    /// for small records, and would ignore the copy rate. A failure only makes the copy slower.
    pub async fn shorten_log_for_copy(&self, open: &Open) {
        let (id, shard) = (open.group.id(), open.machine.shard());
        let retained = retained_log(&self.log, id, shard.durable());
        if retained.bytes <= REPLAYED_BYTES_MAX {
            return;
        }
        if retained.unflushed_bytes() > REPLAYED_BYTES_MAX {
            let (machine, is_repair) = (open.machine.clone(), open.group.needs_repair());
            let flush = move || {
                let flush = || machine.upkeep(|shard| shard.flush()).is_ok();
                if is_repair { flush() } else { machine.run_transfer(|_| flush()) }
            };
            if !tokio::task::spawn_blocking(flush).await.unwrap_or(false) {
                return;
            }
        }
        let Some(durable) = shard.durable() else { return };
        // Followers keep the entries that they lack. Without the first entry, an empty replica needs a snapshot.
        let matched = open.group.status().peers.iter().map(|peer| peer.matched.unwrap_or(0)).min();
        let index = matched.unwrap_or(u64::MAX).max(1).min(durable.index);
        if index > retained.purged
            && let Err(error) = open.group.purge_to_durable(LogId { index, ..durable }).await
        {
            tracing::debug!(group = %id, %error, "log not purged for a new replica");
        }
    }
}

impl ReplicaLister {
    /// Sends a heartbeat as soon as the learners have caught up, so that the next step of their move does not wait for a regular one.
    pub fn report_when_caught_up(self: &Arc<Self>, open: &Open) {
        let (lister, mut watch, shard) = (self.clone(), open.group.watch(), open.group.id().shard.0);
        let status = watch.status();
        let (learners, last_index) = (Vec::from_iter(status.learners.keys().copied()), status.last_index);
        let is_over = move |status: &GroupStatus| status.awaits_none_of(&learners, last_index);
        if is_over(&status) {
            return;
        }
        self.lifecycle.tasks.spawn("await learners", async move {
            let waiting = watch.wait_for("learners are not caught up", COPY_AWAITED, is_over);
            if let Some(Ok(_)) = lister.lifecycle.closing.run_until_cancelled(waiting).await {
                lister.replicas.notes.note(shard);
                lister.lifecycle.beat_now.notify_one();
            }
        });
    }
}
