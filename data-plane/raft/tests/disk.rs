//! Disks that fail, fill up and lose what was not synced.

#[path = "disk/laggards.rs"]
mod laggards;
#[path = "disk/stalls.rs"]
mod stalls;
#[path = "disk/votes.rs"]
mod votes;

use crate::support;
use crate::support::registers::Op;
use crate::support::{Cluster, LONG, SHARD, group};
use std::io::ErrorKind;
use std::time::Duration;
use undb_log::inspect;
use undb_raft::{Barrier, GroupStatus, RaftError, Timing};
use undb_vfs::{Fault, OpKind, SimFs};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_survives_a_power_cut_of_all_stores() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    cluster.found(SHARD).await;
    for seed in 1..=3 {
        let mut sum = 0;
        for i in 1..=20 {
            (_, sum) = cluster.put(SHARD, Op::Add("n".into(), i)).await;
        }
        for sim in cluster.sims.values() {
            sim.crash(seed);
        }
        for store in 1..=3 {
            cluster.stop_store(store).await;
        }
        for store in 1..=3 {
            cluster.start_store(store).await;
            cluster.open(store, group(SHARD, store)).await;
        }
        let (last, after) = cluster.put(SHARD, Op::Add("n".into(), 0)).await;
        assert!(after >= sum, "{after} after {sum} was acknowledged");
        for store in 1..=3 {
            cluster.applied(store, SHARD, last).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_whose_log_cannot_sync_stops_and_says_why() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let victim = leader % 3 + 1;
    cluster.sims[&victim].inject(Fault::new(OpKind::Sync, ErrorKind::Other));
    cluster.put(SHARD, Op::Put("a".into(), 1)).await;
    let mut watch = cluster.group(victim, SHARD).watch();
    let why = match watch.wait_for("it stops", LONG, |s| s.fatal.is_some()).await {
        Ok(status) => status.fatal.expect("waited for"),
        Err(RaftError::Fatal(why)) => why,
        Err(e) => panic!("{e}"),
    };
    assert!(why.contains("poisoned"), "{why}");
    let refused = cluster.group(victim, SHARD).propose(Op::Put("b".into(), 1).encode()).await;
    assert!(matches!(refused, Err(RaftError::Fatal(_) | RaftError::Ambiguous)), "{refused:?}");
    // The others go on.
    cluster.stop_store(victim).await;
    cluster.put(SHARD, Op::Put("c".into(), 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_commands_until_there_is_room() {
    let mut cluster = Cluster::start_simulated([1]).await;
    cluster.found(SHARD).await;
    let sim = cluster.sims[&1].clone();
    sim.set_quota(Some(sim.used() + (64 << 10)));
    let lead = cluster.group(1, SHARD);
    let fill = Op::Fill("bulk".into(), vec![7; 64 << 10]).encode();
    let until_full = async {
        loop {
            // One that the log had accepted waits for room, and is done later.
            match tokio::time::timeout(Duration::from_millis(300), lead.propose(fill.clone())).await {
                Ok(Err(RaftError::DiskFull)) => return,
                Ok(Ok(_)) | Err(_) => {}
                Ok(Err(e)) => panic!("{e}"),
            }
        }
    };
    tokio::time::timeout(LONG, until_full).await.expect("it is full at last");
    lead.barrier(Barrier::ReadIndex).await.expect("reads go on");
    sim.set_quota(None);
    let until_room = async {
        while let Err(e) = lead.propose(Op::Put("a".into(), 1).encode()).await {
            assert_eq!(e, RaftError::DiskFull);
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LONG, until_room).await.expect("it goes on");
    assert_eq!(lead.status().fatal, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_a_full_disk_takes_the_entries_that_its_quorum_or_an_election_depends_on() {
    let mut cluster = Cluster::start_simulated([1, 2]).await;
    let leader = cluster.found(SHARD).await;
    let follower = 3 - leader;
    cluster.stores[&follower].host.set_disk(undb_raft::DiskRoom::Exhausted);
    let (last, _) = cluster.put(SHARD, Op::Put("in flight".into(), 1)).await;
    cluster.stores[&follower].host.set_disk(undb_raft::DiskRoom::Enough);

    let (sim, log) = (cluster.sims[&follower].clone(), cluster.stores[&follower].log.clone());
    sim.set_quota(Some(sim.used()));
    log.check_space();
    assert!(log.is_full());
    let lead = cluster.group(leader, SHARD);
    while lead.status().last_index <= Some(last.index) {
        let refused = lead.propose(Op::Put("uncommitted".into(), 1).encode());
        let _unanswered = tokio::time::timeout(Duration::from_millis(50), refused).await;
        tokio::task::yield_now().await;
    }
    drop(lead);
    cluster.stop_store(leader).await;
    cluster.start_store(leader).await;
    cluster.open(leader, group(SHARD, leader)).await;
    cluster.applied(follower, SHARD, undb_types::LogId { index: last.index + 1, ..last }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_its_log_does_not_take_its_leader_down() {
    let mut cluster = Cluster::start([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, Op::Put("a".into(), 1)).await;
    let victim = leader % 3 + 1;
    cluster.applied(victim, SHARD, last).await;
    cluster.wipe_store(victim).await;
    cluster.start_store(victim).await;
    // Under its old id, which nobody should do.
    cluster.open(victim, group(SHARD, victim)).await;
    let others: Vec<_> = cluster.groups(SHARD).into_iter().filter(|(store, _)| *store != victim).collect();
    // The leader hears of it while it goes on.
    for i in 0..20 {
        support::propose(&others, Op::Put("b".into(), i)).await;
        cluster.group(leader, SHARD).barrier(Barrier::ReadIndex).await.ok();
    }
    for (store, group) in &others {
        assert_eq!(group.status().fatal, None, "store {store}");
    }
}

/// Spoils the last entry in a store's log, as if the disk had: it had been synced, and nothing behind it says so.
fn rot_last_entry(cluster: &Cluster, store: u64) {
    let dir = cluster.dir.path().join(format!("store-{store}"));
    let fs = SimFs::new(&dir);
    let segments = inspect::segments(&fs, &dir).expect("segments");
    let frames = |id| inspect::frames(&fs, &dir, id).map(|found| found.frames).unwrap_or_default();
    let with_entries = |id| frames(id).into_iter().rfind(|frame| !frame.entries().is_empty());
    let (path, frame) = segments
        .iter()
        .rev()
        .find_map(|segment| Some((segment.path.clone(), with_entries(segment.id)?)))
        .expect("an entry");
    fs.flip(&path, frame.header.offset + 20, 1).expect("flipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_lost_its_end_does_not_help_to_elect_a_leader_without_it() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (lags, rots) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop_store(lags).await;
    cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    for store in [leader, rots] {
        cluster.sims[&store].crash(1);
        cluster.stop_store(store).await;
    }
    rot_last_entry(&cluster, rots);
    for store in [lags, rots] {
        cluster.start_store(store).await;
        cluster.open(store, group(SHARD, store)).await;
    }
    // Two of three are a quorum, but neither has the write.
    let leads = [lags, rots].map(|store| {
        let mut watch = cluster.group(store, SHARD).watch();
        async move { watch.wait_for("nobody leads", Duration::from_secs(4), |s| s.is_leader).await }
    });
    for elected in futures::future::join_all(leads).await {
        assert!(matches!(elected, Err(RaftError::Deadline(_))), "{elected:?}");
    }
    cluster.start_store(leader).await;
    cluster.open(leader, group(SHARD, leader)).await;
    let (last, kept) = cluster.put(SHARD, Op::Add("kept".into(), 0)).await;
    assert_eq!(kept, 7);
    cluster.applied(rots, SHARD, last).await;
}

/// It alone has the last entry, so the others may elect nobody without it, until it is away for long.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_said_how_far_it_is_and_went_again_does_not_stop_the_others_for_ever() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, Op::Put("last".into(), 1)).await;
    for store in 1..=3 {
        cluster.applied(store, SHARD, last).await;
    }
    for store in [2, 3] {
        cluster.sims[&store].crash(1);
    }
    for store in 1..=3 {
        cluster.stop_store(store).await;
    }
    // It answers questions, and takes no part in elections yet.
    cluster.timing = Timing { election_min: LONG, election_max: LONG * 2, ..cluster.timing };
    cluster.start_store(1).await;
    cluster.open(1, group(SHARD, 1)).await;
    cluster.timing = support::timing();
    for store in [2, 3] {
        rot_last_entry(&cluster, store);
        cluster.start_store(store).await;
        cluster.open(store, group(SHARD, store)).await;
    }
    let leads = [2, 3].map(|store| {
        let mut watch = cluster.group(store, SHARD).watch();
        async move { watch.wait_for("nobody leads", Duration::from_secs(3), |s| s.is_leader).await }
    });
    for elected in futures::future::join_all(leads).await {
        assert!(matches!(elected, Err(RaftError::Deadline(_))), "{elected:?}");
    }
    cluster.stop_store(1).await;
    cluster.put(SHARD, Op::Put("after".into(), 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_lost_its_acknowledged_end_gets_it_back_from_the_same_leader() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let away = cluster.found(SHARD).await % 3 + 1;
    cluster.stop_store(away).await;
    // Two of three are left, so both have it.
    cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    let leader = cluster.leader(SHARD).await;
    let rots = 6 - away - leader;
    cluster.sims[&rots].crash(1);
    cluster.stop_store(rots).await;
    rot_last_entry(&cluster, rots);
    cluster.start_store(rots).await;
    cluster.open(rots, group(SHARD, rots)).await;
    // Nobody else can lead: one is away, and the other lacks the write.
    let (last, kept) = cluster.put(SHARD, Op::Add("kept".into(), 0)).await;
    assert_eq!((kept, cluster.leader(SHARD).await), (7, leader));
    cluster.applied(rots, SHARD, last).await;
    assert_eq!(cluster.machine(rots, group(SHARD, rots)).get("kept"), 7);
    // It counts again: without its vote nobody is elected now.
    cluster.start_store(away).await;
    cluster.open(away, group(SHARD, away)).await;
    cluster.applied(away, SHARD, last).await;
    cluster.stop_store(leader).await;
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_of_an_idle_group_gets_what_it_lost_as_a_snapshot_where_its_leader_has_purged_it() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    let leader = cluster.leader(SHARD).await;
    let rots = leader % 3 + 1;
    let lead = cluster.group(leader, SHARD);
    let all_have_it = |s: &GroupStatus| s.peers.iter().all(|peer| peer.matched >= Some(last.index));
    lead.watch().wait_for("all acknowledge it", LONG, all_have_it).await.expect("they do");
    cluster.sims[&rots].crash(1);
    cluster.stop_store(rots).await;
    rot_last_entry(&cluster, rots);
    while lead.purge_to_durable(last).await.expect("purges") < Some(last) {}
    cluster.start_store(rots).await;
    cluster.open(rots, group(SHARD, rots)).await;
    // Nobody writes any more.
    cluster.applied(rots, SHARD, last).await;
    let machine = cluster.machine(rots, group(SHARD, rots));
    assert!(machine.get("kept") == 7 && *machine.installs.lock() > 0);
    // Its doubt ends too: without its vote nobody is elected now.
    drop(lead);
    cluster.stop_store(leader).await;
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

/// Spoils the entry at `index` in a store's log, once the log has said that it was synced.
async fn rot_synced_entry(cluster: &mut Cluster, store: u64, index: u64) {
    let dir = cluster.dir.path().join(format!("store-{store}"));
    let synced = async {
        loop {
            let fs = SimFs::new(&dir);
            let segment = inspect::segments(&fs, &dir).expect("segments").pop().expect("a segment");
            let frames = inspect::frames(&fs, &dir, segment.id).expect("frames").frames;
            let has_it = |frame: &&inspect::FrameReport| frame.entries().iter().any(|e| e.id.index == index);
            // A follower can apply a committed entry before it has written it.
            if let Some(frame) = frames.iter().find(has_it).map(|frame| frame.header)
                && frames.iter().any(|later| later.header.durable_seq >= frame.seq)
            {
                break (segment.path, frame.offset);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let found = tokio::time::timeout(LONG, synced).await.expect("the log says that it was synced");
    cluster.sims[&store].crash(1);
    cluster.stop_store(store).await;
    SimFs::new(&dir).flip(&found.0, found.1 + 20, 1).expect("flipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_log_has_rotted_gets_back_what_it_had_acknowledged_and_counts_again() {
    let mut cluster = Cluster::start_simulated([]).await.with(support::without_flapping(), [1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    let rots = leader % 3 + 1;
    cluster.applied(rots, SHARD, last).await;
    rot_synced_entry(&mut cluster, rots, last.index).await;
    cluster.start_store(rots).await;
    assert!(cluster.stores[&rots].log.has_forgotten(group(SHARD, rots)));
    cluster.open(rots, group(SHARD, rots)).await;
    cluster.applied(rots, SHARD, last).await;
    assert_eq!(cluster.machine(rots, group(SHARD, rots)).get("kept"), 7);
    let vouched_for = async {
        while cluster.stores[&rots].log.has_forgotten(group(SHARD, rots)) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(LONG, vouched_for).await.expect("its leader vouches for it");
    // Without its vote nobody is elected now.
    cluster.stop_store(cluster.leader(SHARD).await).await;
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

/// A quorum makes up for a loss that may not have been one, after a while. Not for this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_has_certainly_lost_entries_never_elects_a_leader_without_them() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (lags, rots) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop_store(lags).await;
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    rot_synced_entry(&mut cluster, rots, last.index).await;
    cluster.stop_store(leader).await;
    // Fifteen elections are a while.
    let election_max = Duration::from_millis(250);
    let timing = Timing {
        heartbeat: election_max / 10,
        election_min: election_max / 2,
        election_max,
        ..cluster.timing
    };
    let usual = std::mem::replace(&mut cluster.timing, timing);
    for store in [lags, rots] {
        cluster.start_store(store).await;
        cluster.open(store, group(SHARD, store)).await;
    }
    let leads = [lags, rots].map(|store| {
        let mut watch = cluster.group(store, SHARD).watch();
        async move { watch.wait_for("nobody leads", election_max * 30, |s| s.is_leader).await }
    });
    for elected in futures::future::join_all(leads).await {
        assert!(matches!(elected, Err(RaftError::Deadline(_))), "{elected:?}");
    }
    cluster.timing = usual;
    for store in [lags, rots] {
        cluster.stop_store(store).await;
    }
    for store in 1..=3 {
        cluster.start_store(store).await;
        cluster.open(store, group(SHARD, store)).await;
    }
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_does_not_serve_with_a_log_that_has_lost_entries_until_a_person_says_so() {
    let mut cluster = Cluster::start_simulated([1]).await;
    cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    rot_synced_entry(&mut cluster, 1, last.index).await;
    cluster.start_store(1).await;
    let (alone, patience) = (cluster.open(1, group(SHARD, 1)).await, 3 * cluster.timing.election_max);
    let elected = alone.watch().wait_for("nobody leads", patience, |s| s.is_leader).await;
    assert!(matches!(elected, Err(RaftError::Deadline(_))) && alone.has_forgotten(), "{elected:?}");
    drop(alone);
    cluster.stop_store(1).await;
    std::fs::remove_file(cluster.dir.path().join("store-1/FORGOTTEN")).expect("it is there");
    cluster.start_store(1).await;
    cluster.open(1, group(SHARD, 1)).await;
    cluster.put(SHARD, Op::Put("after".into(), 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_hang_hold_up_a_write_and_not_the_heartbeats_of_other_groups() {
    let (mut cluster, other) = (Cluster::start_simulated([1, 2, 3]).await, undb_types::ShardId(8));
    cluster.found(SHARD).await;
    cluster.found(other).await;
    let (release, released) = tokio::sync::watch::channel(());
    let (hangs, mut hanging) = tokio::sync::mpsc::unbounded_channel();
    for sim in cluster.sims.values() {
        let (released, hangs) = (released.clone(), hangs.clone());
        sim.watch(move |kind, _| {
            if kind == OpKind::Sync && hangs.send(()).is_ok() {
                let _dropped = futures::executor::block_on(released.clone().changed());
            }
        });
    }
    let mut write = std::pin::pin!(cluster.put(SHARD, Op::Put("n".into(), 1)));
    let heartbeats = async {
        for _ in 0..3 {
            hanging.recv().await;
        }
        cluster.on_leader(other, |lead| async move { lead.barrier(Barrier::ReadIndex).await }).await;
    };
    tokio::select! {
        _ = &mut write => panic!("acknowledged without a sync"),
        () = heartbeats => {}
    }
    drop(release);
    write.await;
}
