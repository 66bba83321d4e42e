//! The memory that is held for clients: requests, the changes of open transactions, answers that are not yet taken.
//! What a query holds while it runs is counted by its reader.

use crate::error::{Code, Result};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use undb_front::{MemoryPool, Reservation};
use undb_graph_model::{Error, Limit};
use undb_sdk::groups::Pass;

/// Up to here a thing counts as small. An eighth of the room is for those alone, and tenants have them free.
const LITTLE_BYTES: usize = 64 << 10;

/// What one connection or HTTP request of a tenant holds in all.
pub struct Seat(parking_lot::Mutex<(Pass, usize)>);

impl Seat {
    pub fn new(pass: Pass) -> Arc<Self> {
        Arc::new(Self(parking_lot::Mutex::new((pass, 0))))
    }

    fn change(&self, from: usize, to: usize) -> Result<()> {
        let (pass, bytes) = &mut *self.0.lock();
        *bytes = *bytes - from + to;
        Ok(pass.hold(bytes.saturating_sub(LITTLE_BYTES) as u64)?)
    }
}

/// A reservation that also counts for a tenant, and that is refused when the proxy's memory is full.
pub struct Held {
    reservation: Reservation,
    seat: Option<Arc<Seat>>,
}

impl Held {
    /// Nothing yet. `seat` is that of the connection whose tenant pays too.
    pub fn new(room: &Arc<MemoryPool>, seat: Option<Arc<Seat>>) -> Self {
        Self { reservation: room.reserve(0), seat }
    }

    /// It holds so much now. After an error the caller drops what it is for.
    pub fn set(&mut self, bytes: usize) -> Result<()> {
        let before = self.reservation.bytes();
        if bytes == before {
            return Ok(());
        }
        self.reservation.resize(bytes);
        let (used, limit) = (self.reservation.pool().bytes(), self.reservation.pool().limit());
        metrics::gauge!("undb_graph_held_bytes").set(used as f64);
        self.seat.as_ref().map_or(Ok(()), |seat| seat.change(before, bytes))?;
        let max = if bytes <= LITTLE_BYTES { limit } else { limit / 8 * 7 };
        if bytes < before || used <= max {
            Ok(())
        } else if bytes > max {
            Err(Code::TOO_LARGE.says(format!(
                "this needs more than the {} MiB that the proxy has for all requests, answers and open transactions; do it in parts, or raise its memory_bytes",
                max >> 20
            )))
        } else {
            Err(Code::BUSY
                .says("the proxy's memory is full of requests, answers and open transactions; try again"))
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let _less_is_never_refused = self.set(0);
    }
}

/// An answer that is being written.
pub struct Buffer {
    pub bytes: BytesMut,
    held: Held,
    len_max: usize,
}

impl Buffer {
    pub fn new(held: Held, len_max: u64) -> Self {
        Self { bytes: BytesMut::new(), held, len_max: usize::try_from(len_max).unwrap_or(usize::MAX) }
    }

    /// After each thing that is written: rows share their values, so an answer may be far larger than its query was.
    pub fn account(&mut self) -> Result<()> {
        if self.bytes.len() > self.len_max.max(LITTLE_BYTES) {
            return Err(Error::Spent(Limit::Bytes).into());
        }
        self.held.set(self.bytes.capacity())
    }

    /// Bytes that hold their share for as long as any part of them lives.
    pub fn finish(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_things_leave_room_for_small_ones_and_give_it_back_with_their_last_byte() {
        let room = MemoryPool::new(8 << 20);
        let code = |bytes| Held::new(&room, None).set(bytes).err().map(|failure| failure.code);
        let mut answer = Buffer::new(Held::new(&room, None), u64::MAX);
        answer.bytes.resize(7 << 20, 0);
        answer.account().expect("room");
        let last = answer.finish().slice(..1);
        assert_eq!([1000, 1 << 20, 8 << 20].map(code), [None, Some(Code::BUSY), Some(Code::TOO_LARGE)]);
        drop(last);
        assert_eq!((code(1 << 20), room.bytes()), (None, 0));
    }
}
