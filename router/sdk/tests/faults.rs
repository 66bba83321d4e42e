//! What the client does about each fault, against three stores and a router on loopback.

use crate::cluster::{Cluster, Fault, shard};
use bytes::Bytes;
use std::collections::HashSet;
use std::time::Duration;
use undb_proto::v1::route_update::Update;
use undb_sdk::{
    Batch, Client, Error, ErrorCode, Expect, Key, Mutation, PutOptions, ScanOptions, Span, Timeouts,
    VIEW_KEYS_MAX, WriteOutcome,
};

async fn one_shard() -> Cluster {
    Cluster::start(vec![shard(1, "", "", 1)]).await
}

#[tokio::test]
async fn what_is_written_is_read() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    assert!(table.get("k").await.expect("answers").is_none());
    let change = table.put("k", "v").await.expect("written");
    assert!(!change.existed);
    let record = table.get("k").await.expect("answers").expect("there");
    assert_eq!((&record.value[..], record.version), (&b"v"[..], change.version));
    assert!(table.delete("k").await.expect("deleted"));
    assert!(!table.delete("k").await.expect("deleted"));
    assert_eq!(table.increment(("n", "s"), 5).await.expect("sum"), 5);
    assert_eq!(table.increment(("n", "s"), -7).await.expect("sum"), -2);
}

#[tokio::test]
async fn a_get_is_not_repeated_in_a_table_that_encodes_keys_differently() {
    for count in [1, 2] {
        let cluster = one_shard().await;
        cluster.world.lock().has_batches = true;
        let table = cluster.client().await.table("default").await.expect("exists");
        table.put("k", "v").await.expect("written");
        {
            let mut world = cluster.world.lock();
            (world.is_starting, world.partitioning) = (true, undb_proto::v1::Partitioning::Hash);
            world.route_version += 1;
        }
        for result in table.get_each(vec!["k"; count]).await {
            assert_eq!(result.expect_err("the table was replaced").code(), ErrorCode::TableNotFound);
        }
    }
}

#[tokio::test]
async fn a_get_that_is_never_answered_does_not_fail_the_others_of_its_batch() {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    cluster.world.lock().has_batches = true;
    // The other gets must be answered within the first attempt, also on a busy machine.
    let timeouts = Timeouts { attempt: Duration::from_secs(3), ..Timeouts::default() };
    let client = Client::connect(cluster.options().timeouts(timeouts)).await.expect("connected");
    let table = client.table("default").await.expect("exists");
    table.put("z", "Z").await.expect("written");
    let before = cluster.world.lock().requests.len();
    cluster.fault(Fault::Ignore);
    let keys = std::iter::once("a").chain(["z"; 40]);
    let values: Vec<_> = table.get_each(keys).await.into_iter().map(|found| found.expect("read")).collect();
    assert!(values[0].is_none() && values[1..].iter().all(|found| found.as_ref().expect("z").value == "Z"));
    let repeated = cluster.world.lock().requests.len() - before - 41;
    assert!((1..31).contains(&repeated), "{repeated} gets were sent again");
}

#[tokio::test]
async fn independent_gets_share_a_message_and_each_has_its_own_result() {
    tokio::join!(check_independent_gets(true), check_independent_gets(false));
}

async fn check_independent_gets(has_batches: bool) {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    cluster.world.lock().has_batches = has_batches;
    let table = cluster.client().await.table("default").await.expect("exists");
    for key in ["a", "z"] {
        table.put(key, key.to_uppercase()).await.expect("written");
    }
    let assert_results = async || {
        let results = table.get_each(["z", "absent", "a"]).await;
        let values: Vec<_> =
            results.into_iter().map(|found| found.expect("read").map(|record| record.value)).collect();
        assert_eq!(values, [Some(Bytes::from("Z")), None, Some(Bytes::from("A"))]);
    };
    let before = cluster.world.lock().messages;
    assert_results().await;
    assert_eq!(cluster.world.lock().messages, before + 1);
    let results = table.get_each(["z".into(), Key::new(vec![b'k'; 1 << 20], ""), "a".into()]).await;
    assert_eq!(results.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);

    // The first attempts are refused, lost and unanswered.
    cluster.elect(2);
    assert_results().await;
    cluster.fault(Fault::DropReply);
    assert_results().await;
    cluster.world.lock().silent.insert(2);
    cluster.elect(3);
    assert_results().await;
}

#[tokio::test]
async fn a_reply_lost_after_apply_counts_once() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    for fault in [Fault::DropReply, Fault::Ambiguous] {
        cluster.fault(fault);
        table.increment("n", 1).await.expect("exactly once");
        cluster.fault(fault);
        let record = table.get("n").await.expect("answers").expect("there");
        cluster.fault(fault);
        let swapped = table.compare_and_set("n", Expect::Version(record.version), record.value).await;
        assert!(swapped.expect("answers").is_applied(), "our own success is not a lost race");
    }
    assert_eq!(table.increment("n", 0).await.expect("sum"), 2);
    assert_eq!(cluster.world.lock().applies, 5);
}

#[tokio::test]
async fn an_id_that_was_forgotten_ends_ambiguous_and_is_not_run_again() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    cluster.fault(Fault::Forget);
    let error = table.increment("n", 1).await.expect_err("cannot know");
    assert!(error.is_ambiguous(), "{error}");
    assert_eq!(cluster.world.lock().applies, 1);
    assert_eq!(table.increment("n", 1).await.expect("another write"), 2);
}

#[tokio::test]
async fn an_id_refused_before_it_was_ever_run_is_replaced() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    cluster.fault(Fault::TooOld);
    assert_eq!(table.increment("n", 1).await.expect("under a new id"), 1);
}

/// Far ahead of the clock of any machine that runs this.
const LATER_MS: u64 = 4_000_000_000_000;

#[tokio::test]
async fn a_clock_that_is_behind_costs_one_refusal_and_no_write() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    // Others came and went until just now, and the clocks of some were a little fast.
    for watermark_ms in [LATER_MS - 10, LATER_MS + 1_000] {
        {
            let mut world = cluster.world.lock();
            (world.now_ms, world.watermark_ms) = (LATER_MS, watermark_ms);
        }
        table.increment("n", 1).await.expect("under a younger id");
        cluster.world.lock().requests.clear();
        table.increment("n", 1).await.expect("written");
        assert_eq!(cluster.world.lock().requests, [1], "the next id is young enough at once");
    }
    assert_eq!(table.increment("n", 0).await.expect("sum"), 4);
}

#[tokio::test]
async fn a_shard_that_has_forgotten_what_is_still_to_come_costs_one_refusal_and_takes_writes() {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    {
        // The clocks of its stores were ahead, and have been set right.
        let mut world = cluster.world.lock();
        (world.now_ms, world.watermark_ms) = (LATER_MS, LATER_MS + 3_000_000);
    }
    for count in 1..=3 {
        assert_eq!(table.increment("n", 1).await.expect("under an id that fits this shard"), count);
        let requests = std::mem::take(&mut cluster.world.lock().requests);
        assert!(count == 1 || requests == [1], "refused again: {requests:?}");
    }
    // Other shards know the right time, and would refuse an id from that far ahead.
    cluster.world.lock().watermark_ms = 0;
    table.increment("a", 1).await.expect("written");
    let first_ms = cluster.world.lock().first_attempt_ms;
    assert!((LATER_MS..LATER_MS + 600_000).contains(&first_ms), "{first_ms}");
}

#[tokio::test]
async fn the_time_is_that_of_the_stores_and_not_of_this_machine() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.get("k").await.expect("answers");
    assert_eq!(table.now_ms(), None, "no store has said it");
    cluster.world.lock().now_ms = LATER_MS;
    table.get("k").await.expect("answers");
    let now_ms = table.now_ms().expect("it was said");
    assert!((LATER_MS..LATER_MS + 600_000).contains(&now_ms), "{now_ms}");
}

#[tokio::test]
async fn a_refusal_after_a_lost_reply_stays_ambiguous_but_a_first_refusal_does_not() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    cluster.fault(Fault::DiskFull);
    let error = table.put("k", "v").await.expect_err("full");
    assert_eq!(error.code(), ErrorCode::DiskFull);
    cluster.fault(Fault::DropReply);
    cluster.fault(Fault::DiskFull);
    let error = table.put("k", "v").await.expect_err("cannot know");
    assert!(error.is_ambiguous(), "{error}");
}

#[tokio::test]
async fn not_leader_is_followed_and_remembered() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    cluster.world.lock().leader = 3;
    table.put("k", "v").await.expect("follows the hint");
    cluster.world.lock().requests.clear();
    table.put("k", "w").await.expect("knows the leader");
    assert_eq!(cluster.world.lock().requests, [3]);

    cluster.world.lock().tells_leader = false;
    cluster.elect(2);
    table.put("k", "x").await.expect("finds the leader without a hint");
}

#[tokio::test]
async fn a_leader_that_goes_silent_is_replaced_in_time() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.put("k", "v").await.expect("written");
    cluster.world.lock().silent.insert(1);
    cluster.elect(2);
    assert_eq!(table.increment("n", 1).await.expect("by the new leader"), 1);
    for _ in 0..5 {
        table.get("k").await.expect("answers");
    }
    let asked = cluster.world.lock().requests.iter().filter(|s| **s == 1).count();
    assert!(asked <= 2, "the silent store was asked {asked} times");
}

#[tokio::test]
async fn a_large_value_goes_only_to_stores_that_lead_and_has_time_to_arrive() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    let value = vec![0; 600 << 10];
    for leader in [3, 2] {
        // The first leader is not known yet; the second one follows a leader that goes silent with the value.
        cluster.elect(leader);
        cluster.world.lock().tells_leader = leader == 3;
        table.put("k", value.clone()).await.expect("written");
        cluster.world.lock().silent.insert(leader);
    }
    let large = cluster.world.lock().large.clone();
    assert_eq!(large.iter().map(|(store, _)| *store).collect::<Vec<_>>(), [3, 3, 2]);
    // 200 ms is what this client gives a small request.
    assert!(large.iter().all(|(_, deadline_ms)| *deadline_ms > 400), "{large:?}");
    assert_eq!(cluster.world.lock().applies, 2);
}

#[tokio::test]
async fn a_store_that_is_gone_is_left_for_another() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.put("k", "v").await.expect("written");
    cluster.stop_store(1);
    cluster.elect(2);
    assert_eq!(&table.get("k").await.expect("answers").expect("there").value[..], b"v");
    table.put("k", "w").await.expect("written");
}

#[tokio::test]
async fn without_any_answer_a_read_runs_out_of_time_and_a_write_is_ambiguous() {
    let cluster = one_shard().await;
    let short = Duration::from_millis(300);
    let timeouts =
        Timeouts { read: short, write: short, attempt: Duration::from_millis(100), ..Timeouts::default() };
    let client = Client::connect(cluster.options().timeouts(timeouts)).await.expect("there");
    let table = client.table("default").await.expect("exists");
    cluster.world.lock().silent.extend([1, 2, 3]);
    assert!(matches!(table.get("k").await, Err(Error::DeadlineExceeded { .. })));
    assert!(matches!(table.put("k", "v").await, Err(Error::Ambiguous { .. })));
}

#[tokio::test]
async fn a_client_that_reports_outages_tells_them_from_overload() {
    let cluster = one_shard().await;
    let (read, attempt) = (Duration::from_millis(300), Duration::from_millis(100));
    let mut options = cluster.options().timeouts(Timeouts { read, attempt, ..Timeouts::default() });
    options.reports_outages = true;
    let table = Client::connect(options).await.expect("there").table("default").await.expect("exists");
    cluster.world.lock().silent.extend([1, 2, 3]);
    assert_eq!(table.get("k").await.expect_err("no store answers").code(), ErrorCode::Unavailable);

    cluster.world.lock().silent.clear();
    // On a loaded machine, the last attempt can time out before its refusal arrives.
    for _ in 0..50 {
        (0..100).for_each(|_| cluster.fault(Fault::Busy));
        let error = table.get("k").await.expect_err("the store is busy");
        if error.to_string().contains("SERVER_BUSY") {
            return assert_eq!(error.code(), ErrorCode::DeadlineExceeded);
        }
    }
    panic!("no call has ended with a refusal");
}

#[tokio::test]
async fn a_busy_store_is_asked_again() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    for fault in [Fault::Busy, Fault::Splitting, Fault::Busy] {
        cluster.fault(fault);
    }
    table.put("k", "v").await.expect("later");
}

#[tokio::test]
async fn a_split_is_learnt_from_the_store_without_the_router() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    for key in ["a", "m", "z"] {
        table.put(key, key).await.expect("written");
    }
    let before = {
        let mut world = cluster.world.lock();
        world.stale_route = Some(world.shards.clone());
        world.shards = vec![shard(1, "", "m", 2), shard(2, "m", "", 2)];
        world.resolves
    };
    let found = table.get_many(["z", "a", "none", "m"]).await.expect("regrouped");
    let values: Vec<_> = found.iter().map(|r| r.as_ref().map(|r| r.value.clone())).collect();
    assert_eq!(values, [Some("z".into()), Some("a".into()), None, Some(Bytes::from("m"))]);
    assert_eq!(table.shard_count(), 2);
    assert_eq!(cluster.world.lock().resolves, before);

    let batch = Batch::new().and(Mutation::put("a", "1")).and(Mutation::put("z", "1"));
    assert!(table.write(batch).await.expect("a transaction").is_applied());
}

#[tokio::test]
async fn records_are_of_one_moment_where_one_request_has_found_them() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    for key in ["a", "z"] {
        table.put(key, key).await.expect("written");
    }
    let (found, is_one_moment) = table.view_many(["a", "z"]).await.expect("answers");
    assert!(is_one_moment && found.iter().all(Option::is_some));
    assert!(!table.view_many(["a"; VIEW_KEYS_MAX + 1]).await.expect("answers").1);
    // A split parts them, and the client does not know it when it asks.
    cluster.world.lock().shards = vec![shard(1, "", "m", 2), shard(2, "m", "", 2)];
    let (found, is_one_moment) = table.view_many(["a", "z"]).await.expect("regrouped");
    assert!(!is_one_moment && found.iter().all(Option::is_some));
    assert!(table.view_many(["a", "b"]).await.expect("answers").1);
}

#[tokio::test]
async fn a_pushed_route_arrives_and_a_holed_one_does_not() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    let pushed = |version: u64, shards: Vec<undb_proto::v1::Shard>| {
        let mut world = cluster.world.lock();
        (world.shards, world.route_version) = (shards, version);
        world.route()
    };
    let good = pushed(2, vec![shard(1, "", "m", 2), shard(2, "m", "", 2)]);
    let arrived = async {
        while table.shard_count() != 2 {
            cluster.push(Update::Snapshot(good.clone()));
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), arrived).await.expect("arrives");
    let holed = pushed(3, vec![shard(1, "", "k", 3), shard(2, "m", "", 3)]);
    cluster.push(Update::Snapshot(holed));
    let better = pushed(4, vec![shard(3, "", "", 4)]);
    let arrived = async {
        while table.shard_count() != 1 {
            cluster.push(Update::Snapshot(better.clone()));
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), arrived).await.expect("arrives");
    table.put("k", "v").await.expect("served");
}

#[tokio::test]
async fn scans_cross_shards_in_both_directions_and_resume() {
    let cluster =
        Cluster::start(vec![shard(1, "", "c", 1), shard(2, "c", "f", 1), shard(3, "f", "", 1)]).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    let keys: Vec<String> = ('a'..='i').flat_map(|c| (0..3).map(move |n| format!("{c}{n}"))).collect();
    let puts = keys.iter().map(|k| (Key::from(k), Bytes::from(k.clone()), PutOptions::new()));
    for result in table.put_many(puts.collect::<Vec<_>>()).await {
        assert!(result.expect("written").is_applied());
    }
    let read = async |options: ScanOptions| {
        let mut scan = table.scan(options).expect("valid");
        let mut found = Vec::new();
        while let Some((key, record)) = scan.next().await.expect("answers") {
            assert_eq!(key.hash, record.value);
            found.push(String::from_utf8(key.hash.to_vec()).expect("text"));
        }
        found
    };
    for page_len in [1, 2, 4, 100] {
        assert_eq!(read(ScanOptions::all().page_len(page_len)).await, keys);
        let mut backwards = read(ScanOptions::all().page_len(page_len).reverse()).await;
        backwards.reverse();
        assert_eq!(backwards, keys);
    }
    assert_eq!(read(ScanOptions::prefix("d")).await, ["d0", "d1", "d2"]);
    let between = Span::Between("b1".into(), Some("g1".into()));
    assert_eq!(read(ScanOptions::over(between.clone())).await.len(), 15);
    assert_eq!(table.count(between.clone()).await.expect("counted"), 15);

    let mut scan = table.scan(ScanOptions::all().page_len(2)).expect("valid");
    let first = scan.next_page().await.expect("answers").expect("a page");
    let rest = read(ScanOptions::all().resume(scan.cursor().expect("more"))).await;
    assert_eq!(first.len() + rest.len(), keys.len());

    assert_eq!(table.delete_range(between).await.expect("removed"), 15);
    assert_eq!(table.count(Span::All).await.expect("counted"), 12);
}

#[tokio::test]
async fn many_mutations_have_their_own_results_and_keep_the_order_of_a_key() {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.put("taken", "x").await.expect("written");
    let results = table
        .mutate_many([
            Mutation::put("a", "1"),
            Mutation::put("taken", "2").when(Expect::Absent),
            Mutation::put("a", "2"),
            Mutation::put("z", "1"),
            Mutation::put("a", "3"),
            Mutation::put("big", vec![0; undb_types::VALUE_BYTES_MAX + 1]),
        ])
        .await;
    let applied: Vec<_> = results.iter().map(|r| r.as_ref().map(WriteOutcome::is_applied).ok()).collect();
    assert_eq!(applied, [Some(true), Some(false), Some(true), Some(true), Some(true), None]);
    assert_eq!(&table.get("a").await.expect("answers").expect("there").value[..], b"3");
}

#[tokio::test]
async fn what_is_queued_together_travels_together() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.put("k", "v").await.expect("connected");
    cluster.world.lock().messages = 0;
    let gets = futures::future::join_all((0..200).map(|_| table.get("k"))).await;
    assert!(gets.into_iter().all(|r| r.expect("answers").is_some()));
    let messages = cluster.world.lock().messages;
    assert!(messages < 100, "{messages} messages for 200 requests");
}

#[tokio::test]
async fn a_large_value_holds_up_nothing_small() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    for _ in 0..3 {
        table.put("large", vec![0; 1 << 20]).await.expect("written");
        table.put("small", "v").await.expect("written");
    }
    let came_by = std::mem::take(&mut cluster.world.lock().came_by);
    let of = |large| came_by.iter().filter(move |by| by.1 == large).map(|by| by.0).collect::<HashSet<_>>();
    assert_eq!(of(true).len(), 1);
    assert!(of(true).is_disjoint(&of(false)), "{came_by:?}");
}

#[tokio::test]
async fn of_too_many_large_writes_some_are_refused_and_not_all_in_doubt() {
    let cluster = one_shard().await;
    let mut options = cluster.options();
    options.timeouts.write = Duration::from_secs(1);
    let client = Client::connect(options).await.expect("there");
    let table = client.table("default").await.expect("exists");
    table.put("k", "v").await.expect("the leader is known");
    cluster.world.lock().silent.extend([1, 2, 3]);
    let value = Bytes::from(vec![0; 3 << 20]);
    let writes = (0..40).map(|n| table.put(format!("large {n}"), value.clone()));
    let errors = futures::future::join_all(writes).await.into_iter().map(|write| write.expect_err("silence"));
    let (in_doubt, refused): (Vec<_>, Vec<_>) = errors.partition(Error::is_ambiguous);
    assert!(in_doubt.len() < 30, "{} were sent", in_doubt.len());
    assert!(refused.iter().all(|error| error.code() == ErrorCode::ServerBusy), "{refused:?}");
}

#[tokio::test]
async fn after_an_overload_refusal_writes_wait_in_the_client_and_fail_without_doubt() {
    for (refusal, sent) in [(Fault::Overloaded, 4), (Fault::Busy, 40)] {
        let cluster = one_shard().await;
        let mut options = cluster.options();
        options.timeouts.write = Duration::from_millis(800);
        options.timeouts.attempt = options.timeouts.write;
        let table = Client::connect(options).await.expect("there").table("default").await.expect("exists");
        cluster.world.lock().faults.push_back(refusal);
        table.put("k", "v").await.expect("the second attempt is taken");
        cluster.world.lock().faults.extend((0..sent).map(|_| Fault::Ignore));
        let writes = futures::future::join_all((0..40).map(|n| table.put(n.to_string(), "v")));
        let errors = writes.await.into_iter().map(|write| write.expect_err("silence"));
        let (in_doubt, unsent): (Vec<_>, Vec<_>) = errors.partition(Error::is_ambiguous);
        assert_eq!(in_doubt.len(), sent);
        assert!(unsent.iter().all(|error| error.code() == ErrorCode::ServerBusy), "{unsent:?}");
    }
}

#[tokio::test]
async fn a_store_that_refuses_every_write_is_not_asked_in_a_tight_loop() {
    let cluster = one_shard().await;
    let mut options = cluster.options();
    options.timeouts.write = Duration::from_millis(400);
    let table = Client::connect(options).await.expect("there").table("default").await.expect("exists");
    cluster.world.lock().faults.extend((0..10_000).map(|_| Fault::Overloaded));
    let writes = futures::future::join_all((0..8).map(|n| table.put(n.to_string(), "v"))).await;
    assert!(writes.iter().all(Result::is_err));
    let requests = cluster.world.lock().requests.len();
    assert!((8..=120).contains(&requests), "{requests} requests");
}

#[tokio::test]
async fn an_overloaded_leader_is_asked_again_and_its_followers_are_not() {
    let cluster = one_shard().await;
    let mut options = cluster.options();
    options.timeouts.attempt = Duration::from_millis(100);
    let table = Client::connect(options).await.expect("there").table("default").await.expect("exists");
    table.put("k", "v").await.expect("the leader is known");
    cluster.world.lock().requests.clear();
    cluster.world.lock().faults.extend([Fault::Overloaded, Fault::Ignore]);
    table.put("k", "w").await.expect("written");
    assert_eq!(cluster.world.lock().requests, [1, 1, 1]);
}

#[tokio::test]
async fn calls_can_be_spawned_and_a_whole_table_can_be_emptied() {
    let cluster = Cluster::start(vec![shard(1, "", "m", 1), shard(2, "m", "", 1)]).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    let writers: Vec<_> = (0..20)
        .map(|n| {
            let table = table.clone();
            tokio::spawn(async move { table.increment(if n % 2 == 0 { "a" } else { "z" }, 1).await })
        })
        .collect();
    for writer in writers {
        writer.await.expect("no panic").expect("written");
    }
    assert_eq!(table.increment("a", 0).await.expect("sum"), 10);
    assert_eq!(table.delete_range(Span::All).await.expect("removed"), 2);
    assert_eq!(table.count(Span::All).await.expect("counted"), 0);
}

#[tokio::test]
async fn an_unknown_table_says_so() {
    let cluster = one_shard().await;
    let error = cluster.client().await.table("nope").await.expect_err("unknown");
    assert!(matches!(error, Error::TableNotFound { ref table } if table == "nope"), "{error}");
}

#[tokio::test]
async fn the_control_plane_may_be_away() {
    let cluster = one_shard().await;
    let dir = tempfile::tempdir().expect("a temp dir");
    let mut options = cluster.options();
    options.cache_dir = Some(dir.path().to_owned());
    options.timeouts.connect = Duration::from_millis(200);
    let client = Client::connect(options.clone()).await.expect("there");
    let table = client.table("default").await.expect("exists");
    table.put("k", "v").await.expect("written");
    cluster.stop_router();
    cluster.elect(2);
    table.put("k", "w").await.expect("no router is needed");
    drop((client, table));

    let forgetful = undb_sdk::Options { cache_dir: None, ..options.clone() };
    assert!(Client::connect(forgetful).await.is_err(), "without its last good routes a client has nothing");
    let client = Client::connect(options).await.expect("from the cache");
    let table = client.table("default").await.expect("from the cache");
    assert_eq!(&table.get("k").await.expect("answers").expect("there").value[..], b"w");
}

#[tokio::test]
async fn debug_output_has_no_token() {
    let cluster = one_shard().await;
    let options = cluster.options().token(Some("a-secret-token".into()));
    let client = Client::connect(options.clone()).await.expect("there");
    let printed = format!("{options:?} {client:?} {:?}", client.table("default").await.expect("exists"));
    assert!(!printed.contains("a-secret-token"), "{printed}");
}

#[tokio::test]
async fn nobody_at_the_endpoints_is_unreachable() {
    let address = undb_runtime::listen::unused_address().expect("a free port").to_string();
    let timeouts = Timeouts { connect: Duration::from_millis(100), ..Timeouts::default() };
    let options = undb_sdk::Options::new([address]).timeouts(timeouts);
    let error = Client::connect(options).await.expect_err("nobody");
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
}

#[tokio::test]
async fn a_scan_continues_after_the_last_record_that_it_has_returned() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    for key in ["a", "k1", "k2", "k3", "z"] {
        table.put(key, "v").await.expect("written");
    }
    let forward = || ScanOptions::prefix("k");
    for (options, expected) in [(forward(), ["k2", "k3"]), (forward().reverse(), ["k2", "k1"])] {
        let mut scan = table.scan(options.clone()).expect("valid");
        scan.next().await.expect("read").expect("a record");
        let cursor = scan.cursor().expect("records are left");
        let resumed = table.scan(options.resume(cursor.clone())).expect("its own cursor");
        for mut rest in [scan, resumed] {
            let page = rest.next_page().await.expect("read").expect("a page");
            assert_eq!(page.into_iter().map(|(key, _)| key.hash).collect::<Vec<_>>(), expected);
        }
        let foreign =
            table.scan(ScanOptions::prefix("z").resume(cursor)).expect_err("the cursor of other keys");
        assert_eq!(foreign.code(), ErrorCode::InvalidArgument);
    }
}

#[tokio::test]
async fn a_handle_follows_its_name_but_a_scan_and_a_range_delete_do_not() {
    let cluster = Cluster::start(vec![shard(1, "", "", 1)]).await;
    let table = cluster.client().await.table("default").await.expect("exists");
    let pinned = table.pinned();
    for key in ["a", "b"] {
        pinned.put(key, "value").await.expect("written");
    }
    let mut scan = table.scan(ScanOptions::all().page_len(1)).expect("a scan");
    scan.next_page().await.expect("a page");
    let mut route = cluster.world.lock().route();
    (route.table_id, route.version) = (2, Some(undb_proto::v1::RouteVersion { incarnation: 1, version: 2 }));
    let follow = async {
        while table.id() != 2 {
            cluster.push(Update::Snapshot(route.clone()));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), follow).await.expect("the handle follows the name");
    assert_eq!(scan.next_page().await.expect_err("replaced").code(), ErrorCode::TableNotFound);
    assert_eq!(pinned.delete_range(Span::All).await.expect_err("replaced").code(), ErrorCode::TableNotFound);
    assert_eq!(table.count(Span::All).await.expect("a new scan"), 2);
}

#[tokio::test]
async fn an_unanswered_write_whose_keys_a_split_separates_runs_once() {
    for (is_applied, applies) in [(true, 1), (false, 3)] {
        let cluster = one_shard().await;
        let table = cluster.client().await.table("default").await.expect("exists");
        table.get("a").await.expect("the leader is known");
        cluster.world.lock().faults.push_back(Fault::LostInSplit { is_applied });
        for outcome in table.mutate_many([Mutation::put("a", "1"), Mutation::put("z", "1")]).await {
            outcome.expect("a definite outcome");
        }
        let world = cluster.world.lock();
        assert_eq!((world.records.len(), world.applies), (2, applies), "the write, or a check and two puts");
    }
}

#[tokio::test]
async fn a_write_whose_quota_leaves_no_time_for_another_attempt_reports_the_quota() {
    let cluster = one_shard().await;
    let timeouts = Timeouts { write: Duration::from_secs(10), ..Timeouts::default() };
    let client = Client::connect(cluster.options().timeouts(timeouts)).await.expect("there");
    let table = client.table("default").await.expect("exists");
    table.get("k").await.expect("the leader is known");
    cluster.fault(Fault::OverQuota { retry_after_ms: 9600 });
    assert_eq!(table.put("k", "v").await.expect_err("refused").code(), ErrorCode::QuotaExceeded);
}

#[tokio::test]
async fn a_large_read_of_one_shard_does_not_wait_for_the_quota_that_it_has_used() {
    let cluster = one_shard().await;
    let table = cluster.client().await.table("default").await.expect("exists");
    table.get("k").await.expect("the leader is known");
    let keys = vec![Key::from("k"); 300];
    let admit_one_request =
        || cluster.world.lock().faults = [Fault::Nothing, Fault::OverQuota { retry_after_ms: 60_000 }].into();
    admit_one_request();
    assert!(table.view_large(keys.clone()).await.expect("admitted").1);
    admit_one_request();
    assert_eq!(table.get_atomic(keys, false).await.expect("admitted").len(), 300);
}

#[tokio::test]
async fn the_calls_of_one_command_share_their_time_to_wait_for_a_quota() {
    let cluster = one_shard().await;
    let timeouts = Timeouts { read: Duration::from_secs(60), ..Timeouts::default() };
    let client = Client::connect(cluster.options().timeouts(timeouts)).await.expect("there");
    let table = client.table("default").await.expect("exists");
    table.get("k").await.expect("the leader is known");
    cluster.fault(Fault::OverQuota { retry_after_ms: 59_500 });
    let command = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        table.get("k").await
    };
    let refused = undb_sdk::limit_quota_waits(command).await.expect_err("the wait would end too late");
    assert_eq!(refused.code(), ErrorCode::QuotaExceeded);
}

#[tokio::test]
async fn a_batch_with_a_given_id_keeps_its_answer_after_a_split_has_separated_its_keys() {
    for is_applied in [true, false] {
        let cluster = one_shard().await;
        let table = cluster.client().await.table("default").await.expect("exists");
        table.get("a").await.expect("the leader is known");
        cluster.fault(Fault::LostInSplit { is_applied });
        let id = undb_proto::v1::RequestId { client: 7, seq: 1, first_attempt_ms: 1 << 40 };
        for _ in 0..2 {
            let batch = Batch::new().and(Mutation::put("a", "1")).and(Mutation::put("z", "1"));
            let written = table.write_once(batch, id, None).await.map_err(|failed| failed.error.code());
            assert_eq!(written.map(|outcome| matches!(outcome, WriteOutcome::Applied(_))), Ok(true));
        }
        let world = cluster.world.lock();
        assert_eq!(world.records.len(), 2);
        assert!(!is_applied || world.applies == 1, "an applied batch must not become a transaction");
    }
}
