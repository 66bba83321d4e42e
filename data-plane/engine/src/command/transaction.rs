//! The commands of transactions (docs/internals/transactions.md). Their formats are in `transaction_wire.rs`.
//!
//! ## Which commands may share an entry
//! - A [`Decide`] writes like `Action::Write`, so no other command of its entry may write one of its keys.
//! - All other commands here may share an entry with anything except a sweep. Each takes a stamp of its own.
//! - A lock lasts until the end of the entry that finishes it. A later command of that entry is answered `Outcome::Locked`.
//!
//! Only a [`Decide`] has a request id. It must be proposed again only after it was answered `Outcome::Locked`, or is known
//! not to be in the log. All other commands may be repeated, delayed and reordered.

use super::{Action, Command, Mutation, MutationResult, Op, Outcome};
use bytes::Bytes;
use undb_types::{KeyPrefixes, KeyRange};

/// Stands for the commit's version in the results of a Prepare, which precedes the commit.
pub const PENDING_VERSION: u64 = u64::MAX;

/// The results of mutations, each with its index in the whole transaction.
pub type IndexedResults = Vec<(u32, MutationResult)>;

/// What a transaction has read in one key or range. It mirrors the message of the client protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// The first key.
    pub start: Bytes,
    /// The exclusive end of a range. An empty end has no upper bound.
    pub end: Bytes,
    /// It covers only the key `start`.
    pub is_point: bool,
    /// Only these keys of the range count. A point has no filter.
    pub filter: Option<KeyPrefixes>,
    /// The number of live records.
    pub count: u64,
    /// Their highest position, or 0.
    pub position: u64,
    /// The shard that was read. Only `Shard::validate` uses it, and it is not logged.
    pub shard_id: u64,
    /// A log index that the shard had applied before the read. Only `Shard::validate` uses it, and it is not logged.
    pub index: u64,
}

impl Check {
    /// Returns the keys of a check that is not a point.
    pub fn range(&self) -> KeyRange {
        KeyRange { start: self.start.clone(), end: self.end.clone() }
    }

    /// Returns true unless the filter leaves out this key of the range.
    pub fn counts(&self, key: &[u8]) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.contains(key))
    }

    /// Returns true if a shard with this range has all its keys.
    pub fn is_within(&self, shard: &KeyRange) -> bool {
        shard.contains(&self.start) && (self.is_point || shard.covers(&self.range()))
    }

    /// Turns it into a check that never holds, unless a shard with this range has all its keys.
    ///
    /// IMPORTANT: a shard does not know its range before its first split or merge, so its store calls this for every check.
    pub fn restrict_to(&mut self, shard: &KeyRange) {
        if !self.is_within(shard) {
            (self.is_point, self.end, self.filter, self.count) = (true, Bytes::new(), None, u64::MAX);
        }
    }
}

/// At most one large batch of a transaction, for one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// All of them must hold.
    pub checks: Vec<Check>,
    /// Range deletes, replicated writes and marks are rejected. An `Op::Check` takes a shared lock, and any other an exclusive one.
    pub mutations: Vec<Mutation>,
    /// The index of each mutation in the whole transaction.
    pub indexes: Vec<u32>,
}

impl Part {
    /// Returns the keys that it writes. A key may occur several times.
    pub fn written_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.mutations.iter().filter(|mutation| mutation.op != Op::Check).map(|mutation| &mutation.key)
    }
}

/// Names one attempt to commit a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId {
    /// The home's `Shard::attempt_clock` when the attempt began. Decide fails if this is at or below the home's fence.
    pub clock: u64,
    /// A random number.
    pub nonce: u64,
}

/// What every lock knows about its attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// Its unique id.
    pub id: AttemptId,
    /// When the client first tried this work, in ms since 1970. It is the same in every attempt.
    pub began_ms: u64,
    /// The encoded key whose present owner decides.
    pub anchor: Bytes,
    /// The home's table and address, in an encoding of the store's choice.
    pub home: Bytes,
}

impl Attempt {
    /// Returns true if it is older than the holder of a lock, and may therefore wait for that lock while it holds others.
    pub fn waits_for(&self, holder: &LockHolder) -> bool {
        (self.began_ms, self.id) < (holder.began_ms, holder.lock.attempt)
    }
}

/// Names the locks of one prepared part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockId {
    /// The attempt.
    pub attempt: AttemptId,
    /// The number of the part within the attempt.
    pub part: u32,
}

/// A lock that a command or a read has met. It may have been released since.
///
/// The default value names no lock. A read reports it if it cannot tell which locks its view had, and can be repeated at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockHolder {
    /// The lock.
    pub lock: LockId,
    /// The age of its transaction, as in [`Attempt`].
    pub began_ms: u64,
}

/// Validates a part, computes its writes and locks its keys.
///
/// It is answered `Prepared`, `Locked`, `Conflict`, `ConditionFailed` or `Rejected`. Only the first changes anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepare {
    /// The attempt.
    pub attempt: Attempt,
    /// The number of the part within the attempt.
    pub number: u32,
    /// The checks and mutations.
    pub part: Part,
    /// The answer has a result for each mutation.
    pub wants_results: bool,
}

/// A prepared part, as the home records it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Participant {
    /// The number of the part.
    pub part: u32,
    /// The stamp of its Prepare.
    pub receipt: u64,
    /// Its table and address, in an encoding of the store's choice.
    pub address: Bytes,
}

/// The commit point. Without participants it is the whole commit, and needs neither stamps nor a commit record.
///
/// It is answered `Committed`, `Conflict`, `ConditionFailed`, `Rejected`, `TooOld`, `Locked` or `AttemptFenced`. If a plain write
/// had the same request id, the answer is the outcome of that write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decide {
    /// The attempt.
    pub attempt: AttemptId,
    /// The shard must serve this key.
    pub anchor: Bytes,
    /// The first part. Further parts of the home shard are prepared like those of any other.
    pub part: Part,
    /// All other parts.
    pub participants: Vec<Participant>,
    /// The `Conflict`, `ConditionFailed` or final `Rejected` of another part. With it, nothing is committed.
    pub refusal: Option<Outcome>,
    /// The answer has results.
    pub wants_results: bool,
    /// The results of the other parts, or `None` if they are too large to be remembered.
    pub results: Option<IndexedResults>,
}

/// The proof that a part has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The version of the transaction's writes.
    pub stamp: u64,
    /// A lock with another receipt comes from a late copy of Prepare, and is released without being applied.
    pub receipt: u64,
}

/// A command of the transaction protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionCommand {
    /// See [`Prepare`].
    Prepare(Prepare),
    /// See [`Decide`].
    Decide(Decide),
    /// Applies or discards a prepared part, and releases its locks. It is always answered `Done`, even without such a lock.
    Finish {
        /// The part.
        lock: LockId,
        /// `None` aborts it.
        commit: Option<Commit>,
    },
    /// Asks the anchor's owner for the fate of a part. Without a commit record, it raises the fence to the attempt's clock.
    /// It is answered `Decided`, or `Rejected` with the code `Reshaped`.
    Ask {
        /// The part.
        lock: LockId,
        /// The shard must serve this key.
        anchor: Bytes,
    },
    /// Drops commit records, after every participant has confirmed its Finish. It is always answered `Done`.
    Forget(Vec<AttemptId>),
    /// A tick that raises the clock above a stamp. The caller bounds the stamp, because the clock never goes back.
    /// It is answered `Done`, or `Rejected` with the code `Reshaped` by a frozen shard.
    RaiseClock {
        /// Every later write gets a higher version.
        above: u64,
    },
}

impl TransactionCommand {
    /// Returns the part of a Prepare or a Decide.
    pub fn part(&self) -> Option<&Part> {
        match self {
            Self::Prepare(Prepare { part, .. }) | Self::Decide(Decide { part, .. }) => Some(part),
            Self::Finish { .. } | Self::Ask { .. } | Self::Forget(_) | Self::RaiseClock { .. } => None,
        }
    }
}

impl From<TransactionCommand> for Command {
    fn from(command: TransactionCommand) -> Self {
        Self { request: None, action: Action::Transaction(Box::new(command)) }
    }
}

/// Replaces [`PENDING_VERSION`] by the commit's version, and sorts the results by index.
pub(crate) fn resolve_results(results: &mut IndexedResults, version: u64) {
    for (_, result) in results.iter_mut() {
        let previous = result.previous.as_mut().map(|record| &mut record.meta.version);
        for pending in previous.into_iter().chain([&mut result.version]).filter(|v| **v == PENDING_VERSION) {
            *pending = version;
        }
    }
    results.sort_by_key(|(index, _)| *index);
}

/// Chooses which of two refusals a client gets: a conflict, or else the first failed condition, or else a rejection.
pub(crate) fn first_refusal(one: Outcome, other: Outcome) -> Outcome {
    let rank = |outcome: &Outcome| match outcome {
        Outcome::Conflict => (0, 0),
        Outcome::ConditionFailed { failed, .. } => (1, *failed),
        _ => (2, 0),
    };
    if rank(&other) < rank(&one) { other } else { one }
}
