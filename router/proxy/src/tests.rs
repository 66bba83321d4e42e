//! The commands over a table in memory: what goes in and out of a connection, as text.

use crate::bus::Connector;
use crate::keyspace::Keyspace;
use crate::layout::Tagged;
use crate::memory::Memory;
use crate::resp::{Args, Limits, Parser};
use crate::room::Room;
use crate::server::Shared;
use crate::session::{Session, Step};
use crate::tables::Tables;
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use undb_runtime::TokenCheck;

mod collection;
mod hard;
mod pipelines;
mod proxies;
mod queues;
mod reference;
mod scripts;
mod staged;

pub struct Client {
    pub session: Session,
    pub shared: Arc<Shared>,
    pub memory: Arc<Memory>,
}

impl Client {
    /// Returns a client of a table whose upgrade is not finalized, so that hashes have the old form.
    fn at_level_5() -> Self {
        let client = Self::new(None);
        client.memory.is_at_level_5.store(true, Ordering::Relaxed);
        client
    }

    pub fn new(token: Option<&str>) -> Self {
        Self::of_new_proxy(token, Arc::default(), Connector::in_process())
    }

    fn of_new_proxy(token: Option<&str>, memory: Arc<Memory>, relays: Connector) -> Self {
        let table: Arc<dyn Keyspace> = memory.clone();
        let second: Arc<dyn Keyspace> = Arc::new(Memory::default());
        let open = Box::new(move |name: String| {
            let found = match name.as_str() {
                "default" => Some(table.clone()),
                "second" => Some(second.clone()),
                _ => None,
            };
            let found =
                found.ok_or(crate::Failure::new(format!("TABLE_NOT_FOUND table {name:?} does not exist")));
            Box::pin(std::future::ready(found)) as futures::future::BoxFuture<'static, _>
        });
        let tables = Tables::new(&["default", "missing", "second"].map(str::to_owned));
        let shared = Arc::new(
            Shared::new(TokenCheck::new(token), tables, 10, Room::new(u64::MAX), open).with_relays(relays),
        );
        memory.now_ms.store(shared.clock.now_ms(), Ordering::Relaxed);
        Self { session: Session::new(shared.clone(), 1), shared, memory }
    }

    /// Another connection to the same table.
    pub fn another(&self) -> Self {
        Self {
            session: Session::new(self.shared.clone(), 2),
            shared: self.shared.clone(),
            memory: self.memory.clone(),
        }
    }

    /// The answer to a command line, with line ends shown as blanks.
    pub async fn ask(&mut self, line: &str) -> String {
        let mut input = BytesMut::from(format!("{line}\r\n").as_bytes());
        let args: Args = Parser::default().next(&mut input, Limits::KNOWN).expect("valid").expect("whole");
        self.ask_args(args).await
    }

    pub async fn ask_args(&mut self, args: Args) -> String {
        let reply = match self.session.step(args) {
            Step::Answer(reply) | Step::Close(reply) => reply,
            Step::Call(call) => {
                let reply = self.session.run(vec![Arc::new(call)], usize::MAX, 1).await.replies.remove(0);
                if self.session.is_muted() {
                    return String::new();
                }
                reply.expect("the first command has a reply")
            }
            Step::Alone(future) => {
                let found = future.await;
                self.session.found(found)
            }
            Step::HangUp => return "hung up".to_owned(),
        };
        let mut out = BytesMut::new();
        reply.write(self.session.protocol, &mut out);
        String::from_utf8_lossy(&out).trim_end().replace("\r\n", " ")
    }

    /// Returns the replies to a pipeline of table commands, with line ends shown as blanks.
    pub async fn pipeline(&mut self, lines: &[&str]) -> Vec<String> {
        let call = |line: &&str| match self
            .session
            .step(line.split(' ').map(|word| Bytes::from(word.to_owned())).collect())
        {
            Step::Call(call) => Arc::new(call),
            _ => panic!("{line} is no table command"),
        };
        let calls: Vec<_> = lines.iter().map(call).collect();
        let mut replies = vec![String::new(); calls.len()];
        loop {
            let open: Vec<usize> = (0..calls.len()).filter(|at| replies[*at].is_empty()).collect();
            if open.is_empty() {
                return replies;
            }
            let progress =
                self.session.run(open.iter().map(|at| calls[*at].clone()).collect(), usize::MAX, 1).await;
            for (at, reply) in open.into_iter().zip(progress.replies) {
                let mut out = BytesMut::new();
                reply.iter().for_each(|reply| reply.write(self.session.protocol, &mut out));
                replies[at] = String::from_utf8_lossy(&out).trim_end().replace("\r\n", " ");
            }
        }
    }

    async fn expect(&mut self, script: &[(&str, &str)]) {
        for (line, want) in script {
            assert_eq!(self.ask(line).await, *want, "{line}");
        }
    }
}

const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

#[tokio::test]
async fn a_selected_name_follows_its_table_through_deletion_and_creation() {
    let table: Arc<parking_lot::Mutex<Option<Arc<dyn Keyspace>>>> = Arc::default();
    let current = table.clone();
    let open = Box::new(move |_name: String| {
        let found = current.lock().clone().ok_or(crate::Failure::new("TABLE_NOT_FOUND"));
        Box::pin(std::future::ready(found)) as futures::future::BoxFuture<'static, _>
    });
    let tables = Tables::new(&["default", "orders"].map(str::to_owned));
    let shared = Arc::new(Shared::new(TokenCheck::new(None), tables, 10, Room::new(u64::MAX), open));
    let mut client = Client { session: Session::new(shared.clone(), 1), shared, memory: Arc::default() };
    let create = || Some(Arc::new(Memory::default()) as Arc<dyn Keyspace>);
    *table.lock() = create();
    client.expect(&[("SELECT orders", "+OK"), ("SET a 1", "+OK")]).await;
    *table.lock() = None;
    client.expect(&[("GET a", "-TABLE_NOT_FOUND")]).await;
    *table.lock() = create();
    client.expect(&[("GET a", "$-1"), ("SET a 2", "+OK"), ("GET a", "$1 2")]).await;
}

#[tokio::test]
async fn strings_behave_as_in_redis() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("GET a", "$-1"),
            ("SET a 1", "+OK"),
            ("GET a", "$1 1"),
            ("SET a 2 NX", "$-1"),
            ("SET b 2 XX", "$-1"),
            ("SET a 2 XX GET", "$1 1"),
            ("SET n x NX GET", "$-1"),
            ("SET a 2 NX XX", "-ERR syntax error"),
            ("SET a 2 EX 0", "-ERR invalid expire time in 'set' command"),
            ("SET a 2 EX x", "-ERR value is not an integer or out of range"),
            ("APPEND a xyz", ":4"),
            ("GETRANGE a -3 -1", "$3 xyz"),
            ("SETRANGE a 6 !", ":7"),
            ("STRLEN a", ":7"),
            ("GETDEL a", "$7 2xyz\0\0!"),
            ("EXISTS a n n", ":2"),
            ("MSET x 1 y 2 x 3", "+OK"),
            ("MGET x y z", "*3 $1 3 $1 2 $-1"),
            ("MSETNX x 1 w 2", ":0"),
            ("MSETNX v 1 w 2", ":1"),
            ("MSET a", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("DEL x y x nope", ":2"),
        ])
        .await;
}

#[test]
fn a_common_tag_is_a_common_hash_key_unless_the_table_has_literal_keys() {
    let (tagged, literal) = (Tagged::new(Arc::new(Memory::default())), Memory::default());
    for (names, with_tags, with_literal_keys) in
        [(["a{t}", "b{t}"], true, false), (["a{t}", "a{t}"], true, true), (["a{t}", "a{u}"], false, false)]
    {
        let keys = names.map(|name| Bytes::from_static(name.as_bytes()));
        assert_eq!(crate::command::same_hash_key(&tagged, &keys), with_tags, "{names:?}");
        assert_eq!(crate::command::same_hash_key(&literal, &keys), with_literal_keys, "{names:?}");
    }
}

#[tokio::test]
async fn numbers_behave_as_in_redis() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("INCR n", ":1"),
            ("DECRBY n 5", ":-4"),
            ("SET n 9223372036854775807", "+OK"),
            ("INCR n", "-ERR increment or decrement would overflow"),
            ("SET n abc", "+OK"),
            ("INCR n", "-ERR value is not an integer or out of range"),
            ("INCRBYFLOAT n 1", "-ERR value is not a valid float"),
            ("SET f 10.5", "+OK"),
            ("INCRBYFLOAT f 0.1", "$4 10.6"),
            ("HSET h x 1", ":1"),
            ("HINCRBYFLOAT h x +inf", "-ERR value is NaN or Infinity"),
            ("INCR h", WRONG),
            ("INCRBYFLOAT h x", WRONG),
        ])
        .await;
}

#[tokio::test]
async fn hashes_behave_as_in_redis() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("HSET h b 2 a 1 a 3", ":2"),
            ("HSET h a 4", ":0"),
            ("HGET h a", "$1 4"),
            ("HGET h nope", "$-1"),
            ("HMGET h a nope b", "*3 $1 4 $-1 $1 2"),
            ("HGETALL h", "*4 $1 a $1 4 $1 b $1 2"),
            ("HKEYS h", "*2 $1 a $1 b"),
            ("HVALS h", "*2 $1 4 $1 2"),
            ("HLEN h", ":2"),
            ("HSETNX h a 9", ":0"),
            ("HSETNX h c 9", ":1"),
            ("HINCRBY h c 1", ":10"),
            ("HINCRBYFLOAT h c 0.5", "$4 10.5"),
            ("HINCRBY h c 1", "-ERR hash value is not an integer"),
            ("HSTRLEN h c", ":4"),
            ("HEXISTS h c", ":1"),
            ("TYPE h", "+hash"),
            ("GET h", WRONG),
            ("APPEND h x", WRONG),
            ("MGET h", "*1 $-1"),
            ("HDEL h a b nope", ":2"),
            ("HDEL h c", ":1"),
            ("TYPE h", "+none"),
            ("HGETALL h", "*0"),
            ("SET s x", "+OK"),
            ("HSET s a 1", WRONG),
            ("HSET h a", "-ERR wrong number of arguments for 'hset' command"),
        ])
        .await;
}

#[tokio::test]
async fn a_hash_that_is_overwritten_or_deleted_never_shows_its_old_fields() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("HSET h old 1 older 2", ":2"),
            ("SET h text", "+OK"),
            ("GET h", "$4 text"),
            ("DEL h", ":1"),
            ("HSET h new 1", ":1"),
            ("HGETALL h", "*2 $3 new $1 1"),
            ("DEL h", ":1"),
            ("HGETALL h", "*0"),
        ])
        .await;
    assert_eq!(client.memory.len(), 0, "no fields are left behind");
}

#[tokio::test]
async fn expiries_behave_as_in_redis() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("TTL k", ":-2"),
            ("EXPIRE k 10", ":0"),
            ("SET k v EX x WHAT", "-ERR syntax error"),
            ("SET k v EX 0 EX 100", "+OK"),
            ("SET k v EX 100 EX 0", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX 100 PX 100", "-ERR syntax error"),
            ("SET k v EX 100", "+OK"),
            ("TTL k", ":100"),
            ("EXPIRE k 50 GT", ":0"),
            ("EXPIRE k 50 NX", ":0"),
            ("EXPIRE k 50 LT", ":1"),
            ("TTL k", ":50"),
            ("APPEND k w", ":2"),
            ("TTL k", ":50"),
            ("SET k v KEEPTTL", "+OK"),
            ("TTL k", ":50"),
            ("PERSIST k", ":1"),
            ("PERSIST k", ":0"),
            ("TTL k", ":-1"),
            ("EXPIRE k 50 XX", ":0"),
            ("EXPIRE k x", "-ERR value is not an integer or out of range"),
            ("EXPIRE k 1 NX XX", "-ERR NX and XX, GT or LT options at the same time are not compatible"),
            ("EXPIRE k 1 WHAT", "-ERR Unsupported option WHAT"),
            ("GETEX k EX 100", "$1 v"),
            ("GETEX nope PX x", "$-1"),
            ("GETEX k PX x", "-ERR value is not an integer or out of range"),
            ("GETEX k WHAT 1", "-ERR syntax error"),
            ("TTL k", ":100"),
            ("EXPIRE k -1", ":1"),
            ("GET k", "$-1"),
            ("HSET h f v", ":1"),
            ("EXPIRE h 100", ":1"),
            ("HSET h g v", ":1"),
            ("TTL h", ":100"),
            ("SET k v", "+OK"),
            ("EXPIREAT k 1", ":1"),
            ("EXISTS k", ":0"),
        ])
        .await;
}

#[tokio::test]
async fn scan_meets_every_key_once_and_keeps_its_options() {
    let mut client = Client::new(None);
    for i in 0..57 {
        client.ask(&format!("SET key:{i} v")).await;
    }
    client.ask("HSET hash a 1 b 2").await;
    let (mut cursor, mut met) = (String::from("0"), Vec::new());
    loop {
        let answer = client.ask(&format!("SCAN {cursor} COUNT 7")).await;
        let words: Vec<&str> = answer.split(' ').collect();
        met.extend(words[4..].iter().skip(1).step_by(2).map(|word| (*word).to_owned()));
        cursor = words[2].to_owned();
        if cursor == "0" {
            break;
        }
    }
    let unique: std::collections::HashSet<_> = met.iter().collect();
    assert_eq!((met.len(), unique.len()), (58, 58));
    client
        .expect(&[
            ("SCAN 0 COUNT 1000 MATCH key:1?", "*2 $1 0 *10 $6 key:10 $6 key:11 $6 key:12 $6 key:13 $6 key:14 $6 key:15 $6 key:16 $6 key:17 $6 key:18 $6 key:19"),
            ("SCAN 0 COUNT 1000 TYPE hash", "*2 $1 0 *1 $4 hash"),
            ("SCAN x", "-ERR invalid cursor"),
            ("SCAN 0 COUNT 0", "-ERR syntax error"),
            ("HSCAN hash 0", "*2 $1 0 *4 $1 a $1 1 $1 b $1 2"),
            ("DBSIZE", ":58"),
        ])
        .await;
}

#[tokio::test]
async fn what_clients_send_on_connecting_is_answered() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("PING", "+PONG"),
            ("PING hi", "$2 hi"),
            ("CLIENT SETINFO LIB-NAME x", "+OK"),
            ("CLIENT SETNAME me", "+OK"),
            ("CLIENT GETNAME", "$2 me"),
            ("COMMAND DOCS", "*0"),
            ("CONFIG GET save", "*2 $4 save $0"),
            ("SELECT 0", "+OK"),
            ("SELECT 1", "-TABLE_NOT_FOUND table \"missing\" does not exist"),
            (
                "SELECT other",
                "-NOPERM this proxy does not serve the table \"other\"; it is not in its setting `tables`",
            ),
            ("HELLO 4", "-NOPROTO unsupported protocol version"),
            ("NOSUCH a b", "-ERR unknown command 'NOSUCH', with args beginning with: 'a' 'b'"),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
        ])
        .await;
    let refused = client.ask("SELECT 7").await;
    assert!(
        refused.starts_with("-ERR DB index is out of range: ") && refused.contains("`tables`"),
        "{refused}"
    );
    client.expect(&[("SELECT second", "+OK")]).await;
    let described = client.ask("CLIENT INFO").await;
    let fields: std::collections::HashMap<_, _> =
        described.split(' ').filter_map(|field| field.split_once('=')).collect();
    // redis-py makes numbers of them, and fails where one is missing.
    for (field, want) in [("id", 1), ("db", 2), ("multi", -1), ("qbuf", 0), ("tot-mem", 0)] {
        assert_eq!(fields[field].parse(), Ok(want), "{described}");
    }
    let described = "*1 *10 $3 get :2 *1 +readonly :1 :1 :1 *0 *0 *0 *0";
    client
        .expect(&[
            ("COMMAND INFO get", described),
            ("COPY a b DB x", "-ERR value is not an integer or out of range"),
        ])
        .await;
    assert!(client.ask("INFO").await.contains("redis_version:7.0.15"));
    assert!(client.ask("HELLO 3").await.starts_with("%7 $6 server $5 redis"));
    client.expect(&[("GET nope", "_"), ("HGETALL nope", "%0")]).await;
}

#[tokio::test]
async fn without_the_token_nothing_is_answered() {
    let mut client = Client::new(Some("correct-horse"));
    client
        .expect(&[
            ("GET a", "-NOAUTH Authentication required."),
            ("AUTH wrong", "-WRONGPASS invalid username-password pair or user is disabled."),
            ("AUTH default correct-horse", "+OK"),
            ("GET a", "$-1"),
            ("RESET", "+RESET"),
            ("GET a", "-NOAUTH Authentication required."),
        ])
        .await;
    assert!(client.ask("HELLO 3 AUTH default correct-horse").await.starts_with('%'));
    client.expect(&[("GET a", "_")]).await;
}

#[tokio::test]
async fn concurrent_changes_of_one_hash_are_all_there() {
    let client = Client::new(None);
    let tasks: Vec<_> = (0..20)
        .map(|i| {
            let shared = client.shared.clone();
            tokio::spawn(async move {
                let run = |line: String| {
                    let args: Args =
                        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
                    let mut session = Session::new(shared.clone(), i);
                    async move {
                        match session.step(args) {
                            Step::Call(call) => session.run(vec![Arc::new(call)], usize::MAX, 1).await,
                            _ => panic!("a table command"),
                        }
                    }
                };
                run(format!("HSET h f{i} {i}")).await;
                run("HINCRBY h sum 1".to_owned()).await;
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("no panic");
    }
    let mut client = client;
    client.expect(&[("HLEN h", ":21"), ("HGET h sum", "$2 20")]).await;
}

#[tokio::test]
async fn a_transaction_happens_as_a_whole_and_its_commands_see_one_another() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("SET {u}n 5", "+OK"),
            ("HSET {u}h old 1", ":1"),
            ("MULTI", "+OK"),
            ("INCR {u}n", "+QUEUED"),
            ("EXPIRE {u}n 100", "+QUEUED"),
            ("APPEND {u}n x", "+QUEUED"),
            ("INCR {u}n", "+QUEUED"),
            ("GET {u}n", "+QUEUED"),
            ("TTL {u}n", "+QUEUED"),
            ("DEL {u}h", "+QUEUED"),
            ("HSET {u}h new 1 newer 2", "+QUEUED"),
            ("HDEL {u}h newer", "+QUEUED"),
            ("HGETALL {u}h", "+QUEUED"),
            ("PING", "+QUEUED"),
        ])
        .await;
    assert_eq!(client.another().ask("GET {u}n").await, "$1 5", "nothing runs before EXEC");
    client
        .expect(&[
            ("EXEC", "*11 :6 :1 :2 -ERR value is not an integer or out of range $2 6x :100 :1 :2 :1 *2 $3 new $1 1 +PONG"),
            ("GET {u}n", "$2 6x"),
            ("TTL {u}n", ":100"),
            ("HGETALL {u}h", "*2 $3 new $1 1"),
            ("EXEC", "-ERR EXEC without MULTI"),
        ])
        .await;
    assert_eq!(client.memory.len(), 2);
}

#[tokio::test]
async fn a_refused_transaction_runs_nothing() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("SET n 10", "+OK"),
            ("MULTI", "+OK"),
            ("DECRBY n 3", "+QUEUED"),
            ("GEOPOS map here", "-ERR unknown command 'GEOPOS', with args beginning with: 'map' 'here'"),
            ("DECRBY n 3", "+QUEUED"),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
            ("GET n", "$2 10"),
            ("MULTI", "+OK"),
            ("MULTI", "-ERR MULTI calls can not be nested"),
            ("DECRBY n 3", "+QUEUED"),
            ("DISCARD", "+OK"),
            ("GET n", "$2 10"),
            ("MULTI", "+OK"),
            ("DBSIZE", "-ERR this command affects the whole table and is not possible inside MULTI"),
            ("EXEC", "-EXECABORT Transaction discarded because of previous errors."),
        ])
        .await;
}

#[tokio::test]
async fn what_is_watched_must_not_change_before_exec() {
    let mut client = Client::new(None);
    for (name, make, change) in [
        ("a new key", "DEL {w}k", "SET {w}k 1"),
        ("a value", "SET {w}k 1", "SET {w}k 1"),
        ("an expiry", "SET {w}k 1", "EXPIRE {w}k 100"),
        ("a field", "HSET {w}k f 1", "HSET {w}k f 2"),
        ("a removal", "SET {w}k 1", "DEL {w}k"),
    ] {
        client.ask("DEL {w}k").await;
        client.ask(make).await;
        client.expect(&[("WATCH {w}k", "+OK"), ("GET {w}other", "$-1")]).await;
        client.another().ask(change).await;
        client.expect(&[("MULTI", "+OK"), ("SET {w}lost 1", "+QUEUED"), ("EXEC", "*-1")]).await;
        assert_eq!(client.ask("EXISTS {w}lost").await, ":0", "{name}");
    }
    client
        .expect(&[
            ("WATCH {w}k", "+OK"),
            ("MULTI", "+OK"),
            ("SET {w}k 2", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("WATCH {w}k", "+OK"),
            ("SET {w}k 3", "+OK"),
            ("UNWATCH", "+OK"),
            ("MULTI", "+OK"),
            ("GET {w}k", "+QUEUED"),
            ("EXEC", "*1 $1 3"),
            ("MULTI", "+OK"),
            ("EXEC", "*0"),
        ])
        .await;
}

#[tokio::test]
async fn what_is_watched_in_one_table_does_not_guard_a_write_of_another() {
    let mut client = Client::new(None);
    client.expect(&[("SET k old", "+OK"), ("WATCH k", "+OK"), ("SELECT 2", "+OK")]).await;
    client.another().ask("SET k changed").await;
    client.expect(&[("MULTI", "+OK"), ("SET k based-on-old", "+QUEUED")]).await;
    for line in ["EXEC", "WATCH k"] {
        if line == "WATCH k" {
            client.expect(&[("SELECT 0", "+OK"), ("WATCH k", "+OK"), ("SELECT 2", "+OK")]).await;
        }
        let refused = client.ask(line).await;
        assert!(refused.starts_with("-ERR keys of the table \"default\" are watched"), "{refused}");
    }
    client.expect(&[("GET k", "$-1"), ("SELECT default", "+OK"), ("MULTI", "+OK"), ("EXEC", "*0")]).await;
}

#[tokio::test]
async fn a_transaction_holds_no_more_than_it_may() {
    let mut client = Client::new(None);
    client.expect(&[("SETRANGE k 1048575 x", ":1048576"), ("MULTI", "+OK")]).await;
    for _ in 0..70 {
        client.expect(&[("GET k", "+QUEUED")]).await;
    }
    client.expect(&[("EXEC", "-ERR a transaction reads at most 64 MiB; request less data at a time")]).await;

    client.expect(&[("SETRANGE {k}long 8000000 x", ":8000001"), ("MULTI", "+OK")]).await;
    for i in 0..3 {
        client.expect(&[(&format!("BITOP OR {{k}}{i} {{k}}long"), "+QUEUED")]).await;
    }
    client.expect(&[("EXEC", "-ERR a transaction writes at most 16 MiB"), ("EXISTS {k}0", ":0")]).await;

    // Answers that are known already are held too.
    client.ask("MULTI").await;
    let mut answers = Vec::new();
    for _ in 0..5000 {
        answers.push(client.ask("COMMAND").await);
    }
    assert!(answers.contains(&"-ERR a transaction holds at most 16 MiB".to_owned()));
    assert!(client.ask("EXEC").await.starts_with("-EXECABORT"));
}

#[tokio::test]
async fn what_a_session_keeps_does_not_keep_what_came_in_with_it() {
    let mut client = Client::new(None);
    let input = Bytes::from(b"WATCH{k}MULTIGET{k}ECHO".to_vec());
    for words in [vec![(0, 5), (5, 8)], vec![(8, 13)], vec![(13, 16), (16, 19)], vec![(19, 23), (5, 8)]] {
        let words = words.into_iter().map(|(from, to)| input.slice(from..to));
        let answer = client.ask_args(words.collect()).await;
        assert!(answer == "+OK" || answer == "+QUEUED", "{answer}");
    }
    assert!(input.is_unique());

    let keys: Vec<String> = (0..1001).map(|i| format!("k{i}")).collect();
    let refused = client.another().ask(&format!("WATCH {}", keys.join(" "))).await;
    assert_eq!(refused, "-ERR at most 1000 keys can be watched");
    let refused = client.another().ask(&format!("CLIENT SETNAME {}", "x".repeat(1025))).await;
    assert_eq!(refused, "-ERR Client names have at most 1024 bytes.");
}

#[tokio::test]
async fn transactions_that_collide_are_all_applied() {
    let client = Client::new(None);
    let tasks = (0..20).map(|_| {
        let mut client = client.another();
        tokio::spawn(async move {
            for line in ["MULTI", "INCR {c}a", "HINCRBY {c}h f 1"] {
                client.ask(line).await;
            }
            client.ask("EXEC").await
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        assert!(task.await.expect("no panic").starts_with("*2 :"));
    }
    let mut client = client;
    client.expect(&[("GET {c}a", "$2 20"), ("HGET {c}h f", "$2 20")]).await;
}

#[tokio::test]
async fn keys_are_renamed_and_copied_with_all_that_they_have() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("RENAME {a}1 {a}2", "-ERR no such key"),
            ("SET {a}1 x EX 100", "+OK"),
            ("HSET {a}2 old 1", ":1"),
            ("RENAME {a}1 {a}2", "+OK"),
            ("GET {a}2", "$1 x"),
            ("TTL {a}2", ":100"),
            ("EXISTS {a}1", ":0"),
            ("HSET {a}h f 1 g 2", ":2"),
            ("EXPIRE {a}h 50", ":1"),
            ("COPY {a}h {a}2", ":0"),
            ("COPY {a}h {a}2 REPLACE", ":1"),
            ("HSET {a}h f 3", ":0"),
            ("HGETALL {a}2", "*4 $1 f $1 1 $1 g $1 2"),
            ("TTL {a}2", ":50"),
            ("RENAMENX {a}h {a}2", ":0"),
            ("RENAMENX {a}h {a}3", ":1"),
            ("HGETALL {a}3", "*4 $1 f $1 3 $1 g $1 2"),
            ("COPY {a}nope {a}4", ":0"),
            ("HGETALL {a}h", "*0"),
        ])
        .await;
    client.expect(&[("RENAME {a}2 far:2", "+OK"), ("HGET far:2 g", "$1 2"), ("TTL far:2", ":50")]).await;
    assert_eq!(client.memory.len(), 2, "two hashes, and nothing of what was replaced");
}

#[tokio::test]
async fn whole_tables_bits_and_samples_behave_as_in_redis() {
    let mut client = Client::new(None);
    client
        .expect(&[
            ("SETBIT b 7 1", ":0"),
            ("SETBIT b 7 0", ":1"),
            ("SETBIT b 9 1", ":0"),
            ("GET b", "$2 \0@"),
            ("GETBIT b 9", ":1"),
            ("GETBIT b 900", ":0"),
            ("SETBIT b 9 2", "-ERR bit is not an integer or out of range"),
            ("GETBIT b 99999999999", "-ERR bit offset is not an integer or out of range"),
            ("HSET h f v", ":1"),
            ("HRANDFIELD h", "$1 f"),
            ("HRANDFIELD h 5", "*1 $1 f"),
            ("HRANDFIELD h -2 WITHVALUES", "*4 $1 f $1 v $1 f $1 v"),
            ("HRANDFIELD nope", "$-1"),
            ("HRANDFIELD nope 2", "*0"),
            ("KEYS ?", "*2 $1 b $1 h"),
            ("KEYS b*", "*1 $1 b"),
            ("MEMORY USAGE nope", "$-1"),
            ("MEMORY USAGE b", ":3"),
            ("FLUSHDB NOW", "-ERR syntax error"),
            ("FLUSHDB", "+OK"),
            ("RANDOMKEY", "$-1"),
            ("SET {t}one 1", "+OK"),
            ("RANDOMKEY", "$6 {t}one"),
            ("SCAN 0", "*2 $1 0 *1 $6 {t}one"),
            ("DBSIZE", ":1"),
        ])
        .await;
}

#[tokio::test]
async fn a_web_page_cannot_send_commands_through_a_browser() {
    let mut client = Client::new(None);
    client.expect(&[("POST / HTTP/1.1", "hung up"), ("Host: 127.0.0.1:7379", "hung up")]).await;
}
