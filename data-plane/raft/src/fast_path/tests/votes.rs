//! Promises, and the votes that a replica on the fast path refuses or leaves to openraft.

use super::harness::*;
use crate::FastPath;
use crate::codec::AppendReply;
use crate::kinds::LeaderId;
use crate::pulse::Candidacy;
use std::time::Duration;
use tokio::time::Instant;

/// Returns the last moment of a lease that begins now.
fn end_of_lease() -> Instant {
    Instant::now() + LEASE - Duration::from_nanos(1)
}

#[tokio::test]
async fn every_accepted_append_gives_a_promise_for_a_whole_lease() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    for request in [increments(2..=3, 1), increments(2..=2, 1), heartbeat(LEADER, id(LEADER, 3), None)] {
        let end = end_of_lease();
        assert!(!follower.is_promised_at(end));
        follower.accept(request).await;
        assert!(follower.is_promised_at(end));
    }
}

#[tokio::test]
async fn a_promise_replaces_the_lease_of_openraft_on_entering() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let pinned = follower.pin_to_openraft().await;
    follower.end_promise();
    let end = end_of_lease();
    follower.accept(increments(2..=2, 2)).await;
    drop(pinned);
    follower.entered().await;
    assert!(follower.is_promised_at(end));
}

#[tokio::test]
async fn a_promise_refuses_votes_under_both_owners_until_it_ends() {
    let (mut stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=2, 2)).await;
    let (stay, request) = (follower.stay().await, vote_request(RIVAL, follower.last()));
    assert!(!stage.grants_pre_vote(&request).await && !stage.grants(&request).await);
    assert_eq!(follower.stay().await, stay);

    assert_eq!(follower.leave().await, Ok(()));
    assert!(!stage.grants_pre_vote(&request).await && !stage.grants(&request).await);
    follower.end_promise();
    assert!(stage.grants(&request).await);
}

#[tokio::test]
async fn hopeless_votes_cause_no_departure() {
    let (mut stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 1)).await;
    follower.end_promise();
    let (stay, earlier) = (follower.stay().await, LeaderId { term: 4, node_id: 3 });
    let hopeless =
        [(RIVAL, id(LEADER, 2)), (RIVAL, id(earlier, 9)), (earlier, id(LEADER, 3)), (LEADER, id(LEADER, 3))];
    for request in hopeless.map(|(candidate, last)| vote_request(candidate, last)) {
        assert!(!stage.grants_pre_vote(&request).await && !stage.grants(&request).await, "{request:?}");
        assert_eq!(follower.stay().await, stay, "{request:?}");
    }
    assert!(stage.grants_pre_vote(&vote_request(RIVAL, id(LEADER, 3))).await);
    assert_eq!((follower.stay().await, follower.voted_for()), (None, LEADER));
}

#[tokio::test]
async fn a_follower_with_a_stuck_apply_still_votes_and_then_refuses_its_former_leader() {
    let (mut stage, follower) = Stage::follower(FastPath::On).await;
    let apply = follower.machine.hang();
    follower.accept(increments(2..=3, 3)).await;
    until("the apply hangs", || apply.is_reached()).await;
    follower.end_promise();
    assert!(stage.grants(&vote_request(RIVAL, follower.last())).await);
    assert_eq!((follower.voted_for(), follower.counter()), (RIVAL, 0));
    assert!(matches!(follower.append(increments(4..=4, 3)).await, Some(AppendReply::HigherVote(_))));
}

#[tokio::test]
async fn a_follower_that_can_give_no_promise_leaves_the_append_to_openraft() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let stay = follower.stay().await;
    follower.end_promise();
    let candidacy = Candidacy { candidate: RIVAL, transferred_by: None };
    assert!(follower.group.inner.pulse.memory().promise.admit(candidacy, Instant::now()));
    follower.accept(increments(2..=2, 2)).await;
    let next_stay = follower.entered().await;
    assert_ne!(next_stay, stay);

    // The candidate can no longer get the vote, so it does not keep the follower from the fast path.
    follower.accept(increments(3..=3, 3)).await;
    assert_eq!(follower.stay().await, next_stay);
}

#[tokio::test]
async fn a_leader_with_a_lease_refuses_votes_without_leaving() {
    let (mut stage, [leader, ..]) = Stage::three().await;
    let (stay, request) = (leader.stay().await, vote_request(RIVAL, leader.last()));
    assert!(!stage.grants_pre_vote(&request).await && !stage.grants(&request).await);
    assert_eq!(leader.stay().await, stay);
    assert!(leader.group.holds_lease());
}
