//! One range, summed by the voters of its shard at one log index: the leader's side.

use crate::replica::Open;
use crate::replica::apply::compare_message::{
    End, Expect, Progress, Question, Reply, STEP_WITHIN, Step, mark,
};
use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use undb_engine::shard::{SUM_FORMAT_VERSION, Sum};
use undb_raft::{GroupStatus, Machine};
use undb_runtime::Backoff;
use undb_types::KeyRange;

/// The pause before a replica is asked again doubles from the first of these to the second.
const ASK_AGAIN_AFTER_MIN: Duration = Duration::from_millis(2);
const ASK_AGAIN_AFTER_MAX: Duration = Duration::from_millis(20);

/// What the voters said.
pub struct Round<'a> {
    open: &'a Open,
    status: GroupStatus,
    token: u64,
    /// The replicas that take part.
    asked: Vec<u64>,
    sums: BTreeMap<u64, Sum>,
    /// Of the mark.
    pub index: u64,
    /// What each has read at most.
    pub bytes_max: u64,
}

/// What follows from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// All that gave a sum have the same.
    Equal,
    /// All other voters, two at least, agree against this one.
    Outvoted(u64),
    /// Any other difference.
    Different,
}

impl<'a> Round<'a> {
    /// None: not now. A store is busy, nobody else takes part, or the mark was not committed.
    pub async fn run(open: &'a Open, range: &KeyRange, bytes_max: u64) -> Option<Round<'a>> {
        let status = open.group.status();
        // Who is down would cost each slice a timeout.
        let heard = status.peers.iter().filter(|peer| peer.ack_age.is_some_and(|age| age < STEP_WITHIN));
        let heard: Vec<u64> = heard.map(|peer| peer.replica).chain([status.replica]).collect();
        let asked = status.voters.keys().copied().filter(|id| heard.contains(id)).collect();
        Some(Self::begin(open, asked, range, bytes_max).await?.read().await)
    }

    /// The same among these replicas, which may be learners, and without waiting for a heartbeat.
    pub async fn run_among(
        open: &'a Open,
        asked: Vec<u64>,
        range: &KeyRange,
        bytes_max: u64,
    ) -> Option<Round<'a>> {
        let round = Self::begin(open, asked, range, bytes_max).await?;
        // Followers apply the mark once they know that it is committed. Another entry, which nobody expects, tells them at once.
        let announce = timeout(STEP_WITHIN, open.group.propose(mark(!round.token)));
        Some(tokio::join!(announce, round.read()).1)
    }

    async fn begin(open: &'a Open, asked: Vec<u64>, range: &KeyRange, bytes_max: u64) -> Option<Round<'a>> {
        let status = open.group.status();
        let (token, sums) = (rand::random(), BTreeMap::new());
        let mut round = Round { open, status, token, asked, sums, index: 0, bytes_max };
        let Some(index) = round.freeze(range.clone()).await else {
            round.end(None, None).await;
            return None;
        };
        round.index = index;
        Some(round)
    }

    async fn read(mut self) -> Round<'a> {
        for (id, reply) in self.ask_all(|_| Step::Read(self.bytes_max)).await {
            if reply.index == Some(self.index) {
                self.sums.insert(id, Sum { hash: reply.hash, records: reply.records, next: reply.next });
            }
        }
        self
    }

    async fn freeze(&mut self, KeyRange { start, end }: KeyRange) -> Option<u64> {
        let expect = Expect { format_version: SUM_FORMAT_VERSION, start, end };
        let replies = self.ask_all(|_| Step::Expect(expect.clone())).await;
        self.asked = replies.iter().filter(|(_, reply)| reply.expects).map(|(id, _)| *id).collect();
        let is_busy = replies.iter().any(|(_, reply)| reply.ask_again);
        if is_busy || self.asked.len() < 2 || !self.asked.contains(&self.status.replica) {
            return None;
        }
        let (id, _) = timeout(STEP_WITHIN, self.open.group.propose(mark(self.token))).await.ok()?.ok()?;
        Some(id.index)
    }

    pub fn finding(&self) -> Finding {
        let now = self.open.group.status();
        let is_settled = now.config_committed && !now.joint && now.configs == self.status.configs;
        match judge(&self.sums, self.status.voters.len()) {
            // The others may not be a quorum any more.
            Finding::Outvoted(_) if !is_settled => Finding::Different,
            finding => finding,
        }
    }

    /// How many of the voters were compared, as a label.
    pub fn among(&self) -> &'static str {
        match self.sums.len() {
            0 | 1 => "none",
            len if len < self.status.voters.len() => "some",
            _ => "all",
        }
    }

    /// The leader's count, if each of these has given a sum.
    pub fn records_of_all(&self, ids: &[u64]) -> Option<u64> {
        let own = self.sums.get(&self.status.replica)?;
        ids.iter().all(|id| self.sums.contains_key(id)).then_some(own.records)
    }

    /// Where equal sums stopped before the end of the range.
    pub fn next(&self) -> Option<Bytes> {
        self.sums.values().next()?.next.clone()
    }

    /// Who said what, for a person.
    pub fn describe(&self) -> String {
        let learners = self.status.learners.iter().filter(|(id, _)| self.sums.contains_key(id));
        let lines = self.status.voters.iter().chain(learners).map(|(id, member)| {
            let sum = self.sums.get(id).map(|sum| format!("{} records, sum {:016x}", sum.records, sum.hash));
            format!("{id} on store {}: {}", member.store, sum.as_deref().unwrap_or("no answer"))
        });
        lines.collect::<Vec<_>>().join("; ")
    }

    /// Lets all go, and tells the replica `outvoted` that it is.
    pub async fn end(&self, progress: Option<Progress>, outvoted: Option<u64>) {
        let outvoted_at = |id| (outvoted == Some(id)).then_some(self.index);
        self.ask_all(|id| Step::End(End { progress: progress.clone(), outvoted_at: outvoted_at(id) })).await;
    }

    async fn ask_all(&self, step: impl Fn(u64) -> Step) -> Vec<(u64, Reply)> {
        let asking: Vec<_> = self.asked.iter().map(|id| self.ask(*id, step(*id))).collect();
        join_all(asking).await
    }

    async fn ask(&self, id: u64, step: Step) -> (u64, Reply) {
        // Not for a place: leaders that hold one and wait for another could wait for each other.
        let waits = matches!(step, Step::Read(_));
        let question: Bytes = Question { token: self.token, step: Some(step) }.encode_to_vec().into();
        let (began, mut backoff) = (Instant::now(), Backoff::new(ASK_AGAIN_AFTER_MIN, ASK_AGAIN_AFTER_MAX));
        loop {
            let reply = self.ask_once(id, question.clone()).await.unwrap_or_default();
            if !(waits && reply.ask_again) || began.elapsed() > STEP_WITHIN {
                return (id, reply);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn ask_once(&self, id: u64, question: Bytes) -> Option<Reply> {
        let answer = if id == self.status.replica {
            let machine = self.open.machine.clone();
            tokio::task::spawn_blocking(move || machine.answer(question)).await.ok()?.ok()?
        } else {
            let member = self.status.voters.get(&id).or_else(|| self.status.learners.get(&id))?;
            self.open.group.ask(id, member, question, STEP_WITHIN).await.ok()?
        };
        Reply::decode(answer).ok()
    }
}

fn judge(sums: &BTreeMap<u64, Sum>, voters: usize) -> Finding {
    let votes = |sum: &Sum| sums.values().filter(|other| *other == sum).count();
    let most = sums.values().map(votes).max().unwrap_or(0);
    if most == sums.len() {
        return Finding::Equal;
    }
    match sums.iter().find(|(_, sum)| votes(sum) < most) {
        Some((id, _)) if most + 1 == voters => Finding::Outvoted(*id),
        _ => Finding::Different,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_against_all_others_is_outvoted_and_silence_is_no_difference() {
        let cases: [(&[u64], usize, Finding); 10] = [
            (&[7, 7, 7], 3, Finding::Equal),
            (&[7, 7], 3, Finding::Equal),
            (&[], 3, Finding::Equal),
            (&[8, 7, 7], 3, Finding::Outvoted(0)),
            (&[7, 7, 7, 8, 7], 5, Finding::Outvoted(3)),
            (&[7, 8], 2, Finding::Different),
            (&[7, 8], 3, Finding::Different),
            (&[7, 8, 9], 3, Finding::Different),
            (&[7, 7, 7, 8], 5, Finding::Different),
            (&[7, 7, 7, 8, 8], 5, Finding::Different),
        ];
        for (hashes, voters, finding) in cases {
            let sums = (0..).zip(hashes.iter().map(|hash| Sum { hash: *hash, ..Sum::default() })).collect();
            assert_eq!(judge(&sums, voters), finding, "{hashes:?} of {voters}");
        }
    }
}
