//! The catalog as a process knows it, how an empty table becomes a graph, and fresh ids.

use futures::future::BoxFuture;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use undb_graph_model::{Error, Result};
use undb_sdk::{Batch, Expect, Key, Mutation, Partitioning, Record, ScanOptions, WriteOutcome};

use super::requests::put;
use crate::GraphTable;
use crate::error::{damaged, from_sdk, recreated, unwritten};
use crate::layout::catalog::{Catalog, Protocol, catalog_key, ids_key, probe_key, spread_span};

const FIRST_ID: i64 = 1 << 52;
const ID_BLOCK_LEN: i64 = 4096;
/// More than are given while a backup is taken.
const SKIPPED_IDS_LEN: i64 = 1 << 32;

/// What all handles of a table in one process share.
#[derive(Default)]
pub(crate) struct Known {
    view: Mutex<Option<Arc<View>>>,
    /// Of which graph, and those that are left.
    ids: Mutex<(u64, Range<i64>)>,
    /// The header of the last attempt, unless that has failed.
    pub(super) header: Mutex<Option<Arc<super::transaction::Header>>>,
    /// Held while this process finishes the staged commit of another.
    pub(super) finishing: tokio::sync::Mutex<()>,
}

/// The catalog of one moment.
pub(super) struct View {
    pub catalog: Catalog,
    pub version: u64,
    /// The homes of spread vertices.
    pub spread: HashSet<Bytes>,
    value: Bytes,
}

impl GraphTable {
    /// A number from 2^52 on that this graph has never given.
    pub async fn fresh_id(&self) -> Result<i64> {
        let graph = self.view_to_write().await?.catalog.graph;
        if let Some(id) = self.known.next_id(graph) {
            return Ok(id);
        }
        let increment = Mutation::increment(ids_key(), ID_BLOCK_LEN).when(Expect::Present);
        let outcome = self.write_batch(Batch::new().and(increment)).await.map_err(unwritten)?;
        let Some(change) = outcome.change() else {
            *self.known.view.lock() = None;
            return Err(recreated());
        };
        let first = change.number.saturating_sub(ID_BLOCK_LEN);
        *self.known.ids.lock() = (graph, first + 1..change.number);
        Ok(first)
    }

    /// Makes [`GraphTable::fresh_id`] skip the numbers up to `highest`, which an import brings from another graph. Other
    /// processes keep the numbers that they have already taken.
    pub async fn reserve_ids(&self, highest: i64) -> Result<()> {
        let next = self.fresh_id().await?;
        self.known.ids.lock().1 = 0..0;
        if highest > next {
            let increment = Mutation::increment(ids_key(), highest - next).when(Expect::Present);
            if !self.write_batch(Batch::new().and(increment)).await.map_err(unwritten)?.is_applied() {
                return Err(recreated());
            }
        }
        Ok(())
    }

    /// Returns true if any process has taken numbers for [`GraphTable::fresh_id`]. It may still hold some of them, even if the
    /// graph is empty again.
    pub async fn has_generated_ids(&self) -> Result<bool> {
        let counter = self.records_at(&[ids_key()]).await?.pop().flatten();
        Ok(counter.is_some_and(|counter| counter.value != FIRST_ID.to_string()))
    }

    /// Fails if a fresh id is in use: a backup has had the last id as of an earlier moment than the vertices, or a process has
    /// brought ids from an earlier table of this name.
    pub(super) async fn refuse_used_ids(&self, used: &[(Key, Record)]) -> Result<()> {
        if used.is_empty() {
            return Ok(());
        }
        let increment = Mutation::increment(ids_key(), SKIPPED_IDS_LEN).when(Expect::Present);
        self.write_batch(Batch::new().and(increment)).await.map_err(unwritten)?;
        self.known.ids.lock().1 = 0..0;
        Err(Error::Unavailable(
            "a new id was in use, as can happen after a restore; nothing was written: try again".into(),
        ))
    }

    /// Refuses a table that is neither a graph nor empty.
    pub(crate) async fn check_table(&self) -> Result<()> {
        let name = self.table.name();
        if self.table.partitioning() != Partitioning::Hash {
            return Err(Error::Invalid(format!(
                "table {name:?} is a range table; a graph needs one with `partitioning: {{type: hash}}`"
            )));
        }
        // Once more at the end: what is found may be of a graph that another process has begun meanwhile.
        if self.view_now().await?.is_some() || self.is_empty().await? || self.view_now().await?.is_some() {
            return Ok(());
        }
        Err(Error::Invalid(format!("table {name:?} holds data that is not a graph; name an empty table")))
    }

    async fn is_empty(&self) -> Result<bool> {
        let mut scan = self.table.scan(ScanOptions::all().keys_only().page_len(1)).map_err(from_sdk)?;
        Ok(scan.next().await.map_err(from_sdk)?.is_none())
    }

    /// Returns false if the table is still empty.
    pub(super) async fn has_catalog(&self) -> Result<bool> {
        let is_known = self.known.view.lock().is_some();
        Ok(is_known || self.view_now().await?.is_some())
    }

    /// Like [`GraphTable::view_or_found`], but the last catalog that this process has seen will do.
    pub(super) async fn view_to_write(&self) -> Result<Arc<View>> {
        let known = self.known.view.lock().clone();
        match known {
            Some(view) if view.catalog.protocol == Protocol::Transactions => Ok(view),
            _ => self.view_or_found().await,
        }
    }

    /// Returns the current catalog. An empty table is made a graph, and a graph of an earlier format is converted.
    pub(super) async fn view_or_found(&self) -> Result<Arc<View>> {
        loop {
            if let Some(view) = self.upgraded_view().await? {
                return Ok(view);
            }
            self.check_table().await?;
            self.check_no_ttl().await?;
            let catalog = Catalog { graph: rand::random(), ..Catalog::default() };
            let founding = Batch::new()
                .and(put(catalog_key(), catalog.encode()).when(Expect::Absent))
                .and(put(ids_key(), FIRST_ID.to_string().into()));
            self.write_batch(founding).await?;
        }
    }

    async fn check_no_ttl(&self) -> Result<()> {
        let probe = Batch::new()
            .and(Mutation::put(probe_key(), Bytes::new()))
            .and(Mutation::delete(probe_key()).return_previous());
        if let WriteOutcome::Applied(changes) = self.write_batch(probe).await?
            && changes.iter().filter_map(|change| change.previous.as_ref()).any(|put| put.expire_at_ms != 0)
        {
            return Err(Error::Invalid(format!(
                "table {:?} has a TTL, but a graph's records must not expire; set its `ttlSeconds` to 0",
                self.table.name()
            )));
        }
        Ok(())
    }

    /// One read, unless the catalog has changed. `None`: nothing has been written yet.
    pub(super) fn view_now(&self) -> BoxFuture<'_, Result<Option<Arc<View>>>> {
        Box::pin(async move {
            let known = self.known.view.lock().clone();
            let view = match (self.records_at(&[catalog_key()]).await?.pop().flatten(), known) {
                (None, _) => None,
                (Some(record), Some(known))
                    if record.version == known.version && record.value == known.value =>
                {
                    return Ok(Some(known));
                }
                (Some(record), known) => {
                    let catalog = Catalog::decode(&record.value)?;
                    let spread = self.spread_of(&catalog, known).await?;
                    Some(Arc::new(View { catalog, version: record.version, spread, value: record.value }))
                }
            };
            // This may replace a newer one. No harm: nothing is committed by a view that was not read under its checks.
            self.known.view.lock().clone_from(&view);
            Ok(view)
        })
    }

    /// Reads only those that `known` lacks.
    async fn spread_of(&self, catalog: &Catalog, known: Option<Arc<View>>) -> Result<HashSet<Bytes>> {
        let mut spread = match known {
            Some(known)
                if known.catalog.graph == catalog.graph && known.catalog.spread_len <= catalog.spread_len =>
            {
                known.spread.clone()
            }
            _ => HashSet::new(),
        };
        let lacking = spread.len() as u64..catalog.spread_len;
        if !lacking.is_empty() {
            let mut scan = self.table.scan(ScanOptions::over(spread_span(lacking))).map_err(from_sdk)?;
            while let Some((_, record)) = scan.next().await.map_err(from_sdk)? {
                spread.insert(Bytes::copy_from_slice(&record.value));
            }
        }
        if spread.len() as u64 != catalog.spread_len {
            return Err(damaged("a list of spread vertices"));
        }
        Ok(spread)
    }

    /// Replaces the catalog of `view`, in one batch with `beside`. False: it has changed since.
    pub(super) async fn replace_catalog(
        &self,
        view: &View,
        catalog: &Catalog,
        beside: Batch,
    ) -> Result<bool> {
        let value = catalog.encode();
        // A full table must let an index be dropped.
        let grows = value.len() > view.value.len();
        let replacement = put(catalog_key(), value).when(Expect::Version(view.version));
        let batch = beside.and(if grows { replacement } else { replacement.overdrawing() });
        Ok(self.write_batch(batch).await?.is_applied())
    }
}

impl Known {
    fn next_id(&self, graph: u64) -> Option<i64> {
        let mut ids = self.ids.lock();
        if ids.0 == graph { ids.1.next() } else { None }
    }
}
