//! Followers that return with a short, conflicting or damaged log.

use super::harness::*;
use crate::FastPath::On;
use crate::RaftError;
use crate::kinds::Entry;
use crate::owner::Event;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

/// Starts a store as after a crash that has torn the tail of its log.
async fn start_in_doubt(stage: &mut Stage, store: u64) -> Replica {
    stage.start_store(store, On).await;
    stage.stop_store_in_doubt(store).await;
    let replica = stage.start(store, On).await;
    assert!(replica.group.inner.doubt.is_open());
    replica
}

#[tokio::test]
async fn a_follower_that_returns_catches_up_without_an_election() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    let stay = leader.stay().await;
    stage.stop(third).await;
    for counter in 1..=30 {
        assert_eq!(leader.add().await, Ok(counter));
    }
    let third = stage.start(3, On).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.log(), third.counter(), leader.stay().await), (leader.log(), 30, stay));
    third.entered().await;
}

#[tokio::test]
async fn a_follower_that_this_leader_has_never_reached_catches_up_without_an_election() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    stage.stop(third).await;
    assert_eq!(leader.leave().await, Ok(()));
    let stay = leader.entered().await;
    assert_eq!(leader.add().await, Ok(1));
    let third = stage.start(3, On).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.log(), leader.stay().await), (leader.log(), stay));
}

#[tokio::test]
async fn a_follower_with_a_conflicting_tail_is_truncated() {
    let (mut stage, [first, second, third]) = Stage::three().await;
    // Only the third replica gets these entries of the first leader.
    let last = first.last();
    let entries = (1..=5).map(|offset| increment(id(last.leader_id, last.index + offset))).collect();
    third.accept(AppendEntriesRequest { entries, ..heartbeat(last.leader_id, last, None) }).await;
    stage.stop(third).await;
    assert_eq!(first.group.transfer_leader(2).await, Ok(()));
    until("the successor leads", || second.group.leads()).await;
    second.entered().await;
    let tenure = second.group.tenure();
    assert_eq!(second.add().await, Ok(1));

    let third = stage.start(3, On).await;
    catch_up(&second, &third).await;
    second.entered().await;
    assert_eq!((third.log(), third.counter(), second.group.tenure()), (second.log(), 1, tenure));
}

#[tokio::test]
async fn a_follower_behind_the_purged_log_gets_a_snapshot() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    let tenure = leader.group.tenure();
    stage.stop(third).await;
    assert_eq!(leader.add().await, Ok(1));
    leader.purged(leader.purge().await).await;

    let third = stage.start(3, On).await;
    catch_up(&leader, &third).await;
    leader.entered().await;
    assert_eq!((third.counter(), third.installs(), leader.group.tenure()), (1, 1, tenure));
}

#[tokio::test]
async fn a_follower_in_doubt_does_not_count_for_a_reelection() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    let stay = leader.stay().await;
    stage.stop(second).await;
    stage.stop(third).await;
    // The doubt lasts until the follower has synced this entry.
    let adding = leader.start_adding().await;
    let third = start_in_doubt(&mut stage, 3).await;
    let syncs = third.hang_syncs();
    until("the follower receives the entry", || third.last() == leader.last()).await;
    until("the store is known to be up", || !leader.group.inner.pulse.pairs.is_silent(3)).await;
    assert_eq!((leader.leave().await, leader.stay().await), (Err(RaftError::Busy), stay));
    drop(syncs);
    assert_eq!(outcome(adding).await, Ok(1));
}

#[tokio::test]
async fn a_follower_in_doubt_is_refilled_by_a_leader_that_cannot_be_reelected() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    let (stay, elected) = (leader.stay().await, leader.voted_for());
    stage.stop(third).await;
    assert_eq!(leader.add().await, Ok(1));
    leader.purged(leader.purge().await).await;
    assert_eq!(leader.add().await, Ok(2));
    stage.stop(second).await;

    let third = start_in_doubt(&mut stage, 3).await;
    catch_up(&leader, &third).await;
    until("the doubt ends", || !third.group.inner.doubt.is_open()).await;
    assert_eq!((leader.add().await, third.installs()), (Ok(3), 1));
    assert_eq!((leader.stay().await, leader.voted_for()), (stay, elected));
}

#[tokio::test]
async fn an_intact_follower_is_refilled_by_a_leader_that_cannot_be_reelected() {
    // With three voters, the leader would give up its re-election only after a lease.
    let (mut stage, [leader, second, third, fourth]) = Stage::group([On; 4]).await;
    let (stay, elected) = (leader.stay().await, leader.voted_for());
    stage.stop(fourth).await;
    assert_eq!(leader.add().await, Ok(1));
    leader.purged(leader.purge().await).await;
    stage.stop(second).await;
    stage.stop(third).await;

    let fourth = stage.start(4, On).await;
    assert!(!fourth.group.inner.doubt.is_open());
    catch_up(&leader, &fourth).await;
    assert_eq!((fourth.counter(), fourth.installs()), (1, 1));
    assert_eq!((leader.stay().await, leader.voted_for()), (stay, elected));
}

#[tokio::test]
async fn a_conflicting_tail_needs_no_snapshot_from_a_leader_that_cannot_be_reelected() {
    let (mut stage, [leader, second, third, fourth]) = Stage::group([On; 4]).await;
    assert_eq!(leader.add().await, Ok(1));
    catch_up(&leader, &fourth).await;
    // Only the fourth replica gets these entries of the first term. The first is also the leader's probe before its re-election.
    let last = leader.last();
    let blank =
        |offset| Entry { log_id: id(last.leader_id, last.index + offset), payload: EntryPayload::Blank };
    let entries = (1..=5).map(blank).collect();
    fourth.accept(AppendEntriesRequest { entries, ..heartbeat(last.leader_id, last, None) }).await;
    stage.stop(fourth).await;
    assert_eq!(leader.leave().await, Ok(()));
    let stay = leader.entered().await;
    assert_eq!(leader.add().await, Ok(2));
    stage.stop(second).await;
    stage.stop(third).await;

    let fourth = stage.start(4, On).await;
    catch_up(&leader, &fourth).await;
    assert_eq!((fourth.log(), fourth.installs(), leader.stay().await), (leader.log(), 0, stay));
}

#[tokio::test]
async fn a_follower_is_refilled_by_a_leader_whose_successor_is_down() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    stage.stop(third).await;
    assert_eq!(leader.add().await, Ok(1));
    leader.purged(leader.purge().await).await;
    stage.stop(second).await;
    leader.group.inner.owner.notify(Event::Transfer(2));
    leader.drain_mailbox().await;

    let third = stage.start(3, On).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.counter(), third.installs()), (1, 1));
}

#[tokio::test]
async fn the_position_that_a_follower_reports_counts_only_after_its_sync() {
    let (mut stage, [leader, second, third]) = Stage::three().await;
    stage.stop(third).await;
    assert_eq!(leader.leave().await, Ok(()));
    leader.entered().await;
    stage.stop(second).await;
    let (committed, adding) = (leader.committed(), leader.start_adding().await);

    // The follower gets the leader's entries without the leader's knowledge, and cannot sync them.
    stage.start_store(3, On).await;
    stage.set_reachable(3, false);
    let third = stage.open(3).await;
    let request = heartbeat(leader.voted_for(), third.last(), None);
    third.accept(request.clone()).await;
    let missing =
        leader.group.inner.launcher.log.read(third.last().index + 1, leader.last().index + 1, usize::MAX);
    let (entries, syncs) = (missing.await.expect("the log is readable"), third.hang_syncs());
    let _unsynced = third.append(AppendEntriesRequest { entries, ..request });
    until("the follower has the entries", || third.last() == leader.last()).await;

    stage.set_reachable(3, true);
    until("the store is known to be up", || !leader.group.inner.pulse.pairs.is_silent(3)).await;
    // The leader pauses for up to a second between two attempts.
    for _ in 0..7 {
        linger().await;
        assert_eq!(leader.committed(), committed);
    }
    drop(syncs);
    assert_eq!(outcome(adding).await, Ok(1));
}
