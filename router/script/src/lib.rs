//! Runs Redis scripts in a sandboxed Lua 5.1, with the libraries, conversions and error texts of Redis 7.0.
//!
//! The crate knows no commands. A caller starts a [`Script`] in a [`Pool`] and answers each [`Step::Call`] of the [`Run`]
//! until it gets [`Step::Done`]. Lua 5.1 cannot yield across `pcall`, so a script keeps a thread while it waits.
//!
//! Invariants:
//! - A script leaves nothing behind that another script can observe, although interpreters are reused.
//! - A script that exceeds one of its [`Limits`] ends with an [`Error`], which it cannot catch.
//! - A script stops when its [`Run`] is dropped.

mod convert;
mod error;
mod interpreter;
mod library;
mod native;
mod pool;
mod script;
mod state;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use convert::Reply;
pub use error::Error;
pub use pool::{Pool, Quota, Run, Step};
pub use script::{Flags, SOURCE_BYTES_MAX, Script};

/// What scripts may use.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time that one script may compute, not counting its commands.
    pub compute_time: Duration,
    /// The time that one script may take with its commands and its wait for a thread.
    pub total_time: Duration,
    /// The memory of one interpreter, including garbage that has not been collected yet.
    pub memory_bytes: usize,
    /// The memory of all running scripts, with the commands and replies that they build. It is checked periodically, so it
    /// can be exceeded briefly.
    pub pool_memory_bytes: usize,
    /// The size of a script's reply, and of the arguments of one command.
    pub reply_bytes: usize,
    /// The number of scripts that run at once.
    pub threads: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            compute_time: Duration::from_secs(5),
            total_time: Duration::from_secs(30),
            memory_bytes: 64 << 20,
            pool_memory_bytes: 256 << 20,
            reply_bytes: 64 << 20,
            threads: 64,
        }
    }
}
