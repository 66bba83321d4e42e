//! Load and quotas, on real stores.

mod support;

use support::Cluster;
use undb_types::{Partitioning, encode_key};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_says_its_load_with_median_and_hot_key_and_nothing_once_it_is_idle() {
    let cluster = Cluster::start(1).await;
    let (store, shard) = (cluster.nodes[0].store_id, cluster.shard.shard_id);
    let caller = cluster.caller();
    let asking = tokio::spawn(async move {
        // Two of three go to `m`, the rest behind it.
        let key = |i: usize| if i.is_multiple_of(3) { format!("x{i}") } else { "m".into() }.into();
        loop {
            let get = undb_proto::v1::GetRequest { keys: (0..90).map(key).collect(), ..Default::default() };
            caller.call(undb_proto::v1::kv_request::Op::Get(get), None).await.expect("read");
        }
    });
    let load = |control: &support::control::State| control.report(store, shard)?.load.clone();
    let said = cluster
        .control
        .wait("a median and a hot key", |c| {
            load(c).filter(|l| !l.median_key.is_empty() && !l.hot_key.is_empty())
        })
        .await;
    assert_eq!(said.hot_key, encode_key(Partitioning::Range, b"m", b""));
    assert!(said.median_key.starts_with(b"x") && said.reads_per_s > 0 && said.writes_per_s == 0, "{said:?}");
    asking.abort();
    cluster.control.wait("no load", |control| load(control).is_none().then_some(())).await;
}
