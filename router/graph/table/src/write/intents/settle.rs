//! What anybody may do with an intent, at any time and any number of times: abort it while it is open, and finish it once
//! it is committed or aborted. An aborted one is finished like any other: its units have no effects.

use futures::future::BoxFuture;
use std::collections::{BTreeMap, HashSet};

use undb_graph_model::Result;
use undb_sdk::{Batch, Expect, Key, Mutation, Record};

use crate::GraphTable;
use crate::error::from_sdk;
use crate::layout::intent::{COMMITTED, Intent, IntentId, Unit, intent_spans};
use crate::write::requests::{Piece, pick, side_by_side, touch};

/// Each may take 15 MiB.
const INTENTS_AT_ONCE: usize = 8;
/// An open intent shows nobody anything, and its owner may be waiting for a dead one: the sweeper is more patient with it.
const OPEN_PATIENCE: u32 = 3;
/// And once more for each so many bytes of it: a large commit takes long, also when its owner lives.
const BYTES_PER_PATIENCE: u32 = 64 << 10;

impl GraphTable {
    /// Finishes or undoes the commits that are older than [`crate::Settings::replay_after`], and says how many. One that
    /// cannot be finished now keeps no other from it, and gives the error.
    pub(in crate::write) fn sweep_intents(&self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async move {
            let intents = self.intents().await?;
            let (now_ms, mut due) = (self.now_ms(), Vec::new());
            for (key, record) in intents {
                let after_ms = self.settings.replay_after.saturating_mul(patience(&record)).as_millis();
                // A time in the future is that of a wrong clock.
                if !IntentId::decode(&key.sort)
                    .is_ok_and(|id| u128::from(now_ms.abs_diff(id.began_ms)) < after_ms)
                {
                    due.push(self.settle(key));
                }
            }
            let swept = side_by_side(due, INTENTS_AT_ONCE).await?.len();
            metrics::counter!("undb_graph_intents_swept_total").increment(swept as u64);
            Ok(swept)
        })
    }

    /// When this returns, each commit that had an intent at the call is wholly applied, or never will be.
    pub(in crate::write) async fn settle_intents(&self) -> Result<()> {
        let mut all = Vec::new();
        for (key, _) in self.intents().await? {
            all.push(self.settle(key));
        }
        side_by_side(all, INTENTS_AT_ONCE).await.map(drop)
    }

    async fn intents(&self) -> Result<Vec<(Key, Record)>> {
        let mut scans = Vec::new();
        for (_, span) in self.occupied(intent_spans()).await? {
            scans.push(self.first_of(span, usize::MAX));
        }
        let at_once = scans.len().max(1);
        Ok(side_by_side(scans, at_once).await?.concat())
    }

    async fn settle(&self, key: Key) -> Result<()> {
        let id = IntentId::decode(&key.sort)?;
        self.abort(id).await?;
        match self.table.get(key).await.map_err(from_sdk)? {
            Some(record) => self.finish(id, &Intent::decode(&record.value)?).await,
            None => Ok(()),
        }
    }

    /// Afterwards the intent is committed, or never will be.
    pub(in crate::write) async fn abort(&self, id: IntentId) -> Result<()> {
        // If the condition fails, it has been committed, or aborted by another: its owner's version is gone either way.
        if let Some(version) = self.open_version(id).await? {
            self.write_batch(Batch::new().and(touch(id.key()).when(Expect::Version(version)))).await?;
        }
        Ok(())
    }

    /// True also for one that is aborted and not yet finished.
    pub(in crate::write) async fn is_open(&self, id: IntentId) -> Result<bool> {
        Ok(self.open_version(id).await?.is_some())
    }

    async fn open_version(&self, id: IntentId) -> Result<Option<u64>> {
        let record = self.table.meta(id.key()).await.map_err(from_sdk)?;
        Ok(record.filter(|record| record.kind != COMMITTED).map(|record| record.version))
    }

    /// Who has claims on which of these.
    pub(in crate::write) async fn holders(&self, units: &[Unit]) -> Result<BTreeMap<IntentId, Vec<Unit>>> {
        let keys: Vec<Key> = units.iter().map(Unit::claim_key).collect();
        let claims = self.records_at(&keys).await?;
        let mut holders: BTreeMap<IntentId, Vec<Unit>> = BTreeMap::new();
        for (unit, claim) in units.iter().zip(claims) {
            if let Some(claim) = claim {
                holders.entry(IntentId::decode(&claim.value)?).or_default().push(unit.clone());
            }
        }
        Ok(holders)
    }

    /// Gets an intent that is committed, aborted or gone off these records, and only these: others of its shards may be down.
    pub(in crate::write) async fn take_over(&self, holder: IntentId, mut held: Vec<Unit>) -> Result<()> {
        let record = self.table.get(holder.key()).await.map_err(from_sdk)?;
        if let Some(record) = record.filter(|record| record.kind == COMMITTED) {
            let keys: HashSet<Key> = held.iter().map(Unit::key).collect();
            held = Intent::decode(&record.value)?.units;
            held.retain(|unit| keys.contains(&unit.key()));
        }
        self.apply(holder, &held).await
    }

    pub(in crate::write) async fn finish(&self, id: IntentId, intent: &Intent) -> Result<()> {
        self.apply(id, &intent.units).await?;
        self.tidy(id, intent).await
    }

    /// Uses up the claims that the intent still has on these.
    pub(in crate::write) async fn apply(&self, id: IntentId, units: &[Unit]) -> Result<()> {
        let (mut left, owner) = (units.to_vec(), id.encode());
        while !left.is_empty() {
            let mut pieces = Vec::with_capacity(left.len());
            for unit in &left {
                let guard = Mutation::delete(unit.claim_key()).when(Expect::Value(owner.clone()));
                // The intent holds these values already, and goes once they are written.
                pieces.push(Piece::guarded(guard, unit).overdrawing());
            }
            let unwritten = self.write_pieces(pieces).await?;
            left = self.holders(&pick(&left, &unwritten)).await?.remove(&id).unwrap_or_default();
        }
        Ok(())
    }

    /// For an intent that has no claims left.
    pub(in crate::write) async fn tidy(&self, id: IntentId, intent: &Intent) -> Result<()> {
        self.remove_stale(intent.stale.clone()).await?;
        self.write_batch(Batch::new().and(Mutation::delete(id.key()))).await.map(drop)
    }
}

/// How many times [`crate::Settings::replay_after`] a sweep leaves this intent to its owner.
fn patience(intent: &Record) -> u32 {
    if intent.kind == COMMITTED { 1 } else { OPEN_PATIENCE + intent.value_len / BYTES_PER_PATIENCE }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::intent::OPEN;

    #[test]
    fn a_large_commit_has_longer_until_it_is_undone_but_not_until_it_is_finished() {
        let of = |kind, value_len| patience(&Record { kind, value_len, ..Record::default() });
        assert_eq!([of(OPEN, 100), of(OPEN, 700_000), of(COMMITTED, 700_000)], [3, 13, 1]);
    }
}
