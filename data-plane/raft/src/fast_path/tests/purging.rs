//! Purging the log on the fast path.

use super::harness::*;
use crate::FastPath;
use crate::transport::PIPELINE_LEN;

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
