//! The commands that cluster control sends to a shard's leader.

use crate::cluster::addresses::Addresses;
use crate::cluster::authority::AuthorityCheck;
use crate::common::config::Config;
use crate::common::names::Names;
use crate::common::rules::SafetyRules;
use crate::protocol::Answer;
use crate::protocol::wire::{intercepted, raft_error, reshaping};
use crate::replica::apply::options::{Options, with_tracking};
use crate::replica::registry::ReplicaRegistry;
use crate::service::bulk::upkeep::StagingCleaner;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::command::Outcome;
use undb_engine::command::TransactionCommand;
use undb_engine::shard::TrackingOrder;
use undb_log::Log;
use undb_proto::v1::{self, ErrorCode, Rule};
use undb_proto::wire_error;
use undb_raft::{GroupStatus, Host, Member};

/// A replica that lags more than this does not count as caught up.
const CAUGHT_UP_LAG_MAX: u64 = 1000;
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// Changes the members, the leader and the options of a shard that this store leads.
pub struct ShardAdmin {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub log: Log,
    pub host: Host,
    pub addresses: Arc<Addresses>,
    pub rules: Arc<SafetyRules>,
    pub replicas: Arc<ReplicaRegistry>,
    pub cleaner: Arc<StagingCleaner>,
    pub authority: Arc<AuthorityCheck>,
}

impl ShardAdmin {
    pub async fn change_members(self: &Arc<Self>, request: v1::ChangeMembersRequest) -> Answer {
        self.authority.authorize(request.authority.clone()).await?;
        let (replica, open) = self.replicas.leading(request.shard_id)?;
        let status = open.group.status();
        let of = |role: v1::Role| -> BTreeMap<u64, Member> {
            let replicas = request.replicas.iter().filter(|r| r.role() == role);
            replicas.map(|r| (r.replica_id, self.addresses.member(&self.names, r.store_id))).collect()
        };
        let (voters, learners) = (of(v1::Role::Voter), of(v1::Role::Learner));
        if voters.len() + learners.len() != request.replicas.len() || voters.is_empty() {
            return Err(wire_error(
                ErrorCode::InvalidArgument,
                "list at least one voter, and each voter and learner only once",
            ));
        }
        if is_reached(&status, &voters, &learners) {
            return Ok(());
        }
        let conf = open.machine.conf();
        // While a change is half done its epoch has moved; finishing it is always right.
        if !status.joint && request.expected.is_some_and(|e| e.conf != conf) {
            let shard = replica.shard();
            let error =
                wire_error(ErrorCode::EpochNotMatch, format!("the members have changed: conf is {conf}"));
            return Err(v1::Error { shards: vec![shard], ..error });
        }
        self.rules.by_rule(refuse_without_quorum(&status, &voters, self.heartbeat_max()))?;
        let is_new = |id: &u64| !status.voters.contains_key(id) && !status.learners.contains_key(id);
        let _no_load = if voters.keys().chain(learners.keys()).any(is_new) {
            let joining = open.joining.lock().await;
            self.cleaner.purge_loads(&open).await?;
            self.shorten_log_for_copy(&open).await;
            // A flush can take seconds. This order must not undo a change that was made meanwhile.
            let is_outdated = request.expected.is_some() && open.machine.conf() != conf;
            if is_outdated && !is_reached(&open.group.status(), &voters, &learners) {
                let error = wire_error(ErrorCode::EpochNotMatch, "the members have changed meanwhile");
                return Err(v1::Error { shards: vec![replica.shard()], ..error });
            }
            Some(joining)
        } else {
            None
        };
        open.group.change_members(voters, learners).await.map_err(raft_error)
    }

    /// An acknowledgement that is older does not count.
    fn heartbeat_max(&self) -> Duration {
        Duration::from_millis(self.config.raft.election_max_ms.max(3 * self.config.raft.heartbeat_ms))
    }

    pub async fn transfer_leader(self: &Arc<Self>, request: v1::TransferLeaderRequest) -> Answer {
        self.authority.authorize(request.authority.clone()).await?;
        let (_, open) = self.replicas.leading(request.shard_id)?;
        let status = open.group.status();
        let to = request.to_replica_id;
        if !is_fresh(&status, to, self.heartbeat_max())
            || status.lag(to).is_none_or(|lag| lag > CAUGHT_UP_LAG_MAX)
        {
            let message = format!("replica {} is not caught up", request.to_replica_id);
            self.rules.by_rule(Err(intercepted(Rule::LaggingLeader, ErrorCode::Conflict, message)))?;
        }
        open.group.transfer_leader(request.to_replica_id).await.map_err(raft_error)
    }

    /// Returns when the leader has applied them.
    pub async fn set_options(&self, request: v1::SetOptionsRequest) -> Result<(), v1::Error> {
        let (_, open) = self.replicas.leading(request.shard_id)?;
        let options = Options {
            revision: request.revision,
            ttl_ms: request.ttl_ms,
            restore_fence: request.restore_fence,
            has_key_fence: request.has_key_fence,
        };
        if open.machine.options.lock().revision >= options.revision {
            return Ok(());
        }
        // IMPORTANT: before the options, whose revision tells cluster control that the table may be used.
        if request.version_floor > 0 && open.machine.shard().attempt_clock() <= request.version_floor {
            let raise = TransactionCommand::RaiseClock { above: request.version_floor };
            if open.writer.write(raise.into(), Instant::now() + RAISE_TIMEOUT).await? != Outcome::Done {
                return Err(reshaping());
            }
        }
        let tracking = TrackingOrder {
            retention_ms: request.change_retention_ms,
            now_ms: self.host.now_ms(),
            revision: request.revision,
            link: request.link.unwrap_or_default().into(),
        };
        open.group.propose(with_tracking(options.entry(), tracking)).await.map(drop).map_err(raft_error)
    }
}

fn is_reached(
    status: &GroupStatus,
    voters: &BTreeMap<u64, Member>,
    learners: &BTreeMap<u64, Member>,
) -> bool {
    let same = |now: &BTreeMap<u64, Member>, wanted: &BTreeMap<u64, Member>| now.keys().eq(wanted.keys());
    !status.joint
        && status.config_committed
        && same(&status.voters, voters)
        && same(&status.learners, learners)
}

/// True when a replica answered its leader a moment ago.
fn is_fresh(status: &GroupStatus, replica: u64, ack_max: Duration) -> bool {
    let answered =
        |p: &undb_raft::PeerStatus| p.replica == replica && p.ack_age.is_some_and(|age| age <= ack_max);
    replica == status.replica || status.peers.iter().any(answered)
}

/// Refuses a change after which fewer than a quorum would be known to be caught up. Replicas that are
/// new are counted: the change itself waits until they are.
fn refuse_without_quorum(status: &GroupStatus, voters: &BTreeMap<u64, Member>, ack_max: Duration) -> Answer {
    let known = |id: &u64| status.voters.contains_key(id) || status.learners.contains_key(id);
    let fresh = |id: &u64| is_fresh(status, *id, ack_max);
    let healthy =
        |id: &u64| !known(id) || (fresh(id) && status.lag(*id).is_some_and(|lag| lag <= CAUGHT_UP_LAG_MAX));
    let count = voters.keys().filter(|id| healthy(id)).count();
    let quorum = voters.len() / 2 + 1;
    if count >= quorum {
        return Ok(());
    }
    let message =
        format!("only {count} of {} wanted voters are caught up; {quorum} are needed", voters.len());
    Err(intercepted(Rule::NoQuorum, ErrorCode::Conflict, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_raft::PeerStatus;

    fn members(ids: &[u64]) -> BTreeMap<u64, Member> {
        ids.iter().map(|id| (*id, Member { store: *id, address: String::new() })).collect()
    }

    fn leader(voters: &[u64], peers: &[(u64, Option<u64>, Option<u64>)]) -> GroupStatus {
        GroupStatus {
            replica: 1,
            term: 1,
            leader: Some(1),
            is_leader: true,
            last_index: Some(5000),
            committed: None,
            cluster_committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            voters: members(voters),
            learners: BTreeMap::new(),
            configs: vec![voters.iter().copied().collect()],
            joint: false,
            config_committed: true,
            quorum_age: None,
            is_asleep: false,
            peers: peers
                .iter()
                .map(|(replica, matched, age)| PeerStatus {
                    replica: *replica,
                    matched: *matched,
                    ack_age: age.map(Duration::from_millis),
                    store: *replica,
                    is_asleep: false,
                    is_stalled: false,
                })
                .collect(),
            fatal: None,
            running: true,
        }
    }

    const ACK_MAX: Duration = Duration::from_millis(1000);

    #[test]
    fn removing_a_healthy_voter_while_another_is_dead_is_refused() {
        let status = leader(&[1, 2, 3], &[(2, Some(5000), Some(10)), (3, Some(100), None)]);
        let error = refuse_without_quorum(&status, &members(&[1, 3]), ACK_MAX).expect_err("refused");
        assert_eq!((error.code(), error.rule()), (ErrorCode::Conflict, Rule::NoQuorum));
        assert!(refuse_without_quorum(&status, &members(&[1, 2]), ACK_MAX).is_ok());
    }

    #[test]
    fn a_voter_that_lags_or_is_silent_does_not_count() {
        let lagging = leader(&[1, 2], &[(2, Some(10), Some(10))]);
        assert!(refuse_without_quorum(&lagging, &members(&[1, 2]), ACK_MAX).is_err());
        let silent = leader(&[1, 2], &[(2, Some(5000), Some(5000))]);
        assert!(refuse_without_quorum(&silent, &members(&[1, 2]), ACK_MAX).is_err());
    }

    #[test]
    fn replacing_a_dead_voter_by_a_new_one_is_allowed() {
        let status = leader(&[1, 2, 3], &[(2, Some(5000), Some(10)), (3, None, None)]);
        assert!(refuse_without_quorum(&status, &members(&[1, 2, 4]), ACK_MAX).is_ok());
    }
}
