//! A real store that comes later gets its share of data and of leaders by itself, and says what it has.

mod harness;

use harness::store::{eventually, healthy, start_cluster, start_store};
use undb_sdk::{Client, Options};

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
    let client = Client::connect(Options::new([api.clone()])).await.expect("connected");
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
