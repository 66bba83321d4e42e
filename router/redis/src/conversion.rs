//! Converts the hashes of earlier releases to trees, and frees the fields that replaced hashes have left behind
//! (docs/internals/conversions.md).
//!
//! Each hash is converted by one transaction, which waits for locks and loses against writers like any command. A large hash is
//! first marked, so that the version of its header covers all its fields. After a crash it is either converted or unchanged but
//! for that mark, and the collector removes the unused pages.

use crate::Failure;
use crate::collection::{
    FIRST_GENERATION_WRITTEN_AHEAD, Hash, Header, HeaderState, KIND_HASH, any_field, is_old_hash,
};
use crate::command::{Context, Outcome, generation_in, top};
use crate::keyspace::Fields;
use crate::resp::Reply;
use crate::staged::is_refusal;
use bytes::Bytes;
use undb_sdk::{Batch, Expiry};
use undb_types::redis_kind::FIELD;

/// The commit of a hash's conversion checks each field if there are at most this many.
const CHECKED_LEN_MAX: u64 = 500;

async fn header_of(cx: &Context, key: &Bytes) -> Result<Option<Header>, Failure> {
    // The key may hold a large string by now, whose value is not read.
    if cx.heads(std::slice::from_ref(key)).await?.pop().flatten().is_none_or(|head| head.kind != KIND_HASH) {
        return Ok(None);
    }
    let record = cx.keys.get(vec![top(key)], true).await?.pop().flatten();
    Ok(record.filter(is_old_hash).and_then(|record| Header::decode(&record.value)))
}

async fn mark(cx: Context, key: Bytes) -> Outcome {
    if let Some(header) = header_of(&cx, &key).await?.filter(|header| header.state != HeaderState::Copying) {
        if header.state == HeaderState::ExpiringFields {
            cx.transaction()?.register(&key, header.generation);
        }
        cx.keys
            .write(Batch::new().and(Header { state: HeaderState::Copying, ..header }.put(&key, Expiry::Keep)))
            .await?;
    }
    Ok(Reply::OK)
}

async fn replace_by_tree(cx: Context, key: Bytes) -> Outcome {
    let staged = cx.transaction()?;
    let record = cx.keys.get(vec![top(&key)], true).await?.pop().flatten();
    let (true, Some(mut hash)) =
        (record.as_ref().is_some_and(is_old_hash), Hash::open(&cx, &key).await.unwrap_or(None))
    else {
        return Ok(Reply::flag(false));
    };
    // The tree takes less space than the fields that it replaces.
    staged.allow_overdraft();
    hash.copy_to(&key).await?.save().await.map(|()| Reply::flag(true))
}

async fn run<F>(cx: &Context, key: &Bytes, work: fn(Context, Bytes) -> F) -> Outcome
where
    F: Future<Output = Outcome> + Send + 'static,
{
    let name = key.clone();
    cx.job(key, move |cx| work(cx, name.clone())).run_alone().await
}

/// Converts the hash under a key if it has the old form, and returns true if it had. `header` is its header as a scan has seen it.
/// The table's format level must be 6.
pub async fn convert_hash(cx: &Context, key: &Bytes, header: Header) -> Result<bool, Failure> {
    let mut converted = Err(Failure::new("ERR the hash is large"));
    if header.len <= CHECKED_LEN_MAX {
        converted = run(cx, key, replace_by_tree).await;
    }
    if converted.as_ref().is_err_and(is_refusal) {
        run(cx, key, mark).await?;
        converted = run(cx, key, replace_by_tree).await;
    }
    if converted? != Reply::flag(true) {
        return Ok(false);
    }
    // The store has removed the fields of an unregistered hash. The collector would remove the others later.
    if header.state != HeaderState::ExpiringFields || header.len > CHECKED_LEN_MAX {
        drop_generation(cx, key, header.generation).await?;
    }
    Ok(true)
}

/// IMPORTANT: the generation must have been seen before this reads the header. It is never used again, so if the header does not
/// name it then, it is dead for ever.
async fn drop_generation(cx: &Context, key: &Bytes, generation: u64) -> Result<(), Failure> {
    match header_of(cx, key).await? {
        Some(header) if header.generation == generation => Ok(()),
        _ => cx.keys.drop_fields(key.clone(), Header::prefix_of(generation)).await,
    }
}

/// Removes the fields under a key that belong to no header.
pub async fn free_orphaned_fields(cx: &Context, key: &Bytes) -> Result<(), Failure> {
    let mut from = None;
    loop {
        let (found, _) =
            cx.keys.fields(Fields { hash: key.clone(), prefix: any_field(), from, values: false }, 1).await?;
        // A record of another kind is an application's own.
        let generation = found
            .first()
            .filter(|found| found.record.kind == FIELD)
            .and_then(|found| generation_in(&found.key.sort));
        let Some(generation @ ..FIRST_GENERATION_WRITTEN_AHEAD) = generation else { return Ok(()) };
        drop_generation(cx, key, generation).await?;
        from = Some(Header::prefix_of(generation + 1));
    }
}
