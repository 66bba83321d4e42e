//! Subscribers, blocked clients and introspection, through whole connections to a table in memory.

use crate::connection::Connection;
use crate::server::Shared;
use crate::session::Session;
use crate::tests::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{sleep, timeout};
use undb_runtime::Shutdown;

/// With the paused clock, this passes only when nothing else can happen.
const QUIET: Duration = Duration::from_millis(10);

struct Proxy {
    shared: Arc<Shared>,
    shutdown: Shutdown,
    last_id: u64,
}

struct Peer(DuplexStream);

impl Proxy {
    fn new() -> Self {
        Self {
            shared: Client::new(None).shared.clone(),
            shutdown: Shutdown::new(Duration::from_secs(1)),
            last_id: 0,
        }
    }

    fn connect(&mut self) -> Peer {
        self.last_id += 1;
        let (ours, theirs) = tokio::io::duplex(64 << 10);
        let mut session = Session::new(self.shared.clone(), self.last_id);
        let port = 5000 + self.last_id as u16;
        session.set_addresses(([10, 0, 0, 9], port).into(), Some(([10, 0, 0, 1], 7379).into()));
        tokio::spawn(Connection::new(theirs, None, session, self.shared.clone()).run(self.shutdown.clone()));
        Peer(ours)
    }
}

impl Peer {
    /// Returns what has arrived, with line ends shown as blanks, and `EOF` if the connection was closed.
    async fn read(&mut self) -> String {
        let mut bytes = Vec::new();
        while let Ok(read) = timeout(QUIET, self.0.read_buf(&mut bytes)).await {
            if read.expect("readable") == 0 {
                bytes.extend(b"EOF");
                break;
            }
        }
        String::from_utf8_lossy(&bytes).trim_end().replace("\r\n", " ")
    }

    async fn ask(&mut self, lines: &str) -> String {
        self.0.write_all(format!("{lines}\r\n").as_bytes()).await.expect("open");
        self.read().await
    }

    async fn expect(&mut self, script: &[(&str, &str)]) {
        for (lines, want) in script {
            assert_eq!(self.ask(lines).await, *want, "{lines}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_resp2_subscriber_gets_messages_and_may_send_little_else() {
    let mut proxy = Proxy::new();
    let (mut subscriber, mut publisher) = (proxy.connect(), proxy.connect());
    subscriber
        .expect(&[
            ("UNSUBSCRIBE", "*3 $11 unsubscribe $-1 :0"),
            ("SUBSCRIBE a b a", "*3 $9 subscribe $1 a :1 *3 $9 subscribe $1 b :2 *3 $9 subscribe $1 a :2"),
            ("PSUBSCRIBE a*", "*3 $10 psubscribe $2 a* :3"),
            ("SSUBSCRIBE a", "*3 $10 ssubscribe $1 a :1"),
            ("PING", "*2 $4 pong $0"),
        ])
        .await;
    assert!(subscriber.ask("GET a").await.starts_with("-ERR Can't execute 'get': only"));
    publisher
        .expect(&[
            ("PUBLISH a 1\r\nSPUBLISH a 2\r\nPUBLISH c 3", ":2 :1 :0"),
            ("PUBSUB NUMSUB a c\r\nPUBSUB NUMPAT\r\nPUBSUB CHANNELS b*", "*4 $1 a :1 $1 c :0 :1 *1 $1 b"),
            ("SELECT second\r\nPUBLISH a 4\r\nSELECT 0", "+OK :0 +OK"),
        ])
        .await;
    let messages = "*3 $7 message $1 a $1 1 *4 $8 pmessage $2 a* $1 a $1 1 *3 $8 smessage $1 a $1 2";
    assert_eq!(subscriber.read().await, messages);
    let unsubscribed = "*3 $11 unsubscribe $1 a :2 *3 $11 unsubscribe $1 b :1";
    subscriber.expect(&[("UNSUBSCRIBE", unsubscribed), ("RESET\r\nGET a", "+RESET $-1")]).await;
    publisher.expect(&[("PUBLISH a 5\r\nSPUBLISH a 6", ":0 :0")]).await;
}

#[tokio::test(start_paused = true)]
async fn a_resp3_subscriber_gets_pushes_and_only_from_committed_transactions() {
    let mut proxy = Proxy::new();
    let (mut subscriber, mut publisher) = (proxy.connect(), proxy.connect());
    subscriber.ask("HELLO 3").await;
    subscriber.expect(&[("SUBSCRIBE a", ">3 $9 subscribe $1 a :1"), ("WATCH k\r\nPING", "+OK +PONG")]).await;
    publisher.ask("MULTI\r\nSET k 1\r\nPUBLISH a yes\r\nEXEC").await;
    assert_eq!(subscriber.read().await, ">3 $7 message $1 a $3 yes");
    subscriber.expect(&[("MULTI\r\nPUBLISH a no\r\nEXEC", "+OK +QUEUED _")]).await;
    assert!(subscriber.ask("SELECT second\r\nSUBSCRIBE b").await.contains("unsubscribe from them first"));
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_does_not_read_is_disconnected() {
    let mut proxy = Proxy::new();
    let (mut subscriber, mut publisher) = (proxy.connect(), proxy.connect());
    subscriber.ask("SUBSCRIBE a").await;
    let publish = format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\na\r\n$4000000\r\n{}", "x".repeat(4_000_000));
    // One message is in the output, and eight fit into the inbox.
    for _ in 0..10 {
        assert_eq!(publisher.ask(&publish).await, ":1");
    }
    assert_eq!(publisher.ask("PUBSUB NUMSUB a").await, "*2 $1 a :0");
    assert!(subscriber.read().await.ends_with("EOF"));
    assert_eq!(proxy.shared.room.bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_blocked_client_gets_earlier_replies_and_its_later_commands_wait() {
    let mut proxy = Proxy::new();
    let (mut worker, mut other) = (proxy.connect(), proxy.connect());
    assert_eq!(worker.ask("SET a 1\r\nBLPOP jobs 0\r\nGET a").await, "+OK");
    sleep(Duration::from_secs(120)).await;
    assert!(other.ask("INFO clients").await.contains("blocked_clients:1"));
    other.expect(&[("SET a 2\r\nRPUSH jobs x", "+OK :1")]).await;
    assert_eq!(worker.read().await, "*2 $4 jobs $1 x $1 2");
    assert!(other.ask("INFO clients").await.contains("blocked_clients:0"));

    for (unblock, reply) in [
        ("CLIENT UNBLOCK 1", "*-1"),
        ("CLIENT UNBLOCK 1 ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        assert_eq!(worker.ask("BLPOP jobs 0").await, "");
        other.expect(&[(unblock, ":1"), (unblock, ":0")]).await;
        assert_eq!(worker.read().await, reply);
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_client_that_leaves_takes_nothing_and_delays_no_shutdown() {
    let mut proxy = Proxy::new();
    let (mut leaving, mut killed, mut staying, mut other) =
        (proxy.connect(), proxy.connect(), proxy.connect(), proxy.connect());
    leaving.ask("BLPOP jobs 0\r\nSET behind 1").await;
    killed.ask("BLPOP jobs 0").await;
    staying.ask("BLPOP never 0").await;
    drop(leaving);
    other
        .expect(&[
            ("CLIENT KILL ADDR 10.0.0.9:5002", ":1"),
            ("RPUSH jobs x", ":1"),
            ("LLEN jobs\r\nGET behind", ":1 $-1"),
        ])
        .await;
    assert_eq!(killed.read().await, "EOF");
    proxy.shutdown.begin();
    assert_eq!(staying.read().await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn info_counts_keys_and_commands() {
    let mut client = Proxy::new().connect();
    client.ask("SET a 1 EX 100\r\nHSET h f 1 g 2\r\nGET a\r\nMGET a b c").await;
    let keyspace = client.ask("INFO keyspace").await;
    assert!(
        keyspace.contains(" db0:keys=2,expires=1,avg_ttl=") && !keyspace.contains("redis_version"),
        "{keyspace}"
    );
    let all = client.ask("INFO all").await;
    for want in [
        "total_commands_processed:6 ",
        "keyspace_hits:2 ",
        "keyspace_misses:2 ",
        "cmdstat_get:calls=1,",
        "table_db2:second",
    ] {
        assert!(all.contains(want), "{want} in {all}");
    }
}

#[tokio::test(start_paused = true)]
async fn clients_can_inspect_the_server_and_each_other() {
    let mut proxy = Proxy::new();
    let (mut client, mut other) = (proxy.connect(), proxy.connect());
    other.ask("CLIENT SETNAME worker\r\nSUBSCRIBE a").await;
    let listed = client.ask("CLIENT LIST TYPE pubsub").await;
    let want = "id=2 addr=10.0.0.9:5002 laddr=10.0.0.1:7379 name=worker age=0 idle=0 flags=P db=0 sub=1 ";
    assert!(listed.contains(want) && !listed.contains("id=1"), "{listed}");
    assert!(client.ask("CLUSTER SLOTS").await.starts_with("*1 *3 :0 :16383 *4 $8 10.0.0.1 :7379 $40 "));
    client
        .expect(&[
            // The first value is the test vector of the Redis Cluster specification.
            ("CLUSTER KEYSLOT 123456789\r\nCLUSTER KEYSLOT x{123456789}", ":12739 :12739"),
            ("CONFIG GET MAXMEMORY-*", "*2 $16 maxmemory-policy $10 noeviction"),
            ("COMMAND GETKEYS MSET a 1 b 2", "*2 $1 a $1 b"),
            ("COMMAND GETKEYS EVAL script 1 a b", "*1 $1 a"),
            ("CLIENT KILL TYPE normal", ":0"),
            ("CLIENT KILL 10.0.0.9:1", "-ERR No such client"),
        ])
        .await;
    for command in ["CLIENT", "COMMAND", "CLUSTER", "CONFIG", "PUBSUB", "SLOWLOG", "LATENCY"] {
        assert!(client.ask(&format!("{command} HELP")).await.ends_with("+HELP"), "{command}");
    }
    client.expect(&[("CLIENT KILL USER default SKIPME no", ":2 EOF")]).await;
    assert_eq!(other.read().await, "EOF");
}

#[tokio::test(start_paused = true)]
async fn a_library_that_detects_clusters_finds_none() {
    let mut proxy = Proxy::new();
    for (greeting, is_cluster) in [
        ("SENTINEL MASTERS", false),
        ("CLIENT SETINFO lib-name SE.Redis", false),
        ("CLIENT SETINFO LIB-NAME rueidis", false),
        ("CLIENT SETINFO LIB-NAME valkey-py", true),
    ] {
        let mut client = proxy.connect();
        client.ask(greeting).await;
        for subcommand in ["NODES", "SLOTS", "SHARDS"] {
            let reply = client.ask(&format!("CLUSTER {subcommand}")).await;
            assert_eq!(
                reply != "-ERR This instance has cluster support disabled",
                is_cluster,
                "{greeting}: {reply}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn commands_run_without_replies_after_client_reply_off() {
    let mut client = Proxy::new().connect();
    client
        .expect(&[
            ("SET a 1\r\nGET a\r\nCLIENT REPLY OFF\r\nINCR a\r\nGET a\r\nRPUSH l x y\r\nNOPE", "+OK $1 1"),
            ("CLIENT REPLY SKIP\r\nSELECT 0\r\nBLPOP l 0\r\nMULTI\r\nINCR a\r\nEXEC", ""),
            ("CLIENT REPLY ON\r\nGET a\r\nLLEN l", "+OK $1 3 :1"),
            ("CLIENT REPLY SKIP\r\nINCR a\r\nINCR a", ":5"),
            ("CLIENT REPLY SKIP\r\nSELECT 0\r\nPING", "+PONG"),
            ("CLIENT REPLY OFF\r\nSUBSCRIBE c", "*3 $9 subscribe $1 c :1"),
            ("RESET\r\nCLIENT REPLY MAYBE", "+RESET -ERR syntax error"),
        ])
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_transaction_may_select_a_table() {
    let mut client = Proxy::new().connect();
    client
        .expect(&[
            ("MULTI\r\nSELECT 0\r\nINCR a\r\nEXEC", "+OK +QUEUED +QUEUED *2 +OK :1"),
            ("MULTI\r\nSELECT 2\r\nINCR a\r\nEXEC\r\nINCR a", "+OK +QUEUED +QUEUED *2 +OK :1 :2"),
        ])
        .await;
}

#[tokio::test(start_paused = true)]
async fn long_lists_of_names_and_filters_are_refused() {
    let mut client = Proxy::new().connect();
    for (command, repeated) in [("COMMAND INFO", " get"), ("CLIENT KILL", " TYPE normal")] {
        let reply = client.ask(&format!("{command}{}", repeated.repeat(1001))).await;
        assert!(reply.starts_with(&format!("-ERR {command} takes at most")), "{reply:.100}");
    }
}
