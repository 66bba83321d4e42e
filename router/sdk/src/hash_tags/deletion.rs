//! Keeps a range deletion from removing a tagged record because of its tag.

use super::{TAGGED, named};
use crate::invoke::Unanswered;
use crate::table::unfit;
use crate::{Batch, Consistency, Key, Mutation, Result, ScanOptions, Span, Table, WriteOutcome};
use futures::future::BoxFuture;
use undb_proto::v1::SiteRule;
use undb_types::{Partitioning, encode_key};

impl Table {
    /// Returns true if the stored keys of a span can include tagged keys whose names are outside it. A span that begins among
    /// the tagged keys of one hash key does not count, because it addresses them deliberately. A gateway decides this itself.
    pub(crate) fn can_hold_other_names(&self, span: &Span) -> bool {
        let mark: &[u8] = &[TAGGED];
        let can_hold = match span {
            Span::All => false,
            Span::Prefix(prefix) => !prefix.is_empty(),
            Span::Between(..) => true,
            Span::Within(_, prefix) => prefix.is_empty(),
            Span::SortBetween(_, from, to) => &from[..] < mark && to.as_ref().is_none_or(|to| &to[..] > mark),
        };
        can_hold && self.through_gateway().is_none() && (self.hash_tags() || self.is_converting())
    }

    /// Deletes the records of a span by their keys. A range deletion between the tagged records could remove one that was written
    /// after the scan.
    pub(crate) fn delete_each(&self, span: Span) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            // Like a range deletion, this runs at the primary site.
            let sites = if self.sites == SiteRule::Any { SiteRule::Any } else { SiteRule::Primary };
            let table = Self { sites, ..self.reading(Consistency::Linearizable).pinned() };
            let names = span.encode(Partitioning::Range)?;
            let is_selected = |key: &Key| {
                let name = named(key.clone());
                names.contains(&encode_key(Partitioning::Range, &name.hash, &name.sort))
            };
            let (mut scan, mut deleted) = (table.scan(ScanOptions::over(span).keys_only())?, 0);
            while let Some(page) = scan.next_page().await? {
                let keys = page.into_iter().map(|(key, _)| key).filter(is_selected);
                deleted += table.delete_page(keys.map(Mutation::delete).collect()).await?;
            }
            table.confirm_identity().await?;
            Ok(deleted)
        })
    }

    /// Applies the deletes of keys that were in one shard when they were scanned. Returns how many records existed.
    async fn delete_page(&self, deletes: Batch) -> Result<u64> {
        if let Ok(mutations) = deletes.clone().encode(self.partitioning()) {
            match self.write_encoded(mutations).await {
                Ok(WriteOutcome::Applied(changes)) => {
                    return Ok(changes.iter().filter(|change| change.existed).count() as u64);
                }
                Ok(WriteOutcome::ConditionFailed { .. }) => return Err(unfit()),
                // The shard has split since, and nothing was changed.
                Err(Unanswered::Regroup) => {}
                Err(other) => return Err(other.into_error()),
            }
        }
        let mut deleted = 0;
        // These writes have no order, and a field of a Redis hash can be deleted only after its header.
        let (tops, others): (Vec<_>, Vec<_>) =
            deletes.into_iter().partition(|delete| named(delete.key().clone()).sort.is_empty());
        for deletes in [tops, others] {
            for outcome in self.mutate_many(deletes).await {
                deleted += u64::from(outcome?.change().is_some_and(|change| change.existed));
            }
        }
        Ok(deleted)
    }
}
