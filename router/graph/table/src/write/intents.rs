//! Converts a graph of format 1 or 2, whose commits went through intent records, to format 3.
//!
//! Such a commit wrote an *open* intent, and a claim next to each record that it would change. It then replaced the intent by a
//! *committed* one that has the new records, and wrote each record in one batch with the removal of its claim. Stored graphs
//! and backups can have intents in any of these states.
//!
//! Anybody may do or repeat each step of the conversion:
//!
//! 1. Raise the catalog to format 3, which keeps out the builds that write intents.
//! 2. Finish the committed intents, and undo the open ones. A commit had its intent before it read the catalog, so each one is
//!    either settled here, or sees format 3 and gives up.
//! 3. Record that in the catalog. Only then do transactions and snapshot reads begin, because they ignore claims.
//!
//! A record is written only together with the removal of its claim, so a slow process cannot undo a later write.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use undb_graph_model::Result;
use undb_sdk::{Batch, Commit, Expect, Key, Mutation, Record};

use super::catalog::View;
use super::requests::{Piece, pick, put, side_by_side, touch};
use crate::GraphTable;
use crate::error::{from_sdk, unwritten};
use crate::layout::catalog::{Catalog, Protocol, catalog_key};
use crate::layout::intent::{COMMITTED, Intent, Unit, intent_spans};

/// Each may take 15 MiB.
const INTENTS_AT_ONCE: usize = 8;

impl GraphTable {
    /// Converts the graph if it has an earlier format. An empty table stays empty.
    pub(crate) async fn upgrade(&self) -> Result<()> {
        self.upgraded_view().await.map(drop)
    }

    /// Returns the current catalog, after converting the graph if necessary. `None` means that the table is empty.
    pub(super) fn upgraded_view(&self) -> BoxFuture<'_, Result<Option<Arc<View>>>> {
        Box::pin(async move {
            while let Some(view) = self.view_now().await? {
                let protocol = match view.catalog.protocol {
                    Protocol::Transactions => return Ok(Some(view)),
                    Protocol::Intents => Protocol::Settling,
                    Protocol::Settling => {
                        self.settle_intents().await.map_err(unwritten)?;
                        Protocol::Transactions
                    }
                };
                let catalog = Catalog { protocol, ..view.catalog.clone() };
                let raise = put(catalog_key(), catalog.encode()).when(Expect::Version(view.version));
                let commit = Commit::new().write(&self.table, raise.overdrawing());
                self.send_commit(commit).await.map_err(from_sdk).map_err(unwritten)?;
            }
            Ok(None)
        })
    }

    /// When this returns, each commit that had an intent at the call is wholly applied, or never will be.
    pub(super) async fn settle_intents(&self) -> Result<()> {
        let mut all = Vec::new();
        for (_, span) in self.occupied(intent_spans()).await? {
            for (key, record) in self.first_of(span, usize::MAX).await? {
                all.push(self.settle(key, record));
            }
        }
        let settled = side_by_side(all, INTENTS_AT_ONCE).await?.len();
        metrics::counter!("undb_graph_intents_swept_total").increment(settled as u64);
        Ok(())
    }

    async fn settle(&self, key: Key, seen: Record) -> Result<()> {
        if seen.kind != COMMITTED {
            // Its owner can commit only in the version that it wrote. If the condition fails, that version is gone already.
            let abort = touch(key.clone()).when(Expect::Version(seen.version));
            self.write_batch(Batch::new().and(abort)).await?;
        }
        let Some(record) = self.table.get(key.clone()).await.map_err(from_sdk)? else { return Ok(()) };
        // The units of an open intent have no effects.
        let Intent { units, stale } = Intent::decode(&record.value)?;
        self.apply_claimed(&key.sort, units).await?;
        self.remove_stale(stale).await?;
        self.write_batch(Batch::new().and(Mutation::delete(key))).await.map(drop)
    }

    /// Applies the units on which the intent with the sort key `owner` still has a claim, and removes those claims.
    async fn apply_claimed(&self, owner: &Bytes, mut left: Vec<Unit>) -> Result<()> {
        while !left.is_empty() {
            let mut pieces = Vec::with_capacity(left.len());
            for unit in &left {
                let mut piece = Piece::of_effect(unit);
                piece.mutations.push(Mutation::delete(unit.claim_key()).when(Expect::Value(owner.clone())));
                // The intent holds these values already, and is removed once they are written.
                pieces.push(piece.overdrawing());
            }
            let unwritten = self.write_pieces(pieces).await?;
            let doubtful = pick(&left, &unwritten);
            let keys: Vec<Key> = doubtful.iter().map(Unit::claim_key).collect();
            let claims = self.records_at(&keys).await?;
            left.clear();
            for (unit, claim) in doubtful.into_iter().zip(claims) {
                if claim.is_some_and(|claim| claim.value == *owner) {
                    left.push(unit);
                }
            }
        }
        Ok(())
    }
}
