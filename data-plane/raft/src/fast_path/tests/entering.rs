//! A replica stays on openraft while a condition for the fast path is missing, and enters when it is met.

use super::harness::*;
use crate::FastPath;
use crate::codec::AppendReply;
use crate::kinds::{Entry, Membership};
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::{Instant, sleep};

async fn assert_stays_on_openraft(replica: &Replica) {
    linger().await;
    assert_eq!(replica.stay().await, None);
}

/// Returns true while an attempt to enter holds the work of a replica that runs on openraft.
fn holds_work(replica: &Replica) -> bool {
    replica.group.inner.owner.instance().is_none()
}

#[tokio::test]
async fn a_replica_does_not_enter_while_a_caller_needs_openraft() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let pinned = follower.pin_to_openraft().await;
    follower.accept(increments(2..=2, 2)).await;
    assert_stays_on_openraft(&follower).await;
    drop(pinned);
    follower.entered().await;
}

#[tokio::test]
async fn a_follower_does_not_enter_before_it_has_applied_an_entry_of_its_leader() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 1)).await;
    follower.accept(heartbeat(RIVAL, id(LEADER, 1), Some(id(LEADER, 1)))).await;
    assert_stays_on_openraft(&follower).await;
    let request = heartbeat(RIVAL, id(LEADER, 1), Some(id(RIVAL, 2)));
    follower.accept(AppendEntriesRequest { entries: vec![increment(id(RIVAL, 2))], ..request }).await;
    follower.entered().await;
}

#[tokio::test]
async fn a_follower_does_not_enter_with_an_unapplied_or_joint_membership_or_with_a_learner() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let with_learner = Membership::new(vec![[1, 2, 3].into()], members(1..=4));
    let joint = Membership::new(vec![[1, 2, 3, 4].into(), [1, 2, 3].into()], members(1..=4));
    let uniform = Ok(members(1..=3).into());
    for (index, commit, membership) in [(2, 2, with_learner), (3, 3, joint), (4, 3, uniform)] {
        let payload = EntryPayload::Membership(membership.expect("a valid membership"));
        let entries = vec![Entry { log_id: id(LEADER, index), payload }];
        follower.accept(AppendEntriesRequest { entries, ..increments(index..=index, commit) }).await;
        assert_stays_on_openraft(&follower).await;
    }
    follower.accept(increments(5..=5, 4)).await;
    follower.entered().await;
}

#[tokio::test]
async fn a_follower_does_not_enter_with_unsynced_entries() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let pinned = follower.pin_to_openraft().await;
    follower.accept(increments(2..=2, 2)).await;
    let syncs = follower.hang_syncs();
    // Nobody waits for the reply, so no call into openraft is pending.
    let abandoned = follower.append(increments(3..=3, 2));
    until("the entry is appended", || follower.last().index == 3).await;
    drop((abandoned, pinned));
    linger().await;
    assert!(!follower.group.is_on_fast_path());
    drop(syncs);
    follower.entered().await;
    assert_eq!(follower.append(increments(4..=4, 4)).await, Some(AppendReply::Success));
}

#[tokio::test]
async fn a_follower_does_not_enter_with_an_apply_in_progress() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let (pinned, apply) = (follower.pin_to_openraft().await, follower.machine.hang());
    follower.accept(increments(2..=2, 2)).await;
    drop(pinned);
    assert_stays_on_openraft(&follower).await;
    drop(apply);
    follower.entered().await;
}

#[tokio::test]
async fn a_leader_does_not_enter_with_an_uncommitted_entry() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    let pinned = leader.pin_to_openraft().await;
    let syncs = [second.hang_syncs(), third.hang_syncs()];
    // Nobody waits for the answer, so no call into openraft is pending.
    leader.start_adding().await.abort();
    drop(pinned);
    assert_stays_on_openraft(&leader).await;
    drop(syncs);
    leader.entered().await;
    assert_eq!(leader.add().await, Ok(2));
}

#[tokio::test]
async fn a_follower_of_an_idle_group_returns_to_the_fast_path_without_a_write() {
    let (_stage, [leader, second, _third]) = Stage::three().await;
    until("the leader sleeps", || leader.group.status().is_asleep).await;
    let stay = leader.stay().await;
    assert_eq!(second.leave().await, Ok(()));
    assert_eq!(second.group.status().leader, Some(1));
    second.entered().await;
    assert_eq!(leader.stay().await, stay);
}

#[tokio::test]
async fn a_follower_does_not_enter_while_it_may_not_stand_for_election() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let pinned = follower.pin_to_openraft().await;
    // This is the state after a restart, and while the log is in doubt.
    follower.group.inner.pulse.memory().may_stand = false;
    follower.accept(increments(2..=2, 2)).await;
    drop(pinned);
    assert_stays_on_openraft(&follower).await;
    follower.group.inner.pulse.memory().may_stand = true;
    follower.accept(increments(3..=3, 3)).await;
    follower.entered().await;
}

#[tokio::test]
async fn a_leader_does_not_enter_before_it_knows_where_a_reachable_follower_continues() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    stage.cluster.stores[&3].host.close(third.group.id()).await.expect("the replica closes");
    assert_eq!(leader.leave().await, Ok(()));
    assert_stays_on_openraft(&leader).await;
    let third = stage.open(3).await;
    catch_up(&leader, &third).await;
    leader.entered().await;
}

#[tokio::test]
async fn a_leader_does_not_enter_while_it_transfers_the_leadership() {
    let (_stage, [leader, second, _third]) = Stage::three().await;
    let pinned = leader.pin_to_openraft().await;
    leader.matched_by(2).await;
    leader.matched_by(3).await;
    // The successor cannot store its vote, so the transfer stays in progress.
    let _syncs = second.hang_syncs();
    pinned.trigger().transfer_leader(2).await.expect("the leader runs");
    let has_successor = || leader.group.inner.pulse.memory().successor(leader.voted_for()).is_some();
    until("the transfer begins", has_successor).await;
    drop(pinned);
    assert_stays_on_openraft(&leader).await;
}

#[tokio::test]
async fn failed_attempts_to_enter_back_off() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let pinned = follower.pin_to_openraft().await;
    follower.accept(increments(2..=2, 2)).await;
    // Each attempt waits two heartbeats for the end of this call, and then fails.
    let _call = follower.group.inner.owner.instance().expect("an instance");
    let start = Instant::now();
    drop(pinned);
    for _ in 0..4 {
        until("an attempt begins", || holds_work(&follower)).await;
        until("the attempt fails", || !holds_work(&follower)).await;
    }
    // This is a lower bound, so a slow machine cannot fail the test.
    let (timing, elapsed) = (follower.group.inner.timing, start.elapsed());
    let (attempts, shortest_pauses) = (timing.heartbeat * 2 * 4, timing.election_min * (1 + 2 + 4));
    assert!(elapsed >= attempts + shortest_pauses, "{elapsed:?}");
}

#[tokio::test]
async fn a_replica_whose_apply_hangs_makes_no_attempt_to_enter() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let (pinned, _apply) = (follower.pin_to_openraft().await, follower.machine.hang());
    follower.accept(increments(2..=2, 2)).await;
    until("the entry is committed", || follower.committed() == Some(2)).await;
    // A new demand makes the replica check once more, and so see the commit, before it may attempt to enter.
    drop((follower.pin_to_openraft().await, pinned));
    for _ in 0..40 {
        sleep(Duration::from_millis(5)).await;
        assert!(!holds_work(&follower));
    }
}
