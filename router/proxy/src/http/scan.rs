//! Pages of a table's records, in JSON.

use super::body::sent;
use super::{Asked, Client, Refused, bad, content_type, open_reading};
use crate::keyspace::{Found, Walk};
use crate::server::Shared;
use axum::extract::{Extension, Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::sync::Arc;

const NOT_OURS: &str = "the cursor is not valid";
const SCAN_LIMIT: usize = 100;
const SCAN_LIMIT_MAX: usize = 10_000;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Encoding {
    #[default]
    Base64,
    Text,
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
    cursor: Option<String>,
    stale_ms: Option<String>,
}

/// A page of a table's records.
pub async fn scan(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path(table)): Asked<Path<String>>,
    Asked(Query(query)): Asked<Query<ScanQuery>>,
) -> Result<Response, Refused> {
    let cx = open_reading(&shared, &who, &table, query.stale_ms).await?;
    let cursor = query.cursor.map(|cursor| URL_SAFE_NO_PAD.decode(cursor)).transpose();
    let from: Option<Bytes> = cursor.map_err(|_| bad(NOT_OURS))?.map(Into::into);
    let prefix = super::key::text_or_base64("prefix", query.prefix, query.prefix_base64)
        .map_err(|why| bad(&why))?
        .unwrap_or_default();
    // A cursor is a key. So a user's scan stays where all keys are its own.
    who.may_read_all(&table, &prefix).await?;
    let begins = undb_types::key_prefix(&prefix);
    if who.user.is_some() && from.as_ref().is_some_and(|from| !from.starts_with(&begins)) {
        return Err(bad(NOT_OURS));
    }
    let walk = Walk { from, prefix, values: query.values != Some(false) };
    let limit = query.limit.unwrap_or(SCAN_LIMIT).clamp(1, SCAN_LIMIT_MAX);
    let (page, next) = cx.keys.walk(walk, limit).await?;
    let mut records: Vec<Value> = match query.encoding {
        Encoding::Base64 => page.iter().map(in_base64).collect(),
        Encoding::Text => page.iter().filter_map(in_text).collect(),
    };
    if query.values == Some(false) {
        records.iter_mut().filter_map(Value::as_object_mut).for_each(|record| drop(record.remove("value")));
    }
    let cursor = next.map(|cursor| URL_SAFE_NO_PAD.encode(cursor));
    let encoding = if query.encoding == Encoding::Text { "text" } else { "base64" };
    let page = json!({"encoding": encoding, "records": records, "cursor": cursor}).to_string();
    let described = [(header::CONTENT_TYPE, "application/json")];
    Ok((described, sent(page.into(), &cx.unwritten)?).into_response())
}

/// A record as it lies in the table, with whatever the Redis protocol keeps there.
fn in_base64(Found { key, record }: &Found) -> Value {
    json!({
        "key": STANDARD.encode(&key.hash), "sort_key": STANDARD.encode(&key.sort),
        "value": STANDARD.encode(&record.value), "version": record.version,
        "expire_at_ms": record.expire_at_ms, "value_len": record.value_len,
    })
}

/// Adds bytes as text, or in base64 under `NAME_base64` if they are not UTF-8.
pub(super) fn put_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(name.to_owned(), text.into()),
        Err(_) => object.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// A record for people: bytes that are no text are in base64 under another name. A hash of the Redis protocol
/// is named, without its fields.
fn in_text(Found { key, record }: &Found) -> Option<Value> {
    if crate::command::is_field(record) {
        return None;
    }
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
    shown.insert("value_len".into(), record.value_len.into());
    Some(Value::Object(shown))
}
