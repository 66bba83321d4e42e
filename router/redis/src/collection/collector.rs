//! Removes the pages of collections that were deleted, replaced or have expired, and the fields of such hashes.
//!
//! Before a collection gets its first page, or a hash in the old form becomes large, its generation is entered in a registry in
//! the same table:
//!
//! ```text
//! (FF "undb:paged", generation u64)    kind 8: time of registration u64 | the collection's key
//! ```
//! The time is 0 once the write that registered the generation has ended.
//!
//! Every proxy walks the registries of its tables. If a key's top record does not name an entry's generation, it never will
//! again, because generations are not reused. The pages are removed first and the entry last, so a crash loses no work.
//!
//! ## The registry
//!
//! Pages have no TTL, because changing one would take time in proportion to the collection. The pages of an entry are removed
//! once its key no longer refers to them. This one mechanism covers `DEL`, expiry, `SET`, other APIs and crashes. An entry
//! whose write has not ended is left alone for five minutes, because its commit may yet arrive.
//!
//! The registry is one hash key, and so is in one shard. It has one entry of 16 bytes plus the key for each value with
//! pages. Each proxy checks 256 entries of a table about every 25 seconds. It continues for as long as a tenth of
//! them are garbage, or the table is full. Links and backups copy the registry like other records.

use super::top::{is_collection, summary};
use super::{Header, KIND_REGISTRY, PageId};
use crate::Failure;
use crate::command::top;
use crate::keyspace::{Fields, Found, Keyspace};
use bytes::{Buf, Bytes};
use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_runtime::Shutdown;
use undb_sdk::{Batch, ErrorCode, Expect, Expiry, Key, Mutation, PutOptions};

/// The hash key of the registry.
pub const REGISTRY: Bytes = Bytes::from_static(undb_types::redis_kind::REGISTRY);
/// It leaves half of the minute within which a full table gets its space back for the removal itself.
const INTERVAL: Duration = Duration::from_secs(25);
/// How long one visit searches the registry of a full table that has little garbage.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// How many tables are visited, and how many values of each are removed, concurrently.
const CONCURRENCY: usize = 16;
/// A younger entry may belong to a transaction that has yet to commit. It is far longer than `COMMIT_TIME_MAX`.
const GRACE_MS: u64 = 5 * 60 * 1000;
const ENTRIES_AT_ONCE: usize = 256;
/// Earlier releases set this bit in the time of a hash or a paged string.
const LEVEL_4_ENTRY: u64 = 1 << 63;

fn entry_key(generation: u64) -> Key {
    Key::new(REGISTRY, Bytes::copy_from_slice(&generation.to_be_bytes()))
}

/// Returns the deletion of a generation's entry.
pub fn unregister(generation: u64) -> Mutation {
    Mutation::delete(entry_key(generation))
}

/// Returns the registry's entry for a generation. The collector leaves it alone for five minutes from `time_ms`.
pub fn register(key: &Bytes, generation: u64, time_ms: u64) -> Mutation {
    let value = Bytes::from([&time_ms.to_be_bytes()[..], key].concat());
    Mutation::put_with(
        entry_key(generation),
        value,
        PutOptions::new().kind(KIND_REGISTRY).expiry(Expiry::Forever),
    )
}

#[derive(Clone)]
struct Watched {
    keys: Arc<dyn Keyspace>,
    /// Where the next look at the registry begins.
    from: Option<Bytes>,
}

/// The tables whose registries this proxy walks.
#[derive(Default)]
pub struct Collector(Mutex<HashMap<String, Watched>>);

impl Collector {
    /// Adds a table, which must not be confined to a user.
    pub fn watch(&self, name: &str, keys: Arc<dyn Keyspace>) {
        let mut tables = self.0.lock();
        match tables.get_mut(name) {
            Some(table) => table.keys = keys,
            None => {
                // Proxies begin at different places, so that more of them cover a large registry sooner.
                let from = Some(Bytes::copy_from_slice(&rand::random::<[u8; 8]>()));
                tables.insert(name.into(), Watched { keys, from });
            }
        }
    }

    /// Runs until the proxy shuts down.
    pub async fn run(self: Arc<Self>, shutdown: Shutdown) {
        let work = async {
            loop {
                tokio::time::sleep(INTERVAL.mul_f64(rand::random_range(0.8..1.2))).await;
                let names: Vec<String> = self.0.lock().keys().cloned().collect();
                futures::stream::iter(names).for_each_concurrent(CONCURRENCY, |name| self.visit(name)).await;
            }
        };
        tokio::select! {
            () = work => {}
            () = shutdown.begun() => {}
        }
    }

    async fn visit(&self, name: String) {
        let Some(Watched { keys, from }) = self.0.lock().get(&name).cloned() else { return };
        match collect(&*keys.at_primary().unwrap_or(keys), from).await {
            Ok(next) => {
                self.0.lock().entry(name).and_modify(|table| table.from = next);
            }
            Err(Failure(_, ErrorCode::TableNotFound, _)) => drop(self.0.lock().remove(&name)),
            // A standby refuses, and so does a table that is unavailable.
            Err(failure) => {
                tracing::debug!(table = name, reason = %failure.0, "failed to remove unused pages; retrying later");
            }
        }
    }
}

/// Looks at the next part of a registry, and continues for as long as it finds much to remove or the table is full. Returns where
/// the next call should begin, or `None` for the beginning.
pub async fn collect(keys: &dyn Keyspace, mut from: Option<Bytes>) -> Result<Option<Bytes>, Failure> {
    let (began, mut has_skipped_start) = (Instant::now(), from.is_some());
    loop {
        let asked = Fields { hash: REGISTRY, prefix: Bytes::new(), from, values: true };
        let (entries, next) = keys.fields(asked, ENTRIES_AT_ONCE).await?;
        let has_much_garbage = remove_unused(keys, &entries).await? * 10 >= entries.len();
        let continues = match next {
            None => std::mem::take(&mut has_skipped_start),
            Some(_) => has_much_garbage || (began.elapsed() < SEARCH_TIME_MAX && is_full(keys).await),
        };
        if !continues {
            return Ok(next);
        }
        from = next;
    }
}

/// Returns true if the table refuses puts because of its quota. The put that finds this out is never applied.
async fn is_full(keys: &dyn Keyspace) -> bool {
    let probe = register(&REGISTRY, 0, 0).when(Expect::Present);
    keys.write(Batch::new().and(probe)).await.is_err_and(|failure| failure.1 == ErrorCode::TableFull)
}

/// An entry that no write in progress can need.
#[derive(Clone)]
struct Entry {
    key: Bytes,
    generation: u64,
    version: u64,
}

/// Returns how many of the entries it has removed, together with their pages.
async fn remove_unused(keys: &dyn Keyspace, entries: &[Found]) -> Result<usize, Failure> {
    let now_ms = keys.now_ms().unwrap_or(0);
    let due = |entry: &Found| {
        let (generation, mut key) = (entry.key.sort.clone().try_get_u64().ok()?, entry.record.value.clone());
        let is_old = now_ms.saturating_sub(key.try_get_u64().ok()? & !LEVEL_4_ENTRY) > GRACE_MS;
        let version = entry.record.version;
        (is_old && entry.record.kind == KIND_REGISTRY).then_some(Entry { key, generation, version })
    };
    let unused = unused_among(keys, entries.iter().filter_map(due).collect()).await?;
    for part in unused.chunks(CONCURRENCY) {
        let mut removals = Vec::with_capacity(part.len());
        for entry in part {
            removals.push(remove(keys, entry));
        }
        join_all(removals).await.into_iter().collect::<Result<(), Failure>>()?;
    }
    Ok(unused.len())
}

/// Removes the pages of an entry, and then the entry.
async fn remove(keys: &dyn Keyspace, entry: &Entry) -> Result<(), Failure> {
    // IMPORTANT: the top record is read again after a page has been seen. A restore loads one shard at a time, so a
    // collection can arrive with all its pages long after its entry.
    if let Some(prefix) = stored_parts(keys, &entry.key, entry.generation).await? {
        if unused_among(keys, vec![entry.clone()]).await?.is_empty() {
            return Ok(());
        }
        keys.drop_fields(entry.key.clone(), prefix).await?;
    }
    // An entry that has been renewed since it was read must stay.
    let delete = unregister(entry.generation).when(Expect::Version(entry.version));
    keys.write(Batch::new().and(delete)).await.map(drop)
}

/// Returns the entries whose keys no longer have their generations.
async fn unused_among(keys: &dyn Keyspace, entries: Vec<Entry>) -> Result<Vec<Entry>, Failure> {
    let read =
        |entries: &[Entry], values| keys.get(entries.iter().map(|entry| top(&entry.key)).collect(), values);
    let (mut candidates, mut unused) = (Vec::new(), Vec::new());
    // A key may hold a large string by now, whose value is not read.
    let heads = if entries.is_empty() { Vec::new() } else { read(&entries, false).await? };
    for (entry, head) in entries.into_iter().zip(heads) {
        if head.as_ref().is_some_and(is_collection) { candidates.push(entry) } else { unused.push(entry) }
    }
    let tops = if candidates.is_empty() { Vec::new() } else { read(&candidates, true).await? };
    for (entry, record) in candidates.into_iter().zip(tops) {
        // A top record of a later format is assumed to use the generation.
        let is_in_use = record
            .filter(is_collection)
            .is_some_and(|record| summary(&record).is_none_or(|(current, _)| current == entry.generation));
        if !is_in_use {
            unused.push(entry);
        }
    }
    Ok(unused)
}

/// Returns what the sort keys of the generation's pages or fields begin with, if it has any.
async fn stored_parts(keys: &dyn Keyspace, key: &Bytes, generation: u64) -> Result<Option<Bytes>, Failure> {
    for prefix in [PageId::prefix(generation), Header::prefix_of(generation)] {
        let asked = Fields { hash: key.clone(), prefix: prefix.clone(), from: None, values: false };
        if !keys.fields(asked, 1).await?.0.is_empty() {
            return Ok(Some(prefix));
        }
    }
    Ok(None)
}
