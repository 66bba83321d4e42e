//! Three stores compare their replicas. Their clock stands still, so a shard is due only when a test says so.

use crate::support;
use crate::support::caller::mutation;
use crate::support::{Cluster, PATIENCE};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use undb_engine::Engine;
use undb_engine::tree::{EngineKind, Row, TreeBatch, TreeOp};
use undb_log::Log;
use undb_proto::v1;
use undb_runtime::admin::install_metrics;
use undb_store::Config;
use undb_types::{GroupId, Partitioning, ReplicaId, ShardId, encode_key};
use undb_vfs::OsFs;

const INTERVAL: Duration = Duration::from_millis(100);
const DIFFERENCES: &str = "undb_store_replica_differences_total";
const COMPARED: &str = "undb_store_compared_bytes_total";
const LATE: &str = "undb_store_compare_late_shards";
const LIMIT: &str = "undb_store_compare_limit_bytes";
/// In the last of several slices.
const LAST: &str = "k39";

/// The metrics of all tests are in one place: each has a label of its own.
fn tune(config: &mut Config, label: &str) {
    install_metrics();
    config.label = label.into();
    config.compare.interval_ms = INTERVAL.as_millis() as u64;
    config.compare.bytes_per_s = 128 << 10;
}

pub fn metric(name: &str, labels: &[&str]) -> u64 {
    let page = install_metrics().render();
    let has_labels = |line: &&str| labels.iter().all(|label| line.contains(&format!("\"{label}\"")));
    let lines = page.lines().filter(|line| line.starts_with(name)).filter(has_labels);
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// What a store has written down of the shard's progress.
fn progress(cluster: &Cluster, i: usize) -> Option<serde_json::Value> {
    let file = std::fs::read(cluster.nodes[i].dir.join("compared.json")).ok()?;
    let all: serde_json::Value = serde_json::from_slice(&file).ok()?;
    all["shards"].get(cluster.shard.shard_id.to_string()).cloned()
}

async fn until(cluster: &Cluster, what: &str, holds: impl Fn() -> bool) {
    cluster.control.wait(what, |_| holds().then_some(())).await;
}

/// 40 records on all replicas, whose interval has begun.
async fn filled(tune: fn(&mut Config)) -> Cluster {
    let cluster = Cluster::start_tuned(3, tune).await;
    let caller = cluster.caller();
    for key in 0..40 {
        caller.put_once(&format!("k{key:02}"), vec![1; 4000], key + 1).await.expect("written");
    }
    for i in 0..3 {
        cluster.report(i, |report| report.live_keys == 40).await;
        until(&cluster, "progress on the disk", || progress(&cluster, i).is_some()).await;
    }
    cluster
}

/// Changes a record of one replica behind the back of its log, as a bug would: every checksum on the disk is right.
async fn diverge(cluster: &mut Cluster, i: usize, change: fn(Row) -> TreeOp) {
    cluster.down(i).await;
    let dir = &cluster.nodes[i].dir;
    let fs = Arc::new(OsFs::new(dir));
    let open = || Log::open(fs.clone(), &dir.join("log"), Default::default()).ok();
    let log = cluster.control.wait("the log to be free", |_| open()).await;
    let engine = Engine::open(fs, &dir.join("engine"), log.clone(), Default::default()).expect("engine");
    let group = GroupId { shard: ShardId(cluster.shard.shard_id), replica: ReplicaId(101 + i as u64) };
    let tree = engine.open_tree(group, EngineKind::Separated, 256).expect("tree");
    let row = tree.get(&encode_key(Partitioning::Range, LAST.as_bytes(), b"")).expect("read").expect("there");
    tree.write(TreeBatch { ops: vec![change(row)], applied: tree.applied(), ..TreeBatch::default() })
        .expect("written");
    tree.flush().expect("flushed");
    assert_eq!(engine.scrub().expect("read").problems, Vec::<String>::new());
    drop((tree, engine));
    log.close();
    cluster.up_on(i, None).await.expect("it starts again");
    cluster.report(i, |report| !report.catching_up).await;
}

fn other_value(row: Row) -> TreeOp {
    TreeOp::Put { key: row.key, meta: row.meta, value: vec![2; 4000].into(), at: None }
}

fn lost(row: Row) -> TreeOp {
    TreeOp::Delete { key: row.key }
}

/// Asks one replica for whatever it has.
async fn stale_get(cluster: &Cluster, i: usize) -> Result<(), v1::ErrorCode> {
    let (caller, store) = (cluster.caller(), cluster.nodes[i].store_id);
    let consistency = v1::Consistency::Any as i32;
    let get = v1::GetRequest { keys: vec![LAST.into()], consistency, ..Default::default() };
    loop {
        if let Some(answer) =
            caller.attempt(store, caller.header(store), v1::kv_request::Op::Get(get.clone())).await
        {
            return answer.map(drop).map_err(|error| error.code());
        }
    }
}

/// Waits until a replica is outvoted. It must keep its records, but neither lead nor serve them.
async fn assert_is_outvoted(cluster: &Cluster, i: usize) {
    let is_outvoted = |state: &support::control::State| {
        // A comparison leaves out a replica that its leader has not heard from yet.
        cluster.clock.advance(INTERVAL);
        let report = state.report(cluster.nodes[i].store_id, cluster.shard.shard_id)?;
        (report.is_outvoted && !report.is_leader && report.fault.is_empty() && report.live_keys > 0)
            .then_some(())
    };
    cluster.control.wait("an outvoted follower", is_outvoted).await;
    assert_eq!(stale_get(cluster, i).await, Err(v1::ErrorCode::NotLeader));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_engines_never_differ_under_writes_expiry_garbage_collection_and_a_crash() {
    let mut cluster = Cluster::start_tuned(3, |config| {
        tune(config, "busy");
        config.log.segment_bytes = 64 << 10;
        config.log.retained_bytes = 256 << 10;
        config.limits.entry_commands = 1;
    })
    .await;
    cluster.shard.shard_id += 1;
    for (i, engine) in ["separated", "lsm", "sled"].into_iter().enumerate() {
        cluster.table.engine = engine.into();
        cluster.create(i, 101 + i as u64, true).await.expect("created");
    }
    let (caller, began, mut crashed_at) = (cluster.caller(), tokio::time::Instant::now(), None);
    for round in 0_u64.. {
        // Every fourth key is seldom written, and lives among garbage; as many expire.
        let write = async |key: u64| {
            let (value, ttl_ms) = (round.to_le_bytes().repeat(250).into(), u64::from(key % 4 == 1) * 50);
            let name = format!("k{key}-{}", if ttl_ms > 0 { round } else { 0 });
            let put = v1::mutation::Op::Put(v1::Put { value, ttl_ms, ..Default::default() });
            let id =
                v1::RequestId { client: 1, seq: round * 40 + key + 1, first_attempt_ms: support::START_MS };
            caller.write(vec![mutation(&name, put)], Some(id)).await.expect("written");
        };
        join_all((0..40).filter(|key| key % 4 != 0 || round % 40 == *key).map(write)).await;
        cluster.clock.advance(INTERVAL);
        assert_eq!(metric(DIFFERENCES, &["busy"]), 0);
        let compared = metric(COMPARED, &["busy", "all"]);
        let upkeep = ["undb_store_gc_moved_bytes_total", "undb_store_swept_records_total"];
        let upkeep = upkeep.map(|name| metric(name, &["busy"]));
        assert!(began.elapsed() < 2 * PATIENCE, "compared {compared}, moved and swept {upkeep:?}");
        match crashed_at {
            None if compared > 200_000 && !upkeep.contains(&0) => {
                cluster.crash(0, round).await;
                cluster.up(0).await.expect("it recovers");
                crashed_at = Some(metric(COMPARED, &["busy", "all"]));
            }
            Some(before) if compared > before + 200_000 => return,
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outvoted_follower_serves_no_read_even_after_a_restart_until_it_agrees_again() {
    let mut cluster = filled(|config| tune(config, "follower")).await;
    let follower = (cluster.leader().await + 1) % 3;
    diverge(&mut cluster, follower, other_value).await;
    assert_is_outvoted(&cluster, follower).await;
    assert!(metric(DIFFERENCES, &["follower"]) > 0);
    let name = format!("replicas/{}-{}.json", cluster.shard.shard_id, 101 + follower);
    let descriptor = cluster.nodes[follower].dir.join(name);
    let is_saved = || std::fs::read_to_string(&descriptor).is_ok_and(|text| text.contains("outvoted_from"));
    until(&cluster, "the verdict on the disk", is_saved).await;

    // Without the others, no comparison can repeat the verdict.
    for i in 0..3 {
        cluster.down(i).await;
    }
    cluster.up_on(follower, None).await.expect("it starts again");
    assert!(stale_get(&cluster, follower).await.is_err());
    for other in (0..3).filter(|other| *other != follower) {
        cluster.up(other).await.expect("it starts again");
    }
    assert!(cluster.caller().get(LAST).await.expect("there").value == vec![1; 4000]);

    cluster.caller().put_once(LAST, "rewritten", 99).await.expect("written");
    until(&cluster, "the verdict to be cleared", || {
        cluster.clock.advance(INTERVAL);
        !is_saved()
    })
    .await;
    assert_eq!(stale_get(&cluster, follower).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_wrong_replicas_are_an_alarm_and_do_not_cost_the_good_one() {
    let mut cluster = filled(|config| tune(config, "two wrong")).await;
    diverge(&mut cluster, 0, lost).await;
    diverge(&mut cluster, 1, lost).await;
    // Without the good one the others would agree, and the alarms would end.
    until(&cluster, "the alarm to be repeated", || {
        cluster.clock.advance(INTERVAL);
        metric(DIFFERENCES, &["two wrong"]) >= 3
    })
    .await;
    cluster.report(2, |report| report.fault.is_empty() && report.live_keys == 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outvoted_leader_hands_over_and_is_reported() {
    let mut cluster = filled(|config| tune(config, "hands over")).await;
    diverge(&mut cluster, 0, lost).await;
    assert_eq!(cluster.get_as_leader(0, LAST).await, None);
    assert_is_outvoted(&cluster, 0).await;
    assert!(cluster.caller().get(LAST).await.is_some());
    let differs = |i: usize, state: &support::control::State| {
        state
            .report(cluster.nodes[i].store_id, cluster.shard.shard_id)
            .is_some_and(|r| r.has_differing_checksums)
    };
    let reported = |state: &support::control::State| {
        // The new leader's first comparison leaves out a replica that it has not heard from yet.
        cluster.clock.advance(INTERVAL);
        (1..3).find(|i| differs(*i, state))
    };
    cluster.control.wait("the new leader's report", reported).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_against_one_is_an_alarm_and_costs_no_replica_until_the_third_is_back() {
    let mut cluster = filled(|config| tune(config, "tie")).await;
    diverge(&mut cluster, 0, other_value).await;
    cluster.down(2).await;
    cluster.clock.advance(INTERVAL);
    until(&cluster, "the alarm to be repeated", || metric(DIFFERENCES, &["tie"]) >= 3).await;
    cluster.caller().put_once("both", "serve", 99).await.expect("written");
    cluster.up(2).await.expect("it starts again");
    assert_is_outvoted(&cluster, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_all_stores_does_not_put_a_comparison_off() {
    let mut cluster = filled(|config| tune(config, "restart")).await;
    for i in 0..3 {
        cluster.crash(i, 1).await;
    }
    assert_eq!(metric(COMPARED, &["restart"]), 0);
    cluster.clock.advance(INTERVAL);
    for i in 0..3 {
        cluster.up(i).await.expect("it recovers");
    }
    until(&cluster, "all to be compared", || metric(COMPARED, &["restart"]) > 40 * 4000).await;
    let knows = |i: &usize| progress(&cluster, *i).is_some_and(|p| p["ended_ms"] == cluster.clock.now_ms());
    until(&cluster, "a follower to know it too", || (0..3).filter(knows).count() > 1).await;
}

/// Gauges need a label for each store.
fn label_by_directory(config: &mut Config) {
    let label = config.dir.display().to_string();
    tune(config, &label);
}

async fn gauge_of_leader(cluster: &Cluster, name: &'static str) -> impl Fn() -> u64 + use<> {
    let label = cluster.nodes[cluster.leader().await].dir.display().to_string();
    move || metric(name, &[&label])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_setting_the_rate_follows_the_data_that_a_store_leads() {
    let cluster = filled(|config| {
        label_by_directory(config);
        (config.compare.bytes_per_s, config.compare.interval_ms) = (0, 50);
    })
    .await;
    // 40 records of a little more than 4,000 bytes, in half of the interval.
    let limit = gauge_of_leader(&cluster, LIMIT).await;
    until(&cluster, "a rate for its data", || (6_400_000..6_700_000).contains(&limit())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_comparison_that_misses_its_interval_is_reported_as_late() {
    let cluster = filled(|config| {
        label_by_directory(config);
        config.compare.bytes_per_s = 100;
    })
    .await;
    let (limit, late) = (gauge_of_leader(&cluster, LIMIT).await, gauge_of_leader(&cluster, LATE).await);
    assert_eq!((limit(), late()), (100, 0));
    cluster.clock.advance(INTERVAL * 2);
    until(&cluster, "a late shard", || late() == 1).await;
}
