//! Since when a shard has blocked. The gate sees two moments of each question; who asks again and again wants to know
//! whether a store has been silent for a second or for a minute.

use std::collections::BTreeMap;
use undb_meta::gate::Blocking;

/// A cause that no answer has named for so long may have ended meanwhile.
const FORGOTTEN_MS: u64 = 30_000;

/// By shard and reason: when it was first named, and when last. At most ten an answer are added.
#[derive(Debug, Default)]
pub(super) struct Since(BTreeMap<(u64, String), (u64, u64)>);

impl Since {
    /// Dates each back to when it was first named.
    pub fn date(&mut self, blocking: &mut [Blocking], now_ms: u64) {
        self.0.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) < FORGOTTEN_MS);
        for shard in blocking {
            let Some(since_ms) = &mut shard.since_ms else { continue };
            let known =
                self.0.entry((shard.shard_id, shard.reason.to_string())).or_insert((*since_ms, now_ms));
            (*since_ms, known.1) = (known.0, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_meta::gate::Reason;

    #[test]
    fn a_cause_keeps_its_first_time_while_it_is_named_again() {
        let mut since = Since::default();
        let mut ask = |reason, now_ms| {
            let (table, range) = (String::new(), undb_proto::v1::KeyRange::default());
            let mut blocking = [Blocking { shard_id: 7, table, range, reason, since_ms: Some(now_ms) }];
            since.date(&mut blocking, now_ms);
            blocking[0].since_ms
        };
        for now_ms in [1_000, 21_000, 41_000, 61_000] {
            assert_eq!(ask(Reason::StoreSilent(3), now_ms), Some(1_000));
        }
        assert_eq!(ask(Reason::StoreSilent(4), 62_000), Some(62_000), "another store");
        assert_eq!(ask(Reason::StoreSilent(3), 100_000), Some(100_000), "nobody knows what was between");
    }
}
