//! Users through the command line: what they may ask of the control plane, and what the audit log says afterwards.
//! What stores and proxies let them do is tried by `e2e/run access`.

use crate::harness::{Dev, Ran, undb, until};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const ADMIN: &str = "token-of-admins";
const SHOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/access/shop.yaml");

struct Cluster<'a> {
    dev: Dev,
    dir: &'a Path,
}

impl<'a> Cluster<'a> {
    fn start(dir: &'a Path) -> Self {
        let (clients, admins) = (put(dir, "clients", "token-of-clients"), put(dir, "admins", ADMIN));
        let files = ["--token-file", &clients, "--admin-token-file", &admins];
        Self { dev: Dev::start_at(&dir.join("data"), ["127.0.0.1:0"; 3], &files), dir }
    }

    fn run(&self, token: &str, args: &[&str]) -> Ran {
        self.dev.run(&[args, &["--token-file", &put(self.dir, "shown", token)]].concat())
    }

    fn good(&self, token: &str, args: &[&str]) -> String {
        let ran = self.run(token, args);
        assert_eq!(ran.code, 0, "{args:?}: {}", ran.stderr);
        ran.text()
    }

    fn denied(&self, token: &str, args: &[&str]) {
        let ran = self.run(token, args);
        assert_eq!(ran.code, 4, "{args:?}: {}{}", ran.text(), ran.stderr);
    }

    fn table(&self, name: &str, spec: &str) -> String {
        let head = format!("apiVersion: undb.io/v1alpha1\nkind: Table\nmetadata: {{name: {name}}}");
        put(self.dir, "table.yaml", &format!("{head}\nspec: {{partitioning: {{type: range}}, {spec}}}\n"))
    }

    /// Creates the user `ann` with these rules for the default table, and returns her token.
    fn add_ann(&self, rules: &str) -> String {
        let tenant =
            "{apiVersion: undb.io/v1alpha1, kind: Tenant, metadata: {name: t}, spec: {tables: [default]}}";
        let head = "apiVersion: undb.io/v1alpha1\nkind: AccessPolicy\nmetadata: {name: p}";
        let spec = format!("{{tenant: t, subjects: [{{user: ann}}], rules: [{rules}]}}");
        let manifest = put(self.dir, "tenant.yaml", &format!("{tenant}\n---\n{head}\nspec: {spec}\n"));
        until("the level allows tenants", || self.run(ADMIN, &["apply", "-f", &manifest]).code == 0);
        self.good(ADMIN, &["access", "add-user", "ann", "--tenant", "t"]);
        self.good(ADMIN, &["access", "token", "ann"])
    }

    fn redis(&self, token: &str) -> redis::Connection {
        let client = redis::Client::open(format!("redis://{}", self.dev.resp)).expect("a valid URL");
        let mut redis = client.get_connection().expect("the proxy");
        until("the proxy knows the user", || redis::cmd("AUTH").arg(token.trim()).exec(&mut redis).is_ok());
        redis
    }

    /// How often it says so.
    fn audited(&self, who: &str, what: &str, kind: &str) -> u64 {
        let log = self.good(ADMIN, &["access", "audit", "--json", "--who", who]);
        let entries = log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        entries
            .filter(|entry| entry["what"] == what && entry["kind"] == kind)
            .filter_map(|e| e["count"].as_u64())
            .sum()
    }
}

fn put(dir: &Path, name: &str, text: &str) -> String {
    std::fs::write(dir.join(name), text).expect("written");
    dir.join(name).to_string_lossy().into_owned()
}

#[test]
fn a_user_has_its_rights_and_no_others_and_the_audit_log_outlives_a_crash() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    until("the level allows tenants", || cluster.run(ADMIN, &["apply", "-f", SHOP]).code == 0);
    assert_eq!(cluster.good(ADMIN, &["apply", "-f", SHOP]).matches("unchanged").count(), 3);
    cluster.good(ADMIN, &["access", "add-user", "ann", "--tenant", "shop"]);
    let [ann, spare] = [(); 2].map(|()| cluster.good(ADMIN, &["access", "token", "ann", "--ttl", "1d"]));
    assert!(cluster.good(ADMIN, &["get", "tenants,accesspolicies,users"]).contains("ann,billing"));

    rights_on_keys(&cluster, &ann);
    only_its_own_tables(&cluster, &ann);
    let id = undb_access::token_id(&undb_access::token_hash(spare.trim()));
    assert!(cluster.good(ADMIN, &["access", "tokens", "ann"]).contains(&id));
    cluster.good(&spare, &["access", "whoami"]);
    cluster.good(ADMIN, &["access", "revoke", "ann", &id]);
    (0..3).for_each(|_| cluster.denied(&spare, &["access", "whoami"]));
    until("refusals are counted", || cluster.audited("(unknown)", "log in as ann", "refusal") == 3);
    cluster.denied(&ann, &["compact", "store", "1"]);
    cluster.good(ADMIN, &["compact", "store", "1"]);
    let config = put(dir.path(), "meta.toml", &format!("listen = {:?}", cluster.dev.api));
    assert_ne!(undb(&["meta", "recover", "--config", &config, "--yes"]).code, 0);
    until("a stranger at a member", || {
        cluster.audited("(unknown)", "call as a process of the cluster", "refusal") > 0
    });
    cluster.good(ADMIN, &["access", "rotate-key", "--at-once"]);
    cluster.good(&ann, &["kv", "put", "--table", "shop-carts", "ann/2", "signed anew"]);

    drop(cluster);
    let cluster = Cluster::start(dir.path());
    assert_eq!(cluster.audited("(administrator)", "apply accesspolicy shop-staff", "act"), 1);
    assert_eq!(cluster.audited("(administrator)", "compact store 1", "act"), 1);
    assert_eq!(cluster.audited("ann", "delete table shop-test-1 now", "act"), 1);
    assert_eq!(cluster.audited("ann", "delete table shop-carts", "refusal"), 1);
    assert_eq!(cluster.audited("(client)", "call undb.v1.Admin", "refusal"), 1);
    assert!(!cluster.good(ADMIN, &["access", "audit"]).contains(ann.trim()));
    cluster.good(&ann, &["access", "can-i", "read", "shop-carts"]);
    cluster.good(ADMIN, &["delete", "accesspolicy", "shop-staff"]);
    cluster.denied(&ann, &["access", "can-i", "read", "shop-carts"]);
    assert_ne!(cluster.run(ADMIN, &["delete", "tenant", "shop"]).code, 0, "it has a user");
    cluster.good(ADMIN, &["delete", "user", "ann"]);
    cluster.good(ADMIN, &["delete", "tenant", "shop"]);
    cluster.denied(&ann, &["access", "whoami"]);
}

#[test]
fn a_users_backup_of_all_pushes_out_none_that_has_more_and_slips_are_named() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    until("the level allows tenants", || cluster.run(ADMIN, &["apply", "-f", SHOP]).code == 0);
    cluster.good(ADMIN, &["access", "add-user", "ann", "--tenant", "shop"]);
    let ann = cluster.good(ADMIN, &["access", "token", "ann"]);
    let place = dir.path().join("backups").to_string_lossy().into_owned();
    let of_all = ["backup", "create", &place, "--all"];
    cluster.good(ADMIN, &of_all);
    assert!(cluster.run(&ann, &of_all).stderr.contains("not an admin of any table"));
    cluster.good(&ann, &["apply", "-f", &cluster.table("shop-test-1", "ttlSeconds: 0")]);
    cluster.good(&ann, &of_all);
    assert_eq!(cluster.audited("ann", &format!("begin a backup of all tables to {place}"), "act"), 1);
    let pruned = undb(&["backup", "prune", &place, "--keep-last", "1"]);
    assert_eq!(pruned.code, 0, "{}", pruned.stderr);
    assert_eq!(undb(&["backup", "list", &place]).text().matches("whole").count(), 2);

    assert!(!cluster.good(ADMIN, &["get", "accesspolicies"]).contains("NotOfTenant"));
    let slips = std::fs::read_to_string(SHOP).expect("read").replace("[shop-carts]", "[shpo-carts]");
    let slips = put(dir.path(), "slips.yaml", &slips.replace("[ann/]", "[ann/*]"));
    assert!(cluster.run(ADMIN, &["apply", "-f", &slips]).stderr.contains("is not a wildcard"));
    assert!(cluster.good(ADMIN, &["get", "accesspolicies"]).contains("NotOfTenant: shpo-carts"));

    cluster.good(ADMIN, &["access", "revoke", "ann", ann.trim()]);
    cluster.denied(&ann, &["access", "whoami"]);
}

#[test]
fn the_rights_on_prefixes_follow_the_names_of_all_keys() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    let token = cluster.add_ann(
        "{tables: [default], prefixes: [r/], role: read}, {tables: [default], prefixes: [w/], role: write}",
    );
    let mut ann = cluster.redis(&token);
    let mut run = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).exec(&mut ann).map_err(|error| error.code().map(str::to_owned))
    };
    assert_eq!(run("SADD w/a member"), Ok(()));
    assert_eq!(run("SUNION r/a r/b"), Ok(()));
    assert_eq!(run("SET w/{cart} 1"), Ok(()));
    for line in ["GET other/{r/1}", "SET other/{w/} 1", "PUBLISH other/{w/} message"] {
        assert_eq!(run(line), Err(Some("NOPERM".to_owned())), "{line}");
    }
    for line in ["RENAME other/a other/b", "MSETNX r/a 1 r/b 2", "SUNION other/a w/a", "RENAME w/a r/b"] {
        assert_eq!(run(line), Err(Some("NOPERM".to_owned())), "{line}");
    }
    assert_eq!(run("SUNIONSTORE w/b w/a r/a"), Ok(()));
    let batch = |keys: [&str; 2]| {
        let mutations = keys.map(|key| serde_json::json!({"op": "put", "key": key, "value": "v"}));
        let body = serde_json::json!({"mutations": mutations}).to_string();
        let request = format!(
            "POST /v1/tables/default/batch HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            token.trim(),
            body.len()
        );
        let (mut stream, mut response) =
            (TcpStream::connect(&cluster.dev.http).expect("the proxy"), String::new());
        stream.write_all(request.as_bytes()).expect("sent");
        stream.read_to_string(&mut response).expect("a response");
        response
    };
    assert!(batch(["w/c", "r/c"]).starts_with("HTTP/1.1 403"));
    assert!(batch(["w/c", "w/d"]).starts_with("HTTP/1.1 200"));
}

#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn a_restricted_users_script_that_lists_keys_and_creates_one_commits_on_a_busy_table() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    let token = cluster.add_ann("{tables: [default], prefixes: [ann/], role: write}");
    // In each round, only one of two rivals may find that the round has no key yet.
    let script = "if #redis.call('KEYS', 'ann/new*') ~= tonumber(ARGV[1]) then return 0 end \
        redis.call('SET', KEYS[1], 'v') return 1";
    let is_over = AtomicBool::new(false);
    let created = std::thread::scope(|scope| {
        for prefix in ["ann/", "ann/", "bob/", "bob/"] {
            let (mut redis, is_over) = (cluster.redis("token-of-clients"), &is_over);
            scope.spawn(move || {
                for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
                    let key = format!("{prefix}{}", number % 100);
                    let _may_time_out = redis::pipe().set(&key, "v").del(&key).exec(&mut redis);
                }
            });
        }
        let rivals = ["a", "b"].map(|rival| {
            let mut ann = cluster.redis(&token);
            scope.spawn(move || {
                let run = |round| {
                    redis::cmd("EVAL")
                        .arg(script)
                        .arg(1)
                        .arg(format!("ann/new{round}{rival}"))
                        .arg(round)
                        .query::<usize>(&mut ann)
                };
                (0..5).map(run).sum::<redis::RedisResult<usize>>()
            })
        });
        let created = rivals.map(|rival| rival.join());
        is_over.store(true, Relaxed);
        created
    });
    let created = created.map(|count| count.expect("no panic").expect("no script is refused"));
    assert_eq!(created.iter().sum::<usize>(), 5, "{created:?}");
}

#[test]
fn a_tenants_admin_stays_within_its_limits_and_a_default_quota_is_enforced() {
    let dir = tempfile::tempdir().expect("temp dir");
    let cluster = Cluster::start(dir.path());
    until("the level allows tenants", || cluster.run(ADMIN, &["apply", "-f", SHOP]).code == 0);
    cluster.good(ADMIN, &["access", "add-user", "ann", "--tenant", "shop"]);
    let ann = cluster.good(ADMIN, &["access", "token", "ann"]);
    let tenant = |default_bytes: &str| {
        let spec = serde_json::json!({
            "tables": ["shop-*"], "limits": {"tables": 3, "bytes": "32Ki"}, "defaultQuota": {"bytes": default_bytes},
        });
        let head = "apiVersion: undb.io/v1alpha1\nkind: Tenant\nmetadata: {name: shop}";
        put(dir.path(), "tenant.yaml", &format!("{head}\nspec: {spec}\n"))
    };
    let refused = |args: &[&str], words: &str| {
        let ran = cluster.run(&ann, args);
        assert!(ran.code != 0 && ran.says(words), "{args:?}: {}{}", ran.text(), ran.stderr);
    };

    let value = "v".repeat(5000);
    cluster.good(ADMIN, &["kv", "put", "--table", "shop-carts", "a", &value]);
    until("a default below a table's size is blocked", || {
        cluster.run(ADMIN, &["apply", "--dry-run", "-f", &tenant("1Ki")]).says("quota_below_use")
    });
    cluster.good(ADMIN, &["apply", "-f", &tenant("8Ki")]);
    cluster.denied(&ann, &["apply", "-f", &tenant("16Ki")]);
    until("the default quota rejects writes", || {
        cluster.run(ADMIN, &["kv", "put", "--table", "shop-carts", "b", &value]).says("quota")
    });

    cluster.good(&ann, &["apply", "-f", &cluster.table("shop-test-1", "ttlSeconds: 0")]);
    let (dev, token_file) = (&cluster.dev, &put(dir.path(), "ann", &ann));
    let raced = std::thread::scope(|scope| {
        let create = |name: &'static str| {
            scope.spawn(move || dev.run(&["create", "table", name, "--no-wait", "--token-file", token_file]))
        };
        ["shop-test-2", "shop-test-3", "shop-test-4"]
            .map(create)
            .map(|thread| thread.join().expect("no panic"))
    });
    assert_eq!(raced.iter().filter(|ran| ran.code == 0).count(), 1);
    assert_eq!(
        raced.iter().filter(|ran| ran.says("uses 3 of its limit of 3 (spec.limits.tables)")).count(),
        2
    );
    refused(&["create", "table", "shop-test-5", "--dry-run"], "spec.limits.tables");
    refused(
        &["apply", "-f", &cluster.table("shop-test-1", "quota: {bytes: 17Ki}")],
        "uses 24Ki of its limit of 32Ki",
    );
    cluster.good(&ann, &["apply", "-f", &cluster.table("shop-test-1", "quota: {bytes: 16Ki}")]);
    assert!(cluster.good(&ann, &["get", "tenants"]).contains("tables=3/3,bytes=32Ki/32Ki"));
    assert!(cluster.run(ADMIN, &["status"]).says("tenant shop: it uses 3 of its limit of 3"));

    cluster.good(&ann, &["delete", "table", "shop-test-1"]);
    cluster.good(ADMIN, &["create", "table", "not-of-shop", "--no-wait"]);
    cluster.good(ADMIN, &["delete", "table", "not-of-shop"]);
    let deleted = cluster.good(&ann, &["get", "deletedtables"]);
    assert!(
        cluster
            .good(&ann, &["describe", "tenant", "shop"])
            .contains("deleted:\n    bytes: 0 (0 B)\n    tables: 1\n")
    );
    assert!(deleted.contains("shop-test-1") && deleted.lines().count() == 2, "{deleted}");
    cluster.good(&ann, &["create", "table", "shop-test-5", "--no-wait"]);
    refused(&["undelete", "table", "shop-test-1"], "spec.limits.tables");
    let is_use_of_tables = |line: &str| {
        line.starts_with("undb_control_tenant_used{")
            && line.contains(r#"resource="tables""#)
            && line.ends_with(" 3")
    };
    until("the use is a metric", || {
        crate::planner::http_get(&dev.admin, "/metrics").lines().any(is_use_of_tables)
    });
}

fn rights_on_keys(cluster: &Cluster<'_>, ann: &str) {
    assert!(cluster.good(ann, &["access", "whoami"]).starts_with("ann of tenant shop"));
    cluster.good(ann, &["access", "can-i", "write", "shop-carts", "ann/1"]);
    cluster.good(ann, &["kv", "put", "--table", "shop-carts", "ann/1", "soap"]);
    cluster.denied(ann, &["access", "can-i", "write", "shop-carts", "bob/1"]);
    cluster.denied(ann, &["kv", "put", "--table", "shop-carts", "bob/1", "soap"]);
    // Outside the tenant `*` means nothing, and a table that is there looks like one that is not.
    for table in ["default", "nowhere"] {
        cluster.denied(ann, &["access", "can-i", "read", table]);
    }
}

fn only_its_own_tables(cluster: &Cluster<'_>, ann: &str) {
    cluster.good(ann, &["apply", "-f", &cluster.table("shop-test-1", "quota: {bytes: 1Gi}")]);
    cluster.good(ann, &["apply", "-f", &cluster.table("shop-test-1", "quota: {bytes: 1Gi}, ttlSeconds: 9")]);
    cluster.denied(ann, &["apply", "-f", &cluster.table("shop-test-1", "quota: {bytes: 2Gi}")]);
    cluster.denied(ann, &["apply", "-f", &cluster.table("bank", "ttlSeconds: 0")]);
    assert!(cluster.good(ann, &["describe", "table", "shop-test-1"]).contains("shards (1)"));
    let listed = cluster.good(ann, &["get", "tables"]);
    assert!(listed.contains("shop-test-1") && listed.lines().count() == 2, "{listed}");
    for args in [
        &["apply", "-f", SHOP][..],
        &["delete", "table", "shop-carts"],
        &["get", "table", "default"],
        &["get", "shards"],
        &["get", "stores"],
        &["get", "users"],
        &["status"],
        &["forecast"],
        &["access", "token", "ann"],
        &["access", "audit"],
    ] {
        cluster.denied(ann, args);
    }
    cluster.denied("token-of-clients", &["access", "token", "ann"]);
    an_admin_does_not_shed_a_quota_by_deleting_the_table(cluster, ann);
    system_tables_are_for_administrators(cluster, ann);
}

fn system_tables_are_for_administrators(cluster: &Cluster<'_>, ann: &str) {
    let plain = std::fs::read_to_string(cluster.table("shop-test-2", "ttlSeconds: 0")).expect("read");
    let marked = plain.replace("shop-test-2", "shop-test-2, annotations: {undb.io/system: test}");
    let marked = put(cluster.dir, "marked.yaml", &marked);
    cluster.denied(ann, &["apply", "-f", &marked]);
    cluster.good(ADMIN, &["apply", "-f", &marked]);
    cluster.denied(ann, &["apply", "-f", &cluster.table("shop-test-2", "ttlSeconds: 9")]);
    cluster.denied(ann, &["delete", "table", "shop-test-2"]);
    assert!(cluster.good(ADMIN, &["delete", "table", "shop-test-2"]).contains("is being removed"));
}

fn an_admin_does_not_shed_a_quota_by_deleting_the_table(cluster: &Cluster<'_>, ann: &str) {
    cluster.denied(ann, &["delete", "table", "shop-test-1"]);
    cluster.denied(ann, &["delete", "table", "shop-test-1", "--now"]);
    cluster.denied(ann, &["set", "table", "shop-test-1", "quota=null"]);
    let without = cluster.table("shop-test-1", "ttlSeconds: 9, quota: null");
    cluster.denied(ann, &["apply", "-f", &without]);
    cluster.good(ADMIN, &["apply", "-f", &without]);
    cluster.good(ann, &["delete", "table", "shop-test-1", "--now"]);
}
