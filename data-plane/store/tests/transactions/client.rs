//! Builds the shards and requests of these tests.

use crate::support::caller::mutation;
use crate::support::{Caller, Cluster, FakeControl, PATIENCE, START_MS};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_types::{Partitioning, encode_key};

pub fn at(key: &str) -> Bytes {
    encode_key(Partitioning::Range, key.as_bytes(), b"")
}

pub fn add(key: &str, by: i64) -> v1::Mutation {
    mutation(key, v1::mutation::Op::Increment(v1::Increment { by, ..Default::default() }))
}

/// Creates a shard on some nodes, and waits for its leader. An empty bound is open.
pub async fn shard(cluster: &Cluster, ids: (u64, u64), bounds: (&str, &str), nodes: &[usize]) -> v1::Shard {
    let (table_id, shard_id) = ids;
    let bound = |key: &str| if key.is_empty() { Bytes::new() } else { at(key) };
    let replica = |i: &usize| v1::Replica {
        replica_id: shard_id * 100 + *i as u64,
        store_id: cluster.nodes[*i].store_id,
        role: v1::Role::Voter as i32,
    };
    let shard = v1::Shard {
        shard_id,
        table_id,
        range: Some(v1::KeyRange { start: bound(bounds.0), end: bound(bounds.1) }),
        replicas: nodes.iter().map(replica).collect(),
        ..cluster.shard.clone()
    };
    for (i, replica) in nodes.iter().zip(&shard.replicas) {
        let request = v1::CreateReplicaRequest {
            authority: cluster.authority(replica.store_id),
            shard: Some(shard.clone()),
            replica_id: replica.replica_id,
            table: Some(cluster.table.clone()),
            bootstrap: true,
            ..Default::default()
        };
        let answer = cluster.admin(*i).create_replica(request).await.expect("an answer");
        assert_eq!(answer.into_inner().error, None);
    }
    leader(cluster, &shard).await;
    shard
}

/// Starts two stores. The first has the keys of a table below `m`, and the second has the others.
pub async fn two_shards() -> (Cluster, v1::Shard, v1::Shard) {
    let cluster = Cluster::start(2).await;
    let home = shard(&cluster, (6, 21), ("", "m"), &[0]).await;
    let participant = shard(&cluster, (6, 22), ("m", ""), &[1]).await;
    (cluster, home, participant)
}

pub async fn leader(cluster: &Cluster, shard: &v1::Shard) -> usize {
    cluster.leader_of(shard.shard_id).await
}

pub fn caller(cluster: &Cluster, shard: &v1::Shard) -> Caller {
    Caller::new(cluster.control.clone(), shard.clone())
}

pub async fn number(cluster: &Cluster, shard: &v1::Shard, key: &str) -> i64 {
    let record = caller(cluster, shard).get(key).await;
    record.map_or(0, |record| String::from_utf8_lossy(&record.value).parse().expect("a number"))
}

/// Reads a key, and returns its check.
pub async fn check_of(cluster: &Cluster, shard: &v1::Shard, key: &str) -> v1::Check {
    let get = v1::GetRequest { keys: vec![key.to_owned().into()], wants_checks: true, ..Default::default() };
    match caller(cluster, shard).call(Op::Get(get), None).await {
        Ok(Answer::Get(mut response)) => v1::Check { start: at(key), ..response.checks.remove(0) },
        other => panic!("a get was answered with {other:?}"),
    }
}

/// Returns the locks and commit records of the replica on a node.
pub async fn unfinished(cluster: &Cluster, i: usize, shard: &v1::Shard) -> Option<v1::LockReport> {
    let store_id = cluster.nodes[i].store_id;
    let replica = shard.replicas.iter().find(|replica| replica.store_id == store_id).expect("a replica");
    let request = v1::ForceReplicaRequest {
        authority: cluster.authority(store_id),
        shard_id: shard.shard_id,
        replica_id: replica.replica_id,
        order: None,
    };
    let answer = cluster.admin(i).force_replica(request).await.expect("an answer").into_inner();
    assert_eq!(answer.error, None);
    answer.locks
}

/// Waits until the replica on a node has neither locks nor commit records.
pub async fn settled(cluster: &Cluster, i: usize, shard: &v1::Shard) {
    let began = std::time::Instant::now();
    while let Some(left) = unfinished(cluster, i, shard).await {
        assert!(began.elapsed() < PATIENCE, "shard {} keeps {left:?}", shard.shard_id);
        cluster.control.next_heartbeat().await;
    }
}

pub fn part(
    shard: &v1::Shard,
    checks: Vec<v1::Check>,
    mut mutations: Vec<v1::Mutation>,
) -> v1::TransactionPart {
    for mutation in &mut mutations {
        mutation.key = encode_key(Partitioning::Range, &mutation.key, b"");
    }
    let address = v1::ShardAddress {
        table_id: shard.table_id,
        shard_id: shard.shard_id,
        epoch: shard.epoch,
        store_ids: shard.replicas.iter().map(|replica| replica.store_id).collect(),
    };
    v1::TransactionPart { shard: Some(address), checks, mutations, ..Default::default() }
}

pub fn writes(shard: &v1::Shard, mutations: Vec<v1::Mutation>) -> v1::TransactionPart {
    part(shard, Vec::new(), mutations)
}

/// One transaction, which keeps its request id.
#[derive(Clone)]
pub struct Commit {
    pub request: v1::CommitRequest,
    pub id: v1::RequestId,
    control: Arc<FakeControl>,
}

impl Commit {
    pub fn new(cluster: &Cluster, mut parts: Vec<v1::TransactionPart>) -> Self {
        static SEQUENCE: AtomicU64 = AtomicU64::new(1);
        let (seq, mut indexes) = (SEQUENCE.fetch_add(1, Ordering::Relaxed), 0..);
        for part in &mut parts {
            part.indexes = indexes.by_ref().take(part.mutations.len()).collect();
        }
        Self {
            request: v1::CommitRequest { parts, wants_results: true, began_ms: START_MS + seq },
            id: v1::RequestId { client: 1000 + seq, seq: 1, first_attempt_ms: START_MS },
            control: cluster.control.clone(),
        }
    }

    fn home(&self) -> Caller {
        let v1::ShardAddress { table_id, shard_id, epoch, .. } =
            self.request.parts[0].shard.clone().expect("an address");
        Caller::new(self.control.clone(), v1::Shard { table_id, shard_id, epoch, ..Default::default() })
    }

    /// Sends one attempt in the background. It yields `None` if the connection breaks.
    pub fn begin(&self, store: u64) -> tokio::task::JoinHandle<Option<Result<Answer, v1::Error>>> {
        let (home, op) = (self.home(), Op::Commit(self.request.clone()));
        let header = v1::Header { request_id: Some(self.id), deadline_ms: 30_000, ..home.header(store) };
        tokio::spawn(async move { home.attempt(store, header, op).await })
    }

    /// Retries until there is an outcome, or an error that a retry would not cure.
    pub async fn run(&self) -> Result<v1::CommitResponse, ErrorCode> {
        use ErrorCode::{Ambiguous, DeadlineExceeded, NotLeader, ServerBusy, Splitting, Unavailable};
        let (home, began) = (self.home(), std::time::Instant::now());
        loop {
            let answer = home.call(Op::Commit(self.request.clone()), Some(self.id)).await;
            let Answer::Commit(response) = answer.map_err(|error| error.code())? else {
                panic!("not a commit")
            };
            match response.part_error.as_ref().map(v1::Error::code) {
                None => return Ok(response),
                Some(Ambiguous | DeadlineExceeded | NotLeader | ServerBusy | Splitting | Unavailable) => {}
                Some(code) => return Err(code),
            }
            assert!(began.elapsed() < PATIENCE, "{response:?}");
            self.control.next_heartbeat().await;
        }
    }

    pub async fn outcome(&self) -> Result<Outcome, ErrorCode> {
        self.run().await.map(|response| response.outcome())
    }
}
