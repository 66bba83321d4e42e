//! What every process of UNDB is made of, apart from what it does: configuration, telemetry,
//! named tasks, an orderly end, time, admin endpoints and connections, with TLS where it is asked for.
//!
//! Never: anything about tables, shards or stores.
//!
//! A server reads top-down like this:
//! ```text
//! let config: Config = config::load(path)?;          // unknown fields are refused
//! telemetry::init(Format::Text, "info")?;
//! let shutdown = Shutdown::on_signals(config.grace);  // SIGTERM, SIGINT; twice: at once
//! let tasks = Tasks::new(shutdown.clone());
//! let listener = rpc::bind(&config.listen).await?;    // says what to do when the port is taken
//! tasks.spawn_critical("rpc", rpc::serve(listener, routes, shutdown.clone()));
//! tasks.join().await?;                                // the first failure, by name
//! ```
//!
//! Where to look: an order of ending -> `shutdown`; a lost task -> `tasks`; a metric -> `admin`;
//! a connection that does not heal -> `rpc::channel`; one that is refused -> `listen`; a certificate ->
//! `tls`.
//!
//! The default feature `server` enables the modules that need a web server, a metrics exporter, a log formatter or a TOML
//! parser. The SDK turns it off.

// The remaining modules have private helpers that only those modules call.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]

#[cfg(feature = "server")]
pub mod admin;
pub mod backoff;
mod clock;
mod concerns;
#[cfg(feature = "server")]
pub mod config;
mod credentials;
mod error;
pub mod listen;
mod memory;
mod private;
pub mod process;
#[cfg(feature = "server")]
mod recorder;
pub mod rpc;
#[cfg(feature = "server")]
mod running;
mod shutdown;
mod tasks;
#[cfg(feature = "server")]
pub mod telemetry;
pub mod tls;
mod token;
pub mod trace;
mod unlogged;
mod waiters;
mod watch;

pub use backoff::Backoff;
pub use clock::{Clock, thread_cpu_time};
pub use concerns::{Concern, Concerns, RaisedConcern};
pub use credentials::{CallCheck, Checks, Credentials, RoleTokens};
pub use error::RuntimeError;
pub use memory::memory_bytes;
pub use private::{close_directory, make_files_private};
#[cfg(feature = "server")]
pub use running::{Role, Running};
pub use shutdown::Shutdown;
pub use tasks::{TaskFailure, Tasks};
pub use tls::{Tls, TlsFiles, TlsOptions, TlsPem};
pub use token::{Bearer, TokenCheck, Tokens, read_token_file, sent as bearer_of};
pub use unlogged::Unlogged;
pub use waiters::{CallDeadline, Waiters};
