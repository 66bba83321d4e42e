//! No text overflows a stack or runs away. What would take hours shows as a test that does not end.

use std::task::{Context, Waker};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use undb_graph_model::{self as model, Limit, Transaction};

use super::Watched;
use crate::{Kind, Parameters, Statement, prepare};

/// Makes a text that grows with a number.
type Growing = fn(usize) -> String;

fn on_small_stack(test: impl FnOnce() + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(test).expect("a thread starts");
    assert!(thread.join().is_ok());
}

fn nest(open: &str, core: &str, close: &str, times: usize) -> String {
    format!("{}{core}{}", open.repeat(times), close.repeat(times))
}

fn numbered(times: usize, item: impl Fn(usize) -> String) -> String {
    (0..times).map(item).collect()
}

fn one_loop() -> Watched {
    let mut graph = Watched::default();
    graph.put_vertex(0, &[], &[("k", 1)]);
    graph.put_edge([0, 0, 0], "T", &[]);
    graph
}

#[test]
fn what_is_deep_runs_or_is_refused() {
    let texts: [Growing; 16] = [
        |n| format!("RETURN {}", nest("(", "1", ")", n)),
        |n| format!("RETURN {}", nest("[", "1", "]", n)),
        |n| format!("RETURN {}", nest("{a: ", "1", "}", n)),
        |n| format!("RETURN {}", nest("NOT ", "true", "", n)),
        |n| format!("RETURN {}", nest("", "1", "+1", n)),
        |n| format!("RETURN [x IN {} | x]", nest("", "[]", " + []", n)),
        |n| format!("RETURN count(*) + {}", nest("", "null", "[0]", n)),
        |n| format!("RETURN {}", nest("CASE 1 WHEN 1, 2 THEN ", "1", " END", n)),
        |n| format!("MATCH (a) WHERE {} RETURN a", nest("", "true", " OR a.k = 1", n)),
        |n| format!("MATCH (a:{}) RETURN a", nest("!(", "A", ")", n)),
        |n| format!("MATCH (a:{}) RETURN a", nest("!", "A", "", n)),
        |n| format!("MATCH {} RETURN 1", nest("(", "(a)-->(b)", ")", n)),
        |n| format!("MATCH (a){} RETURN 1", "-[*0..]->()".repeat(n)),
        |n| format!("MATCH (a) RETURN {}", nest("[(a)-->() | ", "1", "]", n)),
        |n| {
            format!("MATCH (a) WHERE {} RETURN 1", nest("EXISTS { OPTIONAL MATCH (a) WHERE ", "true", "}", n))
        },
        |n| {
            let open = format!("EXISTS {{ OPTIONAL MATCH (a) WHERE {}", "NOT ".repeat(90));
            format!("MATCH (a) WHERE {} RETURN 1", nest(&open, "true", "}", n.min(1000)))
        },
    ];
    on_small_stack(move || {
        for text in texts {
            one_loop().run(&text(1)).unwrap_or_else(|error| panic!("{}: {error}", text(1)));
            for n in [6, 23, 46, 95, 240, 330, 495, 990] {
                drop(one_loop().run(&text(n)));
            }
            assert_eq!(
                prepare(&text(3000)).expect_err("it is too deep").detail,
                "QueryTooLarge",
                "{}",
                text(1)
            );
        }
    });
}

#[test]
fn what_is_long_runs_or_is_refused() {
    let texts: [Growing; 11] = [
        |n| format!("{}RETURN 1", "WITH 1 AS a ".repeat(n)),
        |n| format!("{}RETURN 1", "WITH * ".repeat(n)),
        |n| format!("RETURN {}+", "a + with + ".repeat(n.min(100))),
        |n| format!("{}RETURN 1 AS a", "RETURN 1 AS a UNION ".repeat(n)),
        |n| format!("{}RETURN +", "WITH DISTINCT union ".repeat(n)),
        |n| format!("{}RETURN 1", numbered(n, |i| format!("WITH *, 1 AS a{i} "))),
        |n| format!("MATCH {}() RETURN 1", "(:A {k: 1}), ".repeat(n)),
        |n| {
            format!(
                "RETURN {}+",
                numbered(n, |i| format!("{}, ", ["count", "-case", "exists + 1", "all"][i % 4]))
            )
        },
        |n| format!("MATCH (a) RETURN {}", nest("[(a)-->(b:A|B|C) WHERE count | ", "+", "]", n % 23)),
        |n| format!("MATCH (a) WHERE {} RETURN 1", nest("(a {count: case, k: ", "+", "})-->()", n % 23)),
        |n| format!("WITH 1 AS a RETURN {}count(*)", numbered(n, |i| format!("a + {i}, "))),
    ];
    on_small_stack(move || {
        for text in texts {
            for n in [3, 8, 40, 5000] {
                drop(one_loop().run(&text(n)));
            }
        }
        assert_eq!(one_loop().rows(&texts[0](3000)), ["1"]);
    });
}

#[test]
fn whatever_grows_is_charged() {
    let mut graph = Watched::default();
    for from in 0..8 {
        graph.put_vertex(from, &[], &[]);
        (0..8).for_each(|to| graph.put_edge([from, 0, to], "T", &[]));
    }
    let rows = "UNWIND range(1, 999) AS a UNWIND range(1, 999) AS b UNWIND range(1, 999) AS c";
    for query in [
        format!("{rows} RETURN a"),
        format!("{rows} RETURN collect(a)"),
        format!("{rows} RETURN a ORDER BY b"),
        format!("{rows} WITH DISTINCT a, b, c RETURN count(*)"),
        format!("{rows} RETURN a, b, c, count(*)"),
        format!("{rows} CREATE ()"),
        format!("{rows} WITH range(1, 1000 + c) AS list RETURN count(list)"),
        "MATCH p = ()-[*]-() RETURN p".to_owned(),
        "MATCH (a) RETURN [(a)-[*]-() | 1]".to_owned(),
    ] {
        graph.graph.set_budget(2 << 20);
        match graph.run(&query) {
            Ok(answer) => assert_eq!(answer.partial, Some(Limit::Bytes), "{query}"),
            Err(error) => assert_eq!(error.kind, Kind::Graph(model::Error::Spent(Limit::Bytes)), "{query}"),
        }
    }
    graph.graph.set_budget(4 << 20);
    let streams =
        "UNWIND range(1, 250) AS a UNWIND range(1, 250) AS b WITH a + b AS c ORDER BY c LIMIT 1 RETURN c";
    assert_eq!(graph.rows(streams), ["2"]);
}

#[test]
fn an_endless_query_yields() {
    let mut graph = Watched::default();
    (0..30).for_each(|rank| graph.put_edge([0, rank, 0], "T", &[]));
    for text in [
        "UNWIND range(1, 9999) AS a UNWIND range(1, 9999) AS b UNWIND range(1, 9999) AS c RETURN count(*)",
        "MATCH (a)-[*31]->() WHERE id(a) = 0 RETURN 1",
    ] {
        let Ok(Statement::Query(query)) = prepare(text) else { panic!("{text}") };
        let (transaction, parameters) = (Transaction::default(), Parameters::new());
        let overlay = transaction.over(&graph);
        let mut run = std::pin::pin!(query.run(&overlay, &parameters));
        for _ in 0..10 {
            assert!(run.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        }
    }
}

#[test]
fn a_sort_looks_at_the_clock_and_keeps_the_order_of_equals() {
    // It does so after each yield.
    let yields = |order: &str| {
        let text = format!("UNWIND range(1, 65536) AS a WITH a {order} RETURN count(a)");
        let Ok(Statement::Query(query)) = prepare(&text) else { panic!("{text}") };
        let (graph, transaction, parameters) =
            (Watched::default(), Transaction::default(), Parameters::new());
        let overlay = transaction.over(&graph);
        let mut run = std::pin::pin!(query.run(&overlay, &parameters));
        let mut count = 0;
        while run.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            count += 1;
        }
        count
    };
    let (sorted, plain) = (yields("ORDER BY a DESC"), yields(""));
    assert!(sorted > plain + 200, "{sorted} against {plain}");

    let mut wanted: Vec<i64> = (1..=5000).collect();
    wanted.sort_by_key(|a| a * 37 % 101);
    let wanted: Vec<String> = wanted.iter().map(i64::to_string).collect();
    let text = "UNWIND range(1, 5000) AS a RETURN a ORDER BY a * 37 % 101";
    assert_eq!(Watched::default().rows(text), wanted);
    assert_eq!(Watched::default().rows(&format!("{text} LIMIT 300")), wanted[..300]);
}

#[test]
fn no_jumble_of_clauses_panics() {
    let clauses = [
        "MATCH (a)-[r]->(b)",
        "OPTIONAL MATCH p = (b)<-[s*0..2]-(c {k: a.k})",
        "MATCH p = shortestPath((a)-[s*]-(c)) WHERE length(p) > 1",
        "MATCH ()-[r]-(c)",
        "UNWIND [a, null, 1, r] AS c",
        "UNWIND [1, 'é', [2]] AS b",
        "WITH *, count(*) AS count ORDER BY count DESC LIMIT 2",
        "WITH DISTINCT c AS a, a AS r SKIP 1",
        "WITH * WHERE EXISTS { (a)-->(:A) } OR COUNT { MATCH (a)--(z) WITH max(z.k) AS m RETURN m } == 1",
        "CREATE (a)-[:T {k: 1}]->(d:A)",
        "MERGE q = (a)-[:T]-(c) ON CREATE SET c = a ON MATCH SET a:A",
        "MERGE (b {k: 1})",
        "SET a.k = b.k + 1, c += {k: 2}",
        "REMOVE a:A, r.k",
        "DELETE a",
        "DETACH DELETE c, r",
        "CALL db.ping() YIELD success",
        "RETURN * UNION MATCH (a)",
    ];
    let mut answered = 0;
    for seed in 0..1000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let middle: Vec<&str> = clauses.sample(rng, 3).copied().collect();
        let mut text: Vec<char> = format!("{} {} RETURN *", clauses[0], middle.join(" ")).chars().collect();
        if rng.random_bool(0.3) {
            text.remove(rng.random_range(0..text.len()));
        }
        answered += usize::from(one_loop().run(&String::from_iter(text)).is_ok());
    }
    assert!(answered > 100, "{answered}");
}
