//! Writes the scanned records of a Redis value together, so that they replace the key's value and never mix with it.

use super::from_redis::is_transient;
use super::load::{Writing, no_progress};
use super::row::{Rejected, Row};
use crate::export::record_json;
use crate::failure::Outcome;
use futures::{StreamExt, TryStreamExt};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use undb_redis::{Importer, RedisPart, client_key, is_redis_top};
use undb_runtime::Backoff;
use undb_sdk::{ErrorCode, Expiry, Key, Record};
use undb_terminal::bytes_text::shown_key;
use undb_types::redis_kind;

const CONCURRENT_VALUES_MAX: usize = 64;

/// The rows of one hash or collection.
#[derive(Default)]
pub struct RedisValue {
    top: Option<Row>,
    parts: Vec<Row>,
}

/// Returns the key of the top record, if the row belongs to a hash or collection.
pub fn top_key(row: &Row) -> Option<Key> {
    match RedisPart::of(&row.key, row.options.kind) {
        Some(RedisPart::Field(top) | RedisPart::Page(top)) => Some(top),
        _ => is_redis_top(&row.key, row.options.kind, &row.value).then(|| row.key.clone()),
    }
}

/// Returns the stored key of a Redis value whose top record is among the rows, but not all its fields or pages.
pub fn incomplete_value(rows: &[Row]) -> Option<Key> {
    let (_, values) = separate(rows.iter().filter(|row| top_key(row).is_some()).cloned().collect());
    values.into_iter().find_map(|RedisValue { top, parts }| {
        let (top, parts) = (top?, parts.into_iter().map(|row| (row.key, row.value)).collect());
        (!RedisPart::are_complete(&top.key, top.options.kind, &top.value, parts)).then_some(top.key)
    })
}

/// Divides rows with distinct keys into plain records and Redis values.
pub fn separate(rows: Vec<Row>) -> (Vec<Row>, Vec<RedisValue>) {
    let (mut plain, mut values) = (Vec::new(), HashMap::<Key, RedisValue>::new());
    for row in rows {
        match top_key(&row) {
            Some(top) if top == row.key => values.entry(top).or_default().top = Some(row),
            Some(top) => values.entry(top).or_default().parts.push(row),
            // Each collection is registered again when it is written.
            None if RedisPart::of(&row.key, row.options.kind) == Some(RedisPart::Registry) => {}
            None => plain.push(row),
        }
    }
    if !values.is_empty() {
        // Parts next to a plain record are the remains of a value that it has replaced.
        plain.iter().for_each(|row| drop(values.remove(&row.key)));
    }
    (plain, values.into_values().collect())
}

/// Writes the values, and returns the rows of those that were refused.
pub async fn write_all(
    importer: &Importer,
    values: Vec<RedisValue>,
    writing: Writing,
) -> Outcome<Vec<Rejected>> {
    let writes: Vec<_> = values.into_iter().map(|value| write(importer, value, writing)).collect();
    futures::stream::iter(writes).buffer_unordered(CONCURRENT_VALUES_MAX).try_concat().await
}

async fn write(importer: &Importer, value: RedisValue, writing: Writing) -> Outcome<Vec<Rejected>> {
    let Some(top) = &value.top else {
        // The pages of a deleted collection remain in its table for some minutes, so they are no mistake.
        let fields = value.parts.iter().filter(|row| row.options.kind == redis_kind::FIELD);
        let reject = |row: &Row| {
            let name = shown_key(&client_key(row.key.clone()).hash, b"");
            rejected(
                row,
                format!(
                    "this field is not next to the header of the Redis hash `{name}`; import the whole hash, or ignore this if the hash was deleted"
                ),
            )
        };
        return Ok(fields.map(reject).collect());
    };
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let started = Instant::now();
    loop {
        let parts = value.parts.iter().map(|row| (row.key.clone(), row.value.clone())).collect();
        match importer.replace((top.key.clone(), top.value.clone(), top.options.clone()), parts).await {
            Ok(()) => return Ok(Vec::new()),
            Err(error) if matches!(error.code, ErrorCode::TooLarge | ErrorCode::InvalidArgument) => {
                let rows = std::iter::once(top).chain(&value.parts);
                return Ok(rows.map(|row| rejected(row, error.message.clone())).collect());
            }
            Err(error) if !is_transient(error.code) => return Err(error.into()),
            Err(error) if started.elapsed() > writing.retry_for => {
                return Err(no_progress(writing, &error.message));
            }
            Err(_) => tokio::time::sleep(backoff.next_delay()).await,
        }
    }
}

fn rejected(row: &Row, reason: String) -> Rejected {
    let expire_at_ms = if let Expiry::AtMs(at_ms) = row.options.expiry { at_ms } else { 0 };
    let record =
        Record { value: row.value.clone(), kind: row.options.kind, expire_at_ms, ..Record::default() };
    Rejected::new(row.line, reason, record_json(&row.key, &record, true).to_string().as_bytes())
}
