//! Moves a graph from intents to the stores' transactions. Anybody may do or repeat each step.
//!
//! 1. Raise the catalog to format 3. This is itself a transaction, so the stores refuse it below level 4.
//! 2. Settle all intents. A commit has its intent before it reads the catalog, so each one is either settled here, or
//!    sees format 3 and gives up.
//! 3. Record that in the catalog. Only then do transactions begin, because they ignore claims.

use std::sync::Arc;

use futures::future::BoxFuture;
use undb_graph_model::Result;
use undb_sdk::{Batch, Commit, Expect, Mutation};
use undb_types::Feature;

use crate::GraphTable;
use crate::error::{from_sdk, recreated, unwritten};
use crate::layout::catalog::{Catalog, Protocol, catalog_key};
use crate::write::catalog::View;
use crate::write::requests::put;

impl GraphTable {
    /// Returns true if the graph now uses transactions. An empty table stays empty.
    pub(crate) fn upgrade(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            if self.known.uses_transactions() {
                return Ok(true);
            }
            self.upgrade_now().await
        })
    }

    /// Like [`GraphTable::upgrade`], but it reads the catalog even if this process has seen an upgraded one.
    pub(crate) fn upgrade_now(&self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let Some(view) = self.view_now().await? else { return Ok(false) };
            self.upgrade_from(view).await.map_err(unwritten)
        })
    }

    /// Like [`GraphTable::upgrade`], from a view that may be outdated.
    pub(in crate::write) async fn upgrade_from(&self, mut view: Arc<View>) -> Result<bool> {
        loop {
            match view.catalog.protocol {
                Protocol::Transactions => return Ok(true),
                Protocol::Intents if !self.try_to_raise(&view).await => return Ok(false),
                Protocol::Intents => {}
                Protocol::Settling => {
                    self.settle_intents().await?;
                    let settled = Batch::new().and(advance(&view, Protocol::Transactions));
                    self.table.write(settled).await.map_err(from_sdk)?;
                }
            }
            view = self.view_now().await?.ok_or_else(recreated)?;
        }
    }

    /// After any failure it is safe to go on with intents, because their commits read the catalog again.
    async fn try_to_raise(&self, view: &View) -> bool {
        !self.settings.keeps_format
            && self.table.require_level(Feature::Transactions, "a transaction").await.is_ok()
            && Commit::new().write(&self.table, advance(view, Protocol::Settling)).run().await.is_ok()
    }
}

fn advance(view: &View, protocol: Protocol) -> Mutation {
    let catalog = Catalog { protocol, ..view.catalog.clone() };
    put(catalog_key(), catalog.encode()).when(Expect::Version(view.version)).overdrawing()
}
