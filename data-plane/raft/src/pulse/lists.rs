//! Heartbeats of groups in which nothing has changed, sent as one list to each store.
//!
//! An ordinary heartbeat runs openraft's tasks on all replicas, which costs half as much as a write. A shard that is only read
//! needs one every second to renew its lease. A list is built and answered without waking openraft on either side. If a
//! follower does not accept its heartbeat, for whatever reason, the leader sends an ordinary one.

use super::Pulse;
use super::rules::{Ack, Leading};
use crate::Member;
use crate::config::Timing;
use crate::host::Inner;
use crate::kinds::{LeaderId, Metrics};
use crate::transport::{Peers, Traffic};
use bytes::Bytes;
use foldhash::HashMap;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use tokio::time::Instant;
use undb_proto::v1::raft_message::Body;
use undb_proto::v1::{GroupHeartbeat, HeartbeatList};
use undb_types::{GroupId, ReplicaId, ShardId};

/// A list of this length stays small enough never to be refused for lack of memory.
const LIST_LEN_MAX: usize = 1024;

type Listed = (Arc<Pulse>, GroupHeartbeat);

/// The heartbeats that one pass of the pacemaker has collected, by store.
#[derive(Default)]
pub(super) struct Lists(HashMap<u64, (Member, Vec<Listed>)>);

impl Lists {
    /// Adds a leader's heartbeats to the lists. Returns false if the group needs an ordinary heartbeat.
    pub fn try_add(&mut self, host: &Inner, pulse: &Arc<Pulse>, view: &Leading, metrics: &Metrics) -> bool {
        let Some(index) = view.commit.filter(|commit| Some(*commit) == metrics.last_log_index) else {
            return false;
        };
        let may_list = pulse.memory().may_list(view);
        if !may_list || !view.reachable().all(|peer| host.neighbours.accepts_lists(peer.store)) {
            return false;
        }
        for peer in view.reachable() {
            let Some(member) = metrics.membership_config.membership().get_node(&peer.replica) else {
                continue;
            };
            let heartbeat = GroupHeartbeat {
                shard_id: pulse.id.shard.0,
                from_replica: view.id.node_id,
                to_replica: peer.replica,
                term: view.id.term,
                index,
            };
            let (_, list) = self.0.entry(peer.store).or_insert_with(|| (member.clone(), Vec::new()));
            list.push((pulse.clone(), heartbeat));
        }
        true
    }

    /// Empties the lists. Each future sends one list and records its answers.
    pub fn send(&mut self, peers: &Peers, timing: Timing) -> Vec<BoxFuture<'static, ()>> {
        let mut exchanges = Vec::new();
        for (member, list) in std::mem::take(&mut self.0).into_values() {
            let send =
                |part: &[Listed]| exchange(peers.clone(), member.clone(), part.to_vec(), timing).boxed();
            exchanges.extend(list.chunks(LIST_LEN_MAX).map(send));
        }
        exchanges
    }
}

async fn exchange(peers: Peers, member: Member, list: Vec<Listed>, timing: Timing) {
    let body =
        Body::Heartbeats(HeartbeatList { groups: list.iter().map(|(_, heartbeat)| *heartbeat).collect() });
    let header = peers.header(GroupId { shard: ShardId(0), replica: ReplicaId(0) }, 0, member.store);
    // IMPORTANT: before the list leaves. A lease counts from this time.
    let sent = Instant::now();
    let accepted = match peers.link(&member, Traffic::Control).ask(header, body, timing.election_min).await {
        Ok(Body::HeartbeatsReply(accepted)) if accepted.len() == list.len() => accepted,
        _ => Bytes::new(),
    };
    for (position, (pulse, heartbeat)) in list.iter().enumerate() {
        let (replica, leader) = (heartbeat.to_replica, leader_of(heartbeat));
        match accepted.get(position) {
            Some(1) => {
                pulse.memory().acknowledge(Ack { replica, leader, sent, commit: Some(heartbeat.index) })
            }
            _ => pulse.change(|memory| memory.note_list_refused()),
        }
    }
}

fn leader_of(heartbeat: &GroupHeartbeat) -> LeaderId {
    LeaderId { term: heartbeat.term, node_id: heartbeat.from_replica }
}

/// Returns a follower store's answer to a list.
pub(crate) fn answer_list(host: &Inner, list: &HeartbeatList) -> Bytes {
    let now = Instant::now();
    list.groups.iter().map(|heartbeat| u8::from(accept(host, heartbeat, now))).collect()
}

fn accept(host: &Inner, heartbeat: &GroupHeartbeat, now: Instant) -> bool {
    let id = GroupId { shard: ShardId(heartbeat.shard_id), replica: ReplicaId(heartbeat.to_replica) };
    let Some(group) = host.find(id) else { return false };
    let is_unchanged = {
        let source = group.inner.view.source();
        let metrics = source.metrics.borrow_watched();
        let follows =
            metrics.current_term == heartbeat.term && metrics.current_leader == Some(heartbeat.from_replica);
        let has_all = metrics.local_committed.is_some_and(|id| id.index >= heartbeat.index)
            && metrics.cluster_committed.is_some_and(|id| id.index >= heartbeat.index);
        !source.metrics.is_closed() && metrics.running_state.is_ok() && follows && has_all
    };
    if !is_unchanged || !group.inner.doubt.may_follow() {
        return false;
    }
    let mut memory = group.inner.pulse.memory();
    let is_promised = memory.promise.give(leader_of(heartbeat), now);
    if is_promised {
        memory.hear_leader(now);
    }
    is_promised
}
