//! Counts the keys that Redis clients see, from the counters of the stores.

use crate::invoke::{Anchor, Unanswered};
use crate::table::unfit;
use crate::{Result, Table};
use futures::{StreamExt, TryStreamExt, stream};
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::KeyRange;

/// How many shards are asked concurrently.
const SHARDS_AT_ONCE: usize = 64;

impl Table {
    /// Returns the number of Redis keys in a pinned snapshot, or `None` if one of its stores keeps no count.
    #[doc(hidden)] // For proxies.
    pub async fn count_names(&self) -> Result<Option<u64>> {
        let ranges: Vec<KeyRange> =
            self.route.current().shards().iter().map(|shard| shard.range.clone()).collect();
        let counts =
            stream::iter(ranges).map(|range| self.count_names_in(range)).buffer_unordered(SHARDS_AT_ONCE);
        Ok(counts.try_collect::<Vec<_>>().await?.into_iter().sum())
    }

    async fn count_names_in(&self, range: KeyRange) -> Result<Option<u64>> {
        let anchor = Anchor::At(range.start.clone());
        // The limit is for a store that does not know the question.
        let scan = v1::ScanRequest {
            range: Some(range.into()),
            counts_names: true,
            keys_only: true,
            limit: 1,
            ..Default::default()
        };
        let answer = self.read("scan").run(&anchor, &|_| Some(kv_request::Op::Scan(scan.clone()))).await;
        match answer.map_err(Unanswered::into_error)? {
            (kv_response::Result::Scan(page), _) => Ok(page.names),
            _ => Err(unfit()),
        }
    }
}
