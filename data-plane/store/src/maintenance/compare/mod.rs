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
//! - A replica is set aside only when all other voters, two at least, agree against it twice. From its verdict on it gives no sum,
//!   so there is no second one until it is replaced.
//! - And only where its own store is set to, because two stores of a bad build outvote the last good copy of every shard.
//! - It stops only when the availability gate agrees. From the verdict on, its reports keep the gate from counting on it, so
//!   a disruption either has its lease before this check, or is refused at its own second check.
//! - An outvoted replica hands its leadership over, whether or not it is set aside.

mod pace;
mod progress;
mod round;
mod whole;

use crate::cluster::client::Control;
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
use undb_proto::v1;
use undb_raft::{GroupStatus, Host};
use undb_runtime::Clock;
use undb_types::KeyRange;

/// Between looks for shards that are due, and between writes of the progress.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Each slice costs a log entry, however empty it is: no more than these a second.
const SLICES_PER_S: u32 = 4;
/// Outvoted replicas ask the availability gate once in this many heartbeats.
const ASK_EVERY_HEARTBEATS: u32 = 5;
const SLICE_BYTES_MAX: u64 = 16 << 20;
/// With `SLICES_PER_S`, this bounds the rows that a store compares in an interval, so it is not as low as that of a move.
const SLICE_ROWS_MAX: u64 = 128 << 10;

/// Compares the checksums of replicas, and stops a replica that differs from all others.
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

    /// Moves the leadership away from an outvoted replica, which would serve its wrong records and copy them to new replicas.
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

    /// The loop that sets outvoted replicas aside, as soon as their shards stay available without them.
    pub async fn stop_outvoted(self: Arc<Self>, control: Arc<Control>) {
        let asking = async {
            loop {
                tokio::time::sleep(
                    Duration::from_millis(self.config.heartbeat_ms).saturating_mul(ASK_EVERY_HEARTBEATS),
                )
                .await;
                for replica in self.replicas.all() {
                    self.stop_if_outvoted(&control, &replica).await;
                }
            }
        };
        tokio::select! {
            () = asking, if self.config.compare.set_aside => {}
            () = self.lifecycle.closing.cancelled() => {}
        }
    }

    async fn stop_if_outvoted(self: &Arc<Self>, control: &Control, replica: &Arc<Replica>) {
        let Some(index) = replica.serving().ok().and_then(|open| open.machine.witness.outvoted_at()) else {
            return;
        };
        let request = v1::CheckReplicaStopRequest {
            cluster_id: self.names.cluster_id.clone(),
            store_id: self.names.store_id,
            shard_id: replica.id.shard.0,
        };
        let why = match control.check_replica_stop(request).await {
            Ok(None) => return self.set_outvoted_aside(replica, index).await,
            Ok(Some(refusal)) => refusal.message,
            Err(trouble) => trouble.to_string(),
        };
        // The replica takes part in no further comparison, so nothing else would keep the alert active.
        self.differences().increment(1);
        tracing::warn!(group = %replica.id, why, "a replica differs from all others, but cannot be stopped yet");
    }

    /// Takes a replica out of service and writes that down: unlike other damage, this would not show again at a restart.
    async fn set_outvoted_aside(self: &Arc<Self>, replica: &Arc<Replica>, index: u64) {
        let _one_at_a_time = self.replicas.changing(replica.id.shard.0).lock().await;
        // IMPORTANT: a tombstone must not be overwritten.
        if self.replicas.get(replica.id.shard.0).is_none_or(|there| !Arc::ptr_eq(&there, replica)) {
            return;
        }
        let why = format!(
            "its records differ from those of all other replicas at log index {index}; it will be recreated \
             from them; check this store's hardware"
        );
        replica.set_retry(false);
        self.replicas.quarantine(replica, &why);
        replica.descriptor.lock().set_aside = Some(why);
        let descriptor = replica.descriptor.lock().clone();
        if let Err(error) = self.home.write_descriptor(descriptor).await {
            tracing::warn!(group = %replica.id, error = error.message, "failed to write the replica \
                                                                        descriptor");
        }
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
