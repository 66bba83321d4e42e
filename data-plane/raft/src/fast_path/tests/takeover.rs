//! The fast path takes over only what openraft has established, and only when the instance has nothing left to do.

use super::harness::*;
use crate::FastPath;
use crate::codec;
use crate::fast_path::enter::enter;
use crate::host::Raft;
use crate::kinds::{Entry, Vote};
use crate::owner::Reason;
use crate::storage::durable;
use crate::transport::Traffic;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::future::poll_fn;
use std::task::Poll;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

#[tokio::test]
async fn a_follower_that_has_left_does_not_return_before_it_hears_its_leader() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    assert_eq!(follower.leave().await, Ok(()));
    linger().await;
    assert_eq!(follower.stay().await, None);
    follower.accept(increments(2..=2, 2)).await;
    follower.entered().await;
}

#[tokio::test]
async fn a_leader_that_has_left_to_vote_never_leads_under_its_old_vote_again() {
    let (_stage, [leader, _second, _third]) = Stage::three().await;
    let last = leader.last();
    let instance =
        soon("an instance", leader.group.inner.owner.demand(Reason::Vote)).await.expect("an instance");
    // An append with its own committed vote would make the instance lead again. With debug assertions, the instance panics
    // instead, and a stopped replica passes the other checks.
    let vote = soon("the instance's vote", instance.with_raft_state(|state| *state.vote_ref())).await;
    assert_eq!(vote, Ok(Vote::new(last.leader_id.term, last.leader_id.node_id)));
    drop(instance);
    linger().await;
    assert_eq!((leader.stay().await, leader.group.leads()), (None, false));
    assert_eq!((leader.last(), leader.voted_for()), (last, last.leader_id));
}

#[tokio::test]
async fn a_follower_does_not_enter_while_it_or_its_leader_is_not_a_member() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    for (index, voters) in [(2, [2, 3, 4]), (3, [1, 3, 4])] {
        let payload = EntryPayload::Membership(members(voters).into());
        let entries = vec![Entry { log_id: id(LEADER, index), payload }];
        follower.accept(AppendEntriesRequest { entries, ..increments(index..=index, index) }).await;
        linger().await;
        assert_eq!(follower.stay().await, None);
    }
    let entries = vec![membership(id(LEADER, 4))];
    follower.accept(AppendEntriesRequest { entries, ..increments(4..=4, 4) }).await;
    follower.entered().await;
}

#[tokio::test]
async fn a_replica_does_not_enter_right_after_a_caller_has_needed_openraft() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    for index in 2..8 {
        let pinned = follower.pin_to_openraft().await;
        follower.accept(increments(index..=index, index)).await;
        // The replica is steady by now, so only the next caller delays it.
        linger().await;
        let demanded_at = Instant::now();
        assert_eq!(follower.leave().await, Ok(()));
        drop(pinned);
        until("the replica begins to enter", || follower.group.is_on_fast_path()).await;
        assert!(demanded_at.elapsed() >= follower.group.inner.timing.election_min / 2);
        follower.entered().await;
    }
}

#[tokio::test]
async fn a_replica_does_not_enter_during_a_routine_call_into_openraft() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let pinned = follower.pin_to_openraft().await;
    follower.accept(increments(2..=2, 2)).await;
    let _call = follower.group.inner.owner.instance().expect("an instance");
    drop(pinned);
    linger().await;
    assert_eq!(follower.stay().await, None);
}

#[tokio::test]
async fn the_clients_of_a_replaced_instance_send_nothing() {
    let (stage, [leader, _second, _third]) = Stage::three().await;
    let pinned = leader.pin_to_openraft().await;
    let mut network = leader.group.inner.launcher.network();
    let client = network.client(2, &stage.cluster.member(2), Traffic::Control);
    let request = heartbeat(leader.voted_for(), leader.last(), None);
    drop(pinned);
    leader.entered().await;
    assert!(soon("a refusal", client.start_append(request)).await.is_err());
}

#[tokio::test]
async fn a_vote_that_is_stored_while_the_instance_stops_restarts_openraft() {
    // This replica has no task that changes its owner, so the test can run that step by step.
    let (_stage, follower) = Stage::follower(FastPath::Off).await;
    let (group, closing) = (&follower.group, CancellationToken::new());
    let instance = group.inner.owner.instance().expect("an instance");
    let mut entering = Box::pin(enter(group, Raft::clone(&instance), &closing));
    drop(instance);
    let stopping = poll_fn(|context| {
        assert!(entering.as_mut().poll(context).is_pending());
        if group.is_on_fast_path() { Poll::Ready(()) } else { Poll::Pending }
    });
    soon("the instance is told to stop", stopping).await;

    let granted = codec::encode_vote(&Vote::new(RIVAL.term, RIVAL.node_id));
    durable(|done| group.inner.log.save_vote(group.id(), granted, done)).await.expect("the vote is stored");
    tokio::select! {
        _ = entering => panic!("the replica has entered or stopped"),
        () = until("openraft runs again", || group.inner.owner.instance().is_some()) => {}
    }
    let reply = follower.append(increments(2..=2, 2)).await;
    assert!(matches!(reply, Some(codec::AppendReply::HigherVote(_))), "{reply:?}");
}
