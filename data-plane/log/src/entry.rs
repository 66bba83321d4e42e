//! What the log is given, and what it gives back.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use undb_types::{GroupId, LogId};

/// Largest payload of one entry.
pub const ENTRY_BYTES_MAX: usize = 1 << 30;
/// Largest vote.
pub const VOTE_BYTES_MAX: usize = 64 << 10;

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its position.
    pub id: LogId,
    /// What the payload is; opaque to the log.
    pub kind: u8,
    /// Opaque to the log.
    pub payload: Bytes,
}

/// An entry without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHead {
    /// Its position.
    pub id: LogId,
    /// What the payload is.
    pub kind: u8,
    /// Of the payload.
    pub len: usize,
}

/// A place in the log's files: where the payload of an entry begins, or a value inside of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LogOffset {
    /// Which segment.
    pub segment: u64,
    /// In the segment file.
    pub offset: u64,
}

/// What a group's log holds besides its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Entries up to here are gone.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` when there is none behind it.
    pub last: Option<LogId>,
    /// Opaque.
    pub vote: Option<Bytes>,
    /// A lower bound of what is committed; saved lazily.
    pub committed: Option<LogId>,
}

/// One segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its id; [`begun_in`](crate::format::begun_in) says which of two is older.
    pub id: u64,
    /// Bytes in use in the file.
    pub bytes: u64,
    /// Nothing is appended to it any more.
    pub sealed: bool,
    /// Sealed, and every group in it is past it, durably.
    pub purgeable: bool,
    /// Entries in it that a group still counts on.
    pub live_entries: u64,
    /// Pins held.
    pub pins: u32,
    /// Temperature class.
    pub class: u8,
    /// Since the segment began.
    pub age: Duration,
}

/// Totals since the log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounters {
    /// Bytes of payloads appended.
    pub payload_bytes: u64,
    /// Bytes written to segment files: payloads, frames, headers, footers, checkpoints. The file system counts the padding.
    pub written_bytes: u64,
    /// Syncs of segment files and of the directory.
    pub syncs: u64,
    /// What they have taken together, in µs.
    pub sync_us: u64,
    /// Frames written.
    pub frames: u64,
    /// Entries appended.
    pub entries: u64,
    /// Segments begun.
    pub segments: u64,
}

/// Called on the writer thread once durable (or failed), in the order of the calls that took them.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Says of a group's payload whether it will be needed for long. Called once for each, by whoever appends.
pub type IsCold = Box<dyn Fn(GroupId, &Bytes) -> bool + Send + Sync>;
