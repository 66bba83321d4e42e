//! Groups without work sleep, and wake for what concerns them.

use crate::support;
use crate::support::registers::Op;
use crate::support::{Cluster, LONG, SHARD, group, leader_of, timing, without_flapping};
use std::collections::BTreeMap;
use std::time::Duration;
use undb_raft::{Barrier, GroupStatus, Timing};
use undb_types::ShardId;

fn put(value: u64) -> Op {
    Op::Put("n".into(), value)
}

async fn until(
    cluster: &Cluster,
    store: u64,
    shard: ShardId,
    what: &'static str,
    is: fn(&GroupStatus) -> bool,
) {
    cluster.group(store, shard).watch().wait_for(what, LONG, is).await.expect(what);
}

/// Waits until no store has seen any of its groups awake for longer than an election takes; then who leads `SHARD`.
async fn all_sleep(cluster: &Cluster) -> u64 {
    let changes: Vec<_> = cluster.stores.values().map(|store| store.host.changes()).collect();
    let quiet = async {
        while changes.iter().map(|changes| changes.take().len()).sum::<usize>() > 0 {
            tokio::time::sleep(timing().election_max * 2).await;
        }
    };
    tokio::time::timeout(LONG, quiet).await.expect("all fall asleep, and stay so");
    cluster.leader(SHARD).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sleeping_group_keeps_its_leader_and_serves_at_the_first_attempt_while_the_others_sleep_on() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    for shard in 5..10 {
        cluster.found(ShardId(shard)).await;
    }
    let leader = all_sleep(&cluster).await;
    let (lead, changes) = (cluster.group(leader, SHARD), cluster.stores[&leader].host.changes());
    let before = lead.status();
    assert!(before.is_asleep && before.peers.iter().all(|peer| peer.is_asleep), "{before:?}");
    assert_eq!(cluster.stores[&leader].host.pairs().len(), 2);
    assert_eq!(changes.take().len(), 5, "at first, all");
    let (last, _) = lead.propose(put(1).encode()).await.expect("a write wakes it");
    for store in 1..=3 {
        cluster.applied(store, SHARD, last).await;
    }
    assert_eq!(changes.take(), [lead.id()]);
    all_sleep(&cluster).await;
    assert!(!lead.holds_lease(), "nobody renews a lease that is not used");
    lead.barrier(Barrier::Lease).await.expect("a read wakes it");
    assert_eq!(lead.status().term, before.term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_groups_elect_unasked_when_a_store_dies_sleep_without_it_and_bring_it_back() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    let shards = [SHARD, ShardId(8), ShardId(9)];
    for shard in shards {
        cluster.found(shard).await;
    }
    let dead = all_sleep(&cluster).await;
    cluster.stop_store(dead).await;
    for shard in shards {
        leader_of(&cluster.groups(shard)).await;
    }
    let (last, _) = cluster.put(SHARD, put(1)).await;
    let leader = cluster.leader(SHARD).await;
    until(&cluster, leader, SHARD, "it sleeps", |s| s.is_asleep).await;
    let status = cluster.group(leader, SHARD).status();
    assert!(status.peers.iter().all(|peer| peer.store != dead || !peer.is_asleep), "{status:?}");
    cluster.start_store(dead).await;
    for shard in shards {
        cluster.open(dead, group(shard, dead)).await;
    }
    for shard in shards {
        until(&cluster, dead, shard, "a leader calls", |s| s.cluster_committed.is_some()).await;
    }
    cluster.applied(dead, SHARD, last).await;
    all_sleep(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_members_of_a_sleeping_group_can_be_changed_also_of_a_group_of_one() {
    let mut cluster = Cluster::start_with(without_flapping(), [1]).await;
    cluster.found(SHARD).await;
    for voters in [vec![1, 2, 3], vec![1, 2, 4]] {
        assert_eq!(all_sleep(&cluster).await, 1);
        for store in &voters {
            if !cluster.stores.contains_key(store) {
                cluster.start_store(*store).await;
                cluster.open(*store, group(SHARD, *store)).await;
            }
        }
        let voters = voters.into_iter().map(|store| (store, cluster.member(store))).collect();
        cluster.group(1, SHARD).change_members(voters, [].into()).await.expect("at the first attempt");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_are_told_their_members_while_closed_elect_without_their_founder() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    let voters: BTreeMap<_, _> = (1..=3).map(|store| (store, cluster.member(store))).collect();
    for store in [2, 3] {
        let host = cluster.stores[&store].host.clone();
        host.initialize_closed(group(SHARD, store), voters.clone()).await.expect("it is told");
        host.initialize_closed(group(SHARD, store), [(store, cluster.member(store))].into())
            .await
            .expect("once");
        assert_eq!(cluster.open(store, group(SHARD, store)).await.status().voters, voters);
    }
    let (last, _) = cluster.put(SHARD, put(1)).await;
    cluster.open(1, group(SHARD, 1)).await;
    cluster.applied(1, SHARD, last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_answers_does_not_vouch_for_a_replica_that_it_has_closed() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    cluster.found(SHARD).await;
    let leader = all_sleep(&cluster).await;
    let follower = leader % 3 + 1;
    cluster.stores[&follower].host.close(group(SHARD, follower)).await.expect("closes");
    let is_missed =
        |s: &GroupStatus| s.peers.iter().any(|p| !p.is_asleep && p.ack_age > Some(timing().election_max));
    until(&cluster, leader, SHARD, "the follower grows old", is_missed).await;
    cluster.open(follower, group(SHARD, follower)).await;
    let leader = all_sleep(&cluster).await;
    cluster.stores[&leader].host.close(group(SHARD, leader)).await.expect("closes");
    assert_ne!(leader_of(&cluster.groups(SHARD)).await, leader);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_answers_and_reaches_nobody_is_replaced() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    cluster.found(SHARD).await;
    let leader = all_sleep(&cluster).await;
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    cluster.book.cut(others.map(|other| (leader, other)));
    // Connections end only with a process.
    for other in others {
        cluster.stop_store(other).await;
        cluster.start_store(other).await;
        cluster.open(other, group(SHARD, other)).await;
    }
    leader_of(&others.map(|other| (other, cluster.group(other, SHARD)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_hears_no_leader_does_not_depose_one_that_sleeps() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    cluster.found(SHARD).await;
    let leader = all_sleep(&cluster).await;
    let (lone, term) = (leader % 3 + 1, cluster.group(leader, SHARD).status().term);
    cluster.book.cut([(leader, lone), (lone, leader)]);
    cluster.stop_store(lone).await;
    cluster.start_store(lone).await;
    let mut watch = cluster.open(lone, group(SHARD, lone)).await.watch();
    let deposed = watch.wait_for("it stands in vain", Duration::from_secs(5), |s| s.term > term).await;
    assert!(deposed.is_err() && cluster.group(leader, SHARD).status().is_leader, "{deposed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_that_does_not_sleep_keeps_its_followers_informed_by_heartbeats() {
    let mut cluster = Cluster::start_with(without_flapping(), []).await;
    cluster.timing = Timing { sleeps: false, ..cluster.timing };
    for store in 1..=3 {
        cluster.start_store(store).await;
    }
    let leader = cluster.found(SHARD).await;
    let mut watch = cluster.group(leader, SHARD).watch();
    assert!(watch.wait_for("it stays awake", timing().election_max * 2, |s| s.is_asleep).await.is_err());
    assert!(cluster.stores[&leader].host.pairs().is_empty());
    cluster.stop_store(leader).await;
    cluster.put(SHARD, put(1)).await;
}

/// tikv#6254.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_voters_cut_into_two_two_and_one_count_no_terms_up_and_have_a_leader_when_three_meet() {
    let mut cluster = Cluster::start_with(without_flapping(), 1..=5).await;
    cluster.found(SHARD).await;
    let (last, _) = cluster.put(SHARD, put(1)).await;
    // Connections end only with a process.
    for store in 1..=5 {
        cluster.stop_store(store).await;
    }
    let cuts = |parts: [u64; 5]| {
        let pairs = (1..=5u64).flat_map(|from| (1..=5u64).map(move |to| (from, to)));
        pairs.filter(move |(from, to)| parts[*from as usize - 1] != parts[*to as usize - 1])
    };
    cluster.book.cut(cuts([0, 0, 1, 1, 2]));
    for store in 1..=5 {
        cluster.start_store(store).await;
        cluster.open(store, group(SHARD, store)).await;
    }
    let terms = || (1..=5).map(|store| cluster.group(store, SHARD).status().term);
    let highest = terms().max().expect("five");
    let mut watch = cluster.group(1, SHARD).watch();
    let _in_vain = watch.wait_for("elections", timing().election_max * 4, |s| s.term > highest).await;
    assert_eq!(terms().max(), Some(highest), "who can reach no majority does not stand");

    cluster.book.cut(cuts([0, 0, 1, 1, 1]));
    let three = [3, 4, 5].map(|store| (store, cluster.group(store, SHARD)));
    let (next, _) = support::propose(&three, put(2)).await;
    assert!(next.index > last.index);
    cluster.book.cut([]);
    for store in 1..=5 {
        cluster.applied(store, SHARD, next).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_a_dead_store_lags_behind_stays_asleep_and_can_still_purge() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    cluster.found(SHARD).await;
    let dead = all_sleep(&cluster).await % 3 + 1;
    cluster.stop_store(dead).await;
    cluster.put(SHARD, put(1)).await;
    let (last, _) = cluster.put(SHARD, put(2)).await;
    let leader = all_sleep(&cluster).await;
    cluster.machine(leader, group(SHARD, leader)).flush();
    let lead = cluster.group(leader, SHARD);
    lead.purge_to_durable(last).await.expect("it is asked");
    lead.watch().wait_for("the purge", LONG, |s| s.purged >= Some(last)).await.expect("the log is let go");
    all_sleep(&cluster).await;
    cluster.start_store(dead).await;
    cluster.open(dead, group(SHARD, dead)).await;
    cluster.applied(dead, SHARD, last).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_store_that_replication_waits_for_can_be_taken_out_of_its_group() {
    let mut cluster = Cluster::start_with(without_flapping(), [1, 2, 3]).await;
    cluster.found(SHARD).await;
    let dead = all_sleep(&cluster).await % 3 + 1;
    cluster.stop_store(dead).await;
    cluster.put(SHARD, put(1)).await;
    let leader = all_sleep(&cluster).await;
    let voters = cluster.stores.keys().map(|store| (*store, cluster.member(*store))).collect();
    cluster.group(leader, SHARD).change_members(voters, [].into()).await.expect("the others are a quorum");
    cluster.put(SHARD, put(2)).await;
}
