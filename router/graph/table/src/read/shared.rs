//! What the queries of a process share: their memory, and the cache.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use undb_graph_model::{Error, Result};

use super::cache::Answers;
use super::generation::Validations;
use crate::Index;

#[derive(Clone, Copy, Debug)]
pub struct SharedOptions {
    /// Of all queries together; beyond it they fail with [`Error::Busy`].
    pub memory_bytes: u64,
    /// Beside that. 0 turns the cache off.
    pub cache_bytes: u64,
}

impl Default for SharedOptions {
    fn default() -> Self {
        Self { memory_bytes: 1 << 30, cache_bytes: 64 << 20 }
    }
}

/// One for a process. Cheap to clone.
#[derive(Clone)]
pub struct Shared {
    memory: Arc<Memory>,
    /// Only tenants that have proven who they are have an entry. Leaf lock.
    tenants: Arc<Mutex<HashMap<String, Arc<Memory>>>>,
    pub(super) cache: Arc<Answers>,
    /// Part of each key of the cache: what one client has read of one table is shown to no other.
    pub(super) opening: u64,
    pub(super) validations: Arc<Validations>,
    /// As last seen; a guess, which each lookup checks.
    pub(super) indexes: Arc<Mutex<Vec<Index>>>,
}

impl Default for Shared {
    fn default() -> Self {
        Self::new(SharedOptions::default())
    }
}

impl Shared {
    pub fn new(options: SharedOptions) -> Self {
        let pool = Arc::new(Pool { bytes_max: options.memory_bytes, bytes: 0.into(), pages: 0.into() });
        let memory = Arc::new(Memory { pool, tenant_bytes: None });
        let cache = Arc::new(Answers::new(options.cache_bytes));
        let (tenants, validations, indexes) = Default::default();
        Self { memory, tenants, opening: cache.open(), cache, validations, indexes }
    }

    /// What the queries hold now.
    pub fn memory_bytes(&self) -> u64 {
        self.memory.pool.bytes.load(Relaxed)
    }

    pub fn cache_bytes(&self) -> u64 {
        self.cache.bytes()
    }

    /// For another table, or another client of one.
    pub(crate) fn apart(&self) -> Self {
        Self {
            opening: self.cache.open(),
            validations: Arc::default(),
            indexes: Arc::default(),
            ..self.clone()
        }
    }

    pub(super) fn memory(&self, tenant: Option<&str>) -> Arc<Memory> {
        let Some(tenant) = tenant else { return self.memory.clone() };
        let new = || Arc::new(Memory { pool: self.memory.pool.clone(), tenant_bytes: Some(0.into()) });
        self.tenants.lock().entry(tenant.into()).or_insert_with(new).clone()
    }
}

/// Below it, requests would be too many.
const PAGE_BYTES_MIN: u64 = 64 << 10;

/// A tenant's queries hold at most this many times the memory that is still free, so some is always left for other tenants.
const TENANT_FACTOR: u64 = 3;

struct Pool {
    bytes_max: u64,
    bytes: AtomicU64,
    pages: AtomicU64,
}

/// The memory of the process, as one tenant or the cluster's token may use it.
pub(super) struct Memory {
    pool: Arc<Pool>,
    tenant_bytes: Option<AtomicU64>,
}

/// Room for one round of requests and their answers.
pub(super) struct Page<'a> {
    memory: &'a Memory,
    pub bytes: u64,
}

impl Memory {
    /// Returns how much more may be taken while all queries together hold `held` bytes.
    fn room(&self, held: u64) -> u64 {
        let free = self.pool.bytes_max.saturating_sub(held);
        let Some(own) = &self.tenant_bytes else { return free };
        free.saturating_mul(TENANT_FACTOR).saturating_sub(own.load(Relaxed)) / (TENANT_FACTOR + 1)
    }

    pub fn take(&self, bytes: u64) -> Result<()> {
        let fits = |held: u64| (bytes <= self.room(held)).then(|| held + bytes);
        if self.pool.bytes.try_update(Relaxed, Relaxed, fits).is_err() {
            metrics::counter!("undb_graph_memory_refusals_total").increment(1);
            let whose = if self.tenant_bytes.is_some() {
                "this tenant need more than their share of"
            } else {
                "this process need more than their"
            };
            return Err(Error::Busy(format!(
                "the queries of {whose} {} bytes of memory; try again, ask for less, or give the process more memory",
                self.pool.bytes_max
            )));
        }
        if let Some(own) = &self.tenant_bytes {
            own.fetch_add(bytes, Relaxed);
        }
        metrics::gauge!("undb_graph_query_memory_bytes").increment(bytes as f64);
        Ok(())
    }

    pub fn give_back(&self, bytes: u64) {
        self.pool.bytes.fetch_sub(bytes, Relaxed);
        if let Some(own) = &self.tenant_bytes {
            own.fetch_sub(bytes, Relaxed);
        }
        metrics::gauge!("undb_graph_query_memory_bytes").decrement(bytes as f64);
    }

    /// Pages shrink as more are out, so many queries make more requests long before one is refused.
    pub fn page(&self, wanted_bytes: u64) -> Result<Page<'_>> {
        let free = self.room(self.pool.bytes.load(Relaxed));
        let bytes = wanted_bytes.min(free / (8 + self.pool.pages.load(Relaxed))).max(PAGE_BYTES_MIN);
        self.take(bytes)?;
        self.pool.pages.fetch_add(1, Relaxed);
        Ok(Page { memory: self, bytes })
    }
}

impl Drop for Page<'_> {
    fn drop(&mut self) {
        self.memory.pool.pages.fetch_sub(1, Relaxed);
        self.memory.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queries_of_one_tenant_leave_memory_for_those_of_others() {
        let shared = Shared::new(SharedOptions { memory_bytes: 64 << 20, cache_bytes: 0 });
        let take_all = |tenant| std::iter::from_fn(|| shared.memory(tenant).take(1 << 20).ok()).count();
        assert_eq!([Some("greedy"), Some("other"), Some("greedy")].map(take_all), [48, 12, 0]);
        shared.memory(Some("greedy")).give_back(48 << 20);
        assert_eq!([Some("greedy"), None].map(take_all), [39, 13]);
    }

    #[test]
    fn hundreds_of_greedy_queries_get_a_page_before_one_is_refused() {
        let shared = Shared::default();
        let pages: Vec<_> = std::iter::from_fn(|| shared.memory.page(u64::MAX).ok()).collect();
        assert!(pages.len() > 500, "{}", pages.len());
        assert!(shared.memory_bytes() <= SharedOptions::default().memory_bytes);
        drop(pages);
        assert_eq!(shared.memory_bytes(), 0);
    }
}
