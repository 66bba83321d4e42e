//! The values of all subjects over one interval, and their means.

use super::heat::{HeatColumn, HeatMean};
use std::collections::BTreeMap;

pub(super) const COLUMNS: usize = 10;

/// The values of one subject, in the order of [`Subject::columns`]. NaN is a gap.
pub(super) type Values = [f32; COLUMNS];

pub(super) const GAP: Values = [f32::NAN; COLUMNS];

/// Something that has a history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Table(u64),
    Store(u64),
    StoreCluster(String),
}

/// A quantity that is recorded. Each kind of subject has only some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// Keys and values. For a table or a StoreCluster this counts one replica, and for a store all its replicas.
    LiveBytes,
    LiveKeys,
    ReadsPerSecond,
    WritesPerSecond,
    /// Reads plus writes.
    RequestsPerSecond,
    BytesPerSecond,
    WriteBytesPerSecond,
    RefusedPerSecond,
    DiskBytes,
    CapacityBytes,
    CpuCores,
    CpuLimitCores,
    MemoryBytes,
    /// The number of stores, in any state.
    Stores,
    /// Disk bytes per live byte.
    SpaceAmplification,
}

impl Subject {
    /// IMPORTANT: the order is part of the stored format. Add new columns at the end.
    fn columns(&self) -> &'static [Metric] {
        use Metric::*;
        match self {
            Self::Table(_) => &[
                LiveBytes,
                LiveKeys,
                ReadsPerSecond,
                WritesPerSecond,
                BytesPerSecond,
                WriteBytesPerSecond,
                RefusedPerSecond,
                CpuCores,
            ],
            Self::Store(_) => &[
                LiveBytes,
                DiskBytes,
                CapacityBytes,
                CpuCores,
                CpuLimitCores,
                MemoryBytes,
                RequestsPerSecond,
            ],
            Self::StoreCluster(_) => &[
                LiveBytes,
                DiskBytes,
                CapacityBytes,
                CpuCores,
                CpuLimitCores,
                MemoryBytes,
                ReadsPerSecond,
                WritesPerSecond,
                Stores,
                SpaceAmplification,
            ],
        }
    }

    /// Builds a row from a function that returns `None` for a gap.
    pub(super) fn row(self, value: impl Fn(Metric) -> Option<f64>) -> (Self, Values) {
        let mut values = GAP;
        for (slot, metric) in values.iter_mut().zip(self.columns()) {
            *slot = value(*metric).map_or(f32::NAN, |value| value as f32);
        }
        (self, values)
    }

    /// Returns one metric of a row, or `None` for a gap.
    pub(super) fn value(&self, values: &Values, metric: Metric) -> Option<f64> {
        match self.columns().iter().position(|column| *column == metric) {
            Some(column) => Some(f64::from(values[column])).filter(|value| value.is_finite()),
            None if metric == Metric::RequestsPerSecond => Some(
                self.value(values, Metric::ReadsPerSecond)? + self.value(values, Metric::WritesPerSecond)?,
            ),
            None => None,
        }
    }
}

/// A sample, or the mean of the samples of five minutes. It covers the time from `from_ms` up to but excluding `until_ms`.
#[derive(Debug, Default)]
pub(super) struct Frame {
    pub from_ms: u64,
    pub until_ms: u64,
    /// Sorted by subject.
    pub rows: Vec<(Subject, Values)>,
    /// By table id.
    pub heat: BTreeMap<u64, HeatColumn>,
}

impl Frame {
    /// Returns the mean of `frames`, which must be in the order of their times.
    pub fn mean<'a>(frames: impl Iterator<Item = &'a Frame>, from_ms: u64, until_ms: u64) -> Self {
        let (mut rows, mut heat) = (BTreeMap::<&Subject, Mean>::new(), BTreeMap::<u64, HeatMean>::new());
        for frame in frames {
            for (subject, values) in &frame.rows {
                rows.entry(subject).or_default().add(values, 1.0);
            }
            for (table_id, column) in &frame.heat {
                heat.entry(*table_id).or_default().add(column, 1.0);
            }
        }
        Self {
            from_ms,
            until_ms,
            rows: rows.into_iter().map(|(subject, mean)| (subject.clone(), mean.values())).collect(),
            heat: heat.into_iter().filter_map(|(table_id, mean)| Some((table_id, mean.column()?))).collect(),
        }
    }

    /// The time of a sample.
    pub fn last_ms(&self) -> u64 {
        self.until_ms.saturating_sub(1)
    }

    pub fn values(&self, subject: &Subject) -> Option<&Values> {
        let at = self.rows.binary_search_by(|(known, _)| known.cmp(subject)).ok()?;
        Some(&self.rows[at].1)
    }

    /// Estimates the memory that the frame uses. Frames share the key ranges of their heat columns until those change.
    pub fn memory_bytes(&self) -> usize {
        let heat = self.heat.values().map(|column| size_of::<HeatColumn>() + size_of_val(&column.loads[..]));
        size_of::<Self>() + size_of_val(&self.rows[..]) + heat.sum::<usize>()
    }
}

/// A weighted mean of each column, which skips gaps.
#[derive(Clone, Default)]
pub(super) struct Mean {
    sums: [f64; COLUMNS],
    weights: [f64; COLUMNS],
}

impl Mean {
    pub fn add(&mut self, values: &Values, weight: f64) {
        for (column, value) in values.iter().enumerate().filter(|(_, value)| value.is_finite()) {
            self.sums[column] += f64::from(*value) * weight;
            self.weights[column] += weight;
        }
    }

    pub fn values(&self) -> Values {
        std::array::from_fn(|column| match self.weights[column] > 0.0 {
            true => (self.sums[column] / self.weights[column]) as f32,
            false => f32::NAN,
        })
    }
}
