//! Metadata that is missing, outdated or unreachable is never taken for the truth.

use super::Cluster;
use crate::harness::roles::Roles;
use crate::harness::{Dev, Network, Ran, Role, must, until};
use serde_json::{Value, json};

const CONTROL_PLANE: [&str; 4] = ["meta-1", "control", "router", "access"];

impl Cluster {
    /// Configures one process of each role and a second control process, and starts none.
    fn configured() -> Self {
        let names = CONTROL_PLANE.into_iter().chain(["store", "store-2", "link", "control-2"]);
        let address = |name| (name, undb_runtime::listen::unused_address().expect("a free port").to_string());
        let cluster = Self { roles: Roles::new(), addresses: names.map(address).collect() };
        for (&name, listen) in &cluster.addresses {
            let at = |name: &str| format!("[{:?}]", cluster.addresses[name]);
            let (dir, meta) = (cluster.roles.file(name), format!("meta = {}", at("meta-1")));
            let fields = match name {
                "meta-1" => format!(
                    "dir = {dir:?}\ncluster_id = 'one'\nbegun_file = {:?}\ncold_backup_url = 'sqlite:{}'",
                    cluster.roles.file("begun"),
                    cluster.roles.file("sql")
                ),
                "router" => meta,
                "access" => format!("{meta}\nrouters = {}", at("router")),
                "store" | "store-2" => {
                    format!("dir = {dir:?}\ncontrol = {}\nheartbeat_ms = 300", at("control"))
                }
                "link" => format!("endpoints = {}", at("access")),
                _ => format!(
                    "{meta}\n[tuning]\nstores_expected = 1\nlease_ttl_ms = 3000\ndisconnected_ms = 4000"
                ),
            };
            cluster.roles.write(&format!("{name}.toml"), &format!("listen = {listen:?}\n{fields}\n"));
        }
        cluster
    }

    fn start_all(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.roles.start(name));
    }

    /// Stops the control plane, which discards all mirrors, and changes its files with a shell command.
    fn restart_after(&mut self, script: &str) {
        CONTROL_PLANE.into_iter().for_each(|name| self.roles.kill(name));
        let status =
            std::process::Command::new("sh").args(["-ec", script]).current_dir(self.roles.file("")).status();
        assert!(status.expect("a shell").success(), "{script}");
        self.start_all(&CONTROL_PLANE);
    }

    fn says(&mut self, args: &[&str], words: &str) {
        self.until(|cluster| cluster.run(args), |ran| (ran.text() + &ran.stderr).contains(words));
    }

    fn apply_object(&mut self, mut object: Value) {
        object.as_object_mut().expect("an object").remove("status");
        let file = self.roles.write("object.json", &object.to_string());
        self.good(&["apply", "-f", &file]);
    }

    /// Changes the TTL, which sends the table's role to its shards, and waits until they have it.
    fn set_ttl(&mut self, table: &str, seconds: u64) {
        let get = ["get", "table", table, "-o", "json"];
        let mut object = first_object(&self.good(&get));
        object["spec"]["ttlSeconds"] = json!(seconds);
        self.apply_object(object);
        self.until(
            |cluster| cluster.run(&get),
            |ran| ran.code == 0 && !ran.text().contains("shardsWithOldOptions"),
        );
    }

    fn assert_is_standby(&mut self, table: &str) {
        let is_decided = |ran: &Ran| {
            assert_ne!(ran.code, 0, "table {table} has a second primary");
            ran.stderr.contains("is a standby")
        };
        self.until(|cluster| cluster.run(&["kv", "put", "--table", table, "stray", "1"]), is_decided);
    }
}

fn first_object(json: &str) -> Value {
    let listed: Value = serde_json::from_str(json).expect("JSON");
    listed.pointer("/items/0").or(listed.get(0)).unwrap_or(&listed).clone()
}

fn assert_replicates(table: &str, key: &str, from: impl Fn(&[&str]) -> Ran, to: impl Fn(&[&str]) -> Ran) {
    until(&format!("a write to {table}"), || from(&["kv", "put", "--table", table, key, "1"]).code == 0);
    until(&format!("{key} of {table} at the standby"), || {
        to(&["kv", "get", "--table", table, key, "--stale-ms", "any"]).text() == "1"
    });
}

/// In the gate, the `plan_restored::` tests of metadata adopt these roles. `chaos` recovers the metadata of linked sites.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn linked_tables_keep_their_roles_under_outdated_metadata_and_are_linked_again() {
    let mut east = Cluster::configured();
    east.start_all(&CONTROL_PLANE);
    east.start_all(&["store", "link"]);
    let west = Dev::start_at(east.roles.file("west").as_ref(), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let link = |east: &mut Cluster, table: &str| {
        east.apply(table);
        east.good(&["kv", "put", "--table", table, "first", "1"]);
        east.good(&["link", "add", table, "--to", &west.api]);
    };
    link(&mut east, "switched");
    east.good(&["meta", "verify-backup"]);
    east.restart_after("mkdir old; cp sql* old");
    for table in ["primary", "standby", "released"] {
        link(&mut east, table);
    }
    for table in ["switched", "standby", "released"] {
        east.good(&["link", "switch", table, "--to", "west"]);
    }

    // The SQL copy predates one switchover, and knows nothing of the other tables.
    east.restart_after("rm -r meta-1 sql*; cp old/* .");
    let report = east.until(|east| east.recover(&["--yes"]), |ran| ran.code == 0);
    for words in [
        "table switched is restored for review: stores have a newer role",
        "LostLink: table primary is the primary",
        "LostLink: table standby is a standby",
    ] {
        assert!(report.contains(words), "{report}");
    }
    east.good(&["mode", "lively", "--reason", "the report was read"]);
    for table in ["switched", "standby"] {
        east.set_ttl(table, 7200);
        east.assert_is_standby(table);
    }
    east.says(&["status"], "table primary is the primary of a link that was lost");
    assert_replicates("switched", "second", |args| west.run(args), |args| east.run(args));
    east.good(&["link", "remove", "released", "--writable"]);
    east.good(&["kv", "put", "--table", "released", "independent", "1"]);
    link_again(&mut east, &west);

    // The member's directory is put back from a copy that predates a switchover.
    east.restart_after("cp -r meta-1 old");
    east.good(&["link", "switch", "primary", "--to", "west"]);
    // Without its link process, this site cannot learn of the switchover from the other one.
    east.roles.kill("link");
    east.restart_after("rm -r meta-1; mv old/meta-1 .");
    east.set_ttl("primary", 7200);
    east.assert_is_standby("primary");
    east.roles.start("link");
    assert_replicates("primary", "last", |args| west.run(args), |args| east.run(args));

    // A forced recovery of shards names the linked tables first.
    east.good(&["link", "switch", "primary", "--to", "east"]);
    let store = first_object(&east.good(&["get", "stores", "-o", "json"]));
    east.roles.kill("store");
    let dry_run = ["recover", "--lost-stores", store["metadata"]["name"].as_str().expect("an ID")];
    east.says(&dry_run, "fail over first: run `undb link failover primary`");
    east.says(&dry_run, "Table standby is linked, and this site is a standby");
    assert!(!east.good(&dry_run).contains("Table released is linked"));
}

/// Follows "Link a table again" in docs/operate/repair-a-link.md.
fn link_again(east: &mut Cluster, west: &Dev) {
    east.good(&["kv", "put", "--table", "primary", "unlinked", "1"]);
    for table in ["primary", "standby"] {
        let mut link = first_object(&west.good(&["get", "links", table, "-o", "json"]));
        link["spec"]["site"] = json!("east");
        link["spec"]["primary"] =
            json!({"site": link["status"]["primary"], "epoch": link["status"]["epoch"]});
        east.apply_object(link);
    }
    let [at_east, at_west] = ["east.jsonl", "west.jsonl"].map(|name| east.roles.file(name));
    east.says(&["get", "links", "standby", "-o", "json"], "link repair");
    east.assert_is_standby("standby");
    east.good(&["link", "repair", "standby", "--from", "west", "--save", &at_east]);
    until("west to ask for a repair", || {
        west.run(&["get", "links", "primary"]).text().contains("NeedsRepair")
    });
    west.good(&["link", "repair", "primary", "--from", "east", "--save", &at_west]);
    assert_replicates("standby", "second", |args| west.run(args), |args| east.run(args));
    assert_replicates("primary", "second", |args| east.run(args), |args| west.run(args));
    assert_eq!(west.good(&["kv", "get", "--table", "primary", "unlinked", "--stale-ms", "any"]), "1");
    east.good(&["status"]);
}

#[test]
fn a_link_process_that_has_not_read_its_links_does_not_deny_them() {
    let mut east = Cluster::configured();
    east.start_all(&CONTROL_PLANE);
    east.start_all(&["store", "link"]);
    let west = Dev::start_at(east.roles.file("west").as_ref(), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    east.apply("orders");
    east.good(&["link", "add", "orders", "--to", &west.api]);
    ["access", "link"].into_iter().for_each(|name| east.roles.kill(name));
    east.roles.start("link");
    until("the link process to answer", || {
        let verified = west.run(&["link", "verify", "orders"]);
        assert_eq!(verified.code, 3, "a retry may succeed: {verified}");
        verified.says("has not reached cluster control")
    });
}

#[test]
fn metadata_that_is_lost_without_a_trace_starts_no_empty_cluster() {
    let mut cluster = Cluster::configured();
    cluster.start_all(&CONTROL_PLANE);
    cluster.roles.start("store");
    cluster.good(&["kv", "put", "ada", "1815"]);

    cluster.restart_after("rm -rf meta-1 sql*");
    cluster.says(&["status"], "the metadata is empty, but other processes have used this cluster");
    let refused = cluster.recover(&["--yes", "--reason", "lost"]);
    assert!(refused.code == 7 && refused.stderr.contains("begun_file"), "{}", refused.stderr);

    cluster.restart_after("rm -r meta-1; touch begun");
    let store = cluster.addresses["store"].clone();
    let report = cluster.until(
        |cluster| cluster.recover(&["--store", &store, "--yes", "--reason", "lost"]),
        |ran| ran.code == 0,
    );
    assert_eq!(report.matches("UnknownTable").count(), 1, "no second `default` was created: {report}");
    assert!(!report.contains("UnknownKeyLayout"), "{report}");
    assert_eq!(cluster.good(&["kv", "get", "ada"]), "1815");
}

#[test]
fn empty_metadata_is_noticed_although_a_new_store_registers_first() {
    let mut cluster = Cluster::configured();
    cluster.start_all(&CONTROL_PLANE);
    cluster.roles.start("store");
    cluster.good(&["kv", "put", "ada", "1815"]);
    cluster.roles.kill("store");

    // The default table waits for a second store, so the empty metadata can still be discarded.
    cluster.restart_after(
        "rm -rf meta-1 sql*; sed s/expected.=.1/expected=2/ control.toml > x; mv x control.toml",
    );
    cluster.roles.start("store-2");
    let new_store = cluster.addresses["store-2"].clone();
    cluster.says(&["get", "stores", "-o", "json"], &new_store);
    cluster.roles.start("store");
    cluster.says(&["status"], "the metadata is empty, but other processes have used this cluster");

    // With a table of its own it keeps serving, but is not healthy.
    ["store", "store-2"].into_iter().for_each(|name| cluster.roles.kill(name));
    cluster.restart_after(
        "rm -rf meta-1 store-2 sql*; sed s/expected=2/expected=1/ control.toml > x; mv x control.toml",
    );
    cluster.roles.start("store-2");
    cluster.good(&["kv", "put", "grace", "1906"]);
    cluster.roles.start("store");
    until("the status to name the old store", || {
        let status = cluster.run(&["status"]);
        status.code != 0 && status.says("has given to another store")
    });
}

/// In the gate, another test of this file takes the lease over, and the server's `control::takeover::` tests decide when.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_holder_that_cannot_call_any_store_lets_another_process_take_the_control_lease() {
    let (mut cluster, runtime) = (Cluster::configured(), tokio::runtime::Runtime::new().expect("a runtime"));
    let (_inside, network) = (runtime.enter(), Network::default());
    let mut store = Role {
        role: "store",
        name: "store".into(),
        config: std::fs::read_to_string(cluster.roles.file("store.toml")).expect("its configuration"),
        listen: cluster.addresses["store"].clone(),
        admin: String::new(),
        http: None,
        flags: Vec::new(),
        limits: Vec::new(),
        program: None,
    };
    must(network.relay(&mut store));
    cluster.roles.write("store.toml", &store.config);
    cluster.start_all(&CONTROL_PLANE);
    cluster.roles.start("store");
    cluster.good(&["kv", "put", "ada", "1815"]);
    cluster.roles.start("control-2");

    // Only the store is behind a relay, so its heartbeats still reach the holder.
    network.cut_off("control", cluster.roles.id("control"));
    until("the handover", || cluster.roles.log("control-2").contains("control lease acquired"));
    cluster.apply("later");
    cluster.good(&["kv", "put", "--table", "later", "ada", "1815"]);
}

#[test]
fn a_standby_takes_the_control_lease_from_a_holder_that_stores_cannot_reach() {
    let mut cluster = Cluster::configured();
    cluster.start_all(&CONTROL_PLANE);
    cluster.roles.start("store");
    cluster.good(&["kv", "put", "ada", "1815"]);

    // The next holder advertises a port that accepts connections and never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let config = std::fs::read_to_string(cluster.roles.file("control-2.toml")).expect("its configuration");
    cluster
        .roles
        .write("control-2.toml", &format!("advertise = '{}'\n{config}", silent.local_addr().expect("bound")));
    cluster.roles.kill("control");
    cluster.roles.start("control-2");
    until("the unreachable holder", || cluster.roles.log("control-2").contains("control lease acquired"));
    cluster.roles.start("control");
    until("the takeover", || cluster.roles.log("control-2").contains("control lease lost"));
    cluster.apply("later");
    cluster.good(&["kv", "put", "--table", "later", "ada", "1815"]);
}
