//! The log and the state machine of a replica on the fast path, whether it leads or follows.

use super::Exit;
use super::rules::Positions;
use crate::kinds::{Entry, Kinds, LogId, Metrics, from_raft, to_raft};
use crate::owner::Event;
use crate::runtime::Sender;
use crate::storage::durable;
use crate::{Group, RaftError};
use futures::future::{BoxFuture, FutureExt};
use openraft::async_runtime::watch::WatchSender;
use openraft::errors::Fatal;
use openraft::{ErrorSubject, ErrorVerb, ServerState, StorageError};
use std::io;
use std::task::{Context, Poll};

pub(super) struct LocalReplica {
    pub group: Group,
    pub positions: Positions,
    pub applied: u64,
    /// The replica's view.
    pub metrics: Sender<Metrics>,
    /// The events that the fast path has taken from the mailbox, and leaves to openraft.
    pub held: Vec<Event>,
    /// Resolves to the index of the last entry that it has applied.
    applying: Option<BoxFuture<'static, io::Result<u64>>>,
    /// The index up to which the log is to be purged, once no follower needs it.
    purge_index: Option<u64>,
    purging: Option<BoxFuture<'static, io::Result<LogId>>>,
    _counted: Counted,
}

/// Counts a replica in the gauge of the fast path.
struct Counted(metrics::Gauge);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

pub(super) fn storage_failure(
    subject: ErrorSubject<Kinds>,
    verb: ErrorVerb,
    error: io::Error,
) -> Fatal<Kinds> {
    Fatal::StorageError(StorageError::from_io_error(subject, verb, error))
}

fn log_write_failure(error: io::Error) -> Fatal<Kinds> {
    storage_failure(ErrorSubject::Logs, ErrorVerb::Write, error)
}

impl LocalReplica {
    /// Everything that is committed must have been applied.
    pub fn new(group: Group, positions: Positions, metrics: Sender<Metrics>) -> Self {
        let gauge =
            metrics::gauge!("undb_raft_fast_path_replicas", "store" => group.inner.peers.store_label());
        gauge.increment(1.0);
        Self {
            group,
            positions,
            applied: positions.committed,
            metrics,
            held: Vec::new(),
            applying: None,
            purge_index: None,
            purging: None,
            _counted: Counted(gauge),
        }
    }

    pub fn is_leader(&self) -> bool {
        self.positions.leader.node_id == self.group.id().replica.0
    }

    /// Appends entries that follow the last one. It waits while the log's queue is full, and a leader then sends no heartbeats.
    pub async fn append(&mut self, entries: impl IntoIterator<Item = Entry>, last: u64) -> Result<(), Exit> {
        let owner = self.group.inner.owner.clone();
        let on_synced = move |result: io::Result<()>| owner.notify(Event::Synced(result.map(|()| last)));
        let log = &self.group.inner.launcher.log;
        log.append_entries(entries, on_synced).await.map_err(|error| Exit::Stop(log_write_failure(error)))?;
        self.positions.last = last;
        Ok(())
    }

    pub fn note_synced(&mut self, synced: io::Result<u64>) -> Result<(), Fatal<Kinds>> {
        self.positions.durable = self.positions.durable.max(synced.map_err(log_write_failure)?);
        Ok(())
    }

    /// Shows the positions in the view.
    pub fn publish(&self) {
        let Self { group, positions, applied, metrics, .. } = self;
        let id = |index| Some(positions.id(index));
        let now = (Some(positions.last), id(positions.committed), id(positions.leader_commit), id(*applied));
        let mut has_committed = false;
        metrics.send_if_modified(|view| {
            let before =
                (view.last_log_index, view.local_committed, view.cluster_committed, view.last_applied);
            (view.last_log_index, view.local_committed, view.cluster_committed, view.last_applied) = now;
            has_committed = before.1 != now.1;
            before != now
        });
        if has_committed {
            group.inner.log.save_committed(group.id(), id(positions.committed).map(from_raft));
        }
    }

    /// Applies what is committed, as far as that is possible without waiting.
    pub fn poll_apply(&mut self, context: &mut Context<'_>) -> Result<(), Exit> {
        while self.applied < self.positions.committed {
            let (first, last) = (self.applied + 1, self.positions.committed);
            let applying =
                self.applying.get_or_insert_with(|| apply(self.group.clone(), first, last).boxed());
            let Poll::Ready(applied) = applying.poll_unpin(context) else { break };
            self.applying = None;
            let failure = |error| storage_failure(ErrorSubject::StateMachine, ErrorVerb::Write, error);
            self.applied = applied.map_err(|error| Exit::Stop(failure(error)))?;
            self.publish();
        }
        Ok(())
    }

    /// Lets an apply that is in progress finish on its own, so that its proposals get their answers. If it fails, so does
    /// the next one.
    pub fn detach_apply(&mut self) {
        if let Some(applying) = self.applying.take() {
            self.group.inner.shared.note_detached_apply(self.positions.committed);
            // Detached: it ends with the entries that it has read.
            self.group.inner.driver.spawn(applying).detach();
        }
    }

    pub fn request_purge(&mut self, snapshot: LogId, index: u64) {
        // A thread may have applied more than this task knows of. openraft takes over only what the task knows.
        let snapshot = snapshot.min(self.positions.id(self.applied));
        // As in openraft, the mark never goes back. A follower below it may already be refused further entries.
        self.purge_index = self.purge_index.max(Some(index.min(snapshot.index)));
        self.metrics.send_if_modified(|view| {
            view.snapshot = view.snapshot.max(Some(snapshot));
            true
        });
    }

    /// Purges the log, unless `is_needed` says that a follower still needs the entries up to that index.
    pub fn poll_purge(
        &mut self,
        context: &mut Context<'_>,
        is_needed: impl Fn(u64) -> bool,
    ) -> Result<(), Exit> {
        loop {
            if let Some(purging) = &mut self.purging {
                let Poll::Ready(purged) = purging.poll_unpin(context) else { return Ok(()) };
                let purged = purged.map_err(|error| Exit::Stop(log_write_failure(error)))?;
                self.purging = None;
                self.metrics.send_if_modified(|view| {
                    view.purged = view.purged.max(Some(purged));
                    true
                });
            }
            let Some(index) = self.purge_index.take_if(|index| !is_needed(*index)) else { return Ok(()) };
            let (log, group) = (self.group.inner.log.clone(), self.group.id());
            // An entry without an id has been purged already.
            let Some(id) = log.id_at(group, index) else { return Ok(()) };
            let purging =
                async move { durable(|done| log.purge(group, id, done)).await.map(|()| to_raft(id)) };
            self.purging = Some(purging.boxed());
        }
    }

    /// Returns the error for a request that only a leader serves.
    pub fn not_leader(&self, leader: u64) -> RaftError {
        let store =
            self.metrics.borrow_watched().membership_config.membership().get_node(&leader).map(|at| at.store);
        RaftError::NotLeader { leader: store.map(|store| (leader, store)), term: self.positions.leader.term }
    }

    /// Shows in the view that the replica has stopped, which ends its lease.
    pub fn stop(self, fatal: Fatal<Kinds>) -> Fatal<Kinds> {
        show_stopped(&self.group, &self.metrics, &fatal);
        fatal
    }
}

pub(super) fn show_stopped(group: &Group, metrics: &Sender<Metrics>, fatal: &Fatal<Kinds>) {
    if !matches!(fatal, Fatal::Stopped) {
        tracing::error!(group = %group.id(), error = %fatal, "a replica has stopped");
    }
    metrics.send_if_modified(|view| {
        (view.state, view.running_state) = (ServerState::Shutdown, Err(fatal.clone()));
        true
    });
}

/// Applies the entries from `first` on, up to `last` at most. Returns the index of the last one that it has applied.
async fn apply(group: Group, first: u64, last: u64) -> io::Result<u64> {
    const ENTRIES_MAX: u64 = 256;
    let (launcher, last) = (&group.inner.launcher, last.min(first + ENTRIES_MAX - 1));
    let entries = launcher.log.read_hollow(first, last + 1, usize::MAX).await?;
    if entries.first().is_none_or(|entry| entry.log_id.index != first) {
        return Err(io::Error::other(format!("committed entries from {first} on are not in the log")));
    }
    let last = first + entries.len() as u64 - 1;
    let entries = futures::stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
    launcher.machine.apply_entries(entries).await.map(|()| last)
}
