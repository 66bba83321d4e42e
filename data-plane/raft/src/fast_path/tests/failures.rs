//! An error of the log or of the state machine stops the replica.

use super::harness::*;
use crate::{FastPath, RaftError};
use std::io::ErrorKind;
use undb_vfs::{Fault, OpKind};

#[tokio::test]
async fn a_follower_whose_sync_fails_stops_without_an_acknowledgement() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.disk.inject(Fault::new(OpKind::Sync, ErrorKind::Other));
    assert_eq!(follower.append(increments(2..=2, 1)).await, None);
    follower.stopped().await;
    assert_eq!(follower.append(increments(2..=2, 1)).await, None);
    assert!(matches!(follower.leave().await, Err(RaftError::Fatal(_))));
}

#[tokio::test]
async fn a_leader_whose_sync_fails_stops_and_ends_its_lease() {
    let (_stage, [leader, second, third]) = Stage::three().await;
    let _syncs = [second.hang_syncs(), third.hang_syncs()];
    assert!(leader.group.holds_lease());
    leader.disk.inject(Fault::new(OpKind::Sync, ErrorKind::Other));
    let answer = leader.add().await;
    assert!(matches!(answer, Err(RaftError::Fatal(_))), "{answer:?}");
    leader.stopped().await;
    assert!(!leader.group.holds_lease() && !leader.group.leads());
    assert!(matches!(leader.add().await, Err(RaftError::Fatal(_))));
}

#[tokio::test]
async fn a_follower_whose_apply_fails_stops() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 1)).await;
    follower.machine.fail_once();
    follower.accept(heartbeat(LEADER, id(LEADER, 3), Some(id(LEADER, 2)))).await;
    follower.stopped().await;
    assert_eq!((follower.append(increments(4..=4, 4)).await, follower.counter()), (None, 0));
}

#[tokio::test]
async fn a_leader_whose_apply_fails_stops() {
    let (_stage, [leader]) = Stage::group([FastPath::On]).await;
    leader.machine.fail_once();
    let answer = leader.add().await;
    assert!(matches!(answer, Err(RaftError::Fatal(_) | RaftError::Ambiguous)), "{answer:?}");
    leader.stopped().await;
    assert!(!leader.group.holds_lease());
}

#[tokio::test]
async fn an_apply_that_fails_after_the_fast_path_has_left_is_not_repeated_by_openraft() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    let apply = follower.machine.hang();
    follower.accept(increments(2..=2, 2)).await;
    until("the apply hangs", || apply.is_reached()).await;
    let _pinned = follower.pin_to_openraft().await;
    follower.accept(increments(3..=3, 3)).await;
    follower.machine.fail_once();
    drop(apply);
    follower.stopped().await;
    assert_eq!(follower.counter(), 0);
}

#[tokio::test]
async fn a_closed_replica_opens_only_when_its_log_is_durable() {
    for mode in [FastPath::On, FastPath::Off] {
        let (mut stage, follower) = Stage::follower(mode).await;
        let syncs = follower.hang_syncs();
        let _unsynced = follower.append(increments(2..=2, 1));
        until("the entry is appended", || follower.last().index == 2).await;
        let closing = stage.cluster.stores[&1].host.close(follower.group.id());
        soon("closing", closing).await.expect("the replica closes");

        let mut opening = std::pin::pin!(stage.open(1));
        tokio::select! {
            _ = &mut opening => panic!("the replica has opened with an unsynced entry"),
            () = linger() => drop(syncs),
        }
        soon("opening", opening).await.accept(increments(2..=2, 1)).await;
    }
}

#[tokio::test]
async fn a_follower_whose_purge_fails_stops() {
    let (_stage, follower) = Stage::follower(FastPath::On).await;
    follower.accept(increments(2..=3, 2)).await;
    follower.applied(2).await;
    let durable = follower.machine.registers.flush().expect("an applied entry");
    follower.disk.inject(Fault::new(OpKind::Sync, ErrorKind::Other));
    // The request may return before the sync has failed.
    let _purged = follower.group.purge_to_durable(durable).await;
    follower.stopped().await;
}
