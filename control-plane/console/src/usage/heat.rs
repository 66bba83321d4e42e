//! The load of a table by key range at one time: a column of its heat map.

use bytes::Bytes;
use std::sync::Arc;
use undb_proto::v1;

const RANGES_MAX: usize = 128;
const START_BYTES_MAX: usize = 64;

/// The load of each key range of a table.
#[derive(Clone, Debug, PartialEq)]
pub struct HeatColumn {
    /// At most 128 ranges, in key order. Each ends where the next begins.
    pub ranges: Arc<[HeatRange]>,
    /// One load for each range, or `None` if its shards had not reported.
    pub loads: Vec<Option<HeatLoad>>,
}

/// One or more adjacent shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeatRange {
    /// The first 64 bytes of the encoded key at which the range begins.
    pub start: Bytes,
    pub first_shard_id: u64,
    pub shards: u32,
}

/// The load of one key range.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct HeatLoad {
    pub reads_per_s: f32,
    pub writes_per_s: f32,
    pub bytes_per_s: f32,
}

impl HeatLoad {
    pub(super) fn from_array([reads_per_s, writes_per_s, bytes_per_s]: [f32; 3]) -> Self {
        Self { reads_per_s, writes_per_s, bytes_per_s }
    }

    pub(super) fn to_array(self) -> [f32; 3] {
        [self.reads_per_s, self.writes_per_s, self.bytes_per_s]
    }
}

impl HeatColumn {
    pub(super) fn from_report(reported: &[v1::RangeLoad]) -> Self {
        let range = |load: &v1::RangeLoad| {
            let start = load.range.as_ref().map_or(&[][..], |range| &range.start[..]);
            // A slice would keep the whole response in memory.
            let start = Bytes::copy_from_slice(&start[..start.len().min(START_BYTES_MAX)]);
            HeatRange { start, first_shard_id: load.first_shard_id, shards: load.shards }
        };
        let load = |load: &v1::RangeLoad| {
            let rates = [load.reads_per_s, load.writes_per_s, load.bytes_per_s].map(|rate| rate as f32);
            (load.shards_reported >= load.shards).then(|| HeatLoad::from_array(rates))
        };
        let reported = &reported[..reported.len().min(RANGES_MAX)];
        Self { ranges: reported.iter().map(range).collect(), loads: reported.iter().map(load).collect() }
    }
}

/// A weighted mean of columns. Loads of different ranges cannot be averaged, so a split or a merge starts the mean again.
#[derive(Clone, Default)]
pub(super) struct HeatMean {
    ranges: Option<Arc<[HeatRange]>>,
    /// The sums and the weight of each range.
    sums: Vec<([f64; 3], f64)>,
}

impl HeatMean {
    pub fn add(&mut self, column: &HeatColumn, weight: f64) {
        if !self
            .ranges
            .as_ref()
            .is_some_and(|ranges| Arc::ptr_eq(ranges, &column.ranges) || *ranges == column.ranges)
        {
            (self.ranges, self.sums) =
                (Some(column.ranges.clone()), vec![([0.0; 3], 0.0); column.loads.len()]);
        }
        for ((sums, total), load) in self.sums.iter_mut().zip(&column.loads) {
            let Some(load) = load else { continue };
            sums.iter_mut().zip(load.to_array()).for_each(|(sum, rate)| *sum += f64::from(rate) * weight);
            *total += weight;
        }
    }

    pub fn column(self) -> Option<HeatColumn> {
        let mean = |(sums, weight): &([f64; 3], f64)| {
            (*weight > 0.0).then(|| HeatLoad::from_array(sums.map(|sum| (sum / weight) as f32)))
        };
        Some(HeatColumn { ranges: self.ranges?, loads: self.sums.iter().map(mean).collect() })
    }
}
