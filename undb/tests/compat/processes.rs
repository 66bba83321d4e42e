//! The fixtures open after a full stop with one process for each role, and their metadata can be rebuilt.

use super::{
    Endpoints, assert_same_records, fixtures, fixtures_with, read, records, reserve_addresses, unpack,
};
use crate::harness::{Roles, undb, until};
use std::path::Path;

/// Guards the ports 7491 to 7496, which the configuration files in `machines/` name.
const MACHINES_LOCK_PORT: u16 = 7490;

fn address() -> String {
    undb_runtime::listen::unused_address().expect("a free port").to_string()
}

/// Starts every role on the directory of an `undb dev`. The metadata member gets the SQL copy of that directory.
fn start_roles(data: &Path) -> (Roles, Endpoints) {
    let [meta, control, router, api, resp, http, bolt, graph_http] = [(); 8].map(|()| address());
    let data = data.display();
    let mut configs = vec![
        (
            "meta".to_owned(),
            format!(
                "listen = '{meta}'\ndir = '{data}/control/meta'\ncold_backup_url = 'sqlite:{data}/metadata.sqlite'"
            ),
        ),
        ("control".into(), format!("listen = '{control}'\nmeta = ['{meta}']")),
        ("router".into(), format!("listen = '{router}'\nmeta = ['{meta}']")),
        ("access".into(), format!("listen = '{api}'\nmeta = ['{meta}']\nrouters = ['{router}']")),
        (
            "proxy".into(),
            format!("resp = '{resp}'\nhttp = '{http}'\nendpoints = ['{api}']\ntables = ['default', '*']"),
        ),
        ("graph".into(), format!("bolt = '{bolt}'\nhttp = '{graph_http}'\nendpoints = ['{api}']")),
    ];
    configs.extend((1..=3).map(|n| {
        let config = format!("listen = '127.0.0.1:0'\ndir = '{data}/store-{n}'\nzone = 'zone-{n}'");
        (format!("store-{n}"), format!("{config}\ncontrol = ['{control}']"))
    }));
    let mut roles = Roles::new();
    for (name, config) in configs {
        roles.write(&format!("{name}.toml"), &config);
        roles.start(&name);
    }
    (roles, Endpoints { api, resp, graph_http })
}

/// Waits until the cluster is healthy at this build's level, and its proxies listen.
fn wait_until_raised(roles: &mut Roles, cluster: &Endpoints, release: &str) {
    until(&format!("a healthy cluster of {release} at the newest level"), || {
        roles.all_run();
        // `undb dev` also ran these two roles.
        for role in ["planner", "link"] {
            cluster.run(&["status", "retire", role]);
        }
        let status = cluster.run(&["status", "--json"]);
        let level = serde_json::from_str::<serde_json::Value>(&status.text())
            .map(|mut status| status["level"].take());
        status.code == 0
            && level.is_ok_and(|level| level == undb_types::LEVEL)
            && [&cluster.resp, &cluster.graph_http].iter().all(|at| std::net::TcpStream::connect(at).is_ok())
    });
}

/// `the_data_directory_of_each_release_opens_with_every_record` opens the same data in one process.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn the_data_of_each_release_opens_in_separate_processes() {
    for (release, archive) in fixtures() {
        let fixture = unpack(&archive);
        let (mut roles, cluster) = start_roles(&fixture.path().join("data"));
        wait_until_raised(&mut roles, &cluster, &release);
        assert_same_records(&cluster, &release, fixture.path(), None);
    }
}

/// Restored metadata has the level of its SQL copy. The tests in `recover` rebuild the metadata of the current level.
#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn the_sql_copy_of_each_release_rebuilds_its_metadata() {
    for (release, fixture) in fixtures_with("data/metadata.sqlite") {
        let data = fixture.path().join("data");
        std::fs::remove_dir_all(data.join("control")).expect("removed");
        let (mut roles, cluster) = start_roles(&data);
        let config = roles.file("meta.toml");
        until(&format!("the rebuild of {release}"), || {
            undb(&["meta", "recover", "--config", &config, "--yes", "--reason", "test"]).code == 0
        });
        until("the normal mode", || cluster.run(&["mode", "lively", "--reason", "recovered"]).code == 0);
        wait_until_raised(&mut roles, &cluster, &release);
        assert_same_records(&cluster, &release, fixture.path(), None);
    }
}

#[test]
fn three_metadata_members_keep_their_encrypted_tables_users_and_backups() {
    let _ports = reserve_addresses(MACHINES_LOCK_PORT);
    for (release, fixture) in fixtures_with("machines") {
        let dir = fixture.path().join("machines");
        let path = |name: &str| dir.join(name).to_string_lossy().into_owned();
        let mut roles = Roles::new();
        for name in
            ["meta-1", "meta-2", "meta-3", "control", "router", "access", "store-1", "store-2", "store-3"]
        {
            roles.write(&format!("{name}.toml"), &read(dir.join(format!("{name}.toml"))));
            roles.start_with(name, &[("TEST_DIR", &path(""))]);
        }
        let run = |user: &str, args: &[&str]| {
            undb(
                &[args, &["--endpoint", "127.0.0.1:7496", "--token-file", &path(&format!("{user}.token"))]]
                    .concat(),
            )
        };
        let good = |user: &str, args: &[&str]| {
            let ran = run(user, args);
            assert_eq!(ran.code, 0, "{args:?} with {release}: {}", ran.stderr);
            ran.text()
        };
        until(&format!("a healthy cluster of {release}"), || {
            roles.all_run();
            run("admin", &["status"]).code == 0
        });
        let expected = read(dir.join("carts.jsonl"));
        assert_eq!(good("client", &["kv", "scan", "--json", "--table", "carts"]), expected, "{release}");
        assert_eq!(good("ann", &["kv", "get", "--table", "carts", "ann/1"]).trim(), "soap", "{release}");
        assert_eq!(run("ann", &["kv", "get", "--table", "carts", "bob/1"]).code, 4, "{release}");
        assert!(good("admin", &["get", "tenants"]).contains("tables=1/2"), "{release}");

        let (backup, keys) = (path("backup"), path("keys"));
        let restore = ["restore", &backup, "latest", "--table", "carts", "--as", "restored"];
        good("admin", &[&restore[..], &["--encryption-key-file", &keys]].concat());
        let restored = good("client", &["kv", "scan", "--json", "--table", "restored"]);
        assert_eq!(records(&restored, Some("version")), records(&expected, Some("version")), "{release}");
    }
}
