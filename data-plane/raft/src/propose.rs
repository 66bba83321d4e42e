//! Proposes a command to the replica's current owner.
//!
//! [`Group::propose`] handles every case, and needs a task to wait in. [`Group::submit`] needs none while the fast path takes
//! the command at once, and continues with `propose` otherwise.

use crate::group::COMMAND_BYTES_MAX;
use crate::kinds::{Command, from_raft};
use crate::owner::Event;
use crate::proposals::{Proposed, Proposer};
use crate::{Group, RaftError};
use bytes::Bytes;
use openraft::errors::Fatal;
use undb_types::LogId;

/// The entry's position and the state machine's response.
type Outcome = Result<(LogId, Bytes), RaftError>;

impl Group {
    /// Runs a job that proposes an entry on the group's driver, once the driver has finished the work in progress. The job
    /// must not block. A panic ends only the job.
    pub fn schedule_proposal(&self, job: impl FnOnce() + Send + 'static) {
        self.inner.driver.admit(job);
    }

    /// Proposes a command; returns its place and the machine's response once it is applied here.
    /// Any number may be in flight. Without a quorum this waits: give it a deadline. Dropping it is
    /// safe, and leaves the outcome unknown.
    pub async fn propose(&self, command: Bytes) -> Outcome {
        self.check_proposal(&command)?;
        self.write_with_renewal(command).await
    }

    /// Like [`Self::propose`], but calls `done` with the outcome. `done` runs on the group's driver and must not block. It is
    /// dropped without a call if the runtime shuts down.
    pub fn submit(&self, command: Bytes, done: impl FnOnce(Outcome) + Send + 'static) {
        if let Err(error) = self.check_proposal(&command) {
            return self.inner.driver.run_soon(|| done(Err(error)));
        }
        if self.needs_renewal_for_writes() {
            return self.write_in_task(command, done);
        }
        let (group, unappended, writing) = (self.clone(), command.clone(), self.inner.pulse.begin_write());
        let driver = self.inner.driver.clone();
        let proposer = Proposer::new(move |proposed| {
            driver.run_soon(move || {
                drop(writing);
                match group.outcome_of(proposed) {
                    None | Some(Err(RaftError::Busy)) => group.write_in_task(unappended, done),
                    Some(outcome) => done(outcome),
                }
            });
        });
        self.inner.owner.propose(command, proposer);
    }

    fn check_proposal(&self, command: &Bytes) -> Result<(), RaftError> {
        // IMPORTANT: once in the log it would be sent again for ever, and nothing behind it is ever committed.
        if command.len() > COMMAND_BYTES_MAX {
            let len = command.len();
            let why = format!(
                "a command of {len} bytes is too large to replicate; the limit is {COMMAND_BYTES_MAX}"
            );
            return Err(RaftError::Refused(why));
        }
        if !self.has_room_to_propose(Some(command)) {
            return Err(RaftError::DiskFull);
        }
        self.inner.shared.prefetch(command);
        Ok(())
    }

    fn write_in_task(&self, command: Bytes, done: impl FnOnce(Outcome) + Send + 'static) {
        let group = self.clone();
        // Detached: it ends with the outcome, or when the group stops.
        self.inner.driver.spawn(async move { done(group.write_with_renewal(command).await) }).detach();
    }

    async fn write_with_renewal(&self, command: Bytes) -> Outcome {
        if !self.needs_renewal_for_writes() {
            match self.write(command.clone()).await {
                // It was not appended.
                Err(RaftError::Busy) => {}
                done => return done,
            }
        }
        Box::pin(self.renew_for_writes()).await?;
        self.write(command).await
    }

    async fn write(&self, command: Bytes) -> Outcome {
        let _writing = self.inner.pulse.begin_write();
        let raft = loop {
            let mut proposed = None;
            let propose = || {
                let (proposer, receiver) = Proposer::channel();
                proposed = Some(receiver);
                Event::Propose(command.clone(), proposer)
            };
            if let Some(raft) = self.inner.owner.instance_or_post(propose)? {
                break raft;
            }
            let proposed = proposed.ok_or(RaftError::Ambiguous)?.await.unwrap_or(Proposed::Unknown);
            if let Some(outcome) = self.outcome_of(proposed) {
                return outcome;
            }
        };
        match raft.client_write(Command(command)).await {
            Ok(done) => Ok((from_raft(done.log_id), done.data)),
            Err(openraft::errors::RaftError::APIError(e)) => Err(self.write_error(e)),
            // It may have been appended before the group stopped.
            Err(openraft::errors::RaftError::Fatal(Fatal::Stopped)) => Err(RaftError::Ambiguous),
            Err(openraft::errors::RaftError::Fatal(e)) => Err(self.stopped(&e)),
        }
    }

    /// Returns `None` if the command must be proposed again.
    fn outcome_of(&self, proposed: Proposed) -> Option<Outcome> {
        match proposed {
            Proposed::Applied(id, response) => Some(Ok((from_raft(id), response))),
            Proposed::Refused(error) => Some(Err(error)),
            Proposed::Returned => None,
            Proposed::Unknown => Some(Err(self.fatal().map_or(RaftError::Ambiguous, RaftError::Fatal))),
        }
    }
}
