//! The handle through which one run of a closure reads and writes.

use super::commit::{is_same_table, other_client};
use super::overlay::Overlay;
use super::parts::check_records;
use crate::client::Core;
use crate::lock::LockFence;
use crate::table::ValueWanted;
use crate::{Check, Commit, Error, Key, Lock, Mutation, Record, Result, ScanOptions, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_types::{KeyRange, prefix_end};

/// One run of the closure of [`Client::transact`](crate::Client::transact). It is cheap to clone.
///
/// Reads are repeatable, and see the transaction's own writes. A record that it has written has the version 0, and an
/// estimated expiry. Writes stay in memory until the closure has returned.
#[derive(Clone, Debug)]
pub struct Transaction {
    core: Arc<Core>,
    /// It is `None` once the closure has returned. This is a leaf lock.
    work: Arc<Mutex<Option<Work>>>,
}

/// What a transaction has done so far.
#[derive(Debug, Default)]
pub(super) struct Work {
    pub tables: Vec<TableWork>,
    pub fences: Vec<LockFence>,
    /// False if all that was read is known to be of one moment.
    pub needs_validation: bool,
    /// How many records the checks count as.
    checked_records: usize,
}

#[derive(Debug)]
pub(super) struct TableWork {
    pub table: Table,
    pub overlay: Overlay,
    /// The spans that were scanned, where they consist of all keys with a prefix.
    pub prefixes: Vec<Bytes>,
    /// By their range, count and position, so that a repeated read adds none.
    checks: BTreeMap<(Bytes, Bytes, u64, u64), Check>,
}

impl Work {
    fn of(&mut self, table: &Table) -> &mut TableWork {
        let index =
            self.tables.iter().position(|known| is_same_table(&known.table, table)).unwrap_or_else(|| {
                let (overlay, prefixes, checks) = Default::default();
                self.tables.push(TableWork { table: table.for_transaction(), overlay, prefixes, checks });
                self.tables.len() - 1
            });
        &mut self.tables[index]
    }

    /// Records the checks of one read.
    fn add_checks(&mut self, table: &Table, checks: Vec<Check>, is_one_view: bool) -> Result<()> {
        self.needs_validation |= !is_one_view || self.checked_records > 0;
        for check in checks {
            let (KeyRange { start, end }, count) = (check.range(), check.wire().count);
            if self.of(table).checks.insert((start, end, count, check.wire().position), check).is_none() {
                self.checked_records += count.max(1) as usize;
            }
        }
        check_records(self.checked_records)
    }

    pub fn has_writes(&self) -> bool {
        !self.fences.is_empty() || self.tables.iter().any(|work| work.overlay.mutations().next().is_some())
    }

    pub fn add_checks_to(&self, mut commit: Commit) -> Commit {
        for work in &self.tables {
            commit =
                work.checks.values().fold(commit, |commit, check| commit.check(&work.table, check.clone()));
        }
        commit
    }

    /// The fences come first, so the index of a failed condition is an index into them.
    pub fn add_writes_to(&self, mut commit: Commit) -> Commit {
        for fence in &self.fences {
            commit = commit.write(&fence.table, fence.check.clone());
        }
        for work in &self.tables {
            commit = work
                .overlay
                .mutations()
                .fold(commit, |commit, write| commit.write(&work.table, write.clone()));
        }
        commit
    }
}

impl Transaction {
    pub(super) fn new(core: Arc<Core>) -> Self {
        Self { core, work: Arc::new(Mutex::new(Some(Work::default()))) }
    }

    /// Ends this run. Clones of the handle fail from now on.
    pub(super) fn finish(self) -> Work {
        self.work.lock().take().unwrap_or_default()
    }

    fn with<T>(&self, table: &Table, visit: impl FnOnce(&mut Work) -> Result<T>) -> Result<T> {
        if !Arc::ptr_eq(&self.core, &table.core) {
            return Err(other_client(table));
        }
        match self.work.lock().as_mut() {
            Some(work) => visit(work),
            None => Err(Error::invalid("the transaction has ended; use it only inside its closure")),
        }
    }

    /// Returns the record at `key`.
    pub async fn get(&self, table: &Table, key: impl Into<Key>) -> Result<Option<Record>> {
        Ok(self.read(table, vec![key.into()]).await?.pop().flatten())
    }

    /// Returns the records at `keys`, in their order. It reads from all their shards concurrently.
    pub async fn get_many<K: Into<Key>>(
        &self,
        table: &Table,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Record>>> {
        let keys = keys.into_iter().map(Into::into).collect();
        self.read(table, keys).await
    }

    fn read<'a>(&'a self, table: &'a Table, keys: Vec<Key>) -> BoxFuture<'a, Result<Vec<Option<Record>>>> {
        Box::pin(async move {
            let partitioning = table.partitioning();
            let encoded = keys.iter().map(|key| key.encode(partitioning)).collect::<Result<Vec<_>>>()?;
            let missing: BTreeMap<Bytes, Key> = self.with(table, |work| {
                let overlay = &work.of(table).overlay;
                Ok(encoded.iter().cloned().zip(keys).filter(|(encoded, _)| !overlay.knows(encoded)).collect())
            })?;
            if !missing.is_empty() {
                check_records(missing.len())?;
                let keys = missing.values().cloned().collect();
                // The refusal of a Redis value depends on this read too, so the read's checks are recorded first.
                let raw = table.with_tops();
                let (found, is_one_view) = raw.read_checked(keys, ValueWanted::Yes).await?;
                let (records, checks): (Vec<Option<Record>>, Vec<Check>) = found.into_iter().unzip();
                self.with(table, |work| {
                    work.add_checks(table, checks, is_one_view)?;
                    let overlay = &mut work.of(table).overlay;
                    for ((encoded, key), record) in missing.into_iter().zip(records) {
                        overlay.record_get(encoded, record.map(|record| (key, record)));
                    }
                    Ok(())
                })?;
            }
            let now_ms = self.core.time.stamp_ms();
            let records: Vec<Option<Record>> = self.with(table, |work| {
                let overlay = &work.of(table).overlay;
                encoded.iter().map(|key| overlay.get(key, now_ms)).collect()
            })?;
            table.refuse_redis_values(&encoded, &records)?;
            Ok(records)
        })
    }

    /// Returns the first `limit` records of a scan. The commit fails if a record has appeared, changed or gone among the keys
    /// that the scan has passed.
    pub async fn scan(
        &self,
        table: &Table,
        options: ScanOptions,
        limit: usize,
    ) -> Result<Vec<(Key, Record)>> {
        self.read_range(table, options, limit).await
    }

    fn read_range<'a>(
        &'a self,
        table: &'a Table,
        options: ScanOptions,
        limit: usize,
    ) -> BoxFuture<'a, Result<Vec<(Key, Record)>>> {
        Box::pin(async move {
            let ScanOptions { reverse, keys_only, page_len, .. } = options;
            let partitioning = table.partitioning();
            let mut scan = table.with_tops().scan(options)?;
            // The overlay needs every stored record of the keys that a page has passed, so the limit applies here.
            let limit = limit.min(std::mem::replace(&mut scan.options.limit, usize::MAX));
            let span = scan.options.span.encode(partitioning)?;
            self.with(table, |work| {
                if !span.start.is_empty() && span.end == prefix_end(&span.start) {
                    work.of(table).prefixes.push(span.start);
                }
                Ok(())
            })?;
            // A later get must return the same record, so the values are always read.
            scan.options.keys_only = false;
            let (mut records, mut wanted_min) = (Vec::new(), 1_usize);
            while let Some(mut passed) = scan.left.clone().filter(|_| records.len() < limit) {
                let wanted = (limit - records.len()).max(wanted_min);
                scan.options.page_len = u32::try_from(wanted).map_or(page_len, |wanted| wanted.min(page_len));
                let Some((page, check)) = scan.next_page_checked().await? else { break };
                // The hidden pages of a Redis value count towards the limit. An empty page also occurs at the end of a shard.
                let routes = table.serving_routes();
                let is_inside_shard = scan.position().is_some_and(|at| routes.locate(&at).range.start != at);
                wanted_min = if page.is_empty() && is_inside_shard { wanted.saturating_mul(2) } else { 1 };
                match &scan.left {
                    Some(left) if reverse => passed.start = left.end.clone(),
                    Some(left) => passed.end = left.start.clone(),
                    None => {}
                }
                let encode = |entry: (Key, Record)| Ok((entry.0.encode(partitioning)?, entry));
                let page = page.into_iter().map(encode).collect::<Result<Vec<_>>>()?;
                let mut visible = self.with(table, |work| {
                    // A page that ends early can have found its end in a second view.
                    work.add_checks(table, vec![check], scan.left.is_none())?;
                    let overlay = &mut work.of(table).overlay;
                    overlay.record_scan(passed.clone(), page);
                    overlay.scan(&passed, self.core.time.stamp_ms())
                })?;
                if reverse {
                    visible.reverse();
                }
                records.extend(visible);
            }
            records.truncate(limit);
            if keys_only {
                records.iter_mut().for_each(|(_, record)| record.value = Bytes::new());
            }
            table.refuse_scanned_paged_strings(&records)?;
            Ok(records)
        })
    }

    /// Makes the transaction commit only while `lock` is held. Otherwise it fails with [`Error::LockLost`] and writes nothing.
    /// The stores decide this at the commit, so it also holds if the process is paused after this call.
    pub fn fence(&self, lock: &Lock) -> Result<()> {
        let fence = lock.fence();
        self.with(&fence.table.clone(), |work| {
            work.fences.push(fence);
            if lock.is_held() { Ok(()) } else { Err(lock.lost_error()) }
        })
    }

    /// Writes a value when the transaction commits.
    pub fn put(&self, table: &Table, key: impl Into<Key>, value: impl Into<Bytes>) -> Result<()> {
        self.write(table, Mutation::put(key, value))
    }

    /// Removes a record when the transaction commits.
    pub fn delete(&self, table: &Table, key: impl Into<Key>) -> Result<()> {
        self.write(table, Mutation::delete(key))
    }

    /// Applies a mutation when the transaction commits. It must have no condition. A write to a key that the transaction does
    /// not read, such as an increment, never causes a conflict.
    pub fn write(&self, table: &Table, mutation: Mutation) -> Result<()> {
        if mutation.expect.is_some() {
            return Err(Error::invalid(
                "a mutation in a transaction cannot have a condition; read the key in the transaction instead",
            ));
        }
        let key = mutation.clone().encode(table.partitioning())?.key;
        self.with(table, |work| {
            work.of(table).overlay.write(key, Mutation { return_previous: false, ..mutation });
            Ok(())
        })
    }
}
