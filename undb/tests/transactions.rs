//! Transactions across shards and tables, through the SDK and Redis. The tests in this file use the shared cluster.

mod redis;

use crate::harness::shared::{client, dev, table_with};
use crate::harness::{PATIENCE, eventually};
use futures::future::{join, join_all};
use serde_json::json;
use std::cell::Cell;
use undb_sdk::{
    Admin, Batch, ChangeKind, ChangesFrom, Client, Commit, CommitOutcome, Error, ErrorCode, Expect, Key,
    Mutation, Record, ScanOptions, Span, Table, Transaction,
};
use undb_types::{TRANSACTION_BYTES_MAX, TRANSACTION_RECORDS_MAX};

/// Creates a table whose keys from `m` on are in a second shard. A transaction needs tables of one client.
async fn two_shards(client: &Client, name: &str) -> Table {
    let name = format!("transactions-{name}");
    table_with(&name, json!({"partitioning": {"splitKeys": ["m"]}, "changes": {}})).await;
    let table =
        eventually("a route", async || client.table(&name).await.map_err(|error| error.to_string())).await;
    assert!(!table.same_shard(&"a".into(), &"z".into()));
    table
}

async fn put_all(table: &Table, records: &[(&str, &'static str)]) {
    for (key, value) in records {
        table.put(*key, *value).await.expect("written");
    }
}

fn number(record: Option<Record>) -> i64 {
    record.map_or(0, |record| String::from_utf8_lossy(&record.value).parse().expect("a number"))
}

async fn numbers<const N: usize>(table: &Table, keys: [&str; N]) -> Vec<i64> {
    table.get_atomic(keys, true).await.expect("an atomic read").into_iter().map(number).collect()
}

type Account<'a> = (&'a Table, &'static str);

async fn transfer(client: &Client, from: Account<'_>, to: Account<'_>, amount: i64) {
    let work = |tx: Transaction| async move {
        for ((table, key), by) in [(from, -amount), (to, amount)] {
            tx.put(table, key, (number(tx.get(table, key).await?) + by).to_string())?;
        }
        Ok::<_, Error>(())
    };
    client.transact(work).await.expect("a transfer");
}

async fn balances(client: &Client, accounts: &[Account<'_>]) -> Vec<i64> {
    let work = |tx: Transaction| async move {
        let mut balances = Vec::new();
        for (table, key) in accounts {
            balances.push(number(tx.get(table, *key).await?));
        }
        Ok::<_, Error>(balances)
    };
    client.transact(work).await.expect("a read-only transaction")
}

/// Transfers among the accounts until `goes_on` is false for a round, while a reader checks the total.
async fn run_bank(client: &Client, accounts: &[Account<'_>], goes_on: impl Fn(usize) -> bool) {
    let expected: Vec<Cell<i64>> = accounts.iter().map(|_| Cell::new(0)).collect();
    let is_over = Cell::new(false);
    let teller = async |from: usize| {
        for round in (0..).take_while(|round| goes_on(*round)) {
            let (to, amount) =
                ((from + 1 + round % (accounts.len() - 1)) % accounts.len(), 1 + 7 * from as i64);
            transfer(client, accounts[from], accounts[to], amount).await;
            expected[from].update(|balance| balance - amount);
            expected[to].update(|balance| balance + amount);
        }
    };
    let write = async {
        join_all((0..accounts.len()).map(teller)).await;
        is_over.set(true);
    };
    let read = async {
        while !is_over.get() {
            let seen = balances(client, accounts).await;
            assert_eq!(seen.iter().sum::<i64>(), 0, "a reader saw part of a transfer: {seen:?}");
        }
    };
    join(write, read).await;
    let expected: Vec<i64> = expected.iter().map(Cell::get).collect();
    assert_eq!(balances(client, accounts).await, expected, "each transfer must be applied exactly once");
}

#[tokio::test]
async fn transfers_across_shards_and_tables_keep_the_total_for_every_reader() {
    let client = client().await;
    let (east, west) = join(two_shards(&client, "east"), two_shards(&client, "west")).await;
    run_bank(&client, &[(&east, "a"), (&east, "z"), (&west, "a"), (&west, "z")], |round| round < 8).await;
}

async fn shard_ids(admin: &Admin, table: &Table) -> Result<Vec<u64>, String> {
    let shards = admin.get("shards", "", table.name()).await.map_err(|error| error.to_string())?;
    let id = |json: &String| {
        let shard: serde_json::Value = json.parse().expect("JSON");
        shard["metadata"]["name"].as_str().and_then(|name| name.parse().ok()).expect("an id")
    };
    Ok(shards.iter().map(id).collect())
}

#[tokio::test]
async fn a_split_and_a_merge_complete_under_steady_transactions() {
    let client = client().await;
    let (table, admin, is_reshaped) =
        (two_shards(&client, "reshaped").await, client.admin(), Cell::new(false));
    let reshape = async {
        eventually("a split", async || match shard_ids(&admin, &table).await?[..] {
            [first, _] => {
                Err(format!("the order returned {:?}", admin.split_shard(first, Some("g".into())).await))
            }
            _ => Ok(()),
        })
        .await;
        eventually("a merge", async || match shard_ids(&admin, &table).await?[..] {
            [_, _, last] => Err(format!("the order returned {:?}", admin.merge_shard(last).await)),
            _ => Ok(()),
        })
        .await;
        is_reshaped.set(true);
    };
    join(reshape, run_bank(&client, &[(&table, "a"), (&table, "h"), (&table, "z")], |_| !is_reshaped.get()))
        .await;
}

#[tokio::test]
async fn write_skew_and_a_phantom_in_an_empty_range_let_only_one_of_two_commit() {
    let table = two_shards(&client().await, "anomalies").await;
    let race = async |checks: Vec<undb_sdk::Check>, keys: [&str; 2]| {
        let checked = checks.into_iter().fold(Commit::new(), |commit, check| commit.check(&table, check));
        let outcomes =
            join_all(keys.map(|key| checked.clone().write(&table, Mutation::put(key, "1")).run())).await;
        let outcomes: Vec<CommitOutcome> = outcomes.into_iter().map(|it| it.expect("an outcome")).collect();
        let committed: Vec<i64> = outcomes.iter().map(|outcome| outcome.is_committed().into()).collect();
        assert_eq!(committed.iter().sum::<i64>(), 1, "writes of {keys:?} ended with {outcomes:?}");
        assert_eq!(numbers(&table, keys).await, committed, "only the winner's write of {keys:?} may exist");
    };
    let doctors = ["a-doctor", "z-doctor"];
    let read = table.get_checked(doctors).await.expect("a read");
    race(read.into_iter().map(|(_, check)| check).collect(), doctors).await;

    let span = Span::Between("k".into(), Some("p".into()));
    let (mut scan, mut checks) = (table.scan(ScanOptions::over(span)).expect("a scan"), Vec::new());
    while let Some((records, check)) = scan.next_page_checked().await.expect("a page") {
        assert_eq!(records, []);
        checks.push(check);
    }
    // These keys are just outside the range.
    put_all(&table, &[("j", "1"), ("p", "1")]).await;
    race(checks, ["l-slot", "n-slot"]).await;
}

#[tokio::test]
async fn a_transaction_reads_its_own_writes_which_others_see_only_after_its_commit() {
    let client = client().await;
    let table = &two_shards(&client, "own-writes").await;
    put_all(table, &[("a", "1"), ("y", "2"), ("z", "3")]).await;
    let work = |tx: Transaction, fails: bool| async move {
        tx.delete(table, "a")?;
        tx.put(table, "b", "4")?;
        tx.write(table, Mutation::increment("z", 2))?;
        assert_eq!((tx.get(table, "a").await?, number(tx.get(table, "z").await?)), (None, 5));
        let found = tx.scan(table, ScanOptions::all(), 10).await?;
        let found: Vec<(Key, i64)> =
            found.into_iter().map(|(key, record)| (key, number(Some(record)))).collect();
        assert_eq!(found, [("b", 4), ("y", 2), ("z", 5)].map(|(key, value)| (Key::from(key), value)));
        assert_eq!(numbers(table, ["a", "b", "z"]).await, [1, 0, 3], "nothing is visible before the commit");
        if fails { Err(Error::InvalidArgument { message: "changed its mind".into() }) } else { Ok(()) }
    };
    let failed = client.transact(|tx| work(tx, true)).await;
    assert_eq!(failed.expect_err("the closure's error").to_string(), "changed its mind");
    client.transact(|tx| work(tx, false)).await.expect("committed");
    assert_eq!(numbers(table, ["a", "b", "y", "z"]).await, [0, 4, 2, 5]);
}

#[tokio::test]
async fn a_transaction_past_a_limit_or_with_a_failed_condition_is_refused_whole() {
    let table = two_shards(&client().await, "limits").await;
    let both = || Batch::new().and(Mutation::put("a", "1")).and(Mutation::put("z", "1"));
    let value = bytes::Bytes::from(vec![0; 1 << 20]);
    let large = (0..TRANSACTION_BYTES_MAX >> 20).map(|n| Mutation::put(format!("large-{n}"), value.clone()));
    let many = (0..TRANSACTION_RECORDS_MAX).map(|n| Mutation::delete(n.to_string()));
    for batch in [large.fold(both(), Batch::and), many.fold(both(), Batch::and)] {
        let error = table.write_atomic(batch).await.expect_err("it is past a limit");
        assert_eq!(error.code(), ErrorCode::TooLarge, "{error}");
    }
    // The condition fails at the home, and then at a participant.
    for key in ["b", "y"] {
        let outcome = table.write_atomic(both().and(Mutation::check(key, Expect::Present))).await;
        assert!(
            matches!(outcome, Ok(undb_sdk::WriteOutcome::ConditionFailed { index: 2, .. })),
            "{key}: {outcome:?}"
        );
    }
    assert_eq!(table.count(Span::All).await.expect("counted"), 0);

    // It has more mutations for each shard than a plain batch may have.
    let batch = (0..1100).flat_map(|n| ["a", "z"].map(|prefix| Mutation::put(format!("{prefix}{n}"), "1")));
    assert!(table.write_atomic(batch.collect()).await.expect("it is within the limits").is_applied());
    assert_eq!(table.count(Span::All).await.expect("counted"), 2200);
}

#[tokio::test]
async fn a_hot_key_starves_neither_transactions_nor_plain_writers() {
    const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
    const ROUNDS: i64 = 4;
    let client = client().await;
    let (table, is_over) = (two_shards(&client, "hot-key").await, Cell::new(false));
    // The hot key is outside the home of each transaction.
    let transfers = async {
        let repeat = async |own| {
            for _ in 0..ROUNDS {
                transfer(&client, (&table, own), (&table, "z-hot"), 1).await;
            }
        };
        join_all(CLIENTS.map(repeat)).await;
        is_over.set(true);
    };
    let increments = async {
        let mut count = 0;
        while !is_over.get() {
            table.increment("z-hot", 1).await.expect("a plain write");
            count += 1;
        }
        count
    };
    let ((), increments) = join(transfers, increments).await;
    assert_eq!(numbers(&table, CLIENTS).await, [-ROUNDS; CLIENTS.len()]);
    assert_eq!(numbers(&table, ["z-hot"]).await, [CLIENTS.len() as i64 * ROUNDS + increments]);
}

#[tokio::test]
async fn a_change_stream_has_each_committed_write_once_and_no_other() {
    let table = two_shards(&client().await, "changes").await;
    table.put("y", "old").await.expect("written");
    let mut stream = table.changes(Span::All, ChangesFrom::Now).await.expect("a stream");
    let writes = |value: &'static str| {
        let mutations = [Mutation::put("a", value), Mutation::delete("y"), Mutation::put("z", value)];
        mutations.into_iter().fold(Commit::new(), |commit, mutation| commit.write(&table, mutation))
    };
    let aborted = writes("aborted").write(&table, Mutation::check("b", Expect::Present)).run().await;
    assert!(matches!(aborted, Ok(CommitOutcome::ConditionFailed { .. })), "{aborted:?}");
    let committed = writes("new").run().await;
    let Ok(CommitOutcome::Committed { version, .. }) = committed else { panic!("{committed:?}") };

    let (mut events, end_ms) = (Vec::new(), undb_types::stamp_time_ms(version));
    while stream.watermark_ms() <= Some(end_ms) {
        let batch = tokio::time::timeout(PATIENCE, stream.next()).await.expect("the watermark advances");
        events.extend(batch.expect("a batch").events);
    }
    events.sort_by(|a, b| a.key.cmp(&b.key));
    let found: Vec<_> = events.iter().map(|it| (it.key.clone(), it.kind, it.record.value.clone())).collect();
    let expected =
        [("a", ChangeKind::Put, "new"), ("y", ChangeKind::Delete, ""), ("z", ChangeKind::Put, "new")];
    assert_eq!(found, expected.map(|(key, kind, value)| (Key::from(key), kind, bytes::Bytes::from(value))));
    assert!(
        events.iter().all(|it| it.is_transactional && it.record.version == version),
        "{version}: {events:?}"
    );
    for record in table.get_many(["a", "z"]).await.expect("a read") {
        assert_eq!(record.map(|record| record.version), Some(version));
    }
}

#[tokio::test]
async fn a_full_table_refuses_a_transaction_whole_but_lets_it_delete() {
    let client = client().await;
    let (one, other) = join(two_shards(&client, "quota-1"), two_shards(&client, "quota-2")).await;
    // The table with the lower id has the anchor, so the full table is a participant.
    let (free, full) = if one.id() < other.id() { (one, other) } else { (other, one) };
    for key in ["a", "z"] {
        full.put(key, crate::harness::random_text(200_000)).await.expect("written");
    }
    dev().good(&["allow", "quota_below_use", "--table", full.name(), "--reason", "to see it full"]);
    let spec = json!({"partitioning": {"splitKeys": ["m"]}, "changes": {}, "quota": {"bytes": "20k"}});
    table_with(full.name(), spec).await;
    eventually("a full table", async || match full.put("z-probe", "1").await {
        Err(error) if error.code() == ErrorCode::TableFull => Ok(()),
        other => Err(format!("a put returns {other:?}")),
    })
    .await;

    let with =
        |mutation| Commit::new().write(&free, Mutation::increment("a", 1)).write(&full, mutation).run();
    let error = with(Mutation::put("z-more", "1")).await.expect_err("the table is full");
    assert_eq!(error.code(), ErrorCode::TableFull, "{error}");
    assert_eq!((numbers(&free, ["a"]).await, numbers(&full, ["z-more"]).await), (vec![0], vec![0]));
    assert!(with(Mutation::delete("z")).await.expect("a delete is allowed").is_committed());
    assert_eq!((numbers(&free, ["a"]).await, full.meta("z").await.expect("a read")), (vec![1], None));
}
