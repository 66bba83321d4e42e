//! What a follower on the fast path appends, acknowledges and commits.

use super::harness::*;
use crate::codec::AppendReply;
use crate::kinds::LeaderId;
use crate::{FastPath, RaftError};
use futures::FutureExt;
use openraft::raft::AppendEntriesRequest;

#[tokio::test]
async fn a_follower_acknowledges_neither_an_append_nor_its_duplicate_before_the_sync() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let syncs = follower.hang_syncs();
    let requests = [increments(2..=3, 1), increments(2..=2, 1), heartbeat(LEADER, id(LEADER, 3), None)];
    let mut replies = requests.map(|request| follower.append(request));
    // A heartbeat that names only synced entries does not wait.
    follower.accept(heartbeat(LEADER, id(LEADER, 1), None)).await;
    assert_eq!(replies.each_mut().map(|reply| reply.now_or_never()), [None; 3]);
    drop(syncs);
    assert_eq!(futures::future::join_all(replies).await, [Some(AppendReply::Success); 3]);
}

#[tokio::test]
async fn a_follower_leaves_only_when_its_log_is_durable() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let syncs = follower.hang_syncs();
    let mut unsynced = follower.append(increments(2..=3, 1));
    let leaving = follower.start_leaving();
    linger().await;
    assert!(!leaving.is_finished() && follower.group.inner.owner.instance().is_none());
    assert_eq!((&mut unsynced).now_or_never(), None);

    // These appends wait for openraft, and reach it in their order.
    let held = [4, 5, 6].map(|index| follower.append(increments(index..=index, 1)));
    drop(syncs);
    assert_eq!(outcome(leaving).await, Ok(()));
    assert_eq!(unsynced.await, Some(AppendReply::Success));
    assert_eq!(futures::future::join_all(held).await, [Some(AppendReply::Success); 3]);
}

#[tokio::test]
async fn a_duplicate_does_not_replace_the_suffix_of_the_log() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let stay = follower.stay().await;
    follower.accept(increments(2..=6, 1)).await;
    let log = follower.log();
    follower.accept(increments(3..=4, 1)).await;
    assert_eq!(follower.log(), log);
    follower.accept(increments(5..=7, 7)).await;
    follower.applied(7).await;
    assert_eq!((follower.counter(), follower.stay().await), (6, stay));
}

#[tokio::test]
async fn a_follower_refuses_a_gap_a_lower_vote_and_a_proposal_without_leaving() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let stay = follower.stay().await;
    assert_eq!(follower.append(increments(3..=3, 1)).await, Some(AppendReply::Conflict));
    for lower in [LeaderId { term: 4, node_id: 3 }, LeaderId { node_id: 1, ..LEADER }] {
        let request = AppendEntriesRequest { vote: vote(lower), ..increments(2..=2, 1) };
        assert_eq!(follower.append(request).await, Some(AppendReply::HigherVote(vote(LEADER))));
    }
    assert_eq!(follower.add().await, Err(RaftError::NotLeader { leader: Some((2, 2)), term: LEADER.term }));
    assert_eq!((follower.last(), follower.stay().await), (id(LEADER, 1), stay));
}

#[tokio::test]
async fn a_follower_commits_up_to_the_lesser_of_the_leaders_commit_and_its_last_entry() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    for (request, committed) in
        [(increments(2..=4, 2), 2), (increments(5..=5, 9), 5), (increments(2..=2, 1), 5)]
    {
        follower.accept(request).await;
        follower.applied(committed).await;
        assert_eq!((follower.committed(), follower.counter()), (Some(committed), committed - 1));
        let saved = follower.group.inner.log.state(follower.group.id()).committed;
        assert_eq!(saved.map(|id| id.index), Some(committed));
    }
}

#[tokio::test]
async fn a_follower_leaves_a_new_leader_and_a_membership_to_openraft() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let stay = follower.stay().await;
    follower
        .accept(AppendEntriesRequest { entries: vec![membership(id(LEADER, 2))], ..increments(2..=2, 2) })
        .await;
    assert_ne!(follower.entered().await, stay);

    follower.accept(increments(3..=4, 2)).await;
    let entries = vec![increment(id(RIVAL, 3))];
    follower.accept(AppendEntriesRequest { entries, ..heartbeat(RIVAL, id(LEADER, 2), None) }).await;
    assert_eq!((follower.voted_for(), follower.last()), (RIVAL, id(RIVAL, 3)));
}

#[tokio::test]
async fn a_follower_does_not_acknowledge_an_index_at_which_it_has_another_entry() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 1)).await;
    let other = id(LeaderId { term: 4, node_id: 3 }, 3);
    assert_eq!(follower.append(heartbeat(LEADER, other, None)).await, Some(AppendReply::Conflict));
}
