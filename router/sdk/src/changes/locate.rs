//! Finds the leader that serves the changes of a key, by the same rules as any other call.

use crate::invoke::{Anchor, Unanswered};
use crate::route::ShardRoute;
use crate::table::unfit;
use crate::{Consistency, Error, ErrorCode, Result, Table};
use futures::future::{BoxFuture, try_join_all};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::KeyRange;

/// The most shards that one stream looks for at a time.
pub(super) const LOCATING_MAX: usize = 64;
/// Shards begin to record changes a moment after their table has been told to.
const UNTRACKED_RETRY: Duration = Duration::from_millis(100);

/// The first shard of some keys.
pub(super) struct Located {
    /// The wanted keys that this shard has.
    pub range: KeyRange,
    pub header: v1::Header,
    pub address: String,
    pub bounds: v1::ChangeBounds,
}

impl Located {
    /// Returns the wanted keys that belong to later shards.
    pub fn rest_of(&self, wanted: &KeyRange) -> Option<KeyRange> {
        (self.range.end != wanted.end)
            .then(|| KeyRange { start: self.range.end.clone(), end: wanted.end.clone() })
    }
}

impl Table {
    /// Finds the shard of `wanted.start`, and waits until `deadline` for it to record changes.
    pub(super) async fn locate_changes(
        &self,
        wanted: &KeyRange,
        is_opening: bool,
        accepts_lease: bool,
        deadline: Instant,
    ) -> Result<Located> {
        loop {
            let began = Instant::now();
            let request = v1::ChangeBoundsRequest { is_opening, ..Default::default() };
            let located = self.ask_for_bounds(wanted, request).await?;
            if located.bounds.is_tracked || (accepts_lease && located.bounds.is_leased) {
                return Ok(located);
            }
            if !self.route.current().is_tracked {
                self.route.refresh(&self.core, began).await?;
            }
            if !self.route.current().is_tracked {
                return Err(Error::invalid(format!(
                    "table {:?} does not record its changes; set `spec.changes: {{}}` in its Table and apply that",
                    self.name()
                )));
            }
            if began >= deadline {
                return Err(unavailable(format!(
                    "shard {} does not record changes yet",
                    located.header.shard_id
                )));
            }
            self.route.refresh_soon(&self.core);
            tokio::time::sleep(UNTRACKED_RETRY).await;
        }
    }

    /// Estimates the number of records in the table from a sample of its shards. Records that have expired but were not
    /// removed yet, and the tombstones of a tracked table, are included.
    #[doc(hidden)] // For proxies.
    pub fn estimate_records(&self) -> BoxFuture<'_, Result<u64>> {
        const SAMPLE_SHARDS: usize = 16;
        Box::pin(async move {
            let routes = self.route.current();
            let shards = routes.shards();
            let sample = shards.iter().step_by(shards.len().div_ceil(SAMPLE_SHARDS).max(1));
            let asked: Vec<_> =
                sample.map(|shard| self.ask_for_bounds(&shard.range, Default::default())).collect();
            let sampled = try_join_all(asked).await?;
            let records: u64 = sampled.iter().map(|shard| shard.bounds.keys).sum();
            Ok(records.saturating_mul(shards.len() as u64) / sampled.len().max(1) as u64)
        })
    }

    /// Sends a request, with its range filled in, to the shard of `wanted.start`.
    pub(super) async fn ask_for_bounds(
        &self,
        wanted: &KeyRange,
        request: v1::ChangeBoundsRequest,
    ) -> Result<Located> {
        let op = |shard: &ShardRoute| {
            let range = Some(wanted.intersect(&shard.range).into());
            Some(kv_request::Op::ChangeBounds(v1::ChangeBoundsRequest { range, ..request.clone() }))
        };
        let (table, anchor) =
            (self.at_this_site().reading(Consistency::Linearizable), Anchor::At(wanted.start.clone()));
        let answer = table.read("changes").run(&anchor, &op).await.map_err(Unanswered::into_error)?;
        let (kv_response::Result::ChangeBounds(bounds), shard) = answer else { return Err(unfit()) };
        // The call has recorded the leader in the newest route. If that is wrong by now, the subscription is refused.
        let routes = self.route.current();
        let store = routes.locate(&wanted.start).leader_store().unwrap_or_default();
        let issued = self.core.ticket(self.name()).await?;
        let header = v1::Header {
            ticket: issued.map(|issued| issued.signed.clone()).unwrap_or_default(),
            tenant: self.core.options.tenant.clone(),
            raw_records: Some(self.records == crate::redis_values::RecordView::Raw),
            ..self.core.discovery.load().header(routes.table_id, shard.id, shard.epoch.into(), store)
        };
        let address = routes.address(store).unwrap_or_default().to_owned();
        Ok(Located { range: wanted.intersect(&shard.range), header, address, bounds })
    }
}

pub(super) fn unavailable(message: String) -> Error {
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}
