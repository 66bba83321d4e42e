//! Many groups of one store: who is open, and the way for messages to find them.

use crate::RaftError;
use crate::codec;
use crate::config::{FastPath, HostOptions, raft_config};
use crate::doubt::{self, Doubt};
use crate::driver::Drivers;
use crate::error::log_io;
use crate::fast_path;
use crate::group::{Group, GroupInner};
use crate::kinds::{Entry, Kinds, Member, Vote, to_raft};
use crate::launcher::Launcher;
use crate::machine::Machine;
use crate::neighbours::{DiskRoom, Neighbours};
use crate::owner::Owner;
use crate::pause::Pauses;
use crate::pulse::{self, Awake, Changes, Pairs, Pulse};
use crate::recovery::{generation_of, voted_term};
use crate::room::Room;
use crate::state_machine::{Applying, Shared, StateMachine};
use crate::storage::{GroupLog, Queue, blocking, durable};
use crate::transport::{CopyRate, Peers, Service, Turns, received_bytes_max};
use crate::view::View;
use foldhash::HashMap;
use futures::future::BoxFuture;
use openraft::EntryPayload;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use undb_log::Log;
use undb_runtime::Clock;
use undb_types::{GroupId, ReplicaId, ShardId};

pub(crate) type Raft = openraft::Raft<Kinds, StateMachine>;

/// All groups of one store. Clones are the same host.
#[derive(Clone)]
pub struct Host {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub options: HostOptions,
    pub drivers: Drivers,
    pub peers: Peers,
    pub room: Room,
    pub neighbours: Arc<Neighbours>,
    pub pauses: Arc<Pauses>,
    pub pairs: Arc<Pairs>,
    pub awake: Arc<Awake>,
    queue: Queue,
    pub applying: Applying,
    /// Bytes of large messages from peers that are not answered yet.
    pub received: Arc<Semaphore>,
    /// Of snapshots that are received.
    pub installs: Turns,
    pub ended: CancellationToken,
    /// Peers called a replica that is open here, and meant another store at this address.
    pub mistaken: AtomicBool,
    /// The same of any replica, open here or not.
    pub misdirected: AtomicBool,
    tasks: TaskTracker,
    // Leaf lock; never held across a call of a group.
    groups: RwLock<BTreeMap<GroupId, Group>>,
    // Whoever opens or closes a group holds it with others; the host's end alone.
    running: tokio::sync::RwLock<()>,
    // Serialises open and close of one group: openraft must not run twice on one log. Opening applies what was not
    // flushed, so groups do not wait for each other. Leaf lock; clones are taken out.
    turns: Mutex<HashMap<GroupId, Arc<tokio::sync::Mutex<()>>>>,
}

impl Inner {
    pub fn find(&self, group: GroupId) -> Option<Group> {
        self.groups.read().get(&group).cloned()
    }

    pub fn turn(&self, group: GroupId) -> Arc<tokio::sync::Mutex<()>> {
        self.turns.lock().entry(group).or_default().clone()
    }
}

impl Host {
    /// A host without groups. Mount `service()` where peers can reach it, then open groups.
    pub fn start(options: HostOptions) -> Result<Host, RaftError> {
        Self::start_with(options, Clock::real())
    }

    /// The same with the caller's time. Only what is told to other stores and `now_ms` follow it.
    pub fn start_with(options: HostOptions, clock: Clock) -> Result<Host, RaftError> {
        // A senseless timing is refused now, and not by the first group.
        raft_config(&options.cluster_id, &options.timing)?;
        // The gauge is exported even while it is zero.
        metrics::gauge!("undb_raft_fast_path_replicas", "store" => options.store.to_string()).increment(0.0);
        let ended = CancellationToken::new();
        let neighbours = Arc::new(Neighbours::new(options.store, clock));
        let peers = Peers::new(&options, neighbours.clone(), ended.clone());
        let room = Room::new(options.log.clone());
        let inner = Inner {
            queue: Queue::new(&options.log),
            options,
            drivers: Drivers::start(),
            peers,
            room,
            neighbours,
            pauses: Arc::new(Pauses::new()),
            pairs: Arc::new(Pairs::new()),
            awake: Arc::default(),
            applying: Applying::default(),
            received: Arc::new(Semaphore::new(received_bytes_max())),
            installs: Turns::default(),
            ended,
            mistaken: AtomicBool::new(false),
            misdirected: AtomicBool::new(false),
            tasks: TaskTracker::new(),
            groups: RwLock::default(),
            running: tokio::sync::RwLock::default(),
            turns: Mutex::default(),
        };
        let host = Host { inner: Arc::new(inner) };
        host.start_pacemaker();
        Ok(host)
    }

    fn start_pacemaker(&self) {
        self.spawn(pulse::run(&self.inner));
    }

    /// Follows which groups may have changed.
    pub fn changes(&self) -> Changes {
        self.inner.awake.subscribe(|| self.inner.groups.read().keys().copied().collect())
    }

    /// The stores that are watched and answer, with the age of their last answer. IMPORTANT: ask before `Changes::take`. What
    /// an answer has called into doubt is among the changes by the time that its age shows here.
    pub fn pairs(&self) -> Vec<(u64, Duration)> {
        self.inner.pairs.ages()
    }

    /// Returns the stores that share a group with this one, and have not answered it for several seconds.
    pub fn unreachable_stores(&self) -> Vec<u64> {
        self.inner.pairs.unreachable()
    }

    /// Returns true if a store shares a group with this one, and has not answered its last ping.
    pub fn is_silent(&self, store: u64) -> bool {
        self.inner.pairs.is_silent(store)
    }

    /// Returns true if another store has last said that its disk is full.
    pub fn is_full(&self, store: u64) -> bool {
        self.inner.neighbours.is_scarce(store)
    }

    /// The time for commands and for what expires, in ms since 1970: what a majority of the stores that were
    /// heard, this one included, says has come.
    pub fn now_ms(&self) -> u64 {
        self.inner.neighbours.now_ms()
    }

    /// True once peers have called a replica that is open here, and meant the one of another store: that had this
    /// address before, and its group goes on.
    pub fn is_mistaken(&self) -> bool {
        self.inner.mistaken.load(Ordering::Relaxed)
    }

    /// True once peers have called any replica of another store at this address.
    pub fn is_misdirected(&self) -> bool {
        self.inner.misdirected.load(Ordering::Relaxed)
    }

    /// Says how much room there is, to the groups here and to other stores.
    pub fn set_disk(&self, room: DiskRoom) {
        self.inner.neighbours.set_disk(room);
    }

    /// Says to other stores how long the syncs of the log take, in µs.
    pub fn set_sync_us(&self, sync_us: u64) {
        self.inner.neighbours.set_sync_us(sync_us);
    }

    /// What another store has last said of that; 0: nothing.
    pub fn sync_us_of(&self, store: u64) -> u64 {
        self.inner.neighbours.sync_us_of(store)
    }

    /// Returns the rate at which this store copies shards. The caller reports the latency of its clients' requests to it.
    pub fn copy_rate(&self) -> &Arc<CopyRate> {
        self.inner.peers.rate()
    }

    /// Returns the index after which a group's log must be kept for the receiver of a snapshot, if any.
    pub fn log_needed_after(&self, group: GroupId) -> Option<u64> {
        self.inner.peers.log_holds().needed_after(group)
    }

    /// What this store shows to others.
    pub fn credentials(&self) -> undb_runtime::Credentials {
        self.inner.options.credentials.clone()
    }

    /// What peers call.
    pub fn service(&self) -> Service {
        Service::new(self.inner.clone())
    }

    /// Opens a replica: it applies what was committed and not yet applied, and takes part. A new one
    /// waits for a leader's word, or for `initialize`. Opening an open group gives the same group.
    pub fn open(&self, group: GroupId, machine: Arc<dyn Machine>) -> BoxFuture<'_, Result<Group, RaftError>> {
        Box::pin(async move {
            let _running = self.inner.running.read().await;
            let turn = self.inner.turn(group);
            let _one_at_a_time = turn.lock().await;
            if self.inner.ended.is_cancelled() {
                return Err(RaftError::Closed);
            }
            if let Some(open) = self.inner.find(group) {
                return Ok(open);
            }
            let opened = self.start_group(group, machine).await?;
            self.inner.groups.write().insert(group, opened.clone());
            opened.inner.pulse.wake_by_ref();
            metrics::gauge!("undb_raft_open_groups", "store" => self.inner.options.store.to_string())
                .increment(1.0);
            tracing::info!(%group, "group opened");
            Ok(opened)
        })
    }

    /// As `Group::initialize`, for a replica that has voted for a founder of whom it then heard no more: openraft refuses that one.
    /// Does nothing to one that is open, or has an entry.
    pub fn initialize_closed(
        &self,
        group: GroupId,
        voters: BTreeMap<u64, Member>,
    ) -> BoxFuture<'_, Result<(), RaftError>> {
        Box::pin(async move {
            let (turn, log) = (self.inner.turn(group), &self.inner.options.log);
            let _one_at_a_time = turn.lock().await;
            let state = log.state(group);
            if self.inner.find(group).is_some() || state.last.or(state.purged).is_some() {
                return Ok(());
            }
            // Below the first entry of any founder, so the vote is one that it could have given with this entry too.
            let id = undb_types::LogId { term: 0, leader: 0, index: 0 };
            let first = Entry { log_id: to_raft(id), payload: EntryPayload::Membership(voters.into()) };
            let (kind, payload) = codec::encode_payload(&first);
            let appended =
                durable(|done| log.append(group, vec![undb_log::Entry { id, kind, payload }], done));
            appended.await.map_err(|e| RaftError::Refused(e.to_string()))
        })
    }

    async fn start_group(&self, group: GroupId, machine: Arc<dyn Machine>) -> Result<Group, RaftError> {
        let options = &self.inner.options;
        let fatal = RaftError::of_start::<io::Error>;
        let applying = self.inner.applying.clone();
        let shared = blocking(move || Shared::new(machine, applying)).await.map_err(fatal)?;
        wait_for_appends(&options.log, group).await.map_err(fatal)?;
        cut_conflicting_tail(&options.log, group, shared.applied()).await.map_err(fatal)?;
        keep_known_vote(&options.log, group).await.map_err(fatal)?;
        if options.log.has_lost_entries(group) {
            // A follower that needs one of them gets a snapshot; without this it would stop the leader.
            forget_durable(&options.log, group, &shared).await.map_err(fatal)?;
        }
        // The vote itself may be what the log has lost.
        let log = options.log.clone();
        let doubt = Arc::new(blocking(move || Ok(Doubt::of(&log, group))).await.map_err(fatal)?);
        let in_doubt = doubt.is_open();
        let returning = in_doubt || options.log.state(group).vote.is_some();
        let generation = generation_of(voted_term(&options.log, group).map_err(fatal)?);
        let config = Arc::new(raft_config(&options.cluster_id, &options.timing)?);
        let pulse = Pulse::new(group, options.timing, self.inner.pairs.clone(), self.inner.awake.clone());
        // A replica that returns may have backed a leader's lease just before: it neither stands nor
        // votes until that lease is over, or the leader could serve a stale read.
        pulse.memory().may_stand = !returning;
        let log = GroupLog::new(options.log.clone(), self.inner.queue.clone(), group);
        let driver = self.inner.drivers.of(group.shard);
        let launcher = Launcher {
            config,
            driver: driver.clone(),
            peers: self.inner.peers.clone(),
            pulse: pulse.clone(),
            log: log.clone(),
            machine: StateMachine::new(shared.clone(), options.log.clone(), group),
            timing: options.timing,
        };
        let start = || launcher.start();
        let raft = match start().await.map_err(|e| log.start_error(e)) {
            Ok(raft) => raft,
            Err(error) => {
                if !forget_durable(&options.log, group, &shared).await.map_err(fatal)? {
                    return Err(error);
                }
                tracing::warn!(%group, %error, "log is unreadable; continuing without the entries that \
                                                are already applied");
                start().await.map_err(|e| log.start_error(e))?
            }
        };
        log.note_started();
        let quiet_until = match self.end_quiet(&raft, returning, &pulse, &doubt).await {
            Ok(until) => until,
            Err(error) => {
                // The group is not kept, and openraft must not run on its log a second time.
                let _ = raft.try_shutdown().await;
                return Err(error);
            }
        };
        let room = self.inner.room.clone();
        let changing = tokio::sync::Mutex::default();
        let opened = Group::new(GroupInner {
            id: group,
            owner: Owner::new(raft.clone(), driver.clone(), pulse.clone()),
            view: View::new(raft.metrics()),
            launcher,
            closing: CancellationToken::new(),
            task: TaskTracker::new(),
            driver,
            log: options.log.clone(),
            doubt,
            generation,
            pulse,
            shared,
            room,
            peers: self.inner.peers.clone(),
            neighbours: self.inner.neighbours.clone(),
            pauses: self.inner.pauses.clone(),
            timing: options.timing,
            quiet_until,
            changing,
        });
        if in_doubt {
            self.spawn(doubt::settle(opened.clone()));
        }
        if opened.may_use_fast_path() {
            let running = fast_path::run(opened.clone(), raft, opened.inner.closing.clone());
            // Detached: `Group::stop` ends it, and waits for it.
            opened.inner.driver.spawn(opened.inner.task.track_future(running)).detach();
        }
        if options.timing.fast_path == FastPath::Flapping {
            self.spawn(fast_path::flap(opened.clone()));
        }
        Ok(opened)
    }

    /// Lets a replica that returns stand for election when no lease can depend on it any more; until
    /// then it gives no vote either.
    async fn end_quiet(
        &self,
        raft: &Raft,
        returning: bool,
        pulse: &Arc<Pulse>,
        doubt: &Arc<Doubt>,
    ) -> Result<Option<Instant>, RaftError> {
        let replica = *raft.node_id();
        let voters = move |state: &openraft::RaftState<Kinds>| {
            let members = &state.membership_state;
            let committed = members.effective().log_id() == members.committed().log_id();
            (members.effective().voter_ids().eq([replica]), committed)
        };
        // Its answer also means that the status is there from here on.
        let (alone, committed) = raft.with_raft_state(voters).await.map_err(RaftError::of_start)?;
        if !returning {
            return Ok(None);
        }
        if alone && committed && !doubt.has_forgotten {
            // Nobody else can lead.
            raft.trigger().elect(false).await.map_err(RaftError::of_start)?;
            let mut memory = pulse.memory();
            memory.may_stand = true;
            memory.note_stood(Instant::now(), 0.0);
            return Ok(None);
        }
        let until = Instant::now() + self.inner.options.timing.election_max;
        let (pulse, doubt, log) = (pulse.clone(), doubt.clone(), self.inner.options.log.clone());
        self.spawn(async move {
            tokio::time::sleep_until(until).await;
            let may = doubt.may_stand(|| log.state(pulse.id).last.map(to_raft)).await;
            pulse.change(|memory| memory.may_stand = may);
        });
        Ok(Some(until))
    }

    /// Runs something that the end of the host ends, and waits for: it may hold the log.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let ended = self.inner.ended.clone();
        self.inner.tasks.spawn(async move {
            tokio::select! {
                () = work => {}
                () = ended.cancelled() => {}
            }
        });
    }

    /// The open group of a shard; of several replicas the newest.
    pub fn group(&self, shard: ShardId) -> Option<Group> {
        let of = |replica| GroupId { shard, replica: ReplicaId(replica) };
        self.inner.groups.read().range(of(0)..=of(u64::MAX)).next_back().map(|(_, group)| group.clone())
    }

    /// All open groups.
    pub fn groups(&self) -> Vec<Group> {
        self.inner.groups.read().values().cloned().collect()
    }

    /// Closes a group; its log stays. Closing one that is not open does nothing.
    pub fn close(&self, group: GroupId) -> BoxFuture<'_, Result<(), RaftError>> {
        Box::pin(async move {
            let _running = self.inner.running.read().await;
            let turn = self.inner.turn(group);
            let _one_at_a_time = turn.lock().await;
            let Some(open) = self.inner.groups.write().remove(&group) else { return Ok(()) };
            metrics::gauge!("undb_raft_open_groups", "store" => self.inner.options.store.to_string())
                .decrement(1.0);
            open.stop().await;
            open.inner.pulse.wake_by_ref();
            tracing::info!(%group, "group closed");
            Ok(())
        })
    }

    /// Closes all groups and hangs up on all peers. Hand leaders over before.
    pub async fn shutdown(&self) {
        let _alone = self.inner.running.write().await;
        self.inner.ended.cancel();
        let groups = std::mem::take(&mut *self.inner.groups.write());
        metrics::gauge!("undb_raft_open_groups", "store" => self.inner.options.store.to_string()).set(0.0);
        futures::future::join_all(groups.values().map(Group::stop)).await;
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
        self.inner.pairs.clear();
        self.inner.awake.clear();
    }
}

/// A group that was just closed may have left unsynced entries. openraft would take them for durable, and acknowledge them.
async fn wait_for_appends(log: &Log, group: GroupId) -> io::Result<()> {
    let unsynced = log.state(group).last.filter(|last| log.durable_index(group) < Some(last.index));
    let (Some(last), log) = (unsynced, log.clone()) else { return Ok(()) };
    blocking(move || log.wait_durable(group, last.index).map_err(log_io)).await
}

/// Who has taken an entry has acknowledged its leader, whatever has become of the vote that said so.
async fn keep_known_vote(log: &Log, group: GroupId) -> io::Result<()> {
    let state = log.state(group);
    let vote = state.vote.map(codec::decode_vote).transpose()?;
    // The first entry of a group is nobody's, and has term 0.
    let leader = state.last.map(|last| to_raft(last).leader_id).filter(|leader| leader.term > 0);
    let Some(leader) = leader.filter(|leader| vote.is_none_or(|vote| vote.leader_id() < leader)) else {
        return Ok(());
    };
    tracing::warn!(%group, term = leader.term, "the last vote is missing; recovered its leader from a log \
                                                entry");
    let vote = codec::encode_vote(&Vote::new_committed(leader.term, leader.node_id));
    durable(|done| log.save_vote(group, vote, done)).await
}

/// Purges what the machine holds. Those entries are there for followers that lag, who can have a snapshot:
/// one that cannot be read is no reason to stay closed. False when there is nothing to purge.
async fn forget_durable(log: &Log, group: GroupId, shared: &Shared) -> io::Result<bool> {
    let machine = shared.clone();
    let durable_id =
        blocking(move || machine.flush().and_then(|()| machine.snapshot()).map(|snapshot| snapshot.log_id()))
            .await?;
    let purged = log.state(group).purged;
    let Some(upto) = durable_id.filter(|id| purged.is_none_or(|purged| purged.index < id.index)) else {
        return Ok(false);
    };
    durable(|done| log.purge(group, upto, done)).await?;
    Ok(true)
}

/// A snapshot is installed before openraft hears of it. After a crash in between, the log may hold
/// entries that conflict with it: they were never committed, and everything before is in the state.
async fn cut_conflicting_tail(
    log: &Log,
    group: GroupId,
    applied: Option<undb_types::LogId>,
) -> io::Result<()> {
    let Some(applied) = applied else { return Ok(()) };
    let state = log.state(group);
    let past = |id: Option<undb_types::LogId>| id.is_some_and(|id| id.index >= applied.index);
    if !past(state.last) || past(state.purged) {
        return Ok(());
    }
    let at = applied.index;
    // Its bytes do not matter, so they may be unreadable.
    if log.id_at(group, at).is_some_and(|id| to_raft(id) != to_raft(applied)) {
        tracing::warn!(%group, index = at, "truncated entries that an installed snapshot overrides");
        durable(|done| log.truncate_after(group, state.purged, done)).await?;
    }
    Ok(())
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let groups: Vec<GroupId> = self.inner.groups.read().keys().copied().collect();
        f.debug_struct("Host").field("store", &self.inner.options.store).field("groups", &groups).finish()
    }
}
