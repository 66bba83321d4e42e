//! A shard records its changes under a backup lease, although its table does not.

use crate::support::Cluster;
use undb_proto::v1;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;

async fn lease(cluster: &Cluster, backup_lease: u64, ends_backup_lease: bool) -> v1::ChangeBounds {
    let range = cluster.shard.range.clone();
    let asked = v1::ChangeBoundsRequest { range, backup_lease, ends_backup_lease, ..Default::default() };
    match cluster.caller().call(Op::ChangeBounds(asked), None).await.expect("an answer") {
        Answer::ChangeBounds(bounds) => bounds,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_outlasts_a_power_failure_and_gives_way_to_the_options_of_its_table() {
    let mut cluster = Cluster::start(1).await;
    cluster.caller().put("before", "1").await.expect("written");
    let first = lease(&cluster, 7, false).await;
    assert!(first.is_leased && !first.is_tracked && first.floor > 0, "{first:?}");
    assert!(!lease(&cluster, 7, true).await.is_leased);

    // The positions of the first lease have expired, because this write was not recorded.
    cluster.caller().put("between", "2").await.expect("written");
    let second = lease(&cluster, 8, false).await;
    assert!(second.is_leased && second.floor > first.clock, "{second:?}");
    cluster.caller().put("during", "3").await.expect("written");
    cluster.crash(0, 1).await;
    cluster.up(0).await.expect("it starts again");
    // The new leader does not know whether another backup holds the lease too.
    let restarted = lease(&cluster, 8, true).await;
    assert!(
        restarted.is_leased && restarted.floor == second.floor && restarted.changed > second.clock,
        "{restarted:?}"
    );

    let request = v1::SetOptionsRequest {
        authority: cluster.authority(cluster.nodes[0].store_id),
        shard_id: cluster.shard.shard_id,
        revision: 1,
        change_retention_ms: 3_600_000,
        ..Default::default()
    };
    assert_eq!(cluster.admin(0).set_options(request).await.expect("an answer").into_inner().error, None);
    for ends in [false, true] {
        let tracked = lease(&cluster, 9, ends).await;
        assert!(tracked.is_tracked && !tracked.is_leased && tracked.floor == second.floor, "{tracked:?}");
    }
}
