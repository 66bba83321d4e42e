//! The change stream of a tracked shard (docs/internals/change-streams.md).
//!
//! ```text
//! tracking.rs   the replicated state: the clock, the retention of tombstones, and the floor
//! history.rs    the latest changes, in memory
//! feed.rs       one reader, which follows the history or scans the index
//! ```
//! ## Invariants
//! - The position of a key's record only grows, also across splits and merges.
//! - For any position at or above the floor, the index holds a record or a tombstone for each key that has changed since.
//! - Applying an entry never waits for a reader, and a reader keeps no file from being deleted between two calls.

mod feed;
mod history;
mod tracking;

pub use feed::{Feed, Followed};
pub(super) use history::History;
pub use history::HistoryBudget;
pub use tracking::{Tracking, TrackingOrder};
