//! Commits, indexes and supernodes, judged by the records that they leave.

mod anew;
mod crashes;
mod endpoints;
mod intents;
mod isolation;
mod records;
mod repair;
mod snapshots;
mod stall;
mod stores;
mod transactions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use undb_graph::{Budget, CHANGES_LEN_MAX, GraphTable, Settings};
use undb_graph_model::{
    Changes, Direction, Edge, EdgeChange, EdgeId, Error, Fields, Graph, Step, Value, Vertex, VertexChange,
    VertexId,
};

use super::world::{self, PATIENCE};
use records::Records;

/// Nobody is taken for dead, however slow the machine.
const PATIENT: Settings = Settings { spread_edges: 100_000, replay_after: PATIENCE, commit_within: PATIENCE };
/// Finishes the staged commit of another process at once.
const HASTY: Settings = Settings { replay_after: Duration::ZERO, ..PATIENT };

fn fields(pairs: &[(&str, i64)]) -> Fields {
    pairs.iter().map(|(name, int)| ((*name).into(), Value::Int(*int))).collect()
}

fn edge_id(from: i64, to: i64) -> EdgeId {
    EdgeId { from: VertexId::Int(from), edge_type: "KNOWS".into(), rank: 0, to: VertexId::Int(to) }
}

fn person(id: i64, pairs: &[(&str, i64)]) -> Vertex {
    Vertex { id: VertexId::Int(id), labels: ["Person".into()].into(), properties: fields(pairs) }
}

/// A change of a person, or of an edge.
#[derive(Clone, Copy)]
enum Do<'a> {
    Put(&'a [(&'a str, i64)]),
    Set(&'a [(&'a str, i64)]),
    Delete,
}

fn changes(vertices: &[(i64, Do)], edges: &[(i64, i64, Do)]) -> Changes {
    let mut changes = Changes::default();
    for (id, what) in vertices {
        let change = match *what {
            Do::Put(pairs) => {
                VertexChange::Put { labels: vec!["Person".into()], properties: fields(pairs), is_new: false }
            }
            Do::Set(pairs) => VertexChange::Update { labels: Default::default(), properties: fields(pairs) },
            Do::Delete => VertexChange::Delete,
        };
        changes.vertices.insert(VertexId::Int(*id), change);
    }
    for (from, to, what) in edges {
        let change = match *what {
            Do::Put(pairs) => EdgeChange::Put { properties: fields(pairs), is_new: false },
            Do::Set(pairs) => EdgeChange::Update { properties: fields(pairs) },
            Do::Delete => EdgeChange::Delete,
        };
        changes.edges.insert(edge_id(*from, *to), change);
    }
    changes
}

/// As another process has it: it knows nothing of what this one has learned.
async fn another(graph: &GraphTable, settings: Settings) -> GraphTable {
    GraphTable::open(graph.table().clone(), settings).await.expect("a graph")
}

fn refusal<T>(outcome: Result<T, Error>) -> String {
    match outcome {
        Err(Error::Invalid(text)) => text,
        Err(other) => panic!("not refused as invalid: {other:?}"),
        Ok(_) => panic!("not refused"),
    }
}

#[tokio::test]
async fn a_table_that_is_unfit_is_refused() {
    let used = world::table("writes-used", 2).await;
    used.put("key", "value").await.expect("written");
    assert!(refusal(GraphTable::open(used, PATIENT).await).contains("data that is not a graph"));

    let ranges = world::table_with("writes-ranges", json!({"partitioning": {"type": "range"}})).await;
    assert!(refusal(GraphTable::open(ranges, PATIENT).await).contains("is a range table"));

    let spec = json!({"partitioning": {"type": "hash", "shards": 1}, "ttlSeconds": 3600});
    let expiring =
        GraphTable::open(world::table_with("writes-ttl", spec).await, PATIENT).await.expect("empty");
    assert!(refusal(expiring.put_all(&[person(1, &[])], &[]).await).contains("ttlSeconds"));
    assert_eq!(expiring.table().count(undb_sdk::Span::All).await.expect("counted"), 0);
}

#[tokio::test]
async fn what_can_never_be_applied_is_refused_whole() {
    let graph = world::graph("writes-limits", PATIENT).await;
    let large = |name: &str| Fields::from([(name.into(), Value::Bytes(vec![7u8; 3 << 20].into()))]);
    graph.put_all(&[Vertex { properties: large("a"), ..person(1, &[]) }], &[]).await.expect("it fits");
    let before = Records::whole(&graph).await;

    let fine = || changes(&[(2, Do::Put(&[]))], &[(1, 2, Do::Put(&[]))]);
    let (mut long_id, mut grown, mut many, mut heavy) = (fine(), fine(), fine(), fine());
    long_id.vertices.insert(VertexId::Text("x".repeat(1025).into()), VertexChange::Delete);
    let growth = VertexChange::Update { labels: Default::default(), properties: large("b") };
    grown.vertices.insert(VertexId::Int(1), growth);
    many.edges.extend((0..CHANGES_LEN_MAX as i64).map(|to| (edge_id(5, to), EdgeChange::Delete)));
    heavy
        .edges
        .extend((0..3).map(|to| (edge_id(5, to), EdgeChange::Put { properties: large("c"), is_new: false })));
    for (changes, said) in
        [(long_id, "1025 bytes"), (grown, "properties of"), (many, "limit is 50000"), (heavy, "twice")]
    {
        let text = refusal(graph.commit(&changes).await);
        assert!(text.contains(said), "{text}");
    }
    assert!(Records::whole(&graph).await.content == before.content);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writers_keep_each_others_properties_and_halves_agree() {
    const ROUNDS: i64 = 8;
    let graph = world::graph("writes-concurrent", PATIENT).await;
    graph
        .commit(&changes(&[(1, Do::Put(&[])), (2, Do::Put(&[]))], &[(1, 2, Do::Put(&[]))]))
        .await
        .expect("made");
    let writers = (0..4).map(|writer: i64| {
        let graph = graph.clone();
        tokio::spawn(async move {
            let graph = another(&graph, PATIENT).await;
            for round in 0..ROUNDS {
                let name = format!("w{writer}r{round}");
                let own = [(name.as_str(), 1)];
                let contested = [("by", writer), ("age", round % 2)];
                let back = if (writer + round) % 3 == 0 { Do::Delete } else { Do::Put(&contested) };
                let both = changes(&[(2, Do::Set(&own)), (3, back)], &[(1, 2, Do::Set(&own)), (2, 1, back)]);
                graph.commit(&both).await.expect("committed");
                graph.commit(&changes(&[(1, Do::Set(&own))], &[])).await.expect("committed");
            }
        })
    });
    let (ended, index) =
        tokio::join!(join_all(writers), graph.create_index(None, "Person".into(), "age".into()));
    assert!(ended.iter().all(Result::is_ok) && index == Ok(true), "{ended:?} {index:?}");

    let (vertices, edges) = Records::whole(&graph).await.content;
    let properties = |id| vertices.get(&VertexId::Int(id)).map(|vertex| &vertex.properties);
    for kept in [properties(1), properties(2), edges.get(&edge_id(1, 2))] {
        assert_eq!(kept.map(Fields::len), Some(4 * ROUNDS as usize));
    }
    assert_eq!(properties(3), edges.get(&edge_id(2, 1)), "the same commit came last on both");
}

#[tokio::test]
async fn an_index_follows_its_vertices_and_goes_without_a_trace() {
    let graph = world::graph("writes-index", PATIENT).await;
    let persons: Vec<Vertex> = (0..30).map(|id| person(id, &[("age", id % 3)])).collect();
    graph.put_all(&persons, &[]).await.expect("put");
    let create =
        |name: &str, property: &str| graph.create_index(Some(name.into()), "Person".into(), property.into());
    assert_eq!((create("ages", "age").await, create("again", "age").await), (Ok(true), Ok(false)));
    assert!(refusal(create("ages", "size").await).contains("another name"));

    let mut later = changes(&[(0, Do::Delete), (1, Do::Set(&[("age", 9)])), (2, Do::Put(&[]))], &[]);
    let unlabelled =
        VertexChange::Update { labels: [("Person".into(), false)].into(), properties: Fields::new() };
    later.vertices.insert(VertexId::Int(3), unlabelled);
    graph.commit(&later).await.expect("committed");
    // Of all, of the label, of the values: none is stale.
    assert_eq!(Records::whole(&graph).await.entries.len(), 29 + 28 + 27);
    assert_eq!(graph.ids(Some("Person"), 100).await.expect("listed").len(), 28);
    assert_eq!(graph.ids(None, 5).await.expect("listed").len(), 5);

    assert_eq!((graph.drop_index("ages").await, graph.drop_index("ages").await), (Ok(true), Ok(false)));
    assert_eq!(Records::whole(&graph).await.entries.len(), 29 + 28);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_supernode_spreads_while_no_reader_misses_or_doubles_an_edge() {
    let settings = Settings { spread_edges: 20, ..PATIENT };
    let graph = world::graph("writes-spread", settings).await;
    graph.put_all(&[person(0, &[])], &[]).await.expect("put");
    let (unaware, hub) = (another(&graph, settings).await, [VertexId::Int(0)]);
    let edges = |round| -> Vec<Edge> {
        let id = |other| if other % 2 == 0 { edge_id(0, other) } else { edge_id(other, 0) };
        (1..=120).map(|other| Edge { id: id(other), properties: fields(&[("round", round)]) }).collect()
    };
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let (writing, all, count) = (graph.clone(), edges(1), acknowledged.clone());
    let writer = tokio::spawn(async move {
        for some in all.chunks(10) {
            writing.put_all(&[], some).await.expect("put");
            count.fetch_add(some.len(), Ordering::SeqCst);
        }
    });
    let mut is_last = false;
    while !is_last {
        is_last = writer.is_finished();
        let wanted = acknowledged.load(Ordering::SeqCst);
        let step = Step { direction: Direction::Both, ..Step::default() };
        let found = graph.reader(Budget::default()).edges(&hub, &step).await.expect("read").remove(0);
        let ids: BTreeSet<&EdgeId> = found.iter().map(|edge| &edge.id).collect();
        assert_eq!(ids.len(), found.len(), "doubled");
        assert!(edges(1)[..wanted].iter().all(|edge| ids.contains(&edge.id)), "missed");
    }
    writer.await.expect("written");
    let spread = Records::whole(&graph).await;
    assert!(spread.in_parts >= 80 && spread.markers == 2, "{} {}", spread.in_parts, spread.markers);

    // Each edge is found where it lies, also by a process that has not heard of the parts.
    unaware.put_all(&[], &edges(2)).await.expect("put again");
    let set = Do::Set(&[("seen", 1)]);
    graph.commit(&changes(&[], &[(0, 2, set), (0, 120, set), (0, 122, set)])).await.expect("updated");
    let again = Records::whole(&graph).await;
    assert_eq!((again.in_parts, again.content.1.len()), (spread.in_parts, 120));
    for to in [2, 120] {
        assert_eq!(again.content.1[&edge_id(0, to)], fields(&[("round", 2), ("seen", 1)]));
    }
    for len in [50, 50, 20, 0] {
        assert_eq!(graph.detach(&hub[0], 50).await, Ok(len));
    }
    assert!(Records::whole(&graph).await.content.1.is_empty());
}

#[tokio::test]
async fn a_large_batch_takes_few_requests_and_may_be_repeated() {
    let graph = world::graph("writes-batch", PATIENT).await;
    graph.fresh_id().await.expect("the table is a graph now");
    let vertices: Vec<Vertex> = (0..500).map(|id| person(id, &[("id", id)])).collect();
    let edges: Vec<Edge> =
        (0..1500).map(|n| Edge { id: edge_id(n % 500, n / 3), properties: fields(&[]) }).collect();
    let ids: BTreeSet<EdgeId> = edges.iter().map(|edge| edge.id.clone()).collect();
    for _ in 0..2 {
        let (vertices, edges) = (vertices.clone(), edges.clone());
        let put =
            stall::before(&graph, 5, |graph| async move { graph.put_all(&vertices, &edges).await }).await;
        assert!(matches!(put, stall::Run::Ended(Ok(()))), "more than 5 requests, or an error");
        let (vertices, edges) = Records::whole(&graph).await.content;
        assert_eq!((vertices.len(), edges.len()), (500, ids.len()));
    }
}

#[tokio::test]
async fn no_id_is_given_twice() {
    let graph = world::graph("writes-ids", PATIENT).await;
    let (other, mut ids) = (another(&graph, PATIENT).await, BTreeSet::new());
    for _ in 0..5000 {
        let (one, two, three) = tokio::join!(graph.fresh_id(), graph.fresh_id(), other.fresh_id());
        ids.extend([one, two, three].map(|id| id.expect("an id")));
    }
    assert_eq!((ids.len(), ids.first()), (15_000, Some(&(1 << 52))));
}
