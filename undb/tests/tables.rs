//! Changing, deleting and undeleting tables with the CLI.

use crate::harness::{Ran, eventually, http, must, shared, until};
use serde_json::{Value, json};

fn manifest(kind: &str, name: &str, spec: &str) -> String {
    format!("---\n{{apiVersion: undb.io/v1alpha1, kind: {kind}, metadata: {{name: {name}}}, spec: {spec}}}\n")
}

fn apply(text: &str, flags: &[&str]) -> Ran {
    shared::dev().run_fed(&[&["apply", "-f", "-"], flags].concat(), text.as_bytes())
}

fn get(kind: &str, name: &str) -> Value {
    must(serde_json::from_str(&shared::dev().good(&["get", kind, name, "-o", "json"])))
}

#[test]
fn apply_prints_its_changes_and_resets_nothing_that_a_manifest_omits() {
    let (dev, table) = (shared::dev(), |spec: &str| manifest("Table", "omitted", spec));
    assert_eq!(apply(&table("{ttlSeconds: 3600, quota: {bytes: 1Gi}}"), &[]).code, 0);
    let before = get("table", "omitted")["spec"].clone();
    let partial = table("{changes: {}}");
    let with_another = manifest("Table", "omitted-first", "{}") + &partial;
    for refused in [apply(&partial, &["--dry-run"]), apply(&partial, &[]), apply(&with_another, &[])] {
        let advice = "`undb set table omitted ttlSeconds=0 quota.bytes=null`";
        assert!(refused.code == 6 && refused.says("spec.quota.bytes: 1Gi -> unset"), "{}", refused.stderr);
        assert!(refused.says(advice), "{}", refused.stderr);
    }
    assert_eq!(dev.run(&["get", "table", "omitted-first"]).code, 5);

    let stated = table("{ttlSeconds: 60, quota: null}");
    let changes = "  spec.ttlSeconds: 3600 -> 60\n  spec.quota.bytes: 1Gi -> unset\n";
    assert_eq!(
        apply(&stated, &["--dry-run"]).text(),
        format!("table/omitted configured (dry run)\n{changes}")
    );
    assert_eq!(get("table", "omitted")["spec"], before);
    assert_eq!(apply(&stated, &[]).text(), format!("table/omitted configured\n{changes}"));
    assert_eq!(dev.good(&["set", "table", "omitted", "ttlSeconds=60"]), "table/omitted unchanged\n");
    assert_eq!(dev.run(&["set", "table", "omitted-first", "ttlSeconds=60"]).code, 5);

    let encrypted = apply(&manifest("StoreCluster", "omitted", "{encryption: {secretName: keys}}"), &[]);
    assert!(encrypted.code == 6 && encrypted.says("encryption_key_file"), "{}", encrypted.stderr);
}

#[tokio::test]
async fn concurrent_sets_keep_each_others_changes() {
    shared::table_with("set-at-once", json!({})).await;
    let mut stale = get("table", "set-at-once");
    stale.as_object_mut().map(|fields| fields.remove("status"));
    std::thread::scope(|scope| {
        for field in ["bytes=2Gi", "softBytes=1Gi", "requestsPerSecond=900", "bytesPerSecond=1Mi"] {
            scope.spawn(move || {
                shared::dev().good(&["set", "table", "set-at-once", &format!("quota.{field}")])
            });
        }
    });
    let admin = shared::client().await.admin();
    let overwrite = admin.compare_and_apply(stale.to_string(), stale.to_string(), false).await;
    assert_eq!(overwrite.expect_err("it has changed").code(), undb_sdk::ErrorCode::Conflict);
    let quota =
        json!({"bytes": "2Gi", "softBytes": "1Gi", "requestsPerSecond": 900, "bytesPerSecond": "1Mi"});
    assert_eq!(get("table", "set-at-once")["spec"]["quota"], quota);
}

#[test]
fn deleted_tables_are_listed_until_they_are_purged() {
    const NAME: &str = "listed-deleted";
    let dev = shared::dev();
    dev.good(&["create", "table", NAME, "--replicas", "1"]);
    dev.good(&["kv", "put", "--table", NAME, "key", &"v".repeat(4096)]);
    dev.good(&["delete", "table", NAME]);
    let erased = dev.run(&["delete", "table", NAME, "--now"]);
    assert!(erased.code == 5 && erased.says("is still retained"), "{}", erased.stderr);
    dev.good(&["create", "table", NAME, "--replicas", "1"]);
    assert!(dev.run(&["undelete", "table", NAME]).says(&format!("`undb delete table {NAME} --now`")));
    until("the size", || get("deletedtables", NAME)["status"]["liveBytes"].as_u64() >= Some(4096));
    let purge_ms = get("deletedtables", NAME)["status"]["purgeAfterMs"].as_u64().expect("a time");
    for args in [&["get", "tables"][..], &["describe", "table", NAME]] {
        assert!(dev.run(args).says(&undb_backup::time_text(purge_ms)), "{args:?}");
    }
    assert!(dev.run(&["status"]).says("undb get deletedtables"));

    let purge = ["delete", "table", NAME, "--now", "--kept"];
    let said = dev.good(&purge);
    assert!(said.starts_with("purging 1 deleted table (") && said.contains("is unchanged"), "{said}");
    until("the purge", || dev.run(&["get", "deletedtables", NAME]).code == 5);
    assert!(dev.run(&purge).says("no deleted table"));
    assert_eq!(get("table", NAME)["status"]["state"], "Ready");
}

/// These are the steps of docs/operate/runbooks/deleted-data.md for a manifest that was applied too early.
#[tokio::test]
async fn running_clients_find_an_older_table_after_its_undelete() {
    const NAME: &str = "undeleted-older";
    let (dev, client) = (shared::dev(), shared::client().await);
    let everybody_reads = async |value: &str| {
        let read = async || {
            let proxied = http(&dev.http, &format!("GET /v1/tables/{NAME}/kv/k"), "").await.ok();
            let table = client.table(NAME).await.map_err(|error| error.to_string())?;
            let direct = table.get("k").await.map_err(|error| error.to_string())?.map(|record| record.value);
            let is_right = proxied.as_deref() == Some(value) && direct.as_deref() == Some(value.as_bytes());
            is_right.then_some(()).ok_or_else(|| format!("{proxied:?} and {direct:?}"))
        };
        eventually(value, read).await;
    };
    for (value, flags) in [("yesterday", &[][..]), ("today", &["--now"])] {
        dev.good(&["create", "table", NAME, "--replicas", "1", "--shards", "2"]);
        until("the new table", || dev.run(&["kv", "get", "--table", NAME, "k"]).code == 1);
        dev.good(&["kv", "put", "--table", NAME, "k", value]);
        everybody_reads(value).await;
        dev.good(&[&["delete", "table", NAME], flags].concat());
    }
    until("the purge of the newer table", || dev.run(&["undelete", "table", NAME]).code == 0);
    everybody_reads("yesterday").await;
}
