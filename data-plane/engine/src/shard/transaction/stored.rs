//! Locks and commit records as system records.
//!
//! ```text
//! 'c' | clock u64 BE | nonce u64 BE  ->  version u8 = 1 | stamp u64 | participants
//! 'l' | clock u64 BE | nonce u64 BE | part u32 BE | piece u32 BE  ->  the next bytes of a lock
//! lock     version u8 = 1 | attempt | part u32 | receipt u64 | prepared_ms u64
//!          | count u32, (key, change)... | count u32, shared keys | count u32, (start, end)...
//! change   0 none | 1 delete | 2 new expiry: meta | 3 put: meta, value
//! meta     expire_at_ms u64 | kind u32 | value_len u32
//! ```
//! A lock is stored in pieces, because snapshots and other readers of system records bound their pages by number.

use super::LockInfo;
use crate::command::{
    Attempt, AttemptId, FormatError, LockHolder, LockId, Reader, put_attempt, put_bytes, put_participants,
    read_attempt, read_participants,
};
use crate::shard::Result;
use crate::shard::overlay::{Current, Value};
use crate::transaction::CommitRecord;
use crate::tree::{RecordMeta, SystemChanges, Tree, system_records};
use bytes::{BufMut, Bytes};
use undb_types::KeyRange;

const LOCK_PREFIX: &[u8] = b"l";
const RECORD_PREFIX: &[u8] = b"c";
const FORMAT_VERSION: u8 = 1;
const PIECE_BYTES: usize = 16 << 10;
/// The length of a piece's key without its number.
const LOCK_KEY_BYTES: usize = 21;

/// What Finish does to a key with an exclusive lock.
#[derive(Clone, Debug)]
pub(super) enum PendingChange {
    None,
    Delete,
    /// Its version is not known yet.
    Set(Current),
}

/// A prepared part.
#[derive(Debug)]
pub(crate) struct Lock {
    pub(super) attempt: Attempt,
    pub(super) part: u32,
    pub(super) receipt: u64,
    pub(super) prepared_ms: u64,
    /// They are sorted, and each key occurs once.
    pub(super) writes: Vec<(Bytes, PendingChange)>,
    /// They are sorted, and each occurs once.
    pub(super) shared_keys: Vec<Bytes>,
    /// They are sorted, and do not overlap.
    pub(super) shared_ranges: Vec<KeyRange>,
    /// The number of its system records.
    pub(super) pieces: u32,
    /// The index of its Prepare if this process has applied that entry, and otherwise 0. It differs between replicas.
    pub(super) log_index: u64,
    /// Its writes may stand for several commands. This is not stored, so it is assumed of a lock that was read from the tree.
    pub(super) may_be_merged: bool,
}

impl Lock {
    pub(super) fn id(&self) -> LockId {
        LockId { attempt: self.attempt.id, part: self.part }
    }

    pub(super) fn holder(&self) -> LockHolder {
        LockHolder { lock: self.id(), began_ms: self.attempt.began_ms }
    }

    pub(super) fn has_range_with(&self, key: &[u8]) -> bool {
        let after = self.shared_ranges.partition_point(|range| &range.start[..] <= key);
        self.shared_ranges[..after].last().is_some_and(|range| range.contains(key))
    }

    pub(super) fn info(&self) -> LockInfo {
        let bytes = |(key, change): &(Bytes, PendingChange)| match change {
            PendingChange::Set(Current { value: Value::New(value, _), .. }) => {
                (key.len() + value.len()) as u64
            }
            _ => 0,
        };
        LockInfo {
            id: self.id(),
            attempt: self.attempt.clone(),
            receipt: self.receipt,
            prepared_ms: self.prepared_ms,
            exclusive_keys: self.writes.len(),
            shared_spans: self.shared_keys.len() + self.shared_ranges.len(),
            bytes: self.writes.iter().map(bytes).sum(),
        }
    }

    /// Adds its system records, and notes their number.
    pub(super) fn store(&mut self, system: &mut SystemChanges) {
        for piece in self.encode().chunks(PIECE_BYTES) {
            system.put(&self.piece_key(self.pieces), piece);
            self.pieces += 1;
        }
    }

    pub(super) fn erase(&self, system: &mut SystemChanges) {
        (0..self.pieces).for_each(|piece| system.remove(&self.piece_key(piece)));
    }

    fn piece_key(&self, piece: u32) -> Vec<u8> {
        let mut key = attempt_key(LOCK_PREFIX, self.attempt.id);
        key.put_u32(self.part);
        key.put_u32(piece);
        key
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT_VERSION];
        put_attempt(&mut out, &self.attempt);
        out.put_u32_le(self.part);
        out.put_u64_le(self.receipt);
        out.put_u64_le(self.prepared_ms);
        out.put_u32_le(self.writes.len() as u32);
        for (key, change) in &self.writes {
            put_bytes(&mut out, key);
            put_change(&mut out, change);
        }
        out.put_u32_le(self.shared_keys.len() as u32);
        self.shared_keys.iter().for_each(|key| put_bytes(&mut out, key));
        out.put_u32_le(self.shared_ranges.len() as u32);
        for range in &self.shared_ranges {
            put_bytes(&mut out, &range.start);
            put_bytes(&mut out, &range.end);
        }
        out
    }

    fn decode(pieces: &[(Bytes, Bytes)]) -> Result<Self, FormatError> {
        let bytes = Bytes::from(pieces.iter().map(|(_, piece)| &piece[..]).collect::<Vec<_>>().concat());
        let reader = &mut Reader::new("lock record", &bytes);
        reader.version(FORMAT_VERSION)?;
        let lock = Self {
            attempt: read_attempt(reader)?,
            part: reader.u32()?,
            receipt: reader.u64()?,
            prepared_ms: reader.u64()?,
            writes: read_list(reader, |reader| Ok((reader.bytes()?, read_change(reader)?)))?,
            shared_keys: read_list(reader, |reader| reader.bytes())?,
            shared_ranges: read_list(reader, |reader| {
                Ok(KeyRange { start: reader.bytes()?, end: reader.bytes()? })
            })?,
            pieces: pieces.len() as u32,
            log_index: 0,
            may_be_merged: true,
        };
        reader.end()?;
        Ok(lock)
    }
}

fn put_change(out: &mut Vec<u8>, change: &PendingChange) {
    match change {
        PendingChange::None => out.put_u8(0),
        PendingChange::Delete => out.put_u8(1),
        PendingChange::Set(Current { meta, value }) => {
            out.put_u8(if matches!(value, Value::Stored) { 2 } else { 3 });
            out.put_u64_le(meta.expire_at_ms);
            out.put_u32_le(meta.kind);
            out.put_u32_le(meta.value_len);
            if let Value::New(value, _) = value {
                out.put_slice(value);
            }
        }
    }
}

fn read_change(reader: &mut Reader<'_>) -> Result<PendingChange, FormatError> {
    match reader.u8()? {
        0 => Ok(PendingChange::None),
        1 => Ok(PendingChange::Delete),
        code @ (2 | 3) => {
            let (expire_at_ms, kind, value_len) = (reader.u64()?, reader.u32()?, reader.u32()?);
            let value =
                if code == 2 { Value::Stored } else { Value::New(reader.take(value_len as usize)?, None) };
            let meta = RecordMeta { expire_at_ms, kind, value_len, ..RecordMeta::default() };
            Ok(PendingChange::Set(Current { meta, value }))
        }
        other => Err(reader.bad("pending change", other.into(), 1)),
    }
}

fn read_list<T>(
    reader: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let count = reader.count("count", 4)?;
    (0..count).map(|_| read(reader)).collect()
}

fn attempt_key(prefix: &[u8], attempt: AttemptId) -> Vec<u8> {
    [prefix, &attempt.clock.to_be_bytes(), &attempt.nonce.to_be_bytes()].concat()
}

pub(super) fn store_record(system: &mut SystemChanges, record: &CommitRecord) {
    system.put_with(&attempt_key(RECORD_PREFIX, record.attempt), |out| {
        out.put_u8(FORMAT_VERSION);
        out.put_u64_le(record.stamp);
        put_participants(out, &record.participants);
    });
}

pub(super) fn erase_record(system: &mut SystemChanges, attempt: AttemptId) {
    system.remove(&attempt_key(RECORD_PREFIX, attempt));
}

fn decode_record(key: &Bytes, value: &Bytes) -> Result<CommitRecord, FormatError> {
    let mut key = Reader::new("commit record key", key);
    key.u8()?;
    let attempt =
        AttemptId { clock: u64::from_be_bytes(key.array()?), nonce: u64::from_be_bytes(key.array()?) };
    let mut reader = Reader::new("commit record", value);
    reader.version(FORMAT_VERSION)?;
    let record =
        CommitRecord { attempt, stamp: reader.u64()?, participants: read_participants(&mut reader)? };
    reader.end()?;
    Ok(record)
}

/// Reads all locks and commit records of a tree.
pub(super) fn load(tree: &dyn Tree) -> Result<(Vec<Lock>, Vec<CommitRecord>)> {
    let pieces = system_records(tree, LOCK_PREFIX).collect::<Result<Vec<_>, _>>()?;
    let locks = pieces.chunk_by(|(a, _), (b, _)| a.get(..LOCK_KEY_BYTES) == b.get(..LOCK_KEY_BYTES));
    let locks = locks.map(Lock::decode).collect::<Result<_, _>>()?;
    let mut records = Vec::new();
    for record in system_records(tree, RECORD_PREFIX) {
        let (key, value) = record?;
        records.push(decode_record(&key, &value)?);
    }
    Ok((locks, records))
}
