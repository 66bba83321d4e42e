//! A shard whose clock is ahead does not move the clocks of other shards.

use super::client::{Commit, add, caller, number, settled, two_shards, writes};
use crate::support::caller::{encoded, put};
use crate::support::{Cluster, START_MS};
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{self, ErrorCode};
use undb_types::{first_stamp_at, stamp_time_ms};

const AHEAD_MS: u64 = START_MS + 3_600_000;

/// Sends a version floor to the shard of a node, as cluster control does for a table whose name was used before.
async fn raise(cluster: &Cluster, i: usize, shard: &v1::Shard, version_floor: u64) {
    let authority = cluster.authority(cluster.nodes[i].store_id);
    let shard_id = shard.shard_id;
    let request =
        v1::SetOptionsRequest { authority, shard_id, revision: 1, version_floor, ..Default::default() };
    assert_eq!(cluster.admin(i).set_options(request).await.expect("an answer").into_inner().error, None);
}

async fn next_version(cluster: &Cluster, shard: &v1::Shard, key: &str) -> u64 {
    caller(cluster, shard).put(key, "0").await.expect("written").results[0].version
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_transaction_cut_or_causal_write_carries_a_jump_to_another_shard() {
    let (cluster, healthy, ahead) = two_shards().await;
    raise(&cluster, 0, &healthy, 1).await;
    raise(&cluster, 1, &ahead, first_stamp_at(AHEAD_MS)).await;
    assert!(next_version(&cluster, &ahead, "x").await > first_stamp_at(AHEAD_MS));

    let parts = || vec![writes(&healthy, vec![add("a", 1)]), writes(&ahead, vec![add("x", 1)])];
    for parts in [parts(), parts().into_iter().rev().collect()] {
        assert_eq!(Commit::new(&cluster, parts).outcome().await, Err(ErrorCode::InvalidArgument));
    }
    settled(&cluster, 1, &ahead).await;
    assert_eq!((number(&cluster, &healthy, "a").await, number(&cluster, &ahead, "x").await), (0, 0));

    let (client, store_id) = (caller(&cluster, &healthy), cluster.nodes[0].store_id);
    let (range, close_cut) = (healthy.range.clone(), first_stamp_at(AHEAD_MS));
    let cut = Op::ChangeBounds(v1::ChangeBoundsRequest { range, close_cut, ..Default::default() });
    let write = encoded(Op::Write(v1::WriteRequest { mutations: vec![put("a", "1")] }));
    for op in [cut, write] {
        let header = v1::Header { after_ms: Some(AHEAD_MS), ..client.header(store_id) };
        let refusal = client.attempt(store_id, header, op).await.expect("an answer").expect_err("refused");
        assert!(refusal.message.contains("shard 21 ahead by 3600 s"), "{refusal:?}");
    }
    assert_eq!(stamp_time_ms(next_version(&cluster, &healthy, "a").await), START_MS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_that_are_equally_far_ahead_commit_together() {
    let (cluster, home, participant) = two_shards().await;
    raise(&cluster, 0, &home, first_stamp_at(AHEAD_MS)).await;
    raise(&cluster, 1, &participant, first_stamp_at(AHEAD_MS + 1_000)).await;
    let parts = vec![writes(&home, vec![add("a", 1)]), writes(&participant, vec![add("x", 1)])];
    assert_eq!(Commit::new(&cluster, parts).outcome().await, Ok(Outcome::Committed));
}
