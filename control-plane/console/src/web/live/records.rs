//! Reads one page of records with the viewer's own token, so the stores enforce the viewer's rights.
//!
//! Each read logs in again and nothing is cached, so a revoked right ends at once and no value stays in memory.

use bytes::Bytes;
use undb_sdk::{Client, Key, Options, Record, Result, ScanOptions, Span, TlsOptions};

const PAGE_RECORDS: usize = 50;
const PAGE_BYTES: usize = 1 << 20;
/// A scan returns at least one page for each shard, even if the shard is empty.
const CALLS_MAX: usize = 64;

/// The records that a viewer asks for.
#[derive(Clone, Debug)]
pub struct RecordQuery {
    /// The name of the table.
    pub table: String,
    /// The keys.
    pub span: Span,
    /// The `next` of the previous page.
    pub cursor: Option<Bytes>,
}

/// One page of records, in the table's order.
#[derive(Clone, Debug, Default)]
pub struct RecordPage {
    /// The keys and their records.
    pub records: Vec<(Key, Record)>,
    /// Where the next page begins, if there may be one.
    pub next: Option<Bytes>,
}

pub(super) async fn read(mut options: Options, query: RecordQuery) -> Result<RecordPage> {
    // The planner's certificate must not add to what the viewer's token allows.
    if let (Some(_), Some(TlsOptions::Files(files))) = (&options.token, &mut options.tls) {
        (files.cert_file, files.key_file) = (None, None);
    }
    let table = Client::connect(options).await?.table(&query.table).await?.at_this_site();
    let mut page = RecordPage { records: Vec::new(), next: query.cursor };
    for _ in 0..CALLS_MAX {
        let wanted = (PAGE_RECORDS - page.records.len()) as u32;
        let mut options =
            ScanOptions::over(query.span.clone()).page_len(wanted).page_bytes(PAGE_BYTES as u32);
        if let Some(cursor) = page.next.take() {
            options = options.resume(cursor);
        }
        let mut scan = table.scan(options)?;
        page.records.extend(scan.next_page().await?.unwrap_or_default());
        page.next = scan.cursor();
        let bytes: usize = page.records.iter().map(|(_, record)| record.value.len()).sum();
        if page.next.is_none() || page.records.len() >= PAGE_RECORDS || bytes >= PAGE_BYTES {
            break;
        }
    }
    Ok(page)
}
