//! Exports and large Redis reads see one moment while other clients write.

use crate::backup::world::PATIENCE;
use crate::harness::shared::{client, dev, table, table_with};
use crate::harness::{Dev, RedisClient, Result, Site, eventually, must};
use bytes::Bytes;
use futures::future::join;
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_redis::command::{Contender, Context, Resources, command};
use undb_redis::export::{ReadError, ValueReader};
use undb_redis::resp::Reply;
use undb_redis::room::Room;
use undb_sdk::{Client, Key, Options, Table, Timeouts};

const MEMBERS: usize = 3000;

async fn connect(table: &Table) -> RedisClient {
    must(RedisClient::connect(&dev().resp, table.name()).await)
}

/// Runs `work` while another connection repeats the transactions that `lines` returns for 0, 1 and so on.
async fn during_writes<T>(
    writer: RedisClient,
    lines: impl Fn(usize) -> Vec<String>,
    work: impl Future<Output = T>,
) -> T {
    let is_over = Cell::new(false);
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

/// Replaces the hash of `fill` by one in the form of level 5, whose fields change in place.
async fn make_hash_old(api: &str, table: &str, name: &str, fields: Vec<String>) {
    let raw = must(crate::harness::connect(api).await.table(table).await).reading_raw();
    let fields: Vec<_> = fields.into_iter().map(|field| (field, "0".to_owned())).collect();
    crate::harness::put_old_hash(&raw, name, &fields).await;
}

fn players() -> Vec<String> {
    (0..MEMBERS).map(|n| format!("player{n:04}")).collect()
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
async fn an_export_and_a_scan_of_a_bank_have_the_exact_total() {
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
        for command in ["export", "export --snapshot", "kv scan --json"] {
            let lines = run(format!("{command} --table export-bank")).await;
            assert_eq!(lines.lines().map(balance).sum::<i64>(), 100 * accounts.len() as i64, "{lines}");
        }
    };
    during_writes(connect(&bank).await, transfer, exports).await;
}

#[tokio::test]
async fn exports_and_commands_read_each_busy_value_at_one_moment() {
    let source = table("export-busy", 2).await;
    let redis = connect(&source).await;
    export_busy_values(&source, "--snapshot", expect_balanced_values(&redis)).await;
}

#[tokio::test]
async fn on_sled_an_export_reads_each_busy_value_at_one_moment() {
    const NAME: &str = "export-sled";
    let class = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster", "metadata": {"name": NAME},
        "spec": {"engine": {"type": "sled"}}});
    client().await.admin().apply(class.to_string(), false).await.expect("applied");
    let spec = json!({"storeCluster": NAME, "partitioning": {"type": "hash", "shards": 1}});
    export_busy_values(&table_with(NAME, spec).await, "--allow-inconsistent", async {}).await;
    for command in [&["export"][..], &["export", "graph"], &["kv", "scan", "--count"]] {
        let ran = dev().run(&[command, &["--table", NAME]].concat());
        assert!(ran.code == 9 && ran.says("--allow-inconsistent"), "{command:?}: {ran}");
    }
}

/// Fills a table, runs `reads` and an export while its values change, and checks a copy that is imported from the export.
async fn export_busy_values(source: &Table, flag: &str, reads: impl Future<Output = ()>) {
    let (redis, dir) = (connect(source).await, tempfile::tempdir().expect("temp dir"));
    let copy = table(&format!("{}-copy", source.name()), 1).await;
    fill(&redis).await;
    let file = dir.path().join("dump.rdb").display().to_string();
    let reads = async {
        reads.await;
        run(format!("export {flag} --table {} {file}", source.name())).await;
    };
    during_writes(redis, move_point, reads).await;
    run(format!("import --table {} {file}", copy.name())).await;
    expect_balanced_values(&connect(&copy).await).await;
}

/// Reads the hash of `fill` without a snapshot, and runs `between` after its first batch. Returns the number of its fields.
async fn read_hash(api: &str, table: &str, between: impl Future<Output = ()>) -> Result<usize, ReadError> {
    let timeouts = Timeouts { connect: PATIENCE, read: PATIENCE, ..Timeouts::default() };
    let options = Options::new([api]).timeouts(timeouts).with_raw_records();
    let table = Client::connect(options).await?.table(table).await?;
    let top = table.get("hash").await?.expect("the hash");
    let mut reader = ValueReader::new(&table, Key::from("hash"), top, &[])?;
    let mut fields = reader.next_batch().await?.expect("a batch").records.len();
    assert!(fields < MEMBERS, "the hash needs several batches");
    between.await;
    while let Some(batch) = reader.next_batch().await? {
        fields += batch.records.len();
    }
    reader.finish().await.map(|_| fields)
}

#[tokio::test]
async fn an_old_hash_that_changes_between_two_batches_is_not_returned() {
    let table = table("export-two-passes", 1).await;
    let redis = connect(&table).await;
    make_hash_old(&dev().api, table.name(), "hash", players()).await;
    for change in ["HSET hash player0000 -1 player2999 1", "HSET hash a 0", "HDEL hash a"] {
        let between = async { must(redis.repeat(&[change.into()]).await) };
        let read = read_hash(&dev().api, table.name(), between).await;
        assert!(matches!(read, Err(ReadError::Changed)), "{change}: {read:?}");
    }
    let between = async { must(redis.repeat(&["HSET other field 1".into()]).await) };
    assert_eq!(must(read_hash(&dev().api, table.name(), between).await), MEMBERS);
}

/// Returns the number of the hash fields in an export in JSON Lines, and the sum of their values.
fn field_totals(lines: &str) -> (usize, i64) {
    let records = lines.lines().map(|line| must(serde_json::from_str::<Value>(line)));
    let fields = records.filter(|record| record["kind"] == undb_types::redis_kind::FIELD);
    let points: Vec<i64> =
        fields.map(|field| must(field["value"].as_str().expect("a value").parse())).collect();
    (points.len(), points.iter().sum())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secondary_site_exports_whole_old_hashes_or_says_what_to_do() -> Result<()> {
    const EXPORT: &str = "export --allow-inconsistent --table t";
    let dir = tempfile::tempdir().expect("temp dir");
    let [east, west] = ["east", "west"]
        .map(|name| Dev::start_at(&dir.path().join(name), ["127.0.0.1:0"; 3], &["--stores", "1"]));
    let primary = Site::new("east", &east.api, &east.resp, dir.path())?;
    let secondary = Site::new("west", &west.api, &west.resp, dir.path())?;
    for site in [&primary, &secondary] {
        site.table("t", json!({"replication": {"factor": 1}, "changes": {}})).await?;
    }
    primary.good(&format!("link add t --to {} --active", west.api)).await?;
    let redis = primary.redis("t").await?;
    fill(&redis).await;
    make_hash_old(&east.api, "t", "hash", players()).await;
    make_hash_old(&east.api, "t", "small", vec!["a".into(), "b".into()]).await;
    secondary.catch_up("t").await?;
    let refused = secondary.run("export --table t").await?;
    assert!(refused.code != 0 && refused.says("--allow-inconsistent"), "{refused}");
    let whole = (MEMBERS + 2, 0);
    assert_eq!(field_totals(&secondary.good(EXPORT).await?), whole);

    let between = async {
        must(redis.repeat(&["HSET hash player0000 -1 player2999 1".into()]).await);
        must(secondary.catch_up("t").await);
    };
    let read = read_hash(&west.api, "t", between).await;
    assert!(matches!(read, Err(ReadError::Changed)), "{read:?}");

    let change_small = |_| vec!["HINCRBY small a -1".to_owned(), "HINCRBY small b 1".to_owned()];
    let lines = during_writes(primary.redis("t").await?, change_small, secondary.good(EXPORT)).await?;
    assert_eq!(field_totals(&lines), whole);

    // Whether a large value ever holds still depends on the pace of the link.
    let ran = during_writes(redis, move_point, secondary.run(EXPORT)).await?;
    match ran.code {
        0 => assert_eq!(field_totals(&ran.text()), whole),
        code => assert!(code == 3 && ran.says("pause its writers"), "{ran}"),
    }
    Ok(())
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
