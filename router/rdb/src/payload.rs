//! The payload of DUMP and RESTORE: a type, a value, the RDB version (2 bytes) and a checksum (8 bytes).

use crate::decode::{self, Dialect};
use crate::encode;
use crate::error::{Error, Problem};
use crate::input::{CRC, Input};
use crate::stream_encoding::StreamEncoding;
use crate::value::Value;

/// The version of Redis 7.0. Later versions of Redis and Valkey accept it too.
const WRITTEN_VERSION: u16 = 10;
/// The version of Redis 7.4, which a hash with expiring fields needs.
const FIELD_EXPIRY_VERSION: u16 = 12;

/// Decodes the reply of DUMP. A value that needs more than `value_bytes_max` of memory is an error.
///
/// [`Problem::Checksum`] and [`Problem::Version`] mean that the footer is wrong, and all other problems that the
/// value is wrong.
pub fn decode_payload(payload: &[u8], value_bytes_max: u64) -> Result<Value, Error> {
    let in_footer = |problem| Error { offset: payload.len() as u64, key: None, problem };
    let (body, version) = payload
        .split_last_chunk::<8>()
        .filter(|(covered, checksum)| CRC.checksum(covered) == u64::from_le_bytes(**checksum))
        .and_then(|(covered, _)| covered.split_last_chunk::<2>())
        .ok_or_else(|| in_footer(Problem::Checksum))?;
    let dialect = Dialect::of_payload(u16::from_le_bytes(*version)).map_err(in_footer)?;
    let mut input = Input::new(body, value_bytes_max);
    let first = input.byte()?;
    let kind = decode::value_type(&mut input, first, dialect)?;
    let value = decode::value(&mut input, kind)?.map_err(|what| input.error(Problem::Unsupported(what)))?;
    if value.is_empty_collection() {
        return Err(input.corrupt("a collection is empty"));
    }
    if input.next_byte()?.is_some() {
        return Err(input.corrupt("more data follows the value"));
    }
    Ok(value)
}

/// Encodes a value for RESTORE.
pub fn encode_payload(value: &Value) -> Vec<u8> {
    encode_payload_with(value, StreamEncoding::default())
}

/// Encodes a value for RESTORE on a server that uses this encoding of streams.
pub fn encode_payload_with(value: &Value, encoding: StreamEncoding) -> Vec<u8> {
    let mut payload = encode::value(value, encoding);
    let version =
        if matches!(value, Value::ExpiringHash(_)) { FIELD_EXPIRY_VERSION } else { WRITTEN_VERSION };
    payload.extend(version.to_le_bytes());
    payload.extend(CRC.checksum(&payload).to_le_bytes());
    payload
}
