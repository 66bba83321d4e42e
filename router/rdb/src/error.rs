//! Why input cannot be read.

use bytes::Bytes;
use std::io;

/// A problem and its position.
#[derive(Debug, thiserror::Error)]
#[error("at byte {offset}: {problem}")]
pub struct Error {
    /// The number of bytes that had been read when the problem was detected.
    pub offset: u64,
    /// The key of a file whose value was being read.
    pub key: Option<Bytes>,
    /// What is wrong.
    pub problem: Problem,
}

/// What is wrong with the input.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The underlying reader failed.
    #[error("{0}")]
    Io(io::Error),
    /// The file has no RDB signature.
    #[error("this is not an RDB file, because it does not start with REDIS or VALKEY and a version")]
    NotRdb,
    /// The format is newer than this crate.
    #[error("RDB version {0} is not supported; the supported versions are 1 to 15 (Redis) and 80 (Valkey)")]
    Version(u16),
    /// The input ends too early.
    #[error("the data is truncated")]
    Truncated,
    /// The checksum does not match.
    #[error("the data is corrupt: its checksum does not match")]
    Checksum,
    /// The file is the base of an append-only file, whose later writes are in other files.
    #[error("this is the base of an append-only file, so it lacks the later writes")]
    AppendOnly,
    /// The input violates the format.
    #[error("the data is corrupt: {0}")]
    Corrupt(&'static str),
    /// The type of a value is not known, so its length is not known either.
    #[error("the data is corrupt, or uses the unsupported value type {0}")]
    UnknownType(u8),
    /// A value exceeds the caller's limit, which is given in bytes.
    #[error("a value needs more than {} MiB of memory, or its length is corrupt", .0 >> 20)]
    TooLarge(u64),
    /// The input is valid, but cannot be represented.
    #[error("{0}")]
    Unsupported(Unsupported),
}

/// Valid content that has no [`Value`](crate::Value).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    /// A value or global data of a module, with the name of the module's type.
    #[error("data of the module type {0} is not supported")]
    Module(String),
    /// A library that was loaded with FUNCTION LOAD.
    #[error("function libraries are not supported; use scripts with EVAL instead")]
    Function,
}
