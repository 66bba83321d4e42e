//! The stored history. `format` defines its records, and `table` opens the system table that holds them.
//!
//! A save reads the records of the current hour and day, adds the new points, and writes the records back. It can therefore
//! be repeated after any failure, and continues the records that an earlier process has written. Records expire by TTL.

mod format;
mod table;

pub(super) use table::HistoryTable;

use super::frame::{Frame, GAP, Mean, Subject, Values};
use super::heat::HeatColumn;
use super::{DAY_MS, HOUR_MS, POINT_MS};
use bytes::Bytes;
use format::FormatError;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use undb_sdk::{Key, PutOptions, ScanOptions, Span};

/// The kind of the records that hold heat columns. They have the periods and the retention of [`Tier::FiveMinutes`].
const HEAT: u8 = b'k';
const SUBJECTS_PER_BATCH: usize = 256;
const HEAT_TABLES_PER_BATCH: usize = 16;

/// The reason why history cannot be read or saved.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The cluster is unavailable, or has refused a request.
    #[error(transparent)]
    Cluster(#[from] undb_sdk::Error),
    /// The name of the history table belongs to a user's table.
    #[error(
        "table {0} exists, but does not hold usage history; set history_table in the planner's configuration to \
         another name"
    )]
    NameTaken(String),
}

/// A resolution at which history is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tier {
    FiveMinutes,
    Hourly,
}

impl Tier {
    pub fn step_ms(self) -> u64 {
        if self == Self::Hourly { HOUR_MS } else { POINT_MS }
    }

    pub fn retention_ms(self) -> u64 {
        if self == Self::Hourly { 400 * DAY_MS } else { 8 * DAY_MS }
    }

    /// The time that one record covers.
    fn period_ms(self) -> u64 {
        if self == Self::Hourly { DAY_MS } else { HOUR_MS }
    }

    fn kind(self) -> u8 {
        if self == Self::Hourly { b'h' } else { b'm' }
    }

    fn points_per_record(self) -> usize {
        (self.period_ms() / self.step_ms()) as usize
    }

    /// The position of a time within its record.
    fn index(self, at_ms: u64) -> usize {
        (at_ms % self.period_ms() / self.step_ms()) as usize
    }

    /// The time for which the record of `at_ms` must still be kept.
    fn ttl(self, at_ms: u64, now_ms: u64) -> Duration {
        let start_ms = at_ms / self.period_ms() * self.period_ms();
        Duration::from_millis(
            (self.period_ms() + self.retention_ms()).saturating_sub(now_ms.saturating_sub(start_ms)),
        )
    }
}

/// Points that were read, each with the time at which it begins.
pub(super) struct Stored<T> {
    pub points: Vec<(u64, T)>,
    /// The reason why some points are missing, if there is one.
    pub error: Option<String>,
}

impl<T> Stored<T> {
    pub fn failed(error: Option<String>) -> Self {
        Self { points: Vec::new(), error }
    }
}

type Put = (Key, Bytes, Duration);

pub(super) enum Storage {
    Table(undb_sdk::Table),
    /// Records in memory never expire.
    Memory(Mutex<BTreeMap<Key, Bytes>>),
}

impl Storage {
    pub fn in_memory() -> Self {
        Self::Memory(Mutex::default())
    }

    /// Saves five-minute points, which must be in the order of their times.
    pub async fn save(&self, points: &[Arc<Frame>], now_ms: u64) -> Result<(), HistoryError> {
        for hour in points.chunk_by(is_same_hour) {
            let (subjects, table_ids) = subjects_of(hour);
            for subjects in subjects.chunks(SUBJECTS_PER_BATCH) {
                self.save_points(hour, subjects, now_ms).await?;
            }
            for table_ids in table_ids.chunks(HEAT_TABLES_PER_BATCH) {
                self.save_heat(hour, table_ids, now_ms).await?;
            }
        }
        Ok(())
    }

    async fn save_points(
        &self,
        hour: &[Arc<Frame>],
        subjects: &[Subject],
        now_ms: u64,
    ) -> Result<(), HistoryError> {
        let (fine, coarse, at_ms) = (Tier::FiveMinutes, Tier::Hourly, hour[0].from_ms);
        let key = |subject: &Subject, tier: Tier| format::key(subject, tier.kind(), at_ms / tier.period_ms());
        let keys: Vec<Key> =
            subjects.iter().flat_map(|subject| [key(subject, fine), key(subject, coarse)]).collect();
        let (records, mut puts) = (self.get(keys).await?, Vec::new());
        for (subject, records) in subjects.iter().zip(records.as_chunks::<2>().0) {
            let open = |record, tier: Tier| reopen(record, tier, format::decode_points, GAP);
            let (Some(mut points), Some(mut hours)) = (open(&records[0], fine), open(&records[1], coarse))
            else {
                continue;
            };
            for (at_ms, values) in
                hour.iter().filter_map(|point| Some((point.from_ms, point.values(subject)?)))
            {
                let known = points[fine.index(at_ms)].iter_mut().zip(values).filter(|(_, new)| !new.is_nan());
                known.for_each(|(stored, new)| *stored = *new);
            }
            let mut mean = Mean::default();
            points.iter().for_each(|point| mean.add(point, 1.0));
            hours[coarse.index(at_ms)] = mean.values();
            for (tier, points) in [(fine, points), (coarse, hours)] {
                puts.push((
                    key(subject, tier),
                    format::encode_points(subject, &points),
                    tier.ttl(at_ms, now_ms),
                ));
            }
        }
        self.put(puts).await
    }

    async fn save_heat(
        &self,
        hour: &[Arc<Frame>],
        table_ids: &[u64],
        now_ms: u64,
    ) -> Result<(), HistoryError> {
        let (tier, at_ms) = (Tier::FiveMinutes, hour[0].from_ms);
        let key = |table_id: u64| format::key(&Subject::Table(table_id), HEAT, at_ms / tier.period_ms());
        let keys: Vec<Key> = table_ids.iter().copied().map(key).collect();
        let (records, mut puts) = (self.get(keys).await?, Vec::new());
        for (table_id, record) in table_ids.iter().zip(&records) {
            let Some(mut columns) = reopen(record, tier, format::decode_heat, None) else { continue };
            for (at_ms, column) in
                hour.iter().filter_map(|point| Some((point.from_ms, point.heat.get(table_id)?)))
            {
                columns[tier.index(at_ms)] = Some(column.clone());
            }
            puts.push((key(*table_id), format::encode_heat(&columns), tier.ttl(at_ms, now_ms)));
        }
        self.put(puts).await
    }

    /// Returns the points of a subject that overlap a time range.
    pub async fn points(
        &self,
        subject: &Subject,
        tier: Tier,
        from_ms: u64,
        until_ms: u64,
    ) -> Result<Stored<Values>, HistoryError> {
        let key = |at_ms: u64| format::key(subject, tier.kind(), at_ms / tier.period_ms());
        let records =
            self.scan(key(from_ms), key(until_ms.max(from_ms).saturating_add(tier.period_ms()))).await?;
        Ok(unpack(&records, tier, format::decode_points, from_ms, until_ms))
    }

    /// Returns the heat columns of a table that overlap a time range.
    pub async fn heat(
        &self,
        table_id: u64,
        from_ms: u64,
        until_ms: u64,
    ) -> Result<Stored<HeatColumn>, HistoryError> {
        let tier = Tier::FiveMinutes;
        let key = |at_ms: u64| format::key(&Subject::Table(table_id), HEAT, at_ms / tier.period_ms());
        let records =
            self.scan(key(from_ms), key(until_ms.max(from_ms).saturating_add(tier.period_ms()))).await?;
        let Stored { points, error } = unpack(&records, tier, format::decode_heat, from_ms, until_ms);
        Ok(Stored {
            points: points.into_iter().filter_map(|(at_ms, column)| Some((at_ms, column?))).collect(),
            error,
        })
    }

    async fn get(&self, keys: Vec<Key>) -> Result<Vec<Option<Bytes>>, HistoryError> {
        Ok(match self {
            Self::Table(table) => {
                table.get_many(keys).await?.into_iter().map(|found| Some(found?.value)).collect()
            }
            Self::Memory(records) => keys.iter().map(|key| records.lock().get(key).cloned()).collect(),
        })
    }

    async fn put(&self, puts: Vec<Put>) -> Result<(), HistoryError> {
        match self {
            Self::Table(table) => {
                let with_options = |(key, value, ttl): Put| (key, value, PutOptions::new().ttl(ttl));
                let puts: Vec<_> = puts.into_iter().map(with_options).collect();
                table.put_many(puts).await.into_iter().try_for_each(|result| result.map(drop))?;
            }
            Self::Memory(records) => {
                records.lock().extend(puts.into_iter().map(|(key, value, _)| (key, value)))
            }
        }
        Ok(())
    }

    /// Returns the records from `from` up to but excluding `until`. Both have the same hash key.
    async fn scan(&self, from: Key, until: Key) -> Result<Vec<(Key, Bytes)>, HistoryError> {
        let mut found = Vec::new();
        match self {
            Self::Table(table) => {
                let mut scan = table.scan(ScanOptions::over(Span::SortBetween(
                    from.hash,
                    from.sort,
                    Some(until.sort),
                )))?;
                while let Some(page) = scan.next_page().await? {
                    found.extend(page.into_iter().map(|(key, record)| (key, record.value)));
                }
            }
            Self::Memory(records) => {
                found.extend(
                    records.lock().range(from..until).map(|(key, value)| (key.clone(), value.clone())),
                );
            }
        }
        Ok(found)
    }
}

type Decode<T> = fn(&[u8], usize) -> Result<Vec<T>, FormatError>;

fn is_same_hour(a: &Arc<Frame>, b: &Arc<Frame>) -> bool {
    a.from_ms / HOUR_MS == b.from_ms / HOUR_MS
}

/// Returns the subjects that have values in `points`, and the ids of the tables that have heat columns.
fn subjects_of(points: &[Arc<Frame>]) -> (Vec<Subject>, Vec<u64>) {
    let rows = points.iter().flat_map(|point| &point.rows);
    let known = rows.filter(|(_, values)| values.iter().any(|value| !value.is_nan()));
    let subjects: BTreeSet<&Subject> = known.map(|(subject, _)| subject).collect();
    let table_ids: BTreeSet<u64> = points.iter().flat_map(|point| point.heat.keys().copied()).collect();
    (subjects.into_iter().cloned().collect(), table_ids.into_iter().collect())
}

/// Returns the points to which a save adds, or `None` if a newer version wrote the record and it must be left alone.
fn reopen<T: Clone>(record: &Option<Bytes>, tier: Tier, decode: Decode<T>, gap: T) -> Option<Vec<T>> {
    match record.as_ref().map(|record| decode(record, tier.points_per_record())) {
        Some(Ok(points)) => Some(points),
        Some(Err(FormatError::Newer(_))) => None,
        Some(Err(FormatError::Corrupt)) | None => Some(vec![gap; tier.points_per_record()]),
    }
}

fn unpack<T>(
    records: &[(Key, Bytes)],
    tier: Tier,
    decode: Decode<T>,
    from_ms: u64,
    until_ms: u64,
) -> Stored<T> {
    let mut stored = Stored::failed(None);
    for (key, record) in records {
        match format::period_of(key)
            .and_then(|period| Ok((period, decode(record, tier.points_per_record())?)))
        {
            Ok((period, points)) => {
                let times = (0..).map(|index: u64| period * tier.period_ms() + index * tier.step_ms());
                let is_asked = |(at_ms, _): &(u64, T)| at_ms + tier.step_ms() > from_ms && *at_ms < until_ms;
                stored.points.extend(times.zip(points).filter(is_asked));
            }
            Err(error) => stored.error = Some(error.to_string()),
        }
    }
    stored
}
