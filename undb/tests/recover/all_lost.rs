//! All metadata is lost while the cold backup is stale and stores are missing, with SQLite and with a real PostgreSQL.
//!
//! Without PostgreSQL that test says aloud that it is skipped; where UNDB_REQUIRE_ALL is set it fails instead.

#[path = "../../../e2e/src/harness/postgres.rs"]
mod postgres;

use super::{Cluster, TABLE};
use crate::harness::roles::Roles;
use crate::harness::{Dev, Ran, undb, until};
use postgres::{PASSWORD, Postgres};
use serde_json::Value;
use std::io::{Read, Write};

const ROLES: [&str; 7] = ["meta-1", "control", "router", "access", "store", "store-2", "store-3"];

impl Cluster {
    /// One member with these lines in its configuration. Stores 2 and 3 are of StoreClusters of their own.
    fn start_with_backup(roles: Roles, backup: &str) -> Self {
        let address = |name| (name, undb_runtime::listen::unused_address().expect("a free port").to_string());
        let mut cluster =
            Self { roles, addresses: ROLES.into_iter().chain(["metrics"]).map(address).collect() };
        for name in ROLES {
            let at = |name: &str| format!("{:?}", cluster.addresses[name]);
            let (dir, meta) = (cluster.roles.file(name), format!("meta = [{}]", at("meta-1")));
            let fields = match name {
                "meta-1" => format!("dir = {dir:?}\ncluster_id = \"one\"\n{backup}"),
                "control" => format!("{meta}\n[tuning]\nstores_expected = 1\nlease_ttl_ms = 3000"),
                "router" => format!("{meta}\nlast_good_file = {dir:?}"),
                "access" => format!("{meta}\nrouters = [{}]", at("router")),
                "store" => format!("dir = {dir:?}\ncontrol = [{}]", at("control")),
                _ => format!("dir = {dir:?}\ncontrol = [{}]\nstore_cluster = {name:?}", at("control")),
            };
            cluster.roles.write(&format!("{name}.toml"), &format!("listen = {}\n{fields}\n", at(name)));
            if name.starts_with("store-") {
                let class =
                    format!("apiVersion: undb.io/v1alpha1\nkind: StoreCluster\nmetadata: {{name: {name}}}\n");
                let file = cluster.roles.write("class.yaml", &(class + "spec: {replicas: 1}\n"));
                cluster.good(&["apply", "-f", &file]);
            }
            let metrics = [("UNDB_ADMIN", &cluster.addresses["metrics"][..])];
            cluster.roles.start_with(name, if name == "meta-1" { &metrics[..] } else { &[] });
        }
        cluster
    }

    /// With one key, whose value is its name.
    fn make(&mut self, table: &str, spec: &str) {
        let text = TABLE.replace("NAME", table).replace("spec: {", &format!("spec: {{{spec}, "));
        let file = self.roles.write("table.yaml", &text);
        self.good(&["apply", "-f", &file]);
        self.good(&["kv", "put", "--table", table, "key", table]);
    }

    fn lag_seconds(&self) -> f64 {
        let mut stream = std::net::TcpStream::connect(&self.addresses["metrics"]).expect("it listens");
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("asked");
        let mut page = String::new();
        stream.read_to_string(&mut page).expect("answered");
        let lag = page.lines().find_map(|line| line.strip_prefix("undb_meta_cold_backup_lag_seconds "));
        lag.expect("a gauge").parse().expect("a number")
    }

    fn assert_has_its_key(&mut self, table: &str) {
        assert_eq!(self.good(&["kv", "get", "--table", table, "key"]), table);
    }
}

/// `KIND TABLE` of each finding.
fn findings(report: &str) -> Vec<String> {
    let report: Value = serde_json::from_str(report).expect("JSON");
    let words = |f: &Value| format!("{} {}", f["kind"], f["table"]).replace('"', "").trim().to_owned();
    report["findings"].as_array().expect("a list").iter().map(words).collect()
}

/// `away` and `back` take the database away, and bring it back as it was.
fn all_is_lost(mut cluster: Cluster, away: impl Fn(), back: impl Fn()) {
    cluster.make("users", "quota: {bytes: 77Mi}");
    cluster.make("returns", "storeCluster: store-2");
    cluster.make("burnt", "storeCluster: store-3");
    cluster.good(&["meta", "verify-backup"]);
    let stale = cluster.roles.file("stale-routes");
    let copy = |cluster: &Cluster| {
        let _not_written_yet = std::fs::copy(cluster.roles.file("router"), &stale);
        cluster.run(&["meta", "members"])
    };
    cluster.until(copy, |_| std::path::Path::new(&stale).exists());

    // Nothing waits for the database.
    until("the backup has no lag", || cluster.lag_seconds() == 0.0);
    away();
    cluster.make("unknown", "partitioning: {type: hash, shards: 2}");
    until("the lag shows", || cluster.lag_seconds() > 0.0);
    assert_ne!(cluster.run(&["meta", "verify-backup"]).code, 0);
    cluster.lose_disk("meta-1");
    cluster.roles.kill("store-2");
    cluster.lose_disk("store-3");
    back();
    cluster.roles.start("meta-1");

    let has_all = |ran: &Ran| ran.code == 0 && ran.text().contains("1 stores answer");
    let report = cluster.until(|cluster| cluster.recover(&["--json", "--routes", &stale]), has_all);
    let wanted = ["Hole burnt", "Hole returns", "MissingStore", "MissingStore", "UnknownTable unknown"];
    assert_eq!(findings(&report), wanted, "{report}");
    assert!(
        cluster.roles.log("meta-1").contains("rebuild it with `undb meta recover`"),
        "it has begun no empty group"
    );
    assert_eq!(cluster.recover(&["--yes"]).code, 7, "holes need a reason");
    let done = cluster.recover(&["--yes", "--reason", "two machines are away", "--routes", &stale]);
    assert!(done.text().contains("Done: metadata serves again"), "{}{}", done.text(), done.stderr);

    // It is on the disk; and a router that starts without its file knows only what was rebuilt.
    for name in ["meta-1", "router"] {
        cluster.roles.kill(name);
    }
    std::fs::remove_file(cluster.roles.file("router")).expect("its file");
    ["meta-1", "router"].into_iter().for_each(|name| cluster.roles.start(name));
    ["users", "unknown"].into_iter().for_each(|table| cluster.assert_has_its_key(table));
    // As long as its lease lasts, control may still answer by the metadata of before.
    let is_marked = |ran: &Ran| ran.text().contains("undb.io/review");
    cluster.until(|cluster| cluster.run(&["get", "table", "unknown", "-o", "json"]), is_marked);
    assert!(cluster.good(&["get", "table", "users", "-o", "json"]).contains("77Mi"));
    cluster.until(|cluster| cluster.run(&["status"]), |ran| ran.text().contains("table burnt has 1 holes"));

    // The gate would see nothing on it.
    let parsed: Value = serde_json::from_str(&report).expect("JSON");
    let away = parsed["findings"][2]["storeIds"][0].to_string();
    let stays = |ran: &Ran| ran.code != 0 && ran.stderr.contains("it may have the keys");
    cluster.until(|cluster| cluster.run(&["remove", "store", &away, "--lost"]), stays);

    cluster.roles.start("store-2");
    cluster.assert_has_its_key("returns");
    assert_eq!(
        cluster.recover(&["--accept-data-loss", "returns", "--yes"]).code,
        7,
        "it has no hole any more"
    );

    cluster.roles.start("store-3");
    assert!(cluster.recover(&["--accept-data-loss", "burnt"]).text().contains("Nothing was changed"));
    cluster.until(|cluster| cluster.recover(&["--accept-data-loss", "burnt", "--yes"]), |ran| ran.code == 0);
    cluster.until(|cluster| cluster.run(&["kv", "get", "--table", "burnt", "key"]), |ran| ran.code == 1);
    cluster.good(&["meta", "verify-backup"]);
    assert!(!cluster.roles.logs().contains(&PASSWORD[..6]));
}

#[test]
fn all_metadata_comes_back_from_sqlite_and_the_stores() {
    let roles = Roles::new();
    let (file, copy) = (roles.file("cold.sqlite"), roles.file("cold.copy"));
    let cluster = Cluster::start_with_backup(roles, &format!("cold_backup_url = \"sqlite:{file}\""));
    let away = || {
        std::fs::rename(&file, &copy).expect("moved");
        std::fs::create_dir(&file).expect("nothing can be opened there");
    };
    let back = || {
        std::fs::remove_dir(&file).expect("removed");
        std::fs::rename(&copy, &file).expect("moved");
    };
    all_is_lost(cluster, away, back);
}

#[test]
fn all_metadata_comes_back_from_postgresql_and_the_stores() {
    let Some(postgres) = Postgres::start().expect("it starts") else {
        assert!(std::env::var_os("UNDB_REQUIRE_ALL").is_none(), "PostgreSQL is not installed");
        return eprintln!("SKIPPED: PostgreSQL is not installed");
    };
    let (url, password_file) = (postgres.url(), postgres.password_file());
    let backup = format!("cold_backup_url = {url:?}\ncold_backup_password_file = {password_file:?}");
    let cluster = Cluster::start_with_backup(Roles::new(), &backup);
    all_is_lost(cluster, || postgres.stop().expect("stopped"), || postgres.resume().expect("started"));
}

/// Its stores start behind its metadata, so none answers, and every table is a hole until they are there.
#[test]
fn undb_dev_keeps_a_backup_and_comes_back_from_it() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (data, config) = (dir.path().join("data"), dir.path().join("meta.toml"));
    let dev = Dev::start(&data);
    dev.good(&["kv", "put", "ada", "1815"]);
    let shop = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/access/shop.yaml");
    until("there is a tenant", || dev.run(&["apply", "-f", shop]).code == 0);
    dev.good(&["access", "add-user", "ann", "--tenant", "shop"]);
    let token = dir.path().join("ann").to_string_lossy().into_owned();
    std::fs::write(&token, dev.good(&["access", "token", "ann"])).expect("written");
    until("the backup is as metadata", || dev.run(&["meta", "verify-backup"]).code == 0);
    let [api, resp, http] = [dev.api.clone(), dev.resp.clone(), dev.http.clone()];
    dev.stop();
    std::fs::remove_dir_all(data.join("control")).expect("its metadata");
    std::fs::write(&config, format!("listen = {api:?}")).expect("written");
    let args = ["meta", "recover", "--config", config.to_str().expect("text"), "--yes", "--reason", "dev"];
    let dev = std::thread::scope(|scope| {
        scope.spawn(|| until("it is rebuilt", || undb(&args).code == 0));
        Dev::start_at(&data, [&api, &resp, &http], &[])
    });
    until("the hole has closed", || dev.run(&["kv", "get", "ada"]).text() == "1815");
    // The token and the policy are back, and there is a new key for its tickets.
    let put = ["kv", "put", "--table", "shop-carts", "ann/1", "soap", "--token-file", &token];
    until("ann writes", || dev.run(&put).code == 0);
    assert!(dev.good(&["access", "audit"]).contains("add user ann"));
}
