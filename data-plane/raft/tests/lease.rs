//! A leader that stood still, or handed over, reads nothing by its old lease.

use crate::support::registers::Op;
use crate::support::{Cluster, LONG, SHARD, group, propose, timing};
use tokio::runtime::{Builder, Runtime};
use undb_raft::{Barrier, Group, RaftError};

/// Store 1 leads, and runs only while `own` is driven: in between it is frozen.
struct Freezer {
    cluster: Cluster,
    lead: Group,
    own: Runtime,
    others: Runtime,
}

impl Freezer {
    fn start() -> Self {
        let own = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let others = Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime");
        let mut cluster = own.block_on(Cluster::start([1]));
        let lead = own.block_on(cluster.open(1, group(SHARD, 1)));
        for store in [2, 3] {
            others.block_on(cluster.start_store(store));
            others.block_on(cluster.open(store, group(SHARD, store)));
        }
        let voters = (1..=3).map(|store| (store, cluster.member(store))).collect();
        own.block_on(lead.initialize(voters)).expect("initializes");
        let freezer = Self { cluster, lead, own, others };
        freezer.own.block_on(async {
            while !freezer.lead.holds_lease() {
                freezer
                    .cluster
                    .on_leader(SHARD, |leader| async move { leader.transfer_leader(1).await })
                    .await;
                freezer.cluster.put(SHARD, Op::Put("n".into(), 1)).await;
            }
        });
        freezer
    }

    /// The others elect one of them, and write.
    fn go_on_without_it(&self) {
        self.cluster.book.cut([(2, 1), (3, 1)]);
        let others = [2, 3].map(|store| (store, self.cluster.group(store, SHARD)));
        self.others.block_on(propose(&others, Op::Put("n".into(), 2)));
    }

    /// Asks at every step that it takes, until it has learned.
    async fn reads_nothing(&self) {
        let by_lease = async {
            while self.lead.status().is_leader {
                assert!(!self.lead.holds_lease(), "a stale read by lease");
                tokio::task::yield_now().await;
            }
        };
        let all = async {
            tokio::join!(by_lease, self.lead.barrier(Barrier::Lease), self.lead.barrier(Barrier::ReadIndex))
        };
        let ((), lease, read_index) = tokio::time::timeout(LONG, all).await.expect("it learns");
        assert!(lease.is_err() && read_index.is_err(), "a stale read: {lease:?}, {read_index:?}");
    }
}

#[test]
fn a_leader_whose_clock_stood_still_with_it_gives_no_stale_read() {
    let freezer = Freezer::start();
    freezer.own.block_on(async { tokio::time::pause() });
    freezer.go_on_without_it();
    freezer.own.block_on(async {
        tokio::time::resume();
        let age = freezer.lead.status().quorum_age;
        assert!(age.is_some_and(|age| age < timing().election_max), "by its own clock it has its lease");
        freezer.reads_nothing().await;
    });
}

/// openraft counts such an answer from the time of the commit that the other one made, which is after the pause.
/// It takes the right order of the two answers: with that lease in place of ours, this fails one time in six.
#[test]
fn answers_that_waited_out_a_pause_renew_no_lease() {
    let freezer = Freezer::start();
    let followers = [2, 3].map(|store| freezer.cluster.group(store, SHARD));
    let before = freezer.lead.status().last_index;
    let lead = freezer.lead.clone();
    freezer.own.spawn(async move { lead.propose(Op::Put("other".into(), 1).encode()).await });
    freezer.own.block_on(async {
        while followers.iter().any(|follower| follower.status().last_index <= before) {
            tokio::task::yield_now().await;
        }
    });
    freezer.go_on_without_it();
    freezer.own.block_on(freezer.reads_nothing());
}

#[test]
fn a_lease_ends_before_the_successor_hears_of_the_handover() {
    let freezer = Freezer::start();
    let (lead, next) = (freezer.lead.clone(), freezer.cluster.group(2, SHARD));
    let term = lead.status().term;
    freezer.own.spawn(async move { lead.transfer_leader(2).await });
    freezer.own.block_on(async {
        // The old leader does not run between these two looks.
        while next.status().term <= term {
            tokio::task::yield_now().await;
        }
        assert!(!freezer.lead.holds_lease());
        let refused = freezer.lead.barrier(Barrier::Lease).await;
        assert!(matches!(refused, Err(RaftError::NotLeader { .. })), "{refused:?}");
    });
}
