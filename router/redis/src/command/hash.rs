//! Commands on hashes.
//!
//! Every write runs in a transaction that reads the meta record, so no field can come or go in between. A write that does not
//! depend on the values of its fields only probes them, and so does not conflict with a client that overwrites them.
//!
//! ## How a hash is stored
//!
//! A hash has a header, and one record for each field. The keys of the fields contain a *generation*, which the header names.
//!
//! | Hash | The fields' TTL | `EXPIRE` | The fields of an expired hash |
//! |---|---|---|---|
//! | Up to 64 fields | That of the hash | One commit of all records | Expire with it |
//! | Larger | None | Writes the header | Are removed through the registry |
//!
//! A hash is converted to the second form when it grows past the bound, or at its next `EXPIRE`. If it has a TTL and more than
//! 900 fields, the proxy first marks the header, so that no further field gets a TTL. It then removes the fields' TTLs, and
//! only then changes the header's. After a crash the hash is complete and has its old TTL, and the next `EXPIRE` continues. A
//! proxy of release 3 gives all fields a TTL in either form, so `EXPIRE` checks the first 64 fields, and converts the hash
//! again if one has a TTL.
//!
//! A transaction that deletes a hash deletes its fields in the same batch if they fit. Otherwise it enters the hash in the
//! registry before the commit, and removes the fields and the entry afterwards. `SET` reads nothing: the store refuses it if
//! the key holds a hash, and the proxy then repeats it as a transaction. For the gateway, the proxy registers the hash instead,
//! and repeats the write.
//!
//! A small hash is in no registry, so the store removes its fields when an SDK replaces its header. Some stay from earlier releases,
//! or after a very large write. `SCAN`, `KEYS` and `DBSIZE` pass these fields anyway, and enter their generation in the registry.

pub mod expiry;
pub mod rewrite;
mod shrunk;
mod streamed;

pub use shrunk::ShrunkHashes;

use super::args::{integer, is, parse_integer};
use super::model::{Hash, HashFormat, Item, field_name, top};
use super::number::{add_float, check_increment};
use super::{ANSWER_BYTES_MAX, Contender, Context, Outcome};
use crate::Failure;
use crate::keyspace::Fields;
use crate::layout::placed;
use crate::resp::Reply;
use bytes::Bytes;
use expiry::field_expiry;
use rand::seq::{IndexedRandom, SliceRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use undb_sdk::{Batch, Expiry, Key, Mutation, Partitioning, Record};
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX, LARGE_BATCH_LEN_MAX};

const PAGE: usize = 1000;
/// A larger hash is entered in the collector's registry, so that its fields need no expiry.
pub const SMALL_LEN_MAX: u64 = 64;
/// The most fields that one commit changes. It leaves room for the other records that the commit checks.
pub const PART_LEN_MAX: usize = LARGE_BATCH_LEN_MAX - BATCH_LEN_MAX;
/// The most bytes of keys, names and values in those fields.
pub const PART_BYTES_MAX: usize = BATCH_BYTES_MAX - (1 << 20);
/// Of HRANDFIELD, which may be asked for one field again and again.
const RANDOM_MAX: u64 = 1_000_000;

/// What a hash command decided: fields to write (None: to remove), and its answer.
struct Change {
    fields: Vec<(Bytes, Option<Bytes>)>,
    answer: Reply,
}

/// Reads the named fields in a transaction, and writes what `decide` chooses. Without `values`, the choice may depend only
/// on which fields exist.
async fn change(
    cx: &Context,
    key: &Bytes,
    names: &[Bytes],
    values: bool,
    decide: impl Fn(&[Option<Record>]) -> Result<Change, Failure> + Send + Sync + 'static,
) -> Outcome {
    let asked = Arc::new((key.clone(), names.to_vec(), decide));
    let work = move |cx: Context| {
        let asked = asked.clone();
        async move {
            let (key, names, decide) = &*asked;
            let item = cx.item(key).await?;
            let changed = apply(&cx, key, &item, names, values, decide);
            if values { changed.await } else { cx.transaction()?.probe(changed).await }
        }
    };
    cx.job(key, work).with_fields(names, values).run_on_key().await
}

async fn apply(
    cx: &Context,
    key: &Bytes,
    item: &Item,
    names: &[Bytes],
    values: bool,
    decide: &(impl Fn(&[Option<Record>]) -> Result<Change, Failure> + Sync),
) -> Outcome {
    let mut records = Vec::with_capacity(names.len());
    if let Some(hash) = item.hash()? {
        for part in names.chunks(PAGE) {
            records
                .extend(cx.keys.get(part.iter().map(|name| hash.field(key, name)).collect(), values).await?);
        }
    }
    records.resize(names.len(), None);
    let change = decide(&records)?;
    if change.fields.is_empty() {
        return Ok(change.answer);
    }
    let existed: BTreeSet<&Bytes> =
        names.iter().zip(&records).filter_map(|(name, record)| record.as_ref().map(|_| name)).collect();
    let last: BTreeMap<Bytes, Option<Bytes>> = change.fields.into_iter().collect();
    let old_len = item.hash()?.map_or(0, |hash| hash.len);
    let len = last.iter().fold(old_len, |len, (name, value)| {
        (len + u64::from(value.is_some())).saturating_sub(existed.contains(name).into())
    });
    let (hash, expiry) = match item {
        Item::Hash(hash, record) => {
            let hash = expiry::convert_if_grown(cx, key, *hash, record, len).await?;
            (hash, field_expiry(cx, key, hash, record).await?)
        }
        _ => {
            let hash = new_hash(cx, key, len).await?;
            // The hash gets the table's default expiry, which the store knows.
            (hash, hash.field_expiry(Expiry::Never))
        }
    };
    let mut batch = Batch::new();
    for (name, value) in last {
        batch.push(match value {
            Some(value) => hash.put_field(key, &name, value, expiry),
            None => Mutation::delete(hash.field(key, &name)),
        });
    }
    // The meta record changes only if the number of fields does or the hash is being copied, and goes with the last field.
    if len == 0 {
        batch.push(Mutation::delete(top(key)));
    } else if len != old_len || hash.format == HashFormat::Copying {
        batch.push(Hash { len, ..hash }.put(key, Expiry::Keep));
    }
    cx.keys.write(batch).await?;
    Ok(change.answer)
}

/// Returns an empty hash in the right format for `len` fields. The key must not exist in the context's transaction.
pub async fn new_hash(cx: &Context, key: &Bytes, len: u64) -> Result<Hash, Failure> {
    cx.drop_unused_fields(key).await?;
    let (hash, staged) = (Hash::fresh(), cx.transaction()?);
    staged.assume_empty(key, hash.prefix());
    if len <= SMALL_LEN_MAX || !cx.allows_large_hashes().await {
        return Ok(hash);
    }
    staged.register(key, hash.generation);
    Ok(Hash { format: HashFormat::Registered, ..hash })
}

fn pairs(args: &[Bytes], name: &str) -> Result<Vec<(Bytes, Option<Bytes>)>, Failure> {
    if !args.len().is_multiple_of(2) {
        return Err(Failure::new(format!("ERR wrong number of arguments for '{name}' command")));
    }
    Ok(args[2..].as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), Some(pair[1].clone()))).collect())
}

/// Sets fields, removes those without a value, and returns how many have come or gone. If one commit cannot hold them, it
/// replaces the hash by a changed copy.
async fn change_fields(cx: &Context, key: &Bytes, fields: &[(Bytes, Option<Bytes>)]) -> Result<i64, Failure> {
    let size = |(name, value): &(Bytes, Option<Bytes>)| name.len() + value.as_ref().map_or(0, Bytes::len);
    if !cx.is_staged() && part_len(key, fields, size) < fields.len() {
        return Box::pin(streamed::change_fields(cx, key, fields)).await;
    }
    let fields = fields.to_vec();
    let names: Vec<Bytes> = fields.iter().map(|(name, _)| name.clone()).collect();
    let changed = change(cx, key, &names, false, move |records| {
        let met = || fields.iter().zip(records);
        let differing = met().filter(|((_, value), record)| value.is_some() != record.is_some());
        // One that is named twice comes or goes once.
        let changed = differing.map(|((name, _), _)| name).collect::<BTreeSet<_>>().len() as i64;
        let wanted = met().filter(|((_, value), record)| value.is_some() || record.is_some());
        Ok(Change { fields: wanted.map(|(field, _)| field.clone()).collect(), answer: Reply::Int(changed) })
    });
    let Reply::Int(changed) = changed.await? else { return Err(Failure::INTERRUPTED) };
    Ok(changed)
}

/// Returns how many of the fields one commit takes. `size` returns the bytes of a field's name and value.
pub fn part_len<T>(key: &Bytes, fields: &[T], size: fn(&T) -> usize) -> usize {
    if fields.len() <= 1 {
        return fields.len();
    }
    let empty_field = placed(Hash::empty(0).field(key, b""));
    let key_bytes = undb_types::encode_key(Partitioning::Hash, &empty_field.hash, &empty_field.sort).len();
    let mut bytes = 0;
    let fits = |field: &&T| {
        bytes += key_bytes + size(field);
        bytes <= PART_BYTES_MAX
    };
    fields.iter().take(PART_LEN_MAX).take_while(fits).count().max(1)
}

/// HSET key field value [field value ...]
pub async fn hset(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::Int(change_fields(&cx, &args[1], &pairs(&args, "hset")?).await?))
}

/// HMSET key field value [field value ...]
pub async fn hmset(cx: Context, args: Vec<Bytes>) -> Outcome {
    change_fields(&cx, &args[1], &pairs(&args, "hmset")?).await?;
    Ok(Reply::OK)
}

/// HSETNX key field value
pub async fn hsetnx(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (name, value) = (args[2].clone(), args[3].clone());
    change(&cx, &args[1], &args[2..3], false, move |records| {
        let absent = records.iter().all(Option::is_none);
        let fields = if absent { vec![(name.clone(), Some(value.clone()))] } else { Vec::new() };
        Ok(Change { fields, answer: Reply::flag(absent) })
    })
    .await
}

/// HDEL key field [field ...]
pub async fn hdel(cx: Context, args: Vec<Bytes>) -> Outcome {
    let fields: Vec<_> = args[2..].iter().map(|name| (name.clone(), None)).collect();
    Ok(Reply::Int(change_fields(&cx, &args[1], &fields).await?))
}

/// HINCRBY key field amount
pub async fn hincrby(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (name, by) = (args[2].clone(), integer(&args[3])?);
    change(&cx, &args[1], &args[2..3], true, move |records| {
        let old = match records.iter().flatten().next() {
            None => 0,
            Some(r) => parse_integer(&r.value).ok_or(Failure::new("ERR hash value is not an integer"))?,
        };
        let sum = old.checked_add(by).ok_or(Failure::OVERFLOW)?;
        let fields = vec![(name.clone(), Some(Bytes::from(sum.to_string())))];
        Ok(Change { fields, answer: Reply::Int(sum) })
    })
    .await
}

/// HINCRBYFLOAT key field amount
pub async fn hincrbyfloat(cx: Context, args: Vec<Bytes>) -> Outcome {
    check_increment(&args[3])?;
    let (name, by) = (args[2].clone(), args[3].clone());
    change(&cx, &args[1], &args[2..3], true, move |records| {
        let old = records.iter().flatten().next().map(|r| r.value.clone());
        let text = add_float(old, &by, Failure::new("ERR hash value is not a float"))?;
        let fields = vec![(name.clone(), Some(text.clone()))];
        Ok(Change { fields, answer: Reply::Bulk(text) })
    })
    .await
}

/// Named fields, as they were at one moment.
async fn read(
    cx: &Context,
    key: &Bytes,
    names: &[Bytes],
    values: bool,
) -> Result<Vec<Option<Record>>, Failure> {
    let mut contender = Contender::reader();
    loop {
        let attempt = try_read(&contender.context(cx), key, names, values).await;
        if let Some(found) = contender.unless_expired(attempt)? {
            return Ok(found);
        }
        contender.lost(cx, std::slice::from_ref(key)).await?;
    }
}

/// Returns `None` if another hash has taken the key meanwhile.
async fn try_read(
    cx: &Context,
    key: &Bytes,
    names: &[Bytes],
    values: bool,
) -> Result<Option<Vec<Option<Record>>>, Failure> {
    let item = cx.item(key).await?;
    let Some(hash) = item.hash()? else { return Ok(Some(vec![None; names.len()])) };
    // IMPORTANT: the hash's own record is read behind the fields. If it is still the same hash, they were its
    // fields; otherwise they may be missing only because another hash has taken its place.
    let fields = names.iter().map(|name| hash.field(key, name));
    let keys: Vec<Key> = fields.chain([top(key)]).collect();
    let mut found = match names {
        [_] => cx.records(&keys, Key::clone, values).await?,
        _ => cx.view(&keys).await?,
    };
    let last = found.pop().flatten();
    let is_unchanged = last.as_ref().map(|record| record.version) == item.version();
    let is_same_hash = is_unchanged || Item::from_record(last).is_ok_and(|item| item.is_generation(hash));
    Ok(is_same_hash.then_some(found))
}

/// HGET key field
pub async fn hget(cx: Context, args: Vec<Bytes>) -> Outcome {
    let found = read(&cx, &args[1], &args[2..3], true).await?.pop().flatten();
    Ok(Reply::maybe(found.map(|r| r.value)))
}

/// HMGET key field [field ...]
pub async fn hmget(cx: Context, args: Vec<Bytes>) -> Outcome {
    let found = read(&cx, &args[1], &args[2..], true).await?;
    Ok(Reply::Array(found.into_iter().map(|r| Reply::maybe(r.map(|r| r.value))).collect()))
}

/// HEXISTS key field
pub async fn hexists(cx: Context, args: Vec<Bytes>) -> Outcome {
    let found = read(&cx, &args[1], &args[2..3], false).await?.pop().flatten();
    Ok(Reply::flag(found.is_some()))
}

/// HSTRLEN key field
pub async fn hstrlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    let found = read(&cx, &args[1], &args[2..3], false).await?.pop().flatten();
    Ok(Reply::Int(found.map_or(0, |r| i64::from(r.value_len))))
}

/// HLEN key
pub async fn hlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::Int(cx.item(&args[1]).await?.hash()?.map_or(0, |hash| hash.len as i64)))
}

/// All fields, in the order of their names and as they were at one moment.
async fn all(cx: &Context, key: &Bytes, values: bool) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let mut contender = Contender::reader();
    loop {
        let attempt = try_all(&contender.context(cx), key, values).await;
        if let Some(fields) = contender.unless_expired(attempt)? {
            return Ok(fields);
        }
        contender.lost(cx, std::slice::from_ref(key)).await?;
    }
}

/// Returns `None` if the hash has changed meanwhile.
async fn try_all(cx: &Context, key: &Bytes, values: bool) -> Result<Option<Vec<(Bytes, Bytes)>>, Failure> {
    let item = cx.item(key).await?;
    let Some(hash) = item.hash()? else { return Ok(Some(Vec::new())) };
    if let Some(fields) = shrunk::read(cx, key, &item, values).await? {
        return Ok(Some(fields));
    }
    let seen = look(cx, key, hash, values).await?;
    shrunk::remember(cx, hash, &seen.fields);
    if cx.is_at_snapshot() || (seen.pages == 1 && seen.fields.len() as u64 == hash.len) {
        return Ok(Some(seen.fields));
    }
    // Pages are read at different moments; and where fields are missing, the hash may be another by now. If
    // nothing has changed up to a second look, all was there when the first one ended.
    let again = look(cx, key, hash, false).await?;
    let is_same = (again.fields.len(), again.versions) == (seen.fields.len(), seen.versions);
    let is_one_moment = is_same && cx.item(key).await?.is_generation(hash);
    Ok(is_one_moment.then_some(seen.fields))
}

/// The fields of a hash, page by page.
struct Seen {
    fields: Vec<(Bytes, Bytes)>,
    pages: usize,
    /// The sum of their versions: greater after every change of a field.
    versions: u64,
}

async fn look(cx: &Context, key: &Bytes, hash: Hash, values: bool) -> Result<Seen, Failure> {
    let mut seen = Seen { fields: Vec::new(), pages: 0, versions: 0 };
    let (mut from, mut bytes) = (None, 0);
    loop {
        seen.pages += 1;
        let asked = Fields { hash: key.clone(), prefix: hash.prefix(), from, values };
        let (page, next) = cx.keys.fields(asked, PAGE).await?;
        for found in page {
            bytes += found.key.sort.len() + found.record.value.len();
            seen.versions = seen.versions.wrapping_add(found.record.version);
            seen.fields.push((field_name(&found.key.sort), found.record.value));
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("a command on a whole hash"));
        }
        if values {
            cx.unwritten.grow_to(bytes)?;
        }
        if next.is_none() {
            return Ok(seen);
        }
        from = next;
    }
}

/// Returns the names of the fields as a scan meets them, so not necessarily as they were at one moment.
pub async fn names_of(cx: &Context, key: &Bytes, hash: Hash) -> Result<Vec<Bytes>, Failure> {
    Ok(look(cx, key, hash, false).await?.fields.into_iter().map(|(name, _)| name).collect())
}

/// HGETALL key
pub async fn hgetall(cx: Context, args: Vec<Bytes>) -> Outcome {
    let fields = all(&cx, &args[1], true).await?;
    Ok(Reply::Map(fields.into_iter().map(|(n, v)| (Reply::Bulk(n), Reply::Bulk(v))).collect()))
}

/// HKEYS key
pub async fn hkeys(cx: Context, args: Vec<Bytes>) -> Outcome {
    let fields = all(&cx, &args[1], false).await?;
    Ok(Reply::Array(fields.into_iter().map(|(n, _)| Reply::Bulk(n)).collect()))
}

/// HVALS key
pub async fn hvals(cx: Context, args: Vec<Bytes>) -> Outcome {
    let fields = all(&cx, &args[1], true).await?;
    Ok(Reply::Array(fields.into_iter().map(|(_, v)| Reply::Bulk(v)).collect()))
}

/// HRANDFIELD key [count [WITHVALUES]]: reads all names, so it takes as long as there are many.
pub async fn hrandfield(cx: Context, args: Vec<Bytes>) -> Outcome {
    let with_values = match &args[2..] {
        [] | [_] => false,
        [_, word] if is(word, "WITHVALUES") => true,
        _ => return Err(Failure::SYNTAX),
    };
    let count = args.get(2).map(|word| integer(word)).transpose()?;
    if count.is_some_and(|count| count.unsigned_abs() > RANDOM_MAX) {
        return Err(Failure::new("ERR value is out of range"));
    }
    let mut fields = all(&cx, &args[1], with_values).await?;
    let Some(count) = count else {
        let found = fields.choose(&mut rand::rng()).map(|(name, _)| name.clone());
        return Ok(Reply::maybe(found));
    };
    let chosen: Vec<(Bytes, Bytes)> = if count < 0 && !fields.is_empty() {
        // Negative: each is drawn anew, so one may come again.
        let (mut drawn, mut bytes) = (Vec::new(), 0);
        for (name, value) in (0..count.unsigned_abs()).filter_map(|_| fields.choose(&mut rand::rng())) {
            bytes += name.len() + value.len() + size_of::<Reply>();
            if bytes > ANSWER_BYTES_MAX {
                return Err(Failure::too_much("HRANDFIELD"));
            }
            drawn.push((name.clone(), value.clone()));
        }
        drawn
    } else {
        fields.shuffle(&mut rand::rng());
        fields.truncate(usize::try_from(count).unwrap_or_default());
        fields
    };
    Ok(if with_values {
        Reply::Pairs(
            chosen.into_iter().map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect(),
        )
    } else {
        Reply::Array(chosen.into_iter().map(|(name, _)| Reply::Bulk(name)).collect())
    })
}
