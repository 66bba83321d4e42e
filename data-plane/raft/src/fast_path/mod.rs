//! Steady-state replication without openraft. `docs/internals/fast-path.md` has the design and the safety argument.
//!
//! Each replica has one task, which alternates between two owners:
//!
//! ```text
//! openraft ──(`enter.rs`: nothing is left to decide)──► `leader.rs` or `follower.rs`
//!     ▲                                                        │
//!     └──────────(`leave.rs`: a `Reason` for openraft)─────────┘
//! ```
//!
//! `rules.rs` decides what is accepted and committed, and is pure. `local.rs` appends, applies and purges for both roles, and
//! `replication.rs` sends to one follower.
//!
//! ## Invariants
//! - A replica has one owner at a time, and changes its owner only when its log is durable.
//! - The fast path never writes a vote, truncates the log, changes the membership or installs a snapshot.
//! - It leads only under a vote that the instance which it replaced had won, and never again after it has left.

mod enter;
mod follower;
mod leader;
mod leave;
mod local;
mod reelection;
mod replication;
mod rules;
#[cfg(test)]
pub(crate) mod simulation;
#[cfg(test)]
mod tests;

use crate::host::Raft;
use crate::kinds::Kinds;
use crate::owner::Reason;
use crate::{FastPath, Group, RaftError};
use local::LocalReplica;
use openraft::errors::Fatal;
use tokio_util::sync::CancellationToken;

/// Why the fast path ends.
enum Exit {
    Leave(Reason),
    /// The replica was closed, or its log or state machine has failed.
    Stop(Fatal<Kinds>),
}

impl From<Reason> for Exit {
    fn from(reason: Reason) -> Self {
        Self::Leave(reason)
    }
}

/// Answers everybody who still waits when the task ends, also after a panic.
struct Ending {
    group: Group,
    error: RaftError,
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.group.inner.owner.stop(self.error.clone());
        self.group.inner.shared.proposals().clear();
    }
}

/// Runs the replica until it stops or `closing` is cancelled. An instance that takes calls at that time is left running.
pub(crate) async fn run(group: Group, raft: Raft, closing: CancellationToken) {
    let mut ending =
        Ending { group: group.clone(), error: RaftError::Fatal("the group's task panicked".into()) };
    let fatal = alternate(&group, raft, &closing).await;
    ending.error = group.stopped(&fatal);
}

async fn alternate(group: &Group, mut raft: Raft, closing: &CancellationToken) -> Fatal<Kinds> {
    loop {
        // Each phase is boxed, so that an idle replica keeps only the state of its current one.
        let mut local = match Box::pin(enter::enter(group, raft, closing)).await {
            Ok(local) => local,
            Err(fatal) => return fatal,
        };
        let left = match serve(&mut local).await {
            Exit::Leave(reason) => Box::pin(leave::leave(&mut local, reason, closing)).await,
            Exit::Stop(fatal) => Err(fatal),
        };
        raft = match left {
            Ok(raft) => raft,
            Err(fatal) => return local.stop(fatal),
        };
    }
}

async fn serve(local: &mut LocalReplica) -> Exit {
    let Err(exit) = match local.is_leader() {
        true => Box::pin(leader::lead(local)).await,
        false => Box::pin(follower::follow(local)).await,
    };
    exit
}

/// Makes a replica leave the fast path at random times, until it stops.
pub(crate) async fn flap(group: Group) {
    while group.status().running {
        let pause = group.inner.timing.election_max.mul_f64(0.5 + 2.0 * rand::random::<f64>());
        tokio::time::sleep(pause).await;
        if group.is_on_fast_path() {
            let _refused = group.leave_fast_path().await;
        }
    }
}

impl Group {
    /// Returns true while the replica runs without an instance of openraft.
    pub fn is_on_fast_path(&self) -> bool {
        self.inner.view.source().is_fast_path
    }

    /// Hands the replica to openraft, until it has been steady again for a while. A leader is re-elected, or refuses with
    /// `Busy` if it would probably lose.
    pub async fn leave_fast_path(&self) -> Result<(), RaftError> {
        self.inner.owner.demand(Reason::Requested).await.map(drop)
    }

    pub(crate) fn may_use_fast_path(&self) -> bool {
        self.inner.timing.fast_path != FastPath::Off
    }
}
