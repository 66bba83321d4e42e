//! One moment for each shard, whatever is written, split, merged or restarted meanwhile (scenario 25).

use crate::backup::stepped::{Stepped, Stop};
use crate::backup::world::{PATIENCE, World, copy_of, key, memory, put, verify};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use undb_backup::{Event, Pace, Place, Wanted};
use undb_sdk::{ErrorCode, Export, Key, Span, Table};
use undb_types::KeyRange;

/// More than the windows of a connection and the pages under way: the store has not read the end when a test goes on.
const LARGE: (u32, usize) = (200, 64 << 10);

async fn large_table(world: &World) -> Table {
    let table = world.table("t", json!({})).await;
    for first in (0..LARGE.0).step_by(20) {
        put(&table, first..first + 20, 0, LARGE.1).await;
    }
    table
}

async fn export(table: &Table) -> Export {
    let began = Instant::now();
    loop {
        match table.export(&KeyRange::all()).await {
            Ok(export) => return export,
            Err(error) => assert!(began.elapsed() < PATIENCE, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_has_its_moment_though_all_is_overwritten_split_deleted_and_merged_while_it_is_read() {
    let world = World::start().await;
    let table = large_table(&world).await;
    let (content, mut export) = (world.content("t").await, export(&table).await);
    let mut found = export.next_page().await.expect("a page").expect("records");
    put(&table, 0..LARGE.0 + 10, 1, 10).await;
    let left = world.shards("t").await.remove(0);
    world.reshape(&["split", "shard", &left, "--at", "k00150"]).await;
    table.delete_range(Span::All).await.expect("deleted");
    let right = world.shards("t").await.into_iter().find(|id| *id != left).expect("split");
    world.reshape(&["merge", "shard", &right]).await;
    while let Some(page) = export.next_page().await.expect("a page") {
        found.extend(page);
    }
    let found =
        found.into_iter().map(|record| (record.key, (record.value, record.kind, record.expire_at_ms)));
    let encoded = |key: Key| key.encode(table.partitioning()).expect("a key");
    assert!(
        content.len() == 200 && found.eq(content.into_iter().map(|(key, record)| (encoded(key), record)))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_keeps_few_views_and_one_ends_with_its_reader() {
    let world = World::single_store().await;
    let table = large_table(&world).await;
    let mut open = Vec::new();
    let refusal = loop {
        match table.export(&KeyRange::all()).await {
            Ok(export) => open.push(export),
            Err(error) if error.code() == ErrorCode::ServerBusy => break error,
            Err(error) => assert_eq!(error.kind(), undb_sdk::Kind::Retry, "{error}"),
        }
        assert!(open.len() <= 4);
    };
    assert!(open.len() >= 4 && refusal.to_string().contains("too many exports"), "{refusal}");
    assert!(table.get(key(1)).await.expect("others are served").is_some());
    // A backup waits in the queue, however short its time for retries.
    let (place, (sender, mut queued)) = (memory().1, tokio::sync::mpsc::unbounded_channel());
    let listener = move |event| {
        if matches!(event, Event::Said(words) if words.contains("is queued")) {
            sender.send(()).expect("the test is waiting");
        }
    };
    let pace = Pace { retry_for: Duration::ZERO, listener: Arc::new(listener), ..Pace::default() };
    let id = world.begin(&place, "t").await.expect("begun");
    let release = async {
        tokio::time::timeout(PATIENCE, queued.recv()).await.expect("the backup is queued");
        tokio::time::sleep(Duration::from_secs(2)).await;
        drop(open);
    };
    let (taken, ()) = tokio::join!(undb_backup::finish(&world.client, &place, &id, &pace), release);
    assert_eq!(taken.expect("taken").size().records, u64::from(LARGE.0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_during_splits_and_merges_has_every_row_exactly_once() {
    let (world, (empty, _)) = (World::single_store().await, memory());
    let table = world.table("t", json!({"partitioning": {"splitKeys": ["k00040", "k00080"]}})).await;
    put(&table, 0..120, 0, 100).await;
    let (content, pace) = (world.content("t").await, Pace { parallel: 1, ..Pace::default() });
    let (first, mut new) = (world.shards("t").await, None::<String>);
    let mut backups = Vec::new();
    // At every fifth step the middle shard is split, or merged again.
    for at in (0..).step_by(5) {
        let (store, place) = copy_of(&empty);
        let id = world.begin(&place, "t").await.expect("begun");
        let stepped = Stepped::new(&store, at, Stop::Waits);
        let slow = stepped.place();
        let reshape = async {
            match &new {
                None => world.reshape(&["split", "shard", &first[1], "--at", "k00060"]).await,
                Some(right) => world.reshape(&["merge", "shard", right]).await,
            }
        };
        let taking = undb_backup::finish(&world.client, &slow, &id, &pace);
        let Some((taken, _)) = stepped.around(taking, reshape).await else { break };
        new = world.shards("t").await.into_iter().find(|id| !first.contains(id));
        taken.expect("taken");
        assert_eq!(verify(&place, &id).await.expect("good").size().records, 120, "step {at}");
        backups.push((place, id, format!("at-{at}")));
    }
    assert!(backups.len() >= 4, "{}", backups.len());
    // Several at once: the first load of a new table waits for seconds.
    for backups in backups.chunks(6) {
        let restores = backups.iter().map(|(place, id, name)| world.restored(place, id, name));
        for (restored, (_, _, name)) in futures::future::join_all(restores).await.iter().zip(backups) {
            assert!(*restored == content, "{name}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_whose_leader_dies_half_way_is_read_again_and_not_pieced_together() {
    let (mut world, (store, place)) = (World::start().await, memory());
    let table = large_table(&world).await;
    let client = world.client.clone();
    let small = Wanted { chunk_bytes: 2048, ..Wanted::default() };
    let id = undb_backup::begin(&client, &place, &small).await.expect("begun");
    let retries = Arc::new(AtomicU32::new(0));
    let counted = retries.clone();
    let listener = move |event: Event| {
        let is_retry = matches!(event, Event::Said(words) if words.contains("trying again"));
        counted.fetch_add(is_retry.into(), Ordering::Relaxed);
    };
    let pace = Pace { parallel: 1, listener: Arc::new(listener), ..Pace::default() };
    // Behind the empty table `default`, at the first chunks of this one.
    let stepped = Stepped::new(&store, 14, Stop::Waits);
    let slow: Place = stepped.place();
    let restart = async {
        let (dev, dir) = (world.dev, world.dir.path().join("data"));
        let dev = tokio::task::spawn_blocking(move || dev.kill_and_restart(&dir)).await.expect("restarted");
        put(&table, 0..LARGE.0, 1, 10).await;
        dev
    };
    let (taken, dev) =
        stepped.around(undb_backup::finish(&client, &slow, &id, &pace), restart).await.expect("stopped");
    world.dev = dev;
    assert!(taken.expect("taken").tables.len() == 2 && retries.load(Ordering::Relaxed) > 0);
    let wanted = undb_backup::Restore {
        tables: vec!["t".into()],
        allows_inconsistent: true,
        ..crate::backup::world::named("again")
    };
    world.restore(&place, &id, &wanted).await.expect("restored");
    assert!(world.content("again").await == world.content("t").await);
}
