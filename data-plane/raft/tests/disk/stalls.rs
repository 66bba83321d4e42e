//! Followers whose syncs hang.

use crate::support::registers::Op;
use crate::support::{Cluster, LONG, SHARD, timing};
use std::sync::Arc;
use tokio::sync::Semaphore;
use undb_raft::{Barrier, GroupStatus, RaftError};
use undb_vfs::OpKind;

/// Lets the syncs finish when it is dropped, so that a failed test ends too.
struct Hang(Arc<Semaphore>);

impl Drop for Hang {
    fn drop(&mut self) {
        self.0.close();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_whose_syncs_hang_serve_reads_but_are_not_reported_as_available() {
    let mut cluster = Cluster::start_simulated([1, 2, 3]).await;
    let leader = cluster.found(SHARD).await;
    let lead = cluster.group(leader, SHARD);
    let hang = Hang(Arc::new(Semaphore::new(0)));
    for follower in (1..=3).filter(|store| *store != leader) {
        let permits = hang.0.clone();
        cluster.sims[&follower].watch(move |kind, _| {
            if kind == OpKind::Sync {
                let _closed = futures::executor::block_on(permits.acquire());
            }
        });
    }
    let writer = lead.clone();
    let write = tokio::spawn(async move { writer.propose(Op::Put("n".into(), 1).encode()).await });

    // Longer than an append is waited for, so that the entry has been sent again.
    let long = Some(timing().election_max * 3);
    let are_stalled = |status: &GroupStatus| status.peers.iter().all(|peer| peer.ack_age > long);
    let status =
        lead.watch().wait_for("both followers are stalled", LONG, are_stalled).await.expect("they are");
    assert!(status.is_leader && status.peers.len() == 2, "{status:?}");
    let read = async { while lead.barrier(Barrier::ReadIndex).await == Err(RaftError::Busy) {} };
    tokio::time::timeout(LONG, read).await.expect("a quorum confirms the leader without a sync");
    assert!(lead.status().is_leader && !write.is_finished());

    drop(hang);
    write.await.expect("the task ends").expect("the write is committed");
    let have_recovered = |status: &GroupStatus| status.peers.iter().all(|peer| peer.ack_age < long);
    lead.watch().wait_for("both followers have recovered", LONG, have_recovered).await.expect("they have");
}
