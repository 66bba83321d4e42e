//! Commands on strings.

use super::args::{expire_in_future, integer, is};
use super::model::{Item, is_paged_string, is_text, top};
use super::set::expiry_word;
use super::text::{READ_BYTES_MAX, STRING_BYTES_MAX, StringEditor, check_len};
use super::transaction::{same_hash_key, same_slot};
use super::{Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;
use std::ops::Range;
use undb_sdk::{Consistency, Expiry, Mutation, Record, limit_quota_waits};
use undb_types::LARGE_BATCH_LEN_MAX;

/// GET key
pub async fn get(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::maybe(cx.text(&args[1]).await?.map(|r| r.value)))
}

/// MGET key [key ...]
pub async fn mget(cx: Context, args: Vec<Bytes>) -> Outcome {
    limit_quota_waits(read_strings(cx, args)).await
}

async fn read_strings(cx: Context, args: Vec<Bytes>) -> Outcome {
    let keys = &args[1..];
    let tops = || keys.iter().map(top).collect::<Vec<_>>();
    let have_one_tag = keys.len() > 1 && same_slot(keys);
    let share_shard = have_one_tag && same_hash_key(&*cx.keys, keys);
    let snapshot = match cx.read_in_one_request(keys).await? {
        None if !share_shard || cx.needs_whole_read(keys) => cx.snapshot(keys, true).await?,
        found => found,
    };
    let found = match snapshot {
        Some(found) => found,
        None if have_one_tag => cx.view(&tops()).await?,
        None => return values(&cx, keys, cx.records(keys, top, true).await?).await,
    };
    if cx.is_staged() || !found.iter().flatten().any(is_paged_string) {
        return values(&cx, keys, found).await;
    }
    // The pages must be of the same moment as the other keys.
    if keys.len() > LARGE_BATCH_LEN_MAX {
        let found = Box::pin(cx.read_pinned(keys, true)).await?.unwrap_or(found);
        return values(&cx, keys, found).await;
    }
    let names = keys.to_vec();
    let work = move |cx: Context| {
        let keys = names.clone();
        async move { values(&cx, &keys, cx.records(&keys, top, true).await?).await }
    };
    Box::pin(cx.reading(Some(Consistency::Linearizable)).job(&keys[0], work).read()).await
}

async fn values(cx: &Context, keys: &[Bytes], found: Vec<Option<Record>>) -> Outcome {
    let found = cx.with_whole_strings(keys, found).await?;
    // As in Redis, what is no string is none.
    let value = |record: Option<Record>| record.filter(is_text).map(|record| record.value);
    Ok(Reply::Array(found.into_iter().map(|record| Reply::maybe(value(record))).collect()))
}

/// STRLEN key
pub async fn strlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::Int(len_of(&cx, &args[1]).await? as i64))
}

async fn len_of(cx: &Context, key: &Bytes) -> Result<usize, Failure> {
    match cx.heads(std::slice::from_ref(key)).await?.pop().flatten() {
        Some(record) if is_paged_string(&record) => {
            Ok(cx.excerpt(key, &|_| Vec::new()).await?.map_or(0, |text| text.len))
        }
        Some(record) if !is_text(&record) => Err(Failure::WRONG_TYPE),
        head => Ok(head.map_or(0, |record| record.value_len as usize)),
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
    match cx.item(key).await? {
        Item::Absent if tail.is_empty() => {
            cx.put_string(key, Bytes::new(), Expiry::Never, 0).await.map(|()| Reply::Int(0))
        }
        _ if tail.is_empty() => Ok(Reply::Int(len_of(&cx, key).await? as i64)),
        _ => overwrite_range(&cx, key, len_of(&cx, key).await?, tail).await,
    }
}

/// GETRANGE key start end
pub async fn getrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (start, end) = (integer(&args[2])?, integer(&args[3])?);
    let wanted =
        |len| Vec::from_iter(Some(cut(len, start, end)).filter(|range| range.len() <= READ_BYTES_MAX));
    let text = cx.excerpt(&args[1], &wanted).await?.unwrap_or_default();
    Ok(Reply::Bulk(text.bytes(cut(text.len, start, end))?))
}

/// Both ends inclusive; negative ones count from the end.
fn cut(len: usize, start: i64, end: i64) -> Range<usize> {
    let len = len as i64;
    if len == 0 || (start < 0 && end < 0 && start > end) {
        return 0..0;
    }
    let absolute = |at: i64| if at < 0 { (len + at).max(0) } else { at };
    let (start, end) = (absolute(start), absolute(end).min(len - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// SETRANGE key offset value
pub async fn setrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (key, patch) = (&args[1], &args[3]);
    let offset =
        usize::try_from(integer(&args[2])?).map_err(|_| Failure::new("ERR offset is out of range"))?;
    if patch.is_empty() {
        return Ok(Reply::Int(len_of(&cx, key).await? as i64));
    }
    overwrite_range(&cx, key, offset, patch).await
}

async fn overwrite_range(cx: &Context, key: &Bytes, offset: usize, patch: &[u8]) -> Outcome {
    let range = offset..offset.saturating_add(patch.len());
    check_len(range.end, STRING_BYTES_MAX)?;
    let mut editor = StringEditor::open(cx, key, vec![range.clone()], range.end).await?;
    editor.write(offset, patch);
    let len = editor.text.len;
    editor.save(cx).await?;
    Ok(Reply::Int(len as i64))
}
