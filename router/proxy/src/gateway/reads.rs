//! Gets and scans. Each takes the token of the snapshot that it reads, if there is one.

use super::{Caller, Responses, Result, invalid, wire};
use crate::command::ANSWER_BYTES_MAX;
use crate::records::{needs_pages, read_paged_string};
use crate::snapshots;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use std::sync::Arc;
use undb_access::Verb;
use undb_gateway::{MULTI_GET_KEYS_MAX, v1 as gw};
use undb_sdk::gateway_wire::CheckToken;
use undb_sdk::{Error, ErrorCode, Key, Partitioning, Record, ScanOptions, Span, Table};
use undb_types::KeyRange;

/// The most keys of a multi-get that are read before the size of their values is known.
const KEYS_AT_ONCE: usize = 256;
const PAGE_SIZE: u32 = 1000;
const PAGE_BYTES: u32 = 1 << 20;

pub(super) async fn describe(caller: &Caller, name: &str) -> Result<gw::DescribeResponse> {
    let user = caller.who.user.as_ref().map(|user| user.name.clone()).unwrap_or_default();
    let cluster = gw::DescribeResponse { user, now_ms: caller.shared.clock.now_ms(), ..Default::default() };
    if name.is_empty() {
        return Ok(cluster);
    }
    let table = caller.open(name).await?;
    Ok(gw::DescribeResponse {
        now_ms: caller.shared.now_ms(&table),
        table_id: table.id(),
        ordered: table.partitioning() == Partitioning::Range,
        shards: table.shard_count() as u32,
        hash_tags: table.hash_tags(),
        active_active: table.is_active_active(),
        link_term: table.link_term(),
        ..cluster
    })
}

/// Reads one record, if the caller may.
pub(super) async fn record(
    caller: &Caller,
    table: &Table,
    key: Key,
    no_value: bool,
) -> Result<Option<Record>> {
    caller.who.allow(table.name(), Verb::Read, |pass| pass.allows_hash_key(Verb::Read, &key.hash)).await?;
    if no_value {
        return Ok(table.meta(key).await?);
    }
    match table.get(&key).await? {
        Some(record) if needs_pages(&key, &record) => {
            Ok(Box::pin(read_paged_string(&caller.shared, table, &key)).await?)
        }
        found => {
            table.refuse_collection(&key, found.as_ref())?;
            Ok(found)
        }
    }
}

pub(super) async fn get(
    caller: &Caller,
    request: gw::GetRequest,
    token: Option<&str>,
) -> Result<gw::GetResponse> {
    let options = request.options.unwrap_or_default();
    if options.with_checks {
        let keys = vec![gw::Key { key: request.key, sort_key: request.sort_key }];
        let request = gw::MultiGetRequest { table: request.table, keys, options: Some(options) };
        return Ok(Box::pin(multi_get(caller, request, token)).await?.results.pop().unwrap_or_default());
    }
    let table = caller.open_reading(&request.table, options, token).await?;
    let record = record(caller, &table, Key::new(request.key, request.sort_key), options.no_value).await?;
    caller.may_send(record.as_ref().map_or(0, |record| record.value.len()))?;
    Ok(gw::GetResponse { record: record.map(wire::record_to_wire), check: Bytes::new() })
}

/// Reads records, and appends their checks to `tokens`.
async fn get_checked(
    table: &Table,
    keys: &[Key],
    no_value: bool,
    tokens: &mut Vec<Bytes>,
) -> undb_sdk::Result<Vec<Option<Record>>> {
    let mut records = Vec::with_capacity(keys.len());
    let found = if no_value { table.meta_checked(keys).await? } else { table.get_checked(keys).await? };
    for (record, check) in found {
        tokens.push(CheckToken::encode(table, Some(&check)));
        records.push(record);
    }
    Ok(records)
}

pub(super) async fn multi_get(
    caller: &Caller,
    request: gw::MultiGetRequest,
    token: Option<&str>,
) -> Result<gw::MultiGetResponse> {
    let size = request.keys.len();
    if size > MULTI_GET_KEYS_MAX {
        return Err(Error::TooLarge { what: "keys of a multi-get", size, max: MULTI_GET_KEYS_MAX }.into());
    }
    let options = request.options.unwrap_or_default();
    let table = caller.open_reading(&request.table, options, token).await?;
    let keys: Vec<Key> = request.keys.into_iter().map(wire::key_from_wire).collect();
    caller
        .who
        .allow(table.name(), Verb::Read, |pass| {
            keys.iter().all(|key| pass.allows_hash_key(Verb::Read, &key.hash))
        })
        .await?;
    let (mut results, mut snapshot) = (Vec::with_capacity(size), true);
    let (counted, mut bytes, mut at_once) = (caller.shared.room.unwritten(0), 0, KEYS_AT_ONCE);
    while results.len() < size {
        let (part, mut tokens) = (&keys[results.len()..size.min(results.len() + at_once)], Vec::new());
        let read = match options.no_value {
            no_value if options.with_checks => {
                get_checked(&table, part, no_value, &mut tokens).await.map(|records| (records, false))
            }
            true => table.meta_many(part).await.map(|records| (records, false)),
            false => table.view_many(part).await,
        };
        let (mut records, is_view) = match read {
            // A store limits the bytes that one request reads.
            Err(error) if error.code() == ErrorCode::TooLarge && at_once > 1 => {
                at_once /= 4;
                continue;
            }
            read => read?,
        };
        snapshot = is_view && results.is_empty();
        bytes += records.iter().flatten().map(|record| record.value.len()).sum::<usize>();
        bytes += tokens.iter().map(Bytes::len).sum::<usize>();
        // Every change of a paged string rewrites its top record, so its check fails if this later read finds another value.
        for (key, record) in keys[results.len()..].iter().zip(&mut records) {
            if !options.no_value {
                table.refuse_collection(key, record.as_ref())?;
            }
            if bytes <= ANSWER_BYTES_MAX && record.as_ref().is_some_and(|record| needs_pages(key, record)) {
                *record = Box::pin(read_paged_string(&caller.shared, &table, key)).await?;
                bytes += record.as_ref().map_or(0, |record| record.value.len());
                snapshot = false;
            }
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(Error::TooLarge {
                what: "bytes in the values of a multi-get",
                size: bytes,
                max: ANSWER_BYTES_MAX,
            }
            .into());
        }
        counted.grow_to(bytes)?;
        caller.hold(bytes)?;
        tokens.resize(records.len(), Bytes::new());
        let result = |(record, check): (Option<Record>, Bytes)| gw::GetResponse {
            record: record.map(wire::record_to_wire),
            check,
        };
        results.extend(records.into_iter().zip(tokens).map(result));
    }
    Ok(gw::MultiGetResponse { results, snapshot: snapshot || token.is_some() })
}

/// A scan between two of its pages. It reads a page only when the client has room for one.
struct Pages {
    caller: Arc<Caller>,
    table: Table,
    span: Span,
    range: KeyRange,
    /// Its cursor and limit advance with each page.
    request: gw::ScanRequest,
    /// Each page renews the snapshot with this token.
    token: Option<String>,
}

pub(super) async fn scan(
    caller: Arc<Caller>,
    mut request: gw::ScanRequest,
    token: Option<String>,
) -> Result<Responses<gw::ScanResponse>> {
    let options = request.options.unwrap_or_default();
    let table = caller.open_reading(&request.table, options, token.as_deref()).await?.pinned();
    request.cursor = table.accept_cursor(request.cursor.clone())?;
    let span = wire::span_from_wire(request.span.take())?;
    let range = span.encode(table.partitioning())?;
    // A cursor replaces one end of the range, so one outside the span would widen what the caller may read.
    if !request.cursor.is_empty() && !range.contains(&request.cursor) && request.cursor != range.end {
        return Err(invalid("cursor: it belongs to a scan of other keys; give the same span as before"));
    }
    if request.limit == 0 {
        request.limit = u64::MAX;
    }
    let (first, rest) = Pages { caller, table, span, range, request, token }.next().await?;
    let rest = futures::stream::try_unfold(rest, |pages| async move {
        let Some(pages) = pages else { return Ok(None) };
        pages.caller.charge(1).await?;
        if let Some(token) = &pages.token {
            Box::pin(snapshots::attach(&pages.caller.shared, &pages.caller.who, token)).await?;
        }
        pages.next().await.map(Some)
    });
    Ok(futures::stream::iter([Ok(first)]).chain(rest).err_into().boxed())
}

impl Pages {
    async fn next(mut self) -> Result<(gw::ScanResponse, Option<Self>)> {
        self.caller.allow_range(self.table.name(), Verb::Read, &self.range).await?;
        let mut scan = self.table.scan(self.options())?;
        let (mut records, mut check) = (Vec::new(), Bytes::new());
        if self.request.options.is_some_and(|options| options.with_checks) {
            // An empty page is sent too, because its check covers a gap.
            let (page, page_check) = scan.next_page_checked().await?.unzip();
            (records, check) =
                (page.unwrap_or_default(), CheckToken::encode(&self.table, page_check.as_ref()));
        } else {
            while records.is_empty()
                && let Some(page) = scan.next_page().await?
            {
                records = page;
            }
        }
        let (records, early_end) = Box::pin(self.assemble(records)).await?;
        let entry = |(key, record): (Key, Record)| gw::scan_response::Entry {
            key: key.hash,
            sort_key: key.sort,
            record: Some(wire::record_to_wire(record)),
        };
        self.request.limit = self.request.limit.saturating_sub(records.len() as u64);
        self.request.cursor = early_end.or_else(|| scan.position()).unwrap_or_default();
        // Released Rust clients compare a cursor with the span, and in a transaction with its keys. A check names the table anyway.
        let cursor = Some(self.table.cursor_at(self.request.cursor.clone()))
            .filter(|cursor| check.is_empty() && self.range.contains(cursor))
            .unwrap_or_else(|| self.request.cursor.clone());
        let page = gw::ScanResponse { entries: records.into_iter().map(entry).collect(), cursor, check };
        self.caller.may_send(page.encoded_len())?;
        let has_more = self.request.limit > 0 && !page.cursor.is_empty();
        Ok((page, has_more.then_some(self)))
    }

    /// Replaces the top records of paged strings by the strings. If they fill the page, it ends early, and the cursor is returned.
    async fn assemble(&self, stored: Vec<(Key, Record)>) -> Result<(Vec<(Key, Record)>, Option<Bytes>)> {
        let (mut records, mut assembled_bytes) = (Vec::with_capacity(stored.len()), 0);
        for (key, record) in stored {
            if assembled_bytes >= PAGE_BYTES as usize {
                let next = key.encode(self.table.partitioning())?;
                // The cursor of a reverse scan is an exclusive end.
                let cursor = if self.request.reverse { [&next[..], &[0]].concat().into() } else { next };
                return Ok((records, Some(cursor)));
            }
            if !needs_pages(&key, &record) {
                records.push((key, record));
            } else if let Some(string) = read_paged_string(&self.caller.shared, &self.table, &key).await? {
                assembled_bytes += string.value.len();
                records.push((key, string));
            }
        }
        Ok((records, None))
    }

    fn options(&self) -> ScanOptions {
        let request = &self.request;
        let or = |given: u32, default: u32| if given == 0 { default } else { given };
        let page_len = or(request.page_size, PAGE_SIZE).min(request.limit.try_into().unwrap_or(u32::MAX));
        let mut options = ScanOptions::over(self.span.clone())
            .page_len(page_len)
            .page_bytes(or(request.page_bytes, PAGE_BYTES));
        if request.reverse {
            options = options.reverse();
        }
        if request.options.is_some_and(|options| options.no_value) {
            options = options.keys_only();
        }
        if request.cursor.is_empty() { options } else { options.resume(request.cursor.clone()) }
    }
}
