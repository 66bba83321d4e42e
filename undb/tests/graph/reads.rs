//! Reads of graphs on real stores: their answers, what they cost, and their budgets.

mod cache;
mod plain;
mod summary;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use undb_graph::layout::{self, Side};
use undb_graph::{Budget, GraphTable, Reader, Settings, Shared, SharedOptions};
use undb_graph_model::{
    Direction, Edge, EdgeId, Error, Fields, Graph, Hops, Limit, Lookup, Properties, Search, Step, Value,
    Vertex, VertexId, hop_ids, hop_paths, hop_vertices, neighbours, shortest_paths,
};

use crate::graph::world::{self, PATIENCE};
use plain::{Dice, Plain, fields, sorted};

const STORES: u64 = 3;
const HUB: [VertexId; 1] = [VertexId::Int(0)];

fn budget() -> Budget {
    Budget { time: PATIENCE, ..Budget::default() }
}

fn edge(from: i64, to: i64) -> Edge {
    let id = EdgeId { from: VertexId::Int(from), edge_type: "K".into(), rank: 0, to: VertexId::Int(to) };
    Edge { id, properties: Fields::new() }
}

fn person(n: i64) -> Vertex {
    Vertex { id: VertexId::Int(n), labels: ["Person".into()].into(), properties: fields(n as u64) }
}

/// Each of `len` vertices has edges to the `degree` that follow it.
async fn ring(name: &str, len: i64, degree: i64) -> GraphTable {
    let graph = world::graph(name, Settings::default()).await;
    let edges: Vec<Edge> =
        (0..len).flat_map(|n| (1..=degree).map(move |by| edge(n, (n + by) % len))).collect();
    graph.put_all(&(0..len).map(person).collect::<Vec<_>>(), &edges).await.expect("written");
    graph
}

/// In 10 parts, so that some edges come before the hub is spread and some after.
async fn star(name: &str, len: i64, settings: Settings) -> GraphTable {
    let graph = world::graph(name, settings).await;
    let edges: Vec<Edge> = (1..=len).map(|to| edge(0, to)).collect();
    for chunk in edges.chunks(edges.len() / 10) {
        graph.put_all(&[], chunk).await.expect("written");
    }
    assert!(is_spread(&graph, &HUB[0]).await);
    graph
}

async fn is_spread(graph: &GraphTable, id: &VertexId) -> bool {
    graph.table().get(layout::marker_key(id, Side::Out)).await.expect("read").is_some()
}

fn spread_at(spread_edges: u64) -> Settings {
    Settings { spread_edges, ..Settings::default() }
}

async fn edges_of(reader: &Reader, from: i64, step: &Step) -> Vec<Edge> {
    reader.edges(&[VertexId::Int(from)], step).await.expect("edges").remove(0)
}

async fn find_all(reader: &Reader, lookup: &Lookup) -> (Vec<Vertex>, usize) {
    let (mut all, mut pages, mut cursor) = (Vec::new(), 0, None);
    while pages == 0 || cursor.is_some() {
        let found = reader.find(lookup, cursor).await.expect("a page");
        all.extend(found.vertices);
        (pages, cursor) = (pages + 1, found.next);
    }
    (all, pages)
}

/// Gives how many questions had an answer in each form.
async fn compare_with_a_plain_search(seed: u64, questions: usize) -> usize {
    let mut dice = Dice(seed);
    let plain = Plain::random(&mut dice);
    let graph = world::graph(&format!("reads-random-{seed}"), spread_at(24)).await;
    graph.put_all(&plain.vertices, &[]).await.expect("written");
    for edges in plain.edges.chunks(48) {
        graph.put_all(&[], edges).await.expect("written");
    }
    assert!(is_spread(&graph, &plain::id(0)).await && is_spread(&graph, &plain::id(1)).await);
    let (mut rich, cached) = (0, cache::RunForEachCall(graph.clone().sharing(&Shared::default())));
    for question in 0..questions {
        let reader = graph.reader(budget());
        let asked: &dyn Graph = if question % 3 == 0 { &cached } else { &reader };
        rich += usize::from(plain.compare(asked, &mut dice).await > 0);
    }
    rich
}

#[tokio::test]
async fn answers_equal_those_of_a_plain_search() {
    let (graphs, questions) = world::size((1, 12), (11, 60));
    for seed in 1..=graphs {
        let rich = compare_with_a_plain_search(seed, questions).await;
        println!("graph {seed}: {questions} questions, {rich} with an answer in each form");
        assert!(rich >= 4);
    }
}

#[tokio::test]
async fn a_hop_is_one_request_a_store_and_ships_each_id_about_once() {
    let graph = ring("reads-requests", 50, 12).await;
    for types in [vec![], vec!["K".into()]] {
        let hops = Hops::exactly(4, Step { types, ..Step::default() });
        // A request that finds a new leader is sent again, so one query of several must show it.
        let began = Instant::now();
        let statistics = loop {
            let reader = graph.reader(budget());
            let found = hop_ids(&reader, &HUB, &hops).await.expect("ids").found;
            assert_eq!(found, (4..=48).map(VertexId::Int).collect::<Vec<_>>());
            if reader.statistics().requests <= 1 + 3 * STORES {
                break reader.statistics();
            }
            assert!(began.elapsed() < PATIENCE, "{:?}", reader.statistics());
        };
        assert_eq!(statistics.edges, 12 * (1 + 12 + 23 + 34));
        assert_eq!(statistics.rows_sent, 12 + 23 + 34 + 45);
    }
}

#[tokio::test]
async fn limits_samples_and_budgets_hold_inside_a_spread_vertex() {
    let (graph, all) = (star("reads-star", 1000, spread_at(250)).await, Step::default());
    assert_eq!(edges_of(&graph.reader(budget()), 0, &all).await.len(), 1000);

    // With so few bytes, a range is read in several pages.
    let paged = Shared::new(SharedOptions { memory_bytes: 600 << 10, cache_bytes: 0 });
    let sample = Step { limit: Some(200), sample: Some(1), ..Step::default() };
    let drawn = edges_of(&graph.reader(budget()), 0, &sample).await;
    assert_eq!(edges_of(&graph.clone().sharing(&paged).reader(budget()), 0, &sample).await, drawn);
    let early = drawn.iter().filter(|edge| edge.id.to <= VertexId::Int(250)).count();
    assert!(
        drawn.len() == 200 && (20..=90).contains(&early),
        "{early} of {} are of the first quarter",
        drawn.len()
    );
    assert_ne!(edges_of(&graph.reader(budget()), 0, &Step { sample: Some(2), ..sample }).await, drawn);
    let reader = graph.reader(budget());
    assert_eq!(edges_of(&reader, 0, &Step { limit: Some(3), ..Step::default() }).await.len(), 3);
    assert!(reader.statistics().edges <= 65 * 3, "{:?}", reader.statistics());

    let one_hop = Hops::exactly(1, Step::default());
    for (edges, spent) in [(100, Some(Limit::Edges)), (999, Some(Limit::Edges)), (1000, None)] {
        let reader = graph.reader(Budget { edges, ..budget() });
        let answer = hop_ids(&reader, &HUB, &one_hop).await.expect("ids");
        assert_eq!((answer.found.len() as u64, answer.spent), (edges, spent));
        assert!(reader.statistics().rows_read < edges + 10, "{:?}", reader.statistics());
    }
    let reader = graph.reader(Budget { bytes: 20_000, ..budget() });
    let answer = neighbours(&reader, &HUB, &all).await.expect("edges");
    assert_eq!((answer.found[0].len(), answer.spent), (20_000 / size_of::<Edge>(), Some(Limit::Bytes)));
    assert!(reader.statistics().rows_sent < 500, "{:?}", reader.statistics());
    assert_eq!(reader.edges(&HUB, &all).await, Err(Error::Spent(Limit::Bytes)));
}

#[tokio::test]
async fn a_query_without_end_ends_with_what_it_has_found() {
    let graph = ring("reads-endless", 12, 4).await;
    let reader = graph.reader(Budget { bytes: 1 << 20, ..budget() });
    let paths = hop_paths(&reader, &HUB, &Hops::between(1, u32::MAX, Step::default())).await.expect("paths");
    assert!(
        paths.spent == Some(Limit::Bytes) && (100..10_000).contains(&paths.found.len()),
        "{}",
        paths.found.len()
    );

    let reader = graph.reader(Budget { time: Duration::from_millis(200), ..budget() });
    let ids = hop_ids(&reader, &HUB, &Hops::exactly(u32::MAX, Step::default())).await.expect("ids");
    assert_eq!((ids.found, ids.spent), (vec![], Some(Limit::Time)));

    // The vertices of a hop that ran out of edges are still read.
    let (reader, hops) = (graph.reader(Budget { edges: 3, ..budget() }), Hops::exactly(1, Step::default()));
    let answer = hop_vertices(&reader, &HUB, &hops, &Properties::All).await.expect("vertices");
    assert_eq!((answer.found, answer.spent), ((1..=3).map(person).collect(), Some(Limit::Edges)));

    let (reader, search) = (graph.reader(Budget { edges: 5, ..budget() }), Search::one(Step::default(), 9));
    let answer = shortest_paths(&reader, &HUB[0], &VertexId::Int(11), &search).await.expect("no path");
    assert_eq!((answer.found, answer.spent), (vec![], Some(Limit::Edges)));
}

#[tokio::test]
async fn all_queries_share_one_memory_and_give_it_back() {
    let shared = Shared::new(SharedOptions { memory_bytes: 1 << 20, cache_bytes: 0 });
    let (graph, all) = (ring("reads-memory", 5, 2).await.sharing(&shared), Step::default());
    let greedy = graph.reader(budget());
    greedy.charge(1000 << 10).expect("room");
    assert!(matches!(graph.reader(budget()).edges(&HUB, &all).await, Err(Error::Busy(_))));
    drop(greedy);
    assert_eq!(edges_of(&graph.reader(budget()), 0, &all).await.len(), 2);

    let (reader, endless) = (graph.reader(budget()), Hops::exactly(u32::MAX, all));
    let mut query = Box::pin(hop_ids(&reader, &HUB, &endless));
    assert!(futures::poll!(&mut query).is_pending() && shared.memory_bytes() > 0);
    reader.stop();
    assert_eq!(reader.charge(0), Err(Error::Spent(Limit::Time)));
    drop(query);
    drop(reader);
    assert_eq!(shared.memory_bytes(), 0);
}

#[tokio::test]
async fn a_lookup_reads_few_rows_by_an_index_and_finds_the_same_without() {
    let graph = ring("reads-find", 200, 0).await;
    let robot = Vertex { id: VertexId::Int(-1), labels: ["Robot".into()].into(), ..person(7) };
    graph.put_all(&[robot], &[]).await.expect("written");
    let people = Lookup { labels: vec!["Person".into()], properties: Properties::All, ..Lookup::default() };
    let (all, pages) =
        find_all(&graph.reader(Budget { bytes: 10 << 20, ..budget() }), &Lookup::default()).await;
    assert_eq!((all.iter().map(|vertex| &vertex.id).collect::<BTreeSet<_>>().len(), pages), (201, 1));
    let paged =
        graph.clone().sharing(&Shared::new(SharedOptions { memory_bytes: 500 << 10, cache_bytes: 0 }));
    let (all, pages) = find_all(&paged.reader(budget()), &people).await;
    assert!(pages > 1 && sorted(&all) == sorted(&(0..200).map(person).collect::<Vec<_>>()), "{pages}");

    let seven = Lookup { equal: vec![("n".into(), Value::Float(7.0))], ..people };
    let rows_read = async |expected: Vec<Vertex>| {
        let reader = graph.reader(budget());
        assert_eq!(find_all(&reader, &seven).await.0, expected);
        reader.statistics().rows_read
    };
    assert!(rows_read(vec![person(7)]).await >= 400);
    graph.create_index(Some("by_n".into()), "Person".into(), "n".into()).await.expect("an index");
    assert!(rows_read(vec![person(7)]).await <= 3);
    assert_eq!(graph.reader(budget()).is_indexed(&seven).await, Ok(true));

    // An entry that its vertex does not bear out, as a crash may leave one.
    let key = layout::properties_key(&VertexId::Int(7));
    let value = |n| undb_rows::encode_fields(&fields(n)).expect("small");
    graph.table().put(&key, value(8)).await.expect("written");
    rows_read(vec![]).await;
    graph.table().put(&key, value(7)).await.expect("written");
    // The reader still takes the index to be there.
    assert_eq!(graph.drop_index("by_n").await, Ok(true));
    assert!(rows_read(vec![person(7)]).await >= 400);
}

#[tokio::test]
async fn a_supernode_is_read_whole_and_in_part() {
    let (len, part, settings) =
        world::size((250, 150, spread_at(100)), (250_000, 150_000, Settings::default()));
    let graph = star("reads-supernode", len, settings).await;
    let (one_hop, both) =
        (Hops::exactly(1, Step::default()), Step { direction: Direction::Both, ..Step::default() });
    let (reader, began) = (graph.reader(budget()), Instant::now());
    let ids = hop_ids(&reader, &HUB, &one_hop).await.and_then(|answer| answer.whole()).expect("ids");
    assert!(ids.into_iter().eq((1..=len).map(VertexId::Int)));
    println!("all ids: {:?}, {:?}", began.elapsed(), reader.statistics());

    let (reader, began) = (graph.reader(Budget { edges: part, ..budget() }), Instant::now());
    let answer = neighbours(&reader, &HUB, &both).await.expect("edges");
    assert_eq!((answer.found[0].len(), answer.spent), (part as usize, Some(Limit::Edges)));
    println!("a budget of {part} edges: {:?}, {:?}", began.elapsed(), reader.statistics());

    let (reader, search) = (graph.reader(budget()), Search::all(both, 3));
    let paths =
        shortest_paths(&reader, &VertexId::Int(1), &VertexId::Int(len), &search).await.expect("paths");
    assert_eq!(paths.found.len(), 1);
    assert_eq!(paths.found[0].vertices, [1, 0, len].map(VertexId::Int));
}
