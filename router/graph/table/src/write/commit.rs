//! A commit as its owner makes it: the steps of `mod.rs`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use undb_graph_model::{Changes, EdgeChange, Error, Result, VertexChange};
use undb_sdk::{Batch, Expect, Expiry, Key, Mutation, PutOptions};

use super::catalog::View;
use super::check;
use super::requests::{Piece, pick, put};
use super::resolve::{self, Found};
use crate::GraphTable;
use crate::error::{cause, from_sdk, unwritten};
use crate::layout::intent::{COMMITTED, Intent, IntentId, OPEN, Stale, Unit};

/// For so long an older commit lets a younger one go on: most are done by then, and an abort wastes their work.
const GRACE: Duration = Duration::from_millis(200);
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

struct Attempt<'a> {
    changes: &'a Changes,
    id: IntentId,
    /// By which the claims were chosen.
    view: &'a View,
    claims: &'a [Unit],
    only_deletes: bool,
    /// When the first attempt began.
    first: Instant,
}

impl Attempt<'_> {
    /// The put of its intent or of a claim. A table at its quota of bytes takes those of a commit that only deletes, or
    /// a full graph could never be shrunk.
    fn note(&self, put: Mutation) -> Mutation {
        if self.only_deletes { put.overdrawing() } else { put }
    }
}

fn only_deletes(changes: &Changes) -> bool {
    changes.vertices.values().all(|change| matches!(change, VertexChange::Delete))
        && changes.edges.values().all(|change| matches!(change, EdgeChange::Delete))
}

impl GraphTable {
    pub(super) async fn attempts(&self, changes: &Changes) -> Result<()> {
        if self.update_in_place(changes).await? {
            return Ok(());
        }
        let (first, first_ms) = (Instant::now(), self.now_ms());
        loop {
            let view = self.view_to_write().await.map_err(unwritten)?;
            let open = Intent { units: resolve::claims(changes, &view), stale: Vec::new() };
            let value = check::intent(&open)?;
            let id = IntentId { first_ms, began_ms: self.now_ms(), random: rand::random() };
            let only_deletes = only_deletes(changes);
            let attempt = Attempt { changes, id, view: &view, claims: &open.units, only_deletes, first };
            match self.decide(&attempt, value).await {
                Ok(Some(intent)) => return self.carry_out(id, &intent).await,
                Err(error @ Error::Ambiguous(_)) => return Err(error),
                undone => {
                    if let Err(error) = self.finish(id, &open).await {
                        tracing::warn!(%error, "the claims of a failed commit are left to the sweeper");
                    }
                    undone?;
                }
            }
            metrics::counter!("undb_graph_commit_retries_total").increment(1);
            self.check_time(first)?;
        }
    }

    /// True: it was an update of one vertex that changes no entry, and is done.
    async fn update_in_place(&self, changes: &Changes) -> Result<bool> {
        let Some((id, VertexChange::Update { .. })) = changes.vertices.first_key_value() else {
            return Ok(false);
        };
        if changes.vertices.len() > 1 || !changes.edges.is_empty() {
            return Ok(false);
        }
        let keys = [crate::layout::labels_key(id), crate::layout::properties_key(id)];
        let records = self.table.get_many(keys.clone()).await.map_err(from_sdk)?;
        let [Some(labels), Some(properties)] = &records[..] else { return Ok(false) };
        // IMPORTANT: the catalog is read after the vertex. A backfill that it does not show yet will touch the vertex.
        let Some(view) = self.view_now().await? else { return Ok(false) };
        let values = keys.into_iter().zip([labels.value.clone(), properties.value.clone()]).collect();
        let resolved = resolve::resolve(changes, &view, &Found { values, ..Found::default() })?;
        if !resolved.new_entries.is_empty() || !resolved.stale_entries.is_empty() {
            return Ok(false);
        }
        let unit = &resolved.units[0];
        let unclaimed = Mutation::check(unit.claim_key(), Expect::Absent);
        let piece = Piece::guarded(unclaimed, unit).when(unit.key(), Expect::Version(labels.version));
        let is_done = self.write_pieces(vec![piece]).await.map(|unwritten| unwritten.is_empty());
        self.shared.forget([id]);
        is_done
    }

    /// Steps 1 to 4. `None`: not committed, try again. Only the error of step 4 can be ambiguous.
    async fn decide(&self, attempt: &Attempt<'_>, open: Bytes) -> Result<Option<Intent>> {
        let began = Instant::now();
        let version = self.write_intent(attempt, open, OPEN, Expect::Absent).await.map_err(unwritten)?;
        let Some(version) = version else { return Ok(None) };
        let waited = self.claim(attempt).await.map_err(unwritten)?;
        let Some((intent, value)) = self.prepare(attempt).await.map_err(unwritten)? else { return Ok(None) };
        if self.write_intent(attempt, value, COMMITTED, Expect::Version(version)).await?.is_some() {
            return Ok(Some(intent));
        }
        // Others took this process for dead, and have gone on. Whether the changes still make sense is the caller's to say.
        if began.elapsed().saturating_sub(waited) >= self.settings.replay_after {
            return Err(Error::Busy(
                "the transaction took so long that other transactions aborted it; nothing was written: try \
                 again, or use a smaller transaction"
                    .into(),
            ));
        }
        Ok(None)
    }

    /// Its new version; `None`: the condition does not hold.
    async fn write_intent(
        &self,
        attempt: &Attempt<'_>,
        value: Bytes,
        kind: u32,
        expect: Expect,
    ) -> Result<Option<u64>> {
        let options = PutOptions::new().expiry(Expiry::Forever).kind(kind).when(expect);
        let intent = attempt.note(Mutation::put_with(attempt.id.key(), value, options));
        let outcome = self.write_batch(Batch::new().and(intent)).await?;
        Ok(outcome.change().map(|change| change.version))
    }

    /// Step 2. Says how long it has waited for others.
    async fn claim(&self, attempt: &Attempt<'_>) -> Result<Duration> {
        let (mut left, mut waited, owner) = (attempt.claims.to_vec(), Duration::ZERO, attempt.id.encode());
        loop {
            let mut pieces = Vec::with_capacity(left.len());
            for unit in &left {
                let claim = put(unit.claim_key(), owner.clone()).when(Expect::Absent);
                pieces.push(Piece::of(attempt.note(claim)));
            }
            let unwritten = self.write_pieces(pieces).await?;
            if unwritten.is_empty() {
                return Ok(waited);
            }
            left = pick(&left, &unwritten);
            let began = Instant::now();
            self.outwait(attempt, &left).await?;
            waited += began.elapsed();
        }
    }

    /// Returns when those who have claims on these are out of the way.
    async fn outwait(&self, attempt: &Attempt<'_>, units: &[Unit]) -> Result<()> {
        let (mut first_seen, mut pause) = (HashMap::new(), PAUSE_MIN);
        loop {
            self.check_time(attempt.first)?;
            let mut is_free = true;
            for (holder, held) in self.holders(units).await? {
                let seen_for = first_seen.entry(holder).or_insert_with(Instant::now).elapsed();
                let has_turn = attempt.id < holder && attempt.first.elapsed() >= GRACE;
                if has_turn || seen_for >= self.settings.replay_after {
                    self.abort(holder).await?;
                    self.take_over(holder, held).await?;
                } else if self.is_open(holder).await? {
                    is_free = false;
                } else {
                    self.take_over(holder, held).await?;
                }
            }
            if is_free {
                return Ok(());
            }
            tokio::time::sleep(pause.mul_f64(0.5 + rand::random::<f64>())).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Step 3. `None`: a vertex has been spread, and other claims are needed.
    async fn prepare(&self, attempt: &Attempt<'_>) -> Result<Option<(Intent, Bytes)>> {
        let changes = attempt.changes;
        // IMPORTANT: the catalog is read under the claims; `index.rs` and `spread.rs` build on that.
        let labels = self.values_of(resolve::labels_wanted(changes));
        let taken = self.metas_of(resolve::fresh(changes, attempt.view));
        let (view, labels, taken) = futures::future::try_join3(self.view_now(), labels, taken).await?;
        let Some(view) = view.filter(|view| view.catalog.graph == attempt.view.catalog.graph) else {
            return Err(Error::Unavailable("the graph's table has been recreated; try again".into()));
        };
        if view.spread.len() != attempt.view.spread.len() && resolve::claims(changes, &view) != attempt.claims
        {
            return Ok(None);
        }
        if !taken.is_empty() {
            self.skip_ids().await?;
            return Err(Error::Unavailable(
                "a new id was in use, as can happen after a restore; nothing was written: try again".into(),
            ));
        }
        let found = self.read_claimed(changes, &view, labels).await?;
        let resolved = resolve::resolve(changes, &view, &found)?;
        assert_eq!(resolved.units.len(), attempt.claims.len(), "a unit for each claim");
        let mut intent = Intent { units: resolved.units, stale: Vec::new() };
        for (key, record) in self.metas_of(resolved.stale_entries).await? {
            intent.stale.push(Stale { hash: key.hash, sort: key.sort, version: record.version });
        }
        let value = check::intent(&intent)?;
        self.write_entries(resolved.new_entries).await?;
        Ok(Some((intent, value)))
    }

    async fn read_claimed(&self, changes: &Changes, view: &View, labels: Vec<(Key, Bytes)>) -> Result<Found> {
        let mut found = Found { values: labels.into_iter().collect(), ..Found::default() };
        for (key, _) in self.metas_of(resolve::homes_wanted(changes, view)).await? {
            found.at_home.insert(key);
        }
        let mut bytes = 0;
        for portion in self.portions(resolve::values_wanted(changes, view, &found)?).await? {
            for (key, value) in self.values_of(portion).await? {
                bytes += value.len();
                found.values.insert(key, value);
            }
            // More may be read than written: of a vertex that is deleted or replaced, to find its entries.
            check::intent_bytes(bytes / 8)?;
        }
        Ok(found)
    }

    /// Steps 5 and 6.
    async fn carry_out(&self, id: IntentId, intent: &Intent) -> Result<()> {
        if let Err(error) = self.apply(id, &intent.units).await {
            return Err(Error::Ambiguous(format!(
                "the transaction is committed, but not all of it is readable yet; a proxy will finish \
                 applying it ({})",
                cause(&error)
            )));
        }
        if let Err(error) = self.tidy(id, intent).await {
            tracing::warn!(%error, "the intent of a commit is left to the sweeper");
        }
        Ok(())
    }

    fn check_time(&self, first: Instant) -> Result<()> {
        let within = self.settings.commit_within;
        if first.elapsed() > within {
            return Err(Error::Busy(format!(
                "other transactions have held vertices or edges of this transaction for {within:?}; nothing \
                 was written: try again, with fewer concurrent writers of the same elements"
            )));
        }
        Ok(())
    }
}
