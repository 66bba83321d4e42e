//! Which values will be overwritten soon. The log keeps the others apart, so that they need not be copied out of it.
//!
//! A key is hot when it has been written three times while it kept its slot in a small table; writes of other keys wear that claim
//! down. The idea of parting by the last life span is SepBIT's (FAST 2022). A wrong guess costs a copy, nothing else; so nothing of this is
//! on the disk, and replicas may disagree.

use crate::command::{self, Action, Command};
use crate::engine::Engine;
use bytes::Bytes;
use std::sync::Arc;
use undb_types::GroupId;

/// Anything from 8 to 30 does about as well under Zipf 0.99, and 100 still has most of the gain.
const VALUES_PER_SLOT: u64 = 16;
const SLOTS_MIN: u64 = 16;
/// A byte each.
const SLOTS_MAX: u64 = 4 << 20;
const COUNT_MAX: u8 = 3;

/// Keys that were written lately.
#[derive(Debug, Default)]
pub(crate) struct Heat {
    /// Six bits of a key's hash and two of its count each. A power of two; none: values are not parted.
    slots: Vec<u8>,
    /// A sliding mean, times 256.
    value_bytes: u64,
}

impl Heat {
    fn place(&self, group: GroupId, key: &[u8]) -> (usize, u8) {
        let hash = xxhash_rust::xxh3::xxh3_64_with_seed(key, group.shard.0);
        (hash as usize & (self.slots.len() - 1), (hash >> 56) as u8 & !COUNT_MAX)
    }

    fn is_hot(&self, group: GroupId, key: &[u8]) -> bool {
        let (slot, mark) = self.place(group, key);
        (1..=COUNT_MAX).contains(&(self.slots[slot] ^ mark))
    }

    fn written(&mut self, group: GroupId, key: &[u8], value_len: usize) {
        self.value_bytes = self.value_bytes - self.value_bytes / 256 + value_len as u64;
        let (slot, mark) = self.place(group, key);
        let slot = &mut self.slots[slot];
        *slot = match *slot & COUNT_MAX {
            count if *slot & !COUNT_MAX == mark => mark | (count + 1).min(COUNT_MAX),
            0 => mark,
            _ => *slot - 1,
        };
    }

    /// Follows the number of live values: in a larger store a value must live longer to count as cold.
    pub fn fit(&mut self, live_bytes: u64) {
        let Some(values) = live_bytes.checked_div(self.value_bytes / 256) else { return };
        let wanted = (values / VALUES_PER_SLOT).clamp(SLOTS_MIN, SLOTS_MAX) as usize;
        while self.slots.len() < wanted {
            // Each key finds its slot again, in one half or the other.
            self.slots.extend_from_within(..);
        }
        if self.slots.len() > 3 * wanted {
            self.slots.truncate(wanted.next_power_of_two());
        }
    }
}

impl Engine {
    /// From now on the log may write cold values to segments of their own, which builds below level 2 cannot read.
    pub fn keep_cold_apart(self: &Arc<Self>) {
        let mut heat = self.heat.lock();
        if heat.slots.is_empty() {
            heat.slots = vec![0; SLOTS_MIN as usize];
            let engine = Arc::downgrade(self);
            let is_cold =
                move |group, payload: &Bytes| engine.upgrade().is_some_and(|e| e.note_entry(group, payload));
            self.shared.log.keep_cold_apart(Box::new(is_cold));
        }
    }

    /// Whether the first separated value of a command would be cold; none: it has none, or that makes no difference. An entry
    /// is hot or cold as a whole, so its commands should be alike.
    pub fn is_cold(&self, group: GroupId, command: &Command) -> Option<bool> {
        let Action::Write(mutations) = &command.action else { return None };
        let threshold = self.threshold(group)?;
        let put = mutations.iter().find(|m| m.op.value().is_some_and(|value| value.len() >= threshold))?;
        let heat = self.heat.lock();
        (!heat.slots.is_empty()).then(|| !heat.is_hot(group, &put.key))
    }

    /// Counts the writes of an entry. True: most of its bytes are cold values. Those that go into the index are garbage in the log
    /// after the next flush.
    fn note_entry(&self, group: GroupId, payload: &Bytes) -> bool {
        let Some(threshold) = self.threshold(group).filter(|bytes| payload.len() >= *bytes) else {
            return false;
        };
        let mut cold_bytes = 0;
        command::puts(payload, |key, value_len| {
            if value_len >= threshold {
                let mut heat = self.heat.lock();
                cold_bytes += if heat.is_hot(group, key) { 0 } else { value_len };
                heat.written(group, key, value_len);
            }
        });
        cold_bytes > payload.len() / 2
    }

    fn threshold(&self, group: GroupId) -> Option<usize> {
        Some(self.handle(group)?.index()?.threshold() as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::{ReplicaId, ShardId};

    const GROUP: GroupId = GroupId { shard: ShardId(1), replica: ReplicaId(1) };

    fn hot(heat: &Heat, keys: std::ops::Range<u32>) -> usize {
        keys.filter(|key| heat.is_hot(GROUP, &key.to_le_bytes())).count()
    }

    #[test]
    fn keys_are_hot_while_they_are_written_often_and_stay_so_when_the_table_grows() {
        let mut heat = Heat { slots: vec![0; 1024], value_bytes: 0 };
        for nth in 100..10_000u32 {
            [nth % 20, nth].iter().for_each(|key| heat.written(GROUP, &key.to_le_bytes(), 1_000));
        }
        let before = hot(&heat, 0..20);
        assert!(before >= 18 && hot(&heat, 9_000..10_000) < 50);
        heat.fit(4_000 * VALUES_PER_SLOT * 1_000);
        assert_eq!((heat.slots.len(), hot(&heat, 0..20)), (4096, before));
        (10_000..60_000u32).for_each(|key| heat.written(GROUP, &key.to_le_bytes(), 1_000));
        assert_eq!(hot(&heat, 0..20), 0);
    }
}
