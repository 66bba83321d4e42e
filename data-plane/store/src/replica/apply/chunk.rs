//! What this crate adds to what the engine and undb-raft keep for it: the count of member changes, and changed options.
//!
//! ```text
//! envelope  version u8 = 1 | conf u64 LE | membership (undb-raft's, opaque)   in the tree, with P
//! prologue  version u8 = 1 | conf u64 LE                     first chunk of a snapshot; the engine's follow
//! ```
//! In version 2 `revision u64 LE | ttl_ms u64 LE` follow `conf`. It is written only once the options have changed (`options.rs`).
//! Version 3 adds `restore_fence u64 LE`, and is written only while the table is being restored.
//! Version 4 has the layout of version 3, and means that the shard has the key fence. It needs level 6.
//!
//! `conf` is 1 after the first membership of a group and one more after each further one, so that it
//! is the same on every replica that has applied the same entries.
//!
//! The other half of a shard's epoch, the version of its range, stands in the replica's descriptor.

use super::options::Options;
use bytes::{Buf, BufMut, Bytes};

/// The newest version that this build writes and reads.
pub const FORMAT_VERSION: u8 = 4;

const HEAD_LEN: usize = 33;

/// Bytes that are neither.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// Written by a newer release.
    #[error(
        "{what} has format version {found}, this release reads up to {FORMAT_VERSION}; upgrade this store first"
    )]
    Newer { what: &'static str, found: u8 },
    /// Cut off or nonsense.
    #[error("{0} is malformed")]
    Malformed(&'static str),
}

/// A membership and how many there were.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelope {
    /// Memberships applied so far; 0: none.
    pub conf: u64,
    /// The newest; opaque.
    pub membership: Bytes,
    /// The newest.
    pub options: Options,
}

impl Envelope {
    /// Empty bytes are the envelope of a new replica.
    pub fn decode(mut bytes: Bytes) -> Result<Self, ChunkError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let (conf, options) = take_head("membership envelope", &mut bytes)?;
        Ok(Self { conf, membership: bytes, options })
    }

    /// To bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(HEAD_LEN + self.membership.len());
        put_head(&mut out, self.conf, self.options);
        out.put_slice(&self.membership);
        out.into()
    }
}

/// The first chunk of a snapshot.
pub fn encode_prologue(conf: u64, options: Options) -> Bytes {
    let mut out = Vec::with_capacity(HEAD_LEN);
    put_head(&mut out, conf, options);
    out.into()
}

/// The count and the options that the first chunk of a snapshot carries.
pub fn decode_prologue(mut chunk: Bytes) -> Result<(u64, Options), ChunkError> {
    let what = "snapshot prologue";
    let head = take_head(what, &mut chunk)?;
    if chunk.is_empty() { Ok(head) } else { Err(ChunkError::Malformed(what)) }
}

fn put_head(out: &mut Vec<u8>, conf: u64, options: Options) {
    let has_options = options.revision > 0;
    out.put_u8(1 + u8::from(has_options) + options.form());
    out.put_u64_le(conf);
    if has_options {
        options.put(out);
    }
}

fn take_head(what: &'static str, bytes: &mut Bytes) -> Result<(u64, Options), ChunkError> {
    let version = bytes.try_get_u8().map_err(|_| ChunkError::Malformed(what))?;
    if version > FORMAT_VERSION {
        return Err(ChunkError::Newer { what, found: version });
    }
    if version == 0 {
        return Err(ChunkError::Malformed(what));
    }
    let conf = bytes.try_get_u64_le().ok();
    let options = if version == 1 { Some(Options::default()) } else { Options::take(bytes, version - 2) };
    conf.zip(options).ok_or(ChunkError::Malformed(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_formats_are_the_golden_ones() {
        let envelope = Envelope { conf: 3, membership: Bytes::from_static(b"mm"), ..Default::default() };
        let bytes = envelope.encode();
        assert_eq!(&bytes[..], b"\x01\x03\0\0\0\0\0\0\0mm");
        assert_eq!(Envelope::decode(bytes), Ok(envelope));
        let prologue = encode_prologue(0x0102, Options::default());
        assert_eq!(&prologue[..], b"\x01\x02\x01\0\0\0\0\0\0");
        assert_eq!(decode_prologue(prologue), Ok((0x0102, Options::default())));
        let options = Options { revision: 4, ttl_ms: 5, restore_fence: 0, has_key_fence: false };
        let prologue = encode_prologue(3, options);
        assert_eq!(&prologue[..], b"\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0");
        assert_eq!(decode_prologue(prologue), Ok((3, options)));
        let fenced = Options { restore_fence: 6, ..options };
        let prologue = encode_prologue(3, fenced);
        assert_eq!(
            &prologue[..],
            b"\x03\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0"
        );
        assert_eq!(decode_prologue(prologue), Ok((3, fenced)));
    }

    #[test]
    fn a_new_replica_has_an_empty_envelope() {
        assert_eq!(Envelope::decode(Bytes::new()), Ok(Envelope::default()));
    }

    #[test]
    fn newer_and_broken_bytes_are_told_apart() {
        let newer = decode_prologue(Bytes::from_static(b"\x05\0\0\0\0\0\0\0\0"));
        assert_eq!(newer, Err(ChunkError::Newer { what: "snapshot prologue", found: 5 }));
        for broken in [&b""[..], b"\x01", b"\x00\0\0\0\0\0\0\0\0", b"\x01\0\0\0\0\0\0\0\0x"] {
            let decoded = decode_prologue(Bytes::copy_from_slice(broken));
            assert!(matches!(decoded, Err(ChunkError::Malformed(_))), "{decoded:?}");
        }
    }
}
