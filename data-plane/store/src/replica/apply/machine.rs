//! The engine's shard as the machine of a Raft group.
//!
//! ## Invariants
//! - A panic in work on one replica ends here. That replica's memory may be wrong then, and our locks do not say so
//!   (parking_lot does not poison): its tree is abandoned *before* the error goes on, so that nothing reads, writes
//!   or flushes it any more, and the group that gets the error stops. A restart applies again from what is durable.
//! - Work on the whole store is not caught: whoever panics there ends the process (`run_blocking`, and the lock of
//!   the log).

use super::chunk::{Envelope, decode_prologue, encode_prologue};
use super::compare_message::Question;
use super::options::{AppliedOptions, Options, is_lease_entry, tracking_of_entry};
use super::reshape::{self, is_reshape};
use super::witness::Witness;
use crate::replica::key_fence::KeyFence;
use crate::replica::mend::is_unreadable;
use crate::replica::restore_fence::has_other_write;
use crate::storage::staging::Staging;
use crate::storage::staging::entry::{self, is_bulk};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use undb_engine::command::{self, DecodedCommand, Outcomes, encode_outcomes};
use undb_engine::shard::{AppliedEntry, Payload, Shape, Shard, ShardError, ShardSnapshot, rows_in_chunk};
use undb_engine::tree::Tree;
use undb_engine::{Engine, EngineError};
use undb_proto::v1::{self, SplitEntry};
use undb_raft::{Committed, Machine, RecoveryPoint, SnapshotSource};
use undb_types::LogId;

/// Bytes of one snapshot chunk, about.
const CHUNK_BYTES: usize = 1 << 20;
/// A scrub reads the whole shard: not for each slice with a value that nobody can give back.
const SCRUB_AGAIN_AFTER: Duration = Duration::from_secs(3600);

type FindHeir = dyn Fn(&SplitEntry) -> Option<Arc<dyn Tree>> + Send + Sync;

/// What a machine asks of its store.
pub struct Care {
    /// Fetches the values of these keys that cannot be read here from other replicas; true when there were any and
    /// all are back. Blocks.
    pub mend: Box<dyn Fn(Vec<Bytes>) -> bool + Send + Sync>,
    /// Sees to it that the tree is not used any more.
    pub abandon: Box<dyn Fn() + Send + Sync>,
    /// The tree that gets the right half of a split; none: this replica has no heir.
    pub heir: Box<FindHeir>,
    /// Whether a replica waits here for the right half of this split.
    pub has_heir: Box<dyn Fn(&v1::ReshapeEntry) -> bool + Send + Sync>,
    /// Shape or size may have changed; after a split, with the shard of the right half.
    pub reshaped: Box<dyn Fn(Option<u64>) + Send + Sync>,
    /// Where bulk loads wait, and the replica whose they must be.
    pub staged: (Arc<Staging>, undb_types::GroupId),
    /// Provides background mode.
    pub engine: Arc<Engine>,
}

/// One replica's state, driven by its group and read by its sessions.
pub struct ShardMachine {
    shard: Shard,
    care: Care,
    /// Its part in comparisons.
    pub witness: Witness,
    /// A snapshot or a comparison met a value that cannot be read.
    scrub: Arc<AtomicBool>,
    /// When a comparison last asked for a scrub. Leaf lock.
    scrub_asked: Mutex<Option<Instant>>,
    /// Memberships applied: the `conf` of the shard's epoch.
    conf: AtomicU64,
    /// Of the bulk load that is being installed.
    loading_bytes: AtomicU64,
    /// Those of its table that have changed.
    pub options: AppliedOptions,
    /// A copy of the fence in `options`, which every request reads.
    restore_fence: AtomicU64,
    pub(crate) key_fence: KeyFence,
    /// The store's count of bytes of keys and values applied.
    user_bytes: Arc<AtomicU64>,
}

impl ShardMachine {
    /// Over what the tree holds.
    pub fn open(shard: Shard, user_bytes: Arc<AtomicU64>, care: Care, witness: Witness) -> io::Result<Self> {
        let envelope = Envelope::decode(shard.applied().membership).map_err(io::Error::other)?;
        let (conf, scrub) = (AtomicU64::new(envelope.conf), Arc::default());
        let options = Arc::new(Mutex::new(envelope.options));
        let (scrub_asked, loading_bytes) = Default::default();
        let restore_fence = AtomicU64::new(envelope.options.restore_fence);
        Ok(Self {
            options,
            restore_fence,
            key_fence: KeyFence::new(envelope.options.has_key_fence),
            shard,
            care,
            witness,
            scrub,
            scrub_asked,
            conf,
            loading_bytes,
            user_bytes,
        })
    }

    /// Runs work on this replica alone; a panic costs the replica.
    fn guard<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            (self.care.abandon)();
            Err(io::Error::other(format!("panicked: {}", panic_message(&*panic))))
        })
    }

    /// A flush or other upkeep of this shard.
    pub fn upkeep<T>(&self, work: impl FnOnce(&Shard) -> Result<T, ShardError>) -> Result<T, ShardError> {
        let mut result = Err(ShardError::Poisoned("no result".into()));
        let panicked = self.guard(|| {
            result = work(&self.shard);
            Ok(())
        });
        match panicked {
            Ok(()) => result,
            Err(why) => Err(ShardError::Poisoned(why.to_string())),
        }
    }

    /// Runs a blocking part of a comparison, a backup, a load or a planned copy in background mode, so that commits go first.
    pub fn run_transfer<T>(&self, work: impl FnOnce(&Shard) -> T) -> T {
        self.care.engine.run_transfer(|| work(&self.shard))
    }

    /// Passes on what a comparison has read. What it could not read is looked for and mended.
    pub fn noting_damage<T>(&self, read: Result<T, ShardError>) -> io::Result<T> {
        let mut asked = self.scrub_asked.lock();
        if read.as_ref().is_err_and(is_unreadable) && asked.is_none_or(|at| at.elapsed() > SCRUB_AGAIN_AFTER)
        {
            *asked = Some(Instant::now());
            self.scrub.store(true, Ordering::Relaxed);
        }
        read.map_err(to_io)
    }

    /// True once after a snapshot or a comparison met a value that cannot be read.
    pub fn wants_scrub(&self) -> bool {
        self.scrub.swap(false, Ordering::Relaxed)
    }

    /// For reads, flushes and counts.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Memberships applied so far.
    pub fn conf(&self) -> u64 {
        self.conf.load(Ordering::Acquire)
    }

    /// Returns the token of the restore that has exclusive use of the shard, or 0.
    pub fn restore_fence(&self) -> u64 {
        self.restore_fence.load(Ordering::Acquire)
    }

    fn set_options(&self, options: Options) {
        self.restore_fence.store(options.restore_fence, Ordering::Release);
        self.key_fence.set(options.has_key_fence);
        *self.options.lock() = options;
    }

    /// What it is about to hold: an install takes long, and meanwhile its part of a quota must go to no other shard.
    pub fn loading_bytes(&self) -> u64 {
        self.loading_bytes.load(Ordering::Acquire)
    }

    /// Durably records the last step of a forced recovery. The machine must be opened again afterwards. Blocks.
    pub fn finish_recovery(
        &self,
        point: RecoveryPoint,
        conf: u64,
        own: &Shape,
        shape: &Shape,
        now_ms: u64,
    ) -> io::Result<()> {
        let envelope =
            Envelope { conf, membership: point.membership, options: *self.options.lock() }.encode();
        self.upkeep(|shard| shard.recover(point.log_id, envelope, own, shape, now_ms)).map_err(to_io)?;
        self.flush()
    }

    fn apply_one(&self, entry: Committed, step_aside: &dyn Fn()) -> io::Result<Bytes> {
        let (mut conf, mut options) = (None, *self.options.lock());
        let body = match entry.payload {
            undb_raft::Payload::Blank => Payload::Blank,
            undb_raft::Payload::Command(payload) if Options::of_entry(&payload).is_some() => {
                let before = options;
                options = Options::of_entry(&payload).into_iter().fold(options, Options::newest);
                let envelope = Envelope::decode(self.shard.applied().membership).map_err(io::Error::other)?;
                match options == before && !is_lease_entry(&payload) {
                    true => Payload::Blank,
                    false => Payload::Options(
                        Envelope { options, ..envelope }.encode(),
                        tracking_of_entry(&payload),
                    ),
                }
            }
            undb_raft::Payload::Command(payload) if is_reshape(&payload) => {
                if self.reshape(entry.id, &payload, step_aside)? {
                    return Ok(Bytes::new());
                }
                Payload::Blank
            }
            undb_raft::Payload::Command(payload) if is_bulk(&payload) => {
                let loading = |bytes| {
                    self.loading_bytes.store(bytes, Ordering::Release);
                    (self.care.reshaped)(None);
                };
                // The shard is empty, and its own requests wait for the load in any case. Those of other shards go first.
                let load =
                    |shard: &Shard| entry::apply(&self.care.staged, shard, entry.id, &payload, loading);
                match self.counting(|| self.run_transfer(load)).map_err(to_io)? {
                    Some(answer) => return Ok(answer),
                    None => Payload::Blank,
                }
            }
            undb_raft::Payload::Command(payload)
                if options.restore_fence != 0 && has_other_write(&payload) =>
            {
                let blank = AppliedEntry { id: entry.id, body: Payload::Blank, at: entry.at };
                self.shard.apply_unanswered(blank).map_err(to_io)?;
                // Without outcomes, no write is acknowledged. The clients retry, and are refused.
                return Ok(encode_outcomes(&Outcomes::default()));
            }
            undb_raft::Payload::Command(payload) => Payload::Commands(payload),
            undb_raft::Payload::Membership(membership) => {
                let next = self.conf() + 1;
                conf = Some(next);
                Payload::Membership(Envelope { conf: next, membership, options }.encode())
            }
        };
        let (id, at) = (entry.id, entry.at);
        // An entry that was applied before changes nothing, its counts included.
        let again = self.shard.applied().log_id.is_some_and(|last| id.index <= last.index);
        let applied = AppliedEntry { id, body, at };
        let answer =
            self.counting(|| self.apply_mending(&applied, entry.is_awaited, step_aside)).map_err(to_io)?;
        if let Payload::Commands(payload) = &applied.body {
            self.witness.applied(payload, &self.shard);
        }
        self.set_options(options);
        if let Some(conf) = conf.filter(|_| !again) {
            self.conf.store(conf, Ordering::Release);
        }
        Ok(answer)
    }

    /// False: the entry means nothing here.
    fn reshape(&self, id: LogId, payload: &Bytes, step_aside: &dyn Fn()) -> io::Result<bool> {
        let mut right = None;
        let heir = |split: &SplitEntry| {
            right = Some(split.shard_id);
            (self.care.heir)(split)
        };
        let Some(reshape) = reshape::to_engine(reshape::decode(payload)?, self.conf(), heir)? else {
            return Ok(false);
        };
        let mut done = self.shard.reshape(id, &reshape);
        // A merge reads every value of a shard that hardly anybody reads.
        if done.as_ref().is_err_and(is_unreadable) {
            step_aside();
            let _is_mended = (self.care.mend)(crate::replica::mend::first_broken(&self.shard));
            done = self.shard.reshape(id, &reshape);
        }
        done.map_err(to_io)?;
        (self.care.reshaped)(right);
        Ok(true)
    }

    /// Adds what `apply` writes to the store's count.
    fn counting<T>(&self, apply: impl FnOnce() -> T) -> T {
        let before = self.shard.written_bytes();
        let applied = apply();
        self.user_bytes.fetch_add(self.shard.written_bytes() - before, Ordering::Relaxed);
        applied
    }

    /// Some commands read. Where that fails the entry has changed nothing, and is applied again once the others have
    /// been asked for what cannot be read here.
    fn apply_mending(
        &self,
        entry: &AppliedEntry,
        is_awaited: bool,
        step_aside: &dyn Fn(),
    ) -> Result<Bytes, ShardError> {
        // After a restart a thousand entries are applied in one call, and their answers would be in memory together.
        let apply = |entry: AppliedEntry| match is_awaited {
            true => self.shard.apply(entry),
            false => self.shard.apply_unanswered(entry).map(|()| Bytes::new()),
        };
        match apply(entry.clone()) {
            Err(error) if is_unreadable(&error) => {}
            answer => return answer,
        }
        step_aside();
        // Also when nothing came of it: what was wrong may have passed.
        let _is_mended = (self.care.mend)(keys_of(&entry.body));
        match apply(entry.clone()) {
            // Only the answer may need the value. Without one, the client learns that the outcome is not known.
            Err(error) if is_awaited && is_unreadable(&error) => {
                self.shard.apply_unanswered(entry.clone())?
            }
            answer => return answer,
        }
        Ok(encode_outcomes(&Outcomes::default()))
    }
}

impl Machine for ShardMachine {
    fn applied(&self) -> io::Result<(Option<LogId>, Bytes)> {
        self.guard(|| {
            let applied = self.shard.applied();
            let envelope = Envelope::decode(applied.membership).map_err(io::Error::other)?;
            Ok((applied.log_id, envelope.membership))
        })
    }

    fn apply(&self, entries: Vec<Committed>) -> io::Result<Vec<Bytes>> {
        self.apply_or_wait(entries, &|| {})
    }

    fn apply_or_wait(&self, entries: Vec<Committed>, step_aside: &dyn Fn()) -> io::Result<Vec<Bytes>> {
        self.guard(|| entries.into_iter().map(|entry| self.apply_one(entry, step_aside)).collect())
    }

    fn try_apply(&self, entry: &Committed) -> Option<io::Result<Bytes>> {
        let body = match &entry.payload {
            _ if self.restore_fence() != 0 => return None,
            undb_raft::Payload::Blank => Payload::Blank,
            undb_raft::Payload::Command(payload) if Options::of_entry(payload).is_some() => return None,
            undb_raft::Payload::Command(payload) if is_bulk(payload) => return None,
            undb_raft::Payload::Command(payload) if !is_reshape(payload) && !self.witness.awaits(payload) => {
                Payload::Commands(payload.clone())
            }
            _ => return None,
        };
        let applied = AppliedEntry { id: entry.id, body, at: entry.at };
        let tried = self.guard(|| match self.counting(|| self.shard.try_apply(&applied, entry.is_awaited)) {
            // Nothing has changed, and the long way mends it.
            Some(Err(error)) if is_unreadable(&error) => Ok(None),
            tried => tried.transpose().map_err(to_io),
        });
        tried.transpose()
    }

    fn flush(&self) -> io::Result<()> {
        self.upkeep(|shard| shard.flush()).map(drop).map_err(to_io)
    }

    fn prefetch(&self, command: &Bytes) {
        self.shard.prefetch(command);
    }

    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>> {
        self.guard(|| {
            let snapshot = self.shard.snapshot().map_err(to_io)?;
            let envelope = Envelope::decode(snapshot.membership().clone()).map_err(io::Error::other)?;
            Ok(Box::new(Source { snapshot, envelope, begun: false, scrub: self.scrub.clone() }) as _)
        })
    }

    fn grows(&self, command: &Bytes) -> bool {
        let grows = |c: &DecodedCommand| crate::replica::write::writer::grows(&c.command);
        let is_merge =
            |entry: v1::ReshapeEntry| matches!(entry.change, Some(v1::reshape_entry::Change::Merge(_)));
        match is_reshape(command) {
            true => reshape::decode(command).is_ok_and(is_merge),
            false => command::decode(command).is_ok_and(|decoded| decoded.commands.iter().any(grows)),
        }
    }

    fn answer(&self, question: Bytes) -> io::Result<Bytes> {
        if is_bulk(&question) {
            return entry::answer(&self.care.staged, &question);
        }
        if is_reshape(&question) {
            return Ok(reshape::answer(&self.care.has_heir, &question));
        }
        let Ok(Question { token, step: Some(step) }) = Question::decode(question.clone()) else {
            return crate::replica::mend::answer(&self.shard, question);
        };
        let reply = self.run_transfer(|_| self.witness.answer(token, step));
        Ok(self.noting_damage(reply)?.encode_to_vec().into())
    }

    fn rows_in_chunk(&self, chunk: &[u8]) -> u64 {
        rows_in_chunk(chunk)
    }

    fn install(
        &self,
        log_id: Option<LogId>,
        membership: Bytes,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()> {
        self.guard(|| {
            let first = chunks.next().ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))??;
            let (conf, options) = decode_prologue(first).map_err(io::Error::other)?;
            let envelope = Envelope { conf, membership, options }.encode();
            self.shard.install(log_id, envelope, chunks).map_err(to_io)?;
            self.set_options(options);
            self.conf.store(conf, Ordering::Release);
            Ok(())
        })
    }
}

struct Source {
    snapshot: ShardSnapshot,
    envelope: Envelope,
    begun: bool,
    scrub: Arc<AtomicBool>,
}

impl SnapshotSource for Source {
    fn log_id(&self) -> Option<LogId> {
        self.snapshot.log_id()
    }

    fn membership(&self) -> Bytes {
        self.envelope.membership.clone()
    }

    fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        if !self.begun {
            self.begun = true;
            return Ok(Some(encode_prologue(self.envelope.conf, self.envelope.options)));
        }
        let chunk = self.snapshot.next_chunk(CHUNK_BYTES);
        // This snapshot breaks off; the next one finds the value mended.
        let damaged = chunk.as_ref().is_err_and(is_unreadable);
        self.scrub.fetch_or(damaged, Ordering::Relaxed);
        chunk.map_err(to_io)
    }
}

/// The keys whose values applying an entry may read.
fn keys_of(body: &Payload) -> Vec<Bytes> {
    let Payload::Commands(payload) = body else { return Vec::new() };
    let commands = command::decode(payload).map(|decoded| decoded.commands).unwrap_or_default();
    let mutations = commands.iter().flat_map(|decoded| decoded.command.action.mutations());
    mutations.map(|mutation| mutation.key.clone()).collect()
}

pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|s| (*s).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "no message".into())
}

pub(crate) fn to_io(error: ShardError) -> io::Error {
    match error {
        ShardError::Engine(EngineError::DiskFull { .. }) => io::Error::new(io::ErrorKind::StorageFull, error),
        other => io::Error::other(other),
    }
}
