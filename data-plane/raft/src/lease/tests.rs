//! Tests of the lease that need the inside of a group.

#[path = "../../tests/support/mod.rs"]
#[allow(clippy::duplicate_mod)]
mod support;

use crate::kinds::LeaderId;
use crate::owner::Reason;
use crate::{Barrier, FastPath, RaftError};
use openraft::ChangeMembers;
use support::{Cluster, LONG, SHARD};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_in_use_is_renewed_without_openraft_and_a_write_still_succeeds() {
    let mut cluster = Cluster::start_with(FastPath::Off, [1, 2, 3]).await;
    cluster.found(SHARD).await;
    // Only lists can keep the read lease alive while openraft's own lease runs out.
    let reading = async {
        loop {
            let lead = cluster.group(cluster.leader(SHARD).await, SHARD);
            let _retried = lead.barrier(Barrier::Lease).await;
            if lead.holds_lease() && lead.needs_renewal_for_writes() {
                return lead;
            }
            tokio::time::sleep(support::timing().heartbeat / 4).await;
        }
    };
    let lead = tokio::time::timeout(LONG, reading).await.expect("a list renews the lease");
    assert!(lead.status().quorum_age < Some(support::timing().election_max * 2));
    cluster.put(SHARD, support::registers::Op::Put("n".into(), 1)).await;
}

/// What `change_members` never lets happen: a leader removes itself, and openraft hands over unasked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handover_that_openraft_begins_by_itself_ends_the_lease() {
    let mut cluster = Cluster::start([1, 2, 3]).await;
    cluster.found(SHARD).await;
    let (old, ()) =
        cluster.on_leader(SHARD, |lead| async move { lead.barrier(Barrier::ReadIndex).await }).await;
    let (lead, other) = (cluster.group(old, SHARD), cluster.group(old % 3 + 1, SHARD));
    let id = LeaderId { term: lead.status().term, node_id: old };

    let without_it = ChangeMembers::RemoveVoters([old].into());
    let raft = lead.inner.owner.demand(Reason::Membership).await.expect("an instance");
    raft.change_membership(without_it, false).await.expect("it removes itself");
    other.watch().wait_for("an election", LONG, |s| s.term > id.term).await.expect("somebody stands");

    assert!(!lead.holds_lease(), "a stale read by lease");
    // Nobody asks it for a vote any more, so only the handover can have named one.
    assert!(lead.inner.pulse.memory().successor(id).is_some(), "the handover did not end the lease");
    let refused = lead.barrier(Barrier::Lease).await;
    assert!(matches!(refused, Err(RaftError::NotLeader { .. })), "{refused:?}");
}
