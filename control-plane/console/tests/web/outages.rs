//! The console stays informative while stores or the control plane are down.

use super::browser::{Console, HOST, ORIGIN, pages};
use super::cluster::{ADMIN, Cluster, Control, START_MS, table, user_token};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, advance};

fn cluster() -> Cluster {
    Cluster::new(vec![table(1, "shop-orders", 4)], 3)
}

#[tokio::test(start_paused = true)]
async fn the_console_names_the_cause_when_stores_and_then_control_are_down() {
    let console = Console::new(cluster(), true).await;
    let admin = console.log_in(ADMIN).await;
    console.get("/", &admin).await.assert_has(200, &["The cluster is healthy"]);
    {
        let mut cluster = console.cluster.lock();
        (cluster.stores[1].alive, cluster.stores[2].alive) = (false, false);
        (cluster.tables[0].shards_available, cluster.tables[0].shards_reported) = (0, 0);
        cluster.problems = vec!["store 2 at b:7400: Down; restart it".into()];
        console.usage.record(cluster.sample(START_MS + 60_000));
    }
    advance(Duration::from_secs(5)).await;
    let cause =
        ["4 of 4 shards are unavailable", "<a href=\"/stores/2\">store 2</a> at b:7400: Down; restart it"];
    console.get("/", &admin).await.assert_has(200, &cause);
    let row = &console.json("/tables", &admin).await["tables"]["rows"][0];
    assert_eq!((&row["state"], &row["liveBytes"]), (&json!("Unavailable"), &json!(null)));
    assert_eq!(console.json("/stores/1", &admin).await["mayStop"]["data"]["allowed"], false);

    console.cluster.lock().control = Control::Fails;
    advance(Duration::from_secs(600)).await;
    console.get("/", &admin).await.assert_has(200, &["from 10 min ago", cause[0], cause[1]]);
    for path in pages("shop-orders", "default") {
        let texts = ["The control plane does not answer", "no process holds the control lease"];
        console.get(&path, &admin).await.assert_has(200, &texts);
    }
    console.cluster.lock().control = Control::Answers;
    advance(Duration::from_secs(5)).await;
    assert_eq!(console.json("/", &admin).await["controlPlaneError"], json!(null));
}

#[tokio::test(start_paused = true)]
async fn a_panel_shows_its_last_data_after_the_deadline() {
    let console = Console::new(cluster(), false).await;
    console.get("/stores/1", "").await.assert_has(200, &[">Yes<"]);
    console.cluster.lock().control = Control::Hangs;
    console.cluster.lock().calls.clear();
    advance(Duration::from_secs(30)).await;
    let began = Instant::now();
    let page = console.get("/stores/1", "").await;
    page.assert_has(200, &["From 32 s ago: cluster control has not answered in time", ">Unknown<"]);
    assert_eq!(began.elapsed().as_secs(), 2, "by the paused clock");
    console.get("/stores/1", "").await;
    assert_eq!(console.cluster.lock().calls.len(), 4, "a running call is not repeated");
    // The calls go on, and their errors reach a later page.
    tokio::time::sleep(Duration::from_secs(17)).await;
    console.get("/stores/1", "").await.assert_has(200, &["no process holds the control lease"]);
}

#[tokio::test(start_paused = true)]
async fn a_console_that_has_never_reached_the_cluster_says_so() {
    let console =
        Console::with_history(Cluster { control: Control::Fails, ..cluster() }, false, Vec::new()).await;
    console.get("/", "").await.assert_has(200, &["The state of the cluster is unknown", "control lease"]);
    for path in ["/tables", "/stores", "/storeclusters", "/heatmap", "/shards", "/forecasts", "/activity"] {
        console.get(path, "").await.assert_has(200, &["no sample", "control lease"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_user_keeps_its_last_rights_only_during_an_outage() {
    let console = Console::new(cluster(), true).await;
    let shop = console.log_in(&user_token("shop")).await;
    console.cluster.lock().control = Control::Fails;
    advance(Duration::from_secs(90)).await;
    console.get("/tables", &shop).await.assert_has(503, &["cannot be confirmed"]);
    console.usage.record_error("no answer".into());
    console
        .get("/tables", &shop)
        .await
        .assert_has(200, &["shop-orders", "The control plane does not answer"]);
    for token in [ADMIN.to_owned(), user_token("bank")] {
        let login = console.send("/login", &[HOST, ORIGIN], Some(&format!("token={token}"))).await;
        login.assert_has(503, &["cannot be verified"]);
    }
}
