//! The reads of one run of a query, all within one snapshot of the table (docs/internals/snapshots.md).
//!
//! The first read opens the snapshot, so a query that reads nothing needs no store, and one that waits for a thread holds no pin.
//!
//! ## Invariants
//! - No answer is used before the catalog and the graph's lock have been read in the same snapshot. They are read concurrently with
//!   the first request. A snapshot shows half of a commit only if the lock is staged, or if the graph still uses intents.
//! - The run uses the indexes of that catalog. What the process has cached only chooses the first request.
//! - Supernodes need nothing more, because every hop reads their markers.
//! - The first [`Fault`] decides how the run ends, whatever the query makes of the error.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, try_join};
use tokio::sync::{Mutex, OnceCell};
use undb_graph_model::{Error, Result};
use undb_sdk::{Answer, ErrorCode, Query, Record, SnapshotRuns, Table};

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
    /// A staged commit was being applied at the snapshot's moment.
    Staged,
    /// The stores cannot answer for the snapshot's moment.
    Expired,
    NotPrimary,
    /// The graph's commits are not transactions of the stores.
    Intents,
    OldStores,
    /// The run would need a pin, which the table does not allow.
    Unpinnable,
}

impl Fault {
    /// Returns true if the run continues with ordinary reads, and false if it is interrupted.
    fn is_tolerated(self) -> bool {
        matches!(self, Self::Intents | Self::OldStores | Self::Unpinnable)
    }
}

/// The requests for snapshots that all runs of one query share.
#[derive(Clone)]
pub(super) struct SnapshotSource {
    /// The table at the primary site.
    table: Table,
    pub runs: Arc<Mutex<SnapshotRuns>>,
}

impl SnapshotSource {
    pub fn new(graph: &GraphTable) -> Result<Self> {
        let table = graph.table.at_serving_site();
        let runs = SnapshotRuns::new(&[&table]).map_err(from_sdk)?;
        Ok(Self { table, runs: Arc::new(Mutex::new(runs)) })
    }
}

/// The snapshot of a run.
struct Opened {
    table: Table,
    at: Instant,
    cannot_pin: bool,
    /// The run is marked because the stores have just refused to pin it.
    lacks_room: bool,
}

pub(super) struct Run {
    source: SnapshotSource,
    /// The indexes that the process last saw.
    cached_indexes: Arc<parking_lot::Mutex<Vec<Index>>>,
    began: Instant,
    /// After this time, the run is interrupted only if it must be.
    repeatable_for: Duration,
    is_long: AtomicBool,
    opened: OnceCell<Opened>,
    indexes: OnceCell<Vec<Index>>,
    fault: OnceLock<Fault>,
}

impl Run {
    pub fn new(graph: &GraphTable, source: SnapshotSource, repeatable_for: Duration) -> Self {
        Self {
            source,
            cached_indexes: graph.shared.indexes.clone(),
            began: Instant::now(),
            repeatable_for,
            is_long: AtomicBool::new(false),
            opened: OnceCell::new(),
            indexes: OnceCell::new(),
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
        self.indexes.get().filter(|_| self.fault().is_none()).map(Vec::as_slice)
    }

    /// Returns `None` if the caller must read without the snapshot.
    pub fn indexes(&self) -> BoxFuture<'_, Result<Option<Vec<Index>>>> {
        Box::pin(self.unless_faulty(async move { self.read_indexes().await.map(<[Index]>::to_vec) }))
    }

    /// Returns `None` if the caller must read without the snapshot.
    pub fn query<'a>(&'a self, query: &'a Query) -> BoxFuture<'a, Result<Option<Answer>>> {
        Box::pin(self.unless_faulty(async move {
            let Opened { table, at, cannot_pin, lacks_room } = self.open().await?;
            let is_long = self.is_long.load(SeqCst) || at.elapsed() > MARKED_FOR;
            if is_long && !cannot_pin && !lacks_room && !table.is_at_pinned_snapshot() && self.is_repeatable()
            {
                return Err(self.interrupt(Fault::Long));
            }
            let rows = async { table.query(query).await.map_err(|error| self.failed(error)) };
            try_join(self.read_indexes(), rows).await.map(|(_, answer)| answer)
        }))
    }

    async fn unless_faulty<T>(&self, read: impl Future<Output = Result<T>>) -> Result<Option<T>> {
        let result = if self.fault().is_none() { read.await } else { Err(interrupted()) };
        match self.fault() {
            None => result.map(Some),
            Some(fault) if fault.is_tolerated() => Ok(None),
            Some(_) => Err(interrupted()),
        }
    }

    async fn open(&self) -> Result<&Opened> {
        self.opened.get_or_try_init(|| self.open_snapshot()).await
    }

    async fn open_snapshot(&self) -> Result<Opened> {
        let mut runs = self.source.runs.lock().await;
        // A concurrent read may have failed to open it.
        if self.fault().is_some() {
            return Err(interrupted());
        }
        if self.is_long.load(SeqCst) {
            runs.expect_long();
        }
        let snapshot = runs.next().await.map_err(|error| match error.code() {
            // The table has more shards than a snapshot may have.
            ErrorCode::TooLarge => self.interrupt(Fault::Unpinnable),
            _ => self.failed(error),
        })?;
        // This fails if the table has been recreated, or has another primary site.
        let table = self.source.table.at(&snapshot).map_err(|_| self.interrupt(Fault::Expired))?;
        Ok(Opened { table, at: Instant::now(), cannot_pin: runs.cannot_pin(), lacks_room: runs.lacks_room() })
    }

    async fn read_indexes(&self) -> Result<&[Index]> {
        self.indexes.get_or_try_init(|| self.read_catalog()).await.map(Vec::as_slice)
    }

    async fn read_catalog(&self) -> Result<Vec<Index>> {
        let header = Header::read(&self.open().await?.table).await.map_err(|error| self.failed(error))?;
        let indexes = header.indexes()?.map_err(|fault| self.interrupt(fault))?;
        self.cached_indexes.lock().clone_from(&indexes);
        Ok(indexes)
    }

    fn is_repeatable(&self) -> bool {
        self.began.elapsed() < self.repeatable_for
    }

    /// Notes the fault that an error of the stores stands for, if there is one.
    fn failed(&self, error: undb_sdk::Error) -> Error {
        let opened = self.opened.get();
        let cannot_pin = opened.is_some_and(|opened| opened.cannot_pin);
        let is_pinned = opened.is_some_and(|opened| opened.table.is_at_pinned_snapshot());
        self.interrupt(match error.code() {
            ErrorCode::SnapshotExpired if cannot_pin && !self.is_repeatable() => Fault::Unpinnable,
            ErrorCode::SnapshotExpired => Fault::Expired,
            // Only one store has each view. A new snapshot uses the next leader.
            ErrorCode::Unavailable | ErrorCode::DeadlineExceeded if is_pinned => Fault::Expired,
            ErrorCode::NotPrimary => Fault::NotPrimary,
            ErrorCode::NotSupported => Fault::OldStores,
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

    /// Returns the indexes, or the reason why the snapshot may have a part of a commit.
    fn indexes(self) -> Result<Result<Vec<Index>, Fault>> {
        let Some(record) = self.catalog else { return Ok(Ok(Vec::new())) };
        let catalog = Catalog::decode(&record.value)?;
        Ok(if catalog.protocol != Protocol::Transactions {
            Err(Fault::Intents)
        } else if self.lock.is_some_and(|lock| lock.kind == STAGED) {
            Err(Fault::Staged)
        } else {
            Ok(catalog.indexes)
        })
    }
}

impl GraphTable {
    /// Refuses a table that reads a snapshot which may have a part of a commit.
    pub(crate) async fn check_snapshot(&self) -> Result<()> {
        if !self.table.is_at_snapshot() {
            return Ok(());
        }
        match Header::read(&self.table).await.map_err(from_sdk)?.indexes()? {
            Ok(_) => Ok(()),
            Err(Fault::Staged) => Err(Error::Conflict(
                "a large transaction was being applied to the graph at the moment of the snapshot; try again"
                    .into(),
            )),
            Err(_) => Err(Error::Invalid(
                "the graph has the format of a cluster below level 4, which allows no snapshot; finish the \
                 upgrade of the cluster, and query the graph once through a graph proxy"
                    .into(),
            )),
        }
    }
}
