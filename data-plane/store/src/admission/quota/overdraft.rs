//! The space that a shard without room still grants to writes that are needed to delete data.

/// Any client can mark a put as such a write, so these bounds are the only protection.
pub const OVERDRAFT_BYTES: u64 = 4 << 20;
/// A removal can rewrite all pages of a Redis collection before the old ones are deleted. One command writes at most this much.
const REWRITE_BYTES_MAX: u64 = 128 << 20;

/// How far a shard has grown since it reached its quota, or since its disk became full.
#[derive(Debug, Default)]
pub struct Overdraft {
    /// The smallest size that the shard has had since then.
    from: Option<u64>,
}

impl Overdraft {
    /// Returns true if a shard of `live_bytes` on a full disk may grow by `bytes`.
    pub fn allows(&mut self, live_bytes: u64, bytes: u64) -> bool {
        live_bytes - self.start(live_bytes) + bytes <= OVERDRAFT_BYTES
    }

    /// Like `allows` for a shard at its quota, whose disk has room for a rewrite. Writes that only replace records have a reserve
    /// of their own, so that they still pass after others have used up the overdraft.
    pub fn allows_over_quota(&mut self, live_bytes: u64, bytes: u64, only_replaces: bool) -> bool {
        let from = self.start(live_bytes);
        let reserve = if only_replaces { OVERDRAFT_BYTES } else { 0 };
        live_bytes - from + bytes <= OVERDRAFT_BYTES + from.min(REWRITE_BYTES_MAX) + reserve
    }

    fn start(&mut self, live_bytes: u64) -> u64 {
        *self.from.insert(self.from.map_or(live_bytes, |from| from.min(live_bytes)))
    }
}
