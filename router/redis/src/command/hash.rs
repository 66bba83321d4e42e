//! Commands on hashes.

mod expiry;

use super::args::{integer, is, parse_integer};
use super::keyspace::{ScanOptions, cursor, next_cursor, page_reply};
use super::number::{add_float, check_increment};
use super::positions::{bulks, draw_count, number};
use super::{Command, Context, Job, Outcome};
use crate::Failure;
use crate::collection::{Field, FieldChange, Hash, Header, KIND_HASH, has_expiring_fields, len_of};
use crate::resp::Reply;
use bytes::Bytes;
use undb_sdk::Consistency;
use undb_types::redis_kind::GENERATION;

pub fn commands() -> Vec<Command> {
    let mut all = super::table::command_list! {
        "hset" -4 (1,1,1) Atomic hset; "hmset" -4 (1,1,1) Atomic hmset; "hsetnx" 4 (1,1,1) Atomic hsetnx;
        "hdel" -3 (1,1,1) Atomic hdel;
        "hincrby" 4 (1,1,1) Atomic hincrby; "hincrbyfloat" 4 (1,1,1) Atomic hincrbyfloat;
        "hget" 3 (1,1,1) Snapshot [AnySite] hget; "hmget" -3 (1,1,1) Snapshot [AnySite] hmget;
        "hexists" 3 (1,1,1) Snapshot [AnySite] hexists; "hstrlen" 3 (1,1,1) Snapshot [AnySite] hstrlen;
        "hlen" 2 (1,1,1) Reads [Stale ReadsValue] hlen;
        "hgetall" 2 (1,1,1) Snapshot [AnySite] hgetall;
        "hkeys" 2 (1,1,1) Snapshot [AnySite] hkeys; "hvals" 2 (1,1,1) Snapshot [AnySite] hvals;
        "hscan" -3 (1,1,1) Snapshot [AnySite] hscan; "hrandfield" -2 (1,1,1) Snapshot [AnySite] hrandfield;
    };
    all.extend(expiry::commands());
    all
}

/// Sets and removes fields, and returns how many have come or gone.
async fn change(cx: &Context, key: &Bytes, changes: Vec<FieldChange>) -> Result<u64, Failure> {
    let mut hash = Hash::open_or_new(cx, key).await?;
    let changed = hash.change(changes).await?;
    hash.save().await.map(|()| changed)
}

fn pairs(args: &[Bytes]) -> Result<Vec<FieldChange>, Failure> {
    let (pairs, []) = args[2..].as_chunks() else { return Err(Failure::wrong_arity(&args[0])) };
    Ok(pairs.iter().map(|[name, value]| (name.clone(), Some((value.clone(), 0)))).collect())
}

/// HSET key field value [field value ...]
async fn hset(cx: Context, args: Vec<Bytes>) -> Outcome {
    change(&cx, &args[1], pairs(&args)?).await.map(number)
}

/// HMSET key field value [field value ...]
async fn hmset(cx: Context, args: Vec<Bytes>) -> Outcome {
    change(&cx, &args[1], pairs(&args)?).await.map(|_| Reply::OK)
}

/// HSETNX key field value
async fn hsetnx(cx: Context, args: Vec<Bytes>) -> Outcome {
    match get(&cx, &args, false).await? {
        Some(_) => Ok(number(0)),
        None => change(&cx, &args[1], pairs(&args)?).await.map(number),
    }
}

/// HDEL key field [field ...]
async fn hdel(cx: Context, args: Vec<Bytes>) -> Outcome {
    change(&cx, &args[1], args[2..].iter().map(|name| (name.clone(), None)).collect()).await.map(number)
}

/// Replaces the value of a field by what `decide` makes of it. The field keeps its expiry.
async fn update(
    cx: &Context,
    args: &[Bytes],
    decide: impl FnOnce(Option<Bytes>) -> Result<(Bytes, Reply), Failure>,
) -> Outcome {
    let mut hash = Hash::open_or_new(cx, &args[1]).await?;
    let old = hash.get(&args[2..3], true).await?.pop().flatten();
    let expire_at_ms = old.as_ref().map_or(0, |old| old.expire_at_ms);
    let (value, reply) = decide(old.map(|old| old.value))?;
    hash.change(vec![(args[2].clone(), Some((value, expire_at_ms)))]).await?;
    hash.save().await.map(|()| reply)
}

/// HINCRBY key field amount
async fn hincrby(cx: Context, args: Vec<Bytes>) -> Outcome {
    let amount = integer(&args[3])?;
    let add = |old: Option<Bytes>| {
        let old = old
            .map_or(Some(0), |old| parse_integer(&old))
            .ok_or(Failure::new("ERR hash value is not an integer"))?;
        let sum = old.checked_add(amount).ok_or(Failure::OVERFLOW)?;
        Ok((sum.to_string().into(), Reply::Int(sum)))
    };
    update(&cx, &args, add).await
}

/// HINCRBYFLOAT key field amount
async fn hincrbyfloat(cx: Context, args: Vec<Bytes>) -> Outcome {
    check_increment(&args[3])?;
    let add = |old| {
        let text = add_float(old, &args[3], Failure::new("ERR hash value is not a float"))?;
        Ok((text.clone(), Reply::Bulk(text)))
    };
    update(&cx, &args, add).await
}

/// Returns the fields of the hash under a key that have these names.
async fn get_all(
    cx: &Context,
    key: &Bytes,
    names: &[Bytes],
    values: bool,
) -> Result<Vec<Option<Field>>, Failure> {
    match Hash::open(cx, key).await? {
        Some(mut hash) => hash.get(names, values).await,
        None => Ok(vec![None; names.len()]),
    }
}

/// Returns the field that a command's first two arguments name.
async fn get(cx: &Context, args: &[Bytes], values: bool) -> Result<Option<Field>, Failure> {
    Ok(get_all(cx, &args[1], &args[2..3], values).await?.pop().flatten())
}

/// HGET key field
async fn hget(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::maybe(get(&cx, &args, true).await?.map(|field| field.value)))
}

/// HMGET key field [field ...]
async fn hmget(cx: Context, args: Vec<Bytes>) -> Outcome {
    let found = get_all(&cx, &args[1], &args[2..], true).await?;
    Ok(Reply::Array(found.into_iter().map(|field| Reply::maybe(field.map(|field| field.value))).collect()))
}

/// HEXISTS key field
async fn hexists(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::flag(get(&cx, &args, false).await?.is_some()))
}

/// HSTRLEN key field
async fn hstrlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(number(get(&cx, &args, false).await?.map_or(0, |field| field.value_len as u64)))
}

/// HLEN key. It may be stale only while the top record alone has the answer.
async fn hlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    let key = args[1].clone();
    match cx.keys.get(vec![super::top(&key)], true).await?.pop().flatten() {
        None => return Ok(number(0)),
        Some(record) if record.kind != KIND_HASH => return Err(Failure::WRONG_TYPE),
        Some(record) if !has_expiring_fields(&record) => {
            return len_of(&record).map(number).ok_or(Failure::CORRUPT_COLLECTION);
        }
        Some(_) => {}
    }
    let count =
        |cx: Context, key: Bytes| async move { Hash::open_or_new(&cx, &key).await?.len().await.map(number) };
    if cx.is_staged() {
        return count(cx, key).await;
    }
    let cx = cx.reading(Some(Consistency::Linearizable));
    Box::pin(Job::at_any_site(cx, Vec::new(), Box::new(move |cx| Box::pin(count(cx, key.clone())))).read())
        .await
}

async fn all(cx: &Context, key: &Bytes, values: bool) -> Result<Vec<Field>, Failure> {
    match Hash::open(cx, key).await? {
        Some(mut hash) => hash.all(values).await,
        None => Ok(Vec::new()),
    }
}

fn with_values(fields: Vec<Field>) -> Vec<(Reply, Reply)> {
    fields.into_iter().map(|field| (Reply::Bulk(field.name), Reply::Bulk(field.value))).collect()
}

fn names(fields: Vec<Field>) -> Reply {
    bulks(fields.into_iter().map(|field| field.name).collect())
}

/// HGETALL key
async fn hgetall(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::Map(with_values(all(&cx, &args[1], true).await?)))
}

/// HKEYS key
async fn hkeys(cx: Context, args: Vec<Bytes>) -> Outcome {
    all(&cx, &args[1], false).await.map(names)
}

/// HVALS key
async fn hvals(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(bulks(all(&cx, &args[1], true).await?.into_iter().map(|field| field.value).collect()))
}

/// HSCAN key cursor [MATCH pattern] [COUNT count]
///
/// The position of a cursor is the sort key that the next field has in the old form, so a proxy of the previous release can
/// continue it.
async fn hscan(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (cursor, options) = (cursor(&args[2])?, ScanOptions::parse(&args[3..], false)?);
    let Some(mut hash) = Hash::open(&cx, &args[1]).await? else { return Ok(page_reply(0, Vec::new())) };
    let position = cx.cursors.take(cursor).await?.unwrap_or_default();
    let from = position.slice(GENERATION.end.min(position.len())..);
    let count = options.count_for(hash.len().await?);
    let (fields, next) = hash.page(&from, count, true).await?;
    let record = cx.keys.get(vec![super::top(&args[1])], true).await?.pop().flatten().unwrap_or_default();
    let prefix = Header::decode(&record.value).map_or_else(|| Header::prefix_of(0), Header::prefix);
    let next = next_cursor(&cx, next.map(|name| [prefix, name].concat().into())).await;
    let fields = options.matching(fields, |field| &field.name).await?;
    Ok(page_reply(next, with_values(fields).into_iter().flat_map(<[Reply; 2]>::from).collect()))
}

/// HRANDFIELD key [count [WITHVALUES]]
async fn hrandfield(cx: Context, args: Vec<Bytes>) -> Outcome {
    let count = args.get(2).map(|word| draw_count(word)).transpose()?;
    let values = match &args[2..] {
        [] | [_] => false,
        [_, word] if is(word, "WITHVALUES") => true,
        _ => return Err(Failure::SYNTAX),
    };
    if values && count.is_some_and(|count| count > i64::MAX / 2) {
        return Err(Failure::new("ERR value is out of range"));
    }
    let mut fields = Hash::open_or_new(&cx, &args[1]).await?.draw(count.unwrap_or(1), values).await?;
    Ok(match count {
        None => Reply::maybe(fields.pop().map(|field| field.name)),
        Some(_) if values => Reply::Pairs(with_values(fields)),
        Some(_) => names(fields),
    })
}
