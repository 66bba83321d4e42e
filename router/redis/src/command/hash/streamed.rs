//! Changes more fields atomically than one commit holds, in a hash of any size.
//!
//! 1. Register a new generation, where nobody sees the fields, and write the new values to it.
//! 2. Copy the other fields, a page at a time.
//! 3. Switch the meta record to the copy, on the condition that neither it nor a field has changed since step 2 began.
//!
//! If the switch fails, step 2 is repeated with a turn, and copies only what has changed. Other writers thus wait for a scan of the
//! names, and not for the copy. One commit cannot check the fields of a large hash, so such a hash is first marked as `Copying`.
//! Every write of a field then changes the meta record's version, and the switch clears the mark.
//!
//! After a crash, the collector removes the unused generation. The mark stays, and costs each write of a field one more record.

use super::expiry::mark_as_copying;
use super::{PART_BYTES_MAX, PART_LEN_MAX, field_name, part_len};
use crate::Failure;
use crate::command::model::{Hash, HashFormat, top};
use crate::command::{Contender, Context, FIELDS_MAX};
use crate::keyspace::{Fields, Found};
use crate::resp::Reply;
use crate::staged::{Registration, Watched};
use bytes::Bytes;
use std::collections::BTreeMap;
use undb_sdk::{Batch, Change, Expiry, Key, Mutation, WriteOutcome};

/// The name of a field and its new value, or `None` to remove it.
type Field = (Bytes, Option<Bytes>);

/// Sets or removes fields, and returns how many have come or gone. It must run outside a transaction.
pub(super) async fn change_fields(cx: &Context, key: &Bytes, changes: &[Field]) -> Result<i64, Failure> {
    let cx = &cx.clone().at_primary_if(true);
    cx.item(key).await?.hash()?;
    let new = Hash::written_ahead();
    let generations = vec![(key.clone(), new.generation)];
    let mut copy = HashCopy {
        key,
        changes: changes.iter().cloned().collect(),
        is_removal: changes.iter().all(|(_, value)| value.is_none()),
        new,
        registration: Registration::new(&cx.keys, &cx.whole, cx.own_ms, generations, true).await?,
        witness: None,
        progress: Progress::default(),
        copied_len: 0,
        is_switching: false,
    };
    let changed = copy.run(cx).await;
    // After an error the switch may yet be applied, so only the collector may remove the copy.
    if !copy.is_switching {
        cx.drop_generation(key, new).await;
    }
    if changed.is_ok() {
        copy.registration.release().await;
    }
    changed
}

/// A changed copy of a hash.
struct HashCopy<'a> {
    key: &'a Bytes,
    changes: BTreeMap<Bytes, Option<Bytes>>,
    /// A command that only removes fields may exceed a quota, so that a full table can be emptied.
    is_removal: bool,
    new: Hash,
    registration: Registration,
    /// The first new field and its version, once the new values are written. It shows whether FLUSHDB has removed them.
    witness: Option<(Key, u64)>,
    progress: Progress,
    /// How many of the copy's fields come from the old hash. It is too high after FLUSHDB.
    copied_len: u64,
    is_switching: bool,
}

/// What the last pass over the old hash has copied.
#[derive(Default)]
struct Progress {
    generation: u64,
    /// The version of the meta record before the pass. The copy has every field whose version is not higher.
    version: u64,
    /// The versions of the fields that it saw, unless the hash is marked.
    fields: Watched,
}

enum Attempt {
    /// This many fields have come or gone.
    Switched(i64),
    Lost,
    NeedsMark(Hash),
}

fn is_marked(hash: Hash) -> bool {
    hash.format == HashFormat::Copying
}

impl HashCopy<'_> {
    async fn run(&mut self, cx: &Context) -> Result<i64, Failure> {
        let (mut contender, mut marks) = (Contender::writer(), Contender::without_turn());
        let keys = std::slice::from_ref(self.key);
        loop {
            let in_turn = contender.context(cx).into_owned();
            match self.attempt(&in_turn).await? {
                Attempt::Switched(changed) => return Ok(changed),
                Attempt::Lost => contender.lost(cx, keys).await?,
                Attempt::NeedsMark(hash) => {
                    // The following steps wait in the key's lane, behind commands that would wait for the turn.
                    contender.restart();
                    marks.lost(cx, keys).await?;
                    mark_as_copying(cx, self.key, hash).await?;
                }
            }
        }
    }

    async fn attempt(&mut self, cx: &Context) -> Result<Attempt, Failure> {
        self.write_new_values(cx).await?;
        let item = cx.item(self.key).await?;
        let (old, version) = (item.hash()?, item.version().unwrap_or(0));
        let kept_len = match old {
            Some(hash) => match self.catch_up(cx, hash, version).await? {
                Some(kept_len) => kept_len,
                None => return Ok(Attempt::NeedsMark(hash)),
            },
            None => {
                self.progress = Progress::default();
                0
            }
        };
        if self.copied_len > kept_len {
            self.remove_deleted(cx, old).await?;
        }
        let len = kept_len + self.changes.values().flatten().count() as u64;
        let mutation = match old {
            Some(old) if self.is_removal && len == old.len => is_marked(old)
                .then(|| Hash { format: HashFormat::Registered, ..old }.put(self.key, Expiry::Keep)),
            _ if len == 0 => Some(Mutation::delete(top(self.key))),
            _ => Some(Hash { len, ..self.new }.put(self.key, Expiry::Keep)),
        };
        Ok(match self.switch(cx, mutation, version).await? {
            true => Attempt::Switched(len.abs_diff(old.map_or(0, |old| old.len)) as i64),
            false => Attempt::Lost,
        })
    }

    /// Writes the command's own values, unless the copy has them.
    async fn write_new_values(&mut self, cx: &Context) -> Result<(), Failure> {
        if let Some((witness, _)) = &self.witness
            && cx.keys.get(vec![witness.clone()], false).await?.pop().flatten().is_some()
        {
            return Ok(());
        }
        let mut fields: Vec<Field> = self.changes.clone().into_iter().collect();
        fields.retain(|(_, value)| value.is_some());
        let changes = self.write(cx, &fields).await?;
        if let (Some((name, _)), Some(change)) = (fields.first(), changes.first()) {
            self.witness = Some((self.new.field(self.key, name), change.version));
            self.progress = Progress::default();
        }
        Ok(())
    }

    /// Copies the fields that have changed since the last pass. Returns how many fields the command leaves alone, or `None` if
    /// the hash needs the mark. `version` is that of the meta record.
    async fn catch_up(&mut self, cx: &Context, old: Hash, version: u64) -> Result<Option<u64>, Failure> {
        if !is_marked(old) && old.len > PART_LEN_MAX as u64 {
            return Ok(None);
        }
        let this_pass = Progress { generation: old.generation, version, fields: Watched::new() };
        let last = std::mem::replace(&mut self.progress, this_pass);
        let since = if last.generation == old.generation { last.version } else { 0 };
        let (mut from, mut kept_len, mut key_bytes, mut needs_mark) = (None, 0, 0, false);
        loop {
            self.registration.renew().await?;
            let asked = Fields { hash: self.key.clone(), prefix: old.prefix(), from, values: since == 0 };
            let (page, next) = cx.keys.fields(asked, FIELDS_MAX).await?;
            let mut changed = Vec::new();
            for field in page {
                let (name, version) = (field_name(&field.key.sort), field.record.version);
                if !is_marked(old) && !needs_mark {
                    // A hash tag and zero bytes can each double a key.
                    key_bytes += 4 * self.key.len() + field.key.sort.len();
                    // The key is built again, because a slice would keep the page's values in memory.
                    self.progress.fields.insert(old.field(self.key, &name), version);
                    needs_mark = key_bytes > PART_BYTES_MAX || self.progress.fields.len() > PART_LEN_MAX;
                }
                if !self.changes.contains_key(&name) {
                    kept_len += 1;
                    if version > since && last.fields.get(&field.key) != Some(&version) {
                        changed.push(field);
                    }
                }
            }
            self.copy(cx, &changed, since == 0).await?;
            if next.is_none() {
                return Ok((!needs_mark).then_some(kept_len));
            }
            from = next;
        }
    }

    async fn copy(&mut self, cx: &Context, mut fields: &[Found], has_values: bool) -> Result<(), Failure> {
        while !fields.is_empty() {
            let size = |field: &Found| field.key.sort.len() + field.record.value_len as usize;
            let (part, rest) = fields.split_at(part_len(self.key, fields, size));
            let keys: Vec<Key> = part.iter().map(|field| field.key.clone()).collect();
            let records = match has_values {
                true => part.iter().map(|field| Some(field.record.clone())).collect(),
                false => cx.records(&keys, Key::clone, true).await?,
            };
            // If a field has been deleted meanwhile, the switch fails.
            let puts: Vec<Field> = keys
                .iter()
                .zip(records)
                .filter_map(|(key, record)| Some((field_name(&key.sort), Some(record?.value))))
                .collect();
            let changes = self.write(cx, &puts).await?;
            self.copied_len += changes.iter().filter(|change| !change.existed).count() as u64;
            fields = rest;
        }
        Ok(())
    }

    /// Removes the copied fields that the old hash no longer has.
    async fn remove_deleted(&mut self, cx: &Context, old: Option<Hash>) -> Result<(), Failure> {
        let mut from = None;
        self.copied_len = 0;
        loop {
            let asked = Fields { hash: self.key.clone(), prefix: self.new.prefix(), from, values: false };
            let (page, next) = cx.keys.fields(asked, FIELDS_MAX).await?;
            let mut names: Vec<Bytes> = page.iter().map(|field| field_name(&field.key.sort)).collect();
            names.retain(|name| !self.changes.contains_key(name));
            let originals = match old {
                Some(old) => {
                    let keys: Vec<Key> = names.iter().map(|name| old.field(self.key, name)).collect();
                    cx.records(&keys, Key::clone, false).await?
                }
                None => vec![None; names.len()],
            };
            self.copied_len += originals.iter().flatten().count() as u64;
            let deleted = names.into_iter().zip(originals).filter(|(_, original)| original.is_none());
            let deletes: Vec<Field> = deleted.map(|(name, _)| (name, None)).collect();
            self.write(cx, &deletes).await?;
            if next.is_none() {
                return Ok(());
            }
            from = next;
        }
    }

    /// Writes fields of the copy.
    async fn write(&mut self, cx: &Context, mut fields: &[Field]) -> Result<Vec<Change>, Failure> {
        let mut changes = Vec::with_capacity(fields.len());
        while !fields.is_empty() {
            self.registration.renew().await?;
            let size = |(name, value): &Field| name.len() + value.as_ref().map_or(0, Bytes::len);
            let len = part_len(self.key, &fields[..fields.len().min(FIELDS_MAX)], size);
            let mut batch = Batch::new();
            for (name, value) in &fields[..len] {
                let mutation = match value {
                    Some(value) => self.new.put_field(self.key, name, value.clone(), Expiry::Forever),
                    None => Mutation::delete(self.new.field(self.key, name)),
                };
                batch.push(if self.is_removal { mutation.overdrawing() } else { mutation });
            }
            if let WriteOutcome::Applied(written) = cx.keys.write(batch).await? {
                changes.extend(written);
            }
            fields = &fields[len..];
        }
        Ok(changes)
    }

    /// Commits the meta record, and drops the old generation. Returns false if another client has changed the hash.
    async fn switch(
        &mut self,
        cx: &Context,
        mutation: Option<Mutation>,
        version: u64,
    ) -> Result<bool, Failure> {
        self.registration.renew().await?;
        let registration = self.registration.clone();
        let work = move |cx: Context| {
            let (is_in_time, mutations) = (registration.check_age(), Vec::from_iter(mutation.clone()));
            async move {
                is_in_time?;
                cx.overwrite(mutations).await.map(|_| Reply::OK)
            }
        };
        let mut watched = self.progress.fields.clone();
        watched.extend(self.witness.clone());
        watched.insert(top(self.key), version);
        self.is_switching = true;
        let reply = cx.job(self.key, work).run_watching(watched.into()).await?;
        self.is_switching = false;
        Ok(reply == Reply::OK)
    }
}
