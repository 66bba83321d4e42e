//! What a command does after it has lost a conflict: how long it pauses, when it pins a snapshot or asks the shard's leader for a
//! turn, and when it gives up. See docs/internals/turns.md.
//!
//! A first attempt always reads the live table. A reader that keeps losing pins the shards of its keys, and then cannot lose
//! again. It takes a turn only if it gets no snapshot.

use super::{Context, top};
use crate::Failure;
use crate::keyspace::{Keyspace, Turn};
use bytes::Bytes;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_runtime::Backoff;
use undb_sdk::{ErrorCode, Key, TurnExtent, TurnMode};
use undb_types::{KeyRange, LARGE_BATCH_LEN_MAX};

/// A command that keeps losing conflicts, or has waited in its lane for this long, fails without effect.
pub const PATIENCE: Duration = Duration::from_secs(15);
/// A command may lose this many conflicts however long its attempts take.
const CONFLICTS_MIN: u32 = 8;
/// A command that loses more conflicts than this has no turn, or a turn that does not help.
const CONFLICTS_WITHOUT_PAUSE: u32 = 2;
/// After losing an attempt that took this long, which is half of an ordinary turn, a writer asks for long turns.
const SLOW_ATTEMPT: Duration = Duration::from_secs(4);
/// A command fails at once when this many of its attempts have outlasted the longest turn that can help it.
const OUTLASTED_TURNS_MAX: u32 = 2;
/// A reader that has tried for this long pins after its first conflict, because it would probably lose again.
const SLOW_READ: Duration = Duration::from_millis(100);
const PAUSE_FIRST: Duration = Duration::from_micros(800);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// The conflicts that one command, or one group of commands, has lost, and its turn or snapshot.
///
/// IMPORTANT: a command must write through `context`. Any other write would wait for the command's own turn.
pub struct Contender {
    began: Instant,
    attempt_began: Instant,
    extent: TurnExtent,
    conflicts: u32,
    conflicts_before_turn: u32,
    mode: TurnMode,
    pauses: Backoff,
    /// The keys of all attempts so far, because a script may use other keys each time.
    keys: BTreeSet<Bytes>,
    turn: Option<Turn>,
    snapshot: Option<Arc<dyn Keyspace>>,
    pin_scope: PinScope,
    has_met_others: bool,
    /// It has lost during a long turn that left out some of its keys, so it keeps to ordinary turns.
    needs_all_keys: bool,
    outlasted_turns: u32,
    /// The length of the last turn that an attempt has outlasted.
    limit: Option<Duration>,
}

/// Returns the error of a command whose attempts take longer than this length of a turn.
fn too_slow(length: Duration) -> Failure {
    let text = format!(
        "BUSY the command kept losing against other writers, because an attempt took longer than the {} seconds for which it \
         can make them wait; nothing was changed; do less at a time, or try again when they write less",
        length.as_secs()
    );
    Failure(text.into(), ErrorCode::ServerBusy, None)
}

/// What a contender pins after a conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PinScope {
    /// It writes, or its table keeps no snapshots.
    Nothing,
    /// It pins the shards of the keys that it has used.
    Keys,
    /// It finds its keys while it runs, and one of them was outside its snapshot.
    Table,
}

impl Contender {
    /// Creates a contender that takes a turn after its first conflict.
    pub fn writer() -> Self {
        Self::new(TurnMode::Exclusive, 1)
    }

    /// Creates a contender for a command that writes nothing.
    pub fn reader() -> Self {
        Self::new(TurnMode::Shared, 3)
    }

    /// Creates a contender for a caller whose steps take their own turns.
    pub fn without_turn() -> Self {
        Self::new(TurnMode::Exclusive, u32::MAX)
    }

    fn new(mode: TurnMode, conflicts_before_turn: u32) -> Self {
        Self {
            began: Instant::now(),
            attempt_began: Instant::now(),
            extent: TurnExtent::default(),
            conflicts: 0,
            conflicts_before_turn,
            mode,
            pauses: Backoff::new(PAUSE_FIRST, PAUSE_MAX),
            keys: BTreeSet::new(),
            turn: None,
            snapshot: None,
            pin_scope: if mode == TurnMode::Shared { PinScope::Keys } else { PinScope::Nothing },
            has_met_others: false,
            needs_all_keys: false,
            outlasted_turns: 0,
            limit: None,
        }
    }

    /// Releases the turn or snapshot, and begins to count the conflicts of the next transaction.
    pub fn restart(&mut self) {
        *self =
            Self { has_met_others: self.has_met_others, ..Self::new(self.mode, self.conflicts_before_turn) };
    }

    /// Releases its turn, for a command that is about to take turns in several tables.
    pub fn release_turn(&mut self) {
        self.turn = None;
    }

    /// Returns true if its command writes nothing.
    pub fn only_reads(&self) -> bool {
        self.mode == TurnMode::Shared
    }

    /// Returns how many conflicts it has lost.
    pub fn conflicts(&self) -> u32 {
        self.conflicts
    }

    /// Returns true if it was granted a turn at keys that others were using.
    pub fn has_met_others(&self) -> bool {
        self.has_met_others
    }

    /// Makes the next turn cover the shards in which an attempt has listed keys. That holds up all their writers, so the first
    /// repetition does without.
    pub fn note_listed(&mut self, ranges: Vec<KeyRange>) {
        if self.conflicts > 0 && !ranges.is_empty() {
            self.extent.ranges = ranges;
        }
    }

    /// Returns true if its turns cover whole shards, and so perhaps the collector's registry.
    pub fn covers_shards(&self) -> bool {
        !self.extent.ranges.is_empty()
    }

    /// Returns true if its next snapshot would cover only the keys that `lost` is given.
    pub fn pins_keys(&self) -> bool {
        self.pin_scope == PinScope::Keys
    }

    /// Returns true if a read has failed because the contender's own snapshot has ended.
    fn has_lost_snapshot(&self, failure: &Failure) -> bool {
        self.snapshot.is_some() && matches!(failure.1, ErrorCode::SnapshotExpired | ErrorCode::NotPrimary)
    }

    /// Returns the result of an attempt, or `None` if it must be repeated because of a conflict or because its snapshot has ended.
    pub fn unless_expired<T>(&self, attempt: Result<Option<T>, Failure>) -> Result<Option<T>, Failure> {
        attempt.or_else(|failure| if self.has_lost_snapshot(&failure) { Ok(None) } else { Err(failure) })
    }

    /// Records that the table has failed a read. Returns true if another snapshot may answer it.
    pub fn note_unreadable(&mut self, failure: &Failure) -> bool {
        let is_outside =
            self.snapshot.is_some() && self.pins_keys() && failure.1 == ErrorCode::InvalidArgument;
        if is_outside {
            self.pin_scope = PinScope::Table;
        }
        is_outside || self.has_lost_snapshot(failure)
    }

    /// Returns the context for the next attempt, whose reads see the snapshot, or whose writes carry the turn.
    pub fn context<'a>(&self, cx: &'a Context) -> Cow<'a, Context> {
        if let Some(snapshot) = &self.snapshot {
            return Cow::Owned(Context { keys: snapshot.clone(), ..cx.clone() });
        }
        match &self.turn {
            Some(turn) if self.covers_shards() => {
                let whole = turn.keys.unconfined().unwrap_or_else(|| turn.keys.clone());
                Cow::Owned(Context { keys: turn.keys.clone(), whole, ..cx.clone() })
            }
            Some(turn) => Cow::Owned(Context { keys: turn.keys.clone(), ..cx.clone() }),
            None => Cow::Borrowed(cx),
        }
    }

    /// Records a conflict at these keys, and returns when the next attempt should begin. Inside a transaction it fails at
    /// once, because a transaction is repeated as a whole. So it does in the caller's snapshot, which would give the same result.
    pub async fn lost(&mut self, cx: &Context, keys: &[Bytes]) -> Result<(), Failure> {
        let has_better_turn = self.end_lost_turn();
        self.snapshot = None;
        if cx.is_staged() || cx.is_at_snapshot() {
            return Err(Failure::CONTENDED);
        }
        let has_run_out = self.conflicts >= CONFLICTS_MIN && self.began.elapsed() > PATIENCE;
        if (has_run_out && !has_better_turn) || self.outlasted_turns >= OUTLASTED_TURNS_MAX {
            return Err(self.limit.map_or(Failure::CONTENDED, too_slow));
        }
        self.conflicts += 1;
        if self.conflicts > CONFLICTS_WITHOUT_PAUSE {
            tokio::time::sleep(self.pauses.next_delay()).await;
        }
        let keeps_losing = self.conflicts >= self.conflicts_before_turn;
        if self.pin_scope != PinScope::Nothing && (keeps_losing || self.began.elapsed() >= SLOW_READ) {
            self.pin(cx, keys).await;
        }
        if keeps_losing && self.snapshot.is_none() {
            self.take_turn(cx, keys).await;
        }
        Ok(())
    }

    /// Releases the turn of an attempt that has lost, and chooses the length of the next. Returns true if the attempt had a turn,
    /// and the next one is of another kind. That happens at most twice.
    fn end_lost_turn(&mut self) -> bool {
        let (elapsed, was_long) = (self.attempt_began.elapsed(), self.extent.is_long);
        let turn = self.turn.take().map(|turn| (turn.length, turn.omits_read_only_keys));
        let outlasted = turn.map(|(length, _)| length).filter(|length| elapsed >= *length);
        self.needs_all_keys |= turn.is_some_and(|(_, omits_keys)| omits_keys) && outlasted.is_none();
        let may_be_long = self.mode == TurnMode::Exclusive && !self.needs_all_keys;
        self.extent.is_long = may_be_long && (was_long || elapsed >= SLOW_ATTEMPT);
        let has_better_turn = turn.is_some() && self.extent.is_long != was_long;
        if let Some(length) = outlasted.filter(|_| !has_better_turn) {
            self.outlasted_turns += 1;
            self.limit = Some(length);
        }
        has_better_turn
    }

    /// Opens a snapshot for the next attempt. If the table has a lasting problem, that attempt reports it.
    async fn pin(&mut self, cx: &Context, keys: &[Bytes]) {
        let is_partial = self.pins_keys() && keys.len() <= LARGE_BATCH_LEN_MAX;
        let tops = if is_partial { self.add_keys(keys) } else { Vec::new() };
        match cx.keys.pin(tops).await {
            Ok(snapshot) => self.snapshot = Some(snapshot),
            Err(Failure(_, ErrorCode::NotSupported | ErrorCode::NotPrimary, _)) => {
                self.pin_scope = PinScope::Nothing
            }
            Err(failure) => tracing::debug!(reason = %failure.0, "a read continues without a snapshot"),
        }
    }

    /// Adds keys to those of earlier attempts, and returns the top records' keys of all.
    fn add_keys(&mut self, keys: &[Bytes]) -> Vec<Key> {
        if self.keys.len() + keys.len() > LARGE_BATCH_LEN_MAX {
            self.keys.clear();
        }
        self.keys.extend(keys.iter().take(LARGE_BATCH_LEN_MAX).cloned());
        self.keys.iter().map(top).collect()
    }

    /// Waits for a turn at these keys and those of earlier attempts. If the leader grants none, the next attempt goes without.
    pub async fn take_turn(&mut self, cx: &Context, keys: &[Bytes]) {
        let tops = self.add_keys(keys);
        self.turn = cx.keys.clone().take_turn(tops, self.mode, self.extent.clone()).await;
        self.attempt_began = Instant::now();
        self.has_met_others |=
            self.turn.as_ref().is_some_and(|turn| turn.was_contended || self.conflicts > 0);
    }
}
