//! Decides which clients may see the stored form of Redis values, and removes it from the answers to others.
//!
//! An application sees a Redis value as its top record, with its kind and length but without its value. The SDKs and the gateway turn
//! a get of such a record into WRONG_KIND. A store does not, because a transaction needs the check of that read, and because the gets
//! of a batch share one answer. Gets and scans keep the top record of a paged string, from which a gateway assembles the string.

use bytes::Bytes;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::{v1, wire_error};
use undb_types::redis_kind::{GENERATION, is_collection_top, is_paged_string, is_part, owner};
use undb_types::{Partitioning, prefix_end};

/// The kind of client that has sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// A proxy, a tool or another store, which handles records as they are stored.
    Raw,
    /// An SDK or a gateway.
    Application,
}

/// Returns true for the top record of a collection or a paged string that was read with its value.
pub(crate) fn is_redis_top(kind: u32, value: &[u8]) -> bool {
    is_collection_top(kind, value) || is_paged_string(kind, value)
}

pub(crate) fn redis_value_refusal() -> v1::Error {
    let message = "this query needs the value of a Redis collection or paged string, which only a Redis client can read; \
                   leave its key out of the query's ranges";
    wire_error(v1::ErrorCode::WrongKind, message)
}

impl Audience {
    pub(crate) fn of(header: Option<&v1::Header>) -> Self {
        match header.and_then(|header| header.raw_records) {
            Some(false) => Self::Application,
            Some(true) | None => Self::Raw,
        }
    }

    pub(crate) fn is_application(self) -> bool {
        self == Self::Application
    }

    /// Removes the values of collections from the results of gets, and from the previous records of writes.
    pub fn hide_values(self, answer: &mut Answer) {
        match answer {
            _ if self == Self::Raw => {}
            Answer::Get(get) => {
                get.records.iter_mut().flat_map(|found| &mut found.record).for_each(hide_value)
            }
            Answer::Write(v1::WriteResponse { results, .. })
            | Answer::Commit(v1::CommitResponse { results, .. }) => {
                results.iter_mut().flat_map(|result| &mut result.previous).for_each(hide_value);
            }
            _ => {}
        }
    }
}

fn hide_value(record: &mut v1::Record) {
    if is_collection_top(record.kind, &record.value) {
        record.value = Bytes::new();
    }
}

/// Makes a scan continue after the other parts of the value in which its page has ended, unless a check must cover every key that
/// it passes.
pub(crate) fn skip_other_parts(page: &mut v1::ScanResponse, partitioning: Partitioning, reverse: bool) {
    if let Some(last) = page.records.last().filter(|_| page.check.is_none())
        && let Some(top) = owner(partitioning, &last.key, last.kind)
    {
        let parts = last.key.slice(..top.len() + GENERATION.end);
        if page.next.starts_with(&parts) {
            page.next = if reverse { parts } else { prefix_end(&parts) };
        }
    }
}

/// Removes the parts of Redis values and the values of collections from a page of a scan, and returns their size.
pub(crate) fn hide_in_page(page: &mut v1::ScanResponse, partitioning: Partitioning, reverse: bool) -> u64 {
    skip_other_parts(page, partitioning, reverse);
    let mut removed_bytes = 0;
    page.records.retain_mut(|record| {
        let (is_kept, value_bytes) = (!is_part(partitioning, &record.key, record.kind), record.value.len());
        hide_value(record);
        removed_bytes +=
            if is_kept { value_bytes - record.value.len() } else { record.key.len() + value_bytes };
        is_kept
    });
    removed_bytes as u64
}
