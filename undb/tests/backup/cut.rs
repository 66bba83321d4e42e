//! Backups and restores to a time are one consistent cut, while transactions move money between shards and tables.

use crate::backup::stepped::{Stepped, Stop};
use crate::backup::world::{PATIENCE, World, files, key, memory, named};
use crate::harness::{Poll, eventually, must, undb, until};
use object_store::ObjectStoreExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use undb_backup::{Consistency, Pace, Place, Restore, TimeBasis, Wanted};
use undb_runtime::{Clock, Shutdown};
use undb_sdk::{Error, ErrorCode, Table, Transaction, Ttl};

const ACCOUNTS: u32 = 12;
const BALANCE: i64 = 1000;
const TOTAL: i64 = 2 * ACCOUNTS as i64 * BALANCE;

fn number(value: &[u8]) -> i64 {
    std::str::from_utf8(value).expect("text").parse().expect("a number")
}

async fn bank(world: &World, names: [&str; 2], spec: Value) -> [Table; 2] {
    let (first, second) = tokio::join!(world.table(names[0], spec.clone()), world.table(names[1], spec));
    for (table, account) in (0..ACCOUNTS).flat_map(|account| [(&first, account), (&second, account)]) {
        table.put(key(account), BALANCE.to_string()).await.expect("written");
    }
    [first, second]
}

/// Moves money between two accounts. Every other transfer takes all of it, and deletes the account.
async fn transfer(world: &World, tables: &[Table; 2], random: &mut StdRng) {
    let from = random.random_range(0..2 * ACCOUNTS);
    let to = (from + random.random_range(1..2 * ACCOUNTS)) % (2 * ACCOUNTS);
    let [(from_table, from), (to_table, to)] = [from, to].map(|n| (&tables[(n % 2) as usize], n / 2));
    let takes_all: bool = random.random();
    let body = move |tx: Transaction| async move {
        let balance = tx.get(from_table, key(from)).await?.map_or(0, |record| number(&record.value));
        let other = tx.get(to_table, key(to)).await?.map_or(0, |record| number(&record.value));
        let amount = if takes_all { balance } else { 7 };
        if takes_all {
            tx.delete(from_table, key(from))?;
        } else {
            tx.put(from_table, key(from), (balance - amount).to_string())?;
        }
        tx.put(to_table, key(to), (other + amount).to_string())?;
        Ok::<_, Error>(())
    };
    world.client.transact(body).await.expect("committed");
}

/// Runs `work` while three clients make transfers without a pause.
async fn during_transfers<T>(world: &World, tables: &[Table; 2], work: impl Future<Output = T>) -> T {
    let client = async |seed: u64| -> Infallible {
        let mut random = StdRng::seed_from_u64(seed);
        loop {
            transfer(world, tables, &mut random).await;
        }
    };
    tokio::select! {
        done = Box::pin(work) => done,
        (never, ..) = futures::future::select_all([1, 2, 3].map(|seed| Box::pin(client(seed)))) => match never {},
    }
}

/// Restores both tables under new names. Returns the sum of their accounts, and their consistency.
async fn restored_total(
    world: &World,
    place: &Place,
    id: &str,
    tables: &[Table; 2],
    time_ms: Option<u64>,
    suffix: &str,
) -> (i64, Consistency) {
    let restore = async |table: &Table| {
        let name = format!("{}-{suffix}", table.name());
        let wanted = Restore {
            tables: vec![table.name().into()],
            shards: Some(1),
            time_ms,
            allows_inconsistent: time_ms.is_some(),
            ..named(&name)
        };
        let restored = world.restore(place, id, &wanted).await.expect("restored").remove(0);
        let total: i64 = world.content(&name).await.values().map(|(value, ..)| number(value)).sum();
        (total, restored.consistency)
    };
    let (first, second) = tokio::join!(restore(&tables[0]), restore(&tables[1]));
    (first.0 + second.0, Consistency::of_all([first.1, second.1]).expect("two tables"))
}

async fn begin(world: &World, place: &Place, tables: &[Table; 2]) -> String {
    let tables = tables.iter().map(|table| table.name().into()).collect();
    undb_backup::begin(&world.client, place, &Wanted { tables, ..Wanted::default() }).await.expect("begun")
}

/// The tables do not record their changes. The backup stops after some shards, while money moves and a shard is split.
async fn plain_backup(world: &World) {
    let tables = bank(world, ["a", "b"], json!({"partitioning": {"splitKeys": ["k00004", "k00008"]}})).await;
    let (store, place) = memory();
    let id = begin(world, &place, &tables).await;
    let (stepped, pace) = (Stepped::new(&store, 20, Stop::Waits), Pace { parallel: 1, ..Pace::default() });
    let slow = stepped.place();
    let meanwhile = async {
        let refused =
            tables[0].changes(undb_sdk::Span::All, Default::default()).await.expect_err("not tracked");
        assert_eq!(refused.code(), ErrorCode::InvalidArgument, "{refused}");
        world.reshape(&["split", "shard", &world.shards("a").await[0], "--at", "k00002"]).await;
        let mut random = StdRng::seed_from_u64(0);
        for _ in 0..10 {
            transfer(world, &tables, &mut random).await;
        }
    };
    let taking = stepped.around(undb_backup::finish(&world.client, &slow, &id, &pace), meanwhile);
    let done = during_transfers(world, &tables, taking).await.expect("stopped").0.expect("taken");
    assert!(done.cut().time_ms().is_some(), "{}", done.cut());
    assert!(done.tables.iter().all(|table| table.changes_from_ms == 0), "{done:?}");
    assert_eq!(restored_total(world, &place, &id, &tables, None, "restored").await, (TOTAL, done.cut()));
}

async fn restores_to_times(world: &World) {
    let spec = json!({"partitioning": {"type": "hash", "shards": 2}, "changes": {}});
    let (tables, place) = (bank(world, ["c", "d"], spec).await, memory().1);
    for table in &tables {
        drop(
            table.changes(undb_sdk::Span::All, Default::default()).await.expect("all shards record changes"),
        );
    }
    let (names, pace) = (["c", "d"].map(String::from), Pace::default());
    let stop = Shutdown::new(PATIENCE);
    let following =
        undb_backup::follow(&world.client, &place, &names, Duration::from_millis(200), &pace, &stop);
    let back_up = async {
        let id = begin(world, &place, &tables).await;
        world.finish(&place, &id).await.expect("taken");
        let from_ms = Clock::real().now_ms() + 200;
        let times = [from_ms, from_ms + 130, from_ms + 470];
        for time_ms in [times[0], times[2] + 500] {
            let find = async || undb_backup::backup_for_time(&place, &names, time_ms, TimeBasis::Exact).await;
            must(Poll::new(format!("time {time_ms} to be restorable")).run(find).await);
        }
        (id, times)
    };
    // A follower that is slow to close a cut saves its file as pending. A restore then claims no cut until a later file is closed.
    let restore = async |id: &str, time_ms: u64| {
        let poll = Poll::new(format!("a cut at {time_ms}"));
        for attempt in 0.. {
            let suffix = format!("{time_ms}-{attempt}");
            match restored_total(world, &place, id, &tables, Some(time_ms), &suffix).await {
                (total, cut @ Consistency::Cut { .. }) => {
                    return assert_eq!((total, cut), (TOTAL, Consistency::Cut { time_ms }));
                }
                (_, other) => must(poll.pause(other).await),
            }
        }
    };
    let work = async {
        let (id, times) = during_transfers(world, &tables, back_up).await;
        futures::future::join_all(times.map(|time_ms| restore(&id, time_ms))).await;
        stop.begin();
    };
    tokio::join!(following, work).0.expect("followed");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_restores_to_a_time_during_transfers_have_the_exact_total() {
    let world = World::single_store().await;
    tokio::join!(Box::pin(plain_backup(&world)), Box::pin(restores_to_times(&world)));
}

/// Starts a backup of both tables, interrupts it after some shards, and copies its files to `dir`.
async fn interrupted_backup(world: &World, tables: &[Table; 2], dir: &Path) -> String {
    let (store, place) = memory();
    let id = begin(world, &place, tables).await;
    let (failing, pace) =
        (Stepped::new(&store, 20, Stop::Fails).place(), Pace { parallel: 1, ..Pace::default() });
    undb_backup::finish(&world.client, &failing, &id, &pace).await.expect_err("interrupted");
    for file in files(&store).await {
        let (path, found) = (dir.join(file.as_ref()), store.get(&file).await.expect("listed"));
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        std::fs::write(path, found.bytes().await.expect("read")).expect("written");
    }
    id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_misses_its_cut_exits_with_10_and_displaces_no_cut() {
    let world = World::single_store().await;
    let mut spec = json!({"partitioning": {"splitKeys": ["k00004", "k00008"]}, "replication": {"factor": 1}});
    let (tables, dir) = (bank(&world, ["a", "b"], spec.clone()).await, world.dir.path().join("backups"));
    let (dev, location) = (&world.dev, dir.display().to_string());
    dev.good(&["backup", "create", &location, "--table", "a", "--table", "b"]);
    let cut_ms = Clock::real().now_ms();
    // IDs have whole seconds, and determine the order.
    until("the next second", || Clock::real().now_ms() / 1000 > cut_ms / 1000);
    let id = interrupted_backup(&world, &tables, &dir).await;

    // A new TTL ends the recording of changes that the backup depends on.
    spec["ttlSeconds"] = json!(86_400);
    for table in &tables {
        world.apply(json!({"name": table.name()}), spec.clone()).await;
        for account in [0, 4, 8] {
            eventually("the new TTL", async || {
                table.put(key(account), "0").await.expect("written");
                let ttl = table.ttl(key(account)).await.expect("read");
                if matches!(ttl, Ttl::AtMs(_)) { Ok(()) } else { Err(format!("{ttl:?}")) }
            })
            .await;
        }
    }
    let resumed = dev.run(&["backup", "create", &location, "--resume", &id]);
    assert!(resumed.code == 10 && resumed.text().contains("NOT a consistent cut"), "{}", resumed.text());
    dev.good(&["backup", "create", &location, "--resume", &id, "--allow-inconsistent"]);

    let pruned = undb(&["backup", "prune", &location, "--keep-last", "1"]);
    assert!(pruned.code == 0 && !pruned.text().contains("is deleted"), "{}{}", pruned.text(), pruned.stderr);
    for table in ["a", "b"] {
        dev.good(&["delete", "table", table]);
    }
    let cut = crate::backup::listed(&location).remove(0)["id"].as_str().expect("an ID").to_owned();
    for (source, words) in [("latest", cut.as_str()), (id.as_str(), "--allow-inconsistent")] {
        let refused = dev.run(&["restore", &location, source]);
        assert!(refused.code == 6 && refused.stderr.contains(words), "{}", refused.stderr);
    }
    assert!(world.object("a").await.is_none(), "a refused restore changes nothing");
    dev.good(&["restore", &location, &cut]);
    let contents = [world.content("a").await, world.content("b").await];
    assert_eq!(
        contents.iter().flat_map(|table| table.values()).map(|(value, ..)| number(value)).sum::<i64>(),
        TOTAL
    );
    let newest =
        dev.good(&["restore", &location, "latest", "--table", "a", "--as", "c", "--allow-inconsistent"]);
    assert!(newest.contains(&format!("backup {id} is restored")), "{newest}");
}
