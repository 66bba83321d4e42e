//! Finds the hashes of earlier releases in a page of a table's sweep, and converts them.

use crate::Failure;
use crate::collection::{Header, is_old_hash};
use crate::command::top;
use crate::import::RedisPart;
use crate::layout::named;
use crate::records::locate;
use crate::server::Shared;
use crate::staged::is_refusal;
use futures::StreamExt;
use std::sync::Arc;
use undb_front::{Converted, Converter};
use undb_redis::conversion::{convert_hash, free_orphaned_fields};
use undb_sdk::{Key, Record, Table};
use undb_types::redis_kind::{HASH, HASH_HEADER_BYTES_MAX};

/// How many hashes are converted concurrently.
const AT_ONCE: usize = 16;

/// Returns the converter of a proxy.
pub fn converter(shared: Arc<Shared>) -> Converter {
    Box::new(move |table, page| Box::pin(convert_page(shared.clone(), table, page)))
}

/// Returns the key of the top record, if a record is a header or a field in the old form.
fn top_of((key, record): (Key, Record)) -> Option<Key> {
    match RedisPart::of(&key, record.kind) {
        Some(RedisPart::Field(top)) => Some(top),
        _ if record.kind == HASH && record.value_len as usize <= HASH_HEADER_BYTES_MAX => {
            named(key.clone()).sort.is_empty().then_some(key)
        }
        _ => None,
    }
}

async fn convert_page(shared: Arc<Shared>, table: Table, page: Vec<(Key, Record)>) -> Converted {
    let mut tops: Vec<Key> = page.into_iter().filter_map(top_of).collect();
    tops.dedup();
    let conversions = tops.into_iter().map(|key| {
        let (shared, table) = (shared.clone(), table.clone());
        async move { convert(&shared, &table, &key).await }
    });
    let (mut conversions, mut converted) =
        (futures::stream::iter(conversions).buffer_unordered(AT_ONCE), Converted::default());
    while let Some(result) = conversions.next().await {
        match result {
            Ok(was_old) => converted.count += u64::from(was_old),
            // The status must not show a key, because its readers need no right on the table.
            Err(failure) => {
                converted.problem =
                    Some((format!("a hash was not converted: {}", failure.message()), !is_refusal(&failure)));
            }
        }
    }
    converted
}

async fn convert(shared: &Shared, table: &Table, stored: &Key) -> Result<bool, Failure> {
    let (cx, name) = locate(shared, table, stored);
    let mut was_old = false;
    if cx.heads(std::slice::from_ref(&name)).await?.pop().flatten().is_some_and(|head| head.kind == HASH)
        && let Some(record) = cx.keys.get(vec![top(&name)], true).await?.pop().flatten().filter(is_old_hash)
        && let Some(header) = Header::decode(&record.value)
    {
        was_old = convert_hash(&cx, &name, header).await?;
    }
    free_orphaned_fields(&cx, &name).await.map(|()| was_old)
}
