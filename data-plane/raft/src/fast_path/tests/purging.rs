//! Purging the log on the fast path.

use super::harness::*;
use crate::kinds::{LogId, Snapshot, to_raft};
use crate::owner::Event;
use crate::state_machine::SnapshotData;
use crate::transport::PIPELINE_LEN;
use crate::{FastPath, RaftError};
use futures::FutureExt;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;

/// Builds a snapshot as openraft does before a purge, and returns its last entry.
async fn build_snapshot(replica: &Replica) -> Option<LogId> {
    let mut machine = replica.group.inner.launcher.machine.clone();
    let mut builder = machine.get_snapshot_builder().await;
    builder.build_snapshot().await.expect("a snapshot is built").meta.last_log_id
}

/// Applies a new entry, and returns it when it is durable in the state machine.
async fn add_durably(leader: &Replica) -> undb_types::LogId {
    leader.add().await.expect("the entry is applied");
    leader.machine.registers.flush().expect("an applied entry")
}

/// Returns the index below which the network refuses the progress of a follower.
fn given_up_index(leader: &Replica) -> Option<u64> {
    leader.group.inner.pulse.memory().given_up_index
}

#[tokio::test]
async fn purging_needs_no_election_and_openraft_continues_from_the_purged_log() {
    let (_stage, replicas) = Stage::three().await;
    let leader = &replicas[0];
    assert_eq!(leader.add().await, Ok(1));
    for replica in &replicas {
        catch_up(leader, replica).await;
    }
    for replica in &replicas {
        let stay = replica.stay().await;
        replica.purged(replica.purge().await).await;
        assert_eq!(replica.stay().await, stay);
    }
    assert_eq!((leader.leave().await, leader.add().await), (Ok(()), Ok(2)));
    for replica in &replicas {
        catch_up(leader, replica).await;
        assert_eq!((replica.counter(), replica.installs()), (2, 0));
    }
}

#[tokio::test]
async fn a_purge_waits_for_a_reachable_follower() {
    let (_stage, [leader, _second, third]) = Stage::three().await;
    let (stay, syncs) = (leader.stay().await, third.hang_syncs());
    assert_eq!(leader.add().await, Ok(1));
    let last = leader.purge().await;
    linger().await;
    assert_eq!(leader.group.inner.log.state(leader.group.id()).purged, None);
    drop(syncs);
    leader.purged(last).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.installs(), leader.stay().await), (0, stay));
}

#[tokio::test]
async fn a_purge_does_not_wait_for_a_store_that_is_down() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    let stay = leader.stay().await;
    stage.stop(third).await;
    assert_eq!(leader.add().await, Ok(1));
    leader.purged(leader.purge().await).await;
    assert_eq!((leader.add().await, leader.stay().await), (Ok(2), stay));
}

#[tokio::test]
async fn a_purge_keeps_the_entries_after_its_index() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 3)).await;
    follower.applied(3).await;
    let durable = follower.machine.registers.flush().expect("an applied entry");
    follower.accept(increments(4..=6, 5)).await;
    follower.applied(5).await;
    follower.group.purge_to_durable(durable).await.expect("the purge is requested");
    follower.purged(durable).await;
    follower.accept(increments(2..=7, 7)).await;
    follower.applied(7).await;
    assert_eq!(follower.counter(), 6);
}

#[tokio::test]
async fn a_slow_follower_gets_a_snapshot_when_the_log_is_too_long() {
    let (_stage, [leader, _second, third]) = Stage::three().await;
    let (syncs, entries) = (third.hang_syncs(), 2 * PIPELINE_LEN as u64);
    for counter in 1..=entries {
        assert_eq!(leader.add().await, Ok(counter));
    }
    let last = leader.machine.registers.flush().expect("an applied entry");
    assert_eq!(leader.group.purge_despite_laggards(last).await, Ok(None));
    drop(syncs);
    leader.purged(last).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.counter(), third.installs()), (entries, 1));
}

#[tokio::test]
async fn a_purge_is_refused_until_openraft_has_caught_up_with_a_detached_apply() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let apply = follower.machine.hang();
    follower.accept(increments(2..=2, 2)).await;
    until("the apply hangs", || apply.is_reached()).await;
    let _pinned = follower.pin_to_openraft().await;
    drop(apply);
    until("the detached apply ends", || follower.counter() == 1).await;

    let durable = follower.machine.registers.flush().expect("an applied entry");
    // The refusal is immediate, because openraft is not asked for a snapshot.
    let answer = follower.group.purge_to_durable(durable).now_or_never();
    assert!(matches!(answer, Some(Err(RaftError::Deadline(_)))), "{answer:?}");

    follower.accept(increments(3..=3, 3)).await;
    follower.applied(3).await;
    follower.purged(follower.purge().await).await;
    assert_eq!(follower.counter(), 2);
}

#[tokio::test]
async fn a_built_snapshot_covers_a_received_snapshot_only_after_openraft_has_installed_it() {
    let (_donor_stage, donor) = Stage::follower(FastPath::Off).await;
    donor.accept(increments(2..=5, 5)).await;
    donor.applied(5).await;
    let taken = donor.group.inner.launcher.machine.snapshot().await.expect("a snapshot is taken");
    let Snapshot { meta, snapshot } = taken.expect("a durable entry");
    let SnapshotData::Source(mut source) = snapshot else { panic!("the snapshot has no source") };

    let (_stage, follower) = Stage::follower(FastPath::Off).await;
    assert_eq!(build_snapshot(&follower).await, Some(id(LEADER, 1)));
    let mut chunks = std::iter::from_fn(|| source.next_chunk().transpose());
    follower.group.inner.shared.receive(&meta, &mut chunks).expect("the snapshot is received");
    assert_eq!((follower.counter(), build_snapshot(&follower).await), (4, None));

    let raft = follower.pin_to_openraft().await;
    let received = Snapshot { meta, snapshot: SnapshotData::Installed };
    let installing = raft.install_full_snapshot(vote(LEADER), received);
    soon("the installation", installing).await.expect("the follower runs");
    follower.applied(5).await;
    assert_eq!(build_snapshot(&follower).await, Some(id(LEADER, 5)));
}

#[tokio::test]
async fn laggards_are_forgotten_at_each_change_of_owner() {
    let (_stage, [leader]) = Stage::group([FastPath::On]).await;
    let last = add_durably(&leader).await;
    leader.group.purge_despite_laggards(last).await.expect("the purge is requested");
    assert_eq!(given_up_index(&leader), Some(last.index));
    let pinned = leader.pin_to_openraft().await;
    assert_eq!(given_up_index(&leader), None);

    let last = add_durably(&leader).await;
    leader.group.purge_despite_laggards(last).await.expect("the purge is requested");
    assert_eq!(given_up_index(&leader), Some(last.index));
    drop(pinned);
    leader.entered().await;
    assert_eq!(given_up_index(&leader), None);
}

#[tokio::test]
async fn a_purge_that_spans_a_change_of_owner_gives_up_on_no_follower() {
    let (_stage, [leader]) = Stage::group([FastPath::On]).await;
    let last = add_durably(&leader).await;
    let mut purging = std::pin::pin!(leader.group.purge_despite_laggards(last));
    // The replica's task runs on this thread, so the purge cannot end within one poll.
    assert!(futures::poll!(&mut purging).is_pending());
    let _pinned = leader.pin_to_openraft().await;
    soon("the purge", purging).await.expect("the purge is requested");
    assert_eq!(given_up_index(&leader), None);
}

#[tokio::test]
async fn a_lower_purge_does_not_cancel_a_waiting_one() {
    for is_in_mailbox in [false, true] {
        let (_stage, [leader, _second, third]) = Stage::three().await;
        let (low, syncs) = (leader.last().index, third.hang_syncs());
        let high = add_durably(&leader).await;
        for index in [high.index, low] {
            leader.group.inner.owner.notify(Event::Purge { snapshot: to_raft(high), index });
            if !is_in_mailbox {
                leader.drain_mailbox().await;
            }
        }
        leader.drain_mailbox().await;
        drop(syncs);
        leader.purged(high).await;
    }
}
