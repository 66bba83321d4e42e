//! A state machine whose state is a digest of its entries. It reports everything that it applies to the group's history.

use super::disk::Gate;
use super::history::{SharedHistory, command_number, response};
use crate::{Committed, Machine, Payload, SnapshotSource};
use bytes::Bytes;
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use undb_types::LogId;

/// One command in this many is applied on a blocking thread.
const BLOCKING_EVERY: u64 = 32;

#[derive(Clone, Default)]
pub(super) struct State {
    applied: Option<LogId>,
    membership: Bytes,
    digest: u64,
}

pub(super) struct DigestMachine {
    pub installs: AtomicU64,
    replica: u64,
    history: SharedHistory,
    applies: Arc<Gate>,
    // Rank: before `durable` and the history.
    live: Mutex<State>,
    durable: Mutex<State>,
}

impl DigestMachine {
    pub fn new(replica: u64, state: State, history: SharedHistory, applies: Arc<Gate>) -> Arc<Self> {
        let (live, durable) = (Mutex::new(state.clone()), Mutex::new(state));
        Arc::new(Self { installs: AtomicU64::new(0), replica, history, applies, live, durable })
    }

    pub fn applied_index(&self) -> Option<u64> {
        self.live.lock().applied.map(|id| id.index)
    }

    /// Returns what survives a crash.
    pub fn durable_state(&self) -> State {
        self.durable.lock().clone()
    }

    /// Makes the state durable if the log is durable that far, as the storage engine does. Returns the last durable entry.
    pub fn flush_behind(&self, log_durable: Option<u64>) -> Option<LogId> {
        let (live, mut durable) = (self.live.lock(), self.durable.lock());
        if live.applied.map(|id| id.index) <= log_durable {
            *durable = live.clone();
        }
        durable.applied
    }

    fn apply_one(&self, entry: &Committed) -> Bytes {
        let (mut live, mut history) = (self.live.lock(), self.history.lock());
        let (replica, id, previous) = (self.replica, entry.id, live.applied);
        history.require(id.index == previous.map_or(0, |id| id.index + 1), || {
            format!("replica {replica} applied {id:?} after {previous:?}")
        });
        let mut answer = Bytes::new();
        match &entry.payload {
            Payload::Blank => {}
            Payload::Membership(membership) => live.membership = membership.clone(),
            Payload::Command(command) => answer = response(command_number(command), id.index).into(),
        }
        let mut hasher = DefaultHasher::new();
        (live.digest, &answer).hash(&mut hasher);
        (live.applied, live.digest) = (Some(id), hasher.finish());
        // The founders of a group may give its first entry different ids.
        if id.index > 0 {
            history.note_applied(replica, id, &entry.payload, live.digest);
        }
        answer
    }
}

impl Machine for DigestMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, Bytes)> {
        let live = self.live.lock();
        Ok((live.applied, live.membership.clone()))
    }

    fn apply(&self, entries: Vec<Committed>) -> io::Result<Vec<Bytes>> {
        self.applies.pass();
        Ok(entries.iter().map(|entry| self.apply_one(entry)).collect())
    }

    fn try_apply(&self, entry: &Committed) -> Option<io::Result<Bytes>> {
        let blocks = matches!(&entry.payload, Payload::Command(command) if command_number(command).is_multiple_of(BLOCKING_EVERY));
        (!blocks && !self.applies.is_closed()).then(|| Ok(self.apply_one(entry)))
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        Ok(Box::new(Snapshot { state: self.durable_state(), is_read: false }))
    }

    fn install(
        &self,
        applied: Option<LogId>,
        membership: Bytes,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let bytes = chunks.collect::<io::Result<Vec<Bytes>>>()?.concat();
        let digest = u64::from_le_bytes(bytes.try_into().map_err(|_| io::ErrorKind::InvalidData)?);
        self.history.lock().note_installed(self.replica, applied, digest);
        let mut live = self.live.lock();
        *live = State { applied, membership, digest };
        *self.durable.lock() = live.clone();
        self.installs.fetch_add(1, Relaxed);
        Ok(())
    }
}

struct Snapshot {
    state: State,
    is_read: bool,
}

impl SnapshotSource for Snapshot {
    fn log_id(&self) -> Option<LogId> {
        self.state.applied
    }

    fn membership(&self) -> Bytes {
        self.state.membership.clone()
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        let is_first = !std::mem::replace(&mut self.is_read, true);
        Ok(is_first.then(|| Bytes::copy_from_slice(&self.state.digest.to_le_bytes())))
    }
}
