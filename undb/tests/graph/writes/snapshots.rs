//! Reads of one moment, while the graph changes between their requests.

use serde_json::json;
use std::time::Duration;
use undb_graph::{Budget, GraphTable, Reader};
use undb_graph_model::{Error, Graph, Lookup, Properties, Result, Value, VertexId};
use undb_sdk::{ErrorCode, SnapshotRuns};
use undb_test_support::eventually;

use super::Do::Put;
use super::{PATIENCE, PATIENT, changes, world};

pub const BUDGET: Budget = Budget { edges: 1000, bytes: 64 << 20, time: PATIENCE, cache_age: Duration::ZERO };

/// What the last run of a query has read.
#[derive(Debug)]
pub struct TwoAges {
    pub ages: [Option<i64>; 2],
    runs: i64,
}

async fn age_of(reader: &Reader, id: i64) -> Result<Option<i64>> {
    let vertex = reader.vertices(&[VertexId::Int(id)], &Properties::All).await?.pop().flatten();
    Ok(match vertex.as_ref().and_then(|vertex| vertex.properties.get("age")) {
        Some(Value::Int(age)) => Some(*age),
        _ => None,
    })
}

/// Reads the vertices 1 and 2. In between, each run calls `between` with its number.
pub async fn read_two(graph: &GraphTable, between: impl AsyncFn(i64)) -> TwoAges {
    try_to_read_two(graph, between).await.expect("a snapshot")
}

async fn try_to_read_two(graph: &GraphTable, between: impl AsyncFn(i64)) -> Result<TwoAges> {
    let (mut query, mut runs) = (graph.query_runs(BUDGET).expect("a table"), 0);
    loop {
        runs += 1;
        let reader = query.reader(None);
        let first = age_of(&reader, 1).await;
        between(runs).await;
        let second = age_of(&reader, 2).await;
        if query.conclude().await? {
            return Ok(TwoAges { ages: [first?, second?], runs });
        }
    }
}

/// Opens the graph as of now, as an export does.
pub async fn open_pinned(graph: &GraphTable) -> Result<GraphTable> {
    let mut runs = SnapshotRuns::new(&[graph.table()]).expect("a table").pinned();
    let snapshot = runs.next().await.expect("pinned");
    GraphTable::open(graph.table().at(&snapshot).expect("included"), PATIENT).await
}

async fn set_ages(graph: &GraphTable, age: i64) {
    let both = changes(&[(1, Put(&[("age", age)])), (2, Put(&[("age", age)]))], &[]);
    graph.commit(&both).await.expect("committed");
}

#[tokio::test]
async fn a_read_that_every_commit_disturbs_ends_pinned() {
    let graph = world::graph("snapshots-disturbed", PATIENT).await;
    set_ages(&graph, 0).await;
    let read = read_two(&graph, async |run| set_ages(&graph, run).await).await;
    assert!((2..=3).contains(&read.runs), "{read:?}");
    assert_eq!(read.ages, [Some(read.runs - 1); 2]);

    let others: Vec<_> = (3..20).map(|id| (id, Put(&[]))).collect();
    // A change of leader, or a slow run, also causes another run.
    eventually("one run despite writes to other keys", async || {
        let aside = async |_: i64| graph.commit(&changes(&others, &[])).await.expect("committed");
        let read = read_two(&graph, aside).await;
        if read.runs == 1 { Ok(()) } else { Err(format!("{read:?}")) }
    })
    .await;
}

#[tokio::test]
async fn a_long_read_needs_no_place_for_a_snapshot_if_nothing_disturbs_it() {
    let graph = world::graph("snapshots-full", PATIENT).await;
    set_ages(&graph, 7).await;
    let pin = async || SnapshotRuns::new(&[graph.table()]).expect("a table").pinned().next().await;
    let mut open = Vec::new();
    // A new leader has places again.
    loop {
        let refusal = loop {
            match pin().await {
                Ok(snapshot) => open.push(snapshot),
                Err(error) => break error,
            }
        };
        assert_eq!(refusal.code(), ErrorCode::ServerBusy, "{refusal}");
        assert!(refusal.to_string().contains("open snapshots"), "{refusal}");
        let mut runs = SnapshotRuns::new(&[graph.table()]).expect("a table");
        runs.expect_long();
        let at = graph.table().at(&runs.next().await.expect("a run")).expect("included");
        if runs.lacks_room() {
            assert!(!at.is_at_pinned_snapshot());
            break;
        }
    }
    // A run of more than a second asks for a pinned snapshot.
    let read = read_two(&graph, async |_| tokio::time::sleep(Duration::from_millis(1100)).await).await;
    assert_eq!(read.ages, [Some(7); 2]);
    for snapshot in open {
        snapshot.close().await.expect("closed");
    }
}

#[tokio::test]
async fn a_label_scan_and_an_export_keep_their_vertices_and_indexes() {
    let graph = world::graph("snapshots-pinned", PATIENT).await;
    set_ages(&graph, 1).await;
    graph.create_index(Some("ages".into()), "Person".into(), "age".into()).await.expect("made");
    let people = Lookup { labels: vec!["Person".into()], ..Lookup::default() };
    let aged_one = Lookup { equal: vec![("age".into(), Value::Int(1))], ..people.clone() };
    let mut query = graph.query_runs(BUDGET).expect("a table");
    let scanning = query.reader(None);
    assert_eq!(scanning.find(&people, None).await.expect("read").vertices.len(), 2);
    let exported = open_pinned(&graph).await.expect("a graph");

    set_ages(&graph, 2).await;
    assert_eq!(graph.drop_index("ages").await, Ok(true));
    // This leaves the process's cache without the index.
    assert!(graph.reader(BUDGET).find(&aged_one, None).await.expect("read").vertices.is_empty());
    for reader in [scanning, exported.reader(BUDGET)] {
        assert_eq!(reader.is_indexed(&aged_one).await, Ok(true));
        assert_eq!(reader.find(&aged_one, None).await.expect("read").vertices.len(), 2);
    }
    assert_eq!(query.conclude().await, Ok(true));
}

#[tokio::test]
async fn on_sled_a_read_that_every_commit_disturbs_fails() {
    const NAME: &str = "snapshots-sled";
    let class = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster", "metadata": {"name": NAME},
        "spec": {"engine": {"type": "sled"}}});
    world::client().await.admin().apply(class.to_string(), false).await.expect("applied");
    let spec = json!({"storeCluster": NAME, "partitioning": {"type": "hash", "shards": 1}});
    let graph = GraphTable::open(world::table_with(NAME, spec).await, PATIENT).await.expect("empty");
    set_ages(&graph, 0).await;
    let read = try_to_read_two(&graph, async |run| set_ages(&graph, run).await).await;
    assert!(matches!(&read, Err(Error::Conflict(why)) if why.contains("undb move table")), "{read:?}");
    set_ages(&graph, 99).await;
    let read = eventually("a snapshot of the idle graph", async || {
        try_to_read_two(&graph, async |_| {}).await.map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(read.ages, [Some(99); 2]);
}
