//! `undb dev` with a key, as a person uses it: made, rotated, forgotten, and given to the tools.

use crate::harness::{Dev, Ran, command, store, undb, until};
use std::os::unix::fs::PermissionsExt;

/// What it prints.
#[track_caller]
fn good(args: &[&str]) -> String {
    let ran = undb(args);
    assert_eq!(ran.code, 0, "{args:?}: {}", ran.stderr);
    ran.text()
}

#[test]
fn a_key_is_made_rotated_and_asked_for_by_a_start_and_by_the_tools() {
    let dir = tempfile::tempdir().expect("temp dir");
    let [data, keys, store] =
        ["data", "keys", "data/store-1"].map(|name| dir.path().join(name).display().to_string());
    let new_key = || good(&["key", "new", &keys]).split(' ').nth(1).expect("its id").to_owned();
    let mode = || std::fs::metadata(&keys).expect("there").permissions().mode() & 0o777;
    let (old, flags) = (new_key(), ["--encryption-key-file", &keys, "--stores", "1"]);
    assert_eq!(mode(), 0o600);
    let (dev, value) = (Dev::start_at(data.as_ref(), ["127.0.0.1:0"; 3], &flags), "v".repeat(5000));
    dev.good(&["kv", "put", "large", &value]);
    assert_eq!(good(&["key", "show", &data]).matches(&old).count(), 2, "metadata and the store");

    std::fs::set_permissions(&keys, std::fs::Permissions::from_mode(0o640)).expect("ours");
    let new = new_key();
    assert!(good(&["key", "show", &keys]).contains(&old) && mode() == 0o640);
    until("the new key", || good(&["key", "show", &data]).matches(&new).count() == 2);
    let text = std::fs::read_to_string(&keys).expect("read");
    std::fs::write(&keys, text.split_once(&format!("# key {old}")).expect("the second").0).expect("write");
    let api = dev.api.clone();
    drop(dev);
    let dev = Dev::start_at(data.as_ref(), [&api, "127.0.0.1:0", "127.0.0.1:0"], &flags);
    assert_eq!(dev.good(&["kv", "get", "large"]), value);
    dev.stop();

    let (log, manifest) = (format!("{store}/log"), format!("{store}/engine/MANIFEST"));
    let (meta, meta_log) = (format!("{data}/control/meta"), format!("{data}/control/meta/log"));
    for file in std::fs::read_dir(&meta_log).expect("there") {
        let bytes = std::fs::read(file.expect("a segment").path()).expect("read");
        assert!(
            !bytes.windows(7).take(1 << 20).any(|bytes| bytes == b"default"),
            "the name of a table is in the clear"
        );
    }
    let tools: [(&[&str], &str); 6] = [
        (&["inspect", &meta], "-- log"),
        (&["inspect", &meta_log], "SEGMENT"),
        (&["inspect", &store], "sealed"),
        (&["inspect", &log], "sealed"),
        (&["inspect", &manifest], "manifest: next"),
        (&["inspect", "verify", &store], " 1 of them in the log"),
    ];
    let start = ["dev", "--dir", &data, "--api", &api, "--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    for args in tools.iter().map(|(args, _)| *args).chain([&start[..]]) {
        let ran = undb(args);
        assert!(
            ran.code == 11 && ran.stderr.contains(&format!("with key {new}")),
            "{args:?}: {}",
            ran.stderr
        );
    }
    for (args, words) in tools {
        assert!(good(&[args, &flags[..2]].concat()).contains(words), "{args:?}");
    }
    let config = dir.path().join("store.toml").display().to_string();
    std::fs::write(&config, format!("dir = {store:?}\ncontrol = [{api:?}]\n")).expect("write");
    assert!(
        undb(&["run", "store", "--config", &config, "--encrypted"]).stderr.contains("--encrypted requires")
    );
    let identity = format!("{store}/identity.json");
    assert!(undb(&["key", "new", &identity]).stderr.contains("is not a valid key file"));
    assert!(good(&["inspect", &identity]).contains(&new));
}

#[track_caller]
fn assert_refused(ran: Ran) {
    assert!(ran.code == 6 && ran.stderr.contains("--allow-unencrypted"), "{} {}", ran.code, ran.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_data_reaches_a_plain_backup_store_or_site_only_on_request() {
    const ALLOW: &str = "--allow-unencrypted";
    let dir = tempfile::tempdir().expect("temp dir");
    let [keys, clear, locked] =
        ["keys", "clear", "locked"].map(|name| dir.path().join(name).display().to_string());
    good(&["key", "new", &keys]);
    let key_flag = format!("--encryption-key-file={keys}");
    let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &["--stores", "1", &key_flag]);
    let plain = Dev::start_at(&dir.path().join("plain"), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let apply_at = |site: &Dev, kind: &str, name: &str, spec: serde_json::Value| {
        let object = serde_json::json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        site.run_fed(&["apply", "-f", "-"], object.to_string().as_bytes())
    };
    let apply = |kind: &str, name: &str, spec: serde_json::Value| apply_at(&dev, kind, name, spec);
    let table = |store_cluster: &str| serde_json::json!({"storeCluster": store_cluster, "replication": {"factor": 1}, "changes": {}});
    assert_eq!(apply("Table", "cards", table("default")).code, 0);
    until("the table", || dev.run(&["kv", "put", "card", "secret", "--table", "cards"]).code == 0);

    assert_refused(dev.run(&["backup", "create", &clear, "--all"]));
    assert_refused(dev.run(&["backup", "follow", &clear, "--all"]));
    assert_eq!(std::fs::read_dir(&clear).expect("created").count(), 0);
    let mut allowed = command();
    allowed.args(["backup", "create", &clear, "--table", "cards", "--endpoint", &dev.api]);
    assert!(allowed.env("UNDB_BACKUP_ALLOW_UNENCRYPTED", "true").output().expect("it ran").status.success());

    dev.good(&["backup", "create", &locked, "--table", "cards", &key_flag]);
    let restore = ["restore", &locked, "latest", "--as", "copy", &key_flag];
    dev.good(&restore);
    assert_refused(plain.run(&restore));
    assert_refused(plain.run(&["restore", &locked, "latest", "--as", "default", &key_flag]));
    plain.good(&[&restore[..], &[ALLOW]].concat());

    assert_refused(dev.run(&["link", "add", "cards", "--to", &plain.api]));
    assert_ne!(plain.run(&["get", "tables", "cards"]).code, 0);
    // A switchover would send the encrypted site's writes the other way.
    assert_eq!(apply_at(&plain, "Table", "public", table("default")).code, 0);
    until("the table", || plain.run(&["kv", "put", "key", "value", "--table", "public"]).code == 0);
    assert_refused(plain.run(&["link", "add", "public", "--to", &dev.api]));
    plain.good(&["link", "add", "public", "--to", &dev.api, ALLOW]);

    // Manifests have the same check, and only the encrypted site can waive it.
    let link = |site: &str, allows: bool| {
        let endpoint = |data: &str| {
            std::fs::read_to_string(dir.path().join(data).join("link-address")).expect("an address")
        };
        let sites = [("east", 1, "data"), ("west", 2, "plain")].map(
            |(name, id, data)| serde_json::json!({"name": name, "id": id, "endpoint": endpoint(data).trim()}),
        );
        serde_json::json!({
            "table": "linked", "site": site, "primary": {"site": "east", "epoch": 1}, "sites": sites, "allowUnencrypted": allows,
        })
    };
    for (site, name) in [(&dev, "east"), (&plain, "west")] {
        assert_eq!(apply_at(site, "Table", "linked", table("default")).code, 0);
        until("the link", || apply_at(site, "TableLink", "linked", link(name, name == "west")).code == 0);
    }
    until("a write", || dev.run(&["kv", "put", "card", "secret", "--table", "linked"]).code == 0);
    until("the refusal", || {
        plain.run(&["get", "links", "linked", "-o", "json"]).says("spec.allowUnencrypted")
    });
    let has_arrived = || {
        plain.run(&["kv", "get", "card", "--table", "linked", "--stale-ms", "any", "--timeout", "2"]).text()
            == "secret"
    };
    assert!(!has_arrived());
    assert_eq!(apply("TableLink", "linked", link("east", true)).code, 0);
    until("the copy", has_arrived);

    let start_store = async |store_cluster: &str| {
        let mut config = undb_store::Config::new(
            dir.path().join(format!("store-of-{store_cluster}")),
            vec![dev.api.clone()],
        );
        config.listen = undb_runtime::listen::unused_address().expect("a free port").to_string();
        config.store_cluster = store_cluster.into();
        undb_store::start(config, store::shutdown()).await
    };
    let Err(refusal) = start_store("default").await else { panic!("a store without a key has joined") };
    assert!(refusal.to_string().contains("encryption_key_file"), "{refusal}");
    assert_eq!(apply("StoreCluster", "plain", serde_json::json!({"replicas": 1})).code, 0);
    let running = start_store("plain").await.expect("it has a StoreCluster of its own");
    until("the new store's first heartbeat", || apply("Table", "cards", table("plain")).code == 6);
    assert_refused(dev.run(&["move", "table", "cards", "--to", "plain"]));
    dev.good(&["move", "table", "cards", "--to", "plain", "--pause", ALLOW]);
    store::stop(running).await;
}
