//! What a replica on the fast path does while the other stores vouch for its sleeping group, and when they stop.

use super::harness::*;
use crate::RaftError;
use std::time::Duration;
use tokio::time::Instant;

async fn skip(span: Duration) {
    tokio::time::pause();
    tokio::time::advance(span).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_leader_needs_no_renewal_for_a_write_while_the_stores_vouch_for_a_quorum() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    for follower in [&second, &third] {
        follower.group.inner.pulse.memory().may_stand = false;
    }
    until("the leader sleeps", || leader.group.status().is_asleep).await;
    // The acknowledgements become older than a lease, but no store is unheard for that long.
    for _ in 0..2 {
        skip(LEASE * 3 / 5).await;
        let are_heard = || {
            let ages = leader.group.inner.pulse.pairs.ages();
            ages.iter().filter(|(_, age)| *age < LEASE / 2).count() == 2
        };
        until("both stores answer a ping", are_heard).await;
    }
    until("a write needs no renewal", || !leader.group.needs_renewal_for_writes()).await;
    assert_eq!(leader.add().await, Ok(1));
}

#[tokio::test]
async fn a_leader_without_a_quorum_refuses_proposals_but_stays_on_the_fast_path() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    let (stay, last, pulse) = (leader.stay().await, leader.last(), &leader.group.inner.pulse);
    stage.stop(second).await;
    stage.stop(third).await;
    until("the stores are known to be down", || pulse.pairs.is_silent(2) && pulse.pairs.is_silent(3)).await;
    until("the leader is awake", || !leader.group.status().is_asleep).await;
    skip(LEASE).await;
    until("the leader falters", || pulse.memory().falters_as(last.leader_id)).await;
    assert!(leader.group.needs_renewal_for_writes());
    assert_eq!(leader.add().await, Err(RaftError::Busy));
    assert_eq!((leader.last(), leader.stay().await), (last, stay));
}

#[tokio::test]
async fn a_follower_without_a_promise_refuses_a_pre_vote_while_its_leader_is_vouched_for() {
    let (mut stage, [first, second, _third]) = Stage::three().await;
    assert_eq!(first.group.transfer_leader(2).await, Ok(()));
    until("the successor leads", || second.group.leads()).await;
    second.entered().await;
    catch_up(&second, &first).await;
    let stay = first.entered().await;
    until("the leader sleeps", || second.group.status().is_asleep).await;

    // The answer to a later ping has brought all alarms of the transfer.
    let began = Instant::now();
    let is_vouched = || {
        let elapsed = began.elapsed();
        first.group.vouched_leader_age().is_some_and(|age| age < elapsed)
    };
    until("the leader's store vouches for it", is_vouched).await;
    first.end_promise();
    assert!(!stage.grants_pre_vote(&vote_request(RIVAL, first.last())).await);
    assert_eq!(first.stay().await, stay);
}
