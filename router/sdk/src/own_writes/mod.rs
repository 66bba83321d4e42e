//! Keeps the calls of a session in order at a secondary site of an active-active table (docs/internals/read-your-writes.md).
//!
//! ```text
//! mod.rs       what must happen before and after each read and write
//! recent.rs    the latest writes at one site, in bounded memory
//! session.rs   whose writes a call must follow
//! transfer.rs  the calls that check a link's progress and forward records
//! ```
//! ## Invariants
//! - An acknowledged write stays covered by a mark until it is known to be at the other site.
//! - Before a call runs at the primary, the session's local writes to its hash keys are there and forgotten. A key that is still
//!   remembered as written locally was therefore last written here.
//! - A plain put never needs the primary.
//!
//! ## Rules
//!
//! | Earlier write | Next request on the same hash key | What the client does |
//! |---|---|---|
//! | At the primary | A read or a delete | Sends it to the primary until the write has arrived. |
//! | At the primary | A plain put | Waits until the local clock has passed the write, so that the put wins at every site. |
//! | Local | Anything at the primary | First reads the local records and tombstones, and forwards them to the primary. |
//!
//! A forwarded record keeps its version and follows the link's conflict rule. It cannot overwrite a newer write, and the link's
//! own copy changes nothing later. Parts of Redis hashes and collections are never forwarded. Users cannot forward records,
//! because they could forge versions, so their clients wait for the link instead.
//!
//! When a session's memory is full, the older half of its keys is replaced by one position that applies to every key. This can
//! send more requests to the primary, but never returns an older value. A commit that several Redis connections share belongs
//! to all their sessions.

mod recent;
mod session;
mod transfer;

pub(crate) use session::SharedWrites;
pub use session::SiteSession;
pub(crate) use transfer::Watermarks;

use crate::{Consistency, Error, ErrorCode, Result, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use recent::{RecentWrites, WriteMark};
use session::SessionWrites;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, SiteRule, mutation::Op};
use undb_types::{KeyRange, LinkRole, hash_key_start, prefix_end};

/// The most hash keys that one call checks or forwards at a time.
const CONCURRENCY: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Site {
    Local,
    Primary,
}

impl Site {
    fn of(self, writes: &mut SessionWrites) -> &mut RecentWrites {
        match self {
            Self::Local => &mut writes.local,
            Self::Primary => &mut writes.primary,
        }
    }
}

/// The keys that a call reads or writes.
pub(crate) enum Touched {
    Key(Bytes),
    Range(KeyRange),
}

impl Touched {
    pub fn keys(keys: &[Bytes]) -> Vec<Self> {
        keys.iter().cloned().map(Self::Key).collect()
    }

    pub fn checked(check: &v1::Check) -> Self {
        match check.is_point {
            true => Self::Key(check.start.clone()),
            false => Self::Range(KeyRange { start: check.start.clone(), end: check.end.clone() }),
        }
    }

    pub fn by(mutations: &[v1::Mutation]) -> Vec<Self> {
        mutations.iter().map(|mutation| Self::Key(mutation.key.clone())).collect()
    }
}

/// The session's writes at one site to a hash key or a wider range, which a call must follow.
struct Dependency {
    range: KeyRange,
    /// In key order.
    writes: Vec<(Bytes, WriteMark)>,
    any_key: Option<WriteMark>,
    /// Covers `writes` and `any_key`.
    mark: WriteMark,
}

/// The session of one call.
pub(crate) struct OwnWrites<'a> {
    table: &'a Table,
    link: LinkRole,
    members: Vec<(SharedWrites, usize)>,
    deadline: Instant,
}

impl Table {
    /// Returns `None` if all calls of this client go to one site.
    pub(crate) fn own_writes(&self, timeout: Duration) -> Option<OwnWrites<'_>> {
        let link = (!self.core.sites.is_empty()).then(|| self.route.current().link)?;
        if link.access.is_primary() || self.moment.is_some() {
            return None;
        }
        let members = SiteSession::current().writes(self);
        for (writes, _) in &members {
            let mut writes = writes.lock();
            if writes.term < link.term {
                writes.term = link.term;
                writes.primary.postpone(self.core.time.stamp_ms());
            }
        }
        Some(OwnWrites {
            table: self,
            link,
            members,
            deadline: self.limit_deadline(Instant::now() + timeout),
        })
    }

    /// Prepares a read. Returns the table at the primary if only that site has the session's writes to these keys.
    pub(crate) async fn redirect_read(
        &self,
        touched: impl FnOnce() -> Vec<Touched>,
    ) -> Result<Option<Table>> {
        let Some(own) = self.own_writes(self.core.options.timeouts.read) else { return Ok(None) };
        let touched = touched();
        let is_redirected = self.sites == SiteRule::Writable
            && self.consistency == Consistency::Linearizable
            && own.is_missing_here(&touched).await?;
        if is_redirected || self.sites == SiteRule::Primary {
            own.bring_to_primary(&touched).await?;
        }
        Ok(is_redirected.then(|| self.at_primary()))
    }
}

/// Says why a call that has changed nothing needed the other site.
pub(crate) fn explain(error: Error) -> Error {
    if !matches!(error.code(), ErrorCode::DeadlineExceeded | ErrorCode::Unavailable | ErrorCode::NotPrimary) {
        return error;
    }
    let message = format!(
        "this request must follow an earlier write that has not been replicated between this site and the primary; check \
         `undb get links` and try again: {error}"
    );
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}

/// Applies [`explain`] to the result of a read that was redirected.
pub(crate) fn explained<T>(redirect: &Option<Table>, result: Result<T>) -> Result<T> {
    if redirect.is_some() { result.map_err(explain) } else { result }
}

async fn run_all<T>(calls: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    stream::iter(calls).buffer_unordered(CONCURRENCY).try_collect().await
}

impl OwnWrites<'_> {
    /// Returns true if a read of these keys needs no preparation.
    pub fn is_independent(&self, touched: &[Touched]) -> bool {
        let other = if self.table.sites == SiteRule::Primary { Site::Local } else { Site::Primary };
        self.dependencies(other, touched).is_empty()
    }

    /// Returns true if this site lacks a write that the session has made to these keys at the primary.
    fn is_missing_here<'a>(&'a self, touched: &'a [Touched]) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let dependencies = self.dependencies(Site::Primary, touched);
            let checks =
                dependencies.iter().map(|dependency| self.has_arrived(Site::Primary, dependency)).collect();
            Ok(run_all(checks).await?.contains(&false))
        })
    }

    async fn has_arrived(&self, from: Site, dependency: &Dependency) -> Result<bool> {
        let has_arrived = self.lagging_position(from, &dependency.range, dependency.mark).await?.is_none();
        if has_arrived {
            self.forget(from, &dependency.writes);
        }
        Ok(has_arrived)
    }

    /// Prepares a write, and returns which sites may serve it. A write that `is_pinned` waits for the link instead of moving to
    /// the primary, because every attempt with its request id must go to the same site.
    pub fn prepare_write<'a>(
        &'a self,
        mutations: &'a [v1::Mutation],
        is_pinned: bool,
    ) -> BoxFuture<'a, Result<SiteRule>> {
        Box::pin(async move {
            let may_run_here = |m: &v1::Mutation| {
                m.is_local || (m.condition.is_none() && matches!(m.op, Some(Op::Put(_) | Op::Delete(_))))
            };
            if self.table.sites != SiteRule::Writable || !mutations.iter().all(may_run_here) {
                return Ok(self.table.sites);
            }
            let is_blind = |m: &v1::Mutation| {
                matches!(m.op, Some(Op::Put(_))) && m.condition.is_none() && !m.return_previous
            };
            let touched = Touched::by(mutations);
            let dependencies = self.dependencies(Site::Primary, &touched);
            if mutations.iter().all(is_blind) {
                let waits = dependencies.iter().map(|one| self.await_clock(&one.range, one.mark)).collect();
                run_all(waits).await.map_err(explain)?;
            } else if is_pinned || mutations.iter().any(|mutation| mutation.is_local) {
                let waits = dependencies
                    .iter()
                    .map(|one| self.await_link(Site::Primary, &one.range, one.mark))
                    .collect();
                run_all(waits).await.map_err(explain)?;
            } else if self.is_missing_here(&touched).await? {
                return Ok(SiteRule::Primary);
            }
            Ok(SiteRule::Writable)
        })
    }

    /// Makes sure that the primary has the session's local writes to the hash keys of a call.
    pub fn bring_to_primary<'a>(&'a self, touched: &'a [Touched]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let dependencies = self.dependencies(Site::Local, touched);
            let transfers = dependencies.iter().map(|dependency| self.bring(dependency)).collect();
            run_all(transfers).await.map(drop).map_err(explain)
        })
    }

    async fn bring(&self, dependency: &Dependency) -> Result<()> {
        let Dependency { range, writes, any_key, .. } = dependency;
        let is_wide = !self.is_in_one_hash_key(range);
        if is_wide && self.has_arrived(Site::Local, dependency).await? {
            return Ok(());
        }
        match *any_key {
            Some(mark) if is_wide => self.await_link(Site::Local, range, mark).await?,
            Some(mark) => self.bring_forgotten(dependency, mark).await?,
            None => {}
        }
        let transfers = writes
            .chunk_by(|(a, _), (b, _)| self.hash_key(a) == self.hash_key(b))
            .map(|writes| self.bring_hash_key(writes, dependency.mark))
            .collect();
        run_all(transfers).await.map(drop)
    }

    /// The writes to one hash key travel together, so that the primary never has a part of a batch.
    async fn bring_hash_key(&self, writes: &[(Bytes, WriteMark)], mark: WriteMark) -> Result<()> {
        let mut keys: Vec<Bytes> = writes.iter().map(|(key, _)| key.clone()).collect();
        keys.dedup();
        self.forward(&self.hash_key(&keys[0]), &keys, 0, mark).await?;
        self.forget(Site::Local, writes);
        Ok(())
    }

    /// The session no longer knows which keys it has written, so it forwards all that the primary lacks of the hash key.
    async fn bring_forgotten(&self, dependency: &Dependency, mark: WriteMark) -> Result<()> {
        match self.lagging_position(Site::Local, &dependency.range, mark).await? {
            Some(position) => self.forward(&dependency.range, &[], position, mark).await,
            None => Ok(()),
        }
    }

    /// Remembers a write that `site` has answered with this position.
    pub fn record(&self, site: &Table, touched: &[Touched], position: u64) {
        let mark = WriteMark { position, time_ms: site.core.time.stamp_ms(), is_commit: false };
        self.remember(site, touched, mark);
    }

    /// Remembers a transaction that `site` has committed with this version.
    pub fn record_commit(&self, site: &Table, touched: &[Touched], version: u64) {
        let mark = WriteMark { position: version, time_ms: site.core.time.stamp_ms(), is_commit: true };
        self.remember(site, touched, mark);
    }

    fn remember(&self, site: &Table, touched: &[Touched], mark: WriteMark) {
        if mark.position == 0 {
            return;
        }
        let site = if Arc::ptr_eq(&site.core, &self.table.core) { Site::Local } else { Site::Primary };
        let key = |touched: &Touched| match touched {
            Touched::Key(key) if site == Site::Local => Some(key.clone()),
            Touched::Range(range) if site == Site::Local || !self.is_in_one_hash_key(range) => None,
            _ => Some(self.widen(touched).start),
        };
        let mut keys: Vec<_> = touched.iter().map(key).collect();
        keys.dedup();
        for (writes, bytes_max) in &self.members {
            let mut writes = writes.lock();
            for key in &keys {
                match key {
                    Some(key) => site.of(&mut writes).insert(key, mark, *bytes_max),
                    None => site.of(&mut writes).insert_any_key(mark),
                }
            }
        }
    }

    fn forget(&self, site: Site, arrived: &[(Bytes, WriteMark)]) {
        for (writes, _) in &self.members {
            let mut writes = writes.lock();
            arrived.iter().for_each(|(key, mark)| site.of(&mut writes).remove(key, *mark));
        }
    }

    /// Returns the writes at a site that a call must follow, except for those that are known to have arrived.
    fn dependencies(&self, site: Site, touched: &[Touched]) -> Vec<Dependency> {
        let is_overwritten_here = |touched: &Touched| match touched {
            Touched::Key(key) => self.members.iter().all(|(writes, _)| writes.lock().local.contains(key)),
            Touched::Range(_) => false,
        };
        let touched = touched.iter().filter(|touched| site == Site::Local || !is_overwritten_here(touched));
        let ranges: HashSet<KeyRange> = touched.map(|touched| self.widen(touched)).collect();
        ranges.into_iter().filter_map(|range| self.dependency(site, range)).collect()
    }

    fn dependency(&self, site: Site, range: KeyRange) -> Option<Dependency> {
        let (mut writes, mut any_key) = (Vec::new(), None::<WriteMark>);
        for (member, _) in &self.members {
            let mut member = member.lock();
            let recent = site.of(&mut member);
            writes.extend(recent.within(&range));
            any_key = any_key.into_iter().chain(recent.any_key).reduce(WriteMark::join);
        }
        let mark = writes.iter().map(|(_, mark)| *mark).chain(any_key).reduce(WriteMark::join)?;
        if self.is_known_to_have_arrived(site, &range, mark) {
            self.forget(site, &writes);
            return None;
        }
        writes.sort_by(|(a, _), (b, _)| a.cmp(b));
        Some(Dependency { range, writes, any_key, mark })
    }

    /// Extends the keys of a call to whole hash keys.
    fn widen(&self, touched: &Touched) -> KeyRange {
        match touched {
            Touched::Key(key) => self.hash_key(key),
            Touched::Range(range) if self.is_in_one_hash_key(range) => self.hash_key(&range.start),
            Touched::Range(range) => {
                KeyRange { start: self.hash_key(&range.start).start, end: range.end.clone() }
            }
        }
    }

    fn is_in_one_hash_key(&self, range: &KeyRange) -> bool {
        hash_key_start(self.table.partitioning(), &range.start).is_some()
            && self.hash_key(&range.start).covers(range)
    }

    /// Returns all keys that have the same hash key as `key`.
    fn hash_key(&self, key: &Bytes) -> KeyRange {
        let len = hash_key_start(self.table.partitioning(), key).map_or(key.len(), <[u8]>::len);
        KeyRange { start: key.slice(..len), end: prefix_end(&key[..len]) }
    }
}
