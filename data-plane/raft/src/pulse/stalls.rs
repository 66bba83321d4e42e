//! Tracks how long each follower has left entries unacknowledged.
//!
//! A follower answers heartbeats while its disk hangs, which keeps the leader's lease alive. It cannot help to commit a
//! write, however, so it must not be reported as available. Neither can a follower that refuses entries or needs a snapshot.

use crate::kinds::LeaderId;
use tokio::time::Instant;

struct Stall {
    replica: u64,
    leader: LeaderId,
    /// The index of the last entry that was sent.
    index: u64,
    /// When the follower last made progress, or was sent entries after it had acknowledged all earlier ones.
    behind_since: Instant,
    /// Like `behind_since`, but only while the follower is working on entries. A refusal or a snapshot clears it.
    syncing_since: Option<Instant>,
}

/// The followers of one replica that have not acknowledged all entries that were sent to them.
#[derive(Default)]
pub(crate) struct Stalls {
    waiting: Vec<Stall>,
    /// The followers that have refused entries, and have synced none since.
    refusing: Vec<u64>,
}

impl Stalls {
    /// Records that entries up to `index` are being sent.
    pub fn sent(&mut self, replica: u64, leader: LeaderId, index: u64, now: Instant) {
        self.waiting.retain(|stall| stall.leader >= leader);
        match self.waiting.iter_mut().find(|stall| stall.replica == replica && stall.leader == leader) {
            Some(stall) if stall.syncing_since.is_some() => stall.index = stall.index.max(index),
            Some(stall) => (stall.index, stall.syncing_since) = (index, Some(now)),
            None => self.waiting.push(Stall {
                replica,
                leader,
                index,
                behind_since: now,
                syncing_since: Some(now),
            }),
        }
    }

    /// Records that the follower has synced the entries up to `index`.
    pub fn acknowledged(&mut self, replica: u64, index: u64, now: Instant) {
        self.refusing.retain(|refusing| *refusing != replica);
        self.matched(replica, index);
        for stall in self.waiting.iter_mut().filter(|stall| stall.replica == replica) {
            (stall.behind_since, stall.syncing_since) = (now, stall.syncing_since.and(Some(now)));
        }
    }

    /// Records that the follower has the entries up to `index`, for example from a snapshot.
    pub fn matched(&mut self, replica: u64, index: u64) {
        self.waiting.retain(|stall| stall.replica != replica || stall.index > index);
    }

    /// Records that the follower rejected the entries or gets a snapshot instead, so it is not syncing them.
    pub fn cancel(&mut self, replica: u64) {
        self.waiting
            .iter_mut()
            .filter(|stall| stall.replica == replica)
            .for_each(|stall| stall.syncing_since = None);
    }

    /// Records that the follower cannot take entries, for example because it has stopped or its disk is full.
    pub fn refused(&mut self, replica: u64) {
        self.cancel(replica);
        if !self.has_refused(replica) {
            self.refusing.push(replica);
        }
    }

    /// Returns true if the follower has refused entries, and has synced none since.
    pub fn has_refused(&self, replica: u64) -> bool {
        self.refusing.contains(&replica)
    }

    /// Returns since when a follower whose log matches up to `matched` has made no progress, if it has entries to sync.
    pub fn since(&self, replica: u64, leader: LeaderId, matched: Option<u64>) -> Option<Instant> {
        self.find(replica, leader, matched)?.syncing_since
    }

    /// Like `since`, but also for a follower that refuses the entries or is receiving a snapshot.
    pub fn behind_since(&self, replica: u64, leader: LeaderId, matched: Option<u64>) -> Option<Instant> {
        Some(self.find(replica, leader, matched)?.behind_since)
    }

    fn find(&self, replica: u64, leader: LeaderId, matched: Option<u64>) -> Option<&Stall> {
        let stall = self.waiting.iter().find(|stall| stall.replica == replica && stall.leader == leader);
        stall.filter(|stall| matched < Some(stall.index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_stall_lasts_from_the_last_progress_until_everything_is_acknowledged() {
        let (leader, start) = (LeaderId { term: 3, node_id: 1 }, Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut stalls = Stalls::default();
        stalls.sent(2, leader, 10, at(0));
        stalls.sent(2, leader, 12, at(1));
        assert_eq!(stalls.since(2, leader, Some(9)), Some(at(0)));
        assert_eq!(stalls.since(3, leader, Some(9)), None, "another follower");
        assert_eq!(stalls.since(2, LeaderId { term: 4, ..leader }, Some(9)), None, "a later term");
        assert_eq!(stalls.since(2, leader, Some(12)), None, "a probe has found the entries");
        stalls.acknowledged(2, 10, at(2));
        assert_eq!(stalls.since(2, leader, Some(10)), Some(at(2)));
        stalls.acknowledged(2, 12, at(3));
        stalls.sent(2, leader, 13, at(9));
        assert_eq!(stalls.since(2, leader, Some(12)), Some(at(9)), "idle time does not count");
        stalls.cancel(2);
        assert_eq!(stalls.since(2, leader, Some(12)), None);
    }

    #[test]
    fn a_refusal_ends_a_stall_and_is_remembered_until_the_follower_syncs_entries() {
        let (leader, now) = (LeaderId { term: 3, node_id: 1 }, Instant::now());
        let mut stalls = Stalls::default();
        stalls.sent(2, leader, 10, now);
        stalls.refused(2);
        assert_eq!(
            (stalls.since(2, leader, None), stalls.has_refused(2), stalls.has_refused(3)),
            (None, true, false)
        );
        stalls.sent(2, leader, 10, now + Duration::from_secs(5));
        assert_eq!(stalls.behind_since(2, leader, None), Some(now), "sending again is no progress");
        stalls.acknowledged(2, 10, now);
        assert_eq!((stalls.has_refused(2), stalls.behind_since(2, leader, None)), (false, None));
    }
}
