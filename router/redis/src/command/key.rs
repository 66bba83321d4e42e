//! Commands on keys of any type.

use super::args::{self, Unit, expire_at, integer, is};
use super::model::{KEYS_MAX, top, type_name};
use super::{Context, Outcome};
use crate::Failure;
use crate::collection::{Hash, KIND_HASH, KIND_STREAM, has_expiring_fields, is_old_hash, key_expiry};
use crate::resp::Reply;
use bytes::Bytes;
use undb_sdk::{Batch, Expiry, Mutation, Record, limit_quota_waits};

/// DEL key [key ...], UNLINK the same: atomic, and refused past the limits of a transaction.
pub async fn del(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut keys = args[1..].to_vec();
    keys.sort_unstable();
    keys.dedup();
    if let Some(staged) = &cx.staged {
        return staged.probe(delete(cx.clone(), keys)).await;
    }
    delete(cx, keys).await
}

/// Deletes distinct keys, and replies how many existed.
async fn delete(cx: Context, keys: Vec<Bytes>) -> Outcome {
    let deletes = || -> Vec<Mutation> { keys.iter().map(|key| Mutation::delete(top(key))).collect() };
    let changes = cx.overwrite_together(&deletes).await?;
    let mut existed = 0;
    for (key, _) in keys.iter().zip(changes).filter(|(_, change)| change.existed) {
        existed += 1;
        if !cx.is_staged() {
            // A client that is blocked on a stream's consumer group must learn that the group is gone.
            cx.wake(key);
        }
    }
    Ok(Reply::Int(existed))
}

/// EXISTS key [key ...]
pub async fn exists(cx: Context, args: Vec<Bytes>) -> Outcome {
    limit_quota_waits(count_existing(cx, args)).await
}

async fn count_existing(cx: Context, args: Vec<Bytes>) -> Outcome {
    if let Some(heads) = cx.snapshot(&args[1..], false).await? {
        return Ok(Reply::Int(heads.iter().flatten().count() as i64));
    }
    let mut count = 0;
    for keys in args[1..].chunks(KEYS_MAX) {
        count += cx.heads(keys).await?.iter().flatten().count();
    }
    Ok(Reply::Int(count as i64))
}

/// TYPE key
pub async fn kind(cx: Context, args: Vec<Bytes>) -> Outcome {
    let head = cx.heads(&args[1..2]).await?.pop().flatten();
    Ok(Reply::Simple(head.map_or("none", |record| type_name(&record))))
}

/// Returns the top record of a key, with the key's own expiry. Only that of a hash has its value.
async fn with_own_expiry(
    cx: &Context,
    key: &Bytes,
    is_needed: fn(&Record) -> bool,
) -> Result<Option<Record>, Failure> {
    let mut head = cx.heads(std::slice::from_ref(key)).await?.pop().flatten();
    if head.as_ref().is_some_and(|head| head.kind == KIND_HASH && is_needed(head)) {
        head = cx.keys.get(vec![top(key)], true).await?.pop().flatten();
    }
    Ok(head.map(|record| Record { expire_at_ms: key_expiry(&record), ..record }))
}

/// TTL, PTTL, EXPIRETIME, PEXPIRETIME
async fn expiry(cx: Context, key: &Bytes, unit: Unit, relative: bool) -> Outcome {
    let Some(record) = with_own_expiry(&cx, key, |head| head.expire_at_ms != 0).await? else {
        return Ok(Reply::Int(-2));
    };
    if record.expire_at_ms == 0 {
        return Ok(Reply::Int(-1));
    }
    let ms = if relative { record.expire_at_ms.saturating_sub(cx.now_ms()) } else { record.expire_at_ms };
    Ok(Reply::Int(match unit {
        Unit::Millis => ms,
        Unit::Seconds if relative => (ms + 500) / 1000,
        Unit::Seconds => ms / 1000,
    } as i64))
}

/// TTL key
pub async fn ttl(cx: Context, args: Vec<Bytes>) -> Outcome {
    expiry(cx, &args[1], Unit::Seconds, true).await
}

/// PTTL key
pub async fn pttl(cx: Context, args: Vec<Bytes>) -> Outcome {
    expiry(cx, &args[1], Unit::Millis, true).await
}

/// EXPIRETIME key
pub async fn expiretime(cx: Context, args: Vec<Bytes>) -> Outcome {
    expiry(cx, &args[1], Unit::Seconds, false).await
}

/// PEXPIRETIME key
pub async fn pexpiretime(cx: Context, args: Vec<Bytes>) -> Outcome {
    expiry(cx, &args[1], Unit::Millis, false).await
}

/// PERSIST key
pub async fn persist(cx: Context, args: Vec<Bytes>) -> Outcome {
    change_expiry(cx, &args[1], Expiry::Forever, |record, _| record.expire_at_ms != 0).await
}

/// EXPIRE key seconds [NX | XX | GT | LT]
pub async fn expire(cx: Context, args: Vec<Bytes>) -> Outcome {
    let base = cx.now_ms();
    set_expiry(cx, args, Unit::Seconds, base, "expire").await
}

/// PEXPIRE key ms [NX | XX | GT | LT]
pub async fn pexpire(cx: Context, args: Vec<Bytes>) -> Outcome {
    let base = cx.now_ms();
    set_expiry(cx, args, Unit::Millis, base, "pexpire").await
}

/// EXPIREAT key seconds-since-1970 [NX | XX | GT | LT]
pub async fn expireat(cx: Context, args: Vec<Bytes>) -> Outcome {
    set_expiry(cx, args, Unit::Seconds, 0, "expireat").await
}

/// PEXPIREAT key ms-since-1970 [NX | XX | GT | LT]
pub async fn pexpireat(cx: Context, args: Vec<Bytes>) -> Outcome {
    set_expiry(cx, args, Unit::Millis, 0, "pexpireat").await
}

#[derive(Clone, Copy, Default)]
struct Only {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

fn only(words: &[Bytes]) -> Result<Only, Failure> {
    let mut only = Only::default();
    for word in words {
        let flag = match () {
            () if is(word, "NX") => &mut only.nx,
            () if is(word, "XX") => &mut only.xx,
            () if is(word, "GT") => &mut only.gt,
            () if is(word, "LT") => &mut only.lt,
            () => return Err(Failure::new(format!("ERR Unsupported option {}", super::args::shown(word)))),
        };
        *flag = true;
    }
    if only.nx && (only.xx || only.gt || only.lt) {
        return Err(Failure::new("ERR NX and XX, GT or LT options at the same time are not compatible"));
    }
    if only.gt && only.lt {
        return Err(Failure::new("ERR GT and LT options at the same time are not compatible"));
    }
    Ok(only)
}

async fn set_expiry(cx: Context, args: Vec<Bytes>, unit: Unit, base_ms: u64, name: &str) -> Outcome {
    // As in Redis 7: the options first, then the number.
    let only = only(&args[3..])?;
    integer(&args[2])?;
    let new = args::expiry(expire_at(&args[2], unit, base_ms, name)?, base_ms);
    change_expiry(cx, &args[1], new, move |record, now_ms| {
        let old = record.expire_at_ms;
        let at = match new {
            Expiry::After(ttl) => now_ms.saturating_add(ttl.as_millis() as u64),
            Expiry::AtMs(at) => at,
            _ => u64::MAX,
        };
        let refused = (only.nx && old != 0)
            || (only.xx && old == 0)
            || (only.gt && (old == 0 || at <= old))
            || (only.lt && old != 0 && at >= old);
        !refused
    })
    .await
}

/// Changes the expiry of what is there, if `wanted` says so of it at the time in ms since 1970.
async fn change_expiry(
    cx: Context,
    key: &Bytes,
    expiry: Expiry,
    wanted: impl Fn(&Record, u64) -> bool + Copy + Send + Sync + 'static,
) -> Outcome {
    let name = key.clone();
    cx.job(key, move |cx: Context| stage_expiry(cx, name.clone(), expiry, wanted)).run_on_key().await
}

async fn stage_expiry(
    cx: Context,
    key: Bytes,
    expiry: Expiry,
    wanted: impl Fn(&Record, u64) -> bool,
) -> Outcome {
    let head = with_own_expiry(&cx, &key, |_| true).await?;
    let Some(head) = head.filter(|record| wanted(record, cx.now_ms())) else { return Ok(Reply::Int(0)) };
    if is_old_hash(&head) || has_expiring_fields(&head) {
        let change = async {
            let mut hash = Hash::open_or_new(&cx, &key).await?;
            hash.expire(expiry).await?;
            hash.save().await
        };
        // Half of the change must never be committed.
        let staged = cx.transaction()?;
        return Box::pin(change).await.map(|()| Reply::Int(1)).map_err(|failure| staged.fail(failure));
    }
    cx.keys.write(Batch::new().and(Mutation::set_expiry(top(&key), expiry))).await?;
    if head.kind == KIND_STREAM {
        // An expiry in the past deletes the stream and its consumer groups.
        cx.wake(&key);
    }
    Ok(Reply::Int(1))
}
