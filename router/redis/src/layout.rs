//! Stores the keys of Redis under their hash tags, for as long as a table's upgrade is not finalized.
//!
//! `undb_sdk::hash_tags` defines the tagged form, and takes over when the conversion begins. From then on, [`Tagged`] passes the
//! names on unchanged. A call that a shard refuses because the conversion has just begun is repeated with the names.

use crate::Failure;
use crate::keyspace::{
    Answer, CheckedKeys, Fields, Found, Keyspace, Marks, Moments, Scope, Turn, Walk, Walked,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use undb_sdk::hash_tags::has_tag;
use undb_sdk::{Batch, Check, ErrorCode, Key, Mutation, Record, Table, TurnExtent, TurnMode, WriteOutcome};
use undb_types::KeyPrefixes;

pub use undb_sdk::hash_tags::{named, placed, slot};

/// A table that has used hash tags when it was opened.
#[derive(Clone)]
pub struct Tagged {
    keys: Arc<dyn Keyspace>,
    /// Tells whether it still does. Without it, keys are always tagged.
    table: Option<Table>,
}

/// Returns a table with the key names of Redis and HTTP.
pub fn keyspace_of(table: Table) -> Arc<dyn Keyspace> {
    // The primary site of a link begins its conversion last.
    let may_use_tags = table.hash_tags() || table.at_this_site().key_conversion().is_some();
    if may_use_tags { Arc::new(Tagged::new(Arc::new(table))) } else { Arc::new(table) }
}

/// Returns the table through which a write to these names must go.
pub fn writer_of<'a>(table: &Table, mut names: impl Iterator<Item = &'a Key>) -> Table {
    let needs_primary = table.is_at_secondary_site() && table.key_conversion().is_some();
    if needs_primary && names.any(|name| has_tag(&name.hash)) { table.at_primary() } else { table.clone() }
}

fn placed_keys(keys: Vec<Key>) -> Vec<Key> {
    keys.into_iter().map(placed).collect()
}

fn placed_mutations<T: IntoIterator<Item = Mutation> + FromIterator<Mutation>>(mutations: T) -> T {
    mutations.into_iter().map(|mutation| mutation.map_key(placed)).collect()
}

fn all_named(found: Vec<Found>) -> Vec<Found> {
    found.into_iter().map(|f| Found { key: named(f.key), ..f }).collect()
}

impl Tagged {
    /// Wraps a table of stored keys.
    pub fn new(keys: Arc<dyn Keyspace>) -> Self {
        Self { table: keys.table(), keys }
    }

    fn with(&self, keys: Arc<dyn Keyspace>, table: impl FnOnce(&Table) -> Table) -> Arc<dyn Keyspace> {
        Arc::new(Self { keys, table: self.table.as_ref().map(table) })
    }

    fn uses_tags(&self) -> bool {
        self.table.as_ref().is_none_or(Table::hash_tags)
    }

    async fn has_left_tags(&self, code: ErrorCode) -> bool {
        match &self.table {
            Some(table) => table.has_left_hash_tags(code).await,
            None => false,
        }
    }

    /// Makes a call with the stored form of its input.
    fn call<'a, I: Clone + Send + 'a, T: Send + 'a>(
        &'a self,
        input: I,
        place: fn(I) -> I,
        run: impl Fn(&'a dyn Keyspace, I) -> Answer<'a, T> + Send + 'a,
    ) -> Answer<'a, T> {
        if !self.uses_tags() {
            return run(&*self.keys, input);
        }
        let first = run(&*self.keys, place(input.clone()));
        Box::pin(async move {
            let failure = match first.await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            if self.has_left_tags(failure.1).await { run(&*self.keys, input).await } else { Err(failure) }
        })
    }

    /// Returns the table at its primary site, if a write must go there because this site's conversion has begun.
    fn writer(&self, batch: &Batch) -> Option<Arc<dyn Keyspace>> {
        let table = self.table.as_ref().filter(|table| table.key_conversion().is_some())?;
        writer_of(table, batch.keys()).hash_tags().then(|| self.at_primary()).flatten()
    }
}

impl Keyspace for Tagged {
    fn now_ms(&self) -> Option<u64> {
        self.keys.now_ms()
    }

    fn at_primary(&self) -> Option<Arc<dyn Keyspace>> {
        Some(self.with(self.keys.at_primary()?, Table::at_primary))
    }

    fn reading(&self, consistency: undb_sdk::Consistency) -> Option<Arc<dyn Keyspace>> {
        Some(self.with(self.keys.reading(consistency)?, |table| table.reading(consistency)))
    }

    fn unconfined(&self) -> Option<Arc<dyn Keyspace>> {
        Some(self.with(self.keys.unconfined()?, Table::clone))
    }

    fn uses_hash_tags(&self) -> bool {
        self.uses_tags()
    }

    fn below_tags(&self, wrap: &dyn Fn(Arc<dyn Keyspace>) -> Arc<dyn Keyspace>) -> Option<Arc<dyn Keyspace>> {
        Some(self.with(wrap(self.keys.clone()), Table::clone))
    }

    fn table(&self) -> Option<Table> {
        self.keys.table()
    }

    fn format_level(&self) -> u32 {
        self.keys.format_level()
    }

    fn count_names(&self) -> Answer<'_, Option<u64>> {
        self.keys.count_names()
    }

    fn scope(&self) -> Scope {
        self.keys.scope()
    }

    fn take_turn(
        self: Arc<Self>,
        keys: Vec<Key>,
        mode: TurnMode,
        extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        Box::pin(async move {
            let keys = if self.uses_tags() { placed_keys(keys) } else { keys };
            let turn = self.keys.clone().take_turn(keys, mode, extent).await?;
            Some(Turn { keys: self.with(turn.keys, Table::clone), ..turn })
        })
    }

    fn pin(&self, keys: Vec<Key>) -> Answer<'_, Arc<dyn Keyspace>> {
        if !self.uses_tags() {
            return self.keys.pin(keys);
        }
        // The snapshot has the tagged form for as long as it lasts.
        let pinned = self.keys.pin(placed_keys(keys));
        Box::pin(async move { Ok(Arc::new(Self { keys: pinned.await?, table: None }) as Arc<dyn Keyspace>) })
    }

    fn is_at_snapshot(&self) -> bool {
        self.keys.is_at_snapshot()
    }

    fn marks(&self, keys: Vec<Key>, action: Marks) -> Answer<'_, Vec<u32>> {
        self.call(keys, placed_keys, move |table, keys| table.marks(keys, action))
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        if self.uses_tags() { self.keys.shards(&placed_keys(keys.to_vec())) } else { self.keys.shards(keys) }
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.call(keys, placed_keys, move |table, keys| table.get(keys, values))
    }

    fn get_each(
        &self,
        keys: Vec<Key>,
        moments: Moments,
    ) -> BoxFuture<'_, Vec<Result<Option<Record>, Failure>>> {
        if !self.uses_tags() {
            return self.keys.get_each(keys, moments);
        }
        Box::pin(async move {
            let found = self.keys.get_each(placed_keys(keys.clone()), moments).await;
            let is_refused =
                found.iter().any(|one| matches!(one, Err(Failure(_, ErrorCode::NotSupported, _))));
            match is_refused && self.has_left_tags(ErrorCode::NotSupported).await {
                true => self.keys.get_each(keys, moments).await,
                false => found,
            }
        })
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        self.call(keys, placed_keys, |table, keys| table.view(keys))
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        match self.writer(&batch) {
            Some(primary) => Box::pin(async move { primary.write(batch).await }),
            None => self.call(batch, placed_mutations, |table, batch| table.write(batch)),
        }
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.call(keys, placed_keys, move |table, keys| table.get_atomic(keys, values))
    }

    fn get_whole(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.call(keys, placed_keys, move |table, keys| table.get_whole(keys, values))
    }

    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        match self.writer(&batch) {
            Some(primary) => Box::pin(async move { primary.write_atomic(batch, checks).await }),
            None => self
                .call(batch, placed_mutations, move |table, batch| table.write_atomic(batch, checks.clone())),
        }
    }

    fn stored_batch(&self, batch: Batch) -> Answer<'_, (Table, Batch)> {
        self.call(batch, placed_mutations, |table, batch| table.stored_batch(batch))
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        // Only the collector's registry is written like this, and it has no tag.
        self.keys.write_each(if self.uses_tags() { placed_mutations(mutations) } else { mutations })
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        let place = |Fields { hash, prefix, from, values }| {
            let from = from.map(|from| placed(Key::new(hash.clone(), from)).sort);
            let Key { hash, sort: prefix } = placed(Key::new(hash, prefix));
            Fields { hash, prefix, from, values }
        };
        self.call(fields, place, move |table, fields| {
            Box::pin(async move {
                let hash = fields.hash.clone();
                let (page, next) = table.fields(fields, limit).await?;
                Ok((all_named(page), next.map(|sort| named(Key::new(hash, sort)).sort)))
            })
        })
    }

    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()> {
        self.call(Key::new(hash, prefix), placed, |table, key| table.drop_fields(key.hash, key.sort))
    }

    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        if !self.uses_tags() {
            return self.keys.walk(walk, limit);
        }
        Box::pin(async move {
            let prefix = walk.prefix.clone();
            let (page, next) = self.keys.walk(walk, limit).await?;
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
            let (keys, checks) = self.keys.walk_checked(from, until, filter).await?;
            Ok((keys.into_iter().map(named).collect(), checks))
        })
    }

    fn clear(&self) -> Answer<'_, ()> {
        self.keys.clear()
    }
}
