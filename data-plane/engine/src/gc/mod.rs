//! Garbage collection: what is dead is deleted, what lives among much that is dead is moved.
//!
//! ## Invariants
//! - A file is deleted only when no tree points into it, now *and* as of its durable position, no scan or
//!   snapshot from the file's lifetime is open, and (a log segment) the log does not need it.
//! - What a damaged tree points to is not known, so files with records of its group stay until it is dropped; of the heir
//!   of a split, all files from before the damage.
//!   The others are collected as ever.
//! - Values are moved beside the user's write path: a swap changes a pointer only while the old one is
//!   current. It never makes a key.
//! - Nothing is moved while the space budget holds (`budget.rs`), and the log fits its disk (`collect/spill.rs`), but for
//!   the neighbours of a value that was mended, and for compression (`collect/compress.rs`).
//! - A file that cannot be read or deleted costs itself: it stays, is said once, and the others are collected.
//! - One thread at a time chooses files, finds them dead and deletes them. Files are listed before the totals are
//!   read, with those that still get pointers, so from then on their live bytes only fall.
//!
//! ## Known limits
//! - A restart between a mend and the next step leaves the damaged file until it has garbage enough.
//! - Hot and cold values of one entry part only when they are first moved (`heat.rs`).
//! - One stream of data files for each age in a job; many small full data files are not merged.

mod budget;
pub mod codec;
mod collect;
pub mod data_file;
mod heat;
mod mend;
mod notes;
pub(crate) mod output;
mod owners;
pub mod pins;
mod relocate;
mod survivors;
mod throttle;
mod tide;
pub mod victim;

pub use collect::compress::CompressStep;
pub(crate) use heat::Heat;
pub use mend::Mended;
pub use throttle::Throttle;

use crate::tree::SegmentRef;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use undb_types::GroupId;

/// What garbage collection remembers between steps; rebuilt after a restart.
#[derive(Debug, Default)]
pub(crate) struct GcState {
    /// Files found dead, with the moment of the pins then.
    dying: BTreeMap<SegmentRef, u64>,
    /// For each file, a moment of the pins at which it did not exist yet, or 0.
    absent_at: BTreeMap<SegmentRef, u64>,
    /// The moment of the pins before the files were last listed.
    listed_at: u64,
    /// Victims that are still there, and count as freed already.
    emptied: BTreeSet<SegmentRef>,
    /// Since when files are known that do not say when they were made.
    first_seen: BTreeMap<SegmentRef, u64>,
    /// Files with a value that cannot be read.
    unreadable: BTreeSet<SegmentRef>,
    /// Data files in which a value has been mended. They are emptied next, however full they are.
    mended: BTreeSet<SegmentRef>,
    /// Dead files that could not be deleted; they are tried again.
    undeletable: BTreeSet<SegmentRef>,
    /// Whose records each file holds, while a tree is damaged; none: that cannot be read.
    groups_in: BTreeMap<SegmentRef, Option<BTreeSet<GroupId>>>,
    /// For each damaged tree that has come of a split: the newest segment and data file when that was first seen.
    inherited_until: BTreeMap<GroupId, (u64, u64)>,
    /// What scans have found for the next jobs.
    notes: notes::Notes,
    tide: tide::Tide,
    compress: collect::compress::CompressState,
    /// By the last step. Then the next does not let commits go first.
    is_behind: bool,
}

/// What one step did.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct GcReport {
    /// Files deleted.
    pub deleted: Vec<SegmentRef>,
    /// Bytes of them.
    pub deleted_bytes: u64,
    /// Record bytes written to new data files.
    pub moved_bytes: u64,
    /// Garbage that is gone by this step, or will be when its readers are.
    pub freed_bytes: u64,
    /// Keys of the index that were read to find what to move.
    pub scanned_keys: u64,
    /// How often a tree was asked for a single key, for the same purpose.
    pub asked_keys: u64,
    /// Files of values after the step. The cost of a step grows with them.
    pub files: u64,
    /// Values moved.
    pub moved_values: u64,
    /// Values that were overwritten or deleted while they were copied.
    pub outdated_values: u64,
    /// Values that could not be read. Repair them from peers.
    pub unreadable_values: u64,
    /// Their keys.
    pub unreadable: Vec<(GroupId, Bytes)>,
    /// Bytes of value files per live byte, after the step.
    pub space_amplification: f64,
    /// How far behind collection is after the step: 0 not at all, 1 at the cap.
    pub pressure: f64,
    /// Bytes of all entries since the log was opened.
    pub logged_bytes: u64,
    /// The log holds what is over the budget: purge groups up to their durable position.
    pub wants_purge: bool,
    /// For how long it let commits go first.
    pub yielded: Duration,
    /// Record bytes that compression has written to new data files since the last step. They are not part of `moved_bytes`.
    pub compressed_bytes: u64,
    /// By how much those records have shrunk.
    pub compression_saved_bytes: u64,
    /// The write rate as a share of the store's daily peak.
    pub load: f64,
}

impl GcReport {
    /// True when the next step should follow at once.
    pub fn has_more(&self) -> bool {
        self.moved_bytes > 0 || !self.deleted.is_empty()
    }

    /// True when writers are slowed, or soon would be.
    fn is_behind(&self) -> bool {
        self.pressure > throttle::PRESSURE_EVEN / 2.0
    }

    fn record_deleted(&mut self, state: &mut GcState, segment: SegmentRef, bytes: u64) {
        state.dying.remove(&segment);
        state.unreadable.remove(&segment);
        state.mended.remove(&segment);
        state.undeletable.remove(&segment);
        state.groups_in.remove(&segment);
        state.first_seen.remove(&segment);
        if !state.emptied.remove(&segment) {
            self.freed_bytes += bytes;
        }
        self.deleted.push(segment);
        self.deleted_bytes += bytes;
    }
}
