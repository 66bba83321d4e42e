//! One seeded sequence of appends goes to a follower on openraft and to one that uses the fast path.

use super::harness::*;
use crate::FastPath;
use crate::codec::AppendReply;
use crate::kinds::{Entry, Kinds, LeaderId, LogId};
use futures::future::join_all;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

type Request = AppendEntriesRequest<Kinds>;

/// The log of one leader.
#[derive(Clone)]
struct LeaderLog {
    leader: LeaderId,
    ids: Vec<LogId>,
    /// The indexes of its membership entries.
    memberships: Vec<usize>,
    committed: usize,
}

impl LeaderLog {
    fn push(&mut self) {
        self.ids.push(id(self.leader, self.ids.len() as u64));
    }

    fn request(&self, prev: usize, len: usize, commit: usize) -> Request {
        let entry = |index: usize| match self.memberships.contains(&index) {
            true => membership(self.ids[index]),
            false if index % 7 == 1 => Entry { log_id: self.ids[index], payload: EntryPayload::Blank },
            false => increment(self.ids[index]),
        };
        let entries = (prev + 1..self.ids.len()).take(len).map(entry).collect();
        Request { entries, ..heartbeat(self.leader, self.ids[prev], Some(self.ids[commit])) }
    }

    /// Returns a leader that has all committed entries, and some of the others.
    fn successor(&self, random: &mut SmallRng) -> Self {
        let mut next = self.clone();
        next.leader = match self.leader.node_id {
            2 if random.random() => LeaderId { node_id: 3, ..self.leader },
            _ => LeaderId { term: self.leader.term + 1, node_id: random.random_range(2..=3) },
        };
        next.ids.truncate(random.random_range(self.committed..self.ids.len()) + 1);
        next.memberships.retain(|index| *index < next.ids.len());
        next.push();
        next
    }
}

struct Comparison {
    seed: u64,
    random: SmallRng,
    current: LeaderLog,
    deposed: Vec<LeaderLog>,
    reference: Replica,
    subject: Replica,
    /// The replies that the fast path has given: successes, conflicts and higher votes.
    covered: [usize; 3],
}

impl Comparison {
    /// Returns an append that may repeat entries, follow the last one or leave a gap.
    fn random_request(&mut self, follower_last: usize) -> Request {
        let random = &mut self.random;
        let log = match random.random_ratio(1, 8) && !self.deposed.is_empty() {
            true => &self.deposed[random.random_range(0..self.deposed.len())],
            false => &self.current,
        };
        let prev = match random.random_range(0..8) {
            0 => random.random_range(0..log.ids.len()),
            1 | 2 => follower_last.saturating_sub(random.random_range(1..5)),
            3 => follower_last + random.random_range(1..4),
            _ => follower_last,
        };
        let commit = log.committed.saturating_sub(random.random_range(0..3));
        log.request(prev.min(log.ids.len() - 1), random.random_range(0..6), commit)
    }

    /// Sends the requests without waiting in between, and compares the results.
    async fn compare(&mut self, requests: Vec<Request>) {
        let (stay, leader, last) = (self.subject.stay().await, self.subject.voted_for(), self.subject.last());
        let context = format!("seed {}, after {last}: {requests:?}", self.seed);
        let send = |replica: &Replica| join_all(requests.iter().map(|one| replica.append(one.clone())));
        let (expected, replies) = tokio::join!(send(&self.reference), send(&self.subject));
        assert_eq!(replies, expected, "{context}");
        assert_eq!(self.subject.log(), self.reference.log(), "{context}");
        assert_eq!(self.subject.voted_for(), self.reference.voted_for(), "{context}");
        assert!(self.subject.committed() <= Some(self.current.committed as u64), "{context}");
        if stay.is_none() {
            return;
        }

        let has_new_leader = self.subject.voted_for() != leader;
        let has_new_members = self.current.leader == leader
            && (last.index + 1..=self.subject.last().index)
                .any(|index| self.current.memberships.contains(&(index as usize)));
        let has_left = self.subject.stay().await != stay;
        assert_eq!(has_left, has_new_leader || has_new_members, "{context}");
        for (request, reply) in requests.iter().zip(replies).filter(|_| !has_left) {
            match reply.expect("a reply") {
                AppendReply::Success => {
                    let known = request.leader_commit.min(request.last_log_id()).map(|id| id.index);
                    assert!(self.subject.committed() >= known, "{context}");
                    self.covered[0] += 1;
                }
                AppendReply::Conflict => self.covered[1] += 1,
                AppendReply::HigherVote(_) => self.covered[2] += 1,
                AppendReply::PartialSuccess(_) => panic!("a partial success; {context}"),
            }
        }
    }

    async fn run_steps(&mut self, steps: usize) {
        for _ in 0..steps {
            (0..self.random.random_range(0..4)).for_each(|_| self.current.push());
            if self.random.random_ratio(1, 3) {
                self.current.committed =
                    self.random.random_range(self.current.committed..self.current.ids.len());
            }
            let (last, burst) = (self.subject.last().index as usize, self.random.random_range(1..4));
            let requests = (0..burst).map(|_| self.random_request(last)).collect();
            self.compare(requests).await;
        }
    }

    /// Sends and commits the whole log, so that the subject enters the fast path again.
    async fn converge(&mut self) {
        self.current.committed = self.current.ids.len() - 1;
        self.compare(vec![self.current.request(0, usize::MAX, self.current.committed)]).await;
        for replica in [&self.reference, &self.subject] {
            replica.applied(self.current.committed as u64).await;
        }
        assert_eq!(self.subject.counter(), self.reference.counter(), "seed {}", self.seed);
        self.subject.entered().await;
    }
}

async fn compare_followers(seed: u64) -> [usize; 3] {
    let (_reference_stage, reference) = Stage::follower(FastPath::Off).await;
    let (_subject_stage, subject) = Stage::follower(FastPath::On).await;
    let ids = first_entries().iter().map(|entry| entry.log_id).collect();
    let current = LeaderLog { leader: LEADER, ids, memberships: vec![0], committed: 1 };
    let random = SmallRng::seed_from_u64(seed);
    let mut run =
        Comparison { seed, random, current, deposed: Vec::new(), reference, subject, covered: [0; 3] };
    for _ in 0..5 {
        run.run_steps(15).await;
        if run.random.random_ratio(1, 3) {
            run.current.memberships.push(run.current.ids.len());
            run.current.push();
        } else {
            let next = run.current.successor(&mut run.random);
            run.deposed.push(std::mem::replace(&mut run.current, next));
        }
        run.run_steps(6).await;
        run.converge().await;
    }
    run.covered
}

#[tokio::test]
async fn the_fast_path_replies_and_appends_as_openraft_does_and_leaves_only_for_new_leaders_and_members() {
    let covered = join_all((0..6).map(compare_followers)).await;
    let totals = [0, 1, 2].map(|kind| covered.iter().map(|counts| counts[kind]).sum::<usize>());
    assert!(totals.iter().all(|total| *total >= 20), "the fast path has given too few replies: {totals:?}");
}
