//! Repeats the reads of a pipeline whose replies did not fit.
//!
//! A connection starts as many reads as would fit if their replies were like the recent ones. If they turn out much larger, it
//! drops the excess on arrival, and repeats those reads one by one, each once the client has read everything before it. No later
//! write of the connection has begun by then, because a write waits for all earlier reads.

use crate::resp::Reply;
use crate::room::Room;
use crate::session::{Caller, Reads};
use futures::future::BoxFuture;
use undb_front::MemoryPool;

/// The replies of one call are always kept up to this size.
pub const ALWAYS_KEPT_BYTES: usize = 64 << 10;

/// The reads of one call that have no reply yet.
pub struct Unanswered {
    caller: Caller,
    reads: Reads,
    /// The position of the first of them.
    next: usize,
}

impl Unanswered {
    /// Describes reads that are about to start.
    pub fn new(caller: Caller, reads: Reads) -> Self {
        Self { caller, reads, next: 0 }
    }

    /// Keeps the first replies, as far as they fit in the connection's pool and in the proxy's room. Returns the other reads.
    pub fn keep_fitting(self, replies: &mut Vec<Reply>, own: &MemoryPool, room: &Room) -> Option<Self> {
        let mut bytes = 0;
        let next = replies.iter().position(|reply| {
            bytes += reply.bytes();
            // The memory that a read has lacked may have been held by its neighbours.
            matches!(reply, Reply::Error(text) if text.starts_with("OOM "))
                || (bytes > ALWAYS_KEPT_BYTES
                    && (own.bytes() + bytes > own.limit() || room.check(bytes).is_err()))
        })?;
        replies.truncate(next);
        Some(Self { next, ..self })
    }

    /// Returns the repetition of the first read, which begins when it is polled, and the remaining reads.
    pub fn split_first(self) -> (BoxFuture<'static, Vec<Reply>>, Option<Self>) {
        let (first, next) = (self.caller.clone().read(self.reads.only(self.next)), self.next + 1);
        let has_more = next < self.reads.count();
        (first, has_more.then_some(Self { next, ..self }))
    }
}
