//! Reads of any tables as of one moment (docs/internals/snapshots.md).
//!
//! ```text
//! mod.rs     the handles, and what their reads say on the wire
//! marks.rs   the marks of a short read, which stores check and keep nothing for
//! pinned.rs  opening, renewing and closing a pinned snapshot, and its token
//! runs.rs    repeating a read until it has seen one moment: with marks first, and then pinned
//! ```
//! A snapshot is read through ordinary [`Table`] handles that have a [`Moment`].

mod marks;
mod pinned;
mod runs;

use crate::client::Core;
use crate::route::LiveRoute;
use crate::{
    Answer, Client, Consistency, Error, ErrorCode, Key, Query, Record, Result, Scan, ScanOptions, Span, Table,
};
use foldhash::HashMap;
pub(crate) use marks::StoreMark;
use parking_lot::Mutex;
pub(crate) use pinned::AttachedSnapshots;
use pinned::Lease;
pub use runs::SnapshotRuns;
use std::sync::{Arc, OnceLock};
use undb_proto::v1::{self, SiteRule, kv_request};

/// A read-only view of some tables at one moment, from [`Client::snapshot`] or [`Client::read`].
///
/// It has every write that was acknowledged before it was opened, and all of a transaction or nothing. A read that cannot be
/// answered for that moment fails with the code `SNAPSHOT_EXPIRED`. Clones are the same snapshot.
#[derive(Clone, Debug)]
pub struct Snapshot(Arc<Moment>);

/// One table of a [`Snapshot`]. It keeps the snapshot open.
#[derive(Clone, Debug)]
pub struct SnapshotTable(pub(crate) Table);

/// What the reads of one snapshot share.
#[derive(Debug)]
pub(crate) struct Moment {
    /// The client of the site that serves it.
    core: Arc<Core>,
    proof: Proof,
    /// Renews the snapshot, and closes it when it is dropped. A snapshot that was found by its token has none.
    lease: Option<Lease>,
    /// The first error of a read that another snapshot may not meet. The caller of [`Client::read`] may wrap it in any type.
    failure: OnceLock<Error>,
}

/// How stores know the moment.
#[derive(Debug)]
enum Proof {
    /// The mark of each store from before the first read, and the tables that the caller has named.
    Marks(HashMap<u64, u64>, Vec<Arc<LiveRoute>>),
    Views(Arc<Views>),
    /// A gateway knows the snapshot by this token.
    Gateway(String),
}

/// Where the views of a pinned snapshot are.
#[derive(Debug)]
struct Views {
    token: String,
    described: v1::SnapshotResponse,
    /// The routes to them by table id, each made on first use. Leaf lock.
    routes: Mutex<HashMap<u64, Arc<LiveRoute>>>,
}

impl Snapshot {
    fn new(core: Arc<Core>, proof: Proof, lease: Option<Lease>) -> Self {
        Self(Arc::new(Moment { core, proof, lease, failure: OnceLock::new() }))
    }
}

impl Moment {
    /// Remembers that a read has failed for lack of its moment or its site.
    pub fn note_failure(&self, error: &Error) {
        if matches!(error.code(), ErrorCode::SnapshotExpired | ErrorCode::NotPrimary) {
            self.failure.get_or_init(|| error.clone());
        }
    }

    /// Refuses a request that is no read, and any request after `close`. The stores may keep the views for other clients.
    pub fn admit(&self, op: &kv_request::Op) -> Result<()> {
        if self.lease.as_ref().is_some_and(Lease::is_released) {
            let message = "the snapshot was closed; repeat the reads in a new snapshot".into();
            return Err(Error::Rejected { code: ErrorCode::SnapshotExpired, message });
        }
        match op {
            kv_request::Op::Get(_) | kv_request::Op::Scan(_) | kv_request::Op::Query(_) => Ok(()),
            _ => Err(read_only()),
        }
    }

    /// Says in a read to this store which moment it wants.
    pub fn stamp(&self, store: u64, op: &mut kv_request::Op) {
        let said = match &self.proof {
            // A store refuses the mark 0, and its refusal brings a mark for the next run.
            Proof::Marks(marks, _) => {
                (v1::Consistency::Marked.into(), marks.get(&store).copied().unwrap_or(0))
            }
            Proof::Views(views) => (v1::Consistency::Pinned.into(), views.described.view_id),
            Proof::Gateway(_) => return,
        };
        match op {
            kv_request::Op::Get(get) => (get.consistency, get.moment) = said,
            kv_request::Op::Scan(scan) => (scan.consistency, scan.moment) = said,
            kv_request::Op::Query(query) => (query.consistency, query.moment) = said,
            _ => {}
        }
    }

    /// Returns the token of a pinned snapshot.
    pub fn token(&self) -> Option<&str> {
        match &self.proof {
            Proof::Marks(..) => None,
            Proof::Views(views) => Some(&views.token),
            Proof::Gateway(token) => Some(token),
        }
    }
}

/// Refuses a call that is not a plain read, if the handle reads a snapshot.
pub(crate) fn refuse_in_snapshot(table: &Table) -> Result<()> {
    if table.is_at_snapshot() { Err(read_only()) } else { Ok(()) }
}

fn read_only() -> Error {
    Error::invalid("a snapshot is read-only; write through the table itself")
}

fn not_included(table: &Table) -> Error {
    Error::invalid(format!(
        "table {:?} is not part of this snapshot; name it when you open the snapshot",
        table.name()
    ))
}

impl Client {
    /// Opens a snapshot of these tables. It is renewed in the background until it is closed, dropped or unread for an hour.
    ///
    /// Writers of these tables wait for about one round trip while it opens, and never afterwards. For a short read,
    /// [`Client::read`] is cheaper.
    pub async fn snapshot(&self, tables: &[&Table]) -> Result<Snapshot> {
        SnapshotRuns::new(tables)?.pinned().next().await
    }

    /// Runs `work`, whose reads all see these tables at one moment. If a read fails with `SNAPSHOT_EXPIRED`, it runs again at a
    /// later moment, so it must have no other side effects.
    ///
    /// The first runs cost the stores almost nothing, and fail if the keys that they read change. A later run is pinned, so no
    /// writer can starve it. Do not keep the [`Snapshot`] after `work` has returned.
    pub async fn read<T, E, F, Fut>(&self, tables: &[&Table], mut work: F) -> Result<T, E>
    where
        F: FnMut(Snapshot) -> Fut,
        Fut: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let mut runs = SnapshotRuns::new(tables)?;
        loop {
            let result = work(runs.next().await?).await;
            if result.is_ok() || !runs.must_repeat().await? {
                return result;
            }
        }
    }
}

impl Snapshot {
    /// Returns a table as of this snapshot. The handle's options for keys and records carry over.
    pub fn table(&self, table: &Table) -> Result<SnapshotTable> {
        table.at(self).map(SnapshotTable)
    }

    /// Returns the record at `key` of a table.
    pub async fn get(&self, table: &Table, key: impl Into<Key>) -> Result<Option<Record>> {
        table.at(self)?.get(key).await
    }

    /// Ends a pinned snapshot for all its handles, and waits until the stores have released it. Dropping the last handle does the
    /// same in the background.
    pub async fn close(self) -> Result<()> {
        match &self.0.lease {
            Some(lease) => lease.close().await,
            None => Ok(()),
        }
    }
}

impl SnapshotTable {
    /// Returns the table's name.
    pub fn name(&self) -> &str {
        self.0.name()
    }

    /// Works like [`Table::get`].
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Record>> {
        self.0.get(key).await
    }

    /// Works like [`Table::meta`].
    pub async fn meta(&self, key: impl Into<Key>) -> Result<Option<Record>> {
        self.0.meta(key).await
    }

    /// Works like [`Table::get_many`].
    pub async fn get_many<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Record>>> {
        self.0.get_many(keys).await
    }

    /// Works like [`Table::scan`], but all pages are of the snapshot's moment.
    pub fn scan(&self, options: ScanOptions) -> Result<Scan> {
        self.0.scan(options)
    }

    /// Works like [`Table::count`].
    pub async fn count(&self, span: Span) -> Result<u64> {
        self.0.count(span).await
    }

    /// Works like [`Table::query`].
    pub async fn query(&self, query: &Query) -> Result<Answer> {
        self.0.query(query).await
    }
}

impl Table {
    /// Returns a handle whose gets, scans and queries read a snapshot. Its other calls fail.
    #[doc(hidden)] // For data models and proxies.
    pub fn at(&self, snapshot: &Snapshot) -> Result<Table> {
        let moment = &snapshot.0;
        let mut table = self.at_snapshot_site();
        if !Arc::ptr_eq(&table.core, &moment.core) {
            let message =
                "the snapshot belongs to another client or site; repeat the reads in a new snapshot".into();
            let error = Error::Rejected { code: ErrorCode::SnapshotExpired, message };
            moment.note_failure(&error);
            return Err(error);
        }
        // A marked run could read it, but the caller would then meet this error only under contention.
        if matches!(&moment.proof, Proof::Marks(_, named) if !named.iter().any(|route| route.name == table.name()))
        {
            return Err(not_included(self));
        }
        if let Proof::Views(views) = &moment.proof {
            let (live, mut routes) = (table.route.current(), views.routes.lock());
            table.route = match routes.get(&live.table_id) {
                Some(route) => route.clone(),
                None => {
                    let route =
                        live.of_views(&views.described).map_err(|_| self.lacks_views(moment, views))?;
                    routes.entry(live.table_id).or_insert(Arc::new(LiveRoute::frozen(route))).clone()
                }
            };
        }
        Ok(Table { moment: Some(moment.clone()), ..table })
    }

    /// Returns the checksum by which a pinned snapshot remembers the table's name.
    pub(crate) fn name_checksum(&self) -> u32 {
        crc32c::crc32c(self.name().as_bytes())
    }

    /// Returns the error for a pinned snapshot that has no views of this table.
    fn lacks_views(&self, moment: &Moment, views: &Views) -> Error {
        if !views.described.table_checksums.contains(&self.name_checksum()) {
            return not_included(self);
        }
        let message = format!(
            "table {:?} has been replaced since the snapshot was opened; repeat the reads in a new snapshot",
            self.name()
        );
        let error = Error::Rejected { code: ErrorCode::SnapshotExpired, message };
        moment.note_failure(&error);
        error
    }

    /// Returns true if the handle reads a snapshot.
    #[doc(hidden)] // For data models.
    pub fn is_at_snapshot(&self) -> bool {
        self.moment.is_some()
    }

    /// Returns the same handle for linearizable reads at the primary site. A secondary site refuses snapshots unless the
    /// handle is [`Table::at_primary`], because the client's own writes must first reach the primary.
    fn at_snapshot_site(&self) -> Table {
        let mut table = Table { consistency: Consistency::Linearizable, turn: None, ..self.clone() };
        if let Some(primary) = self.other_site(self.sites, Consistency::Linearizable) {
            // Each site has its own id for the table.
            (table.core, table.route, table.identity) = (primary.core.clone(), primary.route.clone(), None);
        }
        Table { sites: SiteRule::Primary, ..table }
    }
}
