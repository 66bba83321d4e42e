//! Detects that this host has lost log entries or votes that it acknowledged, as it does when its disk is an older copy.
//!
//! Every batch of messages carries the sender's [`LogMark`], and the latest mark that the sender has seen of the receiver.
//! Cluster control keeps such marks too. A mark that is not in the log's history proves the loss. The host is then repaired:
//!
//! 1. It stops exchanging Raft messages.
//! 2. It records durably that its replicas have forgotten entries.
//! 3. Its owner opens those replicas again. They neither vote nor campaign until a leader has refilled them (`doubt.rs`).
//! 4. It starts a new history, so that the same mark is not reported twice, and resumes.
//!
//! A crash at any step is safe, because the mark remains a proof until step 4.
//!
//! ## Invariants
//! - A batch is checked before any of its messages is handled, so a host acknowledges nothing to a peer that knows better.
//! - A reply carries a mark that covers everything that it acknowledges.
//! - A host tells a peer its mark only after it has checked the peer's record. The new mark would otherwise replace the proof.
//!
//! Peers keep marks in memory only. A loss goes unnoticed if every peer that knew has restarted, and cluster control has not
//! recorded a newer mark. `Doubt::has_diverged` reports the worst outcome of that.

use crate::Host;
use crate::storage::blocking;
use foldhash::HashMap;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tonic::Status;
use undb_log::{LogHistory, LogMark};
use undb_proto::v1::{self, RaftBatch};
use undb_runtime::{Concern, Concerns};
use undb_types::GroupId;

/// The pause after a failed write, which usually means that the disk is full.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const REOPENED_AT_ONCE: usize = 16;
/// A refill can end before the health verdict has seen it.
const WARNING_SHOWN: Duration = Duration::from_secs(3600);
const OLDER_DISK: &str =
    "its disk lacked writes that it had acknowledged; see docs/operate/runbooks/restored-volume.md";

/// The process that has opened a host's replicas.
pub trait ReplicaOwner: Sync {
    /// Lists all replicas, including those that have not written to the log yet.
    fn replicas(&self) -> Vec<GroupId>;

    /// Closes a replica if it is open, and opens it again.
    fn reopen(&self, replica: GroupId) -> impl Future<Output = ()> + Send;
}

/// The proof of a loss.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    /// Another process has seen this mark, and the log does not contain it.
    Disk(LogMark),
    /// The leader has an acknowledgement for entries that this replica lacks.
    Replica(GroupId),
}

/// The marks that a host exchanges with its peers.
#[derive(Default)]
pub(crate) struct RollbackGuard {
    history: OnceLock<Arc<LogHistory>>,
    /// A leaf lock.
    state: Mutex<State>,
    found_loss: Notify,
}

#[derive(Default)]
struct State {
    /// The peers whose record of this host has been checked, with the latest mark of their own logs.
    peers: HashMap<u64, Option<v1::LogMark>>,
    unrepaired: Option<Loss>,
}

impl RollbackGuard {
    /// Returns the marks for a batch to this peer.
    pub fn marks_for(&self, peer: u64) -> Option<v1::LogMarks> {
        let receiver = *self.state.lock().peers.get(&peer)?;
        Some(v1::LogMarks { sender: self.own_mark(), receiver })
    }

    /// Checks a batch from a peer, and remembers its mark. After an error, the batch must be dropped and its stream closed.
    pub fn check_batch(&self, batch: &RaftBatch) -> Result<(), Status> {
        let v1::LogMarks { sender, receiver } = batch.marks.unwrap_or_default();
        if !self.check_mark(receiver) {
            return Err(Status::unavailable(
                "this process is recovering from the loss of acknowledged writes",
            ));
        }
        if let Some(news) = &batch.news {
            let mut state = self.state.lock();
            let known = state.peers.entry(news.store).or_default();
            *known = known.iter().copied().chain(sender).max_by_key(|mark| (mark.run, mark.frame));
        }
        Ok(())
    }

    /// Suspends the host until its owner has repaired it. A second loss is found again afterwards.
    pub fn report(&self, loss: Loss) {
        if self.history.get().is_some() {
            self.state.lock().unrepaired.get_or_insert(loss);
            self.found_loss.notify_one();
        }
    }

    /// Returns false while a loss is unrepaired, whether this mark or an earlier one has revealed it.
    fn check_mark(&self, mark: Option<v1::LogMark>) -> bool {
        let mark = mark.map(from_wire).zip(self.history.get());
        if let Some((mark, _)) = mark.filter(|(mark, history)| !history.contains(*mark)) {
            self.report(Loss::Disk(mark));
        }
        self.state.lock().unrepaired.is_none()
    }

    fn own_mark(&self) -> Option<v1::LogMark> {
        let LogMark { run, run_id, frame } = self.history.get()?.mark()?;
        Some(v1::LogMark { run, run_id, frame })
    }
}

fn from_wire(v1::LogMark { run, run_id, frame }: v1::LogMark) -> LogMark {
    LogMark { run, run_id, frame }
}

/// Returns true if a log is older than a mark that another process has seen.
pub fn is_rolled_back(history: &LogHistory, seen: Option<v1::LogMark>) -> bool {
    seen.is_some_and(|mark| !history.contains(from_wire(mark)))
}

impl Host {
    /// Starts to check marks. Call it before the host serves, and then run [`Host::repair_losses`].
    pub fn guard_against_rollback(&self, history: LogHistory) {
        self.guard().history.get_or_init(|| Arc::new(history));
    }

    /// Checks a mark that cluster control has seen. Returns false if the host must be repaired first.
    pub fn check_log_mark(&self, seen: Option<v1::LogMark>) -> bool {
        self.guard().check_mark(seen)
    }

    /// Returns how far the log is durable. Tell it only to a process whose record has passed [`Host::check_log_mark`].
    pub fn log_mark(&self) -> Option<v1::LogMark> {
        self.guard().own_mark()
    }

    /// Repairs the host whenever a loss is found. It never returns.
    pub async fn repair_losses(&self, owner: &impl ReplicaOwner) {
        loop {
            match self.repair_known_loss(owner).await {
                Ok(()) => self.guard().found_loss.notified().await,
                Err(error) => {
                    tracing::warn!(%error, "failed to write the history of the log; retrying");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Repairs the loss that has been found, if there is one, and saves the log's history.
    pub async fn repair_known_loss(&self, owner: &impl ReplicaOwner) -> io::Result<()> {
        let (guard, log) = (self.guard(), self.inner.options.log.clone());
        let Some(history) = guard.history.get().cloned() else { return Ok(()) };
        let Some(loss) = guard.state.lock().unrepaired else {
            return blocking(move || Ok(history.save()?)).await;
        };
        let replicas: BTreeSet<GroupId> = match loss {
            // A batch that was checked during the last repair can report the same mark again.
            Loss::Disk(mark) if history.contains(mark) => BTreeSet::new(),
            Loss::Disk(_) => owner.replicas().into_iter().chain(log.groups()).collect(),
            Loss::Replica(replica) if log.has_forgotten(replica) => BTreeSet::new(),
            Loss::Replica(replica) => BTreeSet::from([replica]),
        };
        if !replicas.is_empty() {
            tracing::warn!(
                ?loss,
                replicas = replicas.len(),
                "the disk lacks writes that this process has acknowledged; its replicas do not vote until their \
                 leaders have refilled them"
            );
            Concerns::of_process().note(Concern::warning("older disk", OLDER_DISK), WARNING_SHOWN);
        }
        let forgotten = replicas.clone();
        let recorded = blocking(move || Ok(log.mark_forgotten(&forgotten)?)).await;
        // IMPORTANT: also if the write has failed. A shard with one replica would otherwise go on serving outdated records.
        let running =
            replicas.into_iter().filter(|id| self.inner.find(*id).is_none_or(|open| !open.has_forgotten()));
        stream::iter(Vec::from_iter(running))
            .for_each_concurrent(REOPENED_AT_ONCE, |id| owner.reopen(id))
            .await;
        recorded?;
        blocking(move || match loss {
            Loss::Disk(mark) if !history.contains(mark) => Ok(history.restart_after(mark)?),
            Loss::Disk(_) | Loss::Replica(_) => Ok(history.save()?),
        })
        .await?;
        guard.state.lock().unrepaired = None;
        Ok(())
    }

    fn guard(&self) -> &RollbackGuard {
        self.inner.peers.rollback_guard()
    }
}
