//! Any number of tables as one target.

use bytes::Bytes;
use futures::future::BoxFuture;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::atomic::{AtomicU64, Ordering};
use undb_load::{Draw, Target, TargetError, Zipf};
use undb_sdk::Table;

/// Assigns each key to one table. A table's share of the keys is its share of a load that draws keys uniformly.
struct Placement {
    tables: usize,
    /// None if all tables are equally popular.
    zipf: Option<Zipf>,
}

impl Placement {
    fn new(tables: usize, popularity: Draw) -> Self {
        Self { tables, zipf: (popularity == Draw::Zipf).then(|| Zipf::new(tables as u64)) }
    }

    fn table_of(&self, key: &[u8]) -> usize {
        let mut rng = SmallRng::seed_from_u64(crc32c::crc32c(key).into());
        match &self.zipf {
            Some(zipf) => zipf.next(&mut rng) as usize,
            None => rng.random_range(0..self.tables),
        }
    }
}

/// It counts writes as they end, because the rate of an overloaded turn must not include the wait for its last timeouts.
pub struct TablesTarget {
    tables: Vec<Table>,
    placement: Placement,
    writes: AtomicU64,
    ambiguous_writes: AtomicU64,
}

impl TablesTarget {
    pub fn new(tables: Vec<Table>, popularity: Draw) -> Self {
        let placement = Placement::new(tables.len(), popularity);
        Self { tables, placement, writes: AtomicU64::new(0), ambiguous_writes: AtomicU64::new(0) }
    }

    /// Returns how many writes were acknowledged since the last call.
    pub fn take_writes(&self) -> u64 {
        self.writes.swap(0, Ordering::Relaxed)
    }

    /// Returns how many writes ended with an unknown outcome since the last call.
    pub fn take_ambiguous_writes(&self) -> u64 {
        self.ambiguous_writes.swap(0, Ordering::Relaxed)
    }
}

impl Target for TablesTarget {
    fn read(&self, key: Bytes) -> BoxFuture<'_, Result<Option<usize>, TargetError>> {
        let table = &self.tables[self.placement.table_of(&key)];
        Box::pin(async move { Ok(table.get(key).await?.map(|record| record.value.len())) })
    }

    fn write(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, Result<(), TargetError>> {
        let table = &self.tables[self.placement.table_of(&key)];
        Box::pin(async move {
            table.put(key, value).await.inspect_err(|error| {
                self.ambiguous_writes.fetch_add(error.is_ambiguous().into(), Ordering::Relaxed);
            })?;
            self.writes.fetch_add(1, Ordering::Relaxed);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_the_most_popular_table_follows_the_distribution() {
        let largest = |popularity| {
            let (placement, mut counts) = (Placement::new(100, popularity), [0; 100]);
            (0..10_000).for_each(|number| counts[placement.table_of(&undb_load::name(number))] += 1);
            assert!(!counts.contains(&0));
            counts.into_iter().fold(0, u32::max)
        };
        // With an exponent of 0.99, the first of 100 ranks has 19 %.
        assert!((1700..2100).contains(&largest(Draw::Zipf)));
        assert!(largest(Draw::Uniform) < 150);
    }
}
