//! What stores do for a table that moves or changes: they compare a learner of another engine, keep an old copy in the trash,
//! and replicate options.

use crate::support;
use crate::support::{Cluster, START_MS};
use std::sync::Arc;
use std::time::Duration;
use undb_engine::Engine;
use undb_engine::tree::EngineKind;
use undb_log::Log;
use undb_proto::v1::{self, ComparisonState};
use undb_types::{GroupId, Partitioning, ReplicaId, ShardId, encode_key};
use undb_vfs::OsFs;

const LEARNER: u64 = 104;
const DAY: Duration = Duration::from_secs(24 * 3600);

async fn trash_bytes(cluster: &Cluster, i: usize, is: impl Fn(u64) -> bool) {
    let store = cluster.nodes[i].store_id;
    let found =
        |state: &support::control::State| is(state.heartbeats.get(&store)?.stats?.trash_bytes).then_some(());
    cluster.control.wait("the trash", found).await;
}

async fn fill(cluster: &Cluster, count: u64) {
    let caller = cluster.caller();
    for key in 0..count {
        caller.put_once(&format!("k{key:02}"), vec![1; 4000], key + 1).await.expect("written");
    }
}

/// The fourth store gets a learner with this engine.
async fn add_learner(cluster: &mut Cluster, engine: &str) {
    cluster.table.engine = engine.into();
    cluster.create(3, LEARNER, false).await.expect("created");
    cluster.add_learner().await;
}

async fn compare(cluster: &Cluster, attempt: u64) -> v1::Comparison {
    compare_among(cluster, attempt, &[101, 102, 103, LEARNER]).await
}

/// Asks as control does: again whenever the leader knows of none.
pub async fn compare_among(cluster: &Cluster, attempt: u64, replica_ids: &[u64]) -> v1::Comparison {
    let began = tokio::time::Instant::now();
    loop {
        assert!(began.elapsed() < support::PATIENCE, "no comparison ends");
        let leader = cluster.leader().await;
        let said = cluster.report(leader, |_| true).await;
        match said.comparison.filter(|found| found.attempt == attempt) {
            Some(found) if found.state() != ComparisonState::ComparisonRunning => return found,
            Some(_) => {}
            None => {
                let request = v1::CompareReplicasRequest {
                    authority: cluster.authority(cluster.nodes[leader].store_id),
                    shard_id: cluster.shard.shard_id,
                    epoch: said.shard.and_then(|shard| shard.epoch),
                    attempt,
                    replica_ids: replica_ids.to_vec(),
                };
                cluster.admin(leader).compare_replicas(request).await.expect("an answer");
            }
        }
        cluster.control.next_heartbeat().await;
    }
}

/// Opens the engine of a store that is down.
async fn with_engine<T>(cluster: &Cluster, i: usize, work: impl FnOnce(&Engine) -> T) -> T {
    let dir = &cluster.nodes[i].dir;
    let fs = Arc::new(OsFs::new(dir));
    let open = || Log::open(fs.clone(), &dir.join("log"), Default::default()).ok();
    let log = cluster.control.wait("the log to be free", |_| open()).await;
    let done = work(&Engine::open(fs, &dir.join("engine"), log.clone(), Default::default()).expect("engine"));
    log.close();
    done
}

fn group(cluster: &Cluster, replica: u64) -> GroupId {
    GroupId { shard: ShardId(cluster.shard.shard_id), replica: ReplicaId(replica) }
}

/// The replica of store `i`, which has `count` records.
async fn destroy(cluster: &Cluster, i: usize, count: u64, trash: Duration) {
    let epoch =
        cluster.report(i, |report| report.live_keys == count).await.shard.and_then(|shard| shard.epoch);
    let request = v1::DestroyReplicaRequest {
        authority: cluster.authority(cluster.nodes[i].store_id),
        shard_id: cluster.shard.shard_id,
        replica_id: 101 + i as u64,
        epoch,
        trash_ms: trash.as_millis() as u64,
    };
    assert_eq!(cluster.admin(i).destroy_replica(request).await.expect("an answer").into_inner().error, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_of_another_engine_is_found_equal_and_one_that_lacks_a_record_is_not() {
    // At this rate there is more than one slice.
    let mut cluster =
        Cluster::start_tuned(4, |config| config.raft.snapshot_bytes_per_s = Some(16 << 20)).await;
    let caller = cluster.caller();
    for key in 0..10 {
        caller.put_once(&format!("k{key}"), vec![1; 1 << 20], key + 1).await.expect("written");
    }
    add_learner(&mut cluster, "lsm").await;
    cluster.report(3, |report| report.live_keys == 10).await;
    let found = compare(&cluster, 1).await;
    assert_eq!((found.state(), found.records), (ComparisonState::ComparisonEqual, 10));

    cluster.down(3).await;
    let id = group(&cluster, LEARNER);
    let lose_the_last = |engine: &Engine| {
        use undb_engine::tree::{TreeBatch, TreeOp};
        let tree = engine.open_tree(id, EngineKind::Lsm, 256).expect("tree");
        let ops = vec![TreeOp::Delete { key: encode_key(Partitioning::Range, b"k9", b"") }];
        tree.write(TreeBatch { ops, applied: tree.applied(), ..TreeBatch::default() }).expect("written");
        tree.flush().expect("flushed");
    };
    with_engine(&cluster, 3, lose_the_last).await;
    cluster.up_on(3, None).await.expect("it starts again");
    let found = compare(&cluster, 2).await;
    assert_eq!(found.state(), ComparisonState::ComparisonDifferent);
    assert!(found.difference.contains("104 on store"), "{}", found.difference);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_outlasts_the_retained_log_catches_up_with_a_shard_that_is_written() {
    let tune = |config: &mut undb_store::Config| {
        config.raft.snapshot_bytes_per_s = Some(1 << 20);
        (config.log.retained_bytes_per_shard, config.log.tail_entries) = (64 << 10, 2);
    };
    let mut cluster = Cluster::start_tuned(4, tune).await;
    let (caller, mut value) = (cluster.caller(), vec![0_u8; 32 << 10]);
    rand::fill(&mut value[..]);
    // Values differ, so that a snapshot cannot be compressed.
    let overwrite = async |sequence: u64| {
        let value: Vec<u8> = value.iter().map(|byte| byte ^ sequence as u8).collect();
        caller.put_once(&format!("k{}", sequence % 64), value, sequence).await.expect("written");
    };
    for sequence in 1..=64 {
        overwrite(sequence).await;
    }
    add_learner(&mut cluster, "separated").await;
    let (store, shard) = (cluster.nodes[3].store_id, cluster.shard.shard_id);
    let applied =
        || cluster.control.state.lock().report(store, shard).map_or(0, |report| report.applied_index);
    // Each snapshot is far behind when it arrives. Only the log can bring the learner close to a leader that goes on writing.
    let began = tokio::time::Instant::now();
    for sequence in 65.. {
        let leader = cluster.report(cluster.leader().await, |_| true).await;
        overwrite(sequence).await;
        cluster.control.next_heartbeat().await;
        if applied() + 2 >= leader.last_index {
            break;
        }
        assert!(began.elapsed() < support::PATIENCE, "the learner never catches up");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_stays_in_the_trash_through_a_power_failure_and_goes_after_a_day() {
    let mut cluster = Cluster::start(3).await;
    fill(&cluster, 20).await;
    destroy(&cluster, 0, 20, DAY).await;
    destroy(&cluster, 1, 20, Duration::ZERO).await;
    cluster.crash(0, 1).await;
    cluster.up(0).await.expect("it recovers");
    trash_bytes(&cluster, 0, |bytes| bytes >= 20 * 4000).await;
    assert!(cluster.create(0, 101, false).await.is_err(), "it is no way back");
    cluster.down(0).await;
    cluster.down(1).await;
    let id = group(&cluster, 101);
    let last = |engine: &Engine| {
        let tree = engine.open_tree(id, EngineKind::Separated, 256).expect("tree");
        tree.get(&encode_key(Partitioning::Range, b"k19", b"")).expect("read").and_then(|row| row.value)
    };
    assert_eq!(with_engine(&cluster, 0, last).await, Some(vec![1; 4000].into()));
    assert_eq!(with_engine(&cluster, 1, Engine::groups).await, [], "without an order nothing is kept");

    cluster.up_on(0, None).await.expect("it starts again");
    trash_bytes(&cluster, 0, |bytes| bytes > 0).await;
    cluster.clock.advance(DAY);
    trash_bytes(&cluster, 0, |bytes| bytes == 0).await;
    cluster.down(0).await;
    assert_eq!(with_engine(&cluster, 0, Engine::groups).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_gets_tight_empties_the_trash_before_it_refuses_a_write() {
    let cluster = Cluster::start_on(3, |_| {}, Some(1 << 30)).await;
    fill(&cluster, 20).await;
    destroy(&cluster, 0, 20, DAY).await;
    trash_bytes(&cluster, 0, |bytes| bytes > 0).await;
    let stats = || cluster.control.state.lock().heartbeats[&cluster.nodes[0].store_id].stats.expect("said");
    let used = stats().capacity_bytes - stats().free_bytes;
    // The reserve is a tenth.
    cluster.nodes[0].fs.set_quota(Some(used * 100 / 82));
    trash_bytes(&cluster, 0, |bytes| bytes == 0).await;
    assert!(!stats().disk_full);
}

/// A move that is cancelled brings each shard back to a store that has its old copy. Control counts that as room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_trash_makes_room_for_a_copy_that_fits_only_without_it() {
    let cluster = Cluster::start_on(3, |_| {}, Some(100 << 20)).await;
    for key in 0..8 {
        cluster.caller().put_once(&format!("k{key}"), vec![1; 2 << 20], key + 1).await.expect("written");
    }
    destroy(&cluster, 0, 8, DAY).await;
    trash_bytes(&cluster, 0, |bytes| bytes > 0).await;
    // Free space is measured once a second, which no heartbeat shows.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    let store_id = cluster.nodes[0].store_id;
    let stats = || cluster.control.state.lock().heartbeats[&store_id].stats.expect("said");
    let room = stats().free_bytes - stats().capacity_bytes / 10;
    let create = async |expected_bytes| {
        let replicas = vec![v1::Replica { replica_id: LEARNER, store_id, role: v1::Role::Learner as i32 }];
        let request = v1::CreateReplicaRequest {
            authority: cluster.authority(store_id),
            shard: Some(v1::Shard { replicas, ..cluster.shard.clone() }),
            replica_id: LEARNER,
            table: Some(cluster.table.clone()),
            expected_bytes,
            ..Default::default()
        };
        cluster
            .admin(0)
            .create_replica(request)
            .await
            .expect("an answer")
            .into_inner()
            .error
            .map(|e| e.code())
    };
    assert_eq!(create(room + (30 << 20)).await, Some(v1::ErrorCode::DiskFull), "nothing goes in vain");
    let began = tokio::time::Instant::now();
    while let Some(code) = create(room + (4 << 20)).await {
        assert!(code == v1::ErrorCode::ServerBusy && began.elapsed() < support::PATIENCE, "{code:?}");
        cluster.control.next_heartbeat().await;
    }
    trash_bytes(&cluster, 0, |bytes| bytes == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_collection_moves_the_values_of_a_copy_in_the_trash_and_loses_none() {
    let mut cluster = Cluster::start_tuned(3, |config| {
        (config.log.segment_bytes, config.log.retained_bytes) = (64 << 10, 256 << 10);
        config.log.tail_entries = 0;
    })
    .await;
    // What is moved is counted as it is written, compressed.
    let noise = |key: u64| {
        let mut random = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(key);
        (0..4000).map(|_| rand::RngExt::random(&mut random)).collect::<Vec<u8>>()
    };
    let old = cluster.caller();
    cluster.shard.shard_id += 1;
    for i in 0..3 {
        cluster.create(i, 101 + i as u64, true).await.expect("created");
    }
    let neighbour = cluster.caller();
    cluster.shard.shard_id -= 1;
    // Each segment holds values of both, and all of them live until the copy is in the trash. Then most become garbage.
    let write = async |n: u64| {
        neighbour
            .put_once(&format!("n{}", n % 20), vec![2; if n < 20 { 24_000 } else { 2000 }], n + 1)
            .await
            .expect("written")
    };
    for key in 0..20 {
        old.put_once(&format!("k{key}"), noise(key), key + 1).await.expect("written");
        write(key).await;
    }
    destroy(&cluster, 0, 20, DAY).await;
    let store = cluster.nodes[0].store_id;
    let moved = || cluster.control.state.lock().heartbeats[&store].stats.expect("said").relocated_bytes;
    let (before, began) = (moved(), tokio::time::Instant::now());
    for n in (20..).take_while(|_| moved() < before + 10 * 4000) {
        assert!(began.elapsed() < support::PATIENCE, "{} bytes were moved", moved());
        write(n).await;
    }
    cluster.down(0).await;
    let id = group(&cluster, 101);
    let whole = |engine: &Engine| {
        let tree = engine.open_tree(id, EngineKind::Separated, 256).expect("tree");
        let value = |key| {
            tree.get(&encode_key(Partitioning::Range, format!("k{key}").as_bytes(), b"")).expect("read")
        };
        (0..20_u64).filter(|key| value(*key).and_then(|row| row.value) == Some(noise(*key).into())).count()
    };
    assert_eq!(with_engine(&cluster, 0, whole).await, 20);
}

async fn set_ttl(cluster: &Cluster, revision: u64, ttl_ms: u64) {
    let began = tokio::time::Instant::now();
    loop {
        let leader = cluster.leader().await;
        let (authority, shard_id) =
            (cluster.authority(cluster.nodes[leader].store_id), cluster.shard.shard_id);
        let request = v1::SetOptionsRequest { authority, shard_id, revision, ttl_ms, ..Default::default() };
        let answer = cluster.admin(leader).set_options(request).await.expect("an answer").into_inner();
        let Some(error) = answer.error else { return };
        assert!(support::is_transient(&error) && began.elapsed() < support::PATIENCE, "{error:?}");
        cluster.control.next_heartbeat().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_ttl_reaches_a_replica_that_was_away_and_one_that_comes_by_snapshot() {
    let mut cluster = Cluster::start_tuned(4, |config| {
        (config.log.retained_bytes, config.log.retained_bytes_per_shard) = (256 << 10, 64 << 10);
        config.log.segment_bytes = 64 << 10;
    })
    .await;
    let caller = cluster.caller();
    caller.put("before", "x").await.expect("written");
    let away = (cluster.leader().await + 1) % 3;
    cluster.down(away).await;
    set_ttl(&cluster, 7, 5000).await;
    set_ttl(&cluster, 6, 1).await;
    fill(&cluster, 100).await;
    cluster.up(away).await.expect("it starts again");
    add_learner(&mut cluster, "sled").await;
    for i in 0..4 {
        cluster.report(i, |report| report.options_revision == 7 && report.live_keys == 101).await;
    }
    // Nobody tells them again, and whoever leads next was made without a TTL.
    for i in 0..3 {
        cluster.down(i).await;
        cluster.up(i).await.expect("it starts again");
    }
    caller.put_once("after", "x", 101).await.expect("written");
    assert_eq!(caller.get("after").await.expect("there").expire_at_ms, START_MS + 5000);
    assert_eq!(caller.get("before").await.expect("there").expire_at_ms, 0);
    assert_eq!(compare(&cluster, 1).await.state(), ComparisonState::ComparisonEqual);
}
