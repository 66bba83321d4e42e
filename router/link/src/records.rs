//! Records as sites exchange them: reading them from a table, and packing them for the wire.

use crate::{Error, Result};
use bytes::Bytes;
use prost::Message;
use undb_proto::v1::{self, SiteRecord};
use undb_runtime::rpc;
use undb_sdk::{Key, Record, Table};
use undb_types::decode_key;

const ZSTD_LEVEL: i32 = 1;
/// Values can be large, so only a few are read at once.
const VALUES_AT_ONCE: usize = 4;
const KEYS_AT_ONCE: usize = 512;
const READ_BYTES: usize = 4 << 20;

pub(crate) fn site_record(key: Bytes, record: Record) -> SiteRecord {
    let Record { value, version, expire_at_ms, kind, .. } = record;
    SiteRecord { key, value, version, expire_at_ms, kind, ..Default::default() }
}

pub(crate) fn bytes_of(record: &SiteRecord) -> usize {
    size_of::<SiteRecord>() + record.key.len() + record.value.len()
}

/// Reads the first of some encoded keys, at least one. An absent record has the version 0.
pub(crate) async fn read_some(table: &Table, keys: &[Bytes], keys_only: bool) -> Result<Vec<SiteRecord>> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    for keys in keys.chunks(if keys_only { KEYS_AT_ONCE } else { VALUES_AT_ONCE }) {
        let decode =
            |key: &Bytes| decode_key(table.partitioning(), key).map(|(hash, sort)| Key { hash, sort });
        let decoded: Vec<Key> = keys
            .iter()
            .map(decode)
            .collect::<Result<_, _>>()
            .map_err(|error| Error::Invalid(error.to_string()))?;
        let found = match keys_only {
            true => table.meta_many(decoded).await?,
            false => table.get_each(decoded).await.into_iter().collect::<Result<_, _>>()?,
        };
        for (key, record) in keys.iter().zip(found) {
            let record = site_record(key.clone(), record.unwrap_or_default());
            bytes += bytes_of(&record);
            records.push(record);
        }
        if bytes >= READ_BYTES {
            break;
        }
    }
    Ok(records)
}

/// Returns a checksum of keys and versions. Clients choose the keys, so it must resist collisions.
pub(crate) fn digest(records: &[SiteRecord]) -> Bytes {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for record in records {
        context.update(&(record.key.len() as u64).to_le_bytes());
        context.update(&record.key);
        context.update(&record.version.to_le_bytes());
    }
    Bytes::copy_from_slice(context.finish().as_ref())
}

/// Returns a response that holds these records.
pub(crate) fn pack(records: Vec<SiteRecord>) -> Result<v1::PullResponse> {
    if records.is_empty() {
        return Ok(v1::PullResponse::default());
    }
    let plain = v1::SiteRecords { records }.encode_to_vec();
    let packed =
        zstd::bulk::compress(&plain, ZSTD_LEVEL).map_err(|error| Error::Invalid(format!("zstd: {error}")))?;
    Ok(v1::PullResponse { records: packed.into(), records_len: plain.len() as u32, ..Default::default() })
}

pub(crate) fn unpack(response: &v1::PullResponse) -> Result<Vec<SiteRecord>> {
    if response.records.is_empty() {
        return Ok(Vec::new());
    }
    let len = (response.records_len as usize).min(rpc::MESSAGE_BYTES_MAX);
    let plain = zstd::bulk::decompress(&response.records, len).ok();
    let records = plain.and_then(|plain| v1::SiteRecords::decode(Bytes::from(plain)).ok());
    Ok(records.ok_or_else(|| Error::Invalid("it has sent records that cannot be read".into()))?.records)
}
