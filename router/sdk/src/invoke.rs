//! The one loop that every data call runs through: locate, pick a replica, attempt, decide, again.
//!
//! ## Invariants
//! - The loop ends by the call's deadline.
//! - A write keeps its request id over all attempts. It ends `Ambiguous` exactly when some attempt may have
//!   been applied and no later answer settled it.
//! - Within a round each store is asked at most once; between rounds there is a pause.
//! - A large request goes only to the known leader. Who might lead is asked something small first: a store with too
//!   much to do would else get the value several times, and its followers too.
//!
//! ## TOO_OLD
//! A shard refuses an id so when it may have run it and forgotten that, or when the clock here is behind and it never
//! saw it. The shard cannot tell. This client can, and only then gives the write a new id, three in all (`table.rs`).
//! The write was never applied if no earlier attempt left doubt:
//! - nobody else has sent the id, since its client part is drawn at random;
//! - each attempt before this one was refused by a store that had not proposed it, or was never sent;
//! - this attempt was refused where it would have been applied, and a copy of it would be too: what a shard has forgotten
//!   never gets less.
//!
//! After a doubt it may be either, and the write ends `Ambiguous`.
//!
//! The refusal says up to when the shard has forgotten, and the next id is stamped behind that. A shard measures by its
//! own time, which never goes back and is never behind what it has forgotten, so such an id is not too far ahead for it.
//! For other shards it may be: it is for this write alone.
//!
//! An id from a clock that is far ahead is refused in the same way. With the refusal comes the time, so the next id is right.

mod commit;
mod each;
mod query;
mod recent_changes;
mod snapshot;
mod user;

use bytes::Bytes;
use futures::future::BoxFuture;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_runtime::trace::Span;

pub use recent_changes::ChangeMarks;
pub(crate) use snapshot::TableScope;

use crate::client::Core;
use crate::login::Issued;
use crate::retry::{
    SOON_FOR, SOON_PAUSE_MAX, Step, Trouble, attempt_timeout, backoff, leaderless_pause_max, next_step,
    settles_doubt,
};
use crate::route::{LiveRoute, RouteTable, ShardRoute, pick};
use crate::session::{Session, op_bytes};
use crate::stale::pick_near;
use crate::table::{ValueWanted, get_op};
use crate::turn::ends_turn;
use crate::{Consistency, Error, Result, Table};

/// From here on a value that is sent in vain costs more than one more question.
const LARGE_BYTES: usize = 256 << 10;

/// A refused write is not sent again in the last eighth of its time, or in this last part if that is shorter.
const LAST_ATTEMPT_TIME: Duration = Duration::from_millis(500);

/// Where in the table a call goes.
#[derive(Clone, Debug)]
pub(crate) enum Anchor {
    /// The shard that has this key.
    At(Bytes),
    /// The shard with the last keys before this one; empty: the last shard.
    Before(Bytes),
}

impl Anchor {
    pub fn locate<'a>(&self, routes: &'a RouteTable) -> &'a Arc<ShardRoute> {
        match self {
            Anchor::At(key) => routes.locate(key),
            Anchor::Before(end) => routes.locate_before(end),
        }
    }
}

/// Why a call has no answer.
#[derive(Debug)]
pub(crate) enum Unanswered {
    /// The keys of the request lie in several shards by now: group them anew.
    Regroup,
    /// Refused for the time in its id, and never applied: a new id may be tried.
    WrongTime {
        error: Error,
        /// The shard has forgotten what was first sent up to then; 0: it does not say.
        forgotten_ms: u64,
    },
    Error(Error),
}

impl From<Error> for Unanswered {
    fn from(error: Error) -> Self {
        Unanswered::Error(error)
    }
}

/// Builds the request of a call for one shard.
type BuildRequest<'a> = dyn Fn(&ShardRoute) -> Option<kv_request::Op> + Sync + 'a;

/// One call with all its attempts.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    /// The handle on which it was made. `core` and `route` are those of the site that serves it.
    pub table: &'a Table,
    pub sites: v1::SiteRule,
    pub core: &'a Arc<Core>,
    pub route: &'a Arc<LiveRoute>,
    /// For metrics: get, scan, write.
    pub name: &'static str,
    pub started: Instant,
    pub deadline: Instant,
    /// Of a write that is deduplicated.
    pub request_id: Option<v1::RequestId>,
    /// A read, or a write that may be repeated without harm, leaves no doubt.
    pub repeatable: bool,
    /// Of a read.
    pub consistency: Consistency,
}

#[derive(Default)]
struct Progress {
    round: u32,
    timeouts: u32,
    asked: Vec<u64>,
    doubt: bool,
    /// Of the attempts before the last one.
    doubt_before: bool,
    last: Option<Trouble>,
}

/// An attempt that has not succeeded.
struct Failed {
    trouble: Trouble,
    shard: Arc<ShardRoute>,
    store: u64,
    began: Instant,
    issued: Option<Arc<Issued>>,
    /// It only asked whether the store leads.
    only_asks: bool,
}

/// A first attempt that was made outside the retry loop.
struct FailedFirst {
    failed: Failed,
    /// The partitioning for which its key was encoded.
    partitioning: undb_types::Partitioning,
}

impl Progress {
    fn last(&self) -> String {
        self.last.as_ref().map_or("no attempt".into(), Trouble::to_string)
    }
}

impl Call<'_> {
    /// Runs it. `build` makes the request for the shard as it is known at that moment, or `None` when the
    /// shard no longer has all of its keys.
    ///
    /// The future is boxed, so that the loop is compiled once here and not in each crate that awaits a call.
    pub fn run<'a>(
        &'a self,
        anchor: &'a Anchor,
        build: &'a BuildRequest<'a>,
    ) -> BoxFuture<'a, Result<(kv_response::Result, Arc<ShardRoute>), Unanswered>> {
        self.run_after(None, anchor, build)
    }

    /// Like `run`, but continues a call whose first attempt may have been made already.
    fn run_after<'a>(
        &'a self,
        first: Option<Box<FailedFirst>>,
        anchor: &'a Anchor,
        build: &'a BuildRequest<'a>,
    ) -> BoxFuture<'a, Result<(kv_response::Result, Arc<ShardRoute>), Unanswered>> {
        Box::pin(async move {
            let result = self.at_serving_site(first, anchor, build).await;
            let label = match &result {
                Ok(_) | Err(Unanswered::Regroup) => "ok",
                Err(Unanswered::Error(error) | Unanswered::WrongTime { error, .. }) => error.code_name(),
            };
            let (calls, seconds) = meters(self.name, label);
            calls.increment(1);
            seconds.record(self.started.elapsed().as_secs_f64());
            result
        })
    }

    async fn at_serving_site(
        &self,
        mut first: Option<Box<FailedFirst>>,
        anchor: &Anchor,
        build: &BuildRequest<'_>,
    ) -> Result<(kv_response::Result, Arc<ShardRoute>), Unanswered> {
        self.core.require_direct_routing()?;
        let mut sites = self.sites;
        loop {
            let other = self.table.other_site(sites, self.consistency).filter(|_| first.is_none());
            match self.at(other.as_deref(), sites).attempts(first.take(), anchor, build).await {
                Err(Unanswered::Error(error)) => {
                    Box::pin(self.table.await_primary(error, &mut sites, self.deadline)).await?;
                }
                result => return result,
            }
        }
    }

    /// Returns the same call at another site, if one is given.
    fn at<'b>(&'b self, other: Option<&'b Table>, sites: v1::SiteRule) -> Call<'b> {
        let table = other.unwrap_or(self.table);
        Call { core: &table.core, route: &table.route, sites, ..*self }
    }

    async fn attempts(
        &self,
        first: Option<Box<FailedFirst>>,
        anchor: &Anchor,
        build: &BuildRequest<'_>,
    ) -> Result<(kv_response::Result, Arc<ShardRoute>), Unanswered> {
        let mut progress = Progress::default();
        let mut partitioning = first.as_ref().map(|first| first.partitioning);
        if let Some(first) = first {
            Box::pin(self.recover(first.failed, &mut progress)).await?;
        } else if self.route.is_gone() {
            // The keys are encoded for the deleted table, so one that has been created since must have the same partitioning.
            partitioning = Some(self.route.current().partitioning);
            self.route.follow_name(self.core).await;
        }
        loop {
            let began = Instant::now();
            if self.is_too_late(began, &progress) {
                return Err(self.late(&progress).into());
            }
            if self.route.is_gone() {
                let gone = Error::TableNotFound { table: self.route.name.clone() };
                return Err(self.stop(gone, &progress).into());
            }
            // Read anew for each attempt: the last refusal may have told us of a split or of new members.
            let routes = self.route.current();
            let shard = anchor.locate(&routes).clone();
            let mut issued = None;
            if let Some(login) = &self.core.login {
                issued = self.next_ticket(login, routes.table_id, &mut progress).await?;
                if issued.is_none() {
                    continue;
                }
            }
            let Some(mut op) = build(&shard) else {
                // Under a new id a write that may have been applied would happen twice.
                if progress.doubt {
                    let reason = "an attempt got no answer, and a split has since separated its keys".into();
                    return Err(Error::Ambiguous { reason }.into());
                }
                return Err(Unanswered::Regroup);
            };
            self.table.moment.iter().try_for_each(|moment| moment.admit(&op))?;
            // A read is checked after its answer instead, because its refusal updates a route that is older than its cursor.
            let leaves_table =
                is_write(&op) && self.table.pinned_id().is_some_and(|id| id != self.table.id());
            if leaves_table || *partitioning.get_or_insert(routes.partitioning) != routes.partitioning {
                return Err(self.stop(self.table.replaced_error(), &progress).into());
            }
            self.consistency.stamp(&mut op);
            crate::sites::stamp(self.sites, &mut op);
            let is_stale = self.consistency != Consistency::Linearizable;
            // Only at first: a replica that is not new enough names the leader.
            let near =
                (is_stale && progress.last.is_none()).then(|| self.pick_near(&routes, &shard)).flatten();
            let Some(store) = near.or_else(|| self.pick(&shard, &progress)) else {
                self.next_round(&mut progress, Duration::ZERO..=leaderless_pause_max(rand::random())).await;
                continue;
            };
            let is_leader = shard.leader_store() == Some(store);
            let question = if is_leader || is_stale { None } else { question(anchor, &op) };
            let only_asks = question.is_some();
            let op = question.unwrap_or(op);
            let trouble =
                match self.attempt(&routes, &shard, store, op, issued.as_ref(), progress.timeouts).await {
                    Ok(result) => {
                        // Only a leader answers, also to linearizable reads. So the next call asks this store first.
                        if !is_leader && !is_stale {
                            self.route.prove_leader(shard.id, store);
                        }
                        if only_asks {
                            continue;
                        }
                        self.core.budget.lock().success();
                        self.confirm_table(&routes)?;
                        return Ok((result, shard));
                    }
                    Err(trouble) => trouble,
                };
            // Boxed: it has a whole call to a router in it, which every call would carry and copy.
            Box::pin(self.recover(Failed { trouble, shard, store, began, issued, only_asks }, &mut progress))
                .await?;
        }
    }

    /// Returns true if no further attempt may begin. One that the deadline cuts short would make a refused write ambiguous.
    fn is_too_late(&self, now: Instant, progress: &Progress) -> bool {
        let is_refused_write = !self.repeatable && !progress.doubt && progress.last.is_some();
        let needed = || (self.deadline.saturating_duration_since(self.started) / 8).min(LAST_ATTEMPT_TIME);
        now >= self.deadline || (is_refused_write && now + needed() >= self.deadline)
    }

    /// Fails if the handle is pinned to another table than the one that has answered by these routes.
    fn confirm_table(&self, routes: &RouteTable) -> Result<()> {
        match Arc::ptr_eq(self.route, &self.table.route) {
            true => self.table.confirm_id(routes.table_id),
            // Each site of a linked table has its own id for it.
            false => self.table.confirm_route(),
        }
    }

    /// Records a failed attempt and prepares the next one. An error ends the call.
    async fn recover(&self, failed: Failed, progress: &mut Progress) -> Result<(), Unanswered> {
        let Failed { trouble, shard, store, began, issued, only_asks } = failed;
        metrics::counter!("undb_sdk_retries_total", "reason" => trouble.label()).increment(1);
        // TOO_OLD leaves doubt itself, but only earlier attempts decide whether a new id is safe.
        progress.doubt_before = progress.doubt;
        progress.doubt |= trouble.leaves_doubt() && !self.repeatable && !only_asks;
        progress.timeouts += u32::from(matches!(trouble, Trouble::TimedOut | Trouble::Slow));
        progress.last = Some(trouble.clone());
        if let Some((login, shown)) = self.core.login.as_ref().zip(issued)
            && self.mend_ticket(login, shown, &trouble, progress).await?
        {
            return Ok(());
        }
        self.react(&trouble, &shard, store, began, progress).await
    }

    /// Does what the retry rules say about `trouble`; an error ends the call.
    async fn react(
        &self,
        trouble: &Trouble,
        shard: &ShardRoute,
        store: u64,
        began: Instant,
        progress: &mut Progress,
    ) -> Result<(), Unanswered> {
        match next_step(trouble) {
            Step::Leader { replica, term } => {
                self.route.learn_leader(shard.id, replica, term);
                // Two replicas with old news may name each other: asked once a round, they end in a pause.
                progress.asked.push(store);
            }
            Step::Other => progress.asked.push(store),
            Step::Again => progress.asked.clear(),
            Step::Learn => {
                let reported = match trouble {
                    Trouble::Wire(error) => &error.shards[..],
                    _ => &[],
                };
                if self.route.learn_shards(reported) {
                    // After a split the keys may be in another shard on the same stores, so these are asked
                    // again. This cannot go on for ever: only a higher epoch is news.
                    progress.asked.clear();
                } else {
                    progress.asked.push(store);
                    self.refresh(began).await;
                }
            }
            Step::Refresh => {
                progress.asked.push(store);
                self.refresh(began).await;
            }
            Step::Soon(wait) if self.started.elapsed() < SOON_FOR => {
                let pause = (self.started.elapsed() / 4).max(wait).min(SOON_PAUSE_MAX);
                progress.asked.clear();
                tokio::time::sleep_until((Instant::now() + pause).min(self.deadline)).await;
            }
            Step::Wait(wait) | Step::Soon(wait) => self.next_round(progress, wait..=Duration::MAX).await,
            // Not by the budget of retries: the store spreads them itself.
            Step::Turn(wait, _)
                if !self.is_too_late(Instant::now() + wait, progress)
                    && crate::quota_waits::allows(wait, self.core.options.timeouts.read) =>
            {
                progress.asked.clear();
                tokio::time::sleep(wait).await;
            }
            Step::Turn(_, error) => return Err(self.stop(error, progress).into()),
            Step::Stop(error) => {
                self.table.moment.iter().for_each(|moment| moment.note_failure(&error));
                let error = self.stop(error, progress);
                // IMPORTANT: a new id only if no earlier attempt can have been applied. Else the write happens twice.
                return Err(match trouble {
                    Trouble::Wire(refusal)
                        if refusal.code() == v1::ErrorCode::TooOld && !progress.doubt_before =>
                    {
                        Unanswered::WrongTime { error, forgotten_ms: refusal.watermark_ms }
                    }
                    _ => Unanswered::Error(error),
                });
            }
        }
        Ok(())
    }

    fn pick_near(&self, routes: &RouteTable, shard: &ShardRoute) -> Option<u64> {
        let draw = rand::random::<u32>() as usize;
        let zone = self.core.options.late_zone.get().unwrap_or(&self.core.options.zone);
        pick_near(routes, shard, zone, draw, |store| self.core.is_avoided(store))
    }

    fn pick(&self, shard: &ShardRoute, progress: &Progress) -> Option<u64> {
        // Clients that lose a leader at the same time must not all turn to the same replica.
        let salt = u64::from(progress.round) ^ self.started.elapsed().subsec_nanos() as u64;
        let asked = |store| progress.asked.contains(&store);
        pick(shard, salt, |store| asked(store) || self.core.is_avoided(store))
            // All that are left seem not to answer: better than not asking at all.
            .or_else(|| if progress.asked.is_empty() { pick(shard, salt, asked) } else { None })
    }

    async fn attempt(
        &self,
        routes: &RouteTable,
        shard: &ShardRoute,
        store: u64,
        op: kv_request::Op,
        issued: Option<&Arc<Issued>>,
        timeouts: u32,
    ) -> Result<kv_response::Result, Trouble> {
        // A store that has restarted at another address must be reached, so that it can say that the snapshot has expired.
        let live = self.route.is_frozen.then(|| self.core.open_table(&self.route.name)).flatten();
        let live = live.map(|route| route.current());
        let Some(address) = live.as_ref().and_then(|live| live.address(store)).or(routes.address(store))
        else {
            self.route.refresh_soon(self.core);
            return Err(Trouble::Lost { sent: false, reason: format!("store {store} has no known address") });
        };
        let session = self.core.session(store, address);
        let (bytes, left) = (op_bytes(&op), || self.deadline.saturating_duration_since(Instant::now()));
        // IMPORTANT: before the time of the attempt begins. Others of this client may need much longer than that.
        let turn = session.turn(bytes, left()).await?;
        let whole = attempt_timeout(self.core.options.timeouts.attempt, bytes, timeouts);
        let mut permit = None;
        // The holder of a turn at the leader bypasses the window, which may be full of writes that wait for that turn.
        if turn.is_none() && self.table.turn.is_none() && is_write(&op) {
            // A write that is sent with less time than this would probably end as ambiguous.
            let needed = whole.min(self.deadline.saturating_duration_since(self.started) / 2);
            permit = Some(session.admit_write(self.started, self.deadline - needed).await?);
        }
        let timeout = whole.min(left());
        let (span, traceparent) = Span::client("sdk", self.name);
        span.text("db.collection.name", &self.route.name);
        span.number("undb.shard.id", shard.id);
        span.number("undb.store.id", store);
        let request = self.request(routes, Some(shard), store, op, issued, traceparent);
        let result = session.call(request, issued, turn.is_some(), timeout, self.deadline).await;
        let is_overloaded = matches!(&result, Err(Trouble::Wire(error)) if error.store_is_overloaded);
        if is_overloaded && let Some(permit) = &permit {
            permit.pause_after_refusal(self.deadline).await;
        }
        let result = session.settle(permit, result);
        if let Err(trouble) = &result {
            span.fail(trouble.label());
            if matches!(trouble, Trouble::Lost { .. }) {
                self.core.search_detour(routes, store, issued.map(Arc::as_ref));
            }
        }
        record(&session, &result, timeout < whole);
        result
    }

    /// Builds the request of an attempt. A batch of gets has no `shard`, because each get names its own.
    fn request(
        &self,
        routes: &RouteTable,
        shard: Option<&ShardRoute>,
        store: u64,
        mut op: kv_request::Op,
        issued: Option<&Arc<Issued>>,
        traceparent: String,
    ) -> v1::KvRequest {
        if let Some(moment) = &self.table.moment {
            moment.stamp(store, &mut op);
        }
        let discovery = self.core.discovery.load();
        let turn = self.table.turn.as_ref();
        let (shard_id, epoch) = shard.map(|shard| (shard.id, shard.epoch.into())).unwrap_or_default();
        // The deadline is set when it goes.
        let header = v1::Header {
            traceparent,
            restore_fence: self.table.restore_fence,
            key_access: self.table.key_access.into(),
            turn: turn.map_or(0, |turn| turn.id),
            ends_turn: turn.is_some()
                && matches!(&op, kv_request::Op::Write(write) if ends_turn(&write.mutations)),
            omits_versions: self.table.omits_versions,
            raw_records: Some(self.table.records == crate::redis_values::RecordView::Raw),
            after_ms: (self.table.is_causal && routes.link.site != 0)
                .then(|| self.core.time.latest_change_ms(routes.table_id)),
            tenant: self.core.options.tenant.clone(),
            ticket: issued.map(|issued| issued.signed.clone()).unwrap_or_default(),
            request_id: self.request_id.filter(|_| is_write(&op)),
            ..discovery.header(routes.table_id, shard_id, epoch, store)
        };
        v1::KvRequest { id: 0, header: Some(header), op: Some(op) }
    }

    /// Nobody is left to ask, or a pause was asked for: wait, and begin anew with everybody.
    async fn next_round(&self, progress: &mut Progress, bounds: RangeInclusive<Duration>) {
        // Stores were asked in vain, so the route may be old. A store that is only busy was the right one: no
        // router is asked then, or an overloaded cluster would overload its routers too.
        if !progress.asked.is_empty() {
            self.route.refresh_soon(self.core);
        }
        progress.asked.clear();
        let planned = backoff(progress.round, rand::random()).min(*bounds.end()).max(*bounds.start());
        progress.round += 1;
        let pause = self.core.budget.lock().pace(std::time::Instant::now(), planned);
        tokio::time::sleep_until((Instant::now() + pause).min(self.deadline)).await;
    }

    /// A wrong route is renewed before going on. Whether the table is gone, the loop looks for itself.
    async fn refresh(&self, since: Instant) {
        let refresh = self.route.refresh(self.core, since);
        let _ = tokio::time::timeout_at(self.deadline, refresh).await;
    }

    fn late(&self, progress: &Progress) -> Error {
        let waited = self.deadline.saturating_duration_since(self.started);
        if progress.doubt {
            Error::Ambiguous { reason: format!("no definite answer within {waited:?}: {}", progress.last()) }
        } else if let Some(Step::Turn(_, over_quota)) = progress.last.as_ref().map(next_step) {
            over_quota
        } else {
            let error = Error::DeadlineExceeded { waited, last: progress.last() };
            let is_overload = progress.last.as_ref().is_some_and(Trouble::is_overload);
            match self.table.core.options.reports_outages && !is_overload {
                true => Error::Unavailable { code: v1::ErrorCode::Unavailable, message: error.to_string() },
                false => error,
            }
        }
    }

    fn stop(&self, error: Error, progress: &Progress) -> Error {
        // Only this attempt was refused. An earlier one without an answer may have been applied, and a caller
        // that reads "refused" would take the write for not done.
        if progress.doubt && !error.is_ambiguous() && !settles_doubt(error.code()) {
            return Error::Ambiguous { reason: format!("an earlier attempt got no answer; then: {error}") };
        }
        error
    }
}

fn is_write(op: &kv_request::Op) -> bool {
    matches!(op, kv_request::Op::Write(_) | kv_request::Op::Commit(_))
}

/// Records the result of an attempt in its store's circuit breaker.
fn record(session: &Session, result: &Result<kv_response::Result, Trouble>, was_cut_short: bool) {
    // A refusal is an answer too: it shows that the store is alive.
    match result {
        // The caller had no more time: that says nothing about the store.
        Err(Trouble::TimedOut) if was_cut_short => {}
        result => session.record(!matches!(result, Err(Trouble::TimedOut | Trouble::Lost { .. }))),
    }
}

/// Labels that are literals make a key once; others allocate one for every call.
fn meters(name: &'static str, result: &'static str) -> (metrics::Counter, metrics::Histogram) {
    macro_rules! of {
        ($name:tt, $result:tt) => {(
            metrics::counter!("undb_sdk_calls_total", "op" => $name, "result" => $result),
            metrics::histogram!("undb_sdk_call_seconds", "op" => $name),
        )};
    }
    match (name, result) {
        ("get", "ok") => of!("get", "ok"),
        ("write", "ok") => of!("write", "ok"),
        _ => of!(name, result),
    }
}

/// What a store is asked instead of `op`, to see whether it leads; none: `op` is small enough to try.
fn question(anchor: &Anchor, op: &kv_request::Op) -> Option<kv_request::Op> {
    match anchor {
        Anchor::At(key) if op_bytes(op) > LARGE_BYTES => {
            let mut question = get_op(vec![key.clone()], ValueWanted::No);
            crate::sites::stamp(v1::SiteRule::Any, &mut question);
            Some(question)
        }
        _ => None,
    }
}
