//! What a command does after it has lost a conflict: how long it pauses, when it asks for a turn, and when it gives up.

use super::Context;
use crate::Failure;
use crate::turns::Turn;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

/// A command that keeps losing conflicts, or has waited in its lane for this long, fails without effect.
pub const PATIENCE: Duration = Duration::from_secs(15);
/// A command may lose this many conflicts however long its attempts take.
const CONFLICTS_MIN: u32 = 8;
/// The first attempts of a turn can still lose to writes that were already sent. After the last one, the winner must be
/// another proxy, so the writers of this proxy are let through.
const ATTEMPTS_PER_TURN: u32 = 3;

/// The conflicts that one command, or one group of commands, has lost.
pub struct Contender {
    began: Instant,
    conflicts: u32,
    conflicts_before_turn: u32,
    turn: Option<Turn>,
}

impl Contender {
    /// Creates a contender that takes a turn after its first conflict.
    pub fn writer() -> Self {
        Self::new(1)
    }

    /// Creates a contender that holds up writers only once it has lost repeatedly.
    pub fn reader() -> Self {
        Self::new(3)
    }

    /// Creates a contender for a caller that already has the turn.
    pub fn within_turn() -> Self {
        Self::new(u32::MAX)
    }

    fn new(conflicts_before_turn: u32) -> Self {
        Self { began: Instant::now(), conflicts: 0, conflicts_before_turn, turn: None }
    }

    /// Returns how many conflicts it has lost.
    pub fn conflicts(&self) -> u32 {
        self.conflicts
    }

    /// Records a conflict at these keys, and returns when the next attempt should begin. Inside a transaction it fails at
    /// once, because a transaction is repeated as a whole.
    pub async fn lost(&mut self, cx: &Context, keys: &[Bytes]) -> Result<(), Failure> {
        if cx.is_staged() || (self.conflicts >= CONFLICTS_MIN && self.began.elapsed() > PATIENCE) {
            return Err(Failure::CONTENDED);
        }
        self.conflicts += 1;
        let since_first_turn = self.conflicts.checked_sub(self.conflicts_before_turn);
        let needs_turn = since_first_turn.is_some_and(|lost| lost.is_multiple_of(ATTEMPTS_PER_TURN));
        if needs_turn {
            self.turn = None;
        }
        if self.conflicts > 2 {
            let ceiling_us = 100u64 << self.conflicts.min(9);
            tokio::time::sleep(Duration::from_micros(rand::random_range(0..ceiling_us))).await;
        }
        if needs_turn {
            self.turn = Some(cx.take_turn(keys).await);
        }
        Ok(())
    }
}

impl Context {
    /// Waits for a turn at some keys. This is the only place where a command asks for one.
    pub async fn take_turn(&self, keys: &[Bytes]) -> Turn {
        self.turns.take(self.whole.scope().0, keys).await
    }

    /// Lets the commands that have lost a conflict at these keys go first. A transaction has done so before it began.
    pub async fn give_way(&self, keys: &[Bytes]) {
        if !self.is_staged() {
            self.turns.give_way(self.whole.scope().0, keys).await;
        }
    }
}
