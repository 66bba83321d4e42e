//! Replicas compare checksums in the background, a slice of a shard at a time. Its leader asks:
//!
//! ```text
//! Expect(token, range) --> the mark is proposed --> Read --> End(progress, verdict)         round.rs
//!    each waits for it     who applies it freezes   each sums what                          witness.rs
//!                          the range, and goes on   it has frozen
//! ```
//! ## Invariants
//! - Only sums of one range, one log index and one format are compared. Who has none (it is down, behind, restarted, of an
//!   older build, cannot read a value) is left out, and never differs.
//! - The mark is an ordinary tick to who does not expect it: to older builds, and to a replay after a restart.
//! - A store leads one comparison at a time and holds `SLICES_MAX` slices, each for seconds at most. So only a few of its groups
//!   are awake for that, and each once in its interval.
//! - A replica is outvoted only when all other voters, two at least, agree against it twice.
//! - An outvoted replica serves no client (`Replica::refuse_if_outvoted`), also after a restart, until it agrees with the others
//!   on that slice again or is the only voter.
//! - It keeps its files, because two stores of a bad build can outvote the last good copy of every shard.
//! - It still votes and replicates the log. It may even win an election, because it can be the only running replica with the
//!   latest entries, but then hands the leadership over at once.

mod pace;
mod progress;
mod round;
mod whole;

use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::replica::apply::compare_message::Progress;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::successor::best_successor;
use crate::replica::{Open, Replica};
use crate::storage::home::Home;
use bytes::Bytes;
use progress::Known;
use round::{Finding, Round};
use std::sync::Arc;
use std::time::Duration;
use undb_engine::shard::SliceSize;
use undb_raft::{GroupStatus, Host};
use undb_runtime::Clock;
use undb_types::KeyRange;

/// Between looks for shards that are due, and between writes of the progress.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Each slice costs a log entry, however empty it is: no more than these a second.
const SLICES_PER_S: u32 = 4;
const SLICE_BYTES_MAX: u64 = 16 << 20;
/// With `SLICES_PER_S`, this bounds the rows that a store compares in an interval, so it is not as low as that of a move.
const SLICE_ROWS_MAX: u64 = 128 << 10;

/// Compares the checksums of replicas, and takes a replica that differs from all others out of service.
pub struct ConsistencyChecker {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub clock: Clock,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub host: Host,
    pub replicas: Arc<ReplicaRegistry>,
}

impl ConsistencyChecker {
    /// The loop that compares the shards which are led here.
    pub async fn compare(self: Arc<Self>) {
        // There from the start, or an alert on its increase would miss the first.
        self.differences().increment(0);
        let every = match self.config.compare.interval_ms {
            0 => return self.lifecycle.closing.cancelled().await,
            interval_ms => Duration::from_millis(interval_ms).min(LOOK_EVERY),
        };
        self.load_progress().await;
        let comparing = async {
            let mut known = Known::new(&self);
            loop {
                tokio::time::sleep(every).await;
                known.refresh(&self);
                let due = known.led_for(self.config.compare.interval_ms, self.clock.now_ms());
                for replica in due.into_iter().filter_map(|shard| self.replicas.get(shard)) {
                    // A round may take hours, in which leaders move and shards grow.
                    known.refresh(&self);
                    let bytes_per_s = pace::bytes_per_s(&self.config, known.led_bytes());
                    while self.compare_slice(&replica, bytes_per_s).await.is_some() {}
                }
            }
        };
        tokio::select! {
            () = comparing => {}
            () = self.keep_progress(every) => {}
            () = self.lifecycle.closing.cancelled() => {}
        }
    }

    fn age_ms(&self, open: &Open) -> Option<u64> {
        let (status, now_ms) = (open.group.status(), self.clock.now_ms());
        // Either way: a clock that was years ahead once must not put it off for years.
        let age_ms = open.machine.witness.progress(now_ms).ended_ms.abs_diff(now_ms);
        leads_others(&status).then_some(age_ms)
    }

    /// Compares the next slice of a shard. None: there is no more to do until the next look.
    async fn compare_slice(&self, replica: &Replica, bytes_per_s: u64) -> Option<()> {
        let open = replica.serving().ok()?;
        if self.age_ms(&open)? < self.config.compare.interval_ms || self.lifecycle.is_stopping() {
            return None;
        }
        let before = open.machine.witness.progress(self.clock.now_ms());
        let bytes_max = (bytes_per_s / u64::from(SLICES_PER_S)).min(SLICE_BYTES_MAX);
        let max = SliceSize { bytes: bytes_max, rows: SLICE_ROWS_MAX };
        let chosen = choose(&open, before.next.clone(), max).await;
        // It may want a scrub now.
        self.replicas.notes.note(replica.id.shard.0);
        let Chosen { range, size: SliceSize { bytes, .. } } = chosen?;
        // With room for what is written until the mark.
        let goes_on = match Round::run(&open, &range, 2 * bytes_max).await {
            // With the pause too: the index was read, and what stopped this shard may stop a thousand.
            None => false,
            // It stays at this slice, so the alarm is repeated until the difference is gone.
            Some(round) if round.finding() != Finding::Equal => {
                self.differs(&open, &range, round).await;
                false
            }
            Some(round) => {
                let next = round.next().unwrap_or(range.end);
                let goes_on = !next.is_empty();
                let ended_ms = if goes_on { before.ended_ms } else { self.clock.now_ms() };
                round.end(Some(Progress { ended_ms, next }), None).await;
                let labels = [("store", self.names.label.clone()), ("among", round.among().into())];
                metrics::counter!("undb_store_compared_bytes_total", &labels).increment(bytes);
                goes_on
            }
        };
        // The replica may be destroyed meanwhile.
        drop(open);
        let pause = Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
        tokio::time::sleep(pause.max(Duration::from_secs(1) / SLICES_PER_S)).await;
        goes_on.then_some(())
    }

    /// Tells a person, and the replica that is wrong if that is certain.
    async fn differs(&self, open: &Open, range: &KeyRange, first: Round<'_>) {
        tracing::error!(
            shard = open.group.id().shard.0,
            index = first.index,
            finding = ?first.finding(),
            replicas = first.describe(),
            in_status = true,
            "replica checksums differ; see docs/concepts/storage-engine.md"
        );
        self.differences().increment(1);
        open.machine.witness.note_difference();
        first.end(None, None).await;
        let Finding::Outvoted(wrong) = first.finding() else { return };
        // A bit that flipped in memory while a sum was made is not worth a replica.
        let Some(second) = Round::run(open, range, first.bytes_max).await else { return };
        second.end(None, (second.finding() == first.finding()).then_some(wrong)).await;
    }

    /// Moves the leadership away from an outvoted replica, which serves no client and would copy its records to new replicas.
    /// Returns false if the replica still leads.
    pub async fn yield_if_outvoted(&self, open: &Open) -> bool {
        if !open.machine.witness.is_outvoted() {
            return true;
        }
        let successor = best_successor(&open.group.status(), open.group.id().shard.0);
        let Some(to) = successor else { return false };
        Box::pin(open.group.transfer_leader(to)).await.is_ok()
    }

    pub fn differences(&self) -> metrics::Counter {
        metrics::counter!("undb_store_replica_differences_total", "store" => self.names.label.clone())
    }

    /// Saves in the descriptor whether a replica is outvoted, so that a restart does not put it back into service. Returns false
    /// if that has to be tried again.
    pub async fn save_verdict(&self, replica: &Arc<Replica>, open: &Open) -> bool {
        let witness = &open.machine.witness;
        // A forced recovery has chosen this replica, and no comparison could clear it.
        if witness.is_outvoted() && open.group.leads() && open.group.status().voters.len() == 1 {
            witness.clear_verdict();
        }
        let verdict = witness.outvoted_from();
        if verdict == replica.descriptor.lock().outvoted_key() {
            return true;
        }
        let Ok(_one_at_a_time) = self.replicas.changing(replica.id.shard.0).try_lock() else { return false };
        // IMPORTANT: a tombstone must not be overwritten.
        if self.replicas.get(replica.id.shard.0).is_none_or(|there| !Arc::ptr_eq(&there, replica)) {
            return true;
        }
        let mut descriptor = replica.descriptor.lock().clone();
        descriptor.set_outvoted_key(verdict.as_deref());
        if let Err(error) = Box::pin(self.home.write_descriptor(descriptor)).await {
            tracing::warn!(group = %replica.id, error = error.message, "failed to write the replica descriptor");
            return false;
        }
        replica.descriptor.lock().set_outvoted_key(verdict.as_deref());
        true
    }
}

/// A range that is to be compared, and how much the leader has in it.
struct Chosen {
    range: KeyRange,
    size: SliceSize,
}

/// Chooses the next slice. Returns `None` if the index cannot be read.
async fn choose(open: &Open, start: Bytes, max: SliceSize) -> Option<Chosen> {
    let machine = open.machine.clone();
    let choose = move || machine.noting_damage(machine.run_transfer(|shard| shard.next_slice(start, max)));
    let (range, size) = tokio::task::spawn_blocking(choose).await.ok()?.ok()?;
    Some(Chosen { range, size })
}

fn leads_others(status: &GroupStatus) -> bool {
    status.is_leader && status.voters.len() > 1
}
