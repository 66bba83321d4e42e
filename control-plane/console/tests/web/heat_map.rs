//! Charts over splits, merges, gaps and a deleted table.

use super::browser::Console;
use super::cluster::{Cluster, START_MS, heat, table};
use serde_json::{Value, json};

/// Returns the columns of a heat map, with repeats removed.
fn phases(map: &Value) -> Value {
    let rows = map["rows"].as_array().expect("rows");
    let column = |at: usize| Value::from_iter(rows.iter().map(|row| row[at].clone()));
    let mut columns: Vec<Value> = (0..rows[0].as_array().expect("cells").len()).map(column).collect();
    columns.dedup();
    columns.into()
}

#[tokio::test(start_paused = true)]
async fn the_heat_map_follows_splits_merges_gaps_and_a_deleted_table() {
    let mut cluster = Cluster::new(vec![table(1, "orders", 2)], 3);
    let mut samples = Vec::new();
    for minute in (0..=360).step_by(5) {
        cluster.tables[0].heat = match minute / 60 {
            0 => heat(&[("", Some(10)), ("m", Some(80))]),
            1 => heat(&[("", Some(10)), ("m", Some(30)), ("t", Some(50))]),
            2 => continue,
            3 => heat(&[("", Some(0)), ("m", None), ("t", Some(50))]),
            _ => heat(&[("", Some(40)), ("t", Some(60))]),
        };
        samples.push(cluster.sample(START_MS + minute * 60_000));
    }
    let console = Console::with_history(cluster, false, samples).await;
    let page = console.json("/heatmap?table=orders&range=6h", "").await;
    assert_eq!(page["heatMap"]["startKeys"], json!(["", "m", "t"]));
    let expected = json!([
        [10.0, 80.0, 80.0],
        [10.0, 30.0, 50.0],
        [null, null, null],
        [0.0, null, 50.0],
        [40.0, 40.0, 60.0]
    ]);
    assert_eq!(phases(&page["heatMap"]), expected);
    assert_eq!(page["hottestRanges"]["rows"][0]["start"], "t");
    console
        .get("/heatmap?table=orders&range=6h", "")
        .await
        .assert_has(200, &["<path class=\"h9\" d=\"M0 1h12M0 2h12\""]);

    let chart = &console.json("/tables/orders?range=6h", "").await["charts"][0];
    let mut reads = chart["series"][0]["values"].as_array().expect("values").clone();
    reads.dedup();
    assert_eq!(Value::from(reads), json!([7.0, null, 7.0]));

    for (minute, tables) in [(365, Vec::new()), (370, vec![table(2, "orders", 1)])] {
        let is_deleted = tables.is_empty();
        console.cluster.lock().tables = tables;
        console.usage.record(console.cluster.lock().sample(START_MS + minute * 60_000));
        let (status, text) =
            if is_deleted { (404, "A deleted table") } else { (200, "No load was recorded") };
        console.get("/heatmap?table=orders&range=6h", "").await.assert_has(status, &[text]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_heat_map_with_ever_changing_ranges_stays_small_and_keeps_its_hot_spot() {
    let mut cluster = Cluster::new(vec![table(1, "orders", 128)], 3);
    let mut samples = Vec::new();
    for column in 0..=72_u64 {
        let key = |at: u64| {
            if at == 0 { String::new() } else { format!("{at:03}/{column:02}/{}", "\"".repeat(70)) }
        };
        let load = |at: u64| {
            if (at, column) == (77, 30) { 200_000 } else { (at / 2 * 7919 + column * 104_729) % 99_999 }
        };
        cluster.tables[0].heat = heat(&Vec::from_iter((0..128).map(|at| (key(at), Some(load(at))))));
        samples.push(cluster.sample(START_MS + column * 300_000));
    }
    let console = Console::with_history(cluster, false, samples).await;
    let page = console.get("/heatmap?range=6h", "").await;
    page.assert_has(200, &["200k/s"]);
    assert!(page.body.len() <= 200_000, "{} bytes", page.body.len());
}
