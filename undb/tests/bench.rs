//! `undb bench` against a cluster.

use crate::harness::{Dev, until};
use serde_json::Value;

#[test]
fn a_load_on_a_table_of_so_many_shards_ends_by_its_duration() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let load = "bench kv --workload load --keys 1000000000 --value-size 10 --duration 1 --shards 3 --json";
    // The second time the table is there.
    for _ in 0..2 {
        let ran = dev.run(&load.split(' ').collect::<Vec<_>>());
        assert!(ran.code == 0 && ran.stderr.contains("--duration elapsed after"), "{}", ran.stderr);
        let report: Value = serde_json::from_str(&ran.text()).expect("JSON");
        assert!(report["write"]["count"].as_u64() > Some(0), "{report}");
    }
    let shards = dev.good(&["get", "shards", "--table", "bench-3"]);
    assert_eq!(shards.lines().filter(|line| line.contains("bench-3")).count(), 3, "{shards}");
    dev.stop();
}

/// The generator's two ways in, and the two ways of asking, share no code that decides an answer.
/// In the gate, `graph::reads` and `graph::import` compare such answers with a model.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_loaded_network_read_directly_and_an_imported_one_asked_in_cypher_give_the_same_answers() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let bench = |more: &str| {
        let line = format!("bench graph --data data2 --warm-up 0 --count 3 --json {more}");
        dev.run(&line.split(' ').collect::<Vec<_>>())
    };
    let reports = |more: &str| {
        let ran = bench(&format!("--persons 30 {more}"));
        assert_eq!(ran.code, 0, "{more}: {}", ran.stderr);
        ran.text().lines().map(|line| serde_json::from_str(line).expect("JSON")).collect::<Vec<Value>>()
    };
    let csv = dir.path().join("csv").display().to_string();
    reports(&format!("--csv {csv}"));
    let mapping = format!("{csv}/mapping.yaml");
    dev.good(&[
        "import",
        "graph",
        "--mapping",
        &mapping,
        "--table",
        "imported",
        "--create-table",
        "--shards",
        "2",
    ]);
    reports("--load --shards 2");
    let bolt = format!("--bolt {} --table imported", dev.bolt);
    let reads = [
        "go1,go2,go3,go5,path,match",
        "go2,path --returns small",
        "go1,path --returns large",
        "go2,path --returns edge",
    ];
    for queries in reads {
        let (direct, cypher) =
            (reports(&format!("--query {queries}")), reports(&format!("--query {queries} {bolt}")));
        assert!(direct.len() >= 2 && direct.len() == cypher.len());
        for (direct, cypher) in direct.iter().zip(&cypher) {
            assert!(direct["rows_mean"].as_f64() > Some(0.0) && direct["count"] == 3, "{direct}");
            assert_eq!(
                (&direct["digest"], &direct["rows_mean"]),
                (&cypher["digest"], &cypher["rows_mean"]),
                "{direct}"
            );
        }
    }
    for more in ["--returns large", &bolt] {
        assert_eq!(reports(&format!("--query insert {more}"))[0]["count"], 3);
    }
    let scans = reports(&format!("--scan 25 --load {bolt}"));
    assert!(scans.len() == 2 && scans.iter().all(|scan| scan["peak_bytes"].as_u64() > Some(0)), "{scans:?}");
    assert!(bench(&format!("--scan 26 {bolt}")).stderr.contains("the same --scan"));
    let other = bench("--persons 31 --query go1");
    assert!(other.code == 6 && other.stderr.contains("no network of 31 persons"), "{}", other.stderr);
    dev.stop();
}

/// In the gate, the tests of the index and the engine compact and crash.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn the_check_asks_for_a_compaction_which_leaves_one_run_and_the_same_answers_after_a_kill() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = dir.path().join("data");
    let bench = |dev: &Dev, more: &str| {
        dev.run(&format!("bench graph --persons 30 --warm-up 0 {more}").split(' ').collect::<Vec<_>>())
    };
    let digest = |dev: &Dev| {
        let ran = bench(dev, "--query go2 --returns small --count 5 --json");
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        serde_json::from_str::<Value>(&ran.text()).expect("JSON")["digest"].clone()
    };
    // Each stop flushes a run.
    let mut dev = Dev::start(&data);
    for _ in 0..2 {
        let ran = bench(&dev, "--load --shards 1");
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        dev = dev.restart(&data);
    }
    until("the check says what to do", || {
        let ran = bench(&dev, "--check");
        ran.code == 13 && ran.stderr.contains("sorted runs") && ran.stderr.contains("`undb compact store ")
    });
    let before = digest(&dev);
    until("it is compacted", || {
        let said = dev.good(&["compact", "--all"]);
        said.lines().all(|line| line.contains("-> 1, files")) && bench(&dev, "--check").code == 0
    });
    let unknown = dev.run(&["compact", "store", "99"]);
    assert!(unknown.code == 5 && unknown.stderr.contains("undb get stores"), "{}", unknown.stderr);
    let dev = dev.kill_and_restart(&data);
    assert_eq!(digest(&dev), before);
    dev.stop();
}

#[test]
fn a_first_bench_of_a_graph_is_told_which_flag_it_lacks() {
    let dir = tempfile::tempdir().expect("temp dir");
    let token = dir.path().join("token").display().to_string();
    std::fs::write(&token, "token-of-clients").expect("written");
    let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &["--token-file", &token]);
    let bench = ["bench", "graph", "--query", "go1", "--token-file", token.as_str()];
    let ran = dev.run(&bench);
    assert!(ran.code == 5 && ran.stderr.contains("--load"), "{}", ran.stderr);
    let ran = dev.run(&[bench.as_slice(), &["--bolt", dev.bolt.as_str()]].concat());
    assert!(ran.stderr.contains("--bolt-user"), "{}", ran.stderr);
    dev.stop();
}
