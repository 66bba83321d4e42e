//! `undb import` while its cluster goes away, with `--bulk`, and with files as people save them.

use crate::harness;
use crate::harness::{Dev, command, shared};
use serde_json::json;
use std::io::{Read, Write};
use std::process::Stdio;
use std::time::{Duration, Instant};
use undb_sdk::{BulkRecord, Key};

/// More than one batch, so that the first is written before the input ends.
const ROWS: usize = 1_200;

#[test]
fn an_import_without_its_cluster_says_so_soon_and_gives_up_when_it_was_told_to() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let mut child = command()
        .args(["import", "--key", "id", "--format", "jsonl", "--retry-for", "5", "--endpoint", &dev.api])
        .arg("--rejected")
        .arg(dir.path().join("rejected.jsonl"))
        .arg("-")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    let mut stdin = child.stdin.take().expect("piped");
    let mut feed = |from: usize| {
        let rows: String = (from..from + ROWS).map(|n| format!("{{\"id\":\"k{n}\"}}\n")).collect();
        stdin.write_all(rows.as_bytes()).expect("the binary reads");
    };
    feed(0);
    let deadline = Instant::now() + Duration::from_secs(60);
    while dev.run(&["kv", "get", "k0"]).code != 0 {
        assert!(Instant::now() < deadline, "the first batch is written");
    }
    drop(dev);
    feed(ROWS);
    drop(stdin);
    let mut stderr = String::new();
    child.stderr.take().expect("piped").read_to_string(&mut stderr).expect("text");
    assert_eq!(child.wait().expect("it ends").code(), Some(3), "{stderr}");
    assert!(stderr.contains("no write went through for ") && stderr.contains("(--retry-for)"), "{stderr}");
    assert!(stderr.contains("undb: no progress for 5s: "), "{stderr}");
}

#[test]
fn a_bulk_import_fills_empty_shards_may_be_repeated_and_leaves_other_records_alone() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = shared::dev();
    let table = "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {name: import-bulk}\nspec: {partitioning: {type: hash, shards: 3}}\n";
    assert_eq!(dev.run_fed(&["apply", "-f", "-"], table.as_bytes()).code, 0);
    let import = |value: &str| {
        // Each key twice, and one row without any.
        let row = |n: usize| format!("{{\"id\":\"k{}\",\"v\":\"{value}{n}\"}}\n", n % ROWS);
        let file = dir.path().join("rows.jsonl");
        std::fs::write(&file, (0..2 * ROWS).map(row).collect::<String>() + "{}\n").expect("written");
        dev.run(&[
            "import",
            "--bulk",
            "--table",
            "import-bulk",
            "--key",
            "id",
            "--value",
            "v",
            file.to_str().expect("text"),
        ])
    };
    let first = import("a");
    assert!(first.code == 10 && first.stderr.contains("1 row rejected"), "{}", first.stderr);
    assert!(first.says("1200 rows replaced an earlier row"), "{first}");
    let again = import("a");
    assert_eq!(again.stderr.matches("is already loaded").count(), 3, "{}", again.stderr);
    let other = import("b");
    assert!(other.code == 6 && other.stderr.contains("has other records"), "{}", other.stderr);
    assert_eq!(dev.good(&["kv", "get", "k7", "--table", "import-bulk"]), format!("a{}", ROWS + 7));
    assert_eq!(dev.good(&["kv", "scan", "--count", "--table", "import-bulk"]).trim(), ROWS.to_string());
}

#[test]
fn a_bulk_import_beyond_the_quota_loads_nothing_and_one_with_another_ttl_is_not_called_done() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = shared::dev();
    let apply = |more: &str| {
        let spec = format!("{{partitioning: {{type: hash, shards: 3}}, {more}}}");
        let table = format!(
            "apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {{name: import-quota}}\nspec: {spec}\n"
        );
        assert_eq!(dev.run_fed(&["apply", "-f", "-"], table.as_bytes()).code, 0);
    };
    let file = dir.path().join("rows.jsonl").display().to_string();
    std::fs::write(&file, (0..ROWS).map(|n| format!("{{\"id\":\"{n:050}\"}}\n")).collect::<String>())
        .expect("written");
    let import = |more: &[&str]| {
        dev.run(&[&["import", "--bulk", "--table", "import-quota", "--key", "id", &file], more].concat())
    };
    // Each shard's rows fit by themselves.
    let tenant = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Tenant", "metadata": {"name": "import-quota"},
        "spec": {"tables": ["import-quota"], "defaultQuota": {"bytes": "100k"}}});
    assert_eq!(dev.run_fed(&["apply", "-f", "-"], tenant.to_string().as_bytes()).code, 0);
    for quota in ["", "quota: {bytes: 110k}"] {
        apply(quota);
        let ran = import(&[]);
        assert!(ran.code == 6 && ran.says("nothing was loaded"), "{quota}: {ran}");
    }
    assert_eq!(dev.good(&["kv", "scan", "--count", "--table", "import-quota"]).trim(), "0");
    apply("quota: {bytes: 100M}");
    harness::until("the higher quota", || import(&["--ttl", "1h"]).code == 0);
    assert_eq!(import(&["--ttl", "1h"]).code, 0);
    for other in [&[][..], &["--ttl", "10h"], &["--ttl", "1m"]] {
        let ran = import(other);
        assert!(ran.code == 6 && ran.stderr.contains("another expiry"), "{other:?}: {}", ran.stderr);
    }
}

/// In the gate, the store's `bulk::a_load_must_fit_the_quota_beside_what_the_other_shards_hold` checks this rule.
#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn loads_of_all_shards_at_once_keep_to_the_quota_of_a_table_that_is_new() {
    let spec =
        json!({"partitioning": {"type": "range", "splitKeys": ["b", "c"]}, "quota": {"bytes": "100k"}});
    let table = shared::table_with("loads", spec).await;
    // Each fits by itself, and no two do.
    let load = async |key: &str| {
        let key = Key::from(key).encode(table.partitioning())?;
        let mut loader = table.loader(&key).await?;
        loader.add(BulkRecord { key, value: vec![0; 70_000].into(), ..Default::default() }).await?;
        loader.commit(None).await
    };
    let at_once = futures::future::join_all(["a", "b", "c"].map(load)).await;
    // They may have been in each other's way.
    let mut loaded = at_once.iter().flatten().count();
    for key in ["a", "b", "c"] {
        loaded += usize::from(load(key).await.is_ok());
    }
    assert_eq!(loaded, 1);
}

#[tokio::test]
async fn a_bulk_import_goes_on_in_a_shard_that_was_merged_of_a_loaded_and_an_empty_one() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = shared::dev();
    shared::table_with("rejoined", json!({"partitioning": {"type": "range", "splitKeys": ["b", "c"]}})).await;
    let import = |shards: &str| {
        let rows = shards.chars().flat_map(|c| (0..ROWS).map(move |n| format!("{{\"id\":\"{c}{n}\"}}\n")));
        let file = dir.path().join("rows.jsonl").display().to_string();
        std::fs::write(&file, rows.collect::<String>()).expect("written");
        dev.run(&["import", "--bulk", "--ttl", "1h", "--table", "rejoined", "--key", "id", &file])
    };
    // As a run leaves it that is interrupted behind its first shard.
    assert_eq!(import("a").code, 0);
    let shards = dev.good(&["get", "shards", "--table", "rejoined"]);
    let second = shards.lines().nth(2).and_then(|line| line.split_whitespace().next()).expect("three shards");
    dev.good(&["merge", "shard", second]);
    let rest = import("abc");
    assert!(rest.code == 0 && rest.stderr.contains("1200 more written"), "{}", rest.stderr);
    assert_eq!(dev.good(&["kv", "scan", "--count", "--table", "rejoined"]).trim(), (3 * ROWS).to_string());
    assert_eq!(import("abc").stderr.matches("is already loaded").count(), 2);
    // A record behind its last row is somebody else's.
    dev.good(&["kv", "put", "cz", "theirs", "--table", "rejoined"]);
    assert_eq!(import("abcd").code, 6);
}

#[test]
fn pipes_reruns_and_hostile_text_through_the_command() {
    let dir = tempfile::tempdir().expect("temp dir");
    let dev = Dev::start(&dir.path().join("data"));
    let piped =
        dev.run_fed(&["import", "--key", "id", "--value", "n", "/dev/stdin"], b"id;n\np;a\np;\xc2\x9b\n");
    assert!(piped.code == 10 && piped.says("/dev/stdin:3 replaced /dev/stdin:2 (`p`)"), "{piped}");
    assert_eq!(dev.good(&["kv", "get", "p"]), "\u{9b}");
    assert!(dev.good(&["kv", "scan", "--json"]).contains(r#""value":"\u009b""#));

    let redis_get = |key: &str| harness::undb(&["resp", "--proxy", &dev.resp, "GET", key]).text();
    let tagged = ["import", "--key", "k", "--value", "v", "-"];
    assert_eq!(dev.run_fed(&tagged, b"k,v\n{user:1}:name,Ada\n").code, 0);
    assert_eq!([redis_get("{user:1}:name"), dev.good(&["kv", "get", "{user:1}:name"])], ["Ada\n", "Ada"]);
    assert_eq!(dev.run_fed(&[&tagged[..], &["--literal-keys"]].concat(), b"k,v\n{id},Bob\n").code, 0);
    assert_eq!([redis_get("{id}"), dev.good(&["kv", "get", "{id}"])], ["Bob\n", "Bob"]);
    for (change, value) in
        [(&["put", "1"][..], "1\n"), (&["incr"], "2\n"), (&["cas", "3", "--expect", "2"], "3\n")]
    {
        dev.good(&[&["kv", change[0], "{user:1}:name"], &change[1..]].concat());
        assert_eq!(redis_get("{user:1}:name"), value, "{change:?}");
    }
    assert_eq!(dev.good(&["kv", "ttl", "{user:1}:name"]), "never\n");
    dev.good(&["kv", "del", "{user:1}:name", "{id}"]);
    assert_eq!([dev.run(&["kv", "get", "{user:1}:name"]).code, dev.run(&["kv", "get", "{id}"]).code], [1, 1]);

    // A correction in the middle of a file does not change its length or its ends.
    let file = dir.path().join("rows.csv").display().to_string();
    let rejected = format!("{file}.rejected.jsonl");
    let rows: String = (0..ROWS).map(|n| format!("key{n},value{n}\n")).collect();
    let import =
        |flags: &[&str]| dev.run(&[&["import", "--key", "id", "--value", "n", &file], flags].concat());
    std::fs::write(&file, format!("id,n\n{}", rows.replace("key600,", "key600;"))).expect("written");
    assert_eq!(import(&[]).code, 10);
    assert!(std::fs::read_to_string(&rejected).expect("kept").contains("\"line\":602"));
    std::fs::write(&file, format!("id,n\n{rows}")).expect("written");
    for flags in [&["--rejected", &file][..], &["--restart", "--checkpoint", &file]] {
        assert_eq!(import(flags).code, 2, "{flags:?}");
    }
    assert_eq!(import(&[]).code, 0);
    assert_eq!(dev.good(&["kv", "get", "key600"]), "value600");
    assert!(!std::path::Path::new(&rejected).exists());

    let metadata = r#"{name: t, annotations: {undb.io/restoring: "\e[31m"}}"#;
    let table = format!("apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {metadata}\nspec: {{}}\n");
    assert_eq!(dev.run_fed(&["apply", "--no-wait", "-f", "-"], table.as_bytes()).code, 0);
    for args in [&["get", "tables"][..], &["describe", "table", "t"], &["status"]] {
        harness::until("the escaped annotation", || dev.run(args).text().contains("\\x1b[31m"));
    }
    let list = dev.good(&["get", "tables", "-o", "json"]);
    let applied = dev.run_fed(&["apply", "--dry-run", "-f", "-"], list.as_bytes());
    assert!(applied.code == 0 && applied.text().lines().count() > 1, "{}", applied.stderr);
}

#[tokio::test]
async fn an_exported_record_that_has_expired_leaves_the_live_key_alone() {
    let (dev, dir) = (shared::dev(), tempfile::tempdir().expect("temp dir"));
    shared::table("import-expired", 1).await;
    let run = |args: &[&str]| dev.run(&[args, &["--table", "import-expired"]].concat());
    let redis = |words: &[&str]| {
        let args = [&["resp", "--proxy", &dev.resp, "--table", "import-expired"], words].concat();
        harness::until("the reply", || harness::undb(&args).code == 0);
    };
    let expiry = "4000000000000";
    redis(&["mset", "string", "old", "kept", "old"]);
    redis(&["hset", "hash", "field", "old"]);
    ["string", "hash"].into_iter().for_each(|key| redis(&["pexpireat", key, expiry]));
    for name in ["out.jsonl", "out.csv"] {
        let file = dir.path().join(name).display().to_string();
        assert_eq!(run(&["export", &file]).code, 0);
        std::fs::write(&file, std::fs::read_to_string(&file).expect("text").replace(expiry, "1000"))
            .expect("written");
    }
    for name in ["out.jsonl", "out.csv"] {
        redis(&["mset", "string", "live", "hash", "live", "kept", "live"]);
        let imported = run(&["import", &dir.path().join(name).display().to_string()]);
        assert!(imported.code == 0 && imported.stderr.starts_with("1 row imported"), "{imported}");
        assert!(imported.stderr.contains("2 expired rows skipped"), "{imported}");
        let values = ["string", "hash", "kept"].map(|key| run(&["kv", "get", key]).text());
        assert_eq!(values, ["live", "live", "old"], "{name}");
    }
}

#[test]
fn a_configuration_error_names_its_cause() {
    let file = tempfile::NamedTempFile::new().expect("temp file");
    for (content, cause) in [
        (&b"\xff\xfea\0"[..], "save it as UTF-8"),
        (b"\xef\xbb\xbfconnections_max = \"1\"", "expected a whole number"),
        (b"group =\xc2\xa0\"a\"", "no-break space"),
    ] {
        std::fs::write(file.path(), content).expect("written");
        let ran = harness::undb(&["run", "proxy", "--config", file.path().to_str().expect("text")]);
        assert!(ran.code == 6 && ran.stderr.contains(cause), "{}", ran.stderr);
    }
}
