//! Changes the expiry of a large hash whose fields all carry it, for a user of the CLI who may not write the registry, and so
//! cannot convert the hash.
//!
//! IMPORTANT: the fields have no expiry until the hash has its new one, and neither have the fields that are written meanwhile.
//! If the change ends half-way, fields may outlive the hash, but none is missing.

use crate::Failure;
use crate::command::model::{Hash, HashFormat, Item, KIND_FIELD, any_field, same_expiry, top};
use crate::command::{Contender, Context, FIELDS_MAX};
use crate::keyspace::{Fields, Found};
use bytes::Bytes;
use undb_sdk::{Batch, Expect, Expiry, Mutation, Record};

/// From this size on, writers check whether the expiry is being changed. It is well below `FIELDS_MAX`, because a hash can
/// shrink during the change.
const LARGE_HASH_FIELDS: u64 = 256;

/// Returns true if the expiry of a hash is being changed, which its first field announces by having no expiry.
pub(super) async fn is_changing(
    cx: &Context,
    key: &Bytes,
    hash: Hash,
    top: &Record,
) -> Result<bool, Failure> {
    Ok(top.expire_at_ms != 0
        && hash.len >= LARGE_HASH_FIELDS
        && first_field(cx, key, hash).await?.is_some_and(|first| first.record.expire_at_ms == 0))
}

async fn first_field(cx: &Context, key: &Bytes, hash: Hash) -> Result<Option<Found>, Failure> {
    let asked = Fields { hash: key.clone(), prefix: hash.prefix(), from: None, values: false };
    Ok(cx.keys.fields(asked, 1).await?.0.into_iter().next())
}

/// Changes the expiry in several commits. Returns false if another client has changed the key first.
pub async fn expire_in_steps(
    cx: &Context,
    key: &Bytes,
    expiry: Expiry,
    wanted: impl Fn(&Record, u64) -> bool,
) -> Result<bool, Failure> {
    let Item::Hash(_, head) = cx.item(key).await? else { return Ok(false) };
    if !wanted(&head, cx.now_ms())
        || (head.expire_at_ms != 0 && !spread(cx, key, &head, Expiry::Forever).await?)
    {
        return Ok(false);
    }
    let change_top = |unchanged, first: Found| {
        let is_prepared = head.expire_at_ms == 0 || first.record.expire_at_ms == 0;
        is_prepared.then(|| Batch::new().and(Mutation::set_expiry(top(key), expiry).when(unchanged)))
    };
    if !write_step(cx, key, &head, change_top).await? {
        return Ok(false);
    }
    match cx.heads(std::slice::from_ref(key)).await?.pop().flatten() {
        // A client that changes the expiry again takes over this work.
        Some(now) => drop(spread(cx, key, &now, same_expiry(&now)).await?),
        None => cx.drop_unused_fields(key).await?,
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
    let mut contender = Contender::writer();
    loop {
        let Item::Hash(hash, now) = cx.item(key).await? else { return Ok(false) };
        let is_same = now.expire_at_ms == head.expire_at_ms && hash.format == HashFormat::ExpiringFields;
        let first = first_field(cx, key, hash).await?.filter(|_| is_same);
        let Some(batch) = first.and_then(|first| build(Expect::Version(now.version), first)) else {
            return Ok(false);
        };
        if contender.context(cx).keys.write(batch).await?.is_applied() {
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
