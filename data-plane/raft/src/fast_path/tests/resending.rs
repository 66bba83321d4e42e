//! What a leader sends again after an append has failed, or a follower has lost what it acknowledged.

use super::harness::*;
use super::support::LONG;
use crate::FastPath::{Off, On};
use crate::codec::AppendReply;
use crate::kinds::{Kinds, from_raft};
use crate::owner::{AppendReplier, Event};
use crate::storage::durable;
use crate::transport::Traffic;
use futures::StreamExt;
use openraft::RaftNetworkV2;
use openraft::errors::RPCError;
use openraft::network::RPCOption;
use openraft::raft::AppendEntriesRequest;
use std::future::poll_fn;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use undb_proto::v1::Ping;
use undb_proto::v1::raft_message::Body;

/// Takes the next append with entries from the mailbox of a replica without an owner, and acknowledges heartbeats meanwhile.
async fn next_append(follower: &Replica) -> (AppendEntriesRequest<Kinds>, AppendReplier) {
    let receiving = async {
        loop {
            let event = poll_fn(|context| follower.group.inner.owner.poll_event(context)).await;
            let Event::Append(request, replier) = event else { continue };
            if !request.entries.is_empty() {
                return (request, replier);
            }
            let _stream_has_ended = replier.send(Ok(AppendReply::Success));
        }
    };
    soon("an append with entries", receiving).await
}

/// Waits until a store has answered a ping on the link that carries a leader's entries.
async fn round_trip(leader: &Replica, store: u64) {
    let (peers, member) = (&leader.group.inner.peers, leader.group.status().voters[&store].clone());
    let connecting = async {
        loop {
            let header = peers.header(leader.group.id(), store, store);
            let link = peers.link(&member, Traffic::Entries);
            if link.ask(header, Body::Ping(Ping::default()), LONG).await.is_ok() {
                return;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    soon("the answer to a ping", connecting).await;
}

#[tokio::test]
async fn a_leader_pauses_after_a_failed_append_and_resends_without_waiting_for_later_ones() {
    let (_stage, [leader, _second, third]) = Stage::group([On, Off, Off]).await;
    let (stay, matched) = (leader.stay().await, leader.last());
    let _instance = third.hold_messages().await;
    assert_eq!(leader.add().await, Ok(1));
    let (_, failing) = next_append(&third).await;
    assert_eq!(leader.add().await, Ok(2));
    let _unanswered = next_append(&third).await;

    let failed_at = Instant::now();
    assert!(failing.send(Err("the test has failed this append".into())).is_ok());
    let (resent, replier) = next_append(&third).await;
    // This is the shortest pause that the jitter allows.
    assert!(failed_at.elapsed() >= Duration::from_millis(25));
    assert_eq!((resent.prev_log_id, resent.last_log_id()), (Some(matched), Some(leader.last())));
    assert!(replier.send(Ok(AppendReply::Success)).is_ok());
    leader.matched_by(3).await;
    assert_eq!(leader.stay().await, stay);
}

#[tokio::test]
async fn a_follower_that_has_lost_an_acknowledged_entry_is_refilled_without_an_election() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    let (stay, kept, group) = (leader.stay().await, leader.last(), third.group.id());
    assert_eq!(leader.add().await, Ok(1));
    leader.matched_by(3).await;
    stage.stop(third).await;

    // This is what a crash leaves if it tears the tail of the log.
    stage.start_store(3, On).await;
    let log = &stage.cluster.stores[&3].log;
    durable(|done| log.truncate_after(group, Some(from_raft(kept)), done)).await.expect("the tail is cut");
    stage.stop_store_in_doubt(3).await;

    // A refill that fails is repeated only after a lease.
    stage.start_store(3, On).await;
    round_trip(&leader, 3).await;
    let third = stage.open(3).await;
    catch_up(&leader, &third).await;
    assert_eq!((third.log(), third.counter(), leader.stay().await), (leader.log(), 1, stay));
}

#[tokio::test]
async fn openraft_never_sees_a_conflict_at_an_entry_that_an_earlier_reply_acknowledges() {
    let (stage, [leader, _second, third]) = Stage::group([Off; 3]).await;
    let (own, matched) = (leader.voted_for(), leader.last().index);
    assert_eq!((leader.add().await, leader.add().await), (Ok(1), Ok(2)));
    leader.matched_by(3).await;
    let _instance = third.hold_messages().await;

    // A new client knows of no acknowledgement. It sends the two entries again, one in each append.
    let mut network = leader.group.inner.launcher.network();
    let mut client = network.client(3, &stage.cluster.member(3), Traffic::Entries);
    let appends = [matched, matched + 1].map(|prev| AppendEntriesRequest {
        entries: vec![increment(id(own, prev + 1))],
        ..heartbeat(own, id(own, prev), None)
    });
    let streaming = client.stream_append(futures::stream::iter(appends), RPCOption::new(LONG));
    let mut results = streaming.await.expect("a stream");
    let receiving = async { [next_append(&third).await, next_append(&third).await] };
    let [(first, first_replier), (second, second_replier)] = tokio::select! {
        received = receiving => received,
        result = results.next() => panic!("a result without a reply: {result:?}"),
    };
    let acknowledged = Some(id(own, matched + 1));
    assert_eq!((first.last_log_id(), second.prev_log_id), (acknowledged, acknowledged));

    // This is the reply if the second append overtakes the first. It arrives no later than the answer to the ping.
    assert!(second_replier.send(Ok(AppendReply::Conflict)).is_ok());
    round_trip(&leader, 3).await;
    assert!(futures::poll!(results.next()).is_pending());
    assert!(first_replier.send(Ok(AppendReply::Success)).is_ok());

    let results = soon("the results", results.collect::<Vec<_>>()).await;
    assert!(
        matches!(&results[..], [Ok(Ok(last)), Err(RPCError::Unreachable(_))] if *last == acknowledged),
        "{results:?}"
    );
}

#[tokio::test]
async fn a_leader_sends_nothing_to_a_silent_store() {
    let (mut stage, [leader, _second, third]) = Stage::three().await;
    stage.stop(third).await;
    let pulse = &leader.group.inner.pulse;
    until("the store is silent", || pulse.pairs.is_silent(3)).await;
    // Entries are sent until the first append has failed.
    let is_withheld = async || {
        let before = leader.last();
        leader.add().await.expect("the entry is applied");
        // This is longer than any pause between two attempts.
        sleep(Duration::from_millis(1100)).await;
        pulse.memory().stalls.since(3, before.leader_id, Some(before.index)).is_none()
    };
    soon("an entry that is not sent", async { while !is_withheld().await {} }).await;
}
