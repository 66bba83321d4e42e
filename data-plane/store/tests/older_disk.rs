//! Stores return with older copies of their disks.

use crate::support::Cluster;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_proto::v1;
use undb_vfs::{Fault, OpKind, SimFs};

const SHARD: u64 = 11;
const KEYS: u64 = 20;
/// Three times the longest election timeout.
const SEVERAL_ELECTIONS: Duration = Duration::from_secs(3);

/// Starts a cluster whose control plane remembers how far each store has written.
async fn start_remembered(count: usize) -> Cluster {
    let cluster = Cluster::start(count).await;
    cluster.control.state.lock().log_marks = Some(Default::default());
    cluster
}

/// Copies the directory of a store during a restart, after which the store's disk fails with `fault`.
async fn copy_disk_with(cluster: &mut Cluster, i: usize, fault: Option<Fault>) {
    cluster.report(i, |report| !report.catching_up).await;
    cluster.down(i).await;
    let dir = cluster.nodes[i].dir.clone();
    let copied = Command::new("cp").arg("-R").args([&dir, &dir.with_extension("copy")]).status();
    assert!(copied.expect("cp runs").success());
    let failing = |fs: SimFs| -> Arc<dyn undb_vfs::Fs> {
        fault.into_iter().for_each(|fault| fs.inject(fault));
        Arc::new(fs)
    };
    cluster.up_over(i, failing).await.expect("it starts again");
}

async fn copy_disk(cluster: &mut Cluster, i: usize) {
    copy_disk_with(cluster, i, None).await;
}

/// Gives a stopped store the copy of its directory.
fn put_disk_back(cluster: &mut Cluster, i: usize) {
    let node = &mut cluster.nodes[i];
    std::fs::remove_dir_all(&node.dir).expect("removed");
    std::fs::rename(node.dir.with_extension("copy"), &node.dir).expect("renamed");
    node.fs = SimFs::new(&node.dir);
}

/// Returns the version of the last write, after each of `stores` has reported all writes.
async fn write(cluster: &Cluster, stores: &[usize]) -> u64 {
    for key in 0..KEYS {
        cluster.caller().put_once(&format!("key-{key}"), "value", key + 1).await.expect("written");
    }
    for i in stores {
        cluster.report(*i, |report| report.live_keys == KEYS).await;
    }
    cluster.caller().get(&format!("key-{}", KEYS - 1)).await.expect("the record").version
}

async fn wait_until_refilled(cluster: &Cluster, i: usize) {
    cluster
        .report(i, |report| report.live_keys == KEYS && !report.has_forgotten && !report.catching_up)
        .await;
}

async fn assert_no_election(cluster: &Cluster) {
    let began = Instant::now();
    while began.elapsed() < SEVERAL_ELECTIONS {
        cluster.control.next_heartbeat().await;
        assert_eq!(cluster.control.state.lock().leader(SHARD), None);
    }
}

async fn force(cluster: &Cluster, i: usize) {
    let request = v1::ForceReplicaRequest {
        authority: cluster.authority(cluster.nodes[i].store_id),
        shard_id: SHARD,
        replica_id: 101 + i as u64,
        order: Some(v1::ForceOrder { generation: 1, shard: Some(cluster.shard.clone()), widest: None }),
    };
    assert_eq!(cluster.admin(i).force_replica(request).await.expect("an answer").into_inner().error, None);
}

/// Only the Raft peers can reveal the loss here. The restored store must count again, or the last read has no quorum.
async fn a_restored_follower_is_refilled(fault: Option<Fault>) {
    let mut cluster = Cluster::start(3).await;
    copy_disk_with(&mut cluster, 1, fault).await;
    write(&cluster, &[0, 1, 2]).await;
    cluster.get_as_leader(0, "key-0").await;
    cluster.down(1).await;
    put_disk_back(&mut cluster, 1);
    cluster.up(1).await.expect("it starts");
    wait_until_refilled(&cluster, 1).await;
    cluster.down(0).await;
    assert!(cluster.get_as_leader(1, "key-19").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_reveal_an_older_disk_and_the_leader_refills_it() {
    a_restored_follower_is_refilled(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_reveals_lost_entries_of_a_run_that_gave_out_no_mark() {
    let fault = Fault::new(OpKind::Write, std::io::ErrorKind::StorageFull).on("RUNS");
    a_restored_follower_is_refilled(Some(fault)).await;
}

/// Stores 0 and 1 acknowledge writes. Then store 0 stops, and store 1 returns without them, together with store 2.
async fn lose_the_writes_of_a_majority(cluster: &mut Cluster) {
    copy_disk(cluster, 1).await;
    cluster.wait_for_keys(0).await;
    cluster.report(2, |report| !report.catching_up).await;
    cluster.down(2).await;
    write(cluster, &[0, 1]).await;
    cluster.down(0).await;
    cluster.down(1).await;
    put_disk_back(cluster, 1);
    for i in [1, 2] {
        cluster.up(i).await.expect("it starts");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_disk_and_a_lagging_replica_elect_no_leader() {
    let mut cluster = start_remembered(3).await;
    lose_the_writes_of_a_majority(&mut cluster).await;
    cluster.report(1, |report| report.has_forgotten).await;
    // Cluster control has the store's new mark by now, so only the disk remembers the loss.
    cluster.crash(1, 1).await;
    cluster.control.state.lock().log_marks = None;
    cluster.up(1).await.expect("it recovers");
    cluster.report(1, |report| report.has_forgotten && report.catching_up).await;
    assert_no_election(&cluster).await;
    cluster.up(0).await.expect("it starts");
    for i in 0..3 {
        wait_until_refilled(&cluster, i).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loss_that_nobody_could_reveal_is_reported_by_the_replica_that_has_the_writes() {
    let mut cluster = Cluster::start(3).await;
    lose_the_writes_of_a_majority(&mut cluster).await;
    assert_eq!(cluster.caller().get("key-0").await, None);
    cluster.up(0).await.expect("it starts");
    let diverged = cluster.report(0, |report| report.has_diverged).await;
    assert!(diverged.catching_up && diverged.live_keys == KEYS, "{diverged:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_of_older_disks_waits_for_an_administrator() {
    let mut cluster = start_remembered(3).await;
    for i in [1, 2] {
        copy_disk(&mut cluster, i).await;
    }
    write(&cluster, &[0, 1, 2]).await;
    for i in 0..3 {
        cluster.down(i).await;
    }
    for i in [1, 2] {
        put_disk_back(&mut cluster, i);
    }
    for i in 0..3 {
        cluster.up(i).await.expect("it starts");
    }
    assert_no_election(&cluster).await;
    force(&cluster, 0).await;
    assert!(cluster.get_as_leader(0, "key-19").await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_starts_without_control_and_stops_when_control_reveals_its_older_disk() {
    let mut cluster = start_remembered(1).await;
    copy_disk(&mut cluster, 0).await;
    let lost_version = write(&cluster, &[0]).await;
    cluster.control.state.lock().is_away = true;
    cluster.down(0).await;
    // The copy has the address of the first run, and a store that has moved waits for cluster control.
    let (dir, copy) = (cluster.nodes[0].dir.clone(), cluster.nodes[0].dir.with_extension("copy"));
    std::fs::copy(dir.join("identity.json"), copy.join("identity.json")).expect("copied");
    put_disk_back(&mut cluster, 0);
    cluster.up(0).await.expect("it starts without cluster control");
    cluster.control.state.lock().is_away = false;
    cluster.report(0, |report| report.has_forgotten && !report.is_leader).await;
    assert_no_election(&cluster).await;
    force(&cluster, 0).await;
    cluster.caller().put_once("after", "value", 99).await.expect("written");
    assert!(cluster.caller().get("after").await.expect("the record").version > lost_version);
    cluster.report(0, |report| report.live_keys == 1 && !report.has_forgotten).await;
}
