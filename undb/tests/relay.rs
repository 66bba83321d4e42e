//! What the proxies of a table share through its relay: messages, wake-ups and cursors. Stores and proxies are processes.

use crate::harness::roles::Roles;
use crate::harness::store::{eventually, healthy, start_cluster};
use crate::harness::{Dev, until};
use redis::{Commands, Connection, RedisResult};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::block_in_place;

/// Less than the period in which blocked clients check their keys without a wake-up.
const READ_TIMEOUT: Duration = Duration::from_secs(25);

fn try_connect(url: &str) -> RedisResult<Connection> {
    let connection = redis::Client::open(url)?.get_connection_with_timeout(READ_TIMEOUT)?;
    connection.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(connection)
}

fn connect(proxy: &str) -> Connection {
    try_connect(&format!("redis://{proxy}")).expect("a connection")
}

fn publish(connection: &mut Connection, channel: &str, text: &str) -> RedisResult<u64> {
    connection.publish(channel, text)
}

fn next_message(subscriber: &mut redis::PubSub<'_>) -> RedisResult<String> {
    subscriber.get_message()?.get_payload()
}

fn scan(connection: &mut Connection, cursor: u64, keys: &mut BTreeSet<String>) -> u64 {
    let (next, page): (u64, Vec<String>) =
        redis::cmd("SCAN").arg(cursor).arg("COUNT").arg(5).query(connection).expect("a page");
    keys.extend(page);
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_proxies_share_messages_wake_ups_and_cursors_while_the_relays_store_is_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    let (control, admin, _) = start_cluster(dir.path(), 60_000, 0).await;
    let api = control.address.to_string();
    let [first, second, stores @ ..] =
        [(); 5].map(|()| undb_runtime::listen::unused_address().expect("a free port").to_string());
    let mut roles = Roles::new();
    for (n, listen) in stores.iter().enumerate() {
        let raft = "[raft]\nheartbeat_ms = 200\nelection_min_ms = 1000\nelection_max_ms = 2000";
        let own = format!("listen = {listen:?}\ndir = \"${{TEST_DIR}}/store-{n}\"\nheartbeat_ms = 200");
        roles.write(&format!("store-{n}.toml"), &format!("{own}\ncontrol = [{api:?}]\n{raft}\n"));
        roles.start(&format!("store-{n}"));
    }
    healthy(&admin).await;
    for (name, resp) in [("proxy-1", &first), ("proxy-2", &second)] {
        roles.write(
            &format!("{name}.toml"),
            &format!("resp = {resp:?}\nhttp = \"127.0.0.1:0\"\nendpoints = [{api:?}]\n"),
        );
        roles.start(name);
    }
    let relay = eventually("the leader of the only shard", async || {
        let status = admin.status().await.map_err(|error| error.to_string())?;
        let leader =
            status.stores.iter().find(|store| store.leaders > 0).and_then(|store| store.store.as_ref());
        let position = leader.and_then(|leader| stores.iter().position(|address| *address == leader.address));
        position.ok_or_else(|| format!("{status:?}"))
    })
    .await;

    block_in_place(|| {
        for proxy in [&first, &second] {
            until("the proxy serves", || try_connect(&format!("redis://{proxy}")).is_ok());
        }
        let (mut writer, mut reader, mut listening) = (connect(&first), connect(&second), connect(&second));
        let mut subscriber = listening.as_pubsub();
        subscriber.psubscribe("news.*").expect("subscribed");
        assert_eq!(publish(&mut writer, "news.a", "first"), Ok(1));
        assert_eq!(next_message(&mut subscriber), Ok("first".into()));

        let names: BTreeSet<String> = (0..20).map(|n| format!("key{n}")).collect();
        let pairs: Vec<_> = names.iter().map(|name| (name, 1)).collect();
        redis::cmd("MSET").arg(&pairs).exec(&mut writer).expect("written");
        let mut scanned = BTreeSet::new();
        let cursor = scan(&mut writer, 0, &mut scanned);

        let mut worker = connect(&second);
        let mut pop = move || redis::cmd("BLPOP").arg("jobs").arg(0).query::<(String, String)>(&mut worker);
        let popping = std::thread::spawn(move || [pop(), pop()].map(|popped| popped.expect("a job").1));
        let mut wait_until_blocked = || {
            until("the worker is blocked", || {
                let info: String = redis::cmd("INFO").arg("clients").query(&mut reader).expect("INFO");
                info.contains("blocked_clients:1") && reader.llen("jobs") == Ok(0)
            });
        };
        wait_until_blocked();
        assert_eq!(writer.rpush("jobs", "before"), Ok(1));
        wait_until_blocked();

        roles.kill(&format!("store-{relay}"));
        let texts: Vec<String> = (0..20).map(|n| n.to_string()).collect();
        for text in &texts {
            publish(&mut writer, "news.b", text).expect("the command waits for the new relay");
        }
        texts.iter().for_each(|text| assert_eq!(next_message(&mut subscriber).as_ref(), Ok(text)));
        assert_eq!(writer.rpush("jobs", "after"), Ok(1));
        assert_eq!(popping.join().expect("no panic"), ["before", "after"]);

        let mut cursor = scan(&mut reader, cursor, &mut scanned);
        while cursor != 0 {
            cursor = scan(&mut writer, cursor, &mut scanned);
            std::mem::swap(&mut writer, &mut reader);
        }
        assert_eq!(scanned, names);
        roles.all_run();
    });
}

const POLICY: &str = "\
apiVersion: undb.io/v1alpha1
kind: Tenant
metadata: {name: shop}
spec: {tables: [default]}
---
apiVersion: undb.io/v1alpha1
kind: AccessPolicy
metadata: {name: staff}
spec:
  tenant: shop
  subjects: [{user: ann}]
  rules: [{tables: [default], prefixes: [ann/], role: write}]
";

#[test]
fn a_user_reaches_only_its_own_channels_and_connections() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).expect("written");
        dir.path().join(name).to_string_lossy().into_owned()
    };
    let (token, policy) = (file("token", "token-of-the-cluster"), file("policy.yaml", POLICY));
    let dev = Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &["--token-file", &token]);
    let admin_token = dir.path().join("data/admin-token").display().to_string();
    let administer = |args: &[&str]| dev.good(&[args, &["--token-file", &admin_token]].concat());
    until("the level allows tenants", || {
        dev.run(&["apply", "-f", &policy, "--token-file", &admin_token]).code == 0
    });
    administer(&["access", "add-user", "ann", "--tenant", "shop"]);
    let secret = administer(&["access", "token", "ann", "--ttl", "1d"]);
    let log_in = |secret: &str| {
        let mut connection = connect(&dev.resp);
        redis::cmd("AUTH").arg(secret.trim()).exec(&mut connection).expect("logged in");
        connection
    };
    let (mut owner, mut ann, mut listening) =
        (log_in("token-of-the-cluster"), log_in(&secret), log_in(&secret));

    let is_refused = |error: redis::RedisError| error.code() == Some("NOPERM");
    assert!(publish(&mut ann, "bob/news", "no").is_err_and(is_refused));
    assert!(redis::cmd("SUBSCRIBE").arg("bob/news").exec(&mut ann).is_err_and(is_refused));
    let listed: String = redis::cmd("CLIENT").arg("LIST").query(&mut ann).expect("listed");
    assert_eq!((listed.lines().count(), listed.matches("user=ann").count()), (2, 2), "{listed}");
    assert_eq!(redis::cmd("CLIENT").arg(&["KILL", "USER", "default"]).query(&mut ann), Ok(0));

    let mut subscriber = listening.as_pubsub();
    subscriber.psubscribe("*").expect("subscribed");
    publish(&mut owner, "bob/news", "secret").expect("published");
    publish(&mut ann, "ann/news", "own").expect("published");
    assert_eq!(next_message(&mut subscriber), Ok("own".into()));

    let id = undb_access::token_id(&undb_access::token_hash(secret.trim()));
    administer(&["access", "revoke", "ann", &id]);
    until("the proxy knows of the revocation", || publish(&mut ann, "ann/other", "own").is_err());
    publish(&mut owner, "ann/news", "too late").expect("published");
    let ended = loop {
        match next_message(&mut subscriber) {
            Ok(text) => assert_eq!(text, "own"),
            Err(error) => break error,
        }
    };
    assert!(!ended.is_timeout(), "the subscriber is disconnected: {ended}");
}
