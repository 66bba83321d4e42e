//! The KV-separated engine on the shared log, and the commands it applies.
//!
//! - **What**: per replica one [`tree::Tree`], which maps encoded keys to versions, expiries and values; one
//!   [`Engine`] per store, which owns the directory, the index of all trees, the data files, the garbage collector and
//!   the budgets.
//! - **What not**: no network, no async, no clock of its own (time is passed in), no Raft. Only `tree/index/convert.rs`
//!   knows the lsm-tree crate, only `store_log.rs` calls the log.
//! - **Picture**: a log entry holds value records; applying it puts *pointers* to them into the index. A
//!   flush makes the index durable together with the log positions it reflects, of all trees at once. Garbage
//!   collection moves what is still alive out of old segments into data files and swaps the pointers.
//! ```text
//! apply    fold (the last write of a key wins) --> ledger (exact live bytes) --> memtable
//!   rotate   position, members and live bytes of each tree are written too, then the memtable is sealed
//!   flush    waits until the log is durable through those positions --> tables and list, in one step
//!   gc_step  delete what is dead --> over the budget? move survivors out of victims (`gc/relocate.rs`)
//!   compress_step  quiet hours? rewrite an old file whose sample shrinks (`gc/collect/compress.rs`)
//! ```
//!
//! - **Invariants**: see [`tree`] and [`gc`]; [`Engine::check`] is their executable form.
//! - **Start** at [`tree::Tree`], then `tree/separated.rs` and `tree/index/mod.rs`, then `gc/mod.rs`.

mod check;
pub mod command;
mod engine;
mod error;
pub mod gc;
pub mod manifest;
mod open_files;
mod options;
pub mod record;
mod rules;
pub mod shard;
mod store_log;
pub mod transaction;
pub mod tree;

// The unit tests share the in-memory tree of the integration tests, which names this crate.
#[cfg(test)]
extern crate self as undb_engine;

pub use check::CheckReport;
pub use engine::{Engine, EngineStats};
pub use error::{EngineError, Result};
pub use gc::{CompressStep, GcReport};
pub use options::EngineOptions;
pub use undb_index::FullCompaction;
