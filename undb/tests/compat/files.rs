//! What a release has handed to its users: exports, scan cursors and the file of a repair.

use super::{Endpoints, clock_at, fixtures_with, read, records};
use crate::harness::{Dev, command, http, undb, until};
use serde_json::Value;
use std::path::Path;

/// Checks that the saved cursor of an HTTP scan continues as it did in the release. A Redis cursor lives only in memory.
#[tokio::main]
pub async fn assert_scans_resume(dev: &Dev, release: &str, fixture: &Path) {
    let dir = fixture.join("cursors");
    if !dir.exists() {
        return;
    }
    let target = format!("GET /v1/tables/ranged/scan?limit=4&cursor={}", read(dir.join("http.txt")).trim());
    let page = |json: &str| serde_json::from_str::<Value>(json).expect("JSON")["records"].take();
    let found = http(&dev.http, &target, "").await.expect("answered");
    assert_eq!(page(&found), page(&read(dir.join("http-page.json"))), "{release}");
}

/// Checks that the new primary has the lost writes after a replay. The caller has reserved the links' ports.
pub fn assert_repair_replays(release: &str, fixture: &Path) {
    let dir = fixture.join("repair");
    if !dir.exists() {
        return;
    }
    let (file, mut program) = (dir.join("lost.jsonl"), command());
    program.envs(clock_at(&file));
    let flags = ["--stores", "1", "--link", "127.0.0.1:7486"];
    let west = Dev::start_from(program, &dir.join("west"), ["127.0.0.1:0"; 3], &flags);
    until("the table", || west.run(&["kv", "get", "copied", "--table", "orders"]).code == 0);
    west.good(&["link", "replay", "orders", &file.to_string_lossy()]);
    let replies = Endpoints::of(&west).replies("orders", &dir.join("commands.txt"));
    assert_eq!(replies, read(dir.join("replies.txt")), "{release}");
}

/// Returns records without their versions, in an order that does not depend on the table's partitioning. It leaves out those of
/// Redis collections, because an import gives a large collection a new generation.
fn plain_records(lines: &str) -> Vec<String> {
    let is_plain = |record: &&Value| !(1..=15).contains(&record["kind"].as_u64().unwrap_or(0));
    let mut sorted: Vec<String> = super::key_names::by_name(records(lines, Some("version")))
        .iter()
        .filter(is_plain)
        .map(Value::to_string)
        .collect();
    sorted.sort();
    sorted
}

#[test]
fn the_exports_of_each_release_import_whole() {
    for (release, fixture) in fixtures_with("exports") {
        let fixture = fixture.path();
        let path = |name: &str| fixture.join("exports").join(name).to_string_lossy().into_owned();
        let dev = Dev::start(&fixture.join("empty"));
        let cluster = Endpoints::of(&dev);
        for file in
            ["default.jsonl", "default.csv", "literal.jsonl", "literal.csv", "tagged.jsonl", "tagged.rdb"]
        {
            let (source, format) = file.split_once('.').expect("an extension");
            let table = format!("{source}-{format}");
            dev.good(&["create", "table", &table, "--shards", "2"]);
            dev.good(&["import", "--table", &table, &path(file)]);
            if source == "literal" {
                let list = undb(&[
                    "resp",
                    "--proxy",
                    &dev.resp,
                    "--table",
                    &table,
                    "lrange",
                    "user:{42}:list",
                    "0",
                    "-1",
                ]);
                let elements: Vec<String> = (1..=900).map(|n| format!("element-{n}")).collect();
                assert_eq!(
                    list.text().split_whitespace().collect::<Vec<_>>(),
                    elements,
                    "{file} of {release}"
                );
            } else {
                let name = if source == "tagged" { "tagged-" } else { "" };
                let replies = cluster.replies(&table, &fixture.join(format!("redis/{name}commands.txt")));
                assert_eq!(
                    replies,
                    read(fixture.join(format!("redis/{name}replies.txt"))),
                    "{file} of {release}"
                );
            }
            // An import builds the values of an RDB file again, so their records differ.
            if format != "rdb" {
                let found = plain_records(&dev.good(&["kv", "scan", "--json", "--table", &table]));
                let expected = plain_records(&read(fixture.join(format!("records/{source}.jsonl"))));
                assert_eq!(found, expected, "{file} of {release}");
            }
        }
        dev.good(&["import", "graph", "--table", "copy", "--create-table", &path("graph.jsonl")]);
        cluster.assert_same_graph("copy", &release, fixture);
    }
}
