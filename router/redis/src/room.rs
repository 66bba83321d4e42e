//! Bytes that the proxy holds for its clients: counted over all connections, and bounded by the memory that it has.

use crate::Failure;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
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

/// Bytes that a connection holds for its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Commands that come in or run.
    pub commands: usize,
    /// Answers that were not read, what is watched, and what waits for EXEC.
    pub kept: usize,
}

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
    commands: AtomicUsize,
    kept: AtomicUsize,
    all_max: usize,
    kept_max: usize,
    precedence: Arc<Mutex<()>>,
    /// Told when much is given back at once.
    freed: Notify,
}

impl Room {
    /// In a process that may use so much memory.
    pub fn new(memory_bytes: u64) -> Self {
        let bounded =
            |part: u64, most: u64| usize::try_from(part.clamp(BYTES_MIN, most)).unwrap_or(usize::MAX);
        Self {
            commands: AtomicUsize::new(0),
            kept: AtomicUsize::new(0),
            // A command that runs is here twice: its words, and the request that is made of them.
            all_max: bounded(memory_bytes / 4, ALL_BYTES_MAX),
            kept_max: bounded(memory_bytes / 8, KEPT_BYTES_MAX),
            precedence: Arc::default(),
            freed: Notify::new(),
        }
    }

    /// A connection holds `now` for its client, and held `before`.
    pub fn hold(&self, now: Held, before: Held) {
        for (all, now, before) in
            [(&self.commands, now.commands, before.commands), (&self.kept, now.kept, before.kept)]
        {
            if now != before {
                // Wraps where it holds less, and so subtracts.
                all.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
            }
        }
        self.tell_freed((before.commands + before.kept).saturating_sub(now.commands + now.kept));
    }

    fn tell_freed(&self, bytes: usize) {
        if bytes >= SMALL_BYTES_MAX {
            self.freed.notify_waiters();
        }
    }

    /// For a large command of which more would come: waits until there is room, or until it may come in all the same.
    pub async fn enter(&self) -> Option<Precedence> {
        let mut precedence = std::pin::pin!(self.precedence.clone().lock_owned());
        loop {
            // IMPORTANT: before the look, or what is freed between the two wakes nobody.
            let freed = self.freed.notified();
            if !self.is_short() {
                return None;
            }
            tokio::select! {
                precedence = &mut precedence => return Some(precedence),
                () = freed => {}
            }
        }
    }

    /// What all connections hold now.
    pub fn bytes(&self) -> usize {
        self.commands.load(Ordering::Relaxed).saturating_add(self.kept.load(Ordering::Relaxed))
    }

    /// True while each connection gets little room.
    pub fn is_short(&self) -> bool {
        self.bytes() > self.all_max
    }

    /// What the answers to one connection may hold, so that alone it is refused none.
    pub fn answers_max(&self) -> usize {
        self.kept_max / 4 * 3
    }

    /// Refuses what would be kept for a client while much is kept for all. There is always room for a little.
    pub fn check(&self, bytes: usize) -> Result<(), Failure> {
        self.judge(bytes, self.kept.load(Ordering::Relaxed).saturating_add(bytes))
    }

    fn judge(&self, bytes: usize, kept: usize) -> Result<(), Failure> {
        if bytes <= SMALL_BYTES_MAX || kept <= self.kept_max {
            return Ok(());
        }
        let max = self.kept_max >> 20;
        let message = format!(
            "OOM this proxy keeps at most {max} MiB of unread replies and open transactions across all its \
             clients; request less than 1 MiB at a time, or try again later"
        );
        Err(Failure(message.into(), ErrorCode::ServerBusy))
    }

    /// Counts an answer until it is dropped.
    pub fn unwritten(self: &Arc<Self>, bytes: usize) -> Unwritten {
        self.kept.fetch_add(bytes, Ordering::Relaxed);
        Unwritten { room: self.clone(), bytes: AtomicUsize::new(bytes) }
    }
}

/// Bytes of an answer that were read from the table and are not in the output yet. They count like answers that the client
/// has not read: of many large ones at a time, most of the memory is here.
#[derive(Debug)]
pub struct Unwritten {
    room: Arc<Room>,
    bytes: AtomicUsize,
}

impl Unwritten {
    /// It has so many now. Refused while much is kept for all; there is always room for a little.
    pub fn grow_to(&self, bytes: usize) -> Result<(), Failure> {
        let more = bytes.wrapping_sub(self.bytes.swap(bytes, Ordering::Relaxed));
        // Wraps where it has less, and so subtracts.
        let kept = self.room.kept.fetch_add(more, Ordering::Relaxed).wrapping_add(more);
        self.room.judge(bytes, kept)
    }
}

impl Drop for Unwritten {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        self.room.kept.fetch_sub(bytes, Ordering::Relaxed);
        self.room.tell_freed(bytes);
    }
}

/// A value that comes in over HTTP. It counts as a command until this is dropped.
#[derive(Debug)]
pub struct Incoming {
    room: Arc<Room>,
    held: Held,
    precedence: Option<Precedence>,
}

impl Incoming {
    /// One of which nothing has come yet.
    pub fn new(room: &Arc<Room>) -> Self {
        Self { room: room.clone(), held: Held::default(), precedence: None }
    }

    /// True while it is large, and room is short.
    pub fn holds_up_others(&self) -> bool {
        self.held.commands > SMALL_BYTES_MAX && self.room.is_short()
    }

    /// It has so many bytes now. Waits while there is no room for more of it.
    pub async fn grow_to(&mut self, bytes: usize) {
        let now = Held { commands: bytes, kept: 0 };
        self.room.hold(now, self.held);
        self.held = now;
        if self.precedence.is_none() && self.holds_up_others() {
            self.precedence = self.room.enter().await;
        }
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.room.hold(Held::default(), self.held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_container_keeps_little_for_its_clients() {
        let kept_max = |memory_bytes| Room::new(memory_bytes).kept_max >> 20;
        assert_eq!([kept_max(512 << 20), kept_max(64 << 30)], [64, 256]);
        assert_eq!(Room::new(1).check(VALUE_BYTES_MAX + 100), Ok(()), "the largest value passes everywhere");
        let room = Arc::new(Room::new(512 << 20));
        let answer = room.unwritten(60 << 20);
        let refused = room.check(10 << 20).expect_err("too much").0;
        assert!(refused.starts_with("OOM this proxy keeps at most 64 MiB"), "{refused}");
        assert!(room.check(SMALL_BYTES_MAX).is_ok() && !room.is_short());
        drop(answer);
        assert_eq!((room.check(10 << 20), room.bytes()), (Ok(()), 0));
    }
}
