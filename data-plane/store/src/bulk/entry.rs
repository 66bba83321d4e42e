//! What a shard's machine does for a bulk load: it answers the leader's question, and applies the entry.
//!
//! ```text
//! entry      0x8F | LoadEntry (protobuf)       lists of commands begin with their version, which is lower
//! question   0x8F | StagedLoad                 no message of protobuf begins so
//! answer     y, or an Error
//! ```

use super::Staging;
use super::staged::{Name, not_there, records};
use bytes::Bytes;
use prost::Message;
use std::io;
use std::sync::Arc;
use undb_engine::EngineError;
use undb_engine::shard::{Load, Shard, ShardError};
use undb_engine::tree::{RecordMeta, Row};
use undb_proto::v1;
use undb_types::LogId;

const MARK: u8 = 0x8F;
/// The parts are pinned; the entry has installed them.
pub(super) const YES: Bytes = Bytes::from_static(b"y");

pub(super) fn encode(message: &impl Message) -> Bytes {
    [&[MARK], &message.encode_to_vec()[..]].concat().into()
}

/// True when an entry or a question is about a bulk load.
pub(crate) fn is_bulk(payload: &[u8]) -> bool {
    payload.first() == Some(&MARK)
}

/// Of a question that is. Blocks.
pub(crate) fn answer((staging, shard_id): &(Arc<Staging>, u64), question: &Bytes) -> io::Result<Bytes> {
    let load = v1::StagedLoad::decode(question.slice(1..)).map_err(io::Error::other)?;
    Ok(staging.pin(*shard_id, &load).map_or_else(|error| error.encode_to_vec().into(), |()| YES))
}

/// Of an answer that is not [`YES`]. That of an older build is empty.
pub(super) fn refusal(answer: Bytes) -> v1::Error {
    v1::Error::decode(answer).ok().filter(|error| !error.message.is_empty()).unwrap_or_else(not_there)
}

/// Of an entry that is; its answer. None: it is blank. `loading` hears the bytes when the install begins, and 0 at its end. Blocks.
pub(crate) fn apply(
    (staging, shard_id): &(Arc<Staging>, u64),
    shard: &Shard,
    id: LogId,
    payload: &Bytes,
    loading: impl Fn(u64),
) -> Result<Option<Bytes>, ShardError> {
    let entry = v1::LoadEntry::decode(payload.slice(1..)).map_err(|e| broken(e.to_string()))?;
    let Some(staged) = entry.load.filter(|staged| staged.index == id.index) else { return Ok(None) };
    let timed_keys = if entry.expire_at_ms == 0 { staged.timed_keys } else { staged.keys };
    let load = Load { now_ms: entry.now_ms, keys: staged.keys, bytes: staged.bytes, timed_keys };
    let (name, mut crc32c) = (Name { shard: *shard_id, load_id: staged.load_id }, 0);
    let parts = (0..staged.parts).map(|number| {
        let part = staging.read(name, number).map_err(|e| broken(format!("part {number}: {e}")))?;
        crc32c = crc32c::crc32c_append(crc32c, &part);
        let is_wrong = number + 1 == staged.parts && crc32c != staged.crc32c;
        if is_wrong { Err(broken("its checksum differs".into())) } else { Ok(part) }
    });
    let mut rows = parts.flat_map(|part| {
        let (part, failed) = part.map_or_else(|error| (Bytes::new(), Some(Err(error))), |part| (part, None));
        records(part).map(|record| record.map(|record| row(record, &entry)).map_err(broken)).chain(failed)
    });
    loading(load.bytes);
    let loaded = shard.load(id, load, &mut rows);
    loading(0);
    Ok(loaded?.then_some(YES))
}

fn row(record: v1::Record, entry: &v1::LoadEntry) -> Row {
    let expire_at_ms = if record.expire_at_ms == 0 { entry.expire_at_ms } else { record.expire_at_ms };
    let meta = RecordMeta {
        expire_at_ms,
        kind: record.kind,
        value_len: record.value.len() as u32,
        ..RecordMeta::default()
    };
    Row { key: record.key, meta, value: Some(record.value) }
}

fn broken(detail: String) -> EngineError {
    EngineError::corrupt("the files of a bulk load", detail)
}
