//! A cluster serves only from the serving level on, and rises to that level whatever the hold says.

use crate::harness::store::{eventually, healthy, start_store, start_tuned, stop};
use crate::harness::{Cluster, Setup, Shape};
use std::process::Command;
use undb_proto::v1::{self, StoreAction, router_client::RouterClient};
use undb_sdk::{Admin, Client, Options};
use undb_server::control::Tuning;
use undb_types::MIN_SERVING_LEVEL;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_under_the_hold_serves_at_the_lowest_level() {
    let shape = Shape { members: 1, stores: 1, tokens: None, descriptors: None };
    let hold = |_: &mut undb_test_support::Role| Ok(vec![("UNDB_HOLD_LEVEL".into(), "1".into())]);
    let cluster = Cluster::launch(shape, Setup::default(), hold).await.expect("a cluster");
    let status = healthy(&Admin::new(&Options::new([cluster.endpoint()])).expect("an address")).await;
    assert_eq!(status.level, MIN_SERVING_LEVEL);
    assert!(status.level_holders.iter().any(|holder| holder.contains("UNDB_HOLD_LEVEL")), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_data_is_not_served_until_every_store_has_started_or_is_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../compat/45de420/fixture.tar.gz");
    let unpacked = Command::new("tar").args(["-xzf", archive, "-C"]).arg(dir.path()).arg("data").status();
    assert!(unpacked.expect("tar runs").success());
    let data = dir.path().join("data");
    let tuning = Tuning { share_default_stores: true, disconnected_ms: 10_000, ..Tuning::default() };
    let (control, admin, _) = start_tuned(&data, tuning, 0).await;
    let api = control.address.to_string();
    let start = |number: u32| {
        let (dir, api) = (data.join(format!("store-{number}")), api.clone());
        tokio::spawn(async move { start_store(&dir, &api).await })
    };
    let remove = async || admin.set_store(3, StoreAction::StoreRemove, true).await.map_err(|e| e.to_string());
    eventually("the refusal to remove a store whose peers are down", async || match remove().await {
        Err(refusal) if refusal.contains("without a majority") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;

    let starting = [start(1), start(2)];
    let status = eventually("only the third store to hold the level", async || {
        let status = admin.status().await.map_err(|error| error.to_string())?;
        match &status.level_holders[..] {
            [only] if only.starts_with("store 3 is unresponsive") => Ok(status),
            holders => Err(holders.join("; ")),
        }
    })
    .await;
    assert!(status.level == 0 && status.problems[0].contains("serves only from level 5"), "{status:?}");
    assert!(!starting.iter().any(|store| store.is_finished()), "a store has opened its replicas");
    let mut router = RouterClient::new(undb_runtime::rpc::channel(&api).expect("an address"));
    let route = router.resolve(v1::ResolveRequest { table: "default".into(), ..Default::default() }).await;
    let refusal = route.expect("an answer").into_inner().error.expect("no route");
    assert!(refusal.message.contains("serves only from level 5"), "{refusal:?}");

    eventually("the removal of the lost store", remove).await;
    let mut stores = Vec::new();
    for store in starting {
        stores.push(store.await.expect("it starts"));
    }
    eventually("a record of the release", async || {
        let read = async {
            let table = Client::connect(Options::new([api.clone()])).await?.table("default").await?;
            table.get("counter").await
        };
        read.await.map_err(|error| error.to_string())?.ok_or_else(|| "it is missing".to_owned())
    })
    .await;
    for store in stores {
        stop(store).await;
    }
    control.stop().await.expect("an orderly end");
}
