//! What survives restarts, power failures and full disks, and what is refused at start.

use crate::support;
use crate::support::Cluster;
use std::path::Path;
use std::time::Duration;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::Shutdown;
use undb_store::{Config, Env, StoreError, start_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_is_there_after_all_stores_restarted() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    for i in 0..40u8 {
        caller.put_once(&format!("k{i}"), vec![i; 3000], u64::from(i) + 1).await.expect("written");
    }
    for i in 0..3 {
        cluster.down(i).await;
    }
    let ids: Vec<u64> = cluster.nodes.iter().map(|n| n.store_id).collect();
    for i in 0..3 {
        cluster.up(i).await.expect("it starts again");
    }
    assert_eq!(ids, cluster.nodes.iter().map(|n| n.store_id).collect::<Vec<_>>(), "ids stay");
    for i in 0..40u8 {
        assert_eq!(caller.get(&format!("k{i}")).await.expect("there").value, vec![i; 3000]);
    }
    for node in &cluster.nodes {
        cluster
            .control
            .wait("readiness", |_| node.running.as_ref().and_then(|r| r.readiness.check().ok()))
            .await;
    }
}

/// What is committed in its own log says nothing of what the others have written since.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_starts_is_ready_only_after_a_leader_said_how_far_its_shards_are() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    caller.put("k", vec![1; 3000]).await.expect("written");
    for i in 0..3 {
        cluster.down(i).await;
    }
    cluster.up(0).await.expect("it starts again");
    let readiness = |cluster: &Cluster| cluster.nodes[0].running.as_ref().expect("it runs").readiness.check();
    let why = readiness(&cluster).expect_err("nobody leads its shard");
    assert_eq!(why, "1 of 1 replicas have not caught up yet");
    cluster.up(1).await.expect("it starts again");
    cluster.control.wait("readiness", |_| readiness(&cluster).ok()).await;
    // Once is enough: what its shards lack later is for the availability gate to know.
    cluster.down(1).await;
    assert_eq!(readiness(&cluster), Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_is_there_after_all_stores_lost_power() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    for round in 0..2u8 {
        for i in 0..20 {
            let seq = u64::from(round) * 20 + i + 1;
            caller.put_once(&format!("k{round}-{i}"), vec![round; 2000], seq).await.expect("written");
        }
        for i in 0..3 {
            cluster.crash(i, u64::from(round) * 10 + i as u64).await;
        }
        for i in 0..3 {
            cluster.up(i).await.expect("it recovers");
        }
        for earlier in 0..=round {
            for i in 0..20 {
                let record = caller.get(&format!("k{earlier}-{i}")).await.expect("it was acknowledged");
                assert_eq!(record.value, vec![earlier; 2000]);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_loses_power_is_replaced_and_catches_up_later() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    caller.put("before", "1").await.expect("written");
    let leader = cluster.leader().await;
    let error = cluster.crash(leader, 3).await;
    assert!(matches!(error, StoreError::Poisoned(_) | StoreError::Stopped), "{error}");
    for i in 0..30 {
        caller.put_once(&format!("after{i}"), "2", i + 1).await.expect("a quorum is left");
    }
    assert_eq!(caller.get("before").await.expect("there").value, "1");
    cluster.up(leader).await.expect("it recovers");
    let store = cluster.nodes[leader].store_id;
    cluster
        .control
        .wait("it to catch up", |control| {
            let best = control.report(control.leader(11)?, 11)?;
            let ours = control.report(store, 11)?;
            (ours.applied_index >= best.applied_index && best.applied_index > 30).then_some(())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_missed_what_was_purged_catches_up_by_a_snapshot() {
    let small = |config: &mut undb_store::Config| {
        config.log.retained_bytes_per_shard = 256 << 10;
        config.log.tail_entries = 4;
        config.log.segment_bytes = 1 << 20;
    };
    let mut cluster = Cluster::start_tuned(3, small).await;
    let caller = cluster.caller();
    let away = (cluster.leader().await + 1) % 3;
    cluster.down(away).await;
    let store = cluster.nodes[away].store_id;
    for batch in 0..60u64 {
        let puts = (batch * 10..batch * 10 + 10)
            .map(|i| support::caller::put(&format!("k{i:03}"), vec![i as u8; 4000]))
            .collect();
        let id = v1::RequestId { client: 6, seq: batch + 1, first_attempt_ms: 1_700_000_000_000 };
        caller.write(puts, Some(id)).await.expect("a quorum is left");
    }
    let counted = v1::mutation::Op::Increment(v1::Increment { by: 1, initial: 0, ttl_ms: 0 });
    let counted = v1::Mutation { key: "n".into(), op: Some(counted), ..Default::default() };
    let id = Some(v1::RequestId { client: 5, seq: 1, first_attempt_ms: 1_700_000_000_000 });
    caller.write(vec![counted.clone()], id).await.expect("counted");
    cluster.up(away).await.expect("it starts again");
    cluster
        .control
        .wait("it to catch up", |control| {
            let best = control.report(control.leader(11)?, 11)?;
            let ours = control.report(store, 11)?;
            (ours.live_keys == 601 && ours.applied_index >= best.applied_index).then_some(())
        })
        .await;
    // It came by a snapshot if the leader's log began behind what this store had; then it serves alone
    // with one other, knows the request ids, and the values are right.
    let other = (0..3).find(|i| *i != away).expect("another");
    cluster.down(other).await;
    for i in [0u64, 299, 599] {
        let record = caller.get(&format!("k{i:03}")).await.expect("there");
        assert_eq!(record.value, vec![i as u8; 4000]);
    }
    assert_eq!(caller.write(vec![counted], id).await.expect("answered").results[0].number, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_new_data_and_serves_again_when_there_is_room() {
    // A tenth of the disk is the reserve.
    let mut cluster = Cluster::start_on(3, |_| {}, Some(64 << 20)).await;
    let caller = cluster.caller();
    let mut written = 0;
    let error = loop {
        match caller.put(&format!("k{written}"), vec![1; 1 << 20]).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 64, "64 MiB fit on a disk of 64 MiB with a reserve");
    };
    assert_eq!(error.code(), ErrorCode::DiskFull);
    assert!(written > 3, "{written}");
    // Reads and deletes go on, and so do elections.
    assert_eq!(caller.get("k0").await.expect("there").value.len(), 1 << 20);
    let delete = v1::Mutation {
        key: "k0".into(),
        op: Some(v1::mutation::Op::Delete(v1::Delete {})),
        ..Default::default()
    };
    let id = Some(v1::RequestId { client: 10, seq: 1, first_attempt_ms: support::START_MS });
    assert!(caller.write(vec![delete], id).await.expect("deletes work").results[0].existed);
    let leader = cluster.leader().await;
    cluster.down(leader).await;
    assert_eq!(caller.get("k0").await, None);
    cluster.up(leader).await.expect("it starts on a full disk");
    cluster.nodes.iter().for_each(|node| node.fs.set_quota(None));
    let mut seq = 0;
    loop {
        seq += 1;
        match caller.put_once("more", vec![2; 1 << 20], seq).await {
            Ok(_) => break,
            // Until the room is noticed.
            Err(error) => assert_eq!(error.code(), ErrorCode::DiskFull),
        }
        cluster.control.next_heartbeat().await;
    }
}

/// Another program takes all free space before each start, and again after it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_that_crash_on_full_disks_serve_reads_and_deletes_each_time() {
    let mut cluster = Cluster::start_on(3, |_| {}, Some(64 << 20)).await;
    let caller = cluster.caller();
    for seq in 1..=3 {
        caller.put_once(&format!("k{seq}"), vec![1; 50_000], seq).await.expect("written");
    }
    cluster.wait_for_keys(3).await;
    let fill = |node: &support::Node, name: String| {
        use undb_vfs::{Fs, OpenHow};
        let file = node.fs.open(&node.dir.join(name), OpenHow::CreateNew).expect("created");
        // The store may write between the two calls.
        while file.allocate(node.fs.space(&node.dir).expect("measured").free).is_err() {}
    };
    for round in 1..=2 {
        for i in 0..3 {
            let running = cluster.nodes[i].running.take().expect("it is up");
            cluster.nodes[i].fs = cluster.nodes[i].fs.kill();
            let _killed = running.stop().await;
            cluster.control.forget(cluster.nodes[i].store_id);
        }
        for i in 0..3 {
            fill(&cluster.nodes[i], format!("before-{round}"));
            cluster.up(i).await.expect("it starts on a full disk");
            fill(&cluster.nodes[i], format!("after-{round}"));
        }
        let key = format!("k{round}");
        assert_eq!(caller.get(&key).await.expect("reads work").value.len(), 50_000);
        let delete = support::caller::mutation(&key, v1::mutation::Op::Delete(v1::Delete {}));
        caller.write_idempotent(vec![delete]).await.expect("deletes work");
        assert_eq!(caller.get(&key).await, None);
        let refusal = caller.put_once("more", "v", 10 + round).await.expect_err("the disks are full");
        assert_eq!(refusal.code(), ErrorCode::DiskFull);
    }
    cluster.nodes.iter().for_each(|node| node.fs.set_quota(None));
    for seq in 20.. {
        match caller.put_once("more", "v", seq).await {
            Ok(_) => break,
            Err(error) => assert_eq!(error.code(), ErrorCode::DiskFull),
        }
        cluster.control.next_heartbeat().await;
    }
}

/// The leader and one follower have room; the other follower must not fill its disk to the last byte, because
/// it could not even collect garbage then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_stops_taking_data_before_its_disk_is_full_and_the_others_go_on() {
    let disk: u64 = 64 << 20;
    let mut cluster = Cluster::start_tuned(3, |config| {
        config.log.segment_bytes = 1 << 20;
        // As a leader, the small store would refuse the writes.
        (config.raft.election_min_ms, config.raft.election_max_ms) = (5000, 6000);
    })
    .await;
    let caller = cluster.caller();
    let small = (cluster.agreed_leader(11).await + 1) % 3;
    cluster.down(small).await;
    cluster.nodes[small].fs.set_quota(Some(disk));
    cluster.up(small).await.expect("it starts");
    for seq in 1..=540 {
        caller.put_once(&format!("k{seq}"), vec![1; 128 << 10], seq).await.expect("two of three have room");
        // A store measures its disk ten times a second, and a fast machine fills this small reserve between two measurements.
        if seq > 400 {
            for _ in &cluster.nodes {
                cluster.control.next_heartbeat().await;
            }
        }
    }
    // A tenth of the disk is the reserve; half of it, and what was on its way, is not taken.
    let fs = cluster.nodes[small].fs.clone();
    assert!(fs.used() < disk - disk / 50, "{} of {disk} are used", fs.used());
    let store = cluster.nodes[small].store_id;
    let report = cluster.control.state.lock().report(store, 11).cloned().expect("it reports");
    assert_eq!(report.fault, "");
    fs.set_quota(None);
    let caught_up = |control: &support::control::State| {
        let best = control.report(control.leader(11)?, 11)?.applied_index;
        (control.report(store, 11)?.applied_index >= best).then_some(())
    };
    cluster.control.wait("it to catch up", caught_up).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_value_is_fetched_from_another_replica_and_costs_nothing_else() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    // Too large for the cache of values: every read goes to the disk.
    let marker = vec![0xA7u8; 100_000];
    caller.put_once("damaged", marker.clone(), 1).await.expect("written");
    // A leader that has to send the damaged entry to a follower stops, so no follower may lack it.
    cluster.wait_for_keys(1).await;
    let damaged = cluster.leader().await;
    for i in 0..3 {
        cluster.down(i).await;
    }
    damage(&cluster.nodes[damaged], &marker);
    for i in 0..3 {
        cluster.up(i).await.expect("a damaged value keeps no store from starting");
    }
    let store = cluster.nodes[damaged].store_id;
    assert_eq!(
        cluster.get_as_leader(damaged, "damaged").await.expect("another replica has it").value,
        marker
    );
    cluster.control.next_heartbeat().await;
    cluster.control.next_heartbeat().await;
    let report = cluster.report(damaged, |_| true).await;
    assert_eq!(report.fault, "", "its other values are whole");
    // Mended for good. Alone it has no quorum to serve a read, so it is the others' copies that go.
    for node in cluster.nodes.iter().filter(|node| node.store_id != store) {
        damage(node, &marker);
    }
    assert_eq!(cluster.get_as_leader(damaged, "damaged").await.expect("its own copy is whole").value, marker);
}

/// Flips one byte in the middle of a value, where it lies in a store's log.
fn damage(node: &support::Node, value: &[u8]) {
    let found = std::fs::read_dir(node.dir.join("log")).expect("the log").find_map(|entry| {
        let path = entry.expect("a file").path();
        let at = std::fs::read(&path).ok()?.windows(1000).position(|found| found == &value[..1000])?;
        Some((path, at))
    });
    let (path, at) = found.expect("the value is in the log");
    node.fs.flip(&path, (at + value.len() / 2) as u64, 0x01).expect("flipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_in_use_or_of_another_cluster_is_refused() {
    let mut cluster = Cluster::start(1).await;
    let config = {
        let mut config =
            undb_store::Config::new(&cluster.nodes[0].dir, vec![cluster.control.address.clone()]);
        // Where it was: at another address control is asked before anything is served.
        config.listen = cluster.nodes[0].address.clone();
        config
    };
    let shutdown = Shutdown::new(std::time::Duration::from_secs(5));
    let fs: std::sync::Arc<dyn undb_vfs::Fs> = std::sync::Arc::new(cluster.nodes[0].fs.clone());
    let env = || undb_store::Env { fs: Some(fs.clone()), ..Default::default() };
    let error = start_with(config.clone(), env(), shutdown.clone()).await.err().expect("in use");
    assert!(matches!(error, StoreError::DirectoryInUse { .. }), "{error}");
    assert_eq!(error.exit_code(), 10);
    cluster.down(0).await;

    let identity = cluster.nodes[0].dir.join("identity.json");
    let text = std::fs::read_to_string(&identity).expect("written");
    // Without a checksum, as older builds write it.
    let (text, _checksum) = text.split_once(",\n  \"checksum\"").expect("the last field");
    let other = format!("{}\n}}", text.replace("\"test\"", "\"other\""));
    for path in [undb_vfs::copy_path(&identity), identity] {
        std::fs::write(path, &other).expect("rewritten");
    }
    let running = start_with(config, env(), shutdown).await.expect("it serves until control says no");
    let error = running.join().await.expect_err("another cluster");
    assert!(matches!(error, StoreError::OtherCluster { .. }), "{error}");
}

fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("read") {
        let path = entry.expect("an entry").path();
        let copy = to.join(path.file_name().expect("a name"));
        match path.is_dir() {
            true => copy_all(&path, &copy),
            false => {
                std::fs::copy(&path, copy).expect("copied");
            }
        }
    }
}

/// Both would vote as the same member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_directory_takes_part_in_nothing_while_the_original_runs() {
    let mut cluster = Cluster::start(3).await;
    cluster.down(0).await;
    let copy = tempfile::tempdir().expect("tempdir");
    copy_all(&cluster.nodes[0].dir, copy.path());
    cluster.up(0).await.expect("the original");
    let store = cluster.nodes[0].store_id;
    cluster
        .control
        .wait("a heartbeat of it", |control| control.heartbeats.contains_key(&store).then_some(()))
        .await;
    let mut config = Config::new(copy.path(), vec![cluster.control.address.clone()]);
    config.listen = "127.0.0.1:0".into();
    let shutdown = Shutdown::new(Duration::from_secs(10));
    let starts = tokio::spawn(start_with(config, Env::default(), shutdown.clone()));
    cluster.control.wait("the copy to be refused", |control| (control.refused > 0).then_some(())).await;
    shutdown.begin();
    assert!(matches!(starts.await.expect("no panic"), Err(StoreError::Stopped)));
}

/// Scenario 25, apache/incubator-pegasus#895: a replica whose files were deleted came back empty, and nobody knew.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_files_were_deleted_is_reported_lost_and_gives_no_vote() {
    let mut cluster = Cluster::start(3).await;
    cluster.caller().put_once("k", "v", 1).await.expect("written");
    for i in 0..3 {
        cluster.down(i).await;
    }
    for part in ["log", "engine"] {
        std::fs::remove_dir_all(cluster.nodes[0].dir.join(part)).expect("deleted");
    }
    cluster.nodes[0].fs = undb_vfs::SimFs::new(&cluster.nodes[0].dir);
    for i in 0..3 {
        cluster.up(i).await.expect("it starts");
    }
    assert_eq!(cluster.caller().get("k").await.expect("the other two have it").value, "v");
    let (store, shard) = (cluster.nodes[0].store_id, cluster.shard.shard_id);
    let report = cluster.control.wait("its report", |control| control.report(store, shard).cloned()).await;
    assert!(report.fault.contains("must be replaced"), "{report:?}");
    assert_eq!((report.term, report.last_index), (0, 0), "it took no part in the election");
    cluster.create(0, 101, true).await.expect_err("it is not made anew under its name");
}
