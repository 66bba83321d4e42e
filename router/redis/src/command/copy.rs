//! RENAME and COPY. They run in a transaction, so both keys change at one moment.

use super::args::{integer, is};
use super::model::{Item, same_expiry, top};
use super::{Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;
use undb_sdk::{Mutation, PutOptions};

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
    match item {
        Item::Absent => Ok(()),
        Item::Text(record) => {
            let options = PutOptions::new().kind(record.kind).expiry(same_expiry(record));
            cx.overwrite(vec![Mutation::put_with(top(to), record.value.clone(), options)]).await.map(drop)
        }
        Item::Collection(record) => Box::pin(crate::collection::copy(cx, record, from, to)).await,
    }
}
