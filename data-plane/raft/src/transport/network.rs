//! openraft's network of one group, on the links.
//!
//! A replica that lost entries which it had acknowledged (a log that was cut, a disk that was rolled back, an old
//! id used again) would make openraft panic on its leader. So what each peer acknowledged to this leader is
//! remembered, and such a conflict becomes "unreachable": the leader goes on. Meanwhile the replica gets back what it
//! lost, as soon as it knows of its loss (`refill.rs`).

mod refill;

use super::batch::Request;
use super::link::{Link, LinkError};
use super::peers::{Peers, Traffic};
use super::rate::CopyWork;
use super::turns::{CopyCause, PLANNED_HEADER};
use crate::codec::{self, Append, AppendReply, CodecError};
use crate::config::Timing;
use crate::kinds::{Kinds, LogId, Snapshot, Vote};
use crate::pulse::{Ack, Candidacy, Pulse};
use crate::state_machine::{SnapshotData, StateMachine};
use crate::storage::{GroupLog, blocking};
use crate::{Member, machine::SnapshotSource};
use futures::future::{BoxFuture, FutureExt, MaybeDone, maybe_done};
use futures::stream::{BoxStream, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use undb_proto::v1::raft_message::Body;
use undb_proto::v1::raft_transport_client::RaftTransportClient;
use undb_proto::v1::{ErrorCode, RaftGroup, RaftMessage, SnapshotBegin, SnapshotChunk};
use undb_types::GroupId;

/// Append requests of one group to one peer that are on their way at once.
pub(crate) const PIPELINE_LEN: usize = 16;
/// The most a peer may take for a chunk; longer than it lets a snapshot wait for its turn. Those to other stores wait meanwhile.
const CHUNK_WITHIN: Duration = Duration::from_secs(90);
/// The most a peer may take to install a snapshot after its last chunk.
const INSTALL_WITHIN: Duration = Duration::from_secs(600);

pub(crate) type RpcError = RPCError<Kinds>;

/// The last entry that a peer has acknowledged to a leader (by its vote). A peer that conflicts at or
/// below it has lost what it promised to keep; openraft would panic over that, and with it the store.
type Acked = Arc<Mutex<Option<(Vote, LogId)>>>;

fn acknowledge(acked: &Acked, vote: Vote, last: Option<LogId>) {
    let Some(last) = last else { return };
    let mut acked = acked.lock();
    if acked.is_none_or(|(by, at)| by < vote || (by == vote && at < last)) {
        *acked = Some((vote, last));
    }
}

fn has_lost(acked: &Acked, vote: Vote, conflict: LogId) -> bool {
    acked.lock().is_some_and(|(by, at)| by == vote && conflict.index <= at.index)
}

/// What all clients to one peer share.
#[derive(Clone, Default)]
struct Shared {
    acked: Acked,
    /// Held while the peer gets back what it lost.
    refilling: Arc<tokio::sync::Mutex<()>>,
}

/// What a leader sends from by itself, beside openraft.
struct Own {
    log: GroupLog,
    machine: StateMachine,
}

/// Makes the clients of one group.
pub(crate) struct Network {
    peers: Peers,
    own: Arc<Own>,
    pulse: Arc<Pulse>,
    timing: Timing,
    shared: HashMap<u64, Shared>,
    owner_epoch: u64,
}

impl Network {
    pub fn new(
        peers: Peers,
        log: GroupLog,
        machine: StateMachine,
        pulse: Arc<Pulse>,
        timing: Timing,
    ) -> Self {
        let (own, owner_epoch) = (Arc::new(Own { log, machine }), pulse.owner_epoch.load(Ordering::SeqCst));
        Self { peers, own, pulse, timing, shared: HashMap::new(), owner_epoch }
    }

    pub fn client(&mut self, to: u64, member: &Member, appends: Traffic) -> Client {
        let Shared { acked, refilling } = self.shared.entry(to).or_default().clone();
        let Self { peers, own, pulse, timing, owner_epoch, .. } = self;
        Client(Arc::new(Way {
            peers: peers.clone(),
            own: Arc::downgrade(own),
            owner_epoch: *owner_epoch,
            from: pulse.id,
            pulse: pulse.clone(),
            to,
            member: member.clone(),
            appends: peers.link(member, appends),
            traffic: appends,
            timing: *timing,
            acked,
            refilling,
        }))
    }
}

impl RaftNetworkFactory<Kinds> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node, Traffic::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Client {
        self.client(target, node, Traffic::Control)
    }
}

/// What openraft sends through. Each message on its way has a clone.
#[derive(Clone)]
pub(crate) struct Client(Arc<Way>);

impl std::ops::Deref for Client {
    type Target = Way;

    fn deref(&self) -> &Way {
        &self.0
    }
}

/// One replica's way to another of its group.
pub(crate) struct Way {
    peers: Peers,
    /// Whoever still waits for an answer must not keep the log open when the group is closed.
    own: Weak<Own>,
    owner_epoch: u64,
    from: GroupId,
    pulse: Arc<Pulse>,
    to: u64,
    member: Member,
    /// Where appends go: heartbeats do not wait behind entries.
    appends: Link,
    traffic: Traffic,
    timing: Timing,
    acked: Acked,
    refilling: Arc<tokio::sync::Mutex<()>>,
}

fn unreachable(error: impl ToString) -> RpcError {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl From<CodecError> for RpcError {
    fn from(e: CodecError) -> Self {
        unreachable(e)
    }
}

impl Client {
    async fn ask(
        &self,
        traffic: Traffic,
        action: RPCTypes,
        body: Body,
        within: Duration,
    ) -> Result<Body, RpcError> {
        let header = self.peers.header(self.from, self.to, self.member.store);
        self.peers
            .link(&self.member, traffic)
            .ask(header, body, within)
            .await
            .map_err(|e| self.rpc_error(e, action))
    }

    async fn ask_for_vote(&self, body: Body, option: RPCOption) -> Result<VoteResponse<Kinds>, RpcError> {
        let is_real = matches!(body, Body::Vote(_));
        let reply =
            self.ask(Traffic::Control, RPCTypes::Vote, body, option.soft_ttl()).await.and_then(|body| {
                match body {
                    Body::VoteReply(bytes) if is_real => Ok(codec::decode_vote_reply(bytes)?),
                    Body::PreVoteReply(bytes) if !is_real => Ok(codec::decode_vote_reply(bytes)?),
                    _ => Err(unreachable("unexpected response type")),
                }
            });
        if !reply.as_ref().is_ok_and(|reply| reply.vote_granted) {
            self.pulse.refusals.fetch_add(1, Ordering::Relaxed);
        }
        reply
    }

    fn rpc_error(&self, error: LinkError, action: RPCTypes) -> RpcError {
        match error {
            LinkError::TooLate(timeout) => {
                RPCError::Timeout(Timeout { action, id: self.from.replica.0, target: self.to, timeout })
            }
            other => unreachable(other),
        }
    }

    /// Puts an append on its way; the answer comes with the second future.
    pub async fn start_append(
        self,
        mut request: AppendEntriesRequest<Kinds>,
    ) -> Result<PendingAppend, RpcError> {
        let (vote, prev) = (request.vote, request.prev_log_id);
        let last = request.entries.last().map(|e| e.log_id).or(prev);
        let (link, commit) = (&self.appends, request.leader_commit.map(|id| id.index));
        let ack = Ack { replica: self.to, leader: *vote.leader_id(), sent: Instant::now(), commit };
        let bytes = self.own()?.log.bytes_of(&request.entries);
        // IMPORTANT: before the commands are read. For a store that comes back, all groups wait here at once.
        let share = link.share(bytes).await;
        request.entries = self.own()?.log.fill(request.entries).await.map_err(unreachable)?;
        if let Some(last) = last.filter(|_| last != prev) {
            self.pulse.memory().stalls.sent(self.to, ack.leader, last.index, Instant::now());
        }
        let append = || {
            let group = Some(self.peers.header(self.from, self.to, self.member.store));
            Request { message: RaftMessage { id: 0, group, body: None }, append: Some(Append::of(&request)) }
        };
        let answer = link.send_in(share, append).await;
        Ok(PendingAppend { client: self, vote, prev, last, ack, answer: maybe_done(answer) })
    }

    /// Records what the peer has acknowledged to this leader through the replica's previous owner.
    pub fn note_acknowledged(&self, vote: Vote, last: Option<LogId>) {
        acknowledge(&self.acked, vote, last);
    }

    /// Ends this leader's lease, and returns the request that makes the peer stand for election.
    pub fn start_transfer(
        &self,
        request: TransferLeaderRequest<Kinds>,
    ) -> impl Future<Output = Result<TransferLeaderResponse<Kinds>, RpcError>> + use<> {
        // IMPORTANT: before anybody hears of it. The successor is elected within this leader's lease.
        self.pulse
            .change(|memory| memory.hand_over(*request.from_leader().leader_id(), *request.to_node_id()));
        let (client, body) = (self.clone(), Body::TransferLeader(codec::encode_transfer(&request)));
        async move {
            match client
                .ask(Traffic::Control, RPCTypes::TransferLeader, body, client.timing.election_max)
                .await?
            {
                Body::TransferLeaderReply(bytes) => Ok(codec::decode_transfer_reply(bytes)?),
                _ => Err(unreachable("unexpected response type")),
            }
        }
    }

    /// Waits while the peer's store answers no ping. openraft would try again every second, in each group that it lags behind, for
    /// as long as it is away.
    async fn until_worth_a_try(self) {
        let (pulse, store) = (&self.pulse, self.member.store);
        let mut began_as = None;
        while self.traffic == Traffic::Entries && pulse.pairs.is_silent(store) {
            // Before the look, or a purge in between is missed.
            let replans = pulse.replans.notified();
            // openraft reads a stream to its end even after it has closed it, and keeps the log open meanwhile.
            let Some(leader) = pulse.memory().replicates_to(store) else { return };
            if *began_as.get_or_insert(leader) != leader {
                return;
            }
            // IMPORTANT: openraft purges nothing that it is about to send, and looks again only when that has failed.
            if !self.own().is_ok_and(|own| own.log.purged_index() >= pulse.memory().purge_index) {
                return;
            }
            tokio::select! {
                () = pulse.pairs.while_silent(store) => {}
                () = replans => {}
            }
        }
    }

    /// Ends the stream of entries to a follower that keeps the log above its cap. openraft then purges, and sends a snapshot.
    fn refuse_laggard(&self, matched: Option<LogId>) -> Result<(), RpcError> {
        if matched.map(|id| id.index) >= self.pulse.memory().given_up_index {
            return Ok(());
        }
        tracing::warn!(group = %self.from, to = self.to, "a follower has fallen behind the retained log; \
                                                          sending it a snapshot");
        Err(unreachable("it has fallen behind the retained log"))
    }

    fn own(&self) -> Result<Arc<Own>, RpcError> {
        let is_current = self.pulse.owner_epoch.load(Ordering::SeqCst) == self.owner_epoch;
        self.own.upgrade().filter(|_| is_current).ok_or_else(|| unreachable("the group was closed"))
    }
}

/// An append that has been sent. It resolves to the peer's reply.
pub(crate) struct PendingAppend {
    client: Client,
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    /// What it comes to if the peer takes it.
    ack: Ack,
    answer: MaybeDone<super::link::Answer>,
}

impl Future for PendingAppend {
    type Output = Result<AppendResult<Kinds>, RpcError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(self.poll_reply(context));
        match Pin::new(&mut self.answer).take_output() {
            Some(answer) => Poll::Ready(self.finish(answer)),
            None => Poll::Pending,
        }
    }
}

impl PendingAppend {
    /// Returns the last entry of the append, or the one before it if it is empty.
    pub fn last(&self) -> Option<LogId> {
        self.last
    }

    /// Waits for the reply without taking it.
    pub fn poll_reply(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.answer.poll_unpin(context)
    }

    async fn with_reply(mut self) -> Self {
        std::future::poll_fn(|context| self.poll_reply(context)).await;
        self
    }

    fn finish(&self, answer: Result<Body, LinkError>) -> Result<AppendResult<Kinds>, RpcError> {
        let Self { ref client, vote, prev, last, ack, .. } = *self;
        let reply = match answer {
            Ok(Body::AppendReply(bytes)) => codec::decode_append_reply(bytes)?,
            Ok(_) => return Err(unreachable("unexpected response type")),
            Err(error) => {
                // A busy follower is still working on earlier entries.
                if matches!(error, LinkError::Refused { code, .. } if code != ErrorCode::ServerBusy) {
                    client.pulse.memory().stalls.refused(client.to);
                }
                return Err(client.rpc_error(error, RPCTypes::AppendEntries));
            }
        };
        if reply == AppendReply::Conflict {
            client.pulse.memory().stalls.cancel(client.to);
            if prev.is_some_and(|prev| has_lost(&client.acked, vote, prev)) {
                client.refill(vote);
                return Err(unreachable("the replica has lost entries that it acknowledged"));
            }
        }
        let result = reply.into_result(prev, last)?;
        if let Ok(matched) = result {
            acknowledge(&client.acked, vote, matched);
            let mut memory = client.pulse.memory();
            memory.acknowledge(ack);
            matched.inspect(|synced| memory.stalls.matched(client.to, synced.index));
            drop(memory);
            // Heartbeats and questions hold nothing up.
            if let Some(synced) = matched.filter(|_| last != prev) {
                client.pulse.memory().stalls.acknowledged(client.to, synced.index, Instant::now());
                client.refuse_laggard(matched)?;
            }
        }
        Ok(result)
    }
}

impl RaftNetworkV2<Kinds> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Kinds>,
        _option: RPCOption,
    ) -> Result<AppendResult<Kinds>, RpcError> {
        self.clone().start_append(rpc).await?.await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Kinds>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Kinds>> + OptionalSend + Unpin + 'static,
    {
        let client = self.clone();
        // Each commit would be a message to each follower, and an answer: as much again as a write to a quiet shard costs.
        // The next append says the same, or a heartbeat when none comes. The first request of a stream is a question.
        let (sleeps, mut is_first) = (self.timing.sleeps, true);
        let is_needed = move |request: &AppendEntriesRequest<Kinds>| {
            std::future::ready(std::mem::take(&mut is_first) || !sleeps || !request.entries.is_empty())
        };
        let answers = input
            .filter(is_needed)
            .then(move |request| client.clone().start_append(request))
            .map(|pending| async move { Ok::<_, RpcError>(pending?.with_reply().await) })
            .buffered(PIPELINE_LEN)
            // IMPORTANT: replies are judged in order. A conflict must be compared with all that openraft hears of before it.
            .then(|replied| async move { replied?.await });
        let answers: BoxStream<'s, _> =
            Box::pin(self.clone().until_worth_a_try().map(move |()| answers).flatten_stream());
        Box::pin(std::future::ready(Ok(answers)))
    }

    async fn vote(
        &mut self,
        mut rpc: VoteRequest<Kinds>,
        option: RPCOption,
    ) -> Result<VoteResponse<Kinds>, RpcError> {
        // A leader that has left the fast path has ended its lease, so its followers' promises must not refuse it.
        if let Some(leader) = self.pulse.memory().succeeds_itself(*rpc.vote.leader_id()) {
            rpc.leadership_transfer_from = Some(Vote::new_committed(leader.term, leader.node_id));
        }
        // IMPORTANT: a candidate's own vote counts as soon as another replica grants one.
        if !self.pulse.memory().promise.admit(Candidacy::of(&rpc), Instant::now()) {
            self.pulse.refusals.fetch_add(1, Ordering::Relaxed);
            return Err(unreachable("this replica has promised its leader not to vote"));
        }
        self.ask_for_vote(Body::Vote(codec::encode_vote_request(&rpc)), option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Kinds>,
        option: RPCOption,
    ) -> Result<VoteResponse<Kinds>, RpcError> {
        self.ask_for_vote(Body::PreVote(codec::encode_vote_request(&rpc)), option).await
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Kinds>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Kinds>, RpcError> {
        self.start_transfer(req).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Kinds>, StreamingError<Kinds>> {
        self.pulse.memory().stalls.cancel(self.to);
        if self.pulse.pairs.is_silent(self.member.store) {
            // IMPORTANT: before the wait. It pins files, and the store may be away for hours. openraft takes a new one.
            drop(snapshot);
            return tokio::select! {
                closed = cancel => Err(StreamingError::Closed(closed)),
                () = self.pulse.pairs.while_silent(self.member.store) => Err(unreachable("the store is unresponsive").into()),
            };
        }
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => {
                Ok(sent.inspect_err(|error| {
                    tracing::warn!(group = %self.from, to = self.to, %error, "sending a snapshot failed");
                })?)
            }
        }
    }
}

impl Client {
    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<SnapshotResponse<Kinds>, RpcError> {
        let last = snapshot.meta.last_log_id;
        let hold = self.peers.log_holds().hold(self.from, last.map_or(0, |id| id.index));
        let cause = self.copy_cause(&snapshot);
        let _turn = self.peers.sends(self.member.store).take(cause).await.map_err(unreachable)?;
        let memory = self.peers.all_sends().take(cause).await.map_err(unreachable)?;
        let SnapshotData::Source(source) = snapshot.snapshot else {
            return Err(unreachable("the snapshot has no source"));
        };
        let begin = SnapshotBegin {
            group: Some(RaftGroup {
                cluster_id: self.peers.cluster_id().to_owned(),
                ..self.peers.header(self.from, self.to, self.member.store)
            }),
            vote: codec::encode_vote(&vote),
            meta: codec::encode_snapshot_meta(&snapshot.meta),
        };
        let (out, chunks) = mpsc::channel(1);
        let channel = self
            .peers
            .channel(self.member.store, &self.member.address, Default::default())
            .map_err(unreachable)?;
        let mut client = RaftTransportClient::new(channel);
        let mut request = tonic::Request::new(ReceiverStream::new(chunks));
        if cause == CopyCause::Planned {
            request.metadata_mut().insert(PLANNED_HEADER, tonic::metadata::MetadataValue::from_static("1"));
        }
        let pump = self.pump(begin, cause, source, out);
        let call = async { client.install_snapshot(request).await };
        tokio::pin!(call);
        // The peer may answer before the end: it has what it needs, or refuses.
        let response = tokio::select! {
            response = &mut call => response,
            pumped = pump => {
                pumped?;
                drop(memory);
                let installed = tokio::time::timeout(INSTALL_WITHIN, &mut call).await;
                installed.map_err(|_| unreachable("the peer did not finish installing the snapshot in time"))?
            }
        };
        let reply = response.map_err(unreachable)?.into_inner();
        match reply.error {
            Some(error) => Err(unreachable(error.message)),
            None => {
                let reply = codec::decode_snapshot_reply(reply.reply)?;
                if reply.vote == vote {
                    acknowledge(&self.acked, vote, last);
                    hold.extend_for_catch_up();
                }
                Ok(reply)
            }
        }
    }

    /// A copy is a repair if it goes to a voter, or if a voter is missing or not working.
    fn copy_cause(&self, snapshot: &Snapshot<SnapshotData>) -> CopyCause {
        let members = snapshot.meta.last_membership.membership();
        if members.voter_ids().any(|id| id == self.to) {
            return CopyCause::Repair;
        }
        // Of a joint configuration, only the new half counts.
        let voters = members.get_joint_config().last().into_iter().flatten();
        let voters: Vec<_> = voters.filter_map(|id| Some((*id, members.get_node(id)?.store))).collect();
        CopyCause::for_learner(&voters, &self.pulse)
    }

    /// Reads chunks and hands them to the stream at the host's rate.
    async fn pump(
        &self,
        begin: SnapshotBegin,
        cause: CopyCause,
        source: Box<dyn SnapshotSource>,
        out: mpsc::Sender<SnapshotChunk>,
    ) -> Result<(), RpcError> {
        let sent =
            metrics::counter!("undb_raft_snapshot_sent_bytes_total", "store" => self.peers.store_label());
        let (mut begin, mut source) = (Some(begin), source);
        loop {
            // Before the read: a chunk may be as large as any value.
            let place = tokio::time::timeout(CHUNK_WITHIN, out.reserve()).await;
            let Ok(place) = place.map_err(|_| unreachable("the peer stopped accepting the snapshot"))? else {
                return Ok(());
            };
            let priority =
                self.own.upgrade().map(|own| cause.priority(own.machine.log())).unwrap_or_default();
            let (chunk, rest) =
                blocking(move || priority.run(|| read_chunk(source))).await.map_err(unreachable)?;
            let bytes = chunk.data.len() as u64;
            let rows = self.own.upgrade().map_or(0, |own| own.machine.rows_in_chunk(&chunk.data));
            self.peers.rate().take_chunk(CopyWork::Send, cause, bytes, rows).await;
            sent.increment(bytes);
            place.send(SnapshotChunk { begin: begin.take(), ..chunk });
            let Some(rest) = rest else { return Ok(()) };
            source = rest;
        }
    }
}

/// Returns the next chunk, and the source unless that chunk is the last. Blocks, also to release a source that has ended.
fn read_chunk(
    mut source: Box<dyn SnapshotSource>,
) -> std::io::Result<(SnapshotChunk, Option<Box<dyn SnapshotSource>>)> {
    let data = source.next_chunk()?;
    // The end is a chunk of its own: without it the receiver takes what came for broken.
    let (last, data) = (data.is_none(), data.unwrap_or_default());
    let chunk = SnapshotChunk { begin: None, crc32c: crc32c::crc32c(&data), data, last };
    Ok((chunk, (!last).then_some(source)))
}
