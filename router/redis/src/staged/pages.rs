//! The pages that a transaction reads and replaces, and how they are committed together with its records.
//!
//! Pages need no conditions, because the top record's version covers them. If they do not fit into the transaction's batch, new
//! pages are written before it and replaced ones are removed after it. A crash in between leaves only pages that nothing refers
//! to, and they are removed with their collection.

use super::registration::{Generation, Registration};
use super::{Staged, version};
use crate::Failure;
use crate::collection::{KIND_PAGE, PageCache, PageId};
use crate::command::{Context, top};
use crate::keyspace::Keyspace;
use crate::room::Unwritten;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use undb_sdk::{Batch, ErrorCode, Expect, Expiry, Key, Mutation, PutOptions, WriteOutcome};
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX, LARGE_BATCH_LEN_MAX};

/// The most bytes of pages that one transaction reads, and the most that it writes.
pub const BYTES_MAX: usize = 128 << 20;
const READ_AT_ONCE: usize = 512;
/// What a mutation counts for in addition to its key and value.
const MUTATION_BYTES: usize = 64;

/// Returns true if a write that fails in this way has certainly not been applied.
pub fn is_refusal(failure: &Failure) -> bool {
    use ErrorCode::{
        DiskFull, InvalidArgument, NotSupported, PermissionDenied, QuotaExceeded, TableFull, TooLarge,
        WrongKind,
    };
    matches!(
        failure.1,
        InvalidArgument
            | TooLarge
            | PermissionDenied
            | WrongKind
            | QuotaExceeded
            | DiskFull
            | TableFull
            | NotSupported
    )
}

/// Where pages come from. All attempts of a transaction share it, so a large read needs fewer pages with each attempt.
#[derive(Default)]
pub struct PageSource {
    cache: Arc<PageCache>,
    /// The table without the user's restrictions, for the registry. `None` stands for the transaction's own table.
    whole: Option<Arc<dyn Keyspace>>,
    /// The pages that were read from the table, and their size.
    fetched: Mutex<(HashMap<PageId, Bytes>, usize)>,
    /// Counts the fetched pages against the memory that the proxy has for all its clients.
    unwritten: Option<Arc<Unwritten>>,
    /// Lifts the limit on the size of a write.
    is_import: bool,
}

impl PageSource {
    /// Uses the proxy's cache.
    pub fn new(cx: &Context) -> Arc<Self> {
        Arc::new(Self {
            cache: cx.collections.pages.clone(),
            whole: Some(cx.whole.clone()),
            fetched: Mutex::default(),
            unwritten: Some(cx.unwritten.clone()),
            is_import: cx.collections.is_import,
        })
    }

    fn get(&self, id: PageId) -> Option<Bytes> {
        let fetched = self.fetched.lock().0.get(&id).cloned();
        fetched.or_else(|| self.cache.get(id))
    }
}

/// An unconditional mutation, and what it adds to the size of a batch.
type SizedMutation = (Mutation, usize);

/// What a transaction does to pages. Each comes with the key of its collection.
#[derive(Default)]
pub(super) struct PageChanges {
    added: HashMap<PageId, (Bytes, Bytes)>,
    added_bytes: usize,
    removed: Vec<(PageId, Bytes)>,
    registered: Vec<Generation>,
    /// How many stored pages of each generation it has replaced.
    replaced: HashMap<u64, usize>,
    /// The entries that cover the pages which it has written ahead of its commit.
    written_ahead: Vec<Registration>,
    /// How many more pages it may read before they are needed.
    read_ahead_left: usize,
}

impl PageChanges {
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.registered.is_empty()
    }
}

impl Staged {
    /// Returns the size of the pages that it has added and not written yet.
    pub fn new_page_bytes(&self) -> usize {
        self.state.lock().pages.added_bytes
    }

    /// Returns how many stored pages of a collection it has replaced.
    pub fn replaced_pages(&self, generation: u64) -> usize {
        self.state.lock().pages.replaced.get(&generation).copied().unwrap_or(0)
    }

    /// Returns how many of these pages it has not added itself.
    pub fn count_stored_pages(&self, generation: u64, numbers: &[u64]) -> usize {
        let added = &self.state.lock().pages.added;
        numbers.iter().filter(|number| !added.contains_key(&PageId { generation, number: **number })).count()
    }

    /// Writes the pages of a new collection now, and forgets all pages that it has read, so that a copy needs little memory.
    /// Nothing refers to them until the commit, and the collector removes them if there is none.
    pub async fn write_pages_ahead(&self, key: &Bytes, generation: u64) -> Result<(), Failure> {
        let (puts, overdraws, mut registrations) = {
            let state = &mut *self.state.lock();
            let own = state.pages.added.extract_if(|id, _| id.generation == generation);
            let puts: Vec<SizedMutation> =
                own.map(|(id, (key, page))| put_page(id, &key, &page, state.may_overdraw)).collect();
            state.pages.added_bytes = state.pages.added.values().map(|(_, page)| page.len()).sum();
            (puts, state.may_overdraw, std::mem::take(&mut state.pages.written_ahead))
        };
        *self.source.fetched.lock() = Default::default();
        let written = async {
            if !registrations.iter().any(|registration| registration.covers(generation)) {
                let generations = vec![(key.clone(), generation)];
                registrations.push(
                    Registration::new(&self.table, self.registry(), self.own_ms, generations, overdraws)
                        .await?,
                );
            }
            for batch in batches(puts) {
                for registration in &mut registrations {
                    registration.renew().await?;
                }
                self.table.write_atomic(batch, Vec::new()).await?;
            }
            Ok(())
        };
        let written = written.await;
        self.state.lock().pages.written_ahead = registrations;
        written.map_err(|failure| self.fail(failure))
    }

    /// Returns the name under which the proxy remembers a page. It depends on the table and the key, because an SDK client can
    /// store a page with any id under a key of its own, and that page must not pass for the page of another key.
    fn cached_as(&self, key: &Bytes, id: PageId) -> PageId {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        PageId { generation: HASHER.hash_one((self.table.scope().0, key, id.generation)), ..id }
    }

    /// Lets the transaction read this many pages that its later commands may need.
    pub fn allow_read_ahead(&self, pages: usize) {
        self.state.lock().pages.read_ahead_left = pages;
    }

    /// If one of the `needed` pages is not in memory, returns those of the `nearby` ones that are not either, unless they are too
    /// many. After another proxy's commit, they are the pages that it has changed.
    pub fn plan_read_ahead(
        &self,
        key: &Bytes,
        needed: &[PageId],
        nearby: impl Iterator<Item = PageId>,
    ) -> Vec<PageId> {
        let PageChanges { added, read_ahead_left, .. } = &mut self.state.lock().pages;
        let is_lacking =
            |id: &PageId| !added.contains_key(id) && self.source.get(self.cached_as(key, *id)).is_none();
        if *read_ahead_left == 0 || !needed.iter().any(is_lacking) {
            return Vec::new();
        }
        let mut lacking: Vec<PageId> = nearby.filter(is_lacking).take(*read_ahead_left + 1).collect();
        let left = read_ahead_left.checked_sub(lacking.len());
        if left.is_none() {
            lacking.clear();
        }
        *read_ahead_left = left.unwrap_or(0);
        lacking
    }

    /// Returns pages of a collection whose top record this transaction has read.
    pub async fn read_pages(&self, key: &Bytes, ids: &[PageId]) -> Result<Vec<Bytes>, Failure> {
        let mut pages: Vec<Option<Bytes>> = {
            let state = self.state.lock();
            let own = |id: &PageId| state.pages.added.get(id).map(|(_, page)| page.clone());
            ids.iter().map(|id| own(id).or_else(|| self.source.get(self.cached_as(key, *id)))).collect()
        };
        let missing: Vec<usize> = (0..ids.len()).filter(|index| pages[*index].is_none()).collect();
        let (mut rest, mut at_once) = (&missing[..], READ_AT_ONCE);
        while !rest.is_empty() {
            let (part, behind) = rest.split_at(rest.len().min(at_once));
            let keys = part.iter().map(|index| ids[*index].key(key)).collect();
            let records = match self.noted(self.table.get(keys, true).await) {
                Err(Failure(_, ErrorCode::TooLarge, _)) if at_once > 1 => {
                    at_once = at_once.div_ceil(4);
                    continue;
                }
                records => records?,
            };
            let mut guard = self.source.fetched.lock();
            let (fetched, bytes) = &mut *guard;
            for (index, record) in part.iter().zip(records) {
                let Some(page) = record.map(|record| record.value) else { continue };
                let name = self.cached_as(key, ids[*index]);
                // A read of a whole large collection would only displace the pages that are in use.
                if missing.len() <= READ_AT_ONCE {
                    self.source.cache.insert(name, &page);
                }
                *bytes += page.len();
                fetched.insert(name, page.clone());
                pages[*index] = Some(page);
            }
            let bytes = *bytes;
            drop(guard);
            if bytes > BYTES_MAX {
                let max = BYTES_MAX >> 20;
                // The whole transaction fails, or each of its later commands would add more pages.
                return Err(self.fail(Failure::new(format!(
                    "ERR a command or transaction reads at most {max} MiB of collections; use ranges or a scan"
                ))));
            }
            if let Some(Err(failure)) = self.source.unwritten.as_ref().map(|held| held.grow_to(bytes)) {
                return Err(self.fail(failure));
            }
            rest = behind;
        }
        match pages.into_iter().collect() {
            Some(pages) => Ok(pages),
            None => Err(self.lacks_page(key).await),
        }
    }

    /// A page is missing because a later write has replaced it, unless the top record is still the same.
    async fn lacks_page(&self, key: &Bytes) -> Failure {
        let now = match self.noted(self.table.get(vec![top(key)], false).await) {
            Ok(mut found) => version(found.pop().flatten().as_ref()),
            Err(failure) => return failure,
        };
        let mut state = self.state.lock();
        let is_same =
            state.records.get(&top(key)).is_some_and(|staging| version(staging.found.as_ref()) == now);
        state.is_torn |= !is_same;
        if is_same { Failure::CORRUPT_COLLECTION } else { Failure::CONTENDED }
    }

    /// Adds pages to a collection, and removes others. The caller must also write its top record.
    pub fn replace_pages(
        &self,
        key: &Bytes,
        generation: u64,
        added: Vec<(u64, Bytes)>,
        removed: Vec<u64>,
    ) -> Result<(), Failure> {
        let mut state = self.state.lock();
        state.writes += 1;
        let pages = &mut state.pages;
        for id in removed.into_iter().map(|number| PageId { generation, number }) {
            match pages.added.remove(&id) {
                Some((_, page)) => pages.added_bytes -= page.len(),
                None => {
                    pages.removed.push((id, key.clone()));
                    *pages.replaced.entry(generation).or_default() += 1;
                }
            }
        }
        for (number, page) in added {
            pages.added_bytes += page.len();
            pages.added.insert(PageId { generation, number }, (key.clone(), page));
        }
        if pages.added_bytes <= BYTES_MAX || self.source.is_import {
            return Ok(());
        }
        state.pages = PageChanges::default();
        let message =
            format!("ERR a command or transaction writes at most {} MiB of collections", BYTES_MAX >> 20);
        Err(state.failure.get_or_insert(Failure::new(message)).clone())
    }

    /// Enters a generation in the collector's registry before the commit.
    pub fn register(&self, key: &Bytes, generation: u64) {
        self.state.lock().pages.registered.push((key.clone(), generation));
    }

    /// Writes the transaction's batch, of about `bytes`, together with its pages. The index of a failed condition is one of `records`.
    pub(super) async fn write_with_pages(
        &self,
        mut records: Vec<Mutation>,
        bytes: usize,
        is_shrinking: bool,
    ) -> Result<WriteOutcome, Failure> {
        if records.len() > LARGE_BATCH_LEN_MAX {
            let message = format!(
                "ERR a transaction watches, reads and writes at most {LARGE_BATCH_LEN_MAX} records, but this one has {}; use \
                 fewer keys or fields",
                records.len()
            );
            return Err(Failure(message.into(), ErrorCode::TooLarge, None));
        }
        let changes = std::mem::take(&mut self.state.lock().pages);
        // A commit that only drains collections may exceed a quota, so that a full table can be emptied.
        let may_overdraw = |mutation: Mutation| if is_shrinking { mutation.overdrawing() } else { mutation };
        let delete = |key: Key| (Mutation::delete(&key), key.hash.len() + key.sort.len() + MUTATION_BYTES);
        let puts: Vec<_> =
            changes.added.iter().map(|(id, (key, page))| put_page(*id, key, page, is_shrinking)).collect();
        let mut deletes: Vec<_> = changes.removed.iter().map(|(id, key)| delete(id.key(key))).collect();

        let generations = changes.registered.clone();
        let mut registration =
            Registration::new(&self.table, self.registry(), self.own_ms, generations, is_shrinking).await?;
        let is_together = records.len() + puts.len() + deletes.len() <= BATCH_LEN_MAX
            && bytes + puts.iter().chain(&deletes).map(|(_, bytes)| bytes).sum::<usize>()
                <= BATCH_BYTES_MAX / 2;
        let prepared = async {
            if is_together {
                records.extend(
                    puts.into_iter().chain(std::mem::take(&mut deletes)).map(|(mutation, _)| mutation),
                );
            } else {
                for puts in self.by_shard(puts) {
                    // FLUSHDB may remove the pages before the commit, which the condition on a key that was absent would not notice.
                    let first = puts.first().filter(|_| records.len() < LARGE_BATCH_LEN_MAX);
                    records.extend(first.map(|(put, _)| Mutation::check(put.key(), Expect::Present)));
                    for batch in batches(puts) {
                        registration.renew().await?;
                        self.table.write_atomic(batch, Vec::new()).await?;
                    }
                }
            }
            changes.written_ahead.iter().try_for_each(Registration::check_age)?;
            let checks = self.listing_checks().await?;
            registration.check_age().map(|()| checks)
        };
        let outcome = match prepared.await {
            Ok(Some(checks)) => {
                let batch: Batch = records.into_iter().map(may_overdraw).collect();
                match self.write_commit(batch, checks).await {
                    // The batch may have been applied, so its pages must stay.
                    Err(failure) if !is_refusal(&failure) => return Err(failure),
                    outcome => outcome,
                }
            }
            Ok(None) => Ok(WriteOutcome::ConditionFailed { index: records.len(), current: None }),
            Err(failure) => Err(failure),
        };
        let is_applied = outcome.as_ref().is_ok_and(WriteOutcome::is_applied);
        if is_applied {
            changes.removed.iter().for_each(|(id, key)| self.source.cache.remove(self.cached_as(key, *id)));
            changes
                .added
                .iter()
                .for_each(|(id, (key, page))| self.source.cache.insert(self.cached_as(key, *id), page));
        } else if !is_together {
            deletes = changes.added.iter().map(|(id, (key, _))| delete(id.key(key))).collect();
        }
        if let Err(failure) = self.remove_unused(deletes).await {
            tracing::debug!(reason = %failure.0, "unused pages remain until their collection is deleted");
        }
        // After another error, a write of pages may still arrive.
        if outcome.as_ref().err().is_none_or(is_refusal) {
            registration.release().await;
        }
        outcome
    }

    async fn remove_unused(&self, deletes: Vec<SizedMutation>) -> Result<(), Failure> {
        for deletes in self.by_shard(deletes) {
            self.until_applied(deletes.iter().map(|(delete, _)| delete.key().hash.clone()).collect()).await?;
            for batch in batches(deletes) {
                self.table.write_atomic(batch, Vec::new()).await?;
            }
        }
        Ok(())
    }

    /// Waits until the shards of some keys have applied the commit.
    ///
    /// IMPORTANT: a commit across shards is answered while its keys are still locked, and a read waits for the lock. If the old
    /// pages were removed before that, a backup or a link could get the old top record without them.
    pub(super) async fn until_applied(&self, mut keys: Vec<Bytes>) -> Result<(), Failure> {
        keys.sort_unstable();
        keys.dedup();
        self.table.get(keys.iter().map(top).collect(), false).await.map(drop)
    }

    /// Returns the table with the proxy's own rights.
    pub(super) fn registry(&self) -> &Arc<dyn Keyspace> {
        self.source.whole.as_ref().unwrap_or(&self.table)
    }

    /// Divides mutations by their shards, and keeps their order.
    fn by_shard(&self, mutations: Vec<SizedMutation>) -> Vec<Vec<SizedMutation>> {
        let keys: Vec<Key> = mutations.iter().map(|(mutation, _)| mutation.key().clone()).collect();
        let mut shards = BTreeMap::<usize, Vec<SizedMutation>>::new();
        for (shard, mutation) in self.shards_of(&keys).into_iter().zip(mutations) {
            shards.entry(shard).or_default().push(mutation);
        }
        shards.into_values().collect()
    }
}

fn put_page(id: PageId, key: &Bytes, page: &Bytes, overdraws: bool) -> SizedMutation {
    let put = Mutation::put_with(
        id.key(key),
        page.clone(),
        PutOptions::new().kind(KIND_PAGE).expiry(Expiry::Forever),
    );
    (if overdraws { put.overdrawing() } else { put }, key.len() + page.len() + MUTATION_BYTES)
}

/// Puts mutations of one shard into as few batches as the limits allow.
fn batches(mutations: Vec<SizedMutation>) -> Vec<Batch> {
    let (mut rest, mut batches) = (mutations.into_iter().peekable(), Vec::new());
    while let Some((first, mut bytes)) = rest.next() {
        let mut batch = Batch::new().and(first);
        while let Some((next, size)) =
            rest.next_if(|(_, size)| batch.len() < BATCH_LEN_MAX && bytes + size <= BATCH_BYTES_MAX / 4)
        {
            batch.push(next);
            bytes += size;
        }
        batches.push(batch);
    }
    batches
}
