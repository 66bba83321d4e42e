//! The byte budget counts what a query holds now.

use undb_graph_model::{self as model, Limit};

use super::Watched;
use crate::Kind;

const EVENTS: i64 = 20_000;
const BUDGET: usize = 4 << 20;

/// Each event has an edge to the next.
fn events() -> Watched {
    let mut graph = Watched::default();
    for id in 0..EVENTS {
        graph.put_vertex(id, &["Event"], &[("at", id), ("kind", id % 2)]);
        graph.put_edge([id, 0, (id + 1) % EVENTS], "NEXT", &[("gap", 2)]);
    }
    graph
}

#[test]
fn aggregates_and_top_rows_hold_only_a_batch() {
    let mut graph = Watched { is_indexed: true, ..events() };
    for (query, row) in [
        ("MATCH (e:Event) RETURN count(e)", "20000"),
        ("MATCH (e:Event) RETURN e.at ORDER BY e.at DESC LIMIT 1", "19999"),
        ("MATCH (e:Event) WITH e ORDER BY e.at LIMIT 3 RETURN collect(e.kind)", "[0, 1, 0]"),
        ("MATCH (e:Event) RETURN e.kind, max(e.at) ORDER BY e.kind LIMIT 1", "0 19998"),
        ("MATCH (e:Event) WHERE e.kind IN [0, 1] RETURN sum(e.at)", "199990000"),
        ("MATCH (:Event)-[r]->(f) RETURN sum(r.gap), max(f.at)", "40000 19999"),
        ("MATCH (e:Event) WHERE (e)-->({kind: 1}) RETURN count(*)", "10000"),
        ("MATCH (:Event)-[*1..2]->(f) RETURN count(*)", "40000"),
        ("MATCH (e:Event) CALL { WITH e RETURN count(e) AS one } RETURN sum(one)", "20000"),
        ("RETURN COUNT { MATCH (e:Event) WHERE e.at % 2 = 0 }", "10000"),
        ("UNWIND range(1, 40) AS i RETURN sum(size(range(i, i + 9999)))", "400000"),
        ("MATCH (e:Event) WITH max(e.at) AS last CREATE (s:Sum {last: last}) RETURN s.last", "19999"),
    ] {
        graph.graph.set_budget(BUDGET);
        assert_eq!(graph.rows(query), [row], "{query}");
    }
}

#[test]
fn elements_count_for_as_long_as_anything_holds_them() {
    let mut graph = events();
    for query in [
        "MATCH (e:Event) RETURN size(collect(e))",
        "MATCH (e:Event) WITH DISTINCT e RETURN max(e.at)",
        "MATCH (e:Event) WITH e ORDER BY e.at RETURN count(*)",
        "MATCH (e:Event) WITH e.at AS at, count(*) AS rows RETURN max(rows)",
        "MATCH p = (:Event)-->() RETURN size(collect(p))",
        "MATCH (e:Event), (f:Event) WHERE e.at = f.at RETURN count(*)",
        "MATCH (e:Event) WHERE e.at % 2 < 2 SET e.seen = true",
        "UNWIND range(1, 99) AS i CALL { UNWIND range(1, 3000) AS j RETURN collect(j) AS js } RETURN count(js)",
    ] {
        graph.graph.set_budget(BUDGET);
        let kind = graph.run(query).expect_err(query).kind;
        assert_eq!(kind, Kind::Graph(model::Error::Spent(Limit::Bytes)), "{query}");
    }
}
