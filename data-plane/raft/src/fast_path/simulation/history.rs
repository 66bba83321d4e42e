//! What the replicas and the clients of one group have observed, and the rules that relate their observations.
//!
//! A violation is recorded rather than raised, because the product would catch a panic on its own tasks.

use crate::Payload;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use undb_types::LogId;

pub(super) type SharedHistory = Arc<Mutex<History>>;

/// A term and the replica that was elected in it. Two replicas can be elected in one term, and the higher one is the later.
pub(super) type Leadership = (u64, u64);

#[derive(Default)]
pub(super) struct History {
    pub violations: Vec<String>,
    /// The highest index that a client was told.
    pub acknowledged: Option<u64>,
    /// The latest leadership that any replica has stored as a committed vote.
    pub elected: Leadership,
    /// The entries that any replica has applied, each with the digest of the state after it.
    entries: BTreeMap<u64, (LogId, Payload, u64)>,
    /// The index of each applied command.
    commands: BTreeMap<u64, u64>,
    refused: BTreeSet<u64>,
    /// The first and a later leadership of each tenure that a leader has reported.
    tenures: BTreeSet<(Leadership, Leadership)>,
}

pub(super) fn command_number(command: &[u8]) -> u64 {
    u64::from_le_bytes(command.try_into().expect("a command of eight bytes"))
}

/// Returns the state machine's response to a command.
pub(super) fn response(command: u64, index: u64) -> Vec<u8> {
    [command.to_le_bytes(), index.to_le_bytes()].concat()
}

impl History {
    pub fn require(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.violations.push(violation());
        }
    }

    pub fn last(&self) -> Option<LogId> {
        self.entries.last_key_value().map(|(_, (id, ..))| *id)
    }

    pub fn extended_tenures(&self) -> usize {
        self.tenures.len()
    }

    /// All replicas apply the same entry at an index, and a command has at most one index.
    pub fn note_applied(&mut self, replica: u64, id: LogId, payload: &Payload, digest: u64) {
        let entry = (id, payload.clone(), digest);
        let first = self.entries.entry(id.index).or_insert_with(|| entry.clone()).clone();
        self.require(first == entry, || {
            format!("replica {replica} applied {entry:?}, and another {first:?}")
        });
        if let Payload::Command(command) = payload {
            let command = command_number(command);
            let index = *self.commands.entry(command).or_insert(id.index);
            self.require(index == id.index, || {
                format!("command {command} was applied at {index} and {id:?}")
            });
            self.check_refusal(command);
        }
    }

    pub fn note_installed(&mut self, replica: u64, last: Option<LogId>, digest: u64) {
        let known =
            last.and_then(|id| self.entries.get(&id.index)).map(|(id, _, digest)| (Some(*id), *digest));
        self.require(known == Some((last, digest)), || {
            format!("replica {replica} installed a wrong state at {last:?}")
        });
    }

    /// An acknowledgement names the command's own entry, and carries its own response.
    pub fn note_acknowledged(&mut self, command: u64, id: LogId, answer: &[u8]) {
        let applied_as = self.commands.get(&command).map(|index| self.entries[index].0);
        self.require(applied_as == Some(id) && answer == response(command, id.index), || {
            format!(
                "command {command} was applied as {applied_as:?}, but acknowledged as {id:?} with {answer:?}"
            )
        });
        self.acknowledged = self.acknowledged.max(Some(id.index));
    }

    pub fn note_refused(&mut self, command: u64) {
        self.refused.insert(command);
        self.check_refusal(command);
    }

    fn check_refusal(&mut self, command: u64) {
        let is_both = self.refused.contains(&command) && self.commands.contains_key(&command);
        self.require(!is_both, || format!("command {command} was both refused and applied"));
    }

    /// A read sees every write that was acknowledged before it began.
    pub fn note_read(&mut self, how: &str, replica: u64, acknowledged: Option<u64>, seen: Option<u64>) {
        self.require(seen >= acknowledged, || {
            format!(
                "a stale read by {how}: replica {replica} has {seen:?}, but {acknowledged:?} was acknowledged"
            )
        });
    }

    /// Nobody is elected while an earlier leader has its lease.
    pub fn note_lease(&mut self, holder: Leadership) {
        let elected = self.elected;
        self.require(elected <= holder, || {
            format!("{holder:?} holds a lease, but {elected:?} has been elected")
        });
    }

    pub fn note_tenure(&mut self, replica: u64, tenure: u64, term: u64) {
        if tenure != term {
            self.tenures.insert(((tenure, replica), (term, replica)));
        }
    }

    /// No other leader has committed an entry within a tenure.
    pub fn check_tenures(&mut self) {
        for (first, last) in self.tenures.clone() {
            let is_foreign =
                |id: &LogId| id.leader != first.1 && (first..last).contains(&(id.term, id.leader));
            let foreign = self.entries.values().map(|(id, ..)| *id).find(is_foreign);
            self.require(foreign.is_none(), || {
                format!("{foreign:?} is within the tenure {first:?} to {last:?}")
            });
        }
    }
}
