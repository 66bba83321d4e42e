//! Making and dropping indexes of properties, while others write.
//!
//! Once the catalog names an index, writers keep it. A transaction of the stores checks the catalog, so one that has read
//! an earlier catalog has either committed or fails. A holder of the graph's lock is waited for.
//!
//! A unique index is checked for duplicates after its backfill. From then on every writer sees all entries, so no new
//! duplicate can appear behind the check.

use std::time::Instant;

use bytes::Bytes;
use futures::future::BoxFuture;
use undb_graph_model::{Error, Name, Result, SchemaFault, VertexId};
use undb_sdk::{Batch, Key, Mutation, Record, ScanOptions, Span};

use super::check;
use super::requests::{put, side_by_side};
use crate::GraphTable;
use crate::error::from_sdk;
use crate::layout::catalog::{Catalog, backfill_key};
use crate::layout::{self, Index, IndexState};

/// Each commit reads the catalog.
const INDEXES_LEN_MAX: usize = 256;
const PAGE_LEN: usize = 2000;
const SPANS_AT_ONCE: usize = 16;

impl GraphTable {
    pub fn indexes(&self) -> BoxFuture<'_, Result<Vec<Index>>> {
        Box::pin(async move {
            Ok(self.view_now().await?.map(|view| view.catalog.indexes.clone()).unwrap_or_default())
        })
    }

    /// Returns when the index is ready. False: it was before. If it ends early, the same call goes on from there.
    pub fn create_index(
        &self,
        name: Option<Name>,
        label: Name,
        property: Name,
    ) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let name = name.unwrap_or_else(|| format!("{label}_{property}").into());
            let index = self.declare(wanted(name, label, property, false)?).await?;
            if index.state == IndexState::Ready {
                return Ok(false);
            }
            self.build(&index).await.map(|()| true)
        })
    }

    /// Creates a unique index, and returns when it is ready. If it is interrupted, the same call resumes it.
    pub fn create_constraint(
        &self,
        name: Option<Name>,
        label: Name,
        property: Name,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let name = name.unwrap_or_else(|| format!("{label}_{property}_unique").into());
            let index = self.declare(wanted(name, label, property, true)?).await?;
            self.build(&index).await
        })
    }

    /// False: there is none of this name. If it ends early, the same call goes on from there.
    pub fn drop_index<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            match self.indexes().await?.into_iter().find(|index| &*index.name == name) {
                Some(index) if index.is_unique => Err(Error::Schema(
                    SchemaFault::OwnedByConstraint,
                    format!("the index {name:?} belongs to a constraint; use DROP CONSTRAINT"),
                )),
                Some(index) => self.remove_index(&index).await.map(|()| true),
                None => Ok(false),
            }
        })
    }

    /// Drops the constraint with its index. Returns false if there is no constraint of this name.
    pub fn drop_constraint<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            match self.indexes().await?.into_iter().find(|index| index.is_unique && &*index.name == name) {
                Some(index) => self.remove_index(&index).await.map(|()| true),
                None => Ok(false),
            }
        })
    }

    async fn build(&self, index: &Index) -> Result<()> {
        self.outwait_lock(Instant::now()).await?;
        self.backfill(index).await?;
        if index.is_unique {
            // IMPORTANT: a commit in progress may have looked for duplicates before the backfill wrote their entries.
            self.outwait_lock(Instant::now()).await?;
            match self.check_no_duplicates(index).await {
                Err(duplicates @ Error::Schema(..)) => return self.abandon(index, duplicates).await,
                checked => checked?,
            }
        }
        let is_ready = self.advance(index, Some(IndexState::Ready), Some(IndexState::Dropping)).await?;
        if is_ready { Ok(()) } else { Err(dropped(index)) }
    }

    /// Removes a unique index that has duplicates, and fails with that error. A concurrent builder may have found none
    /// since, and told its client that the constraint exists. Then the index must stay, and this builder succeeds too.
    async fn abandon(&self, index: &Index, duplicates: Error) -> Result<()> {
        if self.advance(index, Some(IndexState::Dropping), Some(IndexState::Ready)).await? {
            self.remove_index(index).await?;
        } else if self.indexes().await?.contains(&Index { state: IndexState::Ready, ..index.clone() }) {
            return Ok(());
        }
        Err(duplicates)
    }

    async fn remove_index(&self, index: &Index) -> Result<()> {
        self.advance(index, Some(IndexState::Dropping), None).await?;
        self.outwait_lock(Instant::now()).await?;
        let mut removals = Vec::new();
        for (_, span) in self.occupied(layout::index_spans(index)).await? {
            removals.push(self.remove_span(span));
        }
        side_by_side(removals, SPANS_AT_ONCE).await?;
        self.advance(index, None, None).await.map(drop)
    }

    /// Some vertices that have the label; with `None`, any. For tools that need somewhere to begin.
    pub async fn ids(&self, label: Option<&str>, len_max: usize) -> Result<Vec<VertexId>> {
        let mut ids = Vec::new();
        for (_, span) in self.occupied(layout::label_spans(label)).await? {
            let options = ScanOptions::over(span).keys_only().page_len(len_max.min(PAGE_LEN) as u32);
            let mut scan = self.table.scan(options).map_err(from_sdk)?;
            while ids.len() < len_max
                && let Some(page) = scan.next_page().await.map_err(from_sdk)?
            {
                let keys: Vec<Key> = named_by(&page)?.iter().map(layout::labels_key).collect();
                for (key, labels) in self.values_of(keys).await? {
                    let labels = layout::decode_labels(&labels)?;
                    if label.is_none_or(|label| labels.contains(label)) {
                        ids.push(layout::vertex_of(&key.hash)?);
                    }
                }
            }
        }
        ids.truncate(len_max);
        Ok(ids)
    }

    /// The index of this label and property as the catalog has it, now or already.
    async fn declare(&self, wanted: Index) -> Result<Index> {
        loop {
            let view = self.view_or_found().await?;
            if let Some(index) = declared(&view.catalog, &wanted)? {
                return Ok(index);
            }
            let mut catalog = view.catalog.clone();
            catalog.last_index += 1;
            let index = Index { id: catalog.last_index, ..wanted.clone() };
            catalog.indexes.push(index.clone());
            if self.replace_catalog(&view, &catalog, Batch::new()).await? {
                return Ok(index);
            }
        }
    }

    /// To a later state, or with `None` out of the catalog. Returns false if the index is gone, or in the state `unless`.
    async fn advance(
        &self,
        index: &Index,
        to: Option<IndexState>,
        unless: Option<IndexState>,
    ) -> Result<bool> {
        loop {
            let view = self.view_or_found().await?;
            let mut catalog = view.catalog.clone();
            let Some(at) = catalog.indexes.iter().position(|other| other.id == index.id) else {
                return Ok(false);
            };
            match to {
                _ if Some(catalog.indexes[at].state) == unless => return Ok(false),
                Some(state) => catalog.indexes[at].state = state,
                None => catalog.indexes.retain(|other| other.id != index.id),
            }
            let beside = Batch::new().and(Mutation::delete(backfill_key(index)));
            if self.replace_catalog(&view, &catalog, beside).await? {
                return Ok(true);
            }
        }
    }

    /// Several may do this at once: whatever place one of them notes, all before it is done.
    async fn backfill(&self, index: &Index) -> Result<()> {
        let noted = self.table.get(backfill_key(index)).await.map_err(from_sdk)?.unwrap_or_default().value;
        let first = usize::from(noted.first().copied().unwrap_or(0));
        let mut spans = self.occupied(layout::label_spans(Some(&*index.label))).await?;
        spans.retain(|(number, _)| *number >= first);
        for (number, span) in spans {
            let mut options = ScanOptions::over(span).keys_only().page_len(PAGE_LEN as u32);
            if number == first && noted.len() > 1 {
                options = options.resume(noted.slice(1..));
            }
            let mut scan = self.table.scan(options).map_err(from_sdk)?;
            while let Some(page) = scan.next_page().await.map_err(from_sdk)? {
                if page.is_empty() {
                    continue;
                }
                self.fill(index, &named_by(&page)?).await?;
                let place: Bytes = match scan.position() {
                    Some(cursor) => [&[number as u8][..], &cursor[..]].concat().into(),
                    None => vec![number as u8 + 1].into(),
                };
                if !self.note_backfill(index, place).await? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// False: the index is no longer being built.
    async fn note_backfill(&self, index: &Index, place: Bytes) -> Result<bool> {
        if !self.indexes().await?.contains(index) {
            return Ok(false);
        }
        self.write_batch(Batch::new().and(put(backfill_key(index), place))).await?;
        Ok(true)
    }

    async fn fill(&self, index: &Index, ids: &[VertexId]) -> Result<()> {
        let (keys, mut entries): (Vec<Key>, _) =
            (ids.iter().map(layout::properties_key).collect(), Vec::new());
        for portion in self.portions(keys).await? {
            for (key, properties) in self.values_of(portion).await? {
                if let Some(value) = layout::decode_properties(&properties)?.get(&index.property) {
                    entries.push(layout::value_entry(index, value, &layout::vertex_of(&key.hash)?));
                }
            }
        }
        self.write_entries(entries).await
    }

    async fn remove_span(&self, span: Span) -> Result<()> {
        self.table.delete_stored_range(span).await.map(drop).map_err(from_sdk)
    }
}

fn wanted(name: Name, label: Name, property: Name, is_unique: bool) -> Result<Index> {
    check::name("a label", &label)?;
    check::name("the name of a property", &property)?;
    check::name("the name of an index", &name)?;
    Ok(Index { id: 0, name, label, property, state: IndexState::Building, is_unique })
}

/// `None`: there is none like it, and room for it.
fn declared(catalog: &Catalog, wanted: &Index) -> Result<Option<Index>> {
    let is_like = |index: &&Index| index.label == wanted.label && index.property == wanted.property;
    let like = catalog.indexes.iter().find(is_like);
    match like.or_else(|| catalog.indexes.iter().find(|index| index.name == wanted.name)) {
        Some(index) if index.state == IndexState::Dropping => Err(dropped(index)),
        Some(index) if wanted.is_unique => {
            let is_interrupted = like.is_some() && index.is_unique && index.state == IndexState::Building;
            if is_interrupted { Ok(Some(index.clone())) } else { Err(in_the_way(index, wanted)) }
        }
        Some(index) if like.is_some() => Ok(Some(index.clone())),
        Some(Index { name, label, property, .. }) => Err(Error::Invalid(format!(
            "an index {name:?} already exists, on :{label}({property}); choose another name"
        ))),
        None if catalog.indexes.len() >= INDEXES_LEN_MAX => Err(Error::Invalid(format!(
            "the graph already has the maximum of {INDEXES_LEN_MAX} indexes; drop one"
        ))),
        None => Ok(None),
    }
}

/// Why the constraint `wanted` cannot be created next to `existing`, which has its name or its label and property.
fn in_the_way(existing: &Index, wanted: &Index) -> Error {
    let Index { name, label, property, is_unique, .. } = existing;
    let is_like = *label == wanted.label && *property == wanted.property;
    let (fault, advice) = match (is_unique, is_like) {
        (true, true) if *name == wanted.name => (SchemaFault::EquivalentExists, "write IF NOT EXISTS"),
        (true, true) => (SchemaFault::ConstraintExists, "write IF NOT EXISTS"),
        (true, false) => (SchemaFault::ConstraintNameTaken, "choose another name"),
        (false, true) => (SchemaFault::IndexExists, "drop it first, because a constraint has its own index"),
        (false, false) => (SchemaFault::IndexNameTaken, "choose another name"),
    };
    let kind = if *is_unique { "a constraint" } else { "an index" };
    Error::Schema(fault, format!("{kind} {name:?} already exists, on :{label}({property}); {advice}"))
}

fn dropped(index: &Index) -> Error {
    Error::Invalid(format!(
        "the index {:?} is being dropped; finish dropping it, then create it again",
        index.name
    ))
}

fn named_by(entries: &[(Key, Record)]) -> Result<Vec<VertexId>> {
    entries.iter().map(|(key, _)| layout::entry_vertex(key)).collect()
}
