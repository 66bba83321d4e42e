//! Commands on strings.

use super::args::{expire_in_future, integer, is};
use super::model::{is_text, top};
use super::number::rewrite;
use super::set::expiry_word;
use super::transaction::same_slot;
use super::{Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::{Bytes, BytesMut};
use undb_sdk::{Expiry, Mutation, Record};
use undb_types::VALUE_BYTES_MAX;

/// GET key
pub async fn get(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::maybe(cx.item(&args[1]).await?.text()?.map(|r| r.value)))
}

/// Runs the GETs that follow one another in a pipeline. Each has its own reply or error.
pub async fn get_each(cx: Context, keys: Vec<Bytes>) -> Vec<Reply> {
    let found = cx.keys.get_each(keys.iter().map(top).collect()).await;
    let reply = |record| -> Outcome { Ok(Reply::maybe(cx.item_of(record)?.text()?.map(|r| r.value))) };
    found
        .into_iter()
        .map(|found| found.and_then(reply).unwrap_or_else(|failure| Reply::Error(failure.0)))
        .collect()
}

/// MGET key [key ...]
pub async fn mget(cx: Context, args: Vec<Bytes>) -> Outcome {
    let keys = &args[1..];
    let found = if keys.len() > 1 && same_slot(keys) {
        cx.view(&keys.iter().map(top).collect::<Vec<_>>()).await?
    } else {
        cx.records(keys, top, true).await?
    };
    // As in Redis, what is no string is none.
    let value = |record: Option<Record>| record.filter(is_text).map(|record| record.value);
    Ok(Reply::Array(found.into_iter().map(|record| Reply::maybe(value(record))).collect()))
}

/// STRLEN key
pub async fn strlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    let head = cx.heads(&args[1..2]).await?.pop().flatten();
    match head {
        Some(record) if !is_text(&record) => Err(Failure::WRONG_TYPE),
        head => Ok(Reply::Int(head.map_or(0, |r| i64::from(r.value_len)))),
    }
}

/// GETDEL key
pub async fn getdel(cx: Context, args: Vec<Bytes>) -> Outcome {
    let key = &args[1];
    cx.update(key, |item| {
        let old = item.text()?;
        Ok((old.is_some().then(|| Mutation::delete(top(key))), Reply::maybe(old.map(|r| r.value))))
    })
    .await
}

/// GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]
pub async fn getex(cx: Context, args: Vec<Bytes>) -> Outcome {
    // As in Redis: the options' form first, then the key, then the number.
    let change = match &args[2..] {
        [] => None,
        [word] if is(word, "PERSIST") => Some(None),
        [word, amount] => Some(Some((expiry_word(word).ok_or(Failure::SYNTAX)?, amount))),
        _ => return Err(Failure::SYNTAX),
    };
    let key = &args[1];
    let now_ms = cx.now_ms();
    cx.update(key, |item| {
        let (Some(old), Some(change)) = (item.clone().text()?, &change) else {
            return Ok((None, Reply::maybe(item.text()?.map(|r| r.value))));
        };
        let expiry = match change {
            None => Expiry::Never,
            Some(((unit, relative), amount)) => {
                let base = if *relative { now_ms } else { 0 };
                expire_in_future(amount, *unit, base, "getex")?
            }
        };
        Ok((Some(Mutation::set_expiry(top(key), expiry)), Reply::Bulk(old.value)))
    })
    .await
}

/// APPEND key value
pub async fn append(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (key, tail) = (&args[1], &args[2]);
    cx.update(key, |item| {
        let record = item.text()?;
        let old = record.as_ref().map(|r| r.value.clone()).unwrap_or_default();
        let mut value = BytesMut::with_capacity(old.len() + tail.len());
        value.extend_from_slice(&old);
        value.extend_from_slice(tail);
        let len = value.len() as i64;
        Ok((Some(rewrite(key, record.as_ref(), value.freeze())), Reply::Int(len)))
    })
    .await
}

/// GETRANGE key start end
pub async fn getrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    let value = cx.item(&args[1]).await?.text()?.map(|r| r.value).unwrap_or_default();
    Ok(Reply::Bulk(cut(&value, start, end)))
}

/// Both ends inclusive; negative ones count from the end.
fn cut(value: &Bytes, start: i64, end: i64) -> Bytes {
    let len = value.len() as i64;
    if len == 0 || (start < 0 && end < 0 && start > end) {
        return Bytes::new();
    }
    let absolute = |at: i64| if at < 0 { (len + at).max(0) } else { at };
    let (start, end) = (absolute(start), absolute(end).min(len - 1));
    if start > end { Bytes::new() } else { value.slice(start as usize..=end as usize) }
}

/// SETRANGE key offset value
pub async fn setrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (key, patch) = (&args[1], &args[3]);
    let offset =
        usize::try_from(integer(&args[2])?).map_err(|_| Failure::new("ERR offset is out of range"))?;
    if offset.saturating_add(patch.len()) > VALUE_BYTES_MAX && !patch.is_empty() {
        return Err(Failure::new("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    cx.update(key, |item| {
        let record = item.text()?;
        let old = record.as_ref().map(|r| r.value.clone()).unwrap_or_default();
        if patch.is_empty() {
            return Ok((None, Reply::Int(old.len() as i64)));
        }
        let mut value = BytesMut::from(&old[..]);
        value.resize(old.len().max(offset + patch.len()), 0);
        value[offset..offset + patch.len()].copy_from_slice(patch);
        let len = value.len() as i64;
        Ok((Some(rewrite(key, record.as_ref(), value.freeze())), Reply::Int(len)))
    })
    .await
}
