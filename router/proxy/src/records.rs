//! Redis values for the gateway and for HTTP batches and commits, which address records as they are stored.

use crate::Failure;
use crate::collection::register;
use crate::command::{Context, Hash, KIND_HASH};
use crate::command::{is_paged_string, unless_hash, whole};
use crate::import::is_redis_top;
use crate::keyspace::Keyspace;
use crate::layout::{Tagged, named, placed};
use crate::server::Shared;
use bytes::Bytes;
use futures::future::join_all;
use std::collections::HashSet;
use std::sync::Arc;
use undb_proto::v1::mutation::Op;
use undb_sdk::{Batch, Error, Key, Mutation, Partitioning, Record, Table};
use undb_types::{VALUE_BYTES_MAX, redis_kind};

/// How many keys are searched for unused fields concurrently.
const AT_ONCE: usize = 32;

/// Returns the name of a stored top record, and a context in which that name leads to the record. It must run no jobs.
fn locate(shared: &Shared, table: &Table, top: &Key) -> (Context, Bytes) {
    let (name, table) = (named(top.clone()), Arc::new(table.reading_raw()) as Arc<dyn Keyspace>);
    let keys = if placed(name.clone()) == *top { Arc::new(Tagged(table)) } else { table };
    (Context::new(shared, keys), name.hash)
}

/// Returns true if a record, which must have its value, is the top record of a paged string.
pub fn needs_pages(key: &Key, record: &Record) -> bool {
    is_paged_string(record) && is_redis_top(key, record.kind, &record.value)
}

/// Reads a paged string as if it were one record, and so refuses one that no record could hold.
pub async fn read_paged_string(shared: &Shared, table: &Table, top: &Key) -> Result<Option<Record>, Failure> {
    let (cx, name) = locate(shared, table, top);
    let Some(text) = cx.excerpt(&name, &|len| whole(len, VALUE_BYTES_MAX)).await? else { return Ok(None) };
    if text.len > VALUE_BYTES_MAX {
        return Err(Error::TooLarge { what: "bytes of a value", size: text.len, max: VALUE_BYTES_MAX }.into());
    }
    text.into_record().map(Some)
}

/// Returns true if a mutation would leave the fields of a hash behind.
fn may_replace_hash(mutation: &Mutation) -> bool {
    named(mutation.key().clone()).sort.is_empty()
        && mutation.clone().encode(Partitioning::Range).is_ok_and(|encoded| match encoded.op {
            Some(Op::Put(put)) => put.kind != KIND_HASH,
            op => matches!(op, Some(Op::Delete(_))),
        })
}

/// Returns a batch that the store refuses if it would replace or delete a hash, or `None` if it needs no guard.
pub fn guarded(mutations: &[Mutation]) -> Option<Batch> {
    let replaces: Vec<bool> = mutations.iter().map(may_replace_hash).collect();
    if !replaces.contains(&true) {
        return None;
    }
    let guard = |(one, replaces): (Mutation, bool)| match replaces {
        true => unless_hash(one),
        // The store adds none of its own guards to a batch that has one. It does when the batch is repeated without any.
        false => one.unless_kinds(redis_kind::PROTECTED_MASK),
    };
    Some(mutations.iter().cloned().zip(replaces).map(guard).collect())
}

/// Returns the kinds of records that a mutation would damage, as the mask of a kind guard.
fn damaged_kinds(mutation: &Mutation, is_hash_registered: bool) -> u16 {
    let hash = if may_replace_hash(mutation) && !is_hash_registered { 1 << KIND_HASH } else { 0 };
    match mutation.clone().encode(Partitioning::Range).ok().and_then(|encoded| encoded.op) {
        Some(Op::Put(put)) if !redis_kind::is_composite(put.kind) => hash | redis_kind::PARTS_MASK,
        Some(Op::SetExpiry(_)) => redis_kind::PROTECTED_MASK,
        _ => hash,
    }
}

/// Registers the hashes that the mutations of a commit replace, and guards the mutations against all other damage. If a key
/// becomes a hash after this call, the commit fails with WRONG_KIND.
pub async fn guard_commit(
    shared: &Shared,
    table: &Table,
    mutations: &mut Vec<Mutation>,
) -> Result<Option<ReplacedHashes>, Error> {
    let table = table.at_primary();
    let keys: Vec<Key> =
        mutations.iter().filter(|one| may_replace_hash(one)).map(Mutation::key).cloned().collect();
    let heads = if keys.is_empty() { Vec::new() } else { table.meta_many(keys.clone()).await? };
    let mut hashes = HashSet::new();
    for (key, head) in keys.into_iter().zip(heads) {
        if head.is_some_and(|head| head.kind == KIND_HASH) {
            hashes.insert(key);
        }
    }
    let replacing: Vec<Mutation> =
        mutations.iter().filter(|one| hashes.contains(one.key())).cloned().collect();
    let replaced = ReplacedHashes::register(shared, &table, &replacing).await?;
    for mutation in std::mem::take(mutations) {
        let kinds = damaged_kinds(&mutation, hashes.contains(mutation.key()));
        mutations.push(mutation.unless_kinds(kinds));
    }
    Ok(replaced)
}

/// The keys that a batch is about to replace or delete, each with the hash that it held.
pub struct ReplacedHashes(Vec<(Context, Bytes, Option<Hash>)>);

impl ReplacedHashes {
    /// Enters the hashes in the collector's registry. Returns `None` if the batch has no mutation that `guarded` guards.
    pub async fn register(
        shared: &Shared,
        table: &Table,
        mutations: &[Mutation],
    ) -> Result<Option<Self>, Error> {
        let keys: Vec<Key> =
            mutations.iter().filter(|one| may_replace_hash(one)).map(Mutation::key).cloned().collect();
        if keys.is_empty() {
            return Ok(None);
        }
        let (heads, mut hashes) = (table.meta_many(keys.clone()).await?, Vec::new());
        for (key, head) in keys.into_iter().zip(heads) {
            let ((cx, name), mut held) = (locate(shared, table, &key), None);
            if head.is_some_and(|head| head.kind == KIND_HASH)
                && let Some(record) = table.reading_raw().get(&key).await?
                && let Ok(hash) = Hash::decode(&record.value)
            {
                let entry = register(&name, hash.generation, 0).overdrawing();
                table.write(Batch::new().and(entry)).await?;
                held = Some(hash);
            }
            hashes.push((cx, name, held));
        }
        Ok(Some(Self(hashes)))
    }

    /// Removes the fields of the hashes that are gone, so that they need not wait for the collector.
    pub async fn remove_fields(self) {
        for part in self.0.chunks(AT_ONCE) {
            let mut removals = Vec::with_capacity(part.len());
            for (cx, name, held) in part {
                removals.push(remove_unused_fields(cx, name, *held));
            }
            join_all(removals).await;
        }
    }
}

/// Removes the fields of the hash that a key `held`, and of any hash that was created after it and replaced without being
/// registered.
async fn remove_unused_fields(cx: &Context, name: &Bytes, held: Option<Hash>) {
    if let Some(hash) = held {
        cx.drop_generation(name, hash).await;
    }
    if let Err(failure) = cx.drop_unused_fields(name).await {
        tracing::debug!(reason = %failure.0, "the fields of a replaced hash are left to the collector");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::FIRST_GENERATION_WRITTEN_AHEAD;
    use crate::tests::Client;
    use undb_sdk::Expiry;

    #[test]
    fn a_commit_replaces_only_a_registered_hash_and_never_changes_its_parts() {
        use redis_kind::{PARTS_MASK, PROTECTED_MASK};
        let field = Key::new("k", "\u{1}field");
        for (mutation, unregistered, registered) in [
            (Mutation::put("k", "v"), PROTECTED_MASK, PARTS_MASK),
            (Mutation::put(placed(Key::from("a{b}")), "v"), PROTECTED_MASK, PARTS_MASK),
            (Mutation::delete("k"), 1 << KIND_HASH, 0),
            (Mutation::set_expiry("k", Expiry::Forever), PROTECTED_MASK, PROTECTED_MASK),
            (Mutation::put(field, "v"), PARTS_MASK, PARTS_MASK),
            (Mutation::check("k", undb_sdk::Expect::Present), 0, 0),
        ] {
            let found = (damaged_kinds(&mutation, false), damaged_kinds(&mutation, true));
            assert_eq!(found, (unregistered, registered), "{mutation:?}");
        }
    }

    #[tokio::test]
    async fn unregistered_fields_are_removed_unless_they_are_live_or_written_ahead() {
        let (mut client, key) = (Client::new(None), Bytes::from_static(b"k"));
        client.ask("HSET k f v").await;
        for generation in [0, FIRST_GENERATION_WRITTEN_AHEAD - 1, FIRST_GENERATION_WRITTEN_AHEAD] {
            let put = Hash::empty(generation).put_field(&key, b"f", "old".into(), Expiry::Forever);
            client.memory.write(Batch::new().and(put)).await.expect("a table in memory");
        }
        remove_unused_fields(&Context::new(&client.shared, client.memory.clone()), &key, None).await;
        assert_eq!(client.memory.len(), 3);
        assert_eq!(client.ask("HGET k f").await, "$1 v");
    }
}
