//! All metadata is lost, with SQLite and with a real PostgreSQL: stale mirrors, an unknown table, stores missing, an overlap.
//!
//! Without PostgreSQL that test says aloud that it is skipped; where UNDB_REQUIRE_ALL is set it fails instead.

use super::{Cluster, TABLE};
use crate::harness::roles::Roles;
use crate::harness::{Dev, PASSWORD, Postgres, Ran, undb, until};
use serde_json::Value;
use std::io::{Read, Write};

/// Those that run from the start. Stores 2 and 3 are of StoreClusters of their own; 4 takes the place of 3.
const ROLES: [&str; 7] = ["meta-1", "control", "router", "access", "store", "store-2", "store-3"];
const LATER: [&str; 2] = ["control-2", "store-4"];
const TENANT: &str = "apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec: {tables: [users]}
---
apiVersion: undb.io/v1alpha1
kind: RouterGroup
metadata: {name: apart}
spec: {routers: ['127.0.0.1:1'], tenants: [shop], skipProbe: true}
";
const POLICY: &str = "apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: NAME}
spec: {tenant: shop, subjects: [{user: ann}], rules: [{tables: [users], allKeys: true, role: read}]}
";

impl Cluster {
    /// One member with these lines in its configuration.
    fn start_with_backup(roles: Roles, backup: &str) -> Self {
        let address = |name| (name, undb_runtime::listen::unused_address().expect("a free port").to_string());
        let names = ROLES.into_iter().chain(LATER).chain(["meta-1-admin", "control-2-admin"]);
        let mut cluster = Self { roles, addresses: names.map(address).collect() };
        let files = ["token", "admin-token"].map(|name| cluster.roles.write(name, &format!("the-{name}")));
        let tokens = format!("token_file = {:?}\nadmin_token_file = {:?}\n", files[0], files[1]);
        for name in ROLES.into_iter().chain(LATER) {
            let at = |name: &str| format!("{:?}", cluster.addresses[name]);
            let (dir, meta) = (cluster.roles.file(name), format!("meta = [{}]", at("meta-1")));
            let store = format!("dir = {dir:?}\ncontrol = [{}]", at("control"));
            let fields = match name {
                "meta-1" => format!("dir = {dir:?}\ncluster_id = \"one\"\n{backup}"),
                "control" | "control-2" => {
                    format!("{meta}\n[tuning]\nstores_expected = 1\nlease_ttl_ms = 3000")
                }
                "router" => format!("{meta}\nlast_good_file = {dir:?}"),
                "access" => format!("{meta}\nrouters = [{}]", at("router")),
                "store" => store,
                "store-2" => format!("{store}\nstore_cluster = \"store-2\""),
                _ => format!("{store}\nstore_cluster = \"store-3\""),
            };
            cluster
                .roles
                .write(&format!("{name}.toml"), &format!("{tokens}listen = {}\n{fields}\n", at(name)));
        }
        for name in ROLES {
            if name.starts_with("store-") {
                let class =
                    format!("apiVersion: undb.io/v1alpha1\nkind: StoreCluster\nmetadata: {{name: {name}}}\n");
                cluster.declare(&(class + "spec: {replicas: 1}\n"));
            }
            cluster.begin(name);
        }
        cluster
    }

    /// With a port for metrics and health, if it has one.
    fn begin(&mut self, name: &str) {
        let admin = self.addresses.get(&format!("{name}-admin")[..]);
        let env = Vec::from_iter(admin.map(|address| ("UNDB_ADMIN", address.as_str())));
        self.roles.start_with(name, &env);
    }

    fn declare(&mut self, text: &str) {
        let file = self.roles.write("objects.yaml", text);
        self.good(&["apply", "-f", &file]);
    }

    /// An attempt whose answer was lost may have done it.
    fn delete(&mut self, kind: &str, name: &str) {
        let is_gone = |ran: &Ran| ran.code == 0 || ran.stderr.contains("there is no");
        self.until(|cluster| cluster.run(&["delete", kind, name]), is_gone);
    }

    /// The names, sorted.
    fn policies(&mut self) -> Vec<&'static str> {
        let all = self.good(&["get", "accesspolicies"]);
        ["p-first", "p-kept", "p-second"].into_iter().filter(|name| all.contains(name)).collect()
    }

    /// Empty: it does not answer.
    fn page(&self, name: &str, path: &str) -> String {
        let ask = || {
            let mut stream = std::net::TcpStream::connect(&self.addresses[&format!("{name}-admin")[..]])?;
            stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
            let mut page = String::new();
            stream.read_to_string(&mut page).map(|_| page)
        };
        ask().unwrap_or_default()
    }

    /// The dry run, as JSON, once so many stores answer and control has offered its mirror.
    fn report(&mut self, stores: usize, args: &[&str]) -> String {
        let answer = format!("\"{stores} stores answer");
        let has_all = |ran: &Ran| ran.text().contains(&answer) && ran.text().contains("The mirror of");
        self.until(|cluster| cluster.recover(&[&["--json"][..], args].concat()), has_all)
    }

    /// Takes the database away when it has all, so that nothing is being written.
    fn without_database(&mut self, away: &impl Fn()) {
        self.good(&["meta", "verify-backup"]);
        until("the backup has no lag", || self.lag_seconds() == Some(0.0));
        away();
    }

    /// With one key, whose value is its name.
    fn make(&mut self, table: &str, spec: &str) {
        self.declare(&TABLE.replace("NAME", table).replace("spec: {", &format!("spec: {{{spec}, ")));
        self.good(&["kv", "put", "--table", table, "key", table]);
    }

    fn lag_seconds(&self) -> Option<f64> {
        let page = self.page("meta-1", "/metrics");
        page.lines().find_map(|line| line.strip_prefix("undb_meta_cold_backup_lag_seconds "))?.parse().ok()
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
    cluster.make("dropped", "quota: {bytes: 55Mi}");
    cluster.declare(TENANT);
    for name in ["p-first", "p-second", "p-kept"] {
        cluster.declare(&POLICY.replace("NAME", name));
    }
    let routes = mirrors_go_stale(&mut cluster);
    let missing = lost_with_stale_sources(&mut cluster, &routes, &away, &back);
    holes_close(&mut cluster, &missing);
    lost_again_with_an_overlap(&mut cluster, &away, &back);
    assert!(!cluster.roles.logs().contains(&PASSWORD[..6]));
}

/// A control process that stands by is paused, and a router's file is copied: gives its path.
fn mirrors_go_stale(cluster: &mut Cluster) -> String {
    let routes = cluster.roles.file("stale-routes");
    until("the router has a file", || std::fs::copy(cluster.roles.file("router"), &routes).is_ok());
    cluster.begin("control-2");
    until("it has a mirror", || cluster.page("control-2", "/readyz").contains("200 OK"));
    cluster.roles.signal("control-2", "-STOP");
    // Else what follows would wait for it in its socket.
    cluster.roles.kill("meta-1");
    cluster.begin("meta-1");
    for (kind, name) in [("accesspolicy", "p-first"), ("table", "dropped")] {
        cluster.delete(kind, name);
    }
    routes
}

/// The backup lacks a table, both mirrors are older still, and two stores are missing: gives the id of one.
fn lost_with_stale_sources(
    cluster: &mut Cluster,
    routes: &str,
    away: &impl Fn(),
    back: &impl Fn(),
) -> String {
    // Nothing waits for the database.
    cluster.without_database(away);
    cluster.make("unknown", "partitioning: {type: hash, shards: 2}");
    until("the lag shows", || cluster.lag_seconds() > Some(0.0));
    assert_ne!(cluster.run(&["meta", "verify-backup"]).code, 0);
    cluster.lose_disk("meta-1");
    ["control", "store-2", "store-3"].into_iter().for_each(|name| cluster.roles.kill(name));
    back();
    cluster.begin("meta-1");
    cluster.roles.signal("control-2", "-CONT");

    let report = cluster.report(1, &["--routes", routes]);
    let wanted = [
        "Hole burnt",
        "Hole returns",
        "DeletedTable dropped",
        "MissingStore",
        "MissingStore",
        "UnknownTable unknown",
    ];
    assert_eq!(findings(&report), wanted, "{report}");
    assert!(
        report.contains("no later than the cold backup") && report.contains("last known as shard"),
        "{report}"
    );
    until("it says why it waits", || {
        cluster.roles.log("meta-1").contains("rebuild it with `undb meta recover`")
    });
    assert_eq!(cluster.recover(&["--yes"]).code, 7, "holes need a reason");
    let done = cluster.recover(&["--yes", "--reason", "two machines are away", "--routes", routes]);
    assert!(done.text().contains("Done: metadata is available again"), "{}{}", done.text(), done.stderr);

    // It is on the disk; and processes that start without a mirror know only what was rebuilt.
    ["meta-1", "control-2", "router"].into_iter().for_each(|name| cluster.roles.kill(name));
    std::fs::remove_file(cluster.roles.file("router")).expect("its file");
    ["meta-1", "control", "router"].into_iter().for_each(|name| cluster.begin(name));
    ["users", "unknown"].into_iter().for_each(|table| cluster.assert_has_its_key(table));
    assert!(cluster.good(&["get", "table", "unknown", "-o", "json"]).contains("undb.io/review"));
    assert!(cluster.good(&["get", "table", "users", "-o", "json"]).contains("77Mi"));
    assert!(cluster.good(&["get", "routergroup", "apart", "-o", "json"]).contains("127.0.0.1:1"));
    assert!(cluster.good(&["get", "tenant", "shop", "-o", "json"]).contains("users"));
    assert_eq!(cluster.policies(), ["p-kept", "p-second"]);
    let parsed: Value = serde_json::from_str(&report).expect("JSON");
    parsed["findings"][3]["storeIds"][0].to_string()
}

/// One as its store comes back, and one that a person gives up.
fn holes_close(cluster: &mut Cluster, missing: &str) {
    cluster.until(
        |cluster| cluster.run(&["status"]),
        |ran| ran.text().contains("table burnt has 1 missing key ranges"),
    );
    // The gate would see nothing on it.
    let stays = |ran: &Ran| ran.code != 0 && ran.stderr.contains("it may have the keys");
    cluster.until(|cluster| cluster.run(&["remove", "store", missing, "--lost"]), stays);

    ["store-2", "store-4"].into_iter().for_each(|name| cluster.begin(name));
    cluster.assert_has_its_key("returns");
    let has_none = |ran: &Ran| ran.code == 7 && ran.stderr.contains("has no missing key range");
    cluster.until(|cluster| cluster.recover(&["--accept-data-loss", "returns"]), has_none);

    assert!(cluster.recover(&["--accept-data-loss", "burnt"]).text().contains("Nothing was changed"));
    cluster.until(|cluster| cluster.recover(&["--accept-data-loss", "burnt", "--yes"]), |ran| ran.code == 0);
    cluster.until(|cluster| cluster.run(&["kv", "get", "--table", "burnt", "key"]), |ran| ran.code == 1);
    cluster.good(&["kv", "put", "--table", "burnt", "key", "anew"]);
}

/// The store whose keys were given up is back with them, and control's mirror is later than the backup.
fn lost_again_with_an_overlap(cluster: &mut Cluster, away: &impl Fn(), back: &impl Fn()) {
    cluster.good(&["mode", "lively", "--reason", "the report was read"]);
    cluster.without_database(away);
    cluster.make("late", "quota: {bytes: 66Mi}");
    cluster.delete("accesspolicy", "p-second");
    cluster.lose_disk("meta-1");
    back();
    ["meta-1", "store-3"].into_iter().for_each(|name| cluster.begin(name));

    let report = cluster.report(4, &[]);
    assert_eq!(findings(&report), ["DeletedTable dropped", "Overlap burnt"], "{report}");
    assert!(report.contains("not from a cold backup: policy p-second, table late."), "{report}");
    let done = cluster.recover(&["--yes"]);
    assert!(done.text().contains("Done: metadata is available again"), "{}{}", done.text(), done.stderr);
    // The very first answer is of the rebuilt metadata, though control ran all the time.
    let mode = cluster.good(&["mode"]);
    assert!(mode.contains("metadata was rebuilt") && !mode.contains("the report was read"), "{mode}");
    assert!(cluster.good(&["get", "table", "late", "-o", "json"]).contains("66Mi"));
    assert_eq!(cluster.policies(), ["p-kept"]);
    assert_eq!(cluster.good(&["kv", "get", "--table", "burnt", "key"]), "anew");
    cluster.good(&["meta", "verify-backup"]);

    let parsed: Value = serde_json::from_str(&report).expect("JSON");
    let shard = parsed["findings"][1]["shardId"].to_string();
    let is_listed = |ran: &Ran| ran.text().contains(&format!("`undb delete shard {shard} --now`"));
    cluster.until(|cluster| cluster.run(&["status"]), is_listed);
    assert_ne!(cluster.run(&["delete", "shard", &shard]).code, 0, "it needs --now");
    let delete = |cluster: &Cluster| cluster.run(&["delete", "shard", &shard, "--now"]);
    cluster.until(delete, |ran| ran.stderr.contains("no running store has"));
    assert_eq!(cluster.good(&["kv", "get", "--table", "burnt", "key"]), "anew");
}

/// In the gate, the `plan_restored::rebuilt::found::` tests of `undb-meta` adopt tables.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn tables_whose_stores_were_down_during_a_rebuild_are_named_and_adopted() {
    let roles = Roles::new();
    let begun = format!("begun_file = {:?}", roles.file("begun"));
    let mut cluster = Cluster::start_with_backup(roles, &begun);
    let tables = [("by-hand", "store-2"), ("by-itself", "store-3")];
    for (table, store) in tables {
        cluster.make(table, &format!("storeCluster: {store}"));
    }
    ["control", "router", "access", "store-2", "store-3"]
        .into_iter()
        .for_each(|name| cluster.roles.kill(name));
    cluster.lose_disk("meta-1");
    cluster.roles.write("begun", "");
    ["meta-1", "control", "router", "access"].into_iter().for_each(|name| cluster.begin(name));
    let store = cluster.addresses["store"].clone();
    let recover =
        |cluster: &Cluster| cluster.recover(&["--store", &store, "--yes", "--reason", "two are away"]);
    cluster.until(recover, |ran| ran.code == 0);
    for (_, store) in tables {
        let class =
            format!("apiVersion: undb.io/v1alpha1\nkind: StoreCluster\nmetadata: {{name: {store}}}\n");
        cluster.declare(&(class + "spec: {replicas: 1}\n"));
        cluster.begin(store);
    }
    let names_both =
        |ran: &Ran| tables.iter().all(|(table, _)| ran.text().contains(&format!("undelete table {table}")));
    cluster.until(|cluster| cluster.run(&["status"]), names_both);
    cluster.good(&["undelete", "table", "by-hand"]);
    cluster.assert_has_its_key("by-hand");
    cluster.good(&["mode", "lively", "--reason", "the report was read"]);
    cluster.assert_has_its_key("by-itself");
    cluster.good(&["status"]);
}

/// In the gate, the same recovery runs with PostgreSQL, and `undb dev` recovers from its SQLite copy.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn all_metadata_comes_back_from_sqlite_and_the_stores() {
    let roles = Roles::new();
    let (file, copy) = (roles.file("cold.sqlite"), roles.file("cold.copy"));
    let cluster = Cluster::start_with_backup(roles, &format!("cold_backup_url = \"sqlite:{file}\""));
    let away = || {
        std::fs::rename(&file, &copy).expect("moved");
        // A write that comes in between makes a new file.
        while std::fs::create_dir(&file).is_err() {
            std::fs::remove_file(&file).expect("what is in the way");
        }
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
    let (data, config) = (dir.path().join("data"), dir.path().join("data/recover.toml"));
    let [clients, admins] = ["token-of-clients", "token-of-admins"].map(|token| {
        std::fs::write(dir.path().join(token), token).expect("written");
        dir.path().join(token).display().to_string()
    });
    let tokens = ["--token-file", &clients, "--admin-token-file", &admins];
    let run = |dev: &Dev, args: &[&str]| dev.run(&[args, &["--token-file", &admins]].concat());
    let good = |dev: &Dev, args: &[&str]| dev.good(&[args, &["--token-file", &admins]].concat());
    let dev = Dev::start_at(&data, ["127.0.0.1:0"; 3], &tokens);
    good(&dev, &["kv", "put", "ada", "1815"]);
    let shop = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/access/shop.yaml");
    until("there is a tenant", || run(&dev, &["apply", "-f", shop]).code == 0);
    good(&dev, &["access", "add-user", "ann", "--tenant", "shop"]);
    let token = dir.path().join("ann").to_string_lossy().into_owned();
    std::fs::write(&token, good(&dev, &["access", "token", "ann"])).expect("written");
    until("the backup is as metadata", || run(&dev, &["meta", "verify-backup"]).code == 0);
    let [api, resp, http] = [dev.api.clone(), dev.resp.clone(), dev.http.clone()];
    dev.stop();
    std::fs::remove_dir_all(data.join("control")).expect("its metadata");
    let args = ["meta", "recover", "--config", config.to_str().expect("text"), "--yes", "--reason", "dev"];
    let dev = std::thread::scope(|scope| {
        scope.spawn(|| until("it is rebuilt", || undb(&args).code == 0));
        Dev::start_at(&data, [&api, &resp, &http], &tokens)
    });
    until("the hole has closed", || run(&dev, &["kv", "get", "ada"]).text() == "1815");
    // The token and the policy are back, and there is a new key for its tickets.
    let put = ["kv", "put", "--table", "shop-carts", "ann/1", "soap", "--token-file", &token];
    until("ann writes", || dev.run(&put).code == 0);
    let acts = good(&dev, &["access", "audit", "--acts"]);
    assert!(acts.contains("add user ann") && acts.contains("recover metadata: dev"), "{acts}");
}
