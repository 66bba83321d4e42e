//! The log entries that the receivers of snapshots will need.
//!
//! openraft purges a log regardless of the snapshots that it is sending. If a shard is written during a long copy, the entries
//! after the snapshot would be gone when it arrives, and the receiver would need another snapshot, without end.

use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use undb_types::GroupId;

/// The holds of a host. Leaf lock.
#[derive(Default)]
pub(crate) struct LogHolds(Mutex<Vec<Held>>);

struct Held {
    group: GroupId,
    /// The last entry that the snapshot covers.
    index: u64,
    /// The hold lasts while its snapshot is being sent, and at least until `until`.
    sending: Weak<()>,
    until: Instant,
}

/// Keeps the entries after a snapshot until it is dropped.
pub(crate) struct LogHold<'a> {
    holds: &'a LogHolds,
    group: GroupId,
    index: u64,
    began: Instant,
    _sending: Arc<()>,
}

impl LogHolds {
    pub fn hold(&self, group: GroupId, index: u64) -> LogHold<'_> {
        let (sending, began) = (Arc::new(()), Instant::now());
        self.current().push(Held { group, index, sending: Arc::downgrade(&sending), until: began });
        LogHold { holds: self, group, index, began, _sending: sending }
    }

    /// Returns the index after which a group's log must be kept, if any.
    pub fn needed_after(&self, group: GroupId) -> Option<u64> {
        self.current().iter().filter(|held| held.group == group).map(|held| held.index).min()
    }

    fn current(&self) -> parking_lot::MutexGuard<'_, Vec<Held>> {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|held| held.sending.strong_count() > 0 || now < held.until);
        all
    }
}

impl LogHold<'_> {
    /// The snapshot was installed. Its receiver gets as long as the copy took to fetch what was written meanwhile.
    pub fn extend_for_catch_up(self) {
        let (group, index, until) = (self.group, self.index, Instant::now() + self.began.elapsed());
        self.holds.current().push(Held { group, index, sending: Weak::new(), until });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use undb_types::{ReplicaId, ShardId};

    #[tokio::test(start_paused = true)]
    async fn the_log_is_held_during_a_copy_and_as_long_again_after_one_that_succeeded() {
        let group = |shard| GroupId { shard: ShardId(shard), replica: ReplicaId(1) };
        let holds = LogHolds::default();
        let (failing, succeeding) = (holds.hold(group(1), 10), holds.hold(group(1), 20));
        tokio::time::sleep(Duration::from_secs(600)).await;
        assert_eq!([1, 2].map(|shard| holds.needed_after(group(shard))), [Some(10), None]);
        drop(failing);
        succeeding.extend_for_catch_up();
        tokio::time::sleep(Duration::from_secs(599)).await;
        assert_eq!(holds.needed_after(group(1)), Some(20));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(holds.needed_after(group(1)), None);
    }
}
