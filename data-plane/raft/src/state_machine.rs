//! openraft's state machine of one group, on a [`Machine`].
//!
//! A received snapshot is installed *before* openraft hears of it (see `receive`): openraft counts a
//! snapshot as there once it has accepted it, so a transfer that broke after that would be fatal.
//! A snapshot holds committed entries only, so a machine that is ahead of what openraft knows is
//! sound: entries at or below its position are passed over. One lock orders the two.

use crate::apply_gate::ApplyGate;
use crate::codec;
use crate::error::log_io;
use crate::kinds::{Entry, Kinds, LogId, Snapshot, SnapshotMeta, StoredMembership, from_raft, to_raft};
use crate::machine::{Committed, Machine, Payload, SnapshotSource};
use crate::proposals::{Proposals, Proposed, Proposer};
use crate::storage::{blocking, is_hollow};
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use tokio::sync::{Semaphore, SemaphorePermit};
use undb_log::Log;
use undb_types::GroupId;

/// Most entries and command bytes handed to the machine in one call; one entry may be larger.
const APPLY_LEN_MAX: usize = 256;
const APPLY_BYTES_MAX: usize = 1 << 20;
/// Memory for the commands that all groups apply at once, at least: the largest value, and room for others beside it.
const APPLYING_BYTES_MIN: usize = 24 << 20;
/// Threads that have or wait for that memory. A thousand groups would take all threads that may block.
const APPLYING_THREADS: usize = 64;
/// Threads that fetch what entries will need. When all are at work, an entry does without.
const PREFETCHING_THREADS: usize = 16;
/// After an entry had to wait for the disk, so many are fetched for. Where all lies in memory that would only cost a thread.
const PREFETCHES: u32 = 16;

/// Memory for the commands of hollow entries while they are applied. Shared by all groups of a host.
#[derive(Clone)]
pub(crate) struct Applying {
    bytes: Arc<Semaphore>,
    threads: Arc<Semaphore>,
    prefetching: Arc<Semaphore>,
}

impl Default for Applying {
    fn default() -> Self {
        let bytes = (undb_runtime::memory_bytes() / 64).min(1 << 30) as usize;
        Self {
            bytes: Arc::new(Semaphore::new(bytes.max(APPLYING_BYTES_MIN))),
            threads: Arc::new(Semaphore::new(APPLYING_THREADS)),
            prefetching: Arc::new(Semaphore::new(PREFETCHING_THREADS)),
        }
    }
}

impl Applying {
    /// Reads the first of these entries when there is room: how many, and their place. Blocks.
    fn fill(
        &self,
        log: &Log,
        group: GroupId,
        entries: &mut [(Entry, bool)],
    ) -> io::Result<(usize, Option<SemaphorePermit<'_>>)> {
        if !entries.iter().any(|(entry, _)| is_hollow(entry)) {
            return Ok((entries.len(), None));
        }
        let start = entries[0].0.log_id.index;
        let range = start..start + entries.len() as u64;
        let bytes: usize = log.heads(group, range.clone(), APPLY_BYTES_MAX).iter().map(|head| head.len).sum();
        let place = self.bytes.acquire_many(bytes.min(APPLYING_BYTES_MIN) as u32);
        let place = futures::executor::block_on(place).map_err(io::Error::other)?;
        let whole = log.read(group, range, APPLY_BYTES_MAX).map_err(log_io)?;
        let len = whole.len();
        if len == 0 || whole.iter().zip(&*entries).any(|(read, (entry, _))| to_raft(read.id) != entry.log_id)
        {
            return Err(io::Error::other(format!("committed entries from {start} on are not in the log")));
        }
        for (read, (entry, _)) in whole.into_iter().zip(entries) {
            *entry = codec::decode_entry(entry.log_id, read.kind, read.payload)?;
        }
        Ok((len, Some(place)))
    }
}

/// What openraft hands around as a snapshot.
pub(crate) enum SnapshotData {
    /// Being read here, to be sent.
    Source(Box<dyn SnapshotSource>),
    /// Received, and already in the machine.
    Installed,
}

/// The machine with the lock that orders applies and installs. Clones are the same machine.
#[derive(Clone)]
pub(crate) struct Shared {
    machine: Arc<dyn Machine>,
    applying: Applying,
    // Held across a call of the machine; only threads that may block wait for it. Guards the position.
    applied: Arc<parking_lot::Mutex<Option<undb_types::LogId>>>,
    /// Commands still to be fetched for.
    prefetches: Arc<AtomicU32>,
    handover: Arc<Handover>,
    gate: Arc<ApplyGate>,
}

/// What one owner of the replica leaves to the next.
#[derive(Default)]
struct Handover {
    proposals: Proposals,
    /// Set while openraft starts in place of the fast path. Leaf lock.
    resume_point: parking_lot::Mutex<Option<Box<ResumePoint>>>,
    /// An apply has failed, perhaps after its owner had gone. The next owner must not apply the same entries again.
    has_failed: AtomicBool,
    /// An apply that an earlier owner has left running goes no further than this index.
    detached_index: AtomicU64,
    /// The index after the last entry that the current instance of openraft knows to be committed, and to be meant for the
    /// machine. The machine is further if it has received a snapshot that the instance has not heard of.
    known_end: AtomicU64,
}

/// What openraft reads of the state machine at its start.
#[derive(Clone)]
pub(crate) struct ResumePoint {
    pub applied: LogId,
    /// Its membership is the current one.
    pub snapshot: SnapshotMeta,
}

/// Who waits for the response to an entry.
enum Responder {
    Openraft(ApplyResponder<Kinds>),
    FastPath(LogId, Proposer),
}

impl Responder {
    fn send(self, response: Bytes) {
        match self {
            Self::Openraft(responder) => responder.send(response),
            Self::FastPath(id, proposer) => proposer.send(Proposed::Applied(id, response)),
        }
    }
}

impl Shared {
    pub fn new(machine: Arc<dyn Machine>, applying: Applying) -> io::Result<Self> {
        let (applied, _) = machine.applied()?;
        Ok(Self {
            machine,
            applying,
            applied: Arc::new(parking_lot::Mutex::new(applied)),
            prefetches: Arc::default(),
            handover: Arc::default(),
            gate: Arc::default(),
        })
    }

    pub fn gate(&self) -> &Arc<ApplyGate> {
        &self.gate
    }

    pub fn note_detached_apply(&self, last_index: u64) {
        self.handover.detached_index.store(last_index, Relaxed);
    }

    /// Returns true if the machine may have applied more than its owner, which has applied this entry, knows of.
    pub fn may_be_ahead_of(&self, applied: Option<undb_types::LogId>) -> bool {
        applied.map_or(0, |id| id.index) < self.handover.detached_index.load(Relaxed)
    }

    fn note_known(&self, last: Option<LogId>) {
        self.handover.known_end.store(last.map_or(0, |id| id.index + 1), Relaxed);
    }

    fn is_known(&self, id: Option<LogId>) -> bool {
        id.is_some_and(|id| id.index < self.handover.known_end.load(Relaxed))
    }

    pub fn proposals(&self) -> &Proposals {
        &self.handover.proposals
    }

    fn state(&self) -> io::Result<(Option<undb_types::LogId>, Bytes)> {
        let _alone = self.applied.lock();
        self.machine.applied()
    }

    pub fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        let _alone = self.applied.lock();
        self.machine.snapshot()
    }

    pub fn flush(&self) -> io::Result<()> {
        let _alone = self.applied.lock();
        self.machine.flush()
    }

    /// Beside what is applied meanwhile.
    pub fn answer(&self, question: Bytes) -> io::Result<Bytes> {
        self.machine.answer(question)
    }

    pub fn grows(&self, command: &Bytes) -> bool {
        self.machine.grows(command)
    }

    pub fn rows_in_chunk(&self, chunk: &[u8]) -> u64 {
        self.machine.rows_in_chunk(chunk)
    }

    /// Has what a command will need read while it is being synced. Never waits.
    pub fn prefetch(&self, command: &Bytes) {
        if self.prefetches.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
            return;
        }
        let Ok(thread) = self.applying.prefetching.clone().try_acquire_owned() else { return };
        let (machine, command) = (self.machine.clone(), command.clone());
        tokio::task::spawn_blocking(move || {
            machine.prefetch(&command);
            drop(thread);
        });
    }

    /// Applies an entry if that needs no waiting: to wake a thread for it costs more than a small one takes.
    fn try_apply(
        &self,
        log: &Log,
        group: GroupId,
        entry: &Entry,
        is_awaited: bool,
    ) -> Option<io::Result<Bytes>> {
        let mut applied = self.applied.try_lock()?;
        let is_known = applied.is_some_and(|applied| entry.log_id.index <= applied.index);
        if is_hollow(entry) || is_known || self.handover.has_failed.load(Relaxed) {
            return None;
        }
        let entry = committed(log, group, (entry.clone(), is_awaited));
        let response = self.machine.try_apply(&entry);
        match response {
            Some(Ok(_)) => *applied = Some(entry.id),
            None if matches!(entry.payload, Payload::Command(_)) => {
                self.prefetches.store(PREFETCHES, Relaxed)
            }
            Some(Err(_)) => self.handover.has_failed.store(true, Relaxed),
            None => {}
        }
        response
    }

    /// The last entry that the state reflects.
    pub fn applied(&self) -> Option<undb_types::LogId> {
        *self.applied.lock()
    }

    /// Like [`Self::applied`], but returns `None` instead of waiting while entries are applied or a snapshot is installed.
    ///
    /// IMPORTANT: async code must use this. An installation holds the lock until the runtime has received all its chunks.
    pub fn try_applied(&self) -> Option<Option<undb_types::LogId>> {
        self.applied.try_lock().map(|applied| *applied)
    }

    /// Installs a snapshot from its chunks unless the state already reflects as much. May block for
    /// as long as the chunks take.
    pub fn receive(
        &self,
        meta: &SnapshotMeta,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let log_id = meta.last_log_id.map(from_raft);
        let mut applied = self.applied.lock();
        if log_id.map(|id| id.index) <= applied.map(|id| id.index) {
            return Ok(());
        }
        self.machine.install(log_id, codec::encode_membership(&meta.last_membership), chunks)?;
        *applied = log_id;
        // The responses to the entries in a snapshot are not known.
        drop(meta.last_log_id.and_then(|last| self.proposals().take(last)));
        Ok(())
    }

    /// Applies every entry that is left in the log of a closed group, whether or not it is committed. Blocks.
    pub fn apply_rest_of_log(&self, log: &Log, group: GroupId) -> io::Result<()> {
        let end = log.state(group).last.map_or(0, |id| id.index + 1);
        for index in self.applied().map_or(0, |id| id.index + 1)..end {
            let read = match log.read(group, index..index + 1, usize::MAX) {
                Err(error) if log.has_lost_entries(group) => {
                    tracing::warn!(%group, index, %error, "the rest of the log is corrupt, and is not applied");
                    return Ok(());
                }
                read => read.map_err(log_io)?.pop(),
            };
            let read = read.ok_or_else(|| io::Error::other(format!("entry {index} is not in the log")))?;
            let entry = codec::decode_entry(to_raft(read.id), read.kind, read.payload)?;
            self.apply(log, group, vec![(entry, false)])?;
        }
        Ok(())
    }

    /// Applies a batch; entries that a snapshot has brought already have no response.
    fn apply(
        &self,
        log: &Log,
        group: GroupId,
        mut batch: Vec<(Entry, bool)>,
    ) -> io::Result<Vec<Option<Bytes>>> {
        let mut applied = self.applied.lock();
        if self.handover.has_failed.load(Relaxed) {
            return Err(io::Error::other("an earlier entry could not be applied"));
        }
        let is_known = |entry: &Entry| applied.is_some_and(|a| entry.log_id.index <= a.index);
        let skip = batch.iter().take_while(|(entry, _)| is_known(entry)).count();
        batch.drain(..skip);
        let mut out = vec![None; skip];
        while !batch.is_empty() {
            // IMPORTANT: under the lock. An install holds that for minutes, and then lets its entries be purged.
            let (len, place) = self.applying.fill(log, group, &mut batch)?;
            let place = std::cell::Cell::new(place);
            let fresh: Vec<Committed> =
                batch.drain(..len).map(|entry| committed(log, group, entry)).collect();
            let last = fresh[len - 1].id;
            let responses = self.machine.apply_or_wait(fresh, &|| drop(place.take()));
            let responses = responses.inspect_err(|_| self.handover.has_failed.store(true, Relaxed))?;
            if responses.len() != len {
                return Err(io::Error::other(format!("{} responses to {len} entries", responses.len())));
            }
            *applied = Some(last);
            out.extend(responses.into_iter().map(Some));
        }
        Ok(out)
    }
}

fn committed(log: &Log, group: GroupId, (entry, is_awaited): (Entry, bool)) -> Committed {
    let id = from_raft(entry.log_id);
    let (payload, at) = match entry.payload {
        EntryPayload::Blank => (Payload::Blank, None),
        EntryPayload::Normal(command) => (Payload::Command(command.0), log.locate(group, id.index)),
        EntryPayload::Membership(m) => {
            let stored = StoredMembership::new(Some(entry.log_id), m);
            (Payload::Membership(codec::encode_membership(&stored)), None)
        }
    };
    Committed { id, payload, at, is_awaited }
}

#[derive(Clone)]
pub(crate) struct StateMachine {
    shared: Shared,
    log: Log,
    group: GroupId,
}

impl StateMachine {
    pub fn new(shared: Shared, log: Log, group: GroupId) -> Self {
        Self { shared, log, group }
    }

    pub fn rows_in_chunk(&self, chunk: &[u8]) -> u64 {
        self.shared.rows_in_chunk(chunk)
    }

    pub fn log(&self) -> &Log {
        &self.log
    }

    /// While a point is set, openraft is told that instead of what the machine says.
    pub fn set_resume_point(&self, point: Option<ResumePoint>) {
        *self.shared.handover.resume_point.lock() = point.map(Box::new);
    }

    fn resume_point(&self) -> Option<ResumePoint> {
        self.shared.handover.resume_point.lock().as_deref().cloned()
    }

    /// Applies committed entries, and answers those who have proposed them.
    pub async fn apply_entries(
        &self,
        mut entries: impl Stream<Item = io::Result<EntryResponder<Kinds>>> + Unpin,
    ) -> io::Result<()> {
        let mut batch = Vec::new();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let proposer = self.shared.proposals().take(entry.log_id);
            let proposer = proposer.map(|proposer| Responder::FastPath(entry.log_id, proposer));
            let responder = responder.map(Responder::Openraft).or(proposer);
            // Behind one that has to wait, all wait.
            let mut tried = None;
            if batch.is_empty() {
                let _passage = self.shared.gate.pass().await;
                tried = self.shared.try_apply(&self.log, self.group, &entry, responder.is_some());
            }
            if let Some(response) = tried {
                let response = response?;
                responder
                    .into_iter()
                    .zip([response])
                    .for_each(|(responder, response)| responder.send(response));
                // After a restart there are thousands.
                crate::driver::cooperative(|_| std::task::Poll::Ready(())).await;
                continue;
            }
            batch.push((entry, responder));
            if batch.len() >= APPLY_LEN_MAX {
                self.apply_batch(std::mem::take(&mut batch)).await?;
            }
        }
        match batch.is_empty() {
            true => Ok(()),
            false => self.apply_batch(batch).await,
        }
    }

    async fn apply_batch(&self, batch: Vec<(Entry, Option<Responder>)>) -> io::Result<()> {
        let (entries, responders): (Vec<_>, Vec<_>) =
            batch.into_iter().map(|(entry, responder)| ((entry, responder.is_some()), responder)).unzip();
        let (shared, log, group) = (self.shared.clone(), self.log.clone(), self.group);
        let _thread = match entries.iter().any(|(entry, _)| is_hollow(entry)) {
            true => self.shared.applying.threads.acquire().await.ok(),
            false => None,
        };
        let _passage = self.shared.gate.pass().await;
        let responses = blocking(move || shared.apply(&log, group, entries)).await?;
        for (responder, response) in responders.into_iter().zip(responses) {
            // Without a response the responder is dropped, and its caller learns: outcome not known.
            if let (Some(responder), Some(response)) = (responder, response) {
                responder.send(response);
            }
        }
        Ok(())
    }

    /// The state as of what is durable of it; none: nothing is.
    pub async fn snapshot(&self) -> io::Result<Option<Snapshot<SnapshotData>>> {
        let shared = self.shared.clone();
        let source = blocking(move || shared.snapshot()).await?;
        let last_log_id = source.log_id().map(to_raft);
        if last_log_id.is_none() {
            return Ok(None);
        }
        let last_membership = codec::decode_membership(source.membership())?;
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(Some(Snapshot { meta, snapshot: SnapshotData::Source(source) }))
    }
}

impl RaftStateMachine<Kinds> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        if let Some(point) = self.resume_point() {
            self.shared.note_known(Some(point.applied));
            return Ok((Some(point.applied), point.snapshot.last_membership));
        }
        let shared = self.shared.clone();
        let (applied, membership) = blocking(move || shared.state()).await?;
        self.shared.note_known(applied.map(to_raft));
        Ok((applied.map(to_raft), codec::decode_membership(membership)?))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Kinds>, io::Error>> + Unpin + OptionalSend,
    {
        let entries = entries.inspect_ok(|(entry, _)| self.shared.note_known(Some(entry.log_id)));
        self.apply_entries(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(StateMachine::new(self.shared.clone(), self.log.clone(), self.group))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), io::Error> {
        self.shared.note_known(meta.last_log_id);
        let (shared, meta) = (self.shared.clone(), meta.clone());
        blocking(move || match data {
            SnapshotData::Installed => {
                let applied = shared.applied();
                match meta.last_log_id.map(|id| id.index) <= applied.map(|id| id.index) {
                    true => Ok(()),
                    false => Err(io::Error::other("a snapshot was accepted that is not installed")),
                }
            }
            SnapshotData::Source(mut source) => {
                let mut chunks = std::iter::from_fn(|| source.next_chunk().transpose());
                shared.receive(&meta, &mut chunks)
            }
        })
        .await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<SnapshotData>>, io::Error> {
        match self.resume_point() {
            Some(point) => Ok(Some(Snapshot { meta: point.snapshot, snapshot: SnapshotData::Installed })),
            None => self.snapshot().await,
        }
    }
}

/// Takes snapshots.
pub(crate) struct Builder(StateMachine);

impl RaftSnapshotBuilder<Kinds> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot<SnapshotData>, io::Error> {
        match self.0.snapshot().await? {
            // IMPORTANT: with a snapshot beyond its log, openraft would skip the installation, and panic at the next purge.
            Some(snapshot) if self.0.shared.is_known(snapshot.meta.last_log_id) => Ok(snapshot),
            // Nothing is durable yet, or too much is. This snapshot covers nothing, so nothing is purged by it.
            _ => {
                let shared = self.0.shared.clone();
                let source = blocking(move || shared.snapshot()).await?;
                Ok(Snapshot { meta: SnapshotMeta::default(), snapshot: SnapshotData::Source(source) })
            }
        }
    }
}
