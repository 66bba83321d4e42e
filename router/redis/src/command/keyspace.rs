//! Commands on a whole table. Each reads a page at a time, so others are served in between.

use super::args::{integer, is, parse_integer};
use super::glob::Glob;
use super::model::{Item, KEYS_MAX, top, type_name};
use super::{ANSWER_BYTES_MAX, Context, Outcome};
use crate::Failure;
use crate::collection::{
    Hash, KIND_HASH, KIND_LIST, KIND_SET, KIND_SORTED_SET, estimate_bytes, is_collection,
};
use crate::keyspace::{Found, Walk, Walked};
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::OptionFuture;
use rand::seq::IndexedRandom;
use std::sync::Arc;
use undb_sdk::{ErrorCode, Record};
use undb_types::LARGE_BATCH_LEN_MAX;

const SCAN_COUNT: usize = 10;
const SCAN_COUNT_MAX: usize = 10_000;
/// RANDOMKEY chooses among so many.
const SAMPLE: usize = 1000;

/// What a thread that serves others may compute in one go: about a millisecond.
const STEPS_MAX: usize = 500_000;

/// A collection up to this size is returned by one call, as in Redis.
const SMALL_LEN_MAX: u64 = 128;
/// The most pages that one SCAN reads in order to find COUNT keys among the parts of hashes and collections.
const SCAN_PAGES_MAX: usize = 16;

/// The options of SCAN and its relatives.
pub struct ScanOptions {
    pattern: Option<Arc<Glob>>,
    pattern_text: Option<Bytes>,
    count: usize,
    type_name: Option<Bytes>,
}

/// Those of a page whose names fit.
async fn fitting<T: Send + 'static>(
    pattern: Option<&Arc<Glob>>,
    mut page: Vec<T>,
    name: fn(&T) -> &[u8],
) -> Result<Vec<T>, Failure> {
    let Some(pattern) = pattern else { return Ok(page) };
    let pattern = pattern.clone();
    let is_short = pattern.steps(page.iter().map(|found| name(found).len()).sum()) < STEPS_MAX;
    let keep = move || {
        page.retain(|found| pattern.matches(name(found)));
        page
    };
    if is_short {
        return Ok(keep());
    }
    let done = tokio::task::spawn_blocking(keep).await;
    done.map_err(|_| Failure::new("ERR the pattern could not be matched"))
}

impl ScanOptions {
    /// MATCH, COUNT and, for SCAN, TYPE.
    pub fn parse(words: &[Bytes], with_type: bool) -> Result<Self, Failure> {
        let mut found = Self { pattern: None, pattern_text: None, count: SCAN_COUNT, type_name: None };
        for pair in words.chunks(2) {
            match pair {
                [word, value] if is(word, "MATCH") => {
                    (found.pattern, found.pattern_text) =
                        (Some(Arc::new(Glob::new(value)?)), Some(value.clone()));
                }
                [word, value] if is(word, "COUNT") => {
                    let count = integer(value)?;
                    if count < 1 {
                        return Err(Failure::SYNTAX);
                    }
                    found.count = (count as usize).min(SCAN_COUNT_MAX);
                }
                [word, value] if with_type && is(word, "TYPE") => found.type_name = Some(value.clone()),
                _ => return Err(Failure::SYNTAX),
            }
        }
        Ok(found)
    }

    /// Returns how many members to read of a collection of this size.
    pub fn count_for(&self, len: u64) -> u64 {
        if len <= SMALL_LEN_MAX { SMALL_LEN_MAX } else { self.count as u64 }
    }

    /// Keeps the items whose names match the pattern.
    pub async fn matching<T: Send + 'static>(
        &self,
        items: Vec<T>,
        name: fn(&T) -> &[u8],
    ) -> Result<Vec<T>, Failure> {
        fitting(self.pattern.as_ref(), items, name).await
    }
}

/// Parses a cursor.
pub fn cursor(word: &[u8]) -> Result<u64, Failure> {
    let cursor = std::str::from_utf8(word).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(Failure::new("ERR invalid cursor"))
}

/// Returns the cursor of a position, which is 0 at the end.
pub async fn next_cursor(cx: &Context, position: Option<Bytes>) -> u64 {
    OptionFuture::from(position.map(|position| cx.cursors.put(position))).await.unwrap_or(0)
}

/// Reads the next page of a walk over the keys. The stores may leave out those that do not match the pattern, unless a transaction
/// must notice every key that comes or goes.
async fn walk(
    cx: &Context,
    from: Option<Bytes>,
    pattern: Option<&Bytes>,
    limit: usize,
) -> Result<Walked, Failure> {
    cx.keys
        .walk(Walk { pattern: pattern.filter(|_| !cx.is_staged()).cloned(), ..Walk::tops(from) }, limit)
        .await
}

/// The keys of a page: a hash's fields are none.
fn keys(page: Vec<Found>) -> impl Iterator<Item = Found> {
    page.into_iter().filter(|found| found.key.sort.is_empty())
}

/// Returns the names of the keys that match. A transaction reads each of them, so that it sees its own deletions and runs again if
/// another client changes one.
async fn names(
    cx: &Context,
    pattern: Option<&Arc<Glob>>,
    wanted_type: Option<&Bytes>,
    page: Vec<Found>,
) -> Result<Vec<Bytes>, Failure> {
    let has_type = |record: &Record| wanted_type.is_none_or(|name| is(name, type_name(record)));
    let kept = fitting(pattern, page, |found| &found.key.hash).await?.into_iter();
    let names: Vec<Bytes> =
        kept.filter(|found| cx.is_staged() || has_type(&found.record)).map(|found| found.key.hash).collect();
    let Some(staged) = &cx.staged else { return Ok(names) };
    if staged.record_count() + names.len() > LARGE_BATCH_LEN_MAX {
        return Err(staged.fail(Failure::new(format!(
            "ERR a script or transaction lists at most {LARGE_BATCH_LEN_MAX} keys; call SCAN from the client"
        ))));
    }
    let mut present = Vec::with_capacity(names.len());
    for part in names.chunks(KEYS_MAX) {
        let heads =
            if wanted_type.is_some() { cx.heads(part).await? } else { staged.probe(cx.heads(part)).await? };
        present.extend(
            part.iter().zip(heads).filter_map(|(name, head)| head.filter(has_type).map(|_| name.clone())),
        );
    }
    Ok(present)
}

/// SCAN cursor [MATCH pattern] [COUNT n] [TYPE name]
pub async fn scan(cx: Context, args: Vec<Bytes>) -> Outcome {
    let cursor = cursor(&args[1])?;
    let words = ScanOptions::parse(&args[2..], true)?;
    let (mut page, mut next) = (Vec::new(), cx.cursors.take(cursor).await?);
    let uses_tags = cx.whole.uses_hash_tags();
    // The conversion may have moved a key from after the position to before it. SCAN may return a key twice, so it starts again.
    next.take_if(|_| !uses_tags && cx.cursors.is_among_tags(cursor));
    for _ in 0..SCAN_PAGES_MAX {
        let (records, after) = walk(&cx, next, words.pattern_text.as_ref(), words.count).await?;
        let has_parts = records.iter().any(|found| !found.key.sort.is_empty());
        page.extend(keys(records));
        next = after;
        if next.is_none() || !has_parts || page.len() >= words.count {
            break;
        }
    }
    let next = next_cursor(&cx, next).await;
    if uses_tags {
        cx.cursors.note_tags(next);
    }
    let kept = names(&cx, words.pattern.as_ref(), words.type_name.as_ref(), page).await?;
    Ok(page_reply(next, kept.into_iter().map(Reply::Bulk).collect()))
}

/// Returns the reply of a scan.
pub fn page_reply(next: u64, items: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(&next.to_string()), Reply::Array(items)])
}

/// Returns a context that reads a snapshot, or the same one if the table has none at this site or a transaction checks its own reads.
async fn at_snapshot_if_possible(cx: Context) -> Result<Context, Failure> {
    if cx.is_staged() || cx.is_at_snapshot() {
        return Ok(cx);
    }
    match Box::pin(cx.clone().at_primary_if(true).pinned(&[])).await {
        Err(Failure(_, ErrorCode::NotSupported | ErrorCode::NotPrimary, _)) => Ok(cx),
        pinned => pinned,
    }
}

/// Reads the first page of a walk over all keys, and returns it with the context for the others, which are of the same moment.
async fn begin_walk(cx: Context, pattern: Option<&Bytes>) -> Result<(Context, Walked), Failure> {
    // A single page needs no snapshot, and so does not depend on the primary site.
    if cx.is_at_secondary_site()
        && let only @ (_, None) = walk(&cx, None, pattern, SCAN_COUNT_MAX).await?
    {
        return Ok((cx, only));
    }
    let cx = at_snapshot_if_possible(cx).await?;
    let first = walk(&cx, None, pattern, SCAN_COUNT_MAX).await?;
    if first.1.is_none() || cx.is_staged() || cx.is_at_snapshot() {
        return Ok((cx, first));
    }
    Err(Failure::new(
        "ERR KEYS and DBSIZE need a snapshot of this table, which is not possible on the sled engine, or at a secondary site \
         whose proxy lacks the setting `sites`; use SCAN, whose pages are read at different moments",
    ))
}

/// KEYS pattern
pub async fn keys_like(cx: Context, args: Vec<Bytes>) -> Outcome {
    let pattern = Arc::new(Glob::new(&args[1])?);
    let (cx, (mut page, mut next)) = begin_walk(cx, args.get(1)).await?;
    let (mut bytes, mut found) = (0, Vec::new());
    loop {
        for name in names(&cx, Some(&pattern), None, keys(page).collect()).await? {
            bytes += name.len() + size_of::<Reply>();
            found.push(Reply::Bulk(name));
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("KEYS"));
        }
        if next.is_none() {
            return Ok(Reply::Array(found));
        }
        (page, next) = walk(&cx, next, args.get(1), SCAN_COUNT_MAX).await?;
    }
}

/// DBSIZE: the sum of the stores' counters at one moment. It walks the keys for a user who may read only some of them, and in a
/// table without snapshots.
pub async fn dbsize(cx: Context, _args: Vec<Bytes>) -> Outcome {
    let cx = at_snapshot_if_possible(cx).await?;
    if cx.is_at_snapshot()
        && let Some(count) = cx.keys.count_names().await?
    {
        return Ok(Reply::Int(count as i64));
    }
    let (cx, (mut page, mut next)) = begin_walk(cx, None).await?;
    let mut count = 0;
    loop {
        count += keys(page).count() as i64;
        if next.is_none() {
            return Ok(Reply::Int(count));
        }
        (page, next) = walk(&cx, next, None, SCAN_COUNT_MAX).await?;
    }
}

/// RANDOMKEY: one of the table's first keys.
pub async fn randomkey(cx: Context, _args: Vec<Bytes>) -> Outcome {
    let mut from = None;
    loop {
        let (page, next) = cx.keys.walk(Walk::tops(from), SAMPLE).await?;
        let names: Vec<Bytes> = keys(page).map(|found| found.key.hash).collect();
        if !names.is_empty() || next.is_none() {
            return Ok(Reply::maybe(names.choose(&mut rand::rng()).cloned()));
        }
        from = next;
    }
}

/// FLUSHDB [ASYNC | SYNC]
pub async fn flushdb(cx: Context, args: Vec<Bytes>) -> Outcome {
    match &args[1..] {
        [] => {}
        [word] if is(word, "ASYNC") || is(word, "SYNC") => {}
        _ => return Err(Failure::SYNTAX),
    }
    // Each shard is emptied separately. A refusal for the caller's rights or site comes before the first.
    cx.keys.clear().await.map_err(|failure| match failure.1 {
        ErrorCode::PermissionDenied
        | ErrorCode::Unauthenticated
        | ErrorCode::NotPrimary
        | ErrorCode::InvalidArgument => failure,
        code => Failure(
            format!("{}; the command may have been applied in part", failure.0).into(),
            code,
            failure.2,
        ),
    })?;
    cx.collections.alert_blocked();
    Ok(Reply::OK)
}

/// TIME: that of the stores, by which records expire.
pub async fn time(cx: Context, args: Vec<Bytes>) -> Outcome {
    if cx.keys.now_ms().is_none() && !cx.is_staged() {
        // Their first answer brings it, whatever they are asked.
        cx.heads(&args[..1]).await?;
    }
    let now_ms = cx.now_ms();
    let parts = [now_ms / 1000, now_ms % 1000 * 1000];
    Ok(Reply::Array(parts.iter().map(|part| Reply::text(&part.to_string())).collect()))
}

/// OBJECT ENCODING key
pub async fn object(cx: Context, args: Vec<Bytes>) -> Outcome {
    if !is(&args[1], "ENCODING") || args.len() != 3 {
        return Err(Failure::new("ERR only OBJECT ENCODING is supported by UNDB"));
    }
    match cx.item(&args[2]).await? {
        Item::Absent => Ok(Reply::Null),
        item if item.is_paged_string() => Ok(Reply::text("raw")),
        Item::Collection(record) => Ok(Reply::text(match record.kind {
            KIND_LIST => "quicklist",
            KIND_HASH | KIND_SET => "hashtable",
            KIND_SORTED_SET => "skiplist",
            _ => "stream",
        })),
        Item::Text(record) if parse_integer(&record.value).is_some() => Ok(Reply::text("int")),
        Item::Text(_) => Ok(Reply::text("raw")),
    }
}

/// MEMORY USAGE key [SAMPLES n]: bytes of key and value, one copy. A large hash is estimated by its first
/// fields.
pub async fn memory(cx: Context, args: Vec<Bytes>) -> Outcome {
    match &args[1..] {
        [word, _] if is(word, "USAGE") => {}
        [word, _, samples, count] if is(word, "USAGE") && is(samples, "SAMPLES") => {
            integer(count)?;
        }
        _ => return Err(Failure::new("ERR only MEMORY USAGE key [SAMPLES n] is supported by UNDB")),
    }
    let key = &args[2];
    let Some(record) = cx.keys.get(vec![top(key)], false).await?.pop().flatten() else {
        return Ok(Reply::Null);
    };
    let mut bytes = key.len() as u64 + u64::from(record.value_len);
    if record.kind == KIND_HASH {
        let mut hash = Hash::open_or_new(&cx, key).await?;
        let (page, _) = hash.page(&Bytes::new(), SAMPLE as u64, false).await?;
        let sampled: u64 = page.iter().map(|field| (field.name.len() + field.value_len) as u64).sum();
        bytes = bytes.max(key.len() as u64 + sampled * hash.len().await? / page.len().max(1) as u64);
    } else if is_collection(&record) {
        bytes += cx.keys.get(vec![top(key)], true).await?.pop().flatten().as_ref().map_or(0, estimate_bytes);
    }
    Ok(Reply::Int(bytes as i64))
}
