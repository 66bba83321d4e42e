//! Why a script did not start or was stopped. A script's own errors are replies instead.

use std::time::Duration;

/// A failure after which the script's writes must be undone.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The source is too long, or has a bad shebang or a syntax error.
    #[error("{0}")]
    Invalid(String),
    /// The script exceeded [`crate::Limits::compute_time`].
    #[error("the script computed for more than {0:?} and was undone; do less work in one script")]
    ComputeTime(Duration),
    /// The script exceeded [`crate::Limits::total_time`].
    #[error(
        "the script took more than {0:?} with its commands and was undone; run fewer commands in one script"
    )]
    TotalTime(Duration),
    /// The script exceeded [`crate::Limits::memory_bytes`].
    #[error("the script needed more than {} MiB of memory and was undone; process less data at a time", .0 >> 20)]
    Memory(usize),
    /// The script exceeded [`crate::Limits::reply_bytes`].
    #[error("the script built a reply or command of more than {} MiB and was undone; send less data", .0 >> 20)]
    TooLarge(usize),
    /// Other scripts use all threads or all memory of the pool.
    #[error("too many scripts are running on this proxy, and this one changed nothing; try again")]
    Busy,
    /// The caller dropped the run.
    #[error("the script was cancelled")]
    Cancelled,
    /// The interpreter or its thread failed.
    #[error("the script interpreter failed, and the script was undone: {0}")]
    Internal(String),
}
