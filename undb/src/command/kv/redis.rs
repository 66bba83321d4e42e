//! Keeps `undb kv` from changing a part of a Redis value, and reports on its searches for keys with a hash tag.

use super::io;
use crate::exit::{Failure, Outcome};
use crate::output;
use bytes::Bytes;
use undb_redis::export::{ReadError, fields_of};
use undb_redis::{Importer, RedisPart, is_redis_top};
use undb_sdk::hash_tags::SelectionScan;
use undb_sdk::{ErrorCode, Key, Record, Table};
use undb_types::redis_kind::{BOOKKEEPING, FIELD, HASH, PAGE, PAGED_STRING};

/// Returns the stored key for a write, unless it is that of a part of a Redis value.
pub async fn writable(table: &Table, key: &Key) -> Outcome<Key> {
    let stored = io::stored(table, key).await?;
    let is_part = |kind| RedisPart::of(&stored, kind).is_some();
    if [FIELD, PAGE, BOOKKEEPING].into_iter().any(is_part) && kind(table, &stored).await?.is_some_and(is_part)
    {
        return Err(Failure::invalid(format!(
            "WRONG_KIND: `{}` is a part of a Redis value; omit --sort-key, or use `undb resp`; nothing was changed",
            io::shown(key)
        )));
    }
    Ok(stored)
}

/// Returns the kind of a record, or `None` if it does not exist or the user may not read it.
pub async fn kind(table: &Table, stored: &Key) -> Outcome<Option<u32>> {
    match table.meta(stored).await {
        Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(None),
        found => Ok(found?.map(|record| record.kind)),
    }
}

/// Reads a record. A Redis string that is stored in pages is returned as a whole.
pub async fn read(table: &Table, stored: &Key) -> Outcome<Option<Record>> {
    match table.get(stored).await? {
        Some(top) if top.kind == PAGED_STRING && is_redis_top(stored, top.kind, &top.value) => {
            Ok(Importer::new(table.clone()).read_string(stored).await?)
        }
        record => Ok(record),
    }
}

/// Returns up to `limit` fields of a hash that a scan has met, unless the scan meets them itself.
pub async fn fields(table: &Table, stored: &Key, top: &Record, limit: u64) -> Outcome<Vec<(Bytes, Bytes)>> {
    fields_of(table, stored, top, usize::try_from(limit).unwrap_or(usize::MAX)).await.map_err(|error| {
        match error {
            ReadError::Table(error) => error.into(),
            other => Failure::invalid(format!(
                "cannot show the fields of `{}`: {other}; use `undb resp HSCAN`",
                io::shown(stored)
            )),
        }
    })
}

/// Refuses a sort key that is probably meant as a field of a Redis hash, because `undb kv scan` prints both alike. A record that
/// exists under that sort key stays accessible.
pub async fn refuse_field_name(table: &Table, key: &Key) -> Outcome<()> {
    let name = Key::new(key.hash.clone(), "");
    let top = if table.hash_tags() { undb_redis::stored_key(name.clone()) } else { name.clone() };
    if !key.sort.is_empty() && kind(table, &top).await? == Some(HASH) && kind(table, key).await?.is_none() {
        return Err(Failure::invalid(format!(
            "WRONG_KIND: `{}` is a Redis hash, and --sort-key names a separate record, not one of its fields; use \
             `undb resp HGET` or `HSET` for a field, or another key for records with sort keys; nothing was changed",
            io::shown(&name)
        )));
    }
    Ok(())
}

/// Returns the next page of a scan, and says on stderr if it is incomplete.
pub async fn next_page(scan: &mut SelectionScan) -> Outcome<Option<Vec<(Key, Record)>>> {
    let page = scan.next_page().await?;
    if scan.is_search_denied {
        output::note(
            "warning: keys with a hash tag may have been left out, because finding them needs the right to read the whole \
             table until the upgrade is finalized",
        );
    }
    Ok(page)
}
