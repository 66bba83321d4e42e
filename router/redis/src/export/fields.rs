//! Shows people the fields of a hash beside its top record, in whichever form it is stored.

use super::{ReadError, ValueReader};
use crate::collection::{KIND_HASH, is_old_hash};
use bytes::Bytes;
use undb_rdb::Value;
use undb_sdk::{Key, Record, Table};

/// How often a hash is read again if it changes meanwhile.
const ATTEMPTS_MAX: u32 = 5;

/// Returns up to `len_max` names and values of the hash whose top record a scan has met, in the order of the names. It returns
/// none for any other record, and for the old form, whose fields the scan meets itself.
pub async fn fields_of(
    table: &Table,
    key: &Key,
    scanned: &Record,
    len_max: usize,
) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
    let mut known = Some(scanned.clone()).filter(|record| !record.value.is_empty());
    for _ in 0..ATTEMPTS_MAX {
        let top = match known.take() {
            None if scanned.kind == KIND_HASH => table.reading_raw().get(key).await?,
            known => known,
        };
        let is_tree = |top: &Record| {
            top.kind == KIND_HASH && !is_old_hash(top) && crate::is_redis_top(key, top.kind, &top.value)
        };
        let Some(top) = top.filter(is_tree) else { return Ok(Vec::new()) };
        match read(ValueReader::new(&table.reading_raw(), key.clone(), top, &[])?, len_max).await {
            Err(ReadError::Changed) => {}
            read => return read,
        }
    }
    Err(ReadError::Changed)
}

async fn read(mut reader: ValueReader, len_max: usize) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
    let mut all = Vec::new();
    while all.len() < len_max
        && let Some(batch) = reader.next_batch().await?
    {
        for piece in batch.pieces {
            match piece {
                Value::Hash(fields) => all.extend(fields),
                Value::ExpiringHash(fields) => {
                    all.extend(fields.into_iter().map(|(name, value, _)| (name, value)))
                }
                _ => {}
            }
        }
    }
    all.sort_unstable();
    all.truncate(len_max);
    Ok(all)
}
