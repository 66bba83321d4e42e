//! A commit as its owner makes it: the steps of `mod.rs`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use undb_graph_model::{Changes, Error, ReadSet, Result};
use undb_sdk::{Batch, Expect, Expiry, Key, Mutation, PutOptions};

use crate::GraphTable;
use crate::error::{cause, recreated, unwritten};
use crate::layout::announcement;
use crate::layout::catalog::Protocol;
use crate::layout::intent::{COMMITTED, Intent, IntentId, OPEN, Stale, Unit};
use crate::write::catalog::View;
use crate::write::check;
use crate::write::requests::{Piece, pick, put};
use crate::write::resolve;
use crate::write::unique::UniqueValue;
use crate::write::validate::Validator;
use crate::write::{is_empty, only_deletes, pauses};

/// For so long an older commit lets a younger one go on: most are done by then, and an abort wastes their work.
const GRACE: Duration = Duration::from_millis(200);

struct Attempt<'a> {
    changes: &'a Changes,
    reads: &'a ReadSet,
    id: IntentId,
    /// By which the claims were chosen.
    view: &'a View,
    claims: &'a [Unit],
    only_deletes: bool,
    /// When the first attempt began.
    first: Instant,
    /// The index entries that the commit has written so far. Leaf lock.
    entries: &'a Mutex<Vec<Key>>,
}

/// The result of step 3.
struct Prepared {
    intent: Intent,
    value: Bytes,
    /// How long validation took, which is mostly waiting for other commits.
    validated_for: Duration,
}

impl Attempt<'_> {
    /// The put of its intent or of a claim. A table at its quota of bytes takes those of a commit that only deletes, or
    /// a full graph could never be shrunk.
    fn note(&self, put: Mutation) -> Mutation {
        if self.only_deletes { put.overdrawing() } else { put }
    }
}

impl GraphTable {
    /// Returns false, and has written nothing, if the graph no longer uses intents.
    pub(in crate::write) async fn commit_by_intent(
        &self,
        changes: &Changes,
        reads: &ReadSet,
    ) -> Result<bool> {
        if is_empty(changes) || self.update_in_place(changes, reads).await? {
            return Ok(true);
        }
        let (first, first_ms, entries) = (Instant::now(), self.new_intent_id().first_ms, Mutex::default());
        loop {
            let view = self.view_to_write().await.map_err(unwritten)?;
            if view.catalog.protocol != Protocol::Intents {
                return Ok(false);
            }
            let open = Intent { units: resolve::claims(changes, &view), stale: Vec::new() };
            let value = announcement::append(check::intent(&open)?, &changes.vertices)?;
            let id = IntentId { first_ms, ..self.new_intent_id() };
            let (only_deletes, claims) = (only_deletes(changes), &open.units);
            let attempt =
                Attempt { changes, reads, id, view: &view, claims, only_deletes, first, entries: &entries };
            match self.decide(&attempt, value).await {
                Ok(Some(intent)) => return self.carry_out(id, &intent).await.map(|()| true),
                Err(error @ Error::Ambiguous(_)) => return Err(error),
                undone => {
                    if let Err(error) = self.finish(id, &open).await {
                        tracing::warn!(%error, "the claims of a failed commit are left to the sweeper");
                    }
                    if matches!(undone, Err(Error::Conflict(_) | Error::Schema(..)))
                        && let Err(error) = self.withdraw_entries(&attempt).await
                    {
                        tracing::warn!(%error, "the index entries of a failed commit are left to a repair");
                    }
                    undone?;
                }
            }
            metrics::counter!("undb_graph_commit_retries_total").increment(1);
            self.check_time(first)?;
        }
    }

    pub(in crate::write) fn new_intent_id(&self) -> IntentId {
        let now_ms = self.now_ms();
        IntentId {
            first_ms: now_ms.saturating_sub(self.seniority.as_millis() as u64),
            began_ms: now_ms,
            random: rand::random(),
        }
    }

    /// Conflicts are common, so their entries must not pile up. The commit has released its claims.
    async fn withdraw_entries(&self, attempt: &Attempt<'_>) -> Result<()> {
        let keys = std::mem::take(&mut *attempt.entries.lock());
        let entries = self.metas_of(keys).await?;
        if !entries.is_empty()
            && let Some(view) = self.view_now().await?
        {
            self.remove_unfit_entries(&entries, &view).await?;
        }
        Ok(())
    }

    /// Steps 1 to 4. `None`: not committed, try again. Only the error of step 4 can be ambiguous.
    async fn decide(&self, attempt: &Attempt<'_>, open: Bytes) -> Result<Option<Intent>> {
        let began = Instant::now();
        let version = self.write_intent(attempt, open, OPEN, Expect::Absent).await.map_err(unwritten)?;
        let Some(version) = version else { return Ok(None) };
        let waited = self.claim(attempt).await.map_err(unwritten)?;
        let Some(prepared) = self.prepare(attempt).await.map_err(unwritten)? else { return Ok(None) };
        let Prepared { intent, value, validated_for } = prepared;
        if self.write_intent(attempt, value, COMMITTED, Expect::Version(version)).await?.is_some() {
            return Ok(Some(intent));
        }
        // Others took this process for dead, and have gone on. Whether the changes still make sense is the caller's to say.
        if began.elapsed().saturating_sub(waited + validated_for) >= self.settings.replay_after {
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
        let (mut first_seen, mut backoff) = (HashMap::new(), pauses());
        loop {
            self.check_time(attempt.first)?;
            let mut is_free = true;
            for (holder, held) in self.holders(units).await? {
                let seen_for = first_seen.entry(holder).or_insert_with(Instant::now).elapsed();
                let has_turn = attempt.id < holder && attempt.first.elapsed() + self.seniority >= GRACE;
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
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Step 3. `None`: a vertex has been spread, and other claims are needed, or the format has been raised.
    async fn prepare(&self, attempt: &Attempt<'_>) -> Result<Option<Prepared>> {
        let changes = attempt.changes;
        // IMPORTANT: the catalog is read under the claims; `index.rs` and `spread.rs` build on that.
        let labels = self.values_of(resolve::labels_wanted(changes));
        let taken = self.metas_of(resolve::fresh(changes, attempt.view));
        let (view, labels, taken) = futures::future::try_join3(self.view_now(), labels, taken).await?;
        let Some(view) = view.filter(|view| view.catalog.graph == attempt.view.catalog.graph) else {
            return Err(recreated());
        };
        if view.catalog.protocol != Protocol::Intents {
            return Ok(None);
        }
        if view.spread.len() != attempt.view.spread.len() && resolve::claims(changes, &view) != attempt.claims
        {
            return Ok(None);
        }
        self.refuse_used_ids(&taken).await?;
        let found = self.read_changed(changes, &view, labels).await?;
        let resolved = resolve::resolve(changes, &view, &found)?;
        assert_eq!(resolved.units.len(), attempt.claims.len(), "a unit for each claim");
        let mut intent = Intent { units: resolved.units, stale: Vec::new() };
        for (key, record) in self.metas_of(resolved.stale_entries).await? {
            intent.stale.push(Stale { hash: key.hash, sort: key.sort, version: record.version });
        }
        let value = check::intent(&intent)?;
        attempt.entries.lock().clone_from(&resolved.new_entries);
        self.write_entries(resolved.new_entries).await?;
        // IMPORTANT: validation comes after the entries, through which concurrent lookups find this commit.
        let began = Instant::now();
        self.validate_attempt(attempt, &view, &resolved.unique_values).await?;
        Ok(Some(Prepared { intent, value, validated_for: began.elapsed() }))
    }

    /// The reads are checked last, and their conflict wins. A MERGE that lost a race must run again and match the
    /// winner's vertex, instead of reporting that vertex as a duplicate.
    async fn validate_attempt(
        &self,
        attempt: &Attempt<'_>,
        view: &View,
        values: &[UniqueValue],
    ) -> Result<()> {
        let validator = Validator::among_claims(self, &view.catalog.indexes, attempt.id, attempt.first);
        let violation = validator.find_violation(attempt.changes, attempt.reads, values).await?;
        validator.check(attempt.reads).await?;
        violation.map_or(Ok(()), Err)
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
}
