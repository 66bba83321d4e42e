//! Commands on keys of any type.

use super::args::{self, Unit, expire_at, integer, is};
use super::hash::{first_field, fresh};
use super::model::{Item, KEYS_MAX, KIND_FIELD, KIND_HASH, any_field, same_expiry, top, type_name};
use super::{Contender, Context, FIELDS_MAX, Outcome};
use crate::Failure;
use crate::collection::KIND_STREAM;
use crate::keyspace::{Fields, Found};
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::{join, join_all};
use undb_sdk::{Batch, Expect, Expiry, Mutation, Record};

/// DEL key [key ...], UNLINK the same
pub async fn del(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut removed = 0;
    for keys in args[1..].chunks(KEYS_MAX) {
        // A transaction would move the deletion to the primary site of an active-active table.
        if cx.is_staged() || cx.keys.at_primary().is_some() {
            removed += delete_any(&cx, keys).await?;
            continue;
        }
        let (mut others, mut jobs) = (Vec::new(), Vec::new());
        for (key, head) in keys.iter().zip(cx.heads(keys).await?) {
            if head.is_none_or(|record| record.kind != KIND_HASH) {
                others.push(key.clone());
                continue;
            }
            let name = key.clone();
            let work = move |cx: Context| {
                let keys = [name.clone()];
                async move { delete_any(&cx, &keys).await.map(Reply::Int) }
            };
            jobs.push(cx.job(key, work).run_on_key());
        }
        let (deleted, hashes) = join(delete_tops(&cx, &others), join_all(jobs)).await;
        removed += deleted?;
        for reply in hashes {
            removed += i64::from(reply? == Reply::Int(1));
        }
    }
    Ok(Reply::Int(removed))
}

/// Deletes keys together with the fields of those that are hashes, and returns how many existed.
async fn delete_any(cx: &Context, keys: &[Bytes]) -> Result<i64, Failure> {
    let delete = async {
        let hashes = cx.hashes_at(keys).await?;
        let removed = delete_tops(cx, keys).await?;
        for (key, hash) in hashes {
            cx.drop_generation(&key, hash).await;
        }
        Ok(removed)
    };
    match &cx.staged {
        Some(staged) => staged.probe(delete).await,
        None => delete.await,
    }
}

async fn delete_tops(cx: &Context, keys: &[Bytes]) -> Result<i64, Failure> {
    if keys.is_empty() {
        return Ok(0);
    }
    cx.give_way(keys).await;
    // A key that is named twice counts once: the second delete finds nothing.
    let deletes = keys.iter().map(|key| Mutation::delete(top(key))).collect();
    let mut removed = 0;
    for (key, outcome) in keys.iter().zip(cx.keys.write_each(deletes).await?) {
        if outcome.change().is_some_and(|change| change.existed) {
            removed += 1;
            cx.note_deleted(key);
            if !cx.is_staged() {
                // A client that is blocked on a stream's consumer group must learn that the group is gone.
                cx.wake(key);
            }
        }
    }
    Ok(removed)
}

/// EXISTS key [key ...]
pub async fn exists(cx: Context, args: Vec<Bytes>) -> Outcome {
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

/// TTL, PTTL, EXPIRETIME, PEXPIRETIME
async fn expiry(cx: Context, key: &Bytes, unit: Unit, relative: bool) -> Outcome {
    let Some(record) = cx.heads(std::slice::from_ref(key)).await?.pop().flatten() else {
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

/// The reply of the transaction in `change_expiry` if the hash has too many fields for it. Nothing has changed.
const IS_LARGE_HASH: Reply = Reply::Int(-1);

/// Changes the expiry of what is there, if `wanted` says so of it at the time in ms since 1970.
///
/// The write always names the version that was read. Otherwise it could reach a hash that has just replaced the key, whose
/// fields would then expire before it does.
async fn change_expiry(
    cx: Context,
    key: &Bytes,
    expiry: Expiry,
    wanted: impl Fn(&Record, u64) -> bool + Copy + Send + Sync + 'static,
) -> Outcome {
    let (is_alone, name) = (!cx.is_staged(), key.clone());
    let work = move |cx: Context| {
        let key = name.clone();
        async move {
            let staged = cx.transaction()?;
            let Some(record) = head(&cx, &key).await?.filter(|record| wanted(record, cx.now_ms())) else {
                return Ok(Reply::Int(0));
            };
            let is_done = if record.kind != KIND_HASH {
                expire_top(&cx, &key, &record, expiry).await?
            } else if is_alone
                && cx.item(&key).await?.hash()?.is_some_and(|hash| hash.len > FIELDS_MAX as u64)
            {
                return Ok(IS_LARGE_HASH);
            } else {
                staged.probe(expire_hash(&cx, &key, &record, expiry)).await?
            };
            is_done.then_some(Reply::Int(1)).ok_or(Failure::CONTENDED)
        }
    };
    let reply = cx.job(key, work).run_on_key().await?;
    if reply == IS_LARGE_HASH {
        return expire_in_steps(&cx, key, expiry, wanted).await;
    }
    Ok(reply)
}

/// Changes the expiry of a hash outside a transaction, because its fields may need several commits.
async fn expire_in_steps(
    cx: &Context,
    key: &Bytes,
    expiry: Expiry,
    wanted: impl Fn(&Record, u64) -> bool,
) -> Outcome {
    let keys = std::slice::from_ref(key);
    let (_turn, mut contender) = (cx.take_turn(keys).await, Contender::within_turn());
    loop {
        let Some(record) = head(cx, key).await?.filter(|record| wanted(record, cx.now_ms())) else {
            return Ok(Reply::Int(0));
        };
        let is_done = match record.kind {
            KIND_HASH => expire_hash(cx, key, &record, expiry).await?,
            _ => expire_top(cx, key, &record, expiry).await?,
        };
        if is_done {
            return Ok(Reply::Int(1));
        }
        contender.lost(cx, keys).await?;
    }
}

async fn head(cx: &Context, key: &Bytes) -> Result<Option<Record>, Failure> {
    Ok(cx.heads(std::slice::from_ref(key)).await?.pop().flatten())
}

async fn expire_top(cx: &Context, key: &Bytes, head: &Record, expiry: Expiry) -> Result<bool, Failure> {
    let mutation = Mutation::set_expiry(top(key), expiry).when(Expect::Version(head.version));
    let is_applied = cx.keys.write(Batch::new().and(mutation)).await?.is_applied();
    if is_applied && head.kind == KIND_STREAM {
        // An expiry in the past deletes the stream and its consumer groups.
        cx.wake(key);
    }
    Ok(is_applied)
}

/// Changes the expiry of a hash, and of its fields with it: one that vanished earlier would be missing, one that
/// vanished later would stay for ever. False: somebody came between.
async fn expire_hash(cx: &Context, key: &Bytes, head: &Record, expiry: Expiry) -> Result<bool, Failure> {
    let (page, next) = fields(cx, key, None).await?;
    if next.is_none() {
        let own = Mutation::set_expiry(top(key), expiry).when(Expect::Version(head.version));
        return Ok(cx.keys.write(with_fields(own, &page, expiry)).await?.is_applied());
    }
    // Too many for one write. IMPORTANT: they live for ever until the hash has its new expiry, and so do the fields that are
    // written meanwhile (see `field_expiry`). If this ends half-way, fields are left behind, and none is missing.
    if head.expire_at_ms != 0 && !spread(cx, key, head, Expiry::Forever).await? {
        return Ok(false);
    }
    let change_top = |unchanged, first: Found| {
        let is_prepared = head.expire_at_ms == 0 || first.record.expire_at_ms == 0;
        is_prepared.then(|| Batch::new().and(Mutation::set_expiry(top(key), expiry).when(unchanged)))
    };
    if !write_step(cx, key, head, change_top).await? {
        return Ok(false);
    }
    match self::head(cx, key).await? {
        // A client that changes the expiry again takes over this work.
        Some(now) => drop(spread(cx, key, &now, same_expiry(&now)).await?),
        None => drop(fresh(cx, key).await?),
    }
    Ok(true)
}

/// Gives all fields an expiry while the hash keeps its own. Returns false if another client has begun to change it.
async fn spread(cx: &Context, key: &Bytes, head: &Record, expiry: Expiry) -> Result<bool, Failure> {
    let differs = |found: &Found| same_expiry(&found.record) != expiry;
    // The first field tells writers which expiry to use, and the new version of the hash makes them read it again.
    let (page, _) = fields(cx, key, None).await?;
    let announce = |unchanged, first: Found| {
        let mut page: Vec<_> =
            page.iter().filter(|found| differs(found) && found.key != first.key).cloned().collect();
        page.push(first);
        Some(with_fields(Mutation::set_expiry(top(key), same_expiry(head)).when(unchanged), &page, expiry))
    };
    if !write_step(cx, key, head, announce).await? {
        return Ok(false);
    }
    let mut from = None;
    loop {
        let (mut page, next) = fields(cx, key, from).await?;
        page.retain(differs);
        let change_page = |unchanged, first: Found| {
            (!differs(&first)).then(|| with_fields(Mutation::check(top(key), unchanged), &page, expiry))
        };
        if !page.is_empty() && !write_step(cx, key, head, change_page).await? {
            return Ok(false);
        }
        if next.is_none() {
            return Ok(true);
        }
        from = next;
    }
}

/// Writes the batch that `build` makes from the hash's current version and first field. Returns false if it makes none, or if
/// the hash no longer has the expiry of `head`.
async fn write_step(
    cx: &Context,
    key: &Bytes,
    head: &Record,
    build: impl Fn(Expect, Found) -> Option<Batch>,
) -> Result<bool, Failure> {
    let mut contender = Contender::within_turn();
    loop {
        let Item::Hash(hash, now) = cx.item(key).await? else { return Ok(false) };
        let first = first_field(cx, key, hash).await?.filter(|_| now.expire_at_ms == head.expire_at_ms);
        let Some(batch) = first.and_then(|first| build(Expect::Version(now.version), first)) else {
            return Ok(false);
        };
        if cx.keys.write(batch).await?.is_applied() {
            return Ok(true);
        }
        contender.lost(cx, std::slice::from_ref(key)).await?;
    }
}

/// As many fields as one write takes, and where to go on.
async fn fields(
    cx: &Context,
    key: &Bytes,
    from: Option<Bytes>,
) -> Result<(Vec<Found>, Option<Bytes>), Failure> {
    let asked = Fields { hash: key.clone(), prefix: any_field(), from, values: false };
    let (mut page, next) = cx.keys.fields(asked, FIELDS_MAX).await?;
    page.retain(|found| found.record.kind == KIND_FIELD);
    Ok((page, next))
}

fn with_fields(own: Mutation, page: &[Found], expiry: Expiry) -> Batch {
    let fields = page.iter().map(|found| Mutation::set_expiry(&found.key, expiry));
    std::iter::once(own).chain(fields).collect()
}
