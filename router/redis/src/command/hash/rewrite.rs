//! Writes more fields atomically than one commit holds.
//!
//! All fields of the hash are written under a new, registered generation, where nobody sees them. The commit then switches the
//! meta record to it, on the condition that no old field has changed. After a crash, the collector removes the unused generation.

use super::expiry::convert_in_steps;
use super::{PART_LEN_MAX, fields_of, part_len, streamed};
use crate::Failure;
use crate::command::model::{FIRST_GENERATION_WRITTEN_AHEAD, Hash, HashFormat, KIND_HASH, top};
use crate::command::{ANSWER_BYTES_MAX, Contender, Context, FIELDS_MAX};
use crate::keyspace::{Fields, Found};
use crate::resp::Reply;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_sdk::{Expiry, Mutation};

/// The most bytes of values in a hash that is copied in memory. `streamed` copies the larger ones.
const COPIED_BYTES_MAX: usize = ANSWER_BYTES_MAX / 2;

/// Sets fields and removes those without a value, and returns how many have come or gone. Returns `None`, and changes nothing,
/// inside a transaction or below cluster level 4.
pub(super) async fn change_fields(
    cx: &Context,
    key: &Bytes,
    changes: &[(Bytes, Option<Bytes>)],
) -> Result<Option<i64>, Failure> {
    if cx.is_staged() || !cx.allows_large_hashes().await {
        return Ok(None);
    }
    let mut contender = Contender::without_turn();
    while !can_be_copied(cx, key).await? {
        convert_in_steps(cx, key).await?;
        if let Some(changed) = streamed::change_fields(cx, key, changes).await? {
            return Ok(Some(changed));
        }
        contender.lost(cx, std::slice::from_ref(key)).await?;
    }
    let (name, changes) = (key.clone(), Arc::new(changes.to_vec()));
    let work = move |cx: Context| {
        let (key, changes) = (name.clone(), changes.clone());
        async move {
            let mut fields = BTreeMap::new();
            if let Some(hash) = cx.item(&key).await?.hash()? {
                fields.extend(fields_of(&cx, &key, hash, true).await?);
            }
            let (old_len, mut is_changed) = (fields.len(), false);
            for (name, value) in changes.iter().cloned() {
                is_changed |= fields.remove(&name).is_some() || value.is_some();
                fields.extend(value.map(|value| (name, value)));
            }
            let fields: Vec<(Bytes, Bytes)> = fields.into_iter().collect();
            if is_changed {
                replace(&cx, &key, &fields, Expiry::Keep).await?;
            }
            Ok(Reply::Int(fields.len().abs_diff(old_len) as i64))
        }
    };
    match cx.job(key, work).run_alone().await? {
        Reply::Int(changed) => Ok(Some(changed)),
        _ => Err(Failure::INTERRUPTED),
    }
}

/// Returns true if one transaction can read all fields of the key's hash, and check their versions in its commit.
async fn can_be_copied(cx: &Context, key: &Bytes) -> Result<bool, Failure> {
    let Some(hash) = cx.hash_at(key).await? else { return Ok(true) };
    if hash.len > PART_LEN_MAX as u64 {
        return Ok(false);
    }
    let (mut fields, mut from) = (Vec::new(), None);
    loop {
        let asked = Fields { hash: key.clone(), prefix: hash.prefix(), from, values: false };
        let (page, next) = cx.keys.fields(asked, FIELDS_MAX).await?;
        fields.extend(page);
        if part_len(cx, key, &fields, |field: &Found| field.key.sort.len()).await < fields.len() {
            return Ok(false);
        } else if next.is_none() {
            return Ok(
                fields.iter().map(|field| field.record.value_len as usize).sum::<usize>() <= COPIED_BYTES_MAX
            );
        }
        from = next;
    }
}

/// Replaces whatever the key holds by a hash of any size. The transaction cannot read the new fields, so its job must run alone.
pub async fn replace(
    cx: &Context,
    key: &Bytes,
    fields: &[(Bytes, Bytes)],
    expiry: Expiry,
) -> Result<(), Failure> {
    if fields.is_empty() {
        return cx.overwrite(vec![Mutation::delete(top(key))]).await.map(drop);
    }
    let generation = rand::random_range(FIRST_GENERATION_WRITTEN_AHEAD..=u64::MAX);
    let hash = Hash { generation, len: fields.len() as u64, format: HashFormat::Registered };
    let staged = cx.transaction()?;
    staged.register(key, generation, KIND_HASH);
    staged.add_unreferenced(
        fields
            .iter()
            .map(|(name, value)| (hash.put_field(key, name, value.clone(), Expiry::Forever), value.len())),
    );
    cx.overwrite(vec![hash.put(key, expiry)]).await.map(drop)
}
