//! Repeats a read until all its requests have seen one moment.

use super::marks::fix_marks;
use super::{Proof, Snapshot, pinned};
use crate::invoke::TableScope;
use crate::own_writes::Touched;
use crate::{Error, ErrorCode, Key, Result, Table};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::SiteRule;
use undb_types::KeyRange;

const MARKED_RUNS_MAX: u32 = 2;
/// A run that reads mostly from a cache costs much less than a pinned one, which cannot use that cache.
const CACHED_RUNS_MAX: u32 = 5;
/// A read of tables that cannot be pinned gets this many marked runs.
const UNPINNABLE_RUNS_MAX: u32 = 8;
const PINNED_RUNS_MAX: u32 = 3;
/// A marked run that took longer before it failed would probably fail again.
const SLOW_RUN: Duration = Duration::from_millis(100);
/// A first run uses the marks that have arrived within this time. Later runs ask for new ones.
const MARK_AGE_MAX: Duration = Duration::from_millis(100);

/// The runs of one read: call [`next`](Self::next), read the snapshot, and after an error ask [`must_repeat`](Self::must_repeat).
#[derive(Debug)]
pub struct SnapshotRuns {
    tables: Vec<TableScope>,
    /// The keys to which the read is limited, if it is.
    keys: Vec<Key>,
    started: Instant,
    marked_runs: u32,
    marked_runs_max: u32,
    pinned_runs: u32,
    is_always_pinned: bool,
    /// A marked run has been slow.
    is_long: bool,
    cannot_pin: bool,
    /// Why the latest run is marked although it should have been pinned.
    refusal: Option<Error>,
    /// The snapshot of the latest run, and when that began.
    current: Option<(Snapshot, Instant)>,
}

impl SnapshotRuns {
    /// Prepares a read of whole tables.
    pub fn new(tables: &[&Table]) -> Result<Self> {
        let Some(first) = tables.first() else {
            return Err(Error::invalid("a snapshot needs at least one table"));
        };
        let mut scopes: Vec<TableScope> = Vec::with_capacity(tables.len());
        for table in tables {
            if !Arc::ptr_eq(&table.core, &first.core) || table.is_at_snapshot() {
                return Err(Error::invalid("the tables of a snapshot must be opened by one client"));
            }
            if !scopes.iter().any(|(known, _)| known.name() == table.name()) {
                scopes.push(((*table).clone(), None));
            }
        }
        Ok(Self {
            is_always_pinned: first.core.gateway.is_some(),
            tables: scopes,
            keys: Vec::new(),
            started: Instant::now(),
            marked_runs: 0,
            marked_runs_max: MARKED_RUNS_MAX,
            pinned_runs: 0,
            is_long: false,
            cannot_pin: false,
            refusal: None,
            current: None,
        })
    }

    /// Prepares a read of the records that share a hash key with one of `keys`. Only their shards are pinned.
    pub fn of_keys(table: &Table, keys: impl IntoIterator<Item = Key>) -> Result<Self> {
        let mut runs = Self { keys: keys.into_iter().collect(), ..Self::new(&[table])? };
        let keys =
            runs.keys.iter().map(|key| key.encode(table.partitioning())).collect::<Result<Vec<_>>>()?;
        runs.tables[0].1 = (!keys.is_empty()).then_some(keys);
        Ok(runs)
    }

    /// Makes no marked run. A table that cannot be pinned is then an error with the code `NOT_SUPPORTED`.
    pub fn pinned(self) -> Self {
        Self { is_always_pinned: true, ..self }
    }

    /// Pins from the next run on, if the tables allow it, because the read is known to be long.
    pub fn expect_long(&mut self) {
        self.is_long = true;
    }

    /// Allows more marked runs before a pinned one, because they read from a cache.
    pub fn expect_cached(&mut self) {
        self.marked_runs_max = CACHED_RUNS_MAX;
    }

    /// Returns true if the latest run is marked because the stores had no room for a pinned snapshot.
    pub fn lacks_room(&self) -> bool {
        self.refusal.is_some()
    }

    /// Returns true if the stores have refused to pin, because of their engine or their version.
    pub fn cannot_pin(&self) -> bool {
        self.cannot_pin
    }

    /// Returns the snapshot for the next run.
    #[allow(clippy::should_implement_trait, reason = "it is asynchronous")]
    pub fn next(&mut self) -> BoxFuture<'_, Result<Snapshot>> {
        Box::pin(async move {
            self.current = None;
            let snapshot = loop {
                match self.open().await {
                    Ok(snapshot) => break snapshot,
                    Err(error)
                        if error.code() == ErrorCode::NotSupported
                            && !self.is_always_pinned
                            && !self.cannot_pin =>
                    {
                        self.cannot_pin = true;
                    }
                    Err(error) => self.await_primary(error).await?,
                }
            };
            self.current = Some((snapshot.clone(), Instant::now()));
            Ok(snapshot)
        })
    }

    async fn open(&mut self) -> Result<Snapshot> {
        for (table, _) in self.tables.iter().filter(|(table, _)| table.sites == SiteRule::Primary) {
            if let Some(own) = table.own_writes(table.core.options.timeouts.read) {
                own.bring_to_primary(&[Touched::Range(KeyRange::all())]).await?;
            }
        }
        let at_site: Vec<TableScope> =
            self.tables.iter().map(|(table, keys)| (table.at_snapshot_site(), keys.clone())).collect();
        let core = at_site[0].0.core.clone();
        if !at_site.iter().all(|(table, _)| Arc::ptr_eq(&table.core, &core)) {
            let message = "the tables of a snapshot must have the same primary site".into();
            return Err(Error::Rejected { code: ErrorCode::InvalidArgument, message });
        }
        for (table, _) in &at_site {
            match self.keys.is_empty() {
                true => table.prepare_span(&crate::Span::All).await?,
                false => drop(table.move_keys(&self.keys).await?),
            }
        }
        let wants_pin = self.is_always_pinned || self.is_long || self.marked_runs >= self.marked_runs_max;
        if wants_pin && !self.cannot_pin {
            match pinned::open(at_site.clone()).await {
                // Other clients have all the places for snapshots. A marked run needs none.
                Err(error) if error.code() == ErrorCode::ServerBusy && !self.is_always_pinned => {
                    self.refusal = Some(error);
                }
                opened => {
                    let snapshot = opened?;
                    (self.pinned_runs, self.refusal) = (self.pinned_runs + 1, None);
                    return Ok(snapshot);
                }
            }
        }
        let age_max = if self.marked_runs == 0 { MARK_AGE_MAX } else { Duration::ZERO };
        let marks = fix_marks(at_site.iter().map(|(table, _)| table), age_max).await;
        self.marked_runs += 1;
        let named = at_site.into_iter().map(|(table, _)| table.route).collect();
        Ok(Snapshot::new(core, Proof::Marks(marks, named), None))
    }

    /// Returns true if the latest run has failed for lack of its moment, and another is due. It returns false if the run's error
    /// has another cause, and fails if there have been too many runs.
    pub fn must_repeat(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let Some((snapshot, began)) = self.current.take() else { return Ok(false) };
            let Some(error) = snapshot.0.failure.get().cloned() else { return Ok(false) };
            if error.code() == ErrorCode::NotPrimary {
                return self.await_primary(error).await.map(|()| true);
            }
            let is_slow = began.elapsed() > SLOW_RUN;
            self.is_long |= is_slow;
            let is_hopeless = self.cannot_pin && self.marked_runs >= MARKED_RUNS_MAX && is_slow;
            if is_hopeless || self.marked_runs >= UNPINNABLE_RUNS_MAX || self.pinned_runs >= PINNED_RUNS_MAX {
                return Err(self.refusal.take().unwrap_or(error));
            }
            Ok(true)
        })
    }

    /// Waits through a switchover. Any other error is returned, and so is the refusal of a secondary site.
    async fn await_primary(&self, error: Error) -> Result<()> {
        let table = &self.tables[0].0;
        if table.is_at_secondary_site() && error.kind() != crate::Kind::Retry {
            return Err(error);
        }
        let mut rule = if table.sites == SiteRule::Any { SiteRule::Any } else { SiteRule::Primary };
        let deadline = table.limit_deadline(self.started + table.core.options.timeouts.read);
        table.await_primary(error, &mut rule, deadline).await
    }
}
