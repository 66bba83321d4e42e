//! Transactions at a store (docs/internals/transactions.md). The engine has the commands, the locks and the coordinator.
//!
//! ```text
//! home.rs      drives the coordinator of each attempt
//! payment.rs   pays the rate quotas of all shards, or of none
//! step.rs      serves Prepare, Finish and Ask at a shard's leader
//! resolve.rs   finishes commit records and resolves old locks, whichever leader began them
//! route.rs     finds the leader for a step; peers.rs has the sessions that carry it
//! validate.rs  repeats checks without a log entry
//! ```
//! ## Invariants
//! - Finish, Ask and Forget are never refused for load, a quota or a full disk.
//! - Only a shard that has the key of a step after applying it confirms that step.
//!
//! ## Other features
//!
//! | Feature | Rule |
//! |---|---|
//! | Splits, merges | The entry does nothing while the shard has locks or commit records. The leader therefore refuses new attempts and Prepares for up to a second, and their clients retry. A check that a split has cut is a conflict. |
//! | Moves | Snapshots carry locks and commit records. |
//! | Change streams | Decide and Finish produce the events, whose version is the commit stamp. Watermarks stay below the oldest lock. |
//! | Backups | See docs/internals/consistent-cuts.md. |
//! | Links | A transaction runs at the primary, within one linked table. A seal completes only when the earlier locks are gone. A secondary site commits only Redis's multi-key puts and deletes, which read nothing. |
//! | Restores | A table that is being restored refuses Prepare and Decide. |
//! | Forced recovery | It raises the fence, and `undb recover` reports the surviving locks and records. A lost step can leave a transaction applied in part. |
//!
//! The metrics count commits, conflicts, restarted attempts, lock waits and held locks.

pub(crate) mod home;
mod payment;
pub(crate) mod peers;
pub(crate) mod resolve;
pub(crate) mod route;
pub(crate) mod step;
mod validate;

use undb_proto::v1;

type Answer<T = ()> = Result<T, v1::Error>;
