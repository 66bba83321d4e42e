//! The coordinator of a transaction (docs/internals/transactions.md). It has no I/O, clock or randomness.
//!
//! The home's leader creates one [`Coordinator`] for each attempt, performs the [`Step`]s that it returns, and reports what
//! became of them. It continues after the reply, until [`Coordinator::is_done`].
//!
//! ## Invariants
//! - At most one Decide of an attempt can take effect. It is proposed again only after it was answered `Locked`.
//! - A part is aborted only when the attempt can never commit. If the outcome of Decide is unknown, nothing is aborted.
//! - A final refusal reaches the client only through Decide, because an earlier attempt may have committed.
//! - An attempt that may hold locks waits only for younger ones, so there is no deadlock.
//! - A commit record is dropped only after every participant has confirmed its Finish.

#[cfg(test)]
mod tests;

use crate::command::{
    Attempt, AttemptId, Command, Commit, Decide, IndexedResults, LockHolder, LockId, Outcome, Part,
    Participant, Prepare, RequestId, TransactionCommand, first_refusal, resolve_results,
};
use crate::shard::{can_remember_results, remembered_refusal};
use bytes::Bytes;
use std::collections::BTreeSet;

/// One attempt's input.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// Makes the commit exactly-once over all attempts.
    pub request: Option<RequestId>,
    /// Every attempt needs a new id.
    pub attempt: Attempt,
    /// The reply has a result for each mutation.
    pub wants_results: bool,
    /// The parts, each with its [`Participant::address`]. The first has the anchor, and is run by Decide. A part's number is its
    /// index here.
    pub parts: Vec<(Bytes, Part)>,
}

/// What became of a command that the coordinator asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The shard has applied it.
    Outcome(Outcome),
    /// It is in no log and never will be: a store has refused it, or the wait before it has timed out.
    Refused,
    /// It may have been applied, or may still be.
    Unknown,
}

/// What the caller must do. The steps of one call may run concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send this to the part's shard, and call [`Coordinator::on_prepare`].
    Prepare {
        /// The number of the part.
        part: u32,
        /// The Prepare.
        command: Command,
        /// That shard's leader first waits until this lock is released.
        after: Option<LockHolder>,
    },
    /// Propose this once at the home, and call [`Coordinator::on_decide`].
    Decide {
        /// The Decide.
        command: Command,
        /// First wait until this lock is released.
        after: Option<LockHolder>,
    },
    /// Send this Finish to the part's shard. It may be lost, because the shard then asks.
    Abort {
        /// The number of the part.
        part: u32,
        /// The Finish.
        command: Command,
    },
    /// The attempt has committed. Drive this as a new leader drives the commit records that it finds.
    Complete(Completion),
    /// The result of the attempt. There is exactly one.
    Reply(Reply),
}

/// The result of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The home's answer for the client: `Committed`, `Conflict`, `ConditionFailed`, `Rejected` or `TooOld`, or the remembered
    /// outcome of a plain write with the same request id.
    Outcome(Outcome),
    /// This attempt did nothing. Begin another one with the same `began_ms`.
    Retry {
        /// It has yielded to this lock, in the shard of this part. The next attempt should wait for that lock first.
        blocked: Option<(u32, LockHolder)>,
    },
    /// This attempt did nothing, because of this response for a part. It is `Refused`, `Unknown`, or a rejection that a retry
    /// can overcome. Part 0 is the home's, and is only ever `Refused`.
    PartFailed {
        /// The number of the part.
        part: u32,
        /// What the caller has reported.
        response: Response,
    },
    /// Decide may have committed, or may still commit.
    Unknown,
}

/// The home's durable record of a commit whose participants have not all confirmed their Finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitRecord {
    /// The attempt that has committed.
    pub attempt: AttemptId,
    /// The version of its writes. `undb_types::stamp_time_ms` gives its approximate time.
    pub stamp: u64,
    /// The prepared parts.
    pub participants: Vec<Participant>,
}

/// Finishes the parts of a commit record, and then drops the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    record: CommitRecord,
    unconfirmed: BTreeSet<u32>,
}

impl Completion {
    /// Begins with no part confirmed.
    pub fn new(record: CommitRecord) -> Self {
        let unconfirmed = record.participants.iter().map(|participant| participant.part).collect();
        Self { record, unconfirmed }
    }

    /// Returns the record.
    pub fn record(&self) -> &CommitRecord {
        &self.record
    }

    /// Returns the Finish of each part that has not confirmed it. Send them until they are confirmed.
    pub fn finishes(&self) -> Vec<(Participant, Command)> {
        let finish = |participant: &Participant| {
            let lock = LockId { attempt: self.record.attempt, part: participant.part };
            let commit = Some(Commit { stamp: self.record.stamp, receipt: participant.receipt });
            (participant.clone(), TransactionCommand::Finish { lock, commit }.into())
        };
        self.record.participants.iter().filter(|p| self.unconfirmed.contains(&p.part)).map(finish).collect()
    }

    /// Notes that the present owner of a part's keys has applied its Finish.
    pub fn confirm(&mut self, part: u32) {
        self.unconfirmed.remove(&part);
    }

    /// Returns the attempt to put into a `TransactionCommand::Forget`, once all parts have confirmed.
    pub fn forgettable(&self) -> Option<AttemptId> {
        self.unconfirmed.is_empty().then_some(self.record.attempt)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    Awaited,
    Prepared {
        receipt: u64,
    },
    /// The part may hold locks.
    Unknown,
    /// The part holds no locks, or has been told to release them.
    Unlocked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Preparing,
    Deciding,
    Replied,
}

/// The state of one attempt.
#[derive(Debug)]
pub struct Coordinator {
    transaction: Transaction,
    /// By the number of the part. The home's is always `Unlocked`.
    votes: Vec<Vote>,
    awaited: usize,
    results: IndexedResults,
    refusal: Option<Outcome>,
    phase: Phase,
    /// The attempt can never commit, so every part that may hold locks is aborted.
    is_doomed: bool,
}

impl Coordinator {
    /// Begins an attempt. The transaction must have at least one part.
    pub fn start(transaction: Transaction) -> (Self, Vec<Step>) {
        let mut votes = vec![Vote::Awaited; transaction.parts.len()];
        *votes.first_mut().expect("a transaction has a part") = Vote::Unlocked;
        let awaited = votes.len() - 1;
        let (results, refusal, phase) = (Vec::new(), None, Phase::Preparing);
        let mut coordinator = Self { transaction, votes, awaited, results, refusal, phase, is_doomed: false };
        let steps = match awaited {
            0 => vec![coordinator.decide(None)],
            _ => (1..=awaited as u32).map(|part| coordinator.prepare(part, None)).collect(),
        };
        (coordinator, steps)
    }

    /// Returns true if it has replied, and awaits no response.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Replied && self.awaited == 0
    }

    /// Takes the response to a [`Step::Prepare`].
    pub fn on_prepare(&mut self, part: u32, response: Response) -> Vec<Step> {
        let number = part as usize;
        if self.votes.get(number) != Some(&Vote::Awaited) {
            return Vec::new();
        }
        if let Response::Outcome(Outcome::Locked(holder)) = &response
            && !self.is_doomed
            && self.transaction.attempt.waits_for(holder)
        {
            return vec![self.prepare(part, Some(*holder))];
        }
        self.awaited -= 1;
        self.votes[number] = match &response {
            Response::Outcome(Outcome::Prepared { receipt, .. }) => Vote::Prepared { receipt: *receipt },
            Response::Unknown => Vote::Unknown,
            Response::Outcome(_) | Response::Refused => Vote::Unlocked,
        };
        let mut steps = Vec::new();
        if self.phase == Phase::Preparing {
            let failure = self.count(part, response);
            self.is_doomed |= failure.is_some() || self.refusal.is_some();
            // Other refusals wait for all votes, because a conflict or an earlier condition takes precedence.
            let has_all = self.awaited == 0 || self.refusal == Some(Outcome::Conflict);
            match failure {
                Some(reply) if self.refusal.is_none() => steps.push(self.reply(reply)),
                _ if has_all => steps.push(self.decide(None)),
                _ => {}
            }
        }
        self.with_aborts(steps)
    }

    /// Keeps the results or the refusal of a part. Returns the reply if the part has neither.
    fn count(&mut self, part: u32, response: Response) -> Option<Reply> {
        match response {
            Response::Outcome(Outcome::Prepared { results, .. }) => {
                let expected = self.transaction.parts[part as usize].1.mutations.len();
                // A repeated Prepare is answered without results.
                let lacks_results = self.transaction.wants_results && results.len() != expected;
                self.results.extend(results);
                lacks_results.then_some(Reply::Retry { blocked: None })
            }
            Response::Outcome(Outcome::Locked(holder)) => {
                Some(Reply::Retry { blocked: Some((part, holder)) })
            }
            Response::Outcome(refusal) if refusal.is_final_refusal() => {
                self.refusal = self.refusal.take().into_iter().chain([refusal]).reduce(first_refusal);
                None
            }
            response => Some(Reply::PartFailed { part, response }),
        }
    }

    /// Takes the response to a [`Step::Decide`].
    pub fn on_decide(&mut self, response: Response) -> Vec<Step> {
        if self.phase != Phase::Deciding {
            return Vec::new();
        }
        let reply = match response {
            Response::Unknown => return vec![self.reply(Reply::Unknown)],
            Response::Outcome(Outcome::Committed { version, results, lacks_results, is_repeat: false }) => {
                return self.committed(version, results, lacks_results);
            }
            Response::Outcome(Outcome::Locked(holder)) => {
                if self.votes.len() == 1 || self.transaction.attempt.waits_for(&holder) {
                    return vec![self.decide(Some(holder))];
                }
                Reply::Retry { blocked: Some((0, holder)) }
            }
            Response::Outcome(Outcome::AttemptFenced) => Reply::Retry { blocked: None },
            Response::Outcome(outcome) => {
                // The refusal has passed through the log without a large value.
                let original = self.refusal.take().filter(|refusal| remembered_refusal(refusal) == outcome);
                Reply::Outcome(original.unwrap_or(outcome))
            }
            Response::Refused => Reply::PartFailed { part: 0, response: Response::Refused },
        };
        self.is_doomed = true;
        let steps = vec![self.reply(reply)];
        self.with_aborts(steps)
    }

    fn committed(&mut self, version: u64, mut results: IndexedResults, lacks_results: bool) -> Vec<Step> {
        if lacks_results {
            results.append(&mut self.results);
            resolve_results(&mut results, version);
        }
        let outcome = Outcome::Committed { version, results, lacks_results: false, is_repeat: false };
        let mut steps = vec![self.reply(Reply::Outcome(outcome))];
        let participants = self.participants();
        if !participants.is_empty() {
            let record = CommitRecord { attempt: self.transaction.attempt.id, stamp: version, participants };
            steps.push(Step::Complete(Completion::new(record)));
        }
        steps
    }

    fn reply(&mut self, reply: Reply) -> Step {
        self.phase = Phase::Replied;
        Step::Reply(reply)
    }

    /// Puts the aborts that are due before some steps.
    fn with_aborts(&mut self, steps: Vec<Step>) -> Vec<Step> {
        if !self.is_doomed {
            return steps;
        }
        let mut aborts = Vec::new();
        for (part, vote) in (0..).zip(&mut self.votes) {
            if matches!(vote, Vote::Prepared { .. } | Vote::Unknown) {
                *vote = Vote::Unlocked;
                let lock = LockId { attempt: self.transaction.attempt.id, part };
                aborts.push(Step::Abort {
                    part,
                    command: TransactionCommand::Finish { lock, commit: None }.into(),
                });
            }
        }
        aborts.extend(steps);
        aborts
    }

    fn participants(&self) -> Vec<Participant> {
        let parts = (0..).zip(&self.votes).zip(&self.transaction.parts);
        let participant = |((part, vote), (address, _)): ((u32, &Vote), &(Bytes, Part))| match *vote {
            Vote::Prepared { receipt } => Some(Participant { part, receipt, address: address.clone() }),
            Vote::Awaited | Vote::Unknown | Vote::Unlocked => None,
        };
        parts.filter_map(participant).collect()
    }

    fn prepare(&self, number: u32, after: Option<LockHolder>) -> Step {
        let Transaction { attempt, wants_results, parts, .. } = &self.transaction;
        let part = parts[number as usize].1.clone();
        let prepare = Prepare { attempt: attempt.clone(), number, part, wants_results: *wants_results };
        Step::Prepare { part: number, command: TransactionCommand::Prepare(prepare).into(), after }
    }

    fn decide(&mut self, after: Option<LockHolder>) -> Step {
        self.phase = Phase::Deciding;
        let Transaction { request, attempt, wants_results, parts } = &self.transaction;
        let may_commit = self.refusal.is_none();
        let decide = Decide {
            attempt: attempt.id,
            anchor: attempt.anchor.clone(),
            part: parts[0].1.clone(),
            participants: if may_commit { self.participants() } else { Vec::new() },
            refusal: self.refusal.as_ref().map(remembered_refusal),
            wants_results: *wants_results,
            results: (may_commit && can_remember_results(&self.results)).then(|| self.results.clone()),
        };
        Step::Decide {
            command: Command { request: *request, ..TransactionCommand::Decide(decide).into() },
            after,
        }
    }
}
