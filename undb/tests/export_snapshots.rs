//! Exports and large Redis reads see one moment while other clients write.

use crate::harness::shared::{dev, table};
use crate::harness::{RedisClient, eventually, must};
use bytes::Bytes;
use futures::future::join;
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_redis::command::{Contender, Context, Resources, command};
use undb_redis::resp::Reply;
use undb_redis::room::Room;
use undb_sdk::Table;

const MEMBERS: usize = 3000;

async fn connect(table: &Table) -> RedisClient {
    must(RedisClient::connect(&dev().resp, table.name()).await)
}

/// Runs `work` while another connection repeats the transactions that `lines` returns for 0, 1 and so on.
async fn during_writes<T>(
    table: &Table,
    lines: impl Fn(usize) -> Vec<String>,
    work: impl Future<Output = T>,
) -> T {
    let (writer, is_over) = (connect(table).await, Cell::new(false));
    let write = async {
        let mut committed = 0;
        while !is_over.get() {
            // A transaction keeps the invariants of these tests even if it times out.
            committed += usize::from(writer.transaction(&lines(committed)).await.is_ok());
        }
        assert!(committed > 0, "no write has succeeded");
    };
    let work = async {
        let result = work.await;
        is_over.set(true);
        result
    };
    join(write, work).await.1
}

/// Runs `undb` without blocking the test's writer, and returns its standard output.
async fn run(line: String) -> String {
    must(tokio::task::spawn_blocking(move || dev().good(&line.split(' ').collect::<Vec<_>>())).await)
}

/// Creates a sorted set and a hash that need several pages. All their numbers are 0.
async fn fill(redis: &RedisClient) {
    let all = |element: fn(usize) -> String| (0..MEMBERS).map(element).collect::<String>();
    let board = format!("ZADD board{}", all(|n| format!(" 0 player{n:04}")));
    let hash = format!("HSET hash{}", all(|n| format!(" player{n:04} 0")));
    must(redis.repeat(&[board, hash]).await);
}

/// Moves a point from the first player to the last one, in both values of `fill`.
fn move_point(_round: usize) -> Vec<String> {
    let change = |(player, by): (usize, i64)| {
        [format!("ZINCRBY board {by} player{player:04}"), format!("HINCRBY hash player{player:04} {by}")]
    };
    [(0, -1), (MEMBERS - 1, 1)].into_iter().flat_map(change).collect()
}

async fn expect_balanced_values(redis: &RedisClient) {
    for read in ["ZRANGE board 0 -1 WITHSCORES", "HGETALL hash"] {
        let points: BTreeMap<String, i64> = must(redis.query_patiently(read).await);
        assert_eq!((points.len(), points.values().sum::<i64>()), (MEMBERS, 0), "{read}");
    }
}

#[tokio::test]
async fn a_snapshot_export_of_a_bank_has_the_exact_total() {
    let bank = table("export-bank", 4).await;
    let (redis, accounts) = (connect(&bank).await, undb_load::key_of_each_shard(&bank, "account-"));
    must(
        redis.repeat(&accounts.iter().map(|account| format!("SET {account} 100")).collect::<Vec<_>>()).await,
    );
    let transfer = |round: usize| {
        let (from, to) = (&accounts[0], &accounts[1 + round % (accounts.len() - 1)]);
        vec![format!("DECR {from}"), format!("INCR {to}")]
    };
    let balance = |line: &str| -> i64 {
        let record: Value = must(serde_json::from_str(line));
        must(record["value"].as_str().expect("a value").parse::<i64>())
    };
    let exports = async {
        for _ in 0..3 {
            let lines = run("export --snapshot --table export-bank".into()).await;
            assert_eq!(lines.lines().map(balance).sum::<i64>(), 100 * accounts.len() as i64, "{lines}");
        }
    };
    during_writes(&bank, transfer, exports).await;
}

#[tokio::test]
async fn exports_and_commands_read_each_busy_value_at_one_moment() {
    let (source, copy) = (table("export-busy", 2).await, table("export-busy-copy", 1).await);
    let (redis, dir) = (connect(&source).await, tempfile::tempdir().expect("temp dir"));
    fill(&redis).await;
    let file = dir.path().join("dump.rdb").display().to_string();
    let reads = async {
        expect_balanced_values(&redis).await;
        run(format!("export --table export-busy {file}")).await;
    };
    during_writes(&source, move_point, reads).await;
    run(format!("import --table export-busy-copy {file}")).await;
    expect_balanced_values(&connect(&copy).await).await;
}

async fn call(cx: &Context, line: &str) -> Reply {
    let args: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let known = command(&args[0]).expect("a command");
    known.call(cx.clone(), args).await.expect("a reply")
}

#[tokio::test]
async fn a_reader_that_keeps_losing_pins_its_keys_and_blocks_no_writer() {
    let table = table("export-pinned-read", 1).await;
    let redis = connect(&table).await;
    fill(&redis).await;
    must(redis.repeat(&["SETRANGE text 0 old".into(), "SETRANGE text 200000 old".into()]).await);
    // Each context has its own cache of pages.
    let context = || Context::new(&Resources::new(Room::new(1 << 30)), Arc::new(table.clone()));
    let reads = ["ZRANGE board 0 -1", "HGETALL hash", "GET text", "DUMP board"];
    let mut expected = Vec::new();
    for read in reads {
        expected.push(call(&context(), read).await);
    }
    let keys = ["board", "hash", "text"].map(Bytes::from);
    let pinned = eventually("a reader to pin", async || {
        let (cx, mut contender) = (context(), Contender::reader());
        for _ in 0..3 {
            contender.lost(&cx, &keys).await.expect("another attempt");
        }
        let pinned = contender.context(&cx).into_owned();
        pinned.is_at_snapshot().then_some(pinned).ok_or("it has no snapshot".to_owned())
    })
    .await;
    let writes = ["ZREMRANGEBYRANK board 0 2000", "DEL hash", "SETRANGE text 0 new"];
    must(redis.repeat(&writes.map(String::from)).await);
    for (read, expected) in reads.into_iter().zip(expected) {
        assert!(call(&pinned, read).await == expected, "{read}");
    }
}
