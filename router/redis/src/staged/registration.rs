//! The entries in the collector's registry that cover records which are written before their commit.

use crate::Failure;
use crate::collection::{PageId, register};
use crate::keyspace::Keyspace;
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_sdk::Mutation;

/// A commit gives up this long after the last renewal, because the collector might otherwise remove its new records.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(120);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// The key of a value, and its generation.
pub type Generation = (Bytes, u64);

/// Generations that the collector leaves alone for as long as their entries are renewed.
#[derive(Clone)]
pub struct Registration {
    registry: Arc<dyn Keyspace>,
    own_ms: u64,
    generations: Vec<Generation>,
    overdraws: bool,
    renewed_at: Instant,
}

impl Registration {
    /// Writes the entries. `table` has the user's rights, and `registry` is the same table with the proxy's. `own_ms` is the time
    /// for stores that do not say theirs. With `overdraws`, the entries may exceed a quota.
    pub async fn new(
        table: &Arc<dyn Keyspace>,
        registry: &Arc<dyn Keyspace>,
        own_ms: u64,
        generations: Vec<Generation>,
        overdraws: bool,
    ) -> Result<Self, Failure> {
        if !generations.is_empty() && !Arc::ptr_eq(table, registry) {
            // A user must first show that it may write the keys. It deletes a page of each generation, which has none yet.
            let delete = |(key, generation): &Generation| {
                Mutation::delete(PageId { generation: *generation, number: 0 }.key(key))
            };
            table.write_each(generations.iter().map(delete).collect()).await?;
        }
        let registration =
            Self { registry: registry.clone(), own_ms, generations, overdraws, renewed_at: Instant::now() };
        registration.write().await?;
        Ok(registration)
    }

    /// Returns true if it has an entry for a generation.
    pub fn covers(&self, generation: u64) -> bool {
        self.generations.iter().any(|(_, own)| *own == generation)
    }

    /// Renews the entries if that is due. It fails if the collector may soon take the generations for garbage.
    pub async fn renew(&mut self) -> Result<(), Failure> {
        if self.renewed_at.elapsed() > RENEWAL_INTERVAL {
            let began = Instant::now();
            self.write().await?;
            // A renewal that comes too late may follow the removal of the first records.
            self.check_age()?;
            self.renewed_at = began;
        }
        Ok(())
    }

    /// Fails if it is too late for a commit.
    pub fn check_age(&self) -> Result<(), Failure> {
        if self.renewed_at.elapsed() > COMMIT_TIME_MAX {
            return Err(Failure::new(
                "ERR the write took too long and was not applied; write less at a time",
            ));
        }
        Ok(())
    }

    /// Lets the collector remove the generations as soon as no key refers to them. The commit must have a known outcome.
    pub async fn release(&self) {
        if let Err(failure) = self.write_entries(0, true).await {
            tracing::debug!(reason = %failure.0, "the collector leaves a new value alone for five minutes");
        }
    }

    async fn write(&self) -> Result<(), Failure> {
        self.write_entries(self.registry.now_ms().unwrap_or(self.own_ms), self.overdraws).await
    }

    async fn write_entries(&self, time_ms: u64, overdraws: bool) -> Result<(), Failure> {
        if self.generations.is_empty() {
            return Ok(());
        }
        let entry = |(key, generation): &Generation| {
            let put = register(key, *generation, time_ms);
            if overdraws { put.overdrawing() } else { put }
        };
        self.registry.write_each(self.generations.iter().map(entry).collect()).await.map(drop)
    }
}
