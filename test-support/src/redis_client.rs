//! A Redis connection that writes test data, and reads whole values of every type.

use crate::{HarnessError, PATIENCE, Poll, Result, ensure};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{FromRedisValue, Value};
use std::collections::BTreeMap;

/// The Redis types, as `TYPE` names them.
pub const REDIS_TYPES: [&str; 6] = ["string", "hash", "list", "set", "zset", "stream"];

/// A connection to one table. Commands are given as words that are separated by spaces.
pub struct RedisClient(MultiplexedConnection);

/// The state of a Redis key. It is small enough to print, because it has only a checksum of the elements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisValue {
    kind: String,
    len: usize,
    checksum: u64,
    expire_at_ms: i64,
}

/// Returns random hexadecimal digits, which compress to no less than half their size.
pub fn random_text(len: usize) -> String {
    let mut text: String =
        (0..len.div_ceil(32)).map(|_| format!("{:032x}", rand::random::<u128>())).collect();
    text.truncate(len);
    text
}

fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(line.split(' ').collect::<Vec<_>>());
    command
}

fn failed(line: &str) -> impl FnOnce(redis::RedisError) -> HarnessError {
    move |error| HarnessError::Other(format!("{line:.80}: {error}"))
}

fn first(lines: &[String]) -> &str {
    lines.first().map_or("", |line| line)
}

fn in_transaction(lines: &[String]) -> Vec<String> {
    [&["MULTI".to_owned()], lines, &["EXEC".to_owned()]].concat()
}

impl RedisClient {
    /// Connects to a proxy, and waits until it serves the table.
    pub async fn connect(address: &str, table: &str) -> Result<Self> {
        let config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let client = redis::Client::open(format!("redis://{address}")).map_err(failed(address))?;
        let connection = client.get_multiplexed_async_connection_with_config(&config).await;
        let client = Self(connection.map_err(failed(address))?);
        client.repeat(&[format!("SELECT {table}")]).await?;
        Ok(client)
    }

    /// Runs a command, and returns its reply.
    pub async fn query<T: FromRedisValue>(&self, line: &str) -> Result<T> {
        command(line).query_async(&mut self.0.clone()).await.map_err(failed(line))
    }

    /// Like `query` for an idempotent command, but repeats it after a timeout. A proxy allows ten seconds, which a contended
    /// command can exceed in an unoptimised cluster on a busy machine.
    pub async fn query_patiently<T: FromRedisValue>(&self, line: &str) -> Result<T> {
        let poll = Poll::new(format!("a reply to {line:.80}"));
        loop {
            match command(line).query_async(&mut self.0.clone()).await {
                Err(error) if matches!(error.code(), Some("AMBIGUOUS" | "DEADLINE_EXCEEDED")) => {
                    poll.pause(error).await?
                }
                reply => return reply.map_err(failed(line)),
            }
        }
    }

    /// Runs a command, and ignores its reply unless that is an error.
    pub async fn run(&self, line: &str) -> Result<()> {
        self.query(line).await
    }

    /// Runs commands between `MULTI` and `EXEC`.
    pub async fn transaction(&self, lines: &[String]) -> Result<()> {
        self.send(&in_transaction(lines)).await.map_err(failed(first(lines)))
    }

    /// Runs one write, or a transaction of several, and repeats it after the errors of an overloaded cluster. Returns the number
    /// of earlier attempts that may have been applied too.
    pub async fn write_patiently(&self, lines: &[String]) -> Result<i64> {
        let sent = if lines.len() == 1 { lines.to_vec() } else { in_transaction(lines) };
        let (poll, mut ambiguous) = (Poll::new(format!("a reply to {:.80}", first(lines))), 0);
        while let Err(error) = self.send(&sent).await {
            match error.code() {
                Some("AMBIGUOUS") => ambiguous += 1,
                // These attempts had no effect.
                Some("DEADLINE_EXCEEDED" | "BUSY") => {}
                _ => return Err(failed(first(lines))(error)),
            }
            poll.pause(error).await?;
        }
        Ok(ambiguous)
    }

    /// Runs idempotent commands in a pipeline, and repeats them until all succeed.
    pub async fn repeat(&self, lines: &[String]) -> Result<()> {
        let poll = Poll::new("Redis commands to succeed");
        while let Err(error) = self.send(lines).await.map_err(failed(first(lines))) {
            poll.pause(error).await?;
        }
        Ok(())
    }

    /// Sends a pipeline, and returns the first error in its replies. The atomic pipelines of redis-rs hide the error of an `EXEC`.
    async fn send(&self, lines: &[String]) -> redis::RedisResult<()> {
        let mut pipeline = redis::pipe();
        for line in lines {
            pipeline.add_command(command(line));
        }
        let replies = self.0.clone().req_packed_commands(&pipeline, 0, lines.len()).await?;
        Value::Array(replies).extract_error().map(drop)
    }

    /// Sets `count` keys that begin with `prefix` to random strings of `len` bytes, and returns the keys in order.
    pub async fn fill(&self, prefix: &str, count: usize, len: usize) -> Result<Vec<String>> {
        let keys: Vec<String> = (0..count).map(|n| format!("{prefix}{n:05}")).collect();
        for keys in keys.chunks(100) {
            let lines: Vec<String> =
                keys.iter().map(|key| format!("SET {key} {}", random_text(len))).collect();
            self.repeat(&lines).await?;
        }
        Ok(keys)
    }

    /// Adds `count` random elements of `len` bytes to a value of one of the [`REDIS_TYPES`], in one transaction.
    pub async fn grow(&self, kind: &str, key: &str, count: usize, len: usize) -> Result<()> {
        let all = |prefix: fn(usize) -> String| -> String {
            (0..count).map(|n| format!(" {}{}", prefix(n), random_text(len))).collect()
        };
        let lines = match kind {
            "string" => vec![format!("APPEND {key} {}", random_text(count * len))],
            "hash" => vec![format!("HSET {key}{}", all(|_| random_text(16) + " "))],
            "list" => vec![format!("RPUSH {key}{}", all(|_| String::new()))],
            "set" => vec![format!("SADD {key}{}", all(|_| String::new()))],
            "zset" => vec![format!("ZADD {key}{}", all(|n| format!("{n} ")))],
            "stream" => (0..count).map(|_| format!("XADD {key} * field {}", random_text(len))).collect(),
            _ => return Err(HarnessError::Other(format!("{kind} is not a Redis type"))),
        };
        self.transaction(&lines).await
    }

    /// Reads a whole value. Fails if its stored length differs from the number of its elements.
    pub async fn value(&self, key: &str) -> Result<Option<RedisValue>> {
        use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
        let kind: String = self.query(&format!("TYPE {key}")).await?;
        let (length, read, words_per_element) = match kind.as_str() {
            "none" => return Ok(None),
            "string" => ("EXISTS", format!("MGET {key}"), 1),
            "hash" => ("HLEN", format!("HGETALL {key}"), 2),
            "list" => ("LLEN", format!("LRANGE {key} 0 -1"), 1),
            "set" => ("SCARD", format!("SMEMBERS {key}"), 1),
            "zset" => ("ZCARD", format!("ZRANGE {key} 0 -1 WITHSCORES"), 2),
            _ => ("XLEN", format!("XRANGE {key} - +"), 1),
        };
        let words: Vec<Value> = self.query(&read).await?;
        let mut elements: Vec<String> =
            words.chunks(words_per_element).map(|words| format!("{words:?}")).collect();
        if kind == "hash" || kind == "set" {
            elements.sort();
        }
        let len: usize = self.query(&format!("{length} {key}")).await?;
        ensure!(len == elements.len(), "{length} {key} is {len}, but it has {} elements", elements.len());
        let checksum = BuildHasherDefault::<DefaultHasher>::new().hash_one(elements);
        let expire_at_ms = self.query(&format!("PEXPIRETIME {key}")).await?;
        Ok(Some(RedisValue { kind, len, checksum, expire_at_ms }))
    }

    /// Reads the values of all keys that match a pattern.
    pub async fn values(&self, pattern: &str) -> Result<BTreeMap<String, RedisValue>> {
        let mut values = BTreeMap::new();
        for key in self.query::<Vec<String>>(&format!("KEYS {pattern}")).await? {
            values.extend(self.value(&key).await?.map(|value| (key, value)));
        }
        Ok(values)
    }

    /// Fails unless the table has exactly these values.
    pub async fn expect_values(&self, when: &str, expected: &BTreeMap<String, RedisValue>) -> Result<()> {
        let found = self.values("*").await?;
        for key in expected.keys().chain(found.keys()) {
            let (found, expected) = (found.get(key), expected.get(key));
            ensure!(found == expected, "{when}, {key} is {found:?} instead of {expected:?}");
        }
        Ok(())
    }
}
