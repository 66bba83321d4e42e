//! The end of a load's files. The loop sleeps while a store has none, and else looks at those that it has.

use super::{Outcome, is_empty_for_load};
use crate::common::lifecycle::Lifecycle;
use crate::protocol::wire::busy;
use crate::replica::Open;
use crate::replica::registry::ReplicaRegistry;
use crate::storage::disk_gate::DiskGate;
use crate::storage::staging::{Kept, Name, Staging};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::command::Command;

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A client that has said nothing for so long has gone.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(600);
/// The same where its files are in the way: the disk is nearly full, or another attempt at its shard has been heard of since.
const IN_THE_WAY_AFTER: Duration = Duration::from_secs(10);
const TICK_WITHIN: Duration = Duration::from_secs(5);

/// What is to be done about a load.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    Keep,
    Remove,
    /// Its entry may be in the log, where it is of no use to anybody who lacks the files.
    PurgeAndRemove,
    /// Nobody will propose its entry, and only another one at that index proves it to the other replicas.
    Tick,
}

/// `applied` and `keys` are of its shard here.
fn next(pin: u64, is_given_up: bool, applied: u64, keys: u64) -> Next {
    match pin {
        0 if is_given_up => Next::Remove,
        0 => Next::Keep,
        _ if applied < pin && is_given_up => Next::Tick,
        // Where the shard is still empty its entry was blank, and the client asks again.
        _ if applied >= pin && (keys > 0 || is_given_up) => Next::PurgeAndRemove,
        _ => Next::Keep,
    }
}

/// Removes the files of bulk loads that are installed or abandoned.
pub struct StagingCleaner {
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub staging: Arc<Staging>,
    pub replicas: Arc<ReplicaRegistry>,
}

impl StagingCleaner {
    /// The loop.
    pub async fn keep_loads(self: Arc<Self>) {
        let closing = self.lifecycle.closing.clone();
        let looking = async {
            loop {
                let loads = self.staging.all();
                if loads.is_empty() {
                    self.staging.begun.notified().await;
                }
                for &(name, kept, is_closed) in &loads {
                    let is_later = |(other, theirs, _): &(Name, Kept, bool)| {
                        other.shard == name.shard && theirs.touched > kept.touched
                    };
                    let is_in_the_way = self.disk.is_tight() || loads.iter().any(is_later);
                    let patience = if is_in_the_way { IN_THE_WAY_AFTER } else { GIVEN_UP_AFTER };
                    self.look_at_load(name, kept, is_closed || kept.touched.elapsed() >= patience).await;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        closing.run_until_cancelled(looking).await;
    }

    async fn look_at_load(self: &Arc<Self>, name: Name, kept: Kept, is_given_up: bool) {
        let is_over = match self.replicas.get(name.shard).map(|replica| replica.serving()) {
            // A store that ends lets go of its replicas too.
            None => !self.lifecycle.closing.is_cancelled(),
            Some(Err(_)) => kept.pin == 0 && is_given_up,
            Some(Ok(open)) => {
                let shard = open.machine.shard();
                let applied = shard.applied().log_id.map_or(0, |id| id.index);
                // Tombstones do not show that the load was installed, so its client may still ask again.
                let is_empty =
                    (1..=applied).contains(&kept.pin) && is_empty_for_load(&open).await.unwrap_or(false);
                let keys = if is_empty { 0 } else { shard.stats().keys };
                match next(kept.pin, is_given_up, applied, keys) {
                    Next::Keep => false,
                    Next::Remove => true,
                    Next::PurgeAndRemove => purge_through(&open, kept.pin).await,
                    Next::Tick => {
                        if open.group.leads() {
                            let _again_later =
                                open.writer.write(Command::tick(), Instant::now() + TICK_WITHIN).await;
                        }
                        false
                    }
                }
            }
        };
        if is_over {
            self.with_staging(move |staging| staging.remove(name, kept)).await;
        }
    }

    /// Before a member is added, under `joining`: it has no files, so the log must not bring it the entry of a load.
    pub async fn purge_loads(self: &Arc<Self>, open: &Open) -> Outcome {
        let (loads, shard) = (self.staging.all(), open.group.id().shard.0);
        let status = open.group.status();
        let in_log = status.purged.map_or(0, |id| id.index) + 1..=status.last_index.unwrap_or(0);
        let pins = loads.iter().filter(|(name, ..)| name.shard == shard).map(|(_, kept, _)| kept.pin);
        match pins.filter(|pin| in_log.contains(pin)).max() {
            Some(pin) if !purge_through(open, pin).await => Err(busy("a bulk load is being installed", 200)),
            _ => Ok(()),
        }
    }

    async fn with_staging(
        self: &Arc<Self>,
        work: impl FnOnce(&Staging) -> std::io::Result<()> + Send + 'static,
    ) {
        let cleaner = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || work(&cleaner.staging)).await {
            tracing::warn!(%error, "failed to remove the files of a bulk load");
        }
    }
}

/// False: not yet.
async fn purge_through(open: &Open, index: u64) -> bool {
    let machine = open.machine.clone();
    let flush = move || match machine.shard().durable().filter(|id| id.index >= index) {
        Some(durable) => Some(durable),
        None => machine.upkeep(|shard| shard.flush()).ok().flatten(),
    };
    let Ok(Some(durable)) = tokio::task::spawn_blocking(flush).await else { return false };
    open.group.purge_to_durable(durable).await.is_ok_and(|purged| purged.is_some_and(|id| id.index >= index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_an_entry_may_still_need_never_go() {
        for (is_given_up, keys) in [(false, 0), (false, 5), (true, 0), (true, 5)] {
            assert!(matches!(next(8, is_given_up, 7, keys), Next::Keep | Next::Tick));
        }
        assert_eq!([next(8, false, 8, 5), next(8, false, 8, 0)], [Next::PurgeAndRemove, Next::Keep]);
        assert_eq!([next(0, true, 7, 0), next(0, false, 7, 0)], [Next::Remove, Next::Keep]);
    }
}
