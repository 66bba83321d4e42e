//! Finds the leader of the shard that has a key, and sends it a step.
//!
//! A route begins as a client's hint, and is stored in locks and commit records, so transactions need no control plane. If the
//! hint fails, the route follows EPOCH_NOT_MATCH, and as a last resort asks cluster control.

use super::Answer;
use super::peers::Peers;
use super::step::TransactionParticipant;
use crate::admission::overload::ConnectionWrites;
use crate::cluster::addresses::Addresses;
use crate::cluster::client::Control;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::protocol::route::Route;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use undb_engine::command::{self, Command, Outcome};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_runtime::Backoff;

/// How long one store may take to answer a Finish or an Ask.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// Cluster control is asked after every this many failed rounds.
const ROUNDS_PER_LOOKUP: u32 = 3;
const LEADERS_MAX: usize = 65_536;

/// The most questions for a key's shard that a store asks cluster control at once.
pub(crate) const LOOKUPS_MAX: usize = 4;

/// What a Prepare takes from the client's commit.
pub(super) struct Origin<'a> {
    pub request_id: Option<v1::RequestId>,
    pub writes: &'a Arc<ConnectionWrites>,
    pub traceparent: &'a str,
    pub deadline: Instant,
}

/// Why no leader has answered a step.
pub(super) struct Undelivered {
    pub error: v1::Error,
    /// The step may have been applied, or may still be.
    pub is_in_doubt: bool,
}

/// Returns true if a command that was answered with this error is in no log.
pub(super) fn is_refusal(error: &v1::Error) -> bool {
    use ErrorCode::{Ambiguous, DeadlineExceeded, Internal, Unavailable, Unspecified};
    !matches!(error.code(), Ambiguous | DeadlineExceeded | Internal | Unavailable | Unspecified)
}

pub(super) fn outcome_of(response: &v1::StepResponse) -> Option<Outcome> {
    command::decode_outcomes(&response.outcome).ok()?.outcomes.pop()
}

/// Sends a transaction's step to its shard's leader, on this store or another.
pub struct StepSender {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub addresses: Arc<Addresses>,
    pub participant: Arc<TransactionParticipant>,
    pub peers: Peers,
    pub detours: undb_runtime::rpc::Detours,
    /// The leaders that were found on another store than a hint named first, by shard. Leaf lock.
    pub leaders: Mutex<HashMap<u64, u64>>,
    pub control: OnceLock<Arc<Control>>,
    pub key_lookups: Semaphore,
}

impl StepSender {
    /// Tries the stores of a route, and the leaders that they name, each at most once.
    pub(super) async fn send_step(
        self: &Arc<Self>,
        route: &Route,
        step: &v1::StepRequest,
        origin: Option<&Origin<'_>>,
    ) -> Result<v1::StepResponse, Undelivered> {
        let v1::ShardAddress { table_id, shard_id, epoch, ref store_ids } = route.address;
        let remembered = self.leaders.lock().get(&shard_id).copied();
        let mut stores: Vec<u64> = store_ids.iter().rev().copied().chain(remembered).collect();
        let error = wire_error(ErrorCode::ShardNotFound, format!("no store is known for shard {shard_id}"));
        let (mut tried, mut failure) = (Vec::new(), Undelivered { error, is_in_doubt: false });
        while let Some(store_id) = stores.pop() {
            if tried.contains(&store_id) {
                continue;
            }
            tried.push(store_id);
            let now = Instant::now();
            let deadline = origin.map_or(now + CALL_TIMEOUT, |origin| origin.deadline);
            let header = v1::Header {
                cluster_id: self.names.cluster_id.clone(),
                table_id,
                shard_id,
                epoch,
                store_id,
                deadline_ms: (deadline.saturating_duration_since(now).as_millis() as u32).max(1),
                request_id: origin.and_then(|origin| origin.request_id),
                traceparent: origin.map_or("", |origin| origin.traceparent).into(),
                ..Default::default()
            };
            let answer = match store_id == self.names.store_id {
                true => {
                    self.participant
                        .serve_step(&header, step.clone(), origin.map(|o| o.writes), deadline)
                        .await
                }
                false => self.call_peer(header, step.clone(), deadline).await,
            };
            let error = match answer {
                Ok(response) => {
                    let leader = Some(store_id).filter(|leader| store_ids.first() != Some(leader));
                    if leader != remembered {
                        self.remember_leader(shard_id, leader);
                    }
                    return Ok(response);
                }
                Err(error) => error,
            };
            if remembered == Some(store_id) && error.code() != ErrorCode::ServerBusy {
                self.remember_leader(shard_id, None);
            }
            stores.extend(Some(error.leader_store_id).filter(|leader| *leader != 0));
            use ErrorCode::{NotLeader, ShardNotFound, StoreMismatch, Unavailable};
            let is_elsewhere =
                matches!(error.code(), NotLeader | ShardNotFound | StoreMismatch | Unavailable);
            // A leader that is cut off from its group answers SERVER_BUSY, and must not hide its successor from a Finish or an Ask.
            let tries_next = is_elsewhere || (origin.is_none() && error.shards.is_empty());
            failure = Undelivered { is_in_doubt: failure.is_in_doubt || !is_refusal(&error), error };
            if !tries_next || (origin.is_some() && Instant::now() >= deadline) {
                break;
            }
        }
        Err(failure)
    }

    fn remember_leader(&self, shard_id: u64, leader: Option<u64>) {
        let mut leaders = self.leaders.lock();
        if leaders.len() >= LEADERS_MAX {
            leaders.clear();
        }
        leaders.remove(&shard_id);
        leaders.extend(leader.map(|store_id| (shard_id, store_id)));
    }

    /// Repeats a Finish or an Ask until the key's present owner has applied it. Returns `None` if the key's table has been
    /// purged, and an error once `is_wanted` returns false.
    pub(super) async fn deliver(
        self: &Arc<Self>,
        mut route: Route,
        command: Command,
        is_wanted: impl Fn() -> bool,
    ) -> Answer<Option<Outcome>> {
        let (step, mut backoff) = (route.step(command), Backoff::new(RETRY_FIRST, RETRY_MAX));
        while is_wanted() {
            match self.send_step(&route, &step, None).await {
                Ok(response) => {
                    if let Some(outcome) = outcome_of(&response) {
                        return Ok(Some(outcome));
                    }
                }
                Err(Undelivered { error, .. }) => {
                    route.follow(&error.shards);
                    if (backoff.attempts() + 1).is_multiple_of(ROUNDS_PER_LOOKUP)
                        && let Some(located) = self.locate(&route).await
                    {
                        if located.is_purged {
                            return Ok(None);
                        }
                        route.follow(located.shard.as_slice());
                    }
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
        Err(wire_error(ErrorCode::NotLeader, "the step is no longer this replica's task"))
    }

    async fn locate(&self, route: &Route) -> Option<v1::LocateKeyResponse> {
        let _lookup = self.key_lookups.try_acquire().ok()?;
        let v1::ShardAddress { table_id, shard_id, .. } = route.address;
        let cluster_id = self.names.cluster_id.clone();
        let request = v1::LocateKeyRequest { cluster_id, table_id, shard_id, key: route.key.clone() };
        self.control.get()?.locate_key(request).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn a_stored_route_is_the_golden_one() {
        let address = v1::ShardAddress { table_id: 5, shard_id: 11, epoch: None, store_ids: vec![2, 1] };
        let (route, golden) =
            (Route { address, key: "key".into() }, b"\x08\x08\x05\x10\x0b\x22\x02\x02\x01key");
        assert_eq!(route.encode(), golden[..]);
        assert_eq!(Route::decode(Bytes::from_static(golden)), Some(route));
    }
}
