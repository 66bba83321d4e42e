//! Queries over many vertices hold and read only what they need.

use super::client::post;
use super::{JSON, make_table, open, world};
use serde_json::{Value, json};

fn ask(table: &str, request: &Value) -> Value {
    post(&world::dev().graph_http, &format!("{table}/cypher"), JSON, &request.to_string()).1
}

/// In the gate, Cypher's `aggregates_and_top_rows_hold_only_a_batch` checks this without stores.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_count_and_a_top_row_fit_a_small_byte_budget_and_a_sort_of_everything_does_not() {
    const TABLE: &str = "doors-count";
    make_table(TABLE);
    let mut bolt = open(TABLE);
    for start in (0..20_000).step_by(2000) {
        let create = format!("UNWIND range({start}, {start} + 1999) AS at CREATE (:Event {{at: at}})");
        bolt.run(&create).expect("written");
    }
    let within_4_mib = |query: &str| ask(TABLE, &json!({"query": query, "budget": {"bytes": 4 << 20}}));
    for (query, value) in [
        ("MATCH (e:Event) RETURN count(e)", 20_000),
        ("MATCH (e:Event) RETURN e.at ORDER BY e.at DESC LIMIT 1", 19_999),
    ] {
        let answer = within_4_mib(query);
        assert_eq!(answer["rows"], json!([[value]]), "{answer}");
    }
    let refusal = within_4_mib("MATCH (e:Event) WITH e ORDER BY e.at RETURN count(e)");
    assert!(refusal["code"] == "BUDGET_SPENT" && refusal.to_string().contains("`bytes`"), "{refusal}");
}

#[test]
fn pages_with_ties_are_the_same_whether_the_stores_or_the_proxy_sort() {
    const TABLE: &str = "doors-ties";
    make_table(TABLE);
    open(TABLE).run("UNWIND range(1, 600) AS n CREATE (:Item {n: n, score: n % 3})").expect("written");
    let page = |order: &str, window: &str| {
        let query = format!("MATCH (i:Item) RETURN i.n ORDER BY {order} {window}");
        let mut answer = ask(TABLE, &json!({"query": query}));
        (answer["rows"].take().as_array().cloned().expect("rows"), answer["statistics"]["rows_sent"].as_u64())
    };
    for direction in ["ASC", "DESC"] {
        // The stores cannot sort by an expression, or without a limit.
        let (field, expression) = (format!("i.score {direction}"), format!("i.score + 0 {direction}"));
        let (first, rows_sent) = page(&field, "LIMIT 50");
        assert_eq!(rows_sent, Some(100), "the stores have selected the first page");
        let pages = [
            first,
            page(&expression, "SKIP 50 LIMIT 200").0,
            page(&field, "SKIP 250 LIMIT 50").0,
            page(&field, "SKIP 300").0,
        ];
        let all = page(&field, "").0;
        assert!(all.len() == 600 && pages.concat() == all, "{direction}");
    }
}

#[test]
fn in_and_or_read_only_the_indexed_values() {
    const TABLE: &str = "doors-in";
    make_table(TABLE);
    let mut bolt = open(TABLE);
    bolt.run("CREATE CONSTRAINT FOR (n:User) REQUIRE n.id IS UNIQUE").expect("a constraint");
    bolt.run("UNWIND range(1, 500) AS id CREATE (:User {id: id})").expect("written");
    for condition in ["n.id IN $ids", "n.id IN [1.0, 2, 1, null]", "n.id = 1 OR n.id = 2"] {
        let query = format!("MATCH (n:User) WHERE {condition} RETURN n.id ORDER BY n.id");
        let answer = ask(TABLE, &json!({"query": query, "parameters": {"ids": [1, 2]}}));
        assert_eq!(answer["rows"], json!([[1], [2]]), "{answer}");
        assert!(answer["statistics"]["rows_read"].as_u64().is_some_and(|read| read < 50), "{answer}");
    }
}

#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_write_with_too_many_reads_succeeds_only_if_it_changes_nothing() {
    const TABLE: &str = "doors-unvalidated";
    make_table(TABLE);
    open(TABLE).run("CREATE CONSTRAINT FOR (n:User) REQUIRE n.id IS UNIQUE").expect("a constraint");
    // The read set counts each lookup by its escaped text, which makes these 2 MB each.
    let parameters = json!({"long": "\u{1}".repeat(400_000)});
    let ending_with = |clause: &str| {
        let query = format!(
            "UNWIND range(1, 70) AS i OPTIONAL MATCH (n:User {{id: $long + toString(i)}}) WITH count(n) AS found {clause}"
        );
        ask(TABLE, &json!({"query": query, "parameters": parameters}))
    };
    let refusal = ending_with("CREATE (:Note) RETURN found");
    assert!(refusal.to_string().contains("read too much"), "{refusal}");
    let answer = ending_with("FOREACH (i IN range(1, found) | CREATE (:Note)) RETURN found");
    assert_eq!(answer["rows"], json!([[0]]), "{answer}");
}
