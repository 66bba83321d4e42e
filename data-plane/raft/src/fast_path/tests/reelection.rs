//! A leader that needs openraft is elected again, or stays on the fast path if it would lose.

use super::faults::Hang;
use super::harness::*;
use crate::FastPath::{Off, On};
use crate::kinds::{LeaderId, Vote};
use crate::storage::durable;
use crate::{Barrier, RaftError, codec};
use futures::future::join_all;
use undb_vfs::OpKind;

async fn assert_is_reelected(leader: &Replica) {
    let (before, counter) = (leader.voted_for(), leader.counter());
    assert_eq!(leader.leave().await, Ok(()));
    assert_eq!(leader.group.leader_term(), Some(before.term + 1));
    assert_eq!(leader.add().await, Ok(counter + 1));
}

#[tokio::test]
async fn a_leader_is_reelected_under_the_promises_of_its_followers() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    assert_eq!(leader.add().await, Ok(1));
    assert!([second, third].iter().all(|follower| follower.is_promised_at(tokio::time::Instant::now())));
    assert_is_reelected(&leader).await;
}

#[tokio::test]
async fn a_leader_is_reelected_under_the_leases_of_followers_on_openraft() {
    let (_stage, [leader, ..]) = Stage::group([On, Off, Off]).await;
    assert_is_reelected(&leader).await;
}

#[tokio::test]
async fn the_only_voter_is_reelected() {
    let (_stage, [leader]) = Stage::group([On]).await;
    assert_is_reelected(&leader).await;
}

#[tokio::test]
async fn a_leader_ends_its_lease_before_it_stands_and_clients_wait_for_the_election() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    let before = leader.voted_for();
    assert!(leader.group.holds_lease());
    let votes = [second, third].map(|follower| {
        let candidate = leader.clone();
        Hang::disk(&follower.disk, move |kind| kind == OpKind::Sync && candidate.voted_for() > before)
    });
    let leaving = leader.start_leaving();
    until("the leader stands", || leader.voted_for() > before).await;
    assert!(!leader.group.holds_lease());
    assert_eq!(leader.group.tenure(), Some(before.term));

    let (writer, reader) = (leader.clone(), leader.group.clone());
    let write = tokio::spawn(async move { writer.add().await });
    let read = tokio::spawn(async move { soon("a read", reader.barrier(Barrier::Lease)).await });
    linger().await;
    assert!(!write.is_finished() && !read.is_finished());
    drop(votes);
    assert_eq!((outcome(leaving).await, outcome(write).await, outcome(read).await), (Ok(()), Ok(1), Ok(())));
}

#[tokio::test]
async fn proposals_in_flight_get_their_answers_across_a_reelection() {
    let (_stage, [leader, ..]) = Stage::three().await;
    let (before, apply) = (leader.voted_for(), leader.machine.hang());
    // The fast path begins to apply the first proposal, and openraft applies the others.
    let first = leader.start_adding().await;
    until("the apply hangs", || apply.is_reached()).await;
    let proposals = [first, leader.start_adding().await, leader.start_adding().await];
    let leaving = leader.start_leaving();
    until("the leader has won", || leader.last().leader_id > before).await;
    drop(apply);
    assert_eq!(join_all(proposals.map(outcome)).await, [Ok(1), Ok(2), Ok(3)]);
    assert_eq!((outcome(leaving).await, leader.add().await), (Ok(()), Ok(4)));
}

#[tokio::test]
async fn continuous_proposals_are_applied_once_each_while_the_owner_changes() {
    let (_stage, [leader, ..]) = Stage::three().await;
    let changing = async {
        for _ in 0..3 {
            assert_eq!(leader.leave().await, Ok(()));
            leader.entered().await;
        }
    };
    let (mut changing, mut counter) = (std::pin::pin!(changing), 0);
    while futures::poll!(&mut changing).is_pending() {
        counter += 1;
        assert_eq!(leader.add().await, Ok(counter));
    }
}

#[tokio::test]
async fn a_tenure_survives_reelections_but_not_another_leader() {
    let (_stage, [leader, second, _third]) = Stage::three().await;
    let first_term = leader.voted_for().term;
    for _ in 0..2 {
        assert_is_reelected(&leader).await;
        assert_eq!(leader.group.tenure(), Some(first_term));
        leader.entered().await;
    }
    for (from, to, term) in [(&leader, &second, first_term + 3), (&second, &leader, first_term + 4)] {
        catch_up(from, to).await;
        assert_eq!(from.group.transfer_leader(to.group.id().replica.0).await, Ok(()));
        until("the successor leads", || to.group.leads()).await;
        assert_eq!((from.group.tenure(), to.group.tenure()), (None, Some(term)));
        to.entered().await;
    }
    assert_is_reelected(&leader).await;
    assert_eq!(leader.group.tenure(), Some(first_term + 4));
}

#[tokio::test]
async fn a_reelection_needs_a_majority_that_answers() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    stage.stop(third).await;
    assert_is_reelected(&leader).await;
    let (stay, before) = (leader.entered().await, leader.voted_for());
    stage.stop(second).await;
    assert_eq!(leader.leave().await, Err(RaftError::Busy));
    assert_eq!((leader.stay().await, leader.voted_for()), (stay, before));
    assert!(leader.group.holds_lease());
}

#[tokio::test]
async fn a_reelection_needs_a_majority_that_can_sync_and_includes_the_leader() {
    for hanging in [&[1, 2][..], &[0]] {
        let (_stage, replicas) = Stage::three().await;
        let leader = &replicas[0];
        let (stay, before, last) = (leader.stay().await, leader.voted_for(), leader.last());
        let _syncs: Vec<_> = hanging.iter().map(|replica| replicas[*replica].hang_syncs()).collect();
        let group = leader.group.clone();
        let leaving = tokio::spawn(async move { group.leave_fast_path().await });
        until("the leader appends a probe", || leader.last() > last).await;
        linger().await;
        assert!(leader.group.holds_lease());

        // The check gives up after a lease. The followers' election timeouts end then too.
        replicas[1..].iter().for_each(|follower| follower.group.inner.pulse.memory().may_stand = false);
        tokio::time::pause();
        tokio::time::advance(LEASE).await;
        tokio::time::resume();
        assert_eq!(soon("a refusal", outcome(leaving)).await, Err(RaftError::Busy));
        assert_eq!((leader.stay().await, leader.voted_for()), (stay, before));
    }
}

#[tokio::test]
async fn a_membership_change_begins_on_the_fast_path_and_returns_to_it() {
    let (mut stage, [leader, second, _third]) = Stage::three().await;
    let tenure = leader.group.tenure();
    assert_eq!(leader.add().await, Ok(1));
    let fourth = stage.start(4, On).await;
    let voters = members([1, 2, 4]);
    assert_eq!(soon("the change", leader.group.change_members(voters.clone(), members([]))).await, Ok(()));
    for replica in [&second, &fourth, &leader] {
        catch_up(&leader, replica).await;
        replica.entered().await;
        assert_eq!(replica.group.status().voters, voters);
    }
    assert_eq!(leader.group.tenure(), tenure);
    assert_eq!(leader.voted_for(), LeaderId { term: tenure.expect("it leads") + 1, node_id: 1 });

    // The new voter counts for the majority.
    stage.stop(second).await;
    assert_eq!(leader.add().await, Ok(2));
}

#[tokio::test]
async fn a_leader_does_not_stand_again_when_a_follower_has_a_higher_vote() {
    let (mut stage, [leader, second, third]) = Stage::group([On, Off, On]).await;
    let before = leader.voted_for();
    stage.stop(third).await;
    // The follower's instance does not know of this vote, and accepts every append. Only its position tells of the vote.
    let (log, granted) = (&second.group.inner.log, codec::encode_vote(&Vote::new(RIVAL.term, RIVAL.node_id)));
    durable(|done| log.save_vote(second.group.id(), granted, done)).await.expect("the vote is stored");
    assert_eq!(leader.leave().await, Ok(()));
    assert_eq!((leader.group.leads(), leader.voted_for()), (false, before));
}
