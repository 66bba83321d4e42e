//! What a read waits for at a replica: the leader lease or a read index (`barrier`), or a bound on staleness (`stale`).
//! A marked read passes a further check afterwards (`marked`).

pub(crate) mod barrier;
pub(crate) mod marked;
pub(crate) mod stale;

use super::Open;
use crate::protocol::wire::raft_error;
use stale::Freshness;
use tokio::time::Instant;
use undb_engine::command::Command;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

/// Sends a read that has met a lock to the leader, where it may wait.
pub(crate) fn require_leader(open: &Open) -> Result<(), v1::Error> {
    if open.group.leads() { Ok(()) } else { Err(raft_error(open.group.not_leader())) }
}

pub(crate) async fn pass(open: &Open, freshness: Freshness, deadline: Instant) -> Result<(), v1::Error> {
    if freshness != Freshness::Now {
        let passed = open.stale.pass(&open.group, freshness).await;
        // A leader that is slow has nobody to name, and goes on as for any read.
        if passed.is_ok() || !open.group.leads() {
            return passed;
        }
    }
    match tokio::time::timeout_at(deadline, open.barrier.pass()).await {
        Ok(passed) => passed.map_err(raft_error),
        Err(_) => Err(wire_error(ErrorCode::DeadlineExceeded, "no quorum confirmed the leader in time")),
    }
}

/// Commits the leader's time, so that what a reader saw expire never shows again.
pub(crate) async fn tick(open: &Open, deadline: Instant) -> Result<(), v1::Error> {
    open.writer.write(Command::tick(), deadline).await.map(|_| ())
}
