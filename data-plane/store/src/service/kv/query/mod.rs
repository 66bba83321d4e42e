//! Queries (docs/develop/pushdown.md): plans over many ranges of many shards, in one request.
//!
//! ```text
//! rights ─> each part: epoch, quota ─> all barriers at once ─> one reading of all parts ─> answer
//!                                                                  ^── tick, mend, or give a part up ──┘
//! ```
//! ## Invariants
//! - What is wrong with one shard costs only its part.
//! - An answer is of one reading in which no part had trouble: a row may have been left out as the twin of one in any part.
//! - A summary is one for the whole answer, and travels with its first range. It therefore needs that reading too.
//! - A request gets on by a record at least, or is refused.

mod shard;

use super::read::ReadExecutor;
use crate::admission::budget::Permit;
use crate::protocol::check::pinned_view;
use crate::protocol::wire::{busy, locked};
use crate::replica::load::Tally;
use crate::replica::locks::{Footprint, LockWaiter, Role, halfway};
use crate::replica::mend::{Failure, is_unreadable};
use crate::replica::read::marked::Mark;
use crate::replica::read::stale::Freshness;
use crate::replica::read::{pass, require_leader, tick};
use crate::replica::response::{Outlet, Reply};
use crate::replica::site::check_read;
use crate::replica::{Open, Replica};
use crate::service::snapshot::views::PinnedView;
use futures::future::join_all;
use shard::{Read, Reading, Trouble, fits};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_guard::Caller;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_rows::{Bounds, PARTS_MAX, Plan, RANGES_MAX, Summary, decode_plans, decode_summary};
use undb_types::{KEY_BYTES_MAX, KeyRange, Partitioning};

/// Of one request; what is left goes to the end of the queue with the next.
const BOUNDS: Bounds = Bounds { rows: 100_000, bytes: 4 << 20, examined: 200_000, examined_bytes: 64 << 20 };
const READ_TIME_MAX: Duration = Duration::from_millis(250);
/// Of one request, when ticks, damage or splits come between.
const READINGS_MAX: usize = 4;
/// After this many readings that met locks, a request waits in only one shard, and gives up its other locked parts.
const LOCKED_READINGS_MAX: usize = 3;
/// What a query is counted as until it has found more.
const COST_BYTES: u64 = 32 << 10;
/// With its answer.
const RANGE_COST_BYTES: u64 = 384;

/// A part that is being served.
struct Part {
    nth: usize,
    source: Source,
    ranges: Vec<v1::QueryRange>,
    tally: Tally,
    /// Set for the one part that keeps a place among the requests that wait for locks.
    waiter: Option<LockWaiter>,
}

/// Where a part is read.
enum Source {
    Live(Arc<Replica>, Arc<Open>),
    Pinned(Arc<PinnedView>),
}

impl Source {
    fn partitioning(&self) -> Partitioning {
        match self {
            Self::Live(replica, _) => replica.partitioning,
            Self::Pinned(view) => view.partitioning,
        }
    }
}

impl Part {
    /// Waits until the part is as new as the query needs, and refuses it at the wrong site.
    async fn pass(&self, query: &Query, until: Instant) -> Result<(), v1::Error> {
        let Source::Live(_, open) = &self.source else { return Ok(()) };
        pass(open, query.freshness, until).await?;
        check_read(open, query.sites.0, query.sites.1)
    }

    /// Waits for the lock that a reading has met, if any. `may_begin` allows a part without a waiter to wait.
    async fn await_lock(
        &mut self,
        trouble: Option<&Trouble>,
        may_begin: bool,
        until: Instant,
    ) -> Result<(), v1::Error> {
        let (Some(Trouble::Locked(holder)), Source::Live(_, open)) = (trouble, &self.source) else {
            return Ok(());
        };
        require_leader(open)?;
        let footprint = || {
            let (points, ranges): (Vec<_>, Vec<_>) =
                self.ranges.iter().cloned().partition(|range| range.is_point);
            let ranges = ranges.into_iter().map(|range| KeyRange { start: range.start, end: range.end });
            Footprint::reading(points.into_iter().map(|point| point.start).collect(), ranges.collect())
        };
        match &mut self.waiter {
            Some(waiter) => waiter.wait(*holder, footprint).await,
            None if may_begin => open.locks.waiter(Role::Reader, until).wait(*holder, footprint).await,
            None => Err(locked()),
        }
    }
}

/// What a request asks of its ranges.
enum Plans {
    Rows(Vec<Plan>),
    Summary(Box<Summary>),
}

/// One request, from its parts to their answers.
struct Query {
    reader: Arc<ReadExecutor>,
    plans: Arc<Plans>,
    bounds: Bounds,
    freshness: Freshness,
    mark: Mark,
    sites: (v1::Consistency, v1::SiteRule),
    deadline: Instant,
    parts: Vec<Part>,
    answers: Vec<v1::QueryPartAnswer>,
}

/// The memory that a query takes before it reads.
pub fn query_cost(query: &v1::QueryRequest) -> u64 {
    let range = |range: &v1::QueryRange| RANGE_COST_BYTES + (range.start.len() + range.end.len()) as u64;
    let ranges: u64 = query.parts.iter().flat_map(|part| &part.ranges).map(range).sum();
    COST_BYTES + 2 * query.plans.len() as u64 + ranges
}

/// Serves one query.
pub async fn serve_query(
    reader: Arc<ReadExecutor>,
    header: v1::Header,
    caller: Caller,
    request: v1::QueryRequest,
    deadline: Instant,
    mut reply: Reply,
) {
    let answer = match Query::admit(reader, header, &caller, request, deadline) {
        Ok(query) => query.answer(&mut reply).await,
        Err(error) => Err(error),
    };
    reply.send(answer.map(Answer::Query));
}

impl Query {
    fn admit(
        reader: Arc<ReadExecutor>,
        mut header: v1::Header,
        caller: &Caller,
        request: v1::QueryRequest,
        deadline: Instant,
    ) -> Result<Query, v1::Error> {
        let (plans, freshness) = (checked_plans(&request)?.into(), Freshness::of_query(&request));
        let bound = |asked: u32, max: usize| if asked == 0 { max } else { max.min(asked as usize) };
        let bounds = Bounds {
            rows: bound(request.rows_max, BOUNDS.rows),
            bytes: bound(request.bytes_max, BOUNDS.bytes),
            examined: bound(request.examined_max, BOUNDS.examined),
            ..BOUNDS
        };
        let answers = vec![v1::QueryPartAnswer::default(); request.parts.len()];
        let sites = (request.consistency(), request.sites());
        let mark = Mark::of(request.consistency(), request.moment);
        let mut op = Op::Query(request);
        let view_id = pinned_view(&op);
        reader.authorizer.allow_op(caller, &mut op)?;
        let mut query =
            Query { reader, plans, bounds, freshness, mark, sites, deadline, parts: Vec::new(), answers };
        let Op::Query(v1::QueryRequest { parts, consistency, staleness_ms, .. }) = op else {
            return Ok(query);
        };
        for (nth, part) in parts.into_iter().enumerate() {
            (header.shard_id, header.epoch) = (part.shard_id, part.epoch);
            let alone =
                v1::QueryRequest { parts: vec![part], consistency, staleness_ms, ..Default::default() };
            match query.admit_part(&header, caller, view_id, nth, Op::Query(alone)) {
                Ok(part) => query.parts.push(part),
                Err(error) => query.answers[nth].error = Some(error),
            }
        }
        Ok(query)
    }

    /// `alone`: the part as a request of its own, which is what quotas know.
    fn admit_part(
        &self,
        header: &v1::Header,
        caller: &Caller,
        view_id: Option<u64>,
        nth: usize,
        alone: Op,
    ) -> Result<Part, v1::Error> {
        let fits = |range: &KeyRange| matches!(&alone, Op::Query(query) if query.parts.iter().all(|part| fits(&part.ranges, range)));
        let (source, tally) = if let Some(view_id) = view_id {
            let view = self.reader.views.find(view_id, header.shard_id, caller)?;
            let tally = self.reader.views.admit_read(&view, &alone, fits)?;
            (Source::Pinned(view), tally)
        } else {
            let replica = self.reader.router.replica_for(header, caller, fits)?;
            let open = replica.serving()?;
            crate::replica::restore_fence::check(&open, 0)?;
            let mut tally = self.reader.load.tally(&replica, &open, &alone);
            if let Err(error) = tally.admit(&open, &alone) {
                tally.answered(&Answer::Error(error.clone()));
                return Err(error);
            }
            (Source::Live(replica, open), tally)
        };
        let part = if let Op::Query(mut query) = alone { query.parts.pop() } else { None };
        Ok(Part { nth, source, ranges: part.unwrap_or_default().ranges, tally, waiter: None })
    }

    async fn answer(mut self, reply: &mut Reply) -> Result<v1::QueryResponse, v1::Error> {
        // A shard without a quorum leaves the others time.
        let until = halfway(self.deadline);
        let passed = join_all(self.parts.iter().map(|part| part.pass(&self, until))).await;
        self.keep_parts(passed);
        // All readings are as of the same time: what a tick covers is all that the one before has met.
        let now_ms = self.reader.host.now_ms();
        let paid_bytes = reply.bytes.bytes();
        let (mut readings, mut locked_readings) = (0, 0);
        while readings < READINGS_MAX {
            // One permit for all that it holds: so a record that is larger than the budget is read when nobody else is there.
            let held = std::mem::replace(&mut reply.bytes, reply.outlet.answers.nothing());
            let (reading, held) =
                self.read(&reply.outlet, reply.audience.is_application(), now_ms, held, paid_bytes).await?;
            reply.bytes = held;
            // The client repeats all its reads anyway.
            if let Some(Err(Trouble::Changed(error))) =
                reading.parts.iter().find(|part| matches!(part, Err(Trouble::Changed(_))))
            {
                return Err(error.clone());
            }
            if reading.parts.iter().all(Result::is_ok) {
                return Ok(self.response(reading));
            }
            let troubles: Vec<_> = reading.parts.into_iter().map(Result::err).collect();
            let first_locked = troubles.iter().position(|met| matches!(met, Some(Trouble::Locked(_))));
            *(if first_locked.is_some() { &mut locked_readings } else { &mut readings }) += 1;
            let may_begin = locked_readings < LOCKED_READINGS_MAX;
            if let Some(first) =
                first_locked.filter(|_| !may_begin && self.parts.iter().all(|part| part.waiter.is_none()))
                && let Source::Live(_, open) = &self.parts[first].source
            {
                self.parts[first].waiter = Some(open.locks.waiter(Role::Reader, until));
            }
            let waits = self.parts.iter_mut().zip(&troubles);
            let waited =
                join_all(waits.map(|(part, met)| part.await_lock(met.as_ref(), may_begin, until))).await;
            let mended =
                join_all(self.parts.iter().zip(troubles).map(|(part, met)| self.mend(part, met))).await;
            self.keep_parts(
                waited.into_iter().zip(mended).map(|(waited, mended)| waited.and(mended)).collect(),
            );
        }
        Err(busy("the shards of this query keep changing", 50))
    }

    /// Gives up the parts that have failed.
    fn keep_parts(&mut self, results: Vec<Result<(), v1::Error>>) {
        for (part, result) in std::mem::take(&mut self.parts).into_iter().zip(results) {
            match result {
                Ok(()) => self.parts.push(part),
                Err(error) => {
                    part.tally.answered(&Answer::Error(error.clone()));
                    self.answers[part.nth].error = Some(error);
                }
            }
        }
    }

    async fn read(
        &mut self,
        outlet: &Outlet,
        is_for_application: bool,
        now_ms: u64,
        held: Permit,
        paid_bytes: u64,
    ) -> Result<(Reading, Permit), v1::Error> {
        if self.parts.is_empty() {
            return Ok((Reading::default(), held));
        }
        let _permit = self.reader.intake.scan_permits(&outlet.scans, self.deadline).await?;
        let until = halfway(self.deadline).min(Instant::now() + READ_TIME_MAX).into_std();
        let mut read = Read {
            bounds: self.bounds,
            freshness: self.freshness,
            mark: self.mark,
            now_ms,
            until,
            held,
            paid_bytes,
            deleted_keys: 0,
            is_for_application,
        };
        // Handing a small query to another thread would cost more than reading it.
        if let Some(reading) = read.try_all(&self.plans, &self.parts) {
            return Ok((reading, read.held));
        }
        let (parts, plans) = (std::mem::take(&mut self.parts), self.plans.clone());
        let done = tokio::task::spawn_blocking(move || (read.all(&plans, &parts), read.held, parts)).await;
        // The thread panicked: a read changes nothing, so it costs this answer and no replica.
        let (reading, held, parts) = done.map_err(|_| wire_error(ErrorCode::Internal, "read failed"))?;
        self.parts = parts;
        Ok((reading.ok_or_else(|| busy("the store's request memory is all in use", 50))?, held))
    }

    /// After `Ok` the part is worth another reading.
    async fn mend(&self, part: &Part, trouble: Option<Trouble>) -> Result<(), v1::Error> {
        match (trouble, &part.source) {
            (None | Some(Trouble::Locked(_)), _) | (Some(Trouble::NeedsTick), Source::Pinned(_)) => Ok(()),
            (Some(Trouble::Changed(error)), _) => Err(error),
            (Some(Trouble::RedisValue), _) => Err(crate::admission::audience::redis_value_refusal()),
            (Some(Trouble::NeedsTick), Source::Live(_, open)) => tick(open, halfway(self.deadline)).await,
            (Some(Trouble::Failed { error, keys }), Source::Live(replica, open)) => {
                if is_unreadable(&error) && self.reader.repair.mend(replica, open, keys).await {
                    return Ok(());
                }
                Err(self.reader.repair.read_failed(replica, Failure::Shard(error)))
            }
            (Some(Trouble::Failed { error, .. }), Source::Pinned(view)) => {
                Err(self.reader.views.read_failed(view, Failure::Shard(error)).await)
            }
        }
    }

    fn response(mut self, reading: Reading) -> v1::QueryResponse {
        for (part, found) in self.parts.into_iter().zip(reading.parts.into_iter().flatten()) {
            part.tally.examined(found.ranges.len() as u64, found.examined_bytes);
            self.answers[part.nth].ranges = found.ranges;
        }
        v1::QueryResponse { parts: self.answers, examined: reading.examined }
    }
}

fn checked_plans(request: &v1::QueryRequest) -> Result<Plans, v1::Error> {
    let ranges = || request.parts.iter().flat_map(|part| &part.ranges);
    // The end of a range may be the first key behind the longest.
    let is_long = |range: &v1::QueryRange| range.start.len().max(range.end.len()) > KEY_BYTES_MAX + 1;
    if request.parts.len() > PARTS_MAX || ranges().count() > RANGES_MAX || ranges().any(is_long) {
        let message = format!(
            "a query request can have at most {PARTS_MAX} shards, {RANGES_MAX} ranges, and keys of \
             {KEY_BYTES_MAX} bytes"
        );
        return Err(wire_error(ErrorCode::TooLarge, message));
    }
    let plans = decode_summary(&request.plans).and_then(|summary| match summary {
        Some(summary) => Ok(Plans::Summary(summary.into())),
        None => decode_plans(&request.plans).map(Plans::Rows),
    });
    let plans = plans.map_err(|error| {
        let code = match error {
            undb_rows::Error::Malformed(_) => ErrorCode::InvalidArgument,
            undb_rows::Error::TooLarge(_) => ErrorCode::TooLarge,
            undb_rows::Error::Unknown(_) => ErrorCode::NotSupported,
        };
        wire_error(code, format!("the plans of the query: {error}"))
    })?;
    let len = match &plans {
        Plans::Rows(plans) => plans.len(),
        Plans::Summary(_) if ranges().any(|range| range.limit.is_some()) => {
            return Err(wire_error(ErrorCode::InvalidArgument, "a range of a summary cannot have a limit"));
        }
        Plans::Summary(_) => 1,
    };
    if ranges().any(|range| range.plan as usize >= len) {
        return Err(wire_error(
            ErrorCode::InvalidArgument,
            "a range names a plan that the query does not have",
        ));
    }
    Ok(plans)
}
