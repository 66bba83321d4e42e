//! Which queries may share a thread with other tasks.

use crate::{Parameters, Statement, prepare};

fn has_short_steps(text: &str, parameter: &str) -> bool {
    let Ok(Statement::Query(query)) = prepare(text) else { panic!("{text} is no query") };
    query.has_short_steps(&Parameters::from([("p".into(), parameter.into())]))
}

#[test]
fn only_a_query_without_long_expressions_or_large_parameters_has_short_steps() {
    for text in [
        "MATCH (a:A {k: $p})-[:T*1..3]->(b) WHERE b.k > 1 RETURN DISTINCT b.k ORDER BY b.k LIMIT 5",
        "MATCH (a {k: 1}), (b {k: 2}) MATCH p = shortestPath((a)-[*..5]->(b)) RETURN length(p)",
        "MATCH (a) OPTIONAL MATCH (a)-->(b) RETURN a, count(DISTINCT b)",
        "CREATE (:A {k: $p})",
    ] {
        assert!(has_short_steps(text, "small"), "{text}");
        assert!(!has_short_steps(text, &"large".repeat(20_000)), "{text}");
    }
    for long in ["range(1, $p)", "reduce(s = 0, x IN $p | s)", "$p + $p", "$p =~ 'a'", "[$p, $p]"] {
        for text in [
            "RETURN LONG",
            "UNWIND [LONG] AS x RETURN x",
            "MATCH (a {k: LONG}) RETURN a",
            "MATCH (a) WHERE id(a) = (LONG) RETURN a",
            "MATCH (a)-[e {k: LONG}]->() RETURN a",
            "MATCH (a)-[e* {k: LONG}]->() RETURN a",
            "MATCH (a) OPTIONAL MATCH (a)-->(b) WHERE b.k = (LONG) RETURN b",
            "MATCH (a) WHERE EXISTS { MATCH (a)-->(b {k: LONG}) } RETURN a",
            "MATCH (a) RETURN count(LONG)",
            "MATCH (a) RETURN a ORDER BY LONG",
            "CALL { RETURN LONG AS x } RETURN x",
            "CREATE ({k: LONG})",
        ] {
            assert!(!has_short_steps(&text.replace("LONG", long), ""), "{text} with {long}");
        }
    }
    assert!(!has_short_steps("MATCH (a) RETURN collect($p)", ""));
}
