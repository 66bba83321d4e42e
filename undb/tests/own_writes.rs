//! A client at the secondary site of an active link sees its own writes in order. A paused link stands in for replication lag.

use crate::backup::world::PATIENCE;
use crate::harness::{Dev, Result, Site, http, until};
use redis::Value;
use serde_json::json;
use undb_runtime::listen::unused_address;
use undb_sdk::{Client, Consistency, Options, ScanOptions, Span, Table, Timeouts};

struct Redis(redis::Connection);

fn text(value: Value) -> String {
    match value {
        Value::Nil => "nil".into(),
        Value::Array(values) => values.into_iter().map(text).collect::<Vec<_>>().join(","),
        Value::ServerError(error) => format!("-{} {}", error.code(), error.details().unwrap_or_default()),
        value => redis::from_redis_value(value).expect("text or a number"),
    }
}

impl Redis {
    fn connect(dev: &Dev) -> Self {
        let client = redis::Client::open(format!("redis://{}", dev.resp)).expect("an address");
        let mut redis = Self(client.get_connection().expect("connected"));
        redis.0.set_read_timeout(Some(2 * PATIENCE)).expect("a timeout");
        until("the table is served", || redis.ask("SELECT t") == "OK");
        redis
    }

    /// Sends commands that are separated by semicolons as one pipeline, and returns their replies in the same form.
    fn ask(&mut self, commands: &str) -> String {
        self.0.send_packed_command((commands.replace("; ", "\r\n") + "\r\n").as_bytes()).expect("sent");
        commands
            .split("; ")
            .map(|_| text(self.0.recv_response().expect("a reply")))
            .collect::<Vec<_>>()
            .join("; ")
    }
}

/// Commands and their replies. `@` stands for a key that is new in each run.
const SEQUENCES: [(&str, &str); 16] = [
    ("HSET @ f v; HGET @ f; HGETALL @; HDEL @ f; EXISTS @", "1; v; f,v; 1; 0"),
    ("SET @ v NX; GET @; SET @ w GET; GET @", "OK; v; v; w"),
    ("SET @ 10; INCR @; GET @; SET @ 20; GET @; INCR @", "OK; 11; 11; OK; 20; 21"),
    ("SET @a v; RENAME @a @b; MGET @a @b", "OK; OK; nil,v"),
    ("INCR @; DEL @; GET @; INCR @", "1; 1; nil; 1"),
    ("INCR @; SET @ 7; DEL @; INCR @", "1; OK; 1; 1"),
    ("SET @ v EX 1000; SETEX @b 1000 w; PERSIST @; TTL @; GET @b", "OK; OK; 1; -1; w"),
    ("SET @ v; SETNX @ w; APPEND @ x; STRLEN @", "OK; 0; 2; 2"),
    ("RPUSH @ a b; TYPE @; SET @ v; GETDEL @; TYPE @", "2; list; OK; v; none"),
    ("HSET @ f v; DEL @; HSET @ g w; HKEYS @", "1; 1; 1; g"),
    ("MSET @a 1 @b 2; MULTI; INCR @a; GET @b; EXEC; MGET @a @b", "OK; OK; QUEUED; QUEUED; 2,2; 2,2"),
    ("WATCH @; SET @ 1; MULTI; INCR @; EXEC; GET @", "OK; OK; OK; QUEUED; nil; 1"),
    ("SET @ 4; EVAL \"return redis.call('INCR', KEYS[1])\" 1 @; GET @", "OK; 5; 5"),
    ("SET @a v; INCR @b; KEYS @a*; KEYS @b*", "OK; 1; @a; @b"),
    ("SET {x}@ v; INCR {y}@; MGET {x}@ {y}@ {z}@; DEL {x}@ {y}@ {z}@", "OK; 1; v,1,nil; 2"),
    ("RPUSH @ a; BLPOP @ 1; EXISTS @", "1; @,a; 0"),
];

fn commands_apply_in_order(dev: &Dev, prefix: &str) {
    let mut redis = Redis::connect(dev);
    for (n, (commands, replies)) in SEQUENCES.into_iter().enumerate() {
        let named = |text: &str, how: &str| text.replace('@', &format!("{{{prefix}{how}{n}}}"));
        let one_by_one: Vec<_> = named(commands, "single").split("; ").map(|line| redis.ask(line)).collect();
        assert_eq!(one_by_one.join("; "), named(replies, "single"), "{prefix}: {commands}");
        assert_eq!(
            redis.ask(&named(commands, "piped")),
            named(replies, "piped"),
            "{prefix} pipeline: {commands}"
        );
    }
}

/// Connections that use one hash tag share their commits.
fn shared_commits_follow_each_connection(dev: &Dev) {
    let rename = |n: u32| {
        let mut redis = Redis::connect(dev);
        for round in 0..5 {
            let commands = format!(
                "SET {{lane}}a{n} {round}; RENAME {{lane}}a{n} {{lane}}b{n}; MGET {{lane}}a{n} {{lane}}b{n}"
            );
            assert_eq!(redis.ask(&commands), format!("OK; OK; nil,{round}"));
        }
    };
    std::thread::scope(|scope| (0..6).for_each(|n| drop(scope.spawn(move || rename(n)))));
}

/// These keys take more memory than a connection has for them.
fn forgotten_keys_stay_in_order(redis: &mut Redis) {
    let all = |command: &str| {
        (0..40).map(|n| command.replace('@', &format!("{n:04000}"))).collect::<Vec<_>>().join("; ")
    };
    for (command, reply) in
        [("SET @ 10", "OK"), ("INCR @", "11"), ("GET @", "11"), ("SET @ 5", "OK"), ("GET @", "5")]
    {
        assert_eq!(redis.ask(&all(command)), all(reply), "{command}");
    }
}

async fn open(options: Options) -> Table {
    let timeouts = Timeouts { connect: PATIENCE, read: PATIENCE, write: PATIENCE, ..Timeouts::default() };
    Client::connect(options.timeouts(timeouts)).await.expect("connected").table("t").await.expect("a table")
}

async fn calls_apply_in_order(table: &Table, key: &'static str) {
    let value = async |table: &Table| table.get(key).await.expect("read").map(|record| record.value);
    table.put(key, "10").await.expect("written");
    assert_eq!(table.increment(key, 1).await.expect("incremented"), 11);
    assert_eq!(value(table).await, Some("11".into()));
    assert_eq!(value(&table.reading(Consistency::Any)).await, Some("10".into()), "stale reads stay local");
    let span = Span::Within(key.into(), "".into());
    let first = table.scan(ScanOptions::over(span.clone())).expect("a scan").next().await.expect("read");
    assert_eq!(first.expect("a record").1.value, "11");
    table.put(key, "20").await.expect("written");
    assert_eq!(table.delete_range(span).await.expect("deleted"), 1);
    assert_eq!(value(table).await, None);
}

/// The link is paused, so only a write that ran at this site is visible to another client of it.
async fn writes_to_several_shards_are_one_local_transaction(dev: &Dev, redis: &mut Redis) {
    let keys: Vec<String> = (0..12).map(|n| format!("wide{n}")).collect();
    assert_eq!(redis.ask(&format!("MSET {} 1", keys.join(" 1 "))), "OK");
    let table = open(Options::new([&dev.api])).await;
    assert!(keys.iter().any(|key| !table.same_shard(&key.as_str().into(), &"wide0".into())));
    let records = table.get_many(keys.iter().map(String::as_str)).await.expect("read");
    let versions: Vec<u64> =
        records.into_iter().map(|record| record.expect("it was written here").version).collect();
    assert!(versions.iter().all(|version| *version == versions[0]), "{versions:?}");
    let increments: Vec<String> = keys.iter().map(|key| redis.ask(&format!("INCR {key}"))).collect();
    assert_eq!(increments, ["2"; 12], "the primary gets the session's writes");
    assert_eq!(redis.ask(&format!("DEL {}", keys.join(" "))), "12");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secondary_site_keeps_the_order_of_each_client() -> Result<()> {
    let dir = tempfile::tempdir().expect("temp dir");
    let gateway = unused_address().expect("a free port").to_string();
    let east = Dev::start_at(&dir.path().join("east"), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let flags = ["--stores", "1", "--other-site", &east.api, "--grpc", &gateway];
    let west = Dev::start_at(&dir.path().join("west"), ["127.0.0.1:0"; 3], &flags);
    let primary = Site::new("east", &east.api, &east.resp, dir.path())?;
    let secondary = Site::new("west", &west.api, &west.resp, dir.path())?;
    for (site, shards) in [(&primary, 3), (&secondary, 2)] {
        let spec = json!({"replication": {"factor": 1}, "changes": {}, "partitioning": {"type": "hash", "shards": shards}});
        site.table("t", spec).await?;
    }
    east.good(&["link", "add", "t", "--to", &west.api, "--active"]);
    let mut redis = Redis::connect(&west);
    until("the proxy has found the primary", || !redis.ask("INCR ready").starts_with('-'));
    until("the first copy is complete", || redis.ask("EXISTS ready absent") == "1");
    commands_apply_in_order(&west, "live");

    tokio::try_join!(primary.pause("t"), secondary.pause("t"))?;
    assert_eq!(redis.ask("SET a 1; FLUSHDB; GET a; SET b 1; INCR c; DBSIZE"), "OK; OK; nil; OK; 1; 2");
    commands_apply_in_order(&west, "paused");
    shared_commits_follow_each_connection(&west);
    forgotten_keys_stay_in_order(&mut redis);
    calls_apply_in_order(&open(Options::new([&west.api]).site(Options::new([&east.api]))).await, "sdk").await;
    calls_apply_in_order(&open(Options::gateway([gateway])).await, "gateway").await;
    for request in
        ["POST @/increment/http", "PUT @/kv/http", "DELETE @/kv/http", "POST @/increment/http?by=11"]
    {
        http(&west.http, &request.replace('@', "/v1/tables/t"), "").await?;
    }
    assert_eq!(http(&west.http, "GET /v1/tables/t/kv/http", "").await?, "11");

    writes_to_several_shards_are_one_local_transaction(&west, &mut redis).await;

    // The link's own copies of the forwarded writes change nothing, and a put wins against the increment before it.
    assert_eq!(redis.ask("INCR last; SET last put"), "1; OK");
    tokio::try_join!(primary.good("link resume t"), secondary.good("link resume t"))?;
    tokio::try_join!(primary.catch_up("t"), secondary.catch_up("t"))?;
    for dev in [&east, &west] {
        assert_eq!(Redis::connect(dev).ask("MGET a http sdk last"), "nil,11,nil,put");
    }
    west.good(&["link", "verify", "t"]);

    tokio::try_join!(primary.pause("t"), secondary.pause("t"))?;
    assert_eq!(redis.ask("INCR c; INCR d; MGET c d"), "2; 1; 2,1");
    drop(east);
    // The link's process takes over the marks again, and cannot reach the primary.
    secondary.good("link resume t").await?;
    let local = "SET d 5; GET d; SET e 1 EX 1000; SETEX f 1000 2; DEL e; DEL b; MGET e f http";
    assert_eq!(redis.ask(local), "OK; 5; OK; OK; 1; 1; nil,2,11");
    let wide = "MSET p 1 q 2 r 3 s 4 t 5 u 6; DEL p q r s t; MGET t u; EXISTS p q r s t u";
    assert_eq!(redis.ask(wide), "OK; 5; nil,6; 1", "they do not need the primary");
    let refusal = redis.ask("GET c");
    assert!(refusal.starts_with("-UNAVAILABLE this request must follow an earlier write"), "{refusal}");
    assert_eq!(Redis::connect(&west).ask("GET c"), "1", "other connections are not affected");
    Ok(())
}
