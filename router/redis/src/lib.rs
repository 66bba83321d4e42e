//! The Redis data model: how keys and the six data types are stored in a table, and the commands that read and change them.
//!
//! **What it does.** Runs commands, transactions and scripts for the proxy, and reads and writes whole values for the CLI.
//!
//! **What it never does.** It opens no listener, and knows no connection or session.
//!
//! ```text
//! proxy ─> command ─> job ─> staged ─> keyspace ─> SDK
//! CLI ───> import ─────┘       └ collection    └ layout
//! ```
//! **Where to start**: `command/table.rs`, then `command/model.rs`. A new command needs a line in the table, a function, and a
//! line in `command/help.rs`, from which docs/reference/redis-commands.md is generated. Most tests run commands through a
//! session, and are in `router/proxy/src/tests`.

pub mod bus;
#[expect(clippy::len_without_is_empty, reason = "no caller needs it")]
pub mod collection;
pub mod command;
pub mod conversion;
pub mod cursors;
mod error;
pub mod export;
pub mod import;
pub mod keyspace;
pub mod layout;
pub mod resp;
pub mod room;
mod sdk_keyspace;
pub mod semantics;
pub mod staged;
pub mod who;

use cursors::Cursors;
pub use error::Failure;
pub use import::{ImportError, ImportedKey, Importer, RedisPart, StoredValue, Swap, is_redis_top};
pub use layout::{named as client_key, placed as stored_key};
pub use undb_rdb::StreamEncoding;
