//! Copies a hash of any size inside a transaction.
//!
//! The fields go to the table at once, a page at a time, under a new and registered generation. Only the commit of the header
//! makes them visible, but the transaction's later commands can read them. After a crash, the collector removes them.
//!
//! The commit must fail if a field of the source has changed. It checks each field if it can. Otherwise the source must be marked
//! as `HashFormat::Copying`, so that the version of its header covers all fields.

use super::pages::{MUTATION_BYTES, batches};
use super::{Registration, Staged};
use crate::Failure;
use crate::command::{FIELDS_MAX, Hash, HashFormat, top};
use crate::keyspace::{Fields, Found, Keyspace};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_sdk::{Batch, Expect, Expiry, Key, Mutation, Record};
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX, LARGE_BATCH_LEN_MAX};

/// The most fields of a copied hash that a commit checks. They take just under half of its mutations.
const CHECKED_FIELDS_MAX: u64 = 24_000;

/// The copies that a transaction has begun.
#[derive(Default)]
pub(super) struct Copies {
    targets: Vec<(Bytes, Hash, Registration)>,
    /// The conditional writes that clear the marks of the sources.
    unmarks: Vec<Mutation>,
    pub may_be_committed: bool,
}

/// The result of `Staged::copy_fields`.
pub enum Copied {
    /// The fields of this hash are written. The caller must stage its header.
    To(Hash),
    /// The caller must mark the source outside the transaction, which then runs again.
    NeedsMark,
}

impl Staged {
    /// Returns the table outside the transaction, with its turn and with the proxy's own rights.
    pub fn outside(&self) -> Arc<dyn Keyspace> {
        self.table.unconfined().unwrap_or_else(|| self.table.clone())
    }

    /// Makes the transaction run again, and returns the failure that ends its current command.
    pub fn repeat(&self) -> Failure {
        self.state.lock().is_torn = true;
        self.fail(Failure::CONTENDED)
    }

    /// Writes the fields that the hash under `from` has in this transaction to a new generation under `to`.
    pub async fn copy_fields(&self, from: &Bytes, source: Hash, to: &Bytes) -> Result<Copied, Failure> {
        self.failure().map_or(Ok(()), Err)?;
        let mut target = Hash::written_ahead();
        // This comes first, because it refuses a user who may not write the target.
        let generations = vec![(to.clone(), target.generation)];
        let registration =
            Registration::new(&self.table, self.registry(), self.own_ms, generations, false).await?;
        self.state.lock().copies.targets.push((to.clone(), target, registration));

        let unchecked = self.fields_to_check(from, source);
        let room = (LARGE_BATCH_LEN_MAX - BATCH_LEN_MAX).saturating_sub(self.record_count());
        if unchecked > CHECKED_FIELDS_MAX.min(room as u64) {
            return Ok(Copied::NeedsMark);
        }
        let (own, mut next, mut key_bytes) = (self.own_values(from, source), None, 0);
        loop {
            let asked = Fields { hash: from.clone(), prefix: source.prefix(), from: next, values: true };
            let (page, behind) = self.table.fields(asked, FIELDS_MAX).await?;
            self.state.lock().moments += 1;
            let mut fields = Vec::with_capacity(page.len());
            for Found { key, mut record } in
                page.into_iter().filter(|found| !own.contains_key(&found.key.sort))
            {
                fields.push((key.sort.clone(), std::mem::take(&mut record.value)));
                if unchecked > 0 {
                    key_bytes += encoded_len_max(&key);
                    // A slice would keep the page's values in memory.
                    self.remember(
                        Key::new(from.clone(), Bytes::copy_from_slice(&key.sort)),
                        Some(record),
                        false,
                    )?;
                }
            }
            if key_bytes > BATCH_BYTES_MAX / 2 {
                return Ok(Copied::NeedsMark);
            }
            self.write_fields(to, &mut target, fields).await?;
            next = behind;
            if next.is_none() {
                break;
            }
        }
        let own = own.into_iter().filter_map(|(sort, record)| Some((sort, record?.value))).collect();
        self.write_fields(to, &mut target, own).await?;
        // If the source has only been deleted meanwhile, the transaction turns out to be outdated, and runs again.
        if target.len == 0 { Err(Failure::CORRUPT_COLLECTION) } else { Ok(Copied::To(target)) }
    }

    /// Returns how many fields of a source the commit must check. A marked source is noted for `unmark_sources` instead.
    fn fields_to_check(&self, key: &Bytes, source: Hash) -> u64 {
        let mut state = self.state.lock();
        let found = state.records.get(&top(key)).and_then(|staging| staging.found.as_ref());
        let stored = found.and_then(|record| Some((Hash::decode(&record.value).ok()?, record.version)));
        match stored.filter(|(stored, _)| stored.generation == source.generation) {
            Some((stored, version)) if stored.format == HashFormat::Copying => {
                let unmark = Hash { format: HashFormat::Registered, ..stored }.put(key, Expiry::Keep);
                state.copies.unmarks.push(unmark.when(Expect::Version(version)).overdrawing());
                0
            }
            Some((stored, _)) if !self.watched.contains_key(&top(key)) => stored.len,
            // WATCH covers all fields, and no other client can write a generation that this transaction has created.
            _ => 0,
        }
    }

    /// Returns the fields that the transaction has put or deleted, by their sort keys.
    fn own_values(&self, key: &Bytes, hash: Hash) -> BTreeMap<Bytes, Option<Record>> {
        let (state, prefix) = (self.state.lock(), hash.prefix());
        let behind = state.records.range(hash.field(key, b"")..);
        behind
            .take_while(|(field, _)| field.hash == *key && field.sort.starts_with(&prefix))
            .filter(|(_, staging)| staging.written.is_some() && !staging.lacks_value())
            .map(|(field, staging)| (field.sort.clone(), staging.now().cloned()))
            .collect()
    }

    /// Adds fields to a copy. Each has the sort key that it has in the source.
    async fn write_fields(
        &self,
        key: &Bytes,
        hash: &mut Hash,
        fields: Vec<(Bytes, Bytes)>,
    ) -> Result<(), Failure> {
        let (mut puts, prefix_len) = (Vec::with_capacity(fields.len()), hash.prefix().len());
        for (sort, value) in fields {
            let put = hash.put_field(key, &sort[prefix_len..], value.clone(), Expiry::Forever);
            let bytes = encoded_len_max(put.key()) + value.len() + MUTATION_BYTES;
            puts.push((put, bytes));
        }
        let first = puts.first().filter(|_| hash.len == 0).map(|(put, _)| put.key().clone());
        hash.len += puts.len() as u64;
        for batch in batches(puts) {
            self.renew_copies().await?;
            self.table.write(batch).await?;
        }
        // The read makes the commit fail if FLUSHDB has removed the copy.
        if let Some(first) = first
            && self.get(vec![first], false).await?.pop().flatten().is_none()
        {
            return Err(self.repeat());
        }
        Ok(())
    }

    /// Keeps the collector away from the copies. It fails if it is too late for that.
    pub(super) async fn renew_copies(&self) -> Result<(), Failure> {
        let mut targets = self.state.lock().copies.targets.clone();
        for (_, _, registration) in &mut targets {
            registration.renew().await?;
        }
        self.state.lock().copies.targets = targets;
        Ok(())
    }

    /// Hands the copies of a transaction that has committed over to the collector.
    pub(super) async fn release_copies(&self) {
        let targets = self.state.lock().copies.targets.clone();
        for (_, _, registration) in targets {
            registration.release().await;
        }
    }

    /// Clears the marks of the sources that have not changed. A mark that stays only costs each write one more record.
    pub(super) async fn unmark_sources(&self) {
        let unmarks = std::mem::take(&mut self.state.lock().copies.unmarks);
        for unmark in unmarks {
            if let Err(failure) = self.outside().write(Batch::new().and(unmark)).await {
                tracing::debug!(reason = %failure.0, "a hash that was copied keeps its mark");
            }
        }
    }

    /// Removes the copies of a transaction that has ended, unless it may have committed.
    pub async fn remove_unused_copies(&self) {
        let Copies { targets, may_be_committed, .. } = std::mem::take(&mut self.state.lock().copies);
        if may_be_committed {
            return;
        }
        for (key, hash, _) in targets {
            if let Err(failure) = self.table.drop_fields(key, hash.prefix()).await {
                tracing::debug!(reason = %failure.0, "an unused copy of a hash is left to the collector");
            }
        }
    }
}

/// A hash tag and zero bytes can each double a key.
fn encoded_len_max(key: &Key) -> usize {
    4 * key.hash.len() + key.sort.len()
}
