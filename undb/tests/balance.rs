//! A real store that comes later gets its share of data and of leaders by itself, and says what it has. A busy shard is split.

use crate::harness::connect;
use crate::harness::store::{eventually, healthy, start_cluster, start_store, start_tuned};
use undb_server::control::Tuning;

const TABLE: &str = r#"{"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "t"},
    "spec": {"partitioning": {"type": "hash", "shards": 8}}}"#;
const KEYS: usize = 400;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_store_gets_its_share_of_the_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (control, admin, _stores) = start_cluster(dir.path(), 500, 3).await;
    let api = control.address.to_string();
    assert_eq!(healthy(&admin).await.level, undb_types::LEVEL, "a new cluster has it from the start");
    admin.apply(TABLE, false).await.expect("applied");
    healthy(&admin).await;
    let client = connect(&api).await;
    let table = eventually("the table", async || client.table("t").await.map_err(|e| e.to_string())).await;
    let value = |n: usize| vec![n as u8; 16 << 10];
    let puts = (0..KEYS).map(|n| (format!("k{n}").into(), value(n).into(), Default::default()));
    table.put_many(puts).await.into_iter().for_each(|put| _ = put.expect("written"));

    let new = start_store(&dir.path().join("store-4"), &api).await;
    eventually("even bytes", async || {
        let stores = admin.status().await.map_err(|e| e.to_string())?.stores;
        let bytes: Vec<u64> = stores.iter().map(|s| s.stats.map_or(0, |stats| stats.live_bytes)).collect();
        let (least, most) = (bytes.iter().min().expect("four"), bytes.iter().max().expect("four"));
        let is_done =
            stores.iter().map(|s| s.replicas).sum::<u64>() == 27 && stores.iter().all(|s| s.leaders > 0);
        if is_done && *most <= least + least / 5 { Ok(()) } else { Err(format!("{bytes:?}")) }
    })
    .await;
    let explained = admin.explain("store", &new.store_id.to_string()).await.expect("explained").join("\n");
    assert!(
        explained.contains("restarts with roll group 4") && explained.contains("MiB (mean"),
        "{explained}"
    );
    let found = table.get_many((0..KEYS).map(|n| format!("k{n}"))).await.expect("read");
    assert!(found.into_iter().enumerate().all(|(n, record)| record.is_some_and(|r| r.value == value(n))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_shard_is_split_among_the_keys_that_are_asked_for_and_not_in_the_middle_of_its_bytes() {
    let dir = tempfile::tempdir().expect("a directory");
    let tuning = Tuning { split_requests_per_s: 20, split_load_after_ms: 1, ..Tuning::default() };
    let (control, admin, _stores) = start_tuned(dir.path(), tuning, 3).await;
    healthy(&admin).await;
    let client = connect(&control.address.to_string()).await;
    let open = async || client.table("default").await.map_err(|e| e.to_string());
    let table = eventually("the table", open).await;
    for n in 0..10 {
        table.put(format!("cold-{n}"), vec![1; 64 << 10]).await.expect("written");
    }
    let hot = || (0..100).map(|n| format!("hot-{n:02}"));
    let mut rounds = 0;
    let second = eventually("a split", async || {
        rounds += 1;
        for counted in futures::future::join_all(hot().map(|key| table.increment(key, 1))).await {
            assert_eq!(counted.expect("no request fails"), rounds, "each is counted once");
        }
        let shards = admin.get("shards", "", "default").await.map_err(|e| e.to_string())?;
        let shards = shards.iter().map(|json| json.parse::<serde_json::Value>().expect("JSON"));
        let mut starts = shards.filter_map(|shard| shard["spec"]["start"].as_str().map(str::to_owned));
        starts.find(|start| start.len() > 1).ok_or_else(|| "one shard".to_owned())
    })
    .await;
    assert!(second.starts_with("hot-"), "{second}");
    assert_eq!(table.increment("hot-99", 1).await.expect("written"), rounds + 1);
}
