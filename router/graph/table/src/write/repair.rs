//! Repairs the entries that a staged commit wrote before it died, and what a backup holds whose shards are of
//! different moments. Only a pass over the whole table finds those. Others may write meanwhile.
//!
//! - An entry too many harms nobody, so a missing one is just written.
//! - A stale entry is read, then the graph's lock is seen to be free, then its vertex is seen not to fit. Whoever makes it fit after that
//!   writes the entry again, and it is removed only in the version that was read.
//! - An edge is mended by a commit like any other, which makes both halves what the one at its source is.
//!
//! ## Backups
//!
//! A cut has each transaction whole, so a graph that is restored from it needs no repair of its commits. Index backfills,
//! supernode markers, the ID counter and the commits of formats 1 and 2 are plain writes. With clock error, a cut can have a
//! later one without an earlier one in another shard, such as an index that is ready without its last entries.
//! docs/concepts/graph-storage.md therefore lists when to repair.

use futures::future::BoxFuture;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Instant;

use bytes::Bytes;
use undb_graph_model::{Changes, EdgeChange, EdgeId, Fields, Result, Vertex, VertexId};
use undb_sdk::{Expect, Key, Mutation, Record, ScanOptions};

use crate::error::from_sdk;
use crate::layout::intent::Stale;
use crate::layout::{self, IN, LABELS, OUT, Side};
use crate::write::catalog::View;
use crate::write::requests::{Piece, pick};
use crate::write::resolve;
use crate::{GraphTable, Repaired};

const PAGE_LEN: u32 = 2000;

impl GraphTable {
    /// Makes entries fit their vertices, the halves of each edge agree, and readers find all edges of supernodes. It reads
    /// the whole table twice, and may be cut off and repeated.
    pub fn repair(&self) -> BoxFuture<'_, Result<Repaired>> {
        Box::pin(async move {
            let mut repaired = Repaired::default();
            self.sweep().await?;
            // A backup that is not a cut can have intents next to a catalog that is already converted.
            self.settle_intents().await?;
            // First: a half in a part that the catalog does not know would be taken for missing, and be written a second time.
            self.repair_supernodes().await?;
            let mut scan = self.table.scan(ScanOptions::all().page_len(PAGE_LEN)).map_err(from_sdk)?;
            while let Some(page) = scan.next_page().await.map_err(from_sdk)? {
                let Some(view) = self.view_now().await? else { break };
                repaired.entries_added += self.add_missing_entries(&page, &view).await?;
                repaired.entries_removed += self.remove_unfit_entries(&page, &view).await?;
                repaired.edges += self.match_halves(&page, &view).await?;
            }
            Ok(repaired)
        })
    }

    async fn repair_supernodes(&self) -> Result<()> {
        let Some(view) = self.view_now().await? else { return Ok(()) };
        let mut ids = BTreeSet::new();
        for home in &view.spread {
            ids.insert(layout::vertex_of(home)?);
        }
        let options = ScanOptions::all().keys_only().page_len(PAGE_LEN);
        let mut scan = self.table.scan(options).map_err(from_sdk)?;
        while let Some((key, _)) = scan.next().await.map_err(from_sdk)? {
            if layout::is_part(&key.hash) {
                ids.insert(layout::vertex_of(&key.hash)?);
            }
        }
        for id in ids {
            self.spread(&id).await?;
        }
        Ok(())
    }

    async fn add_missing_entries(&self, page: &[(Key, Record)], view: &View) -> Result<u64> {
        let mut ids = BTreeSet::new();
        for (key, _) in page {
            if layout::is_home(&key.hash) && key.sort[..] == [LABELS] {
                ids.insert(layout::vertex_of(&key.hash)?);
            }
        }
        let mut missing = self.entries_of(&ids, view).await?;
        let keys: Vec<Key> = missing.iter().cloned().collect();
        for (key, _) in self.metas_of(keys).await? {
            missing.remove(&key);
        }
        let missing: Vec<Key> = missing.into_iter().collect();
        let count = missing.len() as u64;
        self.write_entries(missing).await?;
        Ok(count)
    }

    async fn remove_unfit_entries(&self, page: &[(Key, Record)], view: &View) -> Result<u64> {
        let (mut entries, mut ids) = (Vec::<Stale>::new(), BTreeSet::new());
        for (key, record) in page {
            if layout::is_ready_entry(key, &view.catalog.indexes) {
                ids.insert(layout::entry_vertex(key)?);
                entries.push(Stale {
                    hash: key.hash.clone(),
                    sort: key.sort.clone(),
                    version: record.version,
                });
            }
        }
        // IMPORTANT: the lock is read before the vertices, because its holder writes entries before the vertices that they fit.
        self.outwait_lock(Instant::now()).await?;
        let fitting = self.entries_of(&ids, view).await?;
        entries.retain(|entry| !fitting.contains(&entry.key()));
        let count = entries.len() as u64;
        self.remove_stale(entries).await?;
        Ok(count)
    }

    pub(super) async fn remove_stale(&self, mut left: Vec<Stale>) -> Result<()> {
        while !left.is_empty() {
            let mut pieces = Vec::with_capacity(left.len());
            for stale in &left {
                pieces.push(Piece::of(Mutation::delete(stale.key()).when(Expect::Version(stale.version))));
            }
            let unwritten = self.write_pieces(pieces).await?;
            let doubtful = pick(&left, &unwritten);
            let keys: Vec<Key> = doubtful.iter().map(Stale::key).collect();
            let records = self.metas_at(&keys).await?;
            left.clear();
            for (stale, record) in doubtful.into_iter().zip(records) {
                if record.is_some_and(|record| record.version == stale.version) {
                    left.push(stale);
                }
            }
        }
        Ok(())
    }

    /// Those that these vertices should have now.
    async fn entries_of(&self, ids: &BTreeSet<VertexId>, view: &View) -> Result<BTreeSet<Key>> {
        let (mut entries, mut indexed) = (BTreeSet::new(), HashMap::new());
        let keys: Vec<Key> = ids.iter().map(layout::labels_key).collect();
        for (key, labels) in self.values_of(keys).await? {
            let (id, labels) = (layout::vertex_of(&key.hash)?, layout::decode_labels(&labels)?);
            let vertex = Vertex { id, labels, properties: Fields::new() };
            entries.extend(resolve::entries(Some(&vertex), view));
            if view.catalog.indexes.iter().any(|index| vertex.labels.contains(&index.label)) {
                indexed.insert(layout::properties_key(&vertex.id), vertex);
            }
        }
        let keys: Vec<Key> = indexed.keys().cloned().collect();
        for portion in self.portions(keys).await? {
            for (key, value) in self.values_of(portion).await? {
                let Some(mut vertex) = indexed.remove(&key) else { continue };
                vertex.properties = layout::decode_properties(&value)?;
                entries.extend(resolve::entries(Some(&vertex), view));
            }
        }
        Ok(entries)
    }

    async fn match_halves(&self, page: &[(Key, Record)], view: &View) -> Result<u64> {
        let mut twins: HashMap<Key, (EdgeId, Bytes)> = HashMap::new();
        for (key, record) in page {
            let Some(side) = side_of_twin(key) else { continue };
            let id = layout::edge_of(&layout::vertex_of(&key.hash)?, &key.sort)?;
            for place in resolve::places(&id, side, view) {
                twins.insert(place, (id.clone(), record.value.clone()));
            }
        }
        let mut torn: HashSet<EdgeId> = twins.values().map(|(id, _)| id.clone()).collect();
        let keys: Vec<Key> = twins.keys().cloned().collect();
        for portion in self.portions(keys).await? {
            for (key, value) in self.values_of(portion).await? {
                if let Some((id, wanted)) = twins.get(&key)
                    && *wanted == value
                {
                    torn.remove(id);
                }
            }
        }
        let count = torn.len() as u64;
        // One by one: they are few, and each may be large.
        for id in torn {
            let mut changes = Changes::default();
            changes.edges.insert(id, EdgeChange::Update { properties: Fields::new() });
            self.commit(&changes).await?;
        }
        Ok(count)
    }
}

/// `None`: it is no half of an edge.
fn side_of_twin(key: &Key) -> Option<Side> {
    let is_of_vertex = layout::is_home(&key.hash) || layout::is_part(&key.hash);
    match key.sort[..] {
        [OUT, _, ..] if is_of_vertex => Some(Side::In),
        [IN, _, ..] if is_of_vertex => Some(Side::Out),
        _ => None,
    }
}
