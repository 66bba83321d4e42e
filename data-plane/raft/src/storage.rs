//! openraft's log of one group, on the store's shared log: votes, entries and the committed position are its
//! records, and nothing else is on disk.
//!
//! Order matters more than anything here: the shared log keeps the order of `append`, `save_vote`
//! and `truncate_after` of one group, and openraft is told that an append is flushed only from the
//! log's own callback, after the sync.
//!
//! openraft asks for entries by their number, for all groups and followers at once, and 64 of them may be a GiB. It never looks
//! into a command. So of a large range it gets *hollow* entries, whose commands are empty. IMPORTANT: whoever gets entries from
//! openraft's reads (the state machine, the network) reads those again, when there is memory for them.

use crate::codec;
use crate::error::{RaftError, log_io};
use crate::kinds::{Command, Entry, Kinds, LogId, Vote, from_raft, to_raft};
use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use undb_log::{Done, Log};
use undb_types::GroupId;

/// Most bytes of entries that one message to a follower carries; one entry may be larger.
pub(crate) const REPLICATE_BYTES_MAX: usize = 1 << 20;
/// Of a range with more bytes openraft gets hollow entries.
const WHOLE_BYTES_MAX: usize = 64 << 10;

/// Payload bytes of all groups that wait for the log's syncs. Less than what makes the log block its callers
/// (`LogOptions::queue_bytes_max`, 64 MiB): those are the threads that serve everybody.
const QUEUE_BYTES_MAX: usize = 48 << 20;

/// Where appends wait while the disk is slow, without a thread. Shared by all groups of a host.
#[derive(Clone)]
pub(crate) struct Queue {
    bytes: Arc<Semaphore>,
    /// Tells the log's writer about appends that were queued without waking it.
    writer: Waker,
}

struct WriterWaker(Log);

impl Wake for WriterWaker {
    fn wake(self: Arc<Self>) {
        self.0.wake_writer();
    }
}

impl Queue {
    pub fn new(log: &Log) -> Self {
        let writer = Arc::new(WriterWaker(log.clone())).into();
        Self { bytes: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)), writer }
    }

    /// A place for so many bytes; a larger entry goes alone.
    async fn place(&self, bytes: usize) -> io::Result<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes.min(QUEUE_BYTES_MAX)).unwrap_or(u32::MAX);
        self.bytes.clone().acquire_many_owned(bytes).await.map_err(io::Error::other)
    }
}

/// One group's part of the store's log. Clones are the same log.
#[derive(Clone)]
pub(crate) struct GroupLog {
    log: Log,
    queue: Queue,
    group: GroupId,
    /// A hollow entry could not be read. From then on openraft reads those for followers whole, and so learns of it.
    has_failed: Arc<AtomicBool>,
    has_started: Arc<AtomicBool>,
    /// A read has failed for lack of file descriptors.
    has_met_shortage: Arc<AtomicBool>,
    /// openraft is starting in place of the fast path.
    is_resuming: Arc<AtomicBool>,
}

impl GroupLog {
    pub fn new(log: Log, queue: Queue, group: GroupId) -> Self {
        Self {
            log,
            queue,
            group,
            has_failed: Arc::default(),
            has_started: Arc::default(),
            has_met_shortage: Arc::default(),
            is_resuming: Arc::default(),
        }
    }

    /// Until then the entries that openraft looks at one by one are verified. Rot that a start meets is purged, where the state
    /// holds the entry anyway; a leader that meets it stops.
    pub fn note_started(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// While this is set, the log answers openraft from memory, and reports its vote as uncommitted (`fast_path/leave.rs`).
    pub fn set_resuming(&self, is_resuming: bool) {
        self.is_resuming.store(is_resuming, Ordering::Relaxed);
    }

    /// Returns blank entries with the real ids. At its start, openraft reads only ids and the memberships that are not applied,
    /// and the fast path leaves none of those.
    fn read_ids(&self, start: u64, end: u64) -> Vec<Entry> {
        let heads = self.log.heads(self.group, start..end, usize::MAX);
        heads
            .into_iter()
            .map(|head| Entry { log_id: to_raft(head.id), payload: EntryPayload::Blank })
            .collect()
    }

    /// Reads the entries for one append. They may be hollow.
    pub async fn read_for_follower(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        match self.has_failed.load(Ordering::Relaxed) {
            true => Box::pin(self.read(start, end, REPLICATE_BYTES_MAX)).await,
            false => self.read_hollow(start, end, REPLICATE_BYTES_MAX).await,
        }
    }

    /// Appends entries once the queue has room for them. They are readable when this returns, and durable when `done` succeeds.
    pub async fn append_entries(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let encode = |entry: Entry| {
            let (kind, payload) = codec::encode_payload(&entry);
            undb_log::Entry { id: from_raft(entry.log_id), kind, payload }
        };
        let entries: Vec<_> = entries.into_iter().map(encode).collect();
        let place = self.queue.place(entries.iter().map(|entry| entry.payload.len()).sum()).await?;
        let done = move |result| {
            drop(place);
            done(result);
        };
        // On a full disk, `room` has refused what the reserve must not pay for.
        self.log.append_without_waking(self.group, entries, Box::new(done));
        crate::driver::defer(&self.queue.writer);
        Ok(())
    }

    /// Classifies a failed start. While openraft searches the log for changes of leader, it keeps only the text of a failed read.
    pub fn start_error(&self, error: impl std::error::Error + 'static) -> RaftError {
        match self.has_met_shortage.load(Ordering::Relaxed) {
            true => RaftError::Shortage(error.to_string()),
            false => RaftError::of_start(error),
        }
    }

    /// True when the log goes on behind this very entry; behind none: when it still has its first one.
    pub fn goes_on_behind(&self, id: Option<LogId>) -> bool {
        let is_here = |id: LogId| self.log.id_at(self.group, id.index).map(to_raft) == Some(id);
        self.log.state(self.group).purged.map(to_raft) == id || id.is_some_and(is_here)
    }

    /// Returns the id of a retained entry, or of the last purged one.
    pub fn id_at(&self, index: u64) -> Option<LogId> {
        let purged = || self.log.state(self.group).purged.filter(|id| id.index == index);
        self.log.id_at(self.group, index).or_else(purged).map(to_raft)
    }

    pub fn purged_index(&self) -> Option<u64> {
        self.log.state(self.group).purged.map(|id| id.index)
    }

    /// True while the newest vote here is that of this leader. A later one may have changed the log.
    pub fn follows(&self, leader: &Vote) -> bool {
        let vote = self.log.state(self.group).vote.and_then(|vote| codec::decode_vote(vote).ok());
        vote.is_some_and(|vote| vote.leader_id() == leader.leader_id())
    }

    /// As `read`, but many bytes are left in the log.
    pub async fn read_hollow(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        // The usual case, in one look: a few small entries that were appended just now.
        if let Some(cached) = self.log.read_cached(self.group, start..end, bytes_max.min(WHOLE_BYTES_MAX))
            && cached.len() as u64 == end - start
            && cached.iter().map(|entry| entry.payload.len()).sum::<usize>() <= WHOLE_BYTES_MAX
        {
            return decode(cached);
        }
        // Boxed, or each replica would carry this large future around.
        Box::pin(self.read_heads(start, end, bytes_max)).await
    }

    async fn read_heads(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let heads = self.log.heads(self.group, start..end, bytes_max);
        let bytes: usize = heads.iter().map(|head| head.len).sum();
        if bytes <= WHOLE_BYTES_MAX {
            return self.read(start, end, bytes_max).await;
        }
        if end - start == 1 && !self.has_started.load(Ordering::Relaxed) {
            let _memory = self.queue.place(bytes).await?;
            self.read(start, end, bytes_max).await?;
        }
        let mut entries = Vec::with_capacity(heads.len());
        for head in heads {
            let log_id = to_raft(head.id);
            if head.kind == codec::KIND_COMMAND {
                entries.push(Entry { log_id, payload: EntryPayload::Normal(Command(Bytes::new())) });
                continue;
            }
            match self.read(log_id.index, log_id.index + 1, 0).await?.pop() {
                Some(entry) if entry.log_id == log_id => entries.push(entry),
                // Replaced or purged meanwhile. What is given out must be of one moment.
                _ => return self.read(start, end, bytes_max).await,
            }
        }
        Ok(entries)
    }

    /// Payload bytes of these entries, hollow or not.
    pub fn bytes_of(&self, entries: &[Entry]) -> usize {
        if !entries.iter().any(is_hollow) {
            return entries.iter().map(|entry| codec::encode_payload(entry).1.len()).sum();
        }
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return 0 };
        let heads = self.log.heads(self.group, first.log_id.index..last.log_id.index + 1, usize::MAX);
        heads.iter().map(|head| head.len).sum()
    }

    /// The same entries with their commands; an error if the log has others there by now.
    pub async fn fill(&self, entries: Vec<Entry>) -> io::Result<Vec<Entry>> {
        if !entries.iter().any(is_hollow) {
            return Ok(entries);
        }
        let start = entries[0].log_id.index;
        let whole = self.read(start, start + entries.len() as u64, usize::MAX).await;
        let whole = whole.inspect_err(|_| self.has_failed.store(true, Ordering::Relaxed))?;
        match whole.iter().map(|entry| entry.log_id).eq(entries.iter().map(|entry| entry.log_id)) {
            true => Ok(whole),
            false => {
                Err(io::Error::other(format!("entries from {start} on were replaced or purged meanwhile")))
            }
        }
    }

    /// Whole entries within `bytes_max`; at least one, if there is one.
    pub async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let (log, group) = (self.log.clone(), self.group);
        let entries = match log.read_cached(group, start..end, bytes_max) {
            Some(entries) => entries,
            None => {
                let read = blocking(move || log.read(group, start..end, bytes_max).map_err(log_io)).await;
                if read.as_ref().is_err_and(|error| undb_vfs::is_shortage(error)) {
                    self.has_met_shortage.store(true, Ordering::Relaxed);
                }
                read?
            }
        };
        decode(entries)
    }
}

fn decode(entries: Vec<undb_log::Entry>) -> io::Result<Vec<Entry>> {
    entries.into_iter().map(|e| Ok(codec::decode_entry(to_raft(e.id), e.kind, e.payload)?)).collect()
}

/// Also true of a command that was proposed empty: to read that again does no harm.
pub(crate) fn is_hollow(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(command) if command.0.is_empty())
}

/// Runs what may block on a thread for it.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Runs what may last as long as a network does on a thread of its own: a pool's threads are few, and reads,
/// applies and votes need them.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (tx, rx) = oneshot::channel();
    std::thread::Builder::new().name(name.into()).spawn(move || {
        // The caller may have gone; then the work has ended with an error.
        let _ = tx.send(work());
    })?;
    rx.await.map_err(|_| io::Error::other(format!("the thread {name} panicked")))?
}

/// Calls the log and waits for its callback.
pub(crate) async fn durable(call: impl FnOnce(Done)) -> io::Result<()> {
    let (tx, rx) = oneshot::channel();
    call(Box::new(move |result| {
        // Nobody waits any more: the group is being closed.
        let _ = tx.send(result);
    }));
    rx.await.map_err(|_| io::Error::other("the log was closed"))?
}

impl RaftLogReader<Kinds> for GroupLog {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(i) => *i,
            Bound::Excluded(i) => i + 1,
            Bound::Unbounded => 0,
        };
        let state = self.log.state(self.group);
        let end = match range.end_bound() {
            Bound::Included(i) => i + 1,
            Bound::Excluded(i) => *i,
            Bound::Unbounded => u64::MAX,
        };
        let end = end.min(state.last.map_or(0, |id| id.index + 1));
        let start = start.max(state.purged.map_or(0, |id| id.index + 1));
        if self.is_resuming.load(Ordering::Relaxed) {
            return Ok(self.read_ids(start, end));
        }
        let mut entries = Vec::new();
        let mut next = start;
        // All of the range is asked for; the log may hand it out in pieces.
        while next < end {
            let piece = self.read_hollow(next, end, usize::MAX).await?;
            let Some(last) = piece.last() else { break };
            next = last.log_id.index + 1;
            if entries.is_empty() { entries = piece } else { entries.extend(piece) }
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read_for_follower(start, end).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        let vote = self.log.state(self.group).vote.map(codec::decode_vote).transpose()?;
        match self.is_resuming.load(Ordering::Relaxed) {
            true => Ok(vote.map(|vote| Vote::new(vote.leader_id().term, vote.leader_id().node_id))),
            false => Ok(vote),
        }
    }
}

impl RaftLogStorage<Kinds> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Kinds>, io::Error> {
        let state = self.log.state(self.group);
        let last_purged_log_id = state.purged.map(to_raft);
        Ok(LogState { last_purged_log_id, last_log_id: state.last.map(to_raft).or(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = codec::encode_vote(vote);
        durable(|done| self.log.save_vote(self.group, vote, done)).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.log.save_committed(self.group, committed.map(from_raft));
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        // openraft would apply the rest before it starts.
        if self.is_resuming.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let state = self.log.state(self.group);
        // What was committed elsewhere but is not here any more cannot be applied again from here.
        Ok(state.committed.filter(|id| state.last.is_some_and(|last| id.index <= last.index)).map(to_raft))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Kinds>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.append_entries(entries, move |result| callback.io_completed(result)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let last = last_log_id.map(from_raft);
        durable(|done| self.log.truncate_after(self.group, last, done)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        durable(|done| self.log.purge(self.group, from_raft(log_id), done)).await
    }
}

#[cfg(test)]
mod tests;
