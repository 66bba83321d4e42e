//! What a role asks of its listeners and tokens, and how `undb upgrade check` reports it.

use crate::harness::{
    Certificates, Cluster, Env, Ran, Role, Roles, Setup, Shape, Tokens, command, eventually, http, must,
    patient_timeouts, undb, unused_address,
};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use undb_sdk::{Admin, Client, ErrorCode, Options};

const TOKENS: Tokens = Tokens { client: "token-of-clients", admin: "token-of-admins" };

/// Returns the settings that name the two token files.
fn token_settings(files: &Roles) -> [String; 2] {
    [("token_file", TOKENS.client), ("admin_token_file", TOKENS.admin)]
        .map(|(setting, token)| format!("{setting} = {:?}\n", files.write(setting, token)))
}

fn check(args: &[&str]) -> Ran {
    undb(&[&["upgrade", "check", "--offline"], args].concat())
}

#[test]
fn no_role_listens_to_other_machines_without_authentication_or_silently_without_tls() {
    let files = Roles::new();
    let [client, admin] = token_settings(&files);
    let both = format!("{client}{admin}");
    let store = format!("{both}dir = {:?}\ncontrol = ['127.0.0.1:1']\n", files.file("store"));
    let variable = "UNDB_ALLOW_PLAINTEXT=true";
    for (role, setting, tokens, remedy) in [
        ("meta", "listen", &both, variable),
        ("control", "listen", &both, variable),
        ("router", "listen", &both, variable),
        ("access", "listen", &both, variable),
        ("store", "listen", &store, variable),
        ("link", "listen", &admin, variable),
        ("proxy", "resp", &client, "resp_tls = false"),
        ("proxy", "http", &client, "resp_tls = false"),
        ("proxy", "grpc", &client, "resp_tls = false"),
        ("graph", "bolt", &client, "client_tls = false"),
        ("graph", "http", &client, "client_tls = false"),
        ("planner", "listen", &admin, "console_tls = false"),
    ] {
        let write =
            |rest: &str| files.write(&format!("{role}.toml"), &format!("{setting} = '0.0.0.0:0'\n{rest}"));
        let open = write(&tokens.replace(&client, "").replace(&admin, ""));
        let ran = undb(&["run", role, "--config", &open, "--allow-plaintext"]);
        assert!(ran.code == 6 && ran.stderr.contains("without authentication"), "{role}: {}", ran.stderr);

        let plain = write(tokens);
        let ran = undb(&["run", role, "--config", &plain]);
        assert!(ran.code == 6 && ran.stderr.contains(remedy), "{role}: {}", ran.stderr);
        assert!(check(&[&plain]).text().contains(remedy), "{role}");

        let mut remedied = command();
        match remedy.split_once(" = ") {
            Some(_) => drop(write(&format!("{tokens}{remedy}"))),
            None => drop(remedied.env("UNDB_ALLOW_PLAINTEXT", "true")),
        }
        let output = remedied.args(["upgrade", "check", "--offline", &plain]).output().expect("it runs");
        assert!(output.status.success(), "{role}: {output:?}");
    }

    let (dir, token) = (files.file("dev"), files.file("token_file"));
    for half in [&["--allow-plaintext"][..], &["--token-file", &token]] {
        let ran =
            undb(&[&["dev", "--dir", &dir, "--resp", "0.0.0.0:0", "--api", "127.0.0.1:0"], half].concat());
        assert!(
            ran.code == 2 && ran.stderr.contains("--token-file FILE and --allow-plaintext"),
            "{}",
            ran.stderr
        );
    }
}

#[test]
fn no_role_of_the_cluster_starts_with_one_token() {
    let files = Roles::new();
    let [client, admin] = token_settings(&files);
    let same = format!("{client}admin_{client}");
    for role in ["meta", "control", "router", "access", "store"] {
        let own = match role {
            "meta" => format!("dir = {:?}", files.file(role)),
            "store" => format!("dir = {:?}\ncontrol = ['127.0.0.1:1']", files.file(role)),
            _ => String::new(),
        };
        for tokens in [&client, &admin, &same] {
            let config =
                files.write(&format!("{role}.toml"), &format!("listen = '127.0.0.1:0'\n{tokens}{own}"));
            let ran = undb(&["run", role, "--config", &config]);
            assert!(ran.code == 6 && ran.stderr.contains("different tokens"), "{role}: {}", ran.stderr);
            assert!(check(&[&config]).text().contains("different tokens"), "{role}");
        }
    }
}

#[test]
fn the_upgrade_check_lists_every_change_of_every_file() {
    let files = Roles::new();
    let [client, _] = token_settings(&files);
    let certificates = must(Certificates::issue());
    let (ca, cert, key) = (&certificates.ca, &certificates.client.0, &certificates.client.1);
    let tls = [("ca", ca), ("cert", cert), ("key", key)]
        .map(|(name, pem)| format!("{name}_file = {:?}\n", files.write(name, pem)))
        .concat();
    let proxy =
        files.write("edge.toml", &format!("client_token_may_purge = false\n\ngone = 1\n[tls]\n{tls}"));
    let overlap = files.write("overlap", &format!("{}\n{}", TOKENS.admin, TOKENS.client));
    let url = "cold_backup_url = 'postgres://undb@192.0.2.7/undb'";
    let meta = files
        .write("meta-1.toml", &format!("{client}admin_token_file = {overlap:?}\n{url}\nelection_ms = 1"));

    let ran = check(&[&format!("proxy={proxy}"), &meta]);
    assert!(ran.code == 6 && ran.stderr.contains("make 6 changes"), "{}{}", ran.text(), ran.stderr);
    for part in [
        "edge.toml:1: this build has no setting `client_token_may_purge`",
        "edge.toml:3: this build has no setting `gone`",
        "edge.toml: resp_tls is not set",
        "meta-1.toml: election_ms",
        "meta-1.toml: cold_backup_url has no sslmode",
        "remove that token from admin_token_file",
        "--allow-unencrypted",
    ] {
        assert!(ran.text().contains(part), "{part}: {}", ran.text());
    }
    assert!(check(&[&proxy]).stderr.contains("write ROLE=FILE"));
}

#[tokio::test]
async fn a_proxy_with_a_certificate_requires_tls_by_default() {
    let (certificates, grpc) = (must(Certificates::issue()), must(unused_address()));
    let shape = Shape { members: 1, stores: 1, tokens: Some(TOKENS), descriptors: None };
    let with_default = |role: &mut Role| {
        role.config = role.config.replace("resp_tls = true", &format!("grpc = {grpc:?}"));
        Ok(Env::new())
    };
    let setup = Setup { tls: Some(&certificates), ..Setup::default() };
    let cluster = must(Cluster::launch(shape, setup, with_default).await);

    let (mut redis, mut answer) = (must(tokio::net::TcpStream::connect(cluster.resp()).await), [0; 25]);
    must(redis.write_all(b"PING\r\n").await);
    must(redis.read_exact(&mut answer).await);
    assert_eq!(&answer, b"-ERR this port speaks TLS");
    let answer = format!("{:?}", http(cluster.http(), "GET /v1/tables", "").await);
    assert!(answer.contains("speaks TLS"), "{answer}");
    let options = Options::gateway([grpc]).token(Some(TOKENS.client.into())).timeouts(patient_timeouts());
    let refused = async { Client::connect(options).await?.table("default").await }.await;
    assert!(refused.is_err_and(|error| error.to_string().contains("speaks TLS")));
}

/// Follows "Move from one token to two" of the upgrade page. This build does not start with one token, so the first step
/// runs only if `UNDB_RELEASE_BIN` names the binary of version 0.1.2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_cluster_moves_from_one_token_to_two_without_a_failed_request() {
    let (files, release) = (Roles::new(), std::env::var_os("UNDB_RELEASE_BIN").map(PathBuf::from));
    let [client_setting, admin_setting] = token_settings(&files);
    let set_admin_tokens = |lines: &[&str]| files.write("admin_token_file", &lines.join("\n"));
    set_admin_tokens(&[TOKENS.client, TOKENS.admin]);
    let configure = |role: &mut Role| {
        role.config.insert_str(0, &client_setting);
        if release.is_none() && role.role != "proxy" {
            role.config.insert_str(0, &admin_setting);
        }
        Ok(Env::new())
    };
    let shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };
    let setup = Setup { program: release.as_deref(), ..Setup::default() };
    let mut cluster = must(Cluster::launch(shape, setup, configure).await);
    let options = Options::new([cluster.endpoint()]).timeouts(patient_timeouts());
    let with = |token: &str| options.clone().token(Some(token.into()));
    let open = async || Client::connect(with(TOKENS.client)).await?.table("default").await;
    let table = eventually("the default table", async || open().await.map_err(|it| it.to_string())).await;
    eventually("a write", async || table.put("count", "0").await.map_err(|it| it.to_string())).await;
    let application = must(Admin::new(&with(TOKENS.client)));

    let (is_done, resp) = (AtomicBool::new(false), cluster.resp().to_owned());
    let load = async {
        let proxy = must(redis::Client::open(format!("redis://:{}@{resp}", TOKENS.client)));
        let config =
            redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let mut proxy = must(proxy.get_multiplexed_async_connection_with_config(&config).await);
        for n in (0_u64..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
            must(table.put("count", n.to_string()).await);
            assert_eq!(redis::cmd("GET").arg("count").query_async(&mut proxy).await, Ok(n));
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    let steps = async {
        let names: Vec<String> =
            cluster.iter().map(|it| it.name.clone()).filter(|it| it != "proxy").collect();
        let configs: Vec<PathBuf> =
            names.iter().map(|name| cluster.dir().join(format!("{name}.toml"))).collect();
        let check_files = || check(&configs.iter().filter_map(|path| path.to_str()).collect::<Vec<_>>());
        assert_eq!(check_files().code, 6);
        let unknown = format!("admin_token_file = {:?}\n", files.write("unknown", "token-of-nobody"));
        let skipped_steps = files.write("control.toml", &(client_setting.clone() + &unknown));
        let (endpoint, token_file) = (cluster.endpoint().to_owned(), files.file("token_file"));
        let ran =
            undb(&["upgrade", "check", &skipped_steps, "--endpoint", &endpoint, "--token-file", &token_file]);
        assert!(ran.code == 6 && ran.says("does not accept the first token"), "{}{}", ran.text(), ran.stderr);
        for (name, config) in names.iter().zip(&configs).filter(|_| release.is_some()) {
            must(std::fs::write(config, admin_setting.clone() + &must(std::fs::read_to_string(config))));
            must(must(cluster.process(name)).stop().await);
            must(cluster.wait_ready().await);
            let is_healthy = async || match application.status().await {
                Ok(status) if status.healthy => Ok(()),
                status => Err(format!("{status:?}")),
            };
            eventually("a healthy cluster", is_healthy).await;
        }
        for lines in [&[TOKENS.admin, TOKENS.client][..], &[TOKENS.admin]] {
            let reloads = |process: &crate::harness::Process| process.log().matches("read again").count();
            let servers = || cluster.iter().filter(|process| process.name != "proxy");
            let before: Vec<usize> = servers().map(reloads).collect();
            set_admin_tokens(lines);
            let have_reloaded =
                async || match servers().zip(&before).find(|(it, count)| reloads(it) == **count) {
                    Some((process, _)) => Err(process.name.clone()),
                    None => Ok(()),
                };
            eventually("every process to reload the file", have_reloaded).await;
        }
        let is_denied = async || match application.status().await {
            Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(()),
            status => Err(format!("{status:?}")),
        };
        eventually("the client token to lose its rights", is_denied).await;
        must(must(Admin::new(&with(TOKENS.admin))).status().await);
        assert_eq!(check_files().code, 0);
        is_done.store(true, Ordering::Relaxed);
    };
    tokio::join!(load, steps);
}
