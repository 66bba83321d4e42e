//! Queries of the SDK against real stores: what they give, in how many requests, whatever happens to the shards.

#[path = "../../../examples/sensors/model.rs"]
mod sensors;
mod summary;

use crate::graph::world;
use crate::harness::store::{eventually, healthy, start_cluster, stop};
use bytes::Bytes;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use undb_rows::{Compare, Fields, Filter, Layout, Plan, Source, Value, Wanted, encode_fields, push_int};
use undb_sdk::{
    Admin, Answer, Client, Consistency, Cut, Key, Keys, Options, PutOptions, Query, QueryRange, Row, Span,
    Table, Timeouts,
};

const OWNERS: i64 = 40;
const ROWS: i64 = 20;

fn owner(nth: i64) -> Bytes {
    format!("o{nth:02}").into()
}

fn key(nth: i64, n: i64) -> Key {
    let mut sort = Vec::new();
    push_int(&mut sort, n);
    Key::new(owner(nth), sort)
}

fn third(n: i64) -> Fields {
    [("third".into(), Value::Int(n % 3))].into()
}

/// The first value of each owner is large, and kept apart.
async fn fill(table: &Table) {
    let record = |nth, n| {
        let mut fields = third(n);
        fields.insert("bulk".into(), Value::Bytes(vec![7; if n == 0 { 64 << 10 } else { 10 }].into()));
        (key(nth, n), encode_fields(&fields).expect("small"), PutOptions::new())
    };
    let records: Vec<_> = (0..OWNERS).flat_map(|nth| (0..ROWS).map(move |n| record(nth, n))).collect();
    table.put_many(records).await.into_iter().for_each(|put| _ = put.expect("written"));
}

fn plan() -> Plan {
    Plan { layout: Layout { columns: vec!["n".into()], ..Layout::default() }, ..Plan::default() }
}

fn every_third() -> Plan {
    let filter = Some(Filter::Compare("third".into(), Compare::Equal, Value::Int(0)));
    Plan { filter, wanted: Wanted::Fields(vec!["third".into()]), ..plan() }
}

fn of_owners(plan: Plan, limit: Option<u32>) -> Query {
    let range = |nth| QueryRange::new(0, Keys::Span(Span::Within(owner(nth), Bytes::new()))).limit(limit);
    Query { plans: vec![plan], ranges: (0..OWNERS).map(range).collect(), ..Query::default() }
}

fn of_all(plan: Plan, limit: Option<u32>) -> Query {
    Query {
        plans: vec![plan],
        ranges: vec![QueryRange::new(0, Keys::Span(Span::All)).limit(limit)],
        ..Query::default()
    }
}

fn rows(answer: Answer) -> Vec<Row> {
    assert!(answer.ranges.iter().all(|range| range.misfits == 0));
    answer.ranges.into_iter().flat_map(|range| range.rows).collect()
}

async fn keys(table: &Table, query: &Query) -> Vec<Key> {
    let answer = table.query(query).await.expect("an answer");
    assert!(answer.cut.is_none() && answer.ranges.iter().all(|range| range.next.is_none()));
    rows(answer).into_iter().map(|row| row.key).collect()
}

fn each_owner(ns: &[i64]) -> Vec<Key> {
    (0..OWNERS).flat_map(|nth| ns.iter().map(move |n| key(nth, *n))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_model_needs_no_new_store() {
    let told = sensors::tour(&world::table("pushdown-sensors", 2).await).await.expect("it runs");
    let lines: Vec<_> = told.lines().collect();
    assert_eq!(lines.len(), 4, "{told}");
    assert_eq!(lines[0], r#"room 6 was first too hot at second 101: {"celsius": Float(35.15)}"#);
    assert!(lines[1].starts_with("room 7 was first too hot at second 86"), "{told}");
    assert_eq!(lines[2], "the second minute saw 2 different states");
    assert_eq!(lines[3].matches(',').count(), 2, "{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_ranges_of_many_shards_are_one_request_a_store_and_bounds_cut_them() {
    let table = world::table("pushdown-bounds", 8).await;
    fill(&table).await;
    let (query, stores) = (of_owners(every_third(), Some(3)), world::client().await.admin().status().await);
    let stores = stores.expect("a status").stores.len();
    // A leader that moves, or a store that has no time, costs more.
    eventually("one request a store", async || {
        match table.query(&query).await.expect("an answer").requests {
            requests if requests as usize <= stores => Ok(()),
            requests => Err(format!("{requests} requests")),
        }
    })
    .await;
    assert_eq!(keys(&table, &query).await, each_owner(&[0, 3, 6]));
    let stale = table.reading(Consistency::BoundedStale(Duration::ZERO));
    assert_eq!(keys(&stale, &query).await, each_owner(&[0, 3, 6]));
    let distinct = Plan { distinct: vec![Source::Column(0)], ..plan() };
    assert_eq!(keys(&table, &of_owners(distinct, Some(5))).await.len(), 5, "over all stores");

    // More than a request takes, and most are not there.
    let ranges = (0..20_000).map(|nth| QueryRange::new(0, Keys::One(key(nth, 0)))).collect();
    let points = table.query(&Query { ranges, ..query.clone() }).await.expect("an answer");
    assert!(points.bytes < 4096, "{} bytes of values of 64 KiB", points.bytes);
    let small = encode_fields(&third(0)).expect("small");
    let wanted: Vec<_> = each_owner(&[0]).into_iter().map(|key| (key, small.clone())).collect();
    assert_eq!(rows(points).into_iter().map(|row| (row.key, row.value)).collect::<Vec<_>>(), wanted);

    let whole = of_owners(every_third(), None);
    for (cut, bounded) in [
        (Cut::Rows, Query { rows_max: Some(25), ..whole.clone() }),
        (Cut::Bytes, Query { bytes_max: Some(1000), ..whole.clone() }),
        (Cut::Examined, Query { examined_max: Some(70), ..whole.clone() }),
        (Cut::Time, Query { until: Some(Instant::now()), ..whole.clone() }),
    ] {
        let first = table.query(&bounded).await.expect("an answer");
        let cut_ones = whole.ranges.iter().zip(&first.ranges).filter(|(_, found)| found.next.is_some());
        let rest = cut_ones.map(|(asked, found)| QueryRange { resume: found.next.clone(), ..asked.clone() });
        let mut found = keys(&table, &Query { ranges: rest.collect(), ..whole.clone() }).await;
        assert_eq!(first.cut, Some(cut));
        let first = rows(first);
        assert!(first.len() < 40, "{cut:?}: {}", first.len());
        found.extend(first.into_iter().map(|row| row.key));
        found.sort();
        assert_eq!(found, each_owner(&[0, 3, 6, 9, 12, 15, 18]), "{cut:?}");
    }

    table.put(key(3, 1), "no fields").await.expect("written");
    let refusal = table.query(&query).await.expect_err("a record does not decode");
    assert_eq!(refusal.code(), undb_sdk::ErrorCode::WrongKind, "{refusal}");
    let accepting = Query { accepts_misfits: true, ..query.clone() };
    let found = table.query(&accepting).await.expect("an answer").ranges.remove(3);
    assert_eq!((found.rows.len(), found.misfits, found.first_misfit), (3, 1, Some(key(3, 1))));
    let huge = Bytes::from(vec![1; 5 << 20]);
    for n in 0..2 {
        table.put(key(0, n), huge.clone()).await.expect("written");
    }
    let values =
        rows(table.query(&of_owners(Plan { wanted: Wanted::Value, ..plan() }, Some(2))).await.expect("all"));
    assert!(values.len() == 80 && values[..2].iter().all(|row| row.value == huge), "larger than an answer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_engines_give_the_same() {
    for engine in ["lsm", "sled"] {
        let name = format!("pushdown-{engine}");
        let class = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster", "metadata": {"name": name},
            "spec": {"engine": {"type": engine}}});
        world::client().await.admin().apply(class.to_string(), false).await.expect("applied");
        let table = world::table_with(&name, json!({"storeCluster": name})).await;
        fill(&table).await;
        let mut query = of_owners(every_third(), Some(2));
        query.ranges.extend([1, 9, ROWS + 1].map(|n| QueryRange::new(0, Keys::One(key(0, n)))));
        assert_eq!(keys(&table, &query).await, [each_owner(&[0, 3]), vec![key(0, 9)]].concat(), "{engine}");
    }
}

async fn shards(admin: &Admin) -> Vec<u64> {
    let id =
        |json: &String| json.parse::<serde_json::Value>().ok()?["metadata"]["name"].as_str()?.parse().ok();
    admin.get("shards", "", "default").await.expect("shards").iter().filter_map(id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_and_samples_are_the_same_while_shards_split_and_a_leader_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let (control, admin, mut stores) = start_cluster(dir.path(), 500, 3).await;
    healthy(&admin).await;
    let timeouts = Timeouts { read: world::PATIENCE, write: world::PATIENCE, ..Timeouts::default() };
    let options = Options::new([control.address.to_string()]).timeouts(timeouts);
    let client = Client::connect(options).await.expect("connected");
    let open = async || client.table("default").await.map_err(|e| e.to_string());
    let table = eventually("the table", open).await;
    fill(&table).await;
    let sampled = |seed| Plan { sample: Some(seed), ..every_third() };
    let sample = keys(&table, &of_all(sampled(1), Some(30))).await;
    assert!(
        sample.len() == 30 && sample.is_sorted() && sample[0].hash < owner(13) && sample[29].hash > owner(26)
    );
    assert_ne!(sample, keys(&table, &of_all(sampled(2), Some(30))).await);
    let check = async |table: &Table| {
        assert_eq!(keys(table, &of_owners(every_third(), Some(2))).await, each_owner(&[0, 3]));
        assert_eq!(keys(table, &of_all(sampled(1), Some(30))).await, sample);
        assert_eq!(
            keys(table, &of_all(every_third(), Some(200))).await,
            each_owner(&[0, 3, 6, 9, 12, 15, 18])[..200]
        );
    };

    let is_over = AtomicBool::new(false);
    let asking = async {
        while !is_over.load(Ordering::Relaxed) {
            check(&table).await;
        }
        check(&table).await;
    };
    let changing = async {
        let mut right = shards(&admin).await[0];
        for (at, count) in [(13, 2), (26, 3)] {
            let split = async || admin.split_shard(right, Some(owner(at))).await.map_err(|e| e.to_string());
            right = eventually("a split to begin", split).await;
            let has_split =
                async || (shards(&admin).await.len() == count).then_some(()).ok_or_else(String::new);
            eventually("the split", has_split).await;
        }
        healthy(&admin).await;
        let leader = eventually("a leader", async || {
            let json = admin.get("shards", "", "default").await.map_err(|e| e.to_string())?.remove(0);
            let leader =
                json.parse::<serde_json::Value>().expect("JSON")["status"]["leader"]["store"].as_u64();
            stores.iter().position(|store| Some(store.store_id) == leader).ok_or(json)
        })
        .await;
        stop(stores.remove(leader)).await;
        is_over.store(true, Ordering::Relaxed);
    };
    tokio::join!(asking, changing);
    assert_eq!(table.shard_count(), 3);
}
