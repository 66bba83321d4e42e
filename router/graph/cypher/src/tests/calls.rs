//! Each call to a graph is a round trip.

use undb_graph_model::{self as model, Compare, Direction, Filter, Limit, Properties};

use super::{Call, Watched};
use crate::{Kind, Value};

const PEOPLE: i64 = 300;

/// Each knows the next five.
fn people() -> Watched {
    let mut graph = Watched::default();
    for id in 0..PEOPLE {
        graph.put_vertex(id, &["Person"], &[("number", id), ("age", id % 50), ("large", 0)]);
        for step in 1..=5 {
            graph.put_edge([id, 0, (id + step) % PEOPLE], "KNOWS", &[("since", step), ("large", 0)]);
        }
    }
    graph
}

/// A letter a call; the pages of one lookup are one.
fn letters(graph: &Watched) -> String {
    let mut calls = graph.calls();
    calls.dedup_by(|next, first| matches!(next, Call::Find(_)) && next == first);
    let letter = |call: &Call| match call {
        Call::Vertices(..) => 'v',
        Call::Edges(..) => 'e',
        Call::FarEnds(_) => 'd',
        Call::Find(_) => 'f',
        Call::Summary => 's',
    };
    calls.iter().map(letter).collect()
}

fn named(names: &[&str]) -> Properties {
    Properties::Named(names.iter().map(|name| (*name).into()).collect())
}

#[test]
fn a_hop_is_one_call_for_all_rows() {
    let all = "UNWIND range(0, 99) AS i MATCH (a) WHERE id(a) = i";
    for (query, row, calls) in [
        ("MATCH (a)-->()-->()-->(d) WHERE id(a) = 0 RETURN count(DISTINCT d)".to_owned(), "13", "eee"),
        ("MATCH (a)-->()-->(c) WHERE id(c) IN [7, 7, 999] RETURN count(*)".into(), "25", "ee"),
        ("MATCH (a)-[*1..4]->(b) WHERE id(a) = 0 RETURN count(*), max(b.age)".into(), "780 20", "eeeev"),
        ("MATCH (a:Person {number: 3})-->(b) RETURN sum(b.age)".into(), "30", "fev"),
        ("MATCH (a), (b) WHERE id(a) = 0 AND id(b) = 20 MATCH p = shortestPath((a)-[*]->(b)) RETURN length(p)".into(), "4", "vveeee"),
        (format!("{all} OPTIONAL MATCH (a)-->(b) WHERE b.age = 0 RETURN count(*), count(b)"), "100 10", "vev"),
        (format!("{all} AND (a)-[{{since: 1}}]->({{age: 1}}) RETURN count(*)"), "2", "vev"),
        (format!("{all} RETURN sum(size([(a)-->(b) WHERE b.age < 1 | b.age]))"), "10", "vev"),
        (format!("{all} AND EXISTS {{ MATCH (a)-->()-->(c) WHERE id(c) = 9 }} RETURN count(*)"), "8", "vee"),
        (format!("{all} SET a.age = a.age + 1 RETURN max(a.age)"), "50", "v"),
        (format!("{all} MATCH (b) WHERE id(b) = i + 5 MERGE (a)-[r:LIKES]->(b) RETURN count(r)"), "100", "vve"),
        (format!("{all} DETACH DELETE a RETURN count(*)"), "100", "ve"),
        ("UNWIND range(200, 599) AS i MERGE (a:Person {number: i / 2 + 100}) ON MATCH SET a += {number: a.number} RETURN count(DISTINCT a)".into(), "200", "fv"),
        ("UNWIND range(0, 99) AS i MATCH (a:Person {number: i}) RETURN count(a)".into(), "100", "f"),
    ] {
        let mut graph = people();
        assert_eq!(graph.rows(&query), [row], "{query}");
        assert_eq!(letters(&graph), calls, "{query}");
    }
}

#[test]
fn the_query_of_source_001_takes_seven_calls_and_reads_two_properties() {
    let mut graph = people();
    let rows = graph.rows(
        "match (v:Person)-[:KNOWS]->(mid:Person)<-[:KNOWS]-(phone:Person)-[:KNOWS]->(ids:Person) where id(v)==100
         with v, count(distinct phone) as pnum, count(distinct mid) as midnum, count(distinct ids) as idsnum,
              sum(ids.age) as black
         where pnum > 2 and midnum > 4 and midnum < 100 and idsnum > 5 and idsnum < 300 and black > 0
         return v.number, pnum, true as result",
    );
    assert_eq!(rows, ["100 8 true"]);
    assert_eq!(letters(&graph), "vevevev");
    let read = graph.calls().into_iter().filter_map(|call| match call {
        Call::Vertices(_, properties) | Call::Edges(_, model::Step { properties, .. }) => Some(properties),
        _ => None,
    });
    assert_eq!(
        read.filter(|it| *it != Properties::None).collect::<Vec<_>>(),
        [named(&["number"]), named(&["age"])]
    );
}

#[test]
fn a_pattern_starts_at_its_cheapest_end_and_conditions_go_to_the_graph() {
    let mut graph = people();
    let query =
        "MATCH (a)-[r]->(b:Person) WHERE b.number = $n AND r.since > 3 RETURN id(a), b.age ORDER BY id(a)";
    let answer = graph.run_with(query, &[("n".into(), Value::Int(9))].into()).expect("it runs");
    assert_eq!(answer.rows, [[4.into(), 9.into()], [5.into(), Value::Int(9)]]);
    let (Some(Call::Find(lookup)), Some(Call::Edges(1, step))) =
        (graph.calls().first().cloned(), graph.calls().pop())
    else {
        panic!("{:?}", graph.calls());
    };
    assert_eq!(
        (lookup.equal, lookup.properties),
        (vec![("number".into(), model::Value::Int(9))], named(&["age"]))
    );
    let filter = Filter::Compare("since".into(), Compare::Greater, model::Value::Int(3));
    assert_eq!(
        (step.direction, step.filter, step.properties),
        (Direction::In, Some(filter), Properties::None)
    );
}

#[test]
fn with_an_index_each_value_is_looked_up_once() {
    let mut graph = Watched { is_indexed: true, ..people() };
    assert_eq!(
        graph.rows("UNWIND [1, 2, 1.0, null, 2] AS i MATCH (a:Person {number: i}) RETURN a.age"),
        ["1", "2", "1", "2"]
    );
    let values = graph.calls().into_iter().map(|call| match call {
        Call::Find(lookup) => format!("{:?}", lookup.equal),
        other => panic!("{other:?}"),
    });
    assert_eq!(values.collect::<std::collections::BTreeSet<_>>().len(), 2);
}

#[test]
fn a_limit_stops_the_reading() {
    let mut graph = people();
    assert_eq!(graph.rows("MATCH (a)-->(b) RETURN b.age LIMIT 3").len(), 3);
    let [Call::Find(_), Call::Edges(..=16, step), Call::Vertices(..=16, _)] = &graph.calls()[..] else {
        panic!("{:?}", graph.calls());
    };
    assert_eq!(step.limit, Some(3));
    assert_eq!(graph.rows("MATCH (a)-[*]-(b) RETURN id(b) LIMIT 3").len(), 3);
    assert_eq!(graph.rows("MATCH (a) WHERE id(a) < 9 AND (a)-[*]-() RETURN count(*)"), ["9"]);
}

/// There are more paths than could ever be listed.
#[test]
fn to_reach_a_vertex_one_path_is_enough() {
    let mut graph = people();
    assert_eq!(graph.rows("MATCH (a)-[*]-(b) WHERE id(a) = 0 RETURN count(DISTINCT b)"), ["300"]);
    assert_eq!(graph.rows("MATCH (a)-[*..20]->(b) WHERE id(a) = 0 WITH DISTINCT b RETURN count(*)"), ["100"]);
    assert_eq!(graph.rows("MATCH (a) WHERE id(a) = 0 RETURN EXISTS { (a)-[*]->(:Robot) }"), ["false"]);
}

#[test]
fn a_spent_budget_gives_true_rows_or_an_error() {
    let mut graph = people();
    let queries = [
        "MATCH (a)-->()-->(c) RETURN id(a), c.age",
        "MATCH (a) OPTIONAL MATCH (a)-->()-->(c {age: 1}) RETURN id(a), id(c)",
        "MATCH (a) WHERE NOT (a)-->({age: 1}) RETURN id(a), 0",
    ];
    for query in queries {
        graph.budget = None;
        let whole = graph.run(query).expect("it runs").rows;
        let (calls, mut most) = (graph.calls().len(), 0);
        for budget in [0, 1, 2, 3, calls / 2, calls - 1].into_iter().filter(|budget| *budget < calls) {
            graph.budget = Some(budget);
            let answer = graph.run(query).expect("it is partial");
            assert_eq!(answer.partial, Some(Limit::Edges), "{query}");
            assert!(whole.starts_with(&answer.rows), "{query}");
            most = most.max(answer.rows.len());
        }
        assert!(most > 0, "{query}");
    }
    graph.budget = Some(3);
    for query in [
        "MATCH (a)-->(b) RETURN count(b.age)",
        "MATCH (a)-->(b) RETURN a ORDER BY b.age",
        "MATCH (a)-->(b) SET a.x = b.age",
    ] {
        let kind = graph.run(query).expect_err(query).kind;
        assert_eq!(kind, Kind::Graph(model::Error::Spent(Limit::Edges)));
    }
}

#[test]
fn distinct_far_ends_are_read_without_their_edges() {
    let start = "MATCH (a:Person {number: 0})";
    for (rest, row, calls) in [
        ("-->(b) WITH DISTINCT b MATCH (b)-->(c) WITH DISTINCT c RETURN sum(c.age)", "54", "fddv"),
        ("-[r]->(b) WHERE b.age > 1 RETURN count(DISTINCT b), min(b.age)", "4 2", "fdv"),
        ("-[*..3]->(b) RETURN count(DISTINCT b)", "15", "fddd"),
        ("-->(b) MATCH (b)-->(c) RETURN count(DISTINCT c)", "9", "fdd"),
        ("-->(b) MATCH (b)-->(c) RETURN count(DISTINCT b), count(DISTINCT c)", "5 9", "fde"),
        ("-->(b) RETURN count(b)", "5", "fe"),
        ("-[r]->(b) RETURN count(DISTINCT b), max(r.since)", "5 5", "fe"),
    ] {
        let mut graph = people();
        assert_eq!(graph.rows(&format!("{start}{rest}")), [row], "{rest}");
        assert_eq!(letters(&graph), calls, "{rest}");
    }
    let plan = people().rows(&format!("EXPLAIN {start}-[r]->(b) RETURN DISTINCT b"));
    assert_eq!(plan[1..], ["'Distinct far ends (a)-[r]->(b); reads no properties'", "'Return b'"]);
}

#[test]
fn far_ends_respect_order_limits_and_budgets() {
    let mut graph = people();
    let ordered =
        "MATCH (a) WITH a ORDER BY a.number DESC MATCH (a)-[{since: 1}]->(b) WITH DISTINCT b RETURN id(b)";
    assert_eq!(graph.rows(ordered)[..3], ["0", "299", "298"]);
    assert_eq!(graph.rows("MATCH (a)-->(b) WITH DISTINCT b RETURN id(b) LIMIT 3").len(), 3);
    assert!(matches!(graph.calls()[..], [Call::Find(_), Call::FarEnds(..=16)]), "{:?}", graph.calls());

    graph.budget = Some(0);
    let hop = "MATCH (a)-->(b) WHERE id(a) IN [0, 100] WITH DISTINCT b";
    let answer = graph.run(&format!("{hop} RETURN id(b)")).expect("it is partial");
    assert_eq!(
        (answer.rows, answer.partial),
        ((1..=5).map(|id| vec![Value::Int(id)]).collect(), Some(Limit::Edges))
    );
    for rest in ["RETURN count(b)", "CREATE (b)-[:SEEN]->(b)"] {
        let kind = graph.run(&format!("{hop} {rest}")).expect_err(rest).kind;
        assert_eq!(kind, Kind::Graph(model::Error::Spent(Limit::Edges)));
    }
}

#[test]
fn independent_reads_share_a_round() {
    let ends = "MATCH (a:Person {number: 0}), (b:Person {number: 20})";
    for (query, row, rounds) in [
        (format!("{ends} RETURN a.age, b.age"), "0 20", 1),
        (format!("{ends} MATCH p = shortestPath((a)-[*]->(b)) RETURN length(p)"), "4", 3),
        ("MATCH (a)-->(b) WHERE id(a) = 7 RETURN sum(a.age)".to_owned(), "35", 1),
        ("MATCH (a)-->(b:Person) WHERE id(a) = 7 AND b.age > 10 RETURN sum(b.number)".to_owned(), "23", 2),
    ] {
        let mut graph = people();
        assert_eq!(graph.rows(&query), [row], "{query}");
        assert_eq!(graph.rounds(), rounds, "{query}: {:?}", graph.calls());
    }
    // Later pages follow the first pages, which were read together.
    assert_eq!(people().rows("MATCH (a {large: 0}), (b {large: 0}) RETURN count(*)"), ["90000"]);
}

#[test]
fn a_pattern_starts_at_the_end_that_has_an_index() {
    for (condition, index, start) in [
        ("b.number = 9", None, "a"),
        ("b.number = 9", Some("age"), "a"),
        ("b.number = 9", Some("number"), "b"),
        ("b.number IN [9, 20]", Some("number"), "b"),
    ] {
        let mut graph = Watched { only_index: index, ..people() };
        let query = format!("MATCH (a:Person {{age: 7}})-->(b:Person) WHERE {condition} RETURN id(a), id(b)");
        let plan = graph.rows(&format!("EXPLAIN {query}"));
        assert!(plan[0].starts_with(&format!("'Find ({start}:Person)")), "{query}: {plan:?}");
        assert_eq!(graph.rows(&query), ["7 9"], "{query}");
        let Call::Find(lookup) = &graph.calls()[0] else { panic!("{:?}", graph.calls()) };
        assert_eq!(&*lookup.equal[0].0, index.unwrap_or("age"), "{query}");
    }
}

#[test]
fn a_shortest_path_reads_all_edges_of_a_supernode_only_if_it_needs_them() {
    let mut graph = people();
    (0..PEOPLE).for_each(|id| graph.put_edge([id, 0, 1000], "LIKES", &[]));
    graph.put_vertex(1000, &[], &[]);
    let query =
        "MATCH p = shortestPath((a)-[:LIKES*]->(b)) WHERE id(a) = 299 AND id(b) = 1000 RETURN length(p)";
    assert_eq!(graph.rows(query), ["1"]);
    let is_whole = |call: &Call| matches!(call, Call::Edges(_, step) if step.direction == Direction::In && step.limit.is_none());
    assert!(!graph.calls().iter().any(is_whole), "{:?}", graph.calls());

    // The only way leads over the supernode's last edge, which the early read has left out.
    (280..300).for_each(|id| graph.put_edge([2000, 0, 3000 + id], "SEES", &[]));
    graph.put_edge([3299, 0, 299], "SEES", &[]);
    let query = "MATCH p = shortestPath((a)-[:SEES|LIKES*]->(b)) WHERE id(a) = 2000 AND id(b) = 1000 RETURN length(p)";
    assert_eq!(graph.rows(query), ["3"]);
    assert!(graph.calls().iter().any(is_whole), "{:?}", graph.calls());
}

#[test]
fn labels_are_read_when_they_are_needed_after_the_properties() {
    let mut graph = Watched::default();
    graph.rows("CREATE (:A {n: 1})-[:T]->(:B {n: 2})");
    let after_filter = "MATCH (:A)-->(b) WITH b WHERE b.n + 0 = 2";
    assert_eq!(graph.rows(&format!("{after_filter} RETURN labels(b), b:B, b.n")), ["['B'] true 2"]);
    assert_eq!(graph.rows(&format!("{after_filter} RETURN b")), ["(:B {n: 2})"]);
    assert_eq!(graph.rows(&format!("{after_filter} SET b:C RETURN labels(b)")), ["['B', 'C']"]);
}
