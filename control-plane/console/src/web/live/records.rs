//! Reads one page of records with the viewer's own token, so the stores enforce the viewer's rights.
//!
//! Each read logs in again and nothing is cached, so a revoked right ends at once and no value stays in memory.

use bytes::Bytes;
use std::time::{Duration, Instant};
use undb_redis::export::{ReadError, fields_of};
use undb_sdk::hash_tags::Selection;
use undb_sdk::{Client, Key, Options, Record, Result, Span, TlsOptions};
use undb_types::redis_kind;

const PAGE_RECORDS: usize = 50;
/// The most fields that are shown of one hash, in a list of keys and for an exact key.
const LISTED_FIELDS_MAX: usize = 20;
const OPENED_FIELDS_MAX: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;
/// A page ends after this time, because empty shards and a search for keys with a hash tag can take many calls.
const READ_FOR: Duration = Duration::from_secs(1);

/// The records that a viewer asks for.
#[derive(Clone, Debug)]
pub struct RecordQuery {
    /// The name of the table.
    pub table: String,
    /// The names of the keys.
    pub span: Span,
    /// The `next` of the previous page.
    pub cursor: Option<Bytes>,
}

/// One page of records, in the order of `undb kv scan`.
#[derive(Clone, Debug, Default)]
pub struct RecordPage {
    /// The names of the keys, and their records.
    pub records: Vec<(Key, Record)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<Bytes>,
    /// The viewer may not read all places where a hash tag could have put a matching key.
    pub lacks_tagged_keys: bool,
}

pub(super) async fn read(mut options: Options, query: RecordQuery) -> Result<RecordPage> {
    // The planner's certificate must not add to what the viewer's token allows.
    if let (Some(_), Some(TlsOptions::Files(files))) = (&options.token, &mut options.tls) {
        (files.cert_file, files.key_file) = (None, None);
    }
    let table = Client::connect(options).await?.table(&query.table).await?.at_this_site();
    let fields_max =
        if matches!(query.span, Span::Within(..)) { OPENED_FIELDS_MAX } else { LISTED_FIELDS_MAX };
    let selection = Selection::new(table.clone(), query.span)?;
    let (mut page, began) = (RecordPage { next: query.cursor, ..RecordPage::default() }, Instant::now());
    loop {
        let wanted = (PAGE_RECORDS - page.records.len()) as u32;
        let mut scan = match &page.next {
            Some(cursor) => selection.resume_scan(cursor, false, wanted)?,
            None => selection.scan(false, false, wanted)?,
        };
        let found = scan.next_page().await?.unwrap_or_default();
        for (stored, record) in found.into_iter().filter(|(_, record)| record.kind != redis_kind::PAGE) {
            let (name, fields) =
                (selection.name(&stored), fields_of(&table, &stored, &record, fields_max).await);
            page.records.push((name.clone(), record));
            let field = |(field, value)| {
                (
                    Key::new(name.hash.clone(), field),
                    Record { value, kind: redis_kind::FIELD, ..Record::default() },
                )
            };
            match fields {
                Err(ReadError::Table(error)) => return Err(error),
                fields => page.records.extend(fields.unwrap_or_default().into_iter().map(field)),
            }
        }
        (page.next, page.lacks_tagged_keys) = (scan.cursor(), scan.is_search_denied);
        let bytes: usize = page.records.iter().map(|(_, record)| record.value.len()).sum();
        let is_full = page.records.len() >= PAGE_RECORDS || bytes >= PAGE_BYTES;
        if page.next.is_none() || is_full || began.elapsed() >= READ_FOR {
            return Ok(page);
        }
    }
}
