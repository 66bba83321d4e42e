//! The reads of one run of a query, all within one snapshot of the table (docs/internals/snapshots.md).
//!
//! The first read opens the snapshot, so a query that reads nothing needs no store, and one that waits for a thread holds no pin.
//!
//! ## Invariants
//! - No answer is used before the catalog and the graph's lock have been read in the same snapshot. They are read concurrently with
//!   the first request. A snapshot shows half of a commit only if the lock is staged, or if the graph still uses intents.
//! - The run uses the indexes of that catalog. What the process has cached only chooses the first request.
//! - A hop reads the markers of supernodes, unless the catalog lists none. No edge lies in a part before its vertex is listed.
//! - A marked run validates the cache while it opens its snapshot (`generation.rs`).
//! - The first [`Fault`] decides how the run ends, whatever the query makes of the error.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, try_join};
use tokio::sync::{Mutex, OnceCell};
use undb_graph_model::{Error, Result};
use undb_sdk::{Answer, ErrorCode, Query, Record, SnapshotRuns, Table};

use super::Shared;
use super::cache::{Cached, CachedAnswers};
use super::generation::{Generation, Topic};
use crate::error::from_sdk;
use crate::layout::catalog::{Catalog, Protocol, STAGED, catalog_key, lock_key};
use crate::{GraphTable, Index};

/// Leaders list their changes for about this long. After that, a marked run fails at any write to one of its shards.
const MARKED_FOR: Duration = Duration::from_secs(1);

/// Why a run is not a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The run is marked, but has turned out to be long.
    Long,
    /// The run has used an earlier validation of the cache, which lacks one of its answers.
    Uncached,
    /// A staged commit was being applied at the snapshot's moment.
    Staged,
    /// The stores cannot answer for the snapshot's moment.
    Expired,
    NotPrimary,
    /// The graph's commits are not transactions of the stores.
    Intents,
    /// The table has more shards than a pinned snapshot may have.
    TooManyShards,
}

/// The requests for snapshots that all runs of one query share.
#[derive(Clone)]
pub(super) struct SnapshotSource {
    /// The table at the primary site.
    table: Table,
    pub runs: Arc<Mutex<SnapshotRuns>>,
    /// The table cannot be pinned, so even a long run is marked.
    pub has_too_many_shards: bool,
}

impl SnapshotSource {
    pub fn new(graph: &GraphTable) -> Result<Self> {
        let table = graph.table.at_serving_site();
        let runs = SnapshotRuns::new(&[&table]).map_err(from_sdk)?;
        Ok(Self { table, runs: Arc::new(Mutex::new(runs)), has_too_many_shards: false })
    }
}

/// The snapshot of a run.
struct Opened {
    table: Table,
    at: Instant,
    cannot_pin: bool,
    /// The run is marked because the stores have just refused to pin it.
    lacks_room: bool,
    /// Without it, the run does not use the cache.
    generation: Option<Arc<Generation>>,
}

/// What a run needs of the catalog.
#[derive(Default)]
pub(super) struct Schema {
    indexes: Vec<Index>,
    has_supernodes: bool,
}

pub(super) struct Run {
    source: SnapshotSource,
    shared: Shared,
    commits: Arc<AtomicU64>,
    /// A run that has this generation reads only from the cache, and opens no snapshot.
    recent: Option<Arc<Generation>>,
    began: Instant,
    /// After this time, the run is interrupted only if it must be.
    repeatable_for: Duration,
    is_long: AtomicBool,
    opened: OnceCell<Opened>,
    schema: OnceCell<Arc<Schema>>,
    fault: OnceLock<Fault>,
}

impl Run {
    /// `cache_age` allows a validation of the cache from before the run.
    pub fn new(
        graph: &GraphTable,
        source: SnapshotSource,
        repeatable_for: Duration,
        cache_age: Duration,
    ) -> Self {
        Self {
            source,
            shared: graph.shared.clone(),
            commits: graph.commits.clone(),
            recent: graph.shared.validations.recent(cache_age, &graph.commits),
            began: Instant::now(),
            repeatable_for,
            is_long: AtomicBool::new(false),
            opened: OnceCell::new(),
            schema: OnceCell::new(),
            fault: OnceLock::new(),
        }
    }

    pub fn fault(&self) -> Option<Fault> {
        self.fault.get().copied()
    }

    /// Makes the next read pin the table. If the run has already read with marks, that read interrupts it.
    pub fn expect_long(&self) {
        self.is_long.store(true, SeqCst);
    }

    /// Returns the indexes of the snapshot, if they have been read and the run still uses it.
    pub fn known_indexes(&self) -> Option<&[Index]> {
        self.known_schema().map(|schema| &schema.indexes[..])
    }

    pub fn may_have_supernodes(&self) -> bool {
        self.known_schema().is_none_or(|schema| schema.has_supernodes)
    }

    fn known_schema(&self) -> Option<&Schema> {
        self.schema.get().filter(|_| self.fault().is_none()).map(|schema| &**schema)
    }

    /// Returns the generation of the cache that the run reads, once the catalog has shown that it has only whole commits.
    pub fn generation(&self) -> BoxFuture<'_, Result<Option<&Generation>>> {
        Box::pin(async move {
            let checked = self.unless_faulty(async move {
                let Some(generation) = self.unchecked_generation().await? else { return Ok(None) };
                self.read_indexes().await.map(|_| Some(generation))
            });
            checked.await
        })
    }

    async fn unchecked_generation(&self) -> Result<Option<&Generation>> {
        match &self.recent {
            Some(recent) => Ok(Some(recent)),
            None => Ok(self.open().await?.generation.as_deref()),
        }
    }

    pub fn indexes(&self) -> BoxFuture<'_, Result<Vec<Index>>> {
        Box::pin(self.unless_faulty(async move { self.read_indexes().await.map(<[Index]>::to_vec) }))
    }

    pub fn query<'a>(&'a self, query: &'a Query) -> BoxFuture<'a, Result<Answer>> {
        self.read(|table| table.query(query))
    }

    /// Runs any read on the snapshot's table.
    pub fn read<'a, T: Send + 'a, F: Future<Output = undb_sdk::Result<T>> + Send + 'a>(
        &'a self,
        read: impl FnOnce(&'a Table) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(self.unless_faulty(async move {
            let Opened { table, at, cannot_pin, lacks_room, .. } = self.open().await?;
            let is_long = self.is_long.load(SeqCst) || at.elapsed() > MARKED_FOR;
            if is_long && !cannot_pin && !lacks_room && !table.is_at_pinned_snapshot() && self.is_repeatable()
            {
                return Err(self.interrupt(Fault::Long));
            }
            let rows = async { read(table).await.map_err(|error| self.failed(error)) };
            try_join(self.read_indexes(), rows).await.map(|(_, answer)| answer)
        }))
    }

    async fn unless_faulty<T>(&self, read: impl Future<Output = Result<T>>) -> Result<T> {
        let result = if self.fault().is_none() { read.await } else { Err(interrupted()) };
        if self.fault().is_none() { result } else { Err(interrupted()) }
    }

    async fn open(&self) -> Result<&Opened> {
        self.opened.get_or_try_init(|| self.open_snapshot()).await
    }

    async fn open_snapshot(&self) -> Result<Opened> {
        if self.recent.is_some() {
            return Err(self.interrupt(Fault::Uncached));
        }
        let mut runs = self.source.runs.lock().await;
        // A concurrent read may have failed to open it.
        if self.fault().is_some() {
            return Err(interrupted());
        }
        if self.is_long.load(SeqCst) && !self.source.has_too_many_shards {
            runs.expect_long();
        }
        let snapshot = runs.next().await.map_err(|error| match error.code() {
            ErrorCode::TooLarge => self.interrupt(Fault::TooManyShards),
            _ => self.failed(error),
        })?;
        // This fails if the table has been recreated, or has another primary site.
        let table = self.source.table.at(&snapshot).map_err(|_| self.interrupt(Fault::Expired))?;
        let mut generation = None;
        if self.shared.cache.is_enabled() && !self.is_long.load(SeqCst) && !table.is_at_pinned_snapshot() {
            generation = self.shared.validations.next(&self.source.table, &self.commits).await;
        }
        if generation.is_some() {
            runs.expect_cached();
        }
        let cannot_pin = runs.cannot_pin() || self.source.has_too_many_shards;
        Ok(Opened { table, at: Instant::now(), cannot_pin, lacks_room: runs.lacks_room(), generation })
    }

    async fn read_indexes(&self) -> Result<&[Index]> {
        self.schema.get_or_try_init(|| self.read_schema()).await.map(|schema| &schema.indexes[..])
    }

    async fn read_schema(&self) -> Result<Arc<Schema>> {
        let generation = self.unchecked_generation().await?;
        let cache = generation.map(|generation| CachedAnswers::new(&self.shared, generation, &"schema"));
        if let Some((Cached::Schema(schema), _)) = cache.as_ref().and_then(|cache| cache.get(Topic::Header)) {
            return Ok(schema);
        }
        let header = Header::read(&self.open().await?.table).await.map_err(|error| self.failed(error))?;
        let bytes = header.catalog.as_ref().map_or(0, |record| 4 * record.value.len());
        let schema = Arc::new(header.schema()?.map_err(|fault| self.interrupt(fault))?);
        self.shared.indexes.lock().clone_from(&schema.indexes);
        if let Some(cache) = cache {
            cache.add(Topic::Header, Cached::Schema(schema.clone()), bytes);
        }
        Ok(schema)
    }

    fn is_repeatable(&self) -> bool {
        self.began.elapsed() < self.repeatable_for
    }

    /// Notes the fault that an error of the stores stands for, if there is one.
    fn failed(&self, error: undb_sdk::Error) -> Error {
        let is_pinned = self.opened.get().is_some_and(|opened| opened.table.is_at_pinned_snapshot());
        self.interrupt(match error.code() {
            ErrorCode::SnapshotExpired => Fault::Expired,
            // Only one store has each view. A new snapshot uses the next leader.
            ErrorCode::Unavailable | ErrorCode::DeadlineExceeded if is_pinned => Fault::Expired,
            ErrorCode::NotPrimary => Fault::NotPrimary,
            _ => return from_sdk(error),
        })
    }

    fn interrupt(&self, fault: Fault) -> Error {
        self.fault.get_or_init(|| fault);
        interrupted()
    }
}

fn interrupted() -> Error {
    Error::Unavailable("the snapshot of this read has ended; run the read again".into())
}

/// The records that tell whether a snapshot has only whole commits.
struct Header {
    catalog: Option<Record>,
    lock: Option<Record>,
}

impl Header {
    async fn read(table: &Table) -> undb_sdk::Result<Self> {
        let mut records = table.get_many(vec![catalog_key(), lock_key()]).await?.into_iter();
        Ok(Self { catalog: records.next().flatten(), lock: records.next().flatten() })
    }

    /// Returns the schema, or the reason why the snapshot may have a part of a commit.
    fn schema(self) -> Result<Result<Schema, Fault>> {
        let Some(record) = self.catalog else { return Ok(Ok(Schema::default())) };
        let catalog = Catalog::decode(&record.value)?;
        Ok(if catalog.protocol != Protocol::Transactions {
            Err(Fault::Intents)
        } else if self.lock.is_some_and(|lock| lock.kind == STAGED) {
            Err(Fault::Staged)
        } else {
            Ok(Schema { indexes: catalog.indexes, has_supernodes: catalog.spread_len > 0 })
        })
    }
}

impl GraphTable {
    /// Refuses a table that reads a snapshot which may have a part of a commit.
    pub(crate) async fn check_snapshot(&self) -> Result<()> {
        if !self.table.is_at_snapshot() {
            return Ok(());
        }
        match Header::read(&self.table).await.map_err(from_sdk)?.schema()? {
            Ok(_) => Ok(()),
            Err(Fault::Staged) => Err(Error::Conflict(
                "a large transaction was being applied to the graph at the moment of the snapshot; try again"
                    .into(),
            )),
            Err(_) => Err(Error::Invalid(
                "the graph has an earlier format, which allows no snapshot; query it once through a graph proxy, which \
                 converts it"
                    .into(),
            )),
        }
    }
}
