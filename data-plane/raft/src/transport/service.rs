//! What peers call.
//!
//! Messages of one stream reach their groups in the order in which they came; answers go back as
//! they are ready, several in one batch.

use super::turns::{CopyCause, PLANNED_HEADER};
use super::{BATCH_LEN_MAX, Foreground, body_len, receive};
use crate::codec::{self, AppendReply};
use crate::doubt::own_answer;
use crate::driver::after_turn;
use crate::group::Group;
use crate::host::Inner;
use crate::kinds::{Entry, Kinds, LeaderId};
use crate::owner::Reason;
use crate::pulse::{Candidacy, answer_list};
use crate::storage::blocking;
use crate::{DiskRoom, RaftError};
use bytes::Bytes;
use foldhash::HashMap;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{BoxStream, FuturesUnordered, StreamExt, TryStreamExt};
use openraft::EntryPayload;
use openraft::raft::{VoteRequest, VoteResponse};
use prost::Message;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::http;
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};
use undb_proto::v1::raft_message::Body;
use undb_proto::v1::raft_transport_server::{self, RaftTransport, RaftTransportServer};
use undb_proto::v1::{Error, ErrorCode, RaftBatch, RaftGroup, RaftMessage, SnapshotChunk, SnapshotReply};
use undb_proto::wire_error;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, framing};
use undb_types::{GroupId, ReplicaId, ShardId};

/// Requests of one stream to one replica that are worked on at once: twice what a leader has on its way. One that
/// stands still gets no more than that, or what it is asked would fill memory. A large one counts once for each MiB.
const UNANSWERED_MAX: usize = 32;
/// Requests up to this size are not refused for want of memory: votes and heartbeats must pass.
const SMALL_BYTES: usize = 64 << 10;
const EXCHANGE: &str = "/undb.v1.RaftTransport/Exchange";

type Batches = BoxStream<'static, Result<RaftBatch, Status>>;

/// Serves a host's groups to its peers.
#[derive(Clone)]
pub struct Service {
    host: Arc<Inner>,
}

impl Service {
    pub(crate) fn new(host: Arc<Inner>) -> Self {
        Self { host }
    }

    fn answers(&self, incoming: Batches) -> Batches {
        let host = self.host.clone();
        let (out, answers) = mpsc::channel(4);
        // Detached: it ends with its stream or with the host.
        tokio::spawn(async move {
            let ended = host.ended.clone();
            tokio::select! {
                () = ended.cancelled() => {}
                () = after_turn(exchange(host, incoming, out)) => {}
            }
        });
        ReceiverStream::new(answers).boxed()
    }
}

impl NamedService for Service {
    const NAME: &'static str = raft_transport_server::SERVICE_NAME;
}

/// A link is framed by hand: with tonic's buffers each peer would cost its largest message, for as long as it is connected.
impl tower::Service<http::Request<tonic::body::Body>> for Service {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        if request.uri().path() != EXCHANGE {
            return RaftTransportServer::new(self.clone())
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .call(request);
        }
        let incoming = framing::messages(request.into_body(), MESSAGE_BYTES_MAX)
            .map(|message| RaftBatch::decode(message?).map_err(|e| Status::invalid_argument(e.to_string())));
        let answers = self.answers(incoming.boxed()).map_ok(|batch| (batch, ()));
        std::future::ready(Ok(framing::response(answers))).boxed()
    }
}

#[tonic::async_trait]
impl RaftTransport for Service {
    type ExchangeStream = Batches;

    async fn exchange(&self, request: Request<Streaming<RaftBatch>>) -> Result<Response<Batches>, Status> {
        Ok(Response::new(self.answers(request.into_inner().boxed())))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotReply>, Status> {
        let is_planned = request.metadata().contains_key(PLANNED_HEADER);
        let cause = if is_planned { CopyCause::Planned } else { CopyCause::Repair };
        let mut chunks = request.into_inner();
        let mut first = chunks.message().await?.ok_or_else(|| Status::invalid_argument("no chunk"))?;
        let begin = first.begin.take().ok_or_else(|| Status::invalid_argument("no begin"))?;
        let group = match check_address(&self.host, begin.group.as_ref(), false)
            .and_then(|id| find(&self.host, id))
        {
            Ok(group) => group,
            Err(error) => {
                return Ok(Response::new(SnapshotReply { error: Some(error), ..Default::default() }));
            }
        };
        // A snapshot has only what is committed, so the answer of one that knows no voters commits nothing.
        if let Err(error) = refuse_in_doubt(may_listen(&group)) {
            return Ok(Response::new(SnapshotReply { error: Some(error), ..Default::default() }));
        }
        // Before any of it is taken: a tree in the making needs room beside the old one.
        if self.host.neighbours.disk() == DiskRoom::Exhausted {
            return Ok(Response::new(SnapshotReply { error: Some(disk_full()), ..Default::default() }));
        }
        let bad = |e: codec::CodecError| Status::invalid_argument(e.to_string());
        let vote = codec::decode_vote(begin.vote).map_err(bad)?;
        if let Err(error) = group.refuse_earlier_generation(vote.leader_id()) {
            return Ok(Response::new(SnapshotReply { error: Some(error), ..Default::default() }));
        }
        let meta = codec::decode_snapshot_meta(begin.meta).map_err(bad)?;
        tracing::info!(group = %group.id(), "receiving a snapshot");
        let received = tokio::select! {
            () = self.host.ended.cancelled() => Err(io::Error::other("the store is shutting down")),
            received = receive::receive(&self.host.installs, cause, &group, vote, meta, first, chunks) => received,
        };
        let reply = match received {
            Ok(reply) => SnapshotReply { reply, error: None },
            Err(error) => {
                tracing::warn!(group = %group.id(), %error, "receiving a snapshot failed");
                let error = wire_error(ErrorCode::Unavailable, error.to_string());
                SnapshotReply { error: Some(error), ..Default::default() }
            }
        };
        Ok(Response::new(reply))
    }
}

/// How many requests a replica has not answered yet. Those that do not wait for its group do not count.
#[derive(Default)]
struct Unanswered(HashMap<Called, usize>);

/// A replica, as its peers call it: (shard, replica).
type Called = (u64, u64);

impl Unanswered {
    /// Whom a request waits for.
    fn called(message: &RaftMessage) -> Option<Called> {
        let waits = !matches!(
            message.body,
            Some(Body::Ask(_) | Body::Position(_) | Body::Ping(_) | Body::Leads(_) | Body::Heartbeats(_))
        );
        message.group.as_ref().map(|group| (group.shard_id, group.to_replica)).filter(|_| waits)
    }

    fn is_full(&self, called: Option<Called>) -> bool {
        called.and_then(|called| self.0.get(&called)).is_some_and(|count| *count >= UNANSWERED_MAX)
    }

    fn add(&mut self, called: Option<Called>, weight: usize) {
        if let Some(called) = called {
            *self.0.entry(called).or_default() += weight;
        }
    }

    fn remove(&mut self, called: Option<Called>, weight: usize) {
        let Some(called) = called else { return };
        let Some(count) = self.0.get_mut(&called) else { return };
        *count -= weight;
        if *count == 0 {
            self.0.remove(&called);
        }
    }
}

async fn exchange(host: Arc<Inner>, mut incoming: Batches, out: mpsc::Sender<Result<RaftBatch, Status>>) {
    let mut pending = FuturesUnordered::new();
    let mut unanswered = Unanswered::default();
    let mut ready = Vec::new();
    // Whether a message of this stream has named this cluster and this store.
    let mut is_named = false;
    let (guard, mut peer) = (host.peers.rollback_guard(), None);
    loop {
        tokio::select! {
            biased;
            Some((called, weight, answer)) = pending.next(), if !pending.is_empty() => {
                unanswered.remove(called, weight);
                ready.push(answer);
            }
            batch = incoming.try_next() => {
                let Ok(Some(batch)) = batch else { return };
                // The marks in a batch for another store or cluster are not about this host's disk.
                let first = batch.messages.first().and_then(|message| message.group.as_ref());
                if is_named || check_address(&host, first, false).is_ok() {
                    let Ok(()) = guard.check_batch(&batch) else { return };
                    peer = batch.news.map(|news| news.store);
                }
                host.neighbours.hear(batch.news.as_ref());
                for message in batch.messages {
                    let id = match check_address(&host, message.group.as_ref(), is_named) {
                        Ok(id) => id,
                        Err(error) => {
                            ready.push(RaftMessage { id: message.id, group: None, body: Some(Body::Error(error)) });
                            continue;
                        }
                    };
                    is_named = true;
                    let called = Unanswered::called(&message);
                    if unanswered.is_full(called) {
                        ready.push(refused(message.id));
                        continue;
                    }
                    let weight = (body_len(&message) >> 20).max(1);
                    // Taken here, so that requests also count while they wait for their driver.
                    let Some(memory) = reserve_memory(&host, &message) else {
                        ready.push(refused(message.id));
                        continue;
                    };
                    let (number, sender) = (message.id, message.group.map_or(0, |group| group.from_replica));
                    let answer = handle(&host, id, sender, message.body).map(move |answered| {
                        drop(memory);
                        let body = Some(answered.unwrap_or_else(Body::Error));
                        (called, weight, RaftMessage { id: number, group: None, body })
                    });
                    // IMPORTANT: appends that overtake each other look like conflicts to their group. The first poll
                    // hands an append to its replica's owner.
                    let mut answer = answer.boxed();
                    match futures::poll!(&mut answer) {
                        Poll::Ready((.., answer)) => ready.push(answer),
                        Poll::Pending => {
                            unanswered.add(called, weight);
                            pending.push(answer);
                        }
                    }
                }
            }
        }
        while ready.len() < BATCH_LEN_MAX
            && let Some(Some((called, weight, answer))) = pending.next().now_or_never()
        {
            unanswered.remove(called, weight);
            ready.push(answer);
        }
        if !ready.is_empty() {
            let (news, marks) = (Some(host.neighbours.say()), peer.and_then(|peer| guard.marks_for(peer)));
            let batch = RaftBatch { messages: std::mem::take(&mut ready), news, marks };
            if out.send(Ok(batch)).await.is_err() {
                return;
            }
        }
    }
}

fn refused(id: u64) -> RaftMessage {
    let error = wire_error(ErrorCode::ServerBusy, "the store is still working on earlier requests");
    RaftMessage { id, group: None, body: Some(Body::Error(error)) }
}

fn find(host: &Inner, id: GroupId) -> Result<Group, Error> {
    host.find(id)
        .ok_or_else(|| wire_error(ErrorCode::ShardNotFound, format!("replica {id} is not open here")))
}

/// Returns the replica that a request is for, if it is for this store and cluster.
fn check_address(host: &Inner, group: Option<&RaftGroup>, may_be_short: bool) -> Result<GroupId, Error> {
    let group = group.ok_or_else(|| wire_error(ErrorCode::InvalidArgument, "the message names no group"))?;
    let id = GroupId { shard: ShardId(group.shard_id), replica: ReplicaId(group.to_replica) };
    if may_be_short && group.cluster_id.is_empty() && group.to_store == 0 {
        return Ok(id);
    }
    if group.cluster_id != host.options.cluster_id {
        return Err(wire_error(ErrorCode::ClusterMismatch, "this store belongs to another cluster"));
    }
    if group.to_store != host.options.store {
        host.misdirected.store(true, Ordering::Relaxed);
        if host.find(id).is_some() {
            host.mistaken.store(true, Ordering::Relaxed);
        }
        let message = format!("this is store {}, not {}", host.options.store, group.to_store);
        return Err(wire_error(ErrorCode::StoreMismatch, message));
    }
    Ok(id)
}

/// Returns `None` if the store has no memory left for a large request. A small request needs no permit.
fn reserve_memory(host: &Inner, message: &RaftMessage) -> Option<Option<OwnedSemaphorePermit>> {
    match u32::try_from(body_len(message).saturating_sub(SMALL_BYTES)).unwrap_or(u32::MAX) {
        0 => Some(None),
        bytes => host.received.clone().try_acquire_many_owned(bytes).ok().map(Some),
    }
}

/// Each append allocates this future. The allocator serves it from the thread's cache as long as it is at most 1 KiB.
async fn handle(host: &Inner, replica: GroupId, sender: u64, body: Option<Body>) -> Result<Body, Error> {
    match body {
        Some(Body::Ping(ping)) => Ok(Body::PingReply(host.pairs.answer(ping))),
        Some(Body::Heartbeats(list)) => Ok(Body::HeartbeatsReply(answer_list(host, &list))),
        body => {
            let group = find(host, replica)?;
            answer(&group, sender, body).await
        }
    }
}

/// A request's answer.
async fn answer(group: &Group, sender: u64, body: Option<Body>) -> Result<Body, Error> {
    let owner = &group.inner.owner;
    let stopped = |e: &dyn std::fmt::Display| wire_error(ErrorCode::Unavailable, e.to_string());
    let bad = |e: codec::CodecError| wire_error(ErrorCode::InvalidArgument, e.to_string());
    let own_vote = || group.inner.view.read(|metrics| metrics.vote);
    if matches!(body, Some(Body::Position(_) | Body::Leads(_) | Body::ReadIndex(_) | Body::Ask(_))) {
        group.refuse_previous_member(sender)?;
    }
    match body {
        Some(Body::Append(bytes)) => {
            let request = codec::decode_append(bytes).map_err(bad)?;
            group.refuse_earlier_generation(request.vote.leader_id())?;
            group.refuse_overwrite_of_committed(&request)?;
            if !request.entries.is_empty() && !group.has_room_to_follow(&request) {
                return Err(disk_full());
            }
            // IMPORTANT: before the append. A vote that is recalled meanwhile has not judged it.
            let may_follow = group.inner.doubt.may_follow();
            refuse_in_doubt(may_follow || may_listen(group))?;
            commands(&request.entries).for_each(|command| group.inner.shared.prefetch(command));
            let last = request.last_log_id();
            // No client waits for entries that are committed already, such as those of a replica that catches up.
            let awaited = commands(&request.entries).next_back().filter(|_| last > request.leader_commit);
            let awaited = awaited.map(|command| (command.clone(), Instant::now()));
            // Tokio's budget would split the replies to one sync into many batches.
            let reply = tokio::task::unconstrained(owner.append(request))
                .await
                .map_err(|_| stopped(&RaftError::Closed))?;
            let reply = reply.map_err(|e| stopped(&e))?;
            if let Some((command, began)) = awaited {
                let is_write = || group.inner.shared.grows(&command);
                group.inner.peers.rate().note_if(Foreground::Append, began.elapsed(), is_write);
            }
            // One that only listens says no more than where the leader has to begin.
            refuse_in_doubt(may_follow || reply == AppendReply::Conflict)?;
            Ok(Body::AppendReply(codec::encode_append_reply(&reply)))
        }
        Some(Body::Vote(bytes)) => {
            let request = codec::decode_vote_request(bytes).map_err(bad)?;
            group.refuse_earlier_generation(request.vote.leader_id())?;
            // A leader that transfers its leadership has given up its lease, but not that of a later leader.
            if request.leadership_transfer_from.is_none_or(|from| from.leader_id() < own_vote().leader_id()) {
                refuse_while_quiet(group)?;
            }
            refuse_in_doubt(group.inner.doubt.may_vote(&request, true))?;
            refuse_if_promised(group, &request)?;
            if let Some(refusal) = group.refuse_on_fast_path(&request) {
                return Ok(Body::VoteReply(codec::encode_vote_reply(&refusal)));
            }
            // IMPORTANT: before the vote is admitted. The fast path forgets the admitted candidates when it takes over.
            let raft = owner.demand(Reason::Vote).await.map_err(|e| stopped(&e))?;
            if !group.inner.pulse.memory().promise.admit(Candidacy::of(&request), Instant::now()) {
                return Err(promised());
            }
            // Boxed, as all that is rare here: this future is made for each append, and is as large as its largest part.
            let reply = Box::pin(raft.vote(request)).await.map_err(|e| stopped(&e))?;
            if reply.vote_granted {
                // IMPORTANT: before the answer leaves. openraft's metrics may still say that this replica leads.
                group.inner.pulse.change(|memory| memory.grant(*reply.vote.leader_id()));
            }
            Ok(Body::VoteReply(codec::encode_vote_reply(&reply)))
        }
        Some(Body::PreVote(bytes)) => {
            refuse_while_quiet(group)?;
            let request = codec::decode_vote_request(bytes).map_err(bad)?;
            group.refuse_earlier_generation(request.vote.leader_id())?;
            refuse_in_doubt(group.inner.doubt.may_vote(&request, false))?;
            let refusal = refuse_for_leader(group, request.vote.leader_id().node_id);
            let reply = match refusal.or_else(|| group.refuse_on_fast_path(&request)) {
                Some(refusal) => refusal,
                None => {
                    refuse_if_promised(group, &request)?;
                    let raft = owner.demand(Reason::Vote).await.map_err(|e| stopped(&e))?;
                    Box::pin(raft.pre_vote(request)).await.map_err(|e| stopped(&e))?
                }
            };
            Ok(Body::PreVoteReply(codec::encode_vote_reply(&reply)))
        }
        Some(Body::TransferLeader(bytes)) => {
            let request = codec::decode_transfer(bytes).map_err(bad)?;
            group.refuse_earlier_generation(request.from_leader().leader_id())?;
            refuse_in_doubt(group.inner.doubt.may_follow())?;
            let raft = owner.demand(Reason::Transfer).await.map_err(|e| stopped(&e))?;
            Box::pin(group.prepare_for_transfer(&raft, &request)).await;
            let reply = Box::pin(raft.handle_transfer_leader(request)).await.map_err(|e| stopped(&e))?;
            Ok(Body::TransferLeaderReply(codec::encode_transfer_reply(&reply)))
        }
        Some(Body::Position(acknowledged)) => {
            if !acknowledged.is_empty() {
                group.check_acknowledged(codec::decode_position(acknowledged).map_err(bad)?.position);
            }
            Ok(Body::PositionReply(codec::encode_position(&own_answer(group))))
        }
        Some(Body::Leads(vote)) => {
            let leader = *codec::decode_vote(vote).map_err(bad)?.leader_id();
            Ok(Body::LeadsReply(group.inner.pulse.memory().leads_as(leader)))
        }
        Some(Body::ReadIndex(_)) => {
            Box::pin(group.read_index()).await.map(Body::ReadIndexReply).map_err(|e| stopped(&e))
        }
        Some(Body::Ask(question)) => {
            let shared = group.inner.shared.clone();
            let answered = blocking(move || shared.answer(question)).await;
            answered.map(Body::AskReply).map_err(|e| wire_error(ErrorCode::Unavailable, e.to_string()))
        }
        _ => Err(wire_error(ErrorCode::NotSupported, "a message type that this version does not support")),
    }
}

/// The leases of a group that sleeps are over, so openraft would help anybody to depose a leader that is well.
fn refuse_for_leader(group: &Group, candidate: u64) -> Option<VoteResponse<Kinds>> {
    let (status, pulse) = (group.status(), &group.inner.pulse);
    let leader =
        LeaderId { term: status.term, node_id: status.leader.filter(|leader| *leader != candidate)? };
    let is_well = match status.is_leader {
        true => pulse.memory().leads_as(leader),
        false => group.vouched_leader_age().is_some_and(|age| age < group.inner.timing.election_max),
    };
    if status.is_leader && status.voters.contains_key(&candidate) {
        // Either a heartbeat calms the candidate, or this leader finds that it has no quorum.
        pulse.change(|memory| memory.want_quorum(Instant::now()));
    }
    is_well.then(|| VoteResponse::new(group.inner.view.read(|metrics| metrics.vote), None, false))
}

fn commands(entries: &[Entry]) -> impl DoubleEndedIterator<Item = &Bytes> {
    entries.iter().filter_map(|entry| match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.0),
        _ => None,
    })
}

fn refuse_if_promised(group: &Group, request: &VoteRequest<Kinds>) -> Result<(), Error> {
    match group.inner.pulse.memory().promise.forbids(Candidacy::of(request), Instant::now()) {
        true => Err(promised()),
        false => Ok(()),
    }
}

fn promised() -> Error {
    wire_error(ErrorCode::Unavailable, "a leader lease that this replica granted is still valid")
}

fn disk_full() -> Error {
    wire_error(ErrorCode::DiskFull, "the disk of this store is full")
}

/// True when it takes what a leader sends. A replica that knows no voters has no other way to learn whom to ask.
fn may_listen(group: &Group) -> bool {
    group.inner.doubt.may_follow() || group.status().voters.is_empty()
}

fn refuse_in_doubt(is_allowed: bool) -> Result<(), Error> {
    match is_allowed {
        true => Ok(()),
        false => {
            Err(wire_error(ErrorCode::RecoveryInProgress, "its log may lack a vote or acknowledged entries"))
        }
    }
}

fn refuse_while_quiet(group: &Group) -> Result<(), Error> {
    match group.inner.quiet_until {
        Some(until) if Instant::now() < until => Err(wire_error(
            ErrorCode::RecoveryInProgress,
            "recently restarted; a leader lease that it granted may still be valid",
        )),
        _ => Ok(()),
    }
}
