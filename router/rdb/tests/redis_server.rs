//! A real redis-server as a reference. The tests of the proxy and of `undb import` include this file too.
//!
//! Without redis-server in PATH the tests are skipped, or fail if UNDB_REQUIRE_ALL is set.
#![allow(dead_code, reason = "each test program uses a part of it")]

use redis::{ConnectionLike, Value};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// A server in a temporary directory, with a connection to its Unix socket.
pub struct RedisServer {
    pub connection: redis::Connection,
    child: Child,
    dir: tempfile::TempDir,
}

impl RedisServer {
    /// Starts a server, which has no TCP port unless `arguments` give one.
    pub fn start(arguments: &[&str]) -> Option<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--bind", "127.0.0.1", "--save", "", "--unixsocket", "socket"]);
        let Ok(mut child) = command.args(arguments).current_dir(dir.path()).stdout(Stdio::null()).spawn()
        else {
            assert!(std::env::var_os("UNDB_REQUIRE_ALL").is_none(), "redis-server is not installed");
            eprintln!("SKIPPED: redis-server is not installed");
            return None;
        };
        let client =
            redis::Client::open(format!("unix://{}/socket", dir.path().display())).expect("a valid URL");
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(30) {
            match client.get_connection() {
                Ok(connection) => return Some(Self { connection, child, dir }),
                Err(_) => std::thread::sleep(Duration::from_millis(10)),
            }
        }
        let _ = (child.kill(), child.wait());
        panic!("redis-server did not start with {arguments:?}");
    }

    /// Returns the reply to a command, which may be an error.
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Value {
        call(&mut self.connection, words)
    }

    /// Runs commands that must succeed, one on each line, and returns the last reply.
    pub fn run(&mut self, lines: &str) -> Value {
        run(&mut self.connection, lines)
    }

    /// Writes a snapshot and returns its path.
    pub fn save(&mut self) -> PathBuf {
        self.run("SAVE");
        self.dir.path().join("dump.rdb")
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// Like [`RedisServer::call`], on any connection.
pub fn call(connection: &mut redis::Connection, words: &[impl AsRef<[u8]>]) -> Value {
    let mut command = redis::Cmd::new();
    for word in words {
        command.arg(word.as_ref());
    }
    connection.req_command(&command).expect("the server replies")
}

/// Like [`RedisServer::run`], on any connection.
pub fn run(connection: &mut redis::Connection, lines: &str) -> Value {
    let mut reply = Value::Nil;
    for line in lines.lines() {
        reply = call(connection, &line.split_whitespace().collect::<Vec<_>>());
        assert!(!matches!(reply, Value::ServerError(_)), "{line:.80}: {reply:?}");
    }
    reply
}

/// Returns commands that create a key of each type with about `len` elements. Each key is named `TYPE:LEN`.
pub fn keys_of_every_type(len: usize) -> String {
    let repeat = |element: &dyn Fn(usize) -> String| (0..len).map(element).collect::<Vec<_>>().join(" ");
    let mut lines = vec![
        format!("SET string:{len} {}", "abc".repeat(len)),
        format!("RPUSH list:{len} {}", repeat(&|n| format!("e{n} -{}", 1u64 << (n % 63)))),
        format!("SADD set:{len} {}", repeat(&|n| format!("m{n}"))),
        format!("SADD integers:{len} {}", repeat(&|n| (n * n * n * n * n).to_string())),
        format!("ZADD zset:{len} -inf low inf high {}", repeat(&|n| format!("{}.25 m{n}", n % 7))),
        format!("HSET hash:{len} {}", repeat(&|n| format!("f{n} {n}"))),
    ];
    lines.extend((1..=len).map(|n| format!("XADD stream:{len} {}-{} f{} {n} g x", n * 1000, n % 3, n / 5)));
    lines.extend([
        format!("XGROUP CREATE stream:{len} readers 0"),
        format!("XGROUP CREATE stream:{len} idle $"),
        format!("XGROUP CREATECONSUMER stream:{len} idle nobody"),
        format!("XREADGROUP GROUP readers grace COUNT 2 STREAMS stream:{len} >"),
        format!("XREADGROUP GROUP readers ada COUNT {} STREAMS stream:{len} >", len / 2),
        format!("XREADGROUP GROUP readers grace COUNT 1 STREAMS stream:{len} 0"),
        format!("XDEL stream:{len} 2000-2"),
    ]);
    lines.join("\n")
}

/// Returns the content of a key in a form that does not depend on the server's encoding or on the current time.
pub fn content(key: &str, mut call: impl FnMut(&[&str]) -> Value) -> Vec<String> {
    fn flatten(value: Value, out: &mut Vec<String>) {
        match value {
            Value::Array(values) => values.into_iter().for_each(|value| flatten(value, out)),
            Value::BulkString(bytes) => out.push(bytes.escape_ascii().to_string()),
            Value::SimpleString(text) => out.push(text),
            Value::ServerError(error) => panic!("{error:?}"),
            other => out.push(format!("{other:?}")),
        }
    }
    let mut read = |words: &[&str]| {
        let mut out = Vec::new();
        flatten(call(words), &mut out);
        out
    };
    let kind = read(&["TYPE", key]).concat();
    let mut content = match kind.as_str() {
        "list" => read(&["LRANGE", key, "0", "-1"]),
        "set" => read(&["SMEMBERS", key]),
        "zset" => read(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
        "hash" => read(&["HGETALL", key]).chunks(2).map(|pair| pair.join("=")).collect(),
        "stream" => read(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]),
        _ => read(&["GET", key]),
    };
    match kind.as_str() {
        "set" | "hash" => content.sort(),
        // The sizes of the radix tree follow the length.
        "stream" => _ = content.drain(2..6),
        _ => {}
    }
    content.push(kind);
    content
}
