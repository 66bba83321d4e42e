//! Optimistic transactions across shards and tables (docs/develop/transactions.md).
//!
//! ```text
//! check.rs     reads that return checks, and their validation without a log entry
//! parts.rs     the limits, and the division of a commit into parts (pure)
//! commit.rs    the stateless commit; its attempts are in invoke/commit.rs
//! atomic.rs    batches and multi-gets across shards
//! overlay.rs   what a transaction has read from one table, under its own writes (pure)
//! handle.rs    the handle that an application's closure gets
//! transact.rs  running the closure again after a conflict
//! ```
//! ## Invariants
//! - A commit keeps its request id and its anchor while any attempt may have been applied.
//! - Only a commit, a conflict or a failed condition settles an attempt whose outcome is unknown.
//! - A closure runs again only after a conflict, which proves that nothing was written.

mod atomic;
mod check;
mod commit;
mod handle;
mod overlay;
mod parts;
mod transact;

pub use check::Check;
pub use commit::{Commit, CommitOutcome};
pub use handle::Transaction;
pub(crate) use parts::{Part, TableShare, divide};
