//! Changes more fields atomically than one commit holds, in a hash that is too large for a transaction to read.
//!
//! 1. Mark the hash as `Copying`. From then on, every write of a field changes the meta record's version.
//! 2. Register a new generation, and write the resulting fields to it, a page at a time.
//! 3. Switch the meta record to the new generation, on the condition that its version is unchanged. This also clears the mark.
//!
//! After a crash, the collector removes the unused generation. The mark stays, and costs each write of a field one more record.

use super::{field_name, part_len};
use crate::Failure;
use crate::collection::register;
use crate::command::model::{FIRST_GENERATION_WRITTEN_AHEAD, Hash, HashFormat, Item, KIND_HASH, top};
use crate::command::{Contender, Context, FIELDS_MAX};
use crate::keyspace::Fields;
use crate::resp::Reply;
use crate::staged::{COMMIT_TIME_MAX, RENEWAL_INTERVAL, Watched};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Instant;
use undb_sdk::{Batch, Expect, Expiry, Mutation};

/// The new value of each field, or `None` to remove it.
type Changes = BTreeMap<Bytes, Option<Bytes>>;

/// Sets or removes fields, and returns how many have come or gone. Returns `None`, and changes no field, unless the key holds a
/// registered hash.
pub(super) async fn change_fields(
    cx: &Context,
    key: &Bytes,
    changes: &[(Bytes, Option<Bytes>)],
) -> Result<Option<i64>, Failure> {
    let changes: Changes = changes.iter().cloned().collect();
    let (cx, mut contender) = (&cx.clone().at_primary_if(true), Contender::writer());
    loop {
        let in_turn = contender.context(cx).into_owned();
        let Item::Hash(hash, record) = in_turn.item(key).await? else { return Ok(None) };
        let version = match hash.format {
            HashFormat::ExpiringFields | HashFormat::Converting => return Ok(None),
            HashFormat::Copying => Some(record.version),
            HashFormat::Registered => {
                let mark = Hash { format: HashFormat::Copying, ..hash }.put(key, Expiry::Keep).overdrawing();
                let marked = in_turn.keys.write(Batch::new().and(mark.when(Expect::Version(record.version))));
                marked.await?.change().map(|change| change.version)
            }
        };
        if let Some(version) = version
            && let Some(changed) = HashCopy::new(&in_turn, key, hash, version, &changes).run().await?
        {
            return Ok(Some(changed));
        }
        contender.lost(cx, std::slice::from_ref(key)).await?;
    }
}

/// One attempt to replace a marked hash by a changed copy.
struct HashCopy<'a> {
    cx: &'a Context,
    key: &'a Bytes,
    changes: &'a Changes,
    old: Hash,
    /// The version of the marked meta record.
    version: u64,
    new: Hash,
    /// A command that only removes fields may exceed a quota, so that a full table can be emptied.
    is_removal: bool,
    registered_at: Instant,
}

/// Fails if the collector might soon take the new generation for garbage.
fn check_age(registered_at: Instant) -> Result<(), Failure> {
    if registered_at.elapsed() > COMMIT_TIME_MAX {
        return Err(Failure::new("ERR the write took too long and was not applied; write less at a time"));
    }
    Ok(())
}

impl<'a> HashCopy<'a> {
    fn new(cx: &'a Context, key: &'a Bytes, old: Hash, version: u64, changes: &'a Changes) -> Self {
        let generation = rand::random_range(FIRST_GENERATION_WRITTEN_AHEAD..=u64::MAX);
        let new = Hash { generation, len: 0, format: HashFormat::Registered };
        let is_removal = changes.values().all(Option::is_none);
        Self { cx, key, changes, old, version, new, is_removal, registered_at: Instant::now() }
    }

    /// Returns how many fields have come or gone, or `None` if another client has changed the hash.
    async fn run(mut self) -> Result<Option<i64>, Failure> {
        // The registry is written with the proxy's own rights, so a user must first show that it may write the key.
        self.cx.keys.write_each(vec![Mutation::delete(self.new.field(self.key, b""))]).await?;
        self.register().await?;
        let is_switched = match self.fill().await {
            // After an error the switch may yet be applied, so only the collector may remove the copy.
            Ok(true) => Ok(self.switch().await?),
            unfinished => unfinished,
        };
        self.cx.drop_generation(self.key, self.new).await;
        Ok(is_switched?.then_some(self.new.len.abs_diff(self.old.len) as i64))
    }

    async fn register(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        let entry = register(self.key, self.new.generation, KIND_HASH, self.cx.now_ms()).overdrawing();
        self.cx.whole.write_each(vec![entry]).await?;
        // A renewal that comes too late may follow the removal of the first fields.
        check_age(std::mem::replace(&mut self.registered_at, began))
    }

    /// Writes all fields of the copy. Returns false as soon as another client has changed the hash.
    async fn fill(&mut self) -> Result<bool, Failure> {
        let (cx, changes, mut from) = (self.cx, self.changes, None);
        loop {
            let asked = Fields { hash: self.key.clone(), prefix: self.old.prefix(), from, values: true };
            let (page, next) = cx.keys.fields(asked, FIELDS_MAX).await?;
            let mut kept: Vec<_> =
                page.into_iter().map(|field| (field_name(&field.key.sort), field.record.value)).collect();
            kept.retain(|(name, _)| !changes.contains_key(name));
            self.write(&kept).await?;
            let head = cx.heads(std::slice::from_ref(self.key)).await?.pop().flatten();
            if head.is_none_or(|head| head.version != self.version) {
                return Ok(false);
            } else if next.is_none() {
                break;
            }
            from = next;
        }
        let set: Vec<_> =
            changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))).collect();
        self.write(&set).await?;
        Ok(true)
    }

    async fn write(&mut self, mut fields: &[(Bytes, Bytes)]) -> Result<(), Failure> {
        while !fields.is_empty() {
            if self.registered_at.elapsed() > RENEWAL_INTERVAL {
                self.register().await?;
            }
            let next = &fields[..fields.len().min(FIELDS_MAX)];
            let len = part_len(self.cx, self.key, next, |(name, value)| name.len() + value.len()).await;
            let mut batch = Batch::new();
            for (name, value) in &fields[..len] {
                let put = self.new.put_field(self.key, name, value.clone(), Expiry::Forever);
                batch.push(if self.is_removal { put.overdrawing() } else { put });
            }
            self.cx.keys.write(batch).await?;
            self.new.len += len as u64;
            fields = &fields[len..];
        }
        Ok(())
    }

    /// Commits the copy, and drops the old generation. Returns false if another client has changed the hash.
    async fn switch(&self) -> Result<bool, Failure> {
        let mutation = if self.new.len == 0 {
            Mutation::delete(top(self.key))
        } else if self.is_removal && self.new.len == self.old.len {
            Hash { format: HashFormat::Registered, ..self.old }.put(self.key, Expiry::Keep)
        } else {
            self.new.put(self.key, Expiry::Keep)
        };
        let registered_at = self.registered_at;
        let work = move |cx: Context| {
            let mutation = mutation.clone();
            async move {
                check_age(registered_at)?;
                cx.overwrite(vec![mutation]).await.map(|_| Reply::OK)
            }
        };
        let watched = Watched::from([(top(self.key), self.version)]);
        Ok(self.cx.job(self.key, work).run_watching(watched).await? == Reply::OK)
    }
}
