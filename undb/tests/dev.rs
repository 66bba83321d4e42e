//! A whole cluster through the command line: what is written is read, listed, imported, kept over a
//! restart, and found good on disk.

#[path = "dev/access.rs"]
mod access;
#[path = "dev/mishaps.rs"]
mod mishaps;

use crate::harness;
use crate::harness::{Dev, undb};
use std::io::{Read, Write};
use std::path::Path;
use undb_proto::v1;

#[test]
fn a_cluster_is_used_restarted_and_inspected() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = dir.path().join("data");
    let dev = Dev::start(&data);
    assert!(dev.ready.contains("kv put") && dev.ready.contains("redis-cli"), "{}", dev.ready);

    records(&dev);
    one_redis_command(&dev);
    a_hash_is_named_and_its_header_is_not_shown(&dev);
    objects(&dev);
    a_table_without_a_place(&dev);
    import(&dev, dir.path());
    scanned_and_imported(&dev, dir.path());
    in_use(&data);

    let dev = dev.restart(&data);
    assert_eq!(dev.good(&["kv", "get", "greeting"]), "hi");
    assert_eq!(dev.good(&["kv", "scan", "--table", "letters", "--count"]), "26\n");
    assert_eq!(dev.good(&["kv", "incr", "visits"]), "8\n");
    dev.stop();

    let ran = undb(&["inspect", &data.to_string_lossy()]);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(ran.text().contains("metadata member") && ran.text().contains("store-3"), "{}", ran.text());
    let ran = undb(&["inspect", "verify", &data.to_string_lossy()]);
    assert_eq!(ran.code, 0, "{}\n{}", ran.text(), ran.stderr);
    assert_eq!(ran.text().matches(": good").count(), 3, "{}", ran.text());
}

#[test]
fn two_tokens_open_two_things_are_replaced_without_a_restart_and_files_are_private() {
    let dir = tempfile::tempdir().expect("temp dir");
    let data = dir.path().join("data");
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let put = |name: &str, text: &str| std::fs::write(path(name), text).expect("write");
    put("clients", "token-of-clients");
    put("admins", "token-of-admins");
    let files = ["--token-file", &path("clients"), "--admin-token-file", &path("admins")];
    let dev = Dev::start_at(&data, ["127.0.0.1:0"; 3], &files);

    let ask = |token: &str, args: &[&str]| {
        put("shown", token);
        dev.run(&[args, &["--token-file", &path("shown")]].concat())
    };
    let served = |ran: harness::Ran| assert_eq!(ran.code, 0, "{}", ran.stderr);
    served(ask("token-of-clients", &["kv", "put", "greeting", "hello"]));
    served(ask("token-of-admins", &["kv", "get", "greeting"]));
    served(ask("token-of-admins", &["status"]));
    let refused = ask("token-of-clients", &["delete", "table", "default"]);
    assert!(refused.code != 0 && refused.stderr.contains("administrators"), "{}", refused.stderr);
    assert_eq!(ask_meta(&dev, "token-of-clients"), Err("PermissionDenied".into()));
    assert_eq!(ask_meta(&dev, "token-of-admins"), Ok(()));

    put("clients", "token-of-clients\nthe-next-token");
    let until = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while ask("the-next-token", &["kv", "get", "greeting"]).code != 0 {
        assert!(std::time::Instant::now() < until, "the new token is not taken up");
    }
    served(ask("token-of-clients", &["kv", "get", "greeting"]));
    dev.stop();
    others_read_nothing(&data);
}

/// Calls metadata itself, past cluster control; the code of a refusal.
#[tokio::main(flavor = "current_thread")]
async fn ask_meta(dev: &Dev, token: &str) -> Result<(), String> {
    let bearer = undb_runtime::Bearer::new(Some(token)).expect("a token");
    let channel = undb_runtime::rpc::auth_channel(&dev.api, bearer).expect("an address");
    let answer = v1::meta_client::MetaClient::new(channel).meta_status(v1::Empty {}).await;
    answer.map(drop).map_err(|refused| format!("{:?}", refused.code()))
}

fn others_read_nothing(path: &Path) {
    use std::os::unix::fs::PermissionsExt;
    let found = std::fs::symlink_metadata(path).expect("there");
    assert_eq!(found.permissions().mode() & 0o077, 0, "{}", path.display());
    if found.is_dir() {
        std::fs::read_dir(path)
            .expect("ours")
            .for_each(|entry| others_read_nothing(&entry.expect("ours").path()));
    }
}

fn records(dev: &Dev) {
    assert_eq!(dev.good(&["kv", "put", "greeting", "hello"]), "");
    assert_eq!(dev.good(&["kv", "get", "greeting"]), "hello");

    let absent = dev.run(&["kv", "get", "nothing"]);
    assert_eq!((absent.code, absent.stdout.len()), (1, 0));
    assert_eq!(absent.stderr.lines().count(), 1, "{}", absent.stderr);

    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    assert_eq!(dev.run_fed(&["kv", "put", "binary"], &bytes).code, 0);
    assert_eq!(dev.run(&["kv", "get", "binary"]).stdout, bytes);

    let json: serde_json::Value =
        serde_json::from_str(&dev.good(&["kv", "get", "greeting", "--json"])).expect("json");
    assert_eq!(json["value"], "hello");
    assert_eq!(dev.run(&["kv", "cas", "greeting", "hi", "--expect", "nope"]).code, 7);
    let version = json["version"].to_string();
    assert_eq!(dev.good(&["kv", "cas", "greeting", "hi", "--version", &version]), "");
    assert_eq!(dev.run(&["kv", "cas", "greeting", "ho", "--version", &version]).code, 7);
    assert_eq!(dev.run(&["kv", "put", "greeting", "x", "--if-absent"]).code, 7);

    assert_eq!(dev.good(&["kv", "incr", "visits", "10"]), "10\n");
    assert_eq!(dev.good(&["kv", "incr", "visits", "-3"]), "7\n");
    assert_eq!(dev.run(&["kv", "incr", "greeting"]).code, 6);

    assert_eq!(dev.good(&["kv", "ttl", "greeting"]), "never\n");
    dev.good(&["kv", "ttl", "greeting", "--set", "1h"]);
    let left: u64 = dev.good(&["kv", "ttl", "greeting"]).trim().parse().expect("seconds");
    assert!((3000..=3600).contains(&left), "{left}");
    dev.good(&["kv", "ttl", "greeting", "--persist"]);

    for (key, sort) in [("user:1", "name"), ("user:1", "age"), ("user:2", "name")] {
        dev.good(&["kv", "put", key, "v", "--sort-key", sort]);
    }
    assert_eq!(
        dev.good(&["kv", "scan", "--prefix", "user:"]),
        "user:1\tage\tv\nuser:1\tname\tv\nuser:2\tname\tv\n"
    );
    assert_eq!(
        dev.good(&["kv", "scan", "--key", "user:1", "--reverse", "--limit", "1"]),
        "user:1\tname\tv\n"
    );
    assert_eq!(dev.good(&["kv", "del", "--prefix", "user:"]), "3 deleted\n");
    assert_eq!(dev.run(&["kv", "del", "binary"]).code, 0);
    assert_eq!(dev.run(&["kv", "del", "binary"]).code, 1);
    assert_eq!(dev.run(&["kv", "get", "x", "--table", "nothing"]).code, 5);
}

fn one_redis_command(dev: &Dev) {
    let resp = |args: &[&str]| undb(&[&["resp", "--proxy", &dev.resp][..], args].concat());
    assert_eq!(resp(&["SET", "over-resp", "-1"]).text(), "OK\n");
    assert_eq!(resp(&["--table", "default", "GET", "over-resp"]).text(), "-1\n");
    assert_eq!(dev.good(&["kv", "get", "over-resp"]), "-1");
    let absent = resp(&["GET", "nothing"]);
    assert_eq!((absent.code, absent.stdout.len()), (1, 0), "{}", absent.stderr);
    let refused = resp(&["NOSUCH"]);
    assert!(refused.code == 6 && refused.stderr.contains("unknown command"), "{}", refused.stderr);
    let elsewhere = undb(&["resp", "--proxy", "127.0.0.1:1", "--timeout", "0.5", "PING"]);
    assert!(elsewhere.code == 3 && elsewhere.stderr.contains("--proxy"), "{}", elsewhere.stderr);
}

fn a_hash_is_named_and_its_header_is_not_shown(dev: &Dev) {
    assert_eq!(undb(&["resp", "--proxy", &dev.resp, "HSET", "ada", "born", "1815"]).code, 0);
    let scan = ["kv", "scan", "--key", "ada", "--limit", "1"];
    assert_eq!(dev.good(&scan), "ada\t(hash)\n");
    assert_eq!(dev.good(&["kv", "scan", "--key", "ada"]), "ada\t(hash)\nada\tborn\t1815\n");
    assert!(dev.run(&[&scan[..], &["--raw"]].concat()).stdout.starts_with(b"ada\t\x03"));
    let got = dev.run(&["kv", "get", "ada"]);
    assert!(got.code != 0 && got.stdout.is_empty() && got.stderr.contains("is a hash"), "{}", got.stderr);

    let http = |path: &str| {
        let mut stream = std::net::TcpStream::connect(&dev.http).expect("it listens");
        let request = format!("GET /v1/tables/default/{path} HTTP/1.0\r\nHost: {}\r\n\r\n", dev.http);
        stream.write_all(request.as_bytes()).expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("text");
        answer
    };
    let got = http("kv/ada");
    assert!(got.contains(" 409 Conflict"), "{got}");
    let scanned = http("scan?prefix=ada&encoding=text");
    assert!(scanned.contains(r#""type":"hash""#), "{scanned}");
    assert!(
        !["\"value\"", "value_base64", "sort_key"].iter().any(|name| scanned.contains(name)),
        "{scanned}"
    );
}

fn objects(dev: &Dev) {
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
    let applied = dev.run(&["apply", "-f", examples]);
    assert_eq!(applied.code, 0, "{}", applied.stderr);
    assert!(applied.text().contains("storecluster/small-values created"), "{}", applied.text());
    assert!(applied.text().contains("table/packages created"), "{}", applied.text());
    assert!(!applied.stderr.contains("small-values.yaml"), "{}", applied.stderr);
    let sized = "apiVersion: undb.io/v1alpha1\nkind: StoreCluster\nmetadata: {name: sized}\n\
                 spec: {replicas: 3, storage: {size: 20Gi}}\n";
    let warned = dev.run_fed(&["apply", "-f", "-", "--dry-run"], sized.as_bytes());
    assert!(warned.stderr.contains("warning:"), "{}", warned.stderr);
    let with_table = format!(
        "{sized}---\napiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {{name: on-sized}}\nspec: {{storeCluster: sized}}\n"
    );
    let dry = dev.run_fed(&["apply", "-f", "-", "--dry-run"], with_table.as_bytes());
    assert!(dry.code == 0 && dry.text().contains("until storecluster/sized exists"), "{}", dry.stderr);
    assert!(!dev.good(&["get", "tables"]).contains("on-sized"));
    assert!(dev.good(&["apply", "-f", examples]).contains("table/packages unchanged"));

    assert!(dev.good(&["get", "tables"]).contains("packages"));
    assert_eq!(dev.good(&["get", "stores"]).lines().count(), 4);
    assert_eq!(dev.good(&["get", "shards", "--table", "packages"]).lines().count(), 4);
    let shards = dev.good(&["get", "shards"]);
    for range in ["(min)..g ", "g..n ", "n..(max) ", "hash:0%..25% ", "hash:25%..50% ", "hash:75%..100% "] {
        assert!(shards.contains(range), "{range}: {shards}");
    }
    let status = dev.run(&["status"]).text();
    assert!(status.contains("(cluster version") && status.contains("lively (normal operation)"), "{status}");
    let build = format!("{} (commit {})", env!("CARGO_PKG_VERSION"), env!("BUILD_COMMIT"));
    assert_eq!(undb(&["--version"]).text(), format!("undb {build}\n"));
    // Reports arrive every few seconds.
    harness::until("the stores' build", || {
        dev.run(&["status"]).text().contains(&format!("version   {build}: "))
    });
    harness::until("the stores' commit", || {
        let listed = dev.run(&["status", "processes"]).text();
        listed.lines().filter(|line| line.starts_with("store") && line.contains(env!("BUILD_COMMIT"))).count()
            == 3
    });
    let yaml = dev.good(&["get", "table", "sessions", "-o", "yaml"]);
    assert!(undb_spec::parse_yaml(&yaml, "get").is_ok(), "{yaml}");
    assert_eq!(dev.run(&["get", "table", "nothing"]).code, 5);
    assert!(dev.good(&["describe", "table", "packages"]).contains("shards (3)"));
    dev.good(&["delete", "table", "sessions"]);
    assert!(dev.good(&["undelete", "table", "sessions"]).contains("is back"));
    assert!(dev.good(&["undelete", "table", "sessions"]).contains("nothing to do"));
}

/// Three stores are no place for five copies: one hears so while one waits, not only at the end.
fn a_table_without_a_place(dev: &Dev) {
    let table = "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {name: wide}\nspec: {replication: {factor: 5}}\n";
    let ran = dev.run_fed(&["apply", "-f", "-", "--wait", "4"], table.as_bytes());
    assert_eq!(ran.code, 13, "{}", ran.stderr);
    assert!(ran.stderr.contains("waiting: InsufficientStores: 5 stores"), "{}", ran.stderr);
    dev.good(&["delete", "table", "wide", "--now"]);
}

fn import(dev: &Dev, dir: &Path) {
    let table = dir.join("letters.yaml");
    std::fs::write(
        &table,
        "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {name: letters}\nspec: {partitioning: {type: hash, shards: 2}}\n",
    )
    .expect("write");
    dev.good(&["apply", "-f", &table.to_string_lossy()]);
    let file = dir.join("letters.csv");
    let mut text = String::from("letter,number\n");
    ('a'..='z').enumerate().for_each(|(i, letter)| text.push_str(&format!("{letter},{i}\n")));
    text.push_str("short\n");
    std::fs::write(&file, text).expect("write");
    let file = file.to_string_lossy().into_owned();
    let ran = dev.run(&["import", "--table", "letters", "--key", "letter", "--value", "number", &file]);
    assert_eq!(ran.code, 10, "{}", ran.stderr);
    let rejected = std::fs::read_to_string(format!("{file}.rejected.jsonl")).expect("rejected rows");
    assert!(rejected.contains("\"line\":28") && rejected.contains("1 column, "), "{rejected}");
    assert_eq!(dev.good(&["kv", "get", "--table", "letters", "c"]), "2");
}

/// Sort keys, bytes that are no text, expiry, and the kinds of records that make a Redis hash.
fn scanned_and_imported(dev: &Dev, dir: &Path) {
    let resp = |table: &str, command: &[&str]| {
        undb(&[&["resp", "--proxy", &dev.resp, "--table", table][..], command].concat())
    };
    assert_eq!(resp("default", &["HSET", "curl", "version", "8"]).code, 0);
    dev.good(&["kv", "put", "session", "x", "--ttl", "1h"]);
    dev.good(&["kv", "put", "--base64", "/wA=", "AAE=", "--sort-key", "/w=="]);
    let scanned = dev.good(&["kv", "scan", "--json"]);
    let file = dir.join("default.jsonl");
    std::fs::write(&file, &scanned).expect("write");
    let table = dir.join("copy.yaml");
    std::fs::write(&table, "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {name: copy}\nspec: {}\n")
        .expect("write");
    dev.good(&["apply", "-f", &table.to_string_lossy()]);
    dev.good(&["import", "--table", "copy", &file.to_string_lossy()]);

    let records = |text: &str| -> std::collections::BTreeSet<String> {
        let without_version = |line: &str| {
            let mut record: serde_json::Value = serde_json::from_str(line).expect("JSON");
            record.as_object_mut().expect("an object").remove("version");
            record.to_string()
        };
        text.lines().map(without_version).collect()
    };
    assert_eq!(records(&dev.good(&["kv", "scan", "--json", "--table", "copy"])), records(&scanned));
    assert_eq!(resp("copy", &["HGET", "curl", "version"]).text(), "8\n");
}

fn in_use(data: &Path) {
    let ran = undb(&[
        "dev",
        "--dir",
        &data.to_string_lossy(),
        "--api",
        "127.0.0.1:0",
        "--resp",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
    ]);
    assert_eq!(ran.code, 11, "{}", ran.stderr);
    assert!(ran.stderr.contains("in use by process"), "{}", ran.stderr);
    let store = data.join("store-1");
    let ran = undb(&["inspect", "verify", &store.to_string_lossy()]);
    assert_eq!(ran.code, 11, "{}", ran.stderr);
}

#[test]
fn only_the_right_token_gets_in() {
    let dir = tempfile::tempdir().expect("temp dir");
    let token = dir.path().join("token");
    std::fs::write(&token, "correct-horse\n").expect("write");
    let wrong = dir.path().join("wrong");
    std::fs::write(&wrong, "incorrect-horse\n").expect("write");
    let data = dir.path().join("data");
    let (token, wrong) = (token.to_string_lossy().into_owned(), wrong.to_string_lossy().into_owned());
    let dev = Dev::start_at(&data, ["127.0.0.1:0"; 3], &["--stores", "1", "--token-file", &token]);
    let denied = dev.run(&["kv", "put", "a", "b"]);
    assert_eq!(denied.code, 4, "{}", denied.stderr);
    assert!(denied.stderr.contains("--token-file"), "{}", denied.stderr);
    assert_eq!(dev.run(&["status", "--token-file", &wrong]).code, 4);
    assert_eq!(dev.good(&["kv", "put", "a", "b", "--token-file", &token]), "");
    assert_eq!(dev.good(&["kv", "get", "a", "--token-file", &token]), "b");
    let resp = |token: &[&str]| undb(&[&["resp", "--proxy", &dev.resp][..], token, &["GET", "a"]].concat());
    assert_eq!(resp(&["--token-file", &token]).text(), "b\n");
    for denied in [resp(&[]), resp(&["--token-file", &wrong])] {
        assert!(denied.code == 4 && denied.stderr.contains("--token-file"), "{}", denied.stderr);
    }
    dev.stop();
}
