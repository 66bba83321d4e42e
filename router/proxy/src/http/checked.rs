//! Reads that return checks for a transaction.

use super::{Refused, bad};
use crate::Failure;
use crate::command::{Context, is_text, top};
use crate::keyspace::{Found, Walk, Walked};
use crate::layout::placed;
use crate::users::Who;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use undb_access::Verb;
use undb_sdk::gateway_wire::CheckToken;
use undb_sdk::{Check, Record, ScanOptions, Table};

pub(super) const CHECK_HEADER: &str = "x-undb-check";

pub(super) fn token(table: &Table, check: &Check) -> String {
    URL_SAFE_NO_PAD.encode(CheckToken::encode(table, Some(check)))
}

/// Returns true if a read asks for checks, and refuses that for a stale read.
pub(super) fn wants_checks(check: Option<bool>, stale_ms: Option<&str>) -> Result<bool, Refused> {
    match (check, stale_ms) {
        (Some(true), Some(_)) => Err(bad("a stale read has no checks; give check or stale_ms, not both")),
        _ => Ok(check == Some(true)),
    }
}

/// Like `Context::text`, and also returns the check of the key.
pub(super) async fn text(
    cx: &Context,
    who: &Who,
    key: &Bytes,
) -> Result<(Option<Record>, Option<String>), Failure> {
    let table = cx.whole.sdk_table()?.at_primary();
    let stored = if table.hash_tags() { placed(top(key)) } else { top(key) };
    who.allow(table.name(), Verb::Read, |pass| pass.allows_hash_key(Verb::Read, &stored.hash)).await?;
    let Some((record, check)) = table.get_checked([stored]).await?.pop() else { return Ok((None, None)) };
    let record = match record {
        // Every change of a paged string rewrites its top record, so the check fails if this later read finds another value.
        Some(record) if !is_text(&record) => cx.clone().at_primary_if(true).text(key).await?,
        record => record,
    };
    Ok((record, Some(token(&table, &check))))
}

/// Reads a page of a walk with its check. It skips nothing, so the walk must stay within what the client may read.
pub(super) async fn walk(table: &Table, walk: Walk, limit: usize) -> Result<(Walked, Vec<Check>), Failure> {
    let options = walk
        .from
        .into_iter()
        .fold(ScanOptions::prefix(walk.prefix), ScanOptions::resume)
        .page_len(limit as u32);
    let mut scan = table.scan(if walk.values { options } else { options.keys_only() })?;
    let Some((page, check)) = scan.next_page_checked().await? else { return Ok(Default::default()) };
    Ok((
        (page.into_iter().map(|(key, record)| Found { key, record }).collect(), scan.position()),
        vec![check],
    ))
}
