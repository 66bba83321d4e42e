//! Conflicts and constraints as clients of the proxy see them.

use boltr::message::ClientMessage;
use serde_json::{Value, json};

use super::client::{Bolt, dict, post};
use super::{JSON, make_table, open, world};

const OUTDATED: &str = "Neo.TransientError.Transaction.Outdated";

fn cypher(table: &str, query: &str) -> Value {
    let body = json!({"query": query}).to_string();
    let (status, answer) = post(&world::dev().graph_http, &format!("{table}/cypher"), JSON, &body);
    assert_eq!(status, 200, "{query}: {answer}");
    answer
}

/// Runs `statements` in a transaction, and commits it after `meanwhile` was committed by another client.
fn commit_after(table: &str, statements: &[&str], meanwhile: &str) -> Result<(), String> {
    let mut bolt = open(table);
    bolt.begin();
    for statement in statements {
        bolt.run(statement).expect(statement);
    }
    cypher(table, meanwhile);
    bolt.ask(ClientMessage::Commit).map(drop)
}

#[test]
fn an_explicit_transaction_fails_only_if_what_it_read_or_changed_was_changed() {
    const TABLE: &str = "doors-conflicts";
    const INCREMENT: &str = "MATCH (a:A) SET a.n = a.n + 1";
    const SET_EDGE: &str = "MATCH ()-[r:TO]->() SET r.n = 5";
    make_table(TABLE);
    let cases: [(&[&str], &str, bool); 10] = [
        (&[INCREMENT], INCREMENT, true),
        (&["MATCH (a:A) RETURN a.n", "CREATE (:Copy)"], INCREMENT, true),
        (&["MATCH (a:A) SET a.n = 7"], INCREMENT, true),
        (&[SET_EDGE], "MATCH ()-[r:TO]->() SET r.n = 6", true),
        (&["MATCH (a:A) DETACH DELETE a"], "MATCH (a:A) CREATE (a)<-[:OTHER]-()", true),
        (&["MATCH (a:A) CREATE (a)-[:OTHER]->()"], "MATCH (a:A) DETACH DELETE a", true),
        (&["MERGE (:C {id: 1})"], "CREATE (:C {id: 1})", true),
        (&["MERGE (:C {id: 1})"], "CREATE (:C {id: 2})", false),
        (&["MATCH (a:A) CREATE (a)-[:OTHER]->()"], INCREMENT, false),
        (&["MATCH (a:A) RETURN a.n"], INCREMENT, false),
    ];
    for (statements, meanwhile, conflicts) in cases {
        cypher(TABLE, "MATCH (n) DETACH DELETE n");
        cypher(TABLE, "CREATE (:A {n: 0})-[:TO {n: 0}]->(:B)");
        let outcome = commit_after(TABLE, statements, meanwhile);
        let is_right = if conflicts {
            outcome.as_ref().is_err_and(|why| why.contains(OUTDATED))
        } else {
            outcome.is_ok()
        };
        assert!(is_right, "{statements:?} around {meanwhile}: {outcome:?}");
    }
}

#[test]
fn the_proxy_repeats_auto_commit_statements_until_they_are_exact() {
    const TABLE: &str = "doors-retries";
    make_table(TABLE);
    cypher(TABLE, "CREATE CONSTRAINT FOR (k:Key) REQUIRE k.id IS UNIQUE");
    cypher(TABLE, "CREATE (:Counter {n: 0})");
    std::thread::scope(|scope| {
        for client in 0..4 {
            scope.spawn(move || {
                let mut bolt = open(TABLE);
                for round in 0..5 {
                    let merge =
                        format!("MATCH (c:Counter) MERGE (k:Key {{id: {round}}}) MERGE (c)-[:HAS]->(k)");
                    for statement in ["MATCH (c:Counter) SET c.n = c.n + 1", &merge] {
                        if client < 2 {
                            bolt.run(statement).expect(statement);
                        } else {
                            cypher(TABLE, statement);
                        }
                    }
                }
            });
        }
    });
    let totals = "MATCH (c:Counter) RETURN c.n, COUNT { (:Key) }, COUNT { (c)-[:HAS]->() }";
    assert_eq!(cypher(TABLE, totals)["rows"], json!([[20, 5, 5]]));
}

#[test]
fn an_http_write_checks_the_endpoints_of_its_edges_on_request() {
    const TABLE: &str = "doors-endpoints";
    make_table(TABLE);
    let write =
        |body: Value| post(&world::dev().graph_http, &format!("{TABLE}/write"), JSON, &body.to_string());
    let count_edges = || cypher(TABLE, "MATCH (:A)-[r]->() RETURN count(r)")["rows"].clone();
    let edges = json!([{"from": "a", "type": "TO", "to": "b"}]);
    assert_eq!(write(json!({"vertices": [{"id": "a", "labels": ["A"]}]})).0, 200);
    let with_target =
        json!({"vertices": [{"id": "b", "labels": ["B"]}], "edges": edges, "check_endpoints": true});
    assert_eq!(write(with_target).0, 200);
    cypher(TABLE, "MATCH (b:B) DETACH DELETE b");
    let (status, answer) = write(json!({"edges": edges, "check_endpoints": true}));
    assert!(status == 400 && answer.to_string().contains("of an edge does not exist"), "{answer}");
    assert_eq!(count_edges(), json!([[0]]));
    assert_eq!(write(json!({"edges": edges})).0, 200, "by default, an edge can precede its vertices");
    assert_eq!(count_edges(), json!([[1]]));
    assert_eq!(cypher(TABLE, "MATCH (n) RETURN count(n)")["rows"], json!([[2]]), "the edge does not dangle");
}

#[test]
fn a_read_sees_no_half_of_a_transfer() {
    const TABLE: &str = "doors-snapshots";
    const SUM: &str = "MATCH (a:A) RETURN sum(a.n)";
    make_table(TABLE);
    cypher(TABLE, "UNWIND range(0, 7) AS id CREATE (:A {id: id, n: 10})");
    cypher(TABLE, "CREATE INDEX FOR (a:A) ON (a.id)");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for id in 0..7 {
                let to = id + 1;
                cypher(
                    TABLE,
                    &format!("MATCH (a:A {{id: {id}}}), (b:A {{id: {to}}}) SET a.n = a.n - 1, b.n = b.n + 1"),
                );
            }
        });
        while !writer.is_finished() {
            for query in [SUM, "UNWIND range(0, 7) AS id MATCH (a:A {id: id}) RETURN sum(a.n)"] {
                let answer = cypher(TABLE, query);
                assert_eq!(answer["rows"], json!([[80]]), "{query}: {answer}");
            }
        }
    });
    let mut bolt = open(TABLE);
    bolt.extra.insert("tx_metadata".into(), dict([("undb.other", true.into())]).into());
    bolt.refused(SUM, "is unknown; remove it");
}

fn refuses_all(bolt: &mut Bolt, cases: &[(&str, &str)]) {
    for (statement, words) in cases {
        bolt.refused(statement, words);
    }
}

#[test]
fn constraints_are_enforced_with_the_error_codes_of_neo4j() {
    const TABLE: &str = "doors-constraints";
    const CREATE: &str = "CREATE CONSTRAINT names FOR (p:P) REQUIRE p.name IS UNIQUE";
    const VIOLATED: &str = "ClientError.Schema.ConstraintValidationFailed";
    make_table(TABLE);
    let mut bolt = open(TABLE);
    cypher(
        TABLE,
        "CREATE (:P {name: 'a'}), (:P {name: 'b'}), (:P {name: 'b', extra: 1}), (:P), (:P), ({name: 'a'})",
    );
    cypher(TABLE, "CREATE INDEX ages FOR (p:P) ON p.age");
    bolt.refused(CREATE, "DatabaseError.Schema.ConstraintCreationFailed");
    cypher(TABLE, "MATCH (p:P {extra: 1}) DELETE p");
    assert_eq!(cypher(TABLE, CREATE)["counters"], json!({"constraints_added": 1}));
    refuses_all(
        &mut bolt,
        &[
            ("CREATE (:P {name: 'a'})", "already exists with label `P` and property `name` = 'a'"),
            ("CREATE (:P {name: 'c'}), (:P {name: 'c'})", VIOLATED),
            ("MATCH (p:P {name: 'a'}) SET p.name = 'b'", VIOLATED),
            ("MATCH (n {name: 'a'}) SET n:P", VIOLATED),
            ("MERGE (:P {name: 'a', other: 1})", VIOLATED),
            (CREATE, "EquivalentSchemaRuleAlreadyExists"),
            ("CREATE CONSTRAINT FOR (p:P) REQUIRE (p.name) IS UNIQUE", "Schema.ConstraintAlreadyExists"),
            ("CREATE CONSTRAINT names FOR (p:P) REQUIRE p.id IS UNIQUE", "ConstraintWithNameAlreadyExists"),
            ("CREATE CONSTRAINT ages FOR (p:P) REQUIRE p.id IS UNIQUE", "IndexWithNameAlreadyExists"),
            ("CREATE CONSTRAINT FOR (p:P) REQUIRE p.age IS UNIQUE", "Schema.IndexAlreadyExists"),
            ("CREATE INDEX FOR (p:P) ON (p.name)", "Schema.ConstraintAlreadyExists"),
            ("DROP INDEX names", "IndexDropFailed"),
            ("DROP CONSTRAINT ages", "ConstraintDropFailed"),
            ("CREATE CONSTRAINT FOR (p:P) REQUIRE (p.a, p.b) IS UNIQUE", "several properties"),
            ("CREATE CONSTRAINT FOR ()-[r:R]-() REQUIRE r.a IS UNIQUE", "on relationships"),
            ("CREATE CONSTRAINT FOR (p:P) REQUIRE q.a IS UNIQUE", "SyntaxError"),
        ],
    );
    for statement in [
        "CREATE CONSTRAINT IF NOT EXISTS FOR (p:P) REQUIRE p.name IS UNIQUE",
        "CREATE INDEX IF NOT EXISTS FOR (p:P) ON (p.name)",
        "DROP CONSTRAINT missing IF EXISTS",
        "CALL db.awaitIndexes(10)",
    ] {
        assert_eq!(cypher(TABLE, statement)["counters"], json!({}), "{statement}");
    }
    cypher(TABLE, "MATCH (a:P {name: 'a'}), (b:P {name: 'b'}) SET a.name = 'b', b.name = 'a'");
    cypher(TABLE, "MATCH (a:P {name: 'a'}) DELETE a CREATE (:P {name: 'a'})");
    assert_eq!(cypher(TABLE, "DROP CONSTRAINT names")["counters"], json!({"constraints_removed": 1}));
    cypher(TABLE, "CREATE (:P {name: 'a'})");
    assert_eq!(bolt.int("MATCH (p:P {name: 'a'}) RETURN count(p)"), 2);
}

#[test]
fn listings_take_yield_where_and_return() {
    const TABLE: &str = "doors-listings";
    const CONSTRAINT: &str = "CREATE CONSTRAINT `names` FOR (n:`P`) REQUIRE (n.`name`) IS UNIQUE";
    make_table(TABLE);
    cypher(TABLE, CONSTRAINT);
    cypher(TABLE, "CREATE INDEX ages FOR (p:P) ON (p.age)");
    let cases = [
        ("SHOW INDEXES YIELD state, name", json!([["ONLINE", "ages"], ["ONLINE", "names"]])),
        ("SHOW INDEXES YIELD type RETURN DISTINCT type", json!([["EQUALITY"]])),
        ("SHOW RANGE INDEXES YIELD name AS n ORDER BY n DESC LIMIT 1", json!([["names"]])),
        ("SHOW INDEXES YIELD * WHERE owningConstraint IS NULL RETURN properties", json!([[["age"]]])),
        ("show all index yield name return count(*)", json!([[2]])),
        ("SHOW VECTOR INDEXES", json!([])),
        ("SHOW CONSTRAINTS WHERE name = 'other'", json!([])),
        ("SHOW CONSTRAINTS", json!([[1, "names", "UNIQUENESS", "NODE", ["P"], ["name"], "names", null]])),
        ("SHOW UNIQUE CONSTRAINTS YIELD createStatement", json!([[CONSTRAINT]])),
    ];
    for (statement, rows) in cases {
        assert_eq!(cypher(TABLE, statement)["rows"], rows, "{statement}");
    }
    assert_eq!(cypher(TABLE, "SHOW INDEXES YIELD type, name AS n")["columns"], json!(["type", "n"]));
    refuses_all(
        &mut open(TABLE),
        &[
            ("SHOW INDEXES YIELD nam", "YIELD takes these columns"),
            ("SHOW INDEXES YIELD name RETURN state", "(line 1, column 32)"),
            ("SHOW INDEXES YIELD name CREATE (n) RETURN n", "write SHOW INDEXES"),
            ("SHOW INDEXES YIELD", "write SHOW INDEXES"),
        ],
    );
}
