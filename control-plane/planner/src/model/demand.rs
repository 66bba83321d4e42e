//! What the tables of a StoreCluster need. CPU is summed hour by hour, so that a placement is tested by replaying history.

use super::{REPLICATION_MAX, Table};
use crate::forecast::{DailyPeaks, history_start};
use crate::{HISTORY_DAYS, Hour, PEAK_MARGIN, Series};

/// The history starts and ends within a day, so it touches one calendar day more than it is long.
const PROFILE_HOURS: usize = (HISTORY_DAYS as usize + 1) * 24;

/// The CPU use of a table.
#[derive(Clone, Copy)]
pub(crate) enum Load<'a> {
    /// The table has at least a week of history.
    Hourly(&'a Series),
    /// The table has less history, and is assumed to keep its present use around the clock.
    Constant(f64),
}

/// The summed demand of some tables. Arrays are indexed by replication factor.
#[derive(Clone)]
pub(crate) struct Demand {
    now: Hour,
    tables: [i64; REPLICATION_MAX + 1],
    /// The live bytes of all replicas, at present and at the end of the horizon.
    bytes_now: [i128; REPLICATION_MAX + 1],
    bytes_ahead: [i128; REPLICATION_MAX + 1],
    /// Cores for each hour, from the midnight before the start of the history.
    hourly_cores: [f64; PROFILE_HOURS],
    constant_cores: f64,
}

/// The figures of a [`Demand`] that are compared with a capacity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    /// The live bytes of all replicas, indexed by replication factor.
    pub bytes: [f64; REPLICATION_MAX + 1],
    pub peak_cores: f64,
    /// The highest replication factor, which is the fewest stores.
    pub stores_min: u32,
}

impl Demand {
    pub fn new(now: Hour) -> Self {
        Self {
            now,
            tables: Default::default(),
            bytes_now: Default::default(),
            bytes_ahead: Default::default(),
            hourly_cores: [0.0; PROFILE_HOURS],
            constant_cores: 0.0,
        }
    }

    pub fn add(&mut self, table: &Table<'_>) {
        self.change(table, 1);
    }

    pub fn remove(&mut self, table: &Table<'_>) {
        self.change(table, -1);
    }

    /// The need at the end of the horizon.
    pub fn need(&self) -> Need {
        let mut peaks = DailyPeaks::default();
        for day in self.hourly_cores.chunks(24) {
            peaks.add(day.iter().copied().fold(0.0, f64::max));
        }
        Need {
            bytes: self.bytes_ahead.map(|bytes| bytes as f64),
            peak_cores: PEAK_MARGIN * (peaks.expected() + self.constant_cores.max(0.0)),
            stores_min: self.tables.iter().rposition(|tables| *tables > 0).unwrap_or(0) as u32,
        }
    }

    /// The need with the tables' present sizes.
    pub fn need_now(&self) -> Need {
        Need { bytes: self.bytes_now.map(|bytes| bytes as f64), ..self.need() }
    }

    pub fn need_with(&self, table: &Table<'_>) -> Need {
        let mut changed = self.clone();
        changed.add(table);
        changed.need()
    }

    pub fn need_without(&self, table: &Table<'_>) -> Need {
        let mut changed = self.clone();
        changed.remove(table);
        changed.need()
    }

    fn change(&mut self, table: &Table<'_>, sign: i8) {
        let (factor, replicas) =
            (table.replication as usize, i128::from(sign) * i128::from(table.replication));
        self.tables[factor] += i64::from(sign);
        self.bytes_now[factor] += replicas * i128::from(table.size.live_bytes);
        self.bytes_ahead[factor] += replicas * i128::from(table.bytes_ahead);
        match table.load {
            Load::Constant(cores) => self.constant_cores += f64::from(sign) * cores,
            Load::Hourly(series) => {
                let start = history_start(self.now);
                let (first, values) = series.slice(start, self.now);
                let sums = self.hourly_cores.iter_mut().skip(first.since(Hour(start.0 / 24 * 24)) as usize);
                for (sum, cores) in sums.zip(values) {
                    // `max` turns a gap into 0, which leaves the peaks to the hours that are known.
                    *sum += f64::from(sign) * f64::from(cores.max(0.0));
                }
            }
        }
    }
}
