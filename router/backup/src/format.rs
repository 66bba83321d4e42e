//! What lies in a place, format version 1. Pure.
//!
//! ```text
//! every file   "UNDBBACK" | version u32 LE | length of the body u32 LE | SHA-256 of the body | zstd(body)
//! body         one of the messages below (protobuf), the records of a chunk (chunk.rs), or a patch (patch.rs)
//! ```
//! Only `ID/deleted` is empty: that it is there is all it says. An encrypted backup wraps each file once more (cipher.rs).
//!
//! Fields may be added that a reader can do without. Anything else needs a new version: above all a new [`Link`], since a prune that
//! overlooks one deletes what it names.

use crate::cipher::DataKey;
use crate::{Error, Result};
use bytes::Bytes;
use prost::Message;
use undb_types::KeyRange;

/// The version of a file in the clear.
pub const FORMAT_VERSION: u32 = 1;
/// That of an encrypted one.
pub const ENCRYPTED_VERSION: u32 = 2;
/// The version of a file of changes that has transactional writes, and the newest that this build reads. Older builds must
/// refuse such a file, because they would restore parts of transactions. Version 3 is unused: one flipped bit turns 1 into 3.
pub const TRANSACTIONS_VERSION: u32 = 4;
/// No body is larger: what a damaged length may make a reader allocate.
pub const BODY_BYTES_MAX: usize = 256 << 20;

pub(crate) const MAGIC: &[u8; 8] = b"UNDBBACK";
const SUM_BYTES: usize = 32;
const ZSTD_LEVEL: i32 = 1;

/// Names an object.
#[derive(Clone, PartialEq, Message)]
pub struct Link {
    /// In whose folder it lies.
    #[prost(string, tag = "1")]
    pub backup: String,
    /// Of its body.
    #[prost(bytes = "bytes", tag = "2")]
    pub sum: Bytes,
    /// Of that folder; none: it is not encrypted.
    #[prost(message, optional, tag = "3")]
    pub key: Option<DataKey>,
}

/// `ID/head`: a backup has begun.
#[derive(Clone, PartialEq, Message)]
pub struct Head {
    /// The time of its beginning and a random number.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Where it is taken.
    #[prost(string, tag = "2")]
    pub cluster_id: String,
    /// By the clock of the machine that began it.
    #[prost(uint64, tag = "3")]
    pub begun_ms: u64,
    /// Its tables are all that there were.
    #[prost(bool, tag = "4")]
    pub is_of_all: bool,
    /// By name.
    #[prost(message, repeated, tag = "5")]
    pub tables: Vec<TableHead>,
    /// The average that chunks are cut for.
    #[prost(uint32, tag = "6")]
    pub chunk_bytes: u32,
    /// The key of the key file that opens this head; empty: the backup is not encrypted.
    #[prost(string, tag = "7")]
    pub key_id: String,
    /// Of all other files in its folder.
    #[prost(message, optional, tag = "8")]
    pub key: Option<DataKey>,
}

/// A table that is to be in a backup.
#[derive(Clone, PartialEq, Message)]
pub struct TableHead {
    /// In its cluster.
    #[prost(string, tag = "1")]
    pub name: String,
    /// A later table of that name is another one.
    #[prost(uint64, tag = "2")]
    pub table_id: u64,
    /// The Table as it was applied.
    #[prost(string, tag = "3")]
    pub object_json: String,
    /// Its [`Index`] in the backup that this one builds on.
    #[prost(message, optional, tag = "4")]
    pub parent: Option<Link>,
    /// When the table was created, by the cluster's clock. It is 0 if that is unknown.
    #[prost(uint64, tag = "5")]
    pub created_ms: u64,
    /// The table was on encrypted stores. Older releases never set this.
    #[prost(bool, tag = "6")]
    pub is_encrypted: bool,
    /// The table could have keys under hash tags when the backup began, although it may have been converted since.
    #[prost(bool, tag = "7")]
    pub had_hash_tags: bool,
}

/// `ID/done`: a backup has ended, and the tables that it has are whole.
#[derive(Clone, PartialEq, Message)]
pub struct Done {
    /// As in its head.
    #[prost(string, tag = "1")]
    pub id: String,
    /// By the clock of the machine that ended it.
    #[prost(uint64, tag = "2")]
    pub ended_ms: u64,
    /// By name.
    #[prost(message, repeated, tag = "3")]
    pub tables: Vec<TableDone>,
    /// Tables of its head that were deleted before they had been read. Only of a backup of all.
    #[prost(string, repeated, tag = "4")]
    pub gone: Vec<String>,
    /// Tables of its head that exist and could not be read: it is partial. Only of a backup of all.
    #[prost(message, repeated, tag = "5")]
    pub lacking: Vec<Lacking>,
}

/// A table that should be in a backup, and is not.
#[derive(Clone, PartialEq, Message)]
pub struct Lacking {
    /// As in the head.
    #[prost(string, tag = "1")]
    pub name: String,
    /// What the cluster said last.
    #[prost(string, tag = "2")]
    pub why: String,
}

/// A table that is in a backup.
#[derive(Clone, PartialEq, Message)]
pub struct TableDone {
    /// As in the head.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its [`Index`].
    #[prost(message, required, tag = "2")]
    pub index: Link,
    /// Of all its parts.
    #[prost(message, required, tag = "3")]
    pub size: Size,
    /// The backup can have keys under hash tags.
    #[prost(bool, tag = "4")]
    pub hash_tags: bool,
    /// A restore to a later time needs the changes from this time on. It is 0 if the table did not record its changes.
    #[prost(uint64, tag = "5")]
    pub changes_from_ms: u64,
    /// The moment of the part that was read last. It is set only together with `changes_from_ms`.
    #[prost(uint64, tag = "6")]
    pub last_moment_ms: u64,
    /// The table did not split automatically, because of a hold or its spec.
    #[prost(bool, tag = "7")]
    pub splits_blocked: bool,
    /// With `splits_blocked`, the hash keys at which the shards of a range table began, as far as a spec can name them.
    #[prost(string, repeated, tag = "8")]
    pub split_keys: Vec<String>,
    /// The lowest state of its parts. It is absent if no other site wrote to the table.
    #[prost(message, optional, tag = "9")]
    pub link_copy: Option<LinkCopy>,
    /// The table has exactly the writes that were committed before this time. All tables of a backup that have such a time
    /// have the same one. It is 0 if the table's shards are of different times.
    #[prost(uint64, tag = "10")]
    pub cut_ms: u64,
    /// Why `cut_ms` is 0. It is empty in the backups of older releases.
    #[prost(string, tag = "11")]
    pub no_cut: String,
}

/// How much a complete copy of a linked table had received from other sites.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LinkCopy {
    /// Every write that other sites acknowledged before this time had arrived. It is 0 if that time is unknown.
    #[prost(uint64, tag = "1")]
    pub watermark_ms: u64,
    /// If this is equal at two times, the copy was complete in between.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

/// How much something holds.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Size {
    /// That had not expired.
    #[prost(uint64, tag = "1")]
    pub records: u64,
    /// Of their keys and values.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// What this backup has added to the place for them.
    #[prost(uint64, tag = "3")]
    pub written_bytes: u64,
}

/// The parts of a table.
#[derive(Clone, PartialEq, Message)]
pub struct Index {
    /// In key order.
    #[prost(message, repeated, tag = "1")]
    pub parts: Vec<Part>,
}

/// A range of encoded keys as one shard had it at one moment. Also alone, below `ID/parts/TABLE_ID/`, as soon as it is written.
#[derive(Clone, PartialEq, Message)]
pub struct Part {
    /// Inclusive.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// Exclusive; empty: there is none.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// For people.
    #[prost(uint64, tag = "3")]
    pub shard_id: u64,
    /// By the clocks of the stores.
    #[prost(uint64, tag = "4")]
    pub moment_ms: u64,
    /// Of all its chunks.
    #[prost(message, required, tag = "5")]
    pub size: Size,
    /// Its [`List`].
    #[prost(message, required, tag = "6")]
    pub list: Link,
    /// The records include every change up to this position. It is 0 if the shard did not record its changes.
    #[prost(uint64, tag = "7")]
    pub position: u64,
    /// The state of a linked table before the part was read.
    #[prost(message, optional, tag = "8")]
    pub link_copy: Option<LinkCopy>,
    /// Like `position`, for a shard that recorded its changes only for backups.
    #[prost(uint64, tag = "9")]
    pub leased_position: u64,
    /// No transaction was unfinished in the shard. Older releases never set this.
    #[prost(bool, tag = "10")]
    pub is_unlocked: bool,
}

/// The chunks of a part.
#[derive(Clone, PartialEq, Message)]
pub struct List {
    /// In key order.
    #[prost(message, repeated, tag = "1")]
    pub chunks: Vec<Chunk>,
}

/// Some neighbouring records, at least one.
#[derive(Clone, PartialEq, Message)]
pub struct Chunk {
    /// Encoded.
    #[prost(bytes = "bytes", tag = "1")]
    pub first_key: Bytes,
    /// Encoded, and inclusive.
    #[prost(bytes = "bytes", tag = "2")]
    pub last_key: Bytes,
    /// Of its records.
    #[prost(message, required, tag = "3")]
    pub size: Size,
    /// Of its records as `chunk.rs` writes them.
    #[prost(bytes = "bytes", tag = "4")]
    pub sum: Bytes,
    /// These records, or with `patch` those of an earlier time.
    #[prost(message, required, tag = "5")]
    pub base: Link,
    /// From `base` to these. Never from another patch.
    #[prost(message, optional, tag = "6")]
    pub patch: Option<Link>,
}

impl Part {
    /// Its keys.
    pub fn range(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }
}

impl Chunk {
    /// The objects that it is made of.
    pub fn links(&self) -> impl Iterator<Item = &Link> {
        std::iter::once(&self.base).chain(&self.patch)
    }
}

impl Done {
    /// Of all its tables.
    pub fn size(&self) -> Size {
        self.tables.iter().map(|table| table.size).sum()
    }
}

impl Size {
    /// True when both say the same of the records.
    pub fn agrees(self, other: Size) -> bool {
        (self.records, self.bytes) == (other.records, other.bytes)
    }
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), |all, one| Size {
            records: all.records.saturating_add(one.records),
            bytes: all.bytes.saturating_add(one.bytes),
            written_bytes: all.written_bytes.saturating_add(one.written_bytes),
        })
    }
}

/// A body with its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// Not compressed.
    pub bytes: Bytes,
    /// Their SHA-256. A weaker one would let a client choose values that a backup takes for others.
    pub sum: Bytes,
    /// The format version of its file, before any encryption.
    pub version: u32,
}

impl Body {
    /// Computes the checksum.
    pub fn new(bytes: impl Into<Bytes>) -> Body {
        let bytes = bytes.into();
        let sum = Bytes::copy_from_slice(ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref());
        Body { bytes, sum, version: FORMAT_VERSION }
    }

    /// That of a message.
    pub fn of(message: &impl Message) -> Body {
        Body::new(message.encode_to_vec())
    }

    /// The file that holds it.
    pub fn seal(&self) -> Result<Vec<u8>> {
        let len = self.bytes.len();
        if len > BODY_BYTES_MAX {
            let message = format!(
                "a backup file would have {len} bytes, which is too large; back up fewer tables at once"
            );
            return Err(Error::Invalid(message));
        }
        let packed = zstd::bulk::compress(&self.bytes, ZSTD_LEVEL);
        let packed = packed.map_err(|error| Error::Invalid(format!("zstd: {error}")))?;
        let (version, len) = (self.version.to_le_bytes(), (len as u32).to_le_bytes());
        Ok([&MAGIC[..], &version[..], &len[..], &self.sum[..], &packed[..]].concat())
    }

    /// What a file holds, checked. `path` is for errors.
    pub fn unseal(path: &str, file: &[u8]) -> Result<Body> {
        let damaged = |why: &str| Error::Damaged(format!("{path} {why}"));
        let cut_off = || damaged("is truncated");
        let (magic, rest) = file.split_first_chunk::<8>().ok_or_else(cut_off)?;
        if magic != MAGIC {
            return Err(damaged("does not have the header of a backup file"));
        }
        let (version, rest) = rest.split_first_chunk::<4>().ok_or_else(cut_off)?;
        let version = u32::from_le_bytes(*version);
        match version {
            FORMAT_VERSION | TRANSACTIONS_VERSION => {}
            0 | 3 => return Err(damaged("has no format version")),
            ENCRYPTED_VERSION => return Err(damaged("is encrypted, but its backup is not")),
            found => return Err(Error::Newer { path: path.into(), found, known: TRANSACTIONS_VERSION }),
        }
        let (len, rest) = rest.split_first_chunk::<4>().ok_or_else(cut_off)?;
        let (sum, packed) = rest.split_first_chunk::<SUM_BYTES>().ok_or_else(cut_off)?;
        let len = u32::from_le_bytes(*len) as usize;
        let bytes = zstd::bulk::decompress(packed, len.min(BODY_BYTES_MAX));
        let body =
            Body::new(bytes.map_err(|error| damaged(&format!("is truncated or corrupted ({error})")))?);
        if body.bytes.len() != len || body.sum[..] != sum[..] {
            return Err(damaged("does not match its checksum"));
        }
        Ok(Body { version, ..body })
    }

    /// The message that it is.
    pub fn decode<M: Message + Default>(&self, path: &str) -> Result<M> {
        M::decode(self.bytes.clone()).map_err(|error| Error::Damaged(format!("{path}: {error}")))
    }
}

/// As in the names of files.
pub fn hex(sum: &[u8]) -> String {
    let digits = sum.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// The id of a backup: `20270131-235959-0a1b2c3d`, in UTC. The last group begins with the millisecond, so ids sort by time.
pub fn new_id(now_ms: u64, random: u32) -> String {
    let time =
        chrono::DateTime::from_timestamp_millis(i64::try_from(now_ms).unwrap_or(0)).unwrap_or_default();
    format!("{}-{:03x}{:05x}", time.format("%Y%m%d-%H%M%S"), now_ms % 1000, random >> 12)
}

/// True for what [`new_id`] makes. Whatever else lies in a place is somebody else's.
pub fn is_id(text: &str) -> bool {
    let fits = |(at, byte): (usize, u8)| match at {
        8 | 15 => byte == b'-',
        0..15 => byte.is_ascii_digit(),
        _ => byte.is_ascii_hexdigit(),
    };
    text.len() == 24 && text.bytes().enumerate().all(fits)
}
