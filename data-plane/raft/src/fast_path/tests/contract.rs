//! What the fast path assumes about openraft beyond its documentation. Every update of openraft must pass these tests.
//!
//! The re-election under openraft's leases is tested in `reelection.rs`.

use super::faults::Hang;
use super::harness::*;
use crate::codec::{self, AppendReply};
use crate::host::Raft;
use crate::kinds::{Command, LeaderId, Metrics, SnapshotMeta};
use crate::state_machine::ResumePoint;
use crate::{FastPath, Group};
use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use undb_proto::v1::raft_message::Body;

fn metrics(raft: &Raft) -> Metrics {
    raft.metrics().borrow_watched().clone()
}

/// Stops the instance of a replica that never uses the fast path, and returns the point at which the next one resumes.
async fn shut_down(group: &Group) -> ResumePoint {
    let raft = group.inner.owner.instance().expect("an instance");
    soon("the shutdown", raft.try_shutdown()).await.expect("the instance stops");
    let last = metrics(&raft);
    let snapshot =
        SnapshotMeta { last_log_id: last.snapshot, last_membership: (*last.membership_config).clone() };
    ResumePoint { applied: last.last_applied.expect("an applied entry"), snapshot }
}

async fn resume(group: &Group, point: ResumePoint) -> Raft {
    let raft = soon("the start", group.inner.launcher.resume(point)).await.expect("the instance starts");
    soon("the first answer", raft.with_raft_state(|_| ())).await.expect("the instance runs");
    raft
}

/// Returns the instance of a follower that has just accepted entries 2 and 3, and has applied entry 2.
async fn resumed_follower() -> (Stage, Replica, Raft) {
    let (stage, follower) = Stage::follower(FastPath::Off).await;
    follower.accept(increments(2..=3, 2)).await;
    follower.applied(2).await;
    let point = shut_down(&follower.group).await;
    let raft = resume(&follower.group, point).await;
    (stage, follower, raft)
}

#[tokio::test]
async fn an_instance_that_was_shut_down_writes_nothing_more_and_its_last_metrics_are_final() {
    // The shutdown meets the appends at different stages.
    let rounds = [0, 1, 2, 4, 8].map(async |yields| {
        let (_stage, follower) = Stage::follower(FastPath::Off).await;
        let (log, group) = (&follower.group.inner.log, follower.group.id());
        let raft = follower.group.inner.owner.instance().expect("an instance");
        let replies: Vec<_> = (2..10).map(|index| follower.append(increments(index..=index, 1))).collect();
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
        soon("the shutdown", raft.try_shutdown()).await.expect("the instance stops");
        let (state, last_metrics) = (log.state(group), metrics(&raft));
        assert_eq!(last_metrics.running_state, Err(Fatal::Stopped));

        assert!(raft.vote(vote_request(RIVAL, id(LEADER, 20))).await.is_err());
        assert_eq!(follower.append(increments(2..=12, 12)).await, None);
        for (index, reply) in (2..).zip(replies) {
            assert!(reply.await.is_none() || index <= follower.last().index, "entry {index} is missing");
        }
        linger().await;
        assert_eq!((log.state(group), metrics(&raft)), (state, last_metrics));
    });
    futures::future::join_all(rounds).await;
}

#[tokio::test]
async fn a_resumed_instance_starts_without_the_disk() {
    let (mut stage, follower) = Stage::follower(FastPath::Off).await;
    follower.accept(increments(2..=40, 20)).await;
    follower.applied(20).await;
    follower.machine.registers.flush();
    // A restart empties the log's cache.
    stage.stop(follower).await;
    let follower = stage.start(1, FastPath::Off).await;
    let point = shut_down(&follower.group).await;

    let _disk = Hang::disk(&follower.disk, |_| true);
    let started = metrics(&resume(&follower.group, point).await);
    assert_eq!((started.last_log_index, started.last_applied), (Some(40), Some(id(LEADER, 20))));
    assert_eq!(started.membership_config.membership().voter_ids().collect::<Vec<_>>(), [1, 2, 3]);
}

#[tokio::test]
async fn a_resumed_instance_starts_without_the_apply_lock_and_applies_no_entry_twice() {
    let (_stage, follower) = Stage::follower(FastPath::Off).await;
    let apply = follower.machine.hang();
    follower.accept(increments(2..=3, 3)).await;
    until("the apply hangs", || apply.is_reached()).await;
    let point = shut_down(&follower.group).await;

    let raft = resume(&follower.group, point).await;
    assert_eq!(metrics(&raft).last_applied, Some(id(LEADER, 1)));
    assert!(matches!(raft.append_entries(increments(4..=4, 4)).await, Ok(Ok(_))));
    drop(apply);
    until("the entries are applied", || metrics(&raft).last_applied == Some(id(LEADER, 4))).await;
    assert_eq!(follower.counter(), 3);
}

#[tokio::test]
async fn a_resumed_instance_has_no_lease() {
    let (_stage, follower, raft) = resumed_follower().await;
    let request = vote_request(RIVAL, follower.last());
    assert!(raft.pre_vote(request.clone()).await.expect("a reply").vote_granted);
    assert!(raft.vote(request).await.expect("a reply").vote_granted);
}

#[tokio::test]
async fn a_resumed_instance_refuses_lower_leaders_and_candidates_with_shorter_logs() {
    let (_stage, follower, raft) = resumed_follower().await;
    for lower in [LeaderId { term: 4, node_id: 3 }, LeaderId { node_id: 1, ..LEADER }] {
        let result = raft.append_entries(heartbeat(lower, id(lower, 3), None)).await.expect("a reply");
        let reply = AppendReply::of(result, None);
        assert!(matches!(reply, AppendReply::HigherVote(vote) if *vote.leader_id() == LEADER), "{reply:?}");
    }
    assert!(!raft.vote(vote_request(RIVAL, id(LEADER, 2))).await.expect("a reply").vote_granted);
    assert_eq!((follower.voted_for(), follower.last()), (LEADER, id(LEADER, 3)));
}

#[tokio::test]
async fn a_resumed_instance_accepts_the_next_append_of_its_leader_and_then_has_a_lease_again() {
    let (_stage, follower, raft) = resumed_follower().await;
    let result = raft.append_entries(increments(4..=4, 4)).await.expect("a reply");
    assert_eq!(AppendReply::of(result, Some(id(LEADER, 4))), AppendReply::Success);
    until("the entries are applied", || follower.counter() == 3).await;
    assert!(!raft.vote(vote_request(RIVAL, follower.last())).await.expect("a reply").vote_granted);
}

async fn assert_resumes_as_follower(leader: &Replica) {
    let last = leader.last();
    let point = shut_down(&leader.group).await;
    let raft = resume(&leader.group, point).await;
    assert!(soon("a refusal", raft.client_write(Command(Bytes::new()))).await.is_err());
    let started = metrics(&raft);
    assert!(started.state != ServerState::Leader && started.current_leader.is_none(), "{started:?}");
    assert_eq!((leader.last(), leader.voted_for()), (last, last.leader_id));
}

#[tokio::test]
async fn a_former_leader_does_not_resume_its_term() {
    let (_stage, [leader, ..]) = Stage::group([FastPath::Off; 3]).await;
    assert_resumes_as_follower(&leader).await;
    let (_stage, [only_voter]) = Stage::group([FastPath::Off]).await;
    assert_resumes_as_follower(&only_voter).await;
}

#[tokio::test]
async fn a_resumed_follower_stands_for_election_when_the_leadership_is_transferred_to_it() {
    let (mut stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 2)).await;
    let request = TransferLeaderRequest::new(vote(LEADER), 1, Some(follower.last()));
    let answer = stage.ask(Body::TransferLeader(codec::encode_transfer(&request))).await;
    let Ok(Body::TransferLeaderReply(reply)) = answer else { panic!("{answer:?}") };
    assert_eq!(codec::decode_transfer_reply(reply).expect("a valid reply"), Ok(()));
    until("it stands", || follower.voted_for() == LeaderId { term: LEADER.term + 1, node_id: 1 }).await;
}
