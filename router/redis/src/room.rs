//! Bytes that the proxy holds for its clients: counted over all connections, and bounded by the memory that it has.

use crate::Failure;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};
use undb_front::{MemoryPool, Reservation};
use undb_runtime::listen::Pace;
use undb_sdk::ErrorCode;
use undb_types::VALUE_BYTES_MAX;

/// Before each connection gets little room.
const ALL_BYTES_MAX: u64 = 512 << 20;
/// What of it may be there for as long as a client likes. Commands end, and need no such bound.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// Of either, however small the process: else the largest values could never pass.
const BYTES_MIN: u64 = 2 * VALUE_BYTES_MAX as u64;
/// What a connection may always hold.
pub const SMALL_BYTES_MAX: usize = 1 << 20;

/// The right to come in whole while room is short. One large command at a time has it, until it has ended: if all waited
/// for room, each with half a command, there would never be any.
pub type Precedence = OwnedMutexGuard<()>;

/// What a client is told that has not kept its `Pace`.
pub fn too_slow_for_others() -> String {
    let rule = Pace::RULE;
    format!(
        "while this proxy is short of memory, large values must arrive at {rule}; send this value again \
         later"
    )
}

/// The counts of all connections.
#[derive(Debug)]
pub struct Room {
    all: Arc<MemoryPool>,
    /// The part of `all` for answers that were not read, what is watched, and what waits for EXEC.
    kept: Arc<MemoryPool>,
    precedence: Arc<Mutex<()>>,
}

impl Room {
    /// In a process that may use so much memory.
    pub fn new(memory_bytes: u64) -> Self {
        let bounded =
            |part: u64, most: u64| usize::try_from(part.clamp(BYTES_MIN, most)).unwrap_or(usize::MAX);
        // A command that runs is here twice: its words, and the request that is made of them.
        let all = MemoryPool::new(bounded(memory_bytes / 4, ALL_BYTES_MAX));
        Self { kept: all.part(bounded(memory_bytes / 8, KEPT_BYTES_MAX)), all, precedence: Arc::default() }
    }

    /// Counts commands that come in or run.
    pub fn reserve_commands(&self, bytes: usize) -> Reservation {
        self.all.reserve(bytes)
    }

    /// Counts memory that stays for as long as its client likes.
    pub fn reserve_kept(&self, bytes: usize) -> Reservation {
        self.kept.reserve(bytes)
    }

    /// For a large command of which more would come: waits until there is room, or until it may come in all the same.
    pub async fn enter(&self) -> Option<Precedence> {
        tokio::select! {
            biased;
            () = self.all.until_within_limit() => None,
            precedence = self.precedence.clone().lock_owned() => Some(precedence),
        }
    }

    /// What all connections hold now.
    pub fn bytes(&self) -> usize {
        self.all.bytes()
    }

    /// True while each connection gets little room.
    pub fn is_short(&self) -> bool {
        self.all.is_over_limit()
    }

    /// What the answers to one connection may hold, so that alone it is refused none.
    pub fn answers_max(&self) -> usize {
        self.kept.limit() / 4 * 3
    }

    /// Refuses what would be kept for a client while much is kept for all. There is always room for a little.
    pub fn check(&self, bytes: usize) -> Result<(), Failure> {
        judge(&self.kept, bytes, self.kept.bytes().saturating_add(bytes))
    }

    /// Counts an answer until it is dropped.
    pub fn unwritten(&self, bytes: usize) -> Unwritten {
        Unwritten(self.reserve_kept(bytes))
    }
}

/// Refuses a large answer if the pool's `total` with it exceeds the limit.
fn judge(kept: &MemoryPool, bytes: usize, total: usize) -> Result<(), Failure> {
    if bytes <= SMALL_BYTES_MAX || total <= kept.limit() {
        return Ok(());
    }
    let max = kept.limit() >> 20;
    if bytes > kept.limit() {
        let message =
            format!("OOM this proxy keeps at most {max} MiB for one reply; request less data at a time");
        return Err(Failure(message.into(), ErrorCode::TooLarge, None));
    }
    let message = format!(
        "OOM this proxy keeps at most {max} MiB of unread replies and open transactions across all its \
         clients; request less than 1 MiB at a time, or try again later"
    );
    Err(Failure(message.into(), ErrorCode::ServerBusy, None))
}

/// Bytes of an answer that were read from the table and are not in the output yet. They count like answers that the client
/// has not read: of many large ones at a time, most of the memory is here.
#[derive(Debug)]
pub struct Unwritten(Reservation);

impl Unwritten {
    /// It has so many now. Refused while much is kept for all; there is always room for a little.
    pub fn grow_to(&self, bytes: usize) -> Result<(), Failure> {
        self.0.resize(bytes);
        judge(self.0.pool(), bytes, self.0.pool().bytes())
    }
}

/// A value that comes in over HTTP. It counts as a command until this is dropped.
#[derive(Debug)]
pub struct Incoming {
    room: Arc<Room>,
    held: Reservation,
    precedence: Option<Precedence>,
}

impl Incoming {
    /// One of which nothing has come yet.
    pub fn new(room: &Arc<Room>) -> Self {
        Self { room: room.clone(), held: room.reserve_commands(0), precedence: None }
    }

    /// True while it is large, and room is short.
    pub fn holds_up_others(&self) -> bool {
        self.held.bytes() > SMALL_BYTES_MAX && self.room.is_short()
    }

    /// It has so many bytes now. Waits while there is no room for more of it.
    pub async fn grow_to(&mut self, bytes: usize) {
        self.held.resize(bytes);
        if self.precedence.is_none() && self.holds_up_others() {
            self.precedence = self.room.enter().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_container_keeps_little_for_its_clients() {
        let kept_max = |memory_bytes| Room::new(memory_bytes).kept.limit() >> 20;
        assert_eq!([kept_max(512 << 20), kept_max(64 << 30)], [64, 256]);
        assert_eq!(Room::new(1).check(VALUE_BYTES_MAX + 100), Ok(()), "the largest value passes everywhere");
        let room = Room::new(512 << 20);
        let answer = room.unwritten(60 << 20);
        let refused = room.check(10 << 20).expect_err("too much").0;
        assert!(refused.starts_with("OOM this proxy keeps at most 64 MiB"), "{refused}");
        assert!(room.check(SMALL_BYTES_MAX).is_ok() && !room.is_short());
        drop(answer);
        assert_eq!((room.check(10 << 20), room.bytes()), (Ok(()), 0));
    }
}
