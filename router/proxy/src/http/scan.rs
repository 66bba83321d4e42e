//! Pages of a table's records, in JSON.

use super::checked::{self, wants_checks};
use super::json::counted_response;
use super::tagged_keys::{
    CONVERTED, LargeTables, NAMES_CURSOR, SEARCH_CURSOR, TaggedKeys, TaggedScan, check_earlier_position,
};
use super::{Asked, Client, Refused, bad, content_type, open_reading};
use crate::Failure;
use crate::collection::PagedString;
use crate::keyspace::{Found, Walk};
use crate::server::Shared;
use crate::users::Who;
use axum::extract::{Extension, Path, Query, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use undb_access::Verb;
use undb_sdk::{Check, Record};
use undb_types::redis_kind;

const NOT_OURS: &str = "the cursor is not valid";
const SCAN_LIMIT: usize = 100;
const SCAN_LIMIT_MAX: usize = 10_000;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Encoding {
    #[default]
    Base64,
    Text,
}

impl Encoding {
    pub fn name(self) -> &'static str {
        if self == Self::Text { "text" } else { "base64" }
    }

    /// Returns a record in JSON, or `None` if it is a part of a Redis value.
    pub fn show(self, found: &Found) -> Option<Value> {
        let show = if self == Self::Text { in_text } else { in_base64 };
        (!crate::command::is_field(&found.record)).then(|| show(found))
    }
}

/// The table of a scan, and the token of the snapshot that it reads.
#[derive(Deserialize)]
pub struct ScanPath {
    table: String,
    snapshot: Option<String>,
}

/// What one request has read.
#[derive(Default)]
pub(super) struct Page {
    pub found: Vec<Found>,
    pub cursor: Option<String>,
    pub checks: Vec<Check>,
    pub warning: Option<&'static str>,
}

/// What may be asked for.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScanQuery {
    prefix: Option<String>,
    prefix_base64: Option<String>,
    limit: Option<usize>,
    values: Option<bool>,
    #[serde(default)]
    encoding: Encoding,
    #[serde(default)]
    tagged: TaggedKeys,
    cursor: Option<String>,
    stale_ms: Option<String>,
    check: Option<bool>,
}

/// Keeps the pages of a scan in one table. It has a pinned handle, unless the keyspace is not a table of a cluster.
struct Cursors(Option<undb_sdk::Table>);

impl Cursors {
    fn position(&self, cursor: Bytes) -> Result<Bytes, Failure> {
        let Some(table) = &self.0 else { return Ok(cursor) };
        Ok(table.accept_cursor(cursor)?)
    }

    /// Returns the cursor for the next position, or fails if the read has come from another table than the earlier ones.
    async fn after_read(&self, mut next: Option<Bytes>) -> Result<Option<String>, Failure> {
        if let Some(table) = &self.0 {
            table.confirm_identity().await?;
            next = next.map(|position| table.cursor_at(position));
        }
        Ok(next.map(|next| URL_SAFE_NO_PAD.encode(next)))
    }
}

/// A page of a table's records.
pub async fn scan(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Extension(large_tables)): Asked<Extension<Arc<LargeTables>>>,
    Asked(Path(ScanPath { table, snapshot })): Asked<Path<ScanPath>>,
    Asked(Query(query)): Asked<Query<ScanQuery>>,
) -> Result<Response, Refused> {
    let with_checks = wants_checks(query.check, query.stale_ms.as_deref())?;
    let cx = open_reading(&shared, &who, &table, snapshot, query.stale_ms, with_checks).await?;
    let cx = cx.at_primary_if(with_checks);
    let search_cursor = query.cursor.as_deref().and_then(|cursor| cursor.strip_prefix(SEARCH_CURSOR));
    let is_searching = search_cursor.is_some();
    let names_cursor = query.cursor.as_deref().and_then(|cursor| cursor.strip_prefix(NAMES_CURSOR));
    let is_among_names = names_cursor.is_some();
    let cursor = search_cursor
        .or(names_cursor)
        .or(query.cursor.as_deref())
        .map(|cursor| URL_SAFE_NO_PAD.decode(cursor));
    let cursor = cursor.transpose().map_err(|_| bad(NOT_OURS))?.map(Bytes::from);
    let served = cx.whole.table().map(|table| if with_checks { table.at_primary() } else { table });
    let cursors = Cursors(served.as_ref().map(undb_sdk::Table::pinned));
    let from = cursor.clone().map(|cursor| cursors.position(cursor)).transpose()?;
    let prefix = super::key::text_or_base64("prefix", query.prefix, query.prefix_base64)
        .map_err(|why| bad(&why))?
        .unwrap_or_default();
    // A cursor is a key. So a user's scan stays where all keys are its own.
    who.may_read_all(&table, &prefix).await?;
    let (values, limit) =
        (query.values != Some(false), query.limit.unwrap_or(SCAN_LIMIT).clamp(1, SCAN_LIMIT_MAX));
    let is_foreign = from.as_ref().is_some_and(|from| !from.starts_with(&undb_types::key_prefix(&prefix)));
    if who.user.is_some() && is_foreign && !is_searching {
        return Err(bad(NOT_OURS));
    }
    let page = match served.clone().filter(|table| table.hash_tags() && (with_checks || !prefix.is_empty())) {
        Some(table) => {
            let (cursor, extent, large_tables) =
                (cursor.map(|at| (at, is_searching)), query.tagged, &*large_tables);
            Box::pin(
                TaggedScan { table, prefix, cursor, limit, values, with_checks, extent, large_tables }
                    .page(&who),
            )
            .await?
        }
        None if is_searching => return Err(bad(CONVERTED)),
        None => {
            let converted = served.as_ref().filter(|table| table.key_fence_ms().is_some());
            if let Some((table, position)) =
                converted.zip(from.as_ref()).filter(|(_, position)| !is_among_names && !position.is_empty())
            {
                Box::pin(check_earlier_position(table, &prefix, position)).await?;
            }
            let walk = Walk { from, prefix, values, skips_parts: true, pattern: None };
            let ((found, next), checks) = match with_checks {
                true => checked::walk(&cx.whole.sdk_table()?.at_primary(), walk, limit).await?,
                false => (cx.keys.walk(walk, limit).await?, Vec::new()),
            };
            // The conversion may have begun during this read.
            if let Some(table) =
                served.as_ref().filter(|table| converted.is_none() && table.key_fence_ms().is_some())
            {
                return Err(Failure::from(table.still_converting()).into());
            }
            let mark = if converted.is_some() { NAMES_CURSOR } else { "" };
            Page {
                found,
                cursor: cursors.after_read(next).await?.map(|next| format!("{mark}{next}")),
                checks,
                warning: None,
            }
        }
    };
    let mut records: Vec<Value> = page.found.iter().filter_map(|found| query.encoding.show(found)).collect();
    if query.values == Some(false) {
        records.iter_mut().filter_map(Value::as_object_mut).for_each(|record| drop(record.remove("value")));
    }
    let mut shown = json!({"encoding": query.encoding.name(), "records": records, "cursor": page.cursor});
    if let Some(warning) = page.warning {
        shown["warning"] = warning.into();
    }
    if let Some(table) = served.filter(|_| with_checks) {
        shown["checks"] = page.checks.iter().map(|check| checked::token(&table, check)).collect();
    }
    counted_response(&shown, &cx.unwritten)
}

/// Returns true if the client may read all hash keys with a prefix. Unlike a refusal, a no is not audited.
pub(super) async fn may_read(who: &Who, table: &str, prefix: &[u8]) -> Result<bool, Refused> {
    let is_allowed = AtomicBool::new(true);
    who.allow(table, Verb::Read, |pass| {
        is_allowed.store(pass.allows_hash_key(Verb::Read, prefix), Ordering::Relaxed);
        true
    })
    .await?;
    Ok(is_allowed.into_inner())
}

fn value_len(record: &Record) -> u64 {
    PagedString::len_of(record).unwrap_or(record.value_len.into())
}

/// Returns a record in base64. A Redis collection or paged string has a type instead of a value.
fn in_base64(Found { key, record }: &Found) -> Value {
    let mut shown = json!({
        "key": STANDARD.encode(&key.hash), "sort_key": STANDARD.encode(&key.sort),
        "value": STANDARD.encode(&record.value), "version": record.version,
        "expire_at_ms": record.expire_at_ms, "value_len": value_len(record),
    });
    if let (Some(name), Some(fields)) = (redis_kind::type_name(record.kind), shown.as_object_mut()) {
        fields.remove("value");
        fields.insert("type".into(), name.into());
    }
    shown
}

/// Adds bytes as text, or in base64 under `NAME_base64` if they are not UTF-8.
pub(super) fn put_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// A record for people: bytes that are no text are in base64 under another name. A Redis collection
/// is named, without its elements.
fn in_text(Found { key, record }: &Found) -> Value {
    let mut shown = Map::new();
    let mut add = |name: &str, bytes: &[u8]| put_bytes(&mut shown, name, bytes);
    add("key", &key.hash);
    if !key.sort.is_empty() {
        add("sort_key", &key.sort);
    }
    if crate::command::is_text(record) {
        add("value", &record.value);
        shown.insert("content_type".into(), content_type::content_type(record.kind).into());
        if let Some(packed) = content_type::content_encoding(record.kind) {
            shown.insert("content_encoding".into(), packed.into());
        }
    } else {
        shown.insert("type".into(), crate::command::type_name(record).into());
    }
    shown.insert("version".into(), record.version.into());
    shown.insert("expire_at_ms".into(), record.expire_at_ms.into());
    shown.insert("value_len".into(), value_len(record).into());
    Value::Object(shown)
}
