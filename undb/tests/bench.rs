//! `undb bench` against a cluster.

mod harness;

use harness::Dev;
use serde_json::Value;

#[test]
fn a_load_on_a_table_of_so_many_shards_ends_by_its_duration() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let load = "bench kv --workload load --keys 1000000000 --value-size 10 --duration 1 --shards 3 --json";
    // The second time the table is there.
    for _ in 0..2 {
        let ran = dev.run(&load.split(' ').collect::<Vec<_>>());
        assert!(ran.code == 0 && ran.stderr.contains("the time was over after"), "{}", ran.stderr);
        let report: Value = serde_json::from_str(&ran.text()).expect("JSON");
        assert!(report["write"]["count"].as_u64() > Some(0), "{report}");
    }
    let shards = dev.good(&["get", "shards", "--table", "bench-3"]);
    assert_eq!(shards.lines().filter(|line| line.contains("bench-3")).count(), 3, "{shards}");
    dev.stop();
}
