//! Lists and forecasts, also at 10,000 tables, 100,000 shards and 1,000 stores.

use super::browser::{Console, pages};
use super::cluster::{Cluster, START_MS, table};
use serde_json::{Value, json};

fn name(id: u64) -> String {
    format!("table-{id:05}-{}", "x".repeat(50))
}

async fn large_console() -> Console {
    let mut cluster = Cluster::new((1..=10_000).map(|id| table(id, &name(id), 10)).collect(), 1_000);
    cluster.tables[4_999].shards_reported = 0;
    cluster.text = "a long message ".repeat(30);
    cluster.problems = vec![cluster.text.clone(); 51];
    Console::new(cluster, false).await
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_tables_are_listed_sorted_and_searched_in_small_pages() {
    let console = large_console().await;
    for (query, total, rows, first, last) in [
        ("", 10_000, 50, 10_000, 9_951),
        ("?sort=name&page=2", 10_000, 50, 51, 100),
        // A table whose size is unknown comes last in both directions.
        ("?sort=size&order=asc&page=200", 10_000, 50, 9_952, 5_000),
        ("?sort=size&order=desc&page=999", 10_000, 50, 49, 5_000),
        ("?q=TABLE-0042&sort=name&order=desc", 10, 10, 429, 420),
    ] {
        let list = &console.json(&format!("/tables{query}"), "").await["tables"];
        let ids: Vec<&Value> = list["rows"].as_array().expect("rows").iter().map(|row| &row["id"]).collect();
        assert_eq!(
            json!([list["total"], ids.len(), ids[0], ids.last()]),
            json!([total, rows, first, last]),
            "{query}"
        );
    }
    let page = console.get("/tables?q=table&sort=name&page=3", "").await;
    page.assert_has(200, &["Page 3 of 200", "?q=table&amp;sort=name&amp;page=4", "aria-sort=\"ascending\""]);
    console.get("/tables?q=nothing", "").await.assert_has(200, &["Nothing matches"]);
    assert_eq!(console.cluster.lock().calls, ["status"], "the list comes from the sample");

    for path in pages(&name(1), "default") {
        let page = console.get(&path, "").await;
        assert!(
            page.status == 200 && page.body.len() <= 200_000,
            "{path}: {}, {} bytes",
            page.status,
            page.body.len()
        );
    }
    let calls = console.cluster.lock().calls.clone();
    assert!(!calls.iter().any(|call| call == "get shards /" || call == "get tables /"), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn a_table_with_too_many_shards_is_not_listed() {
    let console = Console::new(Cluster::new(vec![table(1, "orders", 10_001)], 3), false).await;
    console.get("/shards?table=orders", "").await.assert_has(200, &["at most 10,000 shards"]);
    assert_eq!(console.cluster.lock().calls, ["status", "get tables orders/"]);
}

#[tokio::test(start_paused = true)]
async fn the_limit_that_is_reached_first_leads_the_overview() {
    let mut cluster = Cluster::new(vec![table(1, "steady", 1), table(2, "growing", 1)], 3);
    let mut samples = Vec::new();
    for hour in 0..=28 * 24 {
        // The table grows by 1 GiB a day, and ends 10 GiB below its quota.
        cluster.tables[1].live_bytes = (62 << 30) + (hour << 30) / 24;
        samples.push(cluster.sample(START_MS + hour * 3_600_000));
    }
    let console = Console::with_history(cluster, false, samples).await;
    let rows = &console.json("/", "").await["forecasts"]["rows"];
    assert_eq!(
        json!([rows[0]["name"], rows[1]["name"], rows[2]["name"]]),
        json!(["growing", "default", "steady"])
    );
    let method =
        console.usage.forecasts().table(2).and_then(|t| t.growth.clone()).expect("a forecast").method;
    for path in ["/", "/forecasts", "/tables/growing"] {
        console.get(path, "").await.assert_has(200, &["in 10 days", "+1 GiB/day", &method, "Backtest error"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_shows_its_phase_and_lag() {
    let console = Console::new(Cluster::new(vec![table(1, "orders", 1)], 3), false).await;
    console.get("/links", "").await.assert_has(200, &["/tables/orders", "Needs repair", "1.5 s"]);
}

#[tokio::test(start_paused = true)]
async fn a_tenant_shows_its_use_of_each_limit() {
    let console = Console::new(Cluster::new(vec![table(1, "orders", 1)], 3), false).await;
    console.get("/tenants", "").await.assert_has(200, &["2 tenant limits", "75%", "1 GiB", "10 GiB"]);
}
