//! Programs written for a release keep working, and its data opens (compat/README.md).

mod level_4;
#[path = "../../compat/tests/lists.rs"]
mod lists;
#[path = "../../compat/4008654c/sdk.rs"]
mod sdk_4008654c;
#[path = "../../compat/45de420/sdk.rs"]
mod sdk_45de420;
#[path = "../../compat/868feb2e/sdk.rs"]
mod sdk_868feb2e;
#[path = "../../compat/b40cdce1/sdk.rs"]
mod sdk_b40cdce1;

use crate::harness::roles::Roles;
use crate::harness::{Dev, undb, until};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// Sends `METHOD TARGET` and returns the status and the whole response, or `None` if nothing listens.
fn http(address: &str, request: &str, body: &str) -> Option<(String, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    let headers = "host: localhost\r\nconnection: close\r\ncontent-type: application/json";
    let request = format!("{request} HTTP/1.1\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    Some((response.split(' ').nth(1).expect("a status line").to_owned(), response))
}

fn create_tracked_table(dev: &Dev) {
    let manifest =
        b"{apiVersion: undb.io/v1alpha1, kind: Table, metadata: {name: tracked}, spec: {changes: {}}}";
    let applied = dev.run_fed(&["apply", "-f", "-"], manifest);
    assert_eq!(applied.code, 0, "{}", applied.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_program_for_each_released_sdk_runs() {
    let dir = tempfile::tempdir().expect("temp dir");
    let gateway = undb_runtime::listen::unused_address().expect("a free port").to_string();
    let dev = Dev::start_at(dir.path(), ["127.0.0.1:0"; 3], &["--grpc", &gateway]);
    // Spawning proves that the future of every call is `Send`.
    tokio::spawn(sdk_45de420::run(dev.api.clone())).await.expect("no panic").expect("45de420");
    tokio::spawn(sdk_4008654c::run(dev.api.clone())).await.expect("no panic").expect("4008654c");
    create_tracked_table(&dev);
    tokio::spawn(sdk_b40cdce1::run(dev.api.clone(), gateway.clone()))
        .await
        .expect("no panic")
        .expect("b40cdce1");
    tokio::spawn(sdk_868feb2e::run(dev.api.clone(), gateway)).await.expect("no panic").expect("868feb2e");
}

#[test]
fn every_released_http_request_and_command_form_is_served() {
    let mut roles = Roles::new();
    let dev = Dev::start(Path::new(&roles.file("dev")));
    create_tracked_table(&dev);
    let admin = undb_runtime::listen::unused_address().expect("a free port").to_string();
    let store =
        format!("dir = \"${{TEST_DIR}}/store\"\nlisten = \"127.0.0.1:0\"\ncontrol = [\"{}\"]", dev.api);
    roles.write("store.toml", &store);
    roles.start_with("store", &[("UNDB_ADMIN", &admin)]);
    until("a ready store", || http(&admin, "GET /readyz", "").is_some_and(|(status, _)| status == "200"));

    let key = "/v1/tables/default/kv/k";
    for (release, dir) in lists::releases() {
        for entry in lists::entries(&dir, "http.txt") {
            let mut parts = entry.splitn(5, ' ');
            let [server, method, target, expected, body] = [(); 5].map(|()| parts.next().unwrap_or_default());
            let address = match server {
                "proxy" => &dev.http,
                "graph" => &dev.graph_http,
                "store" => &admin,
                _ => panic!("compat/{release}/http.txt names an unknown server: {entry}"),
            };
            http(&dev.http, &format!("PUT {key}"), "value").expect("the proxy listens");
            let (status, response) = http(address, &format!("{method} {target}"), body).expect("it listens");
            assert_eq!(status, expected, "compat/{release}/http.txt: `{entry}` now fails:\n{response}");
        }
    }

    for (ttl, seconds) in [("1h", 3600), ("900s", 900)] {
        let expiries = [ttl.to_owned(), seconds.to_string()].map(|ttl| {
            http(&dev.http, &format!("PUT {key}?ttl={ttl}"), "value").expect("the proxy listens");
            let record: Value = serde_json::from_str(&dev.good(&["kv", "get", "k", "--json"])).expect("JSON");
            record["expire_at_ms"].as_u64().expect("an expiry")
        });
        assert!(expiries[0].abs_diff(expiries[1]) < 300_000, "ttl={ttl} is not {seconds} s: {expiries:?}");
    }

    // The cluster, and not the parser, refuses to cancel a move that does not exist.
    let usual = dev.run(&["move", "replica", "--shard", "999", "--cancel"]);
    let flags_first = undb(&["move", "--endpoint", &dev.api, "--shard", "999", "replica", "--cancel"]);
    assert_ne!(usual.code, 2, "{}", usual.stderr);
    assert_eq!((flags_first.code, flags_first.stderr), (usual.code, usual.stderr));
}

/// Returns the name and archive of the fixture of each release, and of the formats that no release has yet.
fn fixtures() -> Vec<(String, PathBuf)> {
    let released = lists::releases().into_iter().map(|(release, dir)| (release, dir.join("fixture.tar.gz")));
    let level = format!("level-{}", undb_types::LEVEL);
    let unreleased = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../compat/{level}.tar.gz"));
    released.chain(unreleased.exists().then_some((level, unreleased))).collect()
}

fn unpack(archive: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("temp dir");
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status();
    assert!(status.expect("tar runs").success(), "cannot unpack {}", archive.display());
    dir
}

/// Parses the output of `undb kv scan --json`, without the field `ignored`.
fn records(lines: &str, ignored: Option<&str>) -> Vec<Value> {
    let parse = |line| {
        let mut record: serde_json::Map<String, Value> = serde_json::from_str(line).expect("JSON");
        record.retain(|field, _| Some(field.as_str()) != ignored);
        Value::Object(record)
    };
    lines.lines().map(parse).collect()
}

/// Returns true for a release that has change streams and links.
fn has_level_3(release: &str) -> bool {
    !["45de420", "4008654c"].contains(&release)
}

/// A graph proxy raises a graph's catalog to format 3, which only appends fields. Replaces such a record by its original.
fn undo_catalog_migration(found: &mut Value, old: &Value) {
    let catalog = |record: &Value| {
        let value = BASE64_STANDARD.decode(record["value_base64"].as_str()?).ok()?;
        let (format, fields) = value.strip_prefix(b"undb-graph")?.split_first()?;
        (record["key"] == "g").then(|| (*format, fields.to_vec()))
    };
    if let (Some((3, fields)), Some((..3, old_fields))) = (catalog(found), catalog(old))
        && fields.starts_with(&old_fields)
    {
        *found = old.clone();
    }
}

/// Compares every record of every table with what the release read, except for the field `ignored`.
fn assert_same_records(dev: &Dev, release: &str, fixture: &Path, ignored: Option<&str>) {
    let records = |lines: &str| records(lines, ignored);
    let files: Vec<_> = std::fs::read_dir(fixture.join("records")).expect("records").collect();
    assert!(files.len() >= 4, "the fixture of {release} lacks tables");
    for file in files.into_iter().map(|entry| entry.expect("a file").path()) {
        let table = file.file_stem().expect("a name").to_string_lossy();
        let expected = records(&std::fs::read_to_string(&file).expect("text"));
        assert!(!expected.is_empty(), "the fixture of {release} has no records of {table}");
        let mut found = records(&dev.good(&["kv", "scan", "--json", "--table", &table]));
        found.iter_mut().zip(&expected).for_each(|(found, old)| undo_catalog_migration(found, old));
        assert_eq!(found, expected, "table {table} of {release}");
    }
    if let Ok(request) = std::fs::read_to_string(fixture.join("graph/request.json")) {
        let rows = |json: &str| serde_json::from_str::<Value>(json).expect("JSON")["rows"].take();
        let expected = rows(&std::fs::read_to_string(fixture.join("graph/response.json")).expect("text"));
        let (_, response) =
            http(&dev.graph_http, "POST /v1/graphs/graph/cypher", &request).expect("it listens");
        assert_eq!(rows(response.split_once("\r\n\r\n").expect("a body").1), expected, "graph of {release}");
    }
    if let Ok(commands) = std::fs::read_to_string(fixture.join("redis/commands.txt")) {
        let reply = |line: &str| {
            undb(&["resp", "--proxy", &dev.resp, "--"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
                .text()
        };
        let expected = std::fs::read_to_string(fixture.join("redis/replies.txt")).expect("text");
        assert_eq!(commands.lines().map(reply).collect::<String>(), expected, "collections of {release}");
    }
}

#[test]
fn the_data_directory_of_each_release_opens_with_every_record() {
    for (release, archive) in fixtures() {
        let fixture = unpack(&archive);
        let data = fixture.path().join("data");
        let dev = Dev::start(&data);
        until("a healthy cluster", || dev.run(&["status"]).code == 0);
        assert_same_records(&dev, &release, fixture.path(), None);
        level_4::assert_keys_and_locks(&dev, &release, fixture.path());
        if let Ok(tenants) = std::fs::read_to_string(fixture.path().join("tenants.txt")) {
            let shown = dev.good(&["get", "tenants"]);
            let is_in_both = |used| tenants.contains(used) && shown.contains(used);
            assert!(["tables=1/1", "bytes=1Gi/3Gi"].into_iter().all(is_in_both), "{release}: {shown}");
        }
        for table in ["default", "ranged", "hashed", "sled"] {
            assert_eq!(dev.good(&["kv", "incr", "counter", "--table", table]).trim(), "3", "{release}");
        }
        dev.stop();
        let checked = undb(&["inspect", "--check", &data.to_string_lossy()]);
        assert_eq!(checked.code, 0, "{release}: {}{}", checked.text(), checked.stderr);
        assert_eq!(checked.text().matches("live bytes: good").count(), 3, "{}", checked.text());
    }
}

#[test]
fn the_backup_of_each_release_restores_every_record() {
    // The first release had no backups.
    for (release, archive) in fixtures().into_iter().filter(|(release, _)| release != "45de420") {
        let fixture = unpack(&archive);
        let dev = Dev::start(&fixture.path().join("empty"));
        dev.good(&["apply", "-f", &fixture.path().join("store-clusters.yaml").to_string_lossy()]);
        dev.good(&["restore", &fixture.path().join("backup").to_string_lossy(), "latest"]);
        // Restored records get new versions.
        assert_same_records(&dev, &release, fixture.path(), Some("version"));
        level_4::assert_keys_and_locks(&dev, &release, fixture.path());
        if has_level_3(&release) {
            let followed = fixture.path().join("followed");
            let read = |name| std::fs::read_to_string(followed.join(name)).expect("text");
            let location = followed.join("backup");
            dev.good(&[
                "restore",
                &location.to_string_lossy(),
                "--at",
                read("time.txt").trim(),
                "--table",
                "followed",
            ]);
            let found = dev.good(&["kv", "scan", "--json", "--table", "followed"]);
            assert_eq!(
                records(&found, Some("version")),
                records(&read("records.jsonl"), Some("version")),
                "{release}"
            );
        }
    }
}

#[test]
fn the_links_and_cursors_of_each_release_resume() {
    // The links store the two ports below. This one keeps another run of the test from using them at the same time.
    let mut lock = None;
    until("port 7487", || {
        lock = TcpListener::bind("127.0.0.1:7487").ok();
        lock.is_some()
    });
    for (release, archive) in fixtures().into_iter().filter(|(release, _)| has_level_3(release)) {
        let fixture = unpack(&archive);
        let sites = fixture.path().join("sites");
        let clock = clock_of(&sites);
        let [east, west] = [("east", "127.0.0.1:7485"), ("west", "127.0.0.1:7486")].map(|(name, link)| {
            let mut program = crate::harness::command();
            program.envs(clock.clone());
            Dev::start_from(
                program,
                &sites.join(name),
                ["127.0.0.1:0"; 3],
                &["--stores", "1", "--link", link],
            )
        });
        let scan = |site: &Dev, table| {
            records(&site.run(&["kv", "scan", "--json", "--stale-ms", "any", "--table", table]).text(), None)
        };
        for table in ["standby", "active"] {
            let expected =
                records(&std::fs::read_to_string(sites.join(format!("{table}.jsonl"))).expect("text"), None);
            until(&format!("the pending writes of table {table} of {release}"), || {
                [&east, &west].map(|site| scan(site, table)).iter().all(|found| {
                    found.len() == expected.len() && expected.iter().all(|record| found.contains(record))
                })
            });
        }
        assert_cursors_resume(&east, &sites);

        until("healthy sites", || [&east, &west].iter().all(|site| site.run(&["status"]).code == 0));
        east.good(&["link", "switch", "standby", "--to", "west"]);
        for table in ["standby", "active"] {
            west.good(&["kv", "del", "pending", "--table", table]);
            until("the deletion at the other site", || scan(&east, table) == scan(&west, table));
            east.good(&["link", "verify", table]);
        }
    }
}

/// Returns the environment that sets a server's clock, on Linux, to a minute after the sites of a fixture were stopped. With the
/// real clock, their links would rightly need a repair once the retention of one year has passed.
fn clock_of(sites: &Path) -> [(&'static str, PathBuf); 2] {
    let (library, offset) = (sites.join("clock.so"), sites.join("clock-offset"));
    if cfg!(target_os = "linux") {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../test-support/src/clock.c");
        let built =
            Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library).status();
        assert!(built.expect("the C compiler runs").success());
    }
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs() as i64;
    let stopped = sites.join("active.jsonl").metadata().and_then(|file| file.modified()).expect("a time");
    let ahead = seconds(stopped) + 60 - seconds(SystemTime::now());
    std::fs::write(&offset, ahead.to_ne_bytes()).expect("written");
    [("LD_PRELOAD", library), ("CLOCK_OFFSET_FILE", offset)]
}

/// Each cursor of the fixture gives the writes that came after it, and no earlier one.
fn assert_cursors_resume(site: &Dev, dir: &Path) {
    let changed = |cursor: &str, prefix: &str| {
        let cursor = dir.join(cursor).to_string_lossy().into_owned();
        let ran = site.run(&[
            "kv",
            "watch",
            "--table",
            "standby",
            "--no-follow",
            "--cursor",
            &cursor,
            "--prefix",
            prefix,
        ]);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        let mut keys: Vec<String> =
            ran.text().lines().filter_map(|line| Some(line.split('\t').nth(1)?.into())).collect();
        keys.sort();
        (keys, ran.stderr.contains("keys with a hash tag may be missing"))
    };
    let all = ["hash", "hash", "pending", "pending-list", "pending:{tag}"];
    assert_eq!(changed("table.cursor", "").0, all);
    let (keys, has_warned) = changed("prefix.cursor", "pending");
    assert_eq!(keys, if has_warned { &all[2..4] } else { &all[2..] });
}
