//! The fast path for an update of one vertex that changes no index entry. It needs no intent.
//!
//! Without reads, it is one batch, conditional on the vertex's version and on there being no claim. With reads, the
//! vertex must be claimed while they are validated, so that concurrent validations see the update coming. That claim
//! has no intent, so anybody who meets it removes it. The batch then fails, and the commit takes the full protocol.

use std::time::Instant;

use undb_graph_model::{Changes, ReadSet, Result, VertexChange};
use undb_sdk::{Expect, Mutation};

use crate::GraphTable;
use crate::error::{from_sdk, unwritten};
use crate::layout;
use crate::layout::catalog::Protocol;
use crate::layout::intent::{Effect, IntentId, Unit};
use crate::write::catalog::View;
use crate::write::requests::{Piece, put};
use crate::write::resolve::{self, Found};
use crate::write::validate::Validator;

/// The new records of the vertex, and what they were computed from.
struct Update<'a> {
    unit: &'a Unit,
    version: u64,
    view: &'a View,
}

impl GraphTable {
    /// Returns false if the changes need the full protocol. Nothing was written then.
    pub(in crate::write) async fn update_in_place(&self, changes: &Changes, reads: &ReadSet) -> Result<bool> {
        let Some((id, VertexChange::Update { .. })) = changes.vertices.first_key_value() else {
            return Ok(false);
        };
        if changes.vertices.len() > 1 || !changes.edges.is_empty() {
            return Ok(false);
        }
        let keys = [layout::labels_key(id), layout::properties_key(id)];
        let records = self.table.get_many(keys.clone()).await.map_err(from_sdk)?;
        let [Some(labels), Some(properties)] = &records[..] else { return Ok(false) };
        // IMPORTANT: the catalog is read after the vertex. A backfill that it does not show yet will touch the vertex.
        let Some(view) = self.view_now().await? else { return Ok(false) };
        if view.catalog.protocol != Protocol::Intents {
            return Ok(false);
        }
        let values = keys.into_iter().zip([labels.value.clone(), properties.value.clone()]).collect();
        let resolved = resolve::resolve(changes, &view, &Found { values, ..Found::default() })?;
        if !resolved.new_entries.is_empty()
            || !resolved.stale_entries.is_empty()
            || resolved.unique_values.iter().any(|value| value.is_new)
        {
            return Ok(false);
        }
        let update = Update { unit: &resolved.units[0], version: labels.version, view: &view };
        if reads.is_empty() {
            self.write_update(&update, Mutation::check(update.unit.claim_key(), Expect::Absent)).await
        } else {
            self.update_under_claim(&update, reads).await
        }
    }

    async fn update_under_claim(&self, update: &Update<'_>, reads: &ReadSet) -> Result<bool> {
        let (id, unit) = (self.new_intent_id(), update.unit);
        let claim = Piece::of(put(unit.claim_key(), id.encode()).when(Expect::Absent))
            .when(unit.key(), Expect::Version(update.version));
        if !self.write_pieces(vec![claim]).await.map_err(unwritten)?.is_empty() {
            return Ok(false);
        }
        let is_done = self.validate_and_write(id, update, reads).await;
        if is_done != Ok(true)
            && let Err(error) = self.apply(id, &[Unit::new(unit.key(), Effect::Nothing)]).await
        {
            tracing::warn!(%error, "the claim of a failed update is left to the next writer");
        }
        is_done
    }

    async fn validate_and_write(&self, id: IntentId, update: &Update<'_>, reads: &ReadSet) -> Result<bool> {
        let indexes = &update.view.catalog.indexes;
        Validator::among_claims(self, indexes, id, Instant::now()).check(reads).await.map_err(unwritten)?;
        // Dropping an index aborts intents before it removes entries, but it cannot see this commit.
        if !indexes.is_empty() && self.indexes().await? != *indexes {
            return Ok(false);
        }
        self.write_update(update, Mutation::delete(update.unit.claim_key()).when(Expect::Value(id.encode())))
            .await
    }

    async fn write_update(&self, update: &Update<'_>, guard: Mutation) -> Result<bool> {
        let piece =
            Piece::guarded(guard, update.unit).when(update.unit.key(), Expect::Version(update.version));
        Ok(self.write_pieces(vec![piece]).await?.is_empty())
    }
}
