//! The rules of stores (docs/concepts/safety-checks.md): each refuses, and in a twin whose stores lack the rule the damage is done.

use crate::support::{Cluster, PATIENCE};
use std::time::Duration;
use undb_proto::v1::{self, Rule};
use undb_store::Config;
use undb_vfs::OpKind;

const SHARD: u64 = 11;

fn without_rules(config: &mut Config) {
    use Rule::*;
    config.rules_off = vec![OldOrder, GoesBack, NoQuorum, LaggingLeader, OtherCluster, OtherStore, LostLog];
}

/// What `story` finds with the rules, and without.
async fn twins<T>(story: impl AsyncFn(Cluster) -> T) -> (T, T) {
    let twin = async |tune: fn(&mut Config)| {
        let cluster = Cluster::start_tuned(3, tune).await;
        cluster.caller().put_once("first", "v", 1).await.expect("written");
        Box::pin(story(cluster)).await
    };
    tokio::join!(Box::pin(twin(|_| {})), Box::pin(twin(without_rules)))
}

/// Like [`twins`], but starts over if the results show that an election has replaced the leader that a story had chosen.
async fn twins_with_one_leader<T>(
    story: impl AsyncFn(Cluster) -> T,
    shows_election: impl Fn(&T, &T) -> bool,
) -> (T, T) {
    for _ in 0..5 {
        let (with, without) = twins(&story).await;
        if !shows_election(&with, &without) {
            return (with, without);
        }
    }
    panic!("the leaders keep changing");
}

fn is_not_leader(error: &Option<v1::Error>) -> bool {
    error.as_ref().is_some_and(|error| error.code() == v1::ErrorCode::NotLeader)
}

async fn report(cluster: &Cluster, at: usize) -> Option<v1::ReplicaReport> {
    let request = v1::ListReplicasRequest {
        authority: cluster.authority(cluster.nodes[at].store_id),
        ..Default::default()
    };
    let mut answer = cluster.admin(at).list_replicas(request).await.expect("an answer").into_inner();
    assert_eq!(answer.error, None);
    answer.replicas.pop()
}

/// Stops a follower, and waits until a leader that has replicated to it misses it. Returns both. A leader that has never reached
/// the follower would not start a handover to it, with or without the rules.
async fn lose_a_follower(cluster: &mut Cluster) -> (usize, usize) {
    let away = (cluster.leader().await + 1) % 3;
    let (began, mut is_down) = (std::time::Instant::now(), false);
    loop {
        let leader = cluster.leader().await;
        let progress = match leader == away {
            true if !is_down => return Box::pin(lose_a_follower(cluster)).await,
            true => None,
            false => report(cluster, leader).await.filter(|report| report.is_leader),
        };
        match progress.and_then(|report| report.peers.into_iter().find(|p| p.replica_id == 101 + away as u64))
        {
            Some(peer) if peer.match_index == 0 && is_down => {
                cluster.up(away).await.expect("it starts");
                is_down = false;
            }
            Some(peer) if peer.match_index > 0 && !is_down => {
                cluster.down(away).await;
                is_down = true;
            }
            Some(peer) if is_down && peer.last_ack_ms_ago > 1500 => return (leader, away),
            _ => {}
        }
        assert!(began.elapsed() < PATIENCE, "nobody misses it");
        cluster.control.next_heartbeat().await;
    }
}

/// The first store is told to destroy its replica by an order that is wrong in one thing. Which rule refuses, and is the
/// replica still there?
async fn destroy(cluster: Cluster, spoil: fn(&mut v1::Authority, &mut v1::Epoch)) -> (Option<Rule>, bool) {
    let mut authority = cluster.authority(cluster.nodes[0].store_id).expect("one");
    let mut epoch = v1::Epoch { version: 1, conf: 99 };
    assert!(report(&cluster, 0).await.is_some());
    spoil(&mut authority, &mut epoch);
    let (authority, epoch) = (Some(authority), Some(epoch));
    let order = v1::DestroyReplicaRequest {
        authority,
        shard_id: SHARD,
        replica_id: 101,
        epoch,
        ..Default::default()
    };
    let answer = cluster.admin(0).destroy_replica(order).await.expect("an answer").into_inner();
    (answer.error.map(|error| error.rule()), report(&cluster, 0).await.is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_order_that_is_deposed_knows_less_or_is_meant_for_another_destroys_nothing() {
    type Spoil = fn(&mut v1::Authority, &mut v1::Epoch);
    let wrongs: [(Rule, Spoil); 4] = [
        (Rule::OldOrder, |authority, _| authority.control_lease = 0),
        (Rule::GoesBack, |_, epoch| epoch.version = 0),
        (Rule::OtherCluster, |authority, _| authority.cluster_id = "another".into()),
        (Rule::OtherStore, |authority, _| authority.store_id = 99),
    ];
    for (rule, spoil) in wrongs {
        let found = twins(async |cluster| destroy(cluster, spoil).await).await;
        assert_eq!(found, ((Some(rule), true), (None, false)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_which_no_majority_lives_are_refused_and_would_stop_the_shard() {
    let story = async |mut cluster: Cluster| {
        let (leader, away) = lose_a_follower(&mut cluster).await;
        let order = v1::ChangeMembersRequest {
            authority: cluster.authority(cluster.nodes[leader].store_id),
            shard_id: SHARD,
            expected: None,
            replicas: [leader, away].map(|at| cluster.shard.replicas[at]).into(),
        };
        let answer = async {
            loop {
                let answer = cluster.admin(leader).change_members(order.clone()).await;
                match answer.expect("an answer").into_inner().error {
                    Some(error) if error.code() == v1::ErrorCode::ServerBusy => {}
                    refusal => return refusal,
                }
                cluster.control.next_heartbeat().await;
            }
        };
        // A new entry proves nothing: a leader on the fast path appends blank ones first, and still commits writes.
        let is_begun = async {
            let is_unchanged = |report: v1::ReplicaReport| {
                let replicas = report.shard.unwrap_or_default().replicas;
                !report.joint && replicas.iter().filter(|r| r.role() == v1::Role::Voter).count() == 3
            };
            while report(&cluster, leader).await.is_some_and(is_unchanged) {
                cluster.control.next_heartbeat().await;
            }
        };
        // One that is taken never ends.
        let refused = tokio::select! {
            refusal = tokio::time::timeout(PATIENCE, answer) => refusal.expect("it is refused or begun"),
            () = is_begun => None,
        };
        let patience = if refused.is_some() { PATIENCE } else { Duration::from_secs(2) };
        let written = tokio::time::timeout(patience, cluster.caller().put_once("k", "v", 2)).await;
        (refused, written.is_ok_and(|written| written.is_ok()))
    };
    let ((refusal, is_written), without) =
        twins_with_one_leader(story, |with, without| is_not_leader(&with.0) || is_not_leader(&without.0))
            .await;
    assert_eq!((refusal.map(|error| error.rule()), is_written), (Some(Rule::NoQuorum), true));
    assert_eq!(without, (None, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_to_a_replica_that_is_away_is_refused_and_would_cost_an_election() {
    let story = async |mut cluster: Cluster| {
        let (leader, away) = lose_a_follower(&mut cluster).await;
        let term = report(&cluster, leader).await.expect("it leads").term;
        let authority = cluster.authority(cluster.nodes[leader].store_id);
        let order =
            v1::TransferLeaderRequest { authority, shard_id: SHARD, to_replica_id: 101 + away as u64 };
        let answer = cluster.admin(leader).transfer_leader(order).await.expect("an answer").into_inner();
        cluster.caller().put_once("k", "v", 2).await.expect("written in the end");
        let was_deposed = report(&cluster, leader).await.expect("it is there").term > term;
        (answer.error, was_deposed)
    };
    // Without the rule, the handover itself deposes the leader, which then answers `NotLeader`.
    let (with, without) = twins_with_one_leader(story, |with, _| is_not_leader(&with.0)).await;
    let is_refused =
        |error: &Option<v1::Error>| error.as_ref().is_some_and(|e| e.rule() == Rule::LaggingLeader);
    assert!(is_refused(&with.0) && !is_refused(&without.0) && without.1, "{with:?} {without:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_lost_its_log_would_elect_one_that_lacks_an_acknowledged_write() {
    let story = async |mut cluster: Cluster| {
        // The third has the first write, and will miss the second.
        let store = cluster.nodes[2].store_id;
        cluster
            .control
            .wait("its copy", |state| state.report(store, SHARD).filter(|r| r.live_keys == 1).map(drop))
            .await;
        cluster.down(2).await;
        cluster.caller().put_once("k", "v", 2).await.expect("the other two have it");
        for at in [0, 1] {
            cluster.down(at).await;
        }
        for part in ["log", "engine"] {
            std::fs::remove_dir_all(cluster.nodes[0].dir.join(part)).expect("deleted");
        }
        cluster.nodes[0].fs = undb_vfs::SimFs::new(&cluster.nodes[0].dir);
        for at in [0, 2] {
            cluster.up(at).await.expect("it starts");
        }
        let is_lost = report(&cluster, 0).await.expect("it is there").fault.contains("must be replaced");
        // Nothing is served before one is back that knows.
        if is_lost {
            cluster.up(1).await.expect("it starts");
        }
        (is_lost, cluster.caller().get("k").await.is_some())
    };
    assert_eq!(twins(story).await, ((true, true), (false, false)));
}

fn slow_down(cluster: &Cluster, at: usize) {
    cluster.nodes[at].fs.watch(|kind, path| {
        if kind == OpKind::Sync && path.components().any(|part| part.as_os_str() == "log") {
            std::thread::sleep(Duration::from_millis(250));
        }
    });
}

/// tikv/pd#9562. The control plane of these tests plans nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_slow_hands_over_to_a_store_whose_disk_is_not() {
    let cluster = Cluster::start_tuned(3, |config| config.raft.slow_sync_ms = 200).await;
    let (caller, began) = (cluster.caller(), std::time::Instant::now());
    let (leader, mut seq) = (cluster.leader().await, 0);
    let [slow, as_slow, fast] = [0, 1, 2].map(|n| (leader + n) % 3);
    [slow, as_slow].into_iter().for_each(|at| slow_down(&cluster, at));
    let is_shunned = |at: usize| {
        let state = cluster.control.state.lock();
        state
            .heartbeats
            .get(&cluster.nodes[at].store_id)
            .and_then(|beat| beat.stats)
            .is_some_and(|s| s.disk_slow)
    };
    loop {
        assert!(began.elapsed() < 2 * PATIENCE, "it keeps its shard");
        seq += 1;
        caller.put_once("k", "v", seq).await.expect("no write fails");
        if cluster.leader().await != fast {
            continue;
        }
        if is_shunned(slow) || is_shunned(as_slow) {
            break;
        }
        // That may have been an election.
        let authority = cluster.authority(cluster.nodes[fast].store_id);
        let back = v1::TransferLeaderRequest { authority, shard_id: SHARD, to_replica_id: 101 + slow as u64 };
        cluster.admin(fast).transfer_leader(back).await.expect("an answer");
    }
}
