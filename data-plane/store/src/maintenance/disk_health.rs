//! A store whose disk is slow, full or stalled transfers its leaders (tikv/pd#9562). No election would take them, because it
//! keeps sending Raft heartbeats.
//!
//! Stores tell each other how long their syncs take and whether their disks are full, so this needs no control plane.
//!
//! ## Invariants
//! - A leader moves only to a store in a strictly better state: stalled, then full, then slow, then sound. It therefore never
//!   moves back and forth, and nothing moves while all disks have the same trouble.
//! - Cluster control returns no leaders while the store reports trouble, or for some time after it.

use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::replica::Replica;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::successor::best_successor;
use crate::storage::disk_gate::DiskGate;
use futures::{StreamExt, stream};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use undb_log::{Log, LogCounters};
use undb_proto::v1::DiskTrouble;
use undb_raft::Host;

/// A disk is slow if this many samples in a row are, so that one hiccup moves nothing.
const SAMPLES: usize = 5;
/// Another disk must be this many times faster. Two that are about as slow would pass their leaders back and forth.
const TIMES_FASTER: u64 = 4;
/// One write or sync that takes this long is a stall.
const STALLED_AFTER: Duration = Duration::from_secs(6);
/// A log that has not synced for this long is made to, so that an idle store notices a stall too.
const PROBE_AFTER: Duration = Duration::from_secs(3);
/// A slow disk may seem to have recovered only because its leaders have left.
const SHUNNED_AFTER_SLOWNESS: Duration = Duration::from_secs(300);
const SHUNNED_AFTER_STALL: Duration = Duration::from_secs(60);
const TRANSFERS_AT_ONCE: usize = 256;
/// A stalled replica cannot record its successor's term, so it never sees a transfer end.
const TRANSFER_WAIT: Duration = Duration::from_secs(1);

/// How long the log's syncs have taken lately. Pure.
#[derive(Default)]
struct Syncs {
    before: LogCounters,
    /// The mean of each sample, in µs.
    means: VecDeque<u64>,
    /// The age of the operation in progress at the last two samples. One can be high merely because the process was paused.
    ages: [Duration; 2],
}

impl Syncs {
    /// Returns false if nothing was synced since the last sample.
    fn sample(&mut self, now: LogCounters, operation_age: Duration) -> bool {
        self.ages = [self.ages[1], operation_age];
        let before = std::mem::replace(&mut self.before, now);
        let took_us = now.sync_us.saturating_sub(before.sync_us);
        took_us.checked_div(now.syncs.saturating_sub(before.syncs)).map(|mean_us| self.add(mean_us)).is_some()
    }

    fn add(&mut self, mean_us: u64) {
        self.means.push_back(mean_us.max(1));
        self.means.drain(..self.means.len().saturating_sub(SAMPLES));
    }

    /// Returns what other stores are told, which includes a sync in progress. 0 means unknown.
    fn worst_us(&self) -> u64 {
        self.means.iter().copied().fold(self.ages[1].as_micros() as u64, u64::max)
    }

    fn is_stalled(&self) -> bool {
        self.ages[0] >= STALLED_AFTER / 2 && self.ages[1] >= STALLED_AFTER
    }

    /// If the disk is slow, returns how long the syncs of another store may take for it to lead instead.
    fn successor_us_max(&self, slow_ms: u64) -> Option<u64> {
        let best_us = self.means.iter().copied().min().filter(|_| self.means.len() == SAMPLES)?;
        (slow_ms > 0 && best_us / 1000 >= slow_ms).then_some(best_us / TIMES_FASTER)
    }
}

/// Why leaders leave this store.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Stalled,
    Full,
    Slow { successor_us_max: u64 },
}

impl Cause {
    /// Returns true if another store is in a better state than this one.
    fn accepts(self, sync_us: u64, is_full: bool) -> bool {
        let stalling_us = STALLED_AFTER.as_micros() as u64 / 2;
        match self {
            Self::Stalled => sync_us < stalling_us,
            Self::Full => sync_us < stalling_us && !is_full,
            Self::Slow { successor_us_max } => (1..=successor_us_max).contains(&sync_us) && !is_full,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Stalled => "stalled",
            Self::Full => "full",
            Self::Slow { .. } => "slow",
        }
    }
}

/// Watches the disk of the log, and transfers the store's leaders while it has trouble.
pub struct DiskHealth {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub log: Log,
    pub host: Host,
    pub replicas: Arc<ReplicaRegistry>,
}

impl DiskHealth {
    /// Runs until the store stops.
    pub async fn watch_disk(self: Arc<Self>) {
        let (mut syncs, mut synced_at, mut shunned_until) =
            (Syncs::default(), Instant::now(), Instant::now());
        let mut probe: Option<oneshot::Receiver<Duration>> = None;
        let watching = async {
            loop {
                sleep(Duration::from_millis(self.config.heartbeat_ms)).await;
                if syncs.sample(self.log.counters(), self.log.operation_age()) {
                    (synced_at, probe) = (Instant::now(), None);
                } else if let Some(took) = probe.as_mut().and_then(|probe| probe.try_recv().ok()) {
                    syncs.add(took.as_micros() as u64);
                    (synced_at, probe) = (Instant::now(), None);
                } else if probe.is_none() && synced_at.elapsed() >= PROBE_AFTER {
                    probe = Some(self.probe());
                }
                self.host.set_sync_us(syncs.worst_us());
                let cause = self.cause(&syncs);
                let (trouble, shunned_for) = match cause {
                    Some(Cause::Stalled) => (DiskTrouble::Stalled, SHUNNED_AFTER_STALL),
                    Some(Cause::Slow { .. }) => (DiskTrouble::Slow, SHUNNED_AFTER_SLOWNESS),
                    Some(Cause::Full) | None => (DiskTrouble::None, Duration::ZERO),
                };
                let now = Instant::now();
                shunned_until = shunned_until.max(now + shunned_for);
                *self.lifecycle.disk_trouble.lock() = trouble;
                self.lifecycle.is_slow.store(now < shunned_until, Ordering::Relaxed);
                if let Some(cause) = cause {
                    self.shed_leaders(cause).await;
                }
            }
        };
        self.lifecycle.shutdown.token().run_until_cancelled(watching).await;
    }

    /// Returns how long the probe will have taken. A failed one poisons the log, which stops the store.
    fn probe(&self) -> oneshot::Receiver<Duration> {
        let ((sender, took), began) = (oneshot::channel(), std::time::Instant::now());
        self.log.probe_disk(Box::new(move |_| _ = sender.send(began.elapsed())));
        took
    }

    fn cause(&self, syncs: &Syncs) -> Option<Cause> {
        // The log also waits when it finds no space.
        if syncs.is_stalled() && !self.log.is_full() {
            return Some(Cause::Stalled);
        }
        if self.disk.is_full() {
            return Some(Cause::Full);
        }
        let slow = Cause::Slow { successor_us_max: syncs.successor_us_max(self.config.raft.slow_sync_ms)? };
        self.host.pairs().into_iter().any(|(store, _)| self.is_better(store, slow)).then_some(slow)
    }

    fn is_better(&self, store: u64, cause: Cause) -> bool {
        cause.accepts(self.host.sync_us_of(store), self.host.is_full(store))
    }

    async fn shed_leaders(&self, cause: Cause) {
        let transfers: Vec<_> =
            self.replicas.all().into_iter().map(|replica| self.shed(replica, cause)).collect();
        let moved: Vec<bool> = stream::iter(transfers).buffer_unordered(TRANSFERS_AT_ONCE).collect().await;
        let moved = moved.into_iter().filter(|moved| *moved).count();
        if moved > 0 {
            tracing::warn!(
                store = self.names.store_id,
                moved,
                "the disk is {}; leaders moved away",
                cause.name()
            );
            metrics::counter!("undb_store_slow_handovers_total", "store" => self.names.label.clone())
                .increment(moved as u64);
        }
    }

    /// Returns true if it has handed the leadership over.
    async fn shed(&self, replica: Arc<Replica>, cause: Cause) -> bool {
        let Some(open) = replica.serving().ok().filter(|open| open.group.leader_term().is_some()) else {
            return false;
        };
        // Without a quorum that has space, the next leader would refuse writes too.
        if matches!(cause, Cause::Full) && !open.group.quorum_has_room() {
            return false;
        }
        let mut status = open.group.status();
        status.peers.retain(|peer| self.is_better(peer.store, cause));
        let Some(to) = best_successor(&status, replica.id.shard.0) else { return false };
        match timeout(TRANSFER_WAIT, open.group.transfer_leader(to)).await {
            Ok(transferred) => transferred.is_ok(),
            Err(_) => open.group.is_handing_over(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state after one sample for each duration. A sample has two syncs of that duration, or none if it is 0.
    fn after(samples_ms: &[u64]) -> Syncs {
        let (mut syncs, mut counters) = (Syncs::default(), LogCounters::default());
        for ms in samples_ms {
            counters.syncs += 2 * u64::from(*ms > 0);
            counters.sync_us += 2000 * ms;
            assert_eq!(syncs.sample(counters, Duration::ZERO), *ms > 0);
        }
        syncs
    }

    #[test]
    fn only_a_disk_that_is_slow_five_times_in_a_row_gives_way_and_only_to_one_that_never_was() {
        let successor_us_max = |samples_ms: &[u64]| after(samples_ms).successor_us_max(500);
        assert_eq!(successor_us_max(&[1, 800, 900, 0, 0, 800, 900, 800]), Some(200_000));
        assert_eq!(successor_us_max(&[800, 800, 800, 800]), None);
        assert_eq!(successor_us_max(&[1, 1, 1, 1, 60_000]), None, "a hiccup");
        assert_eq!(successor_us_max(&[800, 800, 800, 800, 800, 1]), None, "it is over");
        assert_eq!(after(&[800; 5]).successor_us_max(0), None, "switched off");
        assert_eq!([after(&[]), after(&[1, 700, 1, 1])].map(|syncs| syncs.worst_us()), [0, 700_000]);
    }

    #[test]
    fn a_sync_in_progress_is_a_stall_unless_the_process_was_paused() {
        let with_ages = |seconds: [u64; 2]| {
            let mut syncs = Syncs::default();
            seconds
                .into_iter()
                .for_each(|age| _ = syncs.sample(LogCounters::default(), Duration::from_secs(age)));
            (syncs.is_stalled(), syncs.worst_us() / 1_000_000)
        };
        assert_eq!(
            [[4, 5], [5, 6], [0, 60], [60, 0]].map(with_ages),
            [(false, 5), (true, 6), (false, 60), (false, 0)]
        );
    }

    #[test]
    fn leaders_move_only_to_a_better_state() {
        let states = [(7_000_000, false), (1000, true), (900_000, false), (1000, false)];
        let causes = [Cause::Stalled, Cause::Full, Cause::Slow { successor_us_max: 200_000 }];
        for (own, cause) in causes.into_iter().enumerate() {
            for (other, (sync_us, is_full)) in states.into_iter().enumerate() {
                assert_eq!(cause.accepts(sync_us, is_full), other > own, "{cause:?} and state {other}");
            }
        }
    }
}
