//! The records of the history table. Numbers are big-endian.
//!
//! ```text
//! hash key   table/ID | store/ID | cluster/NAME
//! sort key   kind:u8 period:u32       kind m: 12 five-minute points; the period counts hours since 1970
//!                                     kind h: 24 hourly points; the period counts days
//!                                     kind k: 12 five-minute heat columns; the period counts hours
//! points     version:u8 columns:u8, then for each column one of
//!              0 value:f32 (every point) | 1 f32 for each point | 2 bfloat16 for each point
//! heat       version:u8, then for each column one of
//!              0 (a gap) | 1 count:u8 range... load... | 2 load... (the ranges of the column before)
//! range      length:u8 start first_shard_id:u64 shards:u32
//! load       reads, writes and bytes per second as bfloat16
//! ```
//! NaN is a gap. A bfloat16 is the upper half of an f32, which is exact to 0.4 %; stores report load only to within 12 %.
//! A reader ignores columns that it does not know and bytes at the end, so adding either needs no new version.

use super::super::frame::{COLUMNS, GAP, Subject, Values};
use super::super::heat::{HeatColumn, HeatLoad, HeatRange};
use bytes::{Buf, BufMut, Bytes, TryGetError};
use std::sync::Arc;
use undb_sdk::Key;

const VERSION: u8 = 1;
const CONSTANT: u8 = 0;
const FULL_PRECISION: u8 = 1;
const HALF_PRECISION: u8 = 2;
const NO_COLUMN: u8 = 0;
const NEW_RANGES: u8 = 1;
const SAME_RANGES: u8 = 2;
/// Of a table, only the size has full precision. That keeps its history under 250 KB.
const TABLE_HALF_PRECISION_FROM: usize = 1;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::usage) enum FormatError {
    #[error(
        "some history has format version {0}, but this build reads only version {VERSION}; use a newer build to read it"
    )]
    Newer(u8),
    #[error("some history is corrupt, and is shown as a gap")]
    Corrupt,
}

impl From<TryGetError> for FormatError {
    fn from(_: TryGetError) -> Self {
        Self::Corrupt
    }
}

pub(super) fn key(subject: &Subject, kind: u8, period: u64) -> Key {
    let hash = match subject {
        Subject::Table(id) => format!("table/{id}"),
        Subject::Store(id) => format!("store/{id}"),
        Subject::StoreCluster(name) => format!("cluster/{name}"),
    };
    let mut sort = vec![kind];
    sort.put_u32(u32::try_from(period).unwrap_or(u32::MAX));
    Key::new(hash, sort)
}

pub(super) fn period_of(key: &Key) -> Result<u64, FormatError> {
    Ok(u64::from(key.sort.get(1..).unwrap_or_default().try_get_u32()?))
}

pub(super) fn encode_points(subject: &Subject, points: &[Values]) -> Bytes {
    let mut out = vec![VERSION, COLUMNS as u8];
    for column in 0..COLUMNS {
        let values =
            || points.iter().map(|point| point[column]).map(|v| if v.is_nan() { f32::NAN } else { v });
        let first = values().next().unwrap_or(f32::NAN);
        if values().all(|value| value.to_bits() == first.to_bits()) {
            out.put_u8(CONSTANT);
            out.put_f32(first);
        } else if matches!(subject, Subject::Table(_)) && column >= TABLE_HALF_PRECISION_FROM {
            out.put_u8(HALF_PRECISION);
            values().for_each(|value| put_half(&mut out, value));
        } else {
            out.put_u8(FULL_PRECISION);
            values().for_each(|value| out.put_f32(value));
        }
    }
    out.into()
}

pub(super) fn decode_points(mut record: &[u8], len: usize) -> Result<Vec<Values>, FormatError> {
    check_version(&mut record)?;
    let mut points = vec![GAP; len];
    for column in 0..usize::from(record.try_get_u8()?).min(COLUMNS) {
        let encoding = record.try_get_u8()?;
        let constant = if encoding == CONSTANT { record.try_get_f32()? } else { f32::NAN };
        for point in &mut points {
            point[column] = match encoding {
                CONSTANT => constant,
                FULL_PRECISION => record.try_get_f32()?,
                HALF_PRECISION => get_half(&mut record)?,
                _ => return Err(FormatError::Corrupt),
            };
        }
    }
    Ok(points)
}

pub(super) fn encode_heat(columns: &[Option<HeatColumn>]) -> Bytes {
    let (mut out, mut previous) = (vec![VERSION], None);
    for column in columns {
        let Some(HeatColumn { ranges, loads }) = column else {
            out.put_u8(NO_COLUMN);
            continue;
        };
        if previous.replace(ranges) == Some(ranges) {
            out.put_u8(SAME_RANGES);
        } else {
            // A column has at most 128 ranges, and a start at most 64 bytes.
            out.extend([NEW_RANGES, ranges.len() as u8]);
            for range in ranges.iter() {
                out.put_u8(range.start.len() as u8);
                out.put_slice(&range.start);
                out.put_u64(range.first_shard_id);
                out.put_u32(range.shards);
            }
        }
        let rates = loads.iter().flat_map(|load| load.map_or([f32::NAN; 3], HeatLoad::to_array));
        rates.for_each(|rate| put_half(&mut out, rate));
    }
    out.into()
}

pub(super) fn decode_heat(mut record: &[u8], len: usize) -> Result<Vec<Option<HeatColumn>>, FormatError> {
    check_version(&mut record)?;
    let (mut columns, mut previous) = (Vec::with_capacity(len), None);
    for _ in 0..len {
        let ranges: Arc<[HeatRange]> = match record.try_get_u8()? {
            NO_COLUMN => {
                columns.push(None);
                continue;
            }
            NEW_RANGES => {
                (0..record.try_get_u8()?).map(|_| get_range(&mut record)).collect::<Result<_, _>>()?
            }
            SAME_RANGES => previous.take().ok_or(FormatError::Corrupt)?,
            _ => return Err(FormatError::Corrupt),
        };
        let loads = ranges.iter().map(|_| get_load(&mut record)).collect::<Result<_, _>>()?;
        previous = Some(ranges.clone());
        columns.push(Some(HeatColumn { ranges, loads }));
    }
    Ok(columns)
}

fn get_range(record: &mut &[u8]) -> Result<HeatRange, FormatError> {
    let mut start = vec![0; usize::from(record.try_get_u8()?)];
    record.try_copy_to_slice(&mut start)?;
    Ok(HeatRange {
        start: start.into(),
        first_shard_id: record.try_get_u64()?,
        shards: record.try_get_u32()?,
    })
}

fn get_load(record: &mut &[u8]) -> Result<Option<HeatLoad>, FormatError> {
    let rates = [get_half(record)?, get_half(record)?, get_half(record)?];
    Ok(rates.iter().all(|rate| rate.is_finite()).then(|| HeatLoad::from_array(rates)))
}

fn check_version(record: &mut &[u8]) -> Result<(), FormatError> {
    match record.try_get_u8()? {
        VERSION => Ok(()),
        0 => Err(FormatError::Corrupt),
        newer => Err(FormatError::Newer(newer)),
    }
}

fn put_half(out: &mut Vec<u8>, value: f32) {
    out.put_u16((value.to_bits().saturating_add(0x8000) >> 16) as u16);
}

fn get_half(record: &mut &[u8]) -> Result<f32, FormatError> {
    Ok(f32::from_bits(u32::from(record.try_get_u16()?) << 16))
}

#[cfg(test)]
mod tests {
    use super::super::super::frame::Metric;
    use super::super::Tier;
    use super::*;

    /// Returns the record of that name in the golden file.
    fn golden(name: &str) -> Vec<u8> {
        let text = include_str!("../../../tests/golden/history-v1.hex");
        let hex = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect(name);
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
    }

    fn bits(points: &[Values]) -> Vec<[u32; COLUMNS]> {
        points.iter().map(|point| point.map(f32::to_bits)).collect()
    }

    #[test]
    fn points_of_version_1_are_written_and_read_as_released() {
        use Metric::*;
        let (store, store_cluster) = (Subject::Store(3), Subject::StoreCluster("fast".into()));
        let all = [
            LiveBytes,
            LiveKeys,
            ReadsPerSecond,
            WritesPerSecond,
            RequestsPerSecond,
            BytesPerSecond,
            WriteBytesPerSecond,
            RefusedPerSecond,
            DiskBytes,
            CapacityBytes,
            CpuCores,
            CpuLimitCores,
            MemoryBytes,
            Stores,
            SpaceAmplification,
        ];
        for (name, subject) in
            [("table/17", Subject::Table(17)), ("store/3", store), ("cluster/fast", store_cluster)]
        {
            // The value tells the metric and the point. One point is a gap, and one metric is constant.
            let point = |at: usize| {
                let value = |metric| match all.iter().position(|known| *known == metric)? {
                    0 => Some(1e9),
                    number => (at != 5).then_some((16 * number + at) as f64),
                };
                subject.clone().row(value).1
            };
            let points: Vec<Values> = (0..12).map(point).collect();
            assert_eq!(encode_points(&subject, &points), golden(name), "{name}");
            assert_eq!(bits(&decode_points(&golden(name), 12).expect(name)), bits(&points));
            assert_eq!(key(&subject, Tier::Hourly.kind(), 0x5152), Key::from((name, "h\0\0QR")));
        }
        assert_eq!([Tier::FiveMinutes.kind(), super::super::HEAT], *b"mk");
    }

    #[test]
    fn heat_of_version_1_is_written_and_read_as_released() {
        let range = |start: &'static str, first_shard_id| HeatRange {
            start: start.into(),
            first_shard_id,
            shards: 2,
        };
        let load = Some(HeatLoad::from_array([1.0, 2.0, 1024.0]));
        let whole = Some(HeatColumn { ranges: [range("", 7)].into(), loads: vec![load] });
        let split =
            Some(HeatColumn { ranges: [range("", 7), range("m", 9)].into(), loads: vec![None, load] });
        let mut columns = vec![whole.clone(), None, whole, split];
        columns.resize(12, None);
        assert_eq!(encode_heat(&columns), golden("heat"));
        assert_eq!(decode_heat(&golden("heat"), 12), Ok(columns));
    }

    #[test]
    fn a_truncated_or_newer_record_is_refused() {
        let (points, heat) = (golden("table/17"), golden("heat"));
        assert!(
            (0..points.len())
                .all(|len| decode_points(&points[..len], 12).err() == Some(FormatError::Corrupt))
        );
        assert!((0..heat.len()).all(|len| decode_heat(&heat[..len], 12) == Err(FormatError::Corrupt)));
        assert_eq!(decode_points(&[2, 0], 12).err(), Some(FormatError::Newer(2)));
        assert_eq!(decode_heat(&[2], 12), Err(FormatError::Newer(2)));
    }

    #[test]
    fn the_whole_history_of_a_table_whose_values_always_change_takes_at_most_250_kb() {
        let subject = Subject::Table(u64::from(u32::MAX));
        let bytes = |tier: Tier| {
            let point = |at: usize| subject.clone().row(|_| Some(1000.0 * at as f64)).1;
            let record =
                encode_points(&subject, &(0..tier.points_per_record()).map(point).collect::<Vec<_>>());
            let key =
                key(&subject, tier.kind(), 0).encode(undb_sdk::Partitioning::Range).expect("a short key");
            (tier.retention_ms() / tier.period_ms() + 1) * (key.len() + record.len()) as u64
        };
        let total = bytes(Tier::FiveMinutes) + bytes(Tier::Hourly);
        assert!(total <= 250_000, "{total}");
    }
}
