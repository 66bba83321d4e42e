//! The loop over replicas: faults, who has started, deadlines, log purge, expiry sweeps.
//!
//! A pass looks at those that have changed (`changed.rs`) or are due (`agenda.rs`), all at once. One that waits for its
//! quorum, or is opened again, holds up nobody: it has its next look when that is over.

use super::PurgeState;
use super::agenda::{Agenda, Next};
use super::compare::ConsistencyChecker;
use crate::common::config::Config;
use crate::common::error::StoreError;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::directory::ReplicaState;
use crate::replica::apply::machine::panic_message;
use crate::replica::factory::ReplicaFactory;
use crate::replica::mend::ValueRepair;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::{Open, Replica};
use crate::storage::disk_gate::DiskGate;
use crate::storage::retention::{Pressure, Retained, Waves, Window, purge_target};
use crate::storage::{log_is_empty, poisoned, retained_log};
use foldhash::HashMap;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use undb_engine::Engine;
use undb_engine::command::{Command, Outcome};
use undb_engine::shard::{Shard, ShardError};
use undb_log::Log;
use undb_raft::Host;
use undb_types::LogId;

/// Sweeps of one shard in one pass.
const SWEEPS_MAX: usize = 16;
/// A sweep that is not committed by then is tried again in the next pass.
const SWEEP_DEADLINE: Duration = Duration::from_secs(5);
/// For each so many replicas of a pass the next one comes one interval later, up to `INTERVALS_MAX`: a store whose
/// shards are all written has better things to do than to look at them.
const LOOKS_PER_INTERVAL: usize = 200;
const INTERVALS_MAX: usize = 5;
/// The writes of a leader that has heard no quorum for this long are no sign of overload.
const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Later expiries are looked for again after this long: about 50 days.
const QUIET_MS_MAX: u64 = 1 << 32;

const UNFINISHED: Next =
    Next { is_unfinished: true, expiry_ms: None, unflushed_behind: None, has_tail: false };

/// Shards that are searched for expired records at once.
pub(crate) const LOOKS_MAX: usize = 16;

/// Runs the periodic work of each replica that has changed or is due.
pub struct ReplicaTicker {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub host: Host,
    pub purges: Arc<PurgeState>,
    pub replicas: Arc<ReplicaRegistry>,
    pub repair: Arc<ValueRepair>,
    pub factory: Arc<ReplicaFactory>,
    pub checker: Arc<ConsistencyChecker>,
    /// Looks into trees for what has expired: few threads at once.
    pub looks: Semaphore,
}

impl ReplicaTicker {
    pub async fn tend(self: Arc<Self>) {
        let interval = Duration::from_millis(self.config.engine.maintain_ms);
        let (changed, mut agenda, mut waves) = (self.replicas.changed(), Agenda::default(), Waves::default());
        // Whether one was due again while it was looked at.
        let (mut tending, mut busy) = (FuturesUnordered::new(), HashMap::<u64, bool>::default());
        let mut rest = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            tokio::select! {
                () = &mut rest => {}
                Some((shard, next)) = tending.next() => {
                    let next: Next = next;
                    let was_due = busy.remove(&shard).unwrap_or(false);
                    agenda.note(shard, Next { is_unfinished: next.is_unfinished || was_due, ..next });
                    continue;
                }
                () = self.lifecycle.closing.cancelled() => break,
            }
            let mut due = changed.take();
            due.append(&mut self.due(&mut agenda, &mut waves));
            let intervals = (due.len() / LOOKS_PER_INTERVAL).clamp(1, INTERVALS_MAX);
            rest.as_mut().reset(Instant::now() + interval * intervals as u32);
            for shard in due {
                if let Some(was_due) = busy.get_mut(&shard) {
                    *was_due = true;
                    self.expire(shard);
                } else {
                    busy.insert(shard, false);
                    tending.push(self.tend_one(shard, waves.window, waves.pressure));
                }
            }
        }
        // IMPORTANT: to their end. A group that is being opened would go on, and nobody would know of it.
        while tending.next().await.is_some() {}
    }

    /// Those that have not changed and are looked at all the same.
    fn due(&self, agenda: &mut Agenda, waves: &mut Waves) -> BTreeSet<u64> {
        let durable = |shard| Some(index(self.replicas.serving(shard)?.machine.shard().durable()));
        let mut due = agenda.take(self.host.now_ms(), durable);
        let pressure = match self.purges.garbage_waits.load(Ordering::Relaxed) {
            _ if self.disk.is_tight() => Pressure::Disk,
            true => Pressure::Garbage,
            false => Pressure::None,
        };
        let (log, replicas) = (&self.config.log, self.replicas.by_shard.read().len());
        if waves.is_due(self.log.counters().written_bytes, replicas, log) {
            let window = Window::of(self.log.segments(), log, self.disk.room_bytes());
            if std::mem::replace(&mut waves.window, window) != window {
                due.extend(agenda.for_wave());
            }
        }
        if std::mem::replace(&mut waves.pressure, pressure) < pressure {
            due.extend(agenda.for_wave());
        }
        due
    }

    /// Answers and lets go of what is late.
    fn expire(&self, shard: u64) {
        let Some(open) = self.replicas.serving(shard) else { return };
        open.writer.expire(Instant::now());
        open.machine.witness.expire(Instant::now());
    }

    async fn tend_one(self: &Arc<Self>, shard: u64, window: Window, pressure: Pressure) -> (u64, Next) {
        self.purges.unflushed.lock().remove(&shard);
        let Some(replica) = self.replicas.get(shard) else { return (shard, Next::default()) };
        let tending = AssertUnwindSafe(self.tend_replica(&replica, window, pressure));
        let next = tending.catch_unwind().await.unwrap_or_else(|panic| {
            self.replicas.quarantine(&replica, &format!("panicked: {}", panic_message(&*panic)));
            UNFINISHED
        });
        (shard, next)
    }

    async fn tend_replica(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        window: Window,
        pressure: Pressure,
    ) -> Next {
        if replica.unborn().is_some() {
            Box::pin(self.factory.open_heir(replica)).await;
            return UNFINISHED;
        }
        let Ok(open) = replica.serving() else {
            // Boxed, here and below: a future is as large as its rarest branch, and a pass makes a thousand.
            Box::pin(self.try_again(replica)).await;
            return Next { is_unfinished: replica.may_pass(), ..Next::default() };
        };
        if let Some(why) = &open.group.fatal() {
            Box::pin(self.restart(replica, why, open.group.has_stopped_for_shortage())).await;
            return UNFINISHED;
        }
        // Clients learn of a new leader from control.
        let leader_term = open.group.leader_term();
        if leader_term.is_some_and(|term| replica.begins_to_lead(term)) {
            self.lifecycle.beat_now.notify_one();
        }
        open.lacks_quorum.store(leader_term.is_some() && lacks_quorum(&open), Ordering::Relaxed);
        let is_verdict_saved = self.checker.save_verdict(replica, &open).await;
        let has_yielded = leader_term.is_none() || self.checker.yield_if_outvoted(&open).await;
        let is_compared = open.machine.witness.expire(Instant::now());
        open.writer.expire(Instant::now());
        if open.machine.wants_scrub() {
            let (ticker, replica, open) = (self.clone(), replica.clone(), open.clone());
            self.lifecycle.tasks.spawn("scrub", async move { ticker.repair.scrub(&replica, &open).await });
        }
        let retained = retained_log(&self.log, replica.id, open.machine.shard().durable());
        let is_unflushed = index(open.machine.shard().applied().log_id) > retained.durable;
        if is_unflushed {
            self.purges.unflushed.lock().insert(replica.id.shard.0, retained);
        }
        let is_noted = self.note_started(replica).await;
        let has_purged = self.purge(&open, retained, window, pressure).await;
        // A split leaves the expiries of the keys that went, until their time has come.
        let may_expire =
            open.machine.shard().stats().timed_keys > 0 || open.machine.shard().shape().is_some();
        let sweeps = leader_term.is_some() && !self.lifecycle.is_stopping() && may_expire;
        let swept = if sweeps { Box::pin(self.sweep(&open)).await } else { Next::default() };
        Next {
            is_unfinished: !is_verdict_saved
                || !has_yielded
                || is_compared
                || !is_noted
                || has_purged
                || swept.is_unfinished,
            expiry_ms: swept.expiry_ms,
            unflushed_behind: is_unflushed.then_some(retained.durable),
            has_tail: retained.durable > retained.purged,
        }
    }

    /// A group has stopped.
    async fn restart(self: &Arc<Self>, replica: &Arc<Replica>, why: &str, is_shortage: bool) {
        if let Some(poison) = poisoned(&self.log, &self.engine) {
            return self.lifecycle.fail(StoreError::Poisoned(poison));
        }
        // A full disk is no damage: the replica comes back when there is room.
        replica.set_retry(self.disk.is_full() || is_shortage);
        // As after a restart of the process, most that stops a group is over when it begins anew.
        if replica.may_reopen() && !self.lifecycle.is_stopping() {
            tracing::warn!(group = %replica.id, why, "group stopped; opening it again");
            match self.factory.open_again(replica).await {
                Ok(()) => return,
                Err(error) => tracing::warn!(group = %replica.id, error, "failed to open a replica"),
            }
        }
        self.replicas.quarantine(replica, why);
    }

    /// Writes down that a replica has begun, which its creation does only for the one that begins the group. False: not
    /// now. A replica that is being created or destroyed is left to who does that: two writers of one descriptor get in
    /// each other's way, and a tombstone would be overwritten.
    async fn note_started(&self, replica: &Arc<Replica>) -> bool {
        if replica.descriptor.lock().state != ReplicaState::Created || log_is_empty(&self.log, replica.id) {
            return true;
        }
        let _turn = self.purges.syncs.acquire().await;
        let Ok(_one_at_a_time) = self.replicas.changing(replica.id.shard.0).try_lock() else { return false };
        let is_here = self.replicas.get(replica.id.shard.0).is_some_and(|there| Arc::ptr_eq(&there, replica));
        if is_here && let Err(error) = Box::pin(self.factory.mark_started(replica)).await {
            tracing::warn!(group = %replica.id, error = error.message, "failed to write the replica \
                                                                        descriptor");
        }
        true
    }

    /// Opens a replica again that a full disk stopped.
    async fn try_again(self: &Arc<Self>, replica: &Arc<Replica>) {
        if self.disk.is_full() || self.lifecycle.is_stopping() || !replica.retry() {
            return;
        }
        if let Err(why) = self.factory.open_again(replica).await {
            tracing::warn!(group = %replica.id, why, "failed to open a replica");
        }
    }

    /// True when a purge was due: a leader keeps what it is just sending, so there may be a rest.
    async fn purge(&self, open: &Open, retained: Retained, window: Window, pressure: Pressure) -> bool {
        let id = open.group.id();
        let segment_of = |index| self.log.segment_of(id, index);
        let Some(index) = purge_target(retained, &self.config.log, window, pressure, segment_of) else {
            return false;
        };
        // A copy that loses the entries after its snapshot starts again, so only a lack of space overrides it.
        let is_affordable = |after: &u64| {
            pressure != Pressure::Disk && segment_of(after + 1).is_none_or(|first| first >= window.copy_cap)
        };
        let needed_after = self.host.log_needed_after(id).filter(is_affordable);
        let index = needed_after.map_or(index, |needed_after| needed_after.min(index));
        if index <= retained.purged {
            return true;
        }
        let Some(durable) = open.machine.shard().durable() else { return false };
        let is_too_long = segment_of(retained.purged + 1).is_some_and(|oldest| oldest < window.cap);
        let purge = match is_too_long {
            true => open.group.purge_despite_laggards(LogId { index, ..durable }).boxed(),
            false => open.group.purge_to_durable(LogId { index, ..durable }).boxed(),
        };
        let _turn = self.purges.syncs.acquire().await;
        if !self.lifecycle.closing.is_cancelled()
            && let Err(error) = purge.await
        {
            tracing::debug!(group = %id, %error, "log not purged yet");
        }
        true
    }

    async fn sweep(&self, open: &Open) -> Next {
        for _ in 0..SWEEPS_MAX {
            let (machine, now_ms) = (open.machine.clone(), self.host.now_ms());
            let look = move || quiet_until_ms(machine.shard(), now_ms).map_err(|e| e.to_string());
            let turn = self.looks.acquire().await;
            let quiet = tokio::task::spawn_blocking(look).await.unwrap_or_else(|e| Err(e.to_string()));
            drop(turn);
            match quiet {
                Ok(None) => {}
                Ok(expiry_ms) => return Next { expiry_ms, ..Next::default() },
                Err(error) => {
                    tracing::warn!(group = %open.group.id(), error, "failed to read the expiry index");
                    break;
                }
            }
            let deadline = Instant::now() + SWEEP_DEADLINE;
            // Else leadership moved, or the quorum is away: whoever leads next sweeps.
            let Ok(Outcome::Swept { removed, more }) = open.writer.write(Command::sweep(), deadline).await
            else {
                break;
            };
            metrics::counter!("undb_store_swept_records_total", "store" => self.names.label.clone())
                .increment(removed.into());
            if !more {
                break;
            }
        }
        UNFINISHED
    }
}

/// A time at which to look again, half way to the first expiry at least and not behind it; none: that has come. A shard
/// remembers where its expiries begin, so only two of these questions read its tree.
fn quiet_until_ms(shard: &Shard, now_ms: u64) -> Result<Option<u64>, ShardError> {
    if shard.sweep_due(now_ms)? {
        return Ok(None);
    }
    let mut quiet_ms = 1;
    while quiet_ms < QUIET_MS_MAX && !shard.sweep_due(now_ms.saturating_add(2 * quiet_ms))? {
        quiet_ms *= 2;
    }
    Ok(Some(now_ms.saturating_add(quiet_ms)))
}

fn lacks_quorum(open: &Open) -> bool {
    let status = open.group.status();
    status.voters.len() > 1 && status.quorum_age.is_none_or(|age| age > QUORUM_SILENCE_MAX)
}

fn index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}
