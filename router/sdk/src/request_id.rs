//! Request ids that a store can still tell apart when they come again.
//!
//! A shard remembers the last 128 writes of each client id. A client with more writes than that under
//! way would push its own oldest out, and their retry could no longer be recognised. So a client uses as many client ids
//! as it needs, each with a window of writes: nothing newer than [`WINDOW_AHEAD_MAX`] behind the oldest outstanding one is
//! handed out. A slow write fills its window, and others go on in the next.
//!
//! Each shard has windows of its own. Were they shared, the slow writes of a thousand shards would fill dozens, and every
//! shard would have to remember them all. Nothing but that cost depends on it: after a split an id is as good as before.
//!
//! What a shard forgets it remembers as a time: it refuses ids first sent up to then. So within a window the
//! time of the first attempt never goes back, whatever the clock does, and at most [`WINDOW_AHEAD_MAX`] ids
//! share one millisecond; then nothing outstanding is as old as anything that a window let go. Which time that is says
//! `time.rs`: other clients make a shard forget too, and a clock here may be behind.
//!
//! A shard whose stores' clocks were ahead goes on to count by that time when they have been set right, and has forgotten
//! what is still to come. For a write there the id has the time that the shard asks for (`table.rs`), in a window apart.

use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use undb_proto::v1::RequestId;
use undb_types::ShardId;

/// So much ahead of the cluster's time is right for every store (`data-plane/store/src/protocol/wire.rs`).
const AHEAD_MS_MAX: u64 = 5_000;

/// How far the newest outstanding write of a window may be ahead of its oldest. Half a shard's window.
const WINDOW_AHEAD_MAX: u64 = 64;

#[derive(Debug)]
struct Window {
    client: u64,
    next: u64,
    outstanding: BTreeSet<u64>,
    stamp_ms: u64,
    in_stamp: u64,
}

impl Window {
    fn stamp(&mut self, now_ms: u64) -> u64 {
        let full = self.in_stamp == WINDOW_AHEAD_MAX;
        if now_ms > self.stamp_ms || full {
            self.stamp_ms = now_ms.max(self.stamp_ms + u64::from(full));
            self.in_stamp = 0;
        }
        self.in_stamp += 1;
        self.stamp_ms
    }

    /// A window whose time is far ahead is left alone: its ids would go on to be refused for that.
    fn has_room(&self, now_ms: u64) -> bool {
        let is_ahead = self.stamp_ms > now_ms.saturating_add(AHEAD_MS_MAX);
        !is_ahead && self.outstanding.first().is_none_or(|oldest| self.next - oldest < WINDOW_AHEAD_MAX)
    }
}

#[derive(Debug, Default)]
struct Shard {
    windows: Vec<Window>,
    /// Where it has refused an id: the time that the next ones need.
    young_ms: u64,
}

/// All windows of a client for one table.
#[derive(Debug)]
pub(crate) struct RequestIds {
    // Leaf lock.
    shards: Mutex<HashMap<ShardId, Shard>>,
    draw: fn() -> u64,
}

impl RequestIds {
    pub(crate) fn new(draw: fn() -> u64) -> Arc<Self> {
        Arc::new(Self { shards: Mutex::default(), draw })
    }

    /// Learns from a refusal the least time that ids for a shard are stamped with. The clocks of its stores may have been
    /// ahead: then it refuses what everybody's clock says, for as long as they were.
    pub(crate) fn learn_young(&self, shard: ShardId, young_ms: u64) {
        self.shards.lock().entry(shard).or_default().young_ms = young_ms;
    }

    /// A fresh request id, first sent now. It counts as outstanding until the ticket is dropped.
    pub(crate) fn take(self: &Arc<Self>, shard: ShardId, now_ms: u64) -> Ticket {
        let mut shards = self.shards.lock();
        let Shard { windows, young_ms } = shards.entry(shard).or_default();
        let now_ms = now_ms.max(*young_ms);
        let index = match windows.iter().position(|window| window.has_room(now_ms)) {
            Some(index) => index,
            None => {
                // 0 means "not deduplicated" on the wire.
                let client = (self.draw)().max(1);
                let outstanding = BTreeSet::new();
                windows.push(Window { client, next: 1, outstanding, stamp_ms: 0, in_stamp: 0 });
                windows.len() - 1
            }
        };
        let window = &mut windows[index];
        let seq = window.next;
        window.next += 1;
        window.outstanding.insert(seq);
        let id = RequestId { client: window.client, seq, first_attempt_ms: window.stamp(now_ms) };
        Ticket { ids: self.clone(), shard, index, id }
    }
}

/// One logical write's id, for all its attempts.
#[derive(Debug)]
pub(crate) struct Ticket {
    ids: Arc<RequestIds>,
    shard: ShardId,
    index: usize,
    pub(crate) id: RequestId,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some(shard) = self.ids.shards.lock().get_mut(&self.shard) {
            shard.windows[self.index].outstanding.remove(&self.id.seq);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    const SHARD: ShardId = ShardId(1);

    fn counting() -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        NEXT.fetch_add(1, Ordering::Relaxed)
    }

    #[test]
    fn no_client_id_runs_further_ahead_than_a_shard_remembers() {
        let ids = RequestIds::new(counting);
        let held: Vec<Ticket> = (0..200).map(|_| ids.take(SHARD, 1)).collect();
        let mut oldest: HashMap<u64, u64> = HashMap::new();
        for ticket in &held {
            let first = *oldest.entry(ticket.id.client).or_insert(ticket.id.seq);
            assert!(ticket.id.seq - first < WINDOW_AHEAD_MAX);
        }
        assert_eq!(oldest.len(), 4);
    }

    #[test]
    fn a_slow_write_does_not_stop_the_others() {
        let ids = RequestIds::new(counting);
        let slow = ids.take(SHARD, 1);
        let clients: BTreeSet<u64> = (0..1000).map(|_| ids.take(SHARD, 1).id.client).collect();
        assert_eq!(clients.len(), 2, "the slow write's window, then one more");
        drop(slow);
        let again = ids.take(SHARD, 1);
        assert!(clients.contains(&again.id.client), "windows are used again");
    }

    #[test]
    fn each_of_a_thousand_shards_has_one_client_to_remember_with_512_writes_under_way() {
        let ids = RequestIds::new(counting);
        let (mut held, mut remembered) = (std::collections::VecDeque::new(), BTreeSet::new());
        for shard in (0..20_000).map(|n| n * 7 % 1000) {
            let ticket = ids.take(ShardId(shard), 1);
            remembered.insert((shard, ticket.id.client));
            held.push_back(ticket);
            if held.len() > 512 {
                held.pop_front();
            }
        }
        assert_eq!(remembered.len(), 1000);
    }

    #[test]
    fn the_time_that_one_shard_asks_for_is_not_told_to_another() {
        let ids = RequestIds::new(counting);
        ids.learn_young(SHARD, 3000);
        assert_eq!([SHARD, ShardId(2)].map(|shard| ids.take(shard, 1000).id.first_attempt_ms), [3000, 1000]);
    }

    #[test]
    fn first_attempts_never_go_back_and_few_share_a_millisecond() {
        let ids = RequestIds::new(counting);
        let stamps: Vec<u64> =
            (0..300).map(|i| ids.take(SHARD, if i < 150 { 1000 } else { 10 }).id.first_attempt_ms).collect();
        assert!(stamps.is_sorted());
        let ahead = WINDOW_AHEAD_MAX as usize;
        assert!(stamps.windows(ahead + 1).all(|w| w[0] < w[ahead]));
    }

    #[test]
    fn a_clock_that_was_far_ahead_spoils_no_later_id() {
        let ids = RequestIds::new(counting);
        let ahead = ids.take(SHARD, 1_000_000);
        let now = ids.take(SHARD, 1000);
        assert!(now.id.client != ahead.id.client && now.id.first_attempt_ms == 1000);
    }

    #[test]
    fn ids_are_never_given_twice() {
        let ids = RequestIds::new(counting);
        let mut seen = BTreeSet::new();
        let mut held = std::collections::VecDeque::new();
        for i in 0..1000 {
            let ticket = ids.take(SHARD, 1);
            assert!(seen.insert((ticket.id.client, ticket.id.seq)));
            held.push_back(ticket);
            if i % 3 == 0 {
                held.pop_front();
            }
        }
    }
}
