//! Decodes and checks the parts of a load. It does no I/O.

use crate::protocol::Answer;
use crate::protocol::wire::{check_encoding, check_key};
use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use undb_engine::shard::NewRow;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::{KeyRange, Partitioning, VALUE_BYTES_MAX};
use undb_vfs::RowYielder;

/// Apart from this many small parts, they must have this size on average.
const SMALL_PARTS_MAX: u64 = 16;
const PART_BYTES_MIN: u64 = 64 << 10;
/// What a record may have in a part beside its key and value: all lengths and numbers at their longest.
const RECORD_HEAD_BYTES_MAX: u64 = 64;

/// What the parts so far hold.
#[derive(Clone, Debug, Default)]
pub(super) struct Held {
    pub load: v1::StagedLoad,
    pub first_key: Bytes,
    pub last_key: Bytes,
}

impl Held {
    /// With one more part, if that can be installed behind the others.
    pub fn and(&self, part: &[u8], (range, partitioning): (&KeyRange, Partitioning)) -> Answer<Self> {
        let invalid =
            |why: String| wire_error(ErrorCode::InvalidArgument, format!("a part of a bulk load: {why}"));
        let (mut load, mut first_key, mut last_key) = (self.load, &self.first_key[..], &self.last_key[..]);
        let mut yielder = RowYielder::default();
        for record in records(part) {
            let record = record.map_err(invalid)?;
            yielder.count_row(record.key.len());
            check_key(record.key, range)?;
            check_encoding(record.key, partitioning)?;
            if record.key <= last_key || record.value.len() > VALUE_BYTES_MAX {
                return Err(invalid(format!(
                    "keys must be in ascending order, and values must not exceed {VALUE_BYTES_MAX} bytes"
                )));
            }
            if load.keys == 0 {
                first_key = record.key;
            }
            load.keys += 1;
            load.bytes += (record.key.len() + record.value.len()) as u64;
            load.timed_keys += u64::from(record.expire_at_ms != 0);
            last_key = record.key;
        }
        // Quotas count keys and values, and the disk may get the part as it is.
        let counted = load.bytes - self.load.bytes + (load.keys - self.load.keys) * RECORD_HEAD_BYTES_MAX;
        if part.len() as u64 > counted {
            return Err(invalid("it contains bytes that belong to no record".into()));
        }
        if u64::from(load.parts) > SMALL_PARTS_MAX + load.bytes / PART_BYTES_MIN {
            return Err(invalid(format!(
                "too many small parts; each part must have at least {PART_BYTES_MIN} bytes"
            )));
        }
        load.parts = load.parts.saturating_add(1);
        load.crc32c = crc32c::crc32c_append(load.crc32c, part);
        Ok(Self {
            load,
            first_key: Bytes::copy_from_slice(first_key),
            last_key: Bytes::copy_from_slice(last_key),
        })
    }
}

/// Yields the records one by one, because a few bytes may stand for very many. It ends after an error.
pub(super) fn records(mut part: &[u8]) -> impl Iterator<Item = Result<NewRow<'_>, String>> {
    std::iter::from_fn(move || {
        let record = (!part.is_empty()).then(|| next_record(&mut part))?;
        Some(record.inspect_err(|_| part = &[]))
    })
}

/// Decodes a length-delimited [`v1::Record`] without touching a reference count. It must accept exactly what the generated
/// decoder accepts, which replicas of earlier releases use.
pub(super) fn next_record<'a>(part: &mut &'a [u8]) -> Result<NewRow<'a>, String> {
    let (mut fields, mut row) = (delimited(part)?, NewRow::default());
    while !fields.is_empty() {
        match decode_key(&mut fields).map_err(|e| e.to_string())? {
            (1, WireType::LengthDelimited) => row.key = delimited(&mut fields)?,
            (2, WireType::LengthDelimited) => row.value = delimited(&mut fields)?,
            (4, WireType::Varint) => row.expire_at_ms = varint(&mut fields)?,
            (5, WireType::Varint) => row.kind = varint(&mut fields)? as u32,
            (tag @ (3 | 6), wire_type @ WireType::Varint) | (tag @ 7.., wire_type) => {
                skip_field(wire_type, tag, &mut fields, DecodeContext::default())
                    .map_err(|e| e.to_string())?;
            }
            (tag, _) => return Err(format!("field {tag} of a record has the wrong type")),
        }
    }
    Ok(row)
}

fn varint(bytes: &mut &[u8]) -> Result<u64, String> {
    decode_varint(bytes).map_err(|e| e.to_string())
}

fn delimited<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], String> {
    let len = usize::try_from(varint(bytes)?).unwrap_or(usize::MAX);
    bytes.split_off(..len).ok_or_else(|| "a record is truncated".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    #[test]
    fn records_decode_as_with_the_generated_decoder_whatever_byte_is_changed() {
        let (key, value) = (Bytes::from("key"), Bytes::from("value"));
        let record = v1::Record { key, value, version: 3, expire_at_ms: 1 << 40, kind: 300, value_len: 5 };
        let good = record.encode_length_delimited_to_vec();
        for (at, byte) in (0..good.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let bytes = [&good[..at], &[byte], &good[at + 1..]].concat();
            let generated = v1::Record::decode_length_delimited(&bytes[..]).ok();
            let wanted = generated.as_ref().map(|record| NewRow {
                key: &record.key,
                value: &record.value,
                kind: record.kind,
                expire_at_ms: record.expire_at_ms,
            });
            assert_eq!(next_record(&mut &bytes[..]).ok(), wanted, "byte {at} is {byte}");
        }
    }
}
