//! The elections of a host take turns.
//!
//! When a store dies, a thousand groups stand at once. Begun together they would all be late together, and begin again: a store
//! that is short of CPU would never elect anybody. In turns they end as fast as it can work.

use crate::group::Group;
use crate::owner::Reason;
use crate::view::current_leader;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

/// Enough to share their syncs and messages.
const AT_ONCE: usize = 128;

pub(super) struct Elections(Arc<Semaphore>);

impl Default for Elections {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(AT_ONCE)))
    }
}

impl Elections {
    /// Stands for election when it is this group's turn, unless that is not needed any more by then.
    pub fn stand(&self, group: Group, term: u64, is_alone: bool) -> impl Future<Output = ()> + use<> {
        let (turns, due) = (self.0.clone(), Instant::now());
        async move {
            let _turn = turns.acquire().await;
            // In a newer term it has voted for another, or is syncing that vote: it would depose the winner.
            let is_same_term = group.inner.view.read(|metrics| metrics.current_term) == term;
            if is_same_term && !group.inner.pulse.memory().has_heard_since(due) {
                elect(&group, is_alone).await;
            }
        }
    }
}

impl Group {
    /// Stands for election now, for a group that has never had a leader. Returns when that is decided or refused.
    pub async fn stand(&self) {
        let is_alone = self.inner.view.read(super::is_alone);
        if self.inner.pulse.memory().may_stand {
            elect(self, is_alone).await;
        }
    }
}

/// Returns when somebody is elected, all have refused, or that takes too long.
async fn elect(group: &Group, is_alone: bool) {
    let (pulse, timing) = (&group.inner.pulse, group.inner.timing);
    let before = group.status();
    pulse.refusals.store(0, Relaxed);
    let mut watch = group.inner.view.watch();
    let outcome = async {
        let raft = group.inner.owner.demand(Reason::Election).await.ok()?;
        // Others are asked first whether they would vote, so that one who was cut off deposes nobody.
        raft.trigger().elect(!is_alone).await.ok()?;
        raft.with_raft_state(|_| ()).await.ok()?;
        loop {
            watch.mark_seen();
            let (term, leader) =
                group.inner.view.read(|metrics| (metrics.current_term, current_leader(metrics)));
            let is_decided = leader.is_some() && (term, leader) != (before.term, before.leader);
            // The dead refuse both the question and the vote.
            let rounds = if term > before.term { 2 } else { 1 };
            if is_decided
                || pulse.refusals.load(Relaxed) > rounds * (before.voters.len().saturating_sub(1) / 2)
            {
                return Some(());
            }
            // A voter that cannot be reached changes nothing in the group.
            timeout(timing.heartbeat / 4, watch.changed()).await.unwrap_or(Ok(())).ok()?;
        }
    };
    // A group that stands still, on a disk that hangs, keeps no turn.
    let _late = timeout(timing.election_max, outcome).await;
    pulse.memory().note_stood(Instant::now(), rand::random());
}
