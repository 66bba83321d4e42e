//! The records of one table, and clients who ask for more at once than a store has memory. What each must hold is computed.

use super::Failure;
use crate::harness::{HarnessError, wait_for_table};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::cell::Cell;
use std::time::{Duration, Instant};
use undb_sdk::{Key, Kind, Options, ScanOptions, Span, Table};
use undb_types::VALUE_BYTES_MAX;

/// The first two stay in the index. The third gives a job of garbage collection the most values.
pub const SIZES: [usize; 8] = [100, 900, 1 << 10, 4 << 10, 32 << 10, 256 << 10, 2 << 20, VALUE_BYTES_MAX];
/// Each has connections of its own.
const CLIENTS: usize = 4;
/// Hash keys; each is scanned by itself, all at once.
const LANES: u64 = 32;
const UNDER_WAY_BYTES: usize = 256 << 20;
const UNDER_WAY_MIN: usize = 16;
const UNDER_WAY_MAX: usize = 256;
/// Of each size: more than any cache takes.
const GET_BYTES: u64 = 128 << 20;
const GETS_MAX: u64 = 30_000;
const PATIENCE: Duration = Duration::from_secs(240);
/// Values are parts of one buffer, and begin in so many different places.
const STARTS: usize = 16 << 20;

/// A table and what is in it.
pub struct Records {
    clients: Vec<Table>,
    /// How many there are of each size.
    counts: [(usize, u64); SIZES.len()],
    noise: Bytes,
    seed: u64,
    /// Rounds of overwrites that have begun.
    round: Cell<u64>,
}

/// A record: the size of its value, and its number among those.
#[derive(Clone, Copy, Debug)]
struct Id(usize, u64);

impl Id {
    fn key(self) -> Key {
        Key::new(lane_key(self.1 % LANES), format!("{:08}/{:08}", self.0, self.1))
    }
}

impl Records {
    /// At least so many bytes, none of them written yet.
    pub async fn open(options: &Options, name: &str, bytes: u64, seed: u64) -> Result<Self, Failure> {
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push(wait_for_table(options, name).await?);
        }
        let (mut left, mut sizes_left) = (bytes, SIZES.len() as u64);
        let counts = SIZES.map(|size| {
            let count = (left / sizes_left).div_ceil(size as u64).min(count_max(bytes));
            (left, sizes_left) = (left.saturating_sub(count * size as u64), sizes_left - 1);
            (size, count)
        });
        let mut noise = Vec::new();
        while noise.len() < STARTS + VALUE_BYTES_MAX {
            noise.extend_from_slice(&mix(seed ^ noise.len() as u64).to_le_bytes());
        }
        Ok(Self { clients, counts, noise: noise.into(), seed, round: Cell::new(0) })
    }

    /// Of all values.
    pub fn bytes(&self) -> u64 {
        self.counts.iter().map(|(size, count)| *size as u64 * count).sum()
    }

    /// Writes those of one size that belong to the round.
    pub async fn write(&self, size: usize) -> Result<(), Failure> {
        let round = self.round.get();
        let ids = self.ids().filter(|id| id.0 == size && self.is_written_in(*id, round));
        each(ids, self.under_way(size), async |id| {
            insist(async || self.client(id.1).put(id.key(), self.value(id, round)).await).await.map(drop)
        })
        .await
    }

    /// Gives a third of them new values, so that most files keep something alive.
    pub async fn overwrite(&self) -> Result<(), Failure> {
        self.round.set(self.round.get() + 1);
        for size in SIZES {
            self.write(size).await?;
        }
        Ok(())
    }

    /// Compares some of each size. May run beside a round of overwrites that has begun.
    pub async fn get(&self) -> Result<(), Failure> {
        let round = self.round.get();
        for (size, count) in self.counts {
            let ids = (0..count.min(GET_BYTES / size as u64).min(GETS_MAX)).map(|n| Id(size, n));
            let settled = ids.filter(|id| round == 0 || !self.is_written_in(*id, round));
            each(settled, self.under_way(size), async |id| {
                let record = insist(async || self.client(id.1).get(id.key()).await).await?;
                self.compare(id, record.map(|record| record.value))
            })
            .await?;
        }
        Ok(())
    }

    /// Compares all of them.
    pub async fn scan(&self) -> Result<(), Failure> {
        each(0..LANES, LANES as usize, async |lane| {
            let options = ScanOptions::over(Span::Within(lane_key(lane), Bytes::new()));
            let mut scan = self.client(lane).scan(options).map_err(HarnessError::client("scanning"))?;
            for id in self.ids().filter(|id| id.1 % LANES == lane) {
                let found = insist(async || scan.next().await).await?;
                self.compare(id, found.filter(|(key, _)| *key == id.key()).map(|(_, record)| record.value))?;
            }
            match insist(async || scan.next().await).await? {
                Some((key, _)) => Err(Failure::Found(format!("{key:?} is there, and was never written"))),
                None => Ok(()),
            }
        })
        .await
    }

    fn compare(&self, id: Id, found: Option<Bytes>) -> Result<(), Failure> {
        let round = (0..=self.round.get()).rfind(|round| self.is_written_in(id, *round)).unwrap_or(0);
        match found {
            Some(value) if value == self.value(id, round) => Ok(()),
            Some(_) => Err(Failure::Found(format!("{:?} has a wrong value", id.key()))),
            None => Err(Failure::Found(format!("{:?} was acknowledged and is not there", id.key()))),
        }
    }

    /// In the order of their sort keys.
    fn ids(&self) -> impl Iterator<Item = Id> {
        self.counts.into_iter().flat_map(|(size, count)| (0..count).map(move |n| Id(size, n)))
    }

    /// Requests at once. Few in a short run: in a debug build on a busy machine, hundreds would all be late, again and again.
    fn under_way(&self, size: usize) -> usize {
        (UNDER_WAY_BYTES / size).min((self.bytes() >> 24) as usize).clamp(UNDER_WAY_MIN, UNDER_WAY_MAX)
    }

    fn client(&self, number: u64) -> &Table {
        &self.clients[number as usize % CLIENTS]
    }

    fn is_written_in(&self, id: Id, round: u64) -> bool {
        round == 0 || self.draw(id, round).is_multiple_of(3)
    }

    fn value(&self, id: Id, round: u64) -> Bytes {
        let start = self.draw(id, round) as usize % STARTS;
        self.noise.slice(start..start + id.0)
    }

    fn draw(&self, id: Id, round: u64) -> u64 {
        mix(mix(mix(self.seed ^ round) ^ id.0 as u64) ^ id.1)
    }
}

/// Of one size, in a table of so many bytes. Small records cost time: a long run has a million of them, a short one few.
fn count_max(bytes: u64) -> u64 {
    (bytes / 20_000_000).pow(2).clamp(200, 400_000)
}

fn lane_key(lane: u64) -> Bytes {
    format!("lane-{lane}").into()
}

/// Of all items, so many at a time.
pub async fn each<T>(
    items: impl Iterator<Item = T>,
    at_once: usize,
    work: impl AsyncFn(T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    stream::iter(items).map(async |item| work(item).await).buffer_unordered(at_once).try_collect().await
}

/// A store defends its memory by refusing, for longer than the SDK tries. So it is asked again.
pub async fn insist<T>(mut ask: impl AsyncFnMut() -> Result<T, undb_sdk::Error>) -> Result<T, Failure> {
    let until = Instant::now() + PATIENCE;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error) if error.kind() == Kind::Reject || Instant::now() >= until => {
                return Err(HarnessError::client("asking a store")(error).into());
            }
            Err(_) => {}
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// SplitMix64.
fn mix(number: u64) -> u64 {
    let x = number.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}
