//! Supernodes. A vertex is spread by its markers, which send readers to its parts too, and then by the catalog, which
//! sends writers of new edges there. No edge moves, so there is no moment at which a reader could miss one.
//!
//! A half lies in one place only: each commit checks the catalog, and looks for the half at home. So one
//! that comes after a writer into a part knows of the parts too.
//!
//! Nobody keeps a count, which would cost a write for each edge. Now and then an edge has its vertices counted.

use futures::future::BoxFuture;
use std::collections::BTreeSet;

use bytes::Bytes;
use undb_graph_model::{Changes, EdgeChange, Result, VertexId};
use undb_sdk::{Batch, ScanOptions};

use super::CHANGES_LEN_MAX;
use super::requests::put;
use crate::GraphTable;
use crate::error::from_sdk;
use crate::layout::catalog::spread_key;
use crate::layout::{self, Side};

/// So often a vertex is counted on its way to the limit, on average; it passes the limit by this part of it.
const COUNTS: u64 = 16;

impl GraphTable {
    /// Deletes up to `len_max` edges of a vertex in one commit, and says how many; 0: it has none. For vertices with
    /// more edges than one transaction may delete.
    pub fn detach<'a>(&'a self, id: &'a VertexId, len_max: usize) -> BoxFuture<'a, Result<usize>> {
        Box::pin(async move {
            let len_max = len_max.clamp(1, CHANGES_LEN_MAX);
            let mut hashes = vec![layout::home(id)];
            if self.view_now().await?.is_some_and(|view| view.spread.contains(&hashes[0])) {
                hashes.extend(layout::parts(id));
            }
            let mut changes = Changes::default();
            for hash in hashes {
                if changes.edges.len() == len_max {
                    break;
                }
                // Two may be the markers.
                for (key, _) in
                    self.first_of(layout::edges_span(hash), len_max - changes.edges.len() + 2).await?
                {
                    if key.sort.len() > 1 && changes.edges.len() < len_max {
                        changes.edges.insert(layout::edge_of(id, &key.sort)?, EdgeChange::Delete);
                    }
                }
            }
            self.commit(&changes).await?;
            Ok(changes.edges.len())
        })
    }

    /// After a commit of these changes.
    pub(super) async fn spread_crowded(&self, changes: &Changes) -> Result<()> {
        let every = (self.settings.spread_edges / COUNTS).max(1);
        let mut homes = BTreeSet::new();
        for (id, change) in &changes.edges {
            if matches!(change, EdgeChange::Put { .. }) && rand::random::<u64>().is_multiple_of(every) {
                homes.extend([(layout::home(&id.from), &id.from), (layout::home(&id.to), &id.to)]);
            }
        }
        for (home, id) in homes {
            if !self.view_to_write().await?.spread.contains(&home) && self.is_crowded(home).await? {
                self.spread(id).await?;
            }
        }
        Ok(())
    }

    async fn is_crowded(&self, home: Bytes) -> Result<bool> {
        let options = ScanOptions::over(layout::edges_span(home)).keys_only().page_len(10_000);
        let (mut scan, mut len) = (self.table.scan(options).map_err(from_sdk)?, 0);
        while len <= self.settings.spread_edges
            && let Some(page) = scan.next_page().await.map_err(from_sdk)?
        {
            len += page.len() as u64;
        }
        Ok(len > self.settings.spread_edges)
    }

    pub(super) async fn spread(&self, id: &VertexId) -> Result<()> {
        let markers = [Side::Out, Side::In].map(|side| put(layout::marker_key(id, side), Bytes::new()));
        self.write_batch(Batch::from_iter(markers)).await?;
        let home = layout::home(id);
        loop {
            let view = self.view_or_found().await?;
            if view.spread.contains(&home) {
                return Ok(());
            }
            let mut catalog = view.catalog.clone();
            let listing = Batch::new().and(put(spread_key(catalog.spread_len), home.clone()));
            catalog.spread_len += 1;
            if self.replace_catalog(&view, &catalog, listing).await? {
                metrics::counter!("undb_graph_vertices_spread_total").increment(1);
            }
        }
    }
}
