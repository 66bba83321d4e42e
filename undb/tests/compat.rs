//! The data of every release opens whole (compat/README.md).

mod files;
mod hashes;
mod key_names;
mod level_4;
mod processes;

use crate::harness::{Dev, Ran, http, undb, until};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// Guards the ports 7485 and 7486, which the links of the fixtures have stored.
const LINK_LOCK_PORT: u16 = 7487;

/// The addresses of a cluster that has opened or restored a fixture.
struct Endpoints {
    api: String,
    resp: String,
    graph_http: String,
}

impl Endpoints {
    fn of(dev: &Dev) -> Self {
        Self { api: dev.api.clone(), resp: dev.resp.clone(), graph_http: dev.graph_http.clone() }
    }

    fn run(&self, args: &[&str]) -> Ran {
        undb(&[args, &["--endpoint", &self.api]].concat())
    }

    /// Returns the replies to the Redis commands in a file, which has one on each line.
    fn replies(&self, table: &str, commands: &Path) -> String {
        let flags = ["resp", "--proxy", &self.resp, "--table", table, "--"];
        let reply = |line: &str| undb(&flags.into_iter().chain(line.split(' ')).collect::<Vec<_>>()).text();
        read(commands).lines().map(reply).collect()
    }

    /// Checks that a graph answers the fixture's Cypher requests as the release did.
    #[tokio::main]
    async fn assert_same_graph(&self, table: &str, release: &str, fixture: &Path) {
        for name in ["", "lookup-", "indexes-"] {
            let request = fixture.join(format!("graph/{name}request.json"));
            if !request.exists() {
                continue;
            }
            let rows = |json: &str| serde_json::from_str::<Value>(json).expect("JSON")["rows"].take();
            let expected = rows(&read(fixture.join(format!("graph/{name}response.json"))));
            let target = format!("POST /v1/graphs/{table}/cypher");
            let response = http(&self.graph_http, &target, &read(request)).await.expect("answered");
            assert_eq!(rows(&response), expected, "{name}request to the graph of {release}");
        }
    }
}

/// Returns the name and archive of the fixture of each release. With `UNDB_LONG`, it returns all fixtures.
fn fixtures() -> Vec<(String, PathBuf)> {
    let is_long = std::env::var_os("UNDB_LONG").is_some();
    all_fixtures().into_iter().filter(|(name, _)| is_long || !name.starts_with("level-")).collect()
}

/// Also returns the fixtures of builds that were not a release.
fn all_fixtures() -> Vec<(String, PathBuf)> {
    let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../compat")).expect("compat/");
    let fixture = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.to_owned();
        match name.strip_suffix(".tar.gz") {
            Some(level) => Some((level.to_owned(), path)),
            None => path.is_dir().then(|| (name, path.join("fixture.tar.gz"))),
        }
    };
    let mut fixtures: Vec<_> = entries.filter_map(|entry| fixture(entry.expect("an entry").path())).collect();
    fixtures.sort();
    assert!(fixtures.len() >= 5, "releases are missing from compat/: {fixtures:?}");
    fixtures
}

/// Unpacks each fixture that has the directory `part`. At least one must have it.
fn fixtures_with(part: &str) -> Vec<(String, tempfile::TempDir)> {
    let has_part = |(_, archive): &(String, PathBuf)| {
        Command::new("tar").arg("-tzf").arg(archive).arg(part).output().expect("tar runs").status.success()
    };
    let found: Vec<_> = fixtures()
        .into_iter()
        .filter(has_part)
        .map(|(release, archive)| (release, unpack(&archive)))
        .collect();
    assert!(!found.is_empty(), "no fixture has {part}");
    found
}

fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

/// Waits until no other test uses the fixed addresses that a fixture has stored, and keeps them until the result is dropped.
fn reserve_addresses(lock_port: u16) -> TcpListener {
    let mut lock = None;
    until(&format!("port {lock_port}"), || {
        lock = TcpListener::bind(("127.0.0.1", lock_port)).ok();
        lock.is_some()
    });
    lock.expect("it was bound")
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
fn assert_same_records(cluster: &Endpoints, release: &str, fixture: &Path, ignored: Option<&str>) {
    let records = |lines: &str| records(lines, ignored);
    let files: Vec<_> = std::fs::read_dir(fixture.join("records")).expect("records").collect();
    assert!(files.len() >= 4, "the fixture of {release} lacks tables");
    for file in files.into_iter().map(|entry| entry.expect("a file").path()) {
        let table = file.file_stem().expect("a name").to_string_lossy();
        let by_name = |lines: &str| key_names::by_name(records(lines));
        let expected = by_name(&std::fs::read_to_string(&file).expect("text"));
        until("the names of the keys", || {
            cluster.run(&["describe", "table", &table]).text().contains("literalKeys: true")
        });
        assert!(!expected.is_empty(), "the fixture of {release} has no records of {table}");
        // The engine sled keeps no snapshots, and nothing writes meanwhile.
        let scan = cluster.run(&["kv", "scan", "--json", "--allow-inconsistent", "--table", &table]);
        assert_eq!(scan.code, 0, "table {table} of {release}: {}", scan.stderr);
        hashes::assert_same_hashes(cluster, &table, &expected);
        let mut found = hashes::without_old_hashes(&expected, by_name(&scan.text()));
        let expected = hashes::without_old_hashes(&expected, expected.clone());
        found.iter_mut().zip(&expected).for_each(|(found, old)| undo_catalog_migration(found, old));
        assert_eq!(found, expected, "table {table} of {release}");
    }
    cluster.assert_same_graph("graph", release, fixture);
    for (table, name) in [("default", ""), ("tagged", "tagged-")] {
        let commands = fixture.join(format!("redis/{name}commands.txt"));
        if commands.exists() {
            let expected = read(fixture.join(format!("redis/{name}replies.txt")));
            assert_eq!(cluster.replies(table, &commands), expected, "Redis values in {table} of {release}");
        }
    }
}

#[test]
fn the_data_directory_of_each_release_opens_with_every_record() {
    for (release, archive) in all_fixtures() {
        let fixture = unpack(&archive);
        let data = fixture.path().join("data");
        let dev = Dev::start(&data);
        until("a healthy cluster", || dev.run(&["status"]).code == 0);
        assert_same_records(&Endpoints::of(&dev), &release, fixture.path(), None);
        files::assert_scans_resume(&dev, &release, fixture.path());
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
        let checked = undb(&["inspect", "verify", &data.to_string_lossy()]);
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
        // These releases read each shard at another time.
        let is_cut = !["4008654c", "b40cdce1"].contains(&release.as_str());
        let flags: &[&str] = if is_cut { &[] } else { &["--allow-inconsistent"] };
        let restore = |args: &[&str]| dev.good(&[&["restore"], args, flags].concat());
        restore(&[&fixture.path().join("backup").to_string_lossy(), "latest"]);
        // Restored records get new versions.
        assert_same_records(&Endpoints::of(&dev), &release, fixture.path(), Some("version"));
        level_4::assert_keys_and_locks(&dev, &release, fixture.path());
        if has_level_3(&release) {
            let followed = fixture.path().join("followed");
            let read = |name| std::fs::read_to_string(followed.join(name)).expect("text");
            let location = followed.join("backup");
            restore(&[&location.to_string_lossy(), "--at", read("time.txt").trim(), "--table", "followed"]);
            let found = dev.good(&["kv", "scan", "--json", "--table", "followed"]);
            let expected = key_names::by_name(records(&read("records.jsonl"), Some("version")));
            hashes::assert_same_hashes(&Endpoints::of(&dev), "followed", &expected);
            assert_eq!(
                hashes::without_old_hashes(&expected, key_names::by_name(records(&found, Some("version")))),
                hashes::without_old_hashes(&expected, expected.clone()),
                "{release}"
            );
        }
    }
}

#[test]
fn the_links_and_cursors_of_each_release_resume() {
    let _ports = reserve_addresses(LINK_LOCK_PORT);
    for (release, archive) in fixtures().into_iter().filter(|(release, _)| has_level_3(release)) {
        let fixture = unpack(&archive);
        let sites = fixture.path().join("sites");
        let clock = clock_at(&sites.join("active.jsonl"));
        let [east, west] = [("east", "127.0.0.1:7485"), ("west", "127.0.0.1:7486")].map(|(name, link)| {
            let mut program = crate::harness::command();
            // The records are compared as they are stored.
            program.envs(clock.clone()).env("UNDB_HOLD_LEVEL", "1");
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
        drop((east, west));
        files::assert_repair_replays(&release, fixture.path());
    }
}

/// Returns the environment that sets a server's clock, on Linux, to a minute after a file of a fixture was written. With the
/// real clock, the fixture's links would rightly need a repair once the retention of one year has passed.
fn clock_at(file: &Path) -> [(&'static str, PathBuf); 2] {
    let (library, offset) = (file.with_file_name("clock.so"), file.with_file_name("clock-offset"));
    if cfg!(target_os = "linux") {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../test-support/src/machine.c");
        let built =
            Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library).status();
        assert!(built.expect("the C compiler runs").success());
    }
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).expect("after 1970").as_secs() as i64;
    let stopped = file.metadata().and_then(|file| file.modified()).expect("a time");
    let ahead = seconds(stopped) + 60 - seconds(SystemTime::now());
    std::fs::write(&offset, ahead.to_ne_bytes()).expect("written");
    [("LD_PRELOAD", library), ("MACHINE_FILE", offset)]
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
