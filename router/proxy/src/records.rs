//! Redis values for the gateway and for HTTP batches and commits, which address records as they are stored.

use crate::Failure;
use crate::command::{Context, is_paged_string, whole};
use crate::import::is_redis_top;
use crate::keyspace::Keyspace;
use crate::layout::{Tagged, named, placed};
use crate::server::Shared;
use bytes::Bytes;
use std::sync::Arc;
use undb_proto::v1::mutation::Op;
use undb_sdk::{Error, Key, Mutation, Partitioning, Record, Table};
use undb_types::{VALUE_BYTES_MAX, redis_kind};

/// Returns the name of a stored top record, and a context in which that name leads to the record.
pub fn locate(shared: &Shared, table: &Table, top: &Key) -> (Context, Bytes) {
    let (name, table) = (named(top.clone()), Arc::new(table.reading_raw()) as Arc<dyn Keyspace>);
    let keys = if placed(name.clone()) == *top { Arc::new(Tagged::new(table)) } else { table };
    (Context::new(shared, keys), name.hash)
}

/// Returns true if a record, which must have its value, is the top record of a paged string.
pub fn needs_pages(key: &Key, record: &Record) -> bool {
    is_paged_string(record) && is_redis_top(key, record.kind, &record.value)
}

/// Reads a paged string as if it were one record, and so refuses one that no record could hold.
pub async fn read_paged_string(shared: &Shared, table: &Table, top: &Key) -> Result<Option<Record>, Failure> {
    let (cx, name) = locate(shared, table, top);
    let Some(text) = cx.excerpt(&name, &|len| whole(len, VALUE_BYTES_MAX)).await? else { return Ok(None) };
    if text.len > VALUE_BYTES_MAX {
        return Err(Error::TooLarge { what: "bytes of a value", size: text.len, max: VALUE_BYTES_MAX }.into());
    }
    text.into_record().map(Some)
}

/// Makes a mutation of a commit fail with WRONG_KIND if it would damage a Redis value.
pub fn guarded(mutation: Mutation) -> Mutation {
    match mutation.clone().encode(Partitioning::Range).ok().and_then(|encoded| encoded.op) {
        Some(Op::Put(put)) if !redis_kind::is_composite(put.kind) => {
            mutation.unless_kinds(redis_kind::PARTS_MASK)
        }
        Some(Op::SetExpiry(_)) => mutation.unless_kinds(redis_kind::PROTECTED_MASK),
        _ => mutation,
    }
}
