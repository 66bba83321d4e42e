//! Half reads, half writes, over all records of the table. Each key has one client, which knows what it must hold.

use crate::case::Failure;
use crate::case::kill9::value::{decode, encode};
use crate::load::histogram::Histogram;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use undb_sdk::Table;

const VALUE_BYTES: u64 = 16 << 10;
const CLIENTS: usize = 8;
/// Between two requests of a client: a cluster that is saturated when it is quiet shows nothing.
const PAUSE: Duration = Duration::from_millis(10);
/// Requests in flight while all records are written or read.
const AT_ONCE: usize = 32;

pub(in crate::case) struct Load {
    table: Table,
    /// Of its keys.
    prefix: &'static str,
    seed: u64,
    /// By key: how often it was written anew.
    rounds: Vec<AtomicU32>,
}

impl Load {
    /// Writes at least so many bytes.
    pub async fn fill(table: Table, prefix: &'static str, bytes: u64, seed: u64) -> Result<Self, Failure> {
        let rounds =
            (0..bytes.div_ceil(VALUE_BYTES).max(CLIENTS as u64)).map(|_| AtomicU32::new(0)).collect();
        let load = Self { table, prefix, seed, rounds };
        load.each_key().try_for_each_concurrent(AT_ONCE, |number| load.write(number)).await?;
        Ok(load)
    }

    /// Reads every record.
    pub async fn verify(&self) -> Result<(), Failure> {
        self.each_key().try_for_each_concurrent(AT_ONCE, |number| self.read(number)).await
    }

    /// The latencies while something else is done. The first request that fails ends it.
    pub async fn during<T>(&self, other: impl Future<Output = T>) -> Result<(Histogram, T), Failure> {
        let is_over = AtomicBool::new(false);
        let clients = try_join_all((0..CLIENTS).map(|client| self.client(client, &is_over)));
        let other = async {
            let done = other.await;
            is_over.store(true, Ordering::Relaxed);
            Ok(done)
        };
        let (each, done) = tokio::try_join!(clients, other)?;
        let mut all = Histogram::default();
        each.iter().for_each(|one| all.merge(one));
        Ok((all, done))
    }

    async fn client(&self, client: usize, is_over: &AtomicBool) -> Result<Histogram, Failure> {
        let (mut rng, mut took) = (SmallRng::seed_from_u64(self.seed ^ client as u64), Histogram::default());
        while !is_over.load(Ordering::Relaxed) {
            let number = rng.random_range(0..self.rounds.len() / CLIENTS) * CLIENTS + client;
            let began = Instant::now();
            if rng.random() {
                self.rounds[number].fetch_add(1, Ordering::Relaxed);
                self.write(number).await?;
            } else {
                self.read(number).await?;
            }
            took.record(began.elapsed());
            tokio::time::sleep(PAUSE).await;
        }
        Ok(took)
    }

    fn each_key(&self) -> impl futures::Stream<Item = Result<usize, Failure>> {
        stream::iter(0..self.rounds.len()).map(Ok)
    }

    fn value_id(&self, number: usize) -> u64 {
        (number as u64) << 32 | u64::from(self.rounds[number].load(Ordering::Relaxed))
    }

    async fn write(&self, number: usize) -> Result<(), Failure> {
        let key = format!("{}{number}", self.prefix);
        let written = self.table.put(key.clone(), encode(self.value_id(number), VALUE_BYTES as usize)).await;
        written.map(drop).map_err(|error| Failure::Found(format!("a write of {key} failed: {error}")))
    }

    async fn read(&self, number: usize) -> Result<(), Failure> {
        let key = format!("{}{number}", self.prefix);
        let read = self.table.get(key.clone()).await;
        let record = read.map_err(|error| Failure::Found(format!("a read of {key} failed: {error}")))?;
        match (record.and_then(|record| decode(&record.value)), self.value_id(number)) {
            (found, id) if found == Some(id) => Ok(()),
            (found, id) => {
                Err(Failure::Found(format!("{key} holds value {found:x?}, and {id:x} was written last")))
            }
        }
    }
}
