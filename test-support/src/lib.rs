//! Starts real processes for the integration tests, the end-to-end cases and the benchmarks.
//!
//! | To | Use |
//! |---|---|
//! | Run any server, and kill, pause or restart it | [`Process`], on which the next three rows are built |
//! | Run `undb dev` | [`Dev`], or [`TempDev`] |
//! | Run a cluster with one process for each role | [`Cluster`] |
//! | Run single roles with configuration files that the test writes | [`Roles`] |
//! | Wait for a condition | [`Poll`], or [`until`] and [`eventually`], which panic |
//! | Operate a link, and compare Redis values | [`Site`], [`RedisClient`] |
//! | Partition the network, or damage one link | [`Network`] |
//! | Fill a disk, cut its power, or flip a bit | [`SmallDisk`], [`FlippedBit`] |
//! | Give a process a wrong clock, faulty syncs or little memory | [`Machines`], with [`Setup::machines`] |
//! | Put an older copy of a disk back, or clone a store | [`DiskCopy`], [`Cluster::clone_store`] |
//!
//! A process is killed when its owner is dropped. This crate knows only the binary, its configuration and the SDK.

mod certificates;
mod cli;
mod cluster;
mod custom_roles;
mod dev;
mod disk;
mod http;
mod locks;
mod machines;
mod network;
mod poll;
mod postgres;
mod process;
mod redis_client;
pub mod roles;
mod site;
mod table;

pub use certificates::Certificates;
pub use cli::{Ran, binary, command, command_for, undb, undb_fed};
pub use cluster::{Cluster, GraphProxy, Setup, Shape};
pub use custom_roles::Roles;
pub use dev::{Dev, TempDev};
pub use disk::{DiskCopy, FlippedBit, SmallDisk};
pub use http::{HttpResponse, http, http_response};
pub use locks::LockLifetime;
pub use machines::{Machines, Syncs};
pub use network::{LinkFault, Network};
pub use poll::{PATIENCE, Poll, TimedOut, eventually, until};
pub use postgres::{PASSWORD, Postgres};
pub use process::{Env, Process, Ready};
pub use redis_client::{REDIS_TYPES, RedisClient, RedisValue, random_text};
pub use roles::{Port, Role, Speaks, Tokens};
pub use site::Site;
pub use table::{apply, wait_for_table};

use std::path::{Path, PathBuf};

/// Why a case could not go on. What a case was looking for is not an error but its verdict.
#[derive(Debug, thiserror::Error)]
pub enum HarnessError {
    /// The file system or a process call failed.
    #[error("{what}: {source}")]
    Io {
        /// What was being done.
        what: String,
        /// Why it failed.
        source: std::io::Error,
    },
    /// A process did not get ready, or ended.
    #[error("{name} {problem}; the end of {log}:\n{tail}", log = log.display())]
    Process {
        /// Which.
        name: String,
        /// What happened.
        problem: String,
        /// Its log.
        log: PathBuf,
        /// The last lines of it.
        tail: String,
    },
    /// The cluster answered something that a case cannot go on with.
    #[error("{what}: {source}")]
    Client {
        /// What was asked.
        what: String,
        /// What it answered.
        source: Box<undb_sdk::Error>,
    },
    /// A condition never held.
    #[error(transparent)]
    TimedOut(#[from] TimedOut),
    /// Anything else, in words.
    #[error("{0}")]
    Other(String),
}

/// Like `assert!`, but returns an error, so that the caller can keep the logs.
#[macro_export]
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        match $holds {
            true => {}
            false => return Err($crate::HarnessError::Other(format!($($message)+)).into()),
        }
    };
}

/// The harness's result.
pub type Result<T, E = HarnessError> = std::result::Result<T, E>;

impl HarnessError {
    /// An I/O error with what was being done.
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| HarnessError::Io { what, source }
    }

    /// An error of the SDK with what was being asked.
    pub fn client(what: impl Into<String>) -> impl FnOnce(undb_sdk::Error) -> Self {
        let what = what.into();
        move |source| HarnessError::Client { what, source: Box::new(source) }
    }
}

/// HOST:PORT for a process of this machine, given to no other one.
pub fn unused_address() -> Result<String> {
    let address = undb_runtime::listen::unused_address();
    Ok(address.map_err(HarnessError::io("finding a free port"))?.to_string())
}

/// Creates a temporary directory in `parent`, or else in the system's default location.
pub fn temp_dir(parent: Option<&Path>) -> Result<tempfile::TempDir> {
    let parent = parent.map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = std::fs::create_dir_all(&parent)
        .and_then(|()| tempfile::TempDir::with_prefix_in("undb-e2e-", parent));
    dir.map_err(HarnessError::io("making a directory"))
}

/// Like `unwrap`, but prints the error's message, so that the lines of a log stay readable.
#[track_caller]
pub fn must<T>(result: Result<T, impl std::fmt::Display>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}
