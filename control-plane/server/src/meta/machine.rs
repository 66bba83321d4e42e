//! What the metadata group drives: the state in memory, its image on disk.

use super::image_file;
use super::ring::Ring;
use crate::ServerError;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use undb_meta::{ImageParts, State};
use undb_proto::{v1, wire_error};
use undb_raft::{Committed, Machine, Payload, SnapshotSource};
use undb_types::LogId;
use undb_vfs::{Fs, read_file, write_file_atomic};

const SNAPSHOT_BYTES_MAX: usize = 1 << 30;
const CHANGES_PER_READ_MAX: usize = 1000;

/// The replicated state of one member.
pub(super) struct MetaMachine {
    fs: Arc<dyn Fs>,
    path: PathBuf,
    ring_len_max: usize,
    // Leaf lock; held for one command or one copy.
    inner: Mutex<Inner>,
    /// Index of the entry that the image on disk reflects.
    image_index: AtomicU64,
    /// The revision; woken after every apply.
    revision: watch::Sender<u64>,
}

struct Inner {
    state: State,
    applied: Option<LogId>,
    membership: Bytes,
    ring: Ring,
    /// An upgrade has raised the format version since the last image. Only an image keeps older builds out of this directory.
    has_new_format: bool,
}

/// What a watcher gets next.
pub(super) enum Next {
    Snapshot(Box<State>),
    Changes(Vec<(u64, v1::MetaChange)>),
}

impl MetaMachine {
    /// The state of the image at `path`, or an empty one.
    pub fn open(fs: Arc<dyn Fs>, path: PathBuf, ring_len_max: usize) -> Result<Self, ServerError> {
        let failed = |source| ServerError::Io { what: "reading", path: path.clone(), source };
        let inner = match fs.exists(&path).map_err(failed)? {
            false => Inner::first(State::default(), ring_len_max),
            true => {
                let bytes = read_file(&*fs, &path).map_err(failed)?;
                Inner::of(image_file::decode(&bytes, &path)?, ring_len_max)
                    .map_err(|problem| ServerError::Damaged { path: path.clone(), problem })?
            }
        };
        Ok(Self::with(fs, path, ring_len_max, inner))
    }

    /// Of a group that begins with a state, with an image beside this one. IMPORTANT: no entry brings that state to other
    /// members. The log before its first image must be gone before there are any, so that they get that.
    pub fn successor(&self, image: &str, state: State) -> Self {
        let inner = Inner::first(state, self.ring_len_max);
        Self::with(self.fs.clone(), self.path.with_file_name(image), self.ring_len_max, inner)
    }

    /// Nobody reads it any more; if this fails it is only left over.
    pub fn remove_image(&self) {
        if let Err(error) = self.fs.remove_file(&self.path) {
            tracing::debug!(%error, "no older image removed");
        }
    }

    fn with(fs: Arc<dyn Fs>, path: PathBuf, ring_len_max: usize, inner: Inner) -> Self {
        let image_index = AtomicU64::new(inner.applied.map_or(0, |id| id.index));
        let revision = watch::Sender::new(inner.state.revision());
        Self { fs, path, ring_len_max, inner: Mutex::new(inner), image_index, revision }
    }

    /// True when it began with an image: the member has been one before.
    pub fn has_image(&self) -> bool {
        self.image_index.load(Ordering::Relaxed) > 0
    }

    /// The state with the last entry that it reflects.
    pub fn state(&self) -> (State, Option<LogId>) {
        let inner = self.inner.lock();
        (inner.state.clone(), inner.applied)
    }

    /// Reads the state as it is.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.inner.lock().state)
    }

    /// Woken after every apply.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.revision.subscribe()
    }

    /// What a watcher at `revision` gets next; `None` revision: from the start.
    pub fn next_for(&self, revision: Option<u64>) -> Next {
        let inner = self.inner.lock();
        match revision.and_then(|r| inner.ring.after(r, CHANGES_PER_READ_MAX)) {
            Some(changes) => Next::Changes(changes),
            None => Next::Snapshot(Box::new(inner.state.clone())),
        }
    }

    /// The last entry applied, if the image is `every` entries behind it or has an older format.
    pub fn due_for_image(&self, every: u64) -> Option<LogId> {
        let inner = self.inner.lock();
        let every = if inner.has_new_format { 1 } else { every };
        inner.applied.filter(|applied| applied.index >= self.image_index.load(Ordering::Relaxed) + every)
    }

    fn write_image(&self, file: &v1::MetaImageFile) -> io::Result<()> {
        let bytes = image_file::encode(file);
        write_file_atomic(&*self.fs, &self.path, &bytes)?;
        self.image_index.store(file.index, Ordering::Relaxed);
        metrics::gauge!("undb_meta_image_bytes").set(bytes.len() as f64);
        Ok(())
    }
}

impl Inner {
    /// Before the first entry.
    fn first(state: State, ring_len_max: usize) -> Self {
        let ring = Ring::new(state.revision(), ring_len_max);
        Self { state, applied: None, membership: Bytes::new(), ring, has_new_format: false }
    }

    fn of(file: v1::MetaImageFile, ring_len_max: usize) -> Result<Self, String> {
        let state = State::from_image(file.image.unwrap_or_default()).map_err(|e| e.to_string())?;
        let id = LogId { term: file.term, leader: file.leader, index: file.index };
        let ring = Ring::new(state.revision(), ring_len_max);
        Ok(Self {
            applied: (file.term > 0).then_some(id),
            membership: file.membership,
            state,
            ring,
            has_new_format: false,
        })
    }

    /// Still without its image.
    fn file(&self) -> v1::MetaImageFile {
        let id = self.applied.unwrap_or_default();
        v1::MetaImageFile {
            term: id.term,
            leader: id.leader,
            index: id.index,
            membership: self.membership.clone(),
            image: None,
        }
    }

    /// Fails at a command that only newer builds know as a whole: the others apply it, so whoever skips a part has another
    /// state from then on, and would lead with it.
    fn apply(&mut self, entry: Committed) -> io::Result<Bytes> {
        if let Payload::Command(bytes) = &entry.payload {
            refuse_newer(bytes, entry.id.index)?;
        }
        self.applied = Some(entry.id);
        Ok(match entry.payload {
            Payload::Blank => Bytes::new(),
            Payload::Membership(membership) => {
                self.membership = membership;
                Bytes::new()
            }
            Payload::Command(command) => self.command(&command).encode_to_vec().into(),
        })
    }

    fn command(&mut self, bytes: &[u8]) -> v1::ProposeResponse {
        let format_version = self.state.format_version();
        let applied = match v1::MetaCommand::decode(bytes) {
            Ok(command) => self.state.apply(command).map_err(v1::Error::from),
            // No panic: the entry is committed, so it would end every member, and again at every start.
            Err(error) => Err(wire_error(v1::ErrorCode::InvalidArgument, error.to_string())),
        };
        self.has_new_format |= self.state.format_version() > format_version && !self.state.is_blank();
        let now_ms = self.state.now_ms();
        match applied {
            Ok(applied) => {
                if applied.change != v1::MetaChange::default() {
                    self.ring.push(applied.revision, applied.change);
                }
                v1::ProposeResponse {
                    revision: applied.revision,
                    result: Some(applied.result),
                    now_ms,
                    ..Default::default()
                }
            }
            Err(error) => v1::ProposeResponse {
                revision: self.state.revision(),
                error: Some(error),
                now_ms,
                ..Default::default()
            },
        }
    }
}

impl Machine for MetaMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, Bytes)> {
        let inner = self.inner.lock();
        Ok((inner.applied, inner.membership.clone()))
    }

    fn apply(&self, entries: Vec<Committed>) -> io::Result<Vec<Bytes>> {
        let mut inner = self.inner.lock();
        let responses = entries.into_iter().map(|entry| inner.apply(entry)).collect::<io::Result<_>>()?;
        let revision = inner.state.revision();
        drop(inner);
        metrics::gauge!("undb_meta_revision").set(revision as f64);
        self.revision.send_replace(revision);
        Ok(responses)
    }

    /// Commands are small, and an administrator needs cluster control most when a disk is full. So the reserve pays for all.
    fn grows(&self, _command: &Bytes) -> bool {
        false
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        // Commands go on while the image is made.
        let (file, state) = {
            let mut inner = self.inner.lock();
            inner.has_new_format = false;
            (inner.file(), inner.state.clone())
        };
        self.write_image(&v1::MetaImageFile { image: Some(state.image()), ..file.clone() })?;
        let log_id = LogId { term: file.term, leader: file.leader, index: file.index };
        let source = Source {
            log_id: (file.term > 0).then_some(log_id),
            membership: file.membership.clone(),
            rest: state.image_parts(),
        };
        Ok(Box::new(source))
    }

    fn install(
        &self,
        log_id: Option<LogId>,
        membership: Bytes,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        for chunk in chunks {
            bytes.extend_from_slice(&chunk?);
            if bytes.len() > SNAPSHOT_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a metadata snapshot is too large"));
            }
        }
        let invalid = |e: String| io::Error::new(io::ErrorKind::InvalidData, e);
        let mut file = v1::MetaImageFile::decode(&bytes[..]).map_err(|e| invalid(e.to_string()))?;
        let id = log_id.unwrap_or_default();
        (file.term, file.leader, file.index) = (id.term, id.leader, id.index);
        file.membership = membership;
        let installed = Inner::of(file.clone(), self.ring_len_max).map_err(invalid)?;
        // IMPORTANT: the disk first. A crash between the two finds the new image and an older log,
        // which raft catches up from there; the other order would lose what was answered.
        self.write_image(&file)?;
        let revision = installed.state.revision();
        *self.inner.lock() = installed;
        self.revision.send_replace(revision);
        Ok(())
    }
}

/// Of the entry at `index`.
pub(super) fn refuse_newer(command: &[u8], index: u64) -> io::Result<()> {
    if !is_of_newer(command) {
        return Ok(());
    }
    let message = format!(
        "metadata entry {index} was written by a newer version, which the other members run; start this \
         member with their version"
    );
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// True when a part of it does not decode here: an operation, or a field of one. What an older leader does not know it has
/// left out itself, and then all members apply the rest alike.
fn is_of_newer(command: &[u8]) -> bool {
    v1::MetaCommand::decode(command).is_ok_and(|c| c.encoded_len() < command.len())
}

struct Source {
    log_id: Option<LogId>,
    membership: Bytes,
    rest: ImageParts,
}

impl SnapshotSource for Source {
    fn log_id(&self) -> Option<LogId> {
        self.log_id
    }

    fn membership(&self) -> Bytes {
        self.membership.clone()
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        // Which entry it reflects travels beside the chunks.
        let chunk =
            |part| v1::MetaImageFile { image: Some(part), ..Default::default() }.encode_to_vec().into();
        Ok(self.rest.next().map(chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::OsFs;

    #[test]
    fn a_large_state_travels_in_bounded_parts_to_members_and_to_watchers() {
        let table =
            |table_id| v1::TableRecord { table_id, spec_json: "x".repeat(1000), ..Default::default() };
        let shard = |shard_id| v1::ShardRecord {
            shard: Some(v1::Shard { shard_id, ..Default::default() }),
            ..Default::default()
        };
        let (tables, shards) = ((1..2000).map(table).collect(), (2000..5000).map(shard).collect());
        let purged_shards = (5000..6000).collect();
        let image = v1::MetaImage {
            format_version: 1,
            revision: 9,
            tables,
            shards,
            purged_shards,
            ..Default::default()
        };
        let state = State::from_image(image).expect("whole");
        let dir = tempfile::tempdir().expect("a directory");
        let empty = MetaMachine::open(Arc::new(OsFs::default()), dir.path().join("a"), 10).expect("new");
        let mut source = empty.successor("b", state.clone()).snapshot().expect("written");
        let chunks: Vec<Bytes> = std::iter::from_fn(|| source.next_chunk().expect("in memory")).collect();
        assert!(chunks.len() > 5 && chunks.iter().all(|chunk| chunk.len() < 300 << 10));
        empty.install(None, Bytes::new(), &mut chunks.into_iter().map(Ok)).expect("whole");
        assert!(empty.read(|installed| *installed == state));
        assert!(state.image_parts().reduce(undb_meta::join_parts) == Some(state.image()));
    }

    #[test]
    fn a_member_stops_at_what_only_newer_ones_know() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("image");
        let machine = MetaMachine::open(Arc::new(OsFs::default()), path, 10).expect("new");
        let entry = |index, bytes: Vec<u8>| {
            let id = LogId { term: 1, leader: 1, index };
            vec![Committed { id, payload: Payload::Command(bytes.into()), at: None, is_awaited: true }]
        };
        let command = v1::MetaCommand { now_ms: 7, ..Default::default() };
        machine.apply(entry(1, command.encode_to_vec())).expect("without an operation all refuse it");
        // Field 900, an empty message.
        let unknown = vec![0xa2, 0x38, 0];
        let operation = [command.encode_to_vec(), unknown.clone()].concat();
        // The same in an operation that is known: its tag, its length, and it.
        let field = [command.encode_to_vec(), vec![0xba, 0x01, 5, 0x08, 7], unknown].concat();
        for newer in [operation, field] {
            let stopped = machine.apply(entry(2, newer)).expect_err("others apply it");
            assert!(stopped.to_string().contains("start this member with their version"), "{stopped}");
            assert_eq!(machine.applied().expect("known").0.map(|id| id.index), Some(1));
        }
        let known = v1::AllocateIds { count: 7 };
        let known = v1::MetaCommand { op: Some(v1::meta_command::Op::AllocateIds(known)), ..command };
        machine.apply(entry(2, known.encode_to_vec())).expect("all of it is known");
    }
}
