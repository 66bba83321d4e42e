//! A script's source, its SHA-1 name and the flags of its shebang line.

use crate::Error;
use bytes::Bytes;
use sha1::{Digest, Sha1};
use std::sync::atomic::{AtomicU64, Ordering};

/// The longest source of a script, and of a chunk that a script loads. Compilation cannot be interrupted.
pub const SOURCE_BYTES_MAX: usize = 1 << 20;

/// A script whose shebang is valid. Its Lua code is checked when it is first compiled.
#[derive(Debug)]
pub struct Script {
    /// Identifies the compiled code in the interpreters. The SHA-1 does not, because collisions can be constructed.
    pub(crate) id: u64,
    sha1: String,
    source: Bytes,
    code_start: usize,
    flags: Option<Flags>,
}

/// The flags of a shebang line that have an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The script promises not to write.
    pub no_writes: bool,
}

impl Script {
    /// Copies the source, so that a cached script does not keep a connection's buffer alive.
    pub fn new(source: &[u8]) -> Result<Self, Error> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        if source.len() > SOURCE_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the script has {} bytes, and the limit is {SOURCE_BYTES_MAX}; pass data as arguments",
                source.len()
            )));
        }
        let (code_start, flags) = if source.starts_with(b"#!") {
            let end = memchr::memchr(b'\n', source).ok_or(Error::Invalid("Invalid script shebang".into()))?;
            (end, Some(parse_shebang(&String::from_utf8_lossy(&source[..end])).map_err(Error::Invalid)?))
        } else {
            (0, None)
        };
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        Ok(Self {
            id,
            sha1: Self::sha1_of(source),
            source: Bytes::copy_from_slice(source),
            code_start,
            flags,
        })
    }

    /// Returns the name that a source has, in lower-case hexadecimal.
    pub fn sha1_of(source: &[u8]) -> String {
        let digits = Sha1::digest(source).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
    }

    /// Returns the script's name.
    pub fn sha1(&self) -> &str {
        &self.sha1
    }

    /// Returns the source with its shebang.
    pub fn source(&self) -> &Bytes {
        &self.source
    }

    /// Returns the flags, or `None` if the script has no shebang.
    pub fn flags(&self) -> Option<Flags> {
        self.flags
    }

    /// The code keeps the shebang's line break, so that line numbers are those of the source.
    pub(crate) fn code(&self) -> &[u8] {
        &self.source[self.code_start..]
    }
}

fn parse_shebang(line: &str) -> Result<Flags, String> {
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for word in words {
        let list =
            word.strip_prefix("flags=").ok_or_else(|| format!("Unknown lua shebang option: {word}"))?;
        for flag in list.split(',').filter(|_| !list.is_empty()) {
            match flag {
                "no-writes" => flags.no_writes = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(flags)
}
