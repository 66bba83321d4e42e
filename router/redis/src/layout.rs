//! Where the keys of Redis lie in a table, so that those with one hash tag share a shard for ever.
//!
//! `undb_sdk::hash_tags` defines the stored form of a key. The sort key is what the commands keep under a key (see
//! `command::model`): empty for a string, 01... for a field of a hash. Tables with literal keys store every key under its
//! own name.

use crate::Failure;
use crate::keyspace::{
    Answer, CheckedKeys, Fields, Found, Keyspace, Marks, Moments, Scope, Turn, Walk, Walked,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use undb_sdk::{Batch, Check, Key, Mutation, Record, TurnExtent, TurnMode, WriteOutcome};
use undb_types::KeyPrefixes;

pub use undb_sdk::hash_tags::{named, placed, slot};

/// A table with hash tags.
pub struct Tagged(pub Arc<dyn Keyspace>);

fn all_named(found: Vec<Found>) -> Vec<Found> {
    found.into_iter().map(|f| Found { key: named(f.key), ..f }).collect()
}

impl Keyspace for Tagged {
    fn now_ms(&self) -> Option<u64> {
        self.0.now_ms()
    }

    fn at_primary(&self) -> Option<Arc<dyn Keyspace>> {
        Some(Arc::new(Tagged(self.0.at_primary()?)))
    }

    fn reading(&self, consistency: undb_sdk::Consistency) -> Option<Arc<dyn Keyspace>> {
        Some(Arc::new(Tagged(self.0.reading(consistency)?)))
    }

    fn unconfined(&self) -> Option<Arc<dyn Keyspace>> {
        Some(Arc::new(Self(self.0.unconfined()?)))
    }

    fn untagged(&self) -> Option<Arc<dyn Keyspace>> {
        Some(self.0.clone())
    }

    fn table(&self) -> Option<undb_sdk::Table> {
        self.0.table()
    }

    fn format_level(&self) -> u32 {
        self.0.format_level()
    }

    fn count_names(&self) -> Answer<'_, Option<u64>> {
        self.0.count_names()
    }

    fn scope(&self) -> Scope {
        self.0.scope()
    }

    fn take_turn(
        self: Arc<Self>,
        keys: Vec<Key>,
        mode: TurnMode,
        extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        Box::pin(async move {
            let turn = self.0.clone().take_turn(keys.into_iter().map(placed).collect(), mode, extent).await?;
            Some(Turn { keys: Arc::new(Tagged(turn.keys)), ..turn })
        })
    }

    fn pin(&self, keys: Vec<Key>) -> Answer<'_, Arc<dyn Keyspace>> {
        Box::pin(async move {
            let pinned = self.0.pin(keys.into_iter().map(placed).collect()).await?;
            Ok(Arc::new(Tagged(pinned)) as Arc<dyn Keyspace>)
        })
    }

    fn is_at_snapshot(&self) -> bool {
        self.0.is_at_snapshot()
    }

    fn marks(&self, keys: Vec<Key>, action: Marks) -> Answer<'_, Vec<u32>> {
        self.0.marks(keys.into_iter().map(placed).collect(), action)
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        self.0.shards(&keys.iter().cloned().map(placed).collect::<Vec<_>>())
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.0.get(keys.into_iter().map(placed).collect(), values)
    }

    fn get_each(
        &self,
        keys: Vec<Key>,
        moments: Moments,
    ) -> BoxFuture<'_, Vec<Result<Option<Record>, Failure>>> {
        self.0.get_each(keys.into_iter().map(placed).collect(), moments)
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        self.0.view(keys.into_iter().map(placed).collect())
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        self.0.write(batch.into_iter().map(|mutation| mutation.map_key(placed)).collect())
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.0.get_atomic(keys.into_iter().map(placed).collect(), values)
    }

    fn get_whole(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.0.get_whole(keys.into_iter().map(placed).collect(), values)
    }

    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        self.0.write_atomic(batch.into_iter().map(|mutation| mutation.map_key(placed)).collect(), checks)
    }

    fn stored_batch(&self, batch: Batch) -> Answer<'_, (undb_sdk::Table, Batch)> {
        self.0.stored_batch(batch.into_iter().map(|mutation| mutation.map_key(placed)).collect())
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        self.0.write_each(mutations.into_iter().map(|mutation| mutation.map_key(placed)).collect())
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            let Fields { hash, prefix, from, values } = fields;
            let from = from.map(|from| placed(Key::new(hash.clone(), from)).sort);
            let Key { hash, sort: prefix } = placed(Key::new(hash, prefix));
            let (page, next) =
                self.0.fields(Fields { hash: hash.clone(), prefix, from, values }, limit).await?;
            Ok((all_named(page), next.map(|sort| named(Key::new(hash, sort)).sort)))
        })
    }

    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()> {
        let Key { hash, sort } = placed(Key::new(hash, prefix));
        self.0.drop_fields(hash, sort)
    }

    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            let prefix = walk.prefix.clone();
            let (page, next) = self.0.walk(walk, limit).await?;
            // A tag may begin so where the name does not.
            let named = all_named(page).into_iter().filter(|found| found.key.hash.starts_with(&prefix));
            Ok((named.collect(), next))
        })
    }

    fn walk_checked(
        &self,
        from: Option<Bytes>,
        until: Option<Bytes>,
        filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys> {
        Box::pin(async move {
            let (keys, checks) = self.0.walk_checked(from, until, filter).await?;
            Ok((keys.into_iter().map(named).collect(), checks))
        })
    }

    fn clear(&self) -> Answer<'_, ()> {
        self.0.clear()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_one_tag_have_one_hash_key_and_find_their_names_again() {
        assert_eq!(slot(b"{user:1}:name"), b"user:1");
        assert_eq!(slot(b"cart:{user:1}"), b"user:1");
        for whole in [&b"plain"[..], b"{}x", b"{open", b"}x{", b"{}{tag}"] {
            assert_eq!(slot(whole), whole, "no tag, as in Redis Cluster");
        }
        for name in ["plain", "{a}", "{a}b", "x{a}\0{b}", "{\0}y", "{}{a}"] {
            for sort in ["", "\u{1}field", "\u{2}x"] {
                let key = Key::new(name, sort);
                let placed = placed(key.clone());
                assert_eq!((&placed.hash[..], named(placed.clone())), (slot(name.as_bytes()), key));
            }
        }
    }

    #[test]
    fn what_others_put_into_the_table_keeps_its_key() {
        for key in [Key::new("a", "\u{2}b"), Key::new("a", placed("{b}".into()).sort), Key::new("a", "\u{2}")]
        {
            assert_eq!(named(key.clone()), key);
        }
    }
}
