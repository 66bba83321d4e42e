//! The read-only key browser. Keys and values are only ever shown as escaped text.

use super::Page;
use crate::web::context::Context;
use crate::web::live::{RecordPage, RecordQuery};
use crate::web::params::{Params, encoded};
use crate::web::problem::Problem;
use crate::web::view::escape::{escape, unescape};
use crate::web::view::layout::heading;
use crate::web::view::parts::{Tone, empty, notice};
use crate::web::view::text::{clip, message};
use crate::web::view::units::{UNKNOWN, Unit, time};
use bytes::Bytes;
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;
use undb_sdk::{Key, Record, Span};
use undb_types::redis_kind;

/// A key is limited only by what fits into an address.
const KEY_TEXT_BYTES_MAX: usize = 8 << 10;
const LISTED_VALUE_BYTES: usize = 120;
const OPENED_VALUE_BYTES: usize = 16 << 10;
const SUGGESTIONS_MAX: usize = 500;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RecordRow {
    key: String,
    sort_key: String,
    /// The start of the value, if `is_cut` is set.
    value: String,
    is_cut: bool,
    value_bytes: u64,
    r#type: &'static str,
    expires_at_ms: Option<u64>,
}

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    let params = &context.params;
    params.check_up_to(&["table", "key", "prefix", "from"], KEY_TEXT_BYTES_MAX)?;
    let (body, json) = match query(params)? {
        None => (empty("Enter the name of a table that you may read."), json!(null)),
        Some(query) => match context.viewer.records(query).await {
            Ok(page) => render(params, &page),
            Err(problem) if params.wants_json() => return Err(problem),
            // The form stays, so that the viewer can correct the query.
            Err(problem) => (notice(Tone::Warn, message(&problem.message)), json!(null)),
        },
    };
    let field = |name: &str, label: &str| {
        html! { input name=(name) value=[params.get(name)] placeholder=(label) aria-label=(label) list=[(name == "table").then_some("tables")] autocomplete="off"; }
    };
    let html = html! {
        (heading(None, html! { "Keys" }, html! {}))
        section.card {
            form.search action="/keys" {
                (field("table", "Table")) (field("key", "Exact key")) (field("prefix", "Prefix"))
                button.button { "Read" }
            }
            datalist id="tables" { @for table in context.tables().take(SUGGESTIONS_MAX) { option value=(table.name) {} } }
            (body)
        }
        p.muted {
            "Records are read with your own token, and cannot be changed here. Write a byte as " code { "\\xNN" }
            " and a backslash as " code { "\\\\" } ". With an exact key, the prefix applies to its sort keys. "
            "A hash is followed by up to 20 of its fields, or by 1,000 if its key is exact."
        }
    };
    Ok(Page { title: "Keys".into(), html, json: json!({"keys": json}) })
}

fn query(params: &Params) -> Result<Option<RecordQuery>, Problem> {
    let bytes = |name: &str| -> Result<Option<Bytes>, Problem> {
        let Some(text) = params.get(name) else { return Ok(None) };
        unescape(text).map(|bytes| Some(bytes.into())).ok_or_else(|| {
            Problem::bad_request(format!(
                "The parameter `{name}` has an invalid escape. Write a byte as `\\xNN` and a backslash as `\\\\`."
            ))
        })
    };
    let span = match (bytes("key")?, bytes("prefix")?) {
        (Some(key), prefix) => Span::Within(key, prefix.unwrap_or_default()),
        (None, Some(prefix)) => Span::Prefix(prefix),
        (None, None) => Span::All,
    };
    let cursor = bytes("from")?;
    Ok(params.get("table").map(|table| RecordQuery { table: table.trim().to_owned(), span, cursor }))
}

fn row((key, record): &(Key, Record), value_bytes_max: usize) -> RecordRow {
    // The top record of a collection holds only its encoding.
    let value =
        if redis_kind::is_collection_top(record.kind, &record.value) { &[][..] } else { &record.value };
    RecordRow {
        key: escape(&key.hash),
        sort_key: escape(&key.sort),
        value: escape(&value[..value.len().min(value_bytes_max)]),
        is_cut: value.len() > value_bytes_max,
        value_bytes: record.value.len() as u64,
        r#type: redis_kind::type_name(record.kind).unwrap_or(match record.kind {
            0 => "string",
            redis_kind::FIELD => "field",
            _ => "part",
        }),
        expires_at_ms: Some(record.expire_at_ms).filter(|at_ms| *at_ms > 0),
    }
}

fn render(params: &Params, page: &RecordPage) -> (Markup, serde_json::Value) {
    let value_bytes_max = if params.get("key").is_some() { OPENED_VALUE_BYTES } else { LISTED_VALUE_BYTES };
    let rows: Vec<RecordRow> = page.records.iter().map(|record| row(record, value_bytes_max)).collect();
    let next = page.next.as_deref().map(escape);
    let table = encoded(params.get("table").unwrap_or_default());
    let has_sort_keys = rows.iter().any(|row| !row.sort_key.is_empty());
    let html = html! {
        @if rows.is_empty() {
            (empty(if next.is_some() { "The keys read so far include no such records." } else { "There are no such records." }))
        } @else {
            div.scroll tabindex="0" role="region" aria-label="records" {
                table.records {
                    thead { tr {
                        th scope="col" { "Key" } @if has_sort_keys { th scope="col" { "Sort key" } }
                        th scope="col" { "Value" } th scope="col" { "Type" }
                        th.number scope="col" { "Size" } th scope="col" { "Expires (UTC)" }
                    } }
                    tbody { @for row in &rows { tr {
                        td.wrap {
                            @if row.key.is_empty() || row.key.len() > KEY_TEXT_BYTES_MAX { code { (clip(&row.key, 200)) } }
                            @else { a href={ "/keys?table=" (table) "&key=" (encoded(&row.key)) } { code { (clip(&row.key, 200)) } } }
                        }
                        @if has_sort_keys { td.wrap { code { (clip(&row.sort_key, 200)) } } }
                        td.wrap { code { (row.value) } @if row.is_cut { span.muted { " …" } } }
                        td { (row.r#type) }
                        td.number { (Unit::Bytes.of(row.value_bytes)) }
                        td { (row.expires_at_ms.map_or(UNKNOWN.into(), |at_ms| time(at_ms, "%Y-%m-%d %H:%M:%S"))) }
                    } } }
                }
            }
        }
        @if page.lacks_tagged_keys {
            p.muted { "Keys with a hash tag may be missing, because finding them needs the right to read the whole table." }
        }
        nav.pager aria-label="Pages" {
            span.muted {}
            @if params.get("from").is_some() { a.button href=(params.link(&[("from", "")])) { "First" } }
            @match &next {
                Some(next) if next.len() <= KEY_TEXT_BYTES_MAX => { a.button href=(params.link(&[("from", next)])) { "Next" } }
                Some(_) => { span.muted { "The next key is too long for a link. Continue with " code { "undb kv scan" } "." } }
                None => {}
            }
        }
    };
    (html, json!({"rows": rows, "next": next, "lacksTaggedKeys": page.lacks_tagged_keys}))
}
