//! The store's index: one `undb-index` for all its trees of the kinds `separated` and `lsm`.
//!
//! ```text
//! engine/index/    [content 3: 00 engine's records, 01 system, 02 keys] [content 4: ...] [content 9: ...]
//!
//! apply   changes of one tree ──▶ the memtable of all; what the tree reflects changes under the same lock
//! flush   nobody writes for a moment: position, members, counts and live bytes of each changed tree go in, and the memtable
//!         is sealed ──▶ wait until the log is durable through the position of each ──▶ tables and list, in one step
//! ```
//! A tree has a [`Content`]: the range of keys behind a number that the manifest names and that no other content ever gets. So
//! nobody sees what a former replica of the same range has left, and a tree costs no files and no syncs of its own.
//!
//! - **System records**, one for each request id, are overwritten again and again and hardly ever read. They wait with their
//!   content, unsorted, and count as memtable. The last of each key goes in before a flush, before somebody reads one, and when
//!   there are many.
//! - **Live bytes** of a tree in each file are records of its content. Memory has only those that have changed since the last
//!   flush (`counts.rs`), and the totals of the store (`totals.rs`), which a flush saves for the next start (`totals_file.rs`).
//! - **Install** fills a new content beside the old one (`filling.rs`), flushes it, and lets the manifest name it.
//! - **Split** gives another content a share of the keys, where they lie (`share.rs`).
//! - **Drop**, and the end of a content that was replaced: out of the manifest first; once nobody reads it, one range delete.
//!   Tables that it had alone go at once. Known limit: what it had in tables with others stays until those are merged.
//! - **A crash** leaves contents that the manifest does not name. They are found when the index is opened, by one look between
//!   each two neighbours, and deleted with their ranges.
//! - **Damage** of a table costs the trees whose keys cannot be read there. The others are flushed and merged as ever, and when
//!   the damaged trees are dropped their bad blocks are passed by. Known limit: of a table that is gone as a whole nobody knows
//!   whose keys it had, so it costs all trees between its first key and its last.
//! - **Older directories**, an index for each tree, are copied at the first start (`convert.rs`).
//!
//! ## Invariants
//! - A sealed memtable has of each tree whole batches, and what the tree reflected after the last of them.
//! - Lock order: a tree's `writer`, `sealed`, the index's own writer, a content's `state`, `changed`, its `durable`. Whoever
//!   writes waits for others only while they insert, and for a flush only while it seals: some microseconds for each tree that
//!   has changed.

mod content;
mod convert;
mod counts;
mod filling;
mod share;
mod store;
mod totals;
mod totals_file;

use crate::error::EngineError;
use std::ops::Bound;
use undb_index::IndexError;

pub use content::{Content, Pair, Range, Reflected, View};
pub use convert::{convert, prepare};
pub use filling::Filling;
pub use store::StoreIndex;

impl From<IndexError> for EngineError {
    fn from(error: IndexError) -> Self {
        let what = format!("index: {error}");
        match error {
            IndexError::Io { source, .. } => EngineError::io(what, source),
            IndexError::DiskFull { action, path } => {
                EngineError::DiskFull { what: format!("index: {action} {}", path.display()) }
            }
            IndexError::Corrupt { path, offset, what } => {
                EngineError::corrupt(path.display().to_string(), format!("at offset {offset}: {what}"))
            }
            IndexError::NewerFormat { path, found, supported } => {
                EngineError::NewerFormat { path, found, supported }
            }
            IndexError::Poisoned(reason) => EngineError::Poisoned(reason),
        }
    }
}

/// True when no key can lie between the bounds.
pub fn is_empty(low: &Bound<Vec<u8>>, high: &Bound<Vec<u8>>) -> bool {
    match (low, high) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(low), Bound::Included(high)) => low > high,
        (Bound::Included(low) | Bound::Excluded(low), Bound::Included(high) | Bound::Excluded(high)) => {
            low >= high
        }
    }
}
