//! Syntax of Neo4j 5 that the TCK does not have, and temporal values in conditions and aggregates.

use super::{Call, Watched};
use crate::{Kind, prepare};

fn films() -> Watched {
    let mut graph = Watched::default();
    graph.rows(
        "CREATE (a:Person {name: 'a', born: 1960}), (b:Person {name: 'b', born: 1970}), (:Robot {name: 'c'}),
                (x:Movie {name: 'x'}), (y:Movie {name: 'y'}), (a)-[:IN]->(x), (a)-[:IN]->(y), (b)-[:IN]->(y)",
    );
    graph
}

/// Each line is `query => rows`, with `; ` between the rows. Every query runs on a new graph.
#[track_caller]
fn assert_rows(cases: &str) {
    let cases = cases.lines().map(|case| case.trim().split_once(" => ").expect("an arrow"));
    let outcome = |query| match films().run(query) {
        Ok(_) => films().rows(query).join("; "),
        Err(error) => format!("{}: {error}", error.detail),
    };
    let is_right = |wanted: &str, found: &str| found == wanted || found.starts_with(&format!("{wanted}: "));
    let wrong =
        cases.map(|(query, wanted)| (query, wanted, outcome(query))).filter(|it| !is_right(it.1, &it.2));
    assert_eq!(wrong.map(|it| format!("{it:?}")).collect::<Vec<_>>().join("\n"), "");
}

#[test]
fn a_subquery_that_reads_runs_for_each_row() {
    assert_rows(
        "MATCH (p:Person) CALL { WITH p MATCH (p)-->(m) RETURN m } RETURN p.name, m.name ORDER BY p.name, m.name => 'a' 'x'; 'a' 'y'; 'b' 'y'
        MATCH (p:Person|Robot) CALL (p) { MATCH (p)-->(m) RETURN count(m) AS c } RETURN c ORDER BY p.name => 2; 1; 0
        MATCH (p:Person) CALL (*) { MATCH (p)-->(m) RETURN m ORDER BY m.name LIMIT 1 } RETURN m.name ORDER BY p.name => 'x'; 'y'
        MATCH (p:Robot) CALL (p) { MATCH (p)-->(m) WITH count(m) AS c RETURN p.name + c AS t } RETURN t => 'c0'
        MATCH (p:Robot) CALL { MATCH (p) RETURN count(p) AS c } RETURN c => 5
        MATCH (p:!Movie) OPTIONAL CALL (p) { MATCH (p)-->(m {name: 'x'}) RETURN m } RETURN m.name ORDER BY p.name => 'x'; null; null
        UNWIND [1, 2] AS i CALL { WITH i RETURN i AS n UNION RETURN 1 AS n } RETURN i, n => 1 1; 2 2; 2 1
        CALL { RETURN 1 AS a, 2 AS b UNION ALL RETURN 2 AS b, 1 AS a } RETURN a, b => 1 2; 1 2
        UNWIND [1, 2] AS i CALL (i) { CALL (i) { RETURN i * 2 AS j } RETURN * } RETURN * => 1 2; 2 4
        WITH {k: 1} AS call RETURN call {.k} => {k: 1}
        MATCH (p) CALL { RETURN p.name AS n } RETURN n => UndefinedVariable
        MATCH (p) CALL () { WITH p RETURN 1 AS n } RETURN n => UndefinedVariable
        CALL (p) { RETURN 1 AS n } RETURN n => UndefinedVariable
        CALL { MATCH (m) RETURN 1 AS n } RETURN m => UndefinedVariable
        MATCH (p) CALL { RETURN 1 AS p } RETURN p => VariableAlreadyBound
        CALL { RETURN 1 AS n } => InvalidClauseComposition
        CALL { MATCH (n) } RETURN 1 => InvalidClauseComposition
        CALL { RETURN 1 AS a UNION RETURN 1 AS b } RETURN 1 => DifferentColumnsInUnion
        CALL { RETURN 1 AS n RETURN n => UnexpectedSyntax",
    );
}

#[test]
fn a_subquery_that_writes_sees_the_rows_before_it() {
    assert_rows(
        "UNWIND [1, 2, 3] AS i CALL { MATCH (r:Robot) SET r.n = coalesce(r.n, 0) + 1 RETURN r.n AS n } RETURN n => 1; 2; 3
        UNWIND [1, 2] AS i CALL { MATCH (n:Robot) CREATE (:Robot) } MATCH (n:Robot) RETURN i, count(n) => 1 4; 2 4
        MATCH (p:!Movie) CALL (p) { MATCH (p)-[r]->() DELETE r WITH count(*) AS c SET p.c = c } RETURN p.c ORDER BY p.name => 2; 1; 0
        MATCH (p:Robot) OPTIONAL CALL (p) { MATCH (p)-->(m) SET m.k = 1 RETURN m } RETURN p.name, m => 'c' null
        UNWIND [1, 2] AS i CALL { CREATE (:New) } WITH i LIMIT 1 RETURN COUNT { (:New) } => 2",
    );
}

#[test]
fn foreach_finishes_one_item_before_the_next() {
    assert_rows(
        "MATCH (r:Robot) SET r.b = 0 FOREACH (i IN [1, 2, 3] | SET r.a = r.b + i SET r.b = r.a) RETURN r.b => 6
        MATCH (r:Robot) FOREACH (i IN [] | DELETE r) FOREACH (i IN null | DELETE r) RETURN r.name => 'c'
        FOREACH (i IN [1, 2, 1] | FOREACH (j IN [x IN [1, 2] | x] | MERGE (:New {k: i * j}))) RETURN COUNT { (:New) } => 3
        MATCH p = ({name: 'b'})-->() FOREACH (n IN nodes(p) | SET n:Seen) RETURN COUNT { (:Seen) } => 2
        MATCH (r:Robot) UNWIND [1, 2] AS i FOREACH (i IN CASE WHEN r.k IS NULL THEN [7] ELSE [] END | SET r.k = i CREATE (:Log)) RETURN i, r.k, COUNT { (:Log) } => 1 7 1; 2 7 1
        FOREACH (i IN [1, 2, 3] | CREATE (:New {k: COUNT { (:New) }})) WITH 1 AS one MATCH (n:New) RETURN n.k ORDER BY n.k => 0; 1; 2
        FOREACH (i IN [1] | CREATE (n)) RETURN n => UndefinedVariable
        FOREACH (i IN [1] | MATCH (n) SET n.k = i) => InvalidClauseComposition
        FOREACH (i IN 1 | CREATE ()) => InvalidArgumentType
        FOREACH (i IN [1]) => UnexpectedSyntax",
    );
}

#[test]
fn nested_clauses_count_as_writes_and_errors_in_them_have_a_position() {
    for (text, writes) in [
        ("FOREACH (i IN [1] | CREATE ())", true),
        ("CALL { CALL { CREATE (n) RETURN n } RETURN n } RETURN n", true),
        ("CALL { MATCH (n) RETURN n } RETURN n", false),
    ] {
        assert!(matches!(prepare(text), Ok(crate::Statement::Query(it)) if it.writes() == writes), "{text}");
    }
    for (text, place) in [
        ("MATCH (a)\nCALL (a) {\n  RETURN b AS c }\nRETURN c", "(line 3, column 10)"),
        ("MATCH (a)\nFOREACH (i IN b | CREATE ())", "(line 2, column 15)"),
        ("MATCH (a:A|B)-->(c:C WHERE b) RETURN a", "(line 1, column 28)"),
    ] {
        let error = prepare(text).expect_err(text);
        assert!(error.text.ends_with(place), "{text}: {error}");
    }
    for (open, close) in [("CALL { ", "}"), ("FOREACH (i IN [1] | ", ")")] {
        let nest = |depth| format!("{}CREATE (){}", open.repeat(depth), close.repeat(depth));
        assert_eq!(Watched::default().run(&nest(6)).expect(open).counters.nodes_created, 1);
        assert_eq!(prepare(&nest(20_000)).expect_err(open).detail, "QueryTooLarge");
    }
}

#[test]
fn nested_clauses_read_for_many_rows_at_once() {
    let mut graph = Watched::default();
    for id in 0..100 {
        graph.put_vertex(id, &[], &[("k", id)]);
        graph.put_edge([id, 0, (id + 1) % 100], "T", &[]);
    }
    for query in [
        "MATCH (a) CALL (a) { MATCH (a)-->(b) RETURN b } RETURN sum(b.k)",
        "MATCH ()-->(b) FOREACH (i IN [1] | SET b.j = b.k + i)",
    ] {
        graph.rows(query);
        assert!(graph.calls().len() < 30, "{query}: {} calls", graph.calls().len());
    }
}

#[test]
fn any_node_can_have_a_condition_or_alternative_labels() {
    assert_rows(
        "MATCH (p:Person WHERE p.born > 1965)-[:IN]->(m:Movie) RETURN m.name => 'y'
        MATCH (p:Person|Robot)-->(m:Movie)<--(q:Person WHERE q.born = 1970 OR q:Robot) RETURN p.name => 'a'
        MATCH (p:(Robot|Nobody)), (m:Movie {name: 'x'}) WHERE NOT p:Movie RETURN p.name, m:Movie => 'c' true
        MATCH (p {name: 'b'} WHERE p.born > 0)-->(m)<--(q) RETURN q.name => 'a'
        MATCH (p) WHERE (p:Person|Robot)-->(:Movie {name: 'x'}) AND p:Person RETURN p.name => 'a'
        MATCH (p) WHERE (p:Person|Robot)-->({name: 'x'}) AND p:Person RETURN p.name => 'a'
        RETURN [(p:Person WHERE p.born > 1965)-->(m:Movie) WHERE m:Movie | m.name] => ['y']
        RETURN COUNT { (p:Person|Robot)-->(:Movie), (:Robot) } => 3
        MATCH s = shortestPath((a:Person WHERE a.born < 1965)-[*]-(b:Person {name: 'b'})) RETURN length(s) => 2
        MATCH (p:Robot) RETURN (p:Person|Robot), (p:Person|Movie) < true => true true
        MATCH (p:Person|Robot {name: 'b'})-[r:IN {} WHERE r.k IS NULL]->(m:Movie) RETURN m.name => 'y'
        MATCH (p)-[r {k: 1} WHERE r.j IS NULL]->(m:Movie) RETURN count(*) => 0
        MATCH (p:Person) WHERE (p)-->(:Movie {name: 'y'} WHERE p.born > 1965) RETURN p.name => 'b'
        MATCH (p:Person WHERE (p)-->(:Movie|Play {name: 'x'}) AND EXISTS { (p WHERE p:Person)-->(:Movie) })--(m:Movie) RETURN count(m) => 2
        MERGE (a {k: 1} WHERE true) => UnexpectedSyntax
        CREATE (a:A|B)-[:T]->() => UnexpectedSyntax",
    );
}

#[test]
fn a_map_projection_is_named_after_its_variable() {
    let answer = films().run("MATCH (m:Robot) WITH m {.name} RETURN m {.name, k: 1}").expect("it runs");
    assert_eq!(answer.columns, ["m".into()]);
    assert_eq!(answer.rows[0][0].to_string(), "{k: 1, name: 'c'}");
}

#[test]
fn small_additions_of_neo4j_5_work() {
    assert_rows(
        "CYPHER 5 RETURN 1 => 1
        CYPHER runtime=slotted planner=cost RETURN 1 => 1
        CYPHER 25 RETURN 1 => Unsupported
        UNWIND [null, 0, 1, 5, 9] AS x RETURN CASE x WHEN IS NULL THEN 'n' WHEN 1, > 8 THEN 'e' WHEN <= 0 THEN 'z' ELSE x END => 'n'; 'z'; 'e'; 5; 'e'
        MATCH (p:Person) RETURN CASE count(*) WHEN > 1 THEN CASE min(p.name) WHEN STARTS WITH 'a' THEN max(p.born) END END => 1970
        MATCH (p:Person)-->(m) USING SCAN p:Person USING INDEX p:Person(name) USING JOIN ON m WHERE p:Person RETURN count(*) => 3
        RETURN trim(BOTH 'x' FROM 'xax'), trim(LEADING FROM ' a '), trim(trailing 'x' from 'xax'), trim('x' FROM 'xa'), trim(FROM ' a') => 'a' 'a ' 'xa' 'a' 'a'
        WITH ' a ' AS from RETURN trim(from), trim(from + 'b'), btrim('xyay', 'yx'), ltrim('xa', 'x'), char_length('äö') => 'a' 'a b' 'a' 'a' 2
        MATCH (r:Robot) WITH r, 'k' AS key SET r['j'] = 1, r[key + 1] = 2 REMOVE r['na' + 'me'] RETURN r => (:Robot {j: 1, k1: 2})
        MATCH (r:Robot) SET r[null] = 1 => InvalidArgumentType
        RETURN valueType(1), valueType(null), valueType([]), valueType([1, 'a', null]) => 'INTEGER NOT NULL' 'NULL' 'LIST<NOTHING> NOT NULL' 'LIST<STRING | INTEGER> NOT NULL'",
    );
}

#[test]
fn temporal_values_work_in_aggregates_and_say_what_is_wrong() {
    assert_rows(
        "UNWIND ['P1D', 'PT1H', null] AS d RETURN sum(duration(d)), avg(duration(d)), max(duration(d)) => P1DT1H PT12H30M P1D
        UNWIND [1, duration('P1D')] AS d RETURN avg(d) => InvalidArgumentType
        RETURN duration('P1D') < duration('P2D'), date('2020') < datetime('2021'), date('2020') = '2020-01-01' => null null false
        RETURN datetime('2020T12Z') = datetime('2020T13+01'), datetime('2020T12Z') < datetime('2020T13+01') => false true
        RETURN datetime({epochMillis: -1, timezone: 'Asia/Tokyo'}), 'on ' + date('2020W011') => 1970-01-01T08:59:59.999+09:00[Asia/Tokyo] 'on 2019-12-30'
        RETURN datetime().epochMillis = timestamp(), datetime.transaction() <= datetime.realtime() => true true
        RETURN date({year: 2023, month: 2, day: 29}) => InvalidArgumentValue
        RETURN date({year: 2023, month: 2, week: 1}) => InvalidArgumentValue
        RETURN date({year: 2023, mnth: 2}) => InvalidArgumentValue
        RETURN date('2023').hour => InvalidArgumentValue
        RETURN date('2023') - date('2022') => InvalidArgumentType",
    );
    assert_eq!(
        films().run("RETURN date() + duration({years: 1e10})").expect_err("too late").kind,
        Kind::Arithmetic
    );
}

#[test]
fn a_temporal_condition_means_the_same_in_the_store() {
    let values = [
        "date('1969-12-31')",
        "date('2020-01-01')",
        "datetime('2020-01-01T12:00Z')",
        "datetime('2020-01-01T13:00+01:00')",
        "datetime('2020-01-01T13:00[Europe/Paris]')",
        "localdatetime('2020-01-01T12:00')",
        "time('00:30+01:00')",
        "time('23:00Z')",
        "localtime('23:00')",
        "duration('P1D')",
        "duration('PT24H')",
        "[date('2020-01-01')]",
        "'2020-01-01'",
    ];
    let mut graph = Watched::default();
    graph.rows(&format!("UNWIND [{}] AS v CREATE (:A {{v: v}})", values.join(", ")));
    for (value, operator) in
        values.iter().flat_map(|value| ["=", "<", ">="].map(|operator| (value, operator)))
    {
        let expected =
            graph.rows(&format!("MATCH (a:A) WITH a.v AS v WHERE v {operator} {value} RETURN v ORDER BY v"));
        let found = graph.rows(&format!("MATCH (a:A) WHERE a.v {operator} {value} RETURN a.v ORDER BY a.v"));
        assert_eq!(found, expected, "{operator} {value}");
        assert!(operator != "=" || found.len() == 1, "{value} equals {found:?}");
        let is_pushed =
            matches!(&graph.calls()[0], Call::Find(it) if it.filter.is_some() || !it.equal.is_empty());
        assert!(is_pushed || value.starts_with('['), "{operator} {value}");
    }
}
