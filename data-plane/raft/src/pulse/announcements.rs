//! Timers of the leaders that sleep although their followers do not know of the last commit.
//!
//! The next write announces a commit at no cost, whereas a heartbeat costs half as much as a write. A leader therefore waits
//! before it sends one. Whoever needs a follower to apply an entry sooner calls `Group::announce_commit`.

use super::Pulse;
use crate::config::Timing;
use foldhash::HashMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Wake;
use std::time::Duration;
use tokio::time::Instant;
use undb_types::GroupId;

/// From this many waiting leaders on, a store's writes are spread so thinly that announcements would be a large part of its work.
const CROWD: usize = 64;

/// A timer of a group that no longer leads only causes one more look at it.
#[derive(Default)]
pub(super) struct Announcements {
    by_group: HashMap<GroupId, Instant>,
    by_time: BTreeMap<(Instant, GroupId), Arc<Pulse>>,
}

impl Announcements {
    /// Returns how long a leader waits. The usual delay ends within openraft's lease, so that the heartbeat also spares the
    /// next write a renewal.
    pub fn delay(&self, timing: Timing) -> Duration {
        if self.by_group.len() < CROWD { timing.election_max * 3 / 4 } else { timing.election_max * 5 }
    }

    /// Replaces or removes a group's timer.
    pub fn set(&mut self, pulse: &Arc<Pulse>, at: Option<Instant>) {
        if let Some(before) = self.by_group.remove(&pulse.id) {
            self.by_time.remove(&(before, pulse.id));
        }
        if let Some(at) = at {
            self.by_group.insert(pulse.id, at);
            self.by_time.insert((at, pulse.id), pulse.clone());
        }
    }

    pub fn first(&self) -> Option<Instant> {
        self.by_time.first_key_value().map(|((at, _), _)| *at)
    }

    pub fn wake_due(&mut self, now: Instant) {
        while let Some(first) = self.by_time.first_entry().filter(|first| first.key().0 <= now) {
            let pulse = first.remove();
            self.by_group.remove(&pulse.id);
            pulse.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pulse::{Awake, Pairs};
    use undb_types::{ReplicaId, ShardId};

    #[test]
    fn each_leader_is_woken_by_its_latest_timer_and_a_crowd_waits_longer() {
        let (timing, awake, start) = (Timing::default(), Arc::<Awake>::default(), Instant::now());
        let id = |shard| GroupId { shard: ShardId(shard), replica: ReplicaId(1) };
        let pulse = |shard| Pulse::new(id(shard), timing, Arc::new(Pairs::new()), awake.clone());
        let (at, mut timers) = (|seconds| start + Duration::from_secs(seconds), Announcements::default());
        (0..CROWD as u64).for_each(|shard| timers.set(&pulse(shard), Some(at(shard))));
        assert_eq!(timers.delay(timing), Duration::from_secs(10));
        timers.set(&pulse(0), Some(at(4)));
        timers.set(&pulse(1), None);
        assert_eq!((timers.delay(timing), timers.first()), (Duration::from_millis(1500), Some(at(2))));
        timers.wake_due(at(3));
        assert_eq!(awake.take().iter().map(|pulse| pulse.id).collect::<Vec<_>>(), [id(2), id(3)]);
        assert_eq!(timers.first(), Some(at(4)));
    }
}
