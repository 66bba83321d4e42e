//! The numbers of keys that INFO reports. Clients send INFO whenever they connect, so counting must be cheap.
//!
//! A small table is counted exactly at every call. A larger table is estimated from its first records and from the stores'
//! numbers of records, and the estimate is reused for some seconds.

use crate::Failure;
use crate::keyspace::{Keyspace, Walk};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// A sample ends after two full pages of records, or after this many pages of any length.
const SAMPLE_PAGES: usize = 16;
const PAGE_RECORDS: usize = 1000;
const ESTIMATE_AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    pub keys: u64,
    /// The keys that have an expiry.
    pub expiring: u64,
    /// Their average time to live.
    pub ttl_ms: u64,
}

/// The latest count of each table.
#[derive(Default)]
pub struct KeyCounts {
    /// With the time until which the count is reused. Leaf lock.
    latest: Mutex<HashMap<String, (KeyCount, Instant)>>,
}

impl KeyCounts {
    /// Returns the latest count, however old it is.
    pub fn latest(&self, table: &str) -> Option<KeyCount> {
        self.latest.lock().get(table).map(|(count, _)| *count)
    }

    /// Counts the keys of a whole table.
    pub async fn count(&self, table: &str, keys: &dyn Keyspace, own_ms: u64) -> Result<KeyCount, Failure> {
        let known = self.latest.lock().get(table).copied();
        if let Some((count, _)) = known.filter(|(_, until)| Instant::now() < *until) {
            return Ok(count);
        }
        let (Sample { mut count, is_complete, .. }, mut until) =
            (sample(keys, Walk::tops, own_ms).await?, Instant::now());
        if !is_complete {
            // The share of keys among the records needs a sample that skips no fields or pages.
            let sample = sample(keys, Walk::keys, own_ms).await?;
            count = sample.count.scaled(sample.records as u64, keys.sdk_table()?.estimate_records().await?);
            until += ESTIMATE_AGE_MAX;
        }
        self.latest.lock().insert(table.to_owned(), (count, until));
        Ok(count)
    }
}

impl KeyCount {
    /// Extrapolates the count of a sample to all records. If the sample is empty, every record is taken for a key.
    fn scaled(self, sampled: u64, all: u64) -> Self {
        if sampled == 0 {
            return Self { keys: all, ..self };
        }
        let scale =
            |count: u64| (u128::from(count) * u128::from(all.max(sampled)) / u128::from(sampled)) as u64;
        Self { keys: scale(self.keys), expiring: scale(self.expiring), ..self }
    }
}

/// The first records of a table.
#[derive(Default)]
struct Sample {
    count: KeyCount,
    records: usize,
    is_complete: bool,
}

async fn sample(
    keys: &dyn Keyspace,
    walk: fn(Option<Bytes>) -> Walk,
    own_ms: u64,
) -> Result<Sample, Failure> {
    let (mut sample, mut ttl_sum_ms, mut from) = (Sample::default(), 0u128, None);
    for _ in 0..SAMPLE_PAGES {
        let (page, next) = keys.walk(walk(from), PAGE_RECORDS).await?;
        let now_ms = keys.now_ms().unwrap_or(own_ms);
        for found in page.iter().filter(|found| found.key.sort.is_empty()) {
            sample.count.keys += 1;
            if found.record.expire_at_ms != 0 {
                sample.count.expiring += 1;
                ttl_sum_ms += u128::from(found.record.expire_at_ms.saturating_sub(now_ms));
            }
        }
        sample.records += page.len();
        (sample.is_complete, from) = (next.is_none(), next);
        if sample.is_complete || sample.records >= 2 * PAGE_RECORDS {
            break;
        }
    }
    sample.count.ttl_ms = (ttl_sum_ms / u128::from(sample.count.expiring.max(1))) as u64;
    Ok(sample)
}
