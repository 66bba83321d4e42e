//! The first 8 KiB of an encrypted file: which key it has. Twice, at 0 and at 4096, so that one bad sector does not cost the file.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `UNDBENC\n` |
//! | 8 | 4 | format version, 1: AES-256-XTS as in `xts.rs`, lengths as in `file.rs` |
//! | 12 | 8 | id of the data key |
//! | 20 | 32 | salt, random |
//! | 52 | 8 | zero |
//! | 60 | 4 | crc32c of bytes 0..60 |
//!
//! A multiple of 4 KiB: what is aligned for callers is aligned on the disk.

use std::io;

use super::file::len_of;
use super::keys::KeyId;
use crate::{File, is_unreadable};

/// Bytes of a file before those of its caller.
pub(super) const HEADER_BYTES: u64 = 8192;

const MAGIC: &[u8; 8] = b"UNDBENC\n";
const FORMAT_VERSION: u32 = 1;
const COPIES_AT: [usize; 2] = [0, 4096];
const LEN: usize = 64;
const CRC_AT: usize = LEN - 4;

/// What makes the key of a file its own.
pub(super) type Salt = [u8; 32];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub key: KeyId,
    pub salt: Salt,
}

/// Found inside an `io::Error` for which [`is_unreadable`] holds.
#[derive(Debug, thiserror::Error)]
#[error("both copies of its encryption header are corrupted, or it is not encrypted")]
pub(crate) struct HeaderDamaged;

impl Header {
    pub fn write(&self, file: &dyn File) -> io::Result<()> {
        let mut bytes = vec![0; HEADER_BYTES as usize];
        for at in COPIES_AT {
            bytes[at..at + LEN].copy_from_slice(&self.encode());
        }
        file.write_all_at(&bytes, 0)
    }

    /// None: a crash has cut its creation off, and it is empty.
    pub fn read(file: &dyn File) -> io::Result<Option<Header>> {
        for at in COPIES_AT {
            let mut bytes = [0; LEN];
            match file.read_exact_at(&mut bytes, at as u64) {
                Ok(()) => {}
                Err(error) if is_unreadable(&error) || error.kind() == io::ErrorKind::UnexpectedEof => {
                    continue;
                }
                Err(error) => return Err(error),
            }
            if let Some(header) = Header::decode(&bytes)? {
                return Ok(Some(header));
            }
        }
        if len_of(file)? == 0 { Ok(None) } else { Err(io::Error::other(HeaderDamaged)) }
    }

    fn encode(&self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.key.0);
        bytes[20..52].copy_from_slice(&self.salt);
        let crc = crc32c::crc32c(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// None: these bytes are no header.
    fn decode(bytes: &[u8; LEN]) -> io::Result<Option<Header>> {
        if !bytes.starts_with(MAGIC) || bytes[CRC_AT..] != crc32c::crc32c(&bytes[..CRC_AT]).to_le_bytes() {
            return Ok(None);
        }
        let version = u32::from_le_bytes(field(bytes, 8));
        if version > FORMAT_VERSION {
            let why = format!(
                "it is encrypted in format version {version}, this release knows up to {FORMAT_VERSION}: use the release that wrote it, or a newer one"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        Ok(Some(Header { key: KeyId(field(bytes, 12)), salt: field(bytes, 20) }))
    }
}

pub(super) fn has_magic(file: &dyn File) -> bool {
    let mut magic = [0; 8];
    COPIES_AT.iter().any(|at| file.read_exact_at(&mut magic, *at as u64).is_ok() && magic == *MAGIC)
}

fn field<const N: usize>(bytes: &[u8; LEN], at: usize) -> [u8; N] {
    std::array::from_fn(|i| bytes[at + i])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_version_is_refused_and_is_no_damage() {
        let mut bytes = Header { key: KeyId([1; 8]), salt: [2; 32] }.encode();
        bytes[8] = 2;
        assert_eq!(Header::decode(&bytes).expect("the number has rotted"), None);
        let crc = crc32c::crc32c(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        let error = Header::decode(&bytes).expect_err("newer");
        assert!(!is_unreadable(&error) && error.to_string().contains("version 2"), "{error}");
    }
}
