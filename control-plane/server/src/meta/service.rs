//! The Meta service of one member. The leader proposes and lets watch; the others name it.

use super::Config;
use super::cold::Cold;
use super::directory::IdentityFile;
use super::disk::Disk;
use super::level::Watchers;
use super::machine::{MetaMachine, Next};
use super::mirrors::Mirrors;
use super::peers::{Peers, member_of};
use super::survey::Around;
use super::time::LeaderTime;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use undb_meta::GIVEN_UP;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{Barrier, Group, GroupStatus, Host, RaftError};
use undb_runtime::Tasks;

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(200);
const EVENTS_QUEUED_MAX: usize = 64;
pub(super) const STRANGER: &str = "its directory was empty when it started, and its former group is \
                                   running without it. Stop it, move its directory away, list the other \
                                   members in `join` instead of `members`, restart it, and run `undb meta \
                                   replace` to replace the lost member with it";

/// What this process has of the group.
#[derive(Clone)]
pub(super) struct Replica {
    pub machine: Arc<MetaMachine>,
    /// Once it is a member (`join`).
    pub group: Option<Group>,
}

/// What the service is made of.
pub(super) struct Parts {
    pub config: Config,
    pub cluster_id: String,
    /// Where others reach this process.
    pub advertise: String,
    /// The number of the directory.
    pub volume: u64,
    // Leaf lock. Another one once the group has begun anew with this member (`anew`).
    pub replica: RwLock<Replica>,
    // Leaf lock. Why it is no member.
    pub waits_for: Mutex<String>,
    /// Where peers find the group.
    pub host: Host,
    /// Its id, when by its configuration it is the only member.
    pub alone: Option<u64>,
    pub disk: Disk,
    pub identity: IdentityFile,
    pub peers: Peers,
    // Leaf lock.
    pub around: Mutex<Around>,
    pub watchers: Watchers,
    // Held from the first question to the others until the group has begun anew, or has not.
    pub recovers: Arc<tokio::sync::Mutex<()>>,
    // Leaf lock. When another process last proved that this empty cluster had metadata before.
    pub false_start: Mutex<Option<tokio::time::Instant>>,
    pub cold: Cold,
    pub mirrors: Mirrors,
    pub time: LeaderTime,
    pub tasks: Tasks,
}

/// Clones are the same member.
#[derive(Clone)]
pub(super) struct MetaService(pub(super) Arc<Parts>);

impl MetaService {
    pub fn new(parts: Parts) -> Self {
        Self(Arc::new(parts))
    }

    /// It is a member from now on.
    pub fn begin(&self, group: Group) {
        self.0.replica.write().group = Some(group);
        self.0.mirrors.forget();
    }

    /// Why it is none yet; true when that is news.
    pub fn waits_for(&self, why: String) -> bool {
        let mut known = self.0.waits_for.lock();
        let is_new = *known != why;
        *known = why;
        is_new
    }

    pub fn peers(&self) -> &Peers {
        &self.0.peers
    }

    pub fn replica(&self) -> Replica {
        self.0.replica.read().clone()
    }

    pub fn machine(&self) -> Arc<MetaMachine> {
        self.0.replica.read().machine.clone()
    }

    /// `Err`: the disk is full, which one, and what to do.
    pub fn has_room(&self) -> Result<(), String> {
        self.0.disk.has_room()
    }

    pub(super) fn group(&self) -> Result<Group, RaftError> {
        let member = self.replica().group.filter(|group| !self.is_stranger(group) && !self.is_given_up());
        member.ok_or(RaftError::NotLeader { leader: None, term: 0 })
    }

    /// A group that has grown from one goes on, and calls this member by the number of a directory that was lost. The
    /// process knows only itself, so it has begun an empty group beside theirs: it must lead nobody.
    pub(super) fn is_stranger(&self, group: &Group) -> bool {
        let stranger = self.0.host.is_mistaken()
            && self.0.alone == Some(group.id().replica.0)
            && group.status().voters.len() <= 1;
        if stranger && self.waits_for(STRANGER.into()) {
            tracing::error!(why = STRANGER, "not a metadata member");
        }
        stranger
    }

    /// Of the group, or why there is none.
    pub fn status(&self) -> Result<GroupStatus, String> {
        self.group()
            .map(|group| group.status())
            .map_err(|_| format!("not a member yet: {}", self.0.waits_for.lock()))
    }

    /// Waits until this member leads a cluster without identity, and gives it one. Ends when it has.
    pub async fn keep_identity(&self) {
        let Ok(mut watch) = self.group().map(|group| group.watch()) else { return };
        loop {
            if self.machine().read(|s| !s.cluster().cluster_id.is_empty()) {
                return;
            }
            if watch.status().is_leader {
                let init = v1::InitCluster { cluster_id: self.0.cluster_id.clone() };
                let op = Some(v1::meta_command::Op::InitCluster(init));
                let command = v1::MetaCommand { op, ..Default::default() };
                if self.propose(command).await.is_ok() {
                    continue;
                }
                tokio::time::sleep(RETRY_AFTER).await;
            } else if !watch.changed().await {
                return;
            }
        }
    }

    /// Stamps the time of metadata, and proposes.
    pub(super) async fn propose(
        &self,
        mut command: v1::MetaCommand,
    ) -> Result<v1::ProposeResponse, RaftError> {
        // Members that were given up may never meet the one that has begun anew, only stores that have. An empty one could
        // not begin anew in its turn, so it is refused below and no more.
        if let Some(v1::meta_command::Op::RaiseIncarnation(seen)) = &command.op
            && !self.machine().read(undb_meta::State::is_blank)
        {
            self.0.peers.note_incarnation(seen.seen_incarnation);
        }
        let group = self.group()?;
        let status = group.status();
        if !status.is_leader {
            return Err(RaftError::NotLeader { leader: status.leader_at(), term: status.term });
        }
        if let Some(error) = self.refuse_false_start(&group, command.op.as_ref()).await? {
            return Ok(v1::ProposeResponse { error: Some(error), ..Default::default() });
        }
        self.0.watchers.note_leading(status.term);
        if let Some(v1::meta_command::Op::RaiseLevel(raise)) = &command.op
            && let Some(error) = self.refuse_raise(raise, &status).await
        {
            return Ok(v1::ProposeResponse { error: Some(error), ..Default::default() });
        }
        let reached_ms = self.machine().read(undb_meta::State::now_ms);
        command.now_ms = self.0.time.now_ms(&status, &self.0.peers, reached_ms).await;
        // For the time a new leader has asked the others, and one of them may have said that this group is given up.
        let group = self.group()?;
        let proposed = group.propose(Bytes::from(command.encode_to_vec()));
        let (_, answer) =
            tokio::time::timeout(PROPOSE_TIMEOUT, proposed).await.map_err(|_| RaftError::Ambiguous)??;
        v1::ProposeResponse::decode(answer).map_err(|e| RaftError::Fatal(e.to_string()))
    }

    pub(super) fn wrong_cluster(&self, asked: &str) -> Option<v1::Error> {
        (!asked.is_empty() && asked != self.0.cluster_id).then(|| {
            let message = format!("this is cluster {}, not {asked}", self.0.cluster_id);
            wire_error(ErrorCode::ClusterMismatch, message)
        })
    }

    pub(super) fn leader_address(&self) -> String {
        let Ok(status) = self.status() else { return String::new() };
        let known = |id| status.voters.get(&id).or_else(|| status.learners.get(&id));
        status.leader.and_then(known).map(|m| m.address.clone()).unwrap_or_default()
    }

    fn incarnation(&self) -> u32 {
        self.machine().read(|s| s.cluster().incarnation)
    }

    fn member_id(&self) -> u64 {
        self.group().map_or(0, |group| group.id().replica.0)
    }

    pub(super) fn refusal(&self, error: &RaftError) -> v1::Error {
        if let (RaftError::DiskFull | RaftError::Busy, Err(full)) = (error, self.has_room()) {
            return wire_error(ErrorCode::DiskFull, format!("metadata member {}: {full}", self.member_id()));
        }
        let code = match error {
            RaftError::NotLeader { .. } => ErrorCode::NotLeader,
            RaftError::Busy => ErrorCode::ServerBusy,
            RaftError::DiskFull => ErrorCode::DiskFull,
            RaftError::Ambiguous => ErrorCode::Ambiguous,
            RaftError::Deadline(_) => ErrorCode::DeadlineExceeded,
            RaftError::Refused(_) => ErrorCode::InvalidArgument,
            RaftError::Closed => ErrorCode::Unavailable,
            _ => ErrorCode::Internal,
        };
        wire_error(code, format!("metadata member {}: {error}", self.member_id()))
    }

    fn refused_change(&self, error: v1::Error) -> v1::MetaMembersResponse {
        let leader_address = self.leader_address();
        v1::MetaMembersResponse { error: Some(error), leader_address, ..Default::default() }
    }

    fn refused_event(&self, error: v1::Error) -> v1::WatchEvent {
        v1::WatchEvent { error: Some(error), leader_address: self.leader_address(), ..Default::default() }
    }

    async fn feed(self, request: v1::WatchRequest, events: mpsc::Sender<Result<v1::WatchEvent, Status>>) {
        let is_older = || self.refuse_older("this process", request.level);
        if let Some(error) = self.wrong_cluster(&request.cluster_id).or_else(is_older) {
            let _gone = events.send(Ok(self.refused_event(error))).await;
            return;
        }
        // The start is linearizable: everything acknowledged before this call is in what follows.
        let begun = match self.group() {
            Ok(group) => group.barrier(Barrier::ReadIndex).await,
            Err(error) => Err(error),
        };
        if let Err(error) = begun {
            let refused = self.refused_event(self.refusal(&error));
            let _gone = events.send(Ok(refused)).await;
            return;
        }
        if let Err(error) = self.outgrow(&request).await {
            let _gone = events.send(Ok(self.refused_event(error))).await;
            return;
        }
        // Revisions of another incarnation are of another history.
        let same = |s: &undb_meta::State| [0, s.cluster().incarnation].contains(&request.incarnation);
        let is_known = request.from_revision > 0 && self.machine().read(same);
        let from = is_known.then_some(request.from_revision);
        tokio::select! {
            () = self.0.tasks.shutdown().begun() => {}
            () = self.follow(from, &request, &events) => {}
        }
    }

    /// A watcher that has seen what comes after this state, though all of a majority is in it: the state was
    /// restored from an older copy. One that has never known anything was not: it is refused.
    async fn outgrow(&self, request: &v1::WatchRequest) -> Result<(), v1::Error> {
        let (seen_incarnation, seen_revision) = (request.incarnation, request.from_revision);
        let seen = v1::RaiseIncarnation { seen_incarnation, seen_revision, ..Default::default() };
        if seen_incarnation == 0 || !self.machine().read(|s| s.is_older_than(&seen)) {
            return Ok(());
        }
        if self.machine().read(|state| state.is_blank() || (state.has_had_stores() && state.is_unused())) {
            return Err(self.note_false_start());
        }
        self.0.peers.note_incarnation(seen_incarnation);
        if self.is_given_up() {
            return Err(wire_error(ErrorCode::Conflict, GIVEN_UP));
        }
        tracing::warn!(?seen, "metadata was restored from an older copy; starting a new incarnation");
        let op = Some(v1::meta_command::Op::RaiseIncarnation(seen));
        if let Err(error) = self.propose(v1::MetaCommand { op, ..Default::default() }).await {
            tracing::warn!(%error, "failed to start a new metadata incarnation");
        }
        Ok(())
    }

    /// Sends until the watcher is gone or this member no longer leads.
    async fn follow(
        &self,
        mut at: Option<u64>,
        request: &v1::WatchRequest,
        events: &mpsc::Sender<Result<v1::WatchEvent, Status>>,
    ) {
        let Ok(mut group) = self.group().map(|group| group.watch()) else { return };
        let mut changes = self.machine().changes();
        loop {
            // Marked as seen before the changes are read: one that comes in between wakes this loop again.
            changes.borrow_and_update();
            // Until there is nothing left: each read gives a bounded number, and nothing may wake this loop again.
            loop {
                let mut due = self.due(&mut at, request).peekable();
                if due.peek().is_none() {
                    break;
                }
                for event in due {
                    if events.send(Ok(event)).await.is_err() {
                        return;
                    }
                }
            }
            let status = group.status();
            if !status.is_leader || self.group().is_err() {
                let error = RaftError::NotLeader { leader: status.leader_at(), term: status.term };
                let _gone = events.send(Ok(self.refused_event(self.refusal(&error)))).await;
                return;
            }
            let wait = async {
                loop {
                    if !group.changed().await || !group.status().is_leader {
                        return;
                    }
                }
            };
            tokio::select! {
                _ = changes.changed() => {}
                () = wait => {}
                () = events.closed() => return,
                () = tokio::time::sleep(KEEP_ALIVE) => {
                    let event = Some(v1::watch_event::Event::KeepAlive(v1::Empty {}));
                    let keep_alive = v1::WatchEvent { event, revision: at.unwrap_or(0), ..Default::default() };
                    if events.send(Ok(keep_alive)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn due(
        &self,
        at: &mut Option<u64>,
        request: &v1::WatchRequest,
    ) -> Box<dyn Iterator<Item = v1::WatchEvent> + Send> {
        let machine = self.machine();
        let incarnation = machine.read(|s| s.cluster().incarnation);
        match machine.next_for(*at) {
            Next::Snapshot(state) => {
                let revision = *at.insert(state.revision());
                let event = move |image: v1::MetaImage| {
                    let event = Some(match image.format_version {
                        0 => v1::watch_event::Event::SnapshotPart(image),
                        _ => v1::watch_event::Event::Snapshot(image),
                    });
                    v1::WatchEvent { revision, incarnation, event, ..Default::default() }
                };
                match request.takes_parts {
                    // Each is made when there is room for it.
                    true => Box::new(state.image_parts().map(event)),
                    false => Box::new(std::iter::once(event(state.image()))),
                }
            }
            Next::Changes(changes) => {
                if let Some((revision, _)) = changes.last() {
                    *at = Some(*revision);
                }
                let events = changes.into_iter().map(move |(revision, change)| {
                    let event = Some(v1::watch_event::Event::Change(change));
                    v1::WatchEvent { revision, incarnation, event, ..Default::default() }
                });
                Box::new(events)
            }
        }
    }
}

#[tonic::async_trait]
impl v1::meta_server::Meta for MetaService {
    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeResponse>, Status> {
        let request = request.into_inner();
        let refused = |error| v1::ProposeResponse { error: Some(error), ..Default::default() };
        if let Some(error) = self.wrong_cluster(&request.cluster_id) {
            return Ok(Response::new(refused(error)));
        }
        let Some(command) = request.command else {
            let error = wire_error(ErrorCode::InvalidArgument, "the command is missing");
            return Ok(Response::new(refused(error)));
        };
        if let Some(error) = self.refuse_older_control(command.op.as_ref(), request.level) {
            return Ok(Response::new(refused(error)));
        }
        let response = match MetaService::propose(self, command).await {
            Ok(response) => response,
            Err(error) => v1::ProposeResponse {
                error: Some(self.refusal(&error)),
                leader_address: self.leader_address(),
                ..Default::default()
            },
        };
        if let Some(error) = &response.error {
            crate::count_intercepted("control", error.rule());
        }
        let outcome = if response.error.is_none() { "accepted" } else { "refused" };
        metrics::counter!("undb_meta_proposals_total", "outcome" => outcome).increment(1);
        Ok(Response::new(response))
    }

    type WatchStream = ReceiverStream<Result<v1::WatchEvent, Status>>;

    async fn watch(&self, request: Request<v1::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (events, receiver) = mpsc::channel(EVENTS_QUEUED_MAX);
        // Ends with its watcher, with this member's leadership, or with the server.
        let from = request.extensions().get::<undb_runtime::listen::Peer>().map(|peer| peer.address);
        let watching = self.0.watchers.enter(request.get_ref().level, from);
        let feed = self.clone().feed(request.into_inner(), events);
        self.0.tasks.spawn("meta-watch", async move {
            feed.await;
            drop(watching);
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn meta_status(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<v1::MetaStatusResponse>, Status> {
        let (replica, status) = (self.replica(), self.status());
        let last = replica.group.as_ref().map(|group| self.0.disk.last(group.id())).unwrap_or_default();
        let response = v1::MetaStatusResponse {
            cluster_id: self.0.cluster_id.clone(),
            member_id: self.member_id(),
            leader_address: self.leader_address(),
            revision: replica.machine.read(undb_meta::State::revision),
            // 0: its directory is not empty, so it cannot become another member as it is.
            volume: if replica.group.is_some() && status.is_err() { 0 } else { self.0.volume },
            now_ms: self.0.time.wall_ms(),
            incarnation: self.incarnation().max(self.0.peers.incarnation()),
            last_term: last.term,
            last_index: last.index,
            cold_backup_problem: self.0.cold.problem(),
            cold_backup: self.0.cold.state(),
            forbids_beginning: replica.group.is_none() && self.forbids_beginning(),
            level: undb_types::LEVEL,
            ..Default::default()
        };
        let Ok(status) = status else { return Ok(Response::new(response)) };
        let voters = status.voters.iter().map(|(id, m)| member_of(*id, m, true));
        let learners = status.learners.iter().map(|(id, m)| member_of(*id, m, false));
        Ok(Response::new(v1::MetaStatusResponse {
            leader_member_id: status.leader.filter(|_| !self.is_alone()).unwrap_or(0),
            term: status.term,
            applied_index: status.applied.map_or(0, |id| id.index),
            members: voters.chain(learners).collect(),
            ..response
        }))
    }

    async fn members(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<v1::MetaMembersResponse>, Status> {
        let members = self.false_start().map_or_else(|| self.list_members(), Err);
        Ok(Response::new(members.unwrap_or_else(|error| self.refused_change(error))))
    }

    async fn change_members(
        &self,
        request: Request<v1::ChangeMetaMembersRequest>,
    ) -> Result<Response<v1::MetaMembersResponse>, Status> {
        let changed = match self.change_one(request.into_inner()).await {
            Ok(message) => self.list_members().map(|now| v1::MetaMembersResponse { message, ..now }),
            Err(error) => Err(error),
        };
        Ok(Response::new(changed.unwrap_or_else(|error| self.refused_change(error))))
    }

    async fn recover(
        &self,
        request: Request<v1::RecoverMetaRequest>,
    ) -> Result<Response<v1::RecoverMetaResponse>, Status> {
        let refused = |error| v1::RecoverMetaResponse { error: Some(error), ..Default::default() };
        Ok(Response::new(self.recover_audited(request).await.unwrap_or_else(refused)))
    }

    async fn verify_cold_backup(
        &self,
        _request: Request<v1::Empty>,
    ) -> Result<Response<v1::VerifyColdBackupResponse>, Status> {
        Ok(Response::new(self.verify_cold().await.unwrap_or_else(|error| v1::VerifyColdBackupResponse {
            error: Some(error),
            leader_address: self.leader_address(),
            ..Default::default()
        })))
    }
}
