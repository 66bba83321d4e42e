//! Pages of a table's records, in JSON.

use super::checked::{ScanReader, wants_checks};
use super::json::counted_response;
use super::tagged_keys::{LargeTables, Search};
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
use undb_sdk::Record;
use undb_types::redis_kind;

const NOT_OURS: &str = "the cursor is not valid";
/// Begins the cursors of the search for tagged keys. The dot is not part of the base64 alphabet.
const TAGGED_CURSOR: &str = "t.";
const INCOMPLETE: &str = "keys with a hash tag may be missing, because the table is too large to search for them by \
                          default; add tagged=all to search the whole table, or tagged=none if there are no such keys";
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

/// How far a prefix scan searches for keys that are stored under a hash tag.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TaggedKeys {
    #[default]
    Auto,
    All,
    None,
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
    let mut reader = ScanReader::new(&cx, with_checks)?;
    let tagged_cursor = query.cursor.as_deref().and_then(|cursor| cursor.strip_prefix(TAGGED_CURSOR));
    let is_searching = tagged_cursor.is_some();
    let cursor =
        tagged_cursor.or(query.cursor.as_deref()).map(|cursor| URL_SAFE_NO_PAD.decode(cursor)).transpose();
    let cursors = Cursors(cx.whole.table().map(|table| table.pinned()));
    let mut from =
        cursor.map_err(|_| bad(NOT_OURS))?.map(|cursor| cursors.position(cursor.into())).transpose()?;
    let prefix = super::key::text_or_base64("prefix", query.prefix, query.prefix_base64)
        .map_err(|why| bad(&why))?
        .unwrap_or_default();
    // A cursor is a key. So a user's scan stays where all keys are its own.
    who.may_read_all(&table, &prefix).await?;
    let (values, limit) =
        (query.values != Some(false), query.limit.unwrap_or(SCAN_LIMIT).clamp(1, SCAN_LIMIT_MAX));
    let (mut page, mut cursor, mut is_incomplete) = (Vec::new(), None, false);
    if !is_searching {
        let begins = undb_types::key_prefix(&prefix);
        if who.user.is_some() && from.as_ref().is_some_and(|from| !from.starts_with(&begins)) {
            return Err(bad(NOT_OURS));
        }
        let walk =
            Walk { from: from.take(), prefix: prefix.clone(), values, skips_parts: true, pattern: None };
        let (found, next) = reader.walk_named(walk, limit).await?;
        (page, cursor) = (found, cursors.after_read(next).await?);
    }
    let search = Search::of(&prefix).filter(|_| cursor.is_none() && query.tagged != TaggedKeys::None);
    if let Some(search) = search.filter(|_| reader.has_tags())
        && may_read(&who, &table, &search.tag).await?
    {
        let is_bounded = query.tagged == TaggedKeys::Auto;
        if is_bounded && !is_searching && search.reads_whole_table() && large_tables.contains(&table) {
            is_incomplete = true;
        } else {
            // A page that is already full gets one more record, so that a scan without tagged keys needs no further page.
            let matches =
                search.page(&mut reader, from, limit.saturating_sub(page.len()).max(1), values).await?;
            is_incomplete = is_bounded && matches.is_cut_short;
            if is_incomplete && search.reads_whole_table() {
                large_tables.insert(&table);
            }
            page.extend(matches.found);
            let next = matches.next.filter(|_| !is_incomplete);
            cursor = cursors.after_read(next).await?.map(|next| format!("{TAGGED_CURSOR}{next}"));
        }
    }
    if is_incomplete && with_checks {
        return Err(bad(INCOMPLETE));
    }
    let mut records: Vec<Value> = page.iter().filter_map(|found| query.encoding.show(found)).collect();
    if query.values == Some(false) {
        records.iter_mut().filter_map(Value::as_object_mut).for_each(|record| drop(record.remove("value")));
    }
    let mut page = json!({"encoding": query.encoding.name(), "records": records, "cursor": cursor});
    if is_incomplete {
        page["warning"] = INCOMPLETE.into();
    }
    if with_checks {
        page["checks"] = reader.checks.into();
    }
    counted_response(&page, &cx.unwritten)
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
