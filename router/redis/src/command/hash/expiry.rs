//! The expiry of a hash, and the conversion of a large hash to the format in which its fields need none.
//!
//! **Invariant.** No field expires before its hash. Every write of a field is conditional on the meta record's version, so no
//! field gets an expiry once that record has left `HashFormat::ExpiringFields`. A conversion of many fields has three steps:
//!
//! 1. Register the generation, and mark the hash as `Converting`.
//! 2. Remove the expiry of all fields. This needs no condition, so it never conflicts with writers.
//! 3. Mark the hash as `Registered`. Only now can its expiry change.
//!
//! After a crash at any step, the hash has all its fields and its old expiry, and the next EXPIRE continues.

mod level_3;

pub use level_3::expire_in_steps;

use super::{SMALL_LEN_MAX, names_of, part_len};
use crate::Failure;
use crate::command::model::{Hash, HashFormat, Item, same_expiry, top};
use crate::command::{Context, FIELDS_MAX, unless_hash};
use crate::keyspace::{Fields, Found};
use crate::resp::Reply;
use bytes::Bytes;
use undb_sdk::{Batch, Expiry, Mutation, Record};

/// Returns the expiry for a field that is written now. The write must be conditional on the version of `top`.
pub async fn field_expiry(cx: &Context, key: &Bytes, hash: Hash, top: &Record) -> Result<Expiry, Failure> {
    if hash.format != HashFormat::ExpiringFields {
        return Ok(Expiry::Forever);
    }
    // Only the store can tell when a relative or default expiry of this transaction ends.
    if let Some(expiry) = undecided_expiry(cx, key) {
        return Ok(expiry);
    }
    Ok(if level_3::is_changing(cx, key, hash, top).await? { Expiry::Forever } else { same_expiry(top) })
}

fn undecided_expiry(cx: &Context, key: &Bytes) -> Option<Expiry> {
    cx.staged.as_ref()?.undecided_expiry(key)
}

fn may_expire(cx: &Context, key: &Bytes, top: &Record) -> bool {
    top.expire_at_ms != 0 || undecided_expiry(cx, key).is_some()
}

/// Returns true if a proxy of level 3, whose EXPIRE does not read the format, has given the fields of a registered hash an
/// expiry. They would vanish too early once the hash gets a later one. Only the first fields are checked.
async fn has_expiring_fields(cx: &Context, key: &Bytes, hash: Hash, top: &Record) -> Result<bool, Failure> {
    if top.expire_at_ms == 0 {
        return Ok(false);
    }
    // The read is outside the transaction, so that it does not conflict with the writers of these fields.
    let keys = cx.whole.at_primary().unwrap_or_else(|| cx.whole.clone());
    let asked = Fields { hash: key.clone(), prefix: hash.prefix(), from: None, values: false };
    let (first, _) = keys.fields(asked, SMALL_LEN_MAX as usize).await?;
    Ok(first.iter().any(|field| field.record.expire_at_ms != 0))
}

/// Stages a new expiry of a hash. Returns false, and stages nothing, if the command `is_alone` and would change many fields.
pub async fn expire_hash(cx: &Context, key: &Bytes, expiry: Expiry, is_alone: bool) -> Result<bool, Failure> {
    let Item::Hash(hash, record) = cx.item(key).await? else { return Err(Failure::CONTENDED) };
    let is_long = is_alone && hash.len > FIELDS_MAX as u64;
    let converts = match hash.format {
        HashFormat::ExpiringFields => hash.len > SMALL_LEN_MAX && cx.allows_large_hashes().await,
        HashFormat::Converting => true,
        HashFormat::Registered | HashFormat::Copying => has_expiring_fields(cx, key, hash, &record).await?,
    };
    if converts {
        if is_long && may_expire(cx, key, &record) {
            return Ok(false);
        }
        convert(cx, key, hash, &record).await?;
    } else if hash.format == HashFormat::ExpiringFields {
        if is_long {
            return Ok(false);
        }
        expire_fields(cx, key, hash, expiry).await?;
    }
    cx.keys.write(Batch::new().and(Mutation::set_expiry(top(key), expiry))).await?;
    // An expiry in the past has deleted the hash.
    cx.drop_generation(key, hash).await;
    Ok(true)
}

async fn expire_fields(cx: &Context, key: &Bytes, hash: Hash, expiry: Expiry) -> Result<(), Failure> {
    let change = async {
        let names = names_of(cx, key, hash).await?;
        let batch = names.iter().map(|name| Mutation::set_expiry(hash.field(key, name), expiry)).collect();
        cx.keys.write(batch).await.map(drop)
    };
    cx.transaction()?.probe(change).await
}

/// Converts a hash that is about to grow to `len` fields, if that changes few of them.
pub(super) async fn convert_if_grown(
    cx: &Context,
    key: &Bytes,
    hash: Hash,
    top: &Record,
    len: u64,
) -> Result<Hash, Failure> {
    let converts = hash.format == HashFormat::ExpiringFields
        && len > hash.len.max(SMALL_LEN_MAX)
        && (hash.len <= SMALL_LEN_MAX || !may_expire(cx, key, top))
        && cx.allows_large_hashes().await;
    if converts { Box::pin(convert(cx, key, hash, top)).await } else { Ok(hash) }
}

/// Converts a hash within the context's transaction.
async fn convert(cx: &Context, key: &Bytes, hash: Hash, top: &Record) -> Result<Hash, Failure> {
    if may_expire(cx, key, top) {
        expire_fields(cx, key, hash, Expiry::Forever).await?;
    }
    stage_format(cx, key, hash, HashFormat::Registered).await
}

async fn stage_format(cx: &Context, key: &Bytes, hash: Hash, format: HashFormat) -> Result<Hash, Failure> {
    if hash.format == HashFormat::ExpiringFields {
        cx.transaction()?.register(key, hash.generation);
    }
    let hash = Hash { format, ..hash };
    cx.keys.write(Batch::new().and(hash.put(key, Expiry::Keep))).await?;
    Ok(hash)
}

/// Converts the hash under a key in several commits, unless another client replaces it meanwhile.
pub async fn convert_in_steps(cx: &Context, key: &Bytes) -> Result<(), Failure> {
    let Item::Hash(hash, record) = cx.item(key).await? else { return Ok(()) };
    let converts_again = matches!(hash.format, HashFormat::Registered | HashFormat::Copying)
        && has_expiring_fields(cx, key, hash, &record).await?;
    let format = if converts_again { hash.format } else { HashFormat::ExpiringFields };
    if !advance(cx, key, hash, format, HashFormat::Converting).await? {
        return Ok(());
    }
    let (cx, mut from) = (&cx.clone().at_primary_if(true), None);
    loop {
        let asked = Fields { hash: key.clone(), prefix: hash.prefix(), from, values: false };
        let (mut page, next) = cx.keys.fields(asked, FIELDS_MAX).await?;
        page.retain(|field| field.record.expire_at_ms != 0);
        while !page.is_empty() {
            let len = part_len(key, &page, |field: &Found| field.key.sort.len());
            let persist = |field: Found| Mutation::set_expiry(field.key, Expiry::Forever);
            // The stores refuse this write of fields unless it has a guard of its own.
            let batch: Batch = page.drain(..len).map(persist).map(unless_hash).collect();
            cx.keys.write(batch).await?;
        }
        if next.is_none() {
            return advance(cx, key, hash, HashFormat::Converting, HashFormat::Registered).await.map(drop);
        }
        from = next;
    }
}

/// Makes every write of a field change the meta record's version, unless another client replaces the hash meanwhile.
pub async fn mark_as_copying(cx: &Context, key: &Bytes, hash: Hash) -> Result<(), Failure> {
    convert_in_steps(cx, key).await?;
    advance(cx, key, hash, HashFormat::Registered, HashFormat::Copying).await.map(drop)
}

/// Commits the format `to` if the hash has the format `from`. Returns true if the hash then has the format `to`.
async fn advance(
    cx: &Context,
    key: &Bytes,
    hash: Hash,
    from: HashFormat,
    to: HashFormat,
) -> Result<bool, Failure> {
    let name = key.clone();
    let work = move |cx: Context| {
        let key = name.clone();
        async move {
            let Some(mut now) = cx.hash_at(&key).await?.filter(|now| now.generation == hash.generation)
            else {
                return Ok(Reply::flag(false));
            };
            if now.format == from {
                now = stage_format(&cx, &key, now, to).await?;
            }
            Ok(Reply::flag(now.format == to))
        }
    };
    Ok(cx.job(key, work).run_on_key().await? == Reply::flag(true))
}
