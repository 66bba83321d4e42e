//! A follower that answers, but later than the quorum does.

use crate::support::registers::Op;
use crate::support::{Cluster, LONG, SHARD, group};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use undb_raft::{Group, GroupStatus, Timing};
use undb_types::LogId;
use undb_vfs::OpKind;

/// Store 2 learns from store 1, and each of its syncs waits for a permit.
struct Lagging {
    cluster: Cluster,
    lead: Group,
    syncs: Arc<Semaphore>,
    /// The entry that it is syncing, and one that waits for the next sync.
    entries: [LogId; 2],
}

impl Lagging {
    async fn start() -> Self {
        let mut cluster = Cluster::start_simulated([1, 2]).await;
        // An append that is given up for being late would let the purge pass too.
        cluster.timing = Timing { election_min: LONG, election_max: LONG * 2, ..cluster.timing };
        for store in [1, 2] {
            cluster.stop_store(store).await;
            cluster.start_store(store).await;
            cluster.open(store, group(SHARD, store)).await;
        }
        let (lead, only) = (cluster.group(1, SHARD), |store| [(store, cluster.member(store))].into());
        lead.initialize(only(1)).await.expect("initializes");
        let put = async || cluster.put(SHARD, Op::Add("n".into(), 1)).await.0;
        put().await;
        lead.change_members(only(1), only(2)).await.expect("it learns");
        let last = put().await;
        let has_all = |s: &GroupStatus| {
            s.peers.iter().any(|peer| peer.replica == 2 && peer.matched >= Some(last.index))
        };
        lead.watch().wait_for("it catches up", LONG, has_all).await.expect("it does");
        let (syncs, (hangs, mut hanging)) = (Arc::new(Semaphore::new(0)), mpsc::unbounded_channel());
        let (permits, log) = (syncs.clone(), cluster.stores[&2].log.clone());
        let entries_before = log.counters().entries;
        cluster.sims[&2].watch(move |kind, _| {
            // Not the empty frame of a log that has come to rest.
            if kind == OpKind::Sync && log.counters().entries > entries_before {
                let _only_the_first_is_awaited = hangs.send(());
                let _closed = futures::executor::block_on(permits.acquire()).map(|permit| permit.forget());
            }
        });
        let first = put().await;
        tokio::time::timeout(LONG, hanging.recv()).await.expect("it syncs");
        let entries = [first, put().await];
        cluster.machine(1, group(SHARD, 1)).flush();
        Self { cluster, lead, syncs, entries }
    }

    /// Lets it take one entry, and waits for the purge. Then lets it take all: how many snapshots that needs.
    async fn installs_after_purge_to(&self, upto: LogId) -> usize {
        self.syncs.add_permits(1);
        self.lead.watch().wait_for("the purge", LONG, |s| s.purged == Some(upto)).await.expect("it purges");
        self.syncs.close();
        let (last, sum) = self.cluster.put(SHARD, Op::Add("n".into(), 1)).await;
        self.cluster.put(SHARD, Op::Put("tells the commit".into(), 1)).await;
        self.cluster.applied(2, SHARD, last).await;
        let machine = self.cluster.machine(2, group(SHARD, 2));
        assert_eq!(machine.get("n"), sum);
        *machine.installs.lock()
    }
}

impl Drop for Lagging {
    fn drop(&mut self) {
        self.syncs.close();
        self.cluster.sims[&2].heal();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_stays_a_little_behind_delays_purges_but_does_not_end_them() {
    let lagging = Lagging::start().await;
    for upto in lagging.entries {
        assert_eq!(lagging.lead.purge_to_durable(upto).await, Ok(None));
    }
    assert_eq!(lagging.installs_after_purge_to(lagging.entries[0]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_follower_gets_a_snapshot_and_does_not_keep_a_log_that_is_too_long() {
    let lagging = Lagging::start().await;
    // More than may be on their way to it.
    let mut last = lagging.entries[1];
    for _ in 0..40 {
        (last, _) = lagging.cluster.put(SHARD, Op::Fill("bulk".into(), vec![7; 520 << 10])).await;
    }
    lagging.cluster.machine(1, group(SHARD, 1)).flush();
    assert_eq!(lagging.lead.purge_despite_laggards(last).await, Ok(None));
    assert_eq!(lagging.installs_after_purge_to(last).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_leaves_the_tail_that_is_meant_for_followers() {
    let mut cluster = Cluster::start([1]).await;
    cluster.found(SHARD).await;
    let (upto, _) = cluster.put(SHARD, Op::Add("n".into(), 1)).await;
    cluster.put(SHARD, Op::Add("n".into(), 1)).await;
    cluster.machine(1, group(SHARD, 1)).flush();
    cluster.group(1, SHARD).purge_to_durable(upto).await.expect("it is asked");
    let mut watch = cluster.group(1, SHARD).watch();
    let status = watch.wait_for("the purge", LONG, |s| s.purged.is_some()).await.expect("it purges");
    assert_eq!(status.purged, Some(upto));
}
