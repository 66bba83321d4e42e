//! Reads the values of consecutive GETs at one moment.
//!
//! Each store proves that its answers have held since before the step began. From the first key that may have changed since, the
//! keys are read again at a later moment, because their first answers could be older than that key's.

use super::{Call, Replies, Terms};
use crate::Failure;
use crate::command::model::{Item, is_paged_string};
use crate::command::{Context, top};
use crate::keyspace::Moments;
use crate::resp::Reply;
use bytes::Bytes;
use std::sync::Arc;
use undb_sdk::{ErrorCode, Record};

/// The most reads of one step. Their values count against the proxy's memory only when all have arrived.
pub const LEN_MAX: usize = 256;

type Found = Result<Option<Record>, Failure>;

fn has_changed(found: &Found) -> bool {
    matches!(found, Err(Failure(_, ErrorCode::SnapshotExpired, _)))
}

/// Returns the records of the first keys, and of at least one.
async fn read_in_order(cx: &Context, keys: &[&Bytes]) -> Vec<Found> {
    let mut found = cx.keys.get_each(keys.iter().copied().map(top).collect(), Moments::One).await;
    let Some(first) = found.iter().position(has_changed) else { return found };
    let again: Vec<usize> =
        (first..keys.len()).filter(|at| found[*at].is_ok() || has_changed(&found[*at])).collect();
    match cx.keys.get_atomic(again.iter().map(|at| top(keys[*at])).collect(), true).await {
        Ok(records) => again.into_iter().zip(records).for_each(|(at, record)| found[at] = Ok(record)),
        Err(_) if first > 0 => found.truncate(first),
        Err(_) => return cx.keys.get_each(vec![top(keys[0])], Moments::Any).await,
    }
    found
}

/// Runs the first GETs, and at least one. Each has its own reply or error.
pub(super) async fn gets(cx: &Context, calls: &[&Arc<Call>], terms: &Terms) -> Vec<Reply> {
    let keys: Vec<&Bytes> = calls.iter().filter_map(|call| call.keys().next()).collect();
    let cx = cx.clone().reading(terms.stale);
    let found = match cx.is_stale || cx.is_at_secondary_site() {
        true => cx.keys.get_each(keys.iter().copied().map(top).collect(), Moments::Any).await,
        false => read_in_order(&cx, &keys).await,
    };
    let (mut replies, mut paged_bytes) = (Vec::with_capacity(keys.len()), 0);
    for (key, found) in keys.into_iter().zip(found) {
        let mut is_last = false;
        let text = match found.and_then(Item::from_record) {
            Ok(Item::Collection(record)) if is_paged_string(&record) => {
                let version = record.version;
                Box::pin(cx.paged_text(key, record)).await.and_then(|text| {
                    paged_bytes += text.as_ref().map_or(0, |text| text.value.len());
                    // A string that has changed while its pages were read is newer than the later keys.
                    is_last = paged_bytes > terms.reply_bytes_max
                        || text.as_ref().is_none_or(|text| text.version != version);
                    cx.unwritten.grow_to(paged_bytes).map(|()| text)
                })
            }
            item => item.and_then(Item::text),
        };
        replies.push(
            text.map_or_else(|failure| Reply::Error(failure.0), |text| Reply::maybe(text.map(|r| r.value))),
        );
        if is_last {
            break;
        }
    }
    replies
}

/// Keeps the first reply, and the next ones as far as there is room for them. The other reads are repeated later.
pub(super) fn keep_fitting(mut replies: Vec<Reply>, terms: &Terms) -> Replies {
    let mut bytes = 0;
    let first_dropped = replies.iter().position(|reply| {
        bytes += reply.bytes();
        !terms.may_keep(reply, bytes)
    });
    replies.truncate(first_dropped.map_or(usize::MAX, |index| index.max(1)));
    Replies { replies, is_crowded: first_dropped.is_some() }
}
