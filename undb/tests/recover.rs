//! Most metadata members lose their disks, and a person gets the cluster back by the commands that it names.

#[path = "recover/all_lost.rs"]
mod all_lost;
#[path = "recover/stale.rs"]
mod stale;

use crate::harness::roles::Roles;
use crate::harness::{Poll, Ran, undb};
use std::collections::BTreeMap;
use std::time::Duration;

const ROLES: [&str; 7] = ["meta-1", "meta-2", "meta-3", "control", "router", "access", "store"];
const TABLE: &str = "apiVersion: undb.io/v1alpha1
kind: Table
metadata: {name: NAME}
spec: {replication: {factor: 1}}
";

struct Cluster {
    roles: Roles,
    addresses: BTreeMap<&'static str, String>,
}

impl Cluster {
    fn start() -> Self {
        let address = |name| (name, undb_runtime::listen::unused_address().expect("a free port").to_string());
        let mut cluster = Self { roles: Roles::new(), addresses: ROLES.into_iter().map(address).collect() };
        for name in ROLES {
            cluster.roles.write(&format!("{name}.toml"), &cluster.config(name));
            cluster.roles.start(name);
        }
        cluster
    }

    fn config(&self, name: &str) -> String {
        let at = |name: &str| format!("{:?}", self.addresses[name]);
        let members = ["meta-1", "meta-2", "meta-3"];
        let meta = members.map(&at).join(", ");
        let first =
            [1, 2, 3].map(|id| format!("{{ id = {id}, address = {} }}", at(members[id - 1]))).join(", ");
        let (listen, dir) = (at(name), self.roles.file(name));
        let fields = match name.split_once('-') {
            Some((_, id)) => {
                format!("dir = {dir:?}\ncluster_id = \"three\"\nmember_id = {id}\nmembers = [{first}]")
            }
            None if name == "control" => format!("meta = [{meta}]\n[tuning]\nstores_expected = 1"),
            None if name == "access" => format!("meta = [{meta}]\nrouters = [{}]", at("router")),
            None if name == "store" => format!("dir = {dir:?}\ncontrol = [{}]", at("control")),
            None => format!("meta = [{meta}]"),
        };
        format!("listen = {listen}\n{fields}\n")
    }

    fn run(&self, args: &[&str]) -> Ran {
        let token = self.roles.file("admin-token");
        let token: &[&str] =
            if std::path::Path::new(&token).exists() { &["--token-file", &token] } else { &[] };
        undb(&[args, &["--endpoint", &self.addresses["access"]], token].concat())
    }

    /// On the machine of the first member.
    fn recover(&self, args: &[&str]) -> Ran {
        let config = self.roles.file("meta-1.toml");
        undb(&[&["meta", "recover", "--config", &config][..], args].concat())
    }

    /// Repeats a command until it does what is expected.
    fn until(&mut self, run: impl Fn(&Self) -> Ran, is_expected: impl Fn(&Ran) -> bool) -> String {
        let done = Poll::new("a command").every(Duration::from_millis(200)).run_blocking(|| {
            let ran = run(self);
            if is_expected(&ran) {
                return Ok(ran.text());
            }
            self.roles.all_run();
            Err(ran)
        });
        done.unwrap_or_else(|error| panic!("{error}\n{}", self.roles.logs()))
    }

    fn good(&mut self, args: &[&str]) -> String {
        self.until(|cluster| cluster.run(args), |ran| ran.code == 0)
    }

    fn apply(&mut self, table: &str) {
        let file = self.roles.write("table.yaml", &TABLE.replace("NAME", table));
        self.good(&["apply", "-f", &file]);
    }

    fn lose_disk(&mut self, member: &str) {
        self.roles.kill(member);
        std::fs::remove_dir_all(self.roles.file(member)).expect("its disk");
    }
}

/// In the gate, the server's `members::recover::` tests lose the same disks.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn tables_outlive_the_disks_of_most_metadata_members() {
    let mut cluster = Cluster::start();
    cluster.apply("users");
    cluster.good(&["kv", "put", "--table", "users", "ada", "1815"]);
    assert_eq!(cluster.recover(&["--yes"]).code, 7, "all of them have their disks");

    for member in ["meta-2", "meta-3"] {
        cluster.lose_disk(member);
    }
    // Whoever asks hears what to do, and in which case.
    let hears = |ran: &Ran| ran.code == 3 && ran.stderr.contains("`undb meta recover`");
    cluster.until(|cluster| cluster.run(&["meta", "members"]), hears);
    assert_eq!(cluster.recover(&["--yes"]).code, 7, "who is silent may have its disk");
    for member in ["meta-2", "meta-3"] {
        cluster.roles.start(member);
    }
    let findings = cluster.until(|cluster| cluster.recover(&[]), |ran| ran.code == 0);
    assert!(findings.contains("May be lost") && findings.contains("Nothing was changed"), "{findings}");
    let done = cluster.until(|cluster| cluster.recover(&["--yes"]), |ran| ran.code == 0);
    assert!(done.contains("Done: metadata is available again"), "{done}");

    for member in ["meta-2", "meta-3"] {
        let address = cluster.addresses[member].clone();
        cluster.good(&["meta", "add", &address]);
    }
    let members = cluster.good(&["meta", "members", "--json"]);
    assert_eq!(members.matches("\"voter\":true").count(), 3, "{members}");

    // What they know is all theirs: the one that it came from may go.
    cluster.lose_disk("meta-1");
    cluster.apply("later");
    let tables = cluster.good(&["get", "tables"]);
    assert!(["default", "users", "later"].iter().all(|name| tables.contains(name)), "{tables}");
    assert_eq!(cluster.good(&["kv", "get", "--table", "users", "ada"]), "1815");

    // One lost disk of three needs no recovery.
    let is_first = |line: &&str| line.contains(&format!("{:?}", cluster.addresses["meta-1"]));
    let lost = members.lines().find(is_first).expect("a member");
    let lost = serde_json::from_str::<serde_json::Value>(lost).expect("JSON")["memberId"].to_string();
    cluster.roles.start("meta-1");
    cluster.good(&["meta", "replace", &lost]);
    let members = cluster.good(&["meta", "members", "--json"]);
    assert_eq!(members.matches("\"voter\":true").count(), 3, "{members}");
    assert!(!members.contains(&format!("\"memberId\":{lost},")), "{members}");
}
