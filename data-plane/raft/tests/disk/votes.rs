//! A replica that may have lost its vote follows no leader that it had voted away.

use crate::support::registers::Op;
use crate::support::{Cluster, LONG, SHARD, group, leader_of, propose};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use undb_log::inspect::{self, FrameReport};
use undb_vfs::SimFs;

/// A store's segment begins with a checkpoint, and an empty frame which says that this was synced.
const FRAMES_AT_START: usize = 2;

async fn start(cluster: &mut Cluster, store: u64) {
    cluster.start_store(store).await;
    cluster.open(store, group(SHARD, store)).await;
}

/// Spoils some of the frames that a store has written since it started last.
fn rot(cluster: &Cluster, store: u64, is_hit: impl Fn(&FrameReport) -> bool) {
    let dir = cluster.dir.path().join(format!("store-{store}"));
    let fs = SimFs::new(&dir);
    let segment = inspect::segments(&fs, &dir).expect("segments").pop().expect("a segment");
    let frames = inspect::frames(&fs, &dir, segment.id).expect("frames").frames;
    for frame in frames.iter().skip(FRAMES_AT_START).filter(|frame| is_hit(frame)) {
        fs.flip(&segment.path, frame.header.offset + 20, 1).expect("flipped");
    }
}

/// Writes a store's vote into a frame of its own.
fn vote_again(cluster: &Cluster, store: u64) {
    let (log, id) = (&cluster.stores[&store].log, group(SHARD, store));
    log.flush().expect("flushed");
    log.save_vote(id, log.state(id).vote.expect("it has voted"), Box::new(|_result| {}));
}

/// True when a store gets a write committed within a few elections.
async fn commits(cluster: &Cluster, store: u64) -> bool {
    let group = cluster.group(store, SHARD);
    let written = async {
        while group.propose(Op::Put("tried".into(), 1).encode()).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(cluster.timing.election_max * 8, written).await.is_ok()
}

async fn confirmed(cluster: &Cluster, store: u64) {
    let vouched_for = async {
        while cluster.stores[&store].log.is_unconfirmed(group(SHARD, store)) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, vouched_for).await.expect("its doubt ends");
}

/// The old leader is cut off, and does not know that the voter has elected a new one.
struct TwoLeaders {
    cluster: Cluster,
    old: u64,
    new: u64,
    voter: u64,
}

async fn two_leaders() -> TwoLeaders {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let old = cluster.found(SHARD).await;
    let others = [old % 3 + 1, (old + 1) % 3 + 1];
    let (last, _) = cluster.put(SHARD, Op::Put("before".into(), 1)).await;
    for store in others {
        cluster.applied(store, SHARD, last).await;
        cluster.stop_store(store).await;
    }
    cluster.book.cut(others.into_iter().flat_map(|store| [(old, store), (store, old)]));
    for store in others {
        start(&mut cluster, store).await;
    }
    let groups = others.map(|store| (store, cluster.group(store, SHARD)));
    propose(&groups, Op::Put("kept".into(), 7)).await;
    let new = leader_of(&groups).await;
    TwoLeaders { cluster, old, new, voter: 6 - old - new }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_vote_has_rotted_commits_nothing_for_the_leader_before() {
    let TwoLeaders { mut cluster, old, new, voter } = two_leaders().await;
    cluster.stop_store(voter).await;
    rot(&cluster, voter, |_| true);
    cluster.book.cut([(old, new), (new, old), (voter, new), (new, voter)]);
    start(&mut cluster, voter).await;
    assert!(!commits(&cluster, old).await, "the new leader would overwrite it");
    assert!(
        cluster.stores[&voter].log.has_forgotten(group(SHARD, voter)),
        "nor does the old one vouch for it"
    );
    cluster.book.cut([]);
    confirmed(&cluster, voter).await;
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vote_that_was_cut_off_with_the_tail_comes_back_from_whoever_answers() {
    let TwoLeaders { mut cluster, old, new, voter } = two_leaders().await;
    cluster.sims[&voter].crash(1);
    cluster.stop_store(voter).await;
    rot(&cluster, voter, |_| true);
    // The new leader can be asked, but the old one is the first to find the voter again.
    cluster.book.cut([(old, new), (new, old), (new, voter)]);
    start(&mut cluster, voter).await;
    assert!(!cluster.stores[&voter].log.has_forgotten_vote(group(SHARD, voter)), "it looks like a crash");
    assert!(!commits(&cluster, old).await, "the new leader would overwrite it");
    cluster.book.cut([]);
    confirmed(&cluster, voter).await;
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_forgotten_its_own_election_commits_nothing_for_the_one_before() {
    let TwoLeaders { mut cluster, old, new, voter } = two_leaders().await;
    cluster.stop_store(new).await;
    rot(&cluster, new, |_| true);
    cluster.book.cut([(old, voter), (voter, old), (voter, new)]);
    start(&mut cluster, new).await;
    assert!(!commits(&cluster, old).await, "it lacks a committed write");
    cluster.book.cut([]);
    confirmed(&cluster, new).await;
    assert_eq!(cluster.put(SHARD, Op::Add("kept".into(), 0)).await.1, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_lost_only_votes_waits_for_a_voter_that_is_away_until_a_person_says_otherwise() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (away, rots) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop_store(away).await;
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    let at = cluster.stores[&rots].log.locate(group(SHARD, rots), last.index).expect("it was in the quorum");
    vote_again(&cluster, rots);
    cluster.stop_store(rots).await;
    // Behind the entries only: a bad frame between those of two leaders costs the earlier ones.
    rot(&cluster, rots, |frame| frame.entries().is_empty() && frame.header.offset > at.offset);
    start(&mut cluster, rots).await;
    assert!(!commits(&cluster, leader).await, "it may have elected the one that is away");
    cluster.stop_store(rots).await;
    std::fs::remove_file(cluster.dir.path().join(format!("store-{rots}/FORGOTTEN_VOTES")))
        .expect("it is there");
    start(&mut cluster, rots).await;
    // As after any crash: it does not wait for the other. It may be elected itself, since the leader has had no quorum.
    let written = cluster.put(SHARD, Op::Put("tried".into(), 1));
    timeout(cluster.timing.election_max * 8, written).await.expect("the two commit a write");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_log_has_rotted_does_not_wait_for_a_voter_that_was_replaced() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let (goes, rots) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    cluster.applied(rots, SHARD, last).await;
    crate::disk::rot_synced_entry(&mut cluster, rots, last.index).await;
    start(&mut cluster, 4).await;
    let voters = BTreeMap::from([leader, rots, 4].map(|store| (store, cluster.member(store))));
    let replace = |lead: undb_raft::Group| {
        let voters = voters.clone();
        async move { lead.change_members(voters, BTreeMap::new()).await }
    };
    cluster.on_leader(SHARD, replace).await;
    cluster.stop_store(goes).await;
    start(&mut cluster, rots).await;
    confirmed(&cluster, rots).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_has_forgotten_who_votes_gets_out_of_doubt() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let rots = leader % 3 + 1;
    let (last, _) = cluster.put(SHARD, Op::Put("kept".into(), 7)).await;
    cluster.applied(rots, SHARD, last).await;
    // A vote in a frame of its own is left. With nothing at all a replica is not in doubt: its store takes it for lost.
    vote_again(&cluster, rots);
    cluster.stop_store(rots).await;
    rot(&cluster, rots, |frame| !frame.entries().is_empty());
    // Unless it has a state or a log, only a leader can tell it.
    cluster.book.cut([(leader, rots)]);
    start(&mut cluster, rots).await;
    assert!(cluster.group(rots, SHARD).status().voters.is_empty());
    assert!(cluster.stores[&rots].log.has_forgotten_vote(group(SHARD, rots)));
    cluster.book.cut([]);
    confirmed(&cluster, rots).await;
    cluster.applied(rots, SHARD, last).await;
}
