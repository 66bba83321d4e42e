//! Shards that are ahead of the time, and the requests of `undb clock` (docs/internals/clocks.md).

use undb_meta::plan::View;
use undb_types::{Feature, STAMP_MAX, first_stamp_at, stamp_time_ms};

/// A shard that is ahead only counts its stamps up. This covers the writes that it takes after its last report.
const FLOOR_MARGIN_MS: u64 = 2_000;

/// The highest clocks that the replicas of a table have reported.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct ShardClocks {
    /// The replicated time, by which records expire.
    time_ms: u64,
    stamp: u64,
    /// The shard whose time or stamp is the latest.
    shard_id: u64,
}

impl ShardClocks {
    /// It includes the last reports of silent stores, because these clocks never go back.
    pub fn of(view: &View<'_>, table_id: u64) -> Self {
        let mut highest = Self::default();
        for shard in view.table_shards(table_id).iter().flat_map(|record| &record.shard) {
            for (_, report) in view.observations.reports_of(shard.shard_id) {
                highest.add(Self { time_ms: report.time_ms, stamp: report.stamp, shard_id: shard.shard_id });
            }
        }
        highest
    }

    fn add(&mut self, other: Self) {
        if other.latest_ms() > self.latest_ms() {
            self.shard_id = other.shard_id;
        }
        (self.time_ms, self.stamp) = (self.time_ms.max(other.time_ms), self.stamp.max(other.stamp));
    }

    fn latest_ms(&self) -> u64 {
        self.time_ms.max(stamp_time_ms(self.stamp))
    }
}

/// Returns what the next table with this table's name must exceed, in addition to the time. It is 0 below level 5.
pub(super) fn version_floor(view: &View<'_>, table_id: u64) -> u64 {
    if !view.state.allows(Feature::VersionFloors) {
        return 0;
    }
    let stamp = ShardClocks::of(view, table_id).stamp.clamp(1, STAMP_MAX);
    let is_ahead = stamp_time_ms(stamp) > view.clock_ms();
    if is_ahead { stamp + first_stamp_at(FLOOR_MARGIN_MS) } else { stamp }
}
