//! Pinned snapshots at a store (docs/internals/snapshots.md). Marked reads need only `replica/read/marked.rs`.
//!
//! ```text
//! coordinator.rs  opens a snapshot in the rounds Ready, Hold and Release, and asks the stores of its shards
//! sessions.rs     the coordinator's list of open snapshots, and their renewal
//! participant.rs  one store's part in those rounds
//! recent.rs       the list of changed keys, with which a client validates its cache
//! views.rs        the views that a store keeps, their limits and their end
//! ```
//! ## Invariants
//! - No store is sent Release before all have answered Hold. The snapshot's moment lies between those two rounds.
//! - A view is kept only if its shard applied nothing from Hold to Release, and its leadership outlasted Release. So timeouts affect
//!   only progress.
//! - The home of every lock in a view is held with it, so its commit records say whether that lock had committed.

pub(crate) mod coordinator;
pub(crate) mod participant;
mod recent;
pub(crate) mod sessions;
pub(crate) mod views;

use crate::protocol::Answer;
use crate::replica::read::require_leader;
use crate::replica::router::ReplicaRouter;
use participant::SnapshotParticipant;
use sessions::SnapshotSessions;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_guard::Caller;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

/// A snapshot ends this long after its last renewal.
const LEASE: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Serves the requests that open and keep snapshots.
pub struct SnapshotService {
    pub router: Arc<ReplicaRouter>,
    pub participant: Arc<SnapshotParticipant>,
    pub sessions: Arc<SnapshotSessions>,
}

impl SnapshotService {
    /// Serves a request whose rights have been checked.
    pub async fn serve(
        &self,
        header: &v1::Header,
        caller: &Caller,
        action: Option<Action>,
        deadline: Instant,
    ) -> Answer<v1::SnapshotResponse> {
        let unknown =
            || wire_error(ErrorCode::NotSupported, "this store does not support that use of a snapshot");
        let action = action.ok_or_else(unknown)?;
        // A request that another store passes on names no shard.
        if header.shard_id != 0 && !matches!(action, Action::Mark(_)) {
            require_leader(&*self.router.replica_for(header, caller, |_| true)?.serving()?)?;
        }
        match action {
            Action::Mark(_) => Ok(v1::SnapshotResponse::default()),
            Action::RecentChanges(asked) => {
                recent::list_changes(&self.router, header, caller, asked, deadline).await
            }
            Action::Step(step) => self.participant.serve_step(step, deadline).await,
            Action::Open(opening) => self.sessions.open(opening, deadline).await,
            Action::Close(id) => self.sessions.close(id, deadline).await,
            Action::Renew(id) => {
                let described = self.sessions.renew(id, deadline).await?;
                // The snapshot may have tables that this user must not know of.
                Ok(if caller.pass.is_some() { v1::SnapshotResponse::default() } else { described })
            }
        }
    }

    /// Ends the snapshots that have passed a limit, and all of them when the store stops.
    pub async fn sweep(self: Arc<Self>) {
        let closing = &self.router.lifecycle.closing;
        while closing.run_until_cancelled(tokio::time::sleep(SWEEP_INTERVAL)).await.is_some() {
            self.sessions.sweep();
            self.participant.views.sweep();
        }
        self.sessions.clear();
        self.participant.views.clear();
    }
}
