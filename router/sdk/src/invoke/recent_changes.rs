//! Asks the leaders of a table which keys have changed, for a cache whose hits are part of a marked run (docs/internals/snapshots.md).

use crate::retry::Trouble;
use crate::route::ShardRoute;
use crate::table::unfit;
use crate::{Error, Key, Result, Table};
use foldhash::HashMap;
use futures::future::try_join_all;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::{RECENT_CHANGES_SHARDS_MAX, decode_key};

/// Where the next call of [`Table::recent_changes`] continues. With the default, that call reports that anything may have changed.
#[derive(Clone, Debug, Default)]
#[doc(hidden)] // For data models.
pub struct ChangeMarks {
    by_shard: HashMap<u64, u64>,
}

impl Table {
    /// Returns the keys that have been written since the call that returned `since`, or are locked for a write. `None` means that
    /// any key may have changed. Records that expire are not listed.
    ///
    /// It makes one attempt at the leaders that the route names, and fails if any shard does not answer.
    #[doc(hidden)] // For data models.
    pub async fn recent_changes(&self, since: &ChangeMarks) -> Result<(ChangeMarks, Option<Vec<Key>>)> {
        self.core.require_direct_routing()?;
        // The stores still answer for a deleted table while its data is retained.
        if self.route.is_gone() {
            return Err(Error::TableNotFound { table: self.name().into() });
        }
        let routes = self.route.current();
        if routes.shards().len() > RECENT_CHANGES_SHARDS_MAX {
            return Err(Error::invalid(format!(
                "recent changes are listed only for tables of at most {RECENT_CHANGES_SHARDS_MAX} shards"
            )));
        }
        let (call, issued) = (self.read("recent_changes"), self.core.ticket(self.name()).await?);
        let failed = |trouble: Trouble| {
            self.route.refresh_soon(&self.core);
            call.late(&super::Progress { last: Some(trouble), ..Default::default() })
        };
        let mut by_store: HashMap<u64, Vec<&ShardRoute>> = HashMap::default();
        for shard in routes.shards().iter() {
            let leaderless =
                || failed(Trouble::Lost { sent: false, reason: "a shard has no known leader".into() });
            by_store.entry(shard.leader_store().ok_or_else(leaderless)?).or_default().push(shard);
        }
        let mut requests = Vec::with_capacity(by_store.len());
        for (store, shards) in &by_store {
            let asked = shards.iter().map(|shard| v1::recent_changes_request::Shard {
                shard_id: shard.id,
                epoch: Some(shard.epoch.into()),
                since: since.by_shard.get(&shard.id).copied().unwrap_or(0),
            });
            let action = Action::RecentChanges(v1::RecentChangesRequest { shards: asked.collect() });
            let op = kv_request::Op::Snapshot(v1::SnapshotRequest { action: Some(action) });
            requests.push(call.attempt(&routes, shards[0], *store, op, issued.as_ref(), 0));
        }
        let answers = try_join_all(requests).await.map_err(failed)?;

        let (mut marks, mut keys, mut is_complete) = (ChangeMarks::default(), Vec::new(), true);
        for (shards, answer) in by_store.values().zip(answers) {
            let kv_response::Result::Snapshot(response) = answer else { return Err(unfit()) };
            if response.recent_changes.len() != shards.len() {
                return Err(unfit());
            }
            for (shard, changes) in shards.iter().zip(response.recent_changes) {
                marks.by_shard.insert(shard.id, changes.mark);
                is_complete &= changes.is_complete;
                for key in changes.keys {
                    let (hash, sort) = decode_key(routes.partitioning, &key).map_err(|_| unfit())?;
                    keys.push(Key { hash, sort });
                }
            }
        }
        Ok((marks, is_complete.then_some(keys)))
    }
}
