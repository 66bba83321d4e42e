//! Tells a client with a cache which keys have changed (docs/internals/snapshots.md). The store keeps nothing for that client.

use crate::protocol::Answer;
use crate::replica::read::pass;
use crate::replica::read::stale::Freshness;
use crate::replica::restore_fence;
use crate::replica::router::ReplicaRouter;
use crate::replica::site::check_read;
use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::Instant;
use undb_access::Verb;
use undb_guard::Caller;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::RECENT_CHANGES_SHARDS_MAX;

/// A shard whose keys exceed the rest of this is reported as wholly changed.
const ANSWER_BYTES_MAX: usize = 256 << 10;

pub(super) async fn list_changes(
    router: &ReplicaRouter,
    header: &v1::Header,
    caller: &Caller,
    request: v1::RecentChangesRequest,
    deadline: Instant,
) -> Answer<v1::SnapshotResponse> {
    if request.shards.len() > RECENT_CHANGES_SHARDS_MAX {
        let message =
            format!("a request for recent changes can have at most {RECENT_CHANGES_SHARDS_MAX} shards");
        return Err(wire_error(ErrorCode::TooLarge, message));
    }
    let mut shards = Vec::with_capacity(request.shards.len());
    for asked in &request.shards {
        let header = v1::Header {
            table_id: header.table_id,
            shard_id: asked.shard_id,
            epoch: asked.epoch,
            ..Default::default()
        };
        let open = router.replica_for(&header, caller, |_| true)?.serving()?;
        shards.push((header, open, asked.since));
    }
    try_join_all(shards.iter().map(|(_, open, _)| pass(open, Freshness::Now, deadline))).await?;

    let (mut response, mut room) = (v1::SnapshotResponse::default(), ANSWER_BYTES_MAX);
    for (header, open, since) in shards {
        check_read(&open, v1::Consistency::Linearizable, v1::SiteRule::Primary)?;
        restore_fence::check(&open, 0)?;
        let (mark, keys) = open.machine.shard().outdated_since(since);
        // The barrier may have brought a split or a freeze, after which other shards take the writes of these keys.
        let replica = router.replica_for(&header, caller, |_| true)?;
        router.authorizer.allow_range(caller, Verb::Read, &replica.shape().range)?;
        let keys = keys.filter(|keys| {
            room.checked_sub(keys.iter().map(Bytes::len).sum()).inspect(|left| room = *left).is_some()
        });
        response.recent_changes.push(v1::RecentChanges {
            mark,
            is_complete: keys.is_some(),
            keys: keys.unwrap_or_default(),
        });
    }
    Ok(response)
}
