//! What a group drives: the replicated state, behind one object-safe trait.

use bytes::Bytes;
use std::io;
use undb_log::LogOffset;
use undb_types::LogId;

/// The replicated state of one group.
///
/// All calls but `grows`, `prefetch`, `answer` and `rows_in_chunk` come one at a time; all are synchronous, and but for `try_apply` from threads that
/// may block. An error from
/// `applied`, `apply` or `snapshot` is fatal for the group: it stops, and its status says why.
pub trait Machine: Send + Sync + 'static {
    /// The last entry that the state reflects, and the membership as of it (empty: none yet). After
    /// a restart entries from the next one on are applied again, so this must be what is *there*,
    /// not what once was in memory.
    fn applied(&self) -> io::Result<(Option<LogId>, Bytes)>;

    /// Applies committed entries, in order and without a gap; one response per entry.
    fn apply(&self, entries: Vec<Committed>) -> io::Result<Vec<Bytes>>;

    /// The same, for a machine that may have to wait for its peers. It calls `step_aside` before, so that other groups do not wait
    /// for the memory that these entries take.
    fn apply_or_wait(&self, entries: Vec<Committed>, _step_aside: &dyn Fn()) -> io::Result<Vec<Bytes>> {
        self.apply(entries)
    }

    /// Applies one small entry on the thread that serves everybody, if that needs neither a disk nor a lock that is held for long.
    /// None: nothing has changed, and the entry comes again through `apply`.
    fn try_apply(&self, _entry: &Committed) -> Option<io::Result<Bytes>> {
        None
    }

    /// A command is being synced, and `try_apply` has given up lately: reads what applying it will need.
    fn prefetch(&self, _command: &Bytes) {}

    /// Makes all that is applied durable, so that the next snapshot has it. Not needed where every snapshot has.
    fn flush(&self) -> io::Result<()> {
        Ok(())
    }

    /// A view of the state that costs O(1): a position that is durable here, and a pin.
    fn snapshot(&self) -> io::Result<Box<dyn SnapshotSource>>;

    /// True when a command may make the state larger: a replica refuses it while its disk is exhausted.
    fn grows(&self, _command: &Bytes) -> bool {
        true
    }

    /// Answers what another replica's store asked with `Group::ask`, from the state as it is here now.
    /// Comes at any time, beside the other calls. A question that is not understood is an error.
    fn answer(&self, _question: Bytes) -> io::Result<Bytes> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the number of rows in a chunk of a snapshot, by which planned copies are paced. It must not block, and the chunk
    /// may be corrupt.
    fn rows_in_chunk(&self, _chunk: &[u8]) -> u64 {
        0
    }

    /// Replaces the state by a snapshot whose chunks arrive while this runs. When a chunk is an
    /// error the transfer broke: return it and keep the old state, whole. After `Ok` the new state
    /// is durable.
    fn install(
        &self,
        log_id: Option<LogId>,
        membership: Bytes,
        chunks: &mut dyn Iterator<Item = io::Result<Bytes>>,
    ) -> io::Result<()>;
}

/// A snapshot being read. Dropping it releases what it pins.
pub trait SnapshotSource: Send {
    /// The last entry that the snapshot reflects.
    fn log_id(&self) -> Option<LogId>;
    /// The membership as of that entry, in the encoding that `Payload::Membership` had.
    fn membership(&self) -> Bytes;
    /// The next piece, at most a few MiB; `None` after the last. May block.
    fn next_chunk(&mut self) -> io::Result<Option<Bytes>>;
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its position.
    pub id: LogId,
    /// What it says.
    pub payload: Payload,
    /// Where the command's first byte lies in this store's log; `None` for other bodies, and for an
    /// entry that the log no longer locates.
    pub at: Option<LogOffset>,
    /// Somebody waits for the response here. Elsewhere, and after a restart, it is thrown away.
    pub is_awaited: bool,
}

/// What a committed entry says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Blank,
    /// A command, as proposed.
    Command(Bytes),
    /// A membership, opaque: keep the newest and hand it back from `Machine::applied`.
    Membership(Bytes),
}
