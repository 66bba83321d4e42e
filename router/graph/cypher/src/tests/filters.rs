//! Filters on far ends that the graph tests, against the same conditions as the executor evaluates them.

use undb_graph_model::Properties;

use super::{Call, Watched};
use crate::{Parameters, Value};

/// A hub with two edges to each of seven vertices, and one to a vertex that does not exist.
fn star() -> Watched {
    let mut graph = Watched::default();
    graph.put_vertex(0, &["Hub"], &[]);
    graph.put_edge([0, 0, 99], "T", &[]);
    graph.rows(
        "MATCH (h:Hub) UNWIND [1, 2.5, 'ab', [1, 2], true, null, 0.0 / 0.0] AS k \
         CREATE (h)-[:T]->(v {k: k, other: 1}), (h)-[:T]->(v)",
    );
    graph
}

#[test]
fn a_tested_filter_passes_the_same_rows_as_an_evaluated_one() {
    let (mut graph, mut passed) = (star(), 0);
    let list = Value::list(vec![1.into(), 1.into()]).expect("a small list");
    let conditions = [
        "v.k > $p",
        "v.k = $p",
        "$p >= v.k AND v.other = 1",
        "v.k STARTS WITH $p",
        "v.k IS NULL",
        "NOT v.k < 2",
        "v.k IN [1, 'ab'] OR v.other IS NULL",
    ];
    for value in [1.into(), 2.5.into(), "a".into(), list, Value::Null, f64::NAN.into()] {
        let parameters: Parameters = [("p".into(), value)].into();
        for condition in conditions {
            let [tested, evaluated] = [condition.to_owned(), format!("coalesce({condition})")].map(|it| {
                let text = format!("MATCH (:Hub)-[:T]->(v) WHERE {it} RETURN id(v)");
                graph.run_with(&text, &parameters).expect("a valid query").rows
            });
            assert_eq!(tested, evaluated, "{condition} with {parameters:?}");
            passed += tested.len();
        }
    }
    assert_eq!(passed, 6 + 4 + 6 + 2 + 18 + 24 + 30, "the rows of each condition, over all values");
}

#[test]
fn a_filter_reads_each_vertex_once_and_together_with_what_else_is_returned() {
    let mut graph = star();
    for (returned, rows, read) in
        [("count(v)", vec!["2"], vec!["k"]), ("v.other", vec!["1", "1"], vec!["k", "other"])]
    {
        assert_eq!(graph.rows(&format!("MATCH (:Hub)-[:T]->(v) WHERE v.k = 1 RETURN {returned}")), rows);
        let reads: Vec<Call> =
            graph.calls().into_iter().filter(|it| matches!(it, Call::Vertices(..))).collect();
        assert_eq!(reads, [Call::Vertices(8, Properties::Named(read.into_iter().map(Into::into).collect()))]);
    }
}
