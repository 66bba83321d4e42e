//! `undb import graph`, as a process.

mod export;

use crate::graph::world;
use crate::harness::{self, Ran};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use undb_graph::{Budget, GraphTable, Settings};
use undb_graph_model::{Direction, Edge, Graph, Lookup, Properties, Step, Value, VertexId};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/graph/mapping.yaml");
const MAPPING: &str = "\
vertices: [{file: v.csv, labels: [V], id: {column: id}, properties: [{name: n, type: int}]}]
edges: [{file: e.csv, type: E, from: {column: a}, to: {column: b}, rank: {column: r}, properties: [{name: n, type: int}]}]
";

fn command(dir: &Path, table: &str, flags: &[&str]) -> Command {
    let mut command = harness::command();
    command.args(["import", "graph", "--json", "--table", table, "--endpoint", &world::dev().api]);
    command.args(flags).arg("--fail-data-path").arg(dir.join("state")).current_dir(dir);
    command
}

fn import(dir: &Path, table: &str, flags: &[&str]) -> Ran {
    let output = command(dir, table, flags).output().expect("the binary runs");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Ran { code: output.status.code().expect("no signal"), stdout: output.stdout, stderr }
}

fn files(vertices: impl Iterator<Item = String>, edges: impl Iterator<Item = String>) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("temp dir");
    let vertices = format!("\u{feff}id,n\r\n{}", vertices.collect::<String>());
    let edges = format!("a,b,r,n\n{}", edges.collect::<String>());
    for (name, text) in [("m.yaml", MAPPING), ("v.csv", &vertices), ("e.csv", &edges)] {
        std::fs::write(dir.path().join(name), text).expect("written");
    }
    dir
}

async fn open(table: &str) -> GraphTable {
    let table = world::client().await.table(table).await.expect("it is there");
    GraphTable::open(table, Settings::default()).await.expect("a graph")
}

fn reader(graph: &GraphTable) -> impl Graph + use<> {
    graph.reader(Budget { time: world::PATIENCE, ..Budget::default() })
}

async fn edges(graph: &GraphTable, from: &[VertexId], direction: Direction) -> Vec<Edge> {
    let step = Step { direction, properties: Properties::All, ..Step::default() };
    let mut edges = reader(graph).edges(from, &step).await.expect("read").concat();
    edges.sort_by(|a, b| a.id.cmp(&b.id));
    edges
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_makes_its_table_and_its_index_and_leaves_no_file() {
    let dir = tempfile::tempdir().expect("temp dir");
    let ran = import(dir.path(), "import-example", &["--mapping", EXAMPLE]);
    assert!(ran.code == 5 && ran.stderr.contains("--create-table"), "{}", ran.stderr);
    for _ in 0..2 {
        let ran =
            import(dir.path(), "import-example", &["--mapping", EXAMPLE, "--create-table", "--shards", "2"]);
        assert!(ran.code == 0 && ran.stderr.contains("18 rows imported"), "{}", ran.stderr);
    }
    assert_eq!(std::fs::read_dir(dir.path().join("state")).expect("made").count(), 0);
    let graph = open("import-example").await;
    assert_eq!(graph.indexes().await.expect("read").len(), 1);
    let equal = vec![("name".into(), Value::Text("Humboldt, Alexander von".into()))];
    let lookup = Lookup { labels: vec!["Person".into()], equal, filter: None, properties: Properties::All };
    let found = reader(&graph).find(&lookup, None).await.expect("read").vertices;
    let fields = Value::List(vec![Value::Text("geography".into()), Value::Text("botany".into())]);
    assert_eq!((found.len(), &found[0].properties["fields"]), (1, &fields));
    let london = [VertexId::Text("city/London".into())];
    assert_eq!(edges(&graph, &london, Direction::In).await.len(), 3);
    let city = reader(&graph).vertices(&london, &Properties::All).await.expect("read").remove(0);
    assert_eq!(city.expect("there").properties["latitude"], Value::Float(51.51));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_kill_9_it_goes_on_and_no_row_is_lost_or_doubled() {
    const VERTICES: i64 = 30;
    const EDGES: i64 = 800;
    let graph = world::graph("import-killed", Settings::default()).await;
    let is_bad = |n: i64| n % 100 == 7;
    let edge = |n| format!("{},{},{n},{}\n", n % VERTICES, n % 7, if is_bad(n) { "x" } else { "1" });
    let dir = files((0..VERTICES).map(|id| format!("{id},{id}\r\n")), (0..EDGES).map(edge));
    let slow = ["--mapping", "m.yaml", "--rate-limit", "30"];
    let child = command(dir.path(), "import-killed", &slow).stderr(Stdio::null()).spawn();
    let mut child = child.expect("the binary runs");
    let at = |suffix: &str| std::fs::read_to_string(dir.path().join(format!("state/e.csv.edges-0.{suffix}")));
    harness::until("a checkpoint among the edges", || {
        let checkpoint =
            serde_json::from_str::<serde_json::Value>(&at("undb-checkpoint").unwrap_or_default());
        checkpoint.is_ok_and(|checkpoint| checkpoint["rejected"].as_u64() > Some(0))
    });
    child.kill().expect("killed");
    assert_eq!(child.wait().expect("it ends").code(), None, "it was still at work");

    let ran = import(dir.path(), "import-killed", &slow[..2]);
    assert!(ran.code == 10 && ran.stderr.contains("e.csv: resuming after row"), "{}", ran.stderr);
    let figures: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("JSON");
    assert_eq!([&figures["vertices"], &figures["edges"], &figures["rejected"]], [VERTICES, EDGES - 8, 8]);
    let line = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("JSON")["line"].as_i64();
    let lines: Vec<_> = at("rejected.jsonl").expect("kept").lines().filter_map(line).collect();
    assert_eq!(lines, (0..EDGES).filter(|n| is_bad(*n)).map(|n| n + 2).collect::<Vec<_>>());
    let ids = graph.ids(Some("V"), 1000).await.expect("read");
    assert_eq!(ids.iter().cloned().collect::<BTreeSet<_>>(), (0..VERTICES).map(VertexId::Int).collect());
    let out = edges(&graph, &ids, Direction::Out).await;
    let mut ranks: Vec<i64> = out.iter().map(|edge| edge.id.rank).collect();
    ranks.sort();
    assert_eq!(ranks, (0..EDGES).filter(|n| !is_bad(*n)).collect::<Vec<_>>());
    assert_eq!(edges(&graph, &ids, Direction::In).await, out);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_has_changed_before_its_checkpoint_is_imported_again() {
    let graph = world::graph("import-changed", Settings::default()).await;
    let dir = files(["1,x\n".to_owned()].into_iter(), ["1,1,0,\"1\n".to_owned()].into_iter());
    let ran = import(dir.path(), "import-changed", &["--mapping", "m.yaml"]);
    assert!(ran.code == 6 && ran.stderr.contains("e.csv:2: a quote is never closed"), "{}", ran.stderr);
    std::fs::write(dir.path().join("v.csv"), "id,n\n1,7\n").expect("written");
    std::fs::write(dir.path().join("e.csv"), "a,b,r,n\n1,1,0,1\n").expect("written");
    let ran = import(dir.path(), "import-changed", &["--mapping", "m.yaml"]);
    assert!(ran.code == 0 && ran.stderr.contains("v.csv has changed since"), "{}", ran.stderr);
    assert_eq!(graph.ids(Some("V"), 10).await.expect("read"), [VertexId::Int(1)]);
    assert_eq!(std::fs::read_dir(dir.path().join("state")).expect("made").count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_rows_with_one_id_the_last_stays_at_any_setting() {
    const IDS: i64 = 8;
    let rows = || (0..5 * IDS).map(|n| (n / 5, n % 5));
    let dir =
        files(rows().map(|(id, n)| format!("{id},{n}\n")), rows().map(|(id, n)| format!("{id},0,0,{n}\n")));
    let ids: Vec<_> = (0..IDS).map(VertexId::Int).collect();
    for (table, batch_size, buffer, flag, code) in
        [("import-tiny", "3", "1", "--quiet", 10), ("import-huge", "100000", "10000000", "--last-wins", 0)]
    {
        let graph = world::graph(table, Settings::default()).await;
        let knobs = ["--concurrency", "1000", "--batch-size", batch_size, "--channel-buffer", buffer];
        let ran = import(dir.path(), table, &[&knobs[..], &["--mapping", "m.yaml", flag]].concat());
        assert_eq!(
            (ran.code, ran.says("v.csv:3 replaced v.csv:2 (`vertex 0`)")),
            (code, code == 10),
            "{ran}"
        );
        let vertices = reader(&graph).vertices(&ids, &Properties::All).await.expect("read");
        let mut all: Vec<_> = vertices.into_iter().flatten().map(|vertex| vertex.properties).collect();
        for direction in [Direction::Out, Direction::In] {
            all.extend(edges(&graph, &ids, direction).await.into_iter().map(|edge| edge.properties));
        }
        assert_eq!(
            all.iter().filter(|properties| properties["n"] == Value::Int(4)).count(),
            3 * IDS as usize
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_endpoint_is_created_or_refused() {
    const TABLE: &str = "import-endpoints";
    let graph = world::graph(TABLE, Settings::default()).await;
    // The row of vertex 2 is rejected, and vertex 3 has no row.
    let dir = files(["1,1\n2,x\n".to_owned()].into_iter(), ["1,2,0,1\n3,1,0,1\n".to_owned()].into_iter());
    let one = [VertexId::Int(1)];
    let ran = import(dir.path(), TABLE, &["--mapping", "m.yaml"]);
    assert!(
        ran.code == 6 && ran.says("of an edge does not exist") && ran.says("--create-endpoints"),
        "{ran}"
    );
    assert_eq!(edges(&graph, &one, Direction::Both).await, []);

    let ran = import(dir.path(), TABLE, &["--mapping", "m.yaml", "--create-endpoints"]);
    assert!(ran.code == 10 && ran.says("2 missing endpoints"), "{ran}");
    assert_eq!(graph.ids(None, 10).await.expect("read").len(), 3);
    assert_eq!(graph.ids(Some("V"), 10).await.expect("read"), one);

    // An export without a snapshot can lack a vertex too. A vertex that comes later keeps its edges.
    let export = r#"{"vertex":{"id":3,"labels":["V"],"properties":{}}}
        {"edge":{"from":1,"type":"E","rank":0,"to":4,"properties":{}}}
        {"end":{}}"#;
    std::fs::write(dir.path().join("g.jsonl"), export).expect("written");
    let ran = import(dir.path(), TABLE, &["g.jsonl", "--create-endpoints"]);
    assert_eq!(ran.code, 0, "{ran}");
    assert_eq!(graph.ids(None, 10).await.expect("read").len(), 4);
    assert_eq!(graph.ids(Some("V"), 10).await.expect("read").len(), 2);
    assert_eq!(edges(&graph, &one, Direction::Both).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_checkpoint_of_a_replaced_table_is_not_resumed() {
    const TABLE: &str = "import-replaced";
    world::graph(TABLE, Settings::default()).await;
    let dir = files(["1,1\n".to_owned()].into_iter(), ["1,2,0,1\n".to_owned()].into_iter());
    assert_eq!(import(dir.path(), TABLE, &["--mapping", "m.yaml", "--check-endpoints"]).code, 6);
    crate::files::replace_table(world::client().await, TABLE).await;
    let ran = import(dir.path(), TABLE, &["--mapping", "m.yaml", "--create-endpoints"]);
    assert!(ran.code == 0 && ran.says("starting from the first row"), "{ran}");
    assert_eq!(open(TABLE).await.ids(Some("V"), 10).await.expect("read"), [VertexId::Int(1)]);
}
