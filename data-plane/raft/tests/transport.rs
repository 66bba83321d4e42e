//! The wire: what shares a stream, and what is refused.

use crate::support::registers::{Op, State};
use crate::support::{Cluster, LONG, SHARD, group};
use bytes::Bytes;
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_proto::v1::raft_message::Body;
use undb_proto::v1::raft_transport_client::RaftTransportClient;
use undb_proto::v1::{
    ErrorCode, GroupHeartbeat, HeartbeatList, RaftBatch, RaftGroup, RaftMessage, SnapshotBegin,
    SnapshotChunk, SnapshotReply,
};
use undb_runtime::rpc;
use undb_types::ShardId;

/// Asks a store with one batch on one stream; the answers by id.
async fn exchange(address: &str, messages: Vec<RaftMessage>) -> BTreeMap<u64, Body> {
    let mut client = RaftTransportClient::new(rpc::channel(address).expect("an address"));
    let len = messages.len();
    let (tx, rx) = tokio::sync::mpsc::channel(1);
    tx.send(RaftBatch { messages, ..Default::default() }).await.expect("queued");
    let stream = client.exchange(tokio_stream::wrappers::ReceiverStream::new(rx)).await.expect("answers");
    let answers =
        stream.into_inner().flat_map(|batch| futures::stream::iter(batch.expect("a batch").messages));
    let answers = answers.take(len).map(|m| (m.id, m.body.expect("a body"))).collect();
    tokio::time::timeout(LONG, answers).await.expect("in time")
}

fn ask(id: u64, shard: u64, to_replica: u64, to_store: u64, cluster_id: &str, body: Body) -> RaftMessage {
    let group =
        RaftGroup { shard_id: shard, from_replica: 9, to_replica, cluster_id: cluster_id.into(), to_store };
    RaftMessage { id, group: Some(group), body: Some(body) }
}

fn code(body: &Body) -> ErrorCode {
    match body {
        Body::Error(e) => e.code(),
        other => panic!("no error: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_groups_answer_on_one_stream_and_strangers_are_refused() {
    let mut cluster = Cluster::start([1]).await;
    let other = ShardId(8);
    cluster.open(1, group(SHARD, 1)).await;
    cluster.open(1, group(other, 2)).await;
    // A candidate with vote (1, replica 9) and an empty log.
    let vote = || Body::PreVote(b"\x01\x0a\x04\x08\x01\x10\x09".to_vec().into());
    let answers = exchange(
        &cluster.stores[&1].address,
        vec![
            // A short address is valid only after a full one.
            ask(10, SHARD.0, 1, 0, "", vote()),
            ask(11, SHARD.0, 1, 1, "test", vote()),
            ask(12, other.0, 2, 0, "", vote()),
            ask(13, SHARD.0, 1, 1, "stranger", vote()),
            ask(14, SHARD.0, 1, 2, "test", vote()),
            ask(15, SHARD.0, 3, 1, "test", vote()),
            ask(16, SHARD.0, 1, 1, "test", Body::Append(b"\x01junk".to_vec().into())),
            RaftMessage { id: 17, group: None, body: None },
        ],
    )
    .await;
    for id in [11, 12] {
        assert!(matches!(answers[&id], Body::PreVoteReply(_)), "{:?}", answers[&id]);
    }
    assert_eq!(code(&answers[&10]), ErrorCode::ClusterMismatch);
    assert_eq!(code(&answers[&13]), ErrorCode::ClusterMismatch);
    assert_eq!(code(&answers[&14]), ErrorCode::StoreMismatch);
    assert_eq!(code(&answers[&15]), ErrorCode::ShardNotFound);
    assert_eq!(code(&answers[&16]), ErrorCode::InvalidArgument);
    assert_eq!(code(&answers[&17]), ErrorCode::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_accepts_only_its_leaders_listed_heartbeat_and_then_refuses_votes() {
    let mut cluster = Cluster::start([]).await;
    // The promise must last to the end of the test, also on a busy machine.
    cluster.timing.election_max = LONG;
    cluster.start_store(1).await;
    let follower = cluster.open(1, group(SHARD, 1)).await;
    let address = cluster.stores[&1].address.clone();
    // Replica 9 leads in term 1, and sends a blank entry with index 0, which is committed.
    let (vote, id) = (b"\x08\x01\x10\x09\x18\x01", b"\x08\x01\x10\x09");
    let append = [b"\x01\x0a\x06", &vote[..], b"\x1a\x04", id, b"\x22\x06\x0a\x04", id].concat();
    exchange(&address, vec![ask(1, SHARD.0, 1, 1, "test", Body::Append(append.into()))]).await;
    follower.watch().wait_for("the entry", LONG, |s| s.applied.is_some()).await.expect("it is applied");

    let good = GroupHeartbeat { shard_id: SHARD.0, from_replica: 9, to_replica: 1, term: 1, index: 0 };
    let groups = vec![
        GroupHeartbeat { term: 2, ..good },
        GroupHeartbeat { from_replica: 8, ..good },
        GroupHeartbeat { index: 1, ..good },
        GroupHeartbeat { to_replica: 2, ..good },
        good,
    ];
    // A candidate with vote (2, replica 8).
    let candidate = || bytes::Bytes::from_static(b"\x01\x0a\x04\x08\x02\x10\x08");
    let bodies =
        [Body::Heartbeats(HeartbeatList { groups }), Body::PreVote(candidate()), Body::Vote(candidate())];
    let answers = exchange(
        &address,
        (1..).zip(bodies).map(|(id, body)| ask(id, SHARD.0, 1, 1, "test", body)).collect(),
    )
    .await;
    assert_eq!(answers[&1], Body::HeartbeatsReply(vec![0, 0, 0, 0, 1].into()));
    assert_eq!([code(&answers[&2]), code(&answers[&3])], [ErrorCode::Unavailable; 2]);
}

/// On a full disk a group's own first entry waits, and the group answers nobody meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_stands_still_does_not_stop_the_others_of_its_store() {
    let mut cluster = Cluster::start_simulated([1]).await;
    let stuck = ShardId(8);
    cluster.open(1, group(SHARD, 1)).await;
    let waits = cluster.open(1, group(stuck, 2)).await;
    let (sim, log) = (cluster.sims[&1].clone(), cluster.stores[&1].log.clone());
    sim.set_quota(Some(0));
    while !log.is_full() {
        let entry = |index| undb_log::Entry {
            id: undb_types::LogId { term: 1, leader: 1, index },
            kind: undb_raft::KIND_COMMAND,
            payload: vec![0; 64 << 10].into(),
        };
        let next = log.state(group(ShardId(9), 1)).last.map_or(0, |last| last.index + 1);
        log.append(group(ShardId(9), 1), vec![entry(next)], Box::new(|_result| {}));
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    let voters = BTreeMap::from([(2, cluster.member(1))]);
    let begins = tokio::spawn(async move { waits.initialize(voters).await });
    // Heartbeats of a leader that nobody knows; more than any stream takes at once.
    let vote = || Body::PreVote(b"\x01\x0a\x04\x08\x01\x10\x09".to_vec().into());
    let address = cluster.stores[&1].address.clone();
    let mut client = RaftTransportClient::new(rpc::channel(&address).expect("an address"));
    let (tx, rx) = tokio::sync::mpsc::channel(1);
    let stream = client.exchange(tokio_stream::wrappers::ReceiverStream::new(rx)).await.expect("answers");
    let mut answers = stream.into_inner();
    for round in 0..100 {
        let mut messages: Vec<_> = (1..=100).map(|id| ask(id, stuck.0, 2, 1, "test", vote())).collect();
        messages.push(ask(1000 + round, SHARD.0, 1, 1, "test", vote()));
        tx.send(RaftBatch { messages, ..Default::default() }).await.expect("taken");
        let served = async {
            while let Some(batch) = answers.next().await {
                let batch = batch.expect("a batch").messages;
                if batch.iter().any(|answer| answer.id == 1000 + round) {
                    return;
                }
            }
            panic!("the stream ended");
        };
        tokio::time::timeout(LONG, served).await.expect("the other replica answers");
    }
    sim.set_quota(None);
    tokio::time::timeout(LONG, begins).await.expect("it goes on").expect("no panic").expect("initialized");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_groups_work_side_by_side() {
    let mut cluster = Cluster::start([1, 2, 3]).await;
    let shards: Vec<ShardId> = (1..=6).map(ShardId).collect();
    for shard in &shards {
        cluster.found(*shard).await;
    }
    for round in 1..=5 {
        let puts = shards.iter().map(|shard| cluster.put(*shard, Op::Add("n".into(), round)));
        futures::future::join_all(puts).await;
    }
    for shard in &shards {
        let (_, sum) = cluster.put(*shard, Op::Add("n".into(), 0)).await;
        assert!(sum >= 15);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_moves_is_found_again() {
    let mut cluster = Cluster::start([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let moved = leader % 3 + 1;
    let before = cluster.stores[&moved].address.clone();
    cluster.stop_store(moved).await;
    cluster.put(SHARD, Op::Put("a".into(), 1)).await;
    cluster.start_store(moved).await;
    assert_ne!(before, cluster.stores[&moved].address);
    cluster.open(moved, group(SHARD, moved)).await;
    let (last, _) = cluster.put(SHARD, Op::Put("b".into(), 2)).await;
    cluster.applied(moved, SHARD, last).await;
}

/// Sends a snapshot to a replica by hand; the error's message, if there is one.
async fn send_snapshot(address: &str, chunks: Vec<SnapshotChunk>) -> Result<SnapshotReply, tonic::Status> {
    let mut client = RaftTransportClient::new(rpc::channel(address).expect("an address"));
    let reply = client.install_snapshot(futures::stream::iter(chunks));
    Ok(tokio::time::timeout(LONG, reply).await.expect("in time")?.into_inner())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_breaks_off_changes_nothing() {
    let mut cluster = Cluster::start([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, Op::Put("a".into(), 1)).await;
    let victim = leader % 3 + 1;
    cluster.applied(victim, SHARD, last).await;
    // From the leader of a term to come, of a state that is ahead.
    let vote = b"\x01\x08\x63\x10\x03\x18\x01".to_vec();
    let meta = b"\x01\x0a\x07\x08\x63\x10\x03\x18\x90\x4e".to_vec();
    let header = RaftGroup {
        shard_id: SHARD.0,
        from_replica: 3,
        to_replica: victim,
        cluster_id: "test".into(),
        to_store: victim,
    };
    let begin = SnapshotBegin { group: Some(header), vote: vote.into(), meta: meta.into() };
    let chunk = |data: &'static [u8], begin: Option<SnapshotBegin>, last: bool| SnapshotChunk {
        begin,
        data: data.into(),
        crc32c: crc32c::crc32c(data),
        last,
    };
    let address = cluster.stores[&victim].address.clone();
    let broken =
        send_snapshot(&address, vec![chunk(b"half", Some(begin.clone()), false)]).await.expect("an answer");
    assert_eq!(broken.error.expect("refused").code(), ErrorCode::Unavailable);
    let mut bent = chunk(b"bent", Some(begin.clone()), true);
    bent.crc32c ^= 1;
    let bent = send_snapshot(&address, vec![bent]).await.expect("an answer");
    assert!(bent.error.expect("refused").message.contains("checksum"));
    assert!(send_snapshot(&address, vec![chunk(b"no begin", None, true)]).await.is_err());
    // The replica goes on as if nothing had been.
    assert_eq!(cluster.machine(victim, group(SHARD, victim)).get("a"), 1);
    let (last, _) = cluster.put(SHARD, Op::Put("b".into(), 2)).await;
    cluster.applied(victim, SHARD, last).await;
    assert_eq!(cluster.group(victim, SHARD).status().fatal, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_that_arrive_together_take_turns() {
    let mut cluster = Cluster::start([1]).await;
    let installing = Arc::new(parking_lot::Mutex::new((0, 0)));
    let (go, wait) = tokio::sync::watch::channel(false);
    let mut sends = Vec::new();
    for shard in 1..=12 {
        let shard = ShardId(shard);
        cluster.open(1, group(shard, 1)).await;
        *cluster.machine(1, group(shard, 1)).installing.lock() = installing.clone();
        let header = RaftGroup {
            shard_id: shard.0,
            from_replica: 3,
            to_replica: 1,
            cluster_id: "test".into(),
            to_store: 1,
        };
        let (vote, meta) =
            (b"\x01\x08\x63\x10\x03\x18\x01".to_vec(), b"\x01\x0a\x07\x08\x63\x10\x03\x18\x90\x4e".to_vec());
        let begin = SnapshotBegin { group: Some(header), vote: vote.into(), meta: meta.into() };
        let data = Bytes::from_static(b"half");
        let crc32c = crc32c::crc32c(&data);
        let first = SnapshotChunk { begin: Some(begin), data, crc32c, last: false };
        // Half of a snapshot, then nothing until all may end.
        let mut wait = wait.clone();
        let rest = async move {
            wait.wait_for(|go| *go).await.expect("the test runs");
            SnapshotChunk { crc32c: 1, ..Default::default() }
        };
        let chunks = futures::stream::iter([first]).chain(futures::stream::once(rest));
        let mut client =
            RaftTransportClient::new(rpc::channel(&cluster.stores[&1].address).expect("an address"));
        sends.push(tokio::spawn(async move { client.install_snapshot(chunks).await.expect("an answer") }));
    }
    while installing.lock().0 < 4 {
        tokio::task::yield_now().await;
    }
    // Whoever may begin has had the time that a round trip of another takes.
    let vote = Body::PreVote(b"\x01\x0a\x04\x08\x01\x10\x09".to_vec().into());
    exchange(&cluster.stores[&1].address, vec![ask(1, 1, 1, 1, "test", vote)]).await;
    go.send(true).expect("they wait");
    for sent in sends {
        let reply = sent.await.expect("sent").into_inner();
        assert!(reply.error.expect("broken").message.contains("checksum"));
    }
    assert_eq!(*installing.lock(), (0, 4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_just_came_back_gives_no_vote() {
    let mut cluster = Cluster::start([1, 2, 3]).await;
    cluster.found(SHARD).await;
    cluster.stop_store(1).await;
    // Its refusal must last until it is asked, also on a busy machine.
    let usual = cluster.timing;
    cluster.timing.election_max = LONG;
    cluster.start_store(1).await;
    cluster.open(1, group(SHARD, 1)).await;
    let vote = Body::Vote(b"\x01\x0a\x04\x08\x63\x10\x09".to_vec().into());
    let address = cluster.stores[&1].address.clone();
    let answers = exchange(&address, vec![ask(1, SHARD.0, 1, 1, "test", vote)]).await;
    assert_eq!(code(&answers[&1]), ErrorCode::RecoveryInProgress);
    // With the usual timing, its refusal ends and it takes part again.
    cluster.stop_store(1).await;
    cluster.timing = usual;
    cluster.start_store(1).await;
    cluster.open(1, group(SHARD, 1)).await;
    cluster.stop_store(2).await;
    cluster.put(SHARD, Op::Put("a".into(), 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_replica_leads_again_at_once() {
    let mut cluster = Cluster::start([1]).await;
    cluster.found(SHARD).await;
    // Were it to wait for its timeouts, it would not lead in the time that is given to it.
    cluster.timing.election_min = LONG * 10;
    cluster.timing.election_max = LONG * 20;
    for _ in 0..3 {
        cluster.stop_store(1).await;
        cluster.start_store(1).await;
        cluster.open(1, group(SHARD, 1)).await;
        let mut watch = cluster.group(1, SHARD).watch();
        watch.wait_for("leading", LONG, |s| s.is_leader).await.expect("no lease to wait for");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_entries_have_overtaken_does_not_stop_its_replica() {
    let mut cluster = Cluster::start([1]).await;
    let replica = cluster.open(1, group(SHARD, 1)).await;
    let address = cluster.stores[&1].address.clone();
    // Replica 3 leads term 99. It sends three blank entries, and does not say that they are committed.
    let id = |index: u8| [0x0a, 6, 0x08, 99, 0x10, 3, 0x18, index];
    let entries = [0, 1, 2].map(|index| [&[0x22, 8][..], &id(index)].concat()).concat();
    let append = [&b"\x01\x0a\x06\x08\x63\x10\x03\x18\x01"[..], &entries].concat();
    let append = ask(1, SHARD.0, 1, 1, "test", Body::Append(append.into()));
    let (vote, meta) = (Bytes::from_static(b"\x01\x08\x63\x10\x03\x18\x01"), [&[1][..], &id(1)].concat());
    let begin = Some(SnapshotBegin { group: append.group.clone(), vote, meta: meta.into() });
    assert!(matches!(exchange(&address, vec![append]).await[&1], Body::AppendReply(_)));
    let last = undb_types::LogId { term: 99, leader: 3, index: 1 };
    let state = State { applied: Some(last), membership: vec![1], ..State::default() };
    let data = Bytes::from(postcard::to_vec(&state).expect("encodes"));
    let chunk = SnapshotChunk { begin, crc32c: crc32c::crc32c(&data), data, last: true };
    assert_eq!(send_snapshot(&address, vec![chunk]).await.expect("an answer").error, None);
    cluster.applied(1, SHARD, last).await;
    assert_eq!((replica.status().fatal, replica.status().last_index), (None, Some(2)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_answers_its_leader_while_a_snapshot_stalls() {
    let mut cluster = Cluster::start([1]).await;
    cluster.open(1, group(SHARD, 1)).await;
    let address = cluster.stores[&1].address.clone();
    let installing = cluster.machine(1, group(SHARD, 1)).installing.lock().clone();
    // Replica 3 leads term 99. It sends half of a snapshot, and then an append without entries.
    let append = Body::Append(Bytes::from_static(b"\x01\x0a\x06\x08\x63\x10\x03\x18\x01"));
    let append = ask(1, SHARD.0, 1, 1, "test", append);
    let vote = Bytes::from_static(b"\x01\x08\x63\x10\x03\x18\x01");
    let meta = Bytes::from_static(b"\x01\x0a\x07\x08\x63\x10\x03\x18\x90\x4e");
    let (begin, data) =
        (Some(SnapshotBegin { group: append.group.clone(), vote, meta }), Bytes::from("half"));
    let (chunks, stream) = tokio::sync::mpsc::channel(1);
    let half = SnapshotChunk { begin, crc32c: crc32c::crc32c(&data), data, last: false };
    chunks.send(half).await.expect("queued");
    let mut client = RaftTransportClient::new(rpc::channel(&address).expect("an address"));
    let stream = tokio_stream::wrappers::ReceiverStream::new(stream);
    let sent = tokio::spawn(async move { client.install_snapshot(stream).await.expect("an answer") });
    while installing.lock().0 == 0 {
        tokio::task::yield_now().await;
    }
    assert!(matches!(exchange(&address, vec![append]).await[&1], Body::AppendReply(_)));
    assert_eq!(installing.lock().0, 1);
    drop(chunks);
    assert!(sent.await.expect("sent").into_inner().error.is_some());
}
