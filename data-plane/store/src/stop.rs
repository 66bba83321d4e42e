//! The end of a store: leaders move away first, then sessions end, then what is in memory is flushed.
//! None of it is needed for safety; it makes a restart invisible to clients and quick to recover.
//!
//! ```text
//! heartbeats say `stopping` -> leaders move away (64 at once, in half of the time) -> sessions end
//!    -> groups close -> memtables are flushed -> the log closes
//! ```

use crate::replica::Replica;
use crate::store::Store;
use futures::StreamExt;
use futures::stream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use undb_raft::{GroupStatus, PeerStatus, RaftError};
use undb_runtime::Shutdown;

/// Leaders moved at once.
const MOVES_MAX: usize = 64;
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A voter that has been silent for longer takes nothing over; where all have, there is nothing to wait for.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// Among voters that have answered within this, it does not matter who was last.
const JUST_NOW: Duration = Duration::from_millis(750);

impl Store {
    /// Waits for the end to begin, then ends everything in order. `rpc` is begun when the sessions are
    /// over.
    pub(crate) async fn stop_in_order(self: Arc<Self>, rpc: Shutdown) {
        self.lifecycle.shutdown.begun().await;
        let began = Instant::now();
        let limit =
            Duration::from_millis(self.config.stop_deadline_ms).min(self.lifecycle.shutdown.remaining());
        self.lifecycle.stopping.store(true, Ordering::Relaxed);
        self.lifecycle.beat_now.notify_one();
        // Half of the time for leaders; flushing and closing need some too.
        let moved = self.move_leaders(began + limit / 2).await;
        tracing::info!(store = self.names.store_id, moved, "leaders moved away");
        self.lifecycle.closing.cancel();
        rpc.begin();
        self.host.shutdown().await;
        self.flush_all(began + limit.mul_f64(0.9)).await;
        let log = self.log.clone();
        if tokio::task::spawn_blocking(move || log.close()).await.is_err() {
            tracing::warn!(store = self.names.store_id, "failed to close the log");
        }
        // Connections that end slowly may keep this store in memory for a moment: its replicas and its
        // lock go now, so that the directory can be opened again.
        self.shards.replicas.write().clear();
        drop(self.home.directory.lock().take());
        tracing::info!(store = self.names.store_id, "store ended");
    }

    async fn move_leaders(self: &Arc<Self>, until: Instant) -> usize {
        if self.log.poisoned().is_some() {
            return 0;
        }
        let moves = self.all().into_iter().map(|replica| async move { move_away(&replica, until).await });
        let moved: Vec<bool> = stream::iter(moves).buffer_unordered(MOVES_MAX).collect().await;
        moved.into_iter().filter(|moved| *moved).count()
    }

    async fn flush_all(self: &Arc<Self>, until: Instant) {
        let store = self.clone();
        let flush = tokio::task::spawn_blocking(move || {
            for replica in store.all() {
                let Ok(open) = replica.serving() else { continue };
                if Instant::now() >= until || store.poisoned().is_some() {
                    return;
                }
                if let Err(error) = open.machine.shard().flush() {
                    tracing::warn!(group = %replica.id, %error, "failed to flush a shard");
                }
            }
        });
        if timeout_at(until, flush).await.is_err() {
            tracing::warn!(
                store = self.names.store_id,
                "not all data was flushed in time; the rest will be replayed from the log"
            );
        }
    }
}

/// Hands one leadership over; true when it was ours and is not any more.
async fn move_away(replica: &Arc<Replica>, until: Instant) -> bool {
    let Ok(open) = replica.serving() else { return false };
    let mut had = false;
    while Instant::now() < until {
        let status = open.group.status();
        if !status.is_leader {
            return had;
        }
        had = true;
        let Some(to) = best_successor(&status, replica.id.shard.0) else { return false };
        match timeout_at(until, open.group.transfer_leader(to)).await {
            Ok(Ok(()) | Err(RaftError::NotLeader { .. })) => return true,
            Ok(Err(error)) => tracing::debug!(group = %replica.id, %error, "leader not moved yet"),
            Err(_) => return false,
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    false
}

/// The voter that has most of the log, of those that answered lately. Equals take turns by shard: sleeping followers of
/// one store all have the same age, and that store would get every leader.
pub(crate) fn best_successor(status: &GroupStatus, shard: u64) -> Option<u64> {
    let answers = |age: Option<Duration>| age.is_some_and(|age| age < SILENT_AFTER);
    let voters =
        || status.peers.iter().filter(|p| status.voters.contains_key(&p.replica) && answers(p.ack_age));
    let rank = |p: &PeerStatus| (p.matched, std::cmp::Reverse(p.ack_age.max(Some(JUST_NOW))));
    let best = voters().map(rank).max()?;
    let equals: Vec<u64> = voters().filter(|p| rank(p) == best).map(|p| p.replica).collect();
    // Mixed, since the shards that one store leads may be every second or third.
    let turn = shard.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    equals.get(turn as usize % equals.len()).copied()
}
