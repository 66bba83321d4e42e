//! A table as far as it is one user's: every call is judged by the ticket that counts at that moment.

use super::User;
use crate::Failure;
use crate::keyspace::{Answer, CheckedKeys, Fields, Keyspace, Marks, Moments, Scope, Turn, Walk, Walked};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use std::net::IpAddr;
use std::sync::Arc;
use undb_access::{Pass, Verb};
use undb_sdk::{Batch, Check, Consistency, Key, Mutation, Record, TurnExtent, TurnMode, WriteOutcome};
use undb_types::KeyPrefixes;

#[derive(Clone)]
pub struct Guarded {
    pub keys: Arc<dyn Keyspace>,
    pub user: Arc<User>,
    pub table: String,
    pub from: Option<IpAddr>,
}

impl Guarded {
    /// All of them, or nothing is done.
    async fn allow<T: Sync>(&self, verb: Verb, all: &[T], hash_key: fn(&T) -> &Bytes) -> Result<(), Failure> {
        let opens = |pass: &Pass| all.iter().all(|one| pass.allows_hash_key(verb, hash_key(one)));
        Ok(self.user.allow(&self.table, self.from, verb, opens).await?)
    }

    /// Returns the mutations of a batch if the user may apply all of them.
    async fn allow_batch(&self, batch: Batch) -> Result<Vec<Mutation>, Failure> {
        let mutations: Vec<Mutation> = batch.into_iter().collect();
        // MULTI, WATCH and COPY make sure by a condition that what they have read is still so.
        let opens = |pass: &Pass| {
            mutations.iter().all(|one| {
                let verb = if one.is_check() { Verb::Read } else { Verb::Write };
                pass.allows_hash_key(verb, of_mutation(one))
            })
        };
        self.user.allow(&self.table, self.from, Verb::Write, opens).await?;
        Ok(mutations)
    }
}

/// Reduces a request for a turn to the user's rights. Returns true if it leaves out keys that the user may read.
///
/// The turn leaves out the keys that the user cannot use. Those that it may only read make the turn shared, and so limited by the
/// leader. A shared turn cannot be long, so a long turn leaves them out too.
fn confine_turn(pass: &Pass, keys: &mut Vec<Key>, mode: &mut TurnMode, extent: &mut TurnExtent) -> bool {
    let may_write = |key: &Key| pass.allows_hash_key(Verb::Write, &key.hash);
    keys.retain(|key| pass.allows_hash_key(Verb::Read, &key.hash));
    extent.filter = pass.filter(Verb::Read);
    let may_write_ranges = extent.ranges.is_empty() || pass.filter(Verb::Write) == extent.filter;
    if may_write_ranges && keys.iter().all(may_write) {
        return false;
    }
    if may_write_ranges && extent.is_long && *mode == TurnMode::Exclusive && keys.iter().any(may_write) {
        keys.retain(may_write);
        return true;
    }
    *mode = TurnMode::Shared;
    false
}

fn of_key(key: &Key) -> &Bytes {
    &key.hash
}

fn of_mutation(mutation: &Mutation) -> &Bytes {
    &mutation.key().hash
}

fn of_fields(fields: &Fields) -> &Bytes {
    &fields.hash
}

impl Keyspace for Guarded {
    fn now_ms(&self) -> Option<u64> {
        self.keys.now_ms()
    }

    fn at_primary(&self) -> Option<Arc<dyn Keyspace>> {
        Some(Arc::new(Self { keys: self.keys.at_primary()?, ..self.clone() }))
    }

    fn reading(&self, consistency: Consistency) -> Option<Arc<dyn Keyspace>> {
        Some(Arc::new(Self { keys: self.keys.reading(consistency)?, ..self.clone() }))
    }

    fn unconfined(&self) -> Option<Arc<dyn Keyspace>> {
        Some(self.keys.clone())
    }

    fn format_level(&self) -> u32 {
        self.keys.format_level()
    }

    fn count_names(&self) -> Answer<'_, Option<u64>> {
        Box::pin(async move {
            let may_read_all = self.user.pass(&self.table).await?.allows_all(Verb::Read);
            if may_read_all { self.keys.count_names().await } else { Ok(None) }
        })
    }

    fn scope(&self) -> Scope {
        (self.keys.scope().0, Arc::as_ptr(&self.user).addr())
    }

    fn take_turn(
        self: Arc<Self>,
        mut keys: Vec<Key>,
        mut mode: TurnMode,
        mut extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        Box::pin(async move {
            let pass = self.user.pass(&self.table).await.ok()?;
            let omits_read_only_keys = confine_turn(&pass, &mut keys, &mut mode, &mut extent);
            let turn = self.keys.clone().take_turn(keys, mode, extent).await?;
            Some(Turn {
                keys: Arc::new(Self { keys: turn.keys, ..Self::clone(&self) }),
                omits_read_only_keys,
                ..turn
            })
        })
    }

    /// A snapshot shows nothing by itself, and each of its reads is checked.
    fn pin(&self, keys: Vec<Key>) -> Answer<'_, Arc<dyn Keyspace>> {
        Box::pin(async move {
            let keys = self.keys.pin(keys).await?;
            Ok(Arc::new(Self { keys, ..self.clone() }) as Arc<dyn Keyspace>)
        })
    }

    fn is_at_snapshot(&self) -> bool {
        self.keys.is_at_snapshot()
    }

    fn marks(&self, keys: Vec<Key>, action: Marks) -> Answer<'_, Vec<u32>> {
        Box::pin(async move {
            self.allow(if action == Marks::Discard { Verb::Write } else { Verb::Read }, &keys, of_key)
                .await?;
            self.keys.marks(keys, action).await
        })
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        self.keys.shards(keys)
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        Box::pin(async move {
            self.allow(Verb::Read, &keys, of_key).await?;
            self.keys.get(keys, values).await
        })
    }

    fn get_each(
        &self,
        keys: Vec<Key>,
        moments: Moments,
    ) -> BoxFuture<'_, Vec<Result<Option<Record>, Failure>>> {
        Box::pin(async move {
            let verdicts = join_all(keys.chunks(1).map(|key| self.allow(Verb::Read, key, of_key))).await;
            let allowed = keys.into_iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_ok());
            let mut found =
                self.keys.get_each(allowed.map(|(key, _)| key).collect(), moments).await.into_iter();
            verdicts
                .into_iter()
                .map(|verdict| verdict.and_then(|()| found.next().unwrap_or(Ok(None))))
                .collect()
        })
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        Box::pin(async move {
            self.allow(Verb::Read, &keys, of_key).await?;
            self.keys.view(keys).await
        })
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        Box::pin(async move {
            let mutations = self.allow_batch(batch).await?;
            self.keys.write(mutations.into_iter().collect()).await
        })
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        Box::pin(async move {
            self.allow(Verb::Read, &keys, of_key).await?;
            self.keys.get_atomic(keys, values).await
        })
    }

    fn get_whole(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        Box::pin(async move {
            self.allow(Verb::Read, &keys, of_key).await?;
            self.keys.get_whole(keys, values).await
        })
    }

    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        Box::pin(async move {
            let mutations = self.allow_batch(batch).await?;
            self.keys.write_atomic(mutations.into_iter().collect(), checks).await
        })
    }

    fn stored_batch(&self, batch: Batch) -> Answer<'_, (undb_sdk::Table, Batch)> {
        Box::pin(
            async move { self.keys.stored_batch(self.allow_batch(batch).await?.into_iter().collect()).await },
        )
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        Box::pin(async move {
            self.allow(Verb::Write, &mutations, of_mutation).await?;
            self.keys.write_each(mutations).await
        })
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            self.allow(Verb::Read, std::slice::from_ref(&fields), of_fields).await?;
            self.keys.fields(fields, limit).await
        })
    }

    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()> {
        Box::pin(async move {
            self.allow(Verb::Write, &[Key::new(hash.clone(), Bytes::new())], of_key).await?;
            self.keys.drop_fields(hash, prefix).await
        })
    }

    /// IMPORTANT: where it goes on may be the key of somebody else. Who shows that to a client asks `Who::may_read_all` first.
    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            let pass = self.user.pass(&self.table).await?;
            let (mut page, next) = self.keys.walk(walk, limit).await?;
            page.retain(|found| pass.allows_hash_key(Verb::Read, &found.key.hash));
            Ok((page, next))
        })
    }

    /// The bounds of the checks can be the keys of others, but they never leave the proxy.
    fn walk_checked(
        &self,
        from: Option<Bytes>,
        until: Option<Bytes>,
        _filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys> {
        Box::pin(async move {
            let pass = self.user.pass(&self.table).await?;
            let (mut keys, checks) = self.keys.walk_checked(from, until, pass.filter(Verb::Read)).await?;
            keys.retain(|key| pass.allows_hash_key(Verb::Read, &key.hash));
            Ok((keys, checks))
        })
    }

    fn clear(&self) -> Answer<'_, ()> {
        Box::pin(async move {
            let opens = |pass: &Pass| pass.allows_all(Verb::Write);
            self.user.allow(&self.table, self.from, Verb::Write, opens).await?;
            self.keys.clear().await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::v1;
    use undb_types::KeyRange;

    fn pass(read: &'static str) -> Pass {
        Pass::unverified(v1::Ticket {
            partitioning: v1::Partitioning::Hash.into(),
            read_prefixes: vec![read.into()],
            write_prefixes: vec!["own".into()],
            ..Default::default()
        })
    }

    #[test]
    fn a_turn_is_exclusive_only_at_keys_that_its_user_may_write() {
        use TurnMode::{Exclusive, Shared};
        let keys_of = |names: &'static str| names.split(' ').map(Key::from).collect::<Vec<_>>();
        for (asked, is_long, kept, granted, omits_keys) in [
            ("own hidden", true, "own", Exclusive, false),
            ("own read hidden", false, "own read", Shared, false),
            ("own read hidden", true, "own", Exclusive, true),
            ("read", true, "read", Shared, false),
        ] {
            let (mut keys, mut mode) = (keys_of(asked), Exclusive);
            let mut extent = TurnExtent { is_long, ..Default::default() };
            let found = confine_turn(&pass("read"), &mut keys, &mut mode, &mut extent);
            assert_eq!((keys, mode, found), (keys_of(kept), granted, omits_keys), "{asked}");
        }
    }

    #[test]
    fn a_turn_at_listed_ranges_covers_only_the_keys_that_its_user_may_read() {
        for (read, covered, granted) in [
            ("own", Some(vec!["own"]), TurnMode::Exclusive),
            ("read", Some(vec!["own", "read"]), TurnMode::Shared),
            ("", None, TurnMode::Shared),
        ] {
            let mut extent = TurnExtent { ranges: vec![KeyRange::all()], ..Default::default() };
            let mut mode = TurnMode::Exclusive;
            confine_turn(&pass(read), &mut vec!["own".into()], &mut mode, &mut extent);
            let covered =
                covered.map(|names| KeyPrefixes::new(8, names.into_iter().map(Bytes::from).collect()));
            assert_eq!((extent.filter, mode), (covered, granted), "{read}");
        }
    }
}
