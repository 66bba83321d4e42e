//! `undb import` from a real redis-server and from its snapshots.

#[path = "../../router/rdb/tests/redis_server.rs"]
pub mod redis_server;

use crate::harness::{Dev, shared, until};
use redis::Value;
use redis_server::{RedisServer, call, content, keys_of_every_type, run};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

const EXPIRY_MS: i64 = 4_102_444_800_000;

fn assert_same_keys(server: &mut RedisServer, proxy: &mut redis::Connection) {
    let keys: Vec<String> = redis::from_redis_value(server.run("KEYS *")).expect("names");
    assert_eq!(run(proxy, "DBSIZE"), Value::Int(keys.len() as i64));
    for key in keys {
        assert_eq!(
            content(&key, |words| call(proxy, words)),
            content(&key, |words| server.call(words)),
            "{key}"
        );
        match (call(proxy, &["PEXPIRETIME", &key]), server.call(&["PEXPIRETIME", &key])) {
            // From a running server, the remaining time is copied.
            (Value::Int(ours), Value::Int(theirs)) => {
                assert!(ours.abs_diff(theirs) < 60_000, "{key}: {ours}")
            }
            other => panic!("{key}: {other:?}"),
        }
    }
}

#[test]
fn every_type_is_imported_from_a_snapshot_and_from_a_running_server() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    std::fs::write(path("cert.pem"), certified.cert.pem()).expect("written");
    std::fs::write(path("key.pem"), certified.signing_key.serialize_pem()).expect("written");
    let [port, tls_port] =
        [(); 2].map(|()| undb_runtime::listen::unused_address().expect("a port").port().to_string());
    let (cert, key) = (path("cert.pem"), path("key.pem"));
    let tls = [
        "--tls-port",
        &tls_port,
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let Some(mut server) = RedisServer::start(&[&["--port", &port][..], &tls].concat()) else { return };
    server.run(&[keys_of_every_type(4), keys_of_every_type(1500)].join("\n"));
    for key in ["string:4", "list:4", "hash:4", "hash:1500", "zset:1500", "stream:1500"] {
        server.run(&format!("PEXPIREAT {key} {EXPIRY_MS}"));
    }
    server.run("SADD {tag}:set a\nSET {tag}:string b\nSELECT 3\nSET other 3\nSELECT 0\nCONFIG SET requirepass se/cret");
    let dev = Dev::start(&dir.path().join("data"));
    let client = redis::Client::open(format!("redis://{}", dev.resp)).expect("a valid URL");
    let mut proxy = client.get_connection().expect("the proxy");
    let rejected = path("rejected.jsonl");
    let import = |args: &[&str]| dev.run(&[&["import", "--rejected", &rejected][..], args].concat());

    // The checksum is verified before the first write, and the content identifies the format.
    let mut snapshot = std::fs::read(server.save()).expect("the snapshot");
    std::fs::write(path("snapshot"), &snapshot).expect("written");
    *snapshot.last_mut().expect("not empty") ^= 1;
    std::fs::write(path("corrupt.rdb"), &snapshot).expect("written");
    let corrupt = import(&[&path("corrupt.rdb")]);
    assert!(corrupt.code == 6 && corrupt.stderr.contains("checksum"), "{}", corrupt.stderr);
    assert_eq!(run(&mut proxy, "DBSIZE"), Value::Int(0));
    let from_file = import(&[&path("snapshot")]);
    assert!(
        from_file.code == 10 && from_file.stderr.contains("database 3 has 1 key"),
        "{}",
        from_file.stderr
    );
    assert_same_keys(&mut server, &mut proxy);
    let mistyped = import(&["--database", "5", &path("snapshot")]);
    assert!(mistyped.code == 5 && mistyped.stderr.contains("has no keys"), "{}", mistyped.stderr);

    // A second import replaces each key as a whole, whatever its type was.
    server.run("HDEL hash:1500 f7\nSET set:1500 text\nDEL string:4\nRPUSH string:4 a\nPERSIST zset:1500");
    let denied = import(&[&format!("redis://:mistaken@127.0.0.1:{port}")]);
    assert!(denied.code == 4 && !denied.stderr.contains("mistaken"), "{}", denied.stderr);
    let live = import(&[&format!("redis://:se%2Fcret@127.0.0.1:{port}/0")]);
    assert!(live.code == 0 && live.stderr.contains("16 keys imported"), "{}", live.stderr);
    assert_same_keys(&mut server, &mut proxy);

    let secure =
        import(&["--redis-ca-file", &cert, &format!("rediss://default:se%2Fcret@127.0.0.1:{tls_port}/3")]);
    assert_eq!(secure.code, 0, "{}", secure.stderr);
    assert_eq!(run(&mut proxy, "GET other"), Value::BulkString(b"3".to_vec()));

    let newer = include_bytes!("../../router/rdb/tests/golden/redis-8.8.rdb");
    let piped = dev.run_fed(&["import", "--rejected", &rejected, "--format", "rdb", "-"], newer);
    assert_eq!(piped.code, 0, "{}", piped.stderr);
    let expiries = Value::Array(vec![Value::Int(4_102_444_800_000), Value::Int(-1)]);
    assert_eq!(run(&mut proxy, "HPEXPIRETIME expiring FIELDS 2 f g"), expiries);
    assert_eq!(run(&mut proxy, "XLEN stream"), Value::Int(2));
}

#[test]
fn a_replica_that_has_never_synchronized_is_refused() {
    let [port, primary_port] =
        [(); 2].map(|()| undb_runtime::listen::unused_address().expect("a port").port().to_string());
    let Some(_replica) = RedisServer::start(&["--port", &port, "--replicaof", "127.0.0.1", &primary_port])
    else {
        return;
    };
    let dir = tempfile::tempdir().expect("temp dir");
    let rejected = dir.path().join("rejected.jsonl").display().to_string();
    let refused =
        shared::dev().run(&["import", "--rejected", &rejected, &format!("redis://127.0.0.1:{port}")]);
    assert!(refused.code == 3 && refused.says("has not finished synchronizing"), "{refused}");
}

/// Forwards connections to a port, one after the other, and closes the first one that sends DUMP, after it has called
/// `before_hanging_up`. Returns its own address.
fn forwarder_that_hangs_up_once(port: &str, before_hanging_up: impl Fn() + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, target) = (listener.local_addr().expect("bound").to_string(), format!("127.0.0.1:{port}"));
    std::thread::spawn(move || {
        let (mut has_hung_up, mut request) = (false, [0; 4096]);
        for mut client in listener.incoming().map_while(Result::ok) {
            let mut server = TcpStream::connect(&target).expect("the server");
            let [mut from, mut to] = [&server, &client].map(|stream| stream.try_clone().expect("a handle"));
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            while let Ok(len @ 1..) = client.read(&mut request) {
                if !has_hung_up && request[..len].windows(4).any(|word| word == b"DUMP") {
                    has_hung_up = true;
                    before_hanging_up();
                    break;
                }
                server.write_all(&request[..len]).expect("forwarded");
            }
            let _ = (client.shutdown(Shutdown::Both), server.shutdown(Shutdown::Both));
        }
    });
    address
}

#[test]
fn a_cluster_replica_a_lost_connection_and_a_pinned_certificate_do_not_stop_an_import() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = |name: &str| dir.path().join(name).display().to_string();
    // Like those of `openssl req -x509`, these certificates are CAs without a host name.
    for name in ["server", "other"] {
        let (key, mut params) =
            (rcgen::KeyPair::generate().expect("a key"), rcgen::CertificateParams::default());
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        std::fs::write(path(name), params.self_signed(&key).expect("a certificate").pem()).expect("written");
        std::fs::write(path(&format!("{name}.key")), key.serialize_pem()).expect("written");
    }
    let [primary_port, primary_bus, port, bus, tls_port] =
        [(); 5].map(|()| undb_runtime::listen::unused_address().expect("a port").port().to_string());
    let node = |port: &str, bus: &str, more: &[&str]| {
        let cluster = [
            "--port",
            port,
            "--cluster-port",
            bus,
            "--cluster-enabled",
            "yes",
            "--repl-diskless-sync-delay",
            "0",
        ];
        RedisServer::start(&[&cluster[..], more].concat())
    };
    let (cert, key) = (path("server"), path("server.key"));
    let tls = [
        "--tls-port",
        &tls_port,
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-auth-clients",
        "no",
    ];
    let (Some(mut primary), Some(mut replica)) =
        (node(&primary_port, &primary_bus, &[]), node(&port, &bus, &tls))
    else {
        return;
    };
    let dev = shared::dev();
    dev.good(&["create", "table", "import-redis"]);
    let rejected = path("rejected.jsonl");
    let import = |args: &[&str]| {
        dev.run(&[&["import", "--table", "import-redis", "--rejected", &rejected][..], args].concat())
    };
    primary.run("CLUSTER ADDSLOTSRANGE 0 5460");
    let primary_url = format!("redis://127.0.0.1:{primary_port}");
    let part = import(&[&primary_url]);
    assert!(part.code == 6 && part.says("lack slots 5461 to 16383"), "{part}");
    assert_eq!(import(&["--allow-incomplete", &primary_url]).code, 0);

    primary.run("CLUSTER ADDSLOTSRANGE 5461 16383");
    replica.run(&format!("CLUSTER MEET 127.0.0.1 {primary_port} {primary_bus}"));
    let id: String = redis::from_redis_value(primary.run("CLUSTER MYID")).expect("an id");
    until("the replica knows its primary", || replica.call(&["CLUSTER", "REPLICATE", &id]) == Value::Okay);
    until("the primary takes writes", || primary.call(&["SET", "a", "1"]) == Value::Okay);
    replica.run("READONLY");
    until("the replica has the key", || replica.call(&["EXISTS", "a"]) == Value::Int(1));

    let interrupted = import(&[&format!("redis://{}", forwarder_that_hangs_up_once(&port, || {}))]);
    assert!(interrupted.code == 0 && interrupted.says("1 key imported"), "{interrupted}");
    let url = format!("rediss://127.0.0.1:{tls_port}");
    let pinned = import(&["--redis-ca-file", &cert, &url]);
    assert!(pinned.code == 0 && pinned.says("1 key imported"), "{pinned}");
    let refused = import(&["--redis-ca-file", &path("other"), &url]);
    assert!(refused.code == 3 && refused.says("its certificate"), "{refused}");

    let twice = import(&[&primary_url, &format!("redis://127.0.0.1:{port}")]);
    assert!(twice.code == 10 && twice.says(&format!("replaced {primary_url} (`a`)")), "{twice}");
    let client = redis::Client::open(primary_url.as_str()).expect("a valid URL");
    let write = move || drop(run(&mut client.get_connection().expect("the primary"), "INCR a"));
    let written = import(&[&format!("redis://{}", forwarder_that_hangs_up_once(&primary_port, write))]);
    assert!(written.code == 10 && written.says("got writes during the import"), "{written}");
    primary.run("ACL SETUSER default -info");
    let blind = import(&[&primary_url]);
    assert!(blind.code == 4 && blind.says("allow INFO"), "{blind}");
}
