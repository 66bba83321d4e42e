//! `IN` and `OR` use indexes, and give the same rows as a scan.

use super::{Call, Watched};
use crate::{Parameters, Value};

fn users() -> Watched {
    let mut graph = Watched { is_indexed: true, ..Watched::default() };
    for id in 0..200 {
        graph.put_vertex(id, &["User"], &[("id", id), ("team", id % 2)]);
    }
    graph
        .rows("CREATE (:User), (:User {id: 2.0}), (:User {id: 'a'}), (:User {id: [1, 2]}), (:Other {id: 1})");
    graph
}

/// The number of values that each lookup asked for.
fn lookups(graph: &Watched) -> Vec<usize> {
    let values = |call| if let Call::Find(lookup) = call { Some(lookup.equal.len()) } else { None };
    graph.calls().into_iter().filter_map(values).collect()
}

#[test]
fn each_distinct_value_is_looked_up_once() {
    let ids = Value::list(vec![1.into(), 3.into(), 1.0.into(), Value::Null, 3.into()]).expect("a list");
    let parameters: Parameters = [("ids".into(), ids)].into();
    let mut graph = users();
    for (query, rows, calls) in [
        ("MATCH (n:User) WHERE n.id IN $ids RETURN n.id", 2, 2),
        ("MATCH (n:User) WHERE n.id IN [1, 3, 999] RETURN n.id", 2, 3),
        ("MATCH (n:User) WHERE n.id = 1 OR 5 = n.id OR n.id IN $ids RETURN n.id", 3, 3),
        ("MATCH (n:User) WHERE n.id IN range(100, 199) RETURN n.id", 100, 100),
        ("MATCH (n:User) WHERE n.id IN [] RETURN n.id", 0, 0),
        ("UNWIND [1, 3, 1] AS i MATCH (n:User) WHERE n.id IN [i, 5] RETURN n.id", 6, 3),
        ("MATCH (m:User)-->(n:User) WHERE m.team > 0 AND n.id IN $ids RETURN n.id", 0, 2),
    ] {
        assert_eq!(graph.run_with(query, &parameters).expect(query).rows.len(), rows, "{query}");
        assert_eq!(lookups(&graph), vec![1; calls], "{query}");
    }
}

#[test]
fn lookups_and_scans_agree() {
    let conditions = [
        "n.id IN [2, 2.0, null, 'a', [1, 2.0], [1, null], {a: 1}, 0.0 / 0.0, 1.5]",
        "n.id IN [1, 2]",
        "n.id IN null",
        "n.id IN x",
        "n.id IN [x, 7]",
        "n.id IN [1 / 0]",
        "n.id = x OR n.id = null OR n.id = 7",
        "n.id IN [1, 2, 4] OR n.team = 0",
        "n.team = 1 OR n.id = 3 OR n.id = x",
        "n.team IN [0, 1] AND n.id IN [x, 8, 9]",
        "n.team = 0 AND n.id IN [x, 8, 9]",
        "n.id IN [1, 2] OR n.id > 197",
        "n.id IN [n.team, 5]",
    ];
    let inputs = [
        "UNWIND [1, null, [2, 3]] AS x",
        "UNWIND [[1, 2], null, [], [2, 999]] AS x",
        "CREATE (:User {id: 7}) WITH 7 AS x MATCH (m:User {id: 2}) SET m.id = 8 WITH DISTINCT x",
        "MATCH (m:User {id: 1}) DELETE m WITH [1, 3] AS x",
    ];
    let original = users();
    for (condition, input) in conditions.iter().flat_map(|it| inputs.map(|input| (it, input))) {
        for clause in ["MATCH (n:User)", "OPTIONAL MATCH (n:User)", "MATCH (n:Absent)"] {
            let run = |condition: String, is_indexed| {
                let mut graph = Watched { graph: original.graph.clone(), is_indexed, ..Watched::default() };
                let query = format!("{input} {clause} WHERE {condition} RETURN x, id(n) ORDER BY x, id(n)");
                graph.run(&query).map(|answer| answer.rows).map_err(|error| error.kind)
            };
            let scanned = run(format!("coalesce({condition}, false)"), false);
            for is_indexed in [false, true] {
                assert_eq!(run(condition.to_string(), is_indexed), scanned, "{input} {clause} {condition}");
            }
        }
    }
}
