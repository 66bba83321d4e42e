//! A small client: one session a store, follows leaders, retries what is safe to retry.

use super::{FakeControl, PATIENCE};
use bytes::Bytes;
use std::cmp::Ordering::{Equal, Less};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use undb_proto::v1;
use undb_proto::v1::ErrorCode;
use undb_proto::v1::kv_client::KvClient;
use undb_runtime::{Waiters, rpc};
use undb_types::{Partitioning, encode_key};
use v1::kv_request::Op;
use v1::kv_response::Result as Answer;

struct Session {
    requests: mpsc::Sender<v1::KvRequests>,
    /// A caller receives `None` if the session breaks.
    waiting: Arc<Waiters<Option<v1::KvResponse>>>,
}

#[derive(Clone)]
pub struct Caller {
    inner: Arc<Inner>,
}

struct Inner {
    control: Arc<FakeControl>,
    shard: v1::Shard,
    sessions: tokio::sync::Mutex<HashMap<String, Arc<Session>>>,
    guess: AtomicU64,
    ids: AtomicU64,
    /// What the last answer said of the time.
    now_ms: AtomicU64,
}

impl Session {
    async fn open(address: &str) -> Result<Session, String> {
        let (requests, outbound) = mpsc::channel(64);
        let mut client = KvClient::new(rpc::channel(address).map_err(|e| e.to_string())?)
            .max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let answered = client.session(ReceiverStream::new(outbound)).await.map_err(|e| e.to_string())?;
        let mut inbound = answered.into_inner();
        let waiting = Arc::new(Waiters::default());
        let answers = waiting.clone();
        tokio::spawn(async move {
            while let Ok(Some(message)) = inbound.message().await {
                for response in message.responses {
                    answers.answer(response.id, Some(response));
                }
            }
            answers.end(|| None);
        });
        Ok(Session { requests, waiting })
    }
}

impl Caller {
    pub fn new(control: Arc<FakeControl>, shard: v1::Shard) -> Self {
        let inner = Inner {
            control,
            shard,
            sessions: Default::default(),
            guess: AtomicU64::new(1),
            ids: AtomicU64::new(1),
            now_ms: AtomicU64::new(0),
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn header(&self, store_id: u64) -> v1::Header {
        v1::Header {
            cluster_id: "test".into(),
            incarnation: 1,
            table_id: self.inner.shard.table_id,
            shard_id: self.inner.shard.shard_id,
            epoch: self.inner.shard.epoch,
            store_id,
            deadline_ms: 5_000,
            ..Default::default()
        }
    }

    /// One attempt at one store; `None`: the connection broke, so the outcome is not known.
    pub async fn attempt(&self, store: u64, header: v1::Header, op: Op) -> Option<Result<Answer, v1::Error>> {
        let address = self.inner.control.address_of(store)?;
        let session = {
            let mut sessions = self.inner.sessions.lock().await;
            match sessions.get(&address) {
                Some(session) if !session.requests.is_closed() => session.clone(),
                _ => {
                    let session = Arc::new(Session::open(&address).await.ok()?);
                    sessions.insert(address.clone(), session.clone());
                    session
                }
            }
        };
        let id = self.inner.ids.fetch_add(1, Ordering::Relaxed);
        let answer = session.waiting.wait(id);
        let request = v1::KvRequest { id, header: Some(header), op: Some(encoded(op)) };
        let sent = session.requests.send(v1::KvRequests { requests: vec![request] }).await;
        let answer = match (sent, answer) {
            (Ok(()), Some(answer)) => {
                tokio::time::timeout(PATIENCE, answer).await.ok().and_then(|a| a.ok()?)
            }
            _ => None,
        };
        if answer.is_none() {
            self.inner.sessions.lock().await.remove(&address);
        }
        let answer = answer?;
        self.inner.now_ms.store(answer.now_ms, Ordering::Relaxed);
        match answer.result? {
            Answer::Error(error) => Some(Err(error)),
            other => Some(Ok(decoded(other))),
        }
    }

    /// The time by the last answer; 0: it did not say.
    pub fn now_ms(&self) -> u64 {
        self.inner.now_ms.load(Ordering::Relaxed)
    }

    /// Until it succeeds or is refused for good. `Ambiguous` is asked again only with a request id.
    pub async fn call(&self, op: Op, id: Option<v1::RequestId>) -> Result<Answer, v1::Error> {
        let read = !matches!(op, Op::Write(_));
        let started = tokio::time::Instant::now();
        let mut refused_at_our_version = None;
        loop {
            let store = self.inner.guess.load(Ordering::Relaxed);
            let mut header = v1::Header { request_id: id, ..self.header(store) };
            if !read && id.is_none() {
                // This write cannot be repeated, so a busy machine must not make it time out.
                header.deadline_ms = PATIENCE.as_millis() as u32 * 3 / 4;
            }
            let error = match self.attempt(store, header, op.clone()).await {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(error)) => error,
                None => {
                    // The store may be down. The caller's next write must not ask it again.
                    self.guess_the_store_after(store);
                    undb_proto::wire_error(ErrorCode::Ambiguous, "the connection broke")
                }
            };
            let unknown = matches!(error.code(), ErrorCode::Ambiguous | ErrorCode::DeadlineExceeded);
            if unknown && !read && id.is_none() {
                return Err(error);
            }
            match error.code() {
                ErrorCode::NotLeader if error.leader_store_id != 0 => {
                    self.inner.guess.store(error.leader_store_id, Ordering::Relaxed);
                }
                ErrorCode::NotLeader
                | ErrorCode::Unavailable
                | ErrorCode::Ambiguous
                | ErrorCode::ShardNotFound => self.guess_the_store_after(store),
                ErrorCode::EpochNotMatch => match self.compare_version(&error) {
                    // This store has not heard yet of what the caller knows.
                    Some(Less) => {}
                    // The store may have reached the caller's version between its check and its description of the shard.
                    // Versions only grow, so its next refusal is final.
                    Some(Equal) if refused_at_our_version != Some(store) => {
                        refused_at_our_version = Some(store)
                    }
                    _ => return Err(error),
                },
                ErrorCode::ServerBusy
                | ErrorCode::DeadlineExceeded
                | ErrorCode::RecoveryInProgress
                | ErrorCode::Splitting => {}
                _ => return Err(error),
            }
            assert!(
                started.elapsed() < PATIENCE,
                "no answer to {op:?}; store {store} said {error:?}; the stores report {:?}",
                self.inner.control.state.lock().heartbeats
            );
            self.inner.control.next_heartbeat().await;
        }
    }

    fn guess_the_store_after(&self, store: u64) {
        let stores = self.inner.control.state.lock().stores.len() as u64;
        self.inner.guess.store(store % stores + 1, Ordering::Relaxed);
    }

    /// Compares the shard's version in an error with the caller's. Returns `None` if the error does not describe the shard.
    fn compare_version(&self, error: &v1::Error) -> Option<std::cmp::Ordering> {
        let ours = &self.inner.shard;
        let theirs = error.shards.iter().find(|shard| shard.shard_id == ours.shard_id)?;
        Some(theirs.epoch?.version.cmp(&ours.epoch?.version))
    }

    pub async fn write(
        &self,
        mutations: Vec<v1::Mutation>,
        id: Option<v1::RequestId>,
    ) -> Result<v1::WriteResponse, v1::Error> {
        match self.call(Op::Write(v1::WriteRequest { mutations }), id).await? {
            Answer::Write(response) => Ok(response),
            other => panic!("a write was answered with {other:?}"),
        }
    }

    /// A put without a request id, which may be applied twice.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<v1::WriteResponse, v1::Error> {
        self.write_idempotent(vec![put(key, value)]).await
    }

    /// A write without a request id. It is repeated if an election leaves its outcome unknown, so it may be applied twice.
    pub async fn write_idempotent(
        &self,
        mutations: Vec<v1::Mutation>,
    ) -> Result<v1::WriteResponse, v1::Error> {
        let began = tokio::time::Instant::now();
        loop {
            match self.write(mutations.clone(), None).await {
                Err(error) if error.code() == ErrorCode::Ambiguous && began.elapsed() < PATIENCE => {}
                answer => return answer,
            }
            self.inner.control.next_heartbeat().await;
        }
    }

    /// A put that is safe to retry; `seq` must not repeat within a test.
    pub async fn put_once(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        seq: u64,
    ) -> Result<v1::WriteResponse, v1::Error> {
        let id = v1::RequestId { client: 9, seq, first_attempt_ms: 1_700_000_000_000 };
        self.write(vec![put(key, value)], Some(id)).await
    }

    pub async fn get(&self, key: &str) -> Option<v1::Record> {
        let op = Op::Get(v1::GetRequest {
            keys: vec![Bytes::copy_from_slice(key.as_bytes())],
            ..Default::default()
        });
        match self.call(op, None).await.expect("a read succeeds in the end") {
            Answer::Get(mut response) => response.records.remove(0).record,
            other => panic!("a get was answered with {other:?}"),
        }
    }

    pub async fn scan(&self, request: v1::ScanRequest) -> v1::ScanResponse {
        match self.call(Op::Scan(request), None).await.expect("a read succeeds in the end") {
            Answer::Scan(response) => response,
            other => panic!("a scan was answered with {other:?}"),
        }
    }
}

/// Tests name keys by words; on the wire they are encoded, as the SDK does it. A sort key follows the character `|`.
pub fn encoded(mut op: Op) -> Op {
    let encode = |key: &mut Bytes| {
        let (hash, sort) = key.split_at(key.iter().position(|byte| *byte == b'|').unwrap_or(key.len()));
        *key = encode_key(Partitioning::Range, hash, sort.get(1..).unwrap_or_default());
    };
    match &mut op {
        Op::Get(get) => get.keys.iter_mut().for_each(encode),
        Op::Turn(turn) => turn.prefixes.iter_mut().for_each(encode),
        Op::Write(write) | Op::GuardedWrite(write) => {
            let is_range = |m: &v1::Mutation| matches!(m.op, Some(v1::mutation::Op::DeleteRange(_)));
            write.mutations.iter_mut().filter(|m| !is_range(m)).for_each(|m| encode(&mut m.key));
        }
        Op::Scan(_) | Op::Query(_) | Op::ChangeBounds(_) | Op::SiteWrites(_) => {}
        Op::Commit(_) | Op::Validate(_) | Op::Step(_) | Op::Snapshot(_) => {}
    }
    op
}

fn decoded(mut answer: Answer) -> Answer {
    let decode = |key: &mut Bytes| key.truncate(key.len().saturating_sub(2));
    if let Answer::Scan(scan) = &mut answer {
        scan.records.iter_mut().for_each(|record| decode(&mut record.key));
        decode(&mut scan.next);
    }
    answer
}

pub fn put(key: &str, value: impl Into<Bytes>) -> v1::Mutation {
    let op = v1::mutation::Op::Put(v1::Put { value: value.into(), ..Default::default() });
    mutation(key, op)
}

pub fn mutation(key: &str, op: v1::mutation::Op) -> v1::Mutation {
    v1::Mutation { key: Bytes::copy_from_slice(key.as_bytes()), op: Some(op), ..Default::default() }
}
