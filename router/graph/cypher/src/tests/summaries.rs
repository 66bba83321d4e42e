//! Aggregates and first rows that the graph computes, against those that the executor computes.

use std::cmp::Ordering;

use futures::executor::block_on;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use undb_graph_model::{
    self as model, Aggregate, Graph, Lookup, MemoryGraph, Name, Properties, Recorder, Top,
};
use undb_graph_model::{Transaction, Vertex};

use super::{Call, Watched};
use crate::{Parameters, Statement, Value, prepare};

async fn find_all(graph: &MemoryGraph, lookup: &Lookup) -> Vec<Vertex> {
    let lookup = Lookup { properties: Properties::All, ..lookup.clone() };
    let (mut all, mut cursor) = (Vec::new(), None);
    loop {
        let page = graph.find(&lookup, cursor).await.expect("it is in memory");
        all.extend(page.vertices);
        cursor = page.next;
        if cursor.is_none() {
            return all;
        }
    }
}

fn number(vertex: &Vertex, name: &Name) -> Option<i64> {
    vertex.properties.get(name).map(|value| match value {
        model::Value::Int(number) => *number,
        other => panic!("{other:?} is no integer"),
    })
}

pub async fn aggregate(graph: &MemoryGraph, lookup: &Lookup, aggregates: &[Aggregate]) -> Vec<model::Value> {
    let vertices = find_all(graph, lookup).await;
    let numbers = |name| vertices.iter().filter_map(move |vertex| number(vertex, name));
    let value = |aggregate| match aggregate {
        &Aggregate::Count => Some(vertices.len() as i64),
        Aggregate::CountOf(name) => Some(numbers(name).count() as i64),
        Aggregate::Sum(name) => Some(numbers(name).sum()),
        Aggregate::Min(name) => numbers(name).min(),
        Aggregate::Max(name) => numbers(name).max(),
        other => panic!("{other:?} is unknown"),
    };
    aggregates.iter().map(|it| value(it).map_or(model::Value::Null, model::Value::Int)).collect()
}

pub async fn top(graph: &MemoryGraph, lookup: &Lookup, top: &Top) -> Vec<Vertex> {
    let mut vertices = find_all(graph, lookup).await;
    vertices.sort_by(|left, right| {
        top.by.iter().fold(Ordering::Equal, |order, field| {
            let [left, right] = [left, right].map(|it| number(it, &field.name).unwrap_or(i64::MAX));
            order.then(if field.is_descending { right.cmp(&left) } else { left.cmp(&right) })
        })
    });
    let ids: Vec<_> = vertices.into_iter().take(top.len as usize).map(|vertex| vertex.id).collect();
    graph.vertices(&ids, &lookup.properties).await.expect("it is in memory").into_iter().flatten().collect()
}

fn events(rng: &mut StdRng) -> Watched {
    let mut graph = Watched { summarises: true, ..Watched::default() };
    for id in 0..*[0, 3, 20, 90].choose(rng).expect("there are some") {
        let mut properties = vec![("x", rng.random_range(-3..9)), ("y", rng.random_range(0..3))];
        properties.retain(|_| rng.random_bool(0.8));
        graph.put_vertex(id, if rng.random_bool(0.8) { &["E"] } else { &[] }, &properties);
    }
    graph
}

#[test]
fn summaries_from_the_graph_equal_those_of_the_executor() {
    // Each part says whether the graph can still compute the summary.
    let starts = [
        ("MATCH (e)", true),
        ("MATCH (e:E)", true),
        ("MATCH (e:E {y: $one})", true),
        ("MATCH (e:E) WHERE e.x > 2 OR e.y IS NULL", true),
        ("MATCH (e:E) WHERE $one <= e.x AND e.y < $one + 1", true),
        ("MATCH (e:E) WHERE e.x > $list", false),
        ("MATCH (e:E {y: $nothing})", false),
        ("MATCH (e:E) WHERE e.x > $one AND e.x % 2 = 0", false),
        ("MATCH (e:E) WITH e LIMIT 2", false),
        ("UNWIND [1, 2] AS i MATCH (e:E)", false),
        ("CREATE (:E {x: 20}) WITH 1 AS one MATCH (e:E)", false),
        ("CREATE (e:E {x: 20}) WITH e MATCH (f) WITH e", false),
    ];
    let ends = [
        ("RETURN count(*)", true),
        ("RETURN count(e), count(DISTINCT e), count(e.x), sum(e.x), min(e.y), max(DISTINCT e.x)", true),
        ("WITH e.x AS x RETURN max(x) - min(x), 1 + count(*)", true),
        ("WITH count(e) AS count CREATE (s:Sum {count: count}) RETURN s.count", true),
        ("RETURN count(DISTINCT e.x)", false),
        ("RETURN sum(DISTINCT e.x)", false),
        ("RETURN count(*), avg(e.x)", false),
        ("RETURN e.y, count(*)", false),
        ("RETURN sum(e.x + 1)", false),
        ("RETURN e.x ORDER BY e.x DESC LIMIT 3", true),
        ("RETURN e, e.x + 1 ORDER BY e.y, e.x DESC SKIP 2 LIMIT $one", true),
        ("WITH e, e.x AS x ORDER BY x RETURN labels(e), e.y LIMIT 5", true),
        ("WITH e ORDER BY e.x LIMIT 4 WHERE e.y = 1 RETURN count(*)", true),
        ("RETURN e.x ORDER BY e.x LIMIT 0", false),
        ("RETURN e.x ORDER BY e.x SKIP 1", false),
        ("RETURN e.x ORDER BY -e.x LIMIT 3", false),
        ("RETURN DISTINCT e.x ORDER BY e.x LIMIT 3", false),
    ];
    let list = Value::list(vec![1.into()]).expect("it is small");
    let parameters =
        [("one".into(), 1.into()), ("list".into(), list), ("nothing".into(), Value::Null)].into();
    let cases = starts.iter().flat_map(|start| ends.iter().map(move |end| (start, end)));
    for (seed, ((start, start_fits), (end, end_fits))) in (0..).zip(cases.clone().chain(cases)) {
        let query = format!("{start} {end}");
        let mut graph = events(&mut StdRng::seed_from_u64(seed));
        let mut plain = Watched { summarises: false, ..events(&mut StdRng::seed_from_u64(seed)) };
        let [found, expected] =
            [&mut graph, &mut plain].map(|it| it.run_with(&query, &parameters).expect(&query));
        assert_eq!(format!("{found:?}"), format!("{expected:?}"), "seed {seed}: {query}");
        match *start_fits && *end_fits {
            true => assert_eq!(graph.calls(), [Call::Summary], "{query}"),
            false => assert!(!graph.calls().contains(&Call::Summary), "{query}"),
        }
    }
}

#[test]
fn the_order_of_ties_does_not_depend_on_the_order_in_which_rows_arrive() {
    let mut graph = Watched::default();
    (1..=4).for_each(|id| graph.put_vertex(id, &[], &[("x", 0), ("y", id % 3)]));
    for end in [
        "RETURN id(e) ORDER BY e.x",
        "RETURN e.y, min(e.x) AS x ORDER BY x",
        "RETURN DISTINCT e.y, e.x ORDER BY e.x",
    ] {
        let [one, other] = ["[1, 2, 3, 4]", "[4, 3, 2, 1]"]
            .map(|ids| graph.rows(&format!("UNWIND {ids} AS id MATCH (e) WHERE id(e) = id {end}")));
        assert_eq!(one, other, "{end}");
    }
}

#[test]
fn explain_shows_what_the_graph_is_asked_to_compute() {
    for (end, summary) in [
        ("count(e)", "reads no properties; aggregates in the store if possible"),
        ("e.x ORDER BY e.x LIMIT 1", "reads x; selects the first rows in the store if possible"),
    ] {
        let plan = Watched::default().rows(&format!("EXPLAIN MATCH (e:E) RETURN {end}"));
        assert_eq!(plan[0], format!("'Find (e:E); {summary}'"));
    }
}

#[test]
fn pending_changes_and_recorded_reads_get_no_summaries_or_far_ends_from_the_graph() {
    let mut graph = Watched { summarises: true, ..Watched::default() };
    graph.put_vertex(1, &["E"], &[("x", 1)]);
    graph.put_edge([1, 0, 1], "T", &[]);
    let run = |text: &str, transaction: &Transaction, graph: &dyn Graph| {
        let Ok(Statement::Query(query)) = prepare(text) else { panic!("{text} is no query") };
        block_on(query.run(&transaction.over(graph), &Parameters::new())).expect(text).rows
    };
    let changed = Transaction::default();
    run("CREATE (e:E {x: 2})-[:T]->(e)", &changed, &graph);
    for query in [
        "MATCH (e:E) RETURN count(e)",
        "MATCH (e:E) RETURN e.x ORDER BY e.x DESC LIMIT 1",
        "MATCH (:E)-->(f) RETURN count(DISTINCT f)",
    ] {
        assert_eq!(run(query, &changed, &graph), [[Value::Int(2)]], "{query}");
        let recorder = Recorder::default();
        assert_eq!(run(query, &Transaction::default(), &recorder.over(&graph)), [[Value::Int(1)]], "{query}");
        let reads = recorder.take();
        assert_eq!(
            (reads.vertices.len(), reads.edges.len()),
            (1, usize::from(query.contains("-->"))),
            "{query}"
        );
    }
    assert!(!graph.calls().iter().any(|call| matches!(call, Call::Summary | Call::FarEnds(_))));
}
