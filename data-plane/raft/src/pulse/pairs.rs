//! Stores watch each other, once a pair, for all groups that they share.
//!
//! A ping says which of the other's alarms have been heard, and its answer brings the rest. So none is lost with a message, and
//! who has missed too many, or meets another run of the process, begins to watch anew.
//!
//! ## Invariants
//! - The alarms of an answer have reached their groups before its time counts as the store's last sign of life.
//! - Whenever `Sight` changes in more than that time, all groups of the pair are woken.

use super::Pulse;
use super::rules::Sight;
use crate::Member;
use crate::config::Timing;
use crate::transport::{LinkError, Peers, Traffic};
use foldhash::HashMap;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use undb_proto::v1::raft_message::Body;
use undb_proto::v1::{Ping, PingReply};
use undb_types::{GroupId, ReplicaId, ShardId};

/// Alarms that are kept for those who ask: twice what the loss of a store with a few thousand leaders raises.
const ALARMS_MAX: usize = 16_384;

/// By then a link that was well has ended its first pause, and dials again.
const REDIAL_AFTER: Duration = Duration::from_millis(120);

/// A store that has been silent for this long is reported as unreachable. A busy store answers some pings within it.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(8);

/// The stores that this host watches, and the alarms that it has raised.
pub(crate) struct Pairs {
    // Rank: after a group's metrics, before its memory.
    by_store: Mutex<HashMap<u64, Pair>>,
    // Leaf lock.
    alarms: Mutex<Alarms>,
    /// Some `Sight` has changed in more than its time.
    changed: Notify,
}

struct Pair {
    member: Member,
    sight: Sight,
    /// When `sight` last changed in more than its time.
    changed_at: Instant,
    groups: BTreeMap<GroupId, Arc<Pulse>>,
}

struct Alarms {
    /// Tells this run of the process from others.
    run: u64,
    raised: u64,
    /// The shards of the newest.
    shards: VecDeque<u64>,
}

impl Alarms {
    fn raise(&mut self, shard: ShardId) {
        if self.shards.len() == ALARMS_MAX {
            self.shards.pop_front();
        }
        self.shards.push_back(shard.0);
        self.raised += 1;
    }

    fn answer(&self, ping: Ping) -> PingReply {
        let missed = self.raised.checked_sub(ping.heard).filter(|_| ping.run == self.run);
        let from = missed.and_then(|missed| self.shards.len().checked_sub(usize::try_from(missed).ok()?));
        let shards = from.map(|from| self.shards.range(from..).copied().collect());
        PingReply {
            run: self.run,
            raised: self.raised,
            is_complete: shards.is_some(),
            shards: shards.unwrap_or_default(),
        }
    }
}

impl Pairs {
    pub fn new() -> Self {
        // 0 is what one says who has heard nothing yet.
        let alarms = Alarms { run: rand::random::<u64>().max(1), raised: 0, shards: VecDeque::new() };
        Self { by_store: Mutex::default(), alarms: Mutex::new(alarms), changed: Notify::new() }
    }

    /// Tells all who watch this store that its replica of a shard is not what it was.
    pub fn raise_alarm(&self, shard: ShardId) {
        self.alarms.lock().raise(shard);
    }

    pub fn answer(&self, ping: Ping) -> PingReply {
        self.alarms.lock().answer(ping)
    }

    pub(super) fn sight(&self, store: u64) -> Sight {
        self.by_store.lock().get(&store).map_or(Sight::default(), |pair| pair.sight)
    }

    pub fn is_silent(&self, store: u64) -> bool {
        self.sight(store) == Sight::Silent
    }

    /// Waits. Cancel safe.
    pub async fn while_silent(&self, store: u64) {
        loop {
            // Before the look, or a change in between is missed.
            let changed = self.changed.notified();
            if !self.is_silent(store) {
                return;
            }
            changed.await;
        }
    }

    /// The stores that answer, and how long ago.
    pub fn ages(&self) -> Vec<(u64, Duration)> {
        let by_store = self.by_store.lock();
        by_store.iter().filter_map(|(store, pair)| Some((*store, pair.sight.alive()?.elapsed()))).collect()
    }

    /// Returns the stores that have answered no ping for several seconds, in ascending order.
    pub fn unreachable(&self) -> Vec<u64> {
        let is_lasting =
            |pair: &Pair| pair.sight == Sight::Silent && pair.changed_at.elapsed() >= UNREACHABLE_AFTER;
        let mut stores: Vec<u64> = self
            .by_store
            .lock()
            .iter()
            .filter(|(_, pair)| is_lasting(pair))
            .map(|(store, _)| *store)
            .collect();
        stores.sort_unstable();
        stores
    }

    /// Has a group woken by what happens to a store. True when nobody watches that one yet: run `watch`.
    pub(super) fn join(&self, member: &Member, pulse: &Arc<Pulse>) -> bool {
        let mut by_store = self.by_store.lock();
        let is_new = !by_store.contains_key(&member.store);
        let new = || Pair {
            member: member.clone(),
            sight: Sight::default(),
            changed_at: Instant::now(),
            groups: BTreeMap::new(),
        };
        let pair = by_store.entry(member.store).or_insert_with(new);
        pair.member.clone_from(member);
        pair.groups.insert(pulse.id, pulse.clone());
        // Earlier alarms have passed it by.
        pulse.memory().hear_alarm(member.store, Instant::now());
        is_new
    }

    pub(super) fn leave(&self, store: u64, pulse: &Arc<Pulse>) {
        let mut by_store = self.by_store.lock();
        let Some(pair) = by_store.get_mut(&store) else { return };
        // The replica may have been opened again meanwhile.
        if pair.groups.get(&pulse.id).is_some_and(|there| Arc::ptr_eq(there, pulse)) {
            pair.groups.remove(&pulse.id);
        }
    }

    /// Lets go of all groups, which hold this in turn.
    pub fn clear(&self) {
        self.by_store.lock().clear();
        self.changed.notify_waiters();
    }

    /// Pings a store until no group here has a replica there.
    pub(super) async fn watch(self: Arc<Self>, store: u64, peers: Peers, timing: Timing) {
        let every = timing.heartbeat * 2;
        let (mut ping, mut is_second_try) = (Ping::default(), false);
        while let Some((member, sight)) = self.still_watched(store) {
            let sent = Instant::now();
            // No answer by then is a death; but one who was held up itself gives the other time to answer.
            let patience = sight.alive().map_or(timing.election_max, |at| (at + timing.election_max) - sent);
            let header = peers.header(GroupId { shard: ShardId(0), replica: ReplicaId(0) }, 0, store);
            let link = peers.link(&member, Traffic::Control);
            let was_down = std::mem::take(&mut is_second_try);
            match link.ask(header, Body::Ping(ping), patience.max(every)).await {
                Ok(Body::PingReply(reply)) => {
                    ping = Ping { run: reply.run, heard: reply.raised };
                    let since = reply.is_complete.then_some(sight).and_then(|sight| sight.since());
                    self.see(
                        store,
                        &reply.shards,
                        Sight::Answers { since: since.unwrap_or_else(Instant::now), alive: sent },
                    );
                }
                // An older build, or another store at its address.
                Ok(_) | Err(LinkError::Refused { .. }) => self.see(store, &[], Sight::Unknown),
                // One connection may break. A process that is dead also refuses the next.
                Err(LinkError::Down { .. })
                    if !was_down && sight.alive().is_some_and(|at| at.elapsed() < every * 2) =>
                {
                    is_second_try = true
                }
                Err(_) => self.see(store, &[], Sight::Silent),
            }
            tokio::time::sleep_until(if is_second_try {
                Instant::now() + REDIAL_AFTER.min(every)
            } else {
                sent + every
            })
            .await;
        }
    }

    fn still_watched(&self, store: u64) -> Option<(Member, Sight)> {
        let mut by_store = self.by_store.lock();
        if by_store.get(&store)?.groups.is_empty() {
            by_store.remove(&store);
            self.changed.notify_waiters();
        }
        by_store.get(&store).map(|pair| (pair.member.clone(), pair.sight))
    }

    fn see(&self, store: u64, alarms: &[u64], sight: Sight) {
        let mut by_store = self.by_store.lock();
        let Some(pair) = by_store.get_mut(&store) else { return };
        let now = Instant::now();
        for shard in alarms {
            let of = |replica| GroupId { shard: ShardId(*shard), replica: ReplicaId(replica) };
            for (_, pulse) in pair.groups.range(of(0)..=of(u64::MAX)) {
                pulse.change(|memory| memory.hear_alarm(store, now));
            }
        }
        if !std::mem::replace(&mut pair.sight, sight).goes_on_as(&sight) {
            pair.changed_at = now;
            tracing::info!(
                store,
                answers = sight.alive().is_some(),
                groups = pair.groups.len(),
                "a peer store changed"
            );
            pair.groups.values().for_each(Wake::wake_by_ref);
            self.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_pings_gets_each_alarm_once_or_learns_that_some_are_missing() {
        let mut alarms = Alarms { run: 7, raised: 0, shards: VecDeque::new() };
        let ask = |alarms: &Alarms, run, heard| {
            let reply = alarms.answer(Ping { run, heard });
            reply.is_complete.then_some(reply.shards)
        };
        assert_eq!(ask(&alarms, 7, 0), Some(vec![]));
        (1..=3).for_each(|shard| alarms.raise(ShardId(shard)));
        assert_eq!(ask(&alarms, 7, 1), Some(vec![2, 3]));
        assert_eq!(ask(&alarms, 8, 1), None, "another run");
        assert_eq!(ask(&alarms, 7, u64::MAX), None, "more than there were");
        (0..ALARMS_MAX).for_each(|_| alarms.raise(ShardId(9)));
        assert_eq!(ask(&alarms, 7, 2), None, "the third is forgotten");
        assert_eq!(ask(&alarms, 7, 3).map(|shards| shards.len()), Some(ALARMS_MAX));
    }
}
