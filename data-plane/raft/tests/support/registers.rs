//! A machine for tests: named registers in memory. What was flushed survives a restart.

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use undb_raft::{Committed, Machine, Payload, SnapshotSource};
use undb_types::LogId;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Op {
    Put(String, u64),
    Add(String, u64),
    /// Bulk: makes a state that is worth more than one chunk.
    Fill(String, Vec<u8>),
}

impl Op {
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("encodes").into()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct State {
    pub applied: Option<LogId>,
    pub membership: Vec<u8>,
    pub registers: BTreeMap<String, u64>,
    pub bulk: BTreeMap<String, Vec<u8>>,
}

/// What survives a restart of a [`Registers`].
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<State>>);

pub struct Registers {
    disk: Disk,
    /// openraft's suite applies entries with gaps; nobody else does.
    gaps: bool,
    live: Mutex<State>,
    /// Entries applied, by what they were located as; proves that commands have a place in the log.
    pub located: Mutex<Vec<(Bytes, Option<undb_log::LogOffset>)>>,
    pub installs: Mutex<usize>,
    /// For each chunk that was read and each install, whether it ran in background mode.
    pub background_modes: Arc<Mutex<Vec<bool>>>,
    /// Shared by the machines of a test that asks how many install at once: (now, most).
    pub installing: Mutex<Arc<Mutex<(usize, usize)>>>,
}

impl Registers {
    pub fn open(disk: &Disk) -> Arc<Self> {
        Arc::new(Self::new(disk, false))
    }

    pub fn with_gaps(disk: &Disk) -> Arc<Self> {
        Arc::new(Self::new(disk, true))
    }

    fn new(disk: &Disk, gaps: bool) -> Self {
        let live = Mutex::new(disk.0.lock().clone());
        Self {
            disk: disk.clone(),
            gaps,
            live,
            located: Mutex::default(),
            installs: Mutex::default(),
            background_modes: Arc::default(),
            installing: Mutex::default(),
        }
    }

    pub fn get(&self, name: &str) -> u64 {
        self.live.lock().registers.get(name).copied().unwrap_or_default()
    }

    pub fn bulk_len(&self) -> usize {
        self.live.lock().bulk.values().map(Vec::len).sum()
    }

    /// Makes what is applied durable; up to where.
    pub fn flush(&self) -> Option<LogId> {
        let live = self.live.lock();
        *self.disk.0.lock() = live.clone();
        live.applied
    }
}

impl Machine for Registers {
    fn applied(&self) -> io::Result<(Option<LogId>, Bytes)> {
        let live = self.live.lock();
        Ok((live.applied, live.membership.clone().into()))
    }

    fn apply(&self, entries: Vec<Committed>) -> io::Result<Vec<Bytes>> {
        let mut live = self.live.lock();
        entries.into_iter().map(|entry| self.apply_one(&mut live, entry)).collect()
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        self.flush();
        let state = self.disk.0.lock().clone();
        let bytes: Bytes = postcard::to_vec(&state).map_err(io::Error::other)?.into();
        let (membership, background_modes) = (state.membership.into(), self.background_modes.clone());
        Ok(Box::new(Source { log_id: state.applied, membership, rest: bytes, background_modes }))
    }

    fn install(
        &self,
        log_id: Option<LogId>,
        membership: Bytes,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        self.background_modes.lock().push(undb_vfs::is_in_background());
        let installing = self.installing.lock().clone();
        {
            let mut count = installing.lock();
            *count = (count.0 + 1, count.1.max(count.0 + 1));
        }
        let bytes = chunks.collect::<io::Result<Vec<Bytes>>>();
        installing.lock().0 -= 1;
        let bytes = bytes?.concat();
        let state: State = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
        assert_eq!((state.applied, &state.membership[..]), (log_id, &membership[..]));
        *self.live.lock() = state;
        self.flush();
        *self.installs.lock() += 1;
        Ok(())
    }
}

impl Registers {
    fn apply_one(&self, live: &mut State, entry: Committed) -> io::Result<Bytes> {
        let next = live.applied.map_or(entry.id.index, |id| id.index + 1);
        assert!(self.gaps || entry.id.index == next, "{:?} after {:?}", entry.id, live.applied);
        assert!(Some(entry.id) > live.applied, "{:?} after {:?}", entry.id, live.applied);
        live.applied = Some(entry.id);
        let answer = match entry.payload {
            Payload::Blank => 0,
            Payload::Membership(m) => {
                live.membership = m.to_vec();
                0
            }
            Payload::Command(command) => {
                self.located.lock().push((command.clone(), entry.at));
                match postcard::from_bytes(&command).map_err(io::Error::other)? {
                    Op::Put(name, value) => live.registers.insert(name, value).unwrap_or_default(),
                    Op::Add(name, by) => {
                        let register = live.registers.entry(name).or_default();
                        *register += by;
                        *register
                    }
                    Op::Fill(name, bytes) => {
                        live.bulk.insert(name, bytes);
                        0
                    }
                }
            }
        };
        Ok(Bytes::copy_from_slice(&answer.to_le_bytes()))
    }
}

struct Source {
    log_id: Option<LogId>,
    membership: Bytes,
    rest: Bytes,
    background_modes: Arc<Mutex<Vec<bool>>>,
}

impl SnapshotSource for Source {
    fn log_id(&self) -> Option<LogId> {
        self.log_id
    }

    fn membership(&self) -> Bytes {
        self.membership.clone()
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        self.background_modes.lock().push(undb_vfs::is_in_background());
        if self.rest.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.rest.split_to(self.rest.len().min(64 << 10))))
    }
}

pub fn number(answer: &Bytes) -> u64 {
    u64::from_le_bytes(answer[..].try_into().expect("eight bytes"))
}
