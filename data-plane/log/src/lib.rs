//! One segmented, group-committed log per store for all its Raft groups.
//!
//! What: entries, votes, truncations and purges of many groups in one stream of frames, made durable by one
//! thread with one fdatasync for whatever queued while the last one ran; only a crowd is waited for (`gather.rs`). The
//! log is also where values live: [`Log::locate`] says where an entry lies, [`Log::read_at`] reads it there,
//! and a segment's file stays until nothing needs it.
//!
//! Never: knows what a payload means, or about indexes, pointers and when to collect garbage; async; deletes
//! a segment by itself (one that never held an entry excepted); acknowledges after a failed sync.
//!
//! ```text
//!   append, vote, ... ──> frame ──> pwrite ──> fdatasync ──> Done callbacks, in order
//!                           │
//!   read, locate <── groups: index -> segment, offset      0000000000000001.seg  sealed, footer
//!                                                          0000000000000002.seg  sealed, footer
//!                                                          0000000000000003.seg  written
//! ```
//!
//! ## Invariants
//! - Frames are numbered without gaps over all segments, and are durable in that order.
//! - The first frame of a segment is a checkpoint of every group's state: an older segment holds nothing but
//!   entries that counts.
//! - Every open begins a new segment with a raised incarnation, after the last one was cut behind its last
//!   good frame and sealed: what was cut can never validate again.
//! - Bytes that were durable are never cut in silence. Where a frame behind them proves that they were, what is bad is
//!   passed over, and groups of which nothing is known since [have forgotten](Log::has_forgotten); where nothing can,
//!   all groups are [unconfirmed](Log::is_unconfirmed); both until a leader has vouched for them. An idle log writes an
//!   empty frame, so that only what was synced in its last moment lacks that proof.
//! - A segment is deleted only when sealed, unpinned, and no group counts on an entry in it, durably.
//!
//! ## Files, and how they die
//! - `LOCK`: held while a process runs, names it. Never deleted.
//! - `0000000000000042.seg`: segment 42; preallocated while it is written, cut to size when it is sealed. It
//!   goes with [`Log::delete_segment`]: unlinked or renamed, then the directory is synced. At open a newest segment goes
//!   whose beginning never reached the disk, and those that never held an entry.
//! - `0000010000000042.seg`: a cold segment that began while 42 was written (`state/cold.rs`). It goes the same way. A commit with
//!   cold payloads syncs both files.
//! - `42.spare`: the file of a deleted segment, kept to become a new one (`spares.rs`). Deleted when fewer are wanted, on a
//!   full disk, and at open.
//! - `reserve`: space held back (`reserve.rs`). It shrinks on a full disk, and grows again when there is
//!   room for it and two frames more.
//! - `UNCONFIRMED`, `FORGOTTEN`, `FORGOTTEN_VOTES`: groups whose log may have lost something (`unconfirmed.rs`).
//! - `RUNS`, `RUNS.copy`: the history by which an older copy of the disk is recognized (`history.rs`).
//!
//! An open reads the header of every segment, the footers back to the oldest live entry, frame heads (not payloads) of
//! segments with entries above some group's purge floor, and every byte of the last segment after a crash.
//!
//! A payload that cannot be read, or whose checksum is wrong, fails that read only. So does one whose whole frame has
//! rotted (`salvage.rs`): its group knows that there was an entry. What is refused at open is a segment that is missing
//! or of another log, and one of which nothing at all can be read.
//!
//! ## Where to start
//! [`Log`]; then `state.rs` (what happens in memory), `writer.rs` (what happens to files), `recover.rs` (what
//! is believed at open) and [`format`] (the bytes).

mod active;
mod counters;
mod entry;
mod error;
mod files;
pub mod format;
mod frame;
mod gather;
mod group;
mod history;
pub mod inspect;
mod lock;
mod log;
mod options;
mod read;
mod recover;
mod replay;
mod reserve;
mod salvage;
mod scan;
mod segment_io;
mod shared;
mod spares;
mod state;
mod unconfirmed;
mod writer;

pub use entry::{
    Done, ENTRY_BYTES_MAX, Entry, EntryHead, GroupState, IsCold, LogCounters, LogOffset, SegmentInfo,
    VOTE_BYTES_MAX,
};
pub use error::LogError;
pub use files::OPEN_FILE_BYTES;
pub use history::{LogHistory, LogMark};
pub use log::Log;
pub use options::LogOptions;
