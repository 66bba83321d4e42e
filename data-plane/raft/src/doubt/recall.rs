//! A replica in doubt learns from the other voters which vote it may have given, before it follows anybody.
//!
//! A vote is also a promise to take nothing more from older leaders. A leads and is cut off; B is elected with the vote
//! of C; C loses that vote. If C acknowledged a write of A now, A would commit it, and B would overwrite it.
//!
//! Whoever got a vote had written down its own before. So the highest vote of all voters is at least the one that was
//! lost. This replica makes it its own, and from then on openraft refuses older leaders as it always does.
//!
//! ## Who has to answer
//! - Where the log has rotted for certain (`Log::has_forgotten_vote`): all voters, however long that takes. They are those
//!   of the newest membership that anybody tells of, or it would wait for ever for one that has been replaced.
//! - Where only its tail was cut: whoever answers at once. Any crash may cut a tail, and a group with a voter away must go
//!   on then. This leaves a risk: the vote was synced and has rotted together with all that could prove so, and the
//!   new leader does not answer while the old one still leads.

use super::{Answer, GRACE, ask_one, own_answer};
use crate::group::Group;
use crate::kinds::{LeaderId, LogId, StoredMembership, Vote};
use crate::owner::Reason;
use futures::future::join_all;
use openraft::raft::VoteRequest;
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep, timeout};

/// What a person can do about a voter that never answers.
const WAITS_FOR_VOTES: &str = "part of the log is corrupted, and an unreachable voter may be the only one \
                               that knows what it contained. Bring that voter back. If it is lost for good \
                               and the group cannot replace it, stop this store and delete the files \
                               FORGOTTEN and FORGOTTEN_VOTES in its log directory to continue without it";

/// What the replicas have said since this one started.
#[derive(Default)]
struct Tally {
    replicas: BTreeSet<u64>,
    vote: Option<LeaderId>,
    membership: StoredMembership,
}

impl Tally {
    fn add(&mut self, replica: u64, answer: Answer) {
        self.replicas.insert(replica);
        let vote = LeaderId { term: answer.position.term, node_id: answer.voted_for };
        // An older build does not say whom it voted for. If it leads, its last entry does.
        self.vote = self.vote.max(Some(vote)).max(answer.position.last.map(|last| last.leader_id));
        if answer.membership.log_id() > self.membership.log_id() {
            self.membership = answer.membership;
        }
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.membership.membership().voter_ids().collect()
    }

    fn is_complete(&self) -> bool {
        let voters = self.voters();
        !voters.is_empty() && voters.is_subset(&self.replicas)
    }
}

/// Returns when this replica's vote is as high as any that it may have lost; false: the group has stopped.
pub(super) async fn recall_vote(group: &Group) -> bool {
    let timing = group.inner.timing;
    let mut tell_at = Some(Instant::now() + timing.election_max * GRACE);
    let mut tally = Tally::default();
    while group.status().running {
        ask_voters(group, &mut tally).await;
        if tally.is_complete() || !group.inner.doubt.has_forgotten_vote {
            return raise_vote(group, tally.vote).await;
        }
        if tell_at.take_if(|at| *at <= Instant::now()).is_some() {
            let away = &tally.voters() - &tally.replicas;
            tracing::error!(group = %group.id(), ?away, "{WAITS_FOR_VOTES}");
        }
        sleep(timing.heartbeat * 2).await;
    }
    false
}

/// Those that have answered are asked again: they may have replaced a silent one meanwhile.
async fn ask_voters(group: &Group, tally: &mut Tally) {
    let own = group.id().replica.0;
    tally.add(own, own_answer(group));
    // After an ordinary crash this is how long a silent voter keeps the replica from its leader.
    let within = group.inner.timing.heartbeat * if group.inner.doubt.has_forgotten_vote { 4 } else { 2 };
    let voters = tally.voters();
    let others = tally.membership.membership().nodes().filter(|(id, _)| **id != own && voters.contains(id));
    let asked: Vec<_> =
        others
            .map(|(id, member)| async move {
                Some((*id, timeout(within, ask_one(group, *id, member)).await.ok()??))
            })
            .collect();
    let answers = join_all(asked).await;
    for (replica, answer) in answers.into_iter().flatten() {
        tally.add(replica, answer);
    }
}

/// openraft has no call that sets a vote, so it gets a request that only a higher vote refuses. That elects nobody: the
/// answer goes nowhere, and a real request is judged by its log. It breaks no lease either: this replica has
/// acknowledged nothing since it started, and `quiet_until` covers the time before.
async fn raise_vote(group: &Group, to: Option<LeaderId>) -> bool {
    let own = own_answer(group);
    let own = LeaderId { term: own.position.term, node_id: own.voted_for };
    // Term 0 is nobody's.
    let Some(to) = to.filter(|to| *to > own && to.term > 0) else { return true };
    tracing::info!(group = %group.id(), term = to.term, "vote raised to the highest of the other voters");
    let longest = LogId { leader_id: to, index: u64::MAX };
    let mut request = VoteRequest::new(Vote::new(to.term, to.node_id), Some(longest));
    let Ok(raft) = group.inner.owner.demand(Reason::Vote).await else { return false };
    loop {
        let Ok(reply) = raft.vote(request.clone()).await else { return false };
        if *reply.vote.leader_id() >= to {
            return true;
        }
        // openraft honours the lease of the current vote, unless the request names that vote.
        request.leadership_transfer_from = Some(reply.vote);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode_position, encode_position};
    use crate::doubt::Position;

    #[test]
    fn of_two_leaders_of_one_term_the_later_counts_also_where_an_older_build_tells_of_it() {
        let leader = |node_id| LeaderId { term: 6, node_id };
        let mut tally = Tally::default();
        let mut hear = |voted_for, last| {
            let position = Position { term: 6, last, in_doubt: false };
            let bytes = encode_position(&Answer { position, voted_for, ..Answer::default() });
            tally.add(1, decode_position(bytes).expect("decodes"));
            tally.vote
        };
        assert_eq!(hear(2, None), Some(leader(2)));
        assert_eq!(hear(1, None), Some(leader(2)));
        assert_eq!(hear(0, Some(LogId { leader_id: leader(3), index: 9 })), Some(leader(3)));
    }
}
