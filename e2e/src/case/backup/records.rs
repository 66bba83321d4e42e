//! The records of the case: each is made from its number and its round, so that any can be checked without being kept.

use super::Failure;
use crate::harness::HarnessError;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use undb_sdk::{Expiry, Key, Mutation, PutOptions, Record, ScanOptions, Table};

pub const VALUE_BYTES: usize = 4000;
/// One key in so many is written under load. In a hash table they lie in every chunk.
const HOT_EVERY: u32 = 50;
const BATCH_LEN: usize = 100;
const FAR_MS: u64 = 10_000_000_000_000;
const PATIENCE: Duration = Duration::from_secs(120);

/// The load writes its keys in turn, one at a time, so a number says what the table has: that of the writes so far.
pub struct Records {
    pub count: u32,
    seed: u64,
    /// Writes of the load that were acknowledged. One more may have been applied.
    acknowledged: AtomicU32,
}

impl Records {
    pub fn new(count: u32, seed: u64) -> Records {
        Records { count, seed, acknowledged: AtomicU32::new(0) }
    }

    pub fn acknowledged(&self) -> u32 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    fn hot(&self) -> u32 {
        self.count.div_ceil(HOT_EVERY)
    }

    /// Of a key, after so many writes.
    fn round(&self, n: u32, writes: u32) -> u32 {
        if n.is_multiple_of(HOT_EVERY) { (writes + self.hot() - 1 - n / HOT_EVERY) / self.hot() } else { 0 }
    }

    /// Value, kind and expiry; none: this round deletes it.
    fn record(&self, n: u32, round: u32) -> Option<(Bytes, u32, u64)> {
        if round > 0 && (round + n / HOT_EVERY).is_multiple_of(4) {
            return None;
        }
        let mut value = vec![0; VALUE_BYTES];
        SmallRng::seed_from_u64(self.seed ^ ((u64::from(round) << 32) | u64::from(n))).fill_bytes(&mut value);
        let expire_at_ms = if (n + round).is_multiple_of(7) { FAR_MS + u64::from(n) } else { 0 };
        Some((value.into(), n % 3 * 16, expire_at_ms))
    }

    fn mutation(&self, n: u32, round: u32) -> Mutation {
        let key = Key::new(format!("k{n}"), Bytes::new());
        let Some((value, kind, expire_at_ms)) = self.record(n, round) else { return Mutation::delete(key) };
        let expiry = if expire_at_ms == 0 { Expiry::Never } else { Expiry::AtMs(expire_at_ms) };
        Mutation::put_with(key, value, PutOptions::new().kind(kind).expiry(expiry))
    }

    /// Until all are acknowledged: to repeat them does no harm.
    async fn write(&self, table: &Table, numbers: &[u32], round: u32) -> Result<(), Failure> {
        let began = Instant::now();
        loop {
            let outcomes = table.mutate_many(numbers.iter().map(|n| self.mutation(*n, round))).await;
            match outcomes.into_iter().find_map(Result::err) {
                None => return Ok(()),
                Some(error) if began.elapsed() > PATIENCE => {
                    return Err(HarnessError::client("writing")(error).into());
                }
                Some(_) => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
    }

    pub async fn fill(&self, table: &Table) -> Result<(), Failure> {
        let numbers: Vec<u32> = (0..self.count).collect();
        let writes = stream::iter(numbers.chunks(BATCH_LEN)).map(|numbers| self.write(table, numbers, 0));
        writes.buffer_unordered(8).try_collect().await
    }

    /// Overwrites and deletes, until it fails.
    pub async fn load(&self, table: &Table) -> Failure {
        loop {
            let writes = self.acknowledged();
            let (n, round) = (writes % self.hot() * HOT_EVERY, writes / self.hot() + 1);
            if let Err(failure) = self.write(table, &[n], round).await {
                return failure;
            }
            self.acknowledged.store(writes + 1, Ordering::SeqCst);
        }
    }

    /// Every key must be as it was at some time between these numbers of writes. Gives how many there are.
    pub async fn compare(&self, table: &Table, (before, after): (u32, u32)) -> Result<u32, Failure> {
        let fits = |n: u32, found: Option<Record>| {
            let found = found.map(|record| (record.value, record.kind, record.expire_at_ms));
            (self.round(n, before)..=self.round(n, after + 1)).any(|round| self.record(n, round) == found)
        };
        let wrong = |what: String| Failure::Found(format!("table {}: {what}", table.name()));
        let mut scan = table.scan(ScanOptions::all()).map_err(HarnessError::client("scanning"))?;
        let mut seen = vec![false; self.count as usize];
        while let Some((key, record)) = scan.next().await.map_err(HarnessError::client("scanning"))? {
            let name = String::from_utf8_lossy(&key.hash).into_owned();
            let n = name.strip_prefix('k').and_then(|n| n.parse::<u32>().ok()).filter(|n| *n < self.count);
            let n = n.ok_or_else(|| wrong(format!("nobody has written {name}")))?;
            if std::mem::replace(&mut seen[n as usize], true) || !fits(n, Some(record)) {
                return Err(wrong(format!("{name} is not as it was while the backup was taken")));
            }
        }
        match (0..self.count).find(|n| !seen[*n as usize] && !fits(*n, None)) {
            Some(n) => Err(wrong(format!("k{n} is missing"))),
            None => Ok(seen.iter().filter(|seen| **seen).count() as u32),
        }
    }
}
