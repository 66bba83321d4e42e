//! RENAME and COPY. They run in a transaction, so both keys change at one moment.

use super::args::{integer, is};
use super::hash::expiry::mark_as_copying;
use super::hash::new_hash;
use super::model::{Hash, Item, field_name, same_expiry, top};
use super::{Context, FIELDS_MAX, Outcome};
use crate::Failure;
use crate::keyspace::Fields;
use crate::resp::Reply;
use crate::staged::Copied;
use bytes::Bytes;
use undb_sdk::{Batch, Mutation, PutOptions};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Stays,
    Goes,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Replaced,
    Kept,
}

/// RENAME key newkey
pub async fn rename(cx: Context, args: Vec<Bytes>) -> Outcome {
    copied(cx, &args[1], &args[2], Source::Goes, Target::Replaced).await?;
    Ok(Reply::OK)
}

/// RENAMENX key newkey
pub async fn renamenx(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::flag(copied(cx, &args[1], &args[2], Source::Goes, Target::Kept).await?))
}

/// COPY key newkey [REPLACE]
pub async fn copy(cx: Context, args: Vec<Bytes>) -> Outcome {
    let target = match &args[3..] {
        [] => Target::Kept,
        [word] if is(word, "REPLACE") => Target::Replaced,
        [word, number, ..] if is(word, "DB") => {
            integer(number)?;
            return Err(Failure::new("ERR COPY works within one table only"));
        }
        _ => return Err(Failure::SYNTAX),
    };
    if args[1] == args[2] {
        return Err(Failure::new("ERR source and destination objects are the same"));
    }
    match copied(cx, &args[1], &args[2], Source::Stays, target).await {
        Err(failure) if failure == Failure::NO_SUCH_KEY => Ok(Reply::flag(false)),
        done => Ok(Reply::flag(done?)),
    }
}

/// False: there is something at `to`, and it stays.
async fn copied(
    cx: Context,
    from: &Bytes,
    to: &Bytes,
    source: Source,
    target: Target,
) -> Result<bool, Failure> {
    let item = cx.item(from).await?;
    if matches!(item, Item::Absent) {
        return Err(Failure::NO_SUCH_KEY);
    }
    if target == Target::Kept && cx.heads(std::slice::from_ref(to)).await?.pop().flatten().is_some() {
        return Ok(false);
    }
    if from != to {
        put(&cx, from, to, &item).await?;
        if source == Source::Goes {
            cx.remove(from).await?;
        }
    }
    Ok(true)
}

async fn put(cx: &Context, from: &Bytes, to: &Bytes, item: &Item) -> Result<(), Failure> {
    let fields = match item {
        Item::Hash(hash, _) => fields_for_commit(cx, from, *hash).await?,
        _ => None,
    };
    cx.remove(to).await?;
    let mut batch = Batch::new();
    match item {
        Item::Absent => {}
        Item::Text(record) => {
            let options = PutOptions::new().kind(record.kind).expiry(same_expiry(record));
            batch.push(Mutation::put_with(top(to), record.value.clone(), options));
        }
        Item::Hash(hash, record) if fields.is_none() => {
            batch.push(Box::pin(copy_ahead(cx, from, *hash, to)).await?.put(to, same_expiry(record)));
        }
        Item::Hash(hash, record) => {
            let (made, expiry) = (new_hash(cx, to, hash.len).await?, same_expiry(record));
            batch.push(Hash { len: hash.len, ..made }.put(to, expiry));
            for (name, value) in fields.unwrap_or_default() {
                batch.push(made.put_field(to, &name, value, made.field_expiry(expiry)));
            }
        }
        Item::Collection(record) => {
            crate::collection::copy(cx, record.kind, from, to).await?;
            batch.push(Mutation::set_expiry(top(to), same_expiry(record)));
        }
    }
    cx.keys.write(batch).await.map(drop)
}

/// Returns the fields of a hash if the commit itself should write them.
async fn fields_for_commit(
    cx: &Context,
    key: &Bytes,
    hash: Hash,
) -> Result<Option<Vec<(Bytes, Bytes)>>, Failure> {
    if hash.len > FIELDS_MAX as u64 {
        return Ok(None);
    }
    // A page also ends at a number of bytes.
    let asked = Fields { hash: key.clone(), prefix: hash.prefix(), from: None, values: true };
    let (page, next) = cx.keys.fields(asked, FIELDS_MAX + 1).await?;
    let fields = page.into_iter().map(|field| (field_name(&field.key.sort), field.record.value));
    Ok(next.is_none().then(|| fields.collect()))
}

/// Writes the fields of a large hash before the commit, and returns the hash that has them.
async fn copy_ahead(cx: &Context, from: &Bytes, hash: Hash, to: &Bytes) -> Result<Hash, Failure> {
    let staged = cx.transaction()?;
    if let Copied::To(copy) =
        staged.copy_fields(from, hash, to).await.map_err(|failure| staged.fail(failure))?
    {
        return Ok(copy);
    }
    // These commits need lanes of their own, because this transaction may occupy the lane of the key.
    let keys = staged.outside();
    let outside =
        Context { whole: keys.clone(), keys, staged: None, collections: Default::default(), ..cx.clone() };
    mark_as_copying(&outside, from, hash).await.map_err(|failure| staged.fail(failure))?;
    Err(staged.repeat())
}
