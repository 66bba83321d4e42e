//! The entries of one shard that have been proposed and have no outcome yet, and what happens when one is late.

use crate::admission::budget::Permit;
use crate::admission::large::LargeEntryPermit;
use tokio::time::Instant;

/// One proposed entry. `T` is a caller that waits for it.
pub(super) struct AwaitedEntry<T> {
    /// One for each command, or none once `deadline` has passed.
    pub callers: Vec<T>,
    pub proposed_at: Instant,
    /// The latest deadline of the callers.
    pub deadline: Instant,
    pub bytes: u64,
    /// Counts the entry after its callers have been answered and have returned their memory.
    pub memory: Permit,
    pub large_permit: Option<LargeEntryPermit>,
}

impl<T> AwaitedEntry<T> {
    /// A shard without a quorum must not keep the large writes of other shards waiting forever.
    fn permit_deadline(&self) -> Instant {
        self.deadline + (self.deadline - self.proposed_at)
    }
}

/// The entries, each with a number that the writer has chosen. A shard has only a few in flight.
pub(super) struct AwaitedEntries<T>(Vec<(u64, AwaitedEntry<T>)>);

impl<T> AwaitedEntries<T> {
    pub fn new() -> Self {
        Self(Vec::new())
    }

    pub fn insert(&mut self, number: u64, entry: AwaitedEntry<T>) {
        self.0.reserve_exact(1);
        self.0.push((number, entry));
    }

    pub fn remove(&mut self, number: u64) -> Option<AwaitedEntry<T>> {
        let position = self.0.iter().position(|(own, _)| *own == number)?;
        Some(self.0.swap_remove(position).1)
    }

    /// Removes and returns the callers of the entries that are late. The entries stay until they have an outcome.
    pub fn expire(&mut self, now: Instant) -> Vec<T> {
        let mut late = Vec::new();
        for (_, entry) in self.0.iter_mut().filter(|(_, entry)| entry.deadline <= now) {
            late.append(&mut entry.callers);
            entry.memory.settle(entry.bytes);
            if entry.permit_deadline() <= now {
                entry.large_permit = None;
            }
        }
        late
    }

    /// Returns the time at which `expire` has something to do.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadline = |entry: &AwaitedEntry<T>| match entry.callers.is_empty() {
            false => Some(entry.deadline),
            true => entry.large_permit.as_ref().map(|_| entry.permit_deadline()),
        };
        self.0.iter().filter_map(|(_, entry)| deadline(entry)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::budget::Budget;
    use crate::admission::large::Large;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_late_entry_answers_its_callers_then_returns_its_permit_and_counts_until_its_outcome() {
        const BYTES: usize = 40 << 20;
        let (budget, large, start) = (Budget::new(1 << 30), Large::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let entry = |callers, deadline, large_permit| AwaitedEntry {
            callers,
            proposed_at: start,
            deadline,
            bytes: 100,
            memory: budget.nothing(),
            large_permit,
        };
        let mut entries = AwaitedEntries::new();
        entries.insert(1, entry(vec!['a'], at(3), None));
        entries.insert(2, entry(vec!['b', 'c'], at(2), large.acquire(BYTES, at(2)).await));
        entries.insert(3, entry(vec!['d'], at(1), None));
        assert_eq!(entries.remove(3).map(|entry| entry.callers), Some(vec!['d']));

        assert_eq!((entries.expire(at(1)), entries.next_deadline(), budget.used()), (vec![], Some(at(2)), 0));
        assert_eq!((entries.expire(at(2)), entries.next_deadline()), (vec!['b', 'c'], Some(at(3))));
        assert_eq!((entries.expire(at(3)), entries.next_deadline()), (vec!['a'], Some(at(4))));
        assert!(large.acquire(BYTES, at(1)).await.is_none(), "the late entry still has its permit");
        assert_eq!((entries.expire(at(4)), entries.next_deadline(), budget.used()), (vec![], None, 200));
        assert!(large.acquire(BYTES, at(9)).await.is_some());

        assert_eq!(entries.remove(2).map(|entry| entry.callers), Some(vec![]));
        assert_eq!(budget.used(), 100);
    }
}
