//! What a leader on the fast path commits, and how its leadership ends.

use super::harness::*;
use crate::codec::AppendReply;
use crate::kinds::LeaderId;
use crate::proposals::Proposed;
use crate::{Barrier, RaftError};
use bytes::Bytes;
use futures::future::join_all;
use openraft::raft::AppendEntriesRequest;

#[tokio::test]
async fn a_leader_counts_itself_only_after_its_sync() {
    let (_stage, [leader, _second, third]) = Stage::three().await;
    let (own_syncs, _third_syncs, before) = (leader.hang_syncs(), third.hang_syncs(), leader.committed());
    let adding = leader.start_adding().await;
    leader.matched_by(2).await;
    assert_eq!(leader.committed(), before);
    drop(own_syncs);
    assert_eq!(outcome(adding).await, Ok(1));
}

#[tokio::test]
async fn a_leader_commits_nothing_that_only_it_has_synced() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    let (second_syncs, _third_syncs, before) = (second.hang_syncs(), third.hang_syncs(), leader.committed());
    let adding = leader.start_adding().await;
    let (log, group) = (&leader.group.inner.log, leader.group.id());
    until("the leader has synced", || log.durable_index(group) == Some(leader.last().index)).await;
    // The followers answer these heartbeats, which must not count as acknowledgements of the entry.
    assert_eq!(soon("a read", leader.group.barrier(Barrier::ReadIndex)).await, Ok(()));
    assert_eq!((leader.committed(), second.counter()), (before, 0));
    drop(second_syncs);
    assert_eq!(outcome(adding).await, Ok(1));
}

#[tokio::test]
async fn two_followers_commit_without_the_sync_of_their_leader() {
    let (_stage, [leader, ..]) = Stage::three().await;
    let _syncs = leader.hang_syncs();
    assert_eq!(leader.add().await, Ok(1));
}

async fn write_and_read(leader: &Replica) {
    for _ in 0..10 {
        let before = leader.counter();
        let answers: Result<Vec<u64>, _> =
            join_all((0..20).map(|_| leader.add())).await.into_iter().collect();
        let mut answers = answers.expect("every proposal is applied");
        answers.sort_unstable();
        assert!(answers.into_iter().eq(before + 1..=before + 20));
        for barrier in [Barrier::Lease, Barrier::ReadIndex] {
            assert_eq!(soon("a read", leader.group.barrier(barrier)).await, Ok(()));
        }
    }
}

#[tokio::test]
async fn a_steady_load_never_leaves_the_fast_path_also_with_a_store_down() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    let stays = [leader.stay().await, second.stay().await, third.stay().await];
    write_and_read(&leader).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.counter(), third.stay().await), (200, stays[2]));

    stage.stop(third).await;
    until("the store is known to be down", || leader.group.inner.pulse.pairs.is_silent(3)).await;
    write_and_read(&leader).await;
    catch_up(&leader, &second).await;
    assert_eq!((second.counter(), leader.stay().await, second.stay().await), (400, stays[0], stays[1]));
}

#[tokio::test]
async fn a_leader_that_meets_a_higher_vote_ends_its_lease_at_once_and_leaves_after_its_sync() {
    let (_stage, [leader, ..]) = Stage::three().await;
    let syncs = leader.hang_syncs();
    assert_eq!(leader.add().await, Ok(1));
    assert!(leader.group.holds_lease());
    let reply = leader.append(heartbeat(RIVAL, leader.last(), None));
    until("the lease ends", || !leader.group.holds_lease()).await;
    linger().await;
    assert!(!leader.group.leads() && leader.group.inner.owner.instance().is_none());
    drop(syncs);
    assert_eq!((reply.await, leader.voted_for()), (Some(AppendReply::Success), RIVAL));
}

#[tokio::test]
async fn a_leader_steps_down_when_a_follower_replies_with_a_higher_vote() {
    let (_stage, [leader, second, _third]) = Stage::three().await;
    let own = leader.voted_for();
    second.accept(heartbeat(RIVAL, second.last(), None)).await;
    leader.group.heartbeat().await.expect("the leader runs");
    until("the leader has left", || !leader.group.is_on_fast_path()).await;
    assert!(!leader.group.holds_lease() && !leader.group.leads());
    assert!(matches!(leader.add().await, Err(RaftError::NotLeader { .. })));
    assert_eq!(leader.voted_for(), own, "a deposed leader must not stand again");
}

#[tokio::test]
async fn a_deposed_leader_answers_the_proposals_that_its_successor_commits_and_no_others() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    stage.stop(second).await;
    stage.stop(third).await;
    let (kept, kept_id) = (leader.start_adding().await, leader.last());
    let replaced = [leader.start_adding().await, leader.start_adding().await];

    let next = id(RIVAL, kept_id.index + 1);
    let entries = vec![increment(next)];
    leader.accept(AppendEntriesRequest { entries, ..heartbeat(RIVAL, kept_id, Some(next)) }).await;
    assert_eq!(outcome(kept).await, Ok(1));
    assert_eq!(join_all(replaced.map(outcome)).await, [Err(RaftError::Ambiguous), Err(RaftError::Ambiguous)]);
}

#[tokio::test]
async fn a_leader_transfers_without_a_reelection_and_serves_nothing_meanwhile() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    assert_eq!(leader.add().await, Ok(1));
    leader.matched_by(2).await;
    let (term, last) = (leader.voted_for().term, leader.last());

    // The successor cannot store its vote, so the transfer stays in progress.
    let syncs = second.hang_syncs();
    let group = leader.group.clone();
    let transfer = tokio::spawn(async move { group.transfer_leader(2).await });
    until("the successor is asked", || !second.group.is_on_fast_path()).await;
    assert!(!leader.group.holds_lease());
    let redirect = RaftError::NotLeader { leader: Some((2, 2)), term };
    assert_eq!(leader.leave().await, Err(redirect.clone()));
    let (proposer, answer) = crate::proposals::Proposer::channel();
    leader.group.inner.owner.propose(Bytes::new(), proposer);
    let answer = soon("a refusal", answer).await;
    assert!(matches!(answer, Ok(Proposed::Refused(error)) if error == redirect));
    assert_eq!(leader.last(), last);

    drop(syncs);
    assert_eq!(outcome(transfer).await, Ok(()));
    assert_eq!(second.voted_for(), LeaderId { term: term + 1, node_id: 2 });
    until("the successor leads", || second.group.leads()).await;
    assert_eq!(second.add().await, Ok(2));
    for replica in [&leader, &third, &second] {
        catch_up(&second, replica).await;
        replica.entered().await;
    }
}

#[tokio::test]
async fn closing_a_leader_answers_its_waiting_proposals_and_ends_its_lease() {
    let (stage, [leader, second, third]) = Stage::three().await;
    let _syncs = [second.hang_syncs(), third.hang_syncs()];
    let adding = leader.start_adding().await;
    assert_eq!(soon("closing", stage.cluster.stores[&1].host.close(leader.group.id())).await, Ok(()));
    assert_eq!(outcome(adding).await, Err(RaftError::Ambiguous));
    assert_eq!((leader.group.holds_lease(), leader.add().await), (false, Err(RaftError::Closed)));
}
